//! Explains what calendars did to a schedule's fire times (P20).
//!
//! A move that has happened is in the audit log, and one that is planned follows from the
//! schedule's position. Anything else is computed from the current calendars, and the answer names
//! the last change of those if it may matter.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Range;

use dtask_core::limits::MOVE_DAYS_MAX;
use dtask_core::spec::Recurrence;
use dtask_core::spec::calendars::{CalendarFire, CalendarFires, Calendars, Move, OnClosed};
use dtask_core::spec::schedule::ParsedRule;
use dtask_core::state::AuditAction;
use dtask_core::state::outbox::AuditRow;
use dtask_core::state::view::{RunCause, RunView, TaskView};
use dtask_core::time::Timestamp;

use super::Question;
use super::evidence::ROWS;
use super::facts::RunFacts;
use super::nearby::read_near;
use super::source::{Reader, Source, Window};
use super::specs::Edits;
use super::times::{DAY_MICROS, fire_in, minute_of};

/// No fire time moves further than this.
const MOVE_MICROS: i64 = (MOVE_DAYS_MAX + 1) * DAY_MICROS;

/// What the current calendars make of a minute.
pub(super) enum Verdict {
    /// They put this fire time in it.
    Fires(Timestamp),
    /// They move the cron expression's time to this one, as the text describes.
    Moves(Timestamp, String),
    /// They take the cron expression's time away, for this reason.
    Removed(String),
    NoFireTime,
    /// A calendar or the time zone is missing.
    Unknown,
}

pub(super) fn moves(recurrence: &Recurrence) -> bool {
    recurrence.details.calendar.as_ref().is_some_and(|rule| rule.moves())
}

/// Whether the audit log can have moves of the task, by its current rule or an earlier one.
pub(super) fn may_have_moved(task: &TaskView) -> bool {
    task.recurrence.as_ref().is_some_and(|it| moves(it) || task.revision > 1)
}

/// The current calendars, if the rule names any and the source has them.
pub(super) async fn read<S: Source>(
    reader: &Reader<'_, S>,
    recurrence: Option<&Recurrence>,
) -> Result<Option<Calendars>, S::Error> {
    match recurrence.is_some_and(|it| it.details.calendar.is_some()) {
        true => reader.source.calendars().await,
        false => Ok(None),
    }
}

fn fires_of(recurrence: &Recurrence, calendars: &Calendars) -> Option<CalendarFires> {
    CalendarFires::new(recurrence, &ParsedRule::new(&recurrence.rule).ok()?, calendars)
}

/// The first time in `period` that the cron expression names, whatever the calendars say.
fn nominal(recurrence: &Recurrence, period: &Range<Timestamp>) -> Option<Timestamp> {
    fire_in(recurrence, &recurrence.details, None, period).ok().flatten()
}

/// The first original fire time in `period`, unless it depends on the calendars.
fn original(recurrence: &Recurrence, period: &Range<Timestamp>) -> Option<Timestamp> {
    let rule = recurrence.details.calendar.as_ref()?;
    nominal(recurrence, period).filter(|_| rule.business_day.is_none())
}

/// Whether one of the moved fire times was in `minute`. Those between the first and the last are
/// not listed, so only the rule shows them.
fn includes(
    question: &Question<'_>,
    moved: &Move,
    recurrence: Option<&Recurrence>,
    minute: &Range<Timestamp>,
) -> bool {
    let clock = |at| question.time(at).split_off("2026-12-22 ".len());
    let is_between =
        |at| (moved.first..moved.last).contains(&at) && clock(at) == clock(moved.first);
    minute.contains(&moved.first)
        || minute.contains(&moved.last)
        || recurrence.and_then(|it| original(it, minute)).is_some_and(is_between)
}

fn moves_in(rows: &[AuditRow]) -> Vec<(Timestamp, Move)> {
    rows.iter().filter_map(|row| Move::from_detail(&row.entry.detail)).collect()
}

/// What follows the summary of a run to which fire times moved.
pub(super) async fn origin<S: Source>(
    reader: &mut Reader<'_, S>,
    facts: &RunFacts,
) -> Result<String, S::Error> {
    let (question, run) = (reader.question, &facts.run.view);
    if run.cause != RunCause::Schedule || !may_have_moved(question.task) {
        return Ok(String::new());
    }
    let window = Window { from: run.scheduled_for, to: facts.end, limit: ROWS };
    let rows = reader.task_audit(&[AuditAction::MoveFire], window).await?.rows;
    let Some((to, moved)) = moves_in(&rows).into_iter().find(|(to, _)| *to == run.scheduled_for)
    else {
        return Ok(String::new());
    };
    let edits = Edits::read(reader, to).await?;
    let rule = edits.spec_at(reader, to).and_then(|spec| spec.recurrence);
    let has_own = rule.and_then(|it| original(it, &(to..to.plus_micros(1)))).is_some();
    let shared = match moved.count + u32::from(has_own) {
        0 | 1 => String::new(),
        count => format!("; {count} fire times share this run"),
    };
    Ok(format!("; it was {}{shared}", moved.describe(|at| question.time(at))))
}

