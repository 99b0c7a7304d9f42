//! Crash recovery when a log is opened.
//!
//! 1. The purge mark (the index and term of the last compacted entry) determines which segments are
//!    obsolete. They are not read.
//! 2. The newest segment may have been created but not written. If its header is invalid, it is
//!    removed, unless one of its records proves that the header had been synced.
//! 3. The header chain is followed backwards from the newest segment. Older segments that it does
//!    not reach are leftovers of an interrupted purge.
//! 4. The records are replayed. In a segment with a successor, they must reach at least the length
//!    recorded in the successor's header. Anything beyond that is an interrupted truncation. If its
//!    record is complete, the later segments are leftovers and are removed. Otherwise it is cut
//!    off.
//! 5. In the newest segment, a torn tail is cut off, as are stale bytes in a recycled file.
//!
//! Segments at the end of the log that were written with fsync disabled were never synced and reach
//! the disk in any order. A torn record in one of them was lost in a power failure, and the log
//! ends there even if more segments follow.

use std::path::Path;
use std::sync::Arc;

use quoris_types::{LogIndex, Term};

use super::error::LogError;
use super::index::{Run, SparseIndex};
use super::purge_mark::{self, PurgeMarkFile};
use super::record::{self, RecordHeader};
use super::segment::{HEADER_BYTES, Header, LogFileName, Segment, parse_name};
use crate::disk::{Disk, OpenMode, parent, rewrite_in_place};
use crate::frame::{self, ReadStep, Reader};

/// The state of a log after recovery.
#[derive(Debug)]
pub(super) struct RecoveredLog {
    pub segments: Vec<Segment>,
    pub index: SparseIndex,
    /// Index and term of the last record, or `purged` if no record follows that.
    pub last: Option<(LogIndex, Term)>,
    /// Index and term of the last purged record.
    pub purged: Option<(LogIndex, Term)>,
    pub mark_file: PurgeMarkFile,
    pub next_sequence: u64,
    /// Whether the log contains a truncation that may not be durable.
    pub has_unsynced_truncation: bool,
    /// The newest segment ended with an incomplete record.
    pub was_torn: bool,
    /// Offset up to which the newest segment was synced when its last record was written.
    synced_offset: u64,
    /// The index that the next record must have. `None` before the first record, whose predecessors
    /// may be purged.
    next_index: Option<LogIndex>,
}

/// The files in the directory of a log.
#[derive(Debug, Default)]
pub(super) struct LogFiles {
    /// First index and sequence number of each segment, in log order.
    pub segments: Vec<(LogIndex, u64)>,
    /// Names of the spare files: purged segments that were kept for recycling.
    pub spares: Vec<String>,
    max_sequence: u64,
}

pub(super) fn recover(disk: &Arc<dyn Disk>, dir: &Path) -> Result<RecoveredLog, LogError> {
    disk.create_dir_all(dir).map_err(LogError::io("create the directory", dir))?;
    let files = list_files(disk, dir)?;
    let (mark_file, mark) = PurgeMarkFile::open(disk, dir)?;
    let purged = mark.map(|mark| mark.purged);
    let mut segments = files.open(disk, dir)?;
    let purged_count = purged.map_or(0, |(index, _)| purged_segment_count(&segments, index));
    let mut removable: Vec<Segment> = segments.drain(..purged_count).collect();
    let mut headers = read_headers(&mut segments, mark.is_some_and(|mark| mark.fsync_disabled))?;
    let leftover_count = unchained_count(&headers);
    headers.drain(..leftover_count);
    removable.extend(segments.drain(..leftover_count));
    let mut log = RecoveredLog {
        segments: Vec::new(),
        index: SparseIndex::default(),
        last: None,
        purged,
        mark_file,
        next_sequence: files.max_sequence + 1,
        has_unsynced_truncation: false,
        was_torn: false,
        synced_offset: 0,
        next_index: None,
    };
    log.replay(segments, &headers)?;
    log.apply_purge_mark();
    check_no_missing_prefix(&log, headers.first(), leftover_count > 0)?;
    let next_index = log.last.map_or(LogIndex::FIRST, |(last, _)| last + 1);
    if let [older @ .., newest] = &log.segments[..]
        && newest.len == HEADER_BYTES as u64
        && newest.first != next_index
    {
        // The records before this empty segment were lost. It would receive the next record and
        // break the order of names.
        let keep = older.len();
        remove_newest(&mut log.segments, keep)?;
    }
    if purged.is_some() && log.last == purged {
        removable.append(&mut log.segments);
    }
    for segment in &removable {
        tracing::info!(segment = %segment.path().display(), "removing a purged segment");
        segment.remove()?;
    }
    // Spare files may hold records whose sequence number is no longer known, so none is recycled.
    for path in files.spares.iter().map(|name| dir.join(name)) {
        disk.remove_file(&path).map_err(LogError::io("remove the spare segment", &path))?;
    }
    if let Some(newest) = log.segments.last().filter(|newest| !newest.fsync_disabled) {
        // After a failed fsync, these bytes may exist only in the page cache, marked clean.
        // Rewriting them makes the sync persist them.
        let maybe_unsynced = log.synced_offset.min(newest.len)..newest.len;
        rewrite_in_place(newest.file.file.as_ref(), maybe_unsynced)
            .and_then(|()| newest.file.sync())
            .map_err(LogError::io("sync the segment", newest.path()))?;
    }
    disk.sync_dir(dir).map_err(LogError::io("sync the directory", dir))?;
    Ok(log)
}

