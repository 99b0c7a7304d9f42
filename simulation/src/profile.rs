//! Fault profiles. A profile determines the cluster layout, the mix of faults and the permitted
//! workloads of a run.

use std::rc::Rc;

use clap::ValueEnum;
use quoris_engine::version::STAMPED_VERSION_MIN;
use quoris_shard::ENGINE_VERSION;

use crate::faults::{
    Fault, clocks, crashes, disks, file_loss, leadership, membership, migrations, network,
    snapshots, upgrades,
};
use crate::random::Random;
use crate::workload::Workload;

/// A family of faults that a run concentrates on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum FaultProfile {
    /// Power loss, process kills and network partitions.
    Outages,
    /// Disk errors, full disks, slow disks and corruption.
    Storage,
    /// Slot migrations between two shards.
    #[value(name = "migrations")]
    Moves,
    /// Membership changes.
    #[value(name = "membership")]
    Members,
    /// Clock skew, jumps and drift, and mismatched node timeouts.
    Clocks,
    /// A rolling upgrade from the oldest supported engine version.
    Upgrades,
    /// Follower power loss with `appendfsync no`.
    #[value(name = "no-fsync")]
    Unsynced,
    /// Lost or rolled-back files and wiped data directories.
    #[value(name = "file-loss")]
    Losses,
}

/// The size and initial configuration of the simulated cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ClusterSpec {
    /// The number of three-node shards.
    pub shards: usize,
    /// The number of nodes that start outside the cluster.
    pub spares: usize,
    /// The engine version that the nodes support initially.
    pub engine_version: u32,
    /// The value of the `appendfsync` directive.
    pub appendfsync: &'static str,
    /// The initial `cluster-node-timeout`.
    pub node_timeout_ms: u64,
}

impl ClusterSpec {
    /// Returns the total number of nodes, including spares.
    pub fn node_count(self) -> usize {
        self.shards * 3 + self.spares
    }
}

/// Generates a random fault of one kind.
pub(crate) type FaultGenerator = fn(&mut Random, ClusterSpec) -> Rc<dyn Fault>;

/// Fault generators with their relative weights.
type FaultMix = &'static [(u64, FaultGenerator)];

/// The crash and network faults that several profiles share.
const OUTAGES: FaultMix = &[
    (3, crashes::crash_leader),
    (1, crashes::crash_one),
    (1, crashes::crash_majority),
    (1, crashes::crash_all),
    (1, crashes::kill),
    (3, network::partition),
    (1, network::delay),
];

impl FaultProfile {
    /// Every profile with its weight in the random choice.
    const ALL: [(u64, FaultProfile); 8] = [
        (3, FaultProfile::Outages),
        (2, FaultProfile::Storage),
        (3, FaultProfile::Moves),
        (1, FaultProfile::Members),
        (1, FaultProfile::Clocks),
        (1, FaultProfile::Upgrades),
        (1, FaultProfile::Unsynced),
        (1, FaultProfile::Losses),
    ];

    /// Picks a profile at random, by weight.
    pub(crate) fn pick_random(rng: &mut Random) -> FaultProfile {
        pick_weighted(rng, &FaultProfile::ALL)
    }

    /// Returns the cluster that this profile needs.
    pub(crate) fn cluster_spec(self) -> ClusterSpec {
        let spec = ClusterSpec {
            shards: 1,
            spares: 0,
            engine_version: ENGINE_VERSION,
            appendfsync: "always",
            node_timeout_ms: 400,
        };
        match self {
            FaultProfile::Outages | FaultProfile::Storage | FaultProfile::Losses => spec,
            FaultProfile::Clocks => ClusterSpec { node_timeout_ms: 1600, ..spec },
            FaultProfile::Unsynced => ClusterSpec { appendfsync: "no", ..spec },
            FaultProfile::Moves => ClusterSpec { shards: 2, ..spec },
            FaultProfile::Members => ClusterSpec { spares: 2, ..spec },
            FaultProfile::Upgrades => {
                ClusterSpec { shards: 2, engine_version: STAMPED_VERSION_MIN, ..spec }
            }
        }
    }

