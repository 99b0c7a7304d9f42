//! Script workload: one Lua script appends to two lists and counts the appends, and another reads
//! both lists.
//!
//! After a shard has run a script, clients call it with `EVALSHA`. That must keep working across
//! failovers, until the slot migrates to another shard.

use std::collections::BTreeSet;

use quoris_resp::Reply;

use super::{Context, parse_lengths, parse_list};
use crate::client::{Client, Outcome};
use crate::history::{Completion, Invocation};

/// The number of list pairs.
const PAIRS: u64 = 2;
/// The number of appends in a pipeline, which the leader may divide among several entries.
const PIPELINE_LENGTH: u64 = 3;
/// Appends to both lists and increments a counter. It also stores values that differ between nodes
/// and must become equal on all replicas, and every 64th run is long enough to yield between the
/// two appends.
const APPEND: &str = "local lengths = {redis.call('INCR', KEYS[3])} \
    local id = redis.pcall('CLUSTER', 'MYID') \
    redis.call('SADD', KEYS[4], math.random(1000000), id.err or id) \
    redis.call('SADD', KEYS[4], redis.call('SRANDMEMBER', KEYS[4]):sub(2)) \
    redis.call('SPOP', KEYS[4], 2) \
    lengths[2] = redis.call('RPUSH', KEYS[1], ARGV[1]) \
    if lengths[1] % 64 == 0 then for i = 1, 1100000 do end end \
    lengths[3] = redis.call('RPUSH', KEYS[2], ARGV[1]) \
    return lengths";
/// Reads the lists.
const READ: &str = "local lists = {} \
    for i = 1, 2 do lists[i] = redis.call('LRANGE', KEYS[i], 0, -1) end \
    return lists";

/// A client that tracks which scripts are cached on the server.
struct ScriptClient {
    client: Client,
    /// The SHA1 digests of `APPEND` and `READ`.
    digests: [String; 2],
    /// The list pairs and scripts for which the owning shard is known to have the script cached.
    loaded: BTreeSet<(u64, &'static str)>,
}

/// Runs until `context.stop` is set.
pub async fn run(context: &mut Context) {
    let mut script_client = ScriptClient::new(context).await;
    while !context.stop.get() {
        let pair = context.rng.below(PAIRS);
        if context.rng.percent(20) {
            read(context, &mut script_client, pair).await;
        } else if context.rng.percent(15) {
            append_pipelined(context, &mut script_client.client, pair).await;
        } else {
            append(context, &mut script_client, pair).await;
        }
        context.think().await;
    }
}

/// Reads every pair.
pub async fn finish(context: &mut Context) {
    let mut script_client = ScriptClient::new(context).await;
    for pair in 0..PAIRS {
        while !read(context, &mut script_client, pair).await {}
    }
}

impl ScriptClient {
    async fn new(context: &Context) -> ScriptClient {
        let mut client = context.connect();
        let digests = [load(&mut client, APPEND).await, load(&mut client, READ).await];
        ScriptClient { client, digests, loaded: BTreeSet::new() }
    }

    /// Runs a script on a pair of lists, usually by digest if the script is cached.
    async fn run_script(
        &mut self,
        context: &mut Context,
        (script, pair): (&'static str, u64),
        value: &str,
    ) -> Outcome {
        let digest = &self.digests[usize::from(script == READ)];
        let is_loaded = self.loaded.contains(&(pair, script));
        let by_digest = is_loaded && context.rng.percent(80);
        let read_only = script == READ && context.rng.percent(50);
        let command = match (by_digest, read_only) {
            (true, true) => "EVALSHA_RO",
            (true, false) => "EVALSHA",
            (false, true) => "EVAL_RO",
            (false, false) => "EVAL",
        };
        let program = if by_digest { digest } else { script };
        let [first, second, counter, random_key] = keys(pair);
        let args = [command, program, "4", &first, &second, &counter, &random_key, value];
        let outcome = self.client.request(&args).await;
        if matches!(&outcome, Outcome::Reply(Reply::Error(_))) {
            // NOSCRIPT: the slot migrated to a shard that has not seen the script. Like a client
            // library, send the source next time.
            self.loaded.remove(&(pair, script));
            return Outcome::Refused;
        }
        // EVAL_RO caches the script on one node only, because it bypasses the log.
        if matches!(outcome, Outcome::Reply(_)) && command == "EVAL" {
            self.loaded.insert((pair, script));
        }
        outcome
    }
}

/// Sends `SCRIPT LOAD` to any shard and returns the script's digest.
async fn load(client: &mut Client, script: &str) -> String {
    loop {
        if let Outcome::Reply(digest) = client.request(&["SCRIPT", "LOAD", script]).await {
            return digest.as_str().expect("a digest is a string").to_owned();
        }
    }
}

async fn append(context: &mut Context, script_client: &mut ScriptClient, pair: u64) {
    let value = context.next_value();
    let operation = context.record_invocation(&hash_tag(pair), Invocation::Append(value));
    let outcome = script_client.run_script(context, (APPEND, pair), &value.to_string()).await;
    context.record_outcome(&operation, outcome, parse_lengths);
}

/// Sends several appends at once. Those that succeed must take effect in the order sent.
async fn append_pipelined(context: &mut Context, client: &mut Client, pair: u64) {
    let values: Vec<_> = (0..PIPELINE_LENGTH).map(|_| context.next_value()).collect();
    let record = |value: &_| context.record_invocation(&hash_tag(pair), Invocation::Append(*value));
    let operations: Vec<_> = values.iter().map(record).collect();
    let (keys, texts) = (keys(pair), values.iter().map(ToString::to_string).collect::<Vec<_>>());
    let [first, second, counter, random_key] = keys.each_ref().map(String::as_str);
    let requests: Vec<_> = texts
        .iter()
        .map(|value| vec!["EVAL", APPEND, "4", first, second, counter, random_key, value])
        .collect();
    let mut counters = Vec::new();
    for (operation, outcome) in operations.iter().zip(client.pipeline_outcomes(&requests).await) {
        if let Outcome::Reply(reply) = &outcome {
            counters.extend(reply.as_slice().and_then(|lengths| lengths[0].as_integer()));
        }
        context.record_outcome(operation, outcome, parse_lengths);
    }
    assert!(counters.is_sorted(), "pipelined scripts ran out of order: {counters:?}");
}

/// Reads both lists of a pair and returns whether a reply arrived.
async fn read(context: &mut Context, script_client: &mut ScriptClient, pair: u64) -> bool {
    let operation = context.record_invocation(&hash_tag(pair), Invocation::ReadLists);
    let outcome = if context.rng.percent(70) {
        script_client.run_script(context, (READ, pair), "").await
    } else {
        let [first, second, ..] = keys(pair);
        let ranges: [&[&str]; 2] =
            [&["LRANGE", &first, "0", "-1"], &["LRANGE", &second, "0", "-1"]];
        script_client.client.transaction(&ranges).await
    };
    context.record_outcome(&operation, outcome, |reply| {
        let replies = reply.as_slice().expect("the script returns a table");
        Completion::Lists(replies.iter().map(parse_list).collect())
    })
}

fn hash_tag(pair: u64) -> String {
    format!("{{script:{pair}}}")
}

pub fn keys(pair: u64) -> [String; 4] {
    ["one", "other", "counter", "dice"].map(|key| format!("{}:{key}", hash_tag(pair)))
}
