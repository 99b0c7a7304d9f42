//! Options of a group, and its startup.

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::{Arc, Mutex};

use openraft::storage::RaftLogStorage;
use openraft::{Config, SnapshotPolicy};
use quoris_storage::{Disk, GroupWatermark, Log, LogOptions, LostWrites, Snapshots};
use tokio::sync::{mpsc, watch};

use super::beats::Beats;
use super::compact::{Compactor, Stragglers, archive};
use super::handover::Handover;
use super::proposer::Proposer;
use super::rebuild::Fetching;
use super::status::{self, Standing};
use super::vigil::Vigil;
use super::{GroupError, GroupHandle, Inner, election, heartbeats};
use crate::archiving::ArchiveOptions;
use crate::audience::Audience;
use crate::bus::{Heard, Incoming, Member};
use crate::clock::FollowerClocks;
use crate::fault::Fault;
use crate::growth::{Growth, Sizes};
use crate::image::ImageStore;
use crate::integrity::{self, Integrity, ViewSource, check_at_startup};
use crate::lease::Lease;
use crate::log::{Ballot, MetaStore, Records, SegmentStore};
use crate::machine::Machine;
use crate::network::{AckRecorder, NetworkFactory};
use crate::outcome::{CommittedTags, Outcomes};
use crate::quarantine::Quarantine;
use crate::state_machine::{Setup, StateMachine, snapshot_backoff};
use crate::timing::{Durability, Timing};
use crate::types::{GroupId, Raft, RaftId, TypeConfig, supersedes};
use crate::way::Way;
use crate::world::World;

/// Configuration of a group on this node.
#[derive(Clone, Debug)]
pub struct GroupOptions {
    pub group: GroupId,
    /// Calls from other clusters are rejected.
    pub cluster_id: String,
    /// This node.
    pub raft_id: RaftId,
    pub timing: Timing,
    /// When a shard's entries count as persisted.
    pub durability: Durability,
    pub log: LogKind,
    /// Snapshot threshold and log retention.
    pub sizes: Sizes,
    /// The node's data directory, for the watermark and for discarded entries.
    pub data_dir: PathBuf,
    /// Whether other nodes keep the group's log. If not, the group refuses to start after losing state.
    pub has_replicas: bool,
}

impl GroupOptions {
    pub(super) fn watermark_path(&self) -> PathBuf {
        self.data_dir.join(match self.log {
            LogKind::Segments { .. } => GroupWatermark::SHARD,
            LogKind::Meta => GroupWatermark::TOPOLOGY,
        })
    }
}

/// Where a group's log and snapshots are stored.
#[derive(Clone, Debug)]
pub enum LogKind {
    /// In segment files and snapshot files.
    Segments {
        /// The directory of the segments.
        log_dir: PathBuf,
        /// The directory of the snapshots.
        snapshot_dir: PathBuf,
        /// Segment and cache sizes.
        options: LogOptions,
        /// Log archiving for point-in-time recovery, if enabled.
        archive: Option<ArchiveOptions>,
    },
    /// In the metadata store, with a copy of the log in memory.
    Meta,
}

impl LogKind {
    /// Disk and directory for exported snapshots.
    fn copies(&self, world: &World) -> Option<(Arc<dyn Disk>, PathBuf)> {
        let Self::Segments { snapshot_dir, .. } = self else { return None };
        Some((world.disk.clone(), snapshot_dir.with_file_name("copies")))
    }
}

/// A group's log store.
#[derive(Clone)]
pub(crate) enum Store {
    Segments(SegmentStore),
    Meta(MetaStore),
}

impl Store {
    /// The last purged index. Always `None` for the metadata store.
    fn purged(&self) -> Option<u64> {
        match self {
            Self::Segments(store) => store.purged(),
            Self::Meta(_) => None,
        }
    }

    /// The entry timeline. Nothing is recorded for the metadata store.
    pub(super) fn way(&self) -> Way {
        match self {
            Self::Segments(store) => store.way(),
            Self::Meta(_) => Way::default(),
        }
    }

