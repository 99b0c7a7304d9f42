//! One index of a replica: its current value, the changes that it lacks, and its jobs.
//!
//! Only one update runs at a time. It takes the whole backlog, which always ends at a committed
//! state, so no search sees part of a log entry.

use std::rc::Rc;
use std::sync::Arc;

use quoris_engine::KeyHasher;
use quoris_env::spawn_local;
use quoris_search::{Change, Checkpoint, Definition, Index, Update, UpdateError, UpdateLimits};
use tokio::sync::watch;
use tokio::task::AbortHandle;

use super::resources::Resources;
use super::workers::Lane;
use super::{Pressure, View};

/// A backlog is long once its values have this size, even if they are few.
const BACKLOG_VALUE_BYTES: usize = 8 << 20;
/// The multiple of a long backlog at which all writes wait.
const OVERLONG_FACTOR: usize = 16;
/// The estimated memory of a change.
const CHANGE_BYTES: usize = 160;
/// A cache is written again once this fraction of the documents has changed and the index is idle. A
/// busy one waits until all have, and for this many [checks](LocalIndex::check).
const CACHE_CHANGE_DIVISOR: u64 = 8;
const BUSY_CACHE_CHECKS: u32 = 60;

pub(super) struct LocalIndex {
    db: u16,
    pub id: u64,
    pub phase: Phase,
    /// Whether it has been complete, possibly before a restart or on another replica.
    pub has_fit: bool,
    /// The key that did not fit. The index is built again when that changes.
    pub oversized_key: Option<Box<[u8]>>,
    /// Each search that waits for an update has a clone.
    searches: Rc<()>,
    contents: Contents,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    /// Its cache file is being read.
    Loading,
    /// It joins the next scan.
    Waiting,
    Scanning,
    /// The keys that the scan has found are being indexed.
    Finishing,
    Ready,
    /// It is empty until there is more room than `needed_bytes`.
    OutOfMemory {
        needed_bytes: u64,
    },
    /// It stays empty.
    Disabled,
}

/// The state that is discarded with an index. Dropping it cancels the jobs.
struct Contents {
    index: Arc<Index>,
    index_bytes: usize,
    dead_bytes: usize,
    backlog: Backlog,
    running: Option<Running>,
    upkeep: Vec<Job>,
    /// The working memory of the tasks among `upkeep`.
    task_bytes: usize,
    /// The [progress](Index::progress) of the cache file, and that at the last check.
    saved_progress: u64,
    checked_progress: u64,
    checks_since_save: u32,
    is_saving: bool,
}

/// The next update.
#[derive(Default)]
struct Backlog {
    update: Update,
    /// The changes that writes have caused, and those of a scan.
    written: Load,
    scanned: Load,
    removals: usize,
    /// Of the values that it does not share with their keys.
    copied_bytes: usize,
}

#[derive(Clone, Copy, Default)]
struct Load {
    keys: usize,
    value_bytes: usize,
}

struct Running {
    backlog: Arc<Backlog>,
    /// Gets the updated index, or is closed.
    result: watch::Receiver<Option<Arc<Index>>>,
    _job: Job,
}

struct Job(AbortHandle);

impl Drop for Job {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The share of an index in the totals of its replica.
#[derive(Clone, Copy, Default)]
pub(super) struct Totals {
    /// As eviction counts it: without the keys that the next updates remove.
    pub memory_bytes: usize,
    /// Dead bytes, and the working memory of tasks.
    pub transient_bytes: usize,
    pub backlog_keys: usize,
    pub building: usize,
    pub failed: usize,
    /// By [`Pressure`].
    pub long: usize,
    pub overlong: usize,
}

impl Totals {
    /// Applies `operation` to each pair of numbers.
    pub fn combine(self, other: Totals, operation: fn(usize, usize) -> usize) -> Totals {
        Totals {
            memory_bytes: operation(self.memory_bytes, other.memory_bytes),
            transient_bytes: operation(self.transient_bytes, other.transient_bytes),
            backlog_keys: operation(self.backlog_keys, other.backlog_keys),
            building: operation(self.building, other.building),
            failed: operation(self.failed, other.failed),
            long: operation(self.long, other.long),
            overlong: operation(self.overlong, other.overlong),
        }
    }
}

impl Contents {
    fn new(index: Index) -> Self {
        Contents {
            index_bytes: index.memory_bytes(),
            dead_bytes: index.dead_bytes(),
            index: Arc::new(index),
            backlog: Backlog::default(),
            running: None,
            upkeep: Vec::new(),
            task_bytes: 0,
            saved_progress: 0,
            checked_progress: 0,
            checks_since_save: 0,
            is_saving: false,
        }
    }

