//! Writes the event log on a background thread.
//!
//! The node thread only enqueues messages. If the queue is full because the disk is slow, events
//! are dropped and counted, and the count is recorded once there is room.
//!
//! The database may fail at any time, with an error or a panic. It is then set aside and a new one
//! is created, up to [`OPEN_ATTEMPTS_MAX`] times. If the cause is a full disk, the same database is
//! opened again when space is freed.

use std::cell::Cell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use futures::future::LocalBoxFuture;
use quoris_storage::disk::{self, RealDisk};
use quoris_storage::event_store::Series;
use quoris_storage::{EventStoreError, event_store as storage, run_isolated};
use serde::Serialize;
use tokio::sync::oneshot;

use super::sample::RESOLUTIONS;
use super::{Event, EventLog, EventLogUnavailable, Query, QueryKind, Record, Sample};
use crate::Clock;

/// Capacity of the queue, which also buffers events until the database is open.
const QUEUE_CAPACITY: usize = 256;
/// Number of events retained, enough for years on a stable cluster.
const EVENTS_MAX: usize = 20_000;
const BACKUPS_MAX: usize = 100;
/// How many databases are tried before the event log is disabled.
const OPEN_ATTEMPTS_MAX: u32 = 3;
/// How long a shutdown waits for the queued events to be written.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(2);
const READ_TIMEOUT: Duration = Duration::from_secs(3);
const SPACE_POLL_INTERVAL: Duration = Duration::from_secs(1);

/// An [`EventLog`] stored on disk.
pub struct EventLogWriter {
    dir: PathBuf,
    clock: Rc<dyn Clock>,
    queue: Option<SyncSender<Message>>,
    /// The receiving end of the queue, until the thread takes it.
    messages: Cell<Option<Receiver<Message>>>,
    /// Disconnected when the thread has ended.
    thread_exited: Cell<Option<Receiver<()>>>,
    /// Number of dropped events that have not been reported yet.
    dropped: Cell<u64>,
    /// Set while the thread leaves the queue unread because the disk is full.
    is_waiting_for_space: Arc<AtomicBool>,
}

/// A request to the writer thread. Events and samples carry their Unix time in milliseconds.
enum Message {
    Event(u64, Event),
    Sample(u64, Sample),
    Read(Query, oneshot::Sender<Vec<Record>>),
}

impl EventLogWriter {
    /// Creates a writer for `dir`, which is not accessed until [`EventLog::open`].
    pub fn new(dir: PathBuf, clock: Rc<dyn Clock>) -> Self {
        let (queue, messages) = sync_channel(QUEUE_CAPACITY);
        EventLogWriter {
            dir,
            clock,
            queue: Some(queue),
            messages: Cell::new(Some(messages)),
            thread_exited: Cell::default(),
            dropped: Cell::new(0),
            is_waiting_for_space: Arc::default(),
        }
    }

    /// Returns false if the message could not be queued.
    fn send(&self, message: Message) -> bool {
        let queue = self.queue.as_ref().expect("the queue is open until drop");
        queue.try_send(message).is_ok()
    }
}

impl EventLog for EventLogWriter {
    fn record(&self, event: Event) {
        let now_ms = self.clock.unix_ms();
        let mut dropped = self.dropped.get();
        let drop_report = Event::EventsLost { count: dropped };
        if dropped > 0 && self.send(Message::Event(now_ms, drop_report)) {
            dropped = 0;
        }
        if dropped > 0 || !self.send(Message::Event(now_ms, event)) {
            dropped += 1;
        }
        self.dropped.set(dropped);
    }

    fn record_sample(&self, sample: Sample) {
        // Dropped samples are not counted.
        let _ = self.send(Message::Sample(self.clock.unix_ms(), sample));
    }

    fn is_enabled(&self) -> bool {
        true
    }

    #[expect(clippy::disallowed_methods, reason = "the event log thread is spawned here")]
    fn open(&self) {
        let Some(messages) = self.messages.take() else { return };
        let (exit_guard, thread_exited) = sync_channel(0);
        let (dir, node_span) = (self.dir.clone(), tracing::Span::current());
        let is_waiting_for_space = Arc::clone(&self.is_waiting_for_space);
        let thread = std::thread::Builder::new().name("quoris-events".to_owned());
        let spawned = thread.spawn(move || {
            node_span.in_scope(|| run_writer(&dir, messages, &is_waiting_for_space));
            drop::<SyncSender<()>>(exit_guard);
        });
        match spawned {
            Ok(_) => self.thread_exited.set(Some(thread_exited)),
            Err(error) => tracing::warn!(%error, "event log disabled: failed to start its thread"),
        }
    }

    fn read(
        &self,
        query: Query,
    ) -> LocalBoxFuture<'static, Result<Vec<Record>, EventLogUnavailable>> {
        let (response_tx, response_rx) = oneshot::channel();
        if self.is_waiting_for_space.load(Ordering::Relaxed)
            || !self.send(Message::Read(query, response_tx))
        {
            return Box::pin(std::future::ready(Err(EventLogUnavailable)));
        }
        Box::pin(async move {
            let response = tokio::time::timeout(READ_TIMEOUT, response_rx).await;
            response.map_err(|_| EventLogUnavailable)?.map_err(|_| EventLogUnavailable)
        })
    }
}

impl Drop for EventLogWriter {
    fn drop(&mut self) {
        self.queue = None;
        if let Some(thread_exited) = self.thread_exited.take()
            && thread_exited.recv_timeout(SHUTDOWN_TIMEOUT) == Err(RecvTimeoutError::Timeout)
        {
            tracing::warn!(dir = %self.dir.display(), "timed out writing the last events");
        }
    }
}

