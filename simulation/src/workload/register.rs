//! Register workload: `GET` and `SET` on a few shared keys.

use quoris_resp::Reply;

use super::{Context, parse_number};
use crate::history::{Completion, Invocation};

/// The number of shared registers. It is small, so that clients contend.
const REGISTERS: u64 = 6;

/// Runs until `context.stop` is set.
pub async fn run(context: &mut Context) {
    let mut client = context.connect();
    while !context.stop.get() {
        // Rotating the registers keeps each history short enough to search.
        let key = format!("register:{}:{}", context.sequence / 12, context.rng.below(REGISTERS));
        let value = context.next_value();
        if context.rng.percent(50) {
            let operation = context.record_invocation(&key, Invocation::Write(value));
            let outcome =
                client.request(&context.maybe_in_script(&["SET", &key, &value.to_string()])).await;
            context.record_outcome(&operation, outcome, |_| Completion::Ok);
        } else {
            let operation = context.record_invocation(&key, Invocation::Read);
            let outcome = client.request(&context.maybe_in_script(&["GET", &key])).await;
            context.record_outcome(&operation, outcome, parse_value);
        }
        context.think().await;
    }
}

pub(super) fn parse_value(reply: &Reply) -> Completion {
    match reply {
        Reply::Null => Completion::Value(None),
        reply => Completion::Value(Some(parse_number(reply).expect("only numbers are written"))),
    }
}
