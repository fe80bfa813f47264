//! Tests of fire times and misfire policies. Each missed fire time is run or skipped exactly once.

use dtask_core::limits::{FIRE_ALL_MAX, FIRE_ON_TIME_MS};
use dtask_core::spec::schedule::{FireDecision, FireTimes, ParsedRule, decide};
use dtask_core::spec::{
    DstFold, DstGap, ExcludedDate, Misfire, Overlap, Recurrence, RecurrenceRule, ScheduleDetails,
};
use dtask_core::time::Timestamp;
use proptest::prelude::*;

const T0: i64 = 1_767_225_600; // 2026-01-01T00:00:00Z

fn at(seconds: i64) -> Timestamp {
    Timestamp::from_seconds(T0 + seconds)
}

fn recurrence(rule: RecurrenceRule, misfire: Misfire, catch_up_ms: u64) -> Recurrence {
    Recurrence {
        rule,
        misfire,
        catch_up_ms,
        overlap: Overlap::Skip,
        details: ScheduleDetails::default(),
    }
}

fn every(seconds: u64) -> RecurrenceRule {
    RecurrenceRule::Every { period_ms: seconds * 1_000, start: None }
}

fn cron(expr: &str) -> RecurrenceRule {
    let zone = "UTC".into();
    RecurrenceRule::Cron { expr: expr.into(), zone, gap: DstGap::Auto, fold: DstFold::Auto }
}

/// Makes decisions until nothing is due, as a leader does.
fn catch_up(recurrence: &Recurrence, due: Timestamp, now: Timestamp) -> Vec<FireDecision> {
    let parsed = ParsedRule::new(&recurrence.rule).expect("valid");
    let mut decisions = Vec::new();
    let mut next = Some(due);
    while let Some(due) = next.filter(|next| *next <= now) {
        let decision = decide(recurrence, &parsed, due, now);
        let moves_on = decision.next.is_none_or(|next| next > due);
        assert!(moves_on, "each decision moves on: {decision:?}");
        decisions.push(decision);
        next = decision.next;
    }
    decisions
}

fn ran(decisions: &[FireDecision]) -> Vec<Timestamp> {
    decisions.iter().filter(|d| !d.skip).map(|d| d.fire_time).collect()
}

fn accounted(decisions: &[FireDecision]) -> u64 {
    decisions.iter().map(|d| 1 + u64::from(d.also_missed)).sum()
}

#[test]
fn a_fire_time_that_is_on_time_runs_and_names_the_next() {
    let rule = recurrence(every(60), Misfire::Skip, 0);
    let parsed = ParsedRule::new(&rule.rule).expect("valid");
    let decision = decide(&rule, &parsed, at(60), at(61));
    let expected =
        FireDecision { fire_time: at(60), next: Some(at(120)), skip: false, also_missed: 0 };
    assert_eq!(decision, expected);
}

#[test]
fn fire_once_runs_the_latest_missed_fire_time_and_skips_the_earlier_ones() {
    let rule = recurrence(every(60), Misfire::FireOnce, 24 * 3_600_000);
    let decisions = catch_up(&rule, at(60), at(60 * 60 + 30));
    assert_eq!(ran(&decisions), [at(3_600)]);
    assert_eq!(decisions.len(), 2, "one that skips 59 and one that runs");
    assert_eq!(accounted(&decisions), 60);
}

#[test]
fn skip_runs_nothing_that_is_late() {
    let rule = recurrence(cron("0 * * * *"), Misfire::Skip, 24 * 3_600_000);
    let decisions = catch_up(&rule, at(3_600), at(10 * 3_600 + 60));
    assert!(ran(&decisions).is_empty());
    assert_eq!(accounted(&decisions), 10);
}

#[test]
fn a_fire_time_older_than_the_catch_up_window_is_skipped_under_every_policy() {
    let rule = recurrence(cron("0 0 * * *"), Misfire::FireOnce, 3_600_000);
    assert!(ran(&catch_up(&rule, at(86_400), at(86_400 + 3_601))).is_empty());
    assert_eq!(ran(&catch_up(&rule, at(86_400), at(86_400 + 3_600))), [at(86_400)]);
}

