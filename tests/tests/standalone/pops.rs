//! Consecutive blocking pops of a pipeline, which share a request.

use quoris_tests::client::{info, query_text, wait_for_field};
use quoris_tests::node::Node;
use quoris_tests::proxy::MUTE;

use super::moves::{numbered, transactions};
use super::shards::{connect, start};
use super::{Client, Shard};

fn requests(node: &Node) -> u64 {
    info(node.address(), "quoris_forwarding_requests").expect("the field exists")
}

#[test]
fn pops_that_find_elements_take_one_request() {
    let shard = Shard::start(&[]);
    for (fill, pop, reply) in [
        ("RPUSH list N", "BLPOP none list 0", "[list N]"),
        ("RPUSH list N", "BLMOVE list other LEFT RIGHT 0", "N"),
        ("ZADD set N N", "BZPOPMIN set 0", "[set N N]"),
        (
            "XADD stream N-0 f v",
            "XREADGROUP GROUP g c COUNT 1 BLOCK 0 STREAMS stream >",
            "[[stream [[N-0 [f v]]]]]",
        ),
    ] {
        let numbered = |text: &str| {
            let items = (1..=16).map(|number| text.replace('N', &number.to_string()));
            items.collect::<Vec<_>>().join("; ")
        };
        for node in [shard.gateway, shard.leader] {
            let (mut client, node) = (shard.connect_to(node), &shard.cluster.nodes[node]);
            client.call("DEL stream; XGROUP CREATE stream g 0 MKSTREAM");
            client.call(&numbered(fill));
            let before = requests(node);
            assert_eq!(client.call(&[pop; 16].join("; ")), numbered(reply));
            assert_eq!(requests(node) - before, 1, "{pop}");
        }
    }
}

#[test]
fn pops_behind_one_that_blocks_wait_and_run_once() {
    let node = Node::start_gateway(&[]);
    let [mut client, mut earlier, mut producer] =
        [(); 3].map(|()| Client::connect(node.standalone_address()));
    assert_eq!(producer.call("RPUSH a 1; RPUSH b 1 2"), "1; 2");
    earlier.send("BLPOP c 0");
    wait_for_field(node.address(), "blocked_clients", 1);
    client.send("BLPOP a 0; BLPOP c 0; BLPOP b 0; BLPOP a 0; BLPOP b 0; LLEN b");
    assert_eq!(client.read(1), "[a 1]");
    wait_for_field(node.address(), "blocked_clients", 2);
    assert_eq!(producer.call("LLEN b; RPUSH c 1"), "2; 1");
    assert_eq!(earlier.read(1), "[c 1]");
    assert_eq!(producer.call("LLEN b; RPUSH c 2"), "2; 1");
    assert_eq!(client.read(2), "[c 2]; [b 1]");
    wait_for_field(node.address(), "blocked_clients", 1);
    assert_eq!(producer.call("LLEN b; RPUSH a 2"), "1; 1");
    assert_eq!(client.read(3), "[a 2]; [b 2]; 0");
    let stats = query_text(node.address(), "INFO commandstats");
    assert!(stats.contains("cmdstat_blpop:calls=6,"), "{stats}");
}

#[test]
fn errors_and_timeouts_keep_their_place_among_pops() {
    let node = Node::start_gateway(&[]);
    let mut clients = [node.address(), node.standalone_address()].map(Client::connect);
    for pops in [
        "BLPOP none never; BLPOP none 0.01; BLPOP list 0",
        "BLPOP list 0; BLPOP none never; BLPOP string 0; BLPOP none 0.01; BLPOP list 0",
        "BLPOP none 0.01; BLPOP none 0.01; BLPOP list; BLPOP list 0; NONSENSE; BLPOP list 0",
    ] {
        let pipeline = format!("DEL list; RPUSH list 1 2 3; SET string 1; {pops}; LLEN list");
        let [direct, forwarded] = clients.each_mut().map(|client| {
            client.call("RPUSH list 0");
            client.call(&pipeline)
        });
        assert_eq!(forwarded, direct);
    }
}

