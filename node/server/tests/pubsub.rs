//! Pub/sub on a single node.

use std::rc::Rc;

use crate::support::{Client, SplitRoutes, with_node};

/// Encodes a RESP2 array. Elements that start with `:` are integers.
fn resp_array(args: &[&str]) -> String {
    let args: String = args
        .iter()
        .map(|element| match element.strip_prefix(':') {
            Some(number) => format!(":{number}\r\n"),
            None => format!("${}\r\n{element}\r\n", element.len()),
        })
        .collect();
    let count = args.matches(['$', ':']).count();
    format!("*{count}\r\n{args}")
}

/// Like [`resp_array`], as a RESP3 push message.
fn resp_push(args: &[&str]) -> String {
    resp_array(args).replacen('*', ">", 1)
}

#[test]
fn messages_reach_channels_and_patterns_in_order() {
    with_node(&[], async |server| {
        let mut subscriber = Client::connect(&server).await;
        let mut publisher = Client::connect(&server).await;
        let confirmations =
            [resp_array(&["subscribe", "news", ":1"]), resp_array(&["subscribe", "old", ":2"])]
                .concat();
        subscriber.assert_reply("SUBSCRIBE news old", &confirmations).await;
        subscriber
            .assert_reply("PSUBSCRIBE n?w*", &resp_array(&["psubscribe", "n?w*", ":3"]))
            .await;
        publisher.assert_reply("PUBLISH news 1", ":2\r\n").await;
        publisher.assert_reply("PUBLISH newt 2", ":1\r\n").await;
        publisher.assert_reply("PUBLISH other 3", ":0\r\n").await;
        publisher.assert_reply("PUBLISH old 4", ":1\r\n").await;
        let messages = [
            resp_array(&["message", "news", "1"]),
            resp_array(&["pmessage", "n?w*", "news", "1"]),
            resp_array(&["pmessage", "n?w*", "newt", "2"]),
            resp_array(&["message", "old", "4"]),
        ];
        subscriber.expect(&messages.concat()).await;
        let requests: Vec<String> = (0..1000).map(|n| format!("PUBLISH old {n}\r\n")).collect();
        publisher.send(requests.concat().as_bytes()).await;
        for n in 0..1000 {
            subscriber.expect(&resp_array(&["message", "old", &n.to_string()])).await;
            publisher.expect(":1\r\n").await;
        }
    });
}

#[test]
fn unsubscribe_confirms_each_channel() {
    with_node(&[], async |server| {
        let mut client = Client::connect(&server).await;
        let no_subscriptions = "*3\r\n$11\r\nunsubscribe\r\n$-1\r\n:0\r\n";
        client.assert_reply("UNSUBSCRIBE", no_subscriptions).await;
        client.assert_reply("PUNSUBSCRIBE a", &resp_array(&["punsubscribe", "a", ":0"])).await;
        client.assert_reply("SUBSCRIBE b", &resp_array(&["subscribe", "b", ":1"])).await;
        client.assert_reply("SUBSCRIBE b", &resp_array(&["subscribe", "b", ":1"])).await;
        client.assert_reply("SUBSCRIBE a", &resp_array(&["subscribe", "a", ":2"])).await;
        client.assert_reply("SSUBSCRIBE s", &resp_array(&["ssubscribe", "s", ":1"])).await;
        let confirmations =
            [resp_array(&["unsubscribe", "a", ":1"]), resp_array(&["unsubscribe", "b", ":0"])];
        client.assert_reply("UNSUBSCRIBE", &confirmations.concat()).await;
        client.assert_reply("PUNSUBSCRIBE", "*3\r\n$12\r\npunsubscribe\r\n$-1\r\n:0\r\n").await;
        // The shard channel keeps the client in subscriber mode.
        client.assert_reply("PING", &resp_array(&["pong", ""])).await;
        client.assert_reply("SUNSUBSCRIBE s", &resp_array(&["sunsubscribe", "s", ":0"])).await;
        client.assert_reply("PING", "+PONG\r\n").await;
        client.assert_reply("PUBSUB CHANNELS", "*0\r\n").await;
    });
}

