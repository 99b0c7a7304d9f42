//! The gateway's implementation of [`Frontend`]: the callbacks through which the shard delivers
//! committed entries and their effects.
//!
//! A `tag` identifies a proposal of this node, and is `None` for entries that another node
//! proposed. A `stamp` is the timestamp and random seed that the leader assigned to an entry.

use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use quoris_config::{Config, MaxMemoryPolicy};
use quoris_consensus::LogPosition;
use quoris_engine::effects::{Effect, Effects};
use quoris_engine::{EvictionOrder, EvictionPolicy, Settings, SlotSet, Stamp};
use quoris_resp::Limits;
use quoris_shard::{Frontend, MemoryLimit, ShardOptions};

use crate::apply::{apply_batch, deliver_batch};
use crate::batch::{Batch, ClientRange, Failure};
use crate::batch_failure::fail_batch;
use crate::flush;
use crate::gateway::Gateway;
use crate::parking::Pause;
use crate::pubsub::Kind;
use crate::session::{CloseState, ParkReason};
use crate::tracking::Writers;

impl Frontend for Gateway {
    fn options(&self) -> ShardOptions {
        let config = self.config.borrow();
        ShardOptions {
            hz: config.hz(),
            compresses_snapshots: config.rdbcompression(),
            verify_period: config.verify_period(),
            migration_bytes_per_sec: config.migration_max_bytes_per_sec(),
            memory: memory_limit(&config),
        }
    }

    fn data_bytes(&self) -> u64 {
        self.instruments.process().allocated_bytes().saturating_sub(self.transient_bytes() as u64)
    }

    fn process_memory(&self) -> quoris_shard::ProcessMemory {
        let buffer_bytes = self.buffer_bytes() as u64;
        quoris_shard::ProcessMemory { buffer_bytes, ..self.instruments.process().memory_share() }
    }

    fn release_freed_memory(&self) {
        self.instruments.process().purge_if_needed();
    }

    fn poll_ready(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.scripts.poll_idle(cx)
    }

    /// False while a script has yielded (it must see a stable state), during a client pause, and
    /// while replicating from a Redis master, which controls the data.
    fn allows_background_writes(&self) -> bool {
        !self.scripts.is_running()
            && self.current_pause() == Pause::Off
            && !self.upstream.is_replica()
    }

    /// Runs the entry if it is a pending batch of this node, and replies to its clients. Returns
    /// `false` if no batch with `tag` is pending.
    fn apply_client_batch(self: Rc<Self>, tag: u64, stamp: Stamp, position: LogPosition) -> bool {
        let gateway = &self;
        let own_batch = gateway.pending_batches.borrow_mut().take(tag);
        let Some(batch) = own_batch else {
            gateway.pending_batches.borrow_mut().resolve_in_doubt(tag);
            return false;
        };
        if batch.has_scripts {
            // Its speculation was canceled, so it has written nothing and the entry is skipped.
            gateway.pending_batches.borrow_mut().end_execution(tag, batch);
            fail_batch(gateway, tag, &Failure::NotAppended(None));
            return false;
        }
        let (effects, writers) =
            gateway.traced(&batch, position, || apply_batch(gateway, stamp, &batch));
        handle_own_effects(gateway, effects, (tag, stamp), &writers, Messages::Pending);
        finish_batch(gateway, batch, Some(position));
        true
    }

    fn on_speculation_committed(
        self: Rc<Self>,
        tag: u64,
        effects: Effects,
        stamp: Stamp,
        position: LogPosition,
    ) {
        let own_batch = self.pending_batches.borrow_mut().take(tag);
        let Some(mut batch) = own_batch else {
            self.pending_batches.borrow_mut().resolve_in_doubt(tag);
            handle_own_effects(&self, effects, (tag, stamp), &Writers::new(), Messages::Pending);
            return self.parked.resume_in_flight();
        };
        let execution = batch.execution.take().expect("the batch has been executed");
        let writers = self
            .traced(&batch, position, || deliver_batch(&self, &batch, execution, &effects.list));
        handle_own_effects(&self, effects, (tag, stamp), &writers, Messages::Published);
        finish_batch(&self, batch, Some(position));
    }

