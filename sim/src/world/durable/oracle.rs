//! The reference for S118. It runs a program straight through, executing every step and every
//! iteration, and computing the result of every child. Only the outcomes of races come from the
//! log: how each wait and `first` ended, whether a fault or a cancel stopped a child, and which
//! changes the old code had passed.

use std::collections::BTreeMap;

use bytes::Bytes;
use dtask_core::spec::durable::{EntryKind, EntryState, Fingerprint, JournalEntry, event_of};
use dtask_core::worker::durable::{Answer, Call, ChildCall};
use xxhash_rust::xxh3::xxh3_64;

use super::program::{Code, Program, Stop, child_result, plain_exit};
use crate::check::ledger::LedgerRecord;
use crate::world::World;

/// The first thing in a straight run of a program that the log does not have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// The step that produces this entry. If the log has the name, it has another result.
    Step(JournalEntry),
    /// The end of the wait or child with this full name, or the entry of this undo.
    Wait(Box<str>),
    /// The child with this full name and payload. If the log has the name, it has another payload.
    Child(Box<str>, Bytes),
    /// The log shows a success of this child, but its program does not give one.
    Failure(Box<str>),
    End(Result<u64, Stop>),
}

/// The top level of a program, or an iteration of a loop.
#[derive(Default)]
struct Scope {
    /// The full name of the loop.
    name: String,
    iteration: u64,
    used: Vec<Box<str>>,
}

struct Oracle<'a> {
    world: &'a World,
    run: &'a LedgerRecord,
    has_run_old_code: bool,
    /// Outermost first.
    scopes: Vec<Scope>,
    /// The full name of the running step.
    step: String,
    next: Option<Next>,
    /// The payload of each child.
    payloads: BTreeMap<Box<str>, Bytes>,
    undos: Vec<(Box<str>, u64)>,
}

/// A straight run of a program, as far as the log goes.
pub(super) struct Outcome {
    pub(super) next: Next,
    /// The name and the hash of the payload of each undo, oldest first.
    pub(super) undos: Vec<(Box<str>, u64)>,
}

/// Runs the program of the run with this serial.
pub(super) fn run(world: &World, serial: u64, program: &Program) -> Option<Outcome> {
    let run = world.chain.ledger().record(serial)?;
    let has_run_old_code = world.functions.old_runs.contains(&run.origin().unwrap_or(serial));
    let (scopes, (step, next, payloads, undos)) = (vec![Scope::default()], Default::default());
    let mut oracle = Oracle { world, run, has_run_old_code, scopes, step, next, payloads, undos };
    let end = program.run(&mut |call| oracle.answer(call));
    Some(Outcome { next: oracle.next.unwrap_or(Next::End(end)), undos: oracle.undos })
}

pub(super) fn step_entry(name: &str, failed: bool, value: Bytes) -> JournalEntry {
    let state = if failed { EntryState::Failed } else { EntryState::Succeeded };
    JournalEntry::new(name, EntryKind::Step, state, value)
}

