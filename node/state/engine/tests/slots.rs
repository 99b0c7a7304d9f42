//! Slot migration between two engines, concurrent with random commands.
//!
//! The target "stages" the slots: it imports chunks that the source exports, hidden from clients.
//! The source then "seals" the slots, which rejects all access, and sends the rest. Finally the
//! target "serves" the slots and the source "drops" them, after which their keys are purged in the
//! background. Keys tagged `{crowd}` put many keys into one slot.

use proptest::prelude::*;
use quoris_engine::SlotSet;
use quoris_engine::snapshot::{Loader, RdbToCommands};
use quoris_engine::spec::Flags;
use quoris_engine::{Engine, Rng, Slot, SlotState, WorkBudget};

use crate::support::generate::{commands, request};
use crate::support::reply::Reply;
use crate::support::session::Session;

/// The migration job ID. Commands take it in hexadecimal, as `07` repeated.
const JOB: [u8; 20] = [7; 20];
/// The keys that random requests use.
const KEYS: [&str; 7] = ["a", "b", "c", "{t}d", "{t}e", "f", "g"];

fn run(session: &mut Session, args: &[String]) -> Reply {
    let args: Vec<&[u8]> = args.iter().map(String::as_bytes).collect();
    session.call(&args)
}

fn run_line(session: &mut Session, line: &str) -> String {
    session.run_line(line, false).trim_end().to_string()
}

/// Applies a slot state change and returns the reply.
fn change_slots(session: &mut Session, change: &str, attempt: u64, slots: &SlotSet) -> String {
    let job = "07".repeat(20);
    run_line(session, &format!("quoris.slots {change} {job} {attempt} {slots}"))
}

fn import(session: &mut Session, attempt: u64, chunk: &[u8]) -> Reply {
    let (job, attempt) = ("07".repeat(20), attempt.to_string());
    session.call(&[b"quoris.import", job.as_bytes(), attempt.as_bytes(), chunk])
}

fn is_rejected(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(text) if text.starts_with("TRYAGAIN") || text.contains("while slots are migrating"))
}

fn slots_of<'k>(keys: impl IntoIterator<Item = &'k str>) -> SlotSet {
    keys.into_iter().map(|key| Slot::of_key(key.as_bytes())).collect()
}

/// Runs `prefix` with the arguments `make_args(n)` for every `n` below `count`, in batches of 1000.
fn run_batched(
    run: &mut impl FnMut(&[String]),
    count: usize,
    prefix: &str,
    make_args: impl Fn(usize) -> String,
) {
    for from in (0..count).step_by(1000) {
        let batch_args =
            (from..count.min(from + 1000)).map(&make_args).collect::<Vec<_>>().join(" ");
        let args = format!("{prefix} {batch_args}");
        run(&args.split(' ').map(str::to_owned).collect::<Vec<_>>());
    }
}

/// Creates values large enough to be exported in several chunks, at the keys that random requests
/// use.
fn create_large_values(run: &mut impl FnMut(&[String]), count: usize) {
    let mut run_text = |line: &str| run(&line.split(' ').map(str::to_owned).collect::<Vec<_>>());
    run_text(&format!("SETRANGE {{t}}e {} end", 300 * count));
    for n in 0..count {
        run_text(&format!("XADD f {}-1 field-{n} {}", n + 1, "x".repeat(40)));
    }
    for group in ["g", "h"] {
        run_text(&format!("XGROUP CREATE f {group} 0"));
        run_text(&format!("XREADGROUP GROUP {group} alice COUNT {} STREAMS f >", count / 2));
        run_text(&format!("XREADGROUP GROUP {group} bob COUNT {} STREAMS f >", count / 4));
    }
    run_text("XDEL f 7-1");
    run_batched(run, count, "RPUSH a", |n| format!("element-{n}-{}", "y".repeat(n % 99)));
    run_batched(run, count, "SADD b", |n| format!("member-{n}"));
    run_batched(run, count, "ZADD c", |n| format!("{} member-{n}", n % 90));
    run_batched(run, count, "HSET {t}d", |n| format!("field-{n} value-{n}"));
    run_batched(run, count, "SADD g", |n| format!("{n}"));
    run_batched(run, count, "HSET {crowd}timed", |n| format!("field-{n} value-{n}"));
    run_batched(run, count, "SADD {crowd}timed-set", |n| format!("member-{n}"));
    let mut run_text = |line: &str| run(&line.split(' ').map(str::to_owned).collect::<Vec<_>>());
    run_text("HEXPIRE {crowd}timed 5000 FIELDS 3 field-9 field-700 field-1200");
    run_text("SEXPIRE {crowd}timed-set 5000 MEMBERS 2 member-900 member-1300");
    run_text("PEXPIRE {crowd}timed 90000");
}

