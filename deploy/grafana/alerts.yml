# Prometheus alert rules for SpanMQ. Load them with `rule_files: [alerts.yml]`. They assume that the
# job is named `spanmq` (see docs/operations.md). docs/metrics.md describes the metrics.
# One Prometheus may scrape several clusters, so aggregations group by the cluster name in
# spanmq_cluster_info.
groups:
  - name: spanmq-cluster
    rules:
      - alert: SpanmqNodeDown
        expr: up{job="spanmq"} == 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "Node {{ $labels.instance }} cannot be scraped"
          description: "Check the node's log. Its clients can reconnect to other nodes; sessions without copies are unavailable until it returns."
      - alert: SpanmqNoQuorum
        expr: min by (job, cluster_name) (spanmq_cluster_quorum * on (job, instance) group_left (cluster_name) spanmq_cluster_info) == 0
        for: 30s
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.cluster_name }}: A node cannot reach a majority of the cluster"
          description: "The node refuses changes, new sessions and retained messages. Restart the failed members, or repair the network between them."
      - alert: SpanmqNoFailureTolerated
        expr: min by (job, cluster_name) (spanmq_cluster_failures_tolerated * on (job, instance) group_left (cluster_name) spanmq_cluster_info) == 0 and max by (job, cluster_name) (spanmq_cluster_members{state="running"} * on (job, instance) group_left (cluster_name) spanmq_cluster_info) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster_name }}: The cluster cannot tolerate another node failure"
          description: "A member is down, or the cluster has too few members. Run `spanmq cluster status`."
      - alert: SpanmqCopiesMissing
        expr: sum by (job, cluster_name) (spanmq_home_copies_missing * on (job, instance) group_left (cluster_name) spanmq_cluster_info) > 0
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster_name }}: Sessions have fewer copies than configured"
          description: "Run `spanmq cluster status` to see which copies are behind, and why."
      - alert: SpanmqNoLeader
        expr: sum by (job, cluster_name) (spanmq_raft_leader * on (job, instance) group_left (cluster_name) spanmq_cluster_info) == 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.cluster_name }}: The cluster has no Raft leader"
          description: "The cluster state cannot be changed. Existing sessions continue as far as their nodes' leases allow. Search the nodes' logs for `election`."
      - alert: SpanmqElections
        expr: max by (job, cluster_name) (increase(spanmq_raft_term[15m]) * on (job, instance) group_left (cluster_name) spanmq_cluster_info) > 3
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster_name }}: Frequent leader elections"
          description: "The usual causes are a slow disk, a paused machine, or packet loss between the nodes."
      - alert: SpanmqBehind
        expr: max by (job, cluster_name) (spanmq_raft_applied_index * on (job, instance) group_left (cluster_name) spanmq_cluster_info) - on (job, cluster_name) group_right () (spanmq_raft_applied_index * on (job, instance) group_left (cluster_name) spanmq_cluster_info) > 10000
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} is {{ $value }} Raft entries behind"
          description: "The node has an outdated view of routes and sessions. Check its disk and CPU load."
      - alert: SpanmqAlarm
        expr: max by (job, cluster_name) (spanmq_alarms * on (job, instance) group_left (cluster_name) spanmq_cluster_info) > 0
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster_name }}: {{ $value }} alarms are active"
          description: "See the Alarms page of the web UI, or GET /api/v5/alarms, for details and advice."
      - alert: SpanmqLocalAlarm
        expr: spanmq_local_alarms > 0
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.instance }} has an alarm that it cannot store in the cluster"
          description: "Its disk is full, or it is too slow. `spanmq cluster status` shows the alarm."

  - name: spanmq-links
    rules:
      - alert: SpanmqLinkDown
        expr: max by (job, cluster_name, link) (spanmq_cluster_link_status{state="disconnected"} * on (job, instance) group_left (cluster_name) spanmq_cluster_info) == 1 and on (job, cluster_name, link) max by (job, cluster_name, link) (spanmq_cluster_link_replication_state{state="disabled"} * on (job, instance) group_left (cluster_name) spanmq_cluster_info) == 0
        for: 2m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.cluster_name }}: Link {{ $labels.link }} is disconnected on at least one node"
          description: "Messages are being buffered. `spanmq link show {{ $labels.link }}` shows the reason and what to do."
      - alert: SpanmqLinkRejected
        expr: max by (job, cluster_name, link) (spanmq_cluster_link_replication_state{state="rejected"} * on (job, instance) group_left (cluster_name) spanmq_cluster_info) == 1
        for: 1m
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.cluster_name }}: The remote refuses link {{ $labels.link }}"
          description: "The link settings of the two clusters do not match. `spanmq link show {{ $labels.link }}` shows the reason and what to do."
      - alert: SpanmqLinkLag
        expr: max by (job, cluster_name, link) (spanmq_cluster_link_forward_lag_seconds * on (job, instance) group_left (cluster_name) spanmq_cluster_info) > 30
        for: 1m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster_name }}: Link {{ $labels.link }}: the oldest message has waited {{ $value | humanizeDuration }}"
          description: "The remote is unreachable, or cannot keep up with the publish rate. Messages expire after `request_ttl`."
      - alert: SpanmqLinkDrops
        expr: sum by (job, cluster_name, link, reason) (increase(spanmq_cluster_link_forward_dropped_total[5m]) * on (job, instance) group_left (cluster_name) spanmq_cluster_info) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.cluster_name }}: Link {{ $labels.link }} dropped {{ $value | humanize }} messages ({{ $labels.reason }})"
          description: "For expired, raise `resource_opts.request_ttl`. For queue_full, raise `resource_opts.max_buffer_bytes`, or find out why the remote is slow."
      - alert: SpanmqLinkFailures
        expr: sum by (job, cluster_name, link, reason) (increase(spanmq_cluster_link_forward_failed_total[5m]) * on (job, instance) group_left (cluster_name) spanmq_cluster_info) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster_name }}: The remote of {{ $labels.link }} refused {{ $value | humanize }} messages ({{ $labels.reason }})"
          description: "The cause is often the remote's access rules. Check `spanmq link show {{ $labels.link }}` and the remote's log."
      - alert: SpanmqLinkSlow
        expr: histogram_quantile(0.99, sum by (job, cluster_name, link, le) (rate(spanmq_cluster_link_forward_latency_seconds_bucket[5m]) * on (job, instance) group_left (cluster_name) spanmq_cluster_info)) > 5
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster_name }}: Link {{ $labels.link }}: p99 latency is above 5 s"
          description: "Check the network between the clusters, and the link's `pool_size` and `max_inflight`."
      - alert: SpanmqLinkFlaps
        expr: sum by (job, cluster_name, link) (increase(spanmq_cluster_link_reconnects_total[15m]) * on (job, instance) group_left (cluster_name) spanmq_cluster_info) > 30
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster_name }}: Link {{ $labels.link }} reconnects repeatedly"
          description: "`GET /api/v5/cluster/links/link/{{ $labels.link }}/events` lists the reasons."

  # A hub exports these metrics, so its sites need not be scraped. The alarms of a site are not among
  # the hub's own in spanmq_alarms.
  - name: spanmq-sites
    rules:
      - alert: SpanmqSiteDown
        expr: max by (job, cluster_name, site) (spanmq_site_connected * on (job, instance) group_left (cluster_name) spanmq_cluster_info) == 0
        for: 10m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster_name }}: Site {{ $labels.site }} is disconnected"
          description: "Check the site's network and power. Messages wait at both ends. `spanmq link sites --status disconnected` lists all such sites."
      - alert: SpanmqSiteAlarm
        expr: max by (job, cluster_name, site, alarm) (spanmq_site_alarm_active * on (job, instance) group_left (cluster_name) spanmq_cluster_info) > 0
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster_name }}: Site {{ $labels.site }} has the alarm {{ $labels.alarm }}"
          description: "docs/alarms.md explains it. `spanmq cluster status` at the site shows the details."
      - alert: SpanmqSiteBacklog
        expr: max by (job, cluster_name, site) (spanmq_site_backlog_messages * on (job, instance) group_left (cluster_name) spanmq_cluster_info) > 0
        for: 15m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster_name }}: Site {{ $labels.site }} is connected, but {{ $value | humanize }} messages wait there"
          description: "Its line or its cap is too small for its traffic. `spanmq link show` at the site gives the time to drain."
      # A site drops most while it is disconnected and has no series, which increase() would miss.
      - alert: SpanmqSiteDrops
        expr: max by (job, cluster_name, site) (spanmq_site_dropped_messages * on (job, instance) group_left (cluster_name) spanmq_cluster_info) > 0 unless on (job, cluster_name, site) ((last_over_time(spanmq_site_dropped_messages[1h] offset 15m) * on (job, instance) group_left (cluster_name) spanmq_cluster_info) == on (job, cluster_name, site) group_left () max by (job, cluster_name, site) (spanmq_site_dropped_messages * on (job, instance) group_left (cluster_name) spanmq_cluster_info))
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.cluster_name }}: Site {{ $labels.site }} has dropped {{ $value | humanize }} messages since its start"
          description: "They have expired, or its buffer was full. `spanmq link show` at the site gives the reason."
      - alert: SpanmqSiteVolume
        expr: max by (job, cluster_name, site) (spanmq_site_volume_used_bytes * on (job, instance) group_left (cluster_name) spanmq_cluster_info) / max by (job, cluster_name, site) (spanmq_site_volume_limit_bytes * on (job, instance) group_left (cluster_name) spanmq_cluster_info) > 0.9
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster_name }}: Site {{ $labels.site }} has used {{ $value | humanizePercentage }} of its volume cap"
          description: "At the cap it sends only exempt classes. `spanmq topics top` at the site shows what uses the volume."

  - name: spanmq-backlogs
    rules:
      - alert: SpanmqBacklogEnding
        expr: min by (job, cluster_name, kind, queue) (spanmq_backlog_top_end_seconds * on (job, instance) group_left (cluster_name) spanmq_cluster_info) < 6 * 3600
        for: 2m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster_name }}: The backlog of {{ $labels.kind }} {{ $labels.queue }} reaches its end in {{ $value | humanizeDuration }}"
          description: "It then loses or refuses messages. The alarm backlog_ending names the limit. Bring the receiver back, or raise that limit."
      - alert: SpanmqMessagesLost
        expr: sum by (job, cluster_name, reason) (increase(spanmq_messages_lost_total{reason!="discarded"}[5m]) * on (job, instance) group_left (cluster_name) spanmq_cluster_info) > 0
        labels: { severity: critical }
        annotations:
          summary: "{{ $labels.cluster_name }}: {{ $value | humanize }} acknowledged messages were lost ({{ $labels.reason }})"
          description: "The alarms and the log name the session or link. docs/backlogs.md has the remedy for each reason."

  - name: spanmq-broker
    rules:
      - alert: SpanmqMessagesDropped
        expr: sum by (job, cluster_name, reason) (rate(spanmq_messages_dropped_total[5m]) * on (job, instance) group_left (cluster_name) spanmq_cluster_info) > 10
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster_name }}: {{ $value | humanize }} messages per second are dropped ({{ $labels.reason }})"
          description: "Subscribers are offline or cannot keep up. docs/guarantees.md explains when messages are dropped."
      - alert: SpanmqConnectsDenied
        expr: sum by (job, cluster_name) (rate(spanmq_connects_total{result="denied"}[5m]) * on (job, instance) group_left (cluster_name) spanmq_cluster_info) > 10
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster_name }}: {{ $value | humanize }} CONNECTs per second have wrong credentials"
          description: "Devices may be using an outdated password, or someone may be guessing passwords."
      - alert: SpanmqConnectionsRefused
        expr: sum by (job, cluster_name, reason) (rate(spanmq_connections_refused_total[5m]) * on (job, instance) group_left (cluster_name) spanmq_cluster_info) > 1
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.cluster_name }}: {{ $value | humanize }} connections per second are refused ({{ $labels.reason }})"
          description: "A listener, memory or file descriptor limit has been reached. See docs/configuration.md for the limits."
      - alert: SpanmqPanic
        expr: sum by (job, instance) (increase(spanmq_connections_closed_total{reason="panic"}[15m])) > 0
        labels: { severity: critical }
        annotations:
          summary: "A connection on {{ $labels.instance }} was closed by a panic"
          description: "This is a bug in SpanMQ. Please report it with the relevant lines of the node's log."

  - name: spanmq-process
    rules:
      - alert: SpanmqDescriptors
        expr: spanmq_process_open_fds / spanmq_process_max_fds > 0.8
        for: 5m
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} uses {{ $value | humanizePercentage }} of its file descriptors"
          description: "Raise LimitNOFILE (deploy/systemd) or spread the clients over more nodes."
      - alert: SpanmqCertificateExpiring
        expr: spanmq_certificate_expiry_timestamp_seconds - time() < 30 * 86400
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }}: the certificate of {{ $labels.usage }} {{ $labels.source }} expires within 30 days"
          description: "Renew it and reload the node. docs/security.md says how to change a CA that sites trust."
      - alert: SpanmqRestarts
        expr: resets(spanmq_uptime_seconds[30m]) > 2
        labels: { severity: warning }
        annotations:
          summary: "{{ $labels.instance }} restarts repeatedly"
          description: "Run `journalctl -u spanmq` to see why the node exited."
