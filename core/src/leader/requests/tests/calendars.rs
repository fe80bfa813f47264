//! Tests of schedules with calendars, through the leader. Their times are in January 1970, which
//! began on a Thursday: the 3rd and 4th are a weekend. Runs never end.

mod holds;
mod omissions;

use alloc::format;
use alloc::string::{String, ToString as _};

use super::*;
use crate::api::{RecentFailures, TroubleKind};
use crate::spec::calendars::{
    CalendarDraft, CalendarRuleDraft, ClosedWindow, DateDraft, Move, OnClosed,
};
use crate::spec::{ReasonCode, TaskDraft};
use crate::state::{AuditAction, SetCalendar};

/// The hour of a day of January 1970. Day 32 is February 1.
fn jan(day: u64, hour: u64) -> Now {
    at(((day - 1) * 24 + hour) * 3_600 - 1_000)
}

/// A calendar that is open from Monday to Friday, except on these dates.
fn closing(dates: &[&str]) -> Mutation {
    let dates = dates.iter().map(|date| DateDraft { date, through: "", name: "Holiday; observed" });
    put(CalendarDraft { dates: dates.collect(), ..CalendarDraft::default() })
}

fn put(draft: CalendarDraft<'_>) -> Mutation {
    let calendar = Some(draft.check(second(0)).expect("the calendar is valid"));
    Mutation::SetCalendar(Box::new(SetCalendar { name: "bank".into(), calendar, revision: None }))
}

fn always_open() -> Mutation {
    put(CalendarDraft { weekdays: &["mon-sun".into()], ..CalendarDraft::default() })
}

fn schedule(cron: &str, on_closed: OnClosed, business_day: Option<i32>) -> NewTask {
    let names = &["bank".into()];
    let calendar = CalendarRuleDraft { names, on_closed: Some(on_closed), business_day };
    let (cron, overlap, catch_up_ms) = (Some(cron), Some(Overlap::Allow), Some(9 * 86_400_000));
    let draft = TaskDraft {
        id: "r",
        kind: "a",
        cron,
        calendar,
        overlap,
        catch_up_ms,
        ..Default::default()
    };
    draft.check().expect("the task is valid")
}

impl MutationFixture {
    /// A cluster at 01:00 on January 1 with the calendar and the schedule.
    fn with_calendar(calendar: Mutation, task: NewTask) -> Self {
        let mut rig = Self::new();
        rig.change(calendar, jan(1, 1));
        rig.submit(task);
        rig.turn(jan(1, 1));
        rig
    }

    fn change(&mut self, mutation: Mutation, now: Now) -> Reply {
        self.mutate(mutation);
        self.turn(now);
        self.replies().pop().expect("it is answered")
    }

    /// Lets the leader handle each fire time up to `end` on time.
    fn run_until(&mut self, end: Now) {
        while let Some(next) = self.state.next_fire().filter(|next| *next <= end.wall) {
            self.turn(at(next.as_micros() as u64 / 1_000_000 - 1_000));
        }
        self.state.check_consistency().expect("the state is consistent");
    }

    /// The day and hour of each run, with the reason of a skipped one.
    fn runs(&self) -> Vec<String> {
        let show = |run: &RunView| {
            let hours = run.scheduled_for.as_micros() / 3_600_000_000;
            format!("{}/{} {}", hours / 24 + 1, hours % 24, run.reason).trim().to_string()
        };
        self.runs.values().map(show).collect()
    }

    fn audited(&self, action: AuditAction) -> Vec<String> {
        let entries = self.state.audit_entries_after(0).filter(|it| it.1.action == action);
        entries.map(|(_, entry)| entry.detail.to_string()).collect()
    }

    fn calendar_troubles(&self, now: Now) -> usize {
        match self.leader.troubles(now, &self.state, &RecentFailures::default()) {
            Reply::Troubles { troubles, .. } => {
                troubles.iter().filter(|it| it.kind == TroubleKind::Calendar).count()
            }
            other => panic!("{other:?}"),
        }
    }

    fn refusal_of(&mut self, task: NewTask) -> Rejection {
        self.submit(task);
        self.turn(jan(1, 1));
        let refused = self.out.drain().find_map(|effect| match effect {
            Effect::Reply { reply: Reply::Submitted(mut all), .. } => all.pop()?.err(),
            _ => None,
        });
        refused.expect("it is refused")
    }
}

