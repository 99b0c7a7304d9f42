//! The gRPC streams that carry pub/sub messages between nodes.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

use bytes::Bytes;
use futures::{StreamExt as _, stream};
use quoris_bus::{InterestStream, PubSubHandler, PublishStream};
use quoris_proto::pubsub as wire;
use quoris_types::RaftId;
use send_wrapper::SendWrapper;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

use super::interest::StreamRegistration;
use super::peer::Peer;
use super::{Kind, PubSub};
use crate::session::Session;

/// The receiving task yields after this many deliveries.
const DELIVERIES_PER_YIELD: usize = 4000;

/// An inbound stream.
type Accepted = (StreamRegistration, PublishStream);

/// Forwards published messages to the other nodes.
pub(crate) struct Relay {
    pub(super) peers: RefCell<BTreeMap<RaftId, Rc<Peer>>>,
    /// Passes inbound streams from the bus handler to the task that runs [`run`].
    accepted_tx: mpsc::UnboundedSender<Accepted>,
    accepted_rx: RefCell<Option<mpsc::UnboundedReceiver<Accepted>>>,
}

impl Default for Relay {
    fn default() -> Self {
        let (accepted_tx, accepted_rx) = mpsc::unbounded_channel();
        Relay {
            peers: RefCell::default(),
            accepted_tx,
            accepted_rx: RefCell::new(Some(accepted_rx)),
        }
    }
}

impl Relay {
    /// Queues a message for every node that is interested in it.
    pub(crate) fn publish(&self, kind: Kind, (channel, payload): (&[u8], &[u8]), is_logged: bool) {
        let mut cached = None;
        for peer in self.peers.borrow().values().filter(|peer| peer.is_interested(kind, channel)) {
            let publication = cached.get_or_insert_with(|| wire::Publication {
                channel: Bytes::copy_from_slice(channel),
                payload: Bytes::copy_from_slice(payload),
                sharded: kind == Kind::Shard,
                is_logged,
            });
            peer.push(publication.clone());
        }
    }
}

/// Maintains a stream to every other node and serves their streams, until dropped.
pub(crate) async fn run(pubsub: Rc<PubSub>) {
    let Some(mut accepted_rx) = pubsub.relay.accepted_rx.take() else { return };
    let mut topology = pubsub.cluster.view.changes();
    let mut streams = JoinSet::new();
    let mut outgoing: BTreeMap<RaftId, AbortHandle> = BTreeMap::new();
    loop {
        topology.borrow_and_update();
        reconcile_peers(&pubsub, &mut streams, &mut outgoing);
        tokio::select! {
            changed = topology.changed() => if changed.is_err() { return },
            accepted = accepted_rx.recv() => {
                let Some(accepted) = accepted else { return };
                streams.spawn_local(receive(Rc::downgrade(&pubsub), accepted));
            }
            _ = streams.join_next(), if !streams.is_empty() => {}
        }
    }
}

/// Opens streams to new nodes and closes those to removed nodes.
fn reconcile_peers(
    pubsub: &Rc<PubSub>,
    streams: &mut JoinSet<()>,
    outgoing: &mut BTreeMap<RaftId, AbortHandle>,
) {
    let members = pubsub.cluster.view.pubsub_peers();
    let mut peers = pubsub.relay.peers.borrow_mut();
    peers.retain(|id, _| members.contains_key(id));
    outgoing.retain(|id, stream| {
        let is_member = members.contains_key(id);
        if !is_member {
            stream.abort();
        }
        is_member
    });
    for (id, is_same_shard) in members {
        let peer =
            peers.entry(id).or_insert_with(|| Rc::new(Peer::new(id, pubsub.queue_bytes_max)));
        peer.is_same_shard.set(is_same_shard);
        outgoing.entry(id).or_insert_with(|| {
            streams.spawn_local(maintain_stream(Rc::clone(pubsub), Rc::clone(peer)))
        });
    }
}

/// Keeps a stream open to one node, reconnecting with backoff.
async fn maintain_stream(pubsub: Rc<PubSub>, peer: Rc<Peer>) {
    let mut backoff = pubsub.cluster.peers.retry_backoff();
    loop {
        let generation = peer.begin_stream();
        match run_stream(&pubsub, &peer, generation).await {
            Ok(()) => {
                backoff.reset();
                tracing::debug!(peer = %format_args!("{:016x}", peer.id), "pub/sub stream ended");
            }
            Err(error) => {
                tracing::debug!(%error, "failed to open the pub/sub stream to {:016x}", peer.id)
            }
        }
        peer.on_disconnect();
        sleep(backoff.next_delay()).await;
    }
}

async fn run_stream(pubsub: &PubSub, peer: &Rc<Peer>, generation: u64) -> std::io::Result<()> {
    let source = Rc::clone(peer);
    let batches = stream::poll_fn(move |cx| source.poll_batch(generation, cx));
    let batches = SendWrapper::new(batches);
    let (view, peers) = (&pubsub.cluster.view, &pubsub.cluster.peers);
    let mut interests =
        peers.open_pubsub_stream((view.raft_id(), peer.id), &view.cluster_id(), batches).await?;
    while let Some(interest) = interests.next().await {
        peer.apply_interest(interest);
    }
    Ok(())
}

/// Delivers another node's messages to local subscribers until its stream ends.
async fn receive(pubsub: Weak<PubSub>, (registration, mut batches): Accepted) {
    let mut deliveries = 0;
    while let Some(batch) = batches.next().await {
        registration.record_ack(batch.acked_interest);
        for wire::Publication { channel, payload, sharded, is_logged } in batch.publications {
            let Some(pubsub) = pubsub.upgrade() else { return };
            let kind = if sharded { Kind::Shard } else { Kind::Channel };
            pubsub.redis_replicas.on_message(kind, &channel, &payload);
            let is_receiver = |session: &Session| !(is_logged && session.is_standalone());
            deliveries += pubsub.hub.deliver_to(kind, (&channel, &payload), &mut None, is_receiver);
            if deliveries > DELIVERIES_PER_YIELD {
                deliveries = 0;
                tokio::task::yield_now().await;
            }
        }
    }
}

/// The handler for inbound pub/sub streams on the cluster bus.
pub(crate) struct InboundStreams(pub(crate) Weak<PubSub>);

impl PubSubHandler for InboundStreams {
    fn accept(&self, from: RaftId, batches: PublishStream) -> InterestStream {
        let Some(pubsub) = self.0.upgrade() else { return stream::empty().boxed_local() };
        tracing::debug!(peer = %format_args!("{from:016x}"), "accepted a pub/sub stream");
        let (registration, interests) = pubsub.hub.register_stream();
        // Fails only while the node is stopping.
        let _ = pubsub.relay.accepted_tx.send((registration, batches));
        interests.boxed_local()
    }
}
