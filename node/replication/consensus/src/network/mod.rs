//! openraft's network implementation, on top of the cluster bus.

mod append_stream;
pub(crate) mod chunking;
mod cutoff;
pub(crate) mod followers;
mod pacer;
pub(crate) mod round_trip;
pub(crate) mod snapshot;

use std::future::{Future, poll_fn};
use std::io;
use std::pin::{Pin, pin};
use std::sync::Mutex;
use std::task::Poll;

use futures::future::BoxFuture;
use futures::stream::{self, BoxStream, Stream, StreamExt};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{Backoff, RPCOption};
use openraft::raft::{
    AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult,
    TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{EmptyNode, OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use quoris_bus::{Channel, Peers, TrafficClass};
use quoris_env::Offload;
use quoris_proto::raft as wire;
use quoris_proto::raft::raft_client::RaftClient;
use quoris_types::{LogIndex, RaftId, Term};
use tonic::Status;

pub(crate) use self::append_stream::AckRecorder;
use self::append_stream::AppendStream;
pub(crate) use self::cutoff::ReplicationCutoff;
use self::pacer::Pacer;
use crate::integrity::LeaderViewSource;
use crate::log::LogBounds;
use crate::snapshot::store::SnapshotData;
use crate::snapshot::stream::Isolation;
use crate::timeline::{EntryTimeline, Stage};
use crate::types::codec;
use crate::types::{TypeConfig, Vote};

pub(crate) type Snapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotData>;
type RpcError = RPCError<TypeConfig>;
type AppendResult = Result<StreamAppendResult<TypeConfig>, RpcError>;

/// Creates a [`Network`] for each openraft task that communicates with a member.
#[derive(Clone)]
pub(crate) struct NetworkFactory {
    /// A route from this node.
    pub(crate) route: wire::Route,
    pub(crate) peers: Peers,
    pub(crate) acks: AckRecorder,
    /// Where snapshot files are read.
    pub(crate) offload: Offload,
    /// See [`ReplicationLimits::message_bytes`](quoris_env::ReplicationLimits::message_bytes).
    pub(crate) message_bytes: usize,
    pub(crate) log_bounds: LogBounds,
    pub(crate) timeline: EntryTimeline,
    pub(crate) cutoff: ReplicationCutoff,
    pub(crate) views: LeaderViewSource,
}

impl NetworkFactory {
    /// The summary of this leader's log with which it opens a stream, so that `follower` can detect
    /// lost entries. `None` once this node has been deposed, because its log may have changed
    /// since. A resuming node always sends one, because its entries may still be accepted.
    fn leader_view(&self, vote: &Vote, follower: RaftId) -> Option<wire::LeaderView> {
        let term = Term(vote.leader_id.term);
        (self.acks.lease.leader_term() == Some(term) || self.views.resume_state.is_resuming())
            .then(|| self.views.view(term, follower))
    }
}

impl RaftNetworkFactory<TypeConfig> for NetworkFactory {
    type Network = Network;

    async fn new_client(&mut self, target: RaftId, _node: &EmptyNode) -> Network {
        let route = wire::Route { to: target, ..self.route.clone() };
        Network {
            route,
            factory: self.clone(),
            stream: Mutex::new(None),
            class: TrafficClass::Entries,
        }
    }

    async fn new_heartbeat_client(&mut self, target: RaftId, node: &EmptyNode) -> Network {
        Network { class: TrafficClass::Control, ..self.new_client(target, node).await }
    }
}

/// One openraft task's client for one member.
pub(crate) struct Network {
    route: wire::Route,
    factory: NetworkFactory,
    /// Never locked. The mutex only makes the network `Sync`, which openraft requires and a pending
    /// call is not.
    stream: Mutex<Option<AppendStream>>,
    /// The traffic class of `stream`.
    class: TrafficClass,
}

impl Network {
    fn client(&self, class: TrafficClass) -> Result<RaftClient<Channel>, RpcError> {
        self.factory.peers.raft_client(self.route.to, class).map_err(unreachable)
    }

    /// Returns the append stream, opening a new one if necessary.
    fn open_stream(&mut self) -> Result<&mut AppendStream, RpcError> {
        if self.stream().is_none() {
            let (client, acks) = (self.client(self.class)?, self.factory.acks.clone());
            let opened =
                AppendStream::open(client, self.route.to, acks, self.factory.message_bytes);
            *self.stream() = Some(opened);
        }
        Ok(self.stream().as_mut().expect("the stream was opened above"))
    }

    fn stream(&mut self) -> &mut Option<AppendStream> {
        self.stream.get_mut().expect("the mutex is never locked, so it is not poisoned")
    }

    fn encode_vote_request(&self, request: &VoteRequest<TypeConfig>) -> wire::VoteRequest {
        wire::VoteRequest {
            route: Some(self.route.clone()),
            vote: Some(codec::vote_to_wire(&request.vote)),
            last: request.last_log_id.map(codec::log_id_to_wire),
            leadership_transfer: request.leadership_transfer,
        }
    }
}

fn unreachable<E: std::error::Error + 'static>(error: E) -> RpcError {
    RPCError::Unreachable(Unreachable::new(&error))
}

fn status_to_rpc_error(status: &Status) -> RpcError {
    let reason = format!("{:?}: {}", status.code(), status.message());
    RPCError::Unreachable(Unreachable::from_string(reason))
}

fn decode_vote_reply(reply: wire::VoteReply) -> Result<VoteResponse<TypeConfig>, RpcError> {
    let vote = codec::vote_from_wire(reply.vote).map_err(unreachable)?;
    Ok(VoteResponse::new(vote, reply.last.map(codec::log_id_from_wire), reply.granted))
}

/// One `stream_append` call from openraft, served by the long-lived append stream.
struct AppendSession<'a, S> {
    network: &'a mut Network,
    /// The requests from openraft. `None` once they have ended.
    input: Option<S>,
    /// Decides when to take the next request, so that commit indexes are sent along with entries.
    pacer: Pacer,
    /// The first index that the follower is not known to have. `None` before the first request.
    next_index: Option<LogIndex>,
}