#[test]
fn closed_fire_time_is_recorded_with_the_calendar_and_the_holiday() {
    let task = schedule("0 9 * * *", OnClosed::Skip, None);
    let mut rig = MutationFixture::with_calendar(closing(&["01-02"]), task);
    rig.run_until(jan(3, 12));
    // The next fire time is closed too, until this edit.
    rig.change(always_open(), jan(3, 12));
    rig.run_until(jan(4, 12));
    let holiday = "2/9 closed by calendar bank: Holiday, observed";
    assert_eq!(rig.runs(), ["1/9", holiday, "3/9 closed by calendar bank: Saturday", "4/9"]);
    assert_eq!(ReasonCode::of_skipped(&holiday[4..]), Some(ReasonCode::Closed));
    let edit =
        "revision 2: weekdays mon,tue,wed,thu,fri -> mon,tue,wed,thu,fri,sat,sun; removed 01-02";
    assert_eq!(rig.audited(AuditAction::SetCalendar)[1], edit);
}

#[test]
fn fire_times_that_land_together_share_one_run_and_are_audited() {
    let task = schedule("0 9,17 * * *", OnClosed::Next, None);
    let mut rig = MutationFixture::with_calendar(closing(&[]), task);
    rig.run_until(jan(5, 20));
    assert_eq!(rig.runs(), ["1/9", "1/17", "2/9", "2/17", "5/9", "5/17"]);
    let cause = "calendar bank: Saturday".to_string();
    let moved = Move { first: jan(3, 9).wall, last: jan(4, 9).wall, count: 2, cause };
    let audited = rig.audited(AuditAction::MoveFire);
    assert_eq!(audited.len(), 2);
    assert_eq!(Move::from_detail(&audited[0]), Some((jan(5, 9).wall, moved)));
}

#[test]
fn run_that_moved_earlier_is_not_repeated_when_its_day_reopens() {
    let task = schedule("0 9,17 3 * *", OnClosed::Previous, None);
    let mut rig = MutationFixture::with_calendar(closing(&[]), task);
    rig.run_until(jan(2, 12));
    rig.change(always_open(), jan(2, 12));
    rig.run_until(jan(10, 0));
    assert_eq!(rig.runs(), ["2/9", "3/17"]);
}

#[test]
fn month_has_one_business_day_run_whichever_way_an_edit_moves_it() {
    for (before, after, edited, runs) in [
        // The third business day has run on the 5th, and becomes the 6th.
        (&[][..], &["1970-01-02"][..], jan(5, 12), ["5/9", "35/9"]),
        // It is planned for the 6th, and becomes the 5th, which has passed.
        (&["1970-01-02"], &[], jan(5, 12), ["6/9", "35/9"]),
        // It is planned for the 6th, and becomes the 5th in time.
        (&["1970-01-02"], &[], jan(4, 12), ["5/9", "35/9"]),
    ] {
        let task = schedule("0 9 * * *", OnClosed::Skip, Some(3));
        let mut rig = MutationFixture::with_calendar(closing(before), task);
        rig.run_until(edited);
        rig.change(closing(after), edited);
        rig.run_until(jan(40, 0));
        assert_eq!(rig.runs(), runs);
    }
}

#[test]
fn edit_never_moves_a_run_into_the_past() {
    let task = schedule("0 9 2 * *", OnClosed::Previous, None);
    let mut rig = MutationFixture::with_calendar(closing(&[]), task);
    rig.change(closing(&["1970-01-02"]), jan(2, 8));
    assert_eq!(rig.view("r").next_run_at, Some(jan(5, 9).wall));
    rig.run_until(jan(10, 0));
    assert_eq!(rig.runs(), ["5/9"]);
    assert!(rig.audited(AuditAction::MoveFire)[0].ends_with("too late for an earlier day"));
}

#[test]
fn schedule_planned_with_the_old_calendar_follows_an_edit_that_is_in_flight() {
    let mut rig = MutationFixture::new();
    rig.change(closing(&[]), jan(1, 1));
    rig.mutate(closing(&["1970-01-09"]));
    let edit = rig.plan(jan(1, 1));
    rig.submit(schedule("0 9 9 * *", OnClosed::Previous, None));
    // The fixture numbers entries from the last applied one.
    rig.index += 1;
    let create = rig.plan(jan(1, 1));
    rig.index -= 1;
    rig.apply(jan(1, 1), edit);
    assert!(rig.plan(jan(1, 1)).is_empty());
    rig.apply(jan(1, 1), create);
    rig.turn(jan(1, 1));
    assert_eq!(rig.view("r").next_run_at, Some(jan(8, 9).wall));
}

