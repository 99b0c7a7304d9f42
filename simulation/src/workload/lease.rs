//! Lease workload: every node has a reader that stays connected to it, while a writer follows the
//! leader.
//!
//! A stale read needs a client that reads from a deposed leader after its successor has
//! acknowledged a write. Clients that also write do not produce this: their first write to an
//! isolated leader blocks them until they move to another node.

use std::time::Duration;

use futures::future::join_all;
use tokio::time::sleep;

use super::across_shards::UNRELATED_KEYS;
use super::register::parse_value;
use super::{Context, completion_of, now_ms};
use crate::client::{Client, wrap_in_multi_exec};
use crate::history::{Completion, Invocation};

/// All clients move to a new register this often, which keeps each history short enough to search.
const GENERATION_MS: u64 = 1000;
/// Shorter than every election timeout, so that the writer reaches a new leader, and a blocked
/// reader resumes, before the old leader learns of the election.
const REQUEST_TIMEOUT: Duration = Duration::from_millis(100);

/// Runs until `context.stop` is set.
pub async fn run(context: &mut Context) {
    let nodes = 0..context.nodes.all().len();
    let readers: Vec<_> = nodes.map(|node| read(context.fork(node as u64 + 1), node)).collect();
    tokio::join!(write(context), join_all(readers));
}

fn current_key() -> String {
    format!("leased:{}", now_ms() / GENERATION_MS)
}

async fn write(context: &mut Context) {
    let mut client = context.connect();
    while !context.stop.get() {
        let (key, value) = (current_key(), context.next_value());
        let operation = context.record_invocation(&key, Invocation::Write(value));
        let args = ["SET", &key, &value.to_string()];
        let outcome = client.request_with_timeout(&args, REQUEST_TIMEOUT).await;
        context.record_outcome(&operation, outcome, |_| Completion::Ok);
        context.think().await;
        // A script waits for earlier writes to commit. It runs on an isolated leader only if that
        // leader has received no write since the partition began.
        if context.rng.percent(10) {
            sleep(context.rng.millis(0, 1500)).await;
            client.switch_to_next_node();
        }
    }
}

/// Reads from one node with `GET`, alone, in a script or in a transaction, or with `MGET`.
async fn read(mut context: Context, node: usize) {
    let mut client =
        Client::new(context.nodes.clone(), node, true).through_gateway(context.uses_gateway);
    while !context.stop.get() {
        let key = current_key();
        let get = ["GET", &key];
        // A script in flight would delay the locks until the leader is deposed.
        let requests = if context.spans_shards {
            vec![vec!["MGET", &key, UNRELATED_KEYS[0], UNRELATED_KEYS[1]]]
        } else if context.rng.percent(20) {
            wrap_in_multi_exec(&[&get])
        } else {
            vec![context.maybe_in_script(&get)]
        };
        let operation = context.record_invocation(&key, Invocation::Read);
        let outcome = client.send_to_current_node(&requests, REQUEST_TIMEOUT).await;
        let completion = completion_of(outcome, |reply| {
            parse_value(reply.as_slice().map_or(reply, |replies| &replies[0]))
        });
        if completion == Completion::Refused {
            sleep(REQUEST_TIMEOUT).await;
        }
        context.history.record_completion(&operation, completion);
        context.think().await;
    }
}
