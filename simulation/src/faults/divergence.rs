//! A replica whose state changes outside the log, as after a bug or a memory error. The shard must
//! detect and repair that by itself.

use std::rc::Rc;

use quoris_engine::Interests;
use quoris_resp::encode_command;
use quoris_shard::testing;

use super::{Fault, event, pick_index};
use crate::profile::ClusterSpec;
use crate::random::Random;

/// It is always the same key, so that a majority of three replicas agrees. A shard keeps it if
/// that majority has it, even in a slot of another shard.
pub const INJECTED_KEY: &str = "corrupted";

/// Adds [`INJECTED_KEY`] on one node.
pub fn corrupt_state(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let victim = pick_index(rng, spec.node_count());
    event(format!("CorruptState({victim:?})"), move |harness| {
        let Some(node) = harness.nodes.machine(victim).running_server() else { return };
        let Ok(mut engine) = testing::engine(&node.shard).try_borrow_mut() else { return };
        let (mut payload, stamp) = (Vec::new(), engine.last_stamp());
        encode_command(&mut payload, ["SET", INJECTED_KEY, "1"].map(str::as_bytes).into_iter());
        let mut entry = engine.begin_entry(stamp, Interests::default());
        entry.run_payload(&payload).expect("SET is a known command");
        entry.finish();
        harness.has_corrupted_state = true;
        // This applies to every leader, including those that restart later.
        for node in 0..harness.nodes.machines().len() {
            harness.nodes.machine(node).settings.borrow_mut().set("verify-period", 1);
            harness.send_to(node, &["CONFIG", "SET", "verify-period", "1"]);
        }
    })
}
