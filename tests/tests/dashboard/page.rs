//! The dashboard in a browser.

use std::path::PathBuf;

use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::ports::free_port;
use quoris_tests::prerequisite::skip;
use quoris_tests::program::{Program, javascript};
use quoris_tests::{binaries, http};

/// Finds Chromium on `PATH`. Returns `None` if it is missing.
pub(super) fn find_chromium() -> Option<PathBuf> {
    let path = std::env::var_os("PATH").unwrap_or_default();
    let names = ["chromium", "chromium-browser", "google-chrome"];
    let candidates =
        names.iter().flat_map(|name| std::env::split_paths(&path).map(move |dir| dir.join(name)));
    candidates.into_iter().find(|program| program.exists())
}

/// Skips the lines that name the steps of a script. Each step thus has its own timeout.
fn wait_for_line(browser: &Program, line: &str) {
    while browser.read_line() != line {}
}

#[test]
fn dashboard_handles_failures_operations_and_users() {
    let Some(program) = find_chromium() else {
        return skip("chromium is not on PATH");
    };
    let admin_ports: Vec<u16> = (0..3).map(|_| free_port()).collect();
    let start = |port: &u16| {
        let port = port.to_string();
        Node::start(&["--admin-port", &port, "--cluster-node-timeout", "2000"])
    };
    let mut cluster = Cluster::bootstrap(1, admin_ports.iter().map(start).collect());
    let leader = cluster.leaders()[0];
    // Use the dashboard of a node that is not killed.
    let follower = (leader + 1) % admin_ports.len();
    let port = admin_ports[follower];
    let page = http::get(port, "/", "");
    assert!(page.contains("dashboard.js"), "{page}");

    let password = "tell nobody";
    let mut conn = quoris_tests::client::RespConnection::connect(cluster.nodes[leader].address())
        .expect("failed to connect");
    conn.call(&["CONFIG", "SET", "requirepass", password]).expect("the server replies");
    let mut command = javascript("tests/clients/dashboard.js");
    command.arg(program).arg(format!("http://127.0.0.1:{port}/")).arg(password);
    let nodes = [follower, leader, (leader + 2) % admin_ports.len()];
    command.args(nodes.map(|index| cluster.nodes[index].address().port().to_string()));
    let mut browser = Program::start(command);
    wait_for_line(&browser, "ready");
    cluster.nodes[leader].kill();
    browser.write_line("killed");
    assert_eq!(browser.read_line(), "failure shown");
    cluster.nodes[leader].restart();
    browser.write_line("restarted");
    wait_for_line(&browser, "passed");
    browser.assert_success();
}

#[test]
fn operator_pages_match_the_cluster() {
    let Some(program) = find_chromium() else {
        return skip("chromium is not on PATH");
    };
    let port = free_port().to_string();
    let first = Node::start_gateway(&["--admin-port", &port]);
    let nodes = vec![first, Node::start_gateway(&[]), Node::start_gateway(&[])];
    let cluster = Cluster::bootstrap(3, nodes);
    let backup_dir = tempfile::tempdir().expect("failed to create a temp directory");

    let mut command = javascript("tests/clients/dashboard_operator.js");
    command.arg(program).arg(format!("http://127.0.0.1:{port}/"));
    command.arg(binaries::cli()).arg(backup_dir.path());
    command.arg(cluster.nodes[0].standalone_address().port().to_string());
    command.args(cluster.nodes.iter().map(|node| node.address().port().to_string()));
    let browser = Program::start(command);
    wait_for_line(&browser, "passed");
    browser.assert_success();
}
