//! Leases, expiry and elections with unequal timeouts, wrong clocks and drained nodes.
//!
//! *Shard time* is a shard's replicated clock: the timestamps of its log entries, by which keys
//! expire. A *drained* node declines leadership.

use std::net::SocketAddr;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use quoris_resp::Reply;
use quoris_tests::client::{RespConnection, info, query, query_text, text};
use quoris_tests::clock::FakeClock;
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::subprocess::cli;
use quoris_tests::{migration, wait};

const TIMEOUT_FLAG: &str = "--cluster-node-timeout";
const HOUR_MS: i64 = 3_600_000;
const YEAR_MS: i64 = 365 * 24 * HOUR_MS;

fn cluster_with_fake_clocks(
    shards: usize,
    nodes: usize,
    timeout_ms: &str,
) -> (Cluster, Vec<FakeClock>) {
    let arguments = [TIMEOUT_FLAG, timeout_ms, "--enable-debug-command", "yes"];
    let (nodes, clocks) = (0..nodes).map(|_| FakeClock::start_node(&arguments)).unzip();
    (Cluster::bootstrap(shards, nodes), clocks)
}

/// Moves a node's wall clock and waits until the node, which caches it, has noticed.
fn set_clock(node: &Node, clock: &FakeClock, offset_ms: i64) {
    clock.set_wall_offset(offset_ms);
    sleep(Duration::from_millis(110));
    assert_eq!(query_text(node.address(), "PING"), "PONG");
}

/// Sets the wall clock ahead, and lets that last for a minute of the node's boot time. Can be used
/// once per node.
fn set_clock_lastingly(node: &Node, clock: &FakeClock, offset_ms: i64) {
    clock.set_wall_offset(offset_ms);
    node.wait_for_log("the wall clock has jumped");
    clock.set_suspended(60_000);
    node.wait_for_log("adopting a clock jump");
    set_clock(node, clock, offset_ms);
}

/// Transfers leadership of the only shard to node `index`.
fn promote(cluster: &Cluster, index: usize) -> SocketAddr {
    let address = cluster.nodes[index].address();
    wait::until("the node is the leader", || {
        query_text(address, "CLUSTER FAILOVER");
        (cluster.leader_of("k") == index).then_some(address)
    })
}

/// Repeats a write until one of `nodes` accepts it, and returns that node's address.
fn write_to_any(nodes: &[Node], line: &str) -> SocketAddr {
    wait::until("a node accepts the write", || {
        let accepts =
            |node: &SocketAddr| query(*node, line).is_ok_and(|reply| text(&reply) == "OK");
        nodes.iter().map(Node::address).find(accepts)
    })
}

/// Sends inline commands, one per line, without waiting for the replies.
fn send(address: SocketAddr, lines: &str) -> RespConnection {
    let mut conn = RespConnection::connect(address).expect("the node listens");
    conn.send(format!("{lines}\r\n").as_bytes()).expect("failed to send");
    conn
}

/// Returns a `SET` command whose key expires in one day of true time.
fn set_expiring_tomorrow() -> String {
    let now =
        SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).expect("the clock is after 1970");
    format!("SET k v EXAT {}", now.as_secs() + 86_400)
}

/// One shard whose first node has a much longer timeout than the others.
fn cluster_with_mixed_timeouts() -> Cluster {
    let nodes = ["20000", "1000", "1000"].map(|timeout| Node::start(&[TIMEOUT_FLAG, timeout]));
    Cluster::bootstrap(1, nodes.into())
}

#[test]
fn a_leader_with_a_longer_timeout_than_its_followers_serves_no_stale_read() {
    let cluster = cluster_with_mixed_timeouts();
    let old_leader = promote(&cluster, 0);
    write_to_any(&cluster.nodes, "SET k old");
    let mut reader = RespConnection::connect(old_leader).expect("the node listens");
    reader.call(&["GET", "k"]).expect("the server replies");
    cluster.nodes[0].signal("-STOP");
    // Sent now, so that it is ready before the messages of the next leader are.
    reader.send(b"GET ").expect("the kernel buffers it");
    write_to_any(&cluster.nodes[1..], "SET k new");
    cluster.nodes[1..].iter().for_each(|node| node.signal("-STOP"));
    reader.send(b"k\r\n").expect("the kernel buffers it");
    cluster.nodes[0].signal("-CONT");
    // The read is redirected, or waits for a quorum for longer than the test does.
    assert_eq!(query_text(old_leader, "PING"), "PONG");
    sleep(Duration::from_millis(500));
    let reply = reader.try_reply().expect("the connection is open");
    assert!(matches!(reply, None | Some(Reply::Error(_))), "{reply:?}");
}

