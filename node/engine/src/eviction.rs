//! Selects keys to evict when `maxmemory` is reached.
//!
//! Exact LRU would need an ordered list of all keys, so this samples keys and evicts the best
//! candidates, as Redis does. Access times and frequencies are known only to the node that serves
//! the reads. The leader therefore selects the victims and proposes a `quoris.evict` entry, which
//! every replica applies identically.
//!
//! Reading a sampled entry costs a cache miss, so LRU and LFU first shortlist the sample by
//! [`EvictionRank`], a coarse recency or frequency class that is stored in the hash table itself.
//! Keys marked with `BLESS` ("blessed" keys) are never evicted.

use alloc::vec::Vec;
use core::cmp::Reverse;

use crate::engine::Engine;
use crate::inspect::memory_bytes;
use crate::keyspace::usage::{frequency, idle_seconds};
use crate::keyspace::{Database, Entry, EvictionRank, age_and_retain_candidates};
use crate::rng::Rng;
use crate::work::WorkBudget;

/// Number of keys sampled per round. Large enough to yield several victims.
const SAMPLE_SIZE: usize = 64;
/// Number of shortlisted candidates compared per victim.
const CANDIDATES_PER_VICTIM: usize = 2;
/// With more shortlisted candidates per victim than this, all are sorted and their ranks updated.
const RERANK_THRESHOLD: usize = 4;

/// Which keys are evicted first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EvictionOrder {
    /// Least recently used.
    Lru,
    /// Least frequently used.
    Lfu,
    /// Nearest expiration time.
    Ttl,
    Random,
}

/// The `maxmemory-policy` and its sample size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct EvictionPolicy {
    pub order: EvictionOrder,
    /// Restricts eviction to keys with a TTL (the `volatile-*` policies).
    pub volatile_only: bool,
    /// Number of keys sampled per evicted key.
    pub samples_per_victim: usize,
}

impl EvictionPolicy {
    /// Selects the victims from a sample.
    fn select_victims<'a>(
        self,
        sample: &mut Vec<(u16, &'a Entry)>,
        now_ms: u64,
        rng: &mut Rng,
    ) -> impl Iterator<Item = (u16, &'a Entry)> {
        let victim_count = (sample.len() / self.samples_per_victim.max(1)).max(1);
        let needs_rerank =
            self.is_access_based() && self.shortlist(sample, victim_count, now_ms, rng);
        sample.iter().for_each(|(_, entry)| entry.prefetch());
        if self.volatile_only {
            sample.retain(|(_, entry)| entry.expire_at_ms().is_some());
        }
        sample.sort_by_cached_key(|(_, entry)| Reverse(self.score(entry, now_ms, rng)));
        let count = sample.len();
        for (position, (_, entry)) in sample.iter().enumerate().skip(victim_count) {
            match self.order {
                EvictionOrder::Lfu => rank_by_frequency(entry, now_ms),
                _ if needs_rerank => entry.set_rank(EvictionRank::from_position(position, count)),
                _ => {}
            }
        }
        sample.drain(..).take(victim_count)
    }

    fn is_access_based(self) -> bool {
        matches!(self.order, EvictionOrder::Lru | EvictionOrder::Lfu)
    }

    /// Narrows the sample by rank, which avoids reading the entries. Returns whether so many
    /// candidates remain that their ranks should be updated after sorting.
    fn shortlist(
        self,
        sample: &mut Vec<(u16, &Entry)>,
        victim_count: usize,
        now_ms: u64,
        rng: &mut Rng,
    ) -> bool {
        if self.order == EvictionOrder::Lfu {
            // Refresh one random rank. Otherwise a key that was hot long ago would never decay.
            rank_by_frequency(sample[rng.below(sample.len())].1, now_ms);
            let has_last_rank = |(_, entry): &(u16, &Entry)| entry.rank() == EvictionRank::MAX;
            if sample.iter().filter(|candidate| has_last_rank(candidate)).count() < victim_count {
                return true;
            }
            sample.retain(has_last_rank);
        } else {
            age_and_retain_candidates(sample, victim_count);
            if sample.len() > victim_count * RERANK_THRESHOLD {
                return true;
            }
        }
        let offset = rng.below(sample.len());
        sample.rotate_left(offset);
        sample.truncate(victim_count * CANDIDATES_PER_VICTIM);
        false
    }

