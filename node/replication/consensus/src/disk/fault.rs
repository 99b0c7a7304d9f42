//! Handling of fatal storage errors.
//!
//! A node that cannot write must neither acknowledge entries nor lead, because its claims about its
//! log may be false. This module revokes the lease and records the cause. The group then stops,
//! whether or not the error is returned to openraft.

use std::fmt;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use tokio::sync::watch;

use crate::leadership::lease::Lease;

/// Part of the fault after a panic. openraft passes errors on as text, so the simulation searches
/// for this constant.
pub const APPLY_PANICKED: &str = "the state machine has panicked";
/// The start of the fault after a vote could not be stored.
pub const WRITE_VOTE: &str = "write the vote";

/// Records the first fatal error of a group. Can be raised from any thread.
#[derive(Clone, Debug)]
pub(crate) struct GroupFault {
    lease: Lease,
    first_error: Arc<watch::Sender<Option<String>>>,
    /// Whether any of the errors was caused by a full disk.
    is_out_of_space: Arc<AtomicBool>,
    /// Whether the first error was raised with [`GroupFault::raise_resync`].
    needs_resync: Arc<AtomicBool>,
}

impl GroupFault {
    pub(crate) fn new(lease: Lease) -> Self {
        Self {
            lease,
            first_error: Arc::new(watch::channel(None).0),
            is_out_of_space: Arc::default(),
            needs_resync: Arc::default(),
        }
    }

    pub(crate) fn watch(&self) -> watch::Receiver<Option<String>> {
        self.first_error.subscribe()
    }

    pub(crate) fn is_out_of_space(&self) -> bool {
        self.is_out_of_space.load(Ordering::Relaxed)
    }

    pub(crate) fn needs_resync(&self) -> bool {
        self.needs_resync.load(Ordering::Relaxed)
    }

    /// Like [`GroupFault::raise`], for a group in memory whose state is unusable. A restart repairs
    /// that, because the node then receives the leader's state.
    pub(crate) fn raise_resync(&self, reason: impl fmt::Display) -> io::Error {
        self.lease.poison();
        self.first_error.send_if_modified(|first| {
            let is_first = first.is_none();
            if is_first {
                tracing::warn!(%reason, "discarding this replica's data for a full resync");
                self.needs_resync.store(true, Ordering::Relaxed);
                *first = Some(reason.to_string());
            }
            is_first
        });
        io::Error::other(reason.to_string())
    }

    /// Ends the leader lease permanently, records the error if it is the first, and returns it as
    /// the I/O error that openraft expects.
    pub(crate) fn raise(
        &self,
        operation: &str,
        error: impl fmt::Display + Into<io::Error>,
    ) -> io::Error {
        self.lease.poison();
        let message = format!("{operation}: {error}");
        let error = error.into();
        self.is_out_of_space
            .fetch_or(quoris_storage::disk::is_out_of_space(&error), Ordering::Relaxed);
        self.first_error.send_if_modified(|first| {
            let is_first = first.is_none();
            if is_first {
                tracing::error!(error = %message, "fatal error; this node stops acknowledging entries");
                *first = Some(message);
            }
            is_first
        });
        error
    }
}
