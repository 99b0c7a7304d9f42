//! [`Shard`] creates the components of a replica, spawns their tasks and offers the public API. No
//! component refers to it.

mod api;
mod inspect;
mod machine;

use std::cell::{Cell, Ref, RefCell};
use std::rc::{Rc, Weak};

use quoris_cluster::Cluster;
use quoris_consensus::{GroupHandle, GroupStatus};
use quoris_engine::{Engine, Rng};
use quoris_env::{Clock, Entropy, SizeLimits, SpawnBoxed as _, StopHandle};
use quoris_types::LogPosition;
use tokio::task::JoinSet;

pub use self::api::ShardMigrationHandler;
pub use self::inspect::{DefragStep, EngineStats, KeyView, ReloadError};
pub use self::machine::{ShardMachine, empty_engine};
use crate::accountant::Accountant;
use crate::admission::MemoryAdmission;
use crate::background_writes::BackgroundWrites;
use crate::budget::{BackgroundStats, StepRunner};
use crate::clients::ClientsLink;
use crate::colocation::ColocationSync;
use crate::engine_cell::EngineCell;
use crate::eviction::{Eviction, VictimSelector};
use crate::expiry::Expiry;
use crate::feeds::ShardFeeds;
use crate::full_resync::ResyncWriter;
use crate::group::GroupCell;
use crate::host::{Host, HostLink};
use crate::indexes::{IndexLinks, IndexParts, SearchIndexes};
use crate::lazy_free::LazyFree;
use crate::libraries::FunctionLibraries;
use crate::loading::Loading;
use crate::migration::{JobAccess, Migrations, SlotHolds, SlotReceiver, SlotSender};
use crate::poison::ApplyMonitor;
use crate::proposals::InternalProposals;
use crate::sequencer::{Sequencer, command_payload};
use crate::settings::{PendingSettings, SettingsSync, build_payload};
use crate::speculation::Speculator;
use crate::stats::ShardStats;
use crate::time::ShardClock;
use crate::verify::ReplicaVerifier;

/// One replica of one shard. Confined to the node thread.
///
/// A component is in an `Rc` if other components, tasks or the service hold it too. The crate can
/// see those that the modules above the shard use.
pub struct Shard {
    pub(crate) engine: Rc<EngineCell>,
    pub(crate) group: Rc<GroupCell>,
    host: Rc<HostLink>,
    pub(crate) clients: Rc<ClientsLink>,
    cluster: Rc<Cluster>,
    stats: Rc<ShardStats>,
    lazy_free: Rc<LazyFree>,
    steps: Rc<StepRunner>,
    pub(crate) clock: Rc<ShardClock>,
    pub(crate) sequencer: Rc<Sequencer>,
    pub(crate) proposals: Rc<InternalProposals>,
    /// The last entry that the state machine has applied.
    applied: Cell<Option<LogPosition>>,
    pub(crate) accountant: Rc<Accountant>,
    pub(crate) eviction: Rc<Eviction>,
    pub(crate) admission: Rc<MemoryAdmission>,
    pub(crate) speculator: Rc<Speculator>,
    pub(crate) migrations: Rc<Migrations>,
    pub(crate) expiry: Expiry,
    pub(crate) writes: Rc<BackgroundWrites>,
    pub(crate) indexes: Rc<SearchIndexes>,
    loading: Loading,
    pub(crate) verifier: ReplicaVerifier,
    pub(crate) settings: SettingsSync,
    pub(crate) libraries: FunctionLibraries,
    pub(crate) feeds: Rc<ShardFeeds>,
    resync: ResyncWriter,
    apply_monitor: ApplyMonitor,
    /// See [`Shard::delay_entry`].
    apply_delay: std::cell::RefCell<Option<(Vec<u8>, std::time::Duration)>>,
    started_ms: u64,
    stop: StopHandle,
}

/// Arguments of [`Shard::new`].
pub struct ShardParts {
    /// An empty engine.
    pub engine: Engine,
    /// The cluster that the shard belongs to.
    pub cluster: Rc<Cluster>,
    /// See [`Shard::lazy_free`].
    pub lazy_free: LazyFree,
    /// Shard settings from this node's configuration, which it proposes once it leads.
    pub pending_settings: PendingSettings,
    pub clock: Rc<dyn Clock>,
    pub entropy: Rc<dyn Entropy>,
    /// Stops the node.
    pub stop: StopHandle,
    pub limits: SizeLimits,
    pub apply_monitor: ApplyMonitor,
    pub indexes: IndexParts,
}

