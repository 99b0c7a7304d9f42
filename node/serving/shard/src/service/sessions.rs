//! Access to the session table.

use std::cell::Ref;

use futures::future::LocalBoxFuture;
use quoris_engine::sessions::{SessionChange, SessionTable};
use quoris_shard_api::{Frontend, Sessions, Writes as _};
use tokio::sync::oneshot;

use super::Service;
use crate::proposals::ProposalOutcome;

impl<F: Frontend> Sessions for Service<F> {
    fn change_sessions(&self, change: &SessionChange) -> LocalBoxFuture<'static, bool> {
        self.propose_at(self.clock.now_ms());
        let (mut payload, (sender, outcome)) = (Vec::new(), oneshot::channel());
        change.encode(&mut payload);
        self.shard.proposals.propose_with_callback(payload.into(), |outcome| {
            let _ = sender.send(outcome);
        });
        Box::pin(async { outcome.await == Ok(ProposalOutcome::Applied) })
    }

    fn sessions(&self) -> Ref<'_, SessionTable> {
        self.engine.metadata().sessions()
    }
}
