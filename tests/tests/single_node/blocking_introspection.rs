//! How blocked commands are observed, compared with redis-server: `MONITOR` shows them when they
//! block, `SLOWLOG` when they are served, and `INFO` counts them once.

use std::net::SocketAddr;

use quoris_resp::Reply;
use quoris_tests::client::{RespConnection, text};
use quoris_tests::node::Node;
use quoris_tests::oracle::Redis;
use quoris_tests::wait;

/// A blocking command, and the command that serves it.
const SERVED: &[(&str, &str)] = &[
    ("BLPOP l m 0", "RPUSH m a"),
    ("BRPOP l 0", "LPUSH l a"),
    ("BLMOVE l m LEFT RIGHT 0", "RPUSH l a"),
    ("BRPOPLPUSH l m 0", "RPUSH l b"),
    ("BLMPOP 0 2 l n LEFT", "RPUSH n a"),
    ("BZPOPMIN z 0", "ZADD z 1 a"),
    ("BZPOPMAX y z 0", "ZADD z 2 a"),
    ("BZMPOP 0 1 z MIN", "ZADD z 3 a"),
    ("XREAD BLOCK 0 STREAMS s t $ 0", "XADD s 1-1 f v"),
    ("XREAD BLOCK 0 STREAMS s $", "RENAME ready s"),
    ("XREADGROUP GROUP g c BLOCK 0 STREAMS t >", "XADD t 2-1 f v"),
];

/// A request that does not block, and one that is ended by `CLIENT UNBLOCK`.
const NON_BLOCKING: &str = "XREAD BLOCK 0 STREAMS s 0";
const UNSERVED: &str = "BLPOP nothing 0";

/// The test's own control commands, which are not compared.
const CONTROL_COMMANDS: [&str; 5] = ["CLIENT", "CONFIG", "INFO", "MONITOR", "SLOWLOG"];

fn split_args(line: &str) -> Vec<&str> {
    line.split(' ').collect()
}

fn blocked_clients(control: &mut RespConnection) -> String {
    let info = text(&control.call(&["INFO", "clients"]).expect("the server replies"));
    let (_, rest) = info.split_once("blocked_clients:").expect("INFO has blocked_clients");
    rest.lines().next().expect("the field has a value").to_owned()
}

/// Blocks `client` on `line`, then unblocks it by sending `release` on the control connection.
fn block_and_release(
    client: &mut RespConnection,
    control: &mut RespConnection,
    line: &str,
    release: &[&str],
) {
    client.send(format!("{line}\r\n").as_bytes()).expect("the connection is open");
    wait::until("the client is blocked", || (blocked_clients(control) == "1").then_some(()));
    control.call(release).expect("the server replies");
    client.reply().expect("the server replies");
}

/// Returns the `MONITOR` output without times and addresses.
fn read_monitor_output(monitor: &mut RespConnection) -> Vec<String> {
    let mut lines = Vec::new();
    loop {
        let line = text(&monitor.reply().expect("a MONITOR line arrives"));
        let (head, command) = line.split_once("] ").expect("the MONITOR line has a prefix");
        let db = head.split_once('[').expect("the MONITOR line has a prefix").1.split(' ').next();
        if command == "\"PING\" \"end\"" {
            return lines;
        }
        if !command.starts_with("\"INFO\"") {
            lines.push(format!("{} {command}", db.expect("the prefix has a database")));
        }
    }
}

/// Returns the commands in the slow log, oldest first.
fn slowlog(control: &mut RespConnection) -> Vec<Vec<String>> {
    let reply = control.call(&["SLOWLOG", "GET", "-1"]).expect("the server replies");
    let entries = reply.as_slice().expect("the value is an array").iter().rev();
    let args = entries.map(|entry| match entry.as_slice() {
        Some([_, _, _, Reply::Array(args), ..]) => args.iter().map(text).collect::<Vec<_>>(),
        _ => panic!("unexpected slow log entry: {entry:?}"),
    });
    // Redis 7.0 logs a command ended by CLIENT UNBLOCK without its arguments.
    let is_compared = |args: &Vec<String>| {
        args.first().is_some_and(|name| !CONTROL_COMMANDS.contains(&name.as_str()))
    };
    args.filter(is_compared).collect()
}

/// Returns the call counts of the blocking commands.
fn call_counts(control: &mut RespConnection) -> Vec<String> {
    let info = text(&control.call(&["INFO", "commandstats"]).expect("the server replies"));
    let is_blocking =
        |line: &&str| line.starts_with("cmdstat_b") || line.starts_with("cmdstat_xread");
    let lines = info.lines().filter(is_blocking);
    let calls = lines
        .map(|line| line.split(',').next().expect("split yields at least one part").to_owned());
    let mut calls: Vec<_> = calls.collect();
    calls.sort();
    calls
}

/// The `MONITOR` output, the slow log and the call counts.
type Observations = (Vec<String>, Vec<Vec<String>>, Vec<String>);

fn observe(address: SocketAddr) -> Observations {
    let connect = || RespConnection::connect(address).expect("failed to connect");
    let (mut control, mut client, mut monitor) = (connect(), connect(), connect());
    let client_id = client
        .call(&["CLIENT", "ID"])
        .expect("the server replies")
        .as_integer()
        .expect("the ID is an integer");
    control.call(&split_args("CONFIG SET slowlog-log-slower-than 0")).expect("the server replies");
    control.call(&split_args("CONFIG SET slowlog-max-len 10000")).expect("the server replies");
    control.call(&split_args("XGROUP CREATE t g $ MKSTREAM")).expect("the server replies");
    control.call(&split_args("XADD ready 5-1 f v")).expect("the server replies");
    control.call(&split_args("CONFIG RESETSTAT")).expect("the server replies");
    control.call(&split_args("SLOWLOG RESET")).expect("the server replies");
    monitor.call(&["MONITOR"]).expect("the server replies");
    for (line, serve) in SERVED {
        block_and_release(&mut client, &mut control, line, &split_args(serve));
    }
    client.call(&split_args(NON_BLOCKING)).expect("the server replies");
    block_and_release(
        &mut client,
        &mut control,
        UNSERVED,
        &["CLIENT", "UNBLOCK", &client_id.to_string()],
    );
    control.call(&["PING", "end"]).expect("the server replies");
    (read_monitor_output(&mut monitor), slowlog(&mut control), call_counts(&mut control))
}

#[test]
fn blocked_commands_are_observed_as_in_redis() {
    let (node, redis) = (Node::start(&[]), Redis::start(&[]));
    let (actual, expected) = (observe(node.address()), observe(redis.address()));
    assert_eq!(actual.0, expected.0, "MONITOR");
    assert_eq!(actual.1, expected.1, "SLOWLOG");
    assert_eq!(actual.2, expected.2, "INFO commandstats");
}
