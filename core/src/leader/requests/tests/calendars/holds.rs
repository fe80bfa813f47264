//! Schedules are held after the end of their calendar's dates, from level 5.

use super::*;
use crate::api::BackfillRange;
use crate::id::NodeId;
use crate::member::{FeatureLevels, LEVEL_5};
use crate::state::command::entry::EntryBuilder;
use crate::state::view::WaitCode;
use crate::state::{Command, RaiseLevel};

/// A calendar that is open from Monday to Friday, except on these dates.
fn until(covers_until: &str, dates: &[&str]) -> Mutation {
    let dates = dates.iter().map(|date| DateDraft { date, through: "", name: "Holiday" }).collect();
    put(CalendarDraft { dates, covers_until, ..CalendarDraft::default() })
}

impl MutationFixture {
    /// Raises the cluster to level 5, and elects a new leader.
    fn upgraded(mut self, now: Now) -> Self {
        let (node, levels) = (NodeId(1), FeatureLevels::SUPPORTED);
        let raise = RaiseLevel { to: LEVEL_5, release: "0.5.0", members: [node].into() };
        let announce = Command::SetAddresses { node, grpc: "n:1", http: "", levels };
        for command in [announce, Command::RaiseLevel(raise)] {
            let mut entry = EntryBuilder::new(self.state.level(), now.wall);
            entry.push(&command);
            self.index += 1;
            let applied = self.state.apply(self.index, &entry.finish(), &mut Changes::default());
            applied.expect("a known level");
        }
        self.leader = leading(&self.state);
        self
    }

    /// Changes the calendar, and lets the leader catch up.
    fn edit_calendar(&mut self, calendar: Mutation, now: Now) {
        self.change(calendar, now);
        (0..10).for_each(|_| self.turn(now));
    }

    fn held_at(&self) -> Option<Timestamp> {
        self.view("r").wait.filter(|it| it.code == WaitCode::UnknownCalendar).map(|it| it.since)
    }

    fn is_held(&self) -> bool {
        self.state.find("r").and_then(|task| self.state.fire_hold(task)).is_some()
    }
}

fn at_level_5(calendar: Mutation, task: NewTask) -> MutationFixture {
    MutationFixture::with_calendar(calendar, task).upgraded(jan(1, 1))
}

#[test]
fn held_fire_times_are_judged_by_the_new_dates_and_the_misfire_policy() {
    let mut rig =
        at_level_5(until("1970-01-05", &[]), schedule("0 9 6-9 * *", OnClosed::Skip, None));
    rig.run_until(jan(8, 12));
    assert_eq!((rig.held_at(), rig.runs()), (Some(jan(6, 9).wall), Vec::new()));

    // A late run would start today, which these dates still lack.
    rig.edit_calendar(until("1970-01-07", &["1970-01-06"]), jan(8, 12));
    assert!(rig.view("r").wait.is_some_and(|it| it.message.contains("end on 1970-01-07")));

    rig.edit_calendar(until("1970-12-31", &["1970-01-06"]), jan(8, 12));
    assert_eq!(rig.runs(), ["6/9 closed by calendar bank: Holiday", "7/9 misfire", "8/9"]);
}

#[test]
fn held_run_moves_off_a_new_holiday() {
    for on_closed in [OnClosed::Next, OnClosed::Previous] {
        let mut rig = at_level_5(until("1970-01-05", &[]), schedule("0 9 6 * *", on_closed, None));
        rig.run_until(jan(6, 12));
        assert!(rig.is_held());
        rig.edit_calendar(until("forever", &["1970-01-06"]), jan(6, 12));
        rig.run_until(jan(9, 0));
        assert_eq!(rig.runs(), ["7/9"], "{on_closed:?}");
    }
}

#[test]
fn counting_from_the_end_of_a_month_needs_the_whole_month() {
    for (last_day, number, runs) in
        [("1970-01-29", -5, 0), ("1970-01-31", -5, 1), ("1970-01-29", 5, 1)]
    {
        let task = schedule("0 9 * * *", OnClosed::Skip, Some(number));
        let mut rig = at_level_5(until(last_day, &[]), task);
        rig.run_until(jan(29, 0));
        assert_eq!(rig.runs().len(), runs, "{last_day} {number}");
    }
}

#[test]
fn late_run_does_not_start_after_the_end() {
    let mut rig = at_level_5(until("1970-01-01", &[]), schedule("0 9 1 * *", OnClosed::Skip, None));
    rig.turn(jan(2, 1));
    assert_eq!(rig.held_at(), Some(jan(1, 9).wall));
}

#[test]
fn only_an_inferred_end_that_passed_before_level_5_is_ignored_until_an_edit() {
    let is_held_after_upgrade = |calendar| {
        let task = schedule("0 9 6,7 * *", OnClosed::Skip, None);
        let mut rig = MutationFixture::with_calendar(calendar, task).upgraded(jan(3, 0));
        rig.run_until(jan(6, 12));
        (rig.is_held(), rig)
    };
    assert!(is_held_after_upgrade(until("1970-01-02", &[])).0);
    assert!(is_held_after_upgrade(until("", &["1970-01-05"])).0);
    let (is_held, mut rig) = is_held_after_upgrade(until("", &["1970-01-02"]));
    assert!(!is_held);
    rig.edit_calendar(until("", &["1970-01-02"]), jan(6, 12));
    assert!(rig.state.calendars()["bank"].end_is_ignored, "the same calendar is no edit");
    rig.edit_calendar(until("", &["1970-01-02", "12-25"]), jan(6, 12));
    rig.run_until(jan(8, 0));
    assert_eq!((rig.is_held(), rig.runs()), (true, ["6/9".to_string()].into()));
}

#[test]
fn edit_skips_a_held_fire_time_and_a_backfill_cannot_run_it() {
    let mut rig = at_level_5(until("1970-01-05", &[]), schedule("0 9 6 * *", OnClosed::Skip, None));
    rig.run_until(jan(6, 12));
    rig.change(update(schedule("0 8 6 * *", OnClosed::Skip, None)), jan(6, 12));
    assert_eq!((rig.is_held(), rig.runs()), (false, ["6/9 edited".to_string()].into()));
    let range =
        BackfillRange { from: jan(1, 1).wall, to: jan(7, 0).wall, parallel: 1, dry_run: false };
    let backfill =
        Mutation::Backfill { id: "r".into(), range: Some(range), request: None, retry: false };
    let reply = format!("{:?}", rig.change(backfill, jan(6, 12)));
    assert!(reply.contains("calendar bank end on 1970-01-05"), "{reply}");
}
