//! Adaptive group commit: decides how long the open batch waits for more clients.
//!
//! A batch has a high fixed cost: an append on every node, a round trip to every follower, and
//! wakeups in three processes. Closed-loop clients, which write again as soon as they get a reply,
//! synchronize with the batches. Without a delay they split into two groups: the requests of one
//! group arrive while the batch of the other is in flight and are proposed as soon as possible.
//! This repeats indefinitely and costs twice as much as a single batch with all clients. Therefore,
//! as with the commit delay of other databases, a batch
//!
//! - is not proposed while another one is in flight, and
//! - then lingers for as many sessions as have just received replies, as long as they keep
//!   arriving.
//!
//! A small number of clients never waits. If clients do not return promptly after their replies,
//! lingering backs off exponentially.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::Instant;

/// With fewer sessions than this, batches are small anyway and do not linger.
const CROWD: usize = 8;

/// How long the batch lingers after the latest session joined. In a closed loop the next request is
/// microseconds away, but its sender may be waiting for a CPU core.
const PATIENCE: Duration = Duration::from_micros(100);

const PATIENCE_IN_ALL: Duration = Duration::from_micros(400);

/// Limit on consecutive socket polls without a new session. This bound does not need the clock,
/// which stands still in the simulation while any task is runnable.
const LOOKS: u32 = 1000;

/// A batch of this size amortizes its fixed cost and is proposed without lingering.
const WORTH: usize = 64 << 10;

/// Limit on the number of batches that skip lingering after it has failed.
const DOUBTS: u32 = 64;

/// What to do with the open batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Verdict {
    Close,
    /// Keep it open until the batch in flight has been applied.
    Keep,
    /// Keep it open and poll the sockets once more.
    Look,
}

/// The inputs of a [`Decision`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct Situation {
    /// Number of sessions in the open batch.
    pub(crate) joined: usize,
    /// Payload size of the open batch.
    pub(crate) bytes: usize,
    /// Number of sessions in batches in flight; `None` if no batch is in flight.
    pub(crate) under_way: Option<usize>,
}

#[derive(Default)]
pub(crate) struct Gathering {
    /// Number of sessions that the open batch is expected to reach.
    expected: Cell<usize>,
    /// Number of sessions that had joined at the previous poll.
    seen: Cell<usize>,
    /// When lingering started, and when the latest session joined.
    since: Cell<Option<(Instant, Instant)>>,
    looks: Cell<u32>,
    /// Number of upcoming batches that skip lingering.
    doubts: Cell<u32>,
    /// The backoff to use the next time that lingering fails.
    next_doubts: Cell<u32>,
}

impl Gathering {
    /// Records that a batch was applied, so its `sessions` may write again. `joined` sessions are
    /// already in the open batch.
    pub(crate) fn answered(&self, sessions: usize, joined: usize) {
        self.expected.set(self.expected.get().max(joined) + sessions);
    }

    /// Records that the open batch was proposed with `joined` sessions.
    pub(crate) fn closed(&self, joined: usize) {
        let missing = self.expected.take().saturating_sub(joined);
        let doubts = self.doubts.get();
        if doubts > 0 {
            self.doubts.set(doubts - 1);
        } else if self.since.get().is_some() {
            // A few clients may have left, but if most did not return, the load is not a closed
            // loop.
            let next = if missing > joined { self.next_doubts.get().max(1) } else { 0 };
            self.doubts.set(next);
            self.next_doubts.set((next * 2).min(DOUBTS));
        }
        self.since.set(None);
        self.seen.set(0);
        self.looks.set(0);
    }

