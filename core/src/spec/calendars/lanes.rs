//! The rules that place, advance and replan one lane of a position (P20.3 to P20.5). They decide
//! whether an occurrence that has moved runs once, twice or never.
//!
//! The current calendars do not show what has run, because they may have been different then. Each
//! rule therefore starts from the lane's consumed day, which only `reopen` ever lowers.
//!
//! # Shared runs
//!
//! With `previous`, a daily schedule's run on Friday also consumes a closed Saturday and Sunday.
//! The lane records Friday as the *owner* of that run. If Saturday is then reopened, its occurrence
//! has had no run of its own, so it returns. A weekly run that moved from Saturday to Friday is its
//! own owner, and never returns. With `next`, an occurrence is never consumed before its original
//! time, so nothing can return.
//!
//! The days that a future `starts_at` excludes have had no run either. The lane marks them in the
//! same way, so an occurrence returns if an edit or a calendar puts it after the start.

use super::day::{Day, NominalDay};
use super::occurrences::Occurrences;
use super::position::Lane;
use crate::limits;
use crate::time::Timestamp;

/// More occurrences than can land on one fire time, unless an edit has left them behind.
const MERGED_MAX: usize = 4 * limits::MOVE_DAYS_MAX as usize;

/// An occurrence whose original time has passed, and that has not run yet.
pub(super) struct LateRun {
    pub(super) base: Day,
    pub(super) planned: Timestamp,
}

/// The lane with which a schedule starts or continues at `now`. It keeps all that `old` has
/// consumed, and also consumes the occurrences with a base day through `left_out`, without a run.
pub(super) fn place(
    occurrences: Occurrences<'_>,
    old: Option<&Lane>,
    left_out: Day,
    now: Timestamp,
) -> Lane {
    let consumed = old.and_then(Lane::consumed);
    let lane = advance(occurrences, consumed, left_out, now);
    // Nothing runs here, so all that is consumed after an earlier owner has still had no run.
    let owner = old.and_then(Lane::run_owner);
    let owner = owner.or_else(|| consumed_without_start(occurrences, lane, consumed, now));
    let owner = owner.or_else(|| find_run_owner(occurrences, lane, consumed, None, now));
    let lane = lane.with_run_owner(owner);
    reopen(occurrences, lane, now).unwrap_or(lane)
}

/// The lane after its fire times up to `through` have run or were skipped.
pub(super) fn consume_through(
    occurrences: Occurrences<'_>,
    lane: Lane,
    through: Timestamp,
) -> Lane {
    let Some(at) = lane.at.filter(|at| *at <= through) else { return lane };
    // The planned occurrence is consumed even if the calendars now put it later. Otherwise it would
    // fire at both times.
    let planned = occurrences.first_after(lane.consumed()).or(lane.consumed());
    let mut new = after(occurrences, planned, through);
    // A lane stops at its last fire time. The days after it have had no occurrence, and an edit
    // that gives them one would omit it if they counted as consumed.
    if through > at {
        let last = occurrences.last_fire_time(lane.consumed(), through).clamp(at, through);
        new = Some(after(occurrences, planned, last)).filter(|it| it.at == new.at).unwrap_or(new);
    }
    // The previous owner is dropped: an occurrence cannot return once a later one has fired.
    new.with_run_owner(find_run_owner(occurrences, new, lane.consumed(), lane.at, through))
}

/// The lane after a change of the calendars (P20.4).
pub(super) fn replan(occurrences: Occurrences<'_>, lane: Lane, now: Timestamp) -> Lane {
    reopen(occurrences, lane, now).unwrap_or_else(|| retarget(occurrences, lane, now))
}

/// The lane that has consumed the days through `consumed`, and all that has fired by `now`
/// according to the current calendars.
pub(super) fn after(
    occurrences: Occurrences<'_>,
    consumed: Option<NominalDay>,
    now: Timestamp,
) -> Lane {
    advance(occurrences, consumed, occurrences.last_fired_base(now), now)
}

/// The lane that has consumed the nominal days through `consumed` and the base days through
/// `last_base`. Its next occurrence is planned after `now`, even if its target has passed.
fn advance(
    occurrences: Occurrences<'_>,
    consumed: Option<NominalDay>,
    last_base: Day,
    now: Timestamp,
) -> Lane {
    let last_base = occurrences.or_before_start(last_base);
    // Days that have passed or precede the start are consumed in one step. A later day counts as
    // consumed only if it has an occurrence, since an edit of the schedule can still add one.
    let passed = occurrences.or_before_start(last_base.min(occurrences.last_passed_day(now)));
    let start = occurrences.search_start(passed, consumed);
    let later = occurrences.all_after(Some(start));
    let consumed = later.take_while(|day| occurrences.base(*day) <= last_base).last();
    let consumed = consumed.unwrap_or(start);
    let at = (occurrences.first_after(Some(consumed)))
        .map(|next| occurrences.base(next))
        .filter(|base| occurrences.is_in_bounds(*base))
        .map(|base| occurrences.target_after(base, now));
    Lane::new(occurrences.time(), consumed, at)
}

/// The day after which `lane` has consumed days only because its start is still to come. It had
/// consumed those through `before`.
fn consumed_without_start(
    occurrences: Occurrences<'_>,
    lane: Lane,
    before: Option<NominalDay>,
    now: Timestamp,
) -> Option<NominalDay> {
    let passed = occurrences.last_passed_day(now);
    // A new lane takes a day that has passed at every time of day, so that it covers nothing.
    let day = before.unwrap_or_else(|| occurrences.search_start(passed - 2, None));
    (occurrences.or_before_start(passed) > passed && lane.consumed() > Some(day)).then_some(day)
}

