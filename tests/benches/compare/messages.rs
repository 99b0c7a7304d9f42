//! Scripts, transactions, pub/sub and blocking pops: one node against one redis-server, both
//! without persistence.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::load::{self, Case, Load, RequestKind};
use crate::page::report;
use crate::servers::{self, Durability, Server};
use crate::{BenchOptions, blocking_latency, fan_out, table};

/// The number of keys that the scripts and transactions use.
const KEYS: u64 = 100_000;

/// Releases a lock if it still holds the token.
const RELEASE_SCRIPT: &str = "if redis.call('get', KEYS[1]) == ARGV[1] then \
    return redis.call('del', KEYS[1]) else return 0 end";
const RELEASE_DIGEST: &str = "e9f69f2beb755be68b5e456ee2ce9aadfbc4ebf4";

/// A fixed-window rate limiter.
pub const LIMITER_SCRIPT: &str = "local count = redis.call('INCR', KEYS[1]) \
    if count == 1 then redis.call('PEXPIRE', KEYS[1], ARGV[1]) end return count";
const LIMITER_DIGEST: &str = "d23a0b21133209c713b679bf36cbb42db77bf6e6";

/// A typical session store update: ten commands on six keys.
const SESSION_SCRIPT: &str = "redis.call('SET', KEYS[1], ARGV[1]) \
    redis.call('EXPIRE', KEYS[1], 100) \
    redis.call('HSET', KEYS[2], 'seen', ARGV[1]) \
    redis.call('HINCRBY', KEYS[2], 'visits', 1) \
    redis.call('LPUSH', KEYS[3], ARGV[1]) \
    redis.call('LTRIM', KEYS[3], 0, 9) \
    redis.call('SADD', KEYS[4], ARGV[2]) \
    redis.call('ZADD', KEYS[5], ARGV[2], ARGV[1]) \
    redis.call('ZREMRANGEBYRANK', KEYS[5], 0, -11) \
    return redis.call('INCR', KEYS[6])";
const SESSION_DIGEST: &str = "bd057cc542adb4bb496c804318f98e12eec53647";

fn request(out: &mut Vec<u8>, args: &[&str]) {
    quoris_resp::encode_command(out, args.iter().map(|arg| arg.as_bytes()));
}

fn lock_key(random: u64) -> String {
    format!("lock:{:06}", random % KEYS)
}

pub const LIMITER: Case = Case {
    name: "EVALSHA, rate limiter",
    reply_lines: 1,
    encode: |out, random| {
        let key = format!("rate:{:06}", random % KEYS);
        request(out, &["EVALSHA", LIMITER_DIGEST, "1", &key, "60000"]);
    },
};

const CASES: &[Case] = &[
    Case {
        name: "EVALSHA, compare-and-delete, mismatch",
        reply_lines: 1,
        encode: |out, random| {
            request(out, &["EVALSHA", RELEASE_DIGEST, "1", &lock_key(random), "another"]);
        },
    },
    Case {
        name: "SET and EVALSHA, compare-and-delete, match",
        reply_lines: 2,
        encode: |out, random| {
            // A random 64-bit suffix makes key collisions between pipelines unlikely.
            let key = format!("lock:{random:020}");
            request(out, &["SET", &key, "token"]);
            request(out, &["EVALSHA", RELEASE_DIGEST, "1", &key, "token"]);
        },
    },
    LIMITER,
    Case {
        name: "EVALSHA, ten commands",
        reply_lines: 1,
        encode: |out, random| {
            let user = random % 1000;
            let key = |name: &str| format!("{{u{user:04}}}:{name}");
            let keys = ["token", "user", "recent", "days", "top", "count"].map(key);
            let mut args = vec!["EVALSHA", SESSION_DIGEST, "6"];
            args.extend(keys.iter().map(String::as_str));
            let (token, day) = (format!("t{:05}", random % 100_000), format!("{}", random % 30));
            args.extend([token.as_str(), day.as_str()]);
            request(out, &args);
        },
    },
    Case {
        name: "MULTI, ten SETs, EXEC",
        reply_lines: 22,
        encode: |out, random| {
            request(out, &["MULTI"]);
            for number in 0..10 {
                let key = format!("key:{:012}", random.wrapping_add(number) % KEYS);
                request(out, &["SET", &key, "abc"]);
            }
            request(out, &["EXEC"]);
        },
    },
];

/// Runs the benchmarks and prints their table.
pub fn run(options: BenchOptions) -> Result<()> {
    table::header(
        "Scripts, transactions and pub/sub at pipeline 16, 50 connections, no persistence",
    );
    servers::pin_load();
    let quoris = servers::quoris(Durability::Memory);
    let redis = servers::redis(Durability::Memory)?;
    for server in [&quoris, &redis] {
        prepare(server)?;
    }
    for case in CASES {
        let load = Load {
            kind: RequestKind::Custom(case),
            connections: 50,
            pipeline: 16,
            value_bytes: 0,
            keys: KEYS,
        };
        table::row(case.name, &table::compare(&quoris, &redis, &load, options)?);
    }
    let round = Duration::from_millis(options.round_ms);
    let name = format!("PUBLISH to {} subscribers", fan_out::SUBSCRIBERS);
    let summaries =
        table::compare_with(&quoris, &redis, options, |address| fan_out::run(address, round))?;
    table::row(&name, &summaries);
    let summaries = table::compare_with(&quoris, &redis, options, |address| {
        blocking_latency::run(address, round)
    })?;
    table::row("LPUSH to a client blocked in BLPOP", &summaries);
    servers::unpin_load();
    report!();
    Ok(())
}

/// Loads the scripts and creates the locks for the mismatch case.
fn prepare(server: &Server) -> Result<()> {
    for (script, digest) in [
        (RELEASE_SCRIPT, RELEASE_DIGEST),
        (LIMITER_SCRIPT, LIMITER_DIGEST),
        (SESSION_SCRIPT, SESSION_DIGEST),
    ] {
        let reply = quoris_tests::client::RespConnection::connect(server.address)?
            .call(&["SCRIPT", "LOAD", script])?;
        ensure!(reply.as_str() == Some(digest), "the digest of a script is {reply:?}");
    }
    load::fill(server.address, KEYS, |out, number| {
        request(out, &["SET", &lock_key(number), "token"])
    })
}
