//! The state machine of the topology group.
//!
//! A change is fully validated before any field is modified, so a rejected change has no effect.
//! The result depends only on the topology and the change, so every node accepts and rejects the
//! same changes.

use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::change::{Change, Outcome, Refusal};
use crate::departure::Departure;
use crate::functions::Functions;
use crate::id::{Epoch, JobId, NodeId, ShardId, Term};
use crate::migration::{Migration, Order, Phase, Side, Step};
use crate::node::{Address, Node};
use crate::plan::{Plan, SHARD_MEMBERS_MAX, check_voters, revise_voters};
use crate::slot::{SLOT_COUNT, Slot, SlotMap, SlotRange, to_ranges};
use crate::topology::{FINISHED_JOBS_MAX, Shard, Topology};
use crate::users::{USERS_BYTES_MAX, UserChange, Users};

/// The effect of an accepted change, which determines whether the epoch advances.
enum Effect {
    Nothing,
    /// A change that clients cannot observe. The epoch stays the same.
    Quiet,
    /// A change that clients can observe. The epoch advances.
    Noticeable,
}

use Effect::{Nothing, Noticeable, Quiet};

impl Topology {
    /// Applies one entry of the topology group's log.
    pub fn apply(&mut self, change: Change) -> Outcome {
        let effect = match change {
            Change::Form(plan) => self.form(&plan),
            _ if self.cluster.is_none() => Err(Refusal::NotFormed),
            Change::SetAddress { node, address } => self.set_address(node, address),
            Change::SetLeader { shard, node, term } => self.set_leader(shard, node, term),
            Change::AddNode(node) => self.add_node(node),
            Change::AddShard(node) => self.add_shard(node),
            Change::RemoveNode { node } => self.remove_node(node),
            Change::SetSuccessor { node, successor } => self.set_successor(node, successor),
            Change::AssignSlots { shard, slots } => self.assign_slots(shard, &slots),
            Change::ReleaseSlots { shard, slots } => self.release_slots(shard, &slots),
            Change::SetVoters { voters } => self.set_voters(voters),
            Change::SetFunctions(functions) => self.set_functions(functions),
            Change::FollowFunctions { shard, version } => self.follow_functions(shard, version),
            Change::SetUsers(change) => self.set_users(change),
            Change::StartMigrations { orders, at_ms } => self.start_all(&orders, at_ms),
            Change::AdvanceMigration { id, step, at_ms } => self.advance(id, step, at_ms),
            Change::SettleMigration { id, side } => self.settle(id, side),
        };
        match effect {
            Ok(Nothing) => Outcome::Unchanged,
            Ok(Quiet) => Outcome::Applied { epoch: self.epoch },
            Ok(Noticeable) => {
                self.epoch = self.epoch.next();
                Outcome::Applied { epoch: self.epoch }
            }
            Err(refusal) => Outcome::Refused(refusal),
        }
    }

    fn form(&mut self, plan: &Plan) -> Result<Effect, Refusal> {
        match self.cluster {
            Some(cluster) if cluster == plan.cluster_id => return Ok(Nothing),
            Some(_) => return Err(Refusal::AlreadyFormed),
            None => {}
        }
        plan.validate().map_err(|error| Refusal::BadPlan(error.to_string()))?;
        *self = Self::of_plan(plan);
        Ok(Quiet)
    }

    fn set_address(&mut self, id: NodeId, address: Address) -> Result<Effect, Refusal> {
        address.check_unless_unknown().map_err(Refusal::BadAddress)?;
        let node = self.nodes.get_mut(&id).ok_or(Refusal::UnknownNode(id))?;
        if node.address() == address {
            return Ok(Nothing);
        }
        node.relocate(address);
        Ok(Noticeable)
    }

    fn set_leader(&mut self, id: ShardId, node: NodeId, term: Term) -> Result<Effect, Refusal> {
        let epoch = self.epoch.next();
        let shard = self.shard_mut(id)?;
        if term < shard.term {
            return Ok(Nothing);
        }
        if !shard.members.contains(&node) {
            return Err(Refusal::NotAMember { node, shard: id });
        }
        match shard.leader {
            Some(leader) if leader == node && term == shard.term => return Ok(Nothing),
            Some(leader) if term == shard.term => {
                return Err(Refusal::SecondLeader { shard: id, term, leader });
            }
            Some(leader) if leader == node => {
                shard.term = term;
                return Ok(Quiet);
            }
            _ => {}
        }
        shard.leader = Some(node);
        shard.term = term;
        shard.config_epoch = epoch;
        Ok(Noticeable)
    }