enum SessionEvent {
    /// The entries that the follower needs next are about to be purged.
    CutOff,
    /// `None` for a reply to a probe or to an earlier session, which only frees capacity.
    Reply(Option<Result<StreamAppendResult<TypeConfig>, Status>>),
    Request(Option<AppendEntriesRequest<TypeConfig>>),
}

impl<S> AppendSession<'_, S>
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + Unpin + 'static,
{
    async fn next_result(mut self) -> Option<(AppendResult, Self)> {
        let result = self.send_until_reply().await?;
        if let Ok(Ok(matched)) = &result {
            let matched = matched.map(|last| LogIndex(last.index));
            if let Some(index) = matched {
                self.network
                    .factory
                    .timeline
                    .record(Stage::Replicated(self.network.route.to), index);
                self.record_match(index);
            }
            self.next_index = Some(LogIndex::after(matched));
        } else {
            // The follower closes the stream after a rejection too. That ends this session.
            *self.network.stream() = None;
        }
        Some((result.map_err(|status| status_to_rpc_error(&status)), self))
    }

    /// Tells the pacer whether the quorum needed this follower for new entries through `index`.
    fn record_match(&mut self, index: LogIndex) {
        let Network { factory, route, class, .. } = &*self.network;
        if *class == TrafficClass::Entries && self.next_index <= Some(index) {
            let followers = &factory.acks.followers;
            self.pacer.set_urgent(followers.record_match(route.to, index));
            self.pacer.set_learner_network_time(followers.learner_network_time(route.to));
        }
    }

    /// Sends requests until a reply arrives. Returns `None` once all requests have been answered.
    async fn send_until_reply(&mut self) -> Option<Result<StreamAppendResult<TypeConfig>, Status>> {
        let Network { stream: stream_slot, route, factory, class, .. } = &mut *self.network;
        let append_stream = stream_slot
            .get_mut()
            .expect("the mutex is never locked, so it is not poisoned")
            .as_mut()?;
        loop {
            if self.input.is_none() && !append_stream.awaits_reply() {
                return None;
            }
            // Heartbeats do not read the log, so the cutoff does not apply.
            let needed_index = self.next_index.filter(|_| *class == TrafficClass::Entries);
            let cut_off = pin!(factory.cutoff.wait_until_cut_off(needed_index));
            match next_event(cut_off, append_stream, self.input.as_mut(), &mut self.pacer).await {
                SessionEvent::CutOff => {
                    let reason = "the follower is lagging and blocks log purging";
                    return Some(Err(Status::aborted(reason)));
                }
                SessionEvent::Reply(Some(reply)) => return Some(reply),
                SessionEvent::Reply(None) => {}
                SessionEvent::Request(Some(request)) => {
                    let next = request.prev_log_id.map_or(0, |log_id| log_id.index + 1);
                    if *class == TrafficClass::Entries
                        && factory.log_bounds.is_purged(LogIndex(next))
                    {
                        return Some(Err(Status::aborted(
                            "the entries that the follower needs have been purged",
                        )));
                    }
                    self.pacer.on_sent(&request);
                    self.next_index.get_or_insert(LogIndex(next));
                    let vote = request.vote;
                    let view = || factory.leader_view(&vote, route.to);
                    let is_finished = factory.views.is_resume_finished();
                    if let Err(status) = append_stream.send(request, is_finished, route, view) {
                        return Some(Err(status));
                    }
                    if append_stream.is_catching_up() {
                        // Reading a whole window from the segments without yielding would delay
                        // clients.
                        tokio::task::yield_now().await;
                    }
                }
                SessionEvent::Request(None) => self.input = None,
            }
        }
    }
}

