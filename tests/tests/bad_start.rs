//! Startup and storage failures. A node that cannot start exits with a nonzero status and one line
//! that names the file or directive and the fix.

use std::fs;
use std::net::{SocketAddr, TcpListener};
use std::path::{Path, PathBuf};

use quoris_resp::Reply;
use quoris_tests::node::Node;
use quoris_tests::tool::run;
use quoris_tests::wait;
use quoris_tests::wire::{Wire, ask, text};

/// Asserts that the node fails to start with a one-line error that contains all of `mentions`.
fn refuses(node: &Node, mentions: &[&str]) {
    let ended = node.run_to_end();
    assert!(ended.code.is_some_and(|code| code != 0), "{ended:#?}");
    assert_eq!(ended.stderr.lines().count(), 1, "{ended:#?}");
    assert!(ended.stderr.starts_with("quoris-node: "), "{ended:#?}");
    for mention in mentions {
        assert!(ended.stderr.contains(mention), "{mention:?} is not in {ended:#?}");
    }
}

fn path_text(path: &Path) -> &str {
    path.to_str().expect("a UTF-8 path")
}

/// Returns the node's only log segment.
fn segment(node: &Node) -> PathBuf {
    let mut names = fs::read_dir(node.data().join("aof")).expect("it has a log");
    let segment = names.next().expect("it has a segment").expect("read file").path();
    assert!(names.next().is_none(), "one segment is enough for a few keys");
    segment
}

/// Returns a killed node that has written ten keys.
fn node_with_keys() -> Node {
    let mut node = Node::start(&[]);
    let mut wire = Wire::connect(node.address()).expect("connect");
    for number in 0..10 {
        let reply = wire.call(&["SET", &format!("key:{number}"), "a value"]).expect("a reply");
        assert_eq!(text(&reply), "OK");
    }
    node.kill();
    node
}

#[test]
fn a_damaged_record_before_the_end_of_the_log_is_never_skipped() {
    let node = node_with_keys();
    let segment = segment(&node);
    let mut bytes = fs::read(&segment).expect("read file");
    let damaged = bytes.windows(5).position(|it| it == b"key:3").expect("the key is in the log");
    bytes[damaged] ^= 1;
    fs::write(&segment, &bytes).expect("write file");
    refuses(&node, &[path_text(&segment), "damaged", "restore", "rebuilt by its peers"]);
    assert_eq!(fs::read(&segment).expect("read file"), bytes, "it is left as it was");
}

#[test]
fn a_torn_end_of_the_log_is_cut_off() {
    let mut node = node_with_keys();
    let segment = segment(&node);
    let bytes = fs::read(&segment).expect("read file");
    let last = bytes.windows(5).rposition(|it| it == b"key:9").expect("the key is in the log");
    fs::write(&segment, &bytes[..last + 3]).expect("write file");
    node.restart();
    let get = |key: &str| text(&ask(node.address(), &format!("GET {key}")).expect("a reply"));
    assert_eq!((get("key:8").as_str(), get("key:9").as_str()), ("a value", ""));
    assert_eq!(text(&ask(node.address(), "SET key:9 again").expect("a reply")), "OK");
}

#[test]
fn a_damaged_database_of_an_earlier_build_is_named() {
    let node = node_with_keys();
    let meta = node.data().join("meta");
    fs::remove_file(meta.join("meta.log")).expect("it has metadata");
    let garbage = vec![0x55; 100_000];
    fs::write(meta.join("db"), &garbage).expect("write file");
    refuses(&node, &[path_text(&meta.join("db")), "damaged", "restore", "rebuilt by its peers"]);
    assert_eq!(fs::read(meta.join("db")).expect("it exists"), garbage, "it is left as it was");
}

#[test]
fn metadata_that_is_gone_is_missed() {
    let node = node_with_keys();
    let path = node.data().join("meta/meta.log");
    fs::remove_file(&path).expect("it has metadata");
    refuses(&node, &[path_text(&path), "missing", "restore", "rebuilt by its peers"]);
    assert!(!path.exists(), "a node must not forget its votes");
}

