//! Expands one node's address to all nodes of its process, its *siblings*.
//!
//! The nodes of a process listen on consecutive ports, and each reports that range in
//! `INFO server`. If a node is reached through a translated port, the same offset is assumed for
//! its siblings.

use futures::future::try_join_all;

use crate::{
    address::Address,
    connect::{Connection, Connector, diagnostics::parse_info},
    endpoint::Endpoint,
    error::CliResult,
    membership::candidate::retry_while_restarting,
};

/// Returns the named nodes, each followed by the other nodes of its process that were not named.
pub async fn expand(named: &[Endpoint], connector: &Connector) -> CliResult<Vec<Endpoint>> {
    let siblings =
        try_join_all(named.iter().map(|node| {
            retry_while_restarting(async move || query_siblings(node, connector).await)
        }))
        .await?;
    let named: Vec<Address> = named.iter().map(|node| node.address().clone()).collect();
    Ok(merge_siblings(&named, siblings).into_iter().map(Endpoint::seed).collect())
}

fn merge_siblings(named: &[Address], siblings: Vec<Vec<Address>>) -> Vec<Address> {
    let mut merged = Vec::new();
    for (node, siblings) in named.iter().zip(siblings) {
        let unnamed: Vec<_> = siblings
            .into_iter()
            .filter(|other| !named.contains(other) && !merged.contains(other))
            .collect();
        // Keep duplicates, so that validation reports them.
        merged.push(node.clone());
        merged.extend(unnamed);
    }
    merged
}

/// Returns the addresses of the other nodes in this node's process.
async fn query_siblings(node: &Endpoint, connector: &Connector) -> CliResult<Vec<Address>> {
    let mut connection = Connection::open(node, connector).await?;
    let info = parse_info(&connection.call(&["INFO", "server"]).await?);
    let number = |text: &str| text.parse::<u16>().ok();
    let own_port = info.get("tcp_port").and_then(|port| number(port));
    let ports = info.get("quoris_host_ports").and_then(|ports| ports.split_once('-'));
    let range = ports.and_then(|(first, last)| Some((number(first)?, number(last)?)));
    Ok(range
        .zip(own_port)
        .map_or_else(Vec::new, |(range, own_port)| sibling_addresses(node, own_port, range)))
}

/// Maps the other ports of a range to addresses, given the address of the node that listens on
/// `own_port`.
fn sibling_addresses(node: &Address, own_port: u16, (first, last): (u16, u16)) -> Vec<Address> {
    let others = (first..=last).filter(|port| *port != own_port);
    let port_offset = i32::from(node.port) - i32::from(own_port);
    let mapped_ports = others.filter_map(|port| u16::try_from(i32::from(port) + port_offset).ok());
    mapped_ports.map(|port| Address::new(&node.host, port)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(ports: &[u16]) -> Vec<Address> {
        ports.iter().map(|port| Address::new("10.0.0.1", *port)).collect()
    }

    #[test]
    fn siblings_use_same_port_offset() {
        let node = &addresses(&[7001])[0];
        assert_eq!(sibling_addresses(node, 7001, (7000, 7002)), addresses(&[7000, 7002]));
        assert_eq!(
            sibling_addresses(node, 6380, (6379, 6381)),
            addresses(&[7000, 7002]),
            "the ports are translated, as in a container"
        );
        assert!(sibling_addresses(&addresses(&[65535])[0], 6379, (6379, 6380)).is_empty());
    }

    #[test]
    fn named_nodes_are_not_added_twice() {
        let merge = |named: &[u16], others: &[&[u16]]| {
            merge_siblings(
                &addresses(named),
                others.iter().map(|others| addresses(others)).collect(),
            )
        };
        assert_eq!(merge(&[1, 11], &[&[2, 3], &[12, 13]]), addresses(&[1, 2, 3, 11, 12, 13]));
        assert_eq!(merge(&[1, 2], &[&[2, 3], &[1, 3]]), addresses(&[1, 3, 2]));
        assert_eq!(merge(&[1, 1], &[&[], &[]]), addresses(&[1, 1]));
    }
}
