//! Raft log entries that release a33e213 wrote (log format 1) are converted on upgrade. Applying
//! them must give the same results as in that release.

use alloc::vec::Vec;

use super::{StateFixture, WORKER, close, create, created, profile, recurring, trigger};
use crate::spec::{AttemptOutcome, Overlap, Profile};
use crate::state::command::entry::EntryBuilder;
use crate::state::view::{RunCause, TaskStatus};
use crate::state::{Applied, Close, Command, Create, Fire, Open, Refusal, Rerun, RerunKind, State};

/// Applies commands as one converted entry. These commands have the same encoding in both releases.
fn replay_with(
    rig: &mut StateFixture,
    profile: &Profile,
    commands: &[Command<'_>],
) -> Vec<Applied> {
    let mut entry = EntryBuilder::new(1, rig.at);
    entry.intern(profile);
    for command in commands {
        entry.push(command);
    }
    rig.apply(&State::convert_legacy_entry(&entry.finish()));
    rig.changes.answers.clone()
}

fn replay(rig: &mut StateFixture, command: Command<'_>) -> Applied {
    replay_with(rig, &profile(0), &[command])[0]
}

#[test]
fn deleted_id_stays_reserved() {
    let mut rig = StateFixture::new();
    let target = created(replay(&mut rig, Command::Create(create("a"))));
    replay(&mut rig, Command::Delete { target, cancel: false });
    replay(&mut rig, Command::Create(create("a")));
    assert_eq!(rig.state.live_tasks(), 0);
    rig.store_all();
    replay(&mut rig, Command::Create(create("a")));
    assert_eq!(rig.state.live_tasks(), 0);
}

#[test]
fn interrupted_run_goes_to_the_back_of_the_queue_without_backoff() {
    let mut rig = StateFixture::new();
    let (target, other) = (rig.submit("interrupted"), rig.submit("other"));
    for attempt in 1..=6 {
        let token = rig.start(target, attempt);
        let close = Close { started_at: Some(rig.at), ..close(token, AttemptOutcome::Interrupted) };
        replay(&mut rig, Command::Close(close));
        let class = rig.state.ready_classes().next().expect("runs are queued").class;
        let queue: Vec<_> = rig.state.ready(class).map(|run| run.target).collect();
        assert_eq!(queue, [other, target]);
    }
}

#[test]
fn manual_runs_do_not_wait_for_each_other_and_cause_a_skip() {
    let mut rig = StateFixture::new();
    let (fire_time, start) = (rig.at, recurring(Overlap::Skip, Some(rig.at)));
    let target = created(replay(&mut rig, Command::Create(Create { start, ..create("a") })));
    let runs = [(); 2].map(|()| match replay(&mut rig, trigger(target, None)) {
        Applied::Fired { run: Some(run), .. } => run,
        other => panic!("no run was created: {other:?}"),
    });
    assert_eq!(rig.ready_len(), 2);
    let next = Some(fire_time.plus_micros(1));
    let (skip, also_missed, open, is_backfill) = (None, 0, None, false);
    let fire = Fire {
        target,
        revision: 1,
        fire_time,
        next,
        skip,
        also_missed,
        open,
        is_backfill,
        moved_from: None,
        calendar: None,
    };
    let commands = [
        Command::Cancel { target: runs[0], key: None },
        Command::Fire(fire),
        Command::Open(Open { target: runs[1], attempt: 1, instance: WORKER }),
    ];
    let answers = replay_with(&mut rig, &profile(0), &commands);
    assert_eq!(answers[1], Applied::Fired { run: None, opened: None });
    assert!(matches!(answers[2], Applied::Opened { .. }), "{answers:?}");
}

#[test]
fn last_run_has_only_the_fields_of_a33e213() {
    let mut rig = StateFixture::new();
    let target = created(replay(&mut rig, Command::Create(create("a"))));
    replay(&mut rig, Command::Cancel { target, key: None });
    let rerun = Rerun { kind: RerunKind::RetryLatest, open: Some(WORKER), ..Rerun::default() };
    let retried = replay(&mut rig, Command::Trigger { target, rerun });
    let Applied::Fired { opened: Some(token), .. } = retried else { panic!("{retried:?}") };
    replay(&mut rig, Command::Close(close(token, AttemptOutcome::Succeeded)));
    let run = rig.state.run_views(target).pop().expect("the retry");
    assert_eq!((run.status, run.cause), (TaskStatus::Succeeded, RunCause::Trigger));
    assert_eq!((run.token, run.started_at, run.finished_at), (None, None, None));
}

#[test]
fn namespace_quota_does_not_refuse_a_task_that_a33e213_accepted() {
    let mut rig = StateFixture::new();
    let in_queue = |n: u32| Profile { queue: alloc::format!("team/{n}").into(), ..profile(0) };
    let full = Applied::Refused(Refusal::NamespaceFull);
    let is_refused = |n: &u32| {
        rig.run_unchecked(&in_queue(*n), Command::Create(create(&alloc::format!("{n}")))) == full
    };
    let profile = in_queue((0..10_000).find(is_refused).expect("the namespace fills up"));
    created(replay_with(&mut rig, &profile, &[Command::Create(create("old"))])[0]);
    assert_eq!(rig.run_with(&profile, &[Command::Create(create("new"))]), [full]);
}
