//! Rebuilds the links from durable runs to their children and compensations.
//!
//! What a run had started in the backup gets its outcome from history, and a run that history shows
//! as ending continues with the compensations that have not started. Every other unfinished child
//! or compensation is an *orphan*, and is cancelled.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use bytes::Bytes;

use super::hold::interrupt;
use super::names::Names;
use crate::id::{RecordRef, RunNumber, Serial, Slot, Token};
use crate::limits;
use crate::spec::StopReason;
use crate::spec::durable::{EntryKind, EntryState, JournalEntry};
use crate::spec::role::{self, Role};
use crate::state::restore::identity::{DurableRun, RunIdentity, durable_run};
use crate::state::restore::{RestoreWarning, WarningKind};
use crate::state::rows::durable::{Journal, Undo};
use crate::state::rows::record::Phase;
use crate::state::rows::run_conditions::ParentLink;
use crate::state::view::TaskStatus;
use crate::state::{Changes, JournalAction, JournalChange, State, durable, keys};

/// The error of a child or a compensation that is gone, if no row has its outcome.
const OUTCOME_LOST: &str = "its outcome was lost in a restore";

/// The unfinished runs, by the serial of their task and their number. A deleted task that is still
/// stopping cannot be found by its id.
pub(super) type LiveRuns = BTreeMap<RunIdentity, RecordRef>;

/// What the backup and history show of one run's children and compensations.
#[derive(Debug, Default)]
pub(super) struct Family {
    /// The task id of each child that is pending in the backup, by its name.
    children: BTreeMap<Box<str>, Box<str>>,
    /// How those children and their races were settled, oldest first.
    outcomes: Vec<JournalEntry>,
    /// The compensations that were registered after the backup, oldest first.
    pub(super) undos: Vec<Undo>,
    /// The compensations of the backup that were released after it.
    pub(super) released: BTreeSet<Box<str>>,
    /// The task id of each compensation that is unfinished in the backup or started after it.
    started: BTreeMap<Box<str>, Box<str>>,
    /// The outcome of each compensation that ended after the backup.
    ended: BTreeMap<Box<str>, JournalEntry>,
    /// The status, other than success, with which the run began to end after the backup.
    pub(super) ending: Option<TaskStatus>,
}

impl Family {
    /// Takes a row from after the backup, and returns true if the run loses nothing by it.
    pub(super) fn add(&mut self, row: &JournalChange, backup: Option<&Journal>) -> bool {
        let JournalChange { name, value, .. } = row;
        let is_in_race = backup.is_some_and(|journal| {
            journal.race_of(name).is_some()
                || journal.wait(name).is_some_and(|wait| wait.kind == EntryKind::First)
        });
        match (row.kind, row.action.state()) {
            (Some(EntryKind::Compensation), Some(EntryState::Pending)) => {
                // A gap in history may hide the start of the ending.
                self.ending.get_or_insert(TaskStatus::Cancelled);
                self.started.insert(name.clone(), String::from_utf8_lossy(value).into());
            }
            (Some(kind @ EntryKind::Compensation), Some(state)) => {
                let outcome = row.entry(kind, state);
                self.ended.insert(name.clone(), outcome);
            }
            (Some(kind @ EntryKind::Change), Some(state))
                if row.entry(kind, state).released_call().is_some() =>
            {
                // A release cancels a registration from after the backup, or else one in it.
                match self.undos.iter().rposition(|undo| *undo.name.as_bytes() == **value) {
                    Some(position) => drop(self.undos.remove(position)),
                    None => drop(self.released.insert(String::from_utf8_lossy(value).into())),
                }
                return false;
            }
            // Only a run that is ending gets these. Any other must replay its function to register
            // them again, so they count as progress that it has lost.
            (Some(EntryKind::Undo), _) => {
                self.undos.push(Undo { name: name.clone(), task: (**value).into() });
                return false;
            }
            (Some(kind), Some(state))
                if state != EntryState::Pending
                    && (is_in_race || self.children.contains_key(name)) =>
            {
                self.outcomes.push(row.entry(kind, state));
            }
            _ if row.action == JournalAction::Ending => {
                let mut statuses = [TaskStatus::Failed, TaskStatus::Cancelled].into_iter();
                self.ending = statuses.find(|it| *it.name().as_bytes() == **value);
            }
            _ => return false,
        }
        true
    }

