//! `cluster-cli recover`, fencing and copies of data directories.
//!
//! Exit codes of `cluster-cli` checked here: 1 (unavailable), 4 (rejected, nothing changed) and 5
//! (incomplete).

mod full_disk;
mod poison;
mod small_disk;

use std::fs;
use std::net::Ipv4Addr;
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, SystemTime};

use quoris_resp::Reply;
use quoris_tests::client::{RespConnection, describe, query, query_text, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::migration::{jobs, migrate_and_wait, start_migration, wait_until_moved};
use quoris_tests::node::Node;
use quoris_tests::ports::free_port;
use quoris_tests::subprocess::{Process, ProcessOutput, cli};
use quoris_tests::{binaries, wait};
use tempfile::TempDir;

use super::backup::format_time;
use super::{copy_data_dir, wait_until_replicated};

/// The long node timeout avoids spurious elections on a loaded machine.
const ARGUMENTS: [&str; 4] = ["--cluster-node-timeout", "2000", "--enable-debug-command", "yes"];
const KEYS: usize = 50;

/// Keys with these hash tags are in the first and the last of two or three shards.
const FIRST: &str = "{b}";
const LAST: &str = "{a}";

const ABANDONED: &str = "use a backup from after that recovery";

fn start(shards: usize, nodes_per_shard: usize) -> Cluster {
    Cluster::start(shards, nodes_per_shard, &ARGUMENTS)
}

/// The directory of a test's backups and archive.
struct Files(TempDir);

impl Files {
    fn path(&self, name: &str) -> String {
        self.0.path().join(name).to_string_lossy().into_owned()
    }

    /// Takes a backup and returns its path.
    fn back_up(&self, cluster: &Cluster, name: &str) -> String {
        cli(&["backup", &self.path(name), &running_addresses(cluster)[0]]).success();
        self.path(name)
    }
}

fn start_with_archive(shards: usize, nodes_per_shard: usize) -> (Cluster, Files) {
    start_with_archive_timeout(shards, nodes_per_shard, "1")
}

fn start_with_archive_timeout(
    shards: usize,
    nodes_per_shard: usize,
    seconds: &str,
) -> (Cluster, Files) {
    let files = Files(TempDir::new().expect("failed to create a temp directory"));
    let archive = files.path("archive");
    fs::create_dir(&archive).expect("failed to create the directory");
    let options = ["--archive-dir", &archive, "--archive-timeout", seconds];
    (Cluster::start(shards, nodes_per_shard, &[&ARGUMENTS[..], &options].concat()), files)
}

/// A time for `--until` that is later than all previous writes, and earlier than all following ones.
fn point_in_time() -> String {
    let now_ms = || SystemTime::UNIX_EPOCH.elapsed().expect("the clock is after 1970").as_millis();
    let time_ms = now_ms() + 1;
    wait::until("the time has passed", || (now_ms() > time_ms).then_some(()));
    format_time(time_ms as i64)
}

fn running_addresses(cluster: &Cluster) -> Vec<String> {
    let running = cluster.nodes.iter().filter(|node| node.pid().is_some());
    running.map(|node| node.address().to_string()).collect()
}

/// Runs `recover --yes` with all running nodes.
fn recover(cluster: &Cluster, options: &[&str]) -> ProcessOutput {
    let addresses = running_addresses(cluster);
    let addresses: Vec<&str> = addresses.iter().map(String::as_str).collect();
    cli(&[&["recover", "--yes"], options, &addresses].concat())
}

fn assert_refused(output: &ProcessOutput, reason: &str) {
    assert!(output.code == Some(4) && output.stderr.contains(reason), "{output:#?}");
}

fn wait_until_check_passes(cluster: &Cluster) {
    let seed = running_addresses(cluster).remove(0);
    if wait::try_until(|| (cli(&["check", &seed]).code == Some(0)).then_some(())).is_none() {
        cli(&["check", &seed]).success();
    }
}

fn wait_for_finding(cluster: &Cluster, finding: &str) -> String {
    let seed = running_addresses(cluster).remove(0);
    let unwrapped =
        || cli(&["doctor", &seed]).stdout.split_whitespace().collect::<Vec<_>>().join(" ");
    wait::until(finding, || Some(unwrapped()).filter(|report| report.contains(finding)))
}

/// Sends a command to the leader for its key, which is its second word.
fn send(cluster: &Cluster, line: &str) -> String {
    let key = line.split(' ').nth(1).expect("the command has a key");
    wait::until("the command reaches the leader", || {
        let reply = query_text(cluster.nodes[cluster.leader_of(key)].address(), line);
        // A node with a full disk transfers its leadership at any time.
        (!reply.starts_with("MOVED ")).then_some(reply)
    })
}

/// Sets keys in all shards to `value`.
fn fill(cluster: &Cluster, value: &str) {
    (0..KEYS).for_each(|key| assert_eq!(send(cluster, &format!("SET key:{key} {value}")), "OK"));
}

fn assert_filled(cluster: &Cluster, value: &str) {
    (0..KEYS).for_each(|key| assert_eq!(send(cluster, &format!("GET key:{key}")), value, "{key}"));
}

fn total_keys(cluster: &Cluster) -> usize {
    let size =
        |leader: usize| query_text(cluster.nodes[leader].address(), "DBSIZE").parse::<usize>();
    cluster.leaders().into_iter().map(|leader| size(leader).expect("DBSIZE is a number")).sum()
}

fn kill(cluster: &mut Cluster, nodes: &[usize]) {
    nodes.iter().for_each(|node| cluster.nodes[*node].kill());
}

/// Runs `disaster` while a client increments a counter on the leader for `key`, and checks that the
/// client sees no error.
fn with_undisturbed_client(cluster: &mut Cluster, key: &str, disaster: impl FnOnce(&mut Cluster)) {
    let address = cluster.nodes[cluster.leader_of(key)].address();
    let is_done = AtomicBool::new(false);
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let mut conn = RespConnection::connect(address).expect("failed to connect");
            let mut count = 0;
            while !is_done.load(Ordering::Relaxed) {
                count += 1;
                assert_eq!(conn.call(&["INCR", key]).ok(), Some(Reply::Integer(count)));
                std::thread::sleep(Duration::from_millis(5));
            }
        });
        let result = std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| disaster(cluster)));
        is_done.store(true, Ordering::Relaxed);
        result.unwrap_or_else(|panic| std::panic::resume_unwind(panic));
    });
}

