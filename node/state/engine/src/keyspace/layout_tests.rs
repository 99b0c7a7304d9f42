//! Model tests of [`Entry`] across all representations and mutations.

use alloc::vec;

use super::*;
use crate::rng::Rng;
use crate::types::End;

/// The expected contents of an entry.
#[derive(Clone, Debug, PartialEq)]
struct Model {
    key: Vec<u8>,
    expire_at_ms: Option<u64>,
    string: Vec<u8>,
}

fn assert_matches_model(entry: &Entry, model: &Model) {
    assert_eq!(entry.key(), model.key);
    assert_eq!(entry.expire_at_ms(), model.expire_at_ms);
    let ValueRef::String(string) = entry.value() else { panic!("expected a string") };
    assert_eq!(string.to_vec(), model.string);
}

/// Lengths on both sides of every limit.
const LENGTHS: [usize; 16] =
    [0, 1, 7, 8, 9, 44, 63, 64, 255, 256, 2044, 2046, 4086, 4087, 4088, 10_000];

fn random_bytes(rng: &mut Rng, len: usize) -> Vec<u8> {
    (0..len).map(|_| rng.next_u64() as u8).collect()
}

fn random_string(rng: &mut Rng) -> Vec<u8> {
    if rng.below(4) == 0 {
        return itoa::Buffer::new().format(rng.next_u64() as i64).as_bytes().to_vec();
    }
    let len = LENGTHS[rng.below(LENGTHS.len())];
    random_bytes(rng, len)
}

fn mutate(entry: &mut Entry, model: &mut Model, rng: &mut Rng) {
    match rng.below(5) {
        0 => {
            model.string = random_string(rng);
            drop(entry.overwrite(Content::String(StringRef::from_bytes(&model.string))));
            assert!(!entry.is_raw());
        }
        1 => {
            model.string = random_string(rng);
            let owned = Value::String(StringValue::Bytes(model.string.clone()));
            entry.overwrite(Content::Owned(owned));
        }
        2 => {
            model.expire_at_ms = Some(rng.next_u64() >> 1).filter(|at_ms| at_ms % 3 > 0);
            entry.set_expiry(model.expire_at_ms);
        }
        3 => {
            let len = model.string.len() + [0, 1, 8, 50, 3000][rng.below(5)];
            model.string.resize(len, 0);
            let grown = entry.grow_string(len);
            assert_eq!(grown, model.string);
            if let Some(last) = grown.last_mut() {
                *last = 7;
                *model.string.last_mut().expect("the model has the same length") = 7;
            }
            assert!(entry.is_raw());
        }
        _ => {
            let access = rng.next_u64() as u32 & usage::ACCESS_MASK;
            entry.set_access(access);
            assert_eq!(entry.access(), access);
        }
    }
}

#[test]
fn string_entry_matches_model() {
    let mut rng = Rng::new(1);
    for len in [0, 1, 16, 255, 256, 5000] {
        for _ in 0..20 {
            let string = random_string(&mut rng);
            let mut model = Model { key: random_bytes(&mut rng, len), expire_at_ms: None, string };
            let content = Content::String(StringRef::from_bytes(&model.string));
            let mut entry = Entry::new(&model.key, content, None);
            for _ in 0..40 {
                assert_matches_model(&entry, &model);
                mutate(&mut entry, &mut model, &mut rng);
            }
            assert_matches_model(&entry, &model);
            match entry.into_value() {
                Value::String(StringValue::Bytes(bytes)) => assert_eq!(bytes, model.string),
                Value::String(StringValue::Integer(value)) => {
                    assert_eq!(itoa::Buffer::new().format(value).as_bytes(), model.string);
                }
                other => panic!("expected a string, got {other:?}"),
            }
        }
    }
}

