//! RDB round trips, payloads from a real server, and malformed input.

use alloc::format;
use alloc::string::String;
use alloc::vec;

use proptest::prelude::*;

use super::*;
use crate::keyspace::{Content, KeyHasher, StringRef, StringValue, Value};
use crate::types::End;
use crate::types::stream::StreamId;
use crate::types::{Element, Encoding, SortedSet};

fn builder() -> ValueBuilder {
    ValueBuilder::new(&KeyHasher::new([3; 16]))
}

fn entry(value: Value) -> Entry {
    Entry::new(b"k", Content::Owned(value), None)
}

/// Checks that an entry survives `DUMP` and `RESTORE`, and a compressed save and load. Returns the
/// restored entry.
fn round_trip(entry: &Entry) -> Entry {
    let payload = dump(entry);
    let (loaded, _) =
        restore(&payload, &builder(), usize::MAX, usize::MAX).expect("a dumped payload restores");
    let mut restored = Entry::new(b"k", Content::Owned(loaded.value), None);
    restored.set_raw(loaded.raw);
    assert_eq!(dump(&restored), payload);
    let mut compressed = Vec::new();
    let options =
        SaveOptions { compressor: Some(&mut Compressor::default()), ..SaveOptions::default() };
    save_value_with(entry, options, &mut compressed);
    let mut input = Input::new(&compressed);
    let kind = type_of(entry);
    let reloaded =
        load_entry(b"k", None, kind, &mut input, &builder()).expect("a saved value loads");
    assert_eq!((dump(&reloaded), input.len()), (payload, 0));
    if compressed.len() < 1000 {
        assert_prefixes_truncated(kind, &compressed);
    }
    assert_eq!(restored.encoding(), entry.encoding());
    restored
}

#[test]
fn strings_keep_their_encoding() {
    let long = vec![b'x'; 20_000];
    for text in [&b""[..], b"a", b"007", b"12", b"-129", b"70000", b"9999999999", &long] {
        let plain = Entry::new(b"k", Content::String(StringRef::from_bytes(text)), None);
        let unencoded = Entry::new(b"k", Content::String(StringRef::Bytes(text)), None);
        let mut raw = Entry::new(b"k", Content::String(StringRef::Bytes(text)), None);
        raw.set_raw(true);
        for original in [plain, unencoded, raw] {
            let restored = round_trip(&original);
            assert_eq!(format!("{:?}", restored.value()), format!("{:?}", original.value()));
        }
    }
}

#[test]
fn collections_keep_their_order_and_encoding() {
    let builder = builder();
    let texts = [&b"zebra"[..], b"1", b"-5000", b"", b"70000", b"9223372036854775807", b"ant"];
    for encoding in [Encoding::Listpack, Encoding::Quicklist] {
        for count in [1, texts.len(), 5000] {
            let mut list = builder.new_list(encoding);
            (0..count).for_each(|n| list.push(End::Back, texts[n % texts.len()]));
            let restored = round_trip(&entry(Value::List(list)));
            let crate::keyspace::ValueRef::List(list) = restored.value() else {
                panic!("expected a list")
            };
            let actual = list.iter().map(Element::to_vec).collect::<Vec<_>>();
            let expected = (0..count).map(|n| texts[n % texts.len()].to_vec());
            assert_eq!(actual, expected.collect::<Vec<_>>());
        }
    }
    for encoding in [Encoding::Intset, Encoding::Listpack, Encoding::Hashtable] {
        let mut set = builder.new_set(encoding);
        for member in [b"30".as_slice(), b"-1", b"70000", b"2"] {
            builder.set_insert(&mut set, Element::from_bytes(member));
        }
        let restored = round_trip(&entry(Value::Set(set)));
        let crate::keyspace::ValueRef::Set(set) = restored.value() else {
            panic!("expected a set")
        };
        let actual = set.iter().map(Element::to_vec).collect::<Vec<_>>();
        assert_eq!(actual, [b"30".as_slice(), b"-1", b"70000", b"2"]);
    }
    for expiry_times in [[Some(5), None, Some(3)], [None, Some(1 << 45), Some(2)]] {
        let mut set = builder.new_set(Encoding::Listpack);
        for (index, member) in texts.iter().enumerate() {
            builder.set_insert(&mut set, Element::from_bytes(member));
            builder.set_member_expiry(&mut set, member, expiry_times[index % 3]);
        }
        let restored = round_trip(&entry(Value::Set(set.clone())));
        let crate::keyspace::ValueRef::Set(restored) = restored.value() else {
            panic!("expected a set")
        };
        assert!(restored.records().eq(set.records()));
    }
    for encoding in [Encoding::Listpack, Encoding::Hashtable] {
        let mut hash = builder.new_hash(encoding);
        for field in texts {
            builder.hash_insert(&mut hash, field, b"value", None);
        }
        round_trip(&entry(Value::Hash(hash)));
    }
    for encoding in [Encoding::ListpackEx, Encoding::Hashtable] {
        for expiry_times in [[Some(5), None, Some(3)], [None, Some(1 << 45), Some(2)], [None; 3]] {
            let mut hash = builder.new_hash(encoding);
            for (index, field) in texts.iter().enumerate() {
                builder.hash_insert(&mut hash, field, b"value", expiry_times[index % 3]);
            }
            round_trip(&entry(Value::Hash(hash)));
        }
    }
    for is_listpack in [true, false] {
        let mut set = SortedSet::default();
        let scores = [f64::NEG_INFINITY, -1.5, -0.0, 0.1, 3.0, 1e300, f64::INFINITY];
        for (member, score) in texts.iter().zip(scores) {
            builder.zset_insert(&mut set, is_listpack, member, score);
        }
        round_trip(&entry(Value::SortedSet(set)));
    }
}

