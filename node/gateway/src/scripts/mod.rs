//! The gateway's part in running scripts: their node commands and statistics. The shard runs them.

mod held_calls;
mod hooks;

use std::rc::{Rc, Weak};

use quoris_engine::scripting::ScriptHooks;

pub use self::held_calls::HeldCalls;
pub(crate) use self::hooks::NodeScriptHooks;

/// Returns the hooks for an engine outside a node. Its scripts cannot call node commands.
pub fn standalone_script_hooks() -> Rc<dyn ScriptHooks> {
    Rc::new(NodeScriptHooks::new(Weak::new()))
}
