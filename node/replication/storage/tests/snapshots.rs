//! Tests of snapshot files: atomic writes, transfers and verification.

use std::path::Path;
use std::sync::Arc;

use bytes::Bytes;
use quoris_storage::disk::Fault;
use quoris_storage::{
    Disk, MemoryDisk, OpenMode, RealDisk, SnapshotError, SnapshotFile, SnapshotMeta, Snapshots,
};
use quoris_types::{LogIndex, Term};

const DIR: &str = "/data/snapshots";

fn meta(index: u64) -> SnapshotMeta {
    let membership = Bytes::from(vec![7; index as usize % 50]);
    SnapshotMeta {
        group: "shard".to_owned(),
        index: LogIndex(index),
        term: Term(index / 10),
        membership,
    }
}

fn payload(index: u64) -> Vec<u8> {
    (0..index * 1000).map(|offset| (offset * index) as u8).collect()
}

fn open(disk: &MemoryDisk) -> Snapshots {
    Snapshots::open(disk.mount(), Path::new(DIR), "shard").unwrap()
}

fn try_save(snapshots: &Snapshots, index: u64) -> Result<SnapshotFile, SnapshotError> {
    let mut writer = snapshots.begin_write(&meta(index))?;
    for chunk in payload(index).chunks(700) {
        writer.write(chunk)?;
    }
    writer.finish()
}

fn save(snapshots: &Snapshots, index: u64) -> SnapshotFile {
    try_save(snapshots, index).unwrap()
}

fn assert_snapshot(snapshot: &SnapshotFile, index: u64) {
    assert_eq!(snapshot.meta(), &meta(index));
    let contents = snapshot.read_chunk(0, usize::MAX).unwrap();
    assert_eq!(contents.len() as u64, snapshot.file_bytes());
    assert!(contents[..contents.len() - 8].ends_with(&payload(index)));
}

#[test]
fn latest_snapshot_is_found_after_reopening() {
    let directory = tempfile::tempdir().unwrap();
    let disks: [(Arc<dyn Disk>, &Path); 2] =
        [(Arc::new(MemoryDisk::new()), Path::new(DIR)), (Arc::new(RealDisk), directory.path())];
    for (disk, dir) in disks {
        let snapshots = Snapshots::open(disk.clone(), dir, "shard").unwrap();
        assert!(snapshots.latest().unwrap().is_none());
        for index in [0, 3, 9, 1200] {
            assert_snapshot(&save(&snapshots, index), index);
        }
        save(&snapshots, 27);
        let snapshots = Snapshots::open(disk.clone(), dir, "shard").unwrap();
        assert_snapshot(&snapshots.latest().unwrap().unwrap(), 1200);
        snapshots.prune(2).unwrap();
        let names = disk.list(dir).unwrap();
        assert_eq!(names.len(), 2);
        assert!(names[0].starts_with("00000000000000000027-"));
    }
}

#[test]
fn a_crash_at_any_step_leaves_the_old_snapshot_or_the_new() {
    for changes in 0..9 {
        for seed in 0..20 {
            let disk = MemoryDisk::new();
            save(&open(&disk), 5);
            disk.cut_power_after(changes);
            let snapshots = Snapshots::open(disk.mount(), Path::new(DIR), "shard");
            let saved = snapshots.and_then(|opened| try_save(&opened, 6));
            disk.crash(seed);
            let snapshots = open(&disk);
            let found = snapshots.latest().unwrap().unwrap();
            assert_snapshot(&found, if saved.is_ok() { 6 } else { found.meta().index.0 });
            let names = disk.list(Path::new(DIR)).unwrap();
            assert!(names.iter().all(|name| Path::new(name).extension().unwrap() == "rdb"));
        }
    }
}

