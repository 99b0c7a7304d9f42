//! The order in which pending entries are claimed: released entries first, then by oldest delivery
//! time.
//!
//! Sorting a large pending entries list on every claim would be slow. A group therefore builds this
//! index on first use and maintains it afterwards; other groups pay one word. The index is derived
//! state, so snapshots and clones omit it.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::{Group, Stream, StreamId};

/// The sort key of a pending entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Turn {
    /// Released, at this position in release order.
    Released(u64),
    /// Delivered at this time, in milliseconds since the Unix epoch.
    Delivered(i64),
}

/// The pending entries in claim order, if the index has been built.
#[derive(Debug, Default)]
#[allow(clippy::box_collection, reason = "an absent set takes one word instead of three")]
pub(super) struct Turns(Option<Box<BTreeSet<(Turn, StreamId)>>>);

impl Clone for Turns {
    fn clone(&self) -> Self {
        Turns::default()
    }
}

impl FromIterator<(Turn, StreamId)> for Turns {
    fn from_iter<I: IntoIterator<Item = (Turn, StreamId)>>(all: I) -> Self {
        Turns(Some(Box::new(all.into_iter().collect())))
    }
}

impl Turns {
    #[inline]
    pub fn are_kept(&self) -> bool {
        self.0.is_some()
    }

    pub fn insert(&mut self, turn: Turn, id: StreamId) {
        if let Some(all) = &mut self.0 {
            all.insert((turn, id));
        }
    }

    pub fn remove(&mut self, turn: Turn, id: StreamId) {
        if let Some(all) = &mut self.0 {
            all.remove(&(turn, id));
        }
    }

    pub fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |all| all.len())
    }

    /// Iterates over the entries last delivered at or before `latest_ms`.
    fn until(&self, latest_ms: i64) -> impl Iterator<Item = (Turn, StreamId)> {
        // Released entries count as delivered at time 0.
        let first = if latest_ms < 0 { Turn::Delivered(i64::MIN) } else { Turn::Released(0) };
        let all = self.0.iter().flat_map(move |all| all.range((first, StreamId::MIN)..));
        all.copied().take_while(move |(turn, _)| *turn <= Turn::Delivered(latest_ms))
    }
}

impl Stream {
    /// Returns up to `limit` pending entries last delivered at or before `latest_ms`, in claim
    /// order. Entries deleted from the stream are skipped and dropped from the index.
    pub fn claimable(&mut self, group: &[u8], latest_ms: i64, most: usize) -> Vec<StreamId> {
        let Some(mut turns) = self.group_mut(group).map(Group::take_turns) else {
            return Vec::new();
        };
        let (mut found, mut gone) = (Vec::new(), Vec::new());
        for (turn, id) in turns.until(latest_ms) {
            if found.len() == most {
                break;
            }
            if self.contains(id) {
                found.push(id);
            } else if id <= self.last_id {
                gone.push((turn, id));
            }
        }
        gone.into_iter().for_each(|(turn, id)| turns.remove(turn, id));
        self.group_mut(group).expect("the group exists").keep_turns(turns);
        found
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::StreamLimits;
    use super::*;
    use crate::settings::Settings;
    use crate::types::packed::Element;

    const CONSUMERS: [&[u8]; 3] = [b"a", b"b", b"c"];

    fn id(ms: u64) -> StreamId {
        StreamId::new(ms, 0)
    }

    fn filled(entries: u64) -> Stream {
        let mut stream = Stream::default();
        let pair = (Element::of(b"f"), Element::of(b"v"));
        for ms in 1..=entries {
            let limits = StreamLimits::new(&Settings::default());
            stream.push(id(ms), [pair].into_iter(), 2, limits);
        }
        stream.add_group(b"g", Group::new(StreamId::MIN, None));
        stream
    }

    fn group(stream: &mut Stream) -> &mut Group {
        stream.group_mut(b"g").expect("it was added")
    }

    #[test]
    fn what_was_given_back_comes_first_and_what_is_gone_never_again() {
        let mut stream = filled(5);
        group(&mut stream).add_consumer(b"a", 0);
        for (ms, at_ms) in [(1, 30), (2, 10), (3, 20), (4, 20), (5, 40)] {
            group(&mut stream).deliver(id(ms), b"a", at_ms, 1);
        }
        assert_eq!(stream.claimable(b"g", 30, 9), [id(2), id(3), id(4), id(1)]);
        group(&mut stream).release(id(5), 1);
        group(&mut stream).release(id(3), 1);
        assert_eq!(stream.claimable(b"g", 10, 9), [id(5), id(3), id(2)]);
        assert!(stream.claimable(b"g", -1, 9).is_empty());
        assert!(stream.remove(id(5)) && stream.remove(id(2)));
        assert_eq!(stream.claimable(b"g", 10, 1), [id(3)]);
        let turns = &group(&mut stream).take_turns();
        assert_eq!(turns.len(), 4, "a deleted entry is dropped from the index once seen");
        assert!(stream.claimable(b"none", 10, 1).is_empty());
    }

    proptest! {
        /// A clone has no index and rebuilds it, which gives the reference order.
        #[test]
        fn the_order_that_is_kept_is_that_of_all_pending_entries(
            steps in prop::collection::vec((0..9, 1..12_u64, 0..3_usize, 0..50_i64), 1..80)
        ) {
            let mut stream = filled(10);
            for (step, ms, consumer, at_ms) in steps {
                let (id, name) = (id(ms), CONSUMERS[consumer]);
                group(&mut stream).add_consumer(name, 0);
                match step {
                    0..3 => group(&mut stream).deliver(id, name, at_ms, 1),
                    3 => group(&mut stream).release(id, 1),
                    4 => _ = group(&mut stream).acknowledge(id),
                    5 => _ = group(&mut stream).remove_consumer(name),
                    6 => _ = stream.remove(id),
                    7 if stream.is_empty() => stream.set_last_id(id),
                    _ => {
                        let group = group(&mut stream);
                        let owned = group.consumer(name).and_then(|it| it.pending().first());
                        if let Some(id) = owned.copied() {
                            group.deliver_again(id, at_ms);
                        }
                    }
                }
                let expected = stream.clone().claimable(b"g", at_ms, 4);
                prop_assert_eq!(stream.claimable(b"g", at_ms, 4), expected);
            }
        }
    }
}
