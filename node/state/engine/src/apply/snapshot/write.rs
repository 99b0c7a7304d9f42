//! Writes a snapshot incrementally, or computes the digest of what a snapshot would contain.
//!
//! The pass visits the live keyspace while log entries continue to be applied. Before an entry that
//! has not been written yet is modified, the keyspace keeps its old version, the *pre-image*, and
//! the pass writes that instead; see `keyspace::saving`. A large value is written over several
//! steps.

use alloc::collections::VecDeque;
use alloc::vec::Vec;
use core::ops::ControlFlow;

use quoris_types::colocation::Colocation;

use super::{
    CHARGED_BYTES, COLOCATION, HASH_SEED, LAST_NOW_MS, LAST_SEED, LAST_VERSION, REPLICATION_STREAM,
    SETTING_PREFIX, SLOTS,
};
use crate::apply::digest::DigestAccumulator;
use crate::apply::engine::{Engine, Stamp};
use crate::apply::sessions;
use crate::command::propagation::ReplicationBuffer;
use crate::command::spec::Traits;
use crate::command::{Args, Command};
use crate::keyspace::migration::SlotSet;
use crate::keyspace::rdb::{
    AUXILIARY, Compressor, DATABASE, Dialect, END, Format, IncrementalWriter, SIZES, SaveOptions,
    StepLimit, crc64, is_large, save_entry_header, save_length, save_string, save_value_with,
};
use crate::keyspace::{Entry, Keyspace, ValueRef};

/// A step ends after this many bytes written or entries visited.
const STEP_BYTES: usize = 16 * 1024;
const STEP_ENTRIES: usize = 150;
/// A table part with long keys or values continues in the next step after this many bytes.
const PART_BYTES_MAX: usize = 256 * 1024;

/// A pass over the state as of one point in time that produces one record per entry.
#[derive(Debug)]
pub(crate) struct SnapshotWriter {
    /// Encoded metadata that precedes the keys.
    metadata: Vec<u8>,
    sink: RecordSink,
    /// Pre-images of large entries, with their database numbers, that are waiting to be written.
    waiting: VecDeque<(u16, Entry)>,
    /// The size of the pre-images in `waiting` and `current_large_entry`.
    large_pre_image_bytes: usize,
    current_large_entry: Option<LargeEntry>,
    /// Number of keys whose records have been started, and the total number of keys.
    key_progress: (u64, u64),
    /// The limit of the current step.
    limit: StepLimit,
}

/// Where the records go.
#[derive(Debug)]
enum RecordSink {
    /// Into a snapshot.
    Snapshot {
        /// The database selected by the last record.
        selected: Option<u16>,
        compressor: Option<Compressor>,
        /// Present if this is a full resync of a Redis replica.
        full_resync: Option<FullResync>,
        /// Present if some slots are left out.
        filter: Option<SlotFilter>,
    },
    /// Into a digest. The bytes are discarded.
    Digest(DigestAccumulator),
}

/// Leaves out the keys of the slots that are being imported.
#[derive(Debug)]
struct SlotFilter {
    staged: SlotSet,
    colocation: Colocation,
}

/// Extra state for the full resync of a Redis replica.
#[derive(Debug)]
struct FullResync {
    /// Field TTLs of the current entry, which the Redis 7.0 format cannot hold.
    field_ttls: Vec<(Vec<u8>, u64)>,
    /// Commands that set those TTLs, to be sent after the RDB file.
    trailer: ReplicationBuffer,
}

/// A large entry that is being written incrementally.
#[derive(Debug)]
struct LargeEntry {
    db: u16,
    key: Vec<u8>,
    encoder: IncrementalWriter,
    /// The pre-image, if the live entry has been modified or deleted.
    pre_image: Option<Entry>,
}

impl Engine {
    /// Starts a snapshot of the current state. [`Engine::write_snapshot`] must be called to
    /// completion before another can start, even if the result is no longer needed. `compress`
    /// enables LZF for long strings, which is several times slower.
    ///
    /// # Panics
    /// Panics if a snapshot or digest is in progress.
    pub fn begin_snapshot(&mut self, compress: bool) {
        let mut metadata = Vec::new();
        self.save_auxiliary_fields(&mut metadata);
        self.begin_saving(metadata, compress, None, None);
    }

