//! A node with a full disk stops leading, and resumes when space is available.

use std::net::TcpListener;
use std::time::{Duration, Instant};
use std::{fs, thread};

use quoris_tests::client::{RespConnection, query, query_text, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::subprocess::cli;
use quoris_tests::wait;
use serde_json::Value;

use super::{
    ARGUMENTS, FIRST, LAST, assert_filled, assert_refused, fill, recover, send, wait_for_finding,
    wait_until_check_passes,
};
use crate::cluster::recovery::start_pausing_proxy;

/// Makes positioned writes fail with `ENOSPC` while the file `$DISK_FULL` exists. If that file is
/// empty, even overwrites fail, as on a copy-on-write file system.
const DISK_FULL_PRELOAD: &str = r#"
#include <errno.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>
ssize_t pwrite64(int fd, const void *bytes, size_t len, off_t offset) {
    struct stat flag, file;
    if (stat(getenv("DISK_FULL"), &flag) == 0 && fstat(fd, &file) == 0
        && (flag.st_size == 0 || offset + len > file.st_size)) {
        errno = ENOSPC;
        return -1;
    }
    return syscall(SYS_pwrite64, fd, bytes, len, offset);
}
"#;

/// Starts a node whose disk is full while the file `full` exists in its directory.
fn start_with_fillable_disk(arguments: &[&str]) -> Node {
    let mut node = Node::prepare(&[], arguments);
    let flag = format!("DISK_FULL={}", node.dir().join("full").display());
    node.set_launcher(&["env", &node.compile_preload(DISK_FULL_PRELOAD), &flag]);
    node.restart();
    node
}

/// Waits for the writes that a node still makes after it has answered `PING`: the first elections
/// of both groups, and the opening of the event log.
fn wait_until_started(cluster: &Cluster) {
    wait_until_check_passes(cluster);
    for node in &cluster.nodes {
        wait::until("the event log is open", || {
            query(node.address(), "CLUSTER EVENTS").ok().filter(|it| it.as_error().is_none())
        });
    }
}

fn start_single_node_without_persistence() -> Node {
    let node = start_with_fillable_disk(&["--persistence", "none"]);
    let mut cluster = Cluster::from_nodes(1, vec![node]);
    wait_until_started(&cluster);
    cluster.nodes.remove(0)
}

fn start_shards_with_fillable_disks(shards: usize, arguments: &[&str]) -> Cluster {
    let arguments = [&ARGUMENTS[..], arguments].concat();
    let nodes = (0..3 * shards).map(|_| start_with_fillable_disk(&arguments));
    let cluster = Cluster::bootstrap(shards, nodes.collect());
    wait_until_started(&cluster);
    cluster
}

fn start_with_fillable_disks(arguments: &[&str]) -> Cluster {
    start_shards_with_fillable_disks(1, arguments)
}

#[test]
fn a_leader_steps_down_if_a_background_write_finds_its_disk_full() {
    let cluster = start_with_fillable_disks(&[]);
    // The leader writes its watermark within a second after a write, unless it has just done so.
    wait::until("a leader has failed to write its watermark", || {
        assert_eq!(send(&cluster, &format!("SET {FIRST} 1")), "OK");
        let leader = &cluster.nodes[cluster.leader_of(FIRST)];
        let (flag, filled_at) = (leader.dir().join("full"), Instant::now());
        fs::write(&flag, "").expect("failed to create the file");
        let has_failed = wait::until("the watermark is due", || {
            let has_failed = leader.log().contains("write the watermark");
            (has_failed || filled_at.elapsed() > Duration::from_secs(3)).then_some(has_failed)
        });
        if !has_failed {
            fs::remove_file(flag).expect("failed to remove the file");
        }
        has_failed.then_some(())
    });
    wait::until("another node leads", || {
        let accepts = |node: &Node| query_text(node.address(), "SET key 2") == "OK";
        cluster.nodes.iter().any(accepts).then_some(())
    });
}

#[test]
fn a_full_disk_is_survived_without_a_restart() {
    let mut cluster = start_with_fillable_disks(&[]);
    fill(&cluster, "before");
    let members = cluster.members_of(FIRST);
    // First the leader's disk fills up, and then all disks.
    for (full, value) in [(&members[..1], "one"), (&members[..], "all")] {
        let flags: Vec<_> =
            full.iter().map(|node| cluster.nodes[*node].dir().join("full")).collect();
        let leader = cluster.nodes[cluster.leader_of(FIRST)].address();
        flags.iter().for_each(|flag| fs::write(flag, "").expect("failed to create the file"));
        assert_ne!(query_text(leader, "SET rejected 1"), "OK");
        wait_for_finding(&cluster, "cannot write its log");
        if full.len() == 1 {
            fill(&cluster, value);
            wait::until("the node redirects clients", || {
                query_text(leader, "GET key:0").starts_with("MOVED").then_some(())
            });
        }
        flags.iter().for_each(|flag| fs::remove_file(flag).expect("failed to remove the file"));
        wait_until_check_passes(&cluster);
        assert_filled(&cluster, "one");
        assert!(!cluster.nodes.iter_mut().any(Node::has_exited));
    }
}

/// A vote cannot be recorded if overwrites fail, so a slow machine must not cause an election.
const IN_MEMORY: [&str; 4] = ["--persistence", "none", "--cluster-node-timeout", "3000"];

/// Fills the disks of `nodes`, and waits until `count` of them have noticed.
fn fill_disks(cluster: &Cluster, nodes: &[usize], count: usize) {
    let nodes: Vec<&Node> = nodes.iter().map(|node| &cluster.nodes[*node]).collect();
    for node in &nodes {
        fs::write(node.dir().join("full"), "").expect("failed to create the file");
    }
    // Each check appends an entry to the topology log.
    wait::until("the nodes have noticed", || {
        cli(&["check", &nodes[0].address().to_string()]);
        let noticed = nodes.iter().filter(|node| node.log().contains("the disk is full"));
        (noticed.count() >= count).then_some(())
    });
}

fn fill_disk_but_allow_overwrites(node: &Node) {
    let flag = node.dir().join("full");
    // A rename keeps the node from seeing the empty file.
    fs::write(flag.with_extension("new"), "overwrites succeed").expect("failed to write");
    fs::rename(flag.with_extension("new"), flag).expect("failed to rename the file");
}

fn free_disk(node: &Node) {
    fs::remove_file(node.dir().join("full")).expect("failed to remove the file");
}

#[test]
fn full_disks_lose_no_data_without_persistence() {
    let cluster = start_with_fillable_disks(&IN_MEMORY);
    fill(&cluster, "before");
    // The nodes sync the watermarks with their new votes up to a second later.
    let follower = &cluster.nodes[(cluster.leader_of(FIRST) + 1) % 3];
    cli(&["failover", "--yes", &follower.address().to_string()]).success();
    wait_until_check_passes(&cluster);
    fill_disks(&cluster, &[0, 1, 2], 2);
    fill(&cluster, "full");
    cluster.nodes.iter().for_each(free_disk);
    wait_until_check_passes(&cluster);
    assert_filled(&cluster, "full");
    assert!(!cluster.nodes.iter().any(|node| node.log().contains("a quorum has restarted")));
}

#[test]
fn an_election_succeeds_on_full_disks_without_persistence() {
    let cluster = start_with_fillable_disks(&IN_MEMORY);
    fill(&cluster, "before");
    let follower = &cluster.nodes[(cluster.leader_of(FIRST) + 1) % 3];
    // A pending sync of the topology's watermark would reveal the full disks before the election.
    std::thread::sleep(Duration::from_secs(2));
    for node in &cluster.nodes {
        fill_disk_but_allow_overwrites(node);
    }
    query_text(follower.address(), "CLUSTER FAILOVER");
    // The new leader records itself in the topology.
    wait::until("two nodes have noticed", || {
        let noticed = cluster.nodes.iter().filter(|node| node.log().contains("the disk is full"));
        (noticed.count() >= 2).then_some(())
    });
    fill(&cluster, "full");
    cluster.nodes.iter().for_each(free_disk);
    wait_until_check_passes(&cluster);
    assert_filled(&cluster, "full");
}

/// The other follower cannot be elected, because it lacks acknowledged writes.
#[test]
fn a_follower_with_a_full_disk_and_the_longest_log_is_elected() {
    let mut cluster = start_with_fillable_disks(&IN_MEMORY);
    let leader = cluster.leader_of(FIRST);
    let [full, lagging] = [1, 2].map(|step| (leader + step) % 3);
    fill_disks(&cluster, &[full], 1);
    fill_disk_but_allow_overwrites(&cluster.nodes[full]);
    cluster.nodes[lagging].signal("-STOP");
    // This is more than the socket buffers of the paused node can hold.
    let command = format!("SET big {}", "x".repeat(1 << 20));
    for _ in 0..32 {
        assert_eq!(query_text(cluster.nodes[leader].address(), &command), "OK");
    }
    assert_eq!(query_text(cluster.nodes[leader].address(), "SET key last"), "OK");
    cluster.nodes[leader].kill();
    cluster.nodes[lagging].signal("-CONT");
    wait::until("the node serves the last write", || {
        (query_text(cluster.nodes[full].address(), "GET key") == "last").then_some(())
    });
}

#[test]
fn log_events_fails_if_no_event_log_is_readable() {
    let node = start_single_node_without_persistence();
    fs::write(node.dir().join("full"), "").expect("failed to create the file");
    assert_eq!(query_text(node.address(), "CONFIG SET maxmemory-samples 7"), "OK");
    node.wait_for_log("the event log is unavailable");
    let output = cli(&["log", "events", &node.address().to_string()]);
    assert_eq!(output.code, Some(3), "{output:?}");
    assert!(output.stderr.contains("event log is currently unreadable"), "{output:?}");
}

/// The node cannot change the membership.
#[test]
fn a_leader_with_a_full_disk_transfers_its_leadership_without_persistence() {
    let cluster = start_with_fillable_disks(&IN_MEMORY);
    fill(&cluster, "before");
    let leader = cluster.leader_of(FIRST);
    fill_disks(&cluster, &[leader], 1);
    wait::until("the node redirects clients", || {
        query_text(cluster.nodes[leader].address(), "GET key:0").starts_with("MOVED").then_some(())
    });
    assert_filled(&cluster, "before");
}

#[test]
fn a_single_node_without_persistence_keeps_its_data_whenever_its_disk_fills() {
    let node = start_single_node_without_persistence();
    let query = |command: &str| query_text(node.address(), command);
    assert_eq!(query("SET key 1"), "OK");
    for round in 0..2 {
        let change = format!("ACL SETUSER user{round} on");
        fs::write(node.dir().join("full"), "").expect("failed to create the file");
        assert_ne!(query(&change), "OK");
        free_disk(&node);
        wait::until("the topology accepts changes", || (query(&change) == "OK").then_some(()));
        assert_eq!(query("GET key"), "1");
    }
}

#[test]
fn a_full_disk_does_not_discard_the_event_log() {
    let cluster = start_with_fillable_disks(&IN_MEMORY);
    let leader = cluster.leader_of(FIRST);
    let node = &cluster.nodes[leader];
    // The node records the transfer of its leadership.
    fill_disks(&cluster, &[leader], 1);
    node.wait_for_log("the event log is un");
    free_disk(node);
    wait::until("the node records events again", || {
        let events = cli(&["log", "events", &node.address().to_string()]).stdout;
        events.contains("after the disk was full").then_some(())
    });
    assert!(!node.log().contains("set aside"));
}

#[test]
fn a_node_with_a_full_disk_receives_user_changes() {
    let cluster = start_with_fillable_disks(&IN_MEMORY);
    let leader = cluster.leader_of(FIRST);
    let full = (leader + 1) % 3;
    let accepts_user = || query_text(cluster.nodes[full].address(), "AUTH old secret") == "OK";
    assert_eq!(send(&cluster, "ACL SETUSER old on >secret"), "OK");
    wait::until("the node has the user", || accepts_user().then_some(()));
    fill_disks(&cluster, &[full], 1);
    wait::until("the user is deleted", || {
        query_text(cluster.nodes[leader].address(), "ACL DELUSER old").parse::<u8>().ok()
    });
    wait::until("the node rejects the user", || (!accepts_user()).then_some(()));
    wait::until("the node forwards a change", || {
        (query_text(cluster.nodes[full].address(), "ACL SETUSER new") == "OK").then_some(())
    });
    free_disk(&cluster.nodes[full]);
    wait_until_check_passes(&cluster);
    assert!(!accepts_user());
}

/// Another peer may know a leader that has one.
#[test]
fn a_node_with_a_full_disk_does_not_rely_on_a_topology_leader_without_a_quorum() {
    let cluster = start_with_fillable_disks(&IN_MEMORY);
    let topology_leader = |node: &Node| {
        let health = query_text(node.address(), "CLUSTER HEALTH");
        let health: Value = serde_json::from_str(&health).expect("the reply is JSON");
        [&health["topology"]["leader"], &health["polled_topology_leader"]].map(Value::clone)
    };
    let is_leader =
        |node: &Node| topology_leader(node)[0] == query_text(node.address(), "CLUSTER MYID");
    let leader = wait::until("a node leads", || cluster.nodes.iter().position(is_leader));
    let [full, other] = [1, 2].map(|step| (leader + step) % 3);
    fill_disks(&cluster, &[full], 1);
    let has_polled_leader = || !topology_leader(&cluster.nodes[full])[1].is_null();
    wait::until("the node polls the leader", || has_polled_leader().then_some(()));
    cluster.nodes[other].signal("-STOP");
    wait::until("the node looks for another leader", || (!has_polled_leader()).then_some(()));
}

#[test]
fn recover_changes_nothing_while_a_survivor_has_a_full_disk() {
    let mut cluster = start_with_fillable_disks(&IN_MEMORY);
    fill(&cluster, "before");
    let survivor = cluster.leader_of(FIRST);
    [1, 2].into_iter().for_each(|step| cluster.nodes[(survivor + step) % 3].kill());
    fill_disk_but_allow_overwrites(&cluster.nodes[survivor]);
    let output = recover(&cluster, &[]);
    // The node may have noticed by itself.
    assert_refused(
        &output,
        if output.stderr.contains("its log") { "storage" } else { "full disk" },
    );
    free_disk(&cluster.nodes[survivor]);
    wait::until("the recovery succeeds", || (recover(&cluster, &[]).code == Some(0)).then_some(()));
    assert_filled(&cluster, "before");
}

#[test]
fn recover_changes_nothing_if_a_survivor_fails_during_the_space_check() {
    let mut cluster = super::start(1, 3);
    super::kill(&mut cluster, &[1, 2]);
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let proxy = listener.local_addr().unwrap().to_string();
    let pauses = start_pausing_proxy(listener, cluster.nodes[0].address(), b"check_space");
    let recovery = thread::spawn(move || cli(&["recover", "--yes", &proxy]));
    let resume = wait::until("recover checks the disk space", || pauses.try_recv().ok());
    cluster.nodes[0].kill();
    drop(resume);
    let output = recovery.join().unwrap();
    assert_eq!(output.code, Some(3), "{output:#?}");
}

#[test]
fn a_reload_after_a_full_disk_does_not_readmit_a_deleted_user() {
    let mut cluster = start_with_fillable_disks(&[]);
    let leader = cluster.leader_of(FIRST);
    let (full, other) = ((leader + 1) % 3, (leader + 2) % 3);
    let address = cluster.nodes[full].address();
    let authenticate = || query(address, "AUTH old secret").ok().map(|reply| text(&reply) == "OK");
    assert_eq!(send(&cluster, "ACL SETUSER old on >secret"), "OK");
    wait::until("the node has the user", || authenticate().filter(|is_valid| *is_valid));
    fill_disks(&cluster, &[full], 1);
    wait::until("the user is deleted", || {
        query_text(cluster.nodes[leader].address(), "ACL DELUSER old").parse::<u8>().ok()
    });
    wait::until("the node rejects the user", || authenticate().filter(|is_valid| !is_valid));
    // The node cannot learn of the deletion again.
    [leader, other].into_iter().for_each(|node| cluster.nodes[node].kill());
    free_disk(&cluster.nodes[full]);
    wait::until("the node has reloaded", || {
        (cluster.nodes[full].log().rsplit_once("reloading")?.1.contains("ready")).then_some(())
    });
    assert_eq!(authenticate(), Some(false));
}

/// Starts two shards of three nodes without persistence, and fills the disks of the followers of
/// the shard of [`FIRST`]. Returns that shard's leader and followers.
fn start_two_shards_with_full_followers() -> (Cluster, usize, [usize; 2]) {
    let cluster = start_shards_with_fillable_disks(2, &IN_MEMORY);
    let leader = cluster.leader_of(FIRST);
    let shard_of = |node: usize| query_text(cluster.nodes[node].address(), "CLUSTER MYSHARDID");
    let followers = (0..6).filter(|node| *node != leader && shard_of(*node) == shard_of(leader));
    let followers: [usize; 2] =
        followers.collect::<Vec<_>>().try_into().expect("a shard has 3 nodes");
    fill_disks(&cluster, &followers, 2);
    followers.iter().for_each(|node| fill_disk_but_allow_overwrites(&cluster.nodes[*node]));
    (cluster, leader, followers)
}

#[test]
fn a_leader_with_a_full_disk_serves_and_migrates_the_slots_that_have_arrived_since() {
    let (mut cluster, leader, followers) = start_two_shards_with_full_followers();
    let (source, get) = (cluster.leader_of(LAST), format!("GET {LAST}"));
    let move_slot = |cluster: &Cluster, target: usize| {
        let [via, to] = [source, target].map(|node| cluster.nodes[node].address().to_string());
        cli(&["reshard", "--slots", "15495", "--to", &to, "--yes", "--node", &via]).success();
    };
    assert_eq!(send(&cluster, &format!("SET {LAST} moved")), "OK");
    move_slot(&cluster, leader);
    cluster.nodes[leader].kill();
    cluster.nodes[leader].restart();
    wait::until("a follower serves the slot", || {
        followers.iter().find(|node| query_text(cluster.nodes[**node].address(), &get) == "moved")
    });
    move_slot(&cluster, source);
    assert_eq!(send(&cluster, &get), "moved");
}

#[test]
fn followers_with_full_disks_do_not_allow_a_script_to_start_without_persistence() {
    let cluster =
        start_with_fillable_disks(&[&IN_MEMORY[..], &["--script-time-limit", "1"]].concat());
    fill(&cluster, "before");
    let leader = cluster.leader_of(FIRST);
    let followers = [1, 2].map(|step| (leader + step) % 3);
    fill_disks(&cluster, &followers, 2);
    fill(&cluster, "full");
    let script = ["EVAL", "redis.call('SET', 'a', 1) redis.call('FLUSHDB') while true do end", "0"];
    let mut conn =
        RespConnection::connect(cluster.nodes[leader].address()).expect("failed to connect");
    let mut call = |args: &[&str]| text(&conn.call(args).expect("the server replies"));
    // Each follower reports its full disk when it acknowledges an entry.
    assert_eq!([call(&["SET", "key", "1"]), call(&["WAIT", "2", "0"])], ["OK", "2"]);
    let reply = call(&script);
    assert!(reply.starts_with("TRYAGAIN"), "{reply}");
    assert_filled(&cluster, "full");
}

/// With one node dead, the shard could not elect a leader if another discarded its data.
#[test]
fn two_survivors_with_full_disks_resume_without_persistence() {
    let mut cluster = start_with_fillable_disks(&IN_MEMORY);
    fill(&cluster, "before");
    let leader = cluster.leader_of(FIRST);
    let followers = [1, 2].map(|step| (leader + step) % 3);
    fill_disks(&cluster, &followers, 2);
    cluster.nodes[leader].kill();
    let survivors = followers.map(|node| &cluster.nodes[node]);
    survivors.iter().for_each(|node| node.wait_for_log("cannot campaign until space is freed"));
    survivors.into_iter().for_each(free_disk);
    wait::until("only the dead node is missing", || {
        (cli(&["check", &survivors[0].address().to_string()]).code == Some(6)).then_some(())
    });
    assert_filled(&cluster, "before");
    assert!(!survivors.iter().any(|node| node.log().contains("reloading")));
}

#[test]
fn a_leader_with_a_full_disk_starts_no_transfer_that_needs_its_vote_without_persistence() {
    let mut cluster = start_with_fillable_disks(&IN_MEMORY);
    fill(&cluster, "before");
    let leader = cluster.leader_of(FIRST);
    cluster.nodes[(leader + 1) % 3].kill();
    fill_disks(&cluster, &[leader], 1);
    let leader = &cluster.nodes[leader];
    assert_eq!(query_text(leader.address(), "CLUSTER DRAIN"), "OK");
    leader.wait_for_log("the other voters do not form a quorum");
    fill(&cluster, "full");
}

/// The follower could not record the new membership, and the shard would lose its quorum.
#[test]
fn a_dead_node_is_not_replaced_while_the_other_follower_has_a_full_disk() {
    let mut cluster = start_with_fillable_disks(&IN_MEMORY);
    let leader = cluster.leader_of(FIRST);
    let [full, dead] = [1, 2].map(|step| (leader + step) % 3);
    fill_disks(&cluster, &[full], 1);
    cluster.nodes[dead].kill();
    let spare = Node::start(&IN_MEMORY);
    let [old, new, seed] = [&cluster.nodes[dead], &spare, &cluster.nodes[leader]]
        .map(|node| node.address().to_string());
    let output = cli(&["replace-node", "--yes", &old, &new, "--node", &seed]);
    assert!(output.stderr.contains("only 1 of the 3 nodes"), "{output:?}");
}

#[test]
fn tools_do_not_make_a_shard_depend_on_a_node_with_a_full_disk() {
    let cluster = start_with_fillable_disks(&IN_MEMORY);
    let leader = cluster.leader_of(FIRST);
    let followers = [1, 2].map(|step| (leader + step) % 3);
    fill_disks(&cluster, &followers[..1], 1);
    let [full, healthy] = followers.map(|node| cluster.nodes[node].address().to_string());
    let seed = cluster.nodes[leader].address().to_string();
    for command in [&["failover", &full][..], &["remove-node", &healthy, "--node", &seed]] {
        let output = cli(&[command, &["--dry-run"]].concat());
        assert!(output.stderr.contains("cannot write its log"), "{output:?}");
    }
}

#[test]
fn cluster_failover_fails_on_a_node_with_a_full_disk() {
    let cluster = start_with_fillable_disks(&IN_MEMORY);
    let follower = (cluster.leader_of(FIRST) + 1) % 3;
    fill_disks(&cluster, &[follower], 1);
    for command in ["CLUSTER FAILOVER", "CLUSTER FAILOVER FORCE", "CLUSTER FAILOVER TAKEOVER"] {
        let reply = query_text(cluster.nodes[follower].address(), command);
        assert!(reply.starts_with("ERR This node's disk is full"), "{command}: {reply}");
    }
}
