//! Starts a group: opens its storage, restores its state machine and spawns its tasks.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io;
use std::rc::Rc;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};

use futures::future::LocalBoxFuture;
use openraft::storage::RaftLogStorage as _;
use openraft::{Config, SnapshotPolicy};
use quoris_bus::Timing;
use quoris_storage::{GroupWatermark, Log, LostWrites, Snapshots};
use quoris_types::{LogIndex, RaftId};
use tokio::sync::{mpsc, watch};

use super::compaction::{Compactor, MemoryRetention, start_archiver};
use super::export::ExportDir;
use super::leader_probe::LeaderProbe;
use super::proposer::Proposer;
use super::timers::Timers;
use super::transfer::LeaderTransfer;
use super::{GroupHandle, Inner, election, status};
use crate::disk::fault::GroupFault;
use crate::group::GroupEnv;
use crate::integrity::{self, Integrity, LeaderViewSource, check_at_startup};
use crate::leadership::clock::FollowerClocks;
use crate::leadership::election_gate::ElectionGate;
use crate::leadership::leader_contact::LeaderContact;
use crate::leadership::lease::Lease;
use crate::leadership::watchdog::StallHeartbeats;
use crate::log::budget::{BudgetParts, DiskBudget};
use crate::log::cache_retention::LogCacheRetention;
use crate::log::size::LogSizeTracker;
use crate::log::{
    AsyncMeta, LogStore, MembershipStore, MemoryLog, MetaLogStore, SegmentStore, VoteStore,
};
use crate::machine::StateMachine;
use crate::machine::adapter::{MachineAdapter, Raft, SnapshotPacing};
use crate::machine::apply_backlog::ApplyBacklog;
use crate::machine::catch_up::CatchUp;
use crate::network::followers::Followers;
use crate::network::{AckRecorder, NetworkFactory, ReplicationCutoff};
use crate::options::{GroupOptions, LogKind};
use crate::resume::{ResumeState, Resumer};
use crate::service::{Member, SnapshotReceiver};
use crate::snapshot::store::SnapshotStore;
use crate::snapshot::stream::{SnapshotRequest, SnapshotSource};
use crate::types::error::GroupError;
use crate::types::outcome::{CommittedTags, OutcomeCallback};
use crate::types::raft_state::RaftState;
use crate::types::{supersedes, to_position};

/// The storage components of a group, which are opened first.
struct StorageParts {
    lease: Lease,
    fault: GroupFault,
    vote_store: VoteStore,
    store: LogStore,
    snapshot_store: SnapshotStore,
    cache_retention: LogCacheRetention,
    /// `Some` if the log is in memory.
    memory: Option<(MemoryLog, SnapshotSource, mpsc::UnboundedReceiver<SnapshotRequest>)>,
}

