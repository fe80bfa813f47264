-- If a long transaction holds the table's lock, the migration fails early and the leader retries it.
SET LOCAL lock_timeout = '2s';

-- The fire time from which calendars have moved the run. It is written from feature level 4.
ALTER TABLE runs ADD COLUMN moved_from timestamptz;
