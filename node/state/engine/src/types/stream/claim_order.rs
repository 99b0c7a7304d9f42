//! The order in which pending entries are claimed: released entries (those that `XNACK` left
//! without an owner) first, then by oldest delivery time.
//!
//! Sorting a large pending entries list on every claim would be slow. A group therefore builds this
//! index on first use and maintains it afterwards. The index is derived state, so snapshots omit
//! it.

use alloc::vec::Vec;

use super::{Group, Stream, StreamId};
use crate::types::CowSet;

/// The sort key of a pending entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum ClaimKey {
    /// Released, at this position in release order.
    Released(u64),
    /// Delivered at this time, in milliseconds since the Unix epoch.
    Delivered(i64),
}

/// The pending entries in claim order, if the index has been built.
#[derive(Clone, Debug, Default)]
pub(super) struct ClaimOrder(Option<CowSet<(ClaimKey, StreamId)>>);

impl FromIterator<(ClaimKey, StreamId)> for ClaimOrder {
    fn from_iter<I: IntoIterator<Item = (ClaimKey, StreamId)>>(entries: I) -> Self {
        ClaimOrder(Some(entries.into_iter().collect()))
    }
}

impl ClaimOrder {
    #[inline]
    pub fn is_built(&self) -> bool {
        self.0.is_some()
    }

    pub fn insert(&mut self, key: ClaimKey, id: StreamId) {
        if let Some(index) = &mut self.0 {
            index.insert((key, id));
        }
    }

    pub fn remove(&mut self, key: ClaimKey, id: StreamId) {
        if let Some(index) = &mut self.0 {
            index.remove(&(key, id));
        }
    }

    pub fn len(&self) -> usize {
        self.0.as_ref().map_or(0, CowSet::len)
    }

    /// Iterates over the entries last delivered at or before `latest_ms`.
    fn until(&self, latest_ms: i64) -> impl Iterator<Item = (ClaimKey, StreamId)> {
        // Released entries count as delivered at time 0.
        let first =
            if latest_ms < 0 { ClaimKey::Delivered(i64::MIN) } else { ClaimKey::Released(0) };
        let entries = self.0.iter().flat_map(move |index| index.range((first, StreamId::MIN)..));
        entries.copied().take_while(move |(key, _)| *key <= ClaimKey::Delivered(latest_ms))
    }
}

impl Stream {
    /// Whether [`Stream::claimable`] may return an entry. There are no false negatives.
    pub fn may_have_claimable(&self, group: &[u8], latest_ms: i64) -> bool {
        const SEARCHED_MAX: usize = 1024;
        let Some(group) = self.group(group) else { return false };
        if group.claim_order().is_built() {
            let mut idle = group.claim_order().until(latest_ms).enumerate();
            return idle.any(|(index, (_, id))| index == SEARCHED_MAX || self.contains(id));
        }
        group.pending().iter().enumerate().any(|(index, (id, it))| {
            index == SEARCHED_MAX || it.delivered_at_ms <= latest_ms && self.contains(*id)
        })
    }

    /// Returns up to `limit` pending entries last delivered at or before `latest_ms`, in claim
    /// order. Entries deleted from the stream are skipped and dropped from the index.
    pub fn claimable(&mut self, group: &[u8], latest_ms: i64, limit: usize) -> Vec<StreamId> {
        let Some(mut order) = self.group_mut(group).map(Group::take_claim_order) else {
            return Vec::new();
        };
        let (mut found, mut deleted) = (Vec::new(), Vec::new());
        for (key, id) in order.until(latest_ms) {
            if found.len() == limit {
                break;
            }
            if self.contains(id) {
                found.push(id);
            } else if id <= self.last_id {
                deleted.push((key, id));
            }
        }
        deleted.into_iter().for_each(|(key, id)| order.remove(key, id));
        self.group_mut(group).expect("the group exists").set_claim_order(order);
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

    fn stream_with_entries(entries: u64) -> Stream {
        let mut stream = Stream::default();
        let pair = (Element::from_bytes(b"f"), Element::from_bytes(b"v"));
        for ms in 1..=entries {
            let limits = StreamLimits::new(&Settings::default());
            stream.push(id(ms), [pair].into_iter(), 2, limits);
        }
        stream.add_group(b"g", Group::new(StreamId::MIN, None));
        stream
    }

    fn group(stream: &mut Stream) -> &mut Group {
        stream.group_mut(b"g").expect("the group was added")
    }

    #[test]
    fn released_entries_come_first_and_deleted_ones_are_skipped() {
        let mut stream = stream_with_entries(5);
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
        let order = &group(&mut stream).take_claim_order();
        assert_eq!(order.len(), 4, "a deleted entry is dropped from the index once seen");
        assert!(stream.claimable(b"none", 10, 1).is_empty());
    }

    proptest! {
        #[test]
        fn maintained_order_matches_rebuilt_order(
            steps in prop::collection::vec((0..9, 1..12_u64, 0..3_usize, 0..50_i64), 1..80)
        ) {
            let mut stream = stream_with_entries(10);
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
                let mut rebuilt = stream.clone();
                rebuilt.reset_claim_orders();
                let expected = rebuilt.claimable(b"g", at_ms, 4);
                prop_assert_eq!(stream.claimable(b"g", at_ms, 4), expected);
            }
        }
    }
}
