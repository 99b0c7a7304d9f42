//! Model-based test of the metadata store against a map, including crashes.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use proptest::prelude::*;
use quoris_storage::disk::Fault;
use quoris_storage::{
    Compaction, DataDir, Disk, MemoryDisk, Meta, MetaError, OpenMode, RealDisk, open_meta,
};

type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

const DIR: &str = "/data/meta";

#[derive(Clone, Debug)]
enum Op {
    /// A key and the size of its value.
    Put(u8, u16),
    Delete(u8),
    Flush,
    /// The seed that decides which unsynced data is lost.
    Crash(u64),
    /// The number of disk changes until the power fails, and the seed of that crash.
    CutPower(u8, u64),
}

fn ops() -> impl Strategy<Value = Vec<Op>> {
    let op = prop_oneof![
        6 => (0..12u8, 0..5000u16).prop_map(|(key, size)| Op::Put(key, size)),
        2 => (0..12u8).prop_map(Op::Delete),
        2 => Just(Op::Flush),
        1 => any::<u64>().prop_map(Op::Crash),
        1 => (0..8u8, any::<u64>()).prop_map(|(changes, seed)| Op::CutPower(changes, seed)),
    ];
    prop::collection::vec(op, 1..120)
}

fn content(meta: &Meta) -> Pairs {
    meta.scan(b"").into_iter().collect()
}

struct Harness {
    disk: MemoryDisk,
    meta: Meta,
    current: Pairs,
    /// The states that recovery may yield.
    possible: Vec<Pairs>,
    /// The seed of the crash that follows a scheduled power failure.
    crash_seed: Option<u64>,
}

impl Harness {
    fn run(&mut self, op: &Op) {
        match *op {
            Op::Put(key, size) => {
                let value = vec![key; usize::from(size)];
                self.current.insert(vec![key], value.clone());
                self.possible.push(self.current.clone());
                let outcome = self.meta.put(&[key], &value);
                self.check_outcome(outcome, false);
            }
            Op::Delete(key) => {
                self.current.remove([key].as_slice());
                self.possible.push(self.current.clone());
                let outcome = self.meta.delete(&[key]);
                self.check_outcome(outcome, false);
            }
            Op::Flush => {
                let outcome = self.meta.flush();
                self.check_outcome(outcome, true);
            }
            Op::Crash(seed) => self.crash(seed),
            Op::CutPower(changes, seed) if self.crash_seed.is_none() => {
                self.disk.cut_power_after(u64::from(changes));
                self.crash_seed = Some(seed);
            }
            Op::CutPower(..) => {}
        }
    }

    fn check_outcome(&mut self, outcome: Result<(), MetaError>, durable: bool) {
        match (outcome, self.crash_seed) {
            (Ok(()), _) => {
                assert_eq!(content(&self.meta), self.current);
                if durable {
                    self.possible = vec![self.current.clone()];
                }
            }
            (Err(_), Some(seed)) => self.crash(seed),
            (Err(error), None) => panic!("unexpected error: {error}"),
        }
    }

    fn crash(&mut self, seed: u64) {
        self.crash_seed = None;
        self.disk.crash(seed);
        self.meta = Meta::open(self.disk.mount(), Path::new(DIR)).unwrap();
        let recovered = content(&self.meta);
        assert!(self.possible.contains(&recovered), "recovery yielded an impossible state");
        self.possible = vec![recovered.clone()];
        self.current = recovered;
    }
}

proptest! {
    #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn crash_keeps_all_flushed_changes(ops in ops()) {
        let disk = MemoryDisk::new();
        let meta = Meta::open(disk.mount(), Path::new(DIR)).unwrap();
        let mut harness = Harness {
            disk, meta, current: Pairs::new(), possible: vec![Pairs::new()], crash_seed: None,
        };
        for op in &ops {
            harness.run(op);
        }
        harness.crash(harness.crash_seed.unwrap_or(3));
    }
}

#[test]
fn store_is_an_ordered_map_that_survives_reopening() {
    let disk = MemoryDisk::new();
    let open = || Meta::open(disk.mount(), Path::new(DIR)).unwrap();
    let meta = open();
    for key in ["b/2", "a/1", "b/1", "b", "c"] {
        meta.put(key.as_bytes(), format!("value of {key}").as_bytes()).unwrap();
    }
    meta.put(b"c", b"").unwrap();
    meta.delete(b"a/1").unwrap();
    meta.delete(b"never there").unwrap();
    meta.put_durable(b"z", &[0, 255]).unwrap();
    drop(meta);
    let meta = open();
    assert_eq!(meta.get(b"c"), Some(vec![]));
    assert_eq!(meta.get(b"a/1"), None);
    assert_eq!(meta.get(b"z"), Some(vec![0, 255]));
    let scanned = meta.scan(b"b/");
    let expected = [("b/1", "value of b/1"), ("b/2", "value of b/2")];
    let expected = expected.map(|(key, value)| (key.into(), value.into()));
    assert_eq!(scanned, expected);
    assert_eq!(meta.scan(b"").len(), 5);
}

