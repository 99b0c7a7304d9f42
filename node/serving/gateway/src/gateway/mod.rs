//! The components that serve clients, and the operations that involve several of them.
//!
//! The *gateway* is the part of a node that handles clients; it is not a proxy. It is confined to
//! the node thread, the one thread that executes commands, so it uses `Cell` and `RefCell` instead
//! of locks.

pub(crate) mod chunk;
pub(crate) mod scripts;

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::future::LocalBoxFuture;
use quoris_cluster::{Cluster, GatewayConditions, Route, Verdict};
use quoris_config::{Config, MaxMemoryPolicy};
use quoris_engine::scripting::ScriptHooks;
use quoris_engine::spec::{ScriptRole, Traits};
use quoris_engine::{Args, CommandError, ReadParams, Result};
use quoris_env::Clock;
use quoris_forwarding::gateway::Forwarder;
use quoris_forwarding::leader;
use quoris_proto::forwarding::Publication;
use quoris_resp::{Limits, Writer};
use quoris_shard_api::{CommandInfo, ShardService, UnblockReason};
use quoris_topology::NodeId;
use quoris_types::LogIndex;
use tokio::sync::Notify;
use tokio::time::Instant;

use self::chunk::Chunk;
use self::scripts::NodeScriptHooks;
use crate::acl::{Acl, AclParts};
use crate::clients::Clients;
use crate::clients::parking::ParkedClients;
use crate::clients::tasks::Tasks;
use crate::hooks::{NodeCommands, Outcome, RedisReplicas};
use crate::net::socket::Ports;
use crate::net::tls::Tls;
use crate::observe::client_info::LineContext;
use crate::observe::{ExecutedCommand, Instruments, Source};
use crate::pubsub::notifications::Notifications;
use crate::pubsub::tracking::{Redirects, Tracking};
use crate::pubsub::{Hub, PubSub};
use crate::registry::node_error;
use crate::registry::{CommandEntry, Registry, RenameError, RenamedCommands, Scope};
use crate::routing::cross_slot::CrossSlotStats;
use crate::routing::min_replicas::MinReplicas;
use crate::routing::{KeySlots, Routes, Routing};
use crate::session::{READ_BUFFER_BYTES, Session};
use crate::telemetry::process::Process;
use crate::telemetry::stats::Stats;
use crate::users::AclTable;

/// The components that serve a node's clients. Each holds the components that it needs; only
/// the script hooks refer back to this struct.
pub struct Gateway {
    /// Current configuration, including `CONFIG SET` changes.
    pub config: Rc<RefCell<Config>>,
    /// The command table.
    pub registry: Rc<Registry>,
    /// Runs the requests for data.
    pub service: Rc<dyn ShardService<Session>>,
    pub cluster: Rc<Cluster>,
    pub routing: Rc<Routing>,
    pub min_replicas: MinReplicas,
    pub clients: Rc<Clients>,
    /// Clients that wait for a leader, a lease or the end of a pause.
    pub parked: Rc<ParkedClients>,
    /// Sends the commands of standalone clients to the leaders.
    pub forwarder: Rc<RefCell<Forwarder>>,
    /// Signals that a standalone client waits for a leader.
    pub(crate) client_held: Notify,
    /// The last `SCRIPT FLUSH` that it has forwarded is at or before this index of its own shard.
    pub(crate) script_flush_index: Cell<Option<LogIndex>>,
    /// Signals that a shard may have another leader.
    pub(crate) leader_changed: Notify,
    /// The cluster version to which [`Gateway::refused_requests`] applies, and their counts.
    pub(crate) refused_requests: (Cell<u32>, CrossSlotStats),
    /// The requests across shards that have waited for another one.
    pub contended: CrossSlotStats,
    /// The scripts that run as transactions across shards, or would on several shards.
    pub cross_slot_scripts: CrossSlotStats,
    /// The requests that have copied large values.
    pub large_copies: CrossSlotStats,
    /// On the leader, the streams of gateways by session.
    pub(crate) inbound_streams: RefCell<BTreeMap<u64, Rc<RefCell<leader::Stream>>>>,
    pub acl: Acl,
    pub pubsub: Rc<PubSub>,
    pub notifications: Notifications,
    /// Client-side caching.
    pub tracking: Tracking,
    pub stats: Rc<Stats>,
    /// Slow log, latency monitor, `MONITOR`, traces and similar instrumentation.
    pub instruments: Rc<Instruments>,
    pub tasks: Rc<Tasks>,
    pub tls: Rc<Tls>,
    /// The client ports that are actually bound.
    pub ports: Rc<Cell<Ports>>,
    pub clock: Rc<dyn Clock>,
    pub(crate) node_commands: Weak<dyn NodeCommands>,
    pub(crate) redis_replicas: Rc<dyn RedisReplicas>,
    pub(crate) script_hooks: Rc<NodeScriptHooks>,
    /// Scratch space for the commands that are parsed together.
    pub(crate) chunk: RefCell<Chunk>,
    pub(crate) read_buffer: RefCell<Box<[u8]>>,
    /// Size limits for parsing requests.
    pub(crate) limits: Cell<Limits>,
    /// Whether reads update eviction metadata, which depends on `maxmemory-policy`.
    pub(crate) reads_touch_keys: Cell<bool>,
    /// Random seed of the most recent read. Consecutive seeds produce unrelated sequences.
    read_seed: Cell<u64>,
}

