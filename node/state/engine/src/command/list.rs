//! The encoding of a part, and of the reads that come with a lock request.

use alloc::vec::Vec;

use quoris_resp::{Limits, Parsed, Protocol, RequestParser, Span, encode_command, parse_i64};

use crate::command::Args;

/// RESP commands that start in database 0 and RESP2. `SELECT` and `HELLO` change that for the
/// following commands, and get no reply.
#[derive(Debug, Default)]
pub struct CommandList {
    bytes: Vec<u8>,
    db: u16,
    protocol: Protocol,
}

/// An element of a [`CommandList`].
#[derive(Clone, Copy)]
pub struct PartCommand<'a> {
    pub db: u16,
    pub protocol: Protocol,
    pub args: Args<'a>,
}

impl CommandList {
    /// Returns the buffer to which a command for this database and protocol is appended.
    #[inline]
    pub fn next(&mut self, db: u16, protocol: Protocol) -> &mut Vec<u8> {
        if core::mem::replace(&mut self.db, db) != db {
            let mut number = itoa::Buffer::new();
            encode_command(&mut self.bytes, [b"SELECT", number.format(db).as_bytes()].into_iter());
        }
        if core::mem::replace(&mut self.protocol, protocol) != protocol {
            let version: &[u8] = if protocol == Protocol::Resp3 { b"3" } else { b"2" };
            encode_command(&mut self.bytes, [b"HELLO", version].into_iter());
        }
        &mut self.bytes
    }

    pub fn reserve(&mut self, bytes: usize) {
        self.bytes.reserve(bytes);
    }

    pub fn into_bytes(self) -> Vec<u8> {
        self.bytes
    }

    /// Decodes a list, up to its first malformed command.
    #[inline]
    pub fn for_each(bytes: &[u8], mut visit: impl FnMut(PartCommand<'_>)) {
        let mut decoder = Decoder::new(bytes);
        while let Some(command) = decoder.next() {
            visit(command);
        }
    }
}

/// A position in an encoded [`CommandList`].
pub(crate) struct Decoder<'a> {
    rest: &'a [u8],
    db: u16,
    protocol: Protocol,
    /// The bytes from the start of the last command on, and its arguments.
    pub(crate) last: (&'a [u8], Vec<Span>),
}

impl<'a> Decoder<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Decoder { rest: bytes, db: 0, protocol: Protocol::Resp2, last: (bytes, Vec::new()) }
    }

    /// Returns `None` at the end of the list, and at a malformed command.
    #[inline]
    pub(crate) fn next(&mut self) -> Option<PartCommand<'_>> {
        let limits = Limits { bulk_bytes_max: u32::MAX, ..Limits::default() };
        let (bytes, spans) = &mut self.last;
        loop {
            let parsed = RequestParser::default().next(self.rest, &limits, spans, &mut Vec::new());
            let Ok(Parsed::Command { consumed }) = parsed else { return None };
            (*bytes, self.rest) = (self.rest, &self.rest[consumed..]);
            let args = Args::new(bytes, spans);
            match (args.get(0), args.try_get(1)) {
                (b"SELECT", Some(number)) => self.db = parse_i64(number).unwrap_or(0) as u16,
                (b"HELLO", Some(b"3")) => self.protocol = Protocol::Resp3,
                (b"HELLO", _) => self.protocol = Protocol::Resp2,
                _ => break,
            }
        }
        Some(PartCommand { db: self.db, protocol: self.protocol, args: Args::new(bytes, spans) })
    }
}
