//! Properties of all commands under boundary arguments: none panics, none accesses a key that it
//! does not declare (a debug assertion), memory stays within the limits, and every state can be
//! loaded.
//!
//! The environment variables `FROM` and `SEEDS` set the first random seed and the number of seeds.

use quoris_engine::SlotSet;
use quoris_engine::snapshot::{Loader, SnapshotChecker};
use quoris_engine::spec::{Flags, Group};
use quoris_engine::{Engine, RdbError, Rng, Seeds, Slot, WorkBudget};
use quoris_tests::seeds;

use crate::support::allocator::measure;
use crate::support::generate::{commands, request};
use crate::support::payload::with_footer;
use crate::support::reply::Reply;
use crate::support::session::Session;

/// The key names that the request generator uses. Only the first three are given values, and `g` is
/// also a consumer group name.
const KEYS: [&str; 7] = ["a", "b", "c", "{t}d", "{t}e", "f", "g"];
// Boundary values for each kind of argument, separated by whitespace.
const INTEGERS: &str = "0 1 -1 63 64 255 4096 65535 86400 2147483647 2147483648 -2147483648 \
    4294967295 4294967296 281474976710655 281474976710656 9007199254740993 9223372036854775 \
    4611686018427387904 9223372036854775806 9223372036854775807 -9223372036854775807 \
    -9223372036854775808 18446744073709551615 1700000000001 1700000100000";
const DOUBLES: &str = "inf -inf nan -0 0 1e308 -1e308 5e-324 1e4000 180 -180 85.05112878 (inf 0.1";
const IDS: &str = "0-0 0-1 1-0 2-0 2-5 3-0 4-0 5-0 1-18446744073709551615 9223372036854775808-0 \
    18446744073709551615-18446744073709551614 18446744073709551615-18446744073709551615 \
    18446744073709551615-* > 0";
const TEXTS: &str = "i64 u63 i1 u8 #4294967295 [a (z - + m1 STORE STOREDIST STREAMS streams GET KEYS \
    \"s\" {\"x\":[null]}";
/// The allocation budget of one request, in bytes.
const LIMIT_BYTES: usize = 1 << 20;

/// The seed and the requests run so far. Prints the seed and the last requests if the test fails.
struct History(u64, Vec<String>);

impl Drop for History {
    #[expect(clippy::print_stderr, reason = "the seed is needed to reproduce a failure")]
    fn drop(&mut self) {
        if std::thread::panicking() {
            let last = &self.1[self.1.len().saturating_sub(12)..];
            eprintln!("FROM={} SEEDS=1 failed after:\n{}", self.0, last.join("\n"));
        }
    }
}

impl History {
    fn run(&mut self, session: &mut Session, args: &[String]) -> Reply {
        self.1.push(format!("{:.300}", args.join(" ")));
        session.call(&args.iter().map(String::as_bytes).collect::<Vec<_>>())
    }
}

fn pick(list: &str, rng: &mut Rng) -> String {
    let values: Vec<&str> = list.split_whitespace().collect();
    values[rng.below(values.len())].to_owned()
}

fn run_line(session: &mut Session, line: &str) -> Reply {
    session.call(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>())
}

/// Returns commands that give the keys values of the type that a command group works on.
fn setup_commands(group: Group, value: &str) -> Vec<String> {
    let lines: &[&str] = match group {
        Group::Stream => &[
            "XADD k 1-0 x v",
            "XADD k 2-0 x v",
            "XADD k 3-0 y v",
            "XGROUP CREATE k g 0",
            "XGROUP CREATE k h 0",
            "XREADGROUP GROUP g g COUNT 2 STREAMS k >",
        ],
        Group::Hash => &["HSET k x v y 1 1 9223372036854775807", "HEXPIRE k 100 FIELDS 1 y"],
        Group::Set => &["SADD k x y 1 v"],
        Group::SortedSet => &["ZADD k 1 x inf y -inf 1 0 v"],
        Group::Geo => &["GEOADD k 1 1 x 0 0 y 180 85 m1 1 0 v", "ZADD k inf 1 -1 members"],
        Group::HyperLogLog => &["PFADD k x y"],
        Group::Bloom => &["BF.INSERT k CAPACITY 2 ITEMS x y v"],
        Group::Suggestion => {
            &["FT.SUGADD k x inf PAYLOAD v", "FT.SUGADD k Y -1", "FT.SUGADD k v 1"]
        }
        Group::Json => &[r#"JSON.SET k $ {"x":[1,2.5,"s",[true]],"y":{"z":1e308}}"#],
        Group::List | Group::Generic => &["RPUSH k 1 2 v x"],
        _ => &["SET k v"],
    };
    let expand = |key: &'static str| {
        lines.iter().map(move |line| {
            let args = line.split(' ').map(|arg| match arg {
                "k" => key,
                "v" => value,
                other => other,
            });
            args.collect::<Vec<_>>().join(" ")
        })
    };
    KEYS[..3].iter().copied().flat_map(expand).collect()
}

