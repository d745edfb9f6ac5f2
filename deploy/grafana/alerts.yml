# Prometheus alert rules of SpanMQ. Load them with `rule_files: [alerts.yml]`; the job is called
# `spanmq` here (see docs/operations.md). What each metric means: docs/metrics.md.
# One Prometheus may scrape several clusters, so each sum goes by the name in spanmq_cluster_info.
groups:
  - name: spanmq-cluster
    rules:
      - alert: SpanmqNodeDown
        expr: up{job="spanmq"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.instance }} does not answer Prometheus"
          description: "Look at its log; its clients reconnect to other nodes, its sessions wait for it."
      - alert: SpanmqNoQuorum
        expr: min by (job, cluster_name) (spanmq_cluster_quorum * on (job, instance) group_left (cluster_name) spanmq_cluster_info) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.cluster_name }}: A node has no contact with a majority of the cluster"
          description: "It refuses changes, new sessions and retained messages. Bring members back, or mend the network between them."
      - alert: SpanmqNoFailureTolerated
        expr: min by (job, cluster_name) (spanmq_cluster_failures_tolerated * on (job, instance) group_left (cluster_name) spanmq_cluster_info) == 0 and max by (job, cluster_name) (spanmq_cluster_members{state="running"} * on (job, instance) group_left (cluster_name) spanmq_cluster_info) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster_name }}: The next failure of a node stops the cluster"
          description: "A member is down, or there are too few. See `spanmq cluster status`."
      - alert: SpanmqCopiesMissing
        expr: sum by (job, cluster_name) (spanmq_home_copies_missing * on (job, instance) group_left (cluster_name) spanmq_cluster_info) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster_name }}: Sessions have fewer copies than they should"
          description: "`spanmq cluster status` names the copies, and why they are behind."
      - alert: SpanmqNoLeader
        expr: sum by (job, cluster_name) (spanmq_raft_leader * on (job, instance) group_left (cluster_name) spanmq_cluster_info) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.cluster_name }}: No node leads the cluster"
          description: "No change is possible; traffic of sessions that exist goes on where leases allow. See the log of the nodes for `election`."
      - alert: SpanmqElections
        expr: max by (job, cluster_name) (increase(spanmq_raft_term[15m]) * on (job, instance) group_left (cluster_name) spanmq_cluster_info) > 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster_name }}: The cluster elects leaders again and again"
          description: "Usually a slow disk, a paused machine, or a network that loses packets between the nodes."
      - alert: SpanmqBehind
        expr: max by (job, cluster_name) (spanmq_raft_applied_index * on (job, instance) group_left (cluster_name) spanmq_cluster_info) - on (job, cluster_name) group_right () (spanmq_raft_applied_index * on (job, instance) group_left (cluster_name) spanmq_cluster_info) > 10000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} entries behind"
          description: "It answers with an old view of routes and sessions. Look at its disk and processor."
      - alert: SpanmqAlarm
        expr: max by (job, cluster_name) (spanmq_alarms * on (job, instance) group_left (cluster_name) spanmq_cluster_info) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster_name }}: {{ $value }} alarms stand"
          description: "GET /api/v5/alarms, or the page Alarms of the dashboard, says which and what to do."

  - name: spanmq-links
    rules:
      - alert: SpanmqLinkDown
        expr: max by (job, cluster_name, link) (spanmq_cluster_link_status{state="disconnected"} * on (job, instance) group_left (cluster_name) spanmq_cluster_info) == 1 and on (job, cluster_name, link) max by (job, cluster_name, link) (spanmq_cluster_link_replication_state{state="disabled"} * on (job, instance) group_left (cluster_name) spanmq_cluster_info) == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.cluster_name }}: Link {{ $labels.link }} has lost its connections on some node"
          description: "Messages wait in its buffer. `spanmq link show {{ $labels.link }}` names the reason and what to do."
      - alert: SpanmqLinkRejected
        expr: max by (job, cluster_name, link) (spanmq_cluster_link_replication_state{state="rejected"} * on (job, instance) group_left (cluster_name) spanmq_cluster_info) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.cluster_name }}: The remote refuses link {{ $labels.link }}"
          description: "Its configuration and ours do not fit. `spanmq link show {{ $labels.link }}` names the reason and what to do."
      - alert: SpanmqLinkLag
        expr: max by (job, cluster_name, link) (spanmq_cluster_link_forward_lag_seconds * on (job, instance) group_left (cluster_name) spanmq_cluster_info) > 30
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster_name }}: Link {{ $labels.link }}: the oldest message has waited {{ $value | humanizeDuration }}"
          description: "The remote is away or slower than what is published. At `request_ttl` messages expire."
      - alert: SpanmqLinkDrops
        expr: sum by (job, cluster_name, link, reason) (increase(spanmq_cluster_link_forward_dropped_total[5m]) * on (job, instance) group_left (cluster_name) spanmq_cluster_info) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.cluster_name }}: Link {{ $labels.link }} gave up {{ $value | humanize }} messages ({{ $labels.reason }})"
          description: "expired: raise `resource_opts.request_ttl`; queue_full: raise `resource_opts.max_buffer_bytes`, or see why the remote is slow."
      - alert: SpanmqLinkFailures
        expr: sum by (job, cluster_name, link, reason) (increase(spanmq_cluster_link_forward_failed_total[5m]) * on (job, instance) group_left (cluster_name) spanmq_cluster_info) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster_name }}: The remote of {{ $labels.link }} refused {{ $value | humanize }} messages ({{ $labels.reason }})"
          description: "Often its ACL; see `spanmq link show {{ $labels.link }}` and the log of the remote."
      - alert: SpanmqLinkSlow
        expr: histogram_quantile(0.99, sum by (job, cluster_name, link, le) (rate(spanmq_cluster_link_forward_latency_seconds_bucket[5m]) * on (job, instance) group_left (cluster_name) spanmq_cluster_info)) > 5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster_name }}: Link {{ $labels.link }}: one message in a hundred takes more than 5 s"
          description: "Look at the network between the clusters, and at `pool_size` and `max_inflight`."
      - alert: SpanmqLinkFlaps
        expr: sum by (job, cluster_name, link) (increase(spanmq_cluster_link_reconnects_total[15m]) * on (job, instance) group_left (cluster_name) spanmq_cluster_info) > 30
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster_name }}: Link {{ $labels.link }} reconnects again and again"
          description: "`GET /api/v5/cluster/links/link/{{ $labels.link }}/events` lists why."

  - name: spanmq-broker
    rules:
      - alert: SpanmqMessagesDropped
        expr: sum by (job, cluster_name, reason) (rate(spanmq_messages_dropped_total[5m]) * on (job, instance) group_left (cluster_name) spanmq_cluster_info) > 10
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster_name }}: {{ $value | humanize }} messages per second are dropped ({{ $labels.reason }})"
          description: "Subscribers are slower than what is published for them, or away. docs/guarantees.md says what is dropped when."
      - alert: SpanmqConnectsDenied
        expr: sum by (job, cluster_name) (rate(spanmq_connects_total{result="denied"}[5m]) * on (job, instance) group_left (cluster_name) spanmq_cluster_info) > 10
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster_name }}: {{ $value | humanize }} CONNECTs per second have wrong credentials"
          description: "A fleet with an old password, or somebody who guesses."
      - alert: SpanmqConnectionsRefused
        expr: sum by (job, cluster_name, reason) (rate(spanmq_connections_refused_total[5m]) * on (job, instance) group_left (cluster_name) spanmq_cluster_info) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster_name }}: {{ $value | humanize }} connections per second are refused ({{ $labels.reason }})"
          description: "A limit of the listener, of memory or of descriptors; docs/configuration.md names it."
      - alert: SpanmqPanic
        expr: sum by (job, instance) (increase(spanmq_connections_closed_total{reason="panic"}[15m])) > 0
        labels: { severity: critical }
        annotations:
          summary: "A connection on {{ $labels.instance }} ended by a panic"
          description: "This is a fault of SpanMQ; please report the lines of its log."

  - name: spanmq-process
    rules:
      - alert: SpanmqDescriptors
        expr: spanmq_process_open_fds / spanmq_process_max_fds > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its descriptors"
          description: "Raise LimitNOFILE (deploy/systemd) or spread the clients over more nodes."
      - alert: SpanmqRestarts
        expr: resets(spanmq_uptime_seconds[30m]) > 2
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} restarts again and again"
          description: "Its log tells why it ended; `journalctl -u spanmq`."
