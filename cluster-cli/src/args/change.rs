//! Arguments of the commands that change a running cluster.

use std::{path::PathBuf, str::FromStr, time::Duration};

use clap::{Args, Subcommand, ValueEnum, ValueHint};

use super::{ArgError, Output, node, seconds};
use crate::{address::Address, endpoint::Endpoint, view::SlotRange};

/// Confirmation options.
#[derive(Debug, Args)]
pub struct ConfirmOptions {
    /// Skip the confirmation prompt
    #[arg(short, long)]
    pub yes: bool,
    /// Show the plan without changing anything
    #[arg(long)]
    pub dry_run: bool,
}

/// Options shared by the commands that change membership or slot ownership.
#[derive(Debug, Args)]
pub struct ChangeOptions {
    #[arg(skip = node::default_node())]
    pub node: Endpoint,
    #[command(flatten)]
    pub confirmation: ConfirmOptions,
    /// Return as soon as the operation has started; `status` and `jobs watch` show its progress
    #[arg(long)]
    pub detach: bool,
    #[command(flatten)]
    pub output: Output,
}

/// `add-node`.
#[derive(Debug, Args)]
pub struct AddNode {
    /// The empty nodes to add
    #[arg(value_name = "HOST:PORT", required = true)]
    pub nodes: Vec<Endpoint>,
    /// The shard to join: its letter in `status`, its ID, or one of its nodes. By default the
    /// smallest shards, spread across hosts and zones
    #[arg(long)]
    pub shard: Option<String>,
    /// How long to wait for a node to catch up
    #[arg(long, value_name = "SECONDS", default_value = "3600", value_parser = seconds)]
    pub timeout: Duration,
    #[command(flatten)]
    pub options: ChangeOptions,
}

/// `remove-node`.
#[derive(Debug, Args)]
pub struct RemoveNode {
    /// The nodes to remove, by address or ID; they may be down
    #[arg(value_name = "HOST:PORT", required = true)]
    pub nodes: Vec<String>,
    /// How long to wait for the removal
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = seconds)]
    pub timeout: Duration,
    #[command(flatten)]
    pub options: ChangeOptions,
}

/// `replace-node`.
#[derive(Debug, Args)]
pub struct ReplaceNode {
    /// The node to replace, by address or ID; it may be down
    #[arg(value_name = "OLD")]
    pub old: String,
    /// The empty node that replaces it
    #[arg(value_name = "NEW")]
    pub new: Endpoint,
    /// How long to wait for the new node to catch up
    #[arg(long, value_name = "SECONDS", default_value = "3600", value_parser = seconds)]
    pub timeout: Duration,
    #[command(flatten)]
    pub options: ChangeOptions,
}

/// `add-shard`.
#[derive(Debug, Args)]
pub struct AddShard {
    /// The 1, 3 or 5 empty nodes of the new shard
    #[arg(value_name = "HOST:PORT", required = true)]
    pub nodes: Vec<Endpoint>,
    /// Do not migrate any slots to the new shard
    #[arg(long)]
    pub empty: bool,
    /// Do not first colocate the databases in which standalone clients send requests that cannot
    /// run across shards, or many scripts with keys of several slots; those then fail or are slower
    #[arg(long)]
    pub no_colocate: bool,
    /// How long to wait for the shard to form
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = seconds)]
    pub timeout: Duration,
    #[command(flatten)]
    pub options: ChangeOptions,
}

/// `remove-shard`.
#[derive(Debug, Args)]
pub struct RemoveShard {
    /// The shard to remove: its letter in `status`, its ID, or one of its nodes
    pub shard: String,
    /// How long to wait for its nodes to be removed after its slots have migrated
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = seconds)]
    pub timeout: Duration,
    #[command(flatten)]
    pub options: ChangeOptions,
}

/// `reshard`.
#[derive(Debug, Args)]
#[command(arg = node::positional())]
pub struct Reshard {
    /// The target shard: its letter in `status`, its ID, or one of its nodes
    #[arg(long, value_name = "SHARD")]
    pub to: String,
    /// A source shard (repeatable); by default, all other shards
    #[arg(long, value_name = "SHARD", conflicts_with = "slots")]
    pub from: Vec<String>,
    /// Number of slots to migrate
    #[arg(long, value_name = "N", required_unless_present = "slots", conflicts_with = "slots")]
    pub count: Option<u16>,
    /// The slots to migrate, for example 0-100,200
    #[arg(long, value_name = "SLOTS")]
    pub slots: Option<SlotList>,
    #[command(flatten)]
    pub options: ChangeOptions,
}

