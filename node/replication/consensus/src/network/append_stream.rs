//! A long-lived, pipelined append stream to one follower.
//!
//! openraft replicates in *sessions*: it passes a stream of requests, expects a stream of replies,
//! and may drop both at any time, even after every heartbeat. Opening a gRPC call per session would
//! cost a round trip each time, so the call outlives the session. The follower sends exactly one
//! reply per request, in order, and replies that belong to an earlier session are not passed to
//! openraft.
//!
//! A new leader finds the end of a follower's log by binary search, and openraft fills each of those
//! requests with entries. The stream omits the entries that the follower has already committed.

use std::collections::VecDeque;
use std::pin::Pin;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::BoxFuture;
use openraft::raft::{AppendEntriesRequest, StreamAppendError, StreamAppendResult};
use prost::Message;
use quoris_bus::{Channel, Timing};
use quoris_proto::raft as wire;
use quoris_proto::raft::raft_client::RaftClient;
use quoris_types::{RaftId, Term};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status, Streaming};

use super::chunking;
use crate::leadership::clock::{ClockSample, FollowerClocks, NodeClock};
use crate::leadership::lease::{Grant, Lease};
use crate::log::budget::DiskBudget;
use crate::network::followers::Followers;
use crate::network::round_trip::RoundTrip;
use crate::types::TypeConfig;
use crate::types::codec::{self, MalformedMessage};

/// Maximum number of requests in flight.
const WINDOW_REQUESTS: usize = 64;
/// Bytes in flight after which no further request is sent. One request may exceed it by its own
/// size. Entries that are in flight but no longer in the log cache count toward `maxmemory`.
const WINDOW_BYTES: usize = 4 << 20;
/// More bytes in flight than is usual for a follower that is in sync.
const CATCH_UP_BYTES: usize = 512 << 10;

/// A stream of appends to one follower.
pub(super) struct AppendStream {
    requests: mpsc::Sender<wire::AppendRequest>,
    replies: Replies,
    in_flight: VecDeque<InFlight>,
    in_flight_bytes: usize,
    /// Maximum bytes sent until the follower has replied. Streams to a stalled or stopped follower
    /// are opened repeatedly, and each keeps its requests until the connection closes.
    initial_window_bytes: usize,
    has_replied: bool,
    /// The follower has committed the entries below this index.
    committed_entries: u64,
    /// The request that exceeds the initial window. It counts as in flight, and is sent after the
    /// first reply.
    deferred: Option<wire::AppendRequest>,
    /// Number of the current session.
    session: u64,
    follower: RaftId,
    acks: AckRecorder,
}

/// Records the lease, the wall clock, the backlog and the disk space that a follower states in its replies.
#[derive(Clone)]
pub(crate) struct AckRecorder {
    pub(crate) lease: Lease,
    pub(crate) timing: Timing,
    pub(crate) clock: NodeClock,
    pub(crate) follower_clocks: FollowerClocks,
    pub(crate) followers: Followers,
    pub(crate) budget: DiskBudget,
}

impl AckRecorder {
    fn record(&self, follower: RaftId, request: &InFlight, reply: &wire::AppendReply) {
        let InFlight { term, sent_at, has_entries, .. } = *request;
        if let Some(wire::append_reply::Result::Matched(_)) = reply.result {
            let timeout = Duration::from_millis(reply.lease_ms.into());
            self.lease.record_grant(Grant { follower, term, sent_at, timeout }, &self.timing);
        }
        let wire::AppendReply { unix_ms, has_apply_backlog, .. } = *reply;
        let received_at = self.clock.boot_time();
        debug_assert!(sent_at <= received_at, "the boot clock, which times leases, went backward");
        self.follower_clocks.record(follower, ClockSample { unix_ms, sent_at, received_at });
        let ack_delay = Duration::from_micros(reply.ack_delay_us);
        let round_trip = RoundTrip { sent_at, received_at, ack_delay, has_entries };
        self.followers.record_reply(follower, round_trip, has_apply_backlog);
        self.budget.on_report(follower, reply.disk);
    }

