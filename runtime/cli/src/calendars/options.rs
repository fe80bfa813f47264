//! The options with which a schedule names calendars, shared by `dtask submit`, `dtask task update`
//! and `dtask cron next`.

use clap::Args;
use dtask_core::spec::FieldError;
use dtask_proto::v1;

use crate::help::SCHEDULE;
use crate::task::parse::enum_value;

/// The options for a task's `calendars`, `on_closed` and `business_day`.
#[derive(Args, Clone, Debug)]
pub(crate) struct CalendarOptions {
    /// Business calendar for the cron expression (repeatable). A fire time is closed if any of the
    /// calendars closes it
    #[arg(long, value_name = "NAME", value_delimiter = ',', help_heading = SCHEDULE)]
    calendar: Vec<String>,
    /// Policy for a closed fire time: skip, or move it to the next or previous open day [default:
    /// skip]
    #[arg(long, value_name = "RULE", help_heading = SCHEDULE)]
    on_closed: Option<String>,
    /// Fire only on this business day of each month, where 3 is the third and -1 the last (requires
    /// --calendar)
    #[arg(long, value_name = "N", allow_negative_numbers = true, help_heading = SCHEDULE)]
    business_day: Option<i32>,
}

impl CalendarOptions {
    /// The flag of the first option that is set.
    pub(crate) fn first_given(&self) -> Option<&'static str> {
        let given = [
            ("--calendar", !self.calendar.is_empty()),
            ("--on-closed", self.on_closed.is_some()),
            ("--business-day", self.business_day.is_some()),
        ];
        given.into_iter().find(|(_, given)| *given).map(|(name, _)| name)
    }

    pub(crate) fn add_to(&self, spec: v1::TaskSpec) -> Result<v1::TaskSpec, FieldError> {
        Ok(v1::TaskSpec {
            calendars: self.calendar.clone(),
            on_closed: enum_value::<v1::OnClosed>("on_closed", self.on_closed.as_ref())?,
            business_day: self.business_day,
            ..spec
        })
    }
}