#[test]
fn followers_honor_lease_after_restart_with_shorter_timeout() {
    let mut cluster = Cluster::start(1, 3, &[TIMEOUT_FLAG, "4000"]);
    let leader = promote(&cluster, 0);
    let granted_after = Instant::now();
    assert_eq!(query_text(leader, "SET k old"), "OK");
    cluster.nodes[0].signal("-STOP");
    for follower in &mut cluster.nodes[1..] {
        follower.kill();
        follower.set_arguments(&[TIMEOUT_FLAG, "400"]);
        follower.restart();
    }
    write_to_any(&cluster.nodes[1..], "SET k new");
    let elapsed = granted_after.elapsed();
    assert!(elapsed >= Duration::from_secs(4), "a new leader wrote after {elapsed:?}");
}

#[test]
fn a_lease_expires_while_the_machine_is_suspended() {
    let (cluster, clocks) = cluster_with_fake_clocks(1, 3, "10000");
    let leader = promote(&cluster, 0);
    assert_eq!(query_text(leader, "SET k v"), "OK");
    assert_eq!(query_text(leader, "GET k"), "v");
    cluster.nodes[1..].iter().for_each(|node| node.signal("-STOP"));
    clocks[0].set_suspended(HOUR_MS);
    let mut reader = send(leader, "GET k");
    assert_eq!(query_text(leader, "PING"), "PONG");
    sleep(Duration::from_millis(500));
    assert_eq!(
        reader.try_reply().expect("the connection is open"),
        None,
        "served without a quorum"
    );
}

#[test]
fn reads_do_not_see_an_expiry_that_a_replicating_write_prevents() {
    const READS: [&str; 10] = [
        "GET k",
        "EXISTS k",
        "MGET k",
        "TYPE k",
        "KEYS k",
        "SCAN 0 MATCH k COUNT 100000",
        "HGET h field",
        "EVAL_RO \"return redis.call('GET', 'k')\" 0",
        "MULTI\r\nGET k\r\nEXEC",
        "MULTI\r\nEXEC XX k",
    ];
    let last_reply = |conn: &mut RespConnection, lines: &str| {
        lines
            .lines()
            .map(|_| conn.reply().expect("the server replies"))
            .last()
            .expect("there is at least one command")
    };
    let cluster = Cluster::start(1, 3, &[TIMEOUT_FLAG, "10000"]);
    let leader = promote(&cluster, 0);
    let write_with_ttl = |ttl: Duration| {
        let ms = ttl.as_millis();
        assert_eq!(query_text(leader, &format!("SET k v PX {ms}")), "OK");
        assert_eq!(query_text(leader, &format!("HSETEX h PX {ms} FIELDS 1 field v")), "1");
    };
    write_with_ttl(Duration::from_hours(1));
    let expected = READS.map(|lines| last_reply(&mut send(leader, lines), lines));

    let mut readers =
        wait::until("the writes got their timestamps before the keys expired", || {
            let ttl = Duration::from_secs(1);
            write_with_ttl(ttl);
            // The writes cannot commit until the followers continue.
            cluster.nodes[1..].iter().for_each(|node| node.signal("-STOP"));
            let mut writer = send(leader, "PERSIST k\r\nHPERSIST h FIELDS 1 field");
            sleep(ttl);
            let readers = READS.map(|lines| send(leader, lines));
            assert_eq!(query_text(leader, "PING"), "PONG");
            cluster.nodes[1..].iter().for_each(|node| node.signal("-CONT"));
            (writer.reply().expect("the server replies") == Reply::Integer(1)).then_some(readers)
        });
    for ((reader, lines), expected) in readers.iter_mut().zip(READS).zip(expected) {
        assert_eq!(last_reply(reader, lines), expected, "{lines}");
    }
}

#[test]
fn an_expired_key_stays_expired_under_a_leader_with_a_slower_clock() {
    let (cluster, clocks) = cluster_with_fake_clocks(1, 3, "2000");
    for node in &cluster.nodes {
        assert_eq!(query_text(node.address(), "DEBUG SET-ACTIVE-EXPIRE 0"), "OK");
    }
    let leader = promote(&cluster, 0);
    assert_eq!(query_text(leader, "SET k v EX 600"), "OK");
    let nodes = || cluster.nodes.iter().zip(&clocks).rev();
    nodes().for_each(|(node, clock)| set_clock_lastingly(node, clock, HOUR_MS));
    wait::until("the key has expired", || {
        let leader = cluster.nodes[cluster.leader_of("k")].address();
        (query_text(leader, "EXISTS k") == "0").then_some(())
    });
    nodes().for_each(|(node, clock)| set_clock(node, clock, 0));
    let other = (cluster.leader_of("k") + 1) % 3;
    assert_eq!(query_text(promote(&cluster, other), "EXISTS k"), "0");
}

