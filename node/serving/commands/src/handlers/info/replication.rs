//! The `replication` section of `INFO`, in Redis's terms where they fit.
//!
//! Offsets are indexes in the shard's log. Redis replicas are listed after the shard's followers.

use quoris_consensus::Role;
use quoris_gateway::MasterLink;
use quoris_types::{LogIndex, LogPosition};

use super::context::InfoContext;
use super::writer::InfoWriter;
use super::{Rule, Section, fields};
use crate::handlers::replication::quorum_followers;

pub(super) const SECTION: Section = Section {
    fields: FIELDS,
    lines: write_replicas,
    ..Section::new("replication", "Replication", Rule::Gateway)
};

fields! { FIELDS:
    "role" => |cx| if is_master(cx) { "master" } else { "slave" },
    "master_host" => |cx| if_replica(cx, master_address(cx).map_or_else(String::new, |(host, _)| host)),
    "master_port" => |cx| if_replica(cx, master_address(cx).map_or(0, |(_, port)| port)),
    "master_link_status" => |cx| {
        let is_up = master_link(cx).map_or(cx.status.raft_state.leader.is_some(), |link| link == MasterLink::Up);
        if_replica(cx, if is_up { "up" } else { "down" })
    },
    "master_sync_in_progress" => |cx| if_replica(cx, master_link(cx) == Some(MasterLink::Syncing)),
    "quoris_master_link_error" => |cx| cx.server.upstream.last_error(),
    "slave_read_repl_offset" => |cx| offset(cx, cx.status.last_index.unwrap_or(LogIndex::FIRST)),
    "slave_repl_offset" => |cx| offset(cx, LogIndex(index(cx.status.applied))),
    "slave_priority" => |cx| if_replica(cx, cx.gateway.config.borrow().replica_priority()),
    "slave_read_only" => |cx| if_replica(cx, true),
    "replica_announced" => |cx| if_replica(cx, true),
    "connected_slaves" => |cx| {
        let listed = known_followers(cx).count() + cx.server.psync.replicas().len();
        if cx.is_standalone { quorum_followers(cx.server, None) } else { listed }
    },
    "min_slaves_good_slaves" => |cx| cx.gateway.min_replicas.good_followers(),
    "master_failover_state" => |_| "no-failover",
    "master_replid" => |cx| cx.server.identity.shard_id.clone(),
    "master_replid2" => |_| "0".repeat(40),
    "master_repl_offset" => |cx| cx.status.last_index.unwrap_or(LogIndex::FIRST),
    "second_repl_offset" => |_| "-1",
    "repl_backlog_active" => |_| true,
    "repl_backlog_size" => |cx| cx.server.shard.log_memory_bytes(),
    "repl_backlog_first_byte_offset" => |cx| index(cx.status.purged) + 1,
    "repl_backlog_histlen" => |cx| {
        cx.status.last_index.unwrap_or(LogIndex::FIRST).entries_since(LogIndex(index(cx.status.purged)))
    },
    "quoris_raft_state" => raft_state,
    "quoris_stream_id" => |cx| {
        cx.server.shard.replication_stream(|stream| stream.name().to_owned()).unwrap_or_else(|| "none".to_owned())
    },
    "quoris_stream_offset" => |cx| {
        cx.server.shard.replication_stream(|stream| stream.end_offset).unwrap_or(0)
    },
    "quoris_site" => |cx| {
        let view = &cx.gateway.cluster.view;
        view.topology().node(view.local_id()).map(|node| node.site.to_string())
    },
    "quoris_standby" => |cx| cx.gateway.cluster.view.is_standby(),
    "quoris_draining" => |cx| cx.gateway.cluster.drain.is_drained(),
    "quoris_resumed_seconds_ago" => |cx| {
        let resumed_at = cx.server.shard.try_group().and_then(|group| group.resumed_at());
        resumed_at.map(|at| at.elapsed().as_secs())
    },
    "quoris_clock_skew_ms" => |cx| {
        let skew = cx.server.shard.clock_skew();
        skew.map(|skew| skew.quorum_offset_ms().saturating_neg())
    },
    "quoris_time_ahead_ms" => |cx| cx.server.shard.time_ahead_ms(),
    "quoris_term" => |cx| cx.status.raft_state.term,
    "quoris_voters" => |cx| cx.status.raft_state.voters.len(),
    "quoris_learners" => |cx| cx.status.raft_state.learners.len(),
    "quoris_last_index" => |cx| cx.status.last_index.unwrap_or(LogIndex::FIRST),
    "quoris_commit_index" => |cx| index(cx.status.committed),
    "quoris_applied_index" => |cx| index(cx.status.applied),
    "quoris_verified_index" => |cx| cx.gateway.cluster.digests.last_result().index,
    "quoris_replicas_diverged" => |cx| cx.gateway.cluster.digests.last_result().diverged.len(),
    "quoris_replicas_undecided" => |cx| cx.gateway.cluster.digests.last_result().undecided.len(),
}

