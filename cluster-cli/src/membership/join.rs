//! Adds empty nodes to a running cluster.
//!
//! The cluster records the node and returns an invitation, which `cluster-cli` passes to the node.
//! The shard's leader then replicates its state to the node, and promotes it to voter once it has
//! caught up. Every step is idempotent, so an interrupted command can be rerun.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::{
    client::Client,
    create::{ask_for_key, take},
    failure::{Code, Failure, Outcome},
    output::tell,
    progress::Progress,
    recruit::Recruit,
    survey::{Survey, number},
    table::grouped,
    view::View,
    wire::{Connection, Read},
};

const POLL_EVERY: Duration = Duration::from_millis(500);

/// How long delivering an invitation is retried.
const INVITED_WITHIN: Duration = Duration::from_secs(30);

/// The shard that a node joins.
#[derive(Clone, Copy, Debug)]
pub enum Home<'a> {
    /// The existing shard with this ID.
    Shard(&'a str),
    /// A new shard, with this node as its first member.
    New,
}

/// Invites one node, which then starts to catch up.
pub async fn invite(client: &mut Client, node: &Recruit, home: Home<'_>) -> Outcome {
    if node.has_joined() {
        return Ok(());
    }
    if let Some(warning) = node.lost_writes() {
        tell(format_args!("warning: {warning}"));
    }
    deliver_plan(client, node, home).await.map_err(|failure| {
        Failure::unfinished(format!(
            "{} was added to the cluster but did not accept its invitation ({failure}); run \
             the command again",
            node.address
        ))
    })
}

/// Gets a plan for the node from the cluster and hands it over, retrying transient failures.
pub async fn deliver_plan(client: &mut Client, node: &Recruit, home: Home<'_>) -> Outcome {
    let (id, place) = (node.id(), &node.candidate.place);
    let (port, bus_port) = (place.port.to_string(), place.bus_port.to_string());
    let mut command = vec!["CLUSTER", "INVITE", &id, &place.host, &port, &bus_port];
    match home {
        Home::Shard(shard) => command.extend(["SHARD", shard]),
        Home::New => command.push("NEWSHARD"),
    }
    let tls_port = place.tls_port.to_string();
    if place.tls_port != 0 {
        command.extend(["TLSPORT", &tls_port]);
    }
    if !node.zone.is_empty() {
        command.extend(["ZONE", &node.zone]);
    }
    let deadline = Instant::now() + INVITED_WITHIN;
    let mut backoff = crate::retry::backoff();
    loop {
        match introduce(client, node, &command).await {
            Ok(()) => return Ok(()),
            Err(failure) if is_final(&failure) || Instant::now() >= deadline => {
                return Err(failure);
            }
            Err(_) => sleep(backoff.next_delay()).await,
        }
    }
}

/// Whether a retry is pointless. A new shard rejects members for a moment, until its first leader
/// is recorded in the topology.
fn is_final(failure: &Failure) -> bool {
    failure.code == Code::Refused && !failure.to_string().contains("has not elected its first leader")
}

/// Gets an invitation sealed for the node from the cluster, and sends it to the node.
async fn introduce(client: &mut Client, node: &Recruit, invite: &[&str]) -> Outcome {
    let mut newcomer = Connection::open(&node.endpoint(), client.password()).await?;
    let key = ask_for_key(&mut newcomer).await?;
    let invitation = client.call(&[invite, &["KEY", &key]].concat()).await?;
    take(&mut newcomer, &invitation.text().unwrap_or_default()).await
}

/// Waits until all these nodes have caught up and vote in their shards.
pub async fn wait_until_in(
    client: &mut Client,
    nodes: &[Recruit],
    timeout: Duration,
    progress: &mut Progress,
) -> Outcome<View> {
    let deadline = Instant::now() + timeout;
    let ids: Vec<String> = nodes.iter().map(Recruit::id).collect();
    loop {
        let missing = match client.survey().await {
            Ok(survey) => {
                let waiting = nodes.iter().zip(&ids).filter(|(_, id)| !is_in(&survey, id));
                let Some((node, id)) = waiting.clone().next() else { return Ok(survey.view) };
                let (has, of) = keys(&survey, id);
                let done = (nodes.len() - waiting.count()) as f64 + has as f64 / of.max(1) as f64;
                let text = format!("{}: {}/{} keys", node.address, grouped(has), grouped(of));
                progress.part((done / nodes.len() as f64).min(0.99), &text);
                text
            }
            Err(failure) => failure.to_string(),
        };
        if Instant::now() >= deadline {
            return Err(Failure::unfinished(format!(
                "not all nodes caught up in time ({missing}); they continue in the \
                 background, see `cluster-cli status`"
            )));
        }
        sleep(POLL_EVERY).await;
    }
}

/// Whether a node sees itself in the shard it was invited to, votes there and receives the log.
/// Before that it is standalone, and then a learner.
fn is_in(survey: &Survey, id: &str) -> bool {
    let is_voter = || {
        let report = survey.report(id)?;
        let [meant, own] = [&survey.view, &report.view]
            .map(|view| view.home_of(id).map(|place| &view.shards[place].id));
        let votes = matches!(report.general.get("quoris_role")?.as_str(), "follower" | "leader");
        // A current topology implies that the node has the cluster's users.
        let is_informed = report.epoch() >= survey.epoch();
        Some(
            votes && is_informed && meant? == own? && number(&report.general, "loading") != Some(1),
        )
    };
    is_voter().unwrap_or(false) && survey.is_replicating(id)
}

/// Returns the key counts of a node and of its leader. The first is capped at the second.
fn keys(survey: &Survey, id: &str) -> (u64, u64) {
    let count = |id: &str| survey.report(id).map_or(0, |report| report.key_count);
    let leader = survey.view.home_of(id).and_then(|place| survey.view.shards[place].leader());
    let of = leader.map_or(0, |leader| count(&leader.id));
    (count(id).min(of), of)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::survey::fixture::{survey, whole};

    #[test]
    fn a_node_is_in_once_it_votes() {
        let mut survey = survey(whole());
        let id = survey.view.shards[0].members[2].id.clone();
        let mut says = |name: &str, value: &str| {
            let newcomer = survey.answers[2].report.as_mut().expect("it answered");
            newcomer.general.insert(name.into(), value.into());
            is_in(&survey, &id)
        };
        assert!(!says("quoris_role", "learner"));
        assert!(says("quoris_role", "follower"));
        assert!(!says("loading", "1"));
        assert!(says("loading", "0"));
        assert!(!is_in(&survey, "unknown"));
        assert_eq!(keys(&survey, &id), (1500, 1500));
        let newcomer = survey.answers[2].report.as_mut().expect("it answered");
        newcomer.view.shards[0].id = "its own".into();
        assert!(!is_in(&survey, &id), "it has not accepted its invitation yet");
    }
}
