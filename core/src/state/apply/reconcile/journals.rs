//! Keeps durable runs from repeating their steps unnoticed after a restore.
//!
//! A run gets the journal that it has in the backup, which is empty if the run is newer. History is
//! not merged into it, so a run whose journal has changed since is held until an operator decides.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use super::Reconciler;
use crate::id::{RecordRef, RunNumber, Slot, Token};
use crate::journal::{EntryKind, event_of};
use crate::limits;
use crate::member::LEVEL_3;
use crate::spec::{AttemptOutcome, StopReason};
use crate::state::apply::admit::is_manual_cause;
use crate::state::outbox::JournalRow;
use crate::state::rows::journal::Journal;
use crate::state::rows::record::{Phase, flag};
use crate::state::view::TaskView;
use crate::state::{Changes, Close, JournalAction, State};

/// The most steps, and likewise events, that a warning names.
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
    /// The names of the first steps.
    steps: Vec<Box<str>>,
    step_count: usize,
    /// How many events of each name the waits took, or `usize::MAX` if one was buffered. Any beyond
    /// those that the backup has buffered were sent after it.
    events: BTreeMap<Box<str>, usize>,
}

impl Reconciler {
    /// After all tasks are added, returns the runs whose rows [`Self::add_journal_row`] needs.
    pub fn durable_runs(&self) -> Vec<DurableRun> {
        // A run may have been durable before an edit.
        let recreated = self.plans.values().filter(|plan| {
            let task = &plan.row.view;
            task.profile.conditions().needs.durable
                || task.revision > 1 && self.state.level() >= LEVEL_3
        });
        let recreated = recreated.flat_map(|plan| {
            plan.runs.iter().map(|run| DurableRun {
                task_id: plan.row.view.id.clone(),
                incarnation: plan.row.view.serial,
                run: run.view.run,
            })
        });
        self.state.durable_runs().chain(recreated).collect()
    }

    /// Adds a row of `dtask_journal`, oldest first for each run. Its value is not needed.
    pub fn add_journal_row(&mut self, JournalRow { number, change }: &JournalRow) {
        let changes_entry =
            !matches!(change.action, JournalAction::Suspended | JournalAction::Diverged);
        if *number <= self.after || !changes_entry {
            return;
        }
        self.recovery_point = self.recovery_point.max(change.at);
        let (task_id, incarnation) = (change.task_id.clone(), change.incarnation);
        let run = DurableRun { task_id, incarnation, run: change.run };
        let later = self.journals.entry(run).or_default();
        let taken = match (change.kind, change.action) {
            (Some(EntryKind::Event), JournalAction::Succeeded) => 1,
            (Some(EntryKind::Event), JournalAction::Buffered) => usize::MAX,
            (Some(EntryKind::Step), _) => {
                later.steps.extend((later.step_count < NAMED_MAX).then(|| change.name.clone()));
                later.step_count += 1;
                return;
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
             is below 3; delete it and submit it again at level 3, which repeats all its steps",
            task.id
        ));
    }
}

impl LaterChanges {
    /// What happens if the run continues with the journal of the backup.
    fn effects(&self, restored: Option<&Journal>) -> String {
        let buffered = |name: &str| restored.map_or(0, |journal| journal.events_for(name).count());
        let lost = self.events.iter().filter(|(name, taken)| **taken > buffered(name));
        let lost = Vec::from_iter(lost.map(|(name, _)| name.clone()));
        let steps = match self.step_count {
            0 => "no step would run again, but its waits may start again".into(),
            count => format!("steps that would run again: {}", list(&self.steps, count)),
        };
        match lost.len() {
            0 => steps,
            count => format!("{steps}; events that were lost: {}", list(&lost, count)),
        }
    }
}

/// The first of `count` names.
fn list(names: &[Box<str>], count: usize) -> String {
    let named = names[..names.len().min(NAMED_MAX)].join(", ");
    match count.saturating_sub(NAMED_MAX) {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

impl State {
    /// The unfinished runs of durable tasks. This visits every record.
    pub fn durable_runs(&self) -> impl Iterator<Item = DurableRun> {
        self.records.slab().slots().filter_map(|slot| {
            self.records.get(slot).filter(|_| self.records.is_durable(slot))?;
            let (serial, run) = self.run_identity(slot)?;
            let task_id = self.id_of(self.records.reference(slot))?.into();
            Some(DurableRun { task_id, incarnation: serial.0, run })
        })
    }

    /// Keeps a run whose journal has changed after the backup from starting, and says so.
    pub(super) fn hold_durable_run(
        &mut self,
        (key, later): (&DurableRun, &LaterChanges),
        warnings: &mut Vec<String>,
    ) -> Option<()> {
        let task = self.find(&key.task_id).filter(|task| task.serial.0 == key.incarnation)?;
        let run = self.live_run(task, key.run)?;
        let record = self.record(run).filter(|it| !it.is_done() && !it.has(flag::CANCEL))?;
        // The task became a workflow before this run started, so the run has repeated nothing.
        if record.phase == Phase::Running && self.records.profile_at(run.slot)?.profile.has_steps()
        {
            return None;
        }
        let (token, changes) = (Token(record.last_token), &mut Changes::default());
        let cause = format!("the journal of run {} changed after the backup", key.run);
        let effects = later.effects(self.records.journal(run.slot));
        // A pause does not hold a manual run.
        let what = if is_manual_cause(self.run_view(run.slot)?.cause) {
            self.stop(run.slot, run, StopReason::Cancelled, changes);
            format!("a restore cancelled a manual run because {cause}; {effects}")
        } else {
            let note = format!("paused by a restore because {cause}; {effects}");
            self.add_pause_note(task, &note, changes)?;
            format!("{note}; cancel the run, or resume the task")
        };
        warnings.push(format!("task {}: {what}", key.task_id));
        self.interrupt(run.slot, token, changes);
        self.promote_touched_keys();
        Some(())
    }

    /// Pauses a task, and keeps the note of an earlier pause after the new one.
    fn add_pause_note(&mut self, task: RecordRef, note: &str, changes: &mut Changes) -> Option<()> {
        let earlier = self.task_brief(task)?.paused.filter(|pause| !pause.note.is_empty());
        let note = earlier.map_or_else(|| note.into(), |it| format!("{note}; {}", it.note));
        let note = &note[..note.floor_char_boundary(limits::NOTE_BYTES_MAX)];
        self.pause(task, note, changes).ok().map(drop)
    }

    /// Ends an attempt if it is open, without using a retry. A pause would not keep the leader from
    /// sending it to its worker again.
    fn interrupt(&mut self, slot: Slot, token: Token, changes: &mut Changes) {
        let close = Close {
            slot,
            token,
            outcome: AttemptOutcome::Interrupted,
            started_at: None,
            finished_at: Some(self.at()),
            exit_code: None,
            retryable: true,
            output: &[],
            error: INTERRUPTED,
            tail: &[],
            again_after_ms: None,
            retry_exactly: false,
            progress: None,
            suspension: None,
        };
        // The token of an attempt that has already ended is refused.
        self.close(&close, changes).ok();
    }
}
