//! The configuration that a seed draws for each node: directives and internal size limits.
//!
//! Sizes are usually far below their defaults, so that a few seconds of traffic roll segments, split
//! entries into several messages and fill migration windows. The nodes of a cluster get different
//! values, as they have during a rolling change.
//!
//! Sources: the `BUGGIFY` knobs of `FoundationDB` (Zhou et al., SIGMOD 2021, section 4), and Groce
//! et al., "Swarm Testing", ISSTA 2012.

use std::collections::BTreeMap;
use std::time::Duration;

use quoris_config::Config;
use quoris_env::{
    BufferBudgets, MigrationLimits, ReplicationLimits, ScriptLimits, SearchLimits, SizeLimits,
};
use quoris_storage::LogOptions;

use crate::disk::{ARCHIVE_DIR, DATA_DIR};
use crate::nodes::{BUS_PORT, PORT, STANDALONE_PORT};
use crate::profile::{ClusterSpec, Eviction};
use crate::random::Random;

/// Directives that do not affect any invariant, with the values to choose from.
const CHOICES: &[(&str, &[&str])] = &[
    ("aof-segment-size", &["16kb", "16kb", "64kb", "64mb"]),
    // With 0, a lagging replica must catch up from a snapshot.
    ("repl-backlog-size", &["0", "0", "16kb", "256mb"]),
    ("snapshot-log-bytes", &["1mb", "256mb"]),
    ("rdbcompression", &["no", "yes"]),
    ("hz", &["1", "10", "100"]),
    ("verify-period", &["0", "1", "3"]),
    ("migration-max-bytes-per-sec", &["0", "0", "200kb"]),
    ("cluster-zone", &["a", "b", "c"]),
];

/// Directives of the whole shard. A node that sets one replicates it when it becomes the leader.
pub const SHARD_CHOICES: &[(&str, &[&str])] = &[
    ("hash-max-listpack-entries", &["0", "4", "512"]),
    ("list-max-listpack-size", &["2", "-1"]),
    ("set-max-intset-entries", &["2", "512"]),
    ("set-max-listpack-entries", &["0", "4", "128"]),
    ("zset-max-listpack-entries", &["0", "4", "128"]),
    ("stream-node-max-entries", &["2", "100"]),
    ("hll-sparse-max-bytes", &["30", "3000"]),
];

/// The configuration with which a node starts.
#[derive(Clone, Debug, Default)]
pub struct NodeSettings {
    /// The values of directives, by name.
    directives: BTreeMap<&'static str, String>,
    pub limits: SizeLimits,
    /// Whether the process shares bus connections, as one with several nodes does.
    pub has_multiplexer: bool,
}

impl NodeSettings {
    /// Returns the production defaults, except that the cluster bus does not use TLS.
    pub fn defaults() -> NodeSettings {
        let mut settings = NodeSettings::default();
        settings.set("cluster-port", BUS_PORT);
        settings.set("cluster-require-join", "yes");
        settings.set("tls-cluster", "no");
        settings
    }

    /// Draws the settings of a node of the cluster `spec`.
    pub fn random(rng: &mut Random, spec: ClusterSpec) -> NodeSettings {
        let (limits, has_multiplexer) = (random_limits(rng), rng.percent(70));
        let mut settings = NodeSettings { limits, has_multiplexer, ..NodeSettings::defaults() };
        for (name, values) in CHOICES {
            settings.set(name, rng.choose(values));
        }
        for (name, values) in SHARD_CHOICES {
            if rng.percent(40) {
                settings.set(name, rng.choose(values));
            }
        }
        settings.set("appendfsync", spec.appendfsync);
        settings.set("cluster-node-timeout", rng.choose(spec.node_timeouts_ms));
        let uses_tls = spec.has_tls && rng.percent(80);
        settings.set("tls-cluster", if uses_tls { "yes" } else { "no" });
        if let Some(timeout_ms) = spec.standalone_timeout_ms {
            settings.set("standalone-port", STANDALONE_PORT);
            settings.set("standalone-timeout", timeout_ms);
            // The round trips of a script across shards count towards its limit.
            if spec.shards > 1 {
                settings.set("script-time-limit", 100);
            }
        }
        if spec.is_in_memory {
            settings.set("persistence", "none");
        } else if rng.percent(10) {
            settings.set("save", "2 1");
        }
        if spec.has_archive {
            settings.set("archive-dir", ARCHIVE_DIR);
            settings.set("archive-timeout", 1);
        }
        let policies: &[&str] = match spec.eviction {
            Eviction::Off => return settings,
            Eviction::Volatile => {
                &["volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl", "noeviction"]
            }
            Eviction::AllKeys => &["allkeys-lru", "allkeys-lfu", "allkeys-random"],
        };
        settings.set("maxmemory-policy", rng.choose(policies));
        settings.set("maxmemory", rng.choose(&["200kb", "400kb"]));
        settings
    }

