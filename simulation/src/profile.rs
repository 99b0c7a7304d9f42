//! Fault profiles. A profile determines the cluster layout, the mix of faults and the permitted
//! workloads of a run.

use std::rc::Rc;

use clap::ValueEnum;

use crate::faults::{
    Fault, backups, clocks, colocation, crashes, disasters, disks, divergence, elections,
    file_loss, gray, leadership, maintenance, membership, memory, migrations, network,
    redis_replica, restarts, scripts, secrets, sites, snapshots, stalls, upgrades, vanishing,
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
    /// Changes of the colocation rules, and migrations of their slots.
    Colocation,
    /// Membership changes.
    #[value(name = "membership")]
    Members,
    /// Clock skew, jumps and drift, and mismatched node timeouts.
    Clocks,
    /// Upgrades, downgrades and the finalization of a cluster version that changes no behavior.
    Upgrades,
    /// Follower power loss with `appendfsync no`.
    #[value(name = "no-fsync")]
    Unsynced,
    /// Lost or rolled-back files and wiped data directories.
    #[value(name = "file-loss")]
    Losses,
    /// Faults that hit a leader at the moment of its election.
    Elections,
    /// Stalled node threads and paused processes.
    Stalls,
    /// Eviction, and machines that run out of memory.
    Memory,
    /// Replicas whose state changes outside the log.
    Divergence,
    /// Graceful restarts, draining, vanishing hosts, configuration changes and secret rotation.
    Maintenance,
    /// A standalone node that imports Redis files and replicates the shard with `REPLICAOF`.
    RedisReplica,
    /// Lost quorums, lost shards and poison commands during slot migrations, and
    /// `cluster-cli recover`.
    Disasters,
    /// `persistence none`, with restarts that leave a complete copy of each shard.
    NoPersistence,
    /// `persistence none`, with restarts and full disks that lose data during slot migrations.
    DataLoss,
    /// Process kills and forced syncs with `appendfsync no`.
    #[value(name = "no-fsync-kills")]
    UnsyncedKills,
    /// A hung disk, slow disks on all nodes, and failures of the resolver.
    GrayFailures,
    /// Switches between two sites during slot migrations, crashes and outages of their link.
    Sites,
    /// The promotion of a standby site whose shards lag by different amounts.
    Promotion,
}

/// The layout of the simulated cluster, and the settings that its nodes must agree on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[expect(clippy::struct_excessive_bools, reason = "the options are independent")]
pub(crate) struct ClusterSpec {
    pub shards: usize,
    pub nodes_per_shard: usize,
    /// The number of nodes that start outside the cluster and may join it.
    pub spares: usize,
    /// Whether there is one more machine, whose node never joins the cluster.
    pub has_standalone: bool,
    /// `standalone-timeout`, if the nodes have a standalone port.
    pub standalone_timeout_ms: Option<u64>,
    /// The value of the `appendfsync` directive.
    pub appendfsync: &'static str,
    /// Whether the nodes have `persistence none`.
    pub is_in_memory: bool,
    /// The values from which each node draws its initial `cluster-node-timeout`.
    pub node_timeouts_ms: &'static [u64],
    /// Whether most nodes encrypt their connections to the cluster bus.
    pub has_tls: bool,
    /// Whether the nodes announce DNS names.
    pub has_names: bool,
    /// Whether the logs are archived.
    pub has_archive: bool,
    pub eviction: Eviction,
}

/// Which keys the nodes may evict.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Eviction {
    /// There is no `maxmemory`.
    Off,
    /// Only keys with a TTL.
    Volatile,
    AllKeys,
}

impl ClusterSpec {
    pub const ONE_SHARD: ClusterSpec = ClusterSpec {
        shards: 1,
        nodes_per_shard: 3,
        spares: 0,
        has_standalone: false,
        standalone_timeout_ms: None,
        appendfsync: "always",
        is_in_memory: false,
        node_timeouts_ms: &[300, 400, 400, 600],
        has_tls: false,
        has_names: false,
        has_archive: false,
        eviction: Eviction::Off,
    };

    /// Returns the number of members and spares. They have the lowest node indexes.
    pub fn node_count(self) -> usize {
        self.shards * self.nodes_per_shard + self.spares
    }

