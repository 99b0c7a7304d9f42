//! Startup and storage failures. A node that cannot start exits with a nonzero status and one line
//! that names the file or directive and the fix.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use quoris_resp::Reply;
use quoris_tests::client::{RespConnection, query, text};
use quoris_tests::node::Node;
use quoris_tests::prerequisite::skip;
use quoris_tests::subprocess::run;
use quoris_tests::wait;

/// Asserts that the node fails to start with a one-line error that contains all of `mentions`.
fn assert_start_fails(node: &Node, mentions: &[&str]) {
    let result = node.run_until_exit();
    assert!(result.code.is_some_and(|code| code != 0), "{result:#?}");
    assert_eq!(result.stderr.lines().count(), 1, "{result:#?}");
    assert!(result.stderr.starts_with("quoris-node: "), "{result:#?}");
    for mention in mentions {
        assert!(result.stderr.contains(mention), "{mention:?} is not in {result:#?}");
    }
}

fn path_text(path: &Path) -> &str {
    path.to_str().expect("the path is UTF-8")
}

#[test]
fn startup_log_names_the_version_directory_and_ports() {
    let node = Node::start_gateway(&["--loglevel=notice"]);
    for field in [
        format!("version={:?}", env!("CARGO_PKG_VERSION")),
        format!("dir={}", node.data_dir().display()),
        format!("client_port={}", node.address().port()),
        format!("standalone_port={}", node.standalone_address().port()),
        format!("bus_port={}", node.bus_port()),
    ] {
        node.wait_for_log(&field);
    }
}

/// Returns the node's only log segment.
fn only_segment(node: &Node) -> PathBuf {
    let mut names = fs::read_dir(node.data_dir().join("aof")).expect("the log directory exists");
    let segment = names
        .next()
        .expect("the log has a segment")
        .expect("failed to read a directory entry")
        .path();
    assert!(names.next().is_none(), "the log has more than one segment");
    segment
}

/// Returns a killed node that has written ten keys.
fn node_with_keys() -> Node {
    let mut node = Node::start(&[]);
    let mut conn = RespConnection::connect(node.address()).expect("failed to connect");
    for number in 0..10 {
        let reply =
            conn.call(&["SET", &format!("key:{number}"), "a value"]).expect("the server replies");
        assert_eq!(text(&reply), "OK");
    }
    node.kill();
    node
}

#[test]
fn corrupt_log_record_prevents_start() {
    let node = node_with_keys();
    let segment = only_segment(&node);
    let mut bytes = fs::read(&segment).expect("failed to read the file");
    let offset =
        bytes.windows(5).position(|window| window == b"key:3").expect("the key is in the log");
    bytes[offset] ^= 1;
    fs::write(&segment, &bytes).expect("failed to write the file");
    assert_start_fails(&node, &[path_text(&segment), "damaged", "restore", "rebuilt by its peers"]);
    assert_eq!(
        fs::read(&segment).expect("failed to read the file"),
        bytes,
        "the file must be unchanged"
    );
}

#[test]
fn torn_log_tail_is_truncated() {
    let mut node = node_with_keys();
    let segment = only_segment(&node);
    let bytes = fs::read(&segment).expect("failed to read the file");
    let last =
        bytes.windows(5).rposition(|window| window == b"key:9").expect("the key is in the log");
    fs::write(&segment, &bytes[..last + 3]).expect("failed to write the file");
    node.restart();
    let get = |key: &str| {
        text(&query(node.address(), &format!("GET {key}")).expect("the server replies"))
    };
    assert_eq!((get("key:8").as_str(), get("key:9").as_str()), ("a value", ""));
    assert_eq!(text(&query(node.address(), "SET key:9 again").expect("the server replies")), "OK");
}

#[test]
fn missing_metadata_prevents_start() {
    let node = node_with_keys();
    let path = node.data_dir().join("meta/meta.log");
    fs::remove_file(&path).expect("the metadata file exists");
    assert_start_fails(&node, &[path_text(&path), "missing", "restore", "replace-node"]);
    assert!(!path.exists(), "a node must not forget its votes");
}

