//! `CLUSTER FAILOVER`: a follower asks to lead its shard.
//!
//! The leader hands over: it lets the follower catch up, holds new writes back, finishes those under
//! way, and has the follower elected. So no write is lost or refused, whichever way it is asked for.
//!
//! `FORCE` and `TAKEOVER` go without the leader in Redis. Here too they do where it does not answer:
//! the follower stands for election as soon as the leader's lease is over, which is the soonest that
//! anybody can know that no other node answers reads. Neither goes without a majority. A leader that no
//! majority has elected could lose what was acknowledged, and could not write anything in any case.

use std::io::ErrorKind;
use std::rc::Rc;

use quoris_cluster::Cluster;
use quoris_engine::spec::{one_of, token};
use quoris_engine::{Args, CommandError, Result, error};
use quoris_resp::Writer;
use quoris_topology::NodeId;
use tokio::time::{Instant, sleep, timeout};

use super::{admin, cluster};
use crate::registry::{NodeCommand, NodeCx, Outcome};

const NO_MAJORITY: CommandError = CommandError::fixed(
    "ERR This node could not be elected: without a majority of its shard nobody can lead, \
     whether by FORCE or by TAKEOVER",
);
const DRAINED: CommandError =
    CommandError::fixed("ERR This node is drained: CLUSTER UNDRAIN lets it lead again");
const RECOVERING: CommandError =
    CommandError::fixed("ERR This node has lost state and cannot lead until it has caught up");
const NOT_A_REPLICA: CommandError =
    CommandError::fixed("ERR You should send CLUSTER FAILOVER to a replica");
const MASTER_UNKNOWN: CommandError =
    CommandError::fixed("ERR I'm a replica but my master is unknown to me");
const MASTER_DOWN: CommandError =
    CommandError::fixed("ERR Master is down or failed, please use CLUSTER FAILOVER FORCE");

/// CLUSTER FAILOVER [FORCE | TAKEOVER]
pub(super) const FAILOVER: NodeCommand = NodeCommand::new(
    admin("failover", "3.0.0", "Makes a replica the leader of its shard.").differs("Always a handover that loses nothing; `FORCE` and `TAKEOVER` do without a leader that does not answer, but not without a majority.").sub_args(&[one_of(
        "options",
        &[token("force", "FORCE"), token("takeover", "TAKEOVER")],
    )
    .optional()]),
    failover,
);

fn failover(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    let cluster = cluster(cx)?;
    let is_forced = is_forced(&args)?;
    if cluster.leads() {
        return Err(NOT_A_REPLICA);
    }
    if cluster.is_drained() {
        return Err(DRAINED);
    }
    if cx.gateway.shard.is_recovering() {
        return Err(RECOVERING);
    }
    let leader = cluster.leader();
    if leader.is_none() && !is_forced {
        return Err(MASTER_UNKNOWN);
    }
    let (gateway, session) = (Rc::clone(cx.gateway), Rc::clone(cx.session));
    Ok(Outcome::Later(Box::pin(async move {
        match leader {
            Some(leader) if !is_forced => ask(&cluster, leader).await?,
            _ => insist(&cluster).await?,
        }
        gateway.reply(&session, |reply| reply.simple("OK"));
        Ok(())
    })))
}

fn is_forced(args: &Args<'_>) -> Result<bool> {
    let is = |word: &[u8], option: &str| word.eq_ignore_ascii_case(option.as_bytes());
    match (args.try_get(2), args.len()) {
        (None, _) => Ok(false),
        (Some(word), 3) if is(word, "force") || is(word, "takeover") => Ok(true),
        (Some(_), 3) => Err(error::SYNTAX),
        _ => {
            let word = String::from_utf8_lossy(&args[1]);
            Err(CommandError::text(format!(
                "ERR unknown subcommand or wrong number of arguments for '{word}'. \
                 Try CLUSTER HELP."
            )))
        }
    }
}

/// Asks the leader, and does without one that does not answer.
async fn insist(cluster: &Cluster) -> Result {
    let end = Instant::now() + cluster.timing().quorum_timeout();
    let mut backoff = cluster.retry_backoff();
    while !cluster.leads() {
        if let Some(leader) = cluster.leader() {
            match ask(cluster, leader).await {
                Err(error) if error == MASTER_DOWN => {}
                answer => return answer,
            }
        }
        if Instant::now() >= end {
            return Err(NO_MAJORITY);
        }
        cluster.campaign().await;
        sleep(backoff.next_delay()).await;
    }
    Ok(())
}

async fn ask(cluster: &Cluster, leader: NodeId) -> Result {
    match timeout(cluster.timing().failure_timeout(), cluster.ask_to_hand_over(leader)).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(refusal)) if refusal.kind() == ErrorKind::PermissionDenied => {
            Err(CommandError::text(format!("ERR The master does not hand over: {refusal}")))
        }
        Ok(Err(problem)) => {
            tracing::warn!("ask node {leader} to hand over: {problem}");
            Err(MASTER_DOWN)
        }
        Err(_) => Err(MASTER_DOWN),
    }
}
