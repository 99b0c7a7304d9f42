//! Clients that read late or never, at the buffer limits and during an election.

use std::io::ErrorKind;

use quoris_tests::client::{info, query, query_text, text};
use quoris_tests::node::Node;
use quoris_tests::proxy::MUTE;
use quoris_tests::wait;

use super::{Client, Shard};

const REJECTED: &str = "TRYAGAIN The blocking command and those after it were not executed: \
    the client closed its side of the connection while its commands were waiting";

#[test]
fn client_that_writes_everything_before_it_reads_gets_all_replies() {
    let node = Node::start_gateway(&["--appendfsync", "no"]);
    let (key, small, large) = ("k".repeat(200), "v".repeat(500), "v".repeat(10_000));
    // With the limit, the pipeline pauses and its input is buffered.
    for limit in ["0", "24mb"] {
        for mut client in [node.address(), node.standalone_address()].map(Client::connect) {
            let setup = format!("CONFIG SET maxmemory-clients {limit}; SET {key} {small}");
            assert_eq!(client.call(&setup), "OK; OK");
            let get = format!("*2\r\n$3\r\nGET\r\n$200\r\n{key}\r\n");
            client.0.send(get.repeat(60_000).as_bytes()).expect("the node accepts the input");
            assert!((0..60_000).all(|_| client.read(1) == small));
            let pair = format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n$10000\r\n{large}\r\nGET a\r\n");
            client.0.send(pair.repeat(1500).as_bytes()).expect("the node accepts the input");
            assert!((0..1500).all(|_| client.read(1) == "OK" && client.read(1) == large));
        }
    }
}

#[test]
fn client_that_never_reads_is_disconnected_at_each_buffer_limit() {
    for (limit, counter) in [
        (["--client-query-buffer-limit", "1mb"], "client_query_buffer_limit_disconnections"),
        (
            ["--client-output-buffer-limit", "normal 8mb 0 0"],
            "client_output_buffer_limit_disconnections",
        ),
        (["--maxmemory-clients", "8mb"], "evicted_clients"),
    ] {
        let cache = ["--maxmemory", "32mb", "--maxmemory-policy", "allkeys-lru"];
        let node = Node::start_gateway(&[&cache[..], &limit].concat());
        query_text(node.address(), "SETRANGE key 100000 x");
        let requests = "GET key\r\n".repeat(100_000);
        for mut client in [node.address(), node.standalone_address()].map(Client::connect) {
            let error = (0..200).find_map(|_| client.0.send(requests.as_bytes()).err());
            assert_ne!(error.expect("the limit is enforced").kind(), ErrorKind::WouldBlock);
        }
        assert_eq!(info(node.address(), counter), Some(2), "{counter}");
        assert_eq!(Client::connect(node.address()).call("SET a 1; EXISTS key"), "OK; 1");
    }
}

#[test]
fn idle_timeout_runs_the_commands_behind_unread_replies() {
    let node = Node::start_gateway(&["--timeout", "2", "--appendfsync", "no"]);
    query_text(node.address(), "SETRANGE key 1000000 x");
    let mut clients = [node.address(), node.standalone_address()].map(Client::connect);
    for client in &mut clients {
        client.0.send("GET key\r\nINCR n\r\n".repeat(150).as_bytes()).unwrap();
    }
    wait::until("all commands have run", || {
        // The timeout can also close this connection.
        query(node.address(), "GET n").ok().filter(|reply| text(reply) == "300")
    });
    wait::until("both clients are disconnected", || {
        (info(node.address(), "connected_clients") == Some(1)).then_some(())
    });
}

#[test]
fn commands_of_a_client_that_has_closed_its_side_run_also_during_an_election() {
    let shard = &mut Shard::start(&[]);
    let mut observer = shard.connect();
    let clients = [shard.connect(), shard.connect_to(shard.leader), shard.connect_to_leader()];
    for mut client in clients {
        client.send(&["INCR n; PUBLISH channel message"; 10].join("; "));
    }
    observer.wait_for("GET n", "30");

    shard.kill_leader();
    let mut client = shard.connect();
    client.send("INCR n; PING; INCR n");
    client.0.shutdown_write().expect("the connection is open");
    assert_eq!(client.read(3), "31; PONG; 32");
    client.assert_closed();
}

#[test]
fn commands_suspended_by_client_pause_are_dropped_when_their_client_closes() {
    let node = Node::start_gateway(&[]);
    let mut operator = Client::connect(node.address());
    assert_eq!(operator.call("RPUSH queue job; CLIENT PAUSE 1000000 WRITE"), "1; OK");
    let with_backlog = format!("LLEN queue; LPOP queue{}", "; SET key value".repeat(150_000));
    for (pipeline, reply) in [
        (with_backlog.as_str(), "1"),
        ("LLEN queue; LPOP queue", "1"),
        ("LLEN queue; BLPOP queue 0", "1"),
        ("MULTI; BLPOP queue 0; EXEC", "OK"),
    ] {
        for mut client in [node.address(), node.standalone_address()].map(Client::connect) {
            client.send(pipeline);
            client.0.shutdown_write().expect("the connection is open");
            assert_eq!(client.read(1), reply);
            client.assert_closed();
        }
    }
    assert_eq!(operator.call("CLIENT UNPAUSE; RPUSH queue other"), "OK; 2");
}

