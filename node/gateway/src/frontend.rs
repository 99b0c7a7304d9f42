//! The gateway's implementation of [`Frontend`]: the callbacks through which the shard delivers
//! committed entries and their effects.

use std::rc::Rc;
use std::task::{Context, Poll};
use std::time::Duration;

use quoris_config::{Config, MaxMemoryPolicy};
use quoris_consensus::LogPosition;
use quoris_engine::effects::{Effect, Effects};
use quoris_engine::{EvictionOrder, EvictionPolicy, Settings, SlotSet, Stamp};
use quoris_resp::Limits;
use quoris_shard::{Frontend, MemoryLimit, ShardOptions};

use crate::applying::run;
use crate::flush;
use crate::gateway::Gateway;
use crate::session::{Ending, Hold};
use crate::tracking::Writers;
use crate::turn::Share;
use crate::waits::Pause;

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
        self.observe.process().allocated().saturating_sub(self.passing_bytes() as u64)
    }

    fn available_bytes(&self) -> u64 {
        self.observe.process().available()
    }

    fn poll_free(&self, cx: &mut Context<'_>) -> Poll<()> {
        self.scripts.poll_free(cx)
    }

    /// A yielded script must see a stable state, and an upstream master controls its replica's
    /// data.
    fn lets_change(&self) -> bool {
        !self.scripts.is_running() && self.current_pause() == Pause::Off && !self.upstream.is_on()
    }

    fn apply(self: Rc<Self>, tag: u64, stamp: Stamp, position: LogPosition) -> bool {
        let gateway = &self;
        let ours = gateway.pending.borrow_mut().take(tag);
        let Some(batch) = ours else {
            gateway.pending.borrow_mut().settle(tag);
            return false;
        };
        let (effects, writers) = gateway.traced(&batch, position, || run(gateway, stamp, &batch));
        if effects.charged > 0 {
            gateway.shard.grew(effects.charged);
        }
        perform(gateway, effects, (Some(tag), stamp), &writers);
        for share in &batch.shares {
            share.session.last_write.set(Some(position.index));
            settle(gateway, share);
        }
        let joined = gateway.turn.borrow().shares.len();
        gateway.flusher.gathering.answered(batch.shares.len(), joined);
        gateway.pending.borrow_mut().reuse(batch);
        gateway.waits.resume_in_flight();
        gateway.flusher.wake();
        true
    }

    fn applied(&self, effects: Effects, tag: Option<u64>, stamp: Stamp) {
        perform(self, effects, (tag, stamp), &Writers::new());
        self.waits.resume_in_flight();
    }

    fn state_replaced(&self) {
        self.restart_replicas();
        self.all_watched_changed();
        self.invalidate_all();
        self.waited_databases_changed();
        self.try_ready();
    }

    fn look_again(&self) {
        self.waits.resume_leaderless();
    }

    fn follow(&self, settings: &Settings) -> Vec<&'static str> {
        let mut config = self.config.borrow_mut();
        let mut news = Vec::new();
        for name in Settings::NAMES {
            let value = settings.get(name);
            if value.is_some_and(|value| config.follow(name, &value)) {
                news.push(name);
            }
        }
        let bulk_bytes_max = config.proto_max_bulk_len();
        self.limits.set(Limits { bulk_bytes_max, ..self.limits.get() });
        news
    }

    fn close_batch(&self) {
        flush::end_batch(self);
    }

    fn slots_turned(&self) {
        self.judge_slots();
    }

    fn slots_left(&self, slots: &SlotSet) {
        self.watched_slots_left(slots);
        if self.tracking.is_on() {
            self.invalidate_all();
        }
    }

    fn note_latency(&self, event: &'static str, time: Duration) {
        self.note_latency(event, time);
    }
}