#[test]
fn a_damaged_journal_is_no_reason_not_to_start() {
    let mut node = Node::start(&[]);
    let events = |node: &Node| {
        wait::until("the event log is readable", || match ask(node.address(), "CLUSTER EVENTS") {
            Ok(Reply::Array(events)) if !events.is_empty() => Some(events.len()),
            _ => None,
        })
    };
    // sled records the length of its file only when it is opened a second time.
    for _ in 0..2 {
        events(&node);
        node.kill();
        node.restart();
    }
    events(&node);
    node.terminate().expect("it can be asked to stop");
    let database = node.data().join("journal/1/db");
    let file = fs::File::options().write(true).open(&database).expect("it has a journal");
    file.set_len(300).expect("it can be cut");
    node.restart();
    assert_eq!(text(&ask(node.address(), "SET key value").expect("a reply")), "OK");
    wait::until("a new event log exists", || node.data().join("journal/2/db").exists().then_some(()));
    assert!(events(&node) >= 1);
    assert!(node.log().contains("set aside"), "{}", node.log());
}

#[test]
fn a_foreign_identity_is_refused() {
    let node = Node::prepare(&[], &[]);
    let path = node.data().join("node.id");
    fs::write(&path, "somebody else's file\n").expect("write file");
    refuses(&node, &[path_text(&path), "40 hexadecimal digits", "empty directory"]);
}

#[test]
fn data_without_an_identity_is_refused() {
    let node = node_with_keys();
    fs::remove_file(node.data().join("node.id")).expect("it has one");
    refuses(&node, &["node.id", "restore", "empty directory"]);
}

#[test]
fn a_directory_that_is_a_file_is_named() {
    let node = Node::prepare(&[], &[]);
    fs::remove_dir(node.data()).expect("it is empty");
    fs::write(node.data(), "").expect("write file");
    refuses(&node, &[path_text(&node.data())]);
}

/// Occupies `address`. Retries, because a child that another test has just forked may hold the
/// port-probing socket until it execs.
fn take(address: SocketAddr) -> TcpListener {
    wait::until("the port can be taken", || TcpListener::bind(address).ok())
}

#[test]
fn a_busy_port_is_named() {
    let node = Node::prepare(&[], &[]);
    let _taken = take(node.address());
    refuses(&node, &[&format!("port {}", node.address().port()), "--port"]);
}

#[test]
fn a_busy_bus_port_is_named() {
    let node = Node::prepare(&[], &[]);
    let _taken = take(([0, 0, 0, 0], node.bus_port()).into());
    refuses(&node, &[&node.bus_port().to_string(), "cluster-port"]);
}

#[test]
fn an_unknown_directive_is_answered_with_the_one_that_was_meant() {
    let node = Node::prepare(&[], &["--maxmemroy", "1gb"]);
    refuses(&node, &["command line", "'maxmemroy'", "maxmemory"]);
}

#[test]
fn a_value_that_makes_no_sense_is_refused_with_its_line() {
    let node = Node::prepare(&[], &[]);
    let file = node.dir().join("quoris.conf");
    fs::write(&file, "# first\nappendfsync sometimes\n").expect("write file");
    let program = quoris_tests::binaries::node();
    let ended = run(path_text(&program), &[path_text(&file)], "");
    assert_eq!(ended.code, Some(1), "{ended:#?}");
    assert_eq!(ended.stderr.lines().count(), 1, "{ended:#?}");
    for mention in [&format!("{}:2", file.display()), "appendfsync", "everysec"] {
        assert!(ended.stderr.contains(mention), "{mention:?} is not in {ended:#?}");
    }
}

#[test]
fn a_directory_is_one_node_s() {
    let running = Node::start(&[]);
    let directory = running.data();
    // The last `--dir` takes precedence.
    let second = Node::prepare(&[], &["--dir", path_text(&directory)]);
    refuses(&second, &[path_text(&directory), "running node"]);
    assert_eq!(text(&ask(running.address(), "PING").expect("a reply")), "PONG");
}

/// Mounts a 24 MiB tmpfs in the node's private mount namespace, which disappears with the node.
const SMALL_DISK: &str = r#"mount -t tmpfs -o size=24m none "$0" && exec "$@""#;

