//! The time at which a schedule's next success is due, so that one alert rule fits every period.

use dtask_core::spec::ReasonCode;
use dtask_core::spec::schedule::{FireTimes, ParsedRule};
use dtask_core::state::view::{RunView, TaskStatus, TaskView};
use dtask_core::time::Timestamp;

use crate::service::calendars::CalendarsNow;

/// The first open fire time that no success has followed. It is in the future while the schedule is
/// healthy, and `None` if the schedule has ended.
pub(super) fn success_due(task: &TaskView, calendars: &CalendarsNow) -> Option<Timestamp> {
    let recurrence = task.recurrence.as_ref().filter(|_| task.finished_at.is_none())?;
    let Some(run) = task.last_run.as_ref().filter(|run| run.status != TaskStatus::Succeeded) else {
        return calendars.next_open_at(task).or(task.next_run_at);
    };
    if let Some(fires) = calendars.fires(task) {
        let names = recurrence.details.calendar.iter().flat_map(|rule| &rule.names);
        let edits = names.filter_map(|name| Some(calendars.all.get(name)?.updated_at));
        let edited = edits.chain(task.edited_at).max();
        let mut fires = match task.last_success_at.max(excused_through(task, run, edited)) {
            Some(after) if after >= task.created_at => fires.after(after),
            Some(_) | None => fires.starting(task.created_at),
        };
        // An edit that closes the day of a failure must not hide the failure.
        let failed = task.failing_since().filter(|since| Some(*since) < edited);
        return fires.next_open(Timestamp::MAX).map(|fire| fire.at).into_iter().chain(failed).min();
    }
    // The schedule no longer has the calendar that closed its latest fire time.
    if task.consecutive_failures == 0 && run.reason_code() == Some(ReasonCode::Closed) {
        return task.next_run_at;
    }
    let clockwork = ParsedRule::new(&recurrence.rule).ok()?;
    let clock = FireTimes::new(&clockwork, &recurrence.details);
    match (task.last_success_at, &clockwork) {
        (None, _) => clock.first(task.created_at),
        (Some(success), ParsedRule::Every { period, .. }) if recurrence.details.from_finish => {
            Some(success.plus_micros(*period))
        }
        (Some(success), _) => {
            clock.next_after(task.next_run_at.unwrap_or(run.scheduled_for), success)
        }
    }
}

/// The time up to which no fire time counts as missed, if nothing shows a problem. Fire times before
/// an edit may have been closed then, as when a freeze is lifted by deleting its window.
fn excused_through(task: &TaskView, run: &RunView, edited: Option<Timestamp>) -> Option<Timestamp> {
    let latest = match run.reason_code() {
        _ if task.consecutive_failures > 0 => return None,
        Some(ReasonCode::Closed) => run.scheduled_for,
        _ if !run.status.is_terminal() => run.scheduled_for.plus_micros(-1),
        Some(_) | None => return None,
    };
    edited.min(Some(latest))
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use dtask_core::id::RunNumber;
    use dtask_core::spec::TaskDraft;
    use dtask_core::state::view::RunCause;

    use super::*;

    fn hour(hour: i64) -> Timestamp {
        Timestamp::from_seconds(hour * 3_600)
    }

    /// The due time of an hourly schedule whose latest run fired at 9:00.
    fn due(last_run: Option<TaskStatus>, last_success_at: Option<Timestamp>) -> Option<Timestamp> {
        let draft =
            TaskDraft { id: "a", kind: "a", cron: Some("0 * * * *"), ..TaskDraft::default() };
        let dtask_core::spec::Schedule::Recurring(recurrence) =
            draft.check().expect("valid").schedule
        else {
            panic!("a cron expression makes a schedule")
        };
        let last_run = last_run.map(|status| RunView {
            run: RunNumber(9),
            cause: RunCause::Schedule,
            scheduled_for: hour(9),
            moved_from: None,
            status,
            reason: "".into(),
            attempts: 1,
            retry_of: None,
            token: None,
            started_at: None,
            finished_at: None,
        });
        let task = TaskView {
            recurrence: Some(*recurrence),
            last_run,
            last_success_at,
            next_run_at: Some(hour(10)),
            ..crate::service::tests::task(TaskStatus::Waiting)
        };
        success_due(&task, &CalendarsNow::default())
    }

    #[test]
    fn success_is_due_at_the_first_fire_time_after_the_last_success() {
        let after = |fire| Some(hour(fire).plus_micros(5));
        assert_eq!(due(None, None), Some(hour(10)));
        assert_eq!(due(Some(TaskStatus::Succeeded), after(9)), Some(hour(10)));
        assert_eq!(due(Some(TaskStatus::Running), after(8)), Some(hour(9)));
        assert_eq!(due(Some(TaskStatus::Failed), after(3)), Some(hour(4)));
        assert_eq!(due(Some(TaskStatus::Skipped), after(3)), Some(hour(4)));
        assert_eq!(due(Some(TaskStatus::Failed), None), Some(hour(1)));
    }
}
