//! Lazy freeing: values that are slow to drop are handed back to the engine's caller as "garbage"
//! instead of being dropped inline, whichever command removed them. `session.garbage` counts those
//! of the last write.

use crate::support::session::Session;

/// An element count above the lazy-free threshold.
const LARGE_COUNT: usize = 40_000;

fn run(session: &mut Session, line: &str) {
    let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
    session.call(&args);
}

/// Creates a collection of `count` 40-byte elements.
fn fill(session: &mut Session, command: &str, key: &str, count: usize) {
    let elements: Vec<String> = (0..count).map(|n| format!("element:{n:032}")).collect();
    for batch in elements.chunks(1000) {
        let mut args = vec![command.as_bytes(), key.as_bytes()];
        for element in batch {
            match command {
                "ZADD" => args.extend([&b"1"[..], element.as_bytes()]),
                "HSET" => args.extend([element.as_bytes(), &b"value"[..]]),
                _ => args.push(element.as_bytes()),
            }
        }
        if command == "XADD" {
            for element in batch {
                session.call(&[b"XADD", key.as_bytes(), b"*", b"field", element.as_bytes()]);
            }
        } else {
            session.call(&args);
        }
    }
}

const COMMANDS: [&str; 5] = ["RPUSH", "SADD", "HSET", "ZADD", "XADD"];

#[test]
fn deleting_large_value_of_any_type_frees_lazily() {
    for command in COMMANDS {
        let mut session = Session::new(1);
        // Lists and streams pack many elements per allocation, so they need more to reach the
        // threshold.
        let count = if matches!(command, "RPUSH" | "XADD") { 4 * LARGE_COUNT } else { LARGE_COUNT };
        fill(&mut session, command, "big", count);
        assert_eq!(session.garbage, 0, "{command} removes nothing");
        run(&mut session, "DEL big");
        assert_eq!(session.garbage, 1, "a large value from {command} is freed lazily");
        fill(&mut session, command, "small", 200);
        run(&mut session, "DEL small");
        assert_eq!(session.garbage, 0, "a small value from {command} is freed inline");
    }
}

#[test]
fn overwritten_or_expired_large_value_is_freed_lazily() {
    for removal in [
        "UNLINK big",
        "SET big v",
        "RENAME other big",
        "COPY other big REPLACE",
        "SINTERSTORE big missing",
        "SUNIONSTORE big other",
        "PEXPIREAT big 1",
        "EVAL redis.call('del',KEYS[1]) 1 big",
        "quoris.expire gone",
        "SET gone again",
    ] {
        let mut session = Session::new(1);
        run(&mut session, "SADD other member");
        fill(&mut session, "SADD", "big", LARGE_COUNT);
        fill(&mut session, "SADD", "gone", LARGE_COUNT);
        run(&mut session, "PEXPIRE gone 10");
        session.now_ms += 20;
        run(&mut session, removal);
        assert_eq!(session.garbage, 1, "{removal}");
    }
}

#[test]
fn flushed_databases_are_freed_lazily() {
    let mut session = Session::new(1);
    run(&mut session, "SET key v");
    session.db = 3;
    run(&mut session, "SET key v");
    run(&mut session, "FLUSHDB");
    assert_eq!(session.garbage, 1, "only database 3 should be freed");
    run(&mut session, "FLUSHALL");
    assert_eq!(session.garbage, 1, "only database 0 should be freed, because the others are empty");
    run(&mut session, "FLUSHALL");
    assert_eq!(session.garbage, 0);
}

#[test]
fn few_long_elements_count_as_large() {
    let mut session = Session::new(1);
    let long = vec![b'x'; 40 << 20];
    for command in [&[&b"SET"[..], b"key", &long][..], &[b"HSET", b"key", b"field", &long]] {
        session.call(command);
        run(&mut session, "DEL key");
        assert_eq!(session.garbage, 1);
    }
}

