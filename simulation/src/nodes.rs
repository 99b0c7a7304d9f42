//! Control and inspection of the simulated machines from outside the simulated network.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use quoris_gateway::Gateway;
use quoris_shard::ENGINE_VERSION;
use quoris_storage::MemoryDisk;
use quoris_topology::Topology;
use turmoil::Sim;

use crate::corruption::Corruption;
use crate::invariants::replica_equality::Replica;
use crate::invariants::slot_ownership::SlotOwnership;
use crate::machine::Machine;
use crate::profile::ClusterSpec;
use crate::random::Random;

/// The port that clients connect to on every node.
pub const PORT: u16 = 7000;
/// The cluster bus port of every node.
pub const BUS_PORT: u16 = 17000;

/// All machines of a run, whether or not their nodes are running.
pub struct Nodes {
    machines: Vec<Rc<Machine>>,
    seeds: SeedNodes,
    random: Random,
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
        self.0.borrow().iter().any(|known| known == address)
    }

    pub fn add(&self, address: String) {
        if !self.contains(&address) {
            self.0.borrow_mut().push(address);
        }
    }

    pub fn remove(&self, address: &str) {
        self.0.borrow_mut().retain(|known| known != address);
    }
}

impl Nodes {
    /// Adds machines with empty disks to the simulation and starts their nodes. All but the spares
    /// become seed nodes.
    pub fn start(sim: &mut Sim<'static>, spec: ClusterSpec, seed: u64) -> Nodes {
        let mut random = Random::new(seed);
        let (mut machines, seeds) = (Vec::new(), SeedNodes::default());
        for number in 0..spec.nodes() {
            let name = format!("node{number}");
            let ip = sim.lookup(name.as_str()).to_string();
            if number < spec.nodes() - spec.spares {
                seeds.add(format!("{ip}:{PORT}"));
            }
            let (is_up, engine_version) = (Cell::new(true), Cell::new(spec.engine_version));
            let machine = Rc::new(Machine {
                name,
                ip,
                engine_version,
                is_up,
                appendfsync: spec.appendfsync,
                timeout_ms: Cell::new(spec.timeout_ms),
                ..Machine::default()
            });
            let (entropy, boots) = (random.next_u64(), Cell::new(0));
            let host = Rc::clone(&machine);
            sim.host(machine.name.clone(), move || {
                boots.set(boots.get() + 1);
                Rc::clone(&host).run(Random::new(entropy).fork(boots.get()))
            });
            machines.push(machine);
        }
        Nodes { machines, seeds, random }
    }

    /// Returns the turmoil host names.
    pub fn names(&self) -> Vec<String> {
        self.machines.iter().map(|machine| machine.name.clone()).collect()
    }

    pub fn ips(&self) -> Vec<String> {
        self.machines.iter().map(|machine| machine.ip.clone()).collect()
    }

    pub fn seeds(&self) -> SeedNodes {
        self.seeds.clone()
    }

    pub fn disk(&self, at: usize) -> &MemoryDisk {
        &self.machines[at].disk
    }

    /// Makes every `fsync` a no-op. Used only to test the checkers.
    pub fn ignore_syncs(&self) {
        self.machines.iter().for_each(|machine| machine.disk.ignore_syncs(true));
    }

    /// Sets the offset of a machine's wall clock.
    pub fn set_clock(&self, at: usize, ahead_ms: i64) {
        self.machines[at].clock.ahead_ms.set(ahead_ms);
    }

    /// Sets the drift of a machine's boot clock, in parts per thousand, from simulated time `now`
    /// on.
    pub fn set_drift(&self, at: usize, now: Duration, thousandths: i32) {
        self.machines[at].clock.set_drift(now, thousandths);
    }

    /// Restarts a node with a new `cluster-node-timeout`. A stopped node stays stopped.
    pub fn set_timeout(&mut self, sim: &mut Sim<'static>, at: usize, timeout_ms: u64) {
        self.machines[at].timeout_ms.set(timeout_ms);
        if self.machines[at].is_up.get() {
            self.kill(sim, at);
            self.restart(sim, at);
        }
    }

