//! Copies of the state for replicas of another kind: see `quoris_engine`'s `propagation`.
//!
//! A copy is made like a snapshot, step by step, and goes to the disk first. The walk is over as soon as
//! it is there, however slowly anybody reads it; until then no snapshot can begin.

use std::io;
use std::time::Duration;

use quoris_storage::SnapshotFile;
use tokio::task::yield_now;
use tokio::time::sleep;

use crate::Shard;
use crate::budget::Chore;

const COPY: Chore = Chore::new("copy", 10_000);

/// Handed to the disk at once.
const PIECE_BYTES: usize = 1 << 18;

/// Between two pieces, so that clients come first.
const BREATH: Duration = Duration::from_millis(1);

/// A copy of the state at one moment.
#[derive(Debug)]
pub struct Copied {
    /// An RDB file.
    pub file: SnapshotFile,
    /// Commands that belong behind it.
    pub behind: Vec<u8>,
}

/// How far a step has brought a copy.
enum Step {
    More,
    Complete,
    /// The state may not be looked at now.
    Busy,
    /// There is another state.
    Replaced,
}

impl Shard {
    /// Whether a copy is being made.
    pub(crate) fn is_copying(&self) -> bool {
        self.is_copying.get()
    }

    /// Fixes the moment that a copy shows; false if that is not possible now.
    /// [`Shard::write_copy`] has to follow.
    pub fn begin_copy(&self) -> bool {
        // A script that has paused goes on looking at the state as it is.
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

    /// Writes the copy that has begun. To be waited for until its end, even if nobody wants it any more.
    ///
    /// # Errors
    /// What the disk said, or that the state has been replaced.
    pub async fn write_copy(&self) -> io::Result<Copied> {
        let mut writer = self.group().begin_copy().await;
        let (mut piece, mut behind) = (Vec::with_capacity(PIECE_BYTES * 5 / 4), Vec::new());
        let outcome = loop {
            let step = self.step_copy(&mut piece, &mut behind);
            let is_over = matches!(step, Step::Complete | Step::Replaced);
            if is_over || piece.len() >= PIECE_BYTES {
                // If the disk fails, the walk still has to end.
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
