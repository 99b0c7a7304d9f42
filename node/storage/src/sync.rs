//! Waiting for the disk somewhere else than on the node's thread.
//!
//! A [`SyncTicket`] is a claim check: run it, and everything that had been
//! appended when it was made is durable. A [`Syncer`] runs tickets the way
//! `appendfsync` asks for. One `fdatasync` serves all tickets that wait when it
//! starts, so that group commit needs no timer: while one sync runs, the next
//! batch gathers.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, OnceLock, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use crate::log::{Late, SegmentFile};
use crate::watermark::{Generation, GroupWatermark, Position};

/// What a log and its tickets know together.
#[derive(Debug, Default)]
pub(crate) struct SyncState {
    synced: AtomicU64,
    failure: OnceLock<String>,
    /// Files before the newest that hold something unsynced, in the order of their records.
    owed: Mutex<Vec<Arc<SegmentFile>>>,
    /// Records that are not in their files yet, in their order.
    late: Mutex<VecDeque<Arc<Late>>>,
    /// Held by whoever writes or syncs them.
    paying: Mutex<()>,
    /// Raised after every sync, if the log has one.
    pub watermark: OnceLock<GroupWatermark>,
}

impl SyncState {
    pub fn position(&self) -> u64 {
        self.synced.load(Ordering::Acquire)
    }

    pub fn reached(&self, position: u64) {
        self.synced.fetch_max(position, Ordering::AcqRel);
    }

    /// The next tickets have to sync this file first.
    pub fn owe(&self, file: &Arc<SegmentFile>) {
        self.owed().push(file.clone());
    }

    /// What this file holds does not matter any more. False if somebody may still be writing to it.
    pub fn forgive(&self, file: &Arc<SegmentFile>) -> bool {
        self.owed().retain(|owed| !Arc::ptr_eq(owed, file));
        let mut late = self.late();
        let before = late.len();
        late.retain(|late| !Arc::ptr_eq(&late.file, file));
        late.len() == before
    }

    /// The next tickets have to write this record first.
    pub fn write_later(&self, late: Late) {
        self.late().push_back(Arc::new(late));
    }

    /// Below this index, every record is in its file.
    pub fn written_below(&self) -> u64 {
        self.late().iter().map(|late| late.index).min().unwrap_or(u64::MAX)
    }

    /// How far a file of `len` bytes with that number can be read from `offset` on.
    pub fn written_from(&self, file: u64, offset: u64, len: u64) -> u64 {
        let late = self.late();
        let mut places = late.iter().map(|late| late.place);
        let next = places.find(|place| place.file == file && place.offset >= offset);
        next.map_or(len, |place| place.offset)
    }

    fn late(&self) -> MutexGuard<'_, VecDeque<Arc<Late>>> {
        self.late.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The first record up to `position` that is not in its file yet.
    fn late_before(&self, position: u64) -> Option<Arc<Late>> {
        self.late().front().filter(|late| late.end <= position).cloned()
    }

    /// Writes the late records up to `position`. Whoever finds none knows that this has been done.
    fn write(&self, position: u64) -> io::Result<()> {
        if self.late_before(position).is_none() {
            return Ok(());
        }
        let _paying = self.paying.lock().unwrap_or_else(PoisonError::into_inner);
        while let Some(next) = self.late_before(position) {
            next.write()?;
            self.late().pop_front_if(|late| Arc::ptr_eq(late, &next));
        }
        Ok(())
    }

    fn owed(&self) -> MutexGuard<'_, Vec<Arc<SegmentFile>>> {
        self.owed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Syncs the files that are owed. Whoever finds none knows that this has been done.
    fn pay(&self) -> io::Result<()> {
        if self.owed().is_empty() {
            return Ok(());
        }
        let _paying = self.paying.lock().unwrap_or_else(PoisonError::into_inner);
        let files = self.owed().clone();
        for file in files {
            file.sync()?;
            self.forgive(&file);
        }
        Ok(())
    }

    /// The first failure; after it nothing is known about the file's end.
    pub fn failure(&self) -> Option<&str> {
        self.failure.get().map(String::as_str)
    }

