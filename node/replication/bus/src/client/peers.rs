//! Outgoing connections to the other nodes, shared by all groups of this node.
//!
//! A connection is opened on first use and reopened when it breaks, each time with a new lookup in
//! the address book ([`super::link`]). Entries, snapshots, Pub/Sub messages, forwarded commands and
//! slot migrations each use their own connection, so that bulk traffic never delays a heartbeat.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use quoris_backoff::Backoff;
use quoris_env::{SeedSequence, Transport};
use quoris_proto::admin::admin_client::AdminClient;
use quoris_proto::forwarding::forwarding_client::ForwardingClient;
use quoris_proto::gateway::gateway_client::GatewayClient;
use quoris_proto::migration::migration_client::MigrationClient;
use quoris_proto::pubsub::pub_sub_client::PubSubClient;
use quoris_proto::raft::raft_client::RaftClient;
use quoris_types::RaftId;
use tonic::codegen::http::Uri;

use super::dial::{Dial, Dialer};
use super::link::{Channel, Link};
use crate::fatal_requests::FatalRequests;
use crate::liveness::{Deadline, KeepaliveTimer, Liveness};
use crate::multiplexer::Multiplexer;
use crate::server::InboundConnections;
use crate::timing::Timing;
use crate::tls::BusTls;

/// HTTP/2 flow-control windows of one stream and of one connection, in bytes.
pub(crate) const STREAM_WINDOW: u32 = 4 << 20;
pub(crate) const CONNECTION_WINDOW: u32 = 16 << 20;
/// Maximum size of a gRPC message. Large entries are split.
pub const MESSAGE_BYTES_MAX: usize = 1 << 30;
/// Maximum size of an HTTP/2 frame, which bounds how long one stream blocks the others.
pub(crate) const FRAME_BYTES: u32 = 256 << 10;

/// A kind of bus traffic. Each has its own connection to a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TrafficClass {
    /// Votes, heartbeats and other small RPCs.
    Control,
    /// Log replication.
    Entries,
    Snapshots,
    PubSub,
    /// The commands of standalone clients.
    Forwarding,
    /// Commands that run on all nodes, `MONITOR` and redirected invalidations.
    Gateway,
    /// Slot migration.
    Migration,
}

impl TrafficClass {
    pub(super) const COUNT: usize = Self::Migration as usize + 1;
}

/// Resolves node ids to addresses. Queried for every connection, so a node can restart at a new
/// address.
pub trait AddressBook: Send + Sync {
    /// The bus address of `node` as `"host:port"`, if it is known.
    fn bus_address(&self, node: RaftId) -> Option<String>;

    /// The nodes that are not known to be unreachable.
    fn nodes(&self) -> Vec<RaftId>;
}

/// Client for calls to the other nodes. Cheap to clone.
#[derive(Clone)]
pub struct Peers(Arc<Inner>);

type Links = BTreeMap<TrafficClass, Arc<Link>>;

#[derive(Clone)]
struct Inner {
    me: RaftId,
    inbound: InboundConnections,
    fatal_requests: Arc<FatalRequests>,
    liveness: Arc<Liveness>,
    tls: BusTls,
    address_book: Arc<dyn AddressBook>,
    /// See [`Peers::at_address`].
    is_candidate_address: bool,
    dialer: Arc<dyn Dial>,
    multiplexer: Option<Multiplexer>,
    timing: Timing,
    /// Seeds the jitter of backoffs.
    seeds: SeedSequence,
    links: Arc<Mutex<BTreeMap<RaftId, Links>>>,
}

impl Peers {
    /// Creates the client of node `me`, which connects over `transport` and `tls` to the addresses in
    /// `address_book`. `seed` must come from the node's entropy; it seeds the jitter of retries.
    pub fn new<T: Transport>(
        me: RaftId,
        transport: T,
        address_book: Arc<dyn AddressBook>,
        tls: BusTls,
        timing: Timing,
        seed: u64,
    ) -> Self {
        Self(Arc::new(Inner {
            me,
            inbound: InboundConnections::default(),
            fatal_requests: Arc::default(),
            liveness: Arc::new(Liveness::new(me)),
            dialer: Arc::new(Dialer::new(transport, tls.clone(), timing)),
            multiplexer: None,
            tls,
            address_book,
            is_candidate_address: false,
            timing,
            seeds: SeedSequence::new(seed),
            links: Arc::default(),
        }))
    }

    /// Returns a client that shares its control and pub/sub connections with the other nodes of
    /// this process. A [`Bus`](crate::Bus) with this client also accepts shared connections.
    #[must_use]
    pub fn with_multiplexer(&self, multiplexer: Multiplexer) -> Self {
        let inner = self.without_connections();
        Self(Arc::new(Inner { multiplexer: Some(multiplexer), ..inner }))
    }