/// A migration between two engines, plus a reference engine that never migrates.
struct Migration {
    source: Session,
    target: Session,
    /// A follower of the target shard.
    follower: Session,
    reference: Session,
    slots: SlotSet,
    attempt: u64,
    is_sealed: bool,
    rng: Rng,
}

impl Migration {
    fn new(seed: u64) -> Migration {
        let mut rng = Rng::new(seed);
        let mut slots = slots_of(KEYS.into_iter().filter(|_| rng.below(2) == 0));
        slots.insert(Slot::of_key(b"{crowd}"));
        let [source, target, follower, reference] = [3, 3, 3, 3].map(Session::new);
        let (attempt, is_sealed) = (0, false);
        Migration { source, target, follower, reference, slots, attempt, is_sealed, rng }
    }

    /// Runs a request on the source and, unless it is rejected there, on the reference engine.
    fn run(&mut self, args: &[String]) {
        self.reference.seed = self.source.seed;
        self.reference.now_ms = self.source.now_ms;
        if !is_rejected(&run(&mut self.source, args)) {
            run(&mut self.reference, args);
        }
    }

    fn run_random_command(&mut self) {
        self.source.now_ms += self.rng.below(30) as u64;
        let db = self.rng.below(40);
        if db < 3 {
            (self.source.db, self.reference.db) = (db as u16, db as u16);
        }
        let all = commands(&self.source.engine);
        let (container, command) = all[self.rng.below(all.len())];
        // Skip internal commands, which only a leader proposes.
        if command.spec.flags.has(Flags::INTERNAL) {
            return;
        }
        let args = request(command, container, &mut self.rng);
        self.run(&args);
        match self.rng.below(60) {
            0 => self.run(&["FLUSHDB".into()]),
            1 => self.run(&["FLUSHALL".into()]),
            2..20 => {
                let key = format!("{{crowd}}{}", self.rng.below(2000));
                self.run(&["APPEND".into(), key, "x".into()]);
            }
            _ => {}
        }
    }

    /// Applies a slot state change on the target and its follower.
    fn change_target_slots(&mut self, transition: &str) {
        for session in [&mut self.target, &mut self.follower] {
            assert_eq!(change_slots(session, transition, self.attempt, &self.slots), "OK");
        }
    }

    fn begin_attempt(&mut self) {
        self.attempt += 1;
        self.change_target_slots("stage");
        self.source.engine.begin_export(JOB, self.slots.clone());
    }

    /// Exports and imports one chunk. Returns `true` if no keys remain.
    fn send_chunk(&mut self) -> bool {
        let (mut chunk, mut work) = (Vec::new(), WorkBudget::with_limit(1 + self.rng.below(300)));
        let exported =
            self.source.engine.export(JOB, &mut chunk, &mut work).expect("the export has started");
        if !chunk.is_empty() {
            for session in [&mut self.target, &mut self.follower] {
                let reply = import(session, self.attempt, &chunk);
                assert!(matches!(reply, Reply::Integer(1..)), "{reply:?}");
            }
        }
        assert_eq!(
            run_line(&mut self.target, "DBSIZE"),
            "(integer) 0",
            "staged keys are invisible"
        );
        exported.keys_left == 0
    }

