//! Fills a server with random data and reads it back for comparison.

use std::collections::BTreeMap;

use quoris_engine::Rng;

use crate::support::reply::{Reply, quote};

/// Sends a command and returns its reply.
pub type Client<'a> = &'a mut dyn FnMut(&[&[u8]]) -> Reply;

/// An expiration time far in the future, in Unix milliseconds.
const FAR_FUTURE_MS: u64 = 9_000_000_000_000;
/// Upper bounds on collection sizes, chosen to fall on both sides of the encoding thresholds.
const SIZES: [usize; 6] = [1, 2, 9, 70, 200, 700];

/// Generates a random string: an integer of any width, or short, long, repetitive or binary data.
fn random_string(rng: &mut Rng) -> Vec<u8> {
    let integer = |rng: &mut Rng| rng.next_u64() as i64 >> rng.below(64);
    let random = |rng: &mut Rng, len: usize| (0..len).map(|_| rng.next_u64() as u8).collect();
    match rng.below(12) {
        0..4 => integer(rng).to_string().into_bytes(),
        4 => b"9223372036854775808".to_vec(),
        5 => b"007".to_vec(),
        6 => "again and ".repeat(rng.below(40)).into_bytes(),
        7 => {
            let len = rng.below(90);
            random(rng, len)
        }
        8 if rng.below(20) == 0 => {
            let len = rng.below(20_000);
            random(rng, len)
        }
        _ => format!("member:{}", rng.below(100_000)).into_bytes(),
    }
}

fn run_ok(client: Client<'_>, args: &[&[u8]]) {
    let reply = client(args);
    let excerpt: Vec<String> = args.iter().take(3).map(|arg| quote(arg)).collect();
    assert!(!matches!(reply, Reply::Error(_)), "{}: {reply:?}", excerpt.join(" "));
}

/// Fills two databases. Hash fields get a TTL only with `fields_expire`.
pub fn fill(rng: &mut Rng, fields_expire: bool, client: Client<'_>) {
    for db in [b"0", b"3"] {
        run_ok(client, &[b"SELECT", db]);
        for size in SIZES {
            for kind in ["string", "list", "set", "integers", "hash", "zset", "stream"] {
                let key = format!("{kind}:{size}").into_bytes();
                fill_key(kind, &key, 1 + rng.below(size), rng, client);
                if rng.below(3) == 0 {
                    let at_ms = (FAR_FUTURE_MS + rng.below(1000) as u64).to_string();
                    run_ok(client, &[b"PEXPIREAT", &key, at_ms.as_bytes()]);
                }
                if fields_expire && kind == "hash" && rng.below(2) == 0 {
                    let Reply::Array(fields) = client(&[b"HKEYS", &key]) else {
                        panic!("HKEYS returns an array")
                    };
                    for field in fields.iter().step_by(3) {
                        let Reply::Bulk(field) = field else { panic!("a field is a bulk string") };
                        let at_ms = (FAR_FUTURE_MS + rng.below(1000) as u64).to_string();
                        let at_ms = at_ms.as_bytes();
                        run_ok(client, &[b"HPEXPIREAT", &key, at_ms, b"FIELDS", b"1", field]);
                    }
                }
            }
        }
    }
    run_ok(client, &[b"SELECT", b"0"]);
}

fn fill_key(kind: &str, key: &[u8], size: usize, rng: &mut Rng, client: Client<'_>) {
    for n in 0..size {
        let (first, second) = (random_string(rng), random_string(rng));
        let score = format!("{}", rng.below(1000) as f64 / 8.0 - 20.0);
        match kind {
            "string" if rng.below(3) == 0 => run_ok(client, &[b"APPEND", key, &first]),
            "string" => run_ok(client, &[b"SET", key, &first]),
            "list" => run_ok(client, &[b"RPUSH", key, &first]),
            "set" => run_ok(client, &[b"SADD", key, &first]),
            "integers" => {
                let scale = if n < size / 2 { 8 } else { 1 << 40 };
                run_ok(client, &[b"SADD", key, rng.below(100 * scale).to_string().as_bytes()]);
            }
            "hash" => run_ok(client, &[b"HSET", key, &first, &second]),
            "zset" => run_ok(client, &[b"ZADD", key, score.as_bytes(), &first]),
            _ => add_stream_entry(key, n, &first, &second, rng, client),
        }
    }
}

