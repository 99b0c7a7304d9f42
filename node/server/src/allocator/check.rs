//! Reports large allocations that were not admitted, in builds with debug assertions.
//!
//! The free memory of a node is its only pool: whatever copies a client's bytes first checks that they
//! fit. If `QUORIS_CHECK_ALLOCATIONS` is set to the memory limit of the process in bytes, the
//! allocator prints a backtrace for each large allocation that would exceed it. Unlike a real limit,
//! this names the culprit, counts pages that have yet to be touched, and lets the test go on.

use std::backtrace::Backtrace;
use std::io::Write as _;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering::Relaxed};

use tikv_jemalloc_ctl::{epoch, stats};

const LARGE_BYTES: usize = 2 << 20;

/// 0 if the check is off.
static LIMIT_BYTES: AtomicUsize = AtomicUsize::new(0);
/// A report allocates too.
static IS_REPORTING: AtomicBool = AtomicBool::new(false);

pub fn enable_if_requested() {
    let limit = std::env::var("QUORIS_CHECK_ALLOCATIONS").ok().and_then(|it| it.parse().ok());
    LIMIT_BYTES.store(limit.unwrap_or(0), Relaxed);
}

/// Called before the process allocates `bytes` more.
#[inline(always)]
#[expect(clippy::inline_always, reason = "the development build does not optimize this crate")]
pub(super) fn on_allocation(bytes: usize) {
    if cfg!(debug_assertions) && bytes >= LARGE_BYTES {
        check(bytes);
    }
}

fn check(bytes: usize) {
    let limit @ 1.. = LIMIT_BYTES.load(Relaxed) else { return };
    let allocated = epoch::advance().and_then(|_| stats::allocated::read()).unwrap_or(0);
    if allocated + bytes > limit && !IS_REPORTING.swap(true, Relaxed) {
        let report = format!(
            "allocation of {bytes} bytes was not admitted: {allocated} of {limit} are in use\n{}\n",
            Backtrace::force_capture()
        );
        let _ = std::io::stderr().write_all(report.as_bytes());
        IS_REPORTING.store(false, Relaxed);
    }
}
