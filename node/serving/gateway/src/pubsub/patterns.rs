//! Matches a channel against subscribed patterns in bounded time.
//!
//! A glob pattern can take quadratic time, and every replica matches the keyspace notifications of a
//! write. Without a bound, one write could therefore stall a quorum.

use quoris_resp::glob::{Case, matches_within};

/// The steps that every pattern may take.
const BASE_STEPS: u64 = 1 << 16;
/// A pattern may take this many more for each byte of the channel …
const EXTRA_STEPS_PER_BYTE: u64 = 64;
/// … and all patterns together this many more. Each leaves half of the rest to the others.
const EXTRA_STEPS_MAX: u64 = 1 << 26;

/// Matches the channel of one message.
pub(super) struct ChannelMatcher<'a> {
    channel: &'a [u8],
    extra_steps: u64,
}

impl<'a> ChannelMatcher<'a> {
    pub(super) fn new(channel: &'a [u8]) -> Self {
        ChannelMatcher { channel, extra_steps: EXTRA_STEPS_MAX }
    }

    /// Returns `None` if the pattern is too slow. Its subscribers must then be disconnected, because
    /// they may miss the message.
    pub(super) fn matches(&mut self, pattern: &[u8]) -> Option<bool> {
        let extra = (self.extra_steps / 2).min(self.channel.len() as u64 * EXTRA_STEPS_PER_BYTE);
        let mut steps = BASE_STEPS + extra;
        let result = matches_within(pattern, self.channel, Case::Sensitive, &mut steps);
        self.extra_steps -= extra.saturating_sub(steps);
        result
    }
}
