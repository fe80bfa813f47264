//! Checks the fire times of schedules with calendars against a model that moves each occurrence one
//! day at a time, and checks the validation of calendars.

use std::collections::BTreeMap;
use std::sync::Arc;

use dtask_core::limits::MOVE_DAYS_MAX;
use dtask_core::spec::calendars::{
    Calendar, CalendarDraft, CalendarFires, CalendarRuleDraft, ClosedWindow, DateDraft, OnClosed,
    StoredCalendar,
};
use dtask_core::spec::schedule::ParsedRule;
use dtask_core::spec::{DstGap, FieldError, Recurrence, Schedule, TaskDraft};
use dtask_core::time::Timestamp;
use jiff::ToSpan as _;
use jiff::civil::{Date, date};
use jiff::tz::TimeZone;
use proptest::prelude::*;

const START: Date = date(2027, 1, 1);
/// Their clocks change at 02:00, at midnight, by 30 minutes, and not at all.
const ZONES: [&str; 4] =
    ["Europe/Paris", "America/Santiago", "Australia/Lord_Howe", "Pacific/Kiritimati"];
const HOUR: i64 = 3_600_000_000;

/// A calendar, in days and hours since `START`.
#[derive(Clone, Debug)]
struct Model {
    weekdays: u8,
    /// The first day and the length of each closure.
    closures: Vec<(i64, i64)>,
    windows: Vec<(i64, i64)>,
}

#[derive(Clone, Debug)]
struct Rule {
    zone: &'static str,
    hours: Vec<i8>,
    /// The day of the month, or every day.
    day: Option<i8>,
    on_closed: OnClosed,
    business_day: Option<i32>,
}

fn day(number: i64) -> Date {
    START + number.days()
}

fn hour(number: i64) -> Timestamp {
    Timestamp::from_seconds(1_798_761_600).plus_micros(number * HOUR)
}

impl Model {
    fn is_business_day(&self, date: Date) -> bool {
        let number = date.duration_since(START).as_hours() / 24;
        self.weekdays >> date.weekday().to_monday_zero_offset() & 1 == 1
            && !self.closures.iter().any(|(first, days)| (*first..first + days).contains(&number))
    }

    fn is_in_window(&self, at: Timestamp) -> bool {
        let covers =
            |(first, hours): &(i64, i64)| (hour(*first)..hour(first + hours)).contains(&at);
        self.windows.iter().any(covers)
    }

    fn calendar(&self) -> Calendar {
        let ends =
            |(first, days): &(i64, i64)| [*first, first + days - 1].map(|it| day(it).to_string());
        let ends: Vec<_> = self.closures.iter().map(ends).collect();
        let dates = ends.iter().map(|[date, through]| DateDraft { date, through, name: "" });
        let windows = self.windows.iter().map(|(first, hours)| ClosedWindow {
            from: hour(*first),
            until: hour(first + hours),
            name: "".into(),
        });
        let draft = CalendarDraft {
            dates: dates.collect(),
            windows: windows.collect(),
            ..Default::default()
        };
        let mut calendar = draft.check(Timestamp::default()).expect("the calendar is valid");
        calendar.weekdays = self.weekdays;
        calendar
    }
}

impl Rule {
    fn fires(&self, model: &Model) -> CalendarFires {
        self.fires_until(model, None)
    }

    fn fires_until(&self, model: &Model, ends_at: Option<Timestamp>) -> CalendarFires {
        let hours: Vec<_> = self.hours.iter().map(i8::to_string).collect();
        let day = self.day.filter(|_| self.business_day.is_none());
        let cron =
            format!("15 {} {} * *", hours.join(","), day.map_or("*".into(), |it| it.to_string()));
        let (on_closed, business_day) = (Some(self.on_closed), self.business_day);
        let calendar = CalendarRuleDraft { names: &["c".into()], on_closed, business_day };
        let (cron, timezone) = (Some(&*cron), Some(self.zone));
        let draft = TaskDraft { cron, timezone, calendar, ends_at, ..task() };
        let recurrence = recurrence(draft).expect("the task is valid");
        let stored = StoredCalendar {
            calendar: model.calendar(),
            revision: 1,
            updated_at: hour(0),
            end_is_ignored: false,
        };
        let rule = ParsedRule::new(&recurrence.rule).expect("the rule is valid");
        let calendars = [("c".into(), Arc::new(stored))].into();
        CalendarFires::new(&recurrence, &rule, &calendars).expect("the calendar exists")
    }