/// A configuration whose users and `rename-command` directives are valid.
pub struct GatewayConfig {
    config: Config,
    registry: Registry,
    users: AclTable,
}

impl GatewayConfig {
    /// `users` are those of `config`.
    ///
    /// # Errors
    /// Fails if the configuration has invalid `rename-command` directives.
    pub fn new(
        config: Config,
        mut registry: Registry,
        users: AclTable,
    ) -> Result<Self, RenameError> {
        registry.renamed = RenamedCommands::new(config.renamed_commands(), registry.table())?;
        Ok(GatewayConfig { config, registry, users })
    }
}

/// Arguments of [`Gateway::new`].
pub struct GatewayParts {
    pub config: GatewayConfig,
    pub cluster: Rc<Cluster>,
    pub node_commands: Weak<dyn NodeCommands>,
    /// The ports that the client listeners are bound to.
    pub ports: Ports,
    /// TLS configuration for client connections.
    pub tls: Rc<Tls>,
    pub clock: Rc<dyn Clock>,
    pub process: Rc<dyn Process>,
    /// The first random seed for reads.
    pub read_seed: u64,
    pub limits: quoris_env::SizeLimits,
}

/// The components of the gateway that serving Redis replicas requires.
pub struct ReplicaParts {
    pub config: Rc<RefCell<Config>>,
    pub clients: Rc<Clients>,
    pub hub: Rc<Hub>,
    pub stats: Rc<Stats>,
    pub tasks: Rc<Tasks>,
}

impl Gateway {
    /// The memory of the clients, and of the replies and messages on their way to other nodes.
    pub fn buffer_bytes(&self) -> usize {
        let forwarded: usize =
            self.inbound_streams.borrow().values().map(|it| it.borrow().backlog_bytes()).sum();
        self.clients.memory_bytes()
            + forwarded
            + self.pubsub.relay_bytes()
            + self.tracking.memory_bytes()
            + self.tracking.redirects.bytes()
            + self.instruments.monitor_feed_bytes()
    }

    /// Admits `bytes` of a client that are sent to every other node, none of which can refuse them.
    ///
    /// # Errors
    /// `-OOM` if this node cannot hold a message for each, or another node cannot decode one.
    pub fn admit_broadcast(&self, bytes: usize) -> quoris_engine::Result {
        let fits = bytes <= crate::clients::OUTPUT_PAUSE_BYTES || {
            let nodes = self.cluster.view.topology().nodes().len();
            8 * bytes as u64 <= self.cluster.memory.peer_free_memory_min()
                && self.clients.admit_copy(bytes * nodes)
        };
        if fits { Ok(()) } else { Err(quoris_engine::error::OUT_OF_MEMORY) }
    }

