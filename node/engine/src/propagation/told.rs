//! Encodes the commands that one log entry adds to the replication stream.

use alloc::string::String;
use alloc::vec::Vec;

use quoris_resp::encode_command;

use super::Feed;
use crate::command::Args;
use crate::version::PLAIN_FEED;

const MULTI: &[u8] = b"*1\r\n$5\r\nMULTI\r\n";
const EXEC: &[u8] = b"*1\r\n$4\r\nEXEC\r\n";

/// The RESP commands for Redis replicas produced by one log entry. Inserts `SELECT`, `MULTI` and
/// `EXEC` as needed.
#[derive(Debug, Default)]
pub struct Told {
    /// A replication stream exists.
    is_on: bool,
    /// A switch of the stream that takes effect at the end of the entry.
    turn: Option<Turn>,
    bytes: Vec<u8>,
    selected: Option<u16>,
    /// Emits `SELECT` before `MULTI`, as engine versions before [`PLAIN_REPLICATION_COMMANDS`] do.
    selects_before_multi: bool,
    /// Commands held back until after the transaction, because older servers reject them.
    late: Vec<(u16, Vec<u8>)>,
    /// Nesting depth of transactions.
    open: u32,
    /// Offset of the outermost `MULTI`, and the number of commands after it.
    multi: Option<(usize, usize)>,
}

#[derive(Debug)]
enum Turn {
    /// Starts a new stream with this name.
    Begin(String),
    End,
}

impl Told {
    /// Creates an empty buffer that continues `stream`.
    pub(crate) fn to(feed: Option<&Feed>, version: u32) -> Told {
        let selected = feed.and_then(|feed| feed.db);
        let selects_before_multi = version < PLAIN_FEED;
        Told { is_on: feed.is_some(), selected, selects_before_multi, ..Told::default() }
    }

    /// Returns whether writes must be propagated.
    #[inline]
    pub(crate) fn is_on(&self) -> bool {
        self.is_on
    }

    /// Starts a new stream (`Some`) or stops it (`None`), effective from the next entry.
    pub(crate) fn turn(&mut self, name: Option<String>) {
        self.turn = Some(name.map_or(Turn::End, Turn::Begin));
    }

    /// Updates `stream` at the end of an entry: applies a pending switch, or advances the offset.
    pub(crate) fn advance(&mut self, feed: &mut Option<Feed>, (term, seed): (u64, u64)) {
        match self.turn.take() {
            Some(Turn::Begin(name)) => *feed = Some(Feed::new(name, term, seed)),
            Some(Turn::End) => *feed = None,
            None => {
                if let Some(feed) = feed {
                    feed.end += self.bytes.len() as u64;
                    feed.db = self.selected;
                }
            }
        }
    }

    /// Takes the encoded commands.
    pub fn take(&mut self) -> Vec<u8> {
        core::mem::take(&mut self.bytes)
    }

    /// Appends a command for database `db`.
    pub(crate) fn say(&mut self, db: u16, words: &[&[u8]]) {
        self.begin_command(db);
        encode_command(&mut self.bytes, words.iter().copied());
    }

    /// Appends a request unchanged.
    pub(crate) fn repeat(&mut self, db: u16, args: &Args<'_>) {
        self.begin_command(db);
        match args.encoded() {
            Some(request) => self.bytes.extend_from_slice(request),
            None => encode_command(&mut self.bytes, args.from(0)),
        }
    }

    fn begin_command(&mut self, db: u16) {
        if self.selects_before_multi {
            self.select(db);
        }
        if self.open > 0 {
            let (_, commands) = self.multi.get_or_insert_with(|| {
                let begun = (self.bytes.len(), 0);
                self.bytes.extend_from_slice(MULTI);
                begun
            });
            *commands += 1;
        }
        self.select(db);
    }

