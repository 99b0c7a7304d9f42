//! Authentication of `CLUSTER CLAIM`, with which a former peer fences a wiped node. The request
//! carries a hash that proves knowledge of the default user's password.

use quoris_engine::Args;
use quoris_engine::spec::Traits;
use subtle::ConstantTimeEq as _;

use super::Acl;
use crate::registry::CommandEntry;

impl Acl {
    /// Whether a request is `CLUSTER CLAIM` with a proof of the default user's password, and that
    /// user may run it. Such a request needs no authentication. `port` is the bound plain client port.
    #[cold]
    pub(crate) fn is_authenticated_claim(
        &self,
        entry: &CommandEntry,
        args: &Args<'_>,
        port: u16,
    ) -> bool {
        if args.len() < 4 || !entry.has_trait(Traits::ACCEPTS_PASSWORD_PROOF) {
            return false;
        }
        let user = self.default_user();
        let ports = [port, self.config.borrow().announced_port()];
        let mut proofs =
            ports.into_iter().flat_map(|port| user.password_proofs(&proof_context(&args[2], port)));
        proofs.any(|proof| proof.as_bytes().ct_eq(&args[3]).into())
            && user.permissions.check((entry.command_index, entry.command), args).is_ok()
    }
}

/// Binds a proof to its purpose, so that a listener cannot replay it for another cluster or port.
pub fn proof_context(cluster: &[u8], port: u16) -> Vec<u8> {
    [b"claim", &port.to_be_bytes()[..], cluster].concat()
}
