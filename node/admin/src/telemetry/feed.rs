//! Bounded queue of log records and traces that await export.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quoris_gateway::observe::traces::Trace;

/// Limit on queued log records, and separately on queued traces.
const WAITING_MAX: usize = 8192;

#[derive(Clone, Debug)]
pub struct Line {
    /// Nanoseconds since the Unix epoch.
    pub time_ns: u64,
    /// `ERROR` to `TRACE`.
    pub level: &'static str,
    /// The module that logged the record.
    pub target: &'static str,
    /// The log message.
    pub text: String,
    /// Structured fields, including those that identify the node.
    pub fields: Vec<(&'static str, String)>,
}

/// Hands log records and traces from any thread to the exporter. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub struct Feed(Arc<Mutex<Waiting>>);

/// The contents of an [`ExportQueue`].
#[derive(Debug, Default)]
pub struct Waiting {
    pub lines: Vec<Line>,
    pub traces: Vec<Trace>,
    /// Number of records and traces dropped because the queue was full.
    pub lost: u64,
}

impl Feed {
    /// Queues a log record, or drops it if the queue is full.
    pub fn line(&self, line: Line) {
        let mut waiting = self.lock();
        if waiting.lines.len() < WAITING_MAX {
            waiting.lines.push(line);
        } else {
            waiting.lost += 1;
        }
    }

    /// Queues a command trace, or drops it if the queue is full.
    pub fn trace(&self, trace: Trace) {
        let mut waiting = self.lock();
        if waiting.traces.len() < WAITING_MAX {
            waiting.traces.push(trace);
        } else {
            waiting.lost += 1;
        }
    }

    /// Removes and returns everything that is queued.
    pub fn take(&self) -> Waiting {
        std::mem::take(&mut self.lock())
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
