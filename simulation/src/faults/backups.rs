//! Backups, and outages of the volume that holds the log archive.

use std::cell::RefCell;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use quoris_consensus::GroupStatus;
use quoris_resp::Reply;
use quoris_types::LogIndex;
use quoris_types::version::TRANSACTIONS;
use tokio::time::timeout;

use super::{Fault, pick_index};
use crate::client::connect;
use crate::harness::Harness;
use crate::invariants::restore::Backup;
use crate::nodes::shard_of;
use crate::profile::ClusterSpec;
use crate::random::Random;

const BACKUP_TIMEOUT: Duration = Duration::from_secs(4);

/// Downloads a backup of a shard from this node, as `cluster-cli backup` does.
#[derive(Debug)]
struct TakeBackup(usize);

pub fn take(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(TakeBackup(pick_index(rng, spec.node_count())))
}

/// Starts a backup from the first member.
pub fn take_from_any_member(harness: &mut Harness) {
    let member = harness.nodes.members().next().map(|(index, _)| index);
    member.into_iter().for_each(|index| TakeBackup(index).begin(harness));
}

/// The archive's volume is full while the leaders compact their logs. They must retain the entries
/// that are not archived.
#[derive(Debug, Default)]
struct ArchiveOutage {
    /// The leaders and their state at the start of the outage.
    leaders: RefCell<Vec<(usize, GroupStatus)>>,
}

pub fn archive_outage(_: &mut Random, _: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(ArchiveOutage::default())
}

impl Fault for ArchiveOutage {
    fn begin(&self, harness: &mut Harness) {
        harness.nodes.shared_disk().set_full(true);
        for (index, node) in harness.nodes.members().filter(|(_, node)| node.shard.is_leader()) {
            self.leaders.borrow_mut().push((index, node.shard.status()));
            harness.nodes.trigger_snapshot(index);
        }
    }

    fn check(&self, harness: &Harness) -> Result<(), String> {
        for (index, before) in self.leaders.borrow().iter() {
            let Some(node) = harness.nodes.machine(*index).running_server() else { continue };
            let archive = node.shard.try_group().and_then(|group| group.archive_status());
            let (Some(archived), now) = (archive.and_then(|it| it.last), node.shard.status())
            else {
                continue;
            };
            // A node that is no longer the leader may have installed a snapshot, which also purges.
            if now.raft_state == before.raft_state
                && let Some(purged) = now.purged.map(|position| position.index)
                && Some(purged) > before.snapshot.map(|position| position.index)
                && purged > archived
            {
                return Err(format!("node{index} has purged {purged}, but archived {archived}"));
            }
        }
        Ok(())
    }

    fn end(&self, harness: &mut Harness) {
        self.leaders.take();
        harness.nodes.shared_disk().set_full(false);
    }
}

impl Fault for TakeBackup {
    fn begin(&self, harness: &mut Harness) {
        let source = self.0;
        let Some(node) = harness.nodes.machine(source).running_server() else { return };
        let shard = shard_of(&node);
        let peers: Vec<_> =
            harness.nodes.members().filter(|(_, peer)| shard_of(peer) == shard).collect();
        // This may be a former leader that has not noticed its successor yet.
        let Some(&(leader, _)) = peers.iter().find(|(_, peer)| peer.shard.is_leader()) else {
            return;
        };
        let applied = peers.iter().filter_map(|(_, peer)| peer.shard.status().applied);
        let required_index =
            applied.map(|position| position.index).max().unwrap_or(LogIndex::FIRST);
        let backups = Rc::clone(&harness.backups);
        harness.spawn_admin_task(async move |admin| {
            let (leader, source) = (admin.address(leader), admin.address(source));
            // A backup may fail. One that succeeds must be correct.
            if let Ok(Ok(bytes)) = timeout(BACKUP_TIMEOUT, download(&leader, &source)).await {
                backups.borrow_mut().push(Backup { shard, required_index, bytes });
            }
        });
    }
}

/// Asks `leader` for its log offset, and downloads a snapshot at that offset from `source`.
async fn download(leader: &str, source: &str) -> io::Result<Vec<u8>> {
    let info = connect(leader).await?.query(&["CLUSTER", "BACKUPINFO"]).await?;
    let offset = integer_field(&info, "offset")?.to_string();
    let mut source = connect(source).await?;
    let snapshot = source.query(&["CLUSTER", "BACKUP", &offset, &TRANSACTIONS.to_string()]).await?;
    let len = integer_field(&snapshot, "bytes")?;
    let mut bytes = Vec::new();
    while bytes.len() < len as usize {
        match source.query(&["CLUSTER", "BACKUPDATA", &bytes.len().to_string()]).await? {
            Reply::Bulk(chunk) if !chunk.is_empty() => bytes.extend(chunk),
            reply => return Err(io::Error::other(format!("{reply:?}"))),
        }
    }
    Ok(bytes)
}

fn integer_field(reply: &Reply, name: &str) -> io::Result<i64> {
    let mut fields = reply.as_slice().unwrap_or_default().chunks(2);
    let value = fields.find(|field| field[0].as_str() == Some(name));
    value.and_then(|field| field[1].as_integer()).ok_or(io::Error::other(format!("{reply:?}")))
}
