# Prometheus alert rules for DTask. docs/operations/monitoring.md explains how to install them.
#
# The rules expect one scrape job for each cluster, with a name that starts with "dtask". Page on
# `severity: critical`. After a change, run `promtool test rules alerts.test.yml`.
groups:
  - name: dtask-cluster
    rules:
      - alert: DTaskNotScraped
        expr: absent(up{job=~"dtask.*"} == 1)
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: Prometheus cannot scrape any DTask node
          description: >-
            No other DTask alert can fire. Run `dtask cluster status`. If the cluster is healthy,
            read the error on the targets page of Prometheus; the access token may have expired.

      - alert: DTaskNoLeader
        expr: max by (job) (dtask_raft_has_leader) == 0
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The cluster has no leader
          description: >-
            Tasks cannot be submitted or started. Start the stopped nodes and check the network
            between them, until a majority of voters is reachable.

      - alert: DTaskNodeDown
        # Only a leader reports members, so the second line keeps the alert firing while there is none.
        expr: |
          max by (job, member) (dtask_member_up) == 0
          or (max by (job, member) (ALERTS{alertname="DTaskNodeDown",alertstate="firing"})
            unless on (job) dtask_member_up)
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: The leader cannot reach node {{ $labels.member }}
          description: >-
            Another failure may stop the cluster. Restart the node, or replace it if its data is
            lost. `dtask cluster doctor` prints the commands.

      - alert: DTaskScrapeFailing
        expr: up{job=~"dtask.*"} == 0
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Prometheus cannot scrape {{ $labels.instance }}
          description: >-
            While this node leads, the alerts on queues, schedules and other nodes cannot fire.
            Check that the node is running, and read the error on the targets page of Prometheus.

      - alert: DTaskNodeBehind
        expr: max by (job, member) (dtask_member_behind == 1 and dtask_member_up == 1)
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Node {{ $labels.member }} lags behind the Raft log
          description: >-
            The node cannot take over as leader. Check its disk and its network connection to the
            leader.

      - alert: DTaskFrequentElections
        expr: max by (job) (changes(dtask_raft_term[15m])) > 4
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The cluster keeps electing new leaders
          description: >-
            Each election interrupts submits. Look for slow disks, wrong clocks and packet loss with
            `dtask cluster doctor` and in the logs of the nodes.

      - alert: DTaskStateCorrupted
        expr: dtask_state_diverged == 1 or dtask_invariant_violations_total > 0
        labels:
          severity: critical
        annotations:
          summary: The state of {{ $labels.instance }} has diverged or breaks an invariant
          description: >-
            Keep a copy of the node's data directory and its log for a bug report. If
            dtask_state_diverged is 1, the node serves no requests: restart it, and replace it if it
            diverges again. Otherwise it continues, but a task may have the wrong state.

      - alert: DTaskClusterPaused
        expr: max by (job) (dtask_cluster_paused) == 1
        for: 30m
        labels:
          severity: warning
        annotations:
          summary: The cluster is paused
          description: >-
            No run starts and no schedule fires. `dtask cluster doctor` shows the reason. Run `dtask
            cluster resume`, unless a restored cluster has replaced this one.

      - alert: DTaskClockOffset
        expr: abs(dtask_clock_offset_seconds) > 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The clock of {{ $labels.instance }} is off by {{ $value | humanizeDuration }}
          description: >-
            The node avoids leadership until its clock is right. Synchronize the clock with NTP.

  - name: dtask-resources
    rules:
      - alert: DTaskDiskLow
        expr: dtask_disk_available_bytes / dtask_disk_size_bytes < 0.15
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: The disk of {{ $labels.instance }} has {{ $value | humanizePercentage }} left
          description: >-
            The node exits when its disk is full. Free some space or enlarge the volume. If the
            history database is on this disk, set a retention period.

      - alert: DTaskDiskAlmostFull
        expr: |
          dtask_disk_available_bytes / dtask_disk_size_bytes < 0.05
          or dtask_disk_available_bytes < 2 * dtask_snapshot_bytes
        for: 2m
        labels:
          severity: critical
        annotations:
          summary: The disk of {{ $labels.instance }} is almost full
          description: >-
            Less than 5% is left, or less than the size of 2 snapshots. The node exits when its disk
            is full. Free some space or enlarge the volume now.

      - alert: DTaskDiskSlow
        expr: histogram_quantile(0.99, rate(dtask_log_fsync_seconds_bucket[5m])) > 0.25
        for: 10m
        labels:
          severity: warning
        annotations:
          summary: Raft log writes on {{ $labels.instance }} take {{ $value | humanizeDuration }}
          description: >-
            Slow writes delay submits and can cause elections. Move other I/O away from the data
            directory, or use a faster disk.

      - alert: DTaskMemoryFull
        expr: max_over_time(dtask_memory_full[2m]) == 1
        for: 3m
        labels:
          severity: critical
        annotations:
          summary: "{{ $labels.instance }} is close to its memory limit"
          description: >-
            The node rejects new tasks. Add workers or cancel queued tasks, or raise the memory
            limit of every node.

      - alert: DTaskTaskLimitNear
        expr: max by (job) (dtask_live_tasks) > 0.8 * max by (job) (dtask_live_tasks_max)
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The cluster holds {{ $value | humanize }} tasks in memory
          description: >-
            That is over 80% of the setting live_tasks_max, at which new tasks are rejected. Find
            the backlog with `dtask queue list`, then add workers, cancel tasks or raise the limit.

      - alert: DTaskNamespaceFull
        expr: max by (job, name) (dtask_namespace_full) == 1
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Namespace {{ $labels.name }} has reached its memory quota
          description: >-
            Its new tasks are rejected. Add workers for its queues, cancel its queued tasks, or
            raise its quota with `dtask cluster settings`.

      - alert: DTaskSubmitsRejected
        expr: sum by (job) (rate(dtask_refused_total{reason="QUEUE_FULL"}[2m])) > 0
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: The cluster keeps rejecting new tasks with QUEUE_FULL
          description: >-
            A limit or quota is reached. The error that clients receive names it. Run `dtask cluster
            doctor` and `dtask queue list`.

      - alert: DTaskHistoryBehind
        expr: max by (job) (dtask_history_lag_seconds) > 300
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: The history database is {{ $value | humanizeDuration }} behind
          description: >-
            Tasks keep running, but the backlog grows in memory and eventually blocks new tasks.
            `dtask cluster status` shows the database error.

      - alert: DTaskHistoryFull
        expr: max by (job) (dtask_history_full) == 1
        for: 1m
        labels:
          severity: critical
        annotations:
          summary: The history backlog is full
          description: >-
            New tasks are rejected, and the oldest unwritten history may be dropped. Restore the
            database or replace it with an empty one. `dtask cluster status` shows the error.

  - name: dtask-tasks
    rules:
      - alert: DTaskNoWorkers
        expr: max by (job) (dtask_runs_waiting{reason="no_worker_for_type"}) > 0
        for: 10m
        labels:
          severity: critical
        annotations:
          summary: "{{ $value }} runs have no worker for their queue and type"
          description: >-
            `dtask troubles` names the queues and types. Start workers for them, or cancel the tasks
            if the type is wrong.

      - alert: DTaskQueueStalled
        expr: |
          max by (job, queue) (dtask_queue_oldest_age_seconds) > 600
          unless on (job, queue) dtask_queue_paused == 1
          unless on (job) dtask_cluster_paused == 1
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: A run in queue {{ $labels.queue }} has waited {{ $value | humanizeDuration }}
          description: >-
            `dtask queue list` shows why runs are waiting. Add workers if no slot is free, or raise
            the limits of the queue.

      - alert: DTaskFailureRateHigh
        expr: |
          sum by (job, queue, type)
            (increase(dtask_queue_attempts_total{outcome=~"failed|timed_out|lost"}[15m]))
          / sum by (job, queue, type)
            (increase(dtask_queue_attempts_total{outcome=~"succeeded|failed|timed_out|lost"}[15m]))
          > 0.25
          and sum by (job, queue, type)
            (increase(dtask_queue_attempts_total{outcome=~"failed|timed_out|lost"}[15m])) >= 10
        for: 5m
        labels:
          severity: critical
        annotations:
          summary: >-
            {{ $value | humanizePercentage }} of {{ $labels.type }} attempts in queue
            {{ $labels.queue }} fail
          description: >-
            Find the cause with `dtask troubles` and `dtask task logs ID`. To keep tasks from using
            up their retries while you fix it, run `dtask queue pause NAME`.

      - alert: DTaskNotificationsFailing
        # The second term finds a series that starts with its first failure.
        expr: |
          sum by (job, queue) (
            increase(dtask_queue_attempts_total{queue="notify",outcome=~"failed|timed_out"}[15m]) > 0
            or (dtask_queue_attempts_total{queue="notify",outcome=~"failed|timed_out"} > 0
              unless dtask_queue_attempts_total offset 15m)
          )
        for: 5m
        labels:
          severity: warning
        annotations:
          summary: Notifications in queue {{ $labels.queue }} are failing
          description: >-
            A webhook is unreachable, or a worker lacks its URL or secret. `dtask errors --queue
            notify` shows the cause.

      - alert: DTaskLeasesExpiring
        expr: sum by (job) (increase(dtask_leases_expired_total[5m])) > 0
        for: 15m
        labels:
          severity: warning
        annotations:
          summary: Workers keep losing their leases
          description: >-
            Workers crash, hang or lose their connection, and their runs are repeated. The log of
            the leader names them; check their logs and memory limits.

      - alert: DTaskScheduleWithoutSuccess
        expr: time() - max by (job, task) (dtask_schedule_success_due_timestamp_seconds) > 3600
        for: 2h
        labels:
          severity: critical
        annotations:
          summary: >-
            Schedule {{ $labels.task }} was due {{ $value | humanizeDuration }} ago and has not
            succeeded
          description: >-
            Its runs fail, hang, are skipped or cannot start. Run `dtask task runs
            {{ $labels.task }}`. After you fix the cause, run `dtask task trigger
            {{ $labels.task }}`.
