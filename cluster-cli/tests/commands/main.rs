//! Runs the `cluster-cli` binary against fake nodes, and checks its output, exit codes and handling
//! of failures.
//!
//! The exit codes are 1 for an unavailable cluster, 2 for a usage error, 3 for an unreachable node,
//! 4 for a rejected command, 5 for an incomplete one and 6 for a degraded cluster. A *plan* is the
//! bootstrap configuration that `create` sends to each node.

mod fake;
mod fake_migrations;
mod scaling;

use fake::{FakeNodes, PlanBehavior, cluster_cli, output_text};
use serde_json::Value;

fn stdout_json(output: &std::process::Output) -> Value {
    serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|error| panic!("{error}: {}", output_text(output)))
}

#[tokio::test]
async fn empty_nodes_become_one_cluster() {
    let nodes = FakeNodes::start(&[PlanBehavior::Accept; 6]).await;
    let output = nodes.create(&["--replicas", "2"]).await;
    assert_eq!(output.status.code(), Some(0), "{}", output_text(&output));
    assert_eq!(nodes.formed_count(), 6);
    let status = stdout_json(&cluster_cli(&["status", "--json", &nodes.address(3)]).await);
    assert_eq!(status["state"], "ok");
    assert_eq!(status["shards"].as_array().map(Vec::len), Some(2));
    assert_eq!(status["shards"][0]["nodes"][0]["memory_bytes"], 1_048_576);
}

#[tokio::test]
async fn empty_ca_directory_does_not_select_the_system_trust_store() {
    let dir = tempfile::tempdir().unwrap();
    let output = cluster_cli(&["ping", "--tls", "--cacertdir", dir.path().to_str().unwrap()]).await;
    assert!(output_text(&output).contains("no PEM certificate"), "{}", output_text(&output));
}

#[tokio::test]
async fn a_second_create_changes_nothing_and_succeeds() {
    let nodes = FakeNodes::start(&[PlanBehavior::Accept; 3]).await;
    let first = stdout_json(&nodes.create(&["--json"]).await);
    assert_eq!(first["formed"], true);
    let second = nodes.create(&["--json"]).await;
    assert_eq!(second.status.code(), Some(0));
    assert_eq!(stdout_json(&second)["formed"], false);
    let other_shard_size = nodes.create(&["--replicas", "0"]).await;
    assert_eq!(other_shard_size.status.code(), Some(4), "{}", output_text(&other_shard_size));
}

#[tokio::test]
async fn disconnect_after_accepting_plan_is_retried() {
    let nodes = FakeNodes::start(&[
        PlanBehavior::Accept,
        PlanBehavior::Disconnect,
        PlanBehavior::Disconnect,
    ])
    .await;
    let output = nodes.create(&[]).await;
    assert_eq!(output.status.code(), Some(0), "{}", output_text(&output));
    assert_eq!(nodes.formed_count(), 3);
}

#[tokio::test]
async fn server_without_a_plan_format_is_refused_before_any_node_changes() {
    let behaviors = [PlanBehavior::Accept, PlanBehavior::Accept, PlanBehavior::NoFormat];
    let nodes = FakeNodes::start(&behaviors).await;
    let output = nodes.create(&[]).await;
    assert!(output_text(&output).contains("is not a Quoris node"), "{}", output_text(&output));
    assert_eq!((output.status.code(), nodes.formed_count()), (Some(4), 0));
}

#[tokio::test]
async fn node_that_rejects_plan_is_reported() {
    let nodes =
        FakeNodes::start(&[PlanBehavior::Accept, PlanBehavior::Reject, PlanBehavior::Accept]).await;
    let output = nodes.create(&[]).await;
    assert_eq!(output.status.code(), Some(5), "{}", output_text(&output));
    let printed = output_text(&output);
    assert!(printed.contains(&nodes.address(1)) && printed.contains("plan rejected"), "{printed}");
    let rerun = nodes.create(&[]).await;
    assert_eq!(rerun.status.code(), Some(4), "{}", output_text(&rerun));
    assert!(
        output_text(&rerun).contains("but some of them have not received it"),
        "{}",
        output_text(&rerun)
    );
}

