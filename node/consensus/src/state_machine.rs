//! Adapts a [`StateMachine`] to openraft: applies committed entries, and builds and installs
//! snapshots.

use std::cell::{Cell, RefCell};
use std::future::poll_fn;
use std::io;
use std::rc::{Rc, Weak};
use std::time::Duration;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use openraft::storage::{EntryResponder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend, RaftSnapshotBuilder};
use quoris_backoff::Backoff;
use send_wrapper::SendWrapper;
use tokio::time::Instant;

use crate::audience::Audience;
use crate::fault::Fault;
use crate::growth::Growth;
use crate::image::{Image, ImageStore};
use crate::machine::{Machine, Progress};
use crate::outcome::CommittedTags;
use crate::recovery::Recovery;
use crate::saving::SavingBoard;
use crate::types::{Committed, Entry, LogId, SnapshotMeta, StoredMembership, TypeConfig};

type Snapshot = openraft::alias::SnapshotOf<TypeConfig, Image>;

/// The apply loop yields after this long, mainly for heartbeats. A single entry is never
/// interrupted.
const TURN: Duration = Duration::from_millis(1);

/// Approximate size of the chunks passed to the snapshot writer.
const PIECE_BYTES: usize = 1 << 18;

const BREATH: Duration = Duration::from_millis(1);

/// Poll interval while the state machine reports [`SnapshotProgress::Busy`].
const BUSY: Duration = Duration::from_millis(1);

/// Delays between attempts to write a snapshot.
pub(crate) fn snapshot_backoff(seed: u64) -> Backoff {
    Backoff::new(Duration::from_secs(1), Duration::from_mins(1), seed)
}

/// Applies the log to a state machine. openraft requires `Send`; `SendWrapper` checks that it is
/// only used on the node thread.
pub struct StateMachine {
    state: SendWrapper<Rc<State>>,
    tags: CommittedTags,
    audience: Audience,
    fault: Fault,
}

/// State shared with the snapshot builder.
struct State {
    machine: Rc<RefCell<dyn Machine>>,
    applied: Cell<Option<LogId>>,
    membership: RefCell<StoredMembership>,
    growth: RefCell<Growth>,
    images: ImageStore,
    saving: SavingBoard,
    snapshot_backoff: RefCell<Backoff>,
}

/// Why the state machine could not be restored at startup.
pub(crate) enum Setup {
    /// An I/O error, or the only snapshot in the metadata store is corrupt.
    Failed(io::Error),
    /// Entries are missing between the newest intact snapshot and the log. Describes the gap.
    Gap(String),
}

impl From<io::Error> for Setup {
    fn from(error: io::Error) -> Self {
        Self::Failed(error)
    }
}

impl StateMachine {
    pub(crate) fn new(
        machine: Rc<RefCell<dyn Machine>>,
        tags: CommittedTags,
        growth: Growth,
        images: ImageStore,
        audience: Audience,
        fault: Fault,
        snapshot_backoff: Backoff,
    ) -> Self {
        let state = State {
            machine,
            applied: Cell::new(None),
            membership: RefCell::default(),
            growth: RefCell::new(growth),
            images,
            saving: SavingBoard::default(),
            snapshot_backoff: RefCell::new(snapshot_backoff),
        };
        Self { state: SendWrapper::new(Rc::new(state)), tags, audience, fault }
    }

    /// The last applied entry.
    pub(crate) fn applied(&self) -> Option<LogId> {
        self.state.applied.get()
    }

    pub(crate) fn saving(&self) -> SavingBoard {
        self.state.saving.clone()
    }

    /// Restores the state machine from the newest intact snapshot. A corrupt snapshot is
    /// quarantined if the log reaches back to the previous one.
    ///
    /// `purged` is the last purged index. `log_bytes` returns the size of the log after an index.
    ///
    /// # Errors
    /// See [`RestoreError`]. Nothing that another attempt would need is removed.
    pub(crate) async fn recover(
        &mut self,
        purged: Option<u64>,
        log_bytes: impl Fn(Option<u64>) -> u64,
    ) -> Result<(), Setup> {
        let (images, recovery) =
            (self.state.images.clone(), self.state.machine.borrow().recovery());
        loop {
            let newest = images.newest()?;
            let at = newest.as_ref().and_then(|(meta, _)| meta.last_log_id).map(|last| last.index);
            if at < purged {
                return Err(Setup::Gap(missing(&images, at, purged)?));
            }
            let Some((meta, image)) = newest else {
                recovery.expect(log_bytes(None));
                return Ok(());
            };
            recovery.expect(image.len() + log_bytes(at));
            let Err(damage) = self.take_over(&meta, &image, recovery.clone()).await? else {
                return Ok(());
            };
            let before = images.before(&image)?;
            if before < purged {
                return Err(Setup::Gap(format!("{damage:#}, and {}", reach(before, purged))));
            }
            tracing::error!(error = %format_args!("{damage:#}"), "the newest snapshot is damaged and set aside");
            if !images.refuse(&image)? {
                return Err(damaged(&damage).into());
            }
        }
    }

