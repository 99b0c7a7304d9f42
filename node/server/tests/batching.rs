//! Request framing, pipelining and batching of writes into log entries.

use std::fmt::Write as _;

use quoris_shard::testing;

use crate::support::{Client, run_local, start_node, test_env, with_node};

#[test]
fn pipelined_writes_share_one_log_entry() {
    with_node(&[], async |server| {
        let mut client = Client::connect(&server).await;
        client.assert_reply("SET warm up", "+OK\r\n").await;
        let before = server.shard.stats().entries_proposed.get();
        let pipeline = b"INCR n\r\nGET n\r\nINCR n\r\n".repeat(100);
        client.send(&pipeline).await;
        let mut expected = String::new();
        for n in (1..200).step_by(2) {
            let next = n + 1;
            let digits = n.to_string().len();
            write!(expected, ":{n}\r\n${digits}\r\n{n}\r\n:{next}\r\n")
                .expect("writing to a String cannot fail");
        }
        client.expect(&expected).await;
        assert_eq!(server.shard.stats().entries_proposed.get() - before, 1);
    });
}

#[test]
fn ordinary_commands_between_writes_need_no_further_entry() {
    const LIBRARY: &str = r##"FUNCTION LOAD "#!lua name=l\nredis.register_function{function_name='f', callback=function() return 7 end, flags={'no-writes'}}""##;
    let table = [
        ("PING\r\nECHO e", "+PONG\r\n$1\r\ne\r\n"),
        ("SELECT 1\r\nEXISTS a\r\nSELECT 0\r\nEXISTS a", "+OK\r\n:0\r\n+OK\r\n:1\r\n"),
        ("SELECT 99\r\nEXISTS a", "-ERR DB index is out of range\r\n:1\r\n"),
        ("PUBLISH c m\r\nSPUBLISH c m", ":0\r\n:0\r\n"),
        ("UNWATCH\r\nREADWRITE", "+OK\r\n+OK\r\n"),
        ("CLIENT SETNAME n\r\nCLIENT GETNAME", "+OK\r\n$1\r\nn\r\n"),
        ("CLIENT REPLY SKIP\r\nTIME\r\nPING", "+PONG\r\n"),
        ("CLIENT REPLY OFF\r\nNOSUCH\r\nSELECT 0\r\nCLIENT REPLY ON", "+OK\r\n"),
        ("GET", "-ERR wrong number of arguments for 'get' command\r\n"),
        ("DEL a", "-NOPERM User default has no permissions to run the 'del' command\r\n"),
        ("MULTI\r\nPUBLISH c m\r\nEXEC", "+OK\r\n+QUEUED\r\n*1\r\n:0\r\n"),
        ("EVAL_RO \"return redis.call('GET', 'a')\" 0\r\nFCALL f 0", "$1\r\n1\r\n:7\r\n"),
    ];
    with_node(&[], async |server| {
        let mut client = Client::connect(&server).await;
        client.assert_reply(LIBRARY, "$1\r\nl\r\n").await;
        client.assert_reply("ACL SETUSER default -del", "+OK\r\n").await;
        // A batch with a script is executed before its proposal.
        for last in ["SET a 2", "EVAL \"return redis.call('SET', 'a', 2)\" 0"] {
            for (commands, replies) in table {
                let before = server.shard.stats().entries_proposed.get();
                client.send(format!("SET a 1\r\n{commands}\r\n{last}\r\n").as_bytes()).await;
                client.expect(&format!("+OK\r\n{replies}+OK\r\n")).await;
                assert_eq!(server.shard.stats().entries_proposed.get() - before, 1, "{commands}");
            }
        }
    });
}

#[test]
fn pipelined_message_keeps_its_place_among_notifications_and_invalidations() {
    let message = |channel: &str, payload: &str| {
        let (channel_bytes, bytes) = (channel.len(), payload.len());
        format!(">3\r\n$7\r\nmessage\r\n${channel_bytes}\r\n{channel}\r\n${bytes}\r\n{payload}\r\n")
    };
    with_node(&["--notify-keyspace-events", "KA"], async |server| {
        let (mut writer, mut reader) =
            (Client::connect(&server).await, Client::connect(&server).await);
        reader
            .send(b"HELLO 3\r\nCLIENT TRACKING ON\r\nSUBSCRIBE c __keyspace@0__:a\r\nPING\r\n")
            .await;
        while reader.read_line().await != "+PONG" {}
        for first in ["SET a 1", "EVAL \"return redis.call('SET', 'a', 1)\" 0"] {
            reader.assert_reply("EXISTS a", ":0\r\n").await;
            writer.send(format!("{first}\r\nPUBLISH c m\r\nDEL a\r\n").as_bytes()).await;
            writer.expect("+OK\r\n:1\r\n:1\r\n").await;
            reader.expect(">2\r\n$10\r\ninvalidate\r\n*1\r\n$1\r\na\r\n").await;
            reader.expect(&message("__keyspace@0__:a", "set")).await;
            reader.expect(&message("c", "m")).await;
            reader.expect(&message("__keyspace@0__:a", "del")).await;
        }
    });
}

