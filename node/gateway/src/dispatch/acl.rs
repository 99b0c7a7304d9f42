//! Authentication and ACL checks for clients that are unauthenticated or restricted.

use quoris_engine::Args;
use quoris_engine::acl::Denial;
use quoris_engine::spec::Flags;

use super::run::{Runner, StepResult};
use crate::acl::Context;
use crate::node_error;
use crate::registry::{CommandEntry, MultiRole};
use crate::session::ConnectionState;

impl Runner<'_> {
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
