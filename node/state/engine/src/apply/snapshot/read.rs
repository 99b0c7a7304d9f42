//! Incrementally loads a snapshot, or an RDB file from another server.

use alloc::borrow::Cow;
use alloc::string::String;
use alloc::vec::Vec;

use super::error::{FailedKey, FileError};
use super::{
    CHARGED_BYTES, COLOCATION, HASH_SEED, LAST_NOW_MS, LAST_SEED, LAST_VERSION, REPLICATION_STREAM,
    SETTING_PREFIX, SLOTS, Skipped,
};
use crate::apply::engine::{Engine, Seeds, Stamp};
use crate::apply::sessions::{self, SessionTable};
use crate::apply::transactions::{self, TransactionTable};
use crate::command::feeds::{self, FeedTable};
use crate::command::propagation::ReplicationStream;
use crate::command::scripting::Scripting;
use crate::keyspace::migration::SlotStates;
use crate::keyspace::rdb::{
    EntryMetadata, Format, Input, PartialValue, RdbError, Record, crc64, load_entry,
};
use crate::keyspace::usage::AccessClock;
use crate::keyspace::{Content, Entry, KeyHasher, Keyspace, Placement, ValueBuilder, ValueRef};
use crate::settings::Settings;

/// The capacity that the buffer keeps after a large record.
const BUFFER_BYTES_KEPT: usize = 4 << 20;

/// Builds an engine from a snapshot that arrives in chunks. Unlike the engine, it is `Send`.
#[derive(Debug, Default)]
pub struct Loader {
    /// Buffered bytes of an incomplete record.
    buffer: Vec<u8>,
    /// Buffer length at which parsing is retried. A record is parsed from its start each time,
    /// so growing by half keeps the total work linear.
    retry_len: usize,
    /// Total size of the records parsed.
    position: u64,
    checksum: u64,
    /// The caller has stripped the header and the checksum.
    is_headerless: bool,
    format: Format,
    /// Seeds for a file that has none of its own. Present when loading a foreign RDB file.
    seeds: Option<Seeds>,
    stage: Stage,
    metadata: Metadata,
    keys: Option<KeyLoader>,
    /// An entry whose value has not arrived completely.
    partial: Option<PartialEntry>,
    failed_key: Option<FailedKey>,
    skipped: Skipped,
}

#[derive(Debug)]
struct PartialEntry {
    metadata: EntryMetadata,
    key: Vec<u8>,
    value: PartialValue,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Header,
    Records,
    Checksum,
    Complete,
}

/// The state other than keys, as far as it has been read.
#[derive(Debug, Default)]
struct Metadata {
    hash_seed: Option<[u8; 16]>,
    /// The time, random seed and engine version of the last applied log entry.
    last_stamp: Stamp,
    /// The running total against which the memory budgets of log entries are measured.
    charged_bytes: u64,
    settings: Settings,
    slots: SlotStates,
    placement: Placement,
    replication_stream: Option<ReplicationStream>,
    sessions: SessionTable,
    transactions: TransactionTable,
    feeds: FeedTable,
    /// Auxiliary fields about scripts, which are decoded on the engine's thread.
    scripts: Vec<(String, Vec<u8>)>,
    libraries: Vec<Vec<u8>>,
}

#[derive(Debug)]
struct KeyLoader {
    keyspace: Keyspace,
    builder: ValueBuilder,
    clock: AccessClock,
    db: u16,
}

impl Loader {
    /// Creates a loader for the output of [`Engine::write_snapshot`], which has no file header or
    /// checksum.
    pub fn headerless() -> Self {
        Loader { stage: Stage::Records, is_headerless: true, ..Loader::default() }
    }

    /// Creates a loader for an RDB file from any server. `seeds` apply if the file has no hash
    /// seed.
    pub fn for_rdb_file(seeds: Seeds) -> Self {
        Loader { seeds: Some(seeds), ..Loader::default() }
    }

    /// Parses the next chunk of input.
    ///
    /// # Errors
    /// Fails if the data is malformed, unsupported or from a newer version.
    pub fn push(&mut self, bytes: &[u8]) -> Result<(), RdbError> {
        if self.buffer.is_empty() {
            let consumed = self.read_records(bytes)?;
            self.buffer.extend_from_slice(&bytes[consumed..]);
        } else {
            // Doubling could take more than `Sizes::PIECE_COPIES` allows for.
            if self.buffer.capacity() - self.buffer.len() < bytes.len() {
                let missing = self.retry_len.saturating_sub(self.buffer.len());
                self.buffer.reserve_exact(missing + bytes.len());
            }
            self.buffer.extend_from_slice(bytes);
            if self.buffer.len() < self.retry_len {
                return Ok(());
            }
            self.parse_buffered()?;
        }
        self.retry_len = self.buffer.len() + self.buffer.len() / 2;
        Ok(())
    }

