-- The class of the error of a failed entry. It is written from feature level 4.
ALTER TABLE dtask_journal ADD COLUMN error_class TEXT;
