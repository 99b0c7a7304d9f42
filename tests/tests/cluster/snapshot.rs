//! Snapshot transfer to a follower that lags behind the leader's oldest log entry, and its effect
//! on clients that read from the follower.

use std::fs;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, resume_unwind};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use quoris_resp::Reply;
use quoris_tests::client::{RespConnection, query, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::wait;
use redis::cluster::ClusterConnection;
use redis::{Commands as _, RedisResult};

use super::blocking::{block_client, call, entry_ids};
use super::writer::connect;

/// Starts a shard that snapshots and purges its log early. `CRASH_APPENDFSYNC=no` is for long runs
/// of the crash tests, which share it.
pub fn short_log_cluster() -> Cluster {
    let appendfsync = std::env::var("CRASH_APPENDFSYNC").unwrap_or_else(|_| "always".into());
    let limits = [
        ["--snapshot-log-bytes", "1mb"],
        ["--aof-segment-size", "1mb"],
        ["--repl-backlog-size", "0"],
        ["--appendfsync", &appendfsync],
    ];
    let limits = limits.concat();
    Cluster::start(1, 3, &[&limits[..], &["--cluster-node-timeout", "2000"]].concat())
}

/// Returns the log indexes in the file names: a segment's first record, or a snapshot's last.
/// Ignores spare files awaiting reuse.
fn file_indexes(directory: &Path) -> Vec<u64> {
    let Ok(entries) = fs::read_dir(directory) else { return Vec::new() };
    let names = entries.map(|entry| entry.expect("failed to read a directory entry").file_name());
    let digits = |name: String| {
        let (stem, extension) = name.split_once('.')?;
        (extension != "spare").then(|| stem.split('-').next()?.parse().ok())?
    };
    names.filter_map(|name| digits(name.into_string().ok()?)).collect()
}

pub fn newest_segment_start(node: &Node) -> u64 {
    file_indexes(&node.data_dir().join("aof")).into_iter().max().unwrap_or_default()
}

fn oldest_segment_start(node: &Node) -> u64 {
    file_indexes(&node.data_dir().join("aof")).into_iter().min().unwrap_or_default()
}

fn get(conn: &mut RespConnection, key: &str) -> String {
    text(&conn.call(&["GET", key]).expect("the server replies"))
}

/// Writes keys until the log of `node` starts well after `last_seen`. Returns the number of keys
/// written.
fn write_until_purged_past(connection: &mut ClusterConnection, node: &Node, last_seen: u64) -> u64 {
    let mut written = 0;
    wait::until("the log no longer reaches back to what the follower has", || {
        write_keys(connection, written..written + 50);
        written += 50;
        (oldest_segment_start(node) > last_seen + 100).then_some(())
    });
    written
}

fn write_keys(connection: &mut ClusterConnection, numbers: Range<u64>) {
    let value = large_value();
    for number in numbers {
        // Retry, because a loaded machine can trigger an election.
        wait::until("the write is acknowledged", || {
            let reply: RedisResult<()> = connection.set(format!("key:{number}"), &value);
            reply.ok()
        });
    }
}

fn large_value() -> String {
    "v".repeat(20_000)
}

/// Writes enough data for every node to take snapshots.
pub fn make_snapshots(cluster: &Cluster) {
    write_keys(&mut connect(cluster), 0..300);
}

/// Waits for the reply to a blocked `XREAD` and returns its entry IDs.
fn read_ids(conn: &mut RespConnection) -> Vec<String> {
    entry_ids(&conn.reply().expect("the blocked reader is served"))
}

#[test]
fn snapshot_install_wakes_blocked_readers_on_follower() {
    let cluster = &mut short_log_cluster();
    let leader = cluster.leaders()[0];
    let follower = &cluster.nodes[(leader + 1) % 3];
    let (mut connection, leader) = (connect(cluster), &cluster.nodes[leader]);
    for line in ["DEL s t r", "XADD s 1-1 f v", "XADD t 1-1 f v", "XADD r 1-1 f v"] {
        query(leader.address(), line).expect("the write succeeds");
    }
    let mut plain = RespConnection::connect(follower.address()).expect("failed to connect");
    call(&mut plain, "READONLY");
    wait::until("the follower has the streams", || {
        (call(&mut plain, "XLEN r") == Reply::Integer(1)).then_some(())
    });
    let block_on_follower = |line: &str| block_client(follower.address(), &["READONLY"], line);
    let mut one_stream_reader = block_on_follower("XREAD BLOCK 0 STREAMS s none $ 0");
    let mut two_stream_reader = block_on_follower("XREAD BLOCK 0 STREAMS s t $ $");
    let mut unchanged_stream_reader = block_on_follower("XREAD BLOCK 0 STREAMS t $");
    let mut deleted_stream_reader = block_on_follower("XREAD BLOCK 0 STREAMS r $");

    follower.signal("-STOP");
    let last_seen = newest_segment_start(follower);
    // The first missed entries still reach the follower's socket buffer.
    write_keys(&mut connection, 0..100);
    for line in ["XADD s 2-1 f v", "DEL r"] {
        query(leader.address(), line).expect("the write succeeds");
    }
    write_until_purged_past(&mut connection, leader, last_seen);
    follower.signal("-CONT");

    assert_eq!(read_ids(&mut one_stream_reader), ["2-1"]);
    assert_eq!(read_ids(&mut two_stream_reader), ["2-1"]);
    let read = call(&mut plain, "XREAD COUNT 2 STREAMS s 1");
    assert_eq!(entry_ids(&read), ["1-1", "2-1"]);
    let snapshots = file_indexes(&follower.data_dir().join("snapshots"));
    assert!(snapshots.iter().any(|index| *index > last_seen), "{snapshots:?}, {last_seen}");
    // Readers that the snapshot did not satisfy stay blocked until later writes.
    for line in ["XADD t 2-1 f v", "XADD r 9-1 f v"] {
        query(leader.address(), line).expect("the write succeeds");
    }
    assert_eq!(read_ids(&mut unchanged_stream_reader), ["2-1"]);
    assert_eq!(read_ids(&mut deleted_stream_reader), ["9-1"]);
}

/// Overwrites a few keys with `megabytes` of data in total, and asserts that the leader's log stays
/// below half that size.
fn write_without_growth(cluster: &Cluster, leader: &Node, megabytes: u64) {
    let (mut connection, value) = (connect(cluster), large_value());
    let aof = leader.data_dir().join("aof");
    let mut pipeline = redis::cluster::cluster_pipe();
    for number in 0..50 {
        pipeline.set(format!("few:{number}"), &value).ignore();
    }
    for written in 1..=megabytes {
        wait::until("the write is acknowledged", || {
            let reply: RedisResult<()> = pipeline.query(&mut connection);
            reply.ok()
        });
        let files =
            fs::read_dir(&aof).expect("failed to list the directory").filter_map(Result::ok);
        let bytes: u64 = files.filter_map(|file| Some(file.metadata().ok()?.len())).sum();
        assert!(bytes < megabytes << 19, "{bytes} bytes after {written} MB");
    }
}

/// Keeps a node suspended most of the time, in intervals shorter than the node timeout.
struct Throttler<'a> {
    node: &'a Node,
    is_stopped: AtomicBool,
}

