//! The loop that applies a log entry, on the node that proposed it and on every other replica.

use alloc::string::String;

use quoris_resp::Writer;
use quoris_types::Term;

use crate::apply::engine::{EntryApplier, ReadParams};
use crate::apply::sessions::{Recorder, RequestMarker, SessionChange};
use crate::apply::transactions::Record;
use crate::command::{Args, Command};
use crate::error::{CommandError, Result};

/// One step of a log entry.
pub enum Step<'a> {
    /// A logged command.
    Write {
        db: u16,
        command: &'static Command,
        args: Args<'a>,
        reply: Writer<'a>,
    },
    /// A read that runs at this point of the entry. It is logged only as part of a request.
    Read {
        params: ReadParams,
        command: &'static Command,
        args: Args<'a>,
        reply: Writer<'a>,
    },
    /// Starts a group of commands that Redis replicas must apply atomically.
    BeginTransaction,
    EndTransaction,
    /// Assigns the following commands to a forwarded request, or to none.
    Request(Option<RequestMarker>),
    Session(&'a SessionChange),
    Transaction(Record<'a>),
    /// Makes the rest of the entry a [replay](crate::REPLAY).
    BeginReplay,
    /// Skips the rest of the entry unless it has this term, and the preceding entry this seed.
    ExpectPredecessor {
        term: Term,
        previous_seed: u64,
    },
}

/// Supplies the steps of a log entry: the proposer from the requests that it has already parsed,
/// and other replicas from the encoded payload.
pub trait EntrySource {
    /// Returns the next step, or `None` to end or interrupt the entry.
    fn next_step(&mut self, entry: &EntryApplier<'_>) -> Option<Step<'_>>;

    /// Receives the result of a write or read. An error has also been written to the reply.
    /// `is_truncated` is set if the reply exceeded the limit of its writer.
    fn on_result(&mut self, entry: &EntryApplier<'_>, result: Result, is_truncated: bool);
}

impl EntryApplier<'_> {
    /// Runs the steps of `source` until it has no more. Returns the number of writes that failed.
    #[inline]
    pub fn run_steps(&mut self, source: &mut impl EntrySource) -> usize {
        let (mut failure_count, mut is_replay, mut in_transaction) = (0, false, false);
        let mut recorder = Recorder::default();
        while let Some(step) = source.next_step(self) {
            let (result, is_truncated) = match step {
                Step::Write { db, command, args, mut reply } => {
                    let mark = reply.mark();
                    let result = self.run(db, command, args, &mut reply);
                    if recorder.is_recording() {
                        recorder.record(&result, self.would_block(), &reply, mark);
                    }
                    if let Err(error) = &result {
                        failure_count += 1;
                        if is_replay {
                            self.fail_replay(describe_failure(&args, error));
                            if in_transaction {
                                self.end_atomic();
                            }
                            break;
                        }
                    }
                    (result, reply.is_truncated())
                }
                Step::Read { params, command, args, mut reply } => {
                    let mark = reply.mark();
                    let result = self.read(params, command, args, &mut reply);
                    if recorder.is_recording() {
                        recorder.record(&result, /* would_block */ false, &reply, mark);
                    }
                    (result, reply.is_truncated())
                }
                Step::Request(marker) => {
                    recorder.switch(self.sessions_mut(), marker);
                    continue;
                }
                Step::Session(change) => {
                    self.sessions_mut().apply(change);
                    continue;
                }
                Step::Transaction(record) => {
                    self.apply_record(record);
                    continue;
                }
                Step::BeginTransaction => {
                    in_transaction = true;
                    self.begin_atomic();
                    continue;
                }
                Step::EndTransaction => {
                    in_transaction = false;
                    self.end_atomic();
                    continue;
                }
                Step::BeginReplay => {
                    is_replay = true;
                    self.begin_replay();
                    continue;
                }
                Step::ExpectPredecessor { term, previous_seed } => {
                    if self.check_predecessor(term, previous_seed) {
                        continue;
                    }
                    break;
                }
            };
            source.on_result(self, result, is_truncated);
        }
        recorder.switch(self.sessions_mut(), None);
        failure_count
    }
}

/// Describes a failed command by its first two arguments, normally its name and key.
#[cold]
fn describe_failure(args: &Args<'_>, error: &CommandError) -> String {
    let arg = |index| quoris_resp::excerpt(args.try_get(index).unwrap_or_default());
    alloc::format!("{:.64} {:.64} failed: {}", arg(0), arg(1), error.as_str())
}