    /// Returns the eviction priority. The highest score is evicted first.
    fn score(self, entry: &Entry, now_ms: u64, rng: &mut Rng) -> u64 {
        match self.order {
            EvictionOrder::Lru => u64::from(idle_seconds(entry.access(), now_ms)),
            EvictionOrder::Lfu => u64::from(u8::MAX - frequency(entry.access(), now_ms)),
            EvictionOrder::Ttl => u64::MAX - entry.expire_at_ms().unwrap_or(u64::MAX),
            EvictionOrder::Random => rng.next_u64(),
        }
    }
}

fn rank_by_frequency(entry: &Entry, now_ms: u64) {
    entry.set_rank(EvictionRank::from_frequency(frequency(entry.access(), now_ms)));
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
        work: &mut WorkBudget,
    ) -> Victims {
        let mut victims =
            Victims { is_exhausted: self.evictable_count(policy) == 0, ..Victims::default() };
        let mut sample = Vec::new();
        let has_blessed = self.databases().any(|(_, database)| database.blessed_len() > 0);
        // Beyond half of the keys, most samples would be duplicates.
        let max_keys = self.evictable_count(policy).div_ceil(2);
        while victims.bytes < bytes && victims.keys.len() < max_keys && !work.is_exhausted() {
            sample.clear();
            self.sample_keys(policy, rng, work, &mut sample);
            if sample.is_empty() {
                break;
            }
            if has_blessed {
                sample.retain(|(_, entry)| !entry.is_blessed());
                if sample.is_empty() {
                    continue;
                }
            }
            for (db, entry) in policy.select_victims(&mut sample, now_ms, rng) {
                if victims.bytes >= bytes {
                    break;
                }
                victims.bytes += memory_bytes(entry);
                victims.keys.push((db, entry.key().to_vec()));
                // Reset the rank so that the key is not selected again before it is deleted.
                entry.set_rank(EvictionRank::default());
            }
        }
        // Sampling may miss the evictable keys if most keys are blessed.
        victims.is_exhausted |= has_blessed && victims.keys.is_empty();
        victims.keys.sort_by_key(|(db, _)| *db);
        victims
    }

    fn evictable_count(&self, policy: EvictionPolicy) -> usize {
        self.databases().map(|(_, database)| count_evictable(database, policy)).sum()
    }

    fn databases(&self) -> impl Iterator<Item = (u16, &Database)> {
        (0..self.keyspace().database_count()).map(|db| (db, self.keyspace().database(db)))
    }

    /// Samples keys from one database, chosen in proportion to its evictable keys.
    fn sample_keys<'a>(
        &'a self,
        policy: EvictionPolicy,
        rng: &mut Rng,
        work: &mut WorkBudget,
        sample: &mut Vec<(u16, &'a Entry)>,
    ) {
        let total = self.evictable_count(policy);
        if total == 0 {
            return;
        }
        let mut key_index = rng.below(total);
        let chosen = self.databases().find(|(_, database)| {
            let len = count_evictable(database, policy);
            let contains_index = key_index < len;
            key_index = key_index.saturating_sub(len);
            contains_index
        });
        if let Some((db, database)) = chosen {
            let random_below = &mut |end| rng.below(end);
            let collect = &mut |entry| sample.push((db, entry));
            work.charge(database.sample(SAMPLE_SIZE, policy.volatile_only, random_below, collect));
        }
    }
}

