//! The reference for S118. It runs a program straight through, executing every step and every
//! iteration. Only the outcomes of races come from the log: how each wait ended, and which
//! changes the old code had passed.

use bytes::Bytes;
use dtask_core::journal::{EntryKind, EntryState, JournalEntry};
use dtask_core::worker::flow::{Answer, Call};

use super::program::{Program, Stop};
use crate::check::ledger::LedgerRecord;

/// The first thing in a straight run of a program that the log does not have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Next {
    /// The step that produces this entry. If the log has the name, it has another result.
    Step(JournalEntry),
    /// The end of the wait with this full name.
    Wait(Box<str>),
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
    run: &'a LedgerRecord,
    has_run_old_code: bool,
    /// Outermost first.
    scopes: Vec<Scope>,
    /// The full name of the running step.
    step: String,
    next: Option<Next>,
}

pub(super) fn next(program: &Program, run: &LedgerRecord, has_run_old_code: bool) -> Next {
    let scopes = vec![Scope::default()];
    let mut oracle = Oracle { run, has_run_old_code, scopes, step: String::new(), next: None };
    let end = program.run(&mut |call| oracle.answer(call));
    oracle.next.unwrap_or(Next::End(end))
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

    fn answer(&mut self, call: Call) -> Option<Answer> {
        Some(match call {
            Call::Start { .. }
            | Call::Join(_)
            | Call::Child { .. }
            | Call::Map { .. }
            | Call::First { .. }
            | Call::Undo { .. } => return None,
            Call::Step(name) => {
                self.step = self.full_name(name)?;
                Answer::RunStep(self.step.as_str().into())
            }
            Call::EndStep { failed, value } => {
                let entry = step_entry(&self.step, failed, value);
                if self.run.recorded(&self.step) != Some(&entry) {
                    self.next = Some(Next::Step(entry));
                    return None;
                }
                Answer::Return(entry)
            }
            Call::Sleep { name, .. } | Call::Event { name, .. } => {
                let name = self.full_name(name)?;
                let end = self.run.recorded(&name).filter(|it| it.state != EntryState::Pending);
                self.next = end.is_none().then(|| Next::Wait(name.into()));
                Answer::Return(end?.clone())
            }
            Call::Changed(name) => {
                let name = self.full_name(format!("{name}#changed").into())?;
                Answer::Changed(!self.has_run_old_code || self.run.recorded(&name).is_some())
            }
            Call::Loop(name) => {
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
            Call::Leave => self.scopes.pop().map(|_| Answer::Left)?,
        })
    }
}
