//! Passes the steps of transactions to this node's shard, and finishes the transactions that their
//! gateways have abandoned.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

use bytes::Bytes;
use futures::future::join_all;
use prost::Message as _;
use quoris_engine::scripting::NO_REPLICAS;
use quoris_engine::transactions::{CommandList, PartCommand, Record};
use quoris_env::next_tick;
use quoris_forwarding::leader::Stream;
use quoris_proto::forwarding::step::Kind;
use quoris_proto::gateway::Resolve;
use quoris_proto::gateway::request::Body;
use quoris_shard_api::Unresolved;
use quoris_topology::ShardId;
use quoris_transactions::TransactionId;
use quoris_transactions::locks::LockedKey;
use quoris_transactions::participant::{
    Checked, Lock, Resolution, Status, Step, check_watchers, rejection, reply,
};
use tokio::time::{Instant, timeout};

use super::proxy;
use crate::gateway::Gateway;
use crate::net::remote;
use crate::observe::slots::ResourceUsage;
use crate::routing::min_replicas::Followers;
use crate::session::Session;

/// The proxies of a stream, by the ID of their client on its gateway.
type Proxies = BTreeMap<u64, Rc<Session>>;

pub(super) fn on_step(
    gateway: &Gateway,
    stream: &RefCell<Stream>,
    proxies: &Proxies,
    id: TransactionId,
    mut step: Step,
) {
    if !is_current(gateway, stream) {
        return stream.borrow_mut().close();
    }
    let checked = match &mut step.kind {
        Some(Kind::Lock(lock) | Kind::Extend(lock)) => check_lock(gateway, stream, proxies, lock),
        Some(Kind::Prepare(part) | Kind::Decide(part)) => {
            observe(gateway, &part.commands, /* reports_misses */ false);
            check_part(gateway)
        }
        _ => Ok(()),
    };
    let origin = stream.borrow().origin();
    gateway.service.on_step((origin, id), step, checked.err());
}

/// Ends a transaction whose step does not fit into memory. Only steps that can be refused are large.
pub(super) fn refuse_large_step(gateway: &Gateway, stream: &RefCell<Stream>, id: TransactionId) {
    if !is_current(gateway, stream) {
        return stream.borrow_mut().close();
    }
    let step = Step { causal_time_ms: 0, kind: Some(Kind::Lock(Lock::default())) };
    let origin = stream.borrow().origin();
    gateway.service.on_step((origin, id), step, Some(reply(Status::TooLarge)));
}

fn is_current(gateway: &Gateway, stream: &RefCell<Stream>) -> bool {
    !stream.borrow().is_closed() && gateway.service.leader_term() == Some(stream.borrow().term())
}

/// Applies the checks of dispatch that the shard does not know, and names clients by their proxies.
fn check_lock(
    gateway: &Gateway,
    stream: &RefCell<Stream>,
    proxies: &Proxies,
    lock: &mut Lock,
) -> Checked {
    if let Some(error) = gateway.busy_error(Instant::now()) {
        return Err(rejection(&error));
    }
    if gateway.parked.is_paused(lock.writes, lock.writes) {
        return Err(reply(Status::Paused));
    }
    if !stream.borrow().permits(lock.acl_version)
        || proxy::is_congested(gateway, stream)
        || gateway.service.placement().colocation().version != lock.colocation_version
    {
        return Err(reply(Status::Unavailable));
    }
    check_watchers(lock, |client| !proxies.contains_key(&client))?;
    let watchers = std::iter::once(&mut lock.watcher).chain(&mut lock.other_watchers);
    watchers.filter(|client| **client != 0).for_each(|client| *client = proxies[client].id);
    if lock.tracker != 0 {
        // The gateway delivers an early invalidation after the reply.
        let proxy = proxies.get(&lock.tracker).ok_or(reply(Status::Unavailable))?;
        LockedKey::decode_all(&lock.keys)
            .for_each(|key| gateway.tracking.track_key(key.name, proxy.id));
    }
    lock.noloop_client = proxies.get(&lock.noloop_client).map_or(0, |proxy| proxy.id);
    lock.no_touch |= !gateway.reads_touch_keys.get();
    observe(gateway, &lock.reads, !lock.writes && gateway.notifications.is_keymiss_enabled());
    Ok(())
}

fn check_part(gateway: &Gateway) -> Checked {
    let followers = (!gateway.min_replicas.is_met()).then(|| gateway.min_replicas.followers());
    let is_paused =
        gateway.parked.is_paused(/* writes */ true, /* pauses_as_write */ true);
    match followers {
        Some(Followers::TooFew) => Err(rejection(&NO_REPLICAS)),
        _ if is_paused => Err(reply(Status::Paused)),
        None | Some(Followers::Enough) => Ok(()),
        _ => Err(reply(Status::Unavailable)),
    }
}

