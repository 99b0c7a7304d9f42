//! Access control of the dashboard API: a session has exactly its user's permissions, and requests
//! without one are rejected.

use std::net::TcpListener;

use quoris_tests::client::{RespConnection, query, query_text};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::ports::free_port;
use quoris_tests::subprocess::cli;
use quoris_tests::{http, wait};
use serde_json::{Value, json};

/// Starts a node and returns it with its admin port.
pub(super) fn start_node() -> (Node, u16) {
    let admin_port = free_port();
    (Node::start(&["--admin-port", &admin_port.to_string()]), admin_port)
}

/// Logs in and returns the session header line.
pub(super) fn login(admin_port: u16, credentials: &Value) -> String {
    let (status, response) = http::post_api(admin_port, "login", "", credentials);
    assert_eq!(status, 200, "{response}");
    format!("Quoris-Session: {}\r\n", response["session"].as_str().expect("there is a session"))
}

fn run_commands(admin_port: u16, session: &str, request: &Value) -> Value {
    let (status, response) = http::post_api(admin_port, "run", session, request);
    assert_eq!(status, 200, "{response}");
    response
}

#[test]
fn commands_run_as_logged_in_user() {
    let (node, admin_port) = start_node();
    for line in ["ACL SETUSER ann on >secret ~* +get +ping", "CONFIG SET requirepass word"] {
        assert_eq!(query_text(node.address(), line), "OK");
    }
    for credentials in
        [json!({}), json!({"user": "ann", "password": "word"}), json!({"password": ""})]
    {
        let (status, response) = http::post_api(admin_port, "login", "", &credentials);
        assert_eq!((status, response.get("session")), (401, None), "{credentials}");
    }
    let (status, _) = http::post_api(admin_port, "run", "", &json!({"commands": [["PING"]]}));
    assert_eq!(status, 401, "without a session");

    let session = login(admin_port, &json!({"user": "ann", "password": "secret"}));
    let commands = json!({"commands": [["PING"], ["SET", "key", "value"], ["GET", "key"]]});
    let response = run_commands(admin_port, &session, &commands);
    let denied = "NOPERM User ann has no permissions to run the 'set' command";
    assert_eq!(response[0]["replies"], json!([{"status": "PONG"}, {"error": denied}, null]));

    // Changing the password invalidates the session.
    let mut admin_conn =
        quoris_tests::client::RespConnection::connect(node.address()).expect("failed to connect");
    admin_conn.call(&["AUTH", "word"]).expect("the server replies");
    admin_conn.call(&["ACL", "SETUSER", "ann", "resetpass", ">other"]).expect("the server replies");
    let (status, _) = http::post_api(admin_port, "run", &session, &commands);
    assert_eq!(status, 401);
    let session = login(admin_port, &json!({"user": "ann", "password": "other"}));
    http::post_api(admin_port, "logout", &session, &json!({}));
    assert_eq!(http::post_api(admin_port, "run", &session, &commands).0, 401);
}

#[test]
fn cross_site_requests_are_rejected() {
    let (node, admin_port) = start_node();
    let no_credentials = json!({});
    let status = |headers: &str, body: &Value| http::post_api(admin_port, "login", headers, body).0;
    for headers in [
        "Origin: http://evil.example\r\n",
        "Sec-Fetch-Site: cross-site\r\n",
        // DNS rebinding against a node without a password.
        "Host: evil.example\r\nOrigin: http://evil.example\r\nSec-Fetch-Site: same-origin\r\n",
    ] {
        assert_eq!(status(headers, &no_credentials), 403, "{headers}");
    }
    let plain_text = "Content-Type: text/plain\r\n";
    let reply = http::request(admin_port, "POST /api/login", plain_text, "{}");
    assert!(reply.starts_with("HTTP/1.1 403"), "{reply}");
    let preflight =
        http::request(admin_port, "OPTIONS /api/login", "Origin: http://evil.example\r\n", "");
    assert!(
        preflight.starts_with("HTTP/1.1 405") && !preflight.contains("access-control"),
        "{preflight}"
    );

    assert_eq!(status("Host: localhost:1\r\nOrigin: http://localhost:1\r\n", &no_credentials), 200);
    // A browser does not send the password on its own, so any host name is accepted with one.
    query(node.address(), "CONFIG SET requirepass word").expect("the server replies");
    assert_eq!(status("Host: node.example\r\n", &json!({"password": "word"})), 200);
}

