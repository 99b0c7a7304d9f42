//! Derives the plan of a recovery from what the survivors report.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use quoris_diagnostics::naming::{shard_letter, short_id};
use quoris_diagnostics::view::{format_slots, slots_in};
use quoris_topology::migration::Phase;
use quoris_topology::recovery::protocol::GroupKind;
use quoris_topology::recovery::{Fence, PoisonCommand};
use quoris_topology::{Migration, Node, NodeId, Shard, ShardId, Site, Slot, SlotSet, Topology};

use crate::{Error, Survivor};

/// The results of contacting the members.
pub(crate) struct Observations {
    /// The peers that each survivor reaches on the bus.
    pub(crate) peers: BTreeMap<NodeId, BTreeSet<NodeId>>,
    /// The members that were not named, but answer on their client ports.
    pub(crate) answering: BTreeSet<NodeId>,
}

/// The actions of a recovery.
#[derive(Clone, Debug, Default)]
pub struct Plan {
    /// The steps, as sentences for the operator.
    pub steps: Vec<String>,
    /// Possible losses and remaining work, as sentences for the operator.
    pub risks: Vec<String>,
    /// The new generation and all lost nodes. `None` if no quorum has to be restored.
    pub fence: Option<Fence>,
    /// The standby site that becomes the primary one.
    pub promoted_site: Option<Site>,
    /// In a promotion, the Unix time in milliseconds up to which each shard has all its writes.
    /// Shards that an interrupted run has continued are missing.
    pub last_writes_ms: BTreeMap<ShardId, u64>,
    /// The slots of the shards that have no survivor with data.
    pub lost_slots: SlotSet,
    /// Whether some survivors cannot reach each other.
    pub(crate) reconnects: bool,
    pub(crate) forced_shards: BTreeSet<ShardId>,
    /// The commands to skip, each with a node that has stopped at it.
    pub(crate) skips: Vec<(NodeId, PoisonCommand)>,
    /// The members at the time of the diagnosis.
    pub(crate) known: BTreeSet<NodeId>,
}

/// Checks that the survivors are distinct members of one cluster, and returns their newest
/// topology.
pub(crate) fn newest_topology(survivors: &[Survivor]) -> Result<Topology, Error> {
    let refuse = |reason: String| Err(Error::Refused(reason));
    let version = |node: &&Survivor| {
        let topology = &node.status.topology;
        (topology.has_had_peers(), topology.fence().generation, topology.epoch())
    };
    let Some(newest) = survivors.iter().max_by_key(version) else {
        return refuse("no nodes were named".to_owned());
    };
    for (index, Survivor { address, status }) in survivors.iter().enumerate() {
        if let Some(other) = survivors[..index].iter().find(|other| other.status.id == status.id) {
            return refuse(format!(
                "{} and {address} have the same node ID; name each node once, and stop a node that \
                 runs on a copy of another's data directory",
                other.address
            ));
        }
        if status.cluster != newest.status.cluster {
            let [own, other] = [status, &newest.status].map(|status| status.cluster.to_string());
            return refuse(format!(
                "{address} and {} belong to different clusters, {} and {}; name only the members \
                 that still have their data directories",
                newest.address,
                short_id(&own),
                short_id(&other)
            ));
        }
        let is_lost = survivors.iter().any(|other| other.status.fence.lost.contains(&status.id));
        let is_removed = newest.status.topology.was_removed(status.id.raft_id());
        if is_lost || is_removed || status.membership_error.is_some() {
            return refuse(format!(
                "{address} is not a member: it was declared lost, was removed or has not joined; \
                 leave it out"
            ));
        }
    }
    Ok(newest.status.topology.clone())
}

