//! Deletion workload: each key is written once and deleted later. It must then stay absent, although
//! nothing overwrites a stale copy of it.

use std::collections::VecDeque;

use quoris_resp::Reply;

use super::Context;
use crate::client::Outcome;

/// The number of keys that each client keeps before it deletes the oldest.
const LIVE_KEYS: usize = 12;
/// The number of hash tags, and therefore of slots.
const TAGS: u64 = 16;

/// Runs until `context.stop` is set, and then reads the deleted keys.
pub async fn run(context: &mut Context) {
    let mut client = context.connect();
    let (mut live, mut deleted) = (VecDeque::new(), Vec::new());
    for sequence in 0.. {
        if context.stop.get() {
            break;
        }
        let key = format!("{{deletion:{}}}:{}", sequence % TAGS, context.unique_value(sequence));
        // A write with an unknown outcome may be applied after the deletion.
        if let Outcome::Reply(_) = client.request(&["SET", &key, "1", "EX", "3600"]).await {
            live.push_back((sequence % TAGS, key));
        }
        if live.len() > LIVE_KEYS
            && let Some((tag, key)) = live.pop_front()
            && let Outcome::Reply(_) = client.request(&["DEL", &key]).await
        {
            deleted.push((tag, key));
        }
        context.think().await;
    }
    deleted.sort();
    for keys in deleted.chunk_by(|a, b| a.0 == b.0) {
        let keys = keys.iter().map(|(_, key)| key.as_str());
        let request: Vec<&str> = ["EXISTS"].into_iter().chain(keys).collect();
        let count = loop {
            if let Outcome::Reply(count) = client.request(&request).await {
                break count;
            }
        };
        assert_eq!(count, Reply::Integer(0), "deleted keys exist in the slot of {}", request[1]);
    }
}
