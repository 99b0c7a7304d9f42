//! The leader's task that applies the cluster's colocation rules to its shard, and reports to the
//! topology group. `colocation.rs` in [`quoris_topology`] describes the protocol.

mod moves;

use std::cell::Ref;
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use quoris_cluster::Cluster;
use quoris_engine::keyspace::{SearchCursor, Sizes};
use quoris_engine::{Engine, SLOT_COUNT};
use quoris_topology::survey::{KeyTotals, Survey};
use quoris_topology::{Change, ColocationReport, ShardId};
use quoris_transactions::BYTES_MAX;
use quoris_types::Term;
use quoris_types::colocation::{Colocation, Scope};
use quoris_types::version::SAFE_DEFAULTS;
use tokio::task::yield_now;
use tokio::time::sleep;

use crate::admission::MemoryAdmission;
use crate::budget::{BackgroundTask, StepRunner};
use crate::clients::{ClientsLink, ShardLock};
use crate::engine_cell::EngineCell;
use crate::feeds::ShardFeeds;
use crate::group::GroupCell;
use crate::host::HostLink;
use crate::proposals::InternalProposals;
use crate::sequencer::command_payload;
use crate::time::ShardClock;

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
    pub(crate) clock: &'a ShardClock,
    pub(crate) admission: &'a MemoryAdmission,
    pub(crate) feeds: &'a ShardFeeds,
}

/// A key that a search has found.
struct FoundKey<'k> {
    db: u16,
    name: &'k [u8],
    sizes: Sizes,
    /// Its shard under the rules of the search.
    owner: ShardId,
}

