//! A rolling upgrade to a next engine version.

use quoris_shard::{ENGINE_VERSION, testing};

use crate::cluster::{TestCluster, wait_until};

const NEXT: u32 = ENGINE_VERSION + 1;

/// Writes a key, and returns the version of the leader's last entry.
fn version_of_a_write(cluster: &TestCluster) -> u32 {
    cluster.query_with_retries(0, &["SET", "key", "1"]);
    cluster.machines[cluster.wait_for_leader(0)].on_node_thread(|server| {
        testing::engine(&server.shard).borrow().last_stamp().engine_version
    })
}

#[test]
fn version_is_enabled_by_the_last_upgrade_and_survives_a_restart_with_an_absent_node() {
    let mut cluster = TestCluster::bootstrapped(3, 2);
    for index in 0..3 {
        assert_eq!(version_of_a_write(&cluster), ENGINE_VERSION);
        let machine = &mut cluster.machines[index];
        machine.crash();
        machine.engine_version = NEXT;
        machine.power_on();
    }
    wait_until("the version is enabled", || (version_of_a_write(&cluster) == NEXT).then_some(()));
    for machine in &mut cluster.machines {
        machine.crash();
    }
    for machine in &mut cluster.machines[..2] {
        machine.power_on();
    }
    wait_until("two nodes keep the version", || {
        (version_of_a_write(&cluster) == NEXT).then_some(())
    });
}