#[test]
fn edit_applies_to_a_fire_time_that_is_overdue() {
    let task = schedule("0 9 2 * *", OnClosed::Next, None);
    let mut rig = MutationFixture::with_calendar(closing(&[]), task);
    rig.change(pause("", Some("outage")), jan(1, 2));
    rig.change(closing(&["1970-01-02"]), jan(2, 12));
    rig.change(pause("", None), jan(2, 13));
    rig.run_until(jan(10, 0));
    assert_eq!(rig.runs(), ["5/9"]);
}

#[test]
fn misfire_policy_counts_open_fire_times_and_runs_nothing_at_a_closed_time() {
    let weekend = |day: &str, name: &str| format!("{day}/9 closed by calendar bank: {name}");
    let (saturday, sunday) = (weekend("3", "Saturday"), weekend("4", "Sunday"));
    for (back, runs) in [
        (jan(5, 1), &["1/9 misfire", "2/9", &saturday, &sunday][..]),
        (jan(3, 12), &["1/9 misfire; 1 further fire time was missed", &saturday]),
    ] {
        let task = schedule("0 9 * * *", OnClosed::Skip, None);
        let mut rig = MutationFixture::with_calendar(closing(&[]), task);
        rig.turn(back);
        assert_eq!(rig.runs(), runs);
    }
}

#[test]
fn window_moves_a_business_day_run_but_is_still_a_business_day() {
    let window = ClosedWindow { from: jan(2, 9).wall, until: jan(5, 9).wall, name: "".into() };
    for (day, run) in [(2, "5/9"), (4, "6/9")] {
        let calendar =
            put(CalendarDraft { windows: [window.clone()].into(), ..Default::default() });
        let task = schedule("0 9 * * *", OnClosed::Next, Some(day));
        let mut rig = MutationFixture::with_calendar(calendar, task);
        rig.run_until(jan(10, 0));
        assert_eq!(rig.runs(), [run]);
    }
}

#[test]
fn edit_of_the_schedule_neither_loses_nor_repeats_a_moved_run() {
    use OnClosed::{Next, Previous, Skip};
    let (friday, sunday) = (jan(2, 12), jan(4, 12));
    for (old, new, edited, runs, refusal) in [
        (("0 9 3 * *", Next), ("0 10 3 * *", Next), sunday, "5/10", ""),
        (("0 9 3 * *", Next), ("0 9 3 * *", Previous), sunday, "5/9", ""),
        (("0 9 3 * *", Next), ("0 9 3 * *", Skip), sunday, "5/9", "would drop"),
        (("0 9 3,4 * *", Next), ("0 9 3,4 * *", Skip), jan(3, 12), "5/9", "would drop"),
        (("0 9 3 * *", Next), ("0 9 20 * *", Next), sunday, "5/9", "would drop"),
        (("0 9 2 * *", Next), ("0 9 3 * *", Next), sunday, "2/9", ""),
        (("0 9 3 * *", Previous), ("0 9 3 * *", Next), friday, "2/9", ""),
        (("0 9 3 * *", Previous), ("0 10 3 * *", Next), friday, "2/9", ""),
        (("0 9 3 * *", Previous), ("0 9 3 * *", Skip), friday, "2/9", "would repeat"),
        (("0 9 3 * *", Previous), ("0 9 3 * *", Skip), sunday, "2/9", ""),
        (("0 9 3 * *", Skip), ("0 9 3 * *", Previous), friday, "5/9", ""),
    ] {
        let mut rig = MutationFixture::with_calendar(closing(&[]), schedule(old.0, old.1, None));
        rig.run_until(edited);
        match rig.change(update(schedule(new.0, new.1, None)), edited) {
            Reply::Rejected(Rejection::Invalid { detail, .. }) => {
                assert!(!refusal.is_empty() && detail.contains(refusal), "{detail}");
            }
            other => assert!(refusal.is_empty() && matches!(other, Reply::Task(_)), "{other:?}"),
        }
        rig.run_until(jan(10, 0));
        assert_eq!(rig.runs(), [runs], "{old:?} to {new:?}");
    }
}

#[test]
fn removing_business_day_does_not_repeat_a_run_that_moved_ahead() {
    for on_closed in [OnClosed::Skip, OnClosed::Next, OnClosed::Previous] {
        for (cron, is_refused) in [("0 9 31 * *", true), ("0 9 15 * *", false)] {
            let task = schedule("0 9 * * *", OnClosed::Previous, Some(-1));
            let mut rig = MutationFixture::with_calendar(freeze(31, 32), task);
            rig.run_until(jan(30, 12));
            let reply = rig.change(update(schedule(cron, on_closed, None)), jan(30, 12));
            assert_eq!(format!("{reply:?}").contains("would repeat"), is_refused, "{reply:?}");
            rig.run_until(jan(35, 0));
            assert_eq!(rig.runs(), ["30/9"], "{cron}, {on_closed:?}");
        }
    }
}

