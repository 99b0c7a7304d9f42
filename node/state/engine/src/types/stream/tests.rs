//! Model tests of the stream against a plain map of entries.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec;
use alloc::vec::Vec;

use proptest::prelude::*;

use super::*;

type Fields = Vec<(Vec<u8>, Vec<u8>)>;

/// The reference model.
#[derive(Default)]
struct Model {
    entries: BTreeMap<StreamId, Fields>,
    last_id: StreamId,
}

fn limits(bytes: u64, entries: u64) -> StreamLimits {
    StreamLimits::new(&Settings {
        stream_node_bytes: bytes,
        stream_node_entries: entries,
        ..Settings::default()
    })
}

fn push(stream: &mut Stream, id: StreamId, fields: &Fields, limits: StreamLimits) {
    let pairs = fields
        .iter()
        .map(|(field, value)| (Element::from_bytes(field), Element::from_bytes(value)));
    let bytes = fields.iter().map(|(field, value)| (field.len() + value.len()) as u64).sum();
    stream.push(id, pairs, bytes, limits);
}

fn fields_of(entry: &Entry<'_>) -> Fields {
    entry.pairs().map(|(field, value)| (field.to_vec(), value.to_vec())).collect()
}

fn fields(texts: &[&str]) -> Fields {
    let pairs = texts.as_chunks::<2>().0.iter();
    pairs.map(|[field, value]| (field.as_bytes().to_vec(), value.as_bytes().to_vec())).collect()
}

impl Model {
    fn assert_matches(&self, stream: &Stream) {
        let all = (StreamId::MIN, StreamId::MAX);
        self.assert_range_matches(stream, all);
        let ends = self.entries.keys().step_by(7).copied().collect::<Vec<_>>();
        for pair in ends.windows(2) {
            self.assert_range_matches(stream, (pair[0], pair[1]));
            self.assert_range_matches(
                stream,
                (pair[0].next().expect("test IDs are small"), pair[1]),
            );
        }
        assert_eq!(stream.len(), self.entries.len() as u64);
        assert_eq!(stream.last_id(), self.last_id);
        assert_eq!(stream.last_entry_id(), self.entries.last_key_value().map(|(id, _)| *id));
        let first = self.entries.first_key_value().map(|(id, _)| *id);
        assert_eq!(stream.first_id(), first.unwrap_or(StreamId::MIN));
        for (id, expected) in &self.entries {
            assert_eq!(&fields_of(&stream.get(*id).expect("the entry was added")), expected);
        }
        let node_bytes: usize = stream.nodes.values().map(|node| node.heap_bytes()).sum();
        assert_eq!(stream.node_bytes, node_bytes, "node_bytes is tracked exactly");
    }

    fn assert_range_matches(&self, stream: &Stream, (start, end): (StreamId, StreamId)) {
        let to_pair = |entry: Entry<'_>| (entry.id, fields_of(&entry));
        let expected: Vec<_> =
            self.entries.range(start..=end.max(start)).map(|(id, f)| (*id, f.clone())).collect();
        let actual: Vec<_> = stream.range(start, end).map(to_pair).collect();
        assert_eq!(actual, expected);
        let mut actual: Vec<_> = stream.range_backwards(start, end).map(to_pair).collect();
        actual.reverse();
        assert_eq!(actual, expected);
    }
}

#[derive(Clone, Debug)]
enum Step {
    Push { ms: u64, seq: u64, shape: usize, len: usize },
    Remove(usize),
    Trim { keep: u64, approximate: bool },
    TrimId(usize),
}

fn steps() -> impl Strategy<Value = Vec<Step>> {
    let step = prop_oneof![
        8 => (0..3_u64, 0..4_u64, 0..4_usize, 0..300_usize)
            .prop_map(|(ms, seq, shape, len)| Step::Push { ms, seq, shape, len }),
        3 => any::<usize>().prop_map(Step::Remove),
        1 => (0..60_u64, any::<bool>()).prop_map(|(keep, approximate)| Step::Trim { keep, approximate }),
        1 => any::<usize>().prop_map(Step::TrimId),
    ];
    proptest::collection::vec(step, 1..200)
}

/// Returns one of a few sets of fields, so that consecutive entries sometimes share field names.
fn fields_with_shape(shape: usize, len: usize) -> Fields {
    let long = "x".repeat(len);
    match shape {
        0 => fields(&["temperature", "21", "humidity", &long]),
        1 => fields(&["temperature", &long, "humidity", "-40000"]),
        2 => fields(&["other", "9223372036854775807"]),
        _ => fields(&["temperature", "", "", &long, "007", "1"]),
    }
}

