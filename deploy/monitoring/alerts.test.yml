# Unit tests for alerts.yml: `promtool test rules alerts.test.yml`.
#
# Each test has healthy series next to faulty ones. It checks that no alert fires at first, and then
# that exactly the expected alerts fire. Samples are 1 minute apart.
rule_files: [alerts.yml]
evaluation_interval: 1m

tests:
  - name: DTaskNotScraped
    interval: 1m
    input_series:
      - series: 'up{job="dtask",instance="n1"}'
        values: '1x10 0x20'
      - series: 'up{job="dtask",instance="n2"}'
        values: '1x10 0x20'
    promql_expr_test:
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: []
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples:
          - labels: '{alertname="DTaskNotScraped"}'
            value: 1

  - name: DTaskNoLeader
    interval: 1m
    input_series:
      - series: 'up{job="dtask",instance="n1"}'
        values: '1x200'
      - series: 'dtask_raft_has_leader{job="dtask",instance="n1"}'
        values: '1x10 0x20'
      - series: 'dtask_raft_has_leader{job="dtask",instance="n2"}'
        values: '0x30'
    promql_expr_test:
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples: []
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 13m
        exp_samples:
          - labels: '{alertname="DTaskNoLeader",job="dtask"}'
            value: 1

  - name: DTaskNodeDown
    interval: 1m
    input_series:
      - series: 'up{job="dtask",instance="n1"}'
        values: '1x200'
      - series: 'dtask_member_up{job="dtask",instance="n1",member="2"}'
        values: '1 0 0 0 1x16 stale _x3 1x5'
      - series: 'dtask_member_up{job="dtask",instance="n1",member="3"}'
        values: '1x10 0x9 stale _x3 1x5'
    promql_expr_test:
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: []
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 17m
        exp_samples:
          - labels: '{alertname="DTaskNodeDown",job="dtask",member="3"}'
            value: 1
      # There is no leader from 21m to 24m, and then the node is back.
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 23m
        exp_samples:
          - labels: '{alertname="DTaskNodeDown",job="dtask",member="3"}'
            value: 1
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 27m
        exp_samples: []

  - name: DTaskScrapeFailing
    interval: 1m
    input_series:
      - series: 'up{job="dtask",instance="n1"}'
        values: '1x30'
      - series: 'up{job="dtask",instance="n2"}'
        values: '0x30'
      - series: 'up{job="other",instance="n9"}'
        values: '0x30'
    promql_expr_test:
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - labels: '{alertname="DTaskScrapeFailing",job="dtask",instance="n2"}'
            value: 1

  - name: DTaskNodeBehind
    interval: 1m
    input_series:
      - series: 'up{job="dtask",instance="n1"}'
        values: '1x200'
      - series: 'dtask_member_behind{job="dtask",instance="n1",member="1"}'
        values: '0x30'
      - series: 'dtask_member_up{job="dtask",instance="n1",member="1"}'
        values: '1x30'
      - series: 'dtask_member_behind{job="dtask",instance="n1",member="2"}'
        values: '1x30'
      - series: 'dtask_member_up{job="dtask",instance="n1",member="2"}'
        values: '1x30'
    promql_expr_test:
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - labels: '{alertname="DTaskNodeBehind",job="dtask",member="2"}'
            value: 1

  - name: DTaskFrequentElections
    interval: 1m
    input_series:
      - series: 'up{job="dtask",instance="n1"}'
        values: '1x200'
      - series: 'dtask_raft_term{job="dtask",instance="n1"}'
        values: '1x5 2 3 4 4x20 5+1x20'
    promql_expr_test:
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 25m
        exp_samples: []
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 41m
        exp_samples:
          - labels: '{alertname="DTaskFrequentElections",job="dtask"}'
            value: 1

  - name: DTaskStateCorrupted
    interval: 1m
    input_series:
      - series: 'up{job="dtask",instance="n1"}'
        values: '1x200'
      - series: 'dtask_state_diverged{job="dtask",instance="n1"}'
        values: '0x5 1x5'
      - series: 'dtask_invariant_violations_total{job="dtask",instance="n1"}'
        values: '0x5 1x5'
      - series: 'dtask_state_diverged{job="dtask",instance="n2"}'
        values: '0x10'
      - series: 'dtask_invariant_violations_total{job="dtask",instance="n2"}'
        values: '0x5 1x5'
    promql_expr_test:
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 5m
        exp_samples: []
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - labels: '{alertname="DTaskStateCorrupted",job="dtask",instance="n1"}'
            value: 1
          - labels: '{alertname="DTaskStateCorrupted",job="dtask",instance="n2"}'
            value: 1

  - name: DTaskClusterPaused
    interval: 1m
    input_series:
      - series: 'up{job="dtask",instance="n1"}'
        values: '1x200'
      - series: 'dtask_cluster_paused{job="dtask",instance="n1"}'
        values: '0x10 1x40'
    promql_expr_test:
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 40m
        exp_samples: []
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 42m
        exp_samples:
          - labels: '{alertname="DTaskClusterPaused",job="dtask"}'
            value: 1

  - name: DTaskClockOffset
    interval: 1m
    input_series:
      - series: 'up{job="dtask",instance="n1"}'
        values: '1x200'
      - series: 'dtask_clock_offset_seconds{job="dtask",instance="n1"}'
        values: '0.5x10'
      - series: 'dtask_clock_offset_seconds{job="dtask",instance="n2"}'
        values: '-3x10'
    promql_expr_test:
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - labels: '{alertname="DTaskClockOffset",job="dtask",instance="n2"}'
            value: 1

  - name: DTaskDiskLow
    interval: 1m
    input_series:
      - series: 'up{job="dtask",instance="n1"}'
        values: '1x200'
      - series: 'dtask_disk_available_bytes{job="dtask",instance="n1"}'
        values: '16x20'
      - series: 'dtask_disk_size_bytes{job="dtask",instance="n1"}'
        values: '100x20'
      - series: 'dtask_disk_available_bytes{job="dtask",instance="n2"}'
        values: '14x20'
      - series: 'dtask_disk_size_bytes{job="dtask",instance="n2"}'
        values: '100x20'
    promql_expr_test:
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 11m
        exp_samples:
          - labels: '{alertname="DTaskDiskLow",job="dtask",instance="n2"}'
            value: 1

  - name: DTaskDiskAlmostFull
    interval: 1m
    input_series:
      - series: 'up{job="dtask",instance="n1"}'
        values: '1x200'
      - series: 'dtask_disk_available_bytes{job="dtask",instance="n1"}'
        values: '50x5'
      - series: 'dtask_disk_size_bytes{job="dtask",instance="n1"}'
        values: '100x5'
      - series: 'dtask_snapshot_bytes{job="dtask",instance="n1"}'
        values: '20x5'
      - series: 'dtask_disk_available_bytes{job="dtask",instance="n2"}'
        values: '4x5'
      - series: 'dtask_disk_size_bytes{job="dtask",instance="n2"}'
        values: '100x5'
      - series: 'dtask_snapshot_bytes{job="dtask",instance="n2"}'
        values: '1x5'
      - series: 'dtask_disk_available_bytes{job="dtask",instance="n3"}'
        values: '50x5'
      - series: 'dtask_disk_size_bytes{job="dtask",instance="n3"}'
        values: '100x5'
      - series: 'dtask_snapshot_bytes{job="dtask",instance="n3"}'
        values: '30x5'
    promql_expr_test:
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 1m
        exp_samples: []
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 3m
        exp_samples:
          - labels: '{alertname="DTaskDiskAlmostFull",job="dtask",instance="n2"}'
            value: 1
          - labels: '{alertname="DTaskDiskAlmostFull",job="dtask",instance="n3"}'
            value: 1

  - name: DTaskDiskSlow
    interval: 1m
    input_series:
      - series: 'up{job="dtask",instance="n1"}'
        values: '1x200'
      - series: 'dtask_log_fsync_seconds_bucket{job="dtask",instance="n1",le="0.2048"}'
        values: '0+100x20'
      - series: 'dtask_log_fsync_seconds_bucket{job="dtask",instance="n1",le="0.4096"}'
        values: '0+100x20'
      - series: 'dtask_log_fsync_seconds_bucket{job="dtask",instance="n1",le="+Inf"}'
        values: '0+100x20'
      - series: 'dtask_log_fsync_seconds_bucket{job="dtask",instance="n2",le="0.2048"}'
        values: '0+50x20'
      - series: 'dtask_log_fsync_seconds_bucket{job="dtask",instance="n2",le="0.4096"}'
        values: '0+100x20'
      - series: 'dtask_log_fsync_seconds_bucket{job="dtask",instance="n2",le="+Inf"}'
        values: '0+100x20'
    promql_expr_test:
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 9m
        exp_samples: []
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 13m
        exp_samples:
          - labels: '{alertname="DTaskDiskSlow",job="dtask",instance="n2"}'
            value: 1

  - name: DTaskMemoryFull
    interval: 1m
    input_series:
      - series: 'up{job="dtask",instance="n1"}'
        values: '1x200'
      - series: 'dtask_memory_full{job="dtask",instance="n1"}'
        values: '0 1 0x10'
      - series: 'dtask_memory_full{job="dtask",instance="n2"}'
        values: '0 0 1 0 1 0 1 0 1 0 1'
    promql_expr_test:
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - labels: '{alertname="DTaskMemoryFull",job="dtask",instance="n2"}'
            value: 1

  - name: DTaskTaskLimitNear
    interval: 1m
    input_series:
      - series: 'up{job="dtask",instance="n1"}'
        values: '1x200'
      - series: 'dtask_live_tasks{job="dtask",instance="n1"}'
        values: '700x10 900x10'
      - series: 'dtask_live_tasks_max{job="dtask",instance="n1"}'
        values: '1000x21'
    promql_expr_test:
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: []
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 17m
        exp_samples:
          - labels: '{alertname="DTaskTaskLimitNear",job="dtask"}'
            value: 1

  - name: DTaskNamespaceFull
    interval: 1m
    input_series:
      - series: 'up{job="dtask",instance="n1"}'
        values: '1x200'
      - series: 'dtask_namespace_full{job="dtask",instance="n1",name="blog"}'
        values: '1 1 stale'
      - series: 'dtask_namespace_full{job="dtask",instance="n1",name="shop"}'
        values: '1x10'
    promql_expr_test:
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 4m
        exp_samples: []
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples:
          - labels: '{alertname="DTaskNamespaceFull",job="dtask",name="shop"}'
            value: 1

  - name: DTaskSubmitsRejected
    interval: 1m
    input_series:
      - series: 'up{job="dtask",instance="n1"}'
        values: '1x200'
      - series: 'dtask_refused_total{job="dtask",instance="n1",reason="ID_CONFLICT"}'
        values: '0+5x30'
      - series: 'dtask_refused_total{job="dtask",instance="n1",reason="QUEUE_FULL"}'
        values: '0 3x9 4+1x20'
    promql_expr_test:
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: []
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 17m
        exp_samples:
          - labels: '{alertname="DTaskSubmitsRejected",job="dtask"}'
            value: 1

  - name: DTaskHistoryBehind
    interval: 1m
    input_series:
      - series: 'up{job="dtask",instance="n1"}'
        values: '1x200'
      - series: 'dtask_history_lag_seconds{job="dtask",instance="n1"}'
        values: '0+60x20'
    promql_expr_test:
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 10m
        exp_samples: []
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples:
          - labels: '{alertname="DTaskHistoryBehind",job="dtask"}'
            value: 1

  - name: DTaskHistoryFull
    interval: 1m
    input_series:
      - series: 'up{job="dtask",instance="n1"}'
        values: '1x200'
      - series: 'dtask_history_full{job="dtask",instance="n1"}'
        values: '0x5 1x5'
    promql_expr_test:
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 6m
        exp_samples: []
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 8m
        exp_samples:
          - labels: '{alertname="DTaskHistoryFull",job="dtask"}'
            value: 1

  - name: DTaskNoWorkers
    interval: 1m
    input_series:
      - series: 'up{job="dtask",instance="n1"}'
        values: '1x200'
      - series: 'dtask_runs_waiting{job="dtask",instance="n1",reason="no_free_slot"}'
        values: '50x30'
      - series: 'dtask_runs_waiting{job="dtask",instance="n1",reason="no_worker_for_type"}'
        values: '_x10 3x20'
    promql_expr_test:
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 19m
        exp_samples: []
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 21m
        exp_samples:
          - labels: '{alertname="DTaskNoWorkers",job="dtask"}'
            value: 1

  - name: DTaskQueueStalled
    interval: 1m
    input_series:
      - series: 'up{job="dtask",instance="n1"}'
        values: '1x200'
      - series: 'dtask_queue_oldest_age_seconds{job="dtask",instance="n1",queue="mail"}'
        values: '0+60x20'
      - series: 'dtask_queue_oldest_age_seconds{job="dtask",instance="n1",queue="busy"}'
        values: '500x20'
      - series: 'dtask_queue_oldest_age_seconds{job="dtask",instance="n1",queue="paused"}'
        values: '900x20'
      - series: 'dtask_queue_paused{job="dtask",instance="n1",queue="paused"}'
        values: '1x20'
      - series: 'dtask_cluster_paused{job="dtask",instance="n1"}'
        values: '0x20'
      - series: 'dtask_queue_oldest_age_seconds{job="dtask-paused",queue="mail"}'
        values: '900x20'
      - series: 'dtask_cluster_paused{job="dtask-paused"}'
        values: '1x20'
    promql_expr_test:
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 15m
        exp_samples: []
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 17m
        exp_samples:
          - labels: '{alertname="DTaskQueueStalled",job="dtask",queue="mail"}'
            value: 1

  - name: DTaskFailureRateHigh
    interval: 1m
    input_series:
      - series: 'up{job="dtask",instance="n1"}'
        values: '1x200'
      - series: 'dtask_queue_attempts_total{job="dtask",instance="n1",queue="q",type="broken",outcome="failed"}'
        values: '0+1x8 8x20'
      - series: 'dtask_queue_attempts_total{job="dtask",instance="n2",queue="q",type="broken",outcome="failed"}'
        values: '0x8 1+1x20'
      - series: 'dtask_queue_attempts_total{job="dtask",instance="n2",queue="q",type="broken",outcome="succeeded"}'
        values: '0+1x30'
      - series: 'dtask_queue_attempts_total{job="dtask",instance="n1",queue="q",type="busy",outcome="failed"}'
        values: '0+5x30'
      - series: 'dtask_queue_attempts_total{job="dtask",instance="n1",queue="q",type="busy",outcome="succeeded"}'
        values: '0+95x30'
      - series: 'dtask_queue_attempts_total{job="dtask",instance="n1",queue="q",type="rare",outcome="failed"}'
        values: '0 1 2x28'
      - series: 'dtask_queue_attempts_total{job="dtask",instance="n1",queue="q",type="drained",outcome="interrupted"}'
        values: '0+50x30'
    promql_expr_test:
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: []
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 18m
        exp_samples:
          - labels: '{alertname="DTaskFailureRateHigh",job="dtask",queue="q",type="broken"}'
            value: 1

  - name: DTaskNotificationsFailing
    interval: 1m
    input_series:
      - series: 'up{job="dtask",instance="n1"}'
        values: '1x200'
      - series: 'dtask_queue_attempts_total{job="dtask",instance="n1",queue="notify",type="http",outcome="failed"}'
        values: '_x10 1x20'
      - series: 'dtask_queue_attempts_total{job="dtask",instance="n1",queue="notify",type="http",outcome="succeeded"}'
        values: '0+1x30'
    promql_expr_test:
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 12m
        exp_samples: []
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 17m
        exp_samples:
          - labels: '{alertname="DTaskNotificationsFailing",job="dtask",queue="notify"}'
            value: 1

  - name: DTaskLeasesExpiring
    interval: 1m
    input_series:
      - series: 'up{job="dtask",instance="n1"}'
        values: '1x200'
      - series: 'dtask_leases_expired_total{job="dtask",instance="n1"}'
        values: '0 8x19 9+1x20'
    promql_expr_test:
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 30m
        exp_samples: []
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 37m
        exp_samples:
          - labels: '{alertname="DTaskLeasesExpiring",job="dtask"}'
            value: 1

  - name: DTaskScheduleWithoutSuccess
    interval: 1m
    input_series:
      - series: 'up{job="dtask",instance="n1"}'
        values: '1x200'
      - series: 'dtask_schedule_success_due_timestamp_seconds{job="dtask",instance="n1",task="backup"}'
        values: '0x200'
      - series: 'dtask_schedule_success_due_timestamp_seconds{job="dtask",instance="n1",task="weekly"}'
        values: '604800x200'
      - series: 'dtask_schedule_success_due_timestamp_seconds{job="dtask",instance="n1",task="minutely"}'
        values: '0+60x200'
    promql_expr_test:
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 179m
        exp_samples: []
      - expr: sum without (alertstate, severity) (ALERTS{alertstate="firing"})
        eval_time: 183m
        exp_samples:
          - labels: '{alertname="DTaskScheduleWithoutSuccess",job="dtask",task="backup"}'
            value: 1
