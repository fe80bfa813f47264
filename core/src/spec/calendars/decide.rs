//! Decides whether a due fire time of a schedule with calendars runs (P20.2).
//!
//! The misfire policy is that of [`crate::spec::schedule::decide`], applied to the open fire times
//! alone. Otherwise a closed Saturday would count as the latest missed run and displace Friday's.

use alloc::vec::Vec;

use super::fires::{CalendarFire, CalendarFires};
use crate::limits::{FIRE_ALL_MAX, FIRE_ON_TIME_MS};
use crate::spec::{Misfire, ReasonCode, Recurrence};
use crate::time::Timestamp;

/// The most further fire times that one decision skips. The next decision continues from there.
const SKIPPED_MAX: u32 = 50;

/// The decision for one due fire time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CalendarDecision {
    pub fire: CalendarFire,
    /// Why the fire time does not run.
    pub skip: Option<ReasonCode>,
    /// The number of further fire times that are skipped for the same reason.
    pub also_missed: u32,
}

/// Consumes the next of `fires`, which is due, and those that are skipped with it. Fire times up to
/// `paused_through` are skipped in any case. `None` if `fires` is empty.
pub fn decide(
    recurrence: &Recurrence,
    fires: &mut CalendarFires,
    now: Timestamp,
    paused_through: Option<Timestamp>,
) -> Option<CalendarDecision> {
    let fire = fires.next()?;
    let (reason, through) = match (paused_through, &fire.closure) {
        (Some(through), _) => (ReasonCode::Paused, through),
        (None, Some(closure)) => (ReasonCode::Closed, closure.until.plus_micros(-1).min(now)),
        (None, None) => match last_missed(recurrence, fire.at, fires, now) {
            Some(last) => (ReasonCode::Misfire, last),
            None => return Some(CalendarDecision { fire, skip: None, also_missed: 0 }),
        },
    };
    let mut also_missed = 0;
    while also_missed < SKIPPED_MAX
        && let Some(next) = fires.peek().filter(|next| *next <= through)
        // A closed fire time gets a record of its own, which names the holiday.
        && (reason != ReasonCode::Misfire || fires.closure(next).is_none())
    {
        fires.skip_through(next);
        also_missed += 1;
    }
    Some(CalendarDecision { fire, skip: Some(reason), also_missed })
}

/// The last open fire time that the misfire policy skips together with `due`. `None` if `due` runs.
fn last_missed(
    recurrence: &Recurrence,
    due: Timestamp,
    following: &CalendarFires,
    now: Timestamp,
) -> Option<Timestamp> {
    let is_older = |at: Timestamp, ms: u64| now.since(at).as_millis() > u128::from(ms);
    if !is_older(due, FIRE_ON_TIME_MS) {
        return None;
    }
    // How many of the latest fire times run. A late run never starts at a closed time.
    let kept = match recurrence.misfire {
        _ if following.closure(now).is_some() => 0,
        Misfire::Skip => 0,
        Misfire::FireOnce => 1,
        Misfire::FireAll => FIRE_ALL_MAX,
    };
    let mut ahead = following.clone();
    let later = core::iter::from_fn(|| ahead.next_open(now)).map(|fire| fire.at);
    let open: Vec<_> = [due].into_iter().chain(later.take((SKIPPED_MAX + kept) as usize)).collect();
    let missed = open.iter().enumerate().take_while(|(index, at)| {
        is_older(**at, FIRE_ON_TIME_MS)
            && (is_older(**at, recurrence.catch_up_ms) || index + (kept as usize) < open.len())
    });
    missed.last().map(|(_, at)| *at)
}
