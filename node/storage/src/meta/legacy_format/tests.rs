//! Conversion of the sled database is atomic at every crash point.

use std::fs;

use super::*;
use crate::disk::{MemoryDisk, RealDisk, read_file};
use crate::meta::Meta;

const ID: [u8; 20] = [7; 20];

fn data_dir(disk: &Arc<dyn Disk>, dir: &Path) -> DataDir {
    DataDir::open(disk, dir, ID).unwrap()
}

fn start(disk: &Arc<dyn Disk>, dir: &Path) -> Result<DiskMeta, MetaError> {
    open_meta(disk, &data_dir(disk, dir), Compaction::Inline)
}

/// Creates the files of a sled database on a simulated disk, which sled itself cannot open.
fn lay_out(disk: &Arc<dyn Disk>, dir: &Path) {
    let meta = data_dir(disk, dir).meta();
    disk.create_dir_all(&meta.join("blobs")).unwrap();
    for name in ["conf", "db", "snap.0000", "blobs/17"] {
        replace_file(disk.as_ref(), &meta.join(name), name.as_bytes()).unwrap();
    }
}

#[test]
fn conversion_survives_power_failure_at_any_point() {
    let dir = Path::new("/data");
    let old = || vec![(b"vote".to_vec(), b"old".to_vec()), (b"x".to_vec(), vec![9; 3000])];
    let mut steps = 0;
    for (cut_after, seed) in (0..40).flat_map(|cut| [(cut, 1), (cut, 2), (cut, 3), (cut, 4)]) {
        let memory = MemoryDisk::new();
        lay_out(&memory.mount(), dir);
        let read = |meta: &Path, _: &Path| {
            let disk = memory.mount();
            assert_eq!(read_file(disk.as_ref(), &meta.join("db")).unwrap(), b"db");
            assert_eq!(read_file(disk.as_ref(), &meta.join("blobs/17")).unwrap(), b"blobs/17");
            Ok(old())
        };
        let disk = memory.mount();
        let data = data_dir(&disk, dir);
        memory.cut_power_after(cut_after);
        // A vote stored after the conversion must survive.
        let voted = open(&disk, &data, Compaction::Inline, read)
            .and_then(|meta| meta.put_durable(b"vote", b"new"));
        steps += u32::from(voted.is_err());
        memory.crash(seed);

        let disk = memory.mount();
        let data = data_dir(&disk, dir);
        let meta = open(&disk, &data, Compaction::Inline, read).unwrap();
        let vote = meta.get(b"vote").unwrap().unwrap();
        assert!(vote == b"new" || voted.is_err() && vote == b"old", "cut after {cut_after}");
        assert_eq!(meta.get(b"x").unwrap(), Some(vec![9; 3000]), "cut after {cut_after}");
        assert_eq!(disk.list(&data.meta()).unwrap(), ["conf", "meta.log"]);
    }
    assert!((60..160).contains(&steps), "power was cut within the takeover: {steps}");
}

/// A directory as earlier builds left it.
fn with_database(pairs: u32) -> (tempfile::TempDir, Arc<dyn Disk>) {
    let temporary = tempfile::tempdir().unwrap();
    let disk: Arc<dyn Disk> = Arc::new(RealDisk);
    let data = data_dir(&disk, temporary.path());
    fs::create_dir(data.aof()).unwrap();
    let database = ::sled::open(data.meta()).unwrap();
    for number in 0..pairs {
        database.insert(number.to_be_bytes(), vec![number as u8; 500]).unwrap();
    }
    // Large enough that sled stores it in a blob file.
    database.insert(b"topology", vec![1; 1_000_000]).unwrap();
    drop(database);
    (temporary, disk)
}

fn files(dir: &Path) -> Vec<(PathBuf, Vec<u8>)> {
    let mut files = Vec::new();
    for entry in fs::read_dir(dir).unwrap() {
        let path = entry.unwrap().path();
        if path.is_dir() {
            files.extend(self::files(&path));
        } else {
            files.push((path.clone(), fs::read(&path).unwrap()));
        }
    }
    files.sort();
    files
}

#[test]
fn real_database_is_converted_once() {
    let (dir, disk) = with_database(300);
    let meta_dir = dir.path().join("meta");
    assert!(fs::read_dir(meta_dir.join("blobs")).unwrap().next().is_some());
    // A crash has interrupted the copying before.
    fs::create_dir(meta_dir.join(COPY)).unwrap();
    fs::write(meta_dir.join(COPY).join("db"), "half of it").unwrap();
    for round in 0..3u8 {
        let meta = start(&disk, dir.path()).unwrap();
        assert_eq!(meta.scan(b"").unwrap().len(), 301 + usize::from(round));
        assert_eq!(meta.get(&7u32.to_be_bytes()).unwrap(), Some(vec![7; 500]));
        assert_eq!(meta.get(b"topology").unwrap(), Some(vec![1; 1_000_000]));
        assert_eq!(disk.list(&meta_dir).unwrap(), ["conf", "meta.log"]);
        meta.put_durable(&[b'z', round], b"later").unwrap();
    }
    // An earlier build must not begin a new database here.
    assert!(::sled::open(&meta_dir).is_err());
}

#[test]
fn corrupt_database_is_reported_and_left_unchanged() {
    let damages: [fn(&mut Vec<u8>); 3] =
        [|bytes| bytes.clear(), |bytes| bytes.fill(0x55), |bytes| bytes[40..].fill(0)];
    for (number, damage) in damages.into_iter().enumerate() {
        let (dir, disk) = with_database(3000);
        let path = dir.path().join("meta/db");
        let mut bytes = fs::read(&path).unwrap();
        damage(&mut bytes);
        fs::write(&path, &bytes).unwrap();
        let before = files(&dir.path().join("meta"));
        let error = start(&disk, dir.path()).err();
        let error = error.unwrap_or_else(|| panic!("damage {number} is not noticed"));
        assert!(matches!(error, MetaError::Corrupt { .. }), "{error}");
        let text = error.to_string();
        assert!(text.starts_with(path.to_str().unwrap()), "{text}");
        assert!(text.contains("restore") && text.contains("rebuilt by its peers"), "{text}");
        let mut after = files(&dir.path().join("meta"));
        after.retain(|(path, _)| !path.starts_with(dir.path().join("meta").join(COPY)));
        assert!(before == after, "damage {number} was made worse");
    }
}

#[test]
fn missing_metadata_next_to_a_log_is_an_error() {
    let disk = MemoryDisk::new().mount();
    let dir = Path::new("/data");
    drop(start(&disk, dir).unwrap());
    disk.create_dir_all(&data_dir(&disk, dir).aof()).unwrap();
    drop(start(&disk, dir).unwrap());
    disk.remove_file(Path::new("/data/meta/meta.log")).unwrap();
    let error = start(&disk, dir).unwrap_err();
    assert!(matches!(&error, MetaError::Missing { .. }), "{error}");
    assert!(error.to_string().starts_with("/data/meta/meta.log: missing"), "{error}");
}
