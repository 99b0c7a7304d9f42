//! Negotiates a shard's engine version, which determines how log entries are executed. A shard uses
//! the newest version that all its members support.
//!
//! Members report their version in pings. A member that has never reported one is assumed to have
//! the oldest, so a node that was down during an upgrade can still apply the log.
//!
//! Peer versions are stored in the metadata and relayed in pings, so a member that is down does not
//! disable features on a node that has restarted or joined in the meantime.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;

use quoris_storage::{Meta, MetaError};
use quoris_topology::{NodeId, Topology};

use crate::view::ClusterView;

/// Stands for the version of a member that has not reported one. The shard raises it to the oldest
/// supported version.
const UNREPORTED: u32 = 0;

/// Metadata key of the peer versions, a JSON list of `[node ID, version]` pairs.
const PEER_VERSIONS_KEY: &[u8] = b"cluster/versions";

/// The engine versions of this node and its peers.
struct Versions {
    /// The newest version that this node supports.
    newest: u32,
    by_peer: RefCell<BTreeMap<NodeId, u32>>,
    negotiated: Cell<u32>,
}

impl Versions {
    /// Creates the state for a node that supports all versions up to `newest`.
    fn new(newest: u32) -> Self {
        Self { newest, by_peer: RefCell::default(), negotiated: Cell::new(UNREPORTED) }
    }

    /// Like [`Versions::new`], with the peer versions stored before the last restart.
    fn load(newest: u32, meta: &Meta) -> Self {
        let stored: Option<Vec<(NodeId, u32)>> =
            meta.get(PEER_VERSIONS_KEY).and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let versions = Self::new(newest);
        versions.by_peer.borrow_mut().extend(stored.unwrap_or_default());
        versions
    }

    /// Not synced: a lost update is repaired by the next ping.
    fn store(&self, meta: &Meta) -> Result<(), MetaError> {
        let peer_versions: Vec<_> = self.by_peer.borrow().clone().into_iter().collect();
        meta.put(
            PEER_VERSIONS_KEY,
            &serde_json::to_vec(&peer_versions).expect("pairs serialize as JSON"),
        )
    }

    /// Records a peer's version. Returns whether it changed.
    fn set_peer(&self, node: NodeId, version: u32) -> bool {
        self.by_peer.borrow_mut().insert(node, version) != Some(version)
    }

    /// Recomputes the minimum version over the members of this node's shard.
    fn negotiate(&self, me: NodeId, topology: &Topology) {
        let peer_versions = self.by_peer.borrow();
        let shard = topology.node(me).map(|node| node.shard);
        let members = topology.nodes().filter(|node| Some(node.shard) == shard && node.id != me);
        let member_versions =
            members.map(|node| peer_versions.get(&node.id).copied().unwrap_or(UNREPORTED));
        self.negotiated.set(member_versions.min().unwrap_or(self.newest).min(self.newest));
    }
}

/// The engine version of this node's shard.
pub struct EngineVersions {
    view: Rc<ClusterView>,
    meta: Arc<Meta>,
    versions: Versions,
}

impl EngineVersions {
    pub(crate) fn load(view: Rc<ClusterView>, meta: Arc<Meta>, newest: u32) -> Self {
        let versions = Versions::load(newest, &meta);
        versions.negotiate(view.local_id(), &view.topology());
        Self { view, meta, versions }
    }

    /// Must be called when the members of the shard may have changed.
    pub(crate) fn renegotiate(&self) {
        self.versions.negotiate(self.view.local_id(), &self.view.topology());
    }

    /// Returns the newest engine version that all members of the shard support, or 0 while the
    /// version of a member is unknown.
    pub fn engine_version(&self) -> u32 {
        self.versions.negotiated.get()
    }

    /// Returns the newest engine version that this node supports.
    pub fn newest_version(&self) -> u32 {
        self.versions.newest
    }

    /// Returns the known engine versions of the other members of this node's shard.
    pub(super) fn shard_versions(&self) -> Vec<(NodeId, u32)> {
        let (topology, shard) = (self.view.topology(), self.view.shard_id());
        let is_member = |id: NodeId| topology.node(id).is_some_and(|node| node.shard == shard);
        let peer_versions = self.versions.by_peer.borrow();
        peer_versions
            .iter()
            .map(|(id, version)| (*id, *version))
            .filter(|(id, _)| is_member(*id))
            .collect()
    }

    /// Adopts relayed versions, but only for members whose version is still unknown.
    pub(super) fn learn_relayed_versions(&self, versions: Vec<(NodeId, u32)>) {
        for (node, version) in versions {
            if node != self.view.local_id() && !self.versions.by_peer.borrow().contains_key(&node) {
                self.learn_version(node, version);
            }
        }
    }

    /// Records and persists a peer's engine version.
    pub(super) fn learn_version(&self, node: NodeId, version: u32) {
        if self.versions.set_peer(node, version) {
            self.renegotiate();
            if let Err(error) = self.versions.store(&self.meta) {
                tracing::warn!(%error, "failed to store the engine versions of peers");
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture;

    const NEWEST: u32 = 2;

    #[test]
    fn peer_versions_survive_a_restart() {
        let disk = quoris_storage::MemoryDisk::new();
        let meta = quoris_storage::Meta::open(disk.mount(), "/meta".as_ref()).unwrap();
        let versions = Versions::new(NEWEST);
        versions.set_peer(fixture::node(2), NEWEST);
        versions.store(&meta).unwrap();
        assert_eq!(Versions::load(NEWEST, &meta).by_peer, versions.by_peer);
    }

    #[test]
    fn shard_uses_lowest_member_version() {
        let topology = Topology::from_plan(&fixture::plan(3));
        let (versions, me) = (Versions::new(NEWEST), fixture::node(1));
        let negotiate = || {
            versions.negotiate(me, &topology);
            versions.negotiated.get()
        };
        assert_eq!(negotiate(), UNREPORTED);
        for node in [2, 3] {
            assert!(versions.set_peer(fixture::node(node), NEWEST + 1));
        }
        assert_eq!(negotiate(), NEWEST, "capped at this node's own version");
        assert!(versions.set_peer(fixture::node(3), NEWEST - 1));
        assert_eq!(negotiate(), NEWEST - 1);
    }
}
