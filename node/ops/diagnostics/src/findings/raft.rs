//! Checks that every Raft group can commit and that every replica receives its log; see
//! [`crate::health`].

use std::collections::BTreeMap;

use quoris_topology::health::BusyPeer;

use super::{Finding, Severity};
use crate::{
    health::{GroupStatus, local_fault},
    naming::shard_letter,
    status::{ClusterStatus, Fields, persistence_of},
    view::{Member, Shard},
};

/// Longer lists of nodes are abbreviated.
const LISTED_MAX: usize = 5;

const BUS_HINT: &str = "Check that the announced bus ports are open between the nodes, and that all \
                        nodes have the same cluster secret and tls-cluster setting.";

const MOVED_HINT: &str = "If nodes have changed their addresses, run `cluster-cli recover` with \
                          the current addresses of all nodes.";

const IN_MEMORY_HINT: &str = "With persistence none, a restart discards a node's data, so restart \
                              only nodes that have stopped, and reconnect the others. If most nodes \
                              of a shard have restarted, it resumes by itself without the data of \
                              nodes that stay unreachable.";

/// Evaluates the shards, the topology group and the bus.
pub fn check(status: &ClusterStatus) -> Vec<Finding> {
    let topology = GroupStatus::topology(status);
    let mut findings = Vec::new();
    for (index, shard) in status.view.shards.iter().enumerate() {
        findings.extend(check_shard(
            &format!("shard {}", shard_letter(index)),
            shard,
            &topology,
            status,
        ));
    }
    if let Some((_, leader)) = topology.confirmed_leader() {
        findings
            .extend(leader.is_reconfiguring.then(|| reconfiguring_finding("the topology group")));
    } else {
        let effect = "Shards with a quorum still serve their keys, but nodes, slots, users and \
                      functions cannot be changed.";
        let voters: Vec<&str> = topology.voters().iter().map(String::as_str).collect();
        let name = "the topology group";
        // A script does not block this group. It only keeps the leader from reporting.
        let severity = if topology.has_quorum() { Severity::Degraded } else { Severity::Broken };
        let finding = script_finding(name, &topology, &voters, status);
        findings.push(match finding.or_else(|| waiting_finding(name, &voters, status)) {
            Some(finding) => Finding { severity, ..finding },
            None => cannot_commit_finding(name, effect, &topology, &voters, status),
        });
    }
    findings.extend(check_bus(status));
    findings
}

fn check_shard(
    name: &str,
    shard: &Shard,
    topology: &GroupStatus<'_>,
    status: &ClusterStatus,
) -> Vec<Finding> {
    let group = GroupStatus::shard(status, shard);
    let mut findings = Vec::new();
    if let Some((leader, state)) = group.confirmed_leader() {
        let health = status.health(&leader.id).expect("the leader has reported the commit");
        let has_master =
            health.rejects_writes.as_ref().is_some_and(|text| text.contains("REPLICAOF"));
        let rejects_writes = health.rejects_writes.as_ref().filter(|_| !has_master);
        if let Some(reason) = health.unavailable.as_ref().or(rejects_writes) {
            findings.push(Finding::broken(
                format!("{name} accepts no writes: its leader {} {reason}", leader.address),
                "The shard has a quorum. Writes resume as soon as that condition ends.",
            ));
        }
        let report = status.report(&leader.id).filter(|_| has_master);
        findings.extend(report.map(|report| master_link_finding(leader, &report.server_info)));
        findings.extend(state.is_reconfiguring.then(|| reconfiguring_finding(name)));
    } else if shard.slots.is_empty()
        && topology.confirmed_leader().is_some()
        && shard.members.iter().all(|member| !status.is_reachable(&member.id))
    {
        let finding = Finding::broken(
            format!("{name} owns no slots, and none of its nodes is reachable"),
            "Restart its nodes, or run an interrupted add-shard again. Otherwise remove the shard, \
             after canceling any migration to it.",
        );
        let seed = status.suggested_seed();
        findings.push(finding.with_fix(format_args!("remove-shard {} --node {seed}", shard.id)));
    } else {
        let mut voters: Vec<&str> = group.voters().iter().map(String::as_str).collect();
        if voters.is_empty() {
            voters.extend(shard.members.iter().map(|member| member.id.as_str()));
        }
        let effect = "Its keys can be neither read nor written.";
        findings.push(
            script_finding(name, &group, &voters, status)
                .or_else(|| waiting_finding(name, &voters, status))
                .or_else(|| resuming_finding(name, &voters, status))
                .unwrap_or_else(|| cannot_commit_finding(name, effect, &group, &voters, status)),
        );
    }
    findings.extend(shard.replicas().filter_map(|member| {
        busy_finding(member, status)
            .or_else(|| check_member(member, name, &group, topology, status))
    }));
    findings
}