impl Plan {
    /// `site` is to be the primary site. `name` gives the recorded client address of a node.
    pub(crate) fn new(
        survivors: &[Survivor],
        topology: &Topology,
        site: Option<&Site>,
        observations: &Observations,
        name: impl Fn(&Node) -> String,
    ) -> Result<Plan, Error> {
        let mut fence = Fence::default();
        survivors.iter().for_each(|survivor| _ = fence.merge(&survivor.status.fence));
        let is_survivor = |id: NodeId| survivors.iter().any(|survivor| survivor.status.id == id);
        let missing = topology.nodes().filter(|node| !is_survivor(node.id));
        let missing: Vec<&Node> = missing.filter(|node| !fence.lost.contains(&node.id)).collect();
        let is_running = |node: &&&Node| {
            observations.answering.contains(&node.id)
                || observations.peers.values().any(|peers| peers.contains(&node.id))
        };
        let promoted_site = site.filter(|site| *site != topology.primary_site()).cloned();
        let is_deposed = |node: &Node| promoted_site.is_some() && !topology.is_standby(node.id);
        let (deposed, running): (Vec<&Node>, Vec<_>) =
            missing.iter().filter(is_running).partition(|node| is_deposed(node));
        let [deposed, running] =
            [deposed, running].map(|nodes| nodes.into_iter().map(&name).collect::<Vec<_>>());
        let mut lost: BTreeSet<_> =
            topology.nodes().filter(|node| is_deposed(node)).map(|node| node.id).collect();

        let known = topology.nodes().map(|node| node.id).collect();
        let mut plan = Plan { promoted_site, known, ..Plan::default() };
        if !running.is_empty() {
            return Err(Error::Refused(format!(
                "a member that is not named may be declared lost, but these still answer; name \
                 them too: {}",
                running.join(" ")
            )));
        }
        plan.reconnects = !disconnected_pairs(survivors, &observations.peers).is_empty();
        if plan.reconnects {
            plan.steps.push("the nodes are reconnected at their current addresses".to_owned());
        }
        plan.add_promotion(topology, &deposed);
        let remaining = in_shards_with_data(survivors)?;
        if plan.add_group("the topology group", GroupKind::Topology, &remaining)? {
            lost.extend(missing.iter().map(|node| node.id));
        }
        for (index, shard) in topology.shards().iter().enumerate() {
            let label = format!("shard {}", shard_letter(index));
            lost.extend(plan.add_shard(&label, shard, topology, survivors)?);
        }
        let is_pending = fence.generation > topology.fence().generation;
        let restores_quorum = plan.steps.len() > usize::from(plan.reconnects);
        if is_pending || restores_quorum {
            if is_pending {
                plan.steps.push("an earlier recovery was interrupted and is completed".to_owned());
            }
            fence.merge(&Fence { generation: fence.generation + 1, lost });
            plan.add_fence(fence, topology, name);
        }
        let unskippable = plan.add_skips(survivors);
        plan.add_partial_losses(survivors, topology);
        match unskippable {
            Some(reason) if plan.steps.is_empty() => Err(Error::Refused(reason)),
            None if plan.steps.is_empty() => Err(Error::NothingToRecover),
            _ => {
                plan.risks.extend(unskippable);
                Ok(plan)
            }
        }
    }

    /// `deposed` are the addresses of the nodes of the primary site that still answer.
    fn add_promotion(&mut self, topology: &Topology, deposed: &[String]) {
        let Some(site) = &self.promoted_site else { return };
        let previous = topology.primary_site();
        self.steps.push(format!("site {site} replaces site {previous} as the primary site"));
        if !deposed.is_empty() {
            self.risks.push(format!(
                "the writes of the running site {previous} until it is fenced. `cluster-cli site \
                 switch` loses none, if it still works: {} still answer",
                deposed.join(" ")
            ));
        }
    }

    /// Reports what follows from shards that lose different writes.
    fn add_partial_losses(&mut self, survivors: &[Survivor], topology: &Topology) {
        let keeps_writes =
            self.forced_shards.is_empty() && self.lost_slots.is_empty() && self.skips.is_empty();
        if self.promoted_site.is_some() {
            self.add_missing_writes(survivors, topology);
        } else if topology.shards().len() > 1 && !keeps_writes {
            self.risks.push(
                "parts of transactions across shards: the other parts remain, so \
                 a value that was being moved or renamed can be missing or duplicated"
                    .to_owned(),
            );
        }
    }

