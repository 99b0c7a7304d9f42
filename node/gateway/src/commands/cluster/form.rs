//! `CLUSTER FORM`: this node becomes part of a cluster.
//!
//! The node must be empty, and must not accept a write between the moment it
//! looks and its restart, or that write would be wiped with the old groups. So
//! commands are held back first; then the writes under way are waited for; then
//! it looks; and then the plan is written, which is
//! [`quoris_cluster`]'s part.

use std::rc::Rc;
use std::time::Duration;

use quoris_cluster::{Cluster, JoinState, PlanState};
use quoris_engine::spec::string;
use quoris_engine::{Args, CommandError, Result};
use quoris_resp::Writer;
use quoris_topology::Plan;
use quoris_world::Exit;
use tokio::time::{Instant, sleep, timeout};

use super::{admin, cluster};
use crate::gateway::Gateway;
use crate::registry::{NodeCommand, NodeCx, Outcome};
use crate::session::Session;
use crate::waits::Pause;

/// How long commands are held back at most.
const GATE: Duration = Duration::from_secs(30);
/// How long writes under way may take.
const PATIENCE: Duration = Duration::from_secs(10);
/// How often they are looked at.
const LOOK: Duration = Duration::from_millis(2);
/// How long the reply may take to leave.
const FAREWELL: Duration = Duration::from_secs(1);

const BUSY: CommandError =
    CommandError::fixed("TRYAGAIN writes are under way on this node: send the plan again");

/// CLUSTER FORM plan
pub(super) const FORM: NodeCommand = NodeCommand::new(
    admin("form", "7.2.0", "Makes an empty node part of the cluster that a plan describes.")
        .differs("Not in Redis: `cluster-cli create` sends it.")
        .sub_args(&[string("plan")])
        .complexity("O(N) where N is the number of nodes in the plan"),
    take_plan,
);

/// CLUSTER PLANKEY
pub(super) const PLANKEY: NodeCommand = NodeCommand::new(
    admin("plankey", "7.2.0", "Returns the public key that a plan for this node is sealed with.")
        .differs(
            "Not in Redis: `cluster-cli` asks for it, so that nobody on the way reads a plan.",
        ),
    tell_plan_key,
);

/// CLUSTER SAVECONFIG
pub(super) const SAVECONFIG: NodeCommand = NodeCommand::new(
    admin("saveconfig", "3.0.0", "Has what the node knows of its cluster written.")
        .differs("Does nothing: that is always on its disk."),
    save_config,
);

fn take_plan(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    let plan = cluster(cx)?.plan_key().read(&args[2]);
    let plan = plan.map_err(|problem| CommandError::text(format!("ERR {problem}")))?;
    let (gateway, session) = (Rc::clone(cx.gateway), Rc::clone(cx.session));
    Ok(Outcome::Later(Box::pin(async move {
        let formed = form(&gateway, plan).await?;
        gateway.reply(&session, |reply| reply.simple("OK"));
        if formed == PlanState::New {
            gateway.restart_after_reply(&session);
        }
        Ok(())
    })))
}

fn tell_plan_key(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    reply.bulk(cluster(cx)?.plan_key().public().as_bytes());
    Ok(Outcome::Done)
}

fn save_config(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    cluster(cx)?;
    reply.ok();
    Ok(Outcome::Done)
}

/// Takes a plan, if it is one for this node and the node is free for it. Returns what the plan was
/// before: a new one takes effect with a restart.
pub(super) async fn form(gateway: &Rc<Gateway>, plan: Plan) -> Result<PlanState> {
    let cluster = gateway.cluster();
    if check(&cluster, &plan)? == PlanState::Taken {
        return Ok(PlanState::Taken);
    }
    gateway.pause(Pause::All(Instant::now() + GATE));
    let taken = take(gateway, &cluster, plan).await;
    if taken.is_err() {
        gateway.unpause();
    }
    taken
}

async fn take(gateway: &Gateway, cluster: &Cluster, plan: Plan) -> Result<PlanState> {
    timeout(PATIENCE, drained(gateway)).await.map_err(|_| BUSY)?;
    let key_count = gateway.shard.key_count();
    // The keys of a claimed node are preserved in `lost-writes/` at its restart.
    if key_count > 0 && !matches!(cluster.join_state(), JoinState::Claimed(_)) {
        return Err(CommandError::text(format!(
            "ERR this node holds {key_count} keys, and only an empty one can be given a plan: \
             empty it with FLUSHALL"
        )));
    }
    // Another connection may have been faster.
    if check(cluster, &plan)? == PlanState::Taken {
        return Ok(PlanState::Taken);
    }
    cluster.accept_plan(plan).map_err(|problem| {
        if problem.is_in_doubt {
            gateway.stop(Exit::Failed);
        }
        CommandError::text(format!("ERR {problem}"))
    })?;
    Ok(PlanState::New)
}

fn check(cluster: &Cluster, plan: &Plan) -> Result<PlanState> {
    cluster.check_plan(plan).map_err(|problem| CommandError::text(format!("ERR {problem}")))
}

/// Completes when no write is under way, and what the node had before its start is there: until then
/// any node looks empty.
async fn drained(gateway: &Gateway) {
    while gateway.has_writes_under_way() || gateway.shard.loading.now(&gateway.shard).is_some() {
        sleep(LOOK).await;
    }
}

impl Gateway {
    /// Whether a write has been accepted and is not answered yet.
    fn has_writes_under_way(&self) -> bool {
        !self.turn.borrow().is_empty() || self.pending.borrow().len() > 0
    }

    /// Restarts the node once the client has its reply, or does not fetch it.
    pub(super) fn restart_after_reply(self: &Rc<Self>, session: &Rc<Session>) {
        let (gateway, session) = (Rc::clone(self), Rc::clone(session));
        tokio::task::spawn_local(async move {
            let sent = async {
                // The reply leaves at the end of the turn.
                tokio::task::yield_now().await;
                while session.output_bytes() > 0 {
                    sleep(LOOK).await;
                }
            };
            let _ = timeout(FAREWELL, sent).await;
            gateway.stop(Exit::Restart);
        });
    }
}
