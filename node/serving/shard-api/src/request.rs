//! The commands that a frontend submits.

use std::time::Duration;

use quoris_engine::sessions::RequestMarker;
use quoris_engine::{Args, PreparedKey};
use quoris_resp::{Limits, Parsed, RequestParser, Span};
use quoris_types::Term;

/// The kind of a batch item, which determines whether it is logged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ItemKind {
    /// A write. Logged.
    Write,
    /// An attempt to serve a blocked client with a write. Logged.
    BlockedWrite,
    /// A read that follows a write on its connection.
    Read,
    /// An attempt to serve a blocked client with a read.
    BlockedRead,
    /// A node command inside a transaction, or behind a write of its connection.
    Node,
    /// A precomputed reply that must be sent after the preceding ones.
    ReadyReply,
    /// `EXEC`, with the number of following items that form its reply.
    Exec(u32),
}

impl ItemKind {
    /// Whether the item is part of the log entry's payload.
    #[inline]
    pub fn is_logged(self) -> bool {
        matches!(self, ItemKind::Write | ItemKind::BlockedWrite)
    }

    /// Whether the item repeats a blocked command, which has already been counted.
    #[inline]
    pub fn is_retry(self) -> bool {
        matches!(self, ItemKind::BlockedWrite | ItemKind::BlockedRead)
    }
}

/// A command to be added to a batch.
pub struct Request<'a> {
    pub args: Args<'a>,
    /// The RESP encoding as received; `None` for an inline request.
    pub encoded: Option<(&'a [u8], &'a [Span])>,
    /// See [`CommandInfo::command_index`](crate::CommandInfo::command_index).
    pub command_index: u16,
    pub db: u16,
    pub prepared: Option<PreparedKey>,
}

/// A request that a gateway has forwarded. The shard records how many of its commands have been
/// executed; see [`Sessions`](crate::Sessions).
///
/// Its commands must be submitted without interruption, starting with the first. A blocking command
/// must be the only one, unless all are blocking writes. Node commands and precomputed replies are not
/// allowed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForwardedRequest {
    pub marker: RequestMarker,
    /// The term in which its session was opened. It is not appended in any other.
    pub term: Term,
    /// How much of a blocking command's timeout had elapsed before it arrived.
    pub elapsed: Duration,
}

/// Returns the argument offsets of an encoded command.
pub fn parse_spans(encoded: &[u8]) -> Vec<Span> {
    let (mut spans, mut unescaped) = (Vec::new(), Vec::new());
    let limits = Limits { bulk_bytes_max: u32::MAX, ..Limits::default() };
    let parsed = RequestParser::default().next(encoded, &limits, &mut spans, &mut unescaped);
    assert!(matches!(parsed, Ok(Parsed::Command { .. })), "an encoded command can be parsed");
    spans
}

/// Whether an `XREAD` reply is the RESP2 or RESP3 null.
pub fn is_null_reply(reply: &[u8]) -> bool {
    matches!(reply, b"*-1\r\n" | b"_\r\n")
}
