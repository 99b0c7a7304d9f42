//! Files that are lost or restored from an older copy, up to a whole data directory.
//!
//! The fault sets up the case in which an undetected loss destroys acknowledged writes: in a
//! three-node shard, one node misses writes, the other two acknowledge them, and then one of those
//! two (the victim) loses files while the other is down.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use quoris_resp::Reply;
use quoris_storage::{MemoryDisk, read_file};
use tokio::time::sleep;

use super::{Fault, pick_index};
use crate::disk::{DATA_DIR, walk, wipe, write_file};
use crate::harness::{AdminClient, Harness};
use crate::nodes::{BUS_PORT, PORT};
use crate::profile::ClusterSpec;
use crate::random::Random;

/// The file in which a node stores the plan with which it formed or joined its cluster.
const BOOTSTRAP_PLAN_FILE: &str = "bootstrap.json";
/// The size of the shard that this fault requires.
const NODE_COUNT: usize = 3;
const RETRY_DELAY: Duration = Duration::from_millis(200);

#[derive(Clone, Copy, Debug)]
enum LossKind {
    /// Removes the files whose path below the data directory starts with one of these.
    Remove(&'static [&'static str]),
    /// Restores such files to what they were when the fault began.
    RollBack(&'static [&'static str]),
    /// Removes a random log segment.
    RemoveSegment,
    /// Truncates a random log segment to a random length.
    TruncateSegment,
}

const LOSS_KINDS: [LossKind; 12] = [
    // The empty prefix matches the whole data directory.
    LossKind::Remove(&[""]),
    LossKind::Remove(&["aof"]),
    LossKind::Remove(&["aof", "snapshots"]),
    LossKind::Remove(&["aof", "shard.watermark"]),
    LossKind::Remove(&["snapshots"]),
    LossKind::Remove(&["meta"]),
    LossKind::Remove(&[BOOTSTRAP_PLAN_FILE]),
    LossKind::RollBack(&["aof"]),
    LossKind::RollBack(&["aof", "snapshots", "meta"]),
    LossKind::RollBack(&["meta"]),
    LossKind::RemoveSegment,
    LossKind::TruncateSegment,
];

/// Paths with their contents.
type Files = Vec<(PathBuf, Vec<u8>)>;

#[derive(Debug)]
struct FileLoss {
    victim: usize,
    kind: LossKind,
    /// Chooses the segment and the length.
    seed: u64,
    /// The victim's ID and files when the fault began; `None` if the fault was skipped.
    initial_state: RefCell<Option<VictimState>>,
}

struct VictimState {
    node_id: String,
    files: Files,
}

impl std::fmt::Debug for VictimState {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.node_id)
    }
}

pub fn lose_files(rng: &mut Random, _: ClusterSpec) -> Rc<dyn Fault> {
    let (victim, kind) = (pick_index(rng, NODE_COUNT), *rng.choose(&LOSS_KINDS));
    Rc::new(FileLoss { victim, kind, seed: rng.next_u64(), initial_state: RefCell::default() })
}

impl Fault for FileLoss {
    /// Step 1: copies the victim's files for a later rollback and powers off the lagging node.
    ///
    /// Skips the fault while the shard is still recovering from the previous one, because a shard
    /// with two damaged nodes needs manual repair.
    fn begin(&self, harness: &mut Harness) {
        let node_id = harness.nodes.member_id(self.victim);
        let Some(node_id) =
            node_id.filter(|_| harness.admin_tasks_done() && harness.nodes.all_are_voters())
        else {
            return harness.nodes.restart_stopped(&mut harness.sim);
        };
        let files = read_all_files(harness.nodes.disk(self.victim));
        *self.initial_state.borrow_mut() = Some(VictimState { node_id, files });
        harness.nodes.crash(&mut harness.sim, self.lagging_node());
    }

