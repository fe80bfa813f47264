//! Plans changes of calendars and edits of the schedules that name them (P20.1).

use alloc::boxed::Box;
use alloc::format;
use alloc::vec::Vec;
use core::time::Duration;

use super::replies::{refused, require_level};
use crate::api::{Rejection, Reply};
use crate::effect::Effect;
use crate::id::{RecordRef, Ticket};
use crate::leader::Leader;
use crate::leader::origin::Origin;
use crate::limits;
use crate::machine::Outbox;
use crate::member::LEVEL_3;
use crate::spec::Recurrence;
use crate::spec::calendar::{CalendarFires, Position};
use crate::state::{Applied, Command, Refusal, SetCalendar, State};
use crate::time::Timestamp;

/// A run that starts less than this much later than a moved one takes its place.
const DAY: Duration = Duration::from_secs(86_400);

impl Leader {
    pub(super) fn plan_calendar(
        &mut self,
        at: Timestamp,
        ticket: Ticket,
        change: Box<SetCalendar>,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        if let Err(why) = require_level("a calendar", LEVEL_3, state) {
            return out.push(Effect::reject(ticket, why));
        }
        let origin = Origin::Calendar { ticket, name: change.name.clone() };
        self.drafts.push(at, &Command::SetCalendar(change), origin);
    }

    /// P20.5: the next fire time and position of a schedule that has or gets calendars, after an edit
    /// of its fire times. Fails if the edit would drop or repeat a run that has moved.
    pub(super) fn edit_with_calendars(
        &mut self,
        (new, current): (&Recurrence, &Recurrence),
        target: RecordRef,
        at: Timestamp,
        state: &State,
    ) -> Result<(Option<Timestamp>, Position), Rejection> {
        // The due fire times run, or are recorded as skipped, before the edit applies.
        let mut before = self.firing.stored_fires(target, state).map(|it| it.replan(at, Some(at)));
        before.iter_mut().for_each(|fires| fires.skip_through(at));
        let late: Vec<_> = before.iter().flat_map(|fires| fires.late(at)).collect();
        let is_monthly =
            |it: &Recurrence| Some(it.details.calendar.as_ref()?.business_day.is_some());
        // The occurrences before a future start count as consumed, so they would stay excluded.
        let start = current.details.starts_at.filter(|start| *start > at);
        let carries = is_monthly(new) == is_monthly(current)
            && start.is_none_or(|start| new.details.starts_at == Some(start));
        let old = before.as_ref().map(CalendarFires::position).or(state.position(target));
        let old = old.filter(|_| carries).cloned().unwrap_or_default();
        let first_late = late.iter().map(|(day, _)| *day).min().filter(|_| carries);
        let (next, position) = match new.details.calendar {
            Some(_) => self
                .firing
                .start_with_calendars(new, state, |it| it.edited(at, &old, first_late))?,
            None => (self.firing.first(new, at), Position::default()),
        };
        let dropped = late.iter().map(|(_, planned)| *planned).max();
        let dropped = dropped.filter(|planned| {
            // A closed fire time is skipped, so it cannot take the place of that run.
            let fires = next.zip(self.firing.calendar_fires(new, state));
            let open =
                fires.and_then(|(next, it)| it.resumed(next, &position).next_open(Timestamp::MAX));
            open.map(|fire| fire.at).or(next).is_some_and(|next| next >= *planned + DAY)
        });
        let ahead = before.and_then(|fires| fires.ahead(at));
        let repeated =
            ahead.filter(|last| position.is_empty() && next.is_some_and(|it| it <= *last));
        let (what, until) = match (dropped, repeated) {
            (Some(planned), _) => ("drop a run that has moved to", planned),
            (None, Some(last)) => ("repeat a run that has moved ahead of", last),
            (None, None) => return Ok((next, position)),
        };
        let detail = format!(
            "this edit would {what} {until}; repeat the edit after that time or, if you accept \
             that, delete the task and submit it again"
        );
        Err(Rejection::Invalid { field: "on_closed".into(), detail: detail.into() })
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
                "the limit of {} calendars or of {} dates and windows in all is reached, or a tenth \
                 of either in the namespace; delete calendars or past dates",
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