fn raft_state(cx: &InfoContext<'_>) -> &'static str {
    match cx.status.raft_state.role {
        _ if cx.server.shard.is_recovering() => "recovering",
        Role::Learner => "learner",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Leader => "leader",
        Role::Stopped => "stopped",
    }
}

fn index(position: Option<LogPosition>) -> u64 {
    position.map_or(0, |position| position.index.0)
}

fn if_replica<T>(cx: &InfoContext<'_>, value: T) -> Option<T> {
    (!is_master(cx)).then_some(value)
}

fn is_master(cx: &InfoContext<'_>) -> bool {
    (cx.is_leader || cx.is_standalone) && master_link(cx).is_none() && cx.reported_master.is_none()
}

fn master_link(cx: &InfoContext<'_>) -> Option<MasterLink> {
    cx.gateway.routing.master_link()
}

/// A follower's log index, or after `REPLICAOF` its offset in the master's replication stream.
fn offset(cx: &InfoContext<'_>, index: LogIndex) -> Option<u64> {
    if_replica(cx, master_link(cx).map_or(index.0, |_| cx.server.upstream.offset()))
}

/// The address of the Redis master after `REPLICAOF`, otherwise that of the shard's leader.
fn master_address(cx: &InfoContext<'_>) -> Option<(String, u16)> {
    let elected =
        || cx.gateway.routing.routes().client_address(cx.status.raft_state.leader?, false);
    cx.server.upstream.master().or_else(|| cx.reported_master.clone()).or_else(elected)
}

/// Returns the address and replicated index of each follower whose address is known.
fn known_followers<'a>(cx: &'a InfoContext<'_>) -> impl Iterator<Item = (String, u16, u64)> + 'a {
    let routes = cx.gateway.routing.routes();
    let view = &cx.gateway.cluster.view;
    let replicated = cx.status.replicated.iter();
    let replicated = replicated.filter(|(node, _)| cx.is_leader && !view.is_distant(**node));
    replicated.filter_map(move |(node, position)| {
        let (host, port) = routes.client_address(*node, false)?;
        Some((host, port, index(*position)))
    })
}

fn write_replicas(cx: &InfoContext<'_>, out: &mut InfoWriter) {
    if cx.is_standalone {
        // A client must not send reads to the cluster ports.
        return;
    }
    for (number, (host, port, offset)) in known_followers(cx).enumerate() {
        out.field(
            format_args!("slave{number}"),
            format_args!("ip={host},port={port},state=online,offset={offset},lag=0"),
        );
    }
    let (server, follower_count) = (cx.server, known_followers(cx).count());
    for (number, session) in server.psync.replicas().iter().enumerate() {
        let link = session.replica_link.borrow();
        let Some(link) = link.as_deref() else { continue };
        let host = link.address.clone().unwrap_or_else(|| session.endpoint.peer.ip().to_string());
        let (number, port, state) = (follower_count + number, link.port, link.state_name());
        let offset = server.psync.replica_log_index(link);
        let lag = (cx.now_us / 1000).saturating_sub(link.last_ack_ms) / 1000;
        let lag = if link.last_ack_ms == 0 { 0 } else { lag };
        out.field(
            format_args!("slave{number}"),
            format_args!(
                "ip={host},port={port},state={state},offset={offset},lag={lag},type=replica"
            ),
        );
    }
}
