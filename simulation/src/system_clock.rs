//! Makes the system clock follow simulated time.
//!
//! Some dependencies bypass tokio's clock: h2 forgets a reset stream after one second of real time,
//! and hyper sends the date. A run would then depend on the speed of the machine. This module
//! replaces the C library's `clock_gettime` in every program that links the simulation.

#![expect(unsafe_code, reason = "it replaces functions of the C library")]

use std::cell::Cell;
use std::time::Duration;

use crate::machine::START_TIME_MS;

thread_local! {
    /// The time since the start of the simulation that runs on this thread, if there is one.
    static ELAPSED: Cell<Option<Duration>> = const { Cell::new(None) };
}

/// While this value exists, all system clocks of its thread show simulated time.
pub struct SystemClock(());

impl SystemClock {
    pub fn simulate() -> Self {
        ELAPSED.set(Some(Duration::ZERO));
        SystemClock(())
    }

    #[expect(clippy::unused_self, reason = "it shows that the clock is simulated")]
    pub fn advance_to(&self, elapsed: Duration) {
        ELAPSED.set(Some(elapsed));
    }
}

impl Drop for SystemClock {
    fn drop(&mut self) {
        ELAPSED.set(None);
    }
}

/// # Safety
/// `time` must be valid for writes.
#[cfg(target_os = "linux")]
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(clock: libc::clockid_t, time: *mut libc::timespec) -> i32 {
    let Some(elapsed) = ELAPSED.get() else {
        // SAFETY: the system call has the same contract as this function.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, clock, time) } as i32;
    };
    let now = Duration::from_millis(START_TIME_MS) + elapsed;
    let now =
        libc::timespec { tv_sec: now.as_secs().cast_signed(), tv_nsec: now.subsec_nanos().into() };
    // SAFETY: guaranteed by the caller.
    unsafe { time.write(now) };
    0
}

/// Group commit yields the CPU while it waits for clients. Simulated clients are on the same thread,
/// so that would only slow a run down, severely so on a busy machine.
#[cfg(target_os = "linux")]
#[unsafe(no_mangle)]
extern "C" fn sched_yield() -> i32 {
    // SAFETY: the system call has no arguments and no preconditions.
    if ELAPSED.get().is_some() { 0 } else { unsafe { libc::syscall(libc::SYS_sched_yield) as i32 } }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "the system clock is under test")]
mod tests {
    use std::time::{Instant, SystemTime};

    use super::*;

    #[test]
    fn standard_library_sees_simulated_time_until_the_clock_is_dropped() {
        let unix_ms = || SystemTime::UNIX_EPOCH.elapsed().expect("it is after 1970").as_millis();
        let clock = SystemClock::simulate();
        let start = Instant::now();
        clock.advance_to(Duration::from_secs(7));
        assert_eq!(start.elapsed(), Duration::from_secs(7));
        assert_eq!(unix_ms(), u128::from(START_TIME_MS + 7000));
        drop(clock);
        assert_ne!(unix_ms(), u128::from(START_TIME_MS + 7000));
    }
}
