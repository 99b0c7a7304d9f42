//! `FUNCTION DUMP` and `RESTORE` between a node and redis-server, in both directions.

use std::net::SocketAddr;

use quoris_resp::{Reply, encode_command};
use quoris_tests::client::{RespConnection, text};
use quoris_tests::node::Node;
use quoris_tests::oracle::Redis;

const LIBRARY: &[u8] = b"#!lua name=mylib\nredis.register_function{function_name='f', \
    callback=function(keys, args) return 'caf\xe9 ' .. args[1] end, flags={'no-writes'}}";

fn call(server: SocketAddr, args: &[&[u8]]) -> Reply {
    let mut request = Vec::new();
    encode_command(&mut request, args.iter().copied());
    let mut conn = RespConnection::connect(server).expect("failed to connect");
    conn.send(&request).expect("failed to send");
    conn.reply().expect("the server replies")
}

fn bulk(reply: Reply) -> Vec<u8> {
    match reply {
        Reply::Bulk(bytes) => bytes,
        other => panic!("expected a bulk string, got {other:?}"),
    }
}

#[test]
fn function_dumps_are_interchangeable_with_redis() {
    let (node, redis) = (Node::start(&[]), Redis::start_newest(&[]));
    let servers = [node.address(), redis.address()];
    for (from, to) in [(0, 1), (1, 0)].map(|(from, to)| (servers[from], servers[to])) {
        assert_eq!(text(&call(from, &[b"FUNCTION", b"LOAD", LIBRARY])), "mylib");
        let payload = bulk(call(from, &[b"FUNCTION", b"DUMP"]));
        assert_eq!(text(&call(to, &[b"FUNCTION", b"RESTORE", &payload])), "OK");
        let reply = call(to, &[b"FCALL_RO", b"f", b"0", b"noir"]);
        assert_eq!(bulk(reply), b"caf\xe9 noir");
        // redis-server compresses its dumps, so compare the libraries instead of the payloads.
        let [source_list, target_list] =
            [from, to].map(|at| call(at, &[b"FUNCTION", b"LIST", b"WITHCODE"]));
        assert_eq!(source_list, target_list);
        for server in servers {
            assert_eq!(text(&call(server, &[b"FUNCTION", b"FLUSH"])), "OK");
        }
    }
}

#[test]
fn libraries_survive_restart() {
    let mut node = Node::start(&[]);
    assert_eq!(text(&call(node.address(), &[b"FUNCTION", b"LOAD", LIBRARY])), "mylib");
    node.kill();
    node.restart();
    let reply = call(node.address(), &[b"FCALL", b"f", b"0", b"au lait"]);
    assert_eq!(bulk(reply), b"caf\xe9 au lait");
}
