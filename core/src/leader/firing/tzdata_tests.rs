//! Leaders with different time zone tables. Each test leader reads the schedule's zone as a zone
//! with a fixed offset, which stands in for one version of the tables.

use alloc::boxed::Box;
use alloc::vec::Vec;

use crate::id::RecordRef;
use crate::leader::fixture::LeaderFixture;
use crate::leader::tests::{at, create, schedule_with};
use crate::member::LEVEL_1;
use crate::rng::Rng;
use crate::spec::schedule::ParsedRule;
use crate::spec::{DstFold, DstGap, Misfire, Overlap, Recurrence, RecurrenceRule};
use crate::state::view::BackfillView;
use crate::state::{Applied, Backfill, Command, Create, Refusal, Reschedule, Start};
use crate::time::Timestamp;

const ZONE: &str = "Europe/Paris";
const HOUR: u64 = 3_600;
const DAY: u64 = 24 * HOUR;
/// Tables that put the zone 1 hour ahead of UTC.
const WINTER: &str = "Etc/GMT-1";
/// Tables that put the zone 2 hours ahead of UTC.
const SUMMER: &str = "Etc/GMT-2";

fn cron(expr: &str, zone: &str) -> RecurrenceRule {
    RecurrenceRule::Cron {
        expr: expr.into(),
        zone: zone.into(),
        gap: DstGap::Auto,
        fold: DstFold::Auto,
    }
}

/// A cluster with one schedule. Times are seconds since 1970.
struct TzdataFixture {
    rig: LeaderFixture,
    expr: &'static str,
    task: RecordRef,
}

impl TzdataFixture {
    /// A leader with `tables` accepts the schedule shortly after midnight UTC of day 0.
    fn new(expr: &'static str, tables: &str, misfire: Misfire) -> Self {
        let mut rig = LeaderFixture::new();
        let next = rig.leader.firing.first(&schedule_with(cron(expr, tables)), at(0).wall);
        let recurrence =
            Recurrence { misfire, overlap: Overlap::Allow, ..schedule_with(cron(expr, ZONE)) };
        let start = Start::Recurring {
            recurrence: Box::new(recurrence),
            next,
            position: Default::default(),
        };
        rig.apply(&Command::Create(Create { start, ..create("daily", None) }));
        let task = rig.state.find("daily").expect("it was just created");
        let mut cluster = Self { rig, expr, task };
        cluster.elect(tables);
        cluster
    }

    fn elect(&mut self, tables: &str) {
        self.rig.elect();
        let work = ParsedRule::new(&cron(self.expr, tables)).expect("the rule is valid");
        let key = (self.expr.into(), ZONE.into(), DstGap::Auto, DstFold::Auto);
        self.rig.leader.firing.cache.insert(key, work);
    }

    /// Lets time pass without a leader.
    fn wait_until(&mut self, time: u64) {
        self.rig.now = at(time - 1_000);
    }

    /// Lets the leader work, with a turn at each full quarter of an hour up to `end`.
    fn run_until(&mut self, end: u64) {
        self.rig.turn();
        let now = self.rig.now.wall.as_micros() as u64 / 1_000_000;
        for time in ((now / 900 + 1) * 900..=end).step_by(900) {
            self.wait_until(time);
            self.rig.turn();
        }
    }

    /// Fire times of the runs that were not skipped, in hours since 1970. No run ever ends.
    fn runs(&self) -> Vec<u64> {
        let runs = self.rig.state.run_views(self.task);
        let live = runs.iter().filter(|run| !run.status.is_terminal());
        live.map(|run| run.scheduled_for.as_micros() as u64 / 1_000_000 / HOUR).collect()
    }
}

/// The runs of 2 days when the tables change from `old` to `new` during an outage until `start`.
fn upgrade(expr: &'static str, [old, new]: [&str; 2], start: u64) -> Vec<u64> {
    let mut cluster = TzdataFixture::new(expr, old, Misfire::FireOnce);
    cluster.wait_until(start);
    cluster.elect(new);
    cluster.run_until(2 * DAY);
    cluster.runs()
}

#[test]
fn daily_task_runs_once_when_new_tables_move_it_later() {
    for start in [HOUR, 7 * HOUR, 7 * HOUR + 1_800, 10 * HOUR] {
        assert_eq!(upgrade("0 9 * * *", [SUMMER, WINTER], start), [8, 32], "{start}");
    }
}

#[test]
fn daily_task_runs_once_when_new_tables_move_it_earlier() {
    for start in [HOUR, 7 * HOUR + 1_800, 8 * HOUR, 10 * HOUR] {
        assert_eq!(upgrade("0 9 * * *", [WINTER, SUMMER], start), [7, 31], "{start}");
    }
}

#[test]
fn each_occurrence_of_a_day_survives_a_table_update() {
    for (expr, winter) in [("0 9,10 * * *", [8, 9, 32, 33]), ("0 9,11 * * *", [8, 10, 32, 34])] {
        assert_eq!(upgrade(expr, [SUMMER, WINTER], HOUR), winter, "{expr}");
        let summer = winter.map(|hour| hour - 1);
        assert_eq!(upgrade(expr, [WINTER, SUMMER], HOUR), summer, "{expr}");
    }
}

