//! The [cluster version](quoris_types::version) in the topology. Plans and snapshots omit the first
//! version.

use quoris_types::version::FIRST;

use crate::change::ChangeError;
use crate::id::NodeId;
use crate::topology::Topology;

impl Topology {
    /// The version whose behavior and formats all nodes use. 0 until the cluster is formed.
    pub fn cluster_version(&self) -> u32 {
        self.cluster_version
    }

    /// Applies [`Change::RaiseVersion`](crate::Change::RaiseVersion). Returns whether the version
    /// has changed.
    pub(crate) fn raise_version(
        &mut self,
        version: u32,
        prepared: &[NodeId],
    ) -> Result<bool, ChangeError> {
        if version <= self.cluster_version {
            return Ok(false);
        }
        if let Some(node) = self.nodes.keys().find(|node| !prepared.contains(node)) {
            return Err(ChangeError::UnpreparedNode(*node));
        }
        self.cluster_version = version;
        Ok(true)
    }
}

pub(crate) fn first() -> u32 {
    FIRST
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
pub(crate) fn is_first(version: &u32) -> bool {
    *version == FIRST
}
