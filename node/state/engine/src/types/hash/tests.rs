//! Model tests of the hash against a vector of pairs, and of *timed* hashes (those with field TTLs)
//! against a map.

use alloc::vec::Vec;

use proptest::prelude::*;

use super::*;
use crate::types::Element;

fn limits(entries_max: usize) -> HashLimits {
    HashLimits { entries_max, value_bytes_max: 64, packed_bytes_max: usize::MAX, seed: [3; 16] }
}

#[derive(Clone, Debug)]
enum Step {
    Insert(Vec<u8>, Vec<u8>),
    Remove(Vec<u8>),
    RemoveAt(usize),
}

/// Draws from a small set of integers and short strings, so that fields repeat.
fn field() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        (-20i64..200).prop_map(|n| alloc::format!("{n}").into_bytes()),
        (0u16..200).prop_map(|n| alloc::format!("field:{n:03}").into_bytes()),
        Just(Vec::new()),
    ]
}

fn value() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        8 => any::<i64>().prop_map(|n| alloc::format!("{n}").into_bytes()),
        8 => prop::collection::vec(any::<u8>(), 0..65),
        1 => prop::collection::vec(any::<u8>(), 65..600),
        1 => (any::<u8>(), 1000..9000usize).prop_map(|(byte, len)| alloc::vec![byte; len]),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    prop_oneof![
        6 => (field(), value()).prop_map(|(field, value)| Step::Insert(field, value)),
        2 => field().prop_map(Step::Remove),
        2 => any::<prop::sample::Index>().prop_map(|index| Step::RemoveAt(index.index(1 << 20))),
    ]
}

type Model = Vec<(Vec<u8>, Vec<u8>)>;

fn pairs(hash: &Hash) -> Model {
    hash.at(0).iter().map(|(field, value)| (field.to_vec(), value.to_vec())).collect()
}

fn apply(hash: &mut Hash, model: &mut Model, step: Step, limits: &HashLimits) {
    let find = |model: &Model, field: &[u8]| model.iter().position(|(found, _)| found == field);
    match step {
        Step::Insert(field, value) => {
            let index = find(model, &field);
            assert_eq!(hash.insert(&field, &value, limits), index.is_none());
            match index {
                Some(index) => model[index].1 = value,
                None => model.push((field, value)),
            }
        }
        Step::Remove(field) => {
            let index = find(model, &field);
            assert_eq!(hash.remove(&field), index.is_some());
            if let Some(index) = index {
                model.swap_remove(index);
            }
        }
        Step::RemoveAt(index) if !model.is_empty() => {
            let (field, _) = model.swap_remove(index % model.len());
            assert!(hash.remove(&field));
        }
        Step::RemoveAt(_) => {}
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn matches_ordered_map_model(
        steps in prop::collection::vec(step(), 0..400),
        entries_max in prop_oneof![Just(0usize), Just(8), Just(128)],
    ) {
        let limits = limits(entries_max);
        let (mut hash, mut model) = (Hash::default(), Model::new());
        let mut snapshot = (hash.clone(), model.clone());
        for (i, step) in steps.into_iter().enumerate() {
            if i % 70 == 69 {
                prop_assert_eq!(pairs(&snapshot.0), snapshot.1);
                snapshot = (hash.clone(), model.clone());
            }
            apply(&mut hash, &mut model, step, &limits);
            prop_assert_eq!(hash.len(), model.len());
        }
        prop_assert_eq!(pairs(&snapshot.0), snapshot.1);
        prop_assert_eq!(pairs(&hash), model.clone());
        for (index, (field, value)) in model.iter().enumerate() {
            prop_assert_eq!(hash.at(0).get(field), Some(Element::from_bytes(value)));
            let pair = (Element::from_bytes(field), Element::from_bytes(value));
            prop_assert_eq!(hash.at(0).at_indexes(core::iter::once(index)).next(), Some(pair));
        }
        let mut rebuilt = Hash::default();
        for (field, value) in hash.at(0).iter() {
            rebuilt.insert(&field.to_vec(), &value.to_vec(), &limits);
        }
        prop_assert_eq!(pairs(&rebuilt), model);
    }
}

/// Uses enough fields for the table's index to split and merge again.
#[test]
fn large_hash_keeps_its_order() {
    let limits = limits(16);
    let (mut hash, mut model) = (Hash::default(), Model::new());
    let mut snapshot = None;
    for n in 0..20_000u32 {
        let field = alloc::format!("field {}", n.wrapping_mul(2_654_435_761)).into_bytes();
        if n == 10_000 {
            snapshot = Some((hash.clone(), model.clone()));
        }
        apply(&mut hash, &mut model, Step::RemoveAt(n as usize * 7), &limits);
        for extra in [b"a", b"b", b"c"] {
            let field = [&field[..], extra].concat();
            assert!(hash.insert(&field, extra, &limits));
            model.push((field, extra.to_vec()));
        }
    }
    assert_eq!(pairs(&hash), model);
    let (snapshot, expected) = snapshot.expect("the copy was taken halfway");
    assert_eq!(pairs(&snapshot), expected);
    while model.len() > 10 {
        let (field, value) = model.swap_remove(model.len() / 3);
        assert_eq!(hash.at(0).get(&field), Some(Element::from_bytes(&value)));
        assert!(hash.remove(&field));
    }
    assert_eq!(pairs(&hash), model);
    assert_eq!(hash.encoding(), Encoding::Hashtable);
    assert!(hash.memory_bytes() < 20_000, "{} bytes for ten fields", hash.memory_bytes());
}

#[test]
fn limits_determine_encoding() {
    let limits = limits(2);
    for (pairs, expected) in [
        (&[("a", 1), ("b", 64)][..], Encoding::Listpack),
        (&[("a", 1), ("a", 1), ("b", 1)], Encoding::Listpack),
        (&[("a", 65)], Encoding::Hashtable),
        (&[("a", 1), ("b", 1), ("c", 1)], Encoding::Hashtable),
    ] {
        let mut hash = Hash::default();
        for (field, len) in pairs {
            hash.insert(field.as_bytes(), &alloc::vec![b'x'; *len], &limits);
        }
        assert_eq!(hash.encoding(), expected, "{pairs:?}");
    }
    let mut hash = Hash::default();
    hash.convert_for_field_count(3, &limits);
    assert_eq!(hash.encoding(), Encoding::Hashtable);
}

/// Maps each field to its value and its deadline (expiration time in milliseconds).
type TimedModel = alloc::collections::BTreeMap<Vec<u8>, (Vec<u8>, Option<u64>)>;

fn timed_records(hash: &Hash) -> TimedModel {
    let owned = |record: Record<'_>| {
        (record.field.to_vec(), (record.value.to_vec(), record.expire_time_ms))
    };
    hash.records().map(owned).collect()
}

