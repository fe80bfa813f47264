//! Tests of self-fencing (P7.4), lease renewal (P7.3) and the watchdog's deadline.

use super::*;

#[test]
fn unrenewed_handler_gets_sigterm_at_9s_and_sigkill_at_12s() {
    let mut bench = WorkerHarness::joined(1);
    bench.open([5]);
    let all = bench.run_for(secs(20));
    assert_eq!(
        timed_signals(&all),
        [(9_000, 5, HandlerSignal::Term), (12_000, 5, HandlerSignal::Kill)]
    );
}

#[test]
fn lease_counts_from_when_the_heartbeat_was_sent() {
    let mut bench = WorkerHarness::joined(1);
    bench.open([5]);
    let beats = heartbeats(&bench.advance(secs(3)));
    assert_eq!(beats, [(1, vec![Token(5)])]);
    bench.advance(secs(2));
    bench.receive(LeaderFrame::Renewed { seq: 1, extends: vec![Token(5)] });
    // The heartbeat was sent at 3 s, so SIGTERM is due at 12 s, which is 7 s from now.
    let all = bench.run_for(secs(12));
    assert_eq!(
        timed_signals(&all),
        [(7_000, 5, HandlerSignal::Term), (10_000, 5, HandlerSignal::Kill)]
    );
}

#[test]
fn new_lease_counts_from_the_last_acknowledged_heartbeat() {
    let mut bench = WorkerHarness::joined(1);
    bench.advance(secs(2));
    bench.open([5]);
    let all = bench.run_for(secs(20));
    assert_eq!(timed_signals(&all)[0], (7_000, 5, HandlerSignal::Term));
}

#[test]
fn a_broken_connection_leaves_handlers_running_until_the_fence() {
    let mut bench = WorkerHarness::joined(1);
    bench.open([5]);
    assert!(signals(&bench.disconnect()).is_empty());
    let all = bench.run_for(secs(13));
    assert_eq!(
        timed_signals(&all),
        [(9_000, 5, HandlerSignal::Term), (12_000, 5, HandlerSignal::Kill)]
    );
}

#[test]
fn worker_paused_past_its_lease_kills_before_reading_frames() {
    let mut bench = WorkerHarness::joined(1);
    bench.open([5]);
    bench.advance(secs(3));
    bench.advance_clock(secs(60));
    let effects = bench.receive(LeaderFrame::Renewed { seq: 1, extends: vec![Token(5)] });
    assert_eq!(signals(&effects), [(5, HandlerSignal::Kill)]);
    assert!(effects.contains(&Effect::Log(WorkerEvent::Fenced { token: Token(5) })));
}

#[test]
fn a_fenced_attempt_is_reported_lost_at_reconnection_never_omitted() {
    let mut bench = WorkerHarness::joined(1);
    bench.open([5]);
    bench.disconnect();
    bench.run_for(secs(13));
    bench.end(5, HandlerExit::failure("killed", true));
    let (hello, effects) = bench.join(vec![Token(5)]);
    assert_eq!(hello.tokens, [Token(5)]);
    assert_eq!(outcomes(&effects), [(5, AttemptOutcome::Lost)]);
}

#[test]
fn a_token_of_a_heartbeat_that_is_not_extended_is_aborted() {
    let mut bench = WorkerHarness::joined(2);
    bench.open([5, 6]);
    bench.advance(secs(3));
    let effects = bench.receive(LeaderFrame::Renewed { seq: 1, extends: vec![Token(6)] });
    assert_eq!(signals(&effects), [(5, HandlerSignal::Term)]);
    let all = bench.run_for(secs(5));
    assert!(timed_signals(&all).contains(&(5_000, 5, HandlerSignal::Kill)));
}

#[test]
fn an_attempt_opened_after_a_heartbeat_is_untouched_by_its_answer() {
    let mut bench = WorkerHarness::joined(2);
    bench.advance(secs(3));
    bench.open([5]);
    let effects = bench.receive(LeaderFrame::Renewed { seq: 1, extends: vec![] });
    assert!(signals(&effects).is_empty());
}

#[test]
fn an_answer_to_a_heartbeat_of_an_older_session_extends_nothing() {
    let mut bench = WorkerHarness::joined(1);
    bench.open([5]);
    bench.advance(secs(3));
    bench.disconnect();
    bench.join(vec![Token(5)]);
    bench.advance(secs(1));
    bench.receive(LeaderFrame::Renewed { seq: 1, extends: vec![] });
    let all = bench.run_for(secs(20));
    // The lease counts from the `Hello` sent 1 s ago. The late reply neither extends nor aborts it.
    assert_eq!(timed_signals(&all)[0], (8_000, 5, HandlerSignal::Term));
}

