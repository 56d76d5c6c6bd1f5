# Alerts for Prometheus; severity page needs an operator at once, ticket may wait until morning.
# docs/monitoring.rst says of each what it means and what to do; the expressions are the same.
groups:
  - name: kvd
    rules:
      - alert: KvdMemberDown
        expr: up{job="kvd"} == 0 or etcd_server_has_leader == 0
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} is down, or knows no leader"
          description: One of three members may be missing, two may not; look at its log and at the others.
      - alert: KvdLeaderChanges
        expr: increase(etcd_server_leader_changes_seen_total[15m]) > 3
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} saw {{ $value | humanize }} changes of the leader in 15 minutes"
          description: Writes wait with each change; look at disks, network and event loop, in this order.
      - alert: KvdProposalsFail
        expr: rate(etcd_server_proposals_failed_total[5m]) > 0
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} gives up on writes"
          description: There is no majority, or it is too slow.
      - alert: KvdStateDiffers
        expr: kvd_state_differs == 1
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} and {{ $labels.To }} hold different states"
          description: The one that most others name is wrong, and stops by itself; replace it.
      - alert: KvdOutOfSpace
        expr: kvd_out_of_space == 1
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} refuses writes, its disk is full"
          description: Make room; writes go on by themselves.
      - alert: KvdSnapshotLacksRoom
        expr: kvd_snapshot_out_of_space == 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has no room for a snapshot"
          description: Make room; without the leader's snapshot a member that was away for long cannot follow.
      - alert: KvdDiskFillsUp
        expr: kvd_disk_free_bytes < 2 * kvd_disk_reserve_bytes
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B left on its disk"
          description: Below disk-reserve-bytes it refuses writes.
      - alert: KvdDiskStandsStill
        expr: kvd_storage_job_seconds > 1
        for: 30s
        labels: {severity: page}
        annotations:
          summary: "The disk of {{ $labels.instance }} stands still"
          description: If it does not come back, replace the member.
      - alert: KvdDiskSlow
        expr: histogram_quantile(0.99, rate(etcd_disk_wal_fsync_duration_seconds_bucket[5m])) > 0.1
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "The disk of {{ $labels.instance }} is slow, and each write waits for it"
          description: Use a faster one, or one for the log alone (wal-dir).
      - alert: KvdFollowerLags
        expr: kvd_follower_lag_entries > 5000
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.To }} lags behind the leader"
          description: Look at its disk and at the network to it.
      - alert: KvdStoreNearQuota
        expr: etcd_mvcc_db_total_size_in_bytes / etcd_server_quota_backend_bytes > 0.8
        for: 5m
        labels: {severity: page}
        annotations:
          summary: "The v3 store of {{ $labels.instance }} has {{ $value | humanizePercentage }} of its quota"
          description: At quota-backend-bytes no member takes puts; compact, delete keys, or raise it.
      - alert: KvdLimitNear
        expr: kvd_limit_used / kvd_limit > 0.8
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanizePercentage }} of its {{ $labels.option }}"
          description: Clients will be refused soon; find the one that takes most, or raise the limit.
      - alert: KvdDescriptorsNearLimit
        expr: os_fd_used / os_fd_limit > 0.8
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} runs out of file descriptors"
          description: Raise LimitNOFILE, or lower connections-max.
      - alert: KvdEventLoopStalls
        expr: increase(kvd_event_loop_stalls_total[15m]) > 0
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} stood still for a while"
          description: The machine is overloaded, swapping, or was suspended.
      - alert: KvdCertificateEnds
        expr: kvd_certificate_days_left < 14
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.file }} of {{ $labels.instance }} ends in {{ $value | humanize }} days"
          description: Write new files; they are read while the member runs.