    pub fn machine_count(self) -> usize {
        self.node_count() + usize::from(self.has_standalone)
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
    (1, crashes::crash_during_write),
    (1, crashes::kill),
    (3, network::partition),
    (1, network::one_way_partition),
    (1, network::delay),
    (1, backups::archive_outage),
];

/// Faults that lose no acknowledged write without fsync, because the page cache survives them.
const PROCESS_KILLS: FaultMix =
    &[(3, crashes::kill_all), (2, crashes::kill), (3, disks::slow_sync), (1, network::partition)];

const UPGRADES: FaultMix = &[
    (3, upgrades::complete),
    (3, crashes::crash_leader),
    (1, crashes::crash_all),
    (1, crashes::crash_during_write),
    (1, crashes::kill),
    (3, network::partition),
    (1, network::delay),
];

const SITE_OUTAGES: FaultMix = &[
    (3, sites::cut_link),
    (3, crashes::crash_leader),
    (1, crashes::crash_one),
    (1, crashes::crash_all),
    (2, network::partition),
    (1, network::delay),
    (2, migrations::interrupt_cutover),
];

const GRAY_FAILURES: FaultMix =
    &[(2, gray::hung_disk), (1, gray::slow_disks), (2, gray::resolver_outage)];

impl FaultProfile {
    /// Every profile with its weight in the random choice.
    const ALL: [(u64, FaultProfile); 22] = [
        (4, FaultProfile::Outages),
        (3, FaultProfile::Storage),
        (4, FaultProfile::Moves),
        (2, FaultProfile::Members),
        (1, FaultProfile::Clocks),
        (1, FaultProfile::Upgrades),
        (1, FaultProfile::Unsynced),
        (1, FaultProfile::Losses),
        (2, FaultProfile::Elections),
        (1, FaultProfile::Stalls),
        (2, FaultProfile::Memory),
        (1, FaultProfile::Divergence),
        (2, FaultProfile::Maintenance),
        (1, FaultProfile::RedisReplica),
        (2, FaultProfile::Disasters),
        (2, FaultProfile::Colocation),
        (2, FaultProfile::NoPersistence),
        (2, FaultProfile::DataLoss),
        (1, FaultProfile::UnsyncedKills),
        (1, FaultProfile::GrayFailures),
        (1, FaultProfile::Sites),
        (1, FaultProfile::Promotion),
    ];

    /// Picks a profile at random, by weight.
    pub(crate) fn pick_random(rng: &mut Random) -> FaultProfile {
        pick_weighted(rng, &FaultProfile::ALL)
    }

    /// Draws a cluster that suits this profile.
    pub(crate) fn random_spec(self, rng: &mut Random) -> ClusterSpec {
        let spec = ClusterSpec {
            has_tls: rng.percent(15),
            has_archive: rng.percent(40),
            ..ClusterSpec::ONE_SHARD
        };
        match self {
            FaultProfile::Storage | FaultProfile::Losses | FaultProfile::Stalls => spec,
            FaultProfile::Outages | FaultProfile::Elections => {
                ClusterSpec { nodes_per_shard: *rng.choose(&[2, 3, 3, 3, 3, 3, 5]), ..spec }
            }
            FaultProfile::Clocks => ClusterSpec { node_timeouts_ms: &[1600], ..spec },
            FaultProfile::Unsynced | FaultProfile::UnsyncedKills => {
                ClusterSpec { appendfsync: "no", ..spec }
            }
            FaultProfile::Moves | FaultProfile::Colocation => {
                let (shards, nodes_per_shard) = *rng.choose(&[(2, 3), (2, 3), (2, 3), (3, 1)]);
                ClusterSpec { shards, nodes_per_shard, ..spec }
            }
            FaultProfile::GrayFailures => ClusterSpec { has_names: true, ..spec },
            FaultProfile::Members => ClusterSpec { spares: 2, ..spec },
            // The replay of an archive refuses entries of the next version.
            FaultProfile::Upgrades => ClusterSpec { shards: 2, has_archive: false, ..spec },
            FaultProfile::Memory => {
                let eviction = if rng.percent(75) { Eviction::Volatile } else { Eviction::AllKeys };
                ClusterSpec { eviction, ..spec }
            }
            // The state of a diverged shard does not follow from its log.
            FaultProfile::Divergence => ClusterSpec { has_archive: false, ..spec },
            FaultProfile::Maintenance => {
                ClusterSpec { shards: *rng.choose(&[1, 1, 2]), has_tls: rng.percent(50), ..spec }
            }
            FaultProfile::RedisReplica => ClusterSpec { has_standalone: true, ..spec },
            FaultProfile::Disasters => {
                let (shards, nodes_per_shard) =
                    *rng.choose(&[(1, 3), (1, 5), (2, 3), (2, 3), (3, 1)]);
                ClusterSpec { shards, nodes_per_shard, ..spec }
            }
            FaultProfile::Sites | FaultProfile::Promotion => {
                let layouts = [(1, 3, 3), (1, 3, 1), (2, 1, 2), (2, 1, 2), (2, 3, 2), (2, 1, 6)];
                let (shards, nodes_per_shard, spares) = *rng.choose(&layouts);
                // After a promotion, the archive has entries that the cluster has lost.
                let has_archive = spec.has_archive && self == FaultProfile::Sites;
                ClusterSpec { shards, nodes_per_shard, spares, has_archive, ..spec }
            }
            FaultProfile::NoPersistence | FaultProfile::DataLoss => {
                let layouts = [(1, 3, 2), (1, 5, 0), (2, 3, 0), (2, 3, 0), (2, 2, 1), (3, 1, 0)];
                let count = if self == FaultProfile::DataLoss { layouts.len() } else { 3 };
                let (shards, nodes_per_shard, spares) = *rng.choose(&layouts[..count]);
                let spec = ClusterSpec { is_in_memory: true, has_archive: false, ..spec };
                ClusterSpec { shards, nodes_per_shard, spares, ..spec }
            }
        }
    }

