//! Tests of journal writes and of the replay of durable functions.

use super::*;
use crate::spec::durable::EntryKind::{self, Change, Loop, Step, Timer};
use crate::spec::durable::{
    Committed, EntryState, Fingerprint, JournalChanges, JournalEntry, JournalWritten, Suspension,
    escape_name,
};
use crate::worker::durable::{Answer, Call, Replay};

fn recorded(entries: &[(&str, EntryKind)]) -> Replay {
    let entry = |&(name, kind): &(&str, _)| {
        JournalEntry::new(name, kind, EntryState::Succeeded, Bytes::from_static(b"7"))
    };
    Replay::new(entries.iter().map(entry).collect())
}

fn step(name: &str) -> Call {
    Call::Step { name: name.into(), input: Fingerprint::NONE }
}

fn halt(answer: Answer) -> HandlerExit {
    let Answer::Halt(exit) = answer else { panic!("{answer:?} is no halt") };
    *exit
}

#[test]
fn other_surroundings_warn_once_each_and_hide_no_other_input() {
    let of = |input: &[u8], rest: &[u8]| Fingerprint::of_input(input).surrounded_by(rest);
    let entry = |name| {
        JournalEntry::new(name, Step, EntryState::Succeeded, Bytes::new())
            .with_fingerprint(of(b"pay", b"a"))
    };
    let mut replay = Replay::new(["pay", "pay#2", "pay#3", "pay#4", "pay#5"].map(entry).into());
    for (surroundings, warnings) in [(b"a", 0), (b"b", 1), (b"b", 0), (b"c", 1)] {
        let input = of(b"pay", surroundings);
        assert!(matches!(replay.call(Call::Step { name: "pay".into(), input }), Answer::Return(_)));
        assert_eq!(replay.take_warnings().len(), warnings);
    }
    let exit = halt(replay.call(Call::Step { name: "pay".into(), input: of(b"other", b"b") }));
    assert_eq!(exit.suspension, Some(Suspension::Diverged));
}

#[test]
fn unanswered_write_is_resent_and_answered_once() {
    let mut bench = WorkerHarness::joined(1);
    bench.open([5]);
    let (token, changes) = (Token(5), JournalChanges::default());
    let sequences = |effects: &[Effect]| {
        let writes = frames(effects).into_iter().flat_map(|frame| match frame {
            WorkerFrame::Writes(writes) => writes,
            _ => Vec::new(),
        });
        Vec::from_iter(writes.map(|write| write.sequence))
    };
    let answer = |sequence| JournalWritten { token, sequence, result: Ok(Committed::default()) };
    assert_eq!(sequences(&bench.feed(Input::Write { token, changes: changes.clone() })), [1]);
    bench.disconnect();
    assert_eq!(sequences(&bench.join(vec![token]).1), [1]);
    let effects = bench.receive(LeaderFrame::Written(vec![answer(1), answer(1)]));
    assert_eq!(effects, [Effect::Written { token, result: Ok(Committed::default()) }]);
    assert_eq!(sequences(&bench.feed(Input::Write { token, changes })), [2]);
    assert_eq!(bench.receive(LeaderFrame::Written(vec![answer(1)])), []);
}

#[test]
fn replay_that_a_drain_cuts_short_is_no_divergence() {
    let mut bench = WorkerHarness::joined(2);
    bench.open([5, 6]);
    bench.feed(Input::Drain { within: Duration::ZERO });
    let awaits = Suspension::Awaits("pause".into());
    for (token, given, kept) in [(5, Suspension::Diverged, None), (6, awaits.clone(), Some(awaits))]
    {
        let exit = HandlerExit { suspension: Some(given), ..HandlerExit::failure("", true) };
        let sent = frames(&bench.end(token, exit));
        let [WorkerFrame::Reports(reports)] = &sent[..] else { panic!("{sent:?}") };
        assert_eq!(
            (reports[0].outcome, &reports[0].suspension),
            (AttemptOutcome::Interrupted, &kept)
        );
    }
}

#[test]
fn changed_code_diverges_before_it_runs_or_writes_anything() {
    let sleep = |name: &str| Call::Sleep { name: name.into(), ms: 1 };
    for call in [step("renamed"), sleep("added"), sleep("charge")] {
        let mut replay = recorded(&[("charge", Step)]);
        let exit = halt(replay.call(call));
        assert!(exit.suspension == Some(Suspension::Diverged) && exit.error.contains("`charge`"));
        assert_eq!(halt(replay.call(step("charge"))), exit);
        assert_eq!(replay.finish(HandlerExit::success(Bytes::new())), exit);
    }
    let returned = recorded(&[("charge", Step)]).finish(HandlerExit::success(Bytes::new()));
    assert_eq!(returned.suspension, Some(Suspension::Diverged));
}

