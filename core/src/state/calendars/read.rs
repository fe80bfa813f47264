//! Queries for calendars and the schedules that name them.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use crate::id::{RecordRef, Slot};
use crate::spec::calendars::{CalendarRule, Calendars, Position};
use crate::state::State;

/// The most schedules that a [`CalendarUse`] names.
const LISTED_MAX: usize = 20;

/// An unfinished schedule that names calendars.
#[derive(Clone, Copy, Debug)]
pub struct CalendarUser<'a> {
    pub task: RecordRef,
    pub id: &'a str,
    pub rule: &'a CalendarRule,
}

/// The unfinished schedules that name one calendar.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CalendarUse {
    pub count: u64,
    /// The ids of some of them.
    pub tasks: Vec<Box<str>>,
}

impl State {
    pub fn calendars(&self) -> &Calendars {
        &self.cluster.calendars
    }

    /// Which occurrences a schedule has consumed. It is empty unless calendars move its fire times.
    pub fn position(&self, task: RecordRef) -> Option<&Position> {
        self.record(task)?;
        Some(&self.records.series(task.slot)?.position)
    }

    /// Why the schedule's next fire time waits for a calendar to be extended, if it does.
    pub fn fire_hold(&self, task: RecordRef) -> Option<&str> {
        self.record(task)?;
        self.records.series(task.slot)?.hold.as_deref()
    }

    /// The unfinished schedules that name calendars, in the order of their slots from `from` on.
    pub fn calendar_users(&self, from: u32) -> impl Iterator<Item = CalendarUser<'_>> {
        self.records.schedules().with_calendars().range(Slot(from)..).filter_map(|&slot| {
            let record = self.records.require(slot).filter(|record| !record.is_done())?;
            let rule = self.records.require_series(slot)?.calendar_rule()?;
            Some(CalendarUser { task: record.reference(slot), id: record.body.id(), rule })
        })
    }

    /// The use of each calendar that a schedule names.
    pub fn calendar_uses(&self) -> BTreeMap<Box<str>, CalendarUse> {
        let mut uses = BTreeMap::<&str, CalendarUse>::new();
        for user in self.calendar_users(0) {
            for name in &user.rule.names {
                let used = uses.entry(name).or_default();
                used.count += 1;
                if used.tasks.len() < LISTED_MAX {
                    used.tasks.push(user.id.into());
                }
            }
        }
        uses.into_iter().map(|(name, used)| (name.into(), used)).collect()
    }
}
