//! Gray failure checkers for one shard: a leader that cannot do its job is replaced, and a fault that
//! all nodes share moves neither leadership nor clients.
//!
//! Source: Huang et al., "Gray Failure: The Achilles' Heel of Cloud-Scale Systems", 2017.

use std::collections::BTreeSet;

use crate::nodes::Nodes;

/// The nodes that serve as leaders and as gateways.
#[derive(Debug, Default)]
pub struct Roles {
    leaders: BTreeSet<usize>,
    gateways: BTreeSet<usize>,
}

impl Roles {
    pub fn of(nodes: &Nodes) -> Roles {
        let mut roles = Roles::default();
        for (index, node) in nodes.members() {
            if node.gateway.service.accepts_writes() {
                roles.leaders.insert(index);
            }
            if node.gateway.cluster.gateways.local().is_some_and(|it| it.ready_since_ms.is_some()) {
                roles.gateways.insert(index);
            }
        }
        roles
    }

    /// Fails unless `node` has no role and another node leads.
    pub fn check_replaced(&self, node: usize) -> Result<(), String> {
        if self.leaders.is_empty() || self.leaders.contains(&node) || self.gateways.contains(&node)
        {
            return Err(format!("node{node} was not replaced in time: {self:?}"));
        }
        Ok(())
    }

    /// Fails if a node has lost a role that it had `before`.
    pub fn check_kept(&self, before: &Roles) -> Result<(), String> {
        if !before.leaders.is_subset(&self.leaders) || !before.gateways.is_subset(&self.gateways) {
            return Err(format!("a fault of all nodes changed {before:?} to {self:?}"));
        }
        Ok(())
    }
}
