//! Replays a durable function against its journal. The function's host makes each [`Call`] and
//! carries out the [`Answer`]. docs/internals/durable-functions.md states the rules, which the
//! Python and TypeScript SDKs repeat.

mod children;
mod held;
mod matching;
mod steps;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Bound;
use core::time::Duration;

use bytes::Bytes;

pub use self::children::ChildCall;
use self::held::Held;
use self::matching::Scope;
use self::steps::RunningStep;
pub use self::steps::StepRetries;
use super::io::HandlerExit;
use crate::spec::durable::{
    EntryKind, EntryState, Fingerprint, JournalChanges, JournalEntry, JournalError, StartedStep,
    StepInput, Suspension, WriteResult,
};

/// What the function asks for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Call {
    /// Answered with the recorded result, or with [`Answer::RunStep`].
    Step {
        name: Box<str>,
        input: StepInput,
    },
    /// The running step has failed, and runs again after this delay. See [`Replay::next_try`].
    RetryStep {
        after_ms: u64,
    },
    /// Records the result of the running step, or its permanent failure with `value` as the error.
    EndStep {
        failed: bool,
        value: Bytes,
    },
    /// Like a successful [`Self::EndStep`], but the result may wait for the write that starts the
    /// next step. See [`Replay::flush`].
    HoldResult(Bytes),
    /// The function has made a call that its host cannot replay safely, for this reason. The run
    /// diverges, so that a deploy can repair it.
    Refuse(String),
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
    Loop {
        name: Box<str>,
        /// Identifies the initial state and the arguments.
        input: StepInput,
    },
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
    /// Answered with the winner's entry, whose name ends with `/` and its escaped key, or with an
    /// entry that has timed out. A candidate without a task is the event that has its key as its
    /// name.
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
    /// Removes the newest compensation that a call with this name has registered.
    Release(Box<str>),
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
    /// The answer to [`Call::Leave`] and [`Replay::flush`].
    Nothing,
    /// Commit these changes, and pass the result to [`Replay::written`].
    Write(JournalChanges),
    /// End the attempt like this, without running more of the function.
    Halt(Box<HandlerExit>),
}

/// The replay of one attempt.
#[derive(Debug, Default)]
pub struct Replay {
    /// The recorded entries that no call has reached yet, except those of guards.
    unread: BTreeMap<Box<str>, JournalEntry>,
    /// The entries of guards. Code may stop reading them once no run takes the old branch.
    changes: BTreeMap<Box<str>, JournalEntry>,
    outermost: Scope,
    /// The iterations in progress, outermost first.
    loops: Vec<Iteration>,
    /// The children that were started by themselves or in a race, as far as this attempt knows
    /// them.
    children: BTreeMap<Box<str>, JournalEntry>,
    progress: Progress,
    should_yield: bool,
    /// The step that an earlier attempt has started, until this one reaches it.
    started: Option<StartedStep>,
    held: Held,
}

#[derive(Debug)]
struct Iteration {
    /// The full name of the loop.
    name: Box<str>,
    number: u64,
    input: Fingerprint,
    scope: Scope,
}

#[derive(Debug, Default)]
enum Progress {
    #[default]
    Idle,
    InStep(RunningStep),
    Writing(Then),
    Halted(Box<HandlerExit>),
}

/// How a call continues once its write is committed.
#[derive(Debug)]
enum Then {
    Answer(Answer),
    /// The written wait decides.
    Resume,
    /// The step runs again if the written timer has ended.
    Retry(RunningStep),
    /// The step's start is recorded, and its body runs.
    Run {
        step: RunningStep,
        may_yield: bool,
    },
    /// The held result is recorded, and this call follows it.
    Call(Box<Call>),
    Halt(Halt),
    Started(Box<str>),
    Join(Box<str>),
    /// The written race decides.
    Race,
    /// The map with this name has these writes left, last one first.
    Map(Box<str>, Vec<JournalChanges>),
}

type Halt = Box<HandlerExit>;

impl Replay {
    pub fn new(journal: Vec<JournalEntry>, accepts_held_entries: bool) -> Self {
        let started = journal.iter().find_map(StartedStep::of_entry);
        let entries = journal.into_iter().map(|entry| (entry.name.clone(), entry));
        let (changes, unread) = entries.partition(|(_, entry)| entry.is_guard());
        let held = Held { is_accepted: accepts_held_entries, ..Held::default() };
        Self { unread, changes, started, held, ..Self::default() }
    }

    /// Whether the function has yet to reach a recorded call.
    pub fn is_replaying(&self) -> bool {
        !self.unread.is_empty()
    }

