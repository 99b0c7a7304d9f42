//! openraft's view of a [`Machine`]: applies what is committed, writes and
//! installs snapshots.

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

/// A run of applies gives way to other tasks, heartbeats above all, after this
/// long. A single entry is never interrupted.
const TURN: Duration = Duration::from_millis(1);

/// An image is handed on in pieces of about this size.
const PIECE_BYTES: usize = 1 << 18;

/// Between two pieces of an image.
const BREATH: Duration = Duration::from_millis(1);

/// Between two looks whether the state may be looked at again.
const BUSY: Duration = Duration::from_millis(1);

/// Delays between attempts to write a snapshot.
pub(crate) fn snapshot_backoff(seed: u64) -> Backoff {
    Backoff::new(Duration::from_secs(1), Duration::from_mins(1), seed)
}

/// Applies the log to a machine. Only ever used on the node thread, which
/// `SendWrapper` checks; openraft wants it `Send`.
pub struct StateMachine {
    state: SendWrapper<Rc<State>>,
    tags: CommittedTags,
    audience: Audience,
    fault: Fault,
}

/// What whoever writes a snapshot has to see too.
struct State {
    machine: Rc<RefCell<dyn Machine>>,
    applied: Cell<Option<LogId>>,
    membership: RefCell<StoredMembership>,
    growth: RefCell<Growth>,
    images: ImageStore,
    saving: SavingBoard,
    snapshot_backoff: RefCell<Backoff>,
}

/// Why a machine could not be brought up.
pub(crate) enum Setup {
    /// What the disk said; or that the only image of a small state is damaged.
    Failed(io::Error),
    /// The log begins behind the newest image that is whole: this is what is missing.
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

    /// The last entry that the state holds.
    pub(crate) fn applied(&self) -> Option<LogId> {
        self.state.applied.get()
    }

    /// Where it tells of the images that it writes.
    pub(crate) fn saving(&self) -> SavingBoard {
        self.state.saving.clone()
    }

    /// Brings the machine up from the newest image that is whole. One that is
    /// damaged is put away, if the log reaches back to the one before.
    ///
    /// `purged` is the last index that the log does not have any more, and `log_bytes` tells how
    /// much of it there is behind an index.
    ///
    /// # Errors
    /// See [`Setup`]. Nothing that would be needed to try again is gone then.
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
            tracing::error!("the newest snapshot is damaged and set aside: {damage:#}");
            if !images.refuse(&image)? {
                return Err(damaged(&damage).into());
            }
        }
    }

    /// Replaces the state by that of an image. The inner error is that the image is damaged.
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

/// Says that no image reaches to where the log begins, and what may have been one.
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

/// Writes a snapshot beside everything else that the node does.
pub struct Builder {
    state: SendWrapper<Weak<State>>,
}

/// Why a snapshot is not there.
enum Setback {
    /// The state has been replaced; the new one has to be looked at.
    Replaced,
    /// The disk failed, or is full.
    Failed(io::Error),
}

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = Image;

    /// A snapshot that cannot be written is no reason to stop: the log is still there, and
    /// another one will be written when there is room again.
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
                    tracing::warn!("write a snapshot: {error}; trying again in {pause:?}");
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
        // That of an empty log is not worth keeping.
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
    let last = meta.last_log_id.expect("something has been applied");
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
                // Whoever waits for the node's thread, or for a processor, comes first.
                tokio::time::sleep(BREATH).await;
            }
            Progress::Busy => tokio::time::sleep(BUSY).await,
            Progress::Replaced => return Err(Setback::Replaced),
        }
        if progress == Progress::Complete {
            break;
        }
        // Whatever else is ready goes first.
        tokio::task::yield_now().await;
        progress = state.machine.borrow_mut().continue_image(&mut piece);
    }
    let image = writer.finish().await.map_err(Setback::Failed)?;
    state.images.keep(&meta, &image).map_err(Setback::Failed)?;
    state.growth.borrow_mut().saved(last.index, image.len());
    Ok(Snapshot { meta, snapshot: image })
}
