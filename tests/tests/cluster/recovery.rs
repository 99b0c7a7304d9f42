//! Backup, restore and point-in-time recovery: exit code 0 means that the data is complete and
//! current.
//!
//! Exit codes of `cluster-cli` checked here: 4 (rejected, nothing changed), 5 (incomplete).

use std::collections::BTreeMap;
use std::fs;
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::mpsc;
use std::thread;

use quoris_engine::Rng;
use quoris_resp::{Reply, encode_command};
use quoris_tests::client::{RespConnection, info, query, query_text, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::seeds;
use quoris_tests::subprocess::{ProcessOutput, cli};
use quoris_tests::{migration, wait};
use serde_json::Value;
use tempfile::TempDir;

use crate::cluster::backup::{format_time, now_ms};

/// String values by database and key.
type Model = BTreeMap<(u16, String), String>;

/// A directory for backups, with an archive in it.
struct BackupDir(TempDir);

impl BackupDir {
    fn new() -> BackupDir {
        let backup_dir = BackupDir(TempDir::new().unwrap());
        fs::create_dir(backup_dir.path("archive")).unwrap();
        backup_dir
    }

    fn path(&self, name: &str) -> String {
        self.0.path().join(name).to_str().unwrap().to_owned()
    }

    fn archiving_node(&self) -> Node {
        let archive = self.path("archive");
        let timeouts = ["--archive-timeout", "1", "--cluster-node-timeout", "2000"];
        Node::start(&[&["--archive-dir", &archive][..], &timeouts].concat())
    }

    fn backup(&self, name: &str, node: &Node) {
        cli(&["backup", &self.path(name), &address(node)]).success();
    }

    fn restore(
        &self,
        name: &str,
        target: &Node,
        until_ms: Option<i64>,
        extra_args: &[&str],
    ) -> ProcessOutput {
        let (backup, archive, target) = (self.path(name), self.path("archive"), address(target));
        let until = until_ms.map(format_time);
        let mut args = vec!["restore", &backup, &target];
        args.extend(until.iter().flat_map(|until| ["--until", until, "--archive", &archive]));
        cli(&[&args, extra_args].concat())
    }

    fn manifest(&self, name: &str) -> Value {
        serde_json::from_slice(&fs::read(self.path(name) + "/manifest.json").unwrap()).unwrap()
    }
}

fn address(node: &Node) -> String {
    node.address().to_string()
}

/// Sends an idempotent command to whichever node accepts it.
fn call(nodes: &[Node], db: u16, args: &[&str]) -> Reply {
    wait::until(&format!("{} is accepted", args[0]), || {
        nodes.iter().filter(|node| node.pid().is_some()).find_map(|node| {
            let mut conn = RespConnection::connect(node.address()).ok()?;
            conn.call(&["SELECT", &db.to_string()]).ok().filter(|it| it.as_error().is_none())?;
            conn.call(args).ok().filter(|reply| reply.as_error().is_none())
        })
    })
}

/// Sets `count` keys of database 0, in a cluster whose topology is stable.
fn fill_keys(nodes: &[Node], count: usize, value: &str) -> Model {
    let keys: Vec<String> = (0..count).map(|number| format!("key:{number}")).collect();
    let mut requests = Vec::new();
    for key in &keys {
        encode_command(&mut requests, [b"SET", key.as_bytes(), value.as_bytes()].into_iter());
    }
    let mut missing = vec![true; count];
    wait::until("all keys are set", || {
        for node in nodes {
            let mut conn = RespConnection::connect(node.address()).ok()?;
            conn.send(&requests).ok()?;
            for is_missing in &mut missing {
                *is_missing &= conn.reply().ok()?.as_error().is_some();
            }
        }
        (!missing.contains(&true)).then_some(())
    });
    keys.into_iter().map(|key| ((0, key), value.to_owned())).collect()
}

/// The strings in the first two databases of a node that owns all slots.
fn read_contents(node: &Node) -> Model {
    let (mut conn, mut model) = (RespConnection::connect(node.address()).unwrap(), Model::new());
    for db in 0..2 {
        conn.call(&["SELECT", &db.to_string()]).unwrap();
        for key in conn.call(&["KEYS", "*"]).unwrap().as_slice().unwrap() {
            model.insert((db, text(key)), text(&conn.call(&["GET", &text(key)]).unwrap()));
        }
    }
    model
}

fn key_count(nodes: &[Node]) -> i64 {
    nodes.iter().map(|node| query(node.address(), "DBSIZE").unwrap().as_integer().unwrap()).sum()
}

/// The current time. All later writes have later timestamps.
fn point_in_time(cluster: &Cluster) -> i64 {
    // A node's cached clock can be a millisecond or two off.
    let wait_until_after =
        |ms: i64| wait::until("time passes", || Some(now_ms(cluster)).filter(|now| *now > ms));
    let point = wait_until_after(now_ms(cluster) + 5);
    wait_until_after(point + 5);
    point
}

/// Runs a `cluster-cli` command that changes the topology.
fn change_topology(cluster: &Cluster, args: &[&str]) -> ProcessOutput {
    cli(&[args, &["--yes", "-n", &address(&cluster.nodes[0])]].concat())
}

fn add_shard(cluster: &mut Cluster, node: Node) {
    change_topology(cluster, &["add-shard", &address(&node)]).success();
    cluster.nodes.push(node);
}

fn assert_refused(result: &ProcessOutput, expected: &str, target: &Node) {
    assert!(result.code == Some(4) && result.stderr.contains(expected), "{expected}: {result:#?}");
    assert_eq!(read_contents(target), Model::new());
}

fn segments(dir: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<PathBuf> =
        fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "aof"));
    paths.sort();
    paths
}

