//! Per-node state shared by all client connections. The *gateway* is the part of a node that
//! handles clients; it is not a proxy. It is confined to the node thread, the one thread that
//! executes commands, so it uses `Cell` and `RefCell` instead of locks.

use std::cell::{Cell, RefCell};
use std::rc::{Rc, Weak};
use std::sync::Arc;

use quoris_cluster::{Cluster, Identity};
use quoris_config::Config;
use quoris_engine::{ReadParams, SlotSet};
use quoris_env::event_log::EventLog;
use quoris_env::{Clock, Entropy, Env, Exit, StopHandle, Transport};
use quoris_resp::{Limits, Writer};
use quoris_shard::{CommandSet, Service, Shard};
use quoris_shard_api::{CommandInfo, ShardService};
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::commands;
use crate::connection::{Listeners, Ports, Tls, Unauthenticated};
use crate::defrag::Defrag;
use crate::dispatch::Chunk;
use crate::flush::Flusher;
use crate::migrate::{Dial, dial};
use crate::notifications::Notifications;
use crate::observe::Instruments;
use crate::parking::ParkedClients;
use crate::psync::PsyncState;
use crate::pubsub::{Hub, Kind, Publisher, Relay};
use crate::registry::{Registry, RenamedCommands};
use crate::routes::Routes;
use crate::scripts::NodeScriptHooks;
use crate::session::Session;
use crate::sessions::Sessions;
use crate::shard_host::reads_touch_keys;
use crate::stats::Stats;
use crate::storage_faults::Storage;
use crate::tracking::Tracking;
use crate::upstream::Upstream;
use crate::users::{AclConfigError, AclState};

/// Size of the read buffer that all connections share.
pub(crate) const READ_BUFFER_BYTES: usize = 64 * 1024;
/// Larger buffers are freed instead of pooled.
const POOLED_BUFFER_BYTES_MAX: usize = 64 * 1024;
const POOLED_BUFFERS_MAX: usize = 256;

/// Per-node state shared by all client connections. Confined to the node thread.
pub struct Gateway {
    /// Current configuration, including `CONFIG SET` changes.
    pub config: RefCell<Config>,
    /// Node, shard and cluster IDs.
    pub identity: Identity,
    /// The command table.
    pub registry: Registry,
    /// Runs the requests for data.
    pub service: Rc<dyn ShardService<Session>>,
    /// This node's replica of its shard, for administration and statistics.
    pub shard: Rc<Shard>,
    pub sessions: Sessions,
    /// ACL users and roles.
    pub(crate) users: AclState,
    pub stats: Stats,
    pub(crate) storage: Storage,
    /// Slow log, latency monitor, `MONITOR`, traces and similar instrumentation.
    pub instruments: Instruments,
    pub event_log: Rc<dyn EventLog>,
    /// The client ports that are actually bound.
    pub ports: Cell<Ports>,
    pub clock: Rc<dyn Clock>,
    pub entropy: Rc<dyn Entropy>,
    /// Clients that wait for a leader, a lease or the end of a pause.
    pub(crate) parked: ParkedClients,
    /// The tasks from [`Gateway::spawn`]; `None` once the gateway is closed.
    pub(crate) tasks: RefCell<Option<JoinSet<()>>>,
    pub(crate) notifications: Notifications,
    pub(crate) pubsub: Hub,
    /// Client-side caching.
    pub(crate) tracking: Tracking,
    /// Forwards pub/sub messages to other nodes.
    pub(crate) relay: Relay,
    /// Redis replicas that replicate from this node.
    pub(crate) psync: PsyncState,
    /// The Redis master that this node replicates from (`REPLICAOF`).
    pub(crate) upstream: Upstream,
    pub(crate) defrag: Defrag,
    pub(crate) script_hooks: Rc<NodeScriptHooks>,
    pub(crate) flusher: Flusher,
    /// Opens outbound client connections, for example for `MIGRATE`.
    pub(crate) dial: Dial,
    pub(crate) listeners: Listeners,
    pub(crate) tls: Tls,
    pub(crate) unauthenticated: Unauthenticated,
    /// Scratch space for the commands that are parsed together.
    pub(crate) chunk: RefCell<Chunk>,
    pub(crate) read_buffer: RefCell<Box<[u8]>>,
    /// Size limits for parsing requests.
    pub(crate) limits: Cell<Limits>,
    /// Whether reads update eviction metadata, which depends on `maxmemory-policy`.
    pub(crate) reads_touch_keys: Cell<bool>,
    /// Random seed of the most recent read. Consecutive seeds produce unrelated sequences.
    read_seed: Cell<u64>,
    /// The slots that the topology assigns to this shard.
    assigned_slots: RefCell<SlotSet>,
    /// The assigned slots that the shard's log also serves. Commands for them skip further routing
    /// checks.
    pub(crate) owned_slots: RefCell<SlotSet>,
    pub(crate) is_single_shard: Cell<bool>,
    routes: RefCell<Rc<dyn Routes>>,
    buffer_pool: RefCell<Vec<Vec<u8>>>,
    stop: StopHandle,
}

