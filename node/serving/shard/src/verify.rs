//! Online verification that the replicas of a shard have identical state.
//!
//! Replicas that have applied the same entry must hold exactly the same state. A bug or a memory
//! error could break that silently, and clients would read wrong values after a failover.
//! Divergence is detected and repaired as follows:
//!
//! 1. Every `verify-period` seconds, or on `CLUSTER VERIFY`, the leader proposes a marker entry.
//! 2. Each replica computes a digest of its state as of that entry, in sub-millisecond steps while
//!    it keeps serving. Digests and snapshots use the same traversal and exclude each other: a
//!    replica that is writing a snapshot skips the round, and a due snapshot waits for the digest.
//! 3. The replicas exchange digests in their pings, and each compares them
//!    ([`DigestComparison`]).
//! 4. A replica that differs from the majority has diverged, even if it is the leader. It stops
//!    serving, transfers leadership and takes no snapshots. It fetches a snapshot from a correct
//!    replica and restarts from that snapshot and its own log. It keeps its vote and log, so no
//!    acknowledged entry is lost. With `persistence none` it just restarts.
//! 5. When it is back, the leader starts another round.
//!
//! If no majority agrees, the diverged replica cannot be identified. All replicas log an error and
//! continue.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use quoris_backoff::Backoff;
use quoris_cluster::{Cluster, DigestComparison};
use quoris_consensus::GroupHandle;
use quoris_env::next_tick;
use quoris_env::{Exit, StopHandle};
use quoris_types::{LogIndex, LogPosition, RaftId};
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use crate::accountant::Accountant;
use crate::budget::{BackgroundTask, StepRunner};
use crate::engine_cell::EngineCell;
use crate::group::GroupCell;
use crate::host::HostLink;
use crate::sequencer::Sequencer;
use crate::tags::VERIFY;

/// The marker entry.
const MARKER_PAYLOAD: &[u8] = b"*1\r\n$13\r\nquoris.verify\r\n";

/// One step of computing the digest.
const DIGEST_TASK: BackgroundTask = BackgroundTask::new("state-digest", 10_000);

/// How often the digests received with pings are compared.
const COMPARE_INTERVAL: Duration = Duration::from_secs(1);

/// Pause between the steps of a digest, which has lower priority than clients.
const STEP_PAUSE: Duration = Duration::from_millis(1);

/// Minimum time between a round that found a divergence and the follow-up round after the rebuild.
const RECHECK_DELAY: Duration = Duration::from_secs(10);

/// How often a diverged node checks whether it has caught up with the fetched snapshot.
const CATCH_UP_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// State of replica verification on this node.
pub(crate) struct ReplicaVerifier {
    /// The entry being applied has requested a digest.
    is_requested: Cell<bool>,
    /// Index of the entry whose state is being digested.
    digest_index: Cell<Option<LogIndex>>,
    digest_started: Notify,
    /// A snapshot waits for the digest to be complete.
    is_expedited: Cell<bool>,
    /// When the last round began.
    last_round_at: Cell<Instant>,
    engine: Rc<EngineCell>,
    cluster: Rc<Cluster>,
    sequencer: Rc<Sequencer>,
}

impl ReplicaVerifier {
    pub(crate) fn new(
        engine: &Rc<EngineCell>,
        cluster: &Rc<Cluster>,
        sequencer: &Rc<Sequencer>,
    ) -> Self {
        ReplicaVerifier {
            is_requested: Cell::default(),
            digest_index: Cell::default(),
            digest_started: Notify::new(),
            is_expedited: Cell::default(),
            last_round_at: Cell::new(Instant::now()),
            engine: Rc::clone(engine),
            cluster: Rc::clone(cluster),
            sequencer: Rc::clone(sequencer),
        }
    }

    /// Requests a digest of the state after the current entry.
    pub(crate) fn request(&self) {
        self.is_requested.set(true);
    }

    /// Removes the pauses from the current digest, because a snapshot is waiting for it.
    pub(crate) fn expedite(&self) {
        self.is_expedited.set(true);
    }

    /// Starts a digest if the entry just applied has requested one.
    pub(crate) fn on_entry_applied(&self, position: LogPosition) {
        if !self.is_requested.take() {
            return;
        }
        self.last_round_at.set(Instant::now());
        let mut engine = self.engine.borrow_mut();
        if engine.is_writing_snapshot() || engine.is_digesting() {
            tracing::info!(
                index = position.index.0,
                "skipping verification round: a snapshot or digest is in progress"
            );
            return;
        }
        engine.begin_digest();
        self.digest_index.set(Some(position.index));
        self.digest_started.notify_one();
    }

    /// Starts a verification round. Must be called on the leader.
    pub(crate) fn begin_round(&self) {
        self.last_round_at.set(Instant::now());
        self.sequencer.propose(VERIFY, Bytes::from_static(MARKER_PAYLOAD));
    }

    /// Computes the requested digests. Runs until dropped.
    pub(crate) async fn compute_digests(&self, steps: &StepRunner, accountant: &Accountant) {
        let mut buffer = Vec::new();
        loop {
            self.digest_started.notified().await;
            self.is_expedited.set(false);
            while let Some(index) = self.digest_index.get() {
                self.step_digest(steps, accountant, index, &mut buffer);
                if self.is_expedited.get() {
                    yield_now().await;
                } else {
                    sleep(STEP_PAUSE).await;
                }
            }
            buffer = Vec::new();
        }
    }

