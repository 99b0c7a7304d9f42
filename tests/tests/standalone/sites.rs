//! Standby sites on real processes, 80 ms apart. The simulation switches and promotes under faults.

use quoris_tests::client::{info, query_text};
use quoris_tests::node::Node;
use quoris_tests::program::{Program, javascript};
use quoris_tests::sites::{Layout, Sites, addresses, run_cli};
use quoris_tests::subprocess::{ProcessOutput, cli};
use quoris_tests::wait;
use serde_json::Value;

use super::{ARGUMENTS, Client};

fn start(shards: usize, nodes_per_shard: [usize; 2]) -> Sites {
    let sites = Sites::start(shards, nodes_per_shard.map(Layout::of), &ARGUMENTS);
    sites.add_standby();
    sites
}

fn connect(node: &Node) -> Client {
    Client::connect(node.standalone_address())
}

/// The name and the role of each site, the primary one first.
fn roles(node: &Node) -> Vec<String> {
    let output = run_cli(node, "site list --json").success();
    let document: Value = serde_json::from_str(&output).expect("the output is JSON");
    let describe = |site: &Value| format!("{} {}", site["name"], site["primary"]).replace('"', "");
    document["sites"].as_array().expect("it lists the sites").iter().map(describe).collect()
}

#[track_caller]
fn assert_refused(output: &ProcessOutput, reason: &str) {
    assert!(output.code != Some(0) && output.stderr.contains(reason), "{output:?}");
}

fn wait_until_ok(node: &Node) {
    let check = || cli(&["check", &node.address().to_string()]);
    let is_ok = wait::try_until(|| (check().code == Some(0)).then_some(()));
    assert!(is_ok.is_some(), "{:?}", check());
}

/// Waits until one of `standbys` returns `expected` from its own copy of `key`.
fn wait_for_copy(standbys: &[Node], key: &str, expected: &str) {
    let expected = format!("OK; {expected}");
    let read = |node: &Node| Client::connect(node.address()).call(&format!("READONLY; GET {key}"));
    wait::until("a standby has the key", || standbys.iter().find(|node| read(node) == expected));
}

#[test]
fn a_standby_has_the_data_and_the_users_and_never_leads() {
    let mut sites = Sites::start(1, [3, 1].map(Layout::of), &ARGUMENTS);
    let client = &mut connect(&sites.main.nodes[0]);
    assert_eq!(client.call("SET old 1; ACL SETUSER app on >secret ~* +@all"), "OK; OK");
    sites.add_standby();
    assert_eq!(roles(&sites.dr[0]), ["main true", "dr false"]);
    wait_until_ok(&sites.dr[0]);
    wait_for_copy(&sites.dr, "old", "1");
    assert_eq!(connect(&sites.dr[0]).call("AUTH app secret; INCR old"), "OK; 2");
    assert_eq!(client.call("SET new 1; WAIT 3 200"), "OK; 1");

    let port = sites.dr[0].address().port();
    let nodes = query_text(sites.main.nodes[0].address(), "CLUSTER NODES");
    assert!(!nodes.contains(&format!(":{port}@")), "clients are sent to the other region: {nodes}");
    assert!(query_text(sites.dr[0].address(), "CLUSTER FAILOVER").starts_with("ERR"));
    let leader = sites.main.leaders()[0];
    sites.main.nodes[leader].kill();
    connect(&sites.dr[0]).wait_for("INCR after", "1");
    assert_eq!(info(sites.dr[0].address(), "role"), Some("slave".to_owned()));
}

#[test]
fn the_primary_site_waits_for_nothing_while_the_link_is_cut() {
    let sites = start(2, [1, 1]);
    let (seed, client) = (&sites.main.nodes[0], &mut connect(&sites.main.nodes[0]));
    sites.link.set_cut(true);
    for (command, reply) in [
        ("MSET a 1 b 2", "OK"),
        ("PUBLISH news hello", "0"),
        ("CONFIG SET maxmemory-samples 7", "OK"),
        ("ACL SETUSER app on >secret", "OK"),
        ("ACL DELUSER app", "1"),
        ("SCRIPT FLUSH", "OK"),
        ("CONFIG RESETSTAT", "OK"),
        ("DBSIZE", "2"),
    ] {
        assert_eq!(client.call(command), reply, "{command}");
    }
    assert_refused(&run_cli(seed, "site switch dr --yes"), "cannot switch to site dr");
    assert_eq!(roles(seed), ["main true", "dr false"]);

    sites.link.set_cut(false);
    wait_for_copy(&sites.dr, "a", "1");
    wait_for_copy(&sites.dr, "b", "2");
    wait_until_ok(seed);
}