impl GroupHandle {
    /// Restores `machine`, which must be empty, from the newest snapshot and starts the group. On
    /// return, the group is reachable over the cluster bus.
    ///
    /// # Errors
    /// [`GroupError::Storage`] if the stored state cannot be read. [`GroupError::Gap`] or
    /// [`GroupError::LostState`] if it is incomplete. [`GroupError::Refused`] if the machine is not
    /// empty or the group is already running on this node.
    // With a boxed future, openraft is compiled once here instead of in every crate that calls this.
    #[inline(never)]
    pub fn start(
        options: GroupOptions,
        machine: Rc<RefCell<dyn StateMachine>>,
        on_outcome: OutcomeCallback,
        env: &GroupEnv,
    ) -> LocalBoxFuture<'_, Result<Self, GroupError>> {
        Box::pin(Self::restore_and_start(options, machine, on_outcome, env))
    }

    #[expect(clippy::too_many_lines, reason = "it only connects the parts of a group")]
    async fn restore_and_start(
        options: GroupOptions,
        machine: Rc<RefCell<dyn StateMachine>>,
        on_outcome: OutcomeCallback,
        env: &GroupEnv,
    ) -> Result<Self, GroupError> {
        let is_shard = !matches!(options.log, LogKind::Meta);
        let export_dir = ExportDir::new(env.disk.clone(), &options.data_dir);
        // The topology group can restart while the shard is exported.
        if is_shard {
            export_dir.clear().map_err(storage_error("clear the export directory"))?;
        }
        if machine.borrow().applied().is_some() {
            return Err(GroupError::Refused("a group starts with an empty machine".to_owned()));
        }
        let StorageParts {
            lease,
            fault,
            store,
            snapshot_store,
            cache_retention,
            vote_store,
            memory,
        } = open_storage(&options, env).await?;
        let timeout = options.timing.election_max;
        let longest_lease = vote_store.extend_promise(timeout).await;
        let longest_lease = longest_lease.map_err(storage_error("record the lease duration"))?;
        let tags = CommittedTags::default();

        let (task_sender, tasks) = mpsc::channel(COMPACTION_TASKS_MAX);
        let compaction_limits = watch::Sender::new(options.compaction.for_store(&store));
        let log_size =
            LogSizeTracker::new(options.raft_id, compaction_limits.subscribe(), task_sender);
        let mut adapter = MachineAdapter::new(
            machine,
            tags.clone(),
            log_size,
            snapshot_store.clone(),
            cache_retention.clone(),
            fault.clone(),
            SnapshotPacing {
                chunk_bytes: env.limits.snapshot_chunk_bytes,
                seed: env.scope.next_seed(),
            },
        );
        let budget = disk_budget(&options, env, &store, &snapshot_store, &adapter);
        adapter.set_budget(budget.clone());
        adapter.recover(store.purged(), |index| store.bytes_after(index)).await?;
        if let Some(last) = adapter.applied() {
            budget.free_reserve(to_position(last)).map_err(storage_error("free disk space"))?;
        }
        budget.measure();
        let restored = adapter.applied().map(|last| LogIndex(last.index));
        assert!(store.purged() <= restored, "the log reaches back to the restored state");
        let memory = memory.map(|(log, snapshots, requests)| {
            quoris_env::spawn(adapter.stream_snapshots(log.clone(), requests));
            MemoryRetention {
                log,
                snapshots,
                budgets: env.limits,
                limits: compaction_limits.subscribe(),
            }
        });
        let startup_check =
            check_at_startup(&options, &store, adapter.applied(), &env.meta, &vote_store);
        let startup = startup_check.await?;
        let vote = vote_store.read().map_err(storage_error("read the vote"))?;
        let snapshot_tracker = adapter.snapshot_tracker();
        let cutoff = ReplicationCutoff::default();
        let (follower_clocks, followers) = (FollowerClocks::default(), Followers::default());
        let acks = AckRecorder {
            lease: lease.clone(),
            timing: options.timing,
            clock: env.clock.clone(),
            follower_clocks: follower_clocks.clone(),
            followers: followers.clone(),
            budget: budget.clone(),
        };
        let resume_state = ResumeState::default();
        let views = LeaderViewSource::new(store.clone(), resume_state.clone());
        let start_future = start_raft(&options, env, (acks, &cutoff, views), &store, adapter);
        let (raft, voters) = env.scope.run(start_future).await?;

        let voters = memory
            .as_ref()
            .map_or(voters, |memory| memory.log.membership_store().newest().voter_ids().collect());
        let is_quarantined = election::may_have_promised(options.raft_id, vote.as_ref(), &voters);
        let election_gate = ElectionGate::new(is_quarantined);
        election_gate.set_recovering(startup.loss.is_some());
        let integrity = Arc::new(Integrity {
            group: options.group.clone(),
            raft: raft.clone(),
            store: store.clone(),
            snapshots: snapshot_store.clone(),
            meta: env.meta.clone(),
            watermark: vote_store.watermark().clone(),
            lost_writes: LostWrites::new(env.disk.clone(), &options.data_dir),
            has_client_writes: options.has_client_writes,
            election_gate: election_gate.clone(),
            fault: fault.clone(),
            offload: env.offload,
            state: integrity::IntegrityState::new(startup),
        });
        let leader_contact = LeaderContact::default();
        let resumer = memory.as_ref().map(|memory| {
            Arc::new(Resumer {
                route: options.route(),
                timing: options.timing,
                log: memory.log.clone(),
                peers: env.peers.clone(),
                integrity: Arc::clone(&integrity),
                leader_contact: leader_contact.clone(),
                state: resume_state,
                resumed_at: Mutex::default(),
            })
        });
        let snapshot_receiver =
            SnapshotReceiver::new(snapshot_store, budget.clone(), env.limits.message_bytes);
        let (incoming_sender, incoming_entry) = watch::channel(None);
        let registration = env.registry.register(options.group.clone(), |unregistered| Member {
            cluster_id: options.cluster_id.clone(),
            me: options.raft_id,
            raft: raft.clone(),
            election_gate: election_gate.clone(),
            lease_duration: timeout,
            clock: env.clock.clone(),
            scope: env.scope.clone(),
            snapshot_receiver: snapshot_receiver.clone(),
            integrity: Arc::clone(&integrity),
            leader_contact: leader_contact.clone(),
            apply_backlog: ApplyBacklog::default(),
            incoming_entry: incoming_sender,
            applied: cache_retention,
            fault: fault.clone(),
            disk_health: env.disk_health.clone(),
            budget: budget.clone(),
            resumer: resumer.clone(),
            unregistered,
        });
        let Some(registration) = registration else {
            let _ = env.scope.run(raft.shutdown()).await;
            return Err(GroupError::Refused(format!(
                "group {} is already running on this node",
                options.group
            )));
        };
        let stall_heartbeats =
            StallHeartbeats::register(env.watchdog.clone(), options.route(), is_shard);
        if is_quarantined {
            // The leases that this node may have granted before it restarted must expire first.
            let (raft, election_gate) = (raft.clone(), election_gate.clone());
            quoris_env::spawn(env.scope.run(async move {
                tokio::time::sleep(longest_lease).await;
                election::lift_quarantine(&raft, &election_gate);
            }));
        } else {
            election::lift_quarantine(&raft, &election_gate);
        }

        let archive_hold = start_archiver(&options, (&raft, &store), env);
        let archive = archive_hold.as_ref().map(|hold| hold.handle.clone());
        let compactor = Compactor {
            raft: raft.clone(),
            archive_hold,
            memory: memory.clone(),
            cutoff,
            budget: budget.clone(),
        };
        quoris_env::spawn(env.scope.run(compactor.run(tasks)));
        let (state_sender, raft_state) = watch::channel(RaftState::from_raft(&raft, &lease, None));
        let publish_task = status::publish_state(
            raft.clone(),
            lease.clone(),
            fault,
            (stall_heartbeats.clone(), followers.clone()),
            state_sender,
        );
        quoris_env::spawn(env.scope.run(publish_task));
        quoris_env::spawn(env.scope.run(Arc::clone(&integrity).run(raft_state.clone())));
        let catch_up = CatchUp {
            route: options.route(),
            timing: options.timing,
            raft: raft.clone(),
            peers: env.peers.clone(),
            is_pending: Arc::new(AtomicBool::new(is_shard)),
        };
        if is_shard {
            quoris_env::spawn(env.scope.run(catch_up.clone().run(raft_state.clone())));
            quoris_env::spawn(
                env.disk_health.clone().track_voters(options.route(), raft_state.clone()),
            );
        }
        if let Some(resumer) = &resumer {
            quoris_env::spawn(env.scope.run(Arc::clone(resumer).run(raft_state.clone())));
        }
        let leader_probe = LeaderProbe {
            group: options.group.clone(),
            me: options.raft_id,
            raft: raft.clone(),
            peers: env.peers.clone(),
            timing: options.timing,
            leader_contact: leader_contact.clone(),
            election_gate: election_gate.clone(),
        };
        // As local tasks, these two stop in a simulated stall, as they do in a real one.
        quoris_env::spawn_local(env.scope.run(leader_probe.run(raft_state.clone())));
        let timers = Timers {
            me: options.raft_id,
            raft: raft.clone(),
            lease: lease.clone(),
            timing: options.timing,
            leader_contact: leader_contact.clone(),
            liveness: Arc::clone(env.peers.liveness()),
            stall_heartbeats: stall_heartbeats.clone(),
        };
        quoris_env::spawn_local(env.scope.run(timers.run(raft_state.clone())));
        if longest_lease > timeout {
            quoris_env::spawn(election::record_shorter_promise(
                vote_store,
                longest_lease,
                timeout,
                raft_state.clone(),
            ));
        }
        let (proposals, proposal_queue) = mpsc::unbounded_channel();
        let transfer = Arc::new(LeaderTransfer::default());
        let proposer = Proposer {
            me: options.raft_id,
            timing: options.timing,
            raft: raft.clone(),
            lease: lease.clone(),
            store: store.clone(),
            disk_health: env.disk_health.clone(),
            transfer: Arc::clone(&transfer),
            liveness: Arc::clone(env.peers.liveness()),
            tags,
            on_outcome,
        };
        quoris_env::spawn(env.scope.run(proposer.run(proposal_queue)));
        Ok(Self(Arc::new(Inner {
            export_dir,
            resumer,
            retention: memory,
            catch_up,
            incoming_entry,
            group: options.group,
            me: options.raft_id,
            timing: options.timing,
            raft,
            store,
            syncers: env.syncers.clone(),
            offload: env.offload,
            lease,
            clock: env.clock.clone(),
            follower_clocks,
            followers,
            scope: env.scope.clone(),
            stall_heartbeats,
            peers: env.peers.clone(),
            election_gate,
            integrity,
            proposals,
            raft_state,
            leader_contact,
            transfer,
            disk_health: env.disk_health.clone(),
            snapshot_tracker,
            compaction_limits,
            budget,
            archive,
            registration: Mutex::new(Some(registration)),
            snapshot_receiver,
        })))
    }
}

