//! The gateway's part in running scripts: their node commands and statistics, `-BUSY`, and
//! `SCRIPT KILL`. The shard runs them.

mod held_calls;
mod hooks;
mod kill;

use std::rc::{Rc, Weak};

use quoris_engine::{CommandError, Engine};
use quoris_script::LuaHost;
use tokio::time::Instant;

pub use self::held_calls::HeldCalls;
pub(crate) use self::hooks::NodeScriptHooks;
pub(crate) use self::kill::{NODE_SUBCOMMANDS, NodeSubcommand};
use crate::gateway::Gateway;
use crate::node_error;
use crate::registry::Registry;

/// Equips a standalone engine, outside any node, to run scripts.
pub fn host_scripts(engine: &mut Engine) {
    engine.set_catalog(Rc::clone(Registry::new(crate::commands::FAMILIES).catalog()));
    engine.set_script_host(Box::new(LuaHost::new()));
    engine.set_script_hooks(Rc::new(NodeScriptHooks::new(Weak::new())));
}

impl Gateway {
    /// Returns the `BUSY` error if a script has been running for longer than
    /// `busy-reply-threshold`, unless that is 0.
    pub(crate) fn busy_error(&self, now: Instant) -> Option<CommandError> {
        let running = self.service.running_script()?;
        let threshold = self.config.borrow().busy_reply_threshold();
        let is_busy =
            !threshold.is_zero() && now.saturating_duration_since(running.started_at) >= threshold;
        is_busy.then(|| node_error::busy(running.is_function))
    }

    /// Like `busy_error`, but also returns the error once `deadline` has passed.
    pub(crate) fn busy_or_timed_out(&self, deadline: Instant) -> Option<CommandError> {
        let (now, running) = (Instant::now(), self.service.running_script());
        let is_function = running.is_some_and(|running| running.is_function);
        self.busy_error(now).or_else(|| (now >= deadline).then(|| node_error::busy(is_function)))
    }
}
