//! The limits that several modules share, each with the reason for its value.

use core::ops::RangeInclusive;
use core::time::Duration;

/// A task's payload. Larger data belongs in external storage, with a reference as the payload.
pub const PAYLOAD_BYTES_MAX: usize = 1 << 20;
/// A run's result, for the same reason as the payload.
pub const RESULT_BYTES_MAX: usize = 1 << 20;
/// The retained tail of an attempt's output: many screens of text.
pub const OUTPUT_TAIL_BYTES_MAX: usize = 64 << 10;
/// An error message: about one paragraph.
pub const ERROR_BYTES_MAX: usize = 4 << 10;
/// A handler's checkpoint for the next attempt. Every node keeps it in memory.
pub const SAVED_BYTES_MAX: usize = 16 << 10;
/// The JSON value of a handler's progress. The leader keeps one for each running attempt.
pub const PROGRESS_DATA_BYTES_MAX: usize = 4 << 10;
/// The minimum interval between two checkpoints of an attempt, because each costs a command.
pub const SAVE_PERIOD: Duration = Duration::from_secs(10);
/// Tasks in one submit request: ten full log entries.
pub const BATCH_TASKS_MAX: usize = 10_000;
/// Bytes in one submit request.
pub const BATCH_BYTES_MAX: usize = 4 << 20;
/// Ids, names, queues and types. This length fits a database index and a terminal.
pub const NAME_CHARS_MAX: usize = 128;
/// A namespace. It counts towards the length of an id or queue, and leaves room for two UUIDs.
pub const NAMESPACE_CHARS_MAX: usize = 32;
pub const CRON_CHARS_MAX: usize = 256;
/// Cron expressions in one schedule. Each is evaluated for every fire time.
pub const EXPRESSIONS_MAX: usize = 8;
/// Cron expressions that a leader parses between two applied entries for new tasks, again for
/// edits, and in one event-loop iteration for fire times. Each takes tens of microseconds, or up to
/// 0.5 ms if daylight saving skips all its times. A workflow's step table that is checked against
/// an access token counts as one expression.
pub const EXPRESSIONS_PER_TURN_MAX: u32 = 128;
/// Excluded dates of a schedule: a full year.
pub const EXCEPT_MAX: usize = 366;
/// Calendars in a cluster. A namespace may have a tenth of them.
pub const CALENDARS_MAX: usize = 1_000;
/// Dates and windows of all calendars, which a snapshot encodes at once. A namespace may have a tenth.
pub const CALENDAR_ENTRIES_MAX: usize = 100_000;
/// Closed days of one calendar: decades of public holidays, with room for company closures.
pub const CALENDAR_DATES_MAX: usize = 2_000;
/// Closed windows of one calendar: a weekly one for nearly 10 years.
pub const CALENDAR_WINDOWS_MAX: usize = 500;
/// Calendars of one schedule. Each is consulted for every day of a search.
pub const SCHEDULE_CALENDARS_MAX: usize = 8;
/// Times of day of a schedule whose calendars move its fire times. Each is stored with the schedule.
pub const MOVED_TIMES_MAX: usize = 24;
/// How far a closed fire time moves. One that finds no open day so near is recorded as skipped.
pub const MOVE_DAYS_MAX: i64 = 100;
/// The most recent missed fire times that `fire_all` runs. More would be hard to review.
pub const FIRE_ALL_MAX: u32 = 100;
/// Unfinished runs of one backfill: a quarter of the limit for a task.
pub const BACKFILL_PARALLEL_MAX: u32 = 100;
/// Fire times in one backfill: nearly a week of minutes. A mistyped year asks for half a million.
pub const BACKFILL_FIRES_MAX: u32 = 10_000;
/// Any duration in a task definition: ten years, so that timestamp arithmetic cannot overflow.
pub const DURATION_MS_MAX: u64 = 3_650 * 24 * 3_600 * 1_000;
/// The shortest period of an `every` schedule, because each fire costs a log entry.
pub const EVERY_MS_MIN: u64 = 1_000;
/// Retries after the first attempt. Attempts are counted in 16 bits.
pub const RETRIES_MAX: u16 = 10_000;
/// Non-retryable exit codes of a task. Profiles are compared on every create.
pub const NO_RETRY_EXIT_MAX: usize = 64;
/// Tags of a task. Profiles are compared on every create.
pub const TAGS_MAX: usize = 32;
/// The longest `tracestate` of a task: the length that the W3C standard asks systems to propagate.
pub const TRACESTATE_BYTES_MAX: usize = 512;
/// Valid exit codes. A negative value is a signal number.
pub const EXIT_CODES: RangeInclusive<i32> = -64..=255;
/// The highest priority. The lowest is 0.
pub const PRIORITY_MAX: u8 = 9;
/// The initial value of the setting `live_tasks_max`: a few GB per node
/// (docs/reference/performance.md has the size of one task).
pub const LIVE_TASKS_MAX: u64 = 10_000_000;
/// The highest `live_tasks_max`: about 40 GB per node, and a restart of minutes.
pub const LIVE_TASKS_CEILING: u64 = 100_000_000;
/// The initial value of the setting `namespace_quota`: a million small tasks, or a tenth of the
/// cluster's limit. Above its quota, a namespace accepts no new work.
pub const NAMESPACE_QUOTA: u64 = 512 << 20;
/// Valid namespace quotas: from several task types to more memory than a node has.
pub const NAMESPACE_QUOTA_RANGE: RangeInclusive<u64> = 1 << 20..=1 << 40;
/// Namespaces that have their own quota. All of them are in one row.
pub const NAMESPACE_QUOTAS_MAX: usize = 1_000;
/// The quota charge for a task or run, in addition to its id, name and payload.
pub const RECORD_COST: u64 = 512;
/// The quota charge for a schedule that can fire more than once a minute. It limits a namespace to
/// about 16,000 runs per second, which the history database can sustain.
pub const FREQUENT_SCHEDULE_COST: u64 = 60 * RECORD_COST;
/// The quota charge for each combination of queue, type and required labels. It is far above the
/// combination's own memory, because the leader may rank every worker for it.
pub const CLASS_COST: u64 = 100 << 10;
/// Bytes that are proposed but not yet applied. This limits memory and the time to drain.
pub const INFLIGHT_BYTES_MAX: usize = 64 << 20;
/// Bytes of assignments that a leader builds in one event-loop iteration: up to 20 ms if all of it
/// needs JSON escaping.
pub const ASSIGNMENT_BYTES_PER_TURN_MAX: usize = 4 << 20;
/// The history outbox, measured by the bytes that its records keep in memory.
pub const OUTBOX_BYTES_MAX: u64 = 1 << 30;
/// The smallest useful outbox limit: the largest task and its result fit between 75% and 95% of it.
pub const OUTBOX_BYTES_MIN: u64 = 16 << 20;
/// Finished tasks and runs that `--history none` keeps in memory (P9.5).
pub const FINISHED_KEPT: u64 = 10_000;
/// Wait entries about lines that a leader writes per second (P9.7). Each is a row in history.
pub const WAIT_ENTRIES_PER_SECOND_MAX: usize = 100;
/// How long a line's reason can stay open in the log after its latest sample (P9.7): 2 rounds of
/// samples and a slow commit.
pub const WAIT_AGE_MAX: Duration = Duration::from_millis(2_500);
/// A leader that is this late with a timer or fire time records that it is behind. `dtask why`
/// cannot resolve shorter waits anyway.
pub const OVERDUE_AFTER: Duration = Duration::from_secs(1);
/// Commands in a log entry. With the byte limit, it keeps an event-loop iteration to 1–2 ms (P1.3).
pub const ENTRY_COMMANDS_MAX: usize = 1_000;
/// Bytes in a log entry. A larger command gets an entry of its own (P1.3).
pub const ENTRY_BYTES_MAX: usize = 256 << 10;
/// Records that the commands of one entry may touch (P1.5): some tens of milliseconds.
pub const ENTRY_RECORDS_MAX: usize = 20_000;
/// Rows that one command may touch (P1.5), and runs that one entry may wake (P2.1).
pub const ROWS_PER_COMMAND_MAX: usize = 1_000;
/// Unfinished runs of one schedule. Stopping it touches two rows per run in one command (P1.5).
pub const UNFINISHED_RUNS_MAX: usize = 400;
/// Registered worker instances: all connected ones, and as many again that have restarted.
pub const INSTANCES_MAX: usize = 2 * WORKERS_MAX;
/// Members of a cluster, including learners.
pub const NODES_MAX: usize = 64;
/// The largest target number of voters. Additional voters slow down every commit.
pub const SEATS_MAX: u32 = 7;
/// A network address: a DNS name and a port.
pub const ADDRESS_BYTES_MAX: usize = 264;
/// A gRPC message. It fits a full log entry or a full batch, with a margin.
pub const MESSAGE_BYTES_MAX: usize = 16 << 20;
/// A snapshot chunk on the wire. It must be small enough not to delay heartbeats.
pub const SNAPSHOT_CHUNK_BYTES: usize = 1 << 20;
/// Snapshot bytes that are queued for the disk. Encoding can continue while part of the file is
/// synced, and a slow disk cannot exhaust memory.
pub const SNAPSHOT_AHEAD_BYTES_MAX: usize = 16 << 20;
/// The initial value of the setting `dedup_ids_max`, the ids of finished tasks that stay reserved
/// for deduplication: about 60 MB per node (P8.2).
pub const DEDUP_IDS_MAX: usize = 1_000_000;
/// The highest `dedup_ids_max`: 6 GB per node, and a full window at 27,000 tasks per second.
pub const DEDUP_IDS_CEILING: u64 = 100_000_000;
/// How many chosen ids a generated one counts for when a full dedup table picks its largest
/// partition. Generated ids thus keep 6% of it, about 2 s at 35,000 tasks per second: a resend or a
/// rerun fails if their partition is replaced while it reads history (P8.2).
pub const GENERATED_ID_WEIGHT: u64 = 16;
/// The records of resends that are kept in addition, for first tries that are still in flight: about
/// 15 MB per node, and 4 failovers that each interrupt 64 batches of 1,000 tasks (P8.2).
pub const RESENT_IDS_MAX: u64 = 256_000;
/// How long the id of a finished task stays reserved (P8.2).
pub const DEDUP_WINDOW: Duration = Duration::from_secs(3_600);
/// A client's request id (P8.3). It can be as long as a task id.
pub const REQUEST_ID_BYTES_MAX: usize = 128;
/// Clients that wait for a task on one node.
pub const WAITERS_MAX: usize = 100_000;
/// Tasks whose results one node is to push. Beyond it, the oldest is dropped.
pub const PUSHES_MAX: usize = 100_000;
/// The largest result that is pushed to its submitter, which may never read it.
pub const PUSHED_RESULT_BYTES_MAX: usize = 4 << 10;
/// Slots of one worker. One acknowledgement frame can name all their attempts.
pub const WORKER_SLOTS_MAX: u32 = 10_000;
/// Running or unacknowledged attempts on one worker, and attempts in one frame. It is twice the
/// slots, because one set of results can be unacknowledged while the next set runs.
pub const WORKER_HELD_MAX: usize = 2 * WORKER_SLOTS_MAX as usize;
/// Task types that one worker lists, and likewise queues.
pub const WORKER_KINDS_MAX: usize = 1_000;
/// Labels of one worker. They are displayed in one table cell.
pub const WORKER_LABELS_MAX: usize = 64;
/// The total size of a worker's types, queues and labels.
pub const WORKER_NAMES_BYTES_MAX: usize = 64 << 10;
/// Workers that are connected at one time.
pub const WORKERS_MAX: usize = 10_000;
/// Connections to one node: all workers, and twice as many clients.
pub const CONNECTIONS_MAX: usize = 3 * WORKERS_MAX;
/// File descriptors that connections cannot use: about 12 for the log and snapshots, 40 for the
/// history database, the peer streams, and as many again as a margin.
pub const FILES_RESERVED: usize = 128;
/// The total size of the requests that one node is receiving or processing: four of the largest, or
/// a burst of small ones.
pub const REQUESTS_BYTES_MAX: usize = 64 << 20;
/// Memory that the calls of one access token can hold on a node, including unread responses. Above
/// it, the token's largest connections are closed.
pub const TOKEN_HELD_BYTES_MAX: usize = 256 << 20;
/// The same limit for a worker token. Hundreds of workers can share it, each with payloads and
/// results of several megabytes.
pub const WORKERS_HELD_BYTES_MAX: usize = 2 << 30;
/// Log and event streams of one access token on one node.
pub const TOKEN_STREAMS_MAX: usize = 1_000;
/// Event streams among those: half of what a node accepts on one port.
pub const TOKEN_EVENTS_MAX: usize = 50;
/// Concurrent queries of one access token on one node. Each response can be 1 MB.
pub const TOKEN_QUERIES_MAX: usize = 32;
/// The size of a request that carries no payload.
pub const PLAIN_REQUEST_BYTES_MAX: usize = 1 << 20;
/// The time limit for a connection's handshake and, in HTTP/1, for the next request's headers.
pub const HEADERS_TIMEOUT: Duration = Duration::from_secs(30);
/// The time limit for a request body: a full batch over a slow link.
pub const BODY_TIMEOUT: Duration = Duration::from_secs(60);
/// Changes in one history transaction: enough to amortize the commit.
pub const HISTORY_BATCH_CHANGES_MAX: usize = 2_000;
/// Payload and text bytes in one history transaction. A larger row gets its own. Without this
/// limit, 2,000 of the largest rows would be gigabytes, and the transaction would time out.
pub const HISTORY_BATCH_BYTES_MAX: usize = 32 << 20;
/// The log size below which no snapshot is taken (P10.3). A snapshot visits all rows, including up
/// to a million reserved ids. At a third of this value, snapshots took a sixth of a busy node's
/// time. The log stays in memory, and a starting node applies this much in about a second.
pub const SNAPSHOT_LOG_BYTES_MIN: u64 = 48 << 20;
/// Nodes compare digests at indexes divisible by this (a few times a minute under load), and at
/// empty entries.
pub const DIGEST_EVERY: u64 = 1_024;
/// The size of a log segment file (P4.3).
pub const SEGMENT_BYTES: u64 = 64 << 20;

