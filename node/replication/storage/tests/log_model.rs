//! Model-based test of the log against a list, with random operations and crashes.
//!
//! The model keeps every state of the log since the last sync, with later purges applied, because
//! those are durable immediately. Recovery after a crash must yield one of these states: never an
//! older one, a mixture or an error.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use proptest::prelude::*;
use quoris_storage::{
    Disk, Log, LogError, LogOptions, MemoryDisk, Record, RecordKind, Stamp, SyncTicket,
};
use quoris_types::{LogIndex, Term};

const DIR: &str = "/data/aof";
const OPTIONS: LogOptions =
    LogOptions { segment_bytes: 600, spare_bytes: 2000, cache_bytes: 400, deferred_bytes: 90 };

#[derive(Clone, Debug)]
enum Op {
    Append {
        count: u8,
        payload_len: u8,
        starts_new_term: bool,
    },
    /// Keeps `kept / 256` of the records.
    Truncate {
        kept: u8,
    },
    /// Purges `parts / 128` of the records. Larger values purge beyond the end.
    Purge {
        parts: u8,
    },
    Sync,
    /// Takes a ticket, which runs at the next [`Op::EndSync`], as on a busy sync thread.
    BeginSync,
    EndSync,
    SetFsyncDisabled {
        is_disabled: bool,
    },
    /// Sets or clears I/O pressure on the disk.
    SetSlow {
        is_slow: bool,
    },
    Reopen,
    Crash {
        seed: u64,
    },
    /// The power fails after this many changes to the disk.
    CutPower {
        changes: u8,
        seed: u64,
    },
    Read {
        from: u8,
        len: u8,
        max_bytes: u16,
    },
}

fn ops() -> impl Strategy<Value = Vec<Op>> {
    let op = prop_oneof![
        6 => (1..6u8, 0..120u8, any::<bool>()).prop_map(|(count, payload_len, starts_new_term)| {
            Op::Append { count, payload_len, starts_new_term }
        }),
        2 => any::<u8>().prop_map(|kept| Op::Truncate { kept }),
        2 => (0..140u8).prop_map(|parts| Op::Purge { parts }),
        2 => Just(Op::Sync),
        2 => Just(Op::BeginSync),
        2 => Just(Op::EndSync),
        1 => any::<bool>().prop_map(|is_disabled| Op::SetFsyncDisabled { is_disabled }),
        1 => any::<bool>().prop_map(|is_slow| Op::SetSlow { is_slow }),
        1 => Just(Op::Reopen),
        1 => any::<u64>().prop_map(|seed| Op::Crash { seed }),
        1 => (0..12u8, any::<u64>()).prop_map(|(changes, seed)| Op::CutPower { changes, seed }),
        2 => (any::<u8>(), 0..40u8, 0..1000u16).prop_map(|(from, len, max_bytes)| {
            Op::Read { from, len, max_bytes }
        }),
    ];
    prop::collection::vec(op, 1..60)
}

/// The observable contents of a log.
#[derive(Clone, Debug, Default, PartialEq)]
struct Content {
    records: Vec<Record>,
    /// Index and term of the last purged record.
    purged: Option<(LogIndex, Term)>,
}

impl Content {
    fn from_log(log: &Log) -> Content {
        let records = log.read(LogIndex(0), LogIndex::MAX, usize::MAX).unwrap();
        Content { records, purged: log.purged() }
    }

    fn last(&self) -> Option<(LogIndex, Term)> {
        self.records.last().map(|record| (record.index, record.term)).or(self.purged)
    }

    fn fraction_len(&self, numerator: u8, denominator: usize) -> usize {
        self.records.len() * usize::from(numerator) / denominator
    }

    fn append(&mut self, record: Record) {
        self.records.push(record);
    }

    fn truncate(&mut self, last_kept: Option<LogIndex>) {
        self.records.retain(|record| last_kept.is_some_and(|kept| record.index <= kept));
    }

    fn purge(&mut self, position: (LogIndex, Term)) {
        self.purged = Some(position);
        self.records.retain(|record| record.index > position.0);
    }
}

struct Harness {
    disk: MemoryDisk,
    log: Log,
    held_ticket: Option<SyncTicket>,
    current: Content,
    /// The states that recovery may yield, including the current one.
    possible: Vec<Content>,
    /// The seed of the crash that follows once the power is out.
    crash_seed: Option<u64>,
    term: u64,
    /// Whether fsync has ever been disabled, so that reopening may not sync the log.
    was_fsync_disabled: bool,
    /// Which of the possible states is the first since the last truncation.
    first_since_truncation: usize,
}