    /// Parses all buffered input now. [`Loader::push`] defers this while a large value is
    /// incomplete.
    ///
    /// # Errors
    /// See [`Loader::push`].
    pub fn parse_buffered(&mut self) -> Result<(), RdbError> {
        let mut buffer = core::mem::take(&mut self.buffer);
        let consumed = self.read_records(&buffer)?;
        buffer.drain(..consumed);
        buffer.shrink_to(BUFFER_BYTES_KEPT.max(2 * buffer.len()));
        self.buffer = buffer;
        Ok(())
    }

    /// The size of the input that has yet to be parsed.
    pub fn buffered_bytes(&self) -> usize {
        self.buffer.len()
    }

    /// Returns the loaded engine.
    ///
    /// # Errors
    /// Fails if the input is incomplete, malformed or has trailing bytes.
    pub fn finish(mut self) -> Result<Engine, RdbError> {
        self.parse_buffered()?;
        if self.stage != Stage::Complete {
            return Err(RdbError::Truncated);
        }
        if !self.buffer.is_empty() {
            return Err(RdbError::Corrupt("end of snapshot"));
        }
        if self.is_foreign_file() {
            // A replication stream cannot be continued by a different shard.
            self.metadata.replication_stream = None;
            self.metadata.sessions = SessionTable::default();
            self.metadata.transactions = TransactionTable::default();
            self.metadata.feeds = FeedTable::default();
        }
        let keys = match self.keys {
            Some(keys) => keys,
            None => self.metadata.new_key_loader(self.seeds)?,
        };
        self.metadata.into_engine(keys.keyspace)
    }

    /// Returns whether the end of the file has been reached.
    pub fn is_complete(&self) -> bool {
        self.stage == Stage::Complete
    }

    /// Discards input that follows the end of the file, such as the commands of an AOF.
    pub fn discard_trailing_bytes(&mut self) {
        if self.is_complete() {
            self.buffer.clear();
        }
    }

    /// Whether the input may come from another server, as opposed to a snapshot of this shard.
    fn is_foreign_file(&self) -> bool {
        self.seeds.is_some()
    }

    /// The parts of the file skipped so far.
    pub fn skipped(&self) -> &Skipped {
        &self.skipped
    }

    /// Returns the byte offset of the next record, or of the one that failed.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Adds the position and the key to an error that the loader has returned.
    pub fn locate(&self, cause: RdbError) -> FileError {
        FileError { position: self.position, key: self.failed_key.clone(), cause }
    }

    /// Reads all records that are complete, and returns how many bytes they have.
    fn read_records(&mut self, bytes: &[u8]) -> Result<usize, RdbError> {
        let (mut consumed, mut checksummed) = (0, 0);
        while self.stage != Stage::Complete {
            let mut input = Input::new(&bytes[consumed..]);
            match self.read_next(&mut input) {
                Ok(()) => {}
                Err(RdbError::Truncated) => break,
                Err(error) => {
                    self.failed_key =
                        self.failed_key.take().or_else(|| self.key_at(&bytes[consumed..]));
                    return Err(error);
                }
            }
            let end = bytes.len() - input.len();
            self.position += (end - consumed) as u64;
            consumed = end;
            if self.stage == Stage::Checksum {
                self.checksum = crc64(self.checksum, &bytes[checksummed..consumed]);
                checksummed = consumed;
            }
        }
        if self.stage == Stage::Records {
            self.checksum = crc64(self.checksum, &bytes[checksummed..consumed]);
        }
        Ok(consumed)
    }

    /// Returns the key that the unread `bytes` belong to.
    fn key_at(&self, bytes: &[u8]) -> Option<FailedKey> {
        let db = self.keys.as_ref().map_or(0, |keys| keys.db);
        match &self.partial {
            Some(partial) => Some(FailedKey::new(db, &partial.key)),
            None if self.stage == Stage::Records => FailedKey::of_record(self.format, db, bytes),
            None => None,
        }
    }

    fn read_next(&mut self, input: &mut Input<'_>) -> Result<(), RdbError> {
        match self.stage {
            Stage::Header => {
                self.format = Format::read(input)?;
                self.stage = Stage::Records;
            }
            Stage::Records if self.partial.is_some() => self.continue_entry(input)?,
            Stage::Records => self.read_record(input)?,
            Stage::Checksum => {
                let stored = u64::from_le_bytes(input.array()?);
                if stored != self.checksum && stored != 0 {
                    return Err(RdbError::Checksum);
                }
                self.stage = Stage::Complete;
            }
            Stage::Complete => {}
        }
        Ok(())
    }

