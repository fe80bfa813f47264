id: rollup
cron_expr: 0 3 * * *
type: exec
# Take the date from the fire time, not the clock, so that a late or backfilled run gets the right day.
payload: {argv: [sh, -c, 'echo summed > "day-${DTASK_TASK_SCHEDULED_FOR%T*}.txt"']}
