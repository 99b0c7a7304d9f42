//! A standalone node in the roles that it has during a migration from Redis: it imports Redis's
//! files, or it replicates a master with `REPLICAOF`. A node of the shard acts as the master, so
//! both sides of Redis's replication protocol run under faults.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use quoris_engine::{Interests, Stamp};
use quoris_resp::{Reply, encode_command};
use quoris_shard::empty_engine;
use tokio::time::sleep;

use super::{Fault, describe, event, pick_index};
use crate::client::query;
use crate::disk::{DATA_DIR, wipe, write_file};
use crate::harness::Harness;
use crate::nodes::PORT;
use crate::profile::ClusterSpec;
use crate::random::Random;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Restarts the standalone node on the files that Redis left behind, and cuts its power after
/// `changes` changes to its disk.
#[derive(Debug)]
struct ImportFiles {
    standalone: usize,
    layout: FileLayout,
    /// The number of `RPUSH` commands in the files.
    commands: u64,
    changes: u64,
}

#[derive(Clone, Copy, Debug)]
enum FileLayout {
    /// The single AOF of Redis before 7.0, which ends in an incomplete command.
    TruncatedAof,
    /// An RDB base file, an incremental file and their manifest.
    MultiPartAof,
    Rdb,
}

/// Empties the standalone node, and makes it a replica of node `master`.
pub fn replicate(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    let standalone = spec.node_count();
    let master = pick_index(rng, spec.node_count());
    event(describe!(Replicate, standalone, master), move |harness| {
        if erase(harness, standalone) {
            harness.nodes.restart(&mut harness.sim, standalone);
            let link = Rc::clone(&harness.redis_link);
            harness.spawn_admin_task(async move |admin| {
                let args = ["REPLICAOF", &admin.ip(master), &PORT.to_string()];
                if admin.send_to(standalone, &args).await.is_some() {
                    link.replace(Some((admin.address(master), admin.address(standalone))));
                }
            });
        }
    })
}

pub fn import_files(rng: &mut Random, spec: ClusterSpec) -> Rc<dyn Fault> {
    Rc::new(ImportFiles {
        standalone: spec.node_count(),
        layout: *rng.choose(&[FileLayout::TruncatedAof, FileLayout::MultiPartAof, FileLayout::Rdb]),
        commands: 2 + rng.below(300),
        changes: rng.below(60),
    })
}

/// Stops the standalone node and empties its data directory. Returns false, and does neither, while
/// an earlier task may still be using the node.
fn erase(harness: &mut Harness, standalone: usize) -> bool {
    if !harness.admin_tasks_done() {
        return false;
    }
    harness.redis_link.take();
    harness.nodes.crash(&mut harness.sim, standalone);
    wipe(harness.nodes.disk(standalone));
    harness.nodes.machine(standalone).settings.borrow_mut().set("cluster-require-join", "no");
    true
}

impl ImportFiles {
    /// Returns the name and the contents of each file.
    fn files(&self) -> Vec<(&'static str, Vec<u8>)> {
        let aof = |values: std::ops::Range<u64>| {
            let mut bytes = Vec::new();
            for value in values {
                let args = ["RPUSH", "imported", &value.to_string()];
                encode_command(&mut bytes, args.map(str::as_bytes).into_iter());
            }
            bytes
        };
        let (half, all) = (self.commands / 2, self.commands);
        match self.layout {
            FileLayout::TruncatedAof => {
                vec![("appendonly.aof", [&aof(0..all)[..], b"*3\r\n$5\r\nRPU"].concat())]
            }
            FileLayout::MultiPartAof => vec![
                ("appendonlydir/base.rdb", to_rdb(&aof(0..half))),
                ("appendonlydir/incr.aof", aof(half..all)),
                (
                    "appendonlydir/appendonly.aof.manifest",
                    b"file base.rdb seq 1 type b\nfile incr.aof seq 1 type i\n".to_vec(),
                ),
            ],
            FileLayout::Rdb => vec![("dump.rdb", to_rdb(&aof(0..all)))],
        }
    }
}

/// Returns an RDB file with the keys that `commands` create.
fn to_rdb(commands: &[u8]) -> Vec<u8> {
    let mut engine = empty_engine([0; 16]);
    let mut entry = engine.begin_entry(Stamp::default(), Interests::default());
    entry.run_payload(commands).expect("RPUSH is a known command");
    entry.finish();
    let mut file = b"REDIS0011".to_vec();
    engine.begin_snapshot(false);
    while engine.write_snapshot(&mut file) {}
    // The checksum of a file that has none.
    file.extend([0; 8]);
    file
}

impl Fault for ImportFiles {
    fn begin(&self, harness: &mut Harness) {
        let (standalone, commands) = (self.standalone, self.commands);
        if !erase(harness, standalone) {
            return;
        }
        let machine = harness.nodes.machine(standalone);
        for (name, bytes) in self.files() {
            write_file(&machine.disk, &Path::new(DATA_DIR).join(name), &bytes);
        }
        machine.is_losing_power.set(true);
        machine.disk.cut_power_after(self.changes);
        harness.nodes.restart(&mut harness.sim, standalone);
        harness.spawn_admin_task(async move |admin| {
            let (address, args) = (admin.address(standalone), ["LRANGE", "imported", "0", "-1"]);
            let elements = loop {
                match query(&address, &args, REQUEST_TIMEOUT).await {
                    Ok(Reply::Array(elements)) => break elements,
                    _ => sleep(RETRY_DELAY).await,
                }
            };
            let expected = (0..commands).map(|value| Reply::Bulk(value.to_string().into_bytes()));
            assert!(elements.into_iter().eq(expected), "the imported list differs from the files");
        });
    }
}
