//! Keeps a stream open to the leader of each shard, and retries the clients that wait for one.

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use futures::{FutureExt as _, StreamExt as _, stream};
use quoris_bus::{ForwardedId, LeaderFrames};
use quoris_engine::sessions::RequestId;
use quoris_env::SpawnBoxed as _;
use quoris_forwarding::gateway::{Client, Event, Forwarder, Room, Settlement};
use quoris_forwarding::{Link, Reassembly};
use quoris_proto::forwarding as wire;
use quoris_proto::forwarding::leader_message::Body;
use quoris_topology::ShardId;
use quoris_types::RaftId;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep, timeout};

use super::{RETRY_INTERVAL, advance, feed};
use crate::gateway::Gateway;
use crate::session::Session;

const FULL_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// Follows the shards in the topology. Runs until dropped.
pub(super) async fn maintain_streams(gateway: Rc<Gateway>) {
    let (view, mut tasks) = (&gateway.cluster.view, JoinSet::new());
    let (mut changes, mut running) = (view.changes(), BTreeMap::<ShardId, AbortHandle>::new());
    loop {
        let (topology, own_shard) = (view.topology(), view.shard_id());
        let is_removed = |shard: &ShardId| *shard != own_shard && topology.shard(*shard).is_none();
        for (shard, task) in running.extract_if(.., |shard, _| is_removed(shard)) {
            task.abort();
            close_stream(&gateway, shard);
            gateway.forwarder.borrow_mut().coordinator().on_session_lost(shard);
            update_clients(&gateway, gateway.clients.list(), |_, client, forwarder| {
                client.on_shard_removed(forwarder, shard)
            });
        }
        for shard in [own_shard].into_iter().chain(topology.shards().iter().map(|it| it.id)) {
            let start = || tasks.spawn_boxed(maintain_stream(Rc::clone(&gateway), shard));
            running.entry(shard).or_insert_with(start);
        }
        while tasks.try_join_next().is_some() {}
        drop(topology);
        if changes.changed().await.is_err() {
            return;
        }
    }
}

async fn maintain_stream(gateway: Rc<Gateway>, shard: ShardId) {
    let (mut backoff, mut previous) = (gateway.cluster.peers.retry_backoff(), None);
    loop {
        let known_leader = leader(&gateway, shard);
        let leader_change = || leader_change(&gateway, shard, known_leader);
        let Some(node) = known_leader else {
            // No change is signaled for an election before the node has started.
            let _ = timeout(RETRY_INTERVAL, leader_change()).await;
            continue;
        };
        let mut frames = None;
        tokio::select! {
            biased;
            () = leader_change() => {}
            Err(error) = run_stream(&gateway, shard, node, &mut frames, &mut previous) => {
                tracing::debug!(leader = %format_args!("{node:016x}"), %error, "forwarding stream ended");
            }
        }
        if close_stream(&gateway, shard) {
            previous = frames;
            backoff.reset();
        } else {
            drop(frames);
        }
        tokio::select! {
            biased;
            () = leader_change() => backoff.reset(),
            () = sleep(backoff.next_delay()) => {}
        }
    }
}

fn leader(gateway: &Gateway, shard: ShardId) -> Option<RaftId> {
    // Without a stream, clients get the reason at once instead of waiting for a leader.
    if gateway.cluster.membership.awaits_join() {
        return None;
    }
    let leaders = &gateway.cluster.leaders;
    let is_own = shard == gateway.cluster.view.shard_id();
    // A removed node has no shard, but must still settle the requests of its clients.
    let is_settling = gateway.cluster.membership.is_removed()
        && gateway.clients.list().iter().any(|session| session.is_standalone());
    if is_own && !is_settling { leaders.leader() } else { leaders.leader_of(shard) }
        .map(|it| it.raft_id())
}

/// Completes when the shard's leader is no longer `known`.
async fn leader_change(gateway: &Gateway, shard: ShardId, known: Option<RaftId>) {
    while leader(gateway, shard) == known {
        gateway.leader_changed.notified().await;
    }
}

