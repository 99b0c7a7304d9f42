//! Progress of loading the snapshot and the log at startup.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

/// Counts loaded bytes across threads. Clones share the counters.
#[derive(Clone, Debug, Default)]
pub struct LoadProgress(Arc<Counts>);

#[derive(Debug, Default)]
struct Counts {
    total: AtomicU64,
    read: AtomicU64,
    is_canceled: AtomicBool,
}

impl LoadProgress {
    /// Sets the number of bytes to load and resets the count of bytes read.
    pub fn reset(&self, bytes: u64) {
        self.0.total.store(bytes, Ordering::Relaxed);
        self.0.read.store(0, Ordering::Relaxed);
    }

    /// Size of the snapshot plus the log after it.
    pub fn total_bytes(&self) -> u64 {
        self.0.total.load(Ordering::Relaxed)
    }

    /// How many bytes of the snapshot have been read.
    pub fn read_bytes(&self) -> u64 {
        self.0.read.load(Ordering::Relaxed)
    }

    /// Asks the loading thread to stop.
    pub fn cancel(&self) {
        self.0.is_canceled.store(true, Ordering::Relaxed);
    }

    /// Adds to the count of bytes read. Returns false if loading was canceled.
    pub fn advance(&self, bytes: usize) -> bool {
        self.0.read.fetch_add(bytes as u64, Ordering::Relaxed);
        !self.0.is_canceled.load(Ordering::Relaxed)
    }
}
