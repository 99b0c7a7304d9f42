//! The leader lease, and the handling of leadership changes.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::future::LocalBoxFuture;
use quoris_consensus::{GroupHandle, RaftState};
use quoris_engine::Slot;
use quoris_engine::keyspace::Placement;
use quoris_env::SpawnBoxed as _;
use quoris_shard_api::{
    Blocking as _, Frontend, LeaderState, Leadership, ReplicaState, ServiceState, ShardEvent,
    UnblockReason,
};
use quoris_types::{LogIndex, Term};
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use super::Service;

const LEADER_POLL_INTERVAL: Duration = Duration::from_millis(25);

impl<F: Frontend> Leadership for Service<F> {
    fn state(&self, now: Instant) -> ServiceState {
        ServiceState {
            now_ms: self.clock.time_ms_at(now),
            is_loading: self.shard.loading().rejects_commands()
                && !self.shard.cluster().membership.is_in_safe_mode(),
            is_running_script: self.scripts.is_running(),
            is_speculative: !self.engine.is_committed(),
            has_locks: self.transactions.participant.borrow().has_locks(),
            has_full_feed: self.engine.metadata().feeds().has_full_outbox(),
        }
    }

    fn leader_state(&self, now: Instant, now_ms: u64, db: u16) -> LeaderState {
        let group = self.group.try_get().expect("the group starts before the first client");
        let is_leader = self.is_writable(&group) && self.shard.can_serve();
        LeaderState {
            is_leader,
            has_lease: is_leader && group.can_read(now),
            has_pending_expiry: self.engine.metadata().has_pending_expiry(db, now_ms),
        }
    }

    fn replica_state(&self) -> ReplicaState {
        let (engine, group) = (&self.engine, self.group.try_get());
        ReplicaState {
            is_elected: self.group.is_leader(),
            knows_leader: group.as_ref().is_some_and(|group| group.leader().is_some()),
            is_established: self.shard.cluster().groups.is_established(),
            has_valid_state: engine.has_valid_state(),
            has_diverged: engine.has_diverged(),
            is_installing_snapshot: engine.is_installing_snapshot(),
            is_recovering: self.group.is_recovering(),
            is_reading_snapshot: self.shard.loading().is_reading(),
            is_loaded: self.shard.is_loaded(),
        }
    }

    fn leader_term(&self) -> Option<Term> {
        self.group.leader_term()
    }

    fn applied_index(&self) -> Option<LogIndex> {
        self.shard.applied().map(|applied| applied.index)
    }

    fn accepts_writes(&self) -> bool {
        self.group.try_get().is_some_and(|group| self.is_writable(&group))
    }

    fn confirm_leadership(&self) -> LocalBoxFuture<'_, bool> {
        Box::pin(async { self.group.get().renew_lease().await.is_ok() })
    }

    fn commit_current_time(&self) -> LocalBoxFuture<'_, bool> {
        Box::pin(self.shard.commit_current_time())
    }

    fn serves(&self, slot: Slot) -> bool {
        self.holds.serves(&self.engine, slot)
    }

    fn must_hold(&self, slot: Slot, is_leader: bool, is_local: bool) -> bool {
        self.holds.must_hold(&self.engine, slot, is_leader, is_local)
    }

    fn is_handing_over(&self) -> bool {
        self.holds.is_handing_over(&self.engine)
    }

    fn placement(&self) -> Arc<Placement> {
        Arc::clone(self.engine.metadata().placement())
    }

    fn is_restoring(&self, slot: Slot) -> bool {
        self.shard.migrations.is_restoring(slot)
    }

    fn engine_version(&self) -> u32 {
        self.shard.sequencer.engine_version()
    }

    fn now_ms(&self) -> u64 {
        self.clock.now_ms()
    }

    fn unix_ms(&self, now: Instant) -> u64 {
        self.clock.unix_ms(now)
    }
}

impl<F: Frontend> Service<F> {
    #[inline]
    fn is_writable(&self, group: &GroupHandle) -> bool {
        group.is_leader() && self.is_leader_confirmed.get() && !group.is_transferring_leadership()
    }

    fn follow_raft_state(&self, is_ready_leader: bool, term: Term) {
        let is_confirmed = is_ready_leader && self.group.leader_term() == Some(term);
        if is_confirmed || !self.is_participant() {
            self.enter_term(is_confirmed.then_some(term));
        }
        if !self.is_leader_confirmed.replace(is_confirmed) && is_confirmed {
            // The entries of earlier terms may have allocated much since the last measurement.
            self.accountant.invalidate();
            self.assume_consumers_have_polled();
        }
    }

    /// Counts the idle time of all consumers from now at most, because another node has answered
    /// their polls so far.
    pub(super) fn assume_consumers_have_polled(&self) {
        self.engine.metadata().lookups().polls_known_since_ms.set(Some(self.clock.now_ms()));
    }

    /// Reacts to leadership changes until the group stops.
    pub(super) async fn watch_leadership(self: Rc<Self>) {
        let group = self.group.get();
        let mut raft_state = group.watch();
        let current_leader_term = || group.is_leader().then(|| group.term());
        let (mut leader_term, mut redirections) = (current_leader_term(), JoinSet::new());
        let RaftState { is_ready_leader, term, .. } = *raft_state.borrow();
        self.follow_raft_state(is_ready_leader, term);
        while raft_state.changed().await.is_ok() {
            let RaftState { is_ready_leader, term, .. } = *raft_state.borrow_and_update();
            self.follow_raft_state(is_ready_leader, term);
            let term = current_leader_term();
            if leader_term != term {
                self.scripts.abort();
            }
            if leader_term.is_some() && leader_term != term {
                self.watches.borrow_mut().invalidate_all();
                self.frontend().on_event(ShardEvent::LeadershipLost);
                while redirections.try_join_next().is_some() {}
                redirections.spawn_boxed(Rc::clone(&self).redirect_blocked_clients(group.clone()));
            }
            if term.is_some() && leader_term != term {
                self.engine.metadata().clear_local_scripts();
            }
            leader_term = term;
            self.frontend().on_event(ShardEvent::RaftStateChanged);
        }
        redirections.join_all().await;
    }

    /// Has blocked clients redirected once the new leader is known, or unblocks them with an error
    /// after a timeout.
    async fn redirect_blocked_clients(self: Rc<Self>, group: GroupHandle) {
        let mut raft_state = group.watch();
        let deadline = Instant::now() + self.shard.cluster().peers.timing().leaderless_timeout();
        while self.blocked.any_needs_leader() {
            if group.is_leader() {
                // Leader again: retry for any keys that were written in the meantime.
                return self.retry_blocked();
            }
            if Instant::now() >= deadline {
                return self.unblock_matching(&|request| {
                    (!request.is_follower_servable).then_some(UnblockReason::RoleChange)
                });
            }
            self.frontend().on_event(ShardEvent::BlockedWithoutLeader);
            tokio::select! {
                changed = raft_state.changed() => if changed.is_err() { return },
                () = sleep(LEADER_POLL_INTERVAL) => {}
            }
        }
    }
}
