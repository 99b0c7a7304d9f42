//! Runs node commands, which the gateway handles itself.

use std::time::Duration;

use quoris_engine::spec::{Group, Traits};
use quoris_engine::{Args, error};
use quoris_forwarding::gateway::UnitKind;
use quoris_resp::{Writer, encode_command};
use quoris_shard_api::{Keys, Request, parse_spans};

use super::checks::{Access, Subject};
use super::multi::SETTING_COMMAND;
use super::run::{Runner, StepResult};
use crate::gateway::chunk::ParsedCommand;
use crate::hooks::Outcome;
use crate::observe::ExecutedCommand;
use crate::registry::{CommandEntry, MultiRole};
use crate::session::{ConnectionState, apply_reply_mode};

impl Runner<'_> {
    pub(super) fn run_node_command(
        &mut self,
        parsed: &ParsedCommand,
        entry: &CommandEntry,
        input: &[u8],
        output: &mut Vec<u8>,
    ) -> StepResult {
        let (args, db) = (parsed.args(input), self.session.options.db.get());
        if !entry.has_handler {
            return StepResult::Next;
        }
        if entry.multi_role == MultiRole::SessionOnly && self.session.proxy().is_some() {
            // `MULTI`, which the gateway has answered.
            self.session.multi.begin();
            return StepResult::Next;
        }
        if self.has_joined_batch && !self.may_follow_batch(entry) {
            return StepResult::ParkAndRetry(ConnectionState::Batch);
        }
        let deletes_keys = entry.deletes_keys();
        let is_watch = entry.multi_role == MultiRole::Watch;
        let checked = match entry.keys {
            _ if entry.observes_data && self.state.is_speculative => {
                self.check_read(entry, &args, db, /* is_probed */ false)
            }
            Keys::None => Ok(()),
            _ if is_watch && self.session.is_in_multi() => Ok(()),
            _ if is_watch || deletes_keys => self.check::<false>(
                Subject::Command { entry, parsed, input },
                Access::of(entry, deletes_keys),
            ),
            _ => self.route_shard_channel(entry, &args),
        };
        if let Err(refusal) = checked {
            return self.refuse(entry, refusal, output);
        }
        if let Err(refusal) = self.check_pause(deletes_keys, entry.pauses_as_write)
            && !entry.has_trait(Traits::IGNORES_PAUSE)
        {
            return self.refuse(entry, refusal, output);
        }
        if self.has_joined_batch {
            return self.follow_batch(entry, args, output);
        }
        self.count_command(entry);
        self.session.activity.count_commands(0, self.last_command);
        if self.session.is_subscriber() {
            // This command may end the subscription or change the protocol, so it must follow the
            // messages that the pipeline has sent to its own client.
            let messages = self.session.transport.take_output();
            Writer::new(output, self.session.options.protocol.get()).raw(&messages);
            self.gateway.clients.recycle_buffer(messages);
        }
        let reply_start = output.len();
        let limit = self.gateway.service.output_bytes_max();
        let mut reply = Writer::new(output, self.session.options.protocol.get()).with_limit(limit);
        self.timer.before_command(entry);
        let outcome = self.gateway.run_node_command(entry, self.session, args, &mut reply);
        let outcome = if reply.is_truncated() {
            reply.rewind(reply_start);
            Err(error::REPLY_TOO_LARGE)
        } else {
            outcome
        };
        // A search reports its whole duration when it has completed.
        let (group, is_async) =
            (entry.command.spec.group, matches!(outcome, Ok(Outcome::Async(_))));
        let duration = self.time_node_command(entry, &args, is_async && group == Group::Search);
        self.gateway.after_command(&ExecutedCommand {
            session: self.session,
            entry,
            args,
            db,
            duration,
        });
        // The command may have changed this node's leadership state.
        self.invalidate_leader_state();
        match outcome {
            Ok(Outcome::Done) => {
                apply_reply_mode(self.session, output, reply_start);
                StepResult::Next
            }
            Ok(Outcome::Pushed) => {
                let end = output.len();
                apply_reply_mode(self.session, output, end);
                StepResult::Next
            }
            Ok(Outcome::Close) => {
                apply_reply_mode(self.session, output, reply_start);
                StepResult::Close
            }
            Ok(Outcome::Async(future)) => {
                self.session.set_async_command(future);
                let completes_after_eof = deletes_keys || has_time_limit(group);
                StepResult::ParkAfter(ConnectionState::AsyncCommand { completes_after_eof })
            }
            Ok(Outcome::Write(command)) => self.complete_with_write(entry, &command),
            Err(error) => {
                output.truncate(reply_start);
                Writer::new(output, self.session.options.protocol.get()).error(error.as_str());
                self.count_failure(entry, &error);
                apply_reply_mode(self.session, output, reply_start);
                StepResult::Next
            }
        }
    }

    fn time_node_command(
        &mut self,
        entry: &CommandEntry,
        args: &Args<'_>,
        reports_later: bool,
    ) -> Option<Duration> {
        // The command may have just named the client.
        if self.session.labels.is_observer()
            && (entry.has_trait(Traits::OBSERVER_POLL) || entry.asks_status(args))
        {
            return Some(self.timer.after_poll()).filter(|_| !reports_later);
        }
        if reports_later {
            self.timer.after_deferral(entry);
            return None;
        }
        self.timer.after_command(entry)
    }

    /// Submits the internal write that completes a node command.
    fn complete_with_write(&mut self, entry: &CommandEntry, command: &[Vec<u8>]) -> StepResult {
        match self.session.standalone() {
            Some(client) => self.collect(client, entry, UnitKind::Write, |out| {
                encode_command(out, command.iter().map(Vec::as_slice));
            }),
            None => self.write_internal(command),
        }
        // The checks of later commands may depend on a setting.
        if command[0] == SETTING_COMMAND.as_bytes() {
            StepResult::ParkAfter(ConnectionState::Batch)
        } else {
            StepResult::Next
        }
    }

    /// Adds an internal write to the open batch on the client's behalf.
    fn write_internal(&mut self, command: &[Vec<u8>]) {
        let command_index = self.gateway.registry.index_of(&command[0]);
        let command_index = command_index.expect("handlers only name registered commands");
        let mut bytes = Vec::new();
        encode_command(&mut bytes, command.iter().map(Vec::as_slice));
        let spans = parse_spans(&bytes);
        let request = Request {
            args: Args::new(&bytes, &spans),
            encoded: Some((&bytes, &spans)),
            command_index,
            db: self.session.options.db.get(),
            prepared: None,
        };
        self.submit(&request, /* writes */ true);
    }
}

/// Whether the asynchronous commands of a group end on their own, unlike `WAIT`.
fn has_time_limit(group: Group) -> bool {
    matches!(
        group,
        Group::Server | Group::Scripting | Group::PubSub | Group::Connection | Group::Search
    )
}
