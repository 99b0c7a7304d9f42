//! A script that writes and then never ends, so that its leader must roll it back.

use std::rc::Rc;
use std::time::Duration;

use quoris_resp::Reply;
use quoris_shard_api::error::SCRIPT_TIME_LIMIT;

use super::{Fault, describe, event, restarts};
use crate::client::query;
use crate::profile::ClusterSpec;
use crate::random::Random;
use crate::workload::search::Kind;
use crate::workload::{feed, pubsub, script};

/// Adds an element to only one list of the script workload, publishes a message that the subscribers
/// reject, and stores a document that no search may find and a key that no feed may record. A flush
/// cannot be undone in memory, and makes the leader reload its data.
const RUNAWAY: &str = "redis.call('RPUSH', KEYS[1], 0) redis.call('PUBLISH', ARGV[1], ARGV[2]) \
    redis.call('HSET', KEYS[2], 'number', 0, 'tag', 'c0', 'text', 'c0') redis.call('SET', KEYS[3], 0) \
    if ARGV[3] == 'flush' then redis.pcall('FLUSHDB') end while true do end";
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

pub fn run_away(random: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    // Without persistence, a script that has written ends only if another node can take over.
    let needs_redundancy = spec.is_in_memory;
    let flushes = random.percent(50);
    event(describe!(RunawayScript, needs_redundancy, flushes), move |harness| {
        if needs_redundancy && !restarts::is_redundant(harness) {
            return;
        }
        let seeds = harness.nodes.seeds();
        let mode = if flushes { "flush" } else { "" };
        harness.spawn_admin_task(async move |_| {
            let [list, ..] = script::keys(0);
            let document = Kind::Hash.prefix() + &list;
            let undone = format!("{}{list}", feed::UNDONE);
            let (channel, message) = (pubsub::CHANNEL, pubsub::ROLLED_BACK);
            let args = ["EVAL", RUNAWAY, "3", &list, &document, &undone, channel, message, mode];
            for address in seeds.all() {
                match query(&address, &args, REPLY_TIMEOUT).await {
                    Ok(Reply::Error(text)) if text == SCRIPT_TIME_LIMIT.as_str() => break,
                    Ok(Reply::Error(_)) | Err(_) => {}
                    Ok(reply) => panic!("an endless script has returned {reply:?}"),
                }
            }
        });
    })
}