    /// Returns a client for the same peers with its own connections, for use in another runtime.
    #[must_use]
    pub fn with_new_connections(&self) -> Self {
        let dialer = self.0.dialer.for_other_thread();
        Self(Arc::new(Inner { dialer, ..self.without_connections() }))
    }

    /// Sends all RPCs to `address` (`"host:port"`) over new connections, which close when the
    /// result is dropped. Used to test a candidate address without disturbing other traffic.
    #[must_use]
    pub fn at_address(&self, address: String) -> Self {
        let (address_book, inner) = (Arc::new(FixedAddress(address)), self.without_connections());
        Self(Arc::new(Inner { address_book, is_candidate_address: true, ..inner }))
    }

    fn without_connections(&self) -> Inner {
        let inner = Inner::clone(&self.0);
        Inner { is_candidate_address: false, multiplexer: None, links: Arc::default(), ..inner }
    }

    /// Whether the address is only a candidate, at which an unrelated node may be running.
    pub(super) fn is_candidate_address(&self) -> bool {
        self.0.is_candidate_address
    }

    /// Shared by all clients that are derived from this one.
    #[inline]
    pub fn fatal_requests(&self) -> &Arc<FatalRequests> {
        &self.0.fatal_requests
    }

    /// Shared like [`Peers::fatal_requests`].
    #[inline]
    pub fn liveness(&self) -> &Arc<Liveness> {
        &self.0.liveness
    }

    /// Starts a wait of at most `limit` for the `awaited` nodes.
    pub fn deadline(&self, limit: Duration, awaited: impl IntoIterator<Item = RaftId>) -> Deadline {
        Deadline::new(&self.0.liveness, limit, awaited.into_iter().collect())
    }

    pub(crate) fn timer_for(&self, peer: RaftId) -> KeepaliveTimer {
        KeepaliveTimer { liveness: Arc::clone(&self.0.liveness), peer }
    }

    /// The other nodes that are not known to be unreachable.
    pub fn nodes(&self) -> impl Iterator<Item = RaftId> {
        self.0.address_book.nodes().into_iter().filter(|node| *node != self.0.me)
    }

    pub(crate) fn local_id(&self) -> RaftId {
        self.0.me
    }

    pub(crate) fn inbound(&self) -> &InboundConnections {
        &self.0.inbound
    }

    /// Ends the streams that a failed node has opened to this one, except on connections with a call
    /// in the last `silence`. An overloaded node misses pings, but would reopen those at once.
    pub fn close_inbound(&self, node: RaftId, silence: Duration) {
        self.0.inbound.close(node, silence);
    }

    /// Tests the pub/sub connection to `target` in the background, unless that was done recently,
    /// and closes it if it is broken. Every node has one to every other, so it has no keepalive
    /// timer. Call this after each ping instead; `is_suspected` says that the ping has failed.
    pub fn probe_pubsub(&self, target: RaftId, is_suspected: bool) {
        let timing = self.0.timing;
        let interval = if is_suspected { Duration::ZERO } else { timing.pubsub_probe_interval() };
        let links = self.0.links.lock().expect("the mutex is not poisoned");
        if let Some(link) = links.get(&target).and_then(|links| links.get(&TrafficClass::PubSub)) {
            link.probe(interval, self.deadline(timing.keepalive().timeout, [target]));
        }
    }

    /// Whether a control connection to `target` has ever been opened.
    pub(super) fn has_contacted(&self, target: RaftId) -> bool {
        let links = self.0.links.lock().expect("the mutex is not poisoned");
        let link = links.get(&target).and_then(|links| links.get(&TrafficClass::Control));
        link.is_some_and(|link| link.has_ever_connected())
    }

    pub fn tls(&self) -> &BusTls {
        &self.0.tls
    }

    /// The node's timeouts.
    pub fn timing(&self) -> Timing {
        self.0.timing
    }

    /// A new seed for a [`Backoff`].
    pub fn next_seed(&self) -> u64 {
        self.0.seeds.next_seed()
    }

    /// A freshly seeded [`Timing::retry_backoff`].
    pub fn retry_backoff(&self) -> Backoff {
        self.0.timing.retry_backoff(self.next_seed())
    }

    /// A freshly seeded [`Timing::background_backoff`].
    pub fn background_backoff(&self) -> Backoff {
        self.0.timing.background_backoff(self.next_seed())
    }

    /// A freshly seeded backoff with other bounds.
    pub fn backoff(&self, initial: Duration, max: Duration) -> Backoff {
        Backoff::new(initial, max, self.next_seed())
    }

    /// Skips the reconnect delays for `target`. Call it when that node has contacted this one or
    /// its address has changed.
    pub fn retry_now(&self, target: RaftId) {
        self.retry_now_for_classes(target, |_| true);
    }

    pub(super) fn retry_now_for_classes(
        &self,
        target: RaftId,
        is_selected: impl Fn(TrafficClass) -> bool,
    ) {
        let links = self.0.links.lock().expect("the mutex is not poisoned");
        for (class, link) in links.get(&target).into_iter().flatten() {
            if is_selected(*class) {
                link.retry_now();
            }
        }
    }

