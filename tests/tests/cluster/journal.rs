//! The event log, as shown by `cluster-cli log events`.

use std::process::{Command, Stdio};

use quoris_tests::cluster::Cluster;
use quoris_tests::tool::cli;
use quoris_tests::wire::{ask, text};
use quoris_tests::{binaries, wait};

/// Returns the output of `log events` for node `at`.
fn story(cluster: &Cluster, at: usize) -> String {
    cli(&["log", "events", &cluster.nodes[at].address().to_string()]).success()
}

#[test]
fn a_failover_is_told_once_by_whoever_is_asked() {
    let mut cluster = Cluster::start(1, 3, &[]);
    let killed = cluster.leaders()[0];
    let killed_address = cluster.nodes[killed].address().to_string();
    let asked = (killed + 1) % 3;
    let follow = Command::new(binaries::cli())
        .args(["log", "events", "--follow", "--json", "--since", "7d"])
        .arg(cluster.nodes[asked].address().to_string())
        .stdout(Stdio::piped())
        .spawn();
    let mut follow = follow.expect("cluster-cli was built");

    cluster.nodes[killed].kill();
    let lost = format!("{killed_address} is unreachable");
    let told = wait::until("the failure is reported", || {
        let told = story(&cluster, asked);
        (told.contains(&lost) && told.contains("ms without a leader")).then_some(told)
    });
    assert_eq!(told.matches(&lost).count(), 1, "{told}");
    assert_eq!(told.matches("the cluster was formed: 3 nodes, 1 shards").count(), 1, "{told}");
    let next = cluster.nodes[cluster.leaders()[0]].address();
    assert!(told.contains(&format!("{next} leads shard ")), "{told}");
    let times: Vec<_> = told.lines().filter_map(|line| line.split(' ').next()).collect();
    assert!(times.is_sorted(), "{told}");

    cluster.nodes[killed].restart();
    let found = format!("{killed_address} is reachable again");
    wait::until("the recovery is reported", || story(&cluster, asked).contains(&found).then_some(()));
    // `--follow` has printed the same events.
    let mut lines = std::io::BufRead::lines(std::io::BufReader::new(
        follow.stdout.take().expect("it is piped"),
    ));
    let seen = lines.any(|line| line.expect("valid UTF-8").contains(&found));
    assert!(seen, "the followed output ended early");
    follow.kill().expect("a child process");
    follow.wait().expect("a child process");
}

#[test]
fn a_node_remembers_its_earlier_lives() {
    let mut cluster = Cluster::start(1, 1, &[]);
    let node = &mut cluster.nodes[0];
    let address = node.address();
    let call = |line: &str| text(&ask(address, line).expect("a reply"));
    assert_eq!(call("CONFIG SET maxclients 777 requirepass secret"), "OK");
    node.terminate().expect("it is asked to stop");
    node.restart();
    // The password persists across the restart.
    let told = cli(&["log", "events", &address.to_string(), "--password", "secret"]).success();
    for part in ["maxclients set to '777'", "requirepass set to '(redacted)'", "stopped: shutdown"]
    {
        assert!(told.contains(part), "{part} is not in {told}");
    }
    assert!(!told.contains("secret"), "{told}");
}
