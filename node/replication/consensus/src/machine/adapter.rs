//! Adapts a [`StateMachine`] to openraft: applies committed entries, and builds and installs
//! snapshots.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::rc::{Rc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, LogIdOptionExt as _, OptionalSend, RaftSnapshotBuilder};
use quoris_backoff::Backoff;
use quoris_types::LogIndex;
use send_wrapper::SendWrapper;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

use crate::disk::fault::{APPLY_PANICKED, GroupFault};
use crate::log::MemoryLog;
use crate::log::budget::DiskBudget;
use crate::log::cache_retention::LogCacheRetention;
use crate::log::size::LogSizeTracker;
use crate::machine::{SnapshotProgress, StateMachine};
use crate::snapshot::load_progress::LoadProgress;
use crate::snapshot::status::SnapshotTracker;
use crate::snapshot::store::{SnapshotData, SnapshotSink, SnapshotStore};
use crate::snapshot::stream::{Isolation, SnapshotRequest};
use crate::types::error::GroupError;
use crate::types::outcome::CommittedTags;
use crate::types::{
    Committed, Entry, LogId, SnapshotMeta, StoredMembership, TypeConfig, to_position,
};

/// A running openraft instance.
pub(crate) type Raft = openraft::Raft<TypeConfig, MachineAdapter>;

type Snapshot = openraft::alias::SnapshotOf<TypeConfig, SnapshotData>;

/// The apply loop yields after this long, mainly for heartbeats. A single entry is never
/// interrupted.
const APPLY_TIME_SLICE: Duration = Duration::from_millis(1);

/// Pause after each chunk of a snapshot, which leaves the node thread to other work.
const CHUNK_PAUSE: Duration = Duration::from_millis(1);

/// Poll interval while the state machine reports [`SnapshotProgress::Busy`].
const BUSY_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// How long a snapshot for a follower waits for an executed entry to commit before it includes it.
const COMMIT_TIMEOUT: Duration = Duration::from_millis(100);

/// How fast snapshots are written and retried.
#[derive(Clone, Copy)]
pub(crate) struct SnapshotPacing {
    /// Approximate size of the chunks passed to the snapshot writer.
    pub(crate) chunk_bytes: usize,
    pub(crate) seed: u64,
}

/// Applies the log to a state machine. openraft requires `Send`; `SendWrapper` checks that it is
/// only used on the node thread.
pub struct MachineAdapter {
    state: SendWrapper<Rc<State>>,
    /// The tags (proposer-chosen IDs) of this node's committed proposals, passed on with their
    /// entries.
    tags: CommittedTags,
    cache_retention: LogCacheRetention,
    fault: GroupFault,
}

/// State shared with the snapshot builder.
struct State {
    machine: Rc<RefCell<dyn StateMachine>>,
    applied: Cell<Option<LogId>>,
    membership: RefCell<StoredMembership>,
    log_size: RefCell<LogSizeTracker>,
    snapshots: SnapshotStore,
    snapshot_tracker: SnapshotTracker,
    snapshot_backoff: RefCell<Backoff>,
    snapshot_chunk_bytes: usize,
    /// Whether an [`ApplyPause`] exists.
    is_apply_paused: Cell<bool>,
    apply_resumed: Notify,
}

impl State {
    /// Describes a snapshot of the applied state.
    fn applied_meta(&self) -> SnapshotMeta {
        let last_membership = self.membership.borrow().clone();
        SnapshotMeta { last_log_id: self.applied.get(), last_membership }
    }

    fn budget(&self) -> DiskBudget {
        self.log_size.borrow().budget()
    }

    fn data_bytes(&self) -> u64 {
        self.machine.borrow().data_bytes()
    }

    /// Called when the apply loop ends or yields.
    fn apply_done(&self) {
        self.machine.borrow_mut().apply_done();
        if let Some(last) = self.applied.get() {
            self.log_size.borrow_mut().report_applied(LogIndex(last.index), || self.data_bytes());
        }
    }

