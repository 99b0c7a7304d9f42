//! Client-side caching (`CLIENT TRACKING`): invalidation messages on a single node.

use quoris_commands::Server;

use crate::support::clock::{HOUR_MS, with_node_and_clock};
use crate::support::{Client, with_node};

const OK: &str = "+OK\r\n";

/// Connects a RESP3 client and returns it with its client ID.
async fn connect_resp3(server: &Server) -> (Client, i64) {
    let mut client = Client::connect(server).await;
    client.send(b"HELLO 3\r\nECHO ready\r\nCLIENT ID\r\n").await;
    while client.read_line().await != "ready" {}
    let id = client.read_line().await[1..].parse().expect("the value is a number");
    (client, id)
}

/// Encodes the RESP3 push message that invalidates `keys`.
fn invalidation(keys: &[&str]) -> String {
    let elements: String = keys.iter().map(|key| format!("${}\r\n{key}\r\n", key.len())).collect();
    format!(">2\r\n$10\r\ninvalidate\r\n*{}\r\n{elements}", keys.len())
}

const INVALIDATE_ALL: &str = ">2\r\n$10\r\ninvalidate\r\n_\r\n";

#[test]
fn read_key_is_invalidated_once() {
    with_node(&[], async |server| {
        let (mut reader, _) = connect_resp3(&server).await;
        let mut writer = Client::connect(&server).await;
        writer.assert_reply("MSET a 1 b 2 c 3", OK).await;
        reader.assert_reply("GET c", "$1\r\n3\r\n").await;
        reader.assert_reply("CLIENT TRACKING ON", OK).await;
        reader.assert_reply("MGET a b nothing", "*3\r\n$1\r\n1\r\n$1\r\n2\r\n_\r\n").await;
        for line in ["SET c 4", "SET a 2", "SET a 3", "SET nothing 1"] {
            writer.assert_reply(line, OK).await;
        }
        reader.expect(&[invalidation(&["a"]), invalidation(&["nothing"])].concat()).await;
        writer.assert_reply("DEL b", ":1\r\n").await;
        reader.expect(&invalidation(&["b"])).await;
        // The invalidation for the client's own write follows the reply.
        reader.assert_reply("GET a", "$1\r\n3\r\n").await;
        reader.assert_reply("SET a 4", &format!("+OK\r\n{}", invalidation(&["a"]))).await;
        // A read pipelined after a write is also tracked.
        reader.send(b"SET x 1\r\nGET a\r\n").await;
        reader.expect("+OK\r\n$1\r\n4\r\n").await;
        writer.assert_reply("APPEND a 5", ":2\r\n").await;
        reader.expect(&invalidation(&["a"])).await;
        reader.assert_reply("GET a", "$2\r\n45\r\n").await;
        writer.assert_reply("FLUSHALL", OK).await;
        reader.expect(INVALIDATE_ALL).await;
        reader.assert_reply("GET a", "_\r\n").await;
        reader.assert_reply("CLIENT TRACKING OFF", OK).await;
        writer.assert_reply("SET a 5", OK).await;
        reader.assert_reply("PING", "+PONG\r\n").await;
    });
}