    /// Creates the gateway. `new_service` creates the shard's service with this gateway as its
    /// frontend, and `new_replicas` the component that serves Redis replicas.
    pub fn new(
        arguments: GatewayParts,
        new_service: impl FnOnce(
            Weak<Self>,
            &Registry,
            Rc<dyn ScriptHooks>,
        ) -> Rc<dyn ShardService<Session>>,
        new_replicas: impl FnOnce(ReplicaParts) -> Rc<dyn RedisReplicas>,
    ) -> Rc<Self> {
        let GatewayParts { config, cluster, node_commands, ports, tls, clock, limits, .. } =
            arguments;
        let GatewayConfig { config, registry, users } = config;
        let stats = Rc::new(Stats::new(registry.entries().len()));
        stats.tracks_latency.set(config.latency_tracking());
        let (config, registry) = (Rc::new(RefCell::new(config)), Rc::new(registry));
        let (ports, tasks) = (Rc::new(Cell::new(ports)), Rc::new(Tasks::new()));
        let gateway = Rc::new_cyclic(|gateway| {
            let script_hooks = Rc::new(NodeScriptHooks::default());
            let service = new_service(gateway.clone(), &registry, script_hooks.clone());
            let clients =
                Rc::new(Clients::new(config.clone(), stats.clone(), service.clone(), limits));
            let forwarder = Forwarder::new(cluster.view.shard_id(), cluster.peers.next_seed());
            let forwarder = Rc::new(RefCell::new(forwarder));
            let hub = Rc::new(Hub::new(clients.clone()));
            let instruments = Rc::new(Instruments::new(
                &config.borrow(),
                clients.clone(),
                clock.clone(),
                ports.clone(),
                arguments.process,
            ));
            let notifications = Notifications::new(hub.clone(), &config.borrow());
            let redis_replicas = new_replicas(ReplicaParts {
                config: config.clone(),
                clients: clients.clone(),
                hub: hub.clone(),
                stats: stats.clone(),
                tasks: tasks.clone(),
            });
            Gateway {
                routing: Rc::new(Routing::new(cluster.clone())),
                min_replicas: MinReplicas::new(cluster.clone()),
                parked: Rc::new(ParkedClients::new(
                    service.clone(),
                    cluster.clone(),
                    tasks.clone(),
                )),
                acl: Acl::new(AclParts {
                    local: users,
                    config: config.clone(),
                    registry: registry.clone(),
                    clients: clients.clone(),
                    service: service.clone(),
                    forwarder: forwarder.clone(),
                    stats: stats.clone(),
                    instruments: instruments.clone(),
                    clock: clock.clone(),
                }),
                pubsub: Rc::new(PubSub::new(
                    hub,
                    cluster.clone(),
                    redis_replicas.clone(),
                    limits.buffers.pubsub_queue_bytes,
                )),
                tracking: Tracking::new(
                    config.clone(),
                    clients.clone(),
                    service.clone(),
                    Redirects::new(clients.clone(), cluster.clone(), tasks.clone()),
                ),
                forwarder,
                client_held: Notify::new(),
                script_flush_index: Cell::new(None),
                leader_changed: Notify::new(),
                refused_requests: Default::default(),
                contended: CrossSlotStats::default(),
                cross_slot_scripts: CrossSlotStats::default(),
                large_copies: CrossSlotStats::default(),
                inbound_streams: RefCell::default(),
                config,
                registry,
                service,
                cluster,
                clients,
                notifications,
                stats,
                instruments,
                tasks,
                tls,
                ports,
                clock,
                node_commands,
                redis_replicas,
                script_hooks,
                chunk: RefCell::default(),
                read_buffer: RefCell::new(vec![0; READ_BUFFER_BYTES].into_boxed_slice()),
                limits: Cell::default(),
                reads_touch_keys: Cell::default(),
                read_seed: Cell::new(arguments.read_seed),
            }
        });
        if !gateway.cluster.view.is_single_node() || gateway.ports.get().main_standalone() != 0 {
            gateway.clients.randomize_ids(gateway.cluster.peers.next_seed());
        }
        gateway.configure_requests(&gateway.config.borrow());
        gateway.acl.apply_replicated(&gateway.cluster.view.topology());
        gateway.update_forwarding();
        gateway
    }

    /// Applies the directives that dispatch caches.
    pub fn configure_requests(&self, config: &Config) {
        self.limits
            .set(Limits { bulk_bytes_max: config.proto_max_bulk_len(), ..self.limits.get() });
        self.reads_touch_keys.set(reads_touch_keys(config));
        self.min_replicas.configure(config);
        self.routing.serves_stale_data.set(config.replica_serve_stale_data());
    }

    /// Runs a command for which [`CommandEntry::has_handler`] is set.
    pub(crate) fn run_node_command(
        &self,
        entry: &CommandEntry,
        session: &Rc<Session>,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result<Outcome> {
        // A transaction can be applied after its client has disconnected and the node has stopped.
        let Some(commands) = self.node_commands.upgrade() else { return Ok(Outcome::Close) };
        let outcome = commands.run(entry.command_index, session, args, reply);
        if session.standalone().is_some() && entry.has_trait(Traits::CHANGES_CLIENT_SETTINGS) {
            self.on_client_settings_changed(session);
        }
        outcome
    }

    /// Sends the settings of a standalone client to its proxies.
    pub fn on_client_settings_changed(&self, session: &Rc<Session>) {
        self.forward_settings(session);
    }

    /// See [`NodeCommands::prepare_for_exec`].
    pub(crate) fn prepare_for_exec(
        &self,
        session: &Session,
        entry: &CommandEntry,
    ) -> Option<LocalBoxFuture<'static, Result>> {
        session.standalone().filter(|_| entry.has_handler)?;
        self.node_commands.upgrade()?.prepare_for_exec(entry.command_index)
    }

