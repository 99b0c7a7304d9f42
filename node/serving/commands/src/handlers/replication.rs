//! `WAIT`, `WAITAOF` and `ROLE`: replication progress of the shard's log.
//!
//! `ROLE` normally reports the Raft leader as `master` and a follower as `slave`, with log indexes
//! as offsets. While the node replicates from a Redis master (`REPLICAOF`, see
//! [`quoris_interop::upstream`]), it reports `slave` although it is the Raft leader, with that master's
//! address and offset.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::{FutureExt as _, try_join_all};
use futures::stream::{FuturesUnordered, StreamExt as _, TryStreamExt as _};
use quoris_engine::options;
use quoris_engine::spec::{Categories, Flags, Group, Spec, Traits, integer};
use quoris_engine::{Args, Result, error};
use quoris_gateway::remote::RemoteCommand;
use quoris_gateway::session::Session;
use quoris_gateway::{MasterLink, Outcome, node_error};
use quoris_resp::{Writer, parse_i64};
use quoris_topology::{NodeId, Shard, ShardId};
use quoris_types::{LogIndex, LogPosition};
use tokio::time::{Instant, sleep};

use super::client::unless_unblocked;
use crate::all_nodes::{merge, reply_bytes_max};
use crate::declare::{NodeCommand, NodeCx, Scope};
use crate::server::Server;

pub(super) const COMMANDS: &[NodeCommand] = &[WAIT, WAITAOF, ROLE];

/// How often `WAIT` checks the followers' progress.
const POLL_INTERVAL: Duration = Duration::from_millis(2);

/// Longer timeouts are capped, so that the deadline does not overflow an `Instant`.
const TIMEOUT_MS_MAX: u64 = u64::MAX >> 12;

/// WAIT numreplicas timeout
const WAIT: NodeCommand = NodeCommand::new(
    Scope::Special,
    Spec::new("wait", Group::Generic, "3.0.0", "Waits until followers have this client's writes.")
        .categories(Categories::CONNECTION)
        .redis_difference(
            "A write is already on a quorum when it is acknowledged. Counts all followers that \
         have it; in a script, none.",
        )
        .tips(&["request_policy:all_shards", "response_policy:agg_min"])
        .args(&[integer("numreplicas"), integer("timeout")])
        .flags(Flags::BLOCKING),
    wait,
);

/// WAITAOF numlocal numreplicas timeout
const WAITAOF: NodeCommand = NodeCommand::new(
    Scope::Special,
    Spec::new("waitaof", Group::Generic, "7.2.0", "Waits until this client's writes are synced.")
        .categories(Categories::CONNECTION)
        .redis_difference(
            "Followers count only with `appendfsync always`, which syncs every entry that \
             they acknowledge.",
        )
        .args(&[integer("numlocal"), integer("numreplicas"), integer("timeout")])
        .flags(Flags::BLOCKING.or(Flags::NOSCRIPT))
        .traits(Traits::ANSWERS_PEERS),
    waitaof,
);

/// ROLE
const ROLE: NodeCommand = NodeCommand::new(
    Scope::Connection,
    Spec::new(
        "role",
        Group::Server,
        "2.8.12",
        "Returns the node's replication role and its followers or leader.",
    )
    .categories(Categories::ADMIN.or(Categories::DANGEROUS))
    .redis_difference("Offsets are indexes of the shard's log.")
    .flags(Flags::FAST.or(Flags::NOSCRIPT).or(Flags::LOADING).or(Flags::STALE)),
    role,
);

fn wait(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let numreplicas = options::integer(&args[1])?;
    let deadline = parse_deadline(&args[2])?;
    if cx.session.multi.is_executing()
        || followers_with_last_write(cx.server, cx.session) >= numreplicas
    {
        reply.integer(followers_with_last_write(cx.server, cx.session));
        return Ok(Outcome::Done);
    }
    cx.defer(async move |cx| {
        let wait = wait_for_followers(cx.server, cx.session, numreplicas, deadline);
        unless_unblocked(cx.session, wait.map(Ok)).await?;
        let acked = followers_with_last_write(cx.server, cx.session);
        cx.reply(|reply| reply.integer(acked))
    })
}

