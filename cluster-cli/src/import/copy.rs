//! The copy loop: tracks the topologies of source and target, and copies the keys that have
//! changed.
//!
//! Each source master has a *listener* task that records the names of changed keys. If changes may
//! have been missed, whole slots are *invalidated*: the source is scanned for their keys, and the
//! copies at the target are checked for deletions. Masters are identified by *history ID*, which
//! changes whenever acknowledged writes may have been lost.

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    mem::{replace, take},
    rc::Rc,
    time::Duration,
};

use quoris_diagnostics::status::{BUILDING_INDEXES, FAILED_INDEXES};
use quoris_types::{Slot, SlotSet, colocation::Colocation};
use tokio::time::{Instant, timeout};

use super::{
    barrier::Obstacle,
    cutover::CutoverResult,
    functions::Functions,
    indexes::IndexCopier,
    key_types::{is_unsupported, read_types},
    layout::{LayoutWatcher, Server},
    scan::Scan,
    source::{ListenerReports, Position, Snapshot, Source},
    values::{SourceReader, catch_retryable},
    verify::Verifier,
};
use crate::{
    args::selection::{DbKey, Selection, format_key},
    backup::restore,
    connect::Connection,
    error::{CliError, CliResult, ErrorCode},
    table::{format_bytes, format_count, pluralize},
    terminal::Progress,
    view::{SLOT_COUNT, format_slots, to_ranges},
    writer::Writer,
};

/// The number of keys copied per step.
pub const BATCH_KEYS: usize = 512;
/// A final catch-up is attempted only when at most this many changed keys remain.
const BACKLOG_KEYS_MAX: usize = 2000;
/// The backlog and lag limits double after each such interval, so that a busy source is eventually
/// cut over too.
const LIMIT_DOUBLING_INTERVAL: Duration = Duration::from_secs(5);
/// A cutover is attempted only when the replication lag is at most this large.
const LAG_BYTES_MAX: u64 = 1 << 20;
/// How long the loop sleeps when it has nothing to do.
const IDLE_INTERVAL: Duration = Duration::from_millis(100);
/// How often both topologies are polled, and a failed attempt to finish is repeated.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long slots may be without a reachable master.
const OUTAGE_TIMEOUT: Duration = Duration::from_mins(1);
/// How long any other condition may prevent finishing.
const STALL_TIMEOUT: Duration = Duration::from_secs(20);
/// The time for one attempt to catch up while clients keep writing.
pub const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the final check may take after Ctrl-C, apart from a comparison of all keys. Exceeds
/// [`STALL_TIMEOUT`], so that the error names a condition that persists.
pub const FINAL_CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// When copying stops.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StopCondition {
    /// When the target has caught up after Ctrl-C.
    Interrupt,
    /// When the target has caught up.
    CaughtUp,
    /// After a cutover, which is performed as soon as possible.
    Cutover,
}

/// What happens to the selected keys that only the target has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TargetMode {
    /// The target has no keys.
    Empty,
    /// They are deleted.
    Replace,
    /// They are kept.
    Merge,
}

#[derive(Debug)]
pub struct CopyOptions {
    pub mode: TargetMode,
    pub allows_omissions: bool,
    /// The omissions that have been printed.
    pub reported_omissions: BTreeSet<String>,
    /// The types that the source can hold.
    pub source_types: Vec<&'static str>,
}

/// Shared between the copier and the handler of Ctrl-C.
#[derive(Debug, Default)]
pub struct InterruptState {
    /// `SIGINT` or `SIGTERM` has arrived.
    pub is_interrupted: Cell<bool>,
    /// A comparison of all keys has advanced since the handler has cleared this.
    pub has_compared_keys: Cell<bool>,
    /// The copier must not be canceled: it has paused the source or made it reject writes.
    pub is_cutting_over: Cell<bool>,
}

/// A blocking condition, and since when it has been reported unchanged.
#[derive(Default)]
struct StallDetector(Option<(String, Instant)>);

impl StallDetector {
    /// Fails once the same reason has been reported for `limit`.
    fn check(&mut self, reason: Option<&str>, limit: Duration) -> CliResult {
        match (reason, &self.0) {
            (Some(current), Some((previous, since))) if current == previous => {
                if since.elapsed() >= limit {
                    return Err(CliError::unfinished(current));
                }
            }
            _ => self.0 = reason.map(|text| (text.to_owned(), Instant::now())),
        }
        Ok(())
    }
}