#[test]
fn a_follower_does_not_expire_keys_by_its_own_clock() {
    let (cluster, clocks) = cluster_with_fake_clocks(1, 3, "2000");
    assert_eq!(query_text(promote(&cluster, 0), "SET k v EX 600"), "OK");
    let mut reader = RespConnection::connect(cluster.nodes[1].address()).expect("the node listens");
    let mut call = |args: &[&str]| text(&reader.call(args).expect("the server replies"));
    assert_eq!(call(&["READONLY"]), "OK");
    wait::until("the follower has the key", || (call(&["GET", "k"]) == "v").then_some(()));
    set_clock_lastingly(&cluster.nodes[1], &clocks[1], HOUR_MS);
    assert_eq!(call(&["GET", "k"]), "v");
    assert_eq!(call(&["PTTL", "k"]), "1");
}

#[test]
fn a_leader_with_a_wrong_clock_does_not_move_shard_time_and_steps_down() {
    let (cluster, clocks) = cluster_with_fake_clocks(1, 3, "2000");
    assert_eq!(query_text(promote(&cluster, 0), "SET session v EX 3600"), "OK");
    set_clock_lastingly(&cluster.nodes[0], &clocks[0], YEAR_MS);
    write_to_any(&cluster.nodes, "SET other v");
    let leader = write_to_any(&cluster.nodes, &set_expiring_tomorrow());
    assert_ne!(
        query_text(leader, "EXISTS k session"),
        "0",
        "shard time has followed the wrong clock"
    );
    let leader = write_to_any(&cluster.nodes[1..], "SET other v");
    assert_eq!(query_text(leader, "EXISTS k session"), "2");

    let report = cli(&["check", &leader.to_string()]);
    assert_ne!(report.code, Some(0), "{report:#?}");
    assert!(format!("{report:?}").contains("clock"), "{report:#?}");
}

#[test]
fn a_brief_jump_of_all_clocks_does_not_move_shard_time() {
    let (mut cluster, clocks) = cluster_with_fake_clocks(1, 3, "1000");
    let set_all = |cluster: &Cluster, offset_ms| {
        cluster
            .nodes
            .iter()
            .zip(&clocks)
            .for_each(|(node, clock)| set_clock(node, clock, offset_ms));
    };
    write_to_any(&cluster.nodes, "SET session v EX 3600");
    set_all(&cluster, 48 * HOUR_MS);
    write_to_any(&cluster.nodes, "SET other v");
    // The next leader has never seen the correct time.
    let next = cluster.followers_of("k")[0];
    cluster.nodes[next].kill();
    cluster.nodes[next].restart();
    cluster.wait_until_healthy();
    query_text(cluster.nodes[next].address(), "CLUSTER FAILOVER");
    write_to_any(&cluster.nodes, "SET other v");
    set_all(&cluster, 0);
    let lock = format!("{} NX", set_expiring_tomorrow());
    write_to_any(&cluster.nodes, &set_expiring_tomorrow());
    let on_leader = |line| {
        wait::until("a leader replies", || {
            let leader = cluster.nodes[cluster.leader_of("k")].address();
            query(leader, line).ok().filter(|reply| reply.as_error().is_none())
        })
    };
    assert_eq!(on_leader(&lock), Reply::Null);
    assert_eq!(on_leader("EXISTS session"), Reply::Integer(1));
}

#[test]
fn an_operator_resets_shard_time_without_reviving_expired_keys() {
    let (mut node, clock) = FakeClock::start_node(&["--enable-debug-command", "yes"]);
    let address = node.address();
    write_to_any(std::slice::from_ref(&node), "SET elected v");
    assert_eq!(query_text(address, "CLUSTER RESETTIME"), "0");
    assert_eq!(query_text(address, "DEBUG SET-ACTIVE-EXPIRE 0"), "OK");
    assert_eq!(query_text(address, "SET expired v EX 3600"), "OK");
    assert_eq!(query_text(address, "HSETEX h EX 3600 FIELDS 1 field v"), "1");
    set_clock_lastingly(&node, &clock, YEAR_MS);
    assert_eq!(query_text(address, "SET other v"), "OK");
    set_clock(&node, &clock, 0);
    let ahead_ms = || info::<i64>(address, "quoris_time_ahead_ms").expect("INFO has the field");
    assert!(ahead_ms() > YEAR_MS - HOUR_MS);
    let report = cli(&["doctor", &address.to_string()]);
    assert!(format!("{report:?}").contains("CLUSTER RESETTIME"), "{report:#?}");

    // A restore would lose every key with a TTL.
    let backup = node.dir().join("backup").display().to_string();
    cli(&["backup", &backup, &address.to_string()]).success();
    let restore = cli(&["restore", &backup, &address.to_string(), "--replace", "--yes"]);
    assert!(restore.stderr.contains("CLUSTER RESETTIME"), "{restore:#?}");

    let rewound_ms: i64 = query_text(address, "CLUSTER RESETTIME")
        .parse()
        .expect("the reply is a number of milliseconds");
    assert!(rewound_ms > YEAR_MS - HOUR_MS);
    for _ in ["after the reset", "after replaying the log"] {
        write_to_any(std::slice::from_ref(&node), &set_expiring_tomorrow());
        assert_eq!(query_text(address, "EXISTS k other"), "2");
        assert_eq!(query_text(address, "EXISTS expired h"), "0");
        assert!(ahead_ms() < HOUR_MS);
        node.kill();
        node.restart();
    }
}

