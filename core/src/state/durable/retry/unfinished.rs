//! Finds the work that has no recorded success, but may have had its effect: a step that has
//! started, and the steps of a child that has failed.

use super::{JournalCopy, Recorded};
use crate::id::RunNumber;
use crate::spec::durable::{
    self, EntryKind, EntryState, JournalEntry, KeptKey, StartedStep, child_failure, event_of,
    retry_timer,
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

    /// Whether the first try of a step has ended with a deliberate failure.
    pub(super) fn has_given_up(&self, step: &str) -> bool {
        self.entries
            .get(step)
            .is_some_and(|it| DELIBERATE_FAILURES.contains(&&*it.entry.error_class))
            && !self.entries.contains_key(&*retry_timer(step, 1))
    }

    /// The started step, unless it knows its outcome.
    pub(super) fn open_step(&self) -> Option<&(u64, StartedStep)> {
        self.started.as_ref().filter(|(_, step)| !self.has_given_up(&step.name))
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
    pub(super) fn displaced_step(&self) -> Option<&str> {
        let mut steps = self.entries.values().filter_map(|it| StartedStep::tried_step(&it.entry));
        steps.find(|step| !self.entries.contains_key(*step))
    }

    /// The step that may have lost its reply, unless an undo covers it.
    pub(super) fn open_step_without_undo(&self) -> Option<&StartedStep> {
        let (_, step) = self.open_step()?;
        let others = self.entries.values().filter(|it| !step.has_failed_in(&it.entry));
        let previous = others.filter(|it| !it.entry.is_guard()).max_by_key(|it| it.added);
        let has_undo = previous.is_some_and(|it| it.entry.kind == EntryKind::Undo);
        let is_covered = self.coverage.is_undo_unused && !self.entries.contains_key(&step.name)
            || self.coverage.covers(event_of(&step.name));
        (!has_undo && !is_covered).then_some(step)
    }

    fn inherited_keys(&self) -> impl Iterator<Item = KeptKey> {
        self.entries.values().filter_map(|it| KeptKey::of_entry(&it.entry))
    }

    /// The keys that this run has kept for steps that it did not reach.
    pub(super) fn unused_keys(&self) -> impl Iterator<Item = KeptKey> {
        self.inherited_keys().filter(|kept| {
            !self.entries.contains_key(&kept.step)
                && self.started.as_ref().is_none_or(|(_, step)| step.name != kept.step)
        })
    }

    /// The keys that a retry can keep after a compensation. `own` is the run in this run's keys.
    pub(super) fn kept_keys(&self, own: RunNumber) -> impl Iterator<Item = KeptKey> {
        // A loop would forget the entry between two attempts of the step.
        let open = self.open_step_without_undo().filter(|step| {
            !step.name.contains('/')
                && durable::check_full_name(&KeptKey::name_for(&step.name)).is_ok()
        });
        let open = open.map(|step| {
            let kept =
                self.inherited_keys().find(|it| it.step == step.name && it.is_for(step.input));
            KeptKey {
                step: step.name.clone(),
                input: step.input,
                run: kept.map_or(own, |it| it.run),
            }
        });
        self.unused_keys().chain(open)
    }

    /// Whether a step has used its key, and neither its outcome nor a compensation has followed.
    pub fn has_open_key(&self) -> bool {
        !self.is_compensated() && self.open_step().is_some_and(|(_, step)| step.reads_key)
    }

    pub fn is_compensated(&self) -> bool {
        !self.compensated.is_empty()
    }

    /// The task ids of the children without a success that a plain retry starts again. With `all`,
    /// also those whose failure it would reuse. Each comes with whether a compensation has covered
    /// it.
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

    /// The numbers of the children that have succeeded, and that no compensation has covered.
    pub fn uncovered_successes(&self) -> impl Iterator<Item = u64> {
        let children = self.entries.values().map(|it| &it.entry).filter(|it| {
            (it.kind, it.state) == (EntryKind::Child, EntryState::Succeeded)
                && !(self.is_compensated()
                    && self.coverage.covers(event_of(self.call_of(&it.name))))
        });
        // It is 0 below level 4.
        children.map(|it| it.identity.child_number).filter(|number| *number > 0)
    }
}
