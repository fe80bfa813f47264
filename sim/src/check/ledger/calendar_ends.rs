//! Checks that schedules are held exactly while the dates of their calendars have run out (S155,
//! L33).

use std::sync::Arc;

use dtask_core::limits::FIRE_ON_TIME_MS;
use dtask_core::member::LEVEL_5;
use dtask_core::spec::calendars::Calendars;
use dtask_core::spec::{NotifyEvent, Recurrence};
use dtask_core::state::{Fire, Reschedule};
use dtask_core::time::Timestamp;

use super::access::local_name;
use super::calendars::end_of_dates;
use super::{EntryContext, Ledger, LedgerRecord};
use crate::check::business_days::OpenTimes;
use crate::check::calendar::{DAY, Month};
use crate::check::{Verdict, Violation, hold};

impl LedgerRecord {
    /// The reason for which the schedule's next fire time is held, if it is.
    pub fn hold(&self) -> Option<&str> {
        let (time, reason) = self.visible.hold.as_ref()?;
        (self.due(Timestamp::MAX) == Some(*time)).then_some(reason)
    }
}

impl Ledger {
    /// The calendars whose dates end too early to decide the fire time `due` at `now`.
    fn ended_calendars<'a>(
        &self,
        own: &'a Recurrence,
        due: Timestamp,
        now: Timestamp,
    ) -> Vec<&'a str> {
        let all = self.calendars.current();
        let Some((rule, open)) = own.details.calendar.as_ref().zip(OpenTimes::of(own, all)) else {
            return Vec::new();
        };
        let is_late = now.since(due).as_millis() > FIRE_ON_TIME_MS.into();
        let mut needed = open.day_of(if is_late { now } else { due });
        if rule.business_day.is_some_and(|number| number < 0) {
            let month = Month::of(needed);
            needed = month.first + month.days - 1;
        }
        let has_ended = |name: &&str| {
            let end = end_of_dates(&all[*name].calendar).filter(|_| !all[*name].end_is_ignored);
            self.is_at_level_5() && end.is_some_and(|end| needed >= end.as_micros() / DAY)
        };
        rule.names.iter().map(|name| &**name).filter(has_ended).collect()
    }

    /// S155: no fire time is consumed while it is held or depends on a day that a calendar lacks.
    /// An entry that was planned before the raise to level 5 follows the old rule.
    pub(super) fn s155_fire_time_is_covered(
        &self,
        entry: EntryContext<'_>,
        fire: &Fire<'_>,
    ) -> Verdict {
        let task = &self.records[&fire.target.serial.0];
        let own = task.recurrence().filter(|_| entry.bytes.level() >= LEVEL_5);
        let ended =
            own.map(|it| self.ended_calendars(it, fire.fire_time, self.at)).unwrap_or_default();
        hold!("S155", ended.is_empty(), "{} has {fire:?} after the end of {ended:?}", task.id);
        hold!("S155", task.hold().is_none(), "{} is held, and has {fire:?}", task.id);
        Ok(())
    }

    /// S155: whether a backfill of this range would need a day that a calendar lacks.
    pub(super) fn is_beyond_calendars(&self, serial: u64, from: Timestamp, end: Timestamp) -> bool {
        let Some(own) = self.record(serial).and_then(LedgerRecord::recurrence) else {
            return false;
        };
        let next = |after: &Timestamp| self.backfills_next(serial, (*after, end))?.next()?;
        let mut times = std::iter::successors(next(&from.plus_micros(-1)), next);
        times.any(|at| !self.ended_calendars(own, at, at).is_empty())
    }

    /// S155: a hold names a calendar that has ended, and notifies when it begins. Returns whether
    /// the command does nothing but hold or release the fire time.
    pub(super) fn s155_hold_is_justified(
        &mut self,
        command: &Reschedule,
    ) -> Result<bool, Violation> {
        let serial = command.target.serial.0;
        let Some(task) = self.record(serial) else { return Ok(false) };
        let was_held = task.hold().is_some();
        if let Some((reason, own)) = command.hold.as_ref().zip(task.recurrence()) {
            let ended = self.ended_calendars(own, command.to, self.at);
            let names =
                |it: &&str| reason.contains(&format!("calendar {} ", local_name(&task.id, it)));
            let is_true = task.due(self.at) == Some(command.to) && ended.iter().any(names);
            hold!("S155", is_true, "{} has {command:?}, but {ended:?} have ended", task.id);
            let defaults = self.default_conditions(task);
            let conditions = defaults.clone().unwrap_or_else(|| task.profile.conditions().clone());
            let url = conditions.url(NotifyEvent::Late).or(conditions.url(NotifyEvent::Missed));
            if let Some(url) = url.filter(|_| !was_held) {
                let event = NotifyEvent::Late;
                let notification = self.notification(serial, 0, event, url, defaults.is_some());
                let notification = notification.about_hold(command.to, reason);
                match defaults {
                    Some(_) => self.expect_default(serial, event, notification),
                    None => self.flows.due_notifications.push(notification),
                }
            }
        }
        let hold = command.hold.clone().map(|reason| (command.to, reason));
        self.records.entry(serial).and_modify(|task| task.visible.hold = hold);
        self.touched.tasks.insert(serial);
        Ok(command.from == command.to && (was_held || command.hold.is_some()))
    }

    /// L33: the held schedules whose calendars now cover their fire time.
    pub fn needless_holds(&self, now: Timestamp) -> impl Iterator<Item = (&str, Timestamp)> {
        self.live_schedules().filter_map(move |(_, task)| {
            let due = task.hold().and(task.due(Timestamp::MAX))?;
            self.ended_calendars(task.recurrence()?, due, now)
                .is_empty()
                .then_some((&*task.id, due))
        })
    }

    /// S155: reaching level 5 exempts the calendars whose inferred end has passed.
    pub(super) fn ignore_passed_ends(&mut self) {
        let mut all = Calendars::clone(self.calendars.current());
        for stored in all.values_mut().filter(|it| it.calendar.covers_until.is_none()) {
            Arc::make_mut(stored).end_is_ignored =
                end_of_dates(&stored.calendar).is_some_and(|end| end <= self.at);
        }
        self.calendars.push(self.index, all);
    }
}
