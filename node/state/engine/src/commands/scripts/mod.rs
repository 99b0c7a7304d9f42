//! Lua scripting commands: the `EVAL` family and `SCRIPT`.

pub(crate) mod effects;
pub(super) mod eval;
pub(super) mod script;

use crate::command::{Command, Run};

pub(super) const COMMANDS: &[Command] = &[
    eval::EVAL,
    eval::EVALSHA,
    eval::EVAL_RO,
    eval::EVALSHA_RO,
    script::SCRIPT,
    effects::CACHE,
    effects::PUBLISH,
];

/// Returns the read-only variant of a scripting command. It replaces the command when the script
/// never writes, or when the node is not its shard's leader.
pub fn read_only_variant(container: Option<&str>, name: &str) -> Option<&'static Command> {
    const LOAD: Command = Command { run: Run::Read(script::load_local), ..script::LOAD };
    const FLUSH: Command = Command { run: Run::Read(script::flush_local), ..script::FLUSH };
    match (container, name) {
        (None, "eval" | "eval_ro") => Some(&eval::EVAL_RO),
        (None, "evalsha" | "evalsha_ro") => Some(&eval::EVALSHA_RO),
        (None, "fcall" | "fcall_ro") => Some(&super::functions::FCALL_RO),
        (Some("script"), "load") => Some(&LOAD),
        (Some("script"), "flush") => Some(&FLUSH),
        _ => None,
    }
}
