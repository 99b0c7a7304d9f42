//! The leader's side of [forwarding](crate::standalone): it accepts the streams of gateways, and runs
//! each of their clients as a *proxy* session.
//!
//! A proxy is dispatched like any other client, so leases, memory limits, pauses, watched keys and
//! blocking apply unchanged. It has no socket, and is not listed as a client.

mod client;
pub(crate) mod feed;

use std::cell::Cell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures::StreamExt as _;
use quoris_bus::{ForwardingHandler, GatewayFrames, LeaderFrames};
use quoris_engine::CommandError;
use quoris_engine::sessions::{Executed, RequestId, SessionChange};
use quoris_env::next_tick;
use quoris_proto::forwarding as wire;
use quoris_proto::forwarding::unblock::Reason;
use quoris_proto::forwarding::{gateway_message, leader_message};
use quoris_shard_api::UnblockReason;
use tokio::time::{Instant, sleep_until, timeout};

use crate::gateway::Gateway;
use crate::outbox::{Outbox, Reassembly};
use crate::pubsub::backlog;
use crate::session::{InboundStream, PROBE_INTERVAL, PopLease, Proxy, Session};

/// Releases of stored replies are collected for this long, and then logged together.
const RELEASE_DELAY: Duration = Duration::from_millis(100);

/// A session expires after it has had no stream for this multiple of `standalone-timeout`.
const SESSION_TIMEOUT_FACTOR: u32 = 6;

const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(2);

struct Handler(Weak<Gateway>);

impl Gateway {
    /// Returns the handler for the streams of gateways.
    pub fn forwarding_handler(self: &Rc<Self>) -> Rc<dyn ForwardingHandler> {
        Rc::new(Handler(Rc::downgrade(self)))
    }
}

impl ForwardingHandler for Handler {
    fn accept(&self, open: wire::Open, frames: GatewayFrames) -> LeaderFrames {
        let Some(gateway) = self.0.upgrade() else { return futures::stream::empty().boxed_local() };
        let outbox = Outbox::new(gateway.chunk_bytes_for(open.from));
        let replies = outbox.frames().map(|messages| wire::LeaderFrame { messages });
        match StreamTask::new(gateway, &open, Rc::clone(&outbox)) {
            Some(task) => Rc::clone(&task.gateway.tasks).spawn_later(task.run(open, frames)),
            None => outbox.close(),
        }
        let body = Some(leader_message::Body::Ended(wire::Closed {}));
        let last = wire::LeaderFrame { messages: vec![wire::LeaderMessage { client: 0, body }] };
        replies.chain(futures::stream::iter([last])).boxed_local()
    }
}

/// Serves one stream. Dropping it closes the stream and its proxies.
struct StreamTask {
    gateway: Rc<Gateway>,
    stream: Rc<InboundStream>,
    /// By the ID of their client on its gateway.
    proxies: BTreeMap<u64, Rc<Session>>,
    /// The releases that have yet to be proposed.
    releases: Vec<RequestId>,
    reassembly: Reassembly,
}

impl StreamTask {
    /// Closes the previous stream of the session. Returns `None` if this node is not the leader,
    /// the gateway has outdated ACL users, or the stream has been superseded already.
    fn new(
        gateway: Rc<Gateway>,
        open: &wire::Open,
        outbox: Rc<Outbox<wire::LeaderMessage>>,
    ) -> Option<Self> {
        let service = &gateway.service;
        let term = service.leader_term()?;
        let &wire::Open { session, epoch, acl_version, .. } = open;
        if acl_version < gateway.acl.version() {
            return None;
        }
        let stream = Rc::new(InboundStream {
            session,
            epoch,
            term,
            acl_version,
            node: open.from,
            feed_index: Cell::default(),
            keyspace_events: Cell::default(),
            pop_lease: PopLease::default(),
            outbox,
            push_bytes: Cell::default(),
            // A feed can begin with the whole backlog.
            push_bytes_max: 2 * gateway
                .clients
                .limits
                .buffers
                .pubsub_queue_bytes
                .max(backlog::BYTES_MAX),
        });
        let mut streams = gateway.inbound_streams.borrow_mut();
        if streams.get(&session).is_some_and(|previous| previous.epoch >= epoch) {
            return None;
        }
        if let Some(previous) = streams.insert(session, Rc::clone(&stream)) {
            previous.outbox.close();
        }
        drop(streams);
        if !gateway.cluster.view.is_single_node() {
            gateway.cluster.peers.fatal_requests().add_session(session, open.from);
        }
        Some(StreamTask {
            gateway,
            stream,
            proxies: BTreeMap::new(),
            releases: Vec::new(),
            reassembly: Reassembly::Idle,
        })
    }

