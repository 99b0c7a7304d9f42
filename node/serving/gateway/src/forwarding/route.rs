//! Answers the questions of a client's state machine, above all to which shard a command goes.

use std::ops::Deref;

use bytes::Bytes;
use quoris_engine::commands::check_sort_pattern_slots;
use quoris_engine::spec::{Group, ScriptRole};
use quoris_engine::{Args, CommandError, Slot};
use quoris_forwarding::gateway::{Environment, Forwarder, Route, Split, Target};
use quoris_proto::forwarding as wire;
use quoris_proto::forwarding::tracking::Mode as WireMode;
use quoris_resp::{parse_i64, split_reply};
use quoris_shard_api::{Client as _, parse_spans};
use quoris_topology::format::Liveness;
use quoris_topology::{ShardId, Topology};
use quoris_transactions::coordinator::{Options, Refusal, Request};
use quoris_types::colocation::Colocation;
use tokio::time::Instant;

use crate::clients::OUTPUT_PAUSE_BYTES;
use crate::dispatch::PUBLISH_COMMAND;
use crate::dispatch::multi::condition_keys;
use crate::gateway::Gateway;
use crate::registry::node_error;
use crate::registry::{CommandEntry, MultiRole, Scope};
use crate::routing::cross_slot::{self, CrossSlotStats, KeySet};
use crate::routing::{for_each_key, runs_script};
use crate::session::{Mode, Session};

pub(super) struct ClientView<'a> {
    pub(super) gateway: &'a Gateway,
    pub(super) session: &'a Session,
}

const TOO_LARGE: CommandError =
    CommandError::fixed("CROSSSLOT Keys on different shards have too much data for one request");

impl ClientView<'_> {
    /// Counts a unit that gets `error`, and adds the colocation rule that would allow it.
    fn with_rule(&self, error: CommandError, commands: &[u8], db: u16) -> CommandError {
        let topology = self.topology();
        let mut extent = Extent::of(self.gateway, commands, db, &topology);
        if extent.has_several_databases {
            return error;
        }
        if extent.has_all_slots || !extent.keys.is_cross_slot() {
            // The prefix of unnamed and of watched keys is not known.
            extent.keys.add(db, b"");
        }
        cross_slot::with_rule(
            &error,
            &self.gateway.refused_requests().record(&extent.keys, db, extent.command_name()),
        )
    }
}