    /// Whether `member` is a learner that has replied too recently to need a heartbeat.
    pub(super) fn skips_heartbeat(&self, member: RaftId) -> bool {
        let is_recent = |at| self.clock.boot_time() < at + self.timing.learner_heartbeat();
        self.followers.learner_replied_at(member).is_some_and(is_recent)
    }
}

/// The reply stream, which may not be open yet: the follower sends the response headers only after
/// it has received the first request.
enum Replies {
    Pending(BoxFuture<'static, Result<Response<Streaming<wire::AppendReply>>, Status>>),
    Open(Pin<Box<Streaming<wire::AppendReply>>>),
}

/// A request that has not been answered yet.
struct InFlight {
    session: u64,
    bytes: usize,
    term: Term,
    /// The leader's boot time when it sent the request.
    sent_at: Duration,
    has_entries: bool,
    /// The request only obtains the first reply, and is unknown to openraft.
    is_probe: bool,
}

impl AppendStream {
    pub(super) fn open(
        mut client: RaftClient<Channel>,
        follower: RaftId,
        acks: AckRecorder,
        message_bytes: usize,
    ) -> Self {
        let (requests, outbound) = mpsc::channel(WINDOW_REQUESTS);
        let outbound = ReceiverStream::new(outbound)
            .flat_map(move |request| chunking::split(request, message_bytes));
        let call = async move { client.append_stream(outbound).await };
        Self {
            requests,
            replies: Replies::Pending(Box::pin(call)),
            in_flight: VecDeque::new(),
            in_flight_bytes: 0,
            initial_window_bytes: message_bytes,
            has_replied: false,
            committed_entries: 0,
            deferred: None,
            session: 0,
            follower,
            acks,
        }
    }

    /// Starts a new session. Replies to earlier requests are no longer returned.
    pub(super) fn begin_session(&mut self) {
        self.session += 1;
    }

    pub(super) fn has_capacity(&self) -> bool {
        let window_bytes = if self.has_replied { WINDOW_BYTES } else { self.initial_window_bytes };
        self.in_flight.len() < WINDOW_REQUESTS && self.in_flight_bytes < window_bytes
    }

    pub(super) fn is_catching_up(&self) -> bool {
        self.in_flight_bytes >= CATCH_UP_BYTES
    }

    /// Whether a request of this session is still unanswered.
    pub(super) fn awaits_reply(&self) -> bool {
        self.in_flight.back().is_some_and(|last| last.session == self.session)
    }

    /// Queues a request. The stream's first request also carries `route` and the result of `view`,
    /// the leader's summary of its log.
    pub(super) fn send(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        is_resume_finished: bool,
        route: &wire::Route,
        view: impl FnOnce() -> Option<wire::LeaderView>,
    ) -> Result<(), Status> {
        // Otherwise a reply, and the lease that it grants, would be matched with another request.
        assert!(self.deferred.is_none(), "no request overtakes a deferred one");
        debug_assert!(self.has_capacity(), "the window limits the requests in flight");
        let route = self.is_first_request().then(|| route.clone());
        let (term, sent_at) = (request.vote.leader_id.term, self.acks.clock.boot_time());
        let mut request = encode_request(request, route);
        request.is_resume_finished = is_resume_finished;
        if self.is_first_request() {
            request.view = view();
        }
        let bytes = request.encoded_len();
        let in_flight = InFlight {
            session: self.session,
            bytes,
            term: Term(term),
            sent_at,
            has_entries: !request.entries.is_empty(),
            is_probe: false,
        };
        if self.has_replied || self.in_flight_bytes + bytes <= self.initial_window_bytes {
            self.enqueue(request)?;
        } else {
            if self.is_first_request() {
                self.enqueue(probe_for(&mut request))?;
                self.in_flight.push_back(InFlight { bytes: 0, is_probe: true, ..in_flight });
            }
            self.deferred = Some(request);
        }
        self.in_flight.push_back(in_flight);
        self.in_flight_bytes += bytes;
        Ok(())
    }