#[test]
fn a_shard_continues_from_its_last_node_and_fences_the_others() {
    let mut cluster = start(2, 3);
    fill(&cluster, "before");
    let members = cluster.members_of(FIRST);
    let (lost, survivor) = (&members[..2], members[2]);
    assert_eq!(send(&cluster, &format!("SET {FIRST} last")), "OK");
    wait_until_replicated(&cluster.nodes[survivor], FIRST, "last");

    with_undisturbed_client(&mut cluster, LAST, |cluster| {
        kill(cluster, lost);
        assert!(wait_for_finding(cluster, "lost its quorum").contains("$ cluster-cli recover "));
        let plan = recover(cluster, &["--dry-run"]).success();
        assert!(plan.contains("may be lost: acknowledged writes to shard A"), "{plan}");
        assert_eq!(cli(&["check", &running_addresses(cluster)[0]]).code, Some(1));
        recover(cluster, &[]).success();
    });
    assert_filled(&cluster, "before");
    assert_eq!(send(&cluster, &format!("SET {FIRST} after")), "OK");
    wait_until_check_passes(&cluster);
    assert!(
        cluster.nodes[survivor].data_dir().join("recovery/generation-1/topology.json").exists()
    );
    assert_refused(&recover(&cluster, &[]), "nothing to recover");

    // The lost nodes have a quorum of the old membership.
    for node in lost {
        cluster.nodes[*node].restart();
    }
    for node in lost {
        wait::until("the node is fenced", || {
            let reply = text(&query(cluster.nodes[*node].address(), &format!("GET {FIRST}")).ok()?);
            reply.contains("by a disaster recovery").then_some(())
        });
        let dir = cluster.nodes[*node].data_dir();
        assert!(cli(&["log", "print", &dir.to_string_lossy()]).success().contains("last"));
    }
    assert_refused(&recover(&cluster, &[]), "declared lost");
    // They stay fenced without any member, and the result survives a restart.
    kill(&mut cluster, &[0, 1, 2, 3, 4, 5]);
    lost.iter().for_each(|node| cluster.nodes[*node].restart());
    let reply = query_text(cluster.nodes[lost[0]].address(), &format!("SET {FIRST} split"));
    assert!(reply.contains("by a disaster recovery"), "{reply}");
    kill(&mut cluster, lost);
    (0..6).filter(|node| !lost.contains(node)).for_each(|node| cluster.nodes[node].restart());
    assert_eq!(send(&cluster, &format!("GET {FIRST}")), "after");

    let new_nodes = [Node::start(&ARGUMENTS), Node::start(&ARGUMENTS)];
    let [one, two] = new_nodes.each_ref().map(|node| node.address().to_string());
    wait_until_check_passes(&cluster);
    let seed = running_addresses(&cluster).remove(0);
    cli(&["add-node", "--yes", &one, &two, "--node", &seed]).success();
    wait_until_replicated(&new_nodes[1], FIRST, "after");
}

