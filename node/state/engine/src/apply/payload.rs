//! Applies the payload of a log entry on a replica that did not propose it.
//!
//! Commands are parsed in small batches so that their keys can be prefetched before the first one
//! runs. A follower suffers the same cache misses as the leader.

use alloc::string::String;
use alloc::vec::Vec;

use quoris_resp::{Limits, Parsed, Protocol, RequestParser, Span, Writer};
use quoris_types::Term;

use crate::apply::engine::{Engine, EntryApplier, ReadParams};
use crate::apply::prefetch::PrefetchTarget;
use crate::apply::sessions::{self, REPLY_BYTES_MAX, RequestMarker, SessionChange};
use crate::apply::steps::{EntrySource, Step};
use crate::apply::transactions::{RECORD, Record};
use crate::command::{Args, Command, PreparedKey, Run};
use crate::types::PREFETCH_BATCH;

/// Marks the rest of a payload as writes that a Redis master has already executed, taken from its
/// replication stream or its AOF.
///
/// The master decides when a key or field expires, and propagates a deletion. A write that extends
/// a TTL can arrive long after the old expiration time, so nothing expires during a replay. The
/// replay stops at the first command that fails: see
/// [`Effects::replay_error`](crate::Effects::replay_error).
pub const REPLAY: &[u8] = b"quoris.replay";

/// Starts the payload of a [`SpeculativeEntry`](crate::SpeculativeEntry). Its arguments are the
/// entry's term and the seed of the preceding entry. If either is wrong, the payload is skipped.
pub(crate) const EXECUTED: &[u8] = b"quoris.executed";

/// The commands that a leader proposes on its own, and that the next leader proposes again if they
/// are still needed. The markers of a request count too, because its commands follow them.
const HOUSEKEEPING: [&[u8]; 18] = [
    sessions::REQUEST,
    sessions::SESSION,
    b"select",
    b"quoris.budget",
    b"quoris.config",
    b"quoris.evict",
    b"quoris.evict-volatile",
    b"quoris.expire",
    b"quoris.feed-append",
    b"quoris.feed-handover",
    b"quoris.feed-release",
    b"quoris.feed-reset",
    b"quoris.feed-trim",
    b"quoris.feeds",
    b"quoris.libraries",
    b"quoris.propagate",
    b"quoris.setting",
    b"quoris.verify",
];

impl Engine {
    /// Whether discarding a log entry with this payload can lose a client's data.
    pub fn has_client_writes(mut payload: &[u8]) -> bool {
        let limits = Limits { bulk_bytes_max: u32::MAX, ..Limits::default() };
        let (mut parser, mut spans, mut unquoted) =
            (RequestParser::default(), Vec::new(), Vec::new());
        while !payload.is_empty() {
            let parsed = parser.next(payload, &limits, &mut spans, &mut unquoted);
            let Ok(Parsed::Command { consumed }) = parsed else { return true };
            let args = Args::new(payload, &spans);
            if !HOUSEKEEPING.iter().any(|name| name.eq_ignore_ascii_case(&args[0])) {
                return true;
            }
            payload = &payload[consumed..];
        }
        false
    }
}

impl EntryApplier<'_> {
    /// Executes every command of a payload and returns the number of writes that failed. Replies
    /// are discarded unless they belong to a [forwarded request](crate::apply::sessions).
    ///
    /// The payload is a sequence of RESP commands. It starts in database 0 and may contain
    /// `SELECT`. `MULTI` and `EXEC` delimit transactions for Redis replicas only, because a log
    /// entry is always applied atomically.
    ///
    /// # Errors
    /// Fails at a command that this release cannot apply. Earlier commands may have run, so the
    /// state must be discarded.
    pub fn run_payload(&mut self, payload: &[u8]) -> Result<usize, PayloadError> {
        self.run_payload_filtered(payload, |_, _| true)
    }

    /// Like [`EntryApplier::run_payload`], but first calls `should_run` with each command's byte
    /// offset in the payload and its arguments. Skipping a command that cannot be applied avoids
    /// the error. Malformed RESP counts as one command without arguments that ends the payload.
    ///
    /// # Errors
    /// As [`EntryApplier::run_payload`].
    pub fn run_payload_filtered(
        &mut self,
        payload: &[u8],
        should_run: impl FnMut(usize, Args<'_>) -> bool,
    ) -> Result<usize, PayloadError> {
        let mut source = PayloadSource {
            reader: PayloadReader::new(payload),
            next_command: 0,
            should_run,
            request: None,
            session_change: None,
            reply: Vec::new(),
            error: None,
        };
        let failure_count = self.run_steps(&mut source);
        source.error.map_or(Ok(failure_count), Err)
    }
}

