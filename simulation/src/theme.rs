//! What a run is about: the shape of its cluster, which faults it is made of, and who works there.

use std::rc::Rc;

use clap::ValueEnum;
use quoris_shard::ENGINE_VERSION;

use crate::faults::{
    Fault, clocks, disks, leaders, links, losses, members, moves, power, releases, snapshots,
};
use crate::random::Random;
use crate::workload::Workload;

/// A kind of run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Theme {
    /// Machines lose power, and links break.
    Outages,
    /// Disks fail, are full, slow, or have changed what is on them.
    Storage,
    /// Slots move between two shards.
    Moves,
    /// Nodes join and leave.
    Members,
    /// Clocks are apart, jump and drift, and nodes have different timeouts.
    Clocks,
    /// Nodes are of an old release, and are upgraded one by one.
    Upgrades,
    /// Nobody syncs the log, and followers lose power.
    Unsynced,
    /// Files are lost or rolled back, and data directories are wiped.
    Losses,
}

/// The nodes of a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Shape {
    /// Shards of three nodes each.
    pub shards: usize,
    /// Nodes that belong to no cluster when the run begins.
    pub spares: usize,
    /// The revision of the engine's behaviour that the nodes know at first.
    pub release: u32,
    /// The directive of this name.
    pub appendfsync: &'static str,
    /// The `cluster-node-timeout` that the nodes have at first.
    pub timeout_ms: u64,
}

impl Shape {
    /// All of them.
    pub fn nodes(self) -> usize {
        self.shards * 3 + self.spares
    }
}

/// Draws one fault of a kind.
pub(crate) type Draw = fn(&mut Random, Shape) -> Rc<dyn Fault>;

/// Kinds of faults, each with its share in all that are drawn.
type Mix = &'static [(u64, Draw)];

/// Outages of machines and links, which are part of every theme.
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
    /// All of them, each with its share in the runs of which nobody says what they are about.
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

    /// What a run is about if nobody says so.
    pub(crate) fn draw(random: &mut Random) -> Theme {
        pick(random, &Theme::ALL)
    }

    /// The nodes that it needs.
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

    /// What lasts for a while and is over then.
    fn faults(self) -> Mix {
        match self {
            Theme::Outages | Theme::Members | Theme::Upgrades => OUTAGES,
            // Nothing is lost for as long as the leader remembers.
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

    /// What happens at one moment, between faults and in the middle of them.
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

    /// How many events there can be between two turns of faults.
    pub(crate) fn events_per_pause(self) -> u64 {
        match self {
            Theme::Outages | Theme::Storage | Theme::Clocks | Theme::Unsynced | Theme::Losses => 1,
            Theme::Moves | Theme::Members | Theme::Upgrades => 2,
        }
    }

    /// Draws something that lasts for a while.
    pub(crate) fn fault(self, random: &mut Random, shape: Shape) -> Rc<dyn Fault> {
        pick(random, self.faults())(random, shape)
    }

    /// Draws something that happens at one moment.
    pub(crate) fn event(self, random: &mut Random, shape: Shape) -> Rc<dyn Fault> {
        pick(random, self.events())(random, shape)
    }

    /// Whether a workload can hold what it promises under these faults.
    pub(crate) fn suits(self, workload: Workload) -> bool {
        // A time to live is as right as the leader's clock.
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
    chosen.expect("the place is within the sum of all shares").1
}
