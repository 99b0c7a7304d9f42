//! Requests that need a log entry only sometimes: writes that find nothing, and scans and scripts that
//! meet a key that is due.

use std::sync::Arc;

use quoris_commands::Server;
use quoris_env::Env;
use quoris_gateway::session::ConnectionState;
use quoris_tests::ports::free_port;

use crate::support::clock::{HOUR_MS, with_node_and_clock};
use crate::support::{
    Client, SyncControl, run_local, start_node, test_env, wait_until_blocked, wait_until_parked,
    with_node_in,
};

const OK: &str = "+OK\r\n";

fn entries(server: &Server) -> u64 {
    server.shard.stats().entries_proposed.get()
}

/// Runs a test with three clients, while no entry can commit until it releases the syncs.
fn with_held_syncs(test: impl AsyncFnOnce(&Server, [Client; 3], &SyncControl)) {
    let syncs = SyncControl::default();
    let syncer = syncs.syncer();
    let env = Env { syncers: Arc::new(move |_| Ok(syncer.clone())), ..test_env() };
    with_node_in(&env, &[], async |server| {
        let connect = async || Client::connect(&server).await;
        let mut clients = [connect().await, connect().await, connect().await];
        clients[0].assert_reply("SET warm up", OK).await;
        syncs.hold();
        test(&server, clients, &syncs).await;
    });
}

async fn wait_for_batches(server: &Server, clients: usize) {
    let is_waiting = |it| matches!(it, ConnectionState::Batch | ConnectionState::FirstAttempt);
    wait_until_parked(server, is_waiting, clients).await;
}

#[test]
fn pop_follows_a_write_in_flight_to_its_key() {
    with_held_syncs(async |server, [mut pusher, mut worker, mut other], syncs| {
        pusher.send(b"RPUSH queue a b\r\nLPOP queue\r\n").await;
        wait_for_batches(server, 1).await;
        other.assert_reply("LPOP elsewhere", "$-1\r\n").await;
        worker.send(b"LPOP queue\r\n").await;
        wait_for_batches(server, 2).await;
        syncs.release();
        pusher.expect(":2\r\n$1\r\na\r\n").await;
        worker.expect("$1\r\nb\r\n").await;
    });
}

#[test]
fn client_that_blocks_at_once_queues_behind_a_pop_in_flight() {
    with_held_syncs(async |server, [mut first, mut second, mut pusher], syncs| {
        first.send(b"SET x 1\r\nBLPOP queue 0\r\n").await;
        wait_for_batches(server, 1).await;
        second.send(b"BLPOP queue 0\r\n").await;
        wait_until_blocked(server, 1).await;
        pusher.send(b"RPUSH queue a\r\n").await;
        wait_for_batches(server, 2).await;
        syncs.release();
        pusher.expect(":1\r\n").await;
        pusher.assert_reply("RPUSH queue b", ":1\r\n").await;
        first.expect("+OK\r\n*2\r\n$5\r\nqueue\r\n$1\r\na\r\n").await;
        second.expect("*2\r\n$5\r\nqueue\r\n$1\r\nb\r\n").await;
    });
}

#[test]
fn poll_leaves_watched_keys_alone_and_deletes_an_expired_source() {
    with_node_and_clock(&["--enable-debug-command", "yes"], async |server, clock| {
        let mut client = Client::connect(&server).await;
        client.assert_reply("DEBUG SET-ACTIVE-EXPIRE 0", OK).await;
        client.send(b"WATCH queue\r\nLPOP queue\r\nLPOP queue x\r\n").await;
        client.expect("+OK\r\n$-1\r\n-ERR value is out of range, must be positive\r\n").await;
        client.send(b"MULTI\r\nRPUSH queue a\r\nEXPIRE queue 1000\r\nEXEC\r\n").await;
        client.expect("+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n:1\r\n:1\r\n").await;
        client.assert_reply("XGROUP CREATE s g $ MKSTREAM", OK).await;
        client.assert_reply("XGROUP CREATECONSUMER s g c", ":1\r\n").await;
        client.assert_reply("EXPIRE s 1000", ":1\r\n").await;
        clock.set_offset(&server, HOUR_MS).await;
        client.send(b"XREADGROUP GROUP g c STREAMS s >\r\n").await;
        assert!(client.read_line().await.starts_with("-NOGROUP"));
        client.assert_reply("LPOP queue", "$-1\r\n").await;
        assert_eq!(server.shard.stats().expired_keys.get(), 1);
    });
}

/// The idle time of the only consumer of group `g` in stream `s`.
async fn idle_ms(client: &mut Client) -> u64 {
    client.send(b"EVAL_RO \"return redis.call('XINFO', 'CONSUMERS', 's', 'g')[1][6]\" 0\r\n").await;
    client.read_line().await[1..].parse().expect("the reply is an integer")
}

