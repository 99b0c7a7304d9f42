//! Behavior at `maxmemory`.

use std::sync::Arc;
use std::time::Duration;

use quoris_env::Env;
use quoris_resp::encode_command;
use tokio::time::timeout;

use crate::support::{Client, SyncControl, run_local, start_node, test_env, with_node};

const OOM_REPLY: &str = "-OOM command not allowed when used memory > 'maxmemory'.\r\n";

/// Sends a `SET` for each argument string, in pipelines of 50.
async fn set_all(client: &mut Client, keys: impl Iterator<Item = String>) {
    let requests: Vec<_> = keys.map(|key| format!("SET {key}\r\n")).collect();
    for chunk in requests.chunks(50) {
        client.send(chunk.concat().as_bytes()).await;
        client.expect(&"+OK\r\n".repeat(chunk.len())).await;
    }
}

/// Repeats `request` until the first line of the reply is `expected`.
async fn retry_until(client: &mut Client, request: &str, expected: &str) {
    loop {
        client.send(format!("{request}\r\n").as_bytes()).await;
        if client.read_line().await == expected {
            return;
        }
        tokio::task::yield_now().await;
    }
}

#[test]
fn noeviction_rejects_writes_with_oom() {
    with_node(&["--maxmemory", "1mb"], async |server| {
        let mut client = Client::connect(&server).await;
        client.assert_reply("SET a 1", "+OK\r\n").await;
        client.assert_reply("MULTI", "+OK\r\n").await;
        client.assert_reply("SET b 1", "+QUEUED\r\n").await;
        // Below the hard limit, which would reject the script's writes without the OOM state.
        let mut other = Client::connect(&server).await;
        other.assert_reply("SETRANGE large 1999999 x", ":2000000\r\n").await;
        let oom_line = OOM_REPLY.trim_end();
        retry_until(&mut other, "SET other 2", oom_line).await;
        client
            .assert_reply(
                "EXEC",
                "-EXECABORT Transaction discarded because of: OOM command not allowed when used memory > 'maxmemory'.\r\n",
            )
            .await;
        client.assert_reply("GET a", "$1\r\n1\r\n").await;
        client.assert_reply("MULTI", "+OK\r\n").await;
        client.assert_reply("GET a", "+QUEUED\r\n").await;
        client.assert_reply("DEL none", "+QUEUED\r\n").await;
        client.assert_reply("EXEC", "*2\r\n$1\r\n1\r\n:0\r\n").await;
        client.assert_reply("MULTI", "+OK\r\n").await;
        client.assert_reply("SET a 2", OOM_REPLY).await;
        client.assert_reply("DISCARD", "+OK\r\n").await;
        // The OOM state reaches scripts through the log, slightly later, so that all replicas
        // agree.
        let write = "EVAL \"return redis.pcall('set','a','3')['err']\" 0";
        client.send(format!("{write}\r\n").as_bytes()).await;
        // Until then the script's write succeeds.
        while client.read_line().await != "$55" {
            client.send(format!("{write}\r\n").as_bytes()).await;
            tokio::task::yield_now().await;
        }
        client.expect(&format!("{}\r\n", &oom_line[1..])).await;
        client
            .assert_reply(
                "EVAL \"#!lua\\nreturn 1\" 0",
                "-OOM allow-oom flag is not set on the script, can not run it when used memory > 'maxmemory'\r\n",
            )
            .await;
        client
            .assert_reply(
                "EVAL \"#!lua flags=allow-oom\\nreturn redis.call('del','x')\" 0",
                ":0\r\n",
            )
            .await;
        client.assert_reply("DEL a", ":1\r\n").await;
        client.assert_reply("DEL large", ":1\r\n").await;
        retry_until(&mut client, "SET a 4", "+OK").await;
        client.assert_reply("INFO nothing", "$0\r\n\r\n").await;
    });
}

#[test]
fn allkeys_lru_evicts_keys() {
    let flags = ["--maxmemory", "4000", "--maxmemory-policy", "allkeys-lru"];
    with_node(&[&flags[..], &["--notify-keyspace-events", "Ee"]].concat(), async |server| {
        let mut subscriber = Client::connect(&server).await;
        subscriber
            .assert_reply(
                "SUBSCRIBE __keyevent@0__:evicted",
                "*3\r\n$9\r\nsubscribe\r\n$22\r\n__keyevent@0__:evicted\r\n:1\r\n",
            )
            .await;
        let mut client = Client::connect(&server).await;
        set_all(&mut client, (0..1000).map(|n| format!("key:{n} value"))).await;
        while server.shard.key_count() > 100 {
            tokio::task::yield_now().await;
        }
        let evicted = server.shard.stats().evicted_keys.get();
        assert_eq!(evicted as usize, 1000 - server.shard.key_count());
        subscriber.expect("*3\r\n$7\r\nmessage\r\n$22\r\n__keyevent@0__:evicted\r\n").await;
    });
}

#[test]
fn volatile_ttl_spares_persistent_keys() {
    let flags = ["--maxmemory", "2000", "--maxmemory-policy", "volatile-ttl"];
    with_node(&flags, async |server| {
        let mut client = Client::connect(&server).await;
        set_all(&mut client, (0..40).map(|n| format!("kept:{n} value"))).await;
        set_all(&mut client, (0..200).map(|n| format!("lent:{n} value EX {}", 1000 + n))).await;
        while server.shard.key_count() > 50 {
            tokio::task::yield_now().await;
        }
        for n in 0..40 {
            client.assert_reply(&format!("EXISTS kept:{n}"), ":1\r\n").await;
        }
        for n in 40..60 {
            client.send(format!("SET kept:{n} value\r\n").as_bytes()).await;
            client.read_line().await;
        }
        retry_until(&mut client, "SET one:more value", OOM_REPLY.trim_end()).await;
    });
}

#[test]
fn large_transaction_with_a_script_gets_oom_if_eviction_never_catches_up() {
    run_local(async {
        let syncs = SyncControl::default();
        let syncer = syncs.syncer();
        let env = Env { syncers: Arc::new(move |_| Ok(syncer.clone())), ..test_env() };
        let flags = ["--maxmemory", "100mb", "--maxmemory-policy", "allkeys-lru"];
        let node = start_node(&env, &flags).await;
        let mut client = Client::connect(&node.server).await;
        client.assert_reply("SET victim 1", "+OK\r\n").await;
        client.assert_reply("SETRANGE kept 39999999 x", ":40000000\r\n").await;
        client.assert_reply("BLESS SET kept NO-EVICT", ":1\r\n").await;
        client.assert_reply("MULTI", "+OK\r\n").await;
        client.assert_reply("EVAL \"redis.call('SET', 'small', 1)\" 0", "+QUEUED\r\n").await;
        let (value, mut request) = (vec![b'x'; 1 << 20], Vec::new());
        encode_command(&mut request, [&b"SET"[..], b"large", &value].into_iter());
        client.send(&request).await;
        client.expect("+QUEUED\r\n").await;

        // The eviction of the victim stays in flight.
        syncs.hold();
        Client::connect(&node.server)
            .await
            .assert_reply("CONFIG SET maxmemory 1mb", "+OK\r\n")
            .await;
        client.send(b"EXEC\r\n").await;
        let reply = timeout(Duration::from_mins(1), client.read_line()).await;
        assert!(reply.as_ref().is_ok_and(|reply| reply.contains("OOM")), "{reply:?}");

        syncs.release();
        node.shut_down().await;
    });
}
