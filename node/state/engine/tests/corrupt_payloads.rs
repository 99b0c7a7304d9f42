//! `RESTORE` treats its payload as untrusted: any input yields a value or an error, with bounded
//! allocation.
//!
//! Payloads of every type and encoding are corrupted in many ways and given a valid checksum, so
//! that the decoder is reached. Accepted values are then read, modified, dumped and restored again.

use quoris_engine::Rng;

use crate::support::allocator::measure;
use crate::support::payload::{FOOTER_BYTES, with_footer};
use crate::support::reply::{Reply, quote};
use crate::support::session::Session;

/// Number of corrupted variants per payload.
const ATTEMPTS: usize = 400;
/// The largest single allocation allowed for a corrupted payload of a few kilobytes.
const ALLOCATION_BYTES_MAX: usize = 8 * 1024 * 1024;

/// Commands that create a value at `k`, and a command that reads the whole value. `<300>` expands
/// to 300 elements, and `<300n>` to 300 score-member pairs.
const VALUES: &[(&[&str], &str)] = &[
    (&["SET k 12345"], "GET k"),
    (&["SET k text"], "GET k"),
    (&["SETRANGE k 100 x", "APPEND k aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa"], "GET k"),
    (&["PFADD k a b c d e f"], "PFCOUNT k"),
    (&["RPUSH k a 1 -5 70000 some-longer-element-here"], "LRANGE k 0 -1"),
    (&["RPUSH k <300>"], "LRANGE k 0 -1"),
    (&["SADD k 1 2 300 70000 -5"], "SMEMBERS k"),
    (&["SADD k a b 1 2"], "SMEMBERS k"),
    (&["SADD k <300>"], "SMEMBERS k"),
    (&["HSET k a 1 b two c 3"], "HGETALL k"),
    (&["HSET k <300>"], "HGETALL k"),
    (&["ZADD k 1 a 2.5 b -inf c 1e100 d"], "ZRANGE k 0 -1 WITHSCORES"),
    (&["ZADD k <300n>"], "ZRANGE k 0 -1 WITHSCORES"),
    (&["XADD k 1-1 f v g w", "XADD k 2-1 f x g y", "XADD k 3-1 other z"], "XRANGE k - +"),
    (
        &[
            "XADD k 1-1 f v",
            "XADD k 2-1 f x",
            "XGROUP CREATE k g 0",
            "XREADGROUP GROUP g c STREAMS k >",
        ],
        "XINFO STREAM k FULL",
    ),
    (&["HSET k a 1 b 2", "HPEXPIREAT k 4102444800000 FIELDS 1 a"], "HGETALL k"),
    (&["BF.INSERT k CAPACITY 2 ITEMS a b c"], "BF.MEXISTS k a b c d"),
    (&[r#"JSON.SET k $ {"a":[1,2.5,"x\n"],"b":{"c":null}}"#], "JSON.GET k $..*"),
    (&["FT.SUGADD k a 1 PAYLOAD p", "FT.SUGADD k Éb 2"], "FT.SUGGET k é FUZZY WITHPAYLOADS"),
];

fn run_line(session: &mut Session, line: &str) -> Reply {
    let line = line
        .replace("<300>", &(0..300).map(|n| format!("e{n} ")).collect::<String>())
        .replace("<300n>", &(0..300).map(|n| format!("{n} e{n} ")).collect::<String>());
    let args: Vec<&[u8]> = line.split_whitespace().map(str::as_bytes).collect();
    session.call(&args)
}

/// Returns the `DUMP` payload without its version and checksum, or `None` if a command is unknown.
fn dump_payload(commands: &[&str]) -> Option<Vec<u8>> {
    let mut session = Session::new(1);
    for command in commands {
        if let Reply::Error(text) = run_line(&mut session, command) {
            assert!(text.starts_with("ERR unknown"), "{command}: {text}");
            return None;
        }
    }
    let Reply::Bulk(mut payload) = run_line(&mut session, "DUMP k") else {
        panic!("DUMP returns a bulk string")
    };
    payload.truncate(payload.len() - FOOTER_BYTES);
    Some(payload)
}

/// Applies up to three corruptions: a bit flip, a random byte, truncation, deletion, duplication or
/// an extreme length.
fn corrupt(value: &[u8], rng: &mut Rng) -> Vec<u8> {
    const LENGTHS: [&[u8]; 6] = [
        b"\x81\xff\xff\xff\xff\xff\xff\xff\xff",
        b"\x81\x00\x00\x00\x10\x00\x00\x00\x00",
        b"\x80\xff\xff\xff\xff",
        b"\x80\x7f\xff\xff\xff",
        b"\x7f\xff",
        b"\xc3\x05\x80\x7f\xff\xff\xff",
    ];
    let mut bytes = value.to_vec();
    for _ in 0..=rng.below(3) {
        if bytes.is_empty() {
            return bytes;
        }
        let offset = rng.below(bytes.len());
        match rng.below(6) {
            0 => bytes[offset] ^= 1 << rng.below(8),
            1 => bytes[offset] = rng.next_u64() as u8,
            2 => bytes.truncate(offset),
            3 => drop(bytes.remove(offset)),
            4 => {
                let end = (offset + 1 + rng.below(8)).min(bytes.len());
                let part = bytes[offset..end].to_vec();
                bytes.splice(offset..offset, part);
            }
            _ => {
                let length = LENGTHS[rng.below(LENGTHS.len())];
                let end = (offset + length.len()).min(bytes.len());
                bytes.splice(offset..end, length.iter().copied());
            }
        }
    }
    bytes
}

/// Restores a payload, checks the allocation bound, and returns whether it was accepted.
fn try_restore(value: Vec<u8>, session: &mut Session) -> bool {
    let payload = with_footer(value, 11);
    let (reply, allocations) =
        measure(|| session.call(&[b"RESTORE", b"k", b"0", &payload, b"REPLACE"]));
    let largest = allocations.largest;
    assert!(largest <= ALLOCATION_BYTES_MAX, "{largest} bytes for {}", quote(&payload));
    if let Reply::Error(text) = reply {
        let known = ["ERR Bad data format", "ERR DUMP payload version or checksum are wrong"];
        assert!(known.contains(&text.as_str()), "{text}: {}", quote(&payload));
        return false;
    }
    true
}

/// Reads and modifies the value with commands for every type.
fn exercise(session: &mut Session) {
    for (_, read) in VALUES {
        run_line(session, read);
    }
    for line in ["OBJECT ENCODING k", "APPEND k x", "PFADD k x", "LPUSH k x", "LPOP k"] {
        run_line(session, line);
    }
    for line in ["SADD k x", "SREM k x", "HSET k x y", "HDEL k x", "ZADD k 1 x", "ZREM k x"] {
        run_line(session, line);
    }
    for line in ["XADD k * a b", "XDEL k 1-1", "COPY k copy REPLACE"] {
        run_line(session, line);
    }
    let Reply::Bulk(redumped) = run_line(session, "DUMP k") else { return };
    let reply = session.call(&[b"RESTORE", b"k", b"0", &redumped, b"REPLACE"]);
    assert_eq!(reply, Reply::Simple("OK".into()), "failed to restore a dump: {}", quote(&redumped));
}

#[test]
fn corrupted_payloads_are_rejected_or_usable() {
    for (commands, read) in VALUES {
        let Some(value) = dump_payload(commands) else { continue };
        let mut session = Session::new(1);
        assert!(
            try_restore(value.clone(), &mut session),
            "the uncorrupted payload should restore: {commands:?}"
        );
        run_line(&mut session, read);
        let (mut rng, mut accepted) = (Rng::new(value.len() as u64), 0);
        for _ in 0..ATTEMPTS {
            if try_restore(corrupt(&value, &mut rng), &mut session) {
                accepted += 1;
                exercise(&mut session);
            }
        }
        assert!(accepted < ATTEMPTS, "some corruption should be detected: {commands:?}");
    }
}

#[test]
fn random_bytes_are_rejected_or_usable() {
    let mut session = Session::new(1);
    let mut rng = Rng::new(1);
    for rdb_type in 0..=30_u8 {
        for _ in 0..ATTEMPTS {
            let len = rng.below(60);
            let random = (0..len).map(|_| rng.next_u64() as u8 >> rng.below(8));
            let value: Vec<u8> = std::iter::once(rdb_type).chain(random).collect();
            if try_restore(value, &mut session) {
                exercise(&mut session);
            }
        }
    }
}

#[test]
fn truncated_payloads_are_rejected() {
    for (commands, _) in VALUES {
        let Some(value) = dump_payload(commands) else { continue };
        let mut session = Session::new(1);
        for len in 0..value.len() {
            assert!(
                !try_restore(value[..len].to_vec(), &mut session),
                "{commands:?} truncated to {len} bytes should be rejected"
            );
        }
    }
}