    /// The update that runs, and the next.
    fn backlogs(&self) -> impl Iterator<Item = &Backlog> {
        self.running.iter().map(|running| &*running.backlog).chain([&self.backlog])
    }
}

impl Load {
    fn is_long(self, resources: &Resources) -> bool {
        self.keys >= resources.limits.backlog_keys || self.value_bytes >= BACKLOG_VALUE_BYTES
    }

    /// A few huge values do not stop the writers of other keys.
    fn is_overlong(self, resources: &Resources) -> bool {
        self.keys >= OVERLONG_FACTOR * resources.limits.backlog_keys
            || self.keys >= OVERLONG_FACTOR
                && self.value_bytes >= OVERLONG_FACTOR * BACKLOG_VALUE_BYTES
    }
}

impl LocalIndex {
    /// `has_fit` is set if the index is older than the loaded data.
    pub fn new(
        (db, id): (u16, u64),
        definition: Arc<Definition>,
        hasher: &KeyHasher,
        has_fit: bool,
        resources: &Resources,
    ) -> Self {
        let mut local = LocalIndex {
            db,
            id,
            phase: Phase::Waiting,
            has_fit,
            oversized_key: None,
            searches: Rc::default(),
            contents: Contents::new(Index::new(definition, hasher.clone())),
        };
        if resources.crashes.contains(id) {
            local.phase = Phase::Disabled;
        } else if resources.caches.file_bytes(id).is_some() {
            local.load(resources);
        }
        local
    }

    pub fn index(&self) -> &Arc<Index> {
        &self.contents.index
    }

    pub fn index_bytes(&self) -> usize {
        self.contents.index_bytes
    }

    pub fn totals(&self, resources: &Resources) -> Totals {
        let Contents { index, index_bytes, dead_bytes, task_bytes, .. } = &self.contents;
        let (mut backlog_keys, mut backlog_bytes, mut removals) = (0, 0, 0);
        for backlog in self.contents.backlogs() {
            backlog_keys += backlog.update.changes.len();
            backlog_bytes += CHANGE_BYTES * backlog.update.changes.len() + backlog.copied_bytes;
            removals += backlog.removals;
        }
        // The next eviction would otherwise count the keys of the last one again.
        let removed_bytes = match removals {
            0 => 0,
            _ => (index_bytes / index.document_count().max(1) * removals).min(*index_bytes),
        };
        let pressure = self.pressure(resources);
        Totals {
            memory_bytes: index_bytes - removed_bytes,
            transient_bytes: removed_bytes + dead_bytes + task_bytes + backlog_bytes,
            backlog_keys,
            building: matches!(
                self.phase,
                Phase::Loading | Phase::Waiting | Phase::Scanning | Phase::Finishing
            )
            .into(),
            failed: matches!(self.phase, Phase::OutOfMemory { .. } | Phase::Disabled).into(),
            long: (pressure >= Pressure::Long).into(),
            overlong: (pressure == Pressure::Overlong).into(),
        }
    }

    /// Writes wait only for an update that runs, because that ends whatever else happens.
    pub fn pressure(&self, resources: &Resources) -> Pressure {
        match self.contents.backlog.written {
            _ if self.contents.running.is_none() => Pressure::None,
            load if load.is_overlong(resources) => Pressure::Overlong,
            load if load.is_long(resources) => Pressure::Long,
            _ => Pressure::None,
        }
    }

    /// Frees its memory in the background.
    pub fn release(self, resources: &Resources) {
        resources.lazy_free.release((self.contents.index, self.contents.backlog));
    }

    /// Discards everything.
    pub fn clear(&mut self, phase: Phase, resources: &Resources) {
        let empty = self.index().emptied();
        let Contents { index, backlog, .. } =
            std::mem::replace(&mut self.contents, Contents::new(empty));
        resources.lazy_free.release((index, backlog, resources.caches.retain(|id| id != self.id)));
        self.phase = phase;
    }

