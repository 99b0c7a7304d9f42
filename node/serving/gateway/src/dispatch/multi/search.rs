//! Transactions of search commands, which clients send for a default pipeline.
//!
//! A search asks every shard, so it cannot run atomically with anything else. The commands run one
//! after another, and a transaction that relies on more than that is refused.

use std::rc::Rc;

use quoris_engine::spec::Group;
use quoris_engine::{Args, CommandError, Result};
use quoris_resp::Writer;
use quoris_shard_api::Transaction;

use crate::dispatch::run::{Runner, StepResult};
use crate::gateway::Gateway;
use crate::hooks::Outcome;
use crate::registry::CommandEntry;
use crate::session::{ConnectionState, ReplyMode, Session};

const NOT_ALONE: CommandError = CommandError::fixed(
    "ERR FT.* commands on indexes cannot be combined with other commands or WATCH in a transaction; use a \
     pipeline without MULTI",
);

impl Runner<'_> {
    /// `EXEC` of a transaction that has a search command.
    pub(super) fn exec_searches(
        &mut self,
        entry: &CommandEntry,
        args: &Args<'_>,
        output: &mut Vec<u8>,
    ) -> StepResult {
        if self.has_joined_batch {
            return StepResult::ParkAndRetry(ConnectionState::Batch);
        }
        let Runner { gateway, session, .. } = *self;
        if args.len() > 1
            || gateway.service.watch_status(session.id).is_some()
            || session.standalone().is_some_and(|client| client.borrow().watch().is_some())
            || session.options.reply_mode.get() != ReplyMode::On
            || self.has_queued(|_, it| it.command.spec.group != Group::Search)
        {
            return self.abort_with_cause(entry, &NOT_ALONE, output);
        }
        let transaction = session.multi.take().expect("EXEC was preceded by MULTI");
        self.count_call(entry);
        gateway.instruments.monitor_exec(session, entry, *args);
        let future = run_in_order(Rc::clone(gateway), Rc::clone(session), transaction);
        session.set_async_command(Box::pin(future));
        StepResult::ParkAfter(ConnectionState::AsyncCommand { completes_after_eof: true })
    }
}

async fn run_in_order(
    gateway: Rc<Gateway>,
    session: Rc<Session>,
    queued: Box<Transaction>,
) -> Result {
    gateway.clients.push(&session, |reply| reply.array(queued.len()));
    for (_, request) in queued.requests() {
        let (entry, mut output) = (gateway.registry.entry(request.command_index), Vec::new());
        gateway.stats.record_calls(entry.command_index, 1, std::time::Duration::ZERO);
        let reply = &mut Writer::new(&mut output, session.options.protocol.get());
        let outcome = match gateway.acl.denial_in_exec(&session, entry, &request.args) {
            Some(denial) => Err(denial),
            None => gateway.run_node_command(entry, &session, request.args, reply),
        };
        let result = match outcome {
            Ok(Outcome::Async(future)) => future.await,
            Ok(_) => Ok(()),
            Err(error) => {
                gateway.stats.record_failed(entry.command_index);
                Err(error)
            }
        };
        if let Err(error) = result {
            gateway.stats.count_error(&error);
            reply.error(error.as_str());
        }
        gateway.clients.push_encoded(&session, &[&output]);
    }
    Ok(())
}
