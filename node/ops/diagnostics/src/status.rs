//! The combined status of a cluster, built from what each node reports.
//!
//! An unreachable node is a finding, not an error, because diagnostics must work while parts of the
//! cluster are down.

use std::{collections::BTreeMap, str::FromStr};

use quoris_resp::Reply;
use tokio::time::Instant;

use crate::{
    MalformedReply,
    address::Address,
    endpoint::{Identity, WrongNode},
    health::{GroupStatus, NodeHealth},
    reply::ReplyExt,
    view::{Member, Role, Shard, View},
};

/// The `name:value` lines of a reply, by name.
pub type Fields = BTreeMap<String, String>;

/// The field of `INFO` that only a node with `archive-dir` has.
pub const ARCHIVE_STATUS: &str = "quoris_archive_status";
/// The field of `INFO` that counts the search indexes that a node is building.
pub const BUILDING_INDEXES: &str = "quoris_search_building_indexes";
/// The field of `INFO` that counts the search indexes that a node has discarded.
pub const FAILED_INDEXES: &str = "quoris_search_failed_indexes";

/// One node's replies to [`COMMANDS`](crate::COMMANDS), parsed.
#[derive(Clone, Debug)]
pub struct NodeReport {
    /// 40 hex digits.
    pub id: String,
    /// The Quoris release that the node runs.
    pub version: String,
    /// The number of keys in all databases.
    pub key_count: u64,
    /// `used_memory` from `INFO`.
    pub memory_bytes: u64,
    /// The topology as this node sees it.
    pub view: View,
    /// `CLUSTER INFO`, field by field.
    pub cluster_info: Fields,
    /// `INFO`, field by field.
    pub server_info: Fields,
    /// `CLUSTER HEALTH`, or why the node did not provide it.
    pub health: Result<NodeHealth, ReportError>,
    /// When the commands were sent, for comparing clocks.
    pub requested_at: Instant,
}

impl NodeReport {
    /// Parses the replies to [`COMMANDS`](crate::COMMANDS), which were sent at `requested_at` to
    /// the node at `address`.
    ///
    /// # Errors
    /// Returns the first error reply, or an error if a reply is missing or malformed. A failure of
    /// `CLUSTER HEALTH` is stored in the report instead.
    pub fn parse(
        replies: &[Reply],
        address: &Address,
        tls: bool,
        requested_at: Instant,
    ) -> Result<Self, ReportError> {
        let [id, shards, info, server_info, health] = replies else {
            return Err(MalformedReply(format!("{address} did not reply to every command")).into());
        };
        if let Some(error) = [id, shards, info, server_info].into_iter().find_map(Reply::as_error) {
            return Err(ReportError::from_reply(error));
        }
        let health = match health.as_error() {
            Some(error) => Err(ReportError::from_reply(error)),
            None => serde_json::from_slice(health.as_bytes().unwrap_or_default())
                .map_err(|error| MalformedReply(error.to_string()).into()),
        };
        let server_info = parse_info(server_info);
        let identity = Identity::new(&server_info, id.text().unwrap_or_default());
        Ok(Self {
            id: identity.node,
            version: server_info.get("quoris_version").cloned().unwrap_or_default(),
            key_count: key_count(&server_info),
            memory_bytes: info_number(&server_info, "used_memory").unwrap_or(0),
            view: View::parse(shards, &identity.cluster, address, tls)?,
            cluster_info: parse_info(info),
            server_info,
            health,
            requested_at,
        })
    }

    /// The IDs that the node reported for itself.
    pub fn identity(&self) -> Identity {
        Identity::new(&self.server_info, self.id.clone())
    }

    /// The memory that counts against `maxmemory`.
    pub fn data_bytes(&self) -> u64 {
        let uncounted = info_number(&self.server_info, "mem_not_counted_for_evict");
        self.memory_bytes.saturating_sub(uncounted.unwrap_or(0))
    }

