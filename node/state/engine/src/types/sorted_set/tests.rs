//! Model tests of the sorted set representations against a sorted vector, and tests of scanning
//! and shrinking.

use alloc::vec::Vec;
use alloc::{format, string::String};

use proptest::prelude::*;

use super::{Repr, SortedSet, SortedSetLimits};
use crate::types::KeyHasher;

fn limits(entries_max: u32) -> SortedSetLimits {
    SortedSetLimits {
        hasher: KeyHasher::new([7; 16]),
        entries_max,
        packed_bytes_max: usize::MAX,
        value_bytes_max: 64,
    }
}

#[derive(Clone, Debug)]
enum Op {
    Insert(u16, i8),
    Remove(u16),
    RemoveRanks(usize, usize),
}

fn op() -> impl Strategy<Value = Op> {
    prop_oneof![
        8 => (0u16..600, any::<i8>()).prop_map(|(member, score)| Op::Insert(member, score)),
        3 => (0u16..600).prop_map(Op::Remove),
        1 => (0usize..300, 0usize..20).prop_map(|(index, count)| Op::RemoveRanks(index, index + count)),
        1 => (0usize..300, 0usize..300).prop_map(|(index, count)| Op::RemoveRanks(index, index + count)),
    ]
}

/// The model: elements in order.
type Model = Vec<(f64, String)>;

/// Checks the order of iteration in both directions.
fn assert_same_order(set: &SortedSet, model: &Model) {
    assert_eq!(set.len(), model.len());
    let (mut ascending, mut descending) = (Vec::new(), Vec::new());
    set.ascend(0, model.len(), |member, score| ascending.push((score, member.to_vec())));
    set.descend(0, model.len(), |member, score| descending.push((score, member.to_vec())));
    descending.reverse();
    let expected: Vec<_> = model.iter().map(|(s, m)| (*s, m.clone().into_bytes())).collect();
    assert_eq!(ascending, expected);
    assert_eq!(descending, expected);
}

fn assert_matches_model(set: &SortedSet, model: &Model) {
    assert_same_order(set, model);
    for (rank, (score, member)) in model.iter().enumerate() {
        assert_eq!(set.rank(member.as_bytes()), Some(rank));
        assert_eq!(set.score(member.as_bytes()), Some(*score));
        assert_eq!(set.get_by_rank(rank), Some((member.as_bytes(), *score)));
    }
    let below = set.partition_point(|score| score < 0.0);
    assert_eq!(below, model.iter().filter(|(score, _)| *score < 0.0).count());
}

proptest! {
    #[test]
    fn matches_sorted_vec_model(
        ops in prop::collection::vec(op(), 1..700),
        listpack_entries_max in prop_oneof![Just(0u32), Just(16), Just(1000)],
    ) {
        let limits = limits(listpack_entries_max);
        let mut set = SortedSet::default();
        let mut model = Model::new();
        let mut snapshot = (set.clone(), model.clone());
        for (i, op) in ops.into_iter().enumerate() {
            if i % 100 == 99 {
                assert_same_order(&snapshot.0, &snapshot.1);
                snapshot = (set.clone(), model.clone());
            }
            match op {
                Op::Insert(member, score) => {
                    let (member, score) = (format!("m{member}"), f64::from(score));
                    let old = model.iter().position(|(_, m)| *m == member);
                    let old = old.map(|index| model.remove(index).0);
                    prop_assert_eq!(set.insert(member.as_bytes(), score, &limits), old);
                    model.push((score, member));
                    model.sort_by(|a, b| a.0.total_cmp(&b.0).then_with(|| a.1.cmp(&b.1)));
                }
                Op::Remove(member) => {
                    let member = format!("m{member}");
                    let old = model.iter().position(|(_, m)| *m == member);
                    let old = old.map(|index| model.remove(index).0);
                    prop_assert_eq!(set.remove(member.as_bytes()), old);
                }
                Op::RemoveRanks(first, end) => {
                    let end = end.min(model.len());
                    let first = first.min(end);
                    prop_assert_eq!(set.remove_ranks(first, end).len(), end - first);
                    model.drain(first..end);
                }
            }
        }
        assert_same_order(&snapshot.0, &snapshot.1);
        assert_matches_model(&set, &model);
    }
}

/// Draws scores of every stored size.
fn score() -> impl Strategy<Value = f64> {
    prop_oneof![
        prop::sample::select(&[0.0, -0.0, 1.0, f64::INFINITY, f64::NEG_INFINITY, 5e-324][..]),
        (any::<i64>(), 0..64).prop_map(|(bits, shift)| (bits >> shift) as f64),
    ]
}

