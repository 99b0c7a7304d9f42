//! The standalone port of a three-node shard: on the leader against its cluster port, and on a
//! follower against twemproxy in front of a redis-server with two asynchronous replicas.
//!
//! The CPU times are those of the process that holds the connections.

use anyhow::Result;
use quoris_tests::cluster::Cluster;

use crate::load::{Load, RequestKind, populate};
use crate::page::report;
use crate::servers::{self, Durability, Server};
use crate::{BenchOptions, distant, filter, table};

const KEYS: u64 = 100_000;

/// Runs those of the parts `throughput` and `distant` that `filter` selects.
pub fn run(options: BenchOptions, filter: &str) -> Result<()> {
    if filter::selects(filter, "throughput") {
        compare_throughput(options)?;
    }
    if filter::selects(filter, "distant") {
        distant::run(options)?;
    }
    Ok(())
}

fn compare_throughput(options: BenchOptions) -> Result<()> {
    let durability = Durability::Always;
    let cluster = Cluster::start_gateways(3, &servers::quoris_arguments(durability));
    let members = cluster.members_of("key");
    let (leader, follower) = (&cluster.nodes[members[0]], &cluster.nodes[members[1]]);
    populate(leader.address(), KEYS, 3)?;

    let title = "On the leader, `appendfsync always`";
    table::header_against(title, ["Standalone port", "Cluster port"]);
    let ports = [leader.standalone_address(), leader.address()];
    let [standalone, direct] = ports.map(|address| Server::endpoint_of(leader, address));
    compare(&standalone, &direct, options)?;

    table::header_against("Through a proxy, `appendfsync always`", ["Follower", "twemproxy"]);
    let redis = servers::redis_replicated(durability)?;
    populate(redis.address, KEYS, 3)?;
    let gateway = Server::endpoint_of(follower, follower.standalone_address());
    compare(&gateway, &servers::twemproxy(&redis)?, options)
}

fn compare(subject: &Server, baseline: &Server, options: BenchOptions) -> Result<()> {
    for (name, kind) in [("GET", RequestKind::Get), ("SET", RequestKind::Set)] {
        for pipeline in [1, 16] {
            let load = Load { kind, connections: 50, pipeline, value_bytes: 3, keys: KEYS };
            let summaries = table::compare(subject, baseline, &load, options)?;
            table::row(&format!("{name} P{pipeline}, 50 conn."), &summaries);
        }
    }
    report!();
    Ok(())
}
