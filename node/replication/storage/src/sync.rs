//! Runs log syncs off the node thread.
//!
//! Running a [`SyncTicket`] makes durable everything that had been appended when the ticket was
//! created. A [`Syncer`] runs tickets according to `appendfsync`. One `fdatasync` covers all
//! tickets that are queued when it starts, so group commit needs no timer: the next batch
//! accumulates while the current sync runs.
//!
//! Progress is measured in *append offsets*: bytes appended since the log was opened. A *deferred*
//! record is one whose write the append has left to the next ticket.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use quoris_types::{LogIndex, LogPosition, Term};

use crate::log::{DeferredWrite, SegmentFile};
use crate::watermark::{Generation, GroupWatermark};

/// State shared by a log and its tickets.
#[derive(Debug, Default)]
pub(crate) struct SyncState {
    /// The append offset up to which the log is durable.
    synced_offset: AtomicU64,
    failure: OnceLock<(io::ErrorKind, String)>,
    /// Older segments with unsynced data, in log order, each with the append offset at its end.
    dirty: Mutex<VecDeque<(Arc<SegmentFile>, u64)>>,
    /// Records that have not been written to their files yet, in log order.
    deferred: Mutex<VecDeque<Arc<DeferredWrite>>>,
    /// Held while deferred records are written or dirty segments are synced.
    io_lock: Mutex<()>,
    /// The separate record of the last durable entry, if one is attached. Raised after every sync.
    pub watermark: OnceLock<GroupWatermark>,
}

impl SyncState {
    pub fn synced_offset(&self) -> u64 {
        self.synced_offset.load(Ordering::Acquire)
    }

    pub fn advance_to(&self, offset: u64) {
        self.synced_offset.fetch_max(offset, Ordering::AcqRel);
    }

    /// Makes the first ticket that covers `end_offset` sync this file before the newest one.
    pub fn mark_dirty(&self, file: &Arc<SegmentFile>, end_offset: u64) {
        assert!(self.dirty().back().is_none_or(|(_, end)| *end <= end_offset), "offsets ascend");
        self.dirty().push_back((file.clone(), end_offset));
    }

    /// Drops the pending syncs and writes of an obsolete file. Returns false if a deferred write to
    /// it may still be running.
    pub fn forget_file(&self, file: &Arc<SegmentFile>) -> bool {
        self.dirty().retain(|(dirty, _)| !Arc::ptr_eq(dirty, file));
        let mut deferred = self.deferred();
        let previous_len = deferred.len();
        deferred.retain(|deferred| !Arc::ptr_eq(&deferred.file, file));
        deferred.len() == previous_len
    }

    /// Queues a record that the next ticket must write before it syncs.
    pub fn defer_write(&self, deferred: DeferredWrite) {
        assert!(self.synced_offset() < deferred.end_offset, "an unwritten record is not synced");
        self.deferred().push_back(Arc::new(deferred));
    }

    /// The append offset at which the first deferred record starts, to within its header.
    pub fn first_deferred_offset(&self) -> Option<u64> {
        self.deferred().front().map(|first| first.end_offset - first.payload.len() as u64)
    }

    /// All records below this index have been written to their files.
    pub fn written_below(&self) -> LogIndex {
        self.deferred().iter().map(|deferred| deferred.index).min().unwrap_or(LogIndex::MAX)
    }

    /// Returns the file offset up to which the segment with this `sequence` number, of `len` bytes,
    /// is readable from `offset`: the next deferred record or the end.
    pub fn readable_until(&self, sequence: u64, offset: u64, len: u64) -> u64 {
        let deferred = self.deferred();
        let mut positions = deferred.iter().map(|deferred| deferred.position);
        let next = positions
            .find(|position| position.file_number == sequence && position.offset >= offset);
        next.map_or(len, |position| position.offset)
    }

