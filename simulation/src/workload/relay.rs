//! Relay workload: producers push onto the first list of a chain, and blocking `BLMOVE` clients
//! move items from each list to the next.
//!
//! A move with an unknown outcome leaves its item in one of the two lists, so no item may ever be
//! lost.

use std::time::Duration;

use quoris_resp::Reply;

use super::{Context, parse_list, parse_number};
use crate::client::{Client, Outcome};
use crate::history::{Completion, Invocation};

/// The hash tag of the chain's lists, and their key in the history.
const CHAIN: &str = "{relay}";
const LISTS: usize = 3;
/// How long a client waits for a reply beyond the command's own timeout.
const REPLY_GRACE: Duration = Duration::from_secs(2);

/// Runs one producer and two movers until `context.stop` is set.
pub async fn run(context: &mut Context) {
    let [mut first, mut second] = [context.fork(1), context.fork(2)];
    tokio::join!(produce(context), move_items(&mut first, 0), move_items(&mut second, 1));
}

/// Moves all items to the last list and reads it.
pub async fn finish(context: &mut Context) {
    let mut client = context.connect();
    for from in 0..LISTS - 1 {
        while !move_one(context, &mut client, from).await {}
    }
    while !read(context, &mut client).await {}
}

async fn produce(context: &mut Context) {
    let mut client = context.connect();
    while !context.stop.get() {
        let value = context.next_value();
        let operation = context.record_invocation(CHAIN, Invocation::Append(value));
        let outcome =
            client.request(&["RPUSH", &context.key_in(CHAIN, 0), &value.to_string()]).await;
        context.record_outcome(&operation, outcome, |_| Completion::Ok);
        context.think().await;
    }
}

async fn move_items(context: &mut Context, from: usize) {
    let mut client = context.connect();
    let (source, target) = (context.key_in(CHAIN, from), context.key_in(CHAIN, from + 1));
    while !context.stop.get() {
        let timeout = context.rng.millis(1, 900);
        let waits_for_reply = context.rng.percent(80);
        let client_timeout = if waits_for_reply { timeout + REPLY_GRACE } else { timeout / 2 };
        let seconds = timeout.as_secs_f64().to_string();
        let operation = context.record_invocation(CHAIN, Invocation::Move);
        let args = ["BLMOVE", &source, &target, "LEFT", "RIGHT", &seconds];
        let outcome = client.request_with_timeout(&args, client_timeout).await;
        context.record_outcome(&operation, outcome, |reply| parse_move(from, reply));
    }
}

/// Moves one item without blocking and returns whether the source was empty.
async fn move_one(context: &mut Context, client: &mut Client, from: usize) -> bool {
    let operation = context.record_invocation(CHAIN, Invocation::Move);
    let args =
        ["LMOVE", &context.key_in(CHAIN, from), &context.key_in(CHAIN, from + 1), "LEFT", "RIGHT"];
    let outcome = client.request(&args).await;
    let is_empty = outcome == Outcome::Reply(Reply::Null);
    context.record_outcome(&operation, outcome, |reply| parse_move(from, reply));
    is_empty
}

/// Reads the last list and returns whether a reply arrived.
async fn read(context: &mut Context, client: &mut Client) -> bool {
    let operation = context.record_invocation(CHAIN, Invocation::ReadLists);
    let outcome = client.request(&["LRANGE", &context.key_in(CHAIN, LISTS - 1), "0", "-1"]).await;
    context.record_outcome(&operation, outcome, |reply| Completion::Lists(vec![parse_list(reply)]))
}

fn parse_move(from: usize, reply: &Reply) -> Completion {
    match reply {
        Reply::Null => Completion::Popped(None),
        item => {
            Completion::Popped(Some((from, parse_number(item).expect("only numbers are pushed"))))
        }
    }
}