    /// Like [`Engine::begin_snapshot`], but without staged keys, which Redis would load as ordinary
    /// ones. No replica can be restored from the result.
    ///
    /// # Panics
    /// Panics if a snapshot or digest is in progress.
    pub fn begin_dump(&mut self, compress: bool) {
        let mut metadata = Vec::new();
        self.save_auxiliary_fields(&mut metadata);
        self.begin_saving(metadata, compress, None, self.slot_filter());
    }

    fn slot_filter(&self) -> Option<SlotFilter> {
        let staged = self.keyspace.slots().hidden();
        (!staged.is_empty())
            .then(|| SlotFilter { staged, colocation: self.keyspace.colocation().clone() })
    }

    /// Starts a snapshot for the full resync of a Redis replica, in a format that Redis 7.0 can
    /// load. Continue with [`Engine::write_full_resync`]. It is abandoned if the commands that follow
    /// the file exceed `trailer_bytes_max`.
    ///
    /// # Panics
    /// Panics if a snapshot or digest is in progress.
    pub fn begin_full_resync(&mut self, compress: bool, trailer_bytes_max: usize) {
        let full_resync = FullResync {
            field_ttls: Vec::new(),
            trailer: ReplicationBuffer::with_limit(trailer_bytes_max),
        };
        self.begin_saving(Vec::new(), compress, Some(full_resync), self.slot_filter());
    }

    fn begin_saving(
        &mut self,
        mut metadata: Vec<u8>,
        compress: bool,
        full_resync: Option<FullResync>,
        filter: Option<SlotFilter>,
    ) {
        self.scripting.functions.save(&mut metadata);
        for db in 0..self.keyspace.database_count() {
            let database = self.keyspace.database(db);
            if database.len_with_staged() > 0 {
                select(db, &mut None, &mut metadata);
                metadata.push(SIZES);
                save_length(database.len_with_staged() as u64, &mut metadata);
                save_length(database.expiring_len() as u64, &mut metadata);
            }
        }
        let compressor = compress.then(Compressor::default);
        self.begin_walk(
            metadata,
            RecordSink::Snapshot { selected: None, compressor, full_resync, filter },
        );
    }

    fn begin_walk(&mut self, metadata: Vec<u8>, sink: RecordSink) {
        self.keyspace.begin_saving();
        self.last_pass_had_oversized_element = false;
        let databases = (0..self.keyspace.database_count()).map(|db| self.keyspace.database(db));
        let key_progress = (0, databases.map(|database| database.len_with_staged() as u64).sum());
        let writer = SnapshotWriter {
            metadata,
            sink,
            waiting: VecDeque::new(),
            large_pre_image_bytes: 0,
            current_large_entry: None,
            key_progress,
            limit: StepLimit::new(self.step_bytes_max),
        };
        assert!(
            self.snapshot_writer.replace(writer).is_none(),
            "only one snapshot or digest can be in progress"
        );
    }

    pub fn is_writing_snapshot(&self) -> bool {
        let writer = self.snapshot_writer.as_ref();
        writer.is_some_and(|writer| matches!(writer.sink, RecordSink::Snapshot { .. }))
    }

    /// Whether the bytes of the snapshot written so far end in the middle of a value.
    pub fn is_inside_record(&self) -> bool {
        self.snapshot_writer.as_ref().is_some_and(|writer| writer.current_large_entry.is_some())
    }

    /// Starts computing [`Engine::digest`] of the current state incrementally, while entries
    /// continue to be applied. [`Engine::continue_digest`] must be called to completion.
    ///
    /// # Panics
    /// Panics if a snapshot or digest is in progress.
    pub fn begin_digest(&mut self) {
        let accumulator = DigestAccumulator::new(self.digest_metadata());
        self.begin_walk(Vec::new(), RecordSink::Digest(accumulator));
    }

    pub fn is_digesting(&self) -> bool {
        self.snapshot_writer.is_some() && !self.is_writing_snapshot()
    }

