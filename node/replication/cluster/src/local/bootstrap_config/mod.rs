//! The bootstrap configuration: the durable record of which cluster this node belongs to. Its main
//! part is the [`Plan`], which lists the cluster's initial nodes, shards and slots.
//!
//! A new node is standalone: a cluster with one shard and one member, described by
//! [`Plan::single_node`] with IDs derived from the node ID. `CLUSTER FORM` gives it a multi-node
//! plan, which is stored in `<dir>/bootstrap.json`. Only the owner can read that file, because the
//! plan contains the cluster bus secret:
//!
//! ```text
//! {"format": 1, "stage": "accepted" | "formed" | "left", "plan": {…}}
//! ```
//!
//! The transition is crash-safe at every point:
//!
//! ```text
//! (no file)   Standalone.
//! accepted    The plan is in effect. The next start wipes the standalone Raft
//!             groups before it starts any group. An interrupted wipe is repeated.
//! formed      The standalone groups are gone. Everything on disk belongs to the
//!             groups of the plan.
//! ```
//!
//! The remaining step is to bootstrap the groups, which [`crate::operations::bootstrap`] retries
//! until it succeeds. A node that joins a running cluster receives a plan of that cluster with itself
//! as the *invitee*. It bootstraps a group only if it is the first member of a new shard.
//!
//! A node that was removed from its cluster can be reset:
//!
//! ```text
//! left        The next start wipes all state, gives the node a new ID and
//!             finally deletes this file.
//! (no file)   Standalone again.
//! ```

mod keyring;

use std::cell::RefCell;
use std::io;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::sync::Arc;

use quoris_bus::Secret;
use quoris_env::Entropy;
use quoris_storage::{
    DataDir, Disk, IdentityError, Meta, MetaError, REPLACEMENT_ADVICE, read_file,
    replace_private_file,
};
use quoris_topology::{
    Address, ClusterId, NodeId, Plan, PlanError, PlannedShard, ShardId, Topology,
};
use quoris_types::{GroupId, RaftId};
use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256};

use self::keyring::Keyring;
pub use self::keyring::{RotationError, RotationStep};
use crate::local::stored_topology::StoredTopology;

const FILE_NAME: &str = "bootstrap.json";
const FORMAT_VERSION: u32 = 1;
/// Metadata key of the configured address at the time the topology was last up to date.
const LOCAL_ADDRESS_KEY: &[u8] = b"node/local-address";
/// Metadata prefixes of the Raft groups and of the state derived from them.
const GROUP_PREFIXES: [&[u8]; 2] = [b"raft/", b"cluster/"];
/// Metadata prefix of the node's own state.
const NODE_PREFIX: &[u8] = b"node/";
/// Metadata key of a standalone node's bus secret, which it shares with the nodes that it invites.
const SECRET_KEY: &[u8] = b"node/secret";
/// Metadata key that is present if the cluster has removed this node.
const REMOVED_KEY: &[u8] = b"cluster/removed";
/// Metadata key with which releases up to 0.1.0-rc.3 marked a member that had lost its directory.
const WIPED_MEMBER_KEY: &[u8] = b"cluster/claim";

/// An error loading or changing the bootstrap configuration.
#[derive(Debug, thiserror::Error)]
pub enum BootstrapConfigError {
    #[error("{path}: cannot {action}: {source}; check the directory's permissions and device", path = path.display())]
    Io {
        /// The attempted operation, as a verb phrase.
        action: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// The metadata could not be read or changed.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// The node could not be given a new ID or version.
    #[error(transparent)]
    Identity(#[from] IdentityError),
    /// The bootstrap configuration file is missing, malformed or belongs to another node.
    #[error("{path}: {reason}; {REPLACEMENT_ADVICE}", path = path.display())]
    Corrupt { path: PathBuf, reason: String },
    /// The node's configured address is invalid.
    #[error("invalid node address: {0}; check port, cluster-port and cluster-announce-*")]
    Address(PlanError),
    /// A member was started without the directive on which its cluster relies.
    #[error(
        "this node is a member of a cluster, and would serve alone if it lost its data directory; \
         start it with `--cluster-require-join yes`"
    )]
    NoRequireJoin,
}

/// The progress of joining or leaving a cluster; see the module documentation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
enum Stage {
    Accepted,
    Formed,
    Left,
}

#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct BootstrapFile {
    format: u32,
    stage: Stage,
    plan: Plan,
}

/// The plan of this node's cluster and the node's role in it.
#[derive(Clone, Debug)]
pub struct BootstrapConfig {
    node_id: NodeId,
    plan: Plan,
    is_standalone: bool,
    keyring: RefCell<Keyring>,
}

