//! The Prometheus alert rules.

use std::fmt::Write as _;

use super::query;

const INTRODUCTION: &str = "\
# Alert rules for Prometheus, for any number of clusters: `rule_files: [alerts.yaml]`.
#
# Generated from the metric definitions. To change a rule, edit
# node/serving/commands/tests/monitoring/alerts.rs and run
#
#   UPDATE_GOLDENFILES=1 cargo test -p quoris-commands monitoring::

groups:
  - name: quoris
    rules:
";

#[derive(Clone, Copy)]
enum Severity {
    /// Act now: clients are affected or data is at risk.
    Critical,
    /// Act within a day.
    Warning,
}
use Severity::{Critical, Warning};

struct Alert {
    name: &'static str,
    severity: Severity,
    expr: &'static str,
    /// How long `expr` must hold before the alert fires; empty for immediately.
    for_duration: &'static str,
    summary: &'static str,
    description: &'static str,
}

/// The expansion of `QUORIS_NODES` in an expression. It restricts `redis_*` series to Quoris nodes,
/// because a Redis server monitored by the same Prometheus has series with the same names.
const QUORIS_NODES: &str = "on (namespace, job, instance, port) quoris_voters";

/// Series that nodes do not export. They come from `cluster-cli backup push --metrics-file` and
/// kube-state-metrics.
const EXTERNAL_SERIES: [&str; 2] =
    ["quoris_backup_last_success_timestamp_seconds", "kube_cronjob_"];

