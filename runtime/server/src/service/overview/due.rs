//! The time at which a schedule's next success is due, so that one alert rule fits every period.

use dtask_core::spec::schedule::{FireTimes, ParsedRule};
use dtask_core::state::view::{TaskStatus, TaskView};
use dtask_core::time::Timestamp;

/// The first fire time that no success has followed. It is in the future while the schedule is
/// healthy, and `None` if the schedule has ended.
pub(super) fn success_due(task: &TaskView) -> Option<Timestamp> {
    let recurrence = task.recurrence.as_ref().filter(|_| task.finished_at.is_none())?;
    let Some(run) = task.last_run.as_ref().filter(|run| run.status != TaskStatus::Succeeded) else {
        return task.next_run_at;
    };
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

#[cfg(all(test, not(madsim)))]
mod tests {
    use dtask_core::id::RunNumber;
    use dtask_core::spec::TaskDraft;
    use dtask_core::state::view::{RunCause, RunView};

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
            status,
            reason: "".into(),
            attempts: 1,
            retry_of: None,
            token: None,
            started_at: None,
            finished_at: None,
        });
        success_due(&TaskView {
            recurrence: Some(*recurrence),
            last_run,
            last_success_at,
            next_run_at: Some(hour(10)),
            ..crate::service::tests::task(TaskStatus::Waiting)
        })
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