    fn seal(&mut self) {
        assert_eq!(change_slots(&mut self.source, "seal", self.attempt, &self.slots), "OK");
        self.is_sealed = true;
    }

    /// Aborts the current attempt at whatever stage it is in and starts a new one.
    fn interrupt(&mut self) {
        if self.is_sealed {
            assert_eq!(change_slots(&mut self.source, "serve", self.attempt, &self.slots), "OK");
            self.is_sealed = false;
        }
        self.change_target_slots("drop");
        self.begin_attempt();
    }

    /// Sends the remaining chunks and hands the slots over to the target.
    fn complete_handover(&mut self) {
        while !self.send_chunk() {}
        self.change_target_slots("serve");
        assert_eq!(change_slots(&mut self.source, "drop", self.attempt, &self.slots), "OK");
        self.source.engine.end_export(JOB);
    }

    fn assert_matches_reference(&mut self) {
        for slot in Slot::all() {
            let (owner, non_owner) = if self.slots.contains(slot) {
                (&self.target, &self.source)
            } else {
                (&self.source, &self.target)
            };
            assert_eq!(owner.engine.slot_digest(slot), self.reference.engine.slot_digest(slot));
            assert_eq!(non_owner.engine.slot_digest(slot), 0, "{slot:?} has exactly one owner");
        }
        purge_and_restart(&mut self.follower);
        assert_eq!(self.follower.engine.digest(), self.target.engine.digest());
    }
}

/// Purges dropped slots and then restarts the engine, so that its counters match those of the
/// restored engine.
fn purge_and_restart(session: &mut Session) {
    session.engine.snapshot();
    while !session.engine.purge(&mut WorkBudget::with_limit(10)) {}
    session.restart();
}

/// Loads an engine from an incrementally written snapshot.
fn restore(body: &[u8]) -> Engine {
    let mut loader = Loader::headerless();
    loader.push(body).expect("the snapshot should be valid");
    loader.finish().expect("the snapshot should be complete")
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 16,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn source_and_target_together_match_unmigrated_engine(seed: u64) {
        let mut migration = Migration::new(seed);
        if migration.rng.below(2) == 0 {
            // Each rule is in the slot of a key that may or may not migrate.
            let [a, b, c] = [b"a", b"b", b"c"].map(|key| Slot::of_key(key));
            let rules = format!("version 1\nrule {a} db 0\nrule {b} db 2\nrule {c} prefix {{crowd}}1");
            let Migration { source, target, follower, reference, .. } = &mut migration;
            for session in [source, target, follower, reference] {
                crate::colocation::set_rules(session, &rules);
            }
        }
        if migration.rng.below(2) == 0 {
            create_large_values(&mut |args| migration.run(args), 1500);
        }
        let small_keys = (0..2000).flat_map(|n| [format!("{{crowd}}{n}"), n.to_string()]);
        migration.run(&std::iter::once("MSET".to_owned()).chain(small_keys).collect::<Vec<_>>());
        (0..100).for_each(|_| migration.run_random_command());
        migration.begin_attempt();
        let steps = 20 + migration.rng.below(300);
        let seal_at = migration.rng.below(steps);
        // A snapshot of either side may be under way.
        let mut snapshot: Option<(u128, Vec<u8>)> = None;
        for step in 0..steps {
            match migration.rng.below(200) {
                0 => migration.interrupt(),
                1 => {
                    purge_and_restart(&mut migration.source);
                    snapshot = None;
                    migration.interrupt();
                }
                2 | 3 => purge_and_restart(&mut migration.target),
                4..30 if snapshot.is_none() => {
                    snapshot = Some((migration.source.engine.digest(), Vec::new()));
                    migration.source.engine.begin_snapshot(false);
                }
                30..130 => {
                    migration.send_chunk();
                }
                _ => migration.run_random_command(),
            }
            if step == seal_at {
                migration.seal();
            }
            if let Some((digest, body)) = &mut snapshot
                && !migration.source.engine.write_snapshot(body)
            {
                prop_assert_eq!(restore(body).digest(), *digest);
                snapshot = None;
            }
        }
        if !migration.is_sealed {
            migration.seal();
        }
        migration.complete_handover();
        if let Some((digest, mut body)) = snapshot {
            while migration.source.engine.write_snapshot(&mut body) {
                migration.source.engine.purge(&mut WorkBudget::with_limit(100));
            }
            prop_assert_eq!(restore(&body).digest(), digest);
        }
        migration.assert_matches_reference();
    }
}

