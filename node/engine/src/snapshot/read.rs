//! Reading a snapshot, or another server's RDB file, in pieces.

use alloc::borrow::Cow;
use alloc::string::String;
use alloc::vec::Vec;

use super::{CHARGED, FEED, HASH_SEED, LAST_NOW, LAST_SEED, LAST_VERSION, SETTING, SLOTS, Skipped};
use crate::engine::{Engine, Seeds, Stamp};
use crate::keyspace::access::Clock;
use crate::keyspace::{KeyHasher, Keyspace, Rebuild};
use crate::propagation::Feed;
use crate::rdb::{Format, Head, Input, RdbError, Record, crc64, load_entry};
use crate::scripting::Scripting;
use crate::settings::Settings;
use crate::slots::SlotStates;

/// Takes in a snapshot. It may be sent to another thread, unlike the engine that it becomes.
#[derive(Debug)]
pub struct Loader {
    /// What could not be read yet because its end has not arrived.
    rest: Vec<u8>,
    /// It is worth another look when there are so many bytes. Doubling keeps a big value, which is
    /// read from its beginning each time, from being read more than twice as long as needed.
    retry_at: usize,
    /// Bytes of all records that were read.
    position: u64,
    checksum: u64,
    has_checksum: bool,
    format: Format,
    /// What is drawn for a file that is not ours.
    seeds: Option<Seeds>,
    stage: Stage,
    state: State,
    keys: Option<Keys>,
    skipped: Skipped,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Header,
    Records,
    Checksum,
    Complete,
}

/// The state beside the keys, as far as it was read.
#[derive(Debug, Default)]
struct State {
    hash_seed: Option<[u8; 16]>,
    last_stamp: Stamp,
    charged_bytes: u64,
    settings: Settings,
    slots: SlotStates,
    feed: Option<Feed>,
    /// Fields about scripts. They are compiled where the engine is.
    scripts: Vec<(String, Vec<u8>)>,
    libraries: Vec<Vec<u8>>,
}

#[derive(Debug)]
struct Keys {
    keyspace: Keyspace,
    rebuild: Rebuild,
    clock: Clock,
    db: u16,
}

impl Default for Loader {
    fn default() -> Self {
        Loader {
            rest: Vec::new(),
            retry_at: 0,
            position: 0,
            checksum: 0,
            has_checksum: true,
            format: Format::OURS,
            seeds: None,
            stage: Stage::Header,
            state: State::default(),
            keys: None,
            skipped: Skipped::default(),
        }
    }
}

impl Loader {
    /// For what [`Engine::write_snapshot`] writes, without the magic number in front of it and the
    /// checksum behind it.
    pub fn of_state() -> Self {
        Loader { stage: Stage::Records, has_checksum: false, ..Loader::default() }
    }

    /// For a file of any server.
    pub fn of_file(seeds: Seeds) -> Self {
        Loader { seeds: Some(seeds), ..Loader::default() }
    }

    /// Takes in the next bytes.
    ///
    /// # Errors
    /// That they are not those of a snapshot of this or an earlier version.
    pub fn take(&mut self, bytes: &[u8]) -> Result<(), RdbError> {
        if self.rest.is_empty() {
            let read = self.read(bytes)?;
            self.rest.extend_from_slice(&bytes[read..]);
        } else {
            self.rest.extend_from_slice(bytes);
            if self.rest.len() < self.retry_at {
                return Ok(());
            }
            self.catch_up()?;
        }
        self.retry_at = 2 * self.rest.len();
        Ok(())
    }

    /// Reads what has been put off: a big value is not looked at again whenever a little more of it
    /// has arrived.
    ///
    /// # Errors
    /// As [`Loader::take`].
    pub fn catch_up(&mut self) -> Result<(), RdbError> {
        let mut rest = core::mem::take(&mut self.rest);
        let read = self.read(&rest)?;
        rest.drain(..read);
        self.rest = rest;
        Ok(())
    }

