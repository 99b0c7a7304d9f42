//! Keeps this replica's search indexes in line with its committed data.
//!
//! Indexes are derived state. Every replica builds them from the definitions in the topology and
//! its own keyspace, so a failover rebuilds nothing. They are absent from the log, snapshots and
//! digests, and never decide the result of a write.
//!
//! ```text
//! write ──► change feed ──► backlog of each index ──► update ──► the next index ──► searches
//!           key names       shared values             on a worker
//! ```
//!
//! A key enters a backlog with the value that it has at that time, and only while the state is
//! committed. A write that is rolled back therefore leaves nothing but a harmless entry in the feed.
//! The node thread only takes references to values; [`workers`] do the rest.

mod caches;
mod crashes;
mod database;
mod local;
mod resources;
mod workers;

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::ops::Add;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt as _;
use futures::task::AtomicWaker;
use quoris_cluster::Cluster;
use quoris_engine::{Engine, SlotSet};
use quoris_env::{Env, SearchLimits, Transport, next_tick};
use quoris_search::{Definition, Index};
use quoris_topology::{IndexRecord, Indexes, Synonym};
use tokio::sync::{Notify, watch};
use tokio::task::yield_now;
use tokio::time::{Instant, sleep};

use self::caches::IndexCaches;
pub use self::crashes::CrashedIndexes;
use self::database::{DatabaseIndexes, DefinitionChanges};
use self::local::{LocalIndex, Totals};
use self::resources::Resources;
pub use self::workers::Workers;
use crate::accountant::Accountant;
use crate::budget::{BackgroundTask, StepRunner};
use crate::clients::ClientsLink;
use crate::engine_cell::EngineCell;
use crate::host::HostLink;
use crate::lazy_free::LazyFree;

const UPDATE: BackgroundTask = BackgroundTask::new("index-update", 5000);
const BUILD: BackgroundTask = BackgroundTask::new("index-build", 5000);

/// The feed is drained by the entry that lets it exceed this fraction of a long backlog.
const FEED_DIVISOR: usize = 8;
/// Fewer changes wait this long for others, unless a search needs them.
const BATCH_DELAY: Duration = Duration::from_millis(20);

/// The interval at which the task looks for work that no entry announces.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const LOAD_CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// Whether a replica can answer a search.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum IndexState {
    Ready,
    /// `progress` is from 0 to 1.
    Building {
        progress: f64,
    },
    /// It has been discarded, and is built again when there is more memory.
    OutOfMemory,
    /// Its update has [crashed](CrashedIndexes) an earlier process.
    Disabled,
}

/// The totals of a replica's indexes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct IndexStats {
    /// Without what removed documents still take.
    pub memory_bytes: usize,
    pub backlog_keys: usize,
    pub building: usize,
    /// Those that are out of memory or disabled.
    pub failed: usize,
}

/// How far the indexes are behind the writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pressure {
    None,
    /// The writers of some keys must wait.
    Long,
    /// All writers must wait, and a follower must pause its log.
    Overlong,
}

/// The index for the current state, or the way to get it.
pub(crate) enum View {
    Current(Arc<Index>),
    Updating {
        /// Gets the next index, unless that is discarded.
        result: watch::Receiver<Option<Arc<Index>>>,
        /// If not, the search must ask again after the update.
        has_all_changes: bool,
        /// Keeps the next update for this search.
        place: Rc<()>,
    },
}

/// The parts of the indexes that a node provides.
pub struct IndexParts {
    workers: Workers,
    crashes: Arc<CrashedIndexes>,
    caches: IndexCaches,
}

impl IndexParts {
    /// `is_persistent` says that the node keeps its keys on disk.
    ///
    /// # Errors
    /// Fails if the file of the [`CrashedIndexes`] cannot be read.
    pub fn open<T: Transport>(env: &Env<T>, is_persistent: bool) -> io::Result<Self> {
        Ok(IndexParts {
            workers: Workers::new(env.offload, env.limits.search, Rc::clone(&env.entropy)),
            crashes: CrashedIndexes::open(&env.disk, env.data.path())?,
            caches: IndexCaches::open(&env.disk, env.data.path(), is_persistent),
        })
    }
}

