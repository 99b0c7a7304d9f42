//! The indexes of one database. They share its change feed, and the scans that build them.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::{Add as _, Sub as _};
use std::sync::Arc;

use quoris_engine::keyspace::{Database, DocumentCursor};
use quoris_engine::{Engine, SlotSet, WorkBudget};
use quoris_search::{Change, Definition};

use super::local::{LocalIndex, Phase, Totals};
use super::resources::Resources;
use super::{IndexState, Pressure};

/// The work of adding a key to the backlog of an index.
const CHANGE_UNITS: usize = 6;
/// The work of starting an update, beyond what it reports. A unit is about 100 ns.
const UPDATE_UNITS: usize = 400;
const UNIT_NS: usize = 100;
/// An index of this size is built even on a full node.
const SMALL_INDEX_BYTES: usize = 128 << 10;

pub(super) struct DatabaseIndexes {
    db: u16,
    /// By the ID of their records.
    indexes: BTreeMap<u64, LocalIndex>,
    by_prefix: BTreeMap<Vec<u8>, BTreeSet<u64>>,
    /// The number of prefixes of each length.
    prefix_lengths: BTreeMap<usize, usize>,
    /// The scan that builds the indexes in [`Phase::Scanning`].
    scan: Option<DocumentCursor>,
    summary: Summary,
}

/// The difference between two versions of a database's definitions.
#[derive(Default)]
pub(super) struct DefinitionChanges {
    pub removed: Vec<u64>,
    /// By ID. An index that exists is kept.
    pub set: BTreeMap<u64, Arc<Definition>>,
}

/// What each write and each search need to know about all indexes, of which there may be thousands.
#[derive(Default)]
struct Summary {
    totals: Totals,
    with_backlog: BTreeSet<u64>,
    /// The indexes that are being built, or have failed.
    incomplete: BTreeSet<u64>,
    /// The indexes that need periodic checks.
    large: BTreeSet<u64>,
}

impl Summary {
    fn add(&mut self, local: &LocalIndex, resources: &Resources) {
        self.totals = self.totals.combine(local.totals(resources), usize::add);
        self.with_backlog.extend(local.has_backlog().then_some(local.id));
        self.incomplete.extend((local.phase != Phase::Ready).then_some(local.id));
        self.large.extend(local.is_large(resources).then_some(local.id));
    }

    fn remove(&mut self, local: &LocalIndex, resources: &Resources) {
        self.totals = self.totals.combine(local.totals(resources), usize::sub);
        self.with_backlog.remove(&local.id);
        self.incomplete.remove(&local.id);
        self.large.remove(&local.id);
    }
}

impl DatabaseIndexes {
    pub fn new(db: u16) -> Self {
        DatabaseIndexes {
            db,
            indexes: BTreeMap::new(),
            by_prefix: BTreeMap::new(),
            prefix_lengths: BTreeMap::new(),
            scan: None,
            summary: Summary::default(),
        }
    }

    pub fn get(&self, id: u64) -> Option<&LocalIndex> {
        self.indexes.get(&id)
    }

    pub fn totals(&self) -> Totals {
        self.summary.totals
    }

    /// Changes one of the indexes.
    pub fn change<T>(
        &mut self,
        id: u64,
        resources: &Resources,
        change: impl FnOnce(&mut LocalIndex) -> T,
    ) -> Option<T> {
        let local = self.indexes.get_mut(&id)?;
        self.summary.remove(local, resources);
        let result = change(local);
        self.summary.add(local, resources);
        Some(result)
    }

    /// Changes those of the indexes that are not ready and pass a test.
    fn change_incomplete(
        &mut self,
        resources: &Resources,
        test: impl Fn(&LocalIndex) -> bool,
        change: impl Fn(&mut LocalIndex),
    ) {
        for id in
            self.incomplete().filter(|local| test(local)).map(|local| local.id).collect::<Vec<_>>()
        {
            self.change(id, resources, &change);
        }
    }

    fn incomplete(&self) -> impl Iterator<Item = &LocalIndex> {
        self.summary.incomplete.iter().map(|id| &self.indexes[id])
    }

    /// Changes the indexes that pass a test.
    fn change_all(
        &mut self,
        resources: &Resources,
        test: impl Fn(&LocalIndex) -> bool,
        change: impl Fn(&mut LocalIndex),
    ) {
        for id in self
            .indexes
            .values()
            .filter(|local| test(local))
            .map(|local| local.id)
            .collect::<Vec<_>>()
        {
            self.change(id, resources, &change);
        }
    }

    pub fn check(&mut self, resources: &Resources) {
        for id in self.summary.large.clone() {
            self.change(id, resources, |local| local.check(resources));
        }
    }