/// Feeds the statistics and notifications that belong to the owner of a key.
fn observe(gateway: &Gateway, commands: &[u8], reports_misses: bool) {
    let tracks_usage = gateway.instruments.tracks_key_usage();
    if !(tracks_usage || reports_misses) {
        return;
    }
    CommandList::for_each(commands, |PartCommand { db, args, .. }| {
        let Some(entry) = gateway.registry.find(&args) else {
            // It loads a copy for the gateway.
            let load = gateway.registry.find_internal(&args).filter(|_| reports_misses);
            return load.into_iter().for_each(|it| gateway.notify_misses(it, &args, db, 0));
        };
        if tracks_usage {
            let bytes_in = args.from(0).map(|arg| arg.len() as u64).sum();
            let usage = ResourceUsage { bytes_in, ..ResourceUsage::default() };
            gateway.instruments.record_key_usage(entry, &args, usage);
        }
        if reports_misses {
            gateway.notify_misses(entry, &args, db, 0);
        }
    });
}

/// On the leader, asks the other shards about the parts and decisions that two successive checks
/// have found. Runs until dropped.
pub(super) async fn resolve_overdue(gateway: Rc<Gateway>) {
    let (gateway, mut previous) = (&*gateway, BTreeSet::new());
    // For each separable part, since when its home has not answered.
    let mut silent_since = BTreeMap::new();
    loop {
        let node_timeout = gateway.cluster.peers.timing().election_max;
        next_tick(if previous.is_empty() { node_timeout } else { node_timeout / 4 }).await;
        let mut overdue = gateway.service.unresolved();
        let seen = std::mem::replace(&mut previous, overdue.iter().map(|it| it.id).collect());
        overdue.retain(|it| seen.contains(&it.id));
        let mut questions = BTreeMap::<_, Vec<_>>::new();
        for Unresolved { id, peers, .. } in &overdue {
            peers.iter().for_each(|peer| questions.entry(*peer).or_default().push(*id));
        }
        let asked = questions.into_iter().map(async |(shard, ids)| {
            Some((shard, timeout(2 * node_timeout, ask(gateway, shard, ids)).await.ok()??))
        });
        let answers: BTreeMap<_, _> = join_all(asked).await.into_iter().flatten().collect();
        let causal_time_ms = answers.values().map(|it| it.causal_time_ms).max().unwrap_or(0);
        let previously_silent = std::mem::take(&mut silent_since);
        for Unresolved { id, is_home, is_separable, peers } in overdue {
            let mut answers = peers.iter().map(|peer| answers.get(peer));
            let record = if answers.clone().flatten().any(|it| it.decided.contains(&id)) {
                Record::Commit(id)
            } else if is_separable && answers.clone().all(|it| it.is_none()) {
                let since = previously_silent.get(&id).copied().unwrap_or_else(Instant::now);
                silent_since.insert(id, since);
                if !is_lost(gateway, peers[0], since) {
                    continue;
                }
                tracing::warn!(home = %peers[0], "aborting a pipeline's part: its home is silent");
                Record::Abort(id)
            } else if !answers.all(|it| it.is_some_and(|it| it.unknown.contains(&id))) {
                continue;
            } else if is_home {
                // The gateway may still need the replies.
                Record::Forget { id, session: 0 }
            } else {
                Record::Abort(id)
            };
            gateway.service.resolve(id, record, causal_time_ms);
        }
    }
}

/// Whether `standalone-timeout` has passed, without the time in which a node of `shard` was busy.
fn is_lost(gateway: &Gateway, shard: ShardId, silent_since: Instant) -> bool {
    let topology = gateway.cluster.view.topology();
    let members = topology.shard(shard).map_or(&[][..], |it| &it.members);
    let is_member = |node| members.iter().any(|it| it.raft_id() == node);
    let limit = gateway.config.borrow().standalone_timeout();
    gateway.cluster.peers.liveness().has_timed_out(silent_since.elapsed(), limit, is_member)
}

async fn ask(gateway: &Gateway, shard: ShardId, ids: Vec<TransactionId>) -> Option<Resolution> {
    let cluster = &gateway.cluster;
    let is_missing = || cluster.view.topology().shard(shard).is_none();
    if is_missing() {
        // A shard gives up its last slots only once it has no parts or decisions.
        let deadline = &cluster.proposer.quorum_deadline();
        let is_removed = cluster.proposer.catch_up(deadline).await && is_missing();
        return is_removed.then(|| Resolution { unknown: ids, ..Resolution::default() });
    }
    let request = Resolve { shard: shard.as_bytes().to_vec().into(), transactions: ids };
    let leader = cluster.leaders.leader_of(shard)?;
    Resolution::decode(remote::call(cluster, leader, Body::Resolve(request)).await.ok()?.0).ok()
}

/// Answers another leader's question, unless this node does not lead that shard.
pub(crate) async fn answer(gateway: &Gateway, request: Resolve) -> Option<Bytes> {
    (request.shard == gateway.cluster.view.shard_id().as_bytes()[..]).then_some(())?;
    Some(gateway.service.report(request.transactions).await?.encode_to_vec().into())
}
