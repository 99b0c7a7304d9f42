//! Compatibility with redis-cli and redis-benchmark.

use quoris_resp::encode_command;
use quoris_tests::client::{query, text};
use quoris_tests::node::Node;
use quoris_tests::subprocess::run;

fn port_of(node: &Node) -> String {
    node.address().port().to_string()
}

#[test]
fn redis_cli_runs_basic_commands() {
    let node = Node::start(&[]);
    let port = port_of(&node);
    let cli = |arguments: &[&str], input: &str| {
        run("redis-cli", &[&["-p", &port], arguments].concat(), input).success()
    };
    let session =
        "SET a \"1 2\"\nGET a\nINCR n\nLPUSH l x y\nLRANGE l 0 -1\nHSET h f v\nHGETALL h\nfoo\n";
    assert_eq!(cli(&[], session), "OK\n1 2\n1\n2\ny\nx\n1\nf\nv\nERR unknown command 'foo'\n\n");
    assert_eq!(cli(&["-3", "HGETALL", "h"], ""), "f v\n");
    assert_eq!(cli(&["--scan", "--pattern", "h*"], ""), "h\n");
    assert_eq!(cli(&["-x", "SET", "piped"], "from a pipe"), "OK\n");
    assert_eq!(cli(&["GET", "piped"], ""), "from a pipe\n");
}

#[test]
fn redis_cli_pipe_mode_works() {
    let node = Node::start(&[]);
    let mut requests = Vec::new();
    for number in 0..500 {
        let (key, value) = (format!("key{number:03}"), format!("{number:03}"));
        encode_command(&mut requests, ["SET", &key, &value].iter().map(|arg| arg.as_bytes()));
    }
    let requests = String::from_utf8(requests).expect("the requests are ASCII");
    let output = run("redis-cli", &["-p", &port_of(&node), "--pipe"], &requests).success();
    assert!(output.contains("errors: 0, replies: 500"), "{output}");
    assert_eq!(text(&query(node.address(), "GET key499").expect("the server replies")), "499");
}

#[test]
fn standalone_node_passes_redis_cli_cluster_check() {
    let node = Node::start(&[]);
    let address = node.address().to_string();
    let output = run("redis-cli", &["--cluster", "check", &address], "").success();
    assert!(output.contains("[OK] All nodes agree about slots configuration."), "{output}");
    assert!(output.contains("[OK] All 16384 slots covered."), "{output}");
    let output = run("redis-cli", &["--cluster", "info", &address], "").success();
    assert!(output.contains("0 keys in 1 masters."), "{output}");
    let input = "CLUSTER KEYSLOT foo\nCLUSTER COUNTKEYSINSLOT 12182\n";
    let output = run("redis-cli", &["-c", "-p", &port_of(&node)], input).success();
    assert_eq!(output, "12182\n0\n");
}

#[test]
fn redis_benchmark_runs_default_suite() {
    let node = Node::start(&["--appendfsync", "no"]);
    let tests = "ping,set,get,incr,lpush,rpush,lpop,rpop,sadd,hset,spop,zadd,zpopmin,lrange,mset";
    let arguments = [
        "-p",
        &port_of(&node),
        "-t",
        tests,
        "-n",
        "1000",
        "-c",
        "10",
        "-P",
        "16",
        "-q",
        "-r",
        "100",
    ];
    let result = run("redis-benchmark", &arguments, "");
    assert!(!result.stderr.contains("rror"), "{result:#?}");
    let output = result.success().replace('\r', "\n");
    for name in ["PING_INLINE", "SET", "GET", "LPUSH", "HSET", "ZADD", "LRANGE_600", "MSET"] {
        let line =
            output.lines().find(|line| line.starts_with(name) && line.contains("per second"));
        assert!(line.is_some(), "{name}: {output}");
    }
    assert_eq!(text(&query(node.address(), "TYPE mylist").expect("the server replies")), "list");
}
