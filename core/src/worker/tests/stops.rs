//! Tests of cancellation and timeouts (P7.6).

use super::*;

#[test]
fn cancelled_handler_is_stopped_then_killed_after_the_grace_period() {
    let mut bench = WorkerHarness::joined(1);
    bench.open([5]);
    let effects = bench.receive(LeaderFrame::Stop { token: Token(5), why: StopReason::Cancelled });
    assert_eq!(signals(&effects), [(5, HandlerSignal::Term)]);
    assert!(signals(&bench.advance(Duration::from_millis(4_999))).is_empty());
    assert_eq!(signals(&bench.advance(Duration::from_millis(1))), [(5, HandlerSignal::Kill)]);
    let report = reports(&bench.end(5, HandlerExit::failure("signal 9", true))).swap_remove(0);
    assert_eq!((report.outcome, report.retryable), (AttemptOutcome::Cancelled, false));
    assert!(report.error.contains("stopped on request; signal 9"));
}

#[test]
fn repeated_stop_is_not_resent_and_keeps_the_kill_deadline() {
    let mut bench = WorkerHarness::joined(1);
    bench.open([5]);
    let stop = LeaderFrame::Stop { token: Token(5), why: StopReason::Cancelled };
    bench.receive(stop.clone());
    bench.advance(secs(2));
    assert!(signals(&bench.receive(stop)).is_empty());
    assert_eq!(signals(&bench.advance(secs(3))), [(5, HandlerSignal::Kill)]);
}

#[test]
fn a_stop_that_overtakes_its_attempt_is_remembered() {
    let mut bench = WorkerHarness::joined(1);
    bench.receive(LeaderFrame::Stop { token: Token(5), why: StopReason::Cancelled });
    let effects = bench.open([5]);
    assert!(starts(&effects).is_empty());
    assert_eq!(outcomes(&effects), [(5, AttemptOutcome::Cancelled)]);
}

#[test]
fn remembered_stops_are_bounded() {
    let mut bench = WorkerHarness::joined(2);
    let max = config::EARLY_STOPS_MAX as u64;
    for token in 1..=max + 1 {
        bench.receive(LeaderFrame::Stop { token: Token(token), why: StopReason::Cancelled });
    }
    assert_eq!(starts(&bench.open([1])), [1], "the oldest is forgotten");
    assert_eq!(starts(&bench.open([2])), [0_u64; 0], "the others are not");
}

#[test]
fn a_stop_after_the_end_changes_nothing() {
    let mut bench = WorkerHarness::joined(1);
    bench.open([5]);
    assert_eq!(outcomes(&bench.succeed(5)), [(5, AttemptOutcome::Succeeded)]);
    let effects = bench.receive(LeaderFrame::Stop { token: Token(5), why: StopReason::Cancelled });
    assert_eq!(effects, []);
}

#[test]
fn the_run_timeout_is_measured_on_the_workers_own_clock() {
    let mut bench = WorkerHarness::joined(1);
    let attempt = Assignment { run_timeout_ms: 1_500, ..assignment(5) };
    bench.receive(LeaderFrame::Open(vec![attempt]));
    // A jump of the wall clock does not move the deadline.
    bench.now.wall = Timestamp::from_seconds(1_000_000);
    let all = bench.run_for(Duration::from_millis(6_600));
    assert_eq!(
        timed_signals(&all),
        [(1_500, 5, HandlerSignal::Term), (6_500, 5, HandlerSignal::Kill)]
    );
    let effects = bench.end(5, HandlerExit::success(Bytes::new()));
    assert_eq!(outcomes(&effects), [(5, AttemptOutcome::TimedOut)]);
}

#[test]
fn a_timed_out_attempt_may_be_retried() {
    let mut bench = WorkerHarness::joined(1);
    let attempt = Assignment { run_timeout_ms: 1_000, ..assignment(5) };
    bench.receive(LeaderFrame::Open(vec![attempt]));
    bench.advance(secs(1));
    let report = reports(&bench.end(5, HandlerExit::failure("", false))).swap_remove(0);
    assert_eq!((report.outcome, report.retryable), (AttemptOutcome::TimedOut, true));
    assert_eq!(&*report.error, "timed out after 1s");
}

#[test]
fn stop_for_a_deadline_does_not_claim_that_the_timeout_passed() {
    let mut bench = WorkerHarness::joined(1);
    let attempt = Assignment { run_timeout_ms: 86_400_000, ..assignment(5) };
    bench.receive(LeaderFrame::Open(vec![attempt]));
    bench.receive(LeaderFrame::Stop { token: Token(5), why: StopReason::TimedOut });
    let report = reports(&bench.end(5, HandlerExit::failure("", false))).swap_remove(0);
    assert_eq!(&*report.error, "stopped because the task's deadline or timeout passed");
}

#[test]
fn cancel_takes_precedence_over_an_earlier_timeout() {
    let mut bench = WorkerHarness::joined(1);
    let attempt = Assignment { run_timeout_ms: 1_000, ..assignment(5) };
    bench.receive(LeaderFrame::Open(vec![attempt]));
    bench.advance(secs(1));
    bench.receive(LeaderFrame::Stop { token: Token(5), why: StopReason::Cancelled });
    assert_eq!(outcomes(&bench.succeed(5)), [(5, AttemptOutcome::Cancelled)]);
}

#[test]
fn the_fence_cuts_a_grace_short() {
    let mut bench = WorkerHarness::joined(1);
    bench.open([5]);
    // 8 s into the lease, the grace period would end at 13 s, but the fence is at 12 s.
    bench.advance_clock(secs(8));
    bench.receive(LeaderFrame::Stop { token: Token(5), why: StopReason::Cancelled });
    let all = bench.run_for(secs(10));
    assert_eq!(timed_signals(&all), [(4_000, 5, HandlerSignal::Kill)]);
}

#[test]
fn conclusive_success_is_not_turned_into_a_timeout() {
    let mut bench = WorkerHarness::joined(1);
    bench.receive(LeaderFrame::Open(vec![Assignment { run_timeout_ms: 1_000, ..assignment(5) }]));
    assert_eq!(signals(&bench.advance(secs(1))), [(5, HandlerSignal::Term)]);
    let effects =
        bench.end(5, HandlerExit { conclusive: true, ..HandlerExit::success(Bytes::new()) });
    assert_eq!(outcomes(&effects), [(5, AttemptOutcome::Succeeded)]);
}
