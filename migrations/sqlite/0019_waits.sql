-- What `dtask why` reads. All of it is written from feature level 2, so a leader of an earlier
-- release, which ignores the new table and columns, leaves nothing out.

-- Why queued runs waited, and when the leader changed. A row holds until the next row of its line
-- or the next leader row. Rows are deleted after 90 days.
CREATE TABLE dtask_waits (
    at INTEGER NOT NULL,
    change INTEGER NOT NULL,
    -- The runs with one queue, type and set of worker requirements. Empty in a leader row.
    line TEXT NOT NULL,
    -- A wait reason, none if the line has no known reason any more, or leader.
    code TEXT NOT NULL,
    -- A JSON object.
    detail TEXT NOT NULL,
    PRIMARY KEY (at, change)
) STRICT, WITHOUT ROWID;

CREATE INDEX dtask_waits_by_line ON dtask_waits (line, at, change);

-- When the run last entered its queue. NULL if the attempt began within a second of its due time.
-- Lists do not select it, so they still stop before the large columns.
ALTER TABLE execution_logs ADD COLUMN ready_at INTEGER;

-- The scheduling fields of a schedule before and after an update, or before a delete, as JSON.
ALTER TABLE dtask_audit ADD COLUMN before TEXT;
ALTER TABLE dtask_audit ADD COLUMN after TEXT;

-- Finds a task's latest pause or update, however often the task has been triggered since.
CREATE INDEX dtask_audit_by_act ON dtask_audit (target, act, at, change);
