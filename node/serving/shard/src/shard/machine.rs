//! Applies the shard's Raft log to the engine, and writes and loads its snapshots.
//!
//! Every entry has a *stamp* (its timestamp, random seed and engine version). An entry that this
//! node proposed also has a *tag*, a node-local ID that tells which component is waiting for it.

use std::any::Any;
use std::io;
use std::rc::{Rc, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use anyhow::Context as _;
use quoris_bus::AppliedEntry;
use quoris_consensus::{
    Committed, LoadProgress, SnapshotLoader, SnapshotProgress, SnapshotVerifier, Stamp,
    StateMachine,
};
use quoris_engine::effects::Effects;
use quoris_engine::snapshot::{Loader, SnapshotChecker};
use quoris_engine::{Engine, PayloadError, Seeds, Settings};
use quoris_env::Exit;
use quoris_resp::split_reply;
use quoris_shard_api::{MemoryGuard, MemoryShortage};
use quoris_topology::recovery::PoisonCommand;
use quoris_types::{LogPosition, Term};
use tokio::time::Instant;

use super::Shard;
use crate::budget::BackgroundTask;
use crate::loading::TooLittleMemory;
use crate::poison::skipped_offsets;
use crate::sequencer::to_engine_stamp;

/// One step of writing a snapshot.
const SNAPSHOT: BackgroundTask = BackgroundTask::new("snapshot", 10_000);

/// The loader checks the memory of the process after this many bytes, which can be compressed.
const LOAD_STEP_BYTES: usize = 64 << 10;

const NEWER_RELEASE: &str = "asks for a behavior that this release does not know: start a newer \
    release on this data directory; nothing is lost";

/// The engine as the shard's state machine.
pub struct ShardMachine {
    /// Weak, because the group, which the shard owns, owns the machine.
    shard: Weak<Shard>,
    applied: Option<LogPosition>,
    is_halted: bool,
    /// Entries from before this time were admitted without regard to the memory of this process.
    started_ms: u64,
    /// The size of those that have been applied.
    replayed_bytes: u64,
}

impl ShardMachine {
    pub fn new(shard: &Rc<Shard>) -> Self {
        ShardMachine {
            shard: Rc::downgrade(shard),
            applied: None,
            is_halted: false,
            started_ms: shard.clock.unix_ms(Instant::now()),
            replayed_bytes: 0,
        }
    }

    fn shard(&self) -> Rc<Shard> {
        self.shard.upgrade().expect("the node stops its group before it is dropped")
    }

    /// Records the next position of the log as applied.
    fn advance_to(&mut self, position: LogPosition) {
        debug_assert!(
            self.applied.is_none_or(|applied| {
                position.index == applied.index + 1 && position.term >= applied.term
            }),
            "entry {position} does not follow {:?}",
            self.applied
        );
        self.set_applied(Some(position));
    }

    fn set_applied(&mut self, position: Option<LogPosition>) {
        self.applied = position;
        self.shard().applied.set(position);
    }

    /// Enters safe mode at a command of the entry at `position`, which may be partly applied.
    #[cold]
    fn halt(&mut self, position: LogPosition, offset: usize, text: &str) {
        let (shard, LogPosition { term, index }) = (self.shard(), position);
        self.is_halted = true;
        shard.engine.invalidate();
        let command = PoisonCommand {
            shard: shard.cluster.view.shard_id(),
            index,
            term,
            offset,
            text: text.to_owned(),
        };
        shard.apply_monitor.halt(&shard.cluster, command);
    }

    /// Stops the node in the middle of an entry, which it applies again at its next start.
    #[cold]
    fn exit(&mut self, error: TooLittleMemory) {
        let shard = self.shard();
        self.is_halted = true;
        shard.engine.invalidate();
        shard.apply_monitor.clear_durably();
        tracing::error!(%error, "failed to replay the log");
        shard.stop.request(Exit::Failed);
    }

    /// Returns the shard unless the node has stopped, which the snapshot builder may notice late.
    fn running_shard(&self) -> Option<Rc<Shard>> {
        self.shard.upgrade().filter(|shard| shard.host.is_alive())
    }
}

impl StateMachine for ShardMachine {
    fn applied(&self) -> Option<LogPosition> {
        self.applied
    }

    fn load_progress(&self) -> LoadProgress {
        self.shard().loading.progress.clone()
    }

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let shard = self.shard();
        std::task::ready!(shard.apply_monitor.poll_past_poison(&shard.cluster, self.applied, cx));
        std::task::ready!(shard.indexes.poll_ready(cx, || !shard.group.is_leader()));
        shard.clients.get().poll_ready(cx)
    }

    fn is_halted(&self) -> bool {
        self.is_halted
    }

    fn apply(&mut self, entry: Committed<'_>) {
        let shard = self.shard();
        if entry.stamp.engine_version > shard.cluster().versions.supported() {
            return self.halt(entry.position, PoisonCommand::OTHER_RELEASE, NEWER_RELEASE);
        }
        let (position, payload) = (entry.position, entry.payload.clone());
        let activity = shard.cluster.peers.liveness().activity();
        let _executing = activity.apply(AppliedEntry { position, payload, command_names });
        if let Some(delay) = shard.take_apply_delay(entry.payload) {
            shard.host.get().sleep(delay);
        }
        let previous = self.applied;
        self.advance_to(entry.position);
        shard.expiry.on_proposal_done(entry.tag);
        shard.eviction.on_proposal_done(entry.tag);
        let stamp = to_engine_stamp(entry.stamp);
        shard.clock.observe_timestamp(stamp.now_ms);
        let is_done = shard.speculator.settle(&entry) || shard.engine.is_invalid();
        if entry.tag.is_some() {
            shard.sequencer.on_proposal_done();
        }
        // A node with an invalid state applies the entry after its restart.
        if is_done {
            return;
        }
        shard.engine.borrow_mut().set_term(entry.position.term);
        shard.accountant.limit_pre_images();
        shard.host.get().release_freed_memory();
        if entry.tag.is_some_and(|tag| shard.clients.get().apply_batch(tag, stamp, entry.position))
        {
            return;
        }
        let is_suspect = shard.apply_monitor.begin_entry(entry.position);
        let skipped = skipped_offsets(&shard.cluster, entry.position);
        let is_replayed =
            stamp.now_ms < self.started_ms || shard.loading.is_replayed(Some(entry.position));
        let guard = is_replayed.then(|| shard.host.get().memory_guard()).flatten();
        let mut shortage = None;
        let started_at = entry.tag.map(|_| Instant::now());
        let mut result = Ok(0);
        let mut effects = shard.expiry.apply_entry(entry.tag, || {
            let mut engine = shard.engine.borrow_mut();
            let mut entry_cx = engine.begin_entry(stamp, shard.clients.get().interests());
            result = if is_suspect || !skipped.is_empty() || guard.is_some() {
                entry_cx.run_payload_filtered(entry.payload, |offset, args| {
                    shortage = shortage.or_else(|| Some((guard?(0).err()?, offset as u64)));
                    let should_run = !skipped.contains(&offset) && shortage.is_none();
                    if should_run && is_suspect {
                        shard.apply_monitor.begin_command(entry.position, offset, &args);
                    }
                    should_run
                })
            } else {
                entry_cx.run_payload(entry.payload)
            };
            let effects = entry_cx.finish();
            if !skipped.is_empty() {
                engine.clear_sessions();
            }
            effects
        });
        if let Some(started_at) = started_at.filter(|_| effects.changes > 0) {
            shard.clients.get().record_apply_time(started_at.elapsed());
        }
        if let Some((shortage, offset)) = shortage {
            let progress = &shard.loading.progress;
            let loaded_bytes = progress.read_bytes() + self.replayed_bytes + offset;
            self.set_applied(previous);
            return self.exit(TooLittleMemory::new(shortage, loaded_bytes, progress.total_bytes()));
        }
        self.replayed_bytes += guard.map_or(0, |_| entry.payload.len() as u64);
        let failed_commands = match result {
            Ok(failed_commands) => failed_commands,
            Err(PayloadError { offset, name }) => {
                self.set_applied(previous);
                return self.halt(entry.position, offset, &name);
            }
        };
        if effects.is_skipped {
            let index = entry.position.index;
            tracing::warn!(
                index = index.0,
                "skipped an entry that was executed against another state"
            );
        }
        if let Some(error) = effects.replay_error.take() {
            shard.proposals.set_replay_error(error);
        }
        if let Some(now_ms) = effects.time_reset_ms {
            shard.clock.reset(now_ms);
        }
        shard.clients.get().on_entry_applied(effects, entry.tag, stamp);
        shard.settings.on_entry_applied(entry.tag);
        shard.libraries.on_entry_applied(entry.tag);
        if shard.proposals.on_entry_applied(entry.tag, failed_commands) {
            shard.migrations.notify();
        }
        shard.verifier.on_entry_applied(entry.position);
        if is_suspect {
            shard.apply_monitor.end_suspect_entry();
        }
    }

    fn skip(&mut self, position: LogPosition) {
        self.advance_to(position);
        self.shard().speculator.settle_at_no_op(position);
    }

    fn poll_snapshot_ready(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        match self.running_shard() {
            Some(shard) if shard.has_valid_state() => shard.engine.poll_committed(cx),
            _ => Poll::Ready(()),
        }
    }

    fn include_uncommitted(&mut self, term: Term, stamp: Stamp) -> bool {
        self.running_shard().is_some_and(|shard| shard.speculator.finish_early(term, stamp))
    }

    fn apply_done(&mut self) {
        if let Some(shard) = self.shard.upgrade() {
            shard.apply_monitor.end_entries(self.applied);
        }
    }

    fn data_bytes(&self) -> u64 {
        self.shard.upgrade().map_or(0, |shard| shard.accountant.engine_sizes().encoded as u64)
    }

    fn begin_snapshot(&mut self, out: &mut Vec<u8>) -> SnapshotProgress {
        let Some(shard) = self.running_shard() else { return SnapshotProgress::Replaced };
        if !shard.has_valid_state() {
            return SnapshotProgress::Busy;
        }
        shard.accountant.limit_step_bytes();
        let is_complete = shard.engine.is_committed() || shard.speculator.has_finished_early();
        // A paused script borrows the engine.
        let engine = shard.engine.unchecked().try_borrow_mut().ok().filter(|_| is_complete);
        let Some(mut engine) = engine else { return SnapshotProgress::Busy };
        if engine.is_digesting() {
            shard.verifier.expedite();
            return SnapshotProgress::Busy;
        }
        if shard.resync.is_writing() {
            return SnapshotProgress::Busy;
        }
        if engine.is_writing_snapshot() {
            engine.write_snapshot(&mut Vec::new());
            return SnapshotProgress::Busy;
        }
        engine.begin_snapshot(shard.host.get().options().compresses_snapshots);
        snapshot_progress(engine.write_snapshot(out))
    }

    fn continue_snapshot(&mut self, out: &mut Vec<u8>) -> SnapshotProgress {
        let Some(shard) = self.running_shard() else { return SnapshotProgress::Replaced };
        if !shard.has_valid_state() {
            return SnapshotProgress::Busy;
        }
        shard.accountant.limit_step_bytes();
        match shard.engine.maintenance() {
            // A full resync may have started after this snapshot was abandoned.
            Ok(_) if shard.resync.is_writing() => SnapshotProgress::Replaced,
            Ok(mut engine) if engine.is_writing_snapshot() => {
                let start_len = out.len();
                shard.step(&SNAPSHOT, |work| {
                    let has_more = engine.write_snapshot(out);
                    work.charge_bytes(out.len() - start_len);
                    if let Some(room) = shard.try_group().and_then(|group| group.log_room_bytes()) {
                        shard.accountant.on_sync_progress(out.len() - start_len, room);
                    }
                    if !has_more {
                        shard.speculator.on_snapshot_complete();
                    }
                    snapshot_progress(has_more)
                })
            }
            Ok(engine) if engine.last_pass_had_oversized_element() => {
                SnapshotProgress::RecordTooLarge
            }
            Ok(engine) if engine.last_pass_exceeded_limit() => {
                shard.speculator.on_snapshot_out_of_memory();
                SnapshotProgress::OutOfMemory
            }
            Ok(_) => SnapshotProgress::Replaced,
            Err(_) => SnapshotProgress::Busy,
        }
    }

    fn is_inside_record(&self) -> bool {
        let shard = self.running_shard();
        shard.is_some_and(|shard| {
            shard.engine.try_metadata().is_ok_and(|engine| engine.is_inside_record())
        })
    }

    fn verifier(&self) -> Option<Box<dyn SnapshotVerifier>> {
        Some(Box::new(EngineVerifier(SnapshotChecker::new(
            self.running_shard()?.accountant.snapshot_verify_bytes_max(),
        ))))
    }

    fn loader(&self) -> Box<dyn SnapshotLoader> {
        let guard = self.shard().host.get().memory_guard();
        Box::new(EngineLoader { loader: Loader::headerless(), guard, shortage: None })
    }

    fn discard_state(&mut self) {
        let shard = self.shard();
        tracing::info!("installing a snapshot from the leader");
        shard.engine.set_installing_snapshot(true);
        shard.speculator.discard();
        let keys = shard.engine.unchecked().borrow_mut().discard_keys();
        shard.lazy_free.free(vec![keys]);
        shard.indexes.discard();
    }

    fn restore(
        &mut self,
        position: Option<LogPosition>,
        loaded: Box<dyn SnapshotLoader>,
    ) -> anyhow::Result<()> {
        debug_assert!(
            position.map(|position| position.index) >= self.applied.map(|applied| applied.index),
            "the snapshot at {position:?} is older than the applied state"
        );
        let loaded: Box<dyn Any> = loaded;
        let loaded =
            loaded.downcast::<EngineLoader>().expect("the loader was created by this machine");
        let mut restored = loaded.loader.finish().context("read the snapshot")?;
        let shard = self.shard();
        let version = restored.last_stamp().engine_version;
        anyhow::ensure!(
            version <= shard.cluster().versions.supported(),
            "the snapshot {NEWER_RELEASE}"
        );
        restored.inherit_script_host(&mut shard.engine.unchecked().borrow_mut());
        shard.clock.reset(restored.last_stamp().now_ms);
        let old_engine = shard.engine.unchecked().replace(restored);
        shard.lazy_free.free(vec![old_engine.into_garbage()]);
        shard.engine.set_installing_snapshot(false);
        shard.sync_settings();
        shard.libraries.notify();
        shard.migrations.on_slots_changed();
        shard.accountant.invalidate();
        self.set_applied(position);
        shard.feeds.notify();
        shard.clients.get().on_state_replaced();
        Ok(())
    }
}