    /// Discards it because it needs at least `bytes`, which are not available.
    pub fn fail(&mut self, bytes: usize, resources: &Resources) {
        let name = quoris_resp::excerpt(self.index().definition().name());
        tracing::error!(index = %name, bytes, "discarded a search index that does not fit into memory");
        // The margin keeps the memory that this frees from starting the same build again.
        self.clear(
            Phase::OutOfMemory { needed_bytes: bytes.saturating_add(bytes / 4) as u64 },
            resources,
        );
    }

    /// Whether its build should start.
    pub fn is_due(&self, resources: &Resources) -> bool {
        let Phase::OutOfMemory { needed_bytes } = self.phase else {
            return self.phase == Phase::Waiting;
        };
        resources.room_bytes(self.has_fit) > needed_bytes
            && (self.oversized_key.is_none() || {
                let UpdateLimits { document, working, .. } = resources.update_limits();
                document.min(working) as u64 > needed_bytes
            })
    }

    /// Adds the committed state of a key to the backlog.
    pub fn note(&mut self, key: &[u8], change: &Change, is_scanned: bool) {
        let Backlog { update, written, scanned, removals, copied_bytes } =
            &mut self.contents.backlog;
        let copied = |change: &Change| change.document.as_ref().map_or(0, |it| it.copied_bytes());
        *copied_bytes += copied(change);
        *removals += usize::from(change.document.is_none());
        if let Some(previous) = update.changes.insert(key.into(), change.clone()) {
            *removals -= usize::from(previous.document.is_none());
            *copied_bytes -= copied(&previous);
        } else {
            let load = if is_scanned { scanned } else { written };
            load.keys += 1;
            load.value_bytes +=
                change.document.as_ref().map_or(0, |document| document.memory_bytes());
        }
    }

    /// Whether a scan should wait for the next update.
    pub fn has_enough_scanned(&self, resources: &Resources) -> bool {
        self.contents.backlog.scanned.is_long(resources)
    }

    pub fn end_scan(&mut self) {
        self.contents.backlog.update.completes_scan = true;
        self.phase = Phase::Finishing;
    }

    /// Whether it has all keys that its scan has found.
    pub fn has_finished_scan(&self) -> bool {
        self.phase == Phase::Finishing
            && !self.contents.backlogs().any(|it| it.update.completes_scan)
    }

    /// Whether a change of the key is in the backlog, or any has been indexed after so many `writes`.
    pub fn may_have_written(&self, key: &[u8], writes: u64) -> bool {
        self.index().writes() != writes
            || self.contents.backlogs().any(|backlog| backlog.update.changes.contains_key(key))
    }

    /// Whether `test` holds for a key that has expired at `now_ms`, or has a field that has.
    pub fn any_expired(&self, now_ms: u64, test: &mut dyn FnMut(&[u8]) -> bool) -> bool {
        let has_expired = |change: &Change| {
            change
                .document
                .as_ref()
                .and_then(|it| it.earliest_expiry_ms())
                .is_some_and(|at_ms| at_ms <= now_ms)
        };
        let mut changes = self.contents.backlogs().flat_map(|backlog| &backlog.update.changes);
        changes.any(|(key, change)| has_expired(change) && test(key))
            || self.index().any_expired(now_ms, test)
    }

    /// Returns the index with the whole backlog, or how to get it. `None` if it does not follow the writes.
    pub fn view(&mut self, now_ms: u64, resources: &Resources) -> Option<View> {
        let is_current = |contents: &Contents| {
            contents.backlogs().all(|backlog| backlog.update.changes.is_empty())
                && contents.index.next_expiry_ms().is_none_or(|at_ms| at_ms > now_ms)
        };
        if self.follows_writes() && !is_current(&self.contents) && self.contents.running.is_none() {
            self.update(now_ms, resources);
        }
        let Contents { index, backlog, running, .. } = &self.contents;
        Some(match running.as_ref().filter(|_| !is_current(&self.contents)) {
            _ if !self.follows_writes() => return None,
            None => View::Current(Arc::clone(index)),
            Some(running) => View::Updating {
                result: running.result.clone(),
                has_all_changes: backlog.update.changes.is_empty(),
                place: Rc::clone(&self.searches),
            },
        })
    }

    fn follows_writes(&self) -> bool {
        matches!(self.phase, Phase::Scanning | Phase::Finishing | Phase::Ready)
    }