    async fn run(mut self, open: wire::Open, frames: GatewayFrames) {
        let (gateway, stream) = (Rc::clone(&self.gateway), Rc::clone(&self.stream));
        let serve = async {
            if self.open_session(open).await {
                self.serve(frames).await;
            }
        };
        tokio::select! {
            biased;
            () = stream.outbox.closed() => {}
            () = serve => {}
            () = quorum_loss(&gateway, || feed::report_progress(&gateway, &stream)) => {}
        }
    }

    /// Starts the stream's epoch through the log and reports the outstanding requests. Returns false
    /// if the stream must end.
    async fn open_session(&self, open: wire::Open) -> bool {
        let (service, wire::Open { session, epoch, previous_epoch, .. }) =
            (&self.gateway.service, &open);
        let outstanding =
            open.outstanding.iter().map(|id| RequestId { client: id.client, number: id.number });
        let change = SessionChange::Open {
            session: *session,
            epoch: *epoch,
            previous_epoch: *previous_epoch,
            outstanding: outstanding.collect(),
        };
        if !service.change_sessions(&change).await
            || service.leader_term() != Some(self.stream.term)
        {
            return false;
        }
        let table = service.sessions();
        let current_epoch = table.epochs().find(|(id, _)| id == session).map_or(0, |it| it.1);
        if current_epoch > *epoch {
            return false;
        }
        let is_expired = current_epoch < *epoch;
        let executed = table.executed(*session).filter(|_| !is_expired).map(to_wire);
        let missed = open.feed.map(|feed| feed::missed_messages(&self.gateway, &feed));
        let has_feed_gap = missed.as_ref().is_some_and(Option::is_none);
        let opened = wire::Opened {
            is_expired,
            executed: executed.collect(),
            has_feed_gap,
            term: self.stream.term.0,
        };
        let body = Some(leader_message::Body::Opened(opened));
        self.stream.outbox.push(wire::LeaderMessage { client: 0, body }, table.stored_bytes());
        if let Some(missed) = missed.filter(|_| !is_expired) {
            feed::start(&self.gateway, &self.stream, missed.unwrap_or_default());
        }
        !is_expired
    }

    async fn serve(&mut self, mut frames: GatewayFrames) {
        let mut release_timer = std::pin::pin!(sleep_until(Instant::now()));
        let mut probe_timer = std::pin::pin!(sleep_until(Instant::now()));
        loop {
            let frame = tokio::select! {
                biased;
                () = &mut release_timer, if !self.releases.is_empty() => {
                    let (session, requests) = (self.stream.session, std::mem::take(&mut self.releases));
                    // If this entry is lost, the next epoch releases them.
                    drop(self.gateway.service.change_sessions(&SessionChange::Release { session, requests }));
                    continue;
                }
                () = &mut probe_timer, if self.stream.pop_lease.may_probe() => {
                    self.probe();
                    probe_timer.set(next_tick(PROBE_INTERVAL));
                    continue;
                }
                frame = frames.next() => frame,
            };
            let Some(frame) = frame else { return };
            let had_releases = !self.releases.is_empty();
            for wire::GatewayMessage { client, body } in frame.messages {
                self.stream.outbox.drained_to(backlog_bytes_max(&self.gateway)).await;
                let Some(body) = body else { return };
                self.on_message(client, body);
            }
            if !had_releases && !self.releases.is_empty() {
                release_timer.as_mut().reset(Instant::now() + RELEASE_DELAY);
            }
        }
    }

    /// Asks the gateway to renew its [`PopLease`], if it still needs one.
    fn probe(&self) {
        if !self.proxies.values().filter_map(|it| it.proxy()).any(Proxy::has_blocking_request) {
            return self.stream.pop_lease.stop();
        }
        self.stream.pop_lease.on_probe_sent(Instant::now());
        let body = Some(leader_message::Body::Probe(wire::Probe {}));
        self.stream.outbox.push(wire::LeaderMessage { client: 0, body }, 0);
    }