/// The commands of a payload as the steps of its entry.
struct PayloadSource<'p, F> {
    reader: PayloadReader<'p>,
    /// Index of the next command in the reader's batch.
    next_command: usize,
    should_run: F,
    /// The request of the previous command.
    request: Option<RequestMarker>,
    /// The change that the current step refers to.
    session_change: Option<SessionChange>,
    reply: Vec<u8>,
    /// Why the rest of the payload cannot be applied.
    error: Option<PayloadError>,
}

impl<F: FnMut(usize, Args<'_>) -> bool> EntrySource for PayloadSource<'_, F> {
    #[inline]
    fn next_step(&mut self, entry: &EntryApplier<'_>) -> Option<Step<'_>> {
        let index = loop {
            if let Some(parsed) = self.reader.batch.get(self.next_command) {
                if (parsed.request.is_some() || self.request.is_some())
                    && parsed.request != self.request
                {
                    self.request = parsed.request;
                    return Some(Step::Request(self.request));
                }
                self.next_command += 1;
                if (self.should_run)(parsed.start, self.reader.args(parsed)) {
                    break self.next_command - 1;
                }
            } else if let Some(marker) = self.reader.marker.take() {
                match marker {
                    Marker::Step(step) => return Some(step),
                    _ if !(self.should_run)(self.reader.last_start, self.reader.last_args()) => {
                        // A part that stays prepared would be committed again.
                        if let Some(Record::Commit(id)) = Record::parse(&self.reader.last_args()) {
                            return Some(Step::Transaction(Record::Abort(id)));
                        }
                    }
                    Marker::Transaction => {
                        return Record::parse(&self.reader.last_args()).map(Step::Transaction);
                    }
                    Marker::Session(change) => {
                        return Some(Step::Session(self.session_change.insert(change)));
                    }
                    Marker::Invalid(error) => {
                        self.error = Some(error);
                        return None;
                    }
                }
            } else {
                if !self.reader.read_batch(entry.engine()) {
                    return None;
                }
                self.reader.prefetch(entry.engine());
                self.next_command = 0;
            }
        };
        let parsed = &self.reader.batch[index];
        self.reply.clear();
        let (db, command, args) = (parsed.db, parsed.command, self.reader.args(parsed));
        let Some(request) = &self.request else {
            let reply = Writer::new(&mut self.reply, Protocol::Resp2).with_limit(0);
            return Some(Step::Write { db, command, args, reply });
        };
        let reply = Writer::new(&mut self.reply, request.protocol).with_limit(REPLY_BYTES_MAX);
        if let Run::Read(_) = command.run {
            let seed = entry.engine().last_stamp().seed.wrapping_add(parsed.start as u64);
            // Times of 0 select that of the entry.
            let params =
                ReadParams { db, now_ms: 0, expiry_cutoff_ms: 0, seed, updates_access: false };
            return Some(Step::Read { params, command, args, reply });
        }
        Some(Step::Write { db, command, args, reply })
    }

    /// A command that fails here failed on the leader in the same way.
    #[inline]
    fn on_result(&mut self, _: &EntryApplier<'_>, _: crate::Result, _: bool) {}
}

/// A command that is unknown, malformed or not allowed in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PayloadError {
    /// The byte offset of the command in the payload.
    pub offset: usize,
    pub name: String,
}

/// Splits a payload into batches of up to [`PREFETCH_BATCH`] commands.
#[derive(Default)]
struct PayloadReader<'p> {
    payload: &'p [u8],
    /// Offset of the next command.
    offset: usize,
    /// The selected database.
    db: u16,
    /// The request that the next command belongs to.
    request: Option<RequestMarker>,
    /// Argument spans of the commands in `batch`.
    spans: Vec<Span>,
    batch: Vec<ParsedCommand>,
    /// The transaction boundary, payload kind, session change or invalid command that follows
    /// `batch`.
    marker: Option<Marker>,
    /// The offset and the argument spans of the command that was parsed last.
    last_start: usize,
    last_spans: Vec<Span>,
}

enum Marker {
    /// The start or end of a transaction, or the kind of the payload.
    Step(Step<'static>),
    Session(SessionChange),
    /// The last command is a valid [`Record`].
    Transaction,
    Invalid(PayloadError),
}

struct ParsedCommand {
    command: &'static Command,
    db: u16,
    request: Option<RequestMarker>,
    /// Offset of the command in the payload.
    start: usize,
    /// The command's range within [`PayloadReader::spans`].
    spans: core::ops::Range<usize>,
    prepared: Option<PreparedKey>,
}

impl<'p> PayloadReader<'p> {
    fn new(payload: &'p [u8]) -> Self {
        PayloadReader { payload, ..PayloadReader::default() }
    }

    fn args(&self, parsed_command: &ParsedCommand) -> Args<'_> {
        let spans = &self.spans[parsed_command.spans.clone()];
        Args::new(&self.payload[parsed_command.start..], spans)
            .with_prepared_key(parsed_command.prepared)
    }

    fn last_args(&self) -> Args<'_> {
        Args::new(&self.payload[self.last_start..], &self.last_spans)
    }

    /// Parses the next batch of commands. Returns false at the end of the payload.
    fn read_batch(&mut self, engine: &Engine) -> bool {
        let mut parser = RequestParser::default();
        let limits = Limits { bulk_bytes_max: u32::MAX, ..Limits::default() };
        let (mut spans, mut unquoted) = (core::mem::take(&mut self.last_spans), Vec::new());
        self.spans.clear();
        self.batch.clear();
        self.marker = None;
        while self.offset < self.payload.len()
            && self.batch.len() < PREFETCH_BATCH
            && self.marker.is_none()
        {
            let start = self.offset;
            self.last_start = start;
            let rest = &self.payload[start..];
            let parsed = parser.next(rest, &limits, &mut spans, &mut unquoted);
            let Ok(Parsed::Command { consumed }) = parsed else {
                spans.clear();
                (self.offset, self.marker) =
                    (self.payload.len(), Some(invalid(start, b"malformed RESP")));
                break;
            };
            self.offset += consumed;
            let args = Args::new(rest, &spans);
            if args[0].eq_ignore_ascii_case(b"select")
                && let Some(Ok(db)) =
                    args.try_get(1).and_then(quoris_resp::parse_i64).map(u16::try_from)
            {
                self.db = db;
            } else if let Some(marker) = parse_marker(&args) {
                let is_needed = engine.replication_stream().is_some()
                    || !matches!(marker, Step::BeginTransaction | Step::EndTransaction);
                self.marker = is_needed.then_some(Marker::Step(marker));
            } else if &args[0] == sessions::REQUEST {
                self.request = RequestMarker::parse(&args);
            } else if &args[0] == sessions::SESSION {
                let change = SessionChange::parse(&args);
                self.marker =
                    Some(change.map_or_else(|| invalid(start, &args[0]), Marker::Session));
            } else {
                let command = match engine.resolve(&args) {
                    Some(command @ Command { run: Run::Write(..), .. }) => command,
                    Some(command @ Command { run: Run::Read(_), .. }) if self.request.is_some() => {
                        command
                    }
                    None if &args[0] == RECORD && Record::parse(&args).is_some() => {
                        self.marker = Some(Marker::Transaction);
                        break;
                    }
                    _ => {
                        self.marker = Some(invalid(start, &args[0]));
                        break;
                    }
                };
                let first_span = self.spans.len();
                self.spans.extend_from_slice(&spans);
                self.batch.push(ParsedCommand {
                    command,
                    db: self.db,
                    request: self.request,
                    start,
                    spans: first_span..self.spans.len(),
                    prepared: engine.prepare_first_key(command, &args),
                });
            }
        }
        self.last_spans = spans;
        !self.batch.is_empty() || self.marker.is_some()
    }

    fn prefetch(&self, engine: &Engine) {
        if self.batch.len() < 2 {
            return;
        }
        let mut targets = [None; PREFETCH_BATCH];
        for (parsed_command, target) in self.batch.iter().zip(&mut targets) {
            *target = PrefetchTarget::new(
                parsed_command.db,
                parsed_command.command.spec.group,
                parsed_command.prepared,
                || self.args(parsed_command),
            );
        }
        engine.prefetch(&targets);
    }
}