#[test]
fn entry_owns_and_returns_collections() {
    for expire_at_ms in [None, Some(5)] {
        let mut entry = Entry::new(b"list", Content::Owned(List::empty()), expire_at_ms);
        entry.collection_mut::<List>().expect("the value is a list").push(End::Back, b"element");
        assert!(entry.collection_mut::<Set>().is_none(), "a list must not downcast to a set");
        entry.set_expiry(Some(77));
        assert_eq!(entry.expire_at_ms(), Some(77));
        let ValueRef::List(list) = entry.value() else { panic!("expected a list") };
        assert_eq!(list.len(), 1);
        let Value::List(list) = entry.into_value() else { panic!("expected a list") };
        assert_eq!(list.get(0).expect("the list has an element").to_vec(), b"element");
    }
    for value in [Set::empty(), SortedSet::empty(), Hash::empty()] {
        let mut entry = Entry::new(b"k", Content::Owned(value), None);
        entry.overwrite(Content::String(StringRef::Integer(1)));
        entry.overwrite(Content::Owned(Hash::empty()));
        assert!(entry.collection_mut::<Hash>().is_some());
    }
}

#[test]
fn collection_follows_a_key_of_any_length() {
    for key_len in (0..20).chain(250..265) {
        let key = vec![b'k'; key_len];
        let mut entry = Entry::new(&key, Content::Owned(List::empty()), None);
        entry.collection_mut::<List>().expect("the value is a list").push(End::Back, b"element");
        let before = entry.copy();
        entry.set_expiry(Some(77));
        entry.reallocate(true);
        for entry in [before, entry.copy(), entry] {
            assert_eq!(entry.key(), key);
            let ValueRef::List(list) = entry.value() else { panic!("expected a list") };
            assert_eq!(list.get(0).expect("the list has an element").to_vec(), b"element");
        }
    }
}

#[test]
fn small_entry_is_one_allocation() {
    let value = vec![b'v'; 32];
    let entry = Entry::new(&[b'k'; 16], Content::String(StringRef::Bytes(&value)), None);
    assert_eq!(entry.memory_bytes(), 8 + 16 + 32);
    let entry = Entry::new(&[b'k'; 16], Content::String(StringRef::Integer(1)), Some(9));
    assert_eq!(entry.memory_bytes(), 8 + 8 + 8 + 16);
}

#[test]
fn similar_sized_value_is_overwritten_in_place() {
    let mut entry = Entry::new(b"key", Content::String(StringRef::Bytes(&[1; 30])), None);
    let before = entry.byte_ptr(0);
    for len in [30, 20, 29, 1] {
        entry.overwrite(Content::String(StringRef::Bytes(&vec![2; len])));
        assert_eq!(entry.byte_ptr(0), before, "{len} bytes fit");
    }
    let mut entry = Entry::new(b"key", Content::String(StringRef::Bytes(&[1; 1000])), None);
    entry.overwrite(Content::String(StringRef::Bytes(&[2; 10])));
    assert!(entry.memory_bytes() < 100, "excess capacity is released");
}

#[test]
fn appends_rarely_reallocate() {
    let mut entry = Entry::new(b"key", Content::String(StringRef::Bytes(b"")), None);
    let (mut moves, mut previous) = (0, entry.grow_string(1).as_ptr());
    for len in 1..=100_000 {
        let address = entry.grow_string(len).as_ptr();
        moves += usize::from(address != previous);
        previous = address;
    }
    assert!(moves < 40, "a hundred thousand appends moved the string {moves} times");
}

#[test]
fn keys_are_compared_in_every_byte() {
    for len in 0..40 {
        let key = alloc::vec![b'k'; len];
        let entry = Entry::new(&key, Content::String(StringRef::Bytes(b"k")), None);
        assert!(entry.has_key(&key) && !entry.has_key(&[&key[..], b"k"].concat()), "{len}");
        for position in 0..len {
            let mut other = key.clone();
            other[position] = b'x';
            assert!(!entry.has_key(&other), "byte {position} of {len}");
        }
    }
}