    fn add_node(&mut self, node: Node) -> Result<Effect, Refusal> {
        if self.is_there(&node)? {
            return Ok(Nothing);
        }
        let shard = self.shard_mut(node.shard)?;
        if shard.members.len() >= SHARD_MEMBERS_MAX {
            return Err(Refusal::FullShard(node.shard));
        }
        if !shard.has_begun() {
            return Err(Refusal::UnbegunShard(node.shard));
        }
        shard.members.push(node.id);
        self.nodes.insert(node.id, node);
        Ok(Noticeable)
    }

    fn add_shard(&mut self, node: Node) -> Result<Effect, Refusal> {
        if self.is_there(&node)? {
            return Ok(Nothing);
        }
        let id = node.shard;
        if self.shard(id).is_some() {
            return Err(Refusal::KnownShard(id));
        }
        if self.shards.len() >= usize::from(SLOT_COUNT) {
            return Err(Refusal::TooManyShards);
        }
        let config_epoch = self.epoch.next();
        let (members, leader, term) = ([node.id].into(), None, Term(0));
        let function_version = 0;
        self.shards.push(Shard { id, members, leader, term, config_epoch, function_version });
        self.nodes.insert(node.id, node);
        Ok(Noticeable)
    }

    /// Returns whether an identical node is already recorded, or an error if the node cannot be
    /// added.
    fn is_there(&self, node: &Node) -> Result<bool, Refusal> {
        node.address().check().map_err(Refusal::BadAddress)?;
        match self.node_by_raft_id(node.id.raft_id()) {
            Some(known) if known == node => Ok(true),
            Some(known) if known.id == node.id => Err(Refusal::KnownNode(node.id)),
            Some(known) => Err(Refusal::SameRaftId(known.id, node.id)),
            None if self.was_removed(node.id.raft_id()) => Err(Refusal::RemovedNode(node.id)),
            None => Ok(false),
        }
    }

    fn remove_node(&mut self, id: NodeId) -> Result<Effect, Refusal> {
        let Some(home) = self.node(id).map(|node| node.shard) else { return Ok(Nothing) };
        if self.nodes.len() == 1 {
            return Err(Refusal::LastNode(id));
        }
        let place = self.place_of(home)?;
        let is_last = self.shards[place].members == [id];
        if is_last && (!self.slots_of(home).is_empty() || self.is_in_a_job(home)) {
            return Err(Refusal::LastMember { node: id, shard: home });
        }
        if is_last {
            self.shards.remove(place);
            self.slots.close_gap(place);
            self.settle_for(home);
        } else {
            let shard = &mut self.shards[place];
            shard.members.retain(|member| *member != id);
            shard.leader = shard.leader.filter(|leader| *leader != id);
        }
        let node = self.nodes.remove(&id).expect("the node was looked up above");
        self.record_departure(Departure { node, shard_position: place, successor: None });
        self.removed.insert(id);
        self.voters.retain(|voter| *voter != id);
        if self.voters.is_empty() {
            self.voters = revise_voters(self.nodes.values(), &[], |_| true);
        }
        Ok(Noticeable)
    }

    fn set_successor(&mut self, id: NodeId, successor: NodeId) -> Result<Effect, Refusal> {
        let successor = Some(successor);
        if let Some(known) = self.departures.iter_mut().find(|known| known.node.id == id) {
            let before = core::mem::replace(&mut known.successor, successor);
            return Ok(if before == successor { Nothing } else { Quiet });
        }
        let node = self.node(id).ok_or(Refusal::UnknownNode(id))?.clone();
        let shard_position = self.place_of(node.shard)?;
        self.record_departure(Departure { node, shard_position, successor });
        Ok(Quiet)
    }

    fn assign_slots(&mut self, id: ShardId, ranges: &[SlotRange]) -> Result<Effect, Refusal> {
        let place = self.place_of(id)?;
        let moving = self.moving_slots();
        for slot in all_of(ranges)? {
            match self.shard_of(slot) {
                Some(owner) if owner.id != id => {
                    return Err(Refusal::OwnedSlot { slot, shard: owner.id });
                }
                _ => self.check_at_rest(&moving, slot)?,
            }
        }
        Ok(self.hand_over(ranges, Some(place)))
    }

