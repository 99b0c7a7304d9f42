//! Brings the slot states of a shard with `persistence none` back in line with the topology.
//!
//! A shard that resumes after a quorum has restarted may have forgotten migrations: it can serve a
//! slot that has left, or refuse one that has arrived. The topology is durable, so it decides. Before
//! the resuming leader serves clients, it cancels the shard's undecided jobs, whose transfers may be
//! incomplete, and corrects the slots that are in no job. If it loses its leadership first, its
//! successor does so. Every later leader corrects the rest once their jobs have settled.

use quoris_engine::{Engine, Slot, SlotSet, SlotState};
use quoris_topology::migration::{Phase, Step};
use quoris_topology::recovery::protocol::SlotAction;
use quoris_topology::{JobId, Migration, ShardId, Topology};
use tokio::time::sleep;

use super::recovery::transitions;
use super::{Migrations, RECHECK_INTERVAL};

impl Migrations {
    /// Runs until dropped.
    pub(crate) async fn reconcile_slots(&self) {
        let group = self.access.group.get();
        if !group.is_in_memory() {
            return;
        }
        let (mut raft_state, mut topology) = (group.watch(), self.access.cluster.view.changes());
        loop {
            topology.mark_unchanged();
            let is_leader = raft_state.borrow_and_update().is_ready_leader;
            let is_done = !is_leader || self.reconcile_once(group.is_resuming()).await.is_some();
            tokio::select! {
                changed = raft_state.changed() => if changed.is_err() { return },
                changed = topology.changed() => if changed.is_err() { return },
                () = sleep(RECHECK_INTERVAL), if !is_done => {}
            }
        }
    }

    /// Returns `None` if it has to be repeated.
    async fn reconcile_once(&self, is_resuming: bool) -> Option<()> {
        let (access, cluster) = (&self.access, &self.access.cluster);
        let (group, shard) = (access.group.get(), cluster.view.shard_id());
        let term = group.leader_term()?;
        let plan = || {
            let engine =
                access.engine.try_borrow().ok().filter(|_| access.engine.has_valid_state())?;
            Some(corrections(&engine, &cluster.view.topology(), shard, is_resuming))
        };
        access.engine.committed().await;
        // A disaster recovery changes the slots itself, and needs a shard that serves.
        if !cluster.membership.is_recovery_pending() && (is_resuming || !plan()?.is_empty()) {
            let deadline = &cluster.proposer.quorum_deadline();
            cluster.proposer.catch_up(deadline).await.then_some(())?;
            let topology = cluster.view.topology();
            let mut undecided = jobs_of(&topology, shard).filter(|job| !job.is_decided());
            if let Some(job) = undecided.next().filter(|_| is_resuming) {
                let reason = "a quorum of one of its shards has restarted without persistence";
                let cancel = Step::Cancel { reason: reason.to_owned() };
                let change = cluster.migrations.migration_step(job.id, cancel);
                // The next round checks the result.
                let _ = cluster.proposer.propose(&change).await;
                return None;
            }
            access.engine.committed().await;
            let payload = plan().filter(|_| group.leader_term() == Some(term))?;
            if !payload.is_empty() {
                tracing::warn!("correcting the shard's slots to match the topology");
                access.proposals.commit(payload.into()).await.then_some(())?;
            }
            if is_resuming {
                self.sender.feeds.report_loss().await.then_some(())?;
            }
        }
        if is_resuming {
            group.finish_resume(term);
            self.holds.retry_parked();
        }
        Some(())
    }
}

/// The jobs in which `shard` may still change the state of slots.
fn jobs_of(topology: &Topology, shard: ShardId) -> impl Iterator<Item = &Migration> {
    topology.migrations().iter().filter(move |job| {
        job.from == shard && !job.source_settled || job.to == shard && !job.target_settled
    })
}

/// Encodes the transitions that make the slots outside of jobs match `topology`. With `is_resuming`,
/// it also drops the empty slots of other shards, so that a later leader with a stale topology does
/// not serve them, and records the arrival of empty slots whose migration the shard has forgotten, so
/// that a disaster recovery does not report their keys as missing.
fn corrections(engine: &Engine, topology: &Topology, shard: ShardId, is_resuming: bool) -> Vec<u8> {
    let keyspace = engine.keyspace();
    let databases = (0..keyspace.database_count()).map(|db| keyspace.database(db));
    let databases: Vec<_> = databases.filter(|database| !database.is_empty()).collect();
    let in_jobs: SlotSet = jobs_of(topology, shard).flat_map(Migration::slots).collect();
    let moved = topology.finished_migrations().iter().chain(topology.migrations());
    let moved = moved.filter(|job| is_resuming && job.to == shard && job.phase == Phase::Moved);
    let received: SlotSet = moved.flat_map(Migration::slots).collect();
    let (mut to_reset, mut to_drop) = (SlotSet::default(), SlotSet::default());
    for slot in Slot::all() {
        // The keys of a slot without an owner stay, as they do in a shard with persistence.
        let Some(owner) = topology.shard_of(slot) else { continue };
        let has_keys = || databases.iter().any(|database| database.slot_len(slot) > 0);
        let was_used = || keyspace.slots().attempt(slot).is_some() || has_keys();
        match (owner.id == shard, keyspace.slots().state(slot)) {
            (true, _) if received.contains(slot) && !was_used() => _ = to_reset.insert(slot),
            _ if in_jobs.contains(slot) => {}
            (true, SlotState::Served) | (false, SlotState::Dropped) => {}
            (true, _) => _ = to_reset.insert(slot),
            (false, _) if keyspace.colocation().moving().is_some() && has_keys() => {}
            (false, _) if is_resuming || was_used() => _ = to_drop.insert(slot),
            (false, _) => {}
        }
    }
    let job = JobId::for_recovery(topology.fence().generation);
    let actions = [(SlotAction::Reset, to_reset), (SlotAction::Drop, to_drop)];
    let actions = actions.iter().filter(|(_, slots)| !slots.is_empty());
    actions.flat_map(|(action, slots)| transitions(engine, job, *action, slots)).collect()
}
