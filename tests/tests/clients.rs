//! Popular client libraries against a cluster of three three-node shards, including a leader
//! failure.
//!
//! The client programs are in `clients/`. Each reads back all acknowledged writes and prints their
//! count as its last line.

use std::process::Command;

use quoris_tests::binaries::root;
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::prerequisite::skip;
use quoris_tests::program::{self, Program};
use quoris_tests::subprocess::{run, run_command};

/// The long node timeout avoids spurious elections on a machine that runs nine debug builds.
fn start_cluster() -> Cluster {
    Cluster::start(3, 3, &["--cluster-node-timeout", "2000", "--appendfsync", "no"])
}

/// Stops the program's writes and checks its final report.
fn stop_and_verify(mut program: Program) {
    program.write_line("stop");
    let line = program.read_line();
    let count = line
        .strip_prefix("all ")
        .and_then(|rest| rest.strip_suffix(" acknowledged writes verified")?.parse::<u64>().ok());
    assert!(count.is_some_and(|count| count >= 128), "{line}");
    program.assert_success();
}

/// Builds the redis-py program; `kind` is `cluster` or `plain`.
fn python(kind: &str, node: &Node) -> Command {
    let mut command = program::python("tests/clients/redis_py.py");
    command.arg(kind);
    with_address(node, command)
}

/// Builds a Node.js client program.
fn javascript(program: &str, node: &Node) -> Command {
    with_address(node, program::javascript(&format!("tests/clients/{program}")))
}

fn with_address(node: &Node, mut command: Command) -> Command {
    command.arg("127.0.0.1").arg(node.address().port().to_string());
    command
}

/// Kills a leader, waits for its successor, and returns the index of the killed node.
fn kill_a_leader(cluster: &mut Cluster) -> usize {
    let leader = cluster.leader_of("whose:leader:dies");
    cluster.nodes[leader].kill();
    cluster.wait_until_healthy();
    leader
}

fn assert_survives_failover(build_command: impl FnOnce(&Node) -> Command) {
    let cluster = &mut start_cluster();
    let program = Program::start(build_command(&cluster.nodes[0]));
    assert_eq!(program.read_line(), "ready");
    kill_a_leader(cluster);
    stop_and_verify(program);
}

#[test]
fn redis_py_survives_failover() {
    assert_survives_failover(|node| python("cluster", node));
}

#[test]
fn ioredis_survives_failover() {
    assert_survives_failover(|node| javascript("ioredis.js", node));
}

#[test]
fn node_redis_survives_failover() {
    let cluster = &mut start_cluster();
    let program = Program::start(javascript("node_redis.js", &cluster.nodes[0]));
    assert_eq!(program.read_line(), "ready");
    let killed = kill_a_leader(cluster);
    // node-redis refreshes its slot map only after a redirect, so the killed node must come
    // back.
    cluster.nodes[killed].restart();
    stop_and_verify(program);
}

/// Runs a program that loads functions and scripts on all shards to completion, without failures.
fn run_fan_out(build_command: impl FnOnce(&Node) -> Command) {
    let cluster = &mut start_cluster();
    let program = Program::start(build_command(&cluster.nodes[0]));
    assert_eq!(program.read_line(), "2 rounds");
    program.assert_success();
}

#[test]
fn redis_py_loads_functions_and_scripts_on_all_shards() {
    run_fan_out(|node| with_address(node, program::python("tests/clients/fan_out.py")));
}

#[test]
fn ioredis_loads_functions_and_scripts_on_all_shards() {
    run_fan_out(|node| javascript("fan_out.js", node));
}

/// Runs a program that exercises common commands and finds all the keys it created.
fn run_smoke_test(command: Command) {
    let cluster = &mut start_cluster();
    assert_eq!(run_command(with_address(&cluster.nodes[0], command), "").success(), "300 keys\n");
}

#[test]
fn valkey_glide_and_coredis_work_with_cluster() {
    for library in ["glide", "coredis"] {
        let mut command = program::python("tests/clients/smoke.py");
        command.arg(library);
        run_smoke_test(command);
    }
}

#[test]
fn php_and_ruby_clients_work_with_cluster() {
    for (language, probe, program) in
        [("php", ["--ri", "redis"], "smoke.php"), ("ruby", ["-rredis", "-e1"], "smoke.rb")]
    {
        if !Command::new(language).args(probe).output().is_ok_and(|output| output.status.success())
        {
            skip(&format!("{language}-redis is not installed"));
            continue;
        }
        let mut command = Command::new(language);
        command.arg(root().join("tests/clients").join(program));
        run_smoke_test(command);
    }
}

#[test]
fn redis_py_survives_single_node_restart() {
    let mut node = Node::start(&[]);
    let program = Program::start(python("plain", &node));
    assert_eq!(program.read_line(), "ready");
    node.kill();
    node.restart();
    stop_and_verify(program);
}

#[test]
fn redis_cli_follows_redirections() {
    let cluster = &mut start_cluster();
    let keys = 0..200;
    let run_redis_cli = |cluster: &Cluster, node: usize, line: fn(u32) -> String| {
        let port = cluster.nodes[node].address().port().to_string();
        let input: String = keys.clone().map(line).collect();
        run("redis-cli", &["-c", "-p", &port], &input).success()
    };
    let output = run_redis_cli(cluster, 0, |key| format!("SET cli:{key} {key}\n"));
    assert_eq!(output.lines().filter(|line| *line == "OK").count(), 200, "{output}");
    let killed = kill_a_leader(cluster);
    let output = run_redis_cli(cluster, (killed + 1) % 9, |key| format!("GET cli:{key}\n"));
    let values: Vec<&str> = output.lines().filter(|line| !line.starts_with("->")).collect();
    let expected: Vec<String> = keys.map(|key| key.to_string()).collect();
    assert_eq!(values, expected, "{output}");
}

#[test]
fn redis_cli_cluster_check_passes() {
    let cluster = &mut start_cluster();
    let address = cluster.nodes[4].address().to_string();
    let output = run("redis-cli", &["--cluster", "check", &address], "").success();
    assert!(output.contains("[OK] All nodes agree about slots configuration."), "{output}");
    assert!(output.contains("[OK] All 16384 slots covered."), "{output}");
    assert_eq!(output.matches("additional replica(s)").count(), 3, "{output}");
}

#[test]
fn redis_benchmark_finds_all_leaders() {
    let cluster = &mut start_cluster();
    let killed = kill_a_leader(cluster);
    let port = cluster.nodes[(killed + 1) % 9].address().port().to_string();
    let arguments = ["--cluster", "-p", &port, "-t", "set,get", "-P", "16", "-q"];
    let result = run("redis-benchmark", &[&arguments, &["-n", "20000"][..]].concat(), "");
    // Matches both "Error" and "error".
    assert!(!result.stderr.contains("rror"), "{result:#?}");
    let output = result.success();
    assert!(output.contains("Cluster has 3 master nodes"), "{output}");
    assert_eq!(output.matches("requests per second").count(), 2, "{output}");
}