fn wait_until_archived(node: &Node) {
    let lag = || info::<u64>(node.address(), "quoris_archive_lag");
    wait::until("the log is archived", || (lag()? == 0).then_some(()));
}

#[test]
fn point_in_time_recovery_follows_added_and_removed_shards() {
    let backup_dir = BackupDir::new();
    let mut cluster = Cluster::from_nodes(1, vec![backup_dir.archiving_node()]);
    let first = fill_keys(&cluster.nodes, 1000, "first");
    backup_dir.backup("backup", &cluster.nodes[0]);
    add_shard(&mut cluster, backup_dir.archiving_node());
    let after_add_ms = point_in_time(&cluster);
    // The first shard keeps copies of the moved keys for a while, but never has these values.
    let second = fill_keys(&cluster.nodes, 1000, "second");
    let after_write_ms = point_in_time(&cluster);
    let third = fill_keys(&cluster.nodes, 1000, "third");
    cluster.nodes.iter().for_each(wait_until_archived);
    let target = Node::start(&[]);
    for (until, expected) in [(after_add_ms, first), (after_write_ms, second)] {
        backup_dir.restore("backup", &target, Some(until), &[]).success();
        assert_eq!(read_contents(&target).len(), 1000);
        assert!(read_contents(&target) == expected);
        assert_eq!(query_text(target.address(), "FLUSHALL"), "OK");
    }

    // The only shard of the backup leaves and is stopped at once.
    cluster.nodes.swap(0, 1);
    change_topology(&cluster, &["remove-shard", &address(&cluster.nodes[1])]).success();
    cluster.nodes.pop();
    let (backup, archive) = (backup_dir.path("backup"), backup_dir.path("archive"));
    cli(&["restore", &backup, &address(&target), "--until", "0s", "--archive", &archive]).success();
    assert!(read_contents(&target) == third);
}

#[test]
fn point_in_time_recovery_has_the_feeds_of_that_time() {
    let backup_dir = BackupDir::new();
    let cluster = Cluster::from_nodes(1, vec![backup_dir.archiving_node()]);
    let node = &cluster.nodes[0];
    assert_eq!(query_text(node.address(), "FEED.CREATE earlier first"), "OK");
    backup_dir.backup("backup", node);
    for command in ["FEED.CREATE later second", "FEED.DROP earlier"] {
        assert_eq!(query_text(node.address(), command), "OK");
    }
    let archive = PathBuf::from(backup_dir.path("archive"));
    wait::until("the definitions are archived", || {
        let has_version = |file: &PathBuf| {
            let bytes = fs::read(file).unwrap_or_default();
            bytes.windows(8).any(|text| text == b"feeds 3 ")
        };
        let shards = fs::read_dir(&archive).ok()?.flatten().map(|entry| entry.path());
        let mut files = shards.filter(|path| path.is_dir()).flat_map(|shard| segments(&shard));
        files.any(|file| has_version(&file)).then_some(())
    });
    let (until, target) = (point_in_time(&cluster), Node::start(&[]));
    wait_until_archived(node);
    backup_dir.restore("backup", &target, Some(until), &[]).success();
    let list = |node: &Node| call(std::slice::from_ref(node), 0, &["FEED.LIST"]);
    assert_eq!(list(&target), list(node));
}