    /// Replaces the state with a snapshot. The inner error means that the snapshot is corrupt.
    async fn take_over(
        &mut self,
        meta: &SnapshotMeta,
        image: &Image,
        recovery: Recovery,
    ) -> io::Result<anyhow::Result<()>> {
        let (load, images) = (self.state.machine.borrow().loader(), self.state.images.clone());
        let loaded = match images.read(image, load, recovery).await? {
            Ok(loaded) => loaded,
            Err(damage) => return Ok(Err(damage)),
        };
        poll_fn(|cx| self.state.machine.borrow_mut().poll_free(cx)).await;
        let state = &**self.state;
        let position = meta.last_log_id.map(Into::into);
        if let Err(damage) = state.machine.borrow_mut().restore(position, loaded) {
            return Ok(Err(damage));
        }
        state.growth.borrow_mut().restored(image.len());
        state.applied.set(meta.last_log_id);
        if let Some(applied) = meta.last_log_id {
            self.audience.applied(applied.index);
        }
        self.audience.consists_of(meta.last_membership.membership());
        *state.membership.borrow_mut() = meta.last_membership.clone();
        Ok(Ok(()))
    }

    fn apply_one(&mut self, entry: Entry) {
        let state = &**self.state;
        let position = entry.log_id.into();
        match entry.payload {
            EntryPayload::Normal(batch) => {
                let tag = self.tags.take(entry.log_id.index);
                let payload = &batch.payload;
                let committed = Committed { position, stamp: batch.stamp, tag, payload };
                state.machine.borrow_mut().apply(committed);
                state.growth.borrow_mut().add(entry.log_id.index, payload.len());
            }
            EntryPayload::Blank => {
                state.machine.borrow_mut().skip(position);
                // Health probes can be all that an idle group's log consists of.
                state.growth.borrow_mut().add(entry.log_id.index, 0);
            }
            EntryPayload::Membership(membership) => {
                self.audience.consists_of(&membership);
                state.growth.borrow_mut().take_turns(&membership);
                let stored = StoredMembership::new(Some(entry.log_id), membership);
                *state.membership.borrow_mut() = stored;
                state.machine.borrow_mut().skip(position);
            }
        }
        state.applied.set(Some(entry.log_id));
        self.audience.applied(entry.log_id.index);
    }
}

impl RaftStateMachine<TypeConfig> for StateMachine {
    type SnapshotData = Image;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((self.state.applied.get(), self.state.membership.borrow().clone()))
    }

    async fn apply<Strm>(&mut self, mut entries: Strm) -> io::Result<()>
    where
        Strm: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + OptionalSend,
    {
        let mut turn_ends = Instant::now() + TURN;
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            poll_fn(|cx| self.state.machine.borrow_mut().poll_free(cx)).await;
            self.apply_one(entry);
            let defect = self.state.machine.borrow().defect();
            if let Some(defect) = defect {
                return Err(self.fault.raise("apply the log", io::Error::other(defect)));
            }
            if let Some(responder) = responder {
                responder.send(());
            }
            if Instant::now() >= turn_ends {
                self.state.machine.borrow_mut().apply_done();
                tokio::task::yield_now().await;
                turn_ends = Instant::now() + TURN;
            }
        }
        self.state.machine.borrow_mut().apply_done();
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        Builder { state: SendWrapper::new(Rc::downgrade(&self.state)) }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, image: Image) -> io::Result<()> {
        let kept = self.state.images.keep(meta, &image);
        kept.map_err(|error| self.fault.raise("write the snapshot", error))?;
        let taken = self
            .take_over(meta, &image, Recovery::default())
            .await
            .and_then(|taken| taken.map_err(|damage| damaged(&damage)));
        taken.map_err(|error| self.fault.raise("restore the snapshot", error))
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let newest = self.state.images.newest()?;
        Ok(newest.map(|(meta, snapshot)| Snapshot { meta, snapshot }))
    }
}

