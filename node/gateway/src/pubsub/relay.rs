//! The gRPC streams that carry pub/sub messages between nodes.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::{Rc, Weak};

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream;
use quoris_cluster::Cluster;
use quoris_consensus::{Interests, Messages, Parcels, RaftId};
use quoris_proto::messages as wire;
use send_wrapper::SendWrapper;
use tokio::sync::mpsc;
use tokio::task::{AbortHandle, JoinSet};
use tokio::time::sleep;

use super::Kind;
use super::interest::Listening;
use super::peer::Peer;
use crate::gateway::Gateway;

/// The receiving task yields after this many deliveries.
const SENT_MAX: usize = 4000;

/// Forwards published messages to the other nodes.
pub(crate) struct Relay {
    peers: RefCell<BTreeMap<RaftId, Rc<Peer>>>,
    accepted: mpsc::UnboundedSender<(Listening, Parcels)>,
    inbox: RefCell<Option<mpsc::UnboundedReceiver<(Listening, Parcels)>>>,
}

impl Default for Relay {
    fn default() -> Self {
        let (accepted, inbox) = mpsc::unbounded_channel();
        Relay { peers: RefCell::default(), accepted, inbox: RefCell::new(Some(inbox)) }
    }
}

impl Relay {
    /// Queues a message for every node that is interested in it.
    pub(crate) fn publish(&self, kind: Kind, channel: &[u8], payload: &[u8]) {
        let mut copied = None;
        for peer in self.peers.borrow().values().filter(|peer| peer.wants(kind, channel)) {
            let publication = copied.get_or_insert_with(|| wire::Publication {
                channel: Bytes::copy_from_slice(channel),
                payload: Bytes::copy_from_slice(payload),
                sharded: kind == Kind::Shard,
            });
            peer.push(publication.clone());
        }
    }
}

/// Maintains a stream to every other node and serves their streams, until dropped.
pub(crate) async fn run(gateway: Rc<Gateway>) {
    let Some(mut inbox) = gateway.relay.inbox.take() else { return };
    let mut topology = gateway.cluster().changes();
    let mut streams = JoinSet::new();
    let mut outgoing: BTreeMap<RaftId, AbortHandle> = BTreeMap::new();
    loop {
        topology.borrow_and_update();
        meet(&gateway, &mut streams, &mut outgoing);
        tokio::select! {
            changed = topology.changed() => if changed.is_err() { return },
            accepted = inbox.recv() => {
                let Some((listening, parcels)) = accepted else { return };
                streams.spawn_local(receive(Rc::downgrade(&gateway), listening, parcels));
            }
            _ = streams.join_next(), if !streams.is_empty() => {}
        }
    }
}

/// Opens streams to new nodes and closes those to removed nodes.
fn meet(
    gateway: &Rc<Gateway>,
    streams: &mut JoinSet<()>,
    outgoing: &mut BTreeMap<RaftId, AbortHandle>,
) {
    let others = gateway.cluster().neighbours();
    let mut peers = gateway.relay.peers.borrow_mut();
    peers.retain(|id, _| others.contains_key(id));
    outgoing.retain(|id, stream| {
        let stays = others.contains_key(id);
        if !stays {
            stream.abort();
        }
        stays
    });
    for (id, is_sibling) in others {
        let peer = peers.entry(id).or_insert_with(|| Rc::new(Peer::new(id)));
        peer.is_sibling.set(is_sibling);
        outgoing
            .entry(id)
            .or_insert_with(|| streams.spawn_local(converse(Rc::clone(gateway), Rc::clone(peer))));
    }
}

/// Keeps a stream open to one node, reconnecting with backoff.
async fn converse(gateway: Rc<Gateway>, peer: Rc<Peer>) {
    let mut backoff = gateway.cluster().retry_backoff();
    loop {
        let stream = peer.begin_stream();
        match talk(&gateway, &peer, stream).await {
            Ok(()) => {
                backoff.reset();
                tracing::debug!(peer = %format_args!("{:016x}", peer.id), "pub/sub stream ended");
            }
            Err(error) => tracing::debug!(%error, "failed to open the pub/sub stream to {:016x}", peer.id),
        }
        peer.lost();
        sleep(backoff.next_delay()).await;
    }
}

async fn talk(gateway: &Gateway, peer: &Rc<Peer>, stream: u64) -> std::io::Result<()> {
    let source = Rc::clone(peer);
    let parcels = stream::poll_fn(move |cx| source.poll_parcel(stream, cx));
    let parcels = SendWrapper::new(parcels);
    let mut interests = gateway.cluster().converse(peer.id, parcels).await?;
    while let Some(interest) = interests.next().await {
        peer.learn(interest);
    }
    Ok(())
}

/// Delivers another node's messages to local subscribers until its stream ends.
async fn receive(gateway: Weak<Gateway>, listening: Listening, mut parcels: Parcels) {
    let mut sent = 0;
    while let Some(parcel) = parcels.next().await {
        listening.heard(parcel.heard);
        for wire::Publication { channel, payload, sharded } in parcel.publications {
            let Some(gateway) = gateway.upgrade() else { return };
            let kind = if sharded { Kind::Shard } else { Kind::Channel };
            gateway.tell_message(kind, &channel, &payload);
            sent += gateway.pubsub.deliver(&gateway, kind, (&channel, &payload), None);
            if sent > SENT_MAX {
                sent = 0;
                tokio::task::yield_now().await;
            }
        }
    }
}

/// The handler for inbound pub/sub streams on the cluster bus.
pub(crate) struct NodeMessages {
    cluster: Rc<Cluster>,
    gateway: Weak<Gateway>,
}

impl NodeMessages {
    pub(crate) fn new(gateway: &Rc<Gateway>) -> Self {
        NodeMessages { cluster: gateway.cluster(), gateway: Rc::downgrade(gateway) }
    }
}

impl Messages for NodeMessages {
    fn cluster_id(&self) -> String {
        self.cluster.formation().cluster_id()
    }

    fn raft_id(&self) -> RaftId {
        self.cluster.raft_id()
    }

    fn accept(&self, from: RaftId, parcels: Parcels) -> Interests {
        let Some(gateway) = self.gateway.upgrade() else { return stream::empty().boxed_local() };
        tracing::debug!(peer = %format_args!("{from:016x}"), "accepted a pub/sub stream");
        let (listening, interests) = gateway.pubsub.open(&gateway);
        // Fails only while the node is stopping.
        let _ = gateway.relay.accepted.send((listening, parcels));
        interests.boxed_local()
    }
}