    /// Answers a call. After [`Answer::Halt`], every call gets that answer.
    pub fn call(&mut self, call: Call) -> Answer {
        let answer = match (core::mem::replace(&mut self.progress, Progress::Idle), call) {
            (Progress::Halted(exit), _) => Err(exit),
            (Progress::InStep(step), Call::EndStep { failed, value }) => {
                let state = if failed { EntryState::Failed } else { EntryState::Succeeded };
                let entry = step.entry(state, value);
                self.write(None, entry.clone(), Then::Answer(Answer::Return(entry)))
            }
            (Progress::InStep(step), Call::HoldResult(value)) => {
                self.hold_result(step.entry(EntryState::Succeeded, value))
            }
            (Progress::InStep(_), Call::Refuse(reason)) => Err(refused(&reason)),
            (Progress::InStep(step), Call::RetryStep { after_ms }) => {
                self.retry_step(step, after_ms)
            }
            (Progress::InStep(step), _) => Err(overlap(&format!("the step `{}`", step.name))),
            (Progress::Writing(_), _) => Err(overlap("another call")),
            (Progress::Idle, call @ Call::Step { .. }) => self.begin(call),
            (Progress::Idle, call) => match self.held.result.take() {
                Some(it) => Ok(Answer::Write(self.write_result(it, Then::Call(Box::new(call))))),
                None => self.begin(call),
            },
        };
        self.or_halt(answer)
    }

    /// Answers the call whose write has been committed or refused. Upholds S118: a step runs only
    /// once every later attempt will see the results that its input came from.
    pub fn written(&mut self, result: WriteResult) -> Answer {
        self.should_yield = result.as_ref().is_ok_and(|it| it.should_yield);
        let answer = match (core::mem::replace(&mut self.progress, Progress::Idle), result) {
            (Progress::Halted(exit), _) => Err(exit),
            (_, Err(error)) => Err(error.into()),
            (Progress::Writing(Then::Halt(exit)), Ok(_)) => Err(exit),
            (Progress::Writing(Then::Answer(answer)), Ok(_)) => Ok(answer),
            (Progress::Writing(Then::Resume), Ok(mut it)) if it.waits.len() == 1 => {
                self.resume(it.waits.remove(0))
            }
            (Progress::Writing(Then::Retry(step)), Ok(mut it)) if it.waits.len() == 1 => {
                self.resume(it.waits.remove(0)).and_then(|_| self.run_step(step))
            }
            (Progress::Writing(Then::Run { step, may_yield: true }), Ok(_)) => self.run_step(step),
            (Progress::Writing(Then::Run { step, .. }), Ok(_)) => Ok(self.enter_step(step)),
            (Progress::Writing(Then::Call(call)), Ok(_)) => self.begin(*call),
            (Progress::Writing(Then::Started(name)), Ok(it)) => {
                if let Some(child) = self.children.get_mut(&name) {
                    child.identity.child_number = it.child_number;
                }
                Ok(Answer::Started(name))
            }
            (Progress::Writing(Then::Join(name)), Ok(_)) => self.join(&name),
            (Progress::Writing(Then::Race), Ok(it)) => self.decide_race(&it.waits),
            (Progress::Writing(Then::Map(name, rest)), Ok(_)) => self.continue_map(name, rest),
            (
                Progress::Idle
                | Progress::InStep(_)
                | Progress::Writing(Then::Resume | Then::Retry(_)),
                Ok(_),
            ) => Err(JournalError::malformed().into()),
        };
        self.or_halt(answer)
    }

    /// How the attempt ends, given that the function has ended with `exit`.
    pub fn finish(self, exit: HandlerExit) -> HandlerExit {
        let ended = || match exit.succeeded {
            true => "returned".into(),
            false => format!("failed ({})", exit.error.lines().next().unwrap_or_default()),
        };
        match self.progress {
            Progress::Halted(halt) => *halt,
            Progress::InStep(_) | Progress::Writing(_) if exit.succeeded => *misuse(
                "the function returned while a call was in progress; wait for each call to finish",
            ),
            _ => self.check_all_read(None, ended).map_or_else(|halt| *halt, |()| exit),
        }
    }

    fn or_halt(&mut self, answer: Result<Answer, Halt>) -> Answer {
        answer.unwrap_or_else(|exit| {
            if let Some(result) = self.held.result.take() {
                return Answer::Write(self.write_result(result, Then::Halt(exit)));
            }
            self.progress = Progress::Halted(exit.clone());
            Answer::Halt(exit)
        })
    }

