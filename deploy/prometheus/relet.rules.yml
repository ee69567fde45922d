# Alerts for Relet. Load them with `rule_files:` in prometheus.yml, and adjust the durations.
#
# The labels `job` and `namespace` identify a store, and each alert carries those of them that the store has.
# Each `relet web` reports the metrics of its whole store. The rules therefore take the `max` across servers, never
# the sum. Counters of rare events are compared with their recent minimum instead of using `increase`. A failover can
# set a counter back by one, and `increase` would treat that as a restart from zero.
groups:
  - name: relet
    rules:
      - alert: ReletNotHealthy
        expr: min by (job, namespace) (relet_healthy) == 0
        for: 5m
        labels: {severity: info}
        annotations:
          summary: Queues or workers are not healthy.
          description: "Run relet health to see which ones and why."

      - alert: ReletNoWorker
        expr: max by (job, namespace) (relet_workers{state="live"}) == 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: No worker is running, so jobs are not being processed.
          description: >-
            Check relet workers ls. Start a worker with relet worker. If you scale to zero, end this rule with:
            and max by (job, namespace) (relet_workers_wanted) > 0

      - alert: ReletNotScraped
        # A store is expected for a day after its last scrape, and for longer while Prometheus still tries its target.
        expr: |
          (
            max by (job, namespace) (max_over_time(relet_build_info[1d]))
              or max by (job, namespace) (ALERTS{alertname="ReletNotScraped"} and on (job, namespace) up == 0)
          ) unless max by (job, namespace) (relet_build_info)
          or absent_over_time(relet_build_info[1d])
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Prometheus receives no metrics from a Relet store.
          description: "Check that relet web is running and that Prometheus scrapes its /metrics."

      - alert: ReletJobsWait
        expr: |
          max by (job, namespace, queue) (relet_queue_oldest_seconds) > 600
            and max by (job, namespace, queue) (relet_queue_paused) == 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A job in queue {{ $labels.queue }} has been ready for {{ $value | humanizeDuration }}."
          description: "Run relet status to see whether a worker serves the queue."

      - alert: ReletWorkIsLate
        expr: max by (job, namespace, kind, subject) (relet_problem{severity="warning", kind=~"backlog|long_run|schedule_overdue"})
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Jobs are late, or a routine misses its runs: {{ $labels.kind }} {{ $labels.subject }}"
          description: "Run relet status to see what holds them."

      - alert: ReletJobsExpire
        expr: max by (job, namespace, subject) (relet_problem{severity="warning", kind="jobs_failing", subject=~".+/expired"})
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Most jobs of a task expire before they start: {{ $labels.subject }}"
          description: "Run relet status. Start more workers, or raise the task's priority."

      - alert: ReletJobsFail
        expr: max by (job, namespace, subject) (relet_problem{severity="warning", kind="jobs_failing", subject!~".+/expired"})
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Jobs of a task have failed permanently, or their retries do not help: {{ $labels.subject }}"
          description: "Run relet status to see the error."

      - alert: ReletRunsFail
        expr: |
          sum by (job, namespace, queue) (max by (job, namespace, queue, task, outcome) (rate(relet_jobs_total{outcome=~"failed|dead"}[10m])))
            / sum by (job, namespace, queue) (max by (job, namespace, queue, task, outcome) (rate(relet_jobs_total{outcome=~"succeeded|failed|dead"}[10m]))) > 0.05
        for: 10m
        labels: {severity: info}
        annotations:
          summary: "{{ $value | humanizePercentage }} of the runs in queue {{ $labels.queue }} fail."
          description: "Run relet dead stats and relet jobs ls --queue {{ $labels.queue }}."

      - alert: ReletDeadLetters
        expr: max by (job, namespace, queue) (relet_dead_jobs) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Queue {{ $labels.queue }} has {{ $value }} unresolved dead letters."
          description: "Run relet dead ls --queue {{ $labels.queue }}."

      - alert: ReletWorkersDie
        expr: max by (job, namespace) (relet_reclaims_total - min_over_time(relet_reclaims_total[15m])) > 3
        labels: {severity: warning}
        annotations:
          summary: "{{ $value | humanize }} workers died in the last 15 minutes."
          description: "Their jobs were requeued. Check for memory exhaustion, host failures, or a job that crashes them."

      - alert: ReletLeasesLost
        expr: max by (job, namespace) (relet_leases_lost_total - min_over_time(relet_leases_lost_total[15m])) > 0
        labels: {severity: warning}
        annotations:
          summary: A worker could not renew its lease in time.
          description: "The store was unreachable or slow, or the host froze. Jobs may have run twice. Late results are refused."

      - alert: ReletBreakerOpen
        expr: max by (job, namespace, name) (relet_breaker_state) == 2
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Circuit breaker {{ $labels.name }} is open."
          description: "Run relet breakers ls to see why."

      - alert: ReletScheduleDisabled
        expr: max by (job, namespace, schedule) (relet_schedule_disabled) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Repeated failures have disabled the routine or schedule {{ $labels.schedule }}."
          description: "Run relet why {{ $labels.schedule }}."

      - alert: ReletScheduleFails
        expr: |
          max by (job, namespace, schedule) (relet_schedule_failures) > 0
            unless max by (job, namespace, schedule) (relet_schedule_disabled) == 1
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "The last run of {{ $labels.schedule }} failed permanently."
          description: "Run relet status to see the error."

      - alert: ReletScheduleOverdue
        expr: max by (job, namespace, schedule) (relet_schedule_overdue_seconds) > 60
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "{{ $labels.schedule }} was due {{ $value | humanizeDuration }} ago."
          description: "Run relet why {{ $labels.schedule }}."

      - alert: ReletLinesBlocked
        expr: max by (job, namespace) (relet_lines_blocked) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "Dead jobs block {{ $value }} order keys."
          description: "Run relet lines ls --blocked, and then retry or skip those jobs."

      - alert: ReletUndoFailed
        expr: max by (job, namespace) (relet_undos_failed) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "The undo of {{ $value }} flows has failed, so some of their steps are still in effect."
          description: "Run relet status to find the undo job, and retry it."

      - alert: ReletFlowsHeld
        expr: max by (job, namespace) (relet_flows_held) > 0
        for: 2m
        labels: {severity: warning}
        annotations:
          summary: "{{ $value }} dead flows are neither finished nor undone."
          description: "Run relet status to find them, and then retry or undo them."

      - alert: ReletCriticalProblem
        expr: max by (job, namespace, kind, subject) (relet_problem{severity="critical", kind!~"no_worker|undo_failed|schedule_overdue"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "Work has stopped or is being lost: {{ $labels.kind }} {{ $labels.subject }}"
          description: "Run relet status to see the next step."
