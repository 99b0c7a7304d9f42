//! The simulated disk loses data as documented, and deterministically.

use std::io;
use std::path::Path;

use quoris_storage::disk::Fault;
use quoris_storage::{Disk, MemoryDisk, OpenMode, RealDisk};

const FILE: &str = "/d/file";

fn disk_with_file(content: &[u8]) -> MemoryDisk {
    let disk = MemoryDisk::new();
    disk.create_dir_all(Path::new("/d")).unwrap();
    let file = disk.open(Path::new(FILE), OpenMode::CreateNew).unwrap();
    file.write_all_at(content, 0).unwrap();
    file.sync_data().unwrap();
    disk.sync_dir(Path::new("/d")).unwrap();
    disk
}

fn content(disk: &MemoryDisk, path: &str) -> Option<Vec<u8>> {
    let file = disk.open(Path::new(path), OpenMode::Read).ok()?;
    let mut bytes = vec![0; file.len().unwrap() as usize];
    file.read_exact_at(&mut bytes, 0).unwrap();
    Some(bytes)
}

#[test]
fn crash_keeps_a_possibly_torn_prefix_of_unsynced_writes() {
    let outcome = |seed| {
        let disk = disk_with_file(b"synced");
        let file = disk.open(Path::new(FILE), OpenMode::ReadWrite).unwrap();
        file.write_all_at(b"-one", 6).unwrap();
        file.write_all_at(b"-two", 10).unwrap();
        disk.crash(seed);
        content(&disk, FILE).unwrap()
    };
    let outcomes: Vec<Vec<u8>> = (0..200).map(outcome).collect();
    assert_eq!(
        outcomes,
        (0..200).map(outcome).collect::<Vec<_>>(),
        "equal seeds must give equal outcomes"
    );
    let complete = b"synced-one-two";
    let trailing_zeros = |bytes: &[u8]| bytes.iter().rev().take_while(|byte| **byte == 0).count();
    let is_prefix =
        |found: &[u8]| complete.starts_with(&found[..found.len() - trailing_zeros(found)]);
    for found in &outcomes {
        assert!(found.len() <= complete.len() && found.starts_with(b"synced"), "{found:?}");
    }
    let scrambled = outcomes.iter().filter(|found| !is_prefix(found)).count();
    assert!((1..50).contains(&scrambled), "{scrambled} of 200 end with a scrambled sector");
    assert!(outcomes.iter().any(|found| found == b"synced"));
    assert!(outcomes.iter().any(|found| found == complete));
    assert!(outcomes.iter().any(|found| found == b"synced-one"));
    assert!(outcomes.iter().any(|found| found.starts_with(b"synced-o") && found.len() == 8));
    assert!(outcomes.iter().any(|found| trailing_zeros(found) > 0));
}

#[test]
fn rename_is_not_durable_without_directory_sync() {
    let outcome = |seed| {
        let disk = disk_with_file(b"old");
        let file = disk.open(Path::new("/d/tmp"), OpenMode::CreateNew).unwrap();
        file.write_all_at(b"new", 0).unwrap();
        file.sync_data().unwrap();
        disk.rename(Path::new("/d/tmp"), Path::new(FILE)).unwrap();
        disk.crash(seed);
        content(&disk, FILE).unwrap()
    };
    let outcomes: Vec<Vec<u8>> = (0..50).map(outcome).collect();
    assert!(outcomes.iter().any(|found| found == b"old"));
    assert!(outcomes.iter().any(|found| found == b"new"));
    assert!(outcomes.iter().all(|found| found == b"old" || found == b"new"));
}

#[test]
fn a_removed_file_can_come_back_unless_its_directory_was_synced() {
    let outcome = |seed, sync: bool| {
        let disk = disk_with_file(b"x");
        disk.remove_file(Path::new(FILE)).unwrap();
        if sync {
            disk.sync_dir(Path::new("/d")).unwrap();
        }
        disk.crash(seed);
        content(&disk, FILE).is_some()
    };
    assert!((0..50).any(|seed| outcome(seed, false)));
    assert!(!(0..50).any(|seed| outcome(seed, true)));
}