#[test]
fn script_reads_are_tracked_but_writes_are_not() {
    with_node(&[], async |server| {
        let (mut reader, _) = connect_resp3(&server).await;
        let mut writer = Client::connect(&server).await;
        writer.assert_reply("MSET a 1 b 2", OK).await;
        reader.assert_reply("CLIENT TRACKING ON", OK).await;
        let copy_script = "redis.call('SET', KEYS[2], redis.call('GET', KEYS[1]))";
        reader.assert_reply(&format!("EVAL \"{copy_script}\" 2 a b"), "_\r\n").await;
        for line in ["SET b 3", "SET a 2", "SET a 3"] {
            writer.assert_reply(line, OK).await;
        }
        reader.expect(&invalidation(&["a"])).await;
        // Reads by another client's script are not tracked for this client.
        writer.assert_reply("EVAL \"return redis.call('GET', KEYS[1])\" 1 b", "$1\r\n3\r\n").await;
        reader.assert_reply("SET c 1", OK).await;
        writer.assert_reply("SET b 4", OK).await;
        // In OPTIN mode, CLIENT CACHING YES applies to one command.
        reader.assert_reply("CLIENT TRACKING OFF", OK).await;
        reader.assert_reply("CLIENT TRACKING ON OPTIN", OK).await;
        let get_script = |key| format!("EVAL \"return redis.call('GET', KEYS[1])\" 1 {key}");
        reader.assert_reply("CLIENT CACHING YES", OK).await;
        reader.assert_reply(&get_script("a"), "$1\r\n3\r\n").await;
        reader.assert_reply(&get_script("b"), "$1\r\n4\r\n").await;
        for line in ["SET b 5", "SET a 4"] {
            writer.assert_reply(line, OK).await;
        }
        reader.expect(&invalidation(&["a"])).await;
        reader.assert_reply("PING", "+PONG\r\n").await;
    });
}

#[test]
fn read_only_scripts_track_keys_actually_read() {
    with_node(&[], async |server| {
        let (mut reader, _) = connect_resp3(&server).await;
        let mut writer = Client::connect(&server).await;
        writer.assert_reply("MSET a 1 b 2 c 3", OK).await;
        reader.assert_reply("CLIENT TRACKING ON", OK).await;
        let get = "return redis.call('GET', ARGV[1])";
        // The script declares key b but reads key a.
        let calls = [
            format!("EVAL_RO \"{get}\" 1 b a"),
            format!("EVAL \"#!lua flags=no-writes\\n{get}\" 1 b a"),
        ];
        for call in &calls {
            reader.assert_reply(call, "$1\r\n1\r\n").await;
            writer.assert_reply("SET b 2", OK).await;
            writer.assert_reply("SET a 1", OK).await;
            reader.expect(&invalidation(&["a"])).await;
        }
        for (write, replies) in [("", "*1\r\n$1\r\n1\r\n"), ("SET c 4", "*2\r\n+OK\r\n$1\r\n1\r\n")]
        {
            reader.assert_reply("MULTI", OK).await;
            if !write.is_empty() {
                reader.assert_reply(write, "+QUEUED\r\n").await;
            }
            reader.assert_reply(&calls[0], "+QUEUED\r\n").await;
            reader.assert_reply("EXEC", replies).await;
            writer.assert_reply("SET b 2", OK).await;
            writer.assert_reply("SET a 1", OK).await;
            reader.expect(&invalidation(&["a"])).await;
        }
        reader.assert_reply("PING", "+PONG\r\n").await;
    });
}

#[test]
fn expired_key_is_invalidated() {
    with_node_and_clock(&[], async |server, clock| {
        let (mut reader, _) = connect_resp3(&server).await;
        let mut writer = Client::connect(&server).await;
        reader.assert_reply("CLIENT TRACKING ON NOLOOP", OK).await;
        writer.assert_reply("SET a 1 EX 1000", OK).await;
        reader.assert_reply("GET a", "$1\r\n1\r\n").await;
        clock.set_offset(&server, HOUR_MS).await;
        reader.expect(&invalidation(&["a"])).await;
    });
}

#[test]
fn noloop_skips_own_writes() {
    with_node(&[], async |server| {
        let (mut reader, _) = connect_resp3(&server).await;
        let (mut other, _) = connect_resp3(&server).await;
        for client in [&mut reader, &mut other] {
            client.assert_reply("CLIENT TRACKING ON NOLOOP", OK).await;
            client.assert_reply("GET a", "_\r\n").await;
        }
        reader.assert_reply("SET a 1", OK).await;
        reader.assert_reply("PING", "+PONG\r\n").await;
        other.expect(&invalidation(&["a"])).await;
        // As in Redis, the write removed the key from the tracking table for all clients.
        other.assert_reply("SET a 2", OK).await;
        reader.assert_reply("PING", "+PONG\r\n").await;
    });
}

