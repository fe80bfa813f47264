id: rollup
cron_expr: 0 3 * * *
type: exec
# The day comes from the fire time, never from the clock: then a run does the same whenever it runs.
payload: {argv: [sh, -c, 'echo summed > "day-${DTASK_TASK_SCHEDULED_FOR%T*}.txt"']}