    /// Returns the faults that last for a period and are then healed.
    #[expect(clippy::too_many_lines, reason = "it is a table")]
    fn faults(self) -> FaultMix {
        match self {
            FaultProfile::Outages
            | FaultProfile::Members
            | FaultProfile::Divergence
            | FaultProfile::RedisReplica => OUTAGES,
            // Without fsync, acknowledged writes survive a power loss only while the leader stays up.
            FaultProfile::Unsynced => &[(1, crashes::crash_follower)],
            FaultProfile::UnsyncedKills => PROCESS_KILLS,
            FaultProfile::Sites => SITE_OUTAGES,
            FaultProfile::Promotion => &[
                (4, sites::promote),
                (1, sites::cut_link),
                (1, crashes::crash_leader),
                (1, crashes::crash_one),
                (1, migrations::interrupt_cutover),
            ],
            FaultProfile::GrayFailures => GRAY_FAILURES,
            FaultProfile::Upgrades => UPGRADES,
            FaultProfile::Losses => {
                &[(4, file_loss::lose_files), (1, crashes::crash_all), (1, crashes::kill)]
            }
            FaultProfile::Storage => &[
                (2, disks::io_errors),
                (1, disks::full),
                (1, disks::slow_sync),
                (1, disks::bit_flip),
                (2, crashes::crash_during_write),
                (1, crashes::crash_leader),
                (2, crashes::crash_all),
                (1, crashes::kill),
            ],
            FaultProfile::Colocation => &[
                (6, colocation::interrupt_move),
                (2, crashes::crash_leader),
                (1, crashes::crash_all),
                (1, crashes::kill),
                (2, network::partition),
                (1, network::delay),
                (1, migrations::pause),
                (2, migrations::interrupt_cutover),
                (1, migrations::delay_reload),
            ],
            FaultProfile::Moves => &[
                (3, crashes::crash_leader),
                (1, crashes::crash_one),
                (1, crashes::crash_all),
                (1, crashes::kill),
                (2, network::partition),
                (1, network::delay),
                (2, migrations::pause),
                (4, migrations::interrupt_cutover),
                (2, migrations::delay_reload),
            ],
            FaultProfile::Disasters => &[
                (4, disasters::lose_majority),
                (3, migrations::lose_majority_during_cutover),
                (2, disasters::lose_shard),
                (1, disasters::poison),
                (1, crashes::crash_leader),
                (1, crashes::crash_all),
                (1, network::partition),
                (1, network::delay),
            ],
            FaultProfile::NoPersistence => &[
                (8, restarts::restart),
                (3, restarts::fill_disks),
                (2, restarts::fail_over_with_full_followers),
                (2, network::partition),
                (1, network::delay),
            ],
            FaultProfile::DataLoss => &[
                (3, crashes::crash_majority),
                (2, crashes::crash_all),
                (2, restarts::interrupt_resume),
                (2, crashes::crash_leader),
                (1, crashes::kill),
                (2, disks::full),
                (2, migrations::interrupt_cutover),
                (3, network::partition),
                (1, network::delay),
            ],
            FaultProfile::Clocks => &[
                (3, clocks::jump),
                (2, clocks::shared_jump),
                (2, clocks::skew),
                (2, clocks::change_timeouts),
                (4, clocks::isolate_leader),
                (2, crashes::crash_leader),
                (1, crashes::crash_all),
                (1, network::partition),
            ],
            FaultProfile::Elections => &[
                (3, elections::slow_new_leader),
                (3, elections::crash_new_leaders),
                (1, crashes::crash_all),
                (1, network::partition),
                (1, network::one_way_partition),
            ],
            FaultProfile::Stalls => &[
                (3, stalls::stall),
                (3, stalls::pause),
                (2, stalls::slow_entry),
                (2, stalls::slow_read),
                (1, crashes::crash_leader),
                (1, network::partition),
            ],
            FaultProfile::Memory => &[
                (4, memory::limit),
                (2, crashes::crash_leader),
                (1, crashes::crash_one),
                (1, crashes::crash_all),
                (1, network::partition),
            ],
            FaultProfile::Maintenance => &[
                (3, maintenance::shut_down),
                (3, maintenance::drain),
                (2, vanishing::vanish),
                (1, crashes::crash_leader),
                (1, crashes::kill),
                (1, network::partition),
            ],
        }
    }