/// Waits for the cutoff, a reply or, if the stream has capacity, a request, in that order of
/// priority.
async fn next_event<S>(
    mut cut_off: Pin<&mut impl Future<Output = ()>>,
    append_stream: &mut AppendStream,
    mut input: Option<&mut S>,
    pacer: &mut Pacer,
) -> SessionEvent
where
    S: Stream<Item = AppendEntriesRequest<TypeConfig>> + Unpin,
{
    let (has_capacity, is_busy) = (append_stream.has_capacity(), append_stream.awaits_reply());
    let mut reply = pin!(append_stream.next_reply());
    let event = poll_fn(|cx| {
        if cut_off.as_mut().poll(cx).is_ready() {
            return Poll::Ready(SessionEvent::CutOff);
        }
        if let Poll::Ready(reply) = reply.as_mut().poll(cx) {
            return Poll::Ready(SessionEvent::Reply(reply.transpose()));
        }
        if let Some(input) = &mut input
            && has_capacity
            && pacer.should_poll(cx, is_busy)
        {
            match input.poll_next_unpin(cx) {
                Poll::Ready(request) => return Poll::Ready(SessionEvent::Request(request)),
                Poll::Pending => pacer.on_pending(),
            }
        }
        Poll::Pending
    });
    event.await
}