/// A request for a command of `group`, or sometimes of another, with boundary values.
fn boundary_request(engine: &Engine, group: Group, rng: &mut Rng) -> Vec<String> {
    let mut candidates = commands(engine);
    let any_group = rng.below(8) == 0;
    candidates.retain(|(_, candidate)| {
        !candidate.spec.flags.has(Flags::INTERNAL)
            && candidate.spec.name != "pfselftest"
            && (any_group || candidate.spec.group == group)
    });
    let (container, command) = candidates[rng.below(candidates.len())];
    let mut args = request(command, container, rng);
    for arg in &mut args[1 + usize::from(container.is_some())..] {
        if KEYS.contains(&arg.as_str()) && arg != "g" {
            KEYS[rng.below(3)].clone_into(arg);
        } else if rng.below(40) == 0 {
            *arg = pick(TEXTS, rng);
        } else if rng.below(2) == 0 && !arg.starts_with(char::is_uppercase) && arg != "g" {
            *arg = match arg.parse::<i64>() {
                _ if group == Group::Stream
                    && arg.get(1..).is_some_and(|rest| rest.contains('-')) =>
                {
                    pick(IDS, rng)
                }
                Ok(1..=3) if rng.below(4) > 0 => continue,
                Ok(_) if group == Group::Stream && rng.below(3) == 0 => pick(IDS, rng),
                Ok(_) if rng.below(6) > 0 => pick(INTEGERS, rng),
                _ if group == Group::Stream => pick(IDS, rng),
                _ => pick([DOUBLES, DOUBLES, TEXTS][rng.below(3)], rng),
            };
        }
    }
    // Options may be given twice.
    if rng.below(10) == 0 && args.len() > 3 {
        let tail = request(command, container, rng);
        args.extend_from_slice(&tail[tail.len().saturating_sub(2)..]);
    }
    args
}

/// The command group to test, chosen by seed. Streams are listed three times to test them more
/// often.
const GROUPS: [Group; 15] = [
    Group::Stream,
    Group::String,
    Group::Bitmap,
    Group::Hash,
    Group::Stream,
    Group::List,
    Group::Set,
    Group::SortedSet,
    Group::Stream,
    Group::Geo,
    Group::HyperLogLog,
    Group::Generic,
    Group::Bloom,
    Group::Json,
    Group::Suggestion,
];

fn assert_dumps_restore(session: &mut Session, copy: &mut Session) {
    for key in KEYS[..3].iter().map(|key| key.as_bytes()) {
        let Reply::Bulk(payload) = session.call(&[b"DUMP", key]) else { continue };
        let restored = copy.call(&[b"RESTORE", key, b"0", &payload, b"REPLACE"]);
        assert_eq!(restored, Reply::Simple("OK".into()));
        assert_eq!(copy.call(&[b"DUMP", key]), Reply::Bulk(payload));
    }
}