    /// Step 2: kills the victim's process, damages its files, and restarts it together with the
    /// lagging node. Then powers off the intact node, which stays down until the next fault.
    fn end(&self, harness: &mut Harness) {
        let Some(VictimState { node_id, files }) = self.initial_state.take() else { return };
        let victim = self.victim;
        harness.nodes.kill(&mut harness.sim, victim);
        self.damage_files(harness.nodes.disk(victim), &files);
        harness.nodes.wipe_if_start_fails(victim);
        harness.nodes.restart_stopped(&mut harness.sim);
        harness.nodes.crash(&mut harness.sim, self.intact_node());
        harness
            .spawn_admin_task(async move |admin| replace_if_wiped(&admin, victim, &node_id).await);
    }
}

impl FileLoss {
    /// The node that is down while the other two acknowledge writes.
    fn lagging_node(&self) -> usize {
        (self.victim + 1) % NODE_COUNT
    }

    /// The node that has all acknowledged writes and keeps its files.
    fn intact_node(&self) -> usize {
        (self.victim + 2) % NODE_COUNT
    }

    /// Durably rewrites the data directory with the loss applied.
    fn damage_files(&self, disk: &MemoryDisk, initial_files: &Files) {
        let mut rng = Random::new(self.seed);
        let mut files = read_all_files(disk);
        let has_prefix = |path: &Path, prefixes: &[&str]| {
            prefixes.iter().any(|prefix| path.starts_with(Path::new(DATA_DIR).join(prefix)))
        };
        let is_segment =
            |index: &usize| files[*index].0.extension().is_some_and(|extension| extension == "aof");
        let segments: Vec<usize> = (0..files.len()).filter(is_segment).collect();
        match self.kind {
            LossKind::Remove(prefixes) => files.retain(|(path, _)| !has_prefix(path, prefixes)),
            LossKind::RollBack(prefixes) => {
                files.retain(|(path, _)| !has_prefix(path, prefixes));
                files.extend(
                    initial_files.iter().filter(|(path, _)| has_prefix(path, prefixes)).cloned(),
                );
            }
            _ if segments.is_empty() => {}
            LossKind::RemoveSegment => drop(files.remove(*rng.choose(&segments))),
            LossKind::TruncateSegment => {
                let (_, bytes) = &mut files[*rng.choose(&segments)];
                bytes.truncate(rng.below(bytes.len().max(1) as u64) as usize);
            }
        }
        wipe(disk);
        for (path, bytes) in files {
            write_file(disk, &path, &bytes);
        }
    }
}

fn read_all_files(disk: &MemoryDisk) -> Files {
    let mut files = Files::new();
    walk(disk, Path::new(DATA_DIR), &mut |path, is_dir| {
        if !is_dir {
            files.push((
                path.to_owned(),
                read_file(disk, path).expect("failed to read a listed file"),
            ));
        }
    });
    files
}

/// Replaces the member `old_id` if its node restarts with a new ID, as `cluster-cli operate` does.
async fn replace_if_wiped(admin: &AdminClient, node: usize, old_id: &str) {
    let id = retry_until_reply(async || admin.send_to(node, &["CLUSTER", "MYID"]).await).await;
    let id = id.as_str().expect("the node ID is valid UTF-8");
    if id == old_id {
        return;
    }
    retry_until_reply(async || {
        admin.send_to_any_except(node, &["CLUSTER", "FORGET", old_id]).await
    })
    .await;
    let (ip, port, bus_port) = (admin.ip(node), PORT.to_string(), BUS_PORT.to_string());
    let invite = ["CLUSTER", "INVITE", id, &ip, &port, &bus_port];
    // The reply is the plan: the cluster description that `CLUSTER FORM` needs to join.
    let plan = retry_until_reply(async || admin.send_to_any_except(node, &invite).await).await;
    let plan = plan.as_str().expect("the plan is valid UTF-8");
    retry_until_reply(async || admin.send_to(node, &["CLUSTER", "FORM", plan]).await).await;
}

async fn retry_until_reply(attempt: impl AsyncFn() -> Option<Reply>) -> Reply {
    loop {
        if let Some(reply) = attempt().await {
            return reply;
        }
        sleep(RETRY_DELAY).await;
    }
}