    /// Whether the bus port of `target` is unreachable although a ping may succeed, because it uses a
    /// shared connection to the port of another node.
    pub async fn has_blocked_port(&self, target: RaftId) -> bool {
        let (Some(_), Ok(address)) = (self.multiplexer(), self.address(target)) else {
            return false;
        };
        self.0.dialer.probe(&address).await.is_err()
    }

    /// Whether a TCP connection to `target` is refused, which means that no process listens there.
    pub async fn refuses_connections(&self, target: RaftId) -> bool {
        let Ok(address) = self.address(target) else { return false };
        let result = self.0.dialer.probe(&address).await;
        result.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused)
    }

    /// The addresses of the bus port of `target`. Empty if they are unknown.
    pub async fn resolve(&self, target: RaftId) -> Vec<SocketAddr> {
        let Ok(address) = self.address(target) else { return Vec::new() };
        self.0.dialer.resolve(&address).await.unwrap_or_default()
    }

    /// Opens a TCP connection and closes it again.
    ///
    /// # Errors
    /// The error of the connection, or [`io::ErrorKind::TimedOut`] after [`Timing::connect_timeout`].
    pub async fn probe(&self, address: SocketAddr) -> io::Result<()> {
        self.0.dialer.probe(&address.to_string()).await
    }

    /// # Errors
    /// [`io::ErrorKind::NotFound`] if the address of `target` is unknown.
    pub fn raft_client(
        &self,
        target: RaftId,
        class: TrafficClass,
    ) -> io::Result<RaftClient<Channel>> {
        Ok(RaftClient::with_origin(self.channel(target, class)?, origin())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    pub(crate) fn admin_client(&self, target: RaftId) -> io::Result<AdminClient<Channel>> {
        Ok(AdminClient::with_origin(self.channel(target, TrafficClass::Control)?, origin())
            .max_decoding_message_size(MESSAGE_BYTES_MAX)
            .max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    pub(super) fn pubsub_client(&self, target: RaftId) -> io::Result<PubSubClient<Channel>> {
        let client =
            PubSubClient::with_origin(self.channel(target, TrafficClass::PubSub)?, origin());
        Ok(client.max_decoding_message_size(MESSAGE_BYTES_MAX))
    }

    pub(super) fn forwarding_client(
        &self,
        target: RaftId,
        class: TrafficClass,
    ) -> io::Result<ForwardingClient<Channel>> {
        let channel = self.channel(target, class)?;
        Ok(ForwardingClient::with_origin(channel, origin())
            .max_decoding_message_size(MESSAGE_BYTES_MAX))
    }

    pub(super) fn gateway_client(&self, target: RaftId) -> io::Result<GatewayClient<Channel>> {
        Ok(GatewayClient::with_origin(self.channel(target, TrafficClass::Gateway)?, origin())
            .max_decoding_message_size(MESSAGE_BYTES_MAX))
    }

    pub(super) fn migration_client(&self, target: RaftId) -> io::Result<MigrationClient<Channel>> {
        Ok(MigrationClient::with_origin(self.channel(target, TrafficClass::Migration)?, origin())
            .max_encoding_message_size(MESSAGE_BYTES_MAX))
    }

    /// The bus address of `target`, as `"host:port"`.
    ///
    /// # Errors
    /// [`io::ErrorKind::NotFound`] if it is unknown.
    pub fn address(&self, target: RaftId) -> io::Result<String> {
        self.0.address_book.bus_address(target).ok_or_else(|| {
            let message = format!("no bus address known for node {target:016x}");
            io::Error::new(io::ErrorKind::NotFound, message)
        })
    }

    pub(crate) fn dialer(&self) -> &Arc<dyn Dial> {
        &self.0.dialer
    }

    pub(crate) fn multiplexer(&self) -> Option<&Multiplexer> {
        self.0.multiplexer.as_ref()
    }

    fn channel(&self, target: RaftId, class: TrafficClass) -> io::Result<Channel> {
        self.address(target)?;
        let mut links = self.0.links.lock().expect("the mutex is not poisoned");
        let new_link = || Arc::new(Link::new(target, class, self.background_backoff()));
        let link =
            Arc::clone(links.entry(target).or_default().entry(class).or_insert_with(new_link));
        Ok(Channel { link, peers: self.clone() })
    }
}

/// HTTP/2 requires an authority. It is never resolved.
pub(crate) fn origin() -> Uri {
    Uri::from_static("http://quoris-bus")
}

struct FixedAddress(String);

impl AddressBook for FixedAddress {
    fn bus_address(&self, _: RaftId) -> Option<String> {
        Some(self.0.clone())
    }

    fn nodes(&self) -> Vec<RaftId> {
        Vec::new()
    }
}
