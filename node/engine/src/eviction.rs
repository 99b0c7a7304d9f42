//! Selects keys to evict when `maxmemory` is reached.
//!
//! Exact LRU would need an ordered list of all keys, so this samples keys and evicts the best
//! candidates, as Redis does. Access times and frequencies are known only to the node that serves
//! the reads. The leader therefore selects the victims and proposes a `quoris.evict` entry, which
//! every replica applies identically.

use alloc::vec::Vec;
use core::cmp::Reverse;

use crate::engine::Engine;
use crate::inspect::memory_bytes;
use crate::keyspace::access::{frequency, idle_seconds};
use crate::keyspace::{Database, Entry, Rank, keep_last};
use crate::rng::Rng;
use crate::work::Work;

/// Number of keys sampled per round. Large enough to yield several victims.
const DRAWN: usize = 64;
/// Number of shortlisted candidates compared per victim.
const COMPARED: usize = 2;
/// With more shortlisted candidates per victim than this, all are sorted and their ranks updated.
const CROWD: usize = 4;

/// Which keys are evicted first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EvictionOrder {
    /// Least recently used.
    Idle,
    /// Least frequently used.
    Rare,
    /// Nearest expiration time.
    Expiring,
    Random,
}

/// The `maxmemory-policy` and its sample size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EvictionPolicy {
    pub order: EvictionOrder,
    /// Restricts eviction to keys with a TTL (the `volatile-*` policies).
    pub only_expiring: bool,
    /// Number of keys sampled per evicted key.
    pub drawn_for_each: usize,
}

impl EvictionPolicy {
    /// Selects the victims from a sample.
    fn choose<'a>(
        self,
        drawn: &mut Vec<(u16, &'a Entry)>,
        now_ms: u64,
        rng: &mut Rng,
    ) -> impl Iterator<Item = (u16, &'a Entry)> {
        let wanted = (drawn.len() / self.drawn_for_each.max(1)).max(1);
        let is_crowded = self.goes_by_use() && self.shortlist(drawn, wanted, now_ms, rng);
        drawn.iter().for_each(|(_, entry)| entry.prefetch());
        if self.only_expiring {
            drawn.retain(|(_, entry)| entry.expire_at_ms().is_some());
        }
        drawn.sort_by_cached_key(|(_, entry)| Reverse(self.score(entry, now_ms, rng)));
        let count = drawn.len();
        for (place, (_, entry)) in drawn.iter().enumerate().skip(wanted) {
            match self.order {
                EvictionOrder::Rare => rank_by_frequency(entry, now_ms),
                _ if is_crowded => entry.set_rank(Rank::of_place(place, count)),
                _ => {}
            }
        }
        drawn.drain(..).take(wanted)
    }

    fn goes_by_use(self) -> bool {
        matches!(self.order, EvictionOrder::Idle | EvictionOrder::Rare)
    }

    /// Narrows the sample by rank, which avoids reading the entries. Returns whether so many
    /// candidates remain that their ranks should be updated after sorting.
    fn shortlist(
        self,
        drawn: &mut Vec<(u16, &Entry)>,
        wanted: usize,
        now_ms: u64,
        rng: &mut Rng,
    ) -> bool {
        if self.order == EvictionOrder::Rare {
            // Refresh one random rank. Otherwise a key that was hot long ago would never decay.
            rank_by_frequency(drawn[rng.below(drawn.len())].1, now_ms);
            let is_last = |(_, entry): &(u16, &Entry)| entry.rank() == Rank::LAST;
            if drawn.iter().filter(|one| is_last(one)).count() < wanted {
                return true;
            }
            drawn.retain(is_last);
        } else {
            keep_last(drawn, wanted);
            if drawn.len() > wanted * CROWD {
                return true;
            }
        }
        let first = rng.below(drawn.len());
        drawn.rotate_left(first);
        drawn.truncate(wanted * COMPARED);
        false
    }

    /// Returns the eviction priority. The highest score is evicted first.
    fn score(self, entry: &Entry, now_ms: u64, rng: &mut Rng) -> u64 {
        match self.order {
            EvictionOrder::Idle => u64::from(idle_seconds(entry.access(), now_ms)),
            EvictionOrder::Rare => u64::from(u8::MAX - frequency(entry.access(), now_ms)),
            EvictionOrder::Expiring => u64::MAX - entry.expire_at_ms().unwrap_or(u64::MAX),
            EvictionOrder::Random => rng.next_u64(),
        }
    }
}

fn rank_by_frequency(entry: &Entry, now_ms: u64) {
    entry.set_rank(Rank::of_frequency(frequency(entry.access(), now_ms)));
}

