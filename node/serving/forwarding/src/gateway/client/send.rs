//! Decides which of a client's units form its next requests, and sends them.
//!
//! Units are routed just before they are sent, and again for every retry, so they follow migrations
//! and changes of the colocation rules. The topology may be stale. The leader therefore checks the
//! slots again, and does not execute what its shard does not own.

use std::ops::Deref;

use bytes::Bytes;
use quoris_engine::{Args, CommandError};
use quoris_proto::forwarding as wire;
use quoris_proto::forwarding::gateway_message::Body;
use quoris_resp::{Protocol, encode_command};
use quoris_shard_api::parse_spans;
use quoris_topology::{ShardId, Topology};
use quoris_transactions::coordinator::Options;
use tokio::time::Instant;

use super::{Client, PIPELINE_BYTES_MAX, PIPELINE_UNITS_MAX, Phase, RemoteProxy, Request};
use crate::gateway::split::{Next, Split};
use crate::gateway::unit::{Effect, UnitKind};
use crate::gateway::{Forwarder, HELD_BYTES_MAX, Stream};

/// This many requests of a pipeline may exceed [`PIPELINE_UNITS_MAX`]. Each sends all unexecuted units
/// again.
const LONG_REQUESTS_MAX: u8 = 4;

/// A [`Client`]'s view of its node and its connection. The client and the
/// [`Forwarder`] are borrowed during these calls.
pub trait Environment {
    fn now(&self) -> Instant;
    fn topology(&self) -> impl Deref<Target = Topology>;
    fn is_single_shard(&self) -> bool;
    /// Why this node serves no clients, if it does not.
    fn membership_error(&self) -> Option<CommandError>;
    /// Routes a unit among several shards. It also depends on those that are `watched`.
    fn route(&self, forwarder: &Forwarder, commands: &[u8], db: u16, watched: &[ShardId]) -> Route;
    /// Counts a unit that cannot run across shards, and returns its error.
    fn cross_slot_error(&self, commands: &[u8], db: u16) -> CommandError;
    /// Like [`Environment::cross_slot_error`], if its size is the reason.
    fn too_large_error(&self, commands: &[u8], db: u16) -> CommandError;
    /// The options of a transaction across shards that follow from the connection's settings.
    fn transaction_options(&self, has_caching_override: bool) -> Options;
    /// The shard of a unit that has keys of one shard, and concerns no other data.
    fn shard_of(&self, commands: &[u8], db: u16) -> Option<ShardId>;
    /// The error for a unit that the client's user may not run.
    fn denial(&self, commands: &[u8]) -> Option<CommandError>;
    fn settings(&self) -> wire::Settings;
    /// Whether the client must read its output before more is produced.
    fn is_output_full(&self) -> bool;
    /// The limit on the reply to a split command.
    fn reply_bytes_max(&self) -> usize;
}

/// Where a unit runs.
pub enum Route {
    Shard(Target),
    /// As a transaction across shards.
    Transaction,
    Split(Box<Split>),
    Refused(CommandError),
}

#[derive(Clone, Copy)]
pub struct Target {
    pub shard: ShardId,
    /// The reply is valid only if the shard has exactly the slots that the topology shows.
    pub needs_ownership: bool,
}

impl Client {
    /// Sends, holds or answers the first unit.
    pub(super) fn send_next(&mut self, forwarder: &mut Forwarder, env: &impl Environment) {
        assert!(
            !self.is_in_flight() && self.units[0].needs_leader() && self.pipeline.unblock.is_none(),
            "a unit that may have run, or was withdrawn, is not sent"
        );
        debug_assert_eq!(self.pipeline.acl_version, forwarder.acl_version);
        if matches!(self.units[0].kind, UnitKind::Blocking { .. }) && self.units[0].range.start > 0
        {
            return self.return_pops(0);
        }
        (self.phase, self.pipeline.generation) = (Phase::Ready, forwarder.generation);
        self.pipeline.is_watch = matches!(self.units[0].kind, UnitKind::Watch);
        if let Err(answer) = self.try_send(forwarder, env) {
            self.answer_first(answer);
        }
    }

