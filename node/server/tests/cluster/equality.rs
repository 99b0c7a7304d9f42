//! Replica divergence: detection by `CLUSTER VERIFY`, and repair.

use crate::wire::Wire;
use crate::{Fleet, LOOK, until};

/// Reads a key from one replica with `READONLY`.
fn held(fleet: &Fleet, at: usize, key: &str) -> Option<String> {
    let mut reader = Wire::connect(fleet.machines[at].port).ok()?;
    reader.try_ask(&["READONLY"]).ok()?;
    reader.try_ask(&["GET", key]).ok()
}

fn spoil(fleet: &Fleet, at: usize) {
    // Otherwise replication could overwrite the corrupt value.
    until("the state is up to date", || (held(fleet, at, "k7")? == "7").then_some(()));
    fleet.machines[at].spoil(&["SET", "k7", "wrong"]);
    until("the replica is corrupt", || (held(fleet, at, "k7")? == "wrong").then_some(()));
}

/// Runs `CLUSTER VERIFY` and returns each replica's result as `equal/wrong/undecided`: the number
/// of equal replicas, the IDs of diverged ones, and the IDs of those that differ without a quorum
/// to decide.
fn compared(fleet: &Fleet) -> Vec<String> {
    until("all have compared", || {
        let leader = fleet.leader(0)?;
        let before = fleet.try_ask(leader, &["INFO", "replication"])?;
        let before: u64 = field(&before, "quoris_applied_index").parse().expect("a number");
        (fleet.try_ask(leader, &["CLUSTER", "VERIFY"])? == "OK").then_some(())?;
        // If a replica skipped this round, the outer loop starts another.
        (0..500).find_map(|_| outcomes(fleet, before))
    })
}

/// Returns the replicas' results once all have a complete one for the same index after `before`.
#[expect(clippy::disallowed_methods, reason = "the test polls nodes on other threads in real time")]
fn outcomes(fleet: &Fleet, before: u64) -> Option<Vec<String>> {
    std::thread::sleep(LOOK);
    let infos = (0..fleet.machines.len()).map(|at| fleet.try_ask(at, &["CLUSTER", "INFO"]));
    let infos = infos.collect::<Option<Vec<_>>>()?;
    let index = field(&infos[0], "cluster_verified_index");
    let outcome = |info: &String| {
        let names = ["cluster_nodes_equal", "cluster_nodes_wrong", "cluster_nodes_at_odds"];
        let [equal, wrong, at_odds] = names.map(|name| field(info, name));
        let differ = [&wrong, &at_odds].into_iter().flat_map(|ids| ids.split(','));
        let differ = differ.filter(|id| !id.is_empty()).count();
        let knows_all = equal.parse::<usize>().ok()? + differ == fleet.machines.len();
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
fn a_replica_that_differs_is_found_and_comes_back_equal() {
    let fleet = Fleet::formed(3, 2);
    for n in 0..50 {
        assert_eq!(fleet.insist(0, &["SET", &format!("k{n}"), &n.to_string()]), "OK");
    }
    assert_eq!(compared(&fleet), ["3//"; 3], "nothing is wrong yet");
    for leads in [false, true] {
        let leader = fleet.wait_for_leader(0);
        let wrong = if leads { leader } else { (leader + 1) % 3 };
        spoil(&fleet, wrong);
        // Persist the corruption, so that a plain restart cannot repair it.
        assert_eq!(fleet.machines[wrong].ask(&["SAVE"]), "OK");
        assert_eq!(fleet.insist(leader, &["CLUSTER", "VERIFY"]), "OK");
        until("the state is right again", || (held(&fleet, wrong, "k7")? == "7").then_some(()));
        // The repaired replica keeps applying writes.
        assert_eq!(fleet.insist(wrong, &["INCR", "k8"]), if leads { "10" } else { "9" });
        fleet.wait_until_whole(&[0, 1, 2]);
        until("all are equal", || (compared(&fleet) == ["3//"; 3]).then_some(()));
    }
}

#[test]
fn two_replicas_that_differ_both_say_so_and_go_on() {
    let fleet = Fleet::formed(2, 1);
    assert_eq!(fleet.insist(0, &["SET", "k7", "7"]), "OK");
    let leader = fleet.wait_for_leader(0);
    spoil(&fleet, 1 - leader);
    for said in compared(&fleet) {
        let both = said.strip_prefix("0//").expect("two replicas have no quorum to decide");
        assert!(fleet.machines.iter().all(|machine| both.contains(&machine.id())), "{both}");
    }
    assert_eq!(fleet.insist(0, &["GET", "k7"]), "7");
}