/// Opens a stream and handles its `frames` until it fails. `previous` has the unread frames of the
/// last confirmed stream.
async fn run_stream(
    gateway: &Rc<Gateway>,
    shard: ShardId,
    leader: RaftId,
    frames: &mut Option<LeaderFrames>,
    previous: &mut Option<LeaderFrames>,
) -> io::Result<Infallible> {
    let (forwarder, clients, link) =
        (&gateway.forwarder, &gateway.clients, gateway.link_to(leader));
    let open = forwarder.borrow_mut().open(shard, link, gateway.cluster.peers.next_seed());
    let epoch = open.epoch;
    let frames = frames.insert(connect(gateway, shard, leader, open).await?.fuse().boxed_local());
    let (mut reassembly, mut full_since, mut is_full) = (Reassembly::default(), None, false);
    // Large responses wait this long for clients to read their output. After that they arrive anyway,
    // and can close the largest clients.
    let full_timeout = gateway.cluster.peers.timing().leaderless_timeout();
    loop {
        let check_interval = if is_full { FULL_CHECK_INTERVAL } else { full_timeout };
        let frame = match full_since {
            None => Ok(frames.next().await),
            Some(_) => timeout(check_interval, frames.next()).await,
        };
        let needs_check = is_full || frame.is_err();
        let frame = frame
            .unwrap_or(Some(wire::LeaderFrame::default()))
            .ok_or(io::ErrorKind::UnexpectedEof)?;
        for message in frame.messages {
            let mut is_refused = false;
            let allocate = |client, bytes| match clients.get(client) {
                Some(session) => clients.allocate(&session, bytes),
                // No client is served without `Opened`, whose stored replies have a budget.
                None if !forwarder.borrow().is_connected(shard) => Some(Vec::with_capacity(bytes)),
                None if client == 0 || forwarder.borrow_mut().coordinator().is_running(client) => {
                    let buffer = clients.try_allocate(bytes);
                    is_refused = buffer.is_none();
                    buffer
                }
                None => None,
            };
            let Some(message) = reassembly.add(message, allocate).map_err(io::Error::other)? else {
                if is_refused {
                    // The next stream omits a large publication, and repeats the transaction.
                    return Err(io::ErrorKind::OutOfMemory.into());
                }
                continue;
            };
            if matches!(message.body, Some(Body::Opened(_)))
                && previous.take().is_some_and(has_ended)
            {
                forwarder.borrow_mut().on_ended(shard);
            }
            let event = forwarder.borrow_mut().on_message(shard, message);
            match event.map_err(io::Error::other)? {
                Some(Event::Client(client, body)) => {
                    on_client_message(gateway, shard, client, body)
                }
                Some(Event::Opened(settlement)) => on_opened(gateway, shard, &settlement)?,
                Some(Event::Publication(message)) => gateway.pubsub.deliver_from_feed(&message),
                Some(Event::StepReply(id, reply)) => {
                    forwarder.borrow_mut().coordinator().on_reply(shard, id, reply, Instant::now());
                }
                Some(Event::DeliveryAwaited) => feed::report_delivery(gateway),
                None => {}
            }
        }
        if needs_check || frame.flow.is_some() {
            let lacks_room = clients.is_filled_with_output(reassembly.bytes());
            full_since = lacks_room.then(|| full_since.unwrap_or_else(Instant::now));
            is_full = full_since.is_some_and(|since| since.elapsed() < full_timeout);
            let room = Room { is_full, reply_bytes: clients.output_budget_bytes() / 8 };
            forwarder.borrow_mut().on_flow(epoch, frame.flow, room, Instant::now());
        }
    }
}

async fn connect(
    gateway: &Rc<Gateway>,
    shard: ShardId,
    leader: RaftId,
    open: wire::Open,
) -> io::Result<LeaderFrames> {
    let (view, forwarder, epoch) =
        (&gateway.cluster.view, Rc::clone(&gateway.forwarder), open.epoch);
    let in_doubt = |session: Rc<Session>| session.standalone()?.borrow().request_in_doubt(shard);
    let open = wire::Open {
        cluster_id: view.cluster_id(),
        from: view.raft_id(),
        to: leader,
        outstanding: held_clients(gateway)
            .into_iter()
            .filter_map(in_doubt)
            .chain(open.outstanding)
            .collect(),
        ..open
    };
    let frames = stream::poll_fn(move |cx| forwarder.borrow_mut().poll_frame(epoch, cx));
    if gateway.link_to(leader) == Link::Local {
        return Ok(gateway.forwarding_handler().accept(open, frames.boxed_local()));
    }
    gateway.cluster.peers.open_forwarding_stream(open, frames.boxed_local()).await
}

/// Whether the leader's last message is among the frames that have arrived.
fn has_ended(mut frames: LeaderFrames) -> bool {
    let next_frame = || tokio::task::unconstrained(frames.next()).now_or_never()?;
    let mut unread = std::iter::from_fn(next_frame).flat_map(|frame| frame.messages);
    unread.any(|message| matches!(message.body, Some(Body::Ended(_))))
}

fn on_client_message(gateway: &Rc<Gateway>, shard: ShardId, client: u64, body: Body) {
    let Some(session) = gateway.clients.get(client) else { return };
    let Some(client) = session.standalone() else { return };
    if let Body::Response(wire::Response { log_index: log_index @ 1.., .. }) = body {
        super::client::record_write(gateway, &session, shard, log_index);
    }
    if let (Body::Response(_), Some(started_at)) = (&body, client.borrow().started_at()) {
        gateway.forwarder.borrow_mut().on_response(shard, || started_at.elapsed());
    }
    client.borrow_mut().on_message(&mut gateway.forwarder.borrow_mut(), shard, body);
    advance(gateway, &session);
}