    /// Plans the recovery of one shard, and returns its members that are declared lost.
    fn add_shard(
        &mut self,
        label: &str,
        shard: &Shard,
        topology: &Topology,
        survivors: &[Survivor],
    ) -> Result<Vec<NodeId>, Error> {
        let members: Vec<_> = survivors.iter().filter(|it| it.status.shard == shard.id).collect();
        require_storage(&members, GroupKind::Shard)?;
        if best_survivor(&members, GroupKind::Shard).is_none() {
            let slots = topology.slots_of(shard.id);
            self.steps.push(format!(
                "{label} (slots: {}) has no survivor with data and is removed",
                format_slots(&slots)
            ));
            self.lost_slots.insert_all(&slots_in(&slots).collect());
            return Ok(shard.replicas().collect());
        }
        if !self.add_group(label, GroupKind::Shard, &members)? {
            return Ok(Vec::new());
        }
        self.forced_shards.insert(shard.id);
        let site = self.promoted_site.as_ref().unwrap_or(topology.primary_site());
        if topology.replicas_in(shard, site).all(|id| members.iter().all(|it| it.status.id != id)) {
            self.steps.push(format!(
                "{label} has no survivor in site {site}, so its standbys become part of that site"
            ));
        }
        let jobs = topology.finished_migrations().iter().filter(|job| job.phase == Phase::Moved);
        let received = jobs.filter(|job| job.to == shard.id).flat_map(Migration::slots);
        let is_owned = |slot: &Slot| topology.shard_of(*slot).is_some_and(|it| it.id == shard.id);
        let received: Vec<_> = received.filter(is_owned).collect::<SlotSet>().ranges().collect();
        // The source of a migration keeps the keys until the standbys of the target have them.
        if !received.is_empty() && self.promoted_site.is_none() {
            self.risks.push(format!(
                "slots {}, if that node has missed their migration to {label}; the recovery then \
                 needs --backup or --empty",
                format_slots(&received)
            ));
        }
        let is_missing = |id: &NodeId| members.iter().all(|member| member.status.id != *id);
        Ok(shard.replicas().filter(is_missing).collect())
    }

    /// Plans to force a group if it needs that, and returns whether it does.
    fn add_group(
        &mut self,
        label: &str,
        group: GroupKind,
        members: &[&Survivor],
    ) -> Result<bool, Error> {
        if can_elect(members, group) {
            return Ok(false);
        }
        require_storage(members, group)?;
        let Some(Survivor { address, status }) = best_survivor(members, group) else {
            return Err(Error::Refused(format!("no survivor has a log of {label}")));
        };
        let log = status.log(group);
        let (term, index) = log.last.unwrap_or_default();
        self.steps.push(format!(
            "{label} has lost its quorum and continues from {address}, whose log ends with entry \
             {index} of term {term}"
        ));
        let contents = match group {
            GroupKind::Shard => "acknowledged writes to",
            GroupKind::Topology => "changes of users, functions, indexes and membership in",
        };
        let damage = if log.has_lost_state { ", or has lost with part of its files" } else { "" };
        // A promotion reports the time of each shard's last write instead.
        if self.promoted_site.is_none() || group == GroupKind::Topology || log.has_lost_state {
            self.risks.push(format!("{contents} {label} that {address} has not received{damage}"));
        }
        Ok(true)
    }

