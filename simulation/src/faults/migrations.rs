//! Slot migrations: an admin client starts, cancels, pauses and resumes them.

use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::rc::Rc;

use quoris_commands::Server;
use quoris_engine::SlotState;
use quoris_shard::testing;
use quoris_topology::{SLOT_COUNT, Slot, Topology};

use super::crashes::crash_leader;
use super::disasters::lose_majority;
use super::{Fault, event, lasting};
use crate::harness::Harness;
use crate::nodes::shard_of;
use crate::profile::{ClusterSpec, FaultGenerator};
use crate::random::Random;

/// Migrates the eligible slots in `first..=last` to the shard with index `target_shard`.
#[derive(Debug)]
struct StartMigration {
    first: u16,
    last: u16,
    target_shard: usize,
}

/// Starts a migration, and injects another fault `steps` simulation steps after its slots are
/// sealed.
#[derive(Debug)]
struct InterruptCutover {
    start: Rc<dyn Fault>,
    interruption: Rc<dyn Fault>,
    steps: u64,
    steps_since_seal: Cell<u64>,
}

/// During `cutover`, one follower of each shard has an invalid state, like a former leader whose
/// script was stopped. These followers restart when the fault ends.
#[derive(Debug)]
struct DelayReload {
    cutover: Rc<dyn Fault>,
    followers: RefCell<Vec<usize>>,
}

/// Crashes every leader during the cutover, so that a node with an invalid state may be elected.
pub fn delay_reload(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(DelayReload {
        cutover: during_cutover(rng, spec, crash_leader),
        followers: RefCell::default(),
    })
}

/// Cancels a migration or crashes every leader during the cutover.
pub fn interrupt_cutover(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let interruption = if rng.percent(50) { cancel } else { crash_leader };
    during_cutover(rng, spec, interruption)
}

/// Loses quorums during the cutover, so that the logs of the shards and of the topology disagree on
/// the owner of the slots.
pub fn lose_majority_during_cutover(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    during_cutover(rng, spec, lose_majority)
}

fn during_cutover(rng: &mut Random, spec: ClusterSpec, fault: FaultGenerator) -> Rc<dyn Fault> {
    Rc::new(InterruptCutover {
        start: start(rng, spec),
        interruption: fault(rng, spec),
        steps: 1 + rng.below(25),
        steps_since_seal: Cell::new(0),
    })
}

pub fn start(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let [start, end] = [(); 2].map(|()| rng.below(SLOT_COUNT as u64) as u16);
    let target_shard = rng.below(spec.shards as u64) as usize;
    Rc::new(StartMigration { first: start.min(end), last: start.max(end), target_shard })
}

/// Always migrates slots 0 to 15, so that slots return to a previous owner. They are usually empty.
pub fn back_and_forth(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(StartMigration {
        first: 0,
        last: 15,
        target_shard: rng.below(spec.shards as u64) as usize,
    })
}

/// Cancels all migrations that are not yet committed.
pub fn cancel(_: &mut Random, _: ClusterSpec) -> Rc<dyn Fault> {
    event("CancelMigrations".to_owned(), |harness| {
        harness.spawn_admin_task(async |admin| {
            admin.send_to_any(&["CLUSTER", "CANCELSLOTMIGRATIONS"]).await;
        });
    })
}

/// Pauses all migrations, and resumes them when the fault ends.
pub fn pause(_: &mut Random, _: ClusterSpec) -> Rc<dyn Fault> {
    lasting(
        "PauseMigrations".to_owned(),
        |harness| send_for_all_migrations(harness, "PAUSE"),
        |harness| send_for_all_migrations(harness, "RESUME"),
    )
}

impl Fault for StartMigration {
    fn begin(&self, harness: &mut Harness) {
        let Some(request) =
            harness.nodes.topology().and_then(|topology| self.build_command(&topology))
        else {
            return;
        };
        harness.spawn_admin_task(async move |admin| {
            admin.send_to_any(&request.iter().map(String::as_str).collect::<Vec<_>>()).await;
        });
    }
}

impl StartMigration {
    /// Builds the `CLUSTER MIGRATESLOTS` command for the slots that are neither migrating nor
    /// already on the target. Returns `None` if there are none.
    fn build_command(&self, topology: &Topology) -> Option<Vec<String>> {
        let target = topology.shards().get(self.target_shard)?;
        let is_eligible = |number: &u16| {
            let slot = Slot::new(*number).expect("the slot number is in range");
            let owner = topology.shard_of(slot).map(|shard| shard.id);
            owner != Some(target.id) && topology.migration_of(slot).is_none()
        };
        let eligible: Vec<u16> = (self.first..=self.last).filter(is_eligible).collect();
        let mut args = ["CLUSTER", "MIGRATESLOTS", "SLOTSRANGE"].map(str::to_owned).to_vec();
        for range in eligible.chunk_by(|slot, next| slot + 1 == *next) {
            args.extend([range[0].to_string(), range[range.len() - 1].to_string()]);
        }
        args.extend(["NODE".to_owned(), target.members.first()?.to_string()]);
        (!eligible.is_empty()).then_some(args)
    }
}

impl Fault for InterruptCutover {
    fn begin(&self, harness: &mut Harness) {
        self.start.begin(harness);
    }

    fn after_step(&self, harness: &mut Harness) {
        let steps = self.steps_since_seal.get();
        if steps == 0 && !harness.nodes.members().any(|(_, node)| has_sealed_slots(&node)) {
            return;
        }
        self.steps_since_seal.set(steps + 1);
        if steps + 1 == self.steps {
            self.interruption.begin(harness);
        }
    }

    fn end(&self, harness: &mut Harness) {
        harness.nodes.restart_stopped(&mut harness.sim);
    }
}

impl Fault for DelayReload {
    fn begin(&self, harness: &mut Harness) {
        let mut shards = BTreeSet::new();
        for (index, node) in harness.nodes.members() {
            if !node.shard.is_leader()
                && shards.insert(shard_of(&node))
                && testing::invalidate_state(&node.shard)
            {
                harness.log(&format!("node{index} has an invalid state"));
                self.followers.borrow_mut().push(index);
            }
        }
        self.cutover.begin(harness);
    }

    fn after_step(&self, harness: &mut Harness) {
        self.cutover.after_step(harness);
    }

    fn end(&self, harness: &mut Harness) {
        for node in self.followers.take() {
            harness.nodes.kill(&mut harness.sim, node);
        }
        self.cutover.end(harness);
    }
}

fn has_sealed_slots(node: &Server) -> bool {
    let (topology, engine) =
        (node.shard.cluster().view.topology(), testing::engine(&node.shard).unchecked().borrow());
    let mut first_slots = topology.migrations().iter().filter_map(|job| job.slots().next());
    first_slots.any(|slot| engine.keyspace().slots().state(slot) == SlotState::Sealed)
}

/// Sends `CLUSTER MIGRATION <subcommand>` for every migration that is not yet committed.
pub fn send_for_all_migrations(harness: &mut Harness, subcommand: &'static str) {
    let Some(topology) = harness.nodes.topology() else { return };
    for job in topology.migrations().iter().filter(|job| !job.is_decided()) {
        let id = job.id.to_string();
        harness.spawn_admin_task(async move |admin| {
            admin.send_to_any(&["CLUSTER", "MIGRATION", subcommand, "ID", &id]).await;
        });
    }
}
