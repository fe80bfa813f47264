//! Converts a node's views of tasks, runs, attempts, workers and the cluster to API messages.

use std::sync::Arc;

use dtask_core::api::{Accepted, ClusterView, NodeView, QueueView, WorkerView};
use dtask_core::consensus::RaftRole;
use dtask_core::limits;
use dtask_core::spec::TraceContext;
use dtask_core::spec::{
    AttemptOutcome, Debounce, NewTask, Profile, Recurrence, RecurrenceRule, Schedule,
};
use dtask_core::state::ScheduleFields;
use dtask_core::state::view::{
    AttemptView, BackfillView, PauseView, ProgressView, RunCause, RunView, TaskStatus, TaskView,
};
use dtask_core::stored_text;
use dtask_core::time::Timestamp;
use dtask_core::wire::task::status;
use dtask_proto::v1::{self, EveryFrom};

use super::scalars::{Choice as _, Plain as _, millis};
use super::waits::wait;
pub use super::waits::{leaders_wait, wait_code_name};
use super::{steps, task_options};

/// The time zone shown for a task without a cron expression.
const UTC: &str = "UTC";

pub fn accepted(id: String, accepted: &Accepted) -> v1::SubmitTaskResponse {
    v1::SubmitTaskResponse {
        id: accepted.holder.as_deref().map_or(id, String::from),
        created: accepted.new,
        status: status(accepted.status).into(),
        created_at: accepted.created_at.as_micros(),
        next_run_at: micros(accepted.next_run_at),
        incarnation: accepted.serial,
    }
}

pub fn task(mut view: TaskView) -> v1::Task {
    let (failing_since, spec_changed_at) = (view.failing_since(), view.spec_changed_at());
    let last_run = latest_run(&mut view);
    let schedule = match (view.recurrence, view.at) {
        (Some(recurrence), _) => Schedule::Recurring(Box::new(recurrence)),
        (None, Some(at)) => Schedule::At(at),
        (None, None) => Schedule::Now,
    };
    let spec = NewTask {
        id: view.id,
        name: view.name,
        payload: view.payload,
        priority: view.priority,
        schedule,
        profile: Arc::unwrap_or_clone(view.profile),
        archived_upstreams: Vec::new(),
        absent_as_of: None,
        trace: TraceContext::default(),
    };
    v1::Task {
        status: status(view.status).into(),
        paused: view.paused.map(pause),
        wait: view.wait.map(wait),
        last_run,
        last_success_at: micros(view.last_success_at),
        last_failure_at: micros(view.last_failure_at),
        consecutive_failures: view.consecutive_failures,
        failing_since: micros(failing_since),
        spec_changed_at: micros(spec_changed_at),
        runs_count: view.runs_count,
        revision: view.revision,
        incarnation: view.serial,
        created_at: view.created_at.as_micros(),
        updated_at: view.updated_at.as_micros(),
        next_run_at: micros(view.next_run_at),
        finished_at: micros(view.finished_at),
        backfill: view.backfill.map(backfill),
        traceparent: view.trace.parent().into(),
        tracestate: view.trace.state().into(),
        ..from_spec(spec)
    }
}

/// Converts a validated spec to a task that has every default filled in and no status.
pub fn from_spec(spec: NewTask) -> v1::Task {
    let NewTask {
        id,
        name,
        payload,
        priority,
        schedule,
        profile,
        archived_upstreams: _,
        absent_as_of: _,
        trace: _,
    } = spec;
    let Profile { kind, queue, retry, run_timeout_ms, key, debounce, about, conditions } = profile;
    let mut task = v1::Task {
        name: if name.is_empty() { id.clone().into() } else { name.into() },
        id: id.into(),
        r#type: kind.into(),
        timezone: UTC.to_owned(),
        payload,
        queue: queue.into(),
        priority: priority.into(),
        max_retries: retry.max_retries.into(),
        backoff: retry.backoff.to_api(),
        backoff_base: millis(retry.backoff_base_ms),
        backoff_max: millis(retry.backoff_max_ms),
        no_retry_exit: retry.no_retry_exit,
        timeout: millis(run_timeout_ms),
        key: key.into(),
        overlap: debounce.map_or(0, |it| it.overlap().to_api()),
        postpone_max: debounce.and_then(Debounce::postpone_max_ms).map(millis),
        owner: about.owner.into(),
        tags: about.tags.into_iter().map(|(name, value)| (name.into(), value.into())).collect(),
        ..v1::Task::default()
    };
    if let Some(conditions) = conditions {
        task_options::fill_task(&conditions, &mut task);
    }
    steps::fill_task(&mut task);
    match schedule {
        Schedule::Now => task,
        Schedule::At(at) => v1::Task { at: Some(at.as_micros()), ..task },
        Schedule::Recurring(recurrence) => with_recurrence(task, *recurrence),
    }
}

