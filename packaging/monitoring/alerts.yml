# Alerts for Prometheus: `rule_files: [alerts.yml]`. docs/METRICS.md explains every metric.
groups:
  - name: tcpffee
    rules:
      - alert: TcpffeeDown
        # A job with another name is recognised by the metrics that it had in the last week.
        expr: >-
          up{job=~".*tcpffee.*"} == 0
          or (up == 0 and on (job, instance) last_over_time(tcpffee_build_info[1w]))
        for: 30s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} does not answer"
          description: "The proxy or its machine is down, or Prometheus cannot reach its stats_bind_socket."

      - alert: TcpffeeUnhealthy
        expr: tcpffee_healthy == 0
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is unhealthy"
          description: "/api/v1/health on the instance gives the reasons."

      - alert: TcpffeeNotReady
        expr: tcpffee_ready == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} should not get the traffic"
          description: "/api/v1/ready on the instance gives the reasons."

      - alert: TcpffeeVirtualIpUnheld
        expr: tcpffee_virtual_ip_unheld == 1
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: "no node in the cluster of {{ $labels.instance }} holds {{ $labels.address }}"
          description: "Clients of this address reach no proxy. Look at `journalctl -u keepalived` on each node."

      - alert: TcpffeeNoServer
        expr: tcpffee_service_groups == 0
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: "{{ with $labels.service }}service {{ . }}{{ else }}the top level{{ end }} of {{ $labels.instance }} has no server"
          description: "Its clients are refused. Either servers is empty, or the name in discover does not resolve; /api/v1/health on the instance gives the reason."

      - alert: TcpffeeNoGroupUp
        expr: tcpffee_service_groups_up == 0 and tcpffee_service_groups > 0
        for: 15s
        labels:
          severity: critical
        annotations:
          summary: "{{ with $labels.service }}service {{ . }}{{ else }}the top level{{ end }} of {{ $labels.instance }} has no group that is Up"
          description: "New clients are refused. /api/v1/groups on the instance gives each group's reason."

      - alert: TcpffeeGroupOut
        # A standby, such as a replica, is Disabled although its server is well.
        expr: tcpffee_group_status{status="Disabled"} > 0 unless on (job, instance, group) tcpffee_group_standby > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          # An id of ten digits follows from the group's name, and tells a reader nothing.
          summary: >-
            group {{ with $labels.service }}{{ . }}/{{ end }}
            {{- if and $labels.name (eq (len $labels.group) 10) }}{{ $labels.name }}
            {{- else }}{{ $labels.group }}{{ with $labels.name }} ({{ . }}){{ end }}{{ end }}
            of {{ $labels.instance }} is Disabled
          description: "Its clients are sent to other groups. `tcpffee status` on the instance gives the reason."

      - alert: TcpffeeTargetFailing
        expr: tcpffee_check_target_failing > 0 unless on (job, instance, group) tcpffee_group_standby > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.target }} of group {{ with $labels.service }}{{ . }}/{{ end }}{{ or $labels.name $labels.group }} fails its {{ $labels.kind }} check"
          description: "/api/v1/healthchecks on {{ $labels.instance }} gives the last error."

      - alert: TcpffeeGroupFailing
        # TcpffeeTargetFailing reports the failures that a check notices.
        expr: tcpffee_group_failing > 0 unless on (job, instance, group) tcpffee_check_target_failing > 0
        # A single failed connect can count for a minute.
        for: 75s
        labels:
          severity: warning
        annotations:
          summary: "group {{ with $labels.service }}{{ . }}/{{ end }}{{ or $labels.name $labels.group }} of {{ $labels.instance }} is Failing"
          description: "Its server refuses clients, hangs up or is silent, or a check keeps it out. `tcpffee status` on the instance gives the reason."

      - alert: TcpffeeConnectionsFailing
        # Clients that deny or their own limits reject do not count.
        expr: >-
          sum without (group, name, service) (rate(tcpffee_connections_ended_total{
          reason=~"connect_.*|no_.*|.*_full|local_error|not_transparent|unanswered|unsettled"}[5m]))
          / on (job, instance) group_left sum by (job, instance) (rate(tcpffee_connections_accepted_total[5m])) > 0.05
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ humanizePercentage $value }} of the connections to {{ $labels.instance }} end with {{ $labels.reason }}"
          description: "/api/v1/failures on the instance lists the clients, and `tcpffee explain CLIENT` gives advice."

      - alert: TcpffeeStickTableNearlyFull
        expr: tcpffee_stick_entries >= 0.95 * tcpffee_stick_max_entries > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "the stick table of {{ $labels.instance }} is nearly full: {{ printf \"%.0f\" $value }} sticks"
          description: "At stick_table_max_entries new clients take the place of others, or are refused (stick_table_full)."

      - alert: TcpffeeReloadRefused
        expr: tcpffee_last_reload_successful == 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} refused its new configuration"
          description: "The old one stays in force. The log and /api/v1/ give the errors."

      - alert: TcpffeeSavesFailing
        expr: increase(tcpffee_stick_saves_total{outcome="failed"}[5m]) > 0 or increase(tcpffee_stick_journal_failures_total[5m]) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} cannot save its stick table"
          description: "A crash now would lose sticks. The log and /api/v1/ give the error."

      - alert: TcpffeeAcceptPauses
        expr: increase(tcpffee_accept_pauses_total[5m]) > 0
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} runs out of descriptors or memory"
          description: "Accepting pauses for 100 ms each time; new clients wait meanwhile."

      - alert: TcpffeeConnectionsNearLimit
        # Answered UDP sessions give way at the limit.
        expr: >-
          (tcpffee_open_connections - tcpffee_udp_sessions + tcpffee_udp_unanswered_sessions
          or tcpffee_open_connections) >= 0.9 * tcpffee_max_connections
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} connections, nine tenths of its limit"
          description: "Beyond max_connections new clients wait. Without that key the limit follows from the descriptor limit."

      - alert: TcpffeeDescriptorsNearLimit
        expr: process_open_fds >= 0.9 * process_max_fds and on (instance, job) tcpffee_build_info
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} has {{ $value }} descriptors open, nine tenths of its limit"
          description: "Raise the limit (LimitNOFILE=)."

      - alert: TcpffeeRaftNoLeader
        expr: tcpffee_raft_has_leader == 0
        for: 10s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} knows no leader of {{ $labels.raft }}"
          description: "/api/v1/raft on the instance shows the state of its cluster."

      - alert: TcpffeeRaftNoLease
        expr: tcpffee_raft_has_lease == 0
        for: 10s
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} has no lease of {{ $labels.raft }}"
          description: "It cannot answer from its own table; /api/v1/raft shows the state of its cluster."

      - alert: TcpffeeClusterNodeDown
        expr: tcpffee_raft_member_connected{raft="stick_table"} == 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} does not reach node {{ or $labels.host $labels.member }}"
          description: "The next failure may stop the cluster. /api/v1/peers on the instance shows the last error."

      - alert: TcpffeeRaftConflict
        expr: tcpffee_raft_conflicts > 0
        for: 1m
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} and {{ $value }} nodes do not accept each other in {{ $labels.raft }}"
          description: "/api/v1/peers on the instance lists the nodes with the reason: a secret, a version, a node's id."

      - alert: TcpffeeClusterQuorumLost
        expr: tcpffee_cluster_quorum_lost == 1
        labels:
          severity: critical
        annotations:
          summary: "no leader answers {{ $labels.instance }}"
          description: "Clients are served by no_quorum. /api/v1/peers on the instance shows which nodes it reaches."

      - alert: TcpffeeClusterBarred
        expr: tcpffee_cluster_barred == 1
        labels:
          severity: critical
        annotations:
          summary: "the cluster rejects {{ $labels.instance }}"
          description: "It serves no clients. A setting that must be the same on all nodes differs, or the node was removed or has halted: /api/v1/health on the instance gives the reason."

      - alert: TcpffeeClusterFilesDiffer
        expr: tcpffee_cluster_file_differences > 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: "{{ $value }} settings in the file of {{ $labels.instance }} differ from the cluster's"
          description: "This is normal during a rolling change. /api/v1/raft on the instance lists them."

      - alert: TcpffeeClusterAssignedAlone
        expr: increase(tcpffee_cluster_alone_assignments_total[5m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} assigns clients without a leader"
          description: "Another node may assign the same client to another group. One of the two applies once a leader answers again (no_quorum = \"assign\")."

      - alert: TcpffeeLogLinesLost
        expr: increase(tcpffee_log_lines_lost_total[5m]) > 0
        labels:
          severity: warning
        annotations:
          summary: "{{ $labels.instance }} loses log lines"
          description: "Its log's disk is full, or its standard error is not read fast enough for its log levels."