#[test]
fn large_values_migrate_in_bounded_steps() {
    const COUNT: usize = 20_000;
    const WORK_PER_STEP: usize = 500;
    let mut migration = Migration::new(1);
    create_large_values(&mut |args| drop(run(&mut migration.source, args)), COUNT);
    let slots = slots_of(KEYS.into_iter().chain(["{crowd}"]));
    for session in [&mut migration.target, &mut migration.follower] {
        assert_eq!(change_slots(session, "stage", 1, &slots), "OK");
    }
    migration.source.engine.begin_export(JOB, slots.clone());
    let (mut steps, mut max_work) = (0, 0);
    loop {
        let (mut chunk, mut work) = (Vec::new(), WorkBudget::with_limit(WORK_PER_STEP));
        let exported = migration
            .source
            .engine
            .export(JOB, &mut chunk, &mut work)
            .expect("the export has started");
        assert!(matches!(import(&mut migration.target, 1, &chunk), Reply::Integer(_)));
        (steps, max_work) = (steps + 1, max_work.max(work.used()));
        assert!(chunk.len() < 256 << 10, "a chunk has {} bytes", chunk.len());
        // A snapshot may contain a partially imported value.
        if steps % 50 == 0 {
            migration.target.restart();
        }
        if exported.keys_left == 0 {
            break;
        }
    }
    assert!(steps > 200, "{steps} steps");
    assert!(
        max_work < WORK_PER_STEP + 10,
        "a step did {max_work} units of work, too far over the limit"
    );
    for slot in slots.iter() {
        let digests = [&migration.source, &migration.target].map(|it| it.engine.slot_digest(slot));
        assert_eq!(digests[0], digests[1]);
    }
}

#[test]
fn frequently_modified_large_value_waits_for_seal() {
    let (mut source, slots) = (Session::new(1), slots_of(["a", "b"]));
    run_batched(&mut |args| drop(run(&mut source, args)), 20_000, "SADD a", |n| {
        format!("member-{n}")
    });
    run_line(&mut source, "SET b 1");
    source.engine.begin_export(JOB, slots.clone());
    let mut target = Session::new(1);
    assert_eq!(change_slots(&mut target, "stage", 1, &slots), "OK");
    let mut send = |source: &mut Session| {
        let mut chunk = Vec::new();
        let exported = source
            .engine
            .export(JOB, &mut chunk, &mut WorkBudget::with_limit(1000))
            .expect("the export has started");
        if !chunk.is_empty() {
            assert!(matches!(import(&mut target, 1, &chunk), Reply::Integer(1..)));
        }
        (exported, chunk.len())
    };
    let mut empty_chunk_count = 0;
    for n in 0..200 {
        run_line(&mut source, &format!("SADD a another-{n}"));
        let (exported, len) = send(&mut source);
        assert!(exported.keys_left > 0);
        if len == 0 {
            assert_eq!((exported.keys_left, exported.is_first_pass_done), (1, true));
            assert_eq!(exported.bytes_held, exported.bytes_left);
            empty_chunk_count += 1;
        }
    }
    assert!(empty_chunk_count > 150, "the value is not resent repeatedly: {empty_chunk_count}");
    assert_eq!(change_slots(&mut source, "seal", 1, &slots), "OK");
    while send(&mut source).0.keys_left > 0 {}
    let slot = Slot::of_key(b"a");
    assert_eq!(source.engine.slot_digest(slot), target.engine.slot_digest(slot));
}

