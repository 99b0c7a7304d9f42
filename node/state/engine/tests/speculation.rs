//! The record of an entry that the leader has executed before proposing it.

use std::cell::RefCell;

use quoris_engine::{
    Args, Engine, Interests, PayloadError, Rng, Run, SpeculativeEntry, Stamp, VERSION,
};
use quoris_resp::{Protocol, Span, Writer, encode_command, split_words};
use quoris_types::Term;

use crate::support::generate::{commands, request};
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
    let mut entry = SpeculativeEntry::begin(
        &mut engine.borrow_mut(),
        Term(TERM),
        stamp(99),
        Interests::default(),
        1 << 20,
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
    let (mut bytes, mut spans) = (Vec::new(), Vec::new());
    for arg in request(command, container, rng) {
        spans.push(Span { start: bytes.len() as u32, len: arg.len() as u32 });
        bytes.extend_from_slice(arg.as_bytes());
    }
    let (args, mut reply) = (Args::new(&bytes, &spans), Vec::new());
    if engine.borrow().table().resolve_checked(&args).is_ok() {
        let db = u16::from(rng.below(8) == 0);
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