    /// Handles the effects of an entry that the shard has applied itself.
    fn on_entry_applied(&self, effects: Effects, tag: Option<u64>, stamp: Stamp) {
        handle_effects(self, effects, (tag, stamp), &Writers::new(), Messages::Pending);
        self.parked.resume_in_flight();
    }

    fn on_state_replaced(&self) {
        self.restart_replicas();
        self.invalidate_all_watchers();
        self.invalidate_all();
        self.signal_all_keys_ready();
        self.serve_ready_keys();
    }

    fn retry_parked(&self) {
        self.parked.resume_leaderless();
    }

    fn sync_settings(&self, settings: &Settings) -> Vec<&'static str> {
        let mut config = self.config.borrow_mut();
        let mut changed = Vec::new();
        for name in Settings::NAMES {
            let value = settings.get(name);
            if value.is_some_and(|value| config.apply_replicated(name, &value)) {
                changed.push(name);
            }
        }
        let bulk_bytes_max = config.proto_max_bulk_len();
        self.limits.set(Limits { bulk_bytes_max, ..self.limits.get() });
        changed
    }

    fn close_batch(&self) {
        flush::propose_batch(self);
    }

    fn on_ownership_change(&self) {
        self.refresh_owned_slots();
    }

    fn on_slots_migrated(&self, slots: &SlotSet) {
        self.invalidate_watchers_of_slots(slots);
        if self.tracking.is_on() {
            self.invalidate_all();
        }
    }

    fn record_latency(&self, event: &'static str, duration: Duration) {
        self.record_latency(event, duration);
    }
}

impl Gateway {
    /// Returns the transient memory that eviction cannot free: cached log entries, client buffers
    /// and snapshot copy-on-write data.
    pub(crate) fn transient_bytes(&self) -> usize {
        self.shard.log_memory_bytes() + self.buffer_bytes()
    }

    /// Bytes of client buffers and of copy-on-write data for snapshots.
    fn buffer_bytes(&self) -> usize {
        let pre_image_bytes =
            self.shard.engine.try_borrow_uncommitted().map_or(0, |engine| engine.pre_image_bytes());
        self.sessions.memory_bytes() + pre_image_bytes
    }
}

/// Whether reads update a key's eviction metadata. The LRM policies count only writes.
pub(crate) fn reads_touch_keys(config: &Config) -> bool {
    use MaxMemoryPolicy::{AllKeysLrm, VolatileLrm};
    !matches!(config.maxmemory_policy(), AllKeysLrm | VolatileLrm)
}

/// Translates `maxmemory` and the related directives.
fn memory_limit(config: &Config) -> Option<MemoryLimit> {
    use EvictionOrder::{Lfu, Lru, Random, Ttl};
    let bytes = config.maxmemory();
    let (order, volatile_only) = match config.maxmemory_policy() {
        _ if bytes == 0 => return None,
        MaxMemoryPolicy::NoEviction => return Some(MemoryLimit { bytes, policy: None }),
        MaxMemoryPolicy::AllKeysLru | MaxMemoryPolicy::AllKeysLrm => (Lru, false),
        MaxMemoryPolicy::AllKeysLfu => (Lfu, false),
        MaxMemoryPolicy::AllKeysRandom => (Random, false),
        MaxMemoryPolicy::VolatileLru | MaxMemoryPolicy::VolatileLrm => (Lru, true),
        MaxMemoryPolicy::VolatileLfu => (Lfu, true),
        MaxMemoryPolicy::VolatileRandom => (Random, true),
        MaxMemoryPolicy::VolatileTtl => (Ttl, true),
    };
    // Redis keeps a pool of the best earlier candidates. Sampling more keys compensates for having
    // none.
    let samples_per_victim = 2 * config.maxmemory_samples();
    let policy = EvictionPolicy { order, volatile_only, samples_per_victim };
    Some(MemoryLimit { bytes, policy: Some(policy) })
}

