//! Converts an RDB file into the commands that recreate its contents.

use alloc::vec::Vec;

use quoris_resp::encode_command;

use super::error::{FailedKey, FileError};
use super::{COLOCATION, SLOTS, Skipped};
use crate::keyspace::migration::{SlotSet, SlotStates};
use crate::keyspace::rdb::{
    Format, Input, RdbError, Record, append_footer, crc64, dump, is_new_in_version_4, load_value,
};
use crate::keyspace::{Content, Entry, Placement, ValueBuilder};

const LARGE_PAYLOAD_BYTES: usize = 1 << 20;

/// Incrementally converts an RDB file from any server into commands: `SELECT` when the database
/// changes, `RESTORE` (and `BLESS`) per key, and `FUNCTION LOAD` per library. The commands are
/// idempotent.
#[derive(Debug, Default)]
pub struct RdbToCommands {
    /// Buffered bytes of an incomplete record.
    buffer: Vec<u8>,
    /// Buffer length at which parsing is retried.
    retry_len: usize,
    format: Option<Format>,
    builder: ValueBuilder,
    /// The memory of the builder's hash templates.
    template_bytes: usize,
    failed_key: Option<FailedKey>,
    /// Slots that were still being imported when the file was written. They are skipped, because
    /// the source shard's file has them.
    staged: SlotSet,
    placement: Placement,
    /// The database of the following keys.
    db: u16,
    /// Byte offset of the next record in the file.
    position: u64,
    /// CRC-64 of the bytes before `position`.
    checksum: u64,
    /// The last record was read, and the checksum is next.
    expects_checksum: bool,
    is_complete: bool,
    skipped: Skipped,
    stream_db: u16,
    /// The memory that one call may allocate, in bytes.
    memory_limit: Option<usize>,
}

impl RdbToCommands {
    /// Makes later calls fail with [`RdbError::TooLarge`] if they could allocate more than
    /// `bytes`. A value is buffered, decoded, and copied twice.
    pub fn limit_memory(&mut self, bytes: usize) {
        self.memory_limit = Some(bytes);
    }

    /// Parses the next chunk, appends the completed commands to `requests` and returns their
    /// number.
    ///
    /// # Errors
    /// Fails if the data is malformed or unsupported.
    pub fn push(&mut self, bytes: &[u8], requests: &mut Vec<u8>) -> Result<usize, RdbError> {
        if self.memory_limit.is_some_and(|limit| self.buffer.len() > limit / 3) {
            // The buffer may hold complete records that were not parsed yet.
            let count = self.convert_buffered(requests)?;
            if self.memory_limit.is_some_and(|limit| self.buffer.len() > limit / 3) {
                return Err(RdbError::TooLarge);
            }
            return Ok(count + self.push(bytes, requests)?);
        }
        if self.buffer.capacity() - self.buffer.len() < bytes.len() {
            self.buffer.reserve_exact(bytes.len().max(self.buffer.len() / 4));
        }
        self.buffer.extend_from_slice(bytes);
        if self.buffer.len() < self.retry_len {
            return Ok(0);
        }
        self.convert_buffered(requests)
    }

    /// Converts the remaining input at the end of the file.
    ///
    /// # Errors
    /// Fails like [`RdbToCommands::push`], or if the file is incomplete.
    pub fn finish(&mut self, requests: &mut Vec<u8>) -> Result<usize, RdbError> {
        let count = self.convert_buffered(requests)?;
        if self.is_complete { Ok(count) } else { Err(RdbError::Truncated) }
    }

    /// Returns the byte offset of the next record, or of the one that failed.
    pub fn position(&self) -> u64 {
        self.position
    }

    /// Adds the position and the key to an error that the converter has returned.
    pub fn locate(&self, cause: RdbError) -> FileError {
        FileError { position: self.position, key: self.failed_key.clone(), cause }
    }

    /// The parts of the file skipped so far.
    pub fn skipped(&self) -> &Skipped {
        &self.skipped
    }

    /// The database that is selected where the replication stream continues after the file. A
    /// replica relays its master's stream unchanged, so it cannot insert a `SELECT` for its own
    /// replicas.
    pub fn stream_db(&self) -> u16 {
        self.stream_db
    }

    fn convert_buffered(&mut self, requests: &mut Vec<u8>) -> Result<usize, RdbError> {
        let mut buffer = core::mem::take(&mut self.buffer);
        let (mut consumed, mut count, mut decompression_budget) =
            (0, 0, self.memory_limit.unwrap_or(usize::MAX) / 4);
        while !self.is_complete {
            let mut input = Input::new(&buffer[consumed..]);
            input.decompression_budget = decompression_budget;
            match self.convert_record(&mut input, requests) {
                Ok(command_count) => count += command_count,
                Err(RdbError::Truncated) => break,
                Err(error) => {
                    let format = self.format.filter(|_| !self.expects_checksum);
                    self.failed_key = format.and_then(|format| {
                        FailedKey::of_record(format, self.db, &buffer[consumed..])
                    });
                    return Err(error);
                }
            }
            let end = buffer.len() - input.len();
            self.position += (end - consumed) as u64;
            self.checksum = crc64(self.checksum, &buffer[consumed..end]);
            (consumed, decompression_budget) = (end, input.decompression_budget);
        }
        if !self.is_complete {
            if consumed > 0 {
                buffer = buffer[consumed..].to_vec();
            }
            self.buffer = buffer;
        }
        self.retry_len = self.buffer.len() + self.buffer.len() / 2;
        Ok(count)
    }