/// Formats a value for comparison.
fn describe(value: &Value) -> String {
    let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
    let mut tokens = Vec::new();
    let prefix = match value {
        Value::String(StringValue::Integer(value)) => return format!("string: {value}"),
        Value::String(StringValue::Bytes(bytes)) => return format!("string: {}", text(bytes)),
        Value::List(list) => {
            list.iter().for_each(|element| tokens.push(element.with_bytes(text)));
            format!("list {}:", list.encoding().name())
        }
        Value::Set(set) => {
            set.iter().for_each(|member| tokens.push(member.with_bytes(text)));
            format!("set {}:", set.encoding().name())
        }
        Value::Hash(hash) => {
            for record in hash.records() {
                tokens.extend([record.field.with_bytes(text), record.value.with_bytes(text)]);
                tokens.extend(record.expire_time_ms.map(|at_ms| format!("until {at_ms}")));
            }
            format!("hash {}:", hash.encoding().name())
        }
        Value::Boxed(boxed) => {
            let stream: &crate::types::Stream = boxed.downcast_ref().unwrap();
            let ids = stream.range(StreamId::MIN, StreamId::MAX).map(|entry| entry.id);
            tokens.extend(ids.map(|id| id.with_text(text)));
            String::from("stream:")
        }
        Value::SortedSet(set) => {
            set.ascend(0, set.len(), |member, score| {
                tokens.push(format!("{}={score}", text(member)));
            });
            format!("zset {}:", set.encoding())
        }
    };
    format!("{prefix} {}", tokens.join(" "))
}

/// The payloads are `DUMP` replies from Redis 7.0.15.
#[test]
fn loads_payloads_from_redis() {
    let table: &[(&[u8], &str)] = &[
        (b"\x00\xc190\x0a\x00\x9d\x94\xea'\x93\xfc\x08\xb9", "string: 12345"),
        (b"\x00\xc3\x0a<\x02aba\xe0.\x01\x01ab\x0a\x00\xbb\x16\xd3\xeb\xaeo\xc5t", "string: abababababababababababababababababababababababababababababab"),
        (b"\x12\x01\x02\x15\x15\x00\x00\x00\x03\x00\x83one\x04\x02\x01\x85three\x06\xff\x0a\x00\xa2\xcd\xcbA\x82s\x17\xf5", "list listpack: one 2 three"),
        (b"\x0b\x14\x04\x00\x00\x00\x03\x00\x00\x00\xfb\xff\xff\xff\x01\x00\x00\x00p\x11\x01\x00\x0a\x00\x86\xa0\xbb\xcf:\x22\xed%", "set intset: -5 1 70000"),
        (b"\x02\x01\x04lone\x0a\x00\xe9/-2\x9c\x8a\xc9]", "set hashtable: lone"),
        (b"\x10\x12\x12\x00\x00\x00\x04\x00\x81f\x02\x81v\x02\x81n\x02\x01\x01\xff\x0a\x00\xfc\xe4\x08\xf1y\x22\xe0\x16", "hash listpack: f v n 1"),
        (b"\x04\x01\x01f\xc3\x09@F\x01xx\xe09\x00\x01xx\x0a\x00>l\x95_.R\xe7\xc1", "hash hashtable: f xxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxxx"),
        (b"\x11\x1c\x1c\x00\x00\x00\x06\x00\x81a\x02\x01\x01\x81b\x02\x832.5\x04\x81c\x02\x83inf\x04\xff\x0a\x00k\x1d\xde\xdc\xe8\xe2\xc3\x99", "zset listpack: a=1 b=2.5 c=inf"),
        (b"\x05\x02\xc3\x09@F\x01yy\xe09\x00\x01yy\x00\x00\x00\x00\x00\x00\x04@\x01a\x00\x00\x00\x00\x00\x00\xf0?\x0a\x00\xc0\xdaLf\xae\xee\xda\xe4", "zset skiplist: a=1 yyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyyy=2.5"),
        (b"\x13\x00\x00\x03\x00\x00\x00\x03\x00\x01\x00\x0a\x00G#\x17\x8f\x9aO\x82$", "stream: "),
    ];
    for (payload, expected) in table {
        let (loaded, _) = restore(payload, &builder(), usize::MAX, usize::MAX)
            .expect("a payload from Redis restores");
        assert_eq!(&describe(&loaded.value), expected);
    }
}