/// Whether the schedule has not consumed the fire times of `minute`. One that has shared an earlier
/// run is pending again once its day is reopened (P20.4).
fn is_pending(question: &Question<'_>, minute: &Range<Timestamp>) -> bool {
    let clock = |at| question.time(minute_of(at).start).split_off("2026-12-22 ".len());
    let lanes = question.task.progress.position.0.iter().filter_map(|lane| lane.at);
    let latest = lanes.filter(|at| clock(*at) == clock(minute.start)).max();
    latest.is_some_and(|at| at < minute.end)
}

/// Where the audit log says that a fire time of `minute` moved.
pub(super) async fn recorded_move<S: Source>(
    reader: &mut Reader<'_, S>,
    minute: &Range<Timestamp>,
) -> Result<Option<(Timestamp, Move)>, S::Error> {
    let question = reader.question;
    if !may_have_moved(question.task) || is_pending(question, minute) {
        return Ok(None);
    }
    let later = Window { from: minute.start, to: question.now.max(minute.start), limit: ROWS };
    let mut rows = reader.task_audit(&[AuditAction::MoveFire], later).await?.rows;
    // That includes only the last earlier move, but each time of day moves on its own.
    if let Some(last) = rows.first().map(|row| row.entry.at).filter(|at| *at < minute.start) {
        let earlier = Window { from: last.plus_micros(-2 * DAY_MICROS), to: last, limit: ROWS };
        rows.extend(reader.task_audit(&[AuditAction::MoveFire], earlier).await?.rows);
    }
    let mut near = moves_in(&rows);
    near.retain(|(_, it)| it.first < minute.end && minute.start <= it.last);
    let Some(from) = near.first().map(|(_, it)| it.first) else { return Ok(None) };
    let edits = Edits::read(reader, from.plus_micros(-MOVE_MICROS)).await?;
    Ok(near.into_iter().find(|(to, moved)| {
        let rule = edits.spec_at(reader, *to).and_then(|spec| spec.recurrence);
        includes(question, moved, rule, minute)
    }))
}

/// The first of `fires` to which a fire time of `minute` moves, with that move described.
fn find_move(
    question: &Question<'_>,
    recurrence: &Recurrence,
    fires: CalendarFires,
    minute: &Range<Timestamp>,
) -> Option<(Timestamp, String)> {
    let cause = |moved: &Move| {
        fires.closure(minute.start).map_or(moved.cause.clone(), |it| format!("{it}"))
    };
    let mut near = fires.clone().take_while(|it| it.at < minute.end.plus_micros(MOVE_MICROS));
    near.find_map(|CalendarFire { at, moved, .. }| {
        let moved = moved.filter(|it| includes(question, it, Some(recurrence), minute))?;
        Some((at, format!("the fire time moves to {} ({})", question.zoned(at), cause(&moved))))
    })
}

/// Describes the move that the schedule has planned for a fire time of `minute`.
pub(super) fn planned_move(
    question: &Question<'_>,
    calendars: &Calendars,
    minute: &Range<Timestamp>,
) -> Option<String> {
    let (task, position) = (question.task, &question.task.progress.position);
    let recurrence = task.recurrence.as_ref().filter(|_| task.finished_at.is_none())?;
    let fires = fires_of(recurrence, calendars)?.resumed(position.next()?, position);
    find_move(question, recurrence, fires.replan(question.now, None), minute).map(|(_, it)| it)
}

/// Applies the current calendars to `period`, which is in the minute of `at`.
pub(super) fn verdict(
    question: &Question<'_>,
    recurrence: &Recurrence,
    calendars: Option<&Calendars>,
    period: &Range<Timestamp>,
    at: Timestamp,
) -> Verdict {
    let fires = calendars.and_then(|calendars| fires_of(recurrence, calendars));
    let Some((fires, rule)) = fires.zip(recurrence.details.calendar.as_ref()) else {
        return Verdict::Unknown;
    };
    let named = nominal(recurrence, period);
    let inside = fires.clone().after(period.start.plus_micros(-1));
    // A new schedule leaves out the fire times whose original time has passed.
    let is_inherited = |it: &CalendarFire| {
        it.moved.as_ref().is_some_and(|moved| moved.last <= question.task.created_at)
            && (named.is_none() || rule.business_day.is_some())
    };
    let inside = inside.take_while(|it| it.at < period.end).filter(|it| !is_inherited(it));
    if let Some(fire) = inside.reduce(|best, it| if it.at <= at { it } else { best }) {
        return Verdict::Fires(fire.at);
    }
    let Some(named) = named else { return Verdict::NoFireTime };
    let closure = fires.closure(named);
    let back = if rule.on_closed == OnClosed::Previous { MOVE_MICROS } else { 0 };
    let search = |_| find_move(question, recurrence, fires.after(named.plus_micros(-back)), period);
    match (closure.as_ref().and_then(search), rule.business_day) {
        (Some((to, moved)), _) => Verdict::Moves(to, moved),
        (None, Some(day)) => {
            let closure = closure.map(|it| format!(" ({it})")).unwrap_or_default();
            Verdict::Removed(format!(
                "`business_day` is {day}, which is another day of that month{closure}"
            ))
        }
        (None, None) => Verdict::NoFireTime,
    }
}