/// Converts the fields of a schedule that an audit entry records.
pub fn schedule_fields(fields: ScheduleFields) -> v1::ScheduleFields {
    let ScheduleFields { incarnation, revision, kind, queue, key, priority, needs, recurrence } =
        fields;
    let task = v1::Task { timezone: UTC.to_owned(), ..v1::Task::default() };
    let task = with_recurrence(task, recurrence);
    v1::ScheduleFields {
        incarnation,
        revision,
        r#type: kind.into(),
        queue: queue.into(),
        key: key.into(),
        priority: priority.into(),
        every: task.every,
        every_from: task.every_from,
        cron_expr: task.cron_expr,
        timezone: task.timezone,
        dst_gap: task.dst_gap,
        dst_fold: task.dst_fold,
        misfire: task.misfire,
        catch_up: task.catch_up,
        overlap: task.overlap,
        starts_at: task.starts_at,
        ends_at: task.ends_at,
        except: task.except,
        calendars: task.calendars,
        on_closed: task.on_closed,
        business_day: task.business_day,
        max_runs: task.max_runs,
        pause_after_failures: task.pause_after_failures,
        jitter: task.jitter,
        require: task_options::labels(&needs.require),
        prefer: task_options::labels(&needs.prefer),
        slots: needs.slots(),
        broadcast: needs.broadcast,
    }
}

fn with_recurrence(mut task: v1::Task, recurrence: Recurrence) -> v1::Task {
    task.misfire = recurrence.misfire.to_api();
    task.catch_up = (!recurrence.has_no_age_limit()).then(|| millis(recurrence.catch_up_ms));
    task.overlap = recurrence.overlap.to_api();
    let details = recurrence.details;
    match recurrence.rule {
        RecurrenceRule::Every { period_ms, start } => {
            task.every = Some(millis(period_ms));
            task.starts_at = micros(start);
            let from = if details.from_finish { EveryFrom::Finish } else { EveryFrom::Start };
            task.every_from = from.into();
        }
        RecurrenceRule::Cron { expr, zone, gap, fold } => {
            task.cron_expr = Some(expr.into());
            task.timezone = zone.into();
            task.dst_gap = gap.to_api();
            task.dst_fold = fold.to_api();
            task.starts_at = micros(details.starts_at);
        }
    }
    task.ends_at = micros(details.ends_at);
    task.except = details.except.iter().map(ToString::to_string).collect();
    if let Some(rule) = details.calendar {
        (task.on_closed, task.business_day) = (rule.on_closed.to_api(), rule.business_day);
        task.calendars = rule.names.into_iter().map(Into::into).collect();
    }
    macro_rules! fill { ($($field:ident => $own:ident: $type:ty,)*) => {
        $(task.$field = details.$own.for_api();)*
    }}
    dtask_proto::plain_schedule!(fill);
    task.jitter = Some(millis(details.jitter_ms)).filter(|jitter| *jitter > 0);
    task
}

/// A task's latest run. The task's row in history has no end time for it, but a one-off task ends
/// with that run.
fn latest_run(task: &mut TaskView) -> Option<v1::Run> {
    let mut last = task.last_run.take()?;
    last.finished_at = last.finished_at.or(task.finished_at.filter(|_| task.recurrence.is_none()));
    Some(run(&task.id, last))
}

pub fn task_status(mut view: TaskView) -> v1::GetStatusResponse {
    let last_run = latest_run(&mut view);
    v1::GetStatusResponse {
        id: view.id.into(),
        status: status(view.status).into(),
        wait: view.wait.map(wait),
        last_run,
        revision: view.revision,
        next_run_at: micros(view.next_run_at),
        finished_at: micros(view.finished_at),
        paused: view.paused.map(pause),
    }
}

pub fn run(task_id: &str, view: RunView) -> v1::Run {
    v1::Run {
        task_id: task_id.to_owned(),
        run: view.run.0,
        cause: cause(view.cause).into(),
        scheduled_for: view.scheduled_for.as_micros(),
        moved_from: micros(view.moved_from),
        status: status(view.status).into(),
        reason: display_text(view.reason),
        attempts: view.attempts.into(),
        retry_of: view.retry_of.map(|run| run.0),
        execution_id: view.token.map(|token| token.0),
        started_at: micros(view.started_at),
        finished_at: micros(view.finished_at),
        ..v1::Run::default()
    }
}

