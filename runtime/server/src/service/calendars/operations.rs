//! Lists, reads, stores and deletes calendars.

use dtask_client::api::{ApiError, Reason, when};
use dtask_core::api::{Mutation, Request};
use dtask_core::namespace;
use dtask_core::spec::calendars::Calendars;
use dtask_core::spec::qualify::check_qualified_id;
use dtask_core::state::SetCalendar;
use dtask_proto::v1;

use crate::convert::calendars;
use crate::convert::spec::invalid_fields;
use crate::service::replies::CalendarSet;
use crate::service::{Api, NotServed, op};

impl Api {
    pub(in crate::service) async fn list_calendars(
        &self,
        _: v1::ListCalendarsRequest,
    ) -> Result<v1::ListCalendarsResponse, ApiError> {
        let set = self.calendar_set().await?;
        let visible = set.calendars.iter().filter(|(name, _)| self.context.check_id(name).is_ok());
        let listed = visible.map(|(name, it)| self.with_uses(calendars::summary(name, it), &set));
        Ok(v1::ListCalendarsResponse { calendars: listed.collect() })
    }

    pub(in crate::service) async fn calendar(
        &self,
        v1::GetCalendarRequest { name }: v1::GetCalendarRequest,
    ) -> Result<v1::Calendar, ApiError> {
        self.check_calendar_name(&name)?;
        let set = self.calendar_set().await?;
        Ok(self.with_uses(named(&set.calendars, &name)?, &set))
    }

    pub(in crate::service) async fn put_calendar(
        &self,
        mut request: v1::PutCalendarRequest,
    ) -> Result<v1::Calendar, ApiError> {
        let given = request.calendar.get_or_insert_default();
        self.qualify(&mut [&mut given.name]);
        self.check_calendar_name(&given.name)?;
        self.take_turn().await;
        let (name, calendar) = (given.name.clone(), calendars::check(given, when::now())?);
        let calendar = Some(calendar);
        let change =
            SetCalendar { name: name.as_str().into(), calendar, revision: request.revision };
        let stored = self.set_calendar(change).await.and_then(|it| Ok(named(&it, &name)?));
        self.or_forward::<op::PutCalendar>(stored, request).await
    }

    pub(in crate::service) async fn delete_calendar(
        &self,
        v1::DeleteCalendarRequest { name }: &v1::DeleteCalendarRequest,
    ) -> Result<v1::Calendar, NotServed> {
        self.check_calendar_name(name)?;
        let deleted = named(&self.calendars(false).await?, name)?;
        let change = SetCalendar { name: name.as_str().into(), calendar: None, revision: None };
        self.set_calendar(change).await?;
        Ok(deleted)
    }

    fn check_calendar_name(&self, name: &str) -> Result<(), ApiError> {
        check_qualified_id("name", name).map_err(|error| invalid_fields(&[error]))?;
        self.context.check_id(name)
    }

    async fn calendar_set(&self) -> Result<CalendarSet, ApiError> {
        self.ask_local(Request::Calendars { with_uses: true, stale: false }).await
    }

    /// Returns the calendar that the change has stored, if any.
    async fn set_calendar(&self, change: SetCalendar) -> Result<Calendars, NotServed> {
        let name = change.name.clone();
        let request = Request::Mutate(Mutation::SetCalendar(Box::new(change)));
        match self.ask::<CalendarSet>(request).await {
            Err(NotServed::Refused(mut error))
                if error.reason() == Some(Reason::RevisionMismatch) =>
            {
                error.0.detail = revision_mismatch(&name);
                Err(error.into())
            }
            reply => Ok(reply?.calendars),
        }
    }

    /// Adds the calendar's schedules. Only a caller that can read its whole namespace gets their ids.
    fn with_uses(&self, mut calendar: v1::Calendar, set: &CalendarSet) -> v1::Calendar {
        let Some(used) = set.uses.get(calendar.name.as_str()) else { return calendar };
        calendar.schedule_count = used.count;
        if self.context.check_whole_namespace(namespace::of(&calendar.name)).is_ok() {
            calendar.schedules = used.tasks.iter().map(ToString::to_string).collect();
        }
        calendar
    }
}

/// The message for a change whose condition on the calendar's revision does not hold.
pub(crate) fn revision_mismatch(name: &str) -> String {
    format!(
        "calendar {name:?} was created, changed or deleted since you read it, so it was left as it \
         is; read it again, then repeat your change"
    )
}

fn named(calendars: &Calendars, name: &str) -> Result<v1::Calendar, ApiError> {
    let stored = calendars.get(name).ok_or_else(|| ApiError::not_found("calendar", name))?;
    Ok(calendars::view(name, stored))
}
