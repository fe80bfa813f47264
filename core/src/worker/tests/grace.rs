//! Tests of the configurable time between SIGTERM and SIGKILL, and how the lease limits it.

use super::*;

/// A worker with a 15 s lease that runs attempt 5.
fn running(kill_grace: Duration, run_timeout_ms: u64) -> WorkerHarness {
    let mut bench = WorkerHarness::new(1);
    bench.driver = Driver::new(Worker::new(bench.config.clone()).with_kill_grace(kill_grace));
    bench.join(vec![]);
    bench.receive(LeaderFrame::Open(vec![Assignment { run_timeout_ms, ..assignment(5) }]));
    bench
}

#[test]
fn kill_grace_applies_to_cancel_drain_and_timeout() {
    let mut cancelled = running(secs(7), 0);
    cancelled.receive(LeaderFrame::Stop { token: Token(5), why: StopReason::Cancelled });
    let mut drained = running(secs(7), 0);
    drained.feed(Input::Drain { within: Duration::ZERO });
    let mut timed_out = running(secs(7), 1_000);
    timed_out.advance(secs(1));
    for mut bench in [cancelled, drained, timed_out] {
        assert_eq!(timed_signals(&bench.run_for(secs(10))), [(7_000, 5, HandlerSignal::Kill)]);
    }
}

#[test]
fn kill_grace_never_outlasts_the_lease() {
    for (grace, term, kill) in [(0, 9_000, 9_000), (1, 9_000, 10_000), (3_600, 9_000, 12_000)] {
        let signals = timed_signals(&running(secs(grace), 0).run_for(secs(20)));
        assert_eq!(signals, [(term, 5, HandlerSignal::Term), (kill, 5, HandlerSignal::Kill)]);
    }
    let signals = timed_signals(&running(secs(3_600), 1_000).run_for(secs(20)));
    assert_eq!(signals, [(1_000, 5, HandlerSignal::Term), (12_000, 5, HandlerSignal::Kill)]);
}

#[test]
fn stopped_attempt_keeps_its_grace_and_outcome_when_the_leader_stops_extending() {
    let mut bench = running(secs(11), 1);
    assert_eq!(signals(&bench.advance(Duration::from_millis(1))), [(5, HandlerSignal::Term)]);
    for _ in 0..2 {
        let (seq, _) = heartbeats(&bench.advance(secs(3)))[0];
        assert_eq!(bench.receive(LeaderFrame::Renewed { seq, extends: vec![] }), []);
    }
    let effects = bench.advance(secs(3));
    assert_eq!(signals(&effects), []);
    // The handler ends in the same turn in which the next response arrives.
    let exit = HandlerExit::failure("exit code 1", true);
    bench.driver.feed(bench.now, Input::Finished { token: Token(5), exit });
    let renewed = LeaderFrame::Renewed { seq: heartbeats(&effects)[0].0, extends: vec![] };
    assert_eq!(outcomes(&bench.receive(renewed)), [(5, AttemptOutcome::TimedOut)]);
}
