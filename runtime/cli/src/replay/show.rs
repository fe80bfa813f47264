//! Formats the output of `dtask replay`: the report, a past state, a backup's summary and the trace.

use std::path::Path;

use dtask_core::node::Backup;
use dtask_core::state::State;
use dtask_explain::replay::{FIRES_LISTED_MAX, Finding, Position, Report, TraceEvent, TraceValue};
use dtask_proto::v1;
use dtask_server::convert::views;
use serde_json::{Map, Value, json};

use crate::failure::Failure;
use crate::show::out::{self, Printer, counted};
use crate::show::tables::{self, format_time};

pub(super) fn report(report: &Report, out: &Printer) -> Result<(), Failure> {
    let verdict = match (report.findings.is_empty(), report.digests_compared) {
        (false, _) => "different",
        (true, 0) => "not_verified",
        (true, _) => "verified",
    };
    let ranges = report.ranges.iter();
    let ranges = ranges.map(|it| json!({"from": position(it.first), "to": position(it.last)}));
    let value = json!({
        "verdict": verdict,
        "ranges": ranges.collect::<Vec<_>>(),
        "entries": report.entries,
        "entries_compared": report.entries_compared,
        "entries_unreachable": report.unreachable,
        "entries_uncommitted": report.uncommitted,
        "digests_compared": report.digests_compared,
        "digests_different": report.digests_different,
        "consistency_checks": report.consistency_checks,
        "consistency_failures": report.consistency_failures,
        "fires_compared": report.fires_compared,
        "fires_different": report.fires_different,
        "findings": report.findings.iter().map(finding).collect::<Vec<_>>(),
    });
    out.show(&value, |_| summary(report))
}

fn position(position: Position) -> Value {
    json!({"index": position.index, "at": position.time().map(|at| at.to_string())})
}

fn finding(finding: &Finding) -> Value {
    let (kind, index, task) = match finding {
        Finding::Digest { index, .. } => ("digest", index, None),
        Finding::Inconsistent { index, .. } => ("consistency", index, None),
        Finding::Fire { index, task, .. } => ("calendar", index, Some(task)),
    };
    json!({"kind": kind, "index": index, "task_id": task, "message": finding.to_string()})
}

/// One line for each range and each gap.
pub(super) fn ranges(report: &Report) -> String {
    let time = |at: Position| at.time().map(|at| format_time(Some(at.as_micros())));
    let mut lines = Vec::new();
    let mut previous = None;
    for range in &report.ranges {
        let (first, last) = (range.first.index, range.last.index);
        if let Some(previous) = previous.replace(last) {
            lines.push(format!("gap: entries {} to {first} cannot be replayed", previous + 1));
        }
        lines.push(match time(range.first).zip(time(range.last)) {
            _ if first == last => format!("snapshot at {}", range.first),
            Some((from, to)) => format!("entries {} to {last}, from {from} to {to}", first + 1),
            None => format!("entries {} to {last}", first + 1),
        });
    }
    lines.join("\n")
}

/// States what was replayed, what was compared and what was not, and lists the differences.
pub(super) fn summary(report: &Report) -> String {
    let mut lines = vec![ranges(report)];
    if report.unreachable > 0 {
        let count = entries(report.unreachable);
        lines.push(format!("gap: no snapshot was kept from which to replay the last {count}"));
    }
    lines.extend(left_out(report));
    let (compared, unverified) =
        (report.digests_compared, report.entries - report.entries_compared);
    let matches = format!("{} of {compared} match", compared - report.digests_different);
    lines.push(match (compared, unverified) {
        (0, _) => "digests: nothing was verified, because no snapshot follows these entries".into(),
        (_, 0) => format!("digests: {matches}"),
        _ => format!("digests: {matches}; no snapshot verifies {}", entries(unverified)),
    });
    let checks = report.consistency_checks;
    let passed = checks - report.consistency_failures;
    lines.push(format!("consistency checks: {passed} of {checks} pass"));
    lines.push(match (report.fires_compared, report.fires_different) {
        (0, _) => "fire times: none to recompute".into(),
        (all, different) => format!("fire times: {} of {all} match", all - different),
    });
    lines.extend(report.findings.iter().map(|finding| format!("difference: {finding}")));
    if report.fires_different > FIRES_LISTED_MAX {
        lines.push(format!("only the first {FIRES_LISTED_MAX} differing fire times are listed"));
    }
    lines.join("\n")
}

/// The line about the entries at the end of the log that were not applied, if there are any.
pub(super) fn left_out(report: &Report) -> Option<String> {
    let count = entries(Some(report.uncommitted).filter(|count| *count > 0)?);
    Some(format!("left out: {count} at the end, not yet recorded as committed"))
}

fn entries(count: u64) -> String {
    if count == 1 { "1 entry".into() } else { format!("{count} entries") }
}

