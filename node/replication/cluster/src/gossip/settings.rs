//! Tracks which version of the cluster's settings is in effect on each node.

use std::collections::BTreeSet;
use std::rc::Rc;
use std::time::Duration;

use quoris_topology::NodeId;
use quoris_topology::format::Liveness;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, sleep};

use super::Gossip;

const POLL_INTERVAL_MIN: Duration = Duration::from_millis(2);

/// Which of the cluster's settings are in effect on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SettingsStatus {
    pub version: u64,
    /// The directives that the node cannot apply, such as a `maxclients` above its limit on files.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub failed: BTreeSet<String>,
}

impl Gossip {
    /// The last report of `node`, which may be this node.
    pub fn settings_status(&self, node: NodeId) -> SettingsStatus {
        self.state.settings.borrow().get(&node).cloned().unwrap_or_default()
    }

    /// Returns whether the status has changed.
    pub fn set_settings_status(&self, node: NodeId, status: SettingsStatus) -> bool {
        let has_changed = self.settings_status(node) != status;
        self.state.settings.borrow_mut().insert(node, status);
        has_changed
    }

    /// Waits, up to the quorum timeout, until `version` is in effect on every awaited node that
    /// answers.
    pub async fn wait_for_settings(self: &Rc<Self>, version: u64) {
        let (timing, started_at) = (self.peers.timing(), Instant::now());
        let is_awaited = |node: &NodeId| {
            self.settings_status(*node).version < version
                && !self.view.is_distant(node.raft_id())
                && match self.monitor.health_of(*node).liveness {
                    Liveness::Alive => true,
                    // The ping may have used a connection from before the node's restart.
                    Liveness::Suspected => started_at.elapsed() < timing.rpc_timeout() / 2,
                    Liveness::Failed => false,
                }
        };
        let deadline = self.peers.deadline(timing.quorum_timeout(), self.peers.nodes());
        while !deadline.has_passed() {
            let topology = self.view.topology();
            let awaited: Vec<_> = topology.nodes().map(|node| node.id).filter(is_awaited).collect();
            if awaited.is_empty() {
                return;
            }
            let peers = awaited.into_iter().filter(|node| *node != self.view.local_id());
            peers.for_each(|node| self.spawn_ping(node));
            sleep(POLL_INTERVAL_MIN + started_at.elapsed().min(timing.rpc_timeout()) / 8).await;
        }
    }
}
