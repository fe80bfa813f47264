-- The fire time from which calendars have moved the run. It is written from feature level 4.
ALTER TABLE runs ADD COLUMN moved_from INTEGER;
