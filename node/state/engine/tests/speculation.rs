//! The record of an entry that the leader has executed before proposing it.

use std::cell::RefCell;

use quoris_engine::spec::{Arg, ArgKind, Flags, Group};
use quoris_engine::{
    Args, Command, Engine, Interests, PayloadError, Rng, Run, SpeculativeEntry, Stamp, VERSION,
};
use quoris_resp::{Protocol, Span, Writer, encode_command, split_words};
use quoris_types::Term;

use crate::support::allocator::measure;
use crate::support::generate::{commands, request, request_with};
use crate::support::session::{START_MS, Session};

const TERM: u64 = 7;

fn stamp(seed: u64) -> Stamp {
    Stamp { now_ms: START_MS + 1000, seed, engine_version: VERSION }
}

fn with_args<T>(line: &str, use_args: impl FnOnce(Args<'_>) -> T) -> T {
    let (mut spans, mut bytes) = (Vec::new(), Vec::new());
    split_words(line.as_bytes(), &mut spans, &mut bytes).expect("the quotes are balanced");
    use_args(Args::new(&bytes, &spans))
}

/// An engine with a set, and a key that expires before the entries of these tests.
fn engine() -> Engine {
    let mut session = Session::new(1);
    session.run_line("SADD set a b c d e f g h i j k l m n o p", false);
    session.run_line("SET volatile 1 PX 500", false);
    session.engine
}

/// Executes `lines` as one entry. Returns the entry and its payload.
fn execute(engine: &RefCell<Engine>, lines: &[&str]) -> (SpeculativeEntry, Vec<u8>) {
    execute_with_limit(engine, lines, usize::MAX)
}

fn execute_with_limit(
    engine: &RefCell<Engine>,
    lines: &[&str],
    undo_bytes_max: usize,
) -> (SpeculativeEntry, Vec<u8>) {
    let mut entry = SpeculativeEntry::begin(
        &mut engine.borrow_mut(),
        Term(TERM),
        stamp(99),
        Interests::default(),
        1 << 20,
        undo_bytes_max,
    );
    for line in lines {
        with_args(line, |args| {
            let command = engine.borrow().resolve(&args).expect("the command exists");
            let mut reply = Vec::new();
            let result = entry.run(
                engine,
                (0, None),
                command,
                args,
                &mut Writer::new(&mut reply, Protocol::Resp2),
            );
            assert_eq!(result, Ok(()), "{line}");
        });
    }
    let payload = entry.close(&mut engine.borrow_mut());
    (entry, payload)
}

fn apply(
    engine: &mut Engine,
    term: u64,
    stamp: Stamp,
    payload: &[u8],
) -> Result<bool, PayloadError> {
    engine.set_term(Term(term));
    let mut applier = engine.begin_entry(stamp, Interests::default());
    applier.run_payload(payload)?;
    Ok(applier.finish().is_skipped)
}

#[test]
fn random_reads_of_a_script_do_not_change_the_random_writes() {
    let leader = RefCell::new(engine());
    let script = r#"EVAL "for i = 1, 3 do math.random() redis.call('SRANDMEMBER', 'set') redis.call('SPOP', 'set') end" 0"#;
    let (entry, payload) = execute(&leader, &[script, "SPOP set 2", script]);
    entry.commit(&mut leader.borrow_mut());
    let mut follower = engine();
    assert_eq!(apply(&mut follower, TERM, stamp(99), &payload), Ok(false));
    assert_eq!(follower.digest(), leader.borrow().digest());
}

#[test]
fn entry_is_skipped_in_another_term_or_after_another_entry() {
    let (_, payload) = execute(&RefCell::new(engine()), &["SET key 1"]);
    let (mut in_other_term, mut after_other_entry) = (engine(), engine());
    assert_eq!(apply(&mut in_other_term, TERM + 1, stamp(99), &payload), Ok(true));
    assert_eq!(apply(&mut after_other_entry, TERM, stamp(98), b""), Ok(false));
    assert_eq!(apply(&mut after_other_entry, TERM, stamp(99), &payload), Ok(true));
    for engine in [in_other_term, after_other_entry] {
        assert_eq!(engine.holds_string(0, b"key", b"1"), Ok(false));
    }
}

#[test]
fn written_keys_cover_undeclared_keys_of_scripts_and_flushes() {
    let is_written = |lines: &[&str], key: &str| {
        let engine = RefCell::new(engine());
        let (entry, _) = execute(&engine, lines);
        with_args(key, |args| entry.may_have_written(&engine.borrow(), &args, 0))
    };
    let rename = r#"EVAL "redis.call('RENAME', 'set', 'target')" 0"#;
    assert!(is_written(&[rename], "set") && is_written(&[rename], "target"));
    assert!(!is_written(&[rename], "other"));
    assert!(is_written(&["SORT set ALPHA STORE target"], "target"));
    assert!(is_written(&[r#"EVAL "redis.call('FLUSHALL')" 0"#], "other"));
}

#[test]
fn only_an_expiry_that_a_script_has_seen_needs_a_commit_and_it_stays_pending() {
    for (call, needs_commit) in [
        ("'EXISTS', 'volatile'", true),
        ("'KEYS', '*'", true),
        ("'EXISTS', 'set'", false),
        ("'KEYS', 's*'", false),
        ("'LPOP', 'absent'", false),
    ] {
        let mut session = Session { engine: engine(), ..Session::new(1) };
        let script = format!("EVAL \"redis.call({call})\" 0");
        // Caching the script is a write.
        session.run_line(&script, false);
        let engine = RefCell::new(session.engine);
        let (entry, _) = execute(&engine, &[&script]);
        assert!(!entry.has_written(), "{call}");
        assert_eq!(entry.needs_commit(&engine.borrow()), needs_commit, "{call}");
        assert!(engine.borrow().key_has_pending_expiry(0, b"volatile", stamp(0).now_ms));
    }
}

#[test]
fn scripts_in_the_log_are_refused() {
    for line in ["EVAL x 0", "EVALSHA x 0", "FCALL f 0", "SCRIPT LOAD x", "FUNCTION LOAD x"] {
        let mut payload = Vec::new();
        with_args(line, |args| encode_command(&mut payload, args.from(0)));
        assert_eq!(
            apply(&mut engine(), TERM, stamp(99), &payload),
            Err(PayloadError { offset: 0, name: line.split(' ').next().unwrap().into() }),
            "{line}"
        );
    }
}

fn run_random_write(entry: &mut SpeculativeEntry, engine: &RefCell<Engine>, rng: &mut Rng) {
    let mut writes = commands(&engine.borrow());
    writes.retain(|(_, command)| matches!(command.run, Run::Write(..)));
    let (container, command) = writes[rng.below(writes.len())];
    let request = request(command, container, rng);
    run_request(entry, engine, u16::from(rng.below(8) == 0), command, &request);
}

fn run_request(
    entry: &mut SpeculativeEntry,
    engine: &RefCell<Engine>,
    db: u16,
    command: &'static Command,
    request: &[String],
) {
    let (mut bytes, mut spans) = (Vec::new(), Vec::new());
    for arg in request {
        spans.push(Span { start: bytes.len() as u32, len: arg.len() as u32 });
        bytes.extend_from_slice(arg.as_bytes());
    }
    let (args, mut reply) = (Args::new(&bytes, &spans), Vec::new());
    if engine.borrow().table().resolve_checked(&args).is_ok() {
        let _ = entry.run(
            engine,
            (db, None),
            command,
            args,
            &mut Writer::new(&mut reply, Protocol::Resp2),
        );
    }
}

/// The follower never sees the transactions that the leader undoes.
#[test]
fn undone_transactions_leave_no_trace_in_the_state_the_effects_or_a_snapshot() {
    let interests = Interests { touched: true, notifications: true, script_reads: false };
    let [mut leader, mut follower] = [(); 2].map(|()| {
        let mut session = Session::new(1);
        session.run_line("quoris.replication-stream f", false);
        session.engine
    });
    let (rng, mut undone_count) = (&mut Rng::new(1), 0);
    for seed in 0..1500 {
        let stamp = Stamp { now_ms: START_MS + 300 * seed, ..stamp(seed) };
        let saved = (seed % 10 == 0).then(|| {
            let digest = leader.digest();
            let header = leader.snapshot()[..9].to_vec();
            leader.begin_snapshot(false);
            (digest, header)
        });
        let (payload, mut effects) =
            leader.execute_and_commit(stamp, interests, |entry, engine| {
                for _ in 0..6 {
                    entry.begin_atomic();
                    (0..=rng.below(8)).for_each(|_| run_random_write(entry, engine, rng));
                    undone_count +=
                        usize::from(rng.below(3) > 0 && entry.undo(&mut engine.borrow_mut()));
                    entry.end_atomic(&mut engine.borrow_mut());
                }
            });
        let mut applier = follower.begin_entry(stamp, interests);
        applier.run_payload(&payload).expect("the payload is valid");
        let mut expected = applier.finish();
        assert_eq!(leader.digest(), follower.digest(), "entry {seed}");
        assert_eq!(effects.replication.take(), expected.replication.take(), "entry {seed}");
        assert_eq!((effects.list, effects.changes), (expected.list, expected.changes));
        if let Some((digest, mut snapshot)) = saved {
            while leader.write_snapshot(&mut snapshot) {}
            snapshot.extend(quoris_types::crc64(0, &snapshot).to_le_bytes());
            assert_eq!(Engine::restore(&snapshot).expect("the snapshot is valid").digest(), digest);
        }
    }
    assert!(undone_count > 3000, "{undone_count}");
}

/// Creates a collection of each type with `len` elements of at least `padding` bytes. All entries of
/// the stream are pending, and a tenth as many consumers and producers exist.
fn session_with_collections(len: usize, padding: usize) -> Session {
    const FILL: &str = "for n = ARGV[1], ARGV[2] do \
        local element, name = 'e' .. n .. ('x'):rep(ARGV[3]), 'c' .. math.ceil(n / 10) \
        redis.call('RPUSH', 'list', element) \
        redis.call('SADD', 'set', element) \
        redis.call('BF.ADD', 'bloom', element) \
        redis.call('FT.SUGADD', 'suggestions', 'e' .. n, n, 'PAYLOAD', element) \
        redis.call('JSON.ARRAPPEND', 'json', '.x', n) \
        redis.call('ZADD', 'zset', n, element) \
        redis.call('HSET', 'hash', element, n) \
        redis.call('HSETEX', 'timed', 'EX', 60 + n, 'FIELDS', 1, element, n) \
        local id = redis.call('XADD', 'stream', n .. '-1', 'f', element) \
        redis.call('XIDMPRECORD', 'stream', name, n, id) \
        redis.call('XREADGROUP', 'GROUP', 'g', name, 'STREAMS', 'stream', '>') end";
    let mut session = Session::new(1);
    session.run_line("XGROUP CREATE stream g 0 MKSTREAM", false);
    session.run_line(r#"JSON.SET json $ '{"x":[]}'"#, false);
    for first in (1..=len).step_by(5000) {
        let last = len.min(first + 4999);
        let reply = session.run_line(&format!("EVAL \"{FILL}\" 0 {first} {last} {padding}"), false);
        assert!(!reply.contains("ERR"), "{reply}");
    }
    // This builds the claim order.
    session.run_line("XREADGROUP GROUP g c1 COUNT 1 CLAIM 0 STREAMS stream >", false);
    session.run_line("SET string 1 EX 50", false);
    session
}

/// Generates a write that is likely to find its key and elements in [`session_with_collections`].
fn write_to_collection(engine: &Engine, rng: &mut Rng) -> (&'static Command, Vec<String>) {
    let mut writes = commands(engine);
    writes.retain(|(_, it)| {
        matches!(it.run, Run::Write(..))
            && it.spec.key_specs[0].is_some()
            && !it.spec.flags.has(Flags::INTERNAL)
    });
    let (container, command) = writes[rng.below(writes.len())];
    let keys: &[_] = match command.spec.group {
        Group::List => &["list", "list", "other"],
        Group::Set => &["set", "set", "other"],
        Group::SortedSet | Group::Geo => &["zset", "zset", "other"],
        Group::Hash => &["hash", "timed"],
        Group::Stream => &["stream"],
        Group::Json => &["json", "json", "other"],
        Group::Bloom => &["bloom", "bloom", "other"],
        Group::Suggestion => &["suggestions", "suggestions", "other"],
        _ => &["list", "set", "zset", "hash", "timed", "stream", "string", "other"],
    };
    let choose = |arg: &Arg, rng: &mut Rng| {
        let values: &[_] = match (arg.kind, arg.name) {
            (ArgKind::Key, _) => keys,
            (_, "member" | "element" | "pivot" | "field" | "string") => {
                &["e1", "e2", "e100", "e2048", "new"]
            }
            (_, "group") => &["g"],
            (_, "consumer") => &["c1", "c70", "new"],
            (ArgKind::String, "id" | "start") => &["1-1", "2-1", "100-1", "2048-1", "*", ">"],
            _ => return None,
        };
        Some(values[rng.below(values.len())])
    };
    (command, request_with(command, container, rng, &choose))
}

/// The lengths surround those at which a collection changes its encoding, fills a segment or splits
/// its index. The follower sees only the entries that commit.
#[test]
fn canceled_entries_leave_no_trace_at_any_size() {
    let rng = &mut Rng::new(1);
    let short = [1, 32, 128, 129, 512, 2048, 2049, 3400, 3584, 7000].map(|len| (len, 0));
    for (len, padding) in short.into_iter().chain([(65, 300), (130, 9000)]) {
        let [leader, mut follower] =
            [(); 2].map(|()| session_with_collections(len, padding).engine);
        let leader = RefCell::new(leader);
        for seed in 0..60 {
            let stamp = Stamp { now_ms: START_MS + 2000 * seed, ..stamp(seed) };
            let transactions: Vec<_> = (0..4)
                .map(|_| {
                    let writes = (0..=rng.below(6)).map(|_| write_to_collection(&follower, rng));
                    writes.collect::<Vec<_>>()
                })
                .collect();
            let stopped = rng.below(8);
            let execute = || {
                let (interests, bytes_max) = (Interests::default(), usize::MAX);
                let mut entry = SpeculativeEntry::begin(
                    &mut leader.borrow_mut(),
                    Term(TERM),
                    stamp,
                    interests,
                    bytes_max,
                    bytes_max,
                );
                for (index, writes) in transactions.iter().enumerate() {
                    entry.begin_atomic();
                    writes.iter().for_each(|it| run_request(&mut entry, &leader, 0, it.0, &it.1));
                    if index == stopped {
                        assert!(entry.undo(&mut leader.borrow_mut()));
                    }
                    entry.end_atomic(&mut leader.borrow_mut());
                }
                let payload = entry.close(&mut leader.borrow_mut());
                (entry, payload)
            };
            let requests: Vec<_> = transactions.iter().flatten().map(|it| &it.1).collect();
            let context = format!("{len} elements, entry {seed}: {requests:?}");
            // A clone has no spare capacity, so the first round can lower the count.
            let mut bytes = vec![leader.borrow().data_bytes()];
            for _ in 0..2 {
                assert!(execute().0.cancel(&mut leader.borrow_mut()), "{context}");
                bytes.push(leader.borrow().data_bytes());
            }
            assert!(bytes[0] >= bytes[1] && bytes[1] == bytes[2], "{bytes:?}, {context}");
            assert_eq!(leader.borrow().undo_bytes(), 0);
            if seed % 6 == 5 {
                let (entry, payload) = execute();
                entry.commit(&mut leader.borrow_mut());
                assert_eq!(apply(&mut follower, TERM, stamp, &payload), Ok(false));
            }
            assert_eq!(leader.borrow().digest(), follower.digest(), "{context}");
        }
    }
}

/// The offsets surround the end of the strings, and the borders of the pages that the undo log keeps.
#[test]
fn canceled_entries_leave_no_trace_in_long_strings() {
    let mut session = Session::new(1);
    for (db, key) in [(0, "a"), (0, "b"), (1, "a"), (1, "c")] {
        session.db = db;
        let value: Vec<_> = (0..20_000_u32).map(|at| (at % 251) as u8 + db as u8).collect();
        session.call(&[b"SET", key.as_bytes(), &value]);
    }
    for line in ["EXPIRE a 100", "BLESS SET a NO-EVICT", "APPEND c raw"] {
        session.run_line(line, false);
    }
    let mut writes = commands(&session.engine);
    writes.retain(|(_, it)| {
        matches!(it.run, Run::Write(..))
            && it.spec.key_specs[0].is_some()
            && !it.spec.flags.has(Flags::INTERNAL)
    });
    let mut string_writes = writes.clone();
    string_writes
        .retain(|(_, it)| matches!(it.spec.group, Group::String | Group::Bitmap | Group::Generic));
    let choose = |arg: &Arg, rng: &mut Rng| {
        let values: &[_] = match (arg.kind, arg.name) {
            (ArgKind::Key, _) => &["a", "b", "c"],
            (_, "offset") => &["0", "1023", "8190", "19999", "20000", "30000", "159999"],
            (_, "encoding") => &["u8", "i64"],
            (_, "db" | "destination-db") => &["0", "1"],
            _ => return None,
        };
        Some(values[rng.below(values.len())])
    };
    let (digest, engine) = (session.engine.digest(), RefCell::new(session.engine));
    let rng = &mut Rng::new(1);
    for seed in 0..2000 {
        let mut entry = SpeculativeEntry::begin(
            &mut engine.borrow_mut(),
            Term(TERM),
            stamp(seed),
            Interests::default(),
            usize::MAX,
            usize::MAX,
        );
        let mut requests = Vec::new();
        for _ in 0..=rng.below(12) {
            let choices = if rng.below(8) == 0 { &writes } else { &string_writes };
            let (container, command) = choices[rng.below(choices.len())];
            let (db, request) =
                (rng.below(2) as u16, request_with(command, container, rng, &choose));
            run_request(&mut entry, &engine, db, command, &request);
            requests.push((db, request));
        }
        assert!(entry.cancel(&mut engine.borrow_mut()), "{requests:?}");
        assert_eq!(engine.borrow().digest(), digest, "{requests:?}");
    }
}

#[test]
fn reversible_write_to_one_element_allocates_little() {
    const BYTES_MAX: usize = 128 << 10;
    let mut session = session_with_collections(100_000, 0);
    session.run_line("SETRANGE long 1100000 x", false);
    let engine = RefCell::new(session.engine);
    let digest = engine.borrow().digest();
    for write in [
        "RPUSH list new",
        "LMOVE list list LEFT RIGHT",
        "LSET list 50000 new",
        "LREM list 1 e50000",
        "SADD set new",
        "SPOP set",
        "BF.ADD bloom new",
        "FT.SUGADD suggestions new 1",
        "FT.SUGDEL suggestions e7",
        "JSON.NUMINCRBY json $.x[50000] 1",
        "ZADD zset 7 new",
        "ZINCRBY zset 5000 e7",
        "ZPOPMIN zset",
        "HSET hash new 1",
        "HDEL hash e7",
        "HEXPIRE timed 9 FIELDS 1 e7",
        "HDEL timed e7",
        "XADD stream MAXLEN 100000 * f v",
        "XADD stream IDMP c7 new * f v",
        "XACK stream g 70-1",
        "XACKDEL stream g DELREF IDS 1 70-1",
        "XNACK stream g FAIL IDS 1 70-1",
        "XAUTOCLAIM stream g new 0 5000 COUNT 1",
        "XREADGROUP GROUP g c7 COUNT 1 CLAIM 0 STREAMS stream >",
        "RENAME zset other",
        "EXPIRE stream 100",
        "SETRANGE long 500000 new",
        "SETBIT long 7 1",
        "BITFIELD long SET u8 0 1 INCRBY u8 #1000000 1",
        "RENAME long other",
        "MOVE long 1",
        "EXPIRE long 100",
    ] {
        let script = format!("EVAL \"return redis.call(unpack(ARGV))\" 0 {write}");
        let ((entry, _), allocated) = measure(|| execute(&engine, &[&script]));
        assert!(allocated.peak < BYTES_MAX, "{write}: {} bytes", allocated.peak);
        assert!(entry.cancel(&mut engine.borrow_mut()), "{write}");
    }
    assert_eq!(engine.borrow().digest(), digest);
}

#[test]
fn entry_is_irreversible_beyond_the_undo_log() {
    for (line, undo_bytes_max, is_reversible) in [
        ("LPOP list", 1 << 20, true),
        ("LPOP list", 1 << 16, false),
        ("DEL list", 1 << 16, true),
        ("SET long 1", 1 << 20, true),
        ("APPEND long 1", 1 << 12, true),
        ("RENAME long other", 1 << 12, true),
        ("SETRANGE long 5000 x", 1 << 12, true),
        ("BITFIELD long SET u8 0 1 SET u8 #3000 1 SET u8 #6000 1 SET u8 #9000 1", 1 << 12, false),
        ("FLUSHDB", 1 << 20, false),
    ] {
        let mut session = session_with_collections(1000, 100);
        session.run_line("SETRANGE long 20000 x", false);
        let engine = RefCell::new(session.engine);
        let lines = [line, r#"EVAL "redis.call('INCR', 'count')" 0"#];
        let (entry, _) = execute_with_limit(&engine, &lines, undo_bytes_max);
        assert!(engine.borrow().undo_bytes() > 0, "the script has its own savepoint");
        assert_eq!(entry.cancel(&mut engine.borrow_mut()), is_reversible, "{line}");
    }
}
