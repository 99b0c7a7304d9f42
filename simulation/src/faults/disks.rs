//! Disk faults: I/O errors, full disks, slow fsync and corruption.
//!
//! A node may exit on a disk error and is restarted when the fault ends. The page cache
//! survives the restart, so data whose write failed still reads back until the next power loss.

use std::rc::Rc;
use std::time::Duration;

use quoris_storage::disk::Fault as DiskFault;

use super::{Fault, pick_index, pick_nodes};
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

/// The next `count` operations of one kind fail with `error`.
#[derive(Debug)]
struct IoErrors {
    node: usize,
    operation: DiskOperation,
    error: DiskFault,
    count: u32,
}

/// The disks of these nodes are full.
#[derive(Debug)]
struct DiskFull(Vec<usize>);

/// Every fsync on a node takes `sync_latency`.
#[derive(Debug)]
struct SlowSync {
    node: usize,
    sync_latency: Duration,
}

/// Clients send `WAITAOF` to each of this many nodes repeatedly, which syncs a log whatever its
/// `appendfsync`.
#[derive(Debug)]
struct ForcedSyncs(usize);

const FORCED_SYNC_COUNT: usize = 100;

/// Crashes a node, flips a bit in one of its closed files and restarts it. The corruption is
/// undone when the fault ends.
#[derive(Debug)]
struct BitFlip {
    node: usize,
    /// Selects the file and the bit.
    seed: u64,
}

pub fn io_errors(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let operation = *rng.choose(&[
        DiskOperation::Write,
        DiskOperation::Sync,
        DiskOperation::Sync,
        DiskOperation::Metadata,
    ]);
    let error = *rng.choose(&[DiskFault::Io, DiskFault::NoSpace]);
    let count = *rng.choose(&[1, 2, u32::MAX]);
    Rc::new(IoErrors { node: pick_index(rng, spec.node_count()), operation, error, count })
}

pub fn full(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let count = 1 + rng.below(spec.node_count() as u64) as usize;
    Rc::new(DiskFull(pick_nodes(rng, spec.node_count(), count)))
}

pub fn slow_sync(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(SlowSync {
        node: pick_index(rng, spec.node_count()),
        sync_latency: rng.millis(20, 1500),
    })
}

pub fn force_syncs(_: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(ForcedSyncs(spec.node_count()))
}

pub fn bit_flip(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(BitFlip { node: pick_index(rng, spec.node_count()), seed: rng.next_u64() })
}

impl Fault for IoErrors {
    fn begin(&self, harness: &mut Harness) {
        let disk = harness.nodes.disk(self.node);
        match self.operation {
            DiskOperation::Write => disk.fail_writes(self.error, self.count),
            DiskOperation::Sync => disk.fail_syncs(self.error, self.count),
            DiskOperation::Metadata => disk.fail_directory_ops(self.error, self.count),
        }
    }

    fn end(&self, harness: &mut Harness) {
        harness.nodes.disk(self.node).clear_faults();
        harness.nodes.restart_stopped(&mut harness.sim);
    }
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

impl Fault for SlowSync {
    fn begin(&self, harness: &mut Harness) {
        harness.nodes.set_sync_latency(self.node, Some(self.sync_latency));
        harness.nodes.disk(self.node).set_slow(true);
    }

    fn end(&self, harness: &mut Harness) {
        harness.nodes.set_sync_latency(self.node, None);
        harness.nodes.disk(self.node).set_slow(false);
    }
}

impl Fault for ForcedSyncs {
    fn begin(&self, harness: &mut Harness) {
        for node in 0..self.0 {
            harness.spawn_admin_task(async move |admin| {
                for _ in 0..FORCED_SYNC_COUNT {
                    if admin.send_to(node, &["WAITAOF", "1", "0", "0"]).await.is_none() {
                        break;
                    }
                }
            });
        }
    }
}

impl Fault for BitFlip {
    fn begin(&self, harness: &mut Harness) {
        harness.nodes.crash(&mut harness.sim, self.node);
        if let Some(description) = harness.nodes.corrupt(self.node, &mut Random::new(self.seed)) {
            harness.log(&description);
        }
        harness.nodes.restart_stopped(&mut harness.sim);
    }

    fn end(&self, harness: &mut Harness) {
        harness.nodes.undo_corruption(self.node);
        harness.nodes.restart_stopped(&mut harness.sim);
    }
}