    fn add_fence(&mut self, fence: Fence, topology: &Topology, name: impl Fn(&Node) -> String) {
        let lost: Vec<String> =
            fence.lost.iter().filter_map(|id| topology.node(*id)).map(name).collect();
        if !lost.is_empty() {
            self.steps.push(format!(
                "these nodes are declared lost and can never rejoin: {}",
                lost.join(" ")
            ));
            self.risks.push(
                "writes that those nodes accept later, if they are only cut off from the others \
                 and clients still reach them"
                    .to_owned(),
            );
        }
        if !topology.migrations().is_empty() {
            self.steps.push("the slot migrations in progress are ended".to_owned());
        }
        self.steps.push(format!("the cluster enters generation {}", fence.generation));
        self.fence = Some(fence);
    }

    /// Plans to skip the commands at which nodes have stopped. Returns the advice for a node whose
    /// command another replica has applied, so that skipping it would make them diverge.
    fn add_skips(&mut self, survivors: &[Survivor]) -> Option<String> {
        let mut unskippable = None;
        for Survivor { address, status } in survivors {
            let Some(command) = &status.poison else { continue };
            if command.needs_other_release() {
                unskippable = Some(format!("{address} is in safe mode: {command}"));
                continue;
            }
            let mut replicas = survivors.iter().filter(|other| other.status.shard == status.shard);
            let is_skipped =
                |it: &Survivor| it.status.topology.skipped_commands().contains(command);
            if self.skips.iter().any(|(_, skipped)| skipped == command) {
                continue;
            }
            let is_applied = |it: &&Survivor| {
                it.status.shard_log.applied >= Some(command.index) && !is_skipped(it)
            };
            if let Some(other) = replicas.find(is_applied) {
                unskippable = Some(format!(
                    "{command} crashes {address}, but {} has applied it; stop {address} and run \
                     `cluster-cli repair` on its data directory",
                    other.address
                ));
                continue;
            }
            self.steps
                .push(format!("{command} crashes {address}; all replicas of its shard skip it"));
            self.risks.push(format!(
                "the effects of {command}; the other commands of that entry are kept"
            ));
            self.skips.push((status.id, command.clone()));
        }
        unskippable
    }
}

/// The survivors whose shard has a survivor with data. The others are declared lost.
fn in_shards_with_data(survivors: &[Survivor]) -> Result<Vec<&Survivor>, Error> {
    let may_have_data = |node: &Survivor| {
        node.status.shard_log.last.is_some() || node.status.shard_log.fault.is_some()
    };
    let shards: BTreeSet<ShardId> =
        survivors.iter().filter(|node| may_have_data(node)).map(|node| node.status.shard).collect();
    if shards.is_empty() {
        return Err(Error::Refused(
            "none of these nodes has data. With persistence none, a shard resumes by itself once \
             most of its nodes are running. Otherwise create a new cluster with empty data \
             directories, and restore a backup into it"
                .to_owned(),
        ));
    }
    Ok(survivors.iter().filter(|node| shards.contains(&node.status.shard)).collect())
}

/// A node whose storage has failed cannot report its log, which may be the most recent one.
fn require_storage(members: &[&Survivor], group: GroupKind) -> Result<(), Error> {
    let faults =
        members.iter().filter_map(|it| Some((&it.address, it.status.log(group).fault.as_ref()?)));
    match faults.into_iter().next().filter(|_| !can_elect(members, group)) {
        Some((address, fault)) => Err(Error::Refused(format!(
            "{address} cannot write its log ({fault}); repair its storage first"
        ))),
        None => Ok(()),
    }
}

/// Whether one of `members` can win an election with the votes of the others. A voter supports only
/// a candidate whose log is at least as recent as its own.
pub(crate) fn can_elect(members: &[&Survivor], group: GroupKind) -> bool {
    let able = members.iter().map(|member| (member.status.id.raft_id(), member.status.log(group)));
    let able: Vec<_> = able.filter(|(_, log)| !log.has_lost_state && log.fault.is_none()).collect();
    able.iter().any(|(candidate, log)| {
        let has_majority = |voters: &BTreeSet<u64>| {
            let votes = able.iter().filter(|(id, own)| voters.contains(id) && own.last <= log.last);
            votes.count() * 2 > voters.len()
        };
        log.voters.iter().any(|voters| voters.contains(candidate))
            && log.voters.iter().all(has_majority)
    })
}

