//! Tests of the log without faults, on the simulated and the real disk.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quoris_storage::{
    Disk, Log, LogError, LogItem, LogOptions, LogTail, MemoryDisk, OpenMode, RealDisk, Record,
    RecordKind, Stamp,
};
use quoris_types::{LogIndex, Term};

/// Small enough that a handful of records fills a segment and the cache.
const SMALL: LogOptions = LogOptions {
    segment_bytes: 400,
    spare_bytes: 1200,
    cache_bytes: 300,
    deferred_bytes: usize::MAX,
};

fn on_both_disks(test: impl Fn(Arc<dyn Disk>, &Path)) {
    test(Arc::new(MemoryDisk::new()), Path::new("/data/aof"));
    let directory = tempfile::tempdir().unwrap();
    test(Arc::new(RealDisk), &directory.path().join("data/aof"));
}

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

fn indexes(records: &[Record]) -> Vec<u64> {
    records.iter().map(|record| record.index.0).collect()
}

fn open(disk: &Arc<dyn Disk>, dir: &Path) -> Log {
    Log::open(disk.clone(), dir, SMALL).unwrap()
}

/// Appends, and completes any writes that were deferred because the real disk was under pressure.
fn append(log: &mut Log, records: &[Record]) {
    log.append(records).unwrap();
    log.sync_ticket().write_deferred().unwrap();
}

#[test]
fn an_empty_log_has_no_position() {
    on_both_disks(|disk, dir| {
        let log = open(&disk, dir);
        assert_eq!((log.last(), log.purged(), log.first_index()), (None, None, None));
        assert_eq!(log.read(LogIndex(0), LogIndex(100), 1000).unwrap(), []);
        assert_eq!(log.bytes_after(None), 0);
        log.sync_ticket().run().unwrap();
    });
}

#[test]
fn appended_records_are_readable_before_and_after_reopening() {
    on_both_disks(|disk, dir| {
        let all = records(0..40, 1);
        let mut log = open(&disk, dir);
        for batch in all.chunks(3) {
            append(&mut log, batch);
        }
        assert_eq!(log.read(LogIndex(0), LogIndex(40), usize::MAX).unwrap(), all);
        assert!(disk.list(dir).unwrap().len() > 5, "segments must have rolled");
        drop(log);
        let log = open(&disk, dir);
        assert_eq!(log.last(), Some((LogIndex(39), Term(1))));
        assert_eq!(log.read(LogIndex(0), LogIndex::MAX, usize::MAX).unwrap(), all);
        assert_eq!(log.read(LogIndex(17), LogIndex(19), usize::MAX).unwrap(), all[17..19]);
    });
}

#[test]
fn evicted_records_are_read_from_segments() {
    on_both_disks(|disk, dir| {
        let all = records(0..40, 1);
        let large_cache = LogOptions { cache_bytes: 1 << 20, ..SMALL };
        let mut log = Log::open(disk.clone(), dir, large_cache).unwrap();
        append(&mut log, &all);
        let (total_bytes, record_bytes) = (log.cached_bytes(), log.cached_bytes() / 40);
        log.evict_cached(LogIndex(9), 0);
        assert_eq!(
            log.cached_bytes(),
            total_bytes - 10 * record_bytes,
            "later records stay cached"
        );
        log.evict_cached(LogIndex(39), 5 * record_bytes);
        assert_eq!(log.cached_bytes(), 5 * record_bytes);
        assert_eq!(log.read(LogIndex(0), LogIndex(40), usize::MAX).unwrap(), all);
        log.evict_cached(LogIndex(39), 0);
        append(&mut log, &records(40..42, 1));
        assert_eq!(log.cached_bytes(), 2 * record_bytes);
        assert_eq!(log.read(LogIndex(0), LogIndex(42), usize::MAX).unwrap(), records(0..42, 1));
    });
}

