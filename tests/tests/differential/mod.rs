//! Multi-connection differential tests: a node and Redis 8.8 must send the same bytes to
//! every connection.
//!
//! A scenario is generated from a seed. Three to five connections take turns sending requests from
//! the `grammar` file, which covers transactions, `WATCH`, scripts, functions, blocking commands,
//! pub/sub and several databases over seven keys. No step depends on a timeout. After each step
//! both servers must become quiescent ([`harness`]), and at the end their data must be equal. A
//! failing scenario is shrunk before it is reported, unless it uses several gateways. Another
//! connection sends server commands.
//!
//! ```sh
//! make differential SEEDS=200         # seeds 1 to 200
//! make differential SEEDS=1 FROM=77   # one scenario
//! ```

#[path = "../../../node/state/engine/tests/oracle/grammar.rs"]
mod grammar;

mod harness;
mod pipelines;
mod scenario;
mod shards;
mod tolerances;
mod users;

use std::collections::BTreeSet;
use std::net::SocketAddr;

use grammar::Grammar;
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::oracle::Redis;
use quoris_tests::seeds;
use quoris_tests::subprocess::cli;
use scenario::{Step, generate, shrink};

/// The default number of scenarios.
const SEEDS: u64 = 50;
/// Through several gateways, where each takes longer.
const FORWARDED_SEEDS: u64 = 4;
/// The maximum number of failures that are shrunk and printed.
const REPORTED_FAILURES_MAX: usize = 12;

/// Prints the seed if a scenario panics.
struct SeedGuard(u64);

impl Drop for SeedGuard {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("=== in the scenario of seed {}", self.0);
        }
    }
}

/// Runs `steps` on both servers. On a difference, returns the number of steps executed and a
/// description.
fn compare(
    servers: [&[SocketAddr]; 2],
    connection_count: usize,
    steps: &[Step],
) -> Result<(), (usize, String)> {
    let [mut quoris, mut reference] =
        servers.map(|addresses| harness::Harness::new(addresses, connection_count));
    for (index, step) in steps.iter().enumerate() {
        // After SWAPDB, the order in which blocked clients are served depends on hash table order.
        if step.has_command(b"swapdb") && reference.has_blocked() {
            continue;
        }
        quoris.run_step(step);
        reference.run_step(step);
        let text = quoris.differences(step, &mut reference);
        if !text.is_empty() {
            return Err((index + 1, text));
        }
    }
    let (quoris, reference) = (quoris.dump_state(), reference.dump_state());
    if quoris == reference {
        return Ok(());
    }
    Err((
        steps.len(),
        format!("--- final state of Quoris\n{quoris}--- final state of Redis\n{reference}"),
    ))
}

#[test]
fn every_connection_receives_same_bytes_as_from_redis() {
    let node = Node::start(&["--appendfsync", "no", "--cluster-enabled", "no"]);
    compare_scenarios(&[node.address()], SEEDS, |_| {});
}

#[test]
fn gateways_of_one_shard_send_same_bytes_as_redis() {
    // An election would abort watches.
    let arguments = ["--appendfsync", "no", "--cluster-node-timeout", "5000"];
    let cluster = Cluster::start_gateways(3, &arguments);
    compare_scenarios(&gateways(&cluster), FORWARDED_SEEDS, remove_unforwarded_steps);
}

#[test]
fn gateways_of_three_shards_send_same_bytes_as_redis() {
    let arguments = ["--appendfsync", "no", "--cluster-node-timeout", "5000"];
    let cluster = Cluster::bootstrap(3, [(); 3].map(|()| Node::start_gateway(&arguments)).into());
    let seed = cluster.nodes[0].address().to_string();
    cli(&["colocate", "--db", "0", "--yes", "--node", &seed]).success();
    compare_scenarios(&gateways(&cluster), FORWARDED_SEEDS, |steps| {
        remove_unforwarded_steps(steps);
        // These use other databases, which are distributed, or change functions through the topology.
        let words = ["SELECT", " MOVE ", " DB ", "SWAPDB", "FLUSHALL", "FUNCTION"];
        steps.retain(|step| {
            !words.iter().any(|word| step.to_string().to_uppercase().contains(word))
        });
    });
}

fn gateways(cluster: &Cluster) -> Vec<SocketAddr> {
    cluster.nodes.iter().map(Node::standalone_address).collect()
}

/// `WAIT` counts a follower, and Redis has no replica here. `HELLO` cannot switch the protocol inside
/// a forwarded transaction.
fn remove_unforwarded_steps(steps: &mut Vec<Step>) {
    let mut may_be_in_multi = BTreeSet::new();
    steps.retain(|step| {
        if step.has_command(b"multi") {
            may_be_in_multi.insert(step.connection);
        }
        !(step.has_command(b"wait")
            || step.has_command(b"hello") && may_be_in_multi.contains(&step.connection))
    });
}

/// `filter` removes the steps that are known to differ.
fn compare_scenarios(addresses: &[SocketAddr], seed_count: u64, filter: fn(&mut Vec<Step>)) {
    let redis = Redis::start_newest(&[]);
    let servers = [addresses, &[redis.address()]];
    let grammar = Grammar::parse(&[include_str!("grammar")]);
    let (mut reported, mut failed_seeds) = (BTreeSet::new(), Vec::new());
    for seed in seeds::range(1, seed_count) {
        let _guard = SeedGuard(seed);
        let (connection_count, mut steps) = generate(&grammar, seed);
        filter(&mut steps);
        let check = |steps: &[Step]| compare(servers, connection_count, steps);
        let Err(failure) = check(&steps) else { continue };
        failed_seeds.push(seed);
        if reported.len() == REPORTED_FAILURES_MAX {
            break;
        }
        if addresses.len() > 1 {
            // Shrinking would wait for the gateways at every attempt.
            let transcript: String = steps[..failure.0].iter().map(Step::to_string).collect();
            panic!("{transcript}{}", failure.1);
        }
        let (steps, (_, text)) = shrink(steps, failure, check);
        let transcript: String = steps.iter().map(Step::to_string).collect();
        if reported.insert(steps.last().map(Step::to_string)) {
            eprintln!("=== seed {seed}, {connection_count} connections\n{transcript}{text}");
        }
    }
    assert!(failed_seeds.is_empty(), "the servers differ for these seeds: {failed_seeds:?}");
}