    /// The snapshot that openraft sees if none are stored.
    fn on_demand_snapshot(&self) -> Option<Snapshot> {
        let SnapshotStore::Streamed { source, .. } = &self.snapshots else { return None };
        let snapshot = SnapshotData::OnDemand(source.clone(), source.hold_log());
        self.applied.get().map(|_| Snapshot { meta: self.applied_meta(), snapshot })
    }
}

/// Keeps entries from being applied until it is dropped. They are still replicated and committed.
struct ApplyPause<'a>(&'a State);

impl<'a> ApplyPause<'a> {
    fn new(state: &'a State) -> Self {
        debug_assert!(!state.is_apply_paused.get(), "one snapshot is serialized at a time");
        state.is_apply_paused.set(true);
        ApplyPause(state)
    }
}

impl Drop for ApplyPause<'_> {
    fn drop(&mut self) {
        self.0.is_apply_paused.set(false);
        self.0.apply_resumed.notify_one();
    }
}

impl MachineAdapter {
    pub(crate) fn new(
        machine: Rc<RefCell<dyn StateMachine>>,
        tags: CommittedTags,
        log_size: LogSizeTracker,
        snapshots: SnapshotStore,
        cache_retention: LogCacheRetention,
        fault: GroupFault,
        pacing: SnapshotPacing,
    ) -> Self {
        let backoff = Backoff::new(Duration::from_secs(1), Duration::from_mins(1), pacing.seed);
        let state = State {
            machine,
            applied: Cell::new(None),
            membership: RefCell::default(),
            log_size: RefCell::new(log_size),
            snapshots,
            snapshot_tracker: SnapshotTracker::default(),
            snapshot_backoff: RefCell::new(backoff),
            snapshot_chunk_bytes: pacing.chunk_bytes,
            is_apply_paused: Cell::new(false),
            apply_resumed: Notify::new(),
        };
        Self { state: SendWrapper::new(Rc::new(state)), tags, cache_retention, fault }
    }

    pub(crate) fn set_budget(&self, budget: DiskBudget) {
        self.state.log_size.borrow_mut().set_budget(budget);
    }

    /// The last applied entry.
    pub(crate) fn applied(&self) -> Option<LogId> {
        self.state.applied.get()
    }

    pub(crate) fn snapshot_tracker(&self) -> SnapshotTracker {
        self.state.snapshot_tracker.clone()
    }

    /// Returns the task that streams the requested snapshots of a group whose log is `log`. It ends
    /// with the group.
    pub(crate) fn stream_snapshots(
        &self,
        log: MemoryLog,
        mut requests: mpsc::UnboundedReceiver<SnapshotRequest>,
    ) -> impl Future<Output = ()> + Send + use<> {
        let state = Rc::downgrade(&self.state);
        SendWrapper::new(async move {
            let mut pauses_apply = false;
            while let Some(request) = requests.recv().await {
                let Some(state) = state.upgrade() else { return };
                let result = stream_snapshot(&state, &log, request, pauses_apply).await;
                pauses_apply = matches!(result, Err(SnapshotBuildError::OutOfMemory));
                match result {
                    Ok(()) => state.snapshot_tracker.on_completed(),
                    Err(SnapshotBuildError::Failed(error)) => {
                        tracing::warn!(%error, "failed to stream a snapshot");
                        state.snapshot_tracker.on_failed();
                    }
                    Err(_) => state.snapshot_tracker.on_abandoned(),
                }
            }
        })
    }