/// The state of the queues and the running attempts.
#[derive(serde::Serialize)]
struct PastState {
    index: u64,
    at: Option<String>,
    digest: String,
    unfinished_tasks: u64,
    /// The queue with the empty name is the whole cluster.
    queues: Vec<v1::Queue>,
    running: Vec<v1::Execution>,
}

pub(super) fn state(state: &State, out: &Printer) -> Result<(), Failure> {
    let running = state.open_attempts().filter_map(|open| {
        let (id, _) = state.run_of(open.target)?;
        let mut attempts = state.attempt_briefs(open.target, |_| false).into_iter();
        Some(views::execution(&id, attempts.find(|it| it.token == open.token)?))
    });
    let past = PastState {
        index: state.applied_index(),
        at: Position::of(state).time().map(|at| at.to_string()),
        digest: digest(state),
        unfinished_tasks: state.live_tasks(),
        queues: state.queues().into_iter().map(views::queue).collect(),
        running: running.collect(),
    };
    out.show(&past, |past| {
        let mut text = format!("as of {}: {}", Position::of(state), contents(state));
        if let Some(pause) = state.pause_of("") {
            text += &format!("\nthe cluster was paused since {}", pause.since);
        }
        let queues = past.queues.iter().filter(|queue| !queue.name.is_empty());
        let queues: Vec<_> = queues.map(queue_row).collect();
        if !queues.is_empty() {
            let header = ["QUEUE", "RUNNING", "RATE", "READY", "OLDEST READY", "PAUSED"];
            text += &format!("\n\n{}", out::table(header, queues));
        }
        if !past.running.is_empty() {
            let header = ["TASK", "RUN", "ATTEMPT", "WORKER", "STARTED"];
            text += &format!("\n\n{}", out::table(header, past.running.iter().map(attempt_row)));
        }
        text
    })
}

fn queue_row(queue: &v1::Queue) -> [String; 6] {
    let limit = queue.concurrency.map(|limit| format!(" of {limit}")).unwrap_or_default();
    let blocked = Some(queue.behind).filter(|behind| *behind > 0);
    let blocked = blocked.map(|behind| format!(" (+{behind} blocked by their keys)"));
    [
        queue.name.clone(),
        format!("{}{limit}", queue.running),
        queue.rate.clone().unwrap_or_default(),
        format!("{}{}", queue.ready, blocked.unwrap_or_default()),
        format_time(queue.oldest_ready_at),
        queue.paused.as_ref().map(tables::pause).unwrap_or_default(),
    ]
}

fn attempt_row(it: &v1::Execution) -> [String; 5] {
    let (run, attempt) = (it.run.to_string(), it.attempt.to_string());
    [it.task_id.clone(), run, attempt, it.worker_id.clone(), format_time(Some(it.opened_at))]
}

fn contents(state: &State) -> String {
    let tasks = counted(state.live_tasks(), "unfinished task");
    format!("{tasks} and {}", counted(state.attempts_running(), "running attempt"))
}

pub(super) fn backup(file: &Path, backup: &Backup, out: &Printer) -> Result<(), Failure> {
    let (at, file) = (Position::of(&backup.state), file.display().to_string());
    let mut value = position(at);
    value["file"] = file.as_str().into();
    value["digest"] = digest(&backup.state).into();
    out.show(&value, |_| format!("{file}: backup as of {at} with {}", contents(&backup.state)))
}

fn digest(state: &State) -> String {
    format!("{:032x}", state.digest())
}

/// Formats an event as `INDEX TIME DIGEST NAME TASK FIELD=VALUE…`, with the start of the digest.
pub(super) fn trace_line(state: &State, event: &TraceEvent) -> String {
    let at = Position::of(state).time().map_or("-".to_owned(), |at| format!("{:.6}", utc(at)));
    let digest = state.digest() >> 96;
    let mut line = format!("{} {at} {digest:08x} {}", state.applied_index(), event.name);
    line.extend(event.task.iter().map(|task| format!(" {task}")));
    line.extend(event.fields.iter().map(|(name, value)| format!(" {name}={value}")));
    line.replace(char::is_control, "\u{fffd}")
}

/// Converts a time so that it can be printed with a fixed number of digits.
fn utc(at: dtask_core::time::Timestamp) -> jiff::Timestamp {
    jiff::Timestamp::from_microsecond(at.as_micros()).unwrap_or(jiff::Timestamp::MAX)
}

pub(super) fn trace_json(state: &State, event: &TraceEvent) -> Value {
    let field = |(name, value): &(&str, TraceValue)| {
        let number = match value {
            // A worker's instance id does not fit the numbers of most JSON readers.
            TraceValue::Number(number) if *name != "instance" => i64::try_from(*number).ok(),
            _ => None,
        };
        ((*name).to_owned(), number.map_or_else(|| value.to_string().into(), Value::from))
    };
    let mut value = position(Position::of(state));
    value["digest"] = digest(state).into();
    value["event"] = event.name.into();
    value["task_id"] = event.task.as_deref().into();
    value["fields"] = event.fields.iter().map(field).collect::<Map<_, _>>().into();
    value
}
