//! Log recovery. After a power failure, the recovered log is a prefix of a log that has existed
//! since the last sync, and has every synced record. After damage to its files, the log refuses to
//! open or is a prefix of a log that has existed at some time.
//!
//! An input is a sequence of operations of three bytes: an opcode and two operands.

use std::collections::BTreeSet;
use std::fmt::Debug;
use std::path::Path;

use quoris_engine::Rng;
use quoris_storage::{Log, LogError, LogOptions, MemoryDisk, OpenMode, Record, RecordKind, Stamp};
use quoris_types::{LogIndex, Term};

const DIR: &str = "/aof";
/// Small enough that a few operations roll, recycle and defer.
const OPTIONS: LogOptions =
    LogOptions { segment_bytes: 400, spare_bytes: 1500, cache_bytes: 300, deferred_bytes: 100 };
const OPERATIONS_MAX: usize = 64;

/// A model of the records written to a log. A record's seed is its unique serial number.
#[derive(Default)]
pub struct History {
    /// By serial number: the record, and the serial number of the record that it was appended to,
    /// unless that was purged.
    appended: Vec<(Record, Option<u64>)>,
    /// The records in the log.
    current: Vec<Record>,
    /// The records that were synced and have not been truncated since.
    durable: Vec<Record>,
    /// The serial numbers of the records that were in the log at any time since the last sync.
    recoverable: BTreeSet<u64>,
}

impl History {
    pub fn append(&mut self, index: u64, term: u64, payload_len: u8) -> Record {
        let serial = self.appended.len() as u64;
        let stamp = Stamp { seed: serial, ..Stamp::default() };
        let payload = vec![serial as u8; payload_len.into()].into();
        let record = Record {
            index: LogIndex(index),
            term: Term(term),
            kind: RecordKind::Batch,
            stamp,
            payload,
        };
        self.appended.push((record.clone(), self.current.last().map(|last| last.stamp.seed)));
        self.current.push(record.clone());
        self.recoverable.insert(serial);
        record
    }

    /// Discards the records from `index` on.
    pub fn truncate(&mut self, index: u64) {
        self.current.retain(|record| record.index < LogIndex(index));
        self.durable.retain(|record| record.index < LogIndex(index));
    }

    pub fn sync(&mut self) {
        self.durable.clone_from(&self.current);
        self.recoverable = self.current.iter().map(|record| record.stamp.seed).collect();
    }

    /// Asserts that `records` start at `first_index` and were once in the log in this order.
    pub fn assert_prefix(&self, records: &[Record], first_index: u64) {
        let mut previous = None;
        for (record, index) in records.iter().zip(first_index..) {
            let (original, predecessor) = &self.appended[record.stamp.seed as usize];
            assert_eq!(
                (record, record.index),
                (original, LogIndex(index)),
                "a record is not as appended"
            );
            let is_successor = previous.zip(*predecessor).is_none_or(|(a, b)| a == b);
            assert!(is_successor, "two histories are mixed");
            previous = Some(record.stamp.seed);
        }
    }

    /// Asserts that `records` reflect every append and truncation before the last sync.
    pub fn assert_durable(&self, records: &[Record], first_index: u64) {
        for record in self.durable.iter().filter(|record| record.index >= LogIndex(first_index)) {
            assert!(records.contains(record), "the synced record {} is lost", record.index);
        }
        for record in records {
            let is_recoverable = self.recoverable.contains(&record.stamp.seed);
            assert!(is_recoverable, "the discarded record {} has reappeared", record.index);
        }
    }
}

struct Node {
    disk: MemoryDisk,
    log: Log,
    history: History,
    term: u64,
    /// The first index after the last completed purge.
    first_index: u64,
    /// Disk operations may fail.
    is_power_failing: bool,
}

pub fn check(input: &[u8]) -> bool {
    let disk = MemoryDisk::new();
    let log = open(&disk).expect("an empty log opens");
    let history = History::default();
    let mut node = Node { disk, log, history, term: 1, first_index: 0, is_power_failing: false };
    for &[opcode, a, b] in input.as_chunks::<3>().0.iter().take(OPERATIONS_MAX) {
        match opcode % 16 {
            0..=4 => node.append(a, b),
            5 | 6 => node.truncate(a, b),
            7 | 8 => node.purge(a, b),
            9 | 10 => node.sync(b),
            11 if a < 128 => node.log.set_fsync_disabled(b % 2 == 1),
            11 => node.disk.set_slow(b % 2 == 1),
            12 => {
                node.disk.cut_power_after((a % 12).into());
                node.is_power_failing = true;
            }
            13 | 14 => node.crash(a, b),
            _ if node.damage(opcode / 16, a, b) => {}
            _ => return true,
        }
    }
    node.crash(0, input.len() as u8);
    !node.history.appended.is_empty()
}

fn open(disk: &MemoryDisk) -> Result<Log, LogError> {
    Log::open(disk.mount(), Path::new(DIR), OPTIONS)
}

