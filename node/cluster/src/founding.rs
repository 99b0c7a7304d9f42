//! Founding the groups of a plan.
//!
//! Who founds what is written in the plan, so that exactly one node does: the
//! first node founds the topology group with the planned voters, the first
//! member of each shard founds the shard with all of its members. A group
//! refuses to be founded twice, so every start tries again, and a crash in
//! between does no harm.

use quoris_consensus::{GroupError, GroupHandle};
use quoris_topology::NodeId;

use super::Cluster;

impl Cluster {
    /// Founds what it is up to this node to found.
    ///
    /// # Errors
    /// If a group's storage fails.
    pub(super) async fn found(&self, shard: &GroupHandle) -> Result<(), GroupError> {
        let formation = self.formation();
        if formation.founds_shard() {
            found_group(shard, &formation.shard().members).await?;
        }
        let topology = self.topology_group().expect("the group was started");
        if formation.founds_topology() {
            found_group(&topology, &formation.plan().topology_voters).await?;
        }
        Ok(())
    }
}

async fn found_group(group: &GroupHandle, voters: &[NodeId]) -> Result<(), GroupError> {
    let status = group.status();
    if group.is_recovering() || status.last_index.is_some() || status.snapshot.is_some() {
        return Ok(());
    }
    let voters = voters.iter().map(NodeId::raft_id).collect();
    match group.initialize(voters).await {
        // It has a past after all.
        Err(GroupError::Refused(_)) | Ok(()) => Ok(()),
        Err(error) => Err(error),
    }
}
