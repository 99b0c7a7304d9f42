//! The current request of one client, from its arrival on the leader until its response.

use std::time::Duration;

use bytes::Bytes;
use quoris_engine::sessions::{RequestId, RequestMarker};
use quoris_proto::forwarding as wire;
use quoris_proto::forwarding::leader_message::Body;
use quoris_resp::{Protocol, split_reply};
use quoris_shard_api::error::SCRIPT_ABORTED;
use quoris_shard_api::{ForwardedRequest, Rejection};
use quoris_types::size_class;
use tokio::time::Instant;

use super::{Stream, WAITING_BYTES_MAX};
use crate::{ClientId, Link};

/// The shard state that the gateway relied on to route a request, besides the ownership of its keys.
#[derive(Default)]
pub enum Assumption {
    #[default]
    None,
    SingleShard,
    Ownership(wire::Ownership),
}

/// Represents a client of some gateway on the leader.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
pub struct Proxy {
    client: ClientId,
    request: Option<ForwardedRequest>,
    /// Its commands that have yet to be dispatched. Empty once no more of them may run.
    commands: Bytes,
    /// The memory that `commands` keeps allocated. It is 0 if the gateway is this node, because its
    /// client shares that memory.
    request_bytes: usize,
    assumption: Assumption,
    /// The version of the ACL users with which the gateway has checked it.
    acl_version: u64,
    is_reported_blocked: bool,
    has_published: bool,
    is_locked: bool,
    needs_transaction: bool,
    /// The number of its commands and transactions that the shard has rejected.
    rejected_count: usize,
    /// Invalidations that must follow its response, which may contain the stale values.
    invalidations: Vec<wire::Invalidation>,
}

impl Proxy {
    pub fn new(client: ClientId) -> Self {
        Proxy { client, ..Proxy::default() }
    }

    /// Accepts a request. Closes the stream and returns false if it is invalid.
    #[inline]
    pub fn start(&mut self, stream: &mut Stream, request: wire::Request, now: Instant) -> bool {
        assert!(stream.is_confirmed(), "a request follows the fence of its stream");
        let wire::Request { number, commands, may_block, .. } = request;
        if self.request.is_some() || u16::try_from(request.db).is_err() {
            stream.close();
            return false;
        }
        let protocol = if request.resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
        let id = RequestId { client: self.client, number };
        let marker = RequestMarker { session: stream.session, id, protocol, may_block };
        let elapsed = Duration::from_millis(request.elapsed_ms);
        self.request = Some(ForwardedRequest { marker, term: stream.term, elapsed });
        (self.commands, self.acl_version) = (commands, request.acl_version);
        self.has_published = request.awaits_delivery;
        self.assumption = match request.ownership {
            Some(ownership) => Assumption::Ownership(ownership),
            None if request.is_routed => Assumption::None,
            None => Assumption::SingleShard,
        };
        if let Link::Remote { chunk_bytes } = stream.link {
            self.request_bytes = size_class(self.commands.len());
            if (chunk_bytes / 4..=chunk_bytes).contains(&self.commands.len()) {
                // The copy frees the buffer of the frame.
                self.commands = Bytes::copy_from_slice(&self.commands);
            }
            if may_block {
                stream.pop_lease.start(now);
            }
        }
        true
    }

    /// The current request, as the shard identifies it.
    #[inline]
    pub fn request(&self) -> Option<ForwardedRequest> {
        self.request
    }

    #[inline]
    pub fn has_blocking_request(&self) -> bool {
        self.request.is_some_and(|request| request.marker.may_block)
    }

    #[inline]
    pub fn memory_usage(&self) -> usize {
        self.request_bytes
    }

    /// Takes the commands to dispatch, or returns `None` if the request has ended. `holds` checks
    /// the gateway's assumption.
    #[inline]
    pub fn take_commands(
        &mut self,
        stream: &Stream,
        holds: impl FnOnce(&Assumption) -> bool,
    ) -> Option<Bytes> {
        assert!(!stream.is_closed(), "a request could follow the fence of the next stream");
        let commands = std::mem::take(&mut self.commands);
        let is_permitted = stream.permits(self.acl_version);
        (!commands.is_empty() && is_permitted && holds(&self.assumption)).then_some(commands)
    }

