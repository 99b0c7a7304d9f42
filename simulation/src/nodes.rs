//! Control and inspection of the simulated machines from outside the simulated network.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quoris_commands::Server;
use quoris_consensus::{Role, WRITE_VOTE};
use quoris_shard::testing;
use quoris_storage::{DataDir, Disk as _, MemoryDisk};
use quoris_topology::migration::Phase;
use quoris_topology::{Migration, SlotSet, Topology};
use quoris_types::{LogIndex, Slot, version};
use turmoil::Sim;

use crate::corruption::Corruption;
use crate::disk::{ARCHIVE_DIR, DATA_DIR};
use crate::invariants::replica_equality::Replica;
use crate::invariants::slot_ownership::SlotOwnership;
use crate::machine::{ABORTED, Machine};
use crate::profile::ClusterSpec;
use crate::random::Random;
use crate::settings::NodeSettings;

/// The port that clients connect to on every node.
pub const PORT: u16 = 7000;
/// The standalone port of every node, if the run has gateways.
pub const STANDALONE_PORT: u16 = 7001;
/// The cluster bus port of every node.
pub const BUS_PORT: u16 = 17000;

/// All machines of a run, whether or not their nodes are running.
pub struct Nodes {
    machines: Vec<Rc<Machine>>,
    seeds: SeedNodes,
    rng: Random,
}

/// The `host:port` addresses that clients may connect to, maintained by operators. Clones share one
/// list.
#[derive(Clone, Debug, Default)]
pub struct SeedNodes(Rc<RefCell<Vec<String>>>);

impl SeedNodes {
    /// Returns all addresses. The list is never empty.
    pub fn all(&self) -> Vec<String> {
        self.0.borrow().clone()
    }

    pub fn contains(&self, address: &str) -> bool {
        self.0.borrow().iter().any(|seed| seed == address)
    }

    pub fn add(&self, address: String) {
        if !self.contains(&address) {
            self.0.borrow_mut().push(address);
        }
    }

    pub fn remove(&self, address: &str) {
        self.0.borrow_mut().retain(|seed| seed != address);
    }
}

impl Nodes {
    /// Adds machines with empty disks to the simulation and starts their nodes. All but the spares
    /// become seed nodes.
    pub fn start(sim: &mut Sim<'static>, spec: ClusterSpec, seed: u64) -> Nodes {
        let mut rng = Random::new(seed);
        let (mut machines, seeds) = (Vec::new(), SeedNodes::default());
        let shared_disk = MemoryDisk::new();
        shared_disk.create_dir_all(Path::new(ARCHIVE_DIR)).expect("the disk has no faults");
        for number in 0..spec.machine_count() {
            let name = format!("node{number}");
            let ip = sim.lookup(name.as_str()).to_string();
            if number < spec.node_count() - spec.spares {
                seeds.add(format!("{ip}:{PORT}"));
            }
            let (is_up, supported_version) = (Cell::new(true), Cell::new(version::NEWEST));
            let machine = Rc::new(Machine {
                name,
                ip,
                supported_version,
                is_up,
                announces_name: spec.has_names,
                shared_disk: shared_disk.clone(),
                settings: RefCell::new(NodeSettings::random(&mut rng, spec)),
                ..Machine::default()
            });
            let (entropy_seed, boot_count) = (rng.next_u64(), Cell::new(0));
            let host = Rc::clone(&machine);
            sim.host(machine.name.clone(), move || {
                boot_count.set(boot_count.get() + 1);
                Rc::clone(&host).run(Random::new(entropy_seed).fork(boot_count.get()))
            });
            machines.push(machine);
        }
        Nodes { machines, seeds, rng }
    }

    pub fn machines(&self) -> Vec<Rc<Machine>> {
        self.machines.clone()
    }

    pub fn seeds(&self) -> SeedNodes {
        self.seeds.clone()
    }

    pub fn disk(&self, node_index: usize) -> &MemoryDisk {
        &self.machines[node_index].disk
    }

    pub fn machine(&self, node_index: usize) -> &Machine {
        &self.machines[node_index]
    }

    /// Returns the network volume of all machines.
    pub fn shared_disk(&self) -> &MemoryDisk {
        &self.machines[0].shared_disk
    }

    /// Makes every `fsync` a no-op. Used only to test the checkers.
    pub fn ignore_syncs(&self) {
        self.machines.iter().for_each(|machine| machine.disk.ignore_syncs(true));
    }

    /// Sets the offset of a machine's wall clock.
    pub fn set_clock_offset(&self, node_index: usize, offset_ms: i64) {
        self.machines[node_index].clock.offset_ms.set(offset_ms);
    }

