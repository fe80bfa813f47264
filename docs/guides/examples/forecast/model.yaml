# The production cluster, from `dtask forecast --save-model model.yaml`, shortened by hand.
workers:
- {name: w1, slots: 2, types: [exec]}
schedules:
- {id: backup, cron_expr: 0 2 * * *, timezone: Europe/Paris, type: exec}
- {id: reindex, cron_expr: 0 4 * * *, timezone: Europe/Paris, type: exec}
- {id: report, cron_expr: 30 2 * * MON-FRI, timezone: Europe/Paris, type: exec}
durations:
  backup: [55m, 58m, 1h2m]
  reindex: [1h20m, 1h25m, 1h40m]
  report: [11m, 12m, 14m]