    /// Runs one step, of a fraction of a millisecond, and returns the digest once it is complete.
    /// `buffer` is scratch space.
    ///
    /// # Panics
    /// Panics if no digest is in progress.
    pub fn continue_digest(&mut self, buffer: &mut Vec<u8>) -> Option<u128> {
        assert!(self.is_digesting(), "no digest is in progress");
        buffer.clear();
        let has_more = self.step_pass(buffer)?;
        let mut writer = self.snapshot_writer.take()?;
        let RecordSink::Digest(accumulator) = &mut writer.sink else { return None };
        accumulator.flush(buffer);
        if !has_more {
            return Some(accumulator.digest());
        }
        self.snapshot_writer = Some(writer);
        None
    }

    /// Runs one step of the snapshot or digest. Returns whether more steps follow, or `None` if the
    /// pass was abandoned.
    fn step_pass(&mut self, out: &mut Vec<u8>) -> Option<bool> {
        let writer = self.snapshot_writer.as_mut().expect("a pass must be in progress");
        writer.limit = StepLimit::new(out.len().saturating_add(self.step_bytes_max));
        let has_more = writer.step(&mut self.keyspace, out);
        if writer.limit.is_exceeded() {
            self.last_pass_had_oversized_element = true;
            self.abandon_pass();
            return None;
        }
        Some(has_more)
    }

    /// Limits the bytes that one step of a snapshot, digest or export may produce. A key name or an
    /// element above the limit ends the pass before it is copied. The replicated state is
    /// unaffected.
    pub fn limit_step_bytes(&mut self, bytes: usize) {
        self.step_bytes_max = bytes;
    }

    /// Whether the latest snapshot or digest was abandoned; see [`Engine::limit_step_bytes`].
    pub fn last_pass_had_oversized_element(&self) -> bool {
        self.last_pass_had_oversized_element
    }

    /// Returns the number of keys written and the total, for the snapshot in progress.
    pub fn snapshot_progress(&self) -> Option<(u64, u64)> {
        self.snapshot_writer.as_ref().map(|writer| writer.key_progress)
    }

    /// Returns an upper bound for the memory held by pre-images that a snapshot or digest has not
    /// finished. A large collection counts in full, because writes can copy all its shared parts.
    pub fn pre_image_bytes(&self) -> usize {
        let Some(writer) = &self.snapshot_writer else { return 0 };
        self.keyspace.pre_image_bytes() + writer.large_pre_image_bytes
    }

    /// Returns a lower bound for the memory held by pre-images.
    pub fn unshared_pre_image_bytes(&self) -> usize {
        self.keyspace.unshared_pre_image_bytes()
    }

    /// Takes the large values that a snapshot or digest has released since the last entry. The
    /// caller should drop them on another thread.
    pub fn take_garbage(&mut self) -> Vec<crate::Garbage> {
        self.keyspace.take_garbage()
    }

    /// Limits the bytes that further pre-images may allocate. The snapshot or digest in progress is
    /// abandoned when none are left. The replicated state is unaffected.
    pub fn limit_pre_images(&mut self, bytes: usize) {
        self.keyspace.pre_image_limit().set(bytes);
        self.abandon_pass_over_limit();
    }

    /// Whether the latest snapshot or digest was abandoned; see [`Engine::limit_pre_images`].
    pub fn last_pass_exceeded_limit(&self) -> bool {
        self.keyspace.pre_image_limit().is_exceeded()
    }

    /// Counts a command that rewrites a whole collection against the limit for pre-images. It must
    /// not start while a pre-image that does not fit still shares the elements.
    #[cold]
    pub(crate) fn reserve_for_rewrite(&mut self, db: u16, command: &Command, args: &Args<'_>) {
        if !command.spec.traits.has(Traits::REWRITES_COLLECTION) {
            return;
        }
        let (database, key) = (self.keyspace.database(db), self.keyspace.key(args.get(1)));
        if let Some(ValueRef::List(list)) = database.get(&key).map(Entry::value) {
            let is_unsaved = database.unsaved_entry(&key).is_some();
            let bytes = if is_unsaved { list.byte_len() } else { list.shared_bytes() };
            if !self.keyspace.pre_image_limit().try_reserve(bytes) {
                self.abandon_pass();
            }
        }
    }

