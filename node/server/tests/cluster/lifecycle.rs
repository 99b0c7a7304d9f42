//! Cluster lifecycle: bootstrap, failover, power loss and address changes.

use std::time::Duration;

use crate::{TestCluster, plan, until};

#[test]
fn bootstrapped_cluster_serves_through_any_node() {
    let fleet = TestCluster::bootstrapped(6, 2);
    // `a` and `b` belong to different shards.
    for at in 0..6 {
        let value = format!("by {at}");
        for key in ["a", "b"] {
            assert_eq!(fleet.query_with_retries(at, &["SET", key, &value]), "OK");
            assert_eq!(fleet.query_with_retries(5 - at, &["GET", key]), value);
        }
    }
    let across = "-CROSSSLOT Keys in request don't hash to the same slot";
    for machine in &fleet.machines {
        assert_eq!(machine.query(&["MGET", "a", "b"]), across);
    }
}

#[test]
fn failover_loses_no_acknowledged_write() {
    let mut fleet = TestCluster::bootstrapped(3, 2);
    let written = |fleet: &TestCluster, from: u32, to: u32, via: usize| {
        for n in from..to {
            assert_eq!(
                fleet.query_with_retries(via, &["SET", &format!("k{n}"), &n.to_string()]),
                "OK"
            );
        }
    };
    written(&fleet, 0, 20, 0);
    let dead = fleet.wait_for_leader(0);
    fleet.machines[dead].crash();
    let other = (dead + 1) % 3;
    written(&fleet, 20, 40, other);
    for n in 0..40 {
        assert_eq!(fleet.query_with_retries(other, &["GET", &format!("k{n}")]), n.to_string());
    }
    // The old leader rejoins and catches up.
    fleet.machines[dead].power_on();
    fleet.wait_until_healthy(&[0, 1, 2]);
    let mut reader = fleet.machines[dead].connect();
    assert_eq!(reader.query(&["READONLY"]), "OK");
    until("the node has caught up", || (reader.query(&["GET", "k39"]) == "39").then_some(()));
    // Without READONLY, a follower redirects.
    let reply = fleet.machines[dead].query(&["GET", "k39"]);
    assert!(reply.starts_with("-MOVED ") || fleet.leader(0) == Some(dead), "{reply}");
}

#[test]
fn large_value_replicates_and_survives_failover() {
    let mut fleet = TestCluster::bootstrapped(3, 2);
    // About 30 replication chunks.
    let value = "0123456789abcdef".repeat(1 << 20);
    assert_eq!(fleet.query_with_retries(0, &["SET", "large", &value]), "OK");
    assert_eq!(fleet.query_with_retries(0, &["SET", "small", "behind it"]), "OK");
    let leader = fleet.wait_for_leader(0);
    for at in (0..3).filter(|at| *at != leader) {
        let mut reader = fleet.machines[at].connect();
        assert_eq!(reader.query(&["READONLY"]), "OK");
        let has_both = || (reader.query(&["GET", "small"]) == "behind it").then_some(());
        until("the follower has both", has_both);
        assert_eq!(reader.query(&["STRLEN", "large"]), value.len().to_string());
    }
    fleet.machines[leader].crash();
    assert!(fleet.query_with_retries((leader + 1) % 3, &["GET", "large"]) == value);
}

#[test]
fn scripts_are_limited_to_declared_slot_with_multiple_shards() {
    let fleet = TestCluster::bootstrapped(2, 0);
    let declared = ["EVAL", "return redis.call('SET', KEYS[1], 'v')", "1", "a"];
    assert_eq!(fleet.query_with_retries(0, &declared), "OK");
    // `a` and `b` belong to different shards.
    let foreign = ["EVAL", "return redis.call('SET', 'b', 'v')", "1", "a"];
    let replies = [0, 1].map(|at| fleet.machines[at].query(&foreign));
    let refused = |reply: &String| reply.contains("keys that do not hash to the same slot");
    assert_eq!(replies.iter().filter(|reply| refused(reply)).count(), 1, "{replies:?}");
    assert!(fleet.query_with_retries(0, &["EXISTS", "b"]).ends_with('0'));
}

#[test]
fn leader_without_quorum_reports_unknown_outcome() {
    let mut fleet = TestCluster::bootstrapped(3, 2);
    let leader = fleet.wait_for_leader(0);
    for at in (0..3).filter(|at| *at != leader) {
        fleet.machines[at].crash();
    }
    let reply = fleet.machines[leader].query(&["SET", "a", "1"]);
    assert!(reply.starts_with("-ERR outcome unknown"), "{reply}");
    let reply = fleet.machines[leader].query(&["GET", "a"]);
    assert!(reply.starts_with("-CLUSTERDOWN"), "{reply}");
    for at in (0..3).filter(|at| *at != leader) {
        fleet.machines[at].power_on();
    }
    assert_eq!(fleet.query_with_retries(leader, &["SET", "a", "2"]), "OK");
    assert_eq!(fleet.query_with_retries(leader, &["GET", "a"]), "2");
}

#[test]
fn cluster_survives_total_power_loss() {
    let mut fleet = TestCluster::bootstrapped(3, 2);
    assert_eq!(fleet.query_with_retries(0, &["SET", "a", "1"]), "OK");
    for machine in &mut fleet.machines {
        machine.crash();
    }
    for machine in &mut fleet.machines {
        machine.power_on();
    }
    fleet.wait_until_healthy(&[0, 1, 2]);
    assert_eq!(fleet.query_with_retries(1, &["GET", "a"]), "1");
}

