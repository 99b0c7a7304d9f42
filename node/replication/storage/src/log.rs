//! The Raft log of a shard (its AOF), stored in segment files with readable RESP payloads.
//!
//! A log is a directory of segments named `aof/<first index>-<sequence>.aof`, with 20 digits for
//! the index and at least 10 for the sequence number. A segment is a header followed by records.
//! Integers are little-endian.
//!
//! ```text
//! header
//! offset size
//!  0     8   "QUORLOG\n"
//!  8     4   format version, 1
//! 12     8   first index, as in the file name
//! 20     8   sequence number, as in the file name
//! 28     8   previous segment's sequence number; 0 if it was purged, 2^64-1 if there was none
//! 36     8   previous segment's final length
//! 44     4   flags; bit 0: written with fsync disabled; bit 1: the file is recycled
//! 48     4   CRC32C of bytes 0..48
//!
//! record
//! offset size
//!  0     4   length of the record, without its first 8 bytes
//!  4     4   CRC32C, see below
//!  8     1   kind
//!  9     8   term
//! 17     8   index
//! 25     8   stamp: time in Unix milliseconds
//! 33     8   stamp: random seed
//! 41     4   stamp: engine version
//! 45     4   bytes before the record that were unsynced when it was written, at most 2^32-1
//! 49     ..  payload: commands as RESP
//! ```
//!
//! A record's CRC32C covers, in this order: its segment's sequence number (8 bytes), its offset in
//! the segment (8 bytes), its length field, and everything after byte 8.
//!
//! A record's *stamp* is the time, random seed and engine version that the leader chose for the
//! entry. The kinds are 1 blank, 2 batch, 3 membership and 4 truncate, which discards `index` and
//! all later records. Kind numbers are never reused: 5 was the *purge mark* of format 1. That mark,
//! the index and term of the last compacted entry, is now stored in the file `purged` (module
//! `purge_mark`).
//!
//! # Truncation, purging and segment recycling
//!
//! Records are never modified. Truncation appends a truncate record. Once that is durable, segments
//! without live records are removed, newest first. Purging makes the purge mark durable and then
//! renames the covered segments to `*.spare`. A later segment overwrites such a file. Its pages are
//! already cached and its blocks allocated, which makes an append about half as expensive as one to
//! a new file. A recycled segment may therefore be followed by stale records. They fail their
//! checksum, which covers the sequence number: every segment gets a higher number than any existing
//! file. Files found at startup are never recycled, because the header with their latest sequence
//! number may have been lost.
//!
//! # Syncs
//!
//! A segment is synced before the next one is created, and the next header records its final
//! length, so a lost tail or a missing file is detected. With fsync disabled
//! ([`Log::set_fsync_disabled`]) only the purge mark and truncations are synced, and the segment
//! headers are flagged accordingly.
//!
//! # Crash recovery
//!
//! [`Log::open`] reads every record that is not purged. Only the last segment can have been in use
//! at a power failure, so only its tail can be torn. The pages of a recycled file reach the disk in
//! any order, so valid records may follow a torn one, but each record states how far the log had
//! been synced when it was written. The log ends at the first invalid record, unless a later record
//! proves that it had been synced. Any other failed check is corruption of data that may have been
//! acknowledged, and the log refuses to open: the node must be rebuilt from its peers rather than
//! restart with entries missing. Segments at the end of the log that were written with fsync
//! disabled are all treated like the last one, because a power failure can tear any of them.
//!
//! # Blocking
//!
//! An append does not wait for the disk. It writes to the page cache, and a [`SyncTicket`] (a
//! *ticket*) performs the sync elsewhere. The ticket also writes large records (module
//! `deferred_write`).

mod archive;
mod archive_watermark;
mod cache;
mod deferred_write;
mod error;
mod files;
mod index;
mod purge;
mod purge_mark;
mod range;
mod read;
mod record;
mod recover;
mod recycled_file;
mod segment;
mod tail;
mod terms;
mod timeline;

