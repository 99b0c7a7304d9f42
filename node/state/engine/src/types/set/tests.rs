//! Model tests of the set against a vector.

use alloc::format;
use alloc::vec::Vec;

use proptest::prelude::*;

use super::*;

fn limits() -> SetLimits {
    SetLimits {
        integers_max: 64,
        entries_max: 32,
        value_bytes_max: 16,
        packed_bytes_max: usize::MAX,
        seed: [3; 16],
    }
}

#[derive(Clone, Debug)]
enum Step {
    Insert(Vec<u8>),
    Remove(Vec<u8>),
    RemoveAt(usize),
}

fn integer() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        20 => (-60i64..60).prop_map(|n| format!("{n}").into_bytes()),
        1 => any::<i32>().prop_map(|n| format!("{n}").into_bytes()),
        1 => any::<i64>().prop_map(|n| format!("{n}").into_bytes()),
    ]
}

fn text() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        20 => (0u8..90).prop_map(|n| format!("member{n}").into_bytes()),
        1 => prop::collection::vec(any::<u8>(), 0..20),
        1 => prop::collection::vec(any::<u8>(), 250..270),
    ]
}

fn step(text_weight: u32) -> impl Strategy<Value = Step> {
    let member = move || prop_oneof![100 => integer(), text_weight => text()];
    prop_oneof![
        6 => member().prop_map(Step::Insert),
        2 => member().prop_map(Step::Remove),
        2 => any::<prop::sample::Index>().prop_map(|index| Step::RemoveAt(index.index(1 << 20))),
    ]
}

fn members(set: &Set) -> Vec<Vec<u8>> {
    set.iter().map(Element::to_vec).collect()
}

fn apply(set: &mut Set, model: &mut Vec<Vec<u8>>, step: Step) {
    match step {
        Step::Insert(member) => {
            let is_new = !model.contains(&member);
            assert_eq!(set.insert(Element::from_bytes(&member), &limits()), is_new);
            if is_new {
                model.push(member);
            }
        }
        Step::Remove(member) => {
            let index = model.iter().position(|found| *found == member);
            assert_eq!(set.remove(&member), index.is_some());
            if let Some(index) = index {
                model.swap_remove(index);
            }
        }
        Step::RemoveAt(index) if !model.is_empty() => {
            let index = index % model.len();
            model.swap_remove(index);
            set.swap_remove(index);
        }
        Step::RemoveAt(_) => {}
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn matches_ordered_set_model(
        steps in prop_oneof![
            prop::collection::vec(step(0), 0..300),
            prop::collection::vec(step(1), 0..300),
            prop::collection::vec(step(50), 0..300),
        ],
    ) {
        let (mut set, mut model) = (Set::default(), Vec::new());
        let mut snapshot = (set.clone(), model.clone());
        for (i, step) in steps.into_iter().enumerate() {
            if i % 70 == 69 {
                prop_assert_eq!(members(&snapshot.0), snapshot.1);
                snapshot = (set.clone(), model.clone());
            }
            apply(&mut set, &mut model, step);
            prop_assert_eq!(set.len(), model.len());
        }
        prop_assert_eq!(members(&snapshot.0), snapshot.1);
        prop_assert_eq!(members(&set), model.clone());
        for (index, member) in model.iter().enumerate() {
            prop_assert!(set.contains(member));
            prop_assert_eq!(set.member(index), Element::from_bytes(member));
        }
        let mut rebuilt = Set::default();
        for member in set.iter() {
            rebuilt.insert(member, &limits());
        }
        rebuilt.convert_to(set.encoding(), &limits());
        prop_assert_eq!(members(&rebuilt), model);
        prop_assert_eq!(rebuilt.encoding(), set.encoding());
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(64))]

    #[test]
    fn index_is_not_observable(steps in prop::collection::vec(step(200), 0..150)) {
        let (mut set, mut indexed, mut model) = (Set::default(), Set::default(), Vec::new());
        for (i, step) in steps.into_iter().enumerate() {
            apply(&mut indexed, &mut model.clone(), step.clone());
            apply(&mut set, &mut model, step);
            if i % 20 == 19 {
                set.convert_to_listpack_if_small(&limits());
                indexed.convert_to_listpack_if_small(&limits());
            }
            indexed.index_unless_fits(unindexed::LEN_MAX + 1, 0, &limits());
            prop_assert_eq!(&members(&set), &model);
            prop_assert!(set.records().eq(indexed.records()));
            let [observed, expected] = [&set, &indexed].map(|set| {
                let would_convert = set.would_convert(Element::Bytes(b"new"), &limits());
                (set.encoding(), set.packed_bytes(), would_convert)
            });
            prop_assert_eq!(observed, expected);
        }
    }
}

/// Uses enough integers for several blocks of the search, in each width.
#[test]
fn integers_are_found_after_widening() {
    let limits = SetLimits { integers_max: 512, ..limits() };
    let (mut set, mut model) = (Set::default(), Vec::new());
    for bound in [i16::MAX.into(), i32::MAX.into(), i64::MAX] {
        for value in (0..40).flat_map(|n| [bound - n, -bound - 1 + n]) {
            assert!(set.insert(Element::Integer(value), &limits));
            model.push(value);
        }
        for index in [70, 33, 0] {
            assert!(set.remove(format!("{}", model.swap_remove(index)).as_bytes()));
        }
        assert!(set.iter().eq(model.iter().copied().map(Element::Integer)));
        assert!(model.iter().all(|value| set.contains_element(Element::Integer(*value))));
        assert!(!set.contains(b"0") && set.encoding() == Encoding::Intset);
    }
}

