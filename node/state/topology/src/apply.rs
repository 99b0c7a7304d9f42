//! The state machine of the topology group, the Raft group that replicates cluster metadata.
//!
//! A change is fully validated before any field is modified, so a rejected change has no effect.
//! The result depends only on the topology and the change, so every node accepts and rejects the
//! same changes.
//!
//! A shard's *position* is its index in [`Topology::shards`]. A *job* is a slot migration: it is
//! *decided* once it has moved its slots or was cancelled, and *settled* once both its source and
//! its target shard have cleaned up.

use alloc::string::ToString;
use alloc::sync::Arc;
use alloc::vec::Vec;

use quoris_types::feed::Feeds;
use quoris_types::{Epoch, SLOT_COUNT, Slot, SlotRange, SlotSet, Term};

use crate::change::{Change, ChangeError, ChangeOutcome};
use crate::departure::Departure;
use crate::functions::Functions;
use crate::id::{JobId, NodeId, ShardId};
use crate::migration::{Migration, MigrationSpec, Phase, Side, Step};
use crate::node::{Address, Node};
use crate::plan::{Plan, SHARD_MEMBERS_MAX, check_voters, revise_voters};
use crate::recovery::{Completion, LOST_ADDRESSES_MAX, PoisonCommand, SKIPPED_COMMANDS_MAX};
use crate::site::SITES_MAX;
use crate::slot_map::SlotMap;
use crate::topology::{FINISHED_JOBS_MAX, Shard, Topology};
use crate::users::{USERS_BYTES_MAX, UserChange, Users};

/// The effect of an accepted change, which determines whether the epoch advances.
enum Effect {
    NoChange,
    /// A change that clients cannot observe. The epoch stays the same.
    Internal,
    /// A change that clients can observe. The epoch advances.
    ClientVisible,
}

use Effect::{ClientVisible, Internal, NoChange};

impl Effect {
    fn client_visible_if(has_changed: bool) -> Effect {
        if has_changed { ClientVisible } else { NoChange }
    }
}

impl Topology {
    /// Applies one entry of the topology group's log.
    pub fn apply(&mut self, change: Change) -> ChangeOutcome {
        let (epoch, generation) = (self.epoch, self.fence.generation);
        let effect = match change {
            Change::Form(plan) => self.bootstrap(&plan),
            _ if self.cluster.is_none() => Err(ChangeError::NotFormed),
            Change::SetAddress { node, address } => self.set_address(node, address),
            Change::SetLeader { shard, node, term } => self.set_leader(shard, node, term),
            Change::AddNode(node) => self.add_node(node),
            Change::AddShard(node) => self.add_shard(node),
            Change::RemoveNode { node, remaining } => self.remove_node(node, &remaining),
            Change::SetSuccessor { node, successor } => self.set_successor(node, successor),
            Change::AssignSlots { shard, slots } => self.assign_slots(shard, &slots),
            Change::ReleaseSlots { shard, slots } => self.release_slots(shard, &slots),
            Change::SetVoters { voters } => self.set_voters(voters),
            Change::SwitchSite(site) => self.switch_site(site).map(Effect::client_visible_if),
            Change::SetFunctions(functions) => self.set_functions(functions),
            Change::FollowFunctions { shard, version } => {
                self.set_shard_function_version(shard, version)
            }
            Change::SetUsers(change) => self.set_users(change),
            Change::SetSettings(change) => {
                self.settings.apply(change).map(|is_new| if is_new { Internal } else { NoChange })
            }
            Change::SetIndexes(change) => self.indexes.changed(change).map(|next| {
                next.map_or(NoChange, |next| {
                    self.indexes = Arc::new(next);
                    Internal
                })
            }),
            // These advance the epoch, so that a node which replays the log keeps its newer copy.
            Change::SetFeeds(feeds) => self.set_feeds(feeds),
            Change::Colocate { scope, is_enabled } => {
                self.colocate(scope, is_enabled).map(Effect::client_visible_if)
            }
            Change::FollowColocation { shard, report } => {
                self.follow_colocation(shard, report).map(Effect::client_visible_if)
            }
            Change::AdoptColocation(colocation) => {
                Ok(Effect::client_visible_if(self.adopt_colocation(colocation)))
            }
            Change::RaiseVersion { version, prepared } => {
                self.raise_version(version, &prepared).map(Effect::client_visible_if)
            }
            Change::StartMigrations { specs, at_ms } => self.start_migrations(&specs, at_ms),
            Change::AdvanceMigration { id, step, at_ms } => self.advance_migration(id, step, at_ms),
            Change::SettleMigration { id, side } => self.settle_migration(id, side),
            Change::Recover { completion, at_ms } => self.recover(&completion, at_ms),
            Change::SkipCommand(command) => self.skip_command(command),
        };
        debug_assert_eq!(self.check_invariants(), Ok(()), "a snapshot of this state would load");
        debug_assert!(epoch <= self.epoch && generation <= self.fence.generation);
        match effect {
            Ok(NoChange) => ChangeOutcome::Unchanged,
            Ok(Internal) => ChangeOutcome::Applied { epoch: self.epoch },
            Ok(ClientVisible) => {
                self.epoch = self.epoch.next();
                ChangeOutcome::Applied { epoch: self.epoch }
            }
            Err(rejection) => ChangeOutcome::Rejected(rejection),
        }
    }

