//! Census workload: commands for whole databases, while colocation rules move their keys between
//! shards. `KEYS` must report each key once, and none may survive `FLUSHDB`. Scripts that share a
//! declared key must list each other's writes.

use quoris_resp::Reply;

use super::Context;
use crate::client::Outcome;

/// The prefix of all its keys.
pub(crate) const PREFIX: &str = "census:";
const KEY_COUNT: usize = 12;
/// No other workload uses it.
const FLUSHED_DB: &str = "8";

/// Runs until `context.stop` is set.
pub async fn run(context: &mut Context) {
    if context.uses_gateway {
        let (mut flusher, mut holder) = (context.fork(1), context.fork(2));
        tokio::join!(list(context), flush(&mut flusher), hold(&mut holder));
    }
}

fn new_keys(context: &mut Context) -> Vec<String> {
    let client = context.client;
    (0..KEY_COUNT).map(|_| format!("{PREFIX}{client}:{}", context.next_value())).collect()
}

fn set_all(keys: &[String]) -> Vec<&str> {
    ["MSET"].into_iter().chain(keys.iter().flat_map(|key| [key, "1"])).collect()
}

async fn list(context: &mut Context) {
    let (keys, mut client) = (new_keys(context), context.connect());
    let (pattern, mut is_stored) = (format!("{PREFIX}{}:*", context.client), false);
    while !context.stop.get() {
        let script = ["EVAL", "return redis.call('KEYS', ARGV[1])", "0", &pattern];
        let command = if context.rng.percent(40) { &script[..] } else { &["KEYS", &pattern] };
        if !is_stored {
            is_stored = matches!(client.request(&set_all(&keys)).await, Outcome::Reply(_));
        } else if let Outcome::Reply(Reply::Array(names)) = client.request(command).await {
            assert_eq!(names.len(), KEY_COUNT, "KEYS has missed or repeated a key: {names:?}");
        }
        context.think().await;
    }
}

/// Replaces the only key that matches a pattern, like a semaphore that is built on `KEYS`.
async fn hold(context: &mut Context) {
    const SCRIPT: &str = "local held = redis.call('KEYS', KEYS[1] .. ':*') \
                          for _, key in ipairs(held) do redis.call('DEL', key) end \
                          redis.call('SET', KEYS[1] .. ':' .. ARGV[1], 1) return #held";
    let (mut client, name) = (context.connect(), format!("{PREFIX}holder"));
    while !context.stop.get() {
        let token = format!("{}:{}", context.next_value(), context.client);
        let outcome = client.request(&["EVAL", SCRIPT, "1", &name, &token]).await;
        if let Outcome::Reply(Reply::Integer(count)) = outcome {
            assert!(count <= 1, "a script has missed the write of an earlier one");
        }
        context.think().await;
    }
}

async fn flush(context: &mut Context) {
    let mut client = context.connect();
    while !context.stop.get() {
        context.think().await;
        // Each flush restarts the export of a migration.
        if context.is_migrating() {
            continue;
        }
        // A new connection would flush database 0.
        let selected = client.request(&["SELECT", FLUSHED_DB]).await;
        if !matches!(selected, Outcome::Reply(_)) || !client.is_connected() {
            continue;
        }
        let keys = new_keys(context);
        let exists = ["EXISTS"].into_iter().chain(keys.iter().map(String::as_str)).collect();
        let replies = client.pipeline(&[set_all(&keys), vec!["FLUSHDB"], exists]).await;
        if let Some([Reply::Simple(_), Reply::Simple(_), Reply::Integer(count)]) =
            replies.as_deref()
        {
            assert_eq!(*count, 0, "keys have survived FLUSHDB");
        }
    }
}
