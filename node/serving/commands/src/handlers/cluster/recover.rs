//! `CLUSTER RECOVER`: one step of `cluster-cli recover` on this node; see
//! [`quoris_topology::recovery::protocol`].

use std::fmt::Display;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use quoris_cluster::RecoveryError;
use quoris_engine::spec::{Flags, string};
use quoris_engine::{Args, CommandError, Result, SlotSet};
use quoris_gateway::Outcome;
use quoris_gateway::session::Session;
use quoris_resp::Writer;
use quoris_topology::recovery::protocol::{
    Envelope, GroupKind, NodeStatus, Request, SlotAction, Step,
};
use serde::Serialize;
use tokio::time::timeout;

use super::{extension_spec, failure};
use crate::background::storage_faults::is_disk_full;
use crate::declare::{NodeCommand, NodeCx, Requirement, Scope};
use crate::server::Server;

/// An archive that is slow or unavailable delays a recovery by at most this long.
const ARCHIVE_TIMEOUT: Duration = Duration::from_secs(10);

const WRONG_NODE: CommandError = CommandError::fixed("ERR The request is for another node");
const NOT_PENDING: CommandError = CommandError::fixed("ERR No recovery is in progress");

/// CLUSTER RECOVER request
pub(super) const RECOVER: NodeCommand = NodeCommand::new(
    Scope::Refused,
    extension_spec("recover", "Performs one step of a disaster recovery.")
        .flags(Flags::ADMIN.or(Flags::STALE).or(Flags::LOADING).or(Flags::NOSCRIPT))
        .redis_difference("Not in Redis: `cluster-cli recover` sends it.")
        .sub_args(&[string("request")])
        .complexity("O(N) where N is the number of nodes and slots"),
    recover,
)
.requirement(Requirement::Repair);

/// Available with `cluster-enabled no` too, because a standalone node can be in safe mode.
fn recover(cx: &mut NodeCx<'_>, args: Args<'_>, _: &mut Writer<'_>) -> Result<Outcome> {
    let Envelope { to, request } = serde_json::from_slice(&args[2])
        .map_err(|error| failure(format!("Invalid request: {error}")))?;
    let me = cx.gateway.cluster.view.local_id();
    if to.map_or(request != Request::Status, |to| to != me) {
        return Err(WRONG_NODE);
    }
    cx.defer(async move |cx| {
        let json = handle_request(cx.server, cx.session, request).await?;
        cx.reply(|reply| reply.bulk(&json))
    })
}

async fn handle_request(server: &Server, session: &Session, request: Request) -> Result<Vec<u8>> {
    let cluster = &server.gateway.cluster;
    if cluster.groups.topology_group().is_none() {
        return Err(failure(RecoveryError::Starting));
    }
    let local_host = session.endpoint.local.ip().to_canonical().to_string();
    let status = async || {
        let status = cluster.recovery_status(local_host.clone()).await;
        let mut applied = server.shard.applied_state();
        // A promotion commits the whole log, of which a restarted standby has applied nothing.
        if let Some(group) = cluster.groups.shard_group().filter(|_| cluster.view.is_standby()) {
            applied.time_ms = applied.time_ms.max(group.last_batch_time_ms().await.unwrap_or(0));
        }
        encode(status.map(|status| NodeStatus { applied, ..status }))
    };
    match request {
        Request::Status => status().await,
        _ if cluster.membership.is_removed() || cluster.membership.awaits_join() => {
            server.gateway.check_membership().map(|()| Vec::new())
        }
        Request::Probe => encode(Ok::<_, RecoveryError>(cluster.answering_peers().await)),
        Request::CheckSpace => encode(Ok::<_, RecoveryError>(is_disk_full(server).await)),
        Request::Reconnect(addresses) => {
            cluster.reconnect(addresses).await;
            Ok(DONE.to_vec())
        }
        Request::Prepare { fence, run } => {
            cluster.prepare_recovery(&fence, run).await.map_err(failure)?;
            status().await
        }
        Request::Skip(command) => encode(cluster.skip_command(command).await),
        Request::InGeneration { generation, .. }
            if generation != cluster.membership.generation() =>
        {
            Err(failure(RecoveryError::Superseded(cluster.membership.generation())))
        }
        Request::InGeneration { step: Step::Complete(_), .. }
            if !cluster.membership.is_recovery_pending() =>
        {
            Ok(DONE.to_vec())
        }
        Request::InGeneration { .. } if !cluster.membership.is_recovery_pending() => {
            Err(NOT_PENDING)
        }
        Request::InGeneration { step, .. } => handle_step(server, session, step).await,
    }
}

/// The reply to a step without a result.
const DONE: &[u8] = b"null";

async fn handle_step(server: &Server, session: &Session, step: Step) -> Result<Vec<u8>> {
    let (cluster, shard) = (&server.gateway.cluster, &server.shard);
    match step {
        Step::Force { group, learners } => {
            if group == GroupKind::Shard {
                // Completes the timeline that ends here.
                let _ = timeout(ARCHIVE_TIMEOUT, shard.group().clone().flush_archive()).await;
            }
            encode(cluster.force_membership(group, &learners).await)
        }
        Step::ReportSlots => encode(shard.report_slots().await),
        Step::ChangeSlots { action, slots } => {
            let slots: SlotSet = slots.iter().flat_map(|range| range.slots()).collect();
            if action != SlotAction::Serve && shard.serves_keys_in(&slots).await.map_err(failure)? {
                save_snapshot(server).await.map_err(|error| failure(RecoveryError::Copy(error)))?;
            }
            encode(shard.change_slots(action, &slots).await)
        }
        Step::BeginRestore => {
            session.options.restores_slots.set(true);
            Ok(DONE.to_vec())
        }
        Step::Complete(completion)
            if completion.fence.generation != cluster.membership.generation() =>
        {
            Err(failure(RecoveryError::Superseded(cluster.membership.generation())))
        }
        Step::Complete(completion) => encode(cluster.complete_recovery(completion).await),
    }
}

/// Saves the shard's current state in the directory of the recovery.
async fn save_snapshot(server: &Server) -> io::Result<()> {
    let (snapshot, cluster) = (server.shard.snapshot_file().await?, &server.gateway.cluster);
    let name = format!("shard-index-{}.rdb", snapshot.meta().index);
    let path = cluster.recovery_dir(cluster.membership.generation()).join(name);
    tracing::warn!(path = %path.display(), "saving outdated keys before they are deleted");
    let disk = Arc::clone(&server.storage.disk);
    server.storage.offload.run(move || snapshot.copy_to(&*disk, &path)).await?
}

fn encode(result: std::result::Result<impl Serialize, impl Display>) -> Result<Vec<u8>> {
    Ok(serde_json::to_vec(&result.map_err(failure)?).expect("a reply serializes as JSON"))
}