#[test]
fn a_source_retains_migrated_keys_until_the_standbys_have_them() {
    let sites = start(2, [1, 1]);
    let (seed, client) = (&sites.main.nodes[0], &mut connect(&sites.main.nodes[0]));
    assert_eq!(client.call("SET b moved"), "OK");
    assert_eq!(query_text(seed.address(), "CLUSTER KEYSLOT b"), "3300");
    let target = &sites.main.nodes[1 - sites.main.leader_of("b")];
    sites.link.set_cut(true);
    let id = query_text(target.address(), "CLUSTER MYID");
    let source = sites.main.nodes[sites.main.leader_of("b")].address();
    let migrate = format!("CLUSTER MIGRATESLOTS SLOTSRANGE 3300 3300 NODE {id}");
    assert_eq!(query_text(source, &migrate), "OK");
    Client::connect(target.address()).wait_for("GET b", "moved");
    let retained = || run_cli(seed, "site release --dry-run").success();
    wait::until("keys are retained", || retained().contains("1 migration").then_some(()));
    client.wait_for("DBSIZE", "1");

    sites.link.set_cut(false);
    wait::until("they are released", || retained().contains("no keys are retained").then_some(()));
    wait_for_copy(&sites.dr, "b", "moved");
}

#[test]
fn bad_requests_change_nothing() {
    let sites = Sites::start(2, [1, 1].map(Layout::of), &ARGUMENTS);
    let (seed, all, one) = (&sites.main.nodes[0], addresses(&sites.dr), addresses(&sites.dr[..1]));
    for (line, reason) in [
        (format!("site add main {all} --yes"), "is the primary site"),
        (format!("site add d/r {all} --yes"), "letters, digits"),
        (format!("site add dr {one} --yes"), "1, 3 or 5 nodes for each"),
        (format!("site add dr {} --yes", addresses(&sites.main.nodes)), "site main"),
        ("site switch dr --yes".to_owned(), "has no site dr"),
        ("site remove dr --yes".to_owned(), "has no site dr"),
        ("site remove main --yes".to_owned(), "is the primary site"),
    ] {
        assert_refused(&run_cli(seed, &line), reason);
        assert_eq!(roles(seed), ["main true"], "{line}");
    }
    assert_refused(&cli(&["site", "promote", "dr", &addresses(&sites.main.nodes[..1])]), "no site");

    sites.add_standby();
    sites.add_standby();
    assert_refused(&cli(&["failover", &one, "--yes"]), "site switch");
    run_cli(seed, &format!("remove-node {one} --yes")).success();
    assert_refused(&run_cli(seed, "site switch dr --yes"), "it has no node of shard");
    assert!(query_text(seed.address(), "CLUSTER SITE SWITCH dr").contains("no node in site dr"));
    let check = cli(&["check", &seed.address().to_string()]);
    assert!(check.code != Some(0) && format!("{check:?}").contains("site dr has no node of shard"));
    run_cli(seed, "site remove dr --yes").success();
    assert_eq!(roles(seed), ["main true"]);
    wait_until_ok(seed);
}