/// The other parts of a replica that its indexes use.
pub(crate) struct IndexLinks {
    pub engine: Rc<EngineCell>,
    pub cluster: Rc<Cluster>,
    pub clients: Rc<ClientsLink>,
    pub steps: Rc<StepRunner>,
    pub host: Rc<HostLink>,
    pub accountant: Rc<Accountant>,
    pub lazy_free: Rc<LazyFree>,
}

/// The indexes of one replica.
pub(crate) struct SearchIndexes {
    /// The parsed records, by revision.
    definitions: RefCell<BTreeMap<u64, Arc<Definition>>>,
    /// The version of the topology's indexes that `databases` reflects.
    followed: RefCell<Indexes>,
    databases: RefCell<BTreeMap<u16, DatabaseIndexes>>,
    /// The keys in the change feeds and their bytes, when the state was last committed.
    feed_size: Cell<(usize, usize)>,
    stats: Cell<IndexStats>,
    pressure: Cell<Pressure>,
    /// Whether writers wait for less pressure.
    has_held_writers: Cell<bool>,
    /// The task that applies the log, if it does.
    applier: AtomicWaker,
    is_empty: Cell<bool>,
    /// Whether there has been a time since the start at which no index was being built.
    has_completed_builds: Cell<bool>,
    /// Whether there has been no such time since the start, or since the last snapshot installation.
    is_restoring: Cell<bool>,
    has_work: Notify,
    /// Like `has_work`, for work that may wait for [`BATCH_DELAY`].
    has_changes: Notify,
    engine: Rc<EngineCell>,
    cluster: Rc<Cluster>,
    clients: Rc<ClientsLink>,
    steps: Rc<StepRunner>,
    resources: Rc<Resources>,
}

impl SearchIndexes {
    pub(crate) fn new(parts: IndexParts, links: IndexLinks, limits: SearchLimits) -> Rc<Self> {
        let IndexParts { workers, crashes, caches } = parts;
        let IndexLinks { engine, cluster, clients, steps, host, accountant, lazy_free } = links;
        Rc::new_cyclic(|owner| SearchIndexes {
            definitions: RefCell::default(),
            followed: RefCell::default(),
            databases: RefCell::default(),
            feed_size: Cell::default(),
            stats: Cell::default(),
            pressure: Cell::new(Pressure::None),
            has_held_writers: Cell::new(false),
            applier: AtomicWaker::new(),
            is_empty: Cell::new(true),
            has_completed_builds: Cell::new(false),
            is_restoring: Cell::new(true),
            has_work: Notify::new(),
            has_changes: Notify::new(),
            engine,
            cluster,
            clients,
            steps,
            resources: Rc::new(Resources {
                owner: owner.clone(),
                host,
                accountant,
                lazy_free,
                workers,
                crashes,
                caches,
                limits,
                unevictable_fraction: Cell::new(1.0),
            }),
        })
    }

    pub(crate) fn workers(&self) -> &Workers {
        &self.resources.workers
    }

    /// `None` once the node has stopped.
    fn resources(&self) -> Option<Rc<Resources>> {
        self.resources.host.is_alive().then(|| Rc::clone(&self.resources))
    }

    pub(crate) fn stats(&self) -> IndexStats {
        let topology = self.cluster.view.topology();
        let (indexes, mut stats) = (topology.indexes(), self.stats.get());
        // A build counts before its first step, which waits until the data is loaded.
        if self.followed.borrow().version() != indexes.version() {
            stats.building = indexes.count();
        }
        stats
    }

    /// Whether the builds with which the node has started are still running.
    pub(crate) fn is_starting(&self) -> bool {
        !self.has_completed_builds.get() && self.stats().building > 0
    }