    /// Restores the state machine from the newest intact snapshot. A corrupt snapshot is
    /// quarantined (set aside) if the log reaches back to the previous one.
    ///
    /// `purged` is the last purged index. `log_bytes` returns the size of the log after an index.
    ///
    /// # Errors
    /// [`GroupError::Gap`] or [`GroupError::Storage`]. Nothing that a retry would need is removed.
    pub(crate) async fn recover(
        &mut self,
        purged: Option<LogIndex>,
        log_bytes: impl Fn(Option<LogIndex>) -> u64,
    ) -> Result<(), GroupError> {
        let read_error = |source| GroupError::Storage { operation: "read the snapshots", source };
        let file_error = |error: quoris_storage::SnapshotError| read_error(error.into());
        let (snapshots, load_progress) =
            (self.state.snapshots.clone(), self.state.machine.borrow().load_progress());
        loop {
            let newest = snapshots.newest().map_err(read_error)?;
            let last = newest.as_ref().and_then(|(meta, _)| meta.last_log_id);
            let snapshot_index = last.map(|last| LogIndex(last.index));
            if snapshot_index < purged {
                let gap = describe_gap(snapshot_index, purged);
                let damaged = snapshots.files().map(quoris_storage::Snapshots::quarantined);
                let gap = match damaged.unwrap_or(Ok(Vec::new())).map_err(file_error)?.first() {
                    Some(path) => format!("{}: a damaged snapshot, and {gap}", path.display()),
                    None => format!("a snapshot is missing: {gap}"),
                };
                return Err(GroupError::Gap(gap));
            }
            let Some((meta, data)) = newest else {
                load_progress.reset(log_bytes(None));
                return Ok(());
            };
            load_progress.reset(data.len() + log_bytes(snapshot_index));
            let loaded = self.load_snapshot(&meta, &data, load_progress.clone()).await;
            let Err(corruption) = loaded.map_err(read_error)? else { return Ok(()) };
            let (Some(files), SnapshotData::File(file)) = (snapshots.files(), &data) else {
                return Err(read_error(invalid_data(&corruption)));
            };
            let previous_index = files.previous_index(file).map_err(file_error)?;
            if previous_index < purged {
                return Err(GroupError::Gap(format!(
                    "{corruption:#}, and {}",
                    describe_gap(previous_index, purged)
                )));
            }
            tracing::error!(error = %format_args!("{corruption:#}"), "the newest snapshot is damaged and set aside");
            files.quarantine(file).map_err(file_error)?;
        }
    }

    /// Replaces the state with a snapshot. The inner error means that the snapshot is corrupt.
    async fn load_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        data: &SnapshotData,
        load_progress: LoadProgress,
    ) -> io::Result<anyhow::Result<()>> {
        let (loader, snapshots) =
            (self.state.machine.borrow().loader(), self.state.snapshots.clone());
        let decoded = match snapshots.load(data, loader, load_progress).await? {
            Ok(decoded) => decoded,
            Err(corruption) => return Ok(Err(corruption)),
        };
        poll_fn(|cx| self.state.machine.borrow_mut().poll_ready(cx)).await;
        let state = &**self.state;
        let position = meta.last_log_id.map(to_position);
        if let Err(corruption) = state.machine.borrow_mut().restore(position, decoded) {
            return Ok(Err(corruption));
        }
        state.log_size.borrow_mut().on_snapshot_restored(data.len());
        state.log_size.borrow().set_voters(meta.last_membership.membership());
        state.budget().on_snapshot(state.data_bytes(), state.data_bytes());
        state.applied.set(meta.last_log_id);
        if let Some(applied) = meta.last_log_id {
            self.cache_retention.set_applied(LogIndex(applied.index));
            state.budget().on_applied(LogIndex(applied.index), 0, || state.data_bytes());
        }
        self.cache_retention.set_membership(meta.last_membership.membership());
        *state.membership.borrow_mut() = meta.last_membership.clone();
        Ok(Ok(()))
    }

    fn apply_entry(&mut self, entry: Entry) {
        let state = &**self.state;
        let position = to_position(entry.log_id);
        // openraft's storage test suite applies entries with gaps.
        #[cfg(not(test))]
        assert_eq!(entry.log_id.index, state.applied.get().next_index(), "entries apply in order");
        match entry.payload {
            EntryPayload::Normal(batch) => {
                let tag = self.tags.take(position.index);
                let payload = &batch.payload;
                let committed = Committed { position, stamp: batch.stamp, tag, payload };
                state.machine.borrow_mut().apply(committed);
                if state.machine.borrow().is_halted() {
                    return;
                }
                state.log_size.borrow_mut().record_applied(position.index, payload.len());
            }
            EntryPayload::Blank => {
                state.machine.borrow_mut().skip(position);
                // The log of an idle group may consist only of blank entries from health probes.
                state.log_size.borrow_mut().record_applied(position.index, 0);
            }
            EntryPayload::Membership(membership) => {
                self.cache_retention.set_membership(&membership);
                state.log_size.borrow_mut().stagger(&membership);
                state.log_size.borrow().set_voters(&membership);
                let stored = StoredMembership::new(Some(entry.log_id), membership);
                *state.membership.borrow_mut() = stored;
                state.machine.borrow_mut().skip(position);
            }
        }
        state.applied.set(Some(entry.log_id));
        self.cache_retention.set_applied(position.index);
    }
}