/// Lists the directory. Fails if it contains a file that does not belong to a log.
pub(super) fn list_files(disk: &Arc<dyn Disk>, dir: &Path) -> Result<LogFiles, LogError> {
    let mut files = LogFiles::default();
    for name in disk.list(dir).map_err(LogError::io("list the directory", dir))? {
        let sequence = match parse_name(&name) {
            Some(LogFileName::Segment { first, sequence: number }) => {
                files.segments.push((first, number));
                number
            }
            Some(LogFileName::Spare { sequence: number }) => {
                files.spares.push(name);
                number
            }
            None if name == purge_mark::FILE_NAME => continue,
            None => return Err(LogError::UnknownFile { path: dir.join(name) }),
        };
        files.max_sequence = files.max_sequence.max(sequence);
    }
    files.segments.sort_unstable();
    Ok(files)
}

impl LogFiles {
    /// Opens the segments, in their order.
    pub fn open(&self, disk: &Arc<dyn Disk>, dir: &Path) -> Result<Vec<Segment>, LogError> {
        self.segments
            .iter()
            .map(|name| Segment::open(disk, dir, *name, OpenMode::ReadWrite))
            .collect()
    }
}

/// How many of the oldest segments hold nothing after `index`.
pub(super) fn purged_segment_count(segments: &[Segment], index: LogIndex) -> usize {
    segments.partition_point(|segment| segment.first <= index.saturating_add(1)).saturating_sub(1)
}

/// Removes the segments from `keep` on, newest first and each durably, so that a crash leaves a
/// prefix of the log.
pub(super) fn remove_newest(segments: &mut Vec<Segment>, keep: usize) -> Result<(), LogError> {
    while segments.len() > keep {
        let newest = segments.pop().expect("the length was checked above");
        newest.remove()?;
        let dir = parent(newest.path());
        newest.file.disk.sync_dir(dir).map_err(LogError::io("sync the directory", dir))?;
    }
    Ok(())
}

/// Reads the headers, and removes trailing segments whose header never reached the disk.
/// `is_first_unsynced` tells whether, according to the purge mark, the first segment was written
/// with fsync disabled.
fn read_headers(
    segments: &mut Vec<Segment>,
    is_first_unsynced: bool,
) -> Result<Vec<Header>, LogError> {
    let mut headers = Vec::new();
    let mut first_invalid = None;
    for (position, segment) in segments.iter_mut().enumerate() {
        match segment.read_header()? {
            Ok(header) => {
                segment.fsync_disabled = header.fsync_disabled;
                headers.push(header);
            }
            Err(detail) => {
                first_invalid.get_or_insert((position, detail));
            }
        }
    }
    let Some((position, detail)) = first_invalid else { return Ok(headers) };
    let segment = &segments[position];
    let is_incomplete =
        position + 1 == segments.len() && !is_proven_synced(segment, 0, segment.first)?;
    let is_in_unsynced_tail = (position > 0 || is_first_unsynced)
        && headers[position.saturating_sub(1)..].iter().all(|header| header.fsync_disabled);
    if !is_incomplete && !is_in_unsynced_tail {
        return Err(LogError::invalid_segment(segment.path(), detail));
    }
    tracing::warn!(segment = %segment.path().display(), "removing a segment that was being created");
    remove_newest(segments, position)?;
    headers.truncate(position);
    Ok(headers)
}