/// `rebalance`.
#[derive(Debug, Args)]
#[command(arg = node::positional())]
pub struct Rebalance {
    /// The metric to balance
    #[arg(long, value_enum, default_value_t = BalanceMetric::Slots)]
    pub by: BalanceMetric,
    /// A shard's relative weight, 1 by default; a weight of 0 empties the shard
    #[arg(long = "weight", value_name = "SHARD=WEIGHT")]
    pub weights: Vec<Weight>,
    /// Do nothing if every shard is within this percentage of its share
    #[arg(long, value_name = "PERCENT", default_value_t = 2.0, value_parser = percent)]
    pub threshold: f64,
    /// With --by load: how long to sample the load
    #[arg(long, value_name = "SECONDS")]
    #[arg(default_value = "10", value_parser = seconds)]
    pub sample_duration: Duration,
    #[command(flatten)]
    pub options: ChangeOptions,
}

/// The metric that `rebalance` evens out.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum BalanceMetric {
    /// The number of slots
    Slots,
    /// The number of keys
    Keys,
    /// The memory used by the keys
    Bytes,
    /// The time currently spent executing commands
    Load,
}

/// `jobs`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Jobs {
    /// Defaults to `list`.
    #[command(subcommand)]
    pub command: Option<JobsCommand>,
    #[command(flatten)]
    pub target: ClusterTarget,
}

/// Options that identify a cluster by one of its nodes.
#[derive(Debug, Args)]
pub struct ClusterTarget {
    #[arg(skip = node::default_node())]
    pub node: Endpoint,
    #[command(flatten)]
    pub output: Output,
}

/// The subcommands of `jobs`.
#[derive(Debug, Subcommand)]
pub enum JobsCommand {
    /// List slot migrations, newest first
    List(ClusterTarget),
    /// Show the progress of migrations until they finish
    Watch(WatchJobs),
    /// Pause migrations; the source shard keeps serving the slots
    Pause(JobSelection),
    /// Resume paused migrations
    Resume(JobSelection),
    /// Cancel migrations; the source shard keeps the slots
    Cancel(JobSelection),
}

/// `jobs watch`.
#[derive(Debug, Args)]
pub struct WatchJobs {
    /// Job IDs or ID prefixes; by default, all active jobs
    #[arg(value_name = "ID")]
    pub ids: Vec<String>,
    #[command(flatten)]
    pub target: ClusterTarget,
}

/// `jobs pause`, `jobs resume` and `jobs cancel`.
#[derive(Debug, Args)]
pub struct JobSelection {
    /// Job IDs or ID prefixes
    #[arg(value_name = "ID", required_unless_present = "all")]
    pub ids: Vec<String>,
    /// Select all active jobs
    #[arg(long, conflicts_with = "ids")]
    pub all: bool,
    #[command(flatten)]
    pub target: ClusterTarget,
}

/// `operate`.
#[derive(Debug, Args)]
pub struct Operate {
    /// All nodes that the cluster should have, by announced address, listed shard by shard
    #[arg(value_name = "HOST:PORT", required = true)]
    pub nodes: Vec<Address>,
    /// Followers per shard: 0, 2 or 4
    #[arg(long, value_name = "N", default_value_t = 2)]
    pub replicas: usize,
    /// Never create a cluster: the nodes are for `site add`, and are managed while their site is primary
    #[arg(long)]
    pub standby: bool,
    /// Exit when there is nothing left to do; fail unless the cluster is then healthy
    #[arg(long)]
    pub once: bool,
    /// Interval between reconciliation rounds
    #[arg(long, value_name = "SECONDS")]
    #[arg(default_value = "10", value_parser = seconds)]
    pub interval: Duration,
}

/// `drain`.
#[derive(Debug, Args)]
pub struct Drain {
    /// The nodes to drain
    #[arg(id = "node", value_name = "HOST:PORT", value_parser = node::endpoint)]
    #[arg(default_value = node::DEFAULT_NODE, hide_default_value = true)]
    pub nodes: Vec<Endpoint>,
    /// Undrain the nodes, so that they can become leaders again
    #[arg(long)]
    pub undo: bool,
    /// How long to wait for each node to transfer leadership
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = seconds)]
    pub timeout: Duration,
    /// Wait this long afterwards, so that load balancers stop opening connections before a shutdown
    #[arg(long, value_name = "SECONDS", value_parser = seconds)]
    pub wait: Option<Duration>,
    #[command(flatten)]
    pub confirmation: ConfirmOptions,
    #[command(flatten)]
    pub output: Output,
}

/// The subcommands of `upgrade`.
#[derive(Debug, Subcommand)]
pub enum UpgradeCommand {
    /// Enable the features of the new release; afterward, no node can be downgraded
    Finalize(Finalize),
}

