//! Tracks whether any member of this shard has Redis replicas (PSYNC). The leader needs to know,
//! because the replication stream is controlled through the shard's log.

use std::cell::Cell;
use std::rc::Rc;

use tokio::time::Instant;

use super::{Cluster, pings};

#[derive(Debug, Default)]
pub(super) struct RedisReplicaState {
    /// Whether this node has Redis replicas.
    pub(super) has_local: Cell<bool>,
    /// When a member of this shard last reported having Redis replicas.
    last_reported: Cell<Option<Instant>>,
}

impl Cluster {
    /// Records whether this node has Redis replicas. Pings all peers immediately when it gains its
    /// first one.
    pub fn set_has_redis_replicas(self: &Rc<Self>, has_replicas: bool) {
        if has_replicas {
            self.mark_redis_replicas_seen();
        }
        if self.redis_replicas.has_local.replace(has_replicas) != has_replicas && has_replicas {
            for node in self.peer_ids() {
                self.tasks.spawn(pings::ping(Rc::clone(self), node));
            }
        }
    }

    /// Records that a member of this shard has Redis replicas now.
    pub(super) fn mark_redis_replicas_seen(&self) {
        self.redis_replicas.last_reported.set(Some(Instant::now()));
    }

    /// Returns when a member of this shard was last known to have Redis replicas.
    pub fn redis_replicas_last_seen(&self) -> Option<Instant> {
        self.redis_replicas.last_reported.get()
    }
}