    pub fn fail(&self, detail: &str) {
        self.failure.get_or_init(|| detail.to_owned());
    }
}

/// Covers everything that had been appended when [`Log::sync_ticket`] made it.
///
/// [`Log::sync_ticket`]: crate::Log::sync_ticket
#[derive(Clone, Debug)]
pub struct SyncTicket {
    file: Option<Arc<SegmentFile>>,
    position: u64,
    state: Arc<SyncState>,
    /// The last record that it covers, as `(index, term)`.
    last: Option<((u64, u64), Generation)>,
}

impl SyncTicket {
    pub(crate) fn new(
        file: Option<Arc<SegmentFile>>,
        position: u64,
        state: Arc<SyncState>,
    ) -> SyncTicket {
        SyncTicket { file, position, state, last: None }
    }

    /// Makes this ticket raise the watermark to `last` when it has run.
    pub(crate) fn ending_at(self, last: Option<(u64, u64)>, generation: Generation) -> SyncTicket {
        SyncTicket { last: last.map(|last| (last, generation)), ..self }
    }

    /// Makes durable what the ticket covers; at once if that has been done.
    ///
    /// # Errors
    /// What the disk said. From then on every ticket and every append of this
    /// log fails: the kernel may have dropped the pages, and a second attempt
    /// would claim a success that is none.
    pub fn run(&self) -> io::Result<()> {
        if let Some(detail) = self.state.failure() {
            return Err(io::Error::other(detail.to_owned()));
        }
        let Some(file) = self.file.as_ref().filter(|_| !self.is_done()) else { return Ok(()) };
        self.write()?;
        match self.state.pay().and_then(|()| file.sync()) {
            Ok(()) => {
                if let Some(watermark) = self.state.watermark.get()
                    && let Some(((index, term), generation)) = self.last
                {
                    watermark.raise_in(generation, Position { term, index });
                }
                self.state.reached(self.position);
                Ok(())
            }
            Err(error) => {
                self.state.fail(&format!("{}: cannot sync: {error}", file.path.display()));
                Err(error)
            }
        }
    }

    /// Hands what the ticket covers to the operating system, as far as [`Log::append`] has left that
    /// for later.
    ///
    /// # Errors
    /// As [`SyncTicket::run`].
    ///
    /// [`Log::append`]: crate::Log::append
    pub fn write(&self) -> io::Result<()> {
        if let Some(detail) = self.state.failure() {
            return Err(io::Error::other(detail.to_owned()));
        }
        self.state.write(self.position).inspect_err(|error| {
            self.state.fail(&format!("cannot write a large record: {error}"));
        })
    }

    /// Whether there is nothing for [`SyncTicket::write`] to do.
    fn is_written(&self) -> bool {
        self.state.late_before(self.position).is_none()
    }

    /// Whether a sync has covered it already.
    pub fn is_done(&self) -> bool {
        self.state.position() >= self.position
    }

    fn same_log(&self, other: &SyncTicket) -> bool {
        Arc::ptr_eq(&self.state, &other.state)
    }
}

type Done = Box<dyn FnOnce(io::Result<()>) + Send>;

/// When tickets are run, and when their submitters hear of it.
#[derive(Clone)]
pub struct Syncer(Mode);

impl std::fmt::Debug for Syncer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Syncer").field("is_relaxed", &self.is_relaxed()).finish_non_exhaustive()
    }
}

/// A ticket that somebody else is to run: see [`Syncer::by`].
pub struct Unsynced(Job);

impl Unsynced {
    /// Syncs what these are for, in the order in which they came, and tells those who wait.
    pub fn run(batch: Vec<Unsynced>) {
        run_batch(batch.into_iter().map(|unsynced| unsynced.0).collect());
    }
}

#[derive(Clone)]
enum Mode {
    Inline,
    Skip,
    /// Whoever this is completes after the sync.
    By(Arc<dyn Fn(Unsynced) + Send + Sync>),
    /// Completes after the sync.
    Thread(Arc<Worker>),
    /// Completes once written, syncs each second.
    EverySecond(Workers),
    /// Completes once written, syncs what it is told to.
    Background(Workers),
}

