//! Lua scripting commands: the `EVAL` family and `SCRIPT`.

pub(crate) mod effects;
pub(super) mod eval;
pub(super) mod script;

use crate::command::Command;

pub(super) const FILES: &[&[Command]] = &[effects::COMMANDS, eval::COMMANDS, script::COMMANDS];
