//! Tests of progress, checkpoints and a handler's request to run again.

use super::*;
use crate::frame::Progress;

#[test]
fn the_first_save_leaves_at_once_and_then_the_newest_after_ten_seconds() {
    let mut bench = running();
    assert_eq!(updates(&save(&mut bench, "1")), [saved("1")]);
    assert_eq!(updates(&save(&mut bench, "2")), []);
    save(&mut bench, "3");
    let beats = [(); 8].map(|()| beat(&mut bench));
    assert_eq!(beats[3], [saved("3")]);
    assert_eq!(beats.concat().len(), 1);
}

#[test]
fn progress_is_sent_once_and_resent_to_a_new_leader() {
    let mut bench = running();
    save(&mut bench, "1");
    assert_eq!(updates(&report_progress(&mut bench, 40)), [progress_frame(40)]);
    assert_eq!([(); 4].map(|()| beat(&mut bench)).concat(), []);
    bench.disconnect();
    let (_, joined) = bench.join(vec![Token(5)]);
    assert_eq!(updates(&joined), [saved("1"), progress_frame(40)]);
}

#[test]
fn progress_that_follows_a_message_is_sent_250_ms_later() {
    let mut bench = running();
    report_progress(&mut bench, 10);
    for percent in [20, 30] {
        assert_eq!(updates(&report_progress(&mut bench, percent)), []);
    }
    let (times, effects): (Vec<_>, Vec<_>) = bench.run_for(secs(1)).into_iter().unzip();
    assert_eq!(times, [Duration::from_millis(250)]);
    assert_eq!(updates(&effects), [progress_frame(30)]);
}

#[test]
fn report_has_the_last_progress_whether_or_not_it_was_sent() {
    for (last, exit) in [(1, again()), (2, HandlerExit::success(Bytes::new()))] {
        let mut bench = running();
        for percent in 1..=last {
            report_progress(&mut bench, percent);
        }
        let report = reports(&bench.end(5, exit)).remove(0);
        assert_eq!(report.progress.as_deref(), Some(&progress(last)));
    }
}

#[test]
fn stop_overrides_an_exact_retry_delay() {
    let failure = HandlerExit::failure("", true);
    let exit = HandlerExit { retry_after: Some(secs(1)), retry_exactly: true, ..failure };
    assert!(reports(&running().end(5, exit.clone()))[0].retry_exactly);
    let mut bench = running();
    bench.receive(LeaderFrame::Stop { token: Token(5), why: StopReason::TimedOut });
    assert!(!reports(&bench.end(5, exit))[0].retry_exactly);
}

#[test]
fn request_to_run_again_carries_delay_start_and_checkpoint() {
    let mut bench = running();
    save(&mut bench, "1");
    save(&mut bench, "2");
    let report = reports(&bench.end(5, again())).remove(0);
    assert_eq!(
        (report.outcome, report.again_after_ms),
        (AttemptOutcome::Interrupted, Some(30_000))
    );
    assert_eq!(report.saved, Some("2".into()));
    assert!(report.started_at.is_some());
}

#[test]
fn stop_overrides_a_request_to_run_again() {
    let mut bench = running();
    bench.receive(LeaderFrame::Stop { token: Token(5), why: StopReason::Cancelled });
    let report = reports(&bench.end(5, again())).remove(0);
    assert_eq!((report.outcome, report.again_after_ms), (AttemptOutcome::Cancelled, None));
}

#[test]
fn only_a_declined_attempt_has_no_start_time() {
    let mut bench = running();
    bench.feed(Input::Drain { within: Duration::ZERO });
    let declined = reports(&bench.open([6])).remove(0);
    let stopped = reports(&bench.end(5, HandlerExit::failure("", true))).remove(0);
    assert_eq!([declined.outcome, stopped.outcome], [AttemptOutcome::Interrupted; 2]);
    assert!(declined.started_at.is_none() && stopped.started_at.is_some());
}

#[test]
fn oversized_checkpoint_fails_the_attempt_but_keeps_the_session() {
    let mut bench = running();
    let data = vec![0; limits::SAVED_BYTES_MAX + 1].into();
    assert_eq!(updates(&bench.feed(Input::Saved { token: Token(5), data })), []);
    assert_eq!(outcomes(&bench.end(5, again())), [(5, AttemptOutcome::Failed)]);
}

fn running() -> WorkerHarness {
    let mut bench = WorkerHarness::joined(2);
    bench.open([5]);
    bench
}

fn again() -> HandlerExit {
    HandlerExit { again_after: Some(secs(30)), ..HandlerExit::failure("", true) }
}

fn progress(percent: u32) -> Progress {
    Progress::new(percent, "rows").with_data("[1]")
}

fn report_progress(bench: &mut WorkerHarness, percent: u32) -> Vec<Effect> {
    bench.feed(Input::Progress { token: Token(5), progress: progress(percent) })
}

fn progress_frame(percent: u32) -> WorkerFrame {
    WorkerFrame::Progress(vec![(Token(5), progress(percent))])
}

fn save(bench: &mut WorkerHarness, data: &'static str) -> Vec<Effect> {
    bench.feed(Input::Saved { token: Token(5), data: data.into() })
}

fn saved(data: &'static str) -> WorkerFrame {
    WorkerFrame::Save { token: Token(5), data: data.into() }
}

/// Advances to the next heartbeat and answers it. Returns the updates that were sent.
fn beat(bench: &mut WorkerHarness) -> Vec<WorkerFrame> {
    let effects = bench.advance(secs(3));
    let (seq, extends) = heartbeats(&effects).remove(0);
    bench.receive(LeaderFrame::Renewed { seq, extends });
    updates(&effects)
}

fn updates(effects: &[Effect]) -> Vec<WorkerFrame> {
    let mut all = frames(effects);
    all.retain(|frame| matches!(frame, WorkerFrame::Save { .. } | WorkerFrame::Progress(_)));
    all
}
