//! Server commands inside scripts, and how scripts and transactions appear in `MONITOR`, `SLOWLOG`
//! and `INFO`, compared with redis-server.

use std::net::SocketAddr;

use quoris_resp::Reply;
use quoris_tests::client::{RespConnection, text};
use quoris_tests::node::Node;
use quoris_tests::oracle::Redis;
use quoris_tests::wait;

/// The requests whose traces and statistics are compared.
const OBSERVED_REQUESTS: &[&str] = &[
    "SET a 1",
    "EVAL \"redis.call('set', KEYS[1], 'x') return redis.call('GET', KEYS[1])\" 1 a",
    "EVAL_RO \"return redis.call('get', KEYS[1])\" 1 a",
    "EVAL \"return redis.error_reply('MYERR x')\" 0",
    "EVAL \"return redis.call('lpush', KEYS[1], 1)\" 1 a",
    "EVAL \"return redis.pcall('lpush', KEYS[1], 1)\" 1 a",
    "EVAL \"local e = redis.pcall('lpush', KEYS[1], 1) return 1\" 1 a",
    "EVAL \"redis.pcall('nosuch') return 1\" 0",
    "EVAL \"redis.pcall('get') return 1\" 0",
    "EVAL \"redis.pcall('subscribe', 'a') return 1\" 0",
    "EVAL \"error('oops')\" 0",
    "EVALSHA ffffffffffffffffffffffffffffffffffffffff 0",
    "FUNCTION LOAD \"#!lua name=one\\nredis.register_function('f', function(k) return redis.call('incr', k[1]) end)\"",
    "FCALL f 1 n",
    "FCALL f 1 a",
    "MULTI",
    "SET b 1",
    "EVAL \"return redis.call('get', KEYS[1])\" 1 b",
    "GET b",
    "EXEC",
    "MULTI",
    "EXEC",
    "MULTI",
    "NOSUCH",
    "EXEC",
    "EXEC",
    "MULTI",
    "SET b 2",
    "DISCARD",
];

/// Requests that must get the same reply from both servers.
const SAME_REPLIES: &[&str] = &[
    "EVAL \"return #redis.call('info', 'server') > 100\" 0",
    "EVAL \"return redis.call('command', 'count') > 200\" 0",
    "EVAL \"return redis.call('pubsub', 'channels')\" 0",
    "EVAL \"return redis.call('pubsub', 'numsub', 'a')\" 0",
    "EVAL \"return redis.call('slowlog', 'len') >= 0\" 0",
    "EVAL \"return redis.call('lastsave') > 0\" 0",
    "EVAL \"return redis.call('memory', 'usage', KEYS[1])\" 1 none",
    "EVAL \"redis.call('set', KEYS[1], 'v') return redis.call('memory', 'usage', KEYS[1]) > 0\" 1 k",
    "EVAL \"return redis.call('config', 'get', 'port')\" 0",
    "EVAL \"return redis.call('client', 'id')\" 0",
    "EVAL \"return redis.call('monitor')\" 0",
    "EVAL_RO \"return redis.call('lastsave') > 0\" 0",
    "EVAL \"local a = {} for i = 1, 7999 do a[i] = i end return redis.call('rpush', KEYS[1], unpack(a))\" 1 l",
    "COMMAND GETKEYS EVAL \"return 1\" 1 a",
    "COMMAND GETKEYS EVAL \"return 1\" 3 a",
    "COMMAND GETKEYS FCALL f x a",
    "MULTI",
    "EVAL \"return #redis.call('info', 'server') > 100\" 0",
    "EXEC",
    "DEBUG SET-DISABLE-DENY-SCRIPTS 1",
    "EVAL \"return redis.call('config', 'get', 'maxclients')\" 0",
    "DEBUG SET-DISABLE-DENY-SCRIPTS 0",
    "EVAL \"return redis.call('config', 'get', 'maxclients')\" 0",
];

/// Requests whose expected replies are those of Redis versions newer than 7.0.
const NEWER_REDIS_REPLIES: &[(&str, &str)] = &[
    ("EVAL \"return redis.call('blpop', KEYS[1], 0)\" 1 none", "$-1\r\n"),
    ("EVAL \"return redis.call('wait', 0, 0)\" 0", ":0\r\n"),
    ("EVAL \"return redis.call('xread', 'block', 0, 'streams', KEYS[1], '$')\" 1 none", "$-1\r\n"),
    ("COMMAND GETKEYS EVAL \"return 1\" 0", "*0\r\n"),
];

fn call(client: &mut RespConnection, line: &str) -> Reply {
    client.send(format!("{line}\r\n").as_bytes()).expect("the connection is open");
    client.reply().expect("the server replies")
}