impl RaftNetworkV2<TypeConfig> for Network {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<TypeConfig>,
        option: RPCOption,
    ) -> Result<AppendEntriesResponse<TypeConfig>, RpcError> {
        let input = Box::pin(stream::once(async { request }));
        let mut replies = self.stream_append(input, option).await?;
        match replies.next().await {
            Some(reply) => Ok(reply?.into()),
            None => Err(RPCError::Unreachable(Unreachable::from_string("no reply"))),
        }
    }

    fn stream_append<S>(
        &mut self,
        input: S,
        _option: RPCOption,
    ) -> BoxFuture<'_, Result<BoxStream<'_, AppendResult>, RpcError>>
    where
        S: Stream<Item = AppendEntriesRequest<TypeConfig>> + OptionalSend + Unpin + 'static,
    {
        Box::pin(async move {
            if self.class == TrafficClass::Control
                && self.factory.acks.skips_heartbeat(self.route.to)
            {
                return Ok(stream::empty().boxed());
            }
            match self.open_stream() {
                Ok(append_stream) => append_stream.begin_session(),
                // openraft backs off only while it is polled for a request, so take one before
                // failing.
                Err(error) => return Ok(input.take(1).map(move |_| Err(error.clone())).boxed()),
            }
            let pacer = Pacer::new(self.factory.log_bounds.clone());
            let session =
                AppendSession { network: self, input: Some(input), pacer, next_index: None };
            Ok(stream::unfold(session, AppendSession::next_result).boxed())
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let message = self.encode_vote_request(&request);
        let reply = self.client(TrafficClass::Control)?.vote(message).await;
        decode_vote_reply(reply.map_err(|status| status_to_rpc_error(&status))?.into_inner())
    }

    async fn pre_vote(
        &mut self,
        request: VoteRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<VoteResponse<TypeConfig>, RpcError> {
        let message = self.encode_vote_request(&request);
        let reply = self.client(TrafficClass::Control)?.pre_vote(message).await;
        decode_vote_reply(reply.map_err(|status| status_to_rpc_error(&status))?.into_inner())
    }

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: Snapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, StreamingError<TypeConfig>> {
        let mut client = self.client(TrafficClass::Snapshots)?;
        let build_header = |snapshot: &Snapshot| {
            let header = snapshot::build_header(self.route.clone(), Some(&vote), snapshot)?;
            Ok(wire::SnapshotHeader {
                view: self.factory.leader_view(&vote, self.route.to),
                ..header
            })
        };
        let mut header = build_header(&snapshot).map_err(unreachable::<io::Error>)?;
        let NetworkFactory { offload, message_bytes, .. } = self.factory;
        let send = async {
            // This also keeps an unreachable follower from causing a serialization.
            header.offset = client.find_snapshot(header.clone()).await?.into_inner().received;
            let SnapshotData::OnDemand(source, _) = &snapshot.snapshot else {
                let data = snapshot.snapshot.clone();
                let chunks = snapshot::chunk_stream(header, data, offload, message_bytes);
                return client.install_snapshot(chunks).await;
            };
            let outgoing = source.begin(Isolation::Appended).await?;
            let begun =
                Snapshot { meta: outgoing.meta.clone(), snapshot: snapshot.snapshot.clone() };
            let chunks = snapshot::outgoing_stream(build_header(&begun)?, outgoing, message_bytes);
            client.install_snapshot(chunks).await
        };
        let reply = tokio::select! {
            reply = send => reply,
            closed = cancel => return Err(StreamingError::Closed(closed)),
        };
        let reply = reply.map_err(|status| status_to_rpc_error(&status))?.into_inner();
        let vote = codec::vote_from_wire(reply.vote).map_err(unreachable)?;
        Ok(SnapshotResponse::new(vote))
    }

    async fn transfer_leader(
        &mut self,
        request: TransferLeaderRequest<TypeConfig>,
        _option: RPCOption,
    ) -> Result<TransferLeaderResponse<TypeConfig>, RpcError> {
        // However the transfer was started, this request releases the followers from their leases.
        self.factory.acks.lease.revoke();
        let message = wire::TransferLeaderRequest {
            route: Some(self.route.clone()),
            from_leader: Some(codec::vote_to_wire(request.from_leader())),
            to_node: *request.to_node_id(),
            last: request.last_log_id().copied().map(codec::log_id_to_wire),
        };
        let reply = self.client(TrafficClass::Control)?.transfer_leader(message).await;
        let reply = reply.map_err(|status| status_to_rpc_error(&status))?.into_inner();
        if reply.accepted {
            return Ok(Ok(()));
        }
        Err(RPCError::Unreachable(Unreachable::from_string(reply.reason)))
    }

    fn backoff(&self) -> Option<Backoff> {
        let mut backoff = self.factory.peers.retry_backoff();
        Some(Backoff::new(std::iter::repeat_with(move || backoff.next_delay())))
    }
}
