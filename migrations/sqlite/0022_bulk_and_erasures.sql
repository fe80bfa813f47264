-- These tables are written from feature level 3.

-- One row for each bulk action. The writer adds to its count as it stores the action's changes.
CREATE TABLE dtask_bulk_actions (
    id INTEGER NOT NULL,
    act TEXT NOT NULL,
    -- 1 microsecond before its first change, and the number of that change.
    at INTEGER NOT NULL,
    change INTEGER NOT NULL,
    actor TEXT NOT NULL,
    selection TEXT NOT NULL,
    count INTEGER NOT NULL,
    PRIMARY KEY (id, act)
) STRICT, WITHOUT ROWID;

CREATE INDEX dtask_bulk_actions_by_time ON dtask_bulk_actions (at, change);

-- The one-off tasks that bulk actions changed. The other columns are those of dtask_audit.
CREATE TABLE dtask_bulk_tasks (
    at INTEGER NOT NULL,
    change INTEGER NOT NULL,
    actor TEXT NOT NULL,
    act TEXT NOT NULL,
    target TEXT NOT NULL,
    detail TEXT NOT NULL,
    bulk_id INTEGER NOT NULL,
    PRIMARY KEY (at, change)
) STRICT, WITHOUT ROWID;

CREATE INDEX dtask_bulk_tasks_by_act ON dtask_bulk_tasks (target, act, at, change);

-- The tasks whose data is still to be erased, up to this incarnation.
CREATE TABLE dtask_erasures (
    task_id TEXT NOT NULL,
    incarnation INTEGER NOT NULL,
    -- The time and number of the change that requested it.
    at INTEGER NOT NULL,
    change INTEGER NOT NULL,
    -- 0 for a step, hook or notification that is erased with its task.
    awaits_delete INTEGER NOT NULL DEFAULT 1,
    PRIMARY KEY (task_id, incarnation)
) STRICT, WITHOUT ROWID;
