# Prometheus alert rules for BeachDB. Every metric here is in proto-spec/metrics.md, and a test checks that.
# When each one fires is in alerts_test.yaml: promtool test rules scripts/deploy/alerts_test.yaml
#
#   scrape_configs: [{ job_name: beachd, static_configs: [{ targets: ["10.0.0.1:7402", "10.0.0.2:7402", "10.0.0.3:7402"] }] }]
#   rule_files: [alerts.yaml]
#
# One job is one cluster. It may have any name, and other targets besides the nodes.
# The severity "page" needs an immediate response, and "ticket" can wait for working hours.
# docs/troubleshooting.md has a remedy for each alert, and a test checks that.
groups:
  - name: beachd
    rules:
      - alert: BeachdNoLeader
        # What the nodes know, not who says that it leads: the leader itself may be out of Prometheus's reach.
        expr: max by (job) (beachd_leader_node) == 0
        for: 30s
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.job }} has no leader: no write is answered, and no read but stale ones."
          action: "Run beachctl status. Start the nodes that are down: a majority of the voters must run and reach each other. If a majority is permanently lost: docs/backup-and-recovery.md#lost-majority"
      - alert: BeachdNodeDown
        # Whatever was a node in the last seven days.
        expr: up == 0 and on (job, instance) max_over_time(beachd_ready[7d])
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} does not answer."
          action: "Look at its log (journalctl -u beachd) and start it again; it catches up by itself. If its disk is lost: beachctl doctor says whether enough others are whole to start it on an empty one. Until then erase nothing."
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
          summary: "{{ $labels.job }}: one more node that fails stops all writes."
          action: "Run beachctl doctor, and bring back the voter that is missing. With two voters this is always so: add a third."
      - alert: BeachdNotReady
        expr: beachd_ready == 0
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} runs and serves nothing."
          action: "Its /readyz says what it waits for."
      - alert: BeachdLeaderChangesOften
        expr: increase(beachd_leader_changes_total[15m]) > 4.5
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} saw more than four elections won in 15 minutes."
          action: "Look for a node that is paused, swaps, or loses packets (BeachdStoodStill, BeachdSlowSync). If the network is slow by nature, raise --election-timeout on every node."
      - alert: BeachdFollowerLags
        expr: beachd_follower_lag_entries > 10000
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "Node {{ $labels.node }} lacks {{ $value }} log entries."
          action: "If it runs: compare its log sync time and its link with those of the others (beachctl doctor). It needs no help when it has just been started."
      - alert: BeachdArchiveLate
        # Only the leader knows all committed entries. The alert belongs to the job, so a new leader continues it.
        expr: max by (job) (beachd_archive_lag_seconds and on (job, instance) beachd_leader == 1 and on (job, instance) beachd_archive_expected == 1) > 30
        for: 1m
        # A restarted node counts the lag from its start, and an election leaves no leader to ask.
        keep_firing_for: 3m
        labels: { severity: page }
        annotations:
          summary: "The archive of {{ $labels.job }} is late: a restore would lose the recent writes."
          action: "Read the archiver's log (journalctl -u beachd-archive), and start it if it has stopped. It must reach every member, and its disk and its --after command must work."
      - alert: BeachdStandbyLags
        expr: max by (job, instance) (beachd_standby_lag_seconds) > 30
        for: 2m
        labels: { severity: ticket }
        annotations:
          summary: "The standby {{ $labels.instance }} lacks the last {{ $value | humanizeDuration }}."
          action: "Check its link to the leader, which must carry the rate of the writes, and its disk. Do not promote it."
      - alert: BeachdAuditLinesDropped
        # Clients without a login can cause dropped refusals, so those do not count.
        expr: max by (job, instance) (increase(beachd_audit_lines_dropped_total{kind="action"}[15m])) > 0
        labels: { severity: ticket }
        annotations:
          summary: "The audit file of {{ $labels.instance }} lacks lines about actions."
          action: "Its disk is full or slow, or the reader of its stdout is. Free space, move the file to a faster disk, or turn audit-log-puts off."
      - alert: BeachdRivalCluster
        expr: beachd_rivals > 0
        for: 1m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} knows a second cluster with the same name, and clients may write to both."
          action: "beachctl doctor names its nodes. Stop the obsolete cluster, but keep its data."
      - alert: BeachdReplicaDiffers
        expr: max by (job, node) (beachd_replica_differs) == 1
        labels: { severity: page }
        annotations:
          summary: "The data of node {{ $labels.node }} differs from that of the other members."
          action: "Run beachctl doctor, which names the member to replace. Erase nothing before that."
      - alert: BeachdDataDirLost
        expr: beachd_data_dir_lost == 1
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} has lost its data directory: it refuses writes and does not vote."
          action: "Do not stop it before beachctl doctor has said what only this node may have. Its /readyz says whether the files were removed, renamed, unmounted, or mounted read-only."
      - alert: BeachdReadOnly
        # One without its data directory refuses puts, too.
        expr: beachd_read_only == 1 unless on (job, instance) beachd_data_dir_lost == 1
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} refuses puts: its disk is full or faulty, or a client has raised an alarm."
          action: "/status shows the reason in read_only or alarms. Clear an alarm with etcdctl alarm disarm. If the disk is full, remove old checkpoints first, because they keep deleted data. beachctl delete-range also still works. Puts resume when there is space."
      - alert: BeachdDiskFillsUp
        # A day is foretold by six hours: before that, a node that was added and got its data would seem to go on like this.
        # A small volume never has 4 GiB free. It is nearly full only if its data exceeds its free space.
        expr: beachd_disk_free_bytes < 4 * 2^30 unless beachd_disk_free_bytes > sum without (kind) (beachd_space_bytes) + 2^24 or beachd_disk_free_bytes and beachd_disk_free_bytes offset 6h and predict_linear(beachd_disk_free_bytes[6h], 86400) < 0
        for: 15m
        labels: { severity: ticket }
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full, or will be within a day: {{ $value | humanize1024 }}B are free."
          action: "Make the disk larger, or delete data. beachctl stats says how much waits to be removed."
      - alert: BeachdSlowSync
        expr: histogram_quantile(0.99, sum by (job, instance, le) (rate(beachd_log_sync_seconds_bucket[5m]))) > 0.1
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} needs {{ $value | humanizeDuration }} to sync its log: every write waits for the disks of a majority."
          action: "Find what else writes to that disk, or replace it. If it is the leader's: beachctl transfer-leader."
      - alert: BeachdWritersHeldUp
        expr: sum by (job, instance) (rate(beachd_write_stall_seconds_total[5m])) > 0.1
        for: 10m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} holds writers up for more than a tenth of the time."
          action: "beachctl stats says for what. Memtables, level0, debt: the disk is too slow for what is written; write less or spread it. Followers: look at the others."
      - alert: BeachdCompactionDebt
        expr: beachd_compaction_debt_bytes > 20e9
        for: 30m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B to compact and does not catch up."
          action: "Reads get slower, and soon writers are held up. Write less, or give it a faster disk."
      - alert: BeachdRefusesRequests
        # Not those of operators: who promotes a learner is told BUSY several times a second until it has caught up.
        expr: sum by (job, instance) (rate(beachd_requests_total{opcode!="ADMIN",outcome="BUSY"}[5m])) > 0.05 * sum by (job, instance) (rate(beachd_requests_total{opcode!="ADMIN"}[5m]))
        for: 5m
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} refuses more than 5 % of its requests: it is overloaded."
          action: "Run beachctl top: which requests, and which stage takes the time. Clients that honour retry_after_ms lose nothing."
      - alert: BeachdStoodStill
        expr: increase(beachd_loop_stood_still_total[15m]) > 0
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} stood still for half a second or more."
          action: "The machine was paused (a snapshot of the virtual machine, a move to another host), swaps, or has no processor time to give. Look at its memory and its neighbours."
      - alert: BeachdDamagedTables
        expr: beachd_unreadable_tables > 0
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} has tables that cannot be read."
          action: "Its disk damages data. Erase nothing, and do not run beachd rejoin, before beachctl doctor has said that the others have everything: then start the node on a new, empty disk with --join in place of any --initial-cluster, and beachctl member replace. If it says otherwise, copy the data directories of all nodes, stopped, to other disks first."
      - alert: BeachdFailedRead
        expr: beachd_read_fault > 0
        labels: { severity: page }
        annotations:
          summary: "{{ $labels.instance }} could not read a table: it may be damaged. Clients that know other nodes do not notice."
          action: "Run beachctl verify with --endpoints of this node: it names all that is damaged, or finds nothing, and then this ends. Then run beachctl doctor, and erase nothing on any node before."
      - alert: BeachdCertificateExpires
        expr: beachd_certificate_not_after_seconds < time() + 14 * 86400
        labels: { severity: ticket }
        annotations:
          summary: "The certificate of the {{ $labels.port }} port of {{ $labels.instance }} expires within 14 days: {{ $value | humanizeTimestamp }}."
          action: "Replace the files of --tls-cert and --tls-key, or for the peer port those of --peer-tls-cert and --peer-tls-key, then have them read: systemctl reload beachd, or kill -HUP."
      - alert: BeachdCertificateExpires
        expr: beachd_certificate_not_after_seconds < time() + 2 * 86400
        labels: { severity: page }
        annotations:
          summary: "The certificate of the {{ $labels.port }} port of {{ $labels.instance }} expires within two days, or has expired: {{ $value | humanizeTimestamp }}. After that, new connections fail."
          action: "Replace the files of --tls-cert and --tls-key, or for the peer port those of --peer-tls-cert and --peer-tls-key, then have them read: systemctl reload beachd, or kill -HUP."
      - alert: BeachdFileDescriptors
        expr: process_open_fds > 0.8 * process_max_fds and on (job, instance) beachd_ready
        for: 5m
        labels: { severity: ticket }
        annotations:
          summary: "{{ $labels.instance }} runs out of file descriptors: new connections will be refused."
          action: "Raise LimitNOFILE in its unit, or find the client that opens so many connections."
