# Alert rules for Prometheus, for any number of clusters: `rule_files: [alerts.yaml]`.
#
# Generated from the metric definitions. To change a rule, edit
# node/serving/commands/tests/monitoring/alerts.rs and run
#
#   UPDATE_GOLDENFILES=1 cargo test -p quoris-commands monitoring::

groups:
  - name: quoris
    rules:
      - alert: QuorisClusterDown
        expr: 'count by (namespace, job) (last_over_time(quoris_voters[1d])) unless count by (namespace, job) (quoris_voters)'
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'No node of {{ $labels.job }} reports metrics'
          description: 'All processes are down, their pods do not start, or Prometheus cannot reach them. If the cluster was removed on purpose, silence this alert for a day.'
      - alert: QuorisProcessDown
        expr: 'up == 0 and on (namespace, job, instance) last_over_time(quoris_voters[1d])'
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }} is not responding on its admin-port'
          description: 'The process or its machine is down, or Prometheus cannot reach it. Shards stay available as long as they have a quorum.'
      - alert: QuorisNodeDown
        expr: 'max by (namespace, job, follower) (quoris_follower_up) == 0'
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: 'Node {{ $labels.follower }} is not responding to the leader of its shard'
          description: 'Restart the node or replace it; cluster-cli doctor prints the command. Until then its shard has reduced redundancy.'
      - alert: QuorisShardWithoutLeader
        expr: 'max by (namespace, job, shard) (quoris_has_leader * on (namespace, job, instance, port) group_left (shard) redis_instance_info) == 0'
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: 'Shard {{ $labels.shard }} has no leader'
          description: 'The shard has lost its quorum and is unavailable. Start the stopped nodes, or fix the network partition.'
      - alert: QuorisSlotsNotServed
        expr: 'min by (namespace, job) (redis_cluster_slots_fail and redis_cluster_known_nodes > 1 and on (namespace, job, instance, port) quoris_voters) > 0'
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: '{{ $value }} slots of {{ $labels.job }} are not served'
          description: 'A shard has no leader, or all of its nodes are down. cluster-cli check identifies the shard.'
      - alert: QuorisShardResumed
        expr: 'last_over_time(quoris_resumed_seconds_ago[1h]) < 3600'
        labels:
          severity: warning
        annotations:
          summary: 'The shard of {{ $labels.instance }}, port {{ $labels.port }}, has resumed and may have lost data'
          description: 'A quorum of its nodes restarted with persistence none. cluster-cli log events shows whether the shard resumed empty or from a remaining node.'
      - alert: QuorisReplicationLag
        expr: 'quoris_follower_lag > ignoring (follower) group_left () (1000 + 30 * clamp_min(deriv(quoris_last_index[2m]), 0)) and quoris_follower_up == 1'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Follower {{ $labels.follower }} is {{ $value | humanize }} entries behind'
          description: 'The follower lags by more than 30 seconds of writes and could not take over promptly. Its disk, CPU or network is too slow, or it is still catching up.'
      - alert: QuorisStandbyDown
        expr: 'quoris_standbys_up == 0'
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'No node of site {{ $labels.site }} responds to {{ $labels.instance }}, port {{ $labels.port }}'
          description: 'The shard has no current copy in that site. Check the link between the sites, and restart or add its nodes; cluster-cli doctor names them.'
      - alert: QuorisStandbyLag
        expr: 'quoris_standby_lag_seconds > 10 and quoris_standbys_up > 0'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: 'Site {{ $labels.site }} is {{ $value | humanizeDuration }} behind'
          description: 'A promotion would lose the writes of that time. The link or the standbys are too slow for the write rate, or the site is still catching up.'
      - alert: QuorisFeedAlmostFull
        expr: 'quoris_feed_stream_bytes > 0.8 * quoris_feed_stream_bytes_max'
        for: 2m
        labels:
          severity: warning
        annotations:
          summary: 'The stream of the feed {{ $labels.feed }} is almost full'
          description: 'A consumer group has stopped or cannot keep up; XINFO GROUPS shows which. At the limit, the feed refuses writes to its keys or drops records.'
      - alert: QuorisFeedBlocked
        expr: 'quoris_feed_blocked == 1'
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: 'The feed {{ $labels.feed }} is full, and holds back writes to its keys'
          description: 'Consume and acknowledge its stream, destroy the consumer group that lags, or drop the feed.'
      - alert: QuorisFrequentLeaderChanges
        expr: 'changes(quoris_term[1h]) > 3 and quoris_is_leader == 1'
        labels:
          severity: warning
        annotations:
          summary: 'The shard led by {{ $labels.instance }}, port {{ $labels.port }}, has changed leaders {{ $value }} times in an hour'
          description: 'Nodes are crashing or missing heartbeats. cluster-cli log events shows when and why.'
      - alert: QuorisMemoryAlmostFull
        expr: 'redis_memory_used_dataset_bytes / (redis_memory_max_bytes > 0) > 0.9 and on (namespace, job, instance, port) redis_instance_info{maxmemory_policy="noeviction", shard!=""}'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }}, port {{ $labels.port }}, uses {{ $value | humanizePercentage }} of its maxmemory'
          description: 'At the limit, writes are rejected with -OOM. Raise maxmemory, add a shard, or set a maxmemory-policy that evicts keys.'
      - alert: QuorisOutOfMemory
        expr: 'increase(redis_errors_total{err="OOM"}[5m]) > 0 and on (namespace, job, instance, port) quoris_voters'
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }}, port {{ $labels.port }}, is out of memory and rejects writes'
          description: 'The node has reached maxmemory and cannot evict keys. Raise the limit, add a shard, or set a maxmemory-policy. A lack of disk space causes the same error code.'
      - alert: QuorisDiskAlmostFull
        expr: 'quoris_disk_free_bytes / quoris_disk_total_bytes < 0.1'
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: 'The disk of {{ $labels.instance }}, port {{ $labels.port }}, has {{ $value | humanizePercentage }} left'
          description: 'A node with a full disk acknowledges no writes and steps down as leader. Free space or enlarge the disk.'
      - alert: QuorisOutOfDiskSpace
        expr: 'quoris_disk_writable_bytes == 0'
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }}, port {{ $labels.port }}, has no disk space for more data'
          description: 'A snapshot of more data would not fit. The shard rejects writes that add data, or this node falls behind. Delete keys, free space or enlarge the disk.'
      - alert: QuorisDiskFillingUp
        expr: 'predict_linear(quoris_disk_free_bytes[6h], 86400) < 0 and quoris_disk_free_bytes / quoris_disk_total_bytes < 0.5'
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: 'The disk of {{ $labels.instance }}, port {{ $labels.port }}, will be full within a day'
          description: 'The estimate is based on the last six hours. Check whether the data, an archive or other files on the disk are growing.'
      - alert: QuorisLogWriteFailure
        expr: 'redis_aof_last_write_status == 0 and on (namespace, job, instance, port) quoris_voters'
        labels:
          severity: critical
        annotations:
          summary: '{{ $labels.instance }}, port {{ $labels.port }}, cannot write its log'
          description: 'The node has stepped down and acknowledges no writes. Its server log has the I/O error.'
      - alert: QuorisSnapshotFailure
        expr: 'redis_rdb_last_bgsave_status == 0 and on (namespace, job, instance, port) quoris_voters'
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }}, port {{ $labels.port }}, cannot write snapshots'
          description: 'The log cannot be compacted, so it grows and the next start takes longer. The usual cause is a full disk.'
      - alert: QuorisArchiveFailure
        expr: 'quoris_archive_status == 0'
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }}, port {{ $labels.port }}, cannot write to archive-dir'
          description: 'Point-in-time recovery past the last backup needs the archive. Once archive-backlog-size or the disk budget is reached, the archive will have a gap.'
      - alert: QuorisArchiveGap
        expr: 'increase(quoris_archive_gaps_total[1h]) > 0'
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }}, port {{ $labels.port }}, has dropped log that was not archived'
          description: 'Point-in-time recovery cannot pass a gap in the archive. Repair the archive, then take a new backup.'
      - alert: QuorisBackupTooOld
        expr: 'time() - quoris_backup_last_success_timestamp_seconds > 26 * 3600'
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }} has pushed no backup to {{ $labels.repository }} for more than 26 hours'
          description: 'cluster-cli backup push fails or does not run. journalctl -u quoris-backup shows its output.'
      - alert: QuorisBackupCronJobTooOld
        expr: 'time() - (max by (namespace, cronjob) (kube_cronjob_status_last_successful_time{cronjob=~".*quoris.*-backup"}) or max by (namespace, cronjob) (kube_cronjob_created{cronjob=~".*quoris.*-backup"})) > 26 * 3600'
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: 'CronJob {{ $labels.namespace }}/{{ $labels.cronjob }} has pushed no backup for more than 26 hours'
          description: 'The CronJob is suspended, or its jobs fail or cannot be scheduled. kubectl logs shows the output of the last job.'
      - alert: QuorisReplicaDivergence
        expr: 'quoris_replicas_diverged + quoris_replicas_undecided > 0 and quoris_is_leader == 1'
        labels:
          severity: critical
        annotations:
          summary: '{{ $value }} replicas of the shard led by {{ $labels.instance }}, port {{ $labels.port }}, have diverged'
          description: 'A replica that differs from the quorum rebuilds itself. Investigate the cause; faulty memory is the most likely one.'
      - alert: QuorisCertificateExpiring
        expr: 'quoris_certificate_expiry_timestamp_seconds - time() < 14 * 86400'
        for: 1h
        labels:
          severity: warning
        annotations:
          summary: 'The certificate of {{ $labels.instance }}, port {{ $labels.port }}, expires in {{ $value | humanizeDuration }}'
          description: 'Replace the certificate and key files. The node reloads them without a restart.'
      - alert: QuorisConnectionsRejected
        expr: 'increase(redis_rejected_connections_total[5m]) > 0 and on (namespace, job, instance, port) quoris_voters'
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }}, port {{ $labels.port }}, rejects connections'
          description: 'The node has probably reached maxclients. Raise the limit, or look for clients that leak connections.'
      - alert: QuorisNodeDrained
        expr: 'quoris_draining == 1'
        for: 1d
        labels:
          severity: warning
        annotations:
          summary: '{{ $labels.instance }}, port {{ $labels.port }}, has been drained for a day'
          description: 'If the maintenance is finished, run cluster-cli drain --undo.'