/// Reports a node that replicates Redis or Valkey after `REPLICAOF`. It is meant to reject writes, so
/// its health is that of the link.
fn master_link_finding(node: &Member, info: &Fields) -> Finding {
    let field = |name: &str| info.get(name).map_or("", String::as_str);
    let (node, master) =
        (&node.address, format!("{}:{}", field("master_host"), field("master_port")));
    match (field("master_link_status"), field("quoris_master_link_error")) {
        ("up", _) => Finding::advice(
            format!("{node} replicates {master} and is read-only"),
            "To cut over, stop the writers, wait until the node has caught up, and send REPLICAOF NO \
             ONE.",
        ),
        (_, "") => Finding::degraded(
            format!("{node} is synchronizing with its master {master}"),
            "Its data is incomplete until the full resync ends.",
        ),
        (_, error) => Finding::broken(
            format!("{node} does not replicate its master {master}: {error}"),
            "The node is read-only, and its data is outdated. It retries a failed connection. If it \
             has logged \"replication stopped\", remove the cause and repeat REPLICAOF, or use \
             `cluster-cli import`.",
        ),
    }
}

/// The slow command because of which a node has not responded, as its peers know it.
fn slow_command<'a>(id: &str, status: &'a ClusterStatus) -> Option<&'a BusyPeer> {
    let mut reports = status.view.members().filter_map(|it| status.health(&it.id));
    reports.find_map(|health| health.busy.get(id)).filter(|_| !status.is_reachable(id))
}

fn busy_finding(member: &Member, status: &ClusterStatus) -> Option<Finding> {
    let BusyPeer { work, seconds } = slow_command(&member.id, status)?;
    Some(Finding::degraded(
        format!("{} has been busy with {work} for {seconds} s", member.address),
        "Its clients wait until the command ends. A restart does not help with a log entry, which \
         the node would apply again.",
    ))
}

/// Reports a group that has a quorum once its busy voters respond. They must not count as lost,
/// because the remedy for that discards data.
fn waiting_finding(name: &str, voters: &[&str], status: &ClusterStatus) -> Option<Finding> {
    let busy = voters.iter().filter(|id| slow_command(id, status).is_some()).count();
    let reachable = voters.iter().filter(|id| status.is_reachable(id)).count();
    (busy > 0 && (busy + reachable) * 2 > voters.len()).then(|| {
        Finding::broken(
            format!("{name} is waiting for a slow command"),
            "It continues when the command ends.",
        )
    })
}

/// Reports a group whose state is unknown because a long script occupies its leader, or any voter if
/// no leader is known.
fn script_finding(
    name: &str,
    group: &GroupStatus<'_>,
    voters: &[&str],
    status: &ClusterStatus,
) -> Option<Finding> {
    let busy = |id: &str| status.node(id).filter(|node| node.is_busy());
    let node = group.leader().map_or_else(|| voters.iter().find_map(|id| busy(id)), busy)?;
    let Member { id, address, .. } = &node.member;
    let text = if group.leader().is_some() {
        format!("the leader of {name}, {address}, is running a long script")
    } else {
        format!("no leader of {name} is known, and {address} is running a long script")
    };
    let advice = script_advice(id, status);
    Some(Finding::broken(
        text,
        format!("The node replies BUSY to clients and health checks. {advice}"),
    ))
}

fn script_advice(id: &str, status: &ClusterStatus) -> String {
    let advice = "Wait for the script, or send SCRIPT KILL or FUNCTION KILL to that node.";
    let shard = status.view.shard_of(id);
    if shard.and_then(|shard| status.persistence(shard)).is_some_and(|value| value != "none") {
        return advice.to_owned();
    }
    format!(
        "{advice} With persistence none, the reply UNKILLABLE means that the node may have the only \
         copy of its shard's data, which a restart would discard. Try again when its followers are \
         healthy."
    )
}

