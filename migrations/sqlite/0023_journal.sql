-- The changes to the journals of durable runs. Rows are written from feature level 3, never change,
-- and are deleted with their run. The table has a rowid, which keeps large values out of the index.
CREATE TABLE dtask_journal (
    task_id TEXT NOT NULL,
    incarnation INTEGER NOT NULL,
    run INTEGER NOT NULL,
    change INTEGER NOT NULL,
    at INTEGER NOT NULL,
    -- NULL unless an attempt made the change.
    execution_id INTEGER,
    name TEXT NOT NULL,
    -- NULL for the actions diverged, copied and ending.
    kind TEXT,
    action TEXT NOT NULL,
    due_at INTEGER,
    -- A result, an error or the id of a child, depending on the kind and the action.
    value BLOB NOT NULL,
    PRIMARY KEY (task_id, incarnation, run, change)
) STRICT;

-- When the writer recorded the gap, which is after its last change. A run that began later is
-- complete. NULL for a rejected row, a restore, and the gaps that earlier releases recorded.
ALTER TABLE dtask_gaps ADD COLUMN recorded_at INTEGER;
