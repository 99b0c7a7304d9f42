//! Convergence checker: after the faults, the cluster's settings are in effect on every member.
//!
//! Source: eventual consistency (Vogels, "Eventually Consistent", CACM 2009).

use quoris_shard::testing;

use crate::nodes::Nodes;

/// Whether all members store the same settings, and have them in their configurations and engines.
pub fn holds(nodes: &Nodes) -> bool {
    let Some(topology) = nodes.topology() else { return false };
    nodes.members().all(|(_, node)| {
        let Ok(engine) = testing::engine(&node.shard).unchecked().try_borrow() else {
            return false;
        };
        node.shard.cluster().view.topology().settings() == topology.settings()
            && topology.settings().iter().all(|(name, setting)| {
                node.gateway.config.borrow().format_value(name).as_ref() == Some(&setting.value)
                    && engine.settings().get(name).is_none_or(|value| value == setting.value)
            })
    })
}
