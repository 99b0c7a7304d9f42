//! Tests of the simulation itself: it is deterministic, it passes, and its checkers detect injected
//! bugs.

use std::process::{Command, Output};

use quoris_simulation::Scenario;
use quoris_simulation::theme::Theme;
use quoris_simulation::workload::Workload;

fn simulate(arguments: &[&str]) -> Output {
    Command::new(env!("CARGO_BIN_EXE_simulate"))
        .args(arguments)
        .output()
        .expect("cargo has built the program")
}

#[test]
fn a_seed_gives_the_same_trace_in_two_processes() {
    let arguments = ["--seeds", "1", "--from", "4711", "--trace"];
    let (one, other) = (simulate(&arguments), simulate(&arguments));
    assert!(one.status.success(), "{}", String::from_utf8_lossy(&one.stdout));
    assert!(one.stdout.len() > 10_000, "the trace is too short");
    assert!(one.stdout == other.stdout, "two processes made different runs of one seed");
}

#[test]
fn faults_break_no_invariant() {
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
fn every_theme_breaks_no_invariant() {
    for (theme, seed) in [
        (Theme::Storage, 1),
        (Theme::Moves, 1),
        (Theme::Members, 67),
        (Theme::Clocks, 1),
        (Theme::Upgrades, 1),
        (Theme::Unsynced, 23),
        (Theme::Losses, 1),
    ] {
        let report = Scenario { theme: Some(theme), ..Scenario::new(seed) }.run();
        assert_eq!(report.violation, None, "{theme:?}");
    }
}

#[test]
fn three_shards_live_through_faults_too() {
    let report = Scenario { shards: Some(3), ..Scenario::new(1) }.run();
    assert_eq!(report.violation, None);
}

/// These seeds pass when fsync works. Without it, either an acknowledged write is lost, or a
/// replica stops because it has entries that the others lost.
#[test]
fn a_missing_fsync_is_noticed() {
    let output = simulate(&["--seeds", "4", "--from", "1", "--lying-disks"]);
    assert!(!output.status.success(), "no run failed although fsync was disabled");
}

/// These workloads use non-idempotent commands, so retrying after an unknown outcome must cause a
/// violation. This shows that faults hit in-flight requests and that the checkers detect the
/// duplicates.
#[test]
fn clients_that_ask_again_are_noticed() {
    for workload in [Workload::Queues, Workload::Relays, Workload::Groups, Workload::Scripts] {
        let only = Some(workload);
        let careless = |seed| Scenario { only, clients_are_careful: false, ..Scenario::new(seed) };
        let noticed = (1..=10).any(|seed| careless(seed).run().violation.is_some());
        assert!(noticed, "{workload:?}: no seed showed that something was done twice");
    }
}

#[test]
fn waiting_claiming_and_scripts_live_through_faults() {
    for workload in [Workload::Queues, Workload::Relays, Workload::Groups, Workload::Scripts] {
        let report = Scenario { only: Some(workload), ..Scenario::new(1) }.run();
        assert_eq!(report.violation, None, "{workload:?}");
        assert!(report.operations > 100, "{workload:?}: only {}", report.operations);
    }
}