#[test]
fn a_long_outage_of_a_short_period_takes_few_decisions() {
    let rule = recurrence(every(1), Misfire::FireOnce, 24 * 3_600_000);
    let decisions = catch_up(&rule, at(1), at(30 * 86_400));
    assert!(decisions.len() < 20, "{} decisions", decisions.len());
    assert_eq!(accounted(&decisions), 30 * 86_400);
}

#[test]
fn fire_all_runs_the_newest_hundred_of_a_schedule_that_has_ended_meanwhile() {
    let details = ScheduleDetails { ends_at: Some(at(7_200)), ..ScheduleDetails::default() };
    let rule = Recurrence { details, ..recurrence(every(60), Misfire::FireAll, 24 * 3_600_000) };
    let decisions = catch_up(&rule, at(60), at(14_400));
    let ran = ran(&decisions);
    assert_eq!((ran.len(), ran.last()), (100, Some(&at(7_200))));
    assert_eq!(accounted(&decisions), 120);
}

#[test]
fn first_fire_time_counts_from_acceptance_or_explicit_start() {
    let first = |start, accepted| {
        let rule = RecurrenceRule::Every { period_ms: 60_000, start };
        let parsed = ParsedRule::new(&rule).expect("valid");
        FireTimes::new(&parsed, &ScheduleDetails::default()).first(accepted)
    };
    assert_eq!(first(None, at(5)), Some(at(65)));
    assert_eq!(first(Some(at(100)), at(5)), Some(at(100)));
    assert_eq!(first(Some(at(0)), at(5)), Some(at(60)));
    assert_eq!(first(Some(at(0)), at(60)), Some(at(60)));
    let daily = ParsedRule::new(&cron("@daily")).expect("valid");
    let details = ScheduleDetails::default();
    assert_eq!(FireTimes::new(&daily, &details).first(at(5)), Some(at(86_400)));
}

/// The first `count` fire times of 2026.
fn fires(rule: RecurrenceRule, details: &ScheduleDetails, count: usize) -> Vec<String> {
    let parsed = ParsedRule::new(&rule).expect("valid");
    let clock = FireTimes::new(&parsed, details);
    let first = clock.first(at(0));
    let all = std::iter::successors(first, |fire| clock.next_after(first.expect("one"), *fire));
    all.take(count).map(|fire| fire.to_string()).collect()
}

fn days(days: &[&str]) -> Vec<ExcludedDate> {
    days.iter().map(|day| ExcludedDate::parse("except", day).expect(day)).collect()
}

#[test]
fn an_instant_that_two_expressions_name_is_one_fire_time() {
    let both = fires(cron("0 0 1 * *; 0 0 * * 1"), &ScheduleDetails::default(), 6);
    let days = ["01-05", "01-12", "01-19", "01-26", "02-01", "02-02"];
    assert_eq!(both, days.map(|day| format!("2026-{day}T00:00:00Z")));
    // The first of June is a Monday.
    let june = cron("0 0 1 6 *; 0 0 * 6 1");
    let expected = ["01", "08", "15"].map(|day| format!("2026-06-{day}T00:00:00Z"));
    assert_eq!(fires(june, &ScheduleDetails::default(), 3), expected);
}

#[test]
fn a_schedule_fires_on_no_excluded_day_and_not_outside_its_bounds() {
    let except = days(&["01-02", "2026-01-04"]);
    let details = ScheduleDetails { except, ..ScheduleDetails::default() };
    let expected = ["03", "05", "06"].map(|day| format!("2026-01-{day}T00:00:00Z"));
    assert_eq!(fires(cron("0 0 * * *"), &details, 3), expected);
    let (starts_at, ends_at) = (Some(at(2 * 86_400)), Some(at(4 * 86_400)));
    let details = ScheduleDetails { starts_at, ends_at, ..ScheduleDetails::default() };
    let expected = ["03", "04", "05"].map(|day| format!("2026-01-{day}T00:00:00Z"));
    assert_eq!(fires(cron("0 0 * * *"), &details, 9), expected);
    let details = ScheduleDetails { ends_at: Some(at(150)), ..ScheduleDetails::default() };
    assert_eq!(fires(every(60), &details, 9).len(), 2);
    // If every day is excluded, the search ends without a result.
    let every_day = (1..=12).flat_map(|month| (1..=31).map(move |day| (month, day)));
    let every_day = every_day.map(|(month, day)| ExcludedDate { year: 0, month, day }).collect();
    let details = ScheduleDetails { except: every_day, ..ScheduleDetails::default() };
    assert_eq!(fires(cron("* * * * *"), &details, 1), [""; 0]);
}

