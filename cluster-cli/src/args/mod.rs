//! The command-line definition. Doc comments in these modules are the `--help` text.

mod change;
mod colocate;
mod copy;
mod feed;
mod help;
mod inspect;
mod kubernetes;
mod node;
mod password;
mod recover;
mod repository;
pub mod selection;
mod site;
mod time;

use std::{env, ffi::OsString, path::PathBuf, time::Duration};

use clap::{
    Args, CommandFactory, FromArgMatches, Parser, Subcommand, ValueHint,
    error::{ContextKind, ContextValue, ErrorKind},
};
use clap_complete::Shell;
use quoris_config::secrets::mask_arguments;

pub use self::change::{
    AddNode, AddShard, BalanceMetric, ChangeOptions, ClusterTarget, ConfigCommand, ConfigGet,
    ConfigSet, ConfirmOptions, Drain, Finalize, JobSelection, Jobs, JobsCommand, Operate,
    Rebalance, RemoveNode, RemoveShard, ReplaceNode, Reshard, RotateSecret, RotationPhase,
    UpgradeCommand,
};
pub use self::colocate::{Colocate, ColocateAction, InitialRules};
pub use self::copy::{Compare, CopyArgs, Export, Import, SourceServer};
pub use self::feed::{CreateFeed, DropFeed, FeedCommand, FullPolicy};
pub use self::inspect::{InspectArgs, PingArgs, Top};
pub use self::kubernetes::{KubernetesCommand, PreStop};
pub use self::node::{DEFAULT_NODE, NodeRole};
use self::password::{CLUSTER, Password};
pub use self::recover::Recover;
pub use self::repository::{ListBackups, Location, PullBackup, PushBackup};
pub use self::site::{AddSite, ChangeSite, SiteCommand};
use self::{selection::Selection, time::TimeSpec};
use crate::endpoint::Endpoint;

const VERSION: &str = concat!(env!("CARGO_PKG_VERSION"), " (commit ", env!("QUORIS_COMMIT"), ")");

const EXIT_CODES: &str = "\
Exit codes:
  0  success
  1  check: a shard or the topology group cannot commit; compare: values differ
  2  invalid command line
  3  a node is unreachable, or authentication failed
  4  rejected; nothing was changed
  5  incomplete; the message says what is missing
  6  check: all slots are served, but with reduced redundancy";

/// Create and administer Quoris clusters.
#[derive(Debug, Parser)]
#[command(name = "cluster-cli", after_help = EXIT_CODES, arg_required_else_help = true)]
#[command(version = VERSION, arg = node::option())]
pub struct Cli {
    #[command(subcommand)]
    pub command: Command,
    /// ACL user for authenticating to the nodes, instead of the default user
    #[arg(long, global = true, env = "QUORIS_USER", value_name = "NAME")]
    pub user: Option<String>,
    #[command(flatten)]
    pub password: Password<CLUSTER>,
    #[command(flatten)]
    pub tls: TlsOptions,
    /// `--node`, if it accompanies positional targets, which must then belong to its cluster.
    #[arg(skip)]
    pub seed: Option<Endpoint>,
    /// Whether the command needs a node, and neither the arguments nor the environment name one.
    #[arg(skip)]
    pub uses_default_node: bool,
}

impl Cli {
    /// Parses the arguments of the process, or exits with a usage error.
    pub fn from_process() -> Self {
        let variable = env::var_os("QUORIS_NODE").filter(|value| !value.is_empty());
        let variable = variable.as_ref().map(|value| value.to_string_lossy());
        let arguments: Vec<_> = env::args_os().collect();
        Self::from_arguments(&arguments, variable.as_deref()).unwrap_or_else(|error| error.exit())
    }