impl BootstrapConfig {
    /// Loads the bootstrap configuration and completes any interrupted transition. Must be called
    /// before any Raft group starts. `address` is the node's configured address. `secret`, if
    /// given, overrides the plan's or the node's own bus secret, but not a stored [`keyring`].
    ///
    /// # Errors
    /// Returns a [`BootstrapConfigError`], whose message names the file and the remedy.
    pub fn load(
        shared_disk: &Arc<dyn Disk>,
        meta: &Meta,
        data: &DataDir,
        address: &Address,
        secret: Option<Secret>,
        entropy: &dyn Entropy,
    ) -> Result<Self, BootstrapConfigError> {
        let disk = &**shared_disk;
        let node_id_of = |data: &DataDir| {
            NodeId::from_str(&data.node_id()).expect("a stored node ID has 40 hex digits")
        };
        let has_secret_file = secret.is_some();
        let load_keyring = |initial: Option<Secret>| {
            let initial = initial.map_or_else(|| own_secret(meta, entropy), Ok)?;
            Keyring::load(meta, data, &initial, has_secret_file).map(RefCell::new)
        };
        let path = data.path().join(FILE_NAME);
        let exists = disk.exists(&path).map_err(io_error("look for the file", &path))?;
        let record =
            if exists { Some(read_bootstrap_file(disk, &path, node_id_of(data))?) } else { None };
        let Some(mut record) = record.filter(|record| record.stage != Stage::Left) else {
            if exists {
                reset_node(disk, meta, data, entropy)?;
            }
            let node_id = node_id_of(data);
            let plan =
                Plan { cluster_version: data.version(), ..standalone_plan(node_id, address)? };
            let stored = StoredTopology::load(meta).and_then(|stored| stored.cluster_id());
            if let Some(cluster) = stored.filter(|cluster| *cluster != plan.cluster_id) {
                let reason =
                    format!("missing, although this node is a member of cluster {cluster}");
                return Err(BootstrapConfigError::Corrupt { path, reason });
            }
            let keyring = load_keyring(secret)?;
            return Ok(Self { node_id, plan, is_standalone: true, keyring });
        };
        let node_id = node_id_of(data);
        if record.stage == Stage::Accepted {
            // The node was empty when it accepted the plan, and it has accepted no write since.
            wipe_files(disk, data)?;
            wipe_metadata(meta, &GROUP_PREFIXES)?;
            // A node of a newer release can thus be downgraded together with its cluster.
            data.set_version(disk, record.plan.cluster_version)?;
            // The plan's entry for this node corresponds to the current configured address.
            store_local_address(meta, address)?;
            Keyring::reset(meta, &record.plan, secret.as_ref())?;
            meta.flush()?;
            record.stage = Stage::Formed;
            write_bootstrap_file(disk, &path, &record)?;
        }
        let plan_secret = || record.plan.secret.as_ref().and_then(|secret| Secret::new(&*secret.0));
        let keyring = load_keyring(secret.or_else(plan_secret))?;
        Ok(Self { node_id, plan: record.plan, is_standalone: false, keyring })
    }

    /// Returns this node's ID.
    pub fn node_id(&self) -> NodeId {
        self.node_id
    }

    /// Returns the plan by which this node formed or joined its cluster.
    pub fn plan(&self) -> &Plan {
        &self.plan
    }

    /// Whether this node must bootstrap its shard's group.
    pub fn bootstraps_shard(&self) -> bool {
        match &self.plan.invitee {
            Some(invitee) => invitee.bootstraps_shard,
            None => self.shard().members.first() == Some(&self.node_id),
        }
    }

    /// Whether this node must bootstrap the topology group.
    pub fn bootstraps_topology(&self) -> bool {
        self.plan.invitee.is_none()
            && self.plan.nodes.first().is_some_and(|node| node.id == self.node_id)
    }

    /// Whether the node has never accepted a plan. It may still have invited other nodes into its
    /// own cluster.
    pub fn is_standalone(&self) -> bool {
        self.is_standalone
    }

    /// Returns the cluster ID, which every bus message carries.
    pub fn cluster_id(&self) -> String {
        self.plan.cluster_id.to_string()
    }

    /// This node's shard as planned.
    pub fn shard(&self) -> &PlannedShard {
        let mut shards = self.plan.shards.iter();
        shards.find(|shard| shard.members.contains(&self.node_id)).expect("the plan was validated")
    }

    /// The shard's Raft group.
    pub fn shard_group(&self) -> GroupId {
        GroupId(self.shard().id.to_string())
    }

