//! Authentication and ACL checks.

use std::rc::Rc;

use quoris_engine::acl::Denial;
use quoris_engine::spec::{Flags, Traits};
use quoris_engine::{Args, Run};

use super::checks::Refusal;
use super::route::LEADER;
use super::run::{Runner, StepResult};
use crate::acl::Context;
use crate::registry::{CommandEntry, MultiRole, Requirement, node_error};
use crate::session::{ConnectionState, Keeps, Wait, Wakeup};
use crate::users::DEFAULT_USER;

static CURRENT_USERS: Wait =
    Wait { wakeup: Wakeup::Routing, keeps: Keeps::Timer, detects_eof: false };

impl Runner<'_> {
    #[inline]
    pub(super) fn hold_if_administrative(
        &mut self,
        entry: &CommandEntry,
        args: &Args<'_>,
        output: &mut Vec<u8>,
    ) -> Option<StepResult> {
        if entry.has(Flags::ADMIN) {
            self.confirm_users(entry, Requirement::of(entry, args), output)
        } else {
            None
        }
    }

    /// Holds an administrative command, or the `EXEC` of one, until this node knows that its users
    /// are current, or has failed to find out and `requirement` allows that. Returns `None` if it may
    /// run.
    #[cold]
    pub(super) fn confirm_users(
        &mut self,
        entry: &CommandEntry,
        requirement: Requirement,
        output: &mut Vec<u8>,
    ) -> Option<StepResult> {
        let Runner { gateway, session, now, .. } = *self;
        let confirmation = &gateway.acl.confirmation;
        if gateway.cluster.view.is_single_node()
            || !session.is_revocable()
            || entry.has_trait(Traits::MAY_OMIT_REPLY)
            || confirmation.covers(session.waiting_since().unwrap_or(now))
        {
            return None;
        }
        if let Some(attempt) = confirmation.begin(&gateway.cluster) {
            let parked = Rc::clone(&gateway.parked);
            gateway.tasks.spawn(async move {
                attempt.await;
                parked.resume_leaderless();
            });
        }
        let may_run_unconfirmed = match requirement {
            // The ACL check has required the lease.
            Requirement::None | Requirement::Lease => true,
            Requirement::Backup if !gateway.acl.lacks_lease(session) => true,
            // The default user cannot have been deleted, so repairs are left to it if it is a
            // protected administrator.
            Requirement::Repair | Requirement::Backup => {
                let default = gateway.acl.default_user();
                session.auth.user_name() == DEFAULT_USER
                    || !(default.is_enabled && default.is_unlimited())
                    || default.passwords().is_empty()
            }
            Requirement::Quorum => false,
        };
        if may_run_unconfirmed && confirmation.has_failed_recently() {
            return None;
        }
        Some(self.wait_for_users(entry, &CURRENT_USERS, output))
    }

    /// Whether a command must wait, because it needs the expired lease and that cannot be renewed.
    #[cold]
    fn awaits_lease(&self, entry: &CommandEntry, args: &Args<'_>) -> bool {
        let Runner { gateway, session, now, state, .. } = *self;
        let gets_loading_error = state.is_loading && !entry.has(Flags::LOADING);
        if gets_loading_error || Requirement::of(entry, args) != Requirement::Lease {
            return false;
        }
        gateway.acl.update_lease(&gateway.cluster, now);
        gateway.acl.lacks_lease(session)
    }

    #[cold]
    fn wait_for_users(
        &mut self,
        entry: &CommandEntry,
        wait: &'static Wait,
        output: &mut Vec<u8>,
    ) -> StepResult {
        if let Refusal::Wait(reason) = self.wait(wait) {
            return StepResult::ParkAndRetry(reason);
        }
        // An upgrade would not end this condition.
        let is_outdated = self.gateway.cluster.membership.is_outdated();
        let error = self.gateway.check_membership().err().filter(|_| !is_outdated);
        let error = error.unwrap_or(node_error::USERS_UNCONFIRMED);
        self.reject(entry, &error, output)
    }

    /// Rejects the command if the client may not run it. Returns `None` if it may.
    #[inline(never)]
    pub(super) fn check_acl(
        &mut self,
        entry: &CommandEntry,
        args: &Args<'_>,
        output: &mut Vec<u8>,
    ) -> Option<StepResult> {
        let session = self.session;
        if !session.auth.is_authenticated() {
            let needs_no_auth = entry.has(Flags::NO_AUTH);
            return (!needs_no_auth).then(|| self.reject(entry, &node_error::NO_AUTH, output));
        }
        let is_in_multi = session.is_in_multi();
        let Err(denial) = self.gateway.acl.check_permissions(session, entry, args) else {
            if self.gateway.instruments.is_monitor(session) && accesses_keyspace(entry) {
                return Some(self.reject(entry, &node_error::MONITOR_KEYSPACE, output));
            }
            if self.gateway.acl.lacks_lease(session) && self.awaits_lease(entry, args) {
                return Some(self.wait_for_users(entry, &LEADER, output));
            }
            if is_in_multi && matches!(entry.multi_role, MultiRole::Queued | MultiRole::ConfigSet) {
                // Options are checked when the transaction runs.
                return None;
            }
            let rejection = session.check_options(entry, args).err();
            return rejection.map(|error| self.reject(entry, &error, output));
        };
        if self.postpones_error(&denial.error) {
            // The denial must be logged only once.
            return Some(StepResult::ParkAndRetry(ConnectionState::Batch));
        }
        let context = if is_in_multi { Context::Multi } else { Context::TopLevel };
        // An observer tries every key that `SCAN` returns, which would displace all other entries.
        let is_probe = matches!(denial.denial, Denial::Key(_))
            && entry.has_trait(Traits::OBSERVER_POLL)
            && session.labels.is_observer();
        if !is_probe {
            self.gateway.acl.log_denied_command(session, entry, args, &denial, context);
        }
        if entry.multi_role == MultiRole::Exec && matches!(denial.denial, Denial::Key(_)) {
            return Some(self.abort_with_error(Some(entry), &denial.error, output));
        }
        Some(self.reject(entry, &denial.error, output))
    }
}

/// Whether a command reads keys, writes or publishes.
fn accesses_keyspace(entry: &CommandEntry) -> bool {
    // Subcommands without keys, such as `OBJECT HELP`, read no data.
    let may_read = entry.container.is_none() || entry.command.spec.key_specs[0].is_some();
    entry.changes_data() || may_read && matches!(entry.command.run, Run::Read(_))
}