#[test]
fn trimmed_elements_are_freed_lazily() {
    for (command, removal, length_query) in [
        ("RPUSH", "LTRIM big 0 9", "LLEN big"),
        ("RPUSH", "LTRIM big -10 -1", "LLEN big"),
        ("RPUSH", "LPOP big 159990", "LLEN big"),
        ("RPUSH", "RPOP big 159990", "LLEN big"),
        ("ZADD", "ZREMRANGEBYRANK big 0 -11", "ZCARD big"),
        ("ZADD", "ZREMRANGEBYRANK big 10 -1", "ZCARD big"),
        ("ZADD", "ZPOPMIN big 39990", "ZCARD big"),
        ("ZADD", "ZPOPMAX big 39990", "ZCARD big"),
        ("XADD", "XTRIM big MAXLEN 10", "XLEN big"),
        ("XADD", "XADD big MAXLEN 10 * field value", "XLEN big"),
        ("XADD", "XTRIM big MINID 1700000000000-159990", "XLEN big"),
    ] {
        let mut session = Session::new(1);
        fill(
            &mut session,
            command,
            "big",
            if command == "ZADD" { LARGE_COUNT } else { 4 * LARGE_COUNT },
        );
        run(&mut session, removal);
        assert_eq!(session.garbage, 1, "{removal}");
        assert_eq!(session.run_line(length_query, false), "(integer) 10\n", "{removal}");
        run(&mut session, removal);
        assert_eq!(session.garbage, 0, "{removal} finds little to remove");
    }
}

#[test]
fn emptied_collection_is_freed_lazily() {
    for (command, removal) in [
        ("RPUSH", "LTRIM big 1 0"),
        ("RPUSH", "LPOP big 160000"),
        ("ZADD", "ZREMRANGEBYSCORE big 1 1"),
        ("ZADD", "ZREMRANGEBYLEX big - +"),
        ("ZADD", "ZPOPMIN big 40000"),
    ] {
        let mut session = Session::new(1);
        fill(
            &mut session,
            command,
            "big",
            if command == "ZADD" { LARGE_COUNT } else { 4 * LARGE_COUNT },
        );
        run(&mut session, removal);
        assert_eq!(session.garbage, 1, "{removal}");
        assert_eq!(session.run_line("EXISTS big", false), "(integer) 0\n", "{removal}");
    }
}

#[test]
fn lrem_frees_whole_chunks_lazily() {
    let mut session = Session::new(1);
    let element = [b'x'; 40];
    let mut args = vec![&b"RPUSH"[..], b"big", b"other"];
    args.resize(4 * LARGE_COUNT, &element);
    session.call(&args);
    session.call(&[b"LREM", b"big", b"0", &element]);
    assert_eq!(session.garbage, 1);
    assert_eq!(session.run_line("LRANGE big 0 -1", false), "1) \"other\"\n");
}

#[test]
fn pending_entries_are_freed_lazily() {
    let mut session = Session::new(1);
    fill(&mut session, "XADD", "stream", LARGE_COUNT);
    run(&mut session, "XGROUP CREATE stream group 0");
    for (consumer, removal) in
        [("one", "XGROUP DELCONSUMER stream group one"), ("other", "XGROUP DESTROY stream group")]
    {
        run(&mut session, &format!("XREADGROUP GROUP group {consumer} STREAMS stream >"));
        assert_eq!(session.garbage, 0, "reading removes nothing");
        run(&mut session, removal);
        assert_eq!(session.garbage, 1, "{removal}");
        run(&mut session, "XGROUP SETID stream group 0");
    }
}

#[test]
fn popped_long_element_is_freed_lazily() {
    let long = vec![b'x'; 40 << 20];
    for removal in ["LPOP list", "RPOPLPUSH list other", "LTRIM list 1 0", "LREM list 0 missing"] {
        let mut session = Session::new(1);
        session.call(&[b"RPUSH", b"list", &long]);
        run(&mut session, removal);
        assert_eq!(session.garbage, usize::from(!removal.starts_with("LREM")), "{removal}");
    }
}
