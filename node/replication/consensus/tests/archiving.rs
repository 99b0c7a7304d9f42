//! Log archiving across leader changes and archive failures.

use std::fs;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use quoris_consensus::ArchiveOptions;
use quoris_storage::{Archive, LogItem, LogTail, RealDisk, RecordKind};
use quoris_types::{LogIndex, Term};
use tempfile::TempDir;

use crate::common::cluster::Cluster;
use crate::common::{ClusterSetup, TIMEOUT, run_in_real_time, tolerant_timing};

/// Nodes on real disks that share one archive under `dir`.
fn setup(dir: &TempDir, backlog_bytes_max: u64) -> ClusterSetup {
    let base_delay = Duration::from_millis(100);
    let archive = ArchiveOptions { dir: dir.path().join("archive"), base_delay, backlog_bytes_max };
    ClusterSetup {
        uses_real_disk: true,
        timing: tolerant_timing(),
        archive: Some(archive),
        ..ClusterSetup::default()
    }
}

fn archive(dir: &TempDir) -> Archive {
    Archive::new(
        Arc::new(RealDisk),
        &dir.path().join("archive"),
        &quoris_storage::Timeline::of("shard", Term(0)),
    )
}

/// Returns the archived batches, and asserts that the indexes are contiguous. The segments of
/// concurrent writers can overlap, and must then have the same entries.
fn archived_batches(archive: &Archive) -> Vec<Bytes> {
    if archive.segments().unwrap().is_empty() {
        return Vec::new();
    }
    let mut records = Vec::new();
    let mut tail = LogTail::new(Arc::new(RealDisk), archive.dir());
    let result = tail.read(|item| {
        let LogItem::Record(record) = item else { panic!("{item:?}") };
        if let Some(earlier) = records.get(record.index.0 as usize) {
            assert_eq!(&record, earlier);
        } else {
            assert_eq!(record.index, LogIndex(records.len() as u64));
            records.push(record);
        }
    });
    result.unwrap();
    records.into_iter().filter(|it| it.kind == RecordKind::Batch).map(|it| it.payload).collect()
}

async fn wait_until(description: &str, mut condition: impl FnMut() -> bool) {
    let poll = async {
        while !condition() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    tokio::time::timeout(TIMEOUT, poll)
        .await
        .unwrap_or_else(|_| panic!("timed out waiting until {description}"));
}

#[test]
fn every_entry_is_archived_once_across_leader_changes() {
    run_in_real_time(async {
        let dir = tempfile::tempdir().unwrap();
        fs::create_dir(dir.path().join("archive")).unwrap();
        let mut cluster = Cluster::start(3, setup(&dir, u64::MAX)).await;
        let archive = archive(&dir);
        let mut count = 0;
        for _ in 0..3 {
            cluster.write_many("entry ", 100).await;
            count += 100;
            wait_until("everything is archived", || archived_batches(&archive).len() == count)
                .await;
            let leader = cluster.leader().await.id;
            cluster.power_fail(leader).await;
            cluster.write_many("without one ", 50).await;
            count += 50;
            cluster.restart(leader).await;
        }
        wait_until("everything is archived", || archived_batches(&archive).len() == count).await;
        assert_eq!(archived_batches(&archive), cluster.wait_for_agreement(count).await);
    });
}

#[test]
fn purge_waits_for_the_archive_up_to_the_backlog_limit() {
    run_in_real_time(async {
        let dir = tempfile::tempdir().unwrap();
        let limit = 100_000;
        let cluster = Cluster::start(1, setup(&dir, limit)).await;
        let node = &cluster.nodes[&1];
        let purged = || node.group.status().purged.map_or(LogIndex::FIRST, |purged| purged.index);
        let take_snapshot = async || {
            let applied = node.group.status().applied;
            node.group.trigger_snapshot().await.unwrap();
            wait_until("there is a snapshot", || node.group.status().snapshot >= applied).await;
            applied.unwrap().index
        };
        // The archive is missing.
        wait_until("archiving fails", || node.group.archive_status().unwrap().is_failing).await;
        cluster.write_many("entry ", 100).await;
        let first = take_snapshot().await;
        cluster.write_many("more ", 10).await;
        assert_eq!((take_snapshot().await > first, purged()), (true, LogIndex(0)));
        fs::create_dir(dir.path().join("archive")).unwrap();
        wait_until("the log is purged", || purged() >= first).await;
        assert_eq!(archived_batches(&archive(&dir)).len(), 110);
        assert!(!node.group.archive_status().unwrap().is_failing);

        fs::rename(dir.path().join("archive"), dir.path().join("gone")).unwrap();
        cluster.write(vec![b'v'; limit as usize + 70_000]).await;
        let last = take_snapshot().await;
        wait_until("the log is purged without the archive", || purged() >= last).await;
    });
}
