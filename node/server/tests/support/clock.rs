//! A node whose wall clock the test sets, so that no step has to finish before a key expires.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quoris_commands::Server;
use quoris_env::{Clock, Env};
use quoris_server::SystemClock;

use super::{test_env, with_node_in};

pub const HOUR_MS: u64 = 3_600_000;

/// The system clock plus an offset.
#[derive(Default)]
pub struct OffsetClock {
    offset_ms: Cell<u64>,
    largest_offset_ms: Cell<u64>,
}

impl OffsetClock {
    /// Returns once the node's cached time reflects the offset.
    pub async fn set_offset(&self, server: &Server, offset_ms: u64) {
        self.offset_ms.set(offset_ms);
        self.largest_offset_ms.update(|largest| largest.max(offset_ms));
        while server.shard.unix_ms(tokio::time::Instant::now()).abs_diff(self.unix_ms()) >= 1000 {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}

impl Clock for OffsetClock {
    fn unix_ms(&self) -> u64 {
        SystemClock.unix_ms() + self.offset_ms.get()
    }

    fn boot_time(&self) -> Duration {
        // A jump forward looks like a suspension of the machine, so the node follows it at once.
        SystemClock.boot_time() + Duration::from_millis(self.largest_offset_ms.get())
    }
}

pub fn with_node_and_clock(flags: &[&str], test: impl AsyncFnOnce(Rc<Server>, &OffsetClock)) {
    let clock = Rc::new(OffsetClock::default());
    let env = Env { clock: clock.clone(), ..test_env() };
    with_node_in(&env, flags, async |server| test(server, &clock).await);
}
