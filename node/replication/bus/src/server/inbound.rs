//! Closes incoming connections that their node has abandoned.
//!
//! A node that loses power or is partitioned does not close its connections, and their streams keep
//! holding resources here: subscriptions, blocked clients or a snapshot transfer. Each node uses
//! one connection per traffic class, so a new one replaces the previous one. The failure detector
//! closes those of a node that does not return. Control connections hold nothing and are not
//! tracked.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, Weak};
use std::time::Duration;

use quoris_types::RaftId;
use tokio::time::Instant;
use tonic::codegen::http::{HeaderMap, HeaderValue};
use tonic::metadata::MetadataMap;

use crate::tls::CloseSignal;

/// Its value is `<node>/<class>`, both decimal.
const CALLER_HEADER: &str = "quoris-caller";

/// The node that has opened a connection, and the number of the connection's traffic class.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct CallerId {
    pub(crate) node: RaftId,
    pub(crate) class: u8,
}

impl CallerId {
    pub(crate) fn add_to(self, headers: &mut HeaderMap) {
        let value = HeaderValue::try_from(format!("{}/{}", self.node, self.class));
        headers.insert(CALLER_HEADER, value.expect("the value is ASCII"));
    }

    pub(super) fn from_metadata(metadata: &MetadataMap) -> Option<Self> {
        let (node, class) = metadata.get(CALLER_HEADER)?.to_str().ok()?.split_once('/')?;
        Some(Self { node: node.parse().ok()?, class: class.parse().ok()? })
    }
}

struct Inbound {
    connection: Weak<CloseSignal>,
    /// When its latest call began.
    called_at: Instant,
}

/// The latest connection of each caller. All clones share them.
#[derive(Clone, Default)]
pub(crate) struct InboundConnections(Arc<Mutex<BTreeMap<CallerId, Inbound>>>);

impl InboundConnections {
    /// Records the connection of an authenticated call, and closes the one that it replaces.
    pub(super) fn register(&self, caller: CallerId, connection: &Arc<CloseSignal>) {
        let inbound = Inbound { connection: Arc::downgrade(connection), called_at: Instant::now() };
        let previous = self.connections().insert(caller, inbound);
        if let Some(previous) = previous.and_then(|it| it.connection.upgrade())
            && !Arc::ptr_eq(&previous, connection)
        {
            previous.close();
        }
    }

    pub(crate) fn close(&self, node: RaftId, silence: Duration) {
        let callers = CallerId { node, class: 0 }..=CallerId { node, class: u8::MAX };
        let is_silent = |_: &CallerId, it: &mut Inbound| it.called_at.elapsed() >= silence;
        for (_, inbound) in self.connections().extract_if(callers, is_silent) {
            inbound.connection.upgrade().inspect(|connection| connection.close());
        }
    }

    fn connections(&self) -> MutexGuard<'_, BTreeMap<CallerId, Inbound>> {
        self.0.lock().expect("the mutex is not poisoned")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connection_is_closed_when_it_is_replaced_or_its_node_fails() {
        let (inbound, connections) =
            (InboundConnections::default(), [(); 4].map(|()| Arc::<CloseSignal>::default()));
        for (index, node, class) in [(0, 1, 1), (1, 1, 2), (1, 1, 2), (2, 2, 1), (3, 1, 1)] {
            let mut headers = HeaderMap::new();
            CallerId { node, class }.add_to(&mut headers);
            let caller = CallerId::from_metadata(&MetadataMap::from_headers(headers)).unwrap();
            inbound.register(caller, &connections[index]);
        }
        let closed = || connections.each_ref().map(|connection| connection.is_closed());
        assert_eq!(closed(), [true, false, false, false]);
        inbound.close(1, Duration::from_hours(1));
        assert_eq!(closed(), [true, false, false, false], "the node has called recently");
        inbound.close(1, Duration::ZERO);
        assert_eq!(closed(), [true, true, false, true]);
    }
}
