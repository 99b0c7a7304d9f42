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
    #[error(transparent)]
    Directory(#[from] IdentityError),
    #[error(transparent)]
    Meta(#[from] MetaError),
    #[error("bind: {0}")]
    Bind(quoris_config::ValueError),
    /// A client listener could not be bound.
    #[error(transparent)]
    Listen(#[from] ListenError),
    #[error("unixsocket {path}: cannot listen: {source}")]
    UnixSocket { path: PathBuf, source: io::Error },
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
    #[error(
        "{dir}: a node with this ID is running at {address}; the directory is a copy of its data directory, so start this node with an empty one"
    )]
    Cloned {
        dir: PathBuf,
        /// The bus address of the other process.
        address: String,
    },
    /// The cluster bus secret is unreadable or malformed.
    #[error("cluster-secret-file {path}: {reason}")]
    Secret { path: PathBuf, reason: String },
    #[error("cluster-port {}: cannot listen at {address}: {source}; choose another with --cluster-port", address.port())]
    Bus { address: SocketAddr, source: io::Error },
    /// The RDB or AOF file in a new node's data directory could not be imported.
    #[error(
        "{path}: import failed: {reason}; regenerate the file without the offending data, or \
     move it away to start empty"
    )]
    Import { path: PathBuf, reason: String },
    /// A node with `persistence none` has found an RDB or AOF file.
    #[error(
        "{path}: a node with persistence none cannot load it; use cluster-cli restore, and move the file away"
    )]
    ImportInMemory { path: PathBuf },
    #[error(
        "{dir}: the directory holds data, which persistence none would ignore; nothing was deleted. Remove the directive, or use an empty directory"
    )]
    HoldsData { dir: PathBuf },
    #[error("{dir}: this node was created with persistence {value}; set that directive again, or use an empty directory", value = created_with.as_str())]
    OtherPersistence { dir: PathBuf, created_with: Persistence },
    #[error("{dir}: cannot start the topology group: {source}")]
    Topology { dir: PathBuf, source: GroupError },
    #[error("{dir}: cannot start the shard: {source}")]
    Shard { dir: PathBuf, source: GroupError },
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

/// Joins an error and its causes like `{:#}`, but omits causes that the text already includes.
pub fn format_error_chain(error: &anyhow::Error) -> String {
    let mut text = error.to_string();
    for cause in error.chain().skip(1) {
        let suffix = format!(": {cause}");
        if !text.contains(&suffix) {
            text.push_str(&suffix);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_cause_is_printed_once() {
        let error = StartError::System { operation: "read", source: io::Error::other("denied") };
        let error = anyhow::Error::new(error).context("node 1");
        assert_eq!(format_error_chain(&error), "node 1: cannot read: denied");
    }
}
