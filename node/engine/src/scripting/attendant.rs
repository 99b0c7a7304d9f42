//! What a script has to do with the node that it runs in.
//!
//! A script that may write runs on every replica, where nothing may depend on which node that is. So
//! what only a node knows (`INFO`, `SLOWLOG`, when a key was last used) cannot be answered in an entry.
//! A script that asks for it there and has changed nothing by then is given up: it can call nothing any
//! more, on no replica, and [`Applying::asks_node`] says so. The node whose client has called it then
//! runs it once more, as a read. One that has written is told that it cannot ask.
//!
//! [`Applying::asks_node`]: crate::Applying::asks_node

use quoris_resp::Writer;

use crate::command::Args;
use crate::error::{CommandError, Result};

/// The node, as far as scripts have to do with it: it counts and shows what they call, and runs its own
/// commands for those that only read.
pub trait Attendant {
    /// The [`memory_limit`](super::memory_limit) of scripts that run on this node only, in bytes.
    fn script_memory_limit(&self) -> usize;

    /// Whether anybody wants to know what the script that begins calls.
    fn is_attentive(&self) -> bool;

    /// A command is about to run.
    fn begins(&self, args: &Args<'_>, db: u16);

    /// It has run.
    fn ended(&self, args: &Args<'_>, db: u16, result: &Result);

    /// A call was refused before it ran.
    fn refused(&self, args: &Args<'_>, error: &CommandError);

    /// The script answers with an error, or with one among other things. `is_known` if a command gave
    /// it that, and it has been counted.
    fn answers(&self, error: &str, is_known: bool);

    /// Runs a command of the node.
    ///
    /// # Errors
    /// The command's, and that scripts must not call it.
    fn run(&self, args: Args<'_>, db: u16, reply: &mut Writer<'_>) -> Result;
}

/// Why a script that runs as a read cannot write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ReadsBecause {
    /// It says that it does not, or was called in that way.
    #[default]
    Stated,
    /// The node does not lead its shard.
    Follows,
    /// It asks for what only the node knows.
    AsksNode,
}
