//! The command that changes a calendar, and the part of a `Fire` command that calendars add.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::cursor::{Cursor, DecodeError, Put};
use crate::limits;
use crate::spec::calendars::{Calendar, Position};

/// Creates, replaces or deletes a calendar (P20.1). The command is idempotent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetCalendar {
    /// The qualified name.
    pub name: Box<str>,
    /// `None` deletes the calendar.
    pub calendar: Option<Calendar>,
    /// The revision on which the change is based, where 0 means that there is no calendar yet.
    pub revision: Option<u32>,
}

/// What the leader has decided about a fire time by the schedule's calendars.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CalendarStep {
    /// The schedule's position after the fire time.
    pub position: Position,
    /// The calendar and holiday because of which the fire time is skipped, or empty.
    pub closure: Box<str>,
    /// The audit detail for the occurrences that moved to the fire time, or empty.
    pub moved: Box<str>,
}

impl SetCalendar {
    pub(crate) fn bytes(&self) -> usize {
        self.name.len() + self.calendar.as_ref().map_or(0, Calendar::bytes)
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        out.put_text(&self.name);
        out.put_option(self.revision, Vec::put_u32);
        out.put_option(self.calendar.as_ref(), |out, calendar| calendar.put(out));
    }

    pub(super) fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let (name, revision) = (from.text()?.into(), from.option(Cursor::u32)?);
        Ok(Self { name, calendar: from.option(Calendar::read)?, revision })
    }
}

impl CalendarStep {
    pub(crate) fn bytes(&self) -> usize {
        self.position.bytes() + self.closure.len() + self.moved.len() + 5
    }

    pub(super) fn put(&self, out: &mut Vec<u8>) {
        self.position.put(out);
        out.put_text(&self.closure);
        out.put_text(&self.moved);
    }

    pub(super) fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let (position, closure, moved) = (Position::read(from)?, from.text()?, from.text()?);
        if closure.len().max(moved.len()) > limits::NOTE_BYTES_MAX {
            return Err(DecodeError::Range("a calendar's note"));
        }
        Ok(Self { position, closure: closure.into(), moved: moved.into() })
    }
}
