//! Replays a durable function against its journal. The function's host makes each [`Call`] and
//! carries out the [`Answer`]. docs/internals/durable-functions.md states the rules, which the
//! Python and TypeScript SDKs repeat.

mod children;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Bound;

use bytes::Bytes;

pub use self::children::ChildCall;
use super::io::HandlerExit;
use crate::journal::{
    self, EntryKind, EntryState, JournalChanges, JournalEntry, JournalError, Suspension,
    WriteResult,
};
use crate::seeded_bugs::Bug;

/// What the function asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// Answered with the recorded result, or with [`Answer::RunStep`].
    Step(Box<str>),
    /// Records the result of the running step, or its permanent failure with `value` as the error.
    EndStep {
        failed: bool,
        value: Bytes,
    },
    Sleep {
        name: Box<str>,
        ms: u64,
    },
    Event {
        name: Box<str>,
        timeout_ms: Option<u64>,
    },
    /// Asks whether the run takes the new branch of a change to its code.
    Changed(Box<str>),
    /// Answered with the loop's recorded result, or with [`Answer::Iterate`].
    Loop(Box<str>),
    /// Ends an iteration of the innermost loop, with the state for the next one.
    Next(Bytes),
    /// Ends the innermost loop with its result.
    Done(Bytes),
    /// An error has left the body of the innermost loop. Nothing is recorded.
    Leave,
    /// Starts a child. Answered with [`Answer::Started`].
    Start {
        name: Box<str>,
        task: ChildCall,
    },
    /// Waits for the child with this full name. Answered with its entry.
    Join(Box<str>),
    /// [`Self::Start`], and then [`Self::Join`].
    Child {
        name: Box<str>,
        task: ChildCall,
    },
    /// Answered with [`Answer::ReturnAll`].
    Map {
        name: Box<str>,
        tasks: Vec<ChildCall>,
    },
    /// Answered with the winner's entry, whose name ends with `/` and its key, or with an entry that
    /// has timed out. A candidate without a task is the event that has its key as its name.
    First {
        name: Box<str>,
        candidates: Vec<(Box<str>, Option<ChildCall>)>,
        timeout_ms: Option<u64>,
    },
    /// Registers a compensation.
    Undo {
        name: Box<str>,
        task: ChildCall,
    },
}

/// What the host does next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The call returns this settled entry.
    Return(JournalEntry),
    /// Run the body of the step with this full name, and then call [`Call::EndStep`]. If the body
    /// fails without being recorded, the attempt must end.
    RunStep(Box<str>),
    /// Run the loop's body. The first iteration has no recorded state.
    Iterate {
        number: u64,
        state: Option<Bytes>,
    },
    Changed(bool),
    /// The full name of a child, for [`Call::Join`].
    Started(Box<str>),
    /// The settled children of a map, in the order of its items.
    ReturnAll(Vec<JournalEntry>),
    Left,
    /// Commit these changes, and pass the result to [`Replay::written`].
    Write(JournalChanges),
    /// End the attempt like this, without running more of the function.
    Halt(Box<HandlerExit>),
}

/// The replay of one attempt.
#[derive(Debug)]
pub struct Replay {
    /// The recorded entries that no call has reached yet, except those of the kind `Change`.
    unread: BTreeMap<Box<str>, JournalEntry>,
    /// Entries of the kind `Change`. Code may stop reading them once no run takes the old branch.
    changes: BTreeMap<Box<str>, JournalEntry>,
    /// How often each name has been used outside loops.
    uses: BTreeMap<Box<str>, u64>,
    /// The iterations in progress, outermost first.
    loops: Vec<Iteration>,
    /// The children that were started by themselves or in a race, as far as this attempt knows them.
    children: BTreeMap<Box<str>, JournalEntry>,
    progress: Progress,
}

#[derive(Debug)]
struct Iteration {
    /// The full name of the loop.
    name: Box<str>,
    number: u64,
    uses: BTreeMap<Box<str>, u64>,
}

