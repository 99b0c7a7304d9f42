//! `CLUSTER FORM`: joins this node to the cluster that a *plan* describes. A plan is the bootstrap
//! configuration that `cluster-cli` or `CLUSTER INVITE` produces: the cluster's nodes, shards and
//! slots.
//!
//! The node must be empty and must accept no write between that check and its restart, because the
//! restart discards its old Raft groups. The command therefore pauses clients, waits for writes in
//! flight, checks that the node is empty, and only then has [`quoris_cluster`] persist the plan.

use std::rc::Rc;
use std::time::Duration;

use quoris_cluster::{Cluster, PlanCheckResult};
use quoris_engine::spec::string;
use quoris_engine::{Args, CommandError, Result};
use quoris_env::Exit;
use quoris_gateway::Outcome;
use quoris_gateway::session::Session;
use quoris_resp::Writer;
use quoris_topology::Plan;
use tokio::time::{Instant, sleep, timeout};

use super::{admin_spec, extension_spec, failure, require_cluster};
use crate::declare::{NodeCommand, NodeCx, Requirement, Scope, reply_ok};
use crate::server::Server;

/// Limit on how long clients are paused.
const PAUSE_MAX: Duration = Duration::from_secs(30);
/// How long to wait for writes in flight.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(2);
/// How long a restart waits for the reply to be sent.
const REPLY_TIMEOUT: Duration = Duration::from_secs(1);

const WRITES_IN_FLIGHT: CommandError =
    CommandError::fixed("TRYAGAIN this node has writes in flight: send the plan again");

/// CLUSTER FORM plan
pub(super) const FORM: NodeCommand = NodeCommand::new(
    Scope::Refused,
    extension_spec("form", "Joins an empty node to the cluster that a plan describes.")
        .redis_difference("Not in Redis: `cluster-cli create` sends it.")
        .sub_args(&[string("plan")])
        .complexity("O(N) where N is the number of nodes in the plan"),
    handle_form,
)
.requirement(Requirement::Repair);

/// CLUSTER PLANKEY
pub(super) const PLANKEY: NodeCommand = NodeCommand::new(
    Scope::Refused,
    extension_spec("plankey", "Returns the public key for encrypting a plan for this node.")
        .redis_difference(
            "Not in Redis: `cluster-cli` uses it to keep the plan confidential in transit.",
        ),
    plan_key,
)
.requirement(Requirement::None);

/// CLUSTER SAVECONFIG
pub(super) const SAVECONFIG: NodeCommand = NodeCommand::new(
    Scope::Refused,
    admin_spec("saveconfig", "3.0.0", "Saves the cluster state to disk.")
        .redis_difference("Does nothing: the cluster state is always persisted."),
    save_config,
);

fn handle_form(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    let plan = require_cluster(cx)?.membership.plan_key().decode_plan(&args[2]);
    let plan = plan.map_err(failure)?;
    cx.defer(async move |cx| join(cx, plan).await)
}

/// Accepts `plan`, replies, and restarts the node if the plan is new.
pub(super) async fn join(cx: &NodeCx<'_>, plan: Plan) -> Result {
    let plan_check = bootstrap_from_plan(cx.server, plan).await?;
    cx.reply(|reply| reply.simple("OK"))?;
    if plan_check == PlanCheckResult::New {
        cx.server.restart_after_reply(cx.session);
    }
    Ok(())
}

fn plan_key(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    reply.bulk(require_cluster(cx)?.membership.plan_key().public_key().as_bytes());
    Ok(Outcome::Done)
}

fn save_config(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    require_cluster(cx)?;
    reply_ok(reply)
}

/// Accepts a plan if it is valid for this node and the node is empty. Returns whether the plan was
/// new, in which case it takes effect at the next restart.
async fn bootstrap_from_plan(server: &Rc<Server>, plan: Plan) -> Result<PlanCheckResult> {
    let cluster = &server.gateway.cluster;
    if check_plan(cluster, &plan)? == PlanCheckResult::AlreadyAccepted {
        return Ok(PlanCheckResult::AlreadyAccepted);
    }
    server.gateway.parked.pause_for_exit(Instant::now() + PAUSE_MAX);
    let result = accept_if_empty(server, cluster, plan).await;
    if result.is_err() {
        server.gateway.parked.cancel_exit();
    }
    result
}

async fn accept_if_empty(
    server: &Server,
    cluster: &Cluster,
    plan: Plan,
) -> Result<PlanCheckResult> {
    timeout(DRAIN_TIMEOUT, wait_until_drained(server)).await.map_err(|_| WRITES_IN_FLIGHT)?;
    let key_count = server.shard.key_count();
    if key_count > 0 {
        return Err(CommandError::text(format!(
            "ERR this node holds {key_count} keys, but only an empty node can accept a plan: \
             empty it with FLUSHALL"
        )));
    }
    // Another connection may have accepted the plan in the meantime.
    if check_plan(cluster, &plan)? == PlanCheckResult::AlreadyAccepted {
        return Ok(PlanCheckResult::AlreadyAccepted);
    }
    cluster.membership.accept_plan(plan).map_err(|error| {
        if error.is_in_doubt {
            server.stop(Exit::Failed);
        }
        failure(error)
    })?;
    Ok(PlanCheckResult::New)
}

fn check_plan(cluster: &Cluster, plan: &Plan) -> Result<PlanCheckResult> {
    cluster.membership.check_plan(plan).map_err(failure)
}

/// Waits until no write is in flight and the data is loaded. A node that is still loading appears
/// empty.
async fn wait_until_drained(server: &Server) {
    while !server.gateway.service.is_idle()
        || server.shard.loading().status(&server.shard).is_some()
    {
        sleep(POLL_INTERVAL).await;
    }
}

impl Server {
    /// Restarts the node once the reply has been sent, or after [`REPLY_TIMEOUT`].
    pub(super) fn restart_after_reply(self: &Rc<Self>, session: &Rc<Session>) {
        let (server, session) = (Rc::clone(self), Rc::clone(session));
        quoris_env::spawn_local(async move {
            let reply_sent = async {
                // The flusher sends the reply at the end of this event loop iteration.
                tokio::task::yield_now().await;
                while session.transport.output_bytes() > 0 {
                    sleep(POLL_INTERVAL).await;
                }
            };
            let _ = timeout(REPLY_TIMEOUT, reply_sent).await;
            server.stop(Exit::Restart);
        });
    }
}
