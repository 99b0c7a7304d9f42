//! Selects keys to evict when `maxmemory` is reached.
//!
//! Exact LRU would need an ordered list of all keys, so this samples keys and evicts the best
//! candidates, as Redis does. Access times and frequencies are known only to the node that serves
//! the reads. The leader therefore selects the victims and proposes a `quoris.evict` entry, which
//! every replica applies identically.
//!
//! A sample consists of short runs of adjacent keys, evenly spaced over all databases (systematic
//! sampling). A single run could lie within one database or hash tag, all of whose keys are hot.
//!
//! Reading a sampled entry costs a cache miss, so LRU and LFU first shortlist the sample by
//! [`EvictionRank`], a coarse recency or frequency class that is stored in the hash table itself.
//! Keys marked with `BLESS` ("blessed" keys) are never evicted.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::{array, ptr};

use crate::apply::engine::Engine;
use crate::keyspace::usage::{frequency, idle_seconds};
use crate::keyspace::{
    Database, Entry, EvictionRank, KeyRun, TABLE_BYTES_PER_KEY, age_and_retain_candidates,
};
use crate::rng::Rng;
use crate::work::WorkBudget;

/// Number of runs per sample.
const RUNS: usize = 16;
/// Consecutive runs are this many sixteenths of the keys apart, so that the first few are spread
/// out too. Coprime with [`RUNS`].
const RUN_STRIDE: usize = 7;
/// Number of keys per run.
const RUN_LEN: usize = 32;
/// Number of shortlisted candidates that LFU compares per victim.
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
    pub samples_per_victim: usize,
}