    /// Sets the drift of a machine's boot clock, in parts per thousand, from simulated time `now`
    /// on.
    pub fn set_drift(&self, node_index: usize, now: Duration, thousandths: i32) {
        self.machines[node_index].clock.set_drift(now, thousandths);
    }

    /// Restarts a node with a new value of a directive. A stopped node stays stopped.
    pub fn restart_with(
        &mut self,
        sim: &mut Sim<'static>,
        node_index: usize,
        (name, value): (&'static str, impl ToString),
    ) {
        self.machines[node_index].settings.borrow_mut().set(name, value);
        if self.machines[node_index].is_up.get() {
            self.kill(sim, node_index);
            self.restart(sim, node_index);
        }
    }

    /// Sets the fsync latency of a machine's log; `None` restores a healthy disk.
    pub fn set_sync_latency(&self, node_index: usize, latency: Option<Duration>) {
        let latency_ms = latency.map_or(0, |time| time.as_millis() as u64);
        self.machines[node_index].sync_latency_ms.store(latency_ms, Ordering::Relaxed);
    }

    /// Flips a bit in a closed file after undoing any earlier corruption. Returns a description for
    /// the trace.
    pub fn corrupt(&self, node_index: usize, rng: &mut Random) -> Option<String> {
        let machine = &self.machines[node_index];
        self.undo_corruption(node_index);
        let corruption = Corruption::inject(&machine.disk, rng)?;
        let description = format!("{corruption:?}");
        *machine.corruption.borrow_mut() = Some(corruption);
        Some(description)
    }

    /// Undoes the injected corruption if the file still exists.
    pub fn undo_corruption(&self, node_index: usize) {
        let machine = &self.machines[node_index];
        if let Some(corruption) = machine.corruption.take() {
            corruption.undo(&machine.disk);
        }
    }

    /// Arranges for the data directory to be wiped, as an operator would do, if the node refuses to
    /// start.
    pub fn wipe_if_start_fails(&self, node_index: usize) {
        self.machines[node_index].has_lost_files.set(true);
    }

    /// Whether every machine runs a member that is a voter in both its shard's group and the
    /// topology group.
    pub fn all_are_voters(&self) -> bool {
        let is_voter = |node: &Server| {
            node.shard.try_group().is_some_and(|group| group.is_voter())
                && node
                    .shard
                    .cluster()
                    .groups
                    .topology_group()
                    .is_some_and(|group| group.is_voter())
        };
        self.members().filter(|(_, node)| is_voter(node)).count() == self.machines.len()
    }

    /// Returns the running nodes with their indexes.
    pub fn running(&self) -> impl Iterator<Item = (usize, Rc<Server>)> + '_ {
        let running = |(node_index, machine): (usize, &Rc<Machine>)| {
            Some((node_index, machine.running_server()?))
        };
        self.machines.iter().enumerate().filter_map(running)
    }

    /// Returns the topology, slot states and Raft status of each running node, for diagnosing a failed run.
    pub fn describe(&self) -> Vec<String> {
        let describe_node = |(node_index, node): (usize, Rc<Server>)| {
            let shard = node.shard.try_group().map(|group| group.status());
            let topology = node.shard.cluster().groups.topology_group().map(|group| group.status());
            let applied = node.shard.cluster().view.topology();
            let members: Vec<&str> = applied.nodes().map(|member| member.host.as_str()).collect();
            let (name, epoch) = (&self.machines[node_index].name, applied.epoch());
            let slots =
                testing::engine(&node.shard).unchecked().borrow().keyspace().slots().to_text();
            format!(
                "{name}: epoch {epoch} with {members:?}, slots {slots:?}, {shard:?}, topology {topology:?}"
            )
        };
        self.running().map(describe_node).collect()
    }