#[test]
fn local_date_decides_whether_a_day_is_excluded() {
    // 00:30 in Paris on the 25th is still the 24th in UTC, and is excluded by its local date.
    let rule = |expr: &str| RecurrenceRule::Cron {
        expr: expr.into(),
        zone: "Europe/Paris".into(),
        gap: DstGap::Auto,
        fold: DstFold::Auto,
    };
    let details = ScheduleDetails { except: days(&["12-25"]), ..ScheduleDetails::default() };
    let christmas = fires(rule("30 0,23 24-26 12 *"), &details, 4);
    assert_eq!(
        christmas,
        [
            "2026-12-23T23:30:00Z",
            "2026-12-24T22:30:00Z",
            "2026-12-25T23:30:00Z",
            "2026-12-26T22:30:00Z",
        ]
    );
    // In Santiago, midnight on 6 September 2026 does not exist. 00:30 fires at 01:00 on the same
    // date.
    let zone = "America/Santiago".into();
    let (gap, fold) = (DstGap::Auto, DstFold::Auto);
    let night = RecurrenceRule::Cron { expr: "30 0 6,7 9 *".into(), zone, gap, fold };
    let moved = fires(night.clone(), &ScheduleDetails::default(), 1);
    assert_eq!(moved, ["2026-09-06T04:00:00Z"]);
    let details = ScheduleDetails { except: days(&["2026-09-06"]), ..ScheduleDetails::default() };
    assert_eq!(fires(night, &details, 1), ["2026-09-07T03:30:00Z"]);
}

#[test]
fn interval_from_finish_has_no_next_fire_time_during_a_run() {
    let details = ScheduleDetails { from_finish: true, ..ScheduleDetails::default() };
    let parsed = ParsedRule::new(&every(60)).expect("valid");
    let clock = FireTimes::new(&parsed, &details);
    assert_eq!(clock.first(at(5)), Some(at(65)));
    assert_eq!(clock.next_after(at(65), at(65)), None);
    assert_eq!(clock.skip_past(at(65), at(1_000)), (Some(at(1_060)), 0));
}

fn rules() -> impl Strategy<Value = RecurrenceRule> {
    prop_oneof![
        (1..100_u64).prop_map(every),
        prop::sample::select(vec!["* * * * *", "*/7 * * * *", "*/5 * * * * *", "3 */2 * * *"])
            .prop_map(cron),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 200, failure_persistence: None, ..Default::default() })]

    #[test]
    fn misfire_policy_runs_or_skips_each_missed_fire_time_once(
        rule in rules(),
        misfire in prop::sample::select(vec![Misfire::Skip, Misfire::FireOnce, Misfire::FireAll]),
        catch_up_s in 0..3_000_u64,
        outage_s in 0..5_000_i64,
    ) {
        let recurrence = recurrence(rule, misfire, catch_up_s * 1_000);
        let parsed = ParsedRule::new(&recurrence.rule).expect("valid");
        let clock = FireTimes::new(&parsed, &recurrence.details);
        let due = clock.first(at(0)).expect("recurs");
        let now = at(outage_s);
        let decisions = catch_up(&recurrence, due, now);

        // Compare with a list of every fire time.
        let all: Vec<Timestamp> =
            std::iter::successors(Some(due), |fire| clock.next_after(due, *fire))
                .take_while(|fire| *fire <= now)
                .collect();
        prop_assert_eq!(accounted(&decisions), all.len() as u64);
        let late_ms = |fire: &Timestamp| now.since(*fire).as_millis() as u64;
        let newest = match misfire {
            Misfire::Skip => 0,
            Misfire::FireOnce => 1,
            Misfire::FireAll => FIRE_ALL_MAX as usize,
        };
        let runs = |(place, fire): &(usize, &Timestamp)| {
            let young = late_ms(fire) <= recurrence.catch_up_ms;
            late_ms(fire) <= FIRE_ON_TIME_MS || young && all.len() - place <= newest
        };
        let expected: Vec<Timestamp> =
            all.iter().enumerate().filter(runs).map(|(_, fire)| *fire).collect();
        prop_assert_eq!(ran(&decisions), expected);
    }
}