    fn try_send(
        &mut self,
        forwarder: &mut Forwarder,
        env: &impl Environment,
    ) -> Result<(), Effect> {
        let mut target = Target { shard: forwarder.own_shard, needs_ownership: false };
        let is_routed = !env.is_single_shard()
            || self.pipeline.split.is_some()
            || self.units[0].needs_transaction
            || self.pipeline.watched.iter().any(|it| *it != target.shard);
        if (is_routed || forwarder.stream(target.shard).is_none())
            && let Some(error) = env.membership_error()
        {
            return Err(Effect::Error(error));
        }
        for (index, unit) in self.units.iter_mut().enumerate() {
            unit.is_sent = index == 0 || !is_routed && unit.needs_leader();
        }
        let is_open =
            |(shard, epoch): &(_, _)| forwarder.stream(*shard).is_some_and(|it| it.epoch == *epoch);
        if self.units[0]
            .kind
            .watch()
            .is_some_and(|it| it.has_failed || !it.epochs.iter().all(is_open))
        {
            return Err(Effect::NullArray);
        }
        if self.pipeline.split.is_some() {
            return self.send_parts(forwarder, env);
        }
        if is_routed {
            target = match self.route_first(forwarder, env) {
                Route::Shard(target) => target,
                Route::Transaction
                    if self.submit_run(forwarder, /* needs_transaction */ true, env) =>
                {
                    return Ok(());
                }
                Route::Transaction => return self.submit_first(forwarder, env),
                Route::Split(split) => {
                    self.pipeline.split = Some(split);
                    return self.send_parts(forwarder, env);
                }
                Route::Refused(error) => return Err(Effect::Error(error)),
            };
            self.add_following_units(target.shard, env);
            if self.submit_run(forwarder, /* needs_transaction */ false, env) {
                return Ok(());
            }
        }
        if self.units.len() > PIPELINE_UNITS_MAX {
            self.limit_long_request();
        }
        if forwarder.is_connected(target.shard) {
            let commands = self.sent_commands();
            self.send(forwarder, target, commands, env);
        } else {
            self.hold(forwarder, target.shard);
        }
        Ok(())
    }

    /// Shortens the request of a long pipeline if leaders keep executing only short prefixes of it.
    fn limit_long_request(&mut self) {
        if self.pipeline.long_requests < LONG_REQUESTS_MAX {
            self.pipeline.long_requests += 1;
        } else {
            self.units.range_mut(PIPELINE_UNITS_MAX..).for_each(|unit| unit.is_sent = false);
        }
    }

    fn route_first(&self, forwarder: &Forwarder, env: &impl Environment) -> Route {
        let unit = &self.units[0];
        if unit.needs_transaction {
            return Route::Transaction;
        }
        let watched: Vec<_> = unit.kind.watch().iter().flat_map(|it| it.shards()).collect();
        env.route(forwarder, &self.pipeline.commands[unit.range.clone()], unit.db, &watched)
    }

    /// Marks the units after the first that can be sent to `shard` with it.
    fn add_following_units(&mut self, shard: ShardId, env: &impl Environment) {
        for unit in self.units.iter_mut().skip(1).filter(|unit| unit.needs_leader()) {
            if env.shard_of(&self.pipeline.commands[unit.range.clone()], unit.db) != Some(shard) {
                return;
            }
            unit.is_sent = true;
        }
    }

    /// Concatenates the commands of the units that are marked as sent.
    #[inline]
    fn sent_commands(&mut self) -> Bytes {
        let (start, mut db) = (self.units[0].range.start, self.units[0].db);
        let end = self.units.iter().filter(|unit| unit.is_sent).try_fold(start, |end, unit| {
            (unit.range.start == end && unit.db == db).then_some(unit.range.end)
        });
        if let Some(end) = end {
            return self.pipeline.commands.slice(start..end);
        }
        // Only the last unit can be large. It waits for the next request instead of being copied.
        if let Some(last) = self.units.iter_mut().rfind(|unit| unit.is_sent) {
            last.is_sent = last.range.len() <= PIPELINE_BYTES_MAX;
        }
        let mut commands = Vec::new();
        for unit in self.units.iter().filter(|unit| unit.is_sent) {
            if std::mem::replace(&mut db, unit.db) != unit.db {
                encode_command(&mut commands, [b"SELECT", db.to_string().as_bytes()].into_iter());
            }
            commands.extend_from_slice(&self.pipeline.commands[unit.range.clone()]);
        }
        commands.into()
    }

