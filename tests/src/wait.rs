//! Polls for a condition.

use std::time::{Duration, Instant};

/// Generous enough that only a real failure reaches it.
const LIMIT: Duration = Duration::from_mins(2);
const INTERVAL: Duration = Duration::from_millis(10);

/// Calls `poll` until it returns `Some`.
///
/// # Panics
/// Panics on timeout, with `what` in the message.
pub fn until<T>(what: &str, look: impl FnMut() -> Option<T>) -> T {
    found(look).unwrap_or_else(|| panic!("timed out waiting until {what}"))
}

/// Like [`until`], but returns `None` on timeout.
pub fn found<T>(mut look: impl FnMut() -> Option<T>) -> Option<T> {
    let deadline = Instant::now() + LIMIT;
    loop {
        let found = look();
        if found.is_some() || Instant::now() > deadline {
            return found;
        }
        std::thread::sleep(INTERVAL);
    }
}
