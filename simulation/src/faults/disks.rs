//! Disk faults: I/O errors, full disks, slow fsync and corruption.
//!
//! A node may exit on a disk error and is restarted when the fault is healed. The page cache
//! survives the restart, so data whose write failed still reads back until the next power loss.

use std::rc::Rc;
use std::time::Duration;

use quoris_storage::disk::Fault as DiskFault;

use super::{Fault, one_of, some_of};
use crate::random::Random;
use crate::stage::Stage;
use crate::theme::Shape;

/// The kind of disk operation that fails.
#[derive(Clone, Copy, Debug)]
enum Act {
    Write,
    Sync,
    /// Creating, renaming and removing files, and syncing directories.
    Name,
}

/// The next `count` operations of one kind fail with `error`.
#[derive(Debug)]
struct Failing {
    node: usize,
    act: Act,
    with: DiskFault,
    count: u32,
}

/// The disks of these nodes are full.
#[derive(Debug)]
struct Full(Vec<usize>);

/// Every fsync on a node takes `sync`.
#[derive(Debug)]
struct Slow {
    node: usize,
    sync: Duration,
}

/// Crashes a node, flips a bit in one of its closed files and restarts it.
#[derive(Debug)]
struct Changed {
    node: usize,
    /// Selects the file and the bit.
    seed: u64,
}

pub fn failing(random: &mut Random, shape: Shape) -> Rc<dyn Fault> {
    let act = *random.choose(&[Act::Write, Act::Sync, Act::Sync, Act::Name]);
    let with = *random.choose(&[DiskFault::Io, DiskFault::NoSpace]);
    let count = *random.choose(&[1, 2, u32::MAX]);
    Rc::new(Failing { node: one_of(random, shape.nodes()), act, with, count })
}

pub fn full(random: &mut Random, shape: Shape) -> Rc<dyn Fault> {
    let count = 1 + random.below(shape.nodes() as u64) as usize;
    Rc::new(Full(some_of(random, shape.nodes(), count)))
}

pub fn slow(random: &mut Random, shape: Shape) -> Rc<dyn Fault> {
    Rc::new(Slow { node: one_of(random, shape.nodes()), sync: random.millis(20, 1500) })
}

pub fn changed(random: &mut Random, shape: Shape) -> Rc<dyn Fault> {
    Rc::new(Changed { node: one_of(random, shape.nodes()), seed: random.next_u64() })
}

impl Fault for Failing {
    fn strike(&self, stage: &mut Stage) {
        let disk = stage.nodes.disk(self.node);
        match self.act {
            Act::Write => disk.fail_writes(self.with, self.count),
            Act::Sync => disk.fail_syncs(self.with, self.count),
            Act::Name => disk.fail_names(self.with, self.count),
        }
    }

    fn end(&self, stage: &mut Stage) {
        stage.nodes.disk(self.node).mend();
        stage.nodes.restart_all(&mut stage.sim);
    }
}

impl Fault for Full {
    fn strike(&self, stage: &mut Stage) {
        self.0.iter().for_each(|at| stage.nodes.disk(*at).set_full(true));
    }

    fn end(&self, stage: &mut Stage) {
        self.0.iter().for_each(|at| stage.nodes.disk(*at).mend());
        stage.nodes.restart_all(&mut stage.sim);
    }
}

impl Fault for Slow {
    fn strike(&self, stage: &mut Stage) {
        stage.nodes.set_sync_time(self.node, Some(self.sync));
        stage.nodes.disk(self.node).set_slow(true);
    }

    fn end(&self, stage: &mut Stage) {
        stage.nodes.set_sync_time(self.node, None);
        stage.nodes.disk(self.node).set_slow(false);
    }
}

impl Fault for Changed {
    fn strike(&self, stage: &mut Stage) {
        stage.nodes.crash(&mut stage.sim, self.node);
        if let Some(place) = stage.nodes.damage(self.node, &mut Random::new(self.seed)) {
            stage.note(&place);
        }
        stage.nodes.restart_all(&mut stage.sim);
    }

    fn end(&self, stage: &mut Stage) {
        stage.nodes.repair(self.node);
        stage.nodes.restart_all(&mut stage.sim);
    }
}
