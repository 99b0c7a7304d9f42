//! Startup errors. Each message is one line that names the file, directive or port and, where
//! possible, the fix.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use quoris_cluster::BootstrapConfigError;
use quoris_config::Persistence;
use quoris_consensus::GroupError;
use quoris_gateway::users::AclConfigError;
use quoris_gateway::{ListenError, TlsError};
use quoris_storage::{IdentityError, MetaError};

/// The reason a node failed to start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The data directory failed validation.
    #[error(transparent)]
    Directory(#[from] IdentityError),
    /// The metadata store could not be opened.
    #[error(transparent)]
    Meta(#[from] MetaError),
    /// A value of `bind` is not a valid address.
    #[error("bind: {0}")]
    Bind(quoris_config::ValueError),
    /// A client listener could not be bound.
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error("unixsocket {path}: cannot listen: {source}", path = path.display())]
    UnixSocket { path: PathBuf, source: io::Error },
    /// The configured ACL users are invalid.
    #[error(transparent)]
    Users(#[from] AclConfigError),
    #[error(transparent)]
    Rename(#[from] quoris_gateway::registry::RenameError),
    /// The TLS configuration for clients is invalid.
    #[error(transparent)]
    Tls(#[from] TlsError),
    /// The node's cluster membership record could not be loaded.
    #[error(transparent)]
    BootstrapConfig(#[from] BootstrapConfigError),
    /// Another process runs with this node's ID.
    #[error("{dir}: a node with this ID is running at {address}; the directory is a copy of its data directory, so start this node with an empty one", dir = dir.display())]
    Cloned {
        dir: PathBuf,
        /// The bus address of the other process.
        address: String,
    },
    /// The cluster bus secret is unreadable or malformed.
    #[error("cluster-secret-file {path}: {reason}", path = path.display())]
    Secret { path: PathBuf, reason: String },
    /// The cluster bus listener could not be bound.
    #[error("cluster-port {}: cannot listen at {address}: {source}; choose another with --cluster-port", address.port())]
    Bus { address: SocketAddr, source: io::Error },
    /// The RDB or AOF file in a new node's data directory could not be imported.
    #[error("{path}: import failed: {reason}; regenerate the file without the offending data, or \
     move it away to start empty", path = path.display())]
    Import { path: PathBuf, reason: String },
    /// A node with `persistence none` has found an RDB or AOF file.
    #[error("{path}: a node with persistence none cannot load it; use cluster-cli restore, and move the file away", path = path.display())]
    ImportInMemory { path: PathBuf },
    /// `persistence none` would ignore the stored data.
    #[error("{dir}: the directory holds data, which persistence none would ignore; nothing was deleted. Remove the directive, or use an empty directory", dir = dir.display())]
    HoldsData { dir: PathBuf },
    /// The node was created with the other value of `persistence`.
    #[error("{dir}: this node was created with persistence {value}; set that directive again, or use an empty directory", dir = dir.display(), value = created_with.as_str())]
    OtherPersistence { dir: PathBuf, created_with: Persistence },
    /// The topology group failed to start.
    #[error("{dir}: cannot start the topology group: {source}", dir = dir.display())]
    Topology {
        /// The data directory.
        dir: PathBuf,
        source: GroupError,
    },
    /// The shard's Raft group failed to start.
    #[error("{dir}: cannot start the shard: {source}", dir = dir.display())]
    Shard {
        /// The data directory.
        dir: PathBuf,
        source: GroupError,
    },
    /// The newest snapshot is corrupt, and the log does not reach back to an older one.
    #[error("{reason}. Nothing was deleted. {instructions}")]
    LogGap {
        /// The affected file and the kind of corruption.
        reason: String,
        /// Recovery instructions for the operator.
        instructions: String,
    },
    /// The node was asked to stop before it finished loading.
    #[error("stopped while loading data")]
    Stopped,
    /// A required operating system call failed.
    #[error("cannot {operation}: {source}")]
    System {
        /// The failed operation, as a verb phrase.
        operation: &'static str,
        source: io::Error,
    },
}
