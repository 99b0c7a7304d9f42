//! Tests of the simulation itself: it is deterministic, it passes, and its checkers detect injected
//! bugs.

use std::process::{Command, Output};

use quoris_simulation::Scenario;
use quoris_simulation::profile::FaultProfile;
use quoris_simulation::workload::Workload;

fn simulate(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_simulate"))
        .args(arguments)
        .output()
        .expect("failed to run the simulate binary")
}

#[test]
fn same_seed_gives_same_trace_across_processes() {
    let arguments = ["--seeds", "1", "--from", "4711", "--trace"];
    let (first, second) = (simulate(&arguments), simulate(&arguments));
    assert!(first.status.success(), "{}", String::from_utf8_lossy(&first.stdout));
    assert!(first.stdout.len() > 10_000, "the trace is too short");
    assert!(first.stdout == second.stdout, "two processes produced different traces for one seed");
}

#[test]
fn invariants_hold_under_faults() {
    for seed in 1..=4 {
        let report = Scenario::new(seed).run();
        assert_eq!(report.violation, None, "seed {seed}");
        assert!(report.operations > 500, "seed {seed}: only {} operations", report.operations);
    }
}

/// With the `Members` seed, a leader must contact a node whose address it does not know yet. With
/// the `Unsynced` seed, it purges entries that it is sending to a follower that lost part of its
/// log.
#[test]
fn invariants_hold_in_every_profile() {
    for (profile, seed) in [
        (FaultProfile::Storage, 1),
        (FaultProfile::Moves, 1),
        (FaultProfile::Members, 67),
        (FaultProfile::Clocks, 1),
        (FaultProfile::Upgrades, 1),
        (FaultProfile::Unsynced, 23),
        (FaultProfile::Losses, 1),
    ] {
        let report = Scenario { profile: Some(profile), ..Scenario::new(seed) }.run();
        assert_eq!(report.violation, None, "{profile:?}");
    }
}

#[test]
fn invariants_hold_with_three_shards() {
    let report = Scenario { shards: Some(3), ..Scenario::new(1) }.run();
    assert_eq!(report.violation, None);
}

/// These seeds pass when fsync works. Without it, either an acknowledged write is lost, or a
/// replica stops because it has entries that the others lost.
#[test]
fn detects_missing_fsync() {
    let output = simulate(&["--seeds", "4", "--from", "1", "--lying-disks"]);
    assert!(!output.status.success(), "no run failed although fsync was disabled");
}

/// These workloads use non-idempotent commands, so retrying after an unknown outcome must cause a
/// violation. This shows that faults hit in-flight requests and that the checkers detect the
/// duplicates.
#[test]
fn detects_unsafe_client_retries() {
    for workload in [Workload::Queues, Workload::Relays, Workload::Groups, Workload::Scripts] {
        let only = Some(workload);
        let unsafe_retries =
            |seed| Scenario { workload: only, clients_retry_safely: false, ..Scenario::new(seed) };
        let detected = (1..=10).any(|seed| unsafe_retries(seed).run().violation.is_some());
        assert!(detected, "{workload:?}: no seed detected a duplicate");
    }
}

#[test]
fn blocking_stream_and_script_workloads_survive_faults() {
    for workload in [Workload::Queues, Workload::Relays, Workload::Groups, Workload::Scripts] {
        let report = Scenario { workload: Some(workload), ..Scenario::new(1) }.run();
        assert_eq!(report.violation, None, "{workload:?}");
        assert!(report.operations > 100, "{workload:?}: only {}", report.operations);
    }
}