impl Oracle<'_> {
    fn full_name(&mut self, name: Box<str>) -> Option<String> {
        let Scope { name: outer, iteration, used } = self.scopes.last_mut()?;
        let prefix = if outer.is_empty() { String::new() } else { format!("{outer}/{iteration}/") };
        let full = match used.iter().filter(|it| **it == name).count() {
            0 => format!("{prefix}{name}"),
            earlier => format!("{prefix}{name}#{}", earlier + 1),
        };
        used.push(name);
        Some(full)
    }

    fn settled(&mut self, name: &str) -> Option<JournalEntry> {
        let is_open = |state| matches!(state, EntryState::Pending | EntryState::Reset);
        let end = self.run.recorded(name).filter(|entry| !is_open(entry.state));
        self.next = end.is_none().then(|| Next::Wait(name.into()));
        end.cloned()
    }

    fn child(&self, name: &str) -> Option<(u64, &LedgerRecord)> {
        let serial = self.run.recorded(name).and(self.run.child(name))?;
        Some((serial, self.world.chain.ledger().record(serial)?))
    }

    fn start(&mut self, name: &str, task: &ChildCall) -> Option<()> {
        let is_started =
            self.child(name).is_some_and(|(_, it)| it.payload_hash == xxh3_64(&task.payload));
        self.next = (!is_started).then(|| Next::Child(name.into(), task.payload.clone()));
        self.payloads.insert(name.into(), task.payload.clone());
        is_started.then_some(())
    }

    fn join(&mut self, name: &str) -> Option<JournalEntry> {
        let entry = self.settled(name)?;
        if entry.state != EntryState::Succeeded {
            return Some(entry);
        }
        let value = self.result_of(name);
        self.next = value.is_none().then(|| Next::Failure(name.into()));
        Some(JournalEntry { value: value?, ..entry })
    }

    fn result_of(&self, name: &str) -> Option<Bytes> {
        let ((serial, child), payload) = (self.child(name)?, self.payloads.get(name)?);
        if !child.is_durable() {
            return plain_exit(payload).filter(|exit| exit.succeeded).map(|exit| exit.output);
        }
        let program = Program::of(&child.id, payload, Code::New, self.world.config.names);
        match run(self.world, serial, &program)?.next {
            Next::End(Ok(sum)) => Some(child_result(sum)),
            _ => None,
        }
    }

    fn answer(&mut self, call: Call) -> Option<Answer> {
        Some(match call {
            Call::Start { name, task } => {
                let name = self.full_name(name)?;
                self.start(&name, &task)?;
                Answer::Started(name.into())
            }
            Call::Join(name) => Answer::Return(self.join(&name)?),
            Call::Child { name, task } => {
                let name = self.full_name(name)?;
                self.start(&name, &task)?;
                Answer::Return(self.join(&name)?)
            }
            Call::Map { name, tasks } => {
                let name = self.full_name(name)?;
                let items = Vec::from_iter((0..tasks.len()).map(|item| format!("{name}/{item}")));
                items.iter().zip(&tasks).try_for_each(|(item, task)| self.start(item, task))?;
                Answer::ReturnAll(items.iter().map(|item| self.join(item)).collect::<Option<_>>()?)
            }
            Call::First { name, candidates, .. } => {
                let name = self.full_name(name)?;
                for (key, task) in &candidates {
                    task.iter().try_for_each(|task| self.start(&format!("{name}/{key}"), task))?;
                }
                let race = self.settled(&name)?;
                let winner = candidates.iter().find(|(key, _)| *key.as_bytes() == *race.value);
                Answer::Return(match winner {
                    Some((key, Some(_))) => self.join(&format!("{name}/{key}"))?,
                    Some((key, None)) => self.settled(&format!("{name}/{key}"))?,
                    None => race,
                })
            }
            Call::Undo { name, task } => {
                let name = self.full_name(name)?;
                let entry = self.settled(&name)?;
                self.undos.push((name.into(), xxh3_64(&task.payload)));
                Answer::Return(entry)
            }
            Call::Release(call) => {
                let name = self.full_name(format!("{call}#released").into())?;
                let entry = self.settled(&name)?;
                self.undos.remove(self.undos.iter().rposition(|(it, _)| *event_of(it) == *call)?);
                Answer::Return(entry)
            }
            Call::RetryStep { .. } | Call::HoldResult(_) | Call::Refuse(_) => return None,
            Call::Step { name, .. } => {
                self.step = self.full_name(name)?;
                Answer::RunStep(self.step.as_str().into())
            }
            Call::EndStep { failed, value } => {
                let entry = step_entry(&self.step, failed, value);
                // S65 and S119 check the class and the fingerprint.
                let recorded = self
                    .run
                    .recorded(&self.step)
                    .map(|it| it.clone().with_error_class("").with_fingerprint(Fingerprint::NONE));
                if recorded.as_ref() != Some(&entry) {
                    self.next = Some(Next::Step(entry));
                    return None;
                }
                Answer::Return(entry)
            }
            Call::Sleep { name, .. } | Call::Event { name, .. } => {
                let name = self.full_name(name)?;
                Answer::Return(self.settled(&name)?)
            }
            Call::Changed(name) => {
                let name = self.full_name(format!("{name}#changed").into())?;
                Answer::Changed(!self.has_run_old_code || self.run.recorded(&name).is_some())
            }
            Call::Loop { name, .. } => {
                let name = self.full_name(name)?;
                self.scopes.push(Scope { name, iteration: 1, used: Vec::new() });
                Answer::Iterate { number: 1, state: None }
            }
            Call::Next(state) => {
                let scope = self.scopes.last_mut()?;
                (scope.iteration, scope.used) = (scope.iteration + 1, Vec::new());
                Answer::Iterate { number: scope.iteration, state: Some(state) }
            }
            Call::Done(result) => {
                let name = self.scopes.pop()?.name;
                Answer::Return(JournalEntry::new(
                    name,
                    EntryKind::Loop,
                    EntryState::Succeeded,
                    result,
                ))
            }
            Call::Leave => self.scopes.pop().map(|_| Answer::Nothing)?,
        })
    }
}
