//! A summary of bounded size of the messages that a peer was not sent, from which the peer finds the
//! subscribers that may have missed one.
//!
//! Channels are hashed into *buckets*, and only the time of each bucket's latest message is kept.
//! Times travel as ages, so the clocks need not agree. Every approximation makes a message appear
//! later than it was, or on more channels. That can close a subscriber needlessly, but hides no gap.

use std::collections::BTreeMap;
use std::time::Duration;

use quoris_engine::Slot;
use quoris_proto::pubsub as wire;
use tokio::time::Instant;

use crate::session::Kind;

/// The bucket of patterns, which contains every message. Those of channels precede it.
const ANY_CHANNEL: u32 = 255;
/// Added to the bucket of a logged message, which standalone clients get from the log instead.
const LOGGED: u32 = ANY_CHANNEL + 1;
const BUCKETS: u32 = 2 * LOGGED;

/// The buckets of the plain and of the logged messages that a subscription can match.
pub(super) fn buckets_of_name(kind: Kind, name: &[u8]) -> [u32; 2] {
    let bucket = match kind {
        Kind::Pattern => ANY_CHANNEL,
        Kind::Channel | Kind::Shard => u32::from(Slot::of_key(name).number()) % ANY_CHANNEL,
    };
    [bucket, bucket + LOGGED]
}

/// The buckets that contain a message.
pub(super) fn buckets_of_message(channel: &[u8], is_logged: bool) -> [u32; 2] {
    [Kind::Channel, Kind::Pattern].map(|it| buckets_of_name(it, channel)[usize::from(is_logged)])
}

/// The time since `at`, less a margin for the rate of the peer's clock.
pub(super) fn age_ms(at: Instant, now: Instant) -> u32 {
    u32::try_from((now - at).as_millis() * 99 / 100).unwrap_or(u32::MAX)
}

/// Whether a message that a peer reports with `age_ms` may have been published after `at`.
pub(super) fn may_follow(age_ms: u32, at: Instant, now: Instant) -> bool {
    now - at >= Duration::from_millis(age_ms.into())
}

#[derive(Default)]
pub(super) struct Gaps {
    latest: BTreeMap<u32, Instant>,
    /// One bit per bucket that has had a message since the last [`Gaps::stamp`].
    unstamped: [u64; BUCKETS as usize / 64],
}

impl Gaps {
    /// Every channel has had a message.
    pub(super) fn everywhere() -> Self {
        Gaps { unstamped: [u64::MAX; _], ..Gaps::default() }
    }

    /// Records a message without reading the clock.
    pub(super) fn record(&mut self, buckets: [u32; 2]) {
        for bucket in buckets {
            self.unstamped[bucket as usize / 64] |= 1 << (bucket % 64);
        }
    }

    /// Assigns a time to the messages that were recorded since the last call.
    pub(super) fn stamp(&mut self, at: Instant) {
        for (index, bits) in (0..).zip(&mut self.unstamped) {
            while *bits != 0 {
                self.latest.insert(index * 64 + bits.trailing_zeros(), at);
                *bits &= *bits - 1;
            }
        }
    }

    pub(super) fn report(&self, bucket: u32, now: Instant) -> Option<wire::Gap> {
        let is_unstamped = self.unstamped[bucket as usize / 64] & (1 << (bucket % 64)) != 0;
        let at = if is_unstamped { now } else { *self.latest.get(&bucket)? };
        Some(wire::Gap { bucket, age_ms: age_ms(at, now) })
    }

    pub(super) fn report_all(&self, now: Instant) -> Vec<wire::Gap> {
        (0..BUCKETS).filter_map(|bucket| self.report(bucket, now)).collect()
    }
}
