# Unit tests of alerts.yml: `promtool test rules alerts-test.yml`.
rule_files: [alerts.yml]
tests:
  - name: alerts are evaluated separately for each cluster
    interval: 1m
    input_series:
      - { series: 'spanmq_cluster_info{job="spanmq", instance="e1", cluster_name="east"}', values: 1+0x20 }
      - { series: 'spanmq_raft_leader{job="spanmq", instance="e1"}', values: 1+0x20 }
      - { series: 'spanmq_raft_applied_index{job="spanmq", instance="e1"}', values: 900000+0x20 }
      - { series: 'spanmq_cluster_info{job="spanmq", instance="e2", cluster_name="east"}', values: 1+0x20 }
      - { series: 'spanmq_raft_leader{job="spanmq", instance="e2"}', values: 0+0x20 }
      - { series: 'spanmq_raft_applied_index{job="spanmq", instance="e2"}', values: 700000+0x20 }
      - { series: 'spanmq_cluster_info{job="spanmq", instance="w1", cluster_name="west"}', values: 1+0x20 }
      - { series: 'spanmq_raft_leader{job="spanmq", instance="w1"}', values: 0+0x20 }
      - { series: 'spanmq_raft_applied_index{job="spanmq", instance="w1"}', values: 50+0x20 }
      - { series: 'spanmq_cluster_info{job="spanmq", instance="w2", cluster_name="west"}', values: 1+0x20 }
      - { series: 'spanmq_raft_leader{job="spanmq", instance="w2"}', values: 0+0x20 }
      - { series: 'spanmq_raft_applied_index{job="spanmq", instance="w2"}', values: 50+0x20 }
      - { series: 'spanmq_cluster_link_status{job="spanmq", instance="e1", link="hub", state="disconnected"}', values: 1+0x20 }
      - { series: 'spanmq_cluster_link_replication_state{job="spanmq", instance="e1", link="hub", state="disabled"}', values: 0+0x20 }
      - { series: 'spanmq_cluster_link_status{job="spanmq", instance="w1", link="hub", state="disconnected"}', values: 1+0x20 }
      - { series: 'spanmq_cluster_link_replication_state{job="spanmq", instance="w1", link="hub", state="disabled"}', values: 1+0x20 }
    promql_expr_test:
      - expr: count by (alertname, cluster_name, instance) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - { labels: '{alertname="SpanmqNoLeader", cluster_name="west"}', value: 1 }
          - { labels: '{alertname="SpanmqBehind", cluster_name="east", instance="e2"}', value: 1 }
          - { labels: '{alertname="SpanmqLinkDown", cluster_name="east"}', value: 1 }
  - name: a certificate is reported 30 days before its end
    interval: 1m
    input_series:
      - { series: 'spanmq_certificate_expiry_timestamp_seconds{job="spanmq", instance="e1", usage="listener", source="soon.pem"}', values: 2505600+0x5 }
      - { series: 'spanmq_certificate_expiry_timestamp_seconds{job="spanmq", instance="e1", usage="listener", source="later.pem"}', values: 2678400+0x5 }
    promql_expr_test:
      - expr: count by (source) (ALERTS{alertname="SpanmqCertificateExpiring", alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - { labels: '{source="soon.pem"}', value: 1 }
  - name: each alarm of a site fires, although the hub has none
    interval: 1m
    input_series:
      - { series: 'spanmq_cluster_info{job="spanmq", instance="h1", cluster_name="hub"}', values: 1+0x90 }
      - { series: 'spanmq_cluster_info{job="spanmq", instance="h2", cluster_name="hub"}', values: 1+0x90 }
      - { series: 'spanmq_alarms{job="spanmq", instance="h1"}', values: 0+0x20 }
      - { series: 'spanmq_site_connected{job="spanmq", instance="h1", site="a"}', values: 1+0x20 }
      - { series: 'spanmq_site_alarm_active{job="spanmq", instance="h1", site="a", alarm="disk_filling"}', values: 1+0x5 stale }
      - { series: 'spanmq_site_alarm_active{job="spanmq", instance="h1", site="a", alarm="cluster_link_volume"}', values: 1+0x5 stale }
    promql_expr_test:
      - expr: count by (alertname, site, alarm) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="SpanmqSiteAlarm", site="a", alarm="disk_filling"}', value: 1 }
          - { labels: '{alertname="SpanmqSiteAlarm", site="a", alarm="cluster_link_volume"}', value: 1 }
      - expr: count by (alertname, site, alarm) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples: []
  - name: an alarm of a link fires, and so does one that a node cannot store
    interval: 1m
    input_series:
      - { series: 'spanmq_cluster_info{job="spanmq", instance="h1", cluster_name="hub"}', values: 1+0x90 }
      - { series: 'spanmq_cluster_info{job="spanmq", instance="h2", cluster_name="hub"}', values: 1+0x90 }
      - { series: 'spanmq_alarms{job="spanmq", instance="h1"}', values: 1+0x5 }
      - { series: 'spanmq_local_alarms{job="spanmq", instance="h1"}', values: 0+0x5 }
      - { series: 'spanmq_local_alarms{job="spanmq", instance="h2"}', values: 1+0x5 }
    promql_expr_test:
      - expr: count by (alertname, site, alarm) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - { labels: '{alertname="SpanmqAlarm"}', value: 1 }
          - { labels: '{alertname="SpanmqLocalAlarm"}', value: 1 }
  - name: a disconnected site fires once, and a short outage does not
    interval: 1m
    input_series:
      - { series: 'spanmq_cluster_info{job="spanmq", instance="h1", cluster_name="hub"}', values: 1+0x90 }
      - { series: 'spanmq_cluster_info{job="spanmq", instance="h2", cluster_name="hub"}', values: 1+0x90 }
      - { series: 'spanmq_site_connected{job="spanmq", instance="h1", site="a"}', values: 0+0x20 }
      - { series: 'spanmq_site_connected{job="spanmq", instance="h2", site="a"}', values: 0+0x20 }
      - { series: 'spanmq_site_connected{job="spanmq", instance="h1", site="b"}', values: 0+0x5 1+0x15 }
    promql_expr_test:
      - expr: count by (alertname, site, alarm) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: count by (alertname, site, alarm) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - { labels: '{alertname="SpanmqSiteDown", site="a"}', value: 1 }
  - name: a lasting backlog fires, also if its site moves to another node
    interval: 1m
    input_series:
      - { series: 'spanmq_cluster_info{job="spanmq", instance="h1", cluster_name="hub"}', values: 1+0x90 }
      - { series: 'spanmq_cluster_info{job="spanmq", instance="h2", cluster_name="hub"}', values: 1+0x90 }
      - { series: 'spanmq_site_backlog_messages{job="spanmq", instance="h1", site="a"}', values: 9+0x7 stale }
      - { series: 'spanmq_site_backlog_messages{job="spanmq", instance="h2", site="a"}', values: _x8 9+0x12 }
      - { series: 'spanmq_site_backlog_messages{job="spanmq", instance="h1", site="b"}', values: 9+0x7 0+0x12 }
    promql_expr_test:
      - expr: count by (alertname, site, alarm) (ALERTS{alertstate="firing"})
        eval_time: 17m
        exp_samples:
          - { labels: '{alertname="SpanmqSiteBacklog", site="a"}', value: 1 }
  - name: new drops fire, also those of an outage, and old ones do not
    interval: 1m
    input_series:
      - { series: 'spanmq_cluster_info{job="spanmq", instance="h1", cluster_name="hub"}', values: 1+0x90 }
      - { series: 'spanmq_cluster_info{job="spanmq", instance="h2", cluster_name="hub"}', values: 1+0x90 }
      - { series: 'spanmq_site_dropped_messages{job="spanmq", instance="h1", site="connected"}', values: 0+0x30 4+0x50 }
      - { series: 'spanmq_site_dropped_messages{job="spanmq", instance="h1", site="returns"}', values: 0+0x5 stale }
      - { series: 'spanmq_site_dropped_messages{job="spanmq", instance="h2", site="returns"}', values: _x32 7+0x50 }
      - { series: 'spanmq_site_dropped_messages{job="spanmq", instance="h1", site="old"}', values: 3+0x20 stale }
      - { series: 'spanmq_site_dropped_messages{job="spanmq", instance="h2", site="old"}', values: _x32 3+0x50 }
    promql_expr_test:
      - expr: count by (alertname, site, alarm) (ALERTS{alertstate="firing"})
        eval_time: 35m
        exp_samples:
          - { labels: '{alertname="SpanmqSiteDrops", site="connected"}', value: 1 }
          - { labels: '{alertname="SpanmqSiteDrops", site="returns"}', value: 1 }
      - expr: count by (alertname, site, alarm) (ALERTS{alertstate="firing"})
        eval_time: 50m
        exp_samples: []
  - name: a volume cap fires above nine tenths
    interval: 1m
    input_series:
      - { series: 'spanmq_cluster_info{job="spanmq", instance="h1", cluster_name="hub"}', values: 1+0x90 }
      - { series: 'spanmq_cluster_info{job="spanmq", instance="h2", cluster_name="hub"}', values: 1+0x90 }
      - { series: 'spanmq_site_volume_used_bytes{job="spanmq", instance="h1", site="a"}', values: 95+0x5 }
      - { series: 'spanmq_site_volume_limit_bytes{job="spanmq", instance="h1", site="a"}', values: 100+0x5 }
      - { series: 'spanmq_site_volume_used_bytes{job="spanmq", instance="h1", site="b"}', values: 50+0x5 }
      - { series: 'spanmq_site_volume_limit_bytes{job="spanmq", instance="h1", site="b"}', values: 100+0x5 }
    promql_expr_test:
      - expr: count by (alertname, site, alarm) (ALERTS{alertstate="firing"})
        eval_time: 2m
        exp_samples:
          - { labels: '{alertname="SpanmqSiteVolume", site="a"}', value: 1 }
  - name: a backlog fires six hours before its end, and a loss unless somebody has asked for it
    interval: 1m
    input_series:
      - { series: 'spanmq_cluster_info{job="spanmq", instance="e1", cluster_name="east"}', values: 1+0x30 }
      - { series: 'spanmq_backlog_top_end_seconds{job="spanmq", instance="e1", kind="session", queue="writer"}', values: 22200-60x30 }
      - { series: 'spanmq_backlog_top_end_seconds{job="spanmq", instance="e1", kind="link", queue="hub"}', values: Inf+0x30 }
      - { series: 'spanmq_messages_lost_total{job="spanmq", instance="e1", reason="too_old"}', values: 0+0x12 1+0x17 }
      - { series: 'spanmq_messages_lost_total{job="spanmq", instance="e1", reason="discarded"}', values: 0+5x30 }
    promql_expr_test:
      - expr: count by (alertname, queue, reason) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: count by (alertname, queue, reason) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - { labels: '{alertname="SpanmqBacklogEnding", queue="writer"}', value: 1 }
          - { labels: '{alertname="SpanmqMessagesLost", reason="too_old"}', value: 1 }
    alert_rule_test:
      - alertname: SpanmqBacklogEnding
        eval_time: 30m
        exp_alerts:
          - exp_labels: { job: spanmq, cluster_name: east, kind: session, queue: writer, severity: warning }
            exp_annotations:
              summary: "east: The backlog of session writer reaches its end in 5h 40m 0s"
              description: "It then loses or refuses messages. The alarm backlog_ending names the limit. Bring the receiver back, or raise that limit."
