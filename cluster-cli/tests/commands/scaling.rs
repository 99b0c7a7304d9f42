//! Tests of the commands that add and remove nodes and shards, and migrate slots.

use serde_json::Value;

use crate::{
    fake::{FakeNodes, PlanBehavior, cluster_cli, text},
    json,
};

/// Runs `cluster-cli` against the first node and asserts that it succeeds.
async fn succeed(nodes: &FakeNodes, arguments: &[&str]) -> String {
    let output = cluster_cli(&[arguments, &["--node", &nodes.address(0)]].concat()).await;
    assert_eq!(output.status.code(), Some(0), "{arguments:?}: {}", text(&output));
    text(&output)
}

async fn shards(nodes: &FakeNodes) -> Vec<Value> {
    let status = json(&cluster_cli(&["status", "--json", &nodes.address(0)]).await);
    status["shards"].as_array().expect("a list").clone()
}

fn slot_counts(shards: &[Value]) -> Vec<u64> {
    shards.iter().map(|shard| shard["slot_count"].as_u64().expect("a number")).collect()
}

/// Starts a cluster of two single-node shards, plus `others` standalone nodes.
async fn two_shards_and(others: usize) -> FakeNodes {
    let nodes = FakeNodes::start(&vec![PlanBehavior::Accept; 2 + others]).await;
    let output = nodes.create_with_first(2, &["--replicas", "0"]).await;
    assert_eq!(output.status.code(), Some(0), "{}", text(&output));
    nodes
}

#[tokio::test]
async fn reshard_and_rebalance_migrate_slots() {
    let nodes = two_shards_and(0).await;
    let output = succeed(&nodes, &["reshard", "--yes", "--to", "B", "--count", "1000"]).await;
    assert!(
        output.contains("1,000 slots in total") && output.contains("migrated 1,000 slots"),
        "{output}"
    );
    assert_eq!(slot_counts(&shards(&nodes).await), [7192, 9192]);
    let to = nodes.address(0);
    succeed(&nodes, &["reshard", "--yes", "--to", &to, "--slots", "16383,9000-9001"]).await;
    assert_eq!(slot_counts(&shards(&nodes).await), [7195, 9189]);
    let output = succeed(&nodes, &["reshard", "--yes", "--to", "A", "--slots", "16383"]).await;
    assert!(output.contains("already owns"), "{output}");
    succeed(&nodes, &["rebalance", "--yes"]).await;
    assert_eq!(slot_counts(&shards(&nodes).await), [8192, 8192]);
    let output = succeed(&nodes, &["rebalance", "--yes"]).await;
    assert!(output.contains("has its share"), "{output}");
}

#[tokio::test]
async fn dry_run_prints_plan_without_migrating() {
    let nodes = two_shards_and(0).await;
    let arguments = ["rebalance", "--dry-run", "--json", "--weight", "A=3"];
    let output = succeed(&nodes, &arguments).await;
    let plan: Value = serde_json::from_str(&output).expect("JSON");
    assert_eq!(plan["moves"][0]["slot_count"], 4096);
    assert_eq!(slot_counts(&shards(&nodes).await), [8192, 8192]);
    let unconfirmed = ["rebalance", "--weight", "A=3", "--node", &nodes.address(0)];
    let output = cluster_cli(&unconfirmed).await;
    assert_eq!(output.status.code(), Some(4), "{}", text(&output));
}

#[tokio::test]
async fn invalid_requests_exit_with_code_4() {
    let nodes = two_shards_and(0).await;
    for arguments in [
        &["reshard", "--to", "C", "--count", "1"][..],
        &["reshard", "--to", "A", "--from", "A", "--count", "1"],
        &["reshard", "--to", "A", "--count", "9000"],
        &["rebalance", "--weight", "A=0", "--weight", "B=0"],
        &["rebalance", "--by", "load", "--during", "1"],
        &["remove-node", "127.0.0.1:1"],
        &["jobs", "cancel", "abcd"],
    ] {
        let output = cluster_cli(&[arguments, &["--node", &nodes.address(0)]].concat()).await;
        assert_eq!(output.status.code(), Some(4), "{arguments:?}: {}", text(&output));
        assert_eq!(text(&output).lines().count(), 1, "{arguments:?}: {}", text(&output));
    }
}

