//! The scope of a command on the standalone port, where the cluster appears as one server.
//!
//! There is no default, so a command cannot answer from the client's gateway by accident. The model
//! is Redis's `request_policy` and `response_policy` tips, which leave this work to clients. On the
//! cluster port, every command concerns the node that receives it.

use quoris_engine::Args;
pub use quoris_engine::spec::ShardMerge;
use quoris_engine::spec::{DataScope, Spec};
use quoris_resp::Reply;
use quoris_topology::ShardId;

/// Where a command of a standalone client runs.
#[derive(Clone, Copy, Debug)]
pub enum Scope {
    /// On the gateway, because it concerns the connection or has the same reply on every node.
    Connection,
    /// On the leader of the one shard that holds its keys.
    Keys,
    /// On the leader of any shard, because all have the same reply.
    AnyShard,
    /// On the leaders, in such a way that every slot is covered once, even during a migration.
    AllSlots(ShardMerge),
    /// On every leader, including those without slots.
    AllShards(ShardMerge),
    /// On every node, because each has its own clients, logs and statistics.
    AllNodes(Merge),
    /// On the gateway, whose handler involves the other nodes in its own way.
    Special,
    /// On the gateway, which changes state that is replicated to all nodes.
    ClusterSetting,
    /// On the gateway, because it deliberately concerns that process or its files.
    Process,
    /// Nowhere. The client gets the error of a Redis server without cluster support.
    Refused,
}

/// How the replies of several nodes become one.
#[derive(Clone, Copy, Debug)]
pub struct Merge {
    /// Receives at least one reply, and no errors. Those of leaders come first.
    pub combine: fn(&Args<'_>, Vec<NodeReply>) -> Reply,
    pub required: Required,
}

/// The nodes without whose reply a command fails. A node that is not running is never required.
#[derive(Clone, Copy, Debug)]
pub enum Required {
    All,
    /// All, and the others run the command even if it fails on the gateway.
    Each,
    /// All, unless the function finds that one reply is conclusive.
    AllUntil(fn(&Args<'_>, &Reply) -> bool),
    /// For reports on which applications depend during an outage.
    None,
}

/// One node's reply, in RESP3.
#[derive(Clone, Debug)]
pub struct NodeReply {
    /// The node's cluster port, as `host:port`.
    pub address: String,
    pub shard: ShardId,
    pub reply: Reply,
}

impl Scope {
    /// Returns the scope of a command that the engine declares.
    pub fn of_data_command(spec: &Spec) -> Scope {
        match spec.scope {
            None if spec.key_specs[0].is_some() => Scope::Keys,
            Some(DataScope::TwoDatabases) => Scope::Keys,
            Some(DataScope::Database(merge)) => Scope::AllSlots(merge),
            Some(DataScope::AllDatabases) => Scope::AllSlots(ShardMerge::AllSucceeded),
            Some(DataScope::AllShards(merge)) => Scope::AllShards(merge),
            Some(DataScope::AnyShard) => Scope::AnyShard,
            Some(DataScope::Libraries) => Scope::ClusterSetting,
            // The node has no handler for it, or it is internal.
            Some(DataScope::Node) | None => Scope::Refused,
        }
    }
}