#[test]
fn the_survivor_with_the_most_recent_log_is_chosen() {
    let mut cluster = start(1, 5);
    let members = cluster.members_of(FIRST);
    let (behind, ahead) = (members[3], members[4]);
    cluster.nodes[behind].kill();
    fill(&cluster, "value");
    wait_until_replicated(&cluster.nodes[ahead], &format!("key:{}", KEYS - 1), "value");
    kill(&mut cluster, &members[..3]);
    cluster.nodes[behind].restart();

    let only_behind = cli(&["recover", "--yes", &cluster.nodes[behind].address().to_string()]);
    assert_refused(&only_behind, &format!("name them too: {}", cluster.nodes[ahead].address()));
    let standalone = Node::start(&[]);
    assert_refused(&recover(&cluster, &[&standalone.address().to_string()]), "different clusters");

    recover(&cluster, &[]).success();
    assert_filled(&cluster, "value");
    wait_until_replicated(&cluster.nodes[behind], &format!("key:{}", KEYS - 1), "value");
    wait_until_check_passes(&cluster);
}

#[test]
fn the_topology_is_rebuilt_while_all_shards_keep_serving() {
    let mut cluster = start(3, 3);
    fill(&cluster, "value");
    let health = query_text(cluster.nodes[0].address(), "CLUSTER HEALTH");
    let health: serde_json::Value = serde_json::from_str(&health).expect("the reply is JSON");
    let voters = health["topology"]["voters"].to_string();
    let is_voter =
        |node: &usize| voters.contains(&query_text(cluster.nodes[*node].address(), "CLUSTER MYID"));
    let voter_of =
        |key| cluster.members_of(key).into_iter().rfind(is_voter).expect("each shard has a voter");
    let lost = [FIRST, "{c}", LAST].map(voter_of);
    kill(&mut cluster, &lost);

    with_undisturbed_client(&mut cluster, LAST, |cluster| {
        wait_for_finding(cluster, "the topology group has lost its quorum");
        let output = recover(cluster, &["--json"]).success();
        assert!(output.contains("\"generation\":1") && !output.contains("shard A"), "{output}");
        wait_until_check_passes(cluster);
    });
    let target = cluster.leader_of(LAST);
    migrate_and_wait(&cluster, "0 5000", target);
    assert_filled(&cluster, "value");
}

/// The survivors were down during the migration's end, so the topology and the source's log know
/// nothing of it, and only the target has the later writes.
#[test]
fn slots_are_reconciled_with_the_logs_of_the_shards() {
    let mut cluster = start(2, 3);
    fill(&cluster, "old");
    let (sources, target) = (cluster.members_of(FIRST), cluster.leader_of(LAST));
    cluster.nodes[sources[2]].kill();
    migrate_and_wait(&cluster, "0 8191", target);
    fill(&cluster, "new");
    kill(&mut cluster, &sources[..2]);
    cluster.nodes[sources[2]].restart();

    recover(&cluster, &[]).success();
    assert_filled(&cluster, "new");
    assert_eq!(total_keys(&cluster), KEYS, "the source has dropped its outdated copy");
    let copies = fs::read_dir(cluster.nodes[sources[2]].data_dir().join("recovery/generation-1"));
    let mut copies = copies.expect("the directory exists").flatten();
    assert!(copies.any(|file| file.file_name().to_string_lossy().ends_with(".rdb")));
    migrate_and_wait(&cluster, "0 8191", sources[2]);
    assert_filled(&cluster, "new");
}

#[test]
fn a_migration_in_progress_is_ended() {
    let throttled = [&ARGUMENTS[..], &["--migration-max-bytes-per-sec", "1"]].concat();
    let mut cluster = Cluster::start(2, 3, &throttled);
    fill(&cluster, &"v".repeat(40_000));
    let targets = cluster.members_of(LAST);
    start_migration(&cluster, "0 8191", targets[0]);
    kill(&mut cluster, &targets[1..]);
    recover(&cluster, &[]).success();
    let job = jobs(cluster.nodes[targets[0]].address()).remove(0);
    assert!(job.contains(&("state".to_owned(), "cancelled".to_owned())), "{job:?}");
    assert_filled(&cluster, &"v".repeat(40_000));
    assert_eq!(total_keys(&cluster), KEYS);
}

