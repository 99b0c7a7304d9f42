//! Fault injection: one module per kind of fault or administrative action, and the random schedule
//! that combines them.
//!
//! Crashing a single node cannot reveal a missing fsync, so quorums and whole clusters are crashed
//! too.

pub mod clocks;
pub mod crashes;
pub mod disks;
pub mod file_loss;
pub mod leadership;
pub mod membership;
pub mod migrations;
pub mod network;
pub mod snapshots;
pub mod upgrades;

use std::fmt::Debug;
use std::rc::Rc;
use std::time::Duration;

use crate::harness::Harness;
use crate::profile::{ClusterSpec, FaultProfile};
use crate::random::Random;

/// A fault or administrative action applied to the cluster.
pub trait Fault: Debug {
    /// Starts the fault, or performs the instantaneous event.
    fn begin(&self, harness: &mut Harness);

    /// Ends the fault. Instantaneous events keep the default, which does nothing.
    fn end(&self, _harness: &mut Harness) {}
}

/// The start or the end of a fault.
#[derive(Clone, Debug)]
pub enum FaultEvent {
    Begin(Rc<dyn Fault>),
    End(Rc<dyn Fault>),
}

/// Fault events, each with its delay after the previous one.
pub type Schedule = Vec<(Duration, FaultEvent)>;

/// Generates a schedule of `count` lasting faults, with instantaneous events between and during
/// them.
pub fn random_schedule(
    rng: &mut Random,
    (profile, spec): (FaultProfile, ClusterSpec),
    count: usize,
) -> Schedule {
    let mut schedule = Schedule::new();
    for _ in 0..count {
        let fault = profile.random_fault(rng, spec);
        for (delay, event) in [
            (rng.millis(200, 1400), FaultEvent::Begin(Rc::clone(&fault))),
            (rng.millis(100, 2400), FaultEvent::End(fault)),
        ] {
            let mut remaining = delay;
            for _ in 0..profile.events_per_interval_max() {
                if rng.percent(40) {
                    remaining /= 2;
                    schedule.push((remaining, FaultEvent::Begin(profile.random_event(rng, spec))));
                }
            }
            schedule.push((remaining, event));
        }
    }
    schedule
}

/// Picks `count` distinct node indexes from `0..node_count`, in ascending order.
fn pick_nodes(rng: &mut Random, node_count: usize, count: usize) -> Vec<usize> {
    let mut remaining: Vec<usize> = (0..node_count).collect();
    while remaining.len() > count {
        remaining.remove(rng.below(remaining.len() as u64) as usize);
    }
    remaining
}

/// Picks a random index from `0..len`.
fn pick_index(rng: &mut Random, len: usize) -> usize {
    rng.below(len as u64) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    fn describe_schedule(seed: u64, profile: FaultProfile) -> Vec<String> {
        let schedule =
            random_schedule(&mut Random::new(seed), (profile, profile.cluster_spec()), 6);
        schedule.iter().map(|event| format!("{event:?}")).collect()
    }

    #[test]
    fn schedule_is_determined_by_seed() {
        assert_eq!(
            describe_schedule(1, FaultProfile::Outages),
            describe_schedule(1, FaultProfile::Outages)
        );
        assert_ne!(
            describe_schedule(1, FaultProfile::Outages),
            describe_schedule(2, FaultProfile::Outages)
        );
    }

    #[test]
    fn every_fault_kind_is_scheduled_by_some_seed() {
        let expected: &[(FaultProfile, &[&str])] = &[
            (
                FaultProfile::Outages,
                &["Crash([0])", "Crash([0, 1])", "Crash([0, 1, 2])", "CrashLeader"],
            ),
            (
                FaultProfile::Outages,
                &["Kill", "Partition", "Delay", "Snapshot", "TransferLeadership"],
            ),
            (
                FaultProfile::Storage,
                &["Write", "Sync", "Metadata", "DiskFull", "SlowSync", "BitFlip", "NoSpace"],
            ),
            (
                FaultProfile::Moves,
                &[
                    "StartMigration",
                    "CancelMigrations",
                    "PauseMigrations",
                    "CrashLeader",
                    "TransferLeadership",
                ],
            ),
            (FaultProfile::Members, &["AddNode", "RemoveNode", "CrashLeader"]),
            (FaultProfile::Clocks, &["ClockJump", "ClockSkew", "ChangeTimeouts", "IsolateLeader"]),
            (FaultProfile::Upgrades, &["Upgrade", "StartMigration", "CrashLeader"]),
        ];
        for (profile, kinds) in expected {
            let description: String =
                (0..40).flat_map(|seed| describe_schedule(seed, *profile)).collect();
            for kind in *kinds {
                assert!(description.contains(kind), "{profile:?} has no {kind}");
            }
        }
    }
}
