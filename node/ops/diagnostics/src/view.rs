//! One node's view of the cluster: its parsed reply to `CLUSTER SHARDS`.

use std::collections::BTreeMap;

use quoris_resp::Reply;
use serde::Serialize;

use crate::{
    MalformedReply,
    address::Address,
    endpoint::{Endpoint, Identity},
    reply::ReplyExt,
};

pub use quoris_topology::{SLOT_COUNT, Site, Slot, SlotRange, SlotSet};

/// The owner of each slot, as an index into [`View::shards`].
pub type Owners = Vec<Option<usize>>;

/// A node's role in its shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
#[cfg_attr(feature = "typescript", derive(ts_rs::TS))]
pub enum Role {
    Leader,
    Follower,
}

/// One node of a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// 40 hex digits.
    pub id: String,
    /// The ID of its cluster; empty for Redis and Valkey.
    pub cluster: String,
    /// The ID of its shard.
    pub shard: String,
    /// Where clients are sent. To connect, use [`Member::endpoint`].
    pub address: Address,
    /// `cluster-zone`; empty if it is not set.
    pub zone: String,
    pub site: Site,
    /// Whether its site is not the primary one.
    pub is_standby: bool,
    pub role: Role,
    /// The replication offset, in the unit that the node reports.
    pub offset: i64,
}

impl Member {
    /// The IDs that the node must report.
    pub fn identity(&self) -> Identity {
        Identity { cluster: self.cluster.clone(), shard: self.shard.clone(), node: self.id.clone() }
    }

    /// Returns an endpoint that rejects the connection if a different node answers at the address.
    pub fn endpoint(&self) -> Endpoint {
        Endpoint::member(self.address.clone(), self.identity())
    }
}

/// A shard's slots and members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Shard {
    /// 40 hex digits; empty if the reporting server does not provide shard IDs.
    pub id: String,
    /// Sorted by slot.
    pub slots: Vec<SlotRange>,
    /// Its nodes in the primary site, sorted by address.
    pub members: Vec<Member>,
    /// Its nodes in the other sites, sorted by address.
    pub standbys: Vec<Member>,
}

impl Shard {
    /// Iterates over the members and then the standbys.
    pub fn replicas(&self) -> impl Iterator<Item = &Member> + Clone {
        self.members.iter().chain(&self.standbys)
    }

    pub fn replicas_in<'a>(&'a self, site: &'a Site) -> impl Iterator<Item = &'a Member> + Clone {
        self.replicas().filter(move |node| node.site == *site)
    }

    /// Returns the leader, if one is known.
    pub fn leader(&self) -> Option<&Member> {
        self.replicas().find(|member| member.role == Role::Leader)
    }

    pub fn owns(&self, slot: Slot) -> bool {
        self.slots.iter().any(|range| range.contains(slot))
    }

    pub fn slot_count(&self) -> usize {
        slot_count(&self.slots)
    }
}

/// The cluster topology as one node reports it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    /// In join order, so that a shard keeps its letter when slots migrate.
    pub shards: Vec<Shard>,
}

impl View {
    /// Parses a `CLUSTER SHARDS` reply from a node of the cluster with ID `cluster`. A node that
    /// announces no host gets the host of `source`. `tls` selects the port of nodes that have both.
    ///
    /// # Errors
    /// Returns an error if the reply is malformed.
    pub fn parse(
        reply: &Reply,
        cluster: &str,
        source: &Address,
        tls: bool,
    ) -> Result<Self, MalformedReply> {
        let shards: Option<Vec<Shard>> =
            reply.items().iter().map(|shard| parse_shard(shard, cluster, source, tls)).collect();
        let shards = shards.ok_or_else(|| {
            MalformedReply(format!(
                "cannot parse the reply of {source} to CLUSTER SHARDS; check that it is \
                 a Quoris node of this release"
            ))
        })?;
        Ok(Self { shards })
    }

    /// Iterates over the nodes of all sites.
    pub fn members(&self) -> impl Iterator<Item = &Member> {
        self.shards.iter().flat_map(Shard::replicas)
    }