impl Environment for ClientView<'_> {
    fn now(&self) -> Instant {
        Instant::now()
    }

    fn topology(&self) -> impl Deref<Target = Topology> {
        self.gateway.cluster.view.topology()
    }

    fn is_single_shard(&self) -> bool {
        self.gateway.routing.is_single_shard()
    }

    fn membership_error(&self) -> Option<CommandError> {
        self.gateway.check_membership().err()
    }

    fn route(&self, forwarder: &Forwarder, commands: &[u8], db: u16, watched: &[ShardId]) -> Route {
        let (gateway, topology) = (self.gateway, self.topology());
        let mut extent = Extent::of(gateway, commands, db, &topology);
        // The scripts of a colocated database run on one shard, and must not depend on the others.
        if extent.last.is_some_and(|it| it.has_role(ScriptRole::Loads))
            && let Some(slot) = topology.colocation().database_slot(db)
        {
            if let Some(shard) = topology.shard_of(slot)
                && reaches_all_shards(gateway, forwarder, &topology)
            {
                return Route::Split(Box::new(Split::requiring_only(shard.id)));
            }
            extent.keys.add(db, b"");
        }
        if let Some(split) = extent.split(gateway, commands) {
            return Route::Split(Box::new(split));
        }
        let is_free = extent.keys.slot().is_none() && !watched.is_empty();
        let Some(shard) = is_free.then(|| watched[0]).or_else(|| extent.shard(gateway)) else {
            return Route::Refused(Route::unassigned());
        };
        if !extent.is_distributed() && watched.iter().all(|it| *it == shard) {
            Route::Shard(Target { shard, needs_ownership: extent.needs_ownership })
        } else if !extent.has_all_slots {
            Route::Transaction
        } else {
            Route::Refused(self.cross_slot_error(commands, db))
        }
    }

    fn cross_slot_error(&self, commands: &[u8], db: u16) -> CommandError {
        self.with_rule(node_error::CROSS_SLOT, commands, db)
    }

    fn too_large_error(&self, commands: &[u8], db: u16) -> CommandError {
        self.with_rule(TOO_LARGE, commands, db)
    }

    fn transaction_options(&self, has_caching_override: bool) -> Options {
        let tracking = self.session.tracking.settings();
        Options {
            is_tracked: tracking.as_ref().is_some_and(|it| it.tracks(has_caching_override)),
            noloop: tracking.as_ref().is_some_and(|it| it.noloop),
            no_touch: self.session.options.no_touch.get(),
            cluster_version: self.gateway.cluster.versions.active(),
            database_count: self.gateway.config.borrow().databases() as u16,
            ..Options::default()
        }
    }

    fn shard_of(&self, commands: &[u8], db: u16) -> Option<ShardId> {
        let topology = self.topology();
        let extent = Extent::of(self.gateway, commands, db, &topology);
        let slot =
            extent.keys.slot().filter(|_| !extent.is_distributed() && !extent.needs_ownership);
        topology.shard_of(slot?).map(|shard| shard.id)
    }

    fn denial(&self, commands: &[u8]) -> Option<CommandError> {
        let ClientView { gateway, session } = *self;
        let first = split_reply(commands).filter(|_| !session.auth.is_unrestricted());
        std::iter::successors(first, |(_, rest)| split_reply(rest)).find_map(|(command, _)| {
            let spans = parse_spans(command);
            let is_wrapped = Args::new(command, &spans).get(0) == PUBLISH_COMMAND;
            let args = Args::new(command, &spans[usize::from(is_wrapped)..]);
            match gateway.registry.find(&args) {
                Some(entry) if session.auth.is_authenticated() => {
                    gateway.acl.denial(session, entry, &args)
                }
                // The user was deleted, or the command was replaced by an internal one.
                _ => Some(node_error::TRY_AGAIN),
            }
        })
    }

    fn settings(&self) -> wire::Settings {
        let session = self.session;
        let user = session.auth.user().expect("the connection has been set up");
        let tracking = session.tracking.settings().map(|tracking| wire::Tracking {
            mode: i32::from(match tracking.mode {
                Mode::All => WireMode::All,
                Mode::OptIn => WireMode::OptIn,
                Mode::OptOut => WireMode::OptOut,
                Mode::Broadcast => WireMode::Broadcast,
            }),
            noloop: tracking.noloop,
            prefixes: tracking.prefixes.iter().cloned().map(Bytes::from).collect(),
        });
        wire::Settings {
            address: session.endpoint.peer.to_string(),
            name: session.labels.name.borrow().clone().into(),
            user: user.name.clone().into(),
            script_rules: user.script_rules().into(),
            no_touch: session.options.no_touch.get(),
            no_evict: session.options.no_evict.get(),
            tracking,
        }
    }

    fn is_output_full(&self) -> bool {
        self.session.transport.unsealed_bytes() > OUTPUT_PAUSE_BYTES
    }

    fn reply_bytes_max(&self) -> usize {
        self.gateway.clients.output_bytes_max() / 2
    }
}

impl Gateway {
    /// Sends the settings of a standalone client to its proxies.
    pub(crate) fn forward_settings(&self, session: &Session) {
        if let Some(client) = session.standalone().filter(|_| !session.is_closed()) {
            let settings = ClientView { gateway: self, session }.settings();
            client.borrow_mut().update_settings(&mut self.forwarder.borrow_mut(), &settings);
        }
    }

    /// The requests that several shards refuse. A new cluster version can allow them, and resets
    /// the counts.
    pub fn refused_requests(&self) -> &CrossSlotStats {
        let ((version, stats), active) = (&self.refused_requests, self.cluster.versions.active());
        if version.replace(active) != active {
            stats.reset();
        }
        stats
    }

    /// On one shard, counts a command or transaction that a second shard would make fail.
    pub(crate) fn record_if_cross_slot(&self, commands: &[u8], db: u16) {
        let topology = self.cluster.view.topology();
        let extent = Extent::of(self, commands, db, &topology);
        let is_unsupported = || {
            let spans = parse_spans(commands);
            let may_block = extent.last.is_some_and(|it| {
                it.multi_role != MultiRole::Exec && it.may_block(&Args::new(commands, &spans))
            });
            let options =
                Options { blocks_since: may_block.then(Instant::now), ..Options::default() };
            let mut request = Request::new(options, Bytes::copy_from_slice(commands), 1);
            request.add_unit(0..commands.len(), db, &topology) == Err(Refusal::Unsupported)
        };
        let is_refused = extent.has_all_slots
            || extent.keys.is_cross_slot()
                && (extent.needs_ownership || extent.may_be_unsupported && is_unsupported());
        if is_refused && extent.split(self, commands).is_none() {
            self.refused_requests().record(&extent.keys, db, extent.command_name());
        }
    }
}

