//! What the leader of a target does about a job. What arrives takes its own way: see [`super::arrival`].

use quoris_topology::migration::{Mark, Side, Step, TargetDuty};

use super::entries::{Fate, Say};
use super::{Bell, Office};

/// Does what the record and the log ask for, until there is nothing left.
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
            // The slots are staged when the source has something to send.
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
            tracing::warn!("migration {}: the log refuses to {say:?}", office.id);
            office.back_off().await;
        }
    }
}