/// Estimates the number of evictable keys in a database.
fn count_evictable(database: &Database, policy: EvictionPolicy) -> usize {
    if policy.volatile_only {
        database.expiring_len()
    } else {
        database.len().saturating_sub(database.blessed_len())
    }
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use super::*;
    use crate::keyspace::usage::AccessClock;
    use crate::keyspace::{Content, StringRef};
    use crate::{Seeds, Settings, Stamp};

    const NOW_MS: u64 = 5_000_000;

    /// Creates keys whose access times are one second apart. Every tenth key has a TTL.
    fn engine_with_keys(key_count: usize) -> Engine {
        let mut engine = Engine::new(Settings::default(), Seeds { hash: [3; 16] });
        engine.last_stamp = Stamp { now_ms: NOW_MS, ..Stamp::default() };
        for n in 0..key_count {
            let name = format!("key:{n}");
            let key = engine.keyspace.key(name.as_bytes());
            let expire_at_ms = n.is_multiple_of(10).then_some(NOW_MS + 1000 + n as u64);
            let entry = Entry::new(key.bytes, Content::String(StringRef::Integer(1)), expire_at_ms);
            entry.set_access(n as u32);
            engine.keyspace.insert(0, &key, entry);
        }
        engine
    }

    /// Selects 4000 bytes of victims and returns the number `n` of each `key:n`.
    fn victim_numbers(engine: &Engine, order: EvictionOrder, volatile_only: bool) -> Vec<usize> {
        let policy = EvictionPolicy { order, volatile_only, samples_per_victim: 15 };
        let (mut rng, mut work) = (Rng::new(1), WorkBudget::with_limit(20_000));
        let victims = engine.find_victims(policy, 4000, NOW_MS, &mut rng, &mut work);
        assert!(victims.bytes >= 4000 && work.used() <= 21_000, "{victims:?}");
        let number = |key: &[u8]| core::str::from_utf8(&key[4..]).unwrap().parse().unwrap();
        victims.keys.iter().map(|(_, key)| number(key)).collect()
    }

    #[test]
    fn lru_evicts_least_recently_used_keys() {
        let engine = engine_with_keys(4000);
        let victims = victim_numbers(&engine, EvictionOrder::Lru, false);
        let mean = victims.iter().sum::<usize>() / victims.len();
        assert!(mean < 600, "the mean of {} victims is {mean}", victims.len());
        let random = victim_numbers(&engine, EvictionOrder::Random, false);
        let mean = random.iter().sum::<usize>() / random.len();
        assert!((1000..3000).contains(&mean), "{mean}");
    }

    #[test]
    fn sampling_stays_cheap_in_a_slot_that_has_lost_most_of_its_keys() {
        let mut engine = engine_with_keys(0);
        let names: Vec<_> = (0..100_000).map(|n| format!("{{slot}}{n}")).collect();
        for name in &names {
            let key = engine.keyspace.key(name.as_bytes());
            let entry = Entry::new(key.bytes, Content::String(StringRef::Integer(1)), None);
            engine.keyspace.insert(0, &key, entry);
        }
        for name in &names[1000..] {
            engine.keyspace.delete(0, &engine.keyspace.key(name.as_bytes()));
        }
        let order = EvictionOrder::Lru;
        let policy = EvictionPolicy { order, volatile_only: false, samples_per_victim: 10 };
        let (mut rng, mut work) = (Rng::new(1), WorkBudget::with_limit(10_000));
        let victims = engine.find_victims(policy, usize::MAX, NOW_MS, &mut rng, &mut work);
        assert!(victims.keys.len() >= 400, "{} victims", victims.keys.len());
    }

    /// Eviction empties whole parts of a slot, unlike deletions in the order of the names.
    #[test]
    fn every_step_finds_victims_until_a_large_slot_is_nearly_empty() {
        let mut engine = engine_with_keys(0);
        for name in (0..500_000).map(|n| format!("{{slot}}{n}")) {
            let key = engine.keyspace.key(name.as_bytes());
            let entry = Entry::new(key.bytes, Content::String(StringRef::Integer(1)), None);
            engine.keyspace.insert(0, &key, entry);
        }
        let (order, mut rng) = (EvictionOrder::Lru, Rng::new(1));
        let policy = EvictionPolicy { order, volatile_only: false, samples_per_victim: 10 };
        while let len @ 1000.. = engine.keyspace.database(0).len() {
            let mut work = WorkBudget::with_limit(10_000);
            let victims = engine.find_victims(policy, usize::MAX, NOW_MS, &mut rng, &mut work);
            assert!(victims.keys.len() >= 200, "{} of {len} keys", victims.keys.len());
            for (_, name) in &victims.keys {
                engine.keyspace.delete(0, &engine.keyspace.key(name));
            }
        }
    }

    #[test]
    fn sampling_is_bounded_if_the_last_keys_with_a_ttl_share_a_slot() {
        let mut engine = engine_with_keys(200_000);
        for n in (0..200_000).step_by(10) {
            engine.keyspace.delete(0, &engine.keyspace.key(format!("key:{n}").as_bytes()));
        }
        for name in (0..1000).map(|n| format!("{{slot}}{n}")) {
            let key = engine.keyspace.key(name.as_bytes());
            let content = Content::String(StringRef::Integer(1));
            engine.keyspace.insert(0, &key, Entry::new(key.bytes, content, Some(2 * NOW_MS)));
        }
        let order = EvictionOrder::Ttl;
        let policy = EvictionPolicy { order, volatile_only: true, samples_per_victim: 10 };
        let (mut rng, mut work) = (Rng::new(1), WorkBudget::with_limit(10_000));
        let victims = engine.find_victims(policy, usize::MAX, NOW_MS, &mut rng, &mut work);
        assert!(!victims.keys.is_empty() && work.used() < 20_000, "{} units", work.used());
    }

    #[test]
    fn hot_keys_survive_lru_and_lfu() {
        for order in [EvictionOrder::Lru, EvictionOrder::Lfu] {
            let (mut engine, mut rng) = (engine_with_keys(4000), Rng::new(3));
            let policy = EvictionPolicy { order, volatile_only: false, samples_per_victim: 10 };
            let clock =
                |now_ms| AccessClock { now_ms, track_frequency: order == EvictionOrder::Lfu };
            for entry in engine.keyspace.database(0).entries_with_staged() {
                entry.set_access(clock(NOW_MS).initial());
            }
            for now_ms in (1..60).map(|second| NOW_MS + second * 1000) {
                for n in 0..400 {
                    let name = format!("key:{n}");
                    let key = engine.keyspace.key(name.as_bytes());
                    let entry = engine.keyspace.database(0).get(&key);
                    entry
                        .unwrap_or_else(|| panic!("hot key {name} was evicted"))
                        .record_access(clock(now_ms));
                }
                let mut work = WorkBudget::with_limit(20_000);
                let victims = engine.find_victims(policy, 1000, now_ms, &mut rng, &mut work);
                for (db, name) in &victims.keys {
                    engine.keyspace.delete(*db, &engine.keyspace.key(name));
                }
            }
            assert!(engine.keyspace.database(0).len() < 2500, "many keys were evicted");
        }
    }

    #[test]
    fn volatile_policies_evict_only_keys_with_ttl() {
        let engine = engine_with_keys(4000);
        for order in [EvictionOrder::Ttl, EvictionOrder::Lru] {
            let victims = victim_numbers(&engine, order, true);
            assert!(victims.iter().all(|n| n.is_multiple_of(10)), "{victims:?}");
            let mean = victims.iter().sum::<usize>() / victims.len();
            assert!(mean < 1000, "{order:?}: {mean}");
        }
    }

    #[test]
    fn blessed_keys_are_not_evicted() {
        let mut engine = engine_with_keys(4000);
        for n in (0..4000).filter(|n| n % 5 != 0) {
            let name = format!("key:{n}");
            let key = engine.keyspace.key(name.as_bytes());
            assert!(engine.keyspace.database_mut(0).bless(&key, true));
        }
        for order in [EvictionOrder::Lru, EvictionOrder::Lfu, EvictionOrder::Random] {
            let victims = victim_numbers(&engine, order, false);
            assert!(victims.iter().all(|n| n.is_multiple_of(5)), "{order:?}: {victims:?}");
        }
        for n in (0..4000).step_by(5) {
            let name = format!("key:{n}");
            let key = engine.keyspace.key(name.as_bytes());
            assert!(engine.keyspace.database_mut(0).bless(&key, true));
        }
        for volatile_only in [false, true] {
            let policy =
                EvictionPolicy { order: EvictionOrder::Lru, volatile_only, samples_per_victim: 5 };
            let (mut rng, mut work) = (Rng::new(2), WorkBudget::with_limit(1000));
            let victims = engine.find_victims(policy, 1, NOW_MS, &mut rng, &mut work);
            assert!(victims.keys.is_empty() && victims.is_exhausted);
        }
    }

    #[test]
    fn reports_exhaustion_without_evictable_keys() {
        let policy = EvictionPolicy {
            order: EvictionOrder::Lru,
            volatile_only: true,
            samples_per_victim: 5,
        };
        let mut engine = engine_with_keys(1);
        let find = |engine: &Engine| {
            engine.find_victims(
                policy,
                1,
                NOW_MS,
                &mut Rng::new(2),
                &mut WorkBudget::with_limit(1000),
            )
        };
        assert_eq!(find(&engine).keys, [(0, b"key:0".to_vec())]);
        let key = engine.keyspace.key(b"key:0");
        engine.keyspace.database_mut(0).set_expiry(&key, None);
        let victims = find(&engine);
        assert!(victims.keys.is_empty() && victims.is_exhausted);
    }
}
