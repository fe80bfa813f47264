-- The last progress of a finished attempt and the retry delay that its handler chose, as JSON. NULL
-- if it has neither. It is written from feature level 3, so a leader of an earlier release, which
-- ignores the column, leaves nothing out.
ALTER TABLE execution_logs ADD COLUMN details TEXT;