    fn release_slots(&mut self, id: ShardId, ranges: &[SlotRange]) -> Result<Effect, Refusal> {
        let place = self.place_of(id)?;
        let moving = self.moving_slots();
        for slot in all_of(ranges)? {
            if self.slots.owner(slot).is_some_and(|owner| owner != place) {
                return Err(Refusal::ForeignSlot { slot, shard: id });
            }
            self.check_at_rest(&moving, slot)?;
        }
        Ok(self.hand_over(ranges, None))
    }

    fn set_voters(&mut self, voters: Vec<NodeId>) -> Result<Effect, Refusal> {
        check_voters(&voters, |node| self.node(node).is_some())
            .map_err(|error| Refusal::BadVoters(error.to_string()))?;
        if self.voters == voters {
            return Ok(Nothing);
        }
        self.voters = voters;
        Ok(Quiet)
    }

    fn set_functions(&mut self, functions: Functions) -> Result<Effect, Refusal> {
        self.place_of(functions.origin)?;
        if self.functions() == Some(&functions) {
            return Ok(Nothing);
        }
        let version = self.function_version();
        if functions.version != version + 1 {
            return Err(Refusal::OtherFunctions { version });
        }
        self.functions = Some(Arc::new(functions));
        Ok(Quiet)
    }

    fn follow_functions(&mut self, id: ShardId, version: u64) -> Result<Effect, Refusal> {
        let newest = self.function_version();
        let shard = self.shard_mut(id)?;
        if version > newest {
            return Err(Refusal::OtherFunctions { version: newest });
        }
        if version <= shard.function_version {
            return Ok(Nothing);
        }
        shard.function_version = version;
        Ok(Quiet)
    }

    fn set_users(&mut self, change: UserChange) -> Result<Effect, Refusal> {
        let version = self.user_version();
        if change.version == version && self.users().is_some_and(|users| users.reflect(&change)) {
            return Ok(Nothing);
        }
        if change.version != version + 1 {
            return Err(Refusal::OtherUsers { version });
        }
        let mut users = self.users().map_or_else(Users::default, |users| Users::clone(users));
        users.change(change);
        if users.bytes() > USERS_BYTES_MAX {
            return Err(Refusal::TooManyUsers);
        }
        self.users = Some(Arc::new(users));
        Ok(Quiet)
    }

    fn start_all(&mut self, orders: &[Order], at_ms: u64) -> Result<Effect, Refusal> {
        if orders.is_empty() {
            return Err(Refusal::NoSlots);
        }
        let before = self.migrations.len();
        for order in orders {
            if let Err(refusal) = self.start(order, at_ms) {
                self.migrations.truncate(before);
                return Err(refusal);
            }
        }
        Ok(if self.migrations.len() == before { Nothing } else { Quiet })
    }

    fn start(&mut self, order: &Order, at_ms: u64) -> Result<(), Refusal> {
        let &Order { id, slots: ref ranges, from, to } = order;
        let slots = to_ranges(all_of(ranges)?);
        let mut known = self.migrations.iter().chain(&self.finished);
        if let Some(job) = known.find(|job| job.id == id) {
            let same = (job.from, job.to, &job.slots) == (from, to, &slots);
            return if same { Ok(()) } else { Err(Refusal::KnownJob(id)) };
        }
        if from == to {
            return Err(Refusal::SameShard(to));
        }
        let source = self.place_of(from)?;
        let target = self.place_of(to)?;
        if self.shards[target].members.is_empty() {
            return Err(Refusal::EmptyShard(to));
        }
        let moving = self.moving_slots();
        for slot in all_of(ranges)? {
            if self.slots.owner(slot) != Some(source) {
                return Err(Refusal::ForeignSlot { slot, shard: from });
            }
            self.check_at_rest(&moving, slot)?;
        }
        self.migrations.push(Migration::new(order, slots, at_ms));
        Ok(())
    }

