//! Tracks whether any member of this shard has Redis replicas (PSYNC). The leader needs to know,
//! because the replication stream is controlled through the shard's log.

use std::cell::Cell;
use std::rc::Rc;

use tokio::time::Instant;

use super::{Cluster, pings};

#[derive(Debug, Default)]
pub(super) struct Followed {
    /// Whether this node has Redis replicas.
    pub(super) is_here: Cell<bool>,
    /// When a member of this shard last reported having Redis replicas.
    last: Cell<Option<Instant>>,
}

impl Cluster {
    /// Records whether this node has Redis replicas. Pings all peers immediately when it gains its
    /// first one.
    pub fn set_followed(self: &Rc<Self>, is_on: bool) {
        if is_on {
            self.hear_followed();
        }
        if self.followed.is_here.replace(is_on) != is_on && is_on {
            for node in self.others() {
                self.tasks.spawn(pings::ping(Rc::clone(self), node));
            }
        }
    }

    /// Records that a member of this shard has Redis replicas now.
    pub(super) fn hear_followed(&self) {
        self.followed.last.set(Some(Instant::now()));
    }

    /// Returns when a member of this shard was last known to have Redis replicas.
    pub fn last_followed(&self) -> Option<Instant> {
        self.followed.last.get()
    }
}