#[cold]
fn invalid(offset: usize, name: &[u8]) -> Marker {
    let name = name.escape_ascii().take(64).map(char::from).collect();
    Marker::Invalid(PayloadError { offset, name })
}

fn parse_marker(args: &Args<'_>) -> Option<Step<'static>> {
    let number = |index| core::str::from_utf8(args.try_get(index)?).ok()?.parse().ok();
    let name = &args[0];
    match name.len() {
        5 if name.eq_ignore_ascii_case(b"multi") => Some(Step::BeginTransaction),
        4 if name.eq_ignore_ascii_case(b"exec") => Some(Step::EndTransaction),
        13 if name == REPLAY => Some(Step::BeginReplay),
        15 if name == EXECUTED => {
            Some(Step::ExpectPredecessor { term: Term(number(1)?), previous_seed: number(2)? })
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_housekeeping_has_no_client_writes() {
        let table: [(&[&str], bool); 6] = [
            (&[], false),
            (&["quoris.session open 1 2 3", "quoris.budget 0"], false),
            (&["SELECT 1", "quoris.expire key", "quoris.verify"], false),
            (&["quoris.budget 0", "SET key value"], true),
            (&["quoris.request 1 2 3 0", "DEL key", "quoris.request"], true),
            (&["quoris.transaction commit 1"], true),
        ];
        for (commands, expected) in table {
            let mut payload = Vec::new();
            for command in commands {
                let args: Vec<_> = command.split(' ').map(str::as_bytes).collect();
                quoris_resp::encode_command(&mut payload, args.into_iter());
            }
            assert_eq!(Engine::has_client_writes(&payload), expected, "{commands:?}");
        }
    }
}
