//! Finds the work that a run would repeat if it started over, and that may not have been undone.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::unfinished::is_work;
use super::{JournalCopy, Recorded};
use crate::spec::durable::EntryState;

/// A call, by its full name. A plain retry is refused for the first two kinds, and warns otherwise.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RepeatedWork {
    /// Its effect would very probably happen twice.
    Harmful(Box<str>),
    /// It has used its idempotency key, and may have lost the reply. A new key could repeat its
    /// effect, and the old one could skip an effect that a compensation has undone.
    KeyInDoubt(Box<str>),
    /// It has succeeded, but may have no effect or be safe to repeat.
    Done(Box<str>),
    /// It has no recorded success, and nothing shows that it has an effect.
    InDoubt(Box<str>),
}

impl JournalCopy {
    /// One call of each kind, gravest first. With `is_covered`, the compensation of an ancestor
    /// covers the run, so its successes count as undone, unless their own compensation has failed
    /// or was released.
    pub fn repeated_work(&self, is_covered: bool) -> Vec<RepeatedWork> {
        let coverage = &self.coverage;
        let not_undone = self.failed_compensation.as_ref().or(self.released.as_ref());
        let (harmful, done, open) = if is_covered {
            (not_undone, None, None)
        } else if self.is_compensated() {
            let uncovered = coverage.before_undos.as_ref().or(coverage.keyed_without_undo.as_ref());
            (
                not_undone.or(uncovered),
                coverage.without_undo.as_ref(),
                self.open_step_without_undo(),
            )
        } else {
            let done = self.entries.values().filter(|Recorded { entry, .. }| {
                is_work(entry) && entry.state == EntryState::Succeeded
            });
            let last = done.max_by_key(|it| it.added).map(|it| &it.entry.name);
            (coverage.keyed.as_ref(), last, self.open_step().map(|(_, step)| step))
        };
        let keyed = (open.filter(|step| step.reads_key).map(|step| step.name.clone()))
            .or_else(|| coverage.keyed_failure.clone().filter(|_| !is_covered))
            .or_else(|| self.unused_keys().next().map(|it| it.step));
        let other = self.displaced_step().or(open.filter(|it| !it.reads_key).map(|it| &*it.name));
        let found = [
            harmful.cloned().map(RepeatedWork::Harmful),
            keyed.map(RepeatedWork::KeyInDoubt),
            done.cloned().map(RepeatedWork::Done),
            other.map(|step| RepeatedWork::InDoubt(step.into())),
        ];
        found.into_iter().flatten().collect()
    }
}
