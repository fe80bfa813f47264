id: report
cron_expr: 30 2 * * MON-FRI
timezone: Europe/Paris
# Without a year: every year. Holidays that move are named with theirs.
except: [01-01, 05-01, 07-14, 12-25, "2027-03-29", "2028-04-17"]
type: exec
payload: {argv: [sh, -c, 'echo "report $DTASK_TASK_RUN is written"']}
# Worth retrying until people come to work, and not afterwards.
max_retries: 8
backoff_base: 1m
deadline: 5h
notify: {failure: "https://hooks.example.com/ops", late: "https://hooks.example.com/ops"}
