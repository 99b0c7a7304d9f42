//! Active expiry. The leader scans for expired keys and hash fields and proposes their removal. A
//! replica removes keys only by applying entries.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use bytes::Bytes;
use quoris_engine::{Effects, ExpiryCursor};
use quoris_resp::encode_command;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::Shard;
use crate::budget::BackgroundTask;
use crate::migration::ProposalOutcome;
use crate::tags::EXPIRY;

/// Approximate maximum of keys and hash fields removed by one entry.
const REMOVALS_MAX: usize = 1000;
/// Pause between consecutive steps, in which clients are served.
const STEP_PAUSE: Duration = Duration::from_millis(2);

const SCAN_TASK: BackgroundTask = BackgroundTask::new("expire-cycle", 2000);
const REMOVAL_TASK: BackgroundTask = BackgroundTask::new("expire-del", REMOVALS_MAX);

/// State of active expiry.
pub struct Expiry {
    /// `DEBUG SET-ACTIVE-EXPIRE`.
    pub is_enabled: Cell<bool>,
    proposal_done: Notify,
}

impl Default for Expiry {
    fn default() -> Self {
        Expiry { is_enabled: Cell::new(true), proposal_done: Notify::new() }
    }
}

impl Expiry {
    /// Called when a proposal of this node has been applied or has failed. `tag` identifies its
    /// kind.
    #[inline]
    pub(crate) fn on_proposal_done(&self, tag: Option<u64>) {
        if tag == Some(EXPIRY) {
            self.proposal_done.notify_one();
        }
    }
}

/// Removes expired keys while this node is the leader. Runs until dropped.
pub(crate) async fn run(shard: Rc<Shard>) {
    let mut cursor = ExpiryCursor::default();
    loop {
        let hz = shard.host().options().hz.clamp(1, 500);
        sleep(Duration::from_secs(1) / hz).await;
        let mut has_more_fields = false;
        while may_scan(&shard) {
            let now_ms = shard.now_ms();
            let expired = shard.step(&SCAN_TASK, |work| {
                // The entry checks each key again, so a speculative state is a valid hint.
                shard.engine.engine.borrow_mut().find_expired(
                    now_ms,
                    REMOVALS_MAX,
                    &mut cursor,
                    work,
                )
            });
            if !expired.keys.is_empty() {
                shard.propose(EXPIRY, removal_payload("quoris.expire", &expired.keys));
                shard.expiry.proposal_done.notified().await;
            }
            has_more_fields |= expired.has_more_fields;
            if expired.is_complete && !std::mem::take(&mut has_more_fields) {
                break;
            }
            sleep(STEP_PAUSE).await;
        }
    }
}

/// Removes everything that has expired at `now_ms`, even if active expiry is off. False if an entry
/// was not committed.
pub(crate) async fn remove_all_expired(shard: &Shard, now_ms: u64) -> bool {
    let (mut cursor, mut found_expired) = (ExpiryCursor::default(), false);
    loop {
        let expired = shard.step(&SCAN_TASK, |work| {
            // A paused script borrows the engine.
            let mut engine = shard.engine.try_borrow_for_maintenance().ok()?;
            Some(engine.find_expired(now_ms, REMOVALS_MAX, &mut cursor, work))
        });
        if let Some(expired) = expired {
            if !expired.keys.is_empty() {
                found_expired = true;
                if shard.propose_and_wait(removal_payload("quoris.expire", &expired.keys)).await
                    != ProposalOutcome::Applied
                {
                    return false;
                }
            }
            // Only a complete pass that finds nothing proves that nothing is left.
            if expired.is_complete && !std::mem::take(&mut found_expired) {
                return true;
            }
        }
        sleep(STEP_PAUSE).await;
    }
}

/// Applies an entry with `run`. An expiry entry is accounted as a background step.
pub(crate) fn apply_entry(
    shard: &Shard,
    tag: Option<u64>,
    run: impl FnOnce() -> Effects,
) -> Effects {
    if tag != Some(EXPIRY) {
        return run();
    }
    shard.step(&REMOVAL_TASK, |work| {
        let effects = run();
        work.charge(effects.changes as usize);
        effects
    })
}

/// Whether the scan may run. It modifies the keyspace, so it must wait while a script is paused or
/// client writes are paused.
fn may_scan(shard: &Shard) -> bool {
    shard.expiry.is_enabled.get() && may_remove_keys(shard)
}

/// Whether this node may remove keys in the background.
pub(crate) fn may_remove_keys(shard: &Shard) -> bool {
    shard.is_leader()
        && !shard.clients().is_running_script()
        && shard.host().allows_background_writes()
}

/// Builds an entry payload from `(database, key)` pairs: `SELECT db` and `command key…` for each
/// run of keys of one database.
pub(crate) fn removal_payload(command: &str, db_keys: &[(u16, Vec<u8>)]) -> Bytes {
    let mut out = Vec::new();
    for keys in db_keys.chunk_by(|a, b| a.0 == b.0) {
        let db = keys[0].0.to_string();
        encode_command(&mut out, [b"SELECT" as &[u8], db.as_bytes()].into_iter());
        let args: Vec<&[u8]> = std::iter::once(command.as_bytes())
            .chain(keys.iter().map(|(_, key)| &key[..]))
            .collect();
        encode_command(&mut out, args.into_iter());
    }
    out.into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_of_one_database_are_removed_by_one_command() {
        let found = [(0, b"a".to_vec()), (0, b"b".to_vec()), (3, b"c".to_vec())];
        let text = String::from_utf8(removal_payload("quoris.expire", &found).to_vec())
            .expect("the payload is ASCII");
        let expected = "*2\r\n$6\r\nSELECT\r\n$1\r\n0\r\n\
             *3\r\n$13\r\nquoris.expire\r\n$1\r\na\r\n$1\r\nb\r\n\
             *2\r\n$6\r\nSELECT\r\n$1\r\n3\r\n*2\r\n$13\r\nquoris.expire\r\n$1\r\nc\r\n";
        assert_eq!(text, expected);
    }
}
