//! Disasters, and their repair by the procedure of `cluster-cli recover`.
//!
//! Each disaster is chosen so that a correct recovery loses no acknowledged write, and all invariants
//! still hold:
//!
//! - When a shard loses its majority, the node with the most recent log survives.
//! - When a shard loses all nodes, the operator has a backup of its last state.
//! - A poison command has no effect of its own.
//!
//! The topology group gets no such care: it may lose its quorum and its latest entries. The operator
//! interrupts the procedure at random and runs it again.

use std::io;
use std::rc::Rc;
use std::time::Duration;

use quoris_commands::Server;
use quoris_engine::keyspace::rdb;
use quoris_engine::{Engine, Slot, SlotState};
use quoris_recovery::{CallError, Error, Ownership, Recovery, Transport};
use quoris_resp::Reply;
use quoris_shard::testing;
use quoris_topology::migration::Phase;
use quoris_topology::{Node, Topology};
use quoris_types::ReplyCode;
use tokio::time::{sleep, timeout};

use super::{Fault, describe, event, pick_index};
use crate::client::{connect, query};
use crate::harness::Harness;
use crate::nodes::{Nodes, shard_of};
use crate::profile::ClusterSpec;
use crate::random::Random;
use crate::trace::Trace;

pub(super) const STEP_TIMEOUT: Duration = Duration::from_secs(3);
pub(super) const RETRY_DELAY: Duration = Duration::from_millis(200);

/// A key of a lost shard.
pub(super) struct SavedKey {
    slot: Slot,
    /// The commands that restore it.
    commands: [Vec<Vec<u8>>; 2],
}

/// The permanent loss of all nodes of a shard.
pub fn lose_shard(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let shard = pick_index(rng, spec.shards);
    let seed = rng.next_u64();
    event(describe!(LoseShard, shard, seed), move |harness| {
        let Some(topology) = undisturbed_topology(harness) else { return };
        let shard = topology.shards().get(shard).filter(|_| topology.shards().len() > 1);
        let Some(shard) = shard.map(|shard| shard.id) else { return };
        let members = harness.nodes.members().filter(|(_, it)| shard_of(it) == shard.to_string());
        let (victims, members): (Vec<_>, Vec<_>) = members.unzip();
        // A leader of the newest term has applied all acknowledged writes.
        let is_current = |node: &&Rc<Server>| {
            let status = node.shard.status();
            node.shard.has_valid_state()
                && status.raft_state.is_ready_leader
                && members
                    .iter()
                    .all(|it| it.shard.status().raft_state.term <= status.raft_state.term)
        };
        let Some(leader) = members.iter().find(is_current) else { return };
        let Ok(engine) = testing::engine(&leader.shard).try_borrow() else { return };
        // The recovery would prefer the source's outdated copy of slots that were just received.
        let mut received = topology.migrations().iter().filter(|job| job.to == shard);
        let is_served = |slot| engine.keyspace().slots().state(slot) == SlotState::Served;
        if received.any(|job| job.is_decided() && job.slots().any(is_served)) {
            return;
        }
        let backup = save_keys(&engine);
        drop(engine);
        drop(members);
        lose(harness, &victims);
        harness.lost_shards.push(shard.to_string());
        start_recovery(harness, Some(backup), seed);
    })
}

/// Sends a command that crashes every replica of a node's shard.
pub fn poison(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let member = pick_index(rng, spec.node_count());
    event(format!("Poison({member:?})"), move |harness| {
        let Some(node) = harness.nodes.machine(member).running_server() else { return };
        let mut members = harness.nodes.members();
        let leader =
            members.find(|(_, it)| shard_of(it) == shard_of(&node) && it.shard.is_leader());
        let Some((leader, _)) = leader else { return };
        harness.panics.allow_injected("the recovery from a poison command is under test");
        harness.spawn_admin_task(async move |admin| {
            let _ = query(&admin.address(leader), &["DEBUG", "ABORT-ON-APPLY"], STEP_TIMEOUT).await;
        });
    })
}

pub fn lose_majority(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    // The position of the affected shard in the topology, or `None` for all shards.
    let shard = rng.percent(50).then(|| pick_index(rng, spec.shards));
    // Chooses the times at which the operator interrupts the procedure.
    let seed = rng.next_u64();
    event(describe!(LoseMajority, shard, seed), move |harness| {
        let Some(topology) = undisturbed_topology(harness) else { return };
        let shards = topology.shards().iter().enumerate();
        let shards = shards.filter(|(index, _)| shard.is_none_or(|shard| shard == *index));
        let victims: Vec<usize> = shards
            .flat_map(|(_, shard)| majority_of(&harness.nodes, &shard.id.to_string()))
            .collect();
        if !victims.is_empty() {
            lose(harness, &victims);
            start_recovery(harness, None, seed);
        }
    })
}

