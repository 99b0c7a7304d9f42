//! The production [`Clock`] and [`Entropy`], backed by the operating system.
//!
//! Invariant: no other code reads the wall clock or obtains random numbers from the system.

use quoris_env::{Clock, Entropy};

/// The clock of the operating system.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemClock;

impl SystemClock {
    #[expect(clippy::disallowed_methods, reason = "this is the production implementation of Clock")]
    fn since_epoch() -> std::time::Duration {
        let now = std::time::SystemTime::now();
        now.duration_since(std::time::UNIX_EPOCH).unwrap_or_default()
    }
}

impl Clock for SystemClock {
    fn unix_ms(&self) -> u64 {
        Self::since_epoch().as_millis() as u64
    }

    fn unix_us(&self) -> u64 {
        Self::since_epoch().as_micros() as u64
    }

    #[expect(unsafe_code, reason = "the standard library has no clock that counts suspended time")]
    fn boot_time(&self) -> std::time::Duration {
        #[cfg(target_os = "linux")]
        const CLOCK: libc::clockid_t = libc::CLOCK_BOOTTIME;
        // On macOS, this one keeps counting while the machine sleeps.
        #[cfg(not(target_os = "linux"))]
        const CLOCK: libc::clockid_t = libc::CLOCK_MONOTONIC;
        let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
        // SAFETY: `time` is valid for writes, and the call keeps no pointer to it.
        let status = unsafe { libc::clock_gettime(CLOCK, &raw mut time) };
        assert_eq!(status, 0, "clock_gettime failed");
        std::time::Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
    }
}

/// The operating system's random number generator.
#[derive(Clone, Copy, Debug, Default)]
pub struct SystemEntropy;

impl Entropy for SystemEntropy {
    fn next_u64(&self) -> u64 {
        use rand::TryRngCore as _;
        rand::rngs::OsRng.try_next_u64().expect("the system random number generator failed")
    }
}
