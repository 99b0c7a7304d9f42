//! The gateway's part in running scripts: their node commands and statistics. The shard runs them.

mod held_calls;
mod hooks;

pub use self::held_calls::HeldCalls;
pub(crate) use self::hooks::NodeScriptHooks;
