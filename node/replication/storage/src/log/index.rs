//! A sparse in-memory index of record offsets, with one entry per run of about 64 KiB.
//!
//! A run is a sequence of consecutive records of one term that are adjacent in one segment. A
//! truncation ends the run that it falls into, and the next append starts a new one, so the
//! discarded records in between belong to no run and are never read.

use std::collections::VecDeque;

use quoris_types::{LogIndex, Term};

/// A run grows to this many bytes, which bounds what a reader has to skip.
const RUN_BYTES: u64 = 64 * 1024;

/// A sequence of adjacent records. It ends where the next run begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Run {
    /// Index of its first record.
    pub index: LogIndex,
    /// Term of all its records.
    pub term: Term,
    /// Sequence number of the segment.
    pub segment: u64,
    /// Offset of its first record in the segment.
    pub offset: u64,
    /// Offset of its first record from the start of the segment that was oldest when the log was
    /// opened.
    pub log_offset: u64,
}

#[derive(Debug, Default)]
pub(super) struct SparseIndex {
    runs: VecDeque<Run>,
    /// Whether the last run was truncated, so that the next record starts a new one.
    is_truncated: bool,
}

impl SparseIndex {
    /// Adds an appended record, given as the run that it would start.
    pub fn push(&mut self, run: Run) {
        debug_assert!(self.runs.back().is_none_or(|last| last.index < run.index), "runs ascend");
        let extends_last_run = self.runs.back().is_some_and(|last| {
            !self.is_truncated
                && (last.term, last.segment) == (run.term, run.segment)
                && run.offset - last.offset < RUN_BYTES
        });
        if !extends_last_run {
            self.runs.push_back(run);
            self.is_truncated = false;
        }
    }

    /// The lowest index that may still be in a segment.
    pub fn first_index(&self) -> Option<LogIndex> {
        self.runs.front().map(|run| run.index)
    }

    /// The run that holds `index`, and the index at which the next one starts.
    pub fn find(&self, index: LogIndex) -> Option<(Run, Option<LogIndex>)> {
        let after = self.runs.partition_point(|run| run.index <= index);
        let run = *self.runs.get(after.checked_sub(1)?)?;
        Some((run, self.runs.get(after).map(|next| next.index)))
    }

    /// Iterates over the runs, starting with the one that holds `index`.
    pub fn runs_from(&self, index: LogIndex) -> impl Iterator<Item = &Run> {
        let after = self.runs.partition_point(|run| run.index <= index);
        assert!(after > 0, "the index covers every record from the first one on");
        self.runs.range(after - 1..)
    }

    /// Forgets `index` and everything after it.
    pub fn truncate(&mut self, index: LogIndex) {
        while self.runs.pop_back_if(|run| run.index >= index).is_some() {}
        self.is_truncated = true;
    }

    /// Forgets the runs that end at or before `index`.
    pub fn purge(&mut self, index: LogIndex) {
        while self.runs.get(1).is_some_and(|next| next.index <= index + 1) {
            self.runs.pop_front();
        }
    }

    pub fn clear(&mut self) {
        self.runs.clear();
    }
}
