//! The admin port: Prometheus metrics and health checks.

use quoris_tests::client::{query, text};
use quoris_tests::http::get;
use quoris_tests::node::Node;
use quoris_tests::ports::free_port;
use quoris_tests::program::python;
use quoris_tests::subprocess::cli;
use quoris_tests::wait;

/// The admin server learns of a node shortly after that has started to serve clients.
pub fn wait_until_ready(admin_port: u16) {
    wait::until("the node is ready", || {
        get(admin_port, "/readyz", "").starts_with("HTTP/1.1 200").then_some(())
    });
}

#[test]
fn prometheus_client_parses_metrics() {
    let admin_port = free_port();
    let node = Node::start(&["--admin-port", &admin_port.to_string()]);
    let port = node.address().port();
    wait_until_ready(admin_port);
    for line in ["SET key value", "GET key", "GET none", "SET other value EX 1000", "GET"] {
        query(node.address(), line).expect("the server replies");
    }
    let mut reader = python("tests/clients/metrics.py");
    reader.arg(format!("http://127.0.0.1:{admin_port}/metrics")).args([
        "redis_up",
        "redis_db_keys",
        "redis_db_keys_expiring",
        "redis_keyspace_hits_total",
        "redis_keyspace_misses_total",
        "redis_commands_total",
        "redis_errors_total",
        "redis_commands_latencies_usec_count",
        "quoris_is_leader",
    ]);
    let output = reader.output().expect("failed to run Python");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    let expected = format!(
        "quoris_is_leader port={port} 1.0
redis_commands_total port={port} cmd=get 2.0
redis_commands_total port={port} cmd=set 2.0
redis_commands_latencies_usec_count port={port} cmd=get 2
redis_commands_latencies_usec_count port={port} cmd=set 2
redis_db_keys port={port} db=db0 2.0
redis_db_keys_expiring port={port} db=db0 1.0
redis_errors_total port={port} err=ERR 1.0
redis_keyspace_hits_total port={port} 1.0
redis_keyspace_misses_total port={port} 1.0
redis_up port={port} 1.0"
    );
    let samples = String::from_utf8_lossy(&output.stdout);
    // The number of startup PINGs varies.
    let samples = samples.lines().filter(|line| !line.contains("cmd=ping"));
    assert_eq!(samples.collect::<Vec<_>>().join("\n"), expected);
}

#[test]
fn leader_that_rejects_writes_is_neither_healthy_nor_ready() {
    let admin_port = free_port();
    let node = Node::start(&["--admin-port", &admin_port.to_string()]);
    let status = |path: &str| get(admin_port, path, "")[9..12].to_owned();
    let check = || cli(&["check", &node.address().to_string()]).code;
    wait_until_ready(admin_port);
    for (cause, remedy) in [
        ("CONFIG SET maxmemory 1", "CONFIG SET maxmemory 0"),
        ("CLIENT PAUSE 600000 WRITE", "CLIENT UNPAUSE"),
        ("REPLICAOF 127.0.0.1 1", "REPLICAOF NO ONE"),
    ] {
        query(node.address(), cause).expect("the server replies");
        assert_eq!(status("/readyz"), "503", "{cause}");
        assert_eq!(status("/readyz?exclude=topology&exclude=writes"), "200", "{cause}");
        assert_ne!(check(), Some(0), "{cause}");
        query(node.address(), remedy).expect("the server replies");
        wait_until_ready(admin_port);
        wait::until(&format!("the check passes after {remedy}"), || {
            check().filter(|code| *code == 0)
        });
    }
}

#[test]
fn only_health_checks_are_unauthenticated() {
    let admin_port = free_port();
    let node = Node::start(&["--admin-port", &admin_port.to_string()]);
    let port = node.address().port();
    let status = |path: &str, header: &str| get(admin_port, path, header)[..12].to_owned();
    wait_until_ready(admin_port);
    let reply = query(node.address(), "CONFIG SET requirepass secret");
    assert_eq!(text(&reply.expect("the server replies")), "OK");
    assert_eq!(status("/metrics", ""), "HTTP/1.1 401");
    assert!(get(admin_port, "/metrics", "").contains("www-authenticate: Basic realm="));
    // default:wrong, and default:secret.
    assert_eq!(status("/metrics", "Authorization: Basic ZGVmYXVsdDp3cm9uZw==\r\n"), "HTTP/1.1 401");
    assert_eq!(status("/metrics", "Authorization: Basic ZGVmYXVsdDpzZWNyZXQ=\r\n"), "HTTP/1.1 200");
    assert_eq!(status("/healthz", ""), "HTTP/1.1 200");
    let readiness = get(admin_port, "/readyz", "");
    assert!(readiness.starts_with("HTTP/1.1 200"), "{readiness}");
    assert!(readiness.ends_with(&format!("\r\n\r\n{port}: ready\n")), "{readiness}");
    assert_eq!(status("/nothing", ""), "HTTP/1.1 404");
}
