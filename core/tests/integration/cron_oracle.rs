//! Compares fire times with an independent brute-force oracle, which visits every minute and reads
//! the zone's local time.

use std::collections::BTreeMap;

use dtask_core::spec::cron::CronSchedule;
use dtask_core::spec::{DstFold, DstGap};
use dtask_core::time::Timestamp;
use jiff::tz::{TimeZone, TimeZoneDatabase};
use proptest::prelude::*;
use proptest::test_runner::{Config, RngAlgorithm, TestRng, TestRunner};

/// Ordinary zones and unusual ones: half-hour and two-hour shifts, transitions at or before
/// midnight, Ramadan, negative summer time, a skipped day, quarter-hour offsets, and no DST.
const ZONES: [(&str, &str); 15] = [
    ("Europe/Paris", "2026-03-29"),
    ("Europe/Paris", "2026-10-25"),
    ("America/New_York", "2026-03-08"),
    ("America/New_York", "2026-11-01"),
    ("Australia/Lord_Howe", "2026-04-05"),
    ("Australia/Lord_Howe", "2026-10-04"),
    ("Antarctica/Troll", "2026-03-29"),
    ("Antarctica/Troll", "2026-10-25"),
    ("Africa/Casablanca", "2026-02-15"),
    ("Africa/Casablanca", "2026-03-22"),
    ("Africa/Cairo", "2026-10-29"),
    ("America/Havana", "2026-03-08"),
    ("Pacific/Apia", "2011-12-30"),
    ("Pacific/Chatham", "2026-04-05"),
    ("Asia/Kathmandu", "2026-04-05"),
];

#[derive(Clone, Debug)]
struct OracleRule {
    text: String,
    minutes: Vec<i8>,
    hours: Vec<i8>,
    real_time: bool,
    weekday: Option<i8>,
}

/// The oracle: finds the fire times in `from..to` by checking every minute.
fn walk(
    rule: &OracleRule,
    zone: &TimeZone,
    from: i64,
    to: i64,
    gap: DstGap,
    fold: DstFold,
) -> Vec<i64> {
    let civil_at = |instant: i64| {
        let stamp = jiff::Timestamp::from_second(instant).expect("in range");
        zone.to_datetime(stamp)
    };
    let fires = |civil: jiff::civil::DateTime| {
        rule.minutes.contains(&civil.minute())
            && rule.hours.contains(&civil.hour())
            && rule.weekday.is_none_or(|day| civil.weekday().to_sunday_zero_offset() == day)
    };
    let minutes = || (from..to).step_by(60);
    let mut showings: BTreeMap<jiff::civil::DateTime, Vec<i64>> = BTreeMap::new();
    for instant in minutes() {
        showings.entry(civil_at(instant)).or_default().push(instant);
    }
    let mut fired = Vec::new();
    for (civil, instants) in &showings {
        if !fires(*civil) {
            continue;
        }
        match (instants.as_slice(), fold, rule.real_time) {
            ([one], _, _) => fired.push(*one),
            ([first, _], DstFold::First, _) | ([first, _], DstFold::Auto, false) => {
                fired.push(*first);
            }
            ([_, second], DstFold::Second, _) => fired.push(*second),
            ([first, second], DstFold::Both, _) | ([first, second], DstFold::Auto, true) => {
                fired.extend([*first, *second]);
            }
            (other, _, _) => panic!("{civil} shows {} times", other.len()),
        }
    }
    if gap == DstGap::Next || (gap == DstGap::Auto && !rule.real_time) {
        for instant in minutes().skip(1) {
            let mut civil = civil_at(instant - 60) + jiff::Span::new().minutes(1);
            while civil < civil_at(instant) {
                if fires(civil) {
                    fired.push(instant);
                }
                civil += jiff::Span::new().minutes(1);
            }
        }
    }
    fired.sort_unstable();
    fired.dedup();
    fired
}

fn field(max: i8) -> impl Strategy<Value = (String, Vec<i8>)> {
    let all = move |step: i8| (0..=max).step_by(step as usize).collect::<Vec<_>>();
    prop_oneof![
        2 => Just(("*".to_owned(), all(1))),
        2 => (2..=20.min(max)).prop_map(move |n| (format!("*/{n}"), all(n))),
        3 => (0..=max).prop_map(|n| (n.to_string(), vec![n])),
        2 => (0..=max, 0..=max).prop_map(|(a, b)| (format!("{a},{b}"), vec![a, b])),
        2 => (0..=max, 0..=max).prop_map(|(a, b)| {
            let (a, b) = (a.min(b), a.max(b));
            (format!("{a}-{b}"), (a..=b).collect())
        }),
    ]
}

/// Prefers early hours, when transitions happen.
fn hour_field() -> impl Strategy<Value = (String, Vec<i8>)> {
    prop_oneof![
        1 => field(23),
        2 => (0..=3_i8).prop_map(|n| (n.to_string(), vec![n])),
        1 => (0..=3_i8).prop_map(|n| (format!("{n}-4"), (n..=4).collect())),
    ]
}

