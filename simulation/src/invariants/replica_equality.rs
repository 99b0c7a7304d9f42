//! Replica equality checker: replicas of a shard at the same applied index have identical state,
//! including element order.
//!
//! State digests are compared after all faults are healed and every replica has applied its whole
//! log.
//!
//! Sources: the State Machine Safety Property of Ongaro and Ousterhout, "In Search of an
//! Understandable Consensus Algorithm", USENIX ATC 2014, which presumes a deterministic state
//! machine (Schneider, "Implementing fault-tolerant services using the state machine approach", ACM
//! Computing Surveys 1990).

use std::collections::BTreeMap;

use quoris_types::LogIndex;

/// The applied index and state digest of one replica.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Replica {
    /// The turmoil host name.
    pub node: String,
    /// The shard ID.
    pub shard: String,
    /// The last applied log index.
    pub index: LogIndex,
    /// The digest of the state at `index`.
    pub digest: u128,
}

/// Compares the digests of replicas that have the same shard and applied index.
///
/// # Errors
/// Returns an error with the shard, the index and each node's digest.
pub fn check(replicas: &[Replica]) -> Result<(), String> {
    let mut states = BTreeMap::<(&str, LogIndex), Vec<&Replica>>::new();
    for replica in replicas {
        states.entry((&replica.shard, replica.index)).or_default().push(replica);
    }
    for ((shard, index), peers) in states {
        if peers.iter().any(|replica| replica.digest != peers[0].digest) {
            let digests = peers.iter().map(|peer| format!("{} {:032x}", peer.node, peer.digest));
            let digests: Vec<_> = digests.collect();
            let digests = digests.join(", ");
            return Err(format!("replicas of shard {shard} differ at index {index}: {digests}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn replica(node: &str, shard: &str, index: u64, digest: u128) -> Replica {
        Replica { node: node.into(), shard: shard.into(), index: LogIndex(index), digest }
    }

    #[test]
    fn unequal_digests_are_reported_with_shard_and_index() {
        let replicas = [
            replica("node0", "one", 8, 5),
            replica("node1", "one", 8, 5),
            replica("node2", "one", 8, 6),
            replica("node3", "two", 9, 7),
            replica("node4", "two", 9, 7),
        ];
        let error = check(&replicas).expect_err("node2 has a different digest");
        for part in ["shard one", "index 8", &format!("node2 {:032x}", 6)] {
            assert!(error.contains(part), "{part} is missing: {error}");
        }
        assert_eq!(check(&replicas[3..]), Ok(()));
    }

    #[test]
    fn different_shards_and_indexes_are_not_compared() {
        let replicas = [
            replica("node0", "one", 8, 5),
            replica("node1", "one", 9, 6),
            replica("node2", "two", 8, 7),
        ];
        assert_eq!(check(&replicas), Ok(()));
    }
}
