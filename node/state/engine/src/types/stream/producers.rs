//! Deduplication state for idempotent producers (`XADD … IDMP`).
//!
//! A producer tags each entry with an idempotency ID (IID), which is stored with the entry's stream
//! ID. An IID is retained for a configured duration after the time in that stream ID, and only
//! while it is among the producer's most recent IIDs.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::vec::Vec;

use triomphe::Arc;

use super::StreamId;
use crate::types::{CowMap, CowSet};

/// Default retention of an IID, in seconds.
const DEFAULT_DURATION_S: u64 = 100;
/// Default number of IIDs retained per producer.
const DEFAULT_IIDS_MAX: usize = 100;
/// Maximum number of idle producers removed per append.
const IDLE_REMOVALS_MAX: usize = 2;

/// The idempotent producers of a stream.
#[derive(Clone, Debug, PartialEq)]
pub struct Producers {
    duration_s: u64,
    iids_max: usize,
    by_name: CowMap<Arc<[u8]>, Arc<Producer>>,
    /// Each producer's newest entry, for finding idle producers.
    newest: CowSet<(StreamId, Arc<[u8]>)>,
    /// The sum of [`name_bytes`] over the producers and their IIDs.
    name_bytes: usize,
    /// Total number of IIDs ever recorded.
    pub added: u64,
    /// Total number of duplicates rejected.
    pub duplicates: u64,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Producer {
    /// The stream ID of each retained IID.
    entries: BTreeMap<Box<[u8]>, StreamId>,
    /// The IIDs, oldest first.
    order: VecDeque<Box<[u8]>>,
    newest: StreamId,
}

impl Producer {
    fn iid_bytes(&self) -> usize {
        self.order.iter().map(|iid| name_bytes(iid)).sum()
    }
}

/// The memory of a producer's name or of an IID, each of which is in two collections.
fn name_bytes(name: &[u8]) -> usize {
    2 * (name.len() + size_of::<(Box<[u8]>, StreamId)>()) + size_of::<Box<[u8]>>()
}

impl Default for Producers {
    fn default() -> Self {
        Producers {
            duration_s: DEFAULT_DURATION_S,
            iids_max: DEFAULT_IIDS_MAX,
            by_name: CowMap::default(),
            newest: CowSet::default(),
            name_bytes: 0,
            added: 0,
            duplicates: 0,
        }
    }
}

impl Producers {
    /// Returns the retention of an IID, in seconds.
    pub fn duration_s(&self) -> u64 {
        self.duration_s
    }

    /// Returns the number of IIDs retained per producer.
    pub fn iids_max(&self) -> usize {
        self.iids_max
    }

    /// Sets the retention limits. Changing them discards all recorded IIDs.
    pub fn configure(&mut self, duration_s: u64, iids_max: usize) {
        if (duration_s, iids_max) != (self.duration_s, self.iids_max) {
            (self.by_name, self.newest) = (CowMap::default(), CowSet::default());
            self.name_bytes = 0;
            (self.duration_s, self.iids_max) = (duration_s, iids_max);
        }
    }

    /// Returns the ID of the entry that `producer` added under `iid`, if it is still retained.
    pub fn find(&self, producer: &[u8], iid: &[u8], now_ms: u64) -> Option<StreamId> {
        let id = *self.by_name.get(producer)?.entries.get(iid)?;
        self.is_retained(id, now_ms).then_some(id)
    }

    /// Records the ID of an entry that `producer` added under `iid`.
    pub fn record(&mut self, producer: &[u8], iid: &[u8], id: StreamId, now_ms: u64) {
        self.remove_idle_producers(now_ms);
        self.added = self.added.wrapping_add(1);
        self.insert(producer, iid, id);
        let history = Arc::make_mut(self.by_name.get_mut(producer).expect("it was just inserted"));
        let oldest_ms = now_ms.saturating_sub(self.duration_s * 1000);
        while let Some(oldest) = history.order.front()
            && (history.order.len() > self.iids_max || history.entries[oldest].ms <= oldest_ms)
        {
            self.name_bytes -= name_bytes(oldest);
            history.entries.remove(oldest);
            history.order.pop_front();
        }
        if history.order.is_empty() {
            let newest = history.newest;
            self.remove(producer);
            self.newest.remove(&(newest, producer.into()));
        }
    }

    /// Appends an IID to its producer's history.
    fn insert(&mut self, producer: &[u8], iid: &[u8], id: StreamId) {
        if !self.by_name.contains_key(producer) {
            self.name_bytes += name_bytes(producer);
            self.by_name.insert(producer.into(), Arc::default());
        }
        let history = Arc::make_mut(self.by_name.get_mut(producer).expect("the producer exists"));
        if history.entries.insert(iid.into(), id).is_some() {
            // The IID had expired but was not removed yet.
            history.order.retain(|other| **other != *iid);
        } else {
            self.name_bytes += name_bytes(iid);
        }
        history.order.push_back(iid.into());
        let previous = history.newest;
        history.newest = previous.max(id);
        if previous != history.newest {
            self.newest.remove(&(previous, producer.into()));
        }
        self.newest.insert((history.newest, producer.into()));
    }