/// Counts the oldest segments that the header chain does not reach from the newest.
fn unchained_count(headers: &[Header]) -> usize {
    let is_linked =
        |pair: &[Header]| pair[1].previous.is_some_and(|previous| previous.0 == pair[0].sequence);
    headers.windows(2).rposition(|pair| !is_linked(pair)).map_or(0, |position| position + 1)
}

impl RecoveredLog {
    fn replay(&mut self, segments: Vec<Segment>, headers: &[Header]) -> Result<(), LogError> {
        let mut rest = segments.into_iter();
        for (position, header) in headers.iter().enumerate() {
            let Some(mut segment) = rest.next() else { break };
            segment.start_offset = self.segments.last().map_or(0, Segment::end_offset);
            let successor_link = headers.get(position + 1).and_then(|header| header.previous);
            let expected = ExpectedSegment {
                recorded_len: successor_link.map(|(_, len)| len),
                is_in_unsynced_tail: headers[position..].iter().all(|header| header.fsync_disabled),
                recycled: header.recycled,
            };
            let discard_later_segments = self.replay_segment(&mut segment, expected)?;
            self.segments.push(segment);
            if discard_later_segments {
                let keep = self.segments.len();
                self.segments.extend(rest.by_ref());
                remove_newest(&mut self.segments, keep)?;
            }
        }
        Ok(())
    }

    /// Replays one segment and cuts off a torn tail. Returns true if all later segments must be
    /// discarded, because of a truncation or because part of this one was lost in a power failure.
    fn replay_segment(
        &mut self,
        segment: &mut Segment,
        expected: ExpectedSegment,
    ) -> Result<bool, LogError> {
        let recorded_len = expected.recorded_len;
        let file = segment.file.clone();
        let mut reader =
            Reader::new(file.file.as_ref(), segment.sequence, HEADER_BYTES as u64, segment.len);
        let mut has_truncation_past_recorded_len = false;
        self.synced_offset = 0;
        let invalid_reason = loop {
            match reader.next().map_err(LogError::io("read the segment", segment.path()))? {
                ReadStep::Frame { offset, body } => {
                    let corruption =
                        |detail: &str| LogError::corrupt(segment.path(), offset, detail);
                    let (header, _) = record::decode(body).map_err(corruption)?;
                    self.replay_record(&header, segment, offset).map_err(corruption)?;
                    self.synced_offset = record::synced_before(body, offset);
                    has_truncation_past_recorded_len |=
                        header.kind.is_none() && recorded_len.is_some_and(|len| len <= offset);
                }
                ReadStep::End => break None,
                ReadStep::Invalid(detail) => break Some(detail),
            }
        };
        let valid_end = reader.offset();
        // A segment that ends before its recorded length is corrupt, unless fsync was disabled.
        // Invalid bytes at an end that may be torn are corruption only if a later record proves
        // that they had been synced.
        let required_len = if has_truncation_past_recorded_len { None } else { recorded_len };
        let is_short = required_len.is_some_and(|len| valid_end < len);
        let next_index = self.last.map_or(LogIndex::FIRST, |(last, _)| last + 1);
        let is_damaged = match invalid_reason {
            _ if is_short && !expected.is_in_unsynced_tail => true,
            Some(_) if is_short || required_len.is_none() => {
                is_proven_synced(segment, valid_end, next_index)?
            }
            _ => false,
        };
        if is_damaged {
            let detail = invalid_reason.unwrap_or("the segment ends early");
            return Err(LogError::corrupt(segment.path(), valid_end, detail));
        }
        let (len, recycled) = if is_short {
            (valid_end, false)
        } else {
            (required_len.unwrap_or(valid_end), expected.recycled)
        };
        self.was_torn = invalid_reason.is_some()
            && recorded_len.is_none()
            && (!recycled || starts_record(segment, valid_end, next_index)?);
        truncate_segment(segment, len, recycled)?;
        Ok(has_truncation_past_recorded_len || is_short)
    }
}

/// The expected properties of a segment, derived from the headers before it is read.
#[derive(Clone, Copy, Debug)]
struct ExpectedSegment {
    /// Its length according to its successor, if it has one.
    recorded_len: Option<u64>,
    /// It and all later segments were written with fsync disabled.
    is_in_unsynced_tail: bool,
    /// The file is recycled, so stale bytes may follow its records.
    recycled: bool,
}

