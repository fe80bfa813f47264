//! Explains why a task had no run at a time, by evaluating the rule that was in force then.

use alloc::format;
use alloc::string::String;
use core::ops::Range;

use dtask_core::spec::cron::CronSchedule;
use dtask_core::spec::text::parse_time;
use dtask_core::spec::{Recurrence, RecurrenceRule, ScheduleDetails};
use dtask_core::state::AuditAction;
use dtask_core::state::view::TaskStatus;
use dtask_core::time::Timestamp;

use super::calendars::{self, Verdict};
use super::evidence::{self, Evidence};
use super::nearby::Nearby;
use super::source::{LIVE, Reader, Source, Window};
use super::specs::Edits;
use super::times::{DAY_MICROS, fire_in};
use super::{Doubt, Finding, Found, Question, words};

/// How far back to look for the edit that removed a fire time. It covers a monthly schedule.
const EDITED_WITHIN_MICROS: i64 = 35 * DAY_MICROS;
const FIRES_PER_MINUTE_MAX: usize = 60;

/// The answer for the latest run of a schedule that has had none.
pub(super) fn no_runs(question: &Question<'_>) -> Found {
    let task = question.task;
    let (finding, why) = match (task.finished_at, &task.paused, task.next_run_at) {
        (Some(end), ..) => (Finding::Ended, ended(question, end)),
        (_, Some(pause), _) => {
            (Finding::Paused, format!("the task is paused{}", words::note(&pause.note)))
        }
        (.., Some(next)) => {
            (Finding::NotStarted, format!("the first fire time is {}", question.zoned(next)))
        }
        (None, None, None) => (Finding::Paused, "the cluster is paused".into()),
    };
    Found::Nothing(finding, format!("no run yet: {why}"))
}

/// What follows the summary of a schedule's latest run, if no further run is going to start.
pub(super) fn since_latest_run(question: &Question<'_>) -> String {
    let task = question.task;
    match (task.finished_at, &task.paused) {
        _ if task.recurrence.is_none() => String::new(),
        (Some(end), _) => format!("; {}", ended(question, end)),
        (None, Some(pause)) => {
            let (since, note) = (question.zoned(pause.since), words::note(&pause.note));
            format!("; the task has been paused since {since}{note}")
        }
        (None, None) => String::new(),
    }
}

fn ended(question: &Question<'_>, end: Timestamp) -> String {
    let how = if question.task.status == TaskStatus::Cancelled { "was cancelled" } else { "ended" };
    format!("the task {how} at {}", question.zoned(end))
}

fn no_run(finding: Finding, why: &str) -> Found {
    Found::Nothing(finding, format!("no run then: {why}"))
}

fn unknown(why: &str) -> Found {
    Found::Nothing(Finding::Unknown, format!("unknown: {why}"))
}

