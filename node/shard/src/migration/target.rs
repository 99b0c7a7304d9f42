//! The target leader's side of a migration. Incoming chunks are handled by [`super::receiver`].

use quoris_topology::migration::{Mark, Side, Step, TargetDuty};

use super::entries::{Fate, Say};
use super::{Bell, Office};

/// Performs the actions that the job record and the log call for, until the job is finished here.
pub(super) async fn attend(office: &Office) {
    let mut bell = Bell::of(&office.shard);
    loop {
        bell.listen();
        let Some(job) = office.job() else { return };
        let (mark, slots) = office.mark(&job);
        let attempt = match mark {
            Mark::Staged(attempt) | Mark::Sealed(attempt) => attempt,
            Mark::None => 0,
        };
        let say = match job.target_duty(mark) {
            TargetDuty::Keep if office.shard.is_out_of_memory() => {
                let reason = "the target has reached its maxmemory".to_owned();
                office.decide(Step::Cancel { reason }).await;
                bell.rung().await;
                continue;
            }
            // The slots are staged when the source opens its stream.
            TargetDuty::Wait | TargetDuty::Stage | TargetDuty::Keep => {
                bell.rung().await;
                continue;
            }
            TargetDuty::Serve => Say::Serve,
            TargetDuty::Discard => Say::Drop,
            TargetDuty::Settle => {
                office.shard.cluster().settle(office.id, Side::Target).await;
                bell.rung().await;
                continue;
            }
            TargetDuty::Rest => return,
        };
        if office.shard.say(say, (office.id, attempt), &slots).await != Fate::Done {
            tracing::warn!(job = %office.id, transition = ?say, "failed to apply a slot transition");
            office.back_off().await;
        }
    }
}