    /// The compensations that have not finished, given those that the backup has registered.
    pub(super) fn unfinished(&self, registered: &[Undo]) -> Names {
        let undos = registered.iter().chain(&self.undos).map(|undo| &undo.name);
        let undos = undos.filter(|name| !self.released.contains(*name));
        let all = BTreeSet::from_iter(undos.chain(self.started.keys()));
        all.into_iter().filter(|name| !self.ended.contains_key(*name)).map(|it| &**it).collect()
    }
}

/// The runs of a backup that have unfinished children or compensations.
pub(super) fn families(state: &State) -> BTreeMap<DurableRun, Family> {
    let mut runs = BTreeMap::<_, Family>::new();
    for (slot, conditions) in state.records.all_conditions().all() {
        if let Some(ParentLink { run, name }) = conditions.head.parent.as_deref()
            && let Some(parent) = durable_run(state, run.slot)
            && let Some(id) = state.id_of(state.records.reference(slot))
        {
            let Family { children, started, .. } = runs.entry(parent).or_default();
            let tasks = if Role::of(id) == Role::Child { children } else { started };
            tasks.insert(name.clone(), id.into());
        }
    }
    runs
}

/// Gives a run the journal that it has in the backup. Its tasks are linked afterwards.
pub(in crate::state::restore) fn restore_journal(
    state: &mut State,
    slot: Slot,
    backup: &Journal,
) -> Option<()> {
    let run = state.records.require(slot)?;
    let (phase, has_result) = (run.phase, state.attempts.get(run.last_token).is_some());
    let attempt_bytes = state.last_attempt_bytes(slot);
    state.edit(slot).journal(|journal| {
        journal.clone_from(backup);
        // A recreated run has lost the result of its function, which a replay returns again.
        let ending = &mut journal.head.ending;
        ending.take_if(|it| {
            phase == Phase::Running || it.status == TaskStatus::Succeeded && !has_result
        });
        if let Some(ending) = ending {
            (ending.cancelled, ending.compensation) = (Box::default(), None);
            ending.attempt_bytes = attempt_bytes;
        }
    });
    if state.records.ending(slot).is_some() && phase != Phase::Held {
        state.touch_run(slot);
        state.edit(slot).unlink();
        state.edit(slot).set_phase(Phase::Held);
    }
    Some(())
}

/// Links or settles each pending child of a run, and returns those whose outcome is lost.
pub(super) fn restore_children(
    state: &mut State,
    slot: Slot,
    family: &Family,
    live: &LiveRuns,
) -> Names {
    let changes = &mut Changes::default();
    let settled = BTreeSet::from_iter(family.outcomes.iter().map(|it| &it.name));
    let mut lost = Vec::new();
    for (name, id) in family.children.iter().filter(|(name, _)| !settled.contains(name)) {
        if let Some(task) = adopt_task(state, slot, name, id, live) {
            state.edit(slot).journal(|journal| journal.add_child(name, task));
        } else {
            let error = format!("{id}\n{OUTCOME_LOST}").into();
            lost.push(JournalEntry::new(&**name, EntryKind::Child, EntryState::Failed, error));
        }
    }
    for entry in &family.outcomes {
        let Some(journal) = state.records.journal(slot) else { break };
        if journal.state_of(&entry.name) != Some(EntryState::Pending) {
            continue;
        }
        // History may end between the rows of a race, so the race is decided again.
        if entry.kind == EntryKind::First || journal.race_of(&entry.name).is_some() {
            durable::settle_entry(state, slot, entry, changes);
        } else {
            state.edit(slot).journal(|journal| journal.settle(entry));
        }
    }
    // These come last, so that a lost outcome cannot win a race over a recorded one.
    lost.iter().for_each(|entry| durable::settle_entry(state, slot, entry, changes));
    durable::release_suspended(state, slot, changes);
    lost.iter().map(|entry| &*entry.name).collect()
}

/// Continues the ending of a run, and returns the compensations whose outcome is lost.
pub(super) fn restore_ending(
    state: &mut State,
    slot: Slot,
    family: &Family,
    live: &LiveRuns,
) -> Names {
    let changes = &mut Changes::default();
    update_undos(state, slot, family);
    // A run that has begun to end must not keep an open attempt. Nor may a function resume with a
    // journal that has its later compensations but not its later steps.
    if family.ending.is_some() || !family.undos.is_empty() || !family.released.is_empty() {
        let token = state.records.require(slot).map_or(0, |run| run.last_token);
        interrupt(state, slot, Token(token), changes);
    }
    if let Some(status) = family.ending
        && state.records.require(slot).is_some_and(|run| !run.is_done())
    {
        state.touch_run(slot);
        state.edit(slot).unlink();
        state.finish(slot, status, changes);
    }
    if state.records.ending(slot).is_none() {
        return Names::default();
    }
    resume_compensations(state, slot, family, live)
}

