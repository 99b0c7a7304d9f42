//! Arguments of `site`.

use std::{slice, time::Duration};

use clap::{Args, Subcommand};
use quoris_topology::Site;

use super::{ChangeOptions, ClusterTarget, NodeRole, Recover, seconds};
use crate::endpoint::Endpoint;

#[derive(Debug, Subcommand)]
pub enum SiteCommand {
    /// Add empty nodes to a new or existing standby site
    Add(AddSite),
    /// Show the role, the replicas and the lag of each site
    List(ClusterTarget),
    /// Make a standby site the primary one, without losing a write
    Switch(ChangeSite),
    /// Continue from a standby site after the loss of the primary one
    #[command(override_usage = "cluster-cli site promote [OPTIONS] <NAME> <HOST:PORT>...")]
    #[command(mut_arg("node", |arg| arg.help("Any running node of that site")))]
    #[command(mut_arg("only_named", |arg| arg.hide(true)))]
    Promote(PromoteSite),
    /// Remove a standby site, and erase its nodes or those that a promotion has fenced
    Remove(ChangeSite),
    /// Delete the migrated keys that are retained for a standby site that is behind
    Release(ChangeOptions),
}

impl SiteCommand {
    pub(super) fn nodes_mut(&mut self) -> (NodeRole, &mut [Endpoint]) {
        let node = match self {
            Self::Promote(args) => return (NodeRole::Target, &mut args.recover.nodes),
            Self::List(target) => &mut target.node,
            Self::Add(AddSite { options, .. })
            | Self::Switch(ChangeSite { options, .. })
            | Self::Remove(ChangeSite { options, .. })
            | Self::Release(options) => &mut options.node,
        };
        (NodeRole::Seed, slice::from_mut(node))
    }
}

#[derive(Debug, Args)]
pub struct AddSite {
    /// Letters, digits, dashes, dots and underscores. The cluster's first site is called `main`
    pub name: Site,
    /// One or three empty nodes for each shard; one address per multi-node process is enough
    #[arg(value_name = "HOST:PORT", required = true)]
    pub nodes: Vec<Endpoint>,
    /// How long to wait for the nodes to catch up
    #[arg(long, value_name = "SECONDS", default_value = "3600", value_parser = seconds)]
    pub timeout: Duration,
    #[command(flatten)]
    pub options: ChangeOptions,
}

#[derive(Debug, Args)]
pub struct ChangeSite {
    /// The name of the site
    pub name: Site,
    /// How long to wait for the change
    #[arg(long, value_name = "SECONDS", default_value = "120", value_parser = seconds)]
    pub timeout: Duration,
    #[command(flatten)]
    pub options: ChangeOptions,
}

#[derive(Debug, Args)]
pub struct PromoteSite {
    /// The name of the site
    pub name: Site,
    #[command(flatten)]
    pub recover: Recover,
}
