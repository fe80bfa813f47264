//! Applies calendars to the schedules that other operations describe.

use dtask_client::api::ApiError;
use dtask_core::api::Request;
use dtask_core::spec::calendars::{CalendarFires, Calendars};
use dtask_core::spec::schedule::ParsedRule;
use dtask_core::state::view::TaskView;
use dtask_core::time::Timestamp;
use dtask_proto::v1;

use crate::convert::calendars;
use crate::service::Api;
use crate::service::replies::CalendarSet;

impl Api {
    /// All calendars, whether or not the caller may read them.
    pub(in crate::service) async fn calendars(&self, stale: bool) -> Result<Calendars, ApiError> {
        let request = Request::Calendars { with_uses: false, stale };
        Ok(self.ask_local::<CalendarSet>(request).await?.calendars)
    }

    /// The calendars for tasks that were just read. It costs nothing unless one of them names some.
    pub(in crate::service) async fn calendars_for(
        &self,
        tasks: &[TaskView],
    ) -> Result<CalendarsNow, ApiError> {
        if !tasks.iter().any(has_calendars) {
            return Ok(CalendarsNow::default());
        }
        // Boxed, so that the future of a plain task's request does not grow.
        Box::pin(async {
            Ok(CalendarsNow { all: self.calendars(true).await?, now: self.local_view().await?.at })
        })
        .await
    }

    /// The task as the API shows it, with its position and, if its next fire time is closed, the
    /// next open one.
    /// `calendars` keeps them for the further tasks of a page.
    pub(in crate::service) async fn with_next_open(
        &self,
        view: TaskView,
        calendars: &mut CalendarsNow,
    ) -> Result<v1::Task, ApiError> {
        if calendars.all.is_empty() {
            *calendars = self.calendars_for(std::slice::from_ref(&view)).await?;
        }
        let next_open = calendars.next_open_at(&view);
        let position = calendars::position::write(&view.progress.position);
        let mut task = crate::convert::views::task(view);
        task.calendar_position = position;
        task.next_open_at = next_open.map(Timestamp::as_micros);
        Ok(task)
    }
}

pub(in crate::service) fn has_calendars(task: &TaskView) -> bool {
    task.recurrence.as_ref().is_some_and(|it| it.details.calendar.is_some())
}

/// The calendars with which tasks are described.
#[derive(Debug, Default)]
pub(in crate::service) struct CalendarsNow {
    pub(in crate::service) all: Calendars,
    /// The replicated time, by which the leader plans.
    pub(in crate::service) now: Timestamp,
}

impl CalendarsNow {
    /// A schedule's fire times, not yet placed. `None` if it has no calendars, or if one of them or
    /// its time zone is unknown.
    pub(in crate::service) fn fires(&self, task: &TaskView) -> Option<CalendarFires> {
        let recurrence = task.recurrence.as_ref().filter(|_| has_calendars(task))?;
        CalendarFires::new(recurrence, &ParsedRule::new(&recurrence.rule).ok()?, &self.all)
    }

    /// Those fire times from the next one on. `None` if the calendars' dates end too early for it.
    pub(in crate::service) fn upcoming(&self, task: &TaskView) -> Option<CalendarFires> {
        let fires = self.fires(task)?.resumed(task.next_run_at?, &task.progress.position);
        let fires = fires.replan(self.now, None);
        let is_held = fires
            .dates_end()
            .zip(fires.peek())
            .is_some_and(|(end, next)| next >= end.from || end.holds(next, self.now));
        (!is_held).then_some(fires)
    }

    /// The first open fire time of a schedule whose next one is closed.
    pub(in crate::service) fn next_open_at(&self, task: &TaskView) -> Option<Timestamp> {
        let mut fires = self.upcoming(task)?;
        fires.closure(task.next_run_at?)?;
        Some(fires.next_open(Timestamp::MAX)?.at)
    }
}
