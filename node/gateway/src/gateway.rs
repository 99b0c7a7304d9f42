//! Per-node state shared by all client connections. It is confined to the node thread, so it uses
//! `Cell` and `RefCell` instead of locks.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use quoris_cluster::{Cluster, Identity};
use quoris_config::{AppendFsync, Config};
use quoris_consensus::{GroupHandle, Transport};
use quoris_engine::{Interests, ReadAt};
use quoris_resp::{Limits, Writer};
use quoris_shard::Shard;
use quoris_world::journal::Journal;
use quoris_world::{Clock, Entropy, Exit, Stop, World};
use tokio::sync::watch;

use crate::blocking::Queues;
use crate::commands;
use crate::connection::{Doors, Ports, Tls, Unauthenticated};
use crate::defrag::Defrag;
use crate::dispatch::Chunk;
use crate::flush::Flusher;
use crate::frontend::reads_count;
use crate::migrate::{Dial, dial};
use crate::notifications::Notifications;
use crate::observe::Observe;
use crate::pubsub::{Hub, Kind, Own, Relay};
use crate::registry::{Entry, Registry, Renamed};
use crate::replicas::Replicas;
use crate::routes::{Routes, SlotSet};
use crate::scripts::Scripts;
use crate::session::Session;
use crate::sessions::Sessions;
use crate::stats::Stats;
use crate::tracking::Tracking;
use crate::transactions::Watches;
use crate::turn::{Batch, Pending};
use crate::upstream::Upstream;
use crate::users::{BadUsers, Users};
use crate::waits::Waits;

/// Size of the read buffer that all connections share.
pub(crate) const READ_BYTES: usize = 64 * 1024;
/// Larger buffers are freed instead of pooled.
const KEPT_BYTES: usize = 64 * 1024;
const KEPT_COUNT: usize = 256;

/// Per-node state shared by all client connections. Confined to the node thread.
pub struct Gateway {
    /// Current configuration, including `CONFIG SET` changes.
    pub config: RefCell<Config>,
    /// Node, shard and cluster IDs.
    pub identity: Identity,
    /// The command table.
    pub registry: Registry,
    /// This node's replica of its shard, which holds the data.
    pub shard: Rc<Shard>,
    pub sessions: Sessions,
    /// ACL users and roles.
    pub(crate) users: Users,
    pub stats: Stats,
    /// Slow log, latency monitor, `MONITOR`, traces and similar instrumentation.
    pub observe: Observe,
    pub journal: Rc<dyn Journal>,
    /// The client ports that are actually bound.
    pub ports: Cell<Ports>,
    pub clock: Rc<dyn Clock>,
    pub entropy: Rc<dyn Entropy>,
    /// The features that need touched-key effects: a bit set of [`KeyEventConsumer`].
    audience: Cell<u8>,
    pub(crate) waits: Waits,
    pub(crate) watches: Watches,
    pub(crate) queues: Queues,
    pub(crate) notifications: Notifications,
    pub(crate) pubsub: Hub,
    pub(crate) tracking: Tracking,
    pub(crate) relay: Relay,
    pub(crate) replicas: Replicas,
    pub(crate) upstream: Upstream,
    pub(crate) defrag: Defrag,
    pub(crate) scripts: Scripts,
    pub(crate) flusher: Flusher,
    pub(crate) dial: Dial,
    pub(crate) doors: Doors,
    pub(crate) tls: Tls,
    pub(crate) unauthenticated: Unauthenticated,
    pub(crate) chunk: RefCell<Chunk>,
    pub(crate) read_buffer: RefCell<Box<[u8]>>,
    pub(crate) limits: Cell<Limits>,
    /// Whether reads update eviction metadata, which depends on `maxmemory-policy`.
    pub(crate) reads_count: Cell<bool>,
    pub(crate) turn: RefCell<Batch>,
    pub(crate) pending: RefCell<Pending>,
    /// Random seed of the most recent read. Consecutive seeds produce unrelated sequences.
    read_seed: Cell<u64>,
    /// The slots that the topology assigns to this shard.
    routed: RefCell<SlotSet>,
    /// The assigned slots that the shard's log also serves. Commands for them skip further routing
    /// checks.
    pub(crate) owned: RefCell<SlotSet>,
    pub(crate) is_single_shard: Cell<bool>,
    /// This node is the leader and a quorum has acknowledged its term.
    pub(crate) is_confirmed: Cell<bool>,
    routes: RefCell<Rc<dyn Routes>>,
    buffers: RefCell<Vec<Vec<u8>>>,
    stop: Stop,
}

/// A feature that needs to know which keys an entry touched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    /// `WATCH`.
    Watch = 1,
    /// Client-side caching.
    Tracking = 2,
    /// Clients blocked on keys.
    Blocked = 4,
}