    fn deferred(&self) -> MutexGuard<'_, VecDeque<Arc<DeferredWrite>>> {
        self.deferred.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns the first deferred record that ends at or before `end_offset`.
    fn first_deferred_up_to(&self, end_offset: u64) -> Option<Arc<DeferredWrite>> {
        self.deferred().front().filter(|deferred| deferred.end_offset <= end_offset).cloned()
    }

    /// Writes the deferred records up to `end_offset`. A record is dequeued only after its write,
    /// so an empty queue means that all are written.
    fn write_deferred(&self, end_offset: u64) -> io::Result<()> {
        if self.first_deferred_up_to(end_offset).is_none() {
            return Ok(());
        }
        let _guard = self.io_lock.lock().unwrap_or_else(PoisonError::into_inner);
        while let Some(next) = self.first_deferred_up_to(end_offset) {
            next.write()?;
            self.deferred().pop_front_if(|deferred| Arc::ptr_eq(deferred, &next));
        }
        Ok(())
    }

    fn dirty(&self) -> MutexGuard<'_, VecDeque<(Arc<SegmentFile>, u64)>> {
        self.dirty.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Syncs the dirty segments that end at or before `end_offset`. A segment is unlisted only after
    /// its sync. Later segments stay listed, because their deferred records may not be written yet.
    fn sync_dirty(&self, end_offset: u64) -> io::Result<()> {
        let first = || self.dirty().front().filter(|(_, end)| *end <= end_offset).cloned();
        if first().is_none() {
            return Ok(());
        }
        let _guard = self.io_lock.lock().unwrap_or_else(PoisonError::into_inner);
        while let Some((file, _)) = first() {
            file.sync()?;
            self.dirty().pop_front_if(|(dirty, _)| Arc::ptr_eq(dirty, &file));
        }
        Ok(())
    }

    /// The first write or sync error. After it, the end of the log is undefined.
    pub fn failure(&self) -> Option<(io::ErrorKind, &str)> {
        self.failure.get().map(|(kind, detail)| (*kind, detail.as_str()))
    }

    pub fn fail(&self, kind: io::ErrorKind, detail: &str) {
        self.failure.get_or_init(|| (kind, detail.to_owned()));
    }
}

/// A request to sync the log, which can run on any thread. It covers everything that had been
/// appended when [`Log::sync_ticket`] created it.
///
/// [`Log::sync_ticket`]: crate::Log::sync_ticket
#[derive(Clone, Debug)]
pub struct SyncTicket {
    /// The newest segment, if there is one.
    pub(crate) file: Option<Arc<SegmentFile>>,
    /// The append offset up to which the ticket makes the log durable.
    pub(crate) end_offset: u64,
    pub(crate) state: Arc<SyncState>,
    /// The last record that it covers, as `(index, term)`, and the log's truncation count when the
    /// ticket was made. A later truncation keeps the ticket from raising the watermark.
    pub(crate) last: Option<((LogIndex, Term), Generation)>,
}

impl SyncTicket {
    /// Makes everything that the ticket covers durable. Returns immediately if it already is.
    ///
    /// # Errors
    /// Returns the I/O error of the write or sync. All later tickets and appends of this log then
    /// fail, because the kernel may have dropped the dirty pages and a retry would falsely succeed.
    pub fn run(&self) -> io::Result<()> {
        if let Some((kind, detail)) = self.state.failure() {
            return Err(io::Error::new(kind, detail));
        }
        let Some(file) = self.file.as_ref().filter(|_| !self.is_done()) else { return Ok(()) };
        self.write_deferred()?;
        match self.state.sync_dirty(self.end_offset).and_then(|()| file.sync()) {
            Ok(()) => {
                assert!(self.is_written(), "a record is written before it counts as synced");
                if let Some(watermark) = self.state.watermark.get()
                    && let Some(((index, term), generation)) = self.last
                {
                    watermark.raise_if_current(generation, LogPosition { term, index });
                }
                self.state.advance_to(self.end_offset);
                Ok(())
            }
            Err(error) => {
                self.state
                    .fail(error.kind(), &format!("{}: cannot sync: {error}", file.path.display()));
                Err(error)
            }
        }
    }

