//! The human-readable views of tasks, runs, attempts and the cluster.

use std::borrow::Cow;

use dtask_core::spec::cron::explain;
use dtask_core::time::Timestamp;
use dtask_proto::json::{duration, moment, names};
use dtask_proto::v1::{self, ExecutionStatus, Role, RunCause, TaskStatus};

use super::extra_fields::{self, LabelledValue};
use super::out::{counted, key_values, table};
use super::times;

pub(crate) fn tasks(tasks: &[v1::Task], now: Timestamp) -> String {
    let rows = tasks.iter().map(|task| {
        [
            task.id.clone(),
            own_name(&task.id, &task.name),
            task.r#type.clone(),
            name::<TaskStatus>(task.status),
            schedule(task),
            last_run_summary(task, now),
            blocked_reason(task).unwrap_or_else(|| next_run(task, now)),
        ]
    });
    table(["ID", "NAME", "TYPE", "STATUS", "SCHEDULE", "LAST RUN", "NEXT RUN"], rows)
}

/// The wait reason of a run that is due but has not started.
fn blocked_reason(task: &v1::Task) -> Option<String> {
    let by_time = [v1::WaitCode::NotDue, v1::WaitCode::PausedTask];
    let wait = task.wait.as_ref().filter(|wait| !by_time.contains(&wait.code()))?;
    Some(format!("waiting: {}", wait.message))
}

/// A task's wait reason, with its queue position if it is not first.
pub(crate) fn wait_reason(wait: &v1::Wait) -> String {
    match wait.position {
        Some(position) if position > 1 => format!("{}; queue position {position}", wait.message),
        Some(_) | None => wait.message.clone(),
    }
}

/// Summarizes the latest run, as in `failed 6h ago, 3 failed in a row`.
fn last_run_summary(task: &v1::Task, now: Timestamp) -> String {
    let Some(run) = task.last_run.as_ref().filter(|run| run.attempts > 0 || is_finished(run))
    else {
        return String::new();
    };
    let status = name::<TaskStatus>(run.status);
    let so_far = match (is_finished(run), run.started_at) {
        (true, _) => {
            let at = run.finished_at.or(task.finished_at).unwrap_or(run.scheduled_for);
            format!("{status} {}", times::relative(now, at))
        }
        (false, Some(at)) => format!("{status} for {}", times::span(now.as_micros() - at)),
        (false, None) => status,
    };
    match task.consecutive_failures {
        0 | 1 => so_far,
        failures => format!("{so_far}, {failures} failed in a row"),
    }
}

fn is_finished(run: &v1::Run) -> bool {
    match run.status() {
        TaskStatus::Succeeded
        | TaskStatus::Failed
        | TaskStatus::Cancelled
        | TaskStatus::Skipped => true,
        TaskStatus::Unspecified
        | TaskStatus::Waiting
        | TaskStatus::Ready
        | TaskStatus::Running
        | TaskStatus::Pending => false,
    }
}

/// The next run, as in `in 17h, 2026-03-17 02:30:00 CET`, or the pause that prevents it.
fn next_run(task: &v1::Task, now: Timestamp) -> String {
    if let Some(pause) = &task.paused {
        let since = times::relative(now, pause.since);
        return format!("paused {since}{}", pause_note(pause));
    }
    if task.wait.as_ref().is_some_and(|wait| wait.code() == v1::WaitCode::PausedCluster) {
        return "the cluster is paused".to_owned();
    }
    if let Some(since) = task.next_run_at.filter(|_| is_held(task)) {
        return format!("held since {}", times::local(since, &task.timezone));
    }
    let at = |at| format!("{}, {}", times::relative(now, at), times::local(at, &task.timezone));
    task.next_open_at.or(task.next_run_at).map(at).unwrap_or_default()
}

/// Whether the schedule is due, but waits for a calendar or a time zone.
fn is_held(task: &v1::Task) -> bool {
    task.wait.as_ref().is_some_and(|wait| wait.code() == v1::WaitCode::UnknownCalendar)
}