/// Starts a recovery if a node is in safe mode, as `cluster-cli doctor` advises.
pub fn recover_from_safe_mode(harness: &mut Harness) {
    let is_in_safe_mode =
        |(_, node): (_, Rc<Server>)| node.shard.cluster().membership.is_in_safe_mode();
    if !harness.is_recovering.get() && harness.nodes.members().any(is_in_safe_mode) {
        start_recovery(harness, None, harness.sim.elapsed().as_millis() as u64);
    }
}

/// Returns the topology unless a recovery is running, a member is down so that its log cannot be
/// inspected, or a member has not received the topology group's log, for which `cluster-cli create`
/// would still wait.
fn undisturbed_topology(harness: &Harness) -> Option<Rc<Topology>> {
    let topology = harness.nodes.topology().filter(|_| !harness.is_recovering.get())?;
    let has_topology_log = |(_, node): &(usize, Rc<Server>)| {
        let group = node.shard.cluster().groups.topology_group();
        group.is_some_and(|group| group.status().last_index.is_some())
    };
    let are_all_ready =
        harness.nodes.members().filter(has_topology_log).count() >= topology.nodes().len();
    are_all_ready.then_some(topology)
}

fn lose(harness: &mut Harness, victims: &[usize]) {
    harness.log(&format!("nodes {victims:?} are lost"));
    victims.iter().for_each(|node| harness.nodes.lose(&mut harness.sim, *node));
}

fn save_keys(engine: &Engine) -> Vec<SavedKey> {
    let mut keys = Vec::new();
    for number in 0..engine.keyspace().database_count() {
        let database = engine.keyspace().database(number);
        for slot in Slot::all().filter(|_| !database.is_empty()) {
            for entry in database.slot_entries(slot) {
                let select = vec!["SELECT".into(), number.to_string().into()];
                let expiry = entry.expire_at_ms().unwrap_or(0).to_string().into();
                let (key, value) = (entry.key().to_vec(), rdb::dump(entry));
                let restore = vec!["RESTORE".into(), key, expiry, value, "ABSTTL".into()];
                keys.push(SavedKey { slot, commands: [select, restore] });
            }
        }
    }
    keys
}

/// Runs the procedure on all nodes that are not lost, until it has succeeded. `backup` has the keys
/// of a lost shard.
fn start_recovery(harness: &mut Harness, backup: Option<Vec<SavedKey>>, seed: u64) {
    let machines = harness.nodes.machines();
    let survivors = (0..machines.len()).filter(|node| {
        let machine = &machines[*node];
        !machine.is_lost.get()
            && machine.running_server().is_none_or(|it| !it.shard.cluster().membership.is_removed())
    });
    let survivors: Vec<usize> = survivors.collect();
    let (is_recovering, trace) = (Rc::clone(&harness.is_recovering), harness.trace.clone());
    is_recovering.set(true);
    harness.spawn_admin_task(async move |admin| {
        let addresses = survivors.iter().map(|node| admin.address(*node)).collect();
        Operator { addresses, backup, trace }.recover_with_interruptions(Random::new(seed)).await;
        is_recovering.set(false);
    });
}

/// Returns enough members of the shard to break its quorum, and spares those with the most recent
/// logs. Returns none unless all members are voters.
pub(super) fn majority_of(nodes: &Nodes, shard: &str) -> Vec<usize> {
    let members: Vec<_> = nodes.members().filter(|(_, node)| shard_of(node) == shard).collect();
    let statuses = members.iter().map(|(index, node)| (*index, node.shard.status()));
    let mut statuses: Vec<_> = statuses.collect();
    let is_stable = statuses.iter().all(|(_, status)| {
        status.raft_state.voters.len() == members.len() && !status.raft_state.is_joint
    });
    // A leader that has committed an entry of the newest term has all acknowledged writes.
    let term = statuses.iter().map(|(_, status)| status.raft_state.term).max();
    let is_leader = |status: &quoris_consensus::GroupStatus| {
        status.raft_state.is_ready_leader && Some(status.raft_state.term) == term
    };
    let Some((_, leader)) = statuses.iter().find(|(_, status)| is_leader(status)) else {
        return Vec::new();
    };
    // So does a follower that has matched its whole log. It is preferred, as the harder case.
    let complete = |node: usize| {
        let id = members.iter().find(|(index, _)| *index == node)?.1.shard.cluster().view.raft_id();
        leader.replicated.get(&id)?.filter(|matched| Some(matched.index) == leader.last_index)
    };
    let survivor = statuses.iter().find(|(node, _)| complete(*node).is_some());
    let survivor =
        survivor.or(statuses.iter().find(|(_, status)| is_leader(status))).map(|it| it.0);
    statuses.retain(|(node, _)| Some(*node) != survivor);
    let count = if is_stable { members.len().div_ceil(2) } else { 0 };
    statuses.into_iter().take(count).map(|(node, _)| node).collect()
}

