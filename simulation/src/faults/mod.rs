//! Fault injection: one module per kind of fault or operator action, and the random schedule that
//! combines them.
//!
//! Crashing a single node cannot reveal a missing fsync, so quorums and whole clusters are crashed
//! too.

pub mod clocks;
pub mod disks;
pub mod leaders;
pub mod links;
pub mod losses;
pub mod members;
pub mod moves;
pub mod power;
pub mod releases;
pub mod snapshots;

use std::fmt::Debug;
use std::rc::Rc;
use std::time::Duration;

use crate::random::Random;
use crate::stage::Stage;
use crate::theme::{Shape, Theme};

/// A fault or operator action applied to the cluster.
pub trait Fault: Debug {
    fn strike(&self, stage: &mut Stage);

    /// Ends the fault. Instantaneous events keep the default, which does nothing.
    fn end(&self, _stage: &mut Stage) {}
}

/// The start or the end of a fault.
#[derive(Clone, Debug)]
pub enum Turn {
    Begin(Rc<dyn Fault>),
    End(Rc<dyn Fault>),
}

/// Fault events, each with its delay after the previous one.
pub type Schedule = Vec<(Duration, Turn)>;

/// Generates a schedule of `count` lasting faults, with instantaneous events between and during
/// them.
pub fn schedule(random: &mut Random, (theme, shape): (Theme, Shape), count: usize) -> Schedule {
    let mut schedule = Schedule::new();
    for _ in 0..count {
        let fault = theme.fault(random, shape);
        for (pause, turn) in [
            (random.millis(200, 1400), Turn::Begin(Rc::clone(&fault))),
            (random.millis(100, 2400), Turn::End(fault)),
        ] {
            let mut left = pause;
            for _ in 0..theme.events_per_pause() {
                if random.percent(40) {
                    left /= 2;
                    schedule.push((left, Turn::Begin(theme.event(random, shape))));
                }
            }
            schedule.push((left, turn));
        }
    }
    schedule
}

/// Picks `count` distinct node indexes from `0..nodes`, in ascending order.
fn some_of(random: &mut Random, nodes: usize, count: usize) -> Vec<usize> {
    let mut left: Vec<usize> = (0..nodes).collect();
    while left.len() > count {
        left.remove(random.below(left.len() as u64) as usize);
    }
    left
}

fn one_of(random: &mut Random, nodes: usize) -> usize {
    random.below(nodes as u64) as usize
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(seed: u64, theme: Theme) -> Vec<String> {
        let schedule = schedule(&mut Random::new(seed), (theme, theme.shape()), 6);
        schedule.iter().map(|turn| format!("{turn:?}")).collect()
    }

    #[test]
    fn a_seed_always_gives_the_same_schedule_and_seeds_differ() {
        assert_eq!(told(1, Theme::Outages), told(1, Theme::Outages));
        assert_ne!(told(1, Theme::Outages), told(2, Theme::Outages));
    }

    #[test]
    fn every_kind_of_fault_happens_in_some_run() {
        let wanted: &[(Theme, &[&str])] = &[
            (Theme::Outages, &["Crash([0])", "Crash([0, 1])", "Crash([0, 1, 2])", "CrashLeader"]),
            (Theme::Outages, &["Kill", "Partition", "Delay", "Snapshot", "TransferLeadership"]),
            (Theme::Storage, &["Write", "Sync", "Metadata", "Full", "Slow", "BitFlip", "NoSpace"]),
            (Theme::Moves, &["Start", "Cancel", "Pause", "CrashLeader", "TransferLeadership"]),
            (Theme::Members, &["Add", "Remove", "CrashLeader"]),
            (Theme::Clocks, &["Jump", "Skew", "ChangeTimeouts", "IsolateLeader"]),
            (Theme::Upgrades, &["Upgrade", "Start", "CrashLeader"]),
        ];
        for (theme, kinds) in wanted {
            let all: String = (0..40).flat_map(|seed| told(seed, *theme)).collect();
            for kind in *kinds {
                assert!(all.contains(kind), "{theme:?} has no {kind}");
            }
        }
    }
}