    /// The first instant at which the clocks show at least a quarter past the hour.
    fn instant(zone: &TimeZone, date: Date, hour: i8) -> Timestamp {
        let wanted = date.at(hour, 15, 0, 0);
        let mut at = zone.to_ambiguous_timestamp(wanted).earlier().expect("it is in range");
        while zone.to_datetime(at) < wanted {
            at += 15.minutes();
        }
        Timestamp::from_micros(at.as_microsecond())
    }

    /// The day of the occurrence that the expression names for `date`, if it names one.
    fn base(&self, model: &Model, date: Date) -> Option<Date> {
        let Some(number) = self.business_day else {
            return self.day.is_none_or(|day| day == date.day()).then_some(date);
        };
        if date.day() != 1 {
            return None;
        }
        let mut month: Vec<_> = date.series(1.day()).take(date.days_in_month() as usize).collect();
        if number < 0 {
            month.reverse();
        }
        let open: Vec<_> = month.iter().filter(|it| model.is_business_day(**it)).collect();
        let nth = open.get(number.unsigned_abs() as usize - 1).or(open.last());
        nth.copied().or(month.last()).copied()
    }

    /// Each fire time in the first 400 days, whether it is open, and how many moved to it.
    fn expected(&self, model: &Model) -> Vec<(Timestamp, bool, u32)> {
        let zone = dtask_core::spec::zone::find("", self.zone).expect("the zone exists");
        let mut all = BTreeMap::new();
        let (step, reach) = match self.on_closed {
            OnClosed::Skip => (1, 0),
            OnClosed::Next => (1, MOVE_DAYS_MAX),
            OnClosed::Previous => (-1, MOVE_DAYS_MAX),
        };
        for base in (-140..540).filter_map(|number| self.base(model, day(number))) {
            for &hour in &self.hours {
                let mut days = (0..=reach).map(|distance| base + (distance * step).days());
                let open = days.find(|it| {
                    model.is_business_day(*it)
                        && !model.is_in_window(Self::instant(&zone, *it, hour))
                });
                let entry = all.entry(Self::instant(&zone, open.unwrap_or(base), hour));
                entry.or_insert((open.is_some(), 0)).1 +=
                    u32::from(open.is_some_and(|it| it != base));
            }
        }
        let range = all.range(hour(1)..hour(400 * 24));
        range.map(|(at, (is_open, moved))| (*at, *is_open, *moved)).collect()
    }
}

fn task() -> TaskDraft<'static> {
    TaskDraft { id: "a", kind: "a", ..TaskDraft::default() }
}

fn recurrence(draft: TaskDraft<'_>) -> Result<Recurrence, FieldError> {
    match draft.check().map_err(|mut errors| errors.remove(0))?.schedule {
        Schedule::Recurring(recurrence) => Ok(*recurrence),
        other => panic!("{other:?}"),
    }
}

fn models() -> impl Strategy<Value = Model> {
    let days = prop_oneof![20 => 1..6i64, 1 => 95..130i64];
    let closures = prop::collection::vec((0..400i64, days), 0..12);
    let windows = prop::collection::vec((0..9_600i64, 1..100i64), 0..12);
    let weekdays = prop_oneof![Just(0x1f), Just(0x7f), 1..128u8];
    (weekdays, closures, windows).prop_map(|(weekdays, closures, windows)| Model {
        weekdays,
        closures,
        windows,
    })
}

