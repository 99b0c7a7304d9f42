//! Callbacks from running scripts into the node.
//!
//! A script that may write runs on every replica, so it must not observe node-local state such as
//! `INFO`, `SLOWLOG` or key access times. If it requests such state before it has changed anything,
//! it is aborted on all replicas: every further call fails, and [`EntryApplier::needs_node_state`]
//! returns true. The node that received the request then reruns the script as a read. A script that
//! has already written gets an error instead.
//!
//! [`EntryApplier::needs_node_state`]: crate::EntryApplier::needs_node_state

use quoris_resp::Writer;

use crate::command::Args;
use crate::error::{CommandError, Result};

/// Implemented by the node to observe the commands that scripts call, and to execute node commands
/// for read-only scripts.
pub trait ScriptHooks {
    /// The [`memory_limit`](super::memory_limit) of scripts that run on this node only, in bytes.
    fn script_memory_limit(&self) -> usize;

    /// Returns whether the calls of the script that is starting should be reported.
    fn is_observing(&self) -> bool;

    /// Called before a command runs.
    fn before_command(&self, args: &Args<'_>, db: u16);

    /// Called after a command has run.
    fn after_command(&self, args: &Args<'_>, db: u16, result: &Result);

    /// Called when a command is rejected without running.
    fn on_rejected(&self, args: &Args<'_>, error: &CommandError);

    /// Called for each error in the script's reply. `from_command` means that a command produced
    /// it, so it has already been counted.
    fn on_error_reply(&self, error: &str, from_command: bool);

    /// Executes a command that the node implements.
    ///
    /// # Errors
    /// Returns the command's error, or an error if scripts may not call it.
    fn run(&self, args: Args<'_>, db: u16, reply: &mut Writer<'_>) -> Result;
}

/// Why a script that runs as a read cannot write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadOnlyReason {
    /// It declares `no-writes` or was called with a `_RO` command.
    #[default]
    Declared,
    /// The node is not the leader.
    NotLeader,
    /// It is being rerun because it needs node-local state.
    NeedsNodeState,
}