/// Returns everything that commands can learn about a set, with the scores as bits.
fn observe(set: &SortedSet, hasher: &KeyHasher) -> impl PartialEq + core::fmt::Debug {
    let (mut visited, mut cursors) = (Vec::new(), Vec::new());
    let mut visit = |member: &[u8], score: f64| visited.push((member.to_vec(), score.to_bits()));
    set.descend(0, set.len(), &mut visit);
    let mut cursor = 1;
    while cursor != 0 {
        cursor = set.scan(cursor, 3, hasher, &mut visit);
        cursors.push(cursor);
    }
    let points = [5, 20, 35].map(|byte| set.member_partition_point(|member| member < &[byte][..]));
    (set.encoding(), set.packed_bytes(), visited, cursors, points)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(48))]

    #[test]
    fn index_is_not_observable(
        steps in prop::collection::vec((0..48u8, prop::option::weighted(0.7, score())), 0..120),
        entries_max in prop_oneof![Just(0u32), Just(4), Just(128)],
    ) {
        const LENGTHS: [usize; 8] = [1, 8, 29, 30, 31, 255, 256, 2000];
        let limits = limits(entries_max);
        let (mut set, mut indexed) = (SortedSet::default(), SortedSet::default());
        for (byte, score) in steps {
            let member = alloc::vec![byte; LENGTHS[usize::from(byte) % LENGTHS.len()]];
            let [old, expected] = [&mut set, &mut indexed].map(|set| match score {
                Some(score) => set.insert(&member, score, &limits),
                None => set.remove(&member),
            });
            prop_assert_eq!((old, set.score(&member)), (expected, score));
            if !indexed.is_listpack() {
                indexed.convert_to_large(&limits);
            }
            prop_assert_eq!(observe(&set, &limits.hasher), observe(&indexed, &limits.hasher));
        }
    }
}

#[test]
fn many_or_large_members_get_an_index() {
    for (len, member_len, is_indexed) in
        [(32u8, 100, false), (33, 100, true), (1, 10_000, false), (1, 70_000, true)]
    {
        let mut set = SortedSet::default();
        for byte in 0..len {
            set.insert(&alloc::vec![byte; member_len], 1.0, &limits(128));
        }
        assert_eq!(matches!(set.repr, Repr::Large(_)), is_indexed, "{len} of {member_len} bytes");
    }
}

/// Replicas of all releases must convert at the same member.
#[test]
fn listpack_limit_counts_nine_bytes_per_score() {
    let limits = SortedSetLimits { packed_bytes_max: 10 * (9 + 4) + 3, ..limits(128) };
    let mut set = SortedSet::default();
    for n in 1..=11u32 {
        set.insert(&n.to_le_bytes(), 0.0, &limits);
        assert_eq!(set.packed_bytes(), if n <= 10 { 13 * n as usize } else { 0 }, "{n} members");
    }
}

#[test]
fn scan_visits_every_stable_member_during_changes() {
    let limits = limits(128);
    let mut set = SortedSet::default();
    let name = |n: u32| format!("member:{n}");
    for n in 0..20_000 {
        set.insert(name(n).as_bytes(), f64::from(n % 100), &limits);
    }
    let mut visited = Vec::new();
    let (mut cursor, mut step) = (0, 0);
    loop {
        cursor = set.scan(cursor, 10, &limits.hasher, |member, _| visited.push(member.to_vec()));
        if cursor == 0 {
            break;
        }
        assert!(cursor < 1 << 53, "the cursor must be exact as a double");
        // The first thousand members stay; others are added and removed.
        set.remove(name(1000 + step).as_bytes());
        set.insert(name(100_000 + step).as_bytes(), 1.0, &limits);
        step += 1;
    }
    visited.sort();
    for n in 0..1000 {
        assert!(visited.binary_search(&name(n).into_bytes()).is_ok(), "{n} was never visited");
    }
}

#[test]
fn scan_order_is_independent_of_encoding() {
    let (mut listpack, mut skiplist) = (SortedSet::default(), SortedSet::default());
    for n in 0..100 {
        let member = format!("{n}");
        listpack.insert(member.as_bytes(), 1.0, &limits(128));
        skiplist.insert(member.as_bytes(), 1.0, &limits(0));
    }
    let walk = |set: &SortedSet| {
        let mut visited = Vec::new();
        // A set this small is returned in one call, whatever the count.
        assert_eq!(
            set.scan(0, 10, &limits(0).hasher, |member, _| visited.push(member.to_vec())),
            0
        );
        visited
    };
    assert_ne!(listpack.encoding(), skiplist.encoding());
    assert_eq!(walk(&listpack), walk(&skiplist));
}

#[test]
fn shrunken_set_releases_memory() {
    let limits = limits(16);
    let (mut one_by_one, mut by_range) = (SortedSet::default(), SortedSet::default());
    for set in [&mut one_by_one, &mut by_range] {
        (0..20_000).for_each(|n| {
            set.insert(format!("member:{n:05}").as_bytes(), f64::from(n), &limits);
        });
        assert!(set.memory_bytes() > 500_000);
    }
    for n in 0..19_990 {
        assert_eq!(one_by_one.remove(format!("member:{n:05}").as_bytes()), Some(f64::from(n)));
    }
    drop(by_range.remove_ranks(0, 19_990));
    let model: Model = (19_990..20_000).map(|n| (f64::from(n), format!("member:{n}"))).collect();
    for set in [&one_by_one, &by_range] {
        assert_matches_model(set, &model);
        assert!(set.memory_bytes() < 20_000, "{} bytes for ten members", set.memory_bytes());
    }
}
