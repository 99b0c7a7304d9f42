//! Settings workload: each client changes one directive through the standalone port of any node.
//!
//! A directive is checked as a register. It is read once at the end, after
//! all nodes agree.

use std::time::Duration;

use quoris_resp::Reply;
use tokio::time::sleep;

use super::{Context, parse_number};
use crate::client::query;
use crate::history::{Completion, Invocation};
use crate::nodes::{PORT, STANDALONE_PORT};

/// Nodes apply the first themselves, and the second through the log of their shard.
const DIRECTIVES: [&str; 2] = ["slowlog-max-len", "proto-max-bulk-len"];
/// Added to each value, so that it exceeds the defaults and limits no other workload.
const OFFSET: u64 = 1 << 30;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);

/// Runs until `context.stop` is set.
pub async fn run(context: &mut Context) {
    let name = DIRECTIVES[context.client as usize % DIRECTIVES.len()];
    // The client often stops during the faults, so that no later change repairs a missed one.
    for _ in 0..=context.rng.below(8) {
        sleep(context.rng.millis(0, 1000)).await;
        if context.stop.get() {
            return;
        }
        let value = context.next_value();
        let write = context.record_invocation(name, Invocation::Write(value));
        // The outcome stays unknown after any error.
        if send(context, &["CONFIG", "SET", name, &(OFFSET + value).to_string()]).await.is_some() {
            context.history.record_completion(&write, Completion::Ok);
        }
    }
}

pub async fn finish(context: &mut Context) {
    for name in DIRECTIVES {
        let read = context.record_invocation(name, Invocation::Read);
        let reply = loop {
            match send(context, &["CONFIG", "GET", name]).await {
                Some(reply) => break reply,
                None => sleep(Duration::from_millis(100)).await,
            }
        };
        let value = reply.as_slice().and_then(|pair| parse_number(&pair[1])?.checked_sub(OFFSET));
        context.history.record_completion(&read, Completion::Value(value));
    }
}

/// Returns the reply of a random gateway, unless it is an error.
async fn send(context: &mut Context, args: &[&str]) -> Option<Reply> {
    let nodes = context.nodes.all();
    let address =
        context.rng.choose(&nodes).replace(&format!(":{PORT}"), &format!(":{STANDALONE_PORT}"));
    query(&address, args, REQUEST_TIMEOUT).await.ok().filter(|reply| reply.as_error().is_none())
}