    /// Converts the next record, and returns the number of commands that it has appended.
    fn convert_record(
        &mut self,
        input: &mut Input<'_>,
        requests: &mut Vec<u8>,
    ) -> Result<usize, RdbError> {
        let Some(format) = self.format else {
            self.format = Some(Format::read(input)?);
            return Ok(0);
        };
        if self.expects_checksum {
            // Zero means that the writer had `rdbchecksum no`.
            if ![0, self.checksum].contains(&u64::from_le_bytes(input.array()?)) {
                return Err(RdbError::Checksum);
            }
            self.is_complete = true;
            return Ok(0);
        }
        match Record::read(format, input)? {
            Record::Database(number) => {
                self.db = number;
                let number = itoa::Buffer::new().format(number).as_bytes().to_vec();
                encode_command(requests, [&b"SELECT"[..], &number].into_iter());
                return Ok(1);
            }
            Record::Function(source) => {
                let command = [&b"FUNCTION"[..], b"LOAD", b"REPLACE", &source];
                encode_command(requests, command.into_iter());
                return Ok(1);
            }
            Record::Entry { metadata, kind, key } => {
                let payload = self.read_payload(format, kind, input)?;
                let slot = self.placement.colocation().slot_of(self.db, &key);
                let Some(payload) = payload.filter(|_| !self.staged.contains(slot)) else {
                    return Ok(0);
                };
                // Zero would mean that it never expires.
                let at_ms = metadata.expire_at_ms.map_or(0, |at_ms| at_ms.max(1));
                let at_ms = itoa::Buffer::new().format(at_ms).as_bytes().to_vec();
                if payload.len() > LARGE_PAYLOAD_BYTES {
                    // Doubling would allocate twice as much.
                    requests.reserve_exact(payload.len() + key.len() + LARGE_PAYLOAD_BYTES);
                }
                let command = [&b"RESTORE"[..], &key, &at_ms, &payload, b"REPLACE", b"ABSTTL"];
                encode_command(requests, command.into_iter());
                if metadata.blessed {
                    let command = [&b"BLESS"[..], b"SET", &key, b"NO-EVICT"];
                    encode_command(requests, command.into_iter());
                }
                return Ok(1 + usize::from(metadata.blessed));
            }
            Record::HashTemplate { id, fields } => {
                self.template_bytes += fields.capacity() + 2 * size_of::<(u64, Vec<u8>)>();
                if self.memory_limit.is_some_and(|limit| self.template_bytes > limit / 4) {
                    return Err(RdbError::TooLarge);
                }
                self.builder.hash_templates.insert(id, fields);
            }
            Record::ModuleData(name) => self.skipped.record_module_data(name),
            Record::End => {
                (self.expects_checksum, self.is_complete) = (true, !format.has_checksum());
            }
            Record::Auxiliary { name, value } if *name == *SLOTS.as_bytes() => {
                let states = core::str::from_utf8(&value).ok().and_then(SlotStates::from_text);
                let states = states.ok_or(RdbError::Corrupt("auxiliary field"))?;
                self.staged = states.hidden();
            }
            Record::Auxiliary { name, value } if *name == *COLOCATION.as_bytes() => {
                let placement = core::str::from_utf8(&value).ok().and_then(Placement::from_text);
                self.placement = placement.ok_or(RdbError::Corrupt("auxiliary field"))?;
            }
            Record::Auxiliary { name, value } => {
                self.skipped.record_auxiliary(&name);
                if *name == *b"repl-stream-db" {
                    let db = quoris_resp::parse_i64(&value).and_then(|db| db.try_into().ok());
                    self.stream_db = db.unwrap_or(0);
                }
            }
            Record::Sizes { .. } | Record::SlotSizes { .. } => {}
        }
        Ok(0)
    }

    /// Checks the next value, and returns it as a `DUMP` payload, or `None` if it is empty.
    fn read_payload(
        &mut self,
        format: Format,
        kind: u8,
        input: &mut Input<'_>,
    ) -> Result<Option<Vec<u8>>, RdbError> {
        let start = input.clone();
        match load_value(kind, input, &self.builder) {
            Err(RdbError::Empty) => {
                self.skipped.record_empty_key();
                return Ok(None);
            }
            // A cluster of any version accepts the format that Quoris writes.
            Ok(loaded) if is_new_in_version_4(kind, &start) => {
                return Ok(Some(dump(&Entry::new(b"", Content::Owned(loaded.value), None))));
            }
            loaded => drop(loaded?),
        }
        let value = start.up_to(input);
        let mut payload = Vec::with_capacity(value.len() + 11);
        payload.push(Format::type_byte(kind));
        payload.extend_from_slice(value);
        append_footer(&mut payload, format.version());
        Ok(Some(payload))
    }
}
