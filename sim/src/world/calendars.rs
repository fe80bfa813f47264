//! Draws business calendars and the schedules that name them. A run lasts minutes, so their dates,
//! windows and times of day surround its start, which is just before midnight in [`MIDNIGHT_ZONE`].

use dtask_core::api::{Mutation, Request};
use dtask_core::namespace;
use dtask_core::rng::Rng;
use dtask_core::spec::calendars::{
    Calendar, CalendarRule, ClosedDate, ClosedWindow, FOREVER, OnClosed,
};
use dtask_core::spec::{DstFold, DstGap, ExcludedDate, Recurrence, RecurrenceRule};
use dtask_core::state::SetCalendar;
use dtask_core::time::Timestamp;

use super::World;
use super::names::pick;
use super::schedules::draw_time;
use crate::check::calendar::{DAY, MIDNIGHT_ZONE, Month};

/// The calendars of each namespace. Most schedules name only the first.
const NAMES: [&str; 2] = ["bank", "bank2"];
pub(super) const POLICIES: [OnClosed; 3] = [OnClosed::Skip, OnClosed::Next, OnClosed::Previous];

impl World {
    /// Draws a read of the calendars, or the creation, edit or deletion of one.
    pub(super) fn draw_calendar_request(&mut self) -> Request {
        let (now, rng) = (self.workload_now(), &mut self.editors.rng);
        if rng.chance(1, 6) {
            return Request::Calendars { with_uses: rng.chance(2, 3), stale: rng.chance(1, 2) };
        }
        let all = self.chain.state().calendars();
        let homes = self.config.names.queues.map(namespace::of);
        let mut first = homes.iter().chain(&[""]).map(|home| namespace::qualify(home, NAMES[0]));
        let missing = first.find(|name| !all.contains_key(&**name));
        let any = namespace::qualify(
            pick(rng, &[homes[0], homes[1], homes[2], ""]),
            pick(rng, &[NAMES[0], NAMES[0], NAMES[1]]),
        );
        let name: Box<str> = missing.unwrap_or(any).into();
        let held = all.get(&name);
        let current = held.map_or(0, |it| it.revision);
        let revision = pick(rng, &[None, None, Some(current), Some(current), Some(current ^ 1)]);
        let calendar = match rng.below(10) {
            0 => None,
            1 => held.map(|it| it.calendar.clone()),
            _ => Some(draw_calendar(rng, now)),
        };
        Request::Mutate(Mutation::SetCalendar(Box::new(SetCalendar { name, calendar, revision })))
    }
}

/// The date of a day, in its own year or in every year.
pub(super) fn draw_date(rng: &mut Rng, day: i64) -> ClosedDate {
    let date = Month::of(day).date(day);
    let date = if rng.chance(1, 3) { ExcludedDate { year: 0, ..date } } else { date };
    ClosedDate { date, name: pick(rng, &["", "Holiday", "Holiday; observed"]).into() }
}

fn draw_calendar(rng: &mut Rng, now: Timestamp) -> Calendar {
    // Each run starts on a Sunday in UTC, and bit 0 is Monday.
    let weekdays = pick(rng, &[0x7f, 0x7f, 0x7f, 0x7f, 0x5f, 0x3f, 0x7e, 0x1f]);
    let (today, mut dates) = (now.as_micros() / DAY, Vec::new());
    for day in today - 2..=today + 2 {
        dates.extend(rng.chance(1, 5).then(|| draw_date(rng, day)));
    }
    let count = rng.below(4);
    let windows = (0..count).map(|_| {
        let from = draw_time(rng, now, -20, 40).plus_micros(pick(rng, &[0, 0, 0, DAY, -DAY]));
        let until = draw_time(rng, from, 10, 30);
        ClosedWindow { from, until, name: pick(rng, &["", "Freeze"]).into() }
    });
    let mut calendar = Calendar::new(weekdays, dates, windows.collect());
    let last = today + pick(rng, &[-1, 10, 61]);
    calendar.covers_until =
        pick(rng, &[None, None, Some(FOREVER), Some(Month::of(last).date(last))]);
    calendar.owner = pick(rng, &["", "ops"]).into();
    calendar
}

/// Makes a schedule of the namespace `home` name calendars. Half of the time, a schedule whose fire
/// times move keeps its cron expression.
pub(super) fn name_calendars(rng: &mut Rng, own: &mut Recurrence, home: &str) {
    let names = pick::<&[&str]>(
        rng,
        &[&NAMES[..1], &NAMES[..1], &NAMES[..1], &NAMES[..1], &NAMES[1..], &NAMES],
    );
    let names = names.iter().map(|name| namespace::qualify(home, name).into()).collect();
    let old = own.details.calendar.take().filter(|it| it.moves());
    let mut rule = CalendarRule { names, on_closed: pick(rng, &POLICIES), business_day: None };
    let is_cron = matches!(own.rule, RecurrenceRule::Cron { .. });
    if let Some(old) = old.filter(|_| rng.chance(1, 2)) {
        rule.business_day = old.business_day;
    } else if rule.moves() || !is_cron || rng.chance(1, 4) {
        // These are near March 29 and October 25.
        rule.business_day = rng.chance(1, 4).then(|| pick(rng, &[-8, -7, -4, -3, 24, 25, 28, 29]));
        let zones = [
            (MIDNIGHT_ZONE, "0,23"),
            (MIDNIGHT_ZONE, "0,23"),
            ("UTC", "0,1"),
            ("Europe/Paris", "1-3"),
        ];
        let (zone, hours) = pick(rng, &zones);
        let seconds = pick(rng, &["0", "0,30", "10,40", "20,50"]);
        let days = pick(rng, &["*", "*", "*", "sat", "sun", "mon", "sun-mon"]);
        let days = if rule.business_day.is_some() { "*" } else { days };
        let expr = format!("{seconds} 0,1,59 {hours} * * {days}").into();
        let fold = pick(rng, &[DstFold::Auto, DstFold::First, DstFold::Second]);
        own.rule = RecurrenceRule::Cron { expr, zone: zone.into(), gap: DstGap::Auto, fold };
        (own.details.except, own.details.from_finish) = Default::default();
    } else if let RecurrenceRule::Cron { zone, .. } = &mut own.rule {
        *zone = pick(rng, &[MIDNIGHT_ZONE.into(), zone.clone()]);
    }
    own.details.calendar = Some(Box::new(rule));
}
