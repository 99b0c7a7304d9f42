//! The command line.

mod change;
mod copy;
mod look;
mod password;

use std::{path::PathBuf, time::Duration};

use clap::{Args, Parser, Subcommand, ValueHint};
use clap_complete::Shell;

pub use self::change::{
    AddNode, AddShard, ClusterTarget, ConfigCommand, ConfigGet, ConfigSet, Consent, Drain, Jobs,
    JobsCommand, Measure, Operate, Pace, Picked, Rebalance, RemoveNode, RemoveShard, ReplaceNode,
    Reshard,
};
pub use self::copy::{Compare, Export, Import};
pub use self::look::{Ask, Target, Top};
use self::password::{CLUSTER, Password};
use crate::{endpoint::Endpoint, log::Since, selection::Selection};

const EXIT_CODES: &str = "\
Exit codes:
  0  done, or nothing was wrong
  1  check: a shard or the topology group cannot commit; compare: values differ
  2  the command line could not be understood
  3  a node did not answer, or did not let us in
  4  refused, nothing was changed
  5  begun, but not finished; run the command again to go on
  6  check: everything is served, with less redundancy than meant";

/// Forms a Quoris cluster and looks after it.
#[derive(Debug, Parser)]
#[command(name = "cluster-cli", version, after_help = EXIT_CODES, arg_required_else_help = true)]
pub struct Cli {
    /// What to do.
    #[command(subcommand)]
    pub command: Command,
    /// The user that the tool is to the nodes, if not the default one
    #[arg(long, global = true, env = "QUORIS_USER", value_name = "NAME")]
    pub user: Option<String>,
    #[command(flatten)]
    pub tls: TlsOptions,
}

/// How nodes are reached that serve clients by TLS. The names are those of redis-cli.
#[derive(Debug, Args)]
#[command(next_help_heading = "Options for nodes that are reached by TLS")]
pub struct TlsOptions {
    /// Reach the nodes by TLS, at their tls-port
    #[arg(long = "tls", global = true)]
    pub is_on: bool,
    /// Certificates of those who vouch for the nodes; without, those that the system trusts
    #[arg(long, global = true, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub cacert: Option<PathBuf>,
    /// Directory with such certificates
    #[arg(long, global = true, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub cacertdir: Option<PathBuf>,
    /// Certificate to show to the nodes
    #[arg(long, global = true, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub cert: Option<PathBuf>,
    /// Private key of that certificate
    #[arg(long, global = true, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub key: Option<PathBuf>,
    /// The name that the nodes' certificates have to be for; without, any will do if --cacert or
    /// --cacertdir vouches for it
    #[arg(long, global = true, value_name = "HOST")]
    pub sni: Option<String>,
    /// Trust nodes that nobody vouches for
    #[arg(long, global = true)]
    pub insecure: bool,
    /// For import, export and compare: use TLS on this side only
    #[arg(long = "tls-only", global = true, value_name = "SIDE", conflicts_with = "is_on")]
    pub only: Option<Side>,
}

/// Whom the tool speaks to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Side {
    /// The nodes of Quoris
    Cluster,
    /// The Redis or Valkey beside them
    Old,
}

/// The commands. Each is listed because it works.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Form a cluster out of empty nodes
    Create(Create),
    /// Show shards, slots, leaders, followers, health and keys
    Status(Target),
    /// Look for anything that is not as it should be
    Check(Target),
    /// Explain what is wrong, and name the command that mends it
    Doctor(Target),
    /// Watch operations, latency, memory, lag, hot slots and big keys
    Top(Top),
    /// Add empty nodes to the shards of a cluster
    AddNode(AddNode),
    /// Take nodes out of the cluster for good
    RemoveNode(RemoveNode),
    /// Put an empty node in the place of another, which may be dead
    ReplaceNode(ReplaceNode),
    /// Make a new shard of empty nodes, and give it its share of the slots
    AddShard(AddShard),
    /// Move all slots of a shard to the others, and take its nodes out
    RemoveShard(RemoveShard),
    /// Move slots to a shard
    Reshard(Reshard),
    /// Move as few slots as needed for every shard to have its share
    Rebalance(Rebalance),
    /// Keep a cluster made of the named nodes: form it, replace those that lost their data, grow and shrink
    Operate(Operate),
    /// Look at the moves of slots, pause, resume or cancel them
    Jobs(Jobs),
    /// Make a follower the leader of its shard
    Failover(Failover),
    /// Have a node give up all leadership, before maintenance
    Drain(Drain),
    /// Read or change directives on all nodes
    Config {
        /// What to do
        #[command(subcommand)]
        command: ConfigCommand,
    },
    /// Save all shards as RDB files, while they serve
    Backup(Backup),
    /// Bring a backup, or an RDB file of Redis or Valkey, into a cluster
    Restore(Restore),
    /// Bring a Redis or Valkey that is in use into a cluster, and follow it until clients change over
    Import(Import),
    /// Copy a cluster to a Redis or Valkey, and keep that up to date
    Export(Export),
    /// Read on both sides while one follows the other, and tell what differs
    Compare(Compare),
    /// Give a node that cannot start its state back, from the others of its shard
    Repair(Repair),
    /// Look back at what the nodes have written down
    Log {
        /// What to look at
        #[command(subcommand)]
        command: LogCommand,
    },
    /// Ask one node whether it answers
    Ping(Ask),
    /// Run a cluster on this machine until Ctrl-C
    Demo(Demo),
    /// Print the completions for a shell
    Completions {
        /// The shell to print them for
        shell: Shell,
    },
    /// Print the manual page, or write one for each command
    Man {
        /// Write the pages into this directory, which exists
        #[arg(value_hint = ValueHint::DirPath)]
        dir: Option<PathBuf>,
    },
}