/// Explains a minute in which none of the nearby runs was due.
pub(super) async fn explain<S: Source>(
    reader: &mut Reader<'_, S>,
    nearby: &Nearby,
) -> Result<Found, S::Error> {
    let (question, at) = (reader.question, nearby.at);
    let task = question.task;
    if at < task.created_at {
        let summary = format!(
            "the task was created later, at {}; this answer does not cover deleted tasks with \
             the same id",
            question.zoned(task.created_at)
        );
        return Ok(Found::Nothing(Finding::NotCreated, summary));
    }
    if let Some(end) = task.finished_at.filter(|end| *end <= at) {
        return Ok(no_run(Finding::Ended, &ended(question, end)));
    }
    if let Some(since) = question.retained_since.filter(|since| at < *since) {
        let since = question.zoned(since);
        let summary =
            format!("history keeps this task's records only since {since} (see `retain`)");
        return Ok(Found::Nothing(Finding::Expired, summary));
    }
    if task.recurrence.is_none() {
        return Ok(match nearby.runs.len() as u32 == task.runs_count {
            true => no_run(Finding::NoFireTime, "the task is not a schedule, and no run was due"),
            false => unknown("the task is not a schedule, and not all of its runs were read"),
        });
    }
    let minute = nearby.minute();
    if let Some(all) = calendars::read(reader, task.recurrence.as_ref()).await? {
        let is_overdue = task.next_run_at.is_some_and(|next| next < minute.end);
        let obstacle = calendars::obstacle(question, &all).filter(|_| is_overdue);
        if let Some(why) = obstacle.or_else(|| calendars::planned_move(question, &all, &minute)) {
            return Ok(no_run(Finding::Calendar, &why));
        }
    }
    let window = Window { from: minute.start, to: minute.end, limit: evidence::ROWS };
    reader.leaders(window).await?;
    let edits = Edits::read(reader, minute.start).await?;
    let Some((revision, recurrence)) =
        edits.spec_at(reader, at).and_then(|spec| Some((spec.revision, spec.recurrence?)))
    else {
        return Ok(unknown("the schedule was edited, and history does not show its rule then"));
    };
    let is_in_force =
        |time: &Timestamp| edits.spec_at(reader, *time).is_some_and(|it| it.revision == revision);
    // An interval without a start is anchored by any of its fire times.
    let fires = nearby.fires().map(|run| run.map(|run| run.view.scheduled_for));
    let anchor = fires.into_iter().chain([task.next_run_at]).flatten().find(is_in_force);
    let details = &recurrence.details;
    // The rule counts only from when it was set until it was replaced.
    let mut period = minute;
    for time in edits.of_fire_times().map(|entry| entry.at).chain([task.created_at]) {
        match time <= at {
            true => period.start = period.start.max(time.plus_micros(1)),
            false => period.end = period.end.min(time),
        }
    }
    if calendars::moves(recurrence) {
        return by_calendars(reader, nearby, recurrence, &period).await;
    }
    let fire = match fire_in(recurrence, details, anchor, &period) {
        _ if details.from_finish => None,
        Ok(fire) => fire,
        Err(why) => return Ok(unknown(why)),
    };
    // Like a run, the fire time is the minute's last one up to `at`, or else its first.
    let next = |fire: &Timestamp| {
        let rest = fire.plus_micros(1)..period.end.min(at.plus_micros(1));
        fire_in(recurrence, details, anchor, &rest).ok().flatten()
    };
    let fire = core::iter::successors(fire, next).take(FIRES_PER_MINUTE_MAX).last();
    if fire.is_none() && !details.from_finish {
        return no_fire_time(reader, nearby, recurrence).await;
    }
    missing_fire(reader, nearby, fire).await
}

/// Explains a period without a run, of a rule whose calendars decide on which days it fires.
async fn by_calendars<S: Source>(
    reader: &mut Reader<'_, S>,
    nearby: &Nearby,
    recurrence: &Recurrence,
    period: &Range<Timestamp>,
) -> Result<Found, S::Error> {
    let (question, at) = (reader.question, nearby.at);
    let all = calendars::read(reader, Some(recurrence)).await?;
    let change = calendars::last_change(reader, recurrence, all.as_ref(), at).await?;
    let found = match calendars::verdict(question, recurrence, all.as_ref(), period, at) {
        Verdict::Unknown => return Ok(unknown("the rule's calendars or time zone are missing")),
        Verdict::Fires(fire) => missing_fire(reader, nearby, Some(fire)).await?,
        // By earlier dates, one of the missing runs may have been due then.
        _ if !change.is_empty() && !nearby.is_complete(question.task.runs_count) => {
            unknown("history lacks some runs of that time")
        }
        Verdict::NoFireTime => no_fire_time(reader, nearby, recurrence).await?,
        Verdict::Moves(to, moved) => {
            let why =
                calendars::undone_move(reader, period.start, to).await?.unwrap_or_else(|| {
                    format!("history has no record of that move{}", previous_run(question, nearby))
                });
            no_run(Finding::Calendar, &format!("by the current calendars, {moved}, but {why}"))
        }
        Verdict::Removed(why) => {
            let previous = previous_run(question, nearby);
            no_run(Finding::Calendar, &format!("by the current calendars, {why}{previous}"))
        }
    };
    Ok(match found {
        Found::Nothing(finding, summary) => Found::Nothing(finding, summary + &change),
        Found::Run(run, note) if !change.is_empty() => {
            Found::Run(run, format!("by the current calendars, {note}"))
        }
        run @ Found::Run(..) => run,
    })
}

