//! Runs a node command (one that the gateway handles instead of the engine) inside a transaction, or
//! behind a pipelined write.

use std::rc::Rc;

use quoris_engine::Args;
use quoris_resp::Writer;

use crate::gateway::Gateway;
use crate::hooks::Outcome;
use crate::registry::CommandEntry;
use crate::registry::node_error;
use crate::session::Session;

impl Gateway {
    /// Runs a command that has passed its checks, and appends its reply. The engine must not be
    /// borrowed.
    ///
    /// A command that replies asynchronously or needs its own log entry cannot keep its place among
    /// the others, and is rejected.
    pub(crate) fn run_at_delivery(
        &self,
        session: &Rc<Session>,
        entry: &CommandEntry,
        args: Args<'_>,
        output: &mut Vec<u8>,
    ) {
        let reply_start = output.len();
        if !entry.has_handler {
            return;
        }
        let mut reply = Writer::new(output, session.options.protocol.get())
            .with_limit(self.service.output_bytes_max());
        let outcome = self.run_node_command(entry, session, args, &mut reply);
        let error = match outcome {
            _ if reply.is_truncated() => quoris_engine::error::REPLY_TOO_LARGE,
            Ok(Outcome::Done | Outcome::Pushed) => return,
            Ok(Outcome::Close) => return session.transport.close_after_reply(),
            Ok(Outcome::Async(_) | Outcome::Write(_)) => node_error::NOT_IN_EXEC,
            Err(error) => error,
        };
        output.truncate(reply_start);
        Writer::new(output, session.options.protocol.get()).error(error.as_str());
        self.stats.record_failed(entry.command_index);
        self.stats.count_error(&error);
    }
}