use std::collections::VecDeque;
use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use archive::{Archive, ArchivedSegment};
pub use archive_watermark::{ArchiveWatermark, ArchiveWatermarks, SkippedCommand};
pub(crate) use deferred_write::DeferredWrite;
pub use error::LogError;
pub use files::ObsoleteFiles;
pub use purge::{Purge, Purged};
pub use range::LogRange;
pub use record::{Record, RecordKind, Stamp};
pub(crate) use segment::SegmentFile;
pub use tail::{LogItem, LogTail};
pub use timeline::{TERMS_PER_GENERATION, Timeline};

use quoris_types::{LogIndex, LogPosition, Term};

use self::cache::Cache;
use self::index::{Run, SparseIndex};
use self::purge_mark::{PurgeMark, PurgeMarkFile};
use self::record::{PAYLOAD_BYTES_MAX, RecordHeader};
use self::segment::{Segment, Spare};
use crate::disk::Disk;
use crate::frame::FramePosition;
use crate::sync::{SyncState, SyncTicket};
use crate::watermark::{Generation, GroupWatermark};

/// The write buffer shrinks back to this after a larger append.
const BUFFER_CAPACITY_MAX: usize = 1024 * 1024;

/// Size limits of a [`Log`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LogOptions {
    /// A new segment is started at this size. While syncs lag far behind, a segment may grow to
    /// eight times this size or eight times its largest record.
    pub segment_bytes: u64,
    /// Maximum total size of the purged segments that are kept for recycling.
    pub spare_bytes: u64,
    /// Size of the cache of recent records. The oldest cached record may exceed it, so that a
    /// record larger than the cache is still available for replication and apply.
    pub cache_bytes: usize,
    /// A record with a payload of at least this size is written by the next ticket instead of by
    /// the append.
    pub deferred_bytes: usize,
}

impl Default for LogOptions {
    fn default() -> LogOptions {
        LogOptions {
            segment_bytes: 64 * 1024 * 1024,
            spare_bytes: 512 * 1024 * 1024,
            cache_bytes: 16 * 1024 * 1024,
            deferred_bytes: 1024 * 1024,
        }
    }
}

/// The log of one Raft group. Positions are `(index, term)`.
#[derive(Debug)]
pub struct Log {
    disk: Arc<dyn Disk>,
    dir: PathBuf,
    options: LogOptions,
    /// In the order of their first index; the last is being appended to.
    segments: Vec<Segment>,
    /// Recycled in FIFO order, so that none drops out of the page cache.
    spares: VecDeque<Spare>,
    obsolete: ObsoleteFiles,
    next_sequence: u64,
    index: SparseIndex,
    cache: Cache,
    /// Index and term of the last record, or `purged` if no record follows that.
    last: Option<(LogIndex, Term)>,
    /// Index and term of the last purged record.
    purged: Option<(LogIndex, Term)>,
    purge_mark: PurgeMarkFile,
    fsync_disabled: bool,
    /// Bytes of the largest record in the newest segment.
    largest_record_bytes: u64,
    buffer: Vec<u8>,
    /// The *append offset*: bytes appended since opening. Tickets measure their progress in it.
    append_offset: u64,
    /// Value of `append_offset` after the last truncation.
    offset_at_truncation: u64,
    sync: Arc<SyncState>,
    /// Counts truncations, so that a ticket from before one cannot raise the watermark.
    generation: Generation,
    /// The term starts of entries that have been purged since opening; see [`Log::term_starts`].
    purged_term_starts: Vec<LogPosition>,
    was_torn: bool,
}

/// Stops pending purges, so that the directory can be reopened immediately.
impl Drop for Log {
    fn drop(&mut self) {
        self.purge_mark.close();
    }
}