/// Lists the distinct names among the first commands of a payload.
fn command_names(payload: &[u8]) -> String {
    const COMMANDS_MAX: usize = 10_000;
    const NAMES_MAX: usize = 8;
    let mut names = Vec::new();
    let commands = std::iter::successors(split_reply(payload), |(_, rest)| split_reply(rest));
    for (command, _) in commands.take(COMMANDS_MAX) {
        // The name follows the lines with the lengths of the array and of the name.
        let name = command.split(|byte| *byte == b'\n').nth(2).unwrap_or_default().trim_ascii();
        let name = quoris_resp::excerpt(name).to_uppercase();
        if names.len() < NAMES_MAX && !names.contains(&name) && !name.starts_with("QUORIS.") {
            names.push(name);
        }
    }
    names.join(", ")
}

fn snapshot_progress(has_more: bool) -> SnapshotProgress {
    if has_more { SnapshotProgress::More } else { SnapshotProgress::Complete }
}

/// Loads a snapshot into a new engine, possibly on another thread.
struct EngineLoader {
    loader: Loader,
    guard: Option<MemoryGuard>,
    shortage: Option<MemoryShortage>,
}

impl SnapshotLoader for EngineLoader {
    fn feed(&mut self, bytes: &[u8]) -> anyhow::Result<()> {
        for step in bytes.chunks(LOAD_STEP_BYTES) {
            let buffered_bytes = self.loader.buffered_bytes() as u64;
            self.shortage = self.guard.and_then(|guard| guard(buffered_bytes).err());
            self.check(0)?;
            self.loader.push(step).context("read the snapshot")?;
        }
        Ok(())
    }

