-- Smaller indexes. The status indexes leave out `succeeded`, which most rows have. The type and
-- queue indexes leave out the id, so that tasks that were created together share one entry. That
-- needs version 13, which deduplicates entries and can sort such a group by id as it reads.
--
-- Every release reads and writes correctly with either set. Building an index blocks writes, so
-- this migration changes nothing if the tables are large or in use by a long transaction.
-- docs/operations/history-database.md shows how to replace the indexes concurrently instead.
DO $$ BEGIN
    SET LOCAL lock_timeout = '500ms';
    IF pg_relation_size('tasks') + pg_relation_size('execution_logs') > 32 * 1024 * 1024 THEN
        RETURN;
    END IF;
    LOCK TABLE execution_logs, tasks;
    DROP INDEX IF EXISTS tasks_by_status, execution_logs_by_status;
    CREATE INDEX tasks_by_status ON tasks (status, created_at, id, type, queue)
    WHERE NOT deleted AND status <> 'succeeded';
    CREATE INDEX execution_logs_by_status ON execution_logs (status, id)
    WHERE status <> 'succeeded';
    IF current_setting('server_version_num')::int >= 130000 THEN
        DROP INDEX IF EXISTS tasks_by_type, tasks_by_queue;
        CREATE INDEX tasks_by_type ON tasks (type, created_at, queue) WHERE NOT deleted;
        CREATE INDEX tasks_by_queue ON tasks (queue, created_at, type) WHERE NOT deleted;
    END IF;
EXCEPTION WHEN lock_not_available OR deadlock_detected THEN
    NULL;
END $$;