/// Whether the bytes at `offset` are the head of the record with this index. Stale records in a
/// recycled file have lower indexes.
fn starts_record(segment: &Segment, offset: u64, index: LogIndex) -> Result<bool, LogError> {
    let mut bytes = [0; record::OVERHEAD_BYTES];
    if segment.len - offset < bytes.len() as u64 {
        return Ok(false);
    }
    let read = segment.file.file.read_exact_at(&mut bytes, offset);
    read.map_err(LogError::io("read the segment", segment.path()))?;
    Ok(record::decode(&bytes[frame::HEADER_BYTES..]).is_ok_and(|(header, _)| header.index == index))
}

fn truncate_segment(segment: &mut Segment, len: u64, recycled: bool) -> Result<(), LogError> {
    let excess = segment.len - len;
    if excess == 0 {
        return Ok(());
    }
    if !recycled {
        tracing::warn!(segment = %segment.path().display(), offset = len, bytes = excess, "truncating a torn tail");
    }
    let truncated = segment.file.file.set_len(len);
    truncated.map_err(LogError::io("truncate the torn tail of the segment", segment.path()))?;
    segment.len = len;
    segment.file.sync().map_err(LogError::io("sync the segment", segment.path()))
}

/// Whether a valid record after `invalid_offset` proves that this offset had been synced. If so,
/// invalid bytes there are corruption rather than a torn write.
pub(super) fn is_proven_synced(
    segment: &Segment,
    invalid_offset: u64,
    next_index: LogIndex,
) -> Result<bool, LogError> {
    let index_max = next_index.max(segment.first).saturating_add(segment.len);
    let plausible = |offset: u64, body: &[u8]| {
        record::synced_before(body, offset) > invalid_offset
            && record::decode(body).is_ok_and(|(header, _)| header.index <= index_max)
    };
    let file = segment.file.file.as_ref();
    frame::has_valid_frame(
        file,
        segment.sequence,
        invalid_offset.min(segment.len),
        segment.len,
        plausible,
    )
    .map_err(LogError::io("read the segment", segment.path()))
}

/// The oldest segment must be the first ever, or follow what was purged.
fn check_no_missing_prefix(
    log: &RecoveredLog,
    header: Option<&Header>,
    has_leftovers: bool,
) -> Result<(), LogError> {
    let (Some(header), Some(oldest)) = (header, log.segments.first()) else { return Ok(()) };
    let is_first_segment = header.previous.is_none() && !has_leftovers;
    let is_complete = match log.purged {
        Some((purged, _)) => log.index.first_index().is_none_or(|first| first <= purged + 1),
        None => is_first_segment,
    };
    if is_complete {
        return Ok(());
    }
    Err(LogError::invalid_segment(oldest.path(), "the segment before it is missing"))
}

impl RecoveredLog {
    fn replay_record(
        &mut self,
        header: &RecordHeader,
        segment: &Segment,
        offset: u64,
    ) -> Result<(), &'static str> {
        if header.kind.is_none() {
            self.has_unsynced_truncation |= segment.fsync_disabled;
            self.truncate(header.index);
            return Ok(());
        }
        let RecordHeader { index, term, .. } = *header;
        if self.next_index.is_some_and(|next| index != next) {
            return Err("its index is not contiguous");
        }
        self.next_index = Some(index + 1);
        let log_offset = segment.start_offset + offset;
        self.index.push(Run { index, term, segment: segment.sequence, offset, log_offset });
        self.last = Some((index, term));
        Ok(())
    }

    fn truncate(&mut self, first_removed: LogIndex) {
        let kept = first_removed.previous().filter(|kept| self.index.first_index() <= Some(*kept));
        let term = kept.and_then(|kept| self.index.find(kept)).map(|(run, _)| run.term);
        let purged = self.purged.filter(|(purged, _)| *purged < first_removed);
        self.last = kept.zip(term).or(purged);
        self.next_index = self.last.map(|(last, _)| last + 1);
        self.index.truncate(first_removed);
    }

    /// Applies the purge mark to what was replayed.
    fn apply_purge_mark(&mut self) {
        let Some((index, _)) = self.purged else { return };
        if self.last.is_none_or(|(last, _)| last <= index) {
            self.last = self.purged;
            self.index.clear();
        }
        self.index.purge(index);
    }
}
