//! The text of a task's `calendar_position`: the numbers of each lane, as JSON.

use dtask_core::spec::calendars::{Lane, Position};
use dtask_core::time::Timestamp;

type Numbers = (u32, i32, Option<i64>, Option<i32>);

/// `None` for an empty position.
pub fn write(position: &Position) -> Option<String> {
    if position.is_empty() {
        return None;
    }
    let numbers = |it: &Lane| -> Numbers {
        (it.second, it.done, it.at.map(Timestamp::as_micros), it.shared_after)
    };
    serde_json::to_string(&Vec::from_iter(position.0.iter().map(numbers))).ok()
}

/// `None` if the text has the format of another release.
pub fn read(text: &str) -> Option<Position> {
    let lane = |(second, done, at, shared_after): Numbers| Lane {
        second,
        done,
        at: at.map(Timestamp::from_micros),
        shared_after,
    };
    let lanes: Vec<Numbers> = serde_json::from_str(text).ok()?;
    Some(Position(lanes.into_iter().map(lane).collect())).filter(Position::is_valid)
}