fn rules() -> impl Strategy<Value = Rule> {
    let policies = [OnClosed::Skip, OnClosed::Next, OnClosed::Previous];
    let hours = prop::sample::subsequence(&[0, 2, 9, 23], 1..=2);
    let numbers = prop::option::weighted(0.3, prop::sample::select(&[1, 3, 23, -1, -2, -23]));
    let policy = prop::sample::select(policies.to_vec());
    (prop::sample::select(&ZONES), hours, prop::option::of(1..=31i8), policy, numbers).prop_map(
        |(zone, hours, day, on_closed, business_day)| Rule {
            zone,
            hours,
            day,
            on_closed,
            business_day,
        },
    )
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 64,
        rng_seed: prop::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::default()
    })]

    #[test]
    fn fire_times_match_the_model(model in models(), rule in rules(), from in 0..9_000i64) {
        let expected = rule.expected(&model);
        let fires = rule.fires(&model).after(hour(1)).take_while(|fire| fire.at < hour(400 * 24));
        let fires = fires.map(|it| (it.at, it.closure.is_none(), it.moved.map_or(0, |it| it.count)));
        prop_assert_eq!(&fires.collect::<Vec<_>>(), &expected);
        let mut jumped = rule.fires(&model).after(hour(1));
        jumped.skip_through(hour(from));
        let open = expected.iter().find(|it| it.0 > hour(from) && it.1).map(|it| it.0);
        prop_assert_eq!(jumped.next_open(hour(400 * 24).plus_micros(-1)).map(|it| it.at), open);
    }

    #[test]
    fn jump_consumes_what_single_steps_do(
        model in models(),
        rule in rules(),
        (end, to) in (prop::option::of(2..6_000i64), 2..9_000i64),
    ) {
        let mut stepped = rule.fires_until(&model, end.map(hour)).after(hour(1));
        let mut jumped = stepped.clone();
        jumped.skip_through(hour(to));
        while stepped.peek().is_some_and(|next| next <= hour(to)) {
            stepped.next();
        }
        let lanes = |fires: &CalendarFires| {
            Vec::from_iter(fires.position().0.iter().map(|lane| (lane.done, lane.at)))
        };
        prop_assert_eq!(lanes(&jumped), lanes(&stepped));
    }

    /// The schedule is monthly, so that its consumed occurrences can be counted.
    #[test]
    fn edits_neither_lose_nor_repeat_an_occurrence(
        edits in prop::collection::vec((models(), 1..1_500i64), 1..12),
        rule in rules(),
    ) {
        let rule = Rule { day: Some(rule.day.unwrap_or(1).min(28)), ..rule };
        prop_assume!(rule.on_closed != OnClosed::Skip || rule.business_day.is_some());
        let open = Model { weekdays: 0x7f, closures: Vec::new(), windows: Vec::new() };
        let (mut now, mut fires) = (-15, rule.fires(&open).starting(hour(-15)));
        let mut last = hour(now);
        for (model, hours) in edits.iter().chain([&(open.clone(), 5_000)]) {
            let next = fires.peek().expect("the schedule has no end");
            fires = rule.fires(model).resumed(next, fires.position()).replan(hour(now), None);
            prop_assert_eq!(fires.clone().replan(hour(now), None).peek(), fires.peek());
            prop_assert!(fires.peek() > Some(hour(now)));
            now += hours;
            while fires.peek() <= Some(hour(now)) {
                let before = fires.position().clone();
                let fire = fires.next().expect("it was due");
                prop_assert!(std::mem::replace(&mut last, fire.at) < fire.at);
                let lanes = before.0.iter().zip(&fires.position().0);
                let landed: u32 = lanes.map(|(old, new)| rule.between(old.done, new.done)).sum();
                // Each consumed occurrence is at its own time, or is reported as moved.
                let moved = fire.moved.map_or(0, |it| it.count);
                prop_assert!(landed >= moved.max(1) && landed <= moved + 1, "{landed} and {moved}");
            }
        }
        // Long after the last edit, the schedule is neither ahead nor behind.
        prop_assert_eq!(fires.peek(), rule.fires(&open).after(hour(now)).peek());
    }
}