    /// Parses a record of the topology, or returns the result of an earlier call.
    pub(crate) fn definition(
        &self,
        record: &IndexRecord,
    ) -> quoris_search::Result<Arc<Definition>> {
        if let Some(definition) = self.definitions.borrow().get(&record.revision()) {
            return Ok(Arc::clone(definition));
        }
        let arguments = [&record.name].into_iter().chain(&record.arguments);
        let arguments: Vec<_> = arguments.map(|argument| &argument.0[..]).collect();
        let mut definition = Definition::parse(&arguments)?;
        definition.synonyms = record
            .synonyms
            .iter()
            .map(|Synonym(word, group)| (&word.0[..], &group.0[..]))
            .collect();
        let definition = Arc::new(definition);
        self.definitions.borrow_mut().insert(record.revision(), Arc::clone(&definition));
        Ok(definition)
    }

    /// Maintains the indexes while `is_loaded` holds. Runs until dropped.
    pub(crate) async fn run(&self, is_loaded: impl Fn() -> bool) {
        let (mut topology, mut checked_at) = (self.cluster.view.changes(), Instant::now());
        loop {
            topology.mark_unchanged();
            let has_indexes = self.cluster.view.topology().indexes().count() > 0;
            let is_active =
                has_indexes || !self.is_empty.get() || !self.resources.caches.is_empty();
            let mut has_more = false;
            if is_active {
                self.engine.committed().await;
                has_more = is_loaded() && self.step();
                if is_loaded() && checked_at.elapsed() >= CHECK_INTERVAL / 2 {
                    checked_at = Instant::now();
                    self.check();
                }
            }
            self.announce(&is_loaded);
            if has_more {
                yield_now().await;
                continue;
            }
            tokio::select! {
                biased;
                () = self.has_work.notified() => {}
                changed = topology.changed() => if changed.is_err() { return },
                () = self.has_changes.notified().then(|()| sleep(BATCH_DELAY)) => {}
                () = next_tick(if is_loaded() { CHECK_INTERVAL } else { LOAD_CHECK_INTERVAL }), if is_active => {}
            }
        }
    }

    /// Wakes the tasks that wait for builds, or for less pressure.
    fn announce(&self, is_loaded: impl Fn() -> bool) {
        let IndexStats { building, failed, .. } = self.stats();
        self.cluster.fitness.set_incomplete_indexes(building + failed > 0);
        if building == 0 && is_loaded() {
            self.has_completed_builds.set(true);
            self.is_restoring.set(false);
        }
        self.applier.wake();
        if self.has_held_writers.take() {
            self.clients.get().resume_writers();
        }
    }

    /// Runs one step of each kind. Returns whether more can be done at once.
    fn step(&self) -> bool {
        let has_more = self.change(|databases, engine, resources| {
            let is_building = self.steps.run(&BUILD, |work| {
                databases.values_mut().any(|database| !database.build(engine, resources, work))
            });
            let has_backlog = self.steps.run(&UPDATE, |work| {
                databases.values_mut().any(|database| {
                    database.drain(engine, resources);
                    !database.advance(engine, resources, work)
                })
            });
            is_building || has_backlog
        });
        has_more.unwrap_or(false)
    }

    /// Looks after the tasks and the cache files.
    fn check(&self) {
        self.change(|databases, _, resources| {
            let Resources { caches, accountant, lazy_free, .. } = resources;
            let fit = caches.fit(accountant.disk_bytes());
            let is_kept = |id| {
                databases
                    .values()
                    .any(|it| it.get(id).is_some_and(|local| local.keeps_cache(resources)))
            };
            caches
                .retain(|id| fit && is_kept(id))
                .into_iter()
                .for_each(|file| lazy_free.release(file));
            databases.values_mut().for_each(|database| database.check(resources));
        });
    }

    /// Passes the result of a job to its index.
    fn on_job_ended(&self, db: u16, id: u64, finish: impl FnOnce(&mut LocalIndex)) {
        let databases = &mut *self.databases.borrow_mut();
        if let Some(database) = databases.get_mut(&db).filter(|_| self.resources.host.is_alive()) {
            database.change(id, &self.resources, finish);
            self.publish(databases);
            self.has_work.notify_one();
        }
    }

    /// Called after each entry.
    #[inline]
    pub(crate) fn on_entry_applied(&self, has_evicted: bool) {
        if !self.is_empty.get() {
            self.limit_feeds(has_evicted);
        }
    }

