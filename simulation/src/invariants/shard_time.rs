//! Shard time checker: a brief error that all clocks share does not move shard time ahead.
//!
//! Source: the stepout threshold of NTP (RFC 5905, section 11.3), which ignores a large offset until
//! it has persisted.

use std::time::Duration;

use quoris_shard::testing;

use crate::faults::clocks::JUMP_MAX_MS;
use crate::machine::START_TIME_MS;
use crate::nodes::Nodes;

/// Nodes that start with a wrong clock follow it, and their boot clocks drift.
const AHEAD_MAX_MS: u64 = 2 * JUMP_MAX_MS;

/// # Errors
/// Returns an error with a node whose last applied entry is too far ahead of simulated time.
pub fn check(nodes: &Nodes, elapsed: Duration) -> Result<(), String> {
    let now_ms = START_TIME_MS + elapsed.as_millis() as u64;
    for (node_index, node) in nodes.members() {
        let Ok(engine) = testing::engine(&node.shard).unchecked().try_borrow() else { continue };
        let ahead_ms = engine.last_stamp().now_ms.saturating_sub(now_ms);
        if ahead_ms > AHEAD_MAX_MS {
            return Err(format!("the shard time of node{node_index} is {ahead_ms} ms ahead"));
        }
    }
    Ok(())
}