    pub fn raft_id(&self) -> RaftId {
        self.node_id.raft_id()
    }

    /// Returns the secret that this node currently presents on the cluster bus. A standalone node
    /// has a random one.
    pub fn secret(&self) -> Secret {
        self.secrets().swap_remove(0)
    }

    /// Returns the secrets that this node accepts, starting with [`Self::secret`].
    pub fn secrets(&self) -> Vec<Secret> {
        self.keyring.borrow().secrets()
    }

    /// Whether the cluster bus uses TLS unless configured otherwise.
    pub fn is_bus_encrypted(&self) -> bool {
        self.plan.is_encrypted
    }

    /// Returns the cluster-wide seed against hash flooding, or `None` for a standalone node, which
    /// generates its own.
    ///
    /// The seed derives from the plan's secret, which every node keeps while it is a member, and
    /// not from the secret in use, which an operator can change. A new shard starts with this seed;
    /// from the first snapshot on, it is part of the replicated state.
    pub fn hash_seed(&self) -> Option<[u8; 16]> {
        if let Some(invitee) = &self.plan.invitee {
            return invitee.seed();
        }
        let plan_secret = self.plan.secret.as_ref().filter(|_| !self.is_standalone)?;
        let digest = Sha256::new()
            .chain_update(b"quoris hash seed")
            .chain_update(self.plan.cluster_id.as_bytes())
            .chain_update(plan_secret.0.as_bytes())
            .finalize();
        Some(digest[..16].try_into().expect("a digest has 32 bytes"))
    }

    /// Returns the topology to use until the topology group applies a newer one: the last one this
    /// node stored or, if there is none, the plan's.
    pub fn initial_topology(&self, meta: &Meta) -> Topology {
        let stored = StoredTopology::load(meta)
            .filter(|stored| stored.cluster_id() == Some(self.plan.cluster_id));
        stored.unwrap_or_else(|| Topology::from_plan(&self.plan))
    }
}

/// Whether this standalone node is known to be a member that lost its data directory. Its keys have
/// never reached its cluster.
pub fn is_wiped_member(meta: &Meta) -> bool {
    meta.get(WIPED_MEMBER_KEY).is_some()
}

/// Whether the node knows that its cluster has removed it.
pub fn was_removed(meta: &Meta) -> bool {
    meta.get(REMOVED_KEY).is_some()
}

/// Durably records that the cluster has removed this node.
///
/// # Errors
/// If the metadata cannot be written.
pub fn store_removal(meta: &Meta) -> Result<(), MetaError> {
    meta.put_durable(REMOVED_KEY, b"1")
}

/// Returns the address saved by [`store_local_address`], if any.
pub fn last_local_address(meta: &Meta) -> Option<Address> {
    let bytes = meta.get(LOCAL_ADDRESS_KEY);
    bytes.and_then(|bytes| serde_json::from_slice(&bytes).ok())
}

/// Stores the node's configured address once the topology reflects it.
///
/// # Errors
/// If the metadata cannot be written.
pub fn store_local_address(meta: &Meta, address: &Address) -> Result<(), MetaError> {
    let bytes = serde_json::to_vec(address).expect("an address serializes as JSON");
    meta.put(LOCAL_ADDRESS_KEY, &bytes)
}

/// Stores a plan durably. It takes effect at the next start.
///
/// # Errors
/// Returns an error if the file cannot be written. The plan may or may not take effect then.
pub fn store_plan(disk: &dyn Disk, dir: &Path, plan: &Plan) -> Result<(), BootstrapConfigError> {
    let record =
        BootstrapFile { format: FORMAT_VERSION, stage: Stage::Accepted, plan: plan.clone() };
    write_bootstrap_file(disk, &dir.join(FILE_NAME), &record)
}

/// Marks a removed node to be reset at its next start. `plan` is its current plan.
///
/// # Errors
/// Returns an error if the file cannot be written. The reset may or may not happen then.
pub fn schedule_reset(
    disk: &dyn Disk,
    dir: &Path,
    plan: &Plan,
) -> Result<(), BootstrapConfigError> {
    let record = BootstrapFile { format: FORMAT_VERSION, stage: Stage::Left, plan: plan.clone() };
    write_bootstrap_file(disk, &dir.join(FILE_NAME), &record)
}