/// What `log` shows.
#[derive(Debug, Subcommand)]
pub enum LogCommand {
    /// Show elections, lost nodes and other events of the whole cluster
    Events(Events),
    /// Print the entries of a shard's log, from the data directory of a node
    Print(Segments),
    /// Check every record of a shard's log
    Verify(Verify),
    /// Print the entries of a shard's log, and new ones as they come, until Ctrl-C
    Follow(Segments),
    /// Delete from an archive what a backup makes superfluous
    Prune(Prune),
}

/// `log prune`.
#[derive(Debug, Args)]
pub struct Prune {
    /// The nodes' archive-dir
    #[arg(value_hint = ValueHint::DirPath)]
    pub archive: PathBuf,
    /// The oldest backup that is still to be of use
    #[arg(value_hint = ValueHint::DirPath)]
    pub backup: PathBuf,
    #[command(flatten)]
    pub output: Output,
}

/// `log print` and `log follow`.
#[derive(Debug, Args)]
pub struct Segments {
    /// The data directory of a node, which may run, or a shard's of an archive
    #[arg(value_hint = ValueHint::DirPath)]
    pub dir: PathBuf,
    /// The first index to print
    #[arg(long, value_name = "INDEX", default_value_t = 0)]
    pub from: u64,
    /// Print one JSON document per entry
    #[arg(long)]
    pub json: bool,
}

/// `log verify`.
#[derive(Debug, Args)]
pub struct Verify {
    /// The data directory of a node, which may run, or a shard's of an archive
    #[arg(value_hint = ValueHint::DirPath)]
    pub dir: PathBuf,
    #[command(flatten)]
    pub output: Output,
}

/// `log events`.
#[derive(Debug, Args)]
pub struct Events {
    /// Any node of the cluster
    #[arg(value_name = "HOST:PORT", default_value = "127.0.0.1:7000")]
    pub node: Endpoint,
    /// Show new events as they happen, until Ctrl-C
    #[arg(short, long)]
    pub follow: bool,
    /// Where to begin: 15m, 2h, 7d, or a time as it is printed; without it, the last 100 events
    #[arg(long, value_name = "TIME")]
    pub since: Option<Since>,
    /// Print one JSON document per event
    #[arg(long)]
    pub json: bool,
    #[command(flatten)]
    pub access: Access,
}

/// How a node lets us in.
#[derive(Debug, Args)]
pub struct Access {
    #[command(flatten)]
    pub password: Password<CLUSTER>,
}

/// How the result is printed.
#[derive(Debug, Args)]
pub struct Output {
    /// Print one JSON document instead of text
    #[arg(long)]
    pub json: bool,
}

/// `create`.
#[derive(Debug, Args)]
pub struct Create {
    /// The nodes, or one of each process that runs several; leaders are spread over their hosts
    #[arg(value_name = "HOST:PORT", required = true)]
    pub nodes: Vec<Endpoint>,
    /// Followers per shard: 0, 2 or 4
    #[arg(long, value_name = "N", default_value_t = 2)]
    pub replicas: usize,
    #[command(flatten)]
    pub consent: Consent,
    /// How long the nodes may take to form the cluster
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = seconds)]
    pub timeout: Duration,
    #[command(flatten)]
    pub access: Access,
    #[command(flatten)]
    pub output: Output,
}

/// `failover`.
#[derive(Debug, Args)]
pub struct Failover {
    /// The follower that is to lead its shard
    #[arg(value_name = "HOST:PORT")]
    pub node: Endpoint,
    #[command(flatten)]
    pub consent: Consent,
    /// How long it may take
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = seconds)]
    pub timeout: Duration,
    #[command(flatten)]
    pub access: Access,
    #[command(flatten)]
    pub output: Output,
}