    /// Returns the running nodes that are cluster members.
    pub fn members(&self) -> impl Iterator<Item = (usize, Rc<Server>)> + '_ {
        self.running().filter(|(_, node)| {
            let cluster = node.shard.cluster();
            !cluster.view.bootstrap_config().is_standalone() && !cluster.membership.is_removed()
        })
    }

    /// Returns the topology with the highest epoch among the running members.
    pub fn topology(&self) -> Option<Rc<Topology>> {
        let topology = self.members().map(|(_, node)| node.shard.cluster().view.topology());
        topology
            .filter(|topology| topology.cluster_id().is_some())
            .max_by_key(|topology| topology.epoch())
    }

    /// Returns the ID of a node if it is a running member.
    pub fn member_id(&self, node_index: usize) -> Option<String> {
        let (_, node) = self.members().find(|(member, _)| *member == node_index)?;
        Some(node.shard.cluster().view.local_id().to_string())
    }

    /// Returns the running nodes that belong to no cluster.
    pub fn spares(&self) -> Vec<usize> {
        let standalone = self
            .running()
            .filter(|(_, node)| node.shard.cluster().view.bootstrap_config().is_standalone());
        standalone.map(|(node_index, _)| node_index).collect()
    }

    /// Returns the nodes that currently consider themselves shard leaders.
    pub fn leaders(&self) -> Vec<usize> {
        self.members()
            .filter(|(_, node)| node.shard.is_leader())
            .map(|(node_index, _)| node_index)
            .collect()
    }

    /// Returns whether all members are running and have the same topology.
    pub fn agree_on_topology(&self) -> bool {
        self.topology().is_some_and(|topology| {
            let is_current =
                |node: &Server| node.shard.cluster().view.topology().epoch() == topology.epoch();
            self.members().filter(|(_, node)| is_current(node)).count() == topology.nodes().len()
        })
    }

    /// Returns whether all running members have the same version of the ACL users.
    pub fn agree_on_users(&self) -> bool {
        let versions =
            self.members().map(|(_, node)| node.shard.cluster().view.topology().user_version());
        versions.collect::<BTreeSet<_>>().len() <= 1
    }

    /// Returns whether all members are running, and the replicas of each shard have fully applied
    /// the same log.
    pub fn are_caught_up(&self) -> bool {
        let mut indexes = BTreeMap::new();
        self.agree_on_topology()
            && self.members().all(|(_, node)| {
                let status = node.shard.status();
                let applied = status.applied.map(|position| position.index);
                *indexes.entry(shard_of(&node)).or_insert(applied) == applied
                    && status.last_index == applied
                    && node.shard.has_valid_state()
            })
    }

    /// Returns the applied index and state digest of every running member.
    pub fn replicas(&self) -> Vec<Replica> {
        let replica = |(node_index, node): (usize, Rc<Server>)| Replica {
            node: self.machines[node_index].name.clone(),
            shard: shard_of(&node),
            index: node.shard.status().applied.map_or(LogIndex::FIRST, |position| position.index),
            digest: testing::engine(&node.shard).unchecked().borrow().digest(),
        };
        self.members().map(replica).collect()
    }

    /// Returns a node that has found its state to differ from that of its shard.
    pub fn diverged(&self) -> Option<usize> {
        let (node_index, _) = self.running().find(|(_, node)| node.shard.has_diverged())?;
        Some(node_index)
    }

    /// Returns whether no running member knows of a slot migration in progress.
    pub fn migrations_finished(&self) -> bool {
        self.members().all(|(_, node)| node.shard.cluster().view.topology().migrations().is_empty())
    }

    /// The members whose shard is resuming after a quorum has restarted, with their roles.
    pub fn resuming(&self) -> impl Iterator<Item = (usize, Role)> + '_ {
        self.members().filter_map(|(index, node)| {
            let group = node.shard.try_group().filter(|group| group.is_resuming())?;
            Some((index, group.watch().borrow().role))
        })
    }

    /// A member whose shard has stopped because a vote could not be stored.
    pub fn stopped_by_vote(&self) -> Option<usize> {
        let has_stopped = |node: &Server| {
            let Some(group) = node.shard.try_group() else { return false };
            group.is_out_of_space()
                && group.watch().borrow().fault.as_ref().is_some_and(|it| it.contains(WRITE_VOTE))
        };
        let mut members = self.members();
        let stopped = members.find(|(_, it)| has_stopped(it));
        stopped.map(|(index, _)| index)
    }

    /// Returns whether every member serves the slots of its shard, and has no keys of other slots.
    /// A slot that has migrated to the shard must also have keys or a record of its arrival.
    pub fn slots_match_topology(&self) -> bool {
        self.members().all(|(_, node)| {
            let (view, engine) = (&node.shard.cluster().view, testing::engine(&node.shard));
            let (topology, engine) = (view.topology(), engine.unchecked().borrow());
            let (keyspace, shard) = (engine.keyspace(), Some(view.shard_id()));
            let moved =
                topology.finished_migrations().iter().filter(|job| job.phase == Phase::Moved);
            let moved: SlotSet = moved.flat_map(Migration::slots).collect();
            Slot::all().all(|slot| {
                let is_empty = keyspace.database(0).slot_len(slot) == 0;
                if topology.shard_of(slot).map(|owner| owner.id) == shard {
                    let is_forgotten = moved.contains(slot)
                        && is_empty
                        && keyspace.slots().attempt(slot).is_none();
                    keyspace.slots().serves(slot) && !is_forgotten
                } else {
                    is_empty
                }
            })
        })
    }

    /// Reports each member's applied index and slot states to the ownership checker. A member
    /// without a valid state serves nothing, and its index advances without its slot states.
    ///
    /// # Errors
    /// See [`SlotOwnership::observe`].
    pub fn report_ownership(&self, owners: &mut SlotOwnership) -> Result<(), String> {
        for (_, node) in self.members().filter(|(_, node)| node.shard.has_valid_state()) {
            let Some(index) = node.shard.try_group().and_then(|group| group.status().applied)
            else {
                continue;
            };
            // A speculation changes no slot state, and its leader may be the only valid replica.
            let Ok(engine) = testing::engine(&node.shard).unchecked().try_borrow() else {
                continue;
            };
            owners.observe(&shard_of(&node), index.index, &engine)?;
        }
        Ok(())
    }

    /// Checks that no member holds keys of a slot that its shard does not own.
    ///
    /// # Errors
    /// See [`SlotOwnership::check_keys`].
    pub fn check_keys(&self, owners: &SlotOwnership) -> Result<(), String> {
        self.members().try_for_each(|(_, node)| {
            owners.check_keys(&shard_of(&node), &testing::engine(&node.shard).unchecked().borrow())
        })
    }

    /// Simulates a power loss: stops the node and discards unsynced data.
    pub fn crash(&mut self, sim: &mut Sim<'static>, node_index: usize) {
        let machine = &self.machines[node_index];
        if machine.is_up.replace(false) {
            sim.crash(machine.name.as_str());
        }
        machine.is_losing_power.set(false);
        machine.disk.crash(self.rng.next_u64());
    }

    /// Powers a machine off until [`Nodes::return_lost`].
    pub fn lose(&mut self, sim: &mut Sim<'static>, node_index: usize) {
        self.machines[node_index].is_lost.set(true);
        self.crash(sim, node_index);
    }

    /// Starts all lost machines at once, and returns their indexes.
    pub fn return_lost(&mut self, sim: &mut Sim<'static>) -> Vec<usize> {
        let lost = (0..self.machines.len()).filter(|node| self.machines[*node].is_lost.take());
        let lost = lost.collect();
        self.restart_stopped(sim);
        lost
    }

    /// Kills the node's process. Unsynced data survives in the page cache.
    pub fn kill(&mut self, sim: &mut Sim<'static>, node_index: usize) {
        let machine = &self.machines[node_index];
        if machine.is_losing_power.get() {
            self.crash(sim, node_index);
        } else if machine.is_up.replace(false) {
            sim.crash(machine.name.as_str());
            machine.disk.unmount();
        }
    }

    /// Restarts a node with the release that supports `version`. If an older release refuses the
    /// data directory, the node keeps its release. Returns false if it already has that release.
    pub fn install(&mut self, sim: &mut Sim<'static>, node_index: usize, version: u32) -> bool {
        let machine = Rc::clone(&self.machines[node_index]);
        let (installed, was_up) = (machine.supported_version.get(), machine.is_up.get());
        if version == installed {
            return false;
        }
        self.kill(sim, node_index);
        let (disk, dir) = (machine.disk.mount(), Path::new(DATA_DIR));
        if version > installed || DataDir::open_as_release(&disk, dir, [0; 20], version).is_ok() {
            machine.supported_version.set(version);
        }
        if was_up {
            self.restart(sim, node_index);
        }
        true
    }

    /// Marks nodes that exited on their own as down, and returns a trace line for each. Those that
    /// have aborted are restarted at once, as by a service manager.
    pub fn reap_exited(&mut self, sim: &mut Sim<'static>) -> Vec<String> {
        let mut exited = Vec::new();
        for node_index in 0..self.machines.len() {
            if let Some(reason) = self.machines[node_index].exit_reason.take() {
                self.kill(sim, node_index);
                if reason == ABORTED {
                    self.restart(sim, node_index);
                }
                exited.push(format!("{} exited: {reason}", self.machines[node_index].name));
            }
        }
        exited
    }

    /// Triggers a snapshot. A run is too short to reach the automatic threshold.
    pub fn trigger_snapshot(&self, node_index: usize) {
        self.machines[node_index].snapshot_trigger.notify_one();
    }

    /// Starts every node that is down.
    pub fn restart_stopped(&mut self, sim: &mut Sim<'static>) {
        (0..self.machines.len()).for_each(|node_index| self.restart(sim, node_index));
    }

    /// Starts a node if it is down and not lost.
    pub fn restart(&self, sim: &mut Sim<'static>, node_index: usize) {
        let machine = &self.machines[node_index];
        if !machine.is_lost.get() && !machine.is_up.replace(true) {
            sim.bounce(machine.name.as_str());
        }
    }
}

/// Returns the ID of the node's shard.
pub fn shard_of(node: &Server) -> String {
    node.shard.cluster().view.shard_id().to_string()
}