    /// Drains long feeds, which keeps that a small part of the work of their entries. Evicted keys are
    /// noted at once, or the next eviction would count their share of the indexes again.
    #[inline(never)]
    fn limit_feeds(&self, has_evicted: bool) {
        let Ok(engine) = self.engine.try_borrow() else { return self.has_changes.notify_one() };
        let (mut keys, mut was_reset) = (0, false);
        for database in
            self.databases.borrow().keys().filter_map(|db| engine.keyspace().try_database(*db))
        {
            keys += database.changed_key_count().0;
            was_reset |= !database.has_change_feed();
        }
        if was_reset
            || keys > self.resources.limits.backlog_keys / FEED_DIVISOR
            || has_evicted && keys > 0
        {
            self.change(|databases, engine, resources| {
                databases.values_mut().for_each(|database| database.drain(engine, resources));
            });
            self.has_work.notify_one();
        } else if keys > 0 {
            self.has_changes.notify_one();
        }
    }

    /// The caller notes that it may have held a writer.
    #[inline]
    pub(crate) fn pressure_on_writers(&self) -> Pressure {
        let pressure = self.pressure.get();
        if pressure != Pressure::None {
            self.has_held_writers.set(true);
        }
        pressure
    }

    /// Whether the writers of a key must wait under [`Pressure::Long`].
    pub(crate) fn holds_writers_of(&self, db: u16, key: &[u8]) -> bool {
        self.databases.borrow().get(&db).is_some_and(|it| it.holds_writers_of(key, &self.resources))
    }

    /// Pending while a replica that `is_follower` should not apply more entries.
    #[inline]
    pub(crate) fn poll_ready(
        &self,
        cx: &Context<'_>,
        is_follower: impl FnOnce() -> bool,
    ) -> Poll<()> {
        if self.pressure.get() == Pressure::Overlong && self.engine.is_committed() && is_follower()
        {
            self.applier.register(cx.waker());
            return Poll::Pending;
        }
        Poll::Ready(())
    }

    /// Returns the state of an index for a search of `slots`, or `None` if this node does not know
    /// the index. The state must be committed.
    pub(crate) fn state(&self, db: u16, id: u64, slots: &SlotSet) -> Option<IndexState> {
        let state =
            self.change(|databases, engine, _| databases.get(&db)?.state(engine, id, slots));
        state.flatten().inspect(|state| {
            if *state != IndexState::Ready {
                self.has_work.notify_one();
            }
        })
    }

    /// Moves the change feed of a database to the backlogs.
    pub(crate) fn drain(&self, db: u16) {
        self.change(|databases, engine, resources| {
            databases.get_mut(&db).map(|it| it.drain(engine, resources))
        });
    }

    /// Whether a key may have been written since a temporary index had so many [writes](Index::writes).
    pub(crate) fn may_have_written(
        &self,
        engine: &Engine,
        (db, id): (u16, u64),
        key: &[u8],
        writes: u64,
    ) -> bool {
        let databases = self.databases.borrow();
        let local = databases.get(&db).and_then(|it| it.get(id));
        engine.keyspace().database(db).has_changed(key)
            || local.is_none_or(|it| it.may_have_written(key, writes))
    }

    /// Whether `test` holds for a key of an index that has expired at `now_ms`, or has a field that has.
    pub(crate) fn any_expired(
        &self,
        (db, id): (u16, u64),
        now_ms: u64,
        test: &mut dyn FnMut(&[u8]) -> bool,
    ) -> bool {
        self.databases
            .borrow()
            .get(&db)
            .and_then(|it| it.get(id))
            .is_some_and(|it| it.any_expired(now_ms, test))
    }

    /// Returns an index with its whole backlog, without what has expired at `now_ms`. `None` before its
    /// scan has begun, and after it has failed.
    pub(crate) fn view(&self, db: u16, id: u64, now_ms: u64) -> Option<View> {
        let view = self.change(|databases, _, resources| {
            databases.get_mut(&db)?.change(id, resources, |local| local.view(now_ms, resources))?
        });
        view.flatten()
    }

    /// Called when a search gives up its [place](View::Updating).
    pub(crate) fn on_search_left(&self) {
        self.has_changes.notify_one();
    }

