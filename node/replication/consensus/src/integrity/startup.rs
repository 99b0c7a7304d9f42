//! Detects at startup that a part of the data directory is missing or older than the rest.
//!
//! The log, the snapshot and the vote are compared with the *watermark*, a separate file that
//! records how far they had advanced.

use std::io;

use quoris_storage::{GroupWatermark, Meta, WatermarkContents};
use quoris_types::{LogPosition, Term};

use super::{log_state_loss, sequence_key, sync_watermark};
use crate::log::{LogStore, VoteStore, newer_vote};
use crate::options::GroupOptions;
use crate::types::error::GroupError;
use crate::types::{LogId, Vote, to_position};

/// The outcome of [`check_at_startup`].
pub(crate) struct StartupCheck {
    /// Why the node starts in recovery, if it does.
    pub(crate) loss: Option<String>,
    /// The last entry that the node is known to have stored.
    pub(super) last_known: Option<LogPosition>,
    /// The last entry that the node has now.
    pub(super) last: Option<LogPosition>,
    pub(super) accepts_loss: bool,
}

/// The on-disk state of one group.
#[derive(Clone, Copy, Debug, Default)]
struct StoredState {
    /// The contents of the watermark file.
    marks: WatermarkContents,
    /// The sequence number that the metadata store has for the watermark; 0 for none.
    sequence: u64,
    vote: Option<Vote>,
    /// The end of the log, which may be a purged position.
    log_end: Option<LogPosition>,
    /// Whether `log_end` is an entry that was appended, as opposed to a purged position.
    has_entries: bool,
    /// Whether the log ended in an incomplete record when it was opened.
    was_torn: bool,
    /// The last position in the newest snapshot.
    snapshot: Option<LogPosition>,
}

impl StoredState {
    fn last(&self) -> Option<LogPosition> {
        self.log_end.max(self.snapshot)
    }

    /// The vote in the watermark, if the metadata store has an older one.
    fn lost_vote(&self) -> Option<Vote> {
        newer_vote(self.marks.vote, self.vote)
    }

    /// Describes the first inconsistency that shows that state was lost, if there is one.
    fn describe_loss(&self) -> Option<String> {
        let WatermarkContents { durable, .. } = self.marks;
        let term = self.vote.map_or(0, |vote| vote.leader_id.term);
        let is_vote_behind =
            self.has_entries && self.log_end.is_some_and(|log| log.term > Term(term));
        // With fsync disabled, `durable` does not cover all acknowledged entries.
        let had_unsynced_log = durable.is_some() && self.marks.fsync_disabled;
        Some(if self.marks.sequence < self.sequence {
            "the watermark file is missing or older than the metadata".to_owned()
        } else if self.lost_vote().is_some() || is_vote_behind {
            "meta/meta.log is older than the rest of the directory".to_owned()
        } else if let Some(synced) = durable.filter(|synced| self.last() < Some(*synced)) {
            let end = |last: LogPosition| format!("ends at entry {}", last.index);
            let end = self.last().map_or_else(|| "is missing".to_owned(), end);
            format!("the log {end}, but entry {} had been synced", synced.index)
        } else if had_unsynced_log && self.log_end.is_none() {
            "the log is missing".to_owned()
        } else if self.marks.is_recovering {
            "it had not caught up after an earlier loss when it stopped".to_owned()
        } else {
            return None;
        })
    }

    /// Whether the only loss is a last record that is incomplete. Redis starts in that case too
    /// (`aof-load-truncated`).
    fn lacks_only_torn_record(&self) -> bool {
        let next_index = self.log_end.map(|last| last.index + 1);
        let without_record = StoredState {
            marks: WatermarkContents { durable: self.log_end, ..self.marks },
            ..*self
        };
        self.was_torn
            && self.marks.durable.map(|synced| synced.index) == next_index
            && without_record.describe_loss().is_none()
    }
}

