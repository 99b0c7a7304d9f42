//! The current work of the node thread, which its watchdog thread samples.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64};
use std::sync::{Mutex, MutexGuard};

use bytes::Bytes;
use quoris_types::{LogIndex, LogPosition};
use tokio::sync::Notify;

/// A kind of execution, which decides for how long the node may be busy with it. Work that is
/// nested in other work counts as the later of the two kinds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Work {
    /// Commands that another leader would not have to run.
    Read = 1,
    /// Writes that are executed before they are proposed.
    UncommittedWrite,
    /// An entry that every replica must apply.
    CommittedEntry,
}

/// The entry of [`Work::CommittedEntry`].
#[derive(Clone, Debug)]
pub struct AppliedEntry {
    pub position: LogPosition,
    pub payload: Bytes,
    /// Returns the names of the commands in a payload.
    pub command_names: fn(&[u8]) -> String,
}

/// Written by the node thread only.
#[derive(Debug, Default)]
pub struct Activity {
    /// A [`Work`], or 0.
    work: AtomicU8,
    entry: Mutex<Option<AppliedEntry>>,
    applied: AtomicU64,
    /// Work has begun since the watchdog last asked.
    has_begun: AtomicBool,
    begun: Notify,
}

/// Publishes work until it is dropped. It must not be held while the thread waits for I/O.
#[must_use]
pub struct Executing<'a> {
    activity: &'a Activity,
    outer_work: u8,
    /// For [`Activity::apply`], the entry to restore.
    #[expect(clippy::option_option, reason = "there may have been no entry")]
    outer_entry: Option<Option<AppliedEntry>>,
}

impl Activity {
    /// Publishes `work`.
    #[inline]
    pub fn execute(&self, work: Work) -> Executing<'_> {
        let outer_work = self.work.load(Relaxed);
        self.work.store(outer_work.max(work as u8), Relaxed);
        if !self.has_begun.load(Relaxed) {
            self.wake_watchdog();
        }
        Executing { activity: self, outer_work, outer_entry: None }
    }

    /// Publishes [`Work::CommittedEntry`].
    pub fn apply(&self, entry: AppliedEntry) -> Executing<'_> {
        let outer_entry = self.lock_entry().replace(entry);
        let mut executing = self.execute(Work::CommittedEntry);
        executing.outer_entry = Some(outer_entry);
        executing
    }

    #[cold]
    fn wake_watchdog(&self) {
        self.has_begun.store(true, Relaxed);
        self.begun.notify_one();
    }

    pub fn work(&self) -> Option<Work> {
        let work = self.work.load(Relaxed);
        let kinds = [Work::Read, Work::UncommittedWrite, Work::CommittedEntry];
        kinds.into_iter().find(|it| *it as u8 == work)
    }

    pub fn entry(&self) -> Option<AppliedEntry> {
        self.lock_entry().clone()
    }

    /// The index of the last entry that was published and has ended.
    pub(crate) fn applied(&self) -> LogIndex {
        LogIndex(self.applied.load(Relaxed))
    }

    /// Completes once work has begun since the previous call, so that the watchdog of an idle node
    /// needs no timer. For one caller only.
    pub async fn wait_for_work(&self) {
        while !self.has_begun.swap(false, Relaxed) {
            self.begun.notified().await;
        }
    }

    fn lock_entry(&self) -> MutexGuard<'_, Option<AppliedEntry>> {
        self.entry.lock().expect("the mutex is not poisoned")
    }

    #[inline(never)]
    fn end_entry(&self, outer: Option<AppliedEntry>) {
        if let Some(ended) = std::mem::replace(&mut *self.lock_entry(), outer) {
            self.applied.store(ended.position.index.0, Relaxed);
        }
    }
}

impl Drop for Executing<'_> {
    #[inline]
    fn drop(&mut self) {
        self.activity.work.store(self.outer_work, Relaxed);
        if let Some(outer) = self.outer_entry.take() {
            self.activity.end_entry(outer);
        }
    }
}
