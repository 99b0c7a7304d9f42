//! The curated dashboard panels, from the overview down to the details.

pub struct Panel {
    pub title: &'static str,
    /// The panel's description.
    pub help: &'static str,
    pub look: Look,
    /// A Grafana unit ID.
    pub unit: &'static str,
    /// Queries, each with its legend format.
    pub queries: &'static [(&'static str, &'static str)],
}

pub enum Look {
    /// A single value, with the thresholds for yellow and red.
    Number(f64, f64),
    /// A status label for 1 (healthy) and one for 0.
    Words(&'static str, &'static str),
    /// A single value without thresholds.
    Plain,
    Curves,
    /// A state timeline that shows when each node's value was 1.
    Spans(&'static str),
}
use Look::{Curves, Number, Plain, Spans, Words};

pub struct Row {
    pub title: &'static str,
    pub panels: &'static [Panel],
}

const NODE: &str = "{{instance}} {{port}}";

const fn number(title: &'static str, look: Look, unit: &'static str, queries: Queries) -> Panel {
    Panel { title, help: "", look, unit, queries }
}

const fn curves(title: &'static str, unit: &'static str, queries: Queries) -> Panel {
    Panel { title, help: "", look: Curves, unit, queries }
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
            number(
                "Cluster",
                Words("serving", "down"),
                "none",
                &[("min(redis_cluster_state)", "")],
            ),
            number(
                "Alerts",
                Number(1.0, 1.0),
                "none",
                &[("count(ALERTS{job=\"$job\", alertname=~\"Quoris.*\", alertstate=\"firing\"}) or vector(0)", "")],
            )
            .help("Firing alerts from alerts.yaml."),
            number(
                "Nodes down",
                Number(1.0, 1.0),
                "none",
                &[("max(redis_cluster_known_nodes) - sum(redis_up)", "")],
            )
            .help("Cluster members that report no metrics."),
            number(
                "Unavailable slots",
                Number(1.0, 1.0),
                "none",
                &[("max(redis_cluster_slots_fail)", "")],
            ),
            number(
                "Commands per second",
                Plain,
                "short",
                &[("sum(rate(redis_commands_processed_total[$__rate_interval]))", "")],
            ),
            number(
                "p99 latency",
                Number(10_000.0, 100_000.0),
                "µs",
                &[("histogram_quantile(0.99, sum by (le) (rate(redis_commands_latencies_usec_bucket[$__rate_interval])))", "")],
            ),
            number(
                "Highest memory usage",
                Number(0.8, 0.9),
                "percentunit",
                &[("max(redis_memory_used_bytes / (redis_memory_max_bytes > 0))", "")],
            )
            .help("Relative to maxmemory. Empty if no limit is set."),
            number(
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
            curves(
                "Commands per second",
                "ops",
                &[("rate(redis_commands_processed_total[$__rate_interval])", NODE)],
            ),
            curves(
                "Command latency",
                "µs",
                &[
                    ("histogram_quantile(0.5, sum by (le) (rate(redis_commands_latencies_usec_bucket[$__rate_interval])))", "p50"),
                    ("histogram_quantile(0.99, sum by (le) (rate(redis_commands_latencies_usec_bucket[$__rate_interval])))", "p99"),
                    ("histogram_quantile(0.999, sum by (le) (rate(redis_commands_latencies_usec_bucket[$__rate_interval])))", "p99.9"),
                ],
            ),
            curves(
                "Time by command",
                "percentunit",
                &[("topk(10, sum by (cmd) (rate(redis_commands_duration_seconds_total[$__rate_interval])))", "{{cmd}}")],
            )
            .help("100% is one CPU core."),
            curves(
                "Errors per second",
                "ops",
                &[("sum by (err) (rate(redis_errors_total[$__rate_interval]))", "{{err}}")],
            ),
            curves(
                "Connections",
                "short",
                &[("redis_connected_clients", NODE)],
            ),
            curves(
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
                look: Spans("leader"),
                unit: "none",
                queries: &[("quoris_leads", NODE)],
            },
            curves(
                "Replication lag (entries)",
                "short",
                &[("quoris_follower_lag", "{{follower}}")],
            ),
            curves(
                "Elections",
                "short",
                &[("max by (shard) (changes(quoris_term[$__rate_interval]) * on (instance, port) group_left (shard) redis_instance_info)", "{{shard}}")],
            ),
            curves(
                "Log entries per second",
                "ops",
                &[("rate(quoris_entries_proposed_total[$__rate_interval])", NODE)],
            )
            .help("One entry holds a batch of writes from concurrent clients."),
        ],
    },
    Row {
        title: "Hosts",
        panels: &[
            curves("Memory", "bytes", &[("redis_memory_used_bytes", NODE)]),
            curves(
                "CPU",
                "percentunit",
                &[("rate(redis_cpu_user_seconds_total[$__rate_interval]) + rate(redis_cpu_sys_seconds_total[$__rate_interval])", NODE)],
            )
            .help("100% is one CPU core. A node executes commands on a single core."),
            curves("Free disk space", "bytes", &[("quoris_disk_free_bytes", NODE)]),
            curves(
                "Network",
                "Bps",
                &[
                    ("sum(rate(redis_net_input_bytes_total[$__rate_interval]))", "from clients"),
                    ("sum(rate(redis_net_output_bytes_total[$__rate_interval]))", "to clients"),
                ],
            ),
            curves("Keys", "short", &[("sum by (instance, port) (redis_db_keys)", NODE)]),
            curves(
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