#[test]
fn a_failed_sync_loses_its_bytes_although_the_next_one_succeeds() {
    let disk = disk_with_file(b"synced");
    let file = disk.open(Path::new(FILE), OpenMode::ReadWrite).unwrap();
    file.write_all_at(b"-lost", 6).unwrap();
    disk.fail_syncs(Fault::Io, 1);
    assert!(file.sync_data().is_err());
    file.sync_data().unwrap();
    assert_eq!(content(&disk, FILE).unwrap(), b"synced-lost");
    disk.crash(0);
    assert_eq!(content(&disk, FILE).unwrap(), b"synced");
}

#[test]
fn failed_write_is_partial() {
    let disk = disk_with_file(b"");
    let file = disk.open(Path::new(FILE), OpenMode::ReadWrite).unwrap();
    disk.fail_writes(Fault::NoSpace, 2);
    for _ in 0..2 {
        assert_eq!(file.write_all_at(b"abcd", 0).unwrap_err().kind(), io::ErrorKind::StorageFull);
    }
    assert_eq!(content(&disk, FILE).unwrap(), b"ab");
    file.write_all_at(b"abcd", 0).unwrap();
}

#[test]
fn open_modes_and_errors_are_those_of_a_real_disk() {
    let disk = disk_with_file(b"abc");
    let kind = |path: &str, mode| disk.open(Path::new(path), mode).unwrap_err().kind();
    assert_eq!(kind(FILE, OpenMode::CreateNew), io::ErrorKind::AlreadyExists);
    assert_eq!(kind("/d/none", OpenMode::Read), io::ErrorKind::NotFound);
    assert_eq!(kind("/d/none", OpenMode::ReadWrite), io::ErrorKind::NotFound);
    assert_eq!(kind("/none/file", OpenMode::Truncate), io::ErrorKind::NotFound);
    let file = disk.open(Path::new(FILE), OpenMode::Read).unwrap();
    let eof = file.read_exact_at(&mut [0; 4], 0).unwrap_err();
    assert_eq!(eof.kind(), io::ErrorKind::UnexpectedEof);
    disk.open(Path::new(FILE), OpenMode::Truncate).unwrap();
    assert!(file.is_empty().unwrap());
    disk.create_dir_all(Path::new("/d/below/deep")).unwrap();
    assert_eq!(disk.list(Path::new("/d")).unwrap(), ["below", "file"]);
}

/// A private file gets mode 0600, even if a world-readable temporary file already exists.
#[test]
fn a_private_file_is_for_its_owner_only() {
    use std::os::unix::fs::PermissionsExt as _;

    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("secret");
    std::fs::write(dir.path().join("secret.tmp"), b"left").unwrap();
    for content in [b"one" as &[u8], b"two"] {
        quoris_storage::replace_private_file(&RealDisk, &path, content).unwrap();
        assert_eq!(quoris_storage::read_file(&RealDisk, &path).unwrap(), content);
        let mode = std::fs::metadata(&path).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
    }
}

#[test]
fn full_disk_allows_only_overwrites_and_removals() {
    let disk = disk_with_file(b"abcd");
    let file = disk.open(Path::new(FILE), OpenMode::ReadWrite).unwrap();
    disk.set_full(true);
    file.write_all_at(b"xy", 1).unwrap();
    assert_eq!(file.write_all_at(b"longer", 0).unwrap_err().kind(), io::ErrorKind::StorageFull);
    let created = disk.open(Path::new("/d/new"), OpenMode::CreateNew);
    assert_eq!(created.unwrap_err().kind(), io::ErrorKind::StorageFull);
    disk.remove_file(Path::new(FILE)).unwrap();
    assert_eq!(disk.fault_count(), 2);
    disk.clear_faults();
    disk.open(Path::new("/d/new"), OpenMode::CreateNew).unwrap();
}

#[test]
fn process_crash_keeps_unsynced_writes() {
    let disk = disk_with_file(b"synced");
    let mounted = disk.mount();
    let file = mounted.open(Path::new(FILE), OpenMode::ReadWrite).unwrap();
    file.write_all_at(b"-not", 6).unwrap();
    disk.unmount();
    assert!(file.sync_data().is_err() && mounted.exists(Path::new(FILE)).is_err());
    assert_eq!(content(&disk, FILE).unwrap(), b"synced-not");
}
