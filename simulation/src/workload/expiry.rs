//! Registers whose values expire while other clients read them and extend their lifetime.

use std::time::Duration;

use quoris_resp::Reply;

use super::across_shards::{UNRELATED_KEYS, run_with_expiry};
use super::register::parse_value;
use super::{Context, now_ms};
use crate::client::Outcome;
use crate::history::{Completion, Invocation};

/// All clients move to a new register this often, which keeps each history short enough to search.
const GENERATION_MS: u64 = 400;
/// A writer times out early, so that it finds a new leader while the old one may still have
/// readers.
const WRITE_TIMEOUT: Duration = Duration::from_millis(150);

/// Writes on one connection and reads on another until `context.stop` is set.
pub async fn run(context: &mut Context) {
    let (mut reader, mut other) = (context.fork(1), context.fork(2));
    let across_shards = async {
        if other.spans_shards {
            run_with_expiry(&mut other).await;
        }
    };
    tokio::join!(write(context), read(&mut reader), across_shards);
}

fn last_of(outcome: Outcome) -> Outcome {
    match outcome {
        Outcome::Reply(Reply::Array(mut replies)) => {
            Outcome::Reply(replies.pop().expect("there are several"))
        }
        other => other,
    }
}

fn current_key() -> String {
    format!("expiring:{}", now_ms() / GENERATION_MS)
}

async fn write(context: &mut Context) {
    let mut client = context.connect();
    while !context.stop.get() {
        let (key, value) = (current_key(), context.next_value());
        // The TTL is close to the commit latency, so that keys expire while entries replicate.
        let (text, ttl_ms) = (value.to_string(), (5 + context.rng.below(40)).to_string());
        let (invocation, args) = match context.rng.below(5) {
            0 => (Invocation::Write(value), vec!["SET", &key, &text]),
            1 | 2 => (Invocation::WriteExpiring(value), vec!["SET", &key, &text, "PX", &ttl_ms]),
            _ => (Invocation::Expire, vec!["PEXPIRE", &key, &ttl_ms]),
        };
        let args = context.maybe_in_script(&args);
        let operation = context.record_invocation(&key, invocation);
        let outcome = if context.spans_shards && context.rng.percent(60) {
            last_of(
                client
                    .transaction(&[
                        &["MSET", UNRELATED_KEYS[0], "1", UNRELATED_KEYS[1], "1"],
                        &args,
                    ])
                    .await,
            )
        } else {
            client.request_with_timeout(&args, WRITE_TIMEOUT).await
        };
        context.record_outcome(&operation, outcome, |reply| match reply {
            Reply::Integer(found) => Completion::Found(*found == 1),
            _ => Completion::Ok,
        });
        context.think().await;
    }
}

async fn read(context: &mut Context) {
    let mut client = context.connect();
    while !context.stop.get() {
        let key = current_key();
        let operation = context.record_invocation(&key, Invocation::Read);
        let outcome = if context.spans_shards && context.rng.percent(40) {
            last_of(client.request(&["MGET", UNRELATED_KEYS[0], UNRELATED_KEYS[1], &key]).await)
        } else {
            client.request(&context.maybe_in_script(&["GET", &key])).await
        };
        context.record_outcome(&operation, outcome, parse_value);
        context.think().await;
    }
}