const ALERTS: &[Alert] = &[
    Alert {
        name: "QuorisClusterDown",
        severity: Critical,
        // Kubernetes removes the scrape target of a pod that does not start, so `up` is absent.
        expr: "count by (namespace, job) (last_over_time(quoris_voters[1d])) unless count by (namespace, job) (quoris_voters)",
        for_duration: "1m",
        summary: "No node of {{ $labels.job }} reports metrics",
        description: "All processes are down, their pods do not start, or Prometheus cannot reach them. If the cluster was removed on purpose, silence this alert for a day.",
    },
    Alert {
        name: "QuorisProcessDown",
        severity: Critical,
        expr: "up == 0 and on (namespace, job, instance) last_over_time(quoris_voters[1d])",
        for_duration: "1m",
        summary: "{{ $labels.instance }} is not responding on its admin-port",
        description: "The process or its machine is down, or Prometheus cannot reach it. Shards stay available as long as they have a quorum.",
    },
    Alert {
        name: "QuorisNodeDown",
        severity: Critical,
        expr: "max by (namespace, job, follower) (quoris_follower_up) == 0",
        for_duration: "1m",
        summary: "Node {{ $labels.follower }} is not responding to the leader of its shard",
        description: "Restart the node or replace it; cluster-cli doctor prints the command. Until then its shard has reduced redundancy.",
    },
    Alert {
        name: "QuorisShardWithoutLeader",
        severity: Critical,
        expr: "max by (namespace, job, shard) (quoris_has_leader * on (namespace, job, instance, port) group_left (shard) redis_instance_info) == 0",
        for_duration: "15s",
        summary: "Shard {{ $labels.shard }} has no leader",
        description: "The shard has lost its quorum and is unavailable. Start the stopped nodes, or fix the network partition.",
    },
    Alert {
        name: "QuorisSlotsNotServed",
        severity: Critical,
        // A node that has not joined knows only itself, and reports no failed slots.
        expr: "min by (namespace, job) (redis_cluster_slots_fail and redis_cluster_known_nodes > 1 and QUORIS_NODES) > 0",
        for_duration: "15s",
        summary: "{{ $value }} slots of {{ $labels.job }} are not served",
        description: "A shard has no leader, or all of its nodes are down. cluster-cli check identifies the shard.",
    },
    Alert {
        name: "QuorisShardResumed",
        severity: Warning,
        expr: "last_over_time(quoris_resumed_seconds_ago[1h]) < 3600",
        for_duration: "",
        summary: "The shard of {{ $labels.instance }}, port {{ $labels.port }}, has resumed and may have lost data",
        description: "A quorum of its nodes restarted with persistence none. cluster-cli log events shows whether the shard resumed empty or from a remaining node.",
    },
    Alert {
        name: "QuorisReplicationLag",
        severity: Warning,
        expr: "quoris_follower_lag > ignoring (follower) group_left () (1000 + 30 * clamp_min(deriv(quoris_last_index[2m]), 0)) and quoris_follower_up == 1",
        for_duration: "5m",
        summary: "Follower {{ $labels.follower }} is {{ $value | humanize }} entries behind",
        description: "The follower lags by more than 30 seconds of writes and could not take over promptly. Its disk, CPU or network is too slow, or it is still catching up.",
    },
    Alert {
        name: "QuorisStandbyDown",
        severity: Warning,
        expr: "quoris_standbys_up == 0",
        for_duration: "2m",
        summary: "No node of site {{ $labels.site }} responds to {{ $labels.instance }}, port {{ $labels.port }}",
        description: "The shard has no current copy in that site. Check the link between the sites, and restart or add its nodes; cluster-cli doctor names them.",
    },
    Alert {
        name: "QuorisStandbyLag",
        severity: Warning,
        expr: "quoris_standby_lag_seconds > 10 and quoris_standbys_up > 0",
        for_duration: "5m",
        summary: "Site {{ $labels.site }} is {{ $value | humanizeDuration }} behind",
        description: "A promotion would lose the writes of that time. The link or the standbys are too slow for the write rate, or the site is still catching up.",
    },
    Alert {
        name: "QuorisFeedAlmostFull",
        severity: Warning,
        expr: "quoris_feed_stream_bytes > 0.8 * quoris_feed_stream_bytes_max",
        for_duration: "2m",
        summary: "The stream of the feed {{ $labels.feed }} is almost full",
        description: "A consumer group has stopped or cannot keep up; XINFO GROUPS shows which. At the limit, the feed refuses writes to its keys or drops records.",
    },
    Alert {
        name: "QuorisFeedBlocked",
        severity: Critical,
        expr: "quoris_feed_blocked == 1",
        for_duration: "30s",
        summary: "The feed {{ $labels.feed }} is full, and holds back writes to its keys",
        description: "Consume and acknowledge its stream, destroy the consumer group that lags, or drop the feed.",
    },
    Alert {
        name: "QuorisFrequentLeaderChanges",
        severity: Warning,
        expr: "changes(quoris_term[1h]) > 3 and quoris_is_leader == 1",
        for_duration: "",
        summary: "The shard led by {{ $labels.instance }}, port {{ $labels.port }}, has changed leaders {{ $value }} times in an hour",
        description: "Nodes are crashing or missing heartbeats. cluster-cli log events shows when and why.",
    },
    Alert {
        name: "QuorisMemoryAlmostFull",
        severity: Warning,
        expr: "redis_memory_used_dataset_bytes / (redis_memory_max_bytes > 0) > 0.9 and on (namespace, job, instance, port) redis_instance_info{maxmemory_policy=\"noeviction\", shard!=\"\"}",
        for_duration: "5m",
        summary: "{{ $labels.instance }}, port {{ $labels.port }}, uses {{ $value | humanizePercentage }} of its maxmemory",
        description: "At the limit, writes are rejected with -OOM. Raise maxmemory, add a shard, or set a maxmemory-policy that evicts keys.",
    },
    Alert {
        name: "QuorisOutOfMemory",
        severity: Critical,
        expr: "increase(redis_errors_total{err=\"OOM\"}[5m]) > 0 and QUORIS_NODES",
        for_duration: "",
        summary: "{{ $labels.instance }}, port {{ $labels.port }}, is out of memory and rejects writes",
        description: "The node has reached maxmemory and cannot evict keys. Raise the limit, add a shard, or set a maxmemory-policy. A lack of disk space causes the same error code.",
    },
    Alert {
        name: "QuorisDiskAlmostFull",
        severity: Critical,
        expr: "quoris_disk_free_bytes / quoris_disk_total_bytes < 0.1",
        for_duration: "5m",
        summary: "The disk of {{ $labels.instance }}, port {{ $labels.port }}, has {{ $value | humanizePercentage }} left",
        description: "A node with a full disk acknowledges no writes and steps down as leader. Free space or enlarge the disk.",
    },
    Alert {
        name: "QuorisOutOfDiskSpace",
        severity: Critical,
        expr: "quoris_disk_writable_bytes == 0",
        for_duration: "1m",
        summary: "{{ $labels.instance }}, port {{ $labels.port }}, has no disk space for more data",
        description: "A snapshot of more data would not fit. The shard rejects writes that add data, or this node falls behind. Delete keys, free space or enlarge the disk.",
    },
    Alert {
        name: "QuorisDiskFillingUp",
        severity: Warning,
        expr: "predict_linear(quoris_disk_free_bytes[6h], 86400) < 0 and quoris_disk_free_bytes / quoris_disk_total_bytes < 0.5",
        for_duration: "1h",
        summary: "The disk of {{ $labels.instance }}, port {{ $labels.port }}, will be full within a day",
        description: "The estimate is based on the last six hours. Check whether the data, an archive or other files on the disk are growing.",
    },
    Alert {
        name: "QuorisLogWriteFailure",
        severity: Critical,
        expr: "redis_aof_last_write_status == 0 and QUORIS_NODES",
        for_duration: "",
        summary: "{{ $labels.instance }}, port {{ $labels.port }}, cannot write its log",
        description: "The node has stepped down and acknowledges no writes. Its server log has the I/O error.",
    },
    Alert {
        name: "QuorisSnapshotFailure",
        severity: Warning,
        expr: "redis_rdb_last_bgsave_status == 0 and QUORIS_NODES",
        for_duration: "10m",
        summary: "{{ $labels.instance }}, port {{ $labels.port }}, cannot write snapshots",
        description: "The log cannot be compacted, so it grows and the next start takes longer. The usual cause is a full disk.",
    },
    Alert {
        name: "QuorisArchiveFailure",
        severity: Warning,
        expr: "quoris_archive_status == 0",
        for_duration: "10m",
        summary: "{{ $labels.instance }}, port {{ $labels.port }}, cannot write to archive-dir",
        description: "Point-in-time recovery past the last backup needs the archive. Once archive-backlog-size or the disk budget is reached, the archive will have a gap.",
    },
    Alert {
        name: "QuorisArchiveGap",
        severity: Warning,
        expr: "increase(quoris_archive_gaps_total[1h]) > 0",
        for_duration: "",
        summary: "{{ $labels.instance }}, port {{ $labels.port }}, has dropped log that was not archived",
        description: "Point-in-time recovery cannot pass a gap in the archive. Repair the archive, then take a new backup.",
    },
    Alert {
        name: "QuorisBackupTooOld",
        severity: Warning,
        expr: "time() - quoris_backup_last_success_timestamp_seconds > 26 * 3600",
        for_duration: "1h",
        summary: "{{ $labels.instance }} has pushed no backup to {{ $labels.repository }} for more than 26 hours",
        description: "cluster-cli backup push fails or does not run. journalctl -u quoris-backup shows its output.",
    },
    Alert {
        name: "QuorisBackupCronJobTooOld",
        severity: Warning,
        expr: "time() - (max by (namespace, cronjob) (kube_cronjob_status_last_successful_time{cronjob=~\".*quoris.*-backup\"}) or max by (namespace, cronjob) (kube_cronjob_created{cronjob=~\".*quoris.*-backup\"})) > 26 * 3600",
        for_duration: "1h",
        summary: "CronJob {{ $labels.namespace }}/{{ $labels.cronjob }} has pushed no backup for more than 26 hours",
        description: "The CronJob is suspended, or its jobs fail or cannot be scheduled. kubectl logs shows the output of the last job.",
    },
    Alert {
        name: "QuorisReplicaDivergence",
        severity: Critical,
        expr: "quoris_replicas_diverged + quoris_replicas_undecided > 0 and quoris_is_leader == 1",
        for_duration: "",
        summary: "{{ $value }} replicas of the shard led by {{ $labels.instance }}, port {{ $labels.port }}, have diverged",
        description: "A replica that differs from the quorum rebuilds itself. Investigate the cause; faulty memory is the most likely one.",
    },
    Alert {
        name: "QuorisCertificateExpiring",
        severity: Warning,
        expr: "quoris_certificate_expiry_timestamp_seconds - time() < 14 * 86400",
        for_duration: "1h",
        summary: "The certificate of {{ $labels.instance }}, port {{ $labels.port }}, expires in {{ $value | humanizeDuration }}",
        description: "Replace the certificate and key files. The node reloads them without a restart.",
    },
    Alert {
        name: "QuorisConnectionsRejected",
        severity: Warning,
        expr: "increase(redis_rejected_connections_total[5m]) > 0 and QUORIS_NODES",
        for_duration: "5m",
        summary: "{{ $labels.instance }}, port {{ $labels.port }}, rejects connections",
        description: "The node has probably reached maxclients. Raise the limit, or look for clients that leak connections.",
    },
    Alert {
        name: "QuorisNodeDrained",
        severity: Warning,
        expr: "quoris_draining == 1",
        for_duration: "1d",
        summary: "{{ $labels.instance }}, port {{ $labels.port }}, has been drained for a day",
        description: "If the maintenance is finished, run cluster-cli drain --undo.",
    },
];