impl Harness {
    fn new() -> Harness {
        let disk = MemoryDisk::new();
        let log = Log::open(disk.mount(), Path::new(DIR), OPTIONS).unwrap();
        let current = Content::default();
        Harness {
            disk,
            log,
            held_ticket: None,
            possible: vec![current.clone()],
            current,
            crash_seed: None,
            term: 1,
            was_fsync_disabled: false,
            first_since_truncation: 0,
        }
    }

    fn run(&mut self, op: &Op) {
        match *op {
            Op::Append { count, payload_len, starts_new_term } => {
                self.append(count, payload_len, starts_new_term)
            }
            Op::Truncate { kept } => self.truncate(kept),
            Op::Purge { parts } => self.purge(parts),
            Op::Sync => {
                let outcome = self.log.sync_ticket().run();
                self.check_outcome(outcome.map_err(LogErrorOrIo::Io), true);
            }
            Op::BeginSync => self.held_ticket = Some(self.log.sync_ticket()),
            Op::EndSync => {
                let outcome = self.held_ticket.take().map_or(Ok(()), |ticket| ticket.run());
                self.check_outcome(outcome.map_err(LogErrorOrIo::Io), false);
            }
            Op::SetFsyncDisabled { is_disabled: relaxed } => {
                self.log.set_fsync_disabled(relaxed);
                self.was_fsync_disabled |= relaxed;
            }
            Op::SetSlow { is_slow: slow } => self.disk.set_slow(slow),
            Op::Reopen if self.crash_seed.is_none() => self.reopen(),
            Op::Crash { seed } => self.crash(seed),
            Op::CutPower { changes, seed } if self.crash_seed.is_none() => {
                self.disk.cut_power_after(u64::from(changes));
                self.crash_seed = Some(seed);
            }
            Op::Read { from, len, max_bytes } => self.read(from, len, max_bytes),
            Op::Reopen | Op::CutPower { .. } => {}
        }
    }

    fn append(&mut self, count: u8, payload_len: u8, starts_new_term: bool) {
        self.term += u64::from(starts_new_term);
        let first = self.current.last().map_or(LogIndex::FIRST, |(last, _)| last + 1);
        let records: Vec<Record> = first
            .onward()
            .take(count.into())
            .map(|index| record(index.0, self.term, payload_len))
            .collect();
        for record in &records {
            self.current.append(record.clone());
            self.possible.push(self.current.clone());
        }
        let outcome = self.log.append(&records);
        self.check_outcome(outcome.map_err(LogErrorOrIo::Log), false);
    }

    fn truncate(&mut self, kept: u8) {
        let kept = self.current.fraction_len(kept, 256);
        let last_kept = match kept.checked_sub(1) {
            Some(position) => Some(self.current.records[position].index),
            None => self.current.purged.map(|(index, _)| index),
        };
        if self.current.last().map(|(last, _)| last) > last_kept {
            self.first_since_truncation = self.possible.len();
        }
        self.current.truncate(last_kept);
        self.possible.push(self.current.clone());
        let outcome = self.log.truncate_after(last_kept);
        self.check_outcome(outcome.map_err(LogErrorOrIo::Log), false);
    }

    fn purge(&mut self, parts: u8) {
        let last_purged = self.current.fraction_len(parts, 128);
        let position = match self.current.records.get(last_purged) {
            Some(record) => (record.index, record.term),
            None => (
                self.current.last().map_or(LogIndex::FIRST, |(last, _)| last) + u64::from(parts),
                Term(self.term),
            ),
        };
        if self.current.purged.is_some_and(|(purged, _)| position.0 <= purged) {
            return;
        }
        self.current.purge(position);
        let before = std::mem::replace(&mut self.possible, vec![self.current.clone()]);
        // A purge first makes earlier truncations durable.
        let purged = before[self.first_since_truncation..].iter().cloned().map(|mut state| {
            state.purge(position);
            state
        });
        self.possible.extend(purged);
        let outcome = self.log.purge_to(position.0, position.1);
        if outcome.is_err() {
            self.possible.extend(before);
        }
        self.first_since_truncation = 0;
        self.check_outcome(outcome.map_err(LogErrorOrIo::Log), false);
    }

