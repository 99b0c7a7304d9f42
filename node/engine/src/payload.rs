//! Applies the payload of a log entry on a replica that did not propose it.
//!
//! Commands are parsed in small groups so that their keys can be prefetched before the first one
//! runs. A follower suffers the same cache misses as the leader.

use alloc::string::String;
use alloc::vec::Vec;

use quoris_resp::{Limits, Parsed, Protocol, RequestParser, Span, Writer};

use crate::ahead::{AHEAD, Upcoming};
use crate::command::{Args, Command, Prepared};
use crate::engine::{Applying, Engine};
use crate::error::CommandError;
use crate::spec::{Begin, Spec};

/// Marks the rest of a payload as writes that a Redis master has already executed, taken from its
/// replication stream or its AOF.
///
/// The master decides when a key or field expires, and propagates a deletion. A write that extends
/// a TTL can arrive long after the old expiration time, so nothing expires during a replay. The
/// replay stops at the first command that fails: see
/// [`Effects::replay_error`](crate::Effects::replay_error).
pub const REPLAY: &[u8] = b"quoris.replay";

impl Applying<'_> {
    /// Executes every command of a payload, discards the replies and returns the number of commands
    /// that failed.
    ///
    /// The payload is a sequence of RESP commands. It starts in database 0 and may contain
    /// `SELECT`. `MULTI` and `EXEC` delimit transactions for Redis replicas only, because a log
    /// entry is always applied atomically.
    ///
    /// # Errors
    /// Returns the name of a command that this release does not implement. Earlier commands may
    /// have run, so the node must stop before it diverges.
    ///
    /// # Panics
    /// Panics if the payload is not a sequence of complete RESP commands.
    pub fn run_payload(&mut self, payload: &[u8]) -> Result<usize, UnknownCommand> {
        let mut reader = Reader::new(payload);
        let (mut dropped, mut failed) = (Vec::new(), 0);
        let (mut is_replay, mut is_open) = (false, false);
        while reader.find(self.engine())? {
            reader.prefetch(self.engine());
            for found in &reader.found {
                dropped.clear();
                let mut reply = Writer::new(&mut dropped, Protocol::Resp2);
                // A command that fails here failed on the leader in the same way.
                let result = self.run(found.db, found.command, reader.args(found), &mut reply);
                if let Err(error) = result {
                    failed += 1;
                    if is_replay {
                        self.fail_replay(describe(&reader.args(found), &error));
                        if is_open {
                            self.end_together();
                        }
                        return Ok(failed);
                    }
                }
            }
            match reader.bracket {
                Some(Bracket::Multi) => {
                    is_open = true;
                    self.begin_together();
                }
                Some(Bracket::Exec) => {
                    is_open = false;
                    self.end_together();
                }
                Some(Bracket::Replay) => {
                    is_replay = true;
                    self.begin_replay();
                }
                None => {}
            }
        }
        Ok(failed)
    }
}

/// Describes a failed command by its first two arguments, normally its name and key.
#[cold]
fn describe(args: &Args<'_>, error: &CommandError) -> String {
    let word = |at| String::from_utf8_lossy(args.try_get(at).unwrap_or_default());
    alloc::format!("{:.64} {:.64} failed: {}", word(0), word(1), error.as_str())
}

/// A log entry contains a command that this release does not implement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownCommand(pub String);

/// Splits a payload into groups of commands.
struct Reader<'p> {
    payload: &'p [u8],
    /// Offset of the next command.
    at: usize,
    /// The selected database.
    db: u16,
    /// Argument spans of the commands in `group`.
    spans: Vec<Span>,
    found: Vec<Found>,
    /// The marker that follows `group`, if the caller needs to handle it.
    bracket: Option<Bracket>,
}

/// Marks the start or end of a transaction, or the start of a replay.
#[derive(Clone, Copy)]
enum Bracket {
    Replay,
    Multi,
    Exec,
}

struct Found {
    command: &'static Command,
    db: u16,
    start: usize,
    spans: core::ops::Range<usize>,
    prepared: Option<Prepared>,
}

impl<'p> Reader<'p> {
    fn new(payload: &'p [u8]) -> Self {
        Reader { payload, at: 0, db: 0, spans: Vec::new(), found: Vec::new(), bracket: None }
    }

    fn args(&self, found: &Found) -> Args<'_> {
        let spans = &self.spans[found.spans.clone()];
        Args::new(&self.payload[found.start..], spans).prepared(found.prepared)
    }

    /// Parses the next group of commands. Returns false at the end of the payload.
    fn find(&mut self, engine: &Engine) -> Result<bool, UnknownCommand> {
        let mut parser = RequestParser::default();
        let limits = Limits { bulk_bytes_max: u32::MAX, ..Limits::default() };
        let (mut spans, mut words) = (Vec::new(), Vec::new());
        self.spans.clear();
        self.found.clear();
        self.bracket = None;
        while self.at < self.payload.len() && self.found.len() < AHEAD && self.bracket.is_none() {
            let start = self.at;
            let rest = &self.payload[start..];
            let parsed = parser.next(rest, &limits, &mut spans, &mut words);
            let Ok(Parsed::Command { consumed }) = parsed else {
                panic!("a log entry must contain complete commands, got {parsed:?}");
            };
            self.at += consumed;
            let args = Args::new(rest, &spans);
            if args[0].eq_ignore_ascii_case(b"select") {
                let number = quoris_resp::parse_i64(&args[1]).expect("the leader encodes SELECT with an integer");
                self.db = number as u16;
            } else if let Some(bracket) = bracket(&args[0]) {
                let matters = engine.feed().is_some() || matches!(bracket, Bracket::Replay);
                self.bracket = matters.then_some(bracket);
            } else {
                let command = engine.resolve(&args).ok_or_else(|| {
                    UnknownCommand(String::from_utf8_lossy(&args[0]).into_owned())
                })?;
                let key = first_key(&command.spec).and_then(|at| Some((at, args.try_get(at)?)));
                let first = self.spans.len();
                self.spans.extend_from_slice(&spans);
                self.found.push(Found {
                    command,
                    db: self.db,
                    start,
                    spans: first..self.spans.len(),
                    prepared: key.map(|(word, key)| engine.prepare(word, key)),
                });
            }
        }
        Ok(!self.found.is_empty() || self.bracket.is_some())
    }

    fn prefetch(&self, engine: &Engine) {
        if self.found.len() < 2 {
            return;
        }
        let mut upcoming = [None; AHEAD];
        for (found, upcoming) in self.found.iter().zip(&mut upcoming) {
            *upcoming = Upcoming::new(found.db, found.command.spec.group, &self.args(found));
        }
        engine.prefetch(&upcoming);
    }
}

/// Returns the argument index of a command's first key, if it is at a fixed position.
fn first_key(spec: &Spec) -> Option<usize> {
    match spec.key_specs.first()?.as_ref()?.begin {
        Begin::Index(at) => Some(at),
        _ => None,
    }
}

fn bracket(name: &[u8]) -> Option<Bracket> {
    match name.len() {
        5 if name.eq_ignore_ascii_case(b"multi") => Some(Bracket::Multi),
        4 if name.eq_ignore_ascii_case(b"exec") => Some(Bracket::Exec),
        13 if name == REPLAY => Some(Bracket::Replay),
        _ => None,
    }
}
