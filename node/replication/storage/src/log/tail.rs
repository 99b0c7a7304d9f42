//! Reads a log or an archive without locking or modifying it, even while a node
//! is writing it.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quoris_types::LogIndex;

use super::archive;
use super::error::LogError;
use super::purge_mark;
use super::record::{self, Record};
use super::recover::is_proven_synced;
use super::segment::{HEADER_BYTES, Header, LogFileName, Segment, parse_name};
use crate::disk::{Disk, OpenMode};
use crate::frame::{ReadStep, Reader, has_valid_frame};

/// A record in a segment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LogItem {
    /// An entry.
    Record(Record),
    /// The entries from this index on were truncated.
    Truncated { from: LogIndex },
}

/// Reads the segments in a directory incrementally, like `tail -f`.
#[derive(Debug)]
pub struct LogTail {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    /// Segments that end before this index need not be read.
    from: LogIndex,
    /// Sequence number of the last segment read, and the offset of its next record.
    cursor: Option<(u64, u64)>,
    /// The index of the last entry read.
    last_index: Option<LogIndex>,
    rejects_gaps: bool,
}

impl LogTail {
    /// Reads the log in `dir` from its start.
    pub fn new(disk: Arc<dyn Disk>, dir: &Path) -> LogTail {
        LogTail::starting_at(disk, dir, LogIndex::FIRST)
    }

    /// Starts at the segment that holds index `from`.
    pub fn starting_at(disk: Arc<dyn Disk>, dir: &Path, from: LogIndex) -> LogTail {
        LogTail {
            disk,
            dir: dir.to_owned(),
            from,
            cursor: None,
            last_index: None,
            rejects_gaps: false,
        }
    }

    /// Makes it an error if records follow a gap in a segment that was written with fsync disabled.
    /// A node discards them at startup, because a power failure can leave such a gap.
    #[must_use]
    pub fn rejecting_gaps(self) -> LogTail {
        LogTail { rejects_gaps: true, ..self }
    }

    /// Visits all items added since the previous call. Segments that were purged in the meantime
    /// are skipped.
    ///
    /// # Errors
    /// [`LogError::Corrupt`] or [`LogError::InvalidSegment`] for corruption that would keep a node
    /// from starting, [`LogError::Gap`], [`LogError::UnknownFile`], or [`LogError::Io`].
    pub fn read(&mut self, mut visit: impl FnMut(LogItem)) -> Result<(), LogError> {
        self.read_while(|item| {
            visit(item);
            true
        })
    }

    /// Like [`LogTail::read`], but stops when `visit` returns false.
    ///
    /// # Errors
    /// As [`LogTail::read`].
    pub fn read_while(&mut self, mut visit: impl FnMut(LogItem) -> bool) -> Result<(), LogError> {
        let (disk, dir) = (self.disk.clone(), self.dir.clone());
        let (names, is_archive) = self.segments_to_read()?;
        // An archive may have more segments than a process may have open files.
        let opened = names.into_iter().map(|name| open_segment(&disk, &dir, name));
        let mut segments = opened.filter_map(Result::transpose).peekable();
        while let Some(segment) = segments.next().transpose()? {
            let next = match segments.peek() {
                Some(Ok(next)) => Some(next.read_header()?),
                Some(Err(_)) | None => None,
            };
            let header = match segment.read_header()? {
                Ok(header) => header,
                // It is being created.
                Err(_) if next.is_none() => break,
                Err(detail) => return Err(LogError::invalid_segment(segment.path(), detail)),
            };
            let start_offset = match self.cursor {
                Some((sequence, offset)) if sequence == segment.sequence => offset,
                _ => HEADER_BYTES as u64,
            };
            let (end, reason) = read_segment(&segment, start_offset, &mut |item| {
                if let LogItem::Record(record) = &item {
                    self.last_index = Some(record.index);
                }
                visit(item)
            })?;
            self.cursor = Some((segment.sequence, end));
            let detail = match reason {
                StopReason::Visitor => return Ok(()),
                // In merged archives, the next header may record the length of another file that
                // ends with the same entry.
                StopReason::EndOfFile
                    if is_archive && self.last_index == Some(LogIndex(segment.sequence)) =>
                {
                    continue;
                }
                StopReason::EndOfFile => "it is cut short",
                StopReason::Invalid(detail) => detail,
            };
            let next = next.and_then(Result::ok);
            if !header.fsync_disabled && !is_valid_end(&segment, end, next)? {
                return Err(LogError::corrupt(segment.path(), end, detail));
            }
            if header.fsync_disabled && self.rejects_gaps && is_gap(&segment, end, next)? {
                return Err(LogError::Gap { path: segment.path().to_owned(), offset: end });
            }
        }
        Ok(())
    }

