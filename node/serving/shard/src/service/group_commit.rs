//! Adaptive group commit: decides how long the open batch waits for more clients.
//!
//! A batch holds the client writes that become one log entry. It is open until it is proposed, and
//! in flight from then until it is applied.
//!
//! A batch has a high fixed cost: an append on every node, a round trip to every follower, and
//! wakeups in three processes. Closed-loop clients, which write again as soon as they get a reply,
//! synchronize with the batches. Without a delay they split into two groups: the requests of one
//! group arrive while the batch of the other is in flight and are proposed as soon as possible.
//! This repeats indefinitely and costs twice as much as a single batch with all clients. Therefore,
//! as with the commit delay of other databases, a batch
//!
//! - is not proposed while the pipeline is full, which takes one batch in flight unless the network
//!   is slow ([`quoris_consensus::GroupHandle::pipeline_depth`]), and
//! - then lingers for as many clients as have just received replies, as long as they keep
//!   arriving.
//!
//! A small number of clients never waits. If clients do not return promptly after their replies,
//! lingering backs off exponentially.

use std::cell::Cell;
use std::time::Duration;

use tokio::time::Instant;

/// With fewer clients than this, batches are small anyway and do not linger.
const LINGER_CLIENTS_MIN: usize = 8;

/// How long the batch lingers after the latest client joined. In a closed loop the next request is
/// microseconds away, but its sender may be waiting for a CPU core.
const LINGER_IDLE_TIMEOUT: Duration = Duration::from_micros(100);

const LINGER_TOTAL_TIMEOUT: Duration = Duration::from_micros(400);

/// Limit on consecutive socket polls without a new client. This bound does not need the clock,
/// which stands still in the simulation while any task is runnable.
const POLLS_MAX: u32 = 1000;

/// A batch of this size amortizes its fixed cost and is proposed without lingering.
const BATCH_BYTES_TARGET: usize = 64 << 10;

/// Limit on the number of batches that skip lingering after it has failed.
const BACKOFF_BATCHES_MAX: u32 = 64;

/// The group commit decision for the open batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Decision {
    Propose,
    /// Keep it open until a batch in flight has been applied.
    Defer,
    /// Keep it open and poll the sockets once more.
    Linger,
}

/// The inputs of a [`Decision`].
#[derive(Clone, Copy, Debug)]
pub(crate) struct BatchLoad {
    /// Number of clients in the open batch.
    pub(crate) clients: usize,
    /// Payload size of the open batch.
    pub(crate) bytes: usize,
    /// Number of clients in batches in flight; `None` unless they fill the pipeline.
    pub(crate) in_flight_clients: Option<usize>,
}

#[derive(Default)]
pub(crate) struct GroupCommit {
    /// Number of clients that the open batch is expected to reach.
    expected_clients: Cell<usize>,
    /// Number of clients that had joined at the previous poll.
    clients_at_last_poll: Cell<usize>,
    /// When lingering started, and when the latest client joined.
    linger_times: Cell<Option<(Instant, Instant)>>,
    /// Socket polls since the latest client joined.
    polls: Cell<u32>,
    /// Number of upcoming batches that skip lingering.
    backoff_batches: Cell<u32>,
    /// The backoff to use the next time that lingering fails.
    next_backoff_batches: Cell<u32>,
}

impl GroupCommit {
    /// Records that a batch was applied, so its `clients` may write again. `open_clients` clients
    /// are already in the open batch.
    pub(crate) fn on_applied(&self, clients: usize, open_clients: usize) {
        self.expected_clients.set(self.expected_clients.get().max(open_clients) + clients);
    }

    /// Records that the open batch was proposed with `clients` clients.
    pub(crate) fn on_proposed(&self, clients: usize) {
        let missing = self.expected_clients.take().saturating_sub(clients);
        let backoff = self.backoff_batches.get();
        if backoff > 0 {
            self.backoff_batches.set(backoff - 1);
        } else if self.linger_times.get().is_some() {
            // A few clients may have left, but if most did not return, the load is not a closed
            // loop.
            let next = if missing > clients { self.next_backoff_batches.get().max(1) } else { 0 };
            self.backoff_batches.set(next);
            self.next_backoff_batches.set((next * 2).min(BACKOFF_BATCHES_MAX));
        }
        self.linger_times.set(None);
        self.clients_at_last_poll.set(0);
        self.polls.set(0);
    }

