-- The time of the newest audit record that retain_audit has deleted. It outlasts the setting.
CREATE TABLE dtask_audit_expiry (
    one INTEGER PRIMARY KEY CHECK (one = 1),
    at INTEGER NOT NULL
) STRICT;
