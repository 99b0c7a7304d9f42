//! Connection storms, slow clients and client memory limits.

use std::rc::Rc;

use crate::support::{Client, with_node};

/// Returns an incomplete `SET` request with `bytes` bytes of its value.
fn incomplete_request(bytes: usize) -> Vec<u8> {
    let mut request = b"*3\r\n$3\r\nSET\r\n$1\r\na\r\n$9000000\r\n".to_vec();
    request.resize(request.len() + bytes, b'x');
    request
}

#[test]
fn reconnect_storm_is_served() {
    with_node(&[], async |server| {
        for _ in 0..2 {
            let connecting: Vec<_> = (0..400)
                .map(|_| {
                    let server = Rc::clone(&server);
                    tokio::task::spawn_local(async move {
                        let mut client = Client::connect(&server).await;
                        client.assert_reply("PING", "+PONG\r\n").await;
                        client
                    })
                })
                .collect();
            let mut served = Vec::new();
            for client in connecting {
                served.push(client.await.expect("the client task does not panic"));
            }
            // Disconnect all clients at once.
            drop(served);
        }
    });
}

#[test]
fn incomplete_requests_do_not_block_other_clients() {
    with_node(&[], async |server| {
        let mut slow = Vec::new();
        for request in [&b""[..], b"*", b"*2\r\n$3\r\nGET\r\n$5\r\nab", b"PIN"] {
            let mut client = Client::connect(&server).await;
            client.send(request).await;
            slow.push(client);
        }
        let mut other = Client::connect(&server).await;
        other.assert_reply("SET a 1", "+OK\r\n").await;
        slow[3].assert_reply("G", "+PONG\r\n").await;
    });
}

#[test]
fn maxmemory_clients_evicts_largest_client() {
    with_node(&["--maxmemory-clients", "1mb"], async |server| {
        let mut small_client = Client::connect(&server).await;
        small_client.assert_reply("PING", "+PONG\r\n").await;
        let mut large_client = Client::connect(&server).await;
        large_client.try_send(&incomplete_request(2 << 20)).await;
        assert_eq!(large_client.read_to_end().await, "");
        small_client.assert_reply("PING", "+PONG\r\n").await;
        assert_eq!(server.gateway.stats.evicted_clients.get(), 1);

        // CLIENT NO-EVICT exempts a client from the limit.
        small_client.assert_reply("CLIENT NO-EVICT on", "+OK\r\n").await;
        small_client.assert_reply(&format!("SET a {}", "x".repeat(40_000)), "+OK\r\n").await;
        let value = "x".repeat(2 << 20);
        small_client
            .send(
                format!("*3\r\n$3\r\nSET\r\n$1\r\na\r\n${}\r\n{value}\r\n", value.len()).as_bytes(),
            )
            .await;
        small_client.expect("+OK\r\n").await;
        assert_eq!(server.gateway.stats.evicted_clients.get(), 1);
    });
}

#[test]
fn lowering_maxmemory_clients_evicts_immediately() {
    with_node(&[], async |server| {
        let mut large_client = Client::connect(&server).await;
        large_client.send(&incomplete_request(1 << 20)).await;
        let mut small_client = Client::connect(&server).await;
        while server.gateway.clients.list()[0].input_bytes() < 1 << 20 {
            small_client.assert_reply("PING", "+PONG\r\n").await;
        }
        small_client.assert_reply("CONFIG SET maxmemory-clients 500kb", "+OK\r\n").await;
        assert_eq!(large_client.read_to_end().await, "");
        small_client
            .assert_reply(
                "CONFIG GET maxmemory-clients",
                "*2\r\n$17\r\nmaxmemory-clients\r\n$6\r\n512000\r\n",
            )
            .await;
    });
}

#[test]
fn oversized_pipeline_output_closes_connection() {
    let limits =
        [["--maxmemory-clients", "20mb"], ["--client-output-buffer-limit", "normal 20mb 0 0"]];
    for limit in limits {
        with_node(&limit, async |server| {
            let mut client = Client::connect(&server).await;
            client.assert_reply(&format!("SET a {}", "x".repeat(60_000)), "+OK\r\n").await;
            // Reads pipelined after a write are answered in the same batch, unless their replies are
            // known to be large.
            let mut large_client = Client::connect(&server).await;
            large_client
                .send(format!("SET b 1\r\n{}", "SUBSTR a 1 -1\r\n".repeat(4_000)).as_bytes())
                .await;
            assert_eq!(large_client.read_to_end().await, "");
            client.assert_reply("GET b", "$1\r\n1\r\n").await;
            let stats = &server.gateway.stats;
            assert_eq!(
                stats.evicted_clients.get() + stats.output_limit_disconnects.get(),
                1,
                "{limit:?}"
            );
        });
    }
}
