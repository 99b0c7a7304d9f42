//! Nodes that lose the unsynced tail of their log, as on power loss with `appendfsync everysec`.

use std::fs;

use quoris_tests::client::{query, query_text, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::{Node, copy_dir};
use quoris_tests::subprocess::cli;
use quoris_tests::wait;

use super::wait_until_replicated;

/// Starts a shard and returns it with the indexes of its leader and followers.
fn start_shard() -> (Cluster, [usize; 3]) {
    let arguments = ["--appendfsync", "no", "--cluster-node-timeout", "2000"];
    let cluster = Cluster::start(1, 3, &arguments);
    let leader = cluster.leaders()[0];
    (cluster, [0, 1, 2].map(|step| (leader + step) % 3))
}

/// Saves the current log as the state that survives [`lose_power`].
fn save_synced_log(node: &Node) {
    copy_dir(&node.data_dir().join("aof"), &node.dir().join("synced"));
}

fn lose_power(node: &mut Node) {
    node.kill();
    fs::remove_dir_all(node.data_dir().join("aof")).expect("failed to remove the directory");
    copy_dir(&node.dir().join("synced"), &node.data_dir().join("aof"));
}

fn set_key(leader: &Node, value: &str, times: usize) {
    for _ in 0..times {
        wait::until("the write is acknowledged", || {
            (text(&query(leader.address(), &format!("SET key {value}")).ok()?) == "OK")
                .then_some(())
        });
    }
}

/// Makes 50 writes that the followers will lose.
fn write_unsynced(cluster: &Cluster, leader: usize, followers: [usize; 2]) {
    set_key(&cluster.nodes[leader], "synced", 1);
    for follower in followers {
        wait_until_replicated(&cluster.nodes[follower], "key", "synced");
        save_synced_log(&cluster.nodes[follower]);
    }
    set_key(&cluster.nodes[leader], "lost", 50);
}

/// Makes the followers lose power and elect a leader, which writes a new value. Returns its index.
fn elect_after_power_loss(cluster: &mut Cluster, followers: [usize; 2]) -> usize {
    for step in [lose_power, Node::restart] {
        for follower in followers {
            step(&mut cluster.nodes[follower]);
        }
    }
    cluster.wait_until_healthy();
    let leader = cluster.leaders()[0];
    set_key(&cluster.nodes[leader], "new", 1);
    leader
}

fn assert_rejoins(cluster: &mut Cluster, node: usize, leader: usize) {
    cluster.nodes[node].restart();
    set_key(&cluster.nodes[leader], "newer", 1);
    wait_until_replicated(&cluster.nodes[node], "key", "newer");
}

#[test]
fn follower_recovers_lost_log_tail() {
    let (mut cluster, [leader, follower, _]) = start_shard();
    save_synced_log(&cluster.nodes[follower]);
    set_key(&cluster.nodes[leader], "confirmed", 20);
    wait_until_replicated(&cluster.nodes[follower], "key", "confirmed");
    lose_power(&mut cluster.nodes[follower]);
    cluster.nodes[follower].restart();
    wait_until_replicated(&cluster.nodes[follower], "key", "confirmed");
}

#[test]
fn node_ahead_of_quorum_stops_and_is_repaired() {
    let (mut cluster, [ahead, followers @ ..]) = start_shard();
    write_unsynced(&cluster, ahead, followers);
    assert_eq!(query_text(cluster.nodes[ahead].address(), "SAVE"), "OK");
    cluster.nodes[ahead].kill();
    let leader = elect_after_power_loss(&mut cluster, followers);

    let output = cluster.nodes[ahead].run_until_exit();
    assert!(format!("{output:?}").contains("writes that its shard has lost"), "{output:?}");
    let preserved = super::wiped::lost_writes(&cluster.nodes[ahead]);
    assert!(preserved.matches("SET key lost").count() >= 50, "{preserved}");
    let (dir, other) = (cluster.nodes[ahead].data_dir(), cluster.nodes[leader].address());
    cli(&["repair", dir.to_str().expect("the text is UTF-8"), &other.to_string()]).success();
    assert_rejoins(&mut cluster, ahead, leader);
}

#[test]
fn node_recovers_from_crash_between_snapshot_install_and_log_truncation() {
    let (mut cluster, [deposed, followers @ ..]) = start_shard();
    write_unsynced(&cluster, deposed, followers);
    cluster.nodes[deposed].kill();
    let leader = elect_after_power_loss(&mut cluster, followers);
    assert_eq!(query_text(cluster.nodes[leader].address(), "SAVE"), "OK");
    copy_dir(
        &cluster.nodes[leader].data_dir().join("snapshots"),
        &cluster.nodes[deposed].data_dir().join("snapshots"),
    );
    assert_rejoins(&mut cluster, deposed, leader);
}