impl Throttler<'_> {
    fn run(&self) {
        while !self.is_stopped.load(Ordering::Relaxed) {
            self.node.signal("-STOP");
            std::thread::sleep(Duration::from_millis(150));
            self.node.signal("-CONT");
            std::thread::sleep(Duration::from_millis(3));
        }
    }
}

#[test]
fn stalled_or_slow_follower_does_not_grow_leader_log() {
    // Use a fresh cluster, because the log limit grows with the size of the data set.
    let cluster = &short_log_cluster();
    let leader = cluster.leaders()[0];
    let follower = &cluster.nodes[(leader + 1) % 3];
    follower.signal("-STOP");
    write_without_growth(cluster, &cluster.nodes[leader], 60);
    follower.signal("-CONT");
    let assert_replicates = |key: &str| {
        let mut conn = RespConnection::connect(follower.address()).expect("failed to connect");
        conn.call(&["READONLY"]).expect("the server replies");
        let leader = cluster.nodes[cluster.leaders()[0]].address();
        assert_eq!(
            text(&query(leader, &format!("SET {key} 1")).expect("the server replies")),
            "OK"
        );
        wait::until("the follower has caught up", || (get(&mut conn, key) == "1").then_some(()));
    };
    assert_replicates("stopped");

    let throttler = Throttler { node: follower, is_stopped: AtomicBool::new(false) };
    std::thread::scope(|scope| {
        scope.spawn(|| throttler.run());
        let result = std::panic::catch_unwind(AssertUnwindSafe(|| {
            write_without_growth(cluster, &cluster.nodes[cluster.leaders()[0]], 60);
        }));
        throttler.is_stopped.store(true, Ordering::Relaxed);
        result.unwrap_or_else(|failure| resume_unwind(failure));
    });
    assert_replicates("slowed");
}

#[test]
fn lagging_follower_catches_up_from_snapshot() {
    assert_catches_up_from_snapshot(&mut short_log_cluster());
}

fn assert_catches_up_from_snapshot(cluster: &mut Cluster) {
    let leader = cluster.leaders()[0];
    let lagging = (leader + 1) % 3;
    let mut connection = connect(cluster);
    let _: () = connection.set("before", 1).expect("the write succeeds");
    cluster.nodes[lagging].kill();
    let last_seen = newest_segment_start(&cluster.nodes[lagging]);
    let written = write_until_purged_past(&mut connection, &cluster.nodes[leader], last_seen);
    let value = large_value();

    cluster.nodes[lagging].restart();
    let mut conn =
        RespConnection::connect(cluster.nodes[lagging].address()).expect("failed to connect");
    conn.call(&["READONLY"]).expect("the server replies");
    let last = format!("key:{}", written - 1);
    wait::until("the follower has everything", || (get(&mut conn, &last) == value).then_some(()));
    assert_eq!(get(&mut conn, "before"), "1");
    for number in 0..written {
        assert_eq!(get(&mut conn, &format!("key:{number}")), value, "key:{number}");
    }
    let snapshots = file_indexes(&cluster.nodes[lagging].data_dir().join("snapshots"));
    assert!(snapshots.iter().any(|index| *index > last_seen), "{snapshots:?}, {last_seen}");

    // The received snapshot is also used after a restart.
    cluster.nodes[lagging].kill();
    cluster.nodes[lagging].restart();
    let mut conn =
        RespConnection::connect(cluster.nodes[lagging].address()).expect("failed to connect");
    conn.call(&["READONLY"]).expect("the server replies");
    wait::until("the follower has all keys after the restart", || {
        (get(&mut conn, &last) == value).then_some(())
    });
    assert_eq!(get(&mut conn, "key:0"), value);
}
