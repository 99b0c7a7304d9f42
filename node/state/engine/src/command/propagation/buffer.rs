//! Encodes the commands that one log entry adds to the replication stream.

use alloc::string::String;
use alloc::vec::Vec;

use quoris_resp::encode_command;
use quoris_types::Term;

use super::ReplicationStream;
use crate::command::Args;

const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";

/// The bytes that an entry may add to the stream beyond what its requests account for, unless its
/// memory budget allows more.
const ENTRY_BYTES_MIN: usize = 8 << 20;
/// Approximate bytes that frame an argument, or that keep it in a queue.
const ARG_OVERHEAD_BYTES: usize = 32;

/// The RESP commands for Redis replicas produced by one log entry. Inserts `SELECT`, `MULTI` and
/// `EXEC` as needed.
#[derive(Debug, Default)]
pub struct ReplicationBuffer {
    /// A replication stream exists.
    is_enabled: bool,
    /// A switch of the stream that takes effect at the end of the entry.
    pending_switch: Option<StreamSwitch>,
    bytes: Vec<u8>,
    /// The database of the last `SELECT` in the stream.
    selected_db: Option<u16>,
    /// Commands (database and RESP encoding) held back until after the transaction, because older
    /// servers reject them.
    deferred: Vec<(u16, Vec<u8>)>,
    /// Nesting depth of transactions.
    depth: u32,
    /// Offset of the outermost `MULTI`, and the number of commands after it.
    multi: Option<(usize, usize)>,
    /// The bytes that may be reserved in total, if there is a limit, and those reserved so far.
    limit: Option<usize>,
    reserved: usize,
    /// Whether the limit has been raised according to the entry's memory budget.
    has_budget: bool,
}

/// A position in a [`ReplicationBuffer`].
pub(crate) struct BufferMark {
    len: usize,
    deferred_len: usize,
    selected_db: Option<u16>,
    limit: Option<usize>,
    reserved: usize,
}

#[derive(Debug)]
enum StreamSwitch {
    /// Starts a new stream with this name.
    Begin(String),
    End,
}

impl ReplicationBuffer {
    /// Creates an empty buffer that continues `stream`.
    pub(crate) fn for_stream(stream: Option<&ReplicationStream>) -> ReplicationBuffer {
        let selected_db = stream.and_then(|stream| stream.db);
        ReplicationBuffer {
            is_enabled: stream.is_some(),
            selected_db,
            limit: Some(ENTRY_BYTES_MIN),
            ..ReplicationBuffer::default()
        }
    }

    /// Creates a buffer outside any stream that accepts about `bytes` in total.
    pub(crate) fn with_limit(bytes: usize) -> ReplicationBuffer {
        ReplicationBuffer { limit: Some(bytes), ..ReplicationBuffer::default() }
    }

    /// Raises the limit by what a request may propagate in proportion to its size.
    pub(crate) fn allow_for_request(&mut self, args: &Args<'_>) {
        let bytes: usize = args.from(0).map(|arg| arg.len() + ARG_OVERHEAD_BYTES).sum();
        self.limit = self.limit.map(|limit| limit + 2 * bytes + 8 * ARG_OVERHEAD_BYTES);
    }

    /// Raises the limit once per entry, by the memory that the leader has found to be free.
    pub(crate) fn allow_for_budget(&mut self, bytes: usize) {
        if !core::mem::replace(&mut self.has_budget, true) {
            self.limit = self.limit.map(|limit| limit.saturating_add(bytes));
        }
    }