#[derive(Debug)]
enum Progress {
    Idle,
    InStep(Box<str>),
    Writing(Then),
    Halted(Box<HandlerExit>),
}

/// How a call continues once its write is committed.
#[derive(Debug)]
enum Then {
    Answer(Answer),
    /// The written wait decides.
    Resume,
    Join(Box<str>),
    /// The written race decides.
    Race,
    /// The map with this name has these writes left, last one first.
    Map(Box<str>, Vec<JournalChanges>),
}

type Halt = Box<HandlerExit>;

impl Replay {
    pub fn new(journal: Vec<JournalEntry>) -> Self {
        let entries = journal.into_iter().map(|entry| (entry.name.clone(), entry));
        let (changes, unread) = entries.partition(|(_, entry)| entry.kind == EntryKind::Change);
        let (uses, loops, children) = Default::default();
        Self { unread, changes, uses, loops, children, progress: Progress::Idle }
    }

    /// Answers a call. After [`Answer::Halt`], every call gets that answer.
    pub fn call(&mut self, call: Call) -> Answer {
        let answer = match (core::mem::replace(&mut self.progress, Progress::Idle), call) {
            (Progress::Halted(exit), _) => Err(exit),
            (Progress::InStep(name), Call::EndStep { failed, value }) => {
                let state = if failed { EntryState::Failed } else { EntryState::Succeeded };
                let entry = JournalEntry::new(name, EntryKind::Step, state, value);
                self.write(None, entry.clone(), Then::Answer(Answer::Return(entry)))
            }
            (Progress::InStep(name), _) => Err(overlap(&format!("the step `{name}`"))),
            (Progress::Writing(_), _) => Err(overlap("another call")),
            (Progress::Idle, call) => self.begin(call),
        };
        self.or_halt(answer)
    }

    /// Answers the call whose write has been committed or refused. Upholds S118: the function sees
    /// a result only once every later attempt will.
    pub fn written(&mut self, result: WriteResult) -> Answer {
        let answer = match (core::mem::replace(&mut self.progress, Progress::Idle), result) {
            (Progress::Halted(exit), _) => Err(exit),
            (_, Err(error)) => Err(error.into()),
            (Progress::Writing(Then::Answer(answer)), Ok(_)) => Ok(answer),
            (Progress::Writing(Then::Resume), Ok(mut waits)) if waits.len() == 1 => {
                self.resume(waits.remove(0))
            }
            (Progress::Writing(Then::Join(name)), Ok(_)) => self.join(&name),
            (Progress::Writing(Then::Race), Ok(waits)) => self.decide_race(&waits),
            (Progress::Writing(Then::Map(name, rest)), Ok(_)) => self.continue_map(name, rest),
            (Progress::Idle | Progress::InStep(_) | Progress::Writing(Then::Resume), Ok(_)) => {
                Err(JournalError::malformed().into())
            }
        };
        self.or_halt(answer)
    }

    /// How the attempt ends, given that the function has ended with `exit`.
    pub fn finish(self, exit: HandlerExit) -> HandlerExit {
        let ended = match exit.succeeded {
            true => "returned".into(),
            false => format!("failed ({})", exit.error.lines().next().unwrap_or_default()),
        };
        match self.progress {
            Progress::Halted(halt) => *halt,
            Progress::InStep(_) | Progress::Writing(_) if exit.succeeded => *misuse(
                "the function returned while a call was in progress; wait for each call to finish",
            ),
            _ => self.check_all_read(&ended).map_or_else(|halt| *halt, |()| exit),
        }
    }

    fn or_halt(&mut self, answer: Result<Answer, Halt>) -> Answer {
        answer.unwrap_or_else(|exit| {
            self.progress = Progress::Halted(exit.clone());
            Answer::Halt(exit)
        })
    }

