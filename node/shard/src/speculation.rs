//! Executes a batch with scripts on the leader before it is proposed.
//!
//! ```text
//! reserve ──► earlier entries ──► execute ──► propose the ──► commit ──► reply
//!             are applied           │         recorded writes
//!                                   └──► nothing was written: reply under the lease
//! ```
//!
//! From its execution until its commit, the entry's writes are in the engine but may still be lost.
//! [`EngineCell`](crate::engine_cell::EngineCell) keeps them from being observed. There is one speculation at a
//! time, and the tasks that need the committed state run between two of them.
//!
//! Writes are never undone in memory, because a copy of a large collection would cost O(n). If the
//! entry is rejected or overwritten, or a script that has written is killed, the node transfers its
//! leadership and restarts in place from its snapshot and its committed log.

use std::cell::Cell;
use std::future::poll_fn;
use std::rc::Rc;
use std::time::Duration;

use quoris_consensus::{Committed, ENTRY_BYTES_MAX, Outcome};
use quoris_engine::scripting::Caller;
use quoris_engine::{Args, Command, Interests, Result, SpeculativeEntry};
use quoris_env::Exit;
use quoris_resp::Writer;
use quoris_types::{LogPosition, Term};
use tokio::sync::Notify;
use tokio::task::yield_now;
use tokio::time::{Instant, sleep, timeout};

use crate::Shard;
use crate::machine::to_engine_stamp;
use crate::sequencer::Reservation;

/// How often a batch checks whether a snapshot that excludes writes has ended.
const SNAPSHOT_POLL_INTERVAL: Duration = Duration::from_millis(1);

/// An upper bound of the size of the command that names an entry's term and predecessor.
const HEADER_BYTES: usize = 128;

#[derive(Default)]
pub(crate) struct SpeculationState {
    reload_requested: Notify,
    /// The current snapshot has too little memory for copy-on-write, so nothing may be written.
    pub(crate) is_snapshot_exclusive: Cell<bool>,
}

/// An entry that is being executed. Dropping it reports the entry as not appended, and reloads the
/// state if it has written.
pub(crate) struct Speculation {
    shard: Rc<Shard>,
    tag: u64,
    /// `None` once it has finished.
    entry: Option<SpeculativeEntry>,
}

/// How a [`Speculation`] ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SpeculationEnd {
    /// The replies must wait for the commit.
    Proposed,
    /// The batch was a linearizable read, so its replies may be sent.
    Read,
}

impl Speculation {
    /// The tag that was passed to [`Shard::reserve_at`].
    pub(crate) fn tag(&self) -> u64 {
        self.tag
    }

    pub(crate) fn entry(&mut self) -> &mut SpeculativeEntry {
        self.entry.as_mut().expect("the speculation has not finished")
    }

    /// See [`SpeculativeEntry::run`].
    ///
    /// # Errors
    /// Returns the command's error, which has also been written to `reply`.
    pub(crate) fn run(
        &mut self,
        db_and_caller: (u16, Option<Rc<Caller>>),
        command: &'static Command,
        args: Args<'_>,
        reply: &mut Writer<'_>,
    ) -> Result {
        let entry = self.entry.as_mut().expect("the speculation has not finished");
        entry.run(&self.shard.engine.engine, db_and_caller, command, args, reply)
    }

    /// See [`SpeculativeEntry::configure`].
    pub(crate) fn configure(&mut self, command: &'static Command, args: Args<'_>) {
        let entry = self.entry.as_mut().expect("the speculation has not finished");
        entry.configure(&mut self.shard.engine.engine.borrow_mut(), command, args);
    }

    /// See [`SpeculativeEntry::end_atomic`].
    pub(crate) fn end_atomic(&mut self) {
        let entry = self.entry.as_mut().expect("the speculation has not finished");
        entry.end_atomic(&mut self.shard.engine.engine.borrow_mut());
    }

    /// Proposes the recorded writes, if the replies depend on their commit.
    pub(crate) fn finish(mut self) -> SpeculationEnd {
        let (mut entry, shard) = (self.entry.take().expect("it finishes once"), &self.shard);
        if !entry.needs_commit() {
            shard.roll_back(entry, "");
            shard.fill_reservation(None);
            return SpeculationEnd::Read;
        }
        let payload = entry.close(&mut shard.engine.engine.borrow_mut());
        shard.note_allocation(payload.len());
        shard.engine.proposed.replace(Some((self.tag, entry)));
        shard.fill_reservation(Some(payload.into()));
        SpeculationEnd::Proposed
    }
}

impl Drop for Speculation {
    fn drop(&mut self) {
        if let Some(entry) = self.entry.take() {
            self.shard.roll_back(entry, "a script was stopped");
            self.shard.reject_reservation();
        }
    }
}

impl Shard {
    /// Waits until the first [reservation](Shard::reserve_at) can be executed. Reservations that
    /// cannot be, because this node has lost its leadership or its quorum, fail as not appended.
    pub(crate) async fn begin_speculation(
        self: &Rc<Self>,
        interests: impl FnOnce() -> Interests,
    ) -> Speculation {
        let (reservation, term) = self.next_reservation().await;
        let Reservation { tag, stamp, request_bytes, .. } = reservation;
        self.limit_pre_images();
        self.host().release_freed_memory();
        let room = ENTRY_BYTES_MAX.saturating_sub(request_bytes + HEADER_BYTES);
        let script_bytes_max = (request_bytes + self.script_memory_limit()).min(room);
        self.engine.begin_speculation();
        let entry = SpeculativeEntry::begin(
            &mut self.engine.engine.borrow_mut(),
            term,
            to_engine_stamp(stamp),
            interests(),
            script_bytes_max,
        );
        Speculation { shard: Rc::clone(self), tag, entry: Some(entry) }
    }

