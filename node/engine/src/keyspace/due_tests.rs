//! Model tests of the expiration scan against a map.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};

use super::*;
use crate::keyspace::access::Clock;
use crate::keyspace::{Content, Expiry, KeyHasher, StringRef, Value};
use crate::rng::Rng;
use crate::settings::Settings;
use crate::types::{Hash, HashLimits};

const START_MS: u64 = 1_700_000_000_000;

/// A database and a reference model of its expiration times.
struct Pair {
    hasher: KeyHasher,
    database: Database,
    model: BTreeMap<String, Option<u64>>,
    now_ms: u64,
}

impl Pair {
    fn new() -> Self {
        let hasher = KeyHasher::new([3; 16]);
        Pair { hasher, database: Database::default(), model: BTreeMap::new(), now_ms: START_MS }
    }

    fn set(&mut self, name: &str, at_ms: Option<u64>) {
        let key = Key::new(name.as_bytes(), &self.hasher);
        let clock = Clock { now_ms: self.now_ms, track_frequency: false };
        let content = Content::String(StringRef::Integer(1));
        let expiry = at_ms.map_or(Expiry::Clear, Expiry::At);
        self.database.upsert(&key, content, expiry, clock.now_ms, clock, &self.hasher);
        self.model.insert(name.to_string(), at_ms);
    }

    fn set_expiry(&mut self, name: &str, at_ms: Option<u64>) {
        let is_there = self.database.set_expiry(&Key::new(name.as_bytes(), &self.hasher), at_ms);
        assert_eq!(is_there, self.model.contains_key(name));
        self.model.entry(name.to_string()).and_modify(|old| *old = at_ms);
    }

    fn remove(&mut self, name: &str) {
        let removed = self.database.remove(&Key::new(name.as_bytes(), &self.hasher), &self.hasher);
        assert_eq!(removed.is_some(), self.model.remove(name).is_some());
    }

    /// Runs a full scan in steps of `room` keys and `budget` units. Returns the keys found and the
    /// total work.
    fn search(&mut self, room: usize, most: usize) -> (BTreeSet<String>, usize) {
        let (mut place, mut found, mut all) = (DuePlace::default(), BTreeSet::new(), 0);
        loop {
            let mut work = Work::of(most);
            let mut search = Search {
                now_ms: self.now_ms,
                room,
                work: &mut work,
                found: Vec::new(),
                leaves_fields: false,
            };
            let is_end = self.database.find_due(&mut place, &mut search);
            let step = core::mem::take(&mut search.found);
            assert!(step.len() <= room);
            all += work.done();
            assert!(work.done() <= most + 1000, "{} units in a step of {most}", work.done());
            for key in step {
                let name = String::from_utf8(key).expect("a readable key");
                self.remove(&name);
                assert!(found.insert(name), "a removed key is not found again");
            }
            if is_end {
                return (found, all);
            }
        }
    }

    fn due(&self) -> BTreeSet<String> {
        let due = self.model.iter().filter(|(_, at)| at.is_some_and(|at| at <= self.now_ms));
        due.map(|(name, _)| name.clone()).collect()
    }
}

#[test]
fn every_search_finds_what_a_plain_map_says() {
    for seed in 0..12 {
        let (mut pair, mut rng) = (Pair::new(), Rng::new(seed));
        for round in 0..60 {
            for _ in 0..300 {
                // Most keys share one slot; the rest are spread out.
                let number = rng.below(4000);
                let name =
                    if number % 4 == 0 { format!("k{number}") } else { format!("{{t}}{number}") };
                let span = 1 << (4 + rng.below(32));
                let at_ms = pair.now_ms + 1 + rng.below(span) as u64;
                match rng.below(8) {
                    0 => pair.remove(&name),
                    1 => pair.set(&name, None),
                    2 => pair.set_expiry(&name, Some(at_ms)),
                    3 => pair.set_expiry(&name, None),
                    _ => pair.set(&name, Some(at_ms)),
                }
            }
            // Intervals range from a leader's frequent scans to a node that has not been leader for
            // a long time.
            pair.now_ms += rng.below(1 << (6 + (round * 7) % 26)) as u64;
            let expected = pair.due();
            let (found, _) = pair.search(1 + rng.below(50), 1 + rng.below(500));
            assert_eq!(found, expected, "seed {seed}, round {round}");
        }
        let expiring = pair.model.values().filter(|at| at.is_some()).count();
        assert_eq!(pair.database.expiring_len(), expiring);
    }
}

/// Creates `len` keys with one hash tag, expiring evenly over the next 100 seconds.
fn crowded(len: u64) -> Pair {
    let mut pair = Pair::new();
    (0..len).for_each(|n| pair.set(&format!("{{t}}{n}"), Some(START_MS + 1 + n * 100_000 / len)));
    pair
}

#[test]
fn under_a_crowded_tag_a_search_costs_what_it_finds() {
    let mut pair = crowded(100_000);
    let (mut found, mut work) = (0, 0);
    for _ in 0..200 {
        pair.now_ms += 100;
        let (step, units) = pair.search(1000, 2000);
        found += step.len();
        work += units;
    }
    assert_eq!(found, 20_000);
    assert!(work < found * 60, "{work} units for {found} keys");
}

#[test]
fn searches_that_find_nothing_cost_next_to_nothing() {
    let mut pair = Pair::new();
    (0..100_000).for_each(|n| pair.set(&format!("{{t}}{n}"), Some(START_MS + 86_400_000 + n)));
    let mut work = 0;
    // Six hours in total: first every 100 ms, then every 10 s.
    for step in 0..4000 {
        pair.now_ms += if step < 2000 { 100 } else { 10_000 };
        work += pair.search(1000, 2000).1;
    }
    assert!(work < 400_000, "{work} units");
}

#[test]
fn long_keys_make_the_steps_shorter() {
    let mut pair = Pair::new();
    for n in 0..800 {
        pair.set(&format!("{{t}}{n:02000}"), Some(START_MS + 500));
    }
    pair.now_ms += 1000;
    assert_eq!(pair.search(1000, 2000).0.len(), 800);
}

#[test]
fn what_expires_together_is_found_in_steps() {
    let mut pair = Pair::new();
    (0..50_000).for_each(|n| pair.set(&format!("{{t}}{n}"), Some(START_MS + 500)));
    pair.now_ms += 1000;
    let (found, work) = pair.search(1000, 2000);
    assert_eq!(found.len(), 50_000);
    assert!(work < 50_000 * 3, "{work} units");
}

#[test]
fn a_hash_is_found_when_its_first_field_is_due() {
    let (mut pair, limits) =
        (Pair::new(), HashLimits::new(&Settings::default(), &KeyHasher::new([0; 16])));
    let mut hash = Hash::default();
    (0..20_000_u64).for_each(|n| {
        hash.put(format!("field:{n}").as_bytes(), b"v", Expiry::At(START_MS + n), &limits);
    });
    let key = Key::new(b"hash", &pair.hasher);
    let content = Content::Owned(Value::Hash(alloc::boxed::Box::new(hash)));
    pair.database.insert(&key, Entry::new(b"hash", content, None), &pair.hasher);
    let mut work = Work::of(2000);
    let mut search = Search {
        now_ms: START_MS + 5000,
        room: 1000,
        work: &mut work,
        found: Vec::new(),
        leaves_fields: false,
    };
    pair.database.find_due(&mut DuePlace::default(), &mut search);
    assert_eq!((search.found.len(), search.room, search.leaves_fields), (1, 0, true));
    assert!(work.done() < 50, "{} units", work.done());
}
