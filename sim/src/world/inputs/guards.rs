//! S136: workers with the old and the guarded code take turns at one run. In the workload, no run
//! meets the old code after the new one.

use bytes::Bytes;
use dtask_core::rng::Rng;
use dtask_core::spec::durable::{
    Committed, EntryKind, EntryState, JournalChanges, JournalEntry, StartedStep, StepInput,
};
use dtask_core::worker::HandlerExit;
use dtask_core::worker::durable::{Answer, Call, ChildCall, Replay};

use crate::check::{Verdict, hold};
use crate::world::names::pick;

/// Each call of a function has another name, which tells its branch.
type Calls = Vec<(String, EntryKind)>;

/// A run that every write reaches, and whose waits and children end at once.
#[derive(Debug, Default)]
struct Run {
    journal: Vec<JournalEntry>,
    /// The names of the calls that have had an effect.
    effects: Vec<Box<str>>,
}

/// The effects of a run belong to one branch, and the guarded code can finish it, wherever its
/// attempts have ended.
pub(super) fn s136_journal_follows_one_branch(rng: &mut Rng) -> Verdict {
    let kinds = [EntryKind::Step, EntryKind::Timer, EntryKind::Undo, EntryKind::Map];
    let [before, old, new, after] = ["before", "old", "new", "after"].map(|part| -> Calls {
        (0..rng.below(3)).map(|index| (format!("{part}{index}"), pick(rng, &kinds))).collect()
    });
    let old_code = [&before[..], &old, &after].concat();
    let mut run = Run::default();
    let mut attempt = |is_guarded: bool, writes: u64, holds_results: bool| {
        let replay = Replay::new(run.journal.clone(), true);
        let mut attempt = Attempt { run: &mut run, replay, writes, holds_results };
        if is_guarded {
            attempt.perform(&before)?;
            let is_new = attempt.call(Call::Changed("guard".into()))? == Answer::Changed(true);
            attempt.perform(if is_new { &new } else { &old })?;
        }
        attempt.perform(if is_guarded { &after } else { &old_code })?;
        attempt.finish()
    };
    let has_finished =
        (0..6).any(|_| attempt(rng.chance(1, 2), rng.below(4), rng.chance(1, 2)).is_some());
    let can_finish = has_finished || attempt(true, u64::MAX, true).is_some();
    let took = |branch: &str| run.effects.iter().any(|name| name.starts_with(branch));
    hold!("S136", can_finish && !(took("old") && took("new")), "{run:?} of {old_code:?}, {new:?}");
    Ok(())
}

struct Attempt<'a> {
    run: &'a mut Run,
    replay: Replay,
    /// The worker dies after this many more commits.
    writes: u64,
    holds_results: bool,
}

/// Each method returns `None` once the attempt has ended without a success.
impl Attempt<'_> {
    fn perform(&mut self, calls: &[(String, EntryKind)]) -> Option<()> {
        for (name, kind) in calls {
            let name = Box::<str>::from(&**name);
            let task = ChildCall::new(Bytes::new(), "type".into(), Bytes::new());
            let answer = self.call(match kind {
                EntryKind::Timer => Call::Sleep { name, ms: 0 },
                EntryKind::Undo => Call::Undo { name, task },
                EntryKind::Map => Call::Map { name, tasks: Vec::new() },
                _ => Call::Step { name, input: StepInput::ANY },
            })?;
            if let Answer::RunStep(name) = answer {
                let start = self.replay.record_start()?;
                self.commit(start)?;
                self.run.effects.push(name);
                self.call(match self.holds_results {
                    true => Call::HoldResult(Bytes::new()),
                    false => Call::EndStep { failed: false, value: Bytes::new() },
                })?;
            }
        }
        Some(())
    }

    fn call(&mut self, call: Call) -> Option<Answer> {
        let mut answer = self.replay.call(call);
        while let Answer::Write(changes) = answer {
            answer = self.commit(changes)?;
        }
        Some(answer).filter(|it| !matches!(it, Answer::Halt(_)))
    }

    fn commit(&mut self, changes: JournalChanges) -> Option<Answer> {
        let (Run { journal, effects }, mut committed) = (&mut *self.run, Committed::default());
        journal.retain(|entry| StartedStep::of_entry(entry).is_none());
        for entry in changes.entries {
            let entry = JournalEntry { state: EntryState::Succeeded, ..entry };
            committed.waits.extend((entry.kind == EntryKind::Timer).then(|| entry.clone()));
            effects.push(entry.name.clone());
            journal.push(entry);
        }
        self.writes = self.writes.checked_sub(1)?;
        Some(self.replay.written(Ok(committed)))
    }

    fn finish(mut self) -> Option<()> {
        if let Some(result) = self.replay.flush() {
            self.commit(result)?;
        }
        self.replay.finish(HandlerExit::success(Bytes::new())).succeeded.then_some(())
    }
}