    fn from_arguments(
        arguments: &[OsString],
        node_variable: Option<&str>,
    ) -> Result<Self, clap::Error> {
        let urls: Vec<_> =
            arguments.iter().filter_map(|it| node::secret_url(it.to_str()?)).collect();
        mask_arguments(&urls);
        let command = help::group_subcommands(Self::command());
        let matches = command.try_get_matches_from(arguments).map_err(|mut error| {
            // clap quotes the argument that it rejects.
            for kind in
                [ContextKind::InvalidArg, ContextKind::InvalidValue, ContextKind::InvalidSubcommand]
            {
                if error.get(kind).is_some_and(|it| it.to_string().contains(['@', '?'])) {
                    error.insert(kind, ContextValue::String("(redacted)".into()));
                }
            }
            error
        })?;
        let mut cli = Self::from_arg_matches(&matches)?;
        let mut innermost = &matches;
        while let Some((_, subcommand)) = innermost.subcommand() {
            innermost = subcommand;
        }
        cli.select_nodes(innermost, node_variable, &urls)
            .map_err(|error| Self::command().error(ErrorKind::ValueValidation, error))?;
        Ok(cli)
    }
}

/// TLS options, named as in redis-cli.
#[derive(Debug, Args)]
#[command(next_help_heading = "TLS options")]
pub struct TlsOptions {
    /// Connect to the nodes' tls-port using TLS
    #[arg(long = "tls", global = true)]
    pub is_on: bool,
    /// CA bundle used to verify node certificates, instead of the system trust store
    #[arg(long, global = true, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub cacert: Option<PathBuf>,
    /// Directory of CA certificates used to verify node certificates
    #[arg(long, global = true, value_name = "DIR", value_hint = ValueHint::DirPath)]
    pub cacertdir: Option<PathBuf>,
    /// Client certificate to authenticate with
    #[arg(long, global = true, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub cert: Option<PathBuf>,
    /// Private key of the client certificate
    #[arg(long, global = true, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub key: Option<PathBuf>,
    /// Server name that node certificates must match, instead of each node's address
    #[arg(long, global = true, value_name = "HOST")]
    pub sni: Option<String>,
    /// Skip verification of node certificates
    #[arg(long, global = true)]
    pub insecure: bool,
    /// For import, export and compare: use TLS on this side only
    #[arg(long = "tls-only", global = true, value_name = "SIDE", conflicts_with = "is_on")]
    pub only: Option<Side>,
}

/// One side of an import, export or comparison.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Side {
    /// The Quoris cluster
    Cluster,
    /// The Redis or Valkey server
    Redis,
}

#[derive(Debug, Subcommand)]
pub enum Command {
    /// Create a cluster from empty nodes
    Create(Create),
    /// Show shards, slots, leaders, followers, health and key counts
    Status(InspectArgs),
    /// Check cluster health; the exit code reports the result
    Check(InspectArgs),
    /// Diagnose problems and suggest commands that fix them
    Doctor(InspectArgs),
    /// Monitor throughput, latency, memory, replication lag, hot slots, big keys and prefixes
    Top(Top),
    /// Add empty nodes to existing shards
    AddNode(AddNode),
    /// Permanently remove nodes from the cluster
    RemoveNode(RemoveNode),
    /// Replace a running or failed node with an empty node
    ReplaceNode(ReplaceNode),
    /// Add a shard of empty nodes and migrate its share of the slots to it
    AddShard(AddShard),
    /// Migrate all slots off a shard and remove its nodes
    RemoveShard(RemoveShard),
    /// Migrate slots to a shard
    Reshard(Reshard),
    /// Balance the shards with as few slot migrations as possible
    Rebalance(Rebalance),
    /// Store a database or a key prefix in one slot, so that its keys can be used together
    Colocate(Colocate),
    /// Create, list or drop change feeds, which append every change of some keys to a stream
    Feed {
        #[command(subcommand)]
        command: FeedCommand,
    },
    /// Run the controller: create, scale and repair a cluster to match a list of nodes
    // In errors, the generated usage would include `--node`, which does not apply.
    #[command(override_usage = "cluster-cli operate [OPTIONS] <HOST:PORT>...")]
    Operate(Operate),
    /// Steps of a rolling update that the Helm chart runs in its pods
    Kubernetes {
        #[command(subcommand)]
        command: KubernetesCommand,
    },
    /// List, watch, pause, resume or cancel slot migrations
    Jobs(Jobs),
    /// Promote a follower to leader of its shard
    Failover(Failover),
    /// Move all leadership off a node before maintenance
    Drain(Drain),
    /// Get or set configuration directives on all nodes
    Config {
        #[command(subcommand)]
        command: ConfigCommand,
    },
    /// Replace the cluster secret on all nodes without downtime
    RotateSecret(RotateSecret),
    /// Finalize a rolling upgrade
    Upgrade {
        #[command(subcommand)]
        command: UpgradeCommand,
    },
    /// Take an online backup of all shards as RDB files
    Backup(Backup),
    /// Restore a backup, or a Redis or Valkey RDB file, into a cluster
    Restore(Restore),
    /// Migrate from a live Redis or Valkey, replicating its writes until cutover
    Import(Import),
    /// Copy a cluster to Redis or Valkey and keep the copy in sync
    Export(Export),
    /// Compare sampled keys between the cluster and Redis or Valkey during replication
    Compare(Compare),
    /// Recover from lost quorums, a lost shard, changed addresses or a command that crashes nodes
    // As for `operate`.
    #[command(override_usage = "cluster-cli recover [OPTIONS] <HOST:PORT>...")]
    Recover(Recover),
    /// Keep a standby in another region, and switch to it or promote it
    Site {
        #[command(subcommand)]
        command: SiteCommand,
    },
    /// Repair a stopped node's data directory from the other replicas of its shard
    Repair(Repair),
    /// Inspect cluster events and AOF segments
    Log {
        #[command(subcommand)]
        command: LogCommand,
    },
    /// Check that a node responds to PING
    Ping(PingArgs),
    /// Run a local demo cluster until Ctrl-C
    Demo(Demo),
    /// Print a shell completion script
    Completions {
        /// The shell to generate completions for
        shell: Shell,
    },
    /// Print the man page, or write one page per command to a directory
    Man {
        /// Existing directory to write the man pages to
        #[arg(value_hint = ValueHint::DirPath)]
        dir: Option<PathBuf>,
    },
}

