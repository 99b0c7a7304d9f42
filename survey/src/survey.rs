//! The combined status of a cluster, built from what each node reports.
//!
//! An unreachable node is a finding, not an error, because diagnostics must work while parts of the
//! cluster are down.

use std::{collections::BTreeMap, str::FromStr};

use quoris_resp::Reply;
use tokio::time::Instant;

use crate::{
    Unreadable,
    address::Address,
    endpoint::Identity,
    health::{Group, NodeHealth},
    reply::Read,
    view::{Member, Role, View},
};

/// The `name:value` lines of a reply, by name.
pub type Fields = BTreeMap<String, String>;

/// One node's replies to [`COMMANDS`](crate::COMMANDS), parsed.
#[derive(Clone, Debug)]
pub struct Report {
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
    pub info: Fields,
    /// `INFO`, field by field.
    pub general: Fields,
    /// `CLUSTER HEALTH`, or why the node did not provide it.
    pub health: Result<NodeHealth, String>,
    /// When the commands were sent, for comparing clocks.
    pub asked: Instant,
}

impl Report {
    /// Parses the replies to [`COMMANDS`](crate::COMMANDS), which were sent at `requested_at` to
    /// the node at `address`.
    ///
    /// # Errors
    /// Returns the first error reply, or an error if a reply is missing or malformed. A failure of
    /// `CLUSTER HEALTH` is stored in the report instead.
    pub fn read(
        replies: &[Reply],
        address: &Address,
        by_tls: bool,
        asked: Instant,
    ) -> Result<Self, Unreadable> {
        let [id, shards, info, general, health] = replies else {
            return Err(Unreadable(format!("{address} did not reply to every command")));
        };
        if let Some(error) = [id, shards, info, general].into_iter().find_map(Reply::as_error) {
            return Err(Unreadable(error.to_owned()));
        }
        let health = match health.as_error() {
            Some(error) => Err(error.to_owned()),
            None => serde_json::from_slice(health.as_bytes().unwrap_or_default())
                .map_err(|error| error.to_string()),
        };
        let general = fields(general);
        let identity = Identity::new(&general, id.text().unwrap_or_default());
        Ok(Self {
            id: identity.node,
            version: general.get("quoris_version").cloned().unwrap_or_default(),
            key_count: key_count(&general),
            memory_bytes: number(&general, "used_memory").unwrap_or(0),
            view: View::read(shards, &identity.cluster, address, by_tls)?,
            info: fields(info),
            general,
            health,
            asked,
        })
    }

    /// The IDs that the node reported for itself.
    pub fn identity(&self) -> Identity {
        Identity::new(&self.general, self.id.clone())
    }

    /// Returns the node's entry in its own view.
    pub fn own_entry(&self) -> Option<&Member> {
        self.view.members().find(|member| member.id == self.id)
    }

    /// The configuration epoch that the node has reached.
    pub fn epoch(&self) -> u64 {
        number(&self.info, "cluster_current_epoch").unwrap_or(0)
    }

    /// Estimates the node's wall clock at `moment`, in Unix microseconds.
    pub fn time_at(&self, moment: Instant) -> Option<i64> {
        let told: u64 = number(&self.general, "server_time_usec")?;
        let since = self.asked.duration_since(moment).as_micros() as i64;
        Some(told as i64 - since + moment.duration_since(self.asked).as_micros() as i64)
    }
}

/// A cluster member and the result of querying it.
#[derive(Debug)]
pub struct Answer {
    /// The node's entry in [`ClusterStatus::view`].
    pub member: Member,
    /// Its report, or why there is none.
    pub report: Result<Report, String>,
}

/// The status of all nodes of a cluster, collected in one pass.
#[derive(Debug)]
pub struct Survey {
    /// The view with the highest epoch among the nodes that responded. Its leaders are taken from
    /// the live Raft state.
    pub view: View,
    /// One entry per member of `view`, in the same order.
    pub answers: Vec<Answer>,
}

