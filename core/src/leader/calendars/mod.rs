//! The leader's part of calendars: it plans their edits and computes the fire times.

mod firing;
mod requests;

pub(super) use self::requests::calendar_reply;
