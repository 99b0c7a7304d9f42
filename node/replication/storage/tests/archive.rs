//! Tests of the log archive.

use std::panic::AssertUnwindSafe;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;
use quoris_storage::{
    Archive, Disk, Log, LogError, LogItem, LogOptions, LogTail, MemoryDisk, OpenMode, RealDisk,
    Record, RecordKind, Stamp, read_file,
};
use quoris_types::{LogIndex, Term};

const SMALL: LogOptions = LogOptions {
    segment_bytes: 400,
    spare_bytes: 1200,
    cache_bytes: 300,
    deferred_bytes: usize::MAX,
};

fn record(index: u64, term: u64) -> Record {
    let payload = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$8\r\n{index:08}\r\n");
    let stamp = Stamp { now_ms: 1_700_000_000_000 + index, seed: !index, engine_version: 3 };
    Record {
        index: LogIndex(index),
        term: Term(term),
        kind: RecordKind::Batch,
        stamp,
        payload: Bytes::from(payload),
    }
}

fn records(range: std::ops::Range<u64>, term: u64) -> Vec<Record> {
    range.map(|index| record(index, term)).collect()
}

/// A log and an archive on the same disk.
struct Fixture {
    disk: Arc<dyn Disk>,
    aof: std::path::PathBuf,
    log: Log,
    archive: Archive,
}

impl Fixture {
    fn new(disk: &Arc<dyn Disk>, dir: &Path) -> Fixture {
        let (aof, archives) = (dir.join("aof"), dir.join("archive"));
        disk.create_dir_all(&archives).unwrap();
        let log = Log::open(disk.clone(), &aof, SMALL).unwrap();
        let archive =
            Archive::new(disk.clone(), &archives, &quoris_storage::Timeline::of("shard", Term(0)));
        Fixture { disk: disk.clone(), aof, log, archive }
    }

    /// Archives the entries `from..=upto` in segments of about `bytes`.
    fn archive_entries(&self, mut from: u64, upto: u64, bytes: u64) {
        // Writes may have been deferred while the real disk was under pressure.
        self.log.sync_ticket().write_deferred().unwrap();
        while let Some(range) = self.log.archive_range(LogIndex(from), LogIndex(upto), bytes) {
            self.archive.add(&self.aof, &range, "n1").unwrap();
            from = range.last.next().0;
        }
    }

    fn archived_records(&self, from: u64) -> Vec<Record> {
        let mut records = Vec::new();
        let mut tail = LogTail::starting_at(self.disk.clone(), self.archive.dir(), LogIndex(from));
        let read = tail.read(|item| match item {
            LogItem::Record(record) => records.push(record),
            LogItem::Truncated { .. } => panic!("an archive contains no truncate records"),
        });
        read.unwrap();
        records
    }
}

fn on_both_disks(test: impl Fn(Fixture)) {
    test(Fixture::new(&(Arc::new(MemoryDisk::new()) as _), Path::new("/data")));
    let directory = tempfile::tempdir().unwrap();
    test(Fixture::new(&(Arc::new(RealDisk) as _), directory.path()));
}

#[test]
fn truncated_entries_are_not_archived() {
    on_both_disks(|mut fixture| {
        fixture.log.append(&records(0..30, 1)).unwrap();
        fixture.log.truncate_after(LogIndex(19)).unwrap();
        fixture.log.append(&records(20..50, 2)).unwrap();
        fixture.log.append(&records(50..60, 2)).unwrap();
        fixture.archive_entries(0, 54, u64::MAX);
        let expected = [records(0..20, 1), records(20..55, 2)].concat();
        assert_eq!(fixture.archived_records(0), expected);
        assert_eq!(fixture.log.archive_range(LogIndex(60), LogIndex(100), 1), None);
    });
}

#[test]
fn segments_are_contiguous_and_listed_in_the_manifest() {
    on_both_disks(|mut fixture| {
        for first in (0..4000).step_by(50) {
            fixture.log.append(&records(first..first + 50, 1)).unwrap();
        }
        fixture.archive_entries(0, 3999, 100_000);
        let segments = fixture.archive.segments().unwrap();
        assert!(segments.len() > 2, "{segments:?}");
        assert!(segments.windows(2).all(|pair| pair[0].last + 1 == pair[1].first));
        assert_eq!(fixture.archived_records(0), records(0..4000, 1));
        let tail_records = fixture.archived_records(3990);
        assert!(tail_records.len() < 4000 && tail_records.ends_with(&records(3990..4000, 1)));
        let manifest =
            read_file(&*fixture.disk, &fixture.archive.dir().join("manifest.txt")).unwrap();
        let manifest = String::from_utf8(manifest).unwrap();
        assert_eq!(manifest.lines().count(), 2 + segments.len());
        assert!(manifest.contains("2023-11-14T22:13:20.000Z"), "{manifest}");

        let covered = segments[1].last + 1;
        assert_eq!(fixture.archive.prune(covered, "cli").unwrap(), 2);
        assert_eq!(fixture.archive.segments().unwrap(), segments[2..]);
        let manifest =
            read_file(&*fixture.disk, &fixture.archive.dir().join("manifest.txt")).unwrap();
        assert_eq!(String::from_utf8(manifest).unwrap().lines().count(), segments.len());
    });
}

