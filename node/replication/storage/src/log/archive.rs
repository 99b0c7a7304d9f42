//! The log archive of a shard, for point-in-time recovery.
//!
//! An archive has one directory per [`Timeline`] of a shard, which contains:
//!
//! ```text
//! <first index, 20 digits>-<last index, 10 or more>.aof   a segment
//! manifest.txt                                            a human-readable list of the segments
//! watermark-<node>.txt                                    see `ArchiveWatermarks`
//! <node>.tmp                                              a segment that a node is writing
//! ```
//!
//! An archived segment has the same format as a log segment, with its last index as the sequence
//! number. It holds only committed entries and no truncations, so its entries do not depend on
//! which replica wrote it.
//!
//! # Concurrent writers
//!
//! A writer lists the archive and continues from its end, so replicas that share an archive need no
//! coordination, even across leader changes. If two write at the same time, a segment that is
//! contained in another is removed, and readers skip entries that they have already seen. Pruning can
//! run at the same time, from another process. Of two concurrent updates of the manifest one may be
//! lost, so it can omit a segment or still list a pruned one.

use std::io::ErrorKind;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use quoris_types::LogIndex;

use super::archive_watermark::ArchiveWatermarks;
use super::error::LogError;
use super::range::LogRange;
use super::record::{self, Record, RecordHeader, RecordKind};
use super::segment::{HEADER_BYTES, Header, LogFileName, parse_name, segment_name};
use super::tail::{LogItem, LogTail};
use super::timeline::Timeline;
use crate::disk::{Disk, DiskFile, OpenMode, replace_file, replace_with_mode};
use crate::frame::FramePosition;
use crate::{read_file, utc};

/// Size of one write.
const CHUNK_BYTES: usize = 1 << 20;

const MANIFEST_FILE: &str = "manifest.txt";
const WATERMARK_PREFIX: &str = "watermark-";

const MANIFEST_HEADER: &str = "\
# Archived log of one shard. `cluster-cli restore --until` needs the segments, not this page.
#        first         last  from                      until                            bytes
";

/// Whether `name` is one of the non-segment files of an archive.
pub(super) fn is_auxiliary_file(name: &str) -> bool {
    name == MANIFEST_FILE
        || name.starts_with(WATERMARK_PREFIX)
        || Path::new(name).extension().is_some_and(|item| item == "tmp")
}

/// A segment in an archive.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ArchivedSegment {
    /// Index of its first entry.
    pub first: LogIndex,
    /// Index of its last entry.
    pub last: LogIndex,
    pub path: PathBuf,
}

/// The archive of one shard.
#[derive(Clone, Debug)]
pub struct Archive {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
}

impl Archive {
    /// The archive of `timeline` under `dir`. `dir` is never created, because it may be an unmounted
    /// volume.
    pub fn new(disk: Arc<dyn Disk>, dir: &Path, timeline: &Timeline) -> Archive {
        Archive { disk, dir: dir.join(timeline.to_string()) }
    }

    /// Lists the timelines under `dir`, ordered by shard and generation.
    ///
    /// # Errors
    /// [`LogError::Io`].
    pub fn timelines(disk: &dyn Disk, dir: &Path) -> Result<Vec<Timeline>, LogError> {
        let names = disk.list(dir).map_err(LogError::io("list the directory", dir))?;
        let mut timelines: Vec<_> = names.iter().filter_map(|name| Timeline::parse(name)).collect();
        timelines.sort();
        Ok(timelines)
    }

    /// The directory of this shard's segments.
    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Lists the segments, ordered by first index.
    ///
    /// # Errors
    /// [`LogError::Io`], also if the directory of all shards is missing.
    pub fn segments(&self) -> Result<Vec<ArchivedSegment>, LogError> {
        let parent = crate::disk::parent(&self.dir);
        let names = self.disk.list(parent).map_err(LogError::io("list the directory", parent))?;
        if !names.iter().any(|name| self.dir.ends_with(name)) {
            return Ok(Vec::new());
        }
        let names = self.disk.list(&self.dir);
        let names = names.map_err(LogError::io("list the directory", &self.dir))?;
        let segment = |name: &String| match parse_name(name)? {
            LogFileName::Segment { first, sequence: last } => {
                Some(ArchivedSegment { first, last: LogIndex(last), path: self.dir.join(name) })
            }
            LogFileName::Spare { .. } => None,
        };
        Ok(names.iter().filter_map(segment).collect())
    }