    /// Sends the next parts of the split unit together, once all their shards have a stream.
    fn send_parts(
        &mut self,
        forwarder: &mut Forwarder,
        env: &impl Environment,
    ) -> Result<(), Effect> {
        let split = self.pipeline.split.as_mut().expect("a unit without a target is split");
        let command = self.pipeline.commands.slice(self.units[0].range.clone());
        let spans = parse_spans(&command);
        let (args, topology) = (Args::new(&command, &spans), env.topology());
        let parts =
            match split.next(&args, self.units[0].db, &topology, forwarder.owners(&topology)) {
                Next::Parts(parts) => parts,
                Next::Done(reply) => return Err(Effect::reply(reply)),
                Next::Unassigned => return Err(Effect::Error(Route::unassigned())),
            };
        match parts.iter().find(|part| forwarder.stream(part.target.shard).is_none()) {
            Some(part) => self.hold(forwarder, part.target.shard),
            None => parts.into_iter().for_each(|part| {
                let commands = part.command.map_or_else(|| command.clone(), Bytes::from);
                self.send(forwarder, part.target, commands, env);
            }),
        }
        Ok(())
    }

    pub(super) fn hold(&mut self, forwarder: &mut Forwarder, shard: ShardId) {
        let was_accepted = self.pipeline.held_since.is_some() || self.pipeline.is_blocked;
        if was_accepted || forwarder.held_bytes < HELD_BYTES_MAX {
            self.phase = Phase::Held(shard);
        } else {
            self.time_out(forwarder);
        }
    }

    /// A request without commands waits for the delivery of the messages in the log.
    pub(super) fn send(
        &mut self,
        forwarder: &mut Forwarder,
        target: Target,
        commands: Bytes,
        env: &impl Environment,
    ) {
        let Target { shard, needs_ownership } = target;
        assert!(
            !self.is_submitted && self.requests.iter().all(|it| it.is_part && it.shard != shard),
            "only parts for different shards are in flight together"
        );
        forwarder.stats.requests += 1;
        let ownership = needs_ownership.then(|| ownership(forwarder, &env.topology(), shard));
        let stream = forwarder.stream(shard).expect("the caller has found the stream");
        if !self.proxies.iter().any(|it| it.shard == shard && it.has_settings) {
            self.send_settings(stream, env.settings());
        }
        self.last_number += 1;
        let (pipeline, number) = (&self.pipeline, self.last_number);
        let (may_block, is_part) = (self.blocking_command().is_some(), pipeline.split.is_some());
        let elapsed = pipeline.started_at.filter(|_| may_block).map(|it| env.now() - it);
        let request = wire::Request {
            number,
            awaits_delivery: commands.is_empty(),
            commands,
            db: self.units[0].db.into(),
            resp3: pipeline.protocol == Protocol::Resp3,
            may_block,
            elapsed_ms: elapsed.map_or(0, |elapsed| elapsed.as_millis() as u64),
            keeps_watches: pipeline.watched.contains(&shard),
            has_caching_override: pipeline.has_caching_override,
            ownership,
            is_routed: is_part || !env.is_single_shard(),
            acl_version: pipeline.acl_version,
        };
        stream.send(self.id, Body::Request(request));
        self.requests.push(Request { shard, number, is_part, is_in_doubt: false });
    }

    /// Has the settings sent again with the next request to each shard.
    pub fn invalidate_settings(&mut self) {
        self.proxies.iter_mut().for_each(|proxy| proxy.has_settings = false);
    }

    /// Sends the settings to all proxies now. A client that tracks keys needs one in every shard.
    pub fn update_settings(&mut self, forwarder: &mut Forwarder, settings: &wire::Settings) {
        for stream in forwarder.confirmed_streams() {
            if settings.tracking.is_some() || self.proxies.iter().any(|it| it.shard == stream.shard)
            {
                self.send_settings(stream, settings.clone());
            }
        }
    }

    fn send_settings(&mut self, stream: &mut Stream, settings: wire::Settings) {
        stream.send(self.id, Body::Settings(settings));
        self.proxies.retain(|proxy| proxy.shard != stream.shard);
        self.proxies.push(RemoteProxy { shard: stream.shard, has_settings: true });
    }
}

impl Route {
    /// The error for a slot without an owner.
    pub fn unassigned() -> CommandError {
        CommandError::text(quoris_topology::Down::SlotNotServed.to_string())
    }
}

fn ownership(forwarder: &mut Forwarder, topology: &Topology, shard: ShardId) -> wire::Ownership {
    wire::Ownership {
        slot_ranges: forwarder.owners(topology).bounds(shard),
        colocation_version: topology.colocation().version,
    }
}
