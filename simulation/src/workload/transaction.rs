//! Transaction workload: appends to two lists in one `MULTI`/`EXEC`, and reads both in another.

use quoris_resp::Reply;

use super::{Context, completion_of, parse_lengths, parse_list};
use crate::client::{Client, Outcome};
use crate::history::{Completion, Invocation};

/// The number of list pairs.
const PAIRS: u64 = 2;

/// Runs until `context.stop` is set.
pub async fn run(context: &mut Context) {
    let mut client = context.connect();
    let mut sequence = 0;
    while !context.stop.get() {
        let pair = format!("{{pair:{}}}", context.rng.below(PAIRS));
        if context.rng.percent(20) {
            read(context, &mut client, &pair).await;
        } else {
            sequence += 1;
            append(context, &mut client, &pair, sequence).await;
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

async fn append(context: &mut Context, client: &mut Client, pair: &str, sequence: u64) {
    let value = context.unique_value(sequence);
    let text = value.to_string();
    let [first, second] = keys(pair);
    let operation = context.record_invocation(pair, Invocation::Append(value));
    let outcome =
        client.transaction(&[&["RPUSH", &first, &text], &["RPUSH", &second, &text]]).await;
    context.history.record_completion(&operation, completion_of(outcome, parse_lengths));
}

/// Reads both lists of a pair and returns whether a reply arrived.
async fn read(context: &mut Context, client: &mut Client, pair: &str) -> bool {
    let [first, second] = keys(pair);
    let operation = context.record_invocation(pair, Invocation::ReadLists);
    let outcome = client
        .transaction(&[&["LRANGE", &first, "0", "-1"], &["LRANGE", &second, "0", "-1"]])
        .await;
    let has_reply = matches!(outcome, Outcome::Reply(_));
    let to_completion = |reply: &Reply| {
        let replies = reply.as_slice().expect("EXEC returns an array when no key is watched");
        Completion::Lists(replies.iter().map(parse_list).collect())
    };
    context.history.record_completion(&operation, completion_of(outcome, to_completion));
    has_reply
}

fn keys(pair: &str) -> [String; 2] {
    [format!("{pair}:one"), format!("{pair}:other")]
}
