-- What `dtask why` reads. All of it is written from feature level 2, so a leader of an earlier
-- release, which ignores the new table and columns, leaves nothing out.

-- Adding a column rewrites no rows, but readers queue behind its wait for the table's lock. If a
-- long transaction holds that lock, the migration fails early and the leader retries it.
SET LOCAL lock_timeout = '2s';

-- Why queued runs waited, and when the leader changed. A row holds until the next row of its line
-- or the next leader row. Rows are deleted after 90 days.
CREATE TABLE dtask_waits (
    at timestamptz NOT NULL,
    change bigint NOT NULL,
    -- The runs with one queue, type and set of worker requirements. Empty in a leader row.
    line text COLLATE "C" NOT NULL,
    -- A wait reason, none if the line has no known reason any more, or leader.
    code text COLLATE "C" NOT NULL,
    -- A JSON object.
    detail text NOT NULL,
    PRIMARY KEY (at, change)
);

CREATE INDEX dtask_waits_by_line ON dtask_waits (line, at, change);

-- Finds a task's latest pause or update, however often the task has been triggered since. It is
-- built before the columns are added, so that it does not block readers.
CREATE INDEX dtask_audit_by_act ON dtask_audit (target, act, at, change);

-- When the run last entered its queue. NULL if the attempt began within a second of its due time.
ALTER TABLE execution_logs ADD COLUMN ready_at timestamptz;

-- The scheduling fields of a schedule before and after an update, or before a delete, as JSON.
ALTER TABLE dtask_audit ADD COLUMN before text, ADD COLUMN after text;