#[test]
fn archiving_cluster_refuses_nodes_without_an_archive() {
    let backup_dir = BackupDir::new();
    let nodes = [backup_dir.archiving_node(), Node::start(&[])];
    let [seed, new] = nodes.each_ref().map(address);
    for command in [
        &["create", "--replicas", "0", &seed, &new][..],
        &["add-shard", &new, "--node", &seed],
        &["add-node", &new, "--node", &seed],
    ] {
        assert_refused(&cli(&[command, &["--yes"]].concat()), "has archive-dir, but", &nodes[1]);
    }
}

#[test]
fn node_without_a_working_archive_fails_checks_and_backups() {
    let backup_dir = BackupDir::new();
    let mut cluster = Cluster::from_nodes(1, vec![backup_dir.archiving_node()]);
    add_shard(&mut cluster, backup_dir.archiving_node());
    let seed = address(&cluster.nodes[0]);
    let mut restart_with = |arguments: &[&str], finding: &str| {
        cluster.nodes[1].terminate().unwrap();
        cluster.nodes[1].set_arguments(arguments);
        cluster.nodes[1].restart();
        wait::until(finding, || cli(&["doctor", &seed]).stdout.contains(finding).then_some(()));
    };
    restart_with(&["--archive-dir", &backup_dir.path("absent")], "cannot write to its archive-dir");
    restart_with(&[], "degraded: archive-dir is set on");
    let backup = cli(&["backup", &backup_dir.path("backup"), &seed]);
    assert!(backup.code == Some(5) && backup.stderr.contains("a later time"), "{backup:?}");
    cli(&["backup", "verify", &backup_dir.path("backup")]).success();
}

#[test]
fn incomplete_archive_is_rejected_before_writing() {
    let backup_dir = BackupDir::new();
    let mut cluster = Cluster::from_nodes(1, vec![backup_dir.archiving_node()]);
    backup_dir.backup("backup", &cluster.nodes[0]);
    add_shard(&mut cluster, backup_dir.archiving_node());
    let mut model = Model::new();
    for value in ["one", "two", "three"] {
        model = fill_keys(&cluster.nodes, 50, value);
        cluster.nodes.iter().for_each(wait_until_archived);
    }
    let until = point_in_time(&cluster);
    let added_shard_id = query_text(cluster.nodes[1].address(), "CLUSTER MYSHARDID");
    for node in &mut cluster.nodes {
        node.terminate().unwrap();
    }
    let (archive, target) = (backup_dir.path("archive"), Node::start(&[]));
    let dir = Path::new(&archive).join(added_shard_id);
    let restore = |until| backup_dir.restore("backup", &target, Some(until), &[]);

    assert_refused(&restore(until + 3_600_000), "the archive ends with entry", &target);
    fs::rename(&dir, backup_dir.path("elsewhere")).unwrap();
    assert_refused(&restore(until), "does not cover slots", &target);
    fs::rename(backup_dir.path("elsewhere"), &dir).unwrap();
    let paths = segments(&dir);
    let middle = &paths[paths.len() - 2];
    for (path, keep) in [(&paths[0], None), (middle, None), (middle, Some(100))] {
        let bytes = fs::read(path).unwrap();
        match keep {
            Some(len) => fs::write(path, &bytes[..len]).unwrap(),
            None => fs::remove_file(path).unwrap(),
        }
        assert_refused(&restore(until), dir.to_str().unwrap(), &target);
        fs::write(path, bytes).unwrap();
    }
    let (last, moved_path) = (paths.last().unwrap(), backup_dir.path("aside"));
    fs::rename(last, &moved_path).unwrap();
    assert_refused(&restore(until), "the archive ends with entry", &target);
    fs::rename(&moved_path, last).unwrap();

    // Another cluster, which shares the archive directory.
    let other = Cluster::from_nodes(1, vec![backup_dir.archiving_node()]);
    backup_dir.backup("other", &other.nodes[0]);
    let shard = query_text(other.nodes[0].address(), "CLUSTER MYSHARDID");
    let other_until = point_in_time(&other);
    drop(other);
    let _ = fs::remove_dir_all(Path::new(&archive).join(shard));
    let foreign = backup_dir.restore("other", &target, Some(other_until), &[]);
    assert_refused(&foreign, "another cluster", &target);

    let verify = ["backup", "verify", &backup_dir.path("backup"), "--archive", &archive, "--until"];
    cli(&[&verify[..], &[&format_time(until)]].concat()).success();
    let partial =
        backup_dir.restore("backup", &target, Some(until + 3_600_000), &["--allow-partial"]);
    assert_eq!(partial.code, Some(5), "{partial:#?}");
    assert_eq!(read_contents(&target), model);
}

