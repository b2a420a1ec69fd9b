# Cases for `promtool test rules`: the thresholds, and the labels. The system tests cause each
# failure on real nodes.
rule_files: [alerts.yml]
evaluation_interval: 1m
tests:
  # Each alert fires for node b, and none for node a.
  - interval: 1m
    input_series:
      - {series: 'up{job="indelible", instance="a"}', values: "1x20"}
      - {series: 'up{job="indelible", instance="b"}', values: "0x20"}
      - {series: 'indelible_missing_slots{instance="a"}', values: "4096x20"}
      - {series: 'indelible_missing_slots{instance="b"}', values: "5000x20"}
      - {series: 'indelible_store_free_bytes{instance="a"}', values: "2e9x20"}
      - {series: 'indelible_store_free_bytes{instance="b"}', values: "5e8x20"}
      - {series: 'indelible_table_fill_ratio{job="e", instance="a", table="names"}', values: "0.8x20"}
      - {series: 'indelible_table_fill_ratio{job="f", instance="b", table="names"}', values: "0.9x20"}
      - {series: 'indelible_refuses_history{job="e", instance="a"}', values: "0x20"}
      - {series: 'indelible_refuses_history{job="f", instance="b"}', values: "1x20"}
      - {series: 'indelible_clock_offset_seconds{instance="a"}', values: "4x20"}
      - {series: 'indelible_clock_offset_seconds{instance="b"}', values: "-60x20"}
      - {series: 'indelible_log_time_ahead_seconds{instance="a"}', values: "1x20"}
      - {series: 'indelible_log_time_ahead_seconds{instance="b"}', values: "60x20"}
      - {series: 'indelible_retention_waiting_step_seconds{job="e", instance="a"}', values: "0x20"}
      - {series: 'indelible_retention_waiting_step_seconds{job="f", instance="b"}', values: "9e6x20"}
      - {series: 'indelible_retention_suspended{job="e", instance="a"}', values: "0x20"}
      - {series: 'indelible_retention_suspended{job="f", instance="b"}', values: "1x20"}
      - {series: 'indelible_state_differs_total{instance="a"}', values: "3x20"}
      - {series: 'indelible_state_differs_total{instance="b"}', values: "0x10 1x10"}
      - {series: 'indelible_commit_duration_seconds_bucket{instance="a", le="0.1"}', values: "0+9x20"}
      - {series: 'indelible_commit_duration_seconds_bucket{instance="a", le="+Inf"}', values: "0+9x20"}
      - {series: 'indelible_commit_duration_seconds_bucket{instance="b", le="0.1"}', values: "0x20"}
      - {series: 'indelible_commit_duration_seconds_bucket{instance="b", le="0.2"}', values: "0+9x20"}
      - {series: 'indelible_commit_duration_seconds_bucket{instance="b", le="+Inf"}', values: "0+9x20"}
      - {series: 'indelible_has_leader{job="c", instance="a"}', values: "0x20"}
      - {series: 'indelible_has_leader{job="c", instance="b"}', values: "0x20"}
      - {series: 'indelible_has_leader{job="d", instance="a"}', values: "1x20"}
      - {series: 'indelible_has_leader{job="d", instance="b"}', values: "0x20"}
      - {series: 'indelible_certificate_expiry_timestamp_seconds{instance="a"}', values: "9e9x20"}
      - {series: 'indelible_certificate_expiry_timestamp_seconds{instance="b"}', values: "9e5x20"}
    promql_expr_test:
      - expr: sort(count by (alertname, instance, job) (ALERTS{alertstate="firing"}))
        eval_time: 18m
        exp_samples:
          - {labels: '{alertname="IndelibleNodeDown", instance="b", job="indelible"}', value: 1}
          - {labels: '{alertname="IndelibleNoLeader", job="c"}', value: 1}
          - {labels: '{alertname="IndelibleNodeCutOff", instance="b", job="d"}', value: 1}
          - {labels: '{alertname="IndelibleNodeBehind", instance="b"}', value: 1}
          - {labels: '{alertname="IndelibleClockWrong", instance="b"}', value: 1}
          - {labels: '{alertname="IndelibleLogTimeAhead", instance="b"}', value: 1}
          - {labels: '{alertname="IndelibleRetentionWaits", job="f"}', value: 1}
          - {labels: '{alertname="IndelibleRetentionSuspended", job="f"}', value: 1}
          - {labels: '{alertname="IndelibleSlowDisk", instance="b"}', value: 1}
          - {labels: '{alertname="IndelibleDiskAlmostFull", instance="b"}', value: 1}
          - {labels: '{alertname="IndelibleTableAlmostFull", job="f"}', value: 1}
          - {labels: '{alertname="IndelibleHistoryRefused", job="f"}', value: 1}
          - {labels: '{alertname="IndelibleStateDiffers", instance="b"}', value: 1}
          - {labels: '{alertname="IndelibleCertificateEnds", instance="b"}', value: 1}

  # A job with another name has three clusters, two of them with the same name. Only the locks lack
  # a leader. Node c has been down for ten minutes, and its alert still names its cluster.
  - interval: 1m
    input_series:
      - {series: 'indelible_info{job="j", instance="a", cluster="room", service="chat"}', values: "1x20"}
      - {series: 'indelible_info{job="j", instance="b", cluster="room", service="lock"}', values: "1x20"}
      - {series: 'indelible_info{job="j", instance="c", cluster="hall", service="chat"}', values: "1x2 stale"}
      - {series: 'indelible_votes{job="j", instance="a"}', values: "1x20"}
      - {series: 'indelible_votes{job="j", instance="b"}', values: "1x20"}
      - {series: 'indelible_has_leader{job="j", instance="a"}', values: "1x20"}
      - {series: 'indelible_has_leader{job="j", instance="b"}', values: "0x20"}
      - {series: 'up{job="j", instance="c"}', values: "1x2 0x17"}
      - {series: 'up{job="j", instance="another-program"}', values: "0x20"}
    promql_expr_test:
      - expr: count by (alertname, cluster, service) (ALERTS{alertstate="firing"})
        eval_time: 13m
        exp_samples:
          - {labels: '{alertname="IndelibleNoLeader", cluster="room", service="lock"}', value: 1}
          - {labels: '{alertname="IndelibleNodeDown", cluster="hall", service="chat"}', value: 1}

  # Gateways count as no nodes, in any job. Gateway a is healthy apart from a short outage, b has
  # every fault, c has never answered, and d has stopped.
  - interval: 1m
    input_series:
      - {series: 'up{job="indelible", instance="a"}', values: "1x20"}
      - {series: 'up{job="indelible-gateway", instance="c"}', values: "0x20"}
      - {series: 'up{job="indelible", instance="d"}', values: "1x2 0x17"}
      - {series: 'indelible_gateway_info{job="indelible", instance="a"}', values: "1x20"}
      - {series: 'indelible_gateway_info{instance="b"}', values: "1x20"}
      - {series: 'indelible_gateway_info{job="indelible", instance="d"}', values: "1x2 stale"}
      - {series: 'indelible_gateway_ready{job="indelible", instance="a"}', values: "1x17 0 1"}
      - {series: 'indelible_gateway_ready{instance="b"}', values: "0x20"}
      - {series: 'indelible_gateway_outages_total{job="indelible", instance="a"}', values: "50x17 51 51"}
      - {series: 'indelible_gateway_outages_total{instance="b"}', values: "0+1x20"}
      - {series: 'indelible_gateway_in_use{job="indelible", instance="a", kind="tabs"}', values: "900x20"}
      - {series: 'indelible_gateway_limit{job="indelible", instance="a", kind="tabs"}', values: "1000x20"}
      - {series: 'indelible_gateway_in_use{instance="b", kind="streams"}', values: "256x20"}
      - {series: 'indelible_gateway_limit{instance="b", kind="streams"}', values: "256x20"}
      - {series: 'indelible_gateway_reload_failed{job="indelible", instance="a"}', values: "0x20"}
      - {series: 'indelible_gateway_reload_failed{instance="b"}', values: "1x20"}
      - {series: 'indelible_gateway_certificate_expiry_timestamp_seconds{job="indelible", instance="a"}', values: "9e9x20"}
      - {series: 'indelible_gateway_certificate_expiry_timestamp_seconds{instance="b"}', values: "9e5x20"}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - {labels: '{alertname="IndelibleNotScraped"}', value: 1}
          - {labels: '{alertname="IndelibleGatewayNotReady", instance="b"}', value: 1}
          - {labels: '{alertname="IndelibleGatewayUnstable", instance="b"}', value: 1}
          - {labels: '{alertname="IndelibleGatewayAlmostFull", instance="b"}', value: 1}
          - {labels: '{alertname="IndelibleGatewayReloadFailed", instance="b"}', value: 1}
          - {labels: '{alertname="IndelibleGatewayCertificateEnds", instance="b"}', value: 1}
          - {labels: '{alertname="IndelibleGatewayDown", instance="c"}', value: 1}
          - {labels: '{alertname="IndelibleGatewayDown", instance="d"}', value: 1}

  # The store of a was replaced long ago, that of b just now, and that of c under a wrong clock.
  - interval: 1m
    input_series:
      - {series: 'indelible_store_replaced_timestamp_seconds{instance="a"}', values: "-9000x70"}
      - {series: 'indelible_store_replaced_timestamp_seconds{instance="b"}', values: "_x5 290x65"}
      - {series: 'indelible_store_replaced_timestamp_seconds{instance="c"}', values: "9e7x70"}
    alert_rule_test:
      - alertname: IndelibleStoreReplaced
        eval_time: 6m
        exp_alerts:
          - exp_labels: {instance: b}
            exp_annotations: {summary: "b has replaced a lost store. Find out why it was lost."}
      - alertname: IndelibleStoreReplaced
        eval_time: 66m
        exp_alerts: []

  # Node a repairs a file, b waits for a copy, and c can get none.
  - interval: 1m
    input_series:
      - {series: 'indelible_repairs_total{instance="a"}', values: "0x2 1x7"}
      - {series: 'indelible_repairs_total{instance="b"}', values: "0x10"}
      - {series: 'indelible_history_damaged{instance="b"}', values: "1x10"}
      - {series: 'indelible_history_lost{instance="b"}', values: "0x10"}
      - {series: 'indelible_history_lost{instance="c"}', values: "1x10"}
    promql_expr_test:
      - expr: count by (alertname, instance) (ALERTS{alertstate="firing", instance!=""})
        eval_time: 8m
        exp_samples:
          - {labels: '{alertname="IndelibleFilesRepaired", instance="a"}', value: 1}
          - {labels: '{alertname="IndelibleHistoryDamaged", instance="b"}', value: 1}
          - {labels: '{alertname="IndelibleHistoryLost", instance="c"}', value: 1}

  # Node a repairs its log at its first start. Node b has done so long ago, and does so again when
  # it restarts after 70 minutes. Node c restarts without a repair.
  - interval: 1m
    input_series:
      - {series: 'indelible_repairs_total{instance="a"}', values: "1x140"}
      - {series: 'process_start_time_seconds{instance="a"}', values: "0x140"}
      - {series: 'indelible_repairs_total{instance="b"}', values: "1x140"}
      - {series: 'process_start_time_seconds{instance="b"}', values: "-9000x69 4200x70"}
      - {series: 'indelible_repairs_total{instance="c"}', values: "1x69 0x70"}
      - {series: 'process_start_time_seconds{instance="c"}', values: "-9000x69 4200x70"}
    promql_expr_test:
      - expr: count by (instance) (ALERTS{alertname="IndelibleFilesRepaired"})
        eval_time: 5m
        exp_samples:
          - {labels: '{instance="a"}', value: 1}
      - expr: count by (instance) (ALERTS{alertname="IndelibleFilesRepaired"})
        eval_time: 75m
        exp_samples:
          - {labels: '{instance="b"}', value: 1}
      - expr: count by (instance) (ALERTS{alertname="IndelibleFilesRepaired"})
        eval_time: 135m
        exp_samples: []

  # A certificate ends after five minutes. After ten, its node is gone from the targets.
  - interval: 1m
    input_series:
      - {series: 'indelible_certificate_expiry_timestamp_seconds{instance="a"}', values: "300x10 stale"}
    alert_rule_test:
      - alertname: IndelibleCertificateEnds
        eval_time: 2m
        exp_alerts:
          - exp_labels: {instance: a}
            exp_annotations: {summary: "The certificate of a expires in 3m 0s."}
      - alertname: IndelibleCertificateEnds
        eval_time: 8m
        exp_alerts:
          - exp_labels: {instance: a}
            exp_annotations: {summary: "The certificate of a has expired."}
      - alertname: IndelibleNotScraped
        eval_time: 20m
        exp_alerts:
          - exp_annotations:
              summary: "Prometheus is not scraping any node, so no other alert can fire."