    /// Decides whether to propose the open batch now.
    pub(crate) fn verdict(&self, situation: &Situation, now: impl Fn() -> Instant) -> Verdict {
        let Situation { joined, bytes, under_way } = *situation;
        if joined == 0 || bytes >= WORTH || self.doubts.get() > 0 {
            return Verdict::Close;
        }
        if let Some(under_way) = under_way {
            return if joined + under_way < CROWD { Verdict::Close } else { Verdict::Keep };
        }
        let expected = self.expected.get();
        if expected < CROWD || joined >= expected {
            return Verdict::Close;
        }
        let now = now();
        let (began, mut last) = self.since.get().unwrap_or((now, now));
        if joined != self.seen.replace(joined) {
            last = now;
            self.looks.set(0);
        }
        self.since.set(Some((began, last)));
        self.looks.set(self.looks.get() + 1);
        let is_over = now - last > PATIENCE || now - began > PATIENCE_IN_ALL;
        if is_over || self.looks.get() > LOOKS { Verdict::Close } else { Verdict::Look }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A [`GroupCommit`] with a manual clock.
    struct World {
        gathering: Gathering,
        now: Cell<Instant>,
    }

    impl World {
        fn new() -> World {
            World { gathering: Gathering::default(), now: Cell::new(Instant::now()) }
        }

        fn pass(&self, duration: Duration) {
            self.now.set(self.now.get() + duration);
        }

        fn with(&self, joined: usize) -> Verdict {
            let situation = Situation { joined, bytes: joined, under_way: None };
            self.gathering.verdict(&situation, || self.now.get())
        }

        fn beside(&self, joined: usize, under_way: usize) -> Verdict {
            let situation = Situation { joined, bytes: joined, under_way: Some(under_way) };
            self.gathering.verdict(&situation, || self.now.get())
        }

        /// Replies to `sessions` clients, of which `back` return before lingering times out.
        fn round(&self, sessions: usize, back: usize) {
            self.gathering.answered(sessions, 0);
            self.with(back);
            self.pass(PATIENCE * 2);
            assert_eq!(self.with(back), Verdict::Close);
            self.gathering.closed(back);
        }
    }

    #[test]
    fn two_halves_become_one_batch() {
        let world = World::new();
        assert_eq!(world.beside(25, 25), Verdict::Keep);
        world.gathering.answered(25, 25);
        assert_eq!(world.with(25), Verdict::Look);
        for joined in 26..50 {
            world.pass(PATIENCE / 10);
            assert_eq!(world.with(joined), Verdict::Look);
        }
        assert_eq!(world.with(50), Verdict::Close);
    }

    #[test]
    fn a_few_wait_for_nothing() {
        let world = World::new();
        assert_eq!(world.with(1), Verdict::Close);
        assert_eq!(world.beside(3, 4), Verdict::Close);
        world.gathering.answered(4, 3);
        assert_eq!(world.with(3), Verdict::Close);
    }

    #[test]
    fn waiting_ends_when_nobody_comes_any_more() {
        let world = World::new();
        world.gathering.answered(50, 0);
        assert_eq!(world.with(40), Verdict::Look);
        world.pass(PATIENCE);
        assert_eq!(world.with(40), Verdict::Look);
        world.pass(Duration::from_micros(1));
        assert_eq!(world.with(40), Verdict::Close);
    }

    #[test]
    fn waiting_ends_although_some_still_come() {
        let world = World::new();
        world.gathering.answered(500, 0);
        let looks = (1..100).take_while(|joined| {
            world.pass(PATIENCE / 2);
            world.with(*joined) == Verdict::Look
        });
        assert_eq!(looks.count(), 9);
    }

    #[test]
    fn waiting_ends_while_the_clock_stands_still() {
        let world = World::new();
        world.gathering.answered(50, 0);
        let looks = (0..=LOOKS).take_while(|_| world.with(40) == Verdict::Look).count();
        assert_eq!(looks, LOOKS as usize);
    }

    #[test]
    fn who_does_not_come_back_is_soon_not_expected() {
        let world = World::new();
        for doubts in [1, 2, 4, 8, 16, 32, 64, 64] {
            world.round(50, 10);
            for _ in 0..doubts {
                world.gathering.answered(50, 0);
                assert_eq!(world.with(10), Verdict::Close);
                assert_eq!(world.beside(10, 40), Verdict::Close);
                world.gathering.closed(10);
            }
        }
        // One successful round resets the backoff.
        world.round(50, 45);
        world.gathering.answered(45, 0);
        assert_eq!(world.with(1), Verdict::Look);
    }

    #[test]
    fn a_large_batch_waits_for_nobody() {
        let world = World::new();
        let situation = Situation { joined: 20, bytes: WORTH, under_way: Some(20) };
        let verdict = world.gathering.verdict(&situation, || world.now.get());
        assert_eq!(verdict, Verdict::Close);
    }
}