#[test]
fn a_read_is_bounded_by_bytes_but_returns_at_least_one_record() {
    on_both_disks(|disk, dir| {
        let mut log = open(&disk, dir);
        append(&mut log, &records(0..20, 1));
        let record_bytes = record(0, 1).disk_bytes() as usize;
        for from in [0, 15, 18] {
            assert_eq!(indexes(&log.read(LogIndex(from), LogIndex(20), 0).unwrap()), [from]);
            assert_eq!(
                indexes(&log.read(LogIndex(from), LogIndex(20), 2 * record_bytes).unwrap()),
                [from, from + 1]
            );
        }
        assert_eq!(log.read(LogIndex(20), LogIndex(30), 1000).unwrap(), []);
        assert_eq!(log.read(LogIndex(5), LogIndex(5), 1000).unwrap(), []);
    });
}

#[test]
fn truncated_records_are_replaced_across_segments_and_reopening() {
    on_both_disks(|disk, dir| {
        for kept in [29, 28, 14, 5, 1, 0] {
            let mut log = open(&disk, dir);
            log.truncate_after(None).unwrap();
            append(&mut log, &records(0..10, 1));
            append(&mut log, &records(10..30, 2));
            log.truncate_after(LogIndex(kept)).unwrap();
            assert_eq!(log.last(), Some((LogIndex(kept), Term(if kept < 10 { 1 } else { 2 }))));
            append(&mut log, &records(kept + 1..kept + 4, 3));
            let expected: Vec<Record> = (0..kept + 4)
                .map(|index| {
                    let old = if index < 10 { 1 } else { 2 };
                    record(index, if index > kept { 3 } else { old })
                })
                .collect();
            assert_eq!(
                log.read(LogIndex(0), LogIndex(100), usize::MAX).unwrap(),
                expected,
                "kept {kept}"
            );
            drop(log);
            let mut log = open(&disk, dir);
            assert_eq!(log.last(), Some((LogIndex(kept + 3), Term(3))));
            assert_eq!(
                log.read(LogIndex(0), LogIndex(100), usize::MAX).unwrap(),
                expected,
                "reopened, kept {kept}"
            );
            log.truncate_after(LogIndex(100)).unwrap();
            assert_eq!(log.last(), Some((LogIndex(kept + 3), Term(3))));
        }
    });
}

#[test]
fn purging_removes_covered_segments_and_is_remembered() {
    on_both_disks(|disk, dir| {
        let no_spares = LogOptions { spare_bytes: 0, ..SMALL };
        let mut log = Log::open(disk.clone(), dir, no_spares).unwrap();
        for record in records(0..30, 1) {
            append(&mut log, &[record]);
        }
        // The number of files and the size of the log.
        let before = (disk.list(dir).unwrap().len(), log.bytes_after(None));
        log.purge_to(LogIndex(19), Term(1)).unwrap();
        assert_eq!(
            disk.list(dir).unwrap().len(),
            before.0 + 1,
            "the purge adds only the file that records it"
        );
        log.take_obsolete().remove().unwrap();
        assert!(disk.list(dir).unwrap().len() < before.0);
        assert!(log.take_obsolete().is_empty());
        assert!(log.bytes_after(None) < before.1);
        log.purge_to(LogIndex(3), Term(1)).unwrap();
        for log in [log, open(&disk, dir)] {
            assert_eq!(
                (log.purged(), log.last()),
                (Some((LogIndex(19), Term(1))), Some((LogIndex(29), Term(1))))
            );
            assert_eq!(log.first_index(), Some(LogIndex(20)));
            assert_eq!(
                (log.term_of(LogIndex(18)), log.term_of(LogIndex(19)), log.term_of(LogIndex(20))),
                (None, Some(Term(1)), Some(Term(1)))
            );
            assert_eq!(
                indexes(&log.read(LogIndex(0), LogIndex(22), usize::MAX).unwrap()),
                [20, 21]
            );
        }
    });
}

fn count_files(disk: &Arc<dyn Disk>, dir: &Path, extension: &str) -> usize {
    disk.list(dir).unwrap().iter().filter(|name| name.ends_with(extension)).count()
}

