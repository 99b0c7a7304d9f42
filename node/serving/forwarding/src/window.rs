//! The number of bytes that a sender may have in flight.
//!
//! A small window limits the rate on a long path, and a large one delays small messages on a slow
//! path. As in TCP Vegas (Brakmo and Peterson, 1995), the round-trip time tells which is the case:
//! while messages wait for the window, it doubles unless that time has risen above its minimum.

use std::time::Duration;

use tokio::time::Instant;

/// With chunks of 64 KiB, this takes 80 ms at 10 MB/s, and allows 780 MB/s at a round-trip time of
/// 1 ms.
pub(crate) const CHUNKS_MIN: usize = 12;

/// With chunks of 64 KiB, this leaves room for small messages in the HTTP/2 window of the stream.
pub(crate) const CHUNKS_MAX: usize = 60;

/// On a shorter path the smallest window suffices, and the measurement is mostly noise.
pub(crate) const ROUND_TRIP_MIN: Duration = Duration::from_millis(4);

pub(crate) struct Window {
    chunk_bytes: usize,
    chunks: usize,
    /// The paced bytes that were sent, and those for which the peer has returned credit.
    sent_bytes: usize,
    credited_bytes: usize,
    /// The value of `sent_bytes` when a waiting chunk was released, and that time.
    probe: Option<(usize, Instant)>,
    round_trip_min: Duration,
}

impl Window {
    pub(crate) fn new(chunk_bytes: usize) -> Self {
        Window {
            chunk_bytes,
            chunks: CHUNKS_MIN,
            sent_bytes: 0,
            credited_bytes: 0,
            probe: None,
            round_trip_min: Duration::MAX,
        }
    }

    pub(crate) fn in_flight_bytes(&self) -> usize {
        self.sent_bytes - self.credited_bytes
    }

    /// Whether another chunk may be sent.
    pub(crate) fn is_open(&self) -> bool {
        self.in_flight_bytes() / self.chunks < self.chunk_bytes
    }

    /// The size of a message that makes full use of a round trip: a little more than the window while
    /// that can grow, and a little less afterwards.
    pub(crate) fn message_bytes(&self) -> usize {
        (self.chunks * 4 / 3).min(CHUNKS_MAX - 4).saturating_mul(self.chunk_bytes)
    }

    pub(crate) fn on_sent(&mut self, bytes: usize) {
        self.sent_bytes += bytes;
    }

    /// `has_backlog` tells whether a chunk is ready to be sent.
    pub(crate) fn on_credit(&mut self, bytes: usize, has_backlog: bool, now: Instant) {
        let was_limiting = has_backlog && !self.is_open();
        self.credited_bytes += bytes.min(self.in_flight_bytes());
        if let Some((_, sent_at)) = self.probe.take_if(|(offset, _)| self.credited_bytes > *offset)
        {
            self.resize(now - sent_at);
        }
        if was_limiting && self.is_open() {
            self.probe.get_or_insert((self.sent_bytes, now));
        }
    }

    fn resize(&mut self, round_trip: Duration) {
        self.round_trip_min = self.round_trip_min.min(round_trip);
        let queueing = round_trip.saturating_sub(self.round_trip_min);
        if self.round_trip_min < ROUND_TRIP_MIN || queueing > self.round_trip_min / 2 {
            self.chunks = (self.chunks / 2).max(CHUNKS_MIN);
        } else if queueing < self.round_trip_min / 4 {
            self.chunks = (self.chunks * 2).min(CHUNKS_MAX);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the largest window in chunks while a sender keeps a path busy.
    fn largest_window(delay: Duration, time_per_chunk: Duration) -> usize {
        let (mut window, mut now) = (Window::new(1), Instant::now());
        let (mut credits, mut idle_at, mut largest) = (std::collections::VecDeque::new(), now, 0);
        for _ in 0..2000 {
            while window.is_open() {
                window.on_sent(1);
                idle_at = idle_at.max(now) + time_per_chunk;
                credits.push_back(idle_at + delay);
            }
            now = credits.pop_front().unwrap();
            window.on_credit(1, true, now);
            largest = largest.max(window.chunks);
        }
        largest
    }

    #[test]
    fn window_grows_on_a_long_path_but_not_on_a_slow_or_a_short_one() {
        let micros = Duration::from_micros;
        assert_eq!(largest_window(micros(80_000), micros(50)), CHUNKS_MAX);
        assert_eq!(largest_window(micros(200), micros(50)), CHUNKS_MIN);
        assert!(largest_window(micros(200), micros(6000)) <= 4 * CHUNKS_MIN);
    }
}
