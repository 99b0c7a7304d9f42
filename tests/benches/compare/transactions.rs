//! Requests across three shards against the same requests for colocated keys, through the standalone
//! port of a follower.

use anyhow::Result;
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::subprocess::cli;

use crate::load::{Case, Load, RequestKind, populate};
use crate::page::report;
use crate::requests::{Argument as _, PaddedNumber, append_array_header, request};
use crate::servers::{self, Durability, Server};
use crate::{BenchOptions, table};

const KEYS: u64 = 100_000;

const MGET: Case = Case {
    name: "MGET of 100 missing keys",
    reply_lines: 101,
    encode: |out, _| {
        append_array_header(out, 101);
        "MGET".append_to(out);
        (0..100_u64).for_each(|key| key.append_to(out));
    },
};
const TRANSFER: Case = Case { name: "MULTI with two keys", reply_lines: 6, encode: transfer };
const HOT_TRANSFER: Case =
    Case { name: "MULTI with two hot keys", reply_lines: 6, encode: |out, _| transfer(out, 0) };
const HOT_SCRIPT: Case = Case {
    name: "EVAL with two hot keys",
    reply_lines: 1,
    encode: |out, _| {
        let script = "redis.call('DECR', KEYS[1]) return redis.call('INCR', KEYS[2])";
        request!(out, "EVAL", script, "2", "a", "b");
    },
};
const ONE_KEY_SCRIPT: Case = Case {
    name: "EVAL with one key",
    reply_lines: 1,
    encode: |out, random| {
        let key =
            PaddedNumber { prefix: "count:", number: random % KEYS, min_digits: 1, suffix: "" };
        request!(out, "EVAL", "return redis.call('INCR', KEYS[1])", "1", key);
    },
};

fn transfer(out: &mut Vec<u8>, random: u64) {
    let key = |prefix| PaddedNumber { prefix, number: random % KEYS, min_digits: 1, suffix: "" };
    request!(out, "MULTI");
    request!(out, "DECR", key("{a}"));
    request!(out, "INCR", key("{b}"));
    request!(out, "EXEC");
}

/// Runs the benchmarks and prints their table.
pub fn run(options: BenchOptions) -> Result<()> {
    let arguments = servers::quoris_arguments(Durability::Always);
    let start = || Cluster::bootstrap(3, (0..9).map(|_| Node::start_gateway(&arguments)).collect());
    let clusters = [start(), start()];
    let [spread, colocated] = clusters.each_ref().map(|cluster| {
        let follower = &cluster.nodes[cluster.members_of("a")[1]];
        Server::endpoint_of(follower, follower.standalone_address())
    });
    cli(&["colocate", "--db", "0", "--yes", "--node", &colocated.address.to_string()]).success();
    populate(spread.address, KEYS, 3)?;
    populate(colocated.address, KEYS, 3)?;

    table::header_against("Three shards, `appendfsync always`", ["Across shards", "Colocated"]);
    let custom = |case: &'static Case| (case.name, RequestKind::Custom(case));
    let (get, set) = (("GET", RequestKind::Get), ("SET", RequestKind::Set));
    for ((name, kind), pipeline, connections) in [
        (get, 1000, 1),
        (set, 1000, 1),
        (get, 16, 50),
        (set, 16, 50),
        (custom(&MGET), 1, 1),
        (custom(&TRANSFER), 1, 1),
        (custom(&TRANSFER), 1, 50),
        (custom(&HOT_TRANSFER), 1, 50),
        (custom(&HOT_SCRIPT), 1, 10),
        (custom(&ONE_KEY_SCRIPT), 1000, 1),
    ] {
        let load = Load { kind, connections, pipeline, value_bytes: 3, keys: KEYS };
        let summaries = table::compare(&spread, &colocated, &load, options)?;
        table::row(&format!("{name} P{pipeline}, {connections} conn."), &summaries);
    }
    report!();
    Ok(())
}
