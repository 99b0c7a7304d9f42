//! Sites: the regions of a cluster.
//!
//! Every node belongs to one site. The nodes of the *primary* site are the desired voters of their
//! shards. All others are *standbys*: permanent Raft learners, which the primary site never waits for.

use alloc::borrow::ToOwned as _;
use alloc::collections::BTreeSet;
use alloc::string::String;
use alloc::vec::Vec;
use core::str::FromStr;

use derive_more::Display;
use serde::{Deserialize, Serialize};

use crate::change::ChangeError;
use crate::id::NodeId;
use crate::node::Node;
use crate::plan::revise_voters;
use crate::recovery::Fence;
use crate::topology::{Shard, Topology};

/// A cluster has at most this many sites, including the primary one.
pub const SITES_MAX: usize = 4;

const INITIAL: &str = "main";

/// The name of a site. The default is that of the site in which a cluster is created.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, Display)]
#[serde(try_from = "String")]
pub struct Site(String);

/// The error for a text that is not the name of a site.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Display)]
#[display("the name of a site has 1 to 64 letters, digits, dashes, dots and underscores")]
pub struct InvalidSite;

impl core::error::Error for InvalidSite {}

impl Site {
    pub fn as_str(&self) -> &str {
        &self.0
    }

    pub(crate) fn is_initial(&self) -> bool {
        self.0 == INITIAL
    }
}

impl Default for Site {
    fn default() -> Self {
        Self(INITIAL.to_owned())
    }
}

impl TryFrom<String> for Site {
    type Error = InvalidSite;

    fn try_from(name: String) -> Result<Self, InvalidSite> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-._".contains(&byte);
        let is_valid = (1..=64).contains(&name.len()) && name.bytes().all(is_allowed);
        is_valid.then_some(Self(name)).ok_or(InvalidSite)
    }
}

impl FromStr for Site {
    type Err = InvalidSite;

    fn from_str(name: &str) -> Result<Self, InvalidSite> {
        name.to_owned().try_into()
    }
}

impl Topology {
    pub fn primary_site(&self) -> &Site {
        &self.primary_site
    }

    /// The sites that have nodes.
    pub fn sites(&self) -> BTreeSet<&Site> {
        self.nodes().map(|node| &node.site).collect()
    }

    pub fn has_standbys(&self) -> bool {
        self.shards.iter().any(|shard| !shard.standbys.is_empty())
    }

    pub fn is_standby(&self, node: NodeId) -> bool {
        self.node(node).is_some_and(|node| node.site != self.primary_site)
    }

    /// Iterates over the nodes of the primary site in ID order.
    pub fn primary_nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes().filter(|node| node.site == self.primary_site)
    }

    /// Whether `node` is a standby in another site than `observer`, which then neither waits for it
    /// nor sends clients to it.
    pub fn is_distant(&self, node: &Node, observer: NodeId) -> bool {
        node.site != self.primary_site && self.node(observer).is_none_or(|it| it.site != node.site)
    }

    /// Iterates over the nodes that `shard` has in `site`.
    pub fn replicas_in<'a>(
        &'a self,
        shard: &'a Shard,
        site: &'a Site,
    ) -> impl Iterator<Item = NodeId> + Clone + 'a {
        shard.replicas().filter(move |id| self.node(*id).is_some_and(|node| node.site == *site))
    }

    /// Applies [`Change::SwitchSite`](crate::Change::SwitchSite). Returns whether the primary site
    /// has changed.
    pub(crate) fn switch_site(&mut self, site: Site) -> Result<bool, ChangeError> {
        if site == self.primary_site {
            return Ok(false);
        }
        let is_missing = |shard: &&Shard| self.replicas_in(shard, &site).next().is_none();
        if let Some(shard) = self.shards.iter().find(is_missing) {
            return Err(ChangeError::IncompleteSite { shard: shard.id, site });
        }
        self.assign_roles(site);
        Ok(true)
    }

    /// Makes `site` the primary site in a disaster recovery. A shard that has no survivor there takes
    /// those of another site, which become part of `site`.
    pub(crate) fn continue_in(&mut self, site: Site, fence: &Fence) {
        for shard in &self.shards {
            let survivors = shard.replicas().filter(|node| !fence.lost.contains(node));
            let sites: Vec<_> = survivors.map(|id| (id, self.nodes[&id].site.clone())).collect();
            if sites.iter().all(|(_, own)| *own != site) {
                for (id, _) in sites.iter().filter(|(_, own)| *own == sites[0].1) {
                    self.nodes.entry(*id).and_modify(|node| node.site = site.clone());
                }
            }
        }
        self.assign_roles(site);
    }

    /// Makes the nodes of `site` the members and voters, and all others standbys.
    pub(crate) fn assign_roles(&mut self, site: Site) {
        for shard in &mut self.shards {
            (shard.members, shard.standbys) =
                shard.replicas().partition(|node| self.nodes[node].site == site);
        }
        let previous = core::mem::replace(&mut self.primary_site, site);
        if previous != self.primary_site {
            self.voters = revise_voters(self.primary_nodes(), &self.voters, |_| true);
        }
    }
}
