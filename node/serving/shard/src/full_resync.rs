//! Writes the RDB file for the full resync of a Redis replica; see `quoris_engine`'s `propagation`
//! module. It also writes the file of a save while slots are being imported.
//!
//! The file is written to disk incrementally, like a snapshot. The traversal of the keyspace
//! therefore ends regardless of how slowly the replica reads. No snapshot can start until then.

use std::cell::Cell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use quoris_storage::SnapshotFile;
use tokio::task::yield_now;
use tokio::time::sleep;

use crate::accountant::Accountant;
use crate::budget::{BackgroundTask, StepRunner};
use crate::engine_cell::EngineCell;
use crate::group::GroupCell;
use crate::host::HostLink;
use crate::verify::ReplicaVerifier;

const RESYNC_TASK: BackgroundTask = BackgroundTask::new("full-resync", 10_000);

/// Size of one write to the disk.
const CHUNK_BYTES: usize = 1 << 18;

/// Pause between chunks, in which clients are served.
const CHUNK_PAUSE: Duration = Duration::from_millis(1);

/// A point-in-time copy of the state for a full resync.
#[derive(Debug)]
pub struct ResyncSnapshot {
    /// An RDB file.
    pub file: SnapshotFile,
    /// Commands to send after the file.
    pub trailing_commands: Vec<u8>,
}

#[derive(Clone, Copy)]
pub(crate) enum FileKind {
    FullResync,
    /// Complete without trailing commands.
    Dump,
}

/// Result of one step of writing the file.
enum StepResult {
    More,
    Complete,
    /// The engine is borrowed. Retry later.
    Busy,
    /// The whole state was replaced, or concurrent writes needed too much memory.
    Aborted,
}

/// Writes one file at a time.
pub(crate) struct ResyncWriter {
    is_writing: Cell<bool>,
    engine: Rc<EngineCell>,
    group: Rc<GroupCell>,
    host: Rc<HostLink>,
    steps: Rc<StepRunner>,
    accountant: Rc<Accountant>,
}

impl ResyncWriter {
    pub(crate) fn new(
        engine: &Rc<EngineCell>,
        group: &Rc<GroupCell>,
        host: &Rc<HostLink>,
        steps: &Rc<StepRunner>,
        accountant: &Rc<Accountant>,
    ) -> Self {
        ResyncWriter {
            is_writing: Cell::new(false),
            engine: Rc::clone(engine),
            group: Rc::clone(group),
            host: Rc::clone(host),
            steps: Rc::clone(steps),
            accountant: Rc::clone(accountant),
        }
    }

    pub(crate) fn is_writing(&self) -> bool {
        self.is_writing.get()
    }

    /// Fixes the point in time of the file. Returns false if one cannot start now. Otherwise
    /// [`ResyncWriter::write`] must be called next.
    pub(crate) fn begin(&self, kind: FileKind, verifier: &ReplicaVerifier) -> bool {
        // A paused script borrows the engine.
        let Ok(mut engine) = self.engine.try_borrow_mut() else { return false };
        if engine.is_digesting() {
            verifier.expedite();
            return false;
        }
        if engine.is_writing_snapshot()
            || self.is_writing()
            || !self.engine.has_valid_state()
            || self.group.is_recovering()
        {
            return false;
        }
        let compress = self.host.get().options().compresses_snapshots;
        match kind {
            FileKind::FullResync => {
                engine.begin_full_resync(compress, self.accountant.request_bytes_max())
            }
            FileKind::Dump => engine.begin_dump(compress),
        }
        self.is_writing.set(true);
        true
    }

    /// Writes the file that [`ResyncWriter::begin`] started. The future must run to
    /// completion, even if the result is no longer needed.
    ///
    /// # Errors
    /// Returns an error if a write fails, the state is replaced meanwhile, or the old values of
    /// the keys that are modified meanwhile do not fit into memory.
    pub(crate) async fn write(&self, on_progress: impl Fn(usize)) -> io::Result<ResyncSnapshot> {
        let mut writer = self.group.get().begin_export().await;
        let (mut chunk, mut trailing_commands) =
            (Vec::with_capacity(CHUNK_BYTES * 5 / 4), Vec::new());
        let result = loop {
            let step = self.step(&mut chunk, &mut trailing_commands);
            let is_done = matches!(step, StepResult::Complete | StepResult::Aborted);
            if is_done || chunk.len() >= CHUNK_BYTES {
                on_progress(chunk.len());
                // The traversal must run to its end even after a write error.
                if let Ok(file_writer) = &mut writer
                    && let Err(error) = file_writer.write(&mut chunk).await
                {
                    writer = Err(error);
                }
                chunk.clear();
                sleep(CHUNK_PAUSE).await;
            }
            match step {
                StepResult::More => yield_now().await,
                StepResult::Busy => sleep(CHUNK_PAUSE).await,
                StepResult::Complete => break Ok(()),
                StepResult::Aborted => {
                    break Err(io::Error::other("the state was replaced, or memory ran out"));
                }
            }
        };
        self.is_writing.set(false);
        result?;
        Ok(ResyncSnapshot { file: writer?.finish().await?, trailing_commands })
    }

    fn step(&self, chunk: &mut Vec<u8>, trailing_commands: &mut Vec<u8>) -> StepResult {
        self.accountant.limit_step_bytes();
        let Ok(mut engine) = self.engine.maintenance() else {
            return StepResult::Busy;
        };
        if !engine.is_writing_snapshot() {
            return StepResult::Aborted;
        }
        let start_len = chunk.len();
        self.steps.run(&RESYNC_TASK, |work| {
            let has_more = engine.write_full_resync(chunk, trailing_commands);
            work.charge_bytes(chunk.len() - start_len);
            if has_more { StepResult::More } else { StepResult::Complete }
        })
    }
}