/// Durably deletes the bootstrap configuration file, for example to roll back a failed
/// [`store_plan`].
///
/// # Errors
/// Returns an error if the file may still exist at the next start.
pub fn delete_file(disk: &dyn Disk, dir: &Path) -> Result<(), BootstrapConfigError> {
    let path = dir.join(FILE_NAME);
    if disk.exists(&path).map_err(io_error("look for the file", &path))? {
        disk.remove_file(&path).map_err(io_error("remove the file", &path))?;
    }
    disk.sync_dir(dir).map_err(io_error("sync the directory", dir))
}

fn read_bootstrap_file(
    disk: &dyn Disk,
    path: &Path,
    node_id: NodeId,
) -> Result<BootstrapFile, BootstrapConfigError> {
    let corrupt = |reason: String| BootstrapConfigError::Corrupt { path: path.to_owned(), reason };
    let bytes = read_file(disk, path).map_err(io_error("read the file", path))?;
    let record: BootstrapFile =
        serde_json::from_slice(&bytes).map_err(|error| corrupt(error.to_string()))?;
    if record.format != FORMAT_VERSION {
        return Err(corrupt(format!("unsupported format {}", record.format)));
    }
    record.plan.validate().map_err(|error| corrupt(error.to_string()))?;
    // An interrupted reset may already have changed the node ID.
    if record.plan.node(node_id).is_none() && record.stage != Stage::Left {
        return Err(corrupt(format!("the plan does not include node {node_id}")));
    }
    Ok(record)
}

fn write_bootstrap_file(
    disk: &dyn Disk,
    path: &Path,
    record: &BootstrapFile,
) -> Result<(), BootstrapConfigError> {
    let bytes = serde_json::to_vec(record).expect("the bootstrap configuration serializes as JSON");
    replace_private_file(disk, path, &bytes).map_err(io_error("write the file", path))
}

/// Deletes all state of a removed node and gives it a new ID. The old Raft ID must never be reused,
/// because its votes and acknowledgments are lost with the state.
fn reset_node(
    disk: &dyn Disk,
    meta: &Meta,
    data: &DataDir,
    entropy: &dyn Entropy,
) -> Result<(), BootstrapConfigError> {
    wipe_files(disk, data)?;
    wipe_metadata(meta, &[GROUP_PREFIXES[0], GROUP_PREFIXES[1], NODE_PREFIX])?;
    data.replace_node_id(disk, entropy.next_id())?;
    delete_file(disk, data.path())
}

fn wipe_files(disk: &dyn Disk, data: &DataDir) -> Result<(), BootstrapConfigError> {
    for path in data.watermark_paths() {
        if disk.exists(&path).map_err(io_error("look for the file", &path))? {
            disk.remove_file(&path).map_err(io_error("remove the file", &path))?;
        }
    }
    disk.sync_dir(data.path()).map_err(io_error("sync the directory", data.path()))?;
    for dir in [data.aof_dir(), data.snapshots_dir()] {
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

fn wipe_metadata(meta: &Meta, prefixes: &[&[u8]]) -> Result<(), MetaError> {
    for prefix in prefixes {
        for (key, _) in meta.scan(prefix) {
            meta.delete(&key)?;
        }
    }
    meta.flush()
}

/// Returns a standalone node's bus secret, generating it at the first start.
fn own_secret(meta: &Meta, entropy: &dyn Entropy) -> Result<Secret, MetaError> {
    let stored = meta.get(SECRET_KEY).and_then(|bytes| Secret::new(String::from_utf8(bytes).ok()?));
    if let Some(secret) = stored {
        return Ok(secret);
    }
    let generated = quoris_topology::Secret::from_random(entropy.next_key());
    meta.put_durable(SECRET_KEY, generated.0.as_bytes())?;
    Ok(Secret::new(generated.0).expect("hex digits are visible ASCII"))
}

fn standalone_plan(node_id: NodeId, address: &Address) -> Result<Plan, BootstrapConfigError> {
    let cluster = ClusterId::new(derive_id("cluster", node_id));
    let shard = ShardId::new(derive_id("shard", node_id));
    Plan::single_node(cluster, node_id, shard, address.clone())
        .map_err(BootstrapConfigError::Address)
}

/// Derives an ID from the node ID, so that a standalone node has the same cluster and shard IDs at
/// every start.
fn derive_id(label: &str, node_id: NodeId) -> [u8; 20] {
    let digest = Sha256::new().chain_update(label).chain_update(node_id.as_bytes()).finalize();
    digest[..20].try_into().expect("a digest has 32 bytes")
}

fn io_error(action: &'static str, path: &Path) -> impl FnOnce(io::Error) -> BootstrapConfigError {
    move |source| BootstrapConfigError::Io { action, path: path.to_owned(), source }
}

#[cfg(test)]
mod tests;