    /// Returns the instantaneous events, which occur between and during faults.
    fn events(self) -> FaultMix {
        match self {
            FaultProfile::Outages
            | FaultProfile::Storage
            | FaultProfile::Clocks
            | FaultProfile::Elections
            | FaultProfile::Stalls
            | FaultProfile::Memory => &[
                (5, snapshots::take),
                (2, leadership::transfer),
                (2, backups::take),
                (1, maintenance::inspect),
                (1, scripts::run_away),
            ],
            FaultProfile::Colocation => &[
                (6, colocation::change),
                (3, migrations::start),
                (1, migrations::cancel),
                (2, snapshots::take),
                (1, leadership::transfer),
                (1, backups::take),
            ],
            FaultProfile::Moves | FaultProfile::Disasters => &[
                (6, migrations::start),
                (3, migrations::back_and_forth),
                (1, migrations::cancel),
                (1, scripts::run_away),
                (1, snapshots::take),
                (2, leadership::transfer),
                (1, backups::take),
                (1, maintenance::inspect),
            ],
            FaultProfile::NoPersistence | FaultProfile::DataLoss => &[
                (6, snapshots::take),
                (4, migrations::start),
                (2, migrations::back_and_forth),
                (2, membership::add),
                (1, membership::remove),
                (1, leadership::transfer),
                (1, backups::take),
                (1, scripts::run_away),
            ],
            FaultProfile::Unsynced | FaultProfile::Losses | FaultProfile::GrayFailures => {
                &[(3, snapshots::take), (1, backups::take)]
            }
            FaultProfile::UnsyncedKills => &[
                (6, disks::force_syncs),
                (1, snapshots::take),
                (1, leadership::transfer),
                (1, backups::take),
            ],
            FaultProfile::Upgrades => &[
                (4, upgrades::upgrade),
                (2, upgrades::downgrade),
                (2, upgrades::finalize),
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
            FaultProfile::Sites => &[
                (6, sites::switch),
                (3, migrations::start),
                (2, snapshots::take),
                (1, leadership::transfer),
                (1, backups::take),
            ],
            FaultProfile::Promotion => {
                &[(4, migrations::start), (1, migrations::back_and_forth), (2, snapshots::take)]
            }
            FaultProfile::Divergence => {
                &[(2, divergence::corrupt_state), (2, snapshots::take), (1, leadership::transfer)]
            }
            FaultProfile::Maintenance => &[
                (3, maintenance::change_bus_port),
                (3, maintenance::set_directive),
                (3, secrets::rotate),
                (2, maintenance::inspect),
                (1, backups::take),
                (1, leadership::transfer),
            ],
            FaultProfile::RedisReplica => &[
                (3, redis_replica::replicate),
                (2, redis_replica::import_files),
                (2, snapshots::take),
                (1, leadership::transfer),
            ],
        }
    }

    /// Returns the maximum number of instantaneous events in a run.
    pub(crate) fn events_max(self) -> u64 {
        match self {
            FaultProfile::Moves
            | FaultProfile::Colocation
            | FaultProfile::Members
            | FaultProfile::NoPersistence
            | FaultProfile::DataLoss
            | FaultProfile::Sites
            | FaultProfile::Upgrades => 16,
            _ => 10,
        }
    }

    /// Whether two lasting faults may be in effect at the same time. Some faults rely on the other
    /// nodes being healthy.
    pub(crate) fn allows_overlap(self) -> bool {
        !matches!(
            self,
            FaultProfile::Unsynced
                | FaultProfile::Losses
                | FaultProfile::Storage
                | FaultProfile::GrayFailures
                | FaultProfile::Promotion
        )
    }

    /// Generates a random lasting fault.
    pub(crate) fn random_fault(self, rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
        pick_weighted(rng, self.faults())(rng, spec)
    }

    /// Generates a random instantaneous event.
    pub(crate) fn random_event(self, rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
        pick_weighted(rng, self.events())(rng, spec)
    }

    /// Whether its workloads may use transactions across shards. Lost state can tear those, and a
    /// Redis replica follows one shard.
    pub(crate) fn spans_shards(self) -> bool {
        !(self.loses_data() || matches!(self, Self::Disasters | Self::RedisReplica))
    }

    /// Whether acknowledged writes may be lost.
    pub(crate) fn loses_data(self) -> bool {
        matches!(self, Self::DataLoss | Self::Promotion)
    }

    /// Whether the spares form a standby site.
    pub(crate) fn has_sites(self) -> bool {
        matches!(self, Self::Sites | Self::Promotion)
    }

    /// Draws `count` workloads whose invariants hold under this profile, and adds those that the
    /// profile is aimed at.
    pub(crate) fn random_workloads(
        self,
        rng: &mut Random,
        spec: ClusterSpec,
        count: usize,
    ) -> Vec<Workload> {
        // The other workloads keep using their keys, and some reject a loss at once.
        if self.loses_data() {
            return vec![Workload::Cache; 2];
        }
        let unsupported: &[Workload] = match self {
            _ if spec.eviction == Eviction::AllKeys => Workload::value_variants(),
            // Lock TTLs and idle times are only as accurate as the leader's clock.
            FaultProfile::Clocks => &[Workload::Locks, Workload::Groups],
            // A disaster can lose the latest change of users, and a standby gets it after the reply.
            FaultProfile::Disasters | FaultProfile::Sites => &[Workload::Acl],
            // A stalled node notices late that a blocked client has disconnected.
            FaultProfile::Stalls => &[Workload::Queues],
            // Locks and the keys of `Commands` have TTLs, and so can be evicted.
            FaultProfile::Memory => &[Workload::Locks, Workload::Commands],
            // It also uses the cluster port, which refuses colocated keys.
            FaultProfile::Colocation => &[Workload::Commands],
            _ => &[],
        };
        let is_supported = |workload| {
            !matches!(
                workload,
                Workload::ExactlyOnce | Workload::Settings | Workload::Census | Workload::Feeds
            ) && !unsupported.contains(&workload)
        };
        let mut workloads = Workload::pick_random(rng, count, is_supported);
        let aimed_at: &[Workload] = match self {
            FaultProfile::Clocks => &[Workload::Expiry, Workload::Leases],
            FaultProfile::Memory if rng.percent(50) => &[Workload::Cache, Workload::Search],
            FaultProfile::Memory => &[Workload::Cache],
            FaultProfile::Colocation if rng.percent(50) => &[Workload::Census, Workload::Search],
            FaultProfile::Colocation => &[Workload::Census],
            FaultProfile::Moves if rng.percent(30) => &[Workload::Search],
            _ if rng.percent(50) => &[Workload::Commands],
            _ => &[],
        };
        workloads.retain(|workload| !aimed_at.contains(workload));
        workloads.extend(aimed_at);
        // A disaster recovery may lose acknowledged writes.
        let keeps_counters = self != FaultProfile::Disasters && spec.eviction != Eviction::AllKeys;
        if spec.standalone_timeout_ms.is_some() && keeps_counters {
            workloads.push(Workload::ExactlyOnce);
        }
        workloads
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
