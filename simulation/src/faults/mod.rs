//! Fault injection: one module per kind of fault or administrative action, and the random schedule
//! that combines them.
//!
//! Crashing a single node cannot reveal a missing fsync, so quorums and whole clusters are crashed
//! too.

pub mod backups;
pub mod clocks;
pub mod colocation;
pub mod crashes;
pub mod disasters;
pub mod disks;
pub mod divergence;
pub mod elections;
pub mod file_loss;
pub mod gray;
pub mod leadership;
pub mod maintenance;
pub mod membership;
pub mod memory;
pub mod migrations;
pub mod network;
pub mod redis_replica;
pub mod restarts;
pub mod scripts;
pub mod secrets;
pub mod sites;
pub mod snapshots;
pub mod stalls;
pub mod upgrades;
pub mod vanishing;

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

    /// Called after every simulation step while the fault lasts.
    fn after_step(&self, _harness: &mut Harness) {}

    /// Checks how the cluster has reacted so far. Called after every step while the fault lasts.
    fn check(&self, _harness: &Harness) -> Result<(), String> {
        Ok(())
    }

    /// Added to the random duration of a lasting fault.
    fn extra_duration(&self) -> Duration {
        Duration::ZERO
    }

    /// Ends the fault. Instantaneous events keep the default, which does nothing.
    fn end(&self, _harness: &mut Harness) {}
}

/// A fault that keeps no state between its start and its end.
struct Stateless<B, E> {
    /// The fault's name and parameters, for the trace.
    description: String,
    begin: B,
    end: E,
}

impl<B, E> Debug for Stateless<B, E> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.description)
    }
}

impl<B: Fn(&mut Harness), E: Fn(&mut Harness)> Fault for Stateless<B, E> {
    fn begin(&self, harness: &mut Harness) {
        (self.begin)(harness);
    }

    fn end(&self, harness: &mut Harness) {
        (self.end)(harness);
    }
}

/// A fault that lasts from `begin` to `end`.
fn lasting(
    description: String,
    begin: impl Fn(&mut Harness) + 'static,
    end: impl Fn(&mut Harness) + 'static,
) -> Rc<dyn Fault> {
    Rc::new(Stateless { description, begin, end })
}

/// An action that needs no undoing.
fn event(description: String, run: impl Fn(&mut Harness) + 'static) -> Rc<dyn Fault> {
    lasting(description, run, |_| {})
}

/// Formats a name and variables like a struct: `Upgrade { node: 1 }`.
macro_rules! describe {
    ($name:ident, $($variable:ident),+) => {{
        let fields = [$(format!("{}: {:?}", stringify!($variable), $variable)),+];
        format!("{} {{ {} }}", stringify!($name), fields.join(", "))
    }};
}
use describe;

/// A fault with its period, counted from the start of the workloads. An instantaneous event starts
/// and ends at the same time.
#[derive(Clone, Debug)]
pub struct ScheduledFault {
    pub start: Duration,
    pub end: Duration,
    pub fault: Rc<dyn Fault>,
}

/// Generates `count` consecutive lasting faults, with instantaneous events between and during them.
/// If the profile allows it, further faults may overlap them. The result is ordered by start.
pub fn random_schedule(
    rng: &mut Random,
    (profile, spec): (FaultProfile, ClusterSpec),
    count: usize,
) -> Vec<ScheduledFault> {
    let mut schedule = Vec::new();
    let sequences = if profile.allows_overlap() && rng.percent(40) { 2 } else { 1 };
    for count in [count, count / 2].into_iter().take(sequences) {
        let mut end = Duration::ZERO;
        for _ in 0..count {
            let start = end + rng.millis(200, 1400);
            let (duration, fault) = (rng.millis(100, 2400), profile.random_fault(rng, spec));
            end = start + duration + fault.extra_duration();
            schedule.push(ScheduledFault { start, end, fault });
        }
    }
    let length = schedule.iter().map(|fault| fault.end).max().unwrap_or_default();
    for _ in 0..rng.below(profile.events_max() + 1) {
        let start = rng.millis(0, length.as_millis() as u64);
        schedule.push(ScheduledFault { start, end: start, fault: profile.random_event(rng, spec) });
    }
    schedule.sort_by_key(|fault| fault.start);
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
        let mut rng = Random::new(seed);
        let spec = profile.random_spec(&mut rng);
        let schedule = random_schedule(&mut rng, (profile, spec), 6);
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
                &["Kill", "Partition", "Delay", "Snapshot", "TransferLeadership", "RunawayScript"],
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
            (
                FaultProfile::Clocks,
                &["ClockJump", "SharedJump", "ClockSkew", "ChangeTimeouts", "IsolateLeader"],
            ),
            (
                FaultProfile::Upgrades,
                &["CompleteUpgrade", "Downgrade", "Finalize", "StartMigration", "CrashLeader"],
            ),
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
