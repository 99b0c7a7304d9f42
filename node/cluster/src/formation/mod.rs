//! Which cluster this node belongs to, and how it came to belong to it.
//!
//! A fresh node is alone: a cluster of one shard of one node, described by
//! [`Plan::alone`] with names derived from the node's own. `CLUSTER FORM` gives
//! it a plan of several nodes, which is kept in `<dir>/formation`, a file for
//! the owner's eyes only, because the plan holds the secret of the bus:
//!
//! ```text
//! {"format": 1, "stage": "accepted" | "formed" | "left", "plan": {…}}
//! ```
//!
//! The way from one to the other survives a crash at any point:
//!
//! ```text
//! (no file)   alone. Nothing has happened.
//! accepted    the plan counts. Whatever the groups of the lonely node have
//!             left behind is wiped at the next start, before a group starts;
//!             a wipe that a crash interrupts is begun again.
//! formed      there is nothing of the old groups left. What is on the disk
//!             now belongs to the groups of the plan.
//! ```
//!
//! What remains to be done is founding the groups, which [`super::founding`]
//! repeats until it is done. A node that joins a cluster that runs gets a plan of
//! that as it is, with itself as the *guest*; it founds nothing but a shard that
//! begins with it.
//!
//! The way back is open to nodes that were removed from their cluster:
//!
//! ```text
//! left        the node begins anew under another name. Everything that it has is
//!             wiped at the next start, its identity last but this file.
//! (no file)   alone, as on the first day.
//! ```

mod detached;

use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use quoris_consensus::{GroupId, RaftId, Secret};
use quoris_storage::{
    DataDir, Disk, IdentityError, Meta, MetaError, read_file, replace_private_file,
};
use quoris_topology::{
    Address, ClusterId, NodeId, Plan, PlanError, PlannedShard, ShardId, Topology,
};
use quoris_world::Entropy;
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

const FILE: &str = "formation";
const FORMAT: u32 = 1;
/// Where the newest topology that this node has seen is kept in the metadata.
const SEEN: &[u8] = b"cluster/topology";
/// Under which address the node last had itself recorded.
const LOCAL: &[u8] = b"node/local-address";
/// What the groups have in the metadata, and what was derived from it.
const WIPED: [&[u8]; 2] = [b"raft/", b"cluster/"];
/// What the node itself has there, beside those.
const OWN: &[u8] = b"node/";
/// What a node that was never formed proves to peers, which it has once it invites some.
const SECRET: &[u8] = b"node/secret";
/// Whether the cluster has removed this node.
const REMOVED: &[u8] = b"cluster/removed";
/// The cluster that expects a member at the address of this standalone node.
const CLAIM: &[u8] = b"cluster/claim";

