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
          summary: "The gateway {{ $labels.instance }} does not answer."
      - alert: IndelibleGatewayNotReady
        expr: indelible_gateway_ready == 0
        for: 1m
        annotations:
          summary: "The gateway {{ $labels.instance }} cannot serve {{ $labels.cluster }}. Its log says why."
      - alert: IndelibleGatewayUnstable
        expr: increase(indelible_gateway_outages_total[15m]) > 10
        annotations:
          summary: "The gateway {{ $labels.instance }} loses {{ $labels.cluster }} again and again."
      - alert: IndelibleGatewayAlmostFull
        expr: indelible_gateway_in_use / indelible_gateway_limit > 0.9
        for: 5m
        annotations:
          summary: "The gateway {{ $labels.instance }} is close to its limit of {{ $labels.kind }}."
      - alert: IndelibleGatewayReloadFailed
        expr: indelible_gateway_reload_failed == 1
        for: 5m
        annotations:
          summary: >-
            The gateway {{ $labels.instance }} refuses a changed file ({{ $labels.file }}), so the
            former secrets remain valid.
      - alert: IndelibleGatewayCertificateEnds
        expr: indelible_gateway_certificate_expiry_timestamp_seconds - time() < 14 * 86400
        annotations:
          summary: "The certificate of the gateway {{ $labels.instance }} ends within 14 days, or has ended."

      # The process
      - alert: IndelibleNotScraped
        expr: absent(indelible:node)
        for: 5m
        annotations:
          summary: "Prometheus scrapes no node, so no other alert can fire."
      - alert: IndelibleNodeDown
        expr: up * on (job, instance) group_left (cluster, service) indelible:node == 0
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} does not answer. Find out why before another one fails."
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
          summary: "{{ $labels.instance }} still waits for its store or its host name."
      - alert: IndelibleNodeStalled
        expr: >
          indelible_event_loop_lag_seconds
          * on (job, instance) group_left (cluster, service) indelible:node > 2
        for: 1m
        annotations:
          summary: >-
            The event loop of {{ $labels.instance }} has not run for
            {{ $value | humanizeDuration }}. Does its disk hang?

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
            No node of {{ $labels.cluster }} knows a leader, so clients wait. Do a majority of the
            members run?
      - alert: IndelibleLeaderUnstable
        expr: >
          max by (job, cluster, service) (
            increase(indelible_leader_changes_total[15m])
            * on (job, instance) group_left (cluster, service) indelible:node
          ) > 10
        for: 5m
        annotations:
          summary: "The leader of {{ $labels.cluster }} changes again and again. Its log says why."
      - alert: IndelibleWritesStuck
        expr: >
          (indelible_pending_requests > 0
            and on (job, instance) rate(indelible_requests_total{result="applied"}[2m]) == 0)
          * on (job, instance) group_left (cluster, service) indelible:node
        for: 1m
        annotations:
          summary: "{{ $labels.instance }} leads, but answers none of {{ $value }} requests."

      # The network
      - alert: IndelibleNodeCutOff
        expr: >
          avg_over_time(indelible_has_leader[2m])
          * on (job, instance) group_left (cluster, service) indelible:node < 0.5
          unless on (job, cluster, service) ALERTS{alertname="IndelibleNoLeader", alertstate="firing"}
        for: 2m
        annotations:
          summary: "{{ $labels.instance }} hears no leader. Can the others reach its port?"
      - alert: IndeliblePeerSilent
        # Followers send nothing to each other, so only the leader's view counts.
        expr: >
          (indelible_peer_silence_seconds > 30 and on (job, instance) indelible_is_leader == 1)
          * on (job, instance) group_left (cluster, service) indelible:node
        for: 2m
        annotations:
          summary: "Node {{ $labels.peer }} does not answer its leader {{ $labels.instance }}."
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
          summary: "{{ $labels.instance }} is at a connection limit, and refuses connections."
      - alert: IndelibleCertificateEnds
        expr: >
          indelible_certificate_expiry_timestamp_seconds
          * on (job, instance) group_left (cluster, service) indelible:node - time() < 14 * 86400
        annotations:
          summary: >-
            The certificate of {{ $labels.instance }}
            {{ if gt $value 0.0 }}ends in {{ $value | humanizeDuration }}{{ else }}has ended{{ end }}.
      - alert: IndelibleCertificateReloadFailed
        expr: >
          indelible_certificate_reload_failed
          * on (job, instance) group_left (cluster, service) indelible:node == 1
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} keeps its old certificate and rights. Its log says why."

      # Replication
      - alert: IndelibleNodeNotVoting
        expr: indelible_votes * on (job, instance) group_left (cluster, service) indelible:node == 0
        for: 10m
        annotations:
          summary: "{{ $labels.instance }} does not vote. Its log says what it waits for."
      # The time comes from the store, so neither a restart nor a new address hides it. `abs` ends
      # the alert if the node's clock was far ahead.
      - alert: IndelibleStoreReplaced
        expr: >
          abs(time() - indelible_store_replaced_timestamp_seconds)
          * on (job, instance) group_left (cluster, service) indelible:node < 3600
        annotations:
          summary: "{{ $labels.instance }} has replaced a lost store. Find out why it was lost."
      - alert: IndelibleFilesRepaired
        expr: >
          increase(indelible_repairs_total[1h])
          * on (job, instance) group_left (cluster, service) indelible:node > 0
        annotations:
          summary: "{{ $labels.instance }} has repaired damaged files. Check its disk."
      - alert: IndelibleHistoryDamaged
        expr: >
          indelible_history_damaged
          * on (job, instance) group_left (cluster, service) indelible:node > 0
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} waits for a copy of damaged history. Start the others."
      - alert: IndelibleHistoryLost
        expr: >
          indelible_history_lost
          * on (job, instance) group_left (cluster, service) indelible:node > 0
        annotations:
          summary: "{{ $labels.instance }} has lost history, and can get no copy. Read its log."
      - alert: IndelibleNodeBehind
        expr: >
          indelible_missing_slots
          * on (job, instance) group_left (cluster, service) indelible:node > 4096
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} lacks {{ $value }} slots and does not catch up."
      - alert: IndelibleStateDiffers
        expr: >
          increase(indelible_state_differs_total[1h])
          * on (job, instance) group_left (cluster, service) indelible:node > 0
        annotations:
          summary: "{{ $labels.instance }} reports a node whose state differs. Its log names that node."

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
            The table {{ $labels.table }} of {{ $labels.cluster }} is
            {{ $value | humanizePercentage }} full. docs/limits.md says how to get room.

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
          summary: "Log time on {{ $labels.instance }} is {{ $value | humanizeDuration }} ahead. See `indelible clock`."
      - alert: IndelibleRetentionWaits
        expr: >
          max by (job, cluster, service) (
            indelible_retention_waiting_step_seconds
            * on (job, instance) group_left (cluster, service) indelible:node
          ) > 0
        for: 1m
        annotations:
          summary: >-
            Log time of {{ $labels.cluster }} has stepped by {{ $value | humanizeDuration }}. Within
            a day, retention cuts the history by that much. See `indelible retention`.
      - alert: IndelibleRetentionSuspended
        expr: >
          max by (job, cluster, service) (
            indelible_retention_suspended
            * on (job, instance) group_left (cluster, service) indelible:node
          ) > 0
        for: 15m
        annotations:
          summary: >-
            The retention policy of {{ $labels.cluster }} is suspended since a restore, so its
            history grows. See `indelible retention`.

      # The disk
      - alert: IndelibleSlowDisk
        expr: >
          histogram_quantile(0.99, rate(indelible_commit_duration_seconds_bucket[5m]))
          * on (job, instance) group_left (cluster, service) indelible:node > 0.1
        for: 10m
        annotations:
          summary: "The disk of {{ $labels.instance }} takes {{ $value | humanizeDuration }} for a sync."
      - alert: IndelibleSnapshotStuck
        expr: >
          indelible_snapshot_pending_seconds
          * on (job, instance) group_left (cluster, service) indelible:node > 300
        annotations:
          summary: "{{ $labels.instance }} cannot finish a snapshot, so its log grows in memory."
      - alert: IndelibleHistoryRefused
        expr: >
          max by (job, cluster, service) (
            indelible_refuses_history
            * on (job, instance) group_left (cluster, service) indelible:node
          ) == 1
        annotations:
          summary: >-
            {{ $labels.cluster }} refuses new lines, because its disks are almost full. Free some
            space, or run `indelible retention`.
      - alert: IndelibleDiskAlmostFull
        expr: >
          indelible_store_free_bytes
          * on (job, instance) group_left (cluster, service) indelible:node < 1e9
        for: 5m
        annotations:
          summary: "{{ $labels.instance }} has {{ $value | humanize1024 }}B left, and ends without space."
