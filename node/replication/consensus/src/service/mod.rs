//! The Raft service of the cluster bus: routes each request to its group, decodes it and passes it
//! to openraft.

mod registry;
mod snapshot_receiver;

use std::io;
use std::sync::mpsc;
use std::time::Duration;

use futures::stream::{self, StreamExt};
use openraft::async_runtime::watch::WatchReceiver as _;
use openraft::metrics::WaitError;
use openraft::raft::{
    AppendEntriesRequest, StreamAppendError, StreamAppendResult, TransferLeaderRequest,
    VoteRequest, VoteResponse,
};
use openraft::{EntryPayload, RaftMetrics, ReadPolicy};
use quoris_bus::{RaftHandler, wait_until_true};
use quoris_proto::raft as wire;
use quoris_proto::raft::raft_server::Raft;
use quoris_types::{LogIndex, Term};
use tokio::sync::watch;
use tokio::time::Instant;
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};

pub use self::registry::Registry;
pub(crate) use self::registry::{Member, Registration};
pub(crate) use self::snapshot_receiver::SnapshotReceiver;
use crate::network::{Snapshot, chunking, snapshot};
use crate::types::codec::{self, MalformedMessage};
use crate::types::{LogId, TypeConfig, Vote, conflicts, to_position};

/// Poll interval while waiting for a snapshot that a peer has requested.
const SNAPSHOT_POLL_INTERVAL: Duration = Duration::from_secs(1);

pub struct RaftService {
    groups: Registry,
    /// Becomes true when the bus shuts down.
    closed: watch::Receiver<bool>,
}

impl RaftHandler for Registry {
    type Service = RaftService;

    fn into_service(self, closed: watch::Receiver<bool>) -> RaftService {
        RaftService { groups: self, closed }
    }
}

#[tonic::async_trait]
impl Raft for RaftService {
    type AppendStreamStream = BoxStream<wire::AppendReply>;
    type FetchSnapshotStream = BoxStream<wire::SnapshotChunk>;

    async fn append_stream(
        &self,
        request: Request<Streaming<wire::AppendRequest>>,
    ) -> Result<Response<BoxStream<wire::AppendReply>>, Status> {
        let mut inbound = request.into_inner();
        let first = inbound.message().await?;
        let mut first =
            first.ok_or_else(|| Status::invalid_argument("the append stream is empty"))?;
        let (groups, leader) = (self.groups.clone(), first.route.as_ref().map_or(0, |it| it.from));
        let member = groups.find(first.route.take())?;
        check_against_leader(&member, codec::vote_from_wire(first.vote)?, first.view.take())
            .await?;
        let incoming_entry = member.incoming_entry.clone();
        let messages = stream::once(async { Ok(first) }).chain(inbound).inspect(move |message| {
            if let Some(entry) = message.as_ref().ok().and_then(chunking::largest_announced) {
                incoming_entry.send_replace(Some(entry));
            }
        });
        let (follower, unregistered) = (member.clone(), member.unregistered.clone());
        // Holds one element per unanswered request.
        let (arrival_sender, arrivals) = mpsc::channel();
        let requests = chunking::reassemble(messages).map(move |request| {
            let now = Instant::now();
            let _ = arrival_sender.send(now);
            let request = request?;
            // A promotion fences leaders that are still running.
            groups.check_not_fenced(leader)?;
            let (is_resume_finished, applying) = (request.is_resume_finished, request.applying);
            let mut request = decode_append_request(request)?;
            codec::check_consecutive(request.prev_log_id, request.entries.iter())?;
            if let Some(resumer) = member.resumer.as_ref().filter(|_| is_resume_finished) {
                resumer.on_finished_leader(Term(request.vote.leader_id.term));
            }
            // A deposed leader must not keep the election timer from running.
            if request.vote.leader_id.term >= member.raft.metrics().borrow_watched().current_term {
                member.leader_contact.record(now);
            }
            if !request.entries.is_empty()
                && (member.integrity.store.is_backlogged(&member.disk_health)
                    || member.budget.refuses_entries(batch_bytes(&request)))
            {
                return Err(Status::resource_exhausted("earlier entries are waiting for the disk"));
            }
            if let Some(commit) = request.leader_commit {
                let has_applied = |index| member.applied.has_applied(index);
                member.apply_backlog.observe_commit(LogIndex(commit.index), now, has_applied);
            }
            member.integrity.observe_commit(request.vote, request.leader_commit);
            // openraft commits no further than the entries that it has accepted from this leader.
            request.leader_commit = request.leader_commit.or(applying.map(codec::log_id_from_wire));
            let entries = request.entries.iter().map(|entry| entry.log_id);
            check_applied_not_superseded(
                &member,
                request.vote,
                request.prev_log_id.into_iter().chain(entries),
            )?;
            Ok(request)
        });
        // An invalid request ends the stream. The leader gets no reply and opens a new stream.
        let requests = requests.scan((), |(), request| {
            let log =
                |status: &Status| tracing::debug!(error = status.message(), "append stream ended");
            std::future::ready(request.inspect_err(log).ok())
        });
        let replies = async_stream::try_stream! {
            let results = follower.scope.run(async { follower.raft.stream_append(requests) }).await;
            let committed = follower.raft.metrics().borrow_watched().local_committed;
            let mut committed_entries = committed.map_or(0, |last| last.index + 1);
            for await result in results {
                let result = result.map_err(group_stopped)?;
                let ack_delay = arrivals.try_recv().map(|at| at.elapsed()).unwrap_or_default();
                let committed_entries = std::mem::take(&mut committed_entries);
                yield encode_append_reply(&result, &follower, committed_entries, ack_delay);
            }
        };
        let replies = replies
            .take_until(wait_until_true(self.closed.clone()))
            .take_until(wait_until_true(unregistered));
        Ok(Response::new(Box::pin(replies)))
    }