/// Why a node does not know what it belongs to.
#[derive(Debug, thiserror::Error)]
pub enum FormationError {
    /// The operating system refused.
    #[error("{path}: cannot {action}: {source}; check the directory's permissions and device", path = path.display())]
    Io {
        /// What was attempted, as a verb phrase.
        action: &'static str,
        /// The file or directory.
        path: PathBuf,
        /// The operating system's answer.
        source: io::Error,
    },
    /// The metadata could not be read or changed.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// The node could not be given another name.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The file is not what this program writes.
    #[error("{path}: {problem}; restore it from a backup, or empty the data directory and let the node join anew", path = path.display())]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// What is wrong with it.
        problem: String,
    },
    /// The node cannot describe itself.
    #[error("the address of this node: {0}; check port, cluster-port and cluster-announce-*")]
    Address(PlanError),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Stage {
    Accepted,
    Formed,
    Left,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct Record {
    format: u32,
    stage: Stage,
    plan: Plan,
}

/// The plan of this node's cluster, and its own place in it.
#[derive(Clone, Debug)]
pub struct Formation {
    me: NodeId,
    plan: Plan,
    is_alone: bool,
    secret: Secret,
    preserved_writes: Option<PathBuf>,
}

impl Formation {
    /// What this node belongs to. Finishes what a crash has interrupted, so it
    /// is to be called before any group starts. `address` describes a node that
    /// is alone; `secret` comes before the plan's, or the node's own.
    ///
    /// # Errors
    /// One line that names the file and says what to do; see [`FormationError`].
    pub fn load(
        shared_disk: &Arc<dyn Disk>,
        meta: &dyn Meta,
        data: &DataDir,
        address: &Address,
        secret: Option<Secret>,
        entropy: &dyn Entropy,
    ) -> Result<Self, FormationError> {
        let disk = &**shared_disk;
        let id_of =
            |data: &DataDir| NodeId::from_str(&data.node_id()).expect("an identity has 40 digits");
        let path = data.path().join(FILE);
        let exists = disk.exists(&path).map_err(io_error("look for the file", &path))?;
        let record = if exists { Some(read(disk, &path, id_of(data))?) } else { None };
        let Some(mut record) = record.filter(|record| record.stage != Stage::Left) else {
            if exists {
                begin_anew(disk, meta, data, entropy)?;
            }
            let me = id_of(data);
            let plan = alone(me, address)?;
            let seen = seen_topology(meta)?.and_then(|seen| seen.cluster_id());
            if let Some(cluster) = seen.filter(|cluster| *cluster != plan.cluster_id) {
                let problem =
                    format!("missing, although this node is a member of cluster {cluster}");
                return Err(FormationError::Corrupt { path, problem });
            }
            let secret = secret.map_or_else(|| own_secret(meta, entropy), Ok)?;
            return Ok(Self { me, plan, is_alone: true, secret, preserved_writes: None });
        };
        let me = id_of(data);
        let mut preserved_writes = None;
        if record.stage == Stage::Accepted {
            if stored_claim(meta)?.is_some() {
                let preserved = detached::preserve_writes(shared_disk, data, me);
                preserved_writes = preserved.map_err(io_error("preserve the log", &data.aof()))?;
                // Before the wipe, so that a restart does not try to read a half-removed log.
                store_claim(meta, None)?;
            }
            wipe(disk, meta, data)?;
            // The plan was made for a node that thinks that it is there.
            remember_local_address(meta, address)?;
            meta.flush()?;
            record.stage = Stage::Formed;
            write(disk, &path, &record)?;
        }
        let planned = || record.plan.secret.as_ref().and_then(|secret| Secret::new(&*secret.0));
        let secret = secret.or_else(planned);
        let secret = secret.map_or_else(|| own_secret(meta, entropy), Ok)?;
        Ok(Self { me, plan: record.plan, is_alone: false, secret, preserved_writes })
    }

    /// This node.
    pub fn me(&self) -> NodeId {
        self.me
    }

    /// Where this start preserved the writes that the node accepted before it joined, if any.
    pub fn preserved_writes(&self) -> Option<&Path> {
        self.preserved_writes.as_deref()
    }

    /// The plan that the cluster was formed by.
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Whether it is up to this node to found its shard's group.
    pub fn founds_shard(&self) -> bool {
        match &self.plan.guest {
            Some(guest) => guest.founds_shard,
            None => self.shard().members.first() == Some(&self.me),
        }
    }

    /// Whether it is up to this node to found the topology group.
    pub fn founds_topology(&self) -> bool {
        self.plan.guest.is_none() && self.plan.nodes.first().is_some_and(|node| node.id == self.me)
    }

    /// Whether the node has never been told to form or join a cluster. It may have
    /// invited others into its own.
    pub fn is_alone(&self) -> bool {
        self.is_alone
    }

    /// The name of the cluster, which every message on the bus carries.
    pub fn cluster_id(&self) -> String {
        self.plan.cluster_id.to_string()
    }

    /// This node's shard as planned.
    pub fn shard(&self) -> &PlannedShard {
        let mut shards = self.plan.shards.iter();
        shards.find(|shard| shard.members.contains(&self.me)).expect("the plan was validated")
    }

    /// The shard's Raft group.
    pub fn shard_group(&self) -> GroupId {
        GroupId(self.shard().id.to_string())
    }

    /// What this node is called in Raft.
    pub fn raft_id(&self) -> RaftId {
        self.me.raft_id()
    }

    /// What the nodes of the cluster prove to each other. A node that is alone has
    /// one that nobody else knows.
    pub fn secret(&self) -> &Secret {
        &self.secret
    }

    /// Whether the nodes talk by TLS unless they are told otherwise.
    pub fn encrypts(&self) -> bool {
        self.plan.is_encrypted
    }

    /// The seed against hash flooding that all nodes of a cluster share; `None`
    /// for a node that is alone, which draws its own.
    ///
    /// It follows from what was drawn for the plan, which every node keeps as
    /// long as it is in the cluster, and not from the secret in use, which an
    /// operator may change. A shard's first log begins with it; from the first
    /// snapshot on it is part of the state.
    pub fn hash_seed(&self) -> Option<[u8; 16]> {
        if let Some(guest) = &self.plan.guest {
            return guest.seed();
        }
        let drawn = self.plan.secret.as_ref().filter(|_| !self.is_alone)?;
        let digest = Sha256::new()
            .chain_update(b"quoris hash seed")
            .chain_update(self.plan.cluster_id.as_bytes())
            .chain_update(drawn.0.as_bytes())
            .finalize();
        Some(digest[..16].try_into().expect("a digest has 32 bytes"))
    }

    /// The topology to begin with, until the group has told a newer one: what
    /// this node last saw or, before it has seen any, the plan.
    ///
    /// # Errors
    /// If the metadata cannot be read.
    pub fn first_topology(&self, meta: &dyn Meta) -> Result<Topology, MetaError> {
        let seen =
            seen_topology(meta)?.filter(|seen| seen.cluster_id() == Some(self.plan.cluster_id));
        Ok(seen.unwrap_or_else(|| Topology::of_plan(&self.plan)))
    }
}

fn seen_topology(meta: &dyn Meta) -> Result<Option<Topology>, MetaError> {
    Ok(meta.get(SEEN)?.and_then(|bytes| Topology::restore(&bytes).ok()))
}

/// The cluster that has claimed this node's address, if any.
///
/// # Errors
/// If the metadata cannot be read.
pub fn stored_claim(meta: &dyn Meta) -> Result<Option<ClusterId>, MetaError> {
    Ok(meta.get(CLAIM)?.and_then(|bytes| bytes.try_into().ok()).map(ClusterId::new))
}

/// Stores or removes the claim durably.
///
/// # Errors
/// If the metadata cannot be written.
pub fn store_claim(meta: &dyn Meta, cluster: Option<ClusterId>) -> Result<(), MetaError> {
    match cluster {
        Some(cluster) => meta.put(CLAIM, cluster.as_bytes())?,
        None => meta.delete(CLAIM)?,
    }
    meta.flush()
}

/// Remembers a topology for the next start. It is a hint, and so not synced.
///
/// # Errors
/// If the metadata cannot be written.
pub fn remember_topology(meta: &dyn Meta, topology: &Topology) -> Result<(), MetaError> {
    meta.put(SEEN, &topology.snapshot())
}

/// Whether the node knows that its cluster has removed it.
///
/// # Errors
/// If the metadata cannot be read.
pub fn was_removed(meta: &dyn Meta) -> Result<bool, MetaError> {
    Ok(meta.get(REMOVED)?.is_some())
}

/// Remembers that the cluster has removed this node, for good.
///
/// # Errors
/// If the metadata cannot be written.
pub fn remember_removal(meta: &dyn Meta) -> Result<(), MetaError> {
    meta.put_durable(REMOVED, b"1")
}

/// Under which address the node last had itself recorded, if it ever had.
///
/// # Errors
/// If the metadata cannot be read.
pub fn last_local_address(meta: &dyn Meta) -> Result<Option<Address>, MetaError> {
    let bytes = meta.get(LOCAL)?;
    Ok(bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok()))
}

