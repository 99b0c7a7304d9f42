//! While the data fits into `maxmemory`, no request, slow client or stalled node evicts a key or
//! causes `-OOM`.

use quoris_resp::encode_command;
use quoris_tests::client::{RespConnection, info, query_text, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::{seeds, wait};

use super::ARGUMENTS;
use crate::single_node::memory_limits::{
    MB, assert_peak_is_within_limit, oom_count, pipeline, start_prepared_on_small_machine,
    used_memory,
};

const CLIENTS: usize = 100;
const VALUE_BYTES: usize = 1 << 20;

/// Overwrites one key from many clients of a member of the shard, where member 0 is the leader.
/// Their requests together exceed `maxmemory`.
fn assert_waiting_writes_succeed(member: usize) {
    let limits = ["--maxmemory", "24mb", "--cluster-node-timeout", "30000"];
    let cluster = Cluster::start_gateways(3, &[&ARGUMENTS[..], &limits].concat());
    let members = cluster.members_of("key");
    let (leader, gateway) = (cluster.nodes[members[0]].address(), &cluster.nodes[members[member]]);
    let mut request = Vec::new();
    encode_command(&mut request, [&b"SET"[..], b"key", &vec![b'v'; VALUE_BYTES]].into_iter());

    assert_eq!(query_text(leader, "CLIENT PAUSE 1000000 WRITE"), "OK");
    let connect = |_| RespConnection::connect(gateway.standalone_address()).unwrap();
    let mut conns: Vec<_> = (0..CLIENTS).map(connect).collect();
    conns.iter_mut().for_each(|conn| conn.send(&request).unwrap());
    wait::until("the leader has the requests", || {
        assert_eq!(info::<String>(leader, "errorstat_OOM"), None);
        info::<usize>(leader, "used_memory").filter(|bytes| *bytes > CLIENTS * VALUE_BYTES)
    });
    assert_eq!(query_text(leader, "CLIENT UNPAUSE"), "OK");
    for conn in &mut conns {
        assert_eq!(text(&conn.reply().unwrap()), "OK");
    }
}

#[test]
fn writes_that_wait_on_the_leader_as_their_gateway_do_not_cause_oom() {
    assert_waiting_writes_succeed(0);
}

#[test]
fn writes_that_a_follower_has_forwarded_do_not_cause_oom() {
    assert_waiting_writes_succeed(1);
}

const KEYS: usize = 600;

/// Starts a shard with 60 MB of values, and returns it with its members, the leader first.
fn start_with_data(maxmemory: &str, policy: &str) -> (Cluster, Vec<usize>) {
    let limit =
        ["--maxmemory", maxmemory, "--maxmemory-policy", policy, "--cluster-node-timeout", "10000"];
    let cluster = Cluster::start_gateways(3, &[&ARGUMENTS[..], &limit].concat());
    let members = cluster.members_of("key");
    let writes = (0..KEYS).map(|key| format!("SETRANGE {{k}}{key} 99999 v"));
    assert_eq!(oom_count(&pipeline(&cluster.nodes[members[0]], writes)), 0);
    (cluster, members)
}

fn mget(count: usize) -> String {
    (0..count).fold("MGET".to_owned(), |line, key| format!("{line} {{k}}{key}")) + "\r\n"
}

#[track_caller]
fn assert_data_is_intact(leader: &Node) {
    for _ in 0..3 {
        assert_eq!(query_text(leader.address(), "SET {k}counter 1"), "OK");
    }
    assert_eq!(info(leader.address(), "evicted_keys"), Some(0));
}

#[test]
fn a_forwarded_reply_releases_its_memory() {
    for policy in ["noeviction", "allkeys-lru"] {
        let (cluster, members) = start_with_data("100mb", policy);
        let mut conn =
            RespConnection::connect(cluster.nodes[members[1]].standalone_address()).unwrap();
        conn.send(mget(KEYS).as_bytes()).unwrap();
        assert_eq!(conn.reply().unwrap().as_slice().map(<[_]>::len), Some(KEYS));
        assert_data_is_intact(&cluster.nodes[members[0]]);
        for node in &cluster.nodes {
            wait::until("the buffers are freed", || (used_memory(node) < 100 * MB).then_some(()));
        }
    }
}

/// Each step is a kind of pressure on a random port, from a client that reads its replies or never
/// does, while the third node runs or is paused.
#[test]
fn no_mix_of_clients_and_stalled_nodes_evicts_data_that_fits() {
    let command = |head: &[&str], bytes: usize| {
        let (mut request, value) = (Vec::new(), "v".repeat(bytes));
        encode_command(&mut request, [head, &[&value]].concat().into_iter().map(str::as_bytes));
        String::from_utf8(request).unwrap()
    };
    let requests = [
        (mget(100), 1),
        (format!("INCR {{k}}counter\r\n{}", mget(1).repeat(100)), 101),
        (format!("MULTI\r\nINCR {{k}}counter\r\n{}EXEC\r\n", mget(70)), 4),
        ("EVAL \"return ('x'):rep(1e7)\" 0\r\n".to_owned(), 1),
        (command(&["SET", "{k}0"], 100_000).repeat(100), 100),
        (command(&["EXISTS"], 10_000_000), 1),
        (command(&["WATCH"], 5_000_000), 1),
        (command(&["PUBLISH", "channel"], 5_000_000), 1),
        ("SUBSCRIBE channel\r\n".to_owned(), 1),
    ];
    for seed in seeds::range(1, 2) {
        let mut rng = fastrand::Rng::with_seed(seed);
        let (cluster, members) =
            start_with_data("76mb", ["noeviction", "allkeys-lru"][seed as usize % 2]);
        let [leader, gateway, third] = [0, 1, 2].map(|member| &cluster.nodes[members[member]]);
        let ports = [leader.address(), leader.standalone_address(), gateway.standalone_address()];
        let mut conns = Vec::new();
        for step in 0..30 {
            let (request, reply_count) = &requests[rng.usize(..requests.len())];
            println!("seed {seed}, step {step}: {:?}", &request[..16]);
            third.signal(if rng.bool() { "-STOP" } else { "-CONT" });
            let mut conn = RespConnection::connect(ports[rng.usize(..ports.len())]).unwrap();
            conn.send(request.as_bytes()).unwrap();
            if rng.bool() {
                (0..*reply_count).for_each(|_| assert_eq!(conn.reply().unwrap().as_error(), None));
            }
            conns.push(conn);
            assert_data_is_intact(leader);
        }
    }
}

#[test]
fn large_reads_behind_a_write_stay_within_the_address_space() {
    let start = |_| {
        let limit = format!("--as={}", 700 * MB);
        let arguments = [&ARGUMENTS[..], &["--cluster-node-timeout", "10000"]].concat();
        let mut node = Node::prepare(&["prlimit", &limit], &arguments);
        node.enable_standalone_port();
        node.restart();
        node
    };
    let mut cluster = Cluster::bootstrap(1, (0..3).map(start).collect());
    let gateway = cluster.nodes[cluster.members_of("key")[1]].standalone_address();
    assert_eq!(query_text(gateway, "SETRANGE large 7999999 v"), "8000000");
    let mut conns: Vec<_> = (0..4).map(|_| RespConnection::connect(gateway).unwrap()).collect();
    let requests = format!("INCR counter\r\n{}", "GET large\r\n".repeat(14));
    conns.iter_mut().for_each(|conn| conn.send(requests.as_bytes()).unwrap());
    for conn in &mut conns {
        (0..15).for_each(|_| assert_eq!(conn.reply().unwrap().as_error(), None));
    }
    assert_eq!(query_text(gateway, "GET counter"), "4");
    assert!(cluster.nodes.iter_mut().all(|node| !node.has_exited()));
}

/// Starts three nodes with 100 MB of values each, on machines of twice that size. With three shards,
/// each of the hash tags `a`, `b` and `c` belongs to another.
fn start_on_small_machines(shards: usize) -> Cluster {
    let timeouts = ["--cluster-node-timeout", "30000", "--standalone-timeout", "100000"];
    let start = |_| {
        let mut node = Node::prepare(&[], &[&ARGUMENTS[..], &timeouts].concat());
        node.enable_standalone_port();
        start_prepared_on_small_machine(node, "")
    };
    let cluster = Cluster::bootstrap(shards, (0..3).map(start).collect());
    for tag in &["a", "b", "c"][..shards] {
        let writes = (0..900).map(|key| format!("SETRANGE {{{tag}}}{key} 99999 v"));
        assert_eq!(oom_count(&pipeline(&cluster.nodes[cluster.leader_of(tag)], writes)), 0);
    }
    cluster
}

#[test]
fn a_transaction_that_exceeds_the_process_limit_writes_nothing() {
    let cluster = start_on_small_machines(3);
    let client = &mut super::shards::connect(&cluster, cluster.leader_of("c"));
    let copies: Vec<_> = (0..32).map(|it| format!("COPY {{b}}renamed {{b}}copy{it}")).collect();
    for counter in ["{a}counter", "{b}counter"] {
        let replies = client.call(&format!(
            "MULTI; INCR {counter}; SETRANGE {{b}}new 4000000 x; RENAME {{b}}new {{b}}renamed; {}; EXEC",
            copies.join("; ")
        ));
        assert!(replies.contains("OOM"), "{replies}");
        client.wait_for(&format!("EXISTS {counter} {{b}}copy0"), "0");
    }
}

/// The scripts and transactions that exceed the limit of a single node, with a write on another shard.
#[test]
fn writes_across_shards_whose_size_is_unpredictable_are_kept_on_all_shards_or_none() {
    let cluster = start_on_small_machines(3);
    let members = (0..100).map(|n| format!("ZADD {{b}}source {n} {n}{}", "x".repeat(30_000)));
    assert_eq!(oom_count(&pipeline(&cluster.nodes[cluster.leader_of("b")], members)), 0);
    let transaction = |write: &str| {
        let writes: Vec<_> = (0..100).map(|n| write.replace("<n>", &n.to_string())).collect();
        format!("MULTI; INCR {{a}}count; {}; EXEC", writes.join("; "))
    };
    let script = |write: &str| {
        let keys: String = (0..100).map(|n| format!(" {{b}}new{n}")).collect();
        format!(
            "EVAL \"redis.call('INCR', KEYS[1]) for n = 2, 101 do {write} end\" 101 {{a}}count{keys}"
        )
    };
    for request in [
        transaction("ZRANGESTORE {b}new<n> {b}source 0 -1"),
        transaction("SETRANGE {b}new<n> 2000000 x"),
        transaction("COPY {b}source {b}new<n>"),
        script("redis.call('SET', KEYS[n], ('x'):rep(2e6))"),
        script("redis.call('SETRANGE', KEYS[n], 2e6, 'x')"),
    ] {
        for gateway in ["a", "b", "c"].map(|tag| cluster.leader_of(tag)) {
            let client = &mut super::shards::connect(&cluster, gateway);
            let replies = client.call(&request);
            let outcome = replies.rsplit("QUEUED; ").next().unwrap();
            println!("{request:.70} on {gateway}: {outcome:.200}");
            assert_eq!(client.call("EXISTS {a}count {b}new0 {b}new99"), "0", "{request:.70}");
        }
    }
    cluster.nodes.iter().for_each(assert_peak_is_within_limit);
}

#[test]
fn a_reply_that_is_too_large_fails_only_its_command_across_shards() {
    let cluster = start_on_small_machines(3);
    let replies = super::shards::connect(&cluster, 0).call(&format!(
        "MULTI; INCR a; SADD {{b}}set {}; SRANDMEMBER {{b}}set -100000; INCR b; EXEC",
        "x".repeat(10_000)
    ));
    assert!(
        replies.ends_with("[1 1 OOM the reply exceeds the memory available to this node 1]"),
        "{replies}"
    );
}

/// Has `clients` clients send `request` at once. Its replies must have at least `bytes`.
fn assert_all_are_answered(gateway: &Node, clients: usize, request: &str, bytes: usize) {
    let connect = |_| RespConnection::connect(gateway.standalone_address()).unwrap();
    let mut conns: Vec<_> = (0..clients).map(connect).collect();
    gateway.signal("-STOP");
    conns.iter_mut().for_each(|conn| conn.send(request.as_bytes()).unwrap());
    std::thread::scope(|scope| {
        for conn in &mut conns {
            scope.spawn(|| {
                let replies: Vec<_> = request.lines().map(|_| conn.reply().unwrap()).collect();
                let elements =
                    replies.iter().flat_map(|it| it.as_slice().unwrap_or(std::slice::from_ref(it)));
                assert!(elements.map(|it| text(it).len()).sum::<usize>() >= bytes, "{request}");
            });
        }
        gateway.signal("-CONT");
    });
}

#[test]
fn replies_from_several_shards_wait_for_the_memory_of_their_gateway() {
    let cluster = start_on_small_machines(3);
    let keys: String = (0..4).map(|key| format!(" {{a}}{key} {{b}}{key} {{c}}{key}")).collect();
    assert_all_are_answered(&cluster.nodes[0], 200, &format!("MGET{keys}\r\n"), 1_200_000);
    cluster.nodes.iter().for_each(assert_peak_is_within_limit);

    // Large replies that wait for one shard do not delay smaller ones from the others.
    let [gateway, paused] = ["a", "c"].map(|tag| &cluster.nodes[cluster.leader_of(tag)]);
    assert_eq!(query_text(paused.address(), "CLIENT PAUSE 1000000 ALL"), "OK");
    let connect = || super::Client::connect(gateway.standalone_address());
    let aborted = || info::<u64>(gateway.address(), "quoris_transactions_aborted");
    let before = aborted();
    let mut waiting = [connect(), connect(), connect()];
    waiting.iter_mut().for_each(|client| client.send(&format!("MGET{}", keys.repeat(5))));
    wait::until("an attempt has failed", || (aborted() > before).then_some(()));
    assert!(connect().call("MGET {a}0 {b}0").len() > 200_000);
}

#[test]
fn a_batch_takes_no_more_requests_than_it_can_answer() {
    let cluster = start_on_small_machines(1);
    let gateway = &cluster.nodes[cluster.followers_of("a")[0]];
    query_text(gateway.standalone_address(), "SETRANGE large 499999 v");
    for request in
        ["GETEX large\r\n", "INCR n\r\nGET large\r\n", "MULTI\r\nINCR n\r\nGET large\r\nEXEC\r\n"]
    {
        assert_all_are_answered(gateway, 200, request, 500_000);
    }
    let mut client = super::Client::connect(gateway.standalone_address());
    client.call("FLUSHALL");
    for _ in 0..1000 {
        client.0.call(&["RPUSH", "jobs", &"v".repeat(100_000)]).unwrap();
    }
    assert_all_are_answered(gateway, 200, "LPOP jobs 5\r\n", 500_000);
}

#[test]
fn messages_and_invalidations_for_a_stalled_gateway_do_not_cause_oom() {
    for (subscribe, script) in [
        ("SUBSCRIBE news", "redis.call('PUBLISH', 'news', ('x'):rep(1e6))"),
        ("CLIENT TRACKING ON BCAST", "redis.call('INCR', KEYS[1]:rep(3e5))"),
    ] {
        let cluster = start_on_small_machines(3);
        let [leader, gateway] = ["a", "b"].map(|tag| &cluster.nodes[cluster.leader_of(tag)]);
        let mut subscriber = super::Client::connect(gateway.standalone_address());
        subscriber.call(&format!("GET a; {subscribe}; PING"));
        // The leader handles the messages of a gateway in order.
        query_text(gateway.standalone_address(), "GET a");
        gateway.signal("-STOP");
        let mut conn = RespConnection::connect(leader.address()).unwrap();
        for _ in 0..100 {
            assert_eq!(conn.call(&["EVAL", script, "1", "{a}"]).unwrap().as_error(), None);
        }
        let bytes: u64 = info(leader.address(), "quoris_mem_clients").unwrap();
        assert!(bytes < 25 * MB, "{subscribe}: {bytes}");
    }
}
