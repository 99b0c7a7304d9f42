//! Expands one node's address to all nodes of its process.
//!
//! The nodes of a process listen on consecutive ports, and each reports that range in
//! `INFO server`. If a node is reached through a translated port, the same offset is assumed for
//! its siblings.

use futures::future::try_join_all;

use crate::{
    address::Address, endpoint::Endpoint, failure::Outcome, recruit::while_restarting,
    survey::fields, wire::Connection,
};

/// Returns the named nodes, each followed by the other nodes of its process that were not named.
pub async fn whole(named: &[Endpoint], password: Option<&str>) -> Outcome<Vec<Endpoint>> {
    let neighbours = try_join_all(
        named.iter().map(|node| while_restarting(async move || ask(node, password).await)),
    )
    .await?;
    let named: Vec<Address> = named.iter().map(|node| node.address().clone()).collect();
    Ok(line_up(&named, neighbours).into_iter().map(Endpoint::seed).collect())
}

fn line_up(named: &[Address], neighbours: Vec<Vec<Address>>) -> Vec<Address> {
    let mut all = Vec::new();
    for (node, neighbours) in named.iter().zip(neighbours) {
        let unnamed: Vec<_> = neighbours
            .into_iter()
            .filter(|other| !named.contains(other) && !all.contains(other))
            .collect();
        // Keep duplicates, so that validation reports them.
        all.push(node.clone());
        all.extend(unnamed);
    }
    all
}

/// Returns the addresses of the other nodes in this node's process.
async fn ask(node: &Endpoint, password: Option<&str>) -> Outcome<Vec<Address>> {
    let mut connection = Connection::open(node, password).await?;
    let info = fields(&connection.call(&["INFO", "server"]).await?);
    let number = |text: &str| text.parse::<u16>().ok();
    let own = info.get("tcp_port").and_then(|port| number(port));
    let ports = info.get("quoris_host_ports").and_then(|ports| ports.split_once('-'));
    let row = ports.and_then(|(first, last)| Some((number(first)?, number(last)?)));
    Ok(row.zip(own).map_or_else(Vec::new, |(row, own)| neighbours(node, own, row)))
}

/// Maps the other ports of a range to addresses, given the address of the node that listens on
/// `own`.
fn neighbours(node: &Address, own: u16, (first, last): (u16, u16)) -> Vec<Address> {
    let others = (first..=last).filter(|port| *port != own);
    let shift = i32::from(node.port) - i32::from(own);
    let reached = others.filter_map(|port| u16::try_from(i32::from(port) + shift).ok());
    reached.map(|port| Address::new(&node.host, port)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ports: &[u16]) -> Vec<Address> {
        ports.iter().map(|port| Address::new("10.0.0.1", *port)).collect()
    }

    #[test]
    fn neighbours_are_as_far_away_as_their_ports() {
        let node = &at(&[7001])[0];
        assert_eq!(neighbours(node, 7001, (7000, 7002)), at(&[7000, 7002]));
        assert_eq!(neighbours(node, 6380, (6379, 6381)), at(&[7000, 7002]), "published ports");
        assert!(neighbours(&at(&[65535])[0], 6379, (6379, 6380)).is_empty());
    }

    #[test]
    fn nodes_that_were_named_are_not_added_again() {
        let lined_up = |named: &[u16], others: &[&[u16]]| {
            line_up(&at(named), others.iter().map(|others| at(others)).collect())
        };
        assert_eq!(lined_up(&[1, 11], &[&[2, 3], &[12, 13]]), at(&[1, 2, 3, 11, 12, 13]));
        assert_eq!(lined_up(&[1, 2], &[&[2, 3], &[1, 3]]), at(&[1, 3, 2]));
        assert_eq!(lined_up(&[1, 1], &[&[], &[]]), at(&[1, 1]));
    }
}
