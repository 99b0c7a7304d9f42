//! Decides which of a client's units form its next request, and to which shard that goes.
//!
//! Units are routed just before they are sent, and again for every retry, so they follow migrations
//! and changes of the colocation rules. The topology may be stale. The leader therefore checks the
//! slots again, and does not execute what its shard does not own.

use bytes::Bytes;
use quoris_engine::{Args, CommandError, Slot};
use quoris_proto::forwarding as wire;
use quoris_resp::{Writer, parse_i64, split_reply};
use quoris_shard_api::parse_spans;
use quoris_topology::{Down, ShardId, Topology};
use quoris_types::colocation::Colocation;

use crate::clients::OUTPUT_PAUSE_BYTES;
use crate::cross_slot::{self, KeySet};
use crate::forwarder::Request;
use crate::gateway::Gateway;
use crate::node_error;
use crate::registry::{CommandEntry, MultiRole};
use crate::routing::{for_each_key, runs_script};
use crate::session::{Session, Standalone, Unit, UnitKind, WatchedSlot};
use crate::split::{Next, Split};
use crate::transactions::condition_keys;

/// The shard of the first unit and what is sent to it, or that unit's reply.
type FirstUnit = Result<Request, Answer>;

/// A reply of the gateway.
enum Answer {
    Error(CommandError),
    /// `EXEC` fails because its watched keys may have changed.
    Aborted,
    Encoded(Vec<u8>),
}

/// Chooses the next request and marks its units as sent. Returns `None` after replacing the first
/// unit with its reply. That unit must have a command.
#[inline]
pub(super) fn next_request(
    gateway: &Gateway,
    session: &Session,
    client: &mut Standalone,
) -> Option<Request> {
    let request = if gateway.routing.is_single_shard() && client.units[0].split.is_none() {
        plan_single_shard(gateway, client)
    } else {
        plan_several_shards(gateway, session, client)
    };
    let mut reply = Vec::new();
    let mut writer = Writer::new(&mut reply, session.options.protocol.get());
    match request {
        Ok(request) => return Some(request),
        Err(Answer::Error(error)) => {
            gateway.stats.count_error(&error);
            writer.error(error.as_str());
        }
        Err(Answer::Aborted) => writer.null_array(),
        Err(Answer::Encoded(encoded)) => reply = encoded,
    }
    client.units[0].answer(reply);
    None
}

#[inline]
fn plan_single_shard(gateway: &Gateway, client: &mut Standalone) -> FirstUnit {
    let shard = gateway.forwarder.own_shard;
    let epoch = gateway.forwarder.epoch(shard);
    if epoch.is_none() {
        client.topology_epoch = gateway.cluster.view.topology().epoch();
        gateway.check_membership().map_err(Answer::Error)?;
    }
    if client.units[0].kind.watch().is_some_and(|watch| Some(watch.epoch) != epoch) {
        return Err(Answer::Aborted);
    }
    client
        .units
        .iter_mut()
        .for_each(|unit| unit.is_sent = !matches!(unit.kind, UnitKind::Reply(_)));
    Ok(Request { shard, commands: sent_commands(client), ownership: None, is_routed: false })
}

fn plan_several_shards(gateway: &Gateway, session: &Session, client: &mut Standalone) -> FirstUnit {
    gateway.check_membership().map_err(Answer::Error)?;
    let (topology, db) = (gateway.cluster.view.topology(), session.options.db.get());
    client.topology_epoch = topology.epoch();
    client.units.iter_mut().enumerate().for_each(|(index, unit)| unit.is_sent = index == 0);
    let commands = client.commands.slice(client.units[0].range.clone());
    let mut route = None;
    if client.units[0].split.is_none() {
        route = route_first(gateway, client, &commands, db, &topology)?;
    }
    let (shard, commands, needs_ownership) = if let Some((shard, needs_ownership)) = route {
        add_following_units(gateway, client, shard, db, &topology);
        (shard, sent_commands(client), needs_ownership)
    } else {
        let split = client.units[0].split.as_mut().expect("a unit without a route is split");
        if split.bytes() > gateway.service.output_bytes_max() / 2 {
            return Err(Answer::Error(quoris_engine::error::REPLY_TOO_LARGE));
        }
        match split.next(&Args::new(&commands, &parse_spans(&commands)), db, &topology) {
            Next::Part(part) => {
                (part.shard, part.command.map_or(commands, Bytes::from), part.needs_ownership)
            }
            Next::Done(reply) => return Err(Answer::Encoded(reply)),
            Next::Unassigned => return Err(unassigned()),
        }
    };
    let ownership = needs_ownership.then(|| {
        let ranges = topology.slots_of(shard).into_iter();
        let bounds = ranges.flat_map(|range| [range.start(), range.end()]);
        wire::Ownership {
            slot_ranges: bounds.map(|slot| slot.number().into()).collect(),
            colocation_version: topology.colocation().version,
        }
    });
    Ok(Request { shard, commands, ownership, is_routed: true })
}