    /// Initializes the topology with the plan's nodes, shards and slots.
    fn bootstrap(&mut self, plan: &Plan) -> Result<Effect, ChangeError> {
        match self.cluster {
            Some(cluster) if cluster == plan.cluster_id => return Ok(NoChange),
            Some(_) => return Err(ChangeError::AlreadyFormed),
            None => {}
        }
        plan.validate().map_err(|error| ChangeError::InvalidPlan(error.to_string()))?;
        *self = Self::from_plan(plan);
        Ok(Internal)
    }

    fn set_address(&mut self, id: NodeId, address: Address) -> Result<Effect, ChangeError> {
        address.check_allowing_empty_host().map_err(ChangeError::InvalidAddress)?;
        let node = self.nodes.get_mut(&id).ok_or(ChangeError::UnknownNode(id))?;
        if node.address() == address {
            return Ok(NoChange);
        }
        *node = Node { site: node.site.clone(), ..Node::new(id, node.shard, address) };
        Ok(ClientVisible)
    }

    fn set_leader(&mut self, id: ShardId, node: NodeId, term: Term) -> Result<Effect, ChangeError> {
        let epoch = self.epoch.next();
        let shard = self.shard_mut(id)?;
        if term < shard.term {
            return Ok(NoChange);
        }
        if !shard.has_replica(node) {
            return Err(ChangeError::NotAMember { node, shard: id });
        }
        match shard.leader {
            Some(leader) if leader == node && term == shard.term => return Ok(NoChange),
            Some(leader) if term == shard.term => {
                return Err(ChangeError::ConflictingLeader { shard: id, term, leader });
            }
            Some(leader) if leader == node => {
                shard.term = term;
                return Ok(Internal);
            }
            _ => {}
        }
        shard.leader = Some(node);
        shard.term = term;
        shard.config_epoch = epoch;
        Ok(ClientVisible)
    }

    fn add_node(&mut self, node: Node) -> Result<Effect, ChangeError> {
        if self.is_already_added(&node)? {
            return Ok(NoChange);
        }
        let position = self.shard_position(node.shard)?;
        let (shard, sites) = (&self.shards[position], self.sites());
        if sites.len() >= SITES_MAX && !sites.contains(&node.site) {
            return Err(ChangeError::TooManySites);
        }
        if self.replicas_in(shard, &node.site).count() >= SHARD_MEMBERS_MAX {
            return Err(ChangeError::ShardFull(node.shard));
        }
        if !shard.is_bootstrapped() {
            return Err(ChangeError::ShardNotBootstrapped(node.shard));
        }
        let Shard { members, standbys, .. } = &mut self.shards[position];
        if node.site == self.primary_site { members } else { standbys }.push(node.id);
        self.nodes.insert(node.id, node);
        Ok(ClientVisible)
    }

