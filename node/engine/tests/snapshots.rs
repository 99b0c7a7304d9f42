//! Incremental snapshots and digests capture a point in time, regardless of concurrent writes.

mod support;

use proptest::prelude::*;
use quoris_engine::snapshot::{Loader, RdbToCommands};
use quoris_engine::{Engine, Interests, RdbError, Rng, Slot};
use support::generate::{commands, request};
use support::session::Session;

/// The keys that random requests use.
const KEYS: [&str; 7] = ["a", "b", "c", "{t}d", "{t}e", "f", "g"];

fn run(session: &mut Session, words: &[String]) {
    let words: Vec<&[u8]> = words.iter().map(String::as_bytes).collect();
    session.call(&words);
}

/// Runs `start` with the arguments `each(n)` for 8000 values of `n`, in batches of 1000.
fn many(session: &mut Session, start: &[&str], each: impl Fn(usize) -> Vec<String>) {
    for from in (0..8000).step_by(1000) {
        let mut words: Vec<String> = start.iter().map(|word| (*word).to_owned()).collect();
        words.extend((from..from + 1000).flat_map(&each));
        run(session, &words);
    }
}

/// Returns a session with many small keys, and with values large enough to be written in several
/// chunks at the keys that random requests use.
fn populated_session() -> Session {
    let mut session = Session::new(3);
    many(&mut session, &["RPUSH", "a"], |n| vec![format!("element-{n}")]);
    many(&mut session, &["SADD", "b"], |n| vec![format!("member-{n}")]);
    many(&mut session, &["ZADD", "c"], |n| vec![(n % 90).to_string(), format!("member-{n}")]);
    many(&mut session, &["HSET", "{t}d"], |n| vec![format!("field-{n}"), format!("value-{n}")]);
    run(&mut session, &["SETRANGE".into(), "{t}e".into(), "900000".into(), "end".into()]);
    for n in 0..9000 {
        let pair = [format!("field-{n}"), "x".repeat(40)];
        run(
            &mut session,
            &["XADD".into(), "f".into(), "*".into(), pair[0].clone(), pair[1].clone()],
        );
    }
    many(&mut session, &["MSET"], |n| vec![format!("{{crowd}}{n}"), n.to_string()]);
    many(&mut session, &["MSET"], |n| vec![format!("key:{n}"), n.to_string()]);
    session
}

/// Loads an engine from an incrementally written snapshot.
fn restore(body: &[u8]) -> Result<Engine, RdbError> {
    let mut loader = Loader::headerless();
    // Use small chunks so that records are split at arbitrary offsets.
    for chunk in body.chunks(1013) {
        loader.push(chunk)?;
    }
    loader.finish()
}

/// Runs an incremental digest to completion.
fn finish_digest(engine: &mut Engine) -> u128 {
    let mut buffer = Vec::new();
    std::iter::repeat_with(|| engine.continue_digest(&mut buffer))
        .flatten()
        .next()
        .expect("endless")
}

