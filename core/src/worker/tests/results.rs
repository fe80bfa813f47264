//! Tests of starting attempts, reporting results and keeping them until acknowledged (P7.2, P7.5,
//! P7.8).

use super::*;

#[test]
fn token_starts_at_most_once_per_instance() {
    let mut bench = WorkerHarness::joined(4);
    assert_eq!(starts(&bench.open([5])), [5]);
    assert_eq!(starts(&bench.open([5])), [0_u64; 0], "while it runs");
    bench.succeed(5);
    assert_eq!(starts(&bench.open([5])), [0_u64; 0], "while its result waits");
    bench.receive(LeaderFrame::Acknowledged(vec![(Token(5), Token(5))]));
    assert_eq!(starts(&bench.open([5])), [0_u64; 0], "after it is forgotten");
}

#[test]
fn attempts_of_one_turn_leave_in_one_frame() {
    let mut bench = WorkerHarness::joined(500);
    bench.driver.feed(
        bench.now,
        Input::Frame {
            connection: bench.connection,
            frame: LeaderFrame::Open((1..=300).map(assignment).collect()),
        },
    );
    for token in 1..=300 {
        let exit = HandlerExit::success(Bytes::new());
        bench.driver.feed(bench.now, Input::Finished { token: Token(token), exit });
    }
    let effects = bench.turn();
    assert_eq!(frames(&effects).len(), 1);
    assert_eq!(reports(&effects).len(), 300);
}

#[test]
fn large_results_take_one_place_in_the_hosts_queue() {
    let mut bench = WorkerHarness::joined(20);
    bench.open(1..=20);
    for token in 1..=20 {
        let exit = HandlerExit::success(Bytes::from(vec![b'x'; limits::RESULT_BYTES_MAX]));
        bench.driver.feed(bench.now, Input::Finished { token: Token(token), exit });
    }
    let effects = bench.turn();
    assert_eq!(reports(&effects).len(), 20);
    assert_eq!(frames(&effects).len(), 1);
}

#[test]
fn a_result_is_kept_and_named_until_it_is_acknowledged() {
    let mut bench = WorkerHarness::joined(1);
    bench.open([5]);
    assert_eq!(outcomes(&bench.succeed(5)), [(5, AttemptOutcome::Succeeded)]);
    assert_eq!(heartbeats(&bench.advance(secs(3))), [(1, vec![Token(5)])]);
    bench.disconnect();
    let (hello, effects) = bench.join(vec![Token(5)]);
    assert_eq!(hello.tokens, [Token(5)]);
    assert_eq!(outcomes(&effects), [(5, AttemptOutcome::Succeeded)], "reported again");
    bench.receive(LeaderFrame::Acknowledged(vec![(Token(1), Token(9))]));
    assert_eq!(heartbeats(&bench.advance(secs(3))), [(2, vec![])]);
}

#[test]
fn acknowledged_range_keeps_running_attempts() {
    let mut bench = WorkerHarness::joined(3);
    bench.open([5, 6, 7]);
    bench.succeed(5);
    bench.succeed(7);
    bench.receive(LeaderFrame::Acknowledged(vec![(Token(5), Token(7))]));
    assert_eq!(bench.driver.machine().tokens(), [Token(6)]);
}

#[test]
fn a_result_that_the_welcome_does_not_extend_is_forgotten() {
    let mut bench = WorkerHarness::joined(1);
    bench.open([5]);
    bench.succeed(5);
    bench.disconnect();
    let (_, effects) = bench.join(vec![]);
    assert!(outcomes(&effects).is_empty());
    assert_eq!(bench.driver.machine().tokens(), []);
}

#[test]
fn attempt_without_a_free_slot_is_declined() {
    let mut bench = WorkerHarness::joined(1);
    let effects = bench.open([5, 6]);
    assert_eq!(starts(&effects), [5]);
    assert_eq!(outcomes(&effects), [(6, AttemptOutcome::Interrupted)]);
}

#[test]
fn durable_attempt_from_a_cluster_below_level_4_fails_retryably_without_starting() {
    let mut bench = WorkerHarness::joined(3);
    let effects = bench.receive(LeaderFrame::Open(vec![
        Assignment { journal: Some(vec![]), stores_error_class: false, ..assignment(5) },
        Assignment { journal: Some(vec![]), ..assignment(6) },
        Assignment { stores_error_class: false, ..assignment(7) },
    ]));
    assert_eq!(starts(&effects), [6, 7]);
    assert_eq!(outcomes(&effects), [(5, AttemptOutcome::Failed)]);
    let report = reports(&effects).swap_remove(0);
    assert!(report.retryable && report.error.contains("feature level 4"), "{report:?}");
}

#[test]
fn oversized_result_fails_permanently_and_keeps_its_tail() {
    let mut bench = WorkerHarness::joined(1);
    bench.open([5]);
    bench.feed(Input::Output {
        token: Token(5),
        pipe: Pipe::Stderr,
        data: Bytes::from_static(b"almost done"),
    });
    let big = Bytes::from(vec![b'x'; limits::RESULT_BYTES_MAX + 1]);
    let report = reports(&bench.end(5, HandlerExit::success(big))).swap_remove(0);
    assert_eq!((report.outcome, report.retryable), (AttemptOutcome::Failed, false));
    assert!(report.error.starts_with("RESULT_TOO_LARGE"));
    assert_eq!(&report.tail[..], b"almost done");
}

#[test]
fn a_start_is_announced_once_a_session_and_only_while_the_handler_runs() {
    let mut bench = WorkerHarness::joined(2);
    bench.open([5, 6]);
    bench.driver.feed(bench.now, Input::Started { token: Token(5) });
    bench.driver.feed(bench.now, Input::Started { token: Token(6) });
    let started = bench.now.wall;
    let effects = bench.succeed(6);
    assert_eq!(frames(&effects)[0], WorkerFrame::Started(vec![(Token(5), started)]));
    assert_eq!(reports(&effects)[0].started_at, Some(started));
    bench.disconnect();
    let (_, effects) = bench.join(vec![Token(5), Token(6)]);
    assert_eq!(frames(&effects)[0], WorkerFrame::Started(vec![(Token(5), started)]));
}

#[test]
fn an_exit_code_is_reported_as_it_came() {
    let mut bench = WorkerHarness::joined(1);
    bench.open([5]);
    let ending = HandlerExit { exit_code: Some(75), ..HandlerExit::failure("exit code 75", true) };
    let report = reports(&bench.end(5, ending)).swap_remove(0);
    assert_eq!((report.outcome, report.exit_code), (AttemptOutcome::Failed, Some(75)));
    assert!(report.retryable);
}

#[test]
fn failures_and_successes_with_an_error_text_are_noted_once() {
    let mut bench = WorkerHarness::joined(3);
    bench.open([5, 6, 7]);
    let mut effects = bench.end(5, HandlerExit::failure("exit code 1", true));
    effects.extend(bench.succeed(6));
    effects.extend(
        bench.end(7, HandlerExit { error: "killed".into(), ..HandlerExit::success(Bytes::new()) }),
    );
    bench.disconnect();
    effects.extend(bench.join(vec![Token(5), Token(6), Token(7)]).1);
    let noted = effects.iter().filter_map(|effect| match effect {
        Effect::Log(WorkerEvent::Problem(it)) => {
            Some((&*it.attempt.task_id, it.outcome, &*it.error))
        }
        _ => None,
    });
    assert_eq!(
        noted.collect::<Vec<_>>(),
        [
            ("task-5", AttemptOutcome::Failed, "exit code 1"),
            ("task-7", AttemptOutcome::Succeeded, "killed")
        ]
    );
}
