//! Model tests of the list against a vector.

use alloc::format;
use alloc::vec::Vec;

use proptest::prelude::*;

use super::*;
use Encoding::{Listpack, Quicklist};

#[derive(Clone, Debug)]
enum Step {
    Push(End, Vec<u8>),
    Insert(usize, Vec<u8>),
    Replace(usize, Vec<u8>),
    Remove(usize, usize),
    RemoveEqual(Vec<u8>, usize, End),
}

/// Generates elements from one byte to more than a chunk in size, with many duplicates.
fn text() -> impl Strategy<Value = Vec<u8>> {
    prop_oneof![
        10 => (0u8..4).prop_map(|n| format!("{n}").into_bytes()),
        4 => any::<i64>().prop_map(|n| format!("{n}").into_bytes()),
        4 => prop::collection::vec(any::<u8>(), 0..300),
        2 => (1000usize..5000).prop_map(|len| alloc::vec![b'x'; len]),
        1 => (8000usize..40_000).prop_map(|len| alloc::vec![b'y'; len]),
    ]
}

fn step() -> impl Strategy<Value = Step> {
    let index = || any::<prop::sample::Index>().prop_map(|at| at.index(1 << 20));
    let end = || prop_oneof![Just(End::Front), Just(End::Back)];
    prop_oneof![
        8 => (end(), text()).prop_map(|(end, text)| Step::Push(end, text)),
        4 => (index(), text()).prop_map(|(at, text)| Step::Insert(at, text)),
        3 => (index(), text()).prop_map(|(at, text)| Step::Replace(at, text)),
        4 => (index(), 0usize..6).prop_map(|(at, count)| Step::Remove(at, count)),
        1 => (text(), 0usize..5, end()).prop_map(|(t, n, end)| Step::RemoveEqual(t, n, end)),
    ]
}

fn apply(list: &mut List, model: &mut Vec<Vec<u8>>, step: Step) {
    let len = model.len();
    match step {
        Step::Push(end, text) => {
            list.push(end, &text);
            model.insert(if end == End::Front { 0 } else { len }, text);
        }
        Step::Insert(index, text) => {
            list.insert(index % (len + 1), &text);
            model.insert(index % (len + 1), text);
        }
        Step::Replace(index, text) if len > 0 => {
            list.replace(index % len, &text);
            model[index % len] = text;
        }
        Step::Replace(..) => {}
        Step::Remove(index, count) => {
            let index = index % (len + 1);
            let count = count.min(len - index);
            drop(list.remove(index, count));
            model.drain(index..index + count);
        }
        Step::RemoveEqual(text, limit, from) => {
            let mut indexes: Vec<usize> = (0..len).filter(|&index| model[index] == text).collect();
            if from == End::Back {
                indexes.reverse();
            }
            assert!(list.positions(&text, from, usize::MAX).eq(indexes.iter().copied()));
            indexes.truncate(limit);
            assert_eq!(list.remove_equal(&text, limit, from).0, indexes.len());
            indexes.sort_unstable();
            indexes.iter().rev().for_each(|&index| drop(model.remove(index)));
        }
    }
}