    async fn vote(
        &self,
        request: Request<wire::VoteRequest>,
    ) -> Result<Response<wire::VoteReply>, Status> {
        let (member, request) = self.admit_vote_request(request.into_inner())?;
        let reply = member.scope.run(member.raft.vote(request)).await;
        Ok(Response::new(encode_vote_reply(&reply.map_err(unavailable)?)))
    }

    async fn pre_vote(
        &self,
        request: Request<wire::VoteRequest>,
    ) -> Result<Response<wire::VoteReply>, Status> {
        let (member, request) = self.admit_vote_request(request.into_inner())?;
        let (candidate, last) = (request.vote.leader_id.voted_for, request.last_log_id);
        let reply = member.scope.run(member.raft.pre_vote(request)).await.map_err(unavailable)?;
        if last < reply.last_log_id {
            member.leader_contact.record_outdated_candidate(candidate);
        }
        Ok(Response::new(encode_vote_reply(&reply)))
    }

    /// Reports how much of a snapshot has already arrived, so that the leader can resume there.
    async fn find_snapshot(
        &self,
        request: Request<wire::SnapshotHeader>,
    ) -> Result<Response<wire::FindSnapshotReply>, Status> {
        let mut header = request.into_inner();
        let member = self.groups.find(header.route.take())?;
        if let Some(fault) = member.fault.watch().borrow().as_ref() {
            return Err(group_stopped(fault));
        }
        let received = member.snapshot_receiver.received_bytes(&header).await;
        Ok(Response::new(wire::FindSnapshotReply { received }))
    }

    async fn install_snapshot(
        &self,
        request: Request<Streaming<wire::SnapshotChunk>>,
    ) -> Result<Response<wire::SnapshotReply>, Status> {
        use wire::snapshot_chunk::Part;
        let mut inbound = request.into_inner();
        let Some(wire::SnapshotChunk { part: Some(Part::Header(mut header)) }) =
            inbound.message().await?
        else {
            return Err(Status::invalid_argument("a snapshot stream must start with a header"));
        };
        let member = self.groups.find(header.route.take())?;
        let vote = codec::vote_from_wire(header.vote)?;
        check_against_leader(&member, vote, header.view.take()).await?;
        let meta = codec::snapshot_meta(&header)?;
        check_applied_not_superseded(&member, vote, meta.last_log_id.into_iter())?;
        if has_entry(&member, vote, meta.last_log_id).await? {
            let vote = Some(codec::vote_to_wire(&vote));
            return Ok(Response::new(wire::SnapshotReply { vote }));
        }
        let snapshot = if let Some(resumer) = &member.resumer {
            resumer.log.membership_store().record(&meta.last_membership).await?;
            member.integrity.expect_snapshot(vote, meta.last_log_id.map(to_position));
            member.snapshot_receiver.stream(inbound)
        } else {
            member.snapshot_receiver.receive(&header, &mut inbound).await?
        };
        let snapshot = openraft::Snapshot { meta, snapshot };
        let install = member.raft.install_full_snapshot(vote, snapshot);
        let response = member.scope.run(install).await.map_err(group_stopped)?;
        let vote = Some(codec::vote_to_wire(&response.vote));
        Ok(Response::new(wire::SnapshotReply { vote }))
    }