async fn open_storage(options: &GroupOptions, env: &GroupEnv) -> Result<StorageParts, GroupError> {
    let lease = Lease::new(options.raft_id);
    let fault = GroupFault::new(lease.clone());
    let cache_retention = LogCacheRetention::default();
    let group = &options.group;
    let async_meta = AsyncMeta { meta: env.meta.clone(), offload: env.offload };
    let watermark = GroupWatermark::open(&*env.disk, &options.watermark_path());
    let watermark = watermark.map_err(storage_error("open the watermark"))?;
    let vote_store =
        VoteStore::new(async_meta.clone(), group, lease.clone(), fault.clone(), watermark);
    let mut memory = None;
    let (store, snapshot_store) = match &options.log {
        LogKind::Segments { log_dir, snapshot_dir, options: log_options, .. } => {
            let (disk, dir, log_options) = (env.disk.clone(), log_dir.clone(), *log_options);
            // Opening scans the whole log, so it is offloaded.
            let log = env.offload.run(move || Log::open(disk, &dir, log_options)).await;
            let log = log
                .map_err(storage_error("open the log"))?
                .map_err(storage_error("open the log"))?;
            let syncer =
                (env.syncers)(options.durability).map_err(storage_error("start the log thread"))?;
            let snapshots = Snapshots::open(env.disk.clone(), snapshot_dir, &group.0)
                .map_err(storage_error("open the snapshots"))?;
            let syncer_and_offload = (syncer, env.offload);
            let store = SegmentStore::new(
                log,
                syncer_and_offload,
                vote_store.clone(),
                cache_retention.clone(),
                fault.clone(),
            );
            let snapshot_store = SnapshotStore::in_files(snapshots, group.clone(), env.offload);
            (LogStore::Segments(store), snapshot_store)
        }
        LogKind::Meta => {
            let store = MetaLogStore::open(async_meta, group, vote_store.clone(), fault.clone())
                .map_err(storage_error("read the log"))?;
            (LogStore::Meta(store), SnapshotStore::in_meta(env.meta.clone(), group))
        }
        LogKind::Memory => {
            let membership_store = MembershipStore::open(async_meta, group, fault.clone())
                .map_err(storage_error("read the membership"))?;
            let log = MemoryLog::new(vote_store.clone(), membership_store);
            let (source, requests) = SnapshotSource::new();
            memory = Some((log.clone(), source.clone(), requests));
            (LogStore::Memory(log), SnapshotStore::Streamed { source, offload: env.offload })
        }
    };
    Ok(StorageParts { lease, fault, vote_store, store, snapshot_store, cache_retention, memory })
}