pub fn execution(task_id: &str, view: AttemptView) -> v1::Execution {
    let unreported = matches!(view.outcome, None | Some(AttemptOutcome::Lost));
    v1::Execution {
        id: view.token.0,
        task_id: task_id.to_owned(),
        run: view.run.0,
        attempt: view.attempt.into(),
        worker_id: view.worker.into(),
        status: execution_status(view.outcome).into(),
        output: view.output,
        error: display_text(view.error),
        error_class: view.error_class.into(),
        exit_code: view.exit_code.filter(|code| *code >= 0),
        signal: view.exit_code.filter(|code| *code < 0).map(i32::saturating_abs),
        scheduled_for: view.scheduled_for.as_micros(),
        opened_at: view.opened_at.as_micros(),
        // The worker reports the start time with its result. Until then, or if the attempt was
        // lost, the time of its dispatch is close enough.
        started_at: micros(view.started_at.or(unreported.then_some(view.opened_at))),
        finished_at: micros(view.finished_at),
        progress: view.progress.map(|last| progress(*last)),
        ..v1::Execution::default()
    }
}

pub fn progress(ProgressView { value, at }: ProgressView) -> v1::Progress {
    v1::Progress {
        percent: value.percent.into(),
        note: value.note.into(),
        at: at.as_micros(),
        data: value.data.into_string().into(),
    }
}

pub fn worker(view: WorkerView) -> v1::Worker {
    v1::Worker {
        name: view.name.into(),
        instance: public_instance_id(view.instance),
        slots: view.slots,
        running: view.running,
        types: view.kinds.into_iter().map(Into::into).collect(),
        queues: view.queues.into_iter().map(Into::into).collect(),
        labels: task_options::labels(&view.labels),
        draining: view.draining,
        connected: view.connected,
        silent: millis(view.silent_ms),
        used_slots: view.used_slots,
        unresponsive: view.unresponsive,
    }
}

pub fn queue(view: QueueView) -> v1::Queue {
    let oldest = view.types.iter().map(|of_type| of_type.since).min();
    let types = view.types.into_iter().map(|of_type| v1::QueueType {
        r#type: of_type.kind.into(),
        ready: of_type.ready,
        workers: None,
        free_slots: None,
    });
    v1::Queue {
        oldest_ready_at: micros(oldest),
        types: types.collect(),
        name: view.name.into(),
        paused: view.paused.map(pause),
        ready: view.ready,
        behind: view.waiting_for_key,
        concurrency: view.concurrency,
        running: view.running,
        rate: view.rate.map(|rate| rate.to_string()),
        per_key: view.per_key,
        key_rate: view.key_rate.map(|rate| rate.to_string()),
        burst: view.burst,
        ordered: view.ordered,
        waiting: Some(view.waiting),
        ..v1::Queue::default()
    }
}

pub fn cluster(view: ClusterView) -> v1::Cluster {
    let (spare, trouble) = (view.fault_tolerance(), view.trouble());
    let limits = cluster_limits(&view);
    let superseded_by = view.paused.as_ref().and_then(|it| stored_text::superseded_by(&it.note));
    v1::Cluster {
        superseded_by: superseded_by.map(|id| format!("{:016x}", id.0)),
        seats: view.members.seats,
        spare,
        // The service fills in these two fields.
        closed: false,
        caller_role: None,
        version: env!("CARGO_PKG_VERSION").to_owned(),
        cluster_id: view.cluster.map_or_else(String::new, |id| format!("{:016x}", id.0)),
        node_id: view.node.0,
        leader: view.leader.map(|id| id.0),
        term: view.term,
        commit_index: view.commit_index,
        applied_index: view.applied_index,
        digest: Some(v1::Digest {
            index: view.applied_index,
            value: format!("{:032x}", view.digest),
        }),
        history_lag: view.history_lag,
        paused: view.paused.map(pause),
        limits: Some(limits),
        nodes: view.nodes.into_iter().map(node).collect(),
        live_tasks: view.live_tasks,
        at: view.at.as_micros(),
        now: Some(view.now.as_micros()),
        executions_opened: view.attempts_opened,
        executions_running: view.attempts_running,
        unknown_calendars: view.unknown_time_zones,
        level: view.level,
        history_age: millis(view.history_age_ms),
        history_trouble: view.history_trouble.into(),
        history_full: view.history_full,
        // The host adds the problems that only it knows about.
        troubles: trouble.into_iter().collect(),
    }
}