/// The subcommands of `log`.
#[derive(Debug, Subcommand)]
pub enum LogCommand {
    /// Show elections, node failures and other events from all nodes
    Events(Events),
    /// Print the entries of a shard's log from a node's data directory
    Print(PrintArgs),
    /// Verify the checksum of every record in a shard's log
    Verify(VerifyArgs),
    /// Print the entries of a shard's log and follow new ones until Ctrl-C
    Follow(PrintArgs),
    /// Delete archived segments that a backup makes unnecessary
    Prune(Prune),
}

/// Arguments of `log prune`.
#[derive(Debug, Args)]
pub struct Prune {
    /// The nodes' archive-dir
    #[arg(value_hint = ValueHint::DirPath)]
    pub archive: PathBuf,
    /// The oldest backup that must remain usable for point-in-time recovery
    #[arg(value_hint = ValueHint::DirPath)]
    pub backup: PathBuf,
    #[command(flatten)]
    pub output: Output,
}

/// Arguments of `log print` and `log follow`.
#[derive(Debug, Args)]
pub struct PrintArgs {
    /// A node's data directory (the node may be running), or a shard's directory in an archive
    #[arg(value_hint = ValueHint::DirPath)]
    pub dir: PathBuf,
    /// The first log index to print
    #[arg(long, value_name = "INDEX", default_value_t = 0)]
    pub from: u64,
    /// Print one JSON document per entry
    #[arg(long)]
    pub json: bool,
}

/// Arguments of `log verify`.
#[derive(Debug, Args)]
pub struct VerifyArgs {
    /// A node's data directory (the node may be running), or a shard's directory in an archive
    #[arg(value_hint = ValueHint::DirPath)]
    pub dir: PathBuf,
    #[command(flatten)]
    pub output: Output,
}

/// Arguments of `log events`.
#[derive(Debug, Args)]
pub struct Events {
    /// Any node of the cluster
    #[arg(value_name = "HOST:PORT", default_value = node::DEFAULT_NODE, value_parser = node::endpoint)]
    pub node: Endpoint,
    /// Keep printing new events until Ctrl-C
    #[arg(short, long)]
    pub follow: bool,
    /// Start time: relative (15m, 2h, 7d) or a timestamp, in UTC unless it has an offset such as
    /// +02:00. Without it, show the last 100 events
    #[arg(long, value_name = "TIME")]
    pub since: Option<TimeSpec>,
    /// Print one JSON document per event
    #[arg(long)]
    pub json: bool,
}