/// Serves the queue until it is closed or the database has failed too often.
fn run_writer(dir: &Path, messages: Receiver<Message>, is_waiting_for_space: &AtomicBool) {
    // Shared, because a thread that panics never releases what it owns.
    let messages = Arc::new(Mutex::new(messages));
    for _ in 0..OPEN_ATTEMPTS_MAX {
        let result = loop {
            let (db_dir, queue) = (dir.to_owned(), Arc::clone(&messages));
            let result = run_isolated("quoris-event-db", move || process_messages(&db_dir, &queue));
            if !matches!(&result, Ok(Err(error)) if error.is_out_of_space()) {
                break result;
            }
            is_waiting_for_space.store(true, Ordering::Relaxed);
            tracing::warn!("the event log is unavailable until disk space is freed");
            wait_for_space(dir);
            is_waiting_for_space.store(false, Ordering::Relaxed);
        };
        let reason = match result {
            Ok(Ok(())) => return,
            Ok(Err(EventStoreError::Database { source, .. })) => source.to_string(),
            Ok(Err(error @ EventStoreError::Io { .. })) => {
                tracing::warn!(%error, "event log disabled");
                return;
            }
            Err(panic) => panic.to_string(),
        };
        match storage::EventStore::quarantine(dir) {
            Ok(quarantine_path) => {
                tracing::warn!(path = %quarantine_path.display(), error = %reason, "the event log is unreadable and was set aside; starting a new one")
            }
            Err(error) => {
                tracing::warn!(%error, "event log disabled");
                return;
            }
        }
    }
    tracing::warn!(dir = %dir.display(), "event log disabled until the next start");
}

#[expect(clippy::disallowed_methods, reason = "the writer has its own thread")]
fn wait_for_space(dir: &Path) {
    loop {
        std::thread::sleep(SPACE_POLL_INTERVAL);
        if !disk::is_full(&RealDisk, dir) {
            return;
        }
    }
}

/// The open database and its series.
struct Database {
    store: storage::EventStore,
    events: Series,
    backups: Series,
    samples: [Series; RESOLUTIONS.len()],
    /// Samples that are waiting to be averaged, per resolution.
    pending: [Vec<Sample>; RESOLUTIONS.len()],
}

fn process_messages(
    dir: &Path,
    messages: &Mutex<Receiver<Message>>,
) -> Result<(), EventStoreError> {
    let mut database = Database::open(dir)?;
    loop {
        // The lock is held only during `recv`, which cannot panic.
        let next = messages.lock().unwrap_or_else(PoisonError::into_inner).recv();
        match next {
            Ok(Message::Event(at_ms, event)) => {
                database.events.push(at_ms, &to_json(&event))?;
                if matches!(event, Event::BackupCompleted { .. }) {
                    database.backups.push(at_ms, &to_json(&event))?;
                }
                database.store.flush()?;
            }
            Ok(Message::Sample(at_ms, sample)) => database.add_sample(at_ms, sample)?,
            Ok(Message::Read(query, response_tx)) => {
                // The reader may have timed out.
                let _ = response_tx.send(database.query(query)?);
            }
            Err(_) => return database.store.flush(),
        }
    }
}

fn to_json(value: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(value).expect("all map keys are strings")
}

impl Database {
    fn open(dir: &Path) -> Result<Self, EventStoreError> {
        let store = storage::EventStore::open(dir)?;
        let events = store.series("events", EVENTS_MAX)?;
        let [fine, medium, coarse] =
            RESOLUTIONS.map(|resolution| store.series(resolution.name, resolution.retention));
        Ok(Database {
            events,
            backups: store.series("backups", BACKUPS_MAX)?,
            samples: [fine?, medium?, coarse?],
            store,
            pending: Default::default(),
        })
    }

    fn add_sample(&mut self, at_ms: u64, mut sample: Sample) -> Result<(), EventStoreError> {
        for (level, resolution) in RESOLUTIONS.iter().enumerate() {
            let pending = &mut self.pending[level];
            pending.push(sample);
            if pending.len() < resolution.factor as usize {
                break;
            }
            sample = Sample::mean(pending);
            pending.clear();
            self.samples[level].push(at_ms, &to_json(&sample))?;
        }
        Ok(())
    }

    fn query(&self, query: Query) -> Result<Vec<Record>, EventStoreError> {
        let records = match query.kind {
            QueryKind::Events => self.events.newest(query.since_ms, query.count)?,
            QueryKind::Backups => self.backups.newest(query.since_ms, query.count)?,
            QueryKind::Samples => self.query_samples(query)?,
        };
        let text = |json: Vec<u8>| String::from_utf8_lossy(&json).into_owned();
        Ok(records.into_iter().map(|(id, json)| Record { id, json: text(json) }).collect())
    }

    /// Returns samples at the finest resolution available for each period.
    fn query_samples(&self, query: Query) -> Result<storage::Records, EventStoreError> {
        let mut records = storage::Records::new();
        for series in &self.samples {
            let before_ms = records.first().map_or(u64::MAX, |(id, _)| id.at_ms);
            let mut older = series.newest(query.since_ms, usize::MAX)?;
            older.retain(|(id, _)| id.at_ms < before_ms);
            older.append(&mut records);
            records = older;
        }
        let surplus = records.len().saturating_sub(query.count);
        Ok(records.split_off(surplus))
    }
}

#[cfg(test)]
mod tests;
