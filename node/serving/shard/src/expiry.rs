//! Active expiry. The leader scans for expired keys and hash fields and proposes their removal. A
//! replica removes keys only by applying entries.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use quoris_engine::{Effects, ExpiryCursor};
use quoris_env::next_tick;
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::background_writes::{BackgroundWrites, removal_payload};
use crate::budget::{BackgroundTask, StepRunner};
use crate::engine_cell::EngineCell;
use crate::host::HostLink;
use crate::proposals::InternalProposals;
use crate::tags::EXPIRY;
use crate::time::ShardClock;

/// Approximate maximum of keys and hash fields removed by one entry.
const REMOVALS_MAX: usize = 1000;
/// Pause between consecutive steps, in which clients are served.
const STEP_PAUSE: Duration = Duration::from_millis(2);

const SCAN_TASK: BackgroundTask = BackgroundTask::new("expire-cycle", 2000);
const REMOVAL_TASK: BackgroundTask = BackgroundTask::new("expire-del", REMOVALS_MAX);

/// State of active expiry.
pub(crate) struct Expiry {
    /// `DEBUG SET-ACTIVE-EXPIRE`.
    is_enabled: Cell<bool>,
    proposal_done: Notify,
    engine: Rc<EngineCell>,
    steps: Rc<StepRunner>,
    writes: Rc<BackgroundWrites>,
}

impl Expiry {
    pub(crate) fn new(
        engine: &Rc<EngineCell>,
        steps: &Rc<StepRunner>,
        writes: &Rc<BackgroundWrites>,
    ) -> Self {
        Expiry {
            is_enabled: Cell::new(true),
            proposal_done: Notify::new(),
            engine: Rc::clone(engine),
            steps: Rc::clone(steps),
            writes: Rc::clone(writes),
        }
    }

    #[inline]
    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled.get()
    }

    pub(crate) fn set_enabled(&self, is_enabled: bool) {
        self.is_enabled.set(is_enabled);
    }

    /// Called when a proposal of this node has been applied or has failed. `tag` identifies its
    /// kind.
    #[inline]
    pub(crate) fn on_proposal_done(&self, tag: Option<u64>) {
        if tag == Some(EXPIRY) {
            self.proposal_done.notify_one();
        }
    }

    /// Removes expired keys while this node is the leader. Runs until dropped.
    pub(crate) async fn run(&self, host: &HostLink, clock: &ShardClock) {
        let mut cursor = ExpiryCursor::default();
        loop {
            let hz = host.get().options().hz.clamp(1, 500);
            next_tick(Duration::from_secs(1) / hz).await;
            let mut has_more_fields = false;
            while self.may_scan() {
                let now_ms = clock.now_ms();
                let mut expired = self.steps.run(&SCAN_TASK, |work| {
                    // The entry checks each key again, so a speculative state is a valid hint.
                    self.engine.maintenance().expect("no script is running").find_expired(
                        now_ms,
                        REMOVALS_MAX,
                        &mut cursor,
                        work,
                    )
                });
                self.writes.retain_unlocked(&mut expired.keys);
                self.retain_recordable(&mut expired.keys);
                if !expired.keys.is_empty() {
                    self.writes.propose(EXPIRY, removal_payload("quoris.expire", &expired.keys));
                    self.proposal_done.notified().await;
                }
                has_more_fields |= expired.has_more_fields;
                if expired.is_complete && !std::mem::take(&mut has_more_fields) {
                    break;
                }
                sleep(STEP_PAUSE).await;
            }
        }
    }

    /// The keys of a feed stay, hidden, until it can record their expiry.
    fn retain_recordable(&self, keys: &mut Vec<(u16, Vec<u8>)>) {
        let engine = self.engine.metadata();
        keys.retain(|(db, key)| engine.feeds().has_room_for_removal(engine.placement(), *db, key));
    }

    /// Removes everything that has expired at `now_ms`, even if active expiry is off. False if an
    /// entry was not committed.
    pub(crate) async fn remove_all_expired(
        &self,
        proposals: &InternalProposals,
        now_ms: u64,
    ) -> bool {
        let (mut cursor, mut found_expired) = (ExpiryCursor::default(), false);
        loop {
            let expired = self.steps.run(&SCAN_TASK, |work| {
                // A paused script borrows the engine.
                let mut engine = self.engine.maintenance().ok()?;
                Some(engine.find_expired(now_ms, REMOVALS_MAX, &mut cursor, work))
            });
            if let Some(mut expired) = expired {
                if !expired.keys.is_empty() {
                    found_expired = true;
                    self.writes.retain_unlocked(&mut expired.keys);
                    if !proposals.commit(removal_payload("quoris.expire", &expired.keys)).await {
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
    pub(crate) fn apply_entry(&self, tag: Option<u64>, run: impl FnOnce() -> Effects) -> Effects {
        if tag != Some(EXPIRY) {
            return run();
        }
        self.steps.run(&REMOVAL_TASK, |work| {
            let effects = run();
            work.charge(effects.changes as usize);
            effects
        })
    }

    /// Whether the scan may run. It modifies the keyspace, so it must wait while a script is paused
    /// or client writes are paused.
    fn may_scan(&self) -> bool {
        self.is_enabled.get() && self.writes.are_allowed()
    }
}
