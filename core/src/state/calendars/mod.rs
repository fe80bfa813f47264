//! Business calendars (P20).

mod read;
mod store;

pub use self::read::{CalendarUse, CalendarUser};
pub(super) use self::store::{calendar_difference, check_calendars, set_calendar, set_position};