    /// The state that was taken in.
    ///
    /// # Errors
    /// That it is not complete or contradicts itself.
    pub fn finish(mut self) -> Result<Engine, RdbError> {
        self.catch_up()?;
        if self.stage != Stage::Complete {
            return Err(RdbError::Truncated);
        }
        if !self.rest.is_empty() {
            return Err(RdbError::Corrupt("end of snapshot"));
        }
        if self.seeds.is_some() {
            // Nobody can go on with another shard's.
            self.state.feed = None;
        }
        let keys = match self.keys {
            Some(keys) => keys,
            None => self.state.keys(self.seeds)?,
        };
        self.state.into_engine(keys.keyspace)
    }

    /// Whether the end was read. What is behind it is somebody else's, and forgotten here.
    pub fn has_ended(&mut self) -> bool {
        let has_ended = self.stage == Stage::Complete;
        if has_ended {
            self.rest.clear();
        }
        has_ended
    }

    /// How many keys there are so far.
    pub fn key_count(&self) -> usize {
        let keyspace = self.keys.as_ref().map(|keys| &keys.keyspace);
        keyspace.map_or(0, |keyspace| {
            (0..keyspace.database_count()).map(|db| keyspace.database(db).len()).sum()
        })
    }

    /// The parts of the file skipped so far.
    pub fn skipped(&self) -> &Skipped {
        &self.skipped
    }

    /// Where the record begins that is read next, or that could not be read.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Reads all records that are complete, and returns how many bytes they have.
    fn read(&mut self, bytes: &[u8]) -> Result<usize, RdbError> {
        let (mut read, mut summed) = (0, 0);
        while self.stage != Stage::Complete {
            let mut input = Input::new(&bytes[read..]);
            match self.read_next(&mut input) {
                Ok(()) => {}
                Err(RdbError::Truncated) => break,
                Err(error) => return Err(error),
            }
            let end = bytes.len() - input.len();
            self.position += (end - read) as u64;
            read = end;
            if self.stage == Stage::Checksum {
                self.checksum = crc64(self.checksum, &bytes[summed..read]);
                summed = read;
            }
        }
        if self.stage == Stage::Records {
            self.checksum = crc64(self.checksum, &bytes[summed..read]);
        }
        Ok(read)
    }

    fn read_next(&mut self, input: &mut Input<'_>) -> Result<(), RdbError> {
        match self.stage {
            Stage::Header => {
                self.format = Format::read(input)?;
                self.stage = Stage::Records;
            }
            Stage::Records => self.read_record(input)?,
            Stage::Checksum => {
                let found = u64::from_le_bytes(input.array()?);
                if found != self.checksum && found != 0 {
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
                self.skipped.auxiliary(&name);
                self.state.read(&name, value)?;
            }
            Record::Function(source) => self.state.libraries.push(source.into_owned()),
            Record::ModuleData(name) => self.skipped.module_data(name),
            Record::Sizes { .. } | Record::SlotSizes { .. } => {}
            Record::Database(number) => self.keys()?.select(number),
            Record::Entry { head, kind, key } => {
                // It may turn out not to be complete yet, and is then read again.
                match self.keys()?.read_entry(&head, kind, &key, input) {
                    // Only another server's file may have one.
                    Err(RdbError::Empty) if self.seeds.is_some() => self.skipped.empty_key(),
                    outcome => outcome?,
                }
            }
            Record::End if self.has_checksum && self.format.has_checksum() => {
                self.stage = Stage::Checksum;
            }
            Record::End => self.stage = Stage::Complete,
        }
        Ok(())
    }

    fn keys(&mut self) -> Result<&mut Keys, RdbError> {
        Ok(match &mut self.keys {
            Some(keys) => keys,
            none => none.insert(self.state.keys(self.seeds)?),
        })
    }
}

impl Engine {
    /// The state that a snapshot holds.
    ///
    /// # Errors
    /// That the bytes are not a snapshot of this or an earlier version.
    pub fn restore(snapshot: &[u8]) -> Result<Engine, RdbError> {
        let mut loader = Loader::default();
        loader.take(snapshot)?;
        loader.finish()
    }
}

impl Keys {
    fn select(&mut self, number: u16) {
        self.keyspace.make_room(number);
        self.db = number;
    }

