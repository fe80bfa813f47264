//! Keeps durable runs from repeating their steps unnoticed after a restore.
//!
//! A run gets the journal that it has in the backup, which is empty if the run is newer. History is
//! not merged into it, except by `families`, so a run that has made other progress since is held
//! until an operator decides.

pub(super) mod families;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use self::families::cancel_orphans;
use self::families::restore_children;
use self::families::restore_ending;
use self::families::take_undos;
use self::families::{Family, LiveRuns};
use super::Reconciler;
use super::plan::{TaskPlan, UnfinishedRun};
use super::relink::DependencyLinks;
use super::relink::run_identity;
use crate::id::{RecordRef, RunNumber, Serial, Slot, Token};
use crate::limits;
use crate::member::LEVEL_3;
use crate::spec::durable::{EntryKind, event_of};
use crate::spec::{AttemptOutcome, StopReason};
use crate::state::durable;
use crate::state::keys;
use crate::state::outbox::JournalRow;
use crate::state::rows::durable::Journal;
use crate::state::rows::record::Phase;
use crate::state::view::{TaskStatus, TaskView};
use crate::state::{Changes, Close, JournalAction, State};

/// The most names in one list of a warning.
const NAMED_MAX: usize = 5;
/// The error of the open attempt of a run that is held.
const INTERRUPTED: &str = "interrupted by a restore";

/// Identifies the rows of one journal in history.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DurableRun {
    pub task_id: Box<str>,
    /// The serial of the task.
    pub incarnation: u64,
    pub run: RunNumber,
}

/// What history shows of one journal after the backup.
#[derive(Debug, Default)]
pub(super) struct LaterChanges {
    pub(super) family: Family,
    /// The run has made progress that its restored journal lacks.
    has_progressed: bool,
    /// The restore drops the run, or cannot tell whether it has finished.
    is_doubtful: bool,
    steps: Names,
    children: Names,
    /// How many events of each name the waits took, or `usize::MAX` if one was buffered. Any beyond
    /// those that the backup has buffered were sent after it.
    events: BTreeMap<Box<str>, usize>,
}

/// A list in a warning: its first names, and its length.
#[derive(Debug, Default)]
pub(super) struct Names {
    first: Vec<Box<str>>,
    count: usize,
}

impl Reconciler {
    /// After all tasks are added, returns the runs whose rows [`Self::add_journal_row`] needs.
    pub(crate) fn durable_runs(&self) -> Vec<DurableRun> {
        self.state.durable_runs().chain(self.planned_durable_runs().map(|(run, _)| run)).collect()
    }

    /// The recreated runs that may have children or compensations left.
    fn planned_durable_runs(&self) -> impl Iterator<Item = (DurableRun, &UnfinishedRun)> {
        // A run may have been durable before an edit.
        let recreated = self.plans.values().filter(|plan| {
            let task = &plan.row.view;
            task.profile.conditions().needs.durable
                || task.revision > 1 && !self.unsupported.contains(&task.id)
        });
        recreated.flat_map(|TaskPlan { row, runs, finished, .. }| {
            let failed = finished.iter().filter(|run| run.view.status != TaskStatus::Succeeded);
            runs.iter().chain(failed).map(|run| {
                let (task_id, incarnation) = (row.view.id.clone(), row.view.serial);
                (DurableRun { task_id, incarnation, run: run.view.run }, run)
            })
        })
    }

    /// Takes what is known of the runs that history does not show as finished.
    pub(super) fn take_journals(&mut self) -> BTreeMap<DurableRun, LaterChanges> {
        let mut journals = core::mem::take(&mut self.journals);
        let unfinished = BTreeSet::from_iter(self.durable_runs());
        journals.retain(|run, _| unfinished.contains(run));
        for (run, plan) in self.planned_durable_runs() {
            journals.entry(run).or_default().is_doubtful = plan.skip.is_some();
        }
        let records = &self.state.records;
        let missing = self.missing.iter().flat_map(|task| records.unfinished_slots(task.slot));
        for run in missing.filter_map(|slot| durable_run(&self.state, slot)) {
            journals.entry(run).or_default().is_doubtful = true;
        }
        journals
    }