/// Remembers the address that the node thinks it has, now that the cluster has
/// recorded one for it.
///
/// # Errors
/// If the metadata cannot be written.
pub fn remember_local_address(meta: &dyn Meta, address: &Address) -> Result<(), MetaError> {
    let bytes = serde_json::to_vec(address).expect("an address has only strings for keys");
    meta.put(LOCAL, &bytes)
}

/// Takes a plan durably. It takes effect at the next start.
///
/// # Errors
/// The file could not be written, and the node may or may not be formed after
/// its next start.
pub fn accept(disk: &dyn Disk, dir: &Path, plan: &Plan) -> Result<(), FormationError> {
    let record = Record { format: FORMAT, stage: Stage::Accepted, plan: plan.clone() };
    write(disk, &dir.join(FILE), &record)
}

/// Has a node that was removed begin anew at its next start. `plan` is the one
/// that it was formed by.
///
/// # Errors
/// The file could not be written, and the node may or may not begin anew.
pub fn leave(disk: &dyn Disk, dir: &Path, plan: &Plan) -> Result<(), FormationError> {
    let record = Record { format: FORMAT, stage: Stage::Left, plan: plan.clone() };
    write(disk, &dir.join(FILE), &record)
}

/// Takes an acceptance back that may or may not have succeeded.
///
/// # Errors
/// If the file may still be there after the next start.
pub fn withdraw(disk: &dyn Disk, dir: &Path) -> Result<(), FormationError> {
    let path = dir.join(FILE);
    if disk.exists(&path).map_err(io_error("look for the file", &path))? {
        disk.remove_file(&path).map_err(io_error("remove the file", &path))?;
    }
    disk.sync_dir(dir).map_err(io_error("sync the directory", dir))
}

