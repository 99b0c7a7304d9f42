//! Fault profiles. A profile determines the cluster layout, the mix of faults and the permitted
//! workloads of a run.

use std::rc::Rc;

use clap::ValueEnum;
use quoris_shard::ENGINE_VERSION;

use crate::faults::{
    Fault, clocks, disks, leaders, links, losses, members, moves, power, releases, snapshots,
};
use crate::random::Random;
use crate::workload::Workload;

/// A family of faults that a run concentrates on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Theme {
    /// Power loss, process kills and network partitions.
    Outages,
    /// Disk errors, full disks, slow disks and corruption.
    Storage,
    /// Slot migrations between two shards.
    Moves,
    /// Membership changes.
    Members,
    /// Clock skew, jumps and drift, and mismatched node timeouts.
    Clocks,
    /// A rolling upgrade from an old engine version.
    Upgrades,
    /// Follower power loss with `appendfsync no`.
    Unsynced,
    /// Lost or rolled-back files and wiped data directories.
    Losses,
}

/// The size and initial configuration of the simulated cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shape {
    /// The number of three-node shards.
    pub shards: usize,
    /// The number of nodes that start outside the cluster.
    pub spares: usize,
    /// The engine version that the nodes support initially.
    pub release: u32,
    /// The value of the `appendfsync` directive.
    pub appendfsync: &'static str,
    /// The initial `cluster-node-timeout`.
    pub timeout_ms: u64,
}

impl Shape {
    /// Returns the total number of nodes, including spares.
    pub fn nodes(self) -> usize {
        self.shards * 3 + self.spares
    }
}

/// Generates a random fault of one kind.
pub(crate) type Draw = fn(&mut Random, Shape) -> Rc<dyn Fault>;

/// Fault generators with their relative weights.
type Mix = &'static [(u64, Draw)];

/// The crash and network faults that several profiles share.
const OUTAGES: Mix = &[
    (3, power::crash_leader),
    (1, power::crash_one),
    (1, power::crash_majority),
    (1, power::crash_all),
    (1, power::kill),
    (3, links::partition),
    (1, links::hold),
];

impl Theme {
    /// Every profile with its weight in the random choice.
    const ALL: [(u64, Theme); 8] = [
        (3, Theme::Outages),
        (2, Theme::Storage),
        (3, Theme::Moves),
        (1, Theme::Members),
        (1, Theme::Clocks),
        (1, Theme::Upgrades),
        (1, Theme::Unsynced),
        (1, Theme::Losses),
    ];

    /// Picks a profile at random, by weight.
    pub(crate) fn draw(random: &mut Random) -> Theme {
        pick(random, &Theme::ALL)
    }

    /// Returns the cluster that this profile needs.
    pub(crate) fn shape(self) -> Shape {
        let shape = Shape {
            shards: 1,
            spares: 0,
            release: ENGINE_VERSION,
            appendfsync: "always",
            timeout_ms: 400,
        };
        match self {
            Theme::Outages | Theme::Storage | Theme::Losses => shape,
            Theme::Clocks => Shape { timeout_ms: 1600, ..shape },
            Theme::Unsynced => Shape { appendfsync: "no", ..shape },
            Theme::Moves => Shape { shards: 2, ..shape },
            Theme::Members => Shape { spares: 2, ..shape },
            Theme::Upgrades => Shape { shards: 2, release: 1, ..shape },
        }
    }

    /// Returns the faults that last for a period and are then healed.
    fn faults(self) -> Mix {
        match self {
            Theme::Outages | Theme::Members | Theme::Upgrades => OUTAGES,
            // Without fsync, acknowledged writes survive only while the leader stays up.
            Theme::Unsynced => &[(1, power::crash_follower)],
            Theme::Losses => &[(4, losses::lose_files), (1, power::crash_all), (1, power::kill)],
            Theme::Storage => &[
                (2, disks::failing),
                (1, disks::full),
                (1, disks::slow),
                (1, disks::changed),
                (1, power::crash_leader),
                (2, power::crash_all),
                (1, power::kill),
            ],
            Theme::Moves => &[
                (3, power::crash_leader),
                (1, power::crash_one),
                (1, power::crash_all),
                (1, power::kill),
                (2, links::partition),
                (1, links::hold),
                (2, moves::pause),
            ],
            Theme::Clocks => &[
                (3, clocks::jump),
                (2, clocks::apart),
                (2, clocks::retime),
                (4, clocks::isolate_leader),
                (2, power::crash_leader),
                (1, power::crash_all),
                (1, links::partition),
            ],
        }
    }

    /// Returns the instantaneous events, which occur between and during faults.
    fn events(self) -> Mix {
        match self {
            Theme::Outages | Theme::Storage | Theme::Clocks => {
                &[(3, snapshots::take), (1, leaders::hand_over)]
            }
            Theme::Moves => &[
                (6, moves::start),
                (3, moves::shuttle),
                (1, moves::cancel),
                (1, snapshots::take),
                (2, leaders::hand_over),
            ],
            Theme::Unsynced | Theme::Losses => &[(1, snapshots::take)],
            Theme::Upgrades => &[
                (4, releases::upgrade),
                (2, moves::start),
                (1, snapshots::take),
                (1, leaders::hand_over),
            ],
            Theme::Members => &[
                (3, members::add),
                (3, members::remove),
                (1, snapshots::take),
                (1, leaders::hand_over),
            ],
        }
    }

    /// Returns the maximum number of events between two consecutive fault starts or ends.
    pub(crate) fn events_per_pause(self) -> u64 {
        match self {
            Theme::Outages | Theme::Storage | Theme::Clocks | Theme::Unsynced | Theme::Losses => 1,
            Theme::Moves | Theme::Members | Theme::Upgrades => 2,
        }
    }

    /// Generates a random lasting fault.
    pub(crate) fn fault(self, random: &mut Random, shape: Shape) -> Rc<dyn Fault> {
        pick(random, self.faults())(random, shape)
    }

    /// Generates a random instantaneous event.
    pub(crate) fn event(self, random: &mut Random, shape: Shape) -> Rc<dyn Fault> {
        pick(random, self.events())(random, shape)
    }

    /// Returns whether the invariants of `workload` are expected to hold under this profile.
    pub(crate) fn suits(self, workload: Workload) -> bool {
        // Lock TTLs and idle times are only as accurate as the leader's clock.
        self != Theme::Clocks || !matches!(workload, Workload::Locks | Workload::Groups)
    }
}

fn pick<T: Copy>(random: &mut Random, from: &[(u64, T)]) -> T {
    let mut place = random.below(from.iter().map(|(share, _)| share).sum());
    let chosen = from.iter().find(|(share, _)| {
        let is_here = place < *share;
        place = place.wrapping_sub(*share);
        is_here
    });
    chosen.expect("the point is below the sum of the weights").1
}
