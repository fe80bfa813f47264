-- Adding a column rewrites no rows, but readers queue behind its wait for the table's lock. If a
-- long transaction holds that lock, the migration fails early and the leader retries it.
SET LOCAL lock_timeout = '2s';

-- The last progress of a finished attempt and the retry delay that its handler chose, as JSON. NULL
-- if it has neither. It is written from feature level 3, so a leader of an earlier release, which
-- ignores the column, leaves nothing out.
ALTER TABLE execution_logs ADD COLUMN details text;