/// Returns the shard of the first unit, and whether that must have exactly the slots in `topology`.
/// Returns `None` after splitting the unit.
fn route_first(
    gateway: &Gateway,
    client: &mut Standalone,
    commands: &[u8],
    db: u16,
    topology: &Topology,
) -> Result<Option<(ShardId, bool)>, Answer> {
    let (colocation, unit) = (topology.colocation(), &mut client.units[0]);
    let mut extent = Extent::of(gateway, commands, db, colocation);
    if let Some(split) = extent.split(gateway, commands) {
        unit.split = Some(Box::new(split));
        return Ok(None);
    }
    let current = |slot| WatchedSlot { slot, colocation_version: colocation.version };
    let watch = if let UnitKind::Watch(_) = unit.kind { client.watch } else { unit.kind.watch() };
    let watched = watch.and_then(|watch| watch.slot).filter(|it| *it == current(it.slot));
    extent.default_slot = watched.map(|it| it.slot).or(extent.default_slot);
    let is_other_slot = |slot| watched.is_some_and(|it| it.slot != slot);
    if extent.is_cross_slot() || extent.keys.slot().is_some_and(is_other_slot) {
        if extent.has_several_databases {
            return Err(Answer::Error(node_error::CROSS_SLOT));
        }
        if watched.is_some() && !extent.is_cross_slot() {
            // The prefix of the watched keys is not known.
            extent.keys.add(db, b"");
        }
        let scope = gateway.forwarder.cross_slot.record(&extent.keys, db, extent.command_name());
        return Err(Answer::Error(cross_slot::error(&scope)));
    }
    let shard = extent.shard(gateway, topology).ok_or_else(unassigned)?;
    if let UnitKind::Watch(slot) = &mut unit.kind {
        *slot = extent.keys.slot().map(current);
    } else if watch
        .is_some_and(|it| watched.is_none() || Some(it.epoch) != gateway.forwarder.epoch(shard))
    {
        return Err(Answer::Aborted);
    }
    Ok(Some((shard, extent.needs_ownership)))
}

/// Marks the units after the first that can be sent to `shard` with it.
fn add_following_units(
    gateway: &Gateway,
    client: &mut Standalone,
    shard: ShardId,
    db: u16,
    topology: &Topology,
) {
    let may_reorder = gateway.config.borrow().standalone_reorder_pipelines();
    let (mut has_skipped, mut stored_bytes) = (false, 0);
    for unit in client.units.iter_mut().skip(1) {
        let is_movable = match &unit.kind {
            UnitKind::Reply(reply) => {
                stored_bytes += reply.len();
                continue;
            }
            UnitKind::Transaction(transaction) => transaction.parts.is_none(),
            _ => true,
        };
        let commands = &client.commands[unit.range.clone()];
        let extent = Extent::of(gateway, commands, db, topology.colocation());
        let is_plain =
            extent.keys.slot().is_some() && !extent.is_cross_slot() && !extent.needs_ownership;
        unit.is_sent = is_plain && extent.shard(gateway, topology) == Some(shard);
        has_skipped |= !unit.is_sent;
        if has_skipped
            && !(is_plain && may_reorder && is_movable && stored_bytes < OUTPUT_PAUSE_BYTES)
        {
            unit.is_sent = false;
            return;
        }
    }
}

/// Concatenates the commands of the units that are marked as sent.
#[inline]
fn sent_commands(client: &Standalone) -> Bytes {
    let ranges = || client.units.iter().filter(|unit| unit.is_sent).map(|unit| unit.range.clone());
    let start = client.units[0].range.start;
    match ranges().try_fold(start, |end, range| (range.start == end).then_some(range.end)) {
        Some(end) => client.commands.slice(start..end),
        None => ranges().map(|range| &client.commands[range]).collect::<Vec<_>>().concat().into(),
    }
}

fn unassigned() -> Answer {
    Answer::Error(CommandError::text(Down::SlotNotServed.to_string()))
}

/// On one shard, counts the units that a second shard would make fail.
#[inline]
pub(super) fn record_cross_slot_units(gateway: &Gateway, db: u16, client: &Standalone) {
    for Unit { range, .. } in client.units.iter().filter(|unit| unit.may_cross_slots) {
        let (topology, commands) =
            (gateway.cluster.view.topology(), &client.commands[range.clone()]);
        let extent = Extent::of(gateway, commands, db, topology.colocation());
        if extent.is_cross_slot() && extent.split(gateway, commands).is_none() {
            gateway.forwarder.cross_slot.record(&extent.keys, db, extent.command_name());
        }
    }
}