#[test]
fn resp2_subscriber_is_limited_to_pubsub_commands() {
    with_node(&[], async |server| {
        let mut client = Client::connect(&server).await;
        client.assert_reply("SUBSCRIBE a", &resp_array(&["subscribe", "a", ":1"])).await;
        for (line, name) in [
            ("GET a", "get"),
            ("config GET maxclients", "config|get"),
            ("HELLO 3", "hello"),
            ("SLOWLOG RESET", "slowlog|reset"),
            ("PUBLISH a b", "publish"),
        ] {
            let error = format!(
                "-ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET are allowed in this context\r\n"
            );
            client.assert_reply(line, &error).await;
        }
        client.assert_reply("PING", &resp_array(&["pong", ""])).await;
        client.assert_reply("PING hi", &resp_array(&["pong", "hi"])).await;
        client
            .assert_reply("PING a b", "-ERR wrong number of arguments for 'ping' command\r\n")
            .await;
        client.assert_reply("RESET", "+RESET\r\n").await;
        client.assert_reply("GET a", "$-1\r\n").await;
        client.assert_reply("PUBSUB NUMSUB a", "*2\r\n$1\r\na\r\n:0\r\n").await;
        client.assert_reply("SUBSCRIBE a", &resp_array(&["subscribe", "a", ":1"])).await;
        client.assert_reply("QUIT", "+OK\r\n").await;
    });
}

#[test]
fn resp3_pushes_messages_between_replies() {
    with_node(&[], async |server| {
        let mut client = Client::connect(&server).await;
        client.send(b"HELLO 3\r\n").await;
        client.send(b"SET a 1\r\n").await;
        while client.read_line().await != "+OK" {}
        client.assert_reply("SUBSCRIBE a", &resp_push(&["subscribe", "a", ":1"])).await;
        client.assert_reply("GET a", "$1\r\n1\r\n").await;
        // A message to itself follows the reply, as in Redis since 7.2.
        let reply_and_message = [":1\r\n".to_owned(), resp_push(&["message", "a", "x"])].concat();
        client.assert_reply("PUBLISH a x", &reply_and_message).await;
        client.assert_reply("UNSUBSCRIBE b", &resp_push(&["unsubscribe", "b", ":1"])).await;
        client.assert_reply("PUNSUBSCRIBE", ">3\r\n$12\r\npunsubscribe\r\n_\r\n:1\r\n").await;
        client.assert_reply("PING", "+PONG\r\n").await;
        // CLIENT REPLY OFF does not suppress messages.
        client.send(b"CLIENT REPLY OFF\r\nPUBLISH a y\r\n").await;
        client.expect(&resp_push(&["message", "a", "y"])).await;
        client.send(b"SUBSCRIBE b\r\n").await;
        let mut publisher = Client::connect(&server).await;
        client.expect(&resp_push(&["subscribe", "b", ":2"])).await;
        publisher.assert_reply("PUBLISH b z", ":1\r\n").await;
        client.expect(&resp_push(&["message", "b", "z"])).await;
    });
}

#[test]
fn pubsub_introspection_reports_subscriptions() {
    with_node(&[], async |server| {
        let mut subscribers = Vec::new();
        for line in ["SUBSCRIBE a b", "SUBSCRIBE b", "PSUBSCRIBE x* y*", "SSUBSCRIBE s"] {
            let mut client = Client::connect(&server).await;
            client.send(format!("{line}\r\n").as_bytes()).await;
            let args = line.split(' ').count() - 1;
            for _ in 0..args * 6 {
                client.read_line().await;
            }
            subscribers.push(client);
        }
        let mut client = Client::connect(&server).await;
        client.assert_reply("PUBSUB CHANNELS", "*2\r\n$1\r\na\r\n$1\r\nb\r\n").await;
        client.assert_reply("PUBSUB CHANNELS [b-z]", "*1\r\n$1\r\nb\r\n").await;
        client.assert_reply("PUBSUB NUMSUB b c", "*4\r\n$1\r\nb\r\n:2\r\n$1\r\nc\r\n:0\r\n").await;
        client.assert_reply("PUBSUB NUMSUB", "*0\r\n").await;
        client.assert_reply("PUBSUB NUMPAT", ":2\r\n").await;
        client.assert_reply("PUBSUB SHARDCHANNELS", "*1\r\n$1\r\ns\r\n").await;
        client.assert_reply("PUBSUB SHARDNUMSUB s", "*2\r\n$1\r\ns\r\n:1\r\n").await;
        client
            .assert_reply("PUBSUB FOO", "-ERR unknown subcommand 'FOO'. Try PUBSUB HELP.\r\n")
            .await;
        let error = "-ERR unknown subcommand or wrong number of arguments for 'CHANNELS'. Try PUBSUB HELP.\r\n";
        client.assert_reply("PUBSUB CHANNELS a b", error).await;
        client.send(b"INFO stats\r\n").await;
        let info = client.read_bulk().await;
        for field in ["pubsub_channels:2", "pubsub_patterns:2", "pubsubshard_channels:1"] {
            assert!(info.contains(&format!("{field}\r\n")), "{info}");
        }
        client.send(b"CLIENT LIST TYPE pubsub\r\n").await;
        let list = client.read_bulk().await;
        let fields = ["sub=2 psub=0 ssub=0", "sub=1 psub=0", "sub=0 psub=2", "psub=0 ssub=1"];
        assert_eq!(list.lines().count(), 4, "{list}");
        for (line, fields) in list.lines().zip(fields) {
            assert!(line.contains(fields) && line.contains(" flags=P "), "{line}");
        }
        // Disconnecting removes a client's subscriptions.
        client.assert_reply("CLIENT KILL TYPE pubsub", ":4\r\n").await;
        for subscriber in subscribers {
            subscriber.read_to_end().await;
        }
        client.assert_reply("PUBSUB CHANNELS", "*0\r\n").await;
        client.assert_reply("PUBSUB NUMPAT", ":0\r\n").await;
    });
}

