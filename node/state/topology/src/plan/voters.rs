//! Selects the voters of the topology group, the Raft group that stores cluster metadata.
//!
//! The group has an odd number of voters, at most five, which gives the best fault tolerance for
//! its quorum size. Zones, hosts and shards are failure domains, so voters are spread over all
//! three, in that order of priority.
//!
//! Replacing a voter costs two log entries. A live voter is therefore replaced only by a node that
//! strictly improves the spread.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use super::TOPOLOGY_VOTERS_MAX;
use crate::id::NodeId;
use crate::node::Node;

/// Chooses the voters of a new cluster: the first node, then repeatedly a node from the zone, host
/// and shard with the fewest voters so far.
pub fn choose_voters(nodes: &[Node]) -> Vec<NodeId> {
    let nodes: Vec<&Node> = nodes.iter().collect();
    let mut chosen = Vec::new();
    add_missing_voters(&mut chosen, &nodes, |_| true);
    chosen.into_iter().map(|node| node.id).collect()
}

/// Returns the desired voters of a running cluster, given the current ones. Failed nodes are chosen
/// only if there are too few live ones.
pub fn revise_voters<'a>(
    nodes: impl IntoIterator<Item = &'a Node>,
    current: &[NodeId],
    is_alive: impl Fn(NodeId) -> bool,
) -> Vec<NodeId> {
    let nodes: Vec<&Node> = nodes.into_iter().collect();
    let find = |id: &NodeId| nodes.iter().find(|node| node.id == *id).copied();
    let mut chosen: Vec<&Node> = current.iter().filter_map(find).collect();
    while chosen.len() > desired_voter_count(nodes.len()) {
        let risk_without = |index: usize| {
            let mut rest = chosen.clone();
            rest.remove(index);
            failure_risk(&rest, &is_alive)
        };
        let removed_index = (0..chosen.len()).min_by_key(|index| risk_without(*index));
        chosen.remove(removed_index.expect("there is a surplus voter"));
    }
    add_missing_voters(&mut chosen, &nodes, &is_alive);
    while let Some((index, replacement)) = best_swap(&chosen, &nodes, &is_alive) {
        chosen[index] = replacement;
    }
    chosen.into_iter().map(|node| node.id).collect()
}

fn desired_voter_count(nodes: usize) -> usize {
    match nodes {
        0 => 0,
        1 | 2 => 1,
        3 | 4 => 3,
        _ => TOPOLOGY_VOTERS_MAX,
    }
}

fn add_missing_voters<'a>(
    chosen: &mut Vec<&'a Node>,
    nodes: &[&'a Node],
    is_alive: impl Fn(NodeId) -> bool,
) {
    while chosen.len() < desired_voter_count(nodes.len()) {
        let cost = |node: &Node| {
            let count_sharing = |is_same: fn(&Node, &Node) -> bool| {
                chosen.iter().filter(|voter| is_same(voter, node)).count()
            };
            (
                !is_alive(node.id),
                count_sharing(|one, candidate| one.zone == candidate.zone),
                count_sharing(|one, candidate| one.host == candidate.host),
                count_sharing(|one, candidate| one.shard == candidate.shard),
            )
        };
        let candidates = nodes.iter().filter(|node| is_non_voter(chosen, node));
        // Duplicate IDs exhaust the candidates early; validation then rejects the plan.
        let Some(next) = candidates.min_by_key(|node| cost(node)) else { return };
        chosen.push(next);
    }
}

fn is_non_voter(chosen: &[&Node], node: &Node) -> bool {
    chosen.iter().all(|voter| voter.id != node.id)
}

