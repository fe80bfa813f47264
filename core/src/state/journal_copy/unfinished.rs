//! Finds the work that has no recorded success, but may have had its effect: a step that has
//! started, and the steps of a child that has failed.

use alloc::boxed::Box;

use super::{JournalCopy, Recorded};
use crate::journal::{
    EntryKind, EntryState, JournalEntry, StartedStep, child_failure, event_of, retry_timer,
};
use crate::state::{JournalAction, JournalChange};

/// A step with one of these classes of error has given up by itself, so it knows its outcome.
const DELIBERATE_FAILURES: [&str; 2] = ["Fail", "dtask.Fail"];

/// Whether an entry stands for work that can have an effect.
pub(super) fn is_work(entry: &JournalEntry) -> bool {
    matches!(entry.kind, EntryKind::Child | EntryKind::Loop)
        || entry.kind == EntryKind::Step && !["now", "uuid"].contains(&event_of(&entry.name))
}

impl JournalCopy {
    pub(super) fn note_started(&mut self, row: &JournalChange) {
        if row.action.state().is_some() && row.token.is_some() {
            // If the write has kept the step, the end of its attempt reports it again.
            self.started = None;
        } else if row.action == JournalAction::Started && self.from.is_none() {
            let (name, input) = (row.name.clone(), row.identity.fingerprint);
            let step = StartedStep { name, input, reads_key: !row.value.is_empty() };
            if self.started.as_ref().is_some_and(|(_, known)| *known == step) {
                return;
            }
            // The step may depend on an earlier failure, as a refund does.
            let previous = self.entries.get(&self.last_write.1).map(|it| it.entry.state);
            let follows_failure =
                matches!(previous, Some(EntryState::Failed | EntryState::TimedOut));
            if (step.reads_key || follows_failure) && !self.entries.contains_key(&step.name) {
                self.last_write = (self.position, step.name.clone());
            }
            self.started = Some((self.position, step));
        }
    }

    /// The started step, unless its first try has ended with a deliberate failure.
    fn open_step(&self) -> Option<&(u64, StartedStep)> {
        self.started.as_ref().filter(|(_, step)| {
            let class = self.entries.get(&step.name).map(|it| &*it.entry.error_class);
            class.is_none_or(|class| !DELIBERATE_FAILURES.contains(&class))
                || self.entries.contains_key(&*retry_timer(&step.name, 1))
        })
    }

    /// The open step, unless an earlier failure runs again and the retry may take another path.
    pub(super) fn resumed_step(&self) -> Option<&StartedStep> {
        let (position, step) = self.open_step()?;
        let is_earlier_failure = |it: &Recorded| {
            it.changed < *position && !step.has_failed_in(&it.entry) && self.runs_again(it)
        };
        (!self.entries.values().any(is_earlier_failure)).then_some(step)
    }

    /// A started step that changed code has passed, and that has not been recorded since.
    fn displaced_step(&self) -> Option<&str> {
        let mut steps = self.entries.values().filter_map(|it| StartedStep::tried_step(&it.entry));
        steps.find(|step| !self.entries.contains_key(*step))
    }

    /// The step that has used its key and may have lost the reply, unless an undo comes right before
    /// it. A new key could repeat its effect, and the old one could skip an effect that was undone.
    pub(super) fn step_in_doubt(&self) -> Option<Box<str>> {
        if let Some(step) = self.displaced_step() {
            return Some(step.into());
        }
        let (_, step) = self.open_step().filter(|(_, step)| step.reads_key)?;
        let others = self.entries.values().filter(|it| !step.has_failed_in(&it.entry));
        let previous = others.filter(|it| !it.entry.is_guard()).max_by_key(|it| it.added);
        let has_undo = previous.is_some_and(|it| it.entry.kind == EntryKind::Undo);
        (!has_undo).then(|| step.name.clone())
    }

    /// Whether a step has used its key, and neither its outcome nor a compensation has followed.
    pub fn has_open_key(&self) -> bool {
        !self.is_compensated() && self.open_step().is_some_and(|(_, step)| step.reads_key)
    }

    pub fn is_compensated(&self) -> bool {
        !self.compensated.is_empty()
    }

    /// The task ids of the children without a success that a plain retry starts again. With `all`,
    /// also those whose failure it would reuse. Each comes with whether a compensation has covered it.
    pub fn failed_children(&self, all: bool) -> impl Iterator<Item = (&str, bool)> {
        let failed = self.entries.values().filter(move |it| {
            it.entry.kind == EntryKind::Child
                && matches!(it.entry.state, EntryState::Failed | EntryState::Cancelled)
                && (all || self.reused(it).is_none_or(|it| it.state == EntryState::Reset))
        });
        let children = failed.map(|Recorded { entry, .. }| {
            let has_undo = self.coverage.covers(event_of(self.call_of(&entry.name)));
            (child_failure(&entry.value).0, has_undo && self.is_compensated())
        });
        children.filter(|(id, _)| !id.is_empty())
    }

    /// A call whose effect would be repeated if this run started over with new idempotency keys.
    /// With `is_covered`, the compensation of an ancestor covers it, so its successes count as undone,
    /// unless their own compensation has failed or was released.
    pub fn lasting_work(&self, is_covered: bool) -> Option<Box<str>> {
        if is_covered || self.is_compensated() {
            let uncovered = [&self.coverage.before_undos, &self.coverage.without_undo];
            let doubts = [&self.failed_compensation, &self.released].into_iter();
            let doubts = doubts.chain(uncovered.into_iter().filter(|_| !is_covered));
            return doubts.flatten().next().cloned().or_else(|| self.step_in_doubt());
        }
        let done = self.entries.values().filter(|Recorded { entry, .. }| {
            is_work(entry) && entry.state == EntryState::Succeeded
        });
        let last = done.max_by_key(|it| it.added).map(|it| it.entry.name.clone());
        last.or_else(|| self.open_step().map(|(_, step)| step.name.clone()))
            .or_else(|| self.displaced_step().map(Into::into))
    }
}
