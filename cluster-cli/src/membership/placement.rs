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
fn pair_penalty(one: &FailureDomain, other: &FailureDomain) -> usize {
    if one.host == other.host {
        100
    } else {
        usize::from(one.zone == other.zone && !one.zone.is_empty())
    }
}

/// Sums the penalty over all pairs of a shard's nodes.
pub fn colocation_penalty<'a>(sites: impl IntoIterator<Item = &'a FailureDomain>) -> usize {
    let sites: Vec<&FailureDomain> = sites.into_iter().collect();
    let pairs =
        (0..sites.len()).flat_map(|index| sites[..index].iter().map(move |other| (index, other)));
    pairs.map(|(index, other)| pair_penalty(sites[index], other)).sum()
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
    let total = |placements: &[usize]| -> usize {
        let shard = |index: usize| {
            let joining =
                placements.iter().zip(new_nodes).filter(move |(placement, _)| **placement == index);
            colocation_penalty(shards[index].iter().chain(joining.map(|(_, site)| site)))
        };
        (0..shards.len()).map(shard).sum()
    };
    let mut penalty = total(&placements);
    loop {
        let before = penalty;
        for one in 0..placements.len() {
            for other in 0..one {
                placements.swap(one, other);
                let swapped = total(&placements);
                if swapped < penalty {
                    penalty = swapped;
                } else {
                    placements.swap(one, other);
                }
            }
        }
        if penalty == before {
            return placements;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn site(text: &str) -> FailureDomain {
        let (host, zone) = text.split_once('/').unwrap_or((text, ""));
        FailureDomain { host: host.into(), zone: zone.into() }
    }

    fn sites(text: &str) -> Vec<FailureDomain> {
        text.split_whitespace().map(site).collect()
    }

    #[test]
    fn smallest_shards_are_filled_first() {
        assert_eq!(place_nodes(&sites("d e"), &[sites("a b c"), sites("a"), sites("b c")]), [1, 1]);
        assert_eq!(place_nodes(&sites("d e f"), &[sites("a"), sites("b"), sites("c")]), [0, 1, 2]);
    }

    #[test]
    fn nodes_of_a_shard_are_on_different_hosts_and_in_different_zones() {
        assert_eq!(place_nodes(&sites("a b"), &[sites("a"), sites("b")]), [1, 0]);
        assert_eq!(
            place_nodes(&sites("c/east d/west"), &[sites("a/east"), sites("b/west")]),
            [1, 0]
        );
        // A host in common is worse than a zone in common.
        assert_eq!(
            place_nodes(&sites("a/east d/east"), &[sites("a/west"), sites("b/east")]),
            [1, 0]
        );
    }

    #[test]
    fn nodes_are_placed_even_on_a_shared_host() {
        assert_eq!(place_nodes(&sites("a a"), &[sites("a")]), [0, 0]);
        assert_eq!(place_nodes(&[], &[sites("a")]), [0; 0]);
    }
}
