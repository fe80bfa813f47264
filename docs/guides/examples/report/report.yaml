id: report
cron_expr: 30 2 * * MON-FRI
timezone: Europe/Paris
# A date without a year is excluded every year. Movable holidays need the full date.
except: [01-01, 05-01, 07-14, 12-25, "2027-03-29", "2028-04-17"]
type: exec
payload: {argv: [sh, -c, 'echo "report $DTASK_TASK_RUN written"']}
# Retry until the working day starts, then give up.
max_retries: 8
backoff_base: 1m
deadline: 5h
notify: {failure: "https://hooks.example.com/ops", late: "https://hooks.example.com/ops"}
