//! Tests of the change and snapshot encoding.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use alloc::{format, vec};

use proptest::prelude::*;
use quoris_types::LogIndex;

use super::apply::any_change;
use super::{job, nine_node_plan, nine_node_topology, node, range, remove_node, shard};
use crate::codec::{CHANGE_BYTES_MAX, FORMAT_VERSION};
use crate::migration::MigrationSpec;
use crate::recovery::PoisonCommand;
use crate::{ByteString, Change, DecodeError, Functions, Secret, Term, Topology, UserChange};

/// Prefixes `json` with format version 1.
fn with_format_byte(json: &str) -> Vec<u8> {
    let mut bytes = vec![1];
    bytes.extend_from_slice(json.as_bytes());
    bytes
}

/// Pins the on-disk format, which must stay readable.
#[test]
fn change_encodes_as_version_byte_and_json() {
    let change = Change::SetLeader { shard: shard(1), node: node(2), term: Term(3) };
    let json =
        format!(r#"{{"set_leader":{{"shard":"{}","node":"{}","term":3}}}}"#, shard(1), node(2));
    assert_eq!(change.encode(), with_format_byte(&json));
    assert_eq!(Change::decode(&with_format_byte(&json)), Ok(change));
    let newer = json.replace("\"term\":3", "\"term\":3,\"lease\":1");
    assert!(matches!(Change::decode(&with_format_byte(&newer)), Err(DecodeError::Json(_))));
}

#[test]
fn optional_records_round_trip() {
    let mut topology = nine_node_topology();
    let (from, to, slots) = (shard(1), shard(2), vec![range(0, 0)]);
    let specs = vec![MigrationSpec { id: job(1), slots, from, to }];
    let start = Change::StartMigrations { specs, at_ms: 1 };
    topology.apply(start);
    let set = vec![(ByteString(b"al".into()), ByteString(b"on >\xff".into()))];
    let users = Change::SetUsers(UserChange { version: 1, set, removed: vec![] });
    let bytes = users.encode();
    assert_eq!(Change::decode(&bytes), Ok(users.clone()));
    topology.apply(users);
    topology.apply(remove_node(2));
    let command = PoisonCommand {
        shard: shard(1),
        index: LogIndex(1),
        term: Term(1),
        offset: 0,
        text: "x".into(),
    };
    topology.apply(Change::SkipCommand(command));
    let removal = Change::RemoveNode { node: node(1), remaining: vec![node(4)] };
    let bytes = removal.encode();
    assert_eq!(Change::decode(&bytes), Ok(removal));
    let scope = quoris_types::colocation::Scope::Database(1);
    let rule = Change::Colocate { scope, is_enabled: true };
    let bytes = rule.encode();
    assert_eq!(Change::decode(&bytes), Ok(rule));
    assert_eq!(Topology::restore(&topology.snapshot()), Ok(topology));
}

#[test]
fn library_encoding_is_readable_and_binary_safe() {
    let all: Vec<u8> = (0..=255).collect();
    for text in [&b"#!lua name=a\n"[..], &all] {
        let libraries = vec![ByteString(text.into())];
        let functions = Functions { version: 7, origin: shard(1), libraries };
        let change = Change::SetFunctions(functions);
        assert_eq!(Change::decode(&change.encode()), Ok(change));
    }
    let json = format!(
        r##"{{"set_functions":{{"version":7,"origin":"{}","libraries":["#!lua name=a"]}}}}"##,
        shard(1)
    );
    assert!(Change::decode(&with_format_byte(&json)).is_ok());
    let non_latin1 = json.replace("lua", "l\u{151}a");
    assert!(matches!(Change::decode(&with_format_byte(&non_latin1)), Err(DecodeError::Json(_))));
}

#[test]
fn secret_is_not_written_to_log() {
    let mut plan = nine_node_plan();
    plan.secret = Some(Secret("c0ffee".into()));
    let bytes = Change::form(&plan).encode();
    assert!(!String::from_utf8_lossy(&bytes).contains("c0ffee"));
}

#[test]
fn malformed_input_is_rejected() {
    assert_eq!(Change::decode(&[]), Err(DecodeError::Empty));
    assert_eq!(Change::decode(&[9, b'{']), Err(DecodeError::Version(9)));
    let long = vec![FORMAT_VERSION; CHANGE_BYTES_MAX + 1];
    assert_eq!(Change::decode(&long), Err(DecodeError::TooLong { bytes: long.len() }));
    let deep = with_format_byte(&"[".repeat(100_000));
    assert!(matches!(Change::decode(&deep), Err(DecodeError::Json(_))));
    assert!(matches!(Topology::restore(&with_format_byte("{}")), Err(DecodeError::Json(_))));
}

#[test]
fn inconsistent_snapshot_is_rejected() {
    let bytes = nine_node_topology().snapshot();
    let json = String::from_utf8(bytes[1..].to_vec()).expect("the JSON is valid UTF-8");
    let (n1, s1, s2) = (node(1).to_string(), shard(1).to_string(), shard(2).to_string());
    let table = [
        (
            format!(r#""members":["{n1}","#),
            format!(r#""members":["{n1}","{n1}","#),
            "a node belongs to two shards",
        ),
        (
            format!(r#"{{"id":"{s2}","members""#),
            format!(r#"{{"id":"{s1}","members""#),
            "duplicate shard",
        ),
        (
            r#""leader":null"#.into(),
            format!(r#""leader":"{}""#, node(9)),
            "a leader is not a member",
        ),
        (
            format!(r#""members":["{n1}","#),
            r#""members":["#.into(),
            "a member is unknown, or a node has no shard",
        ),
        (
            format!(r#""shard":"{s1}""#),
            format!(r#""shard":"{s2}""#),
            "a node is not a member of its own shard",
        ),
        (
            r#""removed":[]"#.into(),
            format!(r#""removed":["{n1}"]"#),
            "a removed node is still listed",
        ),
        (
            format!(r#""voters":["{n1}""#),
            format!(r#""voters":["{}""#, node(99)),
            "a voter is unknown",
        ),
        ("[[5461,10922],1]".into(), "[[5461,10922],3]".into(), "a slot has an unknown owner"),
        ("[[5461,10922],1]".into(), "[[5460,10922],1]".into(), "a slot has two owners"),
    ];
    for (original, replacement, expected) in table {
        let corrupted = json.replacen(&original, &replacement, 1);
        assert_ne!(corrupted, json, "{original} is not in {json}");
        let result = Topology::restore(&with_format_byte(&corrupted));
        assert_eq!(result, Err(DecodeError::Inconsistent(expected)));
    }
}

#[test]
fn unformed_topology_round_trips() {
    let unformed = Topology::unformed();
    assert_eq!(Topology::restore(&unformed.snapshot()), Ok(unformed));
}

proptest! {
    #[test]
    fn changes_round_trip(change in any_change()) {
        prop_assert_eq!(Change::decode(&change.encode()), Ok(change));
    }

    /// Random input is rejected without a panic.
    #[test]
    fn random_input_never_panics(input in prop::collection::vec(any::<u8>(), 0..200)) {
        let _ = Change::decode(&input);
        let _ = Topology::restore(&input);
        let text = with_format_byte(&String::from_utf8_lossy(&input));
        prop_assert!(Topology::restore(&text).is_err());
    }

    #[test]
    fn corrupted_change_never_panics(change in any_change(), index: prop::sample::Index, byte: u8) {
        let mut bytes = change.encode();
        let index = index.index(bytes.len());
        bytes[index] = byte;
        if let Ok(change) = Change::decode(&bytes) {
            let mut topology = nine_node_topology();
            topology.apply(change);
            prop_assert!(Topology::restore(&topology.snapshot()).is_ok());
        }
    }

    #[test]
    fn corrupted_snapshot_never_panics(index: prop::sample::Index, byte: u8) {
        let mut bytes = nine_node_topology().snapshot();
        let index = index.index(bytes.len());
        bytes[index] = byte;
        if let Ok(topology) = Topology::restore(&bytes) {
            prop_assert_eq!(Topology::restore(&topology.snapshot()), Ok(topology));
        }
    }
}
