//! Decides whether a command runs on this node, waits, or is redirected or rejected.

use quoris_cluster::Route;
use quoris_engine::error::RULE_CHANGING;
use quoris_engine::{Args, CommandError, Slot};
use quoris_shard_api::{Condition, ItemKind, Keys, LeaderState, ReplicaState, Transaction};

use super::checks::{Access, Checked, Refusal};
use super::run::Runner;
use crate::registry::CommandEntry;
use crate::registry::node_error;
use crate::routing::{KeySlots, first_hash_slot};
use crate::session::{Keeps, Wait, Wakeup};

/// No node can serve the request at present, typically because the shard has no known leader.
pub(super) static LEADER: Wait =
    Wait { wakeup: Wakeup::Routing, keeps: Keeps::Timer, detects_eof: true };

impl Runner<'_> {
    /// Routes an engine command. `is_owned` is set if this shard is known to own all its keys.
    #[inline]
    pub(super) fn route_command(
        &mut self,
        entry: &CommandEntry,
        args: &Args<'_>,
        is_owned: bool,
        access: Access,
    ) -> Checked {
        if let Some(error) = self.gateway.routing.replica_rejection(access.writes) {
            return Err(Refusal::Reject(error));
        }
        if !(is_owned && self.leader_state().is_leader) {
            self.route_slow_path(entry, args, access.writes)?;
        }
        self.check_lease(access.reads)
    }

    #[cold]
    fn route_slow_path(&mut self, entry: &CommandEntry, args: &Args<'_>, writes: bool) -> Checked {
        let mut slots = self.key_slots();
        slots.add_command(entry, args, self.db());
        self.route(slots.slot(), writes)
    }

    /// Applies `replica-serve-stale-data` to a read on a node that does not lead.
    fn read_on_follower(&self) -> Checked {
        let group = || self.gateway.cluster.groups.shard_group();
        if self.gateway.routing.serves_stale_data.get()
            || group().is_some_and(|it| it.has_leader_contact() || it.has_quorum())
        {
            Ok(())
        } else {
            Err(Refusal::Reject(node_error::MASTER_DOWN))
        }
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
        let selected = self.session.multi.queued().and_then(|it| it.selected_db);
        selected.unwrap_or(self.session.options.db.get())
    }

    fn key_slots(&self) -> KeySlots<'_> {
        KeySlots::new(&self.gateway.routing, self.session.addressing())
    }

    /// Routes by the result of [`KeySlots::slot`].
    fn route(&mut self, slot: Result<Option<Slot>, CommandError>, writes: bool) -> Checked {
        let leader_state = self.leader_state();
        let slot = match slot {
            Ok(Some(slot)) => slot,
            Ok(None) => return self.route_keyless(writes, leader_state),
            Err(error) if error == RULE_CHANGING => return Err(self.wait(&LEADER)),
            Err(error) => return Err(Refusal::Reject(error)),
        };
        let shard = &self.gateway.service;
        if self.session.options.restores_slots.get()
            && leader_state.is_leader
            && shard.is_restoring(slot)
        {
            return Ok(());
        }
        // A joining node has only part of the data, and so has a node that is replaying its log.
        let has_full_data = || {
            matches!(
                shard.replica_state(),
                ReplicaState { has_valid_state: true, is_established: true, is_loaded: true, .. }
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
            return Err(self.wait(&LEADER));
        }
        self.follow_route(route, slot)?;
        if leader_state.is_leader { Ok(()) } else { self.read_on_follower() }
    }

    fn follow_route(&self, route: Route, slot: Slot) -> Checked {
        match route {
            Route::Local => Ok(()),
            Route::Moved { host, port } => {
                Err(Refusal::Reject(node_error::moved(slot, &host, port)))
            }
            Route::LeaderUnknown => Err(self.wait(&LEADER)),
            Route::Down(reason) => Err(Refusal::Reject(CommandError::text(reason))),
        }
    }

    /// Routes a command without keys, which cannot be redirected. As in Redis, reads run on any
    /// node. They wait while there is no leader, which includes a starting node that has not
    /// applied its log yet.
    fn route_keyless(&mut self, writes: bool, leader_state: LeaderState) -> Checked {
        let replica = self.gateway.service.replica_state();
        if replica.has_diverged {
            return Err(Refusal::Reject(node_error::DIVERGED));
        }
        if let Err(error) = self.gateway.check_membership() {
            return Err(Refusal::Reject(error));
        }
        if leader_state.is_leader {
            return Ok(());
        }
        if replica.is_installing_snapshot {
            return Err(Refusal::Reject(node_error::LOADING));
        }
        if replica.is_elected {
            // Leadership is not confirmed yet, or is being transferred.
            return Err(self.wait(&LEADER));
        }
        match (replica.knows_leader, writes) {
            (true, false) if !(replica.is_established && replica.is_loaded) => {
                Err(Refusal::Reject(node_error::LOADING))
            }
            (true, false) => self.read_on_follower(),
            (true, true) => Err(Refusal::Reject(node_error::READ_ONLY)),
            (false, false)
                if self.session.options.readonly.get()
                    && replica.is_loaded
                    && !replica.is_recovering =>
            {
                self.read_on_follower()
            }
            (false, _) => Err(self.wait(&LEADER)),
        }
    }

    /// Routes a command on shard channels, which any replica of the shard can serve.
    pub(super) fn route_shard_channel(&mut self, entry: &CommandEntry, args: &Args<'_>) -> Checked {
        if self.session.standalone().is_some() {
            // Its messages reach the subscribers of all shards.
            return Ok(());
        }
        if self.session.proxy().is_some() {
            // `MEMORY USAGE` and similar node commands that name a key.
            return self.route_command(entry, args, false, Access::of(entry, false));
        }
        // Without a channel argument it applies to the client's own subscriptions.
        let Some(slot) = first_hash_slot(entry, args) else { return Ok(()) };
        let is_other_slot = |index| Slot::of_key(args.get(index)) != slot;
        if !self.gateway.routing.is_single_shard() && entry.any_key(args, is_other_slot) {
            return Err(Refusal::Reject(node_error::CROSS_SLOT));
        }
        let is_leader = self.leader_state().is_leader;
        let (routes, uses_tls) =
            (self.gateway.routing.routes(), self.session.endpoint.is_encrypted);
        self.follow_route(routes.route_slot(slot, is_leader, true, uses_tls), slot)
    }

    /// Routes a transaction. If `watches` is set it depends on the applied state, so it needs the
    /// lease even if it writes.
    pub(super) fn route_transaction(
        &mut self,
        transaction: &Transaction,
        conditions: &[Condition],
        watches: bool,
    ) -> Checked {
        if !transaction.needs_data() && !watches {
            return Ok(());
        }
        let mut slots = self.key_slots();
        for (_, request) in transaction.requests().filter(|(kind, _)| *kind != ItemKind::Node) {
            let entry = self.gateway.registry.entry(request.command_index);
            slots.add_command(entry, &request.args, request.db);
        }
        conditions.iter().for_each(|condition| slots.add_key(condition.db, &condition.key));
        let writes = transaction.writes();
        if let Some(error) = self.gateway.routing.replica_rejection(writes) {
            return Err(Refusal::Reject(error));
        }
        self.route(slots.slot(), writes)?;
        self.check_lease(watches || !writes)
    }
}
