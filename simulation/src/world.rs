//! The machines of a run, seen from outside the simulated network.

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

use crate::damage::Damage;
use crate::invariants::one_owner_for_each_slot::Owners;
use crate::invariants::replicas_are_equal::Replica;
use crate::machine::Machine;
use crate::random::Random;
use crate::theme::Shape;

/// The port that clients connect to on every node.
pub const PORT: u16 = 7000;
/// The port of the bus on every node.
pub const BUS_PORT: u16 = 17000;

/// All machines, with nodes or without.
pub struct Nodes {
    machines: Vec<Rc<Machine>>,
    seeds: Seeds,
    random: Random,
}

/// `host:port` of the nodes that clients know, which an operator keeps up to date. All clones are the
/// same list.
#[derive(Clone, Debug, Default)]
pub struct Seeds(Rc<RefCell<Vec<String>>>);

impl Seeds {
    /// All of them; never none.
    pub fn all(&self) -> Vec<String> {
        self.0.borrow().clone()
    }

    /// Whether clients may turn to this node.
    pub fn has(&self, address: &str) -> bool {
        self.0.borrow().iter().any(|known| known == address)
    }

    /// Clients may turn to this node from now on.
    pub fn add(&self, address: String) {
        if !self.has(&address) {
            self.0.borrow_mut().push(address);
        }
    }

    /// Clients must not turn to this node any more.
    pub fn remove(&self, address: &str) {
        self.0.borrow_mut().retain(|known| known != address);
    }
}

impl Nodes {
    /// Adds machines with empty nodes to the simulation, and starts them. Clients know those that are
    /// to form the cluster.
    pub fn start(sim: &mut Sim<'static>, shape: Shape, seed: u64) -> Nodes {
        let mut random = Random::new(seed);
        let (mut machines, seeds) = (Vec::new(), Seeds::default());
        for number in 0..shape.nodes() {
            let name = format!("node{number}");
            let ip = sim.lookup(name.as_str()).to_string();
            if number < shape.nodes() - shape.spares {
                seeds.add(format!("{ip}:{PORT}"));
            }
            let (is_up, release) = (Cell::new(true), Cell::new(shape.release));
            let machine = Rc::new(Machine {
                name,
                ip,
                release,
                is_up,
                appendfsync: shape.appendfsync,
                timeout_ms: Cell::new(shape.timeout_ms),
                ..Machine::default()
            });
            let (entropy, lives) = (random.next_u64(), Cell::new(0));
            let host = Rc::clone(&machine);
            sim.host(machine.name.clone(), move || {
                lives.set(lives.get() + 1);
                Rc::clone(&host).run(Random::new(entropy).fork(lives.get()))
            });
            machines.push(machine);
        }
        Nodes { machines, seeds, random }
    }

    /// The host names.
    pub fn names(&self) -> Vec<String> {
        self.machines.iter().map(|machine| machine.name.clone()).collect()
    }

    /// Their addresses, without ports.
    pub fn ips(&self) -> Vec<String> {
        self.machines.iter().map(|machine| machine.ip.clone()).collect()
    }

    /// The nodes that clients know.
    pub fn seeds(&self) -> Seeds {
        self.seeds.clone()
    }

    /// The disk of a machine.
    pub fn disk(&self, at: usize) -> &MemoryDisk {
        &self.machines[at].disk
    }

    /// Makes every `fsync` a lie: for the test that shows that this is noticed.
    pub fn ignore_syncs(&self) {
        self.machines.iter().for_each(|machine| machine.disk.ignore_syncs(true));
    }

    /// Has the clock of a machine show another time than it is.
    pub fn set_clock(&self, at: usize, ahead_ms: i64) {
        self.machines[at].clock.ahead_ms.set(ahead_ms);
    }

    /// Has the boot clock of a machine run too fast or too slow from simulated time `now` on.
    pub fn set_drift(&self, at: usize, now: Duration, thousandths: i32) {
        self.machines[at].clock.set_drift(now, thousandths);
    }

    /// Restarts a node with another `cluster-node-timeout`. One that is down stays down.
    pub fn set_timeout(&mut self, sim: &mut Sim<'static>, at: usize, timeout_ms: u64) {
        self.machines[at].timeout_ms.set(timeout_ms);
        if self.machines[at].is_up.get() {
            self.kill(sim, at);
            self.restart(sim, at);
        }
    }

    /// How long the log of a machine takes to be synced; none for a disk that is well.
    pub fn set_sync_time(&self, at: usize, time: Option<Duration>) {
        let ms = time.map_or(0, |time| time.as_millis() as u64);
        self.machines[at].sync_ms.store(ms, Ordering::Relaxed);
    }

    /// Changes a byte on the disk of a machine, in a file that was finished long ago.
    pub fn damage(&self, at: usize, random: &mut Random) -> Option<String> {
        let machine = &self.machines[at];
        self.repair(at);
        let damage = Damage::inflict(&machine.disk, random)?;
        let told = format!("{damage:?}");
        *machine.damage.borrow_mut() = Some(damage);
        Some(told)
    }

    /// Gives the disk back the byte that it had, if its file is there still.
    pub fn repair(&self, at: usize) {
        let machine = &self.machines[at];
        if let Some(damage) = machine.damage.take() {
            damage.undo(&machine.disk);
        }
    }

    /// If the node refuses its next start, its operator empties the data directory.
    pub fn wipe_if_refused(&self, at: usize) {
        self.machines[at].has_lost_files.set(true);
    }

