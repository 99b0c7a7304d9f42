//! Creates, rolls, recycles and removes segment files.
//!
//! A *roll* ends the newest segment and starts the next. A *spare* is a purged segment file that is
//! kept to be overwritten by a later segment.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use quoris_types::{LogIndex, LogPosition, Term};

use super::error::LogError;
use super::segment::{Header, Segment, SegmentFile};
use super::{Log, Purged, recover};
use crate::disk::Disk;
use crate::sync::SyncTicket;

/// A roll syncs on the caller's thread, so it is postponed while more than this many bytes are
/// unsynced.
const ROLL_UNSYNCED_BYTES_MAX: u64 = 1024 * 1024;

/// A roll is no longer postponed once the segment is this many times its target size. The disk
/// cannot keep up, and the sync applies backpressure.
const ROLL_OVERDUE_FACTOR: u64 = 8;

/// Purged files that are not recycled. Removal takes time proportional to their size, so it belongs
/// off the node thread.
#[derive(Debug, Default)]
#[must_use = "the files stay until the next start"]
pub struct ObsoleteFiles(Vec<ObsoleteFile>);

#[derive(Debug)]
struct ObsoleteFile {
    disk: Arc<dyn Disk>,
    path: PathBuf,
    /// The blocks are freed when the last handle is closed, which must not be on the node thread.
    _handle: Option<Arc<SegmentFile>>,
}

impl ObsoleteFiles {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Removes the files.
    ///
    /// # Errors
    /// Returns the first I/O error. The other files are still removed.
    pub fn remove(self) -> io::Result<()> {
        let mut outcome = Ok(());
        for file in self.0 {
            outcome = outcome.and(file.disk.remove_file(&file.path));
        }
        outcome
    }
}

impl Log {
    /// Bytes that the segment files occupy.
    pub fn segment_bytes(&self) -> u64 {
        self.segments.iter().map(|segment| segment.len.max(segment.recycled_bytes)).sum()
    }

    /// Bytes that the spare files occupy.
    pub fn spare_bytes(&self) -> u64 {
        self.spares.iter().map(|spare| spare.bytes).sum()
    }

    /// The last record of the oldest segment, unless that is also the newest.
    pub fn oldest_segment_end(&self) -> Option<(LogIndex, Term)> {
        let index = self.segments.get(1)?.first.previous()?;
        Some((index, self.term_of(index)?)).filter(|end| Some(*end) > self.purged)
    }

    /// Changes the sizes of [`LogOptions`](super::LogOptions). Returns the spare files that exceed
    /// the new limit.
    pub fn set_limits(&mut self, segment_bytes: u64, spare_bytes: u64) -> ObsoleteFiles {
        (self.options.segment_bytes, self.options.spare_bytes) = (segment_bytes, spare_bytes);
        let mut excess_bytes = self.spare_bytes().saturating_sub(spare_bytes);
        while let Some(spare) = self.spares.pop_front_if(|_| excess_bytes > 0) {
            excess_bytes = excess_bytes.saturating_sub(spare.bytes);
            self.make_obsolete(spare.path, None);
        }
        self.take_obsolete()
    }

    fn make_obsolete(&mut self, path: PathBuf, handle: Option<Arc<SegmentFile>>) {
        self.obsolete.0.push(ObsoleteFile { disk: self.disk.clone(), path, _handle: handle });
    }

    /// Starts a segment at `next_index` if there is none, the newest is full, or fsync has been
    /// enabled or disabled.
    pub(super) fn roll_if_due(&mut self, next_index: LogIndex) -> Result<(), LogError> {
        let Some(newest) = self.segments.last() else { return self.roll(next_index) };
        let mode_changed = newest.fsync_disabled != self.fsync_disabled;
        // A recycled file that exceeds a lowered limit can be purged only once it has a successor.
        let is_full = newest.len >= self.options.segment_bytes
            || newest.recycled_bytes > self.options.spare_bytes.max(self.options.segment_bytes * 2);
        // Names must ascend, and `next` may be lower after a truncation of the whole log.
        if !is_full && !mode_changed || next_index < newest.first {
            return Ok(());
        }
        let may_postpone = newest.len
            < ROLL_OVERDUE_FACTOR * self.options.segment_bytes.max(self.largest_record_bytes);
        if !self.fsync_disabled && may_postpone && self.unsynced_bytes() > ROLL_UNSYNCED_BYTES_MAX {
            return Ok(());
        }
        self.roll(next_index)
    }

