//! The limits that several modules share, each with the reason for its value.

use core::ops::RangeInclusive;
use core::time::Duration;

/// A task's payload, in bytes: larger data belongs in a store, with its address as the payload.
pub const PAYLOAD_BYTES_MAX: usize = 1 << 20;
/// A run's result, in bytes: as the payload.
pub const RESULT_BYTES_MAX: usize = 1 << 20;
/// The kept tail of an attempt's output, in bytes: what fits a screen many times over.
pub const OUTPUT_TAIL_BYTES_MAX: usize = 64 << 10;
/// An error text, in bytes: one paragraph.
pub const ERROR_BYTES_MAX: usize = 4 << 10;
/// What a handler saves for the next attempt, in bytes: a place to go on from, kept by every node.
pub const SAVED_BYTES_MAX: usize = 16 << 10;
/// The shortest time between two saves of an attempt that reach the leader: each costs a command.
pub const SAVE_PERIOD: Duration = Duration::from_secs(10);
/// Tasks in one submit: ten entries' worth.
pub const BATCH_TASKS_MAX: usize = 10_000;
/// Bytes in one submit.
pub const BATCH_BYTES_MAX: usize = 4 << 20;
/// Ids, names, queues and types, in characters: fits a database index and a terminal.
pub const NAME_CHARS_MAX: usize = 128;
/// Characters of a namespace. They count among those of an id or a queue, which keeps room for two UUIDs.
pub const NAMESPACE_CHARS_MAX: usize = 32;
/// A cron expression, in characters.
pub const CRON_CHARS_MAX: usize = 256;
/// Cron expressions of one schedule: each is asked for every fire time.
pub const EXPRESSIONS_MAX: usize = 8;
/// Expressions that a leader reads between two applied entries for new tasks, again for changes, and in one turn for
/// fire times. Each takes tens of microseconds, and up to half a millisecond when clocks skip all that it names. A table
/// of steps by which a token's command is judged counts as one.
pub const EXPRESSIONS_OF_TURN_MAX: u32 = 128;
/// Days on which a schedule does not fire: as many as a year has.
pub const EXCEPT_MAX: usize = 366;
/// Missed fire times that `fire_all` runs, the newest of them: as many runs as may wait and be seen
/// through.
pub const FIRE_ALL_MAX: u32 = 100;
/// Runs of a backfill that may be unfinished at once: a quarter of what a task may have.
pub const BACKFILL_PARALLEL_MAX: u32 = 100;
/// Fire times of one backfill: nearly a week of minutes. A typing error asks for half a million.
pub const BACKFILL_FIRES_MAX: u32 = 10_000;
/// Any duration of a spec, in milliseconds: ten years, so that no sum of moments and durations
/// comes near the end of what a timestamp can hold.
pub const DURATION_MS_MAX: u64 = 3_650 * 24 * 3_600 * 1_000;
/// The shortest period of an `every` schedule, in milliseconds: one fire costs an entry.
pub const EVERY_MS_MIN: u64 = 1_000;
/// Further attempts after the first: attempts are counted in 16 bits.
pub const RETRIES_MAX: u16 = 10_000;
/// Exit codes that fail for good: a profile is compared at each create.
pub const NO_RETRY_EXIT_MAX: usize = 64;
/// Tags of a task: a profile is compared at each create.
pub const TAGS_MAX: usize = 32;
/// The longest `tracestate` of a task: the length that the W3C standard asks systems to propagate.
pub const TRACESTATE_BYTES_MAX: usize = 512;
/// How a process ends: its exit code, or a signal as its negative.
pub const EXIT_CODES: RangeInclusive<i32> = -64..=255;
/// The highest priority; 0 is the lowest.
pub const PRIORITY_MAX: u8 = 9;
/// Live tasks in a cluster: a few GB per node (docs/reference/performance.md has the size of one).
pub const LIVE_TASKS_MAX: u64 = 10_000_000;
/// What a namespace may weigh before it takes nothing new: a million small tasks, a tenth of the cluster's.
/// At twice as much its fire times are skipped and its steps fail.
pub const NAMESPACE_WEIGHT_MAX: u64 = 512 << 20;
/// What a task or a run weighs there beside its id, its name and its payload.
pub const RECORD_WEIGHT: u64 = 512;
/// The same of a schedule that may fire more than once a minute. So a namespace makes some 16,000 runs a second
/// at most, which history keeps up with.
pub const FREQUENT_WEIGHT: u64 = 60 * RECORD_WEIGHT;
/// What each combination of queue, type and needs weighs there: every plan looks at it, so that 5,000 fit.
pub const CLASS_WEIGHT: u64 = 100 << 10;
/// Proposed and not yet applied bytes on a node: bounds memory and the time to drain.
pub const INFLIGHT_BYTES_MAX: usize = 64 << 20;
/// Attempts that a leader puts together in one turn: up to twenty milliseconds, where all is escaped.
pub const HANDOUT_BYTES_MAX: usize = 4 << 20;
/// The history outbox, in bytes of what its records pin.
pub const OUTBOX_BYTES_MAX: u64 = 1 << 30;
/// The smallest bound of the history outbox that makes sense: between three quarters of it and 95 %
/// there is room for one of the largest tasks with its result.
pub const OUTBOX_BYTES_MIN: u64 = 16 << 20;
/// Ended tasks and runs that `--history none` keeps in memory (P9.5).
pub const ENDED_KEPT: u64 = 10_000;
/// Commands in an entry: with the bytes below, bounds a turn to 1–2 ms (P1.3).
pub const ENTRY_COMMANDS_MAX: usize = 1_000;
/// Bytes in an entry; one larger command goes alone (P1.3).
pub const ENTRY_BYTES_MAX: usize = 256 << 10;
/// Records that the commands of one entry may touch (P1.5): some tens of milliseconds.
pub const ENTRY_RECORDS_MAX: usize = 20_000;
/// Rows that one command may touch (P1.5), and runs that one entry may wake (P2.1).
pub const ROWS_PER_COMMAND_MAX: usize = 1_000;
/// Unfinished runs of one recurring task: stopping it touches two rows each, in one command (P1.5).
pub const UNFINISHED_RUNS_MAX: usize = 400;
/// Registered worker instances: those connected, and as many again that were restarted meanwhile.
pub const INSTANCES_MAX: usize = 2 * WORKERS_MAX;
/// Members of a cluster, learners too: far more than any quorum wants.
pub const NODES_MAX: usize = 64;
/// Voters that a cluster may be told to have: each further pair costs every commit.
pub const SEATS_MAX: u32 = 7;
/// An address, in bytes: a DNS name and a port.
pub const ADDRESS_BYTES_MAX: usize = 264;
/// A gRPC message: a full entry, or a full batch, with room.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// A piece of a snapshot on the wire: small beside a heartbeat's deadline.
pub const SNAPSHOT_PIECE_BYTES: usize = 1 << 20;
/// Snapshot bytes handed to the disk and not yet taken by it: a walk goes on while one part of its
/// file is synced, and a slow disk costs no memory.
pub const SNAPSHOT_AHEAD_BYTES_MAX: usize = 16 << 20;
/// Ended ids that stay reserved: 48 MB a node (P8.2).
pub const DEDUP_IDS_MAX: usize = 1_000_000;
/// How long an ended id stays reserved (P8.2).
pub const DEDUP_WINDOW: Duration = Duration::from_secs(3_600);
/// A caller's request id (P8.3): as long as a task's id may be.
pub const REQUEST_ID_BYTES_MAX: usize = 128;
/// Callers that wait on one node.
pub const WAITERS_MAX: usize = 100_000;
/// Slots of one worker: an acknowledgement frame names them all.
pub const WORKER_SLOTS_MAX: u32 = 10_000;
/// Attempts that a worker holds, running or unacknowledged, and what one frame may name: two full
/// sets of slots, since results of the one may wait while the next one runs.
pub const WORKER_HELD_MAX: usize = 2 * WORKER_SLOTS_MAX as usize;
/// Types, and queues, that one worker names: a program with more of them has another problem.
pub const WORKER_KINDS_MAX: usize = 1_000;
/// Labels of one worker: people read them in one table cell.
pub const WORKER_LABELS_MAX: usize = 64;
/// A worker's types, queues and labels together.
pub const WORKER_NAMES_BYTES_MAX: usize = 64 << 10;
/// Connected workers.
pub const WORKERS_MAX: usize = 10_000;
/// Connections of one node: all workers, and twice as many callers.
pub const CONNECTIONS_MAX: usize = 3 * WORKERS_MAX;
/// Open files that no connection takes from a node: its log and snapshots (a dozen), the history
/// database (some forty), the streams to other nodes, and as much again.
pub const FILES_RESERVED: usize = 128;
/// What the requests of all callers may weigh together on one node, in bytes, while they are received
/// and answered: four of the largest, or a burst of small ones.
pub const REQUESTS_BYTES_MAX: usize = 64 << 20;
/// What the calls of one token may keep in a node's memory, with all that waits for them to read it. Beyond
/// that its heaviest connections are ended.
pub const TOKEN_HELD_BYTES_MAX: usize = 256 << 20;
/// The same of a token of workers: hundreds may each have had payloads and results of megabytes.
pub const WORKERS_HELD_BYTES_MAX: usize = 2 << 30;
/// Logs and events that one token follows at one node.
pub const TOKEN_STREAMS_MAX: usize = 1_000;
/// Of those, events: half of what a node takes at one port.
pub const TOKEN_EVENTS_MAX: usize = 50;
/// Questions of one token that a node works at together: each answer may be a megabyte.
pub const TOKEN_QUESTIONS_MAX: usize = 32;
/// A request of a call that takes no payload.
pub const PLAIN_REQUEST_BYTES_MAX: usize = 1 << 20;
/// How long a connection may take to begin, and over HTTP/1 to say the head of its next request.
pub const HEADERS_MAX: Duration = Duration::from_secs(30);
/// How long a request's body may take: a full batch over a slow line.
pub const BODY_MAX: Duration = Duration::from_secs(60);
/// Changes in one history transaction: large enough that the commit is a small part.
pub const HISTORY_BATCH_CHANGES_MAX: usize = 2_000;
/// What payloads and texts weigh in one history transaction; one larger row goes alone. Two
/// thousand of the largest would be gigabytes, which no database stores in the time that it has.
pub const HISTORY_BATCH_BYTES_MAX: usize = 32 << 20;
/// The smallest log that is worth a snapshot (P10.3). Each snapshot walks all rows, up to a million
/// ended ids among them: at a third of this, the walks took a sixth of a busy node's time. The log
/// stays in memory, and a node that starts applies so much in about a second.
pub const SNAPSHOT_LOG_BYTES_MIN: u64 = 48 << 20;
/// Nodes compare their digests at indexes divisible by this, some times a minute under load, and at
/// entries that say nothing.
pub const DIGEST_EVERY: u64 = 1_024;
/// A log segment (P4.3).
pub const SEGMENT_BYTES: u64 = 64 << 20;