    /// Sets the commands that are dispatched next.
    pub fn keep_commands(&mut self, commands: Bytes) {
        self.commands = commands;
    }

    /// Ends the request with the commands that have been dispatched.
    #[inline]
    pub fn drop_commands(&mut self) {
        (self.commands, self.request_bytes) = (Bytes::new(), 0);
    }

    /// Keeps `commands` until [`Stream::pop_waiting`] returns this client.
    pub fn wait(&mut self, stream: &mut Stream, commands: Bytes) {
        self.commands = commands;
        debug_assert!(self.request.is_some(), "only a request waits");
        stream.waiting.push_back((self.client, self.request_bytes));
        stream.waiting_bytes += self.request_bytes;
        stream.sender.set_full(stream.waiting_bytes > WAITING_BYTES_MAX);
    }

    /// Records that the request ends at a command that needs a stuck lock.
    pub fn on_stuck_lock(&mut self) {
        self.is_locked = true;
    }

    /// Records that the request ends at a unit that must run as a transaction across shards.
    pub fn on_script_withdrawn(&mut self) {
        self.needs_transaction = true;
    }

    pub fn needs_transaction(&self) -> bool {
        self.needs_transaction
    }

    /// Records that the request publishes a message through the log.
    pub fn on_publish(&mut self) {
        self.has_published = true;
    }

    /// Whether [`Proxy::on_publish`] has been called since the last call of this.
    #[inline]
    pub fn take_published(&mut self) -> bool {
        std::mem::take(&mut self.has_published)
    }

    /// Tells the gateway, once, that its command blocks. `rewritten` replaces it if it is sent again.
    pub fn on_blocked(&mut self, stream: &mut Stream, rewritten: Option<Vec<u8>>) {
        if !std::mem::replace(&mut self.is_reported_blocked, true) {
            let command = rewritten.unwrap_or_default().into();
            stream.send(self.client, Body::Blocked(wire::Blocked { command }));
        }
    }

    /// Ends the stream because a command has no result. The gateway learns the outcome from the next
    /// one. `replies` are those to the request's earlier commands.
    pub fn on_rejected(&mut self, stream: &mut Stream, rejection: Rejection, replies: &[u8]) {
        if let Rejection::Stopped(error) = rejection
            && error != SCRIPT_ABORTED
        {
            // If it were sent again, it would have to be stopped on every leader.
            let answered =
                std::iter::successors(split_reply(replies), |(_, rest)| split_reply(rest));
            let position = (answered.count() + self.rejected_count) as u64;
            let error = error.as_str().to_owned();
            stream.send(self.client, Body::Stopped(wire::Stopped { position, error }));
        }
        self.rejected_count += 1;
        stream.close();
    }

    /// Invalidates `keys`, or all keys if there are none. `has_replies` tells whether the current
    /// request has produced any.
    pub fn invalidate(&mut self, stream: &mut Stream, keys: Vec<Bytes>, has_replies: bool) {
        if has_replies {
            self.invalidations.push(wire::Invalidation { keys });
        } else {
            stream.push(self.client, Body::Invalidation(wire::Invalidation { keys }));
        }
    }

    /// Ends the request. `log_index` is that of its last write, or 0.
    #[inline]
    pub fn respond(&mut self, stream: &mut Stream, replies: Bytes, log_index: u64) {
        debug_assert!(self.request.is_some(), "a request gets one response");
        let Proxy { is_locked, needs_transaction, .. } = *self;
        let response = wire::Response { replies, log_index, is_locked, needs_transaction };
        stream.send(self.client, Body::Response(response));
        for invalidation in std::mem::replace(self, Proxy::new(self.client)).invalidations {
            stream.push(self.client, Body::Invalidation(invalidation));
        }
    }

    /// Has the gateway close the client, unless the stream has ended.
    pub fn close(&mut self, stream: &mut Stream) {
        self.drop_commands();
        stream.close_client(self.client);
    }
}
