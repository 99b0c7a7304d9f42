//! Schedules the attempts that serve blocked clients.

use std::rc::Rc;

use quoris_cluster::Route;
use quoris_engine::spec::Group;
use quoris_engine::{Args, CommandError, Slot};
use quoris_resp::encode_command;

use super::End;
use crate::gateway::Gateway;
use crate::registry::Entry;
use crate::replies;
use crate::session::Session;
use crate::turn::{Batch, Kind, Request, spans_of};

impl Gateway {
    /// Adds attempts for the waiters that the open batch's items from index `first` onward may
    /// serve.
    pub(crate) fn try_behind(&self, first: usize) {
        if self.queues.is_empty() {
            return;
        }
        let mut keys = Vec::new();
        let turn = self.turn.borrow();
        for item in turn.items[first..].iter().filter(|item| item.kind == Kind::Write) {
            let entry = self.registry.entry(item.number);
            let group = pushed_group(entry);
            served_keys(entry, &turn.args(item), |key, most| {
                keys.push((item.db, key.to_vec(), (group, most)));
            });
        }
        drop(turn);
        for (db, key, most) in keys {
            if most.0 == Some(Group::Stream) {
                self.try_readers(db, &key);
            } else {
                self.try_first(db, &key, most);
            }
        }
    }

    /// Adds attempts for the first waiters on `key`, limited by command group and count. Returns
    /// `true` if it added any.
    fn try_first(&self, db: u16, key: &[u8], most: (Option<Group>, usize)) -> bool {
        let waiting = self.queues.first(db, key, most);
        waiting.iter().for_each(|session| self.attempt(session, key));
        !waiting.is_empty()
    }

    /// Adds an attempt for one waiter on `key` to the open batch. For `XREAD` it is a read and is
    /// not logged.
    pub(super) fn attempt(&self, session: &Rc<Session>, key: &[u8]) {
        let mut wait = session.wait.borrow_mut();
        let Some(waiter) = wait.waiter_mut() else { return };
        waiter.is_tried = true;
        let words = waiter.attempt(self.registry.entry(waiter.number), key);
        let mut bytes = Vec::new();
        encode_command(&mut bytes, words.iter().map(Vec::as_slice));
        let spans = spans_of(&bytes);
        let request = Request {
            args: Args::new(&bytes, &spans),
            encoded: Some((&bytes, &spans)),
            number: waiter.number,
            db: waiter.db,
            prepared: None,
        };
        if self.registry.entry(waiter.number).needs_budget {
            self.add_budget();
        }
        let join = if waiter.is_reader { Batch::look } else { Batch::attempt };
        join(&mut self.turn.borrow_mut(), session, &request);
    }

    /// Handles an attempt that found nothing or did not run. The waiter keeps its queue position.
    pub(crate) fn not_served(&self, session: &Rc<Session>) {
        let end = match session.wait.borrow_mut().waiter_mut() {
            None => return,
            Some(waiter) => {
                waiter.is_tried = false;
                // Writes to its other keys were ignored while the attempt was in flight.
                let keys = waiter.keys().map(|key| (waiter.db, key.to_vec()));
                self.queues.ready.borrow_mut().extend(keys);
                waiter.end.take()
            }
        };
        if let Some(end) = end {
            self.end_wait(session, end);
        }
    }

    /// Marks a key that an entry changed for a check of its waiters.
    pub(crate) fn waited_key_touched(&self, db: u16, key: Vec<u8>) {
        if !self.queues.is_empty() {
            self.queues.ready.borrow_mut().push((db, key));
        }
    }

    /// Marks all keys with waiters for a check, for example after `SWAPDB` or a snapshot install.
    pub(crate) fn waited_databases_changed(&self) {
        let keys = self.queues.keys();
        self.queues.ready.borrow_mut().extend(keys);
    }

    /// Serves or schedules attempts for the waiters on keys that were signaled as ready.
    pub(crate) fn try_ready(&self) {
        let mut ready = self.queues.ready.take();
        if ready.is_empty() {
            return;
        }
        ready.sort_unstable();
        ready.dedup();
        let (leads, mut has_tried) = (self.shard.group().is_leader(), false);
        for (db, key) in ready {
            self.serve_readers(db, &key);
            if !leads {
                continue;
            }
            has_tried |= self.try_consumers(db, &key);
            let found = self.shard.engine.borrow().elements_to_pop(db, &key);
            let Some((group, most)) = found else { continue };
            has_tried |= self.try_first(db, &key, (Some(group), most));
        }
        if has_tried {
            self.flusher.wake();
        }
    }

    /// Redirects blocked clients whose slot is served elsewhere after a topology or leader change.
    pub(crate) fn redirect_waiters(&self) {
        if self.queues.is_empty() {
            return;
        }
        let (routes, leads) = (self.routes(), self.shard.group().is_leader());
        self.end_waits(|session, waiter| {
            let slot = Slot::of_key(waiter.keys().next()?);
            let route = routes.decide(slot, leads, waiter.is_readonly, session.is_encrypted.get());
            if self.shard.holds_back(slot, leads, &route) {
                return None;
            }
            match route {
                Route::Local | Route::LeaderUnknown => None,
                Route::Moved { host, port } => {
                    Some(End::Error(replies::moved(slot.number(), &host, port)))
                }
                Route::Down(why) => Some(End::Error(CommandError::text(why))),
            }
        });
    }
}

/// Returns the command's group if it can only add elements of that group's type.
fn pushed_group(entry: &Entry) -> Option<Group> {
    let group = entry.command.spec.group;
    matches!(group, Group::List | Group::SortedSet | Group::Stream).then_some(group)
}

/// Calls `visit` with each key that the command may add to and the number of waiters it may serve.
fn served_keys<'a>(entry: &Entry, args: &Args<'a>, mut visit: impl FnMut(&'a [u8], usize)) {
    let pushes = pushed_group(entry).is_some();
    // Other stream commands are handled through their effects after they are applied.
    if entry.command.spec.group == Group::Stream && entry.command.spec.name != "xadd" {
        return;
    }
    let mut words = Vec::new();
    for spec in entry.command.spec.key_specs.iter().flatten() {
        if !spec.access.or_default(true).may_add() {
            continue;
        }
        words.clear();
        // A malformed command fails in its handler and adds nothing.
        if spec.find_in(args.len(), |word| args.get(word), &mut words).is_err() {
            continue;
        }
        for word in &words {
            let behind = if pushes { args.len() - word - 1 } else { 1 };
            visit(args.get(*word), behind.max(1));
        }
    }
}
