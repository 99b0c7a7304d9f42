//! The requests of a running [`CopyJob`](crate::coordinator::CopyJob) to the shards.

use std::collections::BTreeMap;

use bytes::Bytes;
use quoris_engine::commands::copies::LOAD;
use quoris_engine::transactions::{
    CommandList, CopiedKey, RemoteCall, ShardResponse, UndeclaredKey,
};
use quoris_proto::forwarding::step::Kind;
use quoris_proto::forwarding::{Call, Lock};
use quoris_resp::encoded::{bulk, integer};
use quoris_resp::{Protocol, encode_command, split_reply};
use quoris_topology::{ShardId, Topology};
use tokio::sync::oneshot;
use tokio::time::Instant;

use super::{Attempt, Failure, Peer, Phase};
use crate::coordinator::plan::{COPY_BYTES_MAX, CopyOrigin, ShardPlan};
use crate::coordinator::request::{Key, Request, name_cost_bytes};
use crate::locks::{LockedKey, Mode, NameHash};
use crate::{BYTES_MAX, ClientId};

/// The limit on the [cost](name_cost_bytes) of the keys that an attempt locks on a guess.
const SCOUTED_BYTES_MAX: usize = 512 << 10;

/// One round trip of a job to the shards.
pub enum JobStep {
    Call(RemoteCall),
    /// Locks and copies keys for the script of a client.
    Lock(ClientId, Vec<UndeclaredKey>),
    /// Runs an encoded command without keys on one shard, for the script of a client.
    ReadDatabase {
        client: ClientId,
        shard: ShardId,
        db: u16,
        command: Vec<u8>,
    },
}

/// The gateway's current view of the shards.
#[derive(Clone, Copy)]
pub struct Routes<'a> {
    pub topology: &'a Topology,
    /// The shards that have a stream.
    pub connected: &'a [ShardId],
}

/// A step of the job that awaits its replies.
pub(super) struct Caller {
    sender: oneshot::Sender<ShardResponse>,
    /// The keys that it loads, with empty copies.
    keys: Vec<CopiedKey<Vec<u8>>>,
    /// By the index of their shard.
    pub(super) replies: BTreeMap<usize, Bytes>,
}

impl Attempt {
    pub(in crate::coordinator) fn on_job_step(
        &mut self,
        step: JobStep,
        sender: oneshot::Sender<ShardResponse>,
        routes: Routes<'_>,
        now: Instant,
    ) {
        assert!(self.phase == Phase::Computing && self.caller.is_none(), "a job has one step");
        self.step_at = now;
        let keys = match step {
            JobStep::Call(call) => self.call(call).map(|()| Vec::new()),
            JobStep::Lock(client, keys) => self.lock_undeclared(client, keys, routes),
            JobStep::ReadDatabase { client, shard, db, command } => {
                self.read_database(client, shard, (db, &command), routes).map(|()| Vec::new())
            }
        };
        match keys {
            Ok(keys) => self.caller = Some(Caller { sender, keys, replies: BTreeMap::new() }),
            Err(failure) => self.abort(failure),
        }
        self.advance(now);
    }

    fn call(&mut self, call: RemoteCall) -> Result<(), Failure> {
        let RemoteCall { shard, commands, time_ms, in_script } = call;
        if commands.len() > BYTES_MAX {
            return Err(Failure::TooLarge);
        }
        self.request(shard, Kind::Call(Call { commands: commands.into(), time_ms, in_script }));
        Ok(())
    }

    fn lock_undeclared(
        &mut self,
        client: ClientId,
        undeclared: Vec<UndeclaredKey>,
        routes: Routes<'_>,
    ) -> Result<Vec<CopiedKey<Vec<u8>>>, Failure> {
        let position = self.position_of(client);
        let stale = Failure::Unavailable(self.plan.shards[0].id);
        if routes.topology.colocation().version != self.requests[0].colocation_version {
            return Err(stale);
        }
        let writes = self.requests[position].writes();
        let (mut new, mut needs_plan) = (Vec::new(), false);
        for UndeclaredKey { db, name, is_loaded } in undeclared {
            let key = Key::new(db, &name, routes.topology).map_err(|_| stale.clone())?;
            let key = Key { mode: Mode::exclusive_if(writes), may_change: writes, ..key };
            if !routes.connected.contains(&key.shard) {
                return Err(Failure::Unavailable(key.shard));
            }
            let cost_bytes = if is_loaded { 0 } else { name_cost_bytes(&name) };
            self.spare_bytes = self.spare_bytes.checked_sub(cost_bytes).ok_or(Failure::TooLarge)?;
            self.requests[position].add_undeclared(&name, key);
            // The watches of later requests were checked before this write.
            let mut later =
                self.requests[position + 1..].iter().map(|it| &it.options.watched_names);
            let hash = NameHash::of_lock(key.id);
            needs_plan |= writes && later.any(|it| it.iter().flatten().any(|it| *it == hash));
            // Its other commands would run on its shard.
            needs_plan |= !is_loaded && self.plan.locks.covers(key.id);
            new.extend((!is_loaded).then_some((key, name)));
        }
        if needs_plan {
            return Err(Failure::NeedsKeys);
        }
        // A later script of the job may write the key.
        let may_change = self.requests.iter().any(Request::writes);
        let mode = Mode::exclusive_if(may_change || self.retry.is_exclusive);
        let mut steps = BTreeMap::<_, (Vec<u8>, CommandList)>::new();
        let mut keys = Vec::new();
        for (Key { db, id, shard, .. }, name) in new {
            let shard = self.index_or_add(shard, routes)?;
            let (locked, reads) = steps.entry(shard).or_default();
            LockedKey { mode, db, name: &name }.encode(locked);
            let load = [LOAD.spec.name.as_bytes(), &name, COPY_BYTES_MAX];
            encode_command(reads.next(db, Protocol::Resp2), load.into_iter());
            self.plan.copies.push(CopyOrigin { shard, db, id, remote_bytes: 0 });
            keys.push(CopiedKey { db, name, may_change, shard, ..CopiedKey::default() });
        }
        for (at, (locked, reads)) in steps {
            let (keys, reads) = (locked.into(), reads.into_bytes().into());
            self.extend(at, Lock { keys, reads, ..self.empty_lock() });
        }
        Ok(keys)
    }