/// The keys selected by one call to [`Engine::find_victims`].
#[derive(Debug, Default)]
pub struct Victims {
    /// Database number and name of each key.
    pub keys: Vec<(u16, Vec<u8>)>,
    /// Total memory used by the keys.
    pub bytes: usize,
    /// No evictable key was found.
    pub is_exhausted: bool,
}

impl Engine {
    /// Selects keys that use at least `bytes` in total, for the leader to propose in
    /// `quoris.evict`. Returns fewer if `work` runs out. The result may contain duplicates.
    pub fn find_victims(
        &self,
        policy: EvictionPolicy,
        bytes: usize,
        now_ms: u64,
        rng: &mut Rng,
        work: &mut Work,
    ) -> Victims {
        let mut victims = Victims { is_exhausted: self.may_go(policy) == 0, ..Victims::default() };
        let mut drawn = Vec::new();
        let spares = self.databases().any(|(_, database)| database.blessed_len() > 0);
        // Beyond half of the keys, most samples would be duplicates.
        let most = self.may_go(policy).div_ceil(2);
        while victims.bytes < bytes && victims.keys.len() < most && !work.is_over() {
            drawn.clear();
            self.draw(policy, rng, work, &mut drawn);
            if drawn.is_empty() {
                break;
            }
            if spares {
                drawn.retain(|(_, entry)| !entry.is_blessed());
                if drawn.is_empty() {
                    continue;
                }
            }
            for (db, entry) in policy.choose(&mut drawn, now_ms, rng) {
                if victims.bytes >= bytes {
                    break;
                }
                victims.bytes += memory_bytes(entry);
                victims.keys.push((db, entry.key().to_vec()));
                // Reset the rank so that the key is not selected again before it is deleted.
                entry.set_rank(Rank::default());
            }
        }
        // Sampling may miss the evictable keys if most keys are blessed.
        victims.is_exhausted |= spares && victims.keys.is_empty();
        victims.keys.sort_by_key(|(db, _)| *db);
        victims
    }

    fn may_go(&self, policy: EvictionPolicy) -> usize {
        self.databases().map(|(_, database)| eligible(database, policy)).sum()
    }

    fn databases(&self) -> impl Iterator<Item = (u16, &Database)> {
        (0..self.keyspace().database_count()).map(|db| (db, self.keyspace().database(db)))
    }

    /// Samples keys from one database, chosen in proportion to its evictable keys.
    fn draw<'a>(
        &'a self,
        policy: EvictionPolicy,
        rng: &mut Rng,
        work: &mut Work,
        drawn: &mut Vec<(u16, &'a Entry)>,
    ) {
        let all = self.may_go(policy);
        if all == 0 {
            return;
        }
        let mut nth = rng.below(all);
        let chosen = self.databases().find(|(_, database)| {
            let len = eligible(database, policy);
            let is_within = nth < len;
            nth = nth.saturating_sub(len);
            is_within
        });
        if let Some((db, database)) = chosen {
            let below = &mut |end| rng.below(end);
            let each = &mut |entry| drawn.push((db, entry));
            work.count(database.draw(DRAWN, policy.only_expiring, below, each));
        }
    }
}

