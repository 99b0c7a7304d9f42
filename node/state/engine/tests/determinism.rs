//! One test for each determinism rule that keeps replicas identical.
//!
//! A `Session` drives one engine. Each write is applied as a Raft log entry whose "stamp"
//! (timestamp, random seed and engine version) comes from the session's fields. `restart` restores
//! the engine from its own snapshot.

use std::collections::BTreeSet;

use quoris_engine::{Engine, Interests, Settings, Slot};

use crate::support::reply::Reply;
use crate::support::session::{START_MS, Session};

fn run_line(session: &mut Session, line: &str) -> String {
    session.run_line(line, false).trim_end().to_string()
}

#[test]
fn expiry_uses_entry_time_with_millisecond_precision() {
    let mut session = Session::new(1);
    run_line(&mut session, "SET a 1 PX 100");
    session.now_ms = START_MS + 99;
    assert_eq!(run_line(&mut session, "GET a"), "\"1\"");
    session.now_ms = START_MS + 100;
    assert_eq!(run_line(&mut session, "GET a"), "(nil)");
    assert_eq!(run_line(&mut session, "SETNX a 2"), "(integer) 1");
}

#[test]
fn time_does_not_go_backwards_with_the_clock() {
    let mut session = Session::new(1);
    run_line(&mut session, "SET a 1 PX 100");
    session.now_ms = START_MS + 200;
    run_line(&mut session, "SET b 1 PX 100");
    session.now_ms = START_MS;
    assert_eq!(run_line(&mut session, "GET a"), "(nil)", "in a read");
    assert_eq!(run_line(&mut session, "PTTL b"), "(integer) 100", "in a read");
    assert_eq!(run_line(&mut session, "APPEND a x"), "(integer) 1", "in a write");
}

#[test]
fn reads_do_not_modify_state_even_for_expired_keys() {
    let mut session = Session::new(1);
    run_line(&mut session, "SET a 1 PX 100");
    run_line(&mut session, "SET b 2");
    run_line(&mut session, "HSET h f v");
    let (digest, snapshot) = (session.engine.digest(), session.engine.snapshot());
    session.now_ms += 1000;
    for line in ["GET a", "GET b", "KEYS *", "SCAN 0", "RANDOMKEY", "TTL a", "TOUCH b", "HGETALL h"]
    {
        run_line(&mut session, line);
    }
    assert_eq!(session.engine.digest(), digest);
    assert_eq!(session.engine.snapshot(), snapshot);
}

#[test]
fn random_choices_are_a_function_of_the_seed() {
    let pop_with_seed = |seed: u64| {
        let mut session = Session::new(1);
        for member in 0..50 {
            run_line(&mut session, &format!("SADD s m{member}"));
        }
        session.seed = seed;
        (run_line(&mut session, "SPOP s 3"), run_line(&mut session, "SPOP s"))
    };
    assert_eq!(pop_with_seed(5), pop_with_seed(5));
    let distinct_results: BTreeSet<_> = (0..20).map(pop_with_seed).collect();
    assert!(
        distinct_results.len() > 15,
        "only {} distinct results for 20 seeds",
        distinct_results.len()
    );
}

#[test]
fn order_does_not_depend_on_capacity() {
    let fill = |session: &mut Session, keys: std::ops::Range<u32>, command: &str| {
        for n in keys {
            run_line(session, &format!("{command} {{t}}key:{n} 1"));
        }
    };
    let mut small = Session::new(1);
    fill(&mut small, 0..500, "SET");
    let mut large = Session::new(1);
    fill(&mut large, 0..3000, "SET");
    for n in 500..3000 {
        run_line(&mut large, &format!("DEL {{t}}key:{n}"));
    }
    large.seed = small.seed;
    for line in ["KEYS *", "SCAN 0 COUNT 100", "RANDOMKEY", "RANDOMKEY"] {
        assert_eq!(run_line(&mut small, line), run_line(&mut large, line), "{line}");
    }
}

#[test]
fn scan_returns_stable_keys_while_tables_resize() {
    let mut session = Session::new(1);
    for n in 0..2000 {
        run_line(&mut session, &format!("SET {{t}}stays:{n} 1"));
        run_line(&mut session, &format!("SET stays:{n} 1"));
    }
    let (mut seen_keys, mut cursor, mut round) = (BTreeSet::new(), b"0".to_vec(), 0);
    loop {
        let Reply::Array(parts) = session.call(&[b"SCAN", &cursor, b"COUNT", b"50"]) else {
            panic!("SCAN returns an array");
        };
        let [Reply::Bulk(next), Reply::Array(keys)] = &parts[..] else {
            panic!("a scan reply should hold a cursor and keys")
        };
        for key in keys {
            let Reply::Bulk(key) = key else { panic!("keys are bulk strings") };
            seen_keys.insert(String::from_utf8(key.clone()).expect("the key should be UTF-8"));
        }
        cursor.clone_from(next);
        if cursor == b"0" {
            break;
        }
        let number =
            std::str::from_utf8(&cursor).ok().and_then(|digits| digits.parse::<u64>().ok());
        assert!(
            number.expect("the cursor should be a number") < 1 << 53,
            "the cursor fits in a double"
        );
        round += 1;
        for n in 0..200 {
            let key = format!("{{t}}comes:{}", n + 200 * (round % 20));
            let command = if round % 40 < 20 { "SET" } else { "DEL" };
            let value = if command == "SET" { " 1" } else { "" };
            run_line(&mut session, &format!("{command} {key}{value}"));
        }
    }
    seen_keys.retain(|key| key.contains("stays:"));
    assert_eq!(
        seen_keys.len(),
        4000,
        "every key that existed throughout the scan should be returned"
    );
}