#[test]
fn fire_time_that_an_edit_records_as_skipped_does_not_run_later() {
    let task = schedule("0 9 3 * *", OnClosed::Previous, None);
    let mut rig = MutationFixture::with_calendar(closing(&[]), task);
    rig.change(Mutation::Pause { id: "r".into(), note: "".into() }, jan(1, 2));
    rig.change(update(schedule("0 9 3 * *", OnClosed::Next, None)), jan(2, 12));
    rig.change(
        Mutation::Resume { id: "r".into(), missed: MissedFires::Run, past: None },
        jan(2, 12),
    );
    rig.run_until(jan(10, 0));
    assert_eq!(rig.runs(), ["2/9 edited"]);
}

#[test]
fn run_that_a_resume_or_an_edit_skips_knows_its_original_time() {
    let resume = || Mutation::Resume { id: "r".into(), missed: MissedFires::Skip, past: None };
    let edit = || update(schedule("0 9 4 * *", OnClosed::Next, None));
    for skip in [resume(), edit()] {
        let task = schedule("0 9 3 * *", OnClosed::Next, None);
        let mut rig = MutationFixture::with_calendar(closing(&[]), task);
        rig.change(Mutation::Pause { id: "r".into(), note: "".into() }, jan(1, 2));
        rig.change(skip, jan(6, 12));
        let runs = rig.runs.values().map(|run| (run.scheduled_for, run.moved_from));
        assert_eq!(Vec::from_iter(runs), [(jan(5, 9).wall, Some(jan(3, 9).wall))]);
    }
}

/// A calendar that is open on all days, except from the start of one day to that of another.
fn freeze(from: u64, until: u64) -> Mutation {
    let window =
        ClosedWindow { from: jan(from, 0).wall, until: jan(until, 0).wall, name: "".into() };
    let weekdays = &["mon-sun".into()];
    put(CalendarDraft { weekdays, windows: [window].into(), ..Default::default() })
}

#[test]
fn lifted_freeze_returns_the_fire_times_that_only_shared_a_run() {
    for (cron, runs) in [
        ("0 9 * * *", &["1/9", "2/9", "6/9", "7/9", "8/9", "9/9", "10/9", "11/9", "12/9"][..]),
        // The run on the 2nd is that of the 7th, so only the 11th returns.
        ("0 9 7,11 * *", &["2/9", "11/9"]),
        ("0 9 7 * *", &["2/9"]),
    ] {
        let task = schedule(cron, OnClosed::Previous, None);
        let mut rig = MutationFixture::with_calendar(freeze(3, 30), task);
        rig.run_until(jan(5, 12));
        rig.change(always_open(), jan(5, 12));
        rig.turn(jan(5, 12));
        assert_eq!(rig.calendar_troubles(jan(5, 12)), 0);
        rig.run_until(jan(12, 12));
        assert_eq!(rig.runs(), runs, "{cron}");
    }
}

#[test]
fn freeze_can_be_lifted_in_parts_and_from_a_schedule_that_began_in_it() {
    let task = schedule("0 9 * * *", OnClosed::Previous, None);
    let mut rig = MutationFixture::new();
    rig.change(freeze(3, 30), jan(1, 1));
    rig.submit(task);
    rig.turn(jan(4, 1));
    for until in [8, 6] {
        rig.change(freeze(3, until), jan(4, 12));
        rig.turn(jan(4, 12));
    }
    rig.run_until(jan(8, 12));
    assert_eq!(rig.runs(), ["6/9", "7/9", "8/9"]);
}

#[test]
fn edit_in_a_freeze_repeats_no_day_and_lets_the_schedule_return() {
    for (cron, on_closed, runs) in [
        ("0 17 * * *", OnClosed::Previous, ["1/9", "2/9", "5/17", "6/17"]),
        ("0 9 * * *", OnClosed::Next, ["1/9", "2/9", "5/9", "6/9"]),
    ] {
        let task = schedule("0 9 * * *", OnClosed::Previous, None);
        let mut rig = MutationFixture::with_calendar(freeze(3, 30), task);
        rig.run_until(jan(2, 10));
        rig.edit_schedule(schedule(cron, on_closed, None), jan(2, 10));
        rig.run_until(jan(4, 20));
        rig.change(freeze(3, 5), jan(4, 20));
        rig.turn(jan(4, 20));
        rig.run_until(jan(6, 20));
        assert_eq!(rig.runs(), runs);
    }
}

