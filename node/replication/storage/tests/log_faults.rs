//! Tests of the log under disk faults. After an I/O error, nothing more is acknowledged.
//!
//! Running a *ticket* syncs everything that had been appended when it was made.

use std::io;
use std::path::Path;
use std::sync::mpsc;

use bytes::Bytes;
use quoris_storage::disk::Fault;
use quoris_storage::{
    Disk, Log, LogError, LogOptions, LogTail, MemoryDisk, OpenMode, Record, RecordKind, Stamp,
    Syncer,
};
use quoris_types::{LogIndex, Term};

const DIR: &str = "/data/aof";

fn open(disk: &MemoryDisk) -> Log {
    Log::open(disk.mount(), Path::new(DIR), LogOptions::default()).unwrap()
}

fn record(index: u64) -> Record {
    let payload = Bytes::from_static(b"*1\r\n$4\r\nPING\r\n");
    Record {
        index: LogIndex(index),
        term: Term(1),
        kind: RecordKind::Batch,
        stamp: Stamp::default(),
        payload,
    }
}

#[test]
fn a_full_disk_stops_the_log_and_a_restart_finds_what_was_synced() {
    let disk = MemoryDisk::new();
    let mut log = open(&disk);
    log.append(&[record(0)]).unwrap();
    log.sync_ticket().run().unwrap();
    disk.fail_writes(Fault::NoSpace, 1);
    let error = log.append(&[record(1)]).unwrap_err();
    assert!(
        error
            .to_string()
            .starts_with("/data/aof/00000000000000000000-0000000001.aof: cannot append")
    );
    assert_eq!(io::Error::from(error).kind(), io::ErrorKind::StorageFull);
    assert_eq!(log.last(), Some((LogIndex(0), Term(1))));
    let result = log.append(&[record(1)]);
    assert!(matches!(result, Err(LogError::Failed { kind: io::ErrorKind::StorageFull, .. })));
    assert_eq!(log.sync_ticket().run().unwrap_err().kind(), io::ErrorKind::StorageFull);
    assert_eq!(log.read(LogIndex(0), LogIndex(9), 1000).unwrap(), [record(0)]);
    drop(log);
    let mut log = open(&disk);
    assert_eq!(log.last(), Some((LogIndex(0), Term(1))));
    log.append(&[record(1)]).unwrap();
    assert_eq!(log.read(LogIndex(0), LogIndex(9), 1000).unwrap(), [record(0), record(1)]);
}

#[test]
fn failed_sync_is_permanent() {
    let disk = MemoryDisk::new();
    let mut log = open(&disk);
    log.append(&[record(0)]).unwrap();
    let (first, second) = (log.sync_ticket(), log.sync_ticket());
    disk.fail_syncs(Fault::Io, 1);
    assert_eq!(first.run().unwrap_err().raw_os_error(), Some(libc::EIO));
    assert!(
        second.run().is_err(),
        "a later ticket must fail although the kernel would report success"
    );
    assert!(matches!(log.append(&[record(1)]), Err(LogError::Failed { .. })));
    disk.crash(0);
    assert_eq!(open(&disk).last(), None);
}

#[test]
fn a_missing_sync_is_noticed() {
    let lost = (0..20).any(|seed| {
        let disk = MemoryDisk::new();
        let mut log = open(&disk);
        disk.ignore_syncs(true);
        log.append(&[record(0)]).unwrap();
        log.sync_ticket().run().unwrap();
        disk.crash(seed);
        open(&disk).last().is_none()
    });
    assert!(lost, "a disk that ignores syncs must lose what was acknowledged");
}

#[test]
fn handles_are_invalid_after_a_crash() {
    let disk = MemoryDisk::new();
    let (mount, mut log) = (disk.mount(), open(&disk));
    log.append(&[record(0)]).unwrap();
    disk.crash(1);
    assert!(log.append(&[record(1)]).is_err());
    assert!(mount.list(Path::new("/data")).is_err());
}

#[test]
fn foreign_files_and_missing_segments_are_rejected_with_their_path() {
    let small = LogOptions {
        segment_bytes: 100,
        spare_bytes: 300,
        cache_bytes: 0,
        ..LogOptions::default()
    };
    let disk = MemoryDisk::new();
    let dir = Path::new(DIR);
    let mut log = Log::open(disk.mount(), dir, small).unwrap();
    for index in 0..12 {
        log.append(&[record(index)]).unwrap();
    }
    let names = disk.list(dir).unwrap();
    assert!(names.len() >= 4);
    disk.remove_file(&dir.join(&names[1])).unwrap();
    let error = Log::open(disk.mount(), dir, small).unwrap_err().to_string();
    assert!(error.contains(&names[2]) && error.contains("missing"), "{error}");
    disk.open(&dir.join("notes.txt"), OpenMode::CreateNew).unwrap();
    let error = Log::open(disk.mount(), dir, small).unwrap_err();
    assert!(matches!(error, LogError::UnknownFile { ref path } if path.ends_with("notes.txt")));
}

