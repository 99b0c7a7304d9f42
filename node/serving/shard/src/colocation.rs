//! The leader's task that applies the cluster's colocation rules to its shard, and reports to the
//! topology group. `colocation.rs` in [`quoris_topology`] describes the protocol.

use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use quoris_cluster::Cluster;
use quoris_engine::SLOT_COUNT;
use quoris_engine::keyspace::SearchCursor;
use quoris_topology::{Change, ColocationReport};
use quoris_types::colocation::Scope;
use tokio::task::yield_now;
use tokio::time::sleep;

use crate::budget::{BackgroundTask, StepRunner};
use crate::clients::{ClientsLink, ShardLock};
use crate::engine_cell::EngineCell;
use crate::group::GroupCell;
use crate::host::HostLink;
use crate::proposals::InternalProposals;
use crate::sequencer::command_payload;

const SEARCH: BackgroundTask = BackgroundTask::new("colocation-search", 4000);

/// One entry relocates the tables that hold about this many keys.
const RELOCATION_STEP_KEYS: usize = 2000;

const RETRY_INTERVAL: Duration = Duration::from_millis(200);

/// Whether the shard has applied the rules of this node's topology, and has relocated their keys.
pub(crate) fn is_current(engine: &EngineCell, cluster: &Cluster) -> bool {
    let (engine, topology) = (engine.metadata(), cluster.view.topology());
    let placement = engine.placement();
    placement.colocation() == topology.colocation() && !placement.is_relocating()
}

pub(crate) struct ColocationSync<'a> {
    pub(crate) engine: &'a EngineCell,
    pub(crate) group: &'a GroupCell,
    pub(crate) host: &'a HostLink,
    pub(crate) clients: &'a ClientsLink,
    pub(crate) cluster: &'a Rc<Cluster>,
    pub(crate) proposals: &'a InternalProposals,
    pub(crate) steps: &'a StepRunner,
}

impl ColocationSync<'_> {
    /// Runs until dropped.
    pub(crate) async fn run(self) {
        let (mut raft_state, mut topology) =
            (self.group.get().watch(), self.cluster.view.changes());
        loop {
            topology.mark_unchanged();
            let has_work = self.group.is_leader() && !self.is_reported();
            if has_work && self.advance().await.is_some() {
                continue;
            }
            tokio::select! {
                changed = raft_state.changed() => if changed.is_err() { return },
                changed = topology.changed() => if changed.is_err() { return },
                () = sleep(RETRY_INTERVAL), if has_work => {}
            }
        }
    }

    fn is_reported(&self) -> bool {
        let topology = self.cluster.view.topology();
        let report = topology.shard(self.cluster.view.shard_id()).map(|shard| shard.colocation);
        is_current(self.engine, self.cluster)
            && report.is_none_or(|report| report.version >= topology.colocation().version)
    }

    /// Takes the next step. Returns `None` if the one after it has to wait.
    async fn advance(&self) -> Option<()> {
        // The shard's rules are known only after the log has been applied.
        self.group.get().renew_lease().await.ok()?;
        let topology = self.cluster.view.topology();
        let (installed, relocation_end) = {
            let engine = self.engine.metadata();
            (engine.colocation().clone(), engine.relocation_step(RELOCATION_STEP_KEYS))
        };
        if let Some(end) = relocation_end {
            return self.propose(&["quoris.relocate", &end.to_string()]).await;
        }
        let change = if installed == *topology.colocation() {
            let shard = self.cluster.view.shard_id();
            let slot_count: usize =
                topology.slots_of(shard).iter().map(|range| range.slot_count() as usize).sum();
            let has_keys = match &installed.pending {
                // The keys of a shard with all slots cannot change their shard.
                Some(scope) if slot_count < SLOT_COUNT => self.has_keys(scope).await?,
                _ => false,
            };
            let report = ColocationReport { version: installed.version, has_keys };
            Change::FollowColocation { shard, report }
        } else if installed.version <= topology.colocation().version {
            // The rules determine the slot, and thus the lock, of a key.
            let _lock = ShardLock::acquire(self.clients, self.cluster.peers.next_seed()).await?;
            return self.propose(&["quoris.colocation", &topology.colocation().to_string()]).await;
        } else if topology.fence().generation > 0 {
            // If this node's topology is merely behind, the topology group ignores it.
            Change::AdoptColocation(installed)
        } else {
            return None;
        };
        if let Err(error) = self.cluster.proposer.propose(&change).await {
            tracing::debug!(?error, "failed to report the colocation rules to the topology group");
        }
        None
    }

    /// Commits an entry after all commands that have been dispatched.
    async fn propose(&self, command: &[&str]) -> Option<()> {
        let payload = if command.is_empty() { Bytes::new() } else { command_payload(command) };
        self.clients.get().close_batch();
        self.proposals.commit(payload).await.then_some(())
    }

    /// Searches for keys in the pending scope. Returns `None` if this node loses leadership.
    async fn has_keys(&self, scope: &Scope) -> Option<bool> {
        let term = self.group.leader_term()?;
        // Commands that were dispatched before the scope was blocked can still create keys, or
        // block. The second entry follows the last attempts of those that have blocked.
        self.propose(&[]).await?;
        self.host.get().on_ownership_change();
        self.propose(&[]).await?;
        let mut cursor = SearchCursor::default();
        loop {
            self.engine.committed().await;
            if self.group.leader_term() != Some(term) || !self.engine.has_valid_state() {
                return None;
            }
            let result = self.steps.run(&SEARCH, |work| {
                self.engine.try_borrow().ok()?.keyspace().find_key(scope, &mut cursor, work)
            });
            if result.is_some() {
                return result;
            }
            yield_now().await;
        }
    }
}