    /// Writes the records covered by this ticket that [`Log::append`] has deferred, without syncing
    /// them.
    ///
    /// # Errors
    /// As [`SyncTicket::run`].
    ///
    /// [`Log::append`]: crate::Log::append
    pub fn write_deferred(&self) -> io::Result<()> {
        if let Some((kind, detail)) = self.state.failure() {
            return Err(io::Error::new(kind, detail));
        }
        self.state.write_deferred(self.end_offset).inspect_err(|error| {
            self.state.fail(error.kind(), &format!("cannot write a large record: {error}"));
        })
    }

    /// Whether there is nothing for [`SyncTicket::write_deferred`] to do.
    fn is_written(&self) -> bool {
        self.state.first_deferred_up_to(self.end_offset).is_none()
    }

    /// Whether a sync has covered it already.
    pub fn is_done(&self) -> bool {
        self.state.synced_offset() >= self.end_offset
    }
}

type Callback = Box<dyn FnOnce(io::Result<()>) + Send>;

/// Runs tickets and completes their callbacks according to a durability policy.
#[derive(Clone)]
pub struct Syncer(Mode);

/// A sync or a write for an external executor; see [`Syncer::external`].
pub struct PendingSync(Job);

impl PendingSync {
    /// Whether the job would sync or write. Otherwise it only calls its callback.
    pub fn needs_io(&self) -> bool {
        self.0.needs_sync || !self.0.ticket.is_written()
    }

    /// Runs the jobs and calls their callbacks in submission order.
    pub fn run(batch: Vec<PendingSync>) {
        run_batch(batch.into_iter().map(|pending| pending.0).collect());
    }
}

type Executor = Arc<dyn Fn(PendingSync) + Send + Sync>;

#[derive(Clone)]
enum Mode {
    /// Completes when an external executor has run the sync.
    External(Executor),
    /// Like [`Mode::OnDemand`], with external executors instead of threads.
    ExternalOnDemand { syncs: Executor, writes: Executor },
    /// Completes after the sync.
    Always(Arc<Worker>),
    /// Completes once written, syncs each second.
    EverySecond(Workers),
    /// Completes once written, syncs only when forced.
    OnDemand(Workers),
}

/// Separate threads for syncs and for deferred writes, so that a write never waits behind a sync.
#[derive(Clone)]
struct Workers {
    syncs: Arc<Worker>,
    writes: Arc<Worker>,
}

impl Workers {
    fn start(name: &str, delay: Duration) -> io::Result<Workers> {
        let writes = Worker::start(&format!("{name}-data"), Duration::ZERO)?;
        Ok(Workers { syncs: Worker::start(name, delay)?, writes })
    }
}

impl Syncer {
    /// For `appendfsync always`: a thread called `name` syncs and then runs the callbacks.
    ///
    /// # Errors
    /// If the operating system cannot start a thread.
    pub fn always(name: &str) -> io::Result<Syncer> {
        Ok(Syncer(Mode::Always(Worker::start(name, Duration::ZERO)?)))
    }

    /// For `appendfsync everysec`: callbacks run once the records are written, which is immediate
    /// unless a write was deferred. A thread called `name` syncs at most once per second. A failed
    /// sync is reported by the next append.
    ///
    /// # Errors
    /// If the operating system cannot start a thread.
    pub fn every_second(name: &str) -> io::Result<Syncer> {
        Ok(Syncer(Mode::EverySecond(Workers::start(name, Duration::from_secs(1))?)))
    }