/// Arguments of [`Gateway::new`].
pub struct GatewayParts {
    pub config: Config,
    pub identity: Identity,
    pub shard: Rc<Shard>,
    pub listeners: Listeners,
    /// The ports that `listeners` are bound to.
    pub ports: Ports,
    /// TLS configuration for client connections.
    pub tls: Tls,
    /// Stops the node.
    pub stop: StopHandle,
}

impl Gateway {
    /// Creates the gateway and the service through which it sends requests to its shard.
    ///
    /// # Errors
    /// Fails if the configuration has invalid ACL users or `rename-command` directives.
    pub fn new<T: Transport>(
        parts: GatewayParts,
        env: &Env<T>,
    ) -> Result<(Rc<Self>, Rc<Service<Self>>), AclConfigError> {
        let GatewayParts { config, identity, shard, listeners, ports, tls, stop } = parts;
        let mut registry = Registry::new(commands::FAMILIES);
        registry.renamed = RenamedCommands::new(config.renamed_commands(), registry.table())
            .map_err(AclConfigError)?;
        let users = AclState::new(&config, &registry)?;
        let routes: Rc<dyn Routes> = shard.cluster().clone();
        let limits = Limits { bulk_bytes_max: config.proto_max_bulk_len(), ..Limits::default() };
        let stats = Stats::new(registry.entries().len());
        stats.tracks_latency.set(config.latency_tracking());
        let mut created = None;
        let gateway = Rc::new_cyclic(|gateway| {
            let script_hooks = Rc::new(NodeScriptHooks::new(Weak::clone(gateway)));
            let commands = CommandSet {
                commands: registry.entries().iter().map(|entry| **entry).collect(),
                catalog: Rc::clone(registry.catalog()),
                script_hooks: Some(script_hooks.clone()),
            };
            let service = created
                .insert(Service::new(Rc::clone(&shard), Weak::clone(gateway), commands))
                .clone();
            Gateway {
                shard,
                stop,
                stats,
                storage: Storage {
                    disk: Arc::clone(&env.disk),
                    meta: Arc::clone(&env.meta),
                    offload: env.offload,
                },
                read_seed: Cell::new(env.entropy.next_u64()),
                assigned_slots: RefCell::new(routes.owned_slots()),
                owned_slots: RefCell::new(routes.owned_slots()),
                is_single_shard: Cell::new(routes.is_single_shard()),
                routes: RefCell::new(routes),
                instruments: Instruments::new(&config),
                reads_touch_keys: Cell::new(reads_touch_keys(&config)),
                config: RefCell::new(config),
                identity,
                registry,
                sessions: Sessions::default(),
                users,
                event_log: Rc::clone(&env.event_log),
                ports: Cell::new(ports),
                clock: Rc::clone(&env.clock),
                entropy: Rc::clone(&env.entropy),
                parked: ParkedClients::default(),
                tasks: RefCell::new(Some(JoinSet::new())),
                notifications: Notifications::default(),
                pubsub: Hub::default(),
                tracking: Tracking::default(),
                relay: Relay::default(),
                psync: PsyncState::default(),
                upstream: Upstream::default(),
                defrag: Defrag::default(),
                script_hooks,
                service,
                flusher: Flusher::default(),
                dial: dial(&env.transport),
                listeners,
                tls,
                unauthenticated: Unauthenticated::default(),
                chunk: RefCell::default(),
                read_buffer: RefCell::new(vec![0; READ_BUFFER_BYTES].into_boxed_slice()),
                limits: Cell::new(limits),
                buffer_pool: RefCell::default(),
            }
        });
        let host = Rc::downgrade(&gateway);
        gateway.shard.set_host(host);
        gateway.configure_notifications();
        gateway.apply_replicated_acl();
        Ok((gateway, created.expect("the gateway has been created")))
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
        // `TOUCH` overrides `CLIENT NO-TOUCH`.
        let skips_touch = session.no_touch.get() && entry.command.spec.name != "touch";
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
        self.upstream.is_replica()
    }