    /// Drops and creates indexes, and returns whether any remain. `have_fit` is set if the new ones are
    /// older than the loaded data.
    pub fn change_definitions(
        &mut self,
        engine: &Engine,
        resources: &Resources,
        changes: DefinitionChanges,
        have_fit: bool,
    ) -> bool {
        let mut has_lost_prefix = false;
        for id in changes.removed {
            let Some(local) = self.indexes.remove(&id) else { continue };
            for prefix in local.index().definition().prefixes() {
                has_lost_prefix |= self.remove_prefix(prefix, id);
            }
            self.summary.remove(&local, resources);
            local.release(resources);
        }
        let (keyspace, was_empty) = (engine.keyspace(), self.indexes.is_empty());
        for (id, definition) in changes.set {
            for prefix in definition.prefixes() {
                self.add_prefix(prefix, id);
                keyspace.try_database(self.db).inspect(|database| database.follow_prefix(prefix));
            }
            self.indexes.entry(id).or_insert_with(|| {
                let local = LocalIndex::new(
                    (self.db, id),
                    definition,
                    keyspace.hasher(),
                    have_fit,
                    resources,
                );
                self.summary.add(&local, resources);
                local
            });
        }
        match keyspace.try_database(self.db) {
            Some(database) if self.indexes.is_empty() => database.remove_change_feed(),
            Some(database) if was_empty || has_lost_prefix && database.has_change_feed() => {
                database.follow_changes(self.by_prefix.keys().map(Vec::as_slice));
            }
            _ => {}
        }
        !self.indexes.is_empty()
    }

    fn add_prefix(&mut self, prefix: &[u8], id: u64) {
        let ids = self.by_prefix.entry(prefix.to_vec()).or_default();
        let is_new = ids.is_empty();
        ids.insert(id);
        *self.prefix_lengths.entry(prefix.len()).or_default() += usize::from(is_new);
    }

    /// Returns whether it was the last index with the prefix.
    fn remove_prefix(&mut self, prefix: &[u8], id: u64) -> bool {
        let was_last =
            self.by_prefix.get_mut(prefix).is_some_and(|ids| ids.remove(&id) && ids.is_empty());
        if was_last {
            self.by_prefix.remove(prefix);
            let count = self.prefix_lengths.entry(prefix.len()).or_default();
            *count -= 1;
            if *count == 0 {
                self.prefix_lengths.remove(&prefix.len());
            }
        }
        was_last
    }

    pub fn release(self, resources: &Resources) {
        self.indexes.into_values().for_each(|local| local.release(resources));
    }

    /// Starts all builds again if the database has lost its feed, because its keys were replaced.
    pub fn ensure_feed(&mut self, engine: &Engine, resources: &Resources) {
        let database = engine.keyspace().try_database(self.db);
        if let Some(database) = database.filter(|it| !it.has_change_feed()) {
            database.follow_changes(self.by_prefix.keys().map(Vec::as_slice));
            self.scan = None;
            let is_enabled = |local: &LocalIndex| local.phase != Phase::Disabled;
            self.change_all(resources, is_enabled, |local| local.clear(Phase::Waiting, resources));
        }
    }

    /// The number of keys in the change feed, and their memory in bytes.
    pub fn feed_size(&self, engine: &Engine) -> (usize, usize) {
        engine.keyspace().try_database(self.db).map_or((0, 0), Database::changed_key_count)
    }

    /// The IDs of the indexes that cover a key. One can appear twice.
    fn covering(&self, key: &[u8]) -> impl Iterator<Item = u64> {
        let lengths = self.prefix_lengths.range(..=key.len());
        lengths.filter_map(|(len, _)| self.by_prefix.get(&key[..*len])).flatten().copied()
    }

    /// Whether a key is in an index whose backlog is long.
    pub fn holds_writers_of(&self, key: &[u8], resources: &Resources) -> bool {
        self.covering(key).any(|id| self.indexes[&id].pressure(resources) != Pressure::None)
    }

    /// Moves all keys of the change feed to the backlogs.
    pub fn drain(&mut self, engine: &Engine, resources: &Resources) {
        let Some(database) = engine.keyspace().try_database(self.db) else { return };
        let mut touched = BTreeSet::new();
        while let Some(key) = database.pop_changed_key() {
            self.note(engine, resources, &key, /* is_scanned */ false, &mut touched);
        }
        touched.iter().for_each(|id| self.summary.add(&self.indexes[id], resources));
    }