    /// For `appendfsync no`: callbacks run as with [`Syncer::every_second`], and the operating
    /// system decides when to flush. A thread called `name` runs the syncs requested with
    /// [`Syncer::force`].
    ///
    /// # Errors
    /// If the operating system cannot start a thread.
    pub fn on_demand(name: &str) -> io::Result<Syncer> {
        Ok(Syncer(Mode::OnDemand(Workers::start(name, Duration::ZERO)?)))
    }

    /// Syncs and completes within `submit`: for the simulation, where there are
    /// no threads.
    pub fn inline() -> Syncer {
        Syncer::external(|job| PendingSync::run(vec![job]))
    }

    /// Passes every sync to `submit`, whose owner must [run](PendingSync::run) them in order. The
    /// simulation uses this to model sync latency.
    pub fn external(submit: impl Fn(PendingSync) + Send + Sync + 'static) -> Syncer {
        Syncer(Mode::External(Arc::new(submit)))
    }

    /// Like [`Syncer::on_demand`], but passes forced syncs to `syncs` and all other tickets to
    /// `writes`. Each must [run](PendingSync::run) its jobs in order.
    pub fn external_on_demand(
        syncs: impl Fn(PendingSync) + Send + Sync + 'static,
        writes: impl Fn(PendingSync) + Send + Sync + 'static,
    ) -> Syncer {
        Syncer(Mode::ExternalOnDemand { syncs: Arc::new(syncs), writes: Arc::new(writes) })
    }

    /// Like [`Syncer::on_demand`], but writes and syncs on the calling thread.
    pub fn inline_on_demand() -> Syncer {
        let run = |job| PendingSync::run(vec![job]);
        Syncer::external_on_demand(run, run)
    }

    /// Whether this syncer never syncs unless forced. The value for [`Log::set_fsync_disabled`].
    ///
    /// [`Log::set_fsync_disabled`]: crate::Log::set_fsync_disabled
    pub fn is_fsync_disabled(&self) -> bool {
        matches!(self.0, Mode::ExternalOnDemand { .. } | Mode::OnDemand(_))
    }

    /// Submits a ticket. `callback` is called exactly once with the result, possibly on another
    /// thread. The callbacks of one syncer run in submission order.
    pub fn submit(
        &self,
        ticket: SyncTicket,
        callback: impl FnOnce(io::Result<()>) + Send + 'static,
    ) {
        match &self.0 {
            Mode::External(_) | Mode::Always(_) => self.force(ticket, callback),
            Mode::ExternalOnDemand { writes, .. } => {
                writes(PendingSync(Job::write(ticket, Box::new(callback))));
            }
            Mode::EverySecond(workers) => {
                workers.syncs.submit(Job::sync(ticket.clone(), None));
                workers.writes.submit_write(ticket, callback);
            }
            Mode::OnDemand(workers) => workers.writes.submit_write(ticket, callback),
        }
    }

    /// Submits a ticket that is synced regardless of the mode, though possibly after a delay.
    /// `callback` is called exactly once with the result.
    pub fn force(
        &self,
        ticket: SyncTicket,
        callback: impl FnOnce(io::Result<()>) + Send + 'static,
    ) {
        let job = Job::sync(ticket, Some(Box::new(callback)));
        match &self.0 {
            Mode::External(syncs) | Mode::ExternalOnDemand { syncs, .. } => syncs(PendingSync(job)),
            Mode::Always(worker) => worker.submit(job),
            Mode::EverySecond(workers) | Mode::OnDemand(workers) => workers.syncs.submit(job),
        }
    }
}

/// A thread with a queue. Dropping the last handle finishes the queue first.
struct Worker {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    wake: Condvar,
    /// Number of jobs whose callbacks have not returned yet.
    in_flight: AtomicUsize,
}

#[derive(Default)]
struct Queue {
    waiting: Vec<Job>,
    closing: bool,
}

/// A ticket and what to do with it.
struct Job {
    ticket: SyncTicket,
    needs_sync: bool,
    callback: Option<Callback>,
}

