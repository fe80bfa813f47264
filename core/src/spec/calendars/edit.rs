//! What an edit of a schedule does to the runs that its calendars have moved (P20.5). The leader
//! and dry runs both use these rules.

use alloc::format;
use alloc::string::String;
use core::time::Duration;

use super::day::Day;
use super::fires::CalendarFires;
use super::position::Position;
use crate::spec::Recurrence;
use crate::time::Timestamp;

/// A run that starts less than this much later than a moved one takes its place.
const DAY: Duration = Duration::from_secs(86_400);

/// An edit of the fire times of a schedule that has or gets calendars.
#[derive(Debug)]
pub struct ScheduleEdit {
    at: Timestamp,
    /// The position from which the new rule continues. Empty if the schedule counts as new.
    position: Position,
    /// The base day of the first occurrence that has moved past `at`, if the new rule inherits it.
    late_day: Option<Day>,
    /// The last time to which an occurrence has moved past `at`.
    late_until: Option<Timestamp>,
    /// The last original time after `at` whose run has already started.
    ahead: Option<Timestamp>,
}

impl ScheduleEdit {
    /// `fires` are those of the `current` rule, at its next fire time. `stored` is the position of
    /// a schedule that has none, because it has stopped or lacks a calendar.
    pub fn new(
        (new, current): (&Recurrence, &Recurrence),
        fires: Option<CalendarFires>,
        stored: Option<&Position>,
        at: Timestamp,
    ) -> Self {
        // The due fire times run, or are recorded as skipped, before the edit applies.
        let mut fires = fires.map(|it| it.replan(at, Some(at)));
        fires.iter_mut().for_each(|fires| fires.skip_through(at));
        let late = || fires.iter().flat_map(|fires| fires.late(at));
        // A nominal day stands for a whole month with `business_day`, and for one day without it.
        // A position of one kind would therefore be misread as the other.
        let is_monthly =
            |it: &Recurrence| Some(it.details.calendar.as_ref()?.business_day.is_some());
        // The occurrences before a future start count as consumed, so they would stay excluded.
        let start = current.details.starts_at.filter(|start| *start > at);
        let carries = is_monthly(new) == is_monthly(current)
            && start.is_none_or(|start| new.details.starts_at == Some(start));
        let position = fires.as_ref().map(CalendarFires::position).or(stored);
        Self {
            at,
            position: position.filter(|_| carries).cloned().unwrap_or_default(),
            late_day: late().map(|run| run.base).min().filter(|_| carries),
            late_until: late().map(|run| run.planned).max(),
            ahead: fires.as_ref().and_then(|fires| fires.ahead(at)),
        }
    }

    /// Places the fire times of the new rule.
    pub fn place(&self, fires: CalendarFires) -> CalendarFires {
        fires.edited(self.at, &self.position, self.late_day)
    }

    /// Fails if continuing at `next` and `position` would drop or repeat a run that has moved.
    /// `fires` returns those of the new rule, if it names calendars.
    pub fn check(
        &self,
        next: Option<Timestamp>,
        position: &Position,
        fires: impl FnOnce() -> Option<CalendarFires>,
    ) -> Result<(), String> {
        let Some(next) = next.filter(|_| self.late_until.or(self.ahead).is_some()) else {
            return Ok(());
        };
        let fires = fires().map(|it| it.resumed(next, position));
        let dropped = self.late_until.filter(|planned| {
            // A closed fire time is skipped, so it cannot take the place of that run.
            let open = fires.clone().and_then(|mut it| it.next_open(Timestamp::MAX));
            open.map_or(next, |fire| fire.at) >= *planned + DAY
        });
        // A rule cannot know which runs were early if it has no position, because it moves nothing,
        // or if it does not inherit the old one. Its first occurrence may itself have moved.
        let forgets = position.is_empty() || self.position.is_empty();
        let repeated = self.ahead.filter(|_| forgets).filter(|last| {
            let moved = fires.and_then(|mut it| it.next()?.moved);
            moved.map_or(next, |it| it.first) <= *last
        });
        let (what, until) = match (dropped, repeated) {
            (Some(planned), _) => ("drop a run that has moved to", planned),
            (None, Some(last)) => ("repeat a run that has moved ahead of", last),
            (None, None) => return Ok(()),
        };
        Err(format!(
            "this edit would {what} {until}; repeat the edit after that time or, if you accept \
             that, delete the task and submit it again"
        ))
    }
}