#[test]
fn pop_of_a_half_closed_client_is_rejected_after_a_wait_on_the_leader() {
    let shard = Shard::start(&["--cluster-node-timeout", "30000"]);
    let (mut client, mut operator) = (shard.connect(), shard.connect_to_leader());
    assert_eq!(operator.call("RPUSH queue job; CLIENT PAUSE 1000000 WRITE"), "1; OK");
    client.send("BLPOP none 0; LPOP queue");
    client.0.shutdown_write().expect("the connection is open");
    assert_eq!(client.read(1), REJECTED);
    assert_eq!(operator.call("CLIENT UNPAUSE"), "OK");
    client.assert_closed();
    assert_eq!(operator.call("LLEN queue"), "1");
}

#[test]
fn pop_behind_a_slow_response_is_rejected_only_if_its_client_has_closed() {
    let shard = Shard::start(&[]);
    let (mut open, mut closed) = (shard.connect(), shard.connect());
    let mut operator = shard.connect_to_leader();
    assert_eq!(operator.call("RPUSH queue job other; CLIENT PAUSE 1000000 WRITE"), "2; OK");
    for client in [&mut open, &mut closed] {
        assert_eq!(client.call("PING"), "PONG");
        client.send("SET k v; BLPOP queue 0");
    }
    closed.0.shutdown_write().expect("the connection is open");
    let mut observer = shard.connect();
    wait::until("both writes are forwarded", || {
        (observer.call("CLIENT LIST").matches("cmd=set").count() == 2).then_some(())
    });
    // Longer than the node timeout.
    std::thread::sleep(std::time::Duration::from_millis(2100));
    assert_eq!(operator.call("CLIENT UNPAUSE"), "OK");
    assert_eq!(closed.read(2), format!("OK; {REJECTED}"));
    assert_eq!(open.read(2), "OK; [queue job]");
    assert_eq!(operator.call("LLEN queue"), "1");
}

#[test]
fn pipeline_of_a_half_closed_client_ends_at_a_command_that_blocks() {
    let node = Node::start_gateway(&[]);
    for command in ["BLPOP none 0", "XREAD BLOCK 0 STREAMS none $"] {
        for mut client in [node.address(), node.standalone_address()].map(Client::connect) {
            assert_eq!(client.call("SET n 0"), "OK");
            client.send(&format!("INCR n; {command}; INCR n"));
            client.0.shutdown_write().expect("the connection is open");
            assert_eq!(client.0.read_to_end().expect("the node closes the connection"), b":1\r\n");
            assert_eq!(query_text(node.address(), "GET n"), "1");
        }
    }
}

#[test]
fn pop_of_a_half_closed_client_runs_on_a_congested_stream() {
    // The limit on the backlog is a share of the free memory.
    let launcher = ["prlimit", "--as=1000000000"];
    let shard = Shard::start_with_launcher(&launcher, &["--cluster-node-timeout", "30000"]);
    let (mut operator, leader) = (shard.connect_to_leader(), &shard.cluster.nodes[shard.leader]);
    assert_eq!(operator.call("RPUSH queue job; SETRANGE large 19999999 x"), "1; 20000000");
    // The gateway returns no credit for these replies, so they stay in the backlog.
    let mut readers = [shard.connect(), shard.connect()];
    readers.iter_mut().for_each(|reader| reader.send(&format!("MGET {MUTE} large")));
    wait::until("both reads have run", || {
        (info(leader.address(), "keyspace_hits") >= Some(2)).then_some(())
    });
    let mut client = shard.connect();
    client.send("BLPOP queue 0");
    client.0.shutdown_write().expect("the connection is open");
    operator.wait_for("LLEN queue", "0");
}

#[test]
fn pop_of_a_half_closed_client_runs_after_a_wait_for_its_own_write() {
    let shard = Shard::start(&["--busy-reply-threshold", "1", "--script-time-limit", "0"]);
    // The follower applies no entries during the script, so `CONFIG GET` waits until its timeout.
    let follower = shard.cluster.nodes[shard.gateway].address();
    let mut reader = Client::connect(follower);
    reader.wait_for("READONLY; EXISTS queue", "OK; 0");
    reader.send("EVAL_RO 'while true do end' 0");
    wait::until("the script runs", || query_text(follower, "PING").contains("BUSY").then_some(()));
    let mut client = shard.connect();
    client.send("RPUSH queue job; CONFIG GET appendfsync; BLPOP queue 0; INCR n");
    client.0.shutdown_write().expect("the connection is open");
    assert_eq!(client.read(4), "1; [appendfsync no]; [queue job]; 1");
}

#[test]
fn pop_of_a_half_closed_client_runs_after_a_confirmation_of_the_users() {
    let shard = Shard::start(&[]);
    assert_eq!(shard.connect().call("ACL SETUSER admin on >secret ~* +@all"), "OK");
    for mut client in [shard.connect(), shard.connect_to_leader()] {
        client.wait_for("AUTH admin secret; EXISTS queue", "OK; 0");
        client.send("RPUSH queue job; ACL USERS; BLPOP queue 0; PING");
        client.0.shutdown_write().expect("the connection is open");
        assert_eq!(client.read(4), "1; [admin default]; [queue job]; PONG");
    }
}