impl Node {
    fn next_index(&self) -> u64 {
        self.first_index + self.history.current.len() as u64
    }

    fn append(&mut self, count: u8, payload_len: u8) {
        self.term += u64::from(count >= 128);
        let indexes = (self.next_index()..).take(1 + usize::from(count % 4));
        let records: Vec<_> =
            indexes.map(|index| self.history.append(index, self.term, payload_len / 2)).collect();
        let result = self.log.append(&records);
        self.succeeded(result, count);
    }

    fn truncate(&mut self, count: u8, seed: u8) {
        let index = self.next_index().saturating_sub((count % 16).into()).max(self.first_index);
        self.history.truncate(index);
        let result = self.log.truncate_after(LogIndex(index).previous());
        self.succeeded(result, seed);
    }

    /// May purge beyond the end of the log, as the installation of a snapshot does.
    fn purge(&mut self, count: u8, seed: u8) {
        let count = usize::from(count % 16);
        let index = self.first_index + count as u64;
        let term = self.history.current.get(count).map_or(self.term, |record| record.term.0);
        let result = self.log.purge_to(LogIndex(index), Term(term));
        if self.succeeded(result, seed) {
            self.first_index = index + 1;
            self.history.current.retain(|record| record.index > LogIndex(index));
        }
    }

    fn sync(&mut self, seed: u8) {
        let result = self.log.sync_ticket().run();
        if self.succeeded(result, seed) {
            self.history.sync();
        }
    }

    /// Restarts the node if an operation has failed, which only a power failure may cause.
    fn succeeded(&mut self, result: Result<(), impl Debug>, seed: u8) -> bool {
        let Err(error) = result else { return true };
        assert!(self.is_power_failing, "{error:?}");
        self.crash(0, seed);
        false
    }

    /// If `changes` is odd, the power fails again during recovery.
    fn crash(&mut self, changes: u8, seed: u8) {
        self.disk.crash(seed.into());
        if changes % 2 == 1 {
            self.disk.cut_power_after((changes / 2 % 8).into());
            let interrupted = open(&self.disk).map(drop);
            assert!(matches!(interrupted, Ok(()) | Err(LogError::Io { .. })), "{interrupted:?}");
            self.disk.crash((!seed).into());
        }
        let log = open(&self.disk).expect("a power failure is not corruption");
        let (records, first_index) = contents(&log);
        assert!(first_index >= self.first_index, "a completed purge is lost");
        self.history.assert_durable(&records, first_index);
        self.resume(log);
    }

    /// Damages one file after a crash. Returns false if the log then refuses to open.
    fn damage(&mut self, kind: u8, file: u8, position: u8) -> bool {
        self.disk.crash(position.into());
        let disk = self.disk.mount();
        let damage_file = |name: &String| {
            let path = Path::new(DIR).join(name);
            let handle = disk.open(&path, OpenMode::ReadWrite)?;
            let offset = handle.len()? * u64::from(position) / 256;
            match kind % 4 {
                0 if !handle.is_empty()? => self.disk.corrupt(&path, offset, 1 << (file / 32))?,
                1 => handle.write_all_at(&[0; 64], offset)?,
                2 => handle.set_len(offset)?,
                _ => return disk.remove_file(&path).and_then(|()| disk.sync_dir(Path::new(DIR))),
            }
            handle.sync_data()
        };
        let names = disk.list(Path::new(DIR)).expect("the directory is durable");
        if let Some(name) = names.get(usize::from(file) % names.len().max(1)) {
            damage_file(name).expect("the disk works after a crash");
        }
        match open(&self.disk) {
            Ok(log) => self.resume(log),
            Err(LogError::Corrupt { .. } | LogError::InvalidSegment { .. }) => return false,
            Err(error) => panic!("damage is not reported as such: {error}"),
        }
        true
    }

    /// Continues with a recovered log.
    fn resume(&mut self, log: Log) {
        let (records, first_index) = contents(&log);
        self.history.assert_prefix(&records, first_index);
        let last = records.last().map(|record| (record.index, record.term));
        assert_eq!(log.last(), last.or(log.purged()));
        (self.log, self.history.current, self.first_index) = (log, records, first_index);
        self.is_power_failing = false;
        self.sync(0);
    }
}

/// Returns the records of a log, and the first index that is not purged.
fn contents(log: &Log) -> (Vec<Record>, u64) {
    let records =
        log.read(LogIndex::FIRST, LogIndex::MAX, usize::MAX).expect("a recovered log is readable");
    (records, log.purged().map_or(0, |(index, _)| index.next().0))
}

pub fn seeds() -> Vec<Vec<u8>> {
    let operations = |seed| {
        let mut rng = Rng::new(seed);
        (0..3 * OPERATIONS_MAX / 2).map(|_| rng.next_u64() as u8).collect()
    };
    (0..100).map(operations).collect()
}
