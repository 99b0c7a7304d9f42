//! Submits a client's units to the [coordinator](quoris_transactions::coordinator), and handles the
//! outcome.

use bytes::Bytes;
use quoris_topology::ShardId;
use quoris_transactions::coordinator::{Options, Outcome, Refusal, Request};

use super::{Client, Environment, PIPELINE_UNITS_MAX, Phase, Pipeline, Route, Target};
use crate::gateway::Forwarder;
use crate::gateway::unit::{Effect, Failure, Unit, UnitKind, Watch};

/// After this many timeouts in a row, a pipeline starts no further transaction across shards. A slow
/// shard could otherwise delay each of its units for as long.
const TIMEOUTS_MAX: u8 = 3;

impl Client {
    /// Submits the first unit, whose keys are on several shards.
    pub(super) fn submit_first(
        &mut self,
        forwarder: &mut Forwarder,
        env: &impl Environment,
    ) -> Result<(), Effect> {
        let (unit, pipeline) = (&self.units[0], &self.pipeline);
        if pipeline.transaction_timeouts >= TIMEOUTS_MAX {
            return Err(Effect::Fail(Failure::NotExecuted));
        }
        let options = Options {
            watched: unit.kind.watch().iter().flat_map(|it| it.shards()).collect(),
            watched_names: unit.kind.watch().and_then(Watch::names),
            blocks_since: pipeline.started_at.filter(|_| self.blocking_command().is_some()),
            has_blocked: pipeline.is_blocked,
            ..self.options(env)
        };
        let mut request = Request::new(options, pipeline.commands.clone(), 1);
        request.add_unit(unit.range.clone(), unit.db, &env.topology()).map_err(|refusal| {
            Effect::Error(match refusal {
                Refusal::Unassigned => Route::unassigned(),
                Refusal::Unsupported => {
                    env.cross_slot_error(&pipeline.commands[unit.range.clone()], unit.db)
                }
            })
        })?;
        if let Err(shard) = self.submit(forwarder, request, env) {
            self.hold(forwarder, shard);
        }
        Ok(())
    }

    /// Submits the first units as one transaction, or returns false if that has no advantage.
    /// `needs_transaction` tells whether the first one does anyway.
    pub(super) fn submit_run(
        &mut self,
        forwarder: &mut Forwarder,
        needs_transaction: bool,
        env: &impl Environment,
    ) -> bool {
        let has_unsent = self.units.iter().any(|unit| unit.needs_leader() && !unit.is_sent);
        // After a timeout, each unit depends only on its own shards.
        let Pipeline { has_caching_override, has_timed_out, transaction_timeouts, .. } =
            self.pipeline;
        let has_timed_out = has_timed_out || transaction_timeouts > 0;
        if !has_unsent || has_caching_override || has_timed_out {
            return false;
        }
        let allows_copies = !self.pipeline.excludes_copies;
        let is_pop_run = matches!(self.units[0].kind, UnitKind::Blocking { writes: true });
        if is_pop_run && !allows_copies {
            return false;
        }
        let options =
            Options { is_divisible: true, allows_copies, is_pop_run, ..self.options(env) };
        let units_max = self.units.len().min(PIPELINE_UNITS_MAX >> self.pipeline.divisions);
        let (mut request, topology) =
            (Request::new(options, self.pipeline.commands.clone(), units_max), env.topology());
        let is_plain = |unit: &&Unit| match &unit.kind {
            UnitKind::Transaction(transaction) => transaction.watch.is_none(),
            UnitKind::Blocking { .. } => is_pop_run,
            kind => matches!(kind, UnitKind::Read | UnitKind::Write),
        };
        let units = self.units.iter().filter(|unit| unit.needs_leader()).take_while(is_plain);
        for unit in units.take(units_max) {
            if request.add_unit(unit.range.clone(), unit.db, &topology).is_err() {
                break;
            }
        }
        request.unit_count() > 1
            && (needs_transaction || request.saves_round_trips())
            && self.submit(forwarder, request, env).inspect_err(|_| self.divide()).is_ok()
    }

    /// Makes the next runs shorter. Each reply doubles their length again.
    fn divide(&mut self) {
        self.pipeline.divisions = (self.pipeline.divisions + 2).min(PIPELINE_UNITS_MAX.ilog2());
    }

