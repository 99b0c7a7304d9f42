//! Runs what an entry holds on a replica that did not propose it.
//!
//! The commands are found a handful at a time, so that the memory of their keys can be fetched
//! while the first of them runs: a follower's keys are as cold as the leader's.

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
/// The master decides when a key or field expires, and propagates a deletion. A write that extends a
/// deadline can arrive long after that deadline, so nothing expires during a replay. The replay stops at
/// the first command that fails: see [`Effects::replay_error`](crate::Effects::replay_error).
pub const REPLAY: &[u8] = b"quoris.replay";

impl Applying<'_> {
    /// Runs every command of a payload, as a follower does, and returns how many have failed; replies
    /// are dropped. The payload is
    /// commands in RESP, beginning in database 0, with `SELECT` between them. `MULTI` and `EXEC`
    /// mark where a transaction begins and ends, which only followers of another kind have to know:
    /// nothing comes between the commands of an entry.
    ///
    /// # Errors
    /// The name of a command that this release does not know. The node must stop then, before it
    /// diverges; the commands before it may have run.
    ///
    /// # Panics
    /// If the payload is not commands.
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

/// Names a failed command by its first two words, which are normally its name and its key.
#[cold]
fn describe(args: &Args<'_>, error: &CommandError) -> String {
    let word = |at| String::from_utf8_lossy(args.try_get(at).unwrap_or_default());
    alloc::format!("{:.64} {:.64} failed: {}", word(0), word(1), error.as_str())
}

/// An entry holds a command that this release does not know.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnknownCommand(pub String);

/// Where the commands of a payload are.
struct Reader<'p> {
    payload: &'p [u8],
    /// Where the next command begins.
    at: usize,
    /// The database that has been selected.
    db: u16,
    /// The words of the commands that were found.
    spans: Vec<Span>,
    found: Vec<Found>,
    /// What stands behind them, if anybody has to know.
    bracket: Option<Bracket>,
}

/// Where a transaction begins or ends, or a replay begins.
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

    /// Finds the next few commands; false if there are none.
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
                panic!("an entry holds whole commands, not {parsed:?}");
            };
            self.at += consumed;
            let args = Args::new(rest, &spans);
            if args[0].eq_ignore_ascii_case(b"select") {
                let number = quoris_resp::parse_i64(&args[1]).expect("a leader selects by number");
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

    /// Asks for the memory that the commands will touch.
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

/// The word of a command's first key, where that does not take a search.
fn first_key(spec: &Spec) -> Option<usize> {
    match spec.key_specs.first()?.as_ref()?.begin {
        Begin::Index(at) => Some(at),
        _ => None,
    }
}

/// Whether a word of a payload says where a transaction begins or ends.
fn bracket(name: &[u8]) -> Option<Bracket> {
    match name.len() {
        5 if name.eq_ignore_ascii_case(b"multi") => Some(Bracket::Multi),
        4 if name.eq_ignore_ascii_case(b"exec") => Some(Bracket::Exec),
        13 if name == REPLAY => Some(Bracket::Replay),
        _ => None,
    }
}