impl EvictionPolicy {
    /// Selects the victims from a sample, best first, except for those that are already `selected`.
    fn select_victims<'s, 'a>(
        self,
        sample: &'s mut Vec<(u16, &'a Entry)>,
        selected: &BTreeSet<*const Entry>,
        now_ms: u64,
        rng: &mut Rng,
    ) -> impl Iterator<Item = (u16, &'a Entry)> + use<'s, 'a> {
        let victim_count = (sample.len() / self.samples_per_victim.max(1)).max(1);
        // Ranks age only when they are sampled, so a whole shortlist can consist of hot keys that
        // several samples have shared.
        let idle_min =
            if self.order == EvictionOrder::Lru { self.median_idle(sample, now_ms) / 2 } else { 0 };
        let needs_rerank =
            self.is_access_based() && self.shortlist(sample, victim_count, now_ms, rng);
        sample.iter().for_each(|(_, entry)| entry.prefetch());
        if self.volatile_only {
            sample.retain(|(_, entry)| entry.expire_at_ms().is_some());
        }
        sample.sort_by_cached_key(|(_, entry)| Reverse(self.score(entry, now_ms, rng)));
        let count = sample.len();
        let idle = |entry: &Entry| idle_seconds(entry.access(), now_ms);
        let victim_idle = sample.get(victim_count / 2).map_or(0, |(_, entry)| idle(entry));
        for (position, (_, entry)) in sample.iter().enumerate().skip(victim_count) {
            match self.order {
                EvictionOrder::Lfu => rank_by_frequency(entry, now_ms),
                _ if needs_rerank => entry.set_rank(EvictionRank::from_position(position, count)),
                // Such keys would accumulate among the candidates, and keep the others from aging.
                EvictionOrder::Lru if idle(entry) < victim_idle / 2 => {
                    entry.set_rank(EvictionRank::default())
                }
                _ => {}
            }
        }
        let mut remaining = victim_count;
        sample.retain(|(_, entry)| {
            if remaining > 0 && idle(entry) < idle_min {
                entry.set_rank(EvictionRank::default());
                return false;
            }
            let is_victim = remaining > 0 && !selected.contains(&ptr::from_ref(*entry));
            remaining -= usize::from(is_victim);
            is_victim
        });
        sample.drain(..)
    }

    /// Estimates the median idle time of a nonempty sample, in seconds, from one entry per run. A key
    /// that the policy cannot evict counts as 0.
    fn median_idle(self, sample: &[(u16, &Entry)], now_ms: u64) -> u32 {
        let entries: [_; RUNS] = array::from_fn(|run| sample[run * sample.len() / RUNS].1);
        entries.iter().for_each(|entry| entry.prefetch());
        let mut idle = entries.map(|entry| {
            let is_evictable = !self.volatile_only || entry.expire_at_ms().is_some();
            if is_evictable { idle_seconds(entry.access(), now_ms) } else { 0 }
        });
        *idle.select_nth_unstable(RUNS / 2 - 1).1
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
        if self.order == EvictionOrder::Lru {
            age_and_retain_candidates(sample, victim_count);
            return sample.len() > victim_count * RERANK_THRESHOLD;
        }
        // Refresh some ranks. Otherwise a key that was hot long ago would never decay.
        for _ in 0..sample.len().div_ceil(2 * RUN_LEN) {
            rank_by_frequency(sample[rng.below(sample.len())].1, now_ms);
        }
        let has_last_rank = |(_, entry): &(u16, &Entry)| entry.rank() == EvictionRank::MAX;
        if sample.iter().filter(|candidate| has_last_rank(candidate)).count() < victim_count {
            return true;
        }
        sample.retain(has_last_rank);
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
    /// `quoris.evict`. Returns fewer if `work` runs out.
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
        let (mut sample, mut selected) = (Vec::new(), BTreeSet::new());
        let placement = self.keyspace.placement();
        let has_exempt = self.feeds.may_hold_keys(placement)
            || self.databases().any(|(_, database)| database.blessed_len() > 0);
        // Beyond half of the keys, most samples would be duplicates.
        let max_keys = self.evictable_count(policy).div_ceil(2);
        while victims.bytes < bytes && victims.keys.len() < max_keys && !work.is_exhausted() {
            sample.clear();
            self.sample_keys(policy, rng, work, &mut sample);
            // An incomplete sample is less accurate.
            if sample.is_empty() || work.is_exhausted() && !victims.keys.is_empty() {
                break;
            }
            if has_exempt {
                sample.retain(|(db, entry)| {
                    !entry.is_blessed()
                        && self.feeds.has_room_for_removal(placement, *db, entry.key())
                });
                if sample.is_empty() {
                    continue;
                }
            }
            for (db, entry) in policy.select_victims(&mut sample, &selected, now_ms, rng) {
                if victims.bytes >= bytes {
                    break;
                }
                if !selected.insert(ptr::from_ref(entry)) {
                    continue;
                }
                victims.bytes += entry.memory_bytes() + TABLE_BYTES_PER_KEY;
                victims.keys.push((db, entry.key().to_vec()));
                // Reset the rank so that the key is not selected again before it is deleted.
                entry.set_rank(EvictionRank::default());
            }
        }
        // Sampling may miss the evictable keys if most keys are exempt.
        victims.is_exhausted |= has_exempt && victims.keys.is_empty();
        victims.keys.sort_by_key(|(db, _)| *db);
        victims
    }

    /// The fraction of the keys that `policy` cannot evict, from 0 to 1. It is a lower bound if keys
    /// are blessed.
    pub fn unevictable_fraction(&self, policy: EvictionPolicy) -> f64 {
        let (mut total, mut unevictable) = (0, 0);
        for (_, database) in self.databases() {
            let excluded = database.len().saturating_sub(count_evictable(database, policy));
            unevictable += excluded.max(database.blessed_len()).min(database.len());
            total += database.len();
        }
        unevictable as f64 / total.max(1) as f64
    }

    fn evictable_count(&self, policy: EvictionPolicy) -> usize {
        self.databases().map(|(_, database)| count_evictable(database, policy)).sum()
    }

    fn databases(&self) -> impl Iterator<Item = (u16, &Database)> {
        (0..self.keyspace().used_database_count()).map(|db| (db, self.keyspace().database(db)))
    }

    /// Samples the evictable keys of all databases. Ends early if `work` runs out.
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
        let (first, run_len) = (rng.below(total), total.div_ceil(RUNS).min(RUN_LEN));
        for run in 0..RUNS {
            let mut index = (first + run * RUN_STRIDE * total / RUNS) % total;
            for (db, database) in self.databases() {
                let len = count_evictable(database, policy);
                if index < len {
                    let start = (index as u128 * database.len() as u128 / len as u128) as usize;
                    let run = KeyRun {
                        start,
                        len: run_len.min(len),
                        volatile_only: policy.volatile_only,
                    };
                    work.charge(database.sample(run, rng, &mut |entry| sample.push((db, entry))));
                    break;
                }
                index -= len;
            }
            if work.is_exhausted() {
                break;
            }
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
    fn lru_keeps_recently_used_keys_whose_rank_has_aged() {
        let engine = engine_with_keys(4000);
        for name in (3400..4000).map(|n| format!("key:{n}")) {
            let entry = engine.keyspace.find(0, name.as_bytes()).unwrap();
            entry.set_access((NOW_MS / 1000) as u32);
            entry.set_rank(EvictionRank::MAX);
        }
        let victims = victim_numbers(&engine, EvictionOrder::Lru, false);
        assert!(victims.iter().all(|n| *n < 3400), "{victims:?}");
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
                        .record_access(clock(now_ms), || n);
                }
                let mut work = WorkBudget::with_limit(20_000);
                let victims = engine.find_victims(policy, 1600, now_ms, &mut rng, &mut work);
                for (db, name) in &victims.keys {
                    engine.keyspace.delete(*db, &engine.keyspace.key(name));
                }
            }
            assert!(engine.keyspace.database(0).len() < 2500, "many keys were evicted");
        }
    }

    #[test]
    fn hot_keys_survive_in_a_database_or_a_slot_of_their_own() {
        for (db, prefix) in [(1, ""), (0, "{tag}")] {
            let (mut engine, mut rng) = (engine_with_keys(4000), Rng::new(3));
            for name in (0..800).map(|n| format!("{prefix}hot:{n}")) {
                let key = engine.keyspace.key(name.as_bytes());
                let entry = Entry::new(key.bytes, Content::String(StringRef::Integer(1)), None);
                entry.init_access(AccessClock { now_ms: NOW_MS, track_frequency: false });
                engine.keyspace.insert(db, &key, entry);
            }
            let order = EvictionOrder::Lru;
            let policy = EvictionPolicy { order, volatile_only: false, samples_per_victim: 10 };
            for round in 0..100 {
                let entries = engine.keyspace.database(db).entries_with_staged();
                for entry in entries.filter(|it| round % 20 == 0 && !it.key().starts_with(b"key:"))
                {
                    entry.record_access(
                        AccessClock { now_ms: NOW_MS, track_frequency: false },
                        || 0,
                    );
                }
                let mut work = WorkBudget::with_limit(10_000);
                for (db, name) in engine.find_victims(policy, 800, NOW_MS, &mut rng, &mut work).keys
                {
                    assert!(name.starts_with(b"key:"), "a hot key was evicted from database {db}");
                    engine.keyspace.delete(db, &engine.keyspace.key(&name));
                }
            }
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
