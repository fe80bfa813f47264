-- These are built after the new column is committed, because its lock would block readers meanwhile.

-- The audit log lists the other rows, however many copies lie between them.
CREATE INDEX dtask_audit_listed ON dtask_audit (at, change) WHERE bulk_id IS NULL;
-- Finds the oldest copy. The rows of level 3 are copied backward from there.
CREATE INDEX dtask_audit_copies ON dtask_audit (at, change) WHERE bulk_id IS NOT NULL;
