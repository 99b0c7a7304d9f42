//! The curated dashboard panels, from the overview down to the details.

pub struct Panel {
    pub title: &'static str,
    /// The panel's description.
    pub help: &'static str,
    pub style: Style,
    /// A Grafana unit ID.
    pub unit: &'static str,
    /// Queries, each with its legend format.
    pub queries: &'static [(&'static str, &'static str)],
}

pub enum Style {
    /// A single value, with the thresholds for yellow and red.
    Number(f64, f64),
    /// A status label for 1 (healthy) and one for 0.
    Status(&'static str, &'static str),
    /// A single value without thresholds.
    Plain,
    TimeSeries,
    /// A state timeline that shows when each node's value was 1.
    Timeline(&'static str),
}
use Style::{Number, Plain, Status, TimeSeries, Timeline};

pub struct Row {
    pub title: &'static str,
    pub panels: &'static [Panel],
}

const NODE: &str = "{{instance}} {{port}}";

const fn stat_panel(
    title: &'static str,
    style: Style,
    unit: &'static str,
    queries: Queries,
) -> Panel {
    Panel { title, help: "", style, unit, queries }
}

const fn time_series(title: &'static str, unit: &'static str, queries: Queries) -> Panel {
    Panel { title, help: "", style: TimeSeries, unit, queries }
}

type Queries = &'static [(&'static str, &'static str)];

impl Panel {
    const fn help(mut self, help: &'static str) -> Panel {
        self.help = help;
        self
    }
}

pub const ROWS: &[Row] = &[
    Row {
        title: "Overview",
        panels: &[
            stat_panel(
                "Cluster",
                Status("serving", "down"),
                "none",
                &[("min(redis_cluster_state)", "")],
            ),
            stat_panel(
                "Alerts",
                Number(1.0, 1.0),
                "none",
                &[("count(ALERTS{job=\"$job\", alertname=~\"Quoris.*\", alertstate=\"firing\"}) or vector(0)", "")],
            )
            .help("Firing alerts from alerts.yaml."),
            stat_panel(
                "Nodes down",
                Number(1.0, 1.0),
                "none",
                &[("max(redis_cluster_known_nodes) - sum(redis_up)", "")],
            )
            .help("Cluster members that report no metrics."),
            stat_panel(
                "Unavailable slots",
                Number(1.0, 1.0),
                "none",
                &[("max(redis_cluster_slots_fail)", "")],
            ),
            stat_panel(
                "Commands per second",
                Plain,
                "short",
                &[("sum(rate(redis_commands_processed_total[$__rate_interval]))", "")],
            ),
            stat_panel(
                "p99 latency",
                Number(0.025, 0.25),
                "s",
                &[("histogram_quantile(0.99, sum by (le) (rate(quoris_request_duration_seconds_bucket[$__rate_interval])))", "")],
            ),
            stat_panel(
                "Highest memory usage",
                Number(0.8, 0.9),
                "percentunit",
                &[("max(redis_memory_used_dataset_bytes / (redis_memory_max_bytes > 0))", "")],
            )
            .help("Relative to maxmemory. Empty if no limit is set."),
            stat_panel(
                "Highest disk usage",
                Number(0.8, 0.9),
                "percentunit",
                &[("1 - min(quoris_disk_free_bytes / quoris_disk_total_bytes)", "")],
            ),
        ],
    },
    Row {
        title: "Clients",
        panels: &[
            time_series(
                "Commands per second",
                "ops",
                &[("rate(redis_commands_processed_total[$__rate_interval])", NODE)],
            ),
            time_series(
                "Request latency",
                "s",
                &[
                    ("histogram_quantile(0.5, sum by (le) (rate(quoris_request_duration_seconds_bucket[$__rate_interval])))", "p50"),
                    ("histogram_quantile(0.99, sum by (le) (rate(quoris_request_duration_seconds_bucket[$__rate_interval])))", "p99"),
                    ("histogram_quantile(0.999, sum by (le) (rate(quoris_request_duration_seconds_bucket[$__rate_interval])))", "p99.9"),
                ],
            )
            .help("A request is a command or a pipeline. Its latency includes the commit."),
            time_series(
                "Where the time goes (p99)",
                "s",
                &[("max by (stage) (histogram_quantile(0.99, rate(quoris_stage_duration_seconds_bucket[$__rate_interval])) >= 0)", "{{stage}}")],
            )
            .help("The slowest node in each stage. A slow disk raises sync, and a slow link raises replicate but not sync. Forward includes the other stages."),
            time_series(
                "Log sync (p99)",
                "s",
                &[("histogram_quantile(0.99, rate(quoris_stage_duration_seconds_bucket{stage=\"sync\"}[$__rate_interval]))", NODE)],
            ),
            time_series(
                "Time by command",
                "percentunit",
                &[("topk(10, sum by (cmd) (rate(redis_commands_duration_seconds_total[$__rate_interval])))", "{{cmd}}")],
            )
            .help("100% is one CPU core."),
            time_series(
                "Errors per second",
                "ops",
                &[("sum by (err) (rate(redis_errors_total[$__rate_interval]))", "{{err}}")],
            ),
            time_series(
                "Connections",
                "short",
                &[("redis_connected_clients", NODE)],
            ),
            time_series(
                "Keyspace hit ratio",
                "percentunit",
                &[("sum(rate(redis_keyspace_hits_total[$__rate_interval])) / (sum(rate(redis_keyspace_hits_total[$__rate_interval])) + sum(rate(redis_keyspace_misses_total[$__rate_interval])))", "hits")],
            ),
        ],
    },
    Row {
        title: "Shards",
        panels: &[
            Panel {
                title: "Leadership",
                help: "Each shard has one leader. A gap on all of a shard's nodes is a period \
                 without one.",
                style: Timeline("leader"),
                unit: "none",
                queries: &[("quoris_is_leader", NODE)],
            },
            time_series(
                "Replication lag (entries)",
                "short",
                &[("quoris_follower_lag", "{{follower}}")],
            ),
            time_series(
                "Elections",
                "short",
                &[("max by (shard) (changes(quoris_term[$__rate_interval]) * on (instance, port) group_left (shard) redis_instance_info)", "{{shard}}")],
            ),
            time_series(
                "Log entries per second",
                "ops",
                &[("rate(quoris_entries_proposed_total[$__rate_interval])", NODE)],
            )
            .help("One entry holds a batch of writes from concurrent clients."),
            time_series(
                "Standby sites: lag",
                "s",
                &[("max by (site) (quoris_standby_lag_seconds)", "{{site}}")],
            )
            .help("A promotion would lose the writes of this time."),
            time_series(
                "Feeds: stream usage",
                "percentunit",
                &[("max by (feed) (quoris_feed_stream_bytes / quoris_feed_stream_bytes_max)", "{{feed}}")],
            )
            .help("At 100%, a feed refuses writes to its keys or drops records."),
            time_series(
                "Feeds: undelivered records",
                "short",
                &[("sum by (feed) (quoris_feed_outbox_items)", "{{feed}}")],
            ),
        ],
    },
    Row {
        title: "Hosts",
        panels: &[
            time_series("Memory", "bytes", &[("redis_memory_used_bytes", NODE)]),
            time_series(
                "CPU",
                "percentunit",
                &[("rate(redis_cpu_user_seconds_total[$__rate_interval]) + rate(redis_cpu_sys_seconds_total[$__rate_interval])", NODE)],
            )
            .help("100% is one CPU core. A node executes commands on a single core."),
            time_series("Free disk space", "bytes", &[("quoris_disk_free_bytes", NODE)]),
            time_series(
                "Network",
                "Bps",
                &[
                    ("sum(rate(redis_net_input_bytes_total[$__rate_interval]))", "from clients"),
                    ("sum(rate(redis_net_output_bytes_total[$__rate_interval]))", "to clients"),
                ],
            ),
            time_series("Keys", "short", &[("sum by (instance, port) (redis_db_keys)", NODE)]),
            time_series(
                "Expired and evicted keys per second",
                "ops",
                &[
                    ("sum(rate(redis_expired_keys_total[$__rate_interval]))", "expired"),
                    ("sum(rate(redis_evicted_keys_total[$__rate_interval]))", "evicted"),
                ],
            ),
        ],
    },
];