    fn advance(&mut self, id: JobId, step: Step, at_ms: u64) -> Result<Effect, Refusal> {
        let place = self.migrations.iter().position(|job| job.id == id);
        let mut job = match place {
            Some(place) => self.migrations[place].clone(),
            None => self.finished_job(id)?.clone(),
        };
        let taken = job.take(step, at_ms);
        if !taken.map_err(|misstep| Refusal::BadStep { job: id, misstep })? {
            return Ok(Nothing);
        }
        let mut effect = Quiet;
        if job.phase == Phase::Moved {
            let target = self.place_of(job.to)?;
            effect = self.hand_over(&job.slots, Some(target));
        }
        let place = place.expect("a finished job has no steps left");
        self.migrations[place] = job;
        Ok(effect)
    }

    fn settle(&mut self, id: JobId, side: Side) -> Result<Effect, Refusal> {
        let Some(place) = self.migrations.iter().position(|job| job.id == id) else {
            return self.finished_job(id).map(|_| Nothing);
        };
        let job = &mut self.migrations[place];
        if !job.is_decided() {
            return Err(Refusal::UndecidedJob(id));
        }
        if !job.settle(side) {
            return Ok(Nothing);
        }
        self.archive_settled();
        Ok(Quiet)
    }

    /// Marks a removed shard's side of its migrations as settled, since it has nothing left to
    /// clean up.
    fn settle_for(&mut self, shard: ShardId) {
        for job in &mut self.migrations {
            let side = if job.from == shard { Side::Source } else { Side::Target };
            if job.from == shard || job.to == shard {
                job.settle(side);
            }
        }
        self.archive_settled();
    }

    /// Moves settled jobs to the bounded history of finished jobs.
    fn archive_settled(&mut self) {
        let over = self.migrations.extract_if(.., |job| job.is_settled());
        self.finished.extend(over);
        let surplus = self.finished.len().saturating_sub(FINISHED_JOBS_MAX);
        self.finished.drain(..surplus);
    }

    /// Assigns slots to the shard at `position`, or unassigns them if it is `None`. Only the new
    /// owner (or, when unassigning, the previous owner) gets the new config epoch, so no two shards
    /// share one.
    fn hand_over(&mut self, ranges: &[SlotRange], place: Option<usize>) -> Effect {
        let epoch: Epoch = self.epoch.next();
        let mut effect = Nothing;
        for slot in ranges.iter().flat_map(|range| range.slots()) {
            let before = self.slots.owner(slot);
            if before == place {
                continue;
            }
            self.slots.set(slot, place);
            if let Some(changed) = place.or(before) {
                self.shards[changed].config_epoch = epoch;
            }
            effect = Noticeable;
        }
        effect
    }

    fn place_of(&self, id: ShardId) -> Result<usize, Refusal> {
        let place = self.shards.iter().position(|shard| shard.id == id);
        place.ok_or(Refusal::UnknownShard(id))
    }

    fn shard_mut(&mut self, id: ShardId) -> Result<&mut Shard, Refusal> {
        let place = self.place_of(id)?;
        Ok(&mut self.shards[place])
    }

    fn finished_job(&self, id: JobId) -> Result<&Migration, Refusal> {
        self.finished.iter().find(|job| job.id == id).ok_or(Refusal::UnknownJob(id))
    }

    fn is_in_a_job(&self, shard: ShardId) -> bool {
        let mut binding = self.migrations.iter().filter(|job| job.binds_slots());
        binding.any(|job| job.from == shard || job.to == shard)
    }

    /// Maps each slot that is locked by a migration to the job's index in `migrations`.
    fn moving_slots(&self) -> SlotMap {
        let mut moving = SlotMap::empty();
        for (place, job) in self.migrations.iter().enumerate().filter(|(_, job)| job.binds_slots())
        {
            job.slots().for_each(|slot| moving.set(slot, Some(place)));
        }
        moving
    }

    fn check_at_rest(&self, moving: &SlotMap, slot: Slot) -> Result<(), Refusal> {
        match moving.owner(slot) {
            Some(place) => Err(Refusal::MovingSlot { slot, job: self.migrations[place].id }),
            None => Ok(()),
        }
    }
}

/// Expands the ranges of a request. Rejects an empty request and one with more than 16384 slots.
fn all_of(ranges: &[SlotRange]) -> Result<impl Iterator<Item = Slot>, Refusal> {
    let slot_count: u64 = ranges.iter().map(|range| u64::from(range.slot_count())).sum();
    match slot_count {
        0 => Err(Refusal::NoSlots),
        count if count > u64::from(SLOT_COUNT) => Err(Refusal::RepeatedSlots),
        _ => Ok(ranges.iter().flat_map(|range| range.slots())),
    }
}
