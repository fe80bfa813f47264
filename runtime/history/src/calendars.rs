//! A schedule's calendar rule and position in the JSON column `more`. Both are validated when they
//! are read, because a restore or a retry puts them into a command that every node must decode.

use dtask_core::limits;
use dtask_core::spec::calendars::{CalendarRule, Lane, Position};
use dtask_core::spec::draft::keywords::ON_CLOSED;
use dtask_core::time::Timestamp;
use serde::{Deserialize, Serialize};
use sqlx::{Error, Result};

use super::columns::keyword;
use super::keywords::word;

#[derive(Debug, Deserialize, PartialEq, Serialize)]
pub(super) struct StoredRule {
    names: Vec<Box<str>>,
    on_closed: Box<str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    business_day: Option<i32>,
}

#[derive(Debug, Deserialize, PartialEq, Serialize)]
pub(super) struct StoredLane {
    second: u32,
    done: i32,
    at: Option<i64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    shared_after: Option<i32>,
}

impl StoredRule {
    pub(super) fn of(rule: &CalendarRule) -> Self {
        let on_closed = word(&ON_CLOSED, &rule.on_closed).into();
        Self { names: rule.names.clone(), on_closed, business_day: rule.business_day }
    }

    pub(super) fn read(self) -> Result<Box<CalendarRule>> {
        let Self { names, on_closed, business_day } = self;
        if !(1..=limits::SCHEDULE_CALENDARS_MAX).contains(&names.len())
            || business_day.is_some_and(|day| !(1..=31).contains(&day.unsigned_abs()))
        {
            return Err(invalid("calendar"));
        }
        let on_closed = keyword(&on_closed, "more", &ON_CLOSED)?;
        Ok(Box::new(CalendarRule { names, on_closed, business_day }))
    }
}

pub(super) fn write_position(position: &Position) -> Vec<StoredLane> {
    let stored = |&Lane { second, done, at, shared_after }| StoredLane {
        second,
        done,
        at: at.map(Timestamp::as_micros),
        shared_after,
    };
    position.0.iter().map(stored).collect()
}

pub(super) fn read_position(lanes: &[StoredLane]) -> Result<Position> {
    let lane = |&StoredLane { second, done, at, shared_after }| Lane {
        second,
        done,
        at: at.map(Timestamp::from_micros),
        shared_after,
    };
    let position = Position(lanes.iter().map(lane).collect());
    if position.is_valid() { Ok(position) } else { Err(invalid("position")) }
}

fn invalid(field: &str) -> Error {
    let source = format!("`{field}` has a value that is out of range").into();
    Error::ColumnDecode { index: "more".to_owned(), source }
}