#[test]
fn corrupt_or_quarantined_snapshot_falls_back_to_the_previous_one() {
    let disk = MemoryDisk::new();
    let snapshots = open(&disk);
    save(&snapshots, 5);
    save(&snapshots, 6);
    let new = save(&snapshots, 7);
    snapshots.quarantine(&new).unwrap();
    let new = snapshots.latest().unwrap().unwrap();
    assert_snapshot(&new, 6);
    for offset in 0..35 {
        disk.corrupt(new.path(), offset, 0x10).unwrap();
        assert_snapshot(&snapshots.latest().unwrap().unwrap(), 5);
        save(&snapshots, 6);
    }
    let names = disk.list(Path::new(DIR)).unwrap();
    let quarantined_count = names.iter().filter(|name| name.ends_with(".damaged")).count();
    assert_eq!(quarantined_count, 2, "quarantined files are kept: {names:?}");
}

#[test]
fn a_snapshot_of_another_group_is_refused() {
    let disk = MemoryDisk::new();
    save(&open(&disk), 5);
    let other = Snapshots::open(disk.mount(), Path::new(DIR), "topology").unwrap();
    let error = other.latest().unwrap_err().to_string();
    assert!(error.contains("a snapshot of group shard, not of topology"), "{error}");
}

#[test]
fn interrupted_transfer_resumes() {
    let source = save(&open(&MemoryDisk::new()), 30);
    let disk = MemoryDisk::new();
    let snapshots = open(&disk);
    let mut partial = snapshots.begin_receive(1).unwrap();
    let mut step = 0;
    while partial.received() < source.file_bytes() {
        step += 1;
        let offset = partial.received();
        let chunk = source.read_chunk(offset, 4096).unwrap();
        match step % 3 {
            0 => drop(chunk),
            1 => partial.write(offset, &chunk).unwrap(),
            _ => partial.write(offset, &chunk[..chunk.len().min(5)]).unwrap(),
        }
        let gap = partial.write(partial.received() + 1, b"x").unwrap_err();
        assert!(matches!(gap, SnapshotError::Gap { .. }));
    }
    assert!(snapshots.latest().unwrap().is_none());
    assert_snapshot(&partial.finish(source.checksum().unwrap()).unwrap(), 30);
    disk.crash(0);
    assert_snapshot(&open(&disk).latest().unwrap().unwrap(), 30);
}

#[test]
fn a_transfer_that_is_short_altered_or_not_as_announced_is_refused() {
    let source = save(&open(&MemoryDisk::new()), 3);
    let contents = source.read_chunk(0, usize::MAX).unwrap();
    assert_eq!(contents.len() as u64, source.file_bytes());
    let mut altered = contents.to_vec();
    altered[90] ^= 1;
    let disk = MemoryDisk::new();
    let snapshots = open(&disk);
    let cases = [
        (&contents[..contents.len() - 1], source.checksum().unwrap()),
        (&altered[..], source.checksum().unwrap()),
        (&contents[..], !source.checksum().unwrap()),
        (&[], 0),
    ];
    for (bytes, checksum) in cases {
        let mut partial = snapshots.begin_receive(9).unwrap();
        partial.write(0, bytes).unwrap();
        assert!(matches!(partial.finish(checksum), Err(SnapshotError::Corrupt { .. })));
    }
    snapshots.begin_receive(9).unwrap().abandon().unwrap();
    assert_eq!(disk.list(Path::new(DIR)).unwrap(), Vec::<String>::new());
}

#[test]
fn leftovers_are_removed_and_a_full_disk_is_an_error() {
    let disk = MemoryDisk::new();
    let snapshots = open(&disk);
    disk.open(&Path::new(DIR).join("1.partial"), OpenMode::CreateNew).unwrap();
    disk.fail_writes(Fault::NoSpace, 1);
    let error = try_save(&snapshots, 2).unwrap_err();
    assert_eq!(std::io::Error::from(error).kind(), std::io::ErrorKind::StorageFull);
    open(&disk);
    assert_eq!(disk.list(Path::new(DIR)).unwrap(), Vec::<String>::new());
}
