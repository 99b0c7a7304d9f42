//! What the log is applied to.

use std::task::{Context, Poll};

use crate::image::{Check, Load};
use crate::recovery::Recovery;
use crate::types::{Committed, LogPosition};

/// What has been written of an image.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// Some of it.
    More,
    /// All of it.
    Complete,
    /// Nothing just now: somebody else is looking at the state.
    Busy,
    /// The state that it was to be of has been replaced as a whole.
    Replaced,
}

/// A deterministic state machine behind one Raft group.
///
/// It lives on the node thread and is only called there, so it may hold `Rc`s
/// and need not be `Send`. Calls never overlap.
pub trait Machine: 'static {
    /// The last entry applied, or restored; `None` for an empty machine, which
    /// is what a group must be started with: it brings the machine up from its
    /// newest snapshot and the log.
    fn applied(&self) -> Option<LogPosition>;

    /// Where it shows how much of the machine's newest snapshot has been read.
    fn recovery(&self) -> Recovery {
        Recovery::default()
    }

    /// Ready when an entry may be applied, or a snapshot restored: asked
    /// before each of them.
    fn poll_free(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        let _ = cx;
        Poll::Ready(())
    }

    /// Applies one batch. Entries without commands come through
    /// [`Machine::skip`] instead.
    fn apply(&mut self, entry: Committed<'_>);

    /// Why this machine cannot go on, if it cannot. Asked after every batch; an answer stops the
    /// group, and what the batch may have done is never seen.
    fn defect(&self) -> Option<String> {
        None
    }

    /// Moves [`Machine::applied`] over an entry that holds no commands: a
    /// leader's no-op, or a change of membership.
    fn skip(&mut self, position: LogPosition) {
        let _ = position;
    }

    /// A run of applies has ended, or pauses to let other tasks run: a good
    /// moment to send out the replies.
    fn apply_done(&mut self) {}

    /// Begins an image of the state as of [`Machine::applied`], however much is
    /// applied before it is complete, and appends its first bytes. If one was
    /// begun before and is not complete, it is wanted no more.
    fn begin_image(&mut self, out: &mut Vec<u8>) -> Progress;

    /// Appends the next bytes of the image, as many as can be had in a fraction
    /// of a millisecond.
    fn continue_image(&mut self, out: &mut Vec<u8>) -> Progress {
        let _ = out;
        Progress::Replaced
    }

    /// Whether the bytes of the image so far end in the middle of a record.
    fn is_inside_record(&self) -> bool {
        false
    }

    /// Verifies the next image before it replaces the log; `None` if this machine has no check.
    fn check(&self) -> Option<Box<dyn Check>> {
        None
    }

    /// An empty vessel for an image.
    fn loader(&self) -> Box<dyn Load>;

    /// Replaces the state by that of an image taken at `position`, which one of
    /// this machine's [loaders](Machine::loader) has taken in.
    ///
    /// # Errors
    /// That the image is damaged. The state is then what it was.
    fn restore(
        &mut self,
        position: Option<LogPosition>,
        loaded: Box<dyn Load>,
    ) -> anyhow::Result<()>;
}
