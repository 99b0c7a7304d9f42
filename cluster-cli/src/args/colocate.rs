//! Arguments that name colocation rules.

use std::time::Duration;

use clap::{Args, ValueEnum};
use quoris_types::colocation::{Prefix, Scope};

use super::{ClusterTarget, ConfirmOptions, seconds};

/// `colocate`.
#[derive(Debug, Args)]
pub struct Colocate {
    /// By default, `add` with --db or --prefix and otherwise `list`
    pub action: Option<ColocateAction>,
    /// The rule for all keys of this database
    #[arg(long, value_name = "NUMBER", conflicts_with = "prefix")]
    pub db: Option<u16>,
    /// The rule for the keys that start with this text, in all databases
    #[arg(long, value_name = "TEXT")]
    pub prefix: Option<Prefix>,
    #[command(flatten)]
    pub target: ClusterTarget,
    #[command(flatten)]
    pub confirmation: ConfirmOptions,
    /// How long to wait for the shards before the change is canceled, unless keys are moving
    #[arg(long, value_name = "SECONDS", default_value = "120", value_parser = seconds)]
    pub timeout: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum ColocateAction {
    /// Add a rule, and move its keys to one shard; refused if it overlaps another
    Add,
    /// Show the rules and their shards
    List,
    /// Remove a rule, and move its keys to the shards of their hash slots
    Remove,
}

/// The colocation rules that a command adds before any keys are stored.
#[derive(Debug, Args)]
pub struct InitialRules {
    /// Store all keys of this database in one slot (repeatable); see `colocate`
    #[arg(long, value_name = "NUMBER")]
    colocate_db: Vec<u16>,
    /// Store all keys that start with this text in one slot (repeatable)
    #[arg(long, value_name = "TEXT")]
    colocate_prefix: Vec<Prefix>,
}

impl InitialRules {
    pub fn scopes(&self) -> Vec<Scope> {
        let databases = self.colocate_db.iter().copied().map(Scope::Database);
        databases.chain(self.colocate_prefix.iter().cloned().map(Scope::Prefix)).collect()
    }
}
