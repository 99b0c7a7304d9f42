//! Message delivery checker: a connected subscriber sees no gap, no duplicate and no reordering in
//! the messages of a client that publishes one at a time through any node.
//!
//! A gap is detected when a later message arrives through the same node. The messages of a node that
//! has restarted are exempt. Order across nodes is required only of a message whose node reports
//! that it has not given up waiting for a peer.
//!
//! Source: FIFO and causal broadcast (Hadzilacos and Toueg, "A Modular Approach to Fault-Tolerant
//! Broadcasts and Related Problems", 1994).

use std::collections::{BTreeMap, BTreeSet};

/// A message as its publisher knows it. Its number is its index among all that were sent.
#[derive(Clone, Copy, Debug)]
pub struct Sent {
    pub node: usize,
    /// How often that node had started.
    pub start_count: u64,
    pub is_answered: bool,
    /// It must precede all later messages.
    pub is_ordered: bool,
}

/// The messages of one connection.
pub struct Subscription {
    /// The first message that was sent after the confirmation.
    first: usize,
    received: BTreeSet<usize>,
    /// For each node, the message before which there is no gap.
    checked: BTreeMap<usize, usize>,
}

impl Subscription {
    pub fn new(first: usize) -> Self {
        Subscription { first, received: BTreeSet::new(), checked: BTreeMap::new() }
    }

    /// Records message `number`, whose node has started `start_count` times by now.
    ///
    /// # Errors
    /// Returns a description of the violation.
    pub fn receive(
        &mut self,
        number: usize,
        sent: &[Sent],
        start_count: u64,
    ) -> Result<(), String> {
        let Sent { node, is_ordered, .. } = sent[number];
        if let Some(later) = self.received.last().filter(|last| is_ordered && **last > number) {
            return Err(format!("message {number} of node{node} followed {later}"));
        }
        if !self.received.insert(number) {
            return Err(format!("message {number} of node{node} arrived twice"));
        }
        let is_owed = |it: Sent| it.is_answered && (it.node, it.start_count) == (node, start_count);
        let start = self.checked.insert(node, number.max(self.first)).unwrap_or(self.first);
        match (start..number).find(|it| is_owed(sent[*it]) && !self.received.contains(it)) {
            Some(missed) => Err(format!("message {number} of node{node} arrived without {missed}")),
            None => Ok(()),
        }
    }
}