    /// Adds a key to the backlogs of the indexes that need it, and returns their number. `touched` has
    /// the indexes that the caller must add to the summary again.
    fn note(
        &mut self,
        engine: &Engine,
        resources: &Resources,
        key: &[u8],
        is_scanned: bool,
        touched: &mut BTreeSet<u64>,
    ) -> usize {
        let change = Change {
            slot: engine.keyspace().key(key).slot,
            document: engine.document(self.db, key).map(Arc::new),
        };
        let ids: Vec<_> = self.covering(key).collect();
        for id in &ids {
            let local = self.indexes.get_mut(id).expect("a prefix belongs to an index");
            if touched.insert(*id) {
                self.summary.remove(local, resources);
            }
            match local.phase {
                Phase::Scanning => local.note(key, &change, is_scanned),
                _ if is_scanned => {}
                Phase::Finishing | Phase::Ready => local.note(key, &change, false),
                _ if local.oversized_key.take_if(|oversized| **oversized == *key).is_some() => {
                    local.phase = Phase::Waiting
                }
                _ => {}
            }
        }
        ids.len()
    }

    /// Starts the updates that are needed. The feed must be empty. Returns whether nothing more
    /// can be done at once.
    pub fn advance(
        &mut self,
        engine: &Engine,
        resources: &Resources,
        work: &mut WorkBudget,
    ) -> bool {
        let (now_ms, used) = (engine.last_stamp().now_ms, work.used());
        for id in self.summary.with_backlog.iter().copied().collect::<Vec<_>>() {
            if work.is_exhausted() {
                return false;
            } else if self.indexes[&id].can_advance() {
                let estimate_ns =
                    self.change(id, resources, |local| local.update(now_ms, resources));
                work.charge(UPDATE_UNITS + estimate_ns.unwrap_or(0) / UNIT_NS);
            }
        }
        // A build may have waited for one of these.
        work.used() == used || self.summary.incomplete.is_empty()
    }

    /// Runs one step of the builds. Returns whether nothing more can be done at once.
    pub fn build(&mut self, engine: &Engine, resources: &Resources, work: &mut WorkBudget) -> bool {
        let keyspace = engine.keyspace();
        if keyspace.try_database(self.db).is_none() || self.summary.incomplete.is_empty() {
            self.scan = None;
            return true;
        }
        let growing = self.incomplete().filter(|local| {
            matches!(local.phase, Phase::Scanning | Phase::Finishing)
                && local.index_bytes() > SMALL_INDEX_BYTES
        });
        if let Some(first_to_fail) =
            growing.max_by_key(|local| (!local.has_fit, local.index_bytes()))
            && resources.room_bytes(first_to_fail.has_fit) == 0
        {
            self.change(first_to_fail.id, resources, |local| {
                local.fail(local.index_bytes(), resources)
            });
            return false;
        }
        self.change_incomplete(resources, LocalIndex::has_finished_scan, |local| {
            (local.phase, local.has_fit) = (Phase::Ready, true);
        });
        // One scan serves all indexes that are about to be read from their caches.
        if self.scan.is_none() && !self.incomplete().any(|local| local.phase == Phase::Loading) {
            self.change_incomplete(
                resources,
                |local| local.is_due(resources),
                |local| {
                    (local.phase, local.oversized_key) = (Phase::Scanning, None);
                },
            );
        }
        let is_scanning = |local: &LocalIndex| local.phase == Phase::Scanning;
        if !self.incomplete().any(is_scanning) {
            return self.scan.take().is_none();
        } else if self
            .incomplete()
            .any(|local| is_scanning(local) && local.has_enough_scanned(resources))
        {
            return true;
        }
        let (mut cursor, mut touched) = (self.scan.take().unwrap_or_default(), BTreeSet::new());
        let is_complete = keyspace.scan_documents(self.db, &mut cursor, work, &mut |key, work| {
            let indexes =
                self.note(engine, resources, key, /* is_scanned */ true, &mut touched);
            work.charge((CHANGE_UNITS * indexes).min(UPDATE_UNITS));
        });
        touched.iter().for_each(|id| self.summary.add(&self.indexes[id], resources));
        if is_complete {
            self.change_incomplete(resources, is_scanning, LocalIndex::end_scan);
        } else {
            self.scan = Some(cursor);
        }
        false
    }

    pub fn state(&self, engine: &Engine, id: u64, slots: &SlotSet) -> Option<IndexState> {
        let database = engine.keyspace().try_database(self.db)?;
        let progress = match self.indexes.get(&id)?.phase {
            Phase::Loading | Phase::Waiting => 0.0,
            Phase::Scanning => self.scan.map_or(0.0, |cursor| cursor.progress()),
            Phase::Finishing => 1.0,
            Phase::Ready if database.has_unrecorded_removals(&database.tables_of(slots)) => 1.0,
            Phase::Ready => return Some(IndexState::Ready),
            Phase::OutOfMemory { .. } => return Some(IndexState::OutOfMemory),
            Phase::Disabled => return Some(IndexState::Disabled),
        };
        Some(IndexState::Building { progress })
    }
}