    /// Appends a command that is independent of the selected database.
    pub(crate) fn pass_on<'a>(&mut self, words: impl ExactSizeIterator<Item = &'a [u8]>) {
        encode_command(&mut self.bytes, words);
    }

    /// Queues a command until after the current transaction.
    pub(crate) fn say_late<'a>(&mut self, db: u16, words: impl ExactSizeIterator<Item = &'a [u8]>) {
        let mut command = Vec::new();
        encode_command(&mut command, words);
        self.late.push((db, command));
    }

    /// Appends `HPEXPIREAT` commands for hash fields.
    pub(crate) fn deadlines(&mut self, db: u16, key: &[u8], deadlines: &[(Vec<u8>, u64)]) {
        for alike in deadlines.chunk_by(|(_, one), (_, other)| one == other) {
            let (mut at_ms, mut count) = (itoa::Buffer::new(), itoa::Buffer::new());
            let mut words: Vec<&[u8]> = Vec::with_capacity(5 + alike.len());
            words.extend([&b"HPEXPIREAT"[..], key, at_ms.format(alike[0].1).as_bytes()]);
            words.extend([&b"FIELDS"[..], count.format(alike.len()).as_bytes()]);
            words.extend(alike.iter().map(|(field, _)| field.as_slice()));
            self.select(db);
            encode_command(&mut self.bytes, words.into_iter());
        }
    }

    /// Appends `HPERSIST` for a hash field.
    pub(crate) fn no_deadline(&mut self, db: u16, key: &[u8], field: &[u8]) {
        self.select(db);
        let words: [&[u8]; 5] = [b"HPERSIST", key, b"FIELDS", b"1", field];
        encode_command(&mut self.bytes, words.into_iter());
    }

    fn select(&mut self, db: u16) {
        if self.selected.replace(db) != Some(db) {
            let mut number = itoa::Buffer::new();
            let words = [&b"SELECT"[..], number.format(db).as_bytes()];
            encode_command(&mut self.bytes, words.into_iter());
        }
    }

    /// Starts a transaction, which may be nested.
    pub(crate) fn open(&mut self) {
        self.open += 1;
    }

    pub(crate) fn is_open(&self) -> bool {
        self.open > 0
    }

    /// Ends a transaction and returns whether it was the outermost. A single command is not wrapped
    /// in `MULTI`.
    pub(crate) fn close(&mut self) -> bool {
        self.open -= 1;
        if self.open > 0 {
            return false;
        }
        match self.multi.take() {
            None => {}
            Some((at, 1)) => drop(self.bytes.drain(at..at + MULTI.len())),
            Some(_) => self.bytes.extend_from_slice(EXEC),
        }
        true
    }

    /// Appends the deferred commands.
    #[inline]
    pub(crate) fn settle(&mut self) {
        if !self.late.is_empty() {
            self.say_all_late();
        }
    }

    fn say_all_late(&mut self) {
        for (db, command) in core::mem::take(&mut self.late) {
            self.select(db);
            self.bytes.extend_from_slice(&command);
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::string::String;

    use super::*;

    fn say(told: &mut Told, db: u16, line: &str) {
        told.say(db, &line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
    }

    /// Renders the buffer without bulk length lines.
    fn said(told: &mut Told) -> String {
        let text = String::from_utf8(told.take()).expect("test commands are UTF-8");
        let words: Vec<&str> = text.lines().filter(|line| !line.starts_with('$')).collect();
        words.join(" ")
    }

    #[test]
    fn a_database_is_selected_once() {
        let mut told = Told::default();
        say(&mut told, 0, "DEL a");
        say(&mut told, 0, "DEL b");
        say(&mut told, 3, "DEL a");
        assert_eq!(said(&mut told), "*2 SELECT 0 *2 DEL a *2 DEL b *2 SELECT 3 *2 DEL a");
        assert_eq!(told.selected, Some(3));
    }

    #[test]
    fn select_follows_multi_since_revision_7() {
        for (version, expected) in [
            (PLAIN_FEED - 1, "*2 SELECT 2 *1 MULTI *2 DEL a *2 DEL b *1 EXEC"),
            (PLAIN_FEED, "*1 MULTI *2 SELECT 2 *2 DEL a *2 DEL b *1 EXEC"),
        ] {
            let mut told = Told::to(None, version);
            told.open();
            say(&mut told, 2, "DEL a");
            say(&mut told, 2, "DEL b");
            told.close();
            assert_eq!(said(&mut told), expected);
        }
    }

    #[test]
    fn a_transaction_of_one_command_is_none() {
        let mut told = Told { selected: Some(0), ..Told::default() };
        told.open();
        assert!(told.close());
        told.open();
        say(&mut told, 0, "DEL a");
        told.open();
        assert!(!told.close());
        assert!(told.close());
        assert_eq!(said(&mut told), "*2 DEL a");
        told.open();
        say(&mut told, 0, "DEL a");
        told.say_late(0, [&b"NEWS"[..]].into_iter());
        say(&mut told, 0, "DEL b");
        told.close();
        told.settle();
        assert_eq!(said(&mut told), "*1 MULTI *2 DEL a *2 DEL b *1 EXEC *1 NEWS");
    }
}