fn apply(step: &Step, stream: &mut Stream, model: &mut Model, limits: StreamLimits) {
    let trim = |threshold, approximate| TrimOptions {
        threshold,
        approximate,
        limit: 0,
        references: ReferencePolicy::Keep,
    };
    let pick = |model: &Model, index: usize| {
        let nth = index % model.entries.len().max(1);
        model.entries.keys().nth(nth).copied()
    };
    match *step {
        Step::Push { ms, seq, shape, len } => {
            let StreamId { ms: last_ms, seq: last_seq } = model.last_id;
            let seq = if ms == 0 { last_seq + 1 + seq } else { seq };
            let id = StreamId::new(last_ms + ms, seq);
            let entry = fields_with_shape(shape, len);
            push(stream, id, &entry, limits);
            model.entries.insert(id, entry);
            model.last_id = id;
        }
        Step::Remove(index) => {
            let Some(id) = pick(model, index) else { return };
            assert!(stream.remove(id));
            assert!(!stream.remove(id), "an entry is removed only once");
            model.entries.remove(&id);
        }
        Step::Trim { keep, approximate } => {
            let before = model.entries.len() as u64;
            let removed = stream.trim(trim(Threshold::Length(keep), approximate)).len();
            assert!(
                removed <= before.saturating_sub(keep),
                "trimming keeps at least the requested length"
            );
            assert!(
                approximate || removed == before.saturating_sub(keep),
                "exact trimming reaches the requested length"
            );
            (0..removed).for_each(|_| drop(model.entries.pop_first()));
        }
        Step::TrimId(index) => {
            let Some(id) = pick(model, index) else { return };
            drop(stream.trim(trim(Threshold::Id(id), false)));
            model.entries = model.entries.split_off(&id);
        }
    }
}

proptest! {
    #[test]
    fn matches_map_model(
        steps in steps(),
        bytes in prop_oneof![Just(0_u64), 1..2000_u64],
        entries in prop_oneof![Just(0_u64), 1..12_u64],
    ) {
        let limits = limits(bytes, entries);
        let (mut stream, mut model) = (Stream::default(), Model::default());
        for step in &steps {
            apply(step, &mut stream, &mut model, limits);
        }
        model.assert_matches(&stream);
    }
}

fn stream_with_entries(count: u64, limits: StreamLimits) -> Stream {
    let mut stream = Stream::default();
    for ms in 1..=count {
        push(&mut stream, StreamId::new(ms, 0), &fields(&["field", &format!("{ms}")]), limits);
    }
    stream
}

#[test]
fn node_is_full_at_either_limit() {
    assert_eq!(stream_with_entries(25, limits(0, 10)).node_count(), 3);
    assert_eq!(stream_with_entries(25, limits(0, 0)).node_count(), 1);
    assert_eq!(stream_with_entries(25, limits(1, 0)).node_count(), 25);
    let mut stream = stream_with_entries(10, limits(0, 10));
    assert!(stream.remove(StreamId::new(3, 0)));
    push(&mut stream, StreamId::new(20, 0), &fields(&["a", "b"]), limits(0, 10));
    assert_eq!(stream.node_count(), 2, "deleted entries count toward the node limit");
}

#[test]
fn empty_node_is_removed() {
    let mut stream = stream_with_entries(20, limits(0, 10));
    (1..=10).for_each(|ms| assert!(stream.remove(StreamId::new(ms, 0))));
    assert_eq!((stream.node_count(), stream.len()), (1, 10));
    assert_eq!(stream.first_id(), StreamId::new(11, 0));
    assert_eq!(stream.max_deleted_id(), StreamId::new(10, 0));
}

#[test]
fn approximate_trimming_removes_whole_nodes() {
    let trim = |keep, limit| TrimOptions {
        threshold: Threshold::Length(keep),
        approximate: true,
        limit,
        references: ReferencePolicy::Keep,
    };
    let mut stream = stream_with_entries(100, limits(0, 10));
    assert_eq!(stream.trim(trim(55, 0)).len(), 40);
    assert_eq!(stream.trim(trim(0, 25)).len(), 20, "two nodes are within the limit");
    assert_eq!(stream.trim(trim(0, 5)).len(), 0, "a node is more than the limit");
    assert_eq!(stream.len(), 40);
}

