//! Deleting keys after `MIGRATE`: a key is deleted only if it is unchanged since it was sent.

use crate::support::session::Session;

/// Runs the internal command that deletes `key` if it still has this digest.
fn delete_migrated(session: &mut Session, key: &str, digest: u128) -> String {
    session.run_line(&format!("quoris.delete-migrated {key} {digest:032x}"), false)
}

/// Returns the hash of the key that `MIGRATE` records when it sends the key.
fn digest(session: &Session, key: &str) -> u128 {
    let dump = session.engine.dump_for_migrate(session.db, key.as_bytes(), session.now_ms);
    dump.expect("the key exists").digest
}

#[test]
fn migrated_key_is_deleted_only_if_unchanged() {
    let mut session = Session::new(1);
    for change in ["RPUSH key d", "LPUSH key d", "PEXPIRE key 100", "COPY other key REPLACE"] {
        session.run_line("DEL key", false);
        session.run_line("RPUSH key a b c", false);
        session.run_line("RPUSH other a b d", false);
        let old_digest = digest(&session, "key");
        session.run_line(change, false);
        assert_eq!(delete_migrated(&mut session, "key", old_digest), "(integer) 0\n", "{change}");
        assert_eq!(session.run_line("EXISTS key", false), "(integer) 1\n", "{change}");
        let new_digest = digest(&session, "key");
        assert_eq!(delete_migrated(&mut session, "key", new_digest), "(integer) 1\n", "{change}");
        assert_eq!(session.run_line("EXISTS key", false), "(integer) 0\n", "{change}");
    }
    assert_eq!(delete_migrated(&mut session, "key", 0), "(integer) 0\n");
}

#[test]
fn key_digest_survives_snapshot_restore() {
    let mut session = Session::new(1);
    for line in ["HSET hash f 1 g 2", "HDEL hash f", "SADD set 1 2 x", "ZADD zset 2 b 1 a"] {
        session.run_line(line, false);
    }
    for key in ["hash", "set", "zset"] {
        let old_digest = digest(&session, key);
        session.restart();
        assert_eq!(delete_migrated(&mut session, key, old_digest), "(integer) 1\n", "{key}");
    }
}

#[test]
fn expired_key_is_not_migrated() {
    let mut session = Session::new(1);
    session.run_line("SET key v PX 10", false);
    session.now_ms += 10;
    assert_eq!(session.engine.dump_for_migrate(0, b"key", session.now_ms), None);
    assert!(!session.engine.is_live(0, b"key", session.now_ms));
}

#[test]
fn missing_database_has_nothing_to_migrate() {
    let session = Session::new(1);
    let db = session.engine.keyspace().database_count();
    assert_eq!(session.engine.dump_for_migrate(db, b"key", session.now_ms), None);
    assert!(!session.engine.is_live(db, b"key", session.now_ms));
}