/// `upgrade finalize`.
#[derive(Debug, Args)]
#[command(arg = node::positional())]
pub struct Finalize {
    /// How long to wait for the node that coordinates the upgrade
    #[arg(long, value_name = "SECONDS", default_value = "120", value_parser = seconds)]
    pub timeout: Duration,
    #[command(flatten)]
    pub confirmation: ConfirmOptions,
    #[command(flatten)]
    pub target: ClusterTarget,
}

/// `rotate-secret`.
#[derive(Debug, Args)]
#[command(arg = node::positional())]
pub struct RotateSecret {
    /// Read the new secret from this file instead of generating it
    #[arg(long, value_name = "FILE", value_hint = ValueHint::FilePath)]
    pub secret_file: Option<PathBuf>,
    /// How long to wait for nodes that restart or join during the rotation
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = seconds)]
    pub timeout: Duration,
    /// Exit after this phase, to test an interrupted rotation
    #[arg(long, value_name = "PHASE", hide = true)]
    pub stop_after: Option<RotationPhase>,
    #[command(flatten)]
    pub confirmation: ConfirmOptions,
    #[command(flatten)]
    pub target: ClusterTarget,
}

/// The phases of `rotate-secret`, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum RotationPhase {
    /// All nodes accept the new secret in addition to the old one
    Accept,
    /// All nodes authenticate with the new secret
    Present,
    /// All nodes forget the old secret
    Retire,
}

/// The subcommands of `config`.
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Show the values of directives, and which nodes differ
    Get(ConfigGet),
    /// Set directives on all nodes, rolling back if any node rejects them
    Set(ConfigSet),
}

/// `config get`.
#[derive(Debug, Args)]
pub struct ConfigGet {
    /// Directives, or patterns such as 'maxmemory*'
    #[arg(value_name = "NAME", required = true)]
    pub names: Vec<String>,
    #[command(flatten)]
    pub target: ClusterTarget,
}

/// `config set`.
#[derive(Debug, Args)]
pub struct ConfigSet {
    /// Pairs of directive name and value
    #[arg(value_name = "NAME VALUE", required = true, num_args = 2.., allow_negative_numbers = true)]
    pub name_value_pairs: Vec<String>,
    /// Rewrite the nodes' configuration files, for directives that the cluster cannot store
    #[arg(long)]
    pub rewrite: bool,
    #[command(flatten)]
    pub confirmation: ConfirmOptions,
    #[command(flatten)]
    pub target: ClusterTarget,
}

/// A comma-separated list of slots and slot ranges, such as `0-100,200`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotList(pub Vec<SlotRange>);

impl FromStr for SlotList {
    type Err = ArgError;

    fn from_str(text: &str) -> Result<Self, ArgError> {
        let range = |part: &str| part.trim().parse().ok();
        let ranges: Option<Vec<SlotRange>> = text.split(',').map(range).collect();
        ranges.map(Self).ok_or(ArgError::Expected("slots from 0 to 16383, for example 0-100,200"))
    }
}

/// `SHARD=WEIGHT`.
#[derive(Clone, Debug, PartialEq)]
pub struct Weight {
    /// A shard name, as for `--shard`.
    pub shard: String,
    /// 0 or more.
    pub weight: f64,
}

impl FromStr for Weight {
    type Err = ArgError;

    fn from_str(text: &str) -> Result<Self, ArgError> {
        let parse = |(shard, weight): (&str, &str)| {
            let weight = weight.parse().ok().filter(|weight: &f64| (0.0..1e6).contains(weight))?;
            Some(Self { shard: shard.into(), weight })
        };
        text.rsplit_once('=').and_then(parse).ok_or(ArgError::Expected(
            "SHARD=WEIGHT with a non-negative weight, for example 127.0.0.1:7400=2",
        ))
    }
}

fn percent(text: &str) -> Result<f64, ArgError> {
    let percent = text.parse().ok().filter(|percent| (0.0..=100.0).contains(percent));
    percent.ok_or(ArgError::Expected("a percentage from 0 to 100"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::connect::diagnostics::fixture::slot_ranges;

    #[test]
    fn slot_list_parses_printed_form() {
        assert_eq!("0-100,200".parse(), Ok(SlotList(slot_ranges(&[(0, 100), (200, 200)]))));
        assert_eq!("0-5, 7".parse(), Ok(SlotList(slot_ranges(&[(0, 5), (7, 7)]))));
        for text in ["", "5-3", "16384", "0-", "a", "1,,2"] {
            assert!(text.parse::<SlotList>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn weight_accepts_address_as_shard_name() {
        let weight = Weight { shard: "[::1]:7400".into(), weight: 2.5 };
        assert_eq!("[::1]:7400=2.5".parse(), Ok(weight));
        for text in ["A", "A=", "A=-1", "A=NaN", "A=inf"] {
            assert!(text.parse::<Weight>().is_err(), "{text:?}");
        }
    }
}
