//! Active defragmentation (`activedefrag`).
//!
//! After most keys of a size class are deleted, the remaining ones keep all of its pages in use. A
//! defragmentation pass reallocates every key while the allocator prefers its oldest pages, which
//! empties the others. The pass is local to each replica and writes no log entry.

use std::rc::Rc;
use std::time::Duration;

use quoris_engine::keyspace::DefragCursor;
use quoris_env::next_tick;
use quoris_shard::DefragStep;
use tokio::time::sleep;

use crate::server::Server;

/// Interval between fragmentation checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Delay between steps, during which clients are served.
const STEP_DELAY: Duration = Duration::from_millis(1);

/// Runs a pass over all keys whenever fragmentation exceeds the thresholds, until dropped.
pub(crate) async fn run(server: Rc<Server>) {
    // Fragmentation that the last pass could not remove does not trigger another pass.
    let mut residual_bytes = 0;
    loop {
        next_tick(CHECK_INTERVAL).await;
        if !server.gateway.config.borrow().activedefrag() {
            continue;
        }
        let (fragmented_bytes, threshold) = fragmentation_and_threshold(&server);
        residual_bytes = fragmented_bytes.min(residual_bytes);
        if fragmented_bytes - residual_bytes > threshold && run_pass(&server).await {
            residual_bytes = fragmentation_and_threshold(&server).0;
            tracing::info!(
                unused_bytes_before = fragmented_bytes,
                unused_bytes_after = residual_bytes,
                "active defragmentation finished"
            );
        }
    }
}

/// Returns the fragmented bytes and the amount above which a pass starts.
fn fragmentation_and_threshold(server: &Server) -> (u64, u64) {
    let (memory, config) =
        (server.gateway.instruments.process().memory(), server.gateway.config.borrow());
    let relative_threshold = memory.allocated / 100 * config.active_defrag_threshold_lower();
    (
        memory.active.saturating_sub(memory.allocated),
        relative_threshold.max(config.active_defrag_ignore_bytes()),
    )
}

/// Runs one pass. Returns `false` if `activedefrag` was disabled before it finished.
async fn run_pass(server: &Server) -> bool {
    let (_guard, mut cursor) = (PassGuard::new(server), DefragCursor::default());
    while server.gateway.config.borrow().activedefrag() {
        let DefragStep::Moved(moved) = server.shard.defragment_step(&mut cursor) else {
            return true;
        };
        server.defrag.keys_moved.update(|before| before + moved as u64);
        sleep(STEP_DELAY).await;
    }
    false
}

/// Keeps the allocator in compacting mode until dropped, which includes an in-place restart of the
/// node.
struct PassGuard<'a>(&'a Server);

impl<'a> PassGuard<'a> {
    fn new(server: &'a Server) -> Self {
        let guard = PassGuard(server);
        guard.set_active(true);
        guard
    }

    fn set_active(&self, is_on: bool) {
        self.0.defrag.is_running.set(is_on);
        self.0.gateway.instruments.process().set_compacting_allocation(is_on);
    }
}

impl Drop for PassGuard<'_> {
    fn drop(&mut self) {
        self.set_active(false);
    }
}
