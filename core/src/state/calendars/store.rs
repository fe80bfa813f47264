//! Stores and deletes calendars, and keeps schedules from naming one that does not exist (P20.1).

use alloc::format;
use alloc::string::{String, ToString as _};
use alloc::sync::Arc;
use alloc::vec::Vec;

use crate::id::Slot;
use crate::spec::Recurrence;
use crate::spec::calendars::{Calendar, Position, StoredCalendar, WEEKDAYS};
use crate::state::changes::Changes;
use crate::state::{Applied, Refusal, SetCalendar, State};
use crate::{limits, namespace};

/// The most changed dates or windows that an audit entry lists.
const LISTED_MAX: usize = 10;

/// Creates, replaces or deletes a calendar. It edits no schedule: the leader replans them (P20.4).
pub(in crate::state) fn set_calendar(
    state: &mut State,
    command: &SetCalendar,
    changes: &mut Changes,
) -> Result<Applied, Refusal> {
    let SetCalendar { name, calendar, revision } = command;
    State::check_names(name, "")?;
    let stored = state.cluster.calendars.get(name);
    // A client that lost the reply resends the edit with the old revision.
    if stored.map(|it| &it.calendar) == calendar.as_ref() {
        return Ok(Applied::Repeated { live: None });
    }
    let current = stored.map_or(0, |it| it.revision);
    if revision.is_some_and(|revision| revision != current) {
        return Err(Refusal::RevisionMismatch);
    }
    if let Some(calendar) = calendar {
        check_calendar_limits(state, name, calendar)?;
        let (calendar, revision) = (calendar.clone(), current.saturating_add(1));
        let stored =
            StoredCalendar { calendar, revision, updated_at: state.meta.at, end_is_ignored: false };
        state.cluster.calendars.insert(name.clone(), Arc::new(stored));
    } else if state.calendar_users(0).any(|user| user.rule.names.contains(name)) {
        return Err(Refusal::CalendarInUse);
    } else {
        state.cluster.calendars.remove(name);
    }
    changes.calendars_changed = true;
    Ok(Applied::Done)
}

/// Exempts from holds the calendars whose inferred end has passed (P20.6). Their schedules have been
/// running since then, and nobody has stated that the dates end, so an upgrade must not stop them.
pub(in crate::state) fn ignore_passed_ends(state: &mut State) {
    let has_passed = |it: &Calendar| {
        it.covers_until.is_none() && it.runs_out_at().is_some_and(|end| end <= state.meta.at)
    };
    let passed = state.cluster.calendars.iter().filter(|(_, it)| has_passed(&it.calendar));
    let passed: Vec<_> =
        passed.map(|(name, it)| (name.clone(), StoredCalendar::clone(it))).collect();
    for (name, stored) in passed {
        let stored = StoredCalendar { end_is_ignored: true, ..stored };
        state.cluster.calendars.insert(name, Arc::new(stored));
    }
}

/// A namespace may use a tenth of each limit.
fn check_calendar_limits(state: &State, name: &str, calendar: &Calendar) -> Result<(), Refusal> {
    let fits = |share: usize, counts: &dyn Fn(&str) -> bool| {
        let others = state.cluster.calendars.iter().filter(|it| **it.0 != *name && counts(it.0));
        let (count, entries) = others.fold((1, calendar.entries()), |(count, entries), it| {
            (count + 1, entries + it.1.calendar.entries())
        });
        count <= limits::CALENDARS_MAX / share && entries <= limits::CALENDAR_ENTRIES_MAX / share
    };
    let own = namespace::of(name);
    let fits = fits(1, &|_| true) && (own.is_empty() || fits(10, &|it| namespace::of(it) == own));
    if fits { Ok(()) } else { Err(Refusal::Full) }
}

/// Refuses a schedule that names a missing calendar. The leader's check is not enough, because a
/// deletion may have been applied since.
pub(in crate::state) fn check_calendars(
    state: &State,
    recurrence: &Recurrence,
) -> Result<(), Refusal> {
    match recurrence.details.calendar.as_ref().and_then(|it| it.missing(state.calendars())) {
        Some(_) => Err(Refusal::UnknownCalendar),
        None => Ok(()),
    }
}

/// Stores the position of a touched schedule. One without calendars has none.
pub(in crate::state) fn set_position(state: &mut State, slot: Slot, position: &Position) {
    if let Some(schedule) = state.edit(slot).series() {
        let has_calendars = schedule.calendar_rule().is_some();
        schedule.position = if has_calendars { position.clone() } else { Position::default() };
    }
}

/// What an audit entry says about a new version of a calendar. The wording is stored.
pub(in crate::state) fn calendar_difference(state: &State, name: &str, new: &Calendar) -> String {
    let Some(stored) = state.cluster.calendars.get(name) else {
        let (dates, windows) = (new.dates().len(), new.windows().len());
        return format!("revision 1: weekdays {}; dates {dates}; windows {windows}", weekdays(new));
    };
    let old = &stored.calendar;
    let only_in = |verb, one: &Calendar, other: &Calendar| {
        let dates = one.dates().iter().filter(|it| other.dates().binary_search(it).is_err());
        let windows = one.windows().iter().filter(|it| other.windows().binary_search(it).is_err());
        let windows = windows.map(|it| format!("{}/{}", it.from, it.until));
        let mut all = dates.map(|it| it.date.to_string()).chain(windows);
        let listed = all.by_ref().take(LISTED_MAX).collect::<Vec<_>>().join(", ");
        let more = Some(all.count()).filter(|more| *more > 0).map(|it| format!(" and {it} more"));
        (!listed.is_empty()).then(|| format!("{verb} {listed}{}", more.unwrap_or_default()))
    };
    let parts = [
        (old.weekdays != new.weekdays)
            .then(|| format!("weekdays {} -> {}", weekdays(old), weekdays(new))),
        only_in("added", new, old),
        only_in("removed", old, new),
        (old.covers_until != new.covers_until).then(|| "covers_until changed".into()),
        (old.owner != new.owner).then(|| "owner changed".into()),
    ];
    let parts: Vec<_> = parts.into_iter().flatten().collect();
    format!("revision {}: {}", stored.revision.saturating_add(1), parts.join("; "))
}

fn weekdays(calendar: &Calendar) -> String {
    let days = WEEKDAYS.iter().enumerate().filter(|(bit, _)| calendar.weekdays >> bit & 1 == 1);
    days.map(|(_, name)| &name[..3]).collect::<Vec<_>>().join(",")
}
