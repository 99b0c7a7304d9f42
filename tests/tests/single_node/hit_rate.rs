//! Every eviction policy keeps the hot keys of several databases about as well as Redis does.

use std::net::SocketAddr;

use quoris_resp::encode_command;
use quoris_tests::client::{RespConnection, info, query_text};
use quoris_tests::node::Node;
use quoris_tests::oracle::Redis;

/// The databases and prefixes of the keys that the policy should keep.
const HOT_GROUPS: [(u16, &str); 3] = [(0, "session:"), (1, "{user}"), (2, "hot:")];
const HOT_KEYS: usize = 200;
/// Keys that are written to databases 1 and 2 and never read; twice what fits.
const COLD_KEYS: usize = 8000;
const VALUE_BYTES: usize = 1900;
const CACHE_BYTES: u64 = 8 << 20;

/// Writes to the hot keys that exist. Unlike a read, that counts as a use under every policy.
fn use_hot_keys(conn: &mut RespConnection) {
    for (db, prefix) in HOT_GROUPS {
        let writes: String =
            (0..HOT_KEYS).map(|n| format!("SET {prefix}{n} v XX KEEPTTL\r\n")).collect();
        conn.send(format!("SELECT {db}\r\n{writes}").as_bytes()).unwrap();
        (0..=HOT_KEYS).for_each(|_| assert_eq!(conn.reply().unwrap().as_error(), None));
    }
}

/// Returns the fraction of the hot keys that survive. `RESTORE` sets the idle times, frequencies and
/// TTLs, so the result does not depend on the speed of the server.
fn hit_rate(address: SocketAddr, policy: &str, baseline_bytes: u64) -> f64 {
    let mut conn = RespConnection::connect(address).unwrap();
    conn.call(&["SET", "template", &"v".repeat(VALUE_BYTES)]).unwrap();
    let dump = conn.call(&["DUMP", "template"]).unwrap();
    let limit = format!("CONFIG SET maxmemory {}", baseline_bytes + CACHE_BYTES);
    assert_eq!(query_text(address, &limit), "OK");
    let store = |conn: &mut RespConnection, db: u16, prefix: &str, count: usize, is_hot: bool| {
        let (ttl, idle, frequency) =
            if is_hot { ("90000000", "0", "100") } else { ("9000000", "9000", "5") };
        let access = if policy.ends_with("lfu") { ["FREQ", frequency] } else { ["IDLETIME", idle] };
        let mut requests = format!("SELECT {db}\r\n").into_bytes();
        for key in (0..count).map(|n| format!("{prefix}{n}")) {
            let head = ["RESTORE", &key, ttl].map(str::as_bytes);
            let args =
                [&head[..], &[dump.as_bytes().unwrap()], &access.map(str::as_bytes)].concat();
            encode_command(&mut requests, args.into_iter());
        }
        conn.send(&requests).unwrap();
        (0..=count).for_each(|_| assert_eq!(conn.reply().unwrap().as_error(), None));
    };
    HOT_GROUPS.iter().for_each(|(db, prefix)| store(&mut conn, *db, prefix, HOT_KEYS, true));
    for batch in 0..COLD_KEYS / 50 {
        if batch % 20 == 0 {
            use_hot_keys(&mut conn);
        }
        store(&mut conn, 1 + batch as u16 % 2, &format!("cold:{batch}:"), 50, false);
    }
    assert!(info::<usize>(address, "evicted_keys").unwrap() > COLD_KEYS / 3);
    let hits = HOT_GROUPS.map(|(db, prefix)| {
        conn.call(&["SELECT", &db.to_string()]).unwrap();
        conn.call(&["KEYS", &format!("{prefix}*")]).unwrap().as_slice().unwrap().len()
    });
    hits.iter().sum::<usize>() as f64 / (HOT_GROUPS.len() * HOT_KEYS) as f64
}

#[test]
fn every_policy_matches_the_hit_rate_of_redis_across_databases() {
    let orders = ["lru", "lrm", "lfu", "random"];
    let policies =
        orders.iter().flat_map(|order| [format!("allkeys-{order}"), format!("volatile-{order}")]);
    for policy in policies.chain(["volatile-ttl".to_owned()]) {
        let arguments = ["--maxmemory-policy", &policy, "--appendfsync", "no"];
        let (node, redis) = (Node::start(&arguments), Redis::start_newest(&arguments));
        let expected =
            hit_rate(redis.address(), &policy, info(redis.address(), "used_memory").unwrap());
        let actual = hit_rate(node.address(), &policy, 0);
        println!("{policy}: {actual:.3}, Redis {expected:.3}");
        let tolerance = if policy.ends_with("random") { 0.15 } else { 0.03 };
        assert!(actual >= expected - tolerance, "{policy}: {actual}, but Redis has {expected}");
    }
}
