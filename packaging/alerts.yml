# Alerts for Prometheus. docs/troubleshooting.md has the causes and the remedies.
# The job that scrapes the nodes is called `indelible`. It may scrape several clusters.
# The job that scrapes the gateways is called `indelible-gateway`.
groups:
  - name: indelible
    rules:
      # One series for each gateway, also while it is down.
      - record: indelible:gateway
        expr: >
          group by (job, instance) (
            indelible_gateway_info
            or up{job="indelible-gateway"}
            or indelible:gateway and on (job, instance) up
          )

      # One series for each node, which gives every alert the labels `cluster` and `service`.
      # A node that is down keeps the labels that it had last.
      - record: indelible:node
        expr: >
          (
            group by (job, instance, cluster, service) (indelible_info)
            or on (job, instance) topk by (job, instance) (1, indelible:node and on (job, instance) up)
            or on (job, instance) group by (job, instance, cluster, service) (
              up{job="indelible"} or {__name__=~"indelible_.+"}
            )
          ) unless on (job, instance) indelible:gateway

      # The gateways
      - alert: IndelibleGatewayDown
        expr: up == 0 and on (job, instance) indelible:gateway
        for: 1m
        annotations:
          summary: "Gateway {{ $labels.instance }} is not responding."
      - alert: IndelibleGatewayNotReady
        expr: indelible_gateway_ready == 0
        for: 1m
        annotations:
          summary: >-
            Gateway {{ $labels.instance }} cannot serve cluster {{ $labels.cluster }}. See the
            gateway's log for the cause.
      - alert: IndelibleGatewayUnstable
        expr: increase(indelible_gateway_outages_total[15m]) > 10
        annotations:
          summary: >-
            Gateway {{ $labels.instance }} keeps losing contact with cluster {{ $labels.cluster }}.
      - alert: IndelibleGatewayAlmostFull
        expr: indelible_gateway_in_use / indelible_gateway_limit > 0.9
        for: 5m
        annotations:
          summary: "Gateway {{ $labels.instance }} is close to its limit for {{ $labels.kind }}."
      - alert: IndelibleGatewayReloadFailed
        expr: indelible_gateway_reload_failed == 1
        for: 5m
        annotations:
          summary: >-
            Gateway {{ $labels.instance }} failed to reload a changed file ({{ $labels.file }}), so
            the previous secrets remain valid.
      - alert: IndelibleGatewayCertificateEnds
        expr: indelible_gateway_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        annotations:
          summary: >-
            The certificate of gateway {{ $labels.instance }} expires within 14 days or has already
            expired.

      # The process
      - alert: IndelibleNotScraped
        expr: absent(indelible:node)
        for: 5m
        annotations:
          summary: "Prometheus is not scraping any node, so no other alert can fire."
      - alert: IndelibleNodeDown
        expr: up * on (job, instance) group_left (cluster, service) indelible:node == 0
        for: 1m
        annotations:
          summary: >-
            {{ $labels.instance }} is not responding. Find the cause before another node fails.
      - alert: IndelibleNodeRestarts
        expr: >
          changes(process_start_time_seconds[15m])
          * on (job, instance) group_left (cluster, service) indelible:node > 4
        annotations:
          summary: "{{ $labels.instance }} has restarted {{ $value }} times in 15 minutes."
      - alert: IndelibleNodeStarting
        expr: >
          (indelible_info unless on (job, instance) indelible_votes)
          * on (job, instance) group_left (cluster, service) indelible:node
        for: 5m
        annotations:
          summary: >-
            {{ $labels.instance }} is still starting: it is waiting for its store, or for its host
            name to resolve.
      - alert: IndelibleNodeStalled
        expr: >
          indelible_event_loop_lag_seconds
          * on (job, instance) group_left (cluster, service) indelible:node > 2
        for: 1m
        annotations:
          summary: >-
            The event loop of {{ $labels.instance }} has not run for
            {{ $value | humanizeDuration }}. Check whether its disk is hanging.

      # The cluster. The metrics of a stalled node are out of date.
      - alert: IndelibleNoLeader
        expr: >
          max by (job, cluster, service) (
            (indelible_has_leader unless on (job, instance) indelible_event_loop_lag_seconds > 2)
            * on (job, instance) group_left (cluster, service) indelible:node
          ) == 0
        for: 30s
        annotations:
          summary: >-
            Cluster {{ $labels.cluster }} has no leader, so client requests are blocked. Check that
            a majority of the members are running.
      - alert: IndelibleLeaderUnstable
        expr: >
          max by (job, cluster, service) (
            increase(indelible_leader_changes_total[15m])
            * on (job, instance) group_left (cluster, service) indelible:node
          ) > 10
        for: 5m
        annotations:
          summary: >-
            The leader of cluster {{ $labels.cluster }} keeps changing. See the leader's log for the
            cause.
      - alert: IndelibleWritesStuck
        expr: >
          (indelible_pending_requests > 0
            and on (job, instance) rate(indelible_requests_total{result="applied"}[2m]) == 0)
          * on (job, instance) group_left (cluster, service) indelible:node
        for: 1m
        annotations:
          summary: >-
            {{ $labels.instance }} is the leader, but is not completing any requests ({{ $value }}
            pending).

      # The network
      - alert: IndelibleNodeCutOff
        expr: >
          avg_over_time(indelible_has_leader[2m])
          * on (job, instance) group_left (cluster, service) indelible:node < 0.5
          unless on (job, cluster, service) ALERTS{alertname="IndelibleNoLeader", alertstate="firing"}
        for: 2m
        annotations:
          summary: >-
            {{ $labels.instance }} is not receiving messages from a leader. Check that the other
            nodes can reach its port.
      - alert: IndeliblePeerSilent
        # Followers send nothing to each other, so only the leader's view counts.
        expr: >
          (indelible_peer_silence_seconds > 30 and on (job, instance) indelible_is_leader == 1)
          * on (job, instance) group_left (cluster, service) indelible:node
        for: 2m
        annotations:
          summary: >-
            Node {{ $labels.peer }} is not responding to the leader, {{ $labels.instance }}.
      - alert: IndelibleLinkDown
        expr: >
          avg_over_time(indelible_peer_connected[2m])
          * on (job, instance) group_left (cluster, service) indelible:node < 0.5
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} cannot connect to node {{ $labels.peer }}."
      - alert: IndelibleClientsRefused
        expr: >
          rate(indelible_refused_connections_total{reason=~"full|crowded"}[5m])
          * on (job, instance) group_left (cluster, service) indelible:node > 0
        for: 10m
        annotations:
          summary: >-
            {{ $labels.instance }} has reached a connection limit and is rejecting connections.
      - alert: IndelibleCertificateEnds
        expr: >
          indelible_certificate_expiry_timestamp_seconds
          * on (job, instance) group_left (cluster, service) indelible:node - time() < 14 * 86400
        annotations:
          summary: >-
            The certificate of {{ $labels.instance }} {{ if gt $value 0.0 }}expires in
            {{ $value | humanizeDuration }}{{ else }}has expired{{ end }}.
      - alert: IndelibleCertificateReloadFailed
        expr: >
          indelible_certificate_reload_failed
          * on (job, instance) group_left (cluster, service) indelible:node == 1
        for: 5m
        annotations:
          summary: >-
            {{ $labels.instance }} failed to reload its certificate or permissions, and is still
            using the old ones. See its log for the cause.

      # Replication
      - alert: IndelibleNodeNotVoting
        expr: indelible_votes * on (job, instance) group_left (cluster, service) indelible:node == 0
        for: 10m
        annotations:
          summary: "{{ $labels.instance }} is not voting. Its log shows what it is waiting for."
      # The time comes from the store, so neither a restart nor a new address hides it. `abs` ends
      # the alert if the node's clock was far ahead.
      - alert: IndelibleStoreReplaced
        expr: >
          abs(time() - indelible_store_replaced_timestamp_seconds)
          * on (job, instance) group_left (cluster, service) indelible:node < 3600
        annotations:
          summary: "{{ $labels.instance }} has replaced a lost store. Find out why it was lost."
      # After a repair at the start, the counter's first sample is already above 0, which
      # `increase` does not see.
      - alert: IndelibleFilesRepaired
        expr: >
          (increase(indelible_repairs_total[1h]) > 0
          or (indelible_repairs_total
          and on (job, instance) (time() - process_start_time_seconds < 3600)))
          * on (job, instance) group_left (cluster, service) indelible:node > 0
        annotations:
          summary: "{{ $labels.instance }} has repaired corrupted files. Check its disk."
      - alert: IndelibleHistoryDamaged
        expr: >
          indelible_history_damaged
          * on (job, instance) group_left (cluster, service) indelible:node > 0
        for: 5m
        annotations:
          summary: >-
            {{ $labels.instance }} has corrupted history and is waiting for an intact copy from a
            peer. Start the other nodes.
      - alert: IndelibleHistoryLost
        expr: >
          indelible_history_lost
          * on (job, instance) group_left (cluster, service) indelible:node > 0
        annotations:
          summary: >-
            {{ $labels.instance }} has lost part of its history, and no intact copy is available.
            See its log for details.
      - alert: IndelibleNodeBehind
        expr: >
          indelible_missing_slots
          * on (job, instance) group_left (cluster, service) indelible:node > 4096
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} slots behind and is not catching up."
      - alert: IndelibleStateDiffers
        expr: >
          increase(indelible_state_differs_total[1h])
          * on (job, instance) group_left (cluster, service) indelible:node > 0
        annotations:
          summary: >-
            {{ $labels.instance }} has detected a node whose state has diverged. Its log identifies
            that node.

      # The state
      - alert: IndelibleTableAlmostFull
        expr: >
          max by (job, cluster, service, table) (
            indelible_table_fill_ratio
            * on (job, instance) group_left (cluster, service) indelible:node
          ) > 0.8
        for: 5m
        annotations:
          summary: >-
            The {{ $labels.table }} table of cluster {{ $labels.cluster }} is
            {{ $value | humanizePercentage }} full. See docs/limits.md for how to free up space in
            it.

      # Clocks
      - alert: IndelibleClockWrong
        expr: >
          abs(indelible_clock_offset_seconds)
          * on (job, instance) group_left (cluster, service) indelible:node > 5
        for: 5m
        annotations:
          summary: "The clock of {{ $labels.instance }} is off by {{ $value | humanizeDuration }}."
      - alert: IndelibleLogTimeAhead
        expr: >
          indelible_log_time_ahead_seconds
          * on (job, instance) group_left (cluster, service) indelible:node > 5
        for: 5m
        annotations:
          summary: >-
            The cluster's clock (log time) on {{ $labels.instance }} is
            {{ $value | humanizeDuration }} ahead of system time. See `indelible clock`.
      - alert: IndelibleRetentionWaits
        expr: >
          max by (job, cluster, service) (
            indelible_retention_waiting_step_seconds
            * on (job, instance) group_left (cluster, service) indelible:node
          ) > 0
        for: 1m
        annotations:
          summary: >-
            The clock (log time) of cluster {{ $labels.cluster }} has jumped forward by
            {{ $value | humanizeDuration }}. Within a day, retention will remove that much
            additional history. See `indelible retention`.
      - alert: IndelibleRetentionSuspended
        expr: >
          max by (job, cluster, service) (
            indelible_retention_suspended
            * on (job, instance) group_left (cluster, service) indelible:node
          ) > 0
        for: 15m
        annotations:
          summary: >-
            The retention policy of cluster {{ $labels.cluster }} has been suspended since a
            restore, so the history keeps growing. See `indelible retention`.

      # The disk
      - alert: IndelibleSlowDisk
        expr: >
          histogram_quantile(0.99, rate(indelible_commit_duration_seconds_bucket[5m]))
          * on (job, instance) group_left (cluster, service) indelible:node > 0.1
        for: 10m
        annotations:
          summary: >-
            The 99th percentile fsync latency on {{ $labels.instance }} is
            {{ $value | humanizeDuration }}.
      - alert: IndelibleSnapshotStuck
        expr: >
          indelible_snapshot_pending_seconds
          * on (job, instance) group_left (cluster, service) indelible:node > 300
        annotations:
          summary: >-
            {{ $labels.instance }} cannot finish a snapshot, so its in-memory log keeps growing.
      - alert: IndelibleHistoryRefused
        expr: >
          max by (job, cluster, service) (
            indelible_refuses_history
            * on (job, instance) group_left (cluster, service) indelible:node
          ) == 1
        annotations:
          summary: >-
            Cluster {{ $labels.cluster }} is rejecting new messages because its disks are almost
            full. Free up disk space, or run `indelible retention`.
      - alert: IndelibleDiskAlmostFull
        expr: >
          indelible_store_free_bytes
          * on (job, instance) group_left (cluster, service) indelible:node < 1e9
        for: 5m
        annotations:
          summary: >-
            {{ $labels.instance }} has {{ $value | humanize1024 }}B of free disk space left, and
            will exit if the disk fills up.