fn on_opened(gateway: &Rc<Gateway>, shard: ShardId, settlement: &Settlement) -> io::Result<()> {
    let (sessions, events) = (gateway.clients.list(), gateway.notifications.events());
    if shard != gateway.cluster.view.shard_id() && !settlement.is_expired {
        gateway.forwarder.borrow_mut().request_keyspace_events(events);
        if settlement.has_feed_gap {
            gateway.close_standalone_subscribers(|_| true);
        } else if events.is_enabled() && settlement.resumes_feed {
            gateway.close_standalone_subscribers(
                crate::pubsub::notifications::may_receive_notifications,
            );
        }
    }
    let tracking = sessions.iter().filter(|session| session.tracking.is_on());
    tracking.for_each(|session| gateway.forward_settings(session));
    update_clients(gateway, sessions, |session, client, forwarder| {
        let id = |RequestId { client, number }| ForwardedId {
            session: settlement.session,
            client,
            number,
        };
        let is_fatal = |request| gateway.cluster.peers.fatal_requests().is_reported(id(request));
        if settlement.has_executed(session.id) {
            session.writes.record_shard(shard);
        }
        client.settle(forwarder, settlement, is_fatal);
    });
    if settlement.is_expired {
        tracing::warn!("the forwarding session has expired; closing clients with writes in flight");
        return Err(io::Error::other("the session has expired"));
    }
    Ok(())
}

/// Returns whether the shard had a confirmed stream.
fn close_stream(gateway: &Rc<Gateway>, shard: ShardId) -> bool {
    let was_confirmed = gateway.forwarder.borrow_mut().close(shard, Instant::now());
    if was_confirmed {
        update_clients(gateway, gateway.clients.list(), |_, client, _| {
            client.on_stream_lost(shard)
        });
    }
    was_confirmed
}

/// Sends held commands again, and fails those that have exceeded `standalone-timeout`. Runs until
/// dropped.
pub(super) async fn retry_held_clients(gateway: Rc<Gateway>) {
    let mut changes = gateway.cluster.view.changes();
    loop {
        if gateway.forwarder.borrow().held().len() == 0 {
            gateway.client_held.notified().await;
        }
        let _ = timeout(RETRY_INTERVAL, changes.changed()).await;
        let (now, limit) = (Instant::now(), gateway.config.borrow().standalone_timeout());
        let extended_limit = request_timeout(&gateway);
        let election_timeout = gateway.cluster.peers.timing().quorum_timeout();
        update_clients(&gateway, held_clients(&gateway), |session, client, forwarder| {
            // The writes of a client that may have given up must not run long after its retries.
            let may_have_left = session.read_ahead.has_ended();
            let limit = if may_have_left { limit.min(election_timeout) } else { extended_limit };
            if client.retry(forwarder, now, limit) && may_have_left {
                session.transport.close_after_reply();
            }
        });
    }
}

/// The age at which a request has waited for `standalone-timeout`. Through the locks of other
/// requests it may be waiting for any node, but no other node excuses a shard without a stream.
pub(super) fn request_timeout(gateway: &Gateway) -> Duration {
    let is_awaited = |node| {
        let (topology, forwarder) = (gateway.cluster.view.topology(), gateway.forwarder.borrow());
        let mut missing = topology.shards().iter().filter(|it| !forwarder.is_connected(it.id));
        missing.all(|shard| shard.members.iter().any(|member| member.raft_id() == node))
    };
    let limit = gateway.config.borrow().standalone_timeout();
    gateway.cluster.peers.liveness().extend(limit, is_awaited)
}

fn held_clients(gateway: &Gateway) -> Vec<Rc<Session>> {
    gateway.forwarder.borrow().held().filter_map(|id| gateway.clients.get(id)).collect()
}

/// Passes an event to the standalone clients among `sessions`, and then continues with them in the
/// order in which their commands arrived.
fn update_clients(
    gateway: &Rc<Gateway>,
    mut sessions: Vec<Rc<Session>>,
    event: impl Fn(&Session, &mut Client, &mut Forwarder),
) {
    sessions.sort_by_key(|session| session.standalone()?.borrow().started_at());
    for (session, client) in sessions.iter().filter_map(|it| Some((it, it.standalone()?))) {
        event(session, &mut client.borrow_mut(), &mut gateway.forwarder.borrow_mut());
    }
    sessions.iter().for_each(|session| advance(gateway, session));
}
