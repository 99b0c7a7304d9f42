# Unit tests of the alert rules: `promtool test rules deploy/monitoring/alerts.test.yaml`.

rule_files: [alerts.yaml]
evaluation_interval: 15s

tests:
  - name: a node fails and its shard stays available
    interval: 15s
    input_series:
      - series: up{job="quoris", instance="a:9121"}
        values: 1x40
      - series: up{job="quoris", instance="b:9121"}
        values: 1x10 0x30
      - series: quoris_voters{job="quoris", instance="a:9121", port="6379"}
        values: 3x40
      - series: quoris_voters{job="quoris", instance="b:9121", port="6379"}
        values: 3x10 stale
      - series: quoris_follower_up{job="quoris", instance="a:9121", port="6379", follower="b:6379"}
        values: 1x10 0x30
      - series: quoris_has_leader{job="quoris", instance="a:9121", port="6379"}
        values: 1x40
      - series: redis_instance_info{job="quoris", instance="a:9121", port="6379", shard="5e"}
        values: 1x40
      # An unrelated scrape target that has never exported Quoris metrics.
      - series: up{job="other", instance="c:80"}
        values: 0x40
    alert_rule_test:
      - { eval_time: 2m, alertname: QuorisProcessDown }
      - eval_time: 5m
        alertname: QuorisProcessDown
        exp_alerts:
          - exp_labels: { severity: critical, job: quoris, instance: "b:9121" }
            exp_annotations:
              summary: b:9121 is not responding on its admin-port
              description: The process or its machine is down, or Prometheus cannot reach it. Shards stay available as long as they have a quorum.
      - eval_time: 5m
        alertname: QuorisNodeDown
        exp_alerts:
          - exp_labels: { severity: critical, job: quoris, follower: "b:6379" }
            exp_annotations:
              summary: Node b:6379 is not responding to the leader of its shard
              description: "Restart the node or replace it; cluster-cli doctor prints the command. Until then its shard has reduced redundancy."
      - { eval_time: 5m, alertname: QuorisShardWithoutLeader }

  - name: a shard loses its leader for longer than an election takes
    interval: 15s
    input_series:
      - series: quoris_has_leader{job="quoris", instance="a:9121", port="6379"}
        values: 1x4 0x10
      - series: quoris_has_leader{job="quoris", instance="a:9121", port="6380"}
        values: 1x14
      - series: redis_instance_info{job="quoris", instance="a:9121", port="6379", shard="5e"}
        values: 1x14
      - series: redis_instance_info{job="quoris", instance="a:9121", port="6380", shard="7a"}
        values: 1x14
    alert_rule_test:
      - { eval_time: 1m, alertname: QuorisShardWithoutLeader }
      - eval_time: 3m
        alertname: QuorisShardWithoutLeader
        exp_alerts:
          - exp_labels: { severity: critical, job: quoris, shard: 5e }
            exp_annotations:
              summary: Shard 5e has no leader
              description: The shard has lost its quorum and is unavailable. Start the stopped nodes, or fix the network partition.

  - name: replication lag alerts above 30 seconds of writes
    interval: 15s
    input_series:
      - series: quoris_last_index{job="quoris", instance="a:9121", port="6379"}
        values: 0+15000x60
      - series: quoris_follower_lag{job="quoris", instance="a:9121", port="6379", follower="b:6379"}
        values: 20000x60
      - series: quoris_follower_lag{job="quoris", instance="a:9121", port="6379", follower="c:6379"}
        values: 50000x60
      - series: quoris_follower_up{job="quoris", instance="a:9121", port="6379", follower="b:6379"}
        values: 1x60
      - series: quoris_follower_up{job="quoris", instance="a:9121", port="6379", follower="c:6379"}
        values: 1x60
    alert_rule_test:
      - eval_time: 10m
        alertname: QuorisReplicationLag
        exp_alerts:
          - exp_labels: { severity: warning, job: quoris, instance: "a:9121", port: "6379", follower: "c:6379" }
            exp_annotations:
              summary: Follower c:6379 is 50k entries behind
              description: The follower lags by more than 30 seconds of writes and could not take over promptly. Its disk, CPU or network is too slow, or it is still catching up.

  - name: a standby site is reported as down or as behind, but not as both
    interval: 1m
    input_series:
      - series: quoris_standbys_up{job="quoris", instance="a:9121", port="6379", site="dr"}
        values: 0x10 1x10
      - series: quoris_standby_lag_seconds{job="quoris", instance="a:9121", port="6379", site="dr"}
        values: 90x21
    alert_rule_test:
      - eval_time: 10m
        alertname: QuorisStandbyDown
        exp_alerts:
          - exp_labels: { severity: warning, job: quoris, instance: "a:9121", port: "6379", site: dr }
            exp_annotations:
              summary: No node of site dr responds to a:9121, port 6379
              description: The shard has no current copy in that site. Check the link between the sites, and restart or add its nodes; cluster-cli doctor names them.
      - eval_time: 10m
        alertname: QuorisStandbyLag
      - eval_time: 20m
        alertname: QuorisStandbyLag
        exp_alerts:
          - exp_labels: { severity: warning, job: quoris, instance: "a:9121", port: "6379", site: dr }
            exp_annotations:
              summary: Site dr is 1m 30s behind
              description: A promotion would lose the writes of that time. The link or the standbys are too slow for the write rate, or the site is still catching up.

  - name: a feed alerts only on the leader that has its stream
    interval: 1m
    input_series:
      - series: quoris_feed_stream_bytes{job="quoris", instance="a:9121", port="6379", feed="orders"}
        values: 90x20
      - series: quoris_feed_stream_bytes_max{job="quoris", instance="a:9121", port="6379", feed="orders"}
        values: 100x20
      - series: quoris_feed_stream_bytes{job="quoris", instance="b:9121", port="6380", feed="orders"}
        values: 0x20
      - series: quoris_feed_stream_bytes_max{job="quoris", instance="b:9121", port="6380", feed="orders"}
        values: 100x20
    alert_rule_test:
      - eval_time: 10m
        alertname: QuorisFeedAlmostFull
        exp_alerts:
          - exp_labels: { severity: warning, job: quoris, instance: "a:9121", port: "6379", feed: orders }
            exp_annotations:
              summary: The stream of the feed orders is almost full
              description: A consumer group has stopped or cannot keep up; XINFO GROUPS shows which. At the limit, the feed refuses writes to its keys or drops records.

  - name: the memory alert fires only for Quoris nodes that cannot evict
    interval: 1m
    input_series:
      - series: redis_memory_used_dataset_bytes{job="quoris", instance="a:9121", port="6379"}
        values: 95x20
      - series: redis_memory_max_bytes{job="quoris", instance="a:9121", port="6379"}
        values: 100x20
      - series: redis_instance_info{job="quoris", instance="a:9121", port="6379", shard="5e", maxmemory_policy="noeviction"}
        values: 1x20
      - series: redis_memory_used_dataset_bytes{job="quoris", instance="b:9121", port="6379"}
        values: 95x20
      - series: redis_memory_max_bytes{job="quoris", instance="b:9121", port="6379"}
        values: 100x20
      - series: redis_instance_info{job="quoris", instance="b:9121", port="6379", shard="5e", maxmemory_policy="allkeys-lru"}
        values: 1x20
      - series: redis_memory_used_dataset_bytes{job="redis", instance="c:9121"}
        values: 95x20
      - series: redis_memory_max_bytes{job="redis", instance="c:9121"}
        values: 100x20
      - series: redis_instance_info{job="redis", instance="c:9121", maxmemory_policy="noeviction"}
        values: 1x20
    alert_rule_test:
      - eval_time: 10m
        alertname: QuorisMemoryAlmostFull
        exp_alerts:
          - exp_labels: { severity: warning, job: quoris, instance: "a:9121", port: "6379" }
            exp_annotations:
              summary: a:9121, port 6379, uses 95% of its maxmemory
              description: At the limit, writes are rejected with -OOM. Raise maxmemory, add a shard, or set a maxmemory-policy that evicts keys.

  - name: disk, log, divergence and certificate alerts
    interval: 1m
    input_series:
      - series: quoris_voters{job="quoris", instance="a:9121", port="6379"}
        values: 3x600
      - series: quoris_is_leader{job="quoris", instance="a:9121", port="6379"}
        values: 1x600
      - series: quoris_disk_total_bytes{job="quoris", instance="a:9121", port="6379"}
        values: 1000x600
      - series: quoris_disk_free_bytes{job="quoris", instance="a:9121", port="6379"}
        values: 600-1x600
      - series: redis_aof_last_write_status{job="quoris", instance="a:9121", port="6379"}
        values: 1x500 0x100
      - series: quoris_replicas_diverged{job="quoris", instance="a:9121", port="6379"}
        values: 0x500 1x100
      - series: quoris_replicas_undecided{job="quoris", instance="a:9121", port="6379"}
        values: 0x600
      - series: quoris_certificate_expiry_timestamp_seconds{job="quoris", instance="a:9121", port="6379"}
        values: 864000x600
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 8h
        exp_samples:
          - { labels: '{alertname="QuorisCertificateExpiring"}', value: 1 }
          - { labels: '{alertname="QuorisDiskFillingUp"}', value: 1 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 9h30m
        exp_samples:
          - { labels: '{alertname="QuorisCertificateExpiring"}', value: 1 }
          - { labels: '{alertname="QuorisDiskAlmostFull"}', value: 1 }
          - { labels: '{alertname="QuorisDiskFillingUp"}', value: 1 }
          - { labels: '{alertname="QuorisLogWriteFailure"}', value: 1 }
          - { labels: '{alertname="QuorisReplicaDivergence"}', value: 1 }

  - name: a shard without persistence resumes
    interval: 1m
    input_series:
      - series: quoris_resumed_seconds_ago{job="quoris", instance="a:9121", port="6379"}
        values: _x10 5+60x120
      # This node restarts again after it has resumed its shard.
      - series: quoris_resumed_seconds_ago{job="quoris", instance="b:9121", port="6379"}
        values: _x10 5 stale
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples:
          - { labels: '{alertname="QuorisShardResumed"}', value: 2 }
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 75m
        exp_samples: []

  - name: scheduled backups stop, or never succeed
    interval: 1m
    input_series:
      - series: quoris_backup_last_success_timestamp_seconds{instance="healthy", repository="s3://b/a"}
        values: 0+60x1800
      - series: quoris_backup_last_success_timestamp_seconds{instance="stopped", repository="s3://b/b"}
        values: 3600x1800
      - series: kube_cronjob_created{namespace="healthy", cronjob="quoris-backup"}
        values: 0x1800
      - series: kube_cronjob_status_last_successful_time{namespace="healthy", cronjob="quoris-backup"}
        values: 0+60x1800
      - series: kube_cronjob_created{namespace="stopped", cronjob="shop-quoris-backup"}
        values: 0x1800
      - series: kube_cronjob_status_last_successful_time{namespace="stopped", cronjob="shop-quoris-backup"}
        values: 3600x1800
      - series: kube_cronjob_created{namespace="never", cronjob="quoris-backup"}
        values: 0x1800
      - series: kube_cronjob_created{namespace="unrelated", cronjob="postgres-backup"}
        values: 0x1800
    promql_expr_test:
      - expr: ALERTS{alertstate="firing"}
        eval_time: 26h
        exp_samples: []
      - expr: count by (alertname, instance, namespace) (ALERTS{alertstate="firing"})
        eval_time: 29h
        exp_samples:
          - { labels: '{alertname="QuorisBackupTooOld", instance="stopped"}', value: 1 }
          - { labels: '{alertname="QuorisBackupCronJobTooOld", namespace="stopped"}', value: 1 }
          - { labels: '{alertname="QuorisBackupCronJobTooOld", namespace="never"}', value: 1 }

  - name: releases of one name in several namespaces
    interval: 15s
    input_series:
      - series: quoris_voters{namespace="healthy", job="quoris", instance="a:9121", port="6379"}
        values: 3x40
      - series: redis_cluster_slots_fail{namespace="healthy", job="quoris", instance="a:9121", port="6379"}
        values: 0x40
      - series: redis_cluster_known_nodes{namespace="healthy", job="quoris", instance="a:9121", port="6379"}
        values: 6x40
      - series: quoris_follower_up{namespace="healthy", job="quoris", instance="a:9121", port="6379", follower="f:6379"}
        values: 1x40
      - series: quoris_voters{namespace="failing", job="quoris", instance="b:9121", port="6379"}
        values: 3x40
      - series: redis_cluster_slots_fail{namespace="failing", job="quoris", instance="b:9121", port="6379"}
        values: 8192x40
      - series: redis_cluster_known_nodes{namespace="failing", job="quoris", instance="b:9121", port="6379"}
        values: 6x40
      - series: quoris_follower_up{namespace="failing", job="quoris", instance="b:9121", port="6379", follower="f:6379"}
        values: 0x40
      # A node that has lost its volume, and waits to join.
      - series: quoris_voters{namespace="failing", job="quoris", instance="c:9121", port="6379"}
        values: 1x40
      - series: redis_cluster_slots_fail{namespace="failing", job="quoris", instance="c:9121", port="6379"}
        values: 0x40
      - series: redis_cluster_known_nodes{namespace="failing", job="quoris", instance="c:9121", port="6379"}
        values: 1x40
      # All pods are recreated, and none starts.
      - series: quoris_voters{namespace="pending", job="quoris", instance="d:9121", port="6379"}
        values: 3x10 stale
      - series: up{namespace="pending", job="quoris", instance="d:9121"}
        values: 1x10 stale
      # A pod is recreated with another address.
      - series: quoris_voters{namespace="moved", job="quoris", instance="e:9121", port="6379"}
        values: 3x10 stale
      - series: quoris_voters{namespace="moved", job="quoris", instance="f:9121", port="6379"}
        values: _x12 3x28
    promql_expr_test:
      - expr: count by (alertname, namespace) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples:
          - { labels: '{alertname="QuorisClusterDown", namespace="pending"}', value: 1 }
          - { labels: '{alertname="QuorisNodeDown", namespace="failing"}', value: 1 }
          - { labels: '{alertname="QuorisSlotsNotServed", namespace="failing"}', value: 1 }
