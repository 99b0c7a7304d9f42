//! The state of a *proxy*: the session that represents another gateway's client on the leader.

use std::cell::{Cell, RefCell};
use std::rc::Rc;

use bytes::Bytes;
use quoris_config::KeyspaceEvents;
use quoris_proto::forwarding as wire;
use quoris_proto::forwarding::leader_message::Body;
use quoris_shard_api::ForwardedRequest;
use quoris_types::{RaftId, Term};

use super::PopLease;
use crate::outbox::Outbox;

/// A gateway's stream as the leader sees it. It is valid for one epoch and one term, and until the
/// ACL users change.
pub(crate) struct InboundStream {
    pub(crate) session: u64,
    pub(crate) epoch: u64,
    pub(crate) term: Term,
    pub(crate) acl_version: u64,
    /// The gateway's node.
    pub(crate) node: RaftId,
    /// While it has a [feed](crate::proxy::feed), the log index that was last reported on it.
    pub(crate) feed_index: Cell<Option<u64>>,
    /// The notifications that the gateway has requested.
    pub(crate) keyspace_events: Cell<KeyspaceEvents>,
    pub(crate) pop_lease: PopLease,
    /// Closing it ends the stream. No proxy of a closed stream may run or be served.
    pub(crate) outbox: Rc<Outbox<wire::LeaderMessage>>,
    /// An upper bound of the bytes in `outbox` that answer no request, and their limit.
    pub(crate) push_bytes: Cell<usize>,
    pub(crate) push_bytes_max: usize,
}

impl InboundStream {
    /// Queues a message that answers no request. The gateway cannot slow those down, so its stream
    /// ends if too many are waiting.
    pub(crate) fn push(&self, client: u64, body: Body, payload_bytes: usize) {
        let queued_bytes = self.outbox.bytes();
        let push_bytes = self.push_bytes.get().min(queued_bytes);
        if push_bytes + payload_bytes > self.push_bytes_max {
            self.outbox.close();
        }
        if !self.outbox.is_closed() {
            self.outbox.push(wire::LeaderMessage { client, body: Some(body) }, payload_bytes);
            self.push_bytes.set(push_bytes + self.outbox.bytes() - queued_bytes);
        }
    }
}

/// A condition of a request, in addition to the ownership of its keys.
#[derive(Default)]
pub(crate) enum Assumption {
    #[default]
    None,
    SingleShard,
    Ownership(wire::Ownership),
}

pub struct Proxy {
    pub(crate) stream: Rc<InboundStream>,
    /// The client's ID on its gateway.
    pub(crate) client: u64,
    /// The current request, as the shard identifies it.
    pub(crate) request: Cell<Option<ForwardedRequest>>,
    /// Its commands that have yet to be dispatched. Empty once no more of them may run.
    pub(crate) commands: Cell<Bytes>,
    /// The memory that `commands` keeps allocated. It is 0 if the gateway is this node, because its
    /// client shares that memory.
    pub(crate) request_bytes: Cell<usize>,
    /// The shard state that the gateway relied on to route the request.
    pub(crate) assumption: RefCell<Assumption>,
    /// The gateway has been told that it blocks.
    pub(crate) is_reported_blocked: Cell<bool>,
    /// The number of its commands and transactions that the shard has rejected.
    pub(crate) rejected_count: Cell<usize>,
    /// Invalidations that must follow its response, which may contain the stale values.
    pub(crate) deferred_invalidations: RefCell<Vec<wire::Invalidation>>,
}

impl Proxy {
    pub(crate) fn new(stream: Rc<InboundStream>, client: u64) -> Self {
        Proxy {
            stream,
            client,
            request: Cell::default(),
            commands: Cell::default(),
            request_bytes: Cell::default(),
            assumption: RefCell::default(),
            is_reported_blocked: Cell::default(),
            rejected_count: Cell::default(),
            deferred_invalidations: RefCell::default(),
        }
    }

    pub(crate) fn has_blocking_request(&self) -> bool {
        self.request.get().is_some_and(|request| request.marker.may_block)
    }

    /// Whether its stream is open.
    #[inline]
    pub(crate) fn is_attached(&self) -> bool {
        !self.stream.outbox.is_closed()
    }

    pub(crate) fn send(&self, body: Body, payload_bytes: usize) {
        let message = wire::LeaderMessage { client: self.client, body: Some(body) };
        self.stream.outbox.push(message, payload_bytes);
    }

    pub(crate) fn send_invalidation(&self, invalidation: wire::Invalidation) {
        let bytes = invalidation.keys.iter().map(Bytes::len).sum();
        self.stream.push(self.client, Body::Invalidation(invalidation), bytes);
    }
}