    /// Returns the faults that last for a period and are then healed.
    fn faults(self) -> FaultMix {
        match self {
            FaultProfile::Outages | FaultProfile::Members | FaultProfile::Upgrades => OUTAGES,
            // Without fsync, acknowledged writes survive only while the leader stays up.
            FaultProfile::Unsynced => &[(1, crashes::crash_follower)],
            FaultProfile::Losses => {
                &[(4, file_loss::lose_files), (1, crashes::crash_all), (1, crashes::kill)]
            }
            FaultProfile::Storage => &[
                (2, disks::io_errors),
                (1, disks::full),
                (1, disks::slow_sync),
                (1, disks::bit_flip),
                (1, crashes::crash_leader),
                (2, crashes::crash_all),
                (1, crashes::kill),
            ],
            FaultProfile::Moves => &[
                (3, crashes::crash_leader),
                (1, crashes::crash_one),
                (1, crashes::crash_all),
                (1, crashes::kill),
                (2, network::partition),
                (1, network::delay),
                (2, migrations::pause),
            ],
            FaultProfile::Clocks => &[
                (3, clocks::jump),
                (2, clocks::skew),
                (2, clocks::change_timeouts),
                (4, clocks::isolate_leader),
                (2, crashes::crash_leader),
                (1, crashes::crash_all),
                (1, network::partition),
            ],
        }
    }

    /// Returns the instantaneous events, which occur between and during faults.
    fn events(self) -> FaultMix {
        match self {
            FaultProfile::Outages | FaultProfile::Storage | FaultProfile::Clocks => {
                &[(3, snapshots::take), (1, leadership::transfer)]
            }
            FaultProfile::Moves => &[
                (6, migrations::start),
                (3, migrations::back_and_forth),
                (1, migrations::cancel),
                (1, snapshots::take),
                (2, leadership::transfer),
            ],
            FaultProfile::Unsynced | FaultProfile::Losses => &[(1, snapshots::take)],
            FaultProfile::Upgrades => &[
                (4, upgrades::upgrade),
                (2, migrations::start),
                (1, snapshots::take),
                (1, leadership::transfer),
            ],
            FaultProfile::Members => &[
                (3, membership::add),
                (3, membership::remove),
                (1, snapshots::take),
                (1, leadership::transfer),
            ],
        }
    }

    /// Returns the maximum number of events between two consecutive fault starts or ends.
    pub(crate) fn events_per_interval_max(self) -> u64 {
        match self {
            FaultProfile::Outages
            | FaultProfile::Storage
            | FaultProfile::Clocks
            | FaultProfile::Unsynced
            | FaultProfile::Losses => 1,
            FaultProfile::Moves | FaultProfile::Members | FaultProfile::Upgrades => 2,
        }
    }

    /// Generates a random lasting fault.
    pub(crate) fn random_fault(self, rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
        pick_weighted(rng, self.faults())(rng, spec)
    }

    /// Generates a random instantaneous event.
    pub(crate) fn random_event(self, rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
        pick_weighted(rng, self.events())(rng, spec)
    }

    /// Returns whether the invariants of `workload` are expected to hold under this profile.
    pub(crate) fn supports(self, workload: Workload) -> bool {
        // Lock TTLs and idle times are only as accurate as the leader's clock.
        self != FaultProfile::Clocks || !matches!(workload, Workload::Locks | Workload::Groups)
    }
}

fn pick_weighted<T: Copy>(rng: &mut Random, choices: &[(u64, T)]) -> T {
    let mut point = rng.below(choices.iter().map(|(weight, _)| weight).sum());
    let chosen = choices.iter().find(|(weight, _)| {
        let is_chosen = point < *weight;
        point = point.wrapping_sub(*weight);
        is_chosen
    });
    chosen.expect("the point is below the sum of the weights").1
}
