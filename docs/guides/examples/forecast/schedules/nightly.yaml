- id: backup
  cron_expr: 0 2 * * *
  timezone: Europe/Paris
  type: exec
  payload: {argv: [./backup]}
- id: reindex
  cron_expr: 0 4 * * *
  timezone: Europe/Paris
  type: exec
  payload: {argv: [./reindex]}
- id: report
  cron_expr: 30 2 * * MON-FRI
  timezone: Europe/Paris
  type: exec
  payload: {argv: [./report]}
