//! Detects whether reads meet an expiry that is not committed.
//!
//! A script or a scan does not name the keys that it reads. It runs with a probe, and its reply
//! needs a commit only if it has met a key that is due.

use core::cell::Cell;

use super::layout::Entry;

/// Watches for expiration times in a range, in milliseconds since the Unix epoch.
#[derive(Debug, Default)]
pub(crate) struct ExpiryProbe {
    after_ms: Cell<u64>,
    /// 0 while the probe is off.
    until_ms: Cell<u64>,
    is_hit: Cell<bool>,
}

impl ExpiryProbe {
    pub(crate) fn begin(&self, after_ms: u64, until_ms: u64) {
        self.after_ms.set(after_ms);
        self.until_ms.set(if until_ms > after_ms { until_ms } else { 0 });
        self.is_hit.set(false);
    }

    /// Returns whether the probe was hit.
    pub(crate) fn end(&self) -> bool {
        self.until_ms.set(0);
        self.is_hit.take()
    }

    /// The end of the range, unless the probe is off.
    pub(crate) fn until_ms(&self) -> Option<u64> {
        Some(self.until_ms.get()).filter(|ms| *ms > 0)
    }

    pub(crate) fn is_hit(&self) -> bool {
        self.is_hit.get()
    }

    pub(crate) fn hit(&self) {
        self.is_hit.set(true);
    }

    pub(crate) fn observe(&self, entry: &Entry) {
        if self.until_ms().is_some_and(|ms| entry.may_expire_between(self.after_ms.get(), ms)) {
            self.hit();
        }
    }
}

impl Entry {
    /// Whether the key or one of its elements may expire after `after_ms` and by `until_ms`.
    pub(crate) fn may_expire_between(&self, after_ms: u64, until_ms: u64) -> bool {
        match self.expire_at_ms() {
            Some(at_ms) if at_ms <= until_ms => at_ms > after_ms,
            _ => self.earliest_element_expiry_ms().is_some_and(|at_ms| at_ms <= until_ms),
        }
    }
}