/// Whether the node responded, has `persistence none`, and has not caught up since its restart.
fn has_discarded_data(id: &str, status: &ClusterStatus) -> bool {
    status.report(id).is_some_and(|report| persistence_of(&report.server_info) == "none")
        && status.health(id).is_some_and(|health| health.shard.has_lost_state)
}

/// Reports a shard with `persistence none` that resumes by itself, because a quorum is reachable and
/// too many voters have restarted for an ordinary election.
fn resuming_finding(name: &str, voters: &[&str], status: &ClusterStatus) -> Option<Finding> {
    let (reachable, unreachable): (Vec<&str>, Vec<&str>) =
        voters.iter().partition(|id| status.is_reachable(id));
    let restarted = reachable.iter().filter(|id| has_discarded_data(id, status)).count();
    let size = voters.len();
    if reachable.len() * 2 <= size || restarted * 2 < size {
        return None;
    }
    let (outcome, loss) = if restarted == reachable.len() {
        ("is about to resume without its data", "No reachable node has a complete copy.")
    } else {
        ("is resuming", "Writes that have not reached the remaining nodes are lost.")
    };
    let rescue = if unreachable.is_empty() {
        String::new()
    } else {
        let nodes = format_addresses(status, &unreachable);
        format!(
            " The shard waits about ten seconds for {nodes}. Reconnect such a node without \
             restarting it, or its data is discarded."
        )
    };
    Some(Finding::broken(
        format!("{name} {outcome}: {restarted} of {size} voters have restarted"),
        format!(
            "With persistence none, a restart discards a node's data. {loss}{rescue} If this \
             persists, the nodes cannot communicate. {BUS_HINT}"
        ),
    ))
}

/// Explains why no member of a group has committed a health probe.
fn cannot_commit_finding(
    name: &str,
    effect: &str,
    group: &GroupStatus<'_>,
    voters: &[&str],
    status: &ClusterStatus,
) -> Finding {
    let is_unreachable = |id: &&str| !status.is_reachable(id);
    let unreachable: Vec<&str> = voters.iter().copied().filter(is_unreachable).collect();
    let has_lost_state = |id: &&&str| group.has_lost_state(id);
    let damaged = voters.iter().filter(has_lost_state).count();
    let (size, reachable) = (voters.len(), voters.len() - unreachable.len());
    let restart = if unreachable.is_empty() {
        String::new()
    } else {
        let nodes = format_addresses(status, &unreachable);
        let advice = format!("Restart these nodes with their data directories: {nodes}.");
        restart_advice(&advice, &unreachable, status) + " "
    };
    if size > 0 && (reachable - damaged) * 2 <= size {
        let damage = if damaged > 0 {
            format!(", and {damaged} of those have lost state")
        } else {
            String::new()
        };
        let text = format!(
            "{name} has lost its quorum: {reachable} of {size} voters are reachable{damage}"
        );
        let advice = format!(
            "{effect} {restart}No node can be added, removed or replaced until the quorum is back."
        );
        let has_data = |id: &str| status.report(id).is_some() && !has_discarded_data(id, status);
        // A recovery needs a node with data.
        if !status.view.members().any(|member| has_data(&member.id)) {
            let last_resort = "No reachable node has data. If the others are lost for good, create a \
                               new cluster with empty data directories.";
            return Finding::broken(text, format!("{advice} {last_resort}"));
        }
        let last_resort = "Only if the directories are lost for good, continue from the survivors, \
                           which can lose the latest writes.";
        let is_lost = |shard: &Shard| {
            !shard.slots.is_empty() && !shard.replicas().any(|member| has_data(&member.id))
        };
        let (source, alternative) = if status.view.shards.iter().any(is_lost) {
            let archives = status.archiving_member().is_some();
            let source = if archives { " --backup DIR --archive ARCHIVE" } else { " --backup DIR" };
            (source, " Without a backup, --empty gives up the keys that no survivor has.")
        } else {
            ("", "")
        };
        let finding =
            Finding::broken(text, format!("{advice} {MOVED_HINT} {last_resort}{alternative}"));
        return finding.with_fix(format_args!("{}{source}", super::recovery::command(status)));
    }
    let text = match group.leader() {
        None if !group.is_known() => format!("no node of {name} reports its Raft state"),
        None => format!("{name} has no leader"),
        Some(leader) if status.health(leader).is_none() => {
            format!("the leader of {name}, {}, is unreachable", format_addresses(status, &[leader]))
        }
        Some(leader) => {
            format!("the leader of {name}, {}, cannot commit", format_addresses(status, &[leader]))
        }
    };
    let advice = "After a failure, an election takes about twice cluster-node-timeout. If this \
                  persists, a quorum of the voters cannot communicate or cannot write to disk.";
    Finding::broken(text, format!("{effect} {advice} {restart}{BUS_HINT} {MOVED_HINT}"))
}