impl RaftStateMachine<TypeConfig> for MachineAdapter {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = IncrementalSnapshotBuilder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.state.applied.get(), self.state.membership.borrow().clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        if self.tags.is_empty() {
            // A follower learns the commit index together with new entries. The leader is waiting
            // for their acknowledgment, so that is sent first.
            tokio::task::yield_now().await;
        }
        let mut slice_deadline = Instant::now() + APPLY_TIME_SLICE;
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            loop {
                poll_fn(|cx| self.state.machine.borrow_mut().poll_ready(cx)).await;
                if !self.state.is_apply_paused.get() {
                    break;
                }
                self.state.apply_done();
                let resumed = self.state.apply_resumed.notified();
                resumed.await;
            }
            // A panic ends the process of a node. In the simulation it must end only this group.
            if catch_unwind(AssertUnwindSafe(|| self.apply_entry(entry))).is_err() {
                let error = io::Error::other(APPLY_PANICKED);
                return Err(self.fault.raise("apply the log", error));
            }
            if self.state.machine.borrow().is_halted() {
                return std::future::pending().await;
            }
            if let Some(responder) = responder {
                responder.send(());
            }
            if Instant::now() >= slice_deadline {
                self.state.apply_done();
                tokio::task::yield_now().await;
                slice_deadline = Instant::now() + APPLY_TIME_SLICE;
            }
        }
        self.state.apply_done();
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> IncrementalSnapshotBuilder {
        IncrementalSnapshotBuilder { state: SendWrapper::new(Rc::downgrade(&self.state)) }
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMeta,
        data: SnapshotData,
    ) -> io::Result<()> {
        assert!(self.applied().index() <= meta.last_log_id.index(), "a snapshot undoes no entry");
        let persisted = self.state.snapshots.persist(meta, &data);
        persisted.map_err(|error| self.fault.raise("write the snapshot", error))?;
        poll_fn(|cx| self.state.machine.borrow_mut().poll_ready(cx)).await;
        self.state.machine.borrow_mut().discard_state();
        let result = self
            .load_snapshot(meta, &data, LoadProgress::default())
            .await
            .and_then(|result| result.map_err(|corruption| invalid_data(&corruption)));
        result.map_err(|error| match data {
            SnapshotData::Incoming(_) => {
                self.fault.raise_resync(format_args!("the snapshot transfer has failed: {error}"))
            }
            _ => self.fault.raise("restore the snapshot", error),
        })
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let newest = self.state.snapshots.newest()?;
        let stored = newest.map(|(meta, snapshot)| Snapshot { meta, snapshot });
        Ok(stored.or_else(|| self.state.on_demand_snapshot()))
    }
}

fn describe_gap(snapshot_index: Option<LogIndex>, purged: Option<LogIndex>) -> String {
    let first_index = LogIndex::after(purged);
    match snapshot_index {
        Some(snapshot_index) => format!(
            "the log, which begins at entry {first_index}, does not reach back to the snapshot before it, at entry {snapshot_index}"
        ),
        None => format!("the log begins at entry {first_index}, and there is no other snapshot"),
    }
}