#[test]
fn a_full_disk_ends_the_acknowledgements() {
    if run("unshare", &["-m", "true"], "").code != Some(0) {
        eprintln!("not tested: this user may not mount a small file system");
        return;
    }
    let mut node = Node::prepare(&[], &[]);
    let data = node.data();
    node.set_launcher(&["unshare", "-m", "sh", "-c", SMALL_DISK, path_text(&data)]);
    node.restart();
    let value = "v".repeat(1 << 20);
    let mut wire = Wire::connect(node.address()).expect("connect");
    let refused =
        (0..100).find_map(|number| match wire.call(&["SET", &format!("key:{number}"), &value]) {
            Ok(reply) if text(&reply) == "OK" => None,
            other => Some((number, other)),
        });
    let (acknowledged, _) = refused.expect("a hundred values of 1 MiB do not fit on 24 MiB");
    assert!(acknowledged > 0, "{}", node.log());
    // Even a small write on a new connection now fails.
    let later = ask(node.address(), "SET small 1");
    assert!(!matches!(&later, Ok(reply) if text(reply) == "OK"), "{later:?}");
    let log = node.log();
    assert!(log.contains(path_text(&data.join("aof"))), "the log names the file: {log}");
}

#[test]
fn a_dump_that_cannot_be_taken_in_is_left_as_it_was() {
    let module = b"REDIS0009\xfe\x00\x07\x01k\x81\x45\xe2\x52\x38\xdf\x91\x2c\x03\x00";
    let table: [(&[u8], &[&str]); 3] = [
        (b"no dump at all", &["byte 0: malformed magic number"]),
        (b"REDIS0009\xfe\x00\x00\x01k\x05val", &["byte 11: unexpected end of data"]),
        (module, &["byte 11: a value of the module "]),
    ];
    for (bytes, mentions) in table {
        let mut node = Node::prepare(&[], &[]);
        let path = node.data().join("dump.rdb");
        fs::write(&path, bytes).expect("write file");
        refuses(&node, &[mentions, &[path_text(&path), "move it away"]].concat());
        assert_eq!(fs::read(&path).expect("read file"), bytes);
        fs::remove_file(&path).expect("it can be removed");
        node.restart();
    }
}

/// The contents of a Redis AOF manifest and two incremental files; `None` if missing.
type LogOfRedis<'a> = [Option<&'a [u8]>; 3];

#[test]
fn a_log_of_redis_that_is_damaged_is_left_as_it_was() {
    let set: &[u8] = b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n1\r\n";
    let cut: &[u8] = b"*3\r\n$3\r\nSET\r\n$1\r\nb";
    let manifest: &[u8] = b"file 1 seq 1 type i\nfile 2 seq 2 type i\n";
    let table: [(LogOfRedis<'_>, &[&str]); 6] = [
        ([None, Some(set), Some(set)], &["appendonlydir: ", "appendonly.aof.manifest: "]),
        ([Some(&manifest[..30]), Some(set), Some(set)], &["aof.manifest: ", "is truncated"]),
        ([Some(b"?\n"), Some(set), Some(set)], &["aof.manifest: ", "invalid manifest line: ?"]),
        ([Some(manifest), Some(set), None], &["appendonlydir/2: ", "No such file"]),
        ([Some(manifest), Some(cut), Some(set)], &["appendonlydir/1: ", "byte 0: the file ends in"]),
        ([Some(manifest), Some(set), Some(b"\0")], &["appendonlydir/2: ", "byte 0: no command"]),
    ];
    for (contents, mentions) in table {
        let node = Node::prepare(&[], &[]);
        let dir = node.data().join("appendonlydir");
        fs::create_dir(&dir).expect("create directory");
        let files = ["appendonly.aof.manifest", "1", "2"].map(|name| dir.join(name));
        for (path, bytes) in files.iter().zip(contents) {
            bytes.iter().for_each(|bytes| fs::write(path, bytes).expect("write file"));
        }
        refuses(&node, mentions);
        let left = files.each_ref().map(|path| fs::read(path).ok());
        assert_eq!(left.each_ref().map(Option::as_deref), contents);
    }
}
