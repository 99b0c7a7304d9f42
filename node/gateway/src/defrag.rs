//! Active defragmentation (`activedefrag`).
//!
//! After most keys of a size class are deleted, the remaining ones keep all of its pages in use. A
//! defragmentation pass reallocates every key while the allocator prefers its oldest pages, which
//! empties the others. The pass is local to each replica and writes no log entry.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quoris_engine::keyspace::DefragCursor;
use quoris_shard::BackgroundTask;
use tokio::time::sleep;

use crate::gateway::Gateway;

const STEP: BackgroundTask = BackgroundTask::new("active-defrag-cycle", 8000);
/// Interval between fragmentation checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// Delay between steps, during which clients are served.
const STEP_DELAY: Duration = Duration::from_millis(1);

/// Defragmentation status for `INFO`.
#[derive(Default)]
pub(crate) struct Defrag {
    pub(crate) is_running: Cell<bool>,
    /// Number of keys reallocated.
    pub(crate) moved: Cell<u64>,
}

/// Runs a pass over all keys whenever fragmentation exceeds the thresholds, until dropped.
pub(crate) async fn run(gateway: Rc<Gateway>) {
    // Fragmentation that the last pass could not remove does not trigger another pass.
    let mut stuck_bytes = 0;
    loop {
        sleep(CHECK_INTERVAL).await;
        if !gateway.config.borrow().activedefrag() {
            continue;
        }
        let (unused, tolerated) = unused_and_tolerated(&gateway);
        stuck_bytes = unused.min(stuck_bytes);
        if unused - stuck_bytes > tolerated && run_pass(&gateway).await {
            stuck_bytes = unused_and_tolerated(&gateway).0;
            tracing::info!(
                unused_bytes_before = unused,
                unused_bytes_after = stuck_bytes,
                "active defragmentation finished"
            );
        }
    }
}

fn unused_and_tolerated(gateway: &Gateway) -> (u64, u64) {
    let (memory, config) = (gateway.instruments.process().memory(), gateway.config.borrow());
    let share = memory.allocated / 100 * config.active_defrag_threshold_lower();
    (memory.active.saturating_sub(memory.allocated), share.max(config.active_defrag_ignore_bytes()))
}

/// Runs one pass. Returns `false` if `activedefrag` was disabled before it finished.
async fn run_pass(gateway: &Gateway) -> bool {
    let (_running, mut place) = (PassGuard::begin(gateway), DefragCursor::default());
    while gateway.config.borrow().activedefrag() {
        // A script that has yielded still borrows the engine, so its keys must not move.
        if let Ok(mut engine) = gateway.shard.engine.try_borrow_mut() {
            let moved = gateway.shard.step(&STEP, |work| engine.defragment(&mut place, work));
            let Some(moved) = moved else { return true };
            gateway.defrag.moved.update(|before| before + moved as u64);
        }
        sleep(STEP_DELAY).await;
    }
    false
}

/// Keeps the allocator in compacting mode until dropped, which includes an in-place restart of the
/// node.
struct PassGuard<'a>(&'a Gateway);

impl<'a> PassGuard<'a> {
    fn begin(gateway: &'a Gateway) -> Self {
        let running = PassGuard(gateway);
        running.set_active(true);
        running
    }

    fn set_active(&self, is_on: bool) {
        self.0.defrag.is_running.set(is_on);
        self.0.instruments.process().set_compacting_allocation(is_on);
    }
}

impl Drop for PassGuard<'_> {
    fn drop(&mut self) {
        self.set_active(false);
    }
}
