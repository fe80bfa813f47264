//! Validates, creates and cancels the children of durable runs (P19.6). A compensation is validated
//! and created in the same way. `child_outcomes` handles both once they have finished.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::history::{append_change, journal_change};
use crate::id::{RecordRef, Slot, Token};
use crate::invariant::Assume;
use crate::limits;
use crate::spec::durable::{
    EntryKind, Fingerprint, Identity, JournalChanges, JournalEntry, JournalError, child,
};
use crate::spec::role::{self, Role};
use crate::spec::workflows::steps::{StepTask, TaskNames};
use crate::spec::{Conditions, Profile, StopReason};
use crate::state::changes::Changes;
use crate::state::rows::record::{Record, flag};
use crate::state::rows::run_conditions::ParentLink;
use crate::state::{JournalAction, JournalChange, State};

impl State {
    /// The tasks that a write of an open attempt defines, or the reason why its run cannot have
    /// them.
    pub fn tasks_of_write(
        &self,
        token: Token,
        write: &JournalChanges,
    ) -> Result<Vec<StepTask>, JournalError> {
        let run = self.attempts.open(token.0).filter(|_| !write.tasks.is_empty());
        let Some(run) = run.map(|open| self.records.reference(open.slot)) else {
            return Ok(Vec::new());
        };
        let lineage = Vec::from_iter(self.lineage(run).filter_map(|run| self.profile_of(run)));
        let read = |(position, encoded): (u32, &bytes::Bytes)| {
            let task = child::read(encoded, self.id_of(run).unwrap_or_default());
            task.and_then(|task| adopt(self, &lineage, task)).map_err(|error| {
                let entry = write.entries.iter().find(|it| it.has_task() && it.task == position);
                let name = entry.map_or("", |entry| &entry.name);
                JournalError::permanent(format!("cannot create the task `{name}`: {error}"))
            })
        };
        (0..).zip(&write.tasks).map(read).collect()
    }
}

/// Checks a task against the profiles of its parent and that run's ancestors, and lets it inherit.
fn adopt(state: &State, lineage: &[&Profile], mut task: StepTask) -> Result<StepTask, String> {
    let Profile { queue, key, .. } = &task.profile;
    let queues = &state.classes.queues;
    let is_ordered = || {
        queues.find(queue).and_then(|it| queues.get(it)).is_some_and(|it| it.gate.limits.ordered)
    };
    if lineage.len() > limits::CHILD_DEPTH_MAX {
        let max = limits::CHILD_DEPTH_MAX;
        return Err(format!("children can be nested only {max} levels deep; use `loop` or `map`"));
    } else if !key.is_empty()
        && lineage.iter().any(|it| it.key == *key && it.queue == *queue)
        && is_ordered()
    {
        return Err(format!(
            "its parent has the same key in the ordered queue {queue}, so it could never start; \
             use another key"
        ));
    }
    let own = task.profile.conditions();
    if let (None, Some(retain)) =
        (own.retain_ms, lineage.first().and_then(|it| it.conditions().retain_ms))
    {
        task.profile.conditions = Conditions { retain_ms: Some(retain), ..own.clone() }.boxed();
    }
    Ok(task)
}

/// A child or a compensation whose task is about to be created.
#[derive(Clone, Copy)]
pub(super) struct NewChild<'a> {
    /// The full name of the call in the parent's function.
    pub(super) name: &'a str,
    /// `Child` or `Compensation`.
    pub(super) kind: EntryKind,
    pub(super) work: &'a StepTask,
    /// The fencing token of the attempt that starts a child. No attempt starts a compensation.
    pub(super) token: Option<Token>,
}

/// Creates the task of a child's entry, and adds it to the journal as a pending child.
pub(super) fn add_child(
    state: &mut State,
    slot: Slot,
    entry: &JournalEntry,
    work: &StepTask,
    token: Token,
    changes: &mut Changes,
) {
    let (name, fingerprint) = (&*entry.name, entry.identity.fingerprint);
    let child_number = if fingerprint == Fingerprint::NONE { 0 } else { state.meta.next_serial };
    let identity = Identity { fingerprint, child_number };
    // This comes first, because the child's row in history has its identity.
    state.edit(slot).journal(|journal| journal.identify_child(name, identity));
    let child = NewChild { name, kind: EntryKind::Child, work, token: Some(token) };
    if let Some(task) = spawn_child(state, slot, child, changes) {
        state.edit(slot).journal(|journal| journal.add_child(name, task));
    }
}

/// Creates the task of a child or a compensation. Its id has its own serial, so it is unique.
pub(super) fn spawn_child(
    state: &mut State,
    slot: Slot,
    child: NewChild<'_>,
    changes: &mut Changes,
) -> Option<RecordRef> {
    let NewChild { name, kind, work, token } = child;
    let row = journal_change(state, slot, JournalAction::Waiting, token);
    let root = role::root_of(&row.task_id);
    let role = if kind == EntryKind::Child { "child" } else { "undo" };
    let id = format!("{root}~{role}.{}", state.meta.next_serial);
    let shown = &name[name.ceil_char_boundary(name.len().saturating_sub(limits::NAME_CHARS_MAX))..];
    let shown = format!("{root}~{shown}");
    // A child's write has checked the limits on tasks, and must not fail halfway. No limit applies
    // to a compensation.
    let made = state.spawn_unlimited(TaskNames { id: &id, name: &shown }, work, changes);
    let task = made.ok().assume("a checked child with a new id can be created")?;
    let link = ParentLink { run: state.records.reference(slot), name: name.into() };
    state.edit(task.slot).conditions_head(|head| head.parent = Some(Box::new(link)));
    let journal = state.records.journal(slot).filter(|_| kind == EntryKind::Child);
    let identity = journal.map(|it| it.identity_of(name)).unwrap_or_default();
    append_change(
        state,
        JournalChange { identity, name: name.into(), kind: Some(kind), value: id.into(), ..row },
    );
    Some(task)
}

/// Cancels each of these children, unless it has finished or was already cancelled. A child without
/// an open attempt can finish during this call, and so change its parent's journal.
pub(super) fn cancel_children(state: &mut State, children: Vec<RecordRef>, changes: &mut Changes) {
    for task in children {
        if state.record(task).is_some_and(|it| !it.is_done() && !it.has(flag::CANCEL)) {
            state.stop(task.slot, task, StopReason::Cancelled, changes);
        }
    }
}

/// Whether a slot holds the unfinished first run of a child or compensation without a parent.
pub(in crate::state) fn is_orphan(state: &State, slot: Slot) -> bool {
    let is_task = |it: &&Record| !it.is_done() && !it.has(flag::RUN) && !it.has(flag::RECURRING);
    let id = state.records.get(slot).filter(is_task).map_or("", |it| it.body.id());
    (Role::of(id).is_created_by_function())
        && state.records.conditions(slot).is_none_or(|it| it.head.parent.is_none())
}
