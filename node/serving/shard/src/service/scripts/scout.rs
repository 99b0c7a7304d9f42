//! Finds the undeclared keys of many scripts in one run, so that their transaction can lock them all
//! in one round trip.
//!
//! A job *scouts* once its first script has met a key that is not loaded. Each script then runs only up
//! to such a key, and all results are discarded. The keys are a guess, because the earlier scripts are
//! incomplete: a needless one is merely locked, and a missing one is locked when it is met.
//!
//! Source: the reconnaissance queries of Thomson et al., "Calvin", SIGMOD 2012.

use quoris_engine::transactions::{ShardRequest, ShardResponse, UndeclaredKey};
use quoris_shard_api::ClientId;

/// With fewer scripts, another attempt costs more than a round trip for each.
const SCRIPTS_MIN: usize = 4;

#[derive(Default)]
pub(super) enum Scout {
    #[default]
    Off,
    /// The first script has not ended.
    Ready,
    Active {
        keys: Vec<(ClientId, UndeclaredKey)>,
        /// By how many the scripts that have met a new key outnumber the others.
        lead: isize,
    },
}

impl Scout {
    pub(super) fn for_scripts(count: usize) -> Self {
        if count >= SCRIPTS_MIN { Scout::Ready } else { Scout::Off }
    }

    pub(super) fn is_active(&self) -> bool {
        matches!(self, Scout::Active { .. })
    }

    /// Answers a request in place of the shards, where `None` ends its script.
    ///
    /// # Errors
    /// Returns the request if it must be sent.
    pub(super) fn answer(
        &mut self,
        client: ClientId,
        request: ShardRequest,
    ) -> Result<Option<ShardResponse>, ShardRequest> {
        let is_new =
            matches!(&request, ShardRequest::Lock(keys) if keys.iter().any(|it| !it.is_loaded));
        if is_new && matches!(self, Scout::Ready) {
            *self = Scout::Active { keys: Vec::new(), lead: 0 };
        }
        let Scout::Active { keys, lead } = self else { return Err(request) };
        let ShardRequest::Lock(met) = request else { return Ok(None) };
        keys.extend(met.into_iter().map(|key| (client, key)));
        // The end of the script takes one off again.
        *lead += 2 * isize::from(is_new);
        Ok((!is_new).then(ShardResponse::default))
    }

    pub(super) fn on_script_ended(&mut self) {
        match self {
            Scout::Active { lead, .. } => *lead -= 1,
            _ => *self = Scout::Off,
        }
    }

    /// Whether further scripts are likely to reveal more keys.
    pub(super) fn should_continue(&self) -> bool {
        matches!(self, Scout::Active { lead: 0.., .. })
    }

    /// Returns the keys if it was active.
    pub(super) fn finish(self) -> Option<Vec<(ClientId, UndeclaredKey)>> {
        if let Scout::Active { keys, .. } = self { Some(keys) } else { None }
    }
}