/// Why a fire time at `from` has no recorded move to `to`, if history shows a reason.
pub(super) async fn undone_move<S: Source>(
    reader: &mut Reader<'_, S>,
    from: Timestamp,
    to: Timestamp,
) -> Result<Option<String>, S::Error> {
    let question = reader.question;
    if to < question.task.created_at {
        let created = question.zoned(question.task.created_at);
        return Ok(Some(format!("the task was created later, at {created}")));
    }
    let between = from.min(to)..from.max(to);
    let edits = Edits::read(reader, between.start).await?;
    let edit = edits.of_fire_times().find(|entry| between.contains(&entry.at));
    // After an edit, a skipped run stands for the fire times of another rule.
    let is_of_rule = edit.is_none_or(|edit| to < edit.at);
    let nearby = read_near(reader, to).await?;
    if let Some(run) = nearby.skipped_run(question.task.runs_count).filter(|_| is_of_rule) {
        let RunView { run, reason, .. } = &run.view;
        return Ok(Some(format!("that time was skipped with run {run} ({reason})")));
    }
    let Some(edit) = edit else { return Ok(None) };
    let nearby = read_near(reader, edit.at).await?;
    let next = nearby.fires()[1].filter(|_| nearby.is_complete(question.task.runs_count));
    let next = next.map(|run| {
        let due = question.zoned(run.view.scheduled_for);
        format!("; the first scheduled run after it was run {}, due {due}", run.view.run)
    });
    let (by, time) = (question.by(&edit.by), question.zoned(edit.at));
    Ok(Some(format!(
        "the schedule was edited{by} in between, at {time}{}",
        next.unwrap_or_default()
    )))
}

/// Names the last change of the rule's calendars, if a fire time at `at` may predate it. That
/// includes a change before `at`, because the fire time may already have run on an earlier day.
pub(super) async fn last_change<S: Source>(
    reader: &mut Reader<'_, S>,
    recurrence: &Recurrence,
    calendars: Option<&Calendars>,
    at: Timestamp,
) -> Result<String, S::Error> {
    let question = reader.question;
    let reach = MOVE_MICROS + 31 * DAY_MICROS;
    let mut last = (question.task.created_at.max(at.plus_micros(-reach)), String::new());
    for name in recurrence.details.calendar.as_ref().map_or(&[][..], |rule| &rule.names) {
        let window = Window { from: question.now, to: question.now, limit: 1 };
        let row = reader.audit(name, &[AuditAction::SetCalendar], window).await?.rows.pop();
        // History may lack the change, and after a restore the calendar may lack it.
        let stored = calendars.and_then(|all| all.get(name)).map(|it| (it.updated_at, None));
        let changes = stored.into_iter().chain(row.map(|row| (row.entry.at, Some(row.entry))));
        let Some((time, entry)) = changes.max_by_key(|it| it.0).filter(|it| it.0 > last.0) else {
            continue;
        };
        let entry = entry.filter(|_| !question.confined);
        let by = entry.as_ref().map(|it| question.by(&it.by)).unwrap_or_default();
        let what = entry.map(|it| format!(" ({})", it.detail)).unwrap_or_default();
        let (name, shown) = (question.local(name), question.zoned(time));
        last = (
            time,
            format!(
                "; calendar {name} was changed{by} at {shown}{what}, so its earlier dates may have applied"
            ),
        );
    }
    Ok(last.1)
}

/// Why the schedule cannot fire, if one of its calendars is missing or has run out.
pub(super) fn obstacle(question: &Question<'_>, calendars: &Calendars) -> Option<String> {
    let task = question.task;
    let recurrence = task.recurrence.as_ref().filter(|_| task.finished_at.is_none())?;
    if let Some(name) = recurrence.details.calendar.as_ref()?.missing(calendars) {
        let name = question.local(name);
        return Some(format!(
            "the schedule cannot fire until you create calendar {name}, which does not exist"
        ));
    }
    let (due, end) = task.next_run_at.zip(fires_of(recurrence, calendars)?.dates_end())?;
    let held =
        || format!("the schedule is held at {}, because {}", question.zoned(due), end.reason());
    end.holds(due, question.now).then(held)
}

/// What follows the answer about the latest run, if calendars keep the next one from starting.
pub(super) async fn outlook<S: Source>(reader: &Reader<'_, S>) -> Result<String, S::Error> {
    let (question, recurrence) = (reader.question, reader.question.task.recurrence.as_ref());
    let Some(calendars) = read(reader, recurrence).await? else { return Ok(String::new()) };
    let closed = || {
        let next = question.task.next_run_at.filter(|_| question.task.runs_count == 0)?;
        Some(format!("it is closed by {}", fires_of(recurrence?, &calendars)?.closure(next)?))
    };
    Ok(obstacle(question, &calendars)
        .or_else(closed)
        .map(|it| format!("; {it}"))
        .unwrap_or_default())
}