    async fn transfer_leader(
        &self,
        request: Request<wire::TransferLeaderRequest>,
    ) -> Result<Response<wire::TransferLeaderReply>, Status> {
        let request = request.into_inner();
        let member = self.groups.find(request.route)?;
        if request.to_node == member.me {
            refuse_if_recovering(&member)?;
        }
        let transfer = TransferLeaderRequest::new(
            codec::vote_from_wire(request.from_leader)?,
            request.to_node,
            request.last.map(codec::log_id_from_wire),
        );
        let result = member.scope.run(member.raft.handle_transfer_leader(transfer)).await;
        let reply = match result.map_err(group_stopped)? {
            Ok(()) => wire::TransferLeaderReply { accepted: true, reason: String::new() },
            Err(error) => wire::TransferLeaderReply { accepted: false, reason: error.to_string() },
        };
        Ok(Response::new(reply))
    }

    /// Sends a snapshot to a member that needs to replace its diverged state.
    async fn fetch_snapshot(
        &self,
        request: Request<wire::FetchSnapshotRequest>,
    ) -> Result<Response<BoxStream<wire::SnapshotChunk>>, Status> {
        let wire::FetchSnapshotRequest { route, index } = request.into_inner();
        let member = self.groups.find(route.clone())?;
        if member.resumer.is_some() {
            return Err(Status::failed_precondition("this group stores no snapshots"));
        }
        let newest = member.scope.run(snapshot_covering(&member, LogIndex(index))).await?;
        let header = snapshot::build_header(route.unwrap_or_default(), None, &newest);
        let header = header.map_err(|error| Status::internal(error.to_string()))?;
        let offload = member.integrity.snapshots.offload();
        let message_bytes = member.snapshot_receiver.message_bytes;
        let chunks =
            snapshot::chunk_stream(header, newest.snapshot, offload, message_bytes).map(Ok);
        Ok(Response::new(Box::pin(chunks.take_until(wait_until_true(member.unregistered)))))
    }

    async fn report(
        &self,
        request: Request<wire::Route>,
    ) -> Result<Response<wire::ReplicaReport>, Status> {
        let resumer = self.groups.find(Some(request.into_inner()))?.resumer;
        let resumer = resumer.ok_or_else(|| Status::failed_precondition("the log is on disk"))?;
        Ok(Response::new(resumer.report_to_wire()))
    }

    async fn probe_disk(
        &self,
        request: Request<wire::Route>,
    ) -> Result<Response<wire::ProbeDiskReply>, Status> {
        let member = self.groups.find(Some(request.into_inner()))?;
        if !member.election_gate.has_usable_state() || member.fault.watch().borrow().is_some() {
            return Err(unavailable("this node cannot take part in an election"));
        }
        let latency = member.disk_health.answer_probe(member.integrity.rewrite_watermark()).await;
        let latency = latency.ok_or_else(|| unavailable("the disk is slow"))?;
        Ok(Response::new(wire::ProbeDiskReply { latency_ms: latency.as_millis() as u64 }))
    }