/// The node's true time is two hours ago, so that the wrong timestamps are in the past by now.
#[test]
fn recovery_to_a_time_that_wrong_timestamps_skip_is_rejected() {
    let dir = tempfile::tempdir().expect("failed to create a directory");
    let [archive, backup] =
        ["archive", "backup"].map(|name| dir.path().join(name).display().to_string());
    std::fs::create_dir(&archive).expect("failed to create a directory");
    let (mut node, clock) = FakeClock::start_node(&["--archive-dir", &archive]);
    let address = write_to_any(std::slice::from_ref(&node), "SET elected v");
    let write_at = |offset_ms, request| {
        set_clock(&node, &clock, offset_ms);
        query_text(address, "CLUSTER RESETTIME");
        assert_eq!(query_text(address, request), "OK");
    };
    write_at(-2 * HOUR_MS, "SET first v");
    cli(&["backup", &backup, &address.to_string()]).success();
    write_at(-HOUR_MS, "SET ahead v");
    write_at(-2 * HOUR_MS, "SET corrected v");
    // The node completes its archive.
    node.signal("-TERM");
    wait::until("the node has stopped", || node.has_exited().then_some(()));
    let result = cli(&["backup", "verify", &backup, "--until", "90m", "--archive", &archive]);
    assert_ne!(result.code, Some(0), "{result:#?}");
    assert!(result.stderr.contains("the leader's clock was wrong"), "{result:#?}");
}

#[test]
fn slots_do_not_move_to_a_shard_whose_time_would_expire_their_keys() {
    let (cluster, clocks) = cluster_with_fake_clocks(2, 2, "2000");
    let source = cluster.leader_of("k");
    let (target, source_address) = (1 - source, cluster.nodes[source].address());
    let slot = query_text(source_address, "CLUSTER KEYSLOT k");
    assert_eq!(query_text(source_address, "SET k v EX 3600"), "OK");
    set_clock_lastingly(&cluster.nodes[target], &clocks[target], YEAR_MS);
    migration::start_migration(&cluster, &format!("{slot} {slot}"), target);
    let job = wait::until("the migration has ended", || {
        let job = format!("{:?}", migration::jobs(source_address).first()?);
        (job.contains("\"moved\"") || job.contains("\"cancelled\"")).then_some(job)
    });
    assert!(job.contains("the times of the two shards differ"), "{job}");
    assert_eq!(query_text(cluster.nodes[cluster.leader_of("k")].address(), "GET k"), "v");
}

#[test]
fn drained_voters_elect_a_leader_when_no_other_node_can() {
    let mut cluster = Cluster::start(1, 3, &[TIMEOUT_FLAG, "2000"]);
    promote(&cluster, 0);
    for follower in &cluster.nodes[1..] {
        assert_eq!(query_text(follower.address(), "CLUSTER DRAIN"), "OK");
    }
    // The topology group's leader moves to the only node that is not drained, too.
    sleep(Duration::from_secs(1));
    cluster.nodes[0].kill();
    write_to_any(&cluster.nodes[1..], "SET k v");
    write_to_any(&cluster.nodes[1..], "ACL SETUSER stored-in-the-topology on");
}

#[test]
fn config_set_takes_effect_or_is_rejected() {
    let node = Node::start(&[]);
    let address = node.address();
    let reply = query_text(address, "CONFIG SET cluster-node-timeout 2000");
    assert!(reply.contains("can't set immutable config"), "{reply}");

    for (directive, value) in [
        ("cluster-announce-hostname", "db.example"),
        ("cluster-announce-ip", "127.0.0.9"),
        ("cluster-announce-port", "4242"),
        ("cluster-announce-bus-port", "14242"),
    ] {
        assert_eq!(query_text(address, &format!("CONFIG SET {directive} {value}")), "OK");
        wait::until(directive, || {
            query_text(address, "CLUSTER NODES").contains(value).then_some(())
        });
    }

    assert_eq!(query_text(address, "CONFIG SET snapshot-log-bytes 1mb"), "OK");
    assert_eq!(query_text(address, &format!("SET k {}", "x".repeat(2 << 20))), "OK");
    wait::until("the log has triggered a snapshot", || {
        std::fs::read_dir(node.data_dir().join("snapshots")).ok()?.next().map(drop)
    });
}
