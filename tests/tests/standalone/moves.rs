//! Pipelines of moves between lists on different shards.
//!
//! With three shards, the keys `b`, `c` and `a` are on the first, the second and the third.

use quoris_tests::client::info;
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;

use super::Client;
use super::shards::{connect, start};

pub(super) fn transactions(cluster: &Cluster) -> u64 {
    info(cluster.nodes[0].address(), "quoris_transactions_committed").expect("the field exists")
}

/// Repeats `text` with the numbers from 0 for `#`.
pub(super) fn numbered(text: &str, count: usize) -> String {
    (0..count).map(|it| text.replace('#', &it.to_string())).collect::<Vec<_>>().join("; ")
}

#[test]
fn moves_between_distinct_lists_share_a_transaction() {
    let cluster = start(3, 1, &[]);
    let client = &mut connect(&cluster, 0);
    client.call(&numbered("RPUSH {a}# x# y#; RPUSH {b}# z#", 8));
    let before = transactions(&cluster);
    let moves = numbered("LMOVE {a}# {c}# LEFT LEFT; RPOPLPUSH {b}# {b}other#", 8);
    assert_eq!(client.call(&moves), numbered("x#; z#", 8));
    assert_eq!(transactions(&cluster) - before, 1);
    let ranges = numbered("LRANGE {a}# 0 -1; LRANGE {c}# 0 -1; LRANGE {b}other# 0 -1", 8);
    assert_eq!(client.call(&ranges), numbered("[y#]; [x#]; [z#]", 8));
}

#[test]
fn workers_with_equal_pipelines_share_a_transaction_and_take_different_elements() {
    const WORKERS: usize = 50;
    let cluster = start(3, 1, &[]);
    let mut workers: Vec<_> = (0..WORKERS).map(|_| connect(&cluster, 0)).collect();
    workers.iter_mut().for_each(|worker| drop(worker.call("PING")));
    workers[0].call(&numbered("RPUSH a #; RPUSH {b}2 #; RPUSH c #", WORKERS - 1));
    let before = transactions(&cluster);
    cluster.nodes[0].signal("-STOP");
    for worker in &mut workers {
        worker.send("LMOVE a b LEFT RIGHT; LMOVE c {c}2 LEFT RIGHT; LMOVE {b}2 {a}2 LEFT RIGHT");
    }
    cluster.nodes[0].signal("-CONT");
    let mut replies: Vec<_> = workers.iter_mut().map(|worker| worker.read(3)).collect();
    let mut expected: Vec<_> = (0..WORKERS - 1).map(|it| format!("{it}; {it}; {it}")).collect();
    expected.push("nil; nil; nil".into());
    replies.sort_unstable();
    expected.sort_unstable();
    assert_eq!(replies, expected);
    assert!(transactions(&cluster) - before <= 10);
    let all = format!("[{}]", numbered("#", WORKERS - 1).replace(';', ""));
    for list in ["b", "{c}2", "{a}2"] {
        assert_eq!(workers[0].call(&format!("LRANGE {list} 0 -1")), all);
    }
}

#[test]
fn workers_with_their_own_lists_share_a_transaction() {
    const WORKERS: usize = 50;
    let cluster = start(3, 1, &[]);
    let mut workers: Vec<_> = (0..WORKERS).map(|_| connect(&cluster, 0)).collect();
    workers.iter_mut().for_each(|worker| drop(worker.call("PING")));
    workers[0].call(&numbered("RPUSH {a}# first# second#", WORKERS / 2));
    let before = transactions(&cluster);
    cluster.nodes[0].signal("-STOP");
    for (index, worker) in workers.iter_mut().enumerate() {
        worker.send(&"LMOVE {a}# {b}# LEFT RIGHT".replace('#', &(index / 2).to_string()));
    }
    cluster.nodes[0].signal("-CONT");
    for (list, pair) in workers.chunks_mut(2).enumerate() {
        let mut replies = [pair[0].read(1), pair[1].read(1)];
        replies.sort_unstable();
        assert_eq!(replies, [format!("first{list}"), format!("second{list}")]);
    }
    assert!(transactions(&cluster) - before <= 10);
    let ranges = workers[0].call(&numbered("LRANGE {b}# 0 -1", WORKERS / 2));
    assert_eq!(ranges, numbered("[first# second#]", WORKERS / 2));
}

#[test]
fn random_pipelines_of_moves_get_the_replies_of_one_node() {
    const KEYS: [&str; 9] = ["a", "b", "c", "{a}2", "{b}2", "{c}2", "{a}3", "{b}3", "{c}3"];
    let (cluster, node) = (start(3, 1, &[]), Node::start_gateway(&["--appendfsync", "no"]));
    let (mut sharded, mut single) = (connect(&cluster, 0), Client::connect(node.address()));
    let mut rng = fastrand::Rng::with_seed(1);
    for round in 0..150 {
        let mut commands = Vec::new();
        for position in 0..rng.usize(2..8) {
            let [from, to] = [(); 2].map(|()| KEYS[rng.usize(..KEYS.len())]);
            match rng.u8(..20) {
                0 => commands.push(format!("SET {from} string")),
                1 | 2 => commands.push(format!("DEL {from}")),
                3..=5 => commands.push(format!("RPUSH {from} {round} {position}")),
                6 => commands.push(format!("MULTI; LMOVE {from} {to} LEFT LEFT; LLEN {to}; EXEC")),
                7 => commands.push(format!("MULTI; BLMOVE {from} {to} LEFT LEFT 0; EXEC")),
                8 => commands.push(format!("LMOVE {from} {to} LEFT UP")),
                9 => commands.push(format!("SELECT {}", rng.u8(..5) / 4)),
                10..=13 => commands.push(format!("RPOPLPUSH {from} {to}")),
                _ => commands.push(format!("LMOVE {from} {to} LEFT RIGHT")),
            }
        }
        commands.extend(KEYS.map(|key| format!("LRANGE {key} 0 -1")));
        let pipeline = commands.join("; ");
        assert_eq!(sharded.call(&pipeline), single.call(&pipeline), "{pipeline}");
    }
}
