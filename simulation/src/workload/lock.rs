//! Lock workload: acquires with `SET NX PX` and a unique token, and releases by deleting the key if
//! it still holds that token. The holder obtains a fencing token with `INCR`.

use quoris_resp::Reply;

use super::{Context, completion_of, now_ms};
use crate::client::{Client, Outcome};
use crate::history::{Completion, Invocation};

const LOCKS: u64 = 2;
/// The TTL of a lock, in milliseconds.
const TTL_MS: u64 = 400;

/// Runs until `context.stop` is set.
pub async fn run(context: &mut Context) {
    let mut client = context.connect();
    while !context.stop.get() {
        let lock = format!("lock:{}", context.rng.below(LOCKS));
        let token = context.next_value();
        if acquire(context, &mut client, &lock, token).await {
            next_fencing_token(context, &mut client, &lock).await;
            // Sometimes work for longer than the TTL.
            let hold_time = context.rng.millis(0, TTL_MS * 5 / 4);
            tokio::time::sleep(hold_time).await;
            release(context, &mut client, &lock, token).await;
        }
        context.think().await;
    }
}

async fn acquire(context: &mut Context, client: &mut Client, lock: &str, token: u64) -> bool {
    let until_ms = now_ms() + TTL_MS;
    let operation = context.record_invocation(lock, Invocation::Acquire { token, until_ms });
    let (text, ttl) = (token.to_string(), TTL_MS.to_string());
    let outcome = client.request(&["SET", lock, &text, "NX", "PX", &ttl]).await;
    let to_completion = |reply: &Reply| match reply {
        Reply::Null => Completion::Refused,
        _ => Completion::Acquired { from_ms: now_ms() },
    };
    let completion = completion_of(outcome, to_completion);
    let is_held = matches!(completion, Completion::Acquired { .. });
    context.history.record_completion(&operation, completion);
    is_held
}

async fn next_fencing_token(context: &mut Context, client: &mut Client, lock: &str) {
    let counter_key = format!("{lock}:fence");
    let operation = context.record_invocation(&counter_key, Invocation::NextFencingToken);
    let outcome = client.request(&["INCR", &counter_key]).await;
    context.record_outcome(&operation, outcome, |reply| {
        Completion::FencingToken(reply.as_integer().expect("INCR returns an integer") as u64)
    });
}

/// Releases the lock. The client stops relying on it regardless of the outcome.
async fn release(context: &mut Context, client: &mut Client, lock: &str, token: u64) {
    let operation = context.record_invocation(lock, Invocation::Release { token, at_ms: now_ms() });
    let text = token.to_string();
    let outcome = if context.rng.percent(50) {
        release_optimistically(client, lock, &text).await
    } else {
        client.request(&["DELEX", lock, "IFEQ", &text]).await
    };
    context.record_outcome(&operation, outcome, |_| Completion::Ok);
}

async fn release_optimistically(client: &mut Client, lock: &str, token: &str) -> Outcome {
    let Some(values) = client.watch(&[lock]).await else { return Outcome::Refused };
    if values[0].as_str() == Some(token) {
        client.exec(&[&["DEL", lock]]).await
    } else {
        client.request(&["UNWATCH"]).await
    }
}