#[test]
fn writes_continue_during_background_compaction() {
    let directory = tempfile::tempdir().unwrap();
    let open = || {
        Meta::open_with_compaction(Arc::new(RealDisk), directory.path(), Compaction::Thread)
            .unwrap()
    };
    let mut expected = Pairs::new();
    for run in 0..3u8 {
        let meta = open();
        assert!(content(&meta) == expected, "run {run}");
        for round in 0..2000u32 {
            let (key, value) = (vec![round as u8 % 7, run], round.to_le_bytes().repeat(200));
            meta.put(&key, &value).unwrap();
            if round % 50 == 0 {
                meta.flush().unwrap();
            }
            expected.insert(key, value);
        }
    }
    assert!(content(&open()) == expected);
    let len = std::fs::metadata(directory.path().join("meta.log")).unwrap().len();
    assert!(len < 3 * 2000 * 800, "the file was never compacted: {len} bytes");
}

#[test]
fn failed_compaction_is_retried() {
    let directory = tempfile::tempdir().unwrap();
    let meta = Meta::open(Arc::new(RealDisk), directory.path()).unwrap();
    let blocking_dir = directory.path().join("meta.tmp");
    std::fs::create_dir(&blocking_dir).unwrap();
    let len = || std::fs::metadata(directory.path().join("meta.log")).unwrap().len();
    let put = |times: u32| (0..times).for_each(|_| meta.put_durable(b"key", &[7; 1000]).unwrap());
    put(100);
    assert!(len() > 100_000);
    std::fs::remove_dir(&blocking_dir).unwrap();
    put(100);
    assert!(len() < 100_000, "{} bytes", len());
}

#[test]
fn file_size_is_bounded_under_overwrites() {
    let disk = MemoryDisk::new();
    let meta = Meta::open(disk.mount(), Path::new(DIR)).unwrap();
    for round in 0..1000u32 {
        meta.put(b"vote", &[round.to_le_bytes(); 100].concat()).unwrap();
    }
    let file = disk.open(&Path::new(DIR).join("meta.log"), OpenMode::Read).unwrap();
    assert!(file.len().unwrap() < 130 * 1024);
    assert_eq!(meta.get(b"vote"), Some([999u32.to_le_bytes(); 100].concat()));
}

#[test]
fn corruption_and_sync_failure_are_reported() {
    let disk = MemoryDisk::new();
    let path = Path::new(DIR).join("meta.log");
    let meta = Meta::open(disk.mount(), Path::new(DIR)).unwrap();
    meta.put_durable(b"a", b"1").unwrap();
    meta.put_durable(b"b", b"2").unwrap();
    disk.corrupt(&path, 20, 1).unwrap();
    let error = Meta::open(disk.mount(), Path::new(DIR)).err().unwrap();
    assert!(matches!(error, MetaError::Corrupt { .. }));
    assert!(error.to_string().starts_with("/data/meta/meta.log: damaged"), "{error}");
    disk.corrupt(&path, 20, 1).unwrap();
    let meta = Meta::open(disk.mount(), Path::new(DIR)).unwrap();
    disk.fail_syncs(Fault::Io, 1);
    assert!(matches!(meta.put_durable(b"c", b"3"), Err(MetaError::Io { .. })));
    assert!(matches!(meta.put_durable(b"c", b"3"), Err(MetaError::Failed { .. })));
}

#[test]
fn writes_after_a_full_disk_report_the_same_kind_of_error() {
    let disk = MemoryDisk::new();
    let meta = Meta::open(disk.mount(), Path::new(DIR)).unwrap();
    disk.fail_writes(Fault::NoSpace, 1);
    for _ in 0..2 {
        let error = std::io::Error::from(meta.put(b"a", b"1").unwrap_err());
        assert_eq!(error.kind(), std::io::ErrorKind::StorageFull);
    }
}

#[test]
fn changes_recovered_after_a_failed_sync_survive_power_failure() {
    for seed in 0..20 {
        let disk = MemoryDisk::new();
        let meta = Meta::open(disk.mount(), Path::new(DIR)).unwrap();
        meta.put_durable(b"a", b"1").unwrap();
        disk.fail_syncs(Fault::Io, 1);
        assert!(meta.put_durable(b"b", b"2").is_err());
        disk.unmount();
        let meta = Meta::open(disk.mount(), Path::new(DIR)).unwrap();
        assert_eq!(meta.get(b"b").as_deref(), Some(&b"2"[..]));
        meta.put_durable(b"c", b"3").unwrap();
        disk.crash(seed);
        let meta = Meta::open(disk.mount(), Path::new(DIR)).unwrap();
        for (key, value) in [(b"a", b"1"), (b"b", b"2"), (b"c", b"3")] {
            assert_eq!(meta.get(key).as_deref(), Some(&value[..]), "seed {seed}");
        }
    }
}

#[test]
fn missing_metadata_next_to_a_log_is_an_error() {
    let disk = MemoryDisk::new().mount();
    let data = DataDir::open(&disk, Path::new("/data"), [7; 20]).unwrap();
    let start = || open_meta(&disk, &data, Compaction::Inline);
    drop(start().unwrap());
    disk.create_dir_all(&data.aof_dir()).unwrap();
    drop(start().unwrap());
    disk.remove_file(Path::new("/data/meta/meta.log")).unwrap();
    let error = start().err().unwrap();
    assert!(matches!(&error, MetaError::Missing { .. }), "{error}");
    assert!(error.to_string().starts_with("/data/meta/meta.log: missing"), "{error}");
}