    /// Whether every machine runs a member that votes in both of its groups.
    pub fn all_vote(&self) -> bool {
        let votes = |node: &Gateway| {
            node.shard.joined().is_some_and(|group| group.votes())
                && node.cluster().topology_group().is_some_and(|group| group.votes())
        };
        self.members().filter(|(_, node)| votes(node)).count() == self.machines.len()
    }

    /// The nodes that run.
    pub fn running(&self) -> impl Iterator<Item = (usize, Rc<Gateway>)> + '_ {
        let running = |(at, machine): (usize, &Rc<Machine>)| Some((at, machine.node()?));
        self.machines.iter().enumerate().filter_map(running)
    }

    /// What each node that runs knows of its groups, for whoever wants to know why a run got stuck.
    pub fn describe(&self) -> Vec<String> {
        let standing = |(at, node): (usize, Rc<Gateway>)| {
            let shard = node.shard.joined().map(|group| group.status());
            let topology = node.cluster().topology_group().map(|group| group.status());
            format!("{}: {shard:?}, topology {topology:?}", self.machines[at].name)
        };
        self.running().map(standing).collect()
    }

    /// The nodes that run and are members of the cluster.
    fn members(&self) -> impl Iterator<Item = (usize, Rc<Gateway>)> + '_ {
        self.running().filter(|(_, node)| {
            let cluster = node.cluster();
            !cluster.formation().is_alone() && !cluster.is_removed()
        })
    }

    /// What the member knows of the cluster that knows most.
    pub fn topology(&self) -> Option<Rc<Topology>> {
        let known = self.members().map(|(_, node)| node.cluster().topology());
        known.filter(|known| known.cluster_id().is_some()).max_by_key(|known| known.epoch())
    }

    /// The name of a node within the cluster, if it runs and is a member.
    pub fn member_id(&self, at: usize) -> Option<String> {
        let (_, node) = self.members().find(|(member, _)| *member == at)?;
        Some(node.cluster().formation().me().to_string())
    }

    /// The nodes that run and belong to no cluster.
    pub fn free(&self) -> Vec<usize> {
        let alone = self.running().filter(|(_, node)| node.cluster().formation().is_alone());
        alone.map(|(at, _)| at).collect()
    }

    /// The nodes that lead a shard of the cluster just now.
    pub fn leaders(&self) -> Vec<usize> {
        self.members().filter(|(_, node)| node.shard.leads()).map(|(at, _)| at).collect()
    }

    /// The state of every member, once all members of each shard have applied all of the same log, so
    /// that a state can be told to belong to an index. `None` while one is down or behind.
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

    /// Whether no slot is on its way, as far as every member knows.
    pub fn are_settled(&self) -> bool {
        self.members().all(|(_, node)| node.cluster().topology().migrations().is_empty())
    }

    /// Tells how far the log of each shard has come, and what it says of slots.
    ///
    /// # Errors
    /// See [`Owners::hear`].
    pub fn tell_owners(&self, owners: &mut Owners) -> Result<(), String> {
        for (_, node) in self.members() {
            let Some(index) = node.shard.joined().and_then(|group| group.status().applied) else {
                continue;
            };
            let Ok(engine) = node.shard.engine.try_borrow() else { continue };
            owners.hear(&shard_of(&node), index.index, &engine)?;
        }
        Ok(())
    }

    /// Looks for keys where none may be.
    ///
    /// # Errors
    /// See [`Owners::check_keys`].
    pub fn check_keys(&self, owners: &Owners) -> Result<(), String> {
        self.members().try_for_each(|(_, node)| {
            owners.check_keys(&shard_of(&node), &node.shard.engine.borrow())
        })
    }

    /// Cuts the power of one node.
    pub fn crash(&mut self, sim: &mut Sim<'static>, at: usize) {
        let machine = &self.machines[at];
        if machine.is_up.replace(false) {
            sim.crash(machine.name.as_str());
        }
        machine.disk.crash(self.random.next_u64());
    }

    /// Ends the process of one node.
    pub fn kill(&mut self, sim: &mut Sim<'static>, at: usize) {
        let machine = &self.machines[at];
        if machine.is_up.replace(false) {
            sim.crash(machine.name.as_str());
            machine.disk.unmount();
        }
    }

    /// Starts a node anew as one of the newest release. False if it is one already.
    pub fn upgrade(&mut self, sim: &mut Sim<'static>, at: usize) -> bool {
        let is_old = self.machines[at].release.replace(ENGINE_VERSION) != ENGINE_VERSION;
        if is_old && self.machines[at].is_up.get() {
            self.kill(sim, at);
            self.restart(sim, at);
        }
        is_old
    }

    /// Takes note of nodes that have ended by themselves: which, and why.
    pub fn ended(&mut self, sim: &mut Sim<'static>) -> Vec<String> {
        let mut ended = Vec::new();
        for at in 0..self.machines.len() {
            if let Some(words) = self.machines[at].last_words.take() {
                self.kill(sim, at);
                ended.push(format!("{} has ended: {words}", self.machines[at].name));
            }
        }
        ended
    }

    /// Has a node take a snapshot of its shard, which otherwise takes more log than a run has.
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

/// The id of the shard that a node is in.
fn shard_of(node: &Gateway) -> String {
    node.cluster().formation().shard().id.to_string()
}