    #[cold]
    pub(crate) fn abandon_pass_over_limit(&mut self) {
        if self.last_pass_exceeded_limit() {
            self.abandon_pass();
        }
    }

    fn abandon_pass(&mut self) {
        let Some(writer) = self.snapshot_writer.take() else { return };
        let current = writer.current_large_entry.and_then(|entry| entry.pre_image);
        for entry in writer.waiting.into_iter().map(|(_, entry)| entry).chain(current) {
            self.keyspace.discard(entry);
        }
        self.keyspace.abandon_saving();
    }

    /// Appends the next chunk of the snapshot, excluding the file header and checksum. Returns
    /// false after the last chunk.
    ///
    /// # Panics
    /// Panics if no snapshot is in progress.
    pub fn write_snapshot(&mut self, out: &mut Vec<u8>) -> bool {
        self.write_full_resync(out, &mut Vec::new())
    }

    /// Like [`Engine::write_snapshot`], for a full resync. Data that the RDB format cannot hold is
    /// appended to `trailer`, as commands to send after the file.
    ///
    /// # Panics
    /// Panics if no snapshot is in progress.
    pub fn write_full_resync(&mut self, out: &mut Vec<u8>, trailer: &mut Vec<u8>) -> bool {
        assert!(!self.is_digesting(), "a digest is in progress, not a snapshot");
        let Some(has_more) = self.step_pass(out) else { return true };
        let writer = self.snapshot_writer.as_mut().expect("the pass was not abandoned");
        if let RecordSink::Snapshot { full_resync: Some(full_resync), .. } = &mut writer.sink {
            if full_resync.trailer.has_overflowed() {
                self.abandon_pass();
                return true;
            }
            trailer.append(&mut full_resync.trailer.take());
        }
        if !has_more {
            self.snapshot_writer = None;
            out.push(END);
        }
        has_more
    }

    /// Returns a complete RDB file in one blocking call. Abandons any snapshot or digest in
    /// progress, and lifts [`Engine::limit_step_bytes`].
    pub fn snapshot(&mut self) -> Vec<u8> {
        self.abandon_pass();
        self.step_bytes_max = usize::MAX;
        let mut out = Format::HEADER.to_vec();
        self.begin_snapshot(false);
        while self.write_snapshot(&mut out) {}
        let checksum = crc64(0, &out);
        out.extend_from_slice(&checksum.to_le_bytes());
        out
    }

    fn save_auxiliary_fields(&self, out: &mut Vec<u8>) {
        let mut auxiliary = |name: &[&str], value: &[u8]| {
            out.push(AUXILIARY);
            save_string(name.concat().as_bytes(), out);
            save_string(value, out);
        };
        auxiliary(&[HASH_SEED], &self.keyspace.hasher().seed());
        let Stamp { now_ms, seed, engine_version } = self.last_stamp;
        let numbers =
            [(LAST_NOW_MS, now_ms), (LAST_SEED, seed), (LAST_VERSION, engine_version.into())];
        for (name, value) in numbers {
            auxiliary(&[name], itoa::Buffer::new().format(value).as_bytes());
        }
        if self.charged_bytes > 0 {
            auxiliary(&[CHARGED_BYTES], itoa::Buffer::new().format(self.charged_bytes).as_bytes());
        }
        let slots = self.keyspace.slots().to_text();
        if !slots.is_empty() {
            auxiliary(&[SLOTS], slots.as_bytes());
        }
        let placement = self.keyspace.placement().to_text();
        if !placement.is_empty() {
            auxiliary(&[COLOCATION], placement.as_bytes());
        }
        if let Some(stream) = &self.replication_stream {
            auxiliary(&[REPLICATION_STREAM], stream.to_text().as_bytes());
        }
        self.sessions.save(|value| auxiliary(&[sessions::SNAPSHOT_FIELD], value));
        self.transactions.save(|name, value| auxiliary(&[name], value));
        self.feeds.save(|name, value| auxiliary(&[name], value));
        self.scripting.save(&mut |name, value| auxiliary(&[name], value));
        for (name, value) in self.settings.snapshot_fields() {
            auxiliary(&[SETTING_PREFIX, name], value.as_bytes());
        }
    }
}

