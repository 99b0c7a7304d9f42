//! The two interfaces through which the gateway calls the rest of the node.

use std::rc::Rc;

use futures::future::LocalBoxFuture;
use quoris_engine::{Args, Result};
use quoris_resp::Writer;

use crate::session::{Kind, Session};

/// The result of a node command's handler.
pub enum Outcome {
    /// The reply has been written.
    Done,
    /// Push messages have been written. `CLIENT REPLY` does not suppress them.
    Pushed,
    /// The reply has been written, and the connection closes after it.
    Close,
    /// The connection is parked until the future completes. The future sends the reply itself with
    /// [`Clients::reply`](crate::Clients::reply); if it fails, the error is the reply.
    Async(LocalBoxFuture<'static, Result>),
    /// This internal engine write joins the writes that are being collected for the next log entry,
    /// and its reply becomes the command's. Only valid on the leader.
    Write(Vec<Vec<u8>>),
}

/// Runs the commands that the node handles instead of the engine, whether a client sends them
/// directly, in a transaction or from a script.
pub trait NodeCommands {
    /// Runs the command with this registry index, for which
    /// [`CommandEntry::has_handler`](crate::registry::CommandEntry::has_handler) is set.
    ///
    /// # Errors
    /// Returns the command's error, which the caller writes.
    fn run(
        self: Rc<Self>,
        command_index: u16,
        session: &Rc<Session>,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result<Outcome>;

    /// Runs a command of a transaction on all nodes, or on the one to which its client has connected,
    /// and appends its reply unless it fails. The outcome is `Done` or `Close`.
    fn run_on_other_nodes<'a>(
        self: Rc<Self>,
        command_index: u16,
        session: &'a Rc<Session>,
        args: Args<'a>,
        output: &'a mut Vec<u8>,
    ) -> LocalBoxFuture<'a, Result<Outcome>>;

    /// A standalone client queues this command, which cannot wait for other nodes inside `EXEC`.
    /// Returns a future that fetches what it needs from them, and sends no reply.
    fn prepare_for_exec(
        self: Rc<Self>,
        command_index: u16,
    ) -> Option<LocalBoxFuture<'static, Result>>;

    /// Drops the search indexes with these IDs in the whole cluster, if they still exist.
    fn drop_indexes(self: Rc<Self>, ids: Vec<u64>) -> LocalBoxFuture<'static, Result>;
}

/// Serves the replication stream to the Redis replicas of this node.
pub trait RedisReplicas {
    /// Appends the effects of a log entry to the stream.
    fn feed(&self, stream_bytes: &[u8]);

    /// The stream has started or ended, or the node's state was replaced.
    fn restart(&self);

    /// A message has been published on some node of the cluster.
    fn on_message(&self, kind: Kind, channel: &[u8], payload: &[u8]);

    /// Called at the end of an event loop iteration, before the open batch is proposed.
    fn flush(&self);

    /// A connection has closed, which may have been a replica's.
    fn on_disconnect(&self, session: &Session);
}