    fn roll(&mut self, first: LogIndex) -> Result<(), LogError> {
        match self.segments.last() {
            Some(newest) if newest.fsync_disabled && self.fsync_disabled => {
                self.sync.mark_dirty(&newest.file, self.append_offset)
            }
            _ => self.sync_now()?,
        }
        let created = self.create_segment(first);
        created.inspect_err(|error| self.sync.fail(error.kind(), &error.to_string()))
    }

    fn create_segment(&mut self, first: LogIndex) -> Result<(), LogError> {
        let newest = self.segments.last();
        // Recovery treats a torn segment before this one as corruption.
        assert!(newest.is_none() || self.fsync_disabled || self.unsynced_bytes() == 0);
        let spare = self.spares.pop_front();
        let header = Header {
            first,
            sequence: self.next_sequence,
            previous: newest
                .map(|segment| (segment.sequence, segment.len))
                .or(self.purged.map(|_| (0, 0))),
            fsync_disabled: self.fsync_disabled,
            recycled: spare.is_some(),
        };
        let start_offset = newest.map_or(0, Segment::end_offset);
        self.next_sequence += 1;
        let segment = Segment::create(&self.disk, &self.dir, header, start_offset, spare.as_ref())?;
        // Recovery skips all predecessors of a segment that directly follows the purge mark. They
        // exist if a truncation has emptied them.
        let follows_purge_mark = self.purged.is_some_and(|(purged, _)| first == purged + 1);
        let predecessor = newest.filter(|_| !follows_purge_mark);
        if self.fsync_disabled && predecessor.is_none_or(|segment| !segment.fsync_disabled) {
            // Sync the header, because no predecessor with fsync disabled shows that this segment
            // may be torn.
            segment.file.sync().map_err(LogError::io("sync the segment", segment.path()))?;
        }
        // The header counts as unsynced bytes, so that the first record does not claim that it was
        // synced.
        self.append_offset += segment.len;
        self.largest_record_bytes = 0;
        self.segments.push(segment);
        Ok(())
    }

    /// Removes the segments after `last_kept`, whose truncate record discards them.
    pub(super) fn remove_segments_after(&mut self, last_kept: usize) -> Result<(), LogError> {
        if last_kept + 1 == self.segments.len() {
            return Ok(());
        }
        for removed in &self.segments[last_kept + 1..] {
            self.sync.forget_file(&removed.file);
        }
        let file = Some(self.segments[last_kept].file.clone());
        let ticket = SyncTicket { file, last: None, ..self.sync_ticket() };
        ticket.run().map_err(|error| self.record_failure("sync the segment", last_kept, error))?;
        recover::remove_newest(&mut self.segments, last_kept + 1)
            .inspect_err(|error| self.sync.fail(error.kind(), &error.to_string()))
    }

    /// Completes a purge by recycling its files up to the spare limit. The others become obsolete;
    /// they are named like spare files, so the next start removes any that remain.
    ///
    /// # Errors
    /// Returns the error of [`Purge::run`](super::Purge::run). The log then allows only reads.
    pub fn end_purge(&mut self, purged: Result<Purged, LogError>) -> Result<(), LogError> {
        let purged =
            purged.inspect_err(|error| self.sync.fail(error.kind(), &error.to_string()))?;
        if let Some(append_offset) = purged.emptied_at {
            self.sync.advance_to(append_offset);
            if let Some((watermark, (index, term))) = self.sync.watermark.get().zip(self.purged) {
                watermark.raise(LogPosition { term, index });
            }
        }
        let mut bytes = self.spare_bytes();
        for (spare, file) in purged.files {
            let is_idle = self.sync.forget_file(&file);
            if !is_idle || bytes + spare.bytes > self.options.spare_bytes {
                self.make_obsolete(spare.path, Some(file));
                continue;
            }
            bytes += spare.bytes;
            self.spares.push_back(spare);
        }
        Ok(())
    }
}