    fn add_shard(&mut self, node: Node) -> Result<Effect, ChangeError> {
        if self.is_already_added(&node)? {
            return Ok(NoChange);
        }
        let id = node.shard;
        if self.shard(id).is_some() {
            return Err(ChangeError::ShardExists(id));
        }
        if node.site != self.primary_site {
            return Err(ChangeError::StandbyShard(node.site));
        }
        if self.shards.len() >= SLOT_COUNT {
            return Err(ChangeError::TooManyShards);
        }
        self.shards.push(Shard::new(id, [node.id].into(), self.epoch.next()));
        self.nodes.insert(node.id, node);
        Ok(ClientVisible)
    }

    /// Returns whether an identical node is already recorded, or an error if the node cannot be
    /// added.
    fn is_already_added(&self, node: &Node) -> Result<bool, ChangeError> {
        node.address().check().map_err(ChangeError::InvalidAddress)?;
        match self.node_by_raft_id(node.id.raft_id()) {
            Some(existing) if existing == node => Ok(true),
            Some(existing) if existing.id == node.id => Err(ChangeError::NodeExists(node.id)),
            Some(existing) => Err(ChangeError::RaftIdCollision(existing.id, node.id)),
            None if self.was_removed(node.id.raft_id()) => Err(ChangeError::RemovedNode(node.id)),
            None => Ok(false),
        }
    }

    fn remove_node(&mut self, id: NodeId, remaining: &[NodeId]) -> Result<Effect, ChangeError> {
        let Some(shard_id) = self.node(id).map(|node| node.shard) else { return Ok(NoChange) };
        if self.nodes.len() == 1 {
            return Err(ChangeError::LastNode(id));
        }
        if remaining.iter().any(|member| self.node(*member).is_none()) {
            return Err(ChangeError::ConcurrentRemoval(shard_id));
        }
        let position = self.shard_position(shard_id)?;
        let is_last_member = self.shards[position].members == [id];
        if is_last_member
            && (!self.slots_of(shard_id).is_empty() || self.has_active_migration(shard_id))
        {
            return Err(ChangeError::LastMember { node: id, shard: shard_id });
        }
        if is_last_member && !self.shards[position].standbys.is_empty() {
            return Err(ChangeError::LastPrimary(id));
        }
        if is_last_member {
            self.shards.remove(position);
            self.slots.remove_shard(position);
            self.settle_removed_shard(shard_id);
        } else {
            let shard = &mut self.shards[position];
            shard.members.retain(|member| *member != id);
            shard.standbys.retain(|standby| *standby != id);
            shard.leader = shard.leader.filter(|leader| *leader != id);
        }
        let node = self.nodes.remove(&id).expect("the node was looked up above");
        self.record_departure(Departure { node, shard_position: position, successor: None });
        self.removed.insert(id);
        self.voters.retain(|voter| *voter != id);
        if self.voters.is_empty() {
            self.voters = revise_voters(self.primary_nodes(), &[], |_| true);
        }
        Ok(ClientVisible)
    }

    fn set_successor(&mut self, id: NodeId, successor: NodeId) -> Result<Effect, ChangeError> {
        let successor = Some(successor);
        if let Some(existing) = self.departures.iter_mut().find(|existing| existing.node.id == id) {
            let previous = core::mem::replace(&mut existing.successor, successor);
            return Ok(if previous == successor { NoChange } else { Internal });
        }
        let node = self.node(id).ok_or(ChangeError::UnknownNode(id))?.clone();
        let shard_position = self.shard_position(node.shard)?;
        self.record_departure(Departure { node, shard_position, successor });
        Ok(Internal)
    }

    fn assign_slots(&mut self, id: ShardId, ranges: &[SlotRange]) -> Result<Effect, ChangeError> {
        let position = self.shard_position(id)?;
        let migrating = self.migrating_slots();
        for slot in expand_ranges(ranges)? {
            match self.shard_of(slot) {
                Some(owner) if owner.id != id => {
                    return Err(ChangeError::SlotAlreadyOwned { slot, shard: owner.id });
                }
                _ => self.check_not_migrating(&migrating, slot)?,
            }
        }
        Ok(self.set_slot_owner(ranges, Some(position)))
    }