    fn on_message(&mut self, id: u64, body: gateway_message::Body) {
        use gateway_message::Body;
        let gateway = &self.gateway;
        match (body, self.proxies.get(&id)) {
            (Body::Settings(settings), Some(proxy)) => client::configure(gateway, proxy, &settings),
            (Body::Settings(settings), None) => {
                self.proxies.insert(id, client::create(gateway, &self.stream, id, &settings));
            }
            (Body::Chunk(chunk), proxy) => {
                self.reassembly.add(&chunk, |bytes| gateway.clients.allocate(proxy?, bytes))
            }
            (Body::Request(mut request), Some(proxy)) => {
                if self.reassembly.finish(&mut request.commands) {
                    client::start_request(gateway, proxy, request);
                } else {
                    proxy.transport.kill();
                }
            }
            (Body::Unblock(wire::Unblock { reason }), Some(proxy)) => {
                let reason = match reason {
                    Some(Reason::Timeout(_)) => UnblockReason::Timeout,
                    Some(Reason::Error(text)) => UnblockReason::Error(CommandError::text(text)),
                    Some(Reason::Disconnected(_)) | None => UnblockReason::Disconnected,
                };
                client::unblock(gateway, proxy, reason);
            }
            (Body::Request(_) | Body::Unblock(_), None) => self.stream.outbox.close(),
            (Body::Release(number), _) => self.releases.push(RequestId { client: id, number }),
            (Body::Probe(_), _) => {
                if self.stream.pop_lease.on_reply(Instant::now()) {
                    gateway.service.retry_blocked();
                }
            }
            (Body::KeyspaceEvents(letters), _) => {
                self.stream.keyspace_events.set(letters.parse().unwrap_or_default());
                feed::update_notifications(gateway);
            }
            (Body::Closed(_), _) => {
                self.proxies.remove(&id).inspect(|proxy| proxy.transport.kill());
                // A client without writes has nothing to release, and costs no log entry.
                if gateway.service.sessions().has_record(self.stream.session, id)
                    || !gateway.service.is_idle()
                {
                    self.releases.push(RequestId { client: id, number: u64::MAX });
                }
            }
        }
    }
}

/// No further requests of a gateway run while more bytes than this wait to be sent to it.
fn backlog_bytes_max(gateway: &Gateway) -> usize {
    gateway.clients.limits.buffers.client_bytes_min / 4
}

/// Completes when this leader cannot reach a quorum. It does not step down, so its gateways would
/// otherwise consider themselves ready, and their blocked clients would wait without a limit.
/// Calls `on_check` periodically.
async fn quorum_loss(gateway: &Gateway, on_check: impl Fn()) {
    let (service, timing) = (&gateway.service, gateway.cluster.peers.timing());
    loop {
        next_tick(timing.ping_interval()).await;
        on_check();
        let (now, now_ms) = (Instant::now(), service.now_ms());
        let may_serve =
            service.is_running_script() || service.leader_state(now, now_ms, 0).has_lease;
        if !may_serve
            && timeout(timing.leaderless_timeout(), service.confirm_leadership()).await != Ok(true)
        {
            return;
        }
    }
}

fn to_wire(executed: &Executed) -> wire::Executed {
    wire::Executed {
        id: Some(wire::RequestId { client: executed.id.client, number: executed.id.number }),
        command_count: executed.command_count,
        replies: executed.replies.clone().map(Into::into),
    }
}

impl Drop for StreamTask {
    fn drop(&mut self) {
        self.stream.outbox.close();
        self.proxies.values().for_each(|proxy| proxy.transport.kill());
        let mut streams = self.gateway.inbound_streams.borrow_mut();
        if streams.get(&self.stream.session).is_some_and(|it| Rc::ptr_eq(it, &self.stream)) {
            streams.remove(&self.stream.session);
            self.gateway.cluster.peers.fatal_requests().remove_session(self.stream.session);
        }
        drop(streams);
        feed::update_notifications(&self.gateway);
    }
}

/// On the leader, removes the sessions of gateways that have stopped. Runs until dropped.
pub(crate) async fn expire_sessions(gateway: Rc<Gateway>) {
    let service = &gateway.service;
    // For each session and epoch without a stream, when a check first found it so.
    let mut detached = BTreeMap::new();
    loop {
        next_tick(EXPIRY_CHECK_INTERVAL).await;
        let session_timeout = gateway.config.borrow().standalone_timeout() * SESSION_TIMEOUT_FACTOR;
        let previous = std::mem::take(&mut detached);
        if !service.accepts_writes() {
            continue;
        }
        let epochs: Vec<_> = service.sessions().epochs().collect();
        for (session, epoch) in epochs {
            if gateway.inbound_streams.borrow().contains_key(&session) {
                continue;
            }
            let since = previous.get(&(session, epoch)).copied().unwrap_or_else(Instant::now);
            detached.insert((session, epoch), since);
            if Instant::now() - since >= session_timeout {
                drop(service.change_sessions(&SessionChange::Expire { session, epoch }));
            }
        }
    }
}