#[test]
fn clusterscan_pages_through_slot_then_advances() {
    let mut session = Session::new(1);
    for n in 0..500 {
        run_line(&mut session, &format!("SET {{06S}}{n} 1"));
    }
    let (mut seen_keys, mut cursor, mut steps) = (BTreeSet::new(), b"0-{06S}-0".to_vec(), 0);
    while !cursor.starts_with(b"0-") || steps == 0 {
        let Reply::Array(parts) = session.call(&[b"CLUSTERSCAN", &cursor, b"COUNT", b"20"]) else {
            panic!("CLUSTERSCAN returns an array");
        };
        let [Reply::Bulk(next), Reply::Array(keys)] = &parts[..] else {
            panic!("a scan reply should hold a cursor and keys")
        };
        seen_keys.extend(keys.iter().map(|key| format!("{key:?}")));
        cursor.clone_from(next);
        steps += 1;
    }
    assert_eq!((seen_keys.len(), steps), (500, 25));
    assert_eq!(Slot::of_key(&cursor).number(), 1);
}

#[test]
fn settings_are_part_of_the_state() {
    let settings = Settings { hash_listpack_entries: 2, ..Settings::default() };
    let mut session = Session::new(1);
    session.engine = Engine::new(settings.clone(), quoris_engine::Seeds { hash: [4; 16] });
    session.restart();
    assert_eq!(session.engine.settings(), &settings);
    run_line(&mut session, "HSET h a 1 b 2 c 3");
    assert_eq!(run_line(&mut session, "OBJECT ENCODING h"), "\"hashtable\"");
}

#[test]
fn last_entry_timestamp_survives_snapshot() {
    let mut session = Session::new(1);
    run_line(&mut session, "SET a 1 PX 100");
    session.restart();
    session.now_ms = 0;
    assert_eq!(run_line(&mut session, "PTTL a"), "(integer) 100", "time never runs backwards");
}

#[test]
fn state_is_independent_of_requested_effects() {
    let run = |interests: Interests| {
        let mut session = Session::new(1);
        session.interests = interests;
        for line in ["SET a 1 PX 1", "RPUSH l 1 2", "RENAME l m", "LPOP m 2", "FLUSHDB"] {
            run_line(&mut session, line);
        }
        session.engine.digest()
    };
    let all_interests = Interests { touched: true, notifications: true, ..Interests::default() };
    assert_eq!(run(all_interests), run(Interests::default()));
}

#[test]
fn digest_distinguishes_order_expiry_database_and_encoding() {
    let digest = |lines: &[&str]| {
        let mut session = Session::new(1);
        lines.iter().for_each(|line| {
            run_line(&mut session, line);
        });
        session.engine.digest()
    };
    let digests = [
        digest(&["RPUSH l 1 2"]),
        digest(&["RPUSH l 2 1"]),
        digest(&["SADD l 1 2"]),
        digest(&["SADD l 2 1"]),
        digest(&["SET l 1"]),
        digest(&["SET l 1 PX 5"]),
        digest(&["SET l 1 PX 6"]),
        digest(&["SELECT 1", "SET l 1"]),
        digest(&["APPEND l 1", "SETRANGE l 0 1"]),
        digest(&["HSET l 1 2"]),
        digest(&["ZADD l 1 2"]),
        digest(&["XADD l 1 1 2"]),
        digest(&["XADD l 1 1 2", "XSETID l 2"]),
        digest(&["XADD l 1 1 2", "XGROUP CREATE l g 0"]),
        digest(&["XADD l 1 1 2", "XGROUP CREATE l g 0", "XGROUP CREATECONSUMER l g c"]),
        digest(&[]),
    ];
    assert_eq!(digests.iter().collect::<BTreeSet<_>>().len(), digests.len());
}

/// `databases` is a replicated setting. A write proposed before it was lowered must apply
/// identically on a replica whose snapshot never had that database.
#[test]
fn write_to_removed_database_is_deterministic() {
    let mut baseline = Session::new(1);
    assert_eq!(run_line(&mut baseline, "SET a 1"), "OK");
    assert_eq!(run_line(&mut baseline, "quoris.setting databases 4"), "OK");
    let mut restored = Session::new(1);
    restored.engine =
        Engine::restore(&baseline.engine.snapshot()).expect("the snapshot should load");
    for session in [&mut baseline, &mut restored] {
        session.db = 9;
        assert_eq!(run_line(session, "SET b 2"), "OK");
        let rejection = run_line(session, "quoris.setting databases 3");
        assert!(rejection.contains("contains keys"), "{rejection}");
        assert_eq!(session.engine.settings().databases, 4);
    }
    assert_eq!(baseline.engine.digest(), restored.engine.digest());
    // A read in a database that no longer exists returns an error.
    restored.engine =
        Engine::restore(&Session::new(1).engine.snapshot()).expect("the snapshot should load");
    restored.db = 40;
    assert!(run_line(&mut restored, "GET b").contains("out of range"));
}