/// Replies to a batch whose scripts have only read, and which therefore has no entry.
pub(crate) fn deliver_read_batch(gateway: &Rc<Gateway>, tag: u64) {
    let mut batch = gateway.pending_batches.borrow_mut().take(tag).expect("the batch is in flight");
    let execution = batch.execution.take().expect("the batch has been executed");
    let writers = deliver_batch(gateway, &batch, execution, &[]);
    if gateway.tracking.is_on() {
        gateway.invalidate(&[], &writers);
    }
    gateway.serve_ready_keys();
    finish_batch(gateway, batch, None);
}

/// Resumes the clients of a batch that has been answered. `position` is that of its entry.
#[inline]
fn finish_batch(gateway: &Gateway, batch: Batch, position: Option<LogPosition>) {
    for range in &batch.client_ranges {
        if let Some(position) = position {
            range.session.last_write_index.set(Some(position.index));
        }
        resume_after_batch(gateway, range);
    }
    let open_clients = gateway.open_batch.borrow().client_ranges.len();
    gateway.flusher.group_commit.on_applied(batch.client_ranges.len(), open_clients);
    gateway.pending_batches.borrow_mut().reuse(batch);
    gateway.parked.resume_in_flight();
    gateway.flusher.wake();
}

/// Carries out the effects of a client batch of this node.
#[inline]
fn handle_own_effects(
    gateway: &Gateway,
    effects: Effects,
    (tag, stamp): (u64, Stamp),
    writers: &Writers,
    messages: Messages,
) {
    if effects.charged > 0 {
        gateway.shard.record_growth(effects.charged);
    }
    handle_effects(gateway, effects, (Some(tag), stamp), writers, messages);
}

/// Resumes a connection whose batch has finished. If the client has blocked meanwhile, only sends
/// the replies to its earlier commands.
pub(crate) fn resume_after_batch(gateway: &Gateway, range: &ClientRange) {
    let session = &range.session;
    let should_flush = match session.park_reason() {
        ParkReason::Batch => session.close_state() != CloseState::Now,
        ParkReason::Blocked => session.output_bytes() > 0,
        _ => false,
    };
    if !should_flush {
        return;
    }
    if session.park_reason() == ParkReason::Batch {
        session.park_reason.set(ParkReason::NotParked);
    }
    gateway.flusher.mark_dirty(session);
}

/// Whether the notifications and messages among an entry's effects have been sent.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Messages {
    Pending,
    Published,
}

/// Publishes an effect if it is a keyspace notification or a script's message.
pub(crate) fn publish_effect(gateway: &Gateway, effect: &Effect) {
    match effect {
        Effect::Notify { class, event, db, key } => gateway.notify(*class, event, *db, key),
        Effect::Publish { channel, message, sharded } => {
            let kind = if *sharded { Kind::Shard } else { Kind::Channel };
            gateway.publish(kind, channel, message, None);
        }
        _ => {}
    }
}

/// Carries out the effects of an applied entry.
fn handle_effects(
    gateway: &Gateway,
    mut effects: Effects,
    (tag, stamp): (Option<u64>, Stamp),
    writers: &Writers,
    messages: Messages,
) {
    gateway.shard.record_effects(&mut effects);
    gateway.feed_replicas(&effects.replication.take());
    if gateway.tracking.is_on() {
        gateway.invalidate(&effects.list, writers);
    }
    for effect in effects.list {
        match effect {
            Effect::Touched { db, key } => {
                gateway.invalidate_watchers_of_key(db, &key);
                gateway.signal_key_ready(db, key);
            }
            Effect::Ready { db, key } => gateway.signal_key_ready(db, key),
            Effect::Flushed { db } => {
                gateway.invalidate_watchers_of_db(db);
                gateway.signal_all_keys_ready();
            }
            // Every replica applies a script's message, but only the proposer publishes it.
            Effect::Publish { .. } if tag.is_none() => {}
            Effect::Notify { .. } | Effect::Publish { .. } => {
                if messages == Messages::Pending {
                    publish_effect(gateway, &effect);
                }
            }
            Effect::ReplicationStream => gateway.restart_replicas(),
            Effect::Functions | Effect::Verify | Effect::Settings | Effect::Slots => {
                gateway.shard.handle_effect(&effect, tag, stamp);
            }
        }
    }
    gateway.serve_ready_keys();
}