/// Only a log in segment files has a budget.
fn disk_budget(
    options: &GroupOptions,
    env: &GroupEnv,
    store: &LogStore,
    snapshots: &SnapshotStore,
    adapter: &MachineAdapter,
) -> DiskBudget {
    let (
        LogKind::Segments { log_dir, options: log_options, .. },
        LogStore::Segments(store),
        Some(snapshots),
    ) = (&options.log, store, snapshots.files())
    else {
        return DiskBudget::default();
    };
    DiskBudget::new(BudgetParts {
        disk: env.disk.clone(),
        log_dir: log_dir.clone(),
        store: store.clone(),
        log_options: *log_options,
        snapshots: snapshots.clone(),
        snapshot_tracker: adapter.snapshot_tracker(),
        offload: env.offload,
        report_validity: options.timing.election_max * 2,
    })
}

/// Capacity of the compactor's task queue.
const COMPACTION_TASKS_MAX: usize = 8;

/// The number of commit index updates that may wait for the state machine. Beyond it, openraft
/// neither acknowledges entries nor votes, so it must cover the replay of the log after a restart.
const APPLY_QUEUE_MAX: u64 = 1 << 18;

/// Starts openraft with elections disabled, and returns it with the current voters.
async fn start_raft(
    options: &GroupOptions,
    env: &GroupEnv,
    (acks, cutoff, views): (AckRecorder, &ReplicationCutoff, LeaderViewSource),
    store: &LogStore,
    adapter: MachineAdapter,
) -> Result<(Raft, BTreeSet<RaftId>), GroupError> {
    let network = NetworkFactory {
        views: views.clone(),
        route: options.route(),
        peers: env.peers.clone(),
        acks,
        offload: env.offload,
        message_bytes: env.limits.message_bytes,
        cutoff: cutoff.clone(),
        timeline: store.timeline(),
        log_bounds: store.bounds(),
    };
    let config = Arc::new(raft_config(options, env.limits.entries_per_append)?);
    let raft = build_raft(options.raft_id, config, network, store.clone(), adapter).await?;
    views.attach_raft(&raft);
    let voters =
        raft.with_raft_state(|state| state.membership_state.effective().voter_ids().collect());
    let voters = voters.await.map_err(super::stopped_error)?;
    Ok((raft, voters))
}