    fn begin(&mut self, call: Call) -> Result<Answer, Halt> {
        match call {
            Call::Step { name, input } => self.step(&name, input),
            Call::Sleep { name, ms } => self.wait(&name, EntryKind::Timer, Some(ms)),
            Call::Event { name, timeout_ms } => self.wait(&name, EntryKind::Event, timeout_ms),
            Call::Changed(name) => self.changed(&name),
            Call::Loop { name, input } => self.enter_loop(&name, input),
            Call::Next(state) => {
                let Iteration { name, number, input, .. } = self.end_iteration()?;
                let (number, scope) = (number + 1, Scope::default());
                let entry = succeeded(format!("{name}/{number}"), EntryKind::Loop, state.clone());
                self.loops.push(Iteration { name: name.clone(), number, input, scope });
                let then = Then::Answer(Answer::Iterate { number, state: Some(state) });
                self.write(Some(name), entry.with_fingerprint(input), then)
            }
            Call::Done(result) => {
                let Iteration { name, input, .. } = self.end_iteration()?;
                let entry =
                    succeeded(name.clone(), EntryKind::Loop, result).with_fingerprint(input);
                self.write(Some(name), entry.clone(), Then::Answer(Answer::Return(entry)))
            }
            Call::Leave => {
                // A replay runs this iteration again, so it sees the same guards.
                let guards = self.leave_loop()?.scope.guards;
                self.scope().guards.extend(guards);
                Ok(Answer::Nothing)
            }
            Call::Release(name) => self.release(&name),
            Call::Start { name, task } => self.start(&name, task, false),
            Call::Child { name, task } => self.start(&name, task, true),
            Call::Join(name) => self.join(&name),
            Call::Map { name, tasks } => self.map(&name, tasks),
            Call::First { name, candidates, timeout_ms } => {
                self.first(&name, candidates, timeout_ms)
            }
            Call::Undo { name, task } => self.undo(&name, task),
            Call::Refuse(reason) => Err(refused(&reason)),
            Call::EndStep { .. } | Call::HoldResult(_) | Call::RetryStep { .. } => {
                Err(misuse("a step ended, but none was in progress"))
            }
        }
    }

    fn changed(&mut self, name: &str) -> Result<Answer, Halt> {
        let (guard, name) = (matching::escaped(name)?, self.change_name(name, "changed")?);
        let is_recorded = self.take(&name, EntryKind::Change)?.is_some();
        let inner = self.loops.iter().rev().find_map(|it| it.scope.guards.get(&guard));
        let was_old = inner.or(self.outermost.guards.get(&guard)) == Some(&false);
        // With unread entries or a started step, the run has passed this point with the old code.
        let is_new = is_recorded || !(was_old || self.is_replaying() || self.started.is_some());
        self.scope().guards.insert(guard, is_new);
        if is_recorded || !is_new {
            return Ok(Answer::Changed(is_new));
        }
        self.hold_guard(succeeded(name, EntryKind::Change, Bytes::new()))
    }

    fn wait(&mut self, name: &str, kind: EntryKind, ms: Option<u64>) -> Result<Answer, Halt> {
        let name = self.name(name)?;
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
        let diverged = self.check_all_read(None, || format!("reached the wait `{awaits}`")).err();
        diverged.unwrap_or_else(|| suspended(Suspension::Awaits(awaits), String::new()))
    }

    fn enter_loop(&mut self, name: &str, input: StepInput) -> Result<Answer, Halt> {
        let (name, matches) = (self.name(name)?, |recorded| input.matches(recorded));
        if let Some(result) = self.take_matching(&name, EntryKind::Loop, matches)? {
            return Ok(Answer::Return(result));
        }
        // Only one iteration has entries, and its state sorts before the others.
        let prefix = format!("{name}/");
        let mut later = self.unread.range::<str, _>((Bound::Included(&*prefix), Bound::Unbounded));
        let number = later.next().and_then(|(first, _)| first.strip_prefix(&prefix)?.parse().ok());
        let number = number.unwrap_or(1);
        let state = self.take_matching(&format!("{name}/{number}"), EntryKind::Loop, matches)?;
        // The later entries still descend from the recorded initial state.
        let input = state.as_ref().map_or(input.fingerprint(), |it| it.identity.fingerprint);
        self.loops.push(Iteration { name, number, input, scope: Scope::default() });
        Ok(Answer::Iterate { number, state: state.map(|it| it.value) })
    }

    fn leave_loop(&mut self) -> Result<Iteration, Halt> {
        self.loops.pop().ok_or_else(|| misuse("a loop ended, but none was in progress"))
    }

    /// Ends the attempt here if the leader has asked for that, because no work is in progress.
    fn check_may_start(&self) -> Result<(), Halt> {
        if !self.should_yield {
            return Ok(());
        }
        Err(Box::new(HandlerExit {
            again_after: Some(Duration::ZERO),
            ..HandlerExit::failure("", true)
        }))
    }
}

impl From<JournalError> for Halt {
    fn from(error: JournalError) -> Self {
        if error.diverged {
            return refused(&error.message);
        }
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
    refused(&format!(
        "the code {how}; deploy the earlier code again, or guard the change with `changed`; if the \
         code is unchanged, move whatever varies between attempts into a step"
    ))
}

fn refused(reason: &str) -> Halt {
    suspended(Suspension::Diverged, format!("DIVERGED: {reason}"))
}

fn suspended(suspension: Suspension, error: String) -> Halt {
    Box::new(HandlerExit { suspension: Some(suspension), ..HandlerExit::failure(error, true) })
}