#[test]
fn api_connects_only_to_cluster_members() {
    let admin_port = free_port();
    let nodes = vec![Node::start(&["--admin-port", &admin_port.to_string()]), Node::start(&[])];
    let cluster = Cluster::bootstrap(2, nodes);
    let session = login(admin_port, &json!({}));
    let query_roles = |nodes: Value| {
        run_commands(admin_port, &session, &json!({"nodes": nodes, "commands": [["ROLE"]]}))
    };
    assert_eq!(query_roles(json!(["*"])).as_array().map(Vec::len), Some(2));

    let outsider = TcpListener::bind("127.0.0.1:0").expect("failed to bind a port");
    let address = outsider.local_addr().expect("the socket is bound").to_string();
    assert_eq!(query_roles(json!([address, "0".repeat(40)])), json!([]));
    outsider.set_nonblocking(true).expect("failed to make the listener non-blocking");
    assert!(outsider.accept().is_err(), "the API connected to a non-member");

    // The API reports the same status as `cluster-cli status --json`.
    let report = wait::until("the API reports a healthy cluster", || {
        let (status, report) = http::post_api(admin_port, "status", &session, &json!({}));
        (status == 200 && report["state"] == "ok").then_some(report)
    });
    let shards = report["shards"].as_array().expect("the report has a list of shards");
    let reported_nodes = shards
        .iter()
        .flat_map(|shard| shard["nodes"].as_array().expect("a shard has a list of nodes"));
    let mut reported: Vec<_> = reported_nodes
        .map(|node| node["address"].as_str().expect("the address is a string"))
        .collect();
    let mut addresses: Vec<_> = cluster.addresses().iter().map(ToString::to_string).collect();
    reported.sort_unstable();
    addresses.sort_unstable();
    assert_eq!(reported, addresses);
}

#[test]
fn connection_state_is_refused() {
    let (node, admin_port) = start_node();
    let session = login(admin_port, &json!({}));
    let run = |db: u16, lines: &str| {
        let commands: Vec<Vec<_>> = lines.split("; ").map(|it| it.split(' ').collect()).collect();
        http::post_api(admin_port, "run", &session, &json!({"db": db, "commands": commands})).0
    };
    assert_eq!(run(0, "SET key value"), 200);
    for line in ["SELECT 1", "multi", "WATCH key", "CLIENT TRACKING on", "MONITOR", "AUTH a b"] {
        assert_eq!(run(0, &format!("DEL key; {line}")), 400, "{line}");
    }
    assert_eq!(run(1, "FLUSHDB"), 200);
    assert_eq!(run(99, "FLUSHDB"), 409);
    assert_eq!(query_text(node.address(), "GET key"), "value");
}

#[test]
fn commands_cover_all_shards_without_a_standalone_port() {
    let (local, admin_port) = start_node();
    let cluster = Cluster::bootstrap(2, vec![local, Node::start(&[])]);
    assert_ne!(cluster.leader_of("a"), cluster.leader_of("b"));
    let commands = json!([
        ["MSET", "a", "1", "b", "2"],
        ["MGET", "a", "b"],
        ["DBSIZE"],
        ["CONFIG", "SET", "slowlog-max-len", "7"]
    ]);
    let session = login(admin_port, &json!({}));
    let response = run_commands(admin_port, &session, &json!({"commands": commands}));
    let ok = json!({"status": "OK"});
    assert_eq!(response[0]["replies"], json!([ok, ["1", "2"], 2, ok]));
    for address in cluster.addresses() {
        wait::until("the node has the setting", || {
            let reply = query(address, "CONFIG GET slowlog-max-len").ok()?;
            (reply.as_slice()?[1].as_str() == Some("7")).then_some(())
        });
    }
}

#[test]
fn status_names_a_missing_permission() {
    let (node, admin_port) = start_node();
    let rules = "on >secret +info +cluster|myid +cluster|shards +cluster|info";
    assert_eq!(query_text(node.address(), &format!("ACL SETUSER ann {rules}")), "OK");
    let session = login(admin_port, &json!({"user": "ann", "password": "secret"}));
    let denied =
        |command| format!("NOPERM User ann has no permissions to run the '{command}' command");
    let response = http::post_api(admin_port, "status", &session, &json!({}));
    assert_eq!(response, (403, json!({"error": denied("cluster|health")})));

    assert_eq!(query_text(node.address(), "ACL SETUSER ann +cluster|health"), "OK");
    let (_, status) = http::post_api(admin_port, "status", &session, &json!({}));
    assert_eq!(status["jobs_error"], denied("cluster|getslotmigrations"), "{status}");
}