    async fn read_index(
        &self,
        request: Request<wire::Route>,
    ) -> Result<Response<wire::LogId>, Status> {
        let Member { raft, scope, .. } = self.groups.find(Some(request.into_inner()))?;
        let confirm = async {
            let linearizer =
                raft.get_read_linearizer(ReadPolicy::ReadIndex).await.map_err(unavailable)?;
            linearizer.await_ready(&raft).await.map_err(unavailable)
        };
        let applied = scope.run(confirm).await?.applied().copied();
        let applied = applied.ok_or_else(|| unavailable("no entry has been applied"))?;
        Ok(Response::new(codec::log_id_to_wire(applied)))
    }
}

/// Compares this node's log with the leader's summary of its own (`view`), to detect entries that
/// either side has lost.
async fn check_against_leader(
    member: &Member,
    leader: Vote,
    view: Option<wire::LeaderView>,
) -> Result<(), Status> {
    if let Some(resumer) = &member.resumer
        && view.as_ref().is_some_and(|view| view.is_resuming)
    {
        resumer.on_resuming_leader(Term(leader.leader_id.term));
    }
    member.integrity.check_against_leader(leader, view).await.map_err(unavailable)
}

/// Whether this node accepts `leader` and has stored the log through `last`.
///
/// A late rejection of a heartbeat can make the leader send a snapshot that the follower does not
/// need. openraft would install it unless it is committed here, and would then count the entries
/// after it as not written.
async fn has_entry(member: &Member, leader: Vote, last: Option<LogId>) -> Result<bool, Status> {
    let request = AppendEntriesRequest {
        vote: leader,
        prev_log_id: last,
        leader_commit: None,
        entries: Vec::new(),
    };
    let reply = member.scope.run(member.raft.append_entries(request)).await;
    Ok(reply.map_err(unavailable)?.is_success())
}

fn refuse_if_recovering(member: &Member) -> Result<(), Status> {
    if member.election_gate.is_recovering() {
        return Err(Status::unavailable("this node has lost state and has not caught up yet"));
    }
    Ok(())
}

/// Stops the group if the leader's log conflicts with entries that this node has applied or will apply.
///
/// Raft rules this out unless a quorum loses entries that it has acknowledged. openraft does not
/// recheck entries that it knows to be committed, and would continue with a diverged state.
fn check_applied_not_superseded(
    member: &Member,
    leader: Vote,
    mut entries: impl Iterator<Item = LogId>,
) -> Result<(), Status> {
    let applied = {
        let metrics = member.raft.metrics();
        let metrics = metrics.borrow_watched();
        // Conflicting entries from a deposed leader are normal.
        let applied = metrics.last_applied.max(metrics.local_committed);
        applied.filter(|_| leader.leader_id.term >= metrics.current_term)
    };
    let conflict =
        applied.and_then(|applied_id| entries.find(|entry| conflicts(*entry, applied_id)));
    let Some(LogId { index, .. }) = conflict else { return Ok(()) };
    if member.resumer.is_some() {
        let reason = format_args!("the shard has resumed without this node's entry {index}");
        return Err(unavailable(member.fault.raise_resync(reason)));
    }
    let error = io::Error::other(format!(
        "this node has writes that its shard has lost, at entry {index}: a quorum lost power \
         before syncing them; run `cluster-cli repair` to resync it from the other replicas"
    ));
    Err(Status::data_loss(member.fault.raise("follow the leader", error).to_string()))
}

/// Returns this node's newest snapshot once it covers `index`, triggering a new one if necessary.
async fn snapshot_covering(member: &Member, index: LogIndex) -> Result<Snapshot, Status> {
    loop {
        let newest = member.integrity.snapshots.newest();
        let newest = newest.map_err(|error| Status::internal(error.to_string()))?;
        if let Some((meta, snapshot)) = newest
            && meta.last_log_id.is_some_and(|last| last.index >= index.0)
        {
            return Ok(Snapshot { meta, snapshot });
        }
        let raft = &member.raft;
        let wait = raft.wait(Some(SNAPSHOT_POLL_INTERVAL));
        match wait.applied_index_at_least(Some(index.0), "the index is applied").await {
            // A snapshot in progress may be too old. The next iteration then triggers another.
            Ok(_) => raft.trigger().snapshot().await.map_err(group_stopped)?,
            Err(WaitError::Timeout(..)) => continue,
            Err(WaitError::ShuttingDown) => {
                return Err(Status::unavailable("the group has stopped"));
            }
        }
        let has_snapshot = |metrics: &RaftMetrics<TypeConfig>| {
            metrics.snapshot.is_some_and(|snapshot| snapshot.index >= index.0)
        };
        // The next iteration checks the result.
        let _ = raft
            .wait(Some(SNAPSHOT_POLL_INTERVAL))
            .metrics(has_snapshot, "a snapshot covers the index")
            .await;
    }
}

