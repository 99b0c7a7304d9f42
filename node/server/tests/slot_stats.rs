//! `CLUSTER SLOT-STATS`: per-slot accounting, and error replies as in redis-server 8.2.

use crate::support::{Client, with_node};

async fn read_integer(client: &mut Client) -> i64 {
    client
        .read_line()
        .await
        .trim_matches([':', '\r', '\n'])
        .parse()
        .expect("the reply is an integer")
}

/// Formats the statistics of one slot. Nondeterministic values are reduced to whether they are
/// nonzero.
async fn slot_stats(client: &mut Client, slot: u16) -> String {
    client.send(format!("CLUSTER SLOT-STATS SLOTSRANGE {slot} {slot}\r\n").as_bytes()).await;
    client.expect(&format!("*1\r\n*2\r\n:{slot}\r\n*10\r\n")).await;
    let mut fields = Vec::new();
    for is_nondeterministic in [false, true, false, false, true] {
        let name = client.read_bulk().await;
        let number = read_integer(client).await;
        let number =
            if is_nondeterministic { (number > 0).to_string() } else { number.to_string() };
        fields.push(format!("{name} {number}"));
    }
    fields.join(" ")
}

#[test]
fn usage_is_attributed_to_key_slot() {
    with_node(&["--cluster-slot-stats-enabled", "yes"], async |server| {
        let mut client = Client::connect(&server).await;
        // `foo` is in 12182, `bar` in 5061.
        client.assert_reply("SET foo 12345", "+OK\r\n").await;
        client.assert_reply("GET foo", "$5\r\n12345\r\n").await;
        client.assert_reply("GET bar", "$-1\r\n").await;
        let (sent, received) =
            ("SET foo 12345\r\nGET foo\r\n".len(), "+OK\r\n$5\r\n12345\r\n".len());
        assert_eq!(
            slot_stats(&mut client, 12182).await,
            format!(
                "key-count 1 cpu-usec true network-bytes-in {sent} network-bytes-out {received} \
                 memory-bytes true"
            )
        );
        let by_bytes = "CLUSTER SLOT-STATS ORDERBY network-bytes-in LIMIT 2";
        client.send(format!("{by_bytes}\r\n").as_bytes()).await;
        client.expect("*2\r\n*2\r\n:12182\r\n*10\r\n").await;
        for _ in 0..5 {
            client.read_bulk().await;
            read_integer(&mut client).await;
        }
        client.expect("*2\r\n:5061\r\n*10\r\n").await;
        for _ in 0..5 {
            client.read_bulk().await;
            read_integer(&mut client).await;
        }
        client.assert_reply("CONFIG RESETSTAT", "+OK\r\n").await;
        let after = slot_stats(&mut client, 12182).await;
        assert_eq!(
            after,
            "key-count 1 cpu-usec false network-bytes-in 0 network-bytes-out 0 memory-bytes true"
        );
    });
}

#[test]
fn only_key_count_is_reported_by_default() {
    with_node(&[], async |server| {
        let mut client = Client::connect(&server).await;
        client.assert_reply("SET foo 1", "+OK\r\n").await;
        let reply = "*1\r\n*2\r\n:12182\r\n*2\r\n$9\r\nkey-count\r\n:1\r\n";
        client.assert_reply("CLUSTER SLOT-STATS slotsrange 12182 12182", reply).await;
        client.assert_reply("CLUSTER SLOT-STATS ORDERBY key-count LIMIT 1", reply).await;
        for (request, expected) in [
            ("", "wrong number of arguments for 'cluster|slot-stats' command"),
            ("SLOTSRANGE 0 20000", "Invalid or out of range slot"),
            ("SLOTSRANGE -1 2", "Invalid or out of range slot"),
            ("SLOTSRANGE 5 2", "Start slot number 5 is greater than end slot number 2"),
            (
                "SLOTSRANGE 1",
                "unknown subcommand or wrong number of arguments for 'SLOT-STATS'. Try CLUSTER HELP.",
            ),
            ("ORDERBY cpu-usec", "Unrecognized sort metric for ORDERBY."),
            ("ORDERBY key-count ASC DESC", "Multiple filters of the same type are disallowed."),
            (
                "ORDERBY key-count LIMIT 0",
                "Limit has to lie in between 1 and 16384 (maximum number of slots).",
            ),
            ("ORDERBY key-count FOO", "syntax error"),
        ] {
            client
                .assert_reply(
                    &format!("CLUSTER SLOT-STATS {request}"),
                    &format!("-ERR {expected}\r\n"),
                )
                .await;
        }
    });
}