async fn build_raft(
    me: RaftId,
    config: Arc<Config>,
    network: NetworkFactory,
    mut log: LogStore,
    adapter: MachineAdapter,
) -> Result<Raft, GroupError> {
    // The node may have crashed after storing a leader's snapshot, but before truncating
    // conflicting entries of an earlier term beyond its index. openraft would treat that as
    // corruption.
    let log_state = log.get_log_state().await.map_err(storage_error("read the log"))?;
    if adapter
        .applied()
        .zip(log_state.last_log_id)
        .is_some_and(|(applied, last)| supersedes(applied, last))
    {
        log.truncate_after(log_state.last_purged_log_id)
            .await
            .map_err(storage_error("truncate the log"))?;
    }
    Raft::new(me, config, network, log, adapter)
        .await
        .map_err(|fatal| storage_error("recover the group")(io::Error::other(fatal.to_string())))
}

fn raft_config(options: &GroupOptions, entries_per_append: u64) -> Result<Config, GroupError> {
    let millis = |duration: std::time::Duration| duration.as_millis() as u64;
    let config = Config {
        cluster_name: options.group.0.clone(),
        heartbeat_interval: millis(options.timing.heartbeat),
        election_timeout_min: millis(options.timing.election_min),
        election_timeout_max: millis(options.timing.election_max),
        // Entries that have just been acknowledged make a heartbeat superfluous. The cap lets the
        // heartbeats for followers with shorter timeouts through.
        heartbeat_min_interval: Some(
            millis(options.timing.heartbeat.min(Timing::default().heartbeat)) / 4,
        ),
        max_payload_entries: entries_per_append,
        snapshot_policy: SnapshotPolicy::Never,
        // Retention is measured in bytes; see `log_size`.
        max_in_snapshot_log_to_keep: u64::MAX,
        purge_batch_size: 1,
        state_machine_channel_size: Some(APPLY_QUEUE_MAX),
        api_batch_capacity: 1,
        api_batch_linger_ms: 0,
        broadcast_submitted_on_append: Some(true),
        enable_pre_vote: Some(true),
        // A restarted leader has lost its applied state and its followers' promises.
        enable_leader_restore: Some(false),
        // Unless `appendfsync` is `always`, a follower can lose acknowledged entries in a power
        // failure.
        allow_log_reversion: Some(true),
        enable_elect: false,
        // See `timers`.
        enable_heartbeat: false,
        ..Config::default()
    };
    config.validate().map_err(|error| GroupError::Refused(error.to_string()))
}

fn storage_error<E: Into<io::Error>>(operation: &'static str) -> impl FnOnce(E) -> GroupError {
    move |error| GroupError::Storage { operation, source: error.into() }
}
