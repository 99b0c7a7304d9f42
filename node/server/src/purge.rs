//! Returns freed memory to the operating system before it endangers the process limit.
//!
//! jemalloc keeps freed pages resident for about ten seconds, and cannot reuse scattered ones for
//! larger blocks. Admission counts these *dirty* pages as free, but the kernel does not, so deleting
//! and rewriting a large part of the data could get the process killed, also during log replay.
//!
//! Dirty pages are therefore purged when they exceed a quarter of the free memory. Only freeing
//! creates them, so the check runs when a node thread has freed a given amount, and whenever the
//! free memory is measured.

use std::cell::Cell;
use std::sync::Mutex;

use tikv_jemalloc_ctl::{Access as _, AsName as _, arenas, thread};

use crate::process::PAGE_BYTES;

/// Purging more than this would stall a node for tens of milliseconds, so another thread does it.
const INLINE_BYTES_MAX: u64 = 256 << 20;

/// Held during a purge, which changes a setting temporarily.
static PURGING: Mutex<()> = Mutex::new(());

thread_local! {
    /// The total bytes that this thread has freed.
    static FREED_BYTES: Option<thread::ThreadLocal<u64>> = thread::deallocatedp::read().ok();
    /// The value of `FREED_BYTES` at which the next check is due.
    static CHECK_AT: Cell<u64> = const { Cell::new(0) };
}

pub fn freed_bytes() -> u64 {
    FREED_BYTES.with(|counter| counter.map_or(0, thread::ThreadLocal::get))
}

/// Whether this thread has freed enough since its last [`check`] to need another.
pub fn is_check_due() -> bool {
    freed_bytes() >= CHECK_AT.get()
}

/// Purges if there are too many dirty pages for a process that may use `capacity_bytes` and uses
/// `active_bytes`. The caller must have refreshed jemalloc's statistics.
pub fn check(capacity_bytes: u64, active_bytes: u64) {
    // Arena 4096 is the sum of all arenas.
    let pages: Result<usize, _> = b"stats.arenas.4096.pdirty\0".name().read();
    let dirty_bytes = pages.map_or(0, |pages| pages as u64 * *PAGE_BYTES);
    let allowed_bytes = (capacity_bytes.saturating_sub(active_bytes) / 4).max(capacity_bytes / 32);
    CHECK_AT.set(freed_bytes().saturating_add(allowed_bytes / 2));
    if dirty_bytes <= allowed_bytes || PURGING.try_lock().is_err() {
        return;
    }
    #[expect(clippy::disallowed_methods, reason = "the simulation has no allocator to purge")]
    let spawn = || std::thread::Builder::new().name("purge".into()).spawn(purge);
    if dirty_bytes <= INLINE_BYTES_MAX || spawn().is_err() {
        purge();
    }
}

/// Returns all dirty pages to the operating system.
pub fn purge() {
    let _guard = PURGING.lock();
    for arena in 0..arenas::narenas::read().unwrap_or(0) {
        // A decay time of zero releases dirty pages immediately. The call fails for an unused
        // arena, which has no pages to release.
        let name = format!("arena.{arena}.dirty_decay_ms\0");
        let decay = name.as_bytes().name();
        let previous: Result<isize, _> = decay.read();
        if let Ok(previous) = previous
            && decay.write(0_isize).is_ok()
        {
            let _ = decay.write(previous);
        }
    }
}