impl Shard {
    /// Creates a replica without a group. [`Shard::set_group`] attaches one.
    pub fn new(parts: ShardParts) -> Rc<Self> {
        let ShardParts { engine, cluster, lazy_free, clock, entropy, limits, .. } = parts;
        let started_ms = clock.unix_ms();
        let rng = Rc::new(RefCell::new(Rng::new(entropy.next_u64())));
        let (engine, group) = (Rc::new(EngineCell::new(engine)), Rc::new(GroupCell::default()));
        let (host, clients) = (Rc::new(HostLink::new()), Rc::new(ClientsLink::new()));
        let (stats, lazy_free) = (Rc::new(ShardStats::default()), Rc::new(lazy_free));

        let steps = Rc::new(StepRunner::new(&host));
        let clock = Rc::new(ShardClock::new(clock, started_ms, &group));
        let accountant = Rc::new(Accountant::new(limits, &engine, &host, &cluster));
        let sequencer = Rc::new(Sequencer::new(&engine, &group, &clock, &cluster, &rng, &stats));
        let proposals = Rc::new(InternalProposals::new(&sequencer));
        let writes = Rc::new(BackgroundWrites {
            host: Rc::clone(&host),
            clients: Rc::clone(&clients),
            sequencer: Rc::clone(&sequencer),
        });

        let selector = VictimSelector {
            engine: Rc::clone(&engine),
            clock: Rc::clone(&clock),
            steps: Rc::clone(&steps),
            rng: Rc::clone(&rng),
        };
        let eviction = Rc::new(Eviction::new(
            &lazy_free,
            selector,
            &engine,
            &group,
            &host,
            &accountant,
            &writes,
        ));
        let admission = Rc::new(MemoryAdmission {
            host: Rc::clone(&host),
            accountant: Rc::clone(&accountant),
            eviction: Rc::clone(&eviction),
        });
        let speculator =
            Speculator::new(&engine, &group, &host, &clients, &cluster, &sequencer, &accountant)
                .with_limits(limits.scripts);
        let feeds =
            Rc::new(ShardFeeds::new(&engine, &group, &cluster, &proposals, &writes, &admission));
        let holds = Rc::new(SlotHolds::new(&host, &clients, &cluster));
        let migrations = Migrations::new(
            JobAccess::new(&engine, &group, &cluster, &proposals),
            Rc::clone(&holds),
            SlotSender {
                limits: limits.migration,
                host: Rc::clone(&host),
                clock: Rc::clone(&clock),
                steps: Rc::clone(&steps),
                accountant: Rc::clone(&accountant),
                rng: Rc::clone(&rng),
                holds: Rc::clone(&holds),
                feeds: Rc::clone(&feeds),
            },
            SlotReceiver::new(&clock, &accountant, &eviction, &admission),
        );
        let index_links = IndexLinks {
            engine: Rc::clone(&engine),
            cluster: Rc::clone(&cluster),
            clients: Rc::clone(&clients),
            steps: Rc::clone(&steps),
            host: Rc::clone(&host),
            accountant: Rc::clone(&accountant),
            lazy_free: Rc::clone(&lazy_free),
        };
        Rc::new(Shard {
            speculator: Rc::new(speculator),
            migrations: Rc::new(migrations),
            expiry: Expiry::new(&engine, &steps, &writes),
            indexes: SearchIndexes::new(parts.indexes, index_links, limits.search),
            writes,
            feeds,
            loading: Loading::new(),
            verifier: ReplicaVerifier::new(&engine, &cluster, &sequencer),
            settings: SettingsSync::new(parts.pending_settings, started_ms, &engine, &host),
            libraries: FunctionLibraries::new(&engine, &group, &cluster, &sequencer, &accountant),
            resync: ResyncWriter::new(&engine, &group, &host, &steps, &accountant),
            engine,
            group,
            host,
            clients,
            cluster,
            stats,
            lazy_free,
            steps,
            clock,
            sequencer,
            proposals,
            applied: Cell::new(None),
            accountant,
            eviction,
            admission,
            apply_monitor: parts.apply_monitor,
            apply_delay: std::cell::RefCell::default(),
            started_ms,
            stop: parts.stop,
        })
    }