/// The member with the most recent log, if any has one.
pub(crate) fn best_survivor<'a>(
    members: &[&'a Survivor],
    group: GroupKind,
) -> Option<&'a Survivor> {
    let with_log = members.iter().copied().filter(|member| member.status.log(group).last.is_some());
    with_log.max_by_key(|member| {
        let log = member.status.log(group);
        (log.last, !log.has_lost_state, Reverse(member.status.id))
    })
}

/// The pairs of survivors of which the first knows the second, but does not reach it.
pub(crate) fn disconnected_pairs<'a>(
    survivors: &'a [Survivor],
    peers: &BTreeMap<NodeId, BTreeSet<NodeId>>,
) -> Vec<(&'a Survivor, &'a Survivor)> {
    let pairs = survivors.iter().flat_map(|from| survivors.iter().map(move |to| (from, to)));
    let is_disconnected = |(from, to): &(&Survivor, &Survivor)| {
        let (from, to) = (&from.status, to.status.id);
        from.id != to && from.topology.node(to).is_some() && !peers[&from.id].contains(&to)
    };
    pairs.filter(is_disconnected).collect()
}

#[cfg(test)]
mod tests {
    use quoris_topology::ClusterId;
    use quoris_topology::recovery::protocol::{AppliedState, LogStatus, NodeStatus};
    use quoris_types::LogIndex;
    use quoris_types::Term;

    use super::*;

    fn id(number: u8) -> NodeId {
        NodeId::new([number; 20])
    }

    /// A node whose shard's log ends at `last` and has these voter sets.
    fn survivor(number: u8, last: (u64, u64), voters: &[&[u8]]) -> Survivor {
        let voters = voters.iter().map(|set| set.iter().map(|it| id(*it).raft_id()).collect());
        let status = NodeStatus {
            id: id(number),
            cluster: ClusterId::new([0; 20]),
            shard: ShardId::new([0; 20]),
            membership_error: None,
            host: String::new(),
            bus_port: 0,
            fence: Fence::default(),
            topology: Topology::unformed(),
            shard_log: LogStatus {
                last: Some((Term(last.0), LogIndex(last.1))),
                voters: voters.collect(),
                ..LogStatus::default()
            },
            topology_log: LogStatus::default(),
            poison: None,
            applied: AppliedState::default(),
        };
        Survivor { address: number.to_string(), status }
    }

    fn elects(members: &[Survivor]) -> bool {
        can_elect(&Vec::from_iter(members), GroupKind::Shard)
    }

    #[test]
    fn a_group_is_forced_only_if_no_survivor_can_win_an_election() {
        let three: &[&[u8]] = &[&[1, 2, 3]];
        assert!(!elects(&[survivor(1, (1, 5), three)]));
        assert!(elects(&[survivor(1, (1, 5), three), survivor(2, (1, 9), three)]));
        assert!(
            !elects(&[survivor(1, (1, 5), three), survivor(4, (1, 9), three)]),
            "4 is a learner"
        );

        let joint: &[&[u8]] = &[&[1, 2, 3], &[1, 4, 5]];
        assert!(!elects(&[survivor(1, (1, 9), joint), survivor(2, (1, 5), three)]));

        let mut damaged = survivor(2, (1, 5), three);
        damaged.status.shard_log.has_lost_state = true;
        assert!(!elects(&[survivor(1, (1, 9), three), damaged]));
    }

    #[test]
    fn a_later_term_outranks_a_longer_log() {
        let members =
            [survivor(1, (1, 9), &[]), survivor(2, (2, 5), &[]), survivor(3, (2, 4), &[])];
        let best = best_survivor(&Vec::from_iter(&members), GroupKind::Shard);
        assert_eq!(best.map(|node| node.status.id), Some(id(2)));
    }
}
