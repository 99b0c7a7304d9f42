//! The async runtime given to openraft: tokio with three differences.
//!
//! 1. Randomness comes from a per-node seed, so that simulation runs are reproducible. Every call
//!    into Raft must therefore run inside [`RngScope::run`]; otherwise openraft panics.
//! 2. A sleep far below tokio's timer resolution of one millisecond only yields. openraft sleeps
//!    for one microsecond to batch write completions, which must not delay an acknowledgment by a
//!    millisecond.
//! 3. Watch channels come from [`crate::runtime::watch`].

pub(crate) mod watch;

use std::future::Future;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use openraft::{AsyncRuntime, OptionalSend};
use openraft_rt::Instant as _;
use openraft_rt::deterministic_rng::DeterministicRng;
use openraft_rt_tokio::{TokioInstant, TokioRuntime};
use quoris_env::SeedSequence;

use crate::runtime::watch::Watch;

/// openraft's runtime, in production and under simulation.
pub type Runtime = DeterministicRng<YieldingRuntime>;

/// Sleeps shorter than this only yield.
const SHORTEST_SLEEP: Duration = Duration::from_micros(50);

/// A tokio runtime that yields instead of rounding very short sleeps up to a millisecond.
#[derive(Debug)]
pub struct YieldingRuntime(TokioRuntime);

/// The sleep future of [`YieldingRuntime`].
#[derive(Debug)]
pub enum Sleep {
    /// Completes at the second poll.
    Yield {
        polled: bool,
    },
    Timer(Pin<Box<tokio::time::Sleep>>),
}

impl Future for Sleep {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        match &mut *self {
            Self::Yield { polled: true } => Poll::Ready(()),
            Self::Yield { polled } => {
                *polled = true;
                cx.waker().wake_by_ref();
                Poll::Pending
            }
            Self::Timer(timer) => timer.as_mut().poll(cx),
        }
    }
}

impl AsyncRuntime for YieldingRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = Sleep;
    type Instant = TokioInstant;
    type TimeoutError = <TokioRuntime as AsyncRuntime>::TimeoutError;
    type Timeout<R, T: Future<Output = R> + OptionalSend> =
        <TokioRuntime as AsyncRuntime>::Timeout<R, T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        quoris_env::spawn(future)
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        if duration < SHORTEST_SLEEP {
            return Sleep::Yield { polled: false };
        }
        Sleep::Timer(Box::pin(TokioRuntime::sleep(duration)))
    }

    fn sleep_until(deadline: Self::Instant) -> Self::Sleep {
        // Must not end early: openraft's tick loop would sleep until the same deadline again.
        if deadline <= TokioInstant::now() {
            return Sleep::Yield { polled: false };
        }
        Sleep::Timer(Box::pin(TokioRuntime::sleep_until(deadline)))
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout(duration, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: Self::Instant,
        future: F,
    ) -> Self::Timeout<R, F> {
        TokioRuntime::timeout_at(deadline, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        TokioRuntime::is_panic(join_error)
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F, T>(&mut self, future: F) -> T
    where
        F: Future<Output = T>,
    {
        self.0.block_on(future)
    }
}

/// Deterministic source of seeds for a node's Raft tasks.
#[derive(Clone, Debug)]
pub struct RngScope(SeedSequence);

impl RngScope {
    /// Equal seeds yield equal sequences.
    pub fn new(seed: u64) -> Self {
        Self(SeedSequence::new(seed))
    }

    pub(crate) fn next_seed(&self) -> u64 {
        self.0.next_seed()
    }

    /// Runs a future that may call into Raft.
    pub(crate) fn run<F: Future>(&self, future: F) -> impl Future<Output = F::Output> + use<F> {
        Runtime::scope(self.next_seed(), future)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true, unhandled_panic = "shutdown_runtime")]
    async fn very_short_sleep_only_yields() {
        let started_at = tokio::time::Instant::now();
        YieldingRuntime::sleep(Duration::from_micros(1)).await;
        assert_eq!(started_at.elapsed(), Duration::ZERO);
        YieldingRuntime::sleep(Duration::from_millis(2)).await;
        assert!(started_at.elapsed() >= Duration::from_millis(2));
    }

    #[tokio::test(start_paused = true, unhandled_panic = "shutdown_runtime")]
    async fn sleep_until_a_close_deadline_does_not_end_early() {
        let deadline = TokioInstant::now() + Duration::from_micros(1);
        YieldingRuntime::sleep_until(deadline).await;
        assert!(TokioInstant::now() >= deadline);
    }

    #[test]
    fn passes_openraft_runtime_suite() {
        openraft_rt::testing::Suite::<YieldingRuntime>::test_all();
    }
}