#[test]
fn a_lost_shard_is_restored_without_rolling_back_the_others() {
    let (mut cluster, files) = start_with_archive(3, 1);
    let [archive, backup, foreign] = ["archive", "backup", "foreign"].map(|name| files.path(name));
    cli(&["backup", &foreign, &Node::start(&[]).address().to_string()]).success();
    fill(&cluster, "backed-up");
    assert_eq!(send(&cluster, &format!("SET {FIRST}large {}", "v".repeat(2 << 20))), "OK");
    cli(&["backup", &backup, &cluster.nodes[0].address().to_string()]).success();
    fill(&cluster, "archived");
    let lost = cluster.leader_of(FIRST);
    // A shutdown completes the archive.
    cluster.nodes[lost].terminate().expect("failed to send SIGTERM");

    with_undisturbed_client(&mut cluster, LAST, |cluster| {
        assert_refused(&recover(cluster, &[]), "restore them with --backup");
        assert_refused(&recover(cluster, &["--backup", &foreign]), "another cluster");
        recover(cluster, &["--backup", &backup, "--archive", &archive]).success();
    });
    assert_filled(&cluster, "archived");
    assert_eq!(send(&cluster, &format!("STRLEN {FIRST}large")), (2 << 20).to_string());
    assert_eq!(total_keys(&cluster), KEYS + 2);
    wait_until_check_passes(&cluster);
    cli(&["backup", "verify", &files.back_up(&cluster, "later")]).success();
}

/// The receiving shard's archive and backup then have the slots too, but not their keys.
#[test]
fn a_failed_restore_is_not_the_source_of_the_next_one() {
    let (mut cluster, files) = start_with_archive(2, 1);
    fill(&cluster, "value");
    let (backup, archive) = (files.back_up(&cluster, "backup"), files.path("archive"));
    let (lost, survivor) = (cluster.leader_of(FIRST), cluster.leader_of(LAST));
    kill(&mut cluster, &[lost]);
    let (address, options) =
        (cluster.nodes[survivor].address(), ["--backup", &backup, "--archive", &archive]);
    assert_eq!(query_text(address, "CONFIG SET maxmemory 1"), "OK");
    assert_eq!(recover(&cluster, &options).code, Some(5));
    // A shutdown completes the archive.
    cluster.nodes[survivor].terminate().expect("failed to send SIGTERM");
    cluster.nodes[survivor].restart();
    wait::until("the limit is removed", || {
        (text(&query(address, "CONFIG SET maxmemory 0").ok()?) == "OK").then_some(())
    });
    let partial = files.path("partial");
    assert_eq!(cli(&["backup", "--partial", &partial, &address.to_string()]).code, Some(5));
    assert_refused(&recover(&cluster, &["--backup", &partial]), "does not cover slots");
    let new_nodes = [Node::start(&ARGUMENTS)];
    let [new, old] = [new_nodes[0].address(), address].map(|address| address.to_string());
    let controller = cli(&["operate", "--once", "--replicas", "0", &old, &new]);
    assert!(format!("{controller:?}").contains("recovery is in progress"), "{controller:#?}");
    recover(&cluster, &options).success();
    assert_filled(&cluster, "value");
}

#[test]
fn the_plan_warns_of_evictions() {
    let (mut cluster, files) = start_with_archive(2, 1);
    let backup = files.back_up(&cluster, "backup");
    let limit = "CONFIG SET maxmemory 1gb maxmemory-policy allkeys-lru";
    assert_eq!(query_text(cluster.nodes[0].address(), limit), "OK");
    kill(&mut cluster, &[1]);
    let plan = recover(&cluster, &["--dry-run", "--backup", &backup]).success();
    assert!(plan.contains("reach maxmemory and evict"), "{plan}");
}

#[test]
fn a_recovery_archives_the_rest_of_the_old_timeline() {
    let verify = |files: &Files, until: &str| {
        let (backup, archive) = (files.path("backup"), files.path("archive"));
        cli(&["backup", "verify", &backup, "--until", until, "--archive", &archive])
    };
    let (cluster, files, until) = wait::until("the last writes are not archived", || {
        let (mut cluster, files) = start_with_archive_timeout(1, 3, "3600");
        files.back_up(&cluster, "backup");
        let members = cluster.members_of(FIRST);
        // The archive is flushed for two seconds after a change of the topology.
        std::thread::sleep(Duration::from_secs(3));
        assert_eq!(send(&cluster, "SET key first"), "OK");
        let until = point_in_time();
        assert_eq!(send(&cluster, "SET key second"), "OK");
        wait_until_replicated(&cluster.nodes[members[2]], "key", "second");
        kill(&mut cluster, &members[..2]);
        (verify(&files, &until).code != Some(0)).then_some((cluster, files, until))
    });
    recover(&cluster, &[]).success();
    verify(&files, &until).success();
}

