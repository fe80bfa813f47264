//! Tests how fire times are annotated around daylight saving transitions.

use dtask_core::spec::cron::{AnnotatedFire, CronSchedule, DstEffect};
use dtask_core::spec::text::parse_time;
use dtask_core::spec::{DstFold, DstGap};

/// The first fire times in Paris from `from` on, one line each.
fn fires(expr: &str, gap: DstGap, fold: DstFold, from: &str, count: usize) -> Vec<String> {
    let calendar = CronSchedule::parse(expr, "Europe/Paris", gap, fold).expect(expr);
    let from = parse_time("from", from, None).expect("a valid time").plus_micros(-1);
    calendar.annotated(from).take(count).map(|fire| line(&fire)).collect()
}

fn line(fire: &AnnotatedFire) -> String {
    let mark = match fire.mark {
        None => String::new(),
        Some(DstEffect::Moved) => format!(" for {}", fire.named.as_deref().expect("a moved one")),
        Some(DstEffect::FirstPass) => " first".to_owned(),
        Some(DstEffect::SecondPass) => " second".to_owned(),
        Some(DstEffect::Skipped) => "skipped".to_owned(),
    };
    format!("{} {}{mark}", fire.reading.local, fire.reading.abbreviation)
}

#[test]
fn time_in_the_spring_gap_is_moved_or_skipped() {
    let from = "2026-03-28T00:00:00Z";
    assert_eq!(
        fires("30 2 * * *", DstGap::Auto, DstFold::Auto, from, 3),
        [
            "2026-03-28T02:30:00 CET",
            "2026-03-29T03:00:00 CEST for 2026-03-29T02:30:00",
            "2026-03-30T02:30:00 CEST"
        ]
    );
    assert_eq!(
        fires("30 2 * * *", DstGap::Skip, DstFold::Auto, from, 3),
        ["2026-03-28T02:30:00 CET", "2026-03-29T02:30:00 skipped", "2026-03-30T02:30:00 CEST"]
    );
    // A fire time at the instant of the transition is listed after the skipped one.
    assert_eq!(
        fires("0,30 2,3 * * *", DstGap::Skip, DstFold::Auto, "2026-03-29T00:30:00Z", 3),
        ["2026-03-29T02:00:00 skipped", "2026-03-29T03:00:00 CEST", "2026-03-29T03:30:00 CEST"]
    );
}

#[test]
fn wildcard_skips_nothing_in_spring_and_fires_twice_in_autumn() {
    assert_eq!(
        fires("*/30 * * * *", DstGap::Auto, DstFold::Auto, "2026-03-29T00:30:00Z", 2),
        ["2026-03-29T01:30:00 CET", "2026-03-29T03:00:00 CEST"]
    );
    assert_eq!(
        fires("30 * * * *", DstGap::Auto, DstFold::Auto, "2026-10-24T23:30:00Z", 4),
        [
            "2026-10-25T01:30:00 CEST",
            "2026-10-25T02:30:00 CEST first",
            "2026-10-25T02:30:00 CET second",
            "2026-10-25T03:30:00 CET"
        ]
    );
}

#[test]
fn the_only_fire_time_of_a_schedule_may_be_skipped() {
    let from = "2026-01-01T00:00:00Z";
    assert_eq!(
        fires("0 30 2 29 3 ? 2026", DstGap::Skip, DstFold::Auto, from, 5),
        ["2026-03-29T02:30:00 skipped"]
    );
}
