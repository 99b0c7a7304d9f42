//! Schedules the attempts that serve blocked clients.
//!
//! A *waiter* is a blocked client. An *attempt* runs its command again as part of the open batch,
//! the commands that will become the next log entry.

use std::rc::Rc;

use quoris_cluster::Route;
use quoris_engine::spec::Group;
use quoris_engine::{Args, CommandError, Slot};
use quoris_resp::encode_command;

use super::UnblockReason;
use crate::batch::{Batch, ItemKind, Request, parse_spans};
use crate::gateway::Gateway;
use crate::node_error;
use crate::registry::CommandEntry;
use crate::session::Session;

impl Gateway {
    /// Adds attempts for the waiters that the open batch's items from index `first_item` onward may
    /// serve.
    pub(crate) fn enqueue_wakeups(&self, first_item: usize) {
        if self.blocked_clients.is_empty() {
            return;
        }
        let mut keys = Vec::new();
        let open_batch = self.open_batch.borrow();
        for item in
            open_batch.items[first_item..].iter().filter(|item| item.kind == ItemKind::Write)
        {
            let entry = self.registry.entry(item.command_index);
            let group = pushed_group(entry);
            for_each_pushed_key(entry, &open_batch.args(item), |key, limit| {
                keys.push((item.db, key.to_vec(), (group, limit)));
            });
        }
        drop(open_batch);
        for (db, key, filter) in keys {
            if filter.0 == Some(Group::Stream) {
                self.enqueue_stream_waiters(db, &key);
            } else {
                self.enqueue_first_waiters(db, &key, filter);
            }
        }
    }

    /// Adds attempts for the first waiters on `key`, limited by command group and count. Returns
    /// `true` if it added any.
    fn enqueue_first_waiters(&self, db: u16, key: &[u8], filter: (Option<Group>, usize)) -> bool {
        let waiters = self.blocked_clients.first_waiters(db, key, filter);
        waiters.iter().for_each(|session| self.enqueue_attempt(session, key));
        !waiters.is_empty()
    }

    /// Adds an attempt for one waiter on `key` to the open batch. For `XREAD` it is a read and is
    /// not logged.
    pub(super) fn enqueue_attempt(&self, session: &Rc<Session>, key: &[u8]) {
        let mut state = session.block_state.borrow_mut();
        let Some(waiter) = state.waiter_mut() else { return };
        waiter.attempt_in_flight = true;
        let retry_args = waiter.attempt_args(self.registry.entry(waiter.command_index), key);
        let mut bytes = Vec::new();
        encode_command(&mut bytes, retry_args.iter().map(Vec::as_slice));
        let spans = parse_spans(&bytes);
        let request = Request {
            args: Args::new(&bytes, &spans),
            encoded: Some((&bytes, &spans)),
            command_index: waiter.command_index,
            db: waiter.db,
            prepared: None,
        };
        if self.registry.entry(waiter.command_index).needs_budget {
            self.add_budget();
        }
        let push = if waiter.is_read_command {
            Batch::push_blocked_read
        } else {
            Batch::push_blocked_write
        };
        push(&mut self.open_batch.borrow_mut(), session, &request);
    }

    /// Handles an attempt that found nothing or did not run. The waiter keeps its queue position.
    pub(crate) fn on_attempt_failed(&self, session: &Rc<Session>) {
        let reason = match session.block_state.borrow_mut().waiter_mut() {
            None => return,
            Some(waiter) => {
                waiter.attempt_in_flight = false;
                // Writes to its other keys were ignored while the attempt was in flight.
                let keys = waiter.keys().map(|key| (waiter.db, key.to_vec()));
                self.blocked_clients.ready_keys.borrow_mut().extend(keys);
                waiter.pending_unblock.take()
            }
        };
        if let Some(reason) = reason {
            self.unblock_client(session, reason);
        }
    }

    /// Marks a key that an entry changed for a check of its waiters.
    pub(crate) fn signal_key_ready(&self, db: u16, key: Vec<u8>) {
        if !self.blocked_clients.is_empty() {
            self.blocked_clients.ready_keys.borrow_mut().push((db, key));
        }
    }

    /// Marks all keys with waiters for a check, for example after `SWAPDB` or a snapshot install.
    pub(crate) fn signal_all_keys_ready(&self) {
        let keys = self.blocked_clients.keys();
        self.blocked_clients.ready_keys.borrow_mut().extend(keys);
    }

    /// Serves or schedules attempts for the waiters on keys that were signaled as ready.
    pub(crate) fn serve_ready_keys(&self) {
        if !self.shard.engine.is_committed() {
            // The keys are checked when the speculative entry commits.
            return;
        }
        let mut ready = self.blocked_clients.ready_keys.take();
        if ready.is_empty() {
            return;
        }
        ready.sort_unstable();
        ready.dedup();
        let (is_leader, mut has_enqueued) = (self.shard.group().is_leader(), false);
        for (db, key) in ready {
            self.serve_readers(db, &key);
            if !is_leader {
                continue;
            }
            has_enqueued |= self.enqueue_consumers(db, &key);
            let available = self.shard.engine.borrow().elements_to_pop(db, &key);
            let Some((group, limit)) = available else { continue };
            has_enqueued |= self.enqueue_first_waiters(db, &key, (Some(group), limit));
        }
        if has_enqueued {
            self.flusher.wake();
        }
    }

    /// Redirects blocked clients whose slot is served elsewhere after a topology or leader change.
    pub(crate) fn redirect_waiters(&self) {
        if self.blocked_clients.is_empty() {
            return;
        }
        let (routes, is_leader) = (self.routes(), self.shard.group().is_leader());
        self.unblock_clients(|session, waiter| {
            let slot = Slot::of_key(waiter.keys().next()?);
            let route = routes.route_slot(
                slot,
                is_leader,
                waiter.is_follower_servable,
                session.is_encrypted.get(),
            );
            if self.shard.must_hold(slot, is_leader, &route) {
                return None;
            }
            match route {
                Route::Local | Route::LeaderUnknown => None,
                Route::Moved { host, port } => {
                    Some(UnblockReason::Error(node_error::moved(slot, &host, port)))
                }
                Route::Down(reason) => Some(UnblockReason::Error(CommandError::text(reason))),
            }
        });
    }
}

/// Returns the command's group if it can only add elements of that group's type.
fn pushed_group(entry: &CommandEntry) -> Option<Group> {
    let group = entry.command.spec.group;
    matches!(group, Group::List | Group::SortedSet | Group::Stream).then_some(group)
}

/// Calls `visit` with each key that the command may add to and the number of waiters it may serve.
fn for_each_pushed_key<'a>(
    entry: &CommandEntry,
    args: &Args<'a>,
    mut visit: impl FnMut(&'a [u8], usize),
) {
    let pushes = pushed_group(entry).is_some();
    // Other stream commands are handled through their effects after they are applied.
    if entry.command.spec.group == Group::Stream && entry.command.spec.name != "xadd" {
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