/// The data that a command or transaction concerns.
struct Extent<'a> {
    keys: KeySet<'a>,
    /// The slot to use if there are no keys. Without one, any shard will do.
    default_slot: Option<Slot>,
    /// A command concerns all keys of a colocated database.
    needs_ownership: bool,
    /// A command concerns the keys of all slots.
    has_all_slots: bool,
    /// The database that was used first.
    db: Option<u16>,
    /// Another database is used too, so no rule for a database would allow it.
    has_several_databases: bool,
    /// The last command, which is `EXEC` for a transaction.
    last: Option<&'a CommandEntry>,
}

impl<'a> Extent<'a> {
    fn of(
        gateway: &'a Gateway,
        mut commands: &'a [u8],
        first_db: u16,
        colocation: &'a Colocation,
    ) -> Self {
        let mut extent = Extent {
            keys: KeySet::new(colocation),
            default_slot: None,
            needs_ownership: false,
            has_all_slots: false,
            db: None,
            has_several_databases: false,
            last: None,
        };
        let (registry, mut db) = (&gateway.registry, first_db);
        while let Some((command, rest)) = split_reply(commands) {
            commands = rest;
            let spans = parse_spans(command);
            let args = Args::new(command, &spans);
            extent.last = registry.find(&args).or_else(|| registry.find_internal(&args));
            let Some(entry) = extent.last else { continue };
            let mut has_keys = false;
            let mut add = |db, index: usize| {
                has_keys = true;
                extent.add_database(db);
                extent
                    .keys
                    .add(db, &command[spans[index].start as usize..][..spans[index].len as usize]);
            };
            match entry.multi_role {
                MultiRole::Select => db = parse_i64(&args[1]).map_or(db, |number| number as u16),
                MultiRole::Exec => condition_keys(&args).for_each(|index| add(first_db, index)),
                _ => for_each_key(entry, &args, |index| add(db, index)),
            }
            if !has_keys {
                extent.add_keyless(entry, db, colocation);
            }
        }
        extent
    }

    fn add_database(&mut self, db: u16) {
        self.has_several_databases |= *self.db.get_or_insert(db) != db;
    }

    fn add_keyless(&mut self, entry: &CommandEntry, db: u16, colocation: &Colocation) {
        let (spec, is_script) = (&entry.command.spec, runs_script(entry));
        let concerns_database = spec.concerns_database();
        self.has_several_databases |= spec.concerns_several_databases();
        if is_script || concerns_database {
            self.add_database(db);
        }
        // `EVAL` caches a script only on the shard that runs it.
        let looks_up_script = entry.container == Some("script") && spec.name == "exists";
        if (is_script || looks_up_script || concerns_database)
            && colocation.database_slot(db).is_some()
        {
            self.keys.add(db, b"");
            self.needs_ownership |= concerns_database;
        } else if is_script {
            // All gateways choose the same shard, so that `EVALSHA` finds the script of an `EVAL`.
            self.default_slot = Slot::new(0);
        } else {
            self.has_all_slots |= concerns_database || spec.concerns_several_databases();
        }
    }

    fn is_cross_slot(&self) -> bool {
        self.has_all_slots || self.keys.is_cross_slot()
    }

    fn command_name(&self) -> &'static str {
        self.last.map_or("", |entry| entry.command.spec.name)
    }

    /// Returns the split of a single command that concerns several shards, if it has one.
    fn split(&self, gateway: &Gateway, command: &[u8]) -> Option<Split> {
        let entry = self.last.filter(|entry| entry.multi_role != MultiRole::Exec)?;
        if self.keys.slot().is_some() && !self.keys.is_cross_slot() {
            return None;
        }
        let spans = parse_spans(command);
        let args = Args::new(command, &spans);
        if self.keys.is_cross_slot() {
            Split::by_key(entry, &args, gateway.config.borrow().standalone_split_writes())
        } else {
            Split::keyless(entry, &args, gateway.cluster.peers.next_seed())
        }
    }

    /// Returns `None` if its slot has no owner.
    fn shard(&self, gateway: &Gateway, topology: &Topology) -> Option<ShardId> {
        match self.keys.slot().or(self.default_slot) {
            Some(slot) => topology.shard_of(slot).map(|shard| shard.id),
            None => Some(gateway.forwarder.own_shard),
        }
    }
}
