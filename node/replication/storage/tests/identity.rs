//! Tests of the node id and the data directory lock.

use std::path::Path;
use std::sync::Arc;

use quoris_storage::{DataDir, Disk, IdentityError, MemoryDisk, OpenMode, RealDisk};
use quoris_types::version::NEWEST as OLD;

const ID: [u8; 20] = [0xab; 20];
const NEW: u32 = OLD + 1;

fn on_both_disks(test: impl Fn(&Arc<dyn Disk>, &Path)) {
    test(&(Arc::new(MemoryDisk::new()) as Arc<dyn Disk>), Path::new("/data"));
    let directory = tempfile::tempdir().unwrap();
    test(&(Arc::new(RealDisk) as Arc<dyn Disk>), &directory.path().join("a/b"));
}

fn write(disk: &Arc<dyn Disk>, path: &Path, bytes: &[u8]) {
    disk.open(path, OpenMode::Truncate).unwrap().write_all_at(bytes, 0).unwrap();
}

#[test]
fn an_identity_is_created_once_and_kept() {
    on_both_disks(|disk, dir| {
        let first = DataDir::open(disk, dir, ID).unwrap();
        assert_eq!(first.node_id(), "ab".repeat(20));
        assert!(first.is_new());
        drop(first);
        let second = DataDir::open(disk, dir, [1; 20]).unwrap();
        assert_eq!(second.node_id(), "ab".repeat(20));
        assert!(!second.is_new());
    });
}

#[test]
fn a_directory_has_one_owner_at_a_time() {
    on_both_disks(|disk, dir| {
        let first = DataDir::open(disk, dir, ID).unwrap();
        let error = DataDir::open(disk, dir, ID).unwrap_err();
        assert!(matches!(error, IdentityError::InUse { .. }));
        let message = error.to_string();
        assert!(message.contains("lock: locked by a running node; stop it"), "{message}");
        drop(first);
        DataDir::open(disk, dir, ID).unwrap();
    });
}

#[test]
fn corrupt_node_id_is_rejected_with_its_path() {
    let cases: [&[u8]; 6] = [
        b"",
        b"\n",
        b"abc\n",
        &[b'g'; 40],
        &[b'A'; 40],
        &[b"ab".repeat(20), vec![b'\n'; 2]].concat(),
    ];
    for bytes in cases {
        on_both_disks(|disk, dir| {
            disk.create_dir_all(dir).unwrap();
            write(disk, &dir.join("node.id"), bytes);
            let error = DataDir::open(disk, dir, ID).unwrap_err();
            assert!(matches!(error, IdentityError::Corrupt { .. }), "{bytes:?}");
            let message = error.to_string();
            assert!(
                message.contains("node.id: not a node id") && !message.contains('\n'),
                "{message}"
            );
        });
    }
}

#[test]
fn data_without_an_identity_is_refused_and_other_files_are_not() {
    on_both_disks(|disk, dir| {
        disk.create_dir_all(dir).unwrap();
        write(disk, &dir.join("quoris.conf"), b"port 7000\n");
        drop(DataDir::open(disk, dir, ID).unwrap());
        disk.remove_file(&dir.join("node.id")).unwrap();
        disk.create_dir_all(&dir.join("aof")).unwrap();
        let error = DataDir::open(disk, dir, ID).unwrap_err();
        assert!(matches!(error, IdentityError::MissingId { ref path } if path.ends_with("aof")));
    });
}

#[test]
fn a_backup_is_refused_unchanged() {
    on_both_disks(|disk, dir| {
        disk.create_dir_all(dir).unwrap();
        let names = ["manifest.json", "shard-0123456789ab-index-7.rdb"];
        names.iter().for_each(|name| write(disk, &dir.join(name), b""));
        let error = DataDir::open(disk, dir, ID).unwrap_err().to_string();
        assert!(error.contains("this is a backup"), "{error}");
        assert_eq!(disk.list(dir).unwrap(), names);

        // Many projects have a manifest.
        disk.remove_file(&dir.join(names[1])).unwrap();
        DataDir::open(disk, dir, ID).unwrap();
    });
}

#[test]
fn a_new_identity_survives_a_crash() {
    let memory = MemoryDisk::new();
    let id = DataDir::open(&memory.mount(), Path::new("/data"), ID).unwrap().node_id();
    memory.crash(0);
    let reopened = DataDir::open(&memory.mount(), Path::new("/data"), [9; 20]).unwrap();
    assert_eq!(reopened.node_id(), id);
}

#[test]
fn directory_of_another_format_is_refused_unchanged() {
    for (format, advice) in [
        ("", "before 0.1.0-rc.1"),
        ("format x\n", "a known format"),
        ("format 999\n", "release that wrote it"),
    ] {
        on_both_disks(|disk, dir| {
            disk.create_dir_all(dir).unwrap();
            write(disk, &dir.join("node.id"), format!("{}\n{format}", "ab".repeat(20)).as_bytes());
            let error = DataDir::open(disk, dir, ID).unwrap_err().to_string();
            assert!(error.contains(advice), "{error}");
            assert_eq!(disk.list(dir).unwrap(), ["node.id"]);
        });
    }
}

#[test]
fn older_release_opens_the_directory_until_its_version_is_raised() {
    let memory = MemoryDisk::new();
    let open = |release| DataDir::open_as_release(&memory.mount(), Path::new("/data"), ID, release);
    for release in [OLD, NEW, OLD] {
        assert_eq!(open(release).unwrap().version(), OLD);
    }
    assert!(open(OLD).unwrap().set_version(&memory, NEW).is_err());
    open(NEW).unwrap().set_version(&memory, NEW).unwrap();
    memory.crash(1);
    open(NEW).unwrap().replace_node_id(&memory, [1; 20]).unwrap();
    assert!(matches!(
        open(OLD),
        Err(IdentityError::NewerVersion { version: NEW, supported: OLD, .. })
    ));
}
