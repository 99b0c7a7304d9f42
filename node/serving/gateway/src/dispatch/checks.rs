//! Decides whether a request for data runs now, waits or is rejected. Commands, scripts, queued
//! commands and transactions all pass [`Runner::check`], once the user may run them.
//!
//! # Direct commands
//!
//! Ordinary data commands cannot change the result of the checks that depend only on the connection
//! and the node. That result is computed once per pipeline, and again after any other command. With
//! `IS_DIRECT`, those checks are compiled out.
//!
//! # Speculation
//!
//! A read that could observe the uncommitted writes of a batch with scripts waits
//! and runs before the next such batch.

use quoris_engine::scripting::NO_REPLICAS;
use quoris_engine::spec::Flags;
use quoris_engine::{Args, CommandError};
use quoris_shard_api::{Condition, ItemKind, Keys, LockSubject, Transaction};
use quoris_transactions::locks;

use super::route::LEADER;
use super::run::Runner;
use crate::gateway::chunk::ParsedCommand;
use crate::registry::{CommandEntry, MultiRole, node_error};
use crate::routing::min_replicas::Followers;
use crate::session::{ConnectionState, Keeps, Wait, Wakeup};

/// A read keeps the time that was committed for it, or the two waits could alternate forever.
static SPECULATION: Wait =
    Wait { wakeup: Wakeup::Routing, keeps: Keeps::Attempt, detects_eof: false };

/// A transaction across shards has locked one of the keys.
pub(crate) static LOCKS: Wait =
    Wait { wakeup: Wakeup::Resume, keeps: Keeps::Nothing, detects_eof: false };

/// The outbox of a feed is full until an entry releases its items.
static FEED: Wait = Wait { wakeup: Wakeup::Proposal, keeps: Keeps::Timer, detects_eof: false };

/// Why a request does not run now.
pub(super) enum Refusal {
    Reject(CommandError),
    Wait(ConnectionState),
}

pub(super) type Checked<T = ()> = Result<T, Refusal>;

#[derive(Clone, Copy)]
pub(super) enum Subject<'a> {
    Command {
        entry: &'a CommandEntry,
        parsed: &'a ParsedCommand,
        input: &'a [u8],
    },
    /// `has_checks` is set if it has watched keys or conditions.
    Transaction {
        transaction: &'a Transaction,
        conditions: &'a [Condition],
        has_checks: bool,
    },
}

/// The properties of a request that select its checks.
#[derive(Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "the properties are independent")]
pub(super) struct Access {
    /// It needs a log entry.
    pub(super) writes: bool,
    /// Its reply comes from the applied state.
    pub(super) reads: bool,
    pub(super) is_denyoom: bool,
    /// It runs a script that may write.
    pub(super) has_scripts: bool,
}

impl Access {
    #[inline]
    pub(super) fn of(entry: &CommandEntry, writes: bool) -> Self {
        let is_denyoom = writes && entry.has(Flags::DENYOOM);
        Access { writes, reads: !writes, is_denyoom, has_scripts: writes && entry.uses_interpreter }
    }
}