/// Output options.
#[derive(Debug, Args)]
pub struct Output {
    /// Print one JSON document instead of text
    #[arg(long)]
    pub json: bool,
}

/// Arguments of `create`.
#[derive(Debug, Args)]
pub struct Create {
    /// The empty nodes; one address per multi-node process is enough. Leaders are spread across
    /// hosts
    #[arg(id = "node", value_name = "HOST:PORT", value_parser = node::endpoint)]
    #[arg(default_value = node::DEFAULT_NODE, hide_default_value = true)]
    pub nodes: Vec<Endpoint>,
    /// Followers per shard: 0, 2 or 4
    #[arg(long, value_name = "N", default_value_t = 2)]
    pub replicas: usize,
    #[command(flatten)]
    pub rules: InitialRules,
    #[command(flatten)]
    pub confirmation: ConfirmOptions,
    /// How long to wait for the cluster to form
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = seconds)]
    pub timeout: Duration,
    #[command(flatten)]
    pub output: Output,
}

/// Arguments of `failover`.
#[derive(Debug, Args)]
pub struct Failover {
    /// The follower to promote
    #[arg(value_name = "HOST:PORT", value_parser = node::endpoint)]
    #[arg(default_value = node::DEFAULT_NODE, hide_default_value = true)]
    pub node: Endpoint,
    #[command(flatten)]
    pub confirmation: ConfirmOptions,
    /// How long to wait for the leadership transfer
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = seconds)]
    pub timeout: Duration,
    #[command(flatten)]
    pub output: Output,
}

/// Arguments of `backup`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct Backup {
    #[command(subcommand)]
    pub command: Option<BackupCommand>,
    /// A new or empty directory for the backup
    #[arg(required = true, value_hint = ValueHint::DirPath)]
    pub dir: Option<PathBuf>,
    /// Any node of the cluster
    #[arg(value_name = "HOST:PORT", default_value = node::DEFAULT_NODE, value_parser = node::endpoint)]
    pub node: Endpoint,
    /// Save what is reachable if a shard has no quorum; exits with code 5 if data may be missing
    #[arg(long)]
    pub partial: bool,
    #[command(flatten)]
    pub output: Output,
}

/// The subcommands of `backup`.
#[derive(Debug, Subcommand)]
pub enum BackupCommand {
    /// Check the checksums and slot coverage of a backup, and with --until of the archive
    Verify(VerifyBackup),
    /// Take a backup, upload it to a directory or S3 repository, and delete expired backups
    Push(PushBackup),
    /// List the backups in a repository
    List(ListBackups),
    /// Download and verify a backup and the log archive from a repository
    Pull(PullBackup),
}

/// Arguments of `backup verify`.
#[derive(Debug, Args)]
pub struct VerifyBackup {
    /// The backup directory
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
    /// Point-in-time recovery: replay the archived log up to this time (15m, 2h, 2026-01-31T12:30
    /// in UTC, or 2026-01-31T14:30+02:00)
    #[arg(long, value_name = "TIME", requires = "archive_dir")]
    pub until: Option<TimeSpec>,
    /// The nodes' archive-dir, or a copy of it
    #[arg(long = "archive", value_name = "DIR", requires = "until", value_hint = ValueHint::DirPath)]
    pub archive_dir: Option<PathBuf>,
    /// The quoris-node binary that replays the log; by default, the one next to cluster-cli
    #[arg(long, value_hint = ValueHint::FilePath)]
    pub node_binary: Option<PathBuf>,
}