    /// Returns an index without its backlog.
    pub(crate) fn index(&self, db: u16, id: u64) -> Option<Arc<Index>> {
        Some(Arc::clone(self.databases.borrow().get(&db)?.get(id)?.index()))
    }

    /// Runs `change` on the indexes of the current definitions, and accounts for its memory. Returns
    /// `None` unless the state is committed and valid.
    fn change<T>(
        &self,
        change: impl FnOnce(&mut BTreeMap<u16, DatabaseIndexes>, &Engine, &Resources) -> T,
    ) -> Option<T> {
        let engine = &*self.engine.try_borrow().ok().filter(|_| self.engine.has_valid_state())?;
        let (databases, resources) = (&mut *self.databases.borrow_mut(), &*self.resources);
        resources.observe(engine);
        self.follow_topology(databases, engine);
        databases.values_mut().for_each(|database| database.ensure_feed(engine, resources));
        let result = change(databases, engine, resources);
        let sizes = databases.values().map(|database| database.feed_size(engine));
        self.feed_size.set(sizes.fold((0, 0), |sum, size| (sum.0 + size.0, sum.1 + size.1)));
        self.publish(databases);
        Some(result)
    }

    fn publish(&self, databases: &BTreeMap<u16, DatabaseIndexes>) {
        let add =
            |sum: Totals, database: &DatabaseIndexes| sum.combine(database.totals(), Add::add);
        let (totals, (feed_keys, feed_bytes)) =
            (databases.values().fold(Totals::default(), add), self.feed_size.get());
        let Totals { memory_bytes, transient_bytes, backlog_keys, building, failed, .. } = totals;
        self.stats.set(IndexStats {
            memory_bytes,
            backlog_keys: backlog_keys + feed_keys,
            building,
            failed,
        });
        self.resources
            .accountant
            .set_index_bytes(memory_bytes as u64, transient_bytes + feed_bytes);
        self.pressure.set(match totals {
            Totals { overlong: 1.., .. } => Pressure::Overlong,
            Totals { long: 1.., .. } => Pressure::Long,
            _ => Pressure::None,
        });
    }

    /// Frees all indexes, together with the keys that a snapshot is about to replace.
    pub(crate) fn discard(&self) {
        self.databases.take().into_values().for_each(|database| database.release(&self.resources));
        self.followed.take();
        self.is_restoring.set(true);
        self.publish(&BTreeMap::new());
        self.has_work.notify_one();
    }

    fn follow_topology(&self, databases: &mut BTreeMap<u16, DatabaseIndexes>, engine: &Engine) {
        let topology = self.cluster.view.topology();
        let indexes = topology.indexes();
        if self.followed.borrow().version() == indexes.version() {
            return;
        }
        let previous = self.followed.replace(indexes.clone());
        let (mut changes, mut revisions) =
            (BTreeMap::<_, DefinitionChanges>::new(), BTreeSet::new());
        for record in indexes.records_not_in(&previous) {
            revisions.insert(record.revision());
            match self.definition(record) {
                Ok(it) => drop(changes.entry(record.db).or_default().set.insert(record.id, it)),
                Err(error) => tracing::error!(%error, "failed to parse the definition of an index"),
            }
        }
        let mut definitions = self.definitions.borrow_mut();
        for record in previous.records_not_in(indexes) {
            if !revisions.contains(&record.revision()) {
                definitions.remove(&record.revision());
            }
            if !indexes.contains(record.id) {
                changes.entry(record.db).or_default().removed.push(record.id);
            }
        }
        // A command may have parsed a record of a version that was never followed.
        if definitions.len() > indexes.count() {
            let current: BTreeSet<_> = indexes.records().map(IndexRecord::revision).collect();
            definitions.retain(|revision, _| current.contains(revision));
        }
        drop(definitions);
        for (db, changes) in changes {
            let database = databases.entry(db).or_insert_with(|| DatabaseIndexes::new(db));
            if !database.change_definitions(
                engine,
                &self.resources,
                changes,
                self.is_restoring.get(),
            ) {
                databases.remove(&db);
            }
        }
        self.is_empty.set(databases.is_empty());
    }
}