/// A fire that is at most this late counts as on time under every misfire policy, because the
/// leader may be busy or newly elected.
pub const FIRE_ON_TIME_MS: u64 = 10_000;
/// Missed cron fire times that one decision counts, at a few microseconds each. The next decision
/// counts the rest.
pub const FIRES_COUNTED_MAX: u32 = 200;

/// The length of a Raft tick (P3.5).
pub const TICK: Duration = Duration::from_millis(50);
/// Ticks between heartbeats (P3.5).
pub const HEARTBEAT_TICKS: usize = 2;
/// The minimum election timeout in ticks. The maximum is just below twice this (P3.5).
pub const ELECTION_TICKS: usize = 10;
/// The time between two tries to connect to a peer whose connection was just lost (P3.10).
pub const PEER_PROBE_INTERVAL: Duration = Duration::from_millis(20);
/// The number of those tries. They last for the minimum election timeout, and later ones back off.
pub const PEER_PROBES: u32 = 25;

/// The default lease duration (P7.4). Handlers survive a minute without schedulers, and the work of
/// a lost machine restarts elsewhere after this long.
pub const LEASE_TTL: Duration = Duration::from_secs(90);
/// The shortest lease: five heartbeats, so that one or two can be lost.
pub const LEASE_TTL_MIN: Duration = Duration::from_secs(15);
/// The longest lease. The work of a lost machine waits this long.
pub const LEASE_TTL_MAX: Duration = Duration::from_secs(3_600);
/// How often a worker renews its leases (P7.4).
pub const LEASE_HEARTBEAT: Duration = Duration::from_secs(3);
/// The default time between asking a handler to stop and killing it (P7.6).
pub const STOP_GRACE: Duration = Duration::from_secs(5);
/// Terms grow by one per election, so a larger one means corruption or a faulty peer.
pub const TERM_MAX: u64 = 1 << 56;
/// How far ahead a peer's term can be: a century of elections. One message must not be able to
/// exhaust the terms.
pub const TERMS_AHEAD_MAX: u64 = 1 << 32;
/// Counters such as indexes, boot counts, offsets and segment numbers never reach this. A larger
/// value is corruption that the checksum missed, and rejecting it prevents overflow.
pub const NUMBER_MAX: u64 = 1 << 62;