    pub fn primary_site(&self) -> Site {
        let mut primary = self.members().filter(|member| !member.is_standby);
        primary.next().map(|member| member.site.clone()).unwrap_or_default()
    }

    /// Leaves only the nodes of the primary site.
    pub fn remove_standbys(&mut self) {
        self.shards.iter_mut().for_each(|shard| shard.standbys.clear());
    }

    /// The shard that has the node `id` as a member.
    pub fn shard_of(&self, id: &str) -> Option<&Shard> {
        self.shard_index_of(id).map(|index| &self.shards[index])
    }

    pub fn owners(&self) -> Owners {
        let mut owners = vec![None; SLOT_COUNT];
        for (index, shard) in self.shards.iter().enumerate() {
            slots_in(&shard.slots).for_each(|slot| owners[slot.index()] = Some(index));
        }
        owners
    }

    /// Slots that no shard owns.
    pub fn unowned_slots(&self) -> Vec<SlotRange> {
        let owners = self.owners();
        to_ranges(Slot::all().filter(|slot| owners[slot.index()].is_none()))
    }

    /// Returns the index of the shard that a node belongs to.
    pub fn shard_index_of(&self, id: &str) -> Option<usize> {
        self.shards.iter().position(|shard| shard.replicas().any(|member| member.id == id))
    }

    /// Compares slot ownership, shard membership and, where `other` has one, the leader. Offsets
    /// and addresses are ignored, because they can differ briefly.
    pub fn agrees_with(&self, other: &Self) -> bool {
        let leaderless = other.shards.iter().filter(|shard| shard.leader().is_none());
        let leaderless: Vec<&str> = leaderless.map(|shard| shard.id.as_str()).collect();
        let comparable = |view: &Self| -> BTreeMap<String, (Role, Vec<SlotRange>)> {
            let entry = |shard: &Shard, member: &Member| {
                let role =
                    if leaderless.contains(&&*shard.id) { Role::Follower } else { member.role };
                (member.id.clone(), (role, shard.slots.clone()))
            };
            let shards = view.shards.iter();
            shards.flat_map(|shard| shard.replicas().map(|m| entry(shard, m))).collect()
        };
        comparable(self) == comparable(other)
    }
}

/// Merges slots into maximal ranges, in ascending order.
pub fn to_ranges(slots: impl IntoIterator<Item = Slot>) -> Vec<SlotRange> {
    SlotSet::from_iter(slots).ranges().collect()
}

/// Iterates over the slots of each range in turn.
pub fn slots_in(ranges: &[SlotRange]) -> impl Iterator<Item = Slot> {
    ranges.iter().flat_map(|range| range.slots())
}

pub fn slot_count(ranges: &[SlotRange]) -> usize {
    ranges.iter().map(|range| usize::from(range.slot_count())).sum()
}

/// Formats ranges for display, such as `0-5460, 10000`.
pub fn format_slots(ranges: &[SlotRange]) -> String {
    if ranges.is_empty() {
        return "none".into();
    }
    ranges.iter().map(SlotRange::to_string).collect::<Vec<_>>().join(", ")
}

fn parse_shard(reply: &Reply, cluster: &str, source: &Address, tls: bool) -> Option<Shard> {
    let number = |bound: &Reply| bound.text()?.parse().ok();
    let range = |pair: &[Reply]| SlotRange::new(number(&pair[0])?, number(&pair[1])?).ok();
    let mut slots: Vec<SlotRange> =
        reply.field("slots")?.items().chunks_exact(2).map(range).collect::<Option<_>>()?;
    slots.sort_unstable();
    let id = reply.field("id").and_then(ReplyExt::text).unwrap_or_default();
    let distant = reply.field("distant-nodes").into_iter().flat_map(ReplyExt::items);
    let nodes = reply.field("nodes")?.items().iter().chain(distant);
    let members: Option<Vec<Member>> =
        nodes.map(|node| parse_member(node, cluster, &id, source, tls)).collect();
    let mut members = members?;
    members.sort_by(|a, b| a.address.cmp(&b.address));
    let (standbys, members) = members.into_iter().partition(|member| member.is_standby);
    Some(Shard { id, slots, members, standbys })
}

