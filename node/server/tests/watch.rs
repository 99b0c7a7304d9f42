//! `WATCH`: which changes abort `EXEC`.

use std::rc::Rc;

use quoris_commands::Server;
use quoris_shard::testing;

use crate::support::clock::{HOUR_MS, with_node_and_clock};
use crate::support::{Client, with_node};

/// Runs `before`, watches keys `a` and `b`, runs `concurrent` on another connection, and asserts
/// whether `EXEC` aborts.
async fn assert_watch_outcome(server: &Rc<Server>, before: &str, concurrent: &str, aborts: bool) {
    let (mut client, mut other) = (Client::connect(server).await, Client::connect(server).await);
    other.send(format!("FLUSHALL\r\n{before}\r\nECHO ready\r\n").as_bytes()).await;
    while other.read_line().await != "ready" {}
    client.assert_reply("WATCH a b", "+OK\r\n").await;
    other.send(format!("{concurrent}\r\nECHO done\r\n").as_bytes()).await;
    while other.read_line().await != "done" {}
    client.assert_reply("MULTI", "+OK\r\n").await;
    client.assert_reply("SET ran 1", "+QUEUED\r\n").await;
    client.assert_reply("EXEC", if aborts { "*-1\r\n" } else { "*1\r\n+OK\r\n" }).await;
    client.assert_reply("EXISTS ran", if aborts { ":0\r\n" } else { ":1\r\n" }).await;
    // EXEC clears the watched keys in either case.
    client.send(b"MULTI\r\nPING\r\nEXEC\r\n").await;
    client.expect("+OK\r\n+QUEUED\r\n*1\r\n+PONG\r\n").await;
}

#[test]
fn exec_aborts_if_watched_key_changed() {
    let table = [
        ("SET a 1", "PING", false),
        ("SET a 1", "SET a 1", true),
        ("SET a 1", "DEL a", true),
        ("PING", "SET b 1", true),
        ("PING", "SET c 1", false),
        ("SET a 1", "SET a 2 NX", false),
        ("SET a 1", "RENAME a c", true),
        ("SET c 1", "RENAME c b", true),
        ("SET a 1", "EXPIRE a 100", true),
        ("LPUSH a x", "LPOP a", true),
        ("SET a 1", "FLUSHALL", true),
        ("SET c 1", "FLUSHALL", false),
        ("SET a 1", "FLUSHDB", true),
        ("PING", "SELECT 1\r\nSET a 1", false),
        ("PING", "SELECT 1\r\nSET a 1\r\nSWAPDB 0 1", true),
        ("SET a 1", "SWAPDB 0 1", true),
        ("PING", "SWAPDB 2 3", false),
        ("SET a 1", "SELECT 1\r\nFLUSHDB", false),
        ("PING", "MULTI\r\nSET c 1\r\nSET a 1\r\nEXEC", true),
        ("PING", "MULTI\r\nSET a 1\r\nDISCARD", false),
    ];
    with_node(&["--databases", "4"], async |server| {
        for (before, concurrent, aborts) in table {
            assert_watch_outcome(&server, before, concurrent, aborts).await;
        }
    });
}

#[test]
fn own_writes_abort_unless_unwatched() {
    with_node(&[], async |server| {
        let mut client = Client::connect(&server).await;
        client.send(b"WATCH a\r\nSET a 1\r\nMULTI\r\nPING\r\nEXEC\r\n").await;
        client.expect("+OK\r\n+OK\r\n+OK\r\n+QUEUED\r\n*-1\r\n").await;
        client.send(b"WATCH a\r\nSET a 1\r\nUNWATCH\r\nMULTI\r\nPING\r\nEXEC\r\n").await;
        client.expect("+OK\r\n+OK\r\n+OK\r\n+OK\r\n+QUEUED\r\n*1\r\n+PONG\r\n").await;
        client.send(b"WATCH a\r\nSET a 1\r\nMULTI\r\nDISCARD\r\nMULTI\r\nPING\r\nEXEC\r\n").await;
        client.expect("+OK\r\n+OK\r\n+OK\r\n+OK\r\n+OK\r\n+QUEUED\r\n*1\r\n+PONG\r\n").await;
        // The same key in another database is another key.
        client
            .send(b"SELECT 1\r\nWATCH a\r\nSELECT 0\r\nSET a 1\r\nMULTI\r\nPING\r\nEXEC\r\n")
            .await;
        client.expect("+OK\r\n+OK\r\n+OK\r\n+OK\r\n+OK\r\n+QUEUED\r\n*1\r\n+PONG\r\n").await;
    });
}

