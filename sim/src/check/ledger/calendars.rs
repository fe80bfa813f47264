//! Models the cluster's calendars: their changes, the schedules that name them (S128), and their
//! troubles (S46).

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use dtask_core::api::{Trouble, TroubleCause, TroubleKind};
use dtask_core::spec::Recurrence;
use dtask_core::spec::calendars::{Calendar, Calendars, StoredCalendar};
use dtask_core::state::{Applied, CalendarUse, Refusal, SetCalendar};
use dtask_core::time::Timestamp;

use super::{Ledger, LedgerRecord};
use crate::check::calendar::{DAY, months};
use crate::check::{Verdict, hold};

/// The most entries with changes of calendars in flight while a client's command is planned.
const IN_FLIGHT_MAX: usize = 12;
/// How long before its dates run out a calendar is reported.
const NOTICE_DAYS: i64 = 60;

/// The calendars after each of the latest entries that changed them, by index, newest first.
#[derive(Clone, Debug)]
pub(super) struct CalendarVersions(VecDeque<(u64, Arc<Calendars>)>);

impl Default for CalendarVersions {
    fn default() -> Self {
        Self([Default::default()].into())
    }
}

impl CalendarVersions {
    pub(super) fn current(&self) -> &Arc<Calendars> {
        &self.0[0].1
    }

    /// Adds a version. It replaces one of the same entry, which no plan can have seen.
    pub(super) fn push(&mut self, index: u64, calendars: Calendars) {
        self.0.retain(|(own, _)| *own != index);
        self.0.truncate(IN_FLIGHT_MAX);
        self.0.push_front((index, calendars.into()));
    }

    /// The versions on which a client's command can have been planned. The leader's own commands
    /// always see the current one (P20.1).
    pub(super) fn recent(&self) -> impl Iterator<Item = &Calendars> {
        self.0.iter().map(|(_, calendars)| &**calendars)
    }
}

fn names(recurrence: &Recurrence) -> &[Box<str>] {
    recurrence.details.calendar.as_ref().map_or(&[], |rule| &rule.names)
}

impl Ledger {
    /// S128: a change applies only to the revision that it names, and a calendar is deleted exactly
    /// if no unfinished schedule names it.
    pub(super) fn s128_calendar_change_is_answered(
        &mut self,
        change: &SetCalendar,
        answer: Applied,
    ) -> Verdict {
        let SetCalendar { name, calendar, revision } = change;
        let held = self.calendars.current().get(name);
        let current = held.map_or(0, |it| it.revision);
        let expected = if held.map(|it| &it.calendar) == calendar.as_ref() {
            Applied::Repeated { live: None }
        } else if revision.is_some_and(|it| it != current) {
            Applied::Refused(Refusal::RevisionMismatch)
        } else if calendar.is_none() && self.users_of(name).next().is_some() {
            Applied::Refused(Refusal::CalendarInUse)
        } else {
            Applied::Done
        };
        hold!("S128", answer == expected, "{change:?} is answered {answer:?}, not {expected:?}");
        if answer == Applied::Done {
            let (mut all, revision) = (Calendars::clone(self.calendars.current()), current + 1);
            all.remove(name);
            all.extend(calendar.clone().map(|calendar| {
                (
                    name.clone(),
                    Arc::new(StoredCalendar {
                        calendar,
                        revision,
                        updated_at: self.at,
                        end_is_ignored: false,
                    }),
                )
            }));
            self.calendars.push(self.index, all);
        }
        Ok(())
    }

    /// Whether the schedule names a calendar that does not exist.
    pub(super) fn lacks_calendar(&self, recurrence: &Recurrence) -> bool {
        names(recurrence).iter().any(|name| !self.calendars.current().contains_key(name))
    }

    fn users_of(&self, name: &str) -> impl Iterator<Item = &LedgerRecord> {
        let uses = move |it: &Recurrence| names(it).iter().any(|own| **own == *name);
        self.live_schedules().map(|it| it.1).filter(move |it| it.recurrence().is_some_and(uses))
    }

    /// S128: a state or a reply has exactly the calendars that the log stored.
    pub(super) fn s128_calendars_match(&self, found: &Calendars) -> Verdict {
        let expected = &**self.calendars.current();
        hold!("S128", found == expected, "the calendars are {found:?}, not {expected:?}");
        Ok(())
    }

    /// S128: a reply counts the schedules that name each calendar, and lists only those.
    pub(super) fn s128_uses_match(&self, uses: &BTreeMap<Box<str>, CalendarUse>) -> Verdict {
        for name in self.calendars.current().keys().chain(uses.keys()) {
            let CalendarUse { count, tasks } = uses.get(name).cloned().unwrap_or_default();
            let ids = Vec::from_iter(self.users_of(name).map(|it| &it.id));
            let is_right = count == ids.len() as u64 && tasks.iter().all(|id| ids.contains(&id));
            hold!("S128", is_right, "{ids:?} name calendar {name}, but the reply has {uses:?}");
        }
        Ok(())
    }

    /// S46: a calendar is a trouble if it is missing, or its dates run out before a schedule ends.
    pub fn s46_calendar_troubles_are_exact(&self, troubles: &[Trouble], now: Timestamp) -> Verdict {
        let mut expected = BTreeMap::<&str, (Timestamp, u64)>::new();
        for (task, recurrence) in
            self.live_schedules().filter_map(|(_, it)| Some((it, it.recurrence()?)))
        {
            for name in names(recurrence) {
                let since = self.calendars.current().get(name).map_or(Some(now), |it| {
                    let end = end_of_dates(&it.calendar)?;
                    let outlasts = recurrence.details.ends_at.is_none_or(|last| last > end);
                    (outlasts || task.hold().is_some()).then(|| end.plus_micros(-NOTICE_DAYS * DAY))
                });
                if let Some(since) = since.filter(|since| *since <= now) {
                    expected.entry(name).or_insert((since, 0)).1 += 1;
                }
            }
        }
        let found = troubles.iter().filter(|it| it.kind == TroubleKind::Calendar);
        let (ahead, found): (Vec<_>, Vec<_>) =
            found.partition(|it| it.cause == Some(TroubleCause::MovedAhead));
        for task in ahead.iter().flat_map(|it| &it.tasks) {
            let is_ahead = self.has_passed_beyond(&task.id, now.as_micros() / DAY + 7);
            hold!("S46", is_ahead, "{} has not moved a week ahead of {now}", task.id);
        }
        let mut found = Vec::from_iter(found.iter().map(|it| (it.since, it.count)));
        let mut wanted = Vec::from_iter(expected.values().copied());
        found.sort_unstable();
        wanted.sort_unstable();
        hold!("S46", found == wanted, "at {now}, {expected:?} is reported as {troubles:?}");
        Ok(())
    }
}

/// The end in UTC of the last day that a calendar's dates cover, unless they never run out.
pub(super) fn end_of_dates(calendar: &Calendar) -> Option<Timestamp> {
    let dates = calendar.dates().iter().map(|it| (it.date.year, it.date.month, it.date.day));
    // A last date in January does not stand for its whole year.
    let last =
        dates.max().filter(|it| it.0 > 0).map(|it| if it.1 == 1 { it } else { (it.0, 12, 31) });
    let given = calendar.covers_until.map(|it| (it.year, it.month, it.day));
    let (year, month, day) = given.or(last).filter(|it| it.0 < 9999)?;
    let month = months(0).find(|it| (it.year, it.number) == (year.into(), month.into()))?;
    Some(Timestamp::from_micros((month.first + i64::from(day)) * DAY))
}
