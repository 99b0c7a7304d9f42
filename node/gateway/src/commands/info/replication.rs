//! The `replication` section of `INFO`, in Redis's terms where they fit.
//!
//! Offsets are indexes in the shard's log. Redis replicas are listed after the shard's followers.

use std::fmt::Write as _;

use quoris_consensus::{LogPosition, Role};

use super::facts::Facts;
use super::{Maybe, Section, fields};
use crate::upstream::MasterLink;

pub(super) const SECTION: Section = Section {
    name: "replication",
    title: "Replication",
    by_default: true,
    fields: FIELDS,
    zeros: &[],
    lines: followers,
};

fields! { FIELDS:
    "role" => |facts| if is_master(facts) { "master" } else { "slave" },
    "master_host" => |facts| of_follower(facts, leader(facts).map_or_else(String::new, |(host, _)| host)),
    "master_port" => |facts| of_follower(facts, leader(facts).map_or(0, |(_, port)| port)),
    "master_link_status" => |facts| {
        let is_up = link(facts).map_or(facts.status.raft_state.leader.is_some(), |it| it == MasterLink::Up);
        of_follower(facts, if is_up { "up" } else { "down" })
    },
    "master_sync_in_progress" => |facts| of_follower(facts, link(facts) == Some(MasterLink::Syncing)),
    "quoris_master_link_problem" => |facts| Maybe(facts.gateway.upstream.last_error.borrow().clone()),
    "slave_read_repl_offset" => |facts| offset(facts, facts.status.last_index.unwrap_or(0)),
    "slave_repl_offset" => |facts| offset(facts, index(facts.status.applied)),
    "slave_priority" => |facts| of_follower(facts, 100_u32),
    "slave_read_only" => |facts| of_follower(facts, true),
    "replica_announced" => |facts| of_follower(facts, true),
    "connected_slaves" => |facts| known_followers(facts).count() + facts.gateway.psync.replicas().len(),
    "master_failover_state" => |_| "no-failover",
    "master_replid" => |facts| facts.gateway.identity.shard.clone(),
    "master_replid2" => |_| "0".repeat(40),
    "master_repl_offset" => |facts| facts.status.last_index.unwrap_or(0),
    "second_repl_offset" => |_| "-1",
    "repl_backlog_active" => |_| true,
    "repl_backlog_size" => |facts| facts.gateway.shard.log_memory_bytes(),
    "repl_backlog_first_byte_offset" => |facts| index(facts.status.purged) + 1,
    "repl_backlog_histlen" => |facts| {
        facts.status.last_index.unwrap_or(0).saturating_sub(index(facts.status.purged))
    },
    "quoris_role" => |facts| match facts.status.raft_state.role {
        _ if facts.gateway.shard.is_recovering() => "recovering",
        Role::Learner => "learner",
        Role::Follower => "follower",
        Role::Candidate => "candidate",
        Role::Leader => "leader",
        Role::Stopped => "stopped",
    },
    "quoris_stream_id" => |facts| {
        facts.gateway.shard.engine.borrow().replication_stream().map_or("none", |feed| feed.name()).to_owned()
    },
    "quoris_stream_offset" => |facts| {
        facts.gateway.shard.engine.borrow().replication_stream().map_or(0, |feed| feed.end)
    },
    "quoris_draining" => |facts| facts.gateway.cluster().is_drained(),
    "quoris_clock_skew_ms" => |facts| {
        let skew = facts.gateway.shard.clock_skew();
        Maybe(skew.map(|skew| skew.quorum_offset_ms().saturating_neg().to_string()))
    },
    "quoris_time_ahead_ms" => |facts| facts.gateway.shard.time_ahead_ms(),
    "quoris_term" => |facts| facts.status.raft_state.term,
    "quoris_voters" => |facts| facts.status.raft_state.voters.len(),
    "quoris_learners" => |facts| facts.status.raft_state.learners.len(),
    "quoris_last_index" => |facts| facts.status.last_index.unwrap_or(0),
    "quoris_commit_index" => |facts| index(facts.status.committed),
    "quoris_applied_index" => |facts| index(facts.status.applied),
    "quoris_verified_index" => |facts| facts.gateway.cluster().compare_digests().index,
    "quoris_nodes_wrong" => |facts| facts.gateway.cluster().compare_digests().diverged.len(),
    "quoris_nodes_at_odds" => |facts| facts.gateway.cluster().compare_digests().undecided.len(),
}

fn index(position: Option<LogPosition>) -> u64 {
    position.map_or(0, |position| position.index)
}

fn of_follower<T>(facts: &Facts<'_>, value: T) -> Maybe<T> {
    Maybe((!is_master(facts)).then_some(value))
}

fn is_master(facts: &Facts<'_>) -> bool {
    facts.is_leader && link(facts).is_none()
}

fn link(facts: &Facts<'_>) -> Option<MasterLink> {
    facts.gateway.upstream.link.get()
}

/// A follower's index in the log, or after `REPLICAOF` its place in the master's stream.
fn offset(facts: &Facts<'_>, index: u64) -> Maybe<u64> {
    of_follower(facts, link(facts).map_or(index, |_| facts.gateway.upstream.offset.get()))
}

fn leader(facts: &Facts<'_>) -> Option<(String, u16)> {
    let elected = || facts.gateway.routes().client_address(facts.status.raft_state.leader?, false);
    facts.gateway.upstream.master().or_else(elected)
}

/// Returns the address and replicated index of each follower whose address is known.
fn known_followers<'a>(facts: &'a Facts<'_>) -> impl Iterator<Item = (String, u16, u64)> + 'a {
    let routes = facts.gateway.routes();
    let replicated = facts.status.replicated.iter().filter(|_| facts.is_leader);
    replicated.filter_map(move |(node, position)| {
        let (host, port) = routes.client_address(*node, false)?;
        Some((host, port, index(*position)))
    })
}

fn followers(facts: &Facts<'_>, out: &mut String) {
    for (number, (host, port, offset)) in known_followers(facts).enumerate() {
        let _ = write!(
            out,
            "slave{number}:ip={host},port={port},state=online,offset={offset},lag=0\r\n"
        );
    }
    let (gateway, first) = (facts.gateway, known_followers(facts).count());
    for (number, session) in gateway.psync.replicas().iter().enumerate() {
        let link = session.replica_link.borrow();
        let Some(link) = link.as_deref() else { continue };
        let host = link.address.clone().unwrap_or_else(|| session.peer.ip().to_string());
        let (number, port, state) = (first + number, link.port, link.state());
        let offset = gateway.index_at_replica(link);
        let lag = (facts.now_us / 1000).saturating_sub(link.last_ack_ms) / 1000;
        let lag = if link.last_ack_ms == 0 { 0 } else { lag };
        let _ = write!(
            out,
            "slave{number}:ip={host},port={port},state={state},offset={offset},lag={lag},type=replica\r\n"
        );
    }
}
