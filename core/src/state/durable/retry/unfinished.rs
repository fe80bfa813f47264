//! Finds the work that has no recorded success, but may have had its effect: a step that has
//! started, and a child that has failed.

use alloc::boxed::Box;
use alloc::format;

use super::{JournalCopy, Recorded};
use crate::id::RunNumber;
use crate::spec::durable::{
    self, EntryKind, EntryState, Fingerprint, JournalEntry, KeptKey, StartedStep, child_failure,
    event_of, is_below, retry_timer,
};
use crate::state::{JournalAction, JournalChange};

/// A handler with one of these classes of error has given up by itself, so it knows its outcome.
const DELIBERATE_FAILURES: [&str; 2] = ["Fail", "dtask.Fail"];
/// In Rust, such a failure has the same class as one that can be retried.
const RUST_FAILURE: &str = "dtask::Failure";

/// A child that starts again, with a new id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RepeatedChild {
    /// The full name of its call.
    pub name: Box<str>,
    /// Its earlier id. It is empty for an item of a map that the run has reused.
    pub id: Box<str>,
    /// A compensation has run for it.
    pub is_covered: bool,
    pub has_succeeded: bool,
    error_class: Box<str>,
}

impl RepeatedChild {
    /// Whether its handler has given up in the first attempt. An earlier attempt could have had an
    /// effect.
    pub fn has_given_up(&self, attempts: u16, max_retries: u16) -> bool {
        attempts == 1
            && (DELIBERATE_FAILURES.contains(&&*self.error_class)
                || *self.error_class == *RUST_FAILURE && max_retries > 0)
    }
}

/// Whether an entry stands for work that can have an effect. `now` and `uuid` record no
/// fingerprint, unlike a user's step with such a name.
pub(super) fn is_work(entry: &JournalEntry) -> bool {
    let is_constant = entry.identity.fingerprint == Fingerprint::NONE
        && ["now", "uuid"].contains(&event_of(&entry.name));
    matches!(entry.kind, EntryKind::Child | EntryKind::Loop)
        || entry.kind == EntryKind::Step && !is_constant
}

/// Whether an entry is a child that has no success, and whose handler has not given up by itself.
pub(super) fn is_child_in_doubt(entry: &JournalEntry) -> bool {
    entry.kind == EntryKind::Child
        && entry.state != EntryState::Succeeded
        && !DELIBERATE_FAILURES.contains(&&*entry.error_class)
}

impl JournalCopy {
    pub(super) fn note_started(&mut self, row: &JournalChange) {
        if row.action.state().is_some() && row.token.is_some() {
            // If the write has kept the step, the end of its attempt reports it again.
            self.started = None;
            self.unanswered.take_if(|(name, token)| (&*name, *token) == (&row.name, row.token));
        } else if row.action == JournalAction::Started
            && self.from.is_none()
            && !self.is_past(&row.name)
        {
            let (name, input) = (row.name.clone(), row.identity.fingerprint);
            let step = StartedStep { name, input, reads_key: !row.value.is_empty() };
            if self.started.as_ref().is_some_and(|(_, known)| *known == step) {
                return;
            }
            let is_known = self.unanswered.as_ref().is_some_and(|(name, _)| *name == step.name);
            if !is_known && !self.entries.contains_key(&step.name) {
                self.unanswered = Some((step.name.clone(), row.token));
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

    /// Whether the journal has moved on from a step. A restore takes a run back to its backup, so
    /// history can get the start of a step that it has already seen end.
    fn is_past(&self, step: &str) -> bool {
        let has_ended = self.entries.get(step).is_some_and(|it| {
            it.entry.state == EntryState::Succeeded || *self.last_write.1 != *step
        });
        // In `month/3/pay`, the loop `month` may have a result, or be in another iteration.
        let mut ends = step.match_indices('/').map(|(end, _)| end);
        let mut loops =
            core::iter::from_fn(|| Some((&step[..ends.next()?], &step[..ends.next()?])));
        has_ended
            || loops.any(|(scope, iteration)| {
                let below = Box::from(format!("{scope}/"))..Box::from(format!("{scope}0"));
                let first = self.entries.range(below).next().map(|(name, _)| &**name);
                self.entries.contains_key(scope)
                    || first.is_some_and(|it| it != iteration && !is_below(it, iteration))
            })
    }

    /// Whether the first try of a step has ended with a deliberate failure.
    pub(super) fn has_given_up(&self, step: &str) -> bool {
        self.entries
            .get(step)
            .is_some_and(|it| DELIBERATE_FAILURES.contains(&&*it.entry.error_class))
            && !self.entries.contains_key(&*retry_timer(step, 1))
            && self.unanswered.as_ref().is_none_or(|(name, _)| **name != *step)
    }

    /// The started step, unless it knows its outcome.
    pub(super) fn open_step(&self) -> Option<&(u64, StartedStep)> {
        self.started.as_ref().filter(|(_, step)| !self.has_given_up(&step.name))
    }

    /// The open step, unless an earlier failure runs again and the retry may take another path.
    /// A child that is reset already was not joined before the step.
    pub(super) fn resumed_step(&self) -> Option<&StartedStep> {
        let (position, step) = self.open_step()?;
        let is_earlier_failure = |it: &Recorded| {
            it.changed < *position
                && it.entry.state != EntryState::Reset
                && !step.has_failed_in(&it.entry)
                && self.runs_again(it)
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
    fn unused_keys(&self) -> impl Iterator<Item = KeptKey> {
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
        let open = open.and_then(|step| {
            let run = match self.inherited_keys().find(|it| it.step == step.name) {
                Some(kept) if kept.was_for(step.input)? => kept.run,
                Some(_) | None => own,
            };
            Some(KeptKey { step: step.name.clone(), input: step.input, run })
        });
        self.unused_keys().chain(open)
    }

    /// Whether a step has started, and neither its outcome nor a compensation has followed.
    pub fn has_open_key(&self) -> bool {
        !self.is_compensated() && self.open_step().is_some()
    }

    pub fn is_compensated(&self) -> bool {
        !self.compensated.is_empty()
    }

    /// The children that a plain retry starts again, in a family with the root task `root`. If the
    /// run starts over, these are all that it has had.
    pub fn repeated_children(
        &self,
        root: &str,
        starts_over: bool,
    ) -> impl Iterator<Item = RepeatedChild> {
        let repeated = self.entries.values().filter(move |it| {
            it.entry.kind == EntryKind::Child
                && (starts_over || self.reused(it).is_none_or(|it| it.state == EntryState::Reset))
        });
        let repeated =
            repeated.map(|it| (it, self.coverage.covers(event_of(self.call_of(&it.entry.name)))));
        let forgotten = self.forgotten_children.iter().filter(move |_| starts_over);
        let all = repeated.chain(forgotten.map(|(it, has_undo)| (it, *has_undo)));
        let all = all.filter(|(it, _)| it.entry.state != EntryState::Reset);
        all.map(move |(Recorded { entry, child_id, .. }, has_undo)| {
            let id = match (entry.identity.child_number, entry.state) {
                (0, EntryState::Failed | EntryState::Cancelled) => {
                    child_failure(&entry.value).0.into()
                }
                (0, _) => core::str::from_utf8(child_id).unwrap_or_default().into(),
                (number, _) => format!("{root}~child.{number}").into(),
            };
            RepeatedChild {
                name: entry.name.clone(),
                id,
                is_covered: has_undo && self.is_compensated(),
                has_succeeded: entry.state == EntryState::Succeeded,
                error_class: entry.error_class.clone(),
            }
        })
    }
}
