//! The upkeep of an index: merging its segments, and building its graphs.
//!
//! A [`Task`] runs beside updates and searches, and changes no result but that of an approximate
//! search. A later update installs its [`Outcome`].

use std::cmp::Reverse;
use std::sync::Arc;

use super::Index;
use crate::error::Result;
use crate::segment::{Merge, Merged, Segment};
use crate::vector::{VectorOutcome, VectorTask};
use crate::work::{Checkpoint, Work};

/// A merge yields at least this many times its largest source, which bounds how often a document is
/// merged. The number of segments grows with the logarithm of the documents, up to the limits below.
const GROWTH_MIN: f64 = 3.0;
/// Each segment adds to the time of a search and repeats many terms, so a pause is used for more merges.
const IDLE_GROWTH_MIN: f64 = 1.125;
/// These bound the time and the memory of a merge, and the size of a set of documents.
const SEGMENT_BYTES_MAX: usize = 128 << 20;
const SEGMENT_DOCUMENTS_MAX: usize = 1 << 19;
/// A segment is rewritten once its dead bytes exceed this fraction of the others.
const DEAD_DIVISOR: usize = 3;
/// An update makes the merges up to this size itself, so that they never wait for a large one.
const SMALL_MERGE_BYTES: usize = 256 << 10;
/// It makes any merge of more segments than this, because the tasks have then fallen behind.
const MERGED_SEGMENTS_MAX: usize = 24;
/// The memory of a running merge, as a multiple of its result.
const MERGE_COPIES: usize = 3;

#[derive(Clone, Copy, Debug)]
pub struct TaskLimits {
    /// The memory that a task may use until its outcome is installed.
    pub working_bytes: usize,
    /// Whether a graph may take more memory.
    pub may_grow: bool,
    /// Whether the documents have not changed for a while.
    pub is_idle: bool,
}

#[derive(Debug)]
pub struct Task {
    kind: TaskKind,
    working_bytes: usize,
}

#[derive(Debug)]
enum TaskKind {
    Merge(Merge),
    Vectors { field: usize, task: Box<VectorTask> },
}

/// Must be passed to exactly one later [update](super::Update) of the index that gave the task.
#[derive(Debug)]
pub struct Outcome(OutcomeKind);

#[derive(Debug)]
enum OutcomeKind {
    Merge(Merged),
    Vectors { field: usize, outcome: VectorOutcome },
}

impl Task {
    /// Estimates the memory that it uses beside the index.
    pub fn working_bytes(&self) -> usize {
        self.working_bytes
    }

    /// Takes up to about a second.
    ///
    /// # Errors
    /// Fails if the checkpoint does.
    pub fn run(&self, checkpoint: Checkpoint<'_>) -> Result<Outcome> {
        let work = &mut Work::new(checkpoint, usize::MAX);
        Ok(Outcome(match &self.kind {
            TaskKind::Merge(merge) => OutcomeKind::Merge(merge.run(work)?),
            TaskKind::Vectors { field, task } => {
                OutcomeKind::Vectors { field: *field, outcome: task.run(work)? }
            }
        }))
    }
}

impl Index {
    /// Returns a task that is due, and notes that it runs. No update may be in progress.
    pub fn begin_task(&mut self, limits: TaskLimits) -> Option<Task> {
        if self.has_unconfirmed {
            return None;
        }
        let growth_min = if limits.is_idle { IDLE_GROWTH_MIN } else { GROWTH_MIN };
        if !self.segments.iter().any(|segment| segment.is_merging)
            && let Some(sources) = self.due_merge(limits.working_bytes / MERGE_COPIES, growth_min)
        {
            sources.iter().for_each(|at| Arc::make_mut(&mut self.segments[*at]).is_merging = true);
            let sources = || sources.iter().map(|at| &*self.segments[*at]);
            let working_bytes =
                MERGE_COPIES * sources().map(Segment::used_table_bytes).sum::<usize>();
            return Some(Task { kind: TaskKind::Merge(Merge::new(sources())), working_bytes });
        }
        let mut fields = self.vectors.iter_mut();
        let (field, vectors) =
            fields.find(|(_, it)| it.needs_task(limits.working_bytes, limits.may_grow))?;
        let task = Box::new(Arc::make_mut(vectors).begin_task());
        Some(Task { kind: TaskKind::Vectors { field: *field, task }, working_bytes: 0 })
    }

