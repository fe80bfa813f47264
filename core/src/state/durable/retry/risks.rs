//! Finds the work that a run would repeat if it started over, and that may not have been undone.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use super::unfinished::is_work;
use super::{JournalCopy, Recorded};
use crate::id::RunNumber;
use crate::spec::durable::{EntryState, event_of};

/// A call, by its full name. A plain retry is refused for each kind.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RepeatedWork {
    /// It is an undo that has failed or was released, or work from before the first undo.
    Harmful(Box<str>),
    /// It has succeeded, and no compensation covers it.
    Done(Box<str>),
    /// It may have had its effect, and a retry can keep its idempotency key. Only the caller knows
    /// whether that is right, because the key would skip an effect that a compensation has undone.
    KeyInDoubt(Box<str>),
    /// It may have had its effect, and a retry cannot keep its key.
    InDoubt(Box<str>),
}

impl JournalCopy {
    /// The outermost names of all calls that have had an effect or may have, in order and each once.
    pub fn work(&self) -> Vec<&str> {
        let mut recorded = Vec::from_iter(self.entries.values().filter(|it| is_work(&it.entry)));
        recorded.sort_by_key(|it| it.added);
        let names = recorded.into_iter().map(|it| &*it.entry.name);
        let names = names.chain(self.open_step().map(|(_, step)| &*step.name));
        let mut seen = BTreeSet::new();
        names.filter_map(|it| it.split(['/', '#']).next()).filter(|it| seen.insert(*it)).collect()
    }

    /// The full name of the step that has started, but has no entry.
    pub fn unrecorded_step(&self) -> Option<&str> {
        let (_, step) = self.open_step()?;
        (!self.entries.contains_key(&step.name)).then_some(&step.name)
    }

    /// Whether all of the run's work has one name, so that the `undo` of an ancestor can cover it.
    pub fn has_one_call(&self) -> bool {
        self.coverage.has_one_call(self.open_step().map(|(_, step)| event_of(&step.name)))
    }

    /// One call of each kind. With `is_covered`, the compensation of an ancestor covers the run, so
    /// its work counts as undone, unless its own compensation has failed or was released.
    pub fn repeated_work(&self, is_covered: bool) -> Vec<RepeatedWork> {
        let coverage = &self.coverage;
        let not_undone = self.failed_compensation.as_ref().or(self.released.as_ref());
        if is_covered {
            return Vec::from_iter(not_undone.cloned().map(RepeatedWork::Harmful));
        }
        let (harmful, done, failure, open) = if self.is_compensated() {
            (
                not_undone.or(coverage.before_undos.as_ref()),
                coverage.without_undo.as_ref(),
                coverage.in_doubt_without_undo.as_deref(),
                self.open_step_without_undo(),
            )
        } else {
            let done = self.entries.values().filter(|Recorded { entry, .. }| {
                is_work(entry) && entry.state == EntryState::Succeeded
            });
            let last = done.max_by_key(|it| it.added).map(|it| &it.entry.name);
            (None, last, coverage.in_doubt.as_deref(), self.open_step().map(|(_, step)| step))
        };
        // The run in the keys does not matter here.
        let kept = Vec::from_iter(self.kept_keys(RunNumber(1)).map(|it| it.step));
        let mut doubts = [failure, self.displaced_step(), open.map(|it| &*it.name)].into_iter();
        let lost = doubts.find_map(|it| it.filter(|name| kept.iter().all(|it| **it != **name)));
        let found = [
            harmful.cloned().map(RepeatedWork::Harmful),
            done.cloned().map(RepeatedWork::Done),
            kept.last().cloned().map(RepeatedWork::KeyInDoubt),
            lost.map(|step| RepeatedWork::InDoubt(step.into())),
        ];
        found.into_iter().flatten().collect()
    }
}