/// Covers the formats of other Redis versions and of Valkey.
#[test]
fn loads_every_value_format() {
    let table: &[(u8, &[u8], &str)] = &[
        (1, b"\x03\x03one\xc0\x02\x05three", "list listpack: one 2 three"),
        (10, b"\x19\x19\0\0\0\x11\0\0\0\x03\0\0\x03one\x05\xf3\x02\x05three\xff", "list listpack: one 2 three"),
        (14, b"\x02\x12\x12\0\0\0\x0f\0\0\0\x02\0\0\x03one\x05\xf3\xff\x12\x12\0\0\0\x0a\0\0\0\x01\0\0\x05three\xff", "list listpack: one 2 three"),
        (18, b"\x01\x01\x04long", "list quicklist: long"),
        (11, b"\x0c\x02\0\0\0\x02\0\0\0\xfb\xff\x01\0", "set intset: -5 1"),
        (20, b"\x0d\x0d\0\0\0\x02\0\x81a\x02\x81b\x02\xff", "set listpack: a b"),
        (3, b"\x03\x01a\x032.5\x01b\xfe\x01c\xff", "zset skiplist: c=-inf a=2.5 b=inf"),
        (12, b"  \0\0\0\x1a\0\0\0\x06\0\0\x01a\x03\xf2\x02\x01b\x03\x032.5\x05\x01c\x03\x03inf\xff", "zset listpack: a=1 b=2.5 c=inf"),
        (9, b"\x0d\x01\x03foo\x03\x02bar..\xff", "hash listpack: foo bar"),
        (13, b"\x18\x18\0\0\0\x13\0\0\0\x04\0\0\x01f\x03\x01v\x03\x01n\x03\xc0\xe8\x03\xff", "hash listpack: f v n 1000"),
        (22, b"\x02\x00\x01f\x01v\x81\0\0\x01\x8b\xcf\xe5\x68\0\x01g\x01w", "hash hashtable: f v g w until 1700000000000"),
        (23, b"\x12\x12\0\0\0\x03\0\x81f\x02\x81v\x02\xf2\x00\x00\x01\x04\xff", "hash listpackex: f v until 65536"),
        (24, b"\0\x68\xe5\xcf\x8b\x01\0\0\x02\x01\x01f\x01v\x00\x01g\x01w", "hash hashtable: f v until 1700000000000 g w"),
        (kind::VALKEY_HASH_TTL, b"\x02\x01f\x01v\0\x68\xe5\xcf\x8b\x01\0\0\x01g\x01w\xff\xff\xff\xff\xff\xff\xff\xff", "hash hashtable: f v until 1700000000000 g w"),
    ];
    for (kind, bytes, expected) in table {
        let mut input = Input::new(bytes);
        let loaded = load_value(*kind, &mut input, &builder()).expect(expected);
        assert_eq!((&*describe(&loaded.value), input.len()), (*expected, 0), "type {kind}");
        assert_prefixes_truncated(*kind, bytes);
    }
}

/// Asserts that every proper prefix is reported as truncated, not as corrupt.
fn assert_prefixes_truncated(kind: u8, bytes: &[u8]) {
    for len in 0..bytes.len() {
        let loaded = load_value(kind, &mut Input::new(&bytes[..len]), &builder());
        assert_eq!(loaded.err(), Some(RdbError::Truncated), "type {kind} cut at {len}");
    }
}

