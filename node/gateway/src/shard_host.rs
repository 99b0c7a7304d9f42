//! The gateway's implementation of [`Host`], which gives the replica its configuration and the
//! memory usage of the process.

use std::time::Duration;

use quoris_config::{Config, MaxMemoryPolicy};
use quoris_engine::{EvictionOrder, EvictionPolicy, Settings};
use quoris_resp::Limits;
use quoris_shard::{Host, MemoryLimit, ShardOptions};

use crate::gateway::Gateway;
use crate::parking::Pause;

// The configuration caps requests at the size that the shard accepts.
const _: () = assert!(quoris_config::REQUEST_BYTES_MAX == quoris_shard::REQUEST_BYTES_MAX);

impl Host for Gateway {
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

    fn allocated_bytes(&self) -> u64 {
        self.instruments.process().allocated_bytes()
    }

    fn data_bytes(&self) -> u64 {
        self.allocated_bytes().saturating_sub(self.transient_bytes() as u64)
    }

    fn process_memory(&self) -> quoris_shard::ProcessMemory {
        let buffer_bytes = self.buffer_bytes() as u64;
        quoris_shard::ProcessMemory { buffer_bytes, ..self.instruments.process().memory_share() }
    }

    fn release_freed_memory(&self) {
        self.instruments.process().purge_if_needed();
    }

    /// False during a client pause, and while replicating from a Redis master, which controls the data.
    fn allows_background_writes(&self) -> bool {
        self.current_pause() == Pause::Off && !self.upstream.is_replica()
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

    fn on_ownership_change(&self) {
        self.refresh_owned_slots();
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
        self.sessions.memory_bytes() + self.shard.pre_image_bytes()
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
