//! Write workloads for testing replication to Redis replicas, and a keyspace dump for comparing
//! both sides.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use quoris_resp::{Reply, encode_command};

use crate::client::{RespConnection, text};
use crate::seeds::Random;

/// Writes that are nondeterministic or unknown to older Redis versions, so the replication stream
/// must translate them.
const FIXED_WRITES: [&[&str]; 17] = [
    &["INCR", "counter"],
    &["INCRBYFLOAT", "float", "0.1"],
    &["SADD", "drawn", "a", "b", "c", "d", "e"],
    &["SPOP", "drawn", "2"],
    &["XADD", "stream", "MAXLEN", "~", "50", "*", "field", "value"],
    &["XREADGROUP", "GROUP", "group", "me", "COUNT", "1", "STREAMS", "stream", ">"],
    &["LPUSH", "queue", "job", "job"],
    &["BLMOVE", "queue", "done", "LEFT", "RIGHT", "1"],
    &["BLPOP", "queue", "1"],
    &["HSETEX", "timed", "EX", "100000", "FIELDS", "1", "field", "value"],
    &["SET", "short", "1", "PX", "1"],
    &["GETEX", "counter", "EX", "100000"],
    &["GEOADD", "places", "13.361389", "38.115556", "Palermo"],
    &["PFADD", "visitors", "a", "b"],
    &["ZUNIONSTORE", "union", "2", "sorted", "places"],
    &[
        "EVAL",
        "redis.call('LPUSH', KEYS[1], redis.call('TIME')[1], math.random(100)) redis.call('LTRIM', KEYS[1], 0, 9)",
        "1",
        "scripted",
    ],
    &["RENAME", "done", "finished"],
];

/// Write templates in which each `#` is replaced by a random digit.
const TEMPLATES: [&str; 48] = [
    "SET s# ####",
    "SET s# # PX #",
    "SET s# ## EX 10000#",
    "GETSET s# ###",
    "GETDEL s#",
    "GETEX s# PERSIST",
    "APPEND s# ##",
    "SETRANGE s# ## #",
    "SETBIT b# ### 1",
    "BITOP XOR b# b# b#",
    "INCRBY n# ##",
    "INCRBYFLOAT f# 0.#",
    "PFADD p# ## ## ##",
    "PFMERGE p# p# p#",
    "LPUSH l# ## ## ##",
    "RPUSH l# ## ##",
    "LPOP l# #",
    "LINSERT l# BEFORE ## ##",
    "LREM l# 1 ##",
    "LTRIM l# 0 3#",
    "LMOVE l# l# LEFT RIGHT",
    "BLMPOP 0.01 2 l# l# RIGHT COUNT #",
    "SADD e# ## ## ## ##",
    "SPOP e# #",
    "SREM e# ##",
    "SMOVE e# e# ##",
    "SDIFFSTORE e# e# e#",
    "HSET h# # ## # ##",
    "HDEL h# #",
    "HINCRBYFLOAT h# f 0.#",
    "ZADD z# #.# ## #.# ##",
    "ZINCRBY z# #.# ##",
    "ZPOPMIN z# #",
    "BZPOPMAX z# 0.01",
    "ZREMRANGEBYSCORE z# (# ##",
    "ZUNIONSTORE z# 2 z# e#",
    "GEOADD g# 1#.# 3#.# ##",
    "XADD x# MAXLEN ~ 5# * f ##",
    "XTRIM x# MAXLEN 3#",
    "XGROUP CREATE x# g# 0 MKSTREAM",
    "XREADGROUP GROUP g# me COUNT # STREAMS x# >",
    "XAUTOCLAIM x# g# you 0 0 COUNT #",
    "EXPIRE l# 10000#",
    "PEXPIRE e# #",
    "RENAME l# l#",
    "COPY z# z# REPLACE",
    "UNLINK s# x#",
    "EVAL return{redis.call('SPOP',KEYS[1]),redis.call('LPUSH',KEYS[2],redis.call('TIME')[2])} 2 e# l#",
];

