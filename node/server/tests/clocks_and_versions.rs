//! Wall clock jumps, and log entries written by other releases.

use std::time::Duration;

use quoris_commands::Server;
use quoris_consensus::{Proposal, Stamp};
use quoris_env::{Clock, Exit};
use quoris_server::SystemClock;
use quoris_shard::testing;
use quoris_topology::recovery::PoisonCommand;

use crate::support::clock::{HOUR_MS, with_node_and_clock};
use crate::support::{Client, run_local, start_node, test_env, with_node};

#[test]
fn keys_expire_after_clock_jumps_back() {
    with_node_and_clock(&[], async |server, clock| {
        let mut client = Client::connect(&server).await;
        client.assert_reply("SET old 1 EX 60", "+OK\r\n").await;
        clock.set_offset(&server, HOUR_MS).await;
        client.assert_reply("GET old", "$-1\r\n").await;
        client.assert_reply("SET new 1 PX 50", "+OK\r\n").await;
        clock.set_offset(&server, 0).await;
        // A key written while the clock was ahead still expires, even without further writes.
        while !testing::engine(&server.shard).borrow().keyspace().database(0).is_empty() {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        client.assert_reply("SET new 1 PX 50", "+OK\r\n").await;
        loop {
            client.send(b"EXISTS new\r\n").await;
            if client.read_line().await == ":0" {
                break;
            }
        }
    });
}

/// Proposes an entry as another node would, and waits for safe mode.
async fn propose_unappliable(
    server: &Server,
    engine_version: u32,
    payload: Vec<u8>,
) -> PoisonCommand {
    Client::connect(server).await.assert_reply("SET a 1", "+OK\r\n").await;
    // The stamp is the entry's metadata: timestamp, random seed and engine version.
    let stamp = Stamp { now_ms: SystemClock.unix_ms(), seed: 1, engine_version };
    server.shard.group().propose(Proposal { tag: u64::MAX, stamp, payload: payload.into() });
    wait_for_safe_mode(server).await
}

async fn wait_for_safe_mode(server: &Server) -> PoisonCommand {
    let membership = &server.shard.cluster().membership;
    while !membership.is_in_safe_mode() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let mut client = Client::connect(server).await;
    client.send(b"GET a\r\n").await;
    let reply = client.read_line().await;
    assert!(reply.contains("safe mode"), "{reply}");
    membership.poison().expect("the node is in safe mode")
}

#[test]
fn invalid_command_causes_safe_mode_until_it_is_skipped() {
    const INCR: &str = "*2\r\n$4\r\nINCR\r\n$1\r\na\r\n";
    for (invalid, next_value) in [
        ("*2\r\n$9\r\nQUORISATE\r\n$1\r\na\r\n", ":4\r\n"),
        ("*1\r\n$6\r\nSELECT\r\n", ":4\r\n"),
        ("*1\r\n$14\r\nquoris.session\r\n", ":4\r\n"),
        ("*x\r\n", ":3\r\n"),
    ] {
        run_local(async {
            let (env, payload) = (test_env(), [INCR, invalid, INCR].concat());
            let running = start_node(&env, &[]).await;
            let poison = propose_unappliable(&running.server, 1, payload.into()).await;
            running.server.stop(Exit::Shutdown);
            running.task.await.expect("the node stops without a panic");
            drop(running.server);

            let running = start_node(&env, &[]).await;
            assert_eq!(wait_for_safe_mode(&running.server).await, poison);
            let skipped = running.server.shard.cluster().skip_command(poison).await;
            skipped.expect("the topology group has a leader");
            assert_eq!(running.task.await.expect("the task does not panic"), Exit::Restart);
            drop(running.server);

            let running = start_node(&env, &[]).await;
            Client::connect(&running.server).await.assert_reply("INCR a", next_value).await;
            running.server.stop(Exit::Shutdown);
            running.task.await.expect("the node stops without a panic");
        });
    }
}

const SET_REQUEST: &[u8] = b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$1\r\n2\r\n";

#[test]
fn node_stops_at_entry_from_newer_release() {
    with_node(&[], async |server| {
        let poison =
            propose_unappliable(&server, quoris_shard::ENGINE_VERSION + 1, SET_REQUEST.to_vec())
                .await;
        assert!(poison.text.contains("start a newer release"), "{poison}");
        assert!(server.shard.cluster().skip_command(poison).await.is_err());
    });
}

#[test]
fn large_value_round_trips() {
    with_node(&[], |server| async move {
        let mut client = Client::connect(&server).await;
        let value = "0123456789abcdef".repeat(3 << 16);
        let request = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n{value}\r\n", value.len());
        client.send(request.as_bytes()).await;
        client.expect("+OK\r\n").await;
        client.assert_reply("STRLEN k", &format!(":{}\r\n", value.len())).await;
        client.send(b"GET k\r\n").await;
        assert!(client.read_bulk().await == value);
    });
}