#[test]
fn occurrence_that_already_ran_is_not_repeated_between_two_fire_times() {
    let mut cluster = TzdataFixture::new("0 9,11 * * *", SUMMER, Misfire::FireOnce);
    cluster.run_until(7 * HOUR + 900);
    for _ in 0..2 {
        cluster.elect(WINTER);
        cluster.rig.turn();
    }
    cluster.run_until(DAY);
    assert_eq!(cluster.runs(), [7, 10]);
}

#[test]
fn fire_time_is_not_moved_to_a_time_that_the_misfire_policy_would_skip() {
    let mut cluster = TzdataFixture::new("0 9 * * *", WINTER, Misfire::Skip);
    cluster.run_until(7 * HOUR + 1_800);
    cluster.elect(SUMMER);
    cluster.run_until(2 * DAY);
    assert_eq!(cluster.runs(), [8, 31]);
}

#[test]
fn new_leader_corrects_next_run_at_before_it_is_due_and_keeps_the_revision() {
    let mut cluster = TzdataFixture::new("0 9 1 6 *", SUMMER, Misfire::FireOnce);
    let stored = cluster.rig.state.next_fire().expect("it has a fire time");
    cluster.elect(WINTER);
    cluster.rig.turn();
    let view = cluster.rig.state.task_view(cluster.task).expect("it exists");
    let expected = stored.plus_micros(HOUR as i64 * 1_000_000);
    assert_eq!((view.next_run_at, view.revision, view.runs_count), (Some(expected), 1, 0));
}

#[test]
fn alternating_leaders_run_each_occurrence_exactly_once() {
    for seed in 0..60 {
        let mut rng = Rng::new(seed);
        let misfire = [Misfire::Skip, Misfire::FireOnce, Misfire::FireAll][rng.below(3) as usize];
        let mut cluster = TzdataFixture::new("0 9,21 * * *", SUMMER, misfire);
        let mut time = HOUR;
        while time < 3 * DAY {
            cluster.elect([SUMMER, WINTER][rng.below(2) as usize]);
            time += 900 * (1 + rng.below(6));
            cluster.run_until(time);
        }
        let runs = cluster.runs();
        let on_time = |(n, hour): (u64, &u64)| [12 * n + 7, 12 * n + 8].contains(hour);
        assert!(runs.len() == 6 && (0..).zip(&runs).all(on_time), "seed {seed}: {runs:?}");
    }
}

#[test]
fn backfill_runs_each_occurrence_once_across_a_table_update() {
    let mut cluster = TzdataFixture::new("0 9 * * *", SUMMER, Misfire::Skip);
    cluster.wait_until(2 * DAY);
    cluster.rig.turn();
    let [next, end] = [7 * HOUR, 2 * DAY].map(|time| Timestamp::from_seconds(time as i64));
    let cursor = Some(BackfillView { next, end, parallel: 10 });
    let backfill = Backfill { target: cluster.task, revision: 1, cursor, key: None };
    cluster.rig.apply(&Command::Backfill(backfill));
    cluster.elect(WINTER);
    cluster.rig.turn();
    assert_eq!(cluster.runs(), [7, 32]);
}

#[test]
fn reschedule_is_refused_at_level_1() {
    let mut rig = LeaderFixture::at_level(LEVEL_1);
    let (from, to) = (at(60).wall, at(120).wall);
    let recurrence = Box::new(schedule_with(cron("* * * * *", ZONE)));
    let start = Start::Recurring { recurrence, next: Some(from), position: Default::default() };
    rig.apply(&Command::Create(Create { start, ..create("daily", None) }));
    let target = rig.state.find("daily").expect("it was just created");
    let moved =
        Reschedule { target, revision: 1, from, to, position: Default::default(), hold: None };
    assert_eq!(rig.apply(&Command::Reschedule(moved)), Applied::Refused(Refusal::Malformed));
}

#[test]
fn stale_reschedule_is_refused() {
    let hour = |hour: i64| Timestamp::from_seconds(hour * HOUR as i64);
    for (revision, from, to, answer) in [
        (2, 31, 32, Applied::Refused(Refusal::Stale)),
        (1, 30, 32, Applied::Refused(Refusal::Stale)),
        (1, 31, 7, Applied::Refused(Refusal::Stale)),
        (1, 31, 32, Applied::Done),
    ] {
        let mut cluster = TzdataFixture::new("0 9 * * *", SUMMER, Misfire::Skip);
        cluster.run_until(DAY);
        let moved = Reschedule {
            target: cluster.task,
            revision,
            from: hour(from),
            to: hour(to),
            hold: None,
            position: Default::default(),
        };
        assert_eq!(cluster.rig.apply(&Command::Reschedule(moved.clone())), answer, "{moved:?}");
    }
}