/// Checks that a snapshot, `DUMP` and slot migration each reproduce the state.
fn assert_round_trips(session: &mut Session) {
    let slots: SlotSet = KEYS.iter().map(|key| Slot::of_key(key.as_bytes())).collect();
    let digests = |replica: &Session| {
        slots.iter().map(|slot| replica.engine.slot_digest(slot)).collect::<Vec<_>>()
    };
    let (mut checker, mut chunk) = (SnapshotChecker::new(usize::MAX), Vec::new());
    session.engine.begin_snapshot(true);
    while {
        chunk.clear();
        let has_more = session.engine.write_snapshot(&mut chunk);
        checker
            .push(&chunk, session.engine.is_inside_record())
            .expect("the snapshot passes the checker");
        has_more
    } {}
    checker.finish().expect("the snapshot passes the checker");
    session.restart();

    assert_dumps_restore(session, &mut Session::new(1));

    // Migrate the slots to an empty engine, as attempt 1 of an arbitrary migration job.
    let mut target = Session::new(1);
    let (job, mut source) = ("07".repeat(20), Session::new(1));
    source.engine = Engine::restore(&session.engine.snapshot()).expect("the snapshot is valid");
    run_line(&mut target, &format!("quoris.slots stage {job} 1 {slots}"));
    source.engine.begin_export([7; 20], slots.clone());
    while {
        chunk.clear();
        let exported =
            source.engine.export([7; 20], &mut chunk, &mut WorkBudget::with_limit(100_000));
        if !chunk.is_empty() {
            let reply = target.call(&[b"quoris.import", job.as_bytes(), b"1", &chunk]);
            assert!(matches!(reply, Reply::Integer(_)), "{reply:?}");
        }
        exported.expect("the export has started").keys_left > 0
    } {}
    assert_eq!(digests(&target), digests(session), "after a migration");
}

#[test]
fn every_reachable_state_can_be_saved_and_loaded() {
    for seed in seeds::range(0, 30) {
        let (mut rng, mut history) = (Rng::new(seed), History(seed, Vec::new()));
        let (mut session, group) = (Session::new(1), GROUPS[seed as usize % GROUPS.len()]);
        run_line(&mut session, "quoris.setting proto-max-bulk-len 400000");
        if rng.below(2) == 0 {
            let small_encoding_limits = "stream-node-max-entries 2 hash-max-listpack-entries 1 \
                set-max-intset-entries 1 zset-max-listpack-entries 1 list-max-listpack-size 1";
            run_line(&mut session, &format!("quoris.setting {small_encoding_limits}"));
        }
        if rng.below(3) == 0 {
            // Also exercise the replication stream for Redis replicas.
            run_line(&mut session, &format!("quoris.replication-stream {}", "ab".repeat(20)));
        }
        let mut copy = Session::new(1);
        for step in 0..600 {
            if step % 40 == 0 {
                run_line(&mut session, "DEL a b c");
                setup_commands(group, "7")
                    .iter()
                    .for_each(|line| drop(run_line(&mut session, line)));
            }
            session.now_ms += rng.below(20) as u64;
            let args = boundary_request(&session.engine, group, &mut rng);
            let failed = matches!(history.run(&mut session, &args), Reply::Error(_));
            if step % 200 == 199 {
                assert_round_trips(&mut session);
            } else if !failed && !matches!(group, Group::String | Group::Bitmap) {
                // Most unusual states do not last until the next round trip. Strings have no
                // internal structure to check.
                assert_dumps_restore(&mut session, &mut copy);
            }
        }
    }
}

#[test]
fn streams_with_deleted_entries_out_of_order_can_be_loaded_and_used() {
    let lower_last_id = "XDEL a 3-0,XSETID a 3-0 MAXDELETEDID 1-0,XSETID a 2-0";
    let empty_stream = "XDEL a 3-0,XTRIM a MINID 3-0";
    let overflow_entries_read = "XGROUP SETID a g 1-0 ENTRIESREAD 9223372036854775807,\
        XSETID a 3-0 ENTRIESADDED 9223372036854775807,XGROUP SETID a g 1-0 ENTRIESREAD 9223372036854775807,\
        XREADGROUP GROUP g g STREAMS a >";
    for node_max_entries in [100, 3] {
        for (lines, next_id) in [
            (lower_last_id.to_owned(), "2-5"),
            (empty_stream.to_owned(), "4-0"),
            (format!("{empty_stream},XSETID a 3-0 MAXDELETEDID 0-1,XSETID a 0-1"), "0-2"),
            (overflow_entries_read.to_owned(), "4-0"),
        ] {
            let mut session = Session::new(1);
            run_line(
                &mut session,
                &format!("quoris.setting stream-node-max-entries {node_max_entries}"),
            );
            for line in setup_commands(Group::Stream, "7")
                .iter()
                .map(String::as_str)
                .chain(lines.split(','))
            {
                assert!(!matches!(run_line(&mut session, line), Reply::Error(_)), "{line}");
            }
            assert_round_trips(&mut session);
            run_line(&mut session, &format!("XADD a {next_id} x y"));
            assert_round_trips(&mut session);
            assert_eq!(
                run_line(&mut session, &format!("XDEL a {next_id}")),
                Reply::Integer(1),
                "{lines}"
            );
        }
    }
}