#[test]
fn slow_subscriber_is_disconnected() {
    let flags = ["--client-output-buffer-limit", "pubsub 1mb 0 0"];
    with_node(&flags, async |server| {
        let mut slow = Client::connect(&server).await;
        let mut fast = Client::connect(&server).await;
        for client in [&mut slow, &mut fast] {
            client.assert_reply("SUBSCRIBE a", &resp_array(&["subscribe", "a", ":1"])).await;
        }
        let mut publisher = Client::connect(&server).await;
        let payload = "x".repeat(200_000);
        let message = resp_array(&["message", "a", &payload]);
        let mut receivers = 2;
        // The socket buffers absorb several megabytes first.
        for _ in 0..2000 {
            publisher.send(resp_array(&["PUBLISH", "a", &payload]).as_bytes()).await;
            fast.expect(&message).await;
            receivers = publisher.read_line().await[1..].parse().expect("the reply is an integer");
            if receivers == 1 {
                break;
            }
        }
        assert_eq!(receivers, 1, "the slow subscriber is still connected");
        publisher.assert_reply("PUBSUB NUMSUB a", "*2\r\n$1\r\na\r\n:1\r\n").await;
    });
}

#[test]
fn shard_channels_are_routed_by_slot() {
    with_node(&[], async |server| {
        let mut subscriber = Client::connect(&server).await;
        let mut publisher = Client::connect(&server).await;
        // After a write, the node has loaded its topology and will not overwrite the test's routes.
        publisher.assert_reply("SET bar 1", "+OK\r\n").await;
        // foo is in slot 12182, bar in 5061.
        server.gateway.set_routes(Rc::new(SplitRoutes { slot: 6000, has_leader: true }));
        let cross_slot = "-CROSSSLOT Keys in request don't hash to the same slot\r\n";
        let moved = "-MOVED 12182 10.0.0.9:7009\r\n";
        subscriber.assert_reply("SSUBSCRIBE bar foo", cross_slot).await;
        subscriber.assert_reply("SSUBSCRIBE foo", moved).await;
        let confirmed =
            [resp_array(&["ssubscribe", "bar", ":1"]), resp_array(&["ssubscribe", "{bar}1", ":2"])];
        subscriber.assert_reply("SSUBSCRIBE bar {bar}1", &confirmed.concat()).await;
        publisher.assert_reply("SPUBLISH foo 1", moved).await;
        publisher.assert_reply("SPUBLISH bar 1", ":1\r\n").await;
        publisher.assert_reply("PUBLISH bar 2", ":0\r\n").await;
        publisher.assert_reply("SPUBLISH {bar}1 3", ":1\r\n").await;
        let messages =
            [resp_array(&["smessage", "bar", "1"]), resp_array(&["smessage", "{bar}1", "3"])];
        subscriber.expect(&messages.concat()).await;
        // Regular channels are not routed by slot.
        publisher.assert_reply("PUBLISH foo 1", ":0\r\n").await;
        server.gateway.set_routes(Rc::new(SplitRoutes { slot: 5000, has_leader: true }));
        let confirmations = [
            resp_array(&["sunsubscribe", "bar", ":1"]),
            resp_array(&["sunsubscribe", "{bar}1", ":0"]),
        ];
        subscriber.expect(&confirmations.concat()).await;
        subscriber.assert_reply("PING", "+PONG\r\n").await;
    });
}

#[test]
fn own_shard_message_follows_spublish_reply() {
    with_node(&[], async |server| {
        let mut client = Client::connect(&server).await;
        client.send(b"HELLO 3\r\nECHO ready\r\n").await;
        while client.read_line().await != "ready" {}
        client.assert_reply("SSUBSCRIBE a", &resp_push(&["ssubscribe", "a", ":1"])).await;
        let reply_and_message = [":1\r\n".to_owned(), resp_push(&["smessage", "a", "x"])].concat();
        client.assert_reply("SPUBLISH a x", &reply_and_message).await;
    });
}