    fn step_digest(
        &self,
        steps: &StepRunner,
        accountant: &Accountant,
        index: LogIndex,
        buffer: &mut Vec<u8>,
    ) {
        accountant.limit_step_bytes();
        // A paused script borrows the engine.
        let Ok(mut engine) = self.engine.maintenance() else { return };
        if !engine.is_digesting() {
            // The state has been replaced, or memory ran out. This replica skips the round.
            if engine.last_pass_had_oversized_element() {
                tracing::warn!(
                    index = index.0,
                    "skipped a state digest: too little free memory for a large element"
                );
            }
            return self.digest_index.set(None);
        }
        let digest = steps.run(&DIGEST_TASK, |work| {
            let digest = engine.continue_digest(buffer);
            work.charge_bytes(buffer.len());
            digest
        });
        if let Some(digest) = digest {
            self.digest_index.set(None);
            self.cluster.gossip.report_digest(index, digest);
            tracing::info!(index = index.0, digest = %format_args!("{digest:032x}"), "computed state digest");
        }
    }

    /// Starts rounds while this node is the leader, and acts on their results. Runs until dropped
    /// or a rebuild.
    pub(crate) async fn run(&self, group: &GroupCell, host: &HostLink, stop: &StopHandle) {
        let mut previous = DigestComparison::default();
        // A replica had diverged and has not been verified since.
        let mut is_unconfirmed = false;
        loop {
            next_tick(COMPARE_INTERVAL).await;
            let comparison = self.cluster.digests.compare_digests();
            if (&comparison.diverged, &comparison.undecided)
                != (&previous.diverged, &previous.undecided)
            {
                report_divergence(&self.cluster, &comparison);
            }
            if comparison.diverged.contains(&self.cluster.view.raft_id()) {
                self.prepare_rebuild(group, host, &comparison).await;
                tracing::warn!("restarting from the snapshot of another replica");
                return stop.request(Exit::Restart);
            }
            is_unconfirmed |= !comparison.diverged.is_empty();
            let elapsed = self.last_round_at.get().elapsed();
            let has_recovered = is_unconfirmed && comparison.diverged.is_empty();
            let is_due = host.get().options().verify_period.is_some_and(|period| elapsed >= period);
            let should_start = is_due || has_recovered && elapsed >= RECHECK_DELAY;
            if should_start && is_leader_with_peers(&group.get()) {
                self.begin_round();
                is_unconfirmed &= !has_recovered;
            }
            previous = comparison;
        }
    }

    /// Stops serving, and fetches a snapshot from a correct replica.
    async fn prepare_rebuild(
        &self,
        group: &GroupCell,
        host: &HostLink,
        comparison: &DigestComparison,
    ) {
        self.engine.mark_diverged();
        host.get().retry_parked();
        let group = group.get();
        if group.is_in_memory() {
            group.prepare_stop();
            // The restart discards the state, so another replica must be able to take over.
            while group.is_leader() && !group.confirm_safe_restart().await {
                sleep(CATCH_UP_POLL_INTERVAL).await;
            }
            return self.cluster.drain.transfer_all_leadership().await;
        }
        tokio::select! {
            () = avoid_leadership(&group, &comparison.matching, self.cluster.peers.retry_backoff()) => {}
            () = fetch_snapshot(&group, &comparison.matching, self.cluster.peers.background_backoff()) => {}
        }
    }
}

fn is_leader_with_peers(group: &GroupHandle) -> bool {
    let state = group.watch();
    let state = state.borrow();
    group.is_leader() && state.voters.len() + state.learners.len() > 1
}

fn report_divergence(cluster: &Cluster, comparison: &DigestComparison) {
    let DigestComparison { index, diverged, undecided, .. } = comparison;
    if !(diverged.is_empty() && undecided.is_empty()) {
        cluster.digests.record_divergence(comparison);
    }
    if !diverged.is_empty() {
        let diverged = cluster.view.format_node_ids(diverged);
        tracing::error!(index = index.0, nodes = %diverged, "replica state differs from the shard's majority; it will be rebuilt automatically");
    } else if !undecided.is_empty() {
        let undecided = cluster.view.format_node_ids(undecided);
        tracing::error!(index = index.0, nodes = %undecided, "replica states differ and no majority agrees");
    }
}

/// Transfers leadership away whenever this node has it. It can still be elected, because its log is
/// valid.
async fn avoid_leadership(group: &GroupHandle, matching_nodes: &[RaftId], mut backoff: Backoff) {
    loop {
        for node in matching_nodes {
            if group.is_leader()
                && let Err(error) = group.transfer_leader(*node).await
            {
                tracing::warn!(to = %format_args!("{node:016x}"), %error, "failed to transfer leadership");
            }
        }
        sleep(backoff.next_delay()).await;
    }
}

/// Fetches a snapshot, and waits until this node has applied its log up to the snapshot's index.
async fn fetch_snapshot(group: &GroupHandle, matching_nodes: &[RaftId], mut backoff: Backoff) {
    let applied_index =
        || group.status().applied.map_or(LogIndex::FIRST, |position| position.index);
    // The fetched snapshot is then at least as new as any that this node has or is writing.
    let min_index = applied_index();
    // Try the leader last, because it has the most load.
    let mut peers = matching_nodes.to_vec();
    peers.sort_by_key(|node| Some(*node) == group.leader());
    for node in peers.iter().cycle() {
        match group.fetch_snapshot(*node, min_index).await {
            Ok(index) => {
                while applied_index() < index {
                    sleep(CATCH_UP_POLL_INTERVAL).await;
                }
                return;
            }
            Err(error) => {
                tracing::warn!(from = %format_args!("{node:016x}"), %error, "failed to fetch a snapshot")
            }
        }
        sleep(backoff.next_delay()).await;
    }
}