#[test]
fn optin_and_optout_apply_per_command() {
    with_node(&[], async |server| {
        let (mut reader, _) = connect_resp3(&server).await;
        let mut writer = Client::connect(&server).await;
        reader.assert_reply("CLIENT TRACKING ON OPTIN", OK).await;
        reader.assert_reply("GET a", "_\r\n").await;
        reader.assert_reply("CLIENT CACHING YES", OK).await;
        reader.assert_reply("GET b", "_\r\n").await;
        reader.assert_reply("GET c", "_\r\n").await;
        reader.assert_reply("CLIENT CACHING YES", OK).await;
        reader.assert_reply("PING", "+PONG\r\n").await;
        reader.assert_reply("GET d", "_\r\n").await;
        reader.send(b"CLIENT CACHING YES\r\nMULTI\r\nGET e\r\nGET f\r\nEXEC\r\nGET g\r\n").await;
        reader.expect("+OK\r\n+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n_\r\n_\r\n_\r\n").await;
        let optout_error =
            "-ERR CLIENT CACHING NO is only valid when tracking is enabled in OPTOUT mode.\r\n";
        reader.assert_reply("CLIENT CACHING NO", optout_error).await;
        writer.assert_reply("MSET a 1 b 1 c 1 d 1 e 1 f 1 g 1", OK).await;
        reader
            .expect(&[invalidation(&["b"]), invalidation(&["e"]), invalidation(&["f"])].concat())
            .await;
        reader.assert_reply("CLIENT TRACKING OFF", OK).await;
        reader.assert_reply("CLIENT TRACKING ON OPTOUT", OK).await;
        reader.assert_reply("GET a", "$1\r\n1\r\n").await;
        reader.assert_reply("CLIENT CACHING NO", OK).await;
        reader.assert_reply("GET b", "$1\r\n1\r\n").await;
        reader.assert_reply("GET c", "$1\r\n1\r\n").await;
        writer.assert_reply("MSET a 2 b 2 c 2", OK).await;
        reader.expect(&[invalidation(&["a"]), invalidation(&["c"])].concat()).await;
    });
}

#[test]
fn bcast_invalidates_by_prefix() {
    with_node(&[], async |server| {
        let (mut all_keys, _) = connect_resp3(&server).await;
        let (mut prefixed, _) = connect_resp3(&server).await;
        let mut writer = Client::connect(&server).await;
        all_keys.assert_reply("CLIENT TRACKING ON BCAST NOLOOP", OK).await;
        prefixed.assert_reply("CLIENT TRACKING ON BCAST PREFIX user: PREFIX item:", OK).await;
        writer.assert_reply("MSET user:1 a item:1 b other c", OK).await;
        all_keys.expect(&invalidation(&["item:1", "other", "user:1"])).await;
        prefixed.expect(&[invalidation(&["item:1"]), invalidation(&["user:1"])].concat()).await;
        all_keys.assert_reply("SET user:2 a", OK).await;
        prefixed.expect(&invalidation(&["user:2"])).await;
        all_keys.assert_reply("PING", "+PONG\r\n").await;
        writer.assert_reply("FLUSHDB", OK).await;
        all_keys.expect(INVALIDATE_ALL).await;
        prefixed.expect(INVALIDATE_ALL).await;
        let mut other = Client::connect(&server).await;
        other.send(b"INFO stats\r\nINFO clients\r\n").await;
        let info = other.read_bulk().await + &other.read_bulk().await;
        for field in ["tracking_clients:2", "tracking_total_prefixes:3", "tracking_total_keys:0"] {
            assert!(info.contains(&format!("{field}\r\n")), "{info}");
        }
    });
}