    fn begin(&mut self, call: Call) -> Result<Answer, Halt> {
        match call {
            Call::Step(name) => {
                let name = self.full_name(name)?;
                if let Some(entry) = self.take(&name, EntryKind::Step)? {
                    return Ok(Answer::Return(entry));
                }
                self.check_all_read(&format!("reached the new step `{name}`"))?;
                self.progress = Progress::InStep(name.clone());
                Ok(Answer::RunStep(name))
            }
            Call::Sleep { name, ms } => self.wait(name, EntryKind::Timer, Some(ms)),
            Call::Event { name, timeout_ms } => self.wait(name, EntryKind::Event, timeout_ms),
            Call::Changed(name) => {
                // No other call can have this name, so adding or removing a guard renumbers none.
                journal::check_name(&name).map_err(|error| misuse(&error))?;
                let name = self.numbered(format!("{name}#changed").into())?;
                let is_recorded = self.take(&name, EntryKind::Change)?.is_some();
                // With unread entries, the run has passed this point with the old code.
                if is_recorded || !self.unread.is_empty() {
                    return Ok(Answer::Changed(is_recorded));
                }
                let entry = succeeded(name, EntryKind::Change, Bytes::new());
                self.write(None, entry, Then::Answer(Answer::Changed(true)))
            }
            Call::Loop(name) => self.enter_loop(name),
            Call::Next(state) => {
                let Iteration { name, number, .. } = self.end_iteration()?;
                let (number, uses) = (number + 1, BTreeMap::new());
                let entry = succeeded(format!("{name}/{number}"), EntryKind::Loop, state.clone());
                self.loops.push(Iteration { name: name.clone(), number, uses });
                self.write(
                    Some(name),
                    entry,
                    Then::Answer(Answer::Iterate { number, state: Some(state) }),
                )
            }
            Call::Done(result) => {
                let Iteration { name, .. } = self.end_iteration()?;
                let entry = succeeded(name.clone(), EntryKind::Loop, result);
                self.write(Some(name), entry.clone(), Then::Answer(Answer::Return(entry)))
            }
            Call::Leave => self.leave_loop().map(|_| Answer::Left),
            Call::Start { name, task } => self.start(name, task, false),
            Call::Child { name, task } => self.start(name, task, true),
            Call::Join(name) => self.join(&name),
            Call::Map { name, tasks } => self.map(name, tasks),
            Call::First { name, candidates, timeout_ms } => {
                self.first(name, candidates, timeout_ms)
            }
            Call::Undo { name, task } => self.undo(name, task),
            Call::EndStep { .. } => Err(misuse("a step ended, but none was in progress")),
        }
    }

    fn wait(&mut self, name: Box<str>, kind: EntryKind, ms: Option<u64>) -> Result<Answer, Halt> {
        let name = self.full_name(name)?;
        if let Some(entry) = self.take(&name, kind)? {
            return self.resume(entry);
        }
        let entry = JournalEntry::new(name, kind, EntryState::Pending, Bytes::new());
        self.write(None, JournalEntry { after_ms: ms, ..entry }, Then::Resume)
    }

    /// Returns from a wait if it is settled, and otherwise suspends the run.
    fn resume(&self, wait: JournalEntry) -> Result<Answer, Halt> {
        if wait.state != EntryState::Pending {
            return Ok(Answer::Return(wait));
        }
        Err(self.suspend(wait.name))
    }

    fn suspend(&self, awaits: Box<str>) -> Halt {
        let diverged = self.check_all_read(&format!("reached the wait `{awaits}`")).err();
        diverged.unwrap_or_else(|| suspended(Suspension::Awaits(awaits), String::new()))
    }

    fn enter_loop(&mut self, name: Box<str>) -> Result<Answer, Halt> {
        let name = self.full_name(name)?;
        if let Some(result) = self.take(&name, EntryKind::Loop)? {
            return Ok(Answer::Return(result));
        }
        // Only one iteration has entries, and its state sorts before the others.
        let prefix = format!("{name}/");
        let mut later = self.unread.range::<str, _>((Bound::Included(&*prefix), Bound::Unbounded));
        let number = later.next().and_then(|(first, _)| first.strip_prefix(&prefix)?.parse().ok());
        let number = number.unwrap_or(1);
        let state = self.take(&format!("{name}/{number}"), EntryKind::Loop)?.map(|it| it.value);
        self.loops.push(Iteration { name, number, uses: BTreeMap::new() });
        Ok(Answer::Iterate { number, state })
    }