#[test]
fn reactivated_schedule_does_not_repeat_a_run_that_moved_earlier() {
    let task = schedule("0 9 4 * *", OnClosed::Previous, None);
    let mut rig = MutationFixture::with_calendar(closing(&[]), task);
    rig.run_until(jan(2, 12));
    let past = rig.archive(jan(2, 12).mono.as_micros() / 1_000_000);
    rig.change(always_open(), jan(2, 13));
    rig.change(Mutation::Resume { id: "r".into(), missed: MissedFires::Skip, past }, jan(2, 14));
    assert_eq!(rig.view("r").next_run_at, Some(jan(35, 9).wall));
}

#[test]
fn resume_and_backfill_use_the_calendar() {
    let task = schedule("0 9 * * *", OnClosed::Next, None);
    let mut rig = MutationFixture::with_calendar(closing(&[]), task);
    rig.change(Mutation::Pause { id: "r".into(), note: "".into() }, jan(1, 2));
    let resume = Mutation::Resume { id: "r".into(), missed: MissedFires::Skip, past: None };
    rig.change(resume, jan(5, 12));
    let (from, to) = (jan(2, 0).wall, Timestamp::MAX);
    let range = Some(BackfillRange { from, to, parallel: 9, dry_run: false });
    rig.change(
        Mutation::Backfill { id: "r".into(), range, request: None, retry: false },
        jan(5, 12),
    );
    assert_eq!(rig.runs(), ["1/9 paused; 2 further fire times were missed", "2/9", "5/9"]);
}

#[test]
fn calendar_in_use_is_not_deleted() {
    let task = schedule("0 9 * * *", OnClosed::Skip, None);
    let mut rig = MutationFixture::with_calendar(closing(&[]), task);
    let delete = SetCalendar { name: "bank".into(), calendar: None, revision: None };
    let delete = Mutation::SetCalendar(Box::new(delete));
    let Reply::Rejected(Rejection::CalendarInUse(used)) = rig.change(delete.clone(), jan(1, 2))
    else {
        panic!("it was deleted")
    };
    assert_eq!((used.count, &*used.tasks), (1, &["r".into()][..]));
    rig.change(Mutation::Delete { id: "r".into(), cancel: true, past: None }, jan(1, 2));
    rig.change(delete, jan(1, 2));
    assert!(rig.state.calendars().is_empty());
}

#[test]
fn schedule_that_could_never_run_is_refused() {
    let saturdays = || schedule("0 9 * * SAT", OnClosed::Skip, None);
    let mut rig = MutationFixture::new();
    assert!(format!("{:?}", rig.refusal_of(saturdays())).contains("calendar bank does not exist"));
    rig.change(closing(&[]), jan(1, 1));
    assert!(format!("{:?}", rig.refusal_of(saturdays())).contains("close every fire time"));
}

#[test]
fn trouble_begins_60_days_before_the_dates_run_out() {
    let warnings = |calendar, day| {
        let rig =
            MutationFixture::with_calendar(calendar, schedule("0 9 1 6 *", OnClosed::Next, None));
        rig.calendar_troubles(jan(day, 1))
    };
    assert_eq!([305, 306, 999].map(|day| warnings(closing(&["1970-05-01"]), day)), [0, 1, 1]);
    assert_eq!(warnings(closing(&["05-01"]), 999), 0);
    let dates = [DateDraft { date: "1970-05-01", ..Default::default() }].into();
    assert_eq!(
        warnings(put(CalendarDraft { dates, covers_until: "forever", ..Default::default() }), 999),
        0
    );
}

#[test]
fn closed_fire_time_keeps_the_trouble_of_a_missed_one() {
    let task = schedule("0 9 * * *", OnClosed::Skip, None);
    let mut rig = MutationFixture::with_calendar(closing(&[]), task);
    rig.run_until(jan(1, 12));
    // The outage ends on Saturday, so Friday's run is missed.
    rig.turn(jan(3, 1));
    let found = [3, 4, 5].map(|day| {
        rig.run_until(jan(day, 12));
        let reply = rig.leader.troubles(jan(day, 12), &rig.state, &RecentFailures::default());
        format!("{reply:?}").contains("1970-01-02T09:00:00Z was missed")
    });
    assert_eq!(found, [true, true, false], "{:?}", rig.runs());
}
