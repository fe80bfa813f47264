-- If a long transaction holds the table's lock, the migration fails early and the leader retries it.
SET LOCAL lock_timeout = '2s';

-- The class of the error of a failed entry. It is written from feature level 4.
ALTER TABLE dtask_journal ADD COLUMN error_class text;