impl Runner<'_> {
    /// Checks the slots, the lease, the state that a read would see, the locks, the followers and the memory.
    #[inline(always)]
    #[expect(clippy::inline_always, reason = "measured: it runs for every request")]
    pub(super) fn check<const IS_DIRECT: bool>(
        &mut self,
        subject: Subject<'_>,
        access: Access,
    ) -> Checked {
        let Runner { gateway, session, .. } = *self;
        match subject {
            Subject::Command { entry, parsed, input } => {
                let slot = parsed.prepared.map(|key| key.slot);
                let is_owned = gateway.routing.is_single_shard()
                    || self.owns_only_key(entry, &parsed.args(input), slot)
                    || entry.keys == Keys::None && gateway.routing.is_plain();
                if !(IS_DIRECT && is_owned) {
                    self.route_command(entry, &parsed.args(input), is_owned, access)?;
                }
                if access.reads
                    && (self.leader_state().has_pending_expiry
                        || !IS_DIRECT && (self.state.is_speculative || entry.uses_interpreter))
                {
                    let (args, db) = (parsed.args(input), session.options.db.get());
                    self.check_read(entry, &args, db, /* is_probed */ !IS_DIRECT)?;
                }
            }
            Subject::Transaction { transaction, conditions, has_checks } => {
                self.route_transaction(transaction, conditions, has_checks)?;
                if has_checks && self.state.is_speculative {
                    return Err(self.wait(&SPECULATION));
                }
                for (_, it) in transaction.requests().take_while(|_| access.reads) {
                    let entry = gateway.registry.entry(it.command_index);
                    self.check_read(entry, &it.args, it.db, /* is_probed */ false)?;
                }
            }
        }
        if !IS_DIRECT && self.state.has_locks {
            self.check_locks(subject)?;
        }
        if !IS_DIRECT && access.writes && !gateway.min_replicas.is_met() {
            self.check_min_replicas(subject)?;
        }
        if !IS_DIRECT && access.writes && self.state.has_full_feed {
            self.check_feeds(subject)?;
        }
        if !IS_DIRECT && access.has_scripts {
            self.admit_script()?;
        }
        if access.is_denyoom && gateway.service.is_out_of_memory() {
            return Err(self.wait_for_eviction_or_reject());
        }
        Ok(())
    }

    /// Updates and returns `is_unconstrained`.
    #[inline(never)]
    pub(super) fn check_constraints(&mut self) -> bool {
        let Runner { gateway, session, state, .. } = *self;
        self.is_unconstrained = session.auth.is_unrestricted()
            && self.pop_count == 0
            && session.standalone().is_none()
            && !(session.is_subscriber() || session.is_in_multi())
            && !(state.is_loading
                || state.is_running_script
                || state.is_speculative
                || state.has_locks
                || state.has_full_feed)
            && !self.has_postponed_read()
            && !gateway.routing.has_master()
            && gateway.min_replicas.is_met()
            && !gateway.parked.is_paused(/* writes */ true, /* pauses_as_write */ true)
            && self.leader_state().has_lease;
        self.is_unconstrained
    }

    /// Delays a read that could observe an uncommitted write or a pending expiry.
    #[inline(never)]
    pub(super) fn check_read(
        &mut self,
        entry: &CommandEntry,
        args: &Args<'_>,
        db: u16,
        is_probed: bool,
    ) -> Checked {
        if self.has_joined_batch {
            // It runs in the entry of the preceding write, at that timestamp.
            return Ok(());
        }
        let service = &self.gateway.service;
        let reads_keys = !entry.has_handler || entry.multi_role == MultiRole::Watch;
        if self.state.is_speculative
            && if reads_keys {
                service.may_observe_speculation(entry, args)
            } else {
                entry.observes_data
            }
        {
            return Err(self.wait(&SPECULATION));
        }
        self.check_expiry(reads_keys, |service, now_ms| {
            service.may_observe_expiry(entry, args, db, now_ms, is_probed)
        })
    }

    /// Delays a request whose keys a transaction across shards has locked.
    #[inline(never)]
    fn check_locks(&self, subject: Subject<'_>) -> Checked {
        let subject = match subject {
            Subject::Command { .. } if self.session.is_in_multi() => return Ok(()),
            Subject::Command { entry, parsed, input } => LockSubject::Command {
                command: entry,
                args: parsed.args(input),
                db: self.session.options.db.get(),
            },
            Subject::Transaction { transaction, conditions, .. } => {
                LockSubject::Transaction(transaction, conditions)
            }
        };
        match self.gateway.service.lock(self.session.id, subject, !self.has_joined_batch) {
            locks::Access::Granted => Ok(()),
            _ if self.has_joined_batch => Err(Refusal::AFTER_BATCH),
            locks::Access::Queued => Err(Refusal::until(&LOCKS)),
            locks::Access::Stuck => {
                let Some(proxy) = self.session.proxy() else {
                    return Err(self.wait(&LEADER));
                };
                // Its gateway waits instead, and only once for a whole pipeline.
                proxy.with(|state, _| state.on_stuck_lock());
                Err(Refusal::Reject(node_error::CLUSTER_DOWN))
            }
        }
    }

    /// Holds back a write to a change feed whose outbox is full.
    #[cold]
    fn check_feeds(&self, subject: Subject<'_>) -> Checked {
        let Runner { gateway, session, .. } = *self;
        let backlog = match subject {
            Subject::Command { entry, parsed, input } => {
                let db = session.options.db.get();
                gateway.service.feed_backlog(entry.command, &parsed.args(input), db)
            }
            Subject::Transaction { transaction, .. } => {
                transaction.requests().find_map(|(_, it)| {
                    let command = gateway.registry.entry(it.command_index).command;
                    gateway.service.feed_backlog(command, &it.args, it.db)
                })
            }
        };
        match backlog {
            None => Ok(()),
            Some(backlog) if backlog.is_blocked => Err(Refusal::Reject(backlog.error)),
            Some(_) if self.has_joined_batch => Err(Refusal::AFTER_BATCH),
            Some(backlog) if self.wait_timed_out() => Err(Refusal::Reject(backlog.error)),
            Some(_) => Err(Refusal::until(&FEED)),
        }
    }

    /// Applies `min-replicas-to-write`.
    #[cold]
    fn check_min_replicas(&self, subject: Subject<'_>) -> Checked {
        let changes_data = match subject {
            Subject::Command { entry, .. } => entry.changes_data(),
            Subject::Transaction { .. } => {
                self.has_queued(|kind, it| kind == ItemKind::Write && it.changes_data())
            }
        };
        match changes_data.then(|| self.gateway.min_replicas.followers()) {
            None | Some(Followers::Enough) => Ok(()),
            Some(Followers::Awaited) => Err(self.wait(&LEADER)),
            Some(Followers::TooFew) => Err(Refusal::Reject(NO_REPLICAS)),
        }
    }
}
