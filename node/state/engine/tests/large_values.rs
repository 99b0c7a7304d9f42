//! No command allocates memory in proportion to the size of an existing value, unless that memory
//! is counted against a limit.
//!
//! Every command in the table runs against a value that is many times larger than the limit, with
//! arguments that select all of it. A new command is covered without a change here.

use std::collections::BTreeSet;

use quoris_engine::snapshot::Loader;
use quoris_engine::spec::{Arg, ArgKind, Flags, Group};
use quoris_engine::{Command, Engine, Rng};

use crate::support::allocator::measure;
use crate::support::generate::{commands, request_with};
use crate::support::reply::Reply;
use crate::support::session::Session;

/// The budget, the reply limit and the pre-image limit, in bytes.
const LIMIT_BYTES: usize = 256 << 10;
/// The most bytes that a request may allocate, including the test's decoded copy of its reply.
const PEAK_BYTES_MAX: usize = 8 * LIMIT_BYTES;
/// Requests generated per command, value and mode. Duplicates run once.
const REQUESTS_PER_COMMAND: usize = 24;

/// The number of elements in a value and the length of each.
#[derive(Clone, Copy, Debug)]
struct Shape {
    count: usize,
    element_bytes: usize,
}

const LONG_ELEMENTS: Shape = Shape { count: 400, element_bytes: 20_000 };
const MANY_ELEMENTS: Shape = Shape { count: 100_000, element_bytes: 40 };

/// The background activity during a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Mode {
    Idle,
    Snapshot,
    RedisReplica,
}