/// Arguments of `restore`.
#[derive(Debug, Args)]
#[expect(clippy::struct_excessive_bools, reason = "each is a flag")]
pub struct Restore {
    /// A backup directory or an RDB file
    #[arg(value_name = "DIR|FILE", value_hint = ValueHint::AnyPath)]
    pub from: PathBuf,
    /// Any node of the cluster
    #[arg(value_name = "HOST:PORT", default_value = node::DEFAULT_NODE, value_parser = node::endpoint)]
    pub node: Endpoint,
    #[command(flatten)]
    pub point: PointInTime,
    /// Restore the available data even if the backup or archive is incomplete; exits with code 5
    #[arg(long)]
    pub allow_partial: bool,
    /// Restore keys and functions only, not users, roles, settings, colocation rules, search
    /// indexes and feeds
    #[arg(long)]
    pub data_only: bool,
    /// Allow a non-empty cluster, and overwrite existing keys with the same names
    #[arg(long)]
    pub replace: bool,
    /// Skip the confirmation prompt
    #[arg(short, long)]
    pub yes: bool,
    #[command(flatten)]
    pub selection: Selection,
    #[command(flatten)]
    pub output: Output,
}

/// Arguments of `repair`.
#[derive(Debug, Args)]
pub struct Repair {
    /// The data directory of the node, which must be stopped
    #[arg(value_hint = ValueHint::DirPath)]
    pub dir: PathBuf,
    /// Any other node of the cluster
    #[arg(value_name = "HOST:PORT", default_value = node::DEFAULT_NODE, value_parser = node::endpoint)]
    pub node: Endpoint,
    /// Contact no other node; let this one start and vote with the state it has left. Acknowledged
    /// writes may be lost
    #[arg(long)]
    pub accept_loss: bool,
    #[command(flatten)]
    pub output: Output,
}

/// Arguments of `demo`.
#[derive(Debug, Args)]
pub struct Demo {
    /// Number of shards
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=64))]
    pub shards: u16,
    /// Followers per shard
    #[arg(id = "replicas", long = "replicas", value_name = "N", default_value = "2")]
    #[arg(value_parser = ["0", "2", "4"], conflicts_with = "nodes_per_shard")]
    _replicas: String,
    #[arg(hide = true, default_value_ifs = [("replicas", "0", "1"), ("replicas", "4", "5")])]
    #[arg(long, value_name = "N", default_value_t = 3, value_parser = shard_size)]
    pub nodes_per_shard: u16,
    /// Simulate one machine per replica: each process runs one node of every shard and has its own
    /// address, starting at 127.0.0.1
    #[arg(long)]
    pub hosts: bool,
    /// Accept clients on all interfaces, without a password. For a container whose ports are
    /// published on 127.0.0.1
    #[arg(long, conflicts_with = "hosts")]
    pub bind_all: bool,
    /// Port of the first node; the others use consecutive ports, with standalone ports 200 and
    /// bus ports 10000 higher
    #[arg(long, default_value_t = 7400, value_parser = clap::value_parser!(u16).range(1..))]
    pub port: u16,
    /// Keep the data in this directory; by default it is deleted on exit
    #[arg(long, value_hint = ValueHint::DirPath)]
    pub dir: Option<PathBuf>,
    /// The quoris-node binary; by default, the one next to cluster-cli
    #[arg(long, value_hint = ValueHint::FilePath)]
    pub node_binary: Option<PathBuf>,
}

/// An invalid value on the command line.
#[derive(Debug, PartialEq, thiserror::Error)]
pub enum ArgError {
    #[error("expected {0}")]
    Expected(&'static str),
    #[error("expected a whole number of seconds from 1 to {}", u32::MAX)]
    Seconds,
    #[error("a shard must have 1, 3 or 5 nodes")]
    ShardSize,
    #[error("{0:?} is not a database number")]
    Database(String),
    #[error("{0}")]
    Prefix(String),
    #[error("QUORIS_NODE: {0}")]
    Variable(Box<Self>),
    #[error("specify the target on the command line; this command does not use QUORIS_NODE")]
    ImplicitTarget,
    #[error("--node does not apply to this command")]
    UnusedNode,
    #[error("a URL with credentials can only name the node to connect to; use --node")]
    MisplacedUrl,
}

fn seconds(text: &str) -> Result<Duration, ArgError> {
    match text.parse::<u32>() {
        Ok(seconds) if seconds > 0 => Ok(Duration::from_secs(seconds.into())),
        _ => Err(ArgError::Seconds),
    }
}

fn shard_size(text: &str) -> Result<u16, ArgError> {
    match text {
        "1" | "3" | "5" => Ok(u16::from(text.as_bytes()[0] - b'0')),
        _ => Err(ArgError::ShardSize),
    }
}
