//! Byte-level RESP protocol tests, compared with Redis.

use std::net::SocketAddr;

use quoris_resp::Reply;
use quoris_tests::client::{RespConnection, query, text};
use quoris_tests::node::Node;
use quoris_tests::oracle::Redis;

use super::protocol_cases::{self, Case, ConnectionState};

/// Sent after a case to check that the connection is still open. It needs no authentication.
const QUIT: &[u8] = b"QUIT\r\n";

/// How the bytes of a request are sent.
#[derive(Clone, Copy, Debug)]
enum Delivery {
    Whole,
    ByteByByte,
}

fn send(conn: &mut RespConnection, bytes: &[u8], delivery: Delivery) {
    match delivery {
        Delivery::Whole => conn.send(bytes).expect("failed to send"),
        Delivery::ByteByByte => {
            bytes.chunks(1).for_each(|byte| conn.send(byte).expect("failed to send"));
        }
    }
}

fn check_cases(server: &str, address: SocketAddr, cases: &[Case], delivery: Delivery) {
    for (request, reply, state) in cases {
        let context = format!("{server}, {delivery:?}: {}", request.escape_ascii());
        let mut conn = RespConnection::connect(address).expect("failed to connect");
        send(&mut conn, request, delivery);
        let mut expected = reply.to_vec();
        if *state == ConnectionState::Open {
            conn.send(QUIT).expect(&context);
            expected.extend_from_slice(b"+OK\r\n");
        }
        let received = conn.read_to_end().expect(&context);
        assert_eq!(
            received.escape_ascii().to_string(),
            expected.escape_ascii().to_string(),
            "{context}"
        );
    }
}

/// Runs the cases on a fresh node and on a fresh Redis.
fn check_both(cases: &[Case], arguments: &[&str]) {
    let redis = Redis::start_newest(arguments);
    check_cases("redis", redis.address(), cases, Delivery::Whole);
    let node = Node::start(arguments);
    check_cases("node", node.address(), cases, Delivery::Whole);
    let open_cases: Vec<Case> =
        cases.iter().copied().filter(|case| case.2 == ConnectionState::Open).collect();
    query(node.address(), "FLUSHALL").expect("FLUSHALL gets a reply");
    check_cases("node", node.address(), &open_cases, Delivery::ByteByByte);
}

#[test]
fn framing_inline_requests_and_errors_match_redis() {
    let cases = [
        protocol_cases::FRAMES,
        protocol_cases::INLINE,
        protocol_cases::REJECTED,
        protocol_cases::ARGUMENTS,
        protocol_cases::HANDSHAKES,
    ];
    check_both(&cases.concat(), &[]);
}

#[test]
fn unauthenticated_requests_match_redis() {
    check_both(protocol_cases::WITH_PASSWORD, &["--requirepass", "pw"]);
}

#[test]
fn overlong_line_is_rejected() {
    let node = Node::start(&[]);
    let redis = Redis::start(&[]);
    // One byte over 64 KiB, so that the server reads all of it before closing.
    let long = |start: &str| start.bytes().cycle().take(64 * 1024 + 1).collect::<Vec<u8>>();
    let requests = [
        (long("P"), "-ERR Protocol error: too big inline request\r\n"),
        ([b"*", &long("1")[1..]].concat(), "-ERR Protocol error: too big mbulk count string\r\n"),
        (
            [b"*1\r\n$", &long("1")[1..]].concat(),
            "-ERR Protocol error: too big bulk count string\r\n",
        ),
    ];
    for (request, expected) in requests {
        for address in [redis.address(), node.address()] {
            let mut conn = RespConnection::connect(address).expect("failed to connect");
            conn.send(&request).expect("failed to send");
            let reply = conn.read_to_end().expect("failed to read to EOF");
            assert_eq!(String::from_utf8_lossy(&reply), expected);
        }
    }
}