impl RaftService {
    /// Decodes a vote request, or rejects it while this node is recovering from lost state or is
    /// quarantined. The quarantine follows a restart: the node must not vote until any lease that
    /// it granted has expired, except in a leadership transfer.
    fn admit_vote_request(
        &self,
        request: wire::VoteRequest,
    ) -> Result<(Member, VoteRequest<TypeConfig>), Status> {
        let member = self.groups.find(request.route)?;
        if !request.vote.is_some_and(|vote| member.election_gate.is_survivor(vote.node)) {
            refuse_if_recovering(&member)?;
        }
        if member.election_gate.is_quarantined() && !request.leadership_transfer {
            return Err(Status::unavailable(
                "this node has restarted and earlier leases may still be valid",
            ));
        }
        let mut decoded = VoteRequest::new(
            codec::vote_from_wire(request.vote)?,
            request.last.map(codec::log_id_from_wire),
        );
        decoded.leadership_transfer = request.leadership_transfer;
        Ok((member, decoded))
    }
}

fn encode_vote_reply(reply: &VoteResponse<TypeConfig>) -> wire::VoteReply {
    wire::VoteReply {
        vote: Some(codec::vote_to_wire(&reply.vote)),
        granted: reply.vote_granted,
        last: reply.last_log_id.map(codec::log_id_to_wire),
    }
}

/// The size of the commands in a request.
fn batch_bytes(request: &AppendEntriesRequest<TypeConfig>) -> u64 {
    let bytes = request.entries.iter().map(|entry| match &entry.payload {
        EntryPayload::Normal(batch) => batch.payload.len() as u64,
        EntryPayload::Blank | EntryPayload::Membership(_) => 0,
    });
    bytes.sum()
}

fn decode_append_request(
    request: wire::AppendRequest,
) -> Result<AppendEntriesRequest<TypeConfig>, Status> {
    let entries: Result<_, MalformedMessage> =
        request.entries.into_iter().map(codec::entry_from_wire).collect();
    Ok(AppendEntriesRequest {
        vote: codec::vote_from_wire(request.vote)?,
        prev_log_id: request.prev.map(codec::log_id_from_wire),
        leader_commit: request.commit.map(codec::log_id_from_wire),
        entries: entries?,
    })
}

fn encode_append_reply(
    result: &StreamAppendResult<TypeConfig>,
    member: &Member,
    committed_entries: u64,
    ack_delay: Duration,
) -> wire::AppendReply {
    use wire::append_reply::{Matched, Result as Outcome};
    let outcome = match result {
        Ok(last) => Outcome::Matched(Matched { last: last.map(codec::log_id_to_wire) }),
        Err(StreamAppendError::Conflict(log_id)) => {
            Outcome::Conflict(codec::log_id_to_wire(*log_id))
        }
        Err(StreamAppendError::HigherVote(vote)) => Outcome::HigherVote(codec::vote_to_wire(vote)),
    };
    wire::AppendReply {
        result: Some(outcome),
        lease_ms: u32::try_from(member.lease_duration.as_millis()).unwrap_or(u32::MAX),
        unix_ms: member.clock.unix_ms(),
        committed_entries,
        ack_delay_us: ack_delay.as_micros() as u64,
        disk: member.budget.report(),
        has_apply_backlog: !member.election_gate.has_usable_state()
            || member.disk_health.is_hung()
            || member.apply_backlog.exists(|index| member.applied.has_applied(index)),
    }
}

fn group_stopped(fatal: impl std::fmt::Display) -> Status {
    Status::unavailable(format!("the group has stopped: {fatal}"))
}

fn unavailable(error: impl std::fmt::Display) -> Status {
    Status::unavailable(error.to_string())
}