    /// Sets the fsync latency of a machine's log; `None` restores a healthy disk.
    pub fn set_sync_time(&self, at: usize, time: Option<Duration>) {
        let ms = time.map_or(0, |time| time.as_millis() as u64);
        self.machines[at].sync_ms.store(ms, Ordering::Relaxed);
    }

    /// Flips a bit in a closed file after undoing any earlier corruption. Returns a description for
    /// the trace.
    pub fn corrupt(&self, at: usize, random: &mut Random) -> Option<String> {
        let machine = &self.machines[at];
        self.undo_corruption(at);
        let corruption = Corruption::inject(&machine.disk, random)?;
        let description = format!("{corruption:?}");
        *machine.corruption.borrow_mut() = Some(corruption);
        Some(description)
    }

    /// Undoes the injected corruption if the file still exists.
    pub fn undo_corruption(&self, at: usize) {
        let machine = &self.machines[at];
        if let Some(corruption) = machine.corruption.take() {
            corruption.undo(&machine.disk);
        }
    }

    /// Arranges for the data directory to be wiped, as an operator would do, if the node refuses to
    /// start.
    pub fn wipe_if_refused(&self, at: usize) {
        self.machines[at].has_lost_files.set(true);
    }

    /// Whether every machine runs a member that votes in both of its groups.
    pub fn all_vote(&self) -> bool {
        let votes = |node: &Gateway| {
            node.shard.try_group().is_some_and(|group| group.is_voter())
                && node.cluster().topology_group().is_some_and(|group| group.is_voter())
        };
        self.members().filter(|(_, node)| votes(node)).count() == self.machines.len()
    }

