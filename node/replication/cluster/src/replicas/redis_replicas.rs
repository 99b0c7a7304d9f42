//! Tracks whether any member of this shard has Redis replicas (PSYNC). The leader needs to know,
//! because the replication stream is controlled through the shard's log.

use std::cell::Cell;

use tokio::time::Instant;

/// Whether the members of this shard have Redis replicas.
#[derive(Debug, Default)]
pub struct RedisReplicas {
    has_local: Cell<bool>,
    /// When a member of this shard last reported having Redis replicas.
    last_reported: Cell<Option<Instant>>,
}

impl RedisReplicas {
    /// Whether this node has Redis replicas.
    pub(crate) fn has_local(&self) -> bool {
        self.has_local.get()
    }

    /// Records whether this node has Redis replicas. Returns whether it has gained its first one.
    pub(crate) fn set_has_local(&self, has_replicas: bool) -> bool {
        if has_replicas {
            self.mark_redis_replicas_seen();
        }
        !self.has_local.replace(has_replicas) && has_replicas
    }

    /// Records that a member of this shard has Redis replicas now.
    pub(crate) fn mark_redis_replicas_seen(&self) {
        self.last_reported.set(Some(Instant::now()));
    }

    /// Returns when a member of this shard was last known to have Redis replicas.
    pub fn redis_replicas_last_seen(&self) -> Option<Instant> {
        self.last_reported.get()
    }
}