pub(crate) fn task(task: &v1::Task) -> String {
    let waits = task.wait.as_ref().map(|wait| {
        let until =
            wait.until.map(|at| format!(", until {}", format_time(Some(at)))).unwrap_or_default();
        format!("{} ({}{until})", self::wait_reason(wait), name::<v1::WaitCode>(wait.code))
    });
    let state = [
        ("id", Some(task.id.clone())),
        ("status", Some(name::<TaskStatus>(task.status))),
        ("paused", task.paused.as_ref().map(pause)),
        ("waiting", waits),
        ("backfill", task.backfill.as_ref().map(backfill_range)),
    ];
    let closed = if task.next_open_at.is_some() { " (closed, so it is skipped)" } else { "" };
    let closed = if is_held(task) { " (held)" } else { closed };
    let history = [
        ("runs", Some(task.runs_count.to_string())),
        ("last run", task.last_run.as_ref().map(last_run)),
        ("last success", task.last_success_at.map(|at| format_time(Some(at)))),
        ("last failure", task.last_failure_at.map(|at| format_time(Some(at)))),
        (
            "failures in a row",
            Some(task.consecutive_failures).filter(|n| *n > 0).map(|n| n.to_string()),
        ),
        ("failing since", task.failing_since.map(|at| format_time(Some(at)))),
        ("next run", task.next_run_at.map(|at| format_time(Some(at)) + closed)),
        ("next open run", task.next_open_at.map(|at| format_time(Some(at)))),
        ("revision", Some(task.revision.to_string())),
        ("created", Some(format_time(Some(task.created_at)))),
        (
            "edited",
            task.spec_changed_at.filter(|_| task.revision > 1).map(|at| format_time(Some(at))),
        ),
        ("updated", Some(format_time(Some(task.updated_at)))),
        ("finished", task.finished_at.map(|at| format_time(Some(at)))),
    ];
    key_values(state.map(named).into_iter().chain(settings(task)).chain(history.map(named)))
}

pub(crate) fn pause_state(what: &str, paused: Option<&v1::Pause>) -> String {
    match paused {
        Some(pause) => format!("{what} is paused{}", pause_note(pause)),
        None => format!("{what} is resumed"),
    }
}

pub(crate) fn backfill_state(task: &v1::Task) -> String {
    match &task.backfill {
        Some(backfill) => {
            let (fires, parallel) = (backfill_fire_times(backfill), backfill.parallel);
            format!("{} is backfilling {fires}, {parallel} at a time", task.id)
        }
        None => format!("{} has no more fire times to backfill", task.id),
    }
}

pub(crate) fn backfill_fire_times(backfill: &v1::Backfill) -> String {
    let (first, last) =
        (format_time(Some(backfill.next_run_at)), format_time(backfill.last_run_at));
    match backfill.fires {
        Some(1) => format!("1 fire time, at {first}"),
        Some(count) => format!("{count} fire times, from {first} to {last}"),
        // The reply to a repeated request has the backfill's progress but no count.
        None => format!("fire times from {first} to {}", format_time(Some(backfill.to))),
    }
}

fn backfill_range(backfill: &v1::Backfill) -> String {
    let (next, to) = (format_time(Some(backfill.next_run_at)), format_time(Some(backfill.to)));
    format!("from {next} to {to}, {} at a time", backfill.parallel)
}

/// Says whether a task is paused, and its next run if it is not.
pub(crate) fn resume_state(task: &v1::Task, now: Timestamp) -> String {
    let next = Some(next_run(task, now)).filter(|next| !next.is_empty() && task.paused.is_none());
    let next = next.map(|next| format!("; next run {next}")).unwrap_or_default();
    format!("{}{next}", pause_state(&task.id, task.paused.as_ref()))
}

pub(crate) fn pause(pause: &v1::Pause) -> String {
    format!("since {}{}", format_time(Some(pause.since)), pause_note(pause))
}

fn pause_note(pause: &v1::Pause) -> String {
    if pause.note.is_empty() { String::new() } else { format!(": {}", pause.note) }
}