impl FoundKey<'_> {
    /// The size of each of the copies that its receiver makes.
    fn transfer_bytes(&self) -> u64 {
        self.sizes.stored().max(self.sizes.piece) as u64
    }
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
        let report = topology.shard(self.cluster.view.shard_id()).map(|shard| &shard.colocation);
        is_current(self.engine, self.cluster)
            && report.is_none_or(|report| report.version >= topology.colocation().version)
    }

    /// Takes the next step. Returns `None` if the one after it has to wait.
    async fn advance(&self) -> Option<()> {
        // The shard's rules are known only after the log has been applied.
        self.group.get().renew_lease().await.ok()?;
        let topology = self.cluster.view.topology();
        let installed = self.engine.metadata().colocation().clone();
        let is_installed = installed == *topology.colocation();
        // Keys that are about to leave need not be relocated.
        if !is_installed || installed.moving().is_none() {
            self.relocate().await?;
        }
        let change = if is_installed {
            let shard = self.cluster.view.shard_id();
            let slot_count: usize =
                topology.slots_of(shard).iter().map(|range| range.slot_count() as usize).sum();
            let mut report = ColocationReport { version: installed.version, ..Default::default() };
            match &installed.pending {
                Some(scope) if installed.moving().is_some() => {
                    self.await_earlier_commands().await?;
                    tracing::info!(%scope, "moving the keys of a colocation rule");
                    self.send_keys(scope, &installed).await?;
                    self.relocate().await?;
                }
                // The keys of a shard with all slots cannot change their shard.
                Some(scope) if slot_count < SLOT_COUNT => {
                    self.await_earlier_commands().await?;
                    let survey = self.survey(scope).await?;
                    report.has_keys = !survey.keys.is_empty();
                    report.survey = Some(survey);
                }
                _ => {}
            }
            if installed.pending.is_some() {
                self.hand_over_feeds().await?;
            }
            Change::FollowColocation { shard, report }
        } else if !installed.is_newer_than(topology.colocation()) {
            // The rules determine the slot, and thus the lock, of a key.
            let _lock = ShardLock::acquire(self.clients, self.cluster.peers.next_seed()).await?;
            let record = topology.colocation().to_string();
            return self.propose(&[b"quoris.colocation", record.as_bytes()]).await;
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

    /// Any shard may be the next to change a key of the scope, even one that no longer exists.
    async fn hand_over_feeds(&self) -> Option<()> {
        let (topology, own) = (self.cluster.view.topology(), self.cluster.view.shard_id());
        let owners = topology.shards().iter().filter(|it| !topology.slots_of(it.id).is_empty());
        for shard in owners.filter(|shard| shard.id != own) {
            self.feeds.hand_over(shard.id).await.then_some(())?;
        }
        Some(())
    }

    /// Commits an entry after all commands that have been dispatched.
    async fn propose(&self, command: &[&[u8]]) -> Option<()> {
        let payload = if command.is_empty() { Bytes::new() } else { command_payload(command) };
        self.clients.get().close_batch();
        self.proposals.commit(payload).await.then_some(())
    }

    /// Completes the relocation, if there is one.
    async fn relocate(&self) -> Option<()> {
        let next_step = || self.engine.metadata().relocation_step(RELOCATION_STEP_KEYS);
        while let Some(end) = next_step() {
            self.propose(&[b"quoris.relocate", end.to_string().as_bytes()]).await?;
        }
        Some(())
    }

    /// Commands that were dispatched before the scope was blocked can still change its keys, or
    /// block. The second entry follows the last attempts of those that have blocked.
    async fn await_earlier_commands(&self) -> Option<()> {
        self.propose(&[]).await?;
        self.host.get().on_ownership_change();
        self.propose(&[]).await
    }

    /// Measures the keys in `scope`. Returns `None` unless this node leads.
    pub(crate) async fn survey(&self, scope: &Scope) -> Option<Survey> {
        let mut rules = self.cluster.view.topology().colocation().clone();
        rules.rules.retain(|rule| rule.scope != *scope);
        let (term, mut cursor) = (self.group.leader_term()?, SearchCursor::default());
        let mut keys = BTreeMap::<_, KeyTotals>::new();
        let reports_disk = self.cluster.view.topology().cluster_version() >= SAFE_DEFAULTS;
        let mut count = |key: FoundKey<'_>| {
            keys.entry(key.owner).or_default().add(KeyTotals {
                count: 1,
                bytes: key.sizes.loaded as u64,
                encoded_bytes: reports_disk.then_some(key.sizes.encoded as u64),
                largest_bytes: key.transfer_bytes(),
            });
        };
        while !self.search(scope, &rules, term, &mut cursor, &mut count).await? {}
        let MemoryAdmission { accountant, eviction, .. } = self.admission;
        let maxmemory = self.host.get().memory_limit().map_or(u64::MAX, |limit| limit.bytes);
        let free_bytes =
            maxmemory.saturating_sub(eviction.used_bytes()).min(accountant.write_bytes_max());
        let key_bytes_max = accountant.request_bytes_max().min(BYTES_MAX) as u64;
        Some(Survey {
            keys,
            free_bytes,
            free_disk_bytes: reports_disk.then(|| accountant.disk_bytes()),
            key_bytes_max: key_bytes_max.min(accountant.entry_bytes_max()),
        })
    }

    /// Runs one step of a search. Returns whether that has completed it, or `None` if `term` has
    /// ended.
    async fn search(
        &self,
        scope: &Scope,
        rules: &Colocation,
        term: Term,
        cursor: &mut SearchCursor,
        mut visit: impl FnMut(FoundKey<'_>),
    ) -> Option<bool> {
        yield_now().await;
        let engine = self.committed_engine(term).await?;
        let (topology, own) = (self.cluster.view.topology(), self.cluster.view.shard_id());
        Some(self.steps.run(&SEARCH, |work| {
            engine.keyspace().search(scope, cursor, work, &mut |db, name, sizes| {
                let owner = topology.shard_of(rules.slot_of(db, name)).map_or(own, |it| it.id);
                visit(FoundKey { db, name, sizes, owner });
            })
        }))
    }

    /// Returns `None` if `term` has ended.
    async fn committed_engine(&self, term: Term) -> Option<Ref<'_, Engine>> {
        let engine = self.engine.borrow_committed().await;
        (self.group.leader_term() == Some(term) && self.engine.has_valid_state()).then_some(engine)
    }
}