/// A fire time that is late by no more than this is on time, whatever the misfire policy: a
/// leader may be busy, or just elected.
pub const FIRE_ON_TIME_MS: u64 = 10_000;
/// Missed fire times of a calendar that one decision counts, at some microseconds each; the rest
/// are left to the next decision.
pub const FIRES_COUNTED_MAX: u32 = 200;

/// A raft tick (P3.5).
pub const TICK: Duration = Duration::from_millis(50);
/// Ticks between heartbeats (P3.5).
pub const HEARTBEAT_TICKS: usize = 2;
/// The shortest election timeout, in ticks; the longest is below twice this (P3.5).
pub const ELECTION_TICKS: usize = 10;

/// How long a lease lasts unless its worker says otherwise (P7.4): handlers outlive a minute without
/// schedulers, and what a machine ran that vanished starts elsewhere after as long as this.
pub const LEASE_TTL: Duration = Duration::from_secs(90);
/// The shortest lease: five heartbeats, so that one or two may be lost.
pub const LEASE_TTL_MIN: Duration = Duration::from_secs(15);
/// The longest lease: whoever loses a machine waits for it.
pub const LEASE_TTL_MAX: Duration = Duration::from_secs(3_600);
/// How often a worker renews (P7.4).
pub const LEASE_HEARTBEAT: Duration = Duration::from_secs(3);
/// Between asking a stopped handler to end and killing it (P7.6).
pub const STOP_GRACE: Duration = Duration::from_secs(5);
/// Terms rise by one an election and never come so far. One beyond it is damage, or a peer that is
/// out of its mind.
pub const TERM_MAX: u64 = 1 << 56;
/// How far ahead another node's term may be: a century of elections. One message must not use up all terms.
pub const TERMS_AHEAD_MAX: u64 = 1 << 32;
/// Numbers that rise by one a time (indexes, lives, offsets, segments) never come so far. One
/// beyond it is damage that a checksum does not show, and no sum may overflow over it.
pub const NUMBER_MAX: u64 = 1 << 62;