#[test]
fn purged_segments_are_recycled_up_to_the_limit_but_not_after_restart() {
    on_both_disks(|disk, dir| {
        let mut log = open(&disk, dir);
        for record in records(0..30, 1) {
            append(&mut log, &[record]);
        }
        log.purge_to(LogIndex(27), Term(1)).unwrap();
        log.take_obsolete().remove().unwrap();
        let spares = count_files(&disk, dir, ".spare");
        assert!((2..=3).contains(&spares), "{spares} spare files");
        let files = disk.list(dir).unwrap().len();
        for record in records(30..39, 1) {
            append(&mut log, &[record]);
        }
        assert!(count_files(&disk, dir, ".spare") < spares);
        assert_eq!(disk.list(dir).unwrap().len(), files, "a spare file was recycled");
        assert_eq!(log.read(LogIndex(0), LogIndex(100), usize::MAX).unwrap(), records(28..39, 1));
        drop(log);
        let log = open(&disk, dir);
        assert_eq!(log.read(LogIndex(0), LogIndex(100), usize::MAX).unwrap(), records(28..39, 1));
        assert_eq!(count_files(&disk, dir, ".spare"), 0);
    });
}

#[test]
fn stale_bytes_in_recycled_segment_are_not_a_torn_record() {
    for is_damaged in [false, true] {
        on_both_disks(|disk, dir| {
            let mut log = open(&disk, dir);
            records(0..30, 1).into_iter().for_each(|record| append(&mut log, &[record]));
            log.purge_to(LogIndex(27), Term(1)).unwrap();
            log.take_obsolete().remove().unwrap();
            // Stop at the first record in a recycled file, which stale records follow.
            let (spares, mut next) = (count_files(&disk, dir, ".spare"), 30);
            while count_files(&disk, dir, ".spare") == spares {
                append(&mut log, &[record(next, 1)]);
                next += 1;
            }
            drop(log);
            if is_damaged {
                let segments =
                    disk.list(dir).unwrap().into_iter().filter(|name| name.contains(".aof"));
                let file =
                    disk.open(&dir.join(segments.max().unwrap()), OpenMode::ReadWrite).unwrap();
                let mut bytes = vec![0; file.len().unwrap() as usize];
                file.read_exact_at(&mut bytes, 0).unwrap();
                let payload = bytes.windows(3).position(|window| window == b"SET").unwrap();
                file.write_all_at(b"GET", payload as u64).unwrap();
            }
            assert_eq!(open(&disk, dir).was_torn(), is_damaged);
        });
    }
}

#[test]
fn last_segment_of_an_unknown_format_is_not_taken_for_a_torn_one() {
    let (magic, version) = (4, 8);
    for field in [magic, version] {
        on_both_disks(|disk, dir| {
            append(&mut open(&disk, dir), &records(0..1, 1));
            let path = dir.join(&disk.list(dir).unwrap()[0]);
            let mut bytes = quoris_storage::read_file(&*disk, &path).unwrap();
            bytes[field] += 1;
            let checksum = crc32c::crc32c(&bytes[..48]);
            bytes[48..52].copy_from_slice(&checksum.to_le_bytes());
            quoris_storage::replace_private_file(&*disk, &path, &bytes).unwrap();
            let read = quoris_storage::LogTail::new(disk.clone(), dir).read(drop);
            for error in [read.unwrap_err(), Log::open(disk.clone(), dir, SMALL).unwrap_err()] {
                assert!(error.to_string().contains("another version"), "{error}");
            }
            assert_eq!(quoris_storage::read_file(&*disk, &path).unwrap(), bytes);
        });
    }
}

#[test]
fn purging_beyond_the_end_continues_the_log_after_the_purged_index() {
    on_both_disks(|disk, dir| {
        let mut log = open(&disk, dir);
        append(&mut log, &records(0..5, 1));
        log.purge_to(LogIndex(100), Term(4)).unwrap();
        drop(log);
        let mut log = open(&disk, dir);
        assert_eq!(
            (log.purged(), log.last()),
            (Some((LogIndex(100), Term(4))), Some((LogIndex(100), Term(4))))
        );
        assert_eq!(log.first_index(), None);
        let result = log.append(&[record(5, 4)]).unwrap_err();
        assert!(
            matches!(
                result,
                LogError::OutOfOrder { expected: LogIndex(101), got: LogIndex(5), .. }
            ),
            "{result}"
        );
        append(&mut log, &records(101..103, 5));
        drop(log);
        let log = open(&disk, dir);
        assert_eq!(indexes(&log.read(LogIndex(0), LogIndex(200), usize::MAX).unwrap()), [101, 102]);
    });
}