    /// Approximate size of the log after `index`. Always 0 for the metadata store.
    pub(super) fn bytes_after(&self, index: Option<u64>) -> u64 {
        match self {
            Self::Segments(store) => store.bytes_after(index),
            Self::Meta(_) => 0,
        }
    }
}

/// The storage components of a group, which are opened first.
struct Parts {
    lease: Lease,
    fault: Fault,
    ballot: Ballot,
    store: Store,
    images: ImageStore,
    audience: Audience,
}

impl From<Setup> for GroupError {
    fn from(problem: Setup) -> Self {
        match problem {
            Setup::Failed(error) => storage("read the snapshots")(error),
            Setup::Gap(missing) => GroupError::Gap(missing),
        }
    }
}

impl GroupHandle {
    /// Restores `machine`, which must be empty, from the newest snapshot and starts the group. On
    /// return, the group is reachable over the cluster bus.
    ///
    /// # Errors
    /// [`GroupError::Storage`] if the stored state cannot be read. [`GroupError::Gap`] or
    /// [`GroupError::LostState`] if it is incomplete. [`GroupError::Refused`] if the machine is not
    /// empty or the group is already running on this node.
    #[expect(clippy::too_many_lines, reason = "it only connects the parts of a group")]
    pub async fn start<M: Machine>(
        options: GroupOptions,
        machine: Rc<RefCell<M>>,
        outcomes: Outcomes,
        world: &World,
    ) -> Result<Self, GroupError> {
        if machine.borrow().applied().is_some() {
            return Err(GroupError::Refused("a group starts with an empty machine".to_owned()));
        }
        let parts = open(&options, world).await?;
        let timeout = options.timing.election_max;
        let longest_lease = parts.ballot.extend_promise(timeout).await;
        let longest_lease = longest_lease.map_err(storage("record the lease duration"))?;
        let tags = CommittedTags::default();
        let Parts { lease, fault, store, images, audience, ballot } = parts;
        let (tell, due) = mpsc::channel(DUE_MAX);
        let sizes = watch::Sender::new(options.sizes);
        let growth = Growth::new(options.raft_id, sizes.subscribe(), tell);
        let mut sm = StateMachine::new(
            machine,
            tags.clone(),
            growth,
            images.clone(),
            audience,
            fault.clone(),
            snapshot_backoff(world.scope.draw()),
        );
        sm.recover(store.purged(), |index| store.bytes_after(index)).await?;
        let startup = check_at_startup(&options, (&store, sm.applied()), (&*world.meta, &ballot));
        let startup = startup.await?;
        let vote = ballot.read().map_err(storage("read the vote"))?;
        let saving = sm.saving();
        let stragglers = Stragglers::default();
        let follower_clocks = FollowerClocks::default();
        let acks = AckRecorder {
            lease: lease.clone(),
            timing: options.timing,
            clock: world.clock.clone(),
            follower_clocks: follower_clocks.clone(),
        };
        let started = run(&options, world, (acks, &stragglers), &store, sm);
        let (raft, voters) = world.scope.run(started).await?;

        let promised = election::may_have_promised(options.raft_id, vote.as_ref(), &voters);
        let quarantine = Quarantine::new(promised);
        quarantine.set_recovering(startup.loss.is_some());
        let integrity = Arc::new(Integrity {
            group: options.group.clone(),
            raft: raft.clone(),
            store: store.clone(),
            images: images.clone(),
            meta: world.meta.clone(),
            watermark: ballot.watermark().clone(),
            lost_writes: LostWrites::new(world.disk.clone(), &options.data_dir),
            quarantine: quarantine.clone(),
            fault: fault.clone(),
            offload: world.offload,
            state: integrity::State::new(startup),
        });
        let heard = Heard::default();
        let fetching = Fetching {
            cluster_id: options.cluster_id.clone(),
            peers: world.peers.clone(),
            incoming: Incoming::new(images),
        };
        let registration = world.registry.enter(options.group.clone(), |left| Member {
            cluster_id: options.cluster_id.clone(),
            me: options.raft_id,
            raft: raft.clone(),
            quarantine: quarantine.clone(),
            lease: timeout,
            clock: world.clock.clone(),
            scope: world.scope.clone(),
            incoming: fetching.incoming.clone(),
            integrity: Arc::clone(&integrity),
            heard: heard.clone(),
            fault: fault.clone(),
            left,
        });
        let Some(registration) = registration else {
            let _ = world.scope.run(raft.shutdown()).await;
            return Err(GroupError::Refused(format!("group {} is already running on this node", options.group)));
        };
        if let Some(pulse) = &world.pulse {
            pulse.enter(&options.group, raft.clone(), quarantine.clone());
        }
        if promised {
            let sit_out = election::sit_out(raft.clone(), quarantine.clone(), longest_lease);
            tokio::spawn(world.scope.run(sit_out));
        } else {
            election::release(&raft, &quarantine);
        }

        let (reserve, board) = archive(&options, (&raft, &store), world).unzip();
        let compactor = Compactor { raft: raft.clone(), reserve, stragglers };
        tokio::spawn(world.scope.run(compactor.run(due)));
        let (standing, watched) = watch::channel(Standing::of(&raft, &lease, None));
        let beats = Beats {
            pulse: world.pulse.clone(),
            group: options.group.clone(),
            cluster_id: options.cluster_id.clone(),
            me: options.raft_id,
        };
        let follow = status::follow(raft.clone(), lease.clone(), fault, beats.clone(), standing);
        tokio::spawn(world.scope.run(follow));
        tokio::spawn(world.scope.run(Arc::clone(&integrity).run(watched.clone())));
        let vigil = Vigil::new(&options, world, &raft, (&heard, &quarantine));
        tokio::spawn(world.scope.run(vigil.keep(watched.clone())));
        let extra = heartbeats::run(raft.clone(), lease.clone(), options.timing, watched.clone());
        tokio::spawn(world.scope.run(extra));
        if longest_lease > timeout {
            tokio::spawn(election::shorten_promise(
                ballot,
                longest_lease,
                timeout,
                watched.clone(),
            ));
        }
        let (proposals, received) = mpsc::unbounded_channel();
        let proposer = Proposer::new(&options, &raft, tags, outcomes);
        tokio::spawn(world.scope.run(proposer.run(received)));
        Ok(Self(Arc::new(Inner {
            copies: options.log.copies(world),
            group: options.group,
            me: options.raft_id,
            timing: options.timing,
            raft,
            store,
            syncers: world.syncers.clone(),
            offload: world.offload,
            lease,
            clock: world.clock.clone(),
            follower_clocks,
            scope: world.scope.clone(),
            beats,
            quarantine,
            integrity,
            proposals,
            standing: watched,
            heard,
            handover: Handover::default(),
            saving,
            sizes,
            archiving: board,
            registration: Mutex::new(Some(registration)),
            fetching,
        })))
    }
}