    /// Must be called once, and a [`Service`](crate::Service) created, before the group starts.
    pub fn set_host(&self, host: Weak<dyn Host>) {
        self.host.set(host);
    }

    /// Attaches the Raft group once it has started.
    pub fn set_group(&self, group: GroupHandle) {
        self.group.set(group);
        let status = self.group.status();
        self.loading.on_snapshot_loaded(status.last_index, status.raft_state.term);
        self.apply_monitor.check_for_poison(&self.cluster, &status);
    }

    /// Detaches the group, so that the caller can shut it down.
    pub fn take_group(&self) -> Option<GroupHandle> {
        self.group.take()
    }

    /// Spawns the background tasks. The group must have started.
    pub fn spawn_tasks(self: &Rc<Self>, tasks: &mut JoinSet<()>) {
        self.spawn(tasks, async |shard| shard.expiry.run(&shard.host, &shard.clock).await);
        self.spawn(tasks, async |shard| shard.clock.monitor_skew(&shard.cluster).await);
        // The first sample must precede the opening of the event log, which it allows for.
        self.accountant.sample();
        self.spawn(tasks, async |shard| shard.accountant.run().await);
        self.spawn(tasks, async |shard| shard.eviction.run().await);
        self.spawn(tasks, async |shard| {
            shard.settings.run(&shard.group, &shard.cluster, &shard.sequencer).await
        });
        self.spawn(tasks, async |shard| shard.libraries.run().await);
        self.spawn(tasks, async |shard| shard.feeds.run().await);
        self.spawn(tasks, async |shard| shard.indexes.run(|| shard.is_loaded()).await);
        self.spawn(tasks, async |shard| shard.colocation().run().await);
        self.spawn(tasks, async |shard| Rc::clone(&shard.migrations).run().await);
        self.spawn(tasks, async |shard| shard.migrations.reconcile_slots().await);
        self.spawn(tasks, async |shard| shard.migrations.purge_dropped_slots(&shard.steps).await);
        self.spawn(tasks, async |shard| {
            shard.apply_monitor.end_safe_mode_when_skipped(&shard.cluster, &shard.stop).await
        });
        self.spawn(tasks, async |shard| shard.speculator.reload_on_request(&shard.stop).await);
        self.spawn(tasks, async |shard| {
            shard.verifier.compute_digests(&shard.steps, &shard.accountant).await
        });
        self.spawn(tasks, async |shard| {
            shard.verifier.run(&shard.group, &shard.host, &shard.stop).await
        });
    }