    fn release_slots(&mut self, id: ShardId, ranges: &[SlotRange]) -> Result<Effect, ChangeError> {
        let position = self.shard_position(id)?;
        let migrating = self.migrating_slots();
        for slot in expand_ranges(ranges)? {
            if self.slots.owner(slot).is_some_and(|owner| owner != position) {
                return Err(ChangeError::SlotNotOwned { slot, shard: id });
            }
            self.check_not_migrating(&migrating, slot)?;
        }
        Ok(self.set_slot_owner(ranges, None))
    }

    fn set_voters(&mut self, voters: Vec<NodeId>) -> Result<Effect, ChangeError> {
        check_voters(&voters, |node| self.node(node).is_some() && !self.is_standby(node))
            .map_err(|error| ChangeError::InvalidVoters(error.to_string()))?;
        if self.voters == voters {
            return Ok(NoChange);
        }
        self.voters = voters;
        Ok(Internal)
    }

    fn set_functions(&mut self, functions: Functions) -> Result<Effect, ChangeError> {
        self.shard_position(functions.origin)?;
        if self.functions() == Some(&functions) {
            return Ok(NoChange);
        }
        let version = self.function_version();
        if functions.version != version + 1 {
            return Err(ChangeError::FunctionVersionConflict { version });
        }
        self.functions = Some(Arc::new(functions));
        Ok(Internal)
    }

    fn set_feeds(&mut self, feeds: Feeds) -> Result<Effect, ChangeError> {
        if *self.feeds == feeds {
            return Ok(NoChange);
        }
        if feeds.version != self.feeds.version + 1 {
            return Err(ChangeError::FeedConflict);
        }
        self.feeds = Arc::new(feeds);
        Ok(Effect::ClientVisible)
    }

    fn set_shard_function_version(
        &mut self,
        id: ShardId,
        version: u64,
    ) -> Result<Effect, ChangeError> {
        let latest_version = self.function_version();
        let shard = self.shard_mut(id)?;
        if version > latest_version {
            return Err(ChangeError::FunctionVersionConflict { version: latest_version });
        }
        if version <= shard.function_version {
            return Ok(NoChange);
        }
        shard.function_version = version;
        Ok(Internal)
    }

    fn set_users(&mut self, change: UserChange) -> Result<Effect, ChangeError> {
        let version = self.user_version();
        if change.version == version
            && self.users().is_some_and(|users| users.already_contains(&change))
        {
            return Ok(NoChange);
        }
        if change.version != version + 1 {
            return Err(ChangeError::UserVersionConflict { version });
        }
        let mut users = self.users().map_or_else(Users::default, |users| Users::clone(users));
        users.apply(change);
        if users.size_bytes() > USERS_BYTES_MAX {
            return Err(ChangeError::UsersTooLarge);
        }
        self.users = Some(Arc::new(users));
        Ok(Internal)
    }

    fn start_migrations(
        &mut self,
        specs: &[MigrationSpec],
        at_ms: u64,
    ) -> Result<Effect, ChangeError> {
        if specs.is_empty() {
            return Err(ChangeError::NoSlots);
        }
        let original_len = self.migrations.len();
        for spec in specs {
            if let Err(rejection) = self.start_migration(spec, at_ms) {
                self.migrations.truncate(original_len);
                return Err(rejection);
            }
        }
        Ok(if self.migrations.len() == original_len { NoChange } else { Internal })
    }

    fn start_migration(&mut self, spec: &MigrationSpec, at_ms: u64) -> Result<(), ChangeError> {
        let &MigrationSpec { id, slots: ref ranges, from, to } = spec;
        let slots = expand_ranges(ranges)?.collect::<SlotSet>().ranges().collect::<Vec<_>>();
        if let Some(job) = self.migration(id) {
            let is_same_job = (job.from, job.to, &job.slots) == (from, to, &slots);
            return if is_same_job { Ok(()) } else { Err(ChangeError::JobExists(id)) };
        }
        if from == to {
            return Err(ChangeError::SameShard(to));
        }
        if let Some(scope) = &self.colocation.pending {
            return Err(ChangeError::ColocationPending(scope.clone()));
        }
        let source = self.shard_position(from)?;
        let target = self.shard_position(to)?;
        if self.shards[target].members.is_empty() {
            return Err(ChangeError::EmptyShard(to));
        }
        let migrating = self.migrating_slots();
        for slot in expand_ranges(ranges)? {
            if self.slots.owner(slot) != Some(source) {
                return Err(ChangeError::SlotNotOwned { slot, shard: from });
            }
            self.check_not_migrating(&migrating, slot)?;
        }
        self.migrations.push(Migration::new(spec, slots, at_ms));
        Ok(())
    }

