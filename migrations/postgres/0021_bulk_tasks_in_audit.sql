-- If a long transaction holds the table's lock, the migration fails early and the leader retries it.
SET LOCAL lock_timeout = '2s';

-- Set in the copies of the rows of dtask_bulk_tasks, which are written from feature level 4.
ALTER TABLE dtask_audit ADD COLUMN bulk_id bigint;
