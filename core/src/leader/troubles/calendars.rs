//! The troubles of calendars that schedules name: their dates run out, they do not exist, or an
//! edit has reopened days whose fire times are consumed.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use super::group::{TroubleGroup, TroubleText};
use crate::api::{Trouble, TroubleCause, TroubleKind};
use crate::leader::firing::missing_calendar_advice;
use crate::member::LEVEL_5;
use crate::spec::calendars::{CalendarFires, OnClosed};
use crate::spec::schedule::ParsedRule;
use crate::state::{State, StoredFire};
use crate::time::Timestamp;

const DAY_MICROS: i64 = 86_400_000_000;
/// How long before its dates run out a calendar is reported.
const NOTICE_DAYS: i64 = 60;
/// The most schedules that one request scans. Each takes only a few lookups.
pub(super) const USERS_MAX: usize = 20_000;
/// The most schedules whose fire times one request computes.
const EVALUATED_MAX: usize = 32;

pub(super) fn troubles(now: Timestamp, state: &State) -> Vec<Trouble> {
    let mut groups: BTreeMap<&str, TroubleGroup> = BTreeMap::new();
    for user in state.calendar_users(0).take(USERS_MAX) {
        let ends_at = state.recurrence(user.task).and_then(|it| it.details.ends_at);
        // A late fire time can be held although the schedule ends in time.
        let ends_at = ends_at.filter(|_| state.fire_hold(user.task).is_none());
        for name in &user.rule.names {
            let since = match state.calendars().get(name).map(|it| it.calendar.runs_out_at()) {
                None => Some(now),
                Some(end) => end
                    .filter(|end| ends_at.is_none_or(|ends_at| ends_at > *end))
                    .map(|end| end.plus_micros(-NOTICE_DAYS * DAY_MICROS)),
            };
            if let Some(since) = since.filter(|since| *since <= now) {
                groups.entry(name).or_insert_with(TroubleGroup::new).add(state, since, user.id);
            }
        }
    }
    let reported = groups.into_iter().filter_map(|(name, group)| {
        let text = || describe(name, now, state);
        group.into_trouble(TroubleKind::Calendar, |_| text(), |_| text())
    });
    reported.chain(run_ahead(now, state)).collect()
}

/// Schedules that will not run on open days, because those fire times moved ahead of a long closure
/// that has since been removed.
fn run_ahead(now: Timestamp, state: &State) -> Option<Trouble> {
    let next_week = now.as_micros() / DAY_MICROS + 7;
    let users = state.calendar_users(0).take(USERS_MAX).filter(|user| {
        let mut lanes = state.position(user.task).into_iter().flat_map(|it| &it.0);
        user.rule.on_closed == OnClosed::Previous && lanes.any(|it| i64::from(it.done) > next_week)
    });
    let mut group = TroubleGroup::new();
    for user in users.take(EVALUATED_MAX) {
        let unused = || {
            let StoredFire { recurrence, next, .. } = state.stored_fire(user.task)?;
            let rule = ParsedRule::new(&recurrence.rule).ok()?;
            let fires = CalendarFires::new(recurrence, &rule, state.calendars())?;
            fires.starting(now.max(state.at())).peek().filter(|first| *first < next)
        };
        if unused().is_some() {
            group.add(state, now, user.id);
        }
    }
    let text = || {
        TroubleText::new(
            "open days get no run, because their fire times moved ahead of a closure that was then removed",
            "to run them again, use `dtask task delete ID --cancel` and then `dtask task undelete ID`",
        )
    };
    let trouble = group.into_trouble(TroubleKind::Calendar, |_| text(), |_| text())?;
    Some(Trouble { cause: Some(TroubleCause::MovedAhead), ..trouble })
}

/// Describes a calendar that is missing or whose dates run out.
fn describe(name: &str, now: Timestamp, state: &State) -> TroubleText {
    let stored = state.calendars().get(name);
    let Some((stored, last)) = stored.and_then(|it| Some((it, it.calendar.runs_out_after()?)))
    else {
        let summary = format!("schedules cannot fire without calendar {name}");
        return TroubleText::new(summary, missing_calendar_advice(name));
    };
    let tense = if stored.calendar.runs_out_at() > Some(now) { "end" } else { "ended" };
    let effect = match stored.end_is_ignored || state.level() < LEVEL_5 {
        true => "later holidays count as open",
        false => "later fire times are held",
    };
    TroubleText::new(
        format!("the dates of calendar {name} {tense} on {last}; {effect}"),
        "add the following year's dates, or set the calendar's covers_until to a later date or to \
         forever",
    )
}