impl Log {
    /// Opens the log in `dir`, creating the directory if needed. Truncates a torn tail and
    /// completes operations that a crash interrupted. The whole log is durable on return or, if its
    /// last segment was written with fsync disabled, once a ticket has run.
    ///
    /// # Errors
    /// [`LogError::Corrupt`], [`LogError::InvalidSegment`] or [`LogError::UnknownFile`] for a
    /// directory that is damaged or not a log, [`LogError::Io`].
    pub fn open(disk: Arc<dyn Disk>, dir: &Path, options: LogOptions) -> Result<Log, LogError> {
        let recovered = recover::recover(&disk, dir)?;
        let sync = Arc::new(SyncState::default());
        let mut append_offset = 0;
        for segment in recovered.segments.iter().filter(|segment| segment.fsync_disabled) {
            append_offset += segment.len;
            sync.mark_dirty(&segment.file, append_offset);
        }
        Ok(Log {
            disk,
            dir: dir.to_owned(),
            options,
            segments: recovered.segments,
            spares: VecDeque::new(),
            obsolete: ObsoleteFiles::default(),
            next_sequence: recovered.next_sequence,
            index: recovered.index,
            cache: Cache::new(options.cache_bytes),
            last: recovered.last,
            purged: recovered.purged,
            purge_mark: recovered.mark_file,
            fsync_disabled: false,
            largest_record_bytes: 0,
            buffer: Vec::new(),
            append_offset,
            offset_at_truncation: if recovered.has_unsynced_truncation { append_offset } else { 0 },
            sync,
            generation: Generation::default(),
            purged_term_starts: Vec::new(),
            was_torn: recovered.was_torn,
        })
    }

    /// Whether [`Log::open`] cut off an incomplete record at the end.
    pub fn was_torn(&self) -> bool {
        self.was_torn
    }

    /// Keeps `watermark`, the separate record of the last durable entry, up to date from now on. To
    /// be called once, after it has been compared with the log.
    ///
    /// # Errors
    /// [`LogError::Io`].
    pub fn attach_watermark(&mut self, watermark: GroupWatermark) -> Result<(), LogError> {
        self.generation = watermark.generation();
        if watermark.marks().durable.is_none() {
            self.sync_now()?;
        }
        if let Some((index, term)) = self.last.filter(|_| self.unsynced_bytes() == 0) {
            watermark.raise(LogPosition { term, index });
        }
        assert!(self.sync.watermark.set(watermark).is_ok(), "a log has one watermark");
        self.set_fsync_disabled(self.fsync_disabled);
        Ok(())
    }

    fn sync_now(&self) -> Result<(), LogError> {
        self.sync_ticket().run().map_err(LogError::io("sync the segment", &self.dir))
    }

    /// Durably deletes the log in `dir`, for a node that is to be rebuilt. A crash in between
    /// leaves a prefix of the log. The log must not be open.
    ///
    /// # Errors
    /// [`LogError::UnknownFile`] before anything is removed, [`LogError::Io`].
    pub fn wipe(disk: &Arc<dyn Disk>, dir: &Path) -> Result<(), LogError> {
        disk.create_dir_all(dir).map_err(LogError::io("create the directory", dir))?;
        let files = recover::list_files(disk, dir)?;
        recover::remove_newest(&mut files.open(disk, dir)?, 0)?;
        for name in files.spares.iter().map(String::as_str).chain([purge_mark::FILE_NAME]) {
            let path = dir.join(name);
            if disk.exists(&path).map_err(LogError::io("look for the file", &path))? {
                disk.remove_file(&path).map_err(LogError::io("remove the file", &path))?;
            }
        }
        disk.sync_dir(dir).map_err(LogError::io("sync the directory", dir))
    }

    /// Disables or enables fsync, which is enabled after opening. While it is disabled, segments
    /// are not synced when they are rolled, so a power failure may lose everything that no ticket
    /// has synced. A change starts a new segment; when enabling fsync, only once nearly everything
    /// has been synced.
    pub fn set_fsync_disabled(&mut self, fsync_disabled: bool) {
        self.fsync_disabled = fsync_disabled;
        if let Some(watermark) = self.sync.watermark.get() {
            watermark.update(|marks| marks.fsync_disabled = fsync_disabled);
        }
    }

    pub fn is_fsync_disabled(&self) -> bool {
        self.fsync_disabled
    }

    /// Index and term of the last record, or of the last purged one if nothing comes after it.
    pub fn last(&self) -> Option<(LogIndex, Term)> {
        self.last
    }

    /// Index and term of the last record that was purged.
    pub fn purged(&self) -> Option<(LogIndex, Term)> {
        self.purged
    }

    /// The lowest index that can be read, `None` if there is no record.
    pub fn first_index(&self) -> Option<LogIndex> {
        let (last, _) = self.last?;
        let first_indexed = self.index.first_index()?;
        let first = self.purged.map_or(first_indexed, |(purged, _)| first_indexed.max(purged + 1));
        (first <= last).then_some(first)
    }