#[test]
fn half_closed_client_gets_the_elements_before_its_first_pop_that_blocks() {
    let node = Node::start_gateway(&[]);
    let [mut client, mut observer] = [(); 2].map(|()| Client::connect(node.standalone_address()));
    assert_eq!(client.call("RPUSH list 1 2 3"), "3");
    client.send("BLPOP list 0; BLPOP list 0; BLPOP none 0; BLPOP list 0");
    client.0.shutdown_write().expect("the connection is open");
    assert_eq!(client.read(2), "[list 1]; [list 2]");
    client.0.read_to_end().expect("the node closes the connection");
    assert_eq!(observer.call("RPUSH none 1; LLEN none; LLEN list"), "1; 1; 1");
}

#[test]
fn pops_of_a_lost_response_are_not_repeated() {
    let shard = &mut Shard::start(&[]);
    let (mut client, mut producer) = (shard.connect(), shard.connect_to_leader());
    assert_eq!(producer.call("RPUSH list 1 2 3"), "3");
    client.send(&format!("BLPOP {MUTE} list 0; BLPOP list 0; BLPOP other 0; BLPOP list 0"));
    producer.wait_for("LLEN list", "1");
    shard.kill_leader();
    assert_eq!(client.read(2), "[list 1]; [list 2]");
    shard.assert_one_request_recovered();
    assert_eq!(shard.connect().call("LLEN list; RPUSH other job"), "1; 1");
    assert_eq!(client.read(2), "[other job]; [list 3]");
}

#[test]
fn few_pops_take_one_request_for_each_change_of_shard() {
    let cluster = start(3, 1, &[]);
    let mut client = connect(&cluster, 0);
    assert_eq!(client.call("RPUSH a 1 2 3 4 5; RPUSH b 1 2"), "5; 2");
    let before = requests(&cluster.nodes[0]);
    assert_eq!(
        client.call("BLPOP a 0; BLMOVE a {a}2 LEFT LEFT 0; BLPOP b 0; BLPOP b 0; BLPOP a 0"),
        "[a 1]; 2; [b 1]; [b 2]; [a 3]"
    );
    assert_eq!(requests(&cluster.nodes[0]) - before, 3);
    assert_eq!(client.call("BLPOP a 0; BLMOVE a b LEFT LEFT 0; BLPOP b 0"), "[a 4]; 5; [b 5]");
}

#[test]
fn pops_that_change_shard_often_share_a_transaction() {
    let cluster = start(3, 1, &[]);
    let mut client = connect(&cluster, 0);
    for (fill, pops, replies) in [
        ("RPUSH a #; RPUSH b #", "BLPOP a 0; BLPOP none b 0", "[a #]; [b #]"),
        ("ZADD a # #; RPUSH b #", "BZPOPMIN a 0; BLPOP b 0", "[a # #]; [b #]"),
        (
            "RPUSH {a}# x#; RPUSH {b}# y#",
            "BRPOPLPUSH {a}# {c}# 0; BRPOPLPUSH {b}# {b}to# 0",
            "x#; y#",
        ),
    ] {
        client.call(&numbered(fill, 8));
        let before = (requests(&cluster.nodes[0]), transactions(&cluster));
        assert_eq!(client.call(&numbered(pops, 8)), numbered(replies, 8));
        assert_eq!((requests(&cluster.nodes[0]), transactions(&cluster) - 1), before, "{pops}");
    }
}

#[test]
fn a_transaction_of_pops_ends_before_the_first_that_blocks() {
    let cluster = start(3, 1, &[]);
    let [mut client, mut producer] = [0, 1].map(|node| connect(&cluster, node));
    producer.call("RPUSH a 1 2 3 4; RPUSH b 1 2 3 4; SET c string");
    let pops = "BLPOP a 0; BLPOP b 0";
    client.send(&format!("{pops}; BLPOP c 0; {pops}; BLPOP {{c}}empty 0; {pops}; {pops}"));
    let replies = client.read(5);
    assert!(replies.starts_with("[a 1]; [b 1]; ") && replies.contains("WRONGTYPE"), "{replies}");
    assert!(replies.ends_with("[a 2]; [b 2]"), "{replies}");
    wait_for_field(cluster.nodes[0].address(), "blocked_clients", 1);
    assert_eq!(producer.call("LLEN a; LLEN b; RPUSH {c}empty x"), "2; 2; 1");
    assert_eq!(client.read(5), "[{c}empty x]; [a 3]; [b 3]; [a 4]; [b 4]");
    let stats = client.call("INFO commandstats");
    assert!(stats.contains("cmdstat_blpop:calls=10,"), "{stats}");
}

