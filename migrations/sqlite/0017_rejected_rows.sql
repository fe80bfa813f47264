-- Rows that this database rejected, for example because of a constraint or its encoding. The
-- writer skips such a row, records it here and in dtask_gaps, and stores the rest of the batch.
CREATE TABLE dtask_rejected (
    -- The change number of the rejected row.
    change INTEGER NOT NULL,
    -- The table that rejected it: tasks, runs, execution_logs or dtask_audit.
    table_name TEXT NOT NULL,
    -- The task that the row belongs to. NULL for dtask_audit.
    task_id TEXT,
    incarnation INTEGER,
    -- Set for runs and execution_logs.
    run INTEGER,
    -- Set for execution_logs.
    execution_id INTEGER,
    -- Whether the row would have marked its task as deleted.
    deleted INTEGER NOT NULL,
    rejected_at INTEGER NOT NULL,
    -- The database's error message.
    reason TEXT NOT NULL,
    PRIMARY KEY (change, table_name)
);

CREATE INDEX dtask_rejected_by_task ON dtask_rejected (task_id, table_name, change);
CREATE INDEX dtask_rejected_by_table ON dtask_rejected (table_name, change);
CREATE INDEX dtask_rejected_by_execution ON dtask_rejected (execution_id);