/// A free-text note, such as the reason for a pause.
pub const NOTE_BYTES_MAX: usize = 1_000;
/// Queues that are paused at one time.
pub const QUEUES_PAUSED_MAX: usize = 10_000;
/// Access tokens in a cluster. Every node keeps them all in memory.
pub const GRANTS_MAX: usize = 10_000;
/// Sessions in a cluster. Each login copies all of them to the authentication layer.
pub const SESSIONS_MAX: usize = 5_000;
/// Sessions of one person, workload or access token. A further login ends the oldest.
pub const SESSIONS_PER_SUBJECT_MAX: usize = 250;
/// Earlier secrets of one access token that are still valid. More than 1 lets a client repeat a
/// rotation whose response was lost.
pub const FORMER_SECRETS_MAX: usize = 4;
/// The description of a bulk action's selection, which each of its audit entries carries.
pub const BULK_FILTER_BYTES_MAX: usize = 500;
/// Task types and queues in the scope of one access token.
pub const GRANT_SCOPE_MAX: usize = 100;
/// The largest queue position that is counted for a status query.
pub const POSITION_MAX: usize = 1_000;
/// Queues that have their own limits.
pub const QUEUES_LIMITED_MAX: usize = 10_000;
/// Paused queues in one namespace, and likewise limited queues, so that other namespaces get some.
pub const QUEUES_PER_NAMESPACE_MAX: usize = 1_000;
/// The shortest interval between two starts in a rate-limited queue: 10,000 per second. Higher
/// rates would be distorted by rounding.
pub const RATE_GAP_MICROS_MIN: i64 = 100;
/// The largest burst of a rate limit. That many of the longest intervals still fit in a timestamp.
pub const BURST_MAX: u32 = 100_000;
/// The longest period of a rate limit: a year.
pub const RATE_PERIOD_MS_MAX: u64 = 366 * 24 * 3_600_000;
/// Bytes of superseded payloads that an edited task keeps for runs that started with them. They are
/// stored in the task's record.
pub const KEPT_PAYLOADS_MAX: u64 = 4 << 20;

