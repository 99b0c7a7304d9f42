//! Model tests of both sorted set representations against a sorted vector, and tests of scanning
//! and shrinking.

use alloc::vec::Vec;
use alloc::{format, string::String};

use proptest::prelude::*;

use super::{SortedSet, SortedSetLimits};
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
