//! What all that clients touch has in common. It lives on one thread, so everything is a `Cell`.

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

/// Bytes read at once. One buffer serves all connections.
pub(crate) const READ_BYTES: usize = 64 * 1024;
/// Buffers above this size are given back to the allocator.
const KEPT_BYTES: usize = 64 * 1024;
/// Buffers that are kept.
const KEPT_COUNT: usize = 256;

/// What clients touch of a running node.
pub struct Gateway {
    /// What it was told at the start, and since.
    pub config: RefCell<Config>,
    /// Who it is.
    pub identity: Identity,
    /// All commands.
    pub registry: Registry,
    /// The replica of its shard that this node holds, with the data.
    pub shard: Rc<Shard>,
    /// The clients.
    pub sessions: Sessions,
    /// Who they may be.
    pub(crate) users: Users,
    /// What is counted.
    pub stats: Stats,
    /// What an operator watches.
    pub observe: Observe,
    /// What an operator looks back on.
    pub journal: Rc<dyn Journal>,
    /// The ports that clients connect to.
    pub ports: Cell<Ports>,
    /// Time of day.
    pub clock: Rc<dyn Clock>,
    /// Randomness.
    pub entropy: Rc<dyn Entropy>,
    /// For whose sake touched keys are among them: a bit for each [`Audience`].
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
    /// Whether reading a key counts as a use, by `maxmemory-policy`.
    pub(crate) reads_count: Cell<bool>,
    pub(crate) turn: RefCell<Batch>,
    pub(crate) pending: RefCell<Pending>,
    /// Seeds the random choices of the next read. Neighbouring seeds have nothing in common.
    read_seed: Cell<u64>,
    /// The slots that are this shard's according to the topology.
    routed: RefCell<SlotSet>,
    /// Those among them for which no command has to look any further.
    pub(crate) owned: RefCell<SlotSet>,
    pub(crate) is_single_shard: Cell<bool>,
    /// It leads its shard, and its followers have said so.
    pub(crate) is_confirmed: Cell<bool>,
    routes: RefCell<Rc<dyn Routes>>,
    buffers: RefCell<Vec<Vec<u8>>>,
    stop: Stop,
}

/// Who wants to know of keys that were touched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Audience {
    /// Clients that watch keys.
    Watch = 1,
    /// Clients that cache what they read.
    Tracking = 2,
    /// Clients that wait for keys.
    Blocked = 4,
}

/// What [`Gateway::new`] is made of.
pub struct Parts {
    /// What the node was told.
    pub config: Config,
    /// Who it is.
    pub identity: Identity,
    /// The replica of its shard.
    pub shard: Rc<Shard>,
    /// Where clients connect to.
    pub doors: Doors,
    /// The ports among that.
    pub ports: Ports,
    /// What those need who come by TLS.
    pub tls: Tls,
    /// Stops the node.
    pub stop: Stop,
}

impl Gateway {
    /// What clients touch of a node that holds a replica of its shard.
    ///
    /// # Errors
    /// If the configuration has users that there cannot be.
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

    /// The circumstances of a client's read.
    #[inline]
    pub(crate) fn read_at(&self, session: &Session, entry: &Entry, db: u16, now_ms: u64) -> ReadAt {
        let seed = self.read_seed.get().wrapping_add(1);
        self.read_seed.set(seed);
        // Whoever touches a key means to.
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

    /// Somebody begins or ceases to be interested in keys that were touched.
    pub(crate) fn hear_of_touched(&self, who: Audience, is_on: bool) {
        let others = self.audience.get() & !(who as u8);
        let audience = if is_on { others | who as u8 } else { others };
        self.audience.set(audience);
        let script_reads = audience & Audience::Tracking as u8 != 0;
        let interests = self.shard.interests.get();
        self.shard.interests.set(Interests { touched: audience != 0, script_reads, ..interests });
    }

    /// The cluster that it belongs to.
    pub fn cluster(&self) -> Rc<Cluster> {
        Rc::clone(self.shard.cluster())
    }

    /// What the topology says.
    pub fn routes(&self) -> Rc<dyn Routes> {
        Rc::clone(&self.routes.borrow())
    }

    /// Replaces what the topology says, and lets requests go on that waited for a change.
    pub fn set_routes(&self, routes: Rc<dyn Routes>) {
        *self.routed.borrow_mut() = SlotSet::owned(&*routes);
        self.is_single_shard.set(routes.is_single_shard());
        *self.routes.borrow_mut() = routes;
        self.pubsub.drop_moved(self);
        self.judge_slots();
        self.follow_users();
    }

    /// Notes for which slots commands run at once, because the topology and the shard's log agree that
    /// they are served here, and lets requests look again.
    pub(crate) fn judge_slots(&self) {
        let owned = self.routed.borrow().only(|slot| self.shard.serves(slot));
        *self.owned.borrow_mut() = owned;
        self.waits.resume_leaderless();
        self.redirect_waiters();
    }

    /// Appends a reply or a push message to a client's output and sees that it is sent.
    pub fn reply(&self, session: &Rc<Session>, write: impl FnOnce(&mut Writer<'_>)) {
        session.append(write);
        self.flusher.mark(session);
    }

    /// Publishes a message to the clients of all nodes, or of all of this shard. Returns how often
    /// it was sent to clients of this node.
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

    /// Completes when the node is to stop.
    pub fn stopped(&self) -> watch::Receiver<Option<Exit>> {
        self.stop.asked()
    }

    /// An empty vector with some capacity.
    #[inline]
    pub(crate) fn take_buffer(&self) -> Vec<u8> {
        self.buffers.borrow_mut().pop().unwrap_or_default()
    }

    /// Keeps a vector that is not needed any more.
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

    /// The output vector of a session, to append to.
    #[inline]
    pub(crate) fn output_of(&self, session: &Session) -> Vec<u8> {
        let output = session.take_output();
        if output.capacity() == 0 { self.take_buffer() } else { output }
    }

    /// Gives it back.
    #[inline]
    pub(crate) fn output_to(&self, session: &Session, output: Vec<u8>) {
        if output.is_empty() {
            self.give_buffer(output);
        } else {
            session.put_output(output);
        }
    }

    /// Drops a client that sends more than it may without a whole request.
    pub(crate) fn close_greedy(&self, session: &Session) {
        tracing::warn!(client = session.id, "close a client over its query buffer limit");
        self.stats.closed_for_input.set(self.stats.closed_for_input.get() + 1);
        session.kill();
    }

    /// Whether the log takes one batch at a time, so that batches grow with the sync.
    pub(crate) fn is_one_at_a_time(&self) -> bool {
        self.config.borrow().appendfsync() == AppendFsync::Always
    }

    /// Whether this node leads its shard and what is written now is sure to reach the log: a new leader
    /// has to hear from its followers first, and one that hands over takes nothing more.
    #[inline]
    pub(crate) fn takes_writes(&self, group: &GroupHandle) -> bool {
        group.is_leader() && self.is_confirmed.get() && !group.is_handing_over()
    }

    /// Whether no write is under way.
    pub(crate) fn is_idle(&self) -> bool {
        self.turn.borrow().is_empty() && self.pending.borrow().len() == 0
    }

    /// The same, and every reply has been handed to its socket.
    pub(crate) fn is_quiet(&self) -> bool {
        self.is_idle() && self.flusher.is_idle()
    }

    /// An error reply was written: counts it.
    pub(crate) fn count_error(&self, error: &quoris_engine::CommandError) {
        self.stats.error(error.code());
    }
}