/// Returns `advice` to restart the nodes `ids`, unless a restart would discard their data.
fn restart_advice(advice: &str, ids: &[&str], status: &ClusterStatus) -> String {
    let shards = ids.iter().filter_map(|id| status.view.shard_of(id));
    let values: Vec<_> = shards.map(|shard| status.persistence(shard)).collect();
    if values.contains(&Some("none")) {
        IN_MEMORY_HINT.to_owned()
    } else if values.contains(&None) {
        format!("{advice} {IN_MEMORY_HINT}")
    } else {
        advice.to_owned()
    }
}

fn reconfiguring_finding(name: &str) -> Finding {
    Finding::degraded(
        format!("a membership change of {name} is still in progress"),
        "A node votes once it is reachable and has caught up. Until then the group may tolerate fewer \
         failures than its size suggests.",
    )
}

/// The most fundamental problem of one replica, if it has any.
fn check_member(
    member: &Member,
    shard_name: &str,
    shard: &GroupStatus<'_>,
    topology: &GroupStatus<'_>,
    status: &ClusterStatus,
) -> Option<Finding> {
    let (id, address) = (&member.id, &member.address);
    let site = member.is_standby.then(|| format!(" in the standby site {}", member.site));
    let name = format!("{address} of {shard_name}{}", site.unwrap_or_default());
    let node = status.node(id)?;
    let report = match &node.report {
        Ok(report) => report,
        Err(_) if node.is_busy() => {
            let text = format!("{name} is running a long script");
            return Some(Finding::degraded(text, script_advice(id, status)));
        }
        Err(error) => {
            let text = format!("{name} is unreachable");
            if shard.replicates_to(id) {
                let advice = "The node is running and receives the log, so check its client port, \
                              password and TLS settings.";
                return Some(Finding::degraded(text, format!("{advice} Error: {error}")));
            }
            // Replacing a node needs a quorum in its shard and in the topology group.
            if shard.confirmed_leader().is_none() || topology.confirmed_leader().is_none() {
                let advice = restart_advice("Restart it with its data directory.", &[id], status);
                return Some(Finding::degraded(text, format!("{advice} Error: {error}")));
            }
            // After an interrupted replacement in place, two members have this address.
            let seed = status.suggested_seed();
            let other = status.view.members().find(|it| it.address == *address && it.id != *id);
            let replace = "Restart it, or replace it with an empty node if it is permanently lost. \
                           If its disk is full, free space first.";
            let (advice, command) = match other {
                Some(other) if shard.replicates_to(&other.id) => (
                    "Another member of its shard has taken over its address. Remove it if it is \
                     permanently lost.",
                    format!("remove-node {id} --node {seed}"),
                ),
                Some(_) => (replace, format!("replace-node {id} NEW:PORT --node {seed}")),
                None => (replace, format!("replace-node {address} NEW:PORT --node {seed}")),
            };
            let finding = Finding::degraded(text, format!("{advice} Error: {error}"));
            return Some(finding.with_fix(command));
        }
    };
    let health = match &report.health {
        Ok(health) => health,
        Err(error) => {
            return Some(Finding::degraded(
                format!("{name} does not report its Raft state"),
                format!(
                    "The node must support CLUSTER HEALTH, and the user must be allowed to run it. \
                     Error: {error}"
                ),
            ));
        }
    };
    // `recovery::check` reports safe mode.
    if health.poison.is_some() {
        return None;
    }
    if let Some(reason) = local_fault(health) {
        let is_full = health.shard.is_out_of_space || health.topology.is_out_of_space;
        let advice = if is_full && persistence_of(&report.server_info) == "none" {
            "Free some space. Until then, do not restart, add or remove a node of its shard. The node \
             keeps its data, unless it has failed to store a vote or a membership change."
        } else if is_full {
            "Free some space. The node then resumes without a restart."
        } else {
            "It cannot take over from its leader meanwhile. If this persists, see the node's log."
        };
        return Some(Finding::degraded(format!("{name} {reason}"), advice));
    }
    let is_not_replicating =
        |group: &GroupStatus<'_>| group.confirmed_leader().is_some() && !group.replicates_to(id);
    let log = match (is_not_replicating(shard), is_not_replicating(topology)) {
        (true, true) => "the logs of its shard and of the topology group",
        (true, false) => "the log of its shard",
        (false, true) => "the log of the topology group",
        (false, false) => return None,
    };
    Some(Finding::degraded(
        format!("{name} is not replicating {log}"),
        format!(
            "It did not acknowledge a new entry in time, so it does not count as a copy of recent \
             writes. A node that was just started or added catches up by itself. {BUS_HINT} {MOVED_HINT}"
        ),
    ))
}

