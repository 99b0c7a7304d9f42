//! Stream round trips, payloads from a real server, and malformed input.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use proptest::prelude::*;

use super::{has_active_times, load, save, type_of};
use crate::keyspace::rdb::input::Input;
use crate::keyspace::rdb::output::Output;
use crate::keyspace::rdb::{RdbError, kind, restore};
use crate::keyspace::{KeyHasher, Value, ValueBuilder};
use crate::settings::Settings;
use crate::types::Element;
use crate::types::stream::{Group, Stream, StreamId, StreamLimits};

/// A `DUMP` payload from `redis-server` 7.0.15: four entries, one of which was deleted, and two
/// groups of which one has two consumers.
const REDIS_PAYLOAD: &[u8] = b"\x13\x01\x10\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x01\xc3@X@u\x18u\x00\x00\x00\x1f\x00\x03\x01\x01\x01\x02\x01\x84temp\x05\x84unit\x05\x00 \x0f\x00\x00 \x01\x07\x15\x01\x81C\x02\x05\x01\x03 \x0a\x04\x01\x01\xdf\xfd\x02`\x0d`\x0b\x0c\xff\x02\x01\x01\x85other\x06\x9ex\xe0\x14\x00\x01\x1f\x06 L\x02\x04\x01\x06 \x03\x01\x81F L\x00\xff\x03\x05\x07\x01\x01\x01\x02\x04\x02\x01g\x02\x00\x03\x03\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x01\xa2\xbe\x97\xfd\xa1\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x02\xa2\xbe\x97\xfd\xa1\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x02\x00\x00\x00\x00\x00\x00\x00\x00\xa2\xbe\x97\xfd\xa1\x01\x00\x00\x01\x02\x05alice\xa2\xbe\x97\xfd\xa1\x01\x00\x00\x02\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x02\x03bob\xa2\xbe\x97\xfd\xa1\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x00\x02\x00\x00\x00\x00\x00\x00\x00\x00\x01h\x05\x07\x81\xff\xff\xff\xff\xff\xff\xff\xff\x00\x00\x0a\x00S\xdd\x1cu\x117\xea\xb8";

/// The time at which its entries were delivered.
const DELIVERED_MS: i64 = 1_795_255_942_818;

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Formats the entries, one per line.
fn format_entries(stream: &Stream) -> Vec<String> {
    let format_pair = |(field, value): (Element<'_>, Element<'_>)| {
        format!(" {}={}", field.with_bytes(text), value.with_bytes(text))
    };
    let entries = stream.range(StreamId::MIN, StreamId::MAX);
    let line = |entry: crate::types::stream::Entry<'_>| {
        entry.id.with_text(text) + &entry.pairs().map(format_pair).collect::<String>()
    };
    entries.map(line).collect()
}

fn format_pending(group: &Group) -> Vec<String> {
    let line = |(id, pending): (&StreamId, &crate::types::stream::Pending)| {
        assert_eq!(pending.delivered_at_ms, DELIVERED_MS);
        let owner = text(group.owner(pending).expect("the entry has an owner").name());
        format!("{} {owner} {}", id.with_text(text), pending.deliveries)
    };
    group.pending().iter().map(line).collect()
}

/// The type byte that preserves all of the stream's state.
fn lossless_type(stream: &Stream) -> u8 {
    type_of(stream).max(kind::STREAM)
}

fn encode(stream: &Stream) -> Vec<u8> {
    encode_as(lossless_type(stream), stream)
}

fn encode_as(version: u8, stream: &Stream) -> Vec<u8> {
    let mut out = Vec::new();
    save(stream, version, &mut Output::new(&mut out, None));
    out
}

