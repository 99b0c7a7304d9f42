//! Accepts and serves the streams of gateways on the leader.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures::{StreamExt as _, stream};
use quoris_bus::{ForwardingHandler, GatewayFrames, LeaderFrames};
use quoris_engine::sessions::{RequestId, SessionChange};
use quoris_env::next_tick;
use quoris_forwarding::Reassembly;
use quoris_forwarding::leader::{Event, PROBE_INTERVAL, Stream};
use quoris_proto::forwarding::{self as wire, leader_message};
use tokio::time::{Instant, sleep_until};

use super::{feed, proxy};
use crate::gateway::Gateway;
use crate::pubsub::backlog;
use crate::session::Session;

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
        let Some(task) = self.0.upgrade().and_then(|gateway| StreamTask::new(gateway, &open))
        else {
            return stream::empty().boxed_local();
        };
        let guard = CloseOnDrop(Rc::clone(&task.stream));
        Rc::clone(&task.gateway.tasks).spawn_later(task.run(open, frames));
        let replies = stream::poll_fn(move |cx| guard.0.borrow_mut().poll_frame(cx));
        let body = Some(leader_message::Body::Ended(wire::Closed {}));
        let messages = vec![wire::LeaderMessage { client: 0, body }];
        replies.chain(stream::iter([wire::LeaderFrame { messages, flow: None }])).boxed_local()
    }
}

struct CloseOnDrop(Rc<RefCell<Stream>>);

impl Drop for CloseOnDrop {
    fn drop(&mut self) {
        self.0.borrow_mut().close();
    }
}

/// Serves one stream. Dropping it closes the stream and its proxies.
struct StreamTask {
    gateway: Rc<Gateway>,
    session: u64,
    stream: Rc<RefCell<Stream>>,
    /// By the ID of their client on its gateway.
    proxies: BTreeMap<u64, Rc<Session>>,
}

impl StreamTask {
    /// Closes the previous stream of the session. Returns `None` if this node is not the leader,
    /// the gateway has outdated ACL users, or the stream has been superseded already.
    fn new(gateway: Rc<Gateway>, open: &wire::Open) -> Option<Self> {
        let (term, session) = (gateway.service.leader_term()?, open.session);
        let mut streams = gateway.inbound_streams.borrow_mut();
        if open.acl_version < gateway.acl.version()
            || streams.get(&session).is_some_and(|it| it.borrow().epoch() >= open.epoch)
        {
            return None;
        }
        // A feed can begin with the whole backlog.
        let queue_bytes = gateway.clients.limits.buffers.pubsub_queue_bytes.max(backlog::BYTES_MAX);
        let stream = Stream::new(open, term, gateway.link_to(open.from), 2 * queue_bytes);
        let stream = Rc::new(RefCell::new(stream));
        if let Some(previous) = streams.insert(session, Rc::clone(&stream)) {
            previous.borrow_mut().close();
        }
        drop(streams);
        if !gateway.cluster.view.is_single_node() {
            gateway.cluster.peers.fatal_requests().add_session(session, open.from);
        }
        Some(StreamTask { gateway, session, stream, proxies: BTreeMap::new() })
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
            () = poll_fn(|cx| stream.borrow_mut().poll_closed(cx)) => {}
            () = serve => {}
            () = monitor(&gateway, &stream) => {}
        }
    }

    /// Starts the stream's epoch through the log and reports the outstanding requests. Returns false
    /// if the stream must end.
    async fn open_session(&self, open: wire::Open) -> bool {
        let (service, session) = (&self.gateway.service, self.session);
        let fence = service.change_sessions(&Stream::fence(&open));
        if !fence.await || service.leader_term() != Some(self.stream.borrow().term()) {
            return false;
        }
        let missed = open.feed.map(|feed| feed::missed_messages(&self.gateway, &feed));
        let (table, has_feed_gap) = (service.sessions(), matches!(missed, Some(None)));
        let epoch = table.epochs().find(|(id, _)| *id == session).map_or(0, |it| it.1);
        self.stream.borrow_mut().confirm(epoch, table.executed(session), has_feed_gap);
        if let Some(missed) = missed {
            self.stream.borrow_mut().start_feed(missed.unwrap_or_default());
            feed::report_progress(&self.gateway, &self.stream);
        }
        !self.stream.borrow().is_closed()
    }

    async fn serve(&mut self, mut frames: GatewayFrames) {
        let mut release_timer = std::pin::pin!(sleep_until(Instant::now()));
        let mut probe_timer = std::pin::pin!(sleep_until(Instant::now()));
        let mut reassembly = Reassembly::default();
        loop {
            let had_releases = self.stream.borrow().has_releases();
            let may_probe = self.stream.borrow().may_probe();
            let next_frame = poll_fn(|cx| {
                self.resume_waiting();
                frames.poll_next_unpin(cx)
            });
            let frame = tokio::select! {
                biased;
                () = &mut release_timer, if had_releases => {
                    let releases = self.stream.borrow_mut().take_releases();
                    drop(self.gateway.service.change_sessions(&releases));
                    continue;
                }
                () = &mut probe_timer, if may_probe => {
                    let mut proxies = self.proxies.values().filter_map(|it| it.proxy());
                    let is_needed = proxies.any(|it| it.state.borrow().has_blocking_request());
                    self.stream.borrow_mut().probe(is_needed, Instant::now());
                    probe_timer.set(next_tick(PROBE_INTERVAL));
                    continue;
                }
                frame = next_frame => frame,
            };
            let (Some(frame), now) = (frame, Instant::now()) else { return };
            frame.flow.inspect(|flow| self.stream.borrow_mut().on_flow(*flow, now));
            for message in frame.messages {
                match reassembly.add(message, |id, bytes| self.allocate(id, bytes)) {
                    Ok(Some(message)) => self.on_message(message, now),
                    Ok(None) => {}
                    Err(_) => return,
                }
            }
            if !had_releases && self.stream.borrow().has_releases() {
                release_timer.as_mut().reset(now + RELEASE_DELAY);
            }
        }
    }

    /// Returns the buffer for a large request or step, or else fails its client or its transaction.
    fn allocate(&self, id: u64, bytes: usize) -> Option<Vec<u8>> {
        if let Some(proxy) = self.proxies.get(&id) {
            return self.gateway.clients.allocate(proxy, bytes);
        }
        let buffer = self.gateway.clients.try_allocate(bytes);
        if buffer.is_none() {
            // The ID is that of a transaction, or of a client whose settings are arriving.
            self.stream.borrow_mut().close_client(id);
            super::participant::refuse_large_step(&self.gateway, &self.stream, id);
        }
        buffer
    }

    /// Runs the requests that have waited for the backlog, in the order of their arrival.
    fn resume_waiting(&self) {
        while !proxy::is_congested(&self.gateway, &self.stream) {
            let Some(client) = self.stream.borrow_mut().pop_waiting() else { return };
            self.proxies.get(&client).inspect(|session| proxy::resume(&self.gateway, session));
        }
    }

    fn on_message(&mut self, message: wire::GatewayMessage, now: Instant) {
        let (gateway, client) = (&self.gateway, message.client);
        let Some(event) = self.stream.borrow_mut().on_message(message, now) else { return };
        match (event, self.proxies.get(&client)) {
            (Event::Configure(settings), Some(proxy)) => {
                proxy::configure(gateway, proxy, &settings)
            }
            (Event::Configure(settings), None) => {
                self.proxies
                    .insert(client, proxy::create(gateway, &self.stream, client, &settings));
            }
            (Event::Request(request), Some(proxy)) => {
                proxy::start_request(gateway, proxy, request, now)
            }
            (Event::Unblock(reason), Some(proxy)) => proxy::unblock(gateway, proxy, reason),
            // It can overtake the settings that create the proxy.
            (Event::Unblock(_), None) => {}
            (Event::Request(_), None) => self.stream.borrow_mut().close(),
            (Event::Delivered(index), _) => {
                gateway.pubsub.acknowledge_log(self.stream.borrow().node(), index);
            }
            (Event::Step(step), _) => {
                gateway.cluster.placement.count_from_gateway(self.stream.borrow().node(), 1);
                super::participant::on_step(gateway, &self.stream, &self.proxies, client, step)
            }
            (Event::ServeBlocked, _) => gateway.service.retry_blocked(),
            (Event::KeyspaceEvents, _) => feed::update_notifications(gateway),
            (Event::Closed, _) => {
                self.proxies.remove(&client).inspect(|proxy| proxy.transport.kill());
                // A client without writes has nothing to release, and costs no log entry.
                if gateway.service.sessions().find(self.session, client).is_some()
                    || !gateway.service.is_idle()
                {
                    self.stream.borrow_mut().release(RequestId { client, number: u64::MAX });
                }
            }
        }
    }
}