/// Those who do not wait for the disk still wait for large records to be written, and not behind a
/// sync.
#[derive(Clone, Debug)]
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
    /// `appendfsync always`: a thread of that name syncs, completions follow,
    /// on that thread.
    ///
    /// # Errors
    /// If the operating system cannot start a thread.
    pub fn thread(name: &str) -> io::Result<Syncer> {
        Ok(Syncer(Mode::Thread(Worker::start(name, Duration::ZERO)?)))
    }

    /// `appendfsync everysec`: completions fire as soon as everything is written, which it is at
    /// once but for large records; a thread of that name syncs at most once a second. A failed sync
    /// shows at the next append.
    ///
    /// # Errors
    /// If the operating system cannot start a thread.
    pub fn every_second(name: &str) -> io::Result<Syncer> {
        Ok(Syncer(Mode::EverySecond(Workers::start(name, Duration::from_secs(1))?)))
    }

    /// `appendfsync no`: completions fire as with [`Syncer::every_second`], and when something
    /// reaches the disk is the operating system's affair. A thread of that name syncs what
    /// [`Syncer::force`] gets.
    ///
    /// # Errors
    /// If the operating system cannot start a thread.
    pub fn background(name: &str) -> io::Result<Syncer> {
        Ok(Syncer(Mode::Background(Workers::start(name, Duration::ZERO)?)))
    }

    /// Syncs and completes within `submit`: for the simulation, where there are
    /// no threads.
    pub fn inline() -> Syncer {
        Syncer(Mode::Inline)
    }

    /// Leaves it to somebody else, who has to [run](Unsynced::run) everything in the order in which it
    /// came: for the simulation, where a sync takes time all the same.
    pub fn by(submit: impl Fn(Unsynced) + Send + Sync + 'static) -> Syncer {
        Syncer(Mode::By(Arc::new(submit)))
    }

    /// Completes at once and never syncs.
    pub fn skip() -> Syncer {
        Syncer(Mode::Skip)
    }

    /// Whether nobody waits for the disk: what [`Log::set_relaxed`] is told.
    ///
    /// [`Log::set_relaxed`]: crate::Log::set_relaxed
    pub fn is_relaxed(&self) -> bool {
        matches!(self.0, Mode::Skip | Mode::Background(_))
    }

    /// Hands over a ticket; `done` is called exactly once, on whatever thread
    /// the syncer uses, with the outcome. Completions of one syncer are called
    /// in the order of submission.
    pub fn submit(&self, ticket: SyncTicket, done: impl FnOnce(io::Result<()>) + Send + 'static) {
        match &self.0 {
            Mode::Inline => done(ticket.run()),
            Mode::Skip => done(ticket.write()),
            Mode::By(submit) => submit(Unsynced(Job::sync(ticket, Some(Box::new(done))))),
            Mode::Thread(worker) => worker.submit(Job::sync(ticket, Some(Box::new(done)))),
            Mode::EverySecond(workers) => {
                workers.syncs.submit(Job::sync(ticket.clone(), None));
                workers.writes.write(ticket, done);
            }
            Mode::Background(workers) => workers.writes.write(ticket, done),
        }
    }

    /// Hands over a ticket that is to be synced whatever the mode, if perhaps not at once; `done`
    /// is called with the outcome, exactly once.
    pub fn force(&self, ticket: SyncTicket, done: impl FnOnce(io::Result<()>) + Send + 'static) {
        match &self.0 {
            Mode::Inline | Mode::Skip => done(ticket.run()),
            Mode::By(submit) => submit(Unsynced(Job::sync(ticket, Some(Box::new(done))))),
            Mode::Thread(worker) => worker.submit(Job::sync(ticket, Some(Box::new(done)))),
            Mode::EverySecond(workers) | Mode::Background(workers) => {
                workers.syncs.submit(Job::sync(ticket, Some(Box::new(done))));
            }
        }
    }
}