#[test]
fn loads_stream_from_redis() {
    let builder = ValueBuilder::new(&KeyHasher::new([3; 16]));
    let Ok(Value::Boxed(boxed)) =
        restore(REDIS_PAYLOAD, &builder, usize::MAX, usize::MAX).map(|(loaded, _)| loaded.value)
    else {
        panic!("expected a stream");
    };
    let stream: Stream = boxed.downcast_ref().cloned().unwrap();
    let expected =
        ["1-1 temp=21 unit=C", "2-0 other=xxxxxxxxxxxxxxxxxxxxxxxxxxxxxx", "5-7 temp=4 unit=F"];
    assert_eq!(format_entries(&stream), expected);
    assert_eq!((stream.len(), stream.entries_added()), (3, 4));
    assert_eq!(stream.last_id(), StreamId::new(5, 7));
    assert_eq!(stream.first_id(), StreamId::new(1, 1));
    assert_eq!(stream.max_deleted_id(), StreamId::new(1, 2));
    let group = stream.group(b"g").expect("the first group was loaded");
    assert_eq!(format_pending(group), ["1-1 alice 1", "1-2 alice 1", "2-0 bob 1"]);
    assert_eq!((group.entries_read, stream.lag_of(group)), (Some(3), Some(1)));
    let second = stream.group(b"h").expect("the second group was loaded");
    assert_eq!((second.entries_read, stream.lag_of(second)), (None, Some(0)));
    // The nodes match Redis's. Only the tail differs, by the active time that 7.0 lacks.
    let encoded = encode(&stream);
    let reloaded = load(kind::STREAM, &mut Input::new(&encoded)).expect("a saved stream loads");
    assert_eq!(encode(&reloaded), encoded);
}

/// Type 27 as Redis 8.8 writes it, with one released entry and one producer.
#[test]
fn loads_redis_8_8_format() {
    let mut stream = Stream::default();
    push_entry(&mut stream, StreamId::new(7, 0), 1);
    push_entry(&mut stream, StreamId::new(8, 0), 1);
    let mut group = Group::new(StreamId::new(8, 0), Some(2));
    group.add_consumer(b"c", 5);
    group.deliver(StreamId::new(7, 0), b"c", DELIVERED_MS, 2);
    group.release(StreamId::new(8, 0), 1);
    stream.add_group(b"g", group);
    stream.with_producers(|producers| {
        producers.record(b"p", b"iid", StreamId::new(7, 0), 7);
        producers.record(b"p", b"iie", StreamId::new(8, 0), 8);
    });
    let bytes = encode(&stream);
    assert!(
        bytes.ends_with(b"\x40\x64\x40\x64\x01\x01p\x02\x03iid\x07\x00\x03iie\x08\x00\x02\x00")
    );
    let mut input = Input::new(&bytes);
    let loaded = load(kind::STREAM_8_8, &mut input).expect("the Redis 8.8 format loads");
    assert!(input.is_empty());
    let group = loaded.group(b"g").expect("the group exists");
    assert!(group.released().eq([StreamId::new(8, 0)]));
    assert_eq!(loaded.producers(), stream.producers());
    for len in 0..bytes.len() {
        let truncated = load(kind::STREAM_8_8, &mut Input::new(&bytes[..len]));
        assert_eq!(truncated.err(), Some(RdbError::Truncated), "cut off at {len}");
    }
}

/// Version 15 as Redis 5 and 6 wrote it.
#[test]
fn loads_redis_5_format() {
    let mut stream = Stream::default();
    push_entry(&mut stream, StreamId::new(7, 0), 1);
    let mut bytes = encode(&stream);
    // Length 1, last id 7-0; then first id, deleted id, entries added and groups are cut off.
    bytes.truncate(bytes.len() - 6);
    bytes.extend_from_slice(b"\x01\x01g\x07\x00\x01");
    bytes.extend_from_slice(&StreamId::new(7, 0).to_bytes());
    bytes.extend_from_slice(&DELIVERED_MS.to_le_bytes());
    bytes.extend_from_slice(b"\x02\x01\x01c");
    bytes.extend_from_slice(&5_i64.to_le_bytes());
    bytes.push(1);
    bytes.extend_from_slice(&StreamId::new(7, 0).to_bytes());
    let mut input = Input::new(&bytes);
    let loaded = load(kind::STREAM_5_0, &mut input).expect("the Redis 5 format loads");
    assert!(input.is_empty());
    assert_eq!(loaded.entries_added(), 1);
    let group = loaded.group(b"g").expect("the group exists");
    assert_eq!(format_pending(group), ["7-0 c 2"]);
    assert_eq!((group.entries_read, loaded.lag_of(group)), (Some(1), Some(0)));
    let consumer = group.consumer(b"c").expect("the consumer exists");
    assert_eq!((consumer.seen_at_ms, consumer.active_at_ms), (5, 5));
}

