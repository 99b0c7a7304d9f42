//! Transaction workload: appends to two lists in one `MULTI`/`EXEC`, and reads both in another.

use super::across_shards::run_merged;
use super::{Context, parse_lengths, parse_list};
use crate::client::Client;
use crate::history::{Completion, Invocation};

/// The number of list pairs.
const PAIRS: u64 = 2;

/// Runs until `context.stop` is set.
pub async fn run(context: &mut Context) {
    if context.spans_shards {
        let mut other = context.fork(1);
        tokio::join!(append_and_read(context), run_merged(&mut other));
    } else {
        append_and_read(context).await;
    }
}

async fn append_and_read(context: &mut Context) {
    let mut client = context.connect();
    while !context.stop.get() {
        let pair = format!("{{pair:{}}}", context.rng.below(PAIRS));
        if context.rng.percent(20) {
            read(context, &mut client, &pair).await;
        } else {
            append(context, &mut client, &pair).await;
        }
        context.think().await;
    }
}

/// Reads every pair.
pub async fn finish(context: &mut Context) {
    let mut client = context.connect();
    for number in 0..PAIRS {
        while !read(context, &mut client, &format!("{{pair:{number}}}")).await {}
    }
}

async fn append(context: &mut Context, client: &mut Client, pair: &str) {
    let value = context.next_value();
    let text = value.to_string();
    let [first, second] = ["one", "other"].map(|it| context.key_in(pair, it));
    let operation = context.record_invocation(pair, Invocation::Append(value));
    let outcome =
        client.transaction(&[&["RPUSH", &first, &text], &["RPUSH", &second, &text]]).await;
    context.record_outcome(&operation, outcome, parse_lengths);
}

/// Reads both lists of a pair and returns whether a reply arrived.
async fn read(context: &mut Context, client: &mut Client, pair: &str) -> bool {
    let [first, second] = ["one", "other"].map(|it| context.key_in(pair, it));
    let operation = context.record_invocation(pair, Invocation::ReadLists);
    let outcome = client
        .transaction(&[&["LRANGE", &first, "0", "-1"], &["LRANGE", &second, "0", "-1"]])
        .await;
    context.record_outcome(&operation, outcome, |reply| {
        let replies = reply.as_slice().expect("EXEC returns an array when no key is watched");
        Completion::Lists(replies.iter().map(parse_list).collect())
    })
}
