//! Authentication and ACL checks for clients that are unauthenticated or restricted.

use quoris_engine::spec::Flags;
use quoris_engine::{Args, version};

use super::run::{Runner, Step};
use crate::registry::{Entry, Role};
use crate::replies;
use crate::session::Hold;
use crate::users::{Context, RIGHTS_OF_SCRIPTS};

impl Runner<'_> {
    /// Rejects the command if the client may not run it. Returns `None` if it may.
    #[inline(never)]
    pub(super) fn check_client(
        &mut self,
        entry: &Entry,
        args: &Args<'_>,
        output: &mut Vec<u8>,
    ) -> Option<Step> {
        let session = self.session;
        if !session.authenticated.get() {
            let is_open = entry.has(Flags::NO_AUTH) || self.gateway.is_proven_claim(entry, args);
            return (!is_open).then(|| self.refuse(entry, &replies::NO_AUTH, output));
        }
        let is_writing_script = entry.as_read.is_some() && entry.command.writes();
        if is_writing_script && self.gateway.shard.engine_version() < version::CALLERS {
            return Some(self.refuse(entry, &replies::CALLERS_UNKNOWN, output));
        }
        let is_in_multi = session.is_in_multi();
        let Err(refusal) = self.gateway.check_rights(session, entry, args) else {
            if is_in_multi && matches!(entry.role, Role::Queued | Role::ConfigSet) {
                // Options are checked when the transaction runs.
                return None;
            }
            let refused = session.check_options(entry, args).err();
            return refused.map(|error| self.refuse(entry, &error, output));
        };
        if self.has_batch && !is_in_multi {
            // Wait for the batch, so that the denial is sent in order and logged only once.
            return Some(Step::Stop(Hold::Batch));
        }
        let context = if is_in_multi { Context::Multi } else { Context::TopLevel };
        self.gateway.note_denied(session, entry, args, &refusal, context);
        Some(self.refuse(entry, &refusal.error, output))
    }

    /// Makes the scripts that join the open batch next run with this client's permissions.
    pub(super) fn act_for_client(&self) {
        let mut turn = self.gateway.turn.borrow_mut();
        let user = self.session.user().filter(|user| !user.script_rights.is_unlimited());
        if user.is_none() && !turn.acts_for_somebody() {
            return;
        }
        let number = self.gateway.registry.number_of(RIGHTS_OF_SCRIPTS);
        let number = number.expect("the engine declares this command");
        let catalogue = self.gateway.registry.catalogue();
        turn.act_for(user.as_ref().map(|user| user.before_scripts(catalogue)), number);
    }
}