#[test]
fn a_damaged_archive_is_used_only_on_request() {
    let (mut cluster, files) = start_with_archive(2, 1);
    fill(&cluster, "backed-up");
    let [backup, archive] = [files.back_up(&cluster, "backup"), files.path("archive")];
    let lost = cluster.leader_of(FIRST);
    let shard = query_text(cluster.nodes[lost].address(), "CLUSTER MYSHARDID");
    for value in ["readable", "damaged"] {
        assert_eq!(send(&cluster, &format!("SET {FIRST} {value}")), "OK");
    }
    // A shutdown completes the archive.
    cluster.nodes[lost].terminate().expect("failed to send SIGTERM");
    let segments = fs::read_dir(format!("{archive}/{shard}")).expect("the shard is archived");
    let mut paths: Vec<_> = segments.map(|file| file.expect("it is readable").path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "aof"));
    let (newest, hidden) = (paths.iter().max().expect("there is a segment"), files.path("hidden"));
    fs::rename(newest, &hidden).expect("the segment can be moved");
    let output = recover(&cluster, &["--backup", &backup, "--archive", &archive]);
    assert_refused(&output, "--allow-partial");
    fs::rename(hidden, newest).expect("the segment can be moved");
    for path in paths {
        let mut bytes = fs::read(&path).expect("the file is readable");
        if let Some(offset) = bytes.windows(7).position(|window| window == b"damaged") {
            bytes[offset] ^= 1;
            fs::write(path, bytes).expect("the file is writable");
        }
    }

    for unusable in [&archive, &backup] {
        let output = recover(&cluster, &["--backup", &backup, "--archive", unusable]);
        assert_refused(&output, "--allow-partial");
    }
    recover(&cluster, &["--backup", &backup, "--archive", &archive, "--allow-partial"]).success();
    assert_eq!(send(&cluster, &format!("GET {FIRST}")), "readable");
    assert_filled(&cluster, "backed-up");
}

/// The two nodes never run at the same time until both are recovered, as in a network partition.
#[test]
fn recoveries_on_both_sides_of_a_partition_are_reported() {
    let (mut cluster, files) = start_with_archive(1, 3);
    wait_until_check_passes(&cluster);
    kill(&mut cluster, &[0, 1, 2]);
    let mut points = Vec::new();
    for side in [0, 1] {
        cluster.nodes[side].restart();
        recover(&cluster, &[]).success();
        let (node, backup) = (cluster.nodes[side].address(), files.path(&side.to_string()));
        for _ in side * 50..50 {
            assert_eq!(send(&cluster, "SET padding 1"), "OK");
        }
        wait::until("the backup is taken", || {
            (cli(&["backup", &backup, &node.to_string()]).code == Some(0)).then_some(())
        });
        // The log of side 1 is shorter, so its watermarks have indexes within the backup of side 0.
        assert_eq!(query_text(node, &format!("SET key {side}")), "OK");
        points.push((backup, point_in_time()));
        // A shutdown completes the archive.
        cluster.nodes[side].terminate().expect("failed to send SIGTERM");
    }
    let archive = files.path("archive");
    for (backup, until) in &points {
        let output = cli(&["backup", "verify", backup, "--until", until, "--archive", &archive]);
        assert_refused(&output, "recovered separately");
    }

    cluster.nodes[..2].iter_mut().for_each(Node::restart);
    cluster.nodes[..2].iter().for_each(wait_for_split);
    // Both sides have declared this node lost. It is not a part of either once it is fenced.
    cluster.nodes[0].kill();
    cluster.nodes[2].restart();
    wait_until_fenced(&cluster.nodes[2]);
    cluster.nodes[1].kill();
    cluster.nodes[0].restart();
    let node = cluster.nodes[0].address().to_string();
    wait::until("the split has ended", || (cli(&["check", &node]).code == Some(0)).then_some(()));
}

#[test]
fn a_split_is_reported_although_the_sides_have_never_met() {
    let mut cluster = start(1, 3);
    wait_until_check_passes(&cluster);
    kill(&mut cluster, &[0, 1, 2]);
    for side in [1, 0] {
        cluster.nodes[side].restart();
        recover(&cluster, &[]).success();
        cluster.nodes[1].kill();
    }
    // Node 0 is succeeded by a node that the other side does not know.
    let mut successor = Cluster::from_nodes(1, vec![cluster.nodes.remove(0)]);
    successor.join(Node::start(&ARGUMENTS), "");
    wait_until_check_passes(&successor);
    kill(&mut successor, &[0]);
    recover(&successor, &[]).success();

    cluster.nodes[0].restart();
    for node in [&cluster.nodes[0], &successor.nodes[1]] {
        wait_for_split(node);
    }
}

fn wait_for_split(node: &Node) {
    wait::until("the split is reported", || {
        let output = cli(&["check", &node.address().to_string()]);
        (output.code == Some(1) && output.stdout.contains("the cluster is split")).then_some(())
    });
}

fn wait_until_fenced(node: &Node) {
    wait::until("the node is fenced", || {
        let reply = text(&query(node.address(), "GET key").ok()?);
        reply.contains("by a disaster recovery").then_some(())
    });
}