/// Estimates the number of evictable keys in a database.
fn eligible(database: &Database, policy: EvictionPolicy) -> usize {
    if policy.only_expiring {
        database.expiring_len()
    } else {
        database.len().saturating_sub(database.blessed_len())
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;
    use crate::keyspace::access::Clock;
    use crate::keyspace::{Content, Key, StringRef};
    use crate::{Seeds, Settings, Stamp};

    const NOW_MS: u64 = 5_000_000;

    /// Creates keys whose access times are one second apart. Every tenth key has a TTL.
    fn engine(keys: usize) -> Engine {
        let mut engine = Engine::new(Settings::default(), Seeds { hash: [3; 16] });
        engine.last_stamp = Stamp { now_ms: NOW_MS, ..Stamp::default() };
        for n in 0..keys {
            let name = format!("key:{n}");
            let key = engine.keyspace.key(name.as_bytes());
            let at = n.is_multiple_of(10).then_some(NOW_MS + 1000 + n as u64);
            let entry = Entry::new(key.bytes, Content::String(StringRef::Integer(1)), at);
            entry.set_access(n as u32);
            engine.keyspace.insert(0, &key, entry);
        }
        engine
    }

    fn numbers(engine: &Engine, order: EvictionOrder, only_expiring: bool) -> Vec<usize> {
        let policy = EvictionPolicy { order, only_expiring, drawn_for_each: 15 };
        let (mut rng, mut work) = (Rng::new(1), Work::of(20_000));
        let victims = engine.find_victims(policy, 4000, NOW_MS, &mut rng, &mut work);
        assert!(victims.bytes >= 4000 && work.done() <= 21_000, "{victims:?}");
        let number = |key: &[u8]| core::str::from_utf8(&key[4..]).unwrap().parse().unwrap();
        victims.keys.iter().map(|(_, key)| number(key)).collect()
    }

    #[test]
    fn those_that_were_used_longest_ago_go_first() {
        let engine = engine(4000);
        let victims = numbers(&engine, EvictionOrder::Idle, false);
        let mean = victims.iter().sum::<usize>() / victims.len();
        assert!(mean < 600, "the mean of {} victims is {mean}", victims.len());
        let random = numbers(&engine, EvictionOrder::Random, false);
        let mean = random.iter().sum::<usize>() / random.len();
        assert!((1000..3000).contains(&mean), "{mean}");
    }

    #[test]
    fn what_is_used_stays() {
        for order in [EvictionOrder::Idle, EvictionOrder::Rare] {
            let (mut engine, mut rng) = (engine(4000), Rng::new(3));
            let policy = EvictionPolicy { order, only_expiring: false, drawn_for_each: 10 };
            let clock = |now_ms| Clock { now_ms, track_frequency: order == EvictionOrder::Rare };
            for entry in engine.keyspace.database(0).entries() {
                entry.set_access(clock(NOW_MS).fresh());
            }
            for now_ms in (1..60).map(|second| NOW_MS + second * 1000) {
                for n in 0..400 {
                    let name = format!("key:{n}");
                    let key = engine.keyspace.key(name.as_bytes());
                    let entry = engine.keyspace.database(0).get(&key);
                    entry.unwrap_or_else(|| panic!("{name} is gone")).mark_used(clock(now_ms));
                }
                let mut work = Work::of(20_000);
                let victims = engine.find_victims(policy, 1000, now_ms, &mut rng, &mut work);
                for (db, name) in &victims.keys {
                    let hasher = engine.keyspace.hasher().clone();
                    engine.keyspace.delete(*db, &Key::new(name, &hasher));
                }
            }
            assert!(engine.keyspace.database(0).len() < 2500, "many keys were evicted");
        }
    }

    #[test]
    fn only_keys_that_expire_go_if_that_is_the_policy() {
        let engine = engine(4000);
        for order in [EvictionOrder::Expiring, EvictionOrder::Idle] {
            let victims = numbers(&engine, order, true);
            assert!(victims.iter().all(|n| n.is_multiple_of(10)), "{victims:?}");
            let mean = victims.iter().sum::<usize>() / victims.len();
            assert!(mean < 1000, "{order:?}: {mean}");
        }
    }

    #[test]
    fn blessed_keys_stay() {
        let mut engine = engine(4000);
        for n in (0..4000).filter(|n| n % 5 != 0) {
            let name = format!("key:{n}");
            let key = engine.keyspace.key(name.as_bytes());
            assert!(engine.keyspace.database_mut(0).bless(&key, true));
        }
        for order in [EvictionOrder::Idle, EvictionOrder::Rare, EvictionOrder::Random] {
            let victims = numbers(&engine, order, false);
            assert!(victims.iter().all(|n| n.is_multiple_of(5)), "{order:?}: {victims:?}");
        }
        for n in (0..4000).step_by(5) {
            let name = format!("key:{n}");
            let key = engine.keyspace.key(name.as_bytes());
            assert!(engine.keyspace.database_mut(0).bless(&key, true));
        }
        for only_expiring in [false, true] {
            let policy =
                EvictionPolicy { order: EvictionOrder::Idle, only_expiring, drawn_for_each: 5 };
            let (mut rng, mut work) = (Rng::new(2), Work::of(1000));
            let victims = engine.find_victims(policy, 1, NOW_MS, &mut rng, &mut work);
            assert!(victims.keys.is_empty() && victims.is_exhausted);
        }
    }

    #[test]
    fn nothing_is_found_where_nothing_may_go() {
        let policy =
            EvictionPolicy { order: EvictionOrder::Idle, only_expiring: true, drawn_for_each: 5 };
        let mut engine = engine(1);
        let find = |engine: &Engine| {
            engine.find_victims(policy, 1, NOW_MS, &mut Rng::new(2), &mut Work::of(1000))
        };
        assert_eq!(find(&engine).keys, [(0, b"key:0".to_vec())]);
        let key = engine.keyspace.key(b"key:0");
        engine.keyspace.database_mut(0).set_expiry(&key, None);
        let victims = find(&engine);
        assert!(victims.keys.is_empty() && victims.is_exhausted);
    }
}