impl Drop for StreamTask {
    fn drop(&mut self) {
        self.stream.borrow_mut().close();
        self.proxies.values().for_each(|proxy| proxy.transport.kill());
        self.gateway.pubsub.acknowledge_log(self.stream.borrow().node(), u64::MAX);
        self.gateway.service.on_stream_closed(self.stream.borrow().origin());
        let mut streams = self.gateway.inbound_streams.borrow_mut();
        if streams.get(&self.session).is_some_and(|it| Rc::ptr_eq(it, &self.stream)) {
            streams.remove(&self.session);
            self.gateway.cluster.peers.fatal_requests().remove_session(self.session);
        }
        drop(streams);
        feed::update_notifications(&self.gateway);
    }
}

/// Reports the progress of the feed. Completes when this leader cannot reach a quorum, or the gateway
/// does not catch up on the ACL users. The gateway would otherwise consider itself ready, and its
/// blocked clients would wait without a limit.
async fn monitor(gateway: &Gateway, stream: &RefCell<Stream>) {
    let (service, peers) = (&gateway.service, &gateway.cluster.peers);
    let (timing, limit) = (peers.timing(), peers.timing().leaderless_timeout());
    loop {
        next_tick(timing.ping_interval()).await;
        feed::report_progress(gateway, stream);
        let (now, now_ms) = (Instant::now(), service.now_ms());
        let (node, outdated_since) = (stream.borrow().node(), stream.borrow().outdated_since());
        let is_outdated = outdated_since.is_some_and(|since| {
            peers.liveness().has_timed_out(now - since, limit, |it| it == node)
        });
        let may_serve =
            service.is_running_script() || service.leader_state(now, now_ms, 0).has_lease;
        let confirm = async {
            let deadline = peers.deadline(limit, gateway.cluster.groups.voters());
            deadline.run(service.confirm_leadership()).await.unwrap_or(false)
        };
        if is_outdated || !may_serve && !confirm.await {
            return;
        }
    }
}

/// On the leader, removes the sessions of gateways that have stopped. Runs until dropped.
pub(super) async fn expire_sessions(gateway: Rc<Gateway>) {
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