#[test]
fn many_or_large_members_get_an_index() {
    for (len, member_len, is_indexed) in
        [(32u8, 100, false), (33, 100, true), (1, 10_000, false), (2, 10_000, true)]
    {
        let mut set = Set::default();
        for byte in 0..len {
            set.insert(Element::Bytes(&alloc::vec![byte; member_len]), &limits());
        }
        assert_eq!(matches!(set.repr, Repr::Table(_)), is_indexed, "{len} of {member_len} bytes");
    }
}

#[test]
fn limits_determine_encoding() {
    let numbers = |n: usize| (0..n).map(|n| format!("{n}")).collect::<Vec<_>>();
    let texts = |n: usize| (0..n).map(|n| format!("t{n}")).collect::<Vec<_>>();
    let with_extra = |mut all: Vec<alloc::string::String>, extra: &str| {
        all.push(extra.into());
        all
    };
    for (members, expected) in [
        (numbers(64), Encoding::Intset),
        (numbers(65), Encoding::Hashtable),
        (texts(32), Encoding::Listpack),
        (texts(33), Encoding::Hashtable),
        (with_extra(numbers(31), "x"), Encoding::Listpack),
        (with_extra(numbers(32), "x"), Encoding::Hashtable),
        (with_extra(numbers(3), "seventeen bytes!!"), Encoding::Hashtable),
        (with_extra(numbers(3), "sixteen bytes!!!"), Encoding::Listpack),
        (with_extra(alloc::vec!["-1234567890123456".into()], "x"), Encoding::Hashtable),
    ] {
        let mut set = Set::default();
        for member in &members {
            set.insert(Element::from_bytes(member.as_bytes()), &limits());
        }
        assert_eq!(set.encoding(), expected, "{members:?}");
        assert_eq!(set.len(), members.len());
    }
    for (first, added, expected) in [
        ("1", 64, Encoding::Intset),
        ("1", 65, Encoding::Hashtable),
        ("x", 32, Encoding::Intset),
        ("x", 33, Encoding::Hashtable),
    ] {
        let mut set = Set::default();
        set.convert_for_request(first.as_bytes(), added, &limits());
        assert_eq!(set.encoding(), expected, "{first} and {added}");
    }
}

/// An intset too large for linear search is stored in a table but keeps its reported encoding.
#[test]
fn large_intset_keeps_its_encoding_name() {
    let limits = SetLimits { integers_max: 5000, ..limits() };
    let mut set = Set::default();
    for n in 0..5000 {
        assert!(set.insert(Element::Integer(n), &limits));
        assert!(!set.insert(Element::Integer(n), &limits));
    }
    assert_eq!(set.encoding(), Encoding::Intset);
    assert!(set.iter().eq((0..5000).map(Element::Integer)));
    set.insert(Element::Integer(5000), &limits);
    assert_eq!(set.encoding(), Encoding::Hashtable);
}

#[test]
fn member_ttls_follow_their_members() {
    let mut set = Set::default();
    let mut model: Vec<(i64, Option<u64>)> = (0..200).map(|n| (n, None)).collect();
    model.iter().for_each(|(n, _)| assert!(set.insert(Element::Integer(*n), &limits())));
    for (n, deadline) in &mut model {
        *deadline = Some(*n as u64 % 50 + 1).filter(|_| *n % 3 > 0);
        set.set_expire_time(format!("{n}").as_bytes(), *deadline, [3; 16]);
    }
    assert_eq!((set.earliest_ms(), set.encoding()), (Some(1), Encoding::Hashtable));
    for index in [7, 0, 150, 196, 31] {
        set.swap_remove(index);
        model.swap_remove(index);
    }
    let records = |model: &[(i64, Option<u64>)]| -> Vec<_> {
        model.iter().map(|(n, deadline)| (Element::Integer(*n), *deadline)).collect()
    };
    assert!(set.records().eq(records(&model)));
    let live = |now_ms: u64| {
        let is_live = move |deadline: Option<u64>| deadline.is_none_or(|at_ms| at_ms > now_ms);
        records(&model).into_iter().filter(move |(_, at_ms)| is_live(*at_ms)).map(|(n, _)| n)
    };
    for now_ms in [0, 1, 25, 50] {
        let view = set.at(now_ms);
        let expected: Vec<_> = live(now_ms).collect();
        assert_eq!((view.len(), view.is_empty()), (expected.len(), false));
        assert!(view.iter().eq(expected.iter().copied()));
        assert!(view.in_range(0..set.len()).eq(expected.iter().copied()));
        assert!(view.at_indexes([5, 0].into_iter()).eq([expected[5], expected[0]]));
        assert!(expected.iter().all(|member| view.contains_element(*member)));
    }
    let remaining = live(25).count();
    assert_eq!(set.remove_expired(25, 10), 10);
    set.remove_expired(25, usize::MAX);
    assert_eq!(set.len(), remaining);
    set.remove_expired(50, usize::MAX);
    assert!(!set.is_timed(), "no remaining member has a TTL");
}