impl Job {
    fn sync(ticket: SyncTicket, callback: Option<Callback>) -> Job {
        Job { ticket, needs_sync: true, callback }
    }

    fn write(ticket: SyncTicket, callback: Callback) -> Job {
        Job { ticket, needs_sync: false, callback: Some(callback) }
    }

    fn run(&self) -> io::Result<()> {
        if self.needs_sync { self.ticket.run() } else { self.ticket.write_deferred() }
    }
}

impl Worker {
    #[expect(clippy::disallowed_methods, reason = "fdatasync must not block the node thread")]
    fn start(name: &str, delay: Duration) -> io::Result<Arc<Worker>> {
        let shared = Arc::new(Shared::default());
        let worker_shared = shared.clone();
        let thread = thread::Builder::new().name(name.to_owned()).spawn(move || {
            while let Some(batch) = worker_shared.next_batch(delay) {
                let count = batch.len();
                run_batch(batch);
                worker_shared.in_flight.fetch_sub(count, Ordering::Release);
            }
        })?;
        Ok(Arc::new(Worker { shared, thread: Some(thread) }))
    }

    /// Queues a job. Consecutive jobs of one log without callbacks are merged into the newest.
    fn submit(&self, job: Job) {
        let mut queue = self.shared.lock();
        match queue.waiting.last_mut() {
            Some(Job { ticket, callback: None, .. })
                if job.callback.is_none() && Arc::ptr_eq(&ticket.state, &job.ticket.state) =>
            {
                debug_assert!(ticket.end_offset <= job.ticket.end_offset, "tickets come in order");
                *ticket = job.ticket;
            }
            _ => {
                self.shared.in_flight.fetch_add(1, Ordering::Relaxed);
                queue.waiting.push(job);
                if queue.waiting.len() == 1 {
                    // The thread would wake only to block on the lock.
                    drop(queue);
                    self.shared.wake.notify_one();
                }
            }
        }
    }

    /// Calls `callback` once the ticket's records are written: immediately, unless a write is
    /// deferred or earlier jobs are in flight.
    fn submit_write(
        &self,
        ticket: SyncTicket,
        callback: impl FnOnce(io::Result<()>) + Send + 'static,
    ) {
        if self.shared.in_flight.load(Ordering::Acquire) == 0 && ticket.is_written() {
            return callback(Ok(()));
        }
        self.submit(Job::write(ticket, Box::new(callback)));
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.shared.lock().closing = true;
        self.shared.wake.notify_one();
        let thread = self.thread.take().expect("the thread handle is taken only in drop");
        // A callback may hold the last handle; a thread cannot wait for itself.
        if thread.thread().id() != thread::current().id() {
            thread.join().expect("the sync thread must not panic");
        }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for jobs, then for `delay`, and takes them all. `None` once closing and empty.
    fn next_batch(&self, delay: Duration) -> Option<Vec<Job>> {
        let is_idle = |queue: &mut Queue| queue.waiting.is_empty() && !queue.closing;
        let queue = self.wake.wait_while(self.lock(), is_idle);
        let mut queue = queue.unwrap_or_else(PoisonError::into_inner);
        if !delay.is_zero() {
            let is_open = |queue: &mut Queue| !queue.closing;
            let result = self.wake.wait_timeout_while(queue, delay, is_open);
            queue = result.unwrap_or_else(PoisonError::into_inner).0;
        }
        let batch = std::mem::take(&mut queue.waiting);
        (!batch.is_empty() || !queue.closing).then_some(batch)
    }
}

/// Runs the newest ticket first: it covers the older ones of its log.
fn run_batch(batch: Vec<Job>) {
    let mut outcomes: Vec<io::Result<()>> = batch.iter().rev().map(Job::run).collect();
    for job in batch {
        let outcome = outcomes.pop().expect("every job has a result");
        if let Some(callback) = job.callback {
            callback(outcome);
        }
    }
}