    fn colocation(&self) -> ColocationSync<'_> {
        let Shard {
            engine,
            group,
            host,
            clients,
            cluster,
            proposals,
            steps,
            clock,
            admission,
            feeds,
            ..
        } = self;
        ColocationSync {
            engine,
            group,
            host,
            clients,
            cluster,
            proposals,
            steps,
            clock,
            admission,
            feeds,
        }
    }

    fn spawn(self: &Rc<Self>, tasks: &mut JoinSet<()>, task: impl AsyncFnOnce(&Shard) + 'static) {
        let shard = Rc::clone(self);
        tasks.spawn_boxed(async move { task(&shard).await });
    }

    pub fn feeds(&self) -> &ShardFeeds {
        &self.feeds
    }

    pub fn stats(&self) -> &ShardStats {
        &self.stats
    }

    /// Time that background tasks have spent on the node thread.
    pub fn background_stats(&self) -> &BackgroundStats {
        self.steps.stats()
    }

    /// Frees large values in the background.
    pub fn lazy_free(&self) -> &LazyFree {
        &self.lazy_free
    }

    /// Progress of loading the data at startup.
    pub fn loading(&self) -> &Loading {
        &self.loading
    }

    /// Start time in milliseconds since the Unix epoch.
    pub fn started_ms(&self) -> u64 {
        self.started_ms
    }

    /// Whether replica verification has found that this node's state differs from its shard's.
    pub fn has_diverged(&self) -> bool {
        self.engine.has_diverged()
    }

    /// Whether settings from this node's configuration have yet to be replicated.
    pub fn has_pending_settings(&self) -> bool {
        !self.settings.pending().is_empty()
    }

    /// Returns those settings, as names and values.
    pub fn pending_settings(&self) -> Vec<(&'static str, String)> {
        self.settings.pending().directives()
    }

    /// Keeps this node from proposing the value that its configuration file has for a setting.
    pub fn discard_pending_setting(&self, name: &str) {
        self.settings.pending().discard(name);
    }

    /// Returns whether the replicated settings have these values. If not, the leader proposes them
    /// and waits for the outcome, provided that `are_current` confirms them.
    pub async fn ensure_settings(
        &self,
        values: &[(&'static str, String)],
        are_current: impl Future<Output = bool>,
    ) -> bool {
        let version = self.sequencer.engine_version();
        let Some(payload) = build_payload(values, self.engine.metadata().settings(), version)
        else {
            return true;
        };
        let may_propose = || self.is_leader() && self.can_serve();
        may_propose() && are_current.await && may_propose() && self.proposals.commit(payload).await
    }

    /// `DEBUG SET-ACTIVE-EXPIRE`.
    pub fn set_active_expiry(&self, is_enabled: bool) {
        self.expiry.set_enabled(is_enabled);
    }

    pub fn cluster(&self) -> &Rc<Cluster> {
        &self.cluster
    }

    /// Returns the shard's Raft group.
    ///
    /// # Panics
    /// Panics before the group has started. Until then clients can only run the commands that are
    /// allowed while [`Loading`], which use [`Shard::is_leader`] and [`Shard::status`].
    pub fn group(&self) -> GroupHandle {
        self.group.get()
    }

    /// Borrows the group, or returns `None` before it has started.
    #[inline]
    pub fn try_group(&self) -> Option<Ref<'_, GroupHandle>> {
        self.group.try_get()
    }

    pub fn is_leader(&self) -> bool {
        self.group.is_leader()
    }

    /// Whether this node has lost state and has not caught up yet.
    pub fn is_recovering(&self) -> bool {
        self.group.is_recovering()
    }

    /// Whether this node has no keys because it is loading a snapshot from the leader.
    pub fn is_installing_snapshot(&self) -> bool {
        self.engine.is_installing_snapshot()
    }

    /// Whether the engine holds the state that the applied log describes, so that it may be read
    /// and saved.
    #[inline]
    pub fn has_valid_state(&self) -> bool {
        self.engine.has_valid_state()
    }

    /// Whether entries have to reach other nodes before they commit.
    pub fn has_followers(&self) -> bool {
        self.try_group().is_some_and(|group| group.has_other_voters())
    }

    /// Whether this node may serve clients as the leader: its settings have been replicated, its
    /// state is valid and matches the topology, and it has joined its cluster and has not been
    /// removed or declared lost.
    #[inline]
    pub fn can_serve(&self) -> bool {
        self.settings.pending().is_empty()
            && !self.engine.has_diverged()
            && !self.engine.is_invalid()
            && self.cluster.membership.membership_error().is_none()
            && self.cluster.membership.is_fence_checked()
            && !self.try_group().is_some_and(|group| group.is_resuming())
    }

    /// Bytes of the log that are in memory, including the entry that scripts are recording.
    pub fn log_memory_bytes(&self) -> usize {
        let recorded = self.engine.try_metadata().map_or(0, |it| it.recorded_bytes());
        recorded + self.try_group().map_or(0, |group| group.log_memory_bytes())
    }

    /// Returns the group's status, or the default before it has started.
    pub fn status(&self) -> GroupStatus {
        self.group.status()
    }

    /// Keys over all databases.
    pub fn key_count(&self) -> usize {
        self.engine.key_counts().iter().map(|count| count.keys).sum()
    }

    /// Records the users and settings of the cluster in the log, for point-in-time recovery.
    /// Returns whether the entry is known to be committed.
    pub async fn log_cluster_config(&self, text: &[u8]) -> bool {
        self.proposals.commit(command_payload(&[b"quoris.config", text])).await
    }

    /// Reports that the proposal with `tag` was rejected or that its outcome is unknown.
    pub fn proposal_failed(&self, tag: u64) {
        self.expiry.on_proposal_done(Some(tag));
        if self.proposals.on_proposal_lost(tag) {
            self.migrations.notify();
        }
        self.eviction.on_proposal_done(Some(tag));
    }

    pub(crate) fn applied(&self) -> Option<LogPosition> {
        self.applied.get()
    }
}
