//! Disk faults: I/O errors, full disks, slow fsync and corruption.
//!
//! A node may exit on a disk error and is restarted when the fault ends. The page cache
//! survives the restart, so data whose write failed still reads back until the next power loss.

use std::rc::Rc;

use quoris_storage::disk::Fault as DiskFault;

use super::{Fault, describe, event, lasting, pick_index, pick_nodes};
use crate::harness::Harness;
use crate::profile::ClusterSpec;
use crate::random::Random;

/// The kind of disk operation that fails.
#[derive(Clone, Copy, Debug)]
enum DiskOperation {
    Write,
    Sync,
    /// Creating, renaming and removing files, and syncing directories.
    Metadata,
}

/// The disks of these nodes are full.
#[derive(Debug)]
struct DiskFull(Vec<usize>);

const FORCED_SYNC_COUNT: usize = 100;

/// The next `count` operations of one kind fail with `error`.
pub fn io_errors(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let operation = *rng.choose(&[
        DiskOperation::Write,
        DiskOperation::Sync,
        DiskOperation::Sync,
        DiskOperation::Metadata,
    ]);
    let error = *rng.choose(&[DiskFault::Io, DiskFault::NoSpace]);
    let count = *rng.choose(&[1, 2, u32::MAX]);
    let node = pick_index(rng, spec.node_count());
    lasting(
        describe!(IoErrors, node, operation, error, count),
        move |harness| {
            let disk = harness.nodes.disk(node);
            match operation {
                DiskOperation::Write => disk.fail_writes(error, count),
                DiskOperation::Sync => disk.fail_syncs(error, count),
                DiskOperation::Metadata => disk.fail_directory_ops(error, count),
            }
        },
        move |harness| {
            harness.nodes.disk(node).clear_faults();
            harness.nodes.restart_stopped(&mut harness.sim);
        },
    )
}

pub fn full(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let count = 1 + rng.below(spec.node_count() as u64) as usize;
    Rc::new(DiskFull(pick_nodes(rng, spec.node_count(), count)))
}

/// Every fsync on a node takes `sync_latency`.
pub fn slow_sync(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let node = pick_index(rng, spec.node_count());
    let sync_latency = rng.millis(20, 1500);
    lasting(
        describe!(SlowSync, node, sync_latency),
        move |harness| {
            harness.nodes.set_sync_latency(node, Some(sync_latency));
            harness.nodes.disk(node).set_slow(true);
        },
        move |harness| {
            harness.nodes.set_sync_latency(node, None);
            harness.nodes.disk(node).set_slow(false);
        },
    )
}

/// Clients send `WAITAOF` to each node repeatedly, which syncs a log whatever its `appendfsync`.
pub fn force_syncs(_: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let node_count = spec.node_count();
    event(format!("ForcedSyncs({node_count:?})"), move |harness| {
        for node in 0..node_count {
            harness.spawn_admin_task(async move |admin| {
                for _ in 0..FORCED_SYNC_COUNT {
                    if admin.send_to(node, &["WAITAOF", "1", "0", "0"]).await.is_none() {
                        break;
                    }
                }
            });
        }
    })
}

/// Crashes a node, flips a bit in one of its closed files and restarts it. The corruption is
/// undone when the fault ends.
pub fn bit_flip(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let node = pick_index(rng, spec.node_count());
    // Selects the file and the bit.
    let seed = rng.next_u64();
    lasting(
        describe!(BitFlip, node, seed),
        move |harness| {
            harness.nodes.crash(&mut harness.sim, node);
            if let Some(description) = harness.nodes.corrupt(node, &mut Random::new(seed)) {
                harness.log(&description);
            }
            harness.nodes.restart_stopped(&mut harness.sim);
        },
        move |harness| {
            harness.nodes.undo_corruption(node);
            harness.nodes.restart_stopped(&mut harness.sim);
        },
    )
}

impl Fault for DiskFull {
    fn begin(&self, harness: &mut Harness) {
        self.0.iter().for_each(|node| harness.nodes.disk(*node).set_full(true));
    }

    fn end(&self, harness: &mut Harness) {
        self.0.iter().for_each(|node| harness.nodes.disk(*node).clear_faults());
        harness.nodes.restart_stopped(&mut harness.sim);
    }
}
