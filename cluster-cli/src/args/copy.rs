//! Options of the commands that have to do with a Redis or Valkey beside the cluster.

use clap::Args;

use super::password::{Password, SOURCE, TARGET};
use super::{Access, Consent, Output};
use crate::{endpoint::Endpoint, login::Login, selection::Selection};

/// The server that clients come from.
#[derive(Debug, Args)]
pub struct OldServer {
    /// The old server, or any master of its cluster
    #[arg(value_name = "OLD:PORT")]
    pub address: Endpoint,
    /// The user that the tool is to the old server, if not the default one
    #[arg(long, env = "QUORIS_SOURCE_USER", value_name = "NAME")]
    pub source_user: Option<String>,
    #[command(flatten)]
    pub source_password: Password<SOURCE>,
}

impl OldServer {
    /// Who the tool is there.
    pub fn login(&self) -> Login {
        Login::new(self.source_user.as_deref(), self.source_password.as_deref())
    }
}

/// `import`.
#[derive(Debug, Args)]
pub struct Import {
    #[command(flatten)]
    pub source: OldServer,
    /// Any node of the cluster
    #[arg(value_name = "HOST:PORT", default_value = "127.0.0.1:7000")]
    pub node: Endpoint,
    /// Change over as soon as the cluster has everything: the old server refuses writes from then on.
    /// Without it, follow until Ctrl-C
    #[arg(long)]
    pub cut_over: bool,
    /// Go ahead although there are keys: those of the same names are overwritten
    #[arg(long)]
    pub replace: bool,
    #[command(flatten)]
    pub consent: Consent,
    #[command(flatten)]
    pub selection: Selection,
    #[command(flatten)]
    pub access: Access,
    #[command(flatten)]
    pub output: Output,
}

/// `export`.
#[derive(Debug, Args)]
pub struct Export {
    /// Any node of the cluster
    #[arg(value_name = "HOST:PORT")]
    pub node: Endpoint,
    /// The Redis or Valkey, or any master of its cluster
    #[arg(value_name = "OLD:PORT")]
    pub target: Endpoint,
    /// End as soon as nothing is left to copy. Without it, follow until Ctrl-C
    #[arg(long)]
    pub once: bool,
    /// Go ahead although there are keys: those of the same names are overwritten
    #[arg(long)]
    pub replace: bool,
    #[command(flatten)]
    pub consent: Consent,
    /// The user that the tool is to the Redis or Valkey, if not the default one
    #[arg(long, env = "QUORIS_TARGET_USER", value_name = "NAME")]
    pub target_user: Option<String>,
    #[command(flatten)]
    pub target_password: Password<TARGET>,
    #[command(flatten)]
    pub selection: Selection,
    #[command(flatten)]
    pub access: Access,
    #[command(flatten)]
    pub output: Output,
}

/// `compare`.
#[derive(Debug, Args)]
pub struct Compare {
    #[command(flatten)]
    pub source: OldServer,
    /// Any node of the cluster that follows it
    #[arg(value_name = "HOST:PORT", default_value = "127.0.0.1:7000")]
    pub node: Endpoint,
    /// How often to draw 500 keys of each database
    #[arg(long, value_name = "N", default_value_t = 20)]
    pub rounds: u32,
    #[command(flatten)]
    pub selection: Selection,
    #[command(flatten)]
    pub access: Access,
    #[command(flatten)]
    pub output: Output,
}