/// Waits until key `a` has expired according to the node's clock.
async fn until_expired(client: &mut Client) {
    loop {
        client.send(b"EXISTS a\r\n").await;
        if client.read_line().await == ":0" {
            return;
        }
    }
}

#[test]
fn expiry_aborts_only_if_key_was_live_when_watched() {
    for active_expiry in [false, true] {
        with_node_and_clock(
            &["--hz", "500", "--enable-debug-command", "yes"],
            async |server, clock| {
                let (mut client, mut other) =
                    (Client::connect(&server).await, Client::connect(&server).await);
                client.assert_reply("DEBUG SET-ACTIVE-EXPIRE 0", "+OK\r\n").await;
                client.assert_reply("SET a 1 EX 1000", "+OK\r\n").await;
                client.assert_reply("WATCH a", "+OK\r\n").await;
                clock.set_offset(&server, HOUR_MS).await;
                until_expired(&mut other).await;
                other.assert_reply("WATCH a", "+OK\r\n").await;
                if active_expiry {
                    client.assert_reply("DEBUG SET-ACTIVE-EXPIRE 1", "+OK\r\n").await;
                    while !testing::engine(&server.shard).borrow().keyspace().database(0).is_empty()
                    {
                        tokio::task::yield_now().await;
                    }
                }
                client.send(b"MULTI\r\nSET ran 1\r\nEXEC\r\n").await;
                client.expect("+OK\r\n+QUEUED\r\n*-1\r\n").await;
                other.send(b"MULTI\r\nSET ran 2\r\nEXEC\r\n").await;
                other.expect("+OK\r\n+QUEUED\r\n*1\r\n+OK\r\n").await;
            },
        );
    }
}

#[test]
fn recreating_expired_key_aborts_exec() {
    with_node(&["--enable-debug-command", "yes"], async |server| {
        let (mut client, mut other) =
            (Client::connect(&server).await, Client::connect(&server).await);
        client.assert_reply("DEBUG SET-ACTIVE-EXPIRE 0", "+OK\r\n").await;
        client.assert_reply("SET a 1 PX 10", "+OK\r\n").await;
        until_expired(&mut other).await;
        client.assert_reply("WATCH a", "+OK\r\n").await;
        other.assert_reply("SET a 2", "+OK\r\n").await;
        client.send(b"MULTI\r\nPING\r\nEXEC\r\n").await;
        client.expect("+OK\r\n+QUEUED\r\n*-1\r\n").await;
    });
}

#[test]
fn optimistic_increments_are_not_lost() {
    const CLIENTS: usize = 8;
    const INCREMENTS_PER_CLIENT: usize = 20;
    with_node(&[], async |server| {
        let mut tasks = Vec::new();
        for _ in 0..CLIENTS {
            let server = Rc::clone(&server);
            tasks.push(tokio::task::spawn_local(async move {
                let mut client = Client::connect(&server).await;
                let mut committed = 0;
                while committed < INCREMENTS_PER_CLIENT {
                    client.send(b"WATCH n\r\nGET n\r\n").await;
                    client.expect("+OK\r\n").await;
                    let header = client.read_line().await;
                    let value = if header == "$-1" {
                        0
                    } else {
                        client.read_line().await.parse().expect("the value is a number")
                    };
                    let next: u64 = value + 1;
                    client.send(format!("MULTI\r\nSET n {next}\r\nEXEC\r\n").as_bytes()).await;
                    client.expect("+OK\r\n+QUEUED\r\n").await;
                    match client.read_line().await.as_str() {
                        "*-1" => {}
                        "*1" => {
                            client.expect("+OK\r\n").await;
                            committed += 1;
                        }
                        other => panic!("unexpected EXEC reply: {other}"),
                    }
                }
            }));
        }
        for task in tasks {
            task.await.expect("the task does not panic");
        }
        let mut client = Client::connect(&server).await;
        client.assert_reply("GET n", "$3\r\n160\r\n").await;
        client.send(b"INFO clients\r\n").await;
        client.read_bulk().await;
        assert!(
            !testing::collects_touched_keys(&server.shard),
            "key events are still requested although no client watches a key"
        );
    });
}