    /// Whether it needs another update.
    pub fn has_backlog(&self) -> bool {
        let Update { changes, outcomes, completes_scan, .. } = &self.contents.backlog.update;
        !changes.is_empty() || !outcomes.is_empty() || *completes_scan
    }

    /// Whether an update may start for no search. One that has waited for an update starts the next
    /// itself, because it could otherwise find a newer backlog every time.
    pub fn can_advance(&self) -> bool {
        self.contents.running.is_none() && Rc::strong_count(&self.searches) == 1
    }

    /// Starts an update, and ends it if it is small. Returns the estimated nanoseconds that this took.
    pub fn update(&mut self, now_ms: u64, resources: &Resources) -> usize {
        let mut backlog = std::mem::take(&mut self.contents.backlog);
        backlog.update.now_ms = now_ms;
        let (backlog, id) = (Arc::new(backlog), self.id);
        let (index, inputs, crashes) =
            (Arc::clone(self.index()), Arc::clone(&backlog), Arc::clone(&resources.crashes));
        let run = move |limits, checkpoint: Checkpoint<'_>| {
            crashes.watch(id, || index.updated(&inputs.update, limits, checkpoint))
        };
        let (result, estimate_ns) =
            resources.workers.try_inline(|checkpoint| run(resources.update_limits(), checkpoint));
        if let Some(result) = result {
            self.install(result, resources);
            return estimate_ns;
        }
        let (sender, result) = watch::channel(None);
        let value_bytes = backlog.written.value_bytes + backlog.scanned.value_bytes;
        let work = async move |resources: &Resources| {
            let turn = resources.workers.turn(Lane::Update).await;
            resources.accountant.note_allocation(value_bytes.saturating_mul(8));
            let limits = resources.update_limits();
            turn.run(None, move |checkpoint| run(limits, checkpoint)).await
        };
        let job = self.spawn(resources, work, move |local, result, resources| {
            let backlog = local.contents.running.take().map(|running| running.backlog);
            resources.lazy_free.release((backlog, local.install(result, resources)));
            sender.send_replace(local.follows_writes().then(|| Arc::clone(local.index())));
        });
        self.contents.running = Some(Running { backlog, result, _job: job });
        estimate_ns
    }

    /// Returns the previous index, which may hold the last references to much memory.
    fn install(
        &mut self,
        result: Result<Index, UpdateError>,
        resources: &Resources,
    ) -> Option<Arc<Index>> {
        match result {
            Ok(index) => {
                (self.contents.index_bytes, self.contents.dead_bytes) =
                    (index.memory_bytes(), index.dead_bytes());
                let previous = std::mem::replace(&mut self.contents.index, Arc::new(index));
                self.begin_tasks(/* is_idle */ false, resources);
                Some(previous)
            }
            Err(UpdateError::OutOfMemory { bytes, key }) => {
                self.fail(bytes, resources);
                self.oversized_key = key;
                None
            }
            Err(UpdateError::Interrupted) => unreachable!("an interrupted update has no recipient"),
        }
    }

    /// No update may be running.
    fn begin_tasks(&mut self, is_idle: bool, resources: &Resources) {
        self.contents.upkeep.retain(|job| !job.0.is_finished());
        while let Some(task) =
            Arc::make_mut(&mut self.contents.index).begin_task(resources.task_limits(is_idle))
        {
            let (id, bytes) = (self.id, task.working_bytes());
            let work = async move |resources: &Resources| {
                let (turn, crashes) =
                    (resources.workers.turn(Lane::Upkeep).await, Arc::clone(&resources.crashes));
                resources.accountant.note_allocation(bytes);
                turn.run(None, move |checkpoint| crashes.watch(id, || task.run(checkpoint))).await
            };
            let job = self.spawn(resources, work, move |local, outcome, _| {
                local.contents.task_bytes -= bytes;
                local
                    .contents
                    .backlog
                    .update
                    .outcomes
                    .push(outcome.expect("it has not been canceled"));
            });
            self.contents.upkeep.push(job);
            self.contents.task_bytes += bytes;
        }
    }

    /// Whether its cache file, if there is one, is still of use.
    pub fn keeps_cache(&self, resources: &Resources) -> bool {
        match self.phase {
            Phase::Ready => self.is_large(resources),
            Phase::OutOfMemory { .. } | Phase::Disabled => false,
            _ => true,
        }
    }

