//! The gRPC streams that carry pub/sub messages between nodes.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};
use std::time::Duration;

use futures::{StreamExt as _, stream};
use quoris_bus::{InterestStream, PubSubHandler, PublishStream};
use quoris_env::{SpawnBoxed as _, next_tick};
use quoris_proto::pubsub as wire;
use quoris_types::RaftId;
use send_wrapper::SendWrapper;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::{Instant, sleep};

use super::fragments::{Lost, Reassembly};
use super::gaps::{Gaps, buckets_of_name, may_follow};
use super::hub::{Hub, Subscriber};
use super::peer::Peer;
use super::source::Source;
use super::{Kind, PUBLISH_TIMEOUT, PubSub};

/// The receiving task yields after this many deliveries.
const DELIVERIES_PER_YIELD: usize = 4000;
const TICK_INTERVAL: Duration = Duration::from_millis(100);
const SUBSCRIBE_TIMEOUT_MAX: Duration = Duration::from_secs(1);

/// A stream that another node has opened.
pub(super) struct Inbound {
    source: Rc<RefCell<Source>>,
    generation: u64,
    batches: PublishStream,
}

/// Maintains a stream to every other node and serves their streams, until dropped.
pub(crate) async fn run(pubsub: Rc<PubSub>) {
    let mut topology = pubsub.cluster.view.changes();
    let mut tasks = JoinSet::new();
    tasks.spawn_boxed(release_replies(Rc::clone(&pubsub)));
    tasks.spawn_boxed(tick(Rc::clone(&pubsub)));
    let mut outgoing: BTreeMap<RaftId, AbortHandle> = BTreeMap::new();
    loop {
        topology.borrow_and_update();
        reconcile_peers(&pubsub, &mut tasks, &mut outgoing);
        for inbound in pubsub.accepted.take() {
            tasks.spawn_boxed(receive(Rc::clone(&pubsub), inbound));
        }
        tokio::select! {
            biased;
            changed = topology.changed() => if changed.is_err() { return },
            () = pubsub.stream_accepted.notified() => {}
            Some(_) = tasks.join_next() => {}
        }
    }
}

async fn release_replies(pubsub: Rc<PubSub>) {
    // A subscriber that is confirmed too early may have to be closed, so a slow network, which needs
    // a long node timeout, gets more time.
    let election_min = pubsub.cluster.peers.timing().election_min;
    let subscribe_timeout = election_min.clamp(PUBLISH_TIMEOUT, SUBSCRIBE_TIMEOUT_MAX);
    let Hub { clients, holds, .. } = &*pubsub.hub;
    tokio::join!(pubsub.holds.run(clients, PUBLISH_TIMEOUT), holds.run(clients, subscribe_timeout));
}

/// Sends delayed acknowledgments, tests stalled connections, and closes the subscribers at the end
/// of every grace period in which this node is cut off from some peer.
async fn tick(pubsub: Rc<PubSub>) {
    let PubSub { hub, cluster, .. } = &*pubsub;
    let mut cut_off_since = BTreeMap::new();
    loop {
        next_tick(TICK_INTERVAL).await;
        let now = Instant::now();
        hub.sources.borrow().values().for_each(|source| source.borrow_mut().send_ack());
        for (id, peer) in &*pubsub.peers.borrow() {
            if peer.borrow_mut().tick(now) {
                cluster.peers.probe_pubsub(*id, /* is_suspected */ true);
            }
        }
        let has_stream =
            |id| hub.sources.borrow().get(&id).is_some_and(|it| it.borrow().has_stream());
        let cut_off =
            if hub.is_empty() { Vec::new() } else { cluster.monitor.cut_off_from(has_stream) };
        let with_start = |id| (id, cut_off_since.get(&id).copied().unwrap_or(now));
        cut_off_since = cut_off.into_iter().map(with_start).collect();
        let grace = cluster.peers.timing().quorum_timeout();
        if cut_off_since.values().any(|since| now - *since >= grace) {
            hub.close_subscribers("this node is cut off from a peer", |_, _, _| true);
            cut_off_since.clear();
        }
    }
}