fn run_line(session: &mut Session, line: &str) -> Reply {
    session.call(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
}

/// Returns a session in which the key `template` holds a value of the group's type. Lists repeat
/// the element `x`, and streams have a group `g` with all entries pending and a group `h` with none.
fn session_with_template(group: Group, shape: Shape) -> Session {
    let (mut session, text) = (Session::new(1), "0".repeat(shape.element_bytes));
    for index in 1..=shape.count {
        let line = match group {
            Group::Json if index == 1 => r#"JSON.SET template $ {"x":[]}"#.to_owned(),
            Group::Json => format!(r#"JSON.ARRAPPEND template .x "{text}""#),
            Group::Bloom => format!("BF.INSERT template CAPACITY 6000000 ITEMS {index}"),
            Group::Suggestion => format!("FT.SUGADD template x{index} {index} PAYLOAD {text}"),
            Group::List => format!("RPUSH template {text}{index} x"),
            Group::Set => format!("SADD template {text}{index}"),
            Group::SortedSet => format!("ZADD template {index} {text}{index}"),
            Group::Hash => format!("HSET template {text}{index} {index}"),
            Group::Stream => format!("XADD template {index}-0 f {text}"),
            _ => format!("APPEND template {text}"),
        };
        assert!(!matches!(run_line(&mut session, &line), Reply::Error(_)));
    }
    let lines: &[&str] = match group {
        Group::Set => &["SADDEX template EX 9999 MEMBERS 1 x"],
        Group::SortedSet => &["ZADD template 0 x"],
        Group::Hash => &["HSETEX template EX 9999 FIELDS 1 x 1"],
        Group::Stream => &[
            "XGROUP CREATE template g 0",
            "XGROUP CREATE template h 0",
            "XREADGROUP GROUP g g STREAMS template >",
        ],
        _ => &[],
    };
    for line in lines {
        assert!(!matches!(run_line(&mut session, line), Reply::Error(_)), "{line}");
    }
    session
}

/// Chooses values that make a command visit all of the key `a`. `range` selects ranks, scores or
/// names as the bounds of a range.
fn choose_value(group: Group, range: usize, arg: &Arg, rng: &mut Rng) -> Option<&'static str> {
    let range = if group == Group::Stream { 2 } else { range };
    let candidates: &[&str] = match (arg.kind, arg.name) {
        (ArgKind::Token | ArgKind::OneOf | ArgKind::Block, _) => return None,
        (ArgKind::Key, "destination" | "dst" | "destkey" | "newkey") => &["b", "b", "a"],
        (ArgKind::Key, _) => &["a"],
        (ArgKind::Pattern, _) => &["*", "#"],
        (ArgKind::Integer, "start" | "offset")
        | (_, "longitude" | "latitude" | "min-idle-time" | "cursor") => &["0"],
        (ArgKind::Integer, "stop" | "end") => &["-1"],
        (ArgKind::Integer, "max") if group == Group::Suggestion => &["1000000", "5"],
        (_, "start" | "min") => return Some(["0", "-inf", "-"][range]),
        (_, "stop" | "end" | "max") => return Some(["-1", "+inf", "+"][range]),
        (_, "count" | "limit" | "maxlen") => &["1000000", "1000000", "99999", "-1000000", "0"],
        (_, "radius" | "width" | "height") => &["50000"],
        (_, "element" | "member" | "field" | "pivot" | "prefix") => &["x"],
        (_, "id") => &[">", "0", "*", "1-0", "$"],
        (_, "threshold") => &["0", "1", "9999999"],
        (_, "value" | "increment" | "db" | "destination-db") => &["1"],
        _ => return None,
    };
    Some(candidates[rng.below(candidates.len())])
}

/// Whether a command is meant for values of the type that `group` names.
fn applies_to(command: &Command, group: Group) -> bool {
    let has_keys = command.spec.key_specs.iter().any(Option::is_some);
    let types_match = match command.spec.group {
        Group::Scripting => false,
        Group::Generic | Group::Server => true,
        Group::Bitmap | Group::HyperLogLog => group == Group::String,
        Group::Geo => group == Group::SortedSet,
        other => other == group,
    };
    has_keys && types_match && !command.spec.flags.has(Flags::INTERNAL)
}

/// Runs one request under the limits. Returns the bytes that it allocated, and whether it may have
/// changed the value.
fn measure_request(session: &mut Session, args: &[String], mode: Mode) -> (usize, bool) {
    if mode == Mode::Snapshot {
        session.engine.begin_snapshot(false);
        session.engine.limit_pre_images(LIMIT_BYTES);
    }
    session.limit = Some(LIMIT_BYTES);
    let args: Vec<&[u8]> = args.iter().map(String::as_bytes).collect();
    let ((), allocations) = measure(|| drop(session.call(&args)));
    session.limit = None;
    session.engine.limit_pre_images(0);
    session.propagated = Vec::new();
    (allocations.peak, session.changes > 0)
}

fn assert_commands_stay_within_limits(group: Group, shape: Shape) {
    let (mut session, mut rng) = (session_with_template(group, shape), Rng::new(1));
    let mut failures = Vec::new();
    let reset = |session: &mut Session| {
        run_line(session, "DEL b");
        assert_eq!(run_line(session, "COPY template a REPLACE"), Reply::Integer(1));
    };
    for mode in [Mode::Idle, Mode::Snapshot, Mode::RedisReplica] {
        if mode == Mode::RedisReplica {
            run_line(&mut session, &format!("quoris.replication-stream {}", "ab".repeat(20)));
        }
        reset(&mut session);
        for (container, command) in commands(&session.engine) {
            if !applies_to(command, group) || mode != Mode::Idle && !command.is_write() {
                continue;
            }
            let requests: BTreeSet<_> = (0..REQUESTS_PER_COMMAND)
                .map(|index| {
                    let choose =
                        |arg: &Arg, rng: &mut Rng| choose_value(group, index % 3, arg, rng);
                    request_with(command, container, &mut rng, &choose)
                })
                .collect();
            // Copying the template takes most of the time.
            let mut resets_left = if command.spec.group == group { 12 } else { 2 };
            for args in requests {
                let (peak, has_changed) = measure_request(&mut session, &args, mode);
                if has_changed {
                    reset(&mut session);
                    resets_left -= 1;
                }
                // It lists the IDs that it trims. The pending entries that it removes take more
                // memory than that, but here the template still shares them.
                let lists_ids = args.iter().any(|arg| arg == "DELREF");
                if peak > PEAK_BYTES_MAX + if lists_ids { 96 * shape.count } else { 0 } {
                    failures.push(format!("{mode:?}: {peak} bytes: {}", args.join(" ")));
                }
                if resets_left == 0 || peak > PEAK_BYTES_MAX {
                    break;
                }
            }
        }
    }
    assert!(failures.is_empty(), "{group:?} with {shape:?}:\n{}", failures.join("\n"));
}

macro_rules! generate_tests {
    ($($name:ident: $group:ident, $shape:ident;)*) => {$(
        #[test]
        fn $name() {
            assert_commands_stay_within_limits(Group::$group, $shape);
        }
    )*};
}

generate_tests! {
    commands_on_a_long_string: String, LONG_ELEMENTS;
    commands_on_a_list_of_long_elements: List, LONG_ELEMENTS;
    commands_on_a_list_of_many_elements: List, MANY_ELEMENTS;
    commands_on_a_set_of_long_members: Set, LONG_ELEMENTS;
    commands_on_a_set_of_many_members: Set, MANY_ELEMENTS;
    commands_on_a_sorted_set_of_long_members: SortedSet, LONG_ELEMENTS;
    commands_on_a_sorted_set_of_many_members: SortedSet, MANY_ELEMENTS;
    commands_on_a_hash_of_long_fields: Hash, LONG_ELEMENTS;
    commands_on_a_hash_of_many_fields: Hash, MANY_ELEMENTS;
    commands_on_a_stream_of_long_entries: Stream, LONG_ELEMENTS;
    commands_on_a_stream_of_many_entries: Stream, MANY_ELEMENTS;
    commands_on_a_bloom_filter: Bloom, LONG_ELEMENTS;
    commands_on_a_document_of_long_strings: Json, LONG_ELEMENTS;
    commands_on_a_dictionary_of_long_payloads: Suggestion, LONG_ELEMENTS;
    commands_on_a_dictionary_of_many_suggestions: Suggestion, MANY_ELEMENTS;
}

#[test]
fn commands_on_many_keys() {
    let (mut session, mut rng) = (Session::new(1), Rng::new(1));
    (0..200_000).for_each(|index| drop(run_line(&mut session, &format!("SET {index} v"))));
    for (container, command) in commands(&session.engine) {
        if command.is_write() || command.spec.name == "pfselftest" {
            continue;
        }
        for _ in 0..REQUESTS_PER_COMMAND {
            let choose = |arg: &Arg, rng: &mut Rng| choose_value(Group::Generic, 0, arg, rng);
            let args = request_with(command, container, &mut rng, &choose);
            let (peak, _) = measure_request(&mut session, &args, Mode::Idle);
            assert!(peak <= PEAK_BYTES_MAX, "{peak} bytes: {}", args.join(" "));
        }
    }
}

/// With a Redis replica, a short request can propagate its key once per element, or a whole value.
#[test]
fn entry_that_propagates_too_much_ends_the_replication_stream() {
    let key = "k".repeat(100_000);
    let fields: String = (0..2000).map(|index| format!(" {index} v")).collect();
    let mut session = Session::new(1);
    run_line(&mut session, &format!("quoris.replication-stream {}", "ab".repeat(20)));
    let line = format!("HSETEX {key} EX 9999 FIELDS 2000{fields}");
    let (reply, allocations) = measure(|| run_line(&mut session, &line));
    assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
    assert!(allocations.largest < 20 << 20, "{allocations:?}");
    assert!(session.engine.replication_stream().is_none() && session.propagated.is_empty());
}

/// `maxmemory` does not stop these commands, so they must not let a full shard grow.
#[test]
fn commands_without_denyoom_keep_no_memory_at_the_hard_limit() {
    let numbers = |count: usize| (0..count).map(|index| format!(" {index}")).collect::<String>();
    let mut failures = Vec::new();
    for (group, setup) in [
        (Group::Set, format!("SADD a{}", numbers(512))),
        (Group::Set, format!("SADD a y{}", numbers(127))),
        (Group::SortedSet, format!("ZADD a 0 x{}", numbers(254))),
        (Group::Hash, format!("HSET a x 1{}", numbers(254))),
        (Group::List, format!("RPUSH a x{}", numbers(127))),
    ] {
        let (mut session, mut rng) = (Session::new(1), Rng::new(1));
        for (container, command) in commands(&session.engine) {
            if !applies_to(command, group)
                || !command.is_write()
                || command.spec.flags.has(Flags::DENYOOM)
            {
                continue;
            }
            for index in 0..REQUESTS_PER_COMMAND {
                session.limit = None;
                ["DEL a b", &setup, "SADD b x 0"]
                    .iter()
                    .for_each(|line| drop(run_line(&mut session, line)));
                let choose = |arg: &Arg, rng: &mut Rng| match (arg.kind, arg.name) {
                    (ArgKind::Key, "source") => Some("b"),
                    (ArgKind::Key, _) => Some("a"),
                    (_, "db") => Some("0"),
                    (_, "member") => Some(["x", "0"][index % 2]),
                    _ => choose_value(group, index % 3, arg, rng),
                };
                let line = request_with(command, container, &mut rng, &choose).join(" ");
                let size = |session: &Session| {
                    session.engine.inspect(0, b"a", 0).map_or(0, |key| key.memory_bytes)
                };
                let bytes_before = size(&session);
                session.limit = Some(0);
                run_line(&mut session, &line);
                // A buffer may grow by a fraction of its size.
                if size(&session) > 2 * bytes_before {
                    failures.push(format!("{bytes_before} to {} bytes: {line}", size(&session)));
                    break;
                }
            }
        }
    }
    assert!(failures.is_empty(), "{}", failures.join("\n"));
}

const TYPES: [Group; 8] = [
    Group::String,
    Group::List,
    Group::Set,
    Group::SortedSet,
    Group::Hash,
    Group::Stream,
    Group::Bloom,
    Group::Suggestion,
];

#[test]
fn large_value_loads_without_a_second_copy() {
    for group in TYPES {
        let mut session = session_with_template(group, LONG_ELEMENTS);
        let snapshot = session.engine.snapshot();
        let (engine, allocations) = measure(|| {
            let mut loader = Loader::default();
            snapshot.chunks(50_000).for_each(|chunk| loader.push(chunk).expect("a valid chunk"));
            loader.finish().expect("a complete snapshot")
        });
        assert_eq!(engine.digest(), session.engine.digest(), "{group:?}");
        let (_, in_one_piece) = measure(|| Engine::restore(&snapshot));
        assert!(allocations.peak < in_one_piece.peak + snapshot.len() / 4, "{group:?}");
    }
}

#[test]
fn large_value_is_inspected_without_a_copy() {
    for group in TYPES {
        let engine = session_with_template(group, LONG_ELEMENTS).engine;
        let (_, allocations) = measure(|| (engine.digest(), engine.inspect(0, b"template", 0)));
        assert!(allocations.peak < PEAK_BYTES_MAX, "{group:?}: {allocations:?}");
    }
}

#[test]
fn pop_that_does_not_fit_changes_nothing() {
    for (group, line) in [
        (Group::List, "LPOP template 800"),
        (Group::List, "BLMPOP 0 1 template RIGHT COUNT 800"),
        (Group::Set, "SPOP template 399"),
        (Group::SortedSet, "ZPOPMAX template 400"),
        (Group::Stream, "XREADGROUP GROUP h c STREAMS template >"),
        (Group::Stream, "XREADGROUP GROUP g c CLAIM 0 STREAMS template >"),
    ] {
        let mut session = session_with_template(group, LONG_ELEMENTS);
        let digest = session.engine.content_digest();
        session.limit = Some(LIMIT_BYTES);
        let reply = run_line(&mut session, line);
        assert!(matches!(reply, Reply::Error(text) if text.starts_with("OOM command")), "{line}");
        assert_eq!(session.engine.content_digest(), digest, "{line}");
    }
}

#[test]
fn snapshot_after_an_abandoned_one_is_complete() {
    let mut session = session_with_template(Group::String, LONG_ELEMENTS);
    (0..2000).for_each(|index| drop(run_line(&mut session, &format!("SET {index} old"))));
    session.engine.begin_snapshot(false);
    session.engine.limit_pre_images(LIMIT_BYTES);
    assert!(session.engine.write_snapshot(&mut Vec::new()));
    for line in ["APPEND 1 x", "DEL 2", "SET 3 new", "SWAPDB 0 1", "FLUSHDB", "SWAPDB 0 1"] {
        run_line(&mut session, line);
    }
    assert!(session.engine.is_writing_snapshot());
    run_line(&mut session, "SETBIT template 0 1");
    assert!(!session.engine.is_writing_snapshot() && session.engine.last_pass_exceeded_limit());
    session.restart();
    assert_eq!(run_line(&mut session, "DBSIZE"), Reply::Integer(2000));
}

#[test]
fn oversized_listpack_is_converted_by_a_write_and_by_restore() {
    let long = "x".repeat(250);
    for (prefix, command, table) in [
        ("hash", "HSET k f", "hashtable"),
        ("set", "SADD k ", "hashtable"),
        ("zset", "ZADD k 1 ", "skiplist"),
    ] {
        let mut session = Session::new(1);
        let mut settings = session.engine.settings().clone();
        // Another server can build such a listpack, and a loaded file keeps it.
        settings.packed_bytes_max = usize::MAX;
        for limit in ["entries", "value"] {
            assert!(settings.set(&format!("{prefix}-max-listpack-{limit}"), "100000"));
        }
        session.engine = Engine::new(settings, quoris_engine::Seeds { hash: [4; 16] });
        let separator = if prefix == "hash" { " " } else { "" };
        let write = |number: usize| format!("{command}{number}{separator}{long}");
        (0..9000).for_each(|number| drop(run_line(&mut session, &write(number))));
        let encoding =
            |session: &Session, key: &[u8]| session.engine.inspect(0, key, 0).unwrap().encoding;
        session.engine = Engine::restore(&session.engine.snapshot()).unwrap();
        assert_eq!(encoding(&session, b"k"), "listpack");
        let Reply::Bulk(payload) = run_line(&mut session, "DUMP k") else { panic!("no payload") };
        session.call(&[b"RESTORE", b"copy", b"0", &payload]);
        run_line(&mut session, &write(9000));
        assert_eq!([b"k", &b"copy"[..]].map(|key| encoding(&session, key)), [table; 2]);
    }
}
