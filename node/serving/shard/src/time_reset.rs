//! `CLUSTER RESETTIME`: sets [shard time](crate::time) back to the leader's clock.

use crate::clients::ClientsLink;
use crate::engine_cell::EngineCell;
use crate::expiry::Expiry;
use crate::group::GroupCell;
use crate::proposals::InternalProposals;
use crate::sequencer::command_payload;
use crate::time::ShardClock;

/// Why shard time was not reset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ResetTimeError {
    /// Another reset is in progress.
    Busy,
    /// This node is not the leader any more. The reset may still take effect.
    LeadershipLost,
}

/// Sets shard time back to the leader's clock and returns by how many milliseconds. Keys that
/// have expired are removed first; the others keep their absolute deadlines. The caller holds
/// back client writes meanwhile.
///
/// # Errors
/// See [`ResetTimeError`].
pub(crate) async fn reset_time(
    clock: &ShardClock,
    engine: &EngineCell,
    group: &GroupCell,
    clients: &ClientsLink,
    proposals: &InternalProposals,
    expiry: &Expiry,
) -> Result<u64, ResetTimeError> {
    clients.get().close_batch();
    // From here on entries carry the clock's time, so applied time stands still if it is ahead.
    let _guard = clock.begin_reset().ok_or(ResetTimeError::Busy)?;
    let term = group.get().term();
    let ensure_leader = |is_committed: bool| {
        let is_still_leader = is_committed && group.is_leader() && group.get().term() == term;
        if is_still_leader { Ok(()) } else { Err(ResetTimeError::LeadershipLost) }
    };
    ensure_leader(proposals.commit_current_time().await)?;
    let applied_ms = engine.metadata().last_stamp().now_ms;
    if applied_ms <= clock.now_ms() {
        return Ok(0);
    }
    ensure_leader(expiry.remove_all_expired(proposals, applied_ms).await)?;
    let now_ms = clock.now_ms();
    if !proposals.commit(command_payload(&["quoris.resettime", &now_ms.to_string()])).await {
        return Err(ResetTimeError::LeadershipLost);
    }
    let back_ms = applied_ms.saturating_sub(now_ms);
    tracing::warn!(back_ms, "shard time was reset");
    Ok(back_ms)
}
