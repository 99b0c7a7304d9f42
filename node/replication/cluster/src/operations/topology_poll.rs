//! Keeps the local topology current while a storage fault has stopped the topology group.
//!
//! A node without persistence keeps serving on a full disk, and may be the only one that can lead
//! its shard. It must therefore learn which slots the shard owns and which users exist. It polls its
//! peers for their topology, which contains only committed changes, and keeps the copy in memory.

use std::io;
use std::time::Duration;

use quoris_bus::TopologyCopy;
use quoris_topology::Topology;
use quoris_types::{LogIndex, RaftId};
use tokio::time::{sleep, timeout};

use crate::cluster::Cluster;

/// The cutover of a migration holds clients until both leaders have seen its decision.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Polls the leader of the topology group or, while no leader with a quorum is known, each peer in
/// turn. Ends when `is_stopped` returns false.
pub(crate) async fn poll_topology(cluster: &Cluster, is_stopped: impl Fn() -> bool) {
    let (mut leader, mut peer_index) = (None, 0);
    loop {
        let peers = cluster.view.peer_ids();
        if peers.is_empty() || !is_stopped() {
            return;
        }
        let peer = leader.unwrap_or_else(|| {
            peer_index = (peer_index + 1) % peers.len();
            peers[peer_index].raft_id()
        });
        leader = poll(cluster, peer).await.unwrap_or_else(|error| {
            tracing::debug!(%error, "failed to poll the topology");
            None
        });
        cluster.proposer.set_polled_leader(leader);
        sleep(POLL_INTERVAL).await;
    }
}

/// Adopts the topology of `peer` if it is newer. Returns the leader that the peer knows.
async fn poll(cluster: &Cluster, peer: RaftId) -> io::Result<Option<RaftId>> {
    let (view, cluster_id) = (&cluster.view, cluster.view.cluster_id());
    let fetch = cluster.peers.fetch_topology(peer, &cluster_id, cluster.proposer.local_index());
    let copy = timeout(cluster.peers.timing().quorum_timeout(), fetch).await??;
    // The group may have restarted in the meantime.
    if copy.index > cluster.proposer.local_index() {
        let topology = Topology::restore(&copy.topology).map_err(io::Error::other)?;
        // After a split, the peer can have another history.
        if topology.recoveries().starts_with(view.topology().recoveries())
            && !view.is_stale_topology(&topology, copy.index)
        {
            view.set_polled_index(copy.index);
            cluster.adopt_topology(&topology);
        }
    }
    Ok(copy.leader.filter(|leader| *leader != view.raft_id()))
}

/// Answers the poll of a peer that has the changes up to `peer_index`.
pub(crate) fn copy_topology(cluster: &Cluster, peer_index: LogIndex) -> TopologyCopy {
    if !cluster.view.is_formed() || cluster.membership.is_fenced() {
        return TopologyCopy::default();
    }
    let index = cluster.proposer.local_index();
    let topology = if index > peer_index { cluster.view.topology().snapshot() } else { Vec::new() };
    let group = cluster.groups.topology_group().filter(|group| !group.has_fault());
    let leader = group.and_then(|group| cluster.leader_with_quorum(&group, |loss| loss.topology));
    TopologyCopy { index, topology: topology.into(), leader }
}
