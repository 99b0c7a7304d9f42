//! Cache workload: large values with a long TTL. A value may be evicted at any time, but must then
//! stay absent, and is never returned in part.

use quoris_resp::Reply;

use super::{Context, now_ms};
use crate::history::{Completion, Invocation};

/// The number of keys that are written at any time.
const KEYS: u64 = 8;
/// Clients write new keys this often, and read those of the last `GENERATIONS_READ` periods.
const GENERATION_MS: u64 = 500;
const GENERATIONS_READ: u64 = 6;

/// Runs until `context.stop` is set.
pub async fn run(context: &mut Context) {
    let mut client = context.connect();
    while !context.stop.get() {
        let is_write = context.rng.percent(50);
        let age = if is_write { 0 } else { context.rng.below(GENERATIONS_READ) };
        let generation = (now_ms() / GENERATION_MS).saturating_sub(age);
        let key = format!("cache:{generation}:{}", context.rng.below(KEYS));
        if is_write {
            let value = context.next_value();
            let operation = context.record_invocation(&key, Invocation::WriteExpiring(value));
            let outcome = client.request(&["SET", &key, &encode(value), "EX", "3600"]).await;
            context.record_outcome(&operation, outcome, |_| Completion::Ok);
        } else {
            let operation = context.record_invocation(&key, Invocation::Read);
            let outcome = client.request(&["GET", &key]).await;
            context.record_outcome(&operation, outcome, decode);
        }
        context.think().await;
    }
}

/// Repeats `value` to a length of up to about 16 KiB.
fn encode(value: u64) -> String {
    format!("{value} ").repeat(1 << (value % 12))
}

fn decode(reply: &Reply) -> Completion {
    Completion::Value(reply.as_str().map(|text| {
        let value = text.split(' ').next().and_then(|number| number.parse().ok());
        value.filter(|value| encode(*value) == text).expect("a cached value is intact")
    }))
}