    pub(super) fn install(&mut self, Outcome(outcome): &Outcome, work: &mut Work<'_>) -> Result {
        match outcome {
            OutcomeKind::Merge(merged) => self.install_merge(merged, work)?,
            OutcomeKind::Vectors { field, outcome } => {
                let vectors =
                    Arc::make_mut(self.vectors.get_mut(field).expect("it is a vector field"));
                let linked = vectors.graph_end();
                if let Some(ids) = vectors.end_task(outcome, work)? {
                    for segment in &mut self.segments {
                        Arc::make_mut(segment).renumber_vectors(*field, |id| ids[id as usize]);
                    }
                }
                self.progress += u64::from(vectors.graph_end().abs_diff(linked));
            }
        }
        Ok(())
    }

    fn install_merge(&mut self, merged: &Merged, work: &mut Work<'_>) -> Result {
        let segment = merged.segment(&self.segments, work)?;
        self.segments.retain(|segment| !merged.replaces(segment));
        self.segments.push(Arc::new(segment));
        self.sort_segments();
        Ok(())
    }

    fn sort_segments(&mut self) {
        self.segments.retain(|segment| segment.present_count() > 0 || segment.is_merging);
        self.segments.sort_by_cached_key(|segment| Reverse(segment.used_table_bytes()));
    }

    pub(super) fn merge_small_segments(
        &mut self,
        working_bytes: usize,
        work: &mut Work<'_>,
    ) -> Result {
        self.sort_segments();
        while !self.has_unconfirmed {
            let overdue = || {
                self.due_merge(working_bytes / MERGE_COPIES, GROWTH_MIN)
                    .filter(|it| it.len() > MERGED_SEGMENTS_MAX)
            };
            let Some(sources) = self.due_merge(SMALL_MERGE_BYTES, GROWTH_MIN).or_else(overdue)
            else {
                break;
            };
            let merged = Merge::new(sources.iter().map(|at| &*self.segments[*at])).run(work)?;
            self.install_merge(&merged, work)?;
        }
        Ok(())
    }

    /// Returns the positions of segments to merge into one of at most `bytes_max`.
    fn due_merge(&self, bytes_max: usize, growth_min: f64) -> Option<Vec<usize>> {
        let bytes_max = bytes_max.min(SEGMENT_BYTES_MAX);
        let idle = || self.segments.iter().enumerate().filter(|(_, segment)| !segment.is_merging);
        let (mut sources, mut due_len, mut bytes, mut documents) = (Vec::new(), 0, 0, 0);
        for (position, segment) in idle().rev() {
            bytes += segment.used_table_bytes();
            documents += segment.present_count();
            if bytes > bytes_max || documents > SEGMENT_DOCUMENTS_MAX {
                break;
            }
            sources.push(position);
            if sources.len() > 1 && bytes as f64 >= growth_min * segment.used_table_bytes() as f64 {
                due_len = sources.len();
            }
        }
        sources.truncate(due_len);
        // Rewriting reads the dead bytes as well.
        let is_sparse = |segment: &Segment| {
            let (used, dead) = (segment.used_table_bytes(), segment.dead_bytes());
            dead > used / DEAD_DIVISOR && used + dead / 16 <= bytes_max
        };
        let sparse =
            || idle().find(|(_, segment)| is_sparse(segment)).map(|(position, _)| vec![position]);
        Some(sources).filter(|sources| !sources.is_empty()).or_else(sparse)
    }
}