#[test]
fn proto_max_bulk_len_is_enforced() {
    let node = Node::start(&["--proto-max-bulk-len", "1mb"]);
    let mut conn = RespConnection::connect(node.address()).expect("failed to connect");
    let value = vec![b'v'; 1 << 20];
    conn.send(b"*3\r\n$3\r\nSET\r\n$1\r\nx\r\n$1048576\r\n").expect("failed to send");
    conn.send(&value).expect("failed to send");
    conn.send(b"\r\n").expect("failed to send");
    assert_eq!(text(&conn.reply().expect("the server replies")), "OK");
    conn.send(b"*3\r\n$3\r\nSET\r\n$1\r\nx\r\n$1048577\r\n").expect("failed to send");
    let reply = conn.read_to_end().expect("failed to read to EOF");
    assert_eq!(reply, b"-ERR Protocol error: invalid bulk length\r\n");
    assert_eq!(
        query(node.address(), "STRLEN x").expect("the server replies"),
        Reply::Integer(1 << 20)
    );
}

#[test]
fn long_pipeline_is_answered_in_order() {
    let node = Node::start(&[]);
    let mut conn = RespConnection::connect(node.address()).expect("failed to connect");
    let mut request = Vec::new();
    let mut expected = Vec::new();
    for number in 0..2000 {
        request.extend(
            format!("SET key:{number} {number}\r\nGET key:{number}\r\nINCR sum\r\n").bytes(),
        );
        let digits = number.to_string();
        expected
            .extend(format!("+OK\r\n${}\r\n{digits}\r\n:{}\r\n", digits.len(), number + 1).bytes());
    }
    request.extend(b"PING last\r\n");
    expected.extend(b"$4\r\nlast\r\n");
    conn.send(&request).expect("failed to send");
    let received = conn.read_through(b"$4\r\nlast\r\n").expect("the server replies");
    assert!(received == expected, "{}", String::from_utf8_lossy(&received));
}

#[test]
fn half_closed_client_receives_replies() {
    let node = Node::start(&[]);
    let mut conn = RespConnection::connect(node.address()).expect("failed to connect");
    conn.send(b"SET a 1\r\nGET a\r\nSET b 2\r\n").expect("failed to send");
    conn.shutdown_write().expect("failed to shut down the write side");
    assert_eq!(conn.read_to_end().expect("failed to read to EOF"), b"+OK\r\n$1\r\n1\r\n+OK\r\n");
    assert_eq!(text(&query(node.address(), "GET b").expect("the server replies")), "2");
}

#[test]
fn hello_switches_between_resp2_and_resp3() {
    let node = Node::start(&[]);
    let mut conn = RespConnection::connect(node.address()).expect("failed to connect");
    conn.send(b"HSET h f v\r\nZADD z 1.5 a\r\n").expect("failed to send");
    assert_eq!(conn.read_through(b":1\r\n:1\r\n").expect("the server replies"), b":1\r\n:1\r\n");
    let commands = b"HGETALL h\r\nGET none\r\nSMEMBERS none\r\nZSCORE z a\r\nPING last\r\n";
    let last = b"$4\r\nlast\r\n";
    for (version, expected) in [
        ("3", b"%1\r\n$1\r\nf\r\n$1\r\nv\r\n_\r\n~0\r\n,1.5\r\n".as_slice()),
        ("2", b"*2\r\n$1\r\nf\r\n$1\r\nv\r\n$-1\r\n*0\r\n$3\r\n1.5\r\n".as_slice()),
    ] {
        assert_hello(&mut conn, version);
        conn.send(commands).expect("failed to send");
        let received = conn.read_through(last).expect("the server replies");
        assert_eq!(received, [expected, last].concat(), "HELLO {version}");
    }
}

/// Sends `HELLO` and checks the fields that client libraries rely on.
fn assert_hello(conn: &mut RespConnection, version: &str) {
    let fields = match conn.call(&["HELLO", version]).expect("the server replies") {
        Reply::Map(pairs) if version == "3" => pairs,
        Reply::Array(elements) if version == "2" => {
            elements.chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect()
        }
        other => panic!("HELLO {version}: {other:?}"),
    };
    let names: Vec<String> = fields.iter().map(|(name, _)| text(name)).collect();
    assert_eq!(names, ["server", "version", "proto", "id", "mode", "role", "modules"]);
    assert_eq!(text(&fields[0].1), "redis");
    assert!(text(&fields[1].1).starts_with("8."), "{fields:?}");
    assert_eq!(fields[2].1, Reply::Integer(version.parse().expect("the version is a number")));
    assert_eq!(text(&fields[5].1), "master");
}