pub(super) struct Operator {
    /// The client addresses of the survivors.
    pub(super) addresses: Vec<String>,
    pub(super) backup: Option<Vec<SavedKey>>,
    pub(super) trace: Trace,
}

impl Operator {
    pub(super) fn log(&self, line: &str) {
        self.trace
            .add_line(turmoil::sim_elapsed().unwrap_or_default(), &format!("recover: {line}"));
    }

    async fn recover_with_interruptions(&self, mut rng: Random) {
        loop {
            let limit = if rng.percent(50) { rng.millis(1, 1500) } else { Duration::MAX };
            let outcome = match timeout(limit, self.recover(rng.next_u64())).await {
                Ok(Ok(()) | Err(Error::NothingToRecover)) => return self.report("done"),
                Ok(Err(error)) => error.to_string(),
                Err(_) => "interrupted".to_owned(),
            };
            self.report(&outcome);
            sleep(RETRY_DELAY).await;
        }
    }

    async fn recover(&self, run: u64) -> Result<(), Error> {
        let mut recovery =
            Recovery::diagnose(self, &self.addresses, None, run, STEP_TIMEOUT).await?;
        recovery.plan().steps.iter().for_each(|step| self.report(step));
        recovery.restore_quorums().await?;
        let mut ownership = recovery.reconcile_slots().await?;
        match (&mut ownership, &self.backup) {
            (Some(ownership), Some(backup)) => self.restore(&recovery, ownership, backup).await?,
            (Some(it), None) => assert!(
                it.missing.is_empty() && is_outdated_only_at_targets(it, recovery.topology()),
                "the shards have lost nothing, but the recovery finds {it:?}"
            ),
            (None, _) => {}
        }
        recovery.complete(ownership).await
    }

    /// Gives the missing slots to the first surviving shard, and restores their keys.
    async fn restore(
        &self,
        recovery: &Recovery<&Self>,
        ownership: &mut Ownership,
        backup: &[SavedKey],
    ) -> Result<(), Error> {
        let (slots, shard) = (ownership.missing.clone(), recovery.surviving_shards()[0]);
        if slots.is_empty() {
            return Ok(());
        }
        recovery.assign_missing(ownership, shard, &slots).await?;
        let keys: Vec<_> = backup.iter().filter(|key| slots.contains(key.slot)).collect();
        let mut errors = Vec::new();
        for node in recovery.topology().nodes().filter(|node| node.shard == shard) {
            let (address, request) =
                (self.address_of(node), recovery.begin_restore_request(node.id));
            match timeout(STEP_TIMEOUT, send_keys(&address, &request, &keys)).await {
                Ok(Ok(())) => return Ok(()),
                error => errors.push(format!("{address}: {error:?}")),
            }
        }
        Err(Error::Unfinished(errors.join(", ")))
    }
}

/// Whether every slot that is reported as outdated goes to the target of a migration that has moved
/// it. If the target has lost its quorum before it served the slot, the recovery cannot know that the
/// surviving log has all keys. The workloads check that it has.
fn is_outdated_only_at_targets(ownership: &Ownership, topology: &Topology) -> bool {
    let mut unexplained = ownership.outdated.clone();
    for job in topology.migrations().iter().filter(|job| job.phase == Phase::Moved) {
        let Some(owned) = ownership.owners.get(&job.to) else { continue };
        job.slots()
            .filter(|slot| owned.contains(*slot))
            .for_each(|slot| _ = unexplained.remove(slot));
    }
    unexplained.is_empty()
}

async fn send_keys(address: &str, begin_restore: &str, keys: &[&SavedKey]) -> io::Result<()> {
    let mut conn = connect(address).await?;
    let begin = vec!["CLUSTER".into(), "RECOVER".into(), begin_restore.into()];
    for command in [&begin].into_iter().chain(keys.iter().flat_map(|key| &key.commands)) {
        if let Reply::Error(error) = conn.query(command).await? {
            return Err(io::Error::other(error));
        }
    }
    Ok(())
}

impl Transport for &Operator {
    async fn call(&self, address: &str, request: &str) -> Result<Vec<u8>, CallError> {
        match query(address, &["CLUSTER", "RECOVER", request], STEP_TIMEOUT).await {
            Ok(Reply::Bulk(reply)) => Ok(reply),
            reply => Err(CallError {
                message: format!("{address}: {reply:?}"),
                code: reply.ok().and_then(|reply| ReplyCode::of(reply.as_error()?)),
            }),
        }
    }

    fn address_of(&self, node: &Node) -> String {
        format!("{}:{}", node.host, node.port)
    }

    fn report(&self, step: &str) {
        self.log(step);
    }
}