    /// Returns the first reservation and its term, once this node has applied everything before it
    /// and has confirmed its leadership since the reservation was made.
    async fn next_reservation(&self) -> (Reservation, Term) {
        let (group, sequencer) = (self.group(), &self.sequencer);
        let mut raft_state = group.watch();
        let mut confirmed_tag = None;
        loop {
            let Some(reservation) = sequencer.first_reservation() else {
                sequencer.changed.notified().await;
                continue;
            };
            let ready_term = {
                let state = raft_state.borrow_and_update();
                state.is_ready_leader.then_some(state.term)
            };
            let is_current = |term: &Term| {
                [ready_term, self.leader_term()] == [Some(*term); 2] && self.has_valid_state()
            };
            let Some(term) = reservation.term.filter(is_current) else {
                self.reject_reservation();
                continue;
            };
            if sequencer.has_in_flight() || !self.engine.is_committed() {
                tokio::select! {
                    () = sequencer.changed.notified() => {}
                    Ok(()) = raft_state.changed() => {}
                }
            } else if self.engine.take_woken_waiters() {
                yield_now().await;
            } else if self.engine.try_borrow_mut().is_err() {
                // A read-only script has yielded.
                poll_fn(|cx| self.clients().poll_ready(cx)).await;
                yield_now().await;
            } else if self.speculation.is_snapshot_exclusive.get()
                && self.engine.borrow().is_writing_snapshot()
            {
                sleep(SNAPSHOT_POLL_INTERVAL).await;
            } else if confirmed_tag == Some(reservation.tag) || group.can_read(Instant::now()) {
                return (reservation, term);
            } else {
                let limit = self.cluster.peers.timing().leaderless_timeout();
                match timeout(limit, group.renew_lease()).await {
                    Ok(Ok(())) => confirmed_tag = Some(reservation.tag),
                    _ => self.reject_reservation(),
                }
            }
        }
    }

    /// Reports what became of a proposal that this node will not apply under its tag.
    pub(crate) fn on_outcome(&self, tag: u64, outcome: Outcome) {
        if matches!(outcome, Outcome::NotAppended { .. }) {
            let proposed = self.engine.proposed.borrow_mut().take_if(|(own, _)| *own == tag);
            if let Some((_, entry)) = proposed {
                self.roll_back(entry, "the entry was not appended");
            }
        }
        self.sequencer.on_proposal_done();
    }

    /// Ends the speculation, if any, before a committed entry is applied. Returns true if that entry
    /// is the speculative one, which is then complete.
    #[inline]
    pub(crate) fn settle_speculation(&self, committed: &Committed<'_>) -> bool {
        let Some((tag, entry)) = self.engine.proposed.take() else { return false };
        let stamp = to_engine_stamp(committed.stamp);
        if !entry.matches(committed.position.term, stamp) {
            self.roll_back(entry, "another entry was committed in its place");
            return false;
        }
        let effects = entry.commit(&mut self.engine.engine.borrow_mut());
        self.end_speculation();
        self.clients().on_speculation_committed(tag, effects, stamp, committed.position);
        true
    }

    /// Handles a committed entry without commands. One of a later term proves that the speculative
    /// entry, which would have preceded it, is lost.
    pub(crate) fn settle_speculation_at_no_op(&self, position: LogPosition) {
        let is_lost = |(_, entry): &mut (u64, SpeculativeEntry)| position.term > entry.term();
        let proposed = self.engine.proposed.borrow_mut().take_if(is_lost);
        if let Some((_, entry)) = proposed {
            self.roll_back(entry, "a new leader has overwritten the entry");
        }
    }

    /// Forgets the speculation, because a snapshot replaces the state.
    pub(crate) fn discard_speculation(&self) {
        if self.engine.proposed.take().is_some() {
            self.end_speculation();
        }
    }

    /// Returns to the committed state: at once if `entry` has not written, otherwise by a reload.
    fn roll_back(&self, entry: SpeculativeEntry, reason: &str) {
        if !entry.has_written() {
            entry.cancel(&mut self.engine.engine.borrow_mut());
            return self.end_speculation();
        }
        tracing::warn!(reason, "discarding uncommitted script writes; reloading the data");
        self.engine.invalidate();
        self.speculation.reload_requested.notify_one();
        self.retry_waiting();
    }

    fn end_speculation(&self) {
        self.engine.end_speculation();
        self.retry_waiting();
    }

    /// Wakes the waiting clients, and only then the next batch, so that they run before it.
    fn retry_waiting(&self) {
        if self.is_attached() {
            self.host().retry_parked();
        }
        self.sequencer.notify();
    }
}

/// Restarts the node when its state has become invalid. Runs until then or until dropped.
pub(crate) async fn reload_on_request(shard: Rc<Shard>) {
    shard.speculation.reload_requested.notified().await;
    let cluster = shard.cluster();
    // The node restarts even if the leadership transfer fails.
    let _ =
        timeout(cluster.peers.timing().handover_timeout(), cluster.drain.transfer_all_leadership())
            .await;
    cluster.leaders.announce_successor().await;
    shard.stop.request(Exit::Restart);
}
