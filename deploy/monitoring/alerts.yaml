# Alerts for Prometheus: add this file to `rule_files`. docs/monitoring.md explains the metrics.
groups:
  - name: redlock
    rules:
      - alert: RedlockNoMajority
        expr: |
          sum by (job, instance) (redlock_node_can_vote)
            <= count by (job, instance) (redlock_node_can_vote) / 2
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} cannot acquire locks"
          description: >-
            Too few Redis servers can vote. Start the servers that are down, and check the network. A server that keeps evicting the
            ledger cannot vote either. `redlock status` shows the reason for each server.

      # Servers can refuse locks although they are connected, for example because their memory is full.
      - alert: RedlockCallsFail
        expr: sum by (job, instance, outcome) (increase(redlock_acquire_total{outcome=~"no_quorum|refused|run_unknown"}[5m])) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.instance }} gets no locks: {{ $labels.outcome }}"
          description: >-
            Too few Redis servers answer, or too many refuse locks or have evicted the ledger. `redlock status` shows the reason for each server, and what to do.

      - alert: RedlockNodeCannotVote
        expr: min by (job, node) (redlock_node_can_vote) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "{{ $labels.node }} cannot vote for locks"
          description: >-
            Locks still work while most Redis servers can vote, but now fewer of them can fail. Start this server, or repair its
            network. `redlock status` shows the reason.

      - alert: RedlockLocksLost
        expr: sum by (job, group, reason) (increase(redlock_lost_total[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "Locks of the group {{ $labels.group }} were lost: {{ $labels.reason }}"
          description: >-
            The log message "lock lost" names each lock. Check which part of its work is done. Then remove the cause. expired: too few Redis servers
            answered, or the process was paused for longer than the ttl. keys_gone: the locks were deleted, or Redis servers lost
            their data. hold_at_most: the work took longer than this setting allows.

      - alert: RedlockPeriodsMissed
        expr: sum by (job, group) (increase(redlock_missed_periods_total[5m])) > 0
        labels: {severity: warning}
        annotations:
          summary: "A scheduled job of the group {{ $labels.group }} has missed a period"
          description: >-
            The log message "scheduled job missed a period" names the job and the period. The job has failed, an earlier run has not
            ended, or too few Redis servers answered. The period is not made up for.

      - alert: RedlockLongWaits
        expr: |
          histogram_quantile(0.95,
            sum by (job, group, le) (rate(redlock_wait_seconds_bucket{group!~"election|once"}[5m]))) > 1
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Locks of the group {{ $labels.group }}: 5 % of the calls wait for {{ $value | humanizeDuration }} or longer"
          description: >-
            The dashboard shows whether locks are held for longer than usual, whether there are more calls, or whether Redis servers
            are down. docs/monitoring.md says what to do in each case.