#[test]
fn sealed_and_dropped_slots_reject_all_access() {
    let mut session = Session::new(1);
    for line in ["SET a 1", "SET b 2", "SADD {a}s x", "EVAL 'return 1' 0"] {
        run_line(&mut session, line);
    }
    let slots = slots_of(["a"]);
    assert_eq!(change_slots(&mut session, "seal", 1, &slots), "OK");
    let rejection = "(error) TRYAGAIN The slot is moving to another shard";
    for line in [
        "GET a",
        "SET a 2",
        "MGET b a",
        "MSET b 1 a 2",
        "SUNIONSTORE {a}t 1 {a}s",
        "EVAL 'return 1' 1 a",
        "EVAL_RO 'return 1' 2 b a",
        "EVAL \"return redis.call('get', 'a')\" 0",
        "SORT b STORE a",
        "XREAD STREAMS b a 0 0",
        "FLUSHDB",
        "FLUSHALL",
    ] {
        let reply = run_line(&mut session, line);
        assert!(reply.contains(&rejection[8..]), "{line}: {reply}");
    }
    for (line, reply) in [
        ("GET b", "\"2\""),
        ("EVAL 'return 1' 1 b", "(integer) 1"),
        ("DBSIZE", "(integer) 3"),
        ("quoris.expire a b", "(integer) 0"),
    ] {
        assert_eq!(run_line(&mut session, line), reply, "{line}");
    }
    session.restart();
    assert_eq!(change_slots(&mut session, "drop", 1, &slots), "OK");
    assert_eq!(run_line(&mut session, "GET a"), rejection);
    assert_eq!(run_line(&mut session, "KEYS *"), "1) \"b\"");
    assert_eq!(run_line(&mut session, "FLUSHALL"), "OK");
    assert_eq!(session.engine.keyspace().slots().state(Slot::of_key(b"a")), SlotState::Dropped);
}

#[test]
fn staged_keys_are_invisible() {
    let (mut source, mut target) = (Session::new(1), Session::new(2));
    let slots = slots_of(["a"]);
    for line in ["SET a 1 PX 10", "HSET {a}h f v", "SET {a}s 1"] {
        run_line(&mut source, line);
    }
    for line in ["SET b 2", "SET c 3 PX 10"] {
        run_line(&mut target, line);
    }
    assert_eq!(change_slots(&mut target, "stage", 1, &slots), "OK");
    source.engine.begin_export(JOB, slots.clone());
    let mut chunk = Vec::new();
    let exported = source
        .engine
        .export(JOB, &mut chunk, &mut WorkBudget::with_limit(1000))
        .expect("the export has started");
    assert_eq!((exported.keys_sent, exported.keys_left, exported.is_first_pass_done), (3, 0, true));
    assert_eq!(
        import(&mut target, 1, &chunk),
        Reply::Integer(4),
        "three keys and one database record"
    );
    target.restart();
    target.now_ms += 100;
    let found = target.engine.find_expired(
        target.now_ms,
        100,
        &mut quoris_engine::ExpiryCursor::default(),
        &mut WorkBudget::with_limit(1000),
    );
    assert_eq!(found.keys, [(0, b"c".to_vec())]);
    for (line, reply) in [
        ("DBSIZE", "(integer) 2"),
        ("KEYS *", "1) \"b\""),
        ("SCAN 0 COUNT 1000", "1) \"0\"\n2) 1) \"b\""),
        ("KEYS {a}*", "(empty array)"),
    ] {
        assert_eq!(run_line(&mut target, line), reply, "{line}");
    }
    for _ in 0..50 {
        assert_eq!(run_line(&mut target, "RANDOMKEY"), "\"b\"");
    }
    assert!(run_line(&mut target, "SWAPDB 0 1").contains("while slots are migrating"));
    assert_eq!(run_line(&mut target, "FLUSHALL"), "OK");
    assert_eq!(run_line(&mut target, "DBSIZE"), "(integer) 0");
    assert_eq!(target.engine.keyspace().database(0).slot_len(Slot::of_key(b"a")), 0);
    assert_eq!(change_slots(&mut target, "serve", 1, &slots), "OK");
    assert_eq!(run_line(&mut target, "DBSIZE"), "(integer) 3");
    assert_eq!(run_line(&mut target, "GET {a}s"), "\"1\"");
    assert_eq!(run_line(&mut target, "GET a"), "(nil)", "the key has expired");
}