impl Rule {
    /// The number of a monthly schedule's nominal days after `old`, up to and including `new`.
    fn between(&self, old: i32, new: i32) -> u32 {
        let wanted = if self.business_day.is_some() { Some(1) } else { self.day };
        (old + 1..=new).filter(|it| Some((date(1970, 1, 1) + it.days()).day()) == wanted).count()
            as u32
    }
}

#[test]
fn calendar_that_closes_every_day_is_refused() {
    let dates = vec![DateDraft { date: "03-01", through: "02-29", name: "" }];
    let until = *Timestamp::VALID_RANGE.end();
    let windows = vec![ClosedWindow { from: hour(-1), until, name: "".into() }];
    for draft in [
        CalendarDraft { dates, ..Default::default() },
        CalendarDraft { windows, ..Default::default() },
    ] {
        let error = draft.check(hour(0)).expect_err("it is never open");
        assert_eq!(error.detail, "the calendar closes all of the next 366 days");
    }
}

#[test]
fn ranges_are_expanded_up_to_the_limit() {
    let count = |date, through| {
        let dates = vec![DateDraft { date, through, name: "" }];
        let checked = CalendarDraft { dates, ..Default::default() }.check(Timestamp::default());
        checked.map(|it| it.dates().len()).map_err(|error| error.detail)
    };
    assert_eq!(count("2028-02-28", "2028-03-01"), Ok(3));
    assert_eq!(count("12-24", "01-02"), Ok(10));
    assert_eq!(
        count("2027-01-01", "9999-12-31"),
        Err("has more than 2000 entries, which is the limit".into())
    );
    assert!(count("2027-01-02", "2027-01-01").is_err() && count("2027-01-01", "01-02").is_err());
    let weekdays = |text: &str| {
        let draft = CalendarDraft { weekdays: &[text.into()], ..Default::default() };
        draft.check(hour(0)).map(|it| it.weekdays).ok()
    };
    assert_eq!(
        ["Sun-thu", "saturday", "mo", ""].map(weekdays),
        [Some(0x4f), Some(0x20), None, None]
    );
}

#[test]
fn rule_that_cannot_be_honored_is_refused() {
    let names = &["c".to_owned()];
    let third = CalendarRuleDraft { names, on_closed: None, business_day: Some(3) };
    let next = CalendarRuleDraft { names, on_closed: Some(OnClosed::Next), business_day: None };
    let with = |cron, calendar| TaskDraft { cron: Some(cron), calendar, ..task() };
    let (other, except) = (["bank/c".to_owned()], ["12-25".to_owned()]);
    for (draft, detail) in [
        (with("0 9 * * MON-FRI", third), "selects days"),
        (with("0 9 1 * *", third), "selects days"),
        (with("0 9 1-28 * *", third), "selects days"),
        (
            with("0 9 * * *", CalendarRuleDraft { business_day: Some(0), ..third }),
            "not a business day",
        ),
        (with("0,30 * * * *", next), "at most 24 times"),
        (with("0 9 * * *", CalendarRuleDraft { names: &[], ..next }), "requires calendars"),
        (
            with("0 9 * * *", CalendarRuleDraft { names: &other, ..next }),
            "not in the task's namespace",
        ),
        (TaskDraft { except: &except, ..with("0 9 * * *", next) }, "`except`"),
        (TaskDraft { dst_gap: Some(DstGap::Skip), ..with("0 9 * * *", next) }, "dst_gap skip"),
        (TaskDraft { every_ms: Some(60_000), calendar: next, ..task() }, "requires cron_expr"),
        (TaskDraft { calendar: next, ..task() }, "requires cron_expr"),
    ] {
        let error = recurrence(draft).expect_err(detail);
        assert!(error.detail.contains(detail), "{error}");
    }
    for cron in ["0 9 * * *", "0 * * * *", "0 9,17 * 2 ?", "0 9 * 1,4,7,10 *", "@daily"] {
        assert!(recurrence(with(cron, third)).is_ok(), "{cron}");
    }
}