impl Survey {
    /// Combines reports, keyed by node ID. Uses the view of `first` unless another node has a
    /// higher epoch, so that a lagging node does not determine the result. Panics if `first` has no
    /// report.
    pub fn of(first: &str, mut reports: BTreeMap<String, Result<Report, String>>) -> Self {
        let heard = || reports.values().filter_map(|outcome| outcome.as_ref().ok());
        let first = heard().find(|report| report.id == first).expect("the first node has a report");
        let newest = heard()
            .fold(first, |best, report| if report.epoch() > best.epoch() { report } else { best });
        let view = newest.view.clone();
        let unheard = || Err("not queried: the node joined while the status was being collected".into());
        let answers = view
            .members()
            .map(|member| Answer {
                member: member.clone(),
                report: reports.remove(&member.id).unwrap_or_else(unheard).and_then(|report| {
                    let verified = member.endpoint().verify(&report.identity());
                    verified.map(|()| report).map_err(|wrong| wrong.to_string())
                }),
            })
            .collect();
        let mut survey = Self { view, answers };
        survey.use_live_leaders();
        survey
    }

    /// Replaces the recorded leader of each shard by the one that its members report.
    fn use_live_leaders(&mut self) {
        for place in 0..self.view.shards.len() {
            let group = Group::shard(self, &self.view.shards[place]);
            if !group.is_known() {
                continue;
            }
            let leader = group.leader().map(str::to_owned);
            for member in &mut self.view.shards[place].members {
                let leads = leader.as_ref() == Some(&member.id);
                member.role = if leads { Role::Leader } else { Role::Follower };
            }
        }
        for (answer, member) in self.answers.iter_mut().zip(self.view.members()) {
            answer.member.role = member.role;
        }
    }

    /// The live Raft state of one member, if it reported that.
    pub fn health(&self, id: &str) -> Option<&NodeHealth> {
        self.report(id)?.health.as_ref().ok()
    }

    /// Whether the member has just received a new entry of its shard's log.
    pub fn is_replicating(&self, id: &str) -> bool {
        let shard = self.view.home_of(id).map(|place| &self.view.shards[place]);
        shard.is_some_and(|shard| Group::shard(self, shard).replicates_to(id))
    }

    pub fn answer(&self, id: &str) -> Option<&Answer> {
        self.answers.iter().find(|answer| answer.member.id == id)
    }

    /// Iterates over the reports of the nodes that responded.
    pub fn reports(&self) -> impl Iterator<Item = &Report> {
        self.answers.iter().filter_map(|answer| answer.report.as_ref().ok())
    }

    /// Returns a member's report, if it responded.
    pub fn report(&self, id: &str) -> Option<&Report> {
        self.answer(id)?.report.as_ref().ok()
    }

    /// Returns a follower's replication lag in log entries. Uses the leader's replication offsets
    /// if available, and otherwise the offsets that both nodes report for themselves.
    pub fn lag(&self, follower: &Member) -> Option<u64> {
        let leader = self.view.shards[self.view.home_of(&follower.id)?].leader()?;
        if leader.id == follower.id {
            return None;
        }
        let report = self.report(&leader.id)?;
        let end: Option<u64> = number(&report.general, "master_repl_offset");
        if let Some((end, offset)) = end.zip(offset_of(&report.general, &follower.address)) {
            return Some(end.saturating_sub(offset));
        }
        let applied = |report: &Report| Some(report.own_entry()?.offset as u64);
        Some(applied(report)?.saturating_sub(applied(self.report(&follower.id)?)?))
    }

    /// The address to name in recommended commands: that of the topology leader, which needs no other
    /// node to forward a change, or else of any node that answered.
    pub fn entrance(&self) -> String {
        let leader = Group::topology(self).committer().map(|(leader, _)| leader);
        let answered = self.answers.iter().find(|answer| answer.report.is_ok());
        let node = leader.or(answered.map(|answer| &answer.member));
        node.map_or_else(String::new, |node| node.address.to_string())
    }

    /// The highest epoch that any node has reached.
    pub fn epoch(&self) -> u64 {
        self.reports().map(Report::epoch).max().unwrap_or(0)
    }
}

/// Finds a follower's offset in `INFO` lines such as
/// `slave0:ip=127.0.0.1,port=7002,state=online,offset=12,lag=0`.
fn offset_of(leader: &Fields, follower: &Address) -> Option<u64> {
    let followers = leader.iter().filter(|(name, _)| name.starts_with("slave"));
    followers.map(|(_, line)| line).find_map(|line| {
        let field = |name: &str| {
            let mut fields = line.split(',').filter_map(|field| field.split_once('='));
            fields.find(|(field, _)| *field == name).map(|(_, value)| value)
        };
        let is_it =
            field("ip")? == follower.host && field("port")?.parse().ok() == Some(follower.port);
        is_it.then(|| field("offset")?.parse().ok())?
    })
}