#[test]
#[expect(clippy::disallowed_methods, reason = "the writers are separate processes in production")]
fn pruning_and_archiving_can_run_concurrently() {
    let directory = tempfile::tempdir().unwrap();
    let mut fixture = Fixture::new(&(Arc::new(RealDisk) as _), directory.path());
    fixture.log.append(&records(0..200, 1)).unwrap();
    let (archive, is_done) = (fixture.archive.clone(), AtomicBool::new(false));
    std::thread::scope(|scope| {
        for writer in ["p1", "p2"] {
            let (archive, is_done) = (&archive, &is_done);
            scope.spawn(move || {
                while !is_done.load(Ordering::Relaxed) {
                    archive.prune(LogIndex(198), writer).unwrap();
                }
            });
        }
        let archived = std::panic::catch_unwind(AssertUnwindSafe(|| {
            (0..200).for_each(|index| fixture.archive_entries(index, index, u64::MAX));
        }));
        is_done.store(true, Ordering::Relaxed);
        archived.unwrap();
    });
    archive.prune(LogIndex(198), "p1").unwrap();
    assert_eq!(fixture.archived_records(199), records(199..200, 1));
}

#[test]
fn overlapping_segments_are_deduplicated() {
    on_both_disks(|mut fixture| {
        fixture.log.append(&records(0..30, 1)).unwrap();
        fixture.archive_entries(0, 9, u64::MAX);
        fixture.archive_entries(0, 19, u64::MAX);
        fixture.archive_entries(0, 14, u64::MAX);
        let segments = fixture.archive.segments().unwrap();
        assert_eq!(
            segments.iter().map(|segment| (segment.first.0, segment.last.0)).collect::<Vec<_>>(),
            [(0, 19)]
        );
        assert_eq!(fixture.archived_records(0), records(0..20, 1));
    });
}

#[test]
fn archives_of_several_nodes_can_be_merged() {
    on_both_disks(|mut fixture| {
        fixture.log.append(&records(0..40, 1)).unwrap();
        let (disk, merged) = (fixture.disk.clone(), fixture.archive.clone());
        for (first, last) in [(0, 19), (20, 39)] {
            fixture.archive_entries(first, last, u64::MAX);
        }
        let other = quoris_storage::Timeline::of("other", Term(0));
        fixture.archive = Archive::new(disk.clone(), merged.dir().parent().unwrap(), &other);
        for (first, last) in [(0, 9), (10, 19), (22, 25)] {
            fixture.archive_entries(first, last, u64::MAX);
        }
        for segment in fixture.archive.segments().unwrap() {
            let target = merged.dir().join(segment.path.file_name().unwrap());
            let bytes = quoris_storage::read_file(&*disk, &segment.path).unwrap();
            disk.open(&target, OpenMode::Truncate).unwrap().write_all_at(&bytes, 0).unwrap();
        }
        fixture.archive = merged;
        for from in [0, 30] {
            let mut indexes: Vec<u64> =
                fixture.archived_records(from).iter().map(|record| record.index.0).collect();
            indexes.retain(|index| *index >= from);
            indexes.sort_unstable();
            indexes.dedup();
            assert_eq!(indexes, (from..40).collect::<Vec<_>>());
        }
    });
}

#[test]
fn archiving_purged_entries_fails() {
    on_both_disks(|mut fixture| {
        for first in (0..100).step_by(10) {
            fixture.log.append(&records(first..first + 10, 1)).unwrap();
        }
        let range = fixture.log.archive_range(LogIndex(0), LogIndex(99), u64::MAX).unwrap();
        fixture.log.purge_to(LogIndex(90), Term(1)).unwrap();
        fixture.log.append(&records(100..140, 1)).unwrap();
        fixture.archive.add(&fixture.aof, &range, "n1").unwrap_err();
        assert_eq!(fixture.archive.segments().unwrap(), []);
        let missing = Archive::new(
            fixture.disk.clone(),
            Path::new("/no/such/directory"),
            &quoris_storage::Timeline::of("shard", Term(0)),
        );
        assert!(matches!(missing.segments(), Err(LogError::Io { .. })));
    });
}

#[test]
fn corruption_and_truncation_are_detected() {
    on_both_disks(|mut fixture| {
        fixture.log.append(&records(0..30, 1)).unwrap();
        fixture.archive_entries(0, 9, u64::MAX);
        fixture.archive_entries(10, 19, u64::MAX);
        let path = &fixture.archive.segments().unwrap()[0].path;
        let file = fixture.disk.open(path, OpenMode::ReadWrite).unwrap();
        let verify = || LogTail::new(fixture.disk.clone(), fixture.archive.dir()).read(|_| ());
        verify().unwrap();
        let len = file.len().unwrap();
        let mut byte = [0];
        file.read_exact_at(&mut byte, len / 2).unwrap();
        file.write_all_at(&[byte[0] ^ 1], len / 2).unwrap();
        assert!(matches!(verify(), Err(LogError::Corrupt { .. })));
        file.write_all_at(&byte, len / 2).unwrap();
        verify().unwrap();
        file.set_len(len - 1).unwrap();
        assert!(matches!(verify(), Err(LogError::Corrupt { .. })));
    });
}