/// Returns the `MONITOR` output without times and addresses.
fn read_monitor_output(monitor: &mut RespConnection) -> Vec<String> {
    let mut lines = Vec::new();
    loop {
        let line = text(&monitor.reply().expect("a MONITOR line arrives"));
        let (head, command) = line.split_once("] ").expect("the MONITOR line has a prefix");
        if command == "\"PING\" \"end\"" {
            return lines;
        }
        let source = if head.ends_with(" lua") { "a script" } else { "a client" };
        lines.push(format!("{source}: {command}"));
    }
}

/// Returns the commands in the slow log, oldest first.
fn slowlog(client: &mut RespConnection) -> Vec<String> {
    let reply = client.call(&["SLOWLOG", "GET", "-1"]).expect("the server replies");
    let entries = reply.as_slice().expect("the value is an array").iter().rev();
    let args = entries.map(|entry| match entry.as_slice() {
        Some([_, _, _, Reply::Array(args), ..]) => {
            args.iter().map(text).collect::<Vec<_>>().join(" ")
        }
        _ => panic!("unexpected slow log entry: {entry:?}"),
    });
    args.collect()
}

/// Returns the counters of an `INFO` section without timings.
fn counters(client: &mut RespConnection, section: &str) -> Vec<String> {
    let info = text(&client.call(&["INFO", section]).expect("the server replies"));
    let lines = info.lines().filter(|line| line.contains("stat_")).map(|line| {
        let parts = line.split(',').filter(|part| !part.starts_with("usec"));
        parts.collect::<Vec<_>>().join(",")
    });
    let mut lines: Vec<_> = lines.collect();
    lines.sort();
    lines
}

/// The `MONITOR` output, the slow log, the command counters and the error counters.
type Observations = (Vec<String>, Vec<String>, Vec<String>, Vec<String>);

fn observe(address: SocketAddr) -> Observations {
    let connect = || RespConnection::connect(address).expect("failed to connect");
    let (mut client, mut monitor) = (connect(), connect());
    call(&mut client, "CONFIG SET slowlog-log-slower-than 0 slowlog-max-len 10000");
    call(&mut client, "CONFIG RESETSTAT");
    call(&mut client, "SLOWLOG RESET");
    monitor.call(&["MONITOR"]).expect("the server replies");
    for line in OBSERVED_REQUESTS {
        call(&mut client, line);
    }
    call(&mut client, "PING end");
    let (commands, errors) =
        (counters(&mut client, "commandstats"), counters(&mut client, "errorstats"));
    (read_monitor_output(&mut monitor), slowlog(&mut client), commands, errors)
}

#[test]
fn clients_cannot_add_lines_to_info() {
    let node = Node::start(&[]);
    let mut client = RespConnection::connect(node.address()).expect("failed to connect");
    for script in [r"return {err='A\r\nforged:1 text'}", "return {err='B#C:D text'}"] {
        client.call(&["EVAL", script, "0"]).expect("the server replies");
    }
    let mut replica = RespConnection::connect(node.address()).expect("failed to connect");
    replica.call(&["REPLCONF", "ip-address", "host\r\nforged:2"]).expect("the server replies");
    replica.send(b"PSYNC ? -1\r\n").expect("failed to send");
    let info = wait::until("the replica is listed", || {
        Some(text(&client.call(&["INFO"]).ok()?)).filter(|info| info.contains("slave0:"))
    });
    assert!(!info.contains("\nforged"), "{info}");
    for expected in ["errorstat_A:count=1", "errorstat_B_C_D:count=1", "ip=host__forged:2,"] {
        assert!(info.contains(expected), "{expected}: {info}");
    }
}

#[test]
fn scripts_and_transactions_are_observed_as_in_redis() {
    let (node, redis) = (Node::start(&[]), Redis::start(&[]));
    let (actual, expected) = (observe(node.address()), observe(redis.address()));
    assert_eq!(actual.0, expected.0, "MONITOR");
    assert_eq!(actual.1, expected.1, "SLOWLOG");
    assert_eq!(actual.2, expected.2, "INFO commandstats");
    assert_eq!(actual.3, expected.3, "INFO errorstats");
}

#[test]
fn server_commands_in_scripts_match_redis() {
    let debug = ["--enable-debug-command", "yes"];
    let (node, redis) = (Node::start(&debug), Redis::start_newest(&debug));
    let connect = |address| RespConnection::connect(address).expect("failed to connect");
    let (mut node_conn, mut redis_conn) = (connect(node.address()), connect(redis.address()));
    for line in SAME_REPLIES {
        assert_eq!(call(&mut node_conn, line), call(&mut redis_conn, line), "{line}");
    }
    for (line, expected) in NEWER_REDIS_REPLIES {
        node_conn.send(format!("{line}\r\n").as_bytes()).expect("the connection is open");
        let received = node_conn.read_through(b"\r\n").expect("the server replies");
        assert_eq!(String::from_utf8_lossy(&received), *expected, "{line}");
    }
}
