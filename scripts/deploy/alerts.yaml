# Prometheus alert rules for BeachDB. Every metric here is in proto-spec/metrics.md, and a test checks that.
# alerts_test.yaml tests when each one fires: promtool test rules scripts/deploy/alerts_test.yaml
#
#   scrape_configs: [{ job_name: beachd, static_configs: [{ targets: ["10.0.0.1:7402", "10.0.0.2:7402", "10.0.0.3:7402"] }] }]
#   rule_files: [alerts.yaml]
#
# One job is one cluster. It may have any name, and other targets besides the nodes.
# The severity "page" needs an immediate response, and "ticket" can wait for working hours.
# The annotation `action` is the remedy of an alert. Its paths name pages of BeachDB's manual.
groups:
  - name: beachd
    rules:
      - alert: BeachdNoLeader
        # Any node's knowledge of a leader counts, because Prometheus may be unable to reach the leader itself.
        expr: max by (job) (beachd_leader_node) == 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.job }} has no leader, so only stale reads work."
          action: "Run beachctl status. Start the missing voters with systemctl start beachd, or repair the network between their peer ports. If their disks are permanently lost, follow docs/backup-and-recovery.md#lost-majority"
      - alert: BeachdNodeDown
        # Only targets that were nodes in the last seven days count.
        expr: up == 0 and on (job, instance) max_over_time(beachd_ready[7d])
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "Prometheus cannot reach {{ $labels.instance }}."
          action: "Read journalctl -u beachd -n 50, fix the cause, and run systemctl restart beachd. If its disk is lost, erase nothing until beachctl doctor confirms that the other members have all data. Then start it on an empty disk, and run beachctl member replace."
      - alert: BeachdClusterGone
        # Prometheus drops the target of a pod without an address, so `up` is never 0. A cluster that was removed on purpose is forgotten after a day.
        expr: group by (job) (max_over_time(beachd_ready[1d])) unless on (job) beachd_ready
        for: 2m
        labels: { severity: page }
        annotations:
          summary: "No node of {{ $labels.job }} reports to Prometheus."
          action: "Start the nodes. On Kubernetes, kubectl describe statefulset and kubectl describe pods show why the pods do not run. Keep their volumes. If you have removed the cluster, silence this alert for a day."
      - alert: BeachdOneFailureFromStopping
        expr: beachd_voters > 1 and beachd_failures_tolerated < 1
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "The next failure of a node stops all writes of {{ $labels.job }}."
          action: "Run beachctl doctor, and bring back the missing voter. Restart no other node until then. If the cluster has only two voters, add a third: docs/operations.md#change-the-members"
      - alert: BeachdNotReady
        expr: beachd_ready == 0
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} runs, but does not serve."
          action: "On the node, curl 127.0.0.1:7402/readyz prints the reason. beachctl doctor prints the steps for its state."
      - alert: BeachdLeaderChangesOften
        expr: increase(beachd_leader_changes_total[15m]) > 4.5
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} has counted more than four new leaders in 15 minutes. Each election pauses writes."
          action: "Run beachctl doctor, and repair the paused node, slow disk, or lossy link. If the network is always slow, raise election-timeout on every node."
      - alert: BeachdFollowerLags
        expr: beachd_follower_lag_entries > 10000
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "Node {{ $labels.node }} lacks {{ $value }} log entries."
          action: "If LAG in beachctl status shrinks, wait. Otherwise, run beachctl doctor, and repair the follower's disk or link."
      - alert: BeachdArchiveLate
        # Only the leader knows all committed entries. The alert belongs to the job, so a new leader continues it.
        expr: max by (job) (beachd_archive_lag_seconds and on (job, instance) beachd_leader == 1 and on (job, instance) beachd_archive_expected == 1) > 30
        for: 1m
        # A restarted node counts the lag from its start, and an election leaves no leader to ask.
        keep_firing_for: 3m
        labels: { severity: page }
        annotations:
          summary: "The archive of {{ $labels.job }} is late: a restore would lose the recent writes."
          action: "On the archiver's machine, read journalctl -u beachd-archive. Start the service, free its disk, or repair its upload or its link to the members. The alert ends 3 minutes after the archive is current."
      - alert: BeachdStandbyLags
        expr: max by (job, instance) (beachd_standby_lag_seconds) > 30
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "The standby {{ $labels.instance }} lacks the last {{ $value | humanizeDuration }}."
          action: "Repair its disk, or its link to the leader, which must be fast enough for all writes. Do not promote it."
      - alert: BeachdAuditLinesDropped
        # Clients without a login can cause dropped refusals, so those do not count.
        expr: max by (job, instance) (increase(beachd_audit_lines_dropped_total{kind="action"}[15m])) > 0
        labels: { severity: ticket }
        annotations:
          summary: "The audit file of {{ $labels.instance }} lacks lines about actions."
          action: "Free space on the file's disk, move the file to a faster disk, or turn audit-log-puts off. With stdout, repair the reader."
      - alert: BeachdRivalCluster
        expr: beachd_rivals > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} has found a second cluster with the same name, and clients may write to both."
          action: "beachctl doctor names its nodes. Stop the obsolete cluster, but keep its data. The alert ends 35 s later."
      - alert: BeachdReplicaDiffers
        expr: max by (job, node) (beachd_replica_differs) == 1
        labels: { severity: page }
        annotations:
          summary: "The data of node {{ $labels.node }} differs from that of the other members."
          action: "Run beachctl doctor, and erase nothing before that. Replace the member that it names: docs/backup-and-recovery.md#damaged-data"
      - alert: BeachdDataDirLost
        expr: beachd_data_dir_lost == 1
        labels: { severity: page }
        annotations:
          summary: "The data directory of {{ $labels.instance }} was removed, renamed, unmounted, or made read-only. The node refuses writes, and does not vote."
          action: "Do not stop the node yet, because it may have the only copy of recent writes. Follow the steps that beachctl doctor prints. If the directory was only renamed, stop the node, restore the name, and start it."
      - alert: BeachdReadOnly
        # A node without its data directory also refuses puts, but has its own alert.
        expr: beachd_read_only == 1 unless on (job, instance) beachd_data_dir_lost == 1
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} refuses puts: its disk is full or faulty, or a client has raised an alarm."
          action: "On the node, read read_only and alarms in curl 127.0.0.1:7402/status. If a client has raised an alarm, run etcdctl alarm disarm. If the disk is full, follow docs/operations.md#free-space-on-a-full-disk"
      - alert: BeachdDiskFillsUp
        # The prediction needs six hours of samples. Otherwise, a new member that receives its data would seem to fill its disk.
        # A small volume never has 4 GiB free. It is nearly full only if its data exceeds its free space.
        expr: beachd_disk_free_bytes < 4 * 2^30 unless beachd_disk_free_bytes > sum without (kind) (beachd_space_bytes) + 2^24 or beachd_disk_free_bytes and beachd_disk_free_bytes offset 6h and predict_linear(beachd_disk_free_bytes[6h], 86400) < 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full, or will be within a day: {{ $value | humanize1024 }}B are free."
          action: "Enlarge the disk, or follow docs/operations.md#free-space-on-a-full-disk"
      - alert: BeachdSlowSync
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(beachd_log_sync_seconds_bucket[5m]))) > 0.1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} needs {{ $value | humanizeDuration }} to sync its log, which can delay every write."
          action: "Move other programs off this disk, or replace it. If the node is the leader, first run beachctl transfer-leader."
      - alert: BeachdWritersHeldUp
        expr: sum by (job, instance) (rate(beachd_write_stall_seconds_total[5m])) > 0.1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} delays writes for more than a tenth of the time."
          action: "beachctl stats shows the cause. For memtables, level 0, or debt, write less or use a faster disk. For followers, check their disks."
      - alert: BeachdCompactionDebt
        expr: beachd_compaction_debt_bytes > 20e9
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B to compact, so its reads slow down."
          action: "Find the heaviest writer with beachctl clients, and slow it down, or use a faster disk. beachctl stats shows the remaining debt."
      - alert: BeachdRefusesRequests
        # ADMIN requests do not count, because a promotion gets BUSY several times a second until the learner has caught up.
        expr: sum by (job, instance) (rate(beachd_requests_total{opcode!="ADMIN",outcome="BUSY"}[5m])) > 0.05 * sum by (job, instance) (rate(beachd_requests_total{opcode!="ADMIN"}[5m]))
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} refuses more than 5 % of its requests: it is overloaded."
          action: "Find the cause of the load, and reduce it: docs/troubleshooting.md#if-clients-get-busy"
      - alert: BeachdStoodStill
        expr: increase(beachd_loop_stood_still_total[15m]) > 0
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} stalled for half a second or more."
          action: "Check the machine for swapping, a CPU limit, or a paused virtual machine. Give the node more memory or CPU time."
      - alert: BeachdDamagedTables
        expr: beachd_unreadable_tables > 0
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} has unreadable sstables."
          action: "Erase nothing until beachctl doctor confirms that the other members have all data. Then replace its disk with an empty one: docs/backup-and-recovery.md#damaged-data. Otherwise, stop all nodes, and first copy their data directories to other disks."
      - alert: BeachdFailedRead
        expr: beachd_read_fault > 0
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} could not read an sstable, which may be damaged."
          action: "Run beachctl verify with this node's client address in --endpoints. If it finds no damage, the alert ends. Otherwise, erase nothing, and follow docs/backup-and-recovery.md#damaged-data"
      - alert: BeachdCertificateExpires
        expr: beachd_certificate_not_after_seconds < time() + 14 * 86400
        labels: { severity: ticket }
        annotations:
          summary: "The certificate of the {{ $labels.port }} port of {{ $labels.instance }} expires within 14 days: {{ $value | humanizeTimestamp }}."
          action: "Renew the certificate, replace its files on the node, and run systemctl reload beachd: docs/security.md#renew-the-certificates"
      - alert: BeachdCertificateExpires
        expr: beachd_certificate_not_after_seconds < time() + 2 * 86400
        labels: { severity: page }
        annotations:
          summary: "The certificate of the {{ $labels.port }} port of {{ $labels.instance }} expires within two days, or has expired: {{ $value | humanizeTimestamp }}. After that, new connections fail."
          action: "Renew the certificate, replace its files on the node, and run systemctl reload beachd: docs/security.md#renew-the-certificates"
      - alert: BeachdFileDescriptors
        expr: process_open_fds > 0.8 * process_max_fds and on (job, instance) beachd_ready
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} is near its open-file limit, and will soon refuse connections."
          action: "Use beachctl clients to look for a client that leaks connections. Otherwise, run systemctl edit beachd, raise LimitNOFILE under [Service], and restart the node."