    /// After a success the log must agree with the model; after a failure the
    /// power must be out, and the node restarts.
    fn check_outcome(&mut self, outcome: Result<(), LogErrorOrIo>, synced: bool) {
        match (outcome, self.crash_seed) {
            (Ok(()), _) => {
                assert_eq!(self.log.last(), self.current.last());
                assert_eq!(self.log.purged(), self.current.purged);
                if synced {
                    self.possible = vec![self.current.clone()];
                    self.first_since_truncation = 0;
                }
            }
            (Err(_), Some(seed)) => self.crash(seed),
            (Err(error), None) => panic!("unexpected error: {error:?}"),
        }
    }

    fn reopen(&mut self) {
        self.held_ticket = None;
        // A deferred record exists only in memory until a ticket writes it.
        self.log.sync_ticket().write_deferred().unwrap();
        self.log = Log::open(self.disk.mount(), Path::new(DIR), OPTIONS).unwrap();
        assert_eq!(Content::from_log(&self.log), self.current);
        if !self.was_fsync_disabled {
            self.check_outcome(Ok(()), true);
        }
    }

    /// Crashes, starts again, perhaps crashes while starting, and starts.
    fn crash(&mut self, seed: u64) {
        (self.crash_seed, self.held_ticket) = (None, None);
        self.disk.crash(seed);
        if seed.is_multiple_of(3) {
            self.disk.cut_power_after(seed / 3 % 8);
            match Log::open(self.disk.mount(), Path::new(DIR), OPTIONS) {
                Ok(log) => self.check_recovered(&log),
                Err(LogError::Io { .. }) => {}
                Err(error) => panic!("a crash was reported as corruption: {error}"),
            }
            self.disk.crash(!seed);
        }
        self.log = Log::open(self.disk.mount(), Path::new(DIR), OPTIONS).unwrap();
        let log = Log::open(self.disk.mount(), Path::new(DIR), OPTIONS).unwrap();
        self.check_recovered(&log);
        assert_eq!(self.log.last(), self.current.last());
    }

    fn check_recovered(&mut self, log: &Log) {
        let recovered = Content::from_log(log);
        assert!(
            self.possible.contains(&recovered),
            "recovered {:?} purged {:?}, which is none of {:?}",
            recovered.last(),
            recovered.purged,
            self.possible
                .iter()
                .map(|state| (state.records.first().map(|r| r.index), state.last(), state.purged))
                .collect::<Vec<_>>(),
        );
        assert_eq!(log.last(), recovered.last());
        self.possible = vec![recovered.clone()];
        self.first_since_truncation = 0;
        self.current = recovered;
    }

    fn read(&self, from: u8, len: u8, max_bytes: u16) {
        let first = self.current.records.first().map_or(LogIndex::FIRST, |record| record.index);
        let from = LogIndex(first.0.saturating_sub(2)) + u64::from(from);
        let to = from + u64::from(len);
        let mut bytes = 0;
        let in_range =
            self.current.records.iter().filter(|record| (from..to).contains(&record.index));
        let expected: Vec<Record> = in_range
            .enumerate()
            .take_while(|(position, record)| {
                bytes += record.disk_bytes();
                *position == 0 || bytes <= u64::from(max_bytes)
            })
            .map(|(_, record)| record.clone())
            .collect();
        assert_eq!(self.log.read(from, to, usize::from(max_bytes)).unwrap(), expected);
    }
}

#[derive(Debug)]
enum LogErrorOrIo {
    #[expect(dead_code, reason = "shown by a failing test")]
    Log(LogError),
    #[expect(dead_code, reason = "shown by a failing test")]
    Io(std::io::Error),
}

fn record(index: u64, term: u64, payload_len: u8) -> Record {
    let kind = match index % 5 {
        0 => RecordKind::Blank,
        1 => RecordKind::Membership,
        _ => RecordKind::Batch,
    };
    let stamp = Stamp { now_ms: index * 10, seed: term, engine_version: 1 };
    let payload = Bytes::from(vec![payload_len; usize::from(payload_len)]);
    Record { index: LogIndex(index), term: Term(term), kind, stamp, payload }
}