/// Appends an entry. `shape` selects one of four sets of fields and values.
fn push_entry(stream: &mut Stream, id: StreamId, shape: u8) {
    let long = [b'v'; 70];
    let texts: &[(&[u8], &[u8])] = match shape {
        0 => &[(b"a", b"1"), (b"b", b"-70000")],
        1 => &[(b"a", b"x")],
        2 => &[(b"a", &long), (b"b", b"")],
        _ => &[(&long, b"9223372036854775807")],
    };
    let pairs =
        texts.iter().map(|(field, value)| (Element::from_bytes(field), Element::from_bytes(value)));
    let settings =
        Settings { stream_node_bytes: 300, stream_node_entries: 5, ..Settings::default() };
    let bytes = texts.iter().map(|(field, value)| (field.len() + value.len()) as u64).sum();
    stream.push(id, pairs, bytes, StreamLimits::new(&settings));
}

fn streams() -> impl Strategy<Value = Stream> {
    let entries = proptest::collection::vec((1..1000_u64, any::<u64>(), 0..4_u8, 0..5_u8), 0..40);
    let groups = proptest::collection::vec((0..50_u64, prop::option::of(0..50_i64)), 0..4);
    let pending = proptest::collection::vec((0..40_usize, 0..3_u8, 0..4_u8), 0..30);
    (entries, groups, pending).prop_map(|(entries, groups, pending)| {
        let mut stream = Stream::default();
        let mut ids = Vec::new();
        for (ms, seq, shape, delete) in entries {
            let id = StreamId::new(stream.last_id().ms + ms, seq);
            push_entry(&mut stream, id, shape);
            ids.push(id);
            if delete == 0 {
                stream.remove(id);
            }
        }
        for (number, (ms, entries_read)) in groups.into_iter().enumerate() {
            let mut group = Group::new(StreamId::new(ms, 1), entries_read);
            for (entry, consumer, deliveries) in &pending {
                let Some(id) = ids.get(entry * (number + 1) % 40) else { continue };
                group.add_consumer(&[*consumer], i64::from(*consumer) - 1);
                group.deliver(*id, &[*consumer], DELIVERED_MS, u64::from(*deliveries));
                if *deliveries == 3 {
                    group.release(*id, 3);
                }
            }
            stream.add_group(format!("g{number}").as_bytes(), group);
        }
        if ids.len() % 3 == 1 {
            stream.with_producers(|producers| {
                for (number, id) in ids.iter().enumerate() {
                    producers.record(&[number as u8 % 4], &[number as u8], *id, id.ms);
                }
            });
        }
        stream
    })
}

/// Exercises a loaded stream to check that it is internally consistent.
fn assert_consistent(mut stream: Stream) {
    let _ = (format_entries(&stream), stream.last_entry_id());
    assert_eq!(stream.range(StreamId::MIN, StreamId::MAX).count() as u64, stream.len());
    let ids: Vec<_> = stream.range_backwards(StreamId::MIN, StreamId::MAX).map(|e| e.id).collect();
    for (_, group) in stream.groups() {
        let owned =
            |(id, pending)| group.owner(pending).is_none_or(|owner| owner.pending().contains(id));
        assert!(group.pending().iter().all(owned), "group and consumer pending lists agree");
        let _ = stream.lag_of(group);
    }
    for id in ids {
        assert!(stream.contains(id));
        assert!(stream.remove(id));
    }
    assert_eq!((stream.len(), stream.node_count()), (0, 0));
}