    /// Returns the node's entry in its own view.
    pub fn own_entry(&self) -> Option<&Member> {
        self.view.members().find(|member| member.id == self.id)
    }

    /// The configuration epoch that the node has reached.
    pub fn epoch(&self) -> u64 {
        info_number(&self.cluster_info, "cluster_current_epoch").unwrap_or(0)
    }

    /// Estimates the node's wall clock at `instant`, in Unix microseconds.
    pub fn time_at(&self, instant: Instant) -> Option<i64> {
        let reported: u64 = info_number(&self.server_info, "server_time_usec")?;
        let elapsed_us = self.requested_at.duration_since(instant).as_micros() as i64;
        Some(
            reported as i64 - elapsed_us
                + instant.duration_since(self.requested_at).as_micros() as i64,
        )
    }
}

/// A cluster member and the result of querying it.
#[derive(Debug)]
pub struct MemberStatus {
    /// The node's entry in [`ClusterStatus::view`].
    pub member: Member,
    /// Its report, or why there is none.
    pub report: Result<NodeReport, ReportError>,
}

impl MemberStatus {
    /// Whether the node has refused to report because it is running a long script.
    pub fn is_busy(&self) -> bool {
        matches!(self.report, Err(ReportError::Busy(_)))
    }
}

/// Why a node has provided no report, or only a part of it.
#[derive(Clone, Debug, thiserror::Error)]
pub enum ReportError {
    /// The node is running a long script.
    #[error("{0}")]
    Busy(String),
    /// The connection failed, or the node sent another error reply.
    #[error("{0}")]
    Failed(String),
    #[error(transparent)]
    Malformed(#[from] MalformedReply),
    #[error(transparent)]
    WrongNode(#[from] WrongNode),
    #[error("not queried: the node joined while the status was being collected")]
    NotQueried,
}

impl ReportError {
    pub fn from_reply(reply: &str) -> Self {
        if reply.starts_with("BUSY ") {
            Self::Busy(reply.into())
        } else {
            Self::Failed(reply.into())
        }
    }
}

/// The status of all nodes of a cluster, collected in one pass.
#[derive(Debug)]
pub struct ClusterStatus {
    /// The view with the highest epoch among the nodes that responded. Its leaders are taken from
    /// the live Raft state.
    pub view: View,
    /// One entry per member of `view`, in the same order.
    pub nodes: Vec<MemberStatus>,
}

impl ClusterStatus {
    /// Combines reports, keyed by node ID. Uses the view of the node `seed_id` unless another node
    /// has a higher epoch, so that a lagging node does not determine the result. Panics if that
    /// node has no report.
    pub fn from_reports(
        seed_id: &str,
        mut reports: BTreeMap<String, Result<NodeReport, ReportError>>,
    ) -> Self {
        let responses = || reports.values().filter_map(|result| result.as_ref().ok());
        let seed_report =
            responses().find(|report| report.id == seed_id).expect("the seed node has a report");
        let newest = responses().fold(seed_report, |best, report| {
            if report.epoch() > best.epoch() { report } else { best }
        });
        let view = newest.view.clone();

        let nodes = view
            .members()
            .map(|member| MemberStatus {
                member: member.clone(),
                report: reports
                    .remove(&member.id)
                    .unwrap_or(Err(ReportError::NotQueried))
                    .and_then(|report| {
                        member.endpoint().verify(&report.identity())?;
                        Ok(report)
                    }),
            })
            .collect();
        let mut status = Self { view, nodes };
        status.use_live_leaders();
        status
    }

    /// Replaces the recorded leader of each shard by the one that its members report.
    fn use_live_leaders(&mut self) {
        for index in 0..self.view.shards.len() {
            let group = GroupStatus::shard(self, &self.view.shards[index]);
            if !group.is_known() {
                continue;
            }
            let leader = group.leader().map(str::to_owned);
            let Shard { members, standbys, .. } = &mut self.view.shards[index];
            for member in members.iter_mut().chain(standbys) {
                let is_leader = leader.as_ref() == Some(&member.id);
                member.role = if is_leader { Role::Leader } else { Role::Follower };
            }
        }
        for (node_status, member) in self.nodes.iter_mut().zip(self.view.members()) {
            node_status.member.role = member.role;
        }
    }

    /// Leaves only the nodes of the primary site.
    pub fn remove_standbys(&mut self) {
        self.view.remove_standbys();
        self.nodes.retain(|node| !node.member.is_standby);
        for report in self.nodes.iter_mut().filter_map(|node| node.report.as_mut().ok()) {
            report.view.remove_standbys();
        }
    }

    /// The live Raft state of one member, if it reported that.
    pub fn health(&self, id: &str) -> Option<&NodeHealth> {
        self.report(id)?.health.as_ref().ok()
    }

    /// Whether the member has just received a new entry of its shard's log.
    pub fn is_replicating(&self, id: &str) -> bool {
        self.view
            .shard_of(id)
            .is_some_and(|shard| GroupStatus::shard(self, shard).replicates_to(id))
    }

    pub fn node(&self, id: &str) -> Option<&MemberStatus> {
        self.nodes.iter().find(|node_status| node_status.member.id == id)
    }

    /// Whether the member has responded, with a report or with `BUSY`.
    pub fn is_reachable(&self, id: &str) -> bool {
        self.node(id).is_some_and(|node| node.report.is_ok() || node.is_busy())
    }

    /// Iterates over the reports of the nodes that responded.
    pub fn reports(&self) -> impl Iterator<Item = &NodeReport> {
        self.nodes.iter().filter_map(|node_status| node_status.report.as_ref().ok())
    }

    /// Returns a member that has `archive-dir`, if any.
    pub fn archiving_member(&self) -> Option<&Member> {
        self.view.members().find(|member| {
            self.report(&member.id).is_some_and(|it| it.server_info.contains_key(ARCHIVE_STATUS))
        })
    }

    /// Returns a member's report, if it responded.
    pub fn report(&self, id: &str) -> Option<&NodeReport> {
        self.node(id)?.report.as_ref().ok()
    }

    /// Returns a follower's replication lag in log entries. Uses the leader's replication offsets
    /// if available, and otherwise the offsets that both nodes report for themselves.
    pub fn lag(&self, follower: &Member) -> Option<u64> {
        let leader = self.view.shard_of(&follower.id)?.leader()?;
        if leader.id == follower.id {
            return None;
        }
        let report = self.report(&leader.id)?;
        let leader_offset: Option<u64> = info_number(&report.server_info, "master_repl_offset");
        if let Some((leader_offset, offset)) =
            leader_offset.zip(follower_offset(&report.server_info, &follower.address))
        {
            return Some(leader_offset.saturating_sub(offset));
        }
        let applied = |report: &NodeReport| Some(report.own_entry()?.offset as u64);
        Some(applied(report)?.saturating_sub(applied(self.report(&follower.id)?)?))
    }

    /// The value of `persistence` in a shard, if one of its members has responded.
    pub fn persistence(&self, shard: &Shard) -> Option<&str> {
        let report = shard.replicas().find_map(|member| self.report(&member.id))?;
        Some(persistence_of(&report.server_info))
    }

    /// The address to name in recommended commands: that of the topology leader, which needs no
    /// other node to forward a change, or else of any node that answered.
    pub fn suggested_seed(&self) -> String {
        let leader = GroupStatus::topology(self).confirmed_leader().map(|(leader, _)| leader);
        let reachable = self.nodes.iter().find(|node_status| node_status.report.is_ok());
        let node = leader.or(reachable.map(|node_status| &node_status.member));
        node.map_or_else(String::new, |node| node.address.to_string())
    }

    /// The highest epoch that any node has reached.
    pub fn epoch(&self) -> u64 {
        self.reports().map(NodeReport::epoch).max().unwrap_or(0)
    }

    /// The highest cluster version that is active on any node that has responded.
    pub fn cluster_version(&self) -> Option<u32> {
        self.highest_version("quoris_cluster_version")
    }

    /// A higher version that some node supports.
    pub fn pending_version(&self) -> Option<u32> {
        self.highest_version("quoris_supported_version")
            .filter(|version| Some(*version) > self.cluster_version())
    }

    fn highest_version(&self, field: &str) -> Option<u32> {
        self.reports().filter_map(|report| info_number(&report.server_info, field)).max()
    }
}

/// Finds a follower's offset in `INFO` lines such as
/// `slave0:ip=127.0.0.1,port=7002,state=online,offset=12,lag=0`.
fn follower_offset(leader: &Fields, follower: &Address) -> Option<u64> {
    let followers = leader.iter().filter(|(name, _)| name.starts_with("slave"));
    followers.map(|(_, line)| line).find_map(|line| {
        let field = |name: &str| {
            let mut fields = line.split(',').filter_map(|field| field.split_once('='));
            fields.find(|(field, _)| *field == name).map(|(_, value)| value)
        };
        let is_match =
            field("ip")? == follower.host && field("port")?.parse().ok() == Some(follower.port);
        is_match.then(|| field("offset")?.parse().ok())?
    })
}

/// Parses the `name:value` lines of an `INFO` or `CLUSTER INFO` reply.
pub fn parse_info(reply: &Reply) -> Fields {
    let text = reply.text().unwrap_or_default();
    let pairs = text.lines().filter_map(|line| line.split_once(':'));
    pairs.map(|(name, value)| (name.into(), value.trim_end().into())).collect()
}

/// The value of `persistence` in the fields of `INFO`.
pub fn persistence_of(server_info: &Fields) -> &str {
    server_info.get("quoris_persistence").map_or("aof", String::as_str)
}

/// The node's state in its shard, such as `leader`, from the fields of `INFO`.
pub fn raft_state_of(server_info: &Fields) -> Option<&str> {
    server_info.get("quoris_raft_state").map(String::as_str)
}

/// Parses a numeric field.
pub fn info_number<N: FromStr>(fields: &Fields, name: &str) -> Option<N> {
    fields.get(name)?.parse().ok()
}

/// Sums `db0:keys=3,expires=0,…` over the databases.
pub fn key_count(info: &Fields) -> u64 {
    databases(info).map(|(_, key_count)| key_count).sum()
}

/// Returns the databases that have keys, each with their number.
pub fn databases(info: &Fields) -> impl Iterator<Item = (u16, u64)> {
    info.iter().filter_map(|(name, value)| {
        let key_count = value.split(',').find_map(|part| part.strip_prefix("keys="))?;
        Some((name.strip_prefix("db")?.parse().ok()?, key_count.parse().ok()?))
    })
}

#[cfg(any(test, feature = "fixture"))]
pub mod fixture {
    //! A sample cluster with two shards of three nodes, for tests.

    use super::{Address, ClusterStatus, Fields, Instant, Member, MemberStatus, NodeReport, View};
    use crate::{
        health::{GroupHealth, NodeHealth},
        view::{Role, Shard, Site, SlotRange},
    };

    /// Builds slot ranges from inclusive bounds.
    ///
    /// # Panics
    /// Panics if a pair is not a valid range.
    pub fn slot_ranges(bounds: &[(u16, u16)]) -> Vec<SlotRange> {
        let range = |&(start, end)| SlotRange::new(start, end).expect("the range is valid");
        bounds.iter().map(range).collect()
    }

    /// Returns a healthy view with ports 7000 to 7005. The first member of each shard is its
    /// leader.
    pub fn healthy_view() -> View {
        let member = |port: u16, role| Member {
            id: format!("{port:040}"),
            cluster: String::new(),
            shard: format!("{:x}", port - (port - 7000) % 3).repeat(10),
            address: Address::new("127.0.0.1", port),
            zone: String::new(),
            site: Site::default(),
            is_standby: false,
            role,
            offset: 10,
        };
        let shard = |slots, first: u16| Shard {
            id: format!("{first:x}").repeat(10),
            slots: slot_ranges(&[slots]),
            members: vec![
                member(first, Role::Leader),
                member(first + 1, Role::Follower),
                member(first + 2, Role::Follower),
            ],
            standbys: Vec::new(),
        };
        View { shards: vec![shard((0, 8191), 7000), shard((8192, 16383), 7003)] }
    }

    /// Like [`healthy_view`], with one node of each shard in the site `dr`, on ports 7006 and 7007.
    ///
    /// # Panics
    /// Never.
    pub fn view_with_standbys() -> View {
        let mut view = healthy_view();
        for (shard, port) in view.shards.iter_mut().zip(7006..) {
            shard.standbys.push(Member {
                id: format!("{port:040}"),
                address: Address::new("127.0.0.1", port),
                site: "dr".parse().expect("the name is valid"),
                is_standby: true,
                ..shard.members[1].clone()
            });
        }
        view
    }

    /// Returns the report of `reporter` for a group whose leader, if any, replicates to all running
    /// members.
    fn group_health(reporter: &Member, voters: &Shard, members: &[&Member]) -> GroupHealth {
        let ids = |members: &[&Member]| {
            members.iter().map(|member| member.id.clone()).collect::<Vec<_>>()
        };
        let running = |members| -> Vec<String> {
            ids(members).into_iter().filter(|id| !id.starts_with("silent")).collect()
        };
        let leader = voters.leader().map(|leader| leader.id.clone());
        let voters: Vec<&Member> = voters.members.iter().collect();
        let has_quorum = running(&voters).len() * 2 > voters.len();
        let commits = has_quorum && leader.as_ref() == Some(&reporter.id);
        let probe = commits.then(|| running(members));
        GroupHealth {
            term: quoris_topology::Term(1),
            leader,
            has_quorum,
            voters: ids(&voters),
            probe,
            ..GroupHealth::default()
        }
    }

    /// The members of the first shard are also the voters of the topology group.
    fn health(reporter: &Member, view: &View) -> NodeHealth {
        let own_shard =
            &view.shards[view.shard_index_of(&reporter.id).expect("the node is a member")];
        NodeHealth {
            is_standby: reporter.is_standby,
            standby_lags_ms: own_shard.standbys.iter().map(|it| (it.id.clone(), 40)).collect(),
            shard: group_health(reporter, own_shard, &own_shard.replicas().collect::<Vec<_>>()),
            topology: group_health(reporter, &view.shards[0], &view.members().collect::<Vec<_>>()),
            ..NodeHealth::default()
        }
    }

    /// Builds the status for `view`. Nodes whose ID starts with `silent` are unreachable.
    pub fn status_from_view(view: View) -> ClusterStatus {
        let report = |member: &Member| NodeReport {
            id: member.id.clone(),
            version: "0.1.0".into(),
            key_count: 1500,
            memory_bytes: 1 << 20,
            view: view.clone(),
            cluster_info: Fields::from([("cluster_current_epoch".into(), "3".into())]),
            server_info: Fields::new(),
            health: Ok(health(member, &view)),
            requested_at: Instant::now(),
        };
        let node_status = |member: &Member| MemberStatus {
            member: member.clone(),
            report: if member.id.starts_with("silent") {
                Err(super::ReportError::Failed("no answer".into()))
            } else {
                Ok(report(member))
            },
        };
        let nodes = view.members().map(node_status).collect();
        ClusterStatus { view, nodes }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_summed_over_databases_only() {
        let info =
            "# Keyspace\r\ndb0:keys=3,expires=1,avg_ttl=0\r\ndb12:keys=4\r\ndbsize:keys=9\r\n";
        assert_eq!(key_count(&parse_info(&Reply::Bulk(info.into()))), 7);
    }
}
