//! The console keeps a connection, and prints what redis-cli prints.

use quoris_tests::client::query_text;
use quoris_tests::node::Node;
use quoris_tests::{http, wait};
use serde_json::{Value, json};

use super::api::{login, start_node};

struct Console {
    admin_port: u16,
    session: String,
}

impl Console {
    fn open(admin_port: u16) -> Self {
        Self { admin_port, session: login(admin_port, &json!({})) }
    }

    fn post(&self, request: &Value) -> Value {
        let (status, response) = http::post_api(self.admin_port, "console", &self.session, request);
        assert_eq!(status, 200, "{response}");
        response
    }

    /// Checks the text that each line prints.
    #[track_caller]
    fn expect(&self, script: &[(&str, &str)]) {
        for (line, text) in script {
            assert_eq!(self.post(&json!({"line": line}))["outcome"]["text"], *text, "{line}");
        }
    }
}

fn disconnect_consoles(node: &Node) {
    assert_ne!(query_text(node.address(), "CLIENT KILL TYPE normal"), "0");
    wait::until("the connection is closed", || {
        (!query_text(node.address(), "CLIENT LIST").contains("quoris-console")).then_some(())
    });
}

#[test]
fn lines_are_split_and_printed_as_by_redis_cli() {
    let (node, admin_port) = start_node();
    Console::open(admin_port).expect(&[
        (r#"SET e "caf\xc3\xa9""#, "OK"),
        ("GET e", r#""caf\xc3\xa9""#),
        (r#"SET e "open"#, "Invalid argument(s)"),
        (r#"SET e "a"b"#, "Invalid argument(s)"),
        ("MGET missing 'e'", "1) (nil)\n2) \"caf\\xc3\\xa9\""),
        ("INCR e", "(error) ERR value is not an integer or out of range"),
        ("KEYS none", "(empty array)"),
        ("EVAL 'return {1, {2, {}}}' 0", "1) (integer) 1\n2) 1) (integer) 2\n   2) (empty array)"),
    ]);
    assert_eq!(query_text(node.address(), "GET e"), "café");
}

#[test]
fn lost_connection_keeps_the_database_and_ends_the_transaction() {
    let (node, admin_port) = start_node();
    let console = Console::open(admin_port);
    console.expect(&[
        ("MULTI", "OK"),
        ("SELECT 2", "QUEUED"),
        ("SET key 1", "QUEUED"),
        ("EXEC", "1) OK\n2) OK"),
        ("SELECT 99", "(error) ERR DB index is out of range"),
    ]);
    disconnect_consoles(&node);
    console.expect(&[("GET key", r#""1""#)]);

    let lost = "(error) the connection has closed, which ends MULTI and WATCH; this line was not \
                executed";
    for line in ["MULTI", "WATCH key"] {
        console.expect(&[(line, "OK")]);
        disconnect_consoles(&node);
        console.expect(&[("DEL key", lost), ("GET key", r#""1""#)]);
    }
}

#[test]
fn destructive_commands_need_a_confirmation() {
    let (node, admin_port) = start_node();
    let console = Console::open(admin_port);
    console.expect(&[("SET key 1", "OK"), ("FT.CREATE index SCHEMA name TEXT", "OK")]);
    for line in ["flushall", r#""\x46LUSHDB" ASYNC"#, "FT.DROPINDEX index DD"] {
        assert_eq!(
            console.post(&json!({"line": line}))["outcome"]["kind"],
            "unconfirmed",
            "{line}"
        );
    }
    assert_eq!(query_text(node.address(), "DBSIZE"), "1");
    console.post(&json!({"line": "FLUSHALL", "is_confirmed": true}));
    assert_eq!(query_text(node.address(), "DBSIZE"), "0");
}

#[test]
fn logging_out_closes_the_connection() {
    let (node, admin_port) = start_node();
    let console = Console::open(admin_port);
    console.expect(&[("MULTI", "OK"), ("SET key 1", "QUEUED")]);
    assert!(query_text(node.address(), "CLIENT LIST").contains("quoris-console"));
    http::post_api(admin_port, "logout", &console.session, &json!({}));
    wait::until("the connection is closed", || {
        (!query_text(node.address(), "CLIENT LIST").contains("quoris-console")).then_some(())
    });
    Console::open(admin_port).expect(&[("EXEC", "(error) ERR EXEC without MULTI")]);
}
