//! Cluster support for slot migration jobs: streams to the target shard, and job progress.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::io;
use std::rc::Rc;

use futures::stream::{self, Stream, StreamExt as _};
use quoris_bus::{ChunkAckStream, Peers};
use quoris_env::Clock;
use quoris_proto::migration::{
    ChunkAck, FeedReply, FeedRequest, MigrationChunk, MigrationHeader, feed_request,
};
use quoris_topology::migration::{Side, Step};
use quoris_topology::{Change, JobId, Migration, NodeId};
use serde::{Deserialize, Serialize};

use crate::topology::groups::Groups;
use crate::topology::proposals::Proposer;
use crate::topology::view::ClusterView;

/// A job's progress as reported by its source leader. Carried in pings.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MigrationProgress {
    /// The number of the transfer attempt, which increases whenever the job restarts.
    pub attempt: u32,
    /// The source has stopped serving the slots, so their clients wait for the ownership change.
    pub is_sealed: bool,
    /// The estimated number of keys to send.
    pub keys_total: u64,
    /// Keys sent so far. A key that changes is sent, and counted, again.
    pub keys_sent: u64,
    pub bytes_sent: u64,
    /// Bytes sent in the last second.
    pub bytes_per_second: u64,
    /// The error that is blocking the job; empty if there is none.
    pub last_error: String,
}

/// The progress of the slot migration jobs, and the means to advance them.
pub struct Migrations {
    view: Rc<ClusterView>,
    groups: Rc<Groups>,
    peers: Peers,
    proposer: Rc<Proposer>,
    clock: Rc<dyn Clock>,
    progress: RefCell<BTreeMap<JobId, MigrationProgress>>,
}

impl Migrations {
    pub(crate) fn new(
        view: Rc<ClusterView>,
        groups: Rc<Groups>,
        peers: Peers,
        proposer: Rc<Proposer>,
        clock: Rc<dyn Clock>,
    ) -> Self {
        Self { view, groups, peers, proposer, clock, progress: RefCell::default() }
    }

    /// Opens a stream of migration chunks to the target leader, and returns its acknowledgments.
    ///
    /// # Errors
    /// Returns an error if the peer is unreachable or rejects the stream.
    pub async fn open_migration_stream(
        &self,
        to: NodeId,
        (job, attempt): (JobId, u32),
        chunks: impl Stream<Item = MigrationChunk> + Send + 'static,
    ) -> io::Result<ChunkAckStream> {
        let (job, attempt) = (job.as_bytes().to_vec().into(), attempt.into());
        let header = MigrationHeader { job, attempt, ..self.header(to) };
        self.peers.open_migration_stream(header, chunks).await
    }

    /// Sends keys that move in a version of the colocation rules to the leader of their new shard.
    /// Returns its acknowledgment, or `None` if the connection fails.
    pub async fn send_moving_keys(
        &self,
        to: NodeId,
        colocation_version: u64,
        chunk: MigrationChunk,
    ) -> Option<ChunkAck> {
        let header = MigrationHeader { colocation_version, ..self.header(to) };
        self.peers.open_migration_stream(header, stream::iter([chunk])).await.ok()?.next().await
    }

    /// Returns `None` if the connection fails.
    pub async fn call_feed(&self, to: NodeId, action: feed_request::Action) -> Option<FeedReply> {
        let (cluster_id, to) = (self.view.cluster_id(), to.raft_id());
        self.peers.call_feed(FeedRequest { cluster_id, to, action: Some(action) }).await.ok()
    }

    fn header(&self, to: NodeId) -> MigrationHeader {
        let (cluster_id, from) = (self.view.cluster_id(), self.view.raft_id());
        MigrationHeader { cluster_id, from, to: to.raft_id(), ..MigrationHeader::default() }
    }

    /// Builds the topology change for a migration step, with the current time.
    pub fn migration_step(&self, id: JobId, step: Step) -> Change {
        Change::AdvanceMigration { id, step, at_ms: self.clock.unix_ms() }
    }

    /// Proposes, until it is recorded, that one side of a job has cleaned up.
    pub async fn settle_migration(&self, id: JobId, side: Side) {
        let is_unsettled = |job: &Migration| match side {
            Side::Source => !job.source_settled,
            Side::Target => !job.target_settled,
        };
        let should_retry = || self.view.topology().migration(id).is_some_and(is_unsettled);
        self.proposer.propose_with_retry(&Change::SettleMigration { id, side }, should_retry).await;
    }

    /// Returns a job's last known progress.
    pub fn progress_of(&self, job: JobId) -> Option<MigrationProgress> {
        self.progress.borrow().get(&job).cloned()
    }

    /// Records the progress of a job that this node runs.
    pub fn set_progress(&self, job: JobId, progress: MigrationProgress) {
        self.progress.borrow_mut().insert(job, progress);
    }

    /// Returns the progress of the jobs whose source shard this node leads.
    pub(crate) fn own_progress(&self) -> Vec<(JobId, MigrationProgress)> {
        if !self.groups.is_leader() {
            return Vec::new();
        }
        let (topology, own_shard) = (self.view.topology(), self.view.shard_id());
        let own_jobs = topology.migrations().iter().filter(|job| job.from == own_shard);
        own_jobs.filter_map(|job| Some((job.id, self.progress_of(job.id)?))).collect()
    }

    /// Merges the progress from a peer's ping and drops unknown jobs.
    pub(crate) fn merge_progress(&self, reported: Vec<(JobId, MigrationProgress)>) {
        let topology = self.view.topology();
        let mut progress_by_job = self.progress.borrow_mut();
        progress_by_job.retain(|job, _| topology.migration(*job).is_some());
        progress_by_job
            .extend(reported.into_iter().filter(|(job, _)| topology.migration(*job).is_some()));
    }
}