#[test]
fn snapshot_converted_to_commands_omits_staged_keys() {
    let (mut source, mut target) = (Session::new(1), Session::new(2));
    run_line(&mut source, "SET a 1");
    run_line(&mut target, "SET b 2");
    let slots = slots_of(["a"]);
    assert_eq!(change_slots(&mut target, "stage", 1, &slots), "OK");
    source.engine.begin_export(JOB, slots);
    let mut chunk = Vec::new();
    source.engine.export(JOB, &mut chunk, &mut WorkBudget::with_limit(1000));
    import(&mut target, 1, &chunk);
    let (mut converter, mut requests) = (RdbToCommands::default(), Vec::new());
    converter.push(&target.engine.snapshot(), &mut requests).expect("the snapshot should be valid");
    converter.finish(&mut requests).expect("the snapshot should be complete");
    let requests = String::from_utf8_lossy(&requests);
    assert!(requests.contains("\r\nb\r\n") && !requests.contains("\r\na\r\n"), "{requests}");
}

#[test]
fn dropped_slots_are_purged_in_bounded_steps() {
    let mut session = Session::new(1);
    for n in 0..3000 {
        run_line(&mut session, &format!("SET {{tag}}{n} value EX 100"));
        run_line(&mut session, &format!("SET {n} value"));
    }
    let all: SlotSet = Slot::all().collect();
    assert_eq!(change_slots(&mut session, "seal", 1, &all), "OK");
    assert_eq!(change_slots(&mut session, "drop", 1, &all), "OK");
    let (mut steps, mut max_work) = (0, 0);
    loop {
        let mut work = WorkBudget::with_limit(100);
        let is_done = session.engine.purge(&mut work);
        (steps, max_work) = (steps + 1, max_work.max(work.used()));
        if is_done {
            break;
        }
    }
    assert!(
        steps > 50 && max_work < 200,
        "{steps} steps, the largest with {max_work} units of work"
    );
    let database = session.engine.keyspace().database(0);
    assert_eq!((database.len(), database.expiring_len(), database.used_bytes()), (0, 0, 0));
}

#[test]
fn corrupt_chunks_are_rejected() {
    let (mut source, slots) = (Session::new(1), slots_of(["a"]));
    for line in ["SET a 1", "RPUSH {a}l 1 2 3", "HSET {a}h f v g w", "XADD {a}x 1-1 f v"] {
        run_line(&mut source, line);
    }
    source.engine.begin_export(JOB, slots.clone());
    let mut chunk = Vec::new();
    source.engine.export(JOB, &mut chunk, &mut WorkBudget::with_limit(1000));
    let mut target = Session::new(2);
    assert_eq!(
        import(&mut target, 1, &chunk),
        Reply::Error("ERR no slot is staged for this attempt".into())
    );
    assert_eq!(change_slots(&mut target, "stage", 1, &slots), "OK");
    let mut rng = Rng::new(5);
    for offset in 0..chunk.len() {
        let truncated_reply = import(&mut target, 1, &chunk[..offset]);
        assert!(
            matches!(truncated_reply, Reply::Error(_) | Reply::Integer(_)),
            "{offset} bytes: {truncated_reply:?}"
        );
        for _ in 0..20 {
            let mut corrupt = chunk.clone();
            corrupt[offset] = rng.below(256) as u8;
            import(&mut target, 1, &corrupt);
        }
    }
    assert!(matches!(import(&mut target, 1, &chunk), Reply::Integer(5..)));
    target.restart();
}