/// A seeded generator of random writes.
#[derive(Debug)]
pub struct RandomWrites(Random);

impl RandomWrites {
    pub fn new(seed: u64) -> RandomWrites {
        RandomWrites(Random(seed))
    }

    /// Sends `count` writes as one pipeline. Error replies, which depend on the keys' contents, are
    /// ignored.
    ///
    /// # Errors
    /// Returns an error if the connection fails. Any number of the writes may have been applied.
    pub fn send(&mut self, conn: &mut RespConnection, count: usize) -> std::io::Result<()> {
        let mut requests = Vec::new();
        for _ in 0..count {
            let template = TEMPLATES[self.0.below(TEMPLATES.len())];
            let digit = |character| {
                if character == '#' { char::from(b'0' + self.0.below(10) as u8) } else { character }
            };
            let request: String = template.chars().map(digit).collect();
            encode_command(
                &mut requests,
                request.split(' ').map(str::as_bytes).collect::<Vec<_>>().into_iter(),
            );
        }
        conn.send(&requests)?;
        (0..count).try_for_each(|_| conn.reply().map(drop))
    }
}

/// Returns the value and expiration time of every key in databases 0 and 3.
pub fn dump_keyspace(server: SocketAddr) -> BTreeMap<(&'static str, String), String> {
    let mut conn = RespConnection::connect(server).expect("failed to connect");
    let mut call = |args: &[&str]| conn.call(args).expect("the server replies");
    let mut keyspace = BTreeMap::new();
    for db in ["0", "3"] {
        call(&["SELECT", db]);
        let keys = call(&["KEYS", "*"]);
        for key in keys.as_slice().expect("the reply is an array").iter().map(text) {
            let value = match text(&call(&["TYPE", &key])).as_str() {
                "string" => call(&["GET", &key]),
                "list" => call(&["LRANGE", &key, "0", "-1"]),
                "set" => call(&["SORT_RO", &key, "ALPHA"]),
                "hash" => sorted_pairs(&call(&["HGETALL", &key])),
                "zset" => normalize_scores(&call(&["ZRANGE", &key, "0", "-1", "WITHSCORES"])),
                "stream" => call(&["XRANGE", &key, "-", "+"]),
                // The key expired after KEYS listed it.
                _ => continue,
            };
            let expiry = call(&["PEXPIRETIME", &key]);
            keyspace.insert((db, key), format!("{value:?} {expiry:?}"));
        }
    }
    keyspace
}

/// Parses scores as numbers, because Redis 7.0 formats them with more digits.
fn normalize_scores(scored: &Reply) -> Reply {
    let pairs = scored.as_slice().expect("the reply is an array").chunks(2);
    let score = |score| Reply::Double(text(score).parse().expect("the value is a number"));
    Reply::Array(pairs.flat_map(|pair| [pair[0].clone(), score(&pair[1])]).collect())
}

fn sorted_pairs(fields: &Reply) -> Reply {
    let fields = fields.as_slice().expect("the reply is an array");
    let mut pairs: Vec<Reply> = fields.chunks(2).map(|pair| Reply::Array(pair.to_vec())).collect();
    pairs.sort_by_key(|pair| format!("{pair:?}"));
    Reply::Array(pairs)
}

/// Sends the fixed set of writes and a transaction to `leader`, `rounds` times.
pub fn send_fixed_writes(leader: SocketAddr, rounds: usize) {
    let mut conn = RespConnection::connect(leader).expect("failed to connect");
    for _ in 0..rounds {
        for args in FIXED_WRITES {
            let reply = conn.call(args).expect("the server replies");
            assert!(reply.as_error().is_none(), "{args:?}: {reply:?}");
        }
        for args in [&["MULTI"][..], &["INCR", "a"], &["SPOP", "drawn"], &["EXEC"]] {
            conn.call(args).expect("the server replies");
        }
    }
}
