//! Tests of output for attached readers (P7.9).

use alloc::string::String;

use super::config::{ATTACHED_HELD_MAX, READER_WAIT};
use super::*;

/// A worker with a session that runs attempt 5, which is attached.
fn attached() -> WorkerHarness {
    let mut bench = WorkerHarness::joined(1);
    bench.open([5]);
    bench.feed(Input::Attached { token: Token(5) });
    bench
}

fn write(bench: &mut WorkerHarness, pipe: Pipe, data: impl Into<Bytes>) -> Vec<Effect> {
    bench.feed(Input::Output { token: Token(5), pipe, data: data.into() })
}

const fn follow(offset: u64) -> LeaderFrame {
    LeaderFrame::Follow { token: Token(5), offset, attached: true }
}

const fn taken(offset: u64) -> LeaderFrame {
    LeaderFrame::Taken { token: Token(5), offset }
}

fn chunks(effects: &[Effect]) -> Vec<(u64, Pipe, Bytes)> {
    let pieces = frames(effects).into_iter().filter_map(|frame| match frame {
        WorkerFrame::Output { offset, data, attached, .. } => Some((offset, attached?.pipe, data)),
        _ => None,
    });
    pieces.collect()
}

fn allowed(effects: &[Effect]) -> Option<u64> {
    let words = effects.iter().filter_map(|effect| match effect {
        Effect::AllowOutput { cost_limit, .. } => Some(*cost_limit),
        _ => None,
    });
    words.last()
}

/// Advances time while the leader answers every heartbeat.
fn advance_with_leader(bench: &mut WorkerHarness, span: Duration) -> Vec<Effect> {
    let mut all = Vec::new();
    for _ in 0..span.as_secs() {
        let effects = bench.advance(secs(1));
        for (seq, extends) in heartbeats(&effects) {
            all.extend(bench.receive(LeaderFrame::Renewed { seq, extends }));
        }
        all.extend(effects);
    }
    all
}

#[test]
fn output_arrives_once_in_order_with_pipes_apart() {
    let mut bench = attached();
    let mut wrote = [String::new(), String::new()];
    let mut got = wrote.clone();
    let mut next = 0;
    let mut effects = bench.receive(follow(0));
    for round in 0..2_000 {
        let pipe = if round % 7 == 0 { Pipe::Stderr } else { Pipe::Stdout };
        let line = format!("{round} {}\n", "x".repeat(round % 997));
        wrote[pipe as usize].push_str(&line);
        effects.extend(write(&mut bench, pipe, line));
        // The reader lags by some rounds, then catches up and acknowledges.
        if round % 50 == 0 || round == 1_999 {
            while !effects.is_empty() {
                for (offset, pipe, data) in chunks(&core::mem::take(&mut effects)) {
                    assert_eq!(offset, next, "no byte twice, none left out");
                    next += data.len() as u64;
                    got[pipe as usize].push_str(core::str::from_utf8(&data).expect("text"));
                    effects.extend(bench.receive(taken(next)));
                }
            }
        }
    }
    assert!(got == wrote, "{} of {} bytes", next, wrote[0].len() + wrote[1].len());
}

#[test]
fn acknowledgements_raise_the_write_limit() {
    let mut bench = attached();
    let mega = Bytes::from(vec![b'a'; 1 << 20]);
    let mut sent = chunks(&bench.receive(follow(0)));
    for _ in 0..8 {
        sent.extend(chunks(&write(&mut bench, Pipe::Stdout, mega.clone())));
    }
    let under_way: u64 = sent.iter().map(|(_, _, data)| data.len() as u64).sum();
    assert!(under_way <= config::ATTACHED_SENT_BYTES, "heartbeats queue behind {under_way} bytes");
    // Nothing was acknowledged so far, so the handler has used up its allowance.
    let effects = bench.receive(taken(2 << 20));
    let more = allowed(&effects).expect("there is capacity again");
    assert_eq!(more, ATTACHED_HELD_MAX + 2 * write_cost(1 << 20));
    assert!(!chunks(&effects).is_empty(), "and the next pieces leave");
}

#[test]
fn report_waits_until_reader_has_all_output() {
    let mut bench = attached();
    write(&mut bench, Pipe::Stdout, "hello");
    assert!(reports(&bench.succeed(5)).is_empty(), "its reader is on the way");
    let effects = bench.receive(follow(0));
    assert_eq!(chunks(&effects), [(0, Pipe::Stdout, Bytes::from_static(b"hello"))]);
    assert!(reports(&effects).is_empty());
    assert_eq!(outcomes(&bench.receive(taken(5))), [(5, AttemptOutcome::Succeeded)]);
}