#[tokio::test]
async fn create_needs_confirmation_and_dry_run_changes_nothing() {
    let nodes = FakeNodes::start(&[PlanBehavior::Accept; 3]).await;
    let addresses = [nodes.address(0), nodes.address(1), nodes.address(2)];
    let [a, b, c] = addresses.each_ref().map(String::as_str);
    let unconfirmed = cluster_cli(&["create", a, b, c]).await;
    assert_eq!(unconfirmed.status.code(), Some(4), "{}", output_text(&unconfirmed));
    assert!(output_text(&unconfirmed).contains("add --yes"), "{}", output_text(&unconfirmed));
    let dry = cluster_cli(&["create", a, b, c, "--dry-run", "--json"]).await;
    assert_eq!(dry.status.code(), Some(0), "{}", output_text(&dry));
    assert!(
        stdout_json(&dry)["secret"].is_null(),
        "the secret must not be printed: {}",
        output_text(&dry)
    );
    assert_eq!(nodes.formed_count(), 0);
}

#[tokio::test]
async fn check_distinguishes_degraded_from_broken() {
    let mut nodes = FakeNodes::start_cluster().await;
    let check = async |seed: &str| cluster_cli(&["check", seed]).await;
    assert_eq!(check(&nodes.address(0)).await.status.code(), Some(0));
    nodes.kill(2).await;
    let degraded = check(&nodes.address(0)).await;
    assert_eq!(degraded.status.code(), Some(6), "{}", output_text(&degraded));
    assert!(output_text(&degraded).contains(&nodes.address(2)), "{}", output_text(&degraded));
    nodes.kill(1).await;
    let broken = check(&nodes.address(0)).await;
    assert_eq!(broken.status.code(), Some(1), "{}", output_text(&broken));
    let unreachable = check(&nodes.address(1)).await;
    assert_eq!(unreachable.status.code(), Some(3), "{}", output_text(&unreachable));
}

#[tokio::test]
async fn failover_promotes_follower_and_rejects_leader() {
    let nodes = FakeNodes::start_cluster().await;
    let failover = cluster_cli(&["failover", "--yes", "--json", &nodes.address(1)]).await;
    assert_eq!(failover.status.code(), Some(0), "{}", output_text(&failover));
    assert_eq!(stdout_json(&failover)["previous_leader"], nodes.address(0));
    let rerun = cluster_cli(&["failover", "--yes", &nodes.address(1)]).await;
    assert_eq!(rerun.status.code(), Some(4), "{}", output_text(&rerun));
}

#[tokio::test]
async fn log_events_merges_and_deduplicates() {
    let mut nodes = FakeNodes::start_cluster().await;
    let events = async |options: &[&str]| {
        cluster_cli(&[&["log", "events", &nodes.address(0)], options].concat()).await
    };
    let output = events(&["--json"]).await;
    assert_eq!(output.status.code(), Some(0), "{}", output_text(&output));
    let lines = output_text(&output);
    let printed_events: Vec<Value> = lines
        .lines()
        .map(|line| serde_json::from_str(line).expect("each line is valid JSON"))
        .collect();
    let names: Vec<_> = printed_events.iter().map(|event| &event["details"]["event"]).collect();
    assert_eq!(names, ["started", "started", "started", "node-lost"]);
    assert_eq!(printed_events[3]["time"], "1970-01-01T00:00:02.001Z");
    assert_eq!(events(&["--since", "yesterday"]).await.status.code(), Some(2));

    nodes.kill(2).await;
    let address = nodes.address(0);
    let output = cluster_cli(&["log", "events", &address]).await;
    assert_eq!(output.status.code(), Some(0), "{}", output_text(&output));
    assert_eq!(
        String::from_utf8_lossy(&output.stdout).lines().count(),
        3,
        "{}",
        output_text(&output)
    );
    assert!(output_text(&output).contains(&format!("skipping the events of {}", nodes.address(2))));
}

#[tokio::test]
async fn closed_stdout_is_not_an_error() {
    let script = "\"$0\" completions bash | head -n 1; exit \"${PIPESTATUS[0]}\"";
    let tool = env!("CARGO_BIN_EXE_cluster-cli");
    let mut command = tokio::process::Command::new("bash");
    let output = command.args(["-c", script, tool]).output().await.expect("failed to run bash");
    assert_eq!(output.status.code(), Some(0), "{}", output_text(&output));
    assert_eq!(output_text(&output).lines().count(), 1, "{}", output_text(&output));
}

#[tokio::test]
async fn errors_are_one_line() {
    let output = cluster_cli(&["ping", "127.0.0.1:1"]).await;
    assert_eq!(output.status.code(), Some(3));
    assert_eq!(output_text(&output).lines().count(), 1, "{}", output_text(&output));
}