#[test]
fn one_sync_covers_all_earlier_tickets() {
    let disk = MemoryDisk::new();
    let mut log = open(&disk);
    let mut tickets = Vec::new();
    for index in 0..10 {
        log.append(&[record(index)]).unwrap();
        tickets.push(log.sync_ticket());
    }
    let before = disk.sync_count();
    tickets.last().unwrap().run().unwrap();
    assert!(tickets.iter().all(quoris_storage::SyncTicket::is_done));
    for ticket in tickets {
        ticket.run().unwrap();
    }
    assert_eq!(disk.sync_count(), before + 1);
    assert_eq!(log.unsynced_bytes(), 0);
}

#[test]
fn the_log_thread_completes_in_order_and_finishes_its_queue_when_dropped() {
    let disk = MemoryDisk::new();
    let mut log = open(&disk);
    let syncer = Syncer::always("log").unwrap();
    let (sender, receiver) = mpsc::channel();
    for index in 0..100 {
        log.append(&[record(index)]).unwrap();
        let sender = sender.clone();
        let durable = log.sync_ticket();
        syncer.submit(log.sync_ticket(), move |outcome| {
            outcome.unwrap();
            assert!(durable.is_done());
            assert_eq!(std::thread::current().name(), Some("log"));
            sender.send(index).unwrap();
        });
    }
    drop((syncer, sender));
    assert_eq!(receiver.iter().collect::<Vec<u64>>(), (0..100).collect::<Vec<u64>>());
    disk.crash(0);
    assert_eq!(open(&disk).last(), Some((LogIndex(99), Term(1))));
}

#[test]
fn failed_sync_is_reported_to_every_waiting_ticket() {
    let disk = MemoryDisk::new();
    let mut log = open(&disk);
    disk.fail_syncs(Fault::Io, 1);
    let syncer = Syncer::always("log").unwrap();
    let (sender, receiver) = mpsc::channel();
    for index in 0..5 {
        log.append(&[record(index)]).ok();
        let sender = sender.clone();
        syncer.submit(log.sync_ticket(), move |outcome| sender.send(outcome.is_err()).unwrap());
    }
    drop((syncer, sender));
    assert_eq!(receiver.iter().collect::<Vec<bool>>(), [true; 5]);
}

#[test]
fn a_callback_may_hold_the_last_handle_of_its_syncer() {
    let disk = MemoryDisk::new();
    let mut log = open(&disk);
    log.append(&[record(0)]).unwrap();
    let syncer = Syncer::always("log").unwrap();
    let (sender, receiver) = mpsc::channel();
    let last_handle = syncer.clone();
    syncer.submit(log.sync_ticket(), move |outcome| {
        drop(last_handle);
        sender.send(outcome.is_ok()).unwrap();
    });
    drop(syncer);
    assert!(receiver.recv().unwrap());
}

#[test]
fn non_blocking_modes_complete_inline_and_differ_in_syncing() {
    let cases = [
        (Syncer::inline(), true),
        (Syncer::every_second("log").unwrap(), true),
        (Syncer::on_demand("log").unwrap(), false),
        (Syncer::inline_on_demand(), false),
    ];
    for (syncer, is_sync_expected) in cases {
        let mut log = open(&MemoryDisk::new());
        log.append(&[record(0)]).unwrap();
        let ticket = log.sync_ticket();
        let (sender, receiver) = mpsc::channel();
        let current_thread = std::thread::current().id();
        syncer.submit(log.sync_ticket(), move |outcome| {
            outcome.unwrap();
            sender.send(std::thread::current().id()).unwrap();
        });
        assert_eq!(receiver.try_recv(), Ok(current_thread), "syncs: {is_sync_expected}");
        drop(syncer);
        assert_eq!(ticket.is_done(), is_sync_expected);
    }
}