    /// Reports an executed command to the instrumentation, client tracking and `keymiss`
    /// notifications.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "measured: `executed` is then built only if needed")]
    pub(crate) fn after_command(&self, executed: &ExecutedCommand<'_>) {
        if self.instruments.should_record(executed.duration)
            || self.tracking.is_on()
            || executed.session.tracking.tracks_reads()
            || self.notifications.is_keymiss_enabled()
        {
            self.report_command(&ExecutedCommand { ..*executed });
        }
    }

    /// Adds the time and the result of a command that has been counted when it was deferred.
    pub fn after_deferred_command(
        &self,
        session: &Rc<Session>,
        args: Args<'_>,
        duration: Duration,
        has_failed: bool,
    ) {
        let entry = self.registry.find(&args).expect("the command has been dispatched");
        if !(session.labels.is_observer() && entry.has_trait(Traits::OBSERVER_POLL)) {
            self.stats.complete_deferred_call(entry.command_index, duration);
        }
        if has_failed {
            self.stats.record_failed(entry.command_index);
        }
        let db = session.options.db.get();
        let executed = &ExecutedCommand { session, entry, args, db, duration: Some(duration) };
        self.instruments.record_served(executed);
        self.instruments.trace_command(executed, duration, Source::Client);
    }

    #[inline(never)]
    fn report_command(&self, executed: &ExecutedCommand<'_>) {
        if self.instruments.should_record(executed.duration) {
            self.instruments.record_command(executed, Source::Client);
        }
        if self.tracking.is_on() && !self.service.expires_actively() {
            self.tracking.invalidate_expired(executed);
        }
        if executed.session.tracking.tracks_reads() {
            self.tracking.track_read(executed);
        }
        if self.notifications.is_keymiss_enabled() {
            self.notify_misses(
                executed.entry,
                &executed.args,
                executed.db,
                self.expiry_ms(self.service.now_ms()),
            );
        }
    }

    /// Publishes the key misses of a read here and on the other gateways. The log does not produce
    /// them, so those of this shard need them too.
    #[cold]
    pub(crate) fn notify_misses(&self, entry: &CommandInfo, args: &Args<'_>, db: u16, now_ms: u64) {
        let relay = |channel: &[u8], payload: &[u8]| {
            for stream in self.inbound_streams.borrow().values() {
                let stream = &mut *stream.borrow_mut();
                if stream.is_confirmed() && stream.node() != self.cluster.view.raft_id() {
                    self.send_notification(stream, channel, payload);
                }
            }
        };
        self.notifications.notify_misses(entry, args, db, &*self.service, now_ms, relay);
    }

    /// Sends a keyspace notification to the gateway of `stream`, if it has a subscriber for it.
    pub(crate) fn send_notification(
        &self,
        stream: &mut leader::Stream,
        channel: &[u8],
        payload: &[u8],
    ) {
        if self.pubsub.is_interested(stream.node(), channel) {
            let [channel, payload] = [channel, payload].map(Bytes::copy_from_slice);
            stream.publish(Publication { channel, payload, ..Publication::default() });
        }
    }

    /// Returns the context for a client's read, with a fresh random seed.
    #[inline]
    pub(crate) fn read_params(
        &self,
        session: &Session,
        entry: &CommandInfo,
        db: u16,
        now_ms: u64,
    ) -> ReadParams {
        let seed = self.read_seed.get().wrapping_add(1);
        self.read_seed.set(seed);
        let skips_touch =
            session.options.no_touch.get() && !entry.has_trait(Traits::ALWAYS_TOUCHES);
        let touches = !skips_touch && self.reads_touch_keys.get();
        ReadParams {
            db,
            now_ms,
            expiry_cutoff_ms: self.expiry_ms(now_ms),
            seed,
            updates_access: touches,
        }
    }