/// Applies the releases and registrations of compensations from after the backup.
fn update_undos(state: &mut State, slot: Slot, family: &Family) {
    take_undos(state, slot, |name| family.released.contains(name));
    for undo in &family.undos {
        state.edit(slot).journal(|journal| {
            let undos = journal.undos();
            if undos.len() < limits::UNDOS_MAX && undos.iter().all(|it| it.name != undo.name) {
                journal.push_undo(undo.clone());
            }
        });
    }
}

/// Records the outcomes of an ending run's compensations, and links the one that is unfinished.
/// Returns those whose outcome is lost.
fn resume_compensations(state: &mut State, slot: Slot, family: &Family, live: &LiveRuns) -> Names {
    let mut lost = Names::default();
    // A compensation that has started must not start again.
    take_undos(state, slot, |it| family.started.contains_key(it) || family.ended.contains_key(it));
    let failures = family.ended.values().filter(|it| it.state != EntryState::Succeeded);
    failures.for_each(|outcome| durable::end_compensation(state, slot, outcome.clone()));
    // Compensations run one at a time, so the run waits for one at most.
    let mut running = None;
    for (name, id) in family.started.iter().filter(|it| !family.ended.contains_key(it.0)) {
        if running.is_none()
            && let Some(task) = adopt_task(state, slot, name, id, live)
        {
            running = Some(task);
            continue;
        }
        let (outcome, value) = match state.finished_task(id).map(|task| task.status) {
            Some(TaskStatus::Succeeded) => (EntryState::Succeeded, Bytes::new()),
            Some(_) | None => (EntryState::Failed, format!("{id}\n{OUTCOME_LOST}").into()),
        };
        lost.extend((outcome == EntryState::Failed).then_some(&**name));
        let entry = JournalEntry::new(&**name, EntryKind::Compensation, outcome, value);
        durable::end_compensation(state, slot, entry);
    }
    durable::edit_ending(state, slot, |ending| ending.compensation = running);
    lost
}

/// Removes the registered compensations of a run whose names match.
pub(super) fn take_undos(state: &mut State, slot: Slot, matches: impl Fn(&str) -> bool) {
    if state.records.journal(slot).is_some() {
        state.edit(slot).journal(|journal| {
            let all = Vec::from_iter(core::iter::from_fn(|| journal.pop_undo()));
            let kept = all.into_iter().rev().filter(|undo| !matches(&undo.name));
            kept.for_each(|undo| journal.push_undo(undo));
        });
    }
}

/// Makes a run the parent of the task `id`, if that is an orphan. Its id ends with its serial.
fn adopt_task(
    state: &mut State,
    slot: Slot,
    name: &str,
    id: &str,
    live: &LiveRuns,
) -> Option<RecordRef> {
    let serial = Serial(id.rsplit_once('.')?.1.parse().ok()?);
    let first_run = RunIdentity { task: serial, number: RunNumber(1) };
    let task = *live.get(&first_run).filter(|task| durable::is_orphan(state, task.slot))?;
    let link = ParentLink { run: state.records.reference(slot), name: name.into() };
    state.edit(task.slot).conditions_head(|head| head.parent = Some(Box::new(link)));
    Some(task)
}

/// Cancels the children and compensations that no run has adopted, with one warning for each root
/// task.
pub(super) fn cancel_orphans(state: &mut State, warnings: &mut Vec<RestoreWarning>) {
    let mut by_root = BTreeMap::<Box<str>, Names>::new();
    for slot in state.records.slab().slots() {
        if durable::is_orphan(state, slot) && !durable::is_aborting(state, slot) {
            let (task, changes) = (state.records.reference(slot), &mut Changes::default());
            let id = state.id_of(task).unwrap_or_default();
            by_root.entry(role::root_of(id).into()).or_default().extend([id]);
            state.stop(slot, task, StopReason::Cancelled, changes);
            keys::promote_touched_keys(state);
        }
    }
    warnings.extend(by_root.iter().map(|(root, ids)| {
        let what = format!("a restore cancelled the tasks that no restored run waits for: {ids}");
        WarningKind::OrphansCancelled.about_task(root, what)
    }));
}