/// Arguments of [`Gateway::new`].
pub struct Parts {
    pub config: Config,
    pub identity: Identity,
    pub shard: Rc<Shard>,
    pub doors: Doors,
    /// The ports that `listeners` are bound to.
    pub ports: Ports,
    /// TLS configuration for client connections.
    pub tls: Tls,
    /// Stops the node.
    pub stop: Stop,
}

impl Gateway {
    /// Creates the gateway and registers it as the shard's frontend.
    ///
    /// # Errors
    /// Fails if the configuration has invalid ACL users or `rename-command` directives.
    pub fn new<T: Transport>(parts: Parts, world: &World<T>) -> Result<Rc<Self>, BadUsers> {
        let Parts { config, identity, shard, doors, ports, tls, stop } = parts;
        let mut registry = Registry::new(commands::FAMILIES);
        registry.renamed =
            Renamed::new(config.renamed_commands(), registry.table()).map_err(BadUsers)?;
        let scripts = Scripts::new(Rc::downgrade(&shard));
        scripts.attach(&mut shard.engine.borrow_mut(), registry.catalogue());
        let users = Users::new(&config, &registry)?;
        let routes: Rc<dyn Routes> = shard.cluster().clone();
        let limits = Limits { bulk_bytes_max: config.proto_max_bulk_len(), ..Limits::default() };
        let stats = Stats::new(registry.entries().len());
        stats.tracks_latency.set(config.latency_tracking());
        let gateway = Rc::new(Gateway {
            shard,
            stop,
            stats,
            read_seed: Cell::new(world.entropy.next_u64()),
            routed: RefCell::new(SlotSet::owned(&*routes)),
            owned: RefCell::new(SlotSet::owned(&*routes)),
            is_single_shard: Cell::new(routes.is_single_shard()),
            is_confirmed: Cell::new(false),
            routes: RefCell::new(routes),
            observe: Observe::new(&config),
            reads_count: Cell::new(reads_count(&config)),
            config: RefCell::new(config),
            identity,
            registry,
            sessions: Sessions::default(),
            users,
            journal: Rc::clone(&world.journal),
            ports: Cell::new(ports),
            clock: Rc::clone(&world.clock),
            entropy: Rc::clone(&world.entropy),
            audience: Cell::new(0),
            waits: Waits::default(),
            watches: Watches::default(),
            queues: Queues::default(),
            notifications: Notifications::default(),
            pubsub: Hub::default(),
            tracking: Tracking::default(),
            relay: Relay::default(),
            replicas: Replicas::default(),
            upstream: Upstream::default(),
            defrag: Defrag::default(),
            scripts,
            flusher: Flusher::default(),
            dial: dial(&world.transport),
            doors,
            tls,
            unauthenticated: Unauthenticated::default(),
            chunk: RefCell::default(),
            read_buffer: RefCell::new(vec![0; READ_BYTES].into_boxed_slice()),
            limits: Cell::new(limits),
            turn: RefCell::default(),
            pending: RefCell::default(),
            buffers: RefCell::default(),
        });
        let frontend = Rc::downgrade(&gateway);
        gateway.shard.serve(frontend);
        gateway.configure_notifications();
        gateway.follow_users();
        Ok(gateway)
    }

    /// Returns the context for a client's read, with a fresh random seed.
    #[inline]
    pub(crate) fn read_at(&self, session: &Session, entry: &Entry, db: u16, now_ms: u64) -> ReadAt {
        let seed = self.read_seed.get().wrapping_add(1);
        self.read_seed.set(seed);
        // `TOUCH` overrides `CLIENT NO-TOUCH`.
        let is_silent = session.no_touch.get() && entry.command.spec.name != "touch";
        let touches = !is_silent && self.reads_count.get();
        ReadAt { db, now_ms, expiry_ms: self.expiry_ms(now_ms), seed, touches }
    }

    /// The time by which a read at `now_ms` hides expired keys; see [`ReadAt::expiry_ms`].
    #[inline]
    pub(crate) fn expiry_ms(&self, now_ms: u64) -> u64 {
        if self.expires_by_local_clock() { now_ms } else { 0 }
    }

    /// Whether reads hide keys by this node's clock instead of the last applied timestamp. Only a
    /// replica of a Redis server does, as in Redis: its master decides whether they are removed.
    #[inline]
    pub(crate) fn expires_by_local_clock(&self) -> bool {
        self.upstream.is_on()
    }