    /// The time by which a read at `now_ms` hides expired keys; see
    /// [`ReadParams::expiry_cutoff_ms`].
    #[inline]
    pub(crate) fn expiry_ms(&self, now_ms: u64) -> u64 {
        if self.expires_by_local_clock() { now_ms } else { 0 }
    }

    /// Whether reads hide keys by this node's clock instead of the last applied timestamp. Only a
    /// replica of a Redis server does, as in Redis: its master decides whether they are removed.
    #[inline]
    pub(crate) fn expires_by_local_clock(&self) -> bool {
        self.routing.has_master()
    }

    /// Whether this command must go through the topology group instead of only this shard's log.
    pub(crate) fn is_cluster_wide(&self, entry: &CommandEntry) -> bool {
        entry.has_handler
            && entry.command.is_write()
            && (!self.routing.is_single_shard()
                || self.cluster.view.topology().function_version() > 0)
    }

    /// Checks that this node may serve clients.
    ///
    /// # Errors
    /// `CLUSTERDOWN` if it has yet to join its cluster, or was removed from it.
    pub fn check_membership(&self) -> Result {
        self.cluster
            .membership
            .membership_error()
            .map_or(Ok(()), |text| Err(CommandError::fixed(text)))
    }

    /// Returns the `BUSY` error if a script has been running for longer than
    /// `busy-reply-threshold`, unless that is 0.
    pub fn busy_error(&self, now: Instant) -> Option<CommandError> {
        let running = self.service.running_script()?;
        let threshold = self.config.borrow().busy_reply_threshold();
        // As in Redis, one slow command in a script only makes the other clients wait.
        let age = now.saturating_duration_since(running.started_at);
        let is_busy = !threshold.is_zero()
            && self.cluster.peers.liveness().has_timed_out(age, threshold, |_| false);
        is_busy.then(|| node_error::busy(running.is_function))
    }

    /// Discards the transaction and unwatches all keys.
    pub fn discard_transaction(&self, session: &Session) {
        session.multi.take();
        self.unwatch(session);
    }

    /// Watches a key of the client's database on this node.
    pub fn watch(&self, session: &Session, key: &[u8]) {
        let key_count = || self.service.watch_status(session.id).map_or(0, |it| it.key_count);
        let previous_count = key_count();
        self.service.watch(session.id, session.options.db.get(), key);
        if key_count() > previous_count {
            session.accounting.count_watched_key(key);
        }
    }

    /// Forgets a client's watched keys. For a standalone client, the leader does so at its next
    /// request.
    pub fn unwatch(&self, session: &Session) {
        session.accounting.clear_watched_keys();
        match session.standalone() {
            Some(client) => client.borrow_mut().unwatch(),
            None => self.service.unwatch(session.id),
        }
    }

    /// Whether a client watches keys, on this node or through its proxy.
    pub fn is_watching(&self, session: &Session) -> bool {
        match session.standalone() {
            Some(client) => client.borrow().watch().is_some(),
            None => self.service.watch_status(session.id).is_some(),
        }
    }

    /// Unblocks a client without serving it; see [`Blocking::unblock`](quoris_shard_api::Blocking::unblock).
    pub fn unblock(&self, session: &Session, reason: UnblockReason) -> bool {
        match session.standalone() {
            Some(client) => client.borrow_mut().unblock(&mut self.forwarder.borrow_mut(), reason),
            None => self.service.unblock(session.id, reason),
        }
    }

    /// Removes all state of a session that has been closed.
    pub(crate) fn release_session(&self, session: &Session) {
        session.take_async_command();
        self.pubsub.hub.unsubscribe_all(session);
        self.tracking.stop(session);
        self.instruments.remove_monitor(session);
        self.discard_transaction(session);
        self.service.cancel_blocking(session.id);
        self.parked.remove(session);
        if let Some(client) = session.standalone() {
            client.borrow_mut().disconnect(&mut self.forwarder.borrow_mut());
        }
        self.redis_replicas.on_disconnect(session);
        session.auth.guard.take();
        self.clients.remove(session);
    }

    /// Whether clients should use this node's standalone port.
    ///
    /// # Errors
    /// Returns the reason why not.
    pub fn standalone_readiness(&self) -> Verdict {
        self.cluster.fitness.as_gateway(GatewayConditions {
            has_standalone_port: self.ports.get().main_standalone() != 0,
            is_loading: self.service.state(Instant::now()).is_loading,
            is_draining: self.forwarder.borrow().is_draining(),
            disconnected_for: self.forwarder.borrow().disconnected_for(Instant::now()),
        })
    }