/// Compares the log, the newest snapshot, the vote and the watermark. Restores a lost vote, records
/// the outcome in the watermark, and attaches the watermark to the log.
///
/// # Errors
/// [`GroupError::LostState`] if state is lost and no other node can have it.
pub(crate) async fn check_at_startup(
    options: &GroupOptions,
    store: &LogStore,
    snapshot: Option<LogId>,
    meta: &Meta,
    vote_store: &VoteStore,
) -> Result<StartupCheck, GroupError> {
    let storage_error = |source| GroupError::Storage { operation: "check for lost state", source };
    let watermark = vote_store.watermark();
    let sequence = meta.get(&sequence_key(&options.group)).and_then(|bytes| bytes.try_into().ok());
    let (log_end, has_entries, was_torn) = match store {
        LogStore::Segments(store) => store.with_log(|log| {
            let last = log.last().map(|(index, term)| LogPosition { term, index });
            (last, log.first_index().is_some(), log.was_torn())
        }),
        LogStore::Meta(store) => (store.last().map(to_position), false, false),
        LogStore::Memory(_) => (None, false, false),
    };
    let stored = StoredState {
        marks: watermark.marks(),
        sequence: sequence.map_or(0, u64::from_le_bytes),
        vote: vote_store.read().map_err(storage_error)?,
        log_end,
        has_entries,
        was_torn,
        snapshot: snapshot.map(to_position),
    };
    let mut loss = stored.describe_loss();
    if let Some(reason) = loss.take_if(|_| {
        let is_accepted =
            stored.marks.accepts_loss && (options.has_replicas || stored.last().is_some());
        is_accepted || !options.has_replicas && stored.lacks_only_torn_record()
    }) {
        tracing::error!(group = %options.group, reason, "starting despite lost state");
    }
    if let LogStore::Memory(log) = store
        && log.membership_store().newest().log_id().is_some()
    {
        loss = Some("it has restarted with persistence none".to_owned());
    } else if let Some(reason) = &loss {
        if !options.has_replicas {
            return Err(GroupError::LostState(reason.clone()));
        }
        log_state_loss(&options.group, reason);
    }
    let is_recovering = loss.is_some();
    let prepared = async {
        watermark.update(|marks| {
            marks.sequence = marks.sequence.max(stored.sequence) + 1;
            (marks.is_recovering, marks.accepts_loss) = (is_recovering, false);
            // From here on, `is_recovering` records that entries are missing.
            marks.durable = marks.durable.min(stored.last());
        });
        sync_watermark(watermark, meta, &options.group)?;
        // Without its last vote, the node could acknowledge entries of a deposed leader.
        if let Some(vote) = stored.lost_vote() {
            vote_store.persist(&vote).await?;
        }
        attach_watermark(store, watermark)
    };
    prepared.await.map_err(storage_error)?;
    Ok(StartupCheck {
        last_known: stored.marks.durable.filter(|_| is_recovering),
        last: stored.last(),
        accepts_loss: stored.marks.accepts_loss,
        loss,
    })
}

fn attach_watermark(store: &LogStore, watermark: &GroupWatermark) -> io::Result<()> {
    match store {
        LogStore::Segments(store) => {
            store.with_log(|log| log.attach_watermark(watermark.clone()))?
        }
        LogStore::Meta(store) => {
            store.last().into_iter().for_each(|id| watermark.raise(to_position(id)))
        }
        LogStore::Memory(_) => {}
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use quoris_storage::SavedVote;
    use quoris_types::LogIndex;

    use super::*;

    #[test]
    fn every_inconsistency_is_a_loss_and_every_crash_state_is_not() {
        let at = |term, index| Some(LogPosition { term, index });
        let vote = Some(SavedVote { term: Term(3), node: 1, is_committed: true });
        let marks = WatermarkContents {
            sequence: 9,
            vote,
            durable: at(Term(3), LogIndex(20)),
            ..WatermarkContents::default()
        };
        let vote = Some(Vote::new_committed(3, 1));
        let intact = StoredState {
            marks,
            sequence: 8,
            vote,
            log_end: at(Term(3), LogIndex(20)),
            has_entries: true,
            ..StoredState::default()
        };
        let no_log = StoredState { log_end: None, has_entries: false, ..intact };
        let without_watermark =
            |stored| StoredState { marks: WatermarkContents::default(), sequence: 0, ..stored };
        let covered = StoredState { snapshot: at(Term(3), LogIndex(20)), ..no_log };
        let table = [
            ("a new directory", StoredState::default(), false),
            ("intact", intact, false),
            (
                "the watermark lags",
                StoredState { log_end: at(Term(3), LogIndex(25)), ..intact },
                false,
            ),
            ("a newer vote", StoredState { vote: Some(Vote::new(4, 2)), ..intact }, false),
            ("the snapshot covers the log", covered, false),
            ("no log", no_log, true),
            (
                "no unsynced log",
                StoredState {
                    marks: WatermarkContents { fsync_disabled: true, ..marks },
                    ..covered
                },
                true,
            ),
            ("a shorter log", StoredState { log_end: at(Term(3), LogIndex(19)), ..intact }, true),
            (
                "a longer log of an older term",
                StoredState { log_end: at(Term(2), LogIndex(30)), ..intact },
                true,
            ),
            ("an older vote", StoredState { vote: Some(Vote::new(3, 1)), ..intact }, true),
            (
                "neither a vote nor a watermark",
                without_watermark(StoredState { vote: None, ..intact }),
                true,
            ),
            ("an older watermark", StoredState { sequence: 10, ..intact }, true),
            (
                "recovering",
                StoredState { marks: WatermarkContents { is_recovering: true, ..marks }, ..intact },
                true,
            ),
        ];
        for (name, stored, is_loss) in table {
            assert_eq!(stored.describe_loss().is_some(), is_loss, "{name}");
        }
    }
}