    #[expect(clippy::needless_pass_by_value, reason = "most values are numbers")]
    pub fn set(&mut self, name: &'static str, value: impl ToString) {
        self.directives.insert(name, value.to_string());
    }

    /// Builds the configuration for the machine with address `ip`.
    pub fn to_config(&self, ip: &str) -> Config {
        let port = PORT.to_string();
        let fixed = [
            ("bind", "0.0.0.0"),
            ("port", &port),
            ("dir", DATA_DIR),
            ("cluster-announce-ip", ip),
            ("protected-mode", "no"),
            ("enable-debug-command", "yes"),
            ("tcp-keepalive", "0"),
            // A script runs a million instructions per simulated millisecond.
            ("script-time-limit", "10"),
            // turmoil does not retransmit, so a partition can stall a connection until it times
            // out. The default is longer than the liveness checks wait.
            ("repl-timeout", "15"),
        ];
        let drawn = self.directives.iter().map(|(name, value)| (*name, value.as_str()));
        let flags = fixed.into_iter().chain(drawn);
        let flags: Vec<String> =
            flags.flat_map(|(name, value)| [format!("--{name}"), value.to_owned()]).collect();
        Config::from_flags(&flags.iter().map(String::as_str).collect::<Vec<_>>())
            .expect("the directives are valid")
    }
}

fn random_limits(rng: &mut Random) -> SizeLimits {
    let SizeLimits { log, replication, migration, scripts, buffers, search } =
        SizeLimits::default();
    SizeLimits {
        search: random_search_limits(&mut rng.clone(), search),
        log: LogOptions {
            spare_bytes: *rng.choose(&[0, 32 << 10, log.spare_bytes]),
            cache_bytes: *rng.choose(&[1, 4 << 10, log.cache_bytes]),
            deferred_bytes: *rng.choose(&[1, 300, log.deferred_bytes]),
            ..log
        },
        replication: ReplicationLimits {
            entries_per_append: *rng.choose(&[2, 8, replication.entries_per_append]),
            message_bytes: *rng.choose(&[512, 4 << 10, replication.message_bytes]),
            snapshot_chunk_bytes: *rng.choose(&[64, 4 << 10, replication.snapshot_chunk_bytes]),
            ..replication
        },
        migration: MigrationLimits {
            chunk_work: *rng.choose(&[8, 100, migration.chunk_work]),
            window_bytes: *rng.choose(&[2 << 10, 32 << 10, migration.window_bytes]),
            tail_bytes: *rng.choose(&[256, 8 << 10, migration.tail_bytes]),
            // At the default, the smallest tail takes 50 s to grow to the default tail.
            tail_doubling_interval: migration.tail_doubling_interval / 5,
        },
        scripts: ScriptLimits { entry_bytes: *rng.choose(&[1, 700, scripts.entry_bytes]) },
        // The replies of the workloads are short.
        buffers: BufferBudgets { partial_reply_bytes: 64, ..buffers },
    }
}

fn random_search_limits(rng: &mut Random, defaults: SearchLimits) -> SearchLimits {
    SearchLimits {
        inline_max: *rng.choose(&[Duration::ZERO, Duration::ZERO, defaults.inline_max]),
        backlog_keys: *rng.choose(&[1, 8, defaults.backlog_keys]),
        cached_bytes_min: *rng.choose(&[0, 0, defaults.cached_bytes_min]),
        delay_max: Duration::from_millis(*rng.choose(&[0, 3, 30])),
    }
}