/// Describes the gap between the snapshots and the log, naming a quarantined file if there is one.
fn missing(images: &ImageStore, at: Option<u64>, purged: Option<u64>) -> io::Result<String> {
    let reach = reach(at, purged);
    Ok(match images.refused()?.first() {
        Some(path) => format!("{}: a damaged snapshot, and {reach}", path.display()),
        None => format!("a snapshot is missing: {reach}"),
    })
}

fn reach(at: Option<u64>, purged: Option<u64>) -> String {
    let begins = purged.map_or(0, |purged| purged + 1);
    match at {
        Some(at) => format!(
            "the log, which begins at entry {begins}, does not reach back to the snapshot before it, at entry {at}"
        ),
        None => format!("the log begins at entry {begins}, and there is no other snapshot"),
    }
}

fn damaged(damage: &anyhow::Error) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("{damage:#}"))
}

/// Writes a snapshot incrementally, interleaved with the node's other work.
pub struct Builder {
    state: SendWrapper<Weak<State>>,
}

enum Setback {
    /// The state was replaced during the snapshot, which must be restarted.
    Replaced,
    /// The write or the verification failed.
    Failed(io::Error),
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = Image;

    /// Retries with backoff until a snapshot is written. A failure does not stop the group, because
    /// the log is still intact.
    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        loop {
            let state = SendWrapper::new(self.state.upgrade().ok_or_else(stopped)?);
            let saving = state.saving.clone();
            saving.begun();
            let outcome = SendWrapper::new(write(&state)).await;
            let pause = state.snapshot_backoff.borrow_mut().next_delay();
            if !matches!(outcome, Err(Setback::Failed(_))) {
                state.snapshot_backoff.borrow_mut().reset();
            }
            drop(state);
            match outcome {
                Ok(snapshot) => {
                    saving.ended();
                    return Ok(snapshot);
                }
                Err(Setback::Replaced) => saving.dropped(),
                Err(Setback::Failed(error)) => {
                    tracing::warn!(%error, retry_in = ?pause, "failed to write a snapshot");
                    saving.failed();
                    let _ = tokio::time::timeout(pause, saving.hurried()).await;
                }
            }
        }
    }
}

fn stopped() -> io::Error {
    io::Error::other("the group has stopped")
}

async fn write(state: &State) -> Result<Snapshot, Setback> {
    if state.applied.get().is_none() {
        // The snapshot of an empty log is not stored.
        let meta = SnapshotMeta::default();
        return Ok(Snapshot { meta, snapshot: Image::Bytes(Bytes::new()) });
    }
    let mut piece = Vec::with_capacity(PIECE_BYTES * 5 / 4);
    let mut progress = state.machine.borrow_mut().begin_image(&mut piece);
    while progress == Progress::Busy {
        tokio::time::sleep(BUSY).await;
        progress = state.machine.borrow_mut().begin_image(&mut piece);
    }
    if progress == Progress::Replaced {
        return Err(Setback::Replaced);
    }
    let meta = SnapshotMeta {
        last_log_id: state.applied.get(),
        last_membership: state.membership.borrow().clone(),
    };
    let last = meta.last_log_id.expect("an entry has been applied");
    let check = state.machine.borrow().check();
    let mut writer = state.images.begin(&meta, check).map_err(Setback::Failed)?;
    let mut is_record_split = false;
    loop {
        let is_inside_record = state.machine.borrow().is_inside_record();
        let ends_split_record = is_record_split && !is_inside_record;
        match progress {
            Progress::More if piece.len() < PIECE_BYTES && !ends_split_record => {}
            Progress::More | Progress::Complete => {
                state.saving.written(piece.len());
                writer.write(&mut piece, is_inside_record).await.map_err(Setback::Failed)?;
                is_record_split = is_inside_record;
                // Leave the node thread and the CPU to other work.
                tokio::time::sleep(BREATH).await;
            }
            Progress::Busy => tokio::time::sleep(BUSY).await,
            Progress::Replaced => return Err(Setback::Replaced),
        }
        if progress == Progress::Complete {
            break;
        }
        tokio::task::yield_now().await;
        progress = state.machine.borrow_mut().continue_image(&mut piece);
    }
    let image = writer.finish().await.map_err(Setback::Failed)?;
    state.images.keep(&meta, &image).map_err(Setback::Failed)?;
    state.growth.borrow_mut().saved(last.index, image.len());
    Ok(Snapshot { meta, snapshot: image })
}
