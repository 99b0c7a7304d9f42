//! Places new nodes into shards: the smallest shards first, and with a shard's nodes on different
//! hosts and in different zones where possible.

/// A node's failure domains.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct FailureDomain {
    pub host: String,
    /// `cluster-zone`; empty if it is not set.
    pub zone: String,
}

/// The penalty for placing two nodes in one shard. Sharing a host is worse than sharing a zone.
fn pair_penalty(first: &FailureDomain, second: &FailureDomain) -> usize {
    if first.host == second.host {
        100
    } else {
        usize::from(first.zone == second.zone && !first.zone.is_empty())
    }
}

/// Sums the penalty over all pairs of a shard's nodes.
pub fn colocation_penalty<'a>(domains: impl IntoIterator<Item = &'a FailureDomain>) -> usize {
    let domains: Vec<&FailureDomain> = domains.into_iter().collect();
    let pairs = (0..domains.len())
        .flat_map(|index| domains[..index].iter().map(move |second| (index, second)));
    pairs.map(|(index, second)| pair_penalty(domains[index], second)).sum()
}

/// Returns the index of the shard that each new node joins.
///
/// First decides how many nodes each shard gains, then swaps pairs of new nodes as long as that
/// lowers the total penalty.
pub fn place_nodes(new_nodes: &[FailureDomain], shards: &[Vec<FailureDomain>]) -> Vec<usize> {
    let mut sizes: Vec<usize> = shards.iter().map(Vec::len).collect();
    let mut placements = Vec::new();
    for _ in new_nodes {
        let smallest = (0..sizes.len()).min_by_key(|index| sizes[*index]);
        let smallest = smallest.expect("there is a shard to join");
        sizes[smallest] += 1;
        placements.push(smallest);
    }
    let total_penalty = |placements: &[usize]| -> usize {
        let shard_penalty = |index: usize| {
            let joining =
                placements.iter().zip(new_nodes).filter(move |(placement, _)| **placement == index);
            colocation_penalty(shards[index].iter().chain(joining.map(|(_, domain)| domain)))
        };
        (0..shards.len()).map(shard_penalty).sum()
    };
    let mut penalty = total_penalty(&placements);
    loop {
        let previous_penalty = penalty;
        for first in 0..placements.len() {
            for second in 0..first {
                placements.swap(first, second);
                let swapped_penalty = total_penalty(&placements);
                if swapped_penalty < penalty {
                    penalty = swapped_penalty;
                } else {
                    placements.swap(first, second);
                }
            }
        }
        if penalty == previous_penalty {
            return placements;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn domain(text: &str) -> FailureDomain {
        let (host, zone) = text.split_once('/').unwrap_or((text, ""));
        FailureDomain { host: host.into(), zone: zone.into() }
    }

    fn domains(text: &str) -> Vec<FailureDomain> {
        text.split_whitespace().map(domain).collect()
    }

    #[test]
    fn smallest_shards_are_filled_first() {
        assert_eq!(
            place_nodes(&domains("d e"), &[domains("a b c"), domains("a"), domains("b c")]),
            [1, 1]
        );
        assert_eq!(
            place_nodes(&domains("d e f"), &[domains("a"), domains("b"), domains("c")]),
            [0, 1, 2]
        );
    }

    #[test]
    fn nodes_of_a_shard_are_on_different_hosts_and_in_different_zones() {
        assert_eq!(place_nodes(&domains("a b"), &[domains("a"), domains("b")]), [1, 0]);
        assert_eq!(
            place_nodes(&domains("c/east d/west"), &[domains("a/east"), domains("b/west")]),
            [1, 0]
        );
        // A host in common is worse than a zone in common.
        assert_eq!(
            place_nodes(&domains("a/east d/east"), &[domains("a/west"), domains("b/east")]),
            [1, 0]
        );
    }

    #[test]
    fn nodes_are_placed_even_on_a_shared_host() {
        assert_eq!(place_nodes(&domains("a a"), &[domains("a")]), [0, 0]);
        assert_eq!(place_nodes(&[], &[domains("a")]), [0; 0]);
    }
}
