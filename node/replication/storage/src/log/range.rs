//! Selects ranges of the log for archiving.

use quoris_types::{LogIndex, Term};

use super::Log;

/// A range of consecutive entries, with the terms that distinguish them from truncated records with
/// the same indexes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogRange {
    /// Index of the first entry.
    pub first: LogIndex,
    /// Index of the last entry.
    pub last: LogIndex,
    /// `(first index, term)` pairs. A record with a different term was truncated.
    pub terms: Vec<(LogIndex, Term)>,
}

impl LogRange {
    /// The term of the entry at an index.
    pub(crate) fn term_of(&self, index: LogIndex) -> Option<Term> {
        let after = self.terms.partition_point(|(first, _)| *first <= index);
        Some(self.terms.get(after.checked_sub(1)?)?.1)
    }
}

impl Log {
    /// Returns the available entries in `from..=upto`, which must be committed, limited to about
    /// `bytes` but at least one entry.
    pub fn archive_range(&self, from: LogIndex, upto: LogIndex, bytes: u64) -> Option<LogRange> {
        let first = from.max(self.first_index()?);
        let last =
            upto.min(self.last?.0).min(self.sync.written_below().previous().unwrap_or_default());
        if first > last {
            return None;
        }
        let mut range = LogRange { first, last, terms: Vec::new() };
        let mut start_offset = None;
        for run in self.index.runs_from(first).take_while(|run| run.index <= last) {
            if run.log_offset - *start_offset.get_or_insert(run.log_offset) >= bytes
                && run.index > first
            {
                range.last = run.index - 1;
                break;
            }
            if range.terms.last().is_none_or(|(_, term)| *term != run.term) {
                range.terms.push((run.index.max(first), run.term));
            }
        }
        Some(range)
    }
}
