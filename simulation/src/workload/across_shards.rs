//! Requests whose correctness depends on two shards together. Each client has its own keys, and
//! checks its own replies.

use std::collections::BTreeMap;
use std::time::Duration;

use quoris_resp::Reply;
use tokio::time::sleep;

use super::{Context, parse_number};
use crate::client::Outcome;

/// Keys in the first and the last third of the slots.
pub(super) const UNRELATED_KEYS: [&str; 2] = ["{b}unrelated", "{a}unrelated"];

/// Returns keys on two shards. Their order depends on the client, because that of locks is fixed.
fn keys(context: &Context, name: &str) -> [String; 2] {
    let tags = if context.client.is_multiple_of(2) { ["{a}", "{b}"] } else { ["{b}", "{a}"] };
    tags.map(|tag| format!("{tag}{name}:{}", context.client))
}

/// Checks transactions on keys that expire under their locks, until `context.stop` is set.
pub(super) async fn run_with_expiry(context: &mut Context) {
    let (mut reader, mut mover) = (context.fork(1), context.fork(2));
    let (removals, reads, ()) =
        tokio::join!(remove_and_mark(context), read_both(&mut reader), move_expiring(&mut mover));
    for (value, marker) in reads {
        assert!(
            removals.get(&value).is_none_or(|first_marker| marker < *first_marker),
            "value {value} was read together with marker {marker}, which follows its removal"
        );
    }
}

/// Stores values that expire or are deleted, and rising markers on another shard. Returns for each
/// value the first marker whose write follows its removal.
async fn remove_and_mark(context: &mut Context) -> BTreeMap<u64, u64> {
    let ([key, marker_key], mut client) = (keys(context, "marked"), context.connect());
    let mut removals = BTreeMap::new();
    while !context.stop.get() {
        context.think().await;
        let (value, ttl_ms) = (context.next_value(), context.rng.below(100) + 5);
        let set = ["SET", &key, &value.to_string(), "PX", &ttl_ms.to_string()];
        let mut is_stored = matches!(client.request(&set).await, Outcome::Reply(_));
        while is_stored && !context.stop.get() {
            let marker = context.next_value();
            let mark = ["SET", &marker_key, &marker.to_string()];
            if context.rng.percent(15) {
                is_stored = !matches!(client.request(&["DEL", &key]).await, Outcome::Reply(_));
                client.request(&mark).await;
            } else if let Some([read, _]) = pair(client.transaction(&[&["GET", &key], &mark]).await)
            {
                is_stored = read != Reply::Null;
            }
            removals.extend((!is_stored).then_some((value, marker)));
        }
    }
    removals
}

/// Returns the values and markers that it has read together.
async fn read_both(context: &mut Context) -> Vec<(u64, u64)> {
    let ([key, marker_key], mut client) = (keys(context, "marked"), context.connect());
    // A gateway orders its own transactions without locks.
    client.switch_to_next_node();
    let mut reads = Vec::new();
    while !context.stop.get() {
        if let Some([value, marker]) = pair(client.request(&["MGET", &key, &marker_key]).await) {
            reads.extend(parse_number(&value).zip(parse_number(&marker)));
        }
        context.think().await;
    }
    reads
}

/// The source must not expire between its inspection and its pop.
async fn move_expiring(context: &mut Context) {
    let ([source, target], mut client) = (keys(context, "moved"), context.connect());
    while !context.stop.get() {
        let ttl_ms = (context.rng.below(40) + 5).to_string();
        client.transaction(&[&["RPUSH", &source, "x"], &["PEXPIRE", &source, &ttl_ms]]).await;
        let commands: [&[&str]; 2] = [&["RPOPLPUSH", &source, &target], &["LPOP", &target]];
        if let Some([moved, arrived]) = pair(client.transaction(&commands).await) {
            assert_eq!(moved, arrived, "only one half of a move was executed");
        }
        context.think().await;
    }
}

/// Returns once a push has woken a client that is blocked on two shards without a timeout.
pub(super) async fn wait_for_wakeup(context: &Context) {
    for attempt in 0.. {
        let [first, second] = keys(context, &format!("wakeup:{attempt}"));
        let (mut consumer, mut producer) = (context.connect(), context.connect());
        let pop = ["BLPOP", &first, &second, "0"];
        let push = async {
            sleep(Duration::from_millis(200)).await;
            producer.request(&["RPUSH", &second, "x"]).await
        };
        if let (Outcome::Reply(_), _) = tokio::join!(consumer.request(&pop), push) {
            return;
        }
    }
}

fn pair(outcome: Outcome) -> Option<[Reply; 2]> {
    let Outcome::Reply(Reply::Array(replies)) = outcome else { return None };
    Some(replies.try_into().expect("there are two replies"))
}