/// Explains a fire time without a run of its own. `fire` is `None` for an interval that counts from
/// the end of a run, which has no fixed fire times.
async fn missing_fire<S: Source>(
    reader: &mut Reader<'_, S>,
    nearby: &Nearby,
    fire: Option<Timestamp>,
) -> Result<Found, S::Error> {
    let (question, at) = (reader.question, fire.unwrap_or(nearby.at));
    let time = question.zoned(at);
    let is_complete = nearby.is_complete(question.task.runs_count);
    // A reason continues after `;` if the run also stands for the fire times that followed it.
    if let [Some(run), _] = nearby.fires()
        && run.view.status == TaskStatus::Skipped
        && run.view.reason.contains(';')
        && run.view.finished_at >= Some(at)
        && nearby.fires()[1].is_none_or(|next| at < next.view.scheduled_for)
        && is_complete
    {
        reader.outline.skipped_with = Some(at);
        let note = format!("the fire time {time} was skipped with earlier ones: ");
        return Ok(Found::Run(run.clone(), note));
    }
    // The fire time can be later in the minute than the time that was asked about.
    if let Some(end) = question.task.finished_at.filter(|end| *end < at) {
        return Ok(no_run(Finding::Ended, &ended(question, end)));
    }
    if at > question.now {
        return Ok(no_run(Finding::NotStarted, &format!("the next fire time is {time}")));
    }
    let window = Window { from: at, to: at, limit: evidence::ROWS };
    let actions = [AuditAction::Cancel, AuditAction::Resume];
    let stops = reader.task_audit(&actions, window).await?.rows;
    // The cancel of a single run has a detail. A cancelled schedule that runs by a trigger can be
    // edited, and new fire times reactivate it.
    if let Some(row) = stops.iter().rfind(|row| row.entry.at <= at)
        && row.entry.action == AuditAction::Cancel
        && row.entry.detail.is_empty()
        && nearby.fires()[0].is_none_or(|run| run.view.scheduled_for <= row.entry.at)
        && is_complete
        && reader.has_changes(row.number, LIVE)
        && !Edits::read(reader, row.entry.at).await?.change_fire_times(row.number, at)
    {
        let (by, time) = (question.by(&row.entry.by), question.zoned(row.entry.at));
        return Ok(no_run(Finding::Ended, &format!("the task was cancelled{by} at {time}")));
    }
    let pauses = [
        Evidence::cluster_pauses(reader, window).await?,
        Evidence::task_pauses(reader, window).await?,
    ];
    if let Some(pause) = pauses.iter().find_map(|pauses| pauses.at(reader, at, LIVE)) {
        let why = format!("since {}, {}", question.zoned(pause.from), pause.message());
        return Ok(no_run(Finding::Paused, &why));
    }
    reader.outline.missing_fire = fire;
    let doubted = pauses.iter().find_map(|pauses| pauses.doubted_at(reader, at, LIVE));
    let doubt = doubted.map_or_else(String::new, |pause| {
        format!("; at {}, {}, and {}", question.zoned(pause.from), pause.message(), Doubt::PauseEnd)
    });
    Ok(match fire {
        None if !is_complete => unknown(&format!("history lacks some runs of that time{doubt}")),
        None if doubted.is_some() => unknown(&format!("history has no run of that time{doubt}")),
        None => no_run(
            Finding::NoFireTime,
            "the period counts from the end of the previous run, and none was due",
        ),
        Some(_) => {
            unknown(&format!("the rule has the fire time {time}, but history has no run{doubt}"))
        }
    })
}