    /// The term of the record at `index`, or at the purged position.
    pub fn term_of(&self, index: LogIndex) -> Option<Term> {
        if let Some((purged, term)) = self.purged
            && purged == index
        {
            return Some(term);
        }
        let (last, _) = self.last?;
        let is_stored = self.first_index().is_some_and(|first| (first..=last).contains(&index));
        is_stored.then(|| self.index.find(index).map(|(run, _)| run.term)).flatten()
    }

    /// Bytes of the log after `index`, to within 64 KiB.
    pub fn bytes_after(&self, index: Option<LogIndex>) -> u64 {
        let (Some(newest), Some((last, _))) = (self.segments.last(), self.last) else { return 0 };
        let next = LogIndex::after(index);
        if next > last {
            return 0;
        }
        let start = self.index.find(next.max(self.first_index().unwrap_or(LogIndex::FIRST)));
        start.map_or(0, |(run, _)| newest.end_offset() - run.log_offset)
    }

    /// Appends `records` with a single write, except for deferred records. They are readable
    /// immediately, and durable once a later [`Log::sync_ticket`] has run.
    ///
    /// # Errors
    /// [`LogError::OutOfOrder`] and [`LogError::TooLarge`] are returned before anything is written.
    /// After [`LogError::Io`], all operations except reads fail with [`LogError::Failed`] until the
    /// log is reopened.
    pub fn append(&mut self, records: &[Record]) -> Result<(), LogError> {
        let Some(first) = records.first() else { return Ok(()) };
        self.check_usable()?;
        self.check_order(records)?;
        self.roll_if_due(first.index)?;
        let was_empty = self.last.is_none();
        let Segment { sequence, len: mut offset, start_offset: base, .. } = *self.newest();
        self.buffer.clear();
        let deferred_bytes = self.deferral_threshold();
        for record in records {
            let unsynced = self.unsynced_bytes() + self.buffer.len() as u64;
            if record.payload.len() >= deferred_bytes {
                self.write_buffer(self.segments.len() - 1)?;
                self.defer_write(record, unsynced);
                continue;
            }
            let position = FramePosition {
                file_number: sequence,
                offset: self.newest().len + self.buffer.len() as u64,
            };
            record::encode(
                &mut self.buffer,
                &RecordHeader::from_record(record),
                &record.payload,
                position,
                unsynced,
            );
        }
        self.write_buffer(self.segments.len() - 1)?;
        let written_below = self.sync.written_below();
        for record in records {
            let Record { index, term, .. } = *record;
            self.index.push(Run {
                index,
                term,
                segment: sequence,
                offset,
                log_offset: base + offset,
            });
            offset += record.disk_bytes();
            self.largest_record_bytes = self.largest_record_bytes.max(record.disk_bytes());
            self.cache.push(record.clone(), written_below);
            self.last = Some((index, term));
        }
        assert_eq!(offset, self.newest().len, "the index ends where the segment does");
        self.check_invariants();
        if was_empty && self.fsync_disabled && self.sync.watermark.get().is_some() {
            // Even if nothing else is ever synced, the watermark then shows that there was a log.
            self.sync_now()?;
        }
        Ok(())
    }

    /// Discards every record after `last_kept`, or all records for `None`. Takes effect immediately
    /// and is durable with the next ticket.
    ///
    /// # Errors
    /// [`LogError::OutOfOrder`] if that would discard purged records. Otherwise as [`Log::append`].
    pub fn truncate_after(
        &mut self,
        last_kept: impl Into<Option<LogIndex>>,
    ) -> Result<(), LogError> {
        let first_removed = LogIndex::after(last_kept.into());
        if self.last.is_none_or(|(last, _)| last < first_removed) {
            return Ok(());
        }
        self.check_usable()?;
        if let Some((purged, _)) = self.purged
            && first_removed <= purged
        {
            let (path, expected) = (self.dir.clone(), purged + 1);
            return Err(LogError::OutOfOrder { path, expected, got: first_removed });
        }
        // Recovery would not read the truncate record in a segment that the purge mark covers.
        let first_live = self.purged.map(|(purged, _)| purged + 1);
        let is_kept = |it: &Segment| it.first < first_removed || Some(it.first) == first_live;
        let last_kept_segment = self.segments.iter().rposition(is_kept).unwrap_or(0);
        let kept = first_removed.previous().and_then(|kept| Some((kept, self.term_of(kept)?)));
        let kept = kept.or(self.purged);
        if let Some(watermark) = self.sync.watermark.get() {
            let limit = kept.map(|(index, term)| LogPosition { term, index });
            let lowered = watermark.lower(limit);
            self.generation = watermark.generation();
            lowered.map_err(LogError::io("lower the watermark", &self.dir))?;
            assert!(watermark.marks().durable <= limit, "the watermark covers only kept entries");
        }
        self.write_truncation(last_kept_segment, first_removed)?;
        self.last = kept;
        self.index.truncate(first_removed);
        self.cache.truncate(first_removed);
        self.check_invariants();
        self.remove_segments_after(last_kept_segment)
    }

