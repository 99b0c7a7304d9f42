//! Tests of `SegmentStore` (a shard's log) and `MetaLogStore` (the topology group's log), including
//! openraft's storage test suite.

use std::cell::RefCell;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use futures::TryStreamExt;
use openraft::storage::{IOFlushed, RaftLogStorage};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::TypeConfigExt;
use openraft::{EntryPayload, RaftLogReader, StorageError};
use quoris_env::Offload;
use quoris_storage::{GroupWatermark, Log, LogOptions, MemoryDisk, Meta, Snapshots, Syncer};
use quoris_types::{GroupId, LogPosition, RaftId};
use tokio::sync::mpsc;

use super::{AsyncMeta, LogStore, MetaLogStore, SegmentStore, VoteStore, clamp_range};
use crate::Stamp;
use crate::disk::fault::GroupFault;
use crate::leadership::lease::Lease;
use crate::log::cache_retention::LogCacheRetention;
use crate::log::size::{CompactionLimits, LogSizeTracker};
use crate::machine::adapter::{MachineAdapter, SnapshotPacing};
use crate::machine::{SnapshotProgress, StateMachine};
use crate::snapshot::store::{BufferLoader, SnapshotLoader, SnapshotStore};
use crate::types::outcome::CommittedTags;
use crate::types::{Batch, Committed, Entry, LogId, TypeConfig, Vote};

const ME: RaftId = 1;

#[derive(Default)]
struct NullMachine;

impl StateMachine for NullMachine {
    fn applied(&self) -> Option<LogPosition> {
        None
    }

    fn apply(&mut self, _: Committed<'_>) {}

    fn begin_snapshot(&mut self, out: &mut Vec<u8>) -> SnapshotProgress {
        out.extend_from_slice(b"state");
        SnapshotProgress::Complete
    }

    fn loader(&self) -> Box<dyn SnapshotLoader> {
        Box::new(BufferLoader::default())
    }

    fn restore(
        &mut self,
        _: Option<LogPosition>,
        _: Box<dyn SnapshotLoader>,
    ) -> anyhow::Result<()> {
        Ok(())
    }
}

/// The parts of a store on one simulated disk.
struct StoreParts {
    disk: Arc<dyn quoris_storage::Disk>,
    meta: Arc<Meta>,
    group: GroupId,
    vote_store: VoteStore,
    fault: GroupFault,
}

impl StoreParts {
    fn open(disk: &MemoryDisk) -> Self {
        let disk = disk.mount();
        let meta = Arc::new(Meta::open(disk.clone(), Path::new("meta")).unwrap());
        let group = GroupId("shard".to_owned());
        let lease = Lease::new(ME);
        let fault = GroupFault::new(lease.clone());
        let async_meta = AsyncMeta { meta: meta.clone(), offload: Offload::Inline };
        let watermark = GroupWatermark::open(&*disk, Path::new("meta/watermark")).unwrap();
        let vote_store = VoteStore::new(async_meta, &group, lease, fault.clone(), watermark);
        Self { disk, meta, group, vote_store, fault }
    }

    fn segment_store(&self) -> SegmentStore {
        let options = LogOptions {
            segment_bytes: 1024,
            spare_bytes: 4096,
            cache_bytes: 256,
            deferred_bytes: 64,
        };
        let log = Log::open(self.disk.clone(), Path::new("aof"), options).unwrap();
        SegmentStore::new(
            log,
            (Syncer::inline(), Offload::Inline),
            self.vote_store.clone(),
            LogCacheRetention::default(),
            self.fault.clone(),
        )
    }

    fn meta_log_store(&self) -> MetaLogStore {
        let (vote_store, fault) = (self.vote_store.clone(), self.fault.clone());
        let async_meta = AsyncMeta { meta: self.meta.clone(), offload: Offload::Inline };
        MetaLogStore::open(async_meta, &self.group, vote_store, fault).unwrap()
    }