/// Explains why the rule in force has no fire time in the minute.
async fn no_fire_time<S: Source>(
    reader: &mut Reader<'_, S>,
    nearby: &Nearby,
    recurrence: &Recurrence,
) -> Result<Found, S::Error> {
    let (question, at, minute) = (reader.question, nearby.at, nearby.minute());
    let answer = |finding, why| Ok(Found::Nothing(finding, format!("no fire time then: {why}")));
    let details = &recurrence.details;
    let start = match recurrence.rule {
        RecurrenceRule::Every { start, .. } => start,
        RecurrenceRule::Cron { .. } => details.starts_at,
    };
    if let Some(start) = start.filter(|start| *start > at) {
        let why = format!("the schedule was set to start at {}", question.zoned(start));
        return answer(Finding::NotStarted, why);
    }
    if let Some(end) = details.ends_at.filter(|end| *end < at) {
        return answer(Finding::Ended, format!("the schedule ended at {}", question.zoned(end)));
    }
    let every_day = ScheduleDetails { except: alloc::vec::Vec::new(), ..details.clone() };
    if let (Ok(None), Ok(Some(_))) = (
        fire_in(recurrence, details, None, &minute),
        fire_in(recurrence, &every_day, None, &minute),
    ) {
        return answer(Finding::ExcludedDate, "the schedule excludes that date".into());
    }
    if let Some(why) = dst_gap(question, &recurrence.rule, &minute) {
        return answer(Finding::DstGap, why);
    }
    let edits = Edits::read(reader, at.plus_micros(-EDITED_WITHIN_MICROS)).await?;
    for entry in edits.rows().rev().map(|row| &row.entry).filter(|entry| entry.at <= at) {
        let Some((before, after)) = entry.before.as_ref().zip(entry.after.as_ref()) else { break };
        let (before, after) = (&before.recurrence, &after.recurrence);
        let fires = |it: &Recurrence| fire_in(it, &it.details, None, &minute);
        let had_fire = !calendars::moves(before) && matches!(fires(before), Ok(Some(_)));
        if had_fire && !matches!(fires(after), Ok(Some(_))) {
            let (what, time) = (difference(before, after), question.zoned(entry.at));
            let who = question.actor(&entry.by).unwrap_or("an edit".into());
            return answer(Finding::Edited, format!("{who} changed {what} at {time}"));
        }
    }
    reader.outline.rule = Some(recurrence.rule.clone());
    reader.outline.previous_run = nearby.fires()[0].map(|run| run.view.run);
    let (rule, previous) = (words::rule(&recurrence.rule), previous_run(question, nearby));
    answer(Finding::NoFireTime, format!("the rule was {rule}{previous}"))
}

fn previous_run(question: &Question<'_>, nearby: &Nearby) -> String {
    let previous = nearby.fires()[0].map(|run| {
        format!("; run {} was due at {}", run.view.run, question.zoned(run.view.scheduled_for))
    });
    previous.unwrap_or_default()
}

/// Describes a local time that a spring gap skipped or moved, if parsing it gives this minute.
fn dst_gap(
    question: &Question<'_>,
    rule: &RecurrenceRule,
    minute: &Range<Timestamp>,
) -> Option<String> {
    let RecurrenceRule::Cron { expr, zone, gap, fold } = rule else { return None };
    let calendars =
        expr.split(';').filter_map(|it| CronSchedule::parse(it, zone, *gap, *fold).ok());
    // Nearly all gaps last an hour, and the rest at most two.
    let after = minute.start.plus_micros(-DAY_MICROS / 12 - 1);
    calendars.into_iter().find_map(|calendar| {
        let fires = calendar.annotated(after).take_while(|fire| fire.at < minute.end);
        fires.filter(|fire| fire.mark.is_some()).find_map(|fire| {
            let (local, outcome) = match fire.named {
                Some(named) => (named, format!("it moved to {}", question.time(fire.at))),
                None if fire.reading.abbreviation.is_empty() => {
                    (fire.reading.local, "`dst_gap` skips it".into())
                }
                None => return None,
            };
            let parsed = parse_time("at", &local, Some(zone)).ok()?;
            let local = local.replace('T', " ");
            minute.contains(&parsed).then(|| {
                format!("{local} did not exist in {zone} because clocks moved forward; {outcome}")
            })
        })
    })
}

/// What an edit of the fire times changed.
fn difference(before: &Recurrence, after: &Recurrence) -> String {
    let (old, new) = (words::rule(&before.rule), words::rule(&after.rule));
    match (&before.rule, &after.rule) {
        _ if old != new => format!("{old} to {new}"),
        (RecurrenceRule::Cron { zone: old, .. }, RecurrenceRule::Cron { zone: new, .. })
            if old != new =>
        {
            format!("the time zone {old} to {new}")
        }
        _ => format!("the start, end or exceptions of {old}"),
    }
}
