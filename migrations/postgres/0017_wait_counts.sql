-- A histogram of the waits of first attempts, from which the percentiles follow. It has the same
-- buckets of time as dtask_hours and dtask_minutes.
CREATE TABLE dtask_wait_counts (
    -- The length of the bucket: 60 or 1. The writer deletes the rows of single minutes after 48 hours.
    minutes bigint NOT NULL,
    at timestamptz NOT NULL,
    status text COLLATE "C" NOT NULL,
    queue text COLLATE "C" NOT NULL,
    -- Bin N counts the waits of up to 2^(N/4) milliseconds that are in no lower bin.
    bin bigint NOT NULL,
    count bigint NOT NULL,
    PRIMARY KEY (minutes, at, status, queue, bin)
);