/// Steps of a workflow, and workers of a broadcast. One command starts or stops them all (P1.5).
pub const STEPS_MAX: usize = 1_000;
/// Dependency edges in a workflow. They are traversed whenever a step finishes.
pub const STEP_EDGES_MAX: usize = 10_000;
/// A step's name. The description of the largest workflow then fits the result limit of 1 MB.
pub const STEP_NAME_CHARS_MAX: usize = 40;
/// The payload of a broadcast. Each worker's step holds a copy.
pub const BROADCAST_PAYLOAD_BYTES_MAX: usize = 16 << 10;
/// Dependencies of one task.
pub const UPSTREAMS_MAX: usize = 100;
/// Runs that depend on one task. All of them are touched when it finishes (P1.5).
pub const DEPENDENTS_MAX: usize = 1_000;
/// A result that is passed downstream by value. A larger one is passed as its execution id.
pub const UPSTREAM_RESULT_BYTES_MAX: usize = 64 << 10;
/// The largest payload or result that a hook receives by value. One entry can create 1,000 hooks.
pub const HOOK_VALUE_BYTES_MAX: usize = 16 << 10;
/// The work of finishing a run with hooks, which copy its payload, in touched records.
pub const HOOKED_RUN_RECORDS: usize = 20;
/// A unique key, which can be a path or a URL.
pub const UNIQUE_KEY_BYTES_MAX: usize = 1 << 10;
/// The submits answered with another unique task that are remembered for resends, about 50 MB.
pub const UNIQUE_ANSWERS_MAX: usize = 200_000;
/// All results passed to one run. They are stored in its record and sent to the joining step.
pub const UPSTREAM_BYTES_PER_RUN_MAX: usize = 1 << 20;
/// All results that are being passed downstream in a cluster.
pub const UPSTREAM_BYTES_TOTAL_MAX: usize = 256 << 20;
/// All results that are being passed downstream in one namespace.
pub const UPSTREAM_BYTES_PER_NAMESPACE_MAX: usize = UPSTREAM_BYTES_TOTAL_MAX / 4;
/// The name of a durable function's call, or of an event.
pub const CALL_NAME_BYTES_MAX: usize = 100;
/// The full name of a journal entry, which includes the names of its loops.
pub const ENTRY_NAME_BYTES_MAX: usize = 512;
/// The result of a durable function's step, which can list 100,000 items.
pub const STEP_RESULT_BYTES_MAX: usize = 4 << 20;
/// The entries of a journal. With the payload and the upstream results, they fit in one message.
pub const JOURNAL_BYTES_MAX: usize = 12 << 20;
/// Entries of a journal: one for each of 100,000 items, and some more.
pub const JOURNAL_ENTRIES_MAX: usize = 120_000;
/// Pending timers and waits for events in a journal. Each change of the journal hashes them all.
pub const WAITS_MAX: usize = 100;
/// The children of one `map`. Their entries leave room for about 100 bytes of result each.
pub const MAP_ITEMS_MAX: usize = 100_000;
/// The generations of children below a task. This stops a runaway recursion.
pub const CHILD_DEPTH_MAX: usize = 8;
/// The compensations of a run, which run one at a time.
pub const UNDOS_MAX: usize = 1_000;
/// The value of an event. Larger data belongs in external storage.
pub const EVENT_BYTES_MAX: usize = 256 << 10;
/// Events that a run keeps until it waits for them. One command searches them all.
pub const BUFFERED_EVENTS_MAX: usize = 1_000;
/// The size of those events. It is a separate limit, so that senders cannot fill the journal.
pub const BUFFERED_EVENT_BYTES_MAX: usize = 4 << 20;
/// The memory of all journals at which new durable tasks are refused. Accepted ones may double it.
pub const JOURNALS_BYTES_MAX: u64 = 4 << 30;
/// Suspensions outside a loop above which a run is reported, because each replays its journal.
pub const SUSPENSIONS_WARNING: u32 = 1_000;
/// Labels that a task requires, and likewise labels that it prefers.
pub const TASK_LABELS_MAX: usize = 16;
pub const URL_BYTES_MAX: usize = 2_000;
/// Troubles that have been notified and have not ended. Further ones wait until one ends.
pub const OPEN_TROUBLES_MAX: usize = 1_000;
/// Failed compensations that stay listed, all of which a snapshot encodes at once. Further ones
/// only make their type `failing`.
pub const FAILED_COMPENSATIONS_MAX: usize = 1_000;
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