#[test]
fn callbacks_wait_for_earlier_deferred_writes() {
    const LARGE: usize = 3 << 20;
    let syncers = [
        Syncer::inline(),
        Syncer::always("log").unwrap(),
        Syncer::every_second("log").unwrap(),
        Syncer::on_demand("log").unwrap(),
        Syncer::inline_on_demand(),
    ];
    for syncer in syncers {
        let disk = MemoryDisk::new();
        let mut log = open(&disk);
        let large = Record { payload: vec![7; LARGE].into(), ..record(0) };
        let (sender, receiver) = mpsc::channel();
        for record in [large.clone(), record(1), record(2)] {
            let index = record.index;
            log.append(&[record]).unwrap();
            assert_eq!(
                log.read(LogIndex(0), LogIndex(1), 0).unwrap(),
                std::slice::from_ref(&large)
            );
            let (disk, sender) = (disk.clone(), sender.clone());
            syncer.submit(log.sync_ticket(), move |outcome| {
                outcome.unwrap();
                let path = Path::new(DIR).join("00000000000000000000-0000000001.aof");
                let (mut payload, mut length_field) = (vec![0; LARGE], [0; 4]);
                let file = disk.open(&path, OpenMode::Read).unwrap();
                file.read_exact_at(&mut length_field, 52).unwrap();
                file.read_exact_at(&mut payload, 52 + 49).unwrap();
                assert!(length_field != [0; 4] && payload.iter().all(|byte| *byte == 7));
                sender.send(index.0).unwrap();
            });
        }
        drop((syncer, sender));
        assert_eq!(receiver.iter().collect::<Vec<u64>>(), [0, 1, 2]);
        drop(log);
        assert_eq!(
            open(&disk).read(LogIndex(0), LogIndex(9), usize::MAX).unwrap(),
            [large, record(1), record(2)]
        );
    }
}

#[test]
fn a_large_record_that_cannot_be_written_stops_the_log() {
    let disk = MemoryDisk::new();
    let mut log = open(&disk);
    log.append(&[record(0)]).unwrap();
    log.append(&[Record { payload: vec![7; 3 << 20].into(), ..record(1) }]).unwrap();
    disk.fail_writes(Fault::NoSpace, 1);
    let syncer = Syncer::on_demand("log").unwrap();
    let (sender, receiver) = mpsc::channel();
    syncer.submit(log.sync_ticket(), move |outcome| sender.send(outcome.is_err()).unwrap());
    assert!(receiver.recv().unwrap());
    assert!(matches!(log.append(&[record(2)]), Err(LogError::Failed { .. })));
    drop(log);
    assert_eq!(open(&disk).last(), Some((LogIndex(0), Term(1))));
}

#[test]
fn failed_background_sync_fails_the_next_append() {
    let disk = MemoryDisk::new();
    let mut log = open(&disk);
    log.append(&[record(0)]).unwrap();
    disk.fail_syncs(Fault::Io, 1);
    let syncer = Syncer::every_second("log").unwrap();
    syncer.submit(log.sync_ticket(), |outcome| outcome.unwrap());
    drop(syncer);
    assert!(matches!(log.append(&[record(1)]), Err(LogError::Failed { .. })));
}

#[test]
fn torn_record_containing_a_copy_of_the_log_is_truncated() {
    let disk = MemoryDisk::new();
    let path = Path::new(DIR).join("00000000000000000000-0000000001.aof");
    let mut log = open(&disk);
    log.append(&[record(0), record(1)]).unwrap();
    let file = disk.open(&path, OpenMode::ReadWrite).unwrap();
    let mut copy = vec![0; file.len().unwrap() as usize];
    file.read_exact_at(&mut copy, 0).unwrap();
    log.append(&[Record { payload: Bytes::from(copy), ..record(2) }]).unwrap();
    file.set_len(file.len().unwrap() - 1).unwrap();
    assert_eq!(open(&disk).last(), Some((LogIndex(1), Term(1))));
}

#[test]
fn a_truncation_that_cannot_remove_a_segment_stops_the_log_but_not_its_readers() {
    let disk = MemoryDisk::new();
    let small = LogOptions {
        segment_bytes: 100,
        spare_bytes: 300,
        cache_bytes: 0,
        ..LogOptions::default()
    };
    let mut log = Log::open(disk.mount(), Path::new(DIR), small).unwrap();
    for index in 0..12 {
        log.append(&[record(index)]).unwrap();
    }
    let names = disk.list(Path::new(DIR)).unwrap();
    disk.remove_file(&Path::new(DIR).join(names.last().unwrap())).unwrap();
    assert!(matches!(log.truncate_after(LogIndex(3)), Err(LogError::Io { .. })));
    assert!(matches!(log.append(&[record(4)]), Err(LogError::Failed { .. })));
    assert_eq!(
        log.read(LogIndex(0), LogIndex(20), 10_000).unwrap(),
        (0..4).map(record).collect::<Vec<_>>()
    );
}

#[test]
fn a_wiped_log_stays_empty_and_a_foreign_directory_is_not_wiped() {
    for seed in 0..20 {
        let disk = MemoryDisk::new();
        let mut log = open(&disk);
        log.append(&[record(0)]).unwrap();
        log.purge_to(LogIndex(7), Term(1)).unwrap();
        log.append(&[record(8)]).unwrap();
        drop(log);
        Log::wipe(&disk.mount(), Path::new(DIR)).unwrap();
        disk.crash(seed);
        assert_eq!(open(&disk).last(), None);
        disk.open(&Path::new(DIR).join("dump.rdb"), OpenMode::CreateNew).unwrap();
        let result = Log::wipe(&disk.mount(), Path::new(DIR));
        assert!(matches!(result, Err(LogError::UnknownFile { .. })));
    }
}