fn add_stream_entry(
    key: &[u8],
    n: usize,
    first: &[u8],
    second: &[u8],
    rng: &mut Rng,
    client: Client<'_>,
) {
    let id = format!("{}-{}", 1000 + n, rng.below(3));
    match rng.below(3) {
        0 => run_ok(client, &[b"XADD", key, id.as_bytes(), b"field", first]),
        1 => run_ok(client, &[b"XADD", key, id.as_bytes(), b"field", first, b"other", second]),
        _ => run_ok(client, &[b"XADD", key, id.as_bytes(), second, first]),
    }
    if n == 3 {
        run_ok(client, &[b"XGROUP", b"CREATE", key, b"readers", b"0"]);
        run_ok(client, &[b"XGROUP", b"CREATE", key, b"idle", b"$"]);
    }
    if n > 3 && rng.below(10) == 0 {
        let consumer = [b"anne", b"carl"][rng.below(2)];
        let read: [&[u8]; 9] =
            [b"XREADGROUP", b"GROUP", b"readers", consumer, b"COUNT", b"5", b"STREAMS", key, b">"];
        run_ok(client, &read);
        run_ok(client, &[b"XDEL", key, id.as_bytes()]);
        let acknowledged = format!("{}-0", 1000 + rng.below(n));
        run_ok(client, &[b"XACK", key, b"readers", acknowledged.as_bytes()]);
    }
}

/// Returns the type, expiration time and contents of every key in both databases.
pub fn describe(fields_expire: bool, client: Client<'_>) -> BTreeMap<String, Vec<String>> {
    let mut contents = BTreeMap::new();
    for db in ["0", "3"] {
        run_ok(client, &[b"SELECT", db.as_bytes()]);
        let Reply::Array(keys) = client(&[b"KEYS", b"*"]) else { panic!("KEYS returns an array") };
        for key in keys {
            let Reply::Bulk(key) = key else { panic!("a key is a string") };
            let values = describe_key(&key, fields_expire, client);
            contents.insert(format!("{db} {}", quote(&key)), values);
        }
    }
    run_ok(client, &[b"SELECT", b"0"]);
    contents
}

fn describe_key(key: &[u8], fields_expire: bool, client: Client<'_>) -> Vec<String> {
    let Reply::Simple(kind) = client(&[b"TYPE", key]) else {
        panic!("TYPE returns a simple string")
    };
    let expiry = client(&[b"PEXPIRETIME", key]);
    let replies = match &*kind {
        "string" => vec![client(&[b"GET", key])],
        "list" => vec![client(&[b"LRANGE", key, b"0", b"-1"])],
        "set" => vec![client(&[b"SMEMBERS", key]).sorted()],
        "zset" => vec![client(&[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"])],
        "hash" => {
            let Reply::Array(pairs) = client(&[b"HGETALL", key]) else {
                panic!("HGETALL returns an array")
            };
            let mut pairs: Vec<Reply> =
                pairs.chunks(2).map(|pair| Reply::Array(pair.to_vec())).collect();
            if fields_expire {
                for pair in &mut pairs {
                    let Reply::Array(pair) = pair else { unreachable!() };
                    let Reply::Bulk(field) = &pair[0] else { panic!("a field is a bulk string") };
                    pair.push(client(&[b"HPEXPIRETIME", key, b"FIELDS", b"1", field]));
                }
            }
            vec![Reply::Array(pairs).sorted()]
        }
        _ => {
            let groups = client(&[b"XINFO", b"GROUPS", key]);
            let pending = match &groups {
                Reply::Array(groups) if !groups.is_empty() => {
                    client(&[b"XPENDING", key, b"readers"])
                }
                _ => Reply::Null,
            };
            vec![client(&[b"XRANGE", key, b"-", b"+"]), groups, pending]
        }
    };
    let kind = Reply::Simple(kind);
    [kind, expiry].iter().chain(&replies).map(Reply::render).collect()
}