/// Bus connections that fail between running nodes. Nodes that are down are skipped;
/// `check_member` reports them.
fn check_bus(status: &ClusterStatus) -> Vec<Finding> {
    let mut sources_by_target: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for member in status.view.members() {
        let peers = status.health(&member.id).into_iter().flat_map(|health| &health.unreachable);
        for peer in peers.filter(|peer| status.report(&peer.id).is_some()) {
            sources_by_target.entry(&peer.bus).or_default().push(&member.id);
        }
    }
    let mut targets_by_sources: BTreeMap<Vec<&str>, Vec<&str>> = BTreeMap::new();
    for (target, sources) in sources_by_target {
        targets_by_sources.entry(sources).or_default().push(target);
    }
    let finding = |(sources, targets): (Vec<&str>, Vec<&str>)| {
        let (sources, targets) = (format_addresses(status, &sources), targets.join(", "));
        Finding::degraded(
            format!("the cluster bus at {targets} is unreachable from {sources}"),
            format!(
                "Elections and topology changes need connections both ways. {BUS_HINT} {MOVED_HINT}"
            ),
        )
    };
    targets_by_sources.into_iter().map(finding).collect()
}

/// Formats the client addresses of some nodes as an abbreviated list.
fn format_addresses(status: &ClusterStatus, ids: &[&str]) -> String {
    let address = |id: &&str| match status.node(id) {
        Some(node_status) => node_status.member.address.to_string(),
        None => format!("the removed node {id}"),
    };
    let listed = ids.iter().take(LISTED_MAX).map(address).collect::<Vec<_>>().join(", ");
    match ids.len().saturating_sub(LISTED_MAX) {
        0 => listed,
        omitted => format!("{listed} and {omitted} more"),
    }
}

#[cfg(test)]
mod tests {
    use super::{super::finding_lines, *};
    use crate::{
        health::{NodeHealth, UnreachablePeer},
        status::fixture::{healthy_view, status_from_view},
        view::Role,
    };
    use quoris_topology::Term;

    fn health(status: &mut ClusterStatus, node: usize) -> &mut NodeHealth {
        let report = status.nodes[node].report.as_mut().expect("the node responded");
        report.health.as_mut().expect("the node reported its Raft state")
    }

    /// The findings after a change to the state of one node. Node 0 leads shard A and the topology.
    fn findings_after(node: usize, change: impl FnOnce(&mut NodeHealth)) -> Vec<String> {
        let mut status = status_from_view(healthy_view());
        change(health(&mut status, node));
        finding_lines(&check(&status))
    }

    #[test]
    fn a_dead_follower_can_be_replaced() {
        let mut view = healthy_view();
        view.shards[1].members[2].id = "silent".into();
        let findings = check(&status_from_view(view));
        assert_eq!(
            finding_lines(&findings),
            ["degraded: 127.0.0.1:7005 of shard B is unreachable"]
        );
        let command = "cluster-cli replace-node 127.0.0.1:7005 NEW:PORT --node 127.0.0.1:7000";
        assert_eq!(findings[0].command.as_deref(), Some(command));
    }

