//! Model tests of the expiration scan against a map.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};

use super::*;
use crate::keyspace::usage::AccessClock;
use crate::keyspace::{Content, Expiry, KeyHasher, StringRef, Value};
use crate::rng::Rng;
use crate::settings::Settings;
use crate::types::{Hash, HashLimits};

const START_MS: u64 = 1_700_000_000_000;

/// A database and a reference model of its expiration times.
struct Fixture {
    hasher: KeyHasher,
    database: Database,
    model: BTreeMap<String, Option<u64>>,
    now_ms: u64,
}

impl Fixture {
    fn new() -> Self {
        let hasher = KeyHasher::new([3; 16]);
        Fixture { hasher, database: Database::default(), model: BTreeMap::new(), now_ms: START_MS }
    }

    fn set(&mut self, name: &str, at_ms: Option<u64>) {
        let key = Key::new(name.as_bytes(), &self.hasher);
        let clock = AccessClock { now_ms: self.now_ms, track_frequency: false };
        let content = Content::String(StringRef::Integer(1));
        let expiry = at_ms.map_or(Expiry::Clear, Expiry::At);
        self.database.upsert(&key, content, expiry, clock.now_ms, clock, &self.hasher);
        self.model.insert(name.to_string(), at_ms);
    }

    fn set_expiry(&mut self, name: &str, at_ms: Option<u64>) {
        let exists = self.database.set_expiry(&Key::new(name.as_bytes(), &self.hasher), at_ms);
        assert_eq!(exists, self.model.contains_key(name));
        self.model.entry(name.to_string()).and_modify(|old| *old = at_ms);
    }

    fn remove(&mut self, name: &str) {
        let removed = self.database.remove(&Key::new(name.as_bytes(), &self.hasher), &self.hasher);
        assert_eq!(removed.is_some(), self.model.remove(name).is_some());
    }

    /// Runs a full scan in steps of `limit` keys and `budget` units. Returns the keys found and the
    /// total work.
    fn full_scan(&mut self, limit: usize, budget: usize) -> (BTreeSet<String>, usize) {
        let (mut cursor, mut found, mut total_work) =
            (ExpiryScanCursor::default(), BTreeSet::new(), 0);
        loop {
            let mut work = WorkBudget::with_limit(budget);
            let mut scan = ExpiryScan {
                now_ms: self.now_ms,
                remaining: limit,
                work: &mut work,
                found: Vec::new(),
                has_more_fields: false,
            };
            let is_complete = self.database.scan_expired(&mut cursor, &mut scan);
            let step_keys = core::mem::take(&mut scan.found);
            assert!(step_keys.len() <= limit);
            total_work += work.used();
            assert!(work.used() <= budget + 1000, "{} units in a step of {budget}", work.used());
            for key in step_keys {
                let name = String::from_utf8(key).expect("keys are UTF-8");
                self.remove(&name);
                assert!(found.insert(name), "a removed key is not found again");
            }
            if is_complete {
                return (found, total_work);
            }
        }
    }

    fn expired_keys(&self) -> BTreeSet<String> {
        let due =
            self.model.iter().filter(|(_, at_ms)| at_ms.is_some_and(|at_ms| at_ms <= self.now_ms));
        due.map(|(name, _)| name.clone()).collect()
    }
}

#[test]
fn scan_matches_reference_model() {
    for seed in 0..12 {
        let (mut fixture, mut rng) = (Fixture::new(), Rng::new(seed));
        for round in 0..60 {
            for _ in 0..300 {
                // Most keys share one slot; the rest are spread out.
                let number = rng.below(4000);
                let name =
                    if number % 4 == 0 { format!("k{number}") } else { format!("{{t}}{number}") };
                let span = 1 << (4 + rng.below(32));
                let at_ms = fixture.now_ms + 1 + rng.below(span) as u64;
                match rng.below(8) {
                    0 => fixture.remove(&name),
                    1 => fixture.set(&name, None),
                    2 => fixture.set_expiry(&name, Some(at_ms)),
                    3 => fixture.set_expiry(&name, None),
                    _ => fixture.set(&name, Some(at_ms)),
                }
            }
            // Intervals range from a leader's frequent scans to a node that has not been leader for
            // a long time.
            fixture.now_ms += rng.below(1 << (6 + (round * 7) % 26)) as u64;
            let expected = fixture.expired_keys();
            let (found, _) = fixture.full_scan(1 + rng.below(50), 1 + rng.below(500));
            assert_eq!(found, expected, "seed {seed}, round {round}");
        }
        let expiring = fixture.model.values().filter(|deadline| deadline.is_some()).count();
        assert_eq!(fixture.database.expiring_len(), expiring);
    }
}