#[test]
fn redirect_sends_invalidations_to_other_client() {
    with_node(&[], async |server| {
        let mut listener = Client::connect(&server).await;
        listener.send(b"CLIENT ID\r\nSUBSCRIBE __redis__:invalidate\r\n").await;
        let listener_id = listener.read_line().await[1..].to_owned();
        listener.expect("*3\r\n$9\r\nsubscribe\r\n$20\r\n__redis__:invalidate\r\n:1\r\n").await;
        let mut reader = Client::connect(&server).await;
        let mut writer = Client::connect(&server).await;
        reader.assert_reply(&format!("CLIENT TRACKING ON REDIRECT {listener_id}"), OK).await;
        reader.assert_reply("CLIENT GETREDIR", &format!(":{listener_id}\r\n")).await;
        reader.assert_reply("GET a", "$-1\r\n").await;
        writer.assert_reply("SET a 1", OK).await;
        let message = "*3\r\n$7\r\nmessage\r\n$20\r\n__redis__:invalidate\r\n";
        listener.expect(&format!("{message}*1\r\n$1\r\na\r\n")).await;
        writer.assert_reply("FLUSHALL", OK).await;
        listener.expect(&format!("{message}$-1\r\n")).await;
        reader.send(b"CLIENT INFO\r\n").await;
        let info = reader.read_bulk().await;
        assert!(info.contains(&format!(" redir={listener_id} ")) && info.contains(" flags=t "));
        // A RESP3 client is notified when its redirect target is gone.
        let (mut resp3_client, _) = connect_resp3(&server).await;
        resp3_client
            .assert_reply(&format!("CLIENT TRACKING ON BCAST REDIRECT {listener_id}"), OK)
            .await;
        listener.assert_reply("QUIT", OK).await;
        listener.read_to_end().await;
        writer.assert_reply("SET a 1", OK).await;
        let broken = format!(">2\r\n$21\r\ntracking-redir-broken\r\n:{listener_id}\r\n");
        resp3_client.expect(&broken).await;
        let flags = "~3\r\n$2\r\non\r\n$5\r\nbcast\r\n$15\r\nbroken_redirect\r\n";
        let info = format!(
            "%3\r\n$5\r\nflags\r\n{flags}$8\r\nredirect\r\n:{listener_id}\r\n$8\r\nprefixes\r\n*1\r\n$0\r\n\r\n"
        );
        resp3_client.assert_reply("CLIENT TRACKINGINFO", &info).await;
        resp3_client.assert_reply("RESET", "+RESET\r\n").await;
        resp3_client.assert_reply("CLIENT GETREDIR", ":-1\r\n").await;
    });
}

#[test]
fn full_tracking_table_invalidates_keys() {
    with_node(&["--tracking-table-max-keys", "2"], async |server| {
        let (mut reader, _) = connect_resp3(&server).await;
        reader.assert_reply("CLIENT TRACKING ON", OK).await;
        for key in ["a", "b"] {
            reader.assert_reply(&format!("GET {key}"), "_\r\n").await;
        }
        reader.assert_reply("GET c", &format!("_\r\n{}", invalidation(&["a"]))).await;
        reader.assert_reply("GET d", &format!("_\r\n{}", invalidation(&["b"]))).await;
    });
}

