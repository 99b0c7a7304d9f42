//! Node identity, and addresses that carry the identity expected behind them.
//!
//! An address does not identify a node: after a crash or a rescheduled pod, another node, possibly
//! of another cluster with the same password, can answer there. Clients therefore connect to an
//! [`Endpoint`], never to a bare [`Address`], and call [`Endpoint::verify`] before the first
//! command.

use std::{
    cmp::Ordering,
    ops::Deref,
    str::FromStr,
    sync::{Arc, OnceLock},
};

use derive_more::Display;
use serde::{Serialize, Serializer};

use crate::{
    address::{Address, InvalidAddress},
    naming::short_id,
    status::Fields,
};

/// The IDs that a server reports for itself, 40 hex digits each.
///
/// Redis and Valkey have no cluster or shard ID, and a server with cluster mode disabled reports no
/// node ID. Those fields are empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// `quoris_cluster_id` of `INFO cluster`.
    pub cluster: String,
    /// `quoris_shard_id` of `INFO cluster`.
    pub shard: String,
    /// The reply to `CLUSTER MYID`.
    pub node: String,
}

impl Identity {
    /// Combines the fields of `INFO cluster` with the reply to `CLUSTER MYID`.
    pub fn new(info: &Fields, node: String) -> Self {
        let field = |name| info.get(name).cloned().unwrap_or_default();
        Self { cluster: field("quoris_cluster_id"), shard: field("quoris_shard_id"), node }
    }
}

/// An address and the identity that the server behind it must have.
///
/// Endpoints compare and print as their addresses.
#[derive(Clone, Debug, Display)]
#[display("{address}")]
pub struct Endpoint {
    address: Address,
    expected: ExpectedIdentity,
}

#[derive(Clone, Debug)]
enum ExpectedIdentity {
    /// Any node of the cluster that answered first. Clones share the cluster ID.
    Cluster(Arc<OnceLock<String>>),
    /// Exactly this cluster, shard and node.
    Member(Identity),
    /// This node ID, in any cluster.
    Node(String),
}

/// The server at an endpoint is not the expected one.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct WrongNode(String);

impl Endpoint {
    /// An address chosen by the user. The first connection decides which cluster is meant; later
    /// ones may reach any node of that cluster, as they do through a load balancer.
    ///
    /// Never use this for an address that a node reported: see [`crate::view::Member::endpoint`].
    pub fn seed(address: Address) -> Self {
        Self { address, expected: ExpectedIdentity::Cluster(Arc::default()) }
    }

    /// An address at which exactly this node must answer.
    pub fn member(address: Address, identity: Identity) -> Self {
        Self { address, expected: ExpectedIdentity::Member(identity) }
    }

    /// The address of a node that is joining a cluster, which changes its cluster and shard ID.
    pub fn joining(address: Address, node: String) -> Self {
        Self { address, expected: ExpectedIdentity::Node(node) }
    }

    /// For a seed: the ID of the cluster that answered first, if any has.
    pub fn seed_cluster(&self) -> Option<&str> {
        match &self.expected {
            ExpectedIdentity::Cluster(first) => first.get().map(String::as_str),
            ExpectedIdentity::Member(_) | ExpectedIdentity::Node(_) => None,
        }
    }

    /// The ID of the node that must answer, unless any node of a cluster may.
    pub fn node_id(&self) -> Option<&str> {
        match &self.expected {
            ExpectedIdentity::Cluster(_) => None,
            ExpectedIdentity::Member(Identity { node, .. }) | ExpectedIdentity::Node(node) => {
                Some(node)
            }
        }
    }

    /// Where to connect.
    pub fn address(&self) -> &Address {
        &self.address
    }

    /// Checks the identity that the server at this address reported.
    ///
    /// # Errors
    /// Names the first of cluster, node and shard ID that differs.
    pub fn verify(&self, actual: &Identity) -> Result<(), WrongNode> {
        let compare = |kind: &str, expected: &str, actual: &str| {
            if expected == actual {
                return Ok(());
            }
            let [expected, actual] =
                [expected, actual].map(|id| if id.is_empty() { "none" } else { short_id(id) });
            Err(WrongNode(format!(
                "the server at {} has {kind} ID {actual}, expected {expected}",
                self.address
            )))
        };
        match &self.expected {
            ExpectedIdentity::Cluster(first) => {
                compare("cluster", first.get_or_init(|| actual.cluster.clone()), &actual.cluster)
            }
            ExpectedIdentity::Node(node) => compare("node", node, &actual.node),
            ExpectedIdentity::Member(expected) => {
                compare("cluster", &expected.cluster, &actual.cluster)?;
                compare("node", &expected.node, &actual.node)?;
                // Valkey lists shard IDs in `CLUSTER SHARDS`, but not in `INFO`.
                if expected.cluster.is_empty() {
                    return Ok(());
                }
                compare("shard", &expected.shard, &actual.shard)
            }
        }
    }
}

impl Deref for Endpoint {
    type Target = Address;

    fn deref(&self) -> &Address {
        &self.address
    }
}

/// Parses a command-line argument as a [seed](Endpoint::seed).
impl FromStr for Endpoint {
    type Err = InvalidAddress;

    fn from_str(text: &str) -> Result<Self, InvalidAddress> {
        text.parse().map(Self::seed)
    }
}

impl Serialize for Endpoint {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        self.address.serialize(serializer)
    }
}

impl PartialEq for Endpoint {
    fn eq(&self, other: &Self) -> bool {
        self.address == other.address
    }
}

impl Eq for Endpoint {}

impl PartialOrd for Endpoint {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Endpoint {
    fn cmp(&self, other: &Self) -> Ordering {
        self.address.cmp(&other.address)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn identity(cluster: &str, shard: &str, node: &str) -> Identity {
        Identity { cluster: cluster.into(), shard: shard.into(), node: node.into() }
    }

    #[test]
    fn a_member_must_match_in_all_three_ids() {
        let member = Endpoint::member(Address::new("h", 1), identity("c", "s", "n"));
        assert_eq!(member.verify(&identity("c", "s", "n")), Ok(()));
        for (actual, message) in [
            (identity("x", "s", "n"), "cluster ID x, expected c"),
            (identity("c", "x", "n"), "shard ID x, expected s"),
            (identity("c", "s", "x"), "node ID x, expected n"),
            (Identity::default(), "cluster ID none, expected c"),
        ] {
            let error = member.verify(&actual).expect_err(message);
            assert_eq!(error.to_string(), format!("the server at h:1 has {message}"));
        }
    }

    #[test]
    fn a_seed_and_its_clones_stay_with_the_first_cluster() {
        let seed = Endpoint::seed(Address::new("h", 1));
        let clone = seed.clone();
        assert_eq!(seed.verify(&identity("c", "s", "n")), Ok(()));
        assert_eq!(clone.verify(&identity("c", "t", "m")), Ok(()));
        assert!(clone.verify(&identity("x", "s", "n")).is_err());
    }
}