    fn enqueue(&self, mut request: wire::AppendRequest) -> Result<(), Status> {
        omit_entries_below(&mut request, self.committed_entries);
        let result = self.requests.try_send(request);
        result.map_err(|_| Status::unavailable("the append stream has ended"))
    }

    /// Returns the next reply, or `None` if it belongs to an earlier session or accepts a probe.
    /// Cancel safe.
    pub(super) async fn next_reply(
        &mut self,
    ) -> Result<Option<StreamAppendResult<TypeConfig>>, Status> {
        let reply = self.next_wire_reply().await?;
        let request = self
            .in_flight
            .pop_front()
            .ok_or_else(|| Status::internal("received a reply without a request"))?;
        self.in_flight_bytes -= request.bytes;
        debug_assert!(self.in_flight_bytes == 0 || !self.in_flight.is_empty());
        self.has_replied = true;
        self.committed_entries = self.committed_entries.max(reply.committed_entries);
        self.acks.record(self.follower, &request, &reply);
        let result = decode_reply(reply)?;
        if let Some(deferred) = self.deferred.take().filter(|_| result.is_ok()) {
            self.enqueue(deferred)?;
        }
        if request.session == self.session && !(request.is_probe && result.is_ok()) {
            return Ok(Some(result));
        }
        // The follower closes the stream after a rejection.
        result.map(|_| None).map_err(|_| Status::aborted("an earlier append was refused"))
    }

    async fn next_wire_reply(&mut self) -> Result<wire::AppendReply, Status> {
        if let Replies::Pending(call) = &mut self.replies {
            self.replies = Replies::Open(Box::pin(call.await?.into_inner()));
        }
        let Replies::Open(replies) = &mut self.replies else {
            unreachable!("the stream was opened above");
        };
        replies.message().await?.ok_or_else(|| Status::unavailable("the append stream has ended"))
    }

    /// Whether the next request is the stream's first, which carries the route.
    fn is_first_request(&self) -> bool {
        matches!(self.replies, Replies::Pending(_)) && self.in_flight.is_empty()
    }
}

fn encode_request(
    request: AppendEntriesRequest<TypeConfig>,
    route: Option<wire::Route>,
) -> wire::AppendRequest {
    wire::AppendRequest {
        route,
        vote: Some(codec::vote_to_wire(&request.vote)),
        prev: request.prev_log_id.map(codec::log_id_to_wire),
        commit: request.leader_commit.map(codec::log_id_to_wire),
        entries: request.entries.into_iter().map(codec::entry_to_wire).collect(),
        ..Default::default()
    }
}

/// Builds a request without entries that opens the stream instead of `first`. The follower rejects
/// it exactly if it would reject `first`.
fn probe_for(first: &mut wire::AppendRequest) -> wire::AppendRequest {
    wire::AppendRequest {
        route: first.route.take(),
        view: first.view.take(),
        vote: first.vote,
        prev: first.prev,
        ..Default::default()
    }
}

/// Removes the entries below `index`. The last of them becomes `prev`, which the follower checks.
fn omit_entries_below(request: &mut wire::AppendRequest, index: u64) {
    let count = request.entries.iter().take_while(|entry| entry.index < index).count();
    if let Some(last) = request.entries.drain(..count).next_back() {
        request.prev = Some(wire::LogId { term: last.term, index: last.index });
    }
}

fn decode_reply(
    reply: wire::AppendReply,
) -> Result<StreamAppendResult<TypeConfig>, MalformedMessage> {
    use wire::append_reply::Result as Outcome;
    Ok(match reply.result.ok_or(MalformedMessage::Missing("result"))? {
        Outcome::Matched(matched) => Ok(matched.last.map(codec::log_id_from_wire)),
        Outcome::Conflict(log_id) => {
            Err(StreamAppendError::Conflict(codec::log_id_from_wire(log_id)))
        }
        Outcome::HigherVote(vote) => {
            Err(StreamAppendError::HigherVote(codec::vote_from_wire(Some(vote))?))
        }
    })
}