#[test]
fn handler_without_output_does_not_wait_for_a_reader() {
    let mut bench = attached();
    assert_eq!(outcomes(&bench.succeed(5)), [(5, AttemptOutcome::Succeeded)]);
}

#[test]
fn absent_reader_times_out() {
    let mut bench = attached();
    write(&mut bench, Pipe::Stdout, "hello");
    bench.succeed(5);
    assert!(reports(&advance_with_leader(&mut bench, READER_WAIT - secs(1))).is_empty());
    let effects = advance_with_leader(&mut bench, secs(1));
    assert_eq!(outcomes(&effects), [(5, AttemptOutcome::Succeeded)]);
    assert_eq!(allowed(&effects), Some(u64::MAX));
}

#[test]
fn connected_reader_never_times_out() {
    let mut bench = attached();
    bench.receive(follow(0));
    write(&mut bench, Pipe::Stdout, "hello");
    let effects = advance_with_leader(&mut bench, READER_WAIT * 20);
    assert_eq!((allowed(&effects), reports(&effects).len()), (None, 0));
    // After the reader disconnects, the usual wait starts.
    bench.receive(LeaderFrame::Unfollow { token: Token(5), attached: true });
    assert_eq!(allowed(&advance_with_leader(&mut bench, READER_WAIT - secs(1))), None);
    assert_eq!(allowed(&advance_with_leader(&mut bench, secs(1))), Some(u64::MAX));
}

#[test]
fn reader_resumes_after_a_leader_change() {
    let mut bench = attached();
    write(&mut bench, Pipe::Stdout, "hello ");
    bench.receive(follow(0));
    bench.receive(taken(3));
    bench.disconnect();
    write(&mut bench, Pipe::Stderr, "world");
    bench.join(vec![Token(5)]);
    // The output in flight through the old leader was lost.
    let effects = bench.receive(follow(3));
    let expected: [(u64, Pipe, Bytes); 2] =
        [(3, Pipe::Stdout, "lo ".into()), (6, Pipe::Stderr, "world".into())];
    assert_eq!(chunks(&effects), expected);
}

#[test]
fn late_reader_sees_a_gap() {
    let mut bench = attached();
    write(&mut bench, Pipe::Stdout, "hello ");
    advance_with_leader(&mut bench, READER_WAIT);
    write(&mut bench, Pipe::Stdout, "dear ");
    bench.receive(follow(0));
    let effects = write(&mut bench, Pipe::Stdout, "world");
    assert_eq!(chunks(&effects), [(11, Pipe::Stdout, Bytes::from_static(b"world"))]);
}

#[test]
fn a_cancelled_attempt_waits_for_no_reader() {
    let mut bench = attached();
    write(&mut bench, Pipe::Stdout, "hello");
    let effects = bench.receive(LeaderFrame::Stop { token: Token(5), why: StopReason::Cancelled });
    assert_eq!(allowed(&effects), Some(u64::MAX), "the handler's writes are unblocked");
    assert_eq!(outcomes(&bench.succeed(5)), [(5, AttemptOutcome::Cancelled)]);
}

#[test]
fn final_output_of_a_stopped_handler_reaches_its_reader() {
    let mut bench = attached();
    bench.receive(follow(0));
    bench.receive(LeaderFrame::Stop { token: Token(5), why: StopReason::TimedOut });
    bench.advance(limits::STOP_GRACE);
    write(&mut bench, Pipe::Stderr, "killed");
    assert!(reports(&bench.succeed(5)).is_empty());
    assert_eq!(outcomes(&bench.receive(taken(6))), [(5, AttemptOutcome::TimedOut)]);
}

#[test]
fn a_drain_waits_for_the_reader_of_an_ended_attempt() {
    let mut bench = attached();
    bench.receive(follow(0));
    write(&mut bench, Pipe::Stdout, "hello");
    bench.feed(Input::Drain { within: secs(60) });
    bench.succeed(5);
    let effects = advance_with_leader(&mut bench, secs(20));
    assert!(!effects.iter().any(|effect| matches!(effect, Effect::Done(_))));
    assert_eq!(outcomes(&bench.receive(taken(5))), [(5, AttemptOutcome::Succeeded)]);
}
