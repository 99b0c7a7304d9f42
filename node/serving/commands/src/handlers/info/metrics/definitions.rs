//! The name, type and help text of every metric.
//!
//! The Prometheus endpoint and the alert rules and dashboard in `deploy/monitoring/` are generated
//! from these definitions.

use quoris_topology::format::ClusterSummary;

/// The Prometheus metric type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Gauge,
    /// Only increases, except at a restart or `CONFIG RESETSTAT`. Its samples have the suffix
    /// `_total`.
    Counter,
    Histogram,
}

/// A metric definition.
#[derive(Clone, Copy, Debug)]
pub struct Metric {
    pub name: &'static str,
    pub kind: Kind,
    pub help: &'static str,
}

/// Metrics that mirror an `INFO` field, each preceded by the field's name.
pub(super) type Fields = &'static [(&'static str, Metric)];

const fn gauge(name: &'static str, help: &'static str) -> Metric {
    Metric { name, kind: Kind::Gauge, help }
}

const fn counter(name: &'static str, help: &'static str) -> Metric {
    Metric { name, kind: Kind::Counter, help }
}

/// A metric that has the name of its `INFO` field.
const fn same_name(metric: Metric) -> (&'static str, Metric) {
    (metric.name, metric)
}

pub(super) const FIELDS: Fields = &[
    ("uptime_in_seconds", gauge("redis_uptime_in_seconds", "Time since the node started")),
    ("connected_clients", gauge("redis_connected_clients", "Connected clients")),
    ("maxclients", gauge("redis_max_clients", "Maximum number of clients")),
    ("blocked_clients", gauge("redis_blocked_clients", "Blocked or paused clients")),
    ("pubsub_clients", gauge("redis_pubsub_clients", "Clients with subscriptions")),
    ("watching_clients", gauge("redis_watching_clients", "Clients that watch keys")),
    ("tracking_clients", gauge("redis_tracking_clients", "Clients with tracking enabled")),
    ("search_number_of_indexes", gauge("redis_search_number_of_indexes", "Search indexes")),
    (
        "search_used_memory_indexes",
        gauge("redis_search_used_memory_indexes_bytes", "Memory of the search indexes"),
    ),
    same_name(gauge("quoris_search_backlog_keys", "Changed keys that have yet to be indexed")),
    same_name(gauge("quoris_search_building_indexes", "Search indexes that are being built")),
    same_name(gauge(
        "quoris_search_failed_indexes",
        "Search indexes that do not fit into memory, or have crashed the node",
    )),
    same_name(gauge("quoris_standalone_clients", "Clients of the standalone port")),
    same_name(gauge(
        "quoris_forwarding_connected",
        "1 while the standalone port has a stream to the leader of every shard",
    )),
    same_name(gauge(
        "quoris_forwarding_held_clients",
        "Standalone clients whose commands wait for a leader",
    )),
    same_name(counter(
        "quoris_forwarding_requests",
        "Requests forwarded to the leader, each with one or more commands",
    )),
    same_name(counter("quoris_forwarding_streams_opened", "Forwarding streams opened to a leader")),
    same_name(counter(
        "quoris_forwarding_recovered_requests",
        "Forwarded requests that were answered from stored replies after a failure",
    )),
    same_name(counter(
        "quoris_forwarding_failed_commands",
        "Forwarded commands that timed out, were stopped or lost their reply",
    )),
    same_name(counter(
        "quoris_transactions_committed",
        "Transactions across shards that this gateway has completed",
    )),
    same_name(counter(
        "quoris_transactions_conflicts",
        "Attempts of such transactions that found a key locked",
    )),
    same_name(counter(
        "quoris_transactions_aborted",
        "Attempts of such transactions that failed for another reason",
    )),
    same_name(counter(
        "quoris_transactions_lock_waits",
        "Times that an ordinary request found a key locked",
    )),
    same_name(gauge(
        "quoris_transactions_prepared_parts",
        "Parts of transactions that await their decision",
    )),
    same_name(gauge("quoris_transactions_stuck_parts", "Prepared parts whose decision is overdue")),
    same_name(gauge(
        "quoris_forwarding_stored_bytes",
        "Large replies that are stored until their gateway has received them",
    )),
    ("total_connections_received", counter("redis_connections_received", "Connections accepted")),
    ("rejected_connections", counter("redis_rejected_connections", "Connections rejected")),
    ("total_commands_processed", counter("redis_commands_processed", "Commands processed")),
    ("total_net_input_bytes", counter("redis_net_input_bytes", "Bytes received from clients")),
    ("total_net_output_bytes", counter("redis_net_output_bytes", "Bytes sent to clients")),
    ("used_memory", gauge("redis_memory_used_bytes", "Allocated memory")),
    ("used_memory_rss", gauge("redis_memory_used_rss_bytes", "Resident set size")),
    ("used_memory_peak", gauge("redis_memory_used_peak_bytes", "Peak allocated memory")),
    ("used_memory_dataset", gauge("redis_memory_used_dataset_bytes", "Memory used by data")),
    ("used_memory_startup", gauge("redis_memory_used_startup_bytes", "Memory used at startup")),
    ("maxmemory", gauge("redis_memory_max_bytes", "The maxmemory limit; 0 for none")),
    (
        "mem_fragmentation_ratio",
        gauge("redis_mem_fragmentation_ratio", "Ratio of resident set size to allocated memory"),
    ),
    ("keyspace_hits", counter("redis_keyspace_hits", "Successful key lookups")),
    ("keyspace_misses", counter("redis_keyspace_misses", "Failed key lookups")),
    ("expired_keys", counter("redis_expired_keys", "Keys deleted by expiration")),
    ("evicted_keys", counter("redis_evicted_keys", "Keys evicted because of maxmemory")),
    ("pubsub_channels", gauge("redis_pubsub_channels", "Channels with subscribers")),
    ("pubsub_patterns", gauge("redis_pubsub_patterns", "Patterns with subscribers")),
    ("used_cpu_user", counter("redis_cpu_user_seconds", "User CPU time")),
    ("used_cpu_sys", counter("redis_cpu_sys_seconds", "System CPU time")),
    ("loading", gauge("redis_loading_dump_file", "1 while data is loading at startup")),
    ("connected_slaves", gauge("redis_connected_slaves", "Followers and Redis replicas")),
    (
        "rdb_bgsave_in_progress",
        gauge("redis_rdb_bgsave_in_progress", "1 while a snapshot is written"),
    ),
    (
        "rdb_last_save_time",
        gauge("redis_rdb_last_save_timestamp_seconds", "Unix time of the last SAVE or BGSAVE"),
    ),
    (
        "rdb_last_bgsave_status",
        gauge("redis_rdb_last_bgsave_status", "0 if the last snapshot failed"),
    ),
    (
        "aof_last_write_status",
        gauge("redis_aof_last_write_status", "0 if the log cannot be written"),
    ),
    same_name(gauge("quoris_term", "Raft term of the shard; increases with each election")),
    same_name(gauge("quoris_voters", "Voting members of the shard")),
    same_name(gauge("quoris_last_index", "Index of the last log entry")),
    same_name(gauge("quoris_commit_index", "Index of the last committed entry")),
    same_name(gauge("quoris_applied_index", "Index of the last applied entry")),
    same_name(counter("quoris_entries_proposed", "Entries proposed by the node")),
    same_name(gauge("quoris_draining", "1 if the node is drained of leadership")),
    same_name(gauge(
        "quoris_resumed_seconds_ago",
        "Time since a shard without persistence resumed from this node",
    )),
    same_name(gauge("quoris_replicas_diverged", "Replicas that have diverged")),
    same_name(gauge(
        "quoris_replicas_undecided",
        "Replicas that differ without a quorum on any state",
    )),
    same_name(gauge("quoris_archive_status", "0 if the archive cannot be written")),
    same_name(gauge("quoris_archive_lag", "Applied entries not yet archived")),
    same_name(counter("quoris_archive_gaps", "Times that unarchived log was dropped")),
    same_name(gauge("quoris_disk_total_bytes", "Size of the data directory's file system")),
    same_name(gauge("quoris_disk_free_bytes", "Free space for the data directory")),
    same_name(gauge("quoris_disk_writable_bytes", "Data growth for which the disk has space")),
];

