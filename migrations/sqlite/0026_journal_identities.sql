-- These are written from feature level 4. The first two tell calls with one name apart, and a retry
-- compares `payload_hash` with its own payload.
ALTER TABLE dtask_journal ADD COLUMN fingerprint INTEGER;
ALTER TABLE dtask_journal ADD COLUMN child_number INTEGER;
ALTER TABLE dtask_journal ADD COLUMN payload_hash INTEGER;