#[test]
fn lost_nodes_that_reach_no_member_are_fenced_at_their_last_addresses() {
    let mut cluster = start(1, 3);
    wait_until_check_passes(&cluster);
    kill(&mut cluster, &[1, 2]);
    recover(&cluster, &[]).success();
    cluster.nodes[0].kill();
    cluster.nodes[0].set_ports([free_port(), free_port()]);
    cluster.nodes.iter_mut().for_each(Node::restart);
    cluster.nodes[1..].iter().for_each(wait_until_fenced);
}

#[test]
fn a_recovered_shard_is_archived_in_a_new_timeline() {
    let (mut cluster, files) = start_with_archive(1, 3);
    let (before, archive) = (files.back_up(&cluster, "before"), files.path("archive"));
    let members = cluster.members_of(FIRST);
    kill(&mut cluster, &members[2..]);
    fill(&cluster, "discarded");
    let verify_until_now =
        |backup: &str| cli(&["backup", "verify", backup, "--until", "0s", "--archive", &archive]);
    wait::until("the writes are archived", || {
        (verify_until_now(&before).code == Some(0)).then_some(())
    });
    kill(&mut cluster, &members[..2]);
    cluster.nodes[members[2]].restart();
    recover(&cluster, &[]).success();

    let after = files.back_up(&cluster, "after");
    assert_eq!(send(&cluster, "SET key new"), "OK");
    wait::until("the new timeline is archived", || {
        (verify_until_now(&after).code == Some(0)).then_some(())
    });
    wait::until("the older backup is refused", || {
        verify_until_now(&before).stderr.contains(ABANDONED).then_some(())
    });

    // The lost nodes reach no member, and so continue the old timeline.
    fs::create_dir(files.path("repository")).expect("failed to create the directory");
    let push = |cluster: &Cluster| {
        cli(&["backup", "push", &files.path("repository"), &running_addresses(cluster)[0]])
    };
    push(&cluster).success();
    kill(&mut cluster, &members[2..]);
    members[..2].iter().for_each(|node| cluster.nodes[*node].restart());
    assert_refused(&push(&cluster), "has missed a disaster recovery");
}

/// Starts a node that was declared lost while the members are down, as in a network partition.
#[test]
fn nodes_that_were_declared_lost_cannot_extend_the_backups() {
    let (mut cluster, files) = start_with_archive(2, 1);
    let (backup, archive) = (files.back_up(&cluster, "backup"), files.path("archive"));
    let (lost, survivor) = (cluster.leader_of(FIRST), cluster.leader_of(LAST));
    kill(&mut cluster, &[lost]);
    recover(&cluster, &["--empty"]).success();
    assert_eq!(send(&cluster, &format!("SET {FIRST} member")), "OK");
    let until = point_in_time();
    // A shutdown completes the archive.
    cluster.nodes[survivor].terminate().expect("failed to send SIGTERM");
    cluster.nodes[lost].restart();
    wait::until("the node accepts writes", || {
        let reply = query_text(cluster.nodes[lost].address(), &format!("SET {FIRST} lost"));
        (reply == "OK").then_some(())
    });
    cluster.nodes[lost].terminate().expect("failed to send SIGTERM");
    let output = cli(&["backup", "verify", &backup, "--until", &until, "--archive", &archive]);
    assert_refused(&output, ABANDONED);
}

#[test]
fn the_slots_of_a_lost_shard_can_go_to_new_nodes_or_stay_empty() {
    let dir = TempDir::new().expect("failed to create a temp directory");
    let backup = dir.path().to_string_lossy().into_owned();
    let mut cluster = start(2, 3);
    fill(&cluster, "value");
    cli(&["backup", &backup, &cluster.nodes[0].address().to_string()]).success();
    let lost = cluster.members_of(FIRST);
    kill(&mut cluster, &lost);
    let new_nodes: Vec<Node> = (0..3).map(|_| Node::start(&ARGUMENTS)).collect();
    let addresses: Vec<String> = new_nodes.iter().map(|node| node.address().to_string()).collect();
    recover(&cluster, &["--backup", &backup, "--new-shard", &addresses.join(",")]).success();
    cluster.nodes.extend(new_nodes);
    assert_filled(&cluster, "value");
    assert!(cluster.leader_of(FIRST) >= 6);
    wait_until_check_passes(&cluster);

    assert_eq!(send(&cluster, &format!("SET {FIRST} lost")), "OK");
    kill(&mut cluster, &[6, 7, 8]);
    recover(&cluster, &["--empty"]).success();
    assert_eq!(send(&cluster, &format!("EXISTS {FIRST}")), "0");
    wait_until_check_passes(&cluster);
}