    /// Copies `range` from the log in `log_dir` into a new segment. `node` names the temporary
    /// file, so a node must add one range at a time.
    ///
    /// # Errors
    /// [`LogError::Io`], or [`LogError::OutOfOrder`] if the log lacks the entries, for example
    /// after a concurrent purge.
    pub fn add(&self, log_dir: &Path, range: &LogRange, node: &str) -> Result<(), LogError> {
        let existing = self.segments()?;
        let create = self.disk.create_dir_all(&self.dir);
        create.map_err(LogError::io("create the directory", &self.dir))?;
        let path = self.dir.join(format!("{node}.tmp"));
        let mut writer = SegmentWriter::begin(&*self.disk, &path, range, existing.last())?;
        let copied = writer.copy(LogTail::starting_at(self.disk.clone(), log_dir, range.first));
        if copied.is_err() {
            // Remove the partial file, because the archive may be full.
            let _ = self.disk.remove_file(&path);
        }
        copied?;
        let name = segment_name(range.first, range.last.0);
        let line = writer.manifest_line();
        let publish = || {
            self.disk.rename(&path, &self.dir.join(&name))?;
            self.disk.sync_dir(&self.dir)
        };
        publish().map_err(LogError::io("rename the segment", &path))?;
        self.remove_duplicates()?;
        let text = Some(self.manifest()).filter(|text| !text.is_empty());
        self.write_manifest(&[text.unwrap_or(MANIFEST_HEADER.into()), line.into()].concat(), node)
    }

    /// Atomically replaces the watermarks of `node`, which prove how far the archive is complete
    /// while the shard is idle.
    ///
    /// # Errors
    /// [`LogError::Io`], also if the directory of all shards is missing.
    pub fn write_watermarks(
        &self,
        node: &str,
        watermarks: &ArchiveWatermarks,
    ) -> Result<(), LogError> {
        let path = self.dir.join(format!("{WATERMARK_PREFIX}{node}.txt"));
        let write = || {
            if !self.disk.exists(&self.dir)? {
                // A missing parent may be a volume that is not mounted, and must not be created.
                self.disk.list(crate::disk::parent(&self.dir))?;
                self.disk.create_dir_all(&self.dir)?;
            }
            replace_file(&*self.disk, &path, watermarks.encode().as_bytes())
        };
        write().map_err(LogError::io("write the watermarks", &path))
    }

    /// The watermarks of all nodes. Unreadable files are skipped: they prove nothing.
    pub fn watermarks(&self) -> Vec<ArchiveWatermarks> {
        let names = self.disk.list(&self.dir).unwrap_or_default();
        let names = names.iter().filter(|name| name.starts_with(WATERMARK_PREFIX));
        let files = names.filter_map(|name| read_file(&*self.disk, &self.dir.join(name)).ok());
        files.filter_map(|bytes| ArchiveWatermarks::decode(&bytes)).collect()
    }

    /// The last index that the manifest lists, if there is one. The segments end before it only if
    /// some have been deleted.
    pub fn last_listed(&self) -> Option<LogIndex> {
        String::from_utf8_lossy(&self.manifest()).lines().filter_map(last_index_in).max()
    }

    /// Removes segments that hold nothing after `index`, and returns how many there were. `writer`
    /// names a temporary file, and must differ from that of any other concurrent call.
    ///
    /// # Errors
    /// [`LogError::Io`].
    pub fn prune(&self, index: LogIndex, writer: &str) -> Result<usize, LogError> {
        let mut segments = self.segments()?;
        segments.retain(|segment| segment.last <= index);
        segments.iter().try_for_each(|segment| self.remove(segment))?;
        if !segments.is_empty() {
            let is_retained = |line: &str| last_index_in(line).is_none_or(|last| last > index);
            let text = String::from_utf8_lossy(&self.manifest()).into_owned();
            let retained: String =
                text.split_inclusive('\n').filter(|line| is_retained(line)).collect();
            self.write_manifest(retained.as_bytes(), writer)?;
        }
        Ok(segments.len())
    }

    /// Removes segments that another one contains.
    fn remove_duplicates(&self) -> Result<(), LogError> {
        let segments = self.segments()?;
        for segment in &segments {
            let contains = |other: &ArchivedSegment| {
                other != segment && other.first <= segment.first && segment.last <= other.last
            };
            if segments.iter().any(contains) {
                self.remove(segment)?;
            }
        }
        Ok(())
    }

    /// Removes a segment, unless a concurrent writer already has.
    fn remove(&self, segment: &ArchivedSegment) -> Result<(), LogError> {
        match self.disk.remove_file(&segment.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
            result => result.map_err(LogError::io("remove the segment", &segment.path)),
        }
    }

