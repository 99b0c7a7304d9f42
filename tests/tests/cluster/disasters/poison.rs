//! Commands that crash every replica: safe mode, and skipping the command with `recover`.

use quoris_tests::client::{RespConnection, query, text};
use quoris_tests::cluster::Cluster;
use quoris_tests::node::Node;
use quoris_tests::subprocess::cli;
use quoris_tests::wait;

use super::{
    ARGUMENTS, FIRST, assert_filled, fill, kill, recover, running_addresses, send,
    start_with_archive, wait_for_finding, wait_until_check_passes, wait_until_replicated,
};

/// Restarts crashed nodes, as a service manager does, until `is_done`.
fn supervise(cluster: &mut Cluster, is_done: impl Fn(&Cluster) -> bool) {
    let mut has_crashed = vec![false; cluster.nodes.len()];
    wait::until("the nodes stay up", || {
        for (node, has_crashed) in cluster.nodes.iter_mut().zip(&mut has_crashed) {
            node.allow_crash("DEBUG ABORT-ON-APPLY", "the recovery from this panic is under test");
            if node.has_exited() {
                *has_crashed = true;
                node.kill();
                node.spawn();
            }
        }
        is_done(cluster).then_some(())
    });
    // Safe mode survives a restart.
    for (node, has_crashed) in cluster.nodes.iter_mut().zip(has_crashed) {
        if has_crashed {
            node.kill();
            node.restart();
        }
    }
}

fn is_in_safe_mode(node: &Node) -> bool {
    query(node.address(), &format!("GET {FIRST}"))
        .is_ok_and(|reply| text(&reply).contains("safe mode"))
}

/// Sends a poison command between two writes that share its log entry.
fn send_poison(leader: &Node) {
    let mut conn = RespConnection::connect(leader.address()).expect("failed to connect");
    let batch = format!("INCR {FIRST}before\r\nDEBUG ABORT-ON-APPLY\r\nINCR {FIRST}after\r\n");
    conn.send(batch.as_bytes()).expect("failed to send");
    while conn.reply().is_ok() {}
}

#[test]
fn a_poison_command_is_skipped_on_all_replicas() {
    let (mut cluster, files) = start_with_archive(1, 3);
    fill(&cluster, "value");
    let (backup, archive) = (files.back_up(&cluster, "backup"), files.path("archive"));
    send_poison(&cluster.nodes[cluster.leader_of(FIRST)]);
    // The last replica is without a leader if its log lacks the entry.
    supervise(&mut cluster, |cluster| {
        let states = cluster.nodes.iter().map(|node| query(node.address(), "CLUSTER HEALTH"));
        let states: Vec<String> = states.flatten().map(|reply| text(&reply)).collect();
        let stopped = states.iter().filter(|state| state.contains("safe mode")).count();
        let last_index = |node: &Node| {
            let reply = query(node.address(), r#"CLUSTER RECOVER {"request":"status"}"#).ok()?;
            let json: serde_json::Value = serde_json::from_str(&text(&reply)).ok()?;
            let last = &json["shard_log"]["last"];
            Some((last[0].as_u64(), last[1].as_u64(), json["poison"].is_null()))
        };
        let logs: Vec<_> = cluster.nodes.iter().filter_map(last_index).collect();
        let can_lead = |own: &(_, _, bool)| {
            own.2 && logs.iter().any(|it| !it.2 && (it.0, it.1) <= (own.0, own.1))
        };
        logs.len() == 3 && stopped >= 2 && !logs.iter().any(can_lead)
    });
    wait_for_finding(&cluster, "is in safe mode: `quoris.abort` in log entry");

    recover(&cluster, &[]).success();
    for node in &cluster.nodes {
        wait_until_replicated(node, &format!("{FIRST}before"), "1");
        wait_until_replicated(node, &format!("{FIRST}after"), "1");
    }
    wait::until("the event is recorded", || {
        let events = cli(&["log", "events", &running_addresses(&cluster)[0]]).stdout;
        events.contains("skips `quoris.abort`").then_some(())
    });
    wait::until("the archive can be replayed", || {
        let output = cli(&["backup", "verify", &backup, "--until", "0s", "--archive", &archive]);
        (output.code == Some(0)).then_some(())
    });
    // The entry is still in the log.
    kill(&mut cluster, &[0, 1, 2]);
    cluster.nodes.iter_mut().for_each(Node::restart);
    assert_filled(&cluster, "value");
    wait_until_check_passes(&cluster);
}

#[test]
fn a_standalone_node_recovers_from_two_poison_commands() {
    let mut cluster = Cluster::from_nodes(1, vec![Node::start(&ARGUMENTS)]);
    for count in ["1", "2"] {
        send_poison(&cluster.nodes[0]);
        supervise(&mut cluster, |cluster| is_in_safe_mode(&cluster.nodes[0]));
        assert!(is_in_safe_mode(&cluster.nodes[0]));
        recover(&cluster, &[]).success();
        assert_eq!(send(&cluster, &format!("GET {FIRST}after")), count);
    }
}
