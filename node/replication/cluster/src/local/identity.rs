//! A node's IDs and hash seed.

use quoris_env::{Entropy, random_bytes};
use quoris_storage::{Meta, MetaError};
use quoris_types::{GroupId, RaftId};

use crate::BootstrapConfig;

const HASH_SEED_KEY: &[u8] = b"node/hash-seed";

/// The IDs of a node, its cluster and its shard, as 40 hex digits each.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    pub node_id: String,
    pub cluster_id: String,
    pub shard_id: String,
    /// The secret seed for hashing keys, shared by all nodes of the cluster.
    pub hash_seed: [u8; 16],
}

impl Identity {
    /// Takes the IDs from the node's bootstrap configuration. A standalone node loads or generates
    /// its own hash seed in the metadata store.
    ///
    /// # Errors
    /// Returns an error if the metadata cannot be read or written.
    pub fn load(
        bootstrap_config: &BootstrapConfig,
        meta: &Meta,
        entropy: &dyn Entropy,
    ) -> Result<Self, MetaError> {
        let hash_seed = match bootstrap_config.hash_seed() {
            Some(cluster_seed) => cluster_seed,
            None => load_or_create_seed(meta, entropy)?,
        };
        Ok(Identity {
            node_id: bootstrap_config.node_id().to_string(),
            cluster_id: bootstrap_config.cluster_id(),
            shard_id: bootstrap_config.shard().id.to_string(),
            hash_seed,
        })
    }

    pub fn raft_id(&self) -> RaftId {
        raft_id(&self.node_id)
    }

    /// Returns the ID of the shard's Raft group.
    pub fn shard_group(&self) -> GroupId {
        GroupId(self.shard_id.clone())
    }
}

/// Returns the Raft ID for a node ID: its first 16 hex digits.
///
/// # Panics
/// Panics if `node` does not start with 16 hex digits.
pub fn raft_id(node: &str) -> RaftId {
    u64::from_str_radix(&node[..16], 16).expect("a node id is hexadecimal")
}

fn load_or_create_seed(meta: &Meta, entropy: &dyn Entropy) -> Result<[u8; 16], MetaError> {
    let stored = meta.get(HASH_SEED_KEY).and_then(|bytes| bytes.try_into().ok());
    if let Some(seed) = stored {
        return Ok(seed);
    }
    let seed = random_bytes(entropy);
    meta.put_durable(HASH_SEED_KEY, &seed)?;
    Ok(seed)
}
