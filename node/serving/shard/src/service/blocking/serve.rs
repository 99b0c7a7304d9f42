//! Schedules the attempts that serve blocked clients.
//!
//! A *waiter* is a blocked client. An *attempt* runs its command again as part of the open batch,
//! the commands that will become the next log entry.

use std::rc::Rc;

use quoris_engine::Args;
use quoris_engine::spec::{Group, Traits};
use quoris_shard_api::{Client as _, CommandInfo, Frontend, ItemKind, LockSubject, ShardEvent};
use quoris_transactions::locks::Access;

use super::queues::{Attempt, Waiter};
use crate::service::Service;
use crate::service::admission::BudgetScope;

impl<F: Frontend> Service<F> {
    /// Adds attempts for the waiters that the open batch's items from index `first_item` onward may
    /// serve.
    pub(crate) fn enqueue_wakeups(&self, first_item: usize) {
        let mut keys = Vec::new();
        let open_batch = self.open_batch.borrow();
        for item in
            open_batch.items[first_item..].iter().filter(|item| item.kind == ItemKind::Write)
        {
            let entry = self.command(item.command_index);
            let group = pushed_group(entry);
            for_each_pushed_key(entry, &open_batch.args(item), |key, limit| {
                keys.push((item.db, key.to_vec(), (group, limit)));
            });
        }
        drop(open_batch);
        for (db, key, filter) in &keys {
            if filter.0 == Some(Group::Stream) {
                self.enqueue_stream_waiters(*db, key);
                continue;
            }
            self.enqueue_in_turn(&self.blocked.first_waiters(*db, key, *filter));
        }
    }

    /// Adds attempts behind a push. A waiter that may not be the first in its queue is left until the
    /// push has been applied.
    pub(super) fn enqueue_in_turn(&self, waiters: &[Rc<Waiter<F::Client>>]) {
        let in_turn = waiters.iter().filter(|waiter| !self.blocked.has_overtaken(waiter));
        in_turn.for_each(|waiter| self.enqueue_attempt(waiter));
    }

    /// Adds an attempt for one waiter to the open batch. For `XREAD` it is a read and is not logged.
    pub(super) fn enqueue_attempt(&self, waiter: &Waiter<F::Client>) {
        let command = &waiter.command;
        let (info, args) = (self.command(command.command_index), command.args());
        let is_sealed = |index, _| {
            let slot = self.engine.metadata().colocation().slot_of(command.db, args.get(index));
            !self.holds.serves(&self.engine, slot)
        };
        if info.command.find_key(&args, is_sealed).is_some() || !self.has_locks_for(waiter) {
            // No write may follow the slot's seal in the log. The waiter is redirected when the
            // migration completes, or tried again if it is aborted.
            return self.blocked.signal_keys_ready(command);
        }
        waiter.attempt.replace(Attempt::InFlight { pending_unblock: None });
        if info.needs_budget {
            self.add_budget(BudgetScope::Command);
        }
        let kind =
            if command.is_read_command { ItemKind::BlockedRead } else { ItemKind::BlockedWrite };
        self.open_batch.borrow_mut().push(&waiter.client, &command.retry_request(), kind);
    }

    /// Queues the waiter unless no transaction across shards has locked its keys.
    fn has_locks_for(&self, Waiter { client, command, .. }: &Waiter<F::Client>) -> bool {
        let (args, db) = (command.args(), command.db);
        let subject =
            LockSubject::Command { command: self.command(command.command_index), args, db };
        let has_locks = self.transactions.participant.borrow().has_locks();
        self.is_participant()
            && (!has_locks || self.lock_for_client(client.id(), subject, true) == Access::Granted)
    }

    /// Serves or schedules attempts for the waiters on keys that were signaled as ready.
    pub(crate) fn serve_ready_keys(&self) {
        if !self.engine.is_committed() {
            // The keys are checked when the speculative entry commits.
            return;
        }
        let mut ready = self.blocked.ready_keys.take();
        if ready.is_empty() {
            return;
        }
        ready.sort_unstable();
        ready.dedup();
        let (is_leader, mut has_enqueued) = (self.group.get().is_leader(), false);
        for (db, key) in ready {
            self.serve_readers(db, &key);
            if !is_leader {
                continue;
            }
            has_enqueued |= self.enqueue_consumers(db, &key);
            let available = self.engine.borrow().elements_to_pop(db, &key);
            let Some((group, limit)) = available else { continue };
            for waiter in self.blocked.first_waiters(db, &key, (Some(group), limit)) {
                self.enqueue_attempt(&waiter);
                has_enqueued = true;
            }
        }
        if has_enqueued {
            self.frontend().on_event(ShardEvent::FlushNeeded);
        }
    }
}

/// Returns the command's group if it can only add elements of that group's type.
fn pushed_group(entry: &CommandInfo) -> Option<Group> {
    let group = entry.command.spec.group;
    matches!(group, Group::List | Group::SortedSet | Group::Stream).then_some(group)
}

/// Calls `visit` with each key that the command may add to and the number of waiters it may serve.
fn for_each_pushed_key<'a>(
    entry: &CommandInfo,
    args: &Args<'a>,
    mut visit: impl FnMut(&'a [u8], usize),
) {
    let pushes = pushed_group(entry).is_some();
    // Other stream commands are handled through their effects after they are applied.
    if entry.command.spec.group == Group::Stream && !entry.has_trait(Traits::APPENDS_ENTRY) {
        return;
    }
    let mut key_indexes = Vec::new();
    for spec in entry.command.spec.key_specs.iter().flatten() {
        if !spec.access.or_default(true).may_add() {
            continue;
        }
        key_indexes.clear();
        // A malformed command fails in its handler and adds nothing.
        if spec.find_in(args.len(), |index| args.get(index), &mut key_indexes).is_err() {
            continue;
        }
        for index in &key_indexes {
            let trailing_args = if pushes { args.len() - index - 1 } else { 1 };
            visit(args.get(*index), trailing_args.max(1));
        }
    }
}
