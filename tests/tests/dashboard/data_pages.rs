//! The dashboard's pages for keys, search indexes and commands, in a browser.

use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::ports::free_port;
use quoris_tests::prerequisite::skip;
use quoris_tests::program::{Program, javascript};
use quoris_tests::sites::{addresses, run_cli};
use quoris_tests::subprocess::{cli, run};

use super::page::find_chromium;

/// Runs a script on three shards, with a colocated database and a colocated prefix.
fn run_in_browser(script: &str) {
    run_with_standbys(script, &[]);
}

fn run_with_standbys(script: &str, standbys: &[Node]) {
    let Some(program) = find_chromium() else {
        return skip("chromium is not on PATH");
    };
    let port = free_port().to_string();
    let first = Node::start_gateway(&["--admin-port", &port, "--search-timeout", "0"]);
    let nodes = vec![first, Node::start_gateway(&[]), Node::start_gateway(&[])];
    let cluster = Cluster::bootstrap(3, nodes);
    let seed = cluster.nodes[0].address().to_string();
    cli(&["colocate", "--db", "1", "--yes", "--node", &seed]).success();
    cli(&["colocate", "--prefix", "bull:", "--yes", "--node", &seed]).success();
    if !standbys.is_empty() {
        run_cli(&cluster.nodes[0], &format!("site add dr {} --yes", addresses(standbys))).success();
    }

    let mut command = javascript(script);
    command.arg(program).arg(format!("http://127.0.0.1:{port}/"));
    command.arg(cluster.nodes[0].standalone_address().port().to_string());
    let browser = Program::start(command);
    // Each step prints a line, and thus has its own timeout.
    while browser.read_line() != "passed" {}
    browser.assert_success();
}

#[test]
fn key_browser_searches_pages_and_edits() {
    run_in_browser("tests/clients/dashboard_keys.js");
}

#[test]
fn json_tree_loads_and_edits_by_path() {
    run_in_browser("tests/clients/dashboard_json.js");
}

#[test]
fn index_page_lists_and_queries_indexes() {
    run_in_browser("tests/clients/dashboard_indexes.js");
}

#[test]
fn feed_page_shows_lag_and_usage() {
    run_in_browser("tests/clients/dashboard_feeds.js");
}

#[test]
fn overview_shows_the_sites() {
    let standbys = [(); 3].map(|()| Node::start_gateway(&[]));
    run_with_standbys("tests/clients/dashboard_sites.js", &standbys);
}

#[test]
fn big_keys_covers_every_database() {
    run_in_browser("tests/clients/dashboard_big_keys.js");
}

#[test]
fn console_behaves_like_redis_cli() {
    // Reports a missing redis-cli as a missing tool.
    run("redis-cli", &["--version"], "").success();
    run_in_browser("tests/clients/dashboard_console.js");
}