fn invalid_data(corruption: &anyhow::Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{corruption:#}"))
}

/// Writes a snapshot incrementally, interleaved with the node's other work.
pub struct IncrementalSnapshotBuilder {
    state: SendWrapper<Weak<State>>,
}

enum SnapshotBuildError {
    /// The state was replaced during the snapshot, which must be restarted.
    Replaced,
    /// See [`SnapshotProgress::OutOfMemory`].
    OutOfMemory,
    /// The write or the verification failed.
    Failed(io::Error),
}

impl RaftSnapshotBuilder<TypeConfig> for IncrementalSnapshotBuilder {
    type SnapshotData = SnapshotData;

    /// Retries with backoff until a snapshot is written. A failure does not stop the group, because
    /// the log is still intact.
    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let mut pauses_apply = false;
        loop {
            let stopped = || io::Error::other("the group has stopped");
            let state = SendWrapper::new(self.state.upgrade().ok_or_else(stopped)?);
            if let Some(snapshot) = state.on_demand_snapshot() {
                let index = snapshot.meta.last_log_id.map_or(0, |last| last.index);
                state.log_size.borrow_mut().purge_through_snapshot(LogIndex(index));
                return Ok(snapshot);
            }
            let tracker = state.snapshot_tracker.clone();
            tracker.on_started();
            let result = SendWrapper::new(write_snapshot(&state, pauses_apply)).await;
            let delay = state.snapshot_backoff.borrow_mut().next_delay();
            if !matches!(result, Err(SnapshotBuildError::Failed(_))) {
                state.snapshot_backoff.borrow_mut().reset();
            }
            drop(state);
            match result {
                Ok(snapshot) => {
                    tracker.on_completed();
                    return Ok(snapshot);
                }
                Err(SnapshotBuildError::Replaced) => tracker.on_abandoned(),
                Err(SnapshotBuildError::OutOfMemory) => {
                    tracing::warn!(
                        "too little memory for copy-on-write: restarting the snapshot with writes paused"
                    );
                    tracker.on_abandoned();
                    pauses_apply = true;
                }
                Err(SnapshotBuildError::Failed(error)) => {
                    tracing::warn!(%error, retry_in = ?delay, "failed to write a snapshot");
                    tracker.on_failed();
                    let _ = tokio::time::timeout(delay, tracker.retry_requested()).await;
                }
            }
        }
    }
}

/// Serializes the state machine and stores the snapshot.
async fn write_snapshot(state: &State, pauses_apply: bool) -> Result<Snapshot, SnapshotBuildError> {
    if state.applied.get().is_none() {
        // The snapshot of an empty log is not stored.
        let meta = SnapshotMeta::default();
        return Ok(Snapshot { meta, snapshot: SnapshotData::Bytes(Bytes::new()) });
    }
    let budget = state.budget();
    budget.prepare_snapshot(None).await;
    let (meta, first_step) = begin_snapshot(state, None).await?;
    let data_bytes = state.data_bytes();
    let last = meta.last_log_id.expect("an entry has been applied");
    assert_eq!(Some(last), state.applied.get(), "a stored snapshot has only committed entries");
    let verifier = state.machine.borrow().verifier();
    let sink = state.snapshots.begin_write(&meta, verifier).map_err(SnapshotBuildError::Failed)?;
    let data = serialize(state, first_step, sink, pauses_apply).await?;
    state.snapshots.persist(&meta, &data).map_err(SnapshotBuildError::Failed)?;
    // The file must not count as both a snapshot and one in progress.
    state.snapshot_tracker.on_completed();
    budget.on_snapshot(data_bytes, state.data_bytes());
    state.log_size.borrow_mut().on_snapshot_saved(LogIndex(last.index), data.len());
    Ok(Snapshot { meta, snapshot: data })
}

/// Serializes the state machine for the sender of `request`.
async fn stream_snapshot(
    state: &State,
    log: &MemoryLog,
    mut request: SnapshotRequest,
    pauses_apply: bool,
) -> Result<(), SnapshotBuildError> {
    let log = (request.isolation == Isolation::Appended).then_some(log);
    state.snapshot_tracker.on_started();
    // A request for the committed state must not block the one that lets an entry commit.
    let (meta, first_step) = tokio::select! {
        biased;
        () = request.expired() => return Err(SnapshotBuildError::Replaced),
        begun = begin_snapshot(state, log) => begun?,
    };
    let sink = SnapshotSink::Stream(request.accept(meta));
    serialize(state, first_step, sink, pauses_apply).await.map(drop)
}