/// A ping to a hung leader fails seconds before its stream does.
fn reaches_all_shards(gateway: &Gateway, forwarder: &Forwarder, topology: &Topology) -> bool {
    let is_alive = |node| gateway.cluster.monitor.health_of(node).liveness == Liveness::Alive;
    let mut shards = topology.shards().iter();
    shards.all(|it| forwarder.is_connected(it.id) && it.leader.is_none_or(is_alive))
}

/// The data that a command or transaction concerns.
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
struct Extent<'a> {
    topology: &'a Topology,
    keys: KeySet<'a>,
    is_cross_shard: bool,
    /// The slot to use if there are no keys. Without one, any shard will do.
    default_slot: Option<Slot>,
    /// A command concerns all keys of a colocated database.
    needs_ownership: bool,
    /// A command concerns the keys of all slots.
    has_all_slots: bool,
    /// Not all commands are of the kind that can always run across shards.
    may_be_unsupported: bool,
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
        topology: &'a Topology,
    ) -> Self {
        let colocation = topology.colocation();
        let mut extent = Extent {
            topology,
            keys: KeySet::new(colocation),
            is_cross_shard: false,
            default_slot: None,
            needs_ownership: false,
            has_all_slots: false,
            may_be_unsupported: false,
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
                extent.add_key(
                    db,
                    &command[spans[index].start as usize..][..spans[index].len as usize],
                );
            };
            match entry.multi_role {
                MultiRole::Select => db = parse_i64(&args[1]).map_or(db, |number| number as u16),
                MultiRole::Exec => condition_keys(&args).for_each(|index| add(first_db, index)),
                _ => for_each_key(entry, &args, |index| add(db, index)),
            }
            extent.may_be_unsupported |= entry.multi_role == MultiRole::Queued
                && (!has_keys
                    || entry.has_handler
                    || entry.observes_data
                    || entry.command.spec.group == Group::Stream);
            if !has_keys {
                extent.add_keyless(entry, db, colocation);
            } else if check_sort_pattern_slots(colocation, db, entry.command, &args).is_err() {
                // The pattern can name any key of the database.
                extent.keys.add(db, b"");
                extent.has_all_slots = true;
            }
        }
        extent
    }

    fn add_key(&mut self, db: u16, key: &'a [u8]) {
        let (slot, owner) =
            (self.keys.add(db, key), |slot| self.topology.shard_of(slot).map(|it| it.id));
        self.is_cross_shard |= self.keys.slot().is_some_and(|first| owner(first) != owner(slot));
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
        let looks_up_script = entry.has_role(ScriptRole::LooksUp);
        if (is_script || looks_up_script || concerns_database)
            && colocation.database_slot(db).is_some()
        {
            self.add_key(db, b"");
            self.needs_ownership |= concerns_database;
        } else if is_script {
            // All gateways choose the same shard, so that `EVALSHA` finds the script of an `EVAL`.
            self.default_slot = Slot::new(0);
        } else {
            self.has_all_slots |= concerns_database || spec.concerns_several_databases();
        }
    }

    /// Whether no single shard may run it.
    fn is_distributed(&self) -> bool {
        self.has_all_slots || self.is_cross_shard
    }

    fn command_name(&self) -> &'static str {
        self.last.map_or("", |entry| entry.command.spec.name)
    }

    /// Returns the split of a single command that concerns several shards, if it has one.
    fn split(&self, gateway: &Gateway, command: &[u8]) -> Option<Split> {
        let entry = self.last.filter(|entry| entry.multi_role != MultiRole::Exec)?;
        let splits_keys = entry.multi_role == MultiRole::Watch && self.keys.is_cross_slot();
        if self.keys.slot().is_some() && !splits_keys {
            return None;
        }
        let spans = parse_spans(command);
        let args = Args::new(command, &spans);
        if splits_keys {
            return Some(Split::by_key(&args));
        }
        let first_argument = args.try_get(1 + usize::from(entry.container.is_some()));
        match entry.scope {
            Scope::AllSlots(rule) => {
                Some(Split::by_slot(rule, first_argument, gateway.cluster.peers.next_seed()))
            }
            Scope::AllShards(rule) => Some(Split::by_shard(rule)),
            _ => None,
        }
    }

    /// Returns `None` if its slot has no owner.
    fn shard(&self, gateway: &Gateway) -> Option<ShardId> {
        match self.keys.slot().or(self.default_slot) {
            Some(slot) => self.topology.shard_of(slot).map(|shard| shard.id),
            None => Some(gateway.cluster.view.shard_id()),
        }
    }
}