async fn open(options: &GroupOptions, world: &World) -> Result<Parts, GroupError> {
    let lease = Lease::new(options.raft_id);
    let fault = Fault::new(lease.clone());
    let audience = Audience::default();
    let group = &options.group;
    let records = Records { meta: world.meta.clone(), offload: world.offload };
    let watermark = GroupWatermark::open(&*world.disk, &options.watermark_path());
    let watermark = watermark.map_err(storage("open the watermark"))?;
    let ballot = Ballot::new(records.clone(), group, lease.clone(), fault.clone(), watermark);
    let (store, images) = match &options.log {
        LogKind::Segments { log_dir, snapshot_dir, options: sizes, .. } => {
            let (disk, dir, sizes) = (world.disk.clone(), log_dir.clone(), *sizes);
            // Opening scans the whole log, so it is offloaded.
            let log = world.offload.run(move || Log::open(disk, &dir, sizes)).await;
            let log = log.map_err(storage("open the log"))?.map_err(storage("open the log"))?;
            let syncer =
                (world.syncers)(options.durability).map_err(storage("start the log thread"))?;
            let snapshots = Snapshots::open(world.disk.clone(), snapshot_dir, &group.0)
                .map_err(storage("open the snapshots"))?;
            let threads = (syncer, world.offload);
            let store =
                SegmentStore::new(log, threads, ballot.clone(), audience.clone(), fault.clone());
            let images = ImageStore::in_files(snapshots, group.clone(), world.offload);
            (Store::Segments(store), images)
        }
        LogKind::Meta => {
            let store = MetaStore::open(records, group, ballot.clone(), fault.clone())
                .map_err(storage("read the log"))?;
            (Store::Meta(store), ImageStore::in_meta(world.meta.clone(), group))
        }
    };
    Ok(Parts { lease, fault, ballot, store, images, audience })
}