/// The survivor's outbox is full, because the stream was on the lost shard.
#[test]
fn a_feed_continues_after_the_shard_of_its_stream_is_restored() {
    let (mut cluster, files) = start_with_archive(2, 1);
    let (stream, seed) =
        (format!("{FIRST}changes"), cluster.nodes[cluster.leader_of(LAST)].address());
    assert_eq!(send(&cluster, &format!("SET {FIRST} restored")), "OK");
    assert_eq!(query_text(seed, &format!("FEED.CREATE all {stream} VALUES MAXBYTES 65536")), "OK");
    assert_eq!(send(&cluster, &format!("XGROUP CREATE {stream} readers 0")), "OK");
    let backup = files.back_up(&cluster, "backup");
    let lost = cluster.leader_of(FIRST);
    kill(&mut cluster, &[lost]);
    let pairs: String = (0..20).map(|number| format!(" {LAST}{number} {number:04000}")).collect();
    assert_eq!(query_text(seed, &format!("MSET{pairs}")), "OK");

    recover(&cluster, &["--backup", &backup]).success();
    assert_eq!(send(&cluster, &format!("GET {FIRST}")), "restored");
    let read = format!("XREADGROUP GROUP readers reader NOACK STREAMS {stream} >");
    let mut records = String::new();
    wait::until("the feed is reset", || {
        records += &describe(&query(seed, &read).expect("the node replies"));
        records.contains("reset").then_some(())
    });
    assert_eq!(records.matches("string").count(), 20, "only the survivor's writes have records");
}

#[test]
fn a_new_shard_needs_an_archive_if_the_survivors_have_one() {
    let archive = TempDir::new().expect("failed to create a temp directory");
    let archiving = ["--archive-dir", archive.path().to_str().expect("the path is UTF-8")];
    let mut cluster = Cluster::start(3, 1, &[&ARGUMENTS[..], &archiving].concat());
    let lost = cluster.members_of(FIRST);
    kill(&mut cluster, &lost);
    let node = Node::start(&ARGUMENTS);
    let output = recover(&cluster, &["--empty", "--new-shard", &node.address().to_string()]);
    assert_refused(&output, "has archive-dir, but");
}

#[test]
fn an_interrupted_recovery_can_be_run_again() {
    let dir = TempDir::new().expect("failed to create a temp directory");
    let backup = dir.path().to_string_lossy().into_owned();
    let mut cluster = start(2, 3);
    fill(&cluster, "value");
    cli(&["backup", &backup, &cluster.nodes[0].address().to_string()]).success();
    let lost = [cluster.members_of(FIRST), cluster.followers_of(LAST)].concat();
    kill(&mut cluster, &lost);
    let survivor = (0..6).find(|node| !lost.contains(node)).expect("one node is left");
    // Each run is killed a little later than the one before, until one has finished.
    for delay_ms in (0..).map(|run| 10 + run * run * 5) {
        let mut command = Command::new(binaries::cli());
        command.args(["recover", "--yes", "--backup", &backup]).args(running_addresses(&cluster));
        let mut process = Process::spawn(command, "");
        std::thread::sleep(Duration::from_millis(delay_ms));
        if let Some(output) = process.try_finish() {
            assert!(
                output.code == Some(0) || output.stderr.contains("nothing to recover"),
                "{output:#?}"
            );
            break;
        }
        drop(process);
        if delay_ms % 2 == 1 {
            cluster.nodes[survivor].kill();
            cluster.nodes[survivor].restart();
        }
    }
    assert_filled(&cluster, "value");
    wait_until_check_passes(&cluster);
}

/// Restarts every node on another IP address and other ports.
fn move_all(cluster: &mut Cluster, seeds: Option<&[usize]>) {
    for (number, node) in cluster.nodes.iter_mut().enumerate() {
        node.kill();
        node.set_bind(Ipv4Addr::new(127, 0, 1, 1 + number as u8));
        node.set_ports([free_port(), free_port()]);
    }
    let seed = |node: &usize| {
        format!("{}:{}", cluster.nodes[*node].address().ip(), cluster.nodes[*node].bus_port())
    };
    let seeds = seeds.unwrap_or_default().iter().map(seed).collect::<Vec<_>>().join(" ");
    for node in &mut cluster.nodes {
        node.set_arguments(&[&ARGUMENTS[..], &["--cluster-seeds", &seeds]].concat());
        node.restart();
    }
}

#[test]
fn nodes_that_have_all_moved_are_reconnected() {
    let mut cluster = start(2, 3);
    fill(&cluster, "value");
    move_all(&mut cluster, None);
    let output = recover(&cluster, &["--json"]).success();
    assert!(
        output.contains("\"generation\":0") && output.contains("\"may_be_lost\":[]"),
        "{output}"
    );
    wait_until_check_passes(&cluster);
    assert_filled(&cluster, "value");
}