/// Opens streams to new nodes, closes those to removed nodes, and notes the sites of all.
fn reconcile_peers(
    pubsub: &Rc<PubSub>,
    streams: &mut JoinSet<()>,
    outgoing: &mut BTreeMap<RaftId, AbortHandle>,
) {
    let members = pubsub.cluster.view.pubsub_peers();
    let mut peers = pubsub.peers.borrow_mut();
    for (id, stream) in outgoing.extract_if(.., |id, _| !members.contains(id)) {
        stream.abort();
        peers.remove(&id).inspect(|peer| pubsub.holds.abandon(&peer.borrow().acks));
    }
    for id in members {
        outgoing.entry(id).or_insert_with(|| {
            let missed =
                if pubsub.has_published.get() { Gaps::everywhere() } else { Gaps::default() };
            let peer = Peer::new(pubsub.cluster.peers.next_seed(), pubsub.queue_bytes_max, missed);
            let peer = Rc::new(RefCell::new(peer));
            peers.insert(id, Rc::clone(&peer));
            streams.spawn_boxed(maintain_stream(Rc::clone(pubsub), id, peer))
        });
    }
    let view = &pubsub.cluster.view;
    for (id, peer) in &*peers {
        let peer = &mut *peer.borrow_mut();
        (peer.is_distant, peer.takes_all) = (view.is_distant(*id), view.is_distant_for(*id));
    }
    for (id, source) in &*pubsub.hub.sources.borrow() {
        source.borrow_mut().is_distant = view.is_distant(*id);
    }
}

/// Keeps a stream open to one node, reconnecting with backoff.
async fn maintain_stream(pubsub: Rc<PubSub>, id: RaftId, peer: Rc<RefCell<Peer>>) {
    let mut backoff = pubsub.cluster.peers.retry_backoff();
    loop {
        match run_stream(&pubsub, id, &peer).await {
            Ok(()) => {
                backoff.reset();
                tracing::debug!(peer = %format_args!("{id:016x}"), "pub/sub stream ended");
            }
            Err(error) => tracing::debug!(%error, "failed to open the pub/sub stream to {id:016x}"),
        }
        peer.borrow_mut().end_stream();
        pubsub.holds.abandon(&peer.borrow().acks);
        sleep(backoff.next_delay()).await;
    }
}

async fn run_stream(pubsub: &PubSub, id: RaftId, peer: &Rc<RefCell<Peer>>) -> std::io::Result<()> {
    let (sender, generation) = (Rc::clone(peer), peer.borrow().generation());
    let batches =
        stream::poll_fn(move |cx| sender.borrow_mut().poll_batch(generation, Instant::now(), cx));
    let batches = SendWrapper::new(batches);
    let (view, peers) = (&pubsub.cluster.view, &pubsub.cluster.peers);
    let mut interests =
        peers.open_pubsub_stream((view.raft_id(), id), &view.cluster_id(), batches).await?;
    while let Some(interest) = interests.next().await {
        let acked = peer.borrow_mut().apply_interest(&interest, Instant::now());
        pubsub.holds.acknowledge(&peer.borrow().acks, acked);
    }
    Ok(())
}