#[test]
fn bootstrap_survives_power_loss() {
    for crashed in [0b001, 0b110, 0b111] {
        let mut fleet = TestCluster::standalone(3, 2);
        let plan = fleet.plan.to_json();
        for (at, machine) in fleet.machines.iter_mut().enumerate() {
            assert_eq!(machine.query(&["CLUSTER", "FORM", &plan]), "OK");
            if crashed & (1 << at) != 0 {
                machine.crash();
                machine.power_on();
            }
        }
        fleet.wait_until_healthy(&[0, 1, 2]);
        assert_eq!(fleet.query_with_retries(2, &["SET", "a", "1"]), "OK");
    }
}

#[test]
fn bootstrap_tolerates_late_and_duplicate_plans() {
    let fleet = TestCluster::standalone(3, 2);
    let form = |at: usize| fleet.machines[at].query(&["CLUSTER", "FORM", &fleet.plan.to_json()]);
    // Node 0, which bootstraps the Raft groups, receives the plan last.
    for at in [2, 2, 1, 2, 0, 1] {
        assert_eq!(retry_on_panic(|| form(at)), "OK");
    }
    fleet.wait_until_healthy(&[0, 1, 2]);
    assert_eq!(form(1), "OK");
    let other = plan(&fleet.machines, 2, 9).to_json();
    let refused = fleet.machines[1].query(&["CLUSTER", "FORM", &other]);
    let cluster = fleet.plan.cluster_id;
    assert!(
        refused.starts_with(&format!("-ERR this node already belongs to cluster {cluster}")),
        "{refused}"
    );
}

/// Retries `form`, because a node that restarts to apply the plan may close the connection.
fn retry_on_panic(mut form: impl FnMut() -> String) -> String {
    let mut attempt = || std::panic::catch_unwind(std::panic::AssertUnwindSafe(&mut form)).ok();
    until("the node answers", &mut attempt)
}

#[test]
fn address_changes_survive_full_restart() {
    let mut fleet = TestCluster::bootstrapped(3, 2);
    assert_eq!(fleet.query_with_retries(0, &["SET", "a", "1"]), "OK");
    for at in 0..3 {
        fleet.machines[at].crash();
        fleet.machines[at].relocate();
        fleet.machines[at].power_on();
        let own = fleet.machines[at].port;
        for seen_by in 0..3 {
            until("all nodes know the new address", || {
                let nodes = fleet.try_query(seen_by, &["CLUSTER", "NODES"])?;
                nodes.contains(&format!("127.0.0.1:{own}@")).then_some(())
            });
        }
    }
    // Every address in the bootstrap plan is now stale.
    for machine in &mut fleet.machines {
        machine.crash();
    }
    for machine in &mut fleet.machines {
        machine.power_on();
    }
    fleet.wait_until_healthy(&[0, 1, 2]);
    assert_eq!(fleet.query_with_retries(2, &["GET", "a"]), "1");
}

#[test]
fn cluster_failover_promotes_follower() {
    let fleet = TestCluster::bootstrapped(3, 2);
    for option in [&[][..], &["FORCE"], &["takeover"]] {
        let leader = fleet.wait_for_leader(0);
        let failover = [&["CLUSTER", "FAILOVER"], option].concat();
        let refused = "-ERR You should send CLUSTER FAILOVER to a replica";
        assert_eq!(fleet.machines[leader].query(&failover), refused);
        let follower = (leader + 1) % 3;
        assert_eq!(fleet.machines[follower].query(&failover), "OK");
        until("the follower leads", || (fleet.leader(0) == Some(follower)).then_some(()));
        for seen_by in 0..3 {
            until("all nodes report the new leader", || {
                let slots = fleet.try_query(seen_by, &["CLUSTER", "SLOTS"])?;
                let port = fleet.machines[follower].port;
                slots.starts_with(&format!("[[0 16383 [127.0.0.1 {port} ")).then_some(())
            });
        }
    }
}

#[test]
fn minority_acknowledges_no_writes_and_stops_reads() {
    let mut fleet = TestCluster::bootstrapped(3, 2);
    assert_eq!(fleet.query_with_retries(0, &["SET", "a", "1"]), "OK");
    let leader = fleet.wait_for_leader(0);
    let others = [(leader + 1) % 3, (leader + 2) % 3];
    for at in others {
        fleet.machines[at].crash();
    }
    let mut writer = fleet.machines[leader].connect();
    writer.set_read_timeout(Duration::from_millis(500));
    // The write may block until a quorum returns, but it must not be acknowledged.
    let written = writer.try_query(&["SET", "a", "2"]);
    assert!(!matches!(written.as_deref(), Ok("OK")), "a write was acknowledged by one of three");
    until("the lease has run out", || {
        let reply = fleet.machines[leader].query(&["GET", "a"]);
        assert!(reply == "1" || reply.starts_with('-'), "{reply}");
        reply.starts_with('-').then_some(())
    });
    for at in others {
        fleet.machines[at].power_on();
    }
    fleet.wait_until_healthy(&[0, 1, 2]);
    assert!(["1", "2"].contains(&fleet.query_with_retries(0, &["GET", "a"]).as_str()));
}
