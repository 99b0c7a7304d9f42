//! Bootstraps the Raft groups of a cluster's bootstrap plan (its initial nodes, shards and slots).
//!
//! The plan assigns each group to exactly one node: the first node bootstraps the topology group
//! with the planned voters, and the first member of each shard bootstraps that shard with all its
//! members. A group rejects a second bootstrap, so the node tries at every start, which makes the
//! step crash-safe.

use quoris_consensus::{GroupError, GroupHandle};
use quoris_topology::NodeId;

use crate::cluster::Cluster;

impl Cluster {
    /// Bootstraps the groups that the plan assigns to this node.
    ///
    /// # Errors
    /// Returns an error if a group's storage fails.
    pub(crate) async fn bootstrap_groups(&self, shard: &GroupHandle) -> Result<(), GroupError> {
        let config = self.view.bootstrap_config();
        if config.bootstraps_shard() {
            bootstrap_group(shard, &config.shard().members).await?;
        }
        let topology = self.groups.topology_group().expect("the group was started");
        if config.bootstraps_topology() {
            bootstrap_group(&topology, &config.plan().topology_voters).await?;
        }
        Ok(())
    }
}

async fn bootstrap_group(group: &GroupHandle, voters: &[NodeId]) -> Result<(), GroupError> {
    let status = group.status();
    if group.is_recovering() || status.last_index.is_some() || status.snapshot.is_some() {
        return Ok(());
    }
    let voters = voters.iter().map(NodeId::raft_id).collect();
    match group.initialize(voters).await {
        // A rejection means that the group is already initialized.
        Err(GroupError::Refused(_)) | Ok(()) => Ok(()),
        Err(error) => Err(error),
    }
}