    fn read_record(&mut self, input: &mut Input<'_>) -> Result<(), RdbError> {
        match Record::read(self.format, input)? {
            Record::Auxiliary { name, value } => {
                self.skipped.record_auxiliary(&name);
                self.metadata.read_auxiliary(&name, value)?;
            }
            Record::Function(source) => self.metadata.libraries.push(source.into_owned()),
            Record::ModuleData(name) => self.skipped.record_module_data(name),
            Record::Sizes { .. } | Record::SlotSizes { .. } => {}
            Record::HashTemplate { id, fields } => {
                self.key_loader()?.builder.hash_templates.insert(id, fields);
            }
            Record::Database(number) => self.key_loader()?.select(number),
            Record::Entry { metadata, kind, key } => {
                let (value_start, keys) = (input.clone(), self.key_loader()?);
                match load_entry(&key, metadata.expire_at_ms, kind, input, &keys.builder) {
                    // Unless it can be resumed, the entry is parsed again once more bytes arrive.
                    Err(RdbError::Truncated) => {
                        *input = value_start;
                        let value = PartialValue::begin(kind, input, &keys.builder);
                        let value = value.ok_or(RdbError::Truncated)?;
                        self.partial = Some(PartialEntry { metadata, key: key.to_vec(), value });
                    }
                    // Empty collections are tolerated only in foreign files.
                    Err(RdbError::Empty) if self.is_foreign_file() => {
                        self.skipped.record_empty_key()
                    }
                    entry => self.insert(&metadata, &key, entry?)?,
                }
            }
            Record::End if !self.is_headerless && self.format.has_checksum() => {
                self.stage = Stage::Checksum;
            }
            Record::End => self.stage = Stage::Complete,
        }
        Ok(())
    }

    /// Reads the next element of the partial entry, and inserts the entry after its last one.
    fn continue_entry(&mut self, input: &mut Input<'_>) -> Result<(), RdbError> {
        let (Some(partial), Some(keys)) = (&mut self.partial, &mut self.keys) else {
            unreachable!("an entry has been started");
        };
        if partial.value.read_next(input, &keys.builder)?
            && let Some(PartialEntry { metadata, key, value }) = self.partial.take()
        {
            let db = keys.db;
            let inserted = value.finish().and_then(|value| {
                let entry = Entry::new(&key, Content::Owned(value), metadata.expire_at_ms);
                self.insert(&metadata, &key, entry)
            });
            inserted.inspect_err(|_| self.failed_key = Some(FailedKey::new(db, &key)))?;
        }
        Ok(())
    }

    /// Inserts an entry. One from a foreign file gets the checks of `RESTORE`.
    #[inline]
    fn insert(
        &mut self,
        entry_metadata: &EntryMetadata,
        key: &[u8],
        entry: Entry,
    ) -> Result<(), RdbError> {
        if self.is_foreign_file()
            && let ValueRef::Boxed(boxed) = entry.value()
        {
            let (db, metadata) = (self.key_loader()?.db, &mut self.metadata);
            // The importer compares this with the version of its cluster.
            let version = &mut metadata.last_stamp.engine_version;
            *version = boxed.0.min_engine_version().max(*version);
            let slot = metadata.placement.colocation().slot_of(db, key);
            // The value of a slot that was being migrated can be incomplete.
            if let Some(reply) = boxed.0.limit_error()
                && !metadata.slots.hidden().contains(slot)
            {
                return Err(RdbError::Limit(reply));
            }
        }
        self.key_loader()?.insert(entry_metadata, key, entry)
    }

    fn key_loader(&mut self) -> Result<&mut KeyLoader, RdbError> {
        Ok(match &mut self.keys {
            Some(keys) => keys,
            vacant => vacant.insert(self.metadata.new_key_loader(self.seeds)?),
        })
    }
}

impl Engine {
    /// Loads a complete snapshot.
    ///
    /// # Errors
    /// Fails if the data is malformed, unsupported or from a newer version.
    pub fn restore(snapshot: &[u8]) -> Result<Engine, RdbError> {
        let mut loader = Loader::default();
        loader.push(snapshot)?;
        loader.finish()
    }
}

impl KeyLoader {
    fn select(&mut self, number: u16) {
        self.keyspace.ensure_database(number);
        self.db = number;
    }