/// Why something is paused, in words.
pub const NOTE_BYTES_MAX: usize = 1_000;
/// Queues that are paused at a time: each is a row that every plan may look at.
pub const QUEUES_PAUSED_MAX: usize = 10_000;
/// Tokens that open doors: each node keeps them all in mind.
pub const PASSES_MAX: usize = 10_000;
/// Types and queues of one of them.
pub const PASS_WORDS_MAX: usize = 100;
/// How far a run's place in its line is counted, for whoever asks.
pub const POSITION_MAX: usize = 1_000;
/// Queues with a limit of their own.
pub const QUEUES_SET_MAX: usize = 10_000;
/// Of those that are paused, and of those with a limit, in one namespace: others need some too.
pub const QUEUES_OF_NAMESPACE_MAX: usize = 1_000;
/// The shortest time between two starts of a queue with a rate, in microseconds: 10,000 a second. Faster
/// ones would be rounded to something else.
pub const RATE_GAP_MICROS_MIN: i64 = 100;
/// The longest period of a rate: a year, in milliseconds.
pub const RATE_PERIOD_MS_MAX: u64 = 366 * 24 * 3_600_000;
/// Payloads of earlier specs of one task, for the runs that had begun with them: they travel with its
/// record.
pub const KEPT_PAYLOADS_MAX: u64 = 4 << 20;

