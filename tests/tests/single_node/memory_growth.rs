//! Short requests that allocate much memory: growing strings, converting compact collections, and
//! scripts with large replies.

use std::io::Write as _;
use std::net::TcpStream;

use quoris_tests::client::{info, query, query_text, text};
use quoris_tests::node::Node;
use quoris_tests::wait;

use super::memory_limits::{
    OOM, cache_arguments, in_multi, oom_count, pipeline, restart_and_check_key_count,
    start_with_memory_limit, status_kilobytes,
};

/// Asserts that the node has never mapped more than 7/8 of its address space limit.
fn assert_address_space_has_reserve(node: &Node, limit_megabytes: u64) {
    let peak = status_kilobytes(node, "VmPeak:");
    assert!(peak < (limit_megabytes << 10) / 8 * 7, "{peak} kB");
}

#[test]
fn large_string_cannot_grow_without_room_for_a_copy() {
    let mut node = start_with_memory_limit(600, &["--appendfsync", "no"]);
    let available = || info::<u64>(node.address(), "quoris_available_memory").unwrap();
    let len = available() / 100 * 45;
    assert_eq!(query_text(node.address(), &format!("SETRANGE s {} x", len - 1)), len.to_string());
    let is_rejected =
        |n| query_text(node.address(), &format!("SETRANGE {n} 8000000 x")).contains(OOM);
    assert!((0..100).any(|n| available() < len / 3 || is_rejected(n)));

    let writes =
        ["APPEND t x".to_owned(), format!("SETRANGE t {len} x"), format!("SETBIT t {} 1", len * 8)];
    for write in writes {
        let renamed = |write| ["RENAME s t".to_owned(), write, "RENAME t s".to_owned()];
        let script = format!("EVAL 'return redis.call(unpack(ARGV))' 0 {write}");
        assert_eq!(oom_count(&pipeline(&node, renamed(script))), 1, "script: {write}");
        assert_eq!(oom_count(&pipeline(&node, renamed(write.clone()))), 1, "pipeline: {write}");
        let exec = pipeline(&node, in_multi(renamed(write.clone()))).pop().unwrap();
        // The leader refuses the transaction, or rolls back all of its commands.
        let replies = exec.as_slice().unwrap_or(std::slice::from_ref(&exec));
        assert_eq!(oom_count(replies), replies.len(), "MULTI: {write}");
        wait::until("the node serves the string", || {
            query(node.address(), "STRLEN s").ok().filter(|it| it.as_integer() == Some(len as i64))
        });
    }
    restart_and_check_key_count(&mut node);
}

#[test]
fn appending_to_every_string_of_a_full_node_stays_within_process_memory_limit() {
    // The second length is a size class of the allocator, so one more byte takes 25 % more memory.
    for len in [1_000_000, 1 << 19] {
        let mut node = start_with_memory_limit(600, &["--appendfsync", "no"]);
        let is_rejected = |n: &u32| {
            query_text(node.address(), &format!("SETRANGE {n} {} x", len - 1)).contains(OOM)
        };
        let count = (0..2000).find(is_rejected).expect("the limit is enforced");
        pipeline(&node, (0..count / 10).map(|n| format!("DEL {n}")));
        let appends = || (count / 10..count).map(|n| format!("APPEND {n} x"));
        pipeline(&node, in_multi(appends()));
        pipeline(&node, appends());
        assert_address_space_has_reserve(&node, 600);
        restart_and_check_key_count(&mut node);
    }
}

#[test]
fn transaction_that_would_convert_too_many_sets_is_aborted() {
    let node = start_with_memory_limit(400, &["--appendfsync", "no"]);
    let members: String = (0..512).map(|n| format!(" {}", i64::MAX - n)).collect();
    pipeline(&node, [format!("SADD template{members}")]);
    let count = info::<u64>(node.address(), "quoris_available_memory").unwrap() / 9000;
    for start in (0..count).step_by(1000) {
        let copies = (start..count.min(start + 1000)).map(|n| format!("COPY template {n}"));
        assert_eq!(oom_count(&pipeline(&node, copies)), 0);
    }
    let replies = pipeline(&node, in_multi((0..count).map(|n| format!("SADD {n} x"))));
    assert!(text(replies.last().unwrap()).starts_with("EXECABORT"));
    let script = format!("EVAL \"for i = 1, {count} do redis.call('sadd', i, 'x') end\" 0");
    assert_eq!(oom_count(&pipeline(&node, [script])), 1);
    assert_address_space_has_reserve(&node, 400);
}

#[test]
fn replies_of_scripts_in_a_transaction_stay_within_process_memory_limit() {
    let node = start_with_memory_limit(560, &["--appendfsync", "no"]);
    query_text(node.address(), "SETRANGE s 7000000 x");
    let scripts =
        "EVAL \"redis.call('incr', 'n') return redis.call('get', 's')\" 0\r\n".repeat(100);
    let mut client = TcpStream::connect(node.address()).unwrap();
    client.write_all(format!("MULTI\r\n{scripts}EXEC\r\n").as_bytes()).unwrap();
    wait::until("the transaction has run", || {
        (query_text(node.address(), "GET n") == "100").then_some(())
    });
    assert_address_space_has_reserve(&node, 560);
}

#[test]
fn replies_of_pipelined_scripts_stay_within_process_memory_limit() {
    let node = start_with_memory_limit(560, &["--appendfsync", "no"]);
    query_text(node.address(), "SETRANGE s 7000000 x");
    let request =
        "EVAL \"redis.call('incr', 'n') return redis.call('get', 's')\" 0\r\n".repeat(100);
    let mut client = TcpStream::connect(node.address()).unwrap();
    client.write_all(request.as_bytes()).unwrap();
    node.wait_for_log("closing a client over maxmemory-clients or the available memory");
    assert_address_space_has_reserve(&node, 560);
}

#[test]
fn eviction_frees_memory_for_the_scripts_of_many_clients() {
    let node = Node::start(&cache_arguments("20mb", "allkeys-lru", &[]));
    let request = |client, n| {
        format!("EVAL \"return redis.call('setrange', KEYS[1], 200000, 'x')\" 1 {client}:{n}")
    };
    std::thread::scope(|scope| {
        for client in 0..50 {
            let (node, requests) = (&node, (0..15).map(move |n| request(client, n)));
            scope.spawn(move || assert_eq!(oom_count(&pipeline(node, requests)), 0));
        }
    });
}