fn waitaof(cx: &mut NodeCx<'_>, args: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let numlocal = parse_i64(&args[1]).ok_or(error::NOT_INTEGER)?;
    if !(0..=1).contains(&numlocal) {
        return Err(error::CommandError::fixed(
            "ERR value is out of range, value must between 0 and 1",
        ));
    }
    let numreplicas = parse_i64(&args[2]).filter(|count| *count >= 0);
    let numreplicas = numreplicas.ok_or(error::MUST_BE_POSITIVE)?;
    let deadline = parse_deadline(&args[3])?;
    let own_shard = cx.gateway.cluster.view.shard_id();
    let shards = if cx.spans_nodes() {
        written_voters(cx.server, Some(cx.session))
    } else {
        BTreeMap::from([(own_shard, Vec::new())])
    };
    let (config, has_own_shard) = (cx.gateway.config.borrow(), shards.contains_key(&own_shard));
    if numlocal > 0 && has_own_shard && config.is_in_memory() {
        return Err(node_error::WAITAOF_WITHOUT_AOF);
    }
    // This node's configuration says nothing about other shards.
    let own_always = !has_own_shard || config.syncs_every_write();
    drop(config);
    if cx.session.multi.is_executing() {
        let fsync_always = own_always && shards.keys().all(|shard| *shard == own_shard);
        write_synced(cx, fsync_always, fsync_always, reply);
        return Ok(Outcome::Done);
    }
    cx.defer(async move |cx| {
        // Only with `always` does a replicated entry imply a synced one. Otherwise the followers'
        // sync progress is unknown.
        let (fsync_always, is_synced) = (Cell::new(false), Cell::new(false));
        let sync = async {
            let others = shards.iter().filter(|(shard, _)| **shard != own_shard);
            let others = others.map(|(_, voters)| ask_quorum(cx.server, voters, false));
            fsync_always.set(own_always && !try_join_all(others).await?.contains(&false));
            is_synced.set(fsync_always.get() || numlocal > 0 && sync_writes(cx, &shards).await?);
            Ok::<_, error::CommandError>(())
        };
        let wait = async {
            tokio::select! {
                biased;
                result = sync => result?,
                () = sleep_until_deadline(deadline) => {}
            }
            if fsync_always.get() {
                wait_for_followers(cx.server, cx.session, numreplicas, deadline).await;
            } else if numreplicas > 0 || numlocal > 0 && !is_synced.get() {
                // No follower is ever counted, so `numreplicas > 0` waits for the whole timeout, or
                // forever if there is none.
                sleep_until_deadline(deadline).await;
            }
            Ok(())
        };
        unless_unblocked(cx.session, wait).await?;
        cx.reply(|reply| write_synced(cx, is_synced.get(), fsync_always.get(), reply))
    })
}

fn write_synced(cx: &NodeCx<'_>, is_synced: bool, fsync_always: bool, reply: &mut Writer<'_>) {
    reply.array(2);
    reply.integer(i64::from(is_synced));
    reply.integer(if fsync_always { followers_with_last_write(cx.server, cx.session) } else { 0 });
}

/// Parses a timeout in milliseconds into a deadline. Zero means none.
fn parse_deadline(arg: &[u8]) -> Result<Option<Instant>> {
    let millis = parse_i64(arg).ok_or(node_error::BAD_TIMEOUT)?;
    let millis = u64::try_from(millis).map_err(|_| node_error::NEGATIVE_TIMEOUT)?;
    Ok((millis > 0).then(|| Instant::now() + Duration::from_millis(millis.min(TIMEOUT_MS_MAX))))
}

/// Syncs a log that has the client's writes, in each of `shards`. Returns `false` on failure.
async fn sync_writes(cx: &NodeCx<'_>, shards: &BTreeMap<ShardId, Vec<NodeId>>) -> Result<bool> {
    if !cx.spans_nodes() {
        return Ok(cx.server.shard.group().sync().await.is_ok());
    }
    try_join_all(shards.values().map(|voters| ask_quorum(cx.server, voters, true))).await?;
    Ok(true)
}

/// Returns whether a quorum has synced its logs. One of those has every acknowledged write,
/// whichever node is the leader.
///
/// With `syncs`, it has them sync and waits for that, or fails if the shard has no persistence.
/// Otherwise only the nodes that sync every write count.
async fn ask_quorum(server: &Server, voters: &[NodeId], syncs: bool) -> Result<bool> {
    let (cluster, limit) = (&server.gateway.cluster, reply_bytes_max(&server.gateway));
    let numlocal = if syncs { "1" } else { "0" };
    let command = &RemoteCommand::new(["waitaof", numlocal, "0", "0"].map(str::as_bytes), limit);
    let try_ask = &async |node| {
        if node == cluster.view.local_id() {
            return server.shard.group().sync().await.ok().map(|()| Ok(true));
        }
        let reply = command.run(cluster, node).await.ok()?;
        if reply.as_error() == Some(node_error::WAITAOF_WITHOUT_AOF.as_str()) {
            return Some(Err(node_error::WAITAOF_WITHOUT_AOF));
        }
        let is_synced = merge::integer_at(&reply, 0) == 1;
        (is_synced || !syncs && reply.as_error().is_none()).then_some(Ok(is_synced))
    };
    let answers = voters.iter().map(|node| async move {
        loop {
            if let Some(answer) = try_ask(*node).await {
                return answer;
            }
            sleep(cluster.peers.timing().ping_interval()).await;
        }
    });
    let quorum = answers.collect::<FuturesUnordered<_>>().take(voters.len() / 2 + 1);
    quorum.try_all(std::future::ready).await
}