    /// Adds a row of `dtask_journal` with its value, oldest first for each run.
    pub(crate) fn add_journal_row(&mut self, JournalRow { number, change }: &JournalRow) {
        let changes_entry = !matches!(
            change.action,
            JournalAction::Suspended | JournalAction::Diverged | JournalAction::Started
        );
        if *number <= self.after || !changes_entry {
            return;
        }
        self.recovery_point = self.recovery_point.max(change.at);
        let (task_id, incarnation) = (change.task_id.clone(), change.incarnation);
        let run = DurableRun { task_id, incarnation, run: change.run };
        let backup = self.links.journal(&run);
        let later = self.journals.entry(run).or_default();
        if later.family.add(change, backup) {
            return;
        }
        later.has_progressed = true;
        let taken = match (change.kind, change.action) {
            (Some(EntryKind::Event), JournalAction::Succeeded) => 1,
            (Some(EntryKind::Event), JournalAction::Buffered) => usize::MAX,
            (Some(EntryKind::Step), _) => return later.steps.extend([&*change.name]),
            (Some(EntryKind::Child), JournalAction::Waiting) => {
                return later.children.extend([&*change.name]);
            }
            _ => return,
        };
        let count = later.events.entry(event_of(&change.name).into()).or_default();
        *count = count.saturating_add(taken);
    }

    /// Upholds S24: no task is durable below level 3. Makes such a task a plain one, which
    /// [`Self::finish`] cancels, so that its row in history does not stay unfinished.
    pub(super) fn check_durable_level(&mut self, task: &mut TaskView) {
        if self.state.level() >= LEVEL_3 || !task.profile.conditions().needs.durable {
            return;
        }
        let mut conditions = task.profile.conditions().clone();
        conditions.needs.durable = false;
        Arc::make_mut(&mut task.profile).conditions = conditions.boxed();
        self.unsupported.push(task.id.clone());
        self.warn(format!(
            "task {}: cancelled by a restore because it is durable, and the backup's feature level \
             is below 3; its compensations do not run; delete it and submit it again at level 3, \
             which repeats all its steps",
            task.id
        ));
    }
}

impl LaterChanges {
    /// What happens if the run continues with the journal of the backup.
    fn effects(&self, restored: Option<&Journal>, lost_children: Names) -> String {
        let buffered = |name: &str| restored.map_or(0, |journal| journal.events_for(name).count());
        let lost = self.events.iter().filter(|(name, taken)| **taken > buffered(name));
        let undos = self.family.undos.iter().map(|undo| &*undo.name);
        let released = self.family.released.iter().map(|name| &**name);
        let steps = match self.steps.count {
            0 => "no step would run again, but its waits may start again".into(),
            _ => format!("steps that would run again: {}", self.steps),
        };
        let lists = [
            ("children that would run again", &self.children),
            ("children that count as failed because their outcome was lost", &lost_children),
            ("events that were lost", &lost.map(|(name, _)| &**name).collect()),
            ("compensations that are not registered until it continues", &undos.collect()),
            ("released compensations that a cancel would run", &released.collect()),
        ];
        let lists = lists.into_iter().filter(|(_, names)| names.count > 0);
        lists.fold(steps, |all, (what, names)| format!("{all}; {what}: {names}"))
    }
}

impl<'a> Extend<&'a str> for Names {
    fn extend<I: IntoIterator<Item = &'a str>>(&mut self, names: I) {
        for name in names {
            self.first.extend((self.count < NAMED_MAX).then(|| name.into()));
            self.count += 1;
        }
    }
}

impl<'a> FromIterator<&'a str> for Names {
    fn from_iter<I: IntoIterator<Item = &'a str>>(names: I) -> Self {
        let mut list = Self::default();
        list.extend(names);
        list
    }
}

impl fmt::Display for Names {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.first.join(", "))?;
        match self.count - self.first.len() {
            0 => Ok(()),
            more => write!(out, " and {more} more"),
        }
    }
}

impl State {
    /// The unfinished runs of durable tasks. This visits every record.
    pub fn durable_runs(&self) -> impl Iterator<Item = DurableRun> {
        self.records.slab().slots().filter_map(|slot| durable_run(self, slot))
    }
}

pub(super) fn durable_run(state: &State, slot: Slot) -> Option<DurableRun> {
    state.records.get(slot).filter(|_| state.records.is_durable(slot))?;
    let (serial, run) = run_identity(state, slot)?;
    let task_id = state.id_of(state.records.reference(slot))?.into();
    Some(DurableRun { task_id, incarnation: serial.0, run })
}

