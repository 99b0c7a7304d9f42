//! The disk budget: no write fails for lack of space, however small the disks are.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use quoris_storage::Disk as _;

use super::{call, leader_and_followers, run_for, run_until, start_cluster};
use crate::client::connect;
use crate::disk::{ARCHIVE_DIR, DATA_DIR, write_file};
use crate::harness::Harness;
use crate::profile::ClusterSpec;
use crate::system_clock::SystemClock;

const DISK_BYTES: u64 = 4 << 20;
const VALUE_BYTES: usize = 32 << 10;
const WRITERS: usize = 4;
/// This many writes would fill a disk three times.
const WRITES: usize = 3 * DISK_BYTES as usize / VALUE_BYTES;

/// Sends [`WRITES`] commands to `node` that set `key_count` keys in turn. Returns the errors.
fn write(harness: &mut Harness, clock: &SystemClock, node: usize, key_count: usize) -> Vec<String> {
    let errors = Rc::new(RefCell::new(Vec::new()));
    for writer in 0..WRITERS {
        let errors = Rc::clone(&errors);
        harness.spawn_admin_task(async move |admin| {
            let mut connection = connect(&admin.address(node)).await.unwrap();
            let value = "v".repeat(VALUE_BYTES);
            for number in (writer..WRITES).step_by(WRITERS) {
                let key = format!("key:{}", number % key_count);
                let reply = connection.query(&["SET", &key, &value]).await.unwrap();
                errors.borrow_mut().extend(reply.as_error().map(str::to_owned));
            }
        });
    }
    run_until(harness, clock, Harness::admin_tasks_done);
    errors.take()
}

fn set_capacity(harness: &Harness, nodes: &[usize], bytes: u64) {
    nodes.iter().for_each(|node| harness.nodes.disk(*node).set_capacity(bytes));
}

#[track_caller]
fn assert_no_disk_was_full(harness: &mut Harness, clock: &SystemClock) {
    run_until(harness, clock, |it| it.nodes.are_caught_up());
    assert_eq!([0, 1, 2].map(|node| harness.nodes.disk(node).fault_count()), [0; 3]);
}

#[test]
fn overwrites_continue_on_small_disks_and_after_a_power_failure() {
    let clock = &SystemClock::simulate();
    let harness = &mut start_cluster(ClusterSpec::ONE_SHARD);
    set_capacity(harness, &[0, 1, 2], DISK_BYTES);
    for _ in 0..2 {
        let [leader, ..] = leader_and_followers(harness, clock);
        assert_eq!(write(harness, clock, leader, 20), [""; 0]);
        assert_no_disk_was_full(harness, clock);
        (0..3).for_each(|node| harness.nodes.crash(&mut harness.sim, node));
        harness.nodes.restart_stopped(&mut harness.sim);
    }
}

#[test]
fn the_voter_with_the_smallest_volume_limits_the_data() {
    let clock = &SystemClock::simulate();
    let harness = &mut start_cluster(ClusterSpec::ONE_SHARD);
    let [leader, small, other] = leader_and_followers(harness, clock);
    set_capacity(harness, &[small], DISK_BYTES);
    // Every commit now needs the small volume.
    harness.nodes.kill(&mut harness.sim, other);
    run_for(harness, clock, Duration::from_secs(2));
    assert_eq!(write(harness, clock, leader, 20), [""; 0]);

    harness.nodes.restart(&mut harness.sim, other);
    run_until(harness, clock, |it| it.nodes.running().count() == 3 && it.nodes.are_caught_up());
    let errors = write(harness, clock, leader, WRITES);
    assert!(errors.iter().all(|error| error.contains("disk has no space")), "{errors:?}");
    let key_count = call(harness, clock, leader, &["DBSIZE"]).as_integer().unwrap();
    assert!((32..64).contains(&key_count), "{key_count} keys take 25 to 50 % of the volume");
    assert_no_disk_was_full(harness, clock);

    call(harness, clock, leader, &["FLUSHALL"]);
    run_for(harness, clock, Duration::from_secs(2));
    assert_eq!(write(harness, clock, leader, 20), [""; 0]);
    assert_no_disk_was_full(harness, clock);
}

#[test]
fn other_files_on_the_disk_of_one_node_do_not_stop_the_shard() {
    let clock = &SystemClock::simulate();
    let harness = &mut start_cluster(ClusterSpec::ONE_SHARD);
    set_capacity(harness, &[0, 1, 2], DISK_BYTES);
    let [filled, ..] = leader_and_followers(harness, clock);
    let ballast = Path::new(DATA_DIR).join("ballast");
    write_file(harness.nodes.disk(filled), &ballast, &vec![0; DISK_BYTES as usize / 10 * 9]);
    run_until(harness, clock, |it| it.nodes.leaders().iter().any(|leader| *leader != filled));

    let [leader, ..] = leader_and_followers(harness, clock);
    assert_eq!(write(harness, clock, leader, 20), [""; 0]);
    harness.nodes.disk(filled).remove_file(&ballast).unwrap();
    assert_no_disk_was_full(harness, clock);
}

#[test]
fn unarchived_log_is_dropped_only_if_the_archive_fails() {
    let clock = &SystemClock::simulate();
    let harness = &mut start_cluster(ClusterSpec::ONE_SHARD);
    set_capacity(harness, &[0, 1, 2], DISK_BYTES);
    harness.nodes.shared_disk().create_dir_all(Path::new(ARCHIVE_DIR)).unwrap();
    for machine in harness.nodes.machines() {
        machine.settings.borrow_mut().set("archive-dir", ARCHIVE_DIR);
    }
    let [leader, ..] = leader_and_followers(harness, clock);
    for is_failing in [false, true] {
        harness.nodes.shared_disk().set_full(is_failing);
        assert_eq!(write(harness, clock, leader, 20), [""; 0]);
        assert_no_disk_was_full(harness, clock);
        let info = call(harness, clock, leader, &["INFO", "persistence"]);
        assert_eq!(info.as_str().unwrap().contains("quoris_archive_gaps:0\r"), !is_failing);
    }
}
