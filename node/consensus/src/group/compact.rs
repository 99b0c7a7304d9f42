//! Log compaction: triggers snapshots and purges the log.
//!
//! Two things can delay a purge, both for a limited time. Unarchived entries are retained until
//! they are archived or exceed the configured backlog. Also, openraft does not purge entries that
//! it is replicating, so a slow follower could pin the leader's whole log. If a purge is still
//! pending when the next is due, replication to such followers is aborted and they receive a
//! snapshot.

use std::time::Duration;

use openraft::ServerState;
use openraft::async_runtime::watch::WatchReceiver as _;
use quoris_storage::Archive;
use tokio::sync::{mpsc, watch};

use super::options::Store;
use super::{GroupOptions, LogKind};
use crate::archiving::{ArchiveBoard, Archiver};
use crate::growth::Due;
use crate::log::SegmentStore;
use crate::types::{Raft, TypeConfig};
use crate::world::World;

type Metrics = openraft::RaftMetrics<TypeConfig>;

/// How long to wait for a purge after slow followers have been cut off.
const CUT: Duration = Duration::from_secs(10);

/// The index below which replication streams are aborted, so that the log can be purged. Cheap to
/// clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stragglers(watch::Sender<u64>);

impl Stragglers {
    /// Completes once `next_index` is below the cutoff, whether or not the follower still responds.
    /// Never completes for `None`.
    pub(crate) async fn include(&self, wants: Option<u64>) {
        let Some(next) = wants else { return std::future::pending().await };
        // `self` keeps the sender alive.
        let _ = self.0.subscribe().wait_for(|before| next < *before).await;
    }

    fn are_before(&self, next: u64) {
        self.0.send_replace(next);
    }
}

/// Holds back purges until the entries are archived.
pub(super) struct Reserve {
    pub(super) store: SegmentStore,
    pub(super) board: ArchiveBoard,
    pub(super) bytes_max: u64,
}

impl Reserve {
    /// Limits a purge through `upto` to the archived entries, unless the backlog exceeds its limit.
    fn spares(&self, upto: u64) -> Option<u64> {
        let archived = self.board.now().last;
        if archived >= Some(upto) {
            return Some(upto);
        }
        if self.store.bytes_after(archived) > self.bytes_max {
            tracing::warn!("archive backlog exceeds its limit; purging unarchived entries");
            return Some(upto);
        }
        archived
    }
}

/// Spawns the archiver, if an archive is configured.
pub(super) fn archive(
    options: &GroupOptions,
    (raft, store): (&Raft, &Store),
    world: &World,
) -> Option<(Reserve, ArchiveBoard)> {
    let (LogKind::Segments { log_dir, options: sizes, archive, .. }, Store::Segments(store)) =
        (&options.log, store)
    else {
        return None;
    };
    let archive = archive.clone()?;
    let board = ArchiveBoard::new(Archive::new(world.disk.clone(), &archive.dir, &options.group.0));
    let reserve =
        Reserve { store: store.clone(), board: board.clone(), bytes_max: archive.backlog_bytes };
    let archiver = Archiver {
        me: options.raft_id,
        raft: raft.clone(),
        store: store.clone(),
        offload: world.offload,
        log_dir: log_dir.clone(),
        segment_bytes: sizes.segment_bytes,
        options: archive,
        board: board.clone(),
    };
    tokio::spawn(world.scope.run(archiver.run(world.scope.draw())));
    Some((reserve, board))
}

/// The compaction task of one group.
pub(super) struct Compactor {
    pub(super) raft: Raft,
    pub(super) reserve: Option<Reserve>,
    pub(super) stragglers: Stragglers,
}

impl Compactor {
    /// Runs until the state machine is dropped.
    pub(super) async fn run(self, mut due: mpsc::Receiver<Due>) {
        let (mut wanted, mut asked) = (None, None);
        let mut archived = self.reserve.as_ref().map(|reserve| reserve.board.watch());
        loop {
            let next = tokio::select! {
                due = due.recv() => match due {
                    Some(due) => Some(due),
                    None => return,
                },
                () = changed(&mut archived), if wanted.is_some() => None,
            };
            match next {
                Some(Due::Snapshot) => {
                    if self.raft.trigger().snapshot().await.is_err() {
                        return;
                    }
                    continue;
                }
                Some(Due::Purge { upto, snapshot }) => {
                    let is_known = |metrics: &Metrics| {
                        metrics.snapshot.is_some_and(|known| known.index >= snapshot)
                    };
                    let wait = self.raft.wait(None);
                    if wait.metrics(is_known, "the snapshot is known").await.is_err() {
                        return;
                    }
                    wanted = wanted.max(Some(upto));
                    self.leave_behind(asked).await;
                }
                None => {}
            }
            let Some(upto) = wanted else { continue };
            let spared = self.reserve.as_ref().map_or(Some(upto), |reserve| reserve.spares(upto));
            if spared == wanted {
                wanted = None;
            }
            if let Some(upto) = spared.filter(|upto| asked < Some(*upto)) {
                if self.raft.trigger().purge_log(upto).await.is_err() {
                    return;
                }
                asked = Some(upto);
            }
        }
    }

    /// If the previously requested purge is still pending, aborts replication to the followers that
    /// block it.
    async fn leave_behind(&self, asked: Option<u64>) {
        let is_cut = |metrics: &Metrics| {
            metrics.state != ServerState::Leader
                || metrics.purged.map(|purged| purged.index) >= asked
        };
        let Some(upto) = asked.filter(|_| !is_cut(&self.raft.metrics().borrow_watched())) else {
            return;
        };
        tracing::warn!(purge_index = upto, "a slow follower blocks log purging; it will receive a snapshot");
        self.stragglers.are_before(upto + 1);
        // After a timeout, the next purge tries again.
        let _ = self.raft.wait(Some(CUT)).metrics(is_cut, "the log is purged").await;
        self.stragglers.are_before(0);
    }
}

async fn changed<T>(watched: &mut Option<watch::Receiver<T>>) {
    if let Some(watched) = watched
        && watched.changed().await.is_ok()
    {
        return;
    }
    std::future::pending().await
}