/// Renders the rules file.
pub fn rules() -> String {
    let mut text = INTRODUCTION.to_owned();
    for Alert { name, severity, expr: template, for_duration, summary, description } in ALERTS {
        let expr = template.replace("QUORIS_NODES", QUORIS_NODES);
        let is_external =
            expr.starts_with("up ") || EXTERNAL_SERIES.iter().any(|series| expr.contains(series));
        assert!(is_external || !query::metrics_in(&expr).is_empty(), "{name} has no metric");
        let severity = match severity {
            Critical => "critical",
            Warning => "warning",
        };
        let mut line = |line: std::fmt::Arguments<'_>| {
            writeln!(text, "      {line}").expect("writing to a String cannot fail");
        };
        line(format_args!("- alert: {name}"));
        line(format_args!("  expr: {}", quoted(&expr)));
        if !for_duration.is_empty() {
            line(format_args!("  for: {for_duration}"));
        }
        line(format_args!("  labels:"));
        line(format_args!("    severity: {severity}"));
        line(format_args!("  annotations:"));
        line(format_args!("    summary: {}", quoted(summary)));
        line(format_args!("    description: {}", quoted(description)));
    }
    text
}

fn quoted(text: &str) -> String {
    format!("'{}'", text.replace('\'', "''"))
}