    /// Returns the running nodes with their indexes.
    pub fn running(&self) -> impl Iterator<Item = (usize, Rc<Gateway>)> + '_ {
        let running = |(at, machine): (usize, &Rc<Machine>)| Some((at, machine.node()?));
        self.machines.iter().enumerate().filter_map(running)
    }

    /// Returns the Raft status of each running node, for diagnosing a failed run.
    pub fn describe(&self) -> Vec<String> {
        let describe_node = |(at, node): (usize, Rc<Gateway>)| {
            let shard = node.shard.try_group().map(|group| group.status());
            let topology = node.cluster().topology_group().map(|group| group.status());
            format!("{}: {shard:?}, topology {topology:?}", self.machines[at].name)
        };
        self.running().map(describe_node).collect()
    }

    /// Returns the running nodes that are cluster members.
    fn members(&self) -> impl Iterator<Item = (usize, Rc<Gateway>)> + '_ {
        self.running().filter(|(_, node)| {
            let cluster = node.cluster();
            !cluster.formation().is_standalone() && !cluster.is_removed()
        })
    }

    /// Returns the topology with the highest epoch among the running members.
    pub fn topology(&self) -> Option<Rc<Topology>> {
        let known = self.members().map(|(_, node)| node.cluster().topology());
        known.filter(|known| known.cluster_id().is_some()).max_by_key(|known| known.epoch())
    }

    /// Returns the ID of a node if it is a running member.
    pub fn member_id(&self, at: usize) -> Option<String> {
        let (_, node) = self.members().find(|(member, _)| *member == at)?;
        Some(node.cluster().formation().me().to_string())
    }

    /// Returns the running nodes that belong to no cluster.
    pub fn spares(&self) -> Vec<usize> {
        let alone = self.running().filter(|(_, node)| node.cluster().formation().is_standalone());
        alone.map(|(at, _)| at).collect()
    }

    /// Returns the nodes that currently consider themselves shard leaders.
    pub fn leaders(&self) -> Vec<usize> {
        self.members().filter(|(_, node)| node.shard.is_leader()).map(|(at, _)| at).collect()
    }

    /// Returns the applied index and state digest of every member, or `None` until all members are
    /// running and the replicas of each shard have fully applied the same log.
    pub fn replicas(&self) -> Option<Vec<Replica>> {
        let topology = self.topology()?;
        let members: Vec<_> = self.members().collect();
        if members.len() != topology.nodes().len() {
            return None;
        }
        let mut indexes = BTreeMap::new();
        for (_, node) in &members {
            let status = node.shard.status();
            let index = status.applied?.index;
            let shard = node.cluster().formation().shard().id;
            let is_behind = *indexes.entry(shard).or_insert(index) != index;
            if is_behind || status.last_index != Some(index) {
                return None;
            }
        }
        let replica = |(at, node): &(usize, Rc<Gateway>)| {
            let shard = node.cluster().formation().shard().id;
            Replica {
                node: self.machines[*at].name.clone(),
                shard: shard.to_string(),
                index: indexes[&shard],
                digest: node.shard.engine.borrow().digest(),
            }
        };
        Some(members.iter().map(replica).collect())
    }

    /// Returns whether no running member knows of a slot migration in progress.
    pub fn migrations_finished(&self) -> bool {
        self.members().all(|(_, node)| node.cluster().topology().migrations().is_empty())
    }

    /// Reports each member's applied index and slot states to the ownership checker.
    ///
    /// # Errors
    /// See [`SlotOwnership::observe`].
    pub fn report_ownership(&self, owners: &mut SlotOwnership) -> Result<(), String> {
        for (_, node) in self.members() {
            let Some(index) = node.shard.try_group().and_then(|group| group.status().applied)
            else {
                continue;
            };
            let Ok(engine) = node.shard.engine.try_borrow() else { continue };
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
            owners.check_keys(&shard_of(&node), &node.shard.engine.borrow())
        })
    }

    /// Simulates a power loss: stops the node and discards unsynced data.
    pub fn crash(&mut self, sim: &mut Sim<'static>, at: usize) {
        let machine = &self.machines[at];
        if machine.is_up.replace(false) {
            sim.crash(machine.name.as_str());
        }
        machine.disk.crash(self.random.next_u64());
    }

    /// Kills the node's process. Unsynced data survives in the page cache.
    pub fn kill(&mut self, sim: &mut Sim<'static>, at: usize) {
        let machine = &self.machines[at];
        if machine.is_up.replace(false) {
            sim.crash(machine.name.as_str());
            machine.disk.unmount();
        }
    }

    /// Restarts a node with the latest engine version. Returns false if it already has that
    /// version.
    pub fn upgrade(&mut self, sim: &mut Sim<'static>, at: usize) -> bool {
        let is_old = self.machines[at].engine_version.replace(ENGINE_VERSION) != ENGINE_VERSION;
        if is_old && self.machines[at].is_up.get() {
            self.kill(sim, at);
            self.restart(sim, at);
        }
        is_old
    }

    /// Marks nodes that exited on their own as down, and returns a trace line for each.
    pub fn reap_exited(&mut self, sim: &mut Sim<'static>) -> Vec<String> {
        let mut exited = Vec::new();
        for at in 0..self.machines.len() {
            if let Some(reason) = self.machines[at].exit_reason.take() {
                self.kill(sim, at);
                exited.push(format!("{} exited: {reason}", self.machines[at].name));
            }
        }
        exited
    }

    /// Triggers a snapshot. A run is too short to reach the automatic threshold.
    pub fn snapshot(&self, at: usize) {
        self.machines[at].snapshot.notify_one();
    }

    /// Starts every node that is down.
    pub fn restart_all(&mut self, sim: &mut Sim<'static>) {
        (0..self.machines.len()).for_each(|at| self.restart(sim, at));
    }

    fn restart(&self, sim: &mut Sim<'static>, at: usize) {
        let machine = &self.machines[at];
        if !machine.is_up.replace(true) {
            sim.bounce(machine.name.as_str());
        }
    }
}

/// Returns the ID of the node's shard.
fn shard_of(node: &Gateway) -> String {
    node.cluster().formation().shard().id.to_string()
}