    fn leave_loop(&mut self) -> Result<Iteration, Halt> {
        self.loops.pop().ok_or_else(|| misuse("a loop ended, but none was in progress"))
    }

    /// The entry name of the next call with this name.
    fn full_name(&mut self, name: Box<str>) -> Result<Box<str>, Halt> {
        journal::check_name(&name).map_err(|error| misuse(&error))?;
        self.numbered(name)
    }

    fn numbered(&mut self, name: Box<str>) -> Result<Box<str>, Halt> {
        let (mut full, uses) = match self.loops.last_mut() {
            Some(it) => (format!("{}/{}/{name}", it.name, it.number), &mut it.uses),
            None => (String::from(&*name), &mut self.uses),
        };
        let count = uses.entry(name).and_modify(|count| *count += 1).or_insert(1);
        if *count > 1 {
            full += &format!("#{count}");
        }
        journal::check_full_name(&full)?;
        Ok(full.into())
    }

    /// Reads the recorded entry with this name, which must be of this kind.
    fn take(&mut self, name: &str, kind: EntryKind) -> Result<Option<JournalEntry>, Halt> {
        match self.unread.remove(name).or_else(|| self.changes.remove(name)) {
            Some(entry) if entry.kind != kind => Err(diverged(&format!(
                "reached the {} `{name}`, which is recorded with the kind {}",
                kind.name(),
                entry.kind.name()
            ))),
            entry => Ok(entry.filter(|_| !Bug::RecordedStepRunsAgain.is_on())),
        }
    }

    /// A function may do something new only after it has read its whole journal.
    fn check_all_read(&self, action: &str) -> Result<(), Halt> {
        let Some(JournalEntry { name, kind, .. }) = self.unread.values().next() else {
            return Ok(());
        };
        Err(diverged(&format!("{action} without reaching the recorded {} `{name}`", kind.name())))
    }

    fn write(
        &mut self,
        forget: Option<Box<str>>,
        entry: JournalEntry,
        then: Then,
    ) -> Result<Answer, Halt> {
        self.check_all_read(&format!("reached the new {} `{}`", entry.kind.name(), entry.name))?;
        self.send(JournalChanges { forget, entries: alloc::vec![entry], tasks: Vec::new() }, then)
    }

    fn send(&mut self, changes: JournalChanges, then: Then) -> Result<Answer, Halt> {
        changes.check()?;
        self.progress = Progress::Writing(then);
        Ok(Answer::Write(changes))
    }
}

impl From<JournalError> for Halt {
    fn from(error: JournalError) -> Self {
        Self::new(HandlerExit::failure(error.message, error.retryable))
    }
}

fn succeeded(name: impl Into<Box<str>>, kind: EntryKind, value: Bytes) -> JournalEntry {
    JournalEntry::new(name, kind, EntryState::Succeeded, value)
}

fn misuse(message: &str) -> Halt {
    JournalError::permanent(message).into()
}

fn overlap(other: &str) -> Halt {
    misuse(&format!(
        "a call was made while {other} was in progress; calls must not overlap or occur inside a \
         step, so wait for each one, and use `start` or `map` for parallel work"
    ))
}

fn diverged(how: &str) -> Halt {
    let error = format!(
        "DIVERGED: the code {how}; deploy the earlier code again, or guard the change with \
         `changed`; if the code is unchanged, move whatever varies between attempts into a step"
    );
    suspended(Suspension::Diverged, error)
}

fn suspended(suspension: Suspension, error: String) -> Halt {
    Box::new(HandlerExit { suspension: Some(suspension), ..HandlerExit::failure(error, true) })
}