#[test]
fn nodes_with_a_seed_list_reconnect_by_themselves() {
    let mut cluster = start(2, 3);
    fill(&cluster, "value");
    move_all(&mut cluster, Some(&[1]));
    wait_until_check_passes(&cluster);
    assert_filled(&cluster, "value");
}

#[test]
fn a_clone_of_a_running_node_does_not_start() {
    let cluster = start(1, 3);
    let clone = Node::prepare(&[], &ARGUMENTS);
    copy_data_dir(&cluster.nodes[2], &clone.data_dir());
    let output = clone.run_until_exit();
    assert!(output.stderr.contains("a node with this ID is running at"), "{output:#?}");
    wait::until("the event is recorded", || {
        let events = cli(&["log", "events", &running_addresses(&cluster)[0]]).stdout;
        events.contains("a second process runs with a copy").then_some(())
    });
    wait_until_check_passes(&cluster);
}

#[test]
fn a_clone_that_started_before_the_original_is_reported() {
    let mut cluster = start(1, 3);
    let mut clone = Node::prepare(&[], &ARGUMENTS);
    cluster.nodes[2].kill();
    copy_data_dir(&cluster.nodes[2], &clone.data_dir());
    clone.restart();
    cluster.nodes[2].restart();
    wait_for_finding(&cluster, "broken: two processes run as node");
}

/// The leader that knew what the node had acknowledged is gone, so only a peer can tell.
#[test]
fn a_rolled_back_directory_is_detected_after_the_leader_has_failed() {
    let mut cluster = start(1, 3);
    let [leader, victim, other] = cluster.members_of(FIRST)[..] else { panic!("three members") };
    let old = cluster.nodes[victim].dir().join("old");
    cluster.nodes[victim].kill();
    copy_data_dir(&cluster.nodes[victim], &old);
    cluster.nodes[victim].restart();
    let id = query_text(cluster.nodes[victim].address(), "CLUSTER MYID");
    let last_pong = || {
        let nodes = query_text(cluster.nodes[other].address(), "CLUSTER NODES");
        Some(nodes.lines().find(|line| line.starts_with(&id))?.split(' ').nth(5)?.to_owned())
    };
    // The position in a reply to a ping can be one ping interval old.
    for round in ["1", "2", "3", "4"] {
        assert_eq!(send(&cluster, &format!("SET round {round}")), "OK");
        fill(&cluster, "value");
        wait_until_replicated(&cluster.nodes[victim], "round", round);
        let previous = last_pong();
        wait::until("the node answers a ping", || (last_pong() != previous).then_some(()));
    }
    kill(&mut cluster, &[leader, victim]);
    fs::remove_dir_all(cluster.nodes[victim].data_dir()).expect("failed to remove the directory");
    fs::rename(old, cluster.nodes[victim].data_dir()).expect("failed to rename the directory");
    cluster.nodes[victim].restart();
    wait_for_finding(&cluster, "1 of those have lost state");

    let plan = recover(&cluster, &["--json"]).success();
    assert!(plan.contains(&format!("continues from {}", cluster.nodes[other].address())), "{plan}");
    wait_until_replicated(&cluster.nodes[victim], "key:0", "value");
    wait_until_check_passes(&cluster);
}

#[test]
fn a_migration_does_not_seal_its_slots_without_a_topology_quorum() {
    let mut cluster = start(5, 1);
    let (source, target) = (cluster.leader_of(LAST), cluster.leader_of(FIRST));
    let others: Vec<_> = (0..5).filter(|node| ![source, target].contains(node)).collect();
    let address = cluster.nodes[source].address();
    for key in 0..200 {
        assert_eq!(query_text(address, &format!("SETRANGE {LAST}{key} 19999 x")), "20000");
    }
    assert_eq!(query_text(address, "CONFIG SET migration-max-bytes-per-sec 1000"), "OK");
    let job_id = start_migration(&cluster, "15495 15495", target);
    wait::until("the transfer has begun", || {
        let newest = jobs(address).into_iter().next()?;
        newest.into_iter().find(|(name, value)| name == "keys_sent" && value != "0")
    });
    others.iter().for_each(|node| cluster.nodes[*node].kill());
    assert_eq!(query_text(address, "CONFIG SET migration-max-bytes-per-sec 0"), "OK");
    cluster.nodes[source].wait_for_log("the handover waits for a quorum");
    assert_eq!(query_text(address, &format!("APPEND {LAST}0 y")), "20001");
    others.iter().for_each(|node| cluster.nodes[*node].restart());
    wait_until_moved(&cluster, &job_id);
    assert_eq!(send(&cluster, &format!("STRLEN {LAST}0")), "20001");
}
