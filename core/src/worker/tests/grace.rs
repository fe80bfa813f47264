//! Tests of the configurable time between SIGTERM and SIGKILL, and how the lease limits it.

use super::*;

/// A worker with a 15 s lease that runs attempt 5.
fn running(kill_grace: Duration, run_timeout_ms: u64) -> Bench {
    let mut bench = Bench::new(1);
    bench.driver = Driver::new(Worker::new(bench.config.clone()).with_kill_grace(kill_grace));
    bench.join(vec![]);
    bench.hear(LeaderFrame::Open(vec![Assignment { run_timeout_ms, ..assignment(5) }]));
    bench
}

#[test]
fn kill_grace_applies_to_cancel_drain_and_timeout() {
    let mut cancelled = running(secs(7), 0);
    cancelled.hear(LeaderFrame::Stop { token: Token(5), why: StopWhy::Cancelled });
    let mut drained = running(secs(7), 0);
    drained.say(Input::Drain { within: Duration::ZERO });
    let mut timed_out = running(secs(7), 1_000);
    timed_out.advance(secs(1));
    for mut bench in [cancelled, drained, timed_out] {
        assert_eq!(timed_signals(&bench.live_through(secs(10))), [(7_000, 5, Signal::Kill)]);
    }
}

#[test]
fn kill_grace_never_outlasts_the_lease() {
    for (grace, term, kill) in [(0, 9_000, 9_000), (1, 9_000, 10_000), (3_600, 9_000, 12_000)] {
        let signals = timed_signals(&running(secs(grace), 0).live_through(secs(20)));
        assert_eq!(signals, [(term, 5, Signal::Term), (kill, 5, Signal::Kill)]);
    }
    let signals = timed_signals(&running(secs(3_600), 1_000).live_through(secs(20)));
    assert_eq!(signals, [(1_000, 5, Signal::Term), (12_000, 5, Signal::Kill)]);
}

#[test]
fn stopped_attempt_keeps_its_grace_and_outcome_when_the_leader_stops_extending() {
    let mut bench = running(secs(11), 1);
    assert_eq!(signals(&bench.advance(Duration::from_millis(1))), [(5, Signal::Term)]);
    for _ in 0..2 {
        let (seq, _) = heartbeats(&bench.advance(secs(3)))[0];
        assert_eq!(bench.hear(LeaderFrame::Renewed { seq, extends: vec![] }), []);
    }
    let effects = bench.advance(secs(3));
    assert_eq!(signals(&effects), []);
    // The handler ends in the same turn in which the next response arrives.
    let ending = Ending::failure("exit code 1", true);
    bench.driver.feed(bench.now, Input::Ended { token: Token(5), ending });
    let renewed = LeaderFrame::Renewed { seq: heartbeats(&effects)[0].0, extends: vec![] };
    assert_eq!(outcomes(&bench.hear(renewed)), [(5, AttemptOutcome::TimedOut)]);
}