    /// Sets whether `consumer` needs touched-key effects from the engine.
    pub(crate) fn hear_of_touched(&self, who: Audience, is_on: bool) {
        let others = self.audience.get() & !(who as u8);
        let audience = if is_on { others | who as u8 } else { others };
        self.audience.set(audience);
        let script_reads = audience & Audience::Tracking as u8 != 0;
        let interests = self.shard.interests.get();
        self.shard.interests.set(Interests { touched: audience != 0, script_reads, ..interests });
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
        *self.routed.borrow_mut() = SlotSet::owned(&*routes);
        self.is_single_shard.set(routes.is_single_shard());
        *self.routes.borrow_mut() = routes;
        self.pubsub.drop_moved(self);
        self.judge_slots();
        self.follow_users();
    }

    /// Recomputes the slots that both the topology and the shard's log assign to this shard. Then
    /// retries parked requests and redirects blocked clients.
    pub(crate) fn judge_slots(&self) {
        let owned = self.routed.borrow().only(|slot| self.shard.serves(slot));
        *self.owned.borrow_mut() = owned;
        self.waits.resume_leaderless();
        self.redirect_waiters();
    }

    /// Appends a reply or push message to a client's output and schedules it to be sent.
    pub fn reply(&self, session: &Rc<Session>, write: impl FnOnce(&mut Writer<'_>)) {
        session.append(write);
        self.flusher.mark(session);
    }

    /// Publishes a message cluster-wide, or within this shard for a shard channel. Returns the
    /// number of deliveries to this node's clients.
    pub(crate) fn publish(
        &self,
        kind: Kind,
        channel: &[u8],
        payload: &[u8],
        own: Option<Own<'_>>,
    ) -> usize {
        self.relay.publish(kind, channel, payload);
        self.tell_message(kind, channel, payload);
        self.pubsub.deliver(self, kind, (channel, payload), own)
    }

    /// Stops the node.
    pub fn stop(&self, exit: Exit) {
        self.stop.ask(exit);
    }

    /// Returns a receiver that holds the exit reason once a stop has been requested.
    pub fn stopped(&self) -> watch::Receiver<Option<Exit>> {
        self.stop.asked()
    }

    /// Takes an empty buffer from the pool, or returns a new one.
    #[inline]
    pub(crate) fn take_buffer(&self) -> Vec<u8> {
        self.buffers.borrow_mut().pop().unwrap_or_default()
    }

    /// Returns a buffer to the pool, unless it is too large or the pool is full.
    #[inline]
    pub(crate) fn give_buffer(&self, mut buffer: Vec<u8>) {
        if buffer.capacity() == 0 || buffer.capacity() > KEPT_BYTES {
            return;
        }
        let mut buffers = self.buffers.borrow_mut();
        if buffers.len() < KEPT_COUNT {
            buffer.clear();
            buffers.push(buffer);
        }
    }

    /// Takes the session's output buffer for appending. Return it with [`Gateway::restore_output`].
    #[inline]
    pub(crate) fn output_of(&self, session: &Session) -> Vec<u8> {
        let output = session.take_output();
        if output.capacity() == 0 { self.take_buffer() } else { output }
    }

    /// Returns an output buffer to its session, or to the pool if it is empty.
    #[inline]
    pub(crate) fn output_to(&self, session: &Session, output: Vec<u8>) {
        if output.is_empty() {
            self.give_buffer(output);
        } else {
            session.put_output(output);
        }
    }

    pub(crate) fn close_greedy(&self, session: &Session) {
        tracing::warn!(client = session.id, "closing a client over its query buffer limit");
        self.stats.closed_for_input.set(self.stats.closed_for_input.get() + 1);
        session.kill();
    }

    /// Whether `appendfsync` is `always`. The next batch then accumulates while the previous one is
    /// synced.
    pub(crate) fn is_one_at_a_time(&self) -> bool {
        self.config.borrow().appendfsync() == AppendFsync::Always
    }

    /// Whether a write proposed now will be appended: this node is the leader, a quorum has
    /// acknowledged its term, and no leadership transfer is in progress.
    #[inline]
    pub(crate) fn takes_writes(&self, group: &GroupHandle) -> bool {
        group.is_leader() && self.is_confirmed.get() && !group.is_handing_over()
    }

    /// Whether no batch is open or in flight.
    pub(crate) fn is_idle(&self) -> bool {
        self.turn.borrow().is_empty() && self.pending.borrow().len() == 0
    }

    /// Whether the gateway is idle and no output is waiting for the flusher.
    pub(crate) fn is_quiet(&self) -> bool {
        self.is_idle() && self.flusher.is_idle()
    }

    /// Counts an error reply for `INFO errorstats`.
    pub(crate) fn count_error(&self, error: &quoris_engine::CommandError) {
        self.stats.error(error.code());
    }
}