proptest! {
    #[test]
    fn streams_round_trip(stream in streams()) {
        let bytes = encode(&stream);
        let mut input = Input::new(&bytes);
        let reloaded = load(lossless_type(&stream), &mut input).expect("a saved stream loads");
        prop_assert!(input.is_empty());
        prop_assert_eq!(reloaded.producers(), stream.producers());
        prop_assert_eq!(encode(&reloaded), bytes);
        let old = encode_as(type_of(&stream), &stream);
        let mut input = Input::new(&old);
        let same = load(type_of(&stream), &mut input).expect("a saved stream loads");
        prop_assert!(input.is_empty());
        prop_assert_eq!(encode(&same), encode(&stream));
        prop_assert_eq!(has_active_times(&same), has_active_times(&stream));
        prop_assert_eq!(format_entries(&reloaded), format_entries(&stream));
        prop_assert_eq!(reloaded.node_count(), stream.node_count());
        for (node, other) in reloaded.nodes().zip(stream.nodes()) {
            prop_assert_eq!(node.1.listpack_bytes(), other.1.listpack_bytes());
        }
        assert_consistent(reloaded);
    }

    #[test]
    fn corrupt_stream_is_rejected_or_consistent(
        stream in streams(),
        damage in proptest::collection::vec((any::<prop::sample::Index>(), any::<u8>()), 1..4),
        other in prop::option::of(prop_oneof![Just(kind::STREAM_7_0), Just(kind::STREAM_5_0)]),
    ) {
        let mut bytes = encode(&stream);
        for (offset, byte) in damage {
            let offset = offset.index(bytes.len());
            bytes[offset] = byte;
        }
        if let Ok(loaded) = load(other.unwrap_or(lossless_type(&stream)), &mut Input::new(&bytes)) {
            let encoded = encode(&loaded);
            let reloaded = load(lossless_type(&loaded), &mut Input::new(&encoded)).expect("a saved stream loads");
            prop_assert_eq!(encode(&reloaded), encoded);
            assert_consistent(loaded);
        }
    }
}

#[test]
fn deleted_entry_below_its_predecessors_is_rejected() {
    let mut stream = Stream::default();
    for ms in [100, 177] {
        push_entry(&mut stream, StreamId::new(ms, 0), 1);
    }
    stream.remove(StreamId::new(177, 0));
    let mut bytes = encode(&stream);
    assert!(load(kind::STREAM, &mut Input::new(&bytes)).is_ok());
    // The deleted entry stores its distance from the master ID.
    let distance = bytes.iter().position(|byte| *byte == 77).expect("the distance is stored");
    bytes[distance] = 0;
    assert!(load(kind::STREAM, &mut Input::new(&bytes)).is_err());
}

#[test]
fn inconsistent_streams_are_rejected() {
    let mut stream = Stream::default();
    for ms in 1..=3 {
        push_entry(&mut stream, StreamId::new(ms, 0), 1);
    }
    let mut group = Group::new(StreamId::new(1, 0), Some(1));
    group.add_consumer(b"c", 1);
    group.deliver(StreamId::new(1, 0), b"c", 1, 1);
    stream.add_group(b"g", group);
    let valid = encode(&stream);
    let listpack = 1 + 17 + 1;
    let trailer = listpack + usize::from(valid[listpack - 1]);
    let mut corrupt_count = 0;
    for (case, offset, byte) in [
        ("a master ID greater than the last ID", 9, 9),
        ("more entries than there are", listpack + 6, 4),
        ("a deleted entry that is not there", listpack + 8, 1),
        ("no fields", listpack + 10, 0),
        ("a wrong total", listpack, 9),
        ("a wrong number of elements", listpack + 4, 9),
        ("another length", trailer, 4),
        ("a last id before the last entry", trailer + 1, 2),
        ("more groups than there are", trailer + 8, 2),
        ("more pending entries than there are", trailer + 14, 2),
    ] {
        let mut corrupted = valid.clone();
        assert_ne!(corrupted[offset], byte, "{case}");
        corrupted[offset] = byte;
        let loaded = load(kind::STREAM, &mut Input::new(&corrupted));
        assert!(loaded.is_err(), "{case}");
        corrupt_count += usize::from(matches!(loaded, Err(RdbError::Corrupt(_))));
    }
    assert!(corrupt_count >= 6, "only {corrupt_count} cases were reported as corrupt");
    let whole: Box<[u8]> = valid.into();
    for len in 0..whole.len() {
        let truncated = load(kind::STREAM, &mut Input::new(&whole[..len]));
        assert_eq!(truncated.err(), Some(RdbError::Truncated), "cut off at {len}");
    }
}