    /// Returns the other node of the process that must run a command of a standalone client: the
    /// node to which the client has connected, or the one whose script the client wants to kill.
    pub fn sibling_for(&self, entry: &CommandEntry, session: &Session) -> Option<NodeId> {
        if !entry.has_trait(Traits::ANSWERS_PEERS) || session.multi.is_executing() {
            None
        } else if matches!(entry.scope, Scope::Process) {
            session.endpoint.accepted_by
        } else if entry.has_role(ScriptRole::Kills) && session.is_standalone() {
            let siblings = self.instruments.process().siblings()?;
            siblings.with_slow_script().filter(|_| self.service.running_script().is_none())
        } else {
            None
        }
    }

    /// Whether a client may have timed out on a request that started at `start` and completes now.
    pub(crate) fn is_slow_response(&self, start: Instant) -> bool {
        start.elapsed() > self.cluster.peers.timing().election_max
    }

    /// Ends the streams of all gateways, which then look for the leader again.
    pub(crate) fn close_inbound_streams(&self) {
        self.inbound_streams.borrow().values().for_each(|stream| stream.borrow_mut().close());
    }

    /// Retries the requests that wait for a leader.
    pub(crate) fn on_leader_change(&self) {
        self.parked.resume_leaderless();
        self.leader_changed.notify_waiters();
    }

    /// Returns what `CLIENT LIST` needs to describe clients.
    pub fn line_context(&self) -> LineContext<'_> {
        LineContext {
            registry: &self.registry,
            instruments: &self.instruments,
            watches: &*self.service,
            now_ms: self.clock.unix_ms(),
        }
    }

    /// Installs routes, or the same ones again after a topology change, and retries parked requests.
    pub fn set_routes(&self, routes: Rc<dyn Routes>) {
        self.routing.set_routes(routes);
        self.pubsub.hub.unsubscribe_migrated(&*self.routing.routes());
        self.refresh_owned_slots();
        self.acl.apply_replicated(&self.cluster.view.topology());
        self.update_forwarding();
        if self.check_membership().is_err() {
            self.close_standalone_subscribers(|_| true);
        }
    }

    /// Disconnects the subscribers of the standalone port that may have missed a message.
    pub(crate) fn close_standalone_subscribers(&self, is_affected: fn(&Session) -> bool) {
        let clients = self.clients.list();
        let subscribers = clients.iter().filter(|it| it.is_standalone() && it.is_subscriber());
        subscribers.filter(|it| is_affected(it)).for_each(|session| session.transport.kill());
    }

    /// Recomputes the slots that both the topology and the shard's log assign to this shard. Then
    /// retries parked requests and redirects blocked clients.
    pub fn refresh_owned_slots(&self) {
        self.routing
            .refresh_owned_slots(self.service.placement(), |slot| self.service.serves(slot));
        self.on_leader_change();
        self.redirect_blocked_clients();
    }

    /// Redirects blocked clients whose slot is served elsewhere after a topology or leader change.
    pub(crate) fn redirect_blocked_clients(&self) {
        let (routes, is_leader) = (self.routing.routes(), self.service.replica_state().is_elected);
        self.service.unblock_matching(&|request| {
            let (client, entry) = (request.client, self.registry.entry(request.command_index));
            let mut slots = KeySlots::new(&self.routing, client.addressing());
            slots.add_command(entry, &request.args, client.options.db.get());
            let (slot, uses_tls) = match slots.slot() {
                Ok(slot) => (slot?, client.endpoint.is_encrypted),
                // Its gateway routes it again.
                Err(_) if client.proxy().is_some() => return Some(UnblockReason::RoleChange),
                Err(error) => return Some(UnblockReason::Error(error)),
            };
            let route = routes.route_slot(slot, is_leader, request.is_follower_servable, uses_tls);
            if self.service.must_hold(slot, is_leader, route == Route::Local) {
                return None;
            }
            let error = match route {
                Route::Local | Route::LeaderUnknown => return None,
                Route::Moved { host, port } => node_error::moved(slot, &host, port),
                Route::Down(reason) => CommandError::text(reason),
            };
            Some(UnblockReason::Error(error))
        });
    }
}

/// Whether reads update a key's eviction metadata. The LRM policies count only writes.
fn reads_touch_keys(config: &Config) -> bool {
    use MaxMemoryPolicy::{AllKeysLrm, VolatileLrm};
    !matches!(config.maxmemory_policy(), AllKeysLrm | VolatileLrm)
}
