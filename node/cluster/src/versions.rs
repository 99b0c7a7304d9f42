//! Which revision of the engine's behaviour a shard can use: the newest that all its members know.
//!
//! Members say in their pings what they know. One that has not been heard counts for the oldest
//! there is, so that a node which was away while others were upgraded can still follow the log.
//!
//! The revisions of peers are stored in the metadata and relayed in pings, so a member that is down does
//! not disable features on a node that has restarted, or has joined, in the meantime.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;

use quoris_storage::{Meta, MetaError};
use quoris_topology::{NodeId, Topology};

use super::Cluster;

/// What the first release stamped its entries with, and members that do not say.
pub(super) const OLDEST: u32 = 1;

/// Metadata key of the revisions heard, a JSON list of `[node ID, revision]` pairs.
const HEARD: &[u8] = b"cluster/versions";

/// What the nodes of the cluster know.
pub(super) struct Versions {
    /// What this node knows.
    newest: u32,
    heard: RefCell<BTreeMap<NodeId, u32>>,
    agreed: Cell<u32>,
}

impl Versions {
    /// Of a node whose engine knows all revisions up to `newest`.
    pub(super) fn new(newest: u32) -> Self {
        Self { newest, heard: RefCell::default(), agreed: Cell::new(OLDEST) }
    }

    /// Like [`Versions::new`], with the revisions heard before the last restart.
    pub(super) fn load(newest: u32, meta: &dyn Meta) -> Result<Self, MetaError> {
        let stored: Option<Vec<(NodeId, u32)>> =
            meta.get(HEARD)?.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        let versions = Self::new(newest);
        versions.heard.borrow_mut().extend(stored.unwrap_or_default());
        Ok(versions)
    }

    /// Not synced: a lost update is repaired by the next ping.
    fn store(&self, meta: &dyn Meta) -> Result<(), MetaError> {
        let heard: Vec<_> = self.heard.borrow().clone().into_iter().collect();
        meta.put(HEARD, &serde_json::to_vec(&heard).expect("pairs serialize as JSON"))
    }

    /// What this node tells the others.
    pub(super) fn newest(&self) -> u32 {
        self.newest
    }

    /// A node has said what it knows. True if that is news.
    pub(super) fn hear(&self, node: NodeId, version: u32) -> bool {
        self.heard.borrow_mut().insert(node, version) != Some(version)
    }

    /// Works out anew what all members of this node's shard know.
    pub(super) fn judge(&self, me: NodeId, topology: &Topology) {
        let heard = self.heard.borrow();
        let shard = topology.node(me).map(|node| node.shard);
        let members = topology.nodes().filter(|node| Some(node.shard) == shard && node.id != me);
        let known = members.map(|node| heard.get(&node.id).copied().unwrap_or(OLDEST));
        self.agreed.set(known.min().unwrap_or(self.newest).min(self.newest));
    }
}

impl Cluster {
    /// The newest revision that all members of the shard have said they know.
    pub fn engine_version(&self) -> u32 {
        self.versions.agreed.get()
    }

    /// The newest revision that this node knows.
    pub fn newest_version(&self) -> u32 {
        self.versions.newest()
    }

    /// The revisions of the other members of this node's shard, as far as they are known.
    pub(super) fn shard_versions(&self) -> Vec<(NodeId, u32)> {
        let (topology, shard) = (self.topology(), self.formation.shard().id);
        let is_member = |id: NodeId| topology.node(id).is_some_and(|node| node.shard == shard);
        let heard = self.versions.heard.borrow();
        heard.iter().map(|(id, version)| (*id, *version)).filter(|(id, _)| is_member(*id)).collect()
    }

    /// Takes in what a peer knows about members that this node has never heard from.
    pub(super) fn learn_relayed_versions(&self, versions: Vec<(NodeId, u32)>) {
        for (node, version) in versions {
            if node != self.formation.me() && !self.versions.heard.borrow().contains_key(&node) {
                self.learn_version(node, version);
            }
        }
    }

    /// Takes in which revision a node knows.
    pub(super) fn learn_version(&self, node: NodeId, version: u32) {
        if self.versions.hear(node, version) {
            self.versions.judge(self.formation.me(), &self.topology());
            if let Err(error) = self.versions.store(&*self.meta) {
                tracing::warn!(%error, "failed to store the engine revisions of peers");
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
    fn a_shard_uses_what_all_its_members_know() {
        let topology = Topology::of_plan(&fixture::plan(3));
        let (versions, me) = (Versions::new(NEWEST), fixture::node(1));
        let agreed = || {
            versions.judge(me, &topology);
            versions.agreed.get()
        };
        assert_eq!(agreed(), OLDEST);
        for node in [2, 3] {
            assert!(versions.hear(fixture::node(node), NEWEST + 1));
        }
        assert_eq!(agreed(), NEWEST, "not what this release does not know itself");
        assert!(versions.hear(fixture::node(3), OLDEST));
        assert_eq!(agreed(), OLDEST);
    }
}
