//! Tests of graceful shutdown, dismissal and the watchdog's failure report.

use super::*;

fn drain(bench: &mut WorkerHarness, within: u64) -> Vec<Effect> {
    bench.feed(Input::Drain { within: secs(within) })
}

fn exit_reason(effects: &[Effect]) -> Option<WorkerExit> {
    effects.iter().find_map(|effect| match effect {
        Effect::Done(farewell) => Some(farewell.clone()),
        _ => None,
    })
}

#[test]
fn idle_worker_exits_once_the_leader_confirms_the_drain() {
    let mut bench = WorkerHarness::joined(1);
    let effects = drain(&mut bench, 30);
    assert_eq!(
        frames(&effects),
        [WorkerFrame::Draining, WorkerFrame::Heartbeat { seq: 1, tokens: vec![] }]
    );
    assert_eq!(exit_reason(&effects), None);
    let effects = bench.receive(LeaderFrame::Renewed { seq: 1, extends: vec![] });
    assert_eq!(exit_reason(&effects), Some(WorkerExit::Drained));
    assert_eq!(effects[0], Effect::Disconnect { connection: ConnectionId(1) });
}

#[test]
fn a_worker_without_a_session_and_without_attempts_leaves_at_once() {
    let mut bench = WorkerHarness::new(1);
    assert_eq!(exit_reason(&drain(&mut bench, 30)), Some(WorkerExit::Drained));
}

#[test]
fn draining_worker_declines_new_attempts() {
    let mut bench = WorkerHarness::joined(2);
    drain(&mut bench, 30);
    let effects = bench.open([5]);
    assert!(starts(&effects).is_empty());
    assert_eq!(outcomes(&effects), [(5, AttemptOutcome::Interrupted)]);
}

#[test]
fn running_attempts_finish_within_the_drain_and_are_acknowledged() {
    let mut bench = WorkerHarness::joined(1);
    bench.open([5]);
    drain(&mut bench, 30);
    bench.receive(LeaderFrame::Renewed { seq: 1, extends: vec![Token(5)] });
    let effects = bench.succeed(5);
    assert_eq!(outcomes(&effects), [(5, AttemptOutcome::Succeeded)]);
    assert_eq!(exit_reason(&effects), None);
    let effects = bench.receive(LeaderFrame::Acknowledged(vec![(Token(5), Token(5))]));
    assert_eq!(exit_reason(&effects), Some(WorkerExit::Drained));
}

#[test]
fn attempts_are_interrupted_at_the_drain_deadline() {
    let mut bench = WorkerHarness::joined(1);
    bench.open([5]);
    drain(&mut bench, 2);
    let all = bench.run_for(secs(3));
    assert_eq!(timed_signals(&all), [(2_000, 5, HandlerSignal::Term)]);
    let effects = bench.end(5, HandlerExit::failure("signal 15", true));
    assert_eq!(outcomes(&effects), [(5, AttemptOutcome::Interrupted)]);
}

#[test]
fn second_drain_can_only_shorten_the_deadline() {
    let mut bench = WorkerHarness::joined(1);
    bench.open([5]);
    drain(&mut bench, 2);
    assert!(signals(&drain(&mut bench, 60)).is_empty());
    assert_eq!(signals(&drain(&mut bench, 0)), [(5, HandlerSignal::Term)]);
}

#[test]
fn wait_for_final_acknowledgements_times_out() {
    let mut bench = WorkerHarness::joined(1);
    bench.open([5]);
    bench.disconnect();
    drain(&mut bench, 30);
    bench.succeed(5);
    let all = bench.run_for(secs(10));
    let effects: Vec<_> = all.into_iter().map(|(_, effect)| effect).collect();
    assert_eq!(exit_reason(&effects), Some(WorkerExit::Unacknowledged { results: 1 }));
}

#[test]
fn a_drain_outlives_its_session() {
    let mut bench = WorkerHarness::joined(1);
    bench.open([5]);
    drain(&mut bench, 30);
    bench.disconnect();
    let (hello, _) = bench.join(vec![Token(5)]);
    assert!(hello.draining);
    bench.succeed(5);
    let effects = bench.receive(LeaderFrame::Acknowledged(vec![(Token(5), Token(5))]));
    assert_eq!(exit_reason(&effects), None, "an assigned attempt may be in flight");
    let effects = bench.receive(LeaderFrame::Renewed { seq: 2, extends: vec![] });
    assert_eq!(exit_reason(&effects), Some(WorkerExit::Drained));
}

#[test]
fn dismissed_worker_finishes_its_attempts_and_accepts_no_more() {
    let mut bench = WorkerHarness::joined(2);
    bench.open([5]);
    let effects = bench.receive(LeaderFrame::Dismiss);
    assert!(effects.contains(&Effect::Log(WorkerEvent::Dismissed)));
    assert_eq!(outcomes(&bench.open([6])), [(6, AttemptOutcome::Interrupted)]);
    // A later signal can still shorten the drain.
    assert_eq!(signals(&drain(&mut bench, 0)), [(5, HandlerSignal::Term)]);
}

/// A worker that sends the failure report for a dead process.
fn failure_reporter() -> WorkerHarness {
    let mut bench = WorkerHarness::new(1);
    let config = WorkerConfig { failure_report: true, ..bench.config.clone() };
    bench.driver = Driver::new(Worker::new(config));
    bench
}

#[test]
fn failure_report_marks_all_assigned_attempts_lost() {
    let mut bench = failure_reporter();
    let (hello, effects) = bench.join(vec![]);
    assert_eq!((hello.instance, hello.tokens, hello.draining), (InstanceId(77), vec![], true));
    assert_eq!(exit_reason(&effects), None);
    let effects = bench.open([5, 6]);
    assert!(starts(&effects).is_empty());
    assert_eq!(outcomes(&effects), [(5, AttemptOutcome::Lost), (6, AttemptOutcome::Lost)]);
    let effects = bench.receive(LeaderFrame::Renewed { seq: 1, extends: vec![] });
    assert_eq!(exit_reason(&effects), None, "the leader may not have committed it");
    let effects = bench.receive(LeaderFrame::Acknowledged(vec![(Token(5), Token(6))]));
    assert_eq!(exit_reason(&effects), Some(WorkerExit::Drained));
}

#[test]
fn failure_report_gives_up_after_ten_seconds_without_a_leader() {
    let mut bench = failure_reporter();
    assert_eq!(exit_reason(&bench.wake()), None);
    let all = bench.run_for(secs(11));
    let left = all.iter().find(|(_, effect)| matches!(effect, Effect::Done(_)));
    assert_eq!(left.map(|(at, _)| *at), Some(secs(10)));
}