#[test]
fn unlogged_poll_resets_the_idle_time_of_its_consumer() {
    with_node_and_clock(&[], async |server, clock| {
        let mut client = Client::connect(&server).await;
        client.assert_reply("XGROUP CREATE s g $ MKSTREAM", OK).await;
        client.assert_reply("XREADGROUP GROUP g c STREAMS s >", "*-1\r\n").await;
        clock.set_offset(&server, 2 * HOUR_MS).await;
        assert!(idle_ms(&mut client).await > HOUR_MS);
        let before = entries(&server);
        client.assert_reply("XREADGROUP GROUP g c STREAMS s >", "*-1\r\n").await;
        assert_eq!(entries(&server), before);
        assert!(idle_ms(&mut client).await < HOUR_MS);
    });
}

#[test]
fn new_leader_counts_idle_times_from_its_election() {
    run_local(async {
        let clock = std::rc::Rc::new(crate::support::clock::OffsetClock::default());
        let env = Env { clock: clock.clone(), ..test_env() };
        let node = start_node(&env, &[]).await;
        let mut client = Client::connect(&node.server).await;
        client.assert_reply("XGROUP CREATE s g $ MKSTREAM", OK).await;
        client.assert_reply("XGROUP CREATECONSUMER s g c", ":1\r\n").await;
        clock.set_offset(&node.server, 2 * HOUR_MS).await;
        client.assert_reply("XREADGROUP GROUP g c STREAMS s >", "*-1\r\n").await;
        node.stop_for_restart().await;
        let node = start_node(&env, &[]).await;
        while !node.server.gateway.service.accepts_writes() {
            tokio::task::yield_now().await;
        }
        assert!(idle_ms(&mut Client::connect(&node.server).await).await < HOUR_MS);
        node.shut_down().await;
    });
}

#[test]
fn read_of_unnamed_keys_commits_only_if_it_meets_a_due_key() {
    const EMPTY_PAGE: &str = "*2\r\n$1\r\n0\r\n*0\r\n";
    let script = |command: &str, loops: u32, key: &str| {
        format!("{command} \"for i = 1, {loops} do end return redis.call('EXISTS', '{key}')\" 0")
    };
    let table = [
        ("SCAN 0 MATCH other*".to_owned(), EMPTY_PAGE, 0),
        ("SCAN 0 MATCH due*".to_owned(), EMPTY_PAGE, 1),
        ("KEYS other*".to_owned(), "*0\r\n", 0),
        ("KEYS due*".to_owned(), "*0\r\n", 1),
        ("SORT_RO list GET other*".to_owned(), "*1\r\n$-1\r\n", 0),
        ("SORT_RO list GET due*".to_owned(), "*1\r\n$-1\r\n", 1),
        (script("EVAL_RO", 0, "other"), ":0\r\n", 0),
        (script("EVAL_RO", 0, "due1"), ":0\r\n", 1),
        // It yields.
        (script("EVAL_RO", 3_000_000, "other"), ":0\r\n", 0),
        (script("EVAL_RO", 3_000_000, "due1"), ":0\r\n", 1),
        (script("EVAL", 0, "other"), ":0\r\n", 0),
        (script("EVAL", 0, "due1"), ":0\r\n", 1),
        (script("EVAL", 0, "other") + "\r\nEXISTS due1", ":0\r\n:0\r\n", 1),
    ];
    let port = free_port();
    let flags = ["--enable-debug-command", "yes", "--standalone-port", &port.to_string()];
    with_node_and_clock(&flags, async |server, clock| {
        let (mut operator, mut offset_ms) = (Client::connect(&server).await, 0);
        operator.assert_reply("DEBUG SET-ACTIVE-EXPIRE 0", OK).await;
        operator.assert_reply("RPUSH list 1", ":1\r\n").await;
        for mut client in [Client::connect(&server).await, Client::connect_when_ready(port).await] {
            for (request, reply, entry_count) in &table {
                // This caches the script.
                operator.send(b"DEL due1\r\n").await;
                operator.read_line().await;
                client.assert_reply(request, reply).await;
                operator.assert_reply("SET due1 1 EX 1000", OK).await;
                offset_ms += HOUR_MS;
                clock.set_offset(&server, offset_ms).await;
                let before = entries(&server);
                client
                    .assert_reply(&format!("{request}\r\nPING"), &format!("{reply}+PONG\r\n"))
                    .await;
                assert_eq!(entries(&server) - before, *entry_count, "{request}");
            }
        }
    });
}