/// After a failed sync, the next process still finds the data in the page cache.
#[test]
fn records_recovered_after_a_failed_sync_survive_power_failure() {
    for seed in 0..20 {
        let disk = MemoryDisk::new();
        let mut log = open(&disk);
        log.append(&[record(0)]).unwrap();
        log.sync_ticket().run().unwrap();
        log.append(&[record(1), record(2)]).unwrap();
        disk.fail_syncs(Fault::Io, 1);
        assert!(log.sync_ticket().run().is_err());
        disk.unmount();
        let mut log = open(&disk);
        assert_eq!(log.last(), Some((LogIndex(2), Term(1))));
        log.append(&[record(3)]).unwrap();
        log.sync_ticket().run().unwrap();
        disk.crash(seed);
        assert_eq!(open(&disk).last(), Some((LogIndex(3), Term(1))), "seed {seed}");
    }
}

/// A purge mark (the record of the last purged entry) read from the page cache must be made durable
/// too, because recovery removes the segments that it covers.
#[test]
fn purge_mark_recovered_after_a_failed_sync_survives_power_failure() {
    for seed in 0..20 {
        let disk = MemoryDisk::new();
        let mut log = open(&disk);
        log.append(&[record(0), record(1), record(2)]).unwrap();
        log.sync_ticket().run().unwrap();
        log.purge_to(LogIndex(0), Term(1)).unwrap();
        disk.fail_syncs(Fault::Io, 1);
        assert!(log.purge_to(LogIndex(2), Term(1)).is_err());
        disk.unmount();
        let purged = open(&disk).purged();
        disk.crash(seed);
        assert_eq!(open(&disk).purged(), purged, "seed {seed}");
    }
}

/// A log of several segments whose purge up to 9 is not durable yet.
fn log_with_pending_purge(disk: &MemoryDisk) -> (Log, quoris_storage::log::Purge) {
    let options = LogOptions { segment_bytes: 400, ..LogOptions::default() };
    let mut log = Log::open(disk.mount(), Path::new(DIR), options).unwrap();
    for index in 0..20 {
        log.append(&[record(index)]).unwrap();
        log.sync_ticket().run().unwrap();
    }
    let purge = log.begin_purge(LogIndex(9), Term(1)).unwrap().expect("nothing has been purged");
    assert!(!purge.must_precede_append() && log.purged() == Some((LogIndex(9), Term(1))));
    (log, purge)
}

fn indexes_from_10(log: &Log) -> Vec<u64> {
    let records = log.read(LogIndex(10), LogIndex::MAX, usize::MAX).unwrap();
    records.iter().map(|record| record.index.0).collect()
}

#[test]
fn crash_during_purge_keeps_all_later_records() {
    for seed in 0..60 {
        let disk = MemoryDisk::new();
        let (mut log, purge) = log_with_pending_purge(&disk);
        log.append(&[record(20)]).unwrap();
        log.sync_ticket().run().unwrap();
        disk.cut_power_after(seed % 12);
        let purged = purge.run();
        let _ = log.end_purge(purged);
        disk.crash(seed);
        assert_eq!(indexes_from_10(&open(&disk)), (10..=20).collect::<Vec<_>>(), "seed {seed}");
    }
}

#[test]
fn purge_of_a_closed_log_does_not_affect_the_reopened_log() {
    let disk = MemoryDisk::new();
    let (log, purge) = log_with_pending_purge(&disk);
    drop(log);
    let reopened = open(&disk);
    let _ = purge.run().unwrap();
    assert_eq!(reopened.purged(), None);
    drop(reopened);
    assert_eq!(indexes_from_10(&open(&disk)), (10..20).collect::<Vec<_>>());
}

#[test]
fn verification_reports_a_gap_in_a_log_without_fsync() {
    let disk = MemoryDisk::new();
    let mut log = open(&disk);
    log.set_fsync_disabled(true);
    log.append(&[record(0)]).unwrap();
    let verify = || LogTail::new(disk.mount(), Path::new(DIR)).rejecting_gaps().read(drop);
    // The write of this record is deferred.
    log.append(&[Record { payload: Bytes::from(vec![1; 1 << 20]), ..record(1) }]).unwrap();
    verify().unwrap();
    log.append(&[record(2)]).unwrap();
    assert!(matches!(verify(), Err(LogError::Gap { .. })));
    log.sync_ticket().write_deferred().unwrap();
    verify().unwrap();
}
