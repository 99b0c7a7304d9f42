//! Selects which unauthenticated connection to close when a listener is full.
//!
//! The victim is the oldest connection of the source address that has the most. A flood therefore
//! displaces its own connections first, and a new connection is never refused because of one.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};

/// Connections in arrival order, grouped by source address. Every operation is O(log n).
#[derive(Debug)]
pub struct EvictionQueue<T> {
    next_id: u64,
    entries: BTreeMap<u64, (IpAddr, T)>,
    by_source: BTreeMap<IpAddr, BTreeSet<u64>>,
    /// For each source: its number of connections and the ID of its oldest one.
    ranking: BTreeSet<(usize, Reverse<u64>)>,
}

impl<T> Default for EvictionQueue<T> {
    fn default() -> Self {
        Self {
            next_id: 0,
            entries: BTreeMap::new(),
            by_source: BTreeMap::new(),
            ranking: BTreeSet::new(),
        }
    }
}

impl<T> EvictionQueue<T> {
    /// Adds a connection from `peer` and returns its ID. IDs increase and are never reused.
    pub fn insert(&mut self, peer: IpAddr, value: T) -> u64 {
        self.next_id += 1;
        let (id, source) = (self.next_id, source_of(peer));
        self.entries.insert(id, (source, value));
        self.update_source(source, |ids| ids.insert(id));
        id
    }

    /// Removes a connection. Returns `None` if it was removed before.
    pub fn remove(&mut self, id: u64) -> Option<T> {
        let (source, value) = self.entries.remove(&id)?;
        self.update_source(source, |ids| ids.remove(&id));
        Some(value)
    }

    /// The ID of the connection to close, if there are more than `limit`.
    pub fn victim(&self, limit: usize) -> Option<u64> {
        let (_, Reverse(id)) = self.ranking.last()?;
        (self.entries.len() > limit).then_some(*id)
    }

    pub(super) fn oldest(&self) -> Option<(u64, &T)> {
        self.entries.first_key_value().map(|(id, (_, value))| (*id, value))
    }

    pub(super) fn get_mut(&mut self, id: u64) -> Option<&mut T> {
        self.entries.get_mut(&id).map(|(_, value)| value)
    }

    fn update_source(&mut self, source: IpAddr, change: impl FnOnce(&mut BTreeSet<u64>) -> bool) {
        let rank = |ids: &BTreeSet<u64>| ids.first().map(|oldest| (ids.len(), Reverse(*oldest)));
        let mut ids = self.by_source.remove(&source).unwrap_or_default();
        if let Some(old_rank) = rank(&ids) {
            self.ranking.remove(&old_rank);
        }
        change(&mut ids);
        if let Some(new_rank) = rank(&ids) {
            self.ranking.insert(new_rank);
            self.by_source.insert(source, ids);
        }
    }
}

/// An IPv6 host usually controls a whole /64 prefix, so the prefix counts as one source.
fn source_of(peer: IpAddr) -> IpAddr {
    match peer.to_canonical() {
        IpAddr::V6(address) => Ipv6Addr::from_bits(address.to_bits() & (u128::MAX << 64)).into(),
        address @ IpAddr::V4(_) => address,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_busiest_source_is_evicted_first_and_oldest_first() {
        let mut queue = EvictionQueue::default();
        for peer in ["10.0.0.1", "fd00::1", "10.0.0.2", "fd00::2", "fd00::3"] {
            queue.insert(peer.parse().expect("a valid address"), peer);
        }
        assert_eq!(queue.victim(5), None);
        let evicted = std::iter::from_fn(|| queue.remove(queue.victim(0)?));
        assert_eq!(
            evicted.collect::<Vec<_>>(),
            ["fd00::1", "fd00::2", "10.0.0.1", "10.0.0.2", "fd00::3"]
        );
        assert!(queue.by_source.is_empty() && queue.ranking.is_empty());
    }
}