/// Forwards connections to `node`. For each request that contains `trigger`, the returned receiver
/// gets a sender, and the request is held back until that sender is dropped.
pub(super) fn start_pausing_proxy(
    listener: TcpListener,
    node: SocketAddr,
    trigger: &'static [u8],
) -> mpsc::Receiver<mpsc::Sender<()>> {
    let (notify, pauses) = mpsc::channel();
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let Ok(mut server) = TcpStream::connect(node) else { return };
            let (mut from, mut to) = (server.try_clone().unwrap(), client.try_clone().unwrap());
            thread::spawn(move || {
                let _ = std::io::copy(&mut from, &mut to);
                to.shutdown(Shutdown::Both)
            });
            let notify = notify.clone();
            thread::spawn(move || {
                let mut buffer = vec![0; 1 << 16];
                while let Ok(len @ 1..) = client.read(&mut buffer) {
                    if buffer[..len].windows(trigger.len()).any(|window| window == trigger) {
                        let (resume, resumed) = mpsc::channel();
                        let _ = notify.send(resume).map_err(drop).map(|()| resumed.recv());
                    }
                    if server.write_all(&buffer[..len]).is_err() {
                        break;
                    }
                }
            });
        }
    });
    pauses
}

#[test]
fn backup_restarts_if_migration_finishes_before_snapshots() {
    let (backup_dir, listener) = (BackupDir::new(), TcpListener::bind("127.0.0.1:0").unwrap());
    let port = listener.local_addr().unwrap().port().to_string();
    let mut cluster =
        Cluster::from_nodes(1, vec![Node::start(&["--cluster-announce-port", &port])]);
    let pauses = start_pausing_proxy(listener, cluster.nodes[0].address(), b"\r\nBACKUP\r\n");
    fill_keys(&cluster.nodes, 1000, "before");
    let (dir, seed) = (backup_dir.path("backup"), address(&cluster.nodes[0]));
    let backup = thread::spawn(move || cli(&["backup", &dir, &seed]));
    let resume = wait::until("the backup asks for a snapshot", || pauses.try_recv().ok());
    add_shard(&mut cluster, Node::start(&[]));
    // The first shard keeps copies of the moved keys for a while, but never has these values.
    let model = fill_keys(&cluster.nodes, 1000, "after");
    drop((pauses, resume));
    backup.join().unwrap().success();

    let target = Node::start(&[]);
    backup_dir.restore("backup", &target, None, &[]).success();
    assert_eq!(read_contents(&target).len(), model.len());
    assert!(read_contents(&target) == model);
    cli(&["backup", "verify", &backup_dir.path("backup")]).success();
}

