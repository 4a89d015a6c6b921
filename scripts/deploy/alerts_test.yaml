# When the rules of alerts.yaml fire, and when not: promtool test rules scripts/deploy/alerts_test.yaml
rule_files: [alerts.yaml]
evaluation_interval: 1m
tests:
  - name: a node that is down is told, a target that never was a node is not, whatever the job is called
    interval: 1m
    input_series:
      - { series: 'up{job="shore",instance="a"}', values: "1x10 0x20" }
      - { series: 'beachd_ready{job="shore",instance="a"}', values: "1x10 stale" }
      - { series: 'up{job="shore",instance="never-ready"}', values: "1x10 0x20" }
      - { series: 'beachd_ready{job="shore",instance="never-ready"}', values: "0x10 stale" }
      - { series: 'up{job="shore",instance="exporter"}', values: "0x30" }
      - { series: 'up{job="web",instance="w"}', values: "0x30" }
    promql_expr_test:
      - expr: ALERTS{alertname="BeachdNodeDown",alertstate="firing"}
        eval_time: 20m
        exp_samples:
          - { labels: 'ALERTS{alertname="BeachdNodeDown",alertstate="firing",severity="page",job="shore",instance="a"}', value: 1 }
          - { labels: 'ALERTS{alertname="BeachdNodeDown",alertstate="firing",severity="page",job="shore",instance="never-ready"}', value: 1 }

  - name: a cluster is gone if the series of all its nodes have ended, but not during a short restart
    interval: 1m
    input_series:
      - { series: 'beachd_ready{job="gone",instance="a"}', values: "1x10 stale" }
      - { series: 'beachd_ready{job="gone",instance="b"}', values: "1x10 stale" }
      - { series: 'up{job="gone",instance="exporter"}', values: "1x200" }
      - { series: 'beachd_ready{job="shrunk",instance="a"}', values: "1x200" }
      - { series: 'beachd_ready{job="shrunk",instance="b"}', values: "1x10 stale" }
      - { series: 'beachd_ready{job="restarted",instance="a"}', values: "1x13 stale _ 1x200" }
    promql_expr_test:
      - expr: ALERTS{alertname="BeachdClusterGone",alertstate="firing"}
        eval_time: 15m
        exp_samples:
          - { labels: 'ALERTS{alertname="BeachdClusterGone",alertstate="firing",severity="page",job="gone"}', value: 1 }
      - expr: ALERTS{alertname="BeachdClusterGone",alertstate="firing"}
        eval_time: 3h
        exp_samples:
          - { labels: 'ALERTS{alertname="BeachdClusterGone",alertstate="firing",severity="page",job="gone"}', value: 1 }

  - name: there is a leader as long as one node of the cluster knows it
    interval: 1m
    input_series:
      # Prometheus does not reach the leader, and one follower is cut off.
      - { series: 'beachd_leader_node{job="led",instance="b"}', values: "1x20" }
      - { series: 'beachd_leader_node{job="led",instance="c"}', values: "0x20" }
      - { series: 'beachd_leader{job="led",instance="b"}', values: "0x20" }
      - { series: 'beachd_leader{job="led",instance="c"}', values: "0x20" }
      - { series: 'beachd_leader_node{job="lost",instance="d"}', values: "0x20" }
      - { series: 'beachd_leader_node{job="lost",instance="e"}', values: "0x20" }
    promql_expr_test:
      - expr: ALERTS{alertname="BeachdNoLeader",alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - { labels: 'ALERTS{alertname="BeachdNoLeader",alertstate="firing",severity="page",job="lost"}', value: 1 }

  - name: a disk that is nearly full, one that will be within a day, and one that is full
    interval: 1m
    input_series:
      - { series: 'beachd_disk_free_bytes{job="shore",instance="low"}', values: "3e9x400" }
      - { series: 'beachd_disk_free_bytes{job="shore",instance="small"}', values: "9e8x400" }
      - { series: 'beachd_space_bytes{job="shore",instance="small",kind="live"}', values: "1e7x400" }
      - { series: 'beachd_disk_free_bytes{job="shore",instance="fills"}', values: "100e9-1e8x400" }
      - { series: 'beachd_disk_free_bytes{job="shore",instance="roomy"}', values: "100e9x400" }
      # Bug: a new node's disk was to be full within a day. Cause: the minutes in which it got its data were all that was known of it.
      - { series: 'beachd_disk_free_bytes{job="shore",instance="joined"}', values: "_x360 500e9-5e9x10 450e9x30" }
      - { series: 'beachd_read_only{job="shore",instance="full"}', values: "1x400" }
      - { series: 'beachd_read_only{job="shore",instance="roomy"}', values: "0x400" }
      - { series: 'beachd_read_only{job="shore",instance="unmounted"}', values: "1x400" }
      - { series: 'beachd_data_dir_lost{job="shore",instance="unmounted"}', values: "1x400" }
      - { series: 'beachd_data_dir_lost{job="shore",instance="full"}', values: "0x400" }
    alert_rule_test:
      - alertname: BeachdDiskFillsUp
        eval_time: 6h30m
        exp_alerts:
          - exp_labels: { severity: ticket, job: shore, instance: low }
            exp_annotations:
              summary: "The disk of low is nearly full, or will be within a day: 2.794GiB are free."
              action: "Enlarge the disk, or follow docs/operations.md#free-space-on-a-full-disk"
          - exp_labels: { severity: ticket, job: shore, instance: fills }
            exp_annotations:
              summary: "The disk of fills is nearly full, or will be within a day: 56.81GiB are free."
              action: "Enlarge the disk, or follow docs/operations.md#free-space-on-a-full-disk"
    promql_expr_test:
      - expr: ALERTS{alertname="BeachdReadOnly",alertstate="firing"}
        eval_time: 1h
        exp_samples:
          - { labels: 'ALERTS{alertname="BeachdReadOnly",alertstate="firing",severity="page",job="shore",instance="full"}', value: 1 }
      - expr: ALERTS{alertname="BeachdDataDirLost",alertstate="firing"}
        eval_time: 1h
        exp_samples:
          - { labels: 'ALERTS{alertname="BeachdDataDirLost",alertstate="firing",severity="page",job="shore",instance="unmounted"}', value: 1 }

  - name: a rival and a differing replica page once each
    interval: 1m
    input_series:
      - { series: 'beachd_rivals{job="shore",instance="a"}', values: "1x10" }
      - { series: 'beachd_rivals{job="shore",instance="b"}', values: "0x10" }
      - { series: 'beachd_replica_differs{job="shore",instance="a",node="3"}', values: "1x10" }
      - { series: 'beachd_replica_differs{job="shore",instance="b",node="3"}', values: "1x10" }
    promql_expr_test:
      - expr: ALERTS{alertname=~"BeachdRivalCluster|BeachdReplicaDiffers",alertstate="firing"}
        eval_time: 5m
        exp_samples:
          - { labels: 'ALERTS{alertname="BeachdRivalCluster",alertstate="firing",severity="page",job="shore",instance="a"}', value: 1 }
          - { labels: 'ALERTS{alertname="BeachdReplicaDiffers",alertstate="firing",severity="page",job="shore",node="3"}', value: 1 }

  # Bug: a quiet cluster was called overloaded while a learner caught up. Cause: the tries to promote it counted like requests of clients.
  - name: who refuses clients is overloaded, and who has an operator wait for a learner is not
    interval: 1m
    input_series:
      - { series: 'beachd_requests_total{job="shore",instance="overloaded",opcode="PUT",outcome="BUSY"}', values: "0+60x20" }
      - { series: 'beachd_requests_total{job="shore",instance="overloaded",opcode="PUT",outcome="ok"}', values: "0+600x20" }
      - { series: 'beachd_requests_total{job="shore",instance="promotes",opcode="ADMIN",outcome="BUSY"}', values: "0+360x20" }
      - { series: 'beachd_requests_total{job="shore",instance="promotes",opcode="PUT",outcome="ok"}', values: "0+600x20" }
    promql_expr_test:
      - expr: ALERTS{alertname="BeachdRefusesRequests",alertstate="firing"}
        eval_time: 15m
        exp_samples:
          - { labels: 'ALERTS{alertname="BeachdRefusesRequests",alertstate="firing",severity="page",job="shore",instance="overloaded"}', value: 1 }

  # The clock of these tests begins in 1970.
  - name: a certificate is a ticket 14 days before it expires, and two days before somebody gets up
    interval: 1m
    input_series:
      - { series: 'beachd_certificate_not_after_seconds{job="shore",instance="a",port="client"}', values: "1296000x20" }
      - { series: 'beachd_certificate_not_after_seconds{job="shore",instance="a",port="peer"}', values: "1123200x20" }
      - { series: 'beachd_certificate_not_after_seconds{job="shore",instance="b",port="client"}', values: "86400x20" }
      - { series: 'beachd_certificate_not_after_seconds{job="shore",instance="expired",port="peer"}', values: "60x20" }
    promql_expr_test:
      - expr: ALERTS{alertname="BeachdCertificateExpires",alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - { labels: 'ALERTS{alertname="BeachdCertificateExpires",alertstate="firing",severity="ticket",job="shore",instance="a",port="peer"}', value: 1 }
          - { labels: 'ALERTS{alertname="BeachdCertificateExpires",alertstate="firing",severity="ticket",job="shore",instance="b",port="client"}', value: 1 }
          - { labels: 'ALERTS{alertname="BeachdCertificateExpires",alertstate="firing",severity="page",job="shore",instance="b",port="client"}', value: 1 }
          - { labels: 'ALERTS{alertname="BeachdCertificateExpires",alertstate="firing",severity="ticket",job="shore",instance="expired",port="peer"}', value: 1 }
          - { labels: 'ALERTS{alertname="BeachdCertificateExpires",alertstate="firing",severity="page",job="shore",instance="expired",port="peer"}', value: 1 }

  - name: descriptors of other programs are not our business
    interval: 1m
    input_series:
      - { series: 'process_open_fds{job="shore",instance="a"}', values: "900x20" }
      - { series: 'process_max_fds{job="shore",instance="a"}', values: "1000x20" }
      - { series: 'beachd_ready{job="shore",instance="a"}', values: "0x20" }
      - { series: 'process_open_fds{job="web",instance="w"}', values: "900x20" }
      - { series: 'process_max_fds{job="web",instance="w"}', values: "1000x20" }
    promql_expr_test:
      - expr: ALERTS{alertname="BeachdFileDescriptors",alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - { labels: 'ALERTS{alertname="BeachdFileDescriptors",alertstate="firing",severity="ticket",job="shore",instance="a"}', value: 1 }

  - name: an archive is late only by the lag of a leader that expects it
    interval: 1m
    input_series:
      - { series: 'beachd_leader{job="dead",instance="a"}', values: "1x20" }
      - { series: 'beachd_archive_expected{job="dead",instance="a"}', values: "1x20" }
      - { series: 'beachd_archive_lag_seconds{job="dead",instance="a"}', values: "0+60x20" }
      # An idle cluster has no lag. The archiver does not reach its follower.
      - { series: 'beachd_leader{job="idle",instance="a"}', values: "1x20" }
      - { series: 'beachd_archive_expected{job="idle",instance="a"}', values: "1x20" }
      - { series: 'beachd_archive_lag_seconds{job="idle",instance="a"}', values: "0x20" }
      - { series: 'beachd_leader{job="idle",instance="b"}', values: "0x20" }
      - { series: 'beachd_archive_expected{job="idle",instance="b"}', values: "1x20" }
      - { series: 'beachd_archive_lag_seconds{job="idle",instance="b"}', values: "0+60x20" }
      - { series: 'beachd_leader{job="unexpected",instance="a"}', values: "1x20" }
      - { series: 'beachd_archive_expected{job="unexpected",instance="a"}', values: "0x20" }
      - { series: 'beachd_archive_lag_seconds{job="unexpected",instance="a"}', values: "0+60x20" }
      - { series: 'beachd_leader{job="restarted-archiver",instance="a"}', values: "1x20" }
      - { series: 'beachd_archive_expected{job="restarted-archiver",instance="a"}', values: "1x20" }
      - { series: 'beachd_archive_lag_seconds{job="restarted-archiver",instance="a"}', values: "0x8 45 0x10" }
    promql_expr_test:
      - expr: ALERTS{alertname="BeachdArchiveLate",alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - { labels: 'ALERTS{alertname="BeachdArchiveLate",alertstate="firing",severity="page",job="dead"}', value: 1 }

  - name: a late archive stays late through an election and a restart of all nodes, until the archiver returns
    interval: 1m
    input_series:
      # Node a leads until minute 4, and node b from minute 6. Both are down in minute 10, and the archiver returns in minute 20.
      - { series: 'beachd_leader{job="shore",instance="a"}', values: "1x4 0x4 stale 0x19" }
      - { series: 'beachd_archive_expected{job="shore",instance="a"}', values: "1x9 stale 1x19" }
      - { series: 'beachd_archive_lag_seconds{job="shore",instance="a"}', values: "0+60x9 stale 10+60x8 0x10" }
      - { series: 'beachd_leader{job="shore",instance="b"}', values: "0x5 1x3 stale 1x19" }
      - { series: 'beachd_archive_expected{job="shore",instance="b"}', values: "1x9 stale 1x19" }
      - { series: 'beachd_archive_lag_seconds{job="shore",instance="b"}', values: "0+60x9 stale 10+60x8 0x10" }
    promql_expr_test:
      # It fires in each minute from 2 to 19.
      - expr: count_over_time(ALERTS{alertname="BeachdArchiveLate",alertstate="firing"}[1h])
        eval_time: 19m
        exp_samples:
          - { labels: '{alertname="BeachdArchiveLate",alertstate="firing",severity="page",job="shore"}', value: 18 }
      - expr: ALERTS{alertname="BeachdArchiveLate",alertstate="firing"}
        eval_time: 25m
        exp_samples: []

  - name: an archive is late if no archiver has reported since all nodes started
    interval: 1m
    input_series:
      - { series: 'beachd_leader{job="shore",instance="a"}', values: "_x5 1x10" }
      - { series: 'beachd_archive_expected{job="shore",instance="a"}', values: "_x5 1x10" }
      - { series: 'beachd_archive_lag_seconds{job="shore",instance="a"}', values: "_x5 5+60x10" }
    promql_expr_test:
      - expr: ALERTS{alertname="BeachdArchiveLate",alertstate="firing"}
        eval_time: 8m
        exp_samples:
          - { labels: 'ALERTS{alertname="BeachdArchiveLate",alertstate="firing",severity="page",job="shore"}', value: 1 }

  - name: a standby lags only if it does not catch up
    interval: 1m
    input_series:
      - { series: 'beachd_standby_lag_seconds{job="shore",instance="slow"}', values: "0+20x20" }
      - { series: 'beachd_standby_lag_seconds{job="shore",instance="current"}', values: "0.2x20" }
      - { series: 'beachd_standby_lag_seconds{job="shore",instance="after-burst"}', values: "0x8 40 50 0x10" }
    promql_expr_test:
      - expr: ALERTS{alertname="BeachdStandbyLags",alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - { labels: 'ALERTS{alertname="BeachdStandbyLags",alertstate="firing",severity="ticket",job="shore",instance="slow"}', value: 1 }

  - name: the audit file may drop refusals, but no actions
    interval: 1m
    input_series:
      - { series: 'beachd_audit_lines_dropped_total{job="shore",instance="full",kind="action"}', values: "0x5 1x30" }
      - { series: 'beachd_audit_lines_dropped_total{job="shore",instance="flooded",kind="action"}', values: "0x35" }
      - { series: 'beachd_audit_lines_dropped_total{job="shore",instance="flooded",kind="refusal"}', values: "0+1000x35" }
    promql_expr_test:
      - expr: ALERTS{alertname="BeachdAuditLinesDropped",alertstate="firing"}
        eval_time: 10m
        exp_samples:
          - { labels: 'ALERTS{alertname="BeachdAuditLinesDropped",alertstate="firing",severity="ticket",job="shore",instance="full"}', value: 1 }
      - expr: ALERTS{alertname="BeachdAuditLinesDropped",alertstate="firing"}
        eval_time: 30m
        exp_samples: []