type ClusterValue = fn(&ClusterSummary) -> f64;

/// Metrics that mirror a `CLUSTER INFO` field.
pub(super) const CLUSTER_FIELDS: &[(ClusterValue, Metric)] = &[
    (|cluster| cluster.is_ok.into(), gauge("redis_cluster_state", "1 if the cluster state is ok")),
    (
        |cluster| cluster.slots_assigned.into(),
        gauge("redis_cluster_slots_assigned", "Slots assigned to a shard"),
    ),
    (
        |cluster| cluster.slots_ok.into(),
        gauge("redis_cluster_slots_ok", "Slots with a responsive leader"),
    ),
    (
        |cluster| cluster.slots_failed.into(),
        gauge("redis_cluster_slots_fail", "Slots that are not served"),
    ),
    (|cluster| cluster.nodes as f64, gauge("redis_cluster_known_nodes", "Nodes in the cluster")),
    (|cluster| cluster.serving_shards as f64, gauge("redis_cluster_size", "Shards that own slots")),
    (
        |cluster| cluster.epoch.0 as f64,
        gauge("redis_cluster_current_epoch", "Current topology epoch"),
    ),
];

/// Declares metrics that are computed individually instead of from a field: `NAME: metric;`.
macro_rules! computed_metrics {
    ($($name:ident: $metric:expr;)+) => {
        $(pub(super) const $name: Metric = $metric;)+
        const COMPUTED_METRICS: &[Metric] = &[$($name),+];
    };
}