    fn machine_adapter(&self, snapshots: SnapshotStore) -> MachineAdapter {
        let log_size = LogSizeTracker::new(
            1,
            tokio::sync::watch::channel(CompactionLimits { snapshot_after: u64::MAX, retained: 0 })
                .1,
            mpsc::channel(1).0,
        );
        let machine = Rc::new(RefCell::new(NullMachine));
        MachineAdapter::new(
            machine,
            CommittedTags::default(),
            log_size,
            snapshots,
            LogCacheRetention::default(),
            self.fault.clone(),
            SnapshotPacing { chunk_bytes: 1024, seed: 0 },
        )
    }
}

/// One builder for both stores, so that the suite is compiled once.
enum Builder {
    Segments,
    Meta,
}

impl StoreBuilder<TypeConfig, LogStore, MachineAdapter> for Builder {
    async fn build(&self) -> Result<((), LogStore, MachineAdapter), StorageError<TypeConfig>> {
        let parts = StoreParts::open(&MemoryDisk::new());
        let (log, snapshots) = match self {
            Builder::Segments => {
                let dir = Path::new("snapshots");
                let files = Snapshots::open(parts.disk.clone(), dir, &parts.group.0).unwrap();
                (
                    LogStore::Segments(parts.segment_store()),
                    SnapshotStore::in_files(files, parts.group.clone(), Offload::Inline),
                )
            }
            Builder::Meta => (
                LogStore::Meta(parts.meta_log_store()),
                SnapshotStore::in_meta(parts.meta.clone(), &parts.group),
            ),
        };
        Ok(((), log, parts.machine_adapter(snapshots)))
    }
}

#[tokio::test(unhandled_panic = "shutdown_runtime")]
async fn segment_store_passes_openraft_suite() {
    Suite::test_all(Builder::Segments).await.unwrap();
}

#[tokio::test(unhandled_panic = "shutdown_runtime")]
async fn meta_store_passes_openraft_suite() {
    Suite::test_all(Builder::Meta).await.unwrap();
}

fn entry(term: u64, index: u64, len: usize) -> Entry {
    let stamp = Stamp { now_ms: index, seed: term, engine_version: 1 };
    let payload = EntryPayload::Normal(Batch { stamp, payload: vec![7; len].into() });
    Entry { log_id: LogId::new_term_index(term, index), payload }
}

async fn assert_survives_crash<S>(open: impl Fn(&StoreParts) -> S)
where
    S: RaftLogStorage<TypeConfig> + RaftLogReader<TypeConfig>,
{
    let disk = MemoryDisk::new();
    let mut store = open(&StoreParts::open(&disk));
    let vote = Vote::new_committed(3, 2);
    store.save_vote(&vote).await.unwrap();
    let written: Vec<_> = (0..40).map(|index| entry(3, index, 100)).collect();
    store.append(written.clone(), IOFlushed::noop()).await.unwrap();
    store.truncate_after(Some(LogId::new_term_index(3, 34))).await.unwrap();
    store.append([entry(4, 35, 5)], IOFlushed::noop()).await.unwrap();
    store.purge(LogId::new_term_index(3, 9)).await.unwrap();
    // Let the background task make the purge durable.
    tokio::task::yield_now().await;

    let crash_seed = 11;
    disk.crash(crash_seed);
    let mut store = open(&StoreParts::open(&disk));
    assert_eq!(store.read_vote().await.unwrap(), Some(vote));
    let state = store.get_log_state().await.unwrap();
    assert_eq!(state.last_purged_log_id, Some(LogId::new_term_index(3, 9)));
    assert_eq!(state.last_log_id, Some(LogId::new_term_index(4, 35)));
    let mut expected = written[10..35].to_vec();
    expected.push(entry(4, 35, 5));
    let entries: Vec<_> = store.entries_stream(..).await.try_collect().await.unwrap();
    assert_eq!(entries, expected);
}

#[tokio::test(unhandled_panic = "shutdown_runtime")]
async fn a_synced_log_survives_a_crash() {
    assert_survives_crash(StoreParts::segment_store).await;
    assert_survives_crash(StoreParts::meta_log_store).await;
}

#[tokio::test(unhandled_panic = "shutdown_runtime")]
async fn a_vote_on_a_full_disk_survives_a_crash_with_the_watermark_fallback() {
    for crash_seed in 0..20 {
        let disk = MemoryDisk::new();
        let open = || StoreParts::open(&disk).vote_store.with_watermark_fallback();
        let store = open();
        store.save(&Vote::new(1, ME)).await.unwrap();
        store.watermark().sync(|_| Ok(())).unwrap();
        disk.set_full(true);
        let vote = Vote::new(2, ME + 1);
        store.save(&vote).await.unwrap();
        assert_eq!(store.read().unwrap(), Some(vote));
        disk.crash(crash_seed);
        disk.set_full(false);
        assert_eq!(open().read().unwrap(), Some(vote));
    }
}

#[tokio::test(unhandled_panic = "shutdown_runtime")]
async fn only_a_new_membership_needs_disk_space() {
    let disk = MemoryDisk::new();
    let StoreParts { meta, group, fault, .. } = StoreParts::open(&disk);
    let async_meta = AsyncMeta { meta, offload: Offload::Inline };
    let store = super::MembershipStore::open(async_meta, &group, fault).unwrap();
    let at = |index| {
        let log_id = LogId::new_term_index(1, index);
        crate::types::StoredMembership::new(Some(log_id), openraft::Membership::default())
    };
    store.record(&at(5)).await.unwrap();
    disk.set_full(true);
    store.record(&at(4)).await.unwrap();
    store.record(&at(5)).await.unwrap();
    store.record(&at(6)).await.unwrap_err();
}

#[tokio::test(unhandled_panic = "shutdown_runtime")]
async fn reads_are_chunked_without_splitting_entries() {
    use futures::StreamExt;
    let mut store = StoreParts::open(&MemoryDisk::new()).segment_store();
    let written: Vec<_> = (0..6).map(|index| entry(1, index, 700 << 10)).collect();
    store.append(written.clone(), IOFlushed::noop()).await.unwrap();
    let chunk = store.limited_get_log_entries(0, 6).await.unwrap();
    assert!(!chunk.is_empty() && chunk.len() < 6, "{} entries at once", chunk.len());
    let all: Vec<_> = store.entries_stream(0..6).await.map(Result::unwrap).collect().await;
    assert_eq!(all, written);
}

#[tokio::test(unhandled_panic = "shutdown_runtime")]
async fn sync_failure_is_reported_and_stops_further_appends() {
    let disk = MemoryDisk::new();
    let parts = StoreParts::open(&disk);
    let mut store = parts.segment_store();
    store.append([entry(1, 0, 10)], IOFlushed::noop()).await.unwrap();
    let fault = parts.fault.watch();
    assert_eq!(*fault.borrow(), None);
    disk.fail_syncs(quoris_storage::disk::Fault::Io, 1);
    let (sender, outcome) = TypeConfig::oneshot();
    store.append([entry(1, 1, 10)], IOFlushed::signal(sender)).await.unwrap();
    assert!(outcome.await.unwrap().is_err());
    assert!(fault.borrow().as_ref().unwrap().contains("sync the log"));
    assert!(store.append([entry(1, 2, 10)], IOFlushed::noop()).await.is_err());
}

#[test]
fn clamp_intersects_ranges() {
    assert_eq!(clamp_range(&(2..5), 0..9), 2..5);
    assert_eq!(clamp_range(&(2..=5), 4..6), 4..6);
    assert_eq!(clamp_range(&(..), 4..6), 4..6);
    assert!(clamp_range(&(0..3), 4..6).is_empty());
    assert!(clamp_range(&(7..), 4..6).is_empty());
}

#[tokio::test(unhandled_panic = "shutdown_runtime")]
async fn replication_gets_no_entries_from_beyond_a_purged_range() {
    async fn check(mut store: impl RaftLogStorage<TypeConfig> + RaftLogReader<TypeConfig>) {
        store.append((0..6).map(|index| entry(1, index, 1)), IOFlushed::noop()).await.unwrap();
        store.purge(LogId::new_term_index(1, 2)).await.unwrap();
        assert_eq!(store.limited_get_log_entries(2, 6).await.unwrap(), []);
        assert_eq!(store.limited_get_log_entries(3, 6).await.unwrap().len(), 3);
    }
    let parts = StoreParts::open(&MemoryDisk::new());
    check(parts.segment_store()).await;
    check(parts.meta_log_store()).await;
    let meta = AsyncMeta { meta: parts.meta, offload: Offload::Inline };
    let memberships = super::MembershipStore::open(meta, &parts.group, parts.fault).unwrap();
    check(super::MemoryLog::new(parts.vote_store, memberships)).await;
}

#[tokio::test(unhandled_panic = "shutdown_runtime")]
async fn stored_log_with_a_gap_is_an_error() {
    let parts = StoreParts::open(&MemoryDisk::new());
    let entries = (0..3).map(|index| entry(1, index, 1));
    parts.meta_log_store().append(entries, IOFlushed::noop()).await.unwrap();
    let store = AsyncMeta { meta: parts.meta, offload: Offload::Inline };
    store.meta.delete(&store.meta.scan(b"raft/shard/log/")[1].0).unwrap();
    assert!(MetaLogStore::open(store, &parts.group, parts.vote_store, parts.fault).is_err());
}

#[test]
fn snapshot_transfer_that_resumes_beyond_the_end_reads_nothing() {
    let snapshot = crate::snapshot::store::SnapshotData::Bytes("state".into());
    assert!(snapshot.read_chunk(u64::MAX).unwrap().is_empty());
}