fn rule() -> impl Strategy<Value = OracleRule> {
    (field(59), hour_field(), prop_oneof![3 => Just(None), 1 => (0..7_i8).prop_map(Some)]).prop_map(
        |((minute, minutes), (hour, hours), weekday)| OracleRule {
            text: match weekday {
                Some(day) => format!("{minute} {hour} * * {day}"),
                None => format!("{minute} {hour} * * *"),
            },
            real_time: minute.starts_with('*') || hour.starts_with('*'),
            minutes,
            hours,
            weekday,
        },
    )
}

fn choice() -> impl Strategy<Value = (DstGap, DstFold)> {
    use DstFold::{Auto, Both, First, Second};
    (
        prop::sample::select(vec![DstGap::Auto, DstGap::Skip, DstGap::Next]),
        prop::sample::select(vec![Auto, First, Second, Both]),
    )
}

/// A runner with a fixed seed. `PROPTEST_CASES` sets the number of cases.
fn runner(cases: u32) -> TestRunner {
    let cases = std::env::var("PROPTEST_CASES").ok().and_then(|n| n.parse().ok()).unwrap_or(cases);
    let config = Config { cases, failure_persistence: None, ..Config::default() };
    TestRunner::new_with_rng(config, TestRng::deterministic_rng(RngAlgorithm::ChaCha))
}

#[test]
fn fire_times_around_transitions_match_the_oracle() {
    let database = TimeZoneDatabase::bundled();
    let strategy = (rule(), choice(), prop::sample::select(ZONES.to_vec()));
    runner(300)
        .run(&strategy, |(rule, (gap, fold), (name, day))| {
            let zone = database.get(name).expect("in the tables");
            let day: jiff::civil::Date = day.parse().expect("a date");
            let noon = day.at(12, 0, 0, 0);
            let noon =
                zone.to_ambiguous_timestamp(noon).compatible().expect("in range").as_second();
            let (from, to) = (noon - 30 * 3_600, noon + 30 * 3_600);
            let expected = walk(&rule, &zone, from, to, gap, fold);
            let calendar = CronSchedule::parse(&rule.text, name, gap, fold).expect(&rule.text);
            let found: Vec<i64> = calendar
                .after(Timestamp::from_seconds(from - 1))
                .map(|time| time.as_micros() / 1_000_000)
                .take_while(|time| *time < to)
                .collect();
            prop_assert_eq!(&found, &expected, "{} in {} {:?} {:?}", rule.text, name, gap, fold);
            // A search can start at any time, not only at a fire time.
            for start in (from..to - 86_400).step_by(47 * 60 + 13) {
                let next = calendar.next_after(Timestamp::from_seconds(start));
                let first = expected.iter().find(|time| **time > start);
                if let Some(first) = first {
                    prop_assert_eq!(next, Some(Timestamp::from_seconds(*first)), "after {}", start);
                }
            }
            Ok(())
        })
        .expect("holds");
}

#[test]
fn next_fire_time_is_exact_to_the_microsecond() {
    let calendar = CronSchedule::parse("30 2 * * *", "Europe/Paris", DstGap::Auto, DstFold::Auto)
        .expect("valid");
    let fire = calendar.next_after(Timestamp::from_seconds(1_780_000_000)).expect("daily");
    assert_eq!(calendar.next_after(fire.plus_micros(-1)), Some(fire));
    assert!(calendar.next_after(fire) > Some(fire));
    assert_eq!(calendar.next_after(fire), calendar.next_after(fire.plus_micros(1)));
}

proptest! {
    #![proptest_config(Config { cases: 512, failure_persistence: None, ..Config::default() })]

    #[test]
    fn no_text_makes_the_parser_panic(text in "[0-9*/,LW#?@a-z -]{0,24}") {
        let _ = CronSchedule::parse(&text, "Europe/Paris", DstGap::Auto, DstFold::Auto);
        let _ = dtask_core::spec::cron::explain(&text);
    }

    #[test]
    fn fire_times_increase_from_any_start_time(
        micros in any::<i64>(),
        expr in prop::sample::select(vec!["* * * * * *", "0 0 29 2 1", "0 0 L * *", "@hourly"]),
        zone in prop::sample::select(vec!["UTC", "Pacific/Apia", "America/Sao_Paulo"]),
    ) {
        let after = Timestamp::from_micros(micros);
        let calendar = CronSchedule::parse(expr, zone, DstGap::Next, DstFold::Both).expect("valid");
        let times: Vec<_> = calendar.after(after).take(3).collect();
        prop_assert!(times.iter().all(|time| *time > after));
        prop_assert!(times.is_sorted_by(|a, b| a < b));
    }
}