    /// Reads the manifest, which a replay does not need. Empty on any error.
    fn manifest(&self) -> Vec<u8> {
        read_file(&*self.disk, &self.dir.join(MANIFEST_FILE)).unwrap_or_default()
    }

    fn write_manifest(&self, text: &[u8], writer: &str) -> Result<(), LogError> {
        let path = self.dir.join(MANIFEST_FILE);
        let temporary = path.with_extension(format!("{writer}.tmp"));
        let result = replace_with_mode(&*self.disk, (&temporary, &path), text, OpenMode::Truncate);
        result.map_err(LogError::io("write the manifest", &path))
    }
}

/// The last index of the segment that a line of the manifest describes.
fn last_index_in(line: &str) -> Option<LogIndex> {
    line.split_ascii_whitespace().nth(1)?.parse().ok()
}

/// A segment that is being written.
struct SegmentWriter<'a> {
    range: &'a LogRange,
    path: &'a Path,
    file: Box<dyn DiskFile>,
    buffer: Vec<u8>,
    /// Bytes in the file.
    written: u64,
    /// Index of the next entry.
    next_index: LogIndex,
    /// Times of the first and the last batch.
    time_range_ms: Option<(u64, u64)>,
}

impl<'a> SegmentWriter<'a> {
    fn begin(
        disk: &dyn Disk,
        path: &'a Path,
        range: &'a LogRange,
        last_archived: Option<&ArchivedSegment>,
    ) -> Result<SegmentWriter<'a>, LogError> {
        let predecessor = last_archived.filter(|before| before.last + 1 == range.first);
        let len =
            predecessor.and_then(|item| disk.open(&item.path, OpenMode::Read).ok()?.len().ok());
        let header = Header {
            first: range.first,
            sequence: range.last.0,
            previous: Some(
                predecessor.zip(len).map_or((0, 0), |(before, len)| (before.last.0, len)),
            ),
            fsync_disabled: false,
            recycled: false,
        };
        let file = disk.open(path, OpenMode::Truncate);
        let file = file.map_err(LogError::io("create the segment", path))?;
        let (buffer, next_index) = (header.encode().to_vec(), range.first);
        assert_eq!(buffer.len(), HEADER_BYTES);
        Ok(SegmentWriter { range, path, file, buffer, written: 0, next_index, time_range_ms: None })
    }

    /// Copies the entries from `log` and syncs the file.
    fn copy(&mut self, mut log: LogTail) -> Result<(), LogError> {
        let (mut outcome, last) = (Ok(()), self.range.last);
        let result = log.read_while(|item| {
            if let LogItem::Record(record) = item
                && record.index == self.next_index
                && self.range.term_of(record.index) == Some(record.term)
            {
                outcome = self.append(&record);
            }
            outcome.is_ok() && self.next_index <= last
        });
        outcome?;
        if self.next_index <= last {
            // Prefer a read error, which explains why entries are missing.
            result?;
            let (path, expected) = (self.path.to_owned(), self.next_index);
            return Err(LogError::OutOfOrder { path, expected, got: last });
        }
        self.flush()?;
        self.file.sync_data().map_err(LogError::io("sync the segment", self.path))
    }

    fn append(&mut self, record: &Record) -> Result<(), LogError> {
        let offset = self.written + self.buffer.len() as u64;
        let position = FramePosition { file_number: self.range.last.0, offset };
        record::encode(
            &mut self.buffer,
            &RecordHeader::from_record(record),
            &record.payload,
            position,
            0,
        );
        self.next_index += 1;
        if record.kind == RecordKind::Batch {
            let now_ms = record.stamp.now_ms;
            self.time_range_ms =
                Some((self.time_range_ms.map_or(now_ms, |(first, _)| first), now_ms));
        }
        if self.buffer.len() < CHUNK_BYTES { Ok(()) } else { self.flush() }
    }

    fn flush(&mut self) -> Result<(), LogError> {
        let written = self.file.write_all_at(&self.buffer, self.written);
        written.map_err(LogError::io("write the segment", self.path))?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }

    /// Formats this segment's line in the manifest.
    fn manifest_line(&self) -> String {
        let LogRange { first, last, .. } = self.range;
        let [from, until] = match self.time_range_ms {
            Some((from, until)) => [from, until].map(utc::format),
            None => ["-", "-"].map(str::to_owned),
        };
        format!("{first:>14} {last:>12}  {from:<24}  {until:<24}  {:>12}\n", self.written)
    }
}
