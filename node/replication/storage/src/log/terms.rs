//! The index at which each recent Raft term begins in a log, for comparing it with the log of
//! another node.

use quoris_types::{LogIndex, LogPosition};

use super::Log;

/// Older terms are left out.
const TERMS_MAX: usize = 64;

impl Log {
    /// The first known entry of each of the most recent terms, in log order. Each term lasts until
    /// the next one starts. The first term may have begun before the entry that is listed for it.
    pub fn term_starts(&self) -> Vec<LogPosition> {
        let mut starts = Vec::new();
        if let Some((first, (last, _))) = self.first_index().zip(self.last) {
            let mut end = last + 1;
            while end > first && starts.len() < TERMS_MAX {
                let start = self.start_of_term(first, end - 1);
                end = start.index;
                starts.push(start);
            }
        }
        starts.extend(self.purged.map(|(index, term)| LogPosition { term, index }));
        starts.extend(self.purged_term_starts.iter().rev());
        starts.reverse();
        starts.dedup_by_key(|start| start.term);
        starts.split_off(starts.len().saturating_sub(TERMS_MAX))
    }

    /// The first entry from `low` on that has the term of the entry at `high`.
    fn start_of_term(&self, mut low: LogIndex, mut high: LogIndex) -> LogPosition {
        let term = self.term_of(high).expect("the entry is in the log");
        while low < high {
            let middle = low + (high - low) / 2;
            if self.term_of(middle) == Some(term) { high = middle } else { low = middle + 1 }
        }
        LogPosition { term, index: high }
    }
}
