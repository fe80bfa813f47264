//! Tests of journal writes and of the replay of durable functions.

use alloc::string::String;

use super::*;
use crate::spec::durable::EntryKind::{self, Change, Loop, Step, Timer};
use crate::spec::durable::{
    Committed, EntryState, Fingerprint, JournalChanges, JournalEntry, JournalWritten, StartedStep,
    StepInput, Suspension, escape_name,
};
use crate::worker::durable::{Answer, Call, ChildCall, Replay};

fn recorded(entries: &[(&str, EntryKind)]) -> Replay {
    let entry = |&(name, kind): &(&str, _)| {
        JournalEntry::new(name, kind, EntryState::Succeeded, Bytes::from_static(b"7"))
    };
    Replay::new(entries.iter().map(entry).collect(), true)
}

fn step(name: &str) -> Call {
    Call::Step { name: name.into(), input: StepInput::ANY }
}

fn halt(answer: Answer) -> HandlerExit {
    let Answer::Halt(exit) = answer else { panic!("{answer:?} is no halt") };
    *exit
}

fn names(answer: Answer) -> Vec<String> {
    let Answer::Write(changes) = answer else { panic!("{answer:?} is no write") };
    changes.entries.iter().map(|entry| entry.name.as_ref().into()).collect()
}

fn start(replay: &mut Replay, name: &str) -> Vec<String> {
    assert_eq!(replay.call(step(name)), Answer::RunStep(name.into()));
    names(Answer::Write(replay.record_start().expect("the step has just begun")))
}

/// A replay whose step `a` has ended with a result that it may hold.
fn after_step(accepts_held_entries: bool) -> (Replay, Answer) {
    let mut replay = Replay::new(Vec::new(), accepts_held_entries);
    start(&mut replay, "a");
    replay.written(Ok(Committed::default()));
    let answer = replay.call(Call::HoldResult(Bytes::new()));
    (replay, answer)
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
    assert_eq!(fresh.call(changed()), Answer::Changed(true));
    // A step of the same name is the same entry with and without the guard.
    assert_eq!(start(&mut fresh, "tax"), ["tax#changed", "#started"]);
    assert_eq!(recorded(&[guard]).call(step("tax")), Answer::RunStep("tax".into()));
}

#[test]
fn loop_resumes_in_its_recorded_iteration() {
    let mut replay = recorded(&[("month/12", Loop), ("month/12/poll", Timer)]);
    let state = Some(Bytes::from_static(b"7"));
    assert_eq!(
        replay.call(Call::Loop { name: "month".into(), input: StepInput::ANY }),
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
fn step_takes_only_an_entry_with_its_own_input() {
    let [a, b, command] = [b"a", b"b", b"c"].map(|it| Fingerprint::of_input(it));
    let none = Fingerprint::NONE;
    let new = |input| StepInput::new(input, none).fingerprint();
    // Release 0.4.0 also stored a hash in the type's bits.
    let old = |input: Fingerprint| Fingerprint::from_bits(7 << 32 | input.bits());
    for (input, recorded, returns) in [
        (StepInput::new(a, none), new(a), true),
        (StepInput::new(a, none), new(b), false),
        (StepInput::new(a, command), new(b), false),
        (StepInput::ANY, new(b), true),
        (StepInput::new(a, a), none, true),
        (StepInput::new(a, none), old(b), true),
        (StepInput::new(a, command), old(command), true),
        (StepInput::new(a, a), b, false),
    ] {
        let entry = JournalEntry::new("pay", Step, EntryState::Succeeded, Bytes::new());
        let started = StartedStep { name: "pay".into(), input: recorded, reads_key: true };
        for entry in [entry.with_fingerprint(recorded), started.entry()] {
            let answer =
                Replay::new(vec![entry], true).call(Call::Step { name: "pay".into(), input });
            assert_eq!(!matches!(answer, Answer::Halt(_)), returns, "{input:?} {recorded:?}");
        }
    }
}

#[test]
fn code_that_skips_a_started_step_diverges() {
    let started = StartedStep { name: "pay".into(), input: Fingerprint::NONE, reads_key: true };
    let replay = || Replay::new(vec![started.entry()], true);
    let sleep = Call::Sleep { name: "pause".into(), ms: 1 };
    let exits = [step("charge"), sleep].map(|call| halt(replay().call(call)));
    for exit in exits.into_iter().chain([replay().finish(HandlerExit::success(Bytes::new()))]) {
        assert_eq!(exit.suspension, Some(Suspension::Diverged));
        assert!(exit.error.contains("the started step `pay`"), "{exit:?}");
    }
}

#[test]
fn divergence_first_names_the_entries_of_the_changed_kind() {
    let journal = [("a", Timer), ("b", Timer), ("c", Timer), ("reserve", Step)];
    let error = halt(recorded(&journal).call(step("hold"))).error;
    let named = "step `reserve`, the recorded timer `a`, the recorded timer `b` and 1 more;";
    assert!(error.contains(named), "{error}");
}

#[test]
fn result_shares_a_write_with_the_next_start_and_then_obeys_a_yield() {
    let (mut replay, answer) = after_step(true);
    assert!(matches!(answer, Answer::Return(_)));
    assert_eq!(start(&mut replay, "b"), ["a", "#started"]);
    let exit = halt(replay.written(Ok(Committed { should_yield: true, ..Committed::default() })));
    assert_eq!(exit.again_after, Some(Duration::ZERO));
}

#[test]
fn held_result_is_written_before_another_call_and_before_a_halt() {
    let sleep = Call::Sleep { name: "pause".into(), ms: 1 };
    for (call, halts) in [(sleep, false), (step(""), true), (Call::Refuse("no".into()), true)] {
        let (mut replay, _) = after_step(true);
        assert_eq!(names(replay.call(call)), ["a"]);
        assert_eq!(matches!(replay.written(Ok(Committed::default())), Answer::Halt(_)), halts);
    }
}

#[test]
fn nothing_is_held_below_level_5() {
    let (mut replay, answer) = after_step(false);
    assert_eq!(names(answer), ["a"]);
    replay.written(Ok(Committed::default()));
    assert_eq!(names(replay.call(Call::Changed("tax".into()))), ["tax#changed"]);
}

#[test]
fn ended_iteration_drops_only_its_own_guards() {
    let mut replay = recorded(&[]);
    replay.call(Call::Changed("outer".into()));
    replay.call(Call::Loop { name: "month".into(), input: StepInput::ANY });
    replay.call(Call::Changed("inner".into()));
    assert_eq!(names(replay.call(Call::Next(Bytes::new()))), ["outer#changed", "month/2"]);
}

#[test]
fn guards_leave_room_for_a_full_map() {
    let mut replay = recorded(&[]);
    replay.call(Call::Changed("tax".into()));
    let tasks = vec![ChildCall::new(Bytes::new(), "a".into(), Bytes::new()); 1_000];
    let first = names(replay.call(Call::Map { name: "all".into(), tasks }));
    assert!(first.len() == 1_000 && first[..3] == ["tax#changed", "all", "all/0"]);
    assert_eq!(names(replay.written(Ok(Committed::default()))), ["all/998", "all/999"]);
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