    /// Decides whether to propose the open batch now.
    pub(crate) fn decide(&self, load: &BatchLoad, now: impl Fn() -> Instant) -> Decision {
        let BatchLoad { clients, bytes, in_flight_clients } = *load;
        if clients == 0 || bytes >= BATCH_BYTES_TARGET || self.backoff_batches.get() > 0 {
            return Decision::Propose;
        }
        if let Some(in_flight) = in_flight_clients {
            return if clients + in_flight < LINGER_CLIENTS_MIN {
                Decision::Propose
            } else {
                Decision::Defer
            };
        }
        let expected = self.expected_clients.get();
        if expected < LINGER_CLIENTS_MIN || clients >= expected {
            return Decision::Propose;
        }
        let now = now();
        let (started_at, mut last_join_at) = self.linger_times.get().unwrap_or((now, now));
        if clients != self.clients_at_last_poll.replace(clients) {
            last_join_at = now;
            self.polls.set(0);
        }
        self.linger_times.set(Some((started_at, last_join_at)));
        self.polls.set(self.polls.get() + 1);
        let timed_out =
            now - last_join_at > LINGER_IDLE_TIMEOUT || now - started_at > LINGER_TOTAL_TIMEOUT;
        if timed_out || self.polls.get() > POLLS_MAX { Decision::Propose } else { Decision::Linger }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A [`GroupCommit`] with a manual clock.
    struct Fixture {
        group_commit: GroupCommit,
        now: Cell<Instant>,
    }

    impl Fixture {
        fn new() -> Fixture {
            Fixture { group_commit: GroupCommit::default(), now: Cell::new(Instant::now()) }
        }

        fn advance(&self, duration: Duration) {
            self.now.set(self.now.get() + duration);
        }

        fn decide_idle(&self, clients: usize) -> Decision {
            let load = BatchLoad { clients, bytes: clients, in_flight_clients: None };
            self.group_commit.decide(&load, || self.now.get())
        }

        fn decide_in_flight(&self, clients: usize, in_flight: usize) -> Decision {
            let load = BatchLoad { clients, bytes: clients, in_flight_clients: Some(in_flight) };
            self.group_commit.decide(&load, || self.now.get())
        }

        /// Replies to `clients` clients, of which `returning` return before lingering times out.
        fn run_round(&self, clients: usize, returning: usize) {
            self.group_commit.on_applied(clients, 0);
            self.decide_idle(returning);
            self.advance(LINGER_IDLE_TIMEOUT * 2);
            assert_eq!(self.decide_idle(returning), Decision::Propose);
            self.group_commit.on_proposed(returning);
        }
    }

    #[test]
    fn two_client_groups_merge_into_one_batch() {
        let fixture = Fixture::new();
        assert_eq!(fixture.decide_in_flight(25, 25), Decision::Defer);
        fixture.group_commit.on_applied(25, 25);
        assert_eq!(fixture.decide_idle(25), Decision::Linger);
        for clients in 26..50 {
            fixture.advance(LINGER_IDLE_TIMEOUT / 10);
            assert_eq!(fixture.decide_idle(clients), Decision::Linger);
        }
        assert_eq!(fixture.decide_idle(50), Decision::Propose);
    }

    #[test]
    fn few_clients_do_not_linger() {
        let fixture = Fixture::new();
        assert_eq!(fixture.decide_idle(1), Decision::Propose);
        assert_eq!(fixture.decide_in_flight(3, 4), Decision::Propose);
        fixture.group_commit.on_applied(4, 3);
        assert_eq!(fixture.decide_idle(3), Decision::Propose);
    }

    #[test]
    fn lingering_ends_after_idle_timeout() {
        let fixture = Fixture::new();
        fixture.group_commit.on_applied(50, 0);
        assert_eq!(fixture.decide_idle(40), Decision::Linger);
        fixture.advance(LINGER_IDLE_TIMEOUT);
        assert_eq!(fixture.decide_idle(40), Decision::Linger);
        fixture.advance(Duration::from_micros(1));
        assert_eq!(fixture.decide_idle(40), Decision::Propose);
    }

    #[test]
    fn lingering_ends_after_total_timeout() {
        let fixture = Fixture::new();
        fixture.group_commit.on_applied(500, 0);
        let polls = (1..100).take_while(|clients| {
            fixture.advance(LINGER_IDLE_TIMEOUT / 2);
            fixture.decide_idle(*clients) == Decision::Linger
        });
        assert_eq!(polls.count(), 9);
    }

    #[test]
    fn lingering_ends_after_poll_limit_with_frozen_clock() {
        let fixture = Fixture::new();
        fixture.group_commit.on_applied(50, 0);
        let polls =
            (0..=POLLS_MAX).take_while(|_| fixture.decide_idle(40) == Decision::Linger).count();
        assert_eq!(polls, POLLS_MAX as usize);
    }

    #[test]
    fn lingering_backs_off_when_clients_do_not_return() {
        let fixture = Fixture::new();
        for backoff in [1, 2, 4, 8, 16, 32, 64, 64] {
            fixture.run_round(50, 10);
            for _ in 0..backoff {
                fixture.group_commit.on_applied(50, 0);
                assert_eq!(fixture.decide_idle(10), Decision::Propose);
                assert_eq!(fixture.decide_in_flight(10, 40), Decision::Propose);
                fixture.group_commit.on_proposed(10);
            }
        }
        // One successful round resets the backoff.
        fixture.run_round(50, 45);
        fixture.group_commit.on_applied(45, 0);
        assert_eq!(fixture.decide_idle(1), Decision::Linger);
    }

    #[test]
    fn large_batch_is_proposed_immediately() {
        let fixture = Fixture::new();
        let load =
            BatchLoad { clients: 20, bytes: BATCH_BYTES_TARGET, in_flight_clients: Some(20) };
        let decision = fixture.group_commit.decide(&load, || fixture.now.get());
        assert_eq!(decision, Decision::Propose);
    }
}
