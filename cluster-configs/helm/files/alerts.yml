# Alert rules for raftkv. They need the jobs and the label that prometheus.yml sets.
# Critical: requests fail, or data is at risk. Warning: act before that happens.
groups:
  - name: raftkv-availability
    rules:
      - alert: RaftkvNoLeader
        expr: |
          count by (raftkv_cluster) (up{job="raftkv"} or raftkv:nodes:expected)
          unless on (raftkv_cluster) raftkv_has_leader == 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: >-
            Cluster {{ $labels.raftkv_cluster }} has no leader and takes no writes.
          runbook: docs/howto/monitor.md#raftkvnoleader

      - alert: RaftkvTwoClusters
        expr: |
          count by (raftkv_cluster) (count by (raftkv_cluster, cluster) (raftkv_info{cluster!=""})) > 1
        for: 30s
        labels: {severity: critical}
        annotations:
          summary: >-
            The nodes of {{ $labels.raftkv_cluster }} belong to {{ $value }} different clusters.
          runbook: docs/howto/monitor.md#raftkvtwoclusters

      - alert: RaftkvNodeDown
        expr: up{job="raftkv"} == 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            Node {{ $labels.instance }} of {{ $labels.raftkv_cluster }} does not answer.
          runbook: docs/howto/monitor.md#raftkvnodedown

      # Service discovery drops a node that has no address, so `up` cannot report it. The Helm
      # chart records raftkv:nodes:expected for each cluster.
      - alert: RaftkvNodeMissing
        expr: |
          max by (raftkv_cluster) (raftkv:nodes:expected)
          - (
            count by (raftkv_cluster) (up{job="raftkv"})
            or 0 * max by (raftkv_cluster) (raftkv:nodes:expected)
          ) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: >-
            Prometheus cannot find {{ $value }} of the nodes of {{ $labels.raftkv_cluster }}.
          runbook: docs/howto/monitor.md#raftkvnodemissing

      - alert: RaftkvNothingScraped
        expr: absent(up{job="raftkv"}) unless on () raftkv:nodes:expected
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: >-
            Prometheus has no target in the job raftkv, so an outage would raise no alert.
          runbook: docs/howto/monitor.md#raftkvnothingscraped

      - alert: RaftkvPeerUnreachable
        expr: count by (raftkv_cluster, peer) (raftkv_peer_connected == 0)
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            Member {{ $labels.peer }} of {{ $labels.raftkv_cluster }} has no link to {{ $value }} of
            the others.
          runbook: docs/howto/monitor.md#raftkvpeerunreachable

      # A rolling restart of five nodes may need five elections.
      - alert: RaftkvFrequentElections
        expr: max by (raftkv_cluster) (changes(raftkv_term[10m])) > 5
        labels: {severity: warning}
        annotations:
          summary: >-
            Cluster {{ $labels.raftkv_cluster }} has had {{ $value }} elections in ten minutes.
          runbook: docs/howto/monitor.md#raftkvfrequentelections

      - alert: RaftkvFollowerBehind
        expr: |
          (
            raftkv_peer_match_index < ignoring (peer) group_left raftkv_commit_index offset 1m
            or raftkv_peer_applied_index < ignoring (peer) group_left raftkv_applied_index offset 1m
          )
          and raftkv_peer_connected == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: >-
            Member {{ $labels.peer }} of {{ $labels.raftkv_cluster }} is more than a minute behind
            the leader.
          runbook: docs/howto/monitor.md#raftkvfollowerbehind

      - alert: RaftkvStateDiffers
        expr: increase(raftkv_events_total{event="state_differs"}[1h]) > 0
        labels: {severity: critical}
        annotations:
          summary: >-
            Node {{ $labels.instance }} of {{ $labels.raftkv_cluster }} has found a peer whose data
            differs from its own.
          runbook: docs/howto/monitor.md#raftkvstatediffers

  - name: raftkv-capacity
    rules:
      # Only the leader counts: a witness has no data, and a follower's may be old.
      # Caches shrink to make room.
      - alert: RaftkvMaxmemoryNear
        expr: |
          max by (raftkv_cluster) (
            (raftkv_dataset_bytes - raftkv_dataset_evictable_bytes)
            / (raftkv_dataset_bytes_max > 0) >= 0.9
            and ignoring (role) raftkv_role{role="leader"} == 1
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            Cluster {{ $labels.raftkv_cluster }} uses {{ $value | humanizePercentage }} of
            maxmemory for data that cannot be evicted.
          runbook: docs/howto/monitor.md#raftkvmaxmemorynear

      - alert: RaftkvDatabaseNearLimit
        expr: |
          max by (raftkv_cluster, db) (
            raftkv_database_bytes / raftkv_database_bytes_max >= 0.9
            and ignoring (db, role) raftkv_role{role="leader"} == 1
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            Database {{ $labels.db }} of cluster {{ $labels.raftkv_cluster }} uses
            {{ $value | humanizePercentage }} of its memory limit.
          runbook: docs/howto/monitor.md#raftkvdatabasenearlimit

      # The range keeps the alert steady while deletions and writes alternate at the limit.
      - alert: RaftkvMaxmemoryReached
        expr: |
          max by (raftkv_cluster) (
            max_over_time(raftkv_dataset_full[1m]) == 1
            and ignoring (role) raftkv_role{role="leader"} == 1
          )
        labels: {severity: critical}
        annotations:
          summary: >-
            Cluster {{ $labels.raftkv_cluster }} has reached maxmemory, or the memory of its nodes,
            and refuses writes that add data.
          runbook: docs/howto/monitor.md#raftkvmaxmemoryreached

      - alert: RaftkvMemoryNearLimit
        expr: |
          raftkv_memory_used_bytes / raftkv_memory_limit_bytes
          and ignoring (kind) raftkv_warning{kind="memory"} == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            Node {{ $labels.instance }} of {{ $labels.raftkv_cluster }} uses
            {{ $value | humanizePercentage }} of its memory limit.
          runbook: docs/howto/monitor.md#raftkvmemorynearlimit

      - alert: RaftkvDiskNearlyFull
        expr: raftkv_disk_missing_bytes > 0 unless ignoring (path) raftkv_disk_full == 1
        labels: {severity: warning}
        annotations:
          summary: >-
            Node {{ $labels.instance }} of {{ $labels.raftkv_cluster }} needs
            {{ $value | humanize1024 }}B more in {{ $labels.path }}.
          runbook: docs/howto/monitor.md#raftkvdisknearlyfull

      - alert: RaftkvDiskFull
        expr: raftkv_disk_full == 1
        labels: {severity: critical}
        annotations:
          summary: >-
            Node {{ $labels.instance }} of {{ $labels.raftkv_cluster }} has a full disk and stores
            no writes.
          runbook: docs/howto/monitor.md#raftkvdiskfull

      - alert: RaftkvFileDamaged
        expr: >-
          raftkv_warning{kind="damage"} == 1
          or ignoring (kind, event) increase(raftkv_events_total{event="file_damaged"}[1h]) > 0
        labels: {severity: warning}
        annotations:
          summary: >-
            Node {{ $labels.instance }} of {{ $labels.raftkv_cluster }} has found a damaged or
            missing file, or cannot check its files.
          runbook: docs/howto/monitor.md#raftkvfiledamaged

      - alert: RaftkvSlowSync
        expr: histogram_quantile(0.9, rate(raftkv_sync_seconds_bucket[2m])) > 0.1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            Node {{ $labels.instance }} of {{ $labels.raftkv_cluster }} needs
            {{ $value | humanizeDuration }} or more for one disk sync in ten.
          runbook: docs/howto/monitor.md#raftkvslowsync

      # The share of time by which the event loop runs late; 0.25 is a mean delay of 33 ms.
      - alert: RaftkvOverloaded
        expr: rate(raftkv_loop_lag_seconds_sum[1m]) > 0.25
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: >-
            Node {{ $labels.instance }} of {{ $labels.raftkv_cluster }} is too busy to answer
            promptly.
          runbook: docs/howto/monitor.md#raftkvoverloaded

      - alert: RaftkvClientsThrottled
        expr: avg_over_time(raftkv_clients_connections_throttled[1m]) >= 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: >-
            Node {{ $labels.instance }} of {{ $labels.raftkv_cluster }} gets more requests than it
            can execute, and makes clients wait.
          runbook: docs/howto/monitor.md#raftkvclientsthrottled

      - alert: RaftkvClientsRefused
        expr: increase(raftkv_clients_connections_refused_total[5m]) > 0
        labels: {severity: warning}
        annotations:
          summary: >-
            Node {{ $labels.instance }} of {{ $labels.raftkv_cluster }} refuses connections because
            it has too many.
          runbook: docs/howto/monitor.md#raftkvclientsrefused

  - name: raftkv-upkeep
    rules:
      # The node's own warning allows for certificates with a short life.
      - alert: RaftkvCertificateExpires
        expr: |
          raftkv_warning{kind="certificate"} == 1 unless ignoring (kind) raftkv_tls_files_refused == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            A certificate of node {{ $labels.instance }} of {{ $labels.raftkv_cluster }} expires
            soon, or has expired.
          runbook: docs/howto/monitor.md#raftkvcertificateexpires

      - alert: RaftkvCredentialsRefused
        expr: raftkv_tls_files_refused == 1
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: >-
            Node {{ $labels.instance }} of {{ $labels.raftkv_cluster }} cannot use its changed TLS
            or secret files.
          runbook: docs/howto/monitor.md#raftkvcredentialsrefused

      # The cluster follows a correction of most clocks within a minute, which `for` outlasts.
      - alert: RaftkvClockWrong
        expr: abs(raftkv_clock_error_seconds) > 5
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            The clock of node {{ $labels.instance }} of {{ $labels.raftkv_cluster }} is off by
            {{ $value | humanizeDuration }}.
          runbook: docs/howto/monitor.md#raftkvclockwrong

      # These two need the ages in [backup]. A node without a leader may have missed a report.
      - alert: RaftkvBackupOverdue
        expr: |
          max by (raftkv_cluster) (
            raftkv_warning{kind="backup"} == 1 and ignoring (kind) raftkv_has_leader == 1
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            The last backup of {{ $labels.raftkv_cluster }} is too old, or there is none.
          runbook: docs/howto/monitor.md#raftkvbackupoverdue

      - alert: RaftkvArchiveBehind
        expr: |
          max by (raftkv_cluster) (
            raftkv_warning{kind="archive"} == 1 and ignoring (kind) raftkv_has_leader == 1
          )
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: >-
            The archive of {{ $labels.raftkv_cluster }} is too far behind, or there is none.
          runbook: docs/howto/monitor.md#raftkvarchivebehind

  # 45 s outlasts a restart, an election and the switch of a live move. It also outlasts the 30 s
  # for which Prometheus keeps the last sample of a pod that has left.
  - name: raftkv-gateways
    rules:
      # A pod is a target before its containers start, so a new one gets five minutes to answer.
      - alert: RaftkvGatewayDown
        expr: |
          up{job="raftkv-gateway"} == 0
          and (
            max_over_time(up{job="raftkv-gateway"}[5m]) == 1 or up{job="raftkv-gateway"} offset 5m
          )
        for: 45s
        labels: {severity: critical}
        annotations:
          summary: >-
            Gateway {{ $labels.instance }}{{ with $labels.pod }} in pod {{ . }}{{ end }} of
            {{ $labels.raftkv_cluster }} does not answer.
          runbook: docs/howto/monitor-gateways.md#raftkvgatewaydown

      # One ready or failed scrape starts the 45 s again, so the last five minutes count too,
      # if the gateway ran for most of them.
      - alert: RaftkvGatewayNotReady
        expr: |
          raftkv_gateway_ready == 0
          or (
            avg_over_time(raftkv_gateway_ready[5m]) < 0.5
            and min_over_time(raftkv_gateway_ready[59s]) == 0
            and avg_over_time(up{job="raftkv-gateway"}[5m]) >= 0.5
            and up{job="raftkv-gateway"} and up{job="raftkv-gateway"} offset 5m
          )
        for: 45s
        labels: {severity: critical}
        annotations:
          summary: >-
            Gateway {{ $labels.instance }}{{ with $labels.pod }} in pod {{ . }}{{ end }} of
            {{ $labels.raftkv_cluster }} is not ready for clients.
          runbook: docs/howto/monitor-gateways.md#raftkvgatewaynotready

      # A crash loop may never be down for 45 s. SIGUSR2 keeps the process and its start time.
      - alert: RaftkvGatewayRestarts
        expr: changes(process_start_time_seconds{job="raftkv-gateway"}[10m]) > 3
        labels: {severity: critical}
        annotations:
          summary: >-
            Gateway {{ $labels.instance }}{{ with $labels.pod }} in pod {{ . }}{{ end }} of
            {{ $labels.raftkv_cluster }} has restarted {{ $value }} times in ten minutes.
          runbook: docs/howto/monitor-gateways.md#raftkvgatewayrestarts

      # The Helm chart records raftkv:gateways:expected for its Deployment. Fewer pods than that are
      # no fault, because they may have been scaled away. A new Deployment gets five minutes.
      - alert: RaftkvNoGateway
        expr: |
          max by (raftkv_cluster) (raftkv:gateways:expected and raftkv:gateways:expected offset 5m)
          unless on (raftkv_cluster) up{job="raftkv-gateway", raftkv_kind="deployment"} == 1
        for: 45s
        labels: {severity: critical}
        annotations:
          summary: >-
            No gateway of the Deployment of {{ $labels.raftkv_cluster }} answers.
          runbook: docs/howto/monitor-gateways.md#raftkvnogateway