#[derive(Clone, Debug)]
enum TimedStep {
    Put(Vec<u8>, Vec<u8>, Expiry),
    SetDeadline(Vec<u8>, Option<u64>),
    Remove(Vec<u8>),
    RemoveExpired(u64, usize),
}

fn timed_step() -> impl Strategy<Value = TimedStep> {
    let expiry =
        prop_oneof![Just(Expiry::Clear), Just(Expiry::Keep), (1u64..50).prop_map(Expiry::At),];
    prop_oneof![
        6 => (field(), value(), expiry).prop_map(|(f, v, expiry)| TimedStep::Put(f, v, expiry)),
        3 => (field(), proptest::option::of(1u64..50))
            .prop_map(|(f, deadline)| TimedStep::SetDeadline(f, deadline)),
        2 => field().prop_map(TimedStep::Remove),
        1 => (0u64..50, 0usize..5).prop_map(|(now, limit)| TimedStep::RemoveExpired(now, limit)),
    ]
}

fn apply_timed(hash: &mut Hash, model: &mut TimedModel, step: TimedStep, limits: &HashLimits) {
    match step {
        TimedStep::Put(field, value, expiry) => {
            let old = model.get(&field).and_then(|(_, deadline)| *deadline);
            let is_new = !model.contains_key(&field);
            assert_eq!(hash.insert_with_expiry(&field, &value, expiry, limits), is_new);
            let deadline = match expiry {
                Expiry::Clear => None,
                Expiry::Keep => old,
                Expiry::At(at_ms) => Some(at_ms),
            };
            model.insert(field, (value, deadline));
        }
        TimedStep::SetDeadline(field, deadline) => {
            if let Some((_, old)) = model.get_mut(&field) {
                hash.set_expire_time(&field, deadline);
                *old = deadline;
            }
        }
        TimedStep::Remove(field) => {
            assert_eq!(hash.remove(&field), model.remove(&field).is_some());
        }
        TimedStep::RemoveExpired(now_ms, limit) => {
            let is_expired = |(_, deadline): &(Vec<u8>, Option<u64>)| {
                deadline.is_some_and(|at_ms| at_ms <= now_ms)
            };
            let count = model.values().filter(|found| is_expired(found)).count().min(limit);
            assert_eq!(hash.remove_expired(now_ms, limit), count);
            let remaining = timed_records(hash);
            let is_removed = |field: &Vec<u8>| !remaining.contains_key(field);
            assert!(model.iter().all(|(field, found)| !is_removed(field) || is_expired(found)));
            assert_eq!(model.len() - remaining.len(), count);
            *model = remaining;
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn field_ttls_match_model(
        steps in prop::collection::vec(timed_step(), 0..300),
        entries_max in prop_oneof![Just(0usize), Just(8), Just(128)],
    ) {
        let limits = limits(entries_max);
        let (mut hash, mut model) = (Hash::default(), TimedModel::new());
        for step in steps {
            apply_timed(&mut hash, &mut model, step, &limits);
            let earliest = model.values().filter_map(|(_, deadline)| *deadline).min();
            prop_assert_eq!(hash.earliest_ms(), earliest);
        }
        prop_assert_eq!(timed_records(&hash), model.clone());
        for now_ms in [0, 10, 49, 50] {
            let live = |deadline: Option<u64>| deadline.is_none_or(|at_ms| at_ms > now_ms);
            let expected: Vec<_> =
                model.iter().filter(|(_, (_, deadline))| live(*deadline)).collect();
            let fields = hash.at(now_ms);
            prop_assert_eq!(fields.len(), expected.len());
            prop_assert_eq!(fields.iter().count(), expected.len());
            prop_assert_eq!(fields.in_range(0..hash.len()).count(), expected.len());
            let iterated: Vec<_> = fields.iter().collect();
            let indexed: Vec<_> = fields.at_indexes((0..fields.len()).rev()).collect();
            prop_assert!(iterated.iter().rev().eq(&indexed));
            for (field, (value, deadline)) in &model {
                let found = fields.get(field).map(Element::to_vec);
                prop_assert_eq!(found, live(*deadline).then(|| value.clone()));
                let found = fields.expire_time_ms(field);
                prop_assert_eq!(found, live(*deadline).then_some(*deadline));
                prop_assert_eq!(fields.contains(field), live(*deadline));
            }
        }
    }
}

/// Makes a step apply to one of a few fields.
fn with_few_fields(mut step: TimedStep, field_count: u8) -> TimedStep {
    if let TimedStep::Put(field, ..) | TimedStep::SetDeadline(field, _) | TimedStep::Remove(field) =
        &mut step
    {
        *field =
            alloc::vec![field.iter().fold(0, |sum, byte| byte.wrapping_add(sum)) % field_count];
    }
    step
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn index_is_not_observable(
        steps in prop::collection::vec(timed_step(), 0..200),
        field_count in prop_oneof![Just(3u8), Just(12), Just(60)],
        entries_max in prop_oneof![Just(0usize), Just(2), Just(128)],
    ) {
        let limits = limits(entries_max);
        let (mut hash, mut indexed) = (Hash::default(), Hash::default());
        let mut model = TimedModel::new();
        for step in steps {
            let step = with_few_fields(step, field_count);
            let (snapshot, mut old_model) = (hash.clone(), model.clone());
            apply_timed(&mut hash, &mut model, step.clone(), &limits);
            prop_assert_eq!(&timed_records(&snapshot), &old_model);
            apply_timed(&mut indexed, &mut old_model, step, &limits);
            indexed.build_index();
            prop_assert!(hash.records().eq(indexed.records()));
            let [observed, expected] = [&hash, &indexed].map(|hash| {
                let expiry = (hash.earliest_ms(), hash.first_expired(25), hash.expired_len(25, 3));
                (hash.encoding(), hash.is_timed(), hash.packed_bytes(), hash.at(25).len(), expiry)
            });
            prop_assert_eq!(observed, expected);
        }
        for (field, (value, deadline)) in &model {
            prop_assert_eq!(hash.at(0).get(field), Some(Element::from_bytes(value)));
            prop_assert_eq!(hash.at(0).expire_time_ms(field), Some(*deadline));
        }
    }
}

#[test]
fn rejected_duplicate_keeps_the_first_value() {
    let (mut hash, long) = (Hash::default(), [b'x'; 100]);
    hash.insert(b"field", &long, &limits(128));
    let [field, value] = [b"field", b"other"].map(|it| Element::from_bytes(it));
    assert!(!hash.append_unchecked(field, value, None));
    assert_eq!(hash.at(0).get(b"field"), Some(Element::from_bytes(&long)));
}

#[test]
fn many_or_large_fields_get_an_index() {
    for (len, value_len, is_indexed) in
        [(32u8, 100, false), (33, 100, true), (1, 12_288, false), (2, 12_288, true)]
    {
        let mut hash = Hash::default();
        // Overwriting a field needs no more room.
        for field in (0..len).chain(0..len) {
            hash.insert(&[field], &alloc::vec![b'x'; value_len], &limits(128));
        }
        assert_eq!(matches!(hash.repr, Repr::Table(_)), is_indexed, "{len} of {value_len} bytes");
    }
}

/// A hash without TTLs pays nothing for the feature.
#[test]
fn ttl_support_adds_no_overhead_to_plain_hashes() {
    assert_eq!(size_of::<Hash>(), 16);
    let limits = limits(1);
    let mut hash = Hash::default();
    for n in 0..1000u32 {
        hash.insert(&n.to_le_bytes(), b"v", &limits);
    }
    let plain = hash.memory_bytes();
    hash.set_expire_time(&7u32.to_le_bytes(), Some(5));
    assert!(hash.is_timed());
    assert!(hash.memory_bytes() < plain + 200, "one TTL adds only constant memory");
    hash.set_expire_time(&7u32.to_le_bytes(), None);
    assert_eq!((hash.is_timed(), hash.memory_bytes()), (false, plain));
}
