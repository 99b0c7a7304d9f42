//! Authentication and ACL checks.

use std::rc::Rc;

use quoris_engine::Args;
use quoris_engine::acl::Denial;
use quoris_engine::spec::Flags;

use super::run::{RouteDecision, Runner, StepResult};
use crate::acl::{Context, is_inspection, is_repair};
use crate::node_error;
use crate::registry::{CommandEntry, MultiRole};
use crate::session::ConnectionState;
use crate::users::DEFAULT_USER;

impl Runner<'_> {
    #[inline]
    pub(super) fn hold_if_administrative(
        &mut self,
        entry: &CommandEntry,
        output: &mut Vec<u8>,
    ) -> Option<StepResult> {
        if entry.has(Flags::ADMIN) { self.confirm_users(entry, output) } else { None }
    }

    /// Holds an administrative command, or the `EXEC` of one, until this node knows that its users
    /// are current. Returns `None` if it may run.
    #[cold]
    pub(super) fn confirm_users(
        &mut self,
        entry: &CommandEntry,
        output: &mut Vec<u8>,
    ) -> Option<StepResult> {
        let Runner { gateway, session, now, .. } = *self;
        let (confirmation, default) = (&gateway.acl.confirmation, gateway.acl.default_user());
        let is_default = session.auth.user_name() == DEFAULT_USER;
        if gateway.cluster.view.is_single_node()
            || is_default && default.is_passwordless() && default.is_unlimited()
            || session.proxy().is_some()
            // A Redis replica cannot handle a reply to its acknowledgments.
            || entry.command.spec.name == "replconf"
            || confirmation.covers(session.waits.leaderless_since.get().unwrap_or(now))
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
        // The default user cannot have been deleted, so repairs are left to it if it is a protected
        // administrator.
        let is_default_admin =
            default.is_enabled && default.is_unlimited() && !default.passwords().is_empty();
        let is_exempt = is_default || is_inspection(entry) || is_repair(entry) && !is_default_admin;
        if is_exempt && confirmation.has_failed_recently() {
            return None;
        }
        Some(match self.wait(ConnectionState::Leader) {
            RouteDecision::Wait(reason) => StepResult::ParkAndRetry(reason),
            _ => self.reject(entry, &node_error::USERS_UNCONFIRMED, output),
        })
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
            let needs_no_auth = entry.has(Flags::NO_AUTH)
                || self.gateway.acl.is_authenticated_claim(
                    entry,
                    args,
                    self.gateway.ports.get().plain,
                );
            return (!needs_no_auth).then(|| self.reject(entry, &node_error::NO_AUTH, output));
        }
        let is_in_multi = session.is_in_multi();
        let Err(denial) = self.gateway.acl.check_permissions(session, entry, args) else {
            if is_in_multi && matches!(entry.multi_role, MultiRole::Queued | MultiRole::ConfigSet) {
                // Options are checked when the transaction runs.
                return None;
            }
            let rejection = session.check_options(entry, args).err();
            return rejection.map(|error| self.reject(entry, &error, output));
        };
        if self.has_joined_batch && !is_in_multi {
            // Wait for the batch, so that the denial is sent in order and logged only once.
            return Some(StepResult::ParkAndRetry(ConnectionState::Batch));
        }
        let context = if is_in_multi { Context::Multi } else { Context::TopLevel };
        self.gateway.acl.log_denied_command(session, entry, args, &denial, context);
        if entry.multi_role == MultiRole::Exec && matches!(denial.denial, Denial::Key(_)) {
            return Some(self.abort_with_error(Some(entry), &denial.error, output));
        }
        Some(self.reject(entry, &denial.error, output))
    }
}
