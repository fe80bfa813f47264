//! The fields with which a schedule names calendars.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::calendar::Calendars;
use crate::cursor::{Cursor, DecodeError, Put};
use crate::limits;

/// How a cron schedule uses calendars. Level 3.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CalendarRule {
    /// The qualified names of one or more calendars, sorted. A time is closed if any closes it.
    pub names: Vec<Box<str>>,
    pub on_closed: OnClosed,
    /// Fires only on this business day of the month, where 1 is the first and -1 the last.
    pub business_day: Option<i32>,
}

/// What happens to a closed fire time. The position of a variant is stored.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum OnClosed {
    /// It is recorded as skipped.
    #[default]
    Skip,
    /// It moves to the next day on which its local time is open.
    Next,
    /// It moves to the previous such day.
    Previous,
}

impl CalendarRule {
    /// Whether the calendars decide on which day a fire time falls, and not only whether it runs.
    pub fn moves(&self) -> bool {
        self.on_closed != OnClosed::Skip || self.business_day.is_some()
    }

    /// The first of the rule's calendars that does not exist.
    pub fn missing(&self, calendars: &Calendars) -> Option<&str> {
        self.names.iter().find(|name| !calendars.contains_key(*name)).map(|name| &**name)
    }

    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        out.put_list(&self.names, |out, name| out.put_text(name));
        out.put_u8(self.on_closed as u8);
        out.put_option(self.business_day, Vec::put_i32);
    }

    pub(crate) fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let names = from.list(limits::SCHEDULE_CALENDARS_MAX, |from| from.text().map(Box::from))?;
        let all = [OnClosed::Skip, OnClosed::Next, OnClosed::Previous];
        let on_closed = from.one_of("on_closed", &all)?;
        Ok(Self { names, on_closed, business_day: from.option(Cursor::i32)? })
    }
}
