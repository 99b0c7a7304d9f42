//! Decides whether a command runs on this node, waits, or is redirected or rejected.

use quoris_cluster::Route;
use quoris_engine::commands::check_slots;
use quoris_engine::spec::Flags;
use quoris_engine::{Args, CommandError, Slot, error, version};

use super::run::{Runner, Standing, Verdict};
use crate::registry::{Entry, Keys};
use crate::replies;
use crate::session::Hold;
use crate::transactions::Transaction;

impl Runner<'_> {
    /// Routes an engine command. `first` is the slot of its first key, if known.
    #[inline]
    pub(super) fn verdict(
        &mut self,
        entry: &Entry,
        args: &Args<'_>,
        first: Option<Slot>,
        writes: bool,
    ) -> Verdict {
        let standing = self.standing();
        let verdict = self.verdict_as(standing, entry, args, first, writes);
        let verdict = self.if_known_to_all(verdict, entry);
        self.if_there_is_room(verdict, entry, writes)
    }

    /// Routes a command that is about to run. A read also waits for due expiries.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "measured: it runs for every request")]
    pub(super) fn verdict_to_run(
        &mut self,
        entry: &Entry,
        args: &Args<'_>,
        first: Option<Slot>,
        writes: bool,
    ) -> Verdict {
        match self.verdict(entry, args, first, writes) {
            Verdict::Here if !writes => self.verdict_on_expiry(entry, args),
            verdict => verdict,
        }
    }

    /// Routes a command that is only being queued after `MULTI`, which needs no lease.
    pub(super) fn verdict_to_queue(
        &mut self,
        entry: &Entry,
        args: &Args<'_>,
        first: Option<Slot>,
        writes: bool,
    ) -> Verdict {
        let standing = Standing { reads: true, ..self.standing() };
        let verdict = self.verdict_as(standing, entry, args, first, writes);
        let verdict = self.if_known_to_all(verdict, entry);
        // Queuing any command takes memory.
        match verdict {
            Verdict::Here if self.gateway.shard.is_out_of_memory() => {
                Verdict::Refuse(error::OUT_OF_MEMORY)
            }
            verdict => verdict,
        }
    }

    /// Rejects a command that is newer than the shard's engine version, because older replicas
    /// could not apply it.
    #[inline]
    fn if_known_to_all(&self, verdict: Verdict, entry: &Entry) -> Verdict {
        match verdict {
            Verdict::Here
                if entry.revision > 0 && self.gateway.shard.engine_version() < entry.revision =>
            {
                Verdict::Refuse(version::NOT_YET)
            }
            verdict => verdict,
        }
    }

    /// Rejects a `denyoom` write while the shard is out of memory.
    #[inline]
    fn if_there_is_room(&self, verdict: Verdict, entry: &Entry, writes: bool) -> Verdict {
        let needs_room = writes && entry.has(Flags::DENYOOM);
        match verdict {
            Verdict::Here if needs_room && self.gateway.shard.is_out_of_memory() => {
                Verdict::Refuse(error::OUT_OF_MEMORY)
            }
            verdict => verdict,
        }
    }

    #[inline(always)]
    #[expect(clippy::inline_always, reason = "measured: it runs for every request")]
    fn verdict_as(
        &mut self,
        standing: Standing,
        entry: &Entry,
        args: &Args<'_>,
        first: Option<Slot>,
        writes: bool,
    ) -> Verdict {
        if let Some(error) = self.gateway.upstream.refusal(writes) {
            return Verdict::Refuse(error);
        }
        let is_mine = self.gateway.is_single_shard.get()
            || match (entry.keys, first) {
                (Keys::None, _) => true,
                (Keys::One(_), Some(slot)) => self.gateway.owned.borrow().has(slot),
                _ => false,
            };
        if is_mine && standing.leads {
            if writes || standing.reads || self.has_batch() || self.session.permit.get() {
                return Verdict::Here;
            }
            return self.wait(Hold::Lease);
        }
        self.decide(entry, args, first, writes, standing)
    }

    #[cold]
    fn decide(
        &mut self,
        entry: &Entry,
        args: &Args<'_>,
        first: Option<Slot>,
        writes: bool,
        standing: Standing,
    ) -> Verdict {
        let slot = match slot_of(entry, args, first, self.gateway.is_single_shard.get()) {
            Ok(Some(slot)) => slot,
            Ok(None) => return self.decide_keyless(writes, standing),
            Err(error) => return Verdict::Refuse(error),
        };
        self.decide_slot(slot, writes, !writes, standing)
    }

    /// Routes by slot. `wants_lease` is set if the result depends on the applied state.
    pub(super) fn decide_slot(
        &mut self,
        slot: Slot,
        writes: bool,
        wants_lease: bool,
        standing: Standing,
    ) -> Verdict {
        // A learner has only part of the data, and a diverged replica has the wrong data.
        let shard = &self.gateway.shard;
        let has_all = !shard.verifying.is_wrong() && shard.group().votes();
        let may_read = self.session.readonly.get() && has_all;
        let readonly = may_read && !writes;
        let route = self.gateway.routes().decide(
            slot,
            standing.leads,
            readonly,
            self.session.is_encrypted.get(),
        );
        if self.gateway.shard.holds_back(slot, standing.leads, &route) {
            return self.wait(Hold::Leader);
        }
        match route {
            Route::Local if !standing.leads => Verdict::Here,
            Route::Local if !wants_lease || standing.reads => Verdict::Here,
            Route::Local if self.has_batch() || self.session.permit.get() => Verdict::Here,
            Route::Local => self.wait(Hold::Lease),
            Route::Moved { host, port } => {
                Verdict::Refuse(replies::moved(slot.number(), &host, port))
            }
            Route::LeaderUnknown => self.wait(Hold::Leader),
            Route::Down(why) => Verdict::Refuse(CommandError::text(why)),
        }
    }

    /// Routes a command without keys, which cannot be redirected. As in Redis, reads run on any
    /// node. They wait while there is no leader, which includes a starting node that has not
    /// applied its log yet.
    fn decide_keyless(&mut self, writes: bool, standing: Standing) -> Verdict {
        if self.gateway.shard.verifying.is_wrong() {
            return Verdict::Refuse(replies::WRONG_STATE);
        }
        if let Err(refusal) = self.gateway.check_membership() {
            return Verdict::Refuse(refusal);
        }
        if standing.leads {
            return Verdict::Here;
        }
        let group = self.gateway.shard.group();
        if group.is_leader() {
            // Leadership is not confirmed yet, or is being transferred.
            return self.wait(Hold::Leader);
        }
        match (group.leader().is_some(), writes) {
            (true, false) if !group.votes() => Verdict::Refuse(replies::LOADING),
            (true, false) => Verdict::Here,
            (true, true) => Verdict::Refuse(replies::READ_ONLY),
            (false, false) if self.session.readonly.get() && !group.is_recovering() => {
                Verdict::Here
            }
            (false, _) => self.wait(Hold::Leader),
        }
    }

    /// Routes a command on shard channels, which any replica of the shard can serve.
    pub(super) fn channel_verdict(&mut self, entry: &Entry, args: &Args<'_>) -> Verdict {
        let slot = match slot_of(entry, args, None, self.gateway.is_single_shard.get()) {
            Ok(Some(slot)) => slot,
            // Without a channel argument it applies to the client's own subscriptions.
            Ok(None) => return Verdict::Here,
            Err(error) => return Verdict::Refuse(error),
        };
        let leads = self.standing().leads;
        match self.gateway.routes().decide(slot, leads, true, self.session.is_encrypted.get()) {
            Route::Local => Verdict::Here,
            Route::Moved { host, port } => {
                Verdict::Refuse(replies::moved(slot.number(), &host, port))
            }
            Route::LeaderUnknown => self.wait(Hold::Leader),
            Route::Down(why) => Verdict::Refuse(CommandError::text(why)),
        }
    }

    /// Routes a transaction. If `watches` is set it depends on the applied state, so it needs the
    /// lease even if it writes.
    pub(super) fn verdict_on(&mut self, transaction: &Transaction, watches: bool) -> Verdict {
        if !transaction.needs_data() && !watches {
            return Verdict::Here;
        }
        if transaction.has_slots() && !self.gateway.is_single_shard.get() {
            return Verdict::Refuse(replies::CROSS_SLOT);
        }
        let (writes, standing) = (transaction.writes(), self.standing());
        if let Some(error) = self.gateway.upstream.refusal(writes) {
            return Verdict::Refuse(error);
        }
        let wants_lease = watches || !writes;
        let lacks_lease = standing.leads && wants_lease && !standing.reads;
        match transaction.slot() {
            Some(slot) => self.decide_slot(slot, writes, wants_lease, standing),
            None if lacks_lease && !self.has_batch() && !self.session.permit.get() => {
                self.wait(Hold::Lease)
            }
            None => self.decide_keyless(writes, standing),
        }
    }

    /// Parks the command, or rejects it with `CLUSTERDOWN` if it has waited too long.
    #[cold]
    pub(super) fn wait(&mut self, hold: Hold) -> Verdict {
        if self.has_batch() {
            return Verdict::Wait(Hold::Batch);
        }
        if self.has_waited_too_long() {
            return Verdict::Refuse(replies::CLUSTER_DOWN);
        }
        Verdict::Wait(hold)
    }

    /// Whether the connection's next command has waited longer than the leaderless timeout. The
    /// first call starts the timer.
    pub(super) fn has_waited_too_long(&self) -> bool {
        let since = self.session.leaderless.get().unwrap_or(self.now);
        self.session.leaderless.set(Some(since));
        let limit = self.gateway.cluster().timing().leaderless_timeout();
        let is_too_long = self.now.saturating_duration_since(since) > limit;
        if is_too_long {
            self.session.leaderless.set(None);
        }
        is_too_long
    }
}

/// Returns the common slot of a command's keys, or `None` if it has no keys.
pub(crate) fn slot_of(
    entry: &Entry,
    args: &Args<'_>,
    first: Option<Slot>,
    is_single_shard: bool,
) -> Result<Option<Slot>, CommandError> {
    match (entry.keys, first) {
        (Keys::None, _) => return Ok(None),
        (Keys::One(_), Some(_)) => return Ok(first),
        _ => {}
    }
    let mut words = Vec::new();
    for spec in entry.command.spec.key_specs.iter().flatten() {
        // A malformed command fails in its handler, with the handler's error message.
        let _ = spec.find_in(args.len(), |word| args.get(word), &mut words);
    }
    let mut slots = words.iter().map(|word| Slot::of_key(args.get(*word)));
    let Some(slot) = slots.next() else { return Ok(first) };
    if !is_single_shard {
        if slots.any(|other| other != slot) {
            return Err(replies::CROSS_SLOT);
        }
        check_slots(entry.command, args)?;
    }
    Ok(Some(slot))
}
