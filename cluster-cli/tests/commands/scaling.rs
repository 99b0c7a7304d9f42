//! Tests of the commands that add and remove nodes and shards, and migrate slots.

use serde_json::Value;

use crate::{
    fake::{FakeNodes, PlanBehavior, cluster_cli, output_text},
    stdout_json,
};

/// Runs `cluster-cli` against the first node and asserts that it succeeds.
async fn run_ok(nodes: &FakeNodes, arguments: &[&str]) -> String {
    let output = cluster_cli(&[arguments, &["--node", &nodes.address(0)]].concat()).await;
    assert_eq!(output.status.code(), Some(0), "{arguments:?}: {}", output_text(&output));
    output_text(&output)
}

async fn shards(nodes: &FakeNodes) -> Vec<Value> {
    let status = stdout_json(&cluster_cli(&["status", "--json", &nodes.address(0)]).await);
    status["shards"].as_array().expect("the shards are an array").clone()
}

fn slot_counts(shards: &[Value]) -> Vec<u64> {
    shards
        .iter()
        .map(|shard| shard["slot_count"].as_u64().expect("the slot count is a number"))
        .collect()
}

/// Starts a cluster of two single-node shards, plus `spare_nodes` standalone nodes.
async fn start_two_shards(spare_nodes: usize) -> FakeNodes {
    let nodes = FakeNodes::start(&vec![PlanBehavior::Accept; 2 + spare_nodes]).await;
    let output = nodes.create_with_first(2, &["--replicas", "0"]).await;
    assert_eq!(output.status.code(), Some(0), "{}", output_text(&output));
    nodes
}

#[tokio::test]
async fn reshard_and_rebalance_migrate_slots() {
    let nodes = start_two_shards(0).await;
    let output = run_ok(&nodes, &["reshard", "--yes", "--to", "B", "--count", "1000"]).await;
    assert!(
        output.contains("1,000 slots in total") && output.contains("migrated 1,000 slots"),
        "{output}"
    );
    assert_eq!(slot_counts(&shards(&nodes).await), [7192, 9192]);
    let to = nodes.address(0);
    run_ok(&nodes, &["reshard", "--yes", "--to", &to, "--slots", "16383,9000-9001"]).await;
    assert_eq!(slot_counts(&shards(&nodes).await), [7195, 9189]);
    let output = run_ok(&nodes, &["reshard", "--yes", "--to", "A", "--slots", "16383"]).await;
    assert!(output.contains("already owns"), "{output}");
    run_ok(&nodes, &["rebalance", "--yes"]).await;
    assert_eq!(slot_counts(&shards(&nodes).await), [8192, 8192]);
    let output = run_ok(&nodes, &["rebalance", "--yes"]).await;
    assert!(output.contains("has its share"), "{output}");
}

#[tokio::test]
async fn dry_run_prints_plan_without_migrating() {
    let nodes = start_two_shards(0).await;
    let arguments = ["rebalance", "--dry-run", "--json", "--weight", "A=3"];
    let output = run_ok(&nodes, &arguments).await;
    let plan: Value = serde_json::from_str(&output).expect("the output is valid JSON");
    assert_eq!(plan["moves"][0]["slot_count"], 4096);
    assert_eq!(slot_counts(&shards(&nodes).await), [8192, 8192]);
    let unconfirmed = ["rebalance", "--weight", "A=3", "--node", &nodes.address(0)];
    let output = cluster_cli(&unconfirmed).await;
    assert_eq!(output.status.code(), Some(4), "{}", output_text(&output));
}

#[tokio::test]
async fn invalid_requests_exit_with_code_4() {
    let nodes = start_two_shards(0).await;
    for arguments in [
        &["reshard", "--to", "C", "--count", "1"][..],
        &["reshard", "--to", "A", "--from", "A", "--count", "1"],
        &["reshard", "--to", "A", "--count", "9000"],
        &["rebalance", "--weight", "A=0", "--weight", "B=0"],
        &["rebalance", "--by", "load", "--sample-duration", "1"],
        &["remove-node", "127.0.0.1:1"],
        &["jobs", "cancel", "abcd"],
    ] {
        let output = cluster_cli(&[arguments, &["--node", &nodes.address(0)]].concat()).await;
        assert_eq!(output.status.code(), Some(4), "{arguments:?}: {}", output_text(&output));
        assert_eq!(
            output_text(&output).lines().count(),
            1,
            "{arguments:?}: {}",
            output_text(&output)
        );
    }
}

