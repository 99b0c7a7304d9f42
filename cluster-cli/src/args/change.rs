//! The arguments of what changes a cluster while it works.

use std::{str::FromStr, time::Duration};

use clap::{Args, Subcommand, ValueEnum};

use super::{Access, Output, seconds};
use crate::{address::Address, endpoint::Endpoint, view::SlotRange};

/// What every change asks before it begins.
#[derive(Debug, Args)]
pub struct Consent {
    /// Do not ask before changing anything
    #[arg(short, long)]
    pub yes: bool,
    /// Show the plan and stop
    #[arg(long)]
    pub dry_run: bool,
}

/// Which cluster, and how a change of it is gone about.
#[derive(Debug, Args)]
pub struct Pace {
    /// Any node of the cluster
    #[arg(short, long, value_name = "HOST:PORT", default_value = "127.0.0.1:7000")]
    pub node: Endpoint,
    #[command(flatten)]
    pub consent: Consent,
    /// Return once it is under way; `jobs watch` shows how far it is
    #[arg(long)]
    pub detach: bool,
    #[command(flatten)]
    pub access: Access,
    #[command(flatten)]
    pub output: Output,
}

/// `add-node`.
#[derive(Debug, Args)]
pub struct AddNode {
    /// The new nodes, which are empty
    #[arg(value_name = "HOST:PORT", required = true)]
    pub nodes: Vec<Endpoint>,
    /// The shard that they join; without it, the smallest ones, hosts and zones apart
    #[arg(long)]
    pub shard: Option<String>,
    /// How long a node may take to catch up
    #[arg(long, value_name = "SECONDS", default_value = "3600", value_parser = seconds)]
    pub timeout: Duration,
    #[command(flatten)]
    pub pace: Pace,
}

/// `remove-node`.
#[derive(Debug, Args)]
pub struct RemoveNode {
    /// The nodes, by address or id; they may be dead
    #[arg(value_name = "HOST:PORT", required = true)]
    pub nodes: Vec<String>,
    /// How long it may take
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = seconds)]
    pub timeout: Duration,
    #[command(flatten)]
    pub pace: Pace,
}

/// `replace-node`.
#[derive(Debug, Args)]
pub struct ReplaceNode {
    /// The node that goes, by address or id; it may be dead
    #[arg(value_name = "OLD")]
    pub old: String,
    /// The empty node that takes its place
    #[arg(value_name = "NEW")]
    pub new: Endpoint,
    /// How long the new node may take to catch up
    #[arg(long, value_name = "SECONDS", default_value = "3600", value_parser = seconds)]
    pub timeout: Duration,
    #[command(flatten)]
    pub pace: Pace,
}

/// `add-shard`.
#[derive(Debug, Args)]
pub struct AddShard {
    /// The nodes of the new shard, which are empty: 1, 3 or 5
    #[arg(value_name = "HOST:PORT", required = true)]
    pub nodes: Vec<Endpoint>,
    /// Give it no slots yet
    #[arg(long)]
    pub empty: bool,
    /// How long the nodes may take to form the shard
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = seconds)]
    pub timeout: Duration,
    #[command(flatten)]
    pub pace: Pace,
}

/// `remove-shard`.
#[derive(Debug, Args)]
pub struct RemoveShard {
    /// The shard: one of its nodes, its letter in `status`, or its id
    pub shard: String,
    /// How long its nodes may take to leave, once its slots have moved
    #[arg(long, value_name = "SECONDS", default_value = "60", value_parser = seconds)]
    pub timeout: Duration,
    #[command(flatten)]
    pub pace: Pace,
}

/// `reshard`.
#[derive(Debug, Args)]
pub struct Reshard {
    /// The shard that gets the slots: one of its nodes, its letter in `status`, or its id
    #[arg(long, value_name = "SHARD")]
    pub to: String,
    /// A shard that gives them; more than once for several, without it all others
    #[arg(long, value_name = "SHARD", conflicts_with = "slots")]
    pub from: Vec<String>,
    /// How many slots move
    #[arg(long, value_name = "N", required_unless_present = "slots", conflicts_with = "slots")]
    pub count: Option<u16>,
    /// Which slots move, for example 0-100,200
    #[arg(long, value_name = "SLOTS")]
    pub slots: Option<SlotList>,
    #[command(flatten)]
    pub pace: Pace,
}

/// `rebalance`.
#[derive(Debug, Args)]
pub struct Rebalance {
    /// What is to be even
    #[arg(long, value_enum, default_value_t = Measure::Slots)]
    pub by: Measure,
    /// A shard's weight, 1 if nothing is said; one of 0 gives all it has
    #[arg(long = "weight", value_name = "SHARD=WEIGHT")]
    pub weights: Vec<Weight>,
    /// Leave everything as it is while all shards are this close to their shares
    #[arg(long, value_name = "PERCENT", default_value_t = 2.0, value_parser = percent)]
    pub threshold: f64,
    /// With --by load: how long to look
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = seconds)]
    pub during: Duration,
    #[command(flatten)]
    pub pace: Pace,
}

/// What makes two shards equal.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Measure {
    /// The number of slots
    Slots,
    /// The number of keys
    Keys,
    /// The memory that the keys take
    Bytes,
    /// The time that commands take now
    Load,
}

/// `jobs`.
#[derive(Debug, Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Jobs {
    /// What to do; without it, they are listed
    #[command(subcommand)]
    pub command: Option<JobsCommand>,
    #[command(flatten)]
    pub target: ClusterTarget,
}