    fn check(&self, total_bytes: u64) -> io::Result<()> {
        let Some(shortage) = self.shortage else { return Ok(()) };
        let loaded_bytes = self.loader.position() + self.loader.buffered_bytes() as u64;
        let error = TooLittleMemory::new(shortage, loaded_bytes, total_bytes);
        Err(io::Error::new(io::ErrorKind::OutOfMemory, error))
    }
}

/// Validates a snapshot as it is written.
struct EngineVerifier(SnapshotChecker);

impl SnapshotVerifier for EngineVerifier {
    fn feed(&mut self, chunk: &[u8], is_inside_record: bool) -> anyhow::Result<()> {
        Ok(self.0.push(chunk, is_inside_record)?)
    }

    fn finish(self: Box<Self>) -> anyhow::Result<()> {
        Ok(self.0.finish()?)
    }
}

pub fn empty_engine(hash_seed: [u8; 16]) -> Engine {
    Engine::new(Settings::default(), Seeds { hash: hash_seed })
}

impl Shard {
    /// Makes this replica take `delay` to apply the next entry that contains `text`, for
    /// `DEBUG SLEEP-ON-APPLY`.
    pub fn delay_entry(&self, text: &[u8], delay: Duration) {
        self.apply_delay.replace(Some((text.to_vec(), delay)));
    }

    #[inline]
    fn take_apply_delay(&self, payload: &[u8]) -> Option<Duration> {
        let contains = |text: &[u8]| (0..payload.len()).any(|at| payload[at..].starts_with(text));
        self.apply_delay.borrow_mut().take_if(|(text, _)| contains(text)).map(|(_, delay)| delay)
    }

    /// Adds an entry's effects to the statistics, frees the values that it removed, and tells the
    /// search indexes.
    #[inline]
    pub fn record_effects(&self, effects: &mut Effects) {
        let stats = &self.stats;
        stats.changes.set(stats.changes.get() + effects.changes);
        stats.expired_keys.set(stats.expired_keys.get() + effects.expired);
        stats.expired_fields.set(stats.expired_fields.get() + effects.expired_fields);
        stats.evicted_keys.set(stats.evicted_keys.get() + effects.evicted);
        self.lazy_free.free(std::mem::take(&mut effects.garbage));
        self.indexes.on_entry_applied(effects.evicted > 0);
        if effects.has_changed_feeds {
            self.feeds.notify();
        }
    }
}