async fn sleep_until_deadline(deadline: Option<Instant>) {
    match deadline {
        Some(deadline) => tokio::time::sleep_until(deadline).await,
        None => std::future::pending().await,
    }
}

/// Waits until `numreplicas` followers have the client's last write, or the deadline.
async fn wait_for_followers(
    server: &Server,
    session: &Session,
    numreplicas: i64,
    deadline: Option<Instant>,
) {
    while followers_with_last_write(server, session) < numreplicas
        && deadline.is_none_or(|deadline| Instant::now() < deadline)
    {
        sleep(POLL_INTERVAL).await;
    }
}

/// How many followers have the client's last write.
fn followers_with_last_write(server: &Server, session: &Session) -> i64 {
    if session.is_standalone() {
        return quorum_followers(server, Some(session)) as i64;
    }
    let mut replicated = server.shard.group().status().replicated;
    replicated.retain(|node, _| !server.gateway.cluster.view.is_distant(*node));
    let index = session.writes.last_index().unwrap_or(LogIndex::FIRST);
    let has_write = |position: &LogPosition| position.index >= index;
    replicated.values().flatten().filter(|position| has_write(position)).count() as i64
}

/// The followers that have every acknowledged write of `session`, or of any client. The standalone
/// port reports this number as the result of `WAIT` and as `connected_slaves`, so that neither
/// changes when a minority fails.
pub(super) fn quorum_followers(server: &Server, session: Option<&Session>) -> usize {
    written_voters(server, session).values().map(|voters| voters.len() / 2).min().unwrap_or(0)
}

/// The voters of each shard to which a standalone client has written, or else of all shards.
fn written_voters(server: &Server, session: Option<&Session>) -> BTreeMap<ShardId, Vec<NodeId>> {
    let (cluster, topology) = (&server.gateway.cluster, server.gateway.cluster.view.topology());
    let is_written = |shard: &Shard| session.is_some_and(|it| it.writes.includes(shard.id));
    let has_written = topology.shards().iter().any(is_written);
    let shards = topology.shards().iter().filter(|shard| !has_written || is_written(shard));
    shards.map(|shard| (shard.id, cluster.leaders.voters_of(shard))).collect()
}

fn role(cx: &mut NodeCx<'_>, _: Args<'_>, reply: &mut Writer<'_>) -> Result<Outcome> {
    let status = cx.server.shard.status();
    let (routes, tls) = (cx.gateway.routing.routes(), cx.session.endpoint.is_encrypted);
    let applied = status.applied.map_or(0, |position| position.index.0 as i64);
    let upstream = &cx.server.upstream;
    let follows_redis_master = cx.gateway.routing.has_master();
    let is_standalone = cx.session.is_standalone();
    let reported_master = cx.gateway.reported_master(cx.session);
    if (cx.server.shard.is_leader() || is_standalone)
        && !follows_redis_master
        && reported_master.is_none()
    {
        let followers: Vec<_> = status
            .replicated
            .iter()
            .filter(|(node, _)| !is_standalone && !cx.gateway.cluster.view.is_distant(**node))
            .filter_map(|(node, position)| Some((routes.client_address(*node, tls)?, position)))
            .collect();
        reply.array(3);
        reply.bulk(b"master");
        reply.integer(applied);
        reply.array(followers.len());
        for ((host, port), position) in followers {
            reply.array(3);
            reply.bulk(host.as_bytes());
            reply.bulk_integer(i64::from(port));
            reply.bulk_integer(position.map_or(0, |position| position.index.0 as i64));
        }
        return Ok(Outcome::Done);
    }
    let leader = status.raft_state.leader.and_then(|leader| routes.client_address(leader, tls));
    let leader = reported_master.or(leader);
    let state: &[u8] = match (cx.gateway.routing.master_link(), &leader) {
        (Some(MasterLink::Syncing), _) => b"sync",
        (Some(MasterLink::Up), _) | (None, Some(_)) => b"connected",
        (Some(MasterLink::Down), _) | (None, None) => b"connect",
    };
    let (host, port) = upstream.master().or(leader).unwrap_or_default();
    reply.array(5);
    reply.bulk(b"slave");
    reply.bulk(host.as_bytes());
    reply.integer(i64::from(port));
    reply.bulk(state);
    reply.integer(if follows_redis_master { upstream.offset() as i64 } else { applied });
    Ok(Outcome::Done)
}