#[test]
fn request_can_arrive_byte_by_byte() {
    with_node(&[], async |server| {
        let mut client = Client::connect(&server).await;
        for byte in b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$3\r\nb\r\nc\r\n*2\r\n$3\r\nGET\r\n$1\r\na\r\n"
        {
            client.send(&[*byte]).await;
            tokio::task::yield_now().await;
        }
        client.expect("+OK\r\n$3\r\nb\r\n\r\n").await;
    });
}

#[test]
fn value_larger_than_buffers_round_trips() {
    with_node(&[], async |server| {
        let mut client = Client::connect(&server).await;
        let value = "x".repeat(3_000_000);
        let request =
            format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n${}\r\n{value}\r\nPING\r\n", value.len());
        let sending = async { client.send(request.as_bytes()).await };
        sending.await;
        client.expect("+OK\r\n+PONG\r\n").await;
        client.assert_reply("STRLEN a", ":3000000\r\n").await;
        client.assert_reply("GET a", &format!("$3000000\r\n{value}\r\n")).await;
    });
}

#[test]
fn output_larger_than_socket_buffer_is_flushed() {
    with_node(&[], async |server| {
        let mut client = Client::connect(&server).await;
        let value = "y".repeat(500_000);
        client
            .send(format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n$500000\r\n{value}\r\n").as_bytes())
            .await;
        client.expect("+OK\r\n").await;
        client.send(&b"GET a\r\n".repeat(60)).await;
        let reply = format!("$500000\r\n{value}\r\n");
        for _ in 0..60 {
            client.expect(&reply).await;
        }
        client.assert_reply("PING", "+PONG\r\n").await;
    });
}

#[test]
fn concurrent_connections_share_log_entries() {
    with_node(&[], async |server| {
        let mut clients = Vec::new();
        for _ in 0..20 {
            clients.push(Client::connect(&server).await);
        }
        for client in &mut clients {
            client.assert_reply("PING", "+PONG\r\n").await;
        }
        let before = server.shard.stats().entries_proposed.get();
        for client in &mut clients {
            client.send(b"INCR n\r\n").await;
        }
        let mut replies = Vec::new();
        for client in clients {
            let mut client = client;
            client.shutdown_write().await;
            replies.push(client.read_to_end().await);
        }
        replies.sort_by_key(|reply| (reply.len(), reply.clone()));
        let expected: Vec<_> = (1..=20).map(|n| format!(":{n}\r\n")).collect();
        assert_eq!(replies, expected);
        assert!(server.shard.stats().entries_proposed.get() - before < 20);
    });
}

#[test]
fn acknowledged_writes_survive_restart() {
    run_local(async {
        let env = test_env();
        let running = start_node(&env, &[]).await;
        let mut client = Client::connect(&running.server).await;
        client.send(b"SELECT 2\r\nSET a 1\r\nINCR a\r\nSELECT 0\r\nRPUSH l x y\r\n").await;
        client.expect("+OK\r\n+OK\r\n:2\r\n+OK\r\n:2\r\n").await;
        running.stop_for_restart().await;

        let running = start_node(&env, &[]).await;
        let mut client = Client::connect(&running.server).await;
        client.assert_reply("LRANGE l 0 -1", "*2\r\n$1\r\nx\r\n$1\r\ny\r\n").await;
        client.send(b"SELECT 2\r\nGET a\r\n").await;
        client.expect("+OK\r\n$1\r\n2\r\n").await;
        running.shut_down().await;
    });
}

#[test]
fn active_expiry_deletes_unaccessed_keys() {
    with_node(&["--hz", "500"], async |server| {
        let mut client = Client::connect(&server).await;
        client.assert_reply("SET lives x", "+OK\r\n").await;
        client.assert_reply("SELECT 5", "+OK\r\n").await;
        let before = server.shard.stats().entries_proposed.get();
        client.assert_reply("SET dies x PX 20", "+OK\r\n").await;
        while !testing::engine(&server.shard).borrow().keyspace().database(5).is_empty() {
            tokio::task::yield_now().await;
        }
        assert_eq!(server.shard.stats().entries_proposed.get() - before, 2, "SET and the expiry");
        assert_eq!(testing::engine(&server.shard).borrow().keyspace().database(0).len(), 1);
    });
}