#[test]
fn acked_trimming_keeps_referenced_entries() {
    let mut stream = stream_with_entries(20, limits(0, 5));
    stream.add_group(b"g", Group::new(StreamId::new(12, 0), None));
    let group = stream.group_mut(b"g").expect("the group was just added");
    group.add_consumer(b"c", 0);
    group.deliver(StreamId::new(3, 0), b"c", 0, 1);
    group.deliver(StreamId::new(99, 0), b"c", 0, 1);
    let trim = |references, approximate| TrimOptions {
        threshold: Threshold::Length(2),
        approximate,
        limit: 0,
        references,
    };
    let mut copy = stream.clone();
    assert_eq!(
        copy.trim(trim(ReferencePolicy::Acknowledged, true)).len(),
        0,
        "the first node has a referenced entry"
    );
    assert_eq!(copy.trim(trim(ReferencePolicy::Acknowledged, false)).len(), 11);
    assert_eq!(copy.first_id(), StreamId::new(3, 0));
    assert_eq!(stream.trim(trim(ReferencePolicy::Delete, false)).len(), 18);
    let pending = stream.group(b"g").expect("the group still exists").pending().keys().copied();
    assert_eq!(pending.collect::<Vec<_>>(), [StreamId::new(99, 0)]);
}

#[test]
fn pending_entries_follow_their_owner() {
    let mut group = Group::new(StreamId::MIN, None);
    let id = |ms| StreamId::new(ms, 0);
    let names = |group: &Group| -> Vec<String> {
        let format_consumer =
            |c: &Consumer| format!("{}:{}", String::from_utf8_lossy(c.name()), c.pending().len());
        group.consumers().map(format_consumer).collect()
    };
    for name in [&b"b"[..], b"a", b"c"] {
        assert!(group.add_consumer(name, 5));
    }
    assert!(!group.add_consumer(b"a", 6), "the consumer already exists");
    group.deliver(id(1), b"a", 1, 1);
    group.deliver(id(2), b"a", 1, 1);
    group.deliver(id(2), b"b", 2, 2);
    assert_eq!(names(&group), ["a:1", "b:1", "c:0"]);
    assert_eq!(group.owner(&group.pending()[&id(2)]).map(Consumer::name), Some(&b"b"[..]));
    assert_eq!(group.remove_consumer(b"b").map(|consumer| consumer.pending().len()), Some(1));
    assert!(group.remove_consumer(b"b").is_none());
    assert!(group.add_consumer(b"d", 7), "a new consumer can use the freed slot");
    assert_eq!(names(&group), ["a:1", "c:0", "d:0"]);
    let range = id(0)..=id(9);
    assert_eq!(group.pending_in(range.clone(), None).count(), 1);
    assert_eq!(group.pending_in(range, group.consumer(b"d")).count(), 0);
    assert!(group.acknowledge(id(1)) && !group.acknowledge(id(1)));
    assert_eq!(names(&group), ["a:0", "c:0", "d:0"]);
}

#[test]
fn lag_is_known_unless_entries_were_deleted() {
    let mut stream = stream_with_entries(5, limits(0, 0));
    let group_at = |ms| Group::new(StreamId::new(ms, 0), None);
    let lags = |stream: &Stream| (0..7).map(|ms| stream.lag_of(&group_at(ms))).collect::<Vec<_>>();
    assert_eq!(lags(&stream), vec![Some(5), Some(4), None, None, None, Some(0), None]);
    stream.remove(StreamId::new(3, 0));
    assert_eq!(lags(&stream), vec![None, None, None, None, None, Some(0), None]);
    stream.add_group(b"g", group_at(0));
    for ms in [1, 2, 4, 5] {
        stream.advance_group(b"g", StreamId::new(ms, 0));
    }
    assert_eq!(stream.group(b"g").and_then(|g| g.entries_read), Some(5));
}

#[test]
fn last_node_has_little_spare_capacity() {
    let (mut stream, entry) = (Stream::default(), fields(&["body", &"x".repeat(300)]));
    for ms in 1..=12 {
        push(&mut stream, StreamId::new(ms, 0), &entry, StreamLimits::new(&Settings::default()));
        let bytes = stream.memory_bytes();
        assert!(bytes <= 150 + 400 * ms as usize, "{bytes} bytes for {ms} entries");
    }
}

#[test]
fn node_is_smaller_than_listpack() {
    for (entry, max_ratio) in [
        (fields(&["field", "value"]), 0.8),
        (fields(&["temperature", "21", "humidity", "70", "name", "a sensor"]), 0.8),
        (fields(&["body", &"x".repeat(200)]), 1.0),
    ] {
        let mut stream = Stream::default();
        for ms in 0..1000 {
            let id = StreamId::new(1_700_000_000_000 + ms * 7, ms % 3);
            push(&mut stream, id, &entry, StreamLimits::new(&Settings::default()));
        }
        // The last node has room to grow.
        let full = || stream.nodes.values().rev().skip(1);
        let listpacks: u64 = full().map(|node| node.listpack_bytes()).sum();
        let ratio = full().map(|node| node.heap_bytes()).sum::<usize>() as f64 / listpacks as f64;
        assert!(ratio < max_ratio, "{ratio} of the bytes for {} fields", entry.len());
    }
}
