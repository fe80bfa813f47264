//! Refuses a new schedule that has no future fire time. The state machine would create it and finish
//! it at once, and its id would then conflict with the corrected submit.

use dtask_client::api::{ApiError, Reason};
use dtask_core::limits;
use dtask_core::spec::calendars::CalendarFires;
use dtask_core::spec::schedule::{FireTimes, ParsedRule};
use dtask_core::spec::{NewTask, Schedule};
use tonic::Code;

use crate::convert::spec::refuse_empty_schedule;
use crate::service::Api;

impl Api {
    /// Fails with `TERMINAL` if the task's fire times have all passed. A client that declares its
    /// schedules relies on that reason. A follower leaves the check to the leader.
    pub(super) async fn check_will_fire(&self, task: &NewTask) -> Result<(), ApiError> {
        let Schedule::Recurring(recurrence) = &task.schedule else { return Ok(()) };
        if !self.status.is_leader() {
            return Ok(());
        }
        // Boxed, so that the future of a plain task's request does not grow.
        Box::pin(async {
            let now = self.local_view().await?.now;
            let calendars = match recurrence.details.calendar {
                Some(_) => Some(self.calendars(true).await?),
                None => None,
            };
            let has_none = |rule: ParsedRule| match &calendars {
                None => FireTimes::new(&rule, &recurrence.details).first(now).is_none(),
                // The leader reports a missing calendar.
                Some(all) => CalendarFires::new(recurrence, &rule, all)
                    .is_some_and(|fires| fires.starting(now).peek().is_none()),
            };
            if !ParsedRule::new(&recurrence.rule).is_ok_and(has_none) {
                return Ok(());
            }
            // While the id is taken, the submit creates nothing: it is a repeat or a conflict.
            let is_taken = self.read_task(&task.id, true).await.is_ok_and(|stored| {
                stored.finished_at.is_none_or(|at| now.since(at) < limits::DEDUP_WINDOW)
            });
            if is_taken {
                return Ok(());
            }
            refuse_empty_schedule(task)?;
            let detail = format!(
                "schedule {} will never fire, because it has no fire time after {now}; correct its \
                 ends_at or its cron expression",
                task.id
            );
            Err(ApiError::new(Code::FailedPrecondition, Reason::Terminal, detail))
        })
        .await
    }
}