/// The segment of the deferred record is unsynced from before a restart, or has been closed since.
#[test]
fn sync_keeps_the_deferred_records_that_were_appended_after_its_ticket() {
    let append = |count, payload_len| Op::Append { count, payload_len, starts_new_term: false };
    let disable_fsync = Op::SetFsyncDisabled { is_disabled: true };
    let restarted = [Op::Reopen, disable_fsync.clone(), Op::BeginSync, append(1, 100)];
    let rolled = [Op::BeginSync, append(1, 100), append(5, 80), append(1, 10)];
    for (ops, seed) in [restarted, rolled].iter().flat_map(|ops| (0..20).map(move |it| (ops, it))) {
        let mut harness = Harness::new();
        let (before, after) = ([disable_fsync.clone(), append(1, 10)], [Op::EndSync, Op::Sync]);
        before.iter().chain(ops).chain(&after).for_each(|op| harness.run(op));
        harness.crash(seed);
    }
}

/// The first truncation leaves a segment that has only purged records.
#[test]
fn truncation_to_the_purge_mark_is_atomic() {
    let append = |count, payload_len| Op::Append { count, payload_len, starts_new_term: false };
    let truncate = Op::Truncate { kept: 0 };
    let emptied = [append(5, 76), Op::Purge { parts: 0 }, truncate.clone()];
    let refilled = [append(5, 76), append(1, 0), Op::Sync];
    for (changes, seed) in (0..8).flat_map(|changes| (0..8).map(move |seed| (changes, seed))) {
        let mut harness = Harness::new();
        let interrupted = [Op::CutPower { changes, seed }, truncate.clone()];
        emptied.iter().chain(&refilled).chain(&interrupted).for_each(|op| harness.run(op));
        harness.crash(seed);
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::with_cases(10_000) })]

    #[test]
    fn recovery_yields_a_state_since_the_last_sync(ops in ops()) {
        let mut harness = Harness::new();
        for op in &ops {
            harness.run(op);
        }
        let seed = harness.crash_seed.unwrap_or(7);
        harness.crash(seed);
    }

    #[test]
    fn damage_before_the_last_record_is_refused_and_names_the_file(
        sizes in prop::collection::vec(0..200u8, 2..20),
        corrupt_at in any::<prop::sample::Index>(),
        bit in 0..8u32,
    ) {
        let disk = MemoryDisk::new();
        let mut log = Log::open(disk.mount(), Path::new(DIR), OPTIONS).unwrap();
        let mut records = Vec::new();
        for (index, size) in sizes.iter().enumerate() {
            records.push(record(index as u64, 1, *size));
            log.append(&records[index..]).unwrap();
            log.sync_ticket().run().unwrap();
        }
        drop(log);
        let files = file_sizes(&disk.mount());
        let bytes: u64 = files.iter().map(|(_, len)| len).sum();
        let mut position = corrupt_at.index(bytes as usize) as u64;
        let last_record = bytes - records.last().unwrap().disk_bytes();
        let is_only_record = files.last().unwrap().1 - (bytes - last_record) < 60;
        let last_header = bytes - files.last().unwrap().1;
        // No later record proves that the last write was synced, so corruption there looks like a
        // torn tail.
        let in_last_record = position >= last_record || is_only_record && position >= last_header;
        let (name, _) = files.iter().find(|(_, len)| position < *len || { position -= len; false }).unwrap();
        disk.corrupt(&Path::new(DIR).join(name), position, 1 << bit).unwrap();
        match Log::open(disk.mount(), Path::new(DIR), OPTIONS) {
            Ok(log) => {
                prop_assert!(in_last_record);
                prop_assert_eq!(log.read(LogIndex(0), LogIndex(100), usize::MAX).unwrap(), &records[..records.len() - 1]);
            }
            Err(error) => {
                prop_assert!(!in_last_record);
                prop_assert!(
                    matches!(error, LogError::Corrupt { .. } | LogError::InvalidSegment { .. }),
                    "{}", error
                );
                prop_assert!(error.to_string().contains(name), "{} in {}", error, name);
            }
        }
    }
}

fn file_sizes(disk: &Arc<dyn Disk>) -> Vec<(String, u64)> {
    let dir = Path::new(DIR);
    let names = disk.list(dir).unwrap();
    let len = |name: &String| disk.open(&dir.join(name), quoris_storage::OpenMode::Read)?.len();
    names.iter().map(|name| (name.clone(), len(name).unwrap())).collect()
}