    /// Notes keys for the next attempt. Those that are left out are locked when a script meets them.
    pub(super) fn add_scouted(&mut self, keys: Vec<(ClientId, UndeclaredKey)>, routes: Routes<'_>) {
        self.requests.iter_mut().for_each(|request| request.retry.is_scouted = true);
        if routes.topology.colocation().version != self.requests[0].colocation_version {
            return;
        }
        let mut spare_bytes = SCOUTED_BYTES_MAX;
        for (client, UndeclaredKey { db, name, .. }) in keys {
            let Some(rest) = spare_bytes.checked_sub(name_cost_bytes(&name)) else { return };
            spare_bytes = rest;
            let key = Key::new(db, &name, routes.topology).ok();
            let Some(key) = key.filter(|it| routes.connected.contains(&it.shard)) else { continue };
            let position = self.position_of(client);
            let writes = self.requests[position].writes();
            let key = Key { mode: Mode::exclusive_if(writes), may_change: writes, ..key };
            self.requests[position].add_undeclared(&name, key);
        }
    }

    fn read_database(
        &mut self,
        client: ClientId,
        shard: ShardId,
        (db, command): (u16, &[u8]),
        routes: Routes<'_>,
    ) -> Result<(), Failure> {
        // The reply is corrected only by the writes that run on the gateway.
        let position = self.position_of(client);
        if self.requests[position].copy_written_keys() {
            return Err(Failure::NeedsKeys);
        }
        let (at, mut reads) = (self.index_or_add(shard, routes)?, CommandList::default());
        reads.next(db, Protocol::Resp2).extend_from_slice(command);
        let (reads, slot_ranges) = (reads.into_bytes().into(), routes.topology.slot_bounds(shard));
        self.has_read_database = true;
        self.extend(at, Lock { reads, slot_ranges, ..self.empty_lock() });
        Ok(())
    }

    fn extend(&mut self, at: usize, lock: Lock) {
        let lock = Lock { reply_bytes_max: self.spare_bytes as u64, ..lock };
        let has_grant = self.peers[at].time_ms.is_some();
        self.request(at, if has_grant { Kind::Extend(lock) } else { Kind::Lock(lock) });
    }

    fn position_of(&self, client: ClientId) -> usize {
        let position = self.requests.iter().position(|it| it.options.client == client);
        position.expect("the job has only units of its requests")
    }

    /// The caller must request a grant from a shard that is added, or abort.
    fn index_or_add(&mut self, shard: ShardId, routes: Routes<'_>) -> Result<usize, Failure> {
        if let Some(at) = self.index_of(shard) {
            return Ok(at);
        }
        if !routes.connected.contains(&shard) {
            return Err(Failure::Unavailable(shard));
        }
        self.plan.shards.push(ShardPlan::new(shard));
        self.peers.push(Peer::default());
        Ok(self.peers.len() - 1)
    }

    /// Passes the replies to the job, once all have arrived.
    pub(super) fn respond(&mut self, Caller { sender, mut keys, mut replies }: Caller) {
        let first = self.plan.copies.len() - keys.len();
        for (key, origin) in keys.iter_mut().zip(&mut self.plan.copies[first..]) {
            let rest = replies.entry(key.shard).or_default();
            let reply = rest.split_to(split_reply(rest).map_or(0, |(reply, _)| reply.len()));
            key.remote_bytes = integer(&reply).map(|bytes| bytes as usize);
            key.time_ms = self.peers[key.shard].time_ms.expect("the shard has granted its locks");
            (key.copy, origin.remote_bytes) =
                (bulk(&reply).to_vec(), key.remote_bytes.unwrap_or(0));
        }
        match self.spare_bytes.checked_sub(keys.iter().map(|it| it.copy.len()).sum()) {
            Some(spare_bytes) => self.spare_bytes = spare_bytes,
            None => return self.abort(Failure::TooLarge),
        }
        let reply = replies.into_values().next().unwrap_or_default().into();
        // The job is dropped when the node stops.
        let _ = sender.send(ShardResponse { reply, keys });
    }
}
