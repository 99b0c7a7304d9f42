//! A node replicates from a Redis or Valkey master with `REPLICAOF` and is then promoted.

use std::io::Write as _;
use std::net::{SocketAddr, TcpListener, TcpStream};

use quoris_resp::encode_command;
use quoris_tests::following::{RandomWrites, contents};
use quoris_tests::node::Node;
use quoris_tests::oracle::Redis;
use quoris_tests::wait;
use quoris_tests::wire::{Wire, info, say};

/// An RDB file with the key `k`, without its trailer.
const BEGUN: &[u8] = b"REDIS0011\xfe\0\0\x01k\x01v";
const END: &[u8] = b"\xff\0\0\0\0\0\0\0\0";

fn follow(node: SocketAddr, master: SocketAddr) {
    assert_eq!(say(node, "DBSIZE"), "0");
    assert_eq!(say(node, &format!("REPLICAOF 127.0.0.1 {}", master.port())), "OK");
}

fn until_it_says(node: SocketAddr, line: &str, part: &str) {
    wait::until(&format!("{line} says {part}"), || say(node, line).contains(part).then_some(()));
}

/// Starts a fake master that has accepted the handshake and sent `RDB_PREFIX`.
fn scripted_master(node: SocketAddr) -> TcpStream {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    follow(node, listener.local_addr().unwrap());
    let (mut master, _) = listener.accept().unwrap();
    write!(master, "+OK\r\n+OK\r\n+FULLRESYNC a 0\r\n\n${}\r\n", BEGUN.len() + END.len()).unwrap();
    master.write_all(BEGUN).unwrap();
    master
}

fn tell(master: &mut TcpStream, words: &[&str]) {
    let mut bytes = Vec::new();
    encode_command(&mut bytes, words.iter().map(|word| word.as_bytes()));
    master.write_all(&bytes).unwrap();
}

#[test]
fn it_becomes_what_its_master_is_and_keeps_that() {
    let user = ["--user", "copy", "on", ">pw", "+psync", "+replconf"];
    let masters =
        [Some(Redis::start(&user)), Redis::start_newest(&user), Redis::start_valkey(&user)];
    for master in masters.iter().flatten().map(Redis::address) {
        let mut node = Node::start(&["--masteruser", "copy", "--masterauth", "pw"]);
        let (ours, mut writes) = (node.address(), RandomWrites::new(7));
        let mut wire = Wire::connect(master).unwrap();
        // No pipelining: Valkey 9.1 stalls in a long pipeline of these writes, some of which block.
        let mut write = |wire: &mut Wire| (0..1000).for_each(|_| writes.send(wire, 1).unwrap());
        write(&mut wire);
        follow(ours, master);
        for (db, event) in [("3", "PUBLISH a b"), ("0", "CLIENT KILL TYPE replica")] {
            until_it_says(ours, "INFO", "master_link_status:up");
            say(master, event);
            wire.call(&["SELECT", db]).unwrap();
            write(&mut wire);
            wait::until("both are equal", || (contents(ours) == contents(master)).then_some(()));
        }
        assert_eq!(info(master, "sync_full"), Some(1));
        assert!(say(ours, "SET mine 1").starts_with("READONLY "));
        assert!(say(ours, "EVAL return(redis.call('set','mine',1)) 0").contains("READONLY "));
        assert_eq!(say(ours, "REPLICAOF NO ONE"), "OK");
        assert_eq!([ours, master].map(|server| say(server, "SET mine 1")), ["OK", "OK"]);
        node.kill();
        node.restart();
        wait::until("both are equal", || (contents(ours) == contents(master)).then_some(()));
    }
}

#[test]
fn a_key_that_the_master_has_kept_does_not_expire_on_the_way() {
    let node = Node::start(&[]);
    let (node, mut master) = (node.address(), scripted_master(node.address()));
    master.write_all(END).unwrap();
    until_it_says(node, "INFO", "master_link_status:up");
    let soon_ms = info::<u64>(node, "server_time_usec").unwrap() / 1000 + 20;
    tell(&mut master, &["PEXPIREAT", "k", &soon_ms.to_string()]);
    until_it_says(node, "EXISTS k", "0");
    tell(&mut master, &["PERSIST", "k"]);
    until_it_says(node, "EXISTS k", "1");

    tell(&mut master, &["JSON.SET", "k", "$", "1"]);
    until_it_says(node, "INFO", "an unknown command, \"JSON.SET\"");
    assert_eq!(say(node, "GET k"), "v");
}

#[test]
fn a_file_that_breaks_off_leaves_nothing() {
    let node = Node::start(&[]);
    let (node, master) = (node.address(), scripted_master(node.address()));
    until_it_says(node, "INFO", "db0:keys=1");
    assert!(say(node, "GET k").starts_with("LOADING "));
    drop(master);
    until_it_says(node, "DBSIZE", "0");
}

#[test]
fn a_crash_during_the_full_sync_leaves_nothing() {
    let mut node = Node::start(&[]);
    let _master = scripted_master(node.address());
    until_it_says(node.address(), "INFO", "db0:keys=1");
    node.kill();
    node.restart();
    assert_eq!(say(node.address(), "EXISTS k"), "0");
    assert_eq!(say(node.address(), "SET later v"), "OK");
    node.kill();
    node.restart();
    assert_eq!(say(node.address(), "DBSIZE"), "1");
}
