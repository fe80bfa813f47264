-- The payload of a manual run, which a retry of the run keeps, with the type and queue for which it was accepted.
-- Empty if the run used the task's payload. NULL for scheduled runs, and for manual runs from feature level 1.
ALTER TABLE runs ADD COLUMN payload_type TEXT;
ALTER TABLE runs ADD COLUMN payload_queue TEXT;
ALTER TABLE runs ADD COLUMN payload BLOB;
