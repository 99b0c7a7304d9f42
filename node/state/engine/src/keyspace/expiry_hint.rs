//! An approximate expiration time, stored in the 16 spare bits of an entry's pointer.
//!
//! ```text
//! all bits 0   the entry never expires
//! bit 15       1
//! bit 14       far: a tick is 65.5 s instead of 128 ms
//! bits 0-13    the expiration time in ticks, modulo 2^14
//! ```
//!
//! Active expiration scans the contiguous pointers of a table and reads an entry only if its hint
//! is due. It can skip dozens of entries in the time of one cache miss, at no extra memory cost.
//!
//! A hint wraps around every 35 minutes (12 days if far), like a slot in a timer wheel. It can
//! therefore be due too early; the scan then recomputes it, at the coarse resolution if the
//! expiration is distant. No wraparound may go unnoticed either. [`ExpiryWindow`] handles this by
//! covering the whole time since all hints were last checked.

const TICK_BITS: u32 = 14;
const TICK_MASK: u64 = (1 << TICK_BITS) - 1;
const EXPIRES_FLAG: u16 = 1 << 15;
const FAR_FLAG: u16 = 1 << 14;
/// Base-2 logarithm of the tick length in milliseconds.
const NEAR_TICK_SHIFT: u32 = 7;
const FAR_TICK_SHIFT: u32 = 16;

/// An approximate expiration time that lets scans skip an entry without reading it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ExpiryHint(pub(super) u16);

impl ExpiryHint {
    /// Returns the fine-grained hint for an expiration time.
    #[inline]
    pub(super) fn at(expiry_ms: Option<u64>) -> ExpiryHint {
        match expiry_ms {
            None => ExpiryHint(0),
            Some(at_ms) => ExpiryHint(EXPIRES_FLAG | (at_ms >> NEAR_TICK_SHIFT & TICK_MASK) as u16),
        }
    }

    /// Like [`ExpiryHint::at`], but uses the coarse resolution if the fine one would wrap around
    /// first.
    pub(super) fn relative_to(now_ms: u64, expiry_ms: Option<u64>) -> ExpiryHint {
        match expiry_ms {
            Some(at_ms) if at_ms.saturating_sub(now_ms) >> NEAR_TICK_SHIFT >= TICK_MASK => {
                ExpiryHint(EXPIRES_FLAG | FAR_FLAG | (at_ms >> FAR_TICK_SHIFT & TICK_MASK) as u16)
            }
            _ => Self::at(expiry_ms),
        }
    }
}

/// The time interval in which a scan treats hints as due.
#[derive(Clone, Copy, Debug)]
pub(super) struct ExpiryWindow {
    near: TickWindow,
    far: TickWindow,
}

/// An [`ExpiryWindow`] in ticks of one resolution.
#[derive(Clone, Copy, Debug)]
struct TickWindow {
    /// The current time, in ticks since the Unix epoch.
    now_tick: u64,
    /// Length of the window, which ends at `now_tick`.
    len_ticks: u64,
}

impl ExpiryWindow {
    /// Covers `since_ms..=now_ms`. No remaining entry may expire before `since_ms`.
    pub(super) fn between(since_ms: u64, now_ms: u64) -> ExpiryWindow {
        let tick_window = |shift: u32| {
            let now_tick = now_ms >> shift;
            TickWindow { now_tick, len_ticks: now_tick.saturating_sub(since_ms >> shift) }
        };
        ExpiryWindow { near: tick_window(NEAR_TICK_SHIFT), far: tick_window(FAR_TICK_SHIFT) }
    }

    /// Returns `None` if the hint is due within the window, otherwise the next time it will be due.
    #[inline]
    pub(super) fn next_due_ms(&self, hint: ExpiryHint) -> Option<u64> {
        if hint.0 & EXPIRES_FLAG == 0 {
            return Some(u64::MAX);
        }
        let (window, shift) = if hint.0 & FAR_FLAG == 0 {
            (self.near, NEAR_TICK_SHIFT)
        } else {
            (self.far, FAR_TICK_SHIFT)
        };
        let ticks_ago = window.now_tick.wrapping_sub(hint.0.into()) & TICK_MASK;
        let is_not_due = ticks_ago > window.len_ticks;
        is_not_due.then(|| (window.now_tick + TICK_MASK + 1 - ticks_ago) << shift)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    #[test]
    fn hint_is_due_at_expiry_and_rarely_earlier() {
        let mut rng = Rng::new(1);
        for round in 0..300 {
            let span_ms = 1 << (8 + round % 30);
            let start_ms = 1_700_000_000_000 + rng.below(1 << 40) as u64;
            let expiry_ms = start_ms + rng.below(span_ms) as u64;
            let (mut hint, mut false_positives) = (ExpiryHint::at(Some(expiry_ms)), 0);
            // Scan at random intervals and track the lower bound, as active expiration does.
            let (mut since_ms, mut now_ms) = (start_ms, start_ms);
            loop {
                now_ms += 1 + rng.below(span_ms / 64) as u64;
                let bound_ms = match ExpiryWindow::between(since_ms, now_ms).next_due_ms(hint) {
                    Some(next_ms) => {
                        assert!(now_ms < next_ms && next_ms <= expiry_ms);
                        next_ms
                    }
                    None if now_ms >= expiry_ms => break,
                    None => {
                        hint = ExpiryHint::relative_to(now_ms, Some(expiry_ms));
                        false_positives +=
                            u64::from(expiry_ms - now_ms > 1 << (FAR_TICK_SHIFT + 1));
                        expiry_ms
                    }
                };
                let other_entries_ms = now_ms + rng.below(span_ms / 32) as u64;
                since_ms = other_entries_ms.min(bound_ms);
            }
            let wraparounds = span_ms as u64 >> (FAR_TICK_SHIFT + TICK_BITS);
            assert!(false_positives <= 1 + wraparounds, "{false_positives} times in {span_ms} ms");
        }
    }

    #[test]
    fn hint_without_expiry_is_never_due() {
        assert_eq!(
            ExpiryWindow::between(0, u64::MAX).next_due_ms(ExpiryHint::at(None)),
            Some(u64::MAX)
        );
    }
}