/// Steps of a run, and workers of a broadcast: they begin, and are stopped, in one go (P1.5).
pub const STEPS_MAX: usize = 1_000;
/// Steps that steps come after, all together: they are walked whenever one ends.
pub const STEP_EDGES_MAX: usize = 10_000;
/// A step's name: the largest graph is told in less than a result's megabyte.
pub const STEP_NAME_CHARS_MAX: usize = 40;
/// The payload of a broadcast, in bytes: each worker's step has a copy.
pub const BROADCAST_PAYLOAD_BYTES_MAX: usize = 16 << 10;
/// Tasks that one task comes after.
pub const UPSTREAMS_MAX: usize = 100;
/// Runs that wait for one task: its end touches them all (P1.5).
pub const AWAITING_MAX: usize = 1_000;
/// A result that is handed on by value, in bytes; of a larger one the execution's id is.
pub const HANDED_BYTES_MAX: usize = 64 << 10;
/// All such results of one run: they travel with its record, and to the step that joins them.
pub const HANDED_OF_RUN_BYTES_MAX: usize = 1 << 20;
/// All such results of a cluster.
pub const HANDED_ALL_BYTES_MAX: usize = 256 << 20;
/// All such results of one namespace.
pub const HANDED_OF_NAMESPACE_BYTES_MAX: usize = HANDED_ALL_BYTES_MAX / 4;
/// Labels that a task requires, and that it prefers.
pub const TASK_LABELS_MAX: usize = 16;
/// Where a notification goes, in bytes.
pub const URL_BYTES_MAX: usize = 2_000;
/// The period for which default notifications are limited.
pub const NOTIFY_WINDOW: Duration = Duration::from_secs(600);
/// Default notifications about one-off tasks in one window. One cause can fail thousands of them.
pub const NOTIFY_ONE_OFFS_MAX: u32 = 10;
/// Default notifications about schedules in one window. They have their own limit so that failing
/// one-off tasks cannot hide them.
pub const NOTIFY_SCHEDULES_MAX: u32 = 30;
/// How many of those can be about one schedule, so that a flapping one cannot hide the others.
pub const NOTIFY_EACH_SCHEDULE_MAX: usize = 4;
/// Lines of a run's log in a notification.
pub const NOTIFY_LOG_LINES_MAX: usize = 10;
/// Bytes of those lines. A chat message holds a few thousand characters.
pub const NOTIFY_LOG_BYTES_MAX: usize = 1_000;
/// Secret variables of one task. The worker searches the task's output for each of them.
pub const SECRETS_MAX: usize = 64;
/// The value of a secret. Linux limits one environment variable to 128 KiB.
pub const SECRET_BYTES_MAX: usize = 64 << 10;
/// A node refuses new work when it uses this percentage of its cgroup's memory limit. It holds its
/// state twice while it loads or receives a snapshot, so the state must stay below half of the limit.
pub const MEMORY_PERCENT_MAX: u64 = 40;
