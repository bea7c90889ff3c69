# Each alert of packaging/monitoring/alerts.yml fires for the instance that it is for, and for no other:
# `promtool test rules` (tests/stats/metrics.rs).
rule_files: [../../../packaging/monitoring/alerts.yml]
evaluation_interval: 1m
tests:
  - interval: 1m
    input_series:
      - series: 'tcpffee_healthy{instance="a"}'
        values: '0+0x20'
      - series: 'tcpffee_healthy{instance="b"}'
        values: '1+0x20'
    alert_rule_test:
      - eval_time: 10m
        alertname: TcpffeeUnhealthy
        exp_alerts:
          - exp_labels: { severity: critical, instance: a }
            exp_annotations:
              summary: "a is unhealthy"
              description: "/api/v1/health on the instance gives the reasons."
  - interval: 1m
    input_series:
      - series: 'tcpffee_ready{instance="a"}'
        values: '0+0x20'
      - series: 'tcpffee_ready{instance="b"}'
        values: '1+0x20'
    alert_rule_test:
      - eval_time: 10m
        alertname: TcpffeeNotReady
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "a should not get the traffic"
              description: "/api/v1/ready on the instance gives the reasons."
  - interval: 1m
    input_series:
      - series: 'tcpffee_service_groups{instance="a"}'
        values: '2+0x20'
      - series: 'tcpffee_service_groups_up{instance="a"}'
        values: '0+0x20'
      - series: 'tcpffee_service_groups{instance="a",service="mail"}'
        values: '2+0x20'
      - series: 'tcpffee_service_groups_up{instance="a",service="mail"}'
        values: '0+0x20'
      - series: 'tcpffee_service_groups{instance="a",service="shop"}'
        values: '2+0x20'
      - series: 'tcpffee_service_groups_up{instance="a",service="shop"}'
        values: '1+0x20'
      - series: 'tcpffee_service_groups{instance="a",service="devices"}'
        values: '0+0x20'
      - series: 'tcpffee_service_groups_up{instance="a",service="devices"}'
        values: '0+0x20'
    alert_rule_test:
      - eval_time: 10m
        alertname: TcpffeeNoServer
        exp_alerts:
          - exp_labels: { severity: critical, instance: a, service: devices }
            exp_annotations:
              summary: "service devices of a has no server"
              description: "Its clients are refused. Either servers is empty, or the name in discover does not resolve; /api/v1/health on the instance gives the reason."
      - eval_time: 10m
        alertname: TcpffeeNoGroupUp
        exp_alerts:
          - exp_labels: { severity: critical, instance: a, service: mail }
            exp_annotations:
              summary: "service mail of a has no group that is Up"
              description: "New clients are refused. /api/v1/groups on the instance gives each group's reason."
          - exp_labels: { severity: critical, instance: a }
            exp_annotations:
              summary: "the top level of a has no group that is Up"
              description: "New clients are refused. /api/v1/groups on the instance gives each group's reason."
  - interval: 1m
    input_series:
      - series: 'tcpffee_group_status{instance="a",group="1",name="x",status="Disabled"}'
        values: '1+0x20'
      - series: 'tcpffee_group_status{instance="a",group="3327588484",service="mail",name="10.0.0.11",status="Disabled"}'
        values: '1+0x20'
      - series: 'tcpffee_group_status{instance="a",group="3",status="Disabled"}'
        values: '1+0x20'
      - series: 'tcpffee_group_status{instance="a",group="2",name="y",status="Disabled"}'
        values: '0+0x20'
    alert_rule_test:
      - eval_time: 10m
        alertname: TcpffeeGroupOut
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, group: "3327588484", service: mail, name: 10.0.0.11, status: Disabled }
            exp_annotations:
              summary: "group mail/10.0.0.11 of a is Disabled"
              description: "Its clients are sent to other groups. `tcpffee status` on the instance gives the reason."
          - exp_labels: { severity: warning, instance: a, group: "3", status: Disabled }
            exp_annotations:
              summary: "group 3 of a is Disabled"
              description: "Its clients are sent to other groups. `tcpffee status` on the instance gives the reason."
          - exp_labels: { severity: warning, instance: a, group: "1", name: x, status: Disabled }
            exp_annotations:
              summary: "group 1 (x) of a is Disabled"
              description: "Its clients are sent to other groups. `tcpffee status` on the instance gives the reason."
  - interval: 1m
    input_series:
      - series: 'tcpffee_check_target_failing{instance="a",group="1",kind="tcp",target="t"}'
        values: '1+0x20'
      - series: 'tcpffee_check_target_failing{instance="a",group="3327588484",service="mail",name="10.0.0.11",kind="tcp",target="t"}'
        values: '1+0x20'
      - series: 'tcpffee_check_target_failing{instance="a",group="1",kind="tcp",target="u"}'
        values: '0+0x20'
    alert_rule_test:
      - eval_time: 10m
        alertname: TcpffeeTargetFailing
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, group: "3327588484", service: mail, name: 10.0.0.11, kind: tcp, target: t }
            exp_annotations:
              summary: "t of group mail/10.0.0.11 fails its tcp check"
              description: "/api/v1/healthchecks on a gives the last error."
          - exp_labels: { severity: warning, instance: a, group: "1", kind: tcp, target: t }
            exp_annotations:
              summary: "t of group 1 fails its tcp check"
              description: "/api/v1/healthchecks on a gives the last error."
  - interval: 1m
    input_series:
      - series: 'tcpffee_stick_entries{instance="a"}'
        values: '95+0x20'
      - series: 'tcpffee_stick_max_entries{instance="a"}'
        values: '100+0x20'
      - series: 'tcpffee_stick_entries{instance="b"}'
        values: '94+0x20'
      - series: 'tcpffee_stick_max_entries{instance="b"}'
        values: '100+0x20'
    alert_rule_test:
      - eval_time: 10m
        alertname: TcpffeeStickTableNearlyFull
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "the stick table of a is nearly full: 95 sticks"
              description: "At stick_table_max_entries new clients take the place of others, or are refused (stick_table_full)."
  - interval: 1m
    input_series:
      - series: 'tcpffee_last_reload_successful{instance="a"}'
        values: '0+0x20'
      - series: 'tcpffee_last_reload_successful{instance="b"}'
        values: '1+0x20'
    alert_rule_test:
      - eval_time: 10m
        alertname: TcpffeeReloadRefused
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "a refused its new configuration"
              description: "The old one stays in force. The log and /api/v1/ give the errors."
  - interval: 1m
    input_series:
      - series: 'tcpffee_stick_saves_total{instance="a",outcome="failed"}'
        values: '0+1x20'
      - series: 'tcpffee_stick_saves_total{instance="a",outcome="succeeded"}'
        values: '0+1x20'
      - series: 'tcpffee_stick_saves_total{instance="b",outcome="failed"}'
        values: '3+0x20'
    alert_rule_test:
      - eval_time: 10m
        alertname: TcpffeeSavesFailing
        exp_alerts:
          - exp_labels: { severity: critical, instance: a, outcome: failed }
            exp_annotations:
              summary: "a cannot save its stick table"
              description: "A crash now would lose sticks. The log and /api/v1/ give the error."
  - interval: 1m
    input_series:
      - series: 'tcpffee_accept_pauses_total{instance="a"}'
        values: '0+1x20'
      - series: 'tcpffee_accept_pauses_total{instance="b"}'
        values: '7+0x20'
    alert_rule_test:
      - eval_time: 10m
        alertname: TcpffeeAcceptPauses
        exp_alerts:
          - exp_labels: { severity: critical, instance: a }
            exp_annotations:
              summary: "a runs out of descriptors or memory"
              description: "Accepting pauses for 100 ms each time; new clients wait meanwhile."
  - interval: 1m
    input_series:
      - series: 'tcpffee_open_connections{instance="a"}'
        values: '90+0x20'
      - series: 'tcpffee_max_connections{instance="a"}'
        values: '100+0x20'
      - series: 'tcpffee_open_connections{instance="dns"}'
        values: '100+0x20'
      - series: 'tcpffee_udp_sessions{instance="dns"}'
        values: '100+0x20'
      - series: 'tcpffee_udp_unanswered_sessions{instance="dns"}'
        values: '5+0x20'
      - series: 'tcpffee_max_connections{instance="dns"}'
        values: '100+0x20'
      - series: 'tcpffee_open_connections{instance="b"}'
        values: '89+0x20'
      - series: 'tcpffee_max_connections{instance="b"}'
        values: '100+0x20'
    alert_rule_test:
      - eval_time: 10m
        alertname: TcpffeeConnectionsNearLimit
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "a has 90 connections, nine tenths of its limit"
              description: "Beyond max_connections new clients wait. Without that key the limit follows from the descriptor limit."
  - interval: 1m
    input_series:
      - series: 'process_open_fds{instance="a",job="j"}'
        values: '90+0x20'
      - series: 'process_max_fds{instance="a",job="j"}'
        values: '100+0x20'
      - series: 'tcpffee_build_info{instance="a",job="j",version="1"}'
        values: '1+0x20'
      - series: 'process_open_fds{instance="another program",job="j"}'
        values: '90+0x20'
      - series: 'process_max_fds{instance="another program",job="j"}'
        values: '100+0x20'
    alert_rule_test:
      - eval_time: 10m
        alertname: TcpffeeDescriptorsNearLimit
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, job: j }
            exp_annotations:
              summary: "a has 90 descriptors open, nine tenths of its limit"
              description: "Raise the limit (LimitNOFILE=)."
  - interval: 1m
    input_series:
      - series: 'tcpffee_raft_has_leader{instance="a",raft="stick_table"}'
        values: '0+0x20'
      - series: 'tcpffee_raft_has_leader{instance="b",raft="stick_table"}'
        values: '1+0x20'
    alert_rule_test:
      - eval_time: 10m
        alertname: TcpffeeRaftNoLeader
        exp_alerts:
          - exp_labels: { severity: critical, instance: a, raft: stick_table }
            exp_annotations:
              summary: "a knows no leader of stick_table"
              description: "/api/v1/raft on the instance shows the state of its cluster."
  - interval: 1m
    input_series:
      - series: 'tcpffee_raft_has_lease{instance="a",raft="stick_table"}'
        values: '0+0x20'
      - series: 'tcpffee_raft_has_lease{instance="b",raft="stick_table"}'
        values: '1+0x20'
    alert_rule_test:
      - eval_time: 10m
        alertname: TcpffeeRaftNoLease
        exp_alerts:
          - exp_labels: { severity: critical, instance: a, raft: stick_table }
            exp_annotations:
              summary: "a has no lease of stick_table"
              description: "It cannot answer from its own table; /api/v1/raft shows the state of its cluster."
  - interval: 1m
    input_series:
      - series: 'tcpffee_raft_member_connected{instance="a",raft="stick_table",member="b"}'
        values: '0+0x20'
      - series: 'tcpffee_raft_member_connected{instance="a",raft="stick_table",member="d",host="lb4"}'
        values: '0+0x20'
      - series: 'tcpffee_raft_member_connected{instance="a",raft="healthchecks",member="b"}'
        values: '0+0x20'
      - series: 'tcpffee_raft_member_connected{instance="a",raft="stick_table",member="c"}'
        values: '1+0x20'
    alert_rule_test:
      - eval_time: 10m
        alertname: TcpffeeClusterNodeDown
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, raft: stick_table, member: d, host: lb4 }
            exp_annotations:
              summary: "a does not reach node lb4"
              description: "The next failure may stop the cluster. /api/v1/peers on the instance shows the last error."
          - exp_labels: { severity: warning, instance: a, raft: stick_table, member: b }
            exp_annotations:
              summary: "a does not reach node b"
              description: "The next failure may stop the cluster. /api/v1/peers on the instance shows the last error."
  - interval: 1m
    input_series:
      - series: 'tcpffee_raft_conflicts{instance="a",raft="stick_table"}'
        values: '2+0x20'
      - series: 'tcpffee_raft_conflicts{instance="b",raft="stick_table"}'
        values: '0+0x20'
    alert_rule_test:
      - eval_time: 10m
        alertname: TcpffeeRaftConflict
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, raft: stick_table }
            exp_annotations:
              summary: "a and 2 nodes do not accept each other in stick_table"
              description: "/api/v1/peers on the instance lists the nodes with the reason: a secret, a version, a node's id."
  - interval: 1m
    input_series:
      - series: 'tcpffee_cluster_quorum_lost{instance="a"}'
        values: '1+0x20'
      - series: 'tcpffee_cluster_quorum_lost{instance="b"}'
        values: '0+0x20'
    alert_rule_test:
      - eval_time: 10m
        alertname: TcpffeeClusterQuorumLost
        exp_alerts:
          - exp_labels: { severity: critical, instance: a }
            exp_annotations:
              summary: "no leader answers a"
              description: "Clients are served by no_quorum. /api/v1/peers on the instance shows which nodes it reaches."
  - interval: 1m
    input_series:
      - series: 'tcpffee_cluster_barred{instance="a"}'
        values: '1+0x20'
      - series: 'tcpffee_cluster_barred{instance="b"}'
        values: '0+0x20'
    alert_rule_test:
      - eval_time: 10m
        alertname: TcpffeeClusterBarred
        exp_alerts:
          - exp_labels: { severity: critical, instance: a }
            exp_annotations:
              summary: "the cluster rejects a"
              description: "It serves no clients. A setting that must be the same on all nodes differs, or the node was removed or has halted: /api/v1/health on the instance gives the reason."
  - interval: 1m
    input_series:
      - series: 'tcpffee_cluster_file_differences{instance="a"}'
        values: '3+0x20'
      - series: 'tcpffee_cluster_file_differences{instance="b"}'
        values: '0+0x20'
    alert_rule_test:
      - eval_time: 15m
        alertname: TcpffeeClusterFilesDiffer
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "3 settings in the file of a differ from the cluster's"
              description: "This is normal during a rolling change. /api/v1/raft on the instance lists them."
  - interval: 1m
    input_series:
      - series: 'tcpffee_cluster_alone_assignments_total{instance="a"}'
        values: '0+1x20'
      - series: 'tcpffee_cluster_alone_assignments_total{instance="b"}'
        values: '7+0x20'
    alert_rule_test:
      - eval_time: 10m
        alertname: TcpffeeClusterAssignedAlone
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "a assigns clients without a leader"
              description: "Another node may assign the same client to another group. One of the two applies once a leader answers again (no_quorum = \"assign\")."
  - interval: 1m
    input_series:
      - series: 'tcpffee_log_lines_lost_total{instance="a"}'
        values: '0+1x20'
      - series: 'tcpffee_log_lines_lost_total{instance="b"}'
        values: '7+0x20'
    alert_rule_test:
      - eval_time: 10m
        alertname: TcpffeeLogLinesLost
        exp_alerts:
          - exp_labels: { severity: warning, instance: a }
            exp_annotations:
              summary: "a loses log lines"
              description: "Its log's disk is full, or its standard error is not read fast enough for its log levels."
  - interval: 1m
    input_series:
      - series: 'up{job="tcpffee",instance="a"}'
        values: '0+0x20'
      - series: 'up{job="tcpffee",instance="b"}'
        values: '1+0x20'
      - series: 'up{job="proxies",instance="c"}'
        values: '1 0+0x20'
      - series: 'tcpffee_build_info{job="proxies",instance="c"}'
        values: '1 stale'
      - series: 'up{job="printers",instance="d"}'
        values: '0+0x20'
    alert_rule_test:
      - eval_time: 10m
        alertname: TcpffeeDown
        exp_alerts:
          - exp_labels: { severity: critical, job: tcpffee, instance: a }
            exp_annotations:
              summary: "a does not answer"
              description: "The proxy or its machine is down, or Prometheus cannot reach its stats_bind_socket."
          - exp_labels: { severity: critical, job: proxies, instance: c }
            exp_annotations:
              summary: "c does not answer"
              description: "The proxy or its machine is down, or Prometheus cannot reach its stats_bind_socket."
  - interval: 1m
    input_series:
      - series: 'tcpffee_group_failing{instance="a",group="1"}'
        values: '1+0x20'
      - series: 'tcpffee_group_failing{instance="a",group="2"}'
        values: '0+0x8 1 1'
      - series: 'tcpffee_group_failing{instance="a",group="3"}'
        values: '1+0x20'
      - series: 'tcpffee_check_target_failing{instance="a",group="3"}'
        values: '1+0x20'
    alert_rule_test:
      - eval_time: 10m
        alertname: TcpffeeGroupFailing
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, group: "1" }
            exp_annotations:
              summary: "group 1 of a is Failing"
              description: "Its server refuses clients, hangs up or is silent, or a check keeps it out. `tcpffee status` on the instance gives the reason."
  - interval: 1m
    input_series:
      - series: 'tcpffee_connections_accepted_total{instance="a",port="21"}'
        values: '0+100x20'
      - series: 'tcpffee_connections_ended_total{instance="a",group="1",reason="group_full"}'
        values: '0+25x20'
      - series: 'tcpffee_connections_ended_total{instance="a",group="1",reason="connect_failed"}'
        values: '0+1x20'
      - series: 'tcpffee_connections_ended_total{instance="a",group="1",reason="denied"}'
        values: '0+50x20'
    alert_rule_test:
      - eval_time: 10m
        alertname: TcpffeeConnectionsFailing
        exp_alerts:
          - exp_labels: { severity: warning, instance: a, reason: group_full }
            exp_annotations:
              summary: "25% of the connections to a end with group_full"
              description: "/api/v1/failures on the instance lists the clients, and `tcpffee explain CLIENT` gives advice."
  - interval: 1m
    input_series:
      - series: 'tcpffee_virtual_ip_unheld{instance="a",address="10.77.0.200"}'
        values: '1+0x20'
      - series: 'tcpffee_virtual_ip_unheld{instance="a",address="10.77.0.201"}'
        values: '0+0x20'
    alert_rule_test:
      - eval_time: 10m
        alertname: TcpffeeVirtualIpUnheld
        exp_alerts:
          - exp_labels: { severity: critical, instance: a, address: 10.77.0.200 }
            exp_annotations:
              summary: "no node in the cluster of a holds 10.77.0.200"
              description: "Clients of this address reach no proxy. Look at `journalctl -u keepalived` on each node."