/// The first bytes of a snapshot, and whether more follow.
struct FirstStep {
    chunk: Vec<u8>,
    progress: SnapshotProgress,
}

/// Fixes the state of a snapshot. With a `log`, that may include its first unapplied batch.
async fn begin_snapshot(
    state: &State,
    log: Option<&MemoryLog>,
) -> Result<(SnapshotMeta, FirstStep), SnapshotBuildError> {
    let mut chunk = Vec::with_capacity(state.snapshot_chunk_bytes * 5 / 4);
    loop {
        let committed = poll_fn(|cx| state.machine.borrow_mut().poll_snapshot_ready(cx));
        let meta = tokio::select! {
            biased;
            () = committed => state.applied_meta(),
            () = async { tokio::time::sleep(COMMIT_TIMEOUT).await }, if log.is_some() => {
                let batch = log.and_then(|log| log.next_batch(state.applied_meta()));
                let Some((stamp, meta)) = batch else { continue };
                let term = to_position(meta.last_log_id.expect("a batch has a log ID")).term;
                if !state.machine.borrow_mut().include_uncommitted(term, stamp) {
                    continue;
                }
                meta
            }
        };
        let progress = state.machine.borrow_mut().begin_snapshot(&mut chunk);
        match progress {
            SnapshotProgress::Busy => tokio::time::sleep(BUSY_POLL_INTERVAL).await,
            SnapshotProgress::Replaced => return Err(SnapshotBuildError::Replaced),
            _ => return Ok((meta, FirstStep { chunk, progress })),
        }
    }
}

/// Writes the rest of a snapshot. A chunk is written when it is full, or early when it completes an
/// item that was split across chunks, as the verifier requires.
async fn serialize(
    state: &State,
    FirstStep { mut chunk, mut progress }: FirstStep,
    mut sink: SnapshotSink,
    pauses_apply: bool,
) -> Result<SnapshotData, SnapshotBuildError> {
    let (mut is_record_split, mut pause) = (false, None);
    loop {
        // A machine that is busy may be waiting for an entry.
        if !pauses_apply || progress != SnapshotProgress::More {
            pause = None;
        } else if pause.is_none() {
            pause = Some(ApplyPause::new(state));
        }
        let is_inside_record = state.machine.borrow().is_inside_record();
        let ends_split_record = is_record_split && !is_inside_record;
        match progress {
            SnapshotProgress::More
                if chunk.len() < state.snapshot_chunk_bytes && !ends_split_record => {}
            SnapshotProgress::More | SnapshotProgress::Complete => {
                state.snapshot_tracker.on_written(chunk.len());
                sink.write(&mut chunk, is_inside_record)
                    .await
                    .map_err(SnapshotBuildError::Failed)?;
                is_record_split = is_inside_record;
                if pause.is_none() {
                    // Leave the node thread and the CPU to other work.
                    tokio::time::sleep(CHUNK_PAUSE).await;
                }
            }
            SnapshotProgress::Busy => tokio::time::sleep(BUSY_POLL_INTERVAL).await,
            SnapshotProgress::Replaced => return Err(SnapshotBuildError::Replaced),
            SnapshotProgress::OutOfMemory => return Err(SnapshotBuildError::OutOfMemory),
            SnapshotProgress::RecordTooLarge => {
                let message = "too little free memory to encode a large key name or element";
                let error = io::Error::new(io::ErrorKind::OutOfMemory, message);
                return Err(SnapshotBuildError::Failed(error));
            }
        }
        if progress == SnapshotProgress::Complete {
            break;
        }
        tokio::task::yield_now().await;
        progress = state.machine.borrow_mut().continue_snapshot(&mut chunk);
    }
    sink.finish().await.map_err(SnapshotBuildError::Failed)
}
