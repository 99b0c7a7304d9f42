//! Active expiration: the leader's search for expired keys.

use std::collections::BTreeSet;

use quoris_engine::{Expired, ExpiryCursor, WorkBudget};

use crate::support::session::Session;

/// Runs one search step, limited to seven keys.
fn find_expired_step(session: &mut Session, now_ms: u64, cursor: &mut ExpiryCursor) -> Expired {
    session.engine.find_expired(now_ms, 7, cursor, &mut WorkBudget::with_limit(usize::MAX))
}

#[test]
fn finds_exactly_the_expired_keys_in_all_databases() {
    let mut session = Session::new(1);
    let mut expected = BTreeSet::new();
    for n in 0..300_u64 {
        session.db = (n % 3) as u16;
        let (key, at_ms) = (format!("key:{n}"), session.now_ms + 1 + n % 100);
        session.call(&[b"SET", key.as_bytes(), b"v", b"PXAT", at_ms.to_string().as_bytes()]);
        session.call(&[b"SET", format!("live:{n}").as_bytes(), b"v"]);
        if n % 100 < 50 {
            expected.insert((session.db, key.into_bytes()));
        }
    }
    let now_ms = session.now_ms + 50;
    let (mut found, mut cursor) = (BTreeSet::new(), ExpiryCursor::default());
    for _ in 0..1000 {
        let expired = find_expired_step(&mut session, now_ms, &mut cursor).keys;
        assert!(expired.len() <= 7);
        // Delete the sampled keys as the leader would, so that the next step finds others.
        for (db, key) in expired {
            session.db = db;
            session.now_ms = now_ms;
            session.call(&[b"quoris.expire", &key]);
            found.insert((db, key));
        }
    }
    assert_eq!(found, expected);
    let last = find_expired_step(&mut session, now_ms, &mut ExpiryCursor::default());
    assert!(last.keys.is_empty() && last.is_complete);
    assert_eq!(session.engine.keyspace().database(0).expiring_len(), 50);
}

#[test]
fn volatile_eviction_keeps_a_key_that_has_lost_its_ttl() {
    let mut session = Session::new(1);
    for line in ["SET a 1 EX 100", "SET b 1 EX 100", "SET b 2"] {
        session.run_line(line, false);
    }
    assert_eq!(session.run_line("quoris.evict-volatile a b missing", false), "(integer) 1\n");
    assert_eq!(session.run_line("KEYS *", false), "1) \"b\"\n");
}

#[test]
fn finds_hashes_with_expired_fields_until_purged() {
    let mut session = Session::new(1);
    let start_ms = session.now_ms;
    for n in 0..50_u64 {
        session.db = (n % 2) as u16;
        let (key, at_ms) = (format!("hash:{n}"), (start_ms + 1 + n).to_string());
        let hsetex_prefix = [b"HSETEX", key.as_bytes(), b"PXAT", at_ms.as_bytes(), b"FIELDS", b"1"];
        session.call(&[&hsetex_prefix[..], &[b"gone", b"v"]].concat());
        session.call(&[b"HSET", key.as_bytes(), b"stays", b"v"]);
    }
    // Special cases: a removed TTL, a renamed key, and a large hash.
    session.run_line("SELECT 0", false);
    session.run_line("HPERSIST hash:0 FIELDS 1 gone", false);
    session.run_line("RENAME hash:2 moved", false);
    for n in 0..5000 {
        session.run_line(&format!("HSETEX big PX 10 FIELDS 1 field:{n} v"), false);
    }
    session.restart();
    session.now_ms = start_ms + 20;
    let (mut found, mut cursor) = (BTreeSet::new(), ExpiryCursor::default());
    let mut has_more_fields = false;
    loop {
        let now_ms = session.now_ms;
        let expired = find_expired_step(&mut session, now_ms, &mut cursor);
        has_more_fields |= expired.has_more_fields;
        for (db, key) in expired.keys {
            session.db = db;
            session.call(&[b"quoris.expire", &key]);
            found.insert((db, String::from_utf8(key).expect("the key should be UTF-8")));
        }
        if expired.is_complete && !std::mem::take(&mut has_more_fields) {
            break;
        }
    }
    let mut expected: BTreeSet<_> =
        (1..20).filter(|n| *n != 2).map(|n| ((n % 2) as u16, format!("hash:{n}"))).collect();
    expected.extend([(0, "moved".to_string()), (0, "big".to_string())]);
    assert_eq!(found, expected);
    session.db = 0;
    assert_eq!(session.run_line("EXISTS big", false), "(integer) 0\n");
    assert_eq!(session.run_line("HKEYS moved", false), "1) \"stays\"\n");
    assert_eq!(session.run_line("HLEN hash:20", false), "(integer) 2\n");
}

#[test]
fn search_handles_swapdb_and_flushdb() {
    let mut session = Session::new(1);
    for n in 0..2000 {
        session.run_line(&format!("SET {{t}}{n} v PX {}", 10 + n % 10), false);
    }
    session.run_line("SWAPDB 0 3", false);
    session.run_line("SET other v PX 10", false);
    session.now_ms += 100;
    let now_ms = session.now_ms;
    let count_expired = |session: &mut Session| {
        let (mut cursor, mut work) = (ExpiryCursor::default(), WorkBudget::with_limit(usize::MAX));
        let found = session.engine.find_expired(now_ms, usize::MAX, &mut cursor, &mut work);
        assert!(found.is_complete);
        let in_db = |db| found.keys.iter().filter(|key| key.0 == db).count();
        (in_db(0), in_db(3), found.keys.len())
    };
    assert_eq!(count_expired(&mut session), (1, 2000, 2001));
    session.db = 3;
    session.run_line("FLUSHDB", false);
    assert_eq!(count_expired(&mut session), (1, 0, 1));
}
