//! Relay workload: producers push onto the first list of a chain, and blocking `BLMOVE` clients
//! move items from each list to the next.
//!
//! A move with an unknown outcome leaves its item in one of the two lists, so no item may ever be
//! lost.

use std::time::Duration;

use quoris_resp::Reply;

use super::{Context, list, number, told};
use crate::client::{Answer, Client};
use crate::history::{Ask, Told};

/// The hash tag of the chain's lists, and their key in the history.
const CHAIN: &str = "{relay}";
const LISTS: usize = 3;
/// How long a client waits for a reply beyond the command's own timeout.
const PATIENCE: Duration = Duration::from_secs(2);

/// Runs one producer and two movers until `context.stop` is set.
pub async fn run(context: &mut Context) {
    let [mut one, mut other] = [context.fork(1), context.fork(2)];
    tokio::join!(produce(context), carry(&mut one, 0), carry(&mut other, 1));
}

/// Moves all items to the last list and reads it.
pub async fn finish(context: &mut Context) {
    let mut client = context.connect();
    for from in 0..LISTS - 1 {
        while !carry_one(context, &mut client, from).await {}
    }
    while !read(context, &mut client).await {}
}

async fn produce(context: &mut Context) {
    let mut client = context.connect();
    let mut sequence = 0;
    while !context.stop.get() {
        sequence += 1;
        let value = context.value(sequence);
        let pending = context.call(CHAIN, Ask::Append(value));
        let answer = client.request(&["RPUSH", &name(0), &value.to_string()]).await;
        context.history.returned(&pending, told(answer, |_| Told::Ok));
        context.pause().await;
    }
}

async fn carry(context: &mut Context, from: usize) {
    let mut client = context.connect();
    let (source, target) = (name(from), name(from + 1));
    while !context.stop.get() {
        let timeout = context.random.millis(1, 900);
        let is_patient = context.random.percent(80);
        let patience = if is_patient { timeout + PATIENCE } else { timeout / 2 };
        let seconds = timeout.as_secs_f64().to_string();
        let pending = context.call(CHAIN, Ask::Move);
        let words = ["BLMOVE", &source, &target, "LEFT", "RIGHT", &seconds];
        let answer = client.wait(&words, patience).await;
        context.history.returned(&pending, told(answer, |reply| moved(from, reply)));
    }
}

/// Moves one item without blocking and returns whether the source was empty.
async fn carry_one(context: &mut Context, client: &mut Client, from: usize) -> bool {
    let pending = context.call(CHAIN, Ask::Move);
    let words = ["LMOVE", &name(from), &name(from + 1), "LEFT", "RIGHT"];
    let answer = client.request(&words).await;
    let is_empty = answer == Answer::Reply(Reply::Null);
    context.history.returned(&pending, told(answer, |reply| moved(from, reply)));
    is_empty
}

async fn read(context: &mut Context, client: &mut Client) -> bool {
    let pending = context.call(CHAIN, Ask::ReadLists);
    let answer = client.request(&["LRANGE", &name(LISTS - 1), "0", "-1"]).await;
    let is_read = matches!(answer, Answer::Reply(_));
    context.history.returned(&pending, told(answer, |reply| Told::Lists(vec![list(reply)])));
    is_read
}

fn moved(from: usize, reply: &Reply) -> Told {
    match reply {
        Reply::Null => Told::Popped(None),
        item => Told::Popped(Some((from, number(item).expect("only numbers are pushed")))),
    }
}

fn name(list: usize) -> String {
    format!("{CHAIN}:{list}")
}
