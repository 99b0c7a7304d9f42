//! Decides whether a command runs on this node, waits, or is redirected or rejected.

use quoris_cluster::Route;
use quoris_engine::error::RULE_CHANGING;
use quoris_engine::scripting::NO_REPLICAS;
use quoris_engine::spec::Flags;
use quoris_engine::{Args, CommandError, Slot, version};
use quoris_shard_api::{Condition, ItemKind, Keys, LeaderState, ReplicaState, Transaction};

use super::run::{RouteDecision, Runner};
use crate::min_replicas::Followers;
use crate::node_error;
use crate::registry::CommandEntry;
use crate::routing::{KeySlots, first_hash_slot};
use crate::session::ConnectionState;

impl Runner<'_> {
    /// Routes an engine command. `first_slot` is the slot of its first key, if known.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "measured: it runs for every request")]
    pub(super) fn route_command(
        &mut self,
        entry: &CommandEntry,
        args: &Args<'_>,
        first_slot: Option<Slot>,
        writes: bool,
    ) -> RouteDecision {
        let leader_state = self.leader_state();
        let decision = self.route_with_state(leader_state, entry, args, first_slot, writes);
        let decision = self.check_engine_version(decision, entry);
        let decision = self.check_min_replicas(decision, |_| writes && entry.changes_data());
        self.check_memory(decision, entry, writes)
    }

    /// Routes a command that is about to run. A read also waits for uncommitted writes to its keys, and
    /// for due expiries.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "measured: it runs for every request")]
    pub(super) fn route_to_run(
        &mut self,
        entry: &CommandEntry,
        args: &Args<'_>,
        first_slot: Option<Slot>,
        writes: bool,
    ) -> RouteDecision {
        match self.route_command(entry, args, first_slot, writes) {
            RouteDecision::Execute
                if !writes
                    && self.is_speculative()
                    && self.gateway.service.may_observe_speculation(entry, args) =>
            {
                self.wait(ConnectionState::Speculation)
            }
            RouteDecision::Execute if !writes => self.check_expiry(entry, args),
            decision => decision,
        }
    }

    /// Routes a command that is only being queued after `MULTI`, which needs no lease.
    pub(super) fn route_to_queue(
        &mut self,
        entry: &CommandEntry,
        args: &Args<'_>,
        first_slot: Option<Slot>,
        writes: bool,
    ) -> RouteDecision {
        if self.session.is_standalone() {
            // It is routed at `EXEC`, on the leader.
            let is_proxy = self.session.proxy().is_some();
            let decision = RouteDecision::Execute;
            return if is_proxy { self.check_engine_version(decision, entry) } else { decision };
        }
        let leader_state = LeaderState { has_lease: true, ..self.leader_state() };
        let decision = self.route_with_state(leader_state, entry, args, first_slot, writes);
        let decision = self.check_engine_version(decision, entry);
        let decision = self.check_min_replicas(decision, |_| writes && entry.changes_data());
        // Queuing any command takes memory.
        match decision {
            RouteDecision::Execute if self.gateway.service.is_out_of_memory() => {
                self.wait_for_eviction_or_reject()
            }
            decision => decision,
        }
    }

    /// Applies `min-replicas-to-write` to a request that would otherwise run.
    #[inline]
    pub(super) fn check_min_replicas(
        &mut self,
        decision: RouteDecision,
        changes_data: impl FnOnce(&Self) -> bool,
    ) -> RouteDecision {
        let min_replicas = &self.gateway.min_replicas;
        if min_replicas.is_met()
            || !matches!(decision, RouteDecision::Execute)
            || !changes_data(self)
        {
            return decision;
        }
        match min_replicas.followers() {
            Followers::Enough => decision,
            Followers::Awaited => self.wait(ConnectionState::Leader),
            Followers::TooFew => RouteDecision::Reject(NO_REPLICAS),
        }
    }

    /// Applies `replica-serve-stale-data` to a read on a node that does not lead.
    fn read_on_follower(&self) -> RouteDecision {
        let group = || self.gateway.cluster.groups.shard_group();
        if self.gateway.routing.serves_stale_data.get()
            || group().is_some_and(|it| it.has_leader_contact() || it.has_quorum())
        {
            RouteDecision::Execute
        } else {
            RouteDecision::Reject(node_error::MASTER_DOWN)
        }
    }

    /// Rejects a command that is newer than the shard's engine version, because older replicas
    /// could not apply it.
    #[inline]
    fn check_engine_version(&self, decision: RouteDecision, entry: &CommandEntry) -> RouteDecision {
        match decision {
            RouteDecision::Execute
                if entry.awaits_upgrade(|| self.gateway.service.engine_version()) =>
            {
                RouteDecision::Reject(version::UPGRADE_PENDING)
            }
            decision => decision,
        }
    }

    /// Rejects a `denyoom` write while the shard is out of memory, and delays a script while it
    /// evicts.
    #[inline]
    fn check_memory(
        &self,
        decision: RouteDecision,
        entry: &CommandEntry,
        writes: bool,
    ) -> RouteDecision {
        let is_denyoom = writes && entry.has(Flags::DENYOOM);
        match decision {
            RouteDecision::Execute if is_denyoom && self.gateway.service.is_out_of_memory() => {
                self.wait_for_eviction_or_reject()
            }
            RouteDecision::Execute if writes && entry.uses_interpreter => self.admit_script(),
            decision => decision,
        }
    }

    #[inline(always)]
    #[expect(clippy::inline_always, reason = "measured: it runs for every request")]
    fn route_with_state(
        &mut self,
        leader_state: LeaderState,
        entry: &CommandEntry,
        args: &Args<'_>,
        first_slot: Option<Slot>,
        writes: bool,
    ) -> RouteDecision {
        if let Some(error) = self.gateway.routing.replica_rejection(writes) {
            return RouteDecision::Reject(error);
        }
        let is_owned = self.gateway.routing.is_single_shard()
            || entry.keys == Keys::None
            || self.owns_only_key(entry, args, first_slot);
        if is_owned && leader_state.is_leader {
            if writes
                || leader_state.has_lease
                || self.has_joined_batch()
                || self.session.waits.read_index_confirmed.get()
            {
                return RouteDecision::Execute;
            }
            return self.wait(ConnectionState::Lease);
        }
        self.route_slow_path(entry, args, writes, leader_state)
    }

    /// Whether a command has one key, whose hash slot is `first_slot`, and this shard owns that key.
    #[inline]
    pub(super) fn owns_only_key(
        &self,
        entry: &CommandEntry,
        args: &Args<'_>,
        first_slot: Option<Slot>,
    ) -> bool {
        let routing = &self.gateway.routing;
        match (entry.keys, first_slot) {
            (Keys::One(_), Some(slot)) if routing.is_plain() => routing.owns(slot),
            (Keys::One(index), Some(_)) => {
                routing.owns_key(self.session.addressing(), self.db(), args.get(index.into()))
            }
            _ => false,
        }
    }

    /// The database of the next command, which a queued `SELECT` may have chosen.
    fn db(&self) -> u16 {
        let selected = self.session.transaction.borrow().as_ref().and_then(|it| it.selected_db);
        selected.unwrap_or(self.session.options.db.get())
    }

    fn key_slots(&self) -> KeySlots<'_> {
        KeySlots::new(&self.gateway.routing, self.session.addressing())
    }

    /// Handles an error of [`KeySlots::slot`].
    fn wait_or_reject(&mut self, error: CommandError) -> RouteDecision {
        if error == RULE_CHANGING {
            self.wait(ConnectionState::Leader)
        } else {
            RouteDecision::Reject(error)
        }
    }

    #[cold]
    fn route_slow_path(
        &mut self,
        entry: &CommandEntry,
        args: &Args<'_>,
        writes: bool,
        leader_state: LeaderState,
    ) -> RouteDecision {
        let mut slots = self.key_slots();
        slots.add_command(entry, args, self.db());
        match slots.slot() {
            Ok(Some(slot)) => self.route_by_slot(slot, writes, !writes, leader_state),
            Ok(None) => self.route_keyless(writes, leader_state),
            Err(error) => self.wait_or_reject(error),
        }
    }

    /// Routes by slot. `needs_lease` is set if the result depends on the applied state.
    pub(super) fn route_by_slot(
        &mut self,
        slot: Slot,
        writes: bool,
        needs_lease: bool,
        leader_state: LeaderState,
    ) -> RouteDecision {
        let shard = &self.gateway.service;
        if self.session.options.restores_slots.get()
            && leader_state.is_leader
            && shard.is_restoring(slot)
        {
            return RouteDecision::Execute;
        }
        // A learner has only part of the data, and so has a node that is replaying its log.
        let has_full_data = || {
            matches!(
                shard.replica_state(),
                ReplicaState { has_valid_state: true, is_voter: true, is_loaded: true, .. }
            )
        };
        let may_read = self.session.options.readonly.get() && has_full_data();
        let readonly = may_read && !writes;
        let route = self.gateway.routing.routes().route_slot(
            slot,
            leader_state.is_leader,
            readonly,
            self.session.endpoint.is_encrypted,
        );
        if shard.must_hold(slot, leader_state.is_leader, route == Route::Local) {
            return self.wait(ConnectionState::Leader);
        }
        match route {
            Route::Local if !leader_state.is_leader => self.read_on_follower(),
            Route::Local if !needs_lease || leader_state.has_lease => RouteDecision::Execute,
            Route::Local
                if self.has_joined_batch() || self.session.waits.read_index_confirmed.get() =>
            {
                RouteDecision::Execute
            }
            Route::Local => self.wait(ConnectionState::Lease),
            Route::Moved { host, port } => {
                RouteDecision::Reject(node_error::moved(slot, &host, port))
            }
            Route::LeaderUnknown => self.wait(ConnectionState::Leader),
            Route::Down(reason) => RouteDecision::Reject(CommandError::text(reason)),
        }
    }

    /// Routes a command without keys, which cannot be redirected. As in Redis, reads run on any
    /// node. They wait while there is no leader, which includes a starting node that has not
    /// applied its log yet.
    fn route_keyless(&mut self, writes: bool, leader_state: LeaderState) -> RouteDecision {
        let replica = self.gateway.service.replica_state();
        if replica.has_diverged {
            return RouteDecision::Reject(node_error::DIVERGED);
        }
        if let Err(error) = self.gateway.check_membership() {
            return RouteDecision::Reject(error);
        }
        if leader_state.is_leader {
            return RouteDecision::Execute;
        }
        if replica.is_installing_snapshot {
            return RouteDecision::Reject(node_error::LOADING);
        }
        if replica.is_elected {
            // Leadership is not confirmed yet, or is being transferred.
            return self.wait(ConnectionState::Leader);
        }
        match (replica.knows_leader, writes) {
            (true, false) if !(replica.is_voter && replica.is_loaded) => {
                RouteDecision::Reject(node_error::LOADING)
            }
            (true, false) => self.read_on_follower(),
            (true, true) => RouteDecision::Reject(node_error::READ_ONLY),
            (false, false)
                if self.session.options.readonly.get()
                    && replica.is_loaded
                    && !replica.is_recovering =>
            {
                self.read_on_follower()
            }
            (false, _) => self.wait(ConnectionState::Leader),
        }
    }

    /// Routes a command on shard channels, which any replica of the shard can serve.
    pub(super) fn route_shard_channel(
        &mut self,
        entry: &CommandEntry,
        args: &Args<'_>,
    ) -> RouteDecision {
        if self.session.standalone().is_some() {
            // Its messages reach the subscribers of all shards.
            return RouteDecision::Execute;
        }
        if self.session.proxy().is_some() {
            // `MEMORY USAGE` and similar node commands that name a key.
            return self.route_command(entry, args, None, false);
        }
        // Without a channel argument it applies to the client's own subscriptions.
        let Some(slot) = first_hash_slot(entry, args) else { return RouteDecision::Execute };
        let is_other_slot = |index| Slot::of_key(args.get(index)) != slot;
        if !self.gateway.routing.is_single_shard() && entry.any_key(args, is_other_slot) {
            return RouteDecision::Reject(node_error::CROSS_SLOT);
        }
        let is_leader = self.leader_state().is_leader;
        match self.gateway.routing.routes().route_slot(
            slot,
            is_leader,
            true,
            self.session.endpoint.is_encrypted,
        ) {
            Route::Local => RouteDecision::Execute,
            Route::Moved { host, port } => {
                RouteDecision::Reject(node_error::moved(slot, &host, port))
            }
            Route::LeaderUnknown => self.wait(ConnectionState::Leader),
            Route::Down(reason) => RouteDecision::Reject(CommandError::text(reason)),
        }
    }

    /// Routes a transaction. If `watches` is set it depends on the applied state, so it needs the
    /// lease even if it writes.
    pub(super) fn route_transaction(
        &mut self,
        transaction: &Transaction,
        conditions: &[Condition],
        watches: bool,
    ) -> RouteDecision {
        if !transaction.needs_data() && !watches {
            return RouteDecision::Execute;
        }
        let mut slots = self.key_slots();
        for (_, request) in transaction.requests().filter(|(kind, _)| *kind != ItemKind::Node) {
            let entry = self.gateway.registry.entry(request.command_index);
            slots.add_command(entry, &request.args, request.db);
        }
        conditions.iter().for_each(|condition| slots.add_key(condition.db, &condition.key));
        let slot = match slots.slot() {
            Ok(slot) => slot,
            Err(error) => return self.wait_or_reject(error),
        };
        let (writes, leader_state) = (transaction.writes(), self.leader_state());
        if let Some(error) = self.gateway.routing.replica_rejection(writes) {
            return RouteDecision::Reject(error);
        }
        let needs_lease = watches || !writes;
        let lacks_lease = leader_state.is_leader && needs_lease && !leader_state.has_lease;
        match slot {
            Some(slot) => self.route_by_slot(slot, writes, needs_lease, leader_state),
            None if lacks_lease
                && !self.has_joined_batch()
                && !self.session.waits.read_index_confirmed.get() =>
            {
                self.wait(ConnectionState::Lease)
            }
            None => self.route_keyless(writes, leader_state),
        }
    }

    /// Parks the command, or rejects it with `CLUSTERDOWN` if it has waited too long.
    #[cold]
    pub(super) fn wait(&mut self, park_reason: ConnectionState) -> RouteDecision {
        if self.has_joined_batch() {
            return RouteDecision::Wait(ConnectionState::Batch);
        }
        if self.wait_timed_out() {
            return RouteDecision::Reject(node_error::CLUSTER_DOWN);
        }
        RouteDecision::Wait(park_reason)
    }

    /// Whether the connection's next command has waited longer than the leaderless timeout. The
    /// first call starts the timer.
    pub(super) fn wait_timed_out(&self) -> bool {
        let since = self.session.waits.leaderless_since.get().unwrap_or(self.now);
        self.session.waits.leaderless_since.set(Some(since));
        let timeout = self.gateway.cluster.peers.timing().leaderless_timeout();
        let timed_out = self.now.saturating_duration_since(since) > timeout;
        if timed_out {
            self.session.waits.leaderless_since.set(None);
        }
        timed_out
    }
}