/// A cluster, by any of its nodes.
#[derive(Debug, Args)]
pub struct ClusterTarget {
    /// Any node of the cluster
    #[arg(short, long, value_name = "HOST:PORT", default_value = "127.0.0.1:7000")]
    pub node: Endpoint,
    #[command(flatten)]
    pub access: Access,
    #[command(flatten)]
    pub output: Output,
}

/// What can be done with them.
#[derive(Debug, Subcommand)]
pub enum JobsCommand {
    /// List them, the newest first
    List(ClusterTarget),
    /// Show how far they are until they have ended
    Watch(Chosen),
    /// Let some rest; their slots stay where they are and are served
    Pause(Picked),
    /// Let some go on
    Resume(Picked),
    /// End some; their slots stay where they are
    Cancel(Picked),
}

/// `jobs watch`.
#[derive(Debug, Args)]
pub struct Chosen {
    /// The jobs, by their ids or the beginnings of them; without any, all that have not ended
    #[arg(value_name = "ID")]
    pub ids: Vec<String>,
    #[command(flatten)]
    pub target: ClusterTarget,
}

/// Jobs to which something is done, which must be named.
#[derive(Debug, Args)]
pub struct Picked {
    /// The jobs, by their ids or the beginnings of them
    #[arg(value_name = "ID", required_unless_present = "all")]
    pub ids: Vec<String>,
    /// All that have not ended
    #[arg(long, conflicts_with = "ids")]
    pub all: bool,
    #[command(flatten)]
    pub target: ClusterTarget,
}

/// `operate`.
#[derive(Debug, Args)]
pub struct Operate {
    /// All nodes that the cluster is to have, by the addresses that they announce, shard after shard
    #[arg(value_name = "HOST:PORT", required = true)]
    pub nodes: Vec<Address>,
    /// Followers per shard: 0, 2 or 4
    #[arg(long, value_name = "N", default_value_t = 2)]
    pub replicas: usize,
    /// End when there is nothing more to do; fails unless the cluster is then healthy
    #[arg(long)]
    pub once: bool,
    /// How often to look whether there is something to do
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = seconds)]
    pub every: Duration,
    #[command(flatten)]
    pub access: Access,
}

/// `drain`.
#[derive(Debug, Args)]
pub struct Drain {
    /// The nodes
    #[arg(value_name = "HOST:PORT", required = true)]
    pub nodes: Vec<Endpoint>,
    /// Let it lead again
    #[arg(long)]
    pub undo: bool,
    /// How long it may take
    #[arg(long, value_name = "SECONDS", default_value = "10", value_parser = seconds)]
    pub timeout: Duration,
    #[command(flatten)]
    pub consent: Consent,
    #[command(flatten)]
    pub access: Access,
    #[command(flatten)]
    pub output: Output,
}

/// What `config` does.
#[derive(Debug, Subcommand)]
pub enum ConfigCommand {
    /// Show what directives are, and on which nodes they are something else
    Get(ConfigGet),
    /// Change directives on all nodes, or on none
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
    /// Each directive and its value
    #[arg(value_name = "NAME VALUE", required = true, num_args = 2.., allow_negative_numbers = true)]
    pub words: Vec<String>,
    /// Write it into the nodes' files too, so that it outlives a restart
    #[arg(long)]
    pub rewrite: bool,
    #[command(flatten)]
    pub consent: Consent,
    #[command(flatten)]
    pub target: ClusterTarget,
}

/// `0-100,200` as a person types it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SlotList(pub Vec<SlotRange>);

impl FromStr for SlotList {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let range = |part: &str| {
            let (first, last) = part.split_once('-').unwrap_or((part, part));
            let range: SlotRange = (first.trim().parse().ok()?, last.trim().parse().ok()?);
            (range.0 <= range.1 && range.1 < quoris_topology::SLOT_COUNT).then_some(range)
        };
        let ranges: Option<Vec<SlotRange>> = text.split(',').map(range).collect();
        ranges.map(Self).ok_or_else(|| "slots are 0 to 16383; write 0-100,200".into())
    }
}

/// `SHARD=WEIGHT`.
#[derive(Clone, Debug, PartialEq)]
pub struct Weight {
    /// As `--shard` takes it.
    pub shard: String,
    /// 0 or more.
    pub weight: f64,
}

impl FromStr for Weight {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let read = |(shard, weight): (&str, &str)| {
            let weight = weight.parse().ok().filter(|weight: &f64| (0.0..1e6).contains(weight))?;
            Some(Self { shard: shard.into(), weight })
        };
        text.rsplit_once('=').and_then(read).ok_or_else(|| {
            "write SHARD=WEIGHT, for example 127.0.0.1:7000=2; the weight is 0 or more".into()
        })
    }
}

fn percent(text: &str) -> Result<f64, String> {
    let percent = text.parse().ok().filter(|percent| (0.0..=100.0).contains(percent));
    percent.ok_or_else(|| "give a percentage, 0 to 100".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slots_are_read_as_they_are_printed() {
        assert_eq!("0-100,200".parse(), Ok(SlotList(vec![(0, 100), (200, 200)])));
        assert_eq!("0-5, 7".parse(), Ok(SlotList(vec![(0, 5), (7, 7)])));
        for text in ["", "5-3", "16384", "0-", "a", "1,,2"] {
            assert!(text.parse::<SlotList>().is_err(), "{text:?}");
        }
    }

    #[test]
    fn a_weight_may_belong_to_an_address() {
        let weight = Weight { shard: "[::1]:7000".into(), weight: 2.5 };
        assert_eq!("[::1]:7000=2.5".parse(), Ok(weight));
        for text in ["A", "A=", "A=-1", "A=NaN", "A=inf"] {
            assert!(text.parse::<Weight>().is_err(), "{text:?}");
        }
    }
}
