//! Script workload: one Lua script appends to two lists and counts the appends, and another reads
//! both lists.
//!
//! After a shard has run a script, clients call it with `EVALSHA`. That must keep working across
//! failovers, until the slot migrates to another shard.

use std::collections::BTreeSet;

use quoris_resp::Reply;

use super::{Context, lengths, list, told};
use crate::client::{Answer, Client};
use crate::history::{Ask, Told};

const PAIRS: u64 = 2;
/// Appends to both lists, increments a counter, and stores a random number that must be equal on
/// all replicas.
const APPEND: &str = "local lengths = {redis.call('INCR', KEYS[3])} \
    redis.call('SET', KEYS[4], math.random(1000000)) \
    for i = 1, 2 do lengths[i + 1] = redis.call('RPUSH', KEYS[i], ARGV[1]) end \
    return lengths";
/// Reads the lists.
const READ: &str = "local lists = {} \
    for i = 1, 2 do lists[i] = redis.call('LRANGE', KEYS[i], 0, -1) end \
    return lists";

/// A client that tracks which scripts are cached on the server.
struct Caller {
    client: Client,
    /// The SHA1 digests of `APPEND` and `READ`.
    digests: [String; 2],
    /// The list pairs and scripts for which the owning shard is known to have the script cached.
    loaded: BTreeSet<(u64, &'static str)>,
}

/// Runs until `context.stop` is set.
pub async fn run(context: &mut Context) {
    let mut caller = Caller::new(context).await;
    let mut sequence = 0;
    while !context.stop.get() {
        let pair = context.random.below(PAIRS);
        if context.random.percent(20) {
            read(context, &mut caller, pair).await;
        } else {
            sequence += 1;
            append(context, &mut caller, pair, sequence).await;
        }
        context.pause().await;
    }
}

/// Reads every pair.
pub async fn finish(context: &mut Context) {
    let mut caller = Caller::new(context).await;
    for pair in 0..PAIRS {
        while !read(context, &mut caller, pair).await {}
    }
}

impl Caller {
    async fn new(context: &Context) -> Caller {
        let mut client = context.connect();
        let digests = [load(&mut client, APPEND).await, load(&mut client, READ).await];
        Caller { client, digests, loaded: BTreeSet::new() }
    }

    /// Runs a script on a pair of lists, usually by digest if the script is cached.
    async fn call(
        &mut self,
        context: &mut Context,
        (script, pair): (&'static str, u64),
        value: &str,
    ) -> Answer {
        let digest = &self.digests[usize::from(script == READ)];
        let is_loaded = self.loaded.contains(&(pair, script));
        let by_name = is_loaded && context.random.percent(80);
        let may_read = script == READ && context.random.percent(50);
        let command = match (by_name, may_read) {
            (true, true) => "EVALSHA_RO",
            (true, false) => "EVALSHA",
            (false, true) => "EVAL_RO",
            (false, false) => "EVAL",
        };
        let program = if by_name { digest } else { script };
        let [one, other, counter, dice] = keys(pair);
        let words = [command, program, "4", &one, &other, &counter, &dice, value];
        let answer = self.client.request(&words).await;
        if matches!(&answer, Answer::Reply(Reply::Error(_))) {
            // NOSCRIPT: the slot migrated to a shard that has not seen the script. Like a client
            // library, send the source next time.
            self.loaded.remove(&(pair, script));
            return Answer::Refused;
        }
        // EVAL_RO caches the script on one node only, because it bypasses the log.
        if matches!(answer, Answer::Reply(_)) && command == "EVAL" {
            self.loaded.insert((pair, script));
        }
        answer
    }
}

/// Sends `SCRIPT LOAD` to any shard and returns the script's digest.
async fn load(client: &mut Client, script: &str) -> String {
    loop {
        if let Answer::Reply(digest) = client.request(&["SCRIPT", "LOAD", script]).await {
            return digest.as_str().expect("a digest is a text").to_owned();
        }
    }
}

async fn append(context: &mut Context, caller: &mut Caller, pair: u64, sequence: u64) {
    let value = context.value(sequence);
    let pending = context.call(&name(pair), Ask::Append(value));
    let answer = caller.call(context, (APPEND, pair), &value.to_string()).await;
    context.history.returned(&pending, told(answer, lengths));
}

async fn read(context: &mut Context, caller: &mut Caller, pair: u64) -> bool {
    let pending = context.call(&name(pair), Ask::ReadLists);
    let answer = caller.call(context, (READ, pair), "").await;
    let is_read = matches!(answer, Answer::Reply(_));
    let lists = |reply: &Reply| {
        let replies = reply.as_slice().expect("the script returns a table");
        Told::Lists(replies.iter().map(list).collect())
    };
    context.history.returned(&pending, told(answer, lists));
    is_read
}

fn name(pair: u64) -> String {
    format!("{{script:{pair}}}")
}

fn keys(pair: u64) -> [String; 4] {
    ["one", "other", "counter", "dice"].map(|key| format!("{}:{key}", name(pair)))
}
