-- If a long transaction holds the table's lock, the migration fails early and the leader retries it.
SET LOCAL lock_timeout = '2s';

-- These are written from feature level 4. The first two tell calls with one name apart, and a retry
-- compares `payload_hash` with its own payload.
ALTER TABLE dtask_journal
    ADD COLUMN fingerprint bigint,
    ADD COLUMN child_number bigint,
    ADD COLUMN payload_hash bigint;