    fn read_entry(
        &mut self,
        head: &Head,
        kind: u8,
        key: &[u8],
        input: &mut Input<'_>,
    ) -> Result<(), RdbError> {
        let key = self.keyspace.key(key);
        let mut entry = load_entry(key.bytes, head.expire_at_ms, kind, input, &self.rebuild)?;
        entry.set_blessed(head.blessed);
        if self.keyspace.database(self.db).get(&key).is_some() {
            return Err(RdbError::Corrupt("file with a repeated key"));
        }
        entry.mark_new(self.clock);
        self.keyspace.insert(self.db, &key, entry);
        Ok(())
    }
}

impl State {
    /// Reads one auxiliary field; names that are not ours mean nothing here.
    fn read(&mut self, name: &[u8], value: Cow<'_, [u8]>) -> Result<(), RdbError> {
        const BAD: RdbError = RdbError::Corrupt("auxiliary field");
        let Ok(name) = core::str::from_utf8(name) else { return Ok(()) };
        let number = || {
            let digits = core::str::from_utf8(&value).ok();
            digits.and_then(|digits| digits.parse::<u64>().ok()).ok_or(BAD)
        };
        match name {
            HASH_SEED => self.hash_seed = Some((*value).try_into().map_err(|_| BAD)?),
            LAST_NOW => self.last_stamp.now_ms = number()?,
            CHARGED => self.charged_bytes = number()?,
            LAST_SEED => self.last_stamp.seed = number()?,
            LAST_VERSION => {
                self.last_stamp.engine_version = u32::try_from(number()?).map_err(|_| BAD)?;
            }
            FEED => {
                let text = core::str::from_utf8(&value).ok();
                self.feed = Some(text.and_then(Feed::from_text).ok_or(BAD)?);
            }
            SLOTS => {
                let text = core::str::from_utf8(&value).ok();
                self.slots = text.and_then(SlotStates::from_text).ok_or(BAD)?;
            }
            _ => match name.strip_prefix(SETTING) {
                Some(field) => self.settings.set_field(field, number()?).ok_or(BAD)?,
                None if name.starts_with("quoris-") => {
                    self.scripts.push((name.into(), value.into_owned()));
                }
                None => {}
            },
        }
        Ok(())
    }

    /// An empty keyspace with what is known before the first key.
    fn keys(&self, seeds: Option<Seeds>) -> Result<Keys, RdbError> {
        let seed = self.hash_seed.or(seeds.map(|seeds| seeds.hash));
        let seed = seed.ok_or(RdbError::Corrupt("snapshot without a hash seed"))?;
        let hasher = KeyHasher::new(seed);
        let clock = Clock {
            now_ms: self.last_stamp.now_ms,
            track_frequency: self.settings.track_frequency,
        };
        let rebuild = Rebuild::new(&hasher);
        let keyspace = Keyspace::new(self.settings.databases, hasher);
        Ok(Keys { keyspace, rebuild, clock, db: 0 })
    }

    fn into_engine(self, keyspace: Keyspace) -> Result<Engine, RdbError> {
        let mut scripting = Scripting::default();
        for (name, value) in &self.scripts {
            scripting.load(name, value)?;
        }
        self.libraries.iter().for_each(|source| scripting.functions.restore(source));
        let mut engine = Engine::new(self.settings, Seeds { hash: keyspace.hasher().seed() });
        engine.keyspace = keyspace;
        engine.keyspace.set_slots(self.slots);
        engine.last_stamp = self.last_stamp;
        engine.charged_bytes = self.charged_bytes;
        engine.feed = self.feed;
        engine.scripting = scripting;
        Ok(engine)
    }
}