#[test]
fn an_empty_log_can_be_purged_to_any_index() {
    on_both_disks(|disk, dir| {
        open(&disk, dir).purge_to(LogIndex(7), Term(2)).unwrap();
        assert_eq!(open(&disk, dir).last(), Some((LogIndex(7), Term(2))));
    });
}

#[test]
fn changes_out_of_order_are_refused_and_change_nothing() {
    on_both_disks(|disk, dir| {
        let mut log = open(&disk, dir);
        append(&mut log, &records(0..10, 1));
        log.purge_to(LogIndex(4), Term(1)).unwrap();
        let gap = log.append(&[record(11, 1)]);
        let overlap = log.append(&[record(9, 1)]);
        let hole = log.append(&[record(10, 1), record(12, 1)]);
        let below_purged = log.truncate_after(LogIndex(3));
        for result in [gap, overlap, hole, below_purged] {
            assert!(matches!(result, Err(LogError::OutOfOrder { .. })), "{result:?}");
        }
        assert_eq!(log.last(), Some((LogIndex(9), Term(1))));
        append(&mut log, &[record(10, 1)]);
    });
}

#[test]
fn the_first_record_may_have_any_index() {
    on_both_disks(|disk, dir| {
        let mut log = open(&disk, dir);
        append(&mut log, &records(5..9, 1));
        log.truncate_after(None).unwrap();
        assert_eq!(log.last(), None);
        append(&mut log, &records(3..40, 2));
        append(&mut log, &records(40..60, 2));
        drop(log);
        let log = open(&disk, dir);
        assert_eq!(
            (log.first_index(), log.last()),
            (Some(LogIndex(3)), Some((LogIndex(59), Term(2))))
        );
        assert_eq!(log.read(LogIndex(0), LogIndex(100), usize::MAX).unwrap(), records(3..60, 2));
    });
}

#[test]
fn segments_contain_readable_resp() {
    on_both_disks(|disk, dir| {
        append(&mut open(&disk, dir), &records(0..2, 1));
        let file = disk
            .open(&dir.join("00000000000000000000-0000000001.aof"), quoris_storage::OpenMode::Read);
        let file = file.unwrap();
        let mut bytes = vec![0; file.len().unwrap() as usize];
        file.read_exact_at(&mut bytes, 0).unwrap();
        let text = String::from_utf8_lossy(&bytes);
        assert!(text.starts_with("QUORLOG\n"));
        assert!(text.contains("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$8\r\n00000001\r\n"));
    });
}

#[test]
fn a_log_can_be_followed_while_it_is_written() {
    on_both_disks(|disk, dir| {
        let mut log = open(&disk, dir);
        let mut tail = LogTail::new(disk.clone(), dir);
        let mut seen = Vec::new();
        let read = |tail: &mut LogTail| {
            let mut items = Vec::new();
            tail.read(|item| items.push(item)).unwrap();
            items
        };
        for first in (0..40).step_by(4) {
            let batch = records(first..first + 4, 1);
            append(&mut log, &batch);
            log.sync_ticket().run().unwrap();
            let new = read(&mut tail);
            assert_eq!(new, batch.into_iter().map(LogItem::Record).collect::<Vec<_>>());
            seen.extend(new);
        }
        log.truncate_after(LogIndex(37)).unwrap();
        assert_eq!(read(&mut tail), [LogItem::Truncated { from: LogIndex(38) }]);
        assert_eq!(read(&mut tail), []);
        seen.push(LogItem::Truncated { from: LogIndex(38) });
        assert_eq!(read(&mut LogTail::new(disk.clone(), dir)), seen);
    });
}
