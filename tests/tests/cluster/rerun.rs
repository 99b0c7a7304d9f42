//! Membership commands validate before they change anything, and can be interrupted and rerun.
//!
//! Exit code of `cluster-cli` checked here: 4 (rejected, nothing changed).

use std::collections::BTreeSet;
use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use quoris_tests::client::{RespConnection, query, query_text, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::migration::jobs;
use quoris_tests::node::Node;
use quoris_tests::ports::free_port;
use quoris_tests::seeds;
use quoris_tests::seeds::Random;
use quoris_tests::subprocess::{Process, cli, kill};
use quoris_tests::{binaries, wait};

use super::wiped::wipe;

const ARGUMENTS: &[&str] = &super::NODE_TIMEOUT;

fn address(node: &Node) -> String {
    node.address().to_string()
}

fn node_id(node: &Node) -> String {
    wait::until("the node replies", || {
        Some(text(&RespConnection::connect(node.address()).ok()?.call(&["CLUSTER", "MYID"]).ok()?))
    })
}

/// Waits until `observer` lists exactly these nodes as members.
fn assert_members(observer: &Node, expected: &[&Node]) {
    let expected: BTreeSet<String> = expected.iter().map(|node| node_id(node)).collect();
    wait::until("the cluster has the expected members", || {
        let listed = query_text(observer.address(), "CLUSTER NODES");
        let ids: BTreeSet<String> = listed.lines().map(|line| line[..40].to_owned()).collect();
        (ids == expected).then_some(())
    });
}

#[test]
fn existing_member_cannot_be_added_or_replace_another() {
    let cluster = Cluster::start(2, 3, ARGUMENTS);
    let [own, other] = ["a", "b"].map(|key| cluster.members_of(key));
    let [old, peer, foreign] =
        [own[0], own[1], other[0]].map(|index| address(&cluster.nodes[index]));
    for command in [
        &["replace-node", &old, &foreign][..],
        &["replace-node", &old, &peer],
        &["replace-node", &old, &old],
        &["add-node", "--shard", &old, &foreign],
        &["add-shard", &foreign],
        &["remove-node", &old, &peer, &address(&cluster.nodes[own[2]])],
    ] {
        let result = cli(&[command, &["--yes", "--node", &peer]].concat());
        assert_eq!(result.code, Some(4), "{result:#?}");
    }
    assert_members(&cluster.nodes[0], &cluster.nodes.iter().collect::<Vec<_>>());
}

#[test]
fn replacing_a_node_by_itself_can_be_resumed() {
    let mut cluster = Cluster::start(1, 3, ARGUMENTS);
    wipe(&mut cluster.nodes[2]);
    cluster.nodes[2].restart();
    let (seed, node) = (address(&cluster.nodes[0]), address(&cluster.nodes[2]));
    let command = ["replace-node", "--yes", "--node", &seed, &node, &node];
    cli(&[&command[..], &["--detach"]].concat()).success();
    cli(&command).success();
    assert_members(&cluster.nodes[0], &cluster.nodes.iter().collect::<Vec<_>>());
}

#[test]
fn node_that_never_accepted_its_invitation_can_be_replaced() {
    let cluster = Cluster::start(1, 3, ARGUMENTS);
    let (invited, new) = (Node::start(ARGUMENTS), Node::start(ARGUMENTS));
    let (id, port, bus_port) = (node_id(&invited), invited.address().port(), invited.bus_port());
    let invite = format!("CLUSTER INVITE {id} 127.0.0.1 {port} {bus_port}");
    let seed = &cluster.nodes[0];
    wait::until("the node is listed as a member", || {
        query_text(seed.address(), &invite);
        query_text(seed.address(), "CLUSTER NODES").contains(&id).then_some(())
    });
    cli(&["replace-node", "--yes", "--node", &address(seed), &id, &address(&new)]).success();
    assert_members(seed, &cluster.nodes.iter().chain([&new]).collect::<Vec<_>>());
}

#[test]
fn add_node_fails_if_another_command_removes_the_node() {
    let cluster = Cluster::start(1, 3, ARGUMENTS);
    // The members cannot reach the node, so it never catches up.
    let new = Node::start(&["--cluster-announce-bus-port", &free_port().to_string()]);
    let (seed, id, new_address) = (address(&cluster.nodes[0]), node_id(&new), address(&new));
    let add_node =
        thread::spawn(move || cli(&["add-node", "--yes", "--node", &seed, &new_address]));
    wait::until("the node has accepted its invitation", || {
        text(&query(new.address(), "CLUSTER INFO").ok()?).contains("state:joined").then_some(())
    });
    wait::until("the node is removed", || {
        (query_text(cluster.nodes[0].address(), &format!("CLUSTER FORGET {id}")) == "OK")
            .then_some(())
    });
    let result = add_node.join().expect("the command exits");
    assert!(result.code == Some(5) && result.stderr.contains("was removed"), "{result:#?}");
}

#[test]
fn unresponsive_leaving_node_is_not_assumed_dead() {
    let mut cluster = Cluster::start(1, 3, ARGUMENTS);
    let leader = cluster.leader_of("key");
    let (seed, other) =
        (address(&cluster.nodes[leader]), address(&cluster.nodes[(leader + 1) % 3]));
    cli(&["remove-node", "--yes", "--node", &seed, &other]).success();
    // A node that is really dead does not keep the command waiting either.
    cluster.nodes[(leader + 1) % 3].kill();
    cli(&["remove-node", "--yes", "--node", &seed, &other]).success();

    // In a shard of two, the leaving node is needed until the very end.
    let leaving = &cluster.nodes[(leader + 2) % 3];
    let (leaving_id, pid) =
        (node_id(leaving), leaving.pid().expect("the node is running").to_string());
    let forget = format!("CLUSTER FORGET {leaving_id}");
    assert_eq!(query_text(cluster.nodes[leader].address(), &forget), "OK");
    assert!(kill("-STOP", &pid));
    let result = cli(&["remove-node", "--yes", "--timeout", "1", "--node", &seed, &leaving_id]);
    if result.code == Some(0) {
        assert_eq!(
            query_text(cluster.nodes[leader].address(), "SET key value"),
            "OK",
            "{result:#?}"
        );
    } else {
        assert!(result.stderr.contains("keep it running"), "{result:#?}");
    }
}

#[test]
fn remove_shard_does_not_report_success_if_a_node_has_joined_the_shard() {
    let cluster = Cluster::start(2, 1, &["--migration-max-bytes-per-sec", "1"]);
    let leaving = cluster.leader_of("key");
    let [old, seed] = [leaving, 1 - leaving].map(|node| address(&cluster.nodes[node]));
    for key in 0..200 {
        let request = format!("SETRANGE {{key}}{key} 10000 x");
        assert_eq!(query_text(cluster.nodes[leaving].address(), &request), "10001");
    }
    let mut command = Command::new(binaries::cli());
    command.args(["remove-shard", "--yes", "--node", &seed, &old]);
    let mut removal = Process::spawn(command, "");
    wait::until("the slots are migrating", || {
        (!jobs(cluster.nodes[leaving].address()).is_empty()).then_some(())
    });
    let new = Node::start(&[]);
    cli(&["add-node", "--yes", "--node", &seed, "--shard", &old, &address(&new)]).success();
    cli(&["config", "set", "migration-max-bytes-per-sec", "0", "--yes", "--node", &seed]).success();
    let output = wait::until("the command exits", || removal.try_finish());
    assert!(output.code == Some(5) && output.stderr.contains("has joined"), "{output:#?}");
}

/// Kills a command at random moments.
struct Interrupter(Random);

impl Interrupter {
    /// Interrupts the command a few times, and then runs it to completion, twice.
    fn run(&mut self, args: &[&str]) {
        let args = [args, &["--yes"]].concat();
        for _ in 0..3 {
            // Most changes are made in the first moments, so short delays are favored.
            let scale = 16 << self.0.below(7);
            let delay = Duration::from_millis(self.0.below(scale) as u64);
            println!("{args:?} is killed after {delay:?}");
            let mut command = Command::new(binaries::cli());
            command.args(&args).stdout(Stdio::null()).stderr(Stdio::null());
            let mut child = command.spawn().expect("failed to start cluster-cli");
            thread::sleep(delay);
            child.kill().expect("failed to kill the process");
            child.wait().expect("failed to wait for the process");
        }
        cli(&args).success();
        cli(&args).success();
    }
}

/// The environment variables `FROM` (the first seed) and `SEEDS` (their number) select the runs.
#[test]
#[expect(clippy::many_single_char_names, reason = "the nodes are named a to g")]
fn every_membership_command_can_be_interrupted_and_rerun() {
    for seed in seeds::range(1, 1) {
        println!("seed {seed}");
        let mut interrupter = Interrupter(Random(seed));
        let mut nodes: Vec<Node> = (0..7).map(|_| Node::start(ARGUMENTS)).collect();
        let addresses: Vec<String> = nodes.iter().map(address).collect();
        let [a, b, c, d, e, f, g] = [0, 1, 2, 3, 4, 5, 6].map(|index| addresses[index].as_str());
        let assert_member_indexes = |nodes: &[Node], members: &[usize]| {
            let expected: Vec<&Node> = members.iter().map(|index| &nodes[*index]).collect();
            assert_members(expected[0], &expected);
        };
        interrupter.run(&["create", a, b, c]);
        assert_member_indexes(&nodes, &[0, 1, 2]);
        wait::until("a key is written", || {
            nodes[..3]
                .iter()
                .any(|node| query_text(node.address(), "SET key value") == "OK")
                .then_some(())
        });
        interrupter.run(&["add-node", "--node", a, d, e]);
        assert_member_indexes(&nodes, &[0, 1, 2, 3, 4]);
        // The shard has the maximum of five members, and the command uses the node that it removes
        // as its seed.
        interrupter.run(&["replace-node", "--node", a, a, f]);
        assert_member_indexes(&nodes, &[1, 2, 3, 4, 5]);
        interrupter.run(&["remove-node", "--node", b, d, e]);
        assert_member_indexes(&nodes, &[1, 2, 5]);
        for removed in [0, 3, 4] {
            nodes[removed].kill();
        }
        wipe(&mut nodes[2]);
        nodes[2].restart();
        interrupter.run(&["replace-node", "--node", b, c, c]);
        assert_member_indexes(&nodes, &[1, 2, 5]);
        interrupter.run(&["add-shard", "--node", b, g]);
        assert_member_indexes(&nodes, &[1, 2, 5, 6]);
        interrupter.run(&["remove-shard", "--node", g, b]);
        assert_member_indexes(&nodes, &[6]);
        assert_eq!(query_text(nodes[6].address(), "GET key"), "value");
    }
}

#[test]
fn a_shard_whose_invitation_was_repeated_and_never_used_can_be_removed() {
    let cluster = Cluster::start(1, 3, ARGUMENTS);
    let invited = Node::start(ARGUMENTS);
    let (id, port, bus_port) = (node_id(&invited), invited.address().port(), invited.bus_port());
    let invite = format!("CLUSTER INVITE {id} 127.0.0.1 {port} {bus_port} NEWSHARD\r\n");
    // Each member draws a shard ID, because it has not seen the other requests yet.
    let connect = |node: &Node| RespConnection::connect(node.address()).expect("failed to connect");
    let mut connections: Vec<_> = cluster.nodes.iter().map(connect).collect();
    for connection in &mut connections {
        connection.send(invite.as_bytes()).expect("failed to send");
    }
    for connection in &mut connections {
        let reply = connection.reply().expect("the server replies");
        assert!(reply.as_error().is_none_or(|it| it.ends_with("[ChangeInDoubt]")), "{reply:?}");
    }

    let advice = wait::until("`doctor` suggests removing the shard", || {
        let output = cli(&["doctor", "--json", &address(&cluster.nodes[0])]);
        let report: serde_json::Value = output.stdout.parse().ok()?;
        let command = report["findings"][0]["command"].as_str()?;
        command.contains("remove-shard").then(|| format!("{command} --yes"))
    });
    cli(&advice.split(' ').skip(1).collect::<Vec<_>>()).success();
    cluster.wait_until_healthy();
}