#[test]
fn large_bloom_filter_and_document_can_be_saved_and_migrated() {
    let mut session = Session::new(1);
    run_line(&mut session, "BF.RESERVE a 0.000001 2000 EXPANSION 100");
    let items: Vec<String> = (0..3000).map(|number| number.to_string()).collect();
    run_line(&mut session, &format!("BF.MADD a {}", items.join(" ")));
    assert_eq!(run_line(&mut session, "BF.CARD a"), Reply::Integer(3000));
    let (items, text) = (items.join(".5,"), "é\\\"".repeat(100_000));
    let documents = format!(r#"JSON.MSET b $ {{"a":[{items}],"s":"{text}"}} c $ "{text}""#);
    assert_eq!(run_line(&mut session, &documents), Reply::Simple("OK".into()));
    assert_round_trips(&mut session);
}

#[test]
fn large_dictionary_can_be_saved_and_migrated() {
    let mut session = Session::new(1);
    for number in 1..=5000 {
        let payload = "p".repeat(if number % 2000 == 0 { 300_000 } else { number % 200 });
        let line = format!("FT.SUGADD a É{number} {number}.1 PAYLOAD {payload}");
        assert_eq!(run_line(&mut session, &line), Reply::Integer(number as i64));
    }
    assert_round_trips(&mut session);
}

/// Redis 7 keeps a dictionary whose last suggestion was removed.
#[test]
fn empty_dictionary_can_be_saved_and_migrated() {
    let mut session = Session::new(1);
    let mut payload = b"\x07\x81\xb6\xb8\x9e\xb7\x2a\x5e\xd0\x01\x02\0\0\x0c\0".to_vec();
    payload.extend(quoris_types::crc64(0, &payload).to_le_bytes());
    assert_eq!(session.call(&[b"RESTORE", b"a", b"0", &payload]), Reply::Simple("OK".into()));
    assert_round_trips(&mut session);
    assert_eq!(run_line(&mut session, "FT.SUGGET a x"), Reply::Array(Vec::new()));
    assert_eq!(run_line(&mut session, "FT.SUGADD a x 1"), Reply::Integer(1));
}

#[test]
fn bloom_filter_that_exceeds_the_budget_changes_nothing() {
    let mut session = Session::new(1);
    session.limit = Some(LIMIT_BYTES);
    let options = "CAPACITY 20 EXPANSION 32768 ERROR 1e-30 ITEMS";
    let items = (0..20).map(|number| number.to_string()).collect::<Vec<_>>().join(" ");
    for (line, fits, len) in [
        ("BF.RESERVE a 0.01 1000000000".to_owned(), false, 0),
        (format!("BF.INSERT a {options} x {items}"), false, 0),
        (format!("BF.INSERT a {options} 0"), true, 1),
        (format!("BF.MADD a x {items}"), false, 1),
        (format!("BF.MADD a {items}"), true, 20),
        ("BF.ADD a 0".to_owned(), true, 20),
    ] {
        let reply = run_line(&mut session, &line);
        assert_eq!(reply.render().contains("OOM"), !fits, "{line}: {reply:?}");
        assert_eq!(run_line(&mut session, "BF.CARD a"), Reply::Integer(len), "{line}");
    }
}

/// The RDB encoding of a document, after its type byte.
fn json_value(text: &str) -> Vec<u8> {
    let header = b"\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x05\x80";
    [&header[..], &(text.len() as u32).to_be_bytes(), text.as_bytes(), b"\0"].concat()
}

fn restore_json(session: &mut Session, text: &str) -> String {
    let payload = with_footer([&[7][..], &json_value(text)].concat(), 10);
    session.call(&[b"RESTORE", b"a", b"0", &payload]).render()
}

fn load_json_file(text: &str) -> Result<Engine, RdbError> {
    let file = [b"REDIS0010\x07\x01a", &json_value(text)[..], b"\xff", &[0; 8]].concat();
    let mut loader = Loader::for_rdb_file(Seeds { hash: [1; 16] });
    file.chunks(1 << 20).try_for_each(|chunk| loader.push(chunk))?;
    loader.finish()
}

#[test]
fn file_with_a_document_needs_the_version_of_its_type() {
    assert_eq!(load_json_file("1").unwrap().last_stamp().engine_version, 3);
}

#[test]
fn growth_of_canonical_text_is_charged() {
    let mut session = Session::new(1);
    session.limit = Some(LIMIT_BYTES);
    for (number, fits) in [("1e15,", false), ("1234,", true)] {
        let text = format!("[{}0]", number.repeat(LIMIT_BYTES / 5));
        let replies = [
            restore_json(&mut session, &text),
            run_line(&mut session, &format!("JSON.SET b $ {text}")).render(),
            run_line(&mut session, &format!("JSON.MSET c $ {text}")).render(),
        ];
        assert!(replies.iter().all(|reply| reply.contains("OOM") != fits), "{replies:?}");
        assert_eq!(run_line(&mut session, "EXISTS a b c"), Reply::Integer(3 * i64::from(fits)));
    }
}

#[test]
fn json_limits_apply_to_restore_and_files() {
    let mut session = Session::new(1);
    let text = format!("\"{}\"", "x".repeat(64 << 20));
    assert!(restore_json(&mut session, &text).contains("64 MiB"));
    let error = load_json_file(&text).err().map(|error| error.to_string());
    assert_eq!(error.as_deref(), Some("a JSON document must not exceed 64 MiB"));
}

#[test]
fn filter_evaluates_a_path_from_the_root_once() {
    let mut session = Session::new(1);
    let items: Vec<_> = (0..100_000).map(|number| number.to_string()).collect();
    run_line(&mut session, &format!(r#"JSON.SET a $ {{"items":[{}],"max":1}}"#, items.join(",")));
    let reply = run_line(&mut session, "JSON.GET a $.items[?(@<=$..max)]");
    assert!(reply.render().contains("[0,1]"), "{reply:?}");
}

#[test]
fn checker_rejects_corrupt_records_and_skips_oversized_ones() {
    // A set with a repeated member.
    let corrupt = b"\x02\x01k\x02\x01a\x01a";
    assert!(SnapshotChecker::new(100).push(corrupt, false).is_err());
    assert!(
        SnapshotChecker::new(100).push(&corrupt[..6], false).is_err(),
        "a truncated final record should be rejected"
    );
    for (buffer_bytes, passes) in [(100, false), (7, true)] {
        let mut checker = SnapshotChecker::new(buffer_bytes);
        checker.push(&corrupt[..6], true).expect("a partial record is accepted");
        assert_eq!(checker.push(&corrupt[6..], false).is_ok(), passes);
        assert!(checker.push(corrupt, false).is_err(), "the next record is checked");
    }
}

/// Runs a request under [`LIMIT_BYTES`] and checks what it allocates.
fn run_limited(session: &mut Session, history: &mut History, args: &[String]) -> Reply {
    session.limit = Some(LIMIT_BYTES);
    let (reply, allocations) = measure(|| history.run(session, args));
    let peak = allocations.peak;
    assert!(peak < 8 * LIMIT_BYTES, "{peak} bytes were allocated");
    reply
}

#[test]
fn no_command_allocates_much_more_than_its_limit() {
    let value = "v".repeat(100_000);
    for seed in seeds::range(0, 12) {
        let (mut rng, mut history) = (Rng::new(seed), History(seed, Vec::new()));
        let (mut session, group) = (Session::new(1), GROUPS[seed as usize % GROUPS.len()]);
        for step in 0..200 {
            if step % 20 == 0 {
                session.limit = None;
                run_line(&mut session, "DEL a b c");
                setup_commands(group, &value)
                    .iter()
                    .for_each(|line| drop(run_line(&mut session, line)));
            }
            let mut args = boundary_request(&session.engine, group, &mut rng);
            if args.len() > 2 && rng.below(2) == 0 {
                // Repeats the last one or two arguments, and adjusts a count that may precede them.
                let tail = args[args.len() - 1 - rng.below(2)..].to_vec();
                if let Some(count) = args.iter_mut().find(|arg| matches!(&***arg, "1" | "2" | "3"))
                    && rng.below(2) == 0
                {
                    *count =
                        (count.parse::<usize>().expect("the count is 1, 2 or 3") + 300).to_string();
                }
                args.extend(tail.iter().cycle().take(300 * tail.len()).cloned());
            }
            run_limited(&mut session, &mut history, &args);
        }
    }
}

#[test]
fn amplifying_writes_fail_without_a_change_when_the_budget_is_exhausted() {
    let (mut session, mut history) = (Session::new(1), History(0, Vec::new()));
    let large = "v".repeat(600_000);
    for line in [
        "SETRANGE string 2000000 x".to_owned(),
        format!("RPUSH list {large}1 {large}2"),
        format!("SADD set {large}1 {large}2"),
        format!("GEOADD zset 1 1 {large}1 1 1 {large}2"),
        format!("HSET hash f {large}"),
        format!("XADD stream 1-0 f {large}"),
        "XGROUP CREATE stream g 0".to_owned(),
        "XREADGROUP GROUP g c STREAMS stream >".to_owned(),
    ] {
        run_line(&mut session, &line);
    }
    let digest = session.engine.content_digest();
    let oom = Reply::Error("OOM command not allowed when used memory > 'maxmemory'.".into());
    for line in [
        "SETBIT d 4294967295 1",
        "SETRANGE d 500000000 x",
        "BITFIELD d SET u8 4000000000 1",
        "BITOP NOT d string",
        "COPY string d",
        "COPY list d",
        "COPY set d",
        "COPY zset d",
        "SUNIONSTORE d set",
        "SINTERSTORE d set",
        "SDIFFSTORE d set",
        "ZUNIONSTORE d 1 zset",
        "ZINTERSTORE d 1 zset",
        "ZDIFFSTORE d 1 zset",
        "ZRANGESTORE d zset 0 -1",
        "GEOSEARCHSTORE d zset FROMLONLAT 1 1 BYRADIUS 9 km",
        "GEORADIUS zset 1 1 9 km STORE d",
        "SORT list ALPHA STORE d",
        "SORT list ALPHA GET # GET #",
        "HGETEX hash FIELDS 3 f f f",
        "XCLAIM stream g c 0 1-0 1-0 1-0",
        "XREADGROUP GROUP g c STREAMS stream stream stream 0 0 0",
    ] {
        let args: Vec<String> = line.split(' ').map(str::to_owned).collect();
        assert_eq!(run_limited(&mut session, &mut history, &args), oom, "{line}");
    }
    // An LZF string: one literal followed by many maximum-length back references.
    let compressed = [&b"\x00x"[..], &b"\xe0\xff\x00".repeat(100_000)].concat();
    let lengths =
        [compressed.len() as u32, 26_400_001].map(|len| [&[0x80][..], &len.to_be_bytes()].concat());
    let payload = with_footer([&b"\x00\xc3"[..], &lengths.concat(), &compressed].concat(), 10);
    assert_eq!(session.call(&[b"RESTORE", b"d", b"0", &payload]), oom);
    let payload = with_footer([&b"\xf5\xc3"[..], &lengths.concat(), &compressed].concat(), 10);
    let reply = session.call(&[b"FUNCTION", b"RESTORE", &payload]).render();
    assert!(reply.contains("at most 16 MiB"), "{reply}");
    assert_eq!(session.engine.content_digest(), digest);

    // The running total of charged bytes survives a snapshot, or replicas would decide differently.
    run_line(&mut session, "SETRANGE d 900000 x");
    session.restart();
    assert_eq!(session.engine.charged_bytes(), 900_001);
}
