# Alerts for Prometheus. The label `problem` has the code that `capstan cluster doctor -o json` gives to the
# same problem. So run the doctor after each alert.
#
# The scrape job of the nodes must have the name `capstan`: docs/operations/monitoring.md has an example.
groups:
  - name: capstan
    rules:
      - alert: CapstanNoMajority
        # Only nodes that answer have metrics. If no node answers, no metric has the number of voters.
        expr: >-
          sum(capstan_raft_is_voter) * 2 <= max(capstan_members{role="voter"})
          or sum(up{job="capstan"}) == 0
        for: 1m
        labels:
          severity: critical
          problem: no_majority
        annotations:
          summary: Capstan has no majority and takes no writes. Run capstan cluster doctor.

      - alert: CapstanNoLeader
        expr: max(capstan_raft_is_leader) == 0
        for: 1m
        labels:
          severity: critical
          problem: no_leader
        annotations:
          summary: No node of Capstan leads, so it takes no writes. Run capstan cluster doctor.

      - alert: CapstanNodeDown
        expr: up{job="capstan"} == 0
        for: 2m
        labels:
          severity: warning
          problem: silent_node
        annotations:
          summary: "{{ $labels.instance }} does not respond. Run capstan cluster doctor."

      - alert: CapstanNodeStalled
        # A node that is down has its own alert.
        expr: max by (peer) (capstan_peer_stalled) == 1 unless on () min(up{job="capstan"}) == 0
        for: 2m
        labels:
          severity: warning
          problem: silent_node
        annotations:
          summary: "Node {{ $labels.peer }} does not replicate the log. Run capstan cluster doctor."

      - alert: CapstanTooFewVoters
        # If a cluster has had a single node for two weeks, its operator wants only one.
        expr: >-
          max(capstan_members{role="voter"}) < 3
          and sum(max by (role) (max_over_time(capstan_members[14d]))) > 1
        for: 1d
        labels:
          severity: warning
          problem: too_few_voters
        annotations:
          summary: The loss of one more node stops Capstan. Run capstan cluster doctor.

      - alert: CapstanEvenVoters
        expr: max(capstan_members{role="voter"}) % 2 == 0 and max(capstan_members{role="voter"}) >= 4
        for: 1d
        labels:
          severity: info
          problem: even_voters
        annotations:
          summary: One more voter would let Capstan bear one more loss. Run capstan cluster doctor.

      - alert: CapstanDiskFull
        # A node keeps a twentieth of its disk free, but at most 1 GiB.
        expr: capstan_disk_free_bytes < 2 * clamp_max(capstan_disk_size_bytes / 20, 1073741824)
        for: 1m
        labels:
          severity: critical
          problem: disk_fills
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full. Run capstan cluster doctor."

      - alert: CapstanDiskFills
        expr: predict_linear(capstan_disk_free_bytes[6h], 3 * 86400) < 0
        for: 1h
        labels:
          severity: warning
          problem: disk_fills
        annotations:
          summary: "The disk of {{ $labels.instance }} fills within 3 days. Run capstan cluster doctor."

      - alert: CapstanStateNearlyFull
        expr: sum without (part) (capstan_state_bytes) >= 0.8 * capstan_state_budget_bytes
        for: 5m
        labels:
          severity: warning
          problem: state_nearly_full
        annotations:
          summary: The state of Capstan takes 80 % of its memory budget or more. Run capstan cluster doctor.

      - alert: CapstanSlowDisk
        expr: rate(capstan_log_fsync_seconds_sum[10m]) / rate(capstan_log_fsync_seconds_count[10m]) > 0.2
        for: 10m
        labels:
          severity: warning
          problem: slow_disk
        annotations:
          summary: "The disk of {{ $labels.instance }} is slow. Run capstan cluster doctor."

      - alert: CapstanWrongClock
        expr: abs(capstan_clock_skew_seconds) > 1
        for: 5m
        labels:
          severity: warning
          problem: wrong_clock
        annotations:
          summary: "The clock of {{ $labels.instance }} is wrong. Run capstan cluster doctor."

      - alert: CapstanStateDiffers
        expr: capstan_state_differs == 1
        labels:
          severity: critical
          problem: state_differs
        annotations:
          summary: "The state of {{ $labels.instance }} differs from the others. Run capstan cluster doctor."

      - alert: CapstanBug
        expr: capstan_bugs_total > 0
        labels:
          severity: warning
          problem: bug
        annotations:
          summary: "A command failed at {{ $labels.instance }} because of a bug. Run capstan cluster doctor."

      - alert: CapstanVersionBlocked
        expr: max(capstan_version_blockers{reason="unsupported"}) > 0
        for: 1d
        labels:
          severity: info
          problem: version_blocked
        annotations:
          summary: Some nodes of Capstan still run the old binary. Run capstan cluster doctor.

      - alert: CapstanVersionHeld
        expr: max(capstan_version_blockers{reason="held"}) > 0
        for: 1d
        labels:
          severity: info
          problem: version_held
        annotations:
          summary: An operator holds back the next version of Capstan. Run capstan cluster doctor.

      - alert: CapstanCertificateExpires
        # Nodes renew certificates of the cluster every day, 29 days before their end.
        expr: capstan_certificate_expires_seconds - time() < 14 * 86400
        for: 5m
        labels:
          severity: warning
          problem: certificate_expires
        annotations:
          summary: "The certificate of {{ $labels.instance }} expires soon. Run capstan cluster doctor."

      - alert: CapstanIngressCertificateFails
        expr: max(capstan_ingress_certificates_failing) > 0
        for: 15m
        labels:
          severity: warning
          problem: certificate_expires
        annotations:
          summary: A host of the ingress gets no new certificate. Run capstan cluster doctor.

      - alert: CapstanAuthOff
        expr: min(capstan_auth_required) == 0
        for: 1h
        labels:
          severity: warning
          problem: auth_off
        annotations:
          summary: Anybody who reaches Capstan can run programs. Run capstan cluster doctor.

      - alert: CapstanWorkIsAdmin
        expr: capstan_work_is_admin == 1
        for: 1h
        labels:
          severity: warning
          problem: work_is_admin
        annotations:
          summary: "Work can read the keys of {{ $labels.instance }}. Run capstan cluster doctor."

      - alert: CapstanMonitoringReadsRequests
        expr: max(capstan_unconfined_tokens) > 0
        for: 1h
        labels:
          severity: warning
          problem: monitoring_reads_requests
        annotations:
          summary: Tokens for monitoring can read and start requests. Run capstan cluster doctor.

      - alert: CapstanPlainHttp
        expr: increase(capstan_http_plain_calls_total[1d]) > 0 and on () max(capstan_cluster_version) >= 2
        labels:
          severity: info
          problem: plain_http
        annotations:
          summary: "Machines call {{ $labels.instance }} without encryption. Run capstan cluster doctor."

      - alert: CapstanNoBackups
        expr: absent(capstan_backup_age_seconds) unless on () sum(capstan_backup_subjects) > 0
        for: 1h
        labels:
          severity: warning
          problem: no_backups
        annotations:
          summary: No node of Capstan makes backups. Run capstan cluster doctor.

      - alert: CapstanOldBackup
        # Twice the default of `backup.every`.
        expr: capstan_backup_age_seconds > 2 * 3600
        for: 5m
        labels:
          severity: warning
          problem: old_backup
        annotations:
          summary: "The newest backup of {{ $labels.instance }} is too old. Run capstan cluster doctor."

      - alert: CapstanBackupFails
        expr: max(capstan_backup_subjects{state="problem"}) > 0
        for: 15m
        labels:
          severity: warning
          problem: old_backup
        annotations:
          summary: A backup has failed or is overdue. Run capstan backup ls.

      - alert: CapstanNotReleased
        expr: max(capstan_cluster_held) == 1
        for: 1h
        labels:
          severity: info
          problem: not_released
        annotations:
          summary: The restored cluster runs nothing before its release. Run capstan cluster doctor.

      - alert: CapstanDrained
        expr: max(capstan_nodes{state="draining"}) > 0
        for: 1d
        labels:
          severity: info
          problem: drained
        annotations:
          summary: A node of Capstan has taken no work for a day. Run capstan cluster doctor.

      - alert: CapstanWaitingRequests
        expr: max(capstan_requests_waiting) > 0
        for: 5m
        labels:
          severity: warning
          problem: waiting_requests
        annotations:
          summary: Requests wait for a node that can run them. Run capstan cluster doctor.

      - alert: CapstanUnplacedInstances
        expr: max(capstan_lrp_instances{state="unclaimed"}) > 0
        for: 5m
        labels:
          severity: warning
          problem: unplaced_instances
        annotations:
          summary: Some instances find no node with enough room. Run capstan cluster doctor.

      - alert: CapstanMissedSchedule
        # Without `for`, because the next start of a schedule ends the problem.
        expr: max(capstan_schedules_missed) > 0
        labels:
          severity: warning
          problem: missed_schedule
        annotations:
          summary: A schedule has missed a start, or could not build its request. Run capstan cluster doctor.

      - alert: CapstanStrandedLrp
        expr: max(capstan_lrps_stranded) > 0
        for: 5m
        labels:
          severity: warning
          problem: stranded_lrp
        annotations:
          summary: An LRP is pinned to a node that is unreachable, lost or drained. Run capstan cluster doctor.

      - alert: CapstanLostVolume
        expr: max(capstan_volumes_lost) > 0
        for: 5m
        labels:
          severity: warning
          problem: lost_volume
        annotations:
          summary: The node of a volume was removed. Run capstan cluster doctor.

      - alert: CapstanBlobStoreFills
        expr: max(capstan_blob_bytes) > 0.8 * max(capstan_blob_quota_bytes)
        for: 15m
        labels:
          severity: warning
          problem: disk_fills
        annotations:
          summary: The blob store is nearly full. Run capstan cluster doctor.

      - alert: CapstanBlobsLackCopies
        expr: max(capstan_blobs{copies="too_few"}) > 0 or max(capstan_blobs{copies="none"}) > 0
        for: 15m
        labels:
          severity: warning
          problem: alarm
        annotations:
          summary: Artifacts have too few copies, or none. Run capstan cluster doctor.

      - alert: CapstanPullFails
        expr: capstan_image_pulls_failing > 0
        for: 5m
        labels:
          severity: warning
          problem: pull_fails
        annotations:
          summary: "{{ $labels.instance }} cannot pull an image. Run capstan cluster doctor."

      - alert: CapstanWorkerBrake
        expr: max(capstan_workers_brake) == 1
        for: 30s
        labels:
          severity: critical
          problem: worker_brake
        annotations:
          summary: Most workers are unreachable, and their work does not move. Run capstan cluster doctor.

      - alert: CapstanUnreachableWorkers
        expr: max(capstan_workers_unhealthy{reason="unreachable"}) > 0
        for: 5m
        labels:
          severity: warning
          problem: unreachable_workers
        annotations:
          summary: Some workers send no heartbeats. Run capstan cluster doctor.

      - alert: CapstanWorkerAlarm
        expr: max(capstan_workers_unhealthy{reason="alarm"}) > 0
        for: 5m
        labels:
          severity: warning
          problem: worker_alarm
        annotations:
          summary: Some workers have an alarm. Run capstan cluster doctor.

      - alert: CapstanWorkerBinary
        # An upgrade of many workers takes hours.
        expr: max(capstan_workers_unhealthy{reason="other_binary"}) > 0
        for: 1d
        labels:
          severity: warning
          problem: worker_binary
        annotations:
          summary: Some workers run another binary than the leader. Run capstan cluster doctor.

      - alert: CapstanUnmatchedJobs
        # Such jobs fail after ten minutes.
        expr: max(capstan_requests_unmatched) > 0
        for: 2m
        labels:
          severity: warning
          problem: unmatched_jobs
        annotations:
          summary: No available machine can run some jobs. Run capstan cluster doctor.

      - alert: CapstanManyServers
        expr: sum(max by (role) (capstan_members)) >= 0.8 * max(capstan_servers_max)
        for: 1h
        labels:
          severity: warning
          problem: many_servers
        annotations:
          summary: The cluster is near its limit of servers. Run capstan cluster doctor.

      - alert: CapstanAlarm
        expr: capstan_alarms > 0
        for: 5m
        labels:
          severity: warning
          problem: alarm
        annotations:
          summary: "{{ $labels.instance }} has an alarm. Run capstan cluster doctor."

      - alert: CapstanLogsNotForwarded
        expr: sum(capstan_log_forwarders_failing) > 0
        for: 5m
        labels:
          severity: warning
          problem: alarm
        annotations:
          summary: The log collector gets no logs. Run capstan cluster doctor.

      - alert: CapstanLogsLost
        expr: >-
          sum(increase(capstan_log_lines_total{outcome!="sent"}[1h])) > 0
          or sum(increase(capstan_log_gaps_total[1h])) > 0
        labels:
          severity: warning
          problem: alarm
        annotations:
          summary: The log collector lacks some logs of the last hour. Run capstan cluster doctor.

  # These are about your applications, so adapt their thresholds. Every server reports the same series.
  - name: capstan-services
    rules:
      - alert: CapstanServiceDown
        # An LRP that waits for a node that is down has the alert of that node.
        expr: >-
          max by (lrp, stack, service) (capstan_service_instances_ready) == 0
          and max by (lrp, stack, service) (capstan_service_instances_desired) > 0
          unless max by (lrp, stack, service) (capstan_service_waits_for_node) == 1
        for: 2m
        labels:
          severity: critical
          problem: alarm
        annotations:
          summary: "{{ $labels.lrp }} has no healthy instance. Run capstan status."

      - alert: CapstanServiceRestarts
        expr: max by (lrp, stack, service) (increase(capstan_service_restarts_total[15m])) >= 3
        labels:
          severity: warning
          problem: alarm
        annotations:
          summary: "{{ $labels.lrp }} keeps crashing. Run capstan lrp explain {{ $labels.lrp }}."

      - alert: CapstanSiteErrors
        expr: >-
          max by (site) (rate(capstan_site_errors_total[5m]))
          > 0.05 * max by (site) (rate(capstan_site_requests_total[5m]))
        for: 5m
        labels:
          severity: critical
          problem: alarm
        annotations:
          summary: "More than 5 % of the requests of {{ $labels.site }} fail. See the page of its stack."

      - alert: CapstanSiteSlow
        expr: >-
          max by (site) (histogram_quantile(0.95, rate(capstan_site_request_seconds_bucket[5m]))) > 2
        for: 10m
        labels:
          severity: warning
          problem: alarm
        annotations:
          summary: "One in twenty requests of {{ $labels.site }} takes more than 2 s. See the page of its stack."