fn read(disk: &dyn Disk, path: &Path, me: NodeId) -> Result<Record, FormationError> {
    let corrupt = |problem: String| FormationError::Corrupt { path: path.to_owned(), problem };
    let bytes = read_file(disk, path).map_err(io_error("read the file", path))?;
    let record: Record =
        serde_json::from_slice(&bytes).map_err(|error| corrupt(error.to_string()))?;
    if record.format != FORMAT {
        return Err(corrupt(format!("format {} is not known to this release", record.format)));
    }
    record.plan.validate().map_err(|error| corrupt(error.to_string()))?;
    // One that is about to get a new name may have it already.
    if record.plan.node(me).is_none() && record.stage != Stage::Left {
        return Err(corrupt(format!("the plan in it is not one of node {me}")));
    }
    Ok(record)
}

fn write(disk: &dyn Disk, path: &Path, record: &Record) -> Result<(), FormationError> {
    let bytes = serde_json::to_vec(record).expect("a record has only strings for keys");
    replace_private_file(disk, path, &bytes).map_err(io_error("write the file", path))
}

/// Removes what the groups of the lonely node have left. The node held no key
/// when it took the plan, or its writes have been preserved, and it has accepted
/// no write since.
fn wipe(disk: &dyn Disk, meta: &dyn Meta, data: &DataDir) -> Result<(), FormationError> {
    wipe_files(disk, data)?;
    Ok(wipe_records(meta, &WIPED)?)
}

/// Removes everything that a node has which its cluster has removed, and what it was called. Its
/// number in Raft stands for promises that are forgotten with the rest, and is never used again.
fn begin_anew(
    disk: &dyn Disk,
    meta: &dyn Meta,
    data: &DataDir,
    entropy: &dyn Entropy,
) -> Result<(), FormationError> {
    wipe_files(disk, data)?;
    wipe_records(meta, &[WIPED[0], WIPED[1], OWN])?;
    data.rename_node(disk, entropy.next_id())?;
    withdraw(disk, data.path())
}

fn wipe_files(disk: &dyn Disk, data: &DataDir) -> Result<(), FormationError> {
    for path in data.watermarks() {
        if disk.exists(&path).map_err(io_error("look for the file", &path))? {
            disk.remove_file(&path).map_err(io_error("remove the file", &path))?;
        }
    }
    disk.sync_dir(data.path()).map_err(io_error("sync the directory", data.path()))?;
    for dir in [data.aof(), data.snapshots()] {
        if !disk.exists(&dir).map_err(io_error("look for the directory", &dir))? {
            continue;
        }
        for name in disk.list(&dir).map_err(io_error("list the directory", &dir))? {
            let path = dir.join(name);
            disk.remove_file(&path).map_err(io_error("remove the file", &path))?;
        }
        disk.sync_dir(&dir).map_err(io_error("sync the directory", &dir))?;
    }
    Ok(())
}

fn wipe_records(meta: &dyn Meta, prefixes: &[&[u8]]) -> Result<(), MetaError> {
    for prefix in prefixes {
        for (key, _) in meta.scan(prefix)? {
            meta.delete(&key)?;
        }
    }
    meta.flush()
}

/// The secret of a node that was never formed, drawn when it is first started.
fn own_secret(meta: &dyn Meta, entropy: &dyn Entropy) -> Result<Secret, MetaError> {
    let known = meta.get(SECRET)?.and_then(|bytes| Secret::new(String::from_utf8(bytes).ok()?));
    if let Some(secret) = known {
        return Ok(secret);
    }
    let drawn = quoris_topology::Secret::draw(entropy.next_key());
    meta.put_durable(SECRET, drawn.0.as_bytes())?;
    Ok(Secret::new(drawn.0).expect("digits are visible"))
}

fn alone(me: NodeId, address: &Address) -> Result<Plan, FormationError> {
    let cluster = ClusterId::new(derive("cluster", me));
    Plan::alone(cluster, me, own_shard(me), address.clone()).map_err(FormationError::Address)
}

/// The shard of a standalone node.
fn own_shard(me: NodeId) -> ShardId {
    ShardId::new(derive("shard", me))
}

/// A name that follows from the node's own, so that a node that is alone has
/// the same names after every start.
fn derive(what: &str, me: NodeId) -> [u8; 20] {
    let digest = Sha256::new().chain_update(what).chain_update(me.as_bytes()).finalize();
    digest[..20].try_into().expect("a digest has 32 bytes")
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> FormationError {
    move |source| FormationError::Io { action, path: path.to_owned(), source }
}

#[cfg(test)]
mod tests;
