//! Takes snapshots and cuts the log when it is time.
//!
//! Two things hold a cut up, and neither for ever. What is to be archived stays until it is, or until it
//! is more than the operator allows. And openraft does not cut off what it is sending: a follower that
//! is slower than the shard would so keep the whole log of its leader. If one cut is not done when the
//! next is due, such followers are cut off instead, and get a snapshot.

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

/// How long openraft may take to cut the log when nothing is in its way any more.
const CUT: Duration = Duration::from_secs(10);

/// Followers that have to be further than this, or are sent no entries any more. Cheap to clone.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stragglers(watch::Sender<u64>);

impl Stragglers {
    /// Ready once a follower is one that wants this index next, whether or not it still answers.
    pub(crate) async fn include(&self, wants: Option<u64>) {
        let Some(next) = wants else { return std::future::pending().await };
        // The sender is here: it cannot be gone.
        let _ = self.0.subscribe().wait_for(|before| next < *before).await;
    }

    fn are_before(&self, next: u64) {
        self.0.send_replace(next);
    }
}

/// What has to be archived before it goes.
pub(super) struct Reserve {
    pub(super) store: SegmentStore,
    pub(super) board: ArchiveBoard,
    pub(super) bytes_max: u64,
}

impl Reserve {
    /// Up to which index the log may be cut, if that is wanted up to `upto`.
    fn spares(&self, upto: u64) -> Option<u64> {
        let archived = self.board.now().last;
        if archived >= Some(upto) {
            return Some(upto);
        }
        if self.store.bytes_after(archived) > self.bytes_max {
            tracing::warn!("the archive is too far behind: the log goes on without it");
            return Some(upto);
        }
        archived
    }
}

/// Begins to archive the log, if that is wanted.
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

/// Cuts the log of one group.
pub(super) struct Compactor {
    pub(super) raft: Raft,
    pub(super) reserve: Option<Reserve>,
    pub(super) stragglers: Stragglers,
}

impl Compactor {
    /// Goes on until the state machine is gone.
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

    /// Sees to it that what was to be cut off is.
    async fn leave_behind(&self, asked: Option<u64>) {
        let is_cut = |metrics: &Metrics| {
            metrics.state != ServerState::Leader
                || metrics.purged.map(|purged| purged.index) >= asked
        };
        let Some(upto) = asked.filter(|_| !is_cut(&self.raft.metrics().borrow_watched())) else {
            return;
        };
        tracing::warn!("a follower is too slow for the log: it gets a snapshot");
        self.stragglers.are_before(upto + 1);
        // Whether that helps shows the next time.
        let _ = self.raft.wait(Some(CUT)).metrics(is_cut, "the log is cut").await;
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
