//! Slot migrations: an operator starts, cancels, pauses and resumes them.

use std::rc::Rc;

use quoris_topology::{SLOT_COUNT, Slot, Topology};

use super::Fault;
use crate::random::Random;
use crate::stage::Stage;
use crate::theme::Shape;

/// Migrates the eligible slots in `first..=last` to shard `to`.
#[derive(Debug)]
struct Start {
    first: u16,
    last: u16,
    to: usize,
}

/// Cancels all migrations that are not yet committed.
#[derive(Debug)]
struct Cancel;

/// Pauses all migrations, and resumes them when healed.
#[derive(Debug)]
struct Pause;

pub fn start(random: &mut Random, shape: Shape) -> Rc<dyn Fault> {
    let [one, other] = [(); 2].map(|()| random.below(SLOT_COUNT.into()) as u16);
    let to = random.below(shape.shards as u64) as usize;
    Rc::new(Start { first: one.min(other), last: one.max(other), to })
}

/// Always migrates slots 0 to 15, so that slots return to a previous owner. They are usually empty.
pub fn shuttle(random: &mut Random, shape: Shape) -> Rc<dyn Fault> {
    Rc::new(Start { first: 0, last: 15, to: random.below(shape.shards as u64) as usize })
}

pub fn cancel(_: &mut Random, _: Shape) -> Rc<dyn Fault> {
    Rc::new(Cancel)
}

pub fn pause(_: &mut Random, _: Shape) -> Rc<dyn Fault> {
    Rc::new(Pause)
}

impl Fault for Start {
    fn strike(&self, stage: &mut Stage) {
        let Some(request) = stage.nodes.topology().and_then(|known| self.request(&known)) else {
            return;
        };
        stage.errand(async move |operator| {
            operator.tell_anybody(&request.iter().map(String::as_str).collect::<Vec<_>>()).await;
        });
    }
}

impl Start {
    /// Builds the `CLUSTER MIGRATESLOTS` command for the slots that are neither migrating nor
    /// already on the target. Returns `None` if there are none.
    fn request(&self, topology: &Topology) -> Option<Vec<String>> {
        let target = topology.shards().get(self.to)?;
        let is_free = |number: &u16| {
            let slot = Slot::new(*number).expect("it was drawn among the slots");
            let owner = topology.shard_of(slot).map(|shard| shard.id);
            owner != Some(target.id) && topology.migration_of(slot).is_none()
        };
        let free: Vec<u16> = (self.first..=self.last).filter(is_free).collect();
        let mut words = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE"].map(str::to_owned).to_vec();
        for range in free.chunk_by(|one, next| one + 1 == *next) {
            words.extend([range[0].to_string(), range[range.len() - 1].to_string()]);
        }
        words.extend(["NODE".to_owned(), target.members.first()?.to_string()]);
        (!free.is_empty()).then_some(words)
    }
}

impl Fault for Cancel {
    fn strike(&self, stage: &mut Stage) {
        stage.errand(async |operator| {
            operator.tell_anybody(&["CLUSTER", "CANCELSLOTMIGRATIONS"]).await;
        });
    }
}

impl Fault for Pause {
    fn strike(&self, stage: &mut Stage) {
        tell_all(stage, "PAUSE");
    }

    fn end(&self, stage: &mut Stage) {
        tell_all(stage, "RESUME");
    }
}

/// Sends `CLUSTER MIGRATION <subcommand>` for every migration that is not yet committed.
pub fn tell_all(stage: &mut Stage, word: &'static str) {
    let Some(topology) = stage.nodes.topology() else { return };
    for job in topology.migrations().iter().filter(|job| !job.is_decided()) {
        let id = job.id.to_string();
        stage.errand(async move |operator| {
            operator.tell_anybody(&["CLUSTER", "MIGRATION", word, "ID", &id]).await;
        });
    }
}