/// Copies the keys, functions and search indexes of one side to the other.
pub struct Copier<'a> {
    pub(super) source: LayoutWatcher,
    pub(super) target: LayoutWatcher,
    pub(super) writer: Writer,
    pub(super) selection: &'a Selection,
    pub(super) progress: Progress,
    /// The changes and errors that the listeners report.
    pub(super) reports: Rc<ListenerReports>,
    /// One reader per source master, by [history ID](Server::history_id).
    pub(super) readers: BTreeMap<Rc<str>, SourceReader>,
    /// For each slot, the history ID of the last master that was its only owner.
    pub(super) owners: Vec<Option<Rc<str>>>,
    /// The colocation rules of the source at the start.
    pub(super) colocation: Colocation,
    /// The newest `DUMP` format that all masters of the target accept.
    pub(super) target_dump_version: u16,
    /// Streams on sources whose changes are detected by client-side caching, which does not report
    /// changes of consumer groups. They are copied again in every catch-up.
    pub(super) tracked_streams: BTreeSet<DbKey>,
    /// The source keys that were written to the target, if its other keys must be kept.
    pub(super) written_keys: Option<BTreeSet<DbKey>>,
    pub(super) source_types: Vec<&'static str>,
    /// The target keys that are not deleted, because the source cannot hold their types.
    pub(super) kept_keys: BTreeSet<DbKey>,
    pub(super) verifier: Verifier,
    /// The source keys whose values the target cannot store.
    pub(super) omitted_keys: BTreeSet<DbKey>,
    pub(super) functions: Functions,
    indexes: IndexCopier,
    pub(super) allows_omissions: bool,
    reported_omissions: BTreeSet<String>,
    /// The history IDs of the target's masters that have received writes.
    target_histories: BTreeSet<String>,
    /// `evicted_keys` of the target's servers at the start, by `run_id`.
    initial_evictions: BTreeMap<String, u64>,
    /// The last error of a load, a scan or of copying the definitions, until a retry succeeds.
    pub(super) last_error: Option<Obstacle>,
    /// Measures how long slots have been without a reachable master.
    outage: StallDetector,
    /// Keys copied from files and by scans.
    pub copied_keys: u64,
    /// Keys copied because they have changed.
    pub copied_changes: u64,
}