computed_metrics! {
    UP: gauge("redis_up", "1 if the node responds");
    INSTANCE: gauge("redis_instance_info", "Role, version and identity of the node, as labels");
    IS_LEADER: gauge("quoris_is_leader", "1 if the node leads its shard");
    HAS_LEADER: gauge("quoris_has_leader", "1 if the node is, or is in contact with, a shard leader that has a quorum");
    FOLLOWER_UP: gauge("quoris_follower_up", "1 if the follower responds; reported by its leader");
    FOLLOWER_LAG: gauge("quoris_follower_lag", "Replication lag of the follower, in log entries");
    STANDBYS_UP: gauge("quoris_standbys_up", "Nodes of the shard in a standby site that respond; reported by its leader");
    STANDBY_LAG: gauge("quoris_standby_lag_seconds", "Age of the oldest write of the shard that no node of a standby site has");
    CERTIFICATE_EXPIRY: gauge(
        "quoris_certificate_expiry_timestamp_seconds",
        "Unix time at which the TLS certificate for clients expires"
    );
    DB_KEYS: gauge("redis_db_keys", "Keys by database");
    DB_EXPIRING: gauge("redis_db_keys_expiring", "Keys with a TTL, by database");
    CALLS: counter("redis_commands", "Calls by command");
    COMMAND_DURATION: counter("redis_commands_duration_seconds", "Time spent by command");
    FAILED: counter("redis_commands_failed_calls", "Failed calls by command");
    REJECTED: counter("redis_commands_rejected_calls", "Calls rejected before execution, by command");
    LATENCIES: Metric {
        name: "redis_commands_latencies_usec",
        kind: Kind::Histogram,
        help: "Execution time in microseconds, by command",
    };
    REQUEST_DURATION: Metric {
        name: "quoris_request_duration_seconds",
        kind: Kind::Histogram,
        help: "Time from the arrival of a command or a pipeline until its last reply, including the commit",
    };
    STAGE_DURATION: Metric {
        name: "quoris_stage_duration_seconds",
        kind: Kind::Histogram,
        help: "Time that requests spend in the stages forward, wait, replicate, sync and apply",
    };
    FEED_OUTBOX: gauge("quoris_feed_outbox_items", "Records of a feed that the shard has yet to deliver; reported by its leader");
    FEED_BLOCKED: gauge("quoris_feed_blocked", "1 if the stream of a feed refuses the shard's records; reported by its leader");
    FEED_STREAM: gauge("quoris_feed_stream_bytes", "Memory of a feed's stream; 0 on the leaders of other shards");
    FEED_STREAM_MAX: gauge("quoris_feed_stream_bytes_max", "Limit on the memory of a feed's stream");
    FEED_DROPPED: counter("quoris_feed_dropped_records", "Records that a full feed has dropped on this shard");
    ERRORS: counter("redis_errors", "Error replies by code");
    BACKGROUND_TASK_TIME: counter(
        "quoris_background_task_seconds",
        "Time for which background tasks occupied the node thread"
    );
    BACKGROUND_STEP_MAX: gauge("quoris_background_task_seconds_max", "Longest single step of a background task");
}

/// Returns every metric definition.
pub fn all() -> impl Iterator<Item = &'static Metric> {
    let fields = FIELDS.iter().map(|(_, metric)| metric);
    fields.chain(CLUSTER_FIELDS.iter().map(|(_, metric)| metric)).chain(COMPUTED_METRICS)
}