#[test]
fn reading_the_configuration_does_not_reveal_the_password() {
    let (node, admin_port) = start_node();
    for line in ["ACL SETUSER ann on >secret +config|get", "CONFIG SET requirepass word"] {
        assert_eq!(query_text(node.address(), line), "OK");
    }
    let request = json!({"commands": [["CONFIG", "GET", "requirepass"]]});
    for (user, password, expected) in
        [("ann", "secret", json!([])), ("default", "word", json!([["requirepass", "word"]]))]
    {
        let session = login(admin_port, &json!({"user": user, "password": password}));
        assert_eq!(run_commands(admin_port, &session, &request)[0]["replies"][0]["map"], expected);
    }
}

#[test]
fn latin1_encoding_preserves_every_byte() {
    let (_node, admin_port) = start_node();
    let session = login(admin_port, &json!({}));
    let data: String = (0..=u8::MAX).map(char::from).collect();
    let commands = json!([["SET", data, data], ["STRLEN", data], ["MGET", data]]);
    let request = json!({"encoding": "latin1", "commands": commands});
    let response = run_commands(admin_port, &session, &request);
    assert_eq!(response[0]["replies"], json!([{"status": "OK"}, 256, [data]]));

    let request = json!({"encoding": "latin1", "commands": [["GET", "\u{100}"]]});
    assert_eq!(http::post_api(admin_port, "run", &session, &request).0, 400);
}

#[test]
fn polling_is_left_out_of_the_statistics() {
    const POLLS: u64 = 50;
    let (local, admin_port) = start_node();
    let cluster = Cluster::bootstrap(2, vec![local, Node::start(&[])]);
    for address in cluster.addresses() {
        assert_eq!(query_text(address, "CONFIG RESETSTAT"), "OK");
    }
    let session = login(admin_port, &json!({}));
    for _ in 0..POLLS {
        http::post_api(admin_port, "status", &session, &json!({}));
    }
    run_commands(admin_port, &session, &json!({"nodes": ["*"], "commands": [["RANDOMKEY"]]}));
    for address in cluster.addresses() {
        let stats = query_text(address, "INFO commandstats");
        assert!(stats.contains("cmdstat_randomkey:calls=1,"), "{stats}");
        for name in ["cmdstat_hello", "cmdstat_info", "cmdstat_cluster"] {
            assert!(!stats.contains(name), "{stats}");
        }
        // The reply to one `INFO` has more than 4,000 bytes.
        for (field, per_poll) in
            [("total_connections_received", 1), ("total_net_output_bytes", 4000)]
        {
            let total: u64 =
                quoris_tests::client::info(address, field).expect("INFO has the field");
            assert!(total < POLLS * per_poll, "{field}: {total}");
        }
    }
}

#[test]
fn name_of_the_dashboard_does_not_hide_data_traffic() {
    let node = Node::start(&[]);
    let mut connection = RespConnection::connect(node.address()).expect("failed to connect");
    let value = "x".repeat(100_000);
    connection.call(&["HELLO", "2", "SETNAME", "quoris-dashboard"]).expect("the server replies");
    connection.call(&["SET", "key", &value]).expect("the server replies");
    drop(connection);
    wait::until("the connection is closed", || {
        (!query_text(node.address(), "CLIENT LIST").contains("quoris-dashboard")).then_some(())
    });
    let total: Option<u64> = quoris_tests::client::info(node.address(), "total_net_input_bytes");
    assert!(total > Some(value.len() as u64), "{total:?}");
}

#[test]
fn stored_backups_are_recorded_on_every_node() {
    let cluster = Cluster::start(2, 1, &[]);
    let seed = cluster.nodes[0].address().to_string();
    for (count, command) in [(1, &["backup"][..]), (2, &["backup", "push"][..])] {
        let dir = tempfile::tempdir().expect("failed to create a temp directory");
        let path = dir.path().display().to_string();
        cli(&[command, &[path.as_str(), "--node", seed.as_str()]].concat()).success();
        for address in cluster.addresses() {
            wait::until("the node lists the backup", || {
                let reply = query(address, "CLUSTER BACKUPS").ok()?;
                matches!(reply, quoris_resp::Reply::Array(backups) if backups.len() == count)
                    .then_some(())
            });
        }
    }
}

#[test]
fn state_changes_are_counted_under_the_name_of_the_dashboard() {
    let (node, admin_port) = start_node();
    let commands =
        json!([["SLOWLOG", "RESET"], ["PUBLISH", "a", "b"], ["CLIENT", "KILL", "ID", "9999"]]);
    run_commands(admin_port, &login(admin_port, &json!({})), &json!({"commands": commands}));
    let stats = query_text(node.address(), "INFO commandstats");
    for name in ["slowlog|reset", "publish", "client|kill"] {
        assert!(stats.contains(&format!("cmdstat_{name}:calls=1,")), "{stats}");
    }
}