/// A thread with a queue. Dropping the last handle finishes the queue first.
#[derive(Debug)]
struct Worker {
    shared: Arc<Shared>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Shared {
    queue: Mutex<Queue>,
    wake: Condvar,
    /// Jobs that are not over, their completions included.
    open: AtomicUsize,
}

#[derive(Default)]
struct Queue {
    waiting: Vec<Job>,
    closing: bool,
}

/// A ticket and what to do with it.
struct Job {
    ticket: SyncTicket,
    syncs: bool,
    done: Option<Done>,
}

impl Job {
    fn sync(ticket: SyncTicket, done: Option<Done>) -> Job {
        Job { ticket, syncs: true, done }
    }

    fn run(&self) -> io::Result<()> {
        if self.syncs { self.ticket.run() } else { self.ticket.write() }
    }
}

impl std::fmt::Debug for Shared {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Shared").field("waiting", &self.lock().waiting.len()).finish()
    }
}

impl Worker {
    #[expect(clippy::disallowed_methods, reason = "fdatasync blocks, and the node must not")]
    fn start(name: &str, delay: Duration) -> io::Result<Arc<Worker>> {
        let shared = Arc::new(Shared::default());
        let theirs = shared.clone();
        let thread = thread::Builder::new().name(name.to_owned()).spawn(move || {
            while let Some(batch) = theirs.take(delay) {
                let count = batch.len();
                run_batch(batch);
                theirs.open.fetch_sub(count, Ordering::Release);
            }
        })?;
        Ok(Arc::new(Worker { shared, thread: Some(thread) }))
    }

    fn submit(&self, job: Job) {
        let mut queue = self.shared.lock();
        match queue.waiting.last_mut() {
            Some(Job { ticket, done: None, .. })
                if job.done.is_none() && ticket.same_log(&job.ticket) =>
            {
                *ticket = job.ticket;
            }
            _ => {
                self.shared.open.fetch_add(1, Ordering::Relaxed);
                queue.waiting.push(job);
                if queue.waiting.len() == 1 {
                    self.shared.wake.notify_one();
                }
            }
        }
    }

    /// Completes when everything is written: at once, unless there is something to write or others
    /// wait for that.
    fn write(&self, ticket: SyncTicket, done: impl FnOnce(io::Result<()>) + Send + 'static) {
        if self.shared.open.load(Ordering::Acquire) == 0 && ticket.is_written() {
            return done(Ok(()));
        }
        self.submit(Job { ticket, syncs: false, done: Some(Box::new(done)) });
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.shared.lock().closing = true;
        self.shared.wake.notify_one();
        let thread = self.thread.take().expect("taken here only");
        // A completion may hold the last handle; a thread cannot wait for itself.
        if thread.thread().id() != thread::current().id() {
            thread.join().expect("a panic of the log thread is a defect and must not pass");
        }
    }
}

impl Shared {
    fn lock(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits for tickets, then for `delay`; `None` once closing and empty.
    fn take(&self, delay: Duration) -> Option<Vec<Job>> {
        let idle = |queue: &mut Queue| queue.waiting.is_empty() && !queue.closing;
        let queue = self.wake.wait_while(self.lock(), idle);
        let mut queue = queue.unwrap_or_else(PoisonError::into_inner);
        if !delay.is_zero() {
            let open = |queue: &mut Queue| !queue.closing;
            let waited = self.wake.wait_timeout_while(queue, delay, open);
            queue = waited.unwrap_or_else(PoisonError::into_inner).0;
        }
        let batch = std::mem::take(&mut queue.waiting);
        (!batch.is_empty() || !queue.closing).then_some(batch)
    }
}

/// Runs the newest ticket first: it covers the older ones of its log.
fn run_batch(batch: Vec<Job>) {
    let mut outcomes: Vec<io::Result<()>> = batch.iter().rev().map(Job::run).collect();
    for job in batch {
        let outcome = outcomes.pop().expect("one outcome per ticket");
        if let Some(done) = job.done {
            done(outcome);
        }
    }
}
