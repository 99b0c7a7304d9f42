//! Clients that share a forwarding stream do not disturb each other.

use quoris_tests::client::{query_text, text};
use quoris_tests::proxy::MUTE;
use quoris_tests::wait;

use super::Shard;

#[test]
fn commands_of_the_gateway_keep_their_place_in_one_request() {
    let mut shard = Shard::start(&[]);
    let (mut client, mut subscriber) = (shard.connect(), shard.connect());
    subscriber.call("SUBSCRIBE news");
    client.send(
        "INCR n; CLIENT REPLY SKIP; INCR n; INCR n; CLIENT REPLY OFF; INCR n; CLIENT REPLY ON",
    );
    assert_eq!(client.read(3), "1; 3; OK");
    client.send("CLIENT REPLY SKIP; INCR n; INCR n; INCR n");
    assert_eq!(client.read(2), "6; 7");

    // The gateway receives no response, so only one request can run before the failover.
    client.send(&format!(
        "INCR {MUTE}; PUBLISH news 1; SELECT 1; INCR n; GET n; PING; GET; MULTI; INCR n; ECHO x; EXEC; SELECT 0; INCR n"
    ));
    shard.connect_to_leader().wait_for("GET n", "8");
    assert_eq!(subscriber.call("PING"), "[pong ]");
    shard.kill_leader();
    assert_eq!(client.read(6), "1; 1; OK; 1; 1; PONG");
    assert!(client.read(1).starts_with("ERR wrong number"));
    assert_eq!(client.read(6), "OK; QUEUED; QUEUED; [2 x]; OK; 8");
    assert_eq!(subscriber.read(1), "[message news 1]");
}

#[test]
fn change_of_one_user_does_not_affect_the_clients_of_others() {
    let shard = Shard::start(&["--cluster-node-timeout", "10000"]);
    let [mut watcher, mut popper, mut reader] = [(); 3].map(|()| shard.connect());
    assert_eq!(watcher.call("WATCH key"), "OK");
    popper.send("BLPOP list 0");
    reader.send("XREAD BLOCK 0 STREAMS stream $");
    shard.wait_for_field("blocked_clients", 2);
    let changes = "ACL SETUSER other on nopass +@all; RPUSH list job; XADD stream 1-1 a b";
    assert_eq!(shard.connect_to_leader().call(changes), "OK; 1; 1-1");
    shard.connect().wait_for("AUTH other any", "OK");
    assert_eq!(watcher.call("MULTI; INCR key; EXEC"), "OK; QUEUED; [1]");
    assert_eq!(popper.read(1), "[list job]");
    assert_eq!(reader.read(1), "[[stream [[1-1 [a b]]]]]");
}

#[test]
fn readers_of_a_large_entry_wait_for_the_memory_of_their_gateway() {
    let shard = Shard::start(&["--cluster-node-timeout", "30000"]);
    let gateway = shard.cluster.nodes[shard.gateway].address();
    assert_eq!(query_text(gateway, "CONFIG SET maxmemory-clients 40mb"), "OK");
    let mut readers = [(); 12].map(|()| shard.connect());
    readers.iter_mut().for_each(|reader| reader.send("XREAD BLOCK 0 STREAMS stream $"));
    shard.wait_for_field("blocked_clients", 12);
    let value = "v".repeat(8_000_000);
    let id = shard.connect().0.call(&["XADD", "stream", "1-1", "field", &value]).unwrap();
    assert_eq!(text(&id), "1-1");
    wait::until("replies have arrived", || (shard.field("blocked_clients") < 11).then_some(()));
    // This leaves time for the others, which must not arrive yet.
    std::thread::sleep(std::time::Duration::from_millis(500));
    std::thread::scope(|scope| {
        for reader in &mut readers {
            scope.spawn(|| assert!(reader.read(1).len() > value.len()));
        }
    });
}
