//! `CLUSTER NODES` and `CLUSTER REPLICAS`, which share this line format:
//!
//! ```text
//! <id> <host>:<port>@<bus port>[,<hostname>] <flags> <master id or ->
//!      <ping-sent> <pong-received> <config epoch> connected|disconnected
//!      <slots> <slots> …
//! ```

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt::{self, Write};

use derive_more::Display;
use quoris_types::SlotRange;

use super::{Liveness, View};
use crate::id::{NodeId, ShardId};
use crate::node::Node;

/// An error from `CLUSTER REPLICAS`. Displays as the text after `ERR `.
#[derive(Debug, Clone, PartialEq, Eq, Display)]
pub enum ReplicasError {
    /// The argument is not the ID of a known node.
    #[display("Unknown node {_0}")]
    Unknown(String),
    /// The node is a replica itself.
    #[display("The specified node is not a master")]
    Replica,
}

impl core::error::Error for ReplicasError {}

impl View<'_> {
    /// Formats the reply to `CLUSTER NODES`: one `\n`-terminated line per node.
    pub fn nodes(&self) -> String {
        let mut slots: BTreeMap<ShardId, Vec<SlotRange>> = BTreeMap::new();
        for (range, shard) in self.topology.slot_ranges() {
            slots.entry(shard.id).or_default().push(range);
        }
        let mut text = String::new();
        for node in self.topology.nodes().filter(|node| self.is_listed(node)) {
            let owned = if self.is_master(node) { slots.get(&node.shard) } else { None };
            self.write_line(&mut text, node, owned.map_or(&[], Vec::as_slice));
            text.push('\n');
        }
        text
    }

    /// Formats the lines of `CLUSTER REPLICAS <argument>`, without line terminators.
    ///
    /// # Errors
    /// Returns an error if the argument is not the ID of a master.
    pub fn replicas(&self, argument: &str) -> Result<Vec<String>, ReplicasError> {
        let id: Option<NodeId> = argument.parse().ok();
        let node = id
            .and_then(|id| self.topology.node(id))
            .ok_or_else(|| ReplicasError::Unknown(argument.into()))?;
        let shard = self.topology.shard(node.shard).filter(|_| self.is_master(node));
        let shard = shard.ok_or(ReplicasError::Replica)?;
        let lines = self.replicas_of(shard).map(|replica| {
            let mut line = String::new();
            self.write_line(&mut line, replica, &[]);
            line
        });
        Ok(lines.collect())
    }

    fn write_line(&self, text: &mut String, node: &Node, slots: &[SlotRange]) {
        let result = self.try_write_line(text, node, slots);
        result.expect("writing to a String cannot fail");
    }

    fn try_write_line(&self, text: &mut String, node: &Node, slots: &[SlotRange]) -> fmt::Result {
        let health = self.health_of(node);
        let port = node.client_port(self.tls);
        write!(text, "{} {}:{port}@{}", node.id, node.host, node.bus_port)?;
        if let Some(hostname) = node.announced_hostname() {
            write!(text, ",{hostname}")?;
        }
        text.push(' ');
        self.push_flags(text, node, health.liveness);
        let shard = self.topology.shard(node.shard);
        match shard.and_then(|shard| self.master_of(shard)).filter(|master| master.id != node.id) {
            Some(master) => write!(text, " {}", master.id)?,
            None => text.push_str(" -"),
        }
        let epoch = shard.map(|shard| shard.config_epoch).unwrap_or_default();
        let is_connected = node.id == self.myself || health.is_connected;
        let link = if is_connected { "connected" } else { "disconnected" };
        write!(text, " {} {} {epoch} {link}", health.ping_sent_ms, health.pong_received_ms)?;
        slots.iter().try_for_each(|range| write!(text, " {range}"))
    }

    fn push_flags(&self, text: &mut String, node: &Node, liveness: Liveness) {
        if node.id == self.myself {
            text.push_str("myself,");
        }
        text.push_str(if self.is_master(node) { "master" } else { "slave" });
        text.push_str(match liveness {
            Liveness::Alive => "",
            Liveness::Suspected => ",fail?",
            Liveness::Failed => ",fail",
        });
        if node.host.is_empty() && node.id != self.myself {
            text.push_str(",noaddr");
        }
    }
}