    fn options(&self, env: &impl Environment) -> Options {
        let (protocol, acl_version) = (self.pipeline.protocol, self.pipeline.acl_version);
        let options = env.transaction_options(self.pipeline.has_caching_override);
        let has_undeclared_keys = self.units[0].needs_transaction;
        Options { client: self.id, protocol, acl_version, has_undeclared_keys, ..options }
    }

    /// Fails with a shard that has no stream.
    fn submit(
        &mut self,
        forwarder: &mut Forwarder,
        request: Request,
        env: &impl Environment,
    ) -> Result<(), ShardId> {
        let shards = request.find_shards();
        shards.iter().find(|it| !forwarder.is_connected(**it)).map_or(Ok(()), |it| Err(*it))?;
        let mut units_left = request.unit_count();
        for unit in &mut self.units {
            unit.is_sent = units_left > 0 && unit.needs_leader();
            units_left -= usize::from(unit.is_sent);
        }
        assert!(!self.is_in_flight(), "a transaction is the only request of its client");
        self.is_submitted = true;
        forwarder.coordinator.submit(request, shards, env.now());
        Ok(())
    }

    /// Handles the outcome of its request.
    pub fn on_outcome(
        &mut self,
        forwarder: &mut Forwarder,
        outcome: Outcome,
        env: &impl Environment,
    ) {
        if !std::mem::take(&mut self.is_submitted) {
            return;
        }
        self.is_waiter = matches!(outcome, Outcome::Blocked(_));
        match outcome {
            Outcome::Done { replies: Some(replies), publisher, .. } => {
                self.pipeline.failed_leaders.clear();
                (self.pipeline.held_since, self.pipeline.transaction_timeouts) = (None, 0);
                self.answer_sent_units(replies.into());
                // No later message of the client may overtake those in the log.
                if let Some(shard) = publisher.filter(|it| forwarder.is_connected(*it)) {
                    self.send(
                        forwarder,
                        Target { shard, needs_ownership: false },
                        Bytes::new(),
                        env,
                    );
                }
            }
            Outcome::Done { replies: None, unit_count, .. } => {
                self.sent_units().skip(unit_count).for_each(|unit| unit.is_sent = false);
                // Node commands of a transaction, such as `SELECT`, have not run.
                let has_parts = |it: &mut Unit| matches!(&it.kind, UnitKind::Transaction(it) if it.parts.is_some());
                if self.sent_units().any(has_parts) {
                    self.phase = Phase::Closing;
                }
                self.sent_units().for_each(|unit| unit.fail(Failure::ReplyLost));
            }
            Outcome::Unknown => {
                let writes = self.sent_units().filter(|unit| unit.kind.writes());
                writes.for_each(|unit| unit.fail(Failure::OutcomeUnknown));
                self.pipeline.has_timed_out = true;
                self.abandon_sent_units(forwarder);
            }
            Outcome::TimedOut => {
                self.pipeline.has_timed_out = true;
                self.pipeline.transaction_timeouts += 1;
                if self.sent_units().count() == 1 {
                    self.abandon_sent_units(forwarder);
                }
            }
            Outcome::Blocked(command) => {
                self.on_blocked(&command.unwrap_or_default());
                self.phase = Phase::Parked;
            }
            Outcome::Unavailable(shard) => self.wait_for(shard),
            Outcome::Paused(shard) => {
                self.pipeline.held_since = None;
                self.wait_for(shard);
            }
            Outcome::Interrupted(interruption) => {
                self.pipeline.interrupted = Some(interruption);
                self.wait_for(interruption.shard);
            }
            Outcome::Returned => {
                self.pipeline.excludes_copies = true;
                self.divide();
            }
            Outcome::WatchFailed => self.answer_first(Effect::NullArray),
            Outcome::Rejected(index, error) => {
                let unit = self.sent_units().nth(index).expect("the request has the sent units");
                unit.kind = UnitKind::Answered(Effect::Error(error));
            }
            Outcome::TooLarge => {
                let unit = &self.units[0];
                let error =
                    env.too_large_error(&self.pipeline.commands[unit.range.clone()], unit.db);
                self.answer_first(Effect::Error(error));
            }
        }
    }

    /// Lets a blocking command with keys on several shards try again.
    pub fn wake(&mut self) {
        if self.phase == Phase::Parked {
            self.phase = Phase::Ready;
        }
    }
}
