//! Arguments of `recover`.

use std::{path::PathBuf, time::Duration};

use clap::{Args, ValueHint};

use super::{ConfirmOptions, Output, node, seconds};
use crate::endpoint::Endpoint;

/// Arguments of `recover`.
#[derive(Debug, Args)]
pub struct Recover {
    /// All surviving members, at their current addresses; one address per multi-node process is
    /// enough. The others are declared lost where that is needed for a quorum
    #[arg(id = "node", value_name = "HOST:PORT", value_parser = node::endpoint, required = true)]
    pub nodes: Vec<Endpoint>,
    /// Do not add the other members in the processes of the named nodes
    #[arg(long)]
    pub only_named: bool,
    /// Restore the slots of a lost shard from this backup
    #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub backup: Option<PathBuf>,
    /// Also replay the archived log: the nodes' archive-dir, or a copy of it
    #[arg(long, value_name = "DIR", requires = "backup", value_hint = ValueHint::DirPath)]
    pub archive: Option<PathBuf>,
    /// Proceed although the archive is damaged or does not continue the backup, and lose the writes
    /// that cannot be replayed
    #[arg(long, requires = "archive")]
    pub allow_partial: bool,
    /// Give up the keys of a lost shard, and reassign its slots empty
    #[arg(long, conflicts_with = "backup")]
    pub empty: bool,
    /// Empty nodes that form a new shard for the slots of a lost one. Without this, the slots are
    /// divided among the surviving shards
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',')]
    pub new_shard: Vec<Endpoint>,
    /// The quoris-node binary that replays the log; by default, the one next to cluster-cli
    #[arg(long, value_hint = ValueHint::FilePath)]
    pub node_binary: Option<PathBuf>,
    #[command(flatten)]
    pub confirmation: ConfirmOptions,
    /// How long to wait for each step
    #[arg(long, value_name = "SECONDS", default_value = "120", value_parser = seconds)]
    pub timeout: Duration,
    #[command(flatten)]
    pub output: Output,
}