fn parse_member(
    node: &Reply,
    cluster: &str,
    shard: &str,
    source: &Address,
    tls: bool,
) -> Option<Member> {
    let text_field = |field: &str| {
        let text = node.field(field)?.text()?;
        (!text.is_empty() && text != "?").then_some(text)
    };
    let host = text_field("endpoint").or_else(|| text_field("ip")).unwrap_or(source.host.clone());
    let ports = if tls { ["tls-port", "port"] } else { ["port", "tls-port"] };
    let port = ports.into_iter().find_map(|name| node.field(name))?.text()?.parse().ok()?;
    // After a failover, Redis lists the failed master as a master until it returns.
    let is_replaced =
        cluster.is_empty() && text_field("health").is_some_and(|health| health.starts_with("fail"));
    let role = match node.field("role")?.text()?.as_str() {
        "master" if !is_replaced => Role::Leader,
        _ => Role::Follower,
    };
    let offset = node.field("replication-offset").and_then(|value| value.text()?.parse().ok());
    Some(Member {
        id: node.field("id")?.text()?,
        cluster: cluster.to_owned(),
        shard: shard.to_owned(),
        address: Address::new(host, port),
        zone: text_field("availability-zone").unwrap_or_default(),
        site: text_field("site").and_then(|site| site.parse().ok()).unwrap_or_default(),
        is_standby: text_field("standby").is_some(),
        role,
        offset: offset.unwrap_or(0),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(text: &str) -> Reply {
        Reply::Bulk(text.into())
    }

    fn node(fields: &[(&str, &str)]) -> Reply {
        Reply::Array(fields.iter().flat_map(|(name, value)| [text(name), text(value)]).collect())
    }

    fn shard(slots: &[i64], nodes: Vec<Reply>) -> Reply {
        let slots = slots.iter().map(|slot| Reply::Integer(*slot)).collect();
        Reply::Array(vec![text("slots"), Reply::Array(slots), text("nodes"), Reply::Array(nodes)])
    }

    fn parse_view(shards: Vec<Reply>) -> Result<View, MalformedReply> {
        View::parse(&Reply::Array(shards), "cluster", &Address::new("asked", 7), false)
    }

    #[test]
    fn node_without_host_gets_source_host() {
        let nodes = vec![
            node(&[("id", "b"), ("port", "2"), ("ip", ""), ("endpoint", ""), ("role", "master")]),
            node(&[
                ("id", "c"),
                ("port", "3"),
                ("endpoint", "?"),
                ("ip", "10.0.0.3"),
                ("role", "replica"),
            ]),
        ];
        let view = parse_view(vec![shard(&[0, 16383], nodes)]).expect("the reply is well formed");
        let addresses: Vec<_> = view.members().map(|member| member.address.to_string()).collect();
        assert_eq!(addresses, ["10.0.0.3:3", "asked:2"]);
        assert_eq!(view.shards[0].leader().map(|leader| leader.id.as_str()), Some("b"));
        assert_eq!(view.unowned_slots(), []);
    }

    #[test]
    fn shard_order_is_kept_and_slots_are_sorted() {
        let view = parse_view(vec![
            shard(&[], vec![]),
            shard(&[100, 200], vec![]),
            shard(&[7, 7, 0, 5], vec![]),
        ]);
        let view = view.expect("the reply is well formed");
        let slots: Vec<_> = view.shards.iter().map(|shard| format_slots(&shard.slots)).collect();
        assert_eq!(slots, ["none", "100-200", "0-5, 7"]);
        assert_eq!(format_slots(&view.unowned_slots()), "6, 8-99, 201-16383");
    }

    #[test]
    fn malformed_reply_is_rejected() {
        for shards in [
            vec![text("nothing")],
            vec![shard(&[0, 16384], vec![])],
            vec![shard(&[9, 3], vec![])],
            vec![shard(&[0, 1], vec![node(&[("id", "a")])])],
        ] {
            assert!(parse_view(shards).is_err());
        }
    }
}