fn elements(list: &List) -> Vec<Vec<u8>> {
    list.iter().map(Element::to_vec).collect()
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(96))]

    #[test]
    fn matches_vec_model(
        steps in prop::collection::vec(step(), 0..250),
        node_size in prop_oneof![Just(-2), Just(-1), Just(3), Just(100)],
    ) {
        let limits = ListLimits::new(&Settings { list_node_size: node_size, ..Settings::default() });
        let (mut list, mut model) = (List::default(), Vec::new());
        let mut snapshot = (list.clone(), model.clone());
        for (i, step) in steps.into_iter().enumerate() {
            if i % 50 == 49 {
                prop_assert_eq!(elements(&snapshot.0), snapshot.1);
                snapshot = (list.clone(), model.clone());
            }
            match &step {
                Step::Push(_, text) | Step::Insert(_, text) | Step::Replace(_, text) => {
                    list.convert_for_elements([&text[..]].into_iter(), limits);
                }
                Step::Remove(..) | Step::RemoveEqual(..) => {}
            }
            apply(&mut list, &mut model, step);
            list.convert_to_listpack_if_small(limits);
            prop_assert_eq!(list.len(), model.len());
        }
        prop_assert_eq!(elements(&snapshot.0), snapshot.1);
        prop_assert_eq!(elements(&list), model.clone());
        for (index, text) in model.iter().enumerate() {
            prop_assert_eq!(list.get(index), Some(Element::from_bytes(text)));
        }
        prop_assert_eq!(list.get(model.len()), None);
        prop_assert!(list.iter_backwards().eq(model.iter().rev().map(|text| Element::from_bytes(text))));
        let middle = model.len() / 3;
        let part: Vec<_> = list.range(middle, 7).map(Element::to_vec).collect();
        prop_assert_eq!(&part[..], &model[middle..model.len().min(middle + 7)]);
    }
}

#[test]
fn limits_determine_encoding() {
    let grow = |node_size, count: usize, len: usize| {
        let limits =
            ListLimits::new(&Settings { list_node_size: node_size, ..Settings::default() });
        let mut list = List::default();
        let text = alloc::vec![b'x'; len];
        for _ in 0..count {
            list.convert_for_elements([&text[..]].into_iter(), limits);
            list.push(End::Back, &text);
        }
        let grown = list.encoding();
        drop(list.remove(0, count / 2 + 1));
        list.convert_to_listpack_if_small(limits);
        (grown, list.encoding())
    };
    for (node_size, count, len, expected) in [
        (3, 3, 1, (Listpack, Listpack)),
        (3, 4, 1, (Quicklist, Listpack)),
        (0, 1, 1, (Listpack, Listpack)),
        (0, 2, 1, (Quicklist, Listpack)),
        (100, 4, 3000, (Quicklist, Listpack)),
        (-1, 40, 100, (Quicklist, Listpack)),
        (-1, 39, 100, (Listpack, Listpack)),
        (-2, 79, 100, (Listpack, Listpack)),
        (-2, 80, 100, (Quicklist, Listpack)),
        (-2, 160, 100, (Quicklist, Quicklist)),
        (-5, 600, 100, (Listpack, Listpack)),
        (-9, 637, 100, (Quicklist, Listpack)),
    ] {
        let case = (node_size, count, len);
        assert_eq!(grow(node_size, count, len), expected, "{case:?}");
    }
}

#[test]
fn long_list_has_low_memory_overhead() {
    let mut list = List::default();
    list.convert_to_quicklist();
    for n in 0..100_000 {
        let end = if n % 2 == 0 { End::Front } else { End::Back };
        list.push(end, format!("element:{n:07}").as_bytes());
    }
    let per_element = list.memory_bytes() as f64 / 100_000.0;
    assert!(
        per_element < 17.5,
        "{per_element} bytes per element of 15 bytes plus header and trailer"
    );
    for remaining in (0..100_000).rev() {
        let end = remaining % 2;
        drop(list.remove(end * remaining, 1));
    }
    assert!(list.is_empty());
    assert!(list.memory_bytes() < 10_000);
}

#[test]
fn list_that_grows_at_both_ends_has_little_spare_capacity() {
    for period in [2, 3, 10, 50] {
        let mut list = List::default();
        for n in 0..800 {
            list.push(if n % period == 0 { End::Back } else { End::Front }, b"elements");
            let (memory, data) = (list.memory_bytes(), list.byte_len());
            assert!(memory <= data * 4 / 3 + 8, "{memory} bytes for {data} with period {period}");
        }
    }
}

#[test]
fn list_that_exceeds_one_buffer_stays_a_quicklist() {
    assert!(ListLimits::Elements(128).allow_listpack(1 << 20, 60));
    assert!(!ListLimits::Elements(128).allow_listpack(4 << 30, 60));
}
