//! Tests of schedules that return from history: they keep their run count and their phase.

use super::*;
use crate::state::Command;
use crate::state::command::entry::EntryBuilder;

impl MutationFixture {
    fn commit(&mut self, seconds: u64, command: &Command<'_>) {
        let mut entry = EntryBuilder::new(self.state.level(), at(seconds as _).wall);
        entry.push(command);
        self.apply(at(seconds as _), [entry.finish()].into());
    }

    /// Cancels the schedule `r` and lets it leave memory. Returns its history row.
    pub(super) fn archive(&mut self, seconds: u64) -> Option<Box<ArchivedTask>> {
        let target = self.state.find("r").expect("it is in memory");
        self.commit(seconds, &Command::Cancel { target, key: None });
        let (view, through) = (self.view("r"), self.state.changes());
        self.commit(seconds, &Command::HistoryStored { epoch: 5, through });
        assert_eq!(self.state.find("r"), None);
        let as_of = self.state.next_dedup_number();
        Some(Box::new(ArchivedTask { view, as_of, before_gap: false }))
    }

    fn trigger_archived(&mut self, past: Option<Box<ArchivedTask>>, now: Now) {
        self.mutate(Mutation::Trigger {
            id: "r".into(),
            kind: RerunKind::Trigger,
            ignore_overlap: false,
            payload: None,
            upstreams: Vec::new(),
            request: None,
            retry: false,
            past,
            stored_run: None,
        });
        self.turn(now);
    }

    pub(super) fn edit_schedule(&mut self, task: NewTask, now: Now) {
        self.mutate(Mutation::Update {
            task: Box::new(task),
            expected: ExpectedVersion::default(),
        });
        self.turn(now);
    }
}

fn limited(max_runs: u32) -> NewTask {
    let mut task = every(60);
    if let Schedule::Recurring(recurrence) = &mut task.schedule {
        recurrence.details.max_runs = Some(max_runs);
    }
    task
}

#[test]
fn backfill_of_an_edited_interval_uses_its_phase() {
    let mut rig = MutationFixture::new();
    rig.submit(every(60));
    rig.turn(at(0));
    rig.edit_schedule(every(50), at(17));
    let past = rig.archive(20);
    rig.trigger_archived(past, at(207));
    let range = BackfillRange { from: second(1), to: second(200), parallel: 1, dry_run: false };
    let target = rig.state.find("r").expect("the trigger has loaded it");
    let cursor = rig.leader.backfill_cursor(range, target, second(207), &rig.state);
    assert_eq!(cursor.ok().map(|cursor| cursor.next), Some(second(17)));
}

#[test]
fn triggered_schedule_keeps_its_count_toward_max_runs() {
    let mut rig = MutationFixture::new();
    rig.submit(limited(1));
    rig.turn(at(0));
    rig.turn(at(60));
    let past = rig.archive(61);
    rig.trigger_archived(past, at(70));
    // Raising the limit allows exactly 1 more run, on the old grid.
    rig.edit_schedule(limited(2), at(75));
    let view = rig.view("r");
    assert_eq!((view.progress.counted_runs, view.next_run_at), (Some(1), Some(second(120))));
}

#[test]
fn cancelled_schedule_is_revived_with_its_remaining_runs() {
    for (max_runs, next) in [(1, None), (2, Some(second(120)))] {
        let mut rig = MutationFixture::new();
        rig.submit(limited(max_runs));
        rig.turn(at(0));
        rig.turn(at(60));
        let past = rig.archive(61).expect("it has a row");
        assert_eq!(
            rig.leader.revival(&past.view, second(70), &rig.state),
            Ok(next.map(|at| (at, Default::default())))
        );
    }
}

#[test]
fn retry_with_steps_is_refused_if_the_task_is_no_longer_a_workflow() {
    let mut rig = MutationFixture::new();
    rig.submit(every(60));
    rig.turn(at(0));
    rig.turn(at(60));
    let past = rig.archive(61);
    rig.mutate(Mutation::Trigger {
        id: "r".into(),
        kind: RerunKind::RetryLatest,
        ignore_overlap: false,
        payload: Some(Bytes::from_static(b"\0steps\x01")),
        upstreams: Vec::new(),
        request: None,
        retry: false,
        past,
        stored_run: None,
    });
    rig.turn(at(70));
    let reply = rig.replies().pop();
    assert!(matches!(reply, Some(Reply::Rejected(Rejection::Unavailable { .. }))), "{reply:?}");
}
