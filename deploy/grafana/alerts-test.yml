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
