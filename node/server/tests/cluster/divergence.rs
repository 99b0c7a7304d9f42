//! Replica divergence: detection by `CLUSTER VERIFY`, and repair.

use crate::connection::Connection;
use crate::{POLL_INTERVAL, TestCluster, until};

/// Reads a key from one replica with `READONLY`.
fn replica_value(cluster: &TestCluster, at: usize, key: &str) -> Option<String> {
    let mut reader = Connection::connect(cluster.machines[at].port).ok()?;
    reader.try_query(&["READONLY"]).ok()?;
    reader.try_query(&["GET", key]).ok()
}

fn corrupt_replica(cluster: &TestCluster, at: usize) {
    // Otherwise replication could overwrite the corrupt value.
    until("the state is up to date", || (replica_value(cluster, at, "k7")? == "7").then_some(()));
    cluster.machines[at].corrupt_state(&["SET", "k7", "wrong"]);
    until("the replica is corrupt", || {
        (replica_value(cluster, at, "k7")? == "wrong").then_some(())
    });
}

/// Runs `CLUSTER VERIFY` and returns each replica's result as `equal/wrong/undecided`: the number
/// of equal replicas, the IDs of diverged ones, and the IDs of those that differ without a quorum
/// to decide.
fn verify_replicas(cluster: &TestCluster) -> Vec<String> {
    until("all have compared", || {
        let leader = cluster.leader(0)?;
        let before = cluster.try_query(leader, &["INFO", "replication"])?;
        let before: u64 = field(&before, "quoris_applied_index").parse().expect("a number");
        (cluster.try_query(leader, &["CLUSTER", "VERIFY"])? == "OK").then_some(())?;
        // If a replica skipped this round, the outer loop starts another.
        (0..500).find_map(|_| outcomes(cluster, before))
    })
}

/// Returns the replicas' results once all have a complete one for the same index after `before`.
#[expect(clippy::disallowed_methods, reason = "the test polls nodes on other threads in real time")]
fn outcomes(cluster: &TestCluster, before: u64) -> Option<Vec<String>> {
    std::thread::sleep(POLL_INTERVAL);
    let infos = (0..cluster.machines.len()).map(|at| cluster.try_query(at, &["CLUSTER", "INFO"]));
    let infos = infos.collect::<Option<Vec<_>>>()?;
    let index = field(&infos[0], "cluster_verified_index");
    let outcome = |info: &String| {
        let names = ["cluster_nodes_equal", "cluster_nodes_wrong", "cluster_nodes_at_odds"];
        let [equal, wrong, at_odds] = names.map(|name| field(info, name));
        let differ = [&wrong, &at_odds].into_iter().flat_map(|ids| ids.split(','));
        let differ = differ.filter(|id| !id.is_empty()).count();
        let knows_all = equal.parse::<usize>().ok()? + differ == cluster.machines.len();
        let is_same = field(info, "cluster_verified_index") == index;
        (knows_all && is_same).then(|| format!("{equal}/{wrong}/{at_odds}"))
    };
    let is_new = index.parse::<u64>().ok()? > before;
    infos.iter().map(outcome).collect::<Option<Vec<_>>>().filter(|_| is_new)
}

fn field(info: &str, name: &str) -> String {
    let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.unwrap_or_else(|| panic!("no {name} in {info}")).trim().to_owned()
}

#[test]
fn diverged_replica_is_detected_and_repaired() {
    let cluster = TestCluster::bootstrapped(3, 2);
    for n in 0..50 {
        assert_eq!(cluster.query_with_retries(0, &["SET", &format!("k{n}"), &n.to_string()]), "OK");
    }
    assert_eq!(verify_replicas(&cluster), ["3//"; 3], "nothing is wrong yet");
    for leads in [false, true] {
        let leader = cluster.wait_for_leader(0);
        let wrong = if leads { leader } else { (leader + 1) % 3 };
        corrupt_replica(&cluster, wrong);
        // Persist the corruption, so that a plain restart cannot repair it.
        assert_eq!(cluster.machines[wrong].query(&["SAVE"]), "OK");
        assert_eq!(cluster.query_with_retries(leader, &["CLUSTER", "VERIFY"]), "OK");
        until("the state is right again", || {
            (replica_value(&cluster, wrong, "k7")? == "7").then_some(())
        });
        // The repaired replica keeps applying writes.
        assert_eq!(
            cluster.query_with_retries(wrong, &["INCR", "k8"]),
            if leads { "10" } else { "9" }
        );
        cluster.wait_until_healthy(&[0, 1, 2]);
        until("all are equal", || (verify_replicas(&cluster) == ["3//"; 3]).then_some(()));
    }
}

#[test]
fn two_replicas_report_divergence_and_keep_serving() {
    let cluster = TestCluster::bootstrapped(2, 1);
    assert_eq!(cluster.query_with_retries(0, &["SET", "k7", "7"]), "OK");
    let leader = cluster.wait_for_leader(0);
    corrupt_replica(&cluster, 1 - leader);
    for output in verify_replicas(&cluster) {
        let both = output.strip_prefix("0//").expect("two replicas have no quorum to decide");
        assert!(cluster.machines.iter().all(|machine| both.contains(&machine.id())), "{both}");
    }
    assert_eq!(cluster.query_with_retries(0, &["GET", "k7"]), "7");
}
