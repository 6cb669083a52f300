# Cases for `promtool test rules`. There are four samples per minute. Unless a case says otherwise,
# its fault begins at 5m and is over at 20m.
rule_files: [../../../examples/monitoring/quorumd.rules.yml]
evaluation_interval: 15s
tests:
  - name: one daemon is down
    interval: 15s
    input_series:
      - series: 'up{job="quorumd",instance="q1"}'
        values: &zero_meanwhile 1+0x19 0+0x59 1+0x20
      - series: 'quorumd_ready{job="quorumd",instance="q1"}'
        values: &gone_meanwhile 1+0x19 stale _x59 1+0x20
      - series: 'quorumd_raft_leader_known{job="quorumd",instance="q1"}'
        values: *gone_meanwhile
      - series: 'up{job="quorumd",instance="q2"}'
        values: &always 1+0x100
      - series: 'quorumd_ready{job="quorumd",instance="q2"}'
        values: *always
      - series: 'quorumd_raft_leader_known{job="quorumd",instance="q2"}'
        values: *always
      - series: 'up{job="quorumd",instance="q3"}'
        values: *always
      - series: 'quorumd_ready{job="quorumd",instance="q3"}'
        values: *always
      - series: 'quorumd_raft_leader_known{job="quorumd",instance="q3"}'
        values: *always
    promql_expr_test:
      - expr: &tickets >-
          group by (alertname) (ALERTS{alertstate="firing",severity="ticket"})
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="QuorumdDown"}', value: 1}
      - expr: *tickets
        eval_time: 20m
        exp_samples: []
      - expr: &all_pages_so_far >-
          group by (alertname) (last_over_time(ALERTS{alertstate="firing",severity="page"}[1h]))
        eval_time: 25m
        exp_samples: []

  - name: most daemons are down
    interval: 15s
    input_series:
      - series: 'up{job="quorumd",instance="q1"}'
        values: *zero_meanwhile
      - series: 'quorumd_ready{job="quorumd",instance="q1"}'
        values: *gone_meanwhile
      - series: 'quorumd_raft_leader_known{job="quorumd",instance="q1"}'
        values: *gone_meanwhile
      - series: 'up{job="quorumd",instance="q2"}'
        values: *zero_meanwhile
      - series: 'quorumd_ready{job="quorumd",instance="q2"}'
        values: *gone_meanwhile
      - series: 'quorumd_raft_leader_known{job="quorumd",instance="q2"}'
        values: *gone_meanwhile
      - series: 'up{job="quorumd",instance="q3"}'
        values: *always
      - series: 'quorumd_ready{job="quorumd",instance="q3"}'
        values: *zero_meanwhile
      - series: 'quorumd_raft_leader_known{job="quorumd",instance="q3"}'
        values: *zero_meanwhile
    promql_expr_test:
      - expr: *all_pages_so_far
        eval_time: 5m45s
        exp_samples: []
      - expr: &pages >-
          group by (alertname) (ALERTS{alertstate="firing",severity="page"})
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="QuorumdClusterDown"}', value: 1}
          - {labels: '{alertname="QuorumdNoLeader"}', value: 1}
      - expr: *pages
        eval_time: 19m45s
        exp_samples:
          - {labels: '{alertname="QuorumdClusterDown"}', value: 1}
          - {labels: '{alertname="QuorumdNoLeader"}', value: 1}
      - expr: *pages
        eval_time: 20m
        exp_samples: []

  - name: all daemons are down, and one returns too early to help
    interval: 15s
    input_series:
      - series: 'up{job="quorumd",instance="q1"}'
        values: *zero_meanwhile
      - series: 'quorumd_ready{job="quorumd",instance="q1"}'
        values: *gone_meanwhile
      - series: 'quorumd_raft_leader_known{job="quorumd",instance="q1"}'
        values: *gone_meanwhile
      - series: 'up{job="quorumd",instance="q2"}'
        values: *zero_meanwhile
      - series: 'quorumd_ready{job="quorumd",instance="q2"}'
        values: *gone_meanwhile
      - series: 'quorumd_raft_leader_known{job="quorumd",instance="q2"}'
        values: *gone_meanwhile
      - series: 'up{job="quorumd",instance="q3"}'
        values: 1+0x19 0+0x57 1+0x22
      - series: 'quorumd_ready{job="quorumd",instance="q3"}'
        values: 1+0x19 stale _x57 0 0 1+0x20
      - series: 'quorumd_raft_leader_known{job="quorumd",instance="q3"}'
        values: 1+0x19 stale _x57 0 0 1+0x20
    promql_expr_test:
      - expr: *all_pages_so_far
        eval_time: 5m45s
        exp_samples: []
      - expr: *pages
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="QuorumdClusterDown"}', value: 1}
      - expr: *pages
        eval_time: 19m45s
        exp_samples:
          - {labels: '{alertname="QuorumdClusterDown"}', value: 1}
      - expr: *pages
        eval_time: 20m
        exp_samples: []

  - name: service discovery drops the daemons that are down
    interval: 15s
    input_series:
      - series: 'up{job="quorumd",instance="q1"}'
        values: *gone_meanwhile
      - series: 'quorumd_ready{job="quorumd",instance="q1"}'
        values: *gone_meanwhile
      - series: 'quorumd_raft_leader_known{job="quorumd",instance="q1"}'
        values: *gone_meanwhile
    promql_expr_test:
      - expr: *all_pages_so_far
        eval_time: 5m45s
        exp_samples: []
      - expr: *pages
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="QuorumdClusterDown"}', value: 1}
      - expr: *pages
        eval_time: 19m45s
        exp_samples:
          - {labels: '{alertname="QuorumdClusterDown"}', value: 1}
      - expr: *pages
        eval_time: 20m
        exp_samples: []

  - name: a removed member keeps running
    interval: 15s
    input_series:
      - series: 'up{job="quorumd",instance="q1"}'
        values: *always
      - series: 'quorumd_ready{job="quorumd",instance="q1"}'
        values: *always
      - series: 'quorumd_raft_leader_known{job="quorumd",instance="q1"}'
        values: *always
      - series: 'up{job="quorumd",instance="q2"}'
        values: *always
      - series: 'quorumd_ready{job="quorumd",instance="q2"}'
        values: *zero_meanwhile
      - series: 'quorumd_raft_leader_known{job="quorumd",instance="q2"}'
        values: *zero_meanwhile
      - series: 'quorumd_problems{job="quorumd",instance="q2",code="removed"}'
        values: &only_meanwhile _x20 1+0x59 stale
      - series: 'quorumd_requests_total{job="quorumd",instance="q2",code="503",path="/readyz"}'
        values: 0+15x100
    promql_expr_test:
      - expr: *all_pages_so_far
        eval_time: 25m
        exp_samples: []

  - name: a service is down
    interval: 15s
    input_series:
      - series: 'up{job="quorumd",instance="q1"}'
        values: *always
      - series: 'quorumd_ready{job="quorumd",instance="q1"}'
        values: *always
      - series: 'quorumd_raft_leader_known{job="quorumd",instance="q1"}'
        values: *always
      - series: 'quorumd_service_problem{job="quorumd",instance="q1",problem="down"}'
        values: *only_meanwhile
    promql_expr_test:
      - expr: *all_pages_so_far
        eval_time: 5m45s
        exp_samples: []
      - expr: *pages
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="QuorumdServiceDown"}', value: 1}
      - expr: *pages
        eval_time: 19m45s
        exp_samples:
          - {labels: '{alertname="QuorumdServiceDown"}', value: 1}
      - expr: *pages
        eval_time: 20m
        exp_samples: []

  - name: a follower with a full disk falls behind
    interval: 15s
    input_series:
      - series: 'quorumd_storage_full{job="quorumd",instance="q1"}'
        values: *always
      - series: 'quorumd_ready{job="quorumd",instance="q1"}'
        values: *zero_meanwhile
      - series: 'quorumd_raft_leader{job="quorumd",instance="q1"}'
        values: 0+0x100
    promql_expr_test:
      - expr: *tickets
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="QuorumdDiskFull"}', value: 1}
      - expr: *all_pages_so_far
        eval_time: 5m45s
        exp_samples: []
      - expr: *pages
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="QuorumdDiskFull"}', value: 1}
      - expr: *pages
        eval_time: 20m
        exp_samples: []

  - name: a follower with a full disk has to lead
    interval: 15s
    input_series:
      - series: 'quorumd_storage_full{job="quorumd",instance="q1"}'
        values: *always
      - series: 'quorumd_ready{job="quorumd",instance="q1"}'
        values: *always
      - series: 'quorumd_raft_leader{job="quorumd",instance="q1"}'
        values: 0+0x19 1+0x59 0+0x20
    promql_expr_test:
      - expr: *tickets
        eval_time: 4m
        exp_samples:
          - {labels: '{alertname="QuorumdDiskFull"}', value: 1}
      - expr: *all_pages_so_far
        eval_time: 5m45s
        exp_samples: []
      - expr: *pages
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="QuorumdDiskFull"}', value: 1}
      - expr: *pages
        eval_time: 20m
        exp_samples: []

  - name: the cluster has lost writes
    interval: 15s
    input_series:
      - series: 'quorumd_problems{job="quorumd",instance="q1",code="history_lost"}'
        values: *only_meanwhile
    promql_expr_test:
      - expr: *all_pages_so_far
        eval_time: 5m45s
        exp_samples: []
      - expr: *pages
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="QuorumdSplitBrain"}', value: 1}
      - expr: *pages
        eval_time: 19m45s
        exp_samples:
          - {labels: '{alertname="QuorumdSplitBrain"}', value: 1}
      - expr: *pages
        eval_time: 20m
        exp_samples: []

  - name: old voters have stopped
    interval: 15s
    input_series:
      - series: 'quorumd_problems{job="quorumd",instance="q2",code="cluster_replaced"}'
        values: *only_meanwhile
    promql_expr_test:
      - expr: *pages
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="QuorumdSplitBrain"}', value: 1}

  - name: two clusters serve, and one leaves higher tokens behind
    interval: 15s
    input_series:
      - series: 'quorumd_problems{job="quorumd",instance="q1",code="split_brain"}'
        values: *only_meanwhile
      - series: 'quorumd_problems{job="quorumd",instance="q1",code="tokens_behind"}'
        values: 1+0x100
    promql_expr_test:
      - expr: *all_pages_so_far
        eval_time: 5m45s
        exp_samples: []
      - expr: *pages
        eval_time: 6m
        exp_samples:
          - {labels: '{alertname="QuorumdTwoClusters"}', value: 1}
      - expr: *pages
        eval_time: 20m
        exp_samples: []

  - name: requests fail from 5m to 7m
    interval: 15s
    input_series:
      - series: 'quorumd_requests_total{job="quorumd",instance="q1",code="503"}'
        values: 0+0x19 0+15x8 120+0x60
    promql_expr_test:
      - expr: *pages
        eval_time: 6m15s
        exp_samples:
          - {labels: '{alertname="QuorumdRequestsFail"}', value: 1}
      - expr: *pages
        eval_time: 7m
        exp_samples:
          - {labels: '{alertname="QuorumdRequestsFail"}', value: 1}
      - expr: *pages
        eval_time: 7m15s
        exp_samples: []
      - expr: *pages
        eval_time: 10m45s
        exp_samples: []

  - name: many requests fail during one election
    interval: 15s
    input_series:
      - series: 'quorumd_requests_total{job="quorumd",instance="q1",code="503"}'
        values: 0+0x19 5000 9000+0x60
    promql_expr_test:
      - expr: *all_pages_so_far
        eval_time: 20m
        exp_samples: []

  - name: requests fail until the daemon stops
    interval: 15s
    input_series:
      - series: 'quorumd_requests_total{job="quorumd",instance="q1",code="503"}'
        values: 0+0x19 0+15x2 stale
    promql_expr_test:
      - expr: *all_pages_so_far
        eval_time: 20m
        exp_samples: []

  - name: requests fail every 30 s from the start
    interval: 15s
    input_series:
      - series: 'quorumd_requests_total{job="quorumd",instance="q1",code="503"}'
        values: >-
          0+0x1 30+0x1 60+0x1 90+0x1 120+0x1 150+0x1 180+0x1 210+0x1 240+0x1 270+0x1
          300+0x1 330+0x1 360+0x1 390+0x1 420+0x1 450+0x1 480+0x1 510+0x1 540+0x1 570+0x1 570+0x20
    promql_expr_test:
      - expr: *pages
        eval_time: 9m45s
        exp_samples:
          - {labels: '{alertname="QuorumdRequestsFail"}', value: 1}
      - expr: *pages
        eval_time: 10m30s
        exp_samples: []

  - name: agents are refused, have an outdated CA, and meet different rules
    interval: 15s
    input_series:
      - series: 'quorumd_agent_refusals_total{job="quorumd",rule="shop",reason="max_rate"}'
        values: 1+0x19 2+1x59 61+0x20
      - series: 'quorumd_agent_refusals_total{job="quorumd",rule="burst",reason="max_rate"}'
        values: 1+0x19 900+0x80
      - series: 'quorumd_agents_with_outdated_ca{job="quorumd",rule="shop"}'
        values: 0+0x19 3+0x59 0+0x20
      - series: 'quorumd_problems{job="quorumd",code="agent_rules_differ"}'
        values: _x20 1+0x59 stale
    promql_expr_test:
      - expr: group by (alertname, rule) (last_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 16m
        exp_samples:
          - {labels: '{alertname="QuorumdAgentCaOutdated",rule="shop"}', value: 1}
          - {labels: '{alertname="QuorumdAgentLimit",rule="shop"}', value: 1}
          - {labels: '{alertname="QuorumdAgentRulesDiffer"}', value: 1}
      - expr: *tickets
        eval_time: 23m
        exp_samples: []

  - name: agents are locked out by a new CA, and another one tries only once
    interval: 15s
    input_series:
      - series: 'quorumd_agent_refusals_total{job="quorumd",reason="other CA"}'
        values: 1+9x60
      - series: 'quorumd_agent_refusals_total{job="once",reason="other CA"}'
        values: 1 9+0x59
    alert_rule_test:
      - alertname: QuorumdAgentCaOutdated
        eval_time: 12m
        exp_alerts:
          - exp_labels: {job: quorumd, severity: ticket}
            exp_annotations:
              summary: Agents cannot connect, because their tokens name another CA
              runbook: docs/troubleshooting.md#quorumdagentcaoutdated

  - name: a rollout kills two leaders of one service, four minutes apart
    interval: 15s
    input_series:
      - series: 'quorumd_ready{job="quorumd",instance="q1"}'
        values: 1+0x40
      - series: 'quorumd_service_problem{job="quorumd",instance="q1",service="a",problem="unreachable"}'
        values: 1+0x5 stale _x9 1+0x5 stale
    promql_expr_test:
      - expr: count by (alertname) (last_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 10m
        exp_samples: []

  - name: a rollout kills one leader after the other, and later two holders stay unreachable
    interval: 15s
    input_series:
      - series: 'quorumd_ready{job="quorumd",instance="q1"}'
        values: 1+0x120
      - series: 'quorumd_service_problem{job="quorumd",instance="q1",service="a",problem="unreachable"}'
        values: 1+0x11 stale _x47 1+0x39 stale
      - series: 'quorumd_service_problem{job="quorumd",instance="q1",service="b",problem="unreachable"}'
        values: _x10 1+0x11 stale _x37 1+0x39 stale
      - series: 'quorumd_problems{job="quorumd",instance="q1",code="holder_unreachable"}'
        values: 1+0x21 stale _x37 2+0x39 stale
    promql_expr_test:
      - expr: count by (alertname) (last_over_time(ALERTS{alertstate="firing"}[1h]))
        eval_time: 19m
        exp_samples: []
      - expr: count by (alertname, severity) (ALERTS{alertstate="firing"})
        eval_time: 22m
        exp_samples:
          - {labels: '{alertname="QuorumdHolderUnreachable",severity="ticket"}', value: 1}
      - expr: *tickets
        eval_time: 26m
        exp_samples: []

  - name: Prometheus Operator has renamed the label service to exported_service
    interval: 15s
    input_series:
      - series: 'quorumd_ready{job="quorumd",instance="q1",service="voters"}'
        values: *always
      - series: 'quorumd_service_problem{job="quorumd",instance="q1",service="voters",kind="job",exported_service="a",problem="address_conflict"}'
        values: *always
      - series: 'quorumd_service_problem{job="quorumd",instance="q1",service="voters",kind="job",exported_service="b",problem="address_conflict"}'
        values: *always
      - series: 'quorumd_service_problem{job="quorumd",instance="q1",service="voters",kind="job",exported_service="a",problem="down"}'
        values: *always
      - series: 'quorumd_service_problem{job="quorumd",instance="q1",service="voters",kind="job",exported_service="b",problem="down"}'
        values: *always
      - series: 'quorumd_service_problem{job="quorumd",instance="q1",service="voters",kind="job",exported_service="a",problem="failed"}'
        values: *always
      - series: 'quorumd_service_problem{job="quorumd",instance="q1",service="voters",kind="job",exported_service="b",problem="failed"}'
        values: *always
      - series: 'quorumd_service_problem{job="quorumd",instance="q1",service="voters",kind="job",exported_service="a",problem="interrupted"}'
        values: *always
      - series: 'quorumd_service_problem{job="quorumd",instance="q1",service="voters",kind="job",exported_service="b",problem="interrupted"}'
        values: *always
      - series: 'quorumd_service_problem{job="quorumd",instance="q1",service="voters",kind="job",exported_service="a",problem="no_standby"}'
        values: *always
      - series: 'quorumd_service_problem{job="quorumd",instance="q1",service="voters",kind="job",exported_service="b",problem="no_standby"}'
        values: *always
      - series: 'quorumd_service_problem{job="quorumd",instance="q1",service="voters",kind="job",exported_service="a",problem="overdue"}'
        values: *always
      - series: 'quorumd_service_problem{job="quorumd",instance="q1",service="voters",kind="job",exported_service="b",problem="overdue"}'
        values: *always
      - series: 'quorumd_service_problem{job="quorumd",instance="q1",service="voters",kind="job",exported_service="a",problem="unreachable"}'
        values: *always
      - series: 'quorumd_service_problem{job="quorumd",instance="q1",service="voters",kind="job",exported_service="b",problem="unreachable"}'
        values: *always
      - series: 'quorumd_service_recent_failovers{job="quorumd",instance="q1",service="voters",kind="job",exported_service="a"}'
        values: 4+0x100
      - series: 'quorumd_service_recent_failovers{job="quorumd",instance="q1",service="voters",kind="job",exported_service="b"}'
        values: 5+0x100
    promql_expr_test:
      - expr: count by (alertname) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples:
          - {labels: '{alertname="QuorumdAddressConflict"}', value: 2}
          - {labels: '{alertname="QuorumdHolderUnreachable"}', value: 1}
          - {labels: '{alertname="QuorumdJobInterrupted"}', value: 2}
          - {labels: '{alertname="QuorumdJobOverdue"}', value: 2}
          - {labels: '{alertname="QuorumdServiceDown"}', value: 2}
          - {labels: '{alertname="QuorumdServiceFailed"}', value: 2}
          - {labels: '{alertname="QuorumdServiceFlapping"}', value: 2}
          - {labels: '{alertname="QuorumdServiceNoStandby"}', value: 2}
    alert_rule_test:
      - alertname: QuorumdServiceDown
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: page, job: quorumd, service: voters, kind: job, exported_service: a}
            exp_annotations:
              summary: job/a is not running on any host
              runbook: docs/troubleshooting.md#quorumdservicedown
          - exp_labels: {severity: page, job: quorumd, service: voters, kind: job, exported_service: b}
            exp_annotations:
              summary: job/b is not running on any host
              runbook: docs/troubleshooting.md#quorumdservicedown
      - alertname: QuorumdHolderUnreachable
        eval_time: 10m
        exp_alerts:
          - exp_labels: {severity: ticket, job: quorumd}
            exp_annotations:
              summary: 2 services or jobs wait for the lease of an unreachable host
              runbook: docs/troubleshooting.md#quorumdholderunreachable

  - name: an alert names its service if the label has kept its name
    interval: 15s
    input_series:
      - series: 'quorumd_ready{job="quorumd",instance="q1"}'
        values: *always
      - series: 'quorumd_service_problem{job="quorumd",instance="q1",kind="job",service="a",problem="down"}'
        values: *always
    alert_rule_test:
      - alertname: QuorumdServiceDown
        eval_time: 2m
        exp_alerts:
          - exp_labels: {severity: page, job: quorumd, kind: job, service: a}
            exp_annotations:
              summary: job/a is not running on any host
              runbook: docs/troubleshooting.md#quorumdservicedown