#[test]
fn a_pop_blocks_on_a_key_of_another_type_that_an_earlier_pop_has_emptied() {
    let cluster = start(3, 1, &[]);
    let [mut client, mut producer] = [0, 1].map(|node| connect(&cluster, node));
    producer.call("RPUSH a 1 2; RPUSH b 1 2; RPUSH c 1");
    client.send("BLPOP a 0; BLPOP b 0; BLPOP c 0; BZPOPMIN c 0; BLPOP a 0; BLPOP b 0");
    assert_eq!(client.read(3), "[a 1]; [b 1]; [c 1]");
    wait_for_field(cluster.nodes[0].address(), "blocked_clients", 1);
    assert_eq!(producer.call("LLEN a; ZADD c 7 x"), "1; 1");
    assert_eq!(client.read(3), "[c x 7]; [a 2]; [b 2]");
}

#[test]
fn a_run_of_moves_that_blocks_is_not_merged_with_one_that_continues() {
    let cluster = start(3, 1, &[]);
    let [mut blocking, mut continuing] = [0, 0].map(|node| connect(&cluster, node));
    blocking.call("PING");
    continuing.call("RPUSH {b}jobs x y");
    let moves = ["BLMOVE {a}empty {b}to LEFT RIGHT 0", "BLMOVE {b}jobs {a}to LEFT RIGHT 0"];
    cluster.nodes[0].signal("-STOP");
    blocking.send(&moves.join("; "));
    continuing.send(&moves.map(|it| format!("MULTI; {it}; EXEC")).join("; "));
    cluster.nodes[0].signal("-CONT");
    assert_eq!(continuing.read(6), "OK; QUEUED; [nil]; OK; QUEUED; [x]");
    assert_eq!(continuing.call("LRANGE {b}jobs 0 -1; LRANGE {a}to 0 -1"), "[y]; [x]");
}

#[test]
fn random_pipelines_of_pops_get_the_replies_of_one_node() {
    const KEYS: [&str; 9] = ["a", "b", "c", "{a}2", "{b}2", "{c}2", "{a}3", "{b}3", "{c}3"];
    let (cluster, node) = (start(3, 1, &[]), Node::start_gateway(&["--appendfsync", "no"]));
    let (mut sharded, mut single) = (connect(&cluster, 0), Client::connect(node.address()));
    let mut rng = fastrand::Rng::with_seed(1);
    for round in 0..60 {
        let fill = KEYS.map(|key| match rng.u8(..16) {
            0 => format!("DEL {key}"),
            1 => format!("SET {key} string"),
            _ => format!("DEL {key}; RPUSH {key} {key}-{round} x"),
        });
        let (mut commands, move_percent) = (fill.to_vec(), [0, 20, 100][round % 3]);
        for _ in 0..rng.usize(2..10) {
            let [from, to] = [(); 2].map(|()| KEYS[rng.usize(..KEYS.len())]);
            commands.push(match rng.u8(..20) {
                0 => format!("BLPOP {from} never"),
                _ if rng.u8(..100) < move_percent => format!("BLMOVE {from} {to} LEFT RIGHT 0.001"),
                1..=4 => format!("BRPOP {from} {to} 0.001"),
                _ => format!("BLPOP {from} 0.001"),
            });
        }
        commands.extend(KEYS.map(|key| format!("LRANGE {key} 0 -1")));
        let pipeline = commands.join("; ");
        assert_eq!(sharded.call(&pipeline), single.call(&pipeline), "{pipeline}");
    }
}

#[test]
fn pops_that_fail_before_they_are_sent_keep_the_rest_of_the_pipeline() {
    let node = Node::start_gateway(&["--cluster-require-join", "yes"]);
    let mut client = Client::connect(node.standalone_address());
    let error = client.call("BLPOP a 0");
    let replies = client.call("BLPOP a 0; BLPOP b 0; BLPOP c 0; ECHO end");
    assert_eq!(replies, format!("{error}; {error}; {error}; end"));
}
