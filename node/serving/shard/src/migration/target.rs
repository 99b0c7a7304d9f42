//! The target leader's side of a slot migration. The target *stages* the incoming slots (stores
//! their keys hidden from clients), then serves or discards them according to the job's outcome,
//! and finally *settles*: it reports that it has cleaned up. Incoming chunks are handled by
//! [`super::receiver`].

use quoris_engine::SlotChange;
use quoris_topology::migration::{LocalSlotState, Phase, Side, Step, TargetAction};
use tokio::time::Instant;

use super::{LeaderJobContext, SlotReceiver};
use crate::proposals::ProposalOutcome;

/// Performs the actions that the job record and the log call for, until the job is finished here.
pub(super) async fn run(ctx: &LeaderJobContext, receiver: &SlotReceiver) {
    let mut signal = ctx.access.subscribe();
    // An index at which the shard has served the slots.
    let mut served_at = None;
    loop {
        signal.mark_seen();
        let Some(job) = ctx.job() else { return };
        let (local_state, slots) = ctx.local_slot_state(&job);
        let attempt = match local_state {
            LocalSlotState::Staged(attempt) | LocalSlotState::Sealed(attempt) => attempt,
            LocalSlotState::None | LocalSlotState::Retained(_) => 0,
        };
        let transition = match job.target_action(local_state) {
            TargetAction::Receive if receiver.is_out_of_memory() => {
                let reason = format!("the target {}", receiver.out_of_memory_reason());
                ctx.propose_step(Step::Cancel { reason }).await;
                signal.wait().await;
                continue;
            }
            // The slots are staged when the source opens its stream.
            TargetAction::Wait | TargetAction::Stage | TargetAction::Receive => {
                signal.wait().await;
                continue;
            }
            TargetAction::Serve => {
                // A shard without persistence may have resumed from a lagging replica. A deposed
                // leader may have missed later attempts, but cannot commit the transition.
                let group = ctx.access.group.get();
                debug_assert!(
                    attempt == job.attempt
                        || group.is_in_memory()
                        || !group.can_read(Instant::now()),
                    "the staged keys are of the decided attempt"
                );
                assert_eq!(job.phase, Phase::Moved, "only the owner serves staged keys");
                SlotChange::Serve
            }
            TargetAction::Discard => {
                assert_eq!(job.phase, Phase::Cancelled, "only a canceled import is discarded");
                SlotChange::Drop
            }
            TargetAction::Settle => {
                ctx.access.cluster.migrations.settle_migration(ctx.id, Side::Target).await;
                signal.wait().await;
                continue;
            }
            TargetAction::Release => {
                served_at = served_at.or_else(|| ctx.access.group.get().status().last_index);
                let standbys = &ctx.access.cluster.standbys;
                let lagging = served_at.and_then(|index| standbys.sites_without(index));
                if lagging.is_some_and(|sites| sites.is_empty()) {
                    ctx.propose_step(Step::Release).await;
                }
                signal.wait().await;
                continue;
            }
            TargetAction::Done => return,
        };
        if ctx.transition_slots(transition, attempt, &slots).await != ProposalOutcome::Applied {
            tracing::warn!(job = %ctx.id, ?transition, "failed to apply a slot transition");
            ctx.back_off().await;
        }
    }
}