#[test]
fn corrupt_event_log_does_not_prevent_start() {
    let mut node = Node::start(&[]);
    let wait_for_events = |node: &Node| {
        wait::until("the event log is readable", || match query(node.address(), "CLUSTER EVENTS") {
            Ok(Reply::Array(events)) if !events.is_empty() => Some(events.len()),
            _ => None,
        })
    };
    // sled records the length of its file only when it is opened a second time.
    for _ in 0..2 {
        wait_for_events(&node);
        node.kill();
        node.restart();
    }
    wait_for_events(&node);
    node.terminate().expect("failed to send SIGTERM");
    let database = node.data_dir().join("events/1/db");
    let file = fs::File::options().write(true).open(&database).expect("the event log exists");
    file.set_len(300).expect("failed to truncate the file");
    node.restart();
    assert_eq!(text(&query(node.address(), "SET key value").expect("the server replies")), "OK");
    wait::until("a new event log exists", || {
        node.data_dir().join("events/2/db").exists().then_some(())
    });
    assert!(wait_for_events(&node) >= 1);
    node.wait_for_log("set aside");
}

#[test]
fn invalid_node_id_is_rejected() {
    let node = Node::prepare(&[], &[]);
    let path = node.data_dir().join("node.id");
    fs::write(&path, "somebody else's file\n").expect("failed to write the file");
    assert_start_fails(&node, &[path_text(&path), "40 hexadecimal digits", "empty directory"]);
}

#[test]
fn data_without_node_id_is_rejected() {
    let node = node_with_keys();
    fs::remove_file(node.data_dir().join("node.id")).expect("node.id exists");
    assert_start_fails(&node, &["node.id", "restore", "empty directory"]);
}

#[test]
fn data_directory_that_is_a_file_is_reported() {
    let node = Node::prepare(&[], &[]);
    fs::remove_dir_all(node.data_dir()).expect("the directory exists");
    fs::write(node.data_dir(), "").expect("failed to write the file");
    assert_start_fails(&node, &[path_text(&node.data_dir())]);
}

/// Occupies `address`. Retries, because a child that another test has just forked may hold the
/// port-probing socket until it execs.
fn occupy(address: SocketAddr) -> TcpListener {
    wait::until("the port can be bound", || TcpListener::bind(address).ok())
}

#[test]
fn port_in_use_is_reported() {
    let node = Node::prepare(&[], &[]);
    let _listener = occupy(node.address());
    assert_start_fails(&node, &[&format!("port {}", node.address().port()), "--port"]);
}

#[test]
fn bus_port_in_use_is_reported() {
    let node = Node::prepare(&[], &[]);
    let _listener = occupy(([127, 0, 0, 1], node.bus_port()).into());
    assert_start_fails(&node, &[&node.bus_port().to_string(), "cluster-port"]);
}

#[test]
fn unknown_directive_gets_suggestion() {
    let node = Node::prepare(&[], &["--maxmemroy", "1gb"]);
    assert_start_fails(&node, &["command line", "'maxmemroy'", "maxmemory"]);
}

#[test]
fn invalid_value_is_reported_with_line_number() {
    let node = Node::prepare(&[], &[]);
    let file = node.dir().join("quoris.conf");
    fs::write(&file, "# first\nappendfsync sometimes\n").expect("failed to write the file");
    let program = quoris_tests::binaries::node();
    let result = run(path_text(&program), &[path_text(&file)], "");
    assert_eq!(result.code, Some(1), "{result:#?}");
    assert_eq!(result.stderr.lines().count(), 1, "{result:#?}");
    for mention in [&format!("{}:2", file.display()), "appendfsync", "everysec"] {
        assert!(result.stderr.contains(mention), "{mention:?} is not in {result:#?}");
    }
}

#[test]
fn data_directory_is_locked() {
    let running = Node::start(&[]);
    let directory = running.data_dir();
    // The last `--dir` takes precedence.
    let second = Node::prepare(&[], &["--dir", path_text(&directory)]);
    assert_start_fails(&second, &[path_text(&directory), "running node"]);
    assert_eq!(text(&query(running.address(), "PING").expect("the server replies")), "PONG");
}

/// Mounts a 24 MiB tmpfs in the node's private mount namespace, which disappears with the node.
const SMALL_DISK: &str = r#"mount -t tmpfs -o size=24m none "$0" && exec "$@""#;

