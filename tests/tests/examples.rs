//! Runs the programs in `examples/` against a cluster of three three-node shards.
//!
//! Each example verifies its own result, prints one line and exits successfully.

use std::collections::BTreeSet;
use std::path::Path;

use quoris_tests::binaries::root;
use quoris_tests::client::query_text;
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::program::{javascript, python};
use quoris_tests::subprocess::run_command;
use quoris_tests::wait;

/// The long node timeout avoids spurious elections on a machine that runs nine debug builds.
fn start_cluster() -> Cluster {
    Cluster::start(3, 3, &["--cluster-node-timeout", "2000", "--appendfsync", "no"])
}

/// Declares one test per example file.
macro_rules! examples {
    ($($name:ident: $file:literal,)*) => {
        $(#[test]
        fn $name() {
            succeeds($file);
        })*

        const FILES: &[&str] = &[$($file),*];
    };
}

examples! {
    cache_aside: "cache_aside.py",
    chat: "chat.mjs",
    expired_sessions: "expired_sessions.py",
    feed_cache: "feed_cache.py",
    geo_search: "geo_search.py",
    job_queue: "job_queue.mjs",
    langgraph_agent: "langgraph_agent.py",
    leaderboard: "leaderboard.py",
    list_queue: "list_queue.mjs",
    lock: "lock.py",
    product_catalog: "product_catalog.py",
    rate_limit_fixed: "rate_limit_fixed.mjs",
    rate_limit_sliding: "rate_limit_sliding.mjs",
    seen_urls: "seen_urls.py",
    semantic_cache: "semantic_cache.py",
    session_store: "session_store.mjs",
    stream_pipeline: "stream_pipeline.py",
    unique_visitors: "unique_visitors.mjs",
}

/// Runs an example twice, so that leftover keys of the first run must not break the second.
fn succeeds(file: &str) {
    let cluster = &mut start_cluster();
    for node in &cluster.nodes[..2] {
        let output = run(file, node);
        assert_eq!(output.lines().count(), 1, "{output}");
    }
}

/// Returns the output of an example, which must succeed.
fn run(file: &str, seed: &Node) -> String {
    let path = format!("examples/{file}");
    let mut command = if has_extension(file, &["py"]) { python(&path) } else { javascript(&path) };
    command.env("REDIS_URL", format!("redis://{}", seed.address()));
    run_command(command, "").success()
}

/// With one shard, the killed leader has all of the agent's state.
#[test]
fn langgraph_agent_resumes_after_its_leader_is_killed() {
    let mut cluster = Cluster::start(1, 3, &["--cluster-node-timeout", "2000"]);
    let leader = cluster.leaders()[0];
    let output = run("langgraph_agent.py", &cluster.nodes[leader]);
    assert!(output.contains("waiting for approval"), "{output}");

    cluster.nodes[leader].kill();
    cluster.wait_until_healthy();
    let output = run("langgraph_agent.py", &cluster.nodes[(leader + 1) % 3]);
    assert!(output.contains("resumed from a checkpoint"), "{output}");
}

/// With one shard, the killed leader has the sessions, their outbox and the stream.
#[test]
fn expired_sessions_are_handled_through_a_leader_kill() {
    let mut cluster = Cluster::start(1, 3, &["--cluster-node-timeout", "2000"]);
    let leader = cluster.leaders()[0];
    let (before, after) = cluster.nodes.split_at_mut(leader);
    let (leader, after) = after.split_first_mut().expect("the leader is a member");
    let seed = before.first().or(after.first()).expect("the shard has followers");
    std::thread::scope(|scope| {
        let mut command = python("examples/expired_sessions.py");
        command.env("REDIS_URL", format!("redis://{}", seed.address()));
        let worker = scope.spawn(|| run_command(command, "").success());
        let has_session = || query_text(leader.address(), "XLEN example:expired:logins") != "0";
        wait::until("a session expires", || (has_session() || worker.is_finished()).then_some(()));
        leader.kill();
        let output = worker.join().expect("the worker succeeds");
        assert!(output.contains("1000 logouts"), "{output}");
    });
}

#[test]
fn every_example_is_run_and_listed() {
    let readme = std::fs::read_to_string(root().join("examples/README.md"))
        .expect("failed to read the README");
    let entries = std::fs::read_dir(root().join("examples")).expect("failed to list the examples");
    let found: BTreeSet<String> = entries
        .map(|entry| {
            entry
                .expect("failed to read a directory entry")
                .file_name()
                .to_string_lossy()
                .into_owned()
        })
        .filter(|name| has_extension(name, &["py", "mjs"]) && !name.starts_with("connect."))
        .collect();
    let tested: BTreeSet<String> = FILES.iter().map(ToString::to_string).collect();
    assert_eq!(found, tested);
    let unlisted: Vec<&String> =
        found.iter().filter(|name| !readme.contains(&format!("]({name})"))).collect();
    assert!(unlisted.is_empty(), "examples/README.md does not list {unlisted:?}");
}

fn has_extension(name: &str, extensions: &[&str]) -> bool {
    let extension = Path::new(name).extension();
    extensions.iter().any(|expected| extension.is_some_and(|actual| actual == *expected))
}