/// Delivers another node's messages to local subscribers until its stream ends or is replaced.
async fn receive(pubsub: Rc<PubSub>, Inbound { source, generation, mut batches }: Inbound) {
    let (hub, acks) = (&pubsub.hub, Rc::clone(&source.borrow().acks));
    let is_current = || source.borrow().is_current(generation);
    // Only later subscriptions can be younger than a replayed message.
    let (acked_earlier, mut deliveries) = (acks.acked(), 0);
    let mut reassembly = Reassembly::default();
    while let Some(batch) = batches.next().await.filter(|_| is_current()) {
        let (now, mut number) = (Instant::now(), batch.previous);
        close_on_gaps(hub, &mut source.borrow_mut(), &batch, now);
        hub.holds.acknowledge(&acks, batch.acked_interest.min(hub.sequence()));
        for mut message in batch.publications {
            number = number.saturating_add(1);
            let completeness = reassembly.complete(number, &mut message);
            if !(is_current() && source.borrow_mut().advance(number)) {
                continue;
            }
            let wire::Publication { channel, payload, sharded, is_logged, age_ms } = message;
            let kind = if sharded { Kind::Shard } else { Kind::Channel };
            let is_receiver = |it: &Subscriber| {
                !(is_logged && it.session.is_standalone())
                    && (age_ms == 0
                        || it.sequence <= acked_earlier
                        || may_follow(age_ms, it.since, now))
            };
            if let Err(lost) = completeness {
                let channel = (lost == Lost::Payload).then_some(&channel[..]);
                hub.close_receivers(kind, channel, is_receiver);
                continue;
            }
            pubsub.redis_replicas.on_message(kind, &channel, &payload);
            deliveries += 1 + hub.deliver_to(kind, (&channel, &payload), &mut None, is_receiver);
            if deliveries > DELIVERIES_PER_YIELD {
                deliveries = 0;
                tokio::task::yield_now().await;
            }
        }
        if let Some(fragment) = &batch.fragment {
            reassembly.add(number.saturating_add(1), fragment, &hub.clients);
        }
        if batch.needs_ack {
            source.borrow_mut().send_ack();
        }
    }
    if is_current() {
        source.borrow_mut().end_stream();
        hub.holds.abandon(&acks);
    }
}

/// Closes the subscribers that may have missed a message that precedes `batch`.
fn close_on_gaps(hub: &Hub, source: &mut Source, batch: &wire::PublishBatch, now: Instant) {
    let close = |reason, gaps: &[wire::Gap], is_affected: &dyn Fn(&Subscriber, u32) -> bool| {
        let ages: BTreeMap<_, _> = gaps.iter().map(|gap| (gap.bucket, gap.age_ms)).collect();
        hub.close_subscribers(reason, |kind, name, subscriber| {
            let [plain, logged] = buckets_of_name(kind, name)
                .map(|bucket| ages.get(&bucket).is_some_and(|age| is_affected(subscriber, *age)));
            plain || logged && !subscriber.session.is_standalone()
        });
    };
    let acked = if source.set_epoch(batch.epoch) { 0 } else { source.acks.acked() };
    if source.advance(batch.previous) && !batch.dropped.is_empty() {
        close("a peer has dropped messages", &batch.dropped, &|it, age_ms| {
            it.sequence <= acked || may_follow(age_ms, it.since, now)
        });
    }
    let confirmed_early = acked + 1..=source.acks.skipped();
    if !confirmed_early.is_empty() && !batch.filtered.is_empty() {
        close("a peer learned of their subscriptions late", &batch.filtered, &|it, age_ms| {
            confirmed_early.contains(&it.sequence) && may_follow(age_ms, it.since, now)
        });
    }
}

/// The handler for inbound pub/sub streams on the cluster bus.
pub(crate) struct InboundStreams(pub(crate) Weak<PubSub>);

impl PubSubHandler for InboundStreams {
    fn accept(&self, from: RaftId, batches: PublishStream) -> InterestStream {
        let Some(pubsub) = self.0.upgrade() else { return stream::empty().boxed_local() };
        tracing::debug!(peer = %format_args!("{from:016x}"), "accepted a pub/sub stream");
        let source = Rc::clone(pubsub.hub.sources.borrow_mut().entry(from).or_default());
        let generation = source.borrow_mut().begin_stream(pubsub.hub.interest());
        // No subscription has waited for a node without a stream.
        source.borrow().acks.skip(pubsub.hub.sequence());
        let inbound = Inbound { source: Rc::clone(&source), generation, batches };
        pubsub.accepted.borrow_mut().push(inbound);
        pubsub.stream_accepted.notify_one();
        let hub = Rc::downgrade(&pubsub.hub);
        let updates = stream::poll_fn(move |cx| {
            let Some(hub) = hub.upgrade() else { return std::task::Poll::Ready(None) };
            let count = |kind, name: &[u8]| hub.interest_in(kind, name);
            source.borrow_mut().poll_update(generation, hub.sequence(), count, cx)
        });
        updates.flat_map(stream::iter).boxed_local()
    }
}
