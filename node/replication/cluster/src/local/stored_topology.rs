//! The newest topology that this node has seen, kept in the metadata for the next start. It is only a
//! hint, so it is not synced.
//!
//! ```text
//! cluster/topology                            a snapshot
//! cluster/topology-change/<checksum><number>  the changes that follow it, numbered from 0
//! ```
//!
//! The checksum is the CRC-64 of the snapshot, so the changes of an earlier one are ignored if a crash
//! has prevented their deletion. Both integers have 8 bytes and are big-endian. The snapshot is
//! replaced when the changes outgrow it, so on average a change writes a fixed multiple of its size.

use std::cell::Cell;
use std::sync::Arc;

use bytes::Bytes;
use quoris_storage::{Meta, MetaError};
use quoris_topology::{Change, Topology};
use quoris_types::crc64;
use quoris_types::version::EXTENDED_SEARCH;

const SNAPSHOT_KEY: &[u8] = b"cluster/topology";
const CHANGE_PREFIX: &[u8] = b"cluster/topology-change/";
/// The size of a stored change without its payload.
const CHANGE_OVERHEAD_BYTES: usize = 64;

pub(crate) struct StoredTopology {
    meta: Arc<Meta>,
    /// `None` if the next changes may not follow from what is stored.
    contents: Cell<Option<Contents>>,
}

#[derive(Clone, Copy)]
struct Contents {
    checksum: u64,
    snapshot_bytes: usize,
    change_count: u64,
    change_bytes: usize,
}

impl StoredTopology {
    pub fn new(meta: Arc<Meta>) -> Self {
        StoredTopology { meta, contents: Cell::new(None) }
    }

    pub fn load(meta: &Meta) -> Option<Topology> {
        let snapshot = meta.get(SNAPSHOT_KEY)?;
        let (mut topology, checksum) = (Topology::restore(&snapshot).ok()?, crc64(0, &snapshot));
        let changes = (0..u64::MAX).map_while(|number| meta.get(&change_key(checksum, number)));
        for change in changes.map_while(|bytes| Change::decode(&bytes).ok()) {
            topology.apply(change);
        }
        Some(topology)
    }

    /// Stores `topology`. `changes` are the log entries that lead to it from that of the previous call,
    /// if they are known.
    ///
    /// # Errors
    /// Fails if the metadata cannot be written.
    pub fn store(&self, topology: &Topology, changes: Option<&[Bytes]>) -> Result<(), MetaError> {
        // The releases of earlier cluster versions read only the snapshot.
        let changes = changes.filter(|_| topology.cluster_version() >= EXTENDED_SEARCH);
        if let Some((mut contents, changes)) = self.contents.take().zip(changes) {
            contents.change_bytes +=
                changes.iter().map(|change| CHANGE_OVERHEAD_BYTES + change.len()).sum::<usize>();
            if contents.change_bytes <= contents.snapshot_bytes {
                for change in changes {
                    self.meta.put(&change_key(contents.checksum, contents.change_count), change)?;
                    contents.change_count += 1;
                }
                self.contents.set(Some(contents));
                return Ok(());
            }
        }
        let snapshot = topology.snapshot();
        self.meta.put(SNAPSHOT_KEY, &snapshot)?;
        for (key, _) in self.meta.scan(CHANGE_PREFIX) {
            self.meta.delete(&key)?;
        }
        let (checksum, snapshot_bytes) = (crc64(0, &snapshot), snapshot.len());
        self.contents.set(Some(Contents {
            checksum,
            snapshot_bytes,
            change_count: 0,
            change_bytes: 0,
        }));
        Ok(())
    }

    /// Notes that the next changes do not follow from what is stored.
    pub fn interrupt(&self) {
        self.contents.set(None);
    }

    /// The size of the snapshot and of its changes, if they are current.
    pub fn bytes(&self) -> Option<usize> {
        self.contents.get().map(|contents| contents.snapshot_bytes + contents.change_bytes)
    }
}

fn change_key(checksum: u64, number: u64) -> Vec<u8> {
    [CHANGE_PREFIX, &checksum.to_be_bytes(), &number.to_be_bytes()].concat()
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use quoris_storage::MemoryDisk;
    use quoris_topology::{ByteString, Plan, UserChange};
    use quoris_types::version::SHARDING;

    use super::*;
    use crate::fixture;

    fn start(cluster_version: u32) -> (StoredTopology, Topology) {
        let meta = Meta::open(MemoryDisk::new().mount(), Path::new("/meta")).unwrap();
        let plan = Plan { cluster_version, ..fixture::plan(3) };
        (StoredTopology::new(Arc::new(meta)), Topology::from_plan(&plan))
    }

    fn add_user(stored: &StoredTopology, topology: &mut Topology) {
        let version = topology.user_version() + 1;
        let set = vec![(ByteString(version.to_string().into()), ByteString(vec![b'x'; 100]))];
        let change = Change::SetUsers(UserChange { version, set, removed: Vec::new() });
        let entry = Bytes::from(change.encode());
        topology.apply(change);
        stored.store(topology, Some(&[entry])).unwrap();
    }

    #[test]
    fn every_change_is_stored_but_few_replace_the_snapshot() {
        let (stored, mut topology) = start(EXTENDED_SEARCH);
        let mut written_bytes = 0;
        for _ in 0..100 {
            let previous = stored.meta.get(SNAPSHOT_KEY);
            add_user(&stored, &mut topology);
            assert_eq!(StoredTopology::load(&stored.meta).as_ref(), Some(&topology));
            let snapshot = stored.meta.get(SNAPSHOT_KEY).filter(|it| Some(it) != previous.as_ref());
            written_bytes += snapshot.map_or(0, |snapshot| snapshot.len());
        }
        assert!(written_bytes < 4 * topology.snapshot().len(), "{written_bytes}");
    }

    #[test]
    fn snapshot_is_complete_before_the_upgrade_is_finalized() {
        let (stored, mut topology) = start(SHARDING);
        for _ in 0..3 {
            add_user(&stored, &mut topology);
            assert_eq!(stored.meta.get(SNAPSHOT_KEY), Some(topology.snapshot()));
        }
    }

    #[test]
    fn changes_of_another_snapshot_are_ignored() {
        let (stored, mut topology) = start(EXTENDED_SEARCH);
        let mut other = topology.clone();
        stored.store(&topology, None).unwrap();
        add_user(&stored, &mut topology);
        assert_eq!(stored.meta.scan(CHANGE_PREFIX).len(), 1);
        other.apply(Change::SetVoters { voters: vec![fixture::node(1)] });
        stored.meta.put(SNAPSHOT_KEY, &other.snapshot()).unwrap();
        assert_eq!(StoredTopology::load(&stored.meta), Some(other));
    }
}