    /// Whether it is ready, and worth [checks](Self::check).
    pub fn is_large(&self, resources: &Resources) -> bool {
        self.phase == Phase::Ready && self.contents.index_bytes >= resources.limits.cached_bytes_min
    }

    /// Called about once per second. Starts the tasks that have waited for memory or for a pause, and
    /// saves the cache.
    pub fn check(&mut self, resources: &Resources) {
        let bytes = self.contents.index_bytes + self.contents.dead_bytes;
        let progress = self.index().progress();
        let is_unchanged =
            std::mem::replace(&mut self.contents.checked_progress, progress) == progress;
        if self.contents.running.is_none() {
            self.begin_tasks(is_unchanged, resources);
        }
        let Contents { index, upkeep, saved_progress, checks_since_save, .. } = &mut self.contents;
        let (is_idle, documents) =
            (is_unchanged && upkeep.is_empty(), index.document_count() as u64);
        let unsaved = if resources.caches.file_bytes(self.id).is_some() {
            progress - *saved_progress
        } else {
            u64::MAX
        };
        *checks_since_save += 1;
        let is_due = is_idle && unsaved > documents / CACHE_CHANGE_DIVISOR
            || *checks_since_save >= BUSY_CACHE_CHECKS && unsaved > documents;
        if is_due
            && !self.contents.is_saving
            && resources.caches.has_room(bytes as u64, resources.accountant.disk_bytes())
        {
            self.save(bytes as u64, resources);
        }
    }

    fn save(&mut self, bytes_max: u64, resources: &Resources) {
        let (id, index, dir) = (self.id, Arc::clone(self.index()), resources.caches.dir());
        let contents = &mut self.contents;
        (contents.saved_progress, contents.checks_since_save, contents.is_saving) =
            (index.progress(), 0, true);
        resources.caches.record(id, bytes_max + resources.caches.file_bytes(id).unwrap_or(0));
        let work = async move |resources: &Resources| {
            let turn = resources.workers.turn(Lane::Upkeep).await;
            turn.run(None, move |checkpoint| dir.write(id, &index, checkpoint)).await
        };
        let job = self.spawn(resources, work, move |local, written, resources| {
            local.contents.is_saving = false;
            match written {
                Ok(bytes) => resources.caches.record(id, bytes),
                Err(error) => tracing::warn!(%error, "failed to write the cache of a search index"),
            }
        });
        self.contents.upkeep.push(job);
    }

    fn load(&mut self, resources: &Resources) {
        let (id, empty) = (self.id, Arc::clone(self.index()));
        let work = async move |resources: &Resources| {
            let (turn, dir) = (resources.workers.turn(Lane::Update).await, resources.caches.dir());
            let bytes = resources.caches.file_bytes(id).unwrap_or(0);
            resources.accountant.note_allocation(bytes as usize);
            if bytes > resources.room_bytes(/* has_fit */ true) / 2 {
                return Err(std::io::ErrorKind::OutOfMemory.into());
            }
            turn.run(None, move |checkpoint| dir.read(id, &empty, checkpoint)).await
        };
        let job = self.spawn(resources, work, |local, read, resources| match read {
            Ok(index) => {
                let name = quoris_resp::excerpt(index.definition().name());
                tracing::info!(index = %name, "read the cache of a search index");
                (local.contents, local.phase) = (Contents::new(index), Phase::Waiting);
            }
            Err(error) => {
                tracing::warn!(%error, "ignored the cache of a search index");
                local.clear(Phase::Waiting, resources);
            }
        });
        self.contents.upkeep.push(job);
        self.phase = Phase::Loading;
    }

    /// Runs `work`, and then `finish` with its result, unless the job is dropped first.
    fn spawn<T: 'static>(
        &self,
        resources: &Resources,
        work: impl AsyncFnOnce(&Resources) -> T + 'static,
        finish: impl FnOnce(&mut LocalIndex, T, &Resources) + 'static,
    ) -> Job {
        let (owner, db, id) = (resources.owner.clone(), self.db, self.id);
        let task = spawn_local(async move {
            let Some(resources) = owner.upgrade().and_then(|owner| owner.resources()) else {
                return;
            };
            let result = work(&resources).await;
            if let Some(owner) = owner.upgrade() {
                owner.on_job_ended(db, id, |local| finish(local, result, &resources));
            }
        });
        Job(task.abort_handle())
    }
}
