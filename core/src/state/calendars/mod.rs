//! Business calendars (P20).

mod read;
mod store;

pub use self::read::{CalendarUse, CalendarUser};