impl SnapshotWriter {
    /// Runs one step. Returns false once everything has been written.
    fn step(&mut self, keyspace: &mut Keyspace, out: &mut Vec<u8>) -> bool {
        assert!(!keyspace.pre_image_limit().is_exceeded(), "a pre-image is missing");
        out.append(&mut self.metadata);
        if self.current_large_entry.is_some() {
            self.continue_large_entry(keyspace, out);
            return true;
        }
        if let Some((db, entry)) = self.waiting.pop_front() {
            let current = begin_large_entry(db, &entry, &mut self.sink, &self.limit, out);
            self.key_progress.0 += 1;
            self.current_large_entry = Some(LargeEntry { pre_image: Some(entry), ..current });
            return true;
        }
        let byte_limit = out.len() + STEP_BYTES;
        self.write_pre_images(keyspace, out);
        let mut visited = 0;
        while out.len() < byte_limit && visited < STEP_ENTRIES && self.current_large_entry.is_none()
        {
            match self.write_part(keyspace, out) {
                Some(entries) => visited += entries,
                // The pass is complete. Only queued large pre-images remain.
                None => return !self.waiting.is_empty(),
            }
        }
        true
    }

    /// Writes a batch of pre-images and queues the large ones.
    fn write_pre_images(&mut self, keyspace: &mut Keyspace, out: &mut Vec<u8>) {
        let mut pre_images = Vec::new();
        for database in keyspace.unsaved_databases().0 {
            let db = database.snapshot_db_number().expect("the database is being saved");
            database.take_pre_images(|entry| pre_images.push((db, entry)));
        }
        for (db, entry) in pre_images {
            if !self.sink.includes(db, &entry) {
                keyspace.discard(entry);
            } else if is_large(entry.value()) {
                self.large_pre_image_bytes += entry.memory_bytes();
                self.waiting.push_back((db, entry));
            } else {
                self.key_progress.0 += 1;
                self.sink.write(db, &entry, &self.limit, out);
            }
        }
    }

    /// Writes one table part (a slot, or a piece of a large slot). Returns the number of entries
    /// visited, or `None` if no parts remain.
    fn write_part(&mut self, keyspace: &mut Keyspace, out: &mut Vec<u8>) -> Option<usize> {
        let SnapshotWriter { sink, current_large_entry: current, key_progress, limit, .. } = self;
        let (mut databases, _) = keyspace.unsaved_databases();
        let byte_limit = out.len() + PART_BYTES_MAX;
        let visited = databases.find_map(|database| {
            let db = database.snapshot_db_number().expect("the database is being saved");
            let visited = database.save_part(&mut |entry| {
                if out.len() >= byte_limit {
                    return ControlFlow::Break(());
                }
                key_progress.0 += 1;
                if !sink.includes(db, entry) {
                    return ControlFlow::Continue(());
                }
                if is_large(entry.value()) {
                    *current = Some(begin_large_entry(db, entry, sink, limit, out));
                    return ControlFlow::Break(());
                }
                sink.write(db, entry, limit, out);
                ControlFlow::Continue(())
            });
            if visited.is_none() {
                if database.has_pre_images() {
                    // End this step. The next one starts with the pre-images.
                    return Some(STEP_ENTRIES);
                }
                database.end_saving();
            }
            visited
        });
        drop(databases);
        if visited.is_none() {
            keyspace.release_flushed();
        }
        visited
    }

