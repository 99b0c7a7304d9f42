//! When the log is cut short: how much of it there is, in bytes.
//!
//! A snapshot is due when the log has grown by some multiple of the last one,
//! so that what snapshots write stays a fraction of what the log does. Some of
//! the log is kept although it is in a snapshot, at least as much as that has
//! bytes: a follower that was away for a while then needs no transfer, and one
//! that does finds the log that it needs next still there when it has taken the
//! snapshot in.
//!
//! The replicas of a shard take turns. Each begins its life with a part of the
//! way behind it, another one for each; since all apply the same log, they stay
//! apart.

use std::collections::VecDeque;

use tokio::sync::{mpsc, watch};

use crate::types::{Membership, RaftId};

/// The log grows by so many times the size of the last snapshot before the next.
const SNAPSHOT_RATIO: u64 = 2;

/// How many positions are remembered on the way to the next snapshot, at least.
const MARKS: u64 = 64;

/// What an entry costs beside its payload, roughly.
const ENTRY_BYTES: u64 = 48;

/// What is to be done about the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Due {
    Snapshot,
    /// Delete the log up to this index, once the snapshot at the other is known.
    Purge {
        upto: u64,
        snapshot: u64,
    },
}

/// How much log has been applied, and whom to tell what is due.
pub(crate) struct Growth {
    me: RaftId,
    /// Bytes applied since the start.
    applied: u64,
    /// What `applied` was when the last snapshot was asked for.
    counted_from: u64,
    sizes: watch::Receiver<Sizes>,
    /// Size of the newest snapshot.
    image: u64,
    /// A head start; none once the first snapshot was taken.
    ahead: u64,
    /// Indexes, and what `applied` was behind them.
    marks: VecDeque<(u64, u64)>,
    due: mpsc::Sender<Due>,
}

/// How long the log may become.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    /// Bytes after which a snapshot is due, or more if the last one was big.
    pub snapshot_after: u64,
    /// Bytes that stay although they are in a snapshot, or more if that is big. With 0 nothing
    /// stays.
    pub kept: u64,
}

impl Growth {
    pub(crate) fn new(me: RaftId, sizes: watch::Receiver<Sizes>, due: mpsc::Sender<Due>) -> Self {
        let marks = VecDeque::new();
        Self { me, applied: 0, counted_from: 0, sizes, image: 0, ahead: 0, marks, due }
    }

    fn limit(&self) -> u64 {
        self.sizes.borrow().snapshot_after.max(SNAPSHOT_RATIO * self.image)
    }

    /// An entry has been applied.
    pub(crate) fn add(&mut self, index: u64, payload_bytes: usize) {
        self.applied += ENTRY_BYTES + payload_bytes as u64;
        let apart = self.sizes.borrow().snapshot_after / MARKS;
        if self.marks.back().is_none_or(|(_, at)| self.applied - at >= apart) {
            self.marks.push_back((index, self.applied));
        }
        if self.applied - self.counted_from >= self.limit().saturating_sub(self.ahead) {
            self.counted_from = self.applied;
            self.ahead = 0;
            // If it has been told and has not acted yet, once is enough.
            let _ = self.due.try_send(Due::Snapshot);
        }
    }

    /// These are the members now.
    pub(crate) fn take_turns(&mut self, membership: &Membership) {
        if self.image == 0 {
            let (before, all) = membership
                .voter_ids()
                .fold((0, 0), |(before, all), id| (before + u64::from(id < self.me), all + 1));
            self.ahead = self.limit() / all.max(1) * before;
        }
    }

    /// The log up to an index is in a snapshot of so many bytes.
    pub(crate) fn saved(&mut self, index: u64, image_bytes: u64) {
        self.image = image_bytes;
        let mut upto = Some(index);
        if self.sizes.borrow().kept > 0 {
            let surplus = self.applied.saturating_sub(self.sizes.borrow().kept.max(image_bytes));
            let is_surplus = |(at, applied): &(u64, u64)| *at <= index && *applied <= surplus;
            let passed = self.marks.partition_point(is_surplus);
            upto = self.marks.drain(..passed).next_back().map(|(at, _)| at);
        }
        if let Some(upto) = upto {
            // The channel has room for everything that can be under way.
            let _ = self.due.try_send(Due::Purge { upto, snapshot: index });
        }
    }

    /// The state was replaced by that of a snapshot.
    pub(crate) fn restored(&mut self, image_bytes: u64) {
        self.image = image_bytes;
        self.counted_from = self.applied;
        self.marks.clear();
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn sizes(mebibytes: u64) -> Sizes {
        Sizes { snapshot_after: mebibytes << 20, kept: mebibytes << 20 }
    }

    fn next(due: &mut mpsc::Receiver<Due>) -> Option<Due> {
        due.try_recv().ok()
    }

    #[test]
    fn a_big_state_waits_for_more_log_and_keeps_more() {
        let (sender, mut due) = mpsc::channel(4);
        let mut growth = Growth::new(1, watch::channel(sizes(10)).1, sender);
        let entry = (1 << 20) - ENTRY_BYTES as usize;
        (1..10).for_each(|index| growth.add(index, entry));
        assert_eq!(next(&mut due), None);
        growth.add(10, entry);
        assert_eq!(next(&mut due), Some(Due::Snapshot));
        growth.saved(10, 20 << 20);
        assert_eq!(next(&mut due), None, "all of it is kept");
        (11..50).for_each(|index| growth.add(index, entry));
        assert_eq!(next(&mut due), None);
        growth.add(50, entry);
        assert_eq!(next(&mut due), Some(Due::Snapshot));
        growth.saved(50, 20 << 20);
        assert_eq!(next(&mut due), Some(Due::Purge { upto: 30, snapshot: 50 }));
    }

    #[test]
    fn replicas_take_turns() {
        let voters = BTreeSet::from([3, 5, 9]);
        let membership = Membership::new_with_defaults(vec![voters], []);
        let first = [9, 5, 3].map(|me| {
            let (sender, mut due) = mpsc::channel(4);
            let mut growth = Growth::new(me, watch::channel(sizes(9)).1, sender);
            growth.take_turns(&membership);
            let entry = (1 << 20) - ENTRY_BYTES as usize;
            (1..100).find(|index| {
                growth.add(*index, entry);
                next(&mut due).is_some()
            })
        });
        assert_eq!(first, [Some(3), Some(6), Some(9)]);
    }
}