    fn advance_migration(
        &mut self,
        id: JobId,
        step: Step,
        at_ms: u64,
    ) -> Result<Effect, ChangeError> {
        let position = self.migrations.iter().position(|job| job.id == id);
        let mut job = match position {
            Some(position) => self.migrations[position].clone(),
            None => self.finished_job(id)?.clone(),
        };
        let was_decided = job.is_decided();
        let result = job.apply_step(step, at_ms);
        if !result.map_err(|cause| ChangeError::InvalidStep { job: id, cause })? {
            return Ok(NoChange);
        }
        let mut effect = Internal;
        if job.phase == Phase::Moved && !was_decided {
            let target = self.shard_position(job.to)?;
            job.awaits_standbys = !self.shards[target].standbys.is_empty();
            effect = self.set_slot_owner(&job.slots, Some(target));
            debug_assert!(matches!(effect, ClientVisible), "a job moves its slots once");
        }
        let position = position.expect("no step is valid for a finished job");
        self.migrations[position] = job;
        Ok(effect)
    }

    fn settle_migration(&mut self, id: JobId, side: Side) -> Result<Effect, ChangeError> {
        let Some(position) = self.migrations.iter().position(|job| job.id == id) else {
            return self.finished_job(id).map(|_| NoChange);
        };
        let job = &mut self.migrations[position];
        if !job.is_decided() {
            return Err(ChangeError::UndecidedJob(id));
        }
        if !job.settle(side) {
            return Ok(NoChange);
        }
        self.archive_settled();
        Ok(Internal)
    }

    fn recover(&mut self, completion: &Completion, at_ms: u64) -> Result<Effect, ChangeError> {
        let generation = self.fence.generation;
        if completion.fence.generation == generation {
            return Ok(NoChange);
        }
        if completion.fence.generation < generation {
            return Err(ChangeError::GenerationConflict { generation });
        }
        // Later steps can fail, so all of them modify a copy.
        let mut next = self.clone();
        next.fence.merge(&completion.fence);
        next.reset_colocation_change();
        next.recoveries.push((completion.fence.generation, at_ms));
        for (shard, slots) in &completion.owners {
            let position = next.shard_position(*shard)?;
            next.epoch = next.epoch.max(completion.epoch).next();
            next.set_slot_owner(slots, Some(position));
        }
        for mut job in core::mem::take(&mut next.migrations) {
            let owner = job.slots().next().and_then(|slot| next.shard_of(slot));
            job.end_by_recovery(owner.is_some_and(|shard| shard.id == job.to), at_ms);
            next.migrations.push(job);
        }
        next.archive_settled();
        let lost = next.fence.lost.clone();
        let addresses = lost.iter().filter_map(|node| Some((*node, self.node(*node)?.address())));
        next.lost_addresses.extend(addresses);
        // A shard without survivors may have no node in the new primary site, so it goes first.
        for shard in self.shards.iter().filter(|it| it.replicas().all(|node| lost.contains(&node)))
        {
            shard.replicas().rev().try_for_each(|node| next.remove_node(node, &[]).map(drop))?;
        }
        let site = completion.promoted_site.as_ref().unwrap_or(&self.primary_site);
        next.continue_in(site.clone(), &next.fence.clone());
        for node in lost {
            next.remove_node(node, &[])?;
            if let Some(member) = next.node_by_raft_id(node.raft_id()) {
                return Err(ChangeError::RaftIdCollision(member.id, node));
            }
            next.removed.insert(node);
        }
        next.lost_addresses.drain(..next.lost_addresses.len().saturating_sub(LOST_ADDRESSES_MAX));
        next.voters = revise_voters(next.primary_nodes(), &next.voters, |_| true);
        next.epoch = next.epoch.max(completion.epoch);
        *self = next;
        Ok(ClientVisible)
    }