#[test]
fn guard_takes_the_new_branch_only_for_runs_that_have_not_passed_it() {
    let changed = || Call::Changed("tax".into());
    assert_eq!(recorded(&[("old", Step)]).call(changed()), Answer::Changed(false));
    let guard = ("tax#changed", Change);
    assert_eq!(recorded(&[guard, ("new", Step)]).call(changed()), Answer::Changed(true));
    let mut fresh = recorded(&[]);
    assert!(matches!(fresh.call(changed()), Answer::Write(_)));
    assert_eq!(fresh.written(Ok(Committed::default())), Answer::Changed(true));
    // A step of the same name is the same entry with and without the guard.
    assert_eq!(fresh.call(step("tax")), Answer::RunStep("tax".into()));
    assert_eq!(recorded(&[guard]).call(step("tax")), Answer::RunStep("tax".into()));
}

#[test]
fn loop_resumes_in_its_recorded_iteration() {
    let mut replay = recorded(&[("month/12", Loop), ("month/12/poll", Timer)]);
    let state = Some(Bytes::from_static(b"7"));
    assert_eq!(
        replay.call(Call::Loop { name: "month".into(), input: Fingerprint::NONE }),
        Answer::Iterate { number: 12, state }
    );
    assert!(matches!(replay.call(Call::Sleep { name: "poll".into(), ms: 1 }), Answer::Return(_)));
    let Answer::Write(next) = replay.call(Call::Next(Bytes::new())) else { panic!("no write") };
    assert_eq!((next.forget.as_deref(), &*next.entries[0].name), (Some("month"), "month/13"));
    replay.written(Ok(Committed::default()));
    for name in ["month/13/poll", "month/13/poll#2"] {
        assert_eq!(replay.call(step("poll")), Answer::RunStep(name.into()));
        replay.call(Call::EndStep { failed: false, value: Bytes::new() });
        replay.written(Ok(Committed::default()));
    }
}

#[test]
fn misuse_fails_permanently_and_says_what_to_do() {
    let large = Bytes::from(vec![0; limits::STEP_RESULT_BYTES_MAX + 1]);
    let cases = [
        (vec![step("a"), step("b")], "must not overlap"),
        (vec![step("")], "at least 1"),
        (vec![step("a"), Call::EndStep { failed: false, value: large }], "RESULT_TOO_LARGE"),
        (vec![Call::Sleep { name: "a".into(), ms: u64::MAX }], "10 years"),
    ];
    for (calls, advice) in cases {
        let mut replay = recorded(&[]);
        let answers = Vec::from_iter(calls.into_iter().map(|call| replay.call(call)));
        let exit = halt(answers[answers.len() - 1].clone());
        assert!(!exit.retryable && exit.error.contains(advice), "{exit:?}");
    }
}

#[test]
fn guard_that_was_false_stays_false() {
    let mut replay = recorded(&[("charge", Step)]);
    assert_eq!(replay.call(Call::Changed("later".into())), Answer::Changed(false));
    replay.call(step("charge"));
    assert_eq!(replay.call(Call::Changed("later".into())), Answer::Changed(false));
}

#[test]
fn other_input_warns_for_a_single_call_and_diverges_for_a_repeated_one() {
    let pay = |input: &[u8]| Call::Step { name: "pay".into(), input: Fingerprint::of_input(input) };
    let paid = |name: &str| {
        JournalEntry::new(name, Step, EntryState::Succeeded, Bytes::new())
            .with_fingerprint(Fingerprint::of_input(b"a"))
    };
    let mut single = Replay::new(vec![paid("pay")]);
    assert_eq!(
        (single.call(pay(b"b")), single.take_warnings().len()),
        (Answer::Return(paid("pay")), 1)
    );
    for mut replay in [single, Replay::new(vec![paid("pay"), paid("pay#2")])] {
        assert_eq!(halt(replay.call(pay(b"c"))).suspension, Some(Suspension::Diverged));
    }
    let mut older = recorded(&[("pay", Step), ("pay#2", Step)]);
    assert!(matches!(older.call(pay(b"b")), Answer::Return(_)) && older.take_warnings().is_empty());
}

#[test]
fn escaped_names_are_valid_and_distinct() {
    assert_eq!([escape_name("5% a/b#"), escape_name("5%")], ["5%25 a%2Fb%23", "5%"]);
    let mut seen = alloc::collections::BTreeSet::new();
    for (part, count) in
        ["x", "/", "é", "\u{85}", "𝄞%"].into_iter().flat_map(|it| (1..150).map(move |n| (it, n)))
    {
        let escaped = escape_name(&part.repeat(count)).into_owned();
        assert_eq!(crate::spec::durable::check_name(&escaped), Ok(()));
        assert!(seen.insert(escaped));
    }
}