#[test]
fn shorter_leases_are_fenced_in_proportion() {
    let mut bench = WorkerHarness::new(1);
    bench.accept_connection();
    bench.receive(LeaderFrame::Welcome {
        session: SessionId(1),
        lease_ttl_ms: 1_000,
        heartbeat_ms: 200,
        extends: vec![],
    });
    bench.open([5]);
    let all = bench.run_for(secs(2));
    assert_eq!(timed_signals(&all), [(600, 5, HandlerSignal::Term), (800, 5, HandlerSignal::Kill)]);
}

#[test]
fn handlers_outlive_a_minute_without_schedulers_under_the_usual_lease() {
    let mut bench = WorkerHarness::new(1);
    let config = WorkerConfig { lease: limits::LEASE_TTL, ..bench.config.clone() };
    bench.driver = Driver::new(Worker::new(config));
    let welcome = |session| LeaderFrame::Welcome {
        session: SessionId(session),
        lease_ttl_ms: 90_000,
        heartbeat_ms: 3_000,
        extends: vec![Token(5)],
    };
    bench.accept_connection();
    bench.receive(welcome(1));
    bench.open([5]);
    // The last acknowledged heartbeat can be 3 s old when the schedulers fail, and electing and
    // finding the next leader takes several seconds.
    assert_eq!(timed_signals(&bench.run_for(secs(71))), []);
    bench.accept_connection();
    bench.receive(welcome(2));
    let all = bench.run_for(secs(90));
    assert_eq!(
        timed_signals(&all),
        [(72_000, 5, HandlerSignal::Term), (77_000, 5, HandlerSignal::Kill)]
    );
}

#[test]
fn worker_uses_the_shorter_of_its_own_and_the_leaders_lease() {
    let mut bench = WorkerHarness::new(1);
    bench.accept_connection();
    bench.receive(LeaderFrame::Welcome {
        session: SessionId(1),
        lease_ttl_ms: 90_000,
        heartbeat_ms: 3_000,
        extends: vec![],
    });
    bench.open([5]);
    assert_eq!(timed_signals(&bench.run_for(secs(13)))[0], (9_000, 5, HandlerSignal::Term));
}

#[test]
fn assignment_with_an_expired_lease_is_declined() {
    let mut bench = WorkerHarness::joined(1);
    bench.advance(secs(3));
    bench.advance_clock(secs(6));
    // The frame waited in a socket while the worker slept.
    let effects = bench.open([5]);
    assert!(starts(&effects).is_empty());
    let (hello, effects) = bench.join(vec![Token(5)]);
    assert_eq!(hello.tokens, [Token(5)]);
    assert_eq!(outcomes(&effects), [(5, AttemptOutcome::Interrupted)]);
}

fn guards(effects: &[(Duration, Effect)]) -> Vec<(u128, u128)> {
    let begin = Instant::from_micros(50_000_000);
    effects
        .iter()
        .filter_map(|(at, effect)| match effect {
            Effect::ArmWatchdog { until } => Some((at.as_millis(), until.since(begin).as_millis())),
            _ => None,
        })
        .collect()
}

#[test]
fn the_watchdog_knows_the_lease_before_the_handler_starts() {
    let mut bench = WorkerHarness::joined(2);
    let effects = bench.open([5, 6]);
    let until = bench.now.mono + secs(13);
    assert_eq!(effects[0], Effect::ArmWatchdog { until });
    assert!(matches!(effects[1], Effect::StartHandler(_)));
    assert_eq!(effects.iter().filter(|e| matches!(e, Effect::ArmWatchdog { .. })).count(), 1);
}

#[test]
fn the_watchdog_waits_for_the_lease_that_ends_first() {
    let mut bench = WorkerHarness::joined(2);
    bench.open([5, 6]);
    bench.advance(secs(3));
    let effects = bench.receive(LeaderFrame::Renewed { seq: 1, extends: vec![Token(6)] });
    assert!(guards(&[(secs(0), effects[0].clone())]).is_empty());
    // Attempt 5 is not renewed and is killed at 8 s. Only then does the lease of 6 set the
    // deadline.
    let all = bench.run_for(secs(6));
    assert_eq!(guards(&all), [(5_000, 16_000)]);
}

#[test]
fn renewal_moves_the_watchdog_deadline() {
    let mut bench = WorkerHarness::joined(1);
    bench.open([5]);
    bench.advance(secs(3));
    bench.advance(secs(2));
    let effects = bench.receive(LeaderFrame::Renewed { seq: 1, extends: vec![Token(5)] });
    assert_eq!(guards(&[(secs(0), effects[0].clone())]), [(0, 16_000)]);
}

#[test]
fn idle_worker_does_not_arm_the_watchdog() {
    let mut bench = WorkerHarness::joined(1);
    bench.open([5]);
    bench.succeed(5);
    let all = bench.run_for(secs(10));
    assert_eq!(guards(&all), []);
    let effects = bench.join(vec![]).1;
    assert_eq!(guards(&effects.into_iter().map(|e| (secs(0), e)).collect::<Vec<_>>()), []);
    // The next handler arms the watchdog again.
    assert!(matches!(bench.open([6])[0], Effect::ArmWatchdog { .. }));
}
