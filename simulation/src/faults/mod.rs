//! What goes wrong in a run, and what its operators do meanwhile: one kind a file, and the schedule
//! that a seed makes of them.
//!
//! An oracle that only ever sees one node crash does not notice a missing fsync, so majorities and
//! whole clusters crash too.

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

/// One thing that happens to a cluster.
pub trait Fault: Debug {
    /// It happens.
    fn strike(&self, stage: &mut Stage);

    /// It is over. What happens at one moment has no end.
    fn end(&self, _stage: &mut Stage) {}
}

/// A fault begins or ends.
#[derive(Clone, Debug)]
pub enum Turn {
    /// It happens.
    Begin(Rc<dyn Fault>),
    /// It is over.
    End(Rc<dyn Fault>),
}

/// Turns with the time after which each comes, counted from the one before.
pub type Schedule = Vec<(Duration, Turn)>;

/// Draws a schedule of `count` faults that last for a while, and of what happens between them and
/// in their middle.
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

/// `count` different nodes of `nodes`, in order.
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
            (Theme::Outages, &["Kill", "Partition", "Hold", "Snapshot", "HandOver"]),
            (Theme::Storage, &["Write", "Sync", "Name", "Full", "Slow", "Changed", "NoSpace"]),
            (Theme::Moves, &["Start", "Cancel", "Pause", "CrashLeader", "HandOver"]),
            (Theme::Members, &["Add", "Remove", "CrashLeader"]),
            (Theme::Clocks, &["Jump", "Apart", "Retime", "IsolateLeader"]),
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
