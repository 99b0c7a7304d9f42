//! Recent node removals and replacements. They let a rerun of an interrupted membership command
//! distinguish an already removed node from a mistyped name.

use serde::{Deserialize, Serialize};

use crate::id::NodeId;
use crate::node::Node;
use crate::topology::Topology;

/// How many departures are remembered.
pub const DEPARTURES_MAX: usize = 256;

/// A node that has been removed, or is being replaced.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Departure {
    /// The node as it was last recorded.
    pub node: Node,
    /// The index of its shard in [`Topology::shards`] at that time.
    pub shard_position: usize,
    /// The node that replaces it, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub successor: Option<NodeId>,
}

impl Topology {
    /// The last [`DEPARTURES_MAX`] departures, oldest first; at most one per node.
    pub fn departures(&self) -> &[Departure] {
        &self.departures
    }

    /// Makes `departure` the newest one. It inherits the successor of an earlier record.
    pub(crate) fn record_departure(&mut self, mut departure: Departure) {
        if let Some(index) =
            self.departures.iter().position(|entry| entry.node.id == departure.node.id)
        {
            departure.successor = departure.successor.or(self.departures.remove(index).successor);
        }
        self.departures.push(departure);
        if self.departures.len() > DEPARTURES_MAX {
            self.departures.remove(0);
        }
    }
}
