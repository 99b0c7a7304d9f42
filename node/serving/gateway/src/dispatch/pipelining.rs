//! Keeps the commands that follow a pipelined write in its batch, so that the pipeline needs one
//! commit. See [`Pipelining`] for node commands.

use quoris_engine::error::OUT_OF_MEMORY;
use quoris_engine::{Args, CommandError};
use quoris_forwarding::gateway::UnitKind;
use quoris_resp::{Writer, encode_command};
use quoris_shard_api::error::NO_DISK_SPACE;
use quoris_shard_api::{ItemKind, Request, Transaction};

use super::run::{Runner, StepResult};
use crate::forwarding::is_congested;
use crate::gateway::chunk::ParsedCommand;
use crate::registry::{CommandEntry, Pipelining};
use crate::session::{ConnectionState, apply_reply_mode};

/// This many blocking pops of a pipeline can always share a batch.
const POPS_MIN: u16 = 16;

impl Runner<'_> {
    /// Whether a command may join the batch behind a blocking pop. Only another pop may, because
    /// nothing else can be withdrawn if the first one blocks.
    ///
    /// Withdrawn pops are dispatched again. Their number is therefore limited by that of the pops
    /// since the last withdrawal, which keeps the total work linear. A proxy leaves that to its gateway.
    #[cold]
    pub(super) fn may_follow_pop(&self, parsed: &ParsedCommand, args: &Args<'_>) -> bool {
        let Runner { gateway, session, .. } = *self;
        let entry = parsed.command_index.map(|index| gateway.registry.entry(index));
        if !entry.is_some_and(|it| it.command.is_write() && !it.has_handler && it.may_block(args)) {
            return false;
        }
        if let Some(proxy) = session.proxy() {
            return gateway.service.has_room_behind_pop() && !is_congested(gateway, &proxy.stream);
        }
        self.pop_count < POPS_MIN.max(session.pipeline.pop_streak() / 2)
            && (session.standalone().is_some() || gateway.service.has_room_behind_pop())
    }

    /// Adds a write that may block to the open batch.
    #[inline(never)]
    pub(super) fn submit_pop(&mut self, request: &Request<'_>) {
        if self.pop_count == 0 {
            self.submit(request, /* writes */ true);
        } else {
            self.gateway.service.submit_behind_pop(self.session, request);
        }
        self.count_pop();
    }

    pub(super) fn count_pop(&mut self) {
        self.pop_count += 1;
        self.session.pipeline.count_pop();
    }

    /// Whether a node command may join the batch that holds the connection's writes.
    pub(super) fn may_follow_batch(&self, entry: &CommandEntry) -> bool {
        let is_eligible = match entry.pipelining {
            _ if self.session.proxy().is_some() => false,
            Pipelining::Barrier => false,
            // `MONITOR` must show commands in order.
            Pipelining::AtDispatch => !self.gateway.instruments.is_monitored(),
            Pipelining::AtDelivery | Pipelining::AfterCommit => true,
        };
        is_eligible && !self.is_batch_full()
    }

    /// Adds a node command for which [`Runner::may_follow_batch`] holds, or its reply.
    pub(super) fn follow_batch(
        &mut self,
        entry: &CommandEntry,
        args: Args<'_>,
        output: &mut Vec<u8>,
    ) -> StepResult {
        if entry.runs_at_delivery() {
            // The batch copies the arguments, and then the reply or the message does.
            if !self.reserve_batched_output(args.from(1).map(<[u8]>::len).sum()) {
                return StepResult::ParkAndRetry(ConnectionState::Batch);
            }
            self.count_command(entry);
            self.submit_node_command(entry, args);
        } else {
            let reply_start = output.len();
            self.count_call(entry);
            self.gateway.run_at_delivery(self.session, entry, args, output);
            self.end_reply(output, reply_start);
            // It depends on the database.
            self.invalidate_leader_state();
        }
        StepResult::Next
    }

    fn submit_node_command(&mut self, entry: &CommandEntry, args: Args<'_>) {
        let (command_index, db) = (entry.command_index, self.session.options.db.get());
        if let Some(client) = self.session.standalone() {
            client.borrow_mut().push(UnitKind::Local, db, |out| encode_command(out, args.from(0)));
            self.has_deferred_message |= entry.pipelining == Pipelining::AfterCommit;
            return;
        }
        let request = Request { args, encoded: None, command_index, db, prepared: None };
        self.gateway.service.submit(self.session, &request, ItemKind::Node);
    }

    /// Whether later commands must wait for a transaction, because it has a node command such as
    /// `SELECT`.
    pub(super) fn is_barrier(&self, transaction: &Transaction) -> bool {
        let registry = &self.gateway.registry;
        transaction.has_node_command()
            && transaction.requests().any(|(kind, it)| {
                kind == ItemKind::Node && !registry.entry(it.command_index).runs_at_delivery()
            })
    }

    /// Whether a command that would get `error` must be checked again after the connection's batch,
    /// which has no room for the reply, may free memory or may block the client.
    pub(super) fn postpones_error(&self, error: &CommandError) -> bool {
        self.has_joined_batch
            && !self.session.is_in_multi()
            && ([OUT_OF_MEMORY, NO_DISK_SPACE].contains(error)
                || self.session.proxy().is_some()
                || self.pop_count > 0
                || self.is_batch_full())
    }

    /// Writes a reply, or queues it in the open batch if it follows a pipelined write.
    pub(super) fn reply_in_order(&self, output: &mut Vec<u8>, write: impl FnOnce(&mut Writer<'_>)) {
        let reply_start = output.len();
        write(&mut Writer::new(output, self.session.options.protocol.get()));
        self.end_reply(output, reply_start);
    }

    fn end_reply(&self, output: &mut Vec<u8>, reply_start: usize) {
        if self.has_joined_batch {
            self.submit_reply(&output[reply_start..]);
            output.truncate(reply_start);
        } else {
            apply_reply_mode(self.session, output, reply_start);
        }
    }
}
