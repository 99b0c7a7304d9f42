//! A script that writes and then never ends, so that its leader must roll it back.

use std::rc::Rc;
use std::time::Duration;

use quoris_resp::Reply;

use super::Fault;
use crate::client::query;
use crate::harness::Harness;
use crate::profile::ClusterSpec;
use crate::random::Random;
use crate::workload::{pubsub, script};

/// Adds an element to only one list of the script workload, and publishes a message that the
/// subscribers reject.
const RUNAWAY: &str =
    "redis.call('RPUSH', KEYS[1], 0) redis.call('PUBLISH', ARGV[1], ARGV[2]) while true do end";
const REPLY_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug)]
struct RunawayScript;

pub fn run_away(_: &mut Random, _: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(RunawayScript)
}

impl Fault for RunawayScript {
    fn begin(&self, harness: &mut Harness) {
        let seeds = harness.nodes.seeds();
        harness.spawn_admin_task(async move |_| {
            let [list, ..] = script::keys(0);
            let args = ["EVAL", RUNAWAY, "1", &list, pubsub::CHANNEL, pubsub::ROLLED_BACK];
            for address in seeds.all() {
                match query(&address, &args, REPLY_TIMEOUT).await {
                    Ok(Reply::Error(text)) if text.ends_with("script-time-limit") => break,
                    Ok(Reply::Error(_)) | Err(_) => {}
                    Ok(reply) => panic!("an endless script has returned {reply:?}"),
                }
            }
        });
    }
}