#[test]
fn corruption_is_not_reported_as_truncation() {
    let module = ModuleName::from_type_id(0x45e2_5238_df91_3003);
    let table: &[(u8, &[u8], RdbError)] = &[
        (0, b"\xc3\x02\x05\x01ab", RdbError::Corrupt("compression")),
        (0, b"\xc4", RdbError::Corrupt("string")),
        (0, b"\x90", RdbError::Corrupt("length")),
        (1, b"\x00", RdbError::Empty),
        (2, b"\x02\x01a\x01a", RdbError::Corrupt("collection with a repeated element")),
        (2, b"\x80\0\0\0\x02\x01a\x01a", RdbError::Corrupt("collection with a repeated element")),
        (2, b"\x81\0\0\0\0\0\0\0\x01\x01a", RdbError::Corrupt("set of integers")),
        (5, b"\x01\x01a\0\0\0\0\0\0\xf8\x7f", RdbError::Corrupt("score")),
        (3, b"\x01\x01a\xfd", RdbError::Corrupt("score")),
        (7, b"\x81\x45\xe2\x52\x38\xdf\x91\x30\x03", RdbError::Module(module)),
        (7, b"\x81\x45\xe2\x52\x38\xdf\x91\x2c\x05", RdbError::JsonEncoding),
        (11, b"\x0c\x02\0\0\0\x02\0\0\0\x05\0\x01\0", RdbError::Corrupt("set of integers")),
        // A listpack that ends early is corrupt, not truncated, because its enclosing string is
        // complete.
        (16, b"\x09\x09\0\0\0\x02\0\x85fg", RdbError::Corrupt("listpack")),
        (16, b"\x0a\x0a\0\0\0\x01\0\x81f\x02\xff", RdbError::Corrupt("number of elements")),
        (18, b"\x01\x03\x01a", RdbError::Corrupt("list")),
        (28, b"", RdbError::UnknownType(28)),
    ];
    for (kind, bytes, expected) in table {
        let loaded = load_value(*kind, &mut Input::new(bytes), &builder());
        assert_eq!(loaded.err(), Some(*expected), "type {kind}: {}", bytes.escape_ascii());
    }
}

#[test]
fn large_listpacks_load_in_linear_time() {
    const LEN: usize = 50_000;
    let builder = builder();
    let mut hash = builder.new_hash(Encoding::Listpack);
    let mut sorted = SortedSet::default();
    for n in 0..LEN {
        let name = format!("{n:08}");
        hash.append_unchecked(Element::Bytes(name.as_bytes()), Element::Integer(1), None);
        builder.zset_append_unchecked(&mut sorted, name.as_bytes(), 0.0);
    }
    round_trip(&entry(Value::Hash(hash)));
    round_trip(&entry(Value::SortedSet(sorted)));
}

proptest! {
    #[test]
    fn random_bytes_do_not_panic(
        kind in prop_oneof![0..26_u8, any::<u8>()],
        bytes in proptest::collection::vec(any::<u8>(), 0..200),
    ) {
        let mut input = Input::new(&bytes);
        let _ = load_value(kind, &mut input, &builder());
        let _ = restore(&bytes, &builder(), usize::MAX, usize::MAX);
        let _ = crate::Engine::restore(&bytes);
    }

    #[test]
    fn bit_flip_is_detected(index in 0..60_usize, bit in 0..8_u8) {
        let value = Value::String(StringValue::Bytes(vec![b'v'; 60]));
        let mut payload = dump(&entry(value));
        payload[index] ^= 1 << bit;
        prop_assert!(restore(&payload, &builder(), usize::MAX, usize::MAX).is_err());
    }

    #[test]
    fn corrupt_value_does_not_panic(
        index in 0..200_usize,
        byte in any::<u8>(),
        compact in any::<bool>(),
        timed in any::<bool>(),
    ) {
        let builder = builder();
        let mut hash =
            builder.new_hash(if compact { Encoding::Listpack } else { Encoding::Hashtable });
        let deadline = |n: i64| (timed && n % 3 > 0).then_some(1000 + n as u64);
        for n in 0..10_000_i64 / 700 {
            builder.hash_insert(&mut hash, format!("f{n}").as_bytes(), format!("{}", n * 97).as_bytes(), deadline(n));
        }
        let mut out = Vec::new();
        let entry = entry(Value::Hash(hash));
        save_value(&entry, &mut out);
        let index = index % out.len();
        out[index] = byte;
        let _ = load_value(type_of(&entry), &mut Input::new(&out), &builder);
    }
}