    /// First index and sequence number of the segments to read, in log order, and whether the
    /// directory is an archive.
    fn segments_to_read(&self) -> Result<(Vec<(LogIndex, u64)>, bool), LogError> {
        let (mut names, mut is_archive) = (Vec::new(), false);
        for name in
            self.disk.list(&self.dir).map_err(LogError::io("list the directory", &self.dir))?
        {
            match parse_name(&name) {
                Some(LogFileName::Segment { first, sequence: life }) => names.push((first, life)),
                Some(LogFileName::Spare { .. }) => {}
                None if name == purge_mark::FILE_NAME => {}
                None if archive::is_auxiliary_file(&name) => {
                    is_archive |= Path::new(&name).extension().is_some_and(|it| it == "txt");
                }
                None => return Err(LogError::UnknownFile { path: self.dir.join(name) }),
            }
        }
        names.sort_unstable();
        let cursor_position = self.cursor.and_then(|(cursor_sequence, _)| {
            names.iter().position(|(_, sequence)| *sequence == cursor_sequence)
        });
        let mut first_needed =
            names.partition_point(|(first, _)| *first <= self.from).saturating_sub(1);
        // In merged archives, that segment may be contained in an earlier one.
        if is_archive && names.get(first_needed).is_some_and(|(_, last)| *last < self.from.0) {
            let earlier = names[..first_needed].iter().rposition(|(_, last)| *last >= self.from.0);
            first_needed = earlier.unwrap_or(first_needed);
        }
        names.drain(..cursor_position.unwrap_or(first_needed));
        Ok((names, is_archive))
    }
}

/// Opens a segment. Returns `None` if it has been purged since the directory was listed.
fn open_segment(
    disk: &Arc<dyn Disk>,
    dir: &Path,
    name: (LogIndex, u64),
) -> Result<Option<Segment>, LogError> {
    match Segment::open(disk, dir, name, OpenMode::Read) {
        Ok(segment) => Ok(Some(segment)),
        Err(LogError::Io { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Why reading a segment stopped.
enum StopReason {
    /// The visitor returned false.
    Visitor,
    EndOfFile,
    /// The next bytes are not a valid record.
    Invalid(&'static str),
}

/// Visits records from `start_offset`. Returns the offset at which it stopped, and why.
fn read_segment(
    segment: &Segment,
    start_offset: u64,
    visit: &mut impl FnMut(LogItem) -> bool,
) -> Result<(u64, StopReason), LogError> {
    let end = segment.len.max(start_offset);
    let mut reader = Reader::new(&*segment.file.file, segment.sequence, start_offset, end);
    loop {
        let item = match reader.next().map_err(LogError::io("read the segment", segment.path()))? {
            ReadStep::Frame { offset, body } => match record::decode(body) {
                Ok((header, payload)) => header
                    .into_record(payload)
                    .map_or(LogItem::Truncated { from: header.index }, LogItem::Record),
                Err(detail) => return Ok((offset, StopReason::Invalid(detail))),
            },
            ReadStep::End => return Ok((end, StopReason::EndOfFile)),
            ReadStep::Invalid(detail) => return Ok((reader.offset(), StopReason::Invalid(detail))),
        };
        if !visit(item) {
            return Ok((reader.offset(), StopReason::Visitor));
        }
    }
}

/// Whether a segment's records may end at `end`: at the length that the next header records or, in
/// the newest segment, where no later record proves that more had been synced.
fn is_valid_end(segment: &Segment, end: u64, next: Option<Header>) -> Result<bool, LogError> {
    match next.map(|next| next.previous) {
        Some(Some((sequence, len))) if sequence == segment.sequence => Ok(end >= len),
        Some(_) => Ok(true),
        None => Ok(!is_proven_synced(segment, end, LogIndex::MAX)?),
    }
}

/// Whether the log continues after `end`, where the valid records of a segment end.
fn is_gap(segment: &Segment, end: u64, next: Option<Header>) -> Result<bool, LogError> {
    if next.is_some() {
        return Ok(!is_valid_end(segment, end, next)?);
    }
    let is_record = |_, body: &[u8]| record::decode(body).is_ok();
    has_valid_frame(&*segment.file.file, segment.sequence, end, segment.len, is_record)
        .map_err(LogError::io("read the segment", segment.path()))
}
