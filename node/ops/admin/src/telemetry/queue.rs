//! Bounded queue of log records and traces that await export.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use quoris_gateway::trace::Trace;

/// Limit on queued log records, and separately on queued traces.
const QUEUED_MAX: usize = 8192;

#[derive(Clone, Debug)]
pub struct LogRecord {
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
///
/// # Examples
///
/// A full queue drops and counts new records instead of waiting for the exporter:
///
/// ```
/// use quoris_admin::telemetry::{ExportQueue, LogRecord};
///
/// let queue = ExportQueue::default();
/// let producer = queue.clone();
/// for time_ns in 0..10_000 {
///     let text = "accepted connection".to_owned();
///     producer.push_log(LogRecord { time_ns, level: "INFO", target: "", text, fields: vec![] });
/// }
///
/// let batch = queue.take();
/// assert_eq!((batch.records.len(), batch.dropped), (8192, 1808));
/// assert_eq!(batch.records[0].time_ns, 0);
/// assert!(queue.take().records.is_empty());
/// ```
#[derive(Clone, Debug, Default)]
pub struct ExportQueue(Arc<Mutex<ExportBatch>>);

/// The contents of an [`ExportQueue`].
#[derive(Debug, Default)]
pub struct ExportBatch {
    pub records: Vec<LogRecord>,
    pub traces: Vec<Trace>,
    /// Number of records and traces dropped because the queue was full.
    pub dropped: u64,
}

impl ExportQueue {
    /// Queues a log record, or drops it if the queue is full.
    pub fn push_log(&self, record: LogRecord) {
        let mut queued = self.lock();
        if queued.records.len() < QUEUED_MAX {
            queued.records.push(record);
        } else {
            queued.dropped += 1;
        }
    }

    /// Queues a command trace, or drops it if the queue is full.
    pub fn push_trace(&self, trace: Trace) {
        let mut queued = self.lock();
        if queued.traces.len() < QUEUED_MAX {
            queued.traces.push(trace);
        } else {
            queued.dropped += 1;
        }
    }

    /// Removes and returns everything that is queued.
    pub fn take(&self) -> ExportBatch {
        std::mem::take(&mut self.lock())
    }

    fn lock(&self) -> MutexGuard<'_, ExportBatch> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
