//! The record of the occurrences that moved to one fire time, and its stored format.
//!
//! A move is stored as the detail of a `MoveFire` audit entry, in one line of text:
//!
//! ```text
//! to <fire time> from <first> through <last>, <count> in all: <cause>
//! ```
//!
//! The times are RFC 3339 in UTC. The cause comes last because a holiday's name may contain any of
//! the separators.
//!
//! The line reads like a message, but it is a stored format: commands, snapshots and history hold
//! it, and `dtask why` and the server parse entries that older releases wrote. Never change it.
//! `Move::detail` is its only writer and `Move::from_detail` its only parser. To change the text
//! that people see, change `Move::describe`.

use alloc::format;
use alloc::string::{String, ToString as _};

use super::open_days::OpenDays;
use crate::time::Timestamp;

/// The occurrences that moved to one fire time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Move {
    /// The original time of the first.
    pub first: Timestamp,
    /// The original time of the last.
    pub last: Timestamp,
    pub count: u32,
    /// Why the first moved, such as `calendar uk: Christmas Day`.
    pub cause: String,
}

impl Move {
    /// The move of the occurrences with these original times to `at`. `None` if there are none.
    pub(super) fn new(originals: &[Timestamp], at: Timestamp, days: &OpenDays) -> Option<Self> {
        let (first, last) = (*originals.iter().min()?, *originals.iter().max()?);
        // The calendars alone explain neither a move from an open time nor a move to a later time
        // with `previous`. Both come from an edit that would have put the run in the past (P20.4).
        let cause = match days.closure(first) {
            Some(closure) if days.moves_earlier() && first < at => {
                format!("{closure}, and an edit came too late for an earlier day")
            }
            Some(closure) => closure.to_string(),
            None => "an edit came too late for that time".into(),
        };
        Some(Self { first, last, count: originals.len() as u32, cause })
    }

    /// The detail of the audit entry for a move to `at`. This is a stored format, which
    /// [`Self::from_detail`] parses, so its wording is frozen.
    pub fn detail(&self, at: Timestamp) -> String {
        let Self { first, last, count, cause } = self;
        format!("to {at} from {first} through {last}, {count} in all: {cause}")
    }

    /// Parses the text of [`Self::detail`] into the fire time and the move. `None` for other text.
    pub fn from_detail(detail: &str) -> Option<(Timestamp, Self)> {
        let time = |text: &str| {
            text.parse::<jiff::Timestamp>()
                .ok()
                .map(|it| Timestamp::from_micros(it.as_microsecond()))
        };
        let (at, rest) = detail.strip_prefix("to ")?.split_once(" from ")?;
        let (first, rest) = rest.split_once(" through ")?;
        let (last, rest) = rest.split_once(", ")?;
        let (count, cause) = rest.split_once(" in all: ")?;
        let (count, cause) = (count.parse().ok()?, cause.into());
        Some((time(at)?, Self { first: time(first)?, last: time(last)?, count, cause }))
    }

    /// Describes the move for people, with each time formatted by `show`.
    pub fn describe(&self, show: impl Fn(Timestamp) -> String) -> String {
        let more = match self.count {
            0 | 1 => String::new(),
            2 => format!(" and {}", show(self.last)),
            count => format!(" and {} more up to {}", count - 1, show(self.last)),
        };
        format!("moved from {} ({}){more}", show(self.first), self.cause)
    }
}