/// The settings of a task, including defaults.
pub(super) fn settings(task: &v1::Task) -> Vec<LabelledValue> {
    let recurring = task.every.is_some() || task.cron_expr.is_some();
    let only = |text: String| Some(text).filter(|text| recurring && !text.is_empty());
    let retries = format!(
        "{} ({} {} to {})",
        task.max_retries,
        name::<v1::Backoff>(task.backoff),
        duration::format(task.backoff_base),
        duration::format(task.backoff_max)
    );
    let lines = [
        ("name", Some(task.name.clone()).filter(|name| *name != task.id)),
        ("type", Some(task.r#type.clone())),
        ("schedule", Some(schedule(task))),
        ("cron", task.cron_expr.clone()),
        ("misfire", only(name::<v1::Misfire>(task.misfire))),
        ("catch up", task.catch_up.map(duration::format)),
        ("overlap", Some(name::<v1::Overlap>(task.overlap)).filter(|text| !text.is_empty())),
        ("dst gap", only(name::<v1::DstGap>(task.dst_gap))),
        ("dst fold", only(name::<v1::DstFold>(task.dst_fold))),
        ("queue", Some(task.queue.clone())),
        ("priority", Some(task.priority.to_string())),
        ("retries", Some(retries)),
        ("no retry exit", list(&task.no_retry_exit)),
        ("timeout", Some(duration::format(task.timeout))),
        ("payload", Some(payload(&task.payload)).filter(|text| !text.is_empty())),
    ];
    lines.map(named).into_iter().chain(extra_fields::others(task)).collect()
}

fn named((name, value): (&'static str, Option<String>)) -> LabelledValue {
    (Cow::Borrowed(name), value)
}

/// A table of runs, with fire times also shown in `zone`.
pub(crate) fn runs(runs: &[v1::Run], zone: &str) -> String {
    let rows = runs.iter().map(|run| {
        [
            run.run.to_string(),
            name::<RunCause>(run.cause),
            format_time(Some(run.scheduled_for)),
            times::local(run.scheduled_for, zone),
            name::<TaskStatus>(run.status),
            format_time(run.started_at),
            took(run.started_at, run.finished_at),
            run.attempts.to_string(),
            run.execution_id.map(|id| id.to_string()).unwrap_or_default(),
            run.reason.clone(),
        ]
    });
    table(
        [
            "RUN",
            "CAUSE",
            "SCHEDULED FOR",
            "LOCAL TIME",
            "STATUS",
            "STARTED",
            "TOOK",
            "ATTEMPTS",
            "EXECUTION",
            "REASON",
        ],
        rows,
    )
}

pub(crate) fn execution(execution: &v1::Execution) -> String {
    key_values([
        ("id", Some(execution.id.to_string())),
        ("task", Some(execution.task_id.clone())),
        (
            "name",
            Some(own_name(&execution.task_id, &execution.task_name)).filter(|it| !it.is_empty()),
        ),
        ("type", Some(execution.r#type.clone()).filter(|text| !text.is_empty())),
        ("queue", Some(execution.queue.clone()).filter(|text| !text.is_empty())),
        ("run", Some(execution.run.to_string())),
        ("attempt", Some(execution.attempt.to_string())),
        ("worker", Some(execution.worker_id.clone())),
        ("status", Some(name::<ExecutionStatus>(execution.status))),
        ("progress", execution.progress.as_ref().map(format_progress)),
        ("exit code", execution.exit_code.map(|code| code.to_string())),
        ("signal", execution.signal.map(|signal| signal.to_string())),
        ("error", Some(execution.error.clone()).filter(|text| !text.is_empty())),
        ("error class", Some(execution.error_class.clone()).filter(|text| !text.is_empty())),
        ("output", Some(payload(&execution.output)).filter(|text| !text.is_empty())),
        ("scheduled for", Some(format_time(Some(execution.scheduled_for)))),
        ("assigned", Some(format_time(Some(execution.opened_at)))),
        ("started", execution.started_at.map(|at| format_time(Some(at)))),
        ("finished", execution.finished_at.map(|at| format_time(Some(at)))),
    ])
}

pub(crate) fn cluster(cluster: &v1::Cluster) -> String {
    let leader = cluster.leader.map_or_else(|| "none".to_owned(), |id| format!("node {id}"));
    let summary = key_values([
        ("cluster", Some(cluster.cluster_id.clone()).filter(|id| !id.is_empty())),
        ("paused", cluster.paused.as_ref().map(pause)),
        ("leader", Some(leader)),
        ("fault tolerance", cluster.spare.map(|it| format!("{} can fail", counted(it, "voter")))),
        ("term", Some(cluster.term.to_string())),
        ("commit index", Some(cluster.commit_index.to_string())),
        ("applied index", Some(format!("{} (node {})", cluster.applied_index, cluster.node_id))),
        ("tasks in memory", Some(cluster.live_tasks.to_string())),
        ("running attempts", Some(cluster.executions_running.to_string())),
        ("history backlog", Some(history_lag(cluster))),
        ("feature level", Some(level(cluster))),
    ]);
    let rows = cluster.nodes.iter().map(|node| {
        let alive = match node.alive {
            Some(true) => "yes",
            Some(false) => "no",
            None => "?",
        };
        [
            node.id.to_string(),
            if node.diverged {
                format!("{}, diverged", name::<Role>(node.role))
            } else {
                name::<Role>(node.role)
            },
            alive.to_owned(),
            node.match_index.map(|index| index.to_string()).unwrap_or_default(),
            node.clock_offset_ms.map(|ms| format!("{ms:+} ms")).unwrap_or_default(),
            node.grpc.clone(),
            node.http.clone(),
            if node.version.is_empty() { "?".to_owned() } else { node.version.clone() },
        ]
    });
    let nodes = table(["NODE", "ROLE", "ALIVE", "MATCH", "CLOCK", "GRPC", "HTTP", "VERSION"], rows);
    let troubles = cluster.troubles.iter().map(|trouble| format!("\nproblem: {trouble}"));
    format!("{summary}\n\n{nodes}{}", troubles.collect::<String>())
}

/// The size of the history backlog, and its age if that is at least a second.
fn history_lag(cluster: &v1::Cluster) -> String {
    let changes = counted(cluster.history_lag, "change");
    match cluster.history_age / 1_000 {
        0 => changes,
        age => format!("{changes}, {} behind", duration::format(age * 1_000)),
    }
}

/// The feature level, and which nodes keep it from rising.
fn level(cluster: &v1::Cluster) -> String {
    let next = cluster.level + 1;
    let (ready, older): (Vec<_>, Vec<_>) =
        cluster.nodes.iter().partition(|node| node.level_to.is_some_and(|to| to >= next));
    let expected = !ready.is_empty() || next <= dtask_core::member::FeatureLevels::SUPPORTED.max;
    if !expected || older.is_empty() {
        return cluster.level.to_string();
    }
    let cause = match older.iter().all(|node| node.level_to.is_none()) {
        true => "waiting for the supported level of",
        false => "held back by an older version or --max-level on",
    };
    let older: Vec<_> = older.iter().map(|node| node.id.to_string()).collect();
    format!("{} ({cause} node {})", cluster.level, older.join(", "))
}

pub(crate) fn status(status: TaskStatus) -> String {
    name::<TaskStatus>(status.into())
}

pub(crate) fn name<E: names::Named>(number: i32) -> String {
    names::name::<E>(number).unwrap_or_default().to_owned()
}

fn schedule(task: &v1::Task) -> String {
    match (&task.cron_expr, task.every, task.at) {
        (Some(expr), _, _) => {
            let from = task.starts_at.map(|at| format!(", from {}", format_time(Some(at))));
            let days =
                super::calendars::clause(&task.calendars, task.on_closed(), task.business_day);
            format!("{} ({}){days}{}", describe_cron(expr), task.timezone, from.unwrap_or_default())
        }
        (None, Some(every), _) => {
            let from = task.starts_at.map(|at| format!(" from {}", format_time(Some(at))));
            format!("every {}{}", duration::format(every), from.unwrap_or_default())
        }
        (None, None, Some(at)) => format!("at {}", format_time(Some(at))),
        (None, None, None) => "now".to_owned(),
    }
}

/// Describes a cron expression in English. One that only a newer node understands is left as it is.
pub(super) fn describe_cron(expr: &str) -> String {
    let Ok(sentence) = explain(expr) else { return expr.to_owned() };
    let sentence = sentence.trim_end_matches('.');
    let mut letters = sentence.chars();
    letters.next().map(|first| first.to_ascii_lowercase()).into_iter().chain(letters).collect()
}

fn last_run(run: &v1::Run) -> String {
    let reason = if run.reason.is_empty() { String::new() } else { format!(": {}", run.reason) };
    format!("{} {}{reason}", run.run, name::<TaskStatus>(run.status))
}

/// Formats a time to the second, or `None` as an empty string.
pub(crate) fn format_time(micros: Option<i64>) -> String {
    let to_the_second = |micros: i64| micros.saturating_sub(micros.rem_euclid(1_000_000));
    micros.map(|micros| moment::format(to_the_second(micros))).unwrap_or_default()
}

pub(crate) fn took(started_at: Option<i64>, finished_at: Option<i64>) -> String {
    match (started_at, finished_at) {
        (Some(from), Some(to)) => duration::format(to.saturating_sub(from).max(0) / 1_000),
        _ => String::new(),
    }
}

fn list(codes: &[i32]) -> Option<String> {
    let codes: Vec<_> = codes.iter().map(ToString::to_string).collect();
    if codes.is_empty() { None } else { Some(codes.join(", ")) }
}

fn payload(bytes: &[u8]) -> String {
    excerpt(bytes, 200)
}

/// The first `shown` characters of a value, on one line.
pub(crate) fn excerpt(bytes: &[u8], shown: usize) -> String {
    let text = String::from_utf8_lossy(bytes);
    let line: String =
        text.chars().take(shown).map(|c| if c.is_control() { ' ' } else { c }).collect();
    if text.chars().count() > shown { format!("{line}… ({} bytes)", bytes.len()) } else { line }
}

/// A task's display name, or nothing if it only repeats the id.
pub(crate) fn own_name(id: &str, name: &str) -> String {
    if name == id { String::new() } else { name.to_owned() }
}

/// Formats progress, as in `40% rows {"done":4} (2026-01-05T09:00:00Z)`.
pub(crate) fn format_progress(progress: &v1::Progress) -> String {
    let (note, data) = (&progress.note, String::from_utf8_lossy(&progress.data));
    let text = format!("{}% {note}", progress.percent);
    let text = format!("{} {data}", text.trim_end()).replace(char::is_control, " ");
    format!("{} ({})", text.trim_end(), format_time(Some(progress.at)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const HOUR: i64 = 3_600_000_000;

    #[test]
    fn list_shows_schedule_last_run_and_next_run() {
        let run = v1::Run {
            status: TaskStatus::Failed.into(),
            attempts: 4,
            finished_at: Some(2 * HOUR),
            ..v1::Run::default()
        };
        let nightly = v1::Task {
            cron_expr: Some("0 2 * * *".into()),
            timezone: "UTC".into(),
            last_run: Some(run),
            consecutive_failures: 3,
            next_run_at: Some(26 * HOUR),
            ..v1::Task::default()
        };
        let shown = tasks(&[nightly], Timestamp::from_micros(8 * HOUR));
        for words in ["at 02:00", "failed 6h ago, 3 failed in a row", "in 18h, 1970-01-02 02:00:00"]
        {
            assert!(shown.contains(words), "{words}: {shown}");
        }
    }

    #[test]
    fn wait_reason_includes_queue_position() {
        let wait = v1::Wait {
            code: v1::WaitCode::NoFreeSlot.into(),
            message: "all are busy".into(),
            position: Some(7),
            ..v1::Wait::default()
        };
        let ready = v1::Task { wait: Some(wait), ..v1::Task::default() };
        assert!(task(&ready).contains("all are busy; queue position 7 (no_free_slot)"));
        assert!(tasks(&[ready], Timestamp::default()).contains("waiting: all are busy"));
    }
}