/// Parses the `name:value` lines of an `INFO` or `CLUSTER INFO` reply.
pub fn fields(reply: &Reply) -> Fields {
    let text = reply.text().unwrap_or_default();
    let pairs = text.lines().filter_map(|line| line.split_once(':'));
    pairs.map(|(name, value)| (name.into(), value.trim_end().into())).collect()
}

/// Parses a numeric field.
pub fn number<N: FromStr>(fields: &Fields, name: &str) -> Option<N> {
    fields.get(name)?.parse().ok()
}

/// Sums `db0:keys=3,expires=0,…` over the databases.
pub fn key_count(info: &Fields) -> u64 {
    let databases = info.iter().filter(|(name, _)| {
        name.strip_prefix("db").is_some_and(|rest| rest.parse::<u32>().is_ok())
    });
    databases
        .filter_map(|(_, value)| {
            value.split(',').find_map(|part| part.strip_prefix("keys="))?.parse::<u64>().ok()
        })
        .sum()
}

#[cfg(any(test, feature = "fixture"))]
pub mod fixture {
    //! A sample cluster with two shards of three nodes, for tests.

    use super::{Address, Answer, Fields, Instant, Member, Report, Survey, View};
    use crate::{
        health::{GroupHealth, NodeHealth},
        view::{Role, Shard},
    };

    /// Returns a healthy view with ports 7000 to 7005. The first member of each shard is its
    /// leader.
    pub fn whole() -> View {
        let member = |port: u16, role| Member {
            id: format!("{port:040}"),
            cluster: String::new(),
            shard: format!("{:x}", port - (port - 7000) % 3).repeat(10),
            address: Address::new("127.0.0.1", port),
            zone: String::new(),
            role,
            offset: 10,
        };
        let shard = |slots, first: u16| Shard {
            id: format!("{first:x}").repeat(10),
            slots: vec![slots],
            members: vec![
                member(first, Role::Leader),
                member(first + 1, Role::Follower),
                member(first + 2, Role::Follower),
            ],
        };
        View { shards: vec![shard((0, 8191), 7000), shard((8192, 16383), 7003)] }
    }

    /// Returns the report of `me` for a group whose leader, if any, replicates to all running
    /// members.
    fn group(me: &Member, voters: &Shard, members: &[&Member]) -> GroupHealth {
        let ids = |members: &[&Member]| members.iter().map(|it| it.id.clone()).collect::<Vec<_>>();
        let running = |members| -> Vec<String> {
            ids(members).into_iter().filter(|id| !id.starts_with("silent")).collect()
        };
        let leader = voters.leader().map(|leader| leader.id.clone());
        let voters: Vec<&Member> = voters.members.iter().collect();
        let has_quorum = running(&voters).len() * 2 > voters.len();
        let commits = has_quorum && leader.as_ref() == Some(&me.id);
        let probe = commits.then(|| running(members));
        GroupHealth {
            term: 1,
            leader,
            has_quorum,
            voters: ids(&voters),
            probe,
            ..GroupHealth::default()
        }
    }

    /// The members of the first shard are also the voters of the topology group.
    fn health(me: &Member, view: &View) -> NodeHealth {
        let home = &view.shards[view.home_of(&me.id).expect("it is a member")];
        NodeHealth {
            shard: group(me, home, &home.members.iter().collect::<Vec<_>>()),
            topology: group(me, &view.shards[0], &view.members().collect::<Vec<_>>()),
            ..NodeHealth::default()
        }
    }

    /// Builds the status for `view`. Nodes whose ID starts with `silent` are unreachable.
    pub fn survey(view: View) -> Survey {
        let report = |member: &Member| Report {
            id: member.id.clone(),
            version: "0.1.0".into(),
            key_count: 1500,
            memory_bytes: 1 << 20,
            view: view.clone(),
            info: Fields::from([("cluster_current_epoch".into(), "3".into())]),
            general: Fields::new(),
            health: Ok(health(member, &view)),
            asked: Instant::now(),
        };
        let answer = |member: &Member| Answer {
            member: member.clone(),
            report: if member.id.starts_with("silent") {
                Err("no answer".into())
            } else {
                Ok(report(member))
            },
        };
        let answers = view.members().map(answer).collect();
        Survey { view, answers }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_summed_over_databases_only() {
        let info =
            "# Keyspace\r\ndb0:keys=3,expires=1,avg_ttl=0\r\ndb12:keys=4\r\ndbsize:keys=9\r\n";
        assert_eq!(key_count(&fields(&Reply::Bulk(info.into()))), 7);
    }
}
