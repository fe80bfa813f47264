-- These tables are written from feature level 3.

-- One row for each bulk action. The writer adds to its count as it stores the action's changes.
CREATE TABLE dtask_bulk_actions (
    id bigint NOT NULL,
    act text COLLATE "C" NOT NULL,
    -- 1 microsecond before its first change, and the number of that change.
    at timestamptz NOT NULL,
    change bigint NOT NULL,
    actor text COLLATE "C" NOT NULL,
    selection text COLLATE "C" NOT NULL,
    count bigint NOT NULL,
    PRIMARY KEY (id, act)
);

CREATE INDEX dtask_bulk_actions_by_time ON dtask_bulk_actions (at, change);

-- The one-off tasks that bulk actions changed. The other columns are those of dtask_audit.
CREATE TABLE dtask_bulk_tasks (
    at timestamptz NOT NULL,
    change bigint NOT NULL,
    actor text COLLATE "C" NOT NULL,
    act text COLLATE "C" NOT NULL,
    target text COLLATE "C" NOT NULL,
    detail text COLLATE "C" NOT NULL,
    bulk_id bigint NOT NULL,
    PRIMARY KEY (at, change)
);

CREATE INDEX dtask_bulk_tasks_by_act ON dtask_bulk_tasks (target, act, at, change);

-- The tasks whose data is still to be erased, up to this incarnation.
CREATE TABLE dtask_erasures (
    task_id text COLLATE "C" NOT NULL,
    incarnation bigint NOT NULL,
    -- The time and number of the change that requested it.
    at timestamptz NOT NULL,
    change bigint NOT NULL,
    -- False for a step, hook or notification that is erased with its task.
    awaits_delete boolean NOT NULL DEFAULT true,
    PRIMARY KEY (task_id, incarnation)
);