/// Creates `len` keys with one hash tag, expiring evenly over the next 100 seconds.
fn single_slot(len: u64) -> Fixture {
    let mut fixture = Fixture::new();
    (0..len)
        .for_each(|n| fixture.set(&format!("{{t}}{n}"), Some(START_MS + 1 + n * 100_000 / len)));
    fixture
}

#[test]
fn scan_cost_in_large_slot_is_proportional_to_results() {
    let mut fixture = single_slot(100_000);
    let (mut found, mut work) = (0, 0);
    for _ in 0..200 {
        fixture.now_ms += 100;
        let (step_keys, units) = fixture.full_scan(1000, 2000);
        found += step_keys.len();
        work += units;
    }
    assert_eq!(found, 20_000);
    assert!(work < found * 60, "{work} units for {found} keys");
}

#[test]
fn empty_scans_are_cheap() {
    let mut fixture = Fixture::new();
    (0..100_000).for_each(|n| fixture.set(&format!("{{t}}{n}"), Some(START_MS + 86_400_000 + n)));
    let mut work = 0;
    // Six hours in total: first every 100 ms, then every 10 s.
    for step in 0..4000 {
        fixture.now_ms += if step < 2000 { 100 } else { 10_000 };
        work += fixture.full_scan(1000, 2000).1;
    }
    assert!(work < 400_000, "{work} units");
}

#[test]
fn long_keys_stay_within_step_budget() {
    let mut fixture = Fixture::new();
    for n in 0..800 {
        fixture.set(&format!("{{t}}{n:02000}"), Some(START_MS + 500));
    }
    fixture.now_ms += 1000;
    assert_eq!(fixture.full_scan(1000, 2000).0.len(), 800);
}

#[test]
fn mass_expiration_is_found_incrementally() {
    let mut fixture = Fixture::new();
    (0..50_000).for_each(|n| fixture.set(&format!("{{t}}{n}"), Some(START_MS + 500)));
    fixture.now_ms += 1000;
    let (found, work) = fixture.full_scan(1000, 2000);
    assert_eq!(found.len(), 50_000);
    assert!(work < 50_000 * 3, "{work} units");
}

#[test]
fn hash_is_found_when_its_first_field_expires() {
    let (mut fixture, limits) =
        (Fixture::new(), HashLimits::new(&Settings::default(), &KeyHasher::new([0; 16])));
    let mut hash = Hash::default();
    (0..20_000_u64).for_each(|n| {
        hash.insert_with_expiry(
            format!("field:{n}").as_bytes(),
            b"v",
            Expiry::At(START_MS + n),
            &limits,
        );
    });
    let key = Key::new(b"hash", &fixture.hasher);
    let content = Content::Owned(Value::Hash(hash));
    fixture.database.insert(&key, Entry::new(b"hash", content, None), &fixture.hasher);
    let mut work = WorkBudget::with_limit(2000);
    let mut scan = ExpiryScan {
        now_ms: START_MS + 5000,
        remaining: 1000,
        work: &mut work,
        found: Vec::new(),
        has_more_fields: false,
    };
    fixture.database.scan_expired(&mut ExpiryScanCursor::default(), &mut scan);
    assert_eq!((scan.found.len(), scan.remaining, scan.has_more_fields), (1, 0, true));
    assert!(work.used() < 50, "{} units", work.used());
}