/// Decides what becomes of each durable run that has a family or has changed, and says so.
pub(super) fn restore_durable_runs(
    state: &mut State,
    journals: &BTreeMap<DurableRun, LaterChanges>,
    links: &DependencyLinks,
    warnings: &mut Vec<String>,
) {
    let slots = state.records.slab().slots().filter(|_| !journals.is_empty());
    let live = LiveRuns::from_iter(slots.filter_map(|slot| {
        state.records.get(slot)?;
        Some((run_identity(state, slot)?, state.records.reference(slot)))
    }));
    let mut runs = Vec::from_iter(journals);
    // A parent is older than its children, so each is linked before its own turn.
    runs.sort_by_key(|(run, _)| run.incarnation);
    for (key, later) in runs {
        let run = live.get(&(Serial(key.incarnation), key.run)).copied();
        let run = run.filter(|run| state.record(*run).is_some_and(|it| !it.is_done()));
        let mut warn = |what: String| warnings.push(format!("task {}: {what}", key.task_id));
        let compensates =
            run.is_some_and(|run| restore_run(state, (run, key.run), later, &live, &mut warn));
        let backup = links.journal(key).map_or(&[][..], Journal::undos);
        if let Some(names) = (!compensates).then(|| later.family.unfinished(backup))
            && names.count > 0
        {
            warn(format!(
                "a restore dropped the compensations {names} of run {}; check whether that \
                 work must be undone",
                key.run
            ));
        }
        keys::promote_touched_keys(state);
    }
    cancel_orphans(state, warnings);
}

/// Returns whether the run keeps its compensations. It does not if the restore itself cancels
/// it or if it may have finished, because nothing then shows that its work should be undone.
fn restore_run(
    state: &mut State,
    (run, number): (RecordRef, RunNumber),
    later: &LaterChanges,
    live: &LiveRuns,
    warn: &mut impl FnMut(String),
) -> bool {
    let (slot, family) = (run.slot, &later.family);
    let lost = restore_children(state, slot, family, live);
    let is_stopping = family.ending.is_some() || durable::is_aborting(state, slot);
    let is_orphan = durable::is_orphan(state, slot) && !is_stopping;
    let is_held = (later.has_progressed || lost.count > 0)
        && !(is_stopping || is_orphan || state.records.ending(slot).is_some());
    // A pause does not hold a manual run.
    let is_manual = state.run_view(slot).is_some_and(|run| run.cause.is_manual());
    let compensates = !(later.is_doubtful || is_orphan || is_held && is_manual);
    if !compensates {
        take_undos(state, slot, |_| true);
    } else if is_stopping {
        let lost = restore_ending(state, slot, family, live);
        if lost.count > 0 {
            warn(format!(
                "the compensations {lost} of run {number} count as failed because their \
                 outcome was lost; check whether that work must be undone"
            ));
        }
    }
    if is_held {
        // A state below level 3 cannot hold a journal's row.
        if state.level() >= LEVEL_3 {
            durable::append_change(
                state,
                durable::journal_change(state, slot, JournalAction::Restored, None),
            );
        }
        let cause = format!("the journal of run {number} changed after the backup");
        let effects = later.effects(state.records.journal(slot), lost);
        if let Some(warning) = hold_run(state, run, is_manual, &format!("{cause}; {effects}")) {
            warn(warning);
        }
    }
    compensates
}

/// Keeps a run from starting, and returns the warning.
fn hold_run(state: &mut State, run: RecordRef, is_manual: bool, why: &str) -> Option<String> {
    let record = state.record(run)?;
    // The task became a workflow before this run started, so the run has repeated nothing.
    if record.phase == Phase::Running && state.records.profile_at(run.slot)?.profile.has_steps() {
        return None;
    }
    let (token, changes) = (Token(record.last_token), &mut Changes::default());
    let warning = if is_manual {
        state.stop(run.slot, run, StopReason::Cancelled, changes);
        format!("a restore cancelled a manual run because {why}")
    } else {
        let note = format!("paused by a restore because {why}");
        add_pause_note(state, state.task_of(run)?, &note, changes)?;
        format!("{note}; cancel the run, or resume the task")
    };
    interrupt(state, run.slot, token, changes);
    Some(warning)
}

/// Pauses a task, and keeps the note of an earlier pause after the new one.
fn add_pause_note(
    state: &mut State,
    task: RecordRef,
    note: &str,
    changes: &mut Changes,
) -> Option<()> {
    let earlier = state.task_brief(task)?.paused.filter(|pause| !pause.note.is_empty());
    let note = earlier.map_or_else(|| note.into(), |it| format!("{note}; {}", it.note));
    let note = &note[..note.floor_char_boundary(limits::NOTE_BYTES_MAX)];
    state.pause(task, note, changes).ok().map(drop)
}

/// Ends an attempt if it is open, without using a retry. A pause would not keep the leader from
/// sending it to its worker again.
pub(super) fn interrupt(state: &mut State, slot: Slot, token: Token, changes: &mut Changes) {
    let close = Close {
        slot,
        token,
        outcome: AttemptOutcome::Interrupted,
        started_at: None,
        finished_at: Some(state.at()),
        exit_code: None,
        retryable: true,
        output: &[],
        error: INTERRUPTED,
        tail: &[],
        again_after_ms: None,
        retry_exactly: false,
        error_class: "",
        progress: None,
        suspension: None,
    };
    // The token of an attempt that has already ended is refused.
    state.close(&close, changes).ok();
}