impl<'a> Copier<'a> {
    /// Starts to listen for changes on the source.
    pub async fn new(
        (source, target): (LayoutWatcher, LayoutWatcher),
        writer: Writer,
        selection: &'a Selection,
        CopyOptions { mode, allows_omissions, reported_omissions, source_types }: CopyOptions,
        progress: Progress,
    ) -> CliResult<Copier<'a>> {
        let evicted = |server: &Server| {
            (server.info.text("run_id").into(), server.info.number("evicted_keys"))
        };
        let mut copier = Copier {
            functions: Functions::new(
                &target,
                mode == TargetMode::Replace && selection.is_identity(),
            )
            .await?,
            indexes: IndexCopier::default(),
            allows_omissions,
            reported_omissions,
            initial_evictions: target.layout.servers.iter().map(evicted).collect(),
            colocation: source.layout.colocation().cloned().unwrap_or_default(),
            source,
            target,
            writer,
            selection,
            progress,
            reports: Rc::default(),
            readers: BTreeMap::new(),
            owners: vec![None; SLOT_COUNT],
            target_dump_version: 0,
            tracked_streams: BTreeSet::new(),
            written_keys: (mode == TargetMode::Merge).then(BTreeSet::new),
            source_types,
            kept_keys: BTreeSet::new(),
            verifier: Verifier::default(),
            omitted_keys: BTreeSet::new(),
            target_histories: BTreeSet::new(),
            last_error: None,
            outage: StallDetector::default(),
            copied_keys: 0,
            copied_changes: 0,
        };
        copier.update_owners(true);
        if mode == TargetMode::Replace {
            copier.reports.changes.borrow_mut().slots_to_check_for_deletions =
                Slot::all().collect();
        }
        copier.check_target_cluster()?;
        copier.start_tracking(mode == TargetMode::Empty).await?;
        Ok(copier)
    }

    /// Copies until `stop_at`. Returns `Ok` only after [`Copier::catch_up`] has succeeded.
    pub async fn run(
        &mut self,
        stop_at: StopCondition,
        interrupt: &InterruptState,
    ) -> CliResult<Option<CutoverResult>> {
        let (mut polled_at, mut attempted_at) = (Instant::now(), None::<Instant>);
        let (mut full_copy_at, mut stall) = (Instant::now(), StallDetector::default());
        let (mut ownership, mut is_first_copy_done) = (BTreeMap::new(), false);
        // The target then indexes the keys as they arrive. After a transient error, a later step
        // creates the indexes.
        _ = catch_retryable(self.copy_indexes().await)?;
        self.require_all_indexes()?;
        loop {
            if polled_at.elapsed() >= POLL_INTERVAL {
                self.source.poll().await?;
                self.apply_layout_changes().await?;
                // An obstacle matters only when the copy is to end.
                _ = self.verify_target().await?;
                polled_at = Instant::now();
            }
            let mut made_progress = self.step(false).await?;
            if self.continue_full_comparison().await? {
                interrupt.has_compared_keys.set(true);
                made_progress = true;
            }
            let has_full_copy = self.is_full_copy_done();
            is_first_copy_done |= has_full_copy;
            if !has_full_copy {
                full_copy_at = Instant::now();
            }
            let stop_at = if !interrupt.is_interrupted.get() {
                self.show_progress(has_full_copy);
                stop_at
            } else if stop_at == StopCondition::Interrupt && is_first_copy_done {
                // Slots that a topology change has invalidated since then are copied again.
                self.progress.step("final check; press Ctrl-C again to abort");
                StopCondition::CaughtUp
            } else {
                return Err(CliError::unfinished("interrupted"));
            };
            if has_full_copy && stop_at != StopCondition::Interrupt {
                self.verifier.begin_finishing();
            }
            let doublings =
                (full_copy_at.elapsed().as_millis() / LIMIT_DOUBLING_INTERVAL.as_millis()).min(16);
            let is_due = has_full_copy
                && !self.is_target_building_indexes()
                && !self.verifier.is_comparing_all()
                && attempted_at.is_none_or(|at| at.elapsed() >= POLL_INTERVAL);
            // An attempt that is bound to fail would pause clients for nothing.
            let reason = self
                .source
                .layout
                .instability_reason()
                .filter(|_| has_full_copy)
                .map(|text| Obstacle::Unstable(text.into()))
                .or_else(|| self.last_error.clone());
            let is_served = self.source.layout.is_served() && self.target.layout.is_served();
            // `Some(Ok(_))`: finished. `Some(Err(_))`: blocked for this reason. `None`: keep
            // copying.
            let attempt = match stop_at {
                _ if !is_served => None,
                StopCondition::Interrupt => self.last_error.clone().map(Err),
                _ if reason.is_some() => reason.map(Err),
                StopCondition::CaughtUp
                    if is_due && self.backlog() <= BACKLOG_KEYS_MAX << doublings =>
                {
                    attempted_at = Some(Instant::now());
                    Some(self.catch_up(CATCH_UP_TIMEOUT).await?.map(|()| None))
                }
                StopCondition::Cutover
                    if is_due
                        && self.backlog() <= BACKLOG_KEYS_MAX << doublings
                        && self.lag_bytes() <= LAG_BYTES_MAX << doublings =>
                {
                    interrupt.is_cutting_over.set(true);
                    let cutover = self.cut_over().await;
                    interrupt.is_cutting_over.set(false);
                    attempted_at = Some(Instant::now());
                    Some(cutover?.map(Some))
                }
                _ => None,
            };
            match attempt {
                Some(Ok(cutover)) => return Ok(cutover),
                Some(Err(reason)) => {
                    // Resharding that makes progress is not a stall.
                    let current_ownership = self.source.layout.ownership();
                    if replace(&mut ownership, current_ownership) != ownership {
                        stall = StallDetector::default();
                    }
                    stall.check(Some(&reason.to_string()), STALL_TIMEOUT)?;
                }
                None if stop_at == StopCondition::Interrupt => stall = StallDetector::default(),
                None => {}
            }
            if !made_progress {
                let _ = timeout(IDLE_INTERVAL, self.reports.wakeup.notified()).await;
            }
        }
    }

    async fn copy_indexes(&mut self) -> CliResult {
        self.indexes.copy(&self.source, &self.target, self.selection).await?;
        let warn = |text: &str| self.progress.warn(text);
        self.indexes.omissions.report(&mut self.reported_omissions, warn);
        Ok(())
    }

    /// Fails if the last copy has left out an index, unless that is allowed.
    pub(super) fn require_all_indexes(&self) -> CliResult {
        if self.allows_omissions { Ok(()) } else { self.indexes.omissions.require_none() }
    }

    /// As of the last poll.
    pub(super) fn is_target_building_indexes(&self) -> bool {
        self.target.layout.masters().any(|master| master.info.number(BUILDING_INDEXES) > 0)
    }

    /// Returns the number of keys known to be outdated at the target.
    pub fn backlog(&self) -> usize {
        self.reports.changes.borrow().len()
    }

    /// Describes the data known to be missing at the target, for an error message.
    pub fn describe_missing(&self) -> String {
        let changes = self.reports.changes.borrow();
        let mut slots = changes.slots_to_rescan.clone();
        slots.insert_all(&changes.slots_to_check_for_deletions);
        for SourceReader { source, .. } in self.readers.values() {
            if !source.is_detecting_changes()
                || !matches!(*source.snapshot.borrow(), Snapshot::Unused)
            {
                slots.insert_all(&source.slots.borrow());
            }
        }
        let mut parts = Vec::new();
        if !slots.is_empty() {
            parts.push(format!("keys of slots {}", format_slots(&to_ranges(slots.iter()))));
        }
        if let Some(key) = changes.peek() {
            let count = pluralize(changes.len() as u64, "changed key");
            parts.push(format!("{count}, such as {}", format_key(key)));
        }
        if parts.is_empty() { "the latest writes".to_owned() } else { parts.join(" and ") }
    }

    /// Whether every slot has been copied once since it was last invalidated.
    pub(super) fn is_full_copy_done(&self) -> bool {
        let mut sources = self.readers.values().map(|reader| &reader.source);
        !self.is_loading()
            && sources.all(|source| source.is_detecting_changes())
            && self.reports.changes.borrow().slots_to_rescan.is_empty()
    }

    fn is_loading(&self) -> bool {
        self.readers
            .values()
            .any(|reader| !matches!(*reader.source.snapshot.borrow(), Snapshot::Unused))
    }

    /// The largest replication lag of any listener at the last poll, in bytes.
    fn lag_bytes(&self) -> u64 {
        let lags = self.source.layout.masters().filter_map(|master| {
            match &*self.readers.get(&*master.history_id())?.source.position.borrow() {
                Position::Stream { offset, .. } => {
                    master.info.replication_stream().1.checked_sub(*offset)
                }
                _ => None,
            }
        });
        lags.max().unwrap_or(0)
    }

    /// Acts on the source's layout, which the caller has refreshed, and polls the target.
    pub(super) async fn apply_layout_changes(&mut self) -> CliResult {
        if self.source.layout.colocation().is_some_and(|it| it.rules != self.colocation.rules) {
            return Err(CliError::unfinished(
                "the colocation rules of the source have changed, so the target is no longer \
                 updated; run the command again with --replace",
            ));
        }
        self.update_owners(false);
        self.target.poll().await?;
        self.check_target_cluster()?;
        let mut layouts = [&self.source.layout, &self.target.layout].into_iter();
        let unserved = layouts
            .find(|layout| !layout.is_served())
            .and_then(|layout| layout.instability_reason());
        self.outage.check(unserved, OUTAGE_TIMEOUT)
    }

    /// Starts listeners for the masters that own slots now, and invalidates the slots whose owner
    /// has changed.
    fn update_owners(&mut self, is_initial: bool) {
        let layout = &self.source.layout;
        let histories: Vec<Rc<str>> =
            layout.servers.iter().map(|server| server.history_id().into()).collect();
        let mut moved_slots = SlotSet::default();
        for (slot, (owner, claimant)) in Slot::all().zip(self.owners.iter_mut().zip(&layout.owners))
        {
            let Some(index) = *claimant else { continue };
            let (server, history) = (&layout.servers[index], &histories[index]);
            if owner.as_ref() == Some(history) {
                continue;
            }
            if let Some(old) = owner
                .replace(Rc::clone(history))
                .and_then(|old_history| self.readers.get(&old_history))
            {
                old.source.slots.borrow_mut().remove(slot);
            }
            let reader = self.readers.entry(Rc::clone(history)).or_insert_with(|| {
                // Load an RDB file only at the start, because a later one could overwrite newer
                // values. Loading does not record the keys in `written_keys`, and Quoris writes the
                // file in the format of Redis 7.0, which cannot hold everything.
                let loads_file =
                    is_initial && self.written_keys.is_none() && !server.info.is_quoris();
                let snapshot = if loads_file { Snapshot::Pending } else { Snapshot::Unused };
                let (endpoint, connector) = (server.endpoint.clone(), &self.source.connector);
                SourceReader::new(Source::new(endpoint, connector, snapshot, &self.reports))
            });
            reader.source.slots.borrow_mut().insert(slot);
            moved_slots.insert(slot);
        }
        self.readers.retain(|_, reader| !reader.source.slots.borrow().is_empty());
        for index in layout.owners.iter().flatten().collect::<BTreeSet<_>>() {
            let source = &self.readers[&histories[*index]].source;
            source.endpoint.replace(layout.servers[*index].endpoint.clone());
        }
        if !is_initial && !moved_slots.is_empty() {
            self.reports.changes.borrow_mut().invalidate(&moved_slots);
        }
    }

    /// Reacts to the ways in which a target loses what was copied: eviction, a discarded index, and
    /// the failover or restart of a Redis.
    fn check_target_cluster(&mut self) -> CliResult {
        let layout = &self.target.layout;
        for master in layout.masters() {
            let before =
                self.initial_evictions.get(master.info.text("run_id")).copied().unwrap_or(0);
            if let evicted @ 1.. = master.info.number("evicted_keys").saturating_sub(before) {
                return Err(CliError::unfinished(format!(
                    "{} has evicted {}; raise its maxmemory",
                    master.endpoint,
                    pluralize(evicted, "key")
                )));
            }
            if master.info.number(FAILED_INDEXES) > 0 {
                return Err(CliError::unfinished(format!(
                    "{} has discarded a search index; see `cluster-cli doctor`",
                    master.endpoint
                )));
            }
        }
        if layout.is_served() {
            let histories: BTreeSet<String> = layout.masters().map(Server::history_id).collect();
            let is_quoris = layout.masters().all(|master| master.info.is_quoris());
            if !is_quoris && !self.target_histories.is_subset(&histories) {
                self.readers.values().for_each(|reader| reader.source.invalidate());
            }
            self.target_histories = histories;
            self.target_dump_version =
                layout.masters().map(|master| master.info.dump_version()).min().unwrap_or(0);
        }
        Ok(())
    }

    fn show_progress(&mut self, has_full_copy: bool) {
        if !has_full_copy {
            let received =
                self.readers.values().map(|reader| reader.source.received_bytes.get()).sum();
            if self.progress.is_live() && received > 0 {
                self.progress.step(format!("receiving the RDB file: {}", format_bytes(received)));
            }
        } else if !self.reports.changes.borrow().slots_to_check_for_deletions.is_empty() {
            self.progress.step("looking for keys that the source lacks");
        } else if self.verifier.is_comparing_all() {
            self.progress.step("comparing all keys");
        } else if self.progress.is_live() {
            let (copied, pending) =
                (format_count(self.copied_changes), format_count(self.backlog() as u64));
            self.progress.step(format!("replicating: {copied} changes copied, {pending} pending"));
        } else {
            self.progress.step("replicating");
        }
    }

    /// Does some of the pending work, and returns whether there was any that could be done. With
    /// `ignore_cooldowns`, large values that have just been copied do not wait.
    pub(super) async fn step(&mut self, ignore_cooldowns: bool) -> CliResult<bool> {
        if let Some(error) = self.reports.error.take() {
            return Err(error);
        }
        // Files go first, because they would overwrite newer values.
        if self.is_loading() {
            let result = catch_retryable(self.load_next_file().await)?;
            self.last_error = result.as_ref().err().cloned();
            return Ok(result.unwrap_or(false));
        }
        let resynced = self.resync().await;
        self.last_error = catch_retryable(resynced)?.err();
        let keys = self.reports.changes.borrow_mut().take(BATCH_KEYS, ignore_cooldowns);
        let copied = self.copy_keys(keys).await?;
        self.copied_changes += copied as u64;
        Ok(copied > 0)
    }

    /// Loads one RDB file that has arrived completely. Returns whether there was one.
    async fn load_next_file(&mut self) -> CliResult<bool> {
        for SourceReader { source, .. } in self.readers.values() {
            let (path, len) = match &*source.snapshot.borrow() {
                Snapshot::Ready(path, len) => (Rc::clone(path), *len),
                _ => continue,
            };
            let name = source.endpoint().to_string();
            let Some(master) = self.target.layout.masters().next() else { return Ok(false) };
            let rdb_decoder = Connection::open(&master.endpoint, &self.target.connector).await?;
            let (writer, progress) = (&mut self.writer, &mut self.progress);
            let file = (&**path, len, name.as_str());
            // An aborted migration can leave outdated keys on a master that does not own their
            // slot.
            let slots = to_ranges(source.slots.borrow().iter());
            let slots = (&slots[..], &self.colocation);
            match restore::load_file(file, rdb_decoder, self.selection, slots, writer, progress)
                .await
            {
                // A file cannot be read beyond a value that the target cannot decode, but a scan
                // can skip it or read it by its type.
                Err(error) if error.code == ErrorCode::Aborted => {
                    self.progress.step(format!("cannot load the RDB file of {name}; scanning"));
                    source.invalidate();
                }
                result => self.copied_keys += result?,
            }
            source.snapshot.replace(Snapshot::Unused);
            return Ok(true);
        }
        Ok(false)
    }

    /// Handles the changes whose keys are not known. Work that fails stays pending.
    async fn resync(&mut self) -> CliResult {
        if !self.source.layout.is_served() || !self.target.layout.is_served() {
            return Ok(());
        }
        let reports = Rc::clone(&self.reports);
        let sources: Vec<_> =
            self.readers.values().map(|reader| Rc::clone(&reader.source)).collect();
        if sources.iter().any(|source| !source.is_detecting_changes()) {
            return Ok(());
        }
        // Each set is taken before its scan, so that a change during the scan causes another one.
        if self.written_keys.is_some() || self.target.layout.instability.is_none() {
            let slots = take(&mut reports.changes.borrow_mut().slots_to_check_for_deletions);
            let result = self.find_deleted_keys(&slots).await;
            if !matches!(result, Ok(true)) {
                reports.changes.borrow_mut().slots_to_check_for_deletions.insert_all(&slots);
            }
            result?;
        }
        for source in sources {
            let slots: SlotSet = reports
                .changes
                .borrow()
                .slots_to_rescan
                .iter()
                .filter(|slot| source.slots.borrow().contains(*slot))
                .collect();
            if slots.is_empty() {
                continue;
            }
            for slot in slots.iter() {
                reports.changes.borrow_mut().slots_to_rescan.remove(slot);
            }
            let scanned = self.copy_slots(&source, &slots).await;
            scanned
                .inspect_err(|_| reports.changes.borrow_mut().slots_to_rescan.insert_all(&slots))?;
        }
        if replace(&mut reports.changes.borrow_mut().definitions_changed, false) {
            let mut copied = self.functions.copy(&self.source, &self.target).await;
            if copied.is_ok() {
                copied = self.copy_indexes().await;
            }
            copied.inspect_err(|_| reports.changes.borrow_mut().definitions_changed = true)?;
        }
        Ok(())
    }

    /// Copies all keys that a source has in `slots`.
    async fn copy_slots(&mut self, source: &Source, slots: &SlotSet) -> CliResult {
        let mut scan = Scan::new(source.connect().await?).await?;
        let (name, mut seen) = (source.endpoint(), 0);
        while let Some(mut keys) = scan.next().await? {
            seen += keys.len() as u64;
            keys.retain(|(db, key)| slots.contains(self.colocation.slot_of(*db, key)));
            self.copied_keys += self.copy_keys(keys).await? as u64;
            let tenths = (seen * 10).checked_div(scan.total).unwrap_or(10).min(10);
            self.progress.step(format!("{name}: {} % of the keys", tenths * 10));
        }
        Ok(())
    }

    /// Finds target keys whose source keys in `slots` were deleted, and marks them dirty. Returns
    /// false if the target has resharded meanwhile, so that a key may have been missed.
    async fn find_deleted_keys(&mut self, slots: &SlotSet) -> CliResult<bool> {
        let colocation = self.colocation.clone();
        let is_affected = |(db, key): &DbKey| slots.contains(colocation.slot_of(*db, key));
        if slots.is_empty() {
            return Ok(true);
        }
        let omitted: Vec<DbKey> =
            self.omitted_keys.iter().filter(|key| is_affected(key)).cloned().collect();
        for keys in omitted.chunks(BATCH_KEYS) {
            self.mark_dirty_if_missing(keys).await?;
        }
        if let Some(written) = &self.written_keys {
            let keys: Vec<DbKey> = written.iter().filter(|key| is_affected(key)).cloned().collect();
            for keys in keys.chunks(BATCH_KEYS) {
                self.mark_dirty_if_missing(keys).await?;
            }
            return Ok(true);
        }
        let before = self.target.layout.ownership();
        let masters: Vec<_> =
            self.target.layout.masters().map(|master| master.endpoint.clone()).collect();
        for master in masters {
            let mut scan = Scan::new(self.target.connect(&master).await?).await?;
            while let Some(keys) = scan.next().await? {
                let source_keys =
                    keys.iter().flat_map(|(db, key)| self.selection.source_keys(*db, key));
                let missing =
                    self.retain_missing(source_keys.filter(is_affected).collect()).await?;
                self.mark_surplus(&missing).await?;
            }
        }
        self.target.poll().await?;
        Ok(self.target.layout.instability.is_none() && self.target.layout.ownership() == before)
    }

    /// Marks selected keys that the source lacks as dirty, which deletes their copies, except for
    /// those of a type that the source cannot hold.
    async fn mark_surplus(&mut self, source_keys: &[DbKey]) -> CliResult {
        let target_keys =
            source_keys.iter().filter_map(|(db, key)| self.selection.map_key(*db, key));
        let target_keys: Vec<DbKey> = target_keys.collect();
        let types = read_types(&mut self.writer, &target_keys).await?;
        for (target_key, type_name) in target_keys.into_iter().zip(types) {
            if is_unsupported(&type_name, &self.source_types) {
                self.kept_keys.insert(target_key);
            } else {
                self.kept_keys.remove(&target_key);
            }
        }
        let mut changes = self.reports.changes.borrow_mut();
        source_keys.iter().for_each(|(db, key)| changes.mark_dirty(*db, key));
        Ok(())
    }

    /// Records that the value of a source key is being copied.
    pub(super) fn record_copied(&mut self, key: &DbKey, bytes: usize, is_stream: bool) {
        self.reports.changes.borrow_mut().start_cooldown(key, bytes);
        self.verifier.clear(key, self.selection);
        self.omitted_keys.remove(key);
        if let Some(written) = &mut self.written_keys {
            written.insert(key.clone());
        }
        let is_tracked = |reader: &SourceReader| {
            matches!(*reader.source.position.borrow(), Position::Tracking { .. })
        };
        if is_stream && self.readers.values().any(is_tracked) {
            self.tracked_streams.insert(key.clone());
        }
    }

    /// Records that a source key no longer exists.
    pub(super) fn record_deleted(&mut self, key: &DbKey) {
        self.verifier.clear(key, self.selection);
        self.tracked_streams.remove(key);
        self.omitted_keys.remove(key);
        if let Some(written) = &mut self.written_keys {
            written.remove(key);
        }
    }

    /// Records that the value of a source key cannot be copied. Fails unless that is allowed.
    pub(super) fn record_omitted(&mut self, key: &DbKey, reason: &str) -> CliResult {
        self.report_omission(&format_key(key), reason)?;
        self.omitted_keys.insert(key.clone());
        Ok(())
    }

    /// Fails unless omissions are allowed, and otherwise warns once for each reason.
    pub(super) fn report_omission(&mut self, item: &str, reason: &str) -> CliResult {
        if !self.allows_omissions {
            return Err(CliError::unfinished(format!(
                "cannot copy {item}: {reason}; leave it out with --exclude or --allow-omissions"
            )));
        }
        if self.reported_omissions.insert(reason.to_owned()) {
            self.progress.warn(&format!("not copied: {item} and any like it: {reason}"));
        }
        Ok(())
    }
}