#[tokio::test]
async fn detached_jobs_can_be_watched_and_cancelled() {
    let nodes = start_two_shards(0).await;
    run_ok(&nodes, &["reshard", "--yes", "--detach", "--to", "B", "--count", "10"]).await;
    let listed = run_ok(&nodes, &["jobs"]).await;
    assert!(listed.contains("A > B"), "{listed}");
    run_ok(&nodes, &["jobs", "watch"]).await;
    assert_eq!(slot_counts(&shards(&nodes).await), [8182, 8202]);

    run_ok(&nodes, &["reshard", "--yes", "--detach", "--to", "A", "--count", "10"]).await;
    let output = run_ok(&nodes, &["jobs", "cancel", "--all"]).await;
    assert!(output.starts_with("cancelled "), "{output}");
    assert_eq!(slot_counts(&shards(&nodes).await), [8182, 8202]);
}

#[tokio::test]
async fn rerun_waits_for_the_migrations_of_the_first_run() {
    let nodes = start_two_shards(0).await;
    let reshard = ["reshard", "--yes", "--to", "B", "--slots", "0-999"];
    for (command, expected) in [(&reshard[..], [7192, 9192]), (&["rebalance", "--yes"], [8192; 2])]
    {
        run_ok(&nodes, &[command, &["--detach"]].concat()).await;
        run_ok(&nodes, command).await;
        assert_eq!(slot_counts(&shards(&nodes).await), expected, "{command:?}");
    }
}

#[tokio::test]
async fn nodes_join_are_replaced_and_leave() {
    let nodes = start_two_shards(3).await;
    let [first, second, third] = [2, 3, 4].map(|index| nodes.address(index));
    let output = run_ok(&nodes, &["add-node", "--yes", &first, "--shard", "A"]).await;
    assert!(output.contains(&format!("{first} joins shard A")), "{output}");
    assert!(output.contains("tolerate 0 failures"), "{output}");
    // The smaller shard comes first.
    let output = run_ok(&nodes, &["add-node", "--yes", &second]).await;
    assert!(output.contains(&format!("{second} joins shard B")), "{output}");
    // The removal can coincide with the promotion of the new node.
    nodes.refuse_next_removal();
    run_ok(&nodes, &["replace-node", "--yes", &second, &third]).await;
    run_ok(&nodes, &["remove-node", "--yes", &first]).await;
    let shards = shards(&nodes).await;
    assert_eq!(shards[0]["nodes"].as_array().map(Vec::len), Some(1));
    let members = shards[1]["nodes"].as_array().expect("the nodes are an array");
    assert!(members.len() == 2 && members.iter().any(|node| node["address"] == third.as_str()));
}

#[tokio::test]
async fn add_and_remove_shard_migrate_slots() {
    let nodes = start_two_shards(3).await;
    let new = [2, 3, 4].map(|index| nodes.address(index));
    run_ok(&nodes, &["add-shard", "--yes", &new[0], &new[1], &new[2]]).await;
    assert_eq!(slot_counts(&shards(&nodes).await), [5462, 5461, 5461]);
    run_ok(&nodes, &["remove-shard", "--yes", &new[1]]).await;
    // Slots are distributed in proportion to the current counts, and the first shard has one more.
    assert_eq!(slot_counts(&shards(&nodes).await), [8193, 8191]);
}

#[tokio::test]
async fn doctor_reports_drained_node() {
    let nodes = FakeNodes::start_cluster().await;
    let leader = nodes.address(0);
    let output = cluster_cli(&["drain", "--yes", &leader]).await;
    assert_eq!(output.status.code(), Some(0), "{}", output_text(&output));
    let doctor = cluster_cli(&["doctor", &leader]).await;
    assert!(
        output_text(&doctor).contains(&format!("cluster-cli drain --undo {leader}")),
        "{}",
        output_text(&doctor)
    );
    let output = cluster_cli(&["drain", "--yes", "--undo", &leader]).await;
    assert_eq!(output.status.code(), Some(0), "{}", output_text(&output));
}

#[tokio::test]
async fn top_once_prints_a_snapshot() {
    let nodes = start_two_shards(0).await;
    let output = cluster_cli(&["top", "--once", &nodes.address(1)]).await;
    assert_eq!(output.status.code(), Some(0), "{}", output_text(&output));
    assert!(output_text(&output).contains("HOT SLOTS"), "{}", output_text(&output));
}

#[tokio::test]
async fn man_writes_a_page_per_command() {
    let dir = tempfile::tempdir().expect("failed to create a directory");
    let path = dir.path().to_str().expect("the path is valid UTF-8");
    let output = cluster_cli(&["man", path]).await;
    assert_eq!(output.status.code(), Some(0), "{}", output_text(&output));
    let page = std::fs::read_to_string(dir.path().join("cluster-cli-rebalance.1"))
        .expect("the page was written");
    assert!(page.contains("weight"), "{page}");
}