/// Returns the swap that lowers the risk most, if any: the voter's index and its replacement.
fn best_swap<'a>(
    chosen: &[&'a Node],
    nodes: &[&'a Node],
    is_alive: &impl Fn(NodeId) -> bool,
) -> Option<(usize, &'a Node)> {
    let current_risk = failure_risk(chosen, is_alive);
    let candidates = nodes.iter().copied().filter(|node| is_non_voter(chosen, node));
    let swaps = candidates.flat_map(|node| (0..chosen.len()).map(move |index| (index, node)));
    let scored = swaps.map(|(index, node)| {
        let mut swapped = chosen.to_vec();
        swapped[index] = node;
        (failure_risk(&swapped, is_alive), (index, node))
    });
    let (best_risk, swap) = scored.min_by_key(|(risk, _)| *risk)?;
    (best_risk < current_risk).then_some(swap)
}

/// Scores a voter set's exposure to correlated failures; lower is better. Compared
/// lexicographically: the number of failed voters, then the sum of squared voter counts per zone,
/// host and shard. A more even spread has a smaller sum.
fn failure_risk(voters: &[&Node], is_alive: &impl Fn(NodeId) -> bool) -> [usize; 4] {
    let failed = voters.iter().filter(|voter| !is_alive(voter.id)).count();
    let zones = sum_of_squared_counts(voters.iter().map(|voter| &voter.zone));
    let hosts = sum_of_squared_counts(voters.iter().map(|voter| &voter.host));
    [failed, zones, hosts, sum_of_squared_counts(voters.iter().map(|voter| voter.shard))]
}

fn sum_of_squared_counts<K: Ord>(keys: impl Iterator<Item = K>) -> usize {
    let mut counts: BTreeMap<K, usize> = BTreeMap::new();
    keys.for_each(|key| *counts.entry(key).or_default() += 1);
    counts.values().map(|count| count * count).sum()
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use proptest::prelude::*;

    use super::*;
    use crate::id::ShardId;
    use crate::node::Address;

    /// Creates node `number` in the given zone, host and shard.
    fn node(number: u8, zone: u8, host: u8, shard: u8) -> Node {
        let mut id = [0; 20];
        id[0] = number;
        let address = Address {
            host: format!("h{host}"),
            zone: Some(format!("z{zone}")),
            port: 7000 + u16::from(number),
            bus_port: 17000 + u16::from(number),
            ..Address::default()
        };
        Node::new(NodeId::new(id), ShardId::new([shard; 20]), address)
    }

    fn node_numbers(voters: &[NodeId]) -> Vec<u8> {
        voters.iter().map(|voter| voter.as_bytes()[0]).collect()
    }

    fn node_ids(numbers: &[u8]) -> Vec<NodeId> {
        numbers.iter().map(|number| node(*number, 0, 0, 0).id).collect()
    }

    /// Three shards of three, each with a member in each of three zones.
    fn nine_nodes() -> Vec<Node> {
        (0..9).map(|n| node(n + 1, n / 3, n / 3, n % 3)).collect()
    }

    #[test]
    fn voter_is_replaced_only_by_a_better_node() {
        let nodes = nine_nodes();
        let chosen = choose_voters(&nodes);
        assert_eq!(node_numbers(&chosen), [1, 5, 9, 2, 4]);
        let revised = |current: &[u8], dead: &[u8]| {
            let is_alive = |id: NodeId| !dead.contains(&id.as_bytes()[0]);
            node_numbers(&revise_voters(&nodes, &node_ids(current), is_alive))
        };
        assert_eq!(revised(&[1, 5, 9, 2, 4], &[]), [1, 5, 9, 2, 4]);
        assert_eq!(revised(&[6, 7, 2, 3, 8], &[]), [6, 7, 2, 3, 8], "an optimal voter set is kept");
        assert_eq!(
            revised(&[1, 5, 9, 2, 4], &[8]),
            [1, 5, 9, 2, 4],
            "the failed node is not a voter"
        );
        let without_failed = revised(&[1, 5, 9, 2, 4], &[9]);
        assert!(!without_failed.contains(&9) && without_failed.len() == 5, "{without_failed:?}");
        let rebalanced = revised(&[1, 2, 3, 4, 5], &[]);
        assert!(rebalanced.iter().any(|number| *number > 6), "a zone had no voter: {rebalanced:?}");
        assert_eq!(revised(&[1, 200], &[]).len(), 5, "removed nodes are dropped");
        assert_eq!(
            node_numbers(&revise_voters(&nodes[..2], &node_ids(&[1, 2, 3]), |_| true)).len(),
            1
        );
        assert!(revise_voters(&[], &node_ids(&[1]), |_| true).is_empty());
    }

    #[test]
    fn new_cluster_spreads_voters_over_hosts_before_shards() {
        let nodes = [node(1, 0, 0, 0), node(2, 0, 0, 1), node(3, 0, 1, 0), node(4, 0, 2, 0)];
        let chosen = choose_voters(&nodes);
        assert_eq!(node_numbers(&chosen), [1, 3, 4]);
        // The running cluster then spreads them over shards too, and keeps one per host.
        assert_eq!(node_numbers(&revise_voters(&nodes, &chosen, |_| true)), [2, 3, 4]);
    }

    proptest! {
        /// The result has the desired size, prefers live nodes, and is a fixed point.
        #[test]
        fn revise_voters_converges(
            placements in prop::collection::vec((0_u8..4, 0_u8..5, 0_u8..4, any::<bool>()), 1..12),
            current in prop::collection::vec(1_u8..14, 0..6),
        ) {
            let nodes: Vec<Node> = (1..).zip(&placements)
                .map(|(number, (zone, host, shard, _))| node(number, *zone, *host, *shard))
                .collect();
            let is_alive = |id: NodeId| placements[usize::from(id.as_bytes()[0]) - 1].3;
            let mut current = node_ids(&current);
            current.sort_unstable();
            current.dedup();
            let voters = revise_voters(&nodes, &current, is_alive);
            prop_assert_eq!(voters.len(), desired_voter_count(nodes.len()));
            let alive = nodes.iter().filter(|node| is_alive(node.id)).count();
            let live_voters = voters.iter().filter(|voter| is_alive(**voter)).count();
            prop_assert_eq!(live_voters, alive.min(voters.len()));
            prop_assert_eq!(revise_voters(&nodes, &voters, is_alive), voters);
        }
    }
}
