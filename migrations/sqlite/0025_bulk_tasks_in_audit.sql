-- Set in the copies of the rows of dtask_bulk_tasks, which are written from feature level 4.
ALTER TABLE dtask_audit ADD COLUMN bulk_id INTEGER;

-- The audit log lists the other rows, however many copies lie between them.
CREATE INDEX dtask_audit_listed ON dtask_audit (at, change) WHERE bulk_id IS NULL;
-- Finds the oldest copy. The rows of level 3 are copied backward from there.
CREATE INDEX dtask_audit_copies ON dtask_audit (at, change) WHERE bulk_id IS NOT NULL;