    fn continue_large_entry(&mut self, keyspace: &mut Keyspace, out: &mut Vec<u8>) {
        let Some(current) = &mut self.current_large_entry else { return };
        let (mut databases, hasher) = keyspace.unsaved_databases();
        let database = databases.find(|database| database.snapshot_db_number() == Some(current.db));
        let mut is_complete = false;
        if current.pre_image.is_none()
            && let Some(database) = database
        {
            if let Some(entry) = database.current_unsaved_entry(&current.key, hasher) {
                is_complete =
                    current.encoder.write_with(entry, self.sink.options(&self.limit), out);
                if is_complete {
                    database.mark_saved(entry);
                }
            } else {
                let entry = database.take_pre_image(&current.key, hasher);
                let entry = entry.expect("a modified unsaved entry must have a pre-image");
                self.large_pre_image_bytes += entry.memory_bytes();
                current.pre_image = Some(entry);
            }
        }
        drop(databases);
        if let Some(entry) = &current.pre_image {
            is_complete = current.encoder.write_with(entry, self.sink.options(&self.limit), out);
        }
        self.sink.flush_field_ttls(current.db, &current.key);
        if !is_complete {
            return;
        }
        self.sink.end_record(out);
        if let Some(LargeEntry { pre_image: Some(entry), .. }) = self.current_large_entry.take() {
            self.large_pre_image_bytes -= entry.memory_bytes();
            keyspace.discard(entry);
        }
    }
}

impl RecordSink {
    /// Writes a whole record.
    fn write(&mut self, db: u16, entry: &Entry, limit: &StepLimit, out: &mut Vec<u8>) {
        if !limit.admits(out.len() + entry.memory_bytes()) {
            return;
        }
        self.begin_record(db, out);
        save_entry_header(entry, self.dialect(), out);
        save_value_with(entry, self.options(limit), out);
        self.flush_field_ttls(db, entry.key());
        self.end_record(out);
    }

    /// Returns whether an entry belongs in the output.
    fn includes(&self, db: u16, entry: &Entry) -> bool {
        match self {
            Self::Snapshot { filter: Some(SlotFilter { staged, colocation }), .. } => {
                !staged.contains(colocation.slot_of(db, entry.key()))
            }
            _ => true,
        }
    }

    /// Moves the current entry's omitted field TTLs to the trailer.
    fn flush_field_ttls(&mut self, db: u16, key: &[u8]) {
        if let Self::Snapshot {
            full_resync: Some(FullResync { field_ttls, trailer, .. }), ..
        } = self
        {
            trailer.expire_fields(db, key, field_ttls);
            field_ttls.clear();
        }
    }

    /// Starts the record of an entry in database `db`.
    fn begin_record(&mut self, db: u16, out: &mut Vec<u8>) {
        match self {
            Self::Snapshot { selected, .. } => select(db, selected, out),
            Self::Digest(accumulator) => accumulator.begin_record(db, out),
        }
    }

    fn end_record(&mut self, out: &[u8]) {
        if let Self::Digest(accumulator) = self {
            accumulator.end_record(out);
        }
    }

    fn dialect(&self) -> Dialect {
        match self {
            Self::Snapshot { full_resync: Some(_), .. } => Dialect::Redis7,
            _ => Dialect::Newest,
        }
    }

    fn options<'a>(&'a mut self, limit: &'a StepLimit) -> SaveOptions<'a> {
        let (dialect, limit) = (self.dialect(), Some(limit));
        match self {
            Self::Snapshot { compressor, full_resync: resync, .. } => {
                let field_ttls = resync.as_mut().map(|full_resync| &mut full_resync.field_ttls);
                SaveOptions { compressor: compressor.as_mut(), dialect, field_ttls, limit }
            }
            Self::Digest(_) => SaveOptions { limit, ..SaveOptions::default() },
        }
    }
}

/// Writes what precedes the value of a large entry.
fn begin_large_entry(
    db: u16,
    entry: &Entry,
    sink: &mut RecordSink,
    limit: &StepLimit,
    out: &mut Vec<u8>,
) -> LargeEntry {
    let mut key = Vec::new();
    if limit.admits(out.len() + entry.key().len()) {
        sink.begin_record(db, out);
        save_entry_header(entry, sink.dialect(), out);
        key = entry.key().to_vec();
    }
    LargeEntry { db, key, encoder: IncrementalWriter::default(), pre_image: None }
}

/// Emits a database selector if `db` is not the selected one.
fn select(db: u16, selected: &mut Option<u16>, out: &mut Vec<u8>) {
    if selected.replace(db) != Some(db) {
        out.push(DATABASE);
        save_length(db.into(), out);
    }
}
