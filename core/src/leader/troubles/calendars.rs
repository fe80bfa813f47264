//! The troubles of calendars that schedules name: their dates run out, they do not exist, or an
//! edit has reopened days whose fire times are consumed.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use super::group::{TroubleGroup, TroubleText};
use crate::api::{Trouble, TroubleCause, TroubleKind};
use crate::leader::firing::missing_calendar_advice;
use crate::spec::ExcludedDate;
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
    let runs_out = |name: &str| Some(state.calendars().get(name)?.calendar.runs_out_after());
    for user in state.calendar_users(0).take(USERS_MAX) {
        let ends_at = state.recurrence(user.task).and_then(|it| it.details.ends_at);
        for name in &user.rule.names {
            let since = match runs_out(name).map(|last| last.and_then(end_of)) {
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
        let text = || match runs_out(name).flatten() {
            Some(last) => {
                let tense = if end_of(last) > Some(now) { "end" } else { "ended" };
                TroubleText::new(
                    format!("the dates of calendar {name} {tense} on {last}; later holidays count as open"),
                    "add the following year's dates, or set the calendar's covers_until to a later \
                     date or to forever",
                )
            }
            None => TroubleText::new(format!("schedules cannot fire without calendar {name}"), missing_calendar_advice(name)),
        };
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

/// The end of a day in UTC.
fn end_of(ExcludedDate { year, month, day }: ExcludedDate) -> Option<Timestamp> {
    let date = jiff::civil::Date::new(year as i16, month as i8, day as i8).ok()?;
    let start = jiff::tz::Offset::UTC.to_timestamp(date.into()).ok()?;
    Some(Timestamp::from_micros(start.as_microsecond() + DAY_MICROS))
}
