//! List-append workload: `RPUSH` and `LRANGE` on a few shared lists.

use quoris_resp::Reply;

use super::{Context, parse_lengths, parse_list};
use crate::client::Client;
use crate::history::{Completion, Invocation};

const LISTS: u64 = 3;

/// Runs until `context.stop` is set.
pub async fn run(context: &mut Context) {
    let mut client = context.connect();
    while !context.stop.get() {
        let key = format!("list:{}", context.rng.below(LISTS));
        if context.rng.percent(5) {
            read(context, &mut client, &key).await;
        } else {
            let value = context.next_value();
            let operation = context.record_invocation(&key, Invocation::Append(value));
            let outcome = client
                .request(&context.maybe_in_script(&["RPUSH", &key, &value.to_string()]))
                .await;
            context.record_outcome(&operation, outcome, parse_lengths);
        }
        context.think().await;
    }
}

/// Reads every list.
pub async fn finish(context: &mut Context) {
    let mut client = context.connect();
    for number in 0..LISTS {
        while !read(context, &mut client, &format!("list:{number}")).await {}
    }
}

/// Reads one list and returns whether a reply arrived.
async fn read(context: &mut Context, client: &mut Client, key: &str) -> bool {
    let operation = context.record_invocation(key, Invocation::ReadLists);
    let outcome = client.request(&["LRANGE", key, "0", "-1"]).await;
    let to_completion = |reply: &Reply| Completion::Lists(vec![parse_list(reply)]);
    context.record_outcome(&operation, outcome, to_completion)
}