    pub fn cluster(&self) -> Rc<Cluster> {
        Rc::clone(self.shard.cluster())
    }

    /// Returns the current slot routing.
    pub fn routes(&self) -> Rc<dyn Routes> {
        Rc::clone(&self.routes.borrow())
    }

    /// Installs new routing after a topology change and retries parked requests.
    pub fn set_routes(&self, routes: Rc<dyn Routes>) {
        *self.assigned_slots.borrow_mut() = routes.owned_slots();
        self.is_single_shard.set(routes.is_single_shard());
        *self.routes.borrow_mut() = routes;
        self.pubsub.unsubscribe_migrated(self);
        self.refresh_owned_slots();
        self.apply_replicated_acl();
    }

    /// Recomputes the slots that both the topology and the shard's log assign to this shard. Then
    /// retries parked requests and redirects blocked clients.
    pub(crate) fn refresh_owned_slots(&self) {
        let owned =
            self.assigned_slots.borrow().iter().filter(|slot| self.service.serves(*slot)).collect();
        *self.owned_slots.borrow_mut() = owned;
        self.parked.resume_leaderless();
        self.redirect_blocked_clients();
    }

    /// Appends a reply or push message to a client's output and schedules it to be sent.
    pub fn reply(&self, session: &Rc<Session>, write: impl FnOnce(&mut Writer<'_>)) {
        session.append(write);
        self.count_output(session, session.output_capacity());
        self.flusher.mark_dirty(session);
    }

    /// Publishes a message cluster-wide, or within this shard for a shard channel. Returns the
    /// number of deliveries to this node's clients.
    pub(crate) fn publish(
        &self,
        kind: Kind,
        channel: &[u8],
        payload: &[u8],
        publisher: Option<Publisher<'_>>,
    ) -> usize {
        self.relay.publish(kind, channel, payload);
        self.propagate_message(kind, channel, payload);
        self.pubsub.deliver(self, kind, (channel, payload), publisher)
    }

    /// Stops the node.
    pub fn stop(&self, exit: Exit) {
        self.stop.request(exit);
    }

    /// Returns a receiver that holds the exit reason once a stop has been requested.
    pub fn stopped(&self) -> watch::Receiver<Option<Exit>> {
        self.stop.subscribe()
    }

    /// Takes an empty buffer from the pool, or returns a new one.
    #[inline]
    pub(crate) fn take_buffer(&self) -> Vec<u8> {
        self.buffer_pool.borrow_mut().pop().unwrap_or_default()
    }

    /// Returns a buffer to the pool, unless it is too large or the pool is full.
    #[inline]
    pub(crate) fn recycle_buffer(&self, mut buffer: Vec<u8>) {
        if buffer.capacity() == 0 || buffer.capacity() > POOLED_BUFFER_BYTES_MAX {
            return;
        }
        let mut buffers = self.buffer_pool.borrow_mut();
        if buffers.len() < POOLED_BUFFERS_MAX {
            buffer.clear();
            buffers.push(buffer);
        }
    }

    /// Takes the session's output buffer for appending. Return it with [`Gateway::restore_output`].
    #[inline]
    pub(crate) fn take_output(&self, session: &Session) -> Vec<u8> {
        let output = session.take_output();
        if output.capacity() == 0 { self.take_buffer() } else { output }
    }

    /// Returns an output buffer to its session, or to the pool if it is empty.
    #[inline]
    pub(crate) fn restore_output(&self, session: &Session, output: Vec<u8>) {
        if output.is_empty() {
            self.recycle_buffer(output);
        } else {
            session.put_output(output);
        }
    }

    pub(crate) fn close_on_query_buffer_limit(&self, session: &Session) {
        tracing::warn!(client = session.id, "closing a client over its query buffer limit");
        self.stats.query_limit_disconnects.set(self.stats.query_limit_disconnects.get() + 1);
        session.kill();
    }

    /// Whether no write is in flight and no output is waiting for the flusher.
    pub(crate) fn is_drained(&self) -> bool {
        self.service.is_idle() && self.flusher.is_idle()
    }

    /// Counts an error reply for `INFO errorstats`.
    pub(crate) fn count_error(&self, error: &quoris_engine::CommandError) {
        self.stats.record_error(error.code());
    }
}