#[test]
fn bullmq_completes_every_job_through_a_switch_and_back() {
    let sites = start(2, [3, 1]);
    let mut command = javascript("tests/clients/failover_bullmq.js");
    let address = sites.main.nodes[0].address();
    command.arg(address.ip().to_string()).arg(address.port().to_string());
    let mut program = Program::start(command);
    assert_eq!(program.read_line(), "ready");
    let client = &mut connect(&sites.dr[0]);
    for (round, [primary, standby]) in [["dr", "main"], ["main", "dr"]].into_iter().enumerate() {
        program.write_line("round");
        assert_eq!(program.read_line(), "busy");
        // A machine that is this busy can lag by more than a switch accepts.
        let switch = || run_cli(&sites.dr[0], &format!("site switch {primary} --yes"));
        wait::until("the site takes over", || (switch().code == Some(0)).then_some(()));
        assert_eq!(roles(&sites.dr[0]), [format!("{primary} true"), format!("{standby} false")]);
        assert_eq!(sites.main.leaders().len(), if primary == "main" { 2 } else { 0 });
        assert_eq!(client.call("INCR a; INCR b"), format!("{0}; {0}", round + 1));
    }
    program.write_line("stop");
    let summary = program.read_line();
    program.assert_success();
    assert!(summary.starts_with("400 jobs completed, each once"), "{summary}");
}

#[test]
fn a_promotion_fences_the_old_site_which_returns_as_a_standby() {
    let sites = start(2, [1, 1]);
    let (old, new) = (&sites.main.nodes[0], &sites.dr[0]);
    assert_eq!(connect(old).call("MSET a kept b kept"), "OK");
    ["a", "b"].into_iter().for_each(|key| wait_for_copy(&sites.dr, key, "kept"));
    sites.link.set_cut(true);
    assert_eq!(connect(old).call("SET a stranded"), "OK");

    let promote = ["site", "promote", "dr", &new.address().to_string(), "--yes"];
    let output = cli(&promote);
    let report = output.stderr.clone() + &output.success();
    assert!(report.contains("writes to shard B after its last known one, at 20"), "{report}");
    connect(new).wait_for("MGET a b", "[kept kept]");
    assert_eq!(connect(new).call("SET b new"), "OK");
    assert!(cli(&promote).success().contains("already the primary site"));

    sites.link.set_cut(false);
    for node in &sites.main.nodes {
        let is_fenced = || query_text(node.address(), "SET a late").contains("disaster recovery");
        wait::until("the old site refuses writes", || is_fenced().then_some(()));
    }
    run_cli(new, "site remove main --yes").success();
    run_cli(new, &format!("site add main {} --yes", addresses(&sites.main.nodes))).success();
    run_cli(new, "site switch main --yes").success();
    assert_eq!(connect(old).call("MGET a b"), "[kept new]");
    wait_until_ok(old);
}

#[test]
fn a_switch_to_a_site_that_would_evict_is_refused() {
    let mut sites = Sites::start(1, [1, 1].map(Layout::of), &ARGUMENTS);
    sites.dr[0].kill();
    let small = ["--maxmemory", "1mb", "--maxmemory-policy", "allkeys-lru"];
    sites.dr[0].set_arguments(&[&ARGUMENTS[..], &small].concat());
    sites.dr[0].restart();
    sites.add_standby();
    let seed = &sites.main.nodes[0];
    assert_eq!(connect(seed).call("SETRANGE large 5000000 x; SET key 1"), "5000001; OK");
    wait_for_copy(&sites.dr, "key", "1");
    let is_refused = || run_cli(seed, "site switch dr --dry-run").stderr.contains("is too small");
    wait::until("the size is the obstacle", || is_refused().then_some(()));
    assert_refused(&run_cli(seed, "site switch dr --yes"), "cannot switch to site dr");
    assert_eq!(roles(seed), ["main true", "dr false"]);
}

#[test]
fn a_restarted_standby_reports_the_time_of_its_last_write() {
    let mut sites = start(1, [1, 1]);
    assert_eq!(connect(&sites.main.nodes[0]).call("SET key kept"), "OK");
    wait_for_copy(&sites.dr, "key", "kept");
    sites.main.nodes[0].kill();
    sites.dr[0].kill();
    sites.dr[0].restart();
    let output = cli(&["site", "promote", "dr", &addresses(&sites.dr), "--yes"]);
    let report = output.stderr.clone() + &output.success();
    assert!(report.contains("after its last known one, at 20"), "{report}");
    connect(&sites.dr[0]).wait_for("GET key", "kept");
}
