//! Every metric, declared once: its name, what it does and what it is.
//!
//! What is sent to Prometheus, the alert rules and the dashboard in `deploy/monitoring/` are made from these.

/// What a metric does.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// It goes up and down.
    Gauge,
    /// It only grows, but for restarts and `CONFIG RESETSTAT`. Its samples get `_total` behind their name.
    Counter,
    /// It counts by size.
    Histogram,
}

/// A metric.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    /// Its name.
    pub name: &'static str,
    /// What it does.
    pub kind: Kind,
    /// What it is, for people.
    pub help: &'static str,
}

/// Metrics that are a field of INFO, which is named first.
pub(super) type Fields = &'static [(&'static str, Metric)];

const fn gauge(name: &'static str, help: &'static str) -> Metric {
    Metric { name, kind: Kind::Gauge, help }
}

const fn counter(name: &'static str, help: &'static str) -> Metric {
    Metric { name, kind: Kind::Counter, help }
}

pub(super) const FIELDS: Fields = &[
    ("uptime_in_seconds", gauge("redis_uptime_in_seconds", "Time since the node's start")),
    ("connected_clients", gauge("redis_connected_clients", "Connections of clients")),
    ("maxclients", gauge("redis_max_clients", "Connections that are let in")),
    ("blocked_clients", gauge("redis_blocked_clients", "Clients that wait for a key or a pause")),
    ("pubsub_clients", gauge("redis_pubsub_clients", "Clients that listen to channels")),
    ("watching_clients", gauge("redis_watching_clients", "Clients that watch keys")),
    ("tracking_clients", gauge("redis_tracking_clients", "Clients that cache what they read")),
    ("total_connections_received", counter("redis_connections_received", "Connections accepted")),
    ("rejected_connections", counter("redis_rejected_connections", "Connections refused")),
    ("total_commands_processed", counter("redis_commands_processed", "Commands that have run")),
    ("total_net_input_bytes", counter("redis_net_input_bytes", "Bytes received from clients")),
    ("total_net_output_bytes", counter("redis_net_output_bytes", "Bytes sent to clients")),
    ("used_memory", gauge("redis_memory_used_bytes", "Memory that is allocated")),
    ("used_memory_rss", gauge("redis_memory_used_rss_bytes", "Memory that the system counts")),
    ("used_memory_peak", gauge("redis_memory_used_peak_bytes", "The most memory that was used")),
    ("used_memory_dataset", gauge("redis_memory_used_dataset_bytes", "Memory that holds data")),
    ("used_memory_startup", gauge("redis_memory_used_startup_bytes", "Memory used without data")),
    ("maxmemory", gauge("redis_memory_max_bytes", "The limit of memory; 0 for none")),
    (
        "mem_fragmentation_ratio",
        gauge(
            "redis_mem_fragmentation_ratio",
            "Memory that the system counts by what is allocated",
        ),
    ),
    ("keyspace_hits", counter("redis_keyspace_hits", "Reads that have found their key")),
    ("keyspace_misses", counter("redis_keyspace_misses", "Reads that have not")),
    ("expired_keys", counter("redis_expired_keys", "Keys removed since their time had come")),
    ("evicted_keys", counter("redis_evicted_keys", "Keys removed to make room")),
    ("pubsub_channels", gauge("redis_pubsub_channels", "Channels that somebody listens to")),
    ("pubsub_patterns", gauge("redis_pubsub_patterns", "Patterns that somebody listens to")),
    ("used_cpu_user", counter("redis_cpu_user_seconds", "Processor time in the program")),
    ("used_cpu_sys", counter("redis_cpu_sys_seconds", "Processor time in the kernel")),
    ("loading", gauge("redis_loading_dump_file", "1 while the data is being read after a start")),
    ("connected_slaves", gauge("redis_connected_slaves", "Followers that a leader has")),
    (
        "rdb_bgsave_in_progress",
        gauge("redis_rdb_bgsave_in_progress", "1 while a snapshot is written"),
    ),
    (
        "rdb_last_save_time",
        gauge("redis_rdb_last_save_timestamp_seconds", "When the last snapshot was taken"),
    ),
    (
        "rdb_last_bgsave_status",
        gauge("redis_rdb_last_bgsave_status", "0 if the last snapshot has failed"),
    ),
    (
        "aof_last_write_status",
        gauge("redis_aof_last_write_status", "0 if the log cannot be written"),
    ),
    (
        "quoris_term",
        gauge("quoris_term", "The term of the shard's log: it grows with each election"),
    ),
    ("quoris_voters", gauge("quoris_voters", "Nodes whose word counts in the shard")),
    ("quoris_last_index", gauge("quoris_last_index", "The last entry in the node's log")),
    ("quoris_commit_index", gauge("quoris_commit_index", "The last entry known to be committed")),
    ("quoris_applied_index", gauge("quoris_applied_index", "The last entry that was applied")),
    ("quoris_entries_proposed", counter("quoris_entries_proposed", "Entries proposed by the node")),
    ("quoris_draining", gauge("quoris_draining", "1 if the node was told to lead nothing")),
    ("quoris_nodes_wrong", gauge("quoris_nodes_wrong", "Replicas whose state is not the shard's")),
    (
        "quoris_nodes_at_odds",
        gauge("quoris_nodes_at_odds", "Replicas that differ, and nobody can tell which is right"),
    ),
    ("quoris_archive_status", gauge("quoris_archive_status", "0 if the archive cannot be written")),
    (
        "quoris_archive_lag",
        gauge("quoris_archive_lag", "Entries that the archive does not have yet"),
    ),
    (
        "quoris_disk_total_bytes",
        gauge("quoris_disk_total_bytes", "Size of the disk under the data"),
    ),
    ("quoris_disk_free_bytes", gauge("quoris_disk_free_bytes", "What can still be written there")),
];

