//! Polls for a condition.

use std::process::{Child, ExitStatus};
use std::time::{Duration, Instant};

/// Generous enough that only a real failure reaches it.
const TIMEOUT: Duration = Duration::from_mins(2);
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// Calls `poll` until it returns `Some`.
///
/// # Panics
/// Panics on timeout, with `condition` in the message.
pub fn until<T>(condition: &str, poll: impl FnMut() -> Option<T>) -> T {
    try_until(poll).unwrap_or_else(|| panic!("timed out waiting until {condition}"))
}

/// Like [`until`], but returns `None` on timeout.
pub fn try_until<T>(mut poll: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + TIMEOUT;
    loop {
        let found = poll();
        if found.is_some() || Instant::now() > deadline {
            return found;
        }
        std::thread::sleep(POLL_INTERVAL);
    }
}

/// Waits for `process` to exit. Returns `None` on timeout.
pub fn for_exit(process: &mut Child) -> Option<ExitStatus> {
    try_until(|| process.try_wait().expect("failed to poll the process"))
}
