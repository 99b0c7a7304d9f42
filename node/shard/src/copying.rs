//! Writes the RDB file for the full resync of a Redis replica; see `quoris_engine`'s `propagation`
//! module.
//!
//! The file is written to disk incrementally, like a snapshot. The traversal of the keyspace
//! therefore ends regardless of how slowly the replica reads. No snapshot can start until then.

use std::io;
use std::time::Duration;

use quoris_storage::SnapshotFile;
use tokio::task::yield_now;
use tokio::time::sleep;

use crate::Shard;
use crate::budget::Chore;

const COPY: Chore = Chore::new("copy", 10_000);

/// Size of one write to the disk.
const PIECE_BYTES: usize = 1 << 18;

/// Pause between chunks, in which clients are served.
const BREATH: Duration = Duration::from_millis(1);

/// A point-in-time copy of the state for a full resync.
#[derive(Debug)]
pub struct Copied {
    /// An RDB file.
    pub file: SnapshotFile,
    /// Commands to send after the file.
    pub behind: Vec<u8>,
}

/// Result of one step of writing the file.
enum Step {
    More,
    Complete,
    /// The engine is borrowed. Retry later.
    Busy,
    /// The whole state was replaced.
    Replaced,
}

impl Shard {
    pub(crate) fn is_copying(&self) -> bool {
        self.is_copying.get()
    }

    /// Fixes the point in time of a full resync. Returns false if one cannot start now. Otherwise
    /// [`Shard::write_full_resync`] must be called next.
    pub fn begin_copy(&self) -> bool {
        // A paused script borrows the engine.
        let Ok(mut engine) = self.engine.try_borrow_mut() else { return false };
        if engine.is_digesting() {
            self.verifying.hurry();
            return false;
        }
        if engine.is_writing_snapshot() || self.verifying.is_wrong() || self.is_recovering() {
            return false;
        }
        engine.begin_copy(self.frontend().options().compresses_snapshots);
        self.is_copying.set(true);
        true
    }

    /// Writes the file that [`Shard::begin_full_resync`] started. The future must run to
    /// completion, even if the result is no longer needed.
    ///
    /// # Errors
    /// Returns an error if a write fails or the state is replaced meanwhile.
    pub async fn write_copy(&self) -> io::Result<Copied> {
        let mut writer = self.group().begin_copy().await;
        let (mut piece, mut behind) = (Vec::with_capacity(PIECE_BYTES * 5 / 4), Vec::new());
        let outcome = loop {
            let step = self.step_copy(&mut piece, &mut behind);
            let is_over = matches!(step, Step::Complete | Step::Replaced);
            if is_over || piece.len() >= PIECE_BYTES {
                // The traversal must run to its end even after a write error.
                if let Ok(open) = &mut writer
                    && let Err(error) = open.write(&mut piece).await
                {
                    writer = Err(error);
                }
                piece.clear();
                sleep(BREATH).await;
            }
            match step {
                Step::More => yield_now().await,
                Step::Busy => sleep(BREATH).await,
                Step::Complete => break Ok(()),
                Step::Replaced => break Err(io::Error::other("the state has been replaced")),
            }
        };
        self.is_copying.set(false);
        outcome?;
        Ok(Copied { file: writer?.finish().await?, behind })
    }

    fn step_copy(&self, piece: &mut Vec<u8>, behind: &mut Vec<u8>) -> Step {
        let Ok(mut engine) = self.engine.try_borrow_mut() else { return Step::Busy };
        if !engine.is_writing_snapshot() {
            return Step::Replaced;
        }
        let before = piece.len();
        self.step(&COPY, |work| {
            let goes_on = engine.write_copy(piece, behind);
            work.count_bytes(piece.len() - before);
            if goes_on { Step::More } else { Step::Complete }
        })
    }
}