#[test]
fn invalid_options_match_redis_errors() {
    with_node(&[], async |server| {
        let mut client = Client::connect(&server).await;
        let overlap = "Prefixes for a single client must not overlap.";
        let table = [
            ("CLIENT TRACKING maybe", "ERR syntax error"),
            ("CLIENT TRACKING ON foo", "ERR syntax error"),
            ("CLIENT TRACKING ON REDIRECT", "ERR syntax error"),
            ("CLIENT TRACKING ON REDIRECT x", "ERR value is not an integer or out of range"),
            (
                "CLIENT TRACKING ON REDIRECT 9999",
                "ERR The client ID you want redirect to does not exist",
            ),
            ("CLIENT TRACKING ON PREFIX a", "ERR PREFIX option requires BCAST mode to be enabled"),
            (
                "CLIENT TRACKING ON BCAST OPTIN",
                "ERR OPTIN and OPTOUT are not compatible with BCAST",
            ),
            (
                "CLIENT TRACKING ON OPTIN OPTOUT",
                "ERR You can't specify both OPTIN mode and OPTOUT mode",
            ),
            (
                "CLIENT TRACKING ON BCAST PREFIX ab PREFIX abc",
                &format!("ERR Prefix 'ab' overlaps with another provided prefix 'abc'. {overlap}"),
            ),
            (
                "CLIENT CACHING YES",
                "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or OPTOUT mode enabled",
            ),
        ];
        for (line, expected) in table {
            client.assert_reply(line, &format!("-{expected}\r\n")).await;
        }
        client.assert_reply("CLIENT TRACKING ON BCAST PREFIX a", OK).await;
        let existing =
            format!("-ERR Prefix 'ab' overlaps with an existing prefix 'a'. {overlap}\r\n");
        client.assert_reply("CLIENT TRACKING ON BCAST PREFIX ab", &existing).await;
        client.assert_reply("CLIENT TRACKING ON BCAST PREFIX b", OK).await;
        let switched = "-ERR You can't switch BCAST mode on/off before disabling tracking for this client, and then re-enabling it with a different mode.\r\n";
        client.assert_reply("CLIENT TRACKING ON", switched).await;
        client.assert_reply("CLIENT TRACKING OFF", OK).await;
        client.assert_reply("CLIENT TRACKING ON OPTIN", OK).await;
        let switched = "-ERR You can't switch OPTIN/OPTOUT mode before disabling tracking for this client, and then re-enabling it with a different mode.\r\n";
        client.assert_reply("CLIENT TRACKING ON OPTOUT", switched).await;
    });
}

#[test]
fn read_after_write_in_transaction_is_not_invalidated() {
    with_node(&[], async |server| {
        let (mut reader, _) = connect_resp3(&server).await;
        let mut writer = Client::connect(&server).await;
        reader.assert_reply("CLIENT TRACKING ON", OK).await;
        reader.send(b"MULTI\r\nSET y 1\r\nGET y\r\nEXEC\r\n").await;
        reader.expect("+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n+OK\r\n$1\r\n1\r\n").await;
        reader.assert_reply("PING", "+PONG\r\n").await;
        writer.assert_reply("SET y 2", OK).await;
        reader.expect(&invalidation(&["y"])).await;
        // A write after the read does invalidate it.
        reader.send(b"MULTI\r\nGET y\r\nSET y 3\r\nEXEC\r\n").await;
        reader.expect("+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n$1\r\n2\r\n+OK\r\n").await;
        reader.expect(&invalidation(&["y"])).await;
    });
}

#[test]
fn lazy_expiry_sends_invalidation() {
    with_node_and_clock(&["--enable-debug-command", "yes"], async |server, clock| {
        let (mut reader, _) = connect_resp3(&server).await;
        let mut other = Client::connect(&server).await;
        other.assert_reply("DEBUG SET-ACTIVE-EXPIRE 0", OK).await;
        reader.assert_reply("CLIENT TRACKING ON", OK).await;
        other.assert_reply("SET key 1 EX 1000", OK).await;
        reader.assert_reply("GET key", "$1\r\n1\r\n").await;
        clock.set_offset(&server, HOUR_MS).await;
        other.assert_reply("GET key", "$-1\r\n").await;
        reader.expect(&invalidation(&["key"])).await;
    });
}

#[test]
fn shrinking_tracking_table_evicts_immediately() {
    with_node(&[], async |server| {
        let (mut reader, _) = connect_resp3(&server).await;
        let mut operator = Client::connect(&server).await;
        reader.assert_reply("CLIENT TRACKING ON", OK).await;
        reader.assert_reply("MGET a b", "*2\r\n_\r\n_\r\n").await;
        operator.assert_reply("CONFIG SET tracking-table-max-keys 1", OK).await;
        // Either key may be evicted.
        assert_eq!(reader.read_line().await, ">2");
        operator.send(b"INFO stats\r\n").await;
        let info = operator.read_bulk().await;
        assert!(info.contains("\r\ntracking_total_keys:1\r\n"), "{info}");
    });
}