    fn skip_command(&mut self, command: PoisonCommand) -> Result<Effect, ChangeError> {
        self.shard_position(command.shard)?;
        if self.skipped.contains(&command) {
            return Ok(NoChange);
        }
        self.skipped.push(command);
        self.skipped.drain(..self.skipped.len().saturating_sub(SKIPPED_COMMANDS_MAX));
        // The epoch advances so that a node which replays the topology's log keeps its newer copy.
        Ok(ClientVisible)
    }

    /// Marks a removed shard's side of its migrations as settled, since it has nothing left to
    /// clean up.
    fn settle_removed_shard(&mut self, shard: ShardId) {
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
        let settled = self.migrations.extract_if(.., |job| job.is_settled());
        self.finished.extend(settled);
        let excess = self.finished.len().saturating_sub(FINISHED_JOBS_MAX);
        self.finished.drain(..excess);
    }

    /// Assigns slots to the shard at `position`, or unassigns them if it is `None`. Only the new
    /// owner (or, when unassigning, the previous owner) gets the new config epoch, so no two shards
    /// share one.
    fn set_slot_owner(&mut self, ranges: &[SlotRange], position: Option<usize>) -> Effect {
        let epoch: Epoch = self.epoch.next();
        let mut effect = NoChange;
        for slot in ranges.iter().flat_map(|range| range.slots()) {
            let previous_owner = self.slots.owner(slot);
            if previous_owner == position {
                continue;
            }
            self.slots.set(slot, position);
            if let Some(changed_shard) = position.or(previous_owner) {
                self.shards[changed_shard].config_epoch = epoch;
            }
            effect = ClientVisible;
        }
        effect
    }

    fn shard_position(&self, id: ShardId) -> Result<usize, ChangeError> {
        let position = self.shards.iter().position(|shard| shard.id == id);
        position.ok_or(ChangeError::UnknownShard(id))
    }

    pub(crate) fn shard_mut(&mut self, id: ShardId) -> Result<&mut Shard, ChangeError> {
        let position = self.shard_position(id)?;
        Ok(&mut self.shards[position])
    }

    fn finished_job(&self, id: JobId) -> Result<&Migration, ChangeError> {
        self.finished.iter().find(|job| job.id == id).ok_or(ChangeError::UnknownJob(id))
    }

    fn has_active_migration(&self, shard: ShardId) -> bool {
        let mut active = self.migrations.iter().filter(|job| job.locks_slots());
        active.any(|job| job.from == shard || job.to == shard)
    }

    /// Maps each slot that is locked by a migration to the job's index in `migrations`.
    fn migrating_slots(&self) -> SlotMap {
        let mut migrating = SlotMap::default();
        for (position, job) in
            self.migrations.iter().enumerate().filter(|(_, job)| job.locks_slots())
        {
            job.slots().for_each(|slot| migrating.set(slot, Some(position)));
        }
        migrating
    }

    fn check_not_migrating(&self, migrating: &SlotMap, slot: Slot) -> Result<(), ChangeError> {
        match migrating.owner(slot).map(|position| &self.migrations[position]) {
            Some(job) if job.awaits_standbys => Err(ChangeError::SlotRetained(slot)),
            Some(job) => Err(ChangeError::SlotMigrating { slot, job: job.id }),
            None => Ok(()),
        }
    }
}

/// Expands the ranges of a request. Rejects an empty request and one with more than 16384 slots.
fn expand_ranges(ranges: &[SlotRange]) -> Result<impl Iterator<Item = Slot>, ChangeError> {
    let slot_count: u64 = ranges.iter().map(|range| u64::from(range.slot_count())).sum();
    match slot_count {
        0 => Err(ChangeError::NoSlots),
        count if count > SLOT_COUNT as u64 => Err(ChangeError::DuplicateSlots),
        _ => Ok(ranges.iter().flat_map(|range| range.slots())),
    }
}