    #[inline]
    fn insert(
        &mut self,
        metadata: &EntryMetadata,
        key: &[u8],
        mut entry: Entry,
    ) -> Result<(), RdbError> {
        let key = self.keyspace.key(key);
        // A key marked with `BLESS` is exempt from eviction.
        entry.set_blessed(metadata.blessed);
        if self.keyspace.database(self.db).get(&key).is_some() {
            return Err(RdbError::Corrupt("file with a repeated key"));
        }
        entry.init_access(self.clock);
        self.keyspace.insert(self.db, &key, entry);
        Ok(())
    }
}

impl Metadata {
    /// Reads one auxiliary field. Names without the `quoris-` prefix are ignored.
    fn read_auxiliary(&mut self, name: &[u8], value: Cow<'_, [u8]>) -> Result<(), RdbError> {
        const CORRUPT: RdbError = RdbError::Corrupt("auxiliary field");
        let Ok(name) = core::str::from_utf8(name) else { return Ok(()) };
        let text = || core::str::from_utf8(&value).map_err(|_| CORRUPT);
        let number = || text()?.parse::<u64>().map_err(|_| CORRUPT);
        match name {
            HASH_SEED => self.hash_seed = Some((*value).try_into().map_err(|_| CORRUPT)?),
            LAST_NOW_MS => self.last_stamp.now_ms = number()?,
            CHARGED_BYTES => self.charged_bytes = number()?,
            LAST_SEED => self.last_stamp.seed = number()?,
            LAST_VERSION => {
                self.last_stamp.engine_version = u32::try_from(number()?).map_err(|_| CORRUPT)?;
            }
            REPLICATION_STREAM => {
                self.replication_stream =
                    Some(ReplicationStream::from_text(text()?).ok_or(CORRUPT)?);
            }
            sessions::SNAPSHOT_FIELD => self.sessions.load(&value).ok_or(CORRUPT)?,
            _ if name.starts_with(transactions::SNAPSHOT_FIELD) => {
                self.transactions.load(name, &value).ok_or(CORRUPT)?;
            }
            _ if name.starts_with(feeds::SNAPSHOT_FIELD) => {
                self.feeds.load(name, &value).ok_or(CORRUPT)?;
            }
            SLOTS => self.slots = SlotStates::from_text(text()?).ok_or(CORRUPT)?,
            COLOCATION => self.placement = Placement::from_text(text()?).ok_or(CORRUPT)?,
            _ => match name.strip_prefix(SETTING_PREFIX) {
                Some(field) => {
                    let value = text()?;
                    // An unknown setting, which another release has written, is ignored.
                    if !self.settings.set(field, value) && Settings::NAMES.contains(&field) {
                        return Err(CORRUPT);
                    }
                }
                None if name.starts_with("quoris-") => {
                    self.scripts.push((name.into(), value.into_owned()));
                }
                None => {}
            },
        }
        Ok(())
    }

    /// Creates an empty keyspace from the metadata read before the first key.
    fn new_key_loader(&self, seeds: Option<Seeds>) -> Result<KeyLoader, RdbError> {
        let seed = self.hash_seed.or(seeds.map(|seeds| seeds.hash));
        let seed = seed.ok_or(RdbError::Corrupt("snapshot without a hash seed"))?;
        let hasher = KeyHasher::new(seed);
        let clock = AccessClock {
            now_ms: self.last_stamp.now_ms,
            track_frequency: self.settings.track_frequency,
        };
        let builder = ValueBuilder::new(&hasher);
        let mut keyspace = Keyspace::new(self.settings.databases, hasher);
        // The rules in another cluster's file do not apply to this one.
        if seeds.is_none() {
            keyspace.set_placement(self.placement.clone());
        }
        Ok(KeyLoader { keyspace, builder, clock, db: 0 })
    }

    fn into_engine(self, keyspace: Keyspace) -> Result<Engine, RdbError> {
        let mut scripting = Scripting::default();
        self.libraries.iter().for_each(|source| scripting.functions.restore(source));
        for (name, value) in &self.scripts {
            scripting.load(name, value)?;
        }
        let mut engine = Engine::new(self.settings, Seeds { hash: keyspace.hasher().seed() });
        engine.keyspace = keyspace;
        engine.keyspace.set_slots(self.slots);
        engine.last_stamp = self.last_stamp;
        engine.charged_bytes = self.charged_bytes;
        engine.replication_stream = self.replication_stream;
        engine.sessions = self.sessions;
        engine.transactions = self.transactions;
        engine.feeds = self.feeds;
        engine.scripting = scripting;
        Ok(engine)
    }
}