/// The occurrence that owns the last run of `lane`, if later ones have shared that run and could
/// still return (P20.3). Before this step, the lane had consumed the days through `before`, and its
/// next occurrence was planned for `planned`.
fn find_run_owner(
    occurrences: Occurrences<'_>,
    lane: Lane,
    before: Option<NominalDay>,
    planned: Option<Timestamp>,
    now: Timestamp,
) -> Option<NominalDay> {
    let last = lane.consumed().filter(|last| before.is_none_or(|before| *last > before))?;
    if !occurrences.moves_earlier() || !occurrences.exists(last) {
        return None;
    }
    let base = occurrences.base(last);
    // An occurrence returns only before its original time, and this is the latest of them.
    if occurrences.original_time(base) <= now {
        return None;
    }
    let run = occurrences.target(base);
    // An occurrence that was planned for an earlier time has a run of its own.
    let separate = occurrences.first_after(before).filter(|_| planned.is_some_and(|at| at < run));
    let first = occurrences.first_from_base(occurrences.last_passed_day(run), separate.or(before));
    // If the last occurrence is also the first to land on the run, nothing is shared.
    first.filter(|first| *first < last)
}

/// Rewinds the lane to the first occurrence that has only shared a run, and that the calendars
/// now give a future time of its own (P20.4). `None` if there is no such occurrence.
fn reopen(occurrences: Occurrences<'_>, lane: Lane, now: Timestamp) -> Option<Lane> {
    // A lane that has ended stays ended.
    let owner = lane.run_owner().filter(|_| lane.at.is_some())?;
    // The owner's target may have moved too. An occurrence that still lands there shares its run.
    // A day before the start cannot move past it, because it will have no run.
    let owner_base = occurrences.base(owner.clamp(NominalDay::FIRST, NominalDay::END));
    let has_run = occurrences.moves_earlier() || occurrences.is_in_bounds(owner_base);
    let run = has_run.then(|| occurrences.target(owner_base));
    let covered = occurrences.last_fired_base(run.map_or(now, |run| run.max(now)));
    let passed = occurrences.or_before_start(occurrences.last_passed_day(now));
    let returning = occurrences.first_from_base(covered.max(passed) + 1, Some(owner))?;
    let base = occurrences.base(returning);
    if !lane.has_consumed(returning) || !occurrences.is_in_bounds(base) {
        return None;
    }
    let (consumed, at) = (returning.previous(), occurrences.target_after(base, now));
    // The occurrences between the owner and this one can still return after another edit.
    let owner = Some(owner).filter(|owner| *owner < consumed);
    Some(Lane::new(lane.time(), consumed, Some(at)).with_run_owner(owner))
}

/// Plans the lane's next occurrence for its current target. An edit never moves a fire time into
/// the past, where it could not run (P20.4).
fn retarget(occurrences: Occurrences<'_>, lane: Lane, now: Timestamp) -> Lane {
    let Some((planned, next)) = lane.at.zip(occurrences.first_after(lane.consumed())) else {
        return lane;
    };
    let target = occurrences.target(occurrences.base(next));
    let at = match target == planned || target > now {
        true => target,
        // A run that is due already keeps its planned time if that is open. A search from `now`
        // would postpone it by a day each time that the leader verifies it.
        false => occurrences.open_after(now.min(planned.plus_micros(-1))),
    };
    Lane { at: Some(at), ..lane }
}

/// The original times of the occurrences that land on `at`, the lane's planned time.
pub(super) fn landing(
    occurrences: Occurrences<'_>,
    lane: Lane,
    at: Timestamp,
) -> impl Iterator<Item = Timestamp> {
    let last = occurrences.last_fired_base(at);
    let mut bases =
        occurrences.all_after(lane.consumed()).take(MERGED_MAX).map(move |it| occurrences.base(it));
    // As in `consume_through`, the planned occurrence counts wherever the calendars now put it.
    let planned = bases.next();
    let others = bases.take_while(move |base| *base <= last && occurrences.is_in_bounds(*base));
    planned.into_iter().chain(others).map(move |base| occurrences.original_time(base))
}

/// The lane's next occurrence, if its original time is not after `now`.
pub(super) fn late_run(
    occurrences: Occurrences<'_>,
    lane: Lane,
    now: Timestamp,
) -> Option<LateRun> {
    let base = occurrences.base(occurrences.first_after(lane.consumed())?);
    let planned = lane.at?;
    (occurrences.original_time(base) <= now).then_some(LateRun { base, planned })
}

/// The original time of the last consumed occurrence whose base day is still to come.
pub(super) fn consumed_ahead(
    occurrences: Occurrences<'_>,
    lane: Lane,
    now: Timestamp,
) -> Option<Timestamp> {
    let passed = occurrences.or_before_start(occurrences.last_passed_day(now));
    // With `business_day`, that can be an occurrence whose nominal day has passed.
    let later = occurrences.all_after(Some(occurrences.search_start(passed, None)));
    let later = later.filter(|day| occurrences.base(*day) > passed).take(MERGED_MAX);
    let last = later.take_while(|day| lane.has_consumed(*day)).last()?;
    Some(occurrences.original_time(occurrences.base(last)))
}