/// Capacity of the compactor's task queue.
const DUE_MAX: usize = 8;

/// Starts openraft with elections disabled, and returns it with the current voters.
async fn run(
    options: &GroupOptions,
    world: &World,
    (acks, stragglers): (AckRecorder, &Stragglers),
    store: &Store,
    sm: StateMachine,
) -> Result<(Raft, BTreeSet<RaftId>), GroupError> {
    let views = ViewSource::new(store.clone());
    let network = NetworkFactory {
        views: views.clone(),
        cluster_id: options.cluster_id.clone(),
        group: options.group.clone(),
        me: options.raft_id,
        peers: world.peers.clone(),
        lease: acks.lease.clone(),
        acks,
        offload: world.offload,
        stragglers: stragglers.clone(),
        way: store.way(),
        reach: match store {
            Store::Segments(log) => log.reach(),
            Store::Meta(log) => log.reach(),
        },
    };
    let config = Arc::new(config(options)?);
    let raft = match store {
        Store::Segments(log) => build(options.raft_id, config, network, log.clone(), sm).await,
        Store::Meta(log) => build(options.raft_id, config, network, log.clone(), sm).await,
    }?;
    views.connect(&raft);
    let voters =
        raft.with_raft_state(|state| state.membership_state.effective().voter_ids().collect());
    let voters = voters.await.map_err(super::stopped)?;
    Ok((raft, voters))
}

async fn build<L: RaftLogStorage<TypeConfig>>(
    me: RaftId,
    config: Arc<Config>,
    network: NetworkFactory,
    mut log: L,
    sm: StateMachine,
) -> Result<Raft, GroupError> {
    // The node may have crashed after storing a leader's snapshot, but before truncating
    // conflicting entries of an earlier term beyond its index. openraft would treat that as
    // corruption.
    let held = log.get_log_state().await.map_err(storage("read the log"))?;
    if sm.applied().zip(held.last_log_id).is_some_and(|(kept, last)| supersedes(kept, last)) {
        log.truncate_after(held.last_purged_log_id).await.map_err(storage("truncate the log"))?;
    }
    Raft::new(me, config, network, log, sm)
        .await
        .map_err(|fatal| storage("recover the group")(io::Error::other(fatal.to_string())))
}

fn config(options: &GroupOptions) -> Result<Config, GroupError> {
    let millis = |duration: std::time::Duration| duration.as_millis() as u64;
    let config = Config {
        cluster_name: options.group.0.clone(),
        heartbeat_interval: millis(options.timing.heartbeat),
        election_timeout_min: millis(options.timing.election_min),
        election_timeout_max: millis(options.timing.election_max),
        // Entries that have just been acknowledged make a heartbeat superfluous. The cap lets the
        // extra heartbeats for followers with shorter timeouts through.
        heartbeat_min_interval: Some(
            millis(options.timing.heartbeat.min(Timing::default().heartbeat)) / 2,
        ),
        max_payload_entries: 64,
        snapshot_policy: SnapshotPolicy::Never,
        // Retention is measured in bytes; see `log_size`.
        max_in_snapshot_log_to_keep: u64::MAX,
        purge_batch_size: 1,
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
        ..Config::default()
    };
    config.validate().map_err(|error| GroupError::Refused(error.to_string()))
}

fn storage<E: Into<io::Error>>(doing: &'static str) -> impl FnOnce(E) -> GroupError {
    move |error| GroupError::Storage { doing, source: error.into() }
}
