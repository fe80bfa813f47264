//! Plans changes of calendars and edits of the schedules that name them (P20.1).

use alloc::boxed::Box;
use alloc::format;

use crate::api::{Rejection, Reply};
use crate::id::{RecordRef, Ticket};
use crate::leader::Leader;
use crate::leader::origin::Origin;
use crate::leader::requests::replies::refused;
use crate::limits;
use crate::spec::Recurrence;
use crate::spec::calendars::{Position, ScheduleEdit};
use crate::state::{Applied, Command, Refusal, SetCalendar, State};
use crate::time::Timestamp;

impl Leader {
    /// Proposes a change of a calendar. [`calendar_reply`] answers it once it is applied.
    pub(in crate::leader) fn plan_calendar(
        &mut self,
        at: Timestamp,
        ticket: Ticket,
        change: Box<SetCalendar>,
    ) {
        let origin = Origin::Calendar { ticket, name: change.name.clone() };
        self.drafts.push(at, &Command::SetCalendar(change), origin);
    }

    /// The next fire time and position of a schedule that has or gets calendars, after an edit of
    /// its fire times (P20.5). Fails if the edit would drop or repeat a run that has moved.
    pub(in crate::leader) fn edit_with_calendars(
        &mut self,
        (new, current): (&Recurrence, &Recurrence),
        target: RecordRef,
        at: Timestamp,
        state: &State,
    ) -> Result<(Option<Timestamp>, Position), Rejection> {
        let before = self.firing.stored_fires(target, state);
        let edit = ScheduleEdit::new((new, current), before, state.position(target), at);
        let (next, position) = match new.details.calendar {
            Some(_) => self.firing.start_with_calendars(new, state, |it| edit.place(it))?,
            None => (self.firing.first(new, at), Position::default()),
        };
        edit.check(next, &position, || self.firing.calendar_fires(new, state))
            .map_err(|why| Rejection::Invalid { field: "on_closed".into(), detail: why.into() })?;
        Ok((next, position))
    }
}

/// The reply to a change of the calendar `name`.
pub(in crate::leader) fn calendar_reply(name: Box<str>, answer: Applied, state: &State) -> Reply {
    let stored = state.calendars().get(&name);
    let rejection = match answer {
        Applied::Refused(Refusal::RevisionMismatch) => {
            Rejection::Revision { is: stored.map_or(0, |it| it.revision) }
        }
        Applied::Refused(Refusal::CalendarInUse) => {
            Rejection::CalendarInUse(state.calendar_uses().remove(&name).unwrap_or_default())
        }
        Applied::Refused(Refusal::Full) => {
            let what = format!(
                "the limit of {} calendars or of {} dates and windows in all is reached, or a \
                 tenth of either in the namespace; delete calendars or past dates",
                limits::CALENDARS_MAX,
                limits::CALENDAR_ENTRIES_MAX
            );
            Rejection::full(what, 10_000)
        }
        Applied::Refused(refusal) => return refused(&name, refusal, None, state),
        _ => {
            let calendars = stored.cloned().map(|stored| (name, stored)).into_iter().collect();
            return Reply::Calendars { calendars, uses: Default::default() };
        }
    };
    Reply::Rejected(rejection)
}
