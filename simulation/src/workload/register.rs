//! Register workload: `GET` and `SET` on a few shared keys.

use quoris_resp::Reply;

use super::{Context, number, told};
use crate::history::{Ask, Told};

/// The number of shared registers. It is small, so that clients contend.
const REGISTERS: u64 = 6;

/// Runs until `context.stop` is set.
pub async fn run(context: &mut Context) {
    let mut client = context.connect();
    let mut sequence = 0;
    while !context.stop.get() {
        // Rotating the registers keeps each history short enough to search.
        let key = format!("register:{}:{}", sequence / 12, context.random.below(REGISTERS));
        sequence += 1;
        if context.random.percent(50) {
            let value = context.value(sequence);
            let pending = context.call(&key, Ask::Write(value));
            let answer = client.request(&["SET", &key, &value.to_string()]).await;
            context.history.returned(&pending, told(answer, |_| Told::Ok));
        } else {
            let pending = context.call(&key, Ask::Read);
            let answer = client.request(&["GET", &key]).await;
            context.history.returned(&pending, told(answer, value));
        }
        context.pause().await;
    }
}

pub(super) fn value(reply: &Reply) -> Told {
    match reply {
        Reply::Null => Told::Value(None),
        reply => Told::Value(Some(number(reply).expect("only numbers are written"))),
    }
}
