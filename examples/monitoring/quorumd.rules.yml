# Alerts for Prometheus. `severity: page` should wake somebody up, `severity: ticket` can wait until
# the morning. docs/troubleshooting.md explains what to do about each alert.
#
# If a target has its own label `service`, as with a ServiceMonitor of Prometheus Operator,
# Prometheus renames the label of the metrics to `exported_service`. The rules work with both.
groups:
  - name: quorumd
    rules:
      - alert: QuorumdDown
        expr: up{job="quorumd"} == 0
        for: 2m
        labels: {severity: ticket}
        annotations:
          summary: "The daemon at {{ $labels.instance }} is not responding"
          runbook: docs/troubleshooting.md#quorumddown

      # If service discovery drops all targets, the alert lasts for a day.
      - alert: QuorumdClusterDown
        expr: >-
          group by (job) (last_over_time(up{job="quorumd"}[1d]))
          unless on (job) quorumd_ready == 1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "No daemon is ready, so nobody can write, and services stop"
          runbook: docs/troubleshooting.md#quorumdclusterdown

      # Covers cluster_replaced, history_lost, split_cluster.
      - alert: QuorumdSplitBrain
        expr: >-
          group by (job, code)
          (quorumd_problems{code=~"cluster_replaced|history_lost|split_cluster"})
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "Hosts have stopped serving because of the problem {{ $labels.code }}"
          runbook: docs/troubleshooting.md#quorumdsplitbrain

      # Covers split_brain.
      - alert: QuorumdTwoClusters
        expr: group by (job) (quorumd_problems{code="split_brain"})
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "Two clusters grant the same locks, so services and jobs can run twice"
          runbook: docs/troubleshooting.md#quorumdtwoclusters

      # Covers no_leader, service_stopped.
      - alert: QuorumdNoLeader
        expr: >-
          quorumd_raft_leader_known == 0 unless on (job, instance) quorumd_problems{code="removed"}
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "{{ $labels.instance }} has no leader, so its writes fail and its services stop"
          runbook: docs/troubleshooting.md#quorumdnoleader

      # Covers behind, not_ready.
      - alert: QuorumdNotReady
        expr: quorumd_ready == 0 and quorumd_raft_leader_known == 1
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.instance }} has a leader, but is not ready"
          runbook: docs/troubleshooting.md#quorumdnotready

      - alert: QuorumdLeaderChanges
        expr: max by (job) (changes(quorumd_raft_term[15m])) > 3
        labels: {severity: ticket}
        annotations:
          summary: "The leader has changed {{ $value }} times in 15 minutes"
          runbook: docs/troubleshooting.md#quorumdleaderchanges

      - alert: QuorumdMemberLags
        expr: quorumd_raft_peer_lag_entries > 10000
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $labels.peer }} lags by {{ $value }} log entries"
          runbook: docs/troubleshooting.md#quorumdmemberlags

      # Covers disk_full.
      - alert: QuorumdDiskFull
        expr: quorumd_storage_full == 1 and (quorumd_raft_leader == 1 or quorumd_ready == 0)
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "The disk of {{ $labels.instance }} is too full for writes"
          runbook: docs/troubleshooting.md#quorumddiskfull

      # A follower works until its preallocated log space is used up.
      - alert: QuorumdDiskFull
        expr: quorumd_storage_full == 1 unless (quorumd_raft_leader == 1 or quorumd_ready == 0)
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "The disk of {{ $labels.instance }} is nearly full, but the follower still works"
          runbook: docs/troubleshooting.md#quorumddiskfull

      # Covers disk_slow.
      - alert: QuorumdDiskSlow
        expr: >-
          histogram_quantile(0.99, rate(quorumd_storage_write_duration_seconds_bucket[5m])) > 0.2
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "The p99 disk write latency of {{ $labels.instance }} is {{ $value }} s"
          runbook: docs/troubleshooting.md#quorumddiskslow

      # Requests have failed between the last two scrapes, or on and off for over five minutes. An
      # average alone would page for a short burst, long after it.
      - alert: QuorumdRequestsFail
        expr: >-
          sum by (job, instance, code) (
          (irate(quorumd_requests_total{code=~"503|504"}[5m]) > 0
          or rate(quorumd_requests_total{code=~"503|504"}[1m])
          and rate(quorumd_requests_total{code=~"503|504"}[2m] offset 5m) > 0)
          and quorumd_requests_total{code=~"503|504", path!="/readyz"}) > 0.1
        for: 1m
        labels: {severity: page}
        annotations:
          summary: "Requests at {{ $labels.instance }} fail with status {{ $labels.code }}"
          runbook: docs/troubleshooting.md#quorumdrequestsfail

      # Covers store_nearly_full.
      - alert: QuorumdStoreNearlyFull
        expr: quorumd_store_live_bytes / quorumd_store_max_bytes > 0.8
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: >-
            The store uses {{ $value | humanizePercentage }} of its quota
            {{- with printf "quorumd_limit_top_uid{instance=%q,limit=%q}"
            $labels.instance "store bytes" | query }}; the largest consumer is user
            {{ . | first | value | printf "%.0f" }}{{ end }}
          runbook: docs/troubleshooting.md#quorumdstorenearlyfull

      # `quorumd_limit_used_ratio` has neither the pending requests nor the log bytes.
      # Covers connections_nearly_full, idempotency_nearly_full, leases_nearly_full.
      # Covers limit_nearly_reached, queue_nearly_full, reports_nearly_full.
      - alert: QuorumdLimitNearlyReached
        expr: >-
          quorumd_limit_used_ratio{limit!="store bytes"} > 0.8
          or label_replace(quorumd_connections / quorumd_connections_max > 0.8,
          "limit", "connections", "", "")
          or label_replace(quorumd_streams / quorumd_streams_max > 0.8,
          "limit", "streams", "", "")
          or label_replace(quorumd_pending_requests / quorumd_pending_requests_max > 0.8,
          "limit", "pending requests", "", "")
          or label_replace(quorumd_raft_log_bytes / quorumd_raft_log_max_bytes > 0.8,
          "limit", "log bytes", "", "")
          or label_replace(quorumd_store_leases / quorumd_store_leases_max > 0.8,
          "limit", "leases", "", "")
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: >-
            {{ $labels.instance }} uses {{ $value | humanizePercentage }} of its limit on
            {{ $labels.limit }}
            {{- with printf "quorumd_limit_top_uid{instance=%q,limit=%q}"
            $labels.instance $labels.limit | query }}; the largest consumer is user
            {{ . | first | value | printf "%.0f" }}{{ end }}
          runbook: docs/troubleshooting.md#quorumdlimitnearlyreached

      # A single burst raises no alert. Agents with an unknown key are left to `QuorumdProblem`.
      # Covers agent_limit.
      - alert: QuorumdAgentLimit
        expr: >-
          sum by (job, rule, reason) (rate(quorumd_agent_refusals_total{rule!=""}[2m])
          or rate(quorumd_agent_refusals_total{reason="open files"}[2m])) > 0
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: >-
            Agents {{ with $labels.rule }}of @{{ . }} {{ end }}are refused at a limit
            ({{ $labels.reason }})
          runbook: docs/troubleshooting.md#quorumdagentlimit

      # Covers agent_rules_differ.
      - alert: QuorumdAgentRulesDiffer
        expr: group by (job) (quorumd_problems{code="agent_rules_differ"})
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: "Members have different rules for agents, so a revoked token may still work"
          runbook: docs/troubleshooting.md#quorumdagentrulesdiffer

      # An agent that is locked out ends the handshake before its rule is known.
      # Covers agent_ca_outdated.
      - alert: QuorumdAgentCaOutdated
        expr: >-
          sum by (job, rule) (quorumd_agents_with_outdated_ca) > 0
          or sum by (job) (rate(quorumd_agent_refusals_total{reason="other CA"}[2m])) > 0
        for: 10m
        labels: {severity: ticket}
        annotations:
          summary: >-
            {{ with $labels.rule }}{{ $value }} agents of @{{ . }} cannot connect after a restart{{
            else }}Agents cannot connect, because their tokens name another CA{{ end }}
          runbook: docs/troubleshooting.md#quorumdagentcaoutdated

      # Every node exports the problems of all services. A node that is not ready may be stale.
      # Covers service_down.
      - alert: QuorumdServiceDown
        expr: >-
          max by (job, kind, service, exported_service) (quorumd_service_problem{problem="down"}
          and on (job, instance) quorumd_ready == 1)
        for: 1m
        labels: {severity: page}
        annotations:
          summary: >-
            {{ $labels.kind }}/{{ or $labels.exported_service $labels.service }} is not running on
            any host
          runbook: docs/troubleshooting.md#quorumdservicedown

      # A leader that a rollout has killed raises no alert, unless its lease is very long.
      # Covers holder_unreachable.
      - alert: QuorumdHolderUnreachable
        expr: >-
          count by (job) (max by (job, kind, service, exported_service)
          (quorumd_service_problem{problem="unreachable"} and on (job, instance) quorumd_ready == 1)
          and on (job, kind, service, exported_service)
          quorumd_service_problem{problem="unreachable"} offset 1m
          and on (job, kind, service, exported_service)
          quorumd_service_problem{problem="unreachable"} offset 2m
          and on (job, kind, service, exported_service)
          quorumd_service_problem{problem="unreachable"} offset 3m
          and on (job, kind, service, exported_service)
          quorumd_service_problem{problem="unreachable"} offset 4m)
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} services or jobs wait for the lease of an unreachable host"
          runbook: docs/troubleshooting.md#quorumdholderunreachable

      # Covers service_no_standby.
      - alert: QuorumdServiceNoStandby
        expr: >-
          max by (job, kind, service, exported_service)
          (quorumd_service_problem{problem="no_standby"}
          and on (job, instance) quorumd_ready == 1)
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: >-
            {{ $labels.kind }}/{{ or $labels.exported_service $labels.service }} has no host that
            could take over
          runbook: docs/troubleshooting.md#quorumdservicenostandby

      # Covers service_flapping.
      - alert: QuorumdServiceFlapping
        expr: >-
          max by (job, kind, service, exported_service) (quorumd_service_recent_failovers
          and on (job, instance) quorumd_ready == 1) >= 4
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: >-
            {{ $labels.kind }}/{{ or $labels.exported_service $labels.service }} has failed over
            {{ $value }} times in an hour
          runbook: docs/troubleshooting.md#quorumdserviceflapping

      # Covers address_conflict.
      - alert: QuorumdAddressConflict
        expr: >-
          max by (job, kind, service, exported_service)
          (quorumd_service_problem{problem="address_conflict"}
          and on (job, instance) quorumd_ready == 1)
        for: 1m
        labels: {severity: page}
        annotations:
          summary: >-
            Another machine answers for a virtual IP of
            {{ $labels.kind }}/{{ or $labels.exported_service $labels.service }}
          runbook: docs/troubleshooting.md#quorumdaddressconflict

      # Covers service_outdated, service_unmanaged, work_not_done.
      - alert: QuorumdServiceFailed
        expr: >-
          max by (job, kind, service, exported_service) (quorumd_service_problem{problem="failed"}
          and on (job, instance) quorumd_ready == 1)
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: >-
            {{ $labels.kind }}/{{ or $labels.exported_service $labels.service }} has failed or is
            out of date
          runbook: docs/troubleshooting.md#quorumdservicefailed

      - alert: QuorumdJobInterrupted
        expr: >-
          max by (job, kind, service, exported_service)
          (quorumd_service_problem{problem="interrupted"}
          and on (job, instance) quorumd_ready == 1)
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: >-
            {{ $labels.kind }}/{{ or $labels.exported_service $labels.service }} was interrupted and
            has not run again
          runbook: docs/troubleshooting.md#quorumdjobinterrupted

      - alert: QuorumdJobOverdue
        expr: >-
          max by (job, kind, service, exported_service) (quorumd_service_problem{problem="overdue"}
          and on (job, instance) quorumd_ready == 1)
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: >-
            {{ $labels.kind }}/{{ or $labels.exported_service $labels.service }} is overdue
          runbook: docs/troubleshooting.md#quorumdjoboverdue

      # Covers reboot_overdue.
      - alert: QuorumdRebootOverdue
        expr: max by (job) (quorumd_reboots_overdue) > 0
        for: 1m
        labels: {severity: ticket}
        annotations:
          summary: "A host is not healthy again after its reboot, and blocks further reboots"
          runbook: docs/troubleshooting.md#quorumdrebootoverdue

      # Covers ca_expires, certificate_expires.
      - alert: QuorumdCertificateExpires
        expr: quorumd_certificate_expires_in_seconds < 14 * 86400
        for: 1h
        labels: {severity: ticket}
        annotations:
          summary: >-
            The certificate of {{ $labels.subject }} expires in {{ $value | humanizeDuration }}
          runbook: docs/troubleshooting.md#quorumdcertificateexpires

      # Every problem that has no alert above, including those that later versions add.
      - alert: QuorumdProblem
        expr: >-
          count by (job, code) (quorumd_problems{
          code!~"address_conflict|behind|ca_expires|certificate_expires|connections_nearly_full",
          code!~"agent_ca_outdated|agent_limit|agent_rules_differ|holder_unreachable",
          code!~"disk_full|disk_slow|idempotency_nearly_full|leases_nearly_full",
          code!~"cluster_replaced|history_lost|service_stopped|split_brain|split_cluster",
          code!~"limit_nearly_reached|no_leader|not_ready|queue_nearly_full|reboot_overdue",
          code!~"reports_nearly_full|service_down|service_flapping|service_no_standby",
          code!~"service_outdated|service_unmanaged|store_nearly_full|work_not_done"})
        for: 5m
        labels: {severity: ticket}
        annotations:
          summary: "{{ $value }} hosts report the problem {{ $labels.code }}"
          runbook: docs/troubleshooting.md#quorumdproblem
