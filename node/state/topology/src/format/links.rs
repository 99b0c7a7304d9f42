//! `CLUSTER LINKS`: the cluster bus connections.

use alloc::string::ToString;

use super::Field;
use crate::id::NodeId;

/// Which side opened a link.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Direction {
    /// Outbound: opened by the local node.
    To,
    /// Inbound: opened by the peer.
    From,
}

/// One cluster bus connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Link {
    pub direction: Direction,
    /// The peer.
    pub node: NodeId,
    /// When the link was opened, in Unix milliseconds.
    pub created_ms: u64,
    /// The capacity of the send buffer, in bytes.
    pub send_buffer_allocated: u64,
    /// The bytes queued in the send buffer.
    pub send_buffer_used: u64,
}

impl Link {
    /// Returns the fields of the map reply. As in Redis, `events` is `rw` if data is queued and `r`
    /// otherwise.
    pub fn fields(&self) -> [(&'static str, Field); 6] {
        let text = |value: &str| Field::Text(value.into());
        let direction = if self.direction == Direction::To { "to" } else { "from" };
        let events = if self.send_buffer_used == 0 { "r" } else { "rw" };
        [
            ("direction", text(direction)),
            ("node", Field::Text(self.node.to_string())),
            ("create-time", Field::Integer(self.created_ms)),
            ("events", text(events)),
            ("send-buffer-allocated", Field::Integer(self.send_buffer_allocated)),
            ("send-buffer-used", Field::Integer(self.send_buffer_used)),
        ]
    }
}