/// Applies a few random commands.
fn mutate_randomly(session: &mut Session, random: &mut Rng) {
    for _ in 0..random.below(4) {
        session.now_ms += random.below(50) as u64;
        let all = commands(&session.engine);
        let (container, command) = all[random.below(all.len())];
        let words = request(command, container, random);
        // Skip most `FLUSHALL` commands, which would leave nothing to test.
        if !words[0].eq_ignore_ascii_case("flushall") || random.below(20) == 0 {
            run(session, &words);
        }
    }
    let key = KEYS[random.below(KEYS.len())].to_owned();
    match random.below(30) {
        0 => run(session, &["DEL".into(), key]),
        1 => run(session, &["SWAPDB".into(), "0".into(), "1".into()]),
        2 => run(session, &["SET".into(), key, "new".into()]),
        3 => run(session, &["SADD".into(), "b".into(), "another".into()]),
        4 => run(session, &["ZPOPMIN".into(), "c".into()]),
        5 => run(session, &["LPOP".into(), "a".into()]),
        6 => run(session, &["HDEL".into(), "{t}d".into(), "field-7".into()]),
        7 => run(session, &["FLUSHDB".into()]),
        _ => {
            let key = format!("{{crowd}}{}", random.below(9000));
            run(session, &["INCR".into(), key]);
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 12,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn snapshot_ignores_concurrent_writes(seed: u64) {
        let (mut session, mut random) = (populated_session(), Rng::new(seed));
        for round in 0..3 {
            let (before, mut body) = (session.engine.digest(), Vec::new());
            session.engine.begin_snapshot(false);
            let mut steps = 0;
            while session.engine.write_snapshot(&mut body) {
                steps += 1;
                mutate_randomly(&mut session, &mut random);
            }
            prop_assert!(round > 0 || steps > 50, "{} steps are too few for a meaningful test", steps);
            let restored = restore(&body).expect("a snapshot");
            prop_assert_eq!(restored.digest(), before);
        }
    }

    #[test]
    fn incremental_digest_ignores_concurrent_writes(seed: u64) {
        let (mut session, mut random) = (populated_session(), Rng::new(seed));
        for round in 0..2 {
            let (before, mut buffer) = (session.engine.digest(), Vec::new());
            session.engine.begin_digest();
            let mut steps = 1;
            let digest = loop {
                prop_assert!(session.engine.is_digesting() && !session.engine.is_writing_snapshot());
                if let Some(digest) = session.engine.continue_digest(&mut buffer) {
                    break digest;
                }
                steps += 1;
                mutate_randomly(&mut session, &mut random);
            };
            prop_assert!(round > 0 || steps > 50, "{} steps are too few for a meaningful test", steps);
            prop_assert_eq!(digest, before);
            prop_assert!(!session.engine.is_digesting());
        }
    }
}

#[test]
fn digests_and_snapshots_can_alternate() {
    let mut session = populated_session();
    let before = session.engine.digest();
    for _ in 0..2 {
        session.engine.begin_digest();
        assert_eq!(finish_digest(&mut session.engine), before);
        let snapshot = session.engine.snapshot();
        let mut restored = Engine::restore(&snapshot).expect("a snapshot");
        restored.begin_digest();
        assert_eq!(finish_digest(&mut restored), before, "another layout, the same digest");
    }
}

#[test]
fn snapshot_steps_are_bounded() {
    let mut session = populated_session();
    many(&mut session, &["MSET"], |n| vec![format!("gone:{n}"), "x".repeat(500)]);
    session.engine.begin_snapshot(false);
    // Simulate a slow disk: many keys are deleted before the first snapshot step.
    many(&mut session, &["DEL"], |n| vec![format!("gone:{n}")]);
    assert!((4_000_000..6_000_000).contains(&session.engine.pre_image_bytes()));
    let (mut longest, mut has_more) = (0, true);
    while has_more {
        let mut step = Vec::new();
        has_more = session.engine.write_snapshot(&mut step);
        longest = longest.max(step.len());
    }
    assert!(longest < 400_000, "{longest} bytes at once");
}

#[test]
fn corrupt_or_truncated_snapshot_is_rejected() {
    let mut session = Session::new(3);
    many(&mut session, &["SADD", "b"], |n| vec![format!("member-{n}")]);
    let whole = session.engine.snapshot();
    for at in (0..whole.len()).step_by(997) {
        let mut damaged = whole.clone();
        damaged[at] ^= 4;
        assert!(Engine::restore(&damaged).is_err(), "byte {at}");
        assert!(Engine::restore(&whole[..at]).is_err(), "{at} bytes");
    }
    assert!(Engine::restore(&whole).is_ok());
}

#[test]
fn unpacked_requests_reproduce_snapshot() {
    let mut session = populated_session();
    run(&mut session, &["SELECT".into(), "3".into()]);
    run(&mut session, &["SET".into(), "a".into(), "1".into(), "EX".into(), "9".into()]);
    let (mut unpacker, mut requests, mut count) = (RdbToCommands::default(), Vec::new(), 0);
    let whole = session.engine.snapshot();
    for chunk in whole.chunks(1013) {
        count += unpacker.push(chunk, &mut requests).expect("a file");
    }
    count += unpacker.finish(&mut requests).expect("all of it");
    assert_eq!(unpacker.position(), whole.len() as u64, "including the checksum");
    assert!(count > 16_000, "{count} requests");
    let mut copy = Session::new(3);
    let mut applying = copy.engine.begin(session.engine.last_stamp(), Interests::default());
    applying.run_payload(&requests).expect("known commands");
    applying.finish();
    for slot in Slot::all() {
        let digests = (copy.engine.slot_digest(slot), session.engine.slot_digest(slot));
        assert_eq!(digests.0, digests.1, "{slot:?}");
    }
    let mut cut = RdbToCommands::default();
    cut.push(&whole[..whole.len() / 2], &mut requests).expect("its beginning");
    assert_eq!(cut.finish(&mut requests), Err(RdbError::Truncated));
}

#[test]
fn full_snapshot_cancels_incremental_snapshot() {
    let mut session = populated_session();
    let digest = session.engine.digest();
    session.engine.begin_snapshot(false);
    session.engine.write_snapshot(&mut Vec::new());
    let whole = session.engine.snapshot();
    assert!(!session.engine.is_writing_snapshot());
    assert_eq!(Engine::restore(&whole).expect("a snapshot").digest(), digest);
}