impl Gateway {
    /// Returns the transient memory that eviction cannot free: cached log entries, client buffers
    /// and snapshot copy-on-write data.
    pub(crate) fn passing_bytes(&self) -> usize {
        let aside = self.shard.engine.try_borrow().map_or(0, |engine| engine.aside_bytes());
        self.shard.log_memory_bytes() + self.sessions.bytes() + aside
    }
}

/// Whether reads update a key's eviction metadata. The LRM policies count only writes.
pub(crate) fn reads_count(config: &Config) -> bool {
    use MaxMemoryPolicy::{AllKeysLrm, VolatileLrm};
    !matches!(config.maxmemory_policy(), AllKeysLrm | VolatileLrm)
}

/// Translates `maxmemory` and the related directives.
fn memory_limit(config: &Config) -> Option<MemoryLimit> {
    use EvictionOrder::{Expiring, Idle, Random, Rare};
    let bytes = config.maxmemory();
    let (order, only_expiring) = match config.maxmemory_policy() {
        _ if bytes == 0 => return None,
        MaxMemoryPolicy::NoEviction => return Some(MemoryLimit { bytes, policy: None }),
        MaxMemoryPolicy::AllKeysLru | MaxMemoryPolicy::AllKeysLrm => (Idle, false),
        MaxMemoryPolicy::AllKeysLfu => (Rare, false),
        MaxMemoryPolicy::AllKeysRandom => (Random, false),
        MaxMemoryPolicy::VolatileLru | MaxMemoryPolicy::VolatileLrm => (Idle, true),
        MaxMemoryPolicy::VolatileLfu => (Rare, true),
        MaxMemoryPolicy::VolatileRandom => (Random, true),
        MaxMemoryPolicy::VolatileTtl => (Expiring, true),
    };
    // Redis keeps a pool of the best earlier candidates. Sampling more keys compensates for having
    // none.
    let drawn_for_each = 2 * config.maxmemory_samples();
    let policy = EvictionPolicy { order, only_expiring, drawn_for_each };
    Some(MemoryLimit { bytes, policy: Some(policy) })
}

/// Resumes a connection whose batch has finished. If the client has blocked meanwhile, only sends
/// the replies to its earlier commands.
pub(crate) fn settle(gateway: &Gateway, share: &Share) {
    let session = &share.session;
    let is_held = match session.hold() {
        Hold::Batch => session.ending() != Ending::Now,
        Hold::Blocked => session.output_bytes() > 0,
        _ => false,
    };
    if !is_held {
        return;
    }
    if session.hold() == Hold::Batch {
        session.hold.set(Hold::Free);
    }
    gateway.flusher.mark(session);
}

/// Carries out the effects of an applied entry.
fn perform(
    gateway: &Gateway,
    mut effects: Effects,
    (tag, stamp): (Option<u64>, Stamp),
    writers: &Writers,
) {
    gateway.shard.count(&mut effects);
    gateway.feed_replicas(&effects.told.take());
    if gateway.tracking.is_on() {
        gateway.invalidate(&effects.list, writers);
    }
    for effect in effects.list {
        match effect {
            Effect::Touched { db, key } => {
                gateway.watched_key_touched(db, &key);
                gateway.waited_key_touched(db, key);
            }
            Effect::Ready { db, key } => gateway.waited_key_touched(db, key),
            Effect::Flushed { db } => {
                gateway.watched_databases_flushed(db);
                gateway.waited_databases_changed();
            }
            Effect::Notify { class, event, db, key } => gateway.notify(class, event, db, &key),
            Effect::Publish { channel, message, sharded } => {
                // Every replica ran the script, but only the proposer publishes.
                if tag.is_some() {
                    use crate::pubsub::Kind::{Channel, Shard};
                    let kind = if sharded { Shard } else { Channel };
                    gateway.publish(kind, &channel, &message, None);
                }
            }
            Effect::Feed => gateway.restart_replicas(),
            Effect::Functions | Effect::Verify | Effect::Settings | Effect::Slots => {
                gateway.shard.obey(&effect, tag, stamp);
            }
        }
    }
    gateway.try_ready();
}