#[tokio::test]
async fn detached_jobs_can_be_watched_and_cancelled() {
    let nodes = two_shards_and(0).await;
    succeed(&nodes, &["reshard", "--yes", "--detach", "--to", "B", "--count", "10"]).await;
    let listed = succeed(&nodes, &["jobs"]).await;
    assert!(listed.contains("A > B"), "{listed}");
    succeed(&nodes, &["jobs", "watch"]).await;
    assert_eq!(slot_counts(&shards(&nodes).await), [8182, 8202]);

    succeed(&nodes, &["reshard", "--yes", "--detach", "--to", "A", "--count", "10"]).await;
    let output = succeed(&nodes, &["jobs", "cancel", "--all"]).await;
    assert!(output.starts_with("cancelled "), "{output}");
    assert_eq!(slot_counts(&shards(&nodes).await), [8182, 8202]);
}

#[tokio::test]
async fn nodes_join_are_replaced_and_leave() {
    let nodes = two_shards_and(3).await;
    let [first, second, third] = [2, 3, 4].map(|index| nodes.address(index));
    let output = succeed(&nodes, &["add-node", "--yes", &first, "--shard", "A"]).await;
    assert!(output.contains(&format!("{first} joins shard A")), "{output}");
    assert!(output.contains("survives the loss of 0"), "{output}");
    // The smaller shard comes first.
    let output = succeed(&nodes, &["add-node", "--yes", &second]).await;
    assert!(output.contains(&format!("{second} joins shard B")), "{output}");
    succeed(&nodes, &["replace-node", "--yes", &second, &third]).await;
    succeed(&nodes, &["remove-node", "--yes", &first]).await;
    let shards = shards(&nodes).await;
    assert_eq!(shards[0]["nodes"].as_array().map(Vec::len), Some(1));
    let members = shards[1]["nodes"].as_array().expect("a list");
    assert!(members.len() == 2 && members.iter().any(|node| node["address"] == third.as_str()));
}

#[tokio::test]
async fn add_and_remove_shard_migrate_slots() {
    let nodes = two_shards_and(3).await;
    let new = [2, 3, 4].map(|index| nodes.address(index));
    succeed(&nodes, &["add-shard", "--yes", &new[0], &new[1], &new[2]]).await;
    assert_eq!(slot_counts(&shards(&nodes).await), [5462, 5461, 5461]);
    succeed(&nodes, &["remove-shard", "--yes", &new[1]]).await;
    // In proportion to what they have, which is a slot more for the first.
    assert_eq!(slot_counts(&shards(&nodes).await), [8193, 8191]);
}

#[tokio::test]
async fn doctor_reports_drained_node() {
    let nodes = FakeNodes::start(&[PlanBehavior::Accept; 3]).await;
    nodes.create(&[]).await;
    let leader = nodes.address(0);
    let output = cluster_cli(&["drain", "--yes", &leader]).await;
    assert_eq!(output.status.code(), Some(0), "{}", text(&output));
    let doctor = cluster_cli(&["doctor", &leader]).await;
    assert!(
        text(&doctor).contains(&format!("cluster-cli drain --undo {leader}")),
        "{}",
        text(&doctor)
    );
    let output = cluster_cli(&["drain", "--yes", "--undo", &leader]).await;
    assert_eq!(output.status.code(), Some(0), "{}", text(&output));
}

#[tokio::test]
async fn top_once_prints_a_snapshot() {
    let nodes = two_shards_and(0).await;
    let output = cluster_cli(&["top", "--once", &nodes.address(1)]).await;
    assert_eq!(output.status.code(), Some(0), "{}", text(&output));
    assert!(text(&output).contains("HOT SLOTS"), "{}", text(&output));
}

#[tokio::test]
async fn man_writes_a_page_per_command() {
    let dir = tempfile::tempdir().expect("a directory");
    let path = dir.path().to_str().expect("the path is valid UTF-8");
    let output = cluster_cli(&["man", path]).await;
    assert_eq!(output.status.code(), Some(0), "{}", text(&output));
    let page = std::fs::read_to_string(dir.path().join("cluster-cli-rebalance.1")).expect("a page");
    assert!(page.contains("weight"), "{page}");
}