#[test]
fn full_disk_stops_acknowledging_writes() {
    if run("unshare", &["-m", "true"], "").code != Some(0) {
        return skip("this user may not mount a small file system");
    }
    let mut node = Node::prepare(&[], &["--cluster-require-join", "no"]);
    let data = node.data_dir();
    node.set_launcher(&["unshare", "-m", "sh", "-c", SMALL_DISK, path_text(&data)]);
    node.restart();
    // The shard's log must be the first to find the disk full.
    wait::until("the topology group has a leader", || {
        query(node.address(), "ACL SETUSER app").ok().filter(|reply| text(reply) == "OK")
    });
    let mut conn = RespConnection::connect(node.address()).expect("failed to connect");
    assert_eq!(text(&conn.call(&["SET", "key", "1"]).expect("the server replies")), "OK");
    let pid = node.pid().expect("the node is running");
    let ballast = format!("/proc/{pid}/root{}/ballast", path_text(&data));
    fs::write(ballast, vec![0; 24 << 20]).expect_err("the disk is smaller");
    // The disk budget admits a deletion, but this one needs a new block.
    let deletion = conn.call(&["DEL", "key", &"k".repeat(64 << 10)]);
    assert!(!matches!(&deletion, Ok(reply) if text(reply) == "1"), "{deletion:?}");
    // Even a small write on a new connection now fails.
    let later = query(node.address(), "SET small 1");
    assert!(!matches!(&later, Ok(reply) if text(reply) == "OK"), "{later:?}");
    node.wait_for_log(path_text(&data.join("aof")));
}

#[test]
fn invalid_rdb_file_is_left_untouched() {
    let module = b"REDIS0009\xfe\x00\x07\x01k\x81\x45\xe2\x52\x38\xdf\x91\x2c\x05\x00";
    let mut other_module = *module;
    other_module[15] = 0;
    let table: [(&[u8], &[&str]); 4] = [
        (b"no dump at all", &["byte 0: malformed magic number"]),
        (b"REDIS0009\xfe\x00\x00\x01k\x05val", &["byte 11: unexpected end of data"]),
        (module, &["byte 11: a JSON document in an unknown encoding", "cluster-cli import"]),
        (&other_module, &["byte 11: a value of the module ", "key \"k\"", "cluster-cli import"]),
    ];
    for (bytes, mentions) in table {
        let mut node = Node::prepare(&[], &[]);
        let path = node.data_dir().join("dump.rdb");
        fs::write(&path, bytes).expect("failed to write the file");
        assert_start_fails(&node, &[mentions, &[path_text(&path), "move it away"]].concat());
        assert_eq!(fs::read(&path).expect("failed to read the file"), bytes);
        fs::remove_file(&path).expect("failed to remove the file");
        node.restart();
    }
}

/// The contents of a Redis AOF manifest and two incremental files; `None` if missing.
type RedisAofFiles<'a> = [Option<&'a [u8]>; 3];

#[test]
fn corrupt_redis_aof_is_left_untouched() {
    let set: &[u8] = b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n1\r\n";
    let truncated: &[u8] = b"*3\r\n$3\r\nSET\r\n$1\r\nb";
    let manifest: &[u8] = b"file 1 seq 1 type i\nfile 2 seq 2 type i\n";
    let table: [(RedisAofFiles<'_>, &[&str]); 6] = [
        ([None, Some(set), Some(set)], &["appendonlydir: ", "appendonly.aof.manifest: "]),
        ([Some(&manifest[..30]), Some(set), Some(set)], &["aof.manifest: ", "is truncated"]),
        ([Some(b"?\n"), Some(set), Some(set)], &["aof.manifest: ", "invalid manifest line: ?"]),
        ([Some(manifest), Some(set), None], &["appendonlydir/2: ", "No such file"]),
        (
            [Some(manifest), Some(truncated), Some(set)],
            &["appendonlydir/1: ", "byte 0: the file ends in"],
        ),
        (
            [Some(manifest), Some(set), Some(b"\0")],
            &["appendonlydir/2: ", "byte 0: expected a command"],
        ),
    ];
    for (contents, mentions) in table {
        let node = Node::prepare(&[], &[]);
        let dir = node.data_dir().join("appendonlydir");
        fs::create_dir(&dir).expect("failed to create the directory");
        let files = ["appendonly.aof.manifest", "1", "2"].map(|name| dir.join(name));
        for (path, bytes) in files.iter().zip(contents) {
            bytes
                .iter()
                .for_each(|bytes| fs::write(path, bytes).expect("failed to write the file"));
        }
        assert_start_fails(&node, mentions);
        let remaining = files.each_ref().map(|path| fs::read(path).ok());
        assert_eq!(remaining.each_ref().map(Option::as_deref), contents);
    }
}