    /// Purges the log through `index`, which a durable snapshot must cover and which may be beyond
    /// the last record. Fully purged segments become spare files. The purge is durable on return,
    /// but earlier appends need not be. See [`Log::take_obsolete`] for files beyond the spare
    /// limit.
    ///
    /// # Errors
    /// As [`Log::append`].
    pub fn purge_to(&mut self, index: LogIndex, term: Term) -> Result<(), LogError> {
        let Some(purge) = self.begin_purge(index, term)? else { return Ok(()) };
        let purged = purge.run();
        self.end_purge(purged)
    }

    /// The first of three phases of [`Log::purge_to`], which forgets the records. [`Purge::run`]
    /// then makes the purge durable without access to the log, and [`Log::end_purge`] recycles the
    /// files. Returns `None` if `index` is already purged.
    ///
    /// # Errors
    /// As [`Log::append`].
    pub fn begin_purge(&mut self, index: LogIndex, term: Term) -> Result<Option<Purge>, LogError> {
        if self.purged.is_some_and(|(purged, _)| index <= purged) {
            return Ok(None);
        }
        self.check_usable()?;
        if self.offset_at_truncation > self.sync.synced_offset() {
            // Otherwise truncated records could reappear after a crash and contradict the purge
            // mark.
            self.sync_now()?;
        }
        let purges_all = self.last.is_none_or(|(last, _)| last <= index);
        let purged_segment_count = if purges_all {
            self.segments.len()
        } else {
            recover::purged_segment_count(&self.segments, index)
        };
        let fsync_disabled =
            self.segments.get(purged_segment_count).is_some_and(|oldest| oldest.fsync_disabled);
        let mut starts = self.term_starts();
        let is_same_history = self.term_of(index) == Some(term);
        starts.retain(|start| is_same_history && start.index <= index);
        self.purged_term_starts = starts;
        self.purged = Some((index, term));
        self.cache.evict(index, 0);
        self.index.purge(index);
        if purges_all {
            self.last = self.purged;
            self.index.clear();
        }
        self.check_invariants();
        Ok(Some(Purge {
            disk: self.disk.clone(),
            dir: self.dir.clone(),
            mark_file: self.purge_mark.clone(),
            mark: PurgeMark { purged: (index, term), fsync_disabled },
            segments: self.segments.drain(..purged_segment_count).collect(),
            emptied_at: purges_all.then_some(self.append_offset),
        }))
    }

    /// Takes the purged files that are not recycled. The caller should remove them off the node
    /// thread.
    pub fn take_obsolete(&mut self) -> ObsoleteFiles {
        std::mem::take(&mut self.obsolete)
    }

    /// Evicts the oldest cached records up to `index` until at most `bytes` are cached. They remain
    /// readable from the segments.
    pub fn evict_cached(&mut self, index: LogIndex, bytes: usize) {
        if let Some(written) = self.sync.written_below().previous() {
            self.cache.evict(index.min(written), bytes);
        }
    }

    /// Evicts cached records up to `index` until the cache is within its configured size.
    pub fn trim_cache(&mut self, index: LogIndex) {
        self.evict_cached(index, self.options.cache_bytes);
    }

    /// Bytes of the records in memory.
    pub fn cached_bytes(&self) -> usize {
        self.cache.bytes()
    }

