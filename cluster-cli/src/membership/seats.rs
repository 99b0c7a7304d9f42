//! Places new nodes into shards: the smallest shards first, and with a shard's nodes on different
//! hosts and in different zones where possible.

/// A node's failure domains.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Site {
    pub host: String,
    /// `cluster-zone`; empty if it is not set.
    pub zone: String,
}

/// The penalty for placing two nodes in one shard. Sharing a host is worse than sharing a zone.
fn closeness(one: &Site, other: &Site) -> usize {
    if one.host == other.host {
        100
    } else {
        usize::from(one.zone == other.zone && !one.zone.is_empty())
    }
}

/// Sums the penalty over all pairs of a shard's nodes.
pub fn crowding<'a>(sites: impl IntoIterator<Item = &'a Site>) -> usize {
    let sites: Vec<&Site> = sites.into_iter().collect();
    let pairs =
        (0..sites.len()).flat_map(|place| sites[..place].iter().map(move |other| (place, other)));
    pairs.map(|(place, other)| closeness(sites[place], other)).sum()
}

/// Returns the index of the shard that each new node joins.
///
/// First decides how many nodes each shard gains, then swaps pairs of new nodes as long as that
/// lowers the total penalty.
pub fn seat(newcomers: &[Site], shards: &[Vec<Site>]) -> Vec<usize> {
    let mut sizes: Vec<usize> = shards.iter().map(Vec::len).collect();
    let mut seats = Vec::new();
    for _ in newcomers {
        let smallest = (0..sizes.len()).min_by_key(|place| sizes[*place]);
        let smallest = smallest.expect("there is a shard to join");
        sizes[smallest] += 1;
        seats.push(smallest);
    }
    let total = |seats: &[usize]| -> usize {
        let shard = |place: usize| {
            let joining = seats.iter().zip(newcomers).filter(move |(seat, _)| **seat == place);
            crowding(shards[place].iter().chain(joining.map(|(_, site)| site)))
        };
        (0..shards.len()).map(shard).sum()
    };
    let mut crowd = total(&seats);
    loop {
        let before = crowd;
        for one in 0..seats.len() {
            for other in 0..one {
                seats.swap(one, other);
                let swapped = total(&seats);
                if swapped < crowd {
                    crowd = swapped;
                } else {
                    seats.swap(one, other);
                }
            }
        }
        if crowd == before {
            return seats;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn site(text: &str) -> Site {
        let (host, zone) = text.split_once('/').unwrap_or((text, ""));
        Site { host: host.into(), zone: zone.into() }
    }

    fn sites(text: &str) -> Vec<Site> {
        text.split_whitespace().map(site).collect()
    }

    #[test]
    fn the_smallest_shards_come_first() {
        assert_eq!(seat(&sites("d e"), &[sites("a b c"), sites("a"), sites("b c")]), [1, 1]);
        assert_eq!(seat(&sites("d e f"), &[sites("a"), sites("b"), sites("c")]), [0, 1, 2]);
    }

    #[test]
    fn nodes_of_a_shard_are_on_different_hosts_and_in_different_zones() {
        assert_eq!(seat(&sites("a b"), &[sites("a"), sites("b")]), [1, 0]);
        assert_eq!(seat(&sites("c/east d/west"), &[sites("a/east"), sites("b/west")]), [1, 0]);
        // A host in common is worse than a zone in common.
        assert_eq!(seat(&sites("a/east d/east"), &[sites("a/west"), sites("b/east")]), [1, 0]);
    }

    #[test]
    fn whoever_has_no_choice_is_still_seated() {
        assert_eq!(seat(&sites("a a"), &[sites("a")]), [0, 0]);
        assert_eq!(seat(&[], &[sites("a")]), [0; 0]);
    }
}