pub const fn is_schedule(task: &v1::Task) -> bool {
    task.every.is_some() || task.cron_expr.is_some()
}

fn node(view: NodeView) -> v1::Node {
    v1::Node {
        id: view.id.0,
        grpc: view.grpc.into(),
        http: view.http.into(),
        role: role(view.role).into(),
        match_index: view.match_index,
        alive: view.alive,
        clock_offset_ms: view.clock_offset_ms,
        diverged: view.diverged,
        level_from: view.levels.map(|levels| levels.min),
        level_to: view.levels.map(|levels| levels.max),
        silent: view.silent_ms.map(millis),
        // The service fills this in.
        version: String::new(),
    }
}

/// Returns the limits that are in effect.
fn cluster_limits(view: &ClusterView) -> v1::Limits {
    v1::Limits {
        payload_bytes_max: limits::PAYLOAD_BYTES_MAX as u64,
        result_bytes_max: limits::RESULT_BYTES_MAX as u64,
        output_tail_bytes_max: limits::OUTPUT_TAIL_BYTES_MAX as u64,
        batch_tasks_max: limits::BATCH_TASKS_MAX as u64,
        batch_bytes_max: limits::BATCH_BYTES_MAX as u64,
        name_chars_max: limits::NAME_CHARS_MAX as u64,
        cron_chars_max: limits::CRON_CHARS_MAX as u64,
        live_tasks_max: view.live_tasks_max,
        inflight_bytes_max: limits::INFLIGHT_BYTES_MAX as u64,
        outbox_bytes_max: view.outbox_bytes_max,
        dedup_ids_max: view.dedup_ids_max,
        dedup_window: i64::try_from(limits::DEDUP_WINDOW.as_millis()).unwrap_or(i64::MAX),
    }
}

fn backfill(view: BackfillView) -> v1::Backfill {
    v1::Backfill {
        next_run_at: view.next.as_micros(),
        to: view.end.as_micros(),
        parallel: view.parallel,
        fires: None,
        last_run_at: None,
    }
}

fn pause(view: PauseView) -> v1::Pause {
    v1::Pause { since: view.since.as_micros(), note: display_text(view.note) }
}

/// Converts a stored error, reason or note to its display wording.
fn display_text(stored: Box<str>) -> String {
    stored_text::display(&stored).into_owned()
}

pub fn status_name(of: TaskStatus) -> &'static str {
    dtask_proto::json::names::name::<v1::TaskStatus>(status(of).into()).unwrap_or_default()
}

/// Converts an attempt's outcome. `None` means that it is still running.
pub const fn execution_status(outcome: Option<AttemptOutcome>) -> v1::ExecutionStatus {
    match outcome {
        None => v1::ExecutionStatus::Running,
        Some(AttemptOutcome::Succeeded) => v1::ExecutionStatus::Succeeded,
        Some(AttemptOutcome::Failed) => v1::ExecutionStatus::Failed,
        Some(AttemptOutcome::TimedOut) => v1::ExecutionStatus::TimedOut,
        Some(AttemptOutcome::Lost) => v1::ExecutionStatus::Lost,
        Some(AttemptOutcome::Cancelled) => v1::ExecutionStatus::Cancelled,
        Some(AttemptOutcome::Interrupted) => v1::ExecutionStatus::Interrupted,
    }
}

const fn cause(cause: RunCause) -> v1::RunCause {
    match cause {
        RunCause::Submit => v1::RunCause::Submit,
        RunCause::Schedule => v1::RunCause::Schedule,
        RunCause::Trigger => v1::RunCause::Trigger,
        RunCause::Retry => v1::RunCause::Retry,
        RunCause::Backfill => v1::RunCause::Backfill,
    }
}

const fn role(role: RaftRole) -> v1::Role {
    match role {
        RaftRole::Leader => v1::Role::Leader,
        RaftRole::Candidate => v1::Role::Candidate,
        RaftRole::Follower => v1::Role::Follower,
        RaftRole::Learner => v1::Role::Learner,
    }
}

fn micros(at: Option<Timestamp>) -> Option<i64> {
    at.map(Timestamp::as_micros)
}

/// The id under which the API shows a worker process. It is a hash, because the real instance id would
/// let a reader impersonate the worker (P12.6).
#[cfg(not(madsim))]
fn public_instance_id(instance: u64) -> String {
    let hash = dtask_client::credentials::token::sha256(&instance.to_string());
    hex::encode(&hash[..8])
}

#[cfg(madsim)]
fn public_instance_id(instance: u64) -> String {
    format!("{instance:016x}")
}