    /// Returns a ticket that makes everything appended so far durable when it is run.
    pub fn sync_ticket(&self) -> SyncTicket {
        let file = self.segments.last().map(|newest| newest.file.clone());
        let last = self.last.map(|last| (last, self.generation));
        SyncTicket { file, end_offset: self.append_offset, state: self.sync.clone(), last }
    }

    /// Bytes appended that no completed sync covers.
    pub fn unsynced_bytes(&self) -> u64 {
        self.append_offset - self.sync.synced_offset()
    }

    /// Bytes from the first record that is not in its file yet. They cannot leave the cache.
    pub fn unwritten_bytes(&self) -> u64 {
        self.sync.first_deferred_offset().map_or(0, |offset| self.append_offset - offset)
    }

    fn check_invariants(&self) {
        assert!(self.purged <= self.last, "the log does not end before its purged position");
        assert!(self.sync.synced_offset() <= self.append_offset, "only appended bytes are synced");
        if let Some((last, term)) = self.last {
            debug_assert_eq!(self.term_of(last), Some(term), "the index has the last record");
            debug_assert!(self.cache.iter_from(last + 1).next().is_none(), "the cache ends there");
        }
    }

    fn newest(&self) -> &Segment {
        self.segments.last().expect("a segment is created before it is used")
    }

    fn check_usable(&self) -> Result<(), LogError> {
        match self.sync.failure() {
            None => Ok(()),
            Some((kind, detail)) => {
                Err(LogError::Failed { path: self.dir.clone(), kind, detail: detail.to_owned() })
            }
        }
    }

    fn check_order(&self, records: &[Record]) -> Result<(), LogError> {
        let next = self.last.map_or(records[0].index, |(last, _)| last + 1);
        for (expected, record) in next.onward().zip(records) {
            if record.index != expected {
                let (path, got) = (self.dir.clone(), record.index);
                return Err(LogError::OutOfOrder { path, expected, got });
            }
            let len = record.payload.len();
            if len > PAYLOAD_BYTES_MAX {
                return Err(LogError::TooLarge { path: self.dir.clone(), len });
            }
        }
        Ok(())
    }

    fn write_truncation(
        &mut self,
        segment: usize,
        first_removed: LogIndex,
    ) -> Result<(), LogError> {
        let Segment { sequence, len: offset, .. } = self.segments[segment];
        self.buffer.clear();
        let header = RecordHeader::truncation(first_removed);
        let unsynced = self.unsynced_bytes();
        record::encode(
            &mut self.buffer,
            &header,
            &[],
            FramePosition { file_number: sequence, offset },
            unsynced,
        );
        self.write_buffer(segment)?;
        self.offset_at_truncation = self.append_offset;
        Ok(())
    }

    /// Reserves space for a record at the end of the newest segment, and queues its write.
    fn defer_write(&mut self, record: &Record, unsynced: u64) {
        let target = self.segments.last_mut().expect("the log has a segment to append to");
        let position = FramePosition { file_number: target.sequence, offset: target.len };
        target.len += record.disk_bytes();
        self.append_offset += record.disk_bytes();
        let file = target.file.clone();
        self.sync.defer_write(DeferredWrite::new(
            record,
            (file, position),
            unsynced,
            self.append_offset,
        ));
    }

    /// Writes the buffer to the end of a segment, and empties it.
    fn write_buffer(&mut self, segment: usize) -> Result<(), LogError> {
        if self.buffer.is_empty() {
            return Ok(());
        }
        let target = &mut self.segments[segment];
        if let Err(error) = target.file.file.write_all_at(&self.buffer, target.len) {
            return Err(self.record_failure("append to the segment", segment, error));
        }
        target.len += self.buffer.len() as u64;
        self.append_offset += self.buffer.len() as u64;
        if self.buffer.capacity() > BUFFER_CAPACITY_MAX {
            self.buffer = Vec::new();
        }
        self.buffer.clear();
        Ok(())
    }

    /// Makes the log unusable for writes after an I/O error in a segment, and returns the error.
    fn record_failure(
        &self,
        action: &'static str,
        segment: usize,
        source: std::io::Error,
    ) -> LogError {
        let error = LogError::io(action, self.segments[segment].path())(source);
        self.sync.fail(error.kind(), &error.to_string());
        error
    }
}
