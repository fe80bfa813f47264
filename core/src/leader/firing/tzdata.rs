//! Finds the occurrence that a stored fire time stands for when the time zone tables have changed.
//!
//! The state stores a fire time as an instant, computed with the tables of the node that led at the
//! time. It does not store the wall-clock time. If this node's tables do not produce that instant,
//! the instant stands for the nearest occurrence that they do produce.

use core::time::Duration;

use crate::spec::schedule::{FireTimes, ParsedRule};
use crate::spec::{Misfire, Recurrence};
use crate::state::StoredFire;
use crate::time::Timestamp;

const HOUR: i64 = 3_600_000_000;
/// The largest change of an offset that is recognized: a zone that crosses the date line.
const SHIFT_MAX: i64 = 25 * HOUR;
/// The largest change that is recognized when the stored time is itself an occurrence.
const HIDDEN_SHIFT_MAX: i64 = 3 * HOUR;

/// The time to which a stored fire time must move, or `None` if it stays.
///
/// With unchanged tables the result is always `None`. It is also `None` when the occurrence has
/// passed and the misfire policy would drop it: the run then starts at the stored time instead.
pub(super) fn corrected(
    work: &ParsedRule,
    stored: &StoredFire<'_>,
    now: Timestamp,
) -> Option<Timestamp> {
    let ParsedRule::Cron(calendars) = work else { return None };
    let StoredFire { recurrence, next, last, updated_at } = *stored;
    let details = &recurrence.details;
    // `starts_at` and `ends_at` limit where a fire time moves, but not which occurrence is nearest.
    let from = |at: Timestamp| calendars.next_except(at.plus_micros(-1), &details.except);
    let first_after = |at: Timestamp| {
        let first = FireTimes::new(work, details).first(last.map_or(at, |last| last.max(at)));
        first.filter(|first| *first < next)
    };
    // An occurrence up to this time is nearer to the previous fire time, and may have run as that.
    let midpoint = last.map(|last| last.plus_micros(distance(last, next) / 2));

    let later = from(next);
    if later == Some(next) {
        // With `0 9-17 * * *`, the old 09:00 can be the new 10:00. The new 09:00 must not be lost.
        let after = now.max(next.plus_micros(-HIDDEN_SHIFT_MAX - 1));
        return first_after(midpoint.map_or(after, |midpoint| midpoint.max(after)));
    }

    let later = later.filter(|later| distance(next, *later) <= SHIFT_MAX);
    let reach = later.map_or(SHIFT_MAX, |later| distance(next, later));
    let opposite = next.plus_micros(-reach);
    let is_nearer = from(opposite.plus_micros(1)).is_some_and(|earlier| earlier < next);
    let wins_tie =
        from(opposite) == Some(opposite) && opposite > updated_at && Some(opposite) > midpoint;
    if !is_nearer && !wins_tie {
        return later.filter(|later| details.ends_at.is_none_or(|end| *later <= end));
    }
    let earlier = first_after(updated_at.max(next.plus_micros(-SHIFT_MAX)))?;
    if earlier > now || runs_late(recurrence, now.since(earlier)) {
        Some(earlier)
    } else {
        first_after(now)
    }
}

/// Whether the misfire policy runs a fire time that is this late.
fn runs_late(recurrence: &Recurrence, late: Duration) -> bool {
    recurrence.misfire != Misfire::Skip && late <= Duration::from_millis(recurrence.catch_up_ms)
}

/// Microseconds from `early` to `late`.
const fn distance(early: Timestamp, late: Timestamp) -> i64 {
    late.as_micros().saturating_sub(early.as_micros())
}
