//! `HOTKEYS`: tracking results, and error replies as in redis-server 8.8.

use crate::support::{Client, with_node};

#[test]
fn reports_keys_by_network_bytes() {
    with_node(&[], async |server| {
        let mut client = Client::connect(&server).await;
        client.assert_reply("SET before 1", "+OK\r\n").await;
        client.assert_reply("HOTKEYS GET", "$-1\r\n").await;
        client.assert_reply("HOTKEYS START METRICS 1 NET COUNT 2", "+OK\r\n").await;
        client
            .assert_reply(
                "HOTKEYS RESET",
                "-ERR hotkey tracking session in progress, stop tracking first\r\n",
            )
            .await;
        client.assert_reply("SET foo 12345", "+OK\r\n").await;
        client.assert_reply("MGET foo bar", "*2\r\n$5\r\n12345\r\n$-1\r\n").await;
        client.assert_reply("GET c", "$-1\r\n").await;
        client.assert_reply("HOTKEYS STOP", "+OK\r\n").await;
        client.assert_reply("SET after 1", "+OK\r\n").await;
        client.assert_reply("HOTKEYS STOP", "$-1\r\n").await;
        client.send(b"HOTKEYS GET\r\n").await;
        let set_bytes = "SET foo 12345\r\n+OK\r\n".len();
        let mget_bytes = "MGET foo bar\r\n*2\r\n$5\r\n12345\r\n$-1\r\n".len();
        let get_bytes = "GET c\r\n$-1\r\n".len();
        let total_bytes = set_bytes + mget_bytes + get_bytes;
        let mut reply = String::new();
        while !reply.contains("by-net-bytes\r\n*4\r\n$3\r\nfoo\r\n:") {
            reply += &client.read_line().await;
            reply += "\r\n";
        }
        assert!(reply.contains(&format!("total-net-bytes\r\n:{total_bytes}\r\n")), "{reply}");
        // MGET's request and reply bytes are split evenly between its two keys.
        let mget_share = "MGET foo bar\r\n".len() / 2 + "*2\r\n$5\r\n12345\r\n$-1\r\n".len() / 2;
        assert!(reply.ends_with(&format!(":{}\r\n", set_bytes + mget_share)), "{reply}");
        client.expect(&format!("$3\r\nbar\r\n:{mget_share}\r\n")).await;
        client.assert_reply("HOTKEYS RESET", "+OK\r\n").await;
        client.assert_reply("HOTKEYS GET", "$-1\r\n").await;
    });
}

#[test]
fn invalid_arguments_match_redis_errors() {
    with_node(&[], async |server| {
        let mut client = Client::connect(&server).await;
        for (request, expected) in [
            ("", "METRICS parameter is required"),
            ("COUNT 5 METRICS 1 CPU", "METRICS parameter is required"),
            ("METRICS 3 CPU NET", "METRICS count must be > 0 and <= 2"),
            ("METRICS 2 CPU CPU", "METRICS CPU defined more than once!"),
            ("METRICS 1 FOO", "METRICS no valid metrics passed. Supported: CPU|NET"),
            ("METRICS 2 CPU", "METRICS count does not match number of metric types provided"),
            ("METRICS 1 CPU NET", "syntax error"),
            ("METRICS 1 CPU COUNT 65", "COUNT must be between 1 and 64"),
            ("METRICS 1 CPU DURATION 0", "DURATION must be between 1 and 1000000"),
            ("METRICS 1 CPU SAMPLE 0", "SAMPLE ratio must be positive"),
            ("METRICS 1 CPU SLOTS 0", "SLOTS count must be between 1 and 16384"),
            ("METRICS 1 CPU SLOTS 2 1", "not enough slot numbers provided"),
            ("METRICS 1 CPU SLOTS 2 1 1", "duplicate slot number"),
            ("METRICS 1 CPU SLOTS 1 16384", "Invalid or out of range slot"),
            ("METRICS 1 CPU SLOTS 1 1 SLOTS 1 2", "SLOTS parameter already specified"),
        ] {
            client
                .assert_reply(&format!("HOTKEYS START {request}"), &format!("-ERR {expected}\r\n"))
                .await;
        }
    });
}