    /// Counts arguments against the limit, and returns whether they may be stored.
    pub(crate) fn try_reserve<'a>(&mut self, args: impl Iterator<Item = &'a [u8]>) -> bool {
        self.try_reserve_bytes(args.map(|arg| arg.len() + ARG_OVERHEAD_BYTES).sum())
    }

    pub(crate) fn try_reserve_bytes(&mut self, bytes: usize) -> bool {
        self.reserved = self.reserved.saturating_add(bytes);
        if self.limit.is_some_and(|limit| self.reserved > limit) {
            (self.reserved, self.multi) = (usize::MAX, None);
            (self.bytes, self.deferred) = (Vec::new(), Vec::new());
        }
        !self.has_overflowed()
    }

    /// Whether the limit was exceeded. The commands are then discarded, and the stream ends with
    /// the entry.
    pub(crate) fn has_overflowed(&self) -> bool {
        self.reserved == usize::MAX
    }

    /// Returns whether writes must be propagated.
    #[inline]
    pub(crate) fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Starts a new stream (`Some`) or stops it (`None`), effective from the next entry.
    pub(crate) fn switch(&mut self, name: Option<String>) {
        self.pending_switch = Some(name.map_or(StreamSwitch::End, StreamSwitch::Begin));
    }

    /// Updates `stream` at the end of an entry: applies a pending switch, or advances the offset.
    /// `term` and `seed` are the entry's Raft term and random seed.
    pub(crate) fn advance(
        &mut self,
        stream: &mut Option<ReplicationStream>,
        (term, seed): (Term, u64),
    ) {
        match self.pending_switch.take() {
            Some(StreamSwitch::Begin(name)) => {
                *stream = Some(ReplicationStream::new(name, term, seed))
            }
            Some(StreamSwitch::End) => *stream = None,
            None if self.has_overflowed() => *stream = None,
            None => {
                if let Some(stream) = stream {
                    stream.end_offset += self.bytes.len() as u64;
                    stream.db = self.selected_db;
                }
            }
        }
    }

    /// Returns the current position, which must be outside of a transaction.
    pub(crate) fn mark(&self) -> BufferMark {
        debug_assert!(self.depth == 0);
        let ReplicationBuffer { selected_db, limit, reserved, .. } = *self;
        BufferMark {
            len: self.bytes.len(),
            deferred_len: self.deferred.len(),
            selected_db,
            limit,
            reserved,
        }
    }

    /// Whether the commands before `mark` remain, which an overflow discards.
    pub(crate) fn can_rewind(&self, mark: &BufferMark) -> bool {
        self.bytes.len() >= mark.len && self.deferred.len() >= mark.deferred_len
    }

    pub(crate) fn rewind(&mut self, mark: &BufferMark) {
        self.bytes.truncate(mark.len);
        self.bytes.shrink_to_fit();
        self.deferred.truncate(mark.deferred_len);
        (self.selected_db, self.limit, self.reserved) =
            (mark.selected_db, mark.limit, mark.reserved);
        (self.depth, self.multi) = (0, None);
    }

    /// Takes the encoded commands.
    pub fn take(&mut self) -> Vec<u8> {
        core::mem::take(&mut self.bytes)
    }

    /// Appends a command for database `db`.
    pub(crate) fn propagate(&mut self, db: u16, args: &[&[u8]]) {
        if !self.try_reserve(args.iter().copied()) {
            return;
        }
        self.begin_command(db);
        encode_command(&mut self.bytes, args.iter().copied());
    }

    /// Appends a request unchanged.
    pub(crate) fn propagate_verbatim(&mut self, db: u16, args: &Args<'_>) {
        if !self.try_reserve(args.from(0)) {
            return;
        }
        self.begin_command(db);
        match args.encoded() {
            Some(request) => self.bytes.extend_from_slice(request),
            None => encode_command(&mut self.bytes, args.from(0)),
        }
    }

    fn begin_command(&mut self, db: u16) {
        if self.depth > 0 {
            let (_, commands) = self.multi.get_or_insert_with(|| {
                let start = (self.bytes.len(), 0);
                self.bytes.extend_from_slice(MULTI);
                start
            });
            *commands += 1;
        }
        self.select(db);
    }

    /// Appends a command that is independent of the selected database.
    pub(crate) fn propagate_global<'a>(&mut self, args: impl ExactSizeIterator<Item = &'a [u8]>) {
        let mut command = Vec::new();
        encode_command(&mut command, args);
        if self.try_reserve_bytes(command.len()) {
            self.bytes.append(&mut command);
        }
    }

    /// Queues a command until after the current transaction.
    pub(crate) fn propagate_deferred<'a>(
        &mut self,
        db: u16,
        args: impl ExactSizeIterator<Item = &'a [u8]>,
    ) {
        let mut command = Vec::new();
        encode_command(&mut command, args);
        if self.try_reserve_bytes(command.len()) {
            self.deferred.push((db, command));
        }
    }

    /// Appends `HPEXPIREAT` commands for hash fields, given with their expiration times in
    /// milliseconds.
    pub(crate) fn expire_fields(&mut self, db: u16, key: &[u8], ttls: &[(Vec<u8>, u64)]) {
        for run in ttls.chunk_by(|(_, a_ms), (_, b_ms)| a_ms == b_ms) {
            let (mut at_ms, mut count) = (itoa::Buffer::new(), itoa::Buffer::new());
            let mut args: Vec<&[u8]> = Vec::with_capacity(5 + run.len());
            args.extend([&b"HPEXPIREAT"[..], key, at_ms.format(run[0].1).as_bytes()]);
            args.extend([&b"FIELDS"[..], count.format(run.len()).as_bytes()]);
            args.extend(run.iter().map(|(field, _)| field.as_slice()));
            if !self.try_reserve(args.iter().copied()) {
                return;
            }
            self.select(db);
            encode_command(&mut self.bytes, args.into_iter());
        }
    }

    /// Appends `HPERSIST` for a hash field.
    pub(crate) fn persist_field(&mut self, db: u16, key: &[u8], field: &[u8]) {
        let args: [&[u8]; 5] = [b"HPERSIST", key, b"FIELDS", b"1", field];
        if self.try_reserve(args.into_iter()) {
            self.select(db);
            encode_command(&mut self.bytes, args.into_iter());
        }
    }

    fn select(&mut self, db: u16) {
        if self.selected_db.replace(db) != Some(db) {
            let mut number = itoa::Buffer::new();
            let args = [&b"SELECT"[..], number.format(db).as_bytes()];
            encode_command(&mut self.bytes, args.into_iter());
        }
    }

    /// Starts a transaction, which may be nested.
    pub(crate) fn begin_transaction(&mut self) {
        self.depth += 1;
    }

    pub(crate) fn is_in_transaction(&self) -> bool {
        self.depth > 0
    }

    /// Ends a transaction and returns whether it was the outermost. A single command is not wrapped
    /// in `MULTI`.
    pub(crate) fn end_transaction(&mut self) -> bool {
        self.depth -= 1;
        if self.depth > 0 {
            return false;
        }
        match self.multi.take() {
            None => {}
            Some((offset, 1)) => drop(self.bytes.drain(offset..offset + MULTI.len())),
            Some(_) => self.bytes.extend_from_slice(EXEC),
        }
        true
    }

    /// Appends the deferred commands.
    #[inline]
    pub(crate) fn flush_deferred(&mut self) {
        if !self.deferred.is_empty() {
            self.append_deferred();
        }
    }

    fn append_deferred(&mut self) {
        for (db, command) in core::mem::take(&mut self.deferred) {
            self.select(db);
            self.bytes.extend_from_slice(&command);
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::String;

    use super::*;

    fn push_line(buffer: &mut ReplicationBuffer, db: u16, line: &str) {
        buffer.propagate(db, &line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
    }

    /// Renders the buffer without bulk length lines.
    fn render(buffer: &mut ReplicationBuffer) -> String {
        let text = String::from_utf8(buffer.take()).expect("test commands are UTF-8");
        let args: Vec<&str> = text.lines().filter(|line| !line.starts_with('$')).collect();
        args.join(" ")
    }

    #[test]
    fn select_is_not_repeated() {
        let mut buffer = ReplicationBuffer::default();
        push_line(&mut buffer, 0, "DEL a");
        push_line(&mut buffer, 0, "DEL b");
        push_line(&mut buffer, 3, "DEL a");
        assert_eq!(render(&mut buffer), "*2 SELECT 0 *2 DEL a *2 DEL b *2 SELECT 3 *2 DEL a");
        assert_eq!(buffer.selected_db, Some(3));
    }

    #[test]
    fn select_follows_multi() {
        let mut buffer = ReplicationBuffer::for_stream(None);
        buffer.begin_transaction();
        push_line(&mut buffer, 2, "DEL a");
        push_line(&mut buffer, 2, "DEL b");
        buffer.end_transaction();
        assert_eq!(render(&mut buffer), "*1 MULTI *2 SELECT 2 *2 DEL a *2 DEL b *1 EXEC");
    }

    #[test]
    fn single_command_is_not_wrapped_in_multi() {
        let mut buffer = ReplicationBuffer { selected_db: Some(0), ..ReplicationBuffer::default() };
        buffer.begin_transaction();
        assert!(buffer.end_transaction());
        buffer.begin_transaction();
        push_line(&mut buffer, 0, "DEL a");
        buffer.begin_transaction();
        assert!(!buffer.end_transaction());
        assert!(buffer.end_transaction());
        assert_eq!(render(&mut buffer), "*2 DEL a");
        buffer.begin_transaction();
        push_line(&mut buffer, 0, "DEL a");
        buffer.propagate_deferred(0, [&b"NEWS"[..]].into_iter());
        push_line(&mut buffer, 0, "DEL b");
        buffer.end_transaction();
        buffer.flush_deferred();
        assert_eq!(render(&mut buffer), "*1 MULTI *2 DEL a *2 DEL b *1 EXEC *1 NEWS");
    }
}