    #[test]
    fn members_that_share_an_address_are_named_by_id() {
        let command = |successor: &str| {
            let mut view = healthy_view();
            let members = &mut view.shards[1].members;
            members[2].id = "silent".into();
            members.push(Member { id: successor.into(), ..members[2].clone() });
            members.push(Member { id: "fifth".into(), ..members[1].clone() });
            check(&status_from_view(view)).swap_remove(0).command.expect("a fix is suggested")
        };
        assert!(command("running").starts_with("cluster-cli remove-node silent "));
        assert!(command("silent too").starts_with("cluster-cli replace-node silent NEW:PORT "));
    }

    #[test]
    fn restart_advice_has_a_warning_if_the_persistence_of_a_shard_is_unknown() {
        for (silent, has_warning) in [(2, false), (3, true)] {
            let mut view = healthy_view();
            for (index, member) in view.shards[1].members.iter_mut().take(silent).enumerate() {
                member.id = format!("silent {index}");
            }
            let findings = check(&status_from_view(view));
            assert_eq!(findings[0].explanation.contains("persistence none"), has_warning);
        }
    }

    #[test]
    fn without_a_quorum_only_a_recovery_is_recommended() {
        let mut view = healthy_view();
        view.shards[0].members[1].id = "silent 1".into();
        view.shards[0].members[2].id = "silent 2".into();
        view.shards[1].members[2].id = "silent 5".into();
        let findings = super::super::diagnose(&status_from_view(view));
        let lost = "has lost its quorum: 1 of 3 voters are reachable";
        let expected =
            ["shard A", "the topology group"].map(|group| format!("broken: {group} {lost}"));
        assert_eq!(finding_lines(&findings)[..2], expected);
        assert!(findings[1].explanation.contains("127.0.0.1:7001, 127.0.0.1:7002."));
        assert!(findings[1].explanation.contains("changed their addresses"));
        let recover = "cluster-cli recover 127.0.0.1:7000 127.0.0.1:7003 127.0.0.1:7004";
        let commands: Vec<_> = findings.iter().filter_map(|it| it.command.as_deref()).collect();
        assert_eq!(commands, [recover; 2]);
    }

    #[test]
    fn a_node_that_runs_a_script_is_neither_restarted_nor_replaced() {
        let leader = "broken: the leader of shard B, 127.0.0.1:7003, is running a long script";
        let unknown = "broken: no leader of shard B is known, and 127.0.0.1:7003 is running a \
                       long script";
        for (busy, expected) in [
            (3..4, leader),
            (3..6, unknown),
            (4..5, "degraded: 127.0.0.1:7004 of shard B is running a long script"),
        ] {
            let mut status = status_from_view(healthy_view());
            for node in &mut status.nodes[busy] {
                node.report = Err(crate::status::ReportError::from_reply(
                    "BUSY Redis is busy running a script.",
                ));
            }
            let findings = check(&status);
            assert_eq!(finding_lines(&findings)[0], expected);
            for finding in findings {
                assert!(finding.explanation.contains("SCRIPT KILL"), "{finding:?}");
                assert_eq!(finding.command, None);
            }
        }
    }

    #[test]
    fn a_script_on_the_topology_leader_only_degrades_the_topology_group() {
        let mut status = status_from_view(healthy_view());
        status.nodes[0].report =
            Err(crate::status::ReportError::from_reply("BUSY Redis is busy running a script."));
        let text = "the leader of the topology group, 127.0.0.1:7000, is running a long script";
        assert!(finding_lines(&check(&status)).contains(&format!("degraded: {text}")));
        (1..6).for_each(|node| health(&mut status, node).topology.has_quorum = false);
        assert!(finding_lines(&check(&status)).contains(&format!("broken: {text}")));
    }

    #[test]
    fn a_leader_that_waits_for_its_turn_to_stop_only_degrades_the_cluster() {
        let mut status = status_from_view(healthy_view());
        health(&mut status, 0).is_stopping = true;
        let text = "degraded: 127.0.0.1:7000 of shard A is about to stop or to reload its data";
        assert_eq!(finding_lines(&check(&status)), [text]);
    }