#[test]
fn verify_and_restore_reject_a_damaged_backup() {
    let (backup_dir, cluster, target) =
        (BackupDir::new(), Cluster::start(2, 1, &[]), Node::start(&[]));
    let model = fill_keys(&cluster.nodes, 100, "value");
    call(&cluster.nodes, 15, &["SET", "key", "value"]);
    backup_dir.backup("backup", &cluster.nodes[0]);
    let dir = PathBuf::from(backup_dir.path("backup"));
    let assert_rejected = |expected: &str| {
        assert_refused(&backup_dir.restore("backup", &target, None, &[]), expected, &target);
        assert_refused(&cli(&["backup", "verify", dir.to_str().unwrap()]), expected, &target);
    };
    let (manifest, manifest_path) = (backup_dir.manifest("backup"), dir.join("manifest.json"));
    let mut incomplete = manifest.clone();
    incomplete["shards"].as_array_mut().unwrap().pop();
    fs::write(&manifest_path, incomplete.to_string()).unwrap();
    assert_rejected("slots 8192-16383");
    fs::write(&manifest_path, manifest.to_string()).unwrap();

    for path in fs::read_dir(&dir).unwrap().map(|entry| entry.unwrap().path()).collect::<Vec<_>>() {
        assert_eq!(path.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        let (bytes, name) = (fs::read(&path).unwrap(), path.to_str().unwrap());
        fs::write(&path, &bytes[..bytes.len() - 9]).unwrap();
        assert_rejected(name);
        fs::remove_file(&path).unwrap();
        assert_rejected(name);
        fs::write(&path, bytes).unwrap();
    }
    let small = Node::start(&["--databases", "4"]);
    assert_refused(&backup_dir.restore("backup", &small, None, &[]), "database 15", &small);

    backup_dir.restore("backup", &target, None, &[]).success();
    assert_eq!(read_contents(&target), model);
}

#[test]
fn restore_refuses_other_formats_with_advice() {
    let (dir, target) = (BackupDir::new(), Node::start(&[]));
    fs::write(dir.path("future.rdb"), b"REDIS0099\xff\0\0\0\0\0\0\0\0").unwrap();
    fs::write(dir.path("backup.tgz"), b"\x1f\x8b\x08 and some compressed data").unwrap();
    fs::create_dir_all(dir.path("repository/backups")).unwrap();
    for (name, advice) in [
        ("future.rdb", "unknown RDB version 99; upgrade the target"),
        ("backup.tgz", "not an RDB file"),
        ("repository", "backup pull"),
    ] {
        assert_refused(&dir.restore(name, &target, None, &[]), advice, &target);
    }
}

#[test]
fn backup_has_the_configured_maxclients_instead_of_the_lowered_one() {
    let dir = BackupDir::new();
    let node = Node::start_with_launcher(&["prlimit", "--nofile=4000"], &["--maxclients", "5000"]);
    node.wait_for_log("lowered maxclients");
    dir.backup("backup", &node);
    let config = fs::read_to_string(dir.path("backup/config.txt")).unwrap();
    assert!(config.contains("setting maxclients 5000\n"), "{config}");
}

#[test]
fn values_beyond_the_request_limits_are_restored() {
    let (backup_dir, source) = (BackupDir::new(), [Node::start(&[])]);
    let write = |args: &[&str]| call(&source, 3, args);
    for number in 0..6 {
        let element = &format!("{number}{}", "x".repeat(400 << 10));
        write(&["APPEND", "string", element]);
        write(&["RPUSH", "a}{list", element]);
        write(&["SADD", "set", element]);
        write(&["ZADD", "zset", "1.5", element]);
        write(&["HSET", "hash", &number.to_string(), element]);
        write(&["XADD", "stream", "*", "field", element]);
    }
    write(&["XGROUP", "CREATE", "stream", "group", "0"]);
    write(&["XREADGROUP", "GROUP", "group", "consumer", "COUNT", "1", "STREAMS", "stream", ">"]);
    write(&["HEXPIRE", "hash", "100000", "FIELDS", "1", "2"]);
    write(&["EXPIRE", "set", "100000"]);
    write(&["BLESS", "SET", "zset", "NO-EVICT"]);
    backup_dir.backup("backup", &source[0]);

    let limits = ["--proto-max-bulk-len", "1mb", "--client-query-buffer-limit", "1mb"];
    let target = Cluster::start(2, 1, &limits);
    backup_dir.restore("backup", &target.nodes[0], None, &[]).success();
    for command in [
        "GET string",
        "LRANGE a}{list 0 -1",
        "SMEMBERS set",
        "PEXPIRETIME set",
        "ZRANGE zset 0 -1 WITHSCORES",
        "BLESS GET zset",
        "HGETALL hash",
        "HPEXPIRETIME hash FIELDS 2 1 2",
        "XRANGE stream - +",
        "XPENDING stream group",
        "PTTL string",
    ] {
        let args: Vec<&str> = command.split(' ').collect();
        assert!(call(&target.nodes, 3, &args) == call(&source, 3, &args), "{command}");
    }
    let keys = |node| call(std::slice::from_ref(node), 3, &["DBSIZE"]).as_integer().unwrap();
    assert_eq!(target.nodes.iter().map(keys).sum::<i64>(), 6, "no chunks are left");
}

#[test]
fn users_roles_functions_and_settings_are_restored() {
    let backup_dir = BackupDir::new();
    let source = Cluster::from_nodes(1, vec![backup_dir.archiving_node()]);
    let run = |line: &str| call(&source.nodes, 0, &line.split(' ').collect::<Vec<_>>());
    run("ACL SETROLE reader +get ~app:* &news");
    run("ACL SETUSER alice on >secret role=reader (+set ~own:*)");
    run("CONFIG SET hash-max-listpack-entries 7 maxmemory-policy allkeys-lru slowlog-max-len 5");
    let library = "#!lua name=lib\nredis.register_function('one', function() return 1 end)";
    call(&source.nodes, 0, &["FUNCTION", "LOAD", library]);
    backup_dir.backup("backup", &source.nodes[0]);

    let target = Cluster::start(2, 1, &[]);
    assert_eq!(query_text(target.nodes[0].address(), "ACL SETROLE reader +@all ~*"), "OK");
    backup_dir.restore("backup", &target.nodes[0], None, &[]).success();
    for command in [
        "ACL LIST",
        "FUNCTION LIST",
        "CONFIG GET hash-max-listpack-entries",
        "CONFIG GET maxmemory-policy",
        "CONFIG GET slowlog-max-len",
    ] {
        for node in &target.nodes {
            assert_eq!(query(node.address(), command).unwrap(), run(command), "{command}");
        }
    }

    // Changes after the backup come from the archive.
    let index = || info::<u64>(source.nodes[0].address(), "quoris_archived_index").unwrap();
    wait_until_archived(&source.nodes[0]);
    let before = index();
    run("ACL SETUSER alice resetpass >rotated");
    wait::until("the change is archived", || (index() > before).then_some(()));
    let (until, target) = (point_in_time(&source), Node::start(&["--requirepass", "target"]));
    let restored = backup_dir.restore("backup", &target, Some(until), &["-a", "target"]);
    assert!(restored.stderr.contains("user default was not restored"), "{restored:#?}");
    restored.success();
    assert_eq!(query_text(target.address(), "AUTH alice rotated"), "OK");
    assert_eq!(query_text(target.address(), "AUTH target"), "OK");

    // A target without a password gets that of the backup.
    run("ACL SETUSER default resetpass >source");
    cli(&["backup", &backup_dir.path("locked"), &address(&source.nodes[0]), "-a", "source"])
        .success();
    let target = Node::start(&[]);
    backup_dir.restore("locked", &target, None, &[]).success();
    assert!(query_text(target.address(), "DBSIZE").starts_with("NOAUTH"));
    assert_eq!(query_text(target.address(), "AUTH source"), "OK");
}

#[test]
fn restore_fails_if_target_evicts_keys() {
    let (backup_dir, source) = (BackupDir::new(), [Node::start(&[])]);
    fill_keys(&source, 200, &"x".repeat(100 << 10));
    backup_dir.backup("backup", &source[0]);
    let target = [Node::start(&["--maxmemory", "12mb", "--maxmemory-policy", "allkeys-lru"])];
    let restored = backup_dir.restore("backup", &target[0], None, &[]);
    assert!(key_count(&target) < 200);
    assert!(restored.code == Some(5) && restored.stderr.contains("memory"), "{restored:#?}");
}

#[test]
fn restore_survives_migration_and_node_loss() {
    let (backup_dir, source) = (BackupDir::new(), [Node::start(&[])]);
    fill_keys(&source, 4000, &"x".repeat(2 << 10));
    call(&source, 0, &["SET", "large", &"y".repeat(6 << 20)]);
    backup_dir.backup("backup", &source[0]);
    let mut target = Cluster::start(1, 3, &[]);
    target.invite(Node::start(&[]), "NEWSHARD");
    wait::until("the node has restarted as a member", || {
        let info = text(&query(target.nodes[3].address(), "CLUSTER INFO").ok()?);
        info.contains("join_state:joined").then_some(())
    });
    let leader = target.leader_of("key");
    let (backup, seed) = (backup_dir.path("backup"), address(&target.nodes[leader]));
    let restore = thread::spawn(move || cli(&["restore", &backup, &seed]));
    let keys = |node: &Node| query(node.address(), "DBSIZE").ok()?.as_integer();
    wait::until("keys arrive", || (keys(&target.nodes[leader])? > 0).then_some(()));
    let job_id = migration::start_migration(&target, "0 8000", 3);
    target.nodes[leader].kill();
    restore.join().unwrap().success();
    migration::wait_until_moved(&target, &job_id);
    wait::until("all keys are restored", || {
        let counts = target.leaders().into_iter().map(|index| keys(&target.nodes[index]));
        (counts.sum::<Option<i64>>()? == 4001).then_some(())
    });
}

/// Random writes, topology changes, backups and restore points, compared with a model. The
/// environment variables `FROM` (the first seed) and `SEEDS` (their number) select the runs.
#[test]
fn random_histories_are_restored_exactly() {
    for seed in seeds::range(1, 1) {
        println!("seed {seed}");
        Scenario::start(seed).run();
    }
}

/// One random history. Nodes 0 and 1 form a shard that is never removed; every other node is a
/// shard of its own.
struct Scenario {
    rng: Rng,
    files: BackupDir,
    cluster: Cluster,
    model: Model,
    /// The expected state of each backup. A backup is named after its index.
    backups: Vec<Model>,
    /// For each restore point: its Unix time in milliseconds, the number of backups before it, and
    /// the expected state.
    restore_points: Vec<(i64, usize, Model)>,
}

impl Scenario {
    fn start(seed: u64) -> Scenario {
        let backup_dir = BackupDir::new();
        let mut cluster = Cluster::from_nodes(1, vec![backup_dir.archiving_node()]);
        cluster.join(backup_dir.archiving_node(), "");
        let (model, backups, restore_points) = Default::default();
        Scenario { rng: Rng::new(seed), files: backup_dir, cluster, model, backups, restore_points }
    }

    fn random_below(&mut self, bound: usize) -> usize {
        (self.rng.next_u64() % bound as u64) as usize
    }

    fn run(mut self) {
        self.write_random_keys();
        self.backup();
        add_shard(&mut self.cluster, self.files.archiving_node());
        for _ in 0..8 {
            self.change_topology_randomly();
            self.write_random_keys();
            self.record_restore_point();
        }
        let target = Node::start(&[]);
        let assert_restores = |backup: usize, until: Option<i64>, expected: &Model| {
            assert_eq!(query_text(target.address(), "FLUSHALL"), "OK");
            self.files.restore(&backup.to_string(), &target, until, &[]).success();
            assert_eq!(&read_contents(&target), expected, "backup {backup} until {until:?}");
        };
        for (backup, expected) in self.backups.iter().enumerate() {
            assert_restores(backup, None, expected);
        }
        for (until, backups, expected) in &self.restore_points {
            assert_restores(self.rng.next_u64() as usize % backups, Some(*until), expected);
        }
    }

    fn write_random_keys(&mut self) {
        for _ in 0..25 {
            let (db, key) = (self.random_below(2) as u16, format!("key:{}", self.random_below(60)));
            if self.random_below(4) == 0 {
                call(&self.cluster.nodes, db, &["DEL", &key]);
                self.model.remove(&(db, key));
            } else {
                let value = self.rng.next_u64().to_string();
                call(&self.cluster.nodes, db, &["SET", &key, &value]);
                self.model.insert((db, key), value);
            }
        }
    }

    fn backup(&mut self) {
        self.files.backup(&self.backups.len().to_string(), &self.cluster.nodes[0]);
        self.backups.push(self.model.clone());
    }

    fn record_restore_point(&mut self) {
        self.restore_points.push((
            point_in_time(&self.cluster),
            self.backups.len(),
            self.model.clone(),
        ));
    }

    fn change_topology_randomly(&mut self) {
        let (choice, nodes) = (self.random_below(7), self.cluster.nodes.len());
        println!("topology change {choice} with {nodes} nodes");
        let start = now_ms(&self.cluster);
        let backups = self.backups.len();
        match choice {
            0 if nodes < 5 => add_shard(&mut self.cluster, self.files.archiving_node()),
            1 if nodes > 2 => {
                let index = 2 + self.random_below(nodes - 2);
                self.retry_topology_change(&["remove-shard", &address(&self.cluster.nodes[index])]);
                self.cluster.nodes.remove(index).terminate().unwrap();
            }
            2 => {
                let is_follower = |index: &usize| !self.cluster.leaders().contains(index);
                let follower = &self.cluster.nodes[(0..2).find(is_follower).unwrap()];
                cli(&["failover", "--yes", &address(follower)]).success();
            }
            3 => {
                let (index, new) = (1 + self.random_below(nodes - 1), self.files.archiving_node());
                self.retry_topology_change(&[
                    "replace-node",
                    &address(&self.cluster.nodes[index]),
                    &address(&new),
                ]);
                self.cluster.nodes[index] = new;
            }
            _ => return self.reshard(),
        }
        // No client wrote meanwhile, so any time during the change has the same state.
        let during =
            start + 5 + self.random_below((now_ms(&self.cluster) - start) as usize + 1) as i64;
        self.restore_points.push((
            during.min(point_in_time(&self.cluster)),
            backups,
            self.model.clone(),
        ));
    }

    /// Retries a topology change, which is refused while the previous one is being cleaned up.
    fn retry_topology_change(&self, args: &[&str]) {
        wait::until(args[0], || {
            let result = change_topology(&self.cluster, args);
            assert!(matches!(result.code, Some(0 | 4)), "{result:#?}");
            (result.code == Some(0)).then_some(())
        });
    }

    /// A backup and a restore point during a migration, which then finishes or is cancelled.
    fn reshard(&mut self) {
        let limit_migration_rate = |nodes: &[Node], bytes_per_sec: u64| {
            for node in nodes {
                let line = format!("CONFIG SET migration-max-bytes-per-sec {bytes_per_sec}");
                assert_eq!(query_text(node.address(), &line), "OK");
            }
        };
        limit_migration_rate(&self.cluster.nodes, 100);
        let (first, to) = (self.random_below(12_000), self.random_below(self.cluster.nodes.len()));
        let (slots, to) = (format!("{first}-{}", first + 4000), address(&self.cluster.nodes[to]));
        // Refused if the shard has these slots already.
        change_topology(&self.cluster, &["reshard", "--detach", "--slots", &slots, "--to", &to]);
        self.write_random_keys();
        self.backup();
        self.record_restore_point();
        if self.random_below(2) == 0 {
            query_text(self.cluster.nodes[0].address(), "CLUSTER CANCELSLOTMIGRATIONS");
        }
        limit_migration_rate(&self.cluster.nodes, 0);
        self.backup();
        wait::until("the migrations have ended", || {
            let jobs = migration::jobs(self.cluster.nodes[0].address());
            let mut states = jobs.iter().flatten().filter(|(name, _)| name == "state");
            states.all(|(_, state)| state == "moved" || state == "cancelled").then_some(())
        });
    }
}

#[test]
fn restore_fails_on_rename_collision() {
    let (backup_dir, source) = (BackupDir::new(), Node::start(&[]));
    assert_eq!(query_text(source.address(), "MSET a:1 first b:1 second"), "OK");
    backup_dir.backup("backup", &source);
    let collided = backup_dir.restore("backup", &Node::start(&[]), None, &["--rename", "a:=b:"]);
    assert_eq!(collided.code, Some(5), "{collided:#?}");
    assert!(collided.stderr.contains("would both become b:1"), "{collided:#?}");
    let target = Node::start(&[]);
    backup_dir
        .restore("backup", &target, None, &["--rename", "a:=b:", "--rename", "b:=a:"])
        .success();
    assert_eq!(query_text(target.address(), "GET b:1"), "first");
}

#[test]
fn standalone_node_serves_after_restoring_cluster_backup() {
    let backup_dir = BackupDir::new();
    let source = Cluster::start(2, 1, &["--cluster-require-join", "yes"]);
    call(&source.nodes, 0, &["SET", "key", "value"]);
    backup_dir.backup("backup", &source.nodes[0]);
    let target = Node::start(&[]);
    backup_dir.restore("backup", &target, None, &[]).success();
    assert_eq!(query_text(target.address(), "GET key"), "value");
}