/// Those that are a line of CLUSTER INFO.
pub(super) const CLUSTER_FIELDS: Fields = &[
    ("cluster_state", gauge("redis_cluster_state", "1 if the cluster serves what it is meant to")),
    ("cluster_slots_assigned", gauge("redis_cluster_slots_assigned", "Slots that a shard owns")),
    ("cluster_slots_ok", gauge("redis_cluster_slots_ok", "Slots whose leader answers")),
    ("cluster_slots_fail", gauge("redis_cluster_slots_fail", "Slots that nobody serves")),
    ("cluster_known_nodes", gauge("redis_cluster_known_nodes", "Nodes of the cluster")),
    ("cluster_size", gauge("redis_cluster_size", "Shards that own slots")),
    ("cluster_current_epoch", gauge("redis_cluster_current_epoch", "Changes of the topology")),
];

/// Declares metrics that are made for themselves: `NAME: metric;`.
macro_rules! singles {
    ($($name:ident: $metric:expr;)+) => {
        $(pub(super) const $name: Metric = $metric;)+
        const SINGLES: &[Metric] = &[$($name),+];
    };
}

singles! {
    UP: gauge("redis_up", "1 if the node answers");
    INSTANCE: gauge("redis_instance_info", "What the node is, in its labels");
    LEADS: gauge("quoris_leads", "1 if the node leads its shard");
    HAS_LEADER: gauge("quoris_has_leader", "1 if the node is, or is in contact with, a shard leader that has a quorum");
    FOLLOWER_UP: gauge("quoris_follower_up", "1 if the follower answers its leader, who says this");
    FOLLOWER_LAG: gauge("quoris_follower_lag", "Entries of the leader that its follower lacks");
    CERTIFICATE_END: gauge(
        "quoris_certificate_end_timestamp_seconds",
        "When the certificate expires that clients are shown"
    );
    DB_KEYS: gauge("redis_db_keys", "Keys by database");
    DB_EXPIRING: gauge("redis_db_keys_expiring", "Keys by database that will expire");
    CALLS: counter("redis_commands", "Calls by command");
    TIME: counter("redis_commands_duration_seconds", "Time spent by command");
    FAILED: counter("redis_commands_failed_calls", "Calls that have failed, by command");
    REJECTED: counter("redis_commands_rejected_calls", "Calls refused before they ran, by command");
    LATENCIES: Metric {
        name: "redis_commands_latencies_usec",
        kind: Kind::Histogram,
        help: "How long calls took, in microseconds, by command",
    };
    ERRORS: counter("redis_errors", "Error replies by code");
    CHORE_TIME: counter(
        "quoris_chore_seconds",
        "Time that clients had to wait for what the node does by itself"
    );
    CHORE_MAX: gauge("quoris_chore_seconds_max", "The longest such wait");
}

/// All of them.
pub fn all() -> impl Iterator<Item = &'static Metric> {
    let fields = FIELDS.iter().chain(CLUSTER_FIELDS).map(|(_, metric)| metric);
    fields.chain(SINGLES)
}