    /// Restores a producer's history, oldest first. Returns false without changes if the producer
    /// exists or an IID repeats.
    pub(crate) fn restore(&mut self, name: &[u8], entries: Vec<(Box<[u8]>, StreamId)>) -> bool {
        let newest = entries.iter().map(|(_, id)| *id).max();
        let order = entries.iter().map(|(iid, _)| iid.clone()).collect::<VecDeque<_>>();
        let Some(newest) = newest else { return !self.by_name.contains_key(name) };
        let producer = Producer { entries: entries.into_iter().collect(), order, newest };
        if producer.entries.len() != producer.order.len() || self.by_name.contains_key(name) {
            return false;
        }
        self.name_bytes += name_bytes(name) + producer.iid_bytes();
        self.by_name.insert(name.into(), Arc::new(producer));
        self.newest.insert((newest, name.into()))
    }

    /// Removes a few producers whose IIDs have all expired.
    fn remove_idle_producers(&mut self, now_ms: u64) {
        for _ in 0..IDLE_REMOVALS_MAX {
            let idle = self.newest.first().filter(|(id, _)| !self.is_retained(*id, now_ms));
            let Some(idle) = idle.cloned() else { return };
            self.newest.remove(&idle);
            self.remove(&idle.1);
        }
    }

    fn remove(&mut self, name: &[u8]) {
        if let Some(producer) = self.by_name.remove(name) {
            self.name_bytes -= name_bytes(name) + producer.iid_bytes();
        }
    }

    fn is_retained(&self, id: StreamId, now_ms: u64) -> bool {
        id.ms.saturating_add(self.duration_s * 1000) > now_ms
    }

    /// Returns the number of producers and of IIDs that are still retained.
    pub fn counts(&self, now_ms: u64) -> (usize, usize) {
        let iids = |producer: &Arc<Producer>| {
            producer.entries.values().filter(|id| self.is_retained(**id, now_ms)).count()
        };
        let sizes = self.by_name.values().map(iids).filter(|iids| *iids > 0);
        sizes.fold((0, 0), |(producers, total), iids| (producers + 1, total + iids))
    }

    /// The producers by name, each with its entries, the oldest first.
    pub fn iter(
        &self,
    ) -> impl ExactSizeIterator<Item = (&[u8], impl ExactSizeIterator<Item = (&[u8], StreamId)>)>
    {
        self.by_name.iter().map(|(name, producer)| {
            let entries = producer.order.iter().map(|iid| (&**iid, producer.entries[iid]));
            (&**name, entries)
        })
    }

    pub(super) fn memory_bytes(&self) -> usize {
        size_of::<Producers>() + 2 * self.by_name.len() * size_of::<Producer>() + self.name_bytes
    }

    pub(super) fn allocation_count(&self) -> usize {
        1 + self.by_name.values().map(|producer| 2 + 2 * producer.order.len()).sum::<usize>()
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;

    fn id(ms: u64) -> StreamId {
        StreamId::new(ms, 0)
    }

    #[test]
    fn iids_are_limited_by_age_and_count() {
        let mut producers = Producers::default();
        producers.configure(10, 2);
        producers.record(b"p", b"a", id(1000), 1000);
        assert_eq!(producers.find(b"p", b"a", 10_999), Some(id(1000)));
        assert_eq!(producers.find(b"p", b"a", 11_000), None);
        assert_eq!(producers.find(b"q", b"a", 1000), None);
        producers.record(b"p", b"b", id(2000), 2000);
        producers.record(b"p", b"c", id(3000), 3000);
        assert_eq!(producers.find(b"p", b"a", 3000), None, "the oldest IID was evicted");
        assert_eq!(producers.find(b"p", b"b", 3000), Some(id(2000)));
        assert_eq!((producers.counts(3000), producers.counts(12_500)), ((1, 2), (1, 1)));
        producers.configure(10, 2);
        assert_eq!(producers.counts(3000), (1, 2), "an unchanged configuration keeps the IIDs");
        producers.configure(10, 3);
        assert_eq!((producers.counts(3000), producers.added), ((0, 0), 3));
    }

    #[test]
    fn idle_producers_are_removed() {
        let mut producers = Producers::default();
        for number in 0..50_u64 {
            let ms = 1000 + number;
            producers.record(format!("p{number}").as_bytes(), b"a", id(ms), ms);
        }
        for number in 0..50_u64 {
            let ms = 1_000_000 + number;
            producers.record(b"new", &number.to_le_bytes(), id(ms), ms);
        }
        assert_eq!((producers.iter().len(), producers.newest.len()), (1, 1));
    }

    #[test]
    fn already_expired_entry_is_not_retained() {
        let mut producers = Producers::default();
        producers.record(b"p", b"a", id(1), 10_000_000);
        assert_eq!((producers.iter().len(), producers.newest.len()), (0, 0));
        assert_eq!(producers.added, 1);
    }
}
