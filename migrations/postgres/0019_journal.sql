-- The changes to the journals of durable runs. Rows are written from feature level 3, never change,
-- and are deleted with their run.
CREATE TABLE dtask_journal (
    task_id text COLLATE "C" NOT NULL,
    incarnation bigint NOT NULL,
    run bigint NOT NULL,
    change bigint NOT NULL,
    at timestamptz NOT NULL,
    -- NULL unless an attempt made the change.
    execution_id bigint,
    name text COLLATE "C" NOT NULL,
    -- NULL for the actions diverged, copied and ending.
    kind text COLLATE "C",
    action text COLLATE "C" NOT NULL,
    due_at timestamptz,
    -- A result, an error or the id of a child, depending on the kind and the action.
    value bytea NOT NULL,
    PRIMARY KEY (task_id, incarnation, run, change)
);

-- If a long transaction holds the table's lock, the migration fails early and the leader retries it.
SET LOCAL lock_timeout = '2s';

-- When the writer recorded the gap, which is after its last change. A run that began later is
-- complete. NULL for a rejected row, a restore, and the gaps that earlier releases recorded.
ALTER TABLE dtask_gaps ADD COLUMN recorded_at timestamptz;