/// `backup`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct Backup {
    #[command(subcommand)]
    pub command: Option<BackupCommand>,
    /// A new directory for the files
    #[arg(required = true, value_hint = ValueHint::DirPath)]
    pub dir: Option<PathBuf>,
    /// Any node of the cluster
    #[arg(value_name = "HOST:PORT", default_value = "127.0.0.1:7000")]
    pub node: Endpoint,
    #[command(flatten)]
    pub access: Access,
    #[command(flatten)]
    pub output: Output,
}

/// The subcommands of `backup`.
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Check the checksums and slot coverage of a backup, and with --until of the archive
    Verify(VerifyBackup),
}

/// `backup verify`.
#[derive(Debug, Args)]
pub struct VerifyBackup {
    /// The directory of a backup
    #[arg(value_hint = ValueHint::DirPath)]
    pub dir: PathBuf,
    #[command(flatten)]
    pub point: PointInTime,
    #[command(flatten)]
    pub output: Output,
}

/// The options of point-in-time recovery.
#[derive(Debug, Args)]
pub struct PointInTime {
    /// Go on from the backup to this time (UTC), by the archived log: 15m, 2h, or 2026-01-31T12:30
    #[arg(long, value_name = "TIME", requires = "archive")]
    pub until: Option<Since>,
    /// The nodes' archive-dir, or a copy of it
    #[arg(long, value_name = "DIR", requires = "until", value_hint = ValueHint::DirPath)]
    pub archive: Option<PathBuf>,
    /// The node program, which applies the log; without it, quoris-node beside this one
    #[arg(long, value_hint = ValueHint::FilePath)]
    pub node_binary: Option<PathBuf>,
}

/// `restore`.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub struct Restore {
    /// The directory of a backup, or an RDB file
    #[arg(value_name = "DIR|FILE", value_hint = ValueHint::AnyPath)]
    pub from: PathBuf,
    /// Any node of the cluster
    #[arg(value_name = "HOST:PORT", default_value = "127.0.0.1:7000")]
    pub node: Endpoint,
    #[command(flatten)]
    pub point: PointInTime,
    /// Restore what is there although the backup or archive is incomplete; the exit code is then 5
    #[arg(long)]
    pub allow_partial: bool,
    /// Restore keys and functions only, not users, roles and settings
    #[arg(long)]
    pub data_only: bool,
    /// Go ahead although there are keys: those of the same names are overwritten
    #[arg(long)]
    pub replace: bool,
    /// Do not ask before overwriting anything
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub selection: Selection,
    #[command(flatten)]
    pub access: Access,
    #[command(flatten)]
    pub output: Output,
}

/// `repair`.
#[derive(Debug, Args)]
pub struct Repair {
    /// The data directory of the node, which must not run
    #[arg(value_hint = ValueHint::DirPath)]
    pub dir: PathBuf,
    /// Any other node of the cluster
    #[arg(value_name = "HOST:PORT", default_value = "127.0.0.1:7000")]
    pub node: Endpoint,
    /// Contact no other node; let this one start and vote with the state it has left. Acknowledged
    /// writes may be lost
    #[arg(long)]
    pub accept_loss: bool,
    #[command(flatten)]
    pub access: Access,
    #[command(flatten)]
    pub output: Output,
}

/// `demo`.
#[derive(Debug, Args)]
pub struct Demo {
    /// How many shards
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=64))]
    pub shards: u16,
    /// How many nodes each shard has: 1, 3 or 5
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = shard_size)]
    pub nodes_per_shard: u16,
    /// Run one process for each node of a shard, as on so many machines: each has a node of every
    /// shard, and an address of its own, from 127.0.0.1 on
    #[arg(long)]
    pub hosts: bool,
    /// Port of the first node; the others follow it, their buses 10000 above
    #[arg(long, default_value_t = 7000, value_parser = clap::value_parser!(u16).range(1..))]
    pub port: u16,
    /// Keep the nodes' data here; without it, it is removed at the end
    #[arg(long, value_hint = ValueHint::DirPath)]
    pub dir: Option<PathBuf>,
    /// The node program; without it, quoris-node beside this one
    #[arg(long, value_hint = ValueHint::FilePath)]
    pub node_binary: Option<PathBuf>,
}

fn seconds(text: &str) -> Result<Duration, String> {
    match text.parse::<u32>() {
        Ok(seconds) if seconds > 0 => Ok(Duration::from_secs(seconds.into())),
        _ => Err("give a whole number of seconds, at least 1".into()),
    }
}

fn shard_size(text: &str) -> Result<u16, String> {
    match text {
        "1" | "3" | "5" => Ok(u16::from(text.as_bytes()[0] - b'0')),
        _ => Err("a shard has 1, 3 or 5 nodes".into()),
    }
}
