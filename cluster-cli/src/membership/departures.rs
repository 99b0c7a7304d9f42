//! The cluster's record of removed and replaced nodes (`CLUSTER DEPARTURES`). With it, a command
//! that is rerun still understands the names of the nodes that it has already removed.

use quoris_resp::Reply;

use crate::{
    address::Address,
    connect::{
        Client, ReplyExt,
        naming::{matches_id, matches_node},
    },
    endpoint::Endpoint,
    error::CliResult,
    view::{Member, Site, View},
};

pub const COMMAND: [&str; 2] = ["CLUSTER", "DEPARTURES"];

/// A node that is being removed or has been removed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DepartingNode {
    pub id: String,
    pub address: Address,
    /// The ID of its shard.
    pub shard: String,
    pub site: Site,
}

impl DepartingNode {
    pub fn from_member(member: &Member) -> Self {
        let Member { id, address, shard, site, .. } = member.clone();
        Self { id, address, shard, site }
    }

    pub fn endpoint(&self) -> Endpoint {
        Endpoint::joining(self.address.clone(), self.id.clone())
    }
}

/// One entry of the record.
#[derive(Clone, Debug)]
pub struct Departure {
    pub node: DepartingNode,
    /// The index that its shard had in `CLUSTER SHARDS`, which determines the shard's letter.
    pub shard_index: usize,
    /// The ID of the node that replaces it; empty if there is none.
    pub successor: String,
    /// Whether a Raft group of the answering node still has it as a member.
    pub is_raft_member: bool,
}

impl Departure {
    fn parse(reply: &Reply) -> Option<Self> {
        let text = |name: &str| reply.field(name)?.text();
        let host =
            text("endpoint").filter(|host| !host.is_empty() && host != "?").or(text("ip"))?;
        let address = Address::new(&host, text("port")?.parse().ok()?);
        let site = text("site").and_then(|site| site.parse().ok()).unwrap_or_default();
        Some(Self {
            node: DepartingNode { id: text("id")?, address, shard: text("shard")?, site },
            shard_index: text("shard-position")?.parse().ok()?,
            successor: text("successor")?,
            is_raft_member: text("raft-member")? != "0",
        })
    }
}

/// The whole record, oldest first.
#[derive(Debug, Default)]
pub struct Departures(pub Vec<Departure>);

impl Departures {
    pub async fn fetch(client: &mut Client) -> CliResult<Self> {
        Ok(Self::parse(&client.call(&COMMAND).await?))
    }

    /// Parses a reply to [`COMMAND`].
    pub fn parse(reply: &Reply) -> Self {
        Self(reply.items().iter().filter_map(Departure::parse).collect())
    }

    /// The entry for the node with this ID.
    pub fn get(&self, id: &str) -> Option<&Departure> {
        self.0.iter().find(|departure| departure.node.id == id)
    }

    /// The nodes that are no longer in `view`, newest first.
    pub fn removed<'a>(&'a self, view: &'a View) -> impl Iterator<Item = &'a Departure> {
        self.0.iter().rev().filter(|departure| view.shard_index_of(&departure.node.id).is_none())
    }

    /// The node that was removed last under this address or ID.
    pub fn removed_node<'a>(&'a self, name: &str, view: &'a View) -> Option<&'a Departure> {
        self.removed(view)
            .find(|departure| matches_node(name, &departure.node.address, &departure.node.id))
    }

    /// The ID of the shard that is named by its ID or by a node that has been removed from it.
    pub fn resolve_shard_id<'a>(&'a self, name: &str, view: &'a View) -> Option<&'a str> {
        let by_id = || self.removed(view).find(|departure| matches_id(name, &departure.node.shard));
        self.removed_node(name, view).or_else(by_id).map(|departure| departure.node.shard.as_str())
    }
}