    #[test]
    fn a_shard_that_resumes_by_itself_needs_no_recovery() {
        for (third, expected) in
            [("silent", "is about to resume without its data"), ("survivor", "is resuming")]
        {
            let mut view = healthy_view();
            view.shards[1].members[0].role = Role::Follower;
            view.shards[1].members[2].id = third.into();
            let mut status = status_from_view(view);
            for node in [3, 4] {
                health(&mut status, node).shard.has_lost_state = true;
                let report = status.nodes[node].report.as_mut().expect("the node responded");
                report.server_info.insert("quoris_persistence".into(), "none".into());
            }
            let finding = check(&status).swap_remove(0);
            assert_eq!(finding.text, format!("shard B {expected}: 2 of 3 voters have restarted"));
            assert_eq!(finding.command, None);
        }
    }

    #[test]
    fn an_unfinished_recovery_does_not_promise_that_every_slot_is_served() {
        let mut status = status_from_view(healthy_view());
        health(&mut status, 1).is_recovery_pending = true;
        let findings = super::super::diagnose(&status);
        assert_eq!(
            finding_lines(&findings),
            ["broken: a disaster recovery has not been completed"]
        );
    }

    #[test]
    fn a_leader_must_prove_that_it_commits() {
        let actual = findings_after(3, |health| health.shard.probe = None);
        assert_eq!(actual, ["broken: the leader of shard B, 127.0.0.1:7003, cannot commit"]);
        let actual = findings_after(3, |health| health.rejects_writes = Some("is full".into()));
        assert_eq!(
            actual,
            ["broken: shard B accepts no writes: its leader 127.0.0.1:7003 is full"]
        );
        let mut view = healthy_view();
        view.shards[1].members[0].role = Role::Follower;
        assert_eq!(
            finding_lines(&check(&status_from_view(view))),
            ["broken: shard B has no leader"]
        );
        let mut view = healthy_view();
        view.shards[1].members[0].id = "silent".into();
        let actual = finding_lines(&check(&status_from_view(view)));
        assert_eq!(actual[0], "broken: the leader of shard B, 127.0.0.1:7003, is unreachable");
    }

    #[test]
    fn a_leader_of_an_old_term_is_a_follower_that_does_not_replicate() {
        let mut status = status_from_view(healthy_view());
        let ids: Vec<String> = status.view.members().map(|member| member.id.clone()).collect();
        health(&mut status, 3).shard.probe = None;
        let successor = &mut health(&mut status, 4).shard;
        (successor.term, successor.leader) = (Term(9), Some(ids[4].clone()));
        successor.probe = Some(ids[4..].to_vec());
        let reports = status.nodes.into_iter().map(|node| (node.member.id, node.report)).collect();
        let status = ClusterStatus::from_reports(&ids[3], reports);
        assert_eq!(status.view.shards[1].leader().map(|leader| &leader.id), Some(&ids[4]));
        let expected =
            "degraded: 127.0.0.1:7003 of shard B is not replicating the log of its shard";
        assert_eq!(finding_lines(&check(&status)), [expected]);
    }

    #[test]
    fn every_replica_must_receive_both_logs_and_be_able_to_serve() {
        let actual =
            findings_after(0, |health| drop(health.topology.probe.as_mut().and_then(Vec::pop)));
        let node = "degraded: 127.0.0.1:7005 of shard B";
        assert_eq!(actual, [format!("{node} is not replicating the log of the topology group")]);
        let actual =
            findings_after(5, |health| health.unavailable = Some("is loading its data".into()));
        assert_eq!(actual, [format!("{node} is loading its data")]);
        let actual = findings_after(5, |health| health.topology.fault = Some("disk full".into()));
        assert_eq!(actual, [format!("{node} cannot write its log: disk full")]);
        assert_eq!(findings_after(3, |health| health.shard.is_reconfiguring = true).len(), 1);
    }

    #[test]
    fn one_way_partition_is_reported() {
        let peer = UnreachablePeer { id: format!("{:040}", 7000), bus: "h:17000".into() };
        let actual = findings_after(4, |health| health.unreachable.push(peer));
        assert_eq!(
            actual,
            ["degraded: the cluster bus at h:17000 is unreachable from 127.0.0.1:7004"]
        );
    }
}
