-- Statistics by minute, and the number of first attempts, from which the mean wait follows.

-- `first_wait` is the total wait, in milliseconds, of the `first_attempts` attempts. Earlier
-- releases raise `wait` but neither of these columns, so the mean stays right in a rolling upgrade.
ALTER TABLE dtask_hours ADD COLUMN first_attempts INTEGER NOT NULL DEFAULT 0;
ALTER TABLE dtask_hours ADD COLUMN first_wait INTEGER NOT NULL DEFAULT 0;

-- Like dtask_hours, with one row for each minute. The writer deletes rows after 48 hours.
CREATE TABLE dtask_minutes (
    at INTEGER NOT NULL,
    status TEXT NOT NULL,
    queue TEXT NOT NULL,
    count INTEGER NOT NULL,
    wait INTEGER NOT NULL,
    run INTEGER NOT NULL,
    run_max INTEGER NOT NULL,
    first_attempts INTEGER NOT NULL,
    first_wait INTEGER NOT NULL,
    PRIMARY KEY (at, status, queue)
) STRICT, WITHOUT ROWID;

-- Count the latest 250,000 existing attempts. The limit keeps the migration short.
INSERT INTO dtask_minutes
SELECT at, status, queue, count(*), sum(is_first * wait), sum(run), max(run), sum(is_first),
       sum(is_first * wait)
FROM (
    SELECT opened_at / 60000000 * 60000000 AS at, status, queue,
           min(max(opened_at - scheduled_for, 0) / 1000, 2592000000) AS wait,
           min(max(coalesce(finished_at - coalesce(started_at, opened_at), 0), 0) / 1000,
               2592000000) AS run,
           attempt = 1 AND NOT EXISTS (
               SELECT 1 FROM runs r
               WHERE r.task_id = e.task_id AND r.incarnation = e.incarnation AND r.run = e.run
                 AND r.cause IN ('backfill', 'retry')) AS is_first
    FROM execution_logs e WHERE status <> 'running' ORDER BY id DESC LIMIT 250000
) GROUP BY 1, 2, 3;

UPDATE dtask_hours SET first_attempts = m.first_attempts, first_wait = m.first_wait
FROM (
    SELECT at / 3600000000 * 3600000000 AS at, status, queue,
           sum(first_attempts) AS first_attempts, sum(first_wait) AS first_wait
    FROM dtask_minutes GROUP BY 1, 2, 3
) AS m
WHERE dtask_hours.at = m.at AND dtask_hours.status = m.status AND dtask_hours.queue = m.queue;

INSERT INTO dtask_minutes
SELECT scheduled_for / 60000000 * 60000000, 'skipped', coalesce(tasks.queue, ''), count(*),
       0, 0, 0, 0, 0
FROM (
    SELECT task_id, scheduled_for FROM runs
    WHERE status IN ('failed', 'cancelled', 'skipped') AND status = 'skipped'
    ORDER BY scheduled_for DESC LIMIT 250000
) AS skipped LEFT JOIN tasks ON tasks.id = skipped.task_id
GROUP BY 1, 2, 3;

-- A skipped run can be due in the future, so only attempts show which time has passed.
DELETE FROM dtask_minutes
WHERE at < (SELECT max(at) FROM dtask_minutes WHERE status <> 'skipped') - 48 * 3600000000;
