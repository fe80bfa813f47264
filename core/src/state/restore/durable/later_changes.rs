//! Collects what history shows of each journal after the backup. This changes no run.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::families::{Family, families};
use super::names::Names;
use crate::id::Token;
use crate::spec::durable::{EntryKind, event_of};
use crate::state::outbox::JournalRow;
use crate::state::restore::Reconciler;
use crate::state::restore::identity::{DurableRun, durable_run};
use crate::state::restore::plan::{TaskPlan, UnfinishedRun};
use crate::state::rows::durable::Journal;
use crate::state::view::TaskStatus;
use crate::state::{JournalAction, State};
use crate::{limits, stored_text};

/// What history shows of one journal after the backup.
#[derive(Debug, Default)]
pub(in crate::state::restore) struct LaterChanges {
    pub(super) family: Family,
    /// The run has made progress that its restored journal lacks.
    pub(super) has_progressed: bool,
    /// The restore drops the run, or cannot tell whether it has finished.
    pub(super) is_doubtful: bool,
    /// What replaces the backup's divergence, if an attempt has ended since. It is empty unless the
    /// last of them has diverged.
    pub(super) divergence: Option<Box<str>>,
    /// The token and the error of the last attempt that diverged.
    last_diverged: Option<(Token, Box<str>)>,
    steps: Names,
    children: Names,
    /// The events that changed the journal after the backup, by name.
    events: BTreeMap<Box<str>, LaterEvents>,
}

/// What history shows of the events with one name.
#[derive(Debug, Default)]
struct LaterEvents {
    /// How many of them the run's waits took.
    taken: usize,
    /// One of them was buffered, so it was sent after the backup.
    was_buffered: bool,
}

impl LaterEvents {
    /// Whether any was sent after a backup that has `buffered` events with this name.
    const fn any_lost(&self, buffered: usize) -> bool {
        self.was_buffered || self.taken > buffered
    }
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
            task.profile.conditions().needs.durable || task.revision > 1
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
    pub(in crate::state::restore) fn take_journals(
        &mut self,
    ) -> BTreeMap<DurableRun, LaterChanges> {
        let mut journals = core::mem::take(&mut self.journals);
        let unfinished = BTreeSet::from_iter(self.durable_runs());
        journals.retain(|run, _| unfinished.contains(run));
        for (run, plan) in self.planned_durable_runs() {
            let later = journals.entry(run).or_default();
            later.is_doubtful = plan.skip.is_some();
            let latest = later.last_diverged.take().filter(|it| Some(it.0) == plan.last_ended);
            later.divergence =
                plan.has_later_result.then(|| latest.map(|it| it.1).unwrap_or_default());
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
        if *number <= self.after
            || matches!(change.action, JournalAction::Suspended | JournalAction::Started)
        {
            return;
        }
        let (task_id, incarnation) = (change.task_id.clone(), change.incarnation);
        let run = DurableRun { task_id, incarnation, run: change.run };
        let backup = self.links.journal(&run);
        let later = self.journals.entry(run).or_default();
        if change.action == JournalAction::Diverged {
            later.last_diverged = change.token.map(|token| (token, divergence_of(&change.value)));
            return;
        }
        self.recovery_point = self.recovery_point.max(change.at);
        if later.family.add(change, backup) {
            return;
        }
        later.has_progressed = true;
        let event = || event_of(&change.name).into();
        match (change.kind, change.action) {
            (Some(EntryKind::Event), JournalAction::Succeeded) => {
                later.events.entry(event()).or_default().taken += 1;
            }
            (Some(EntryKind::Event), JournalAction::Buffered) => {
                later.events.entry(event()).or_default().was_buffered = true;
            }
            (Some(EntryKind::Step), _) => later.steps.extend([&*change.name]),
            (Some(EntryKind::Child), JournalAction::Waiting) => {
                later.children.extend([&*change.name]);
            }
            _ => {}
        }
    }
}

/// The error in the row of a divergence, within its size limit.
fn divergence_of(value: &[u8]) -> Box<str> {
    match &*String::from_utf8_lossy(value) {
        "" => stored_text::DIVERGED.into(),
        error => error[..error.floor_char_boundary(limits::ERROR_BYTES_MAX)].into(),
    }
}

impl LaterChanges {
    /// An entry for each run of a backup that has unfinished children or compensations. Those must
    /// be linked again even if the run's journal has not changed.
    pub(in crate::state::restore) fn of_backup(state: &State) -> BTreeMap<DurableRun, Self> {
        let with_family = |(run, family)| (run, Self { family, ..Self::default() });
        families(state).into_iter().map(with_family).collect()
    }

    /// What happens if the run continues with the journal of the backup.
    pub(super) fn effects(&self, restored: Option<&Journal>, lost_children: Names) -> String {
        let buffered = |name: &str| restored.map_or(0, |journal| journal.events_for(name).count());
        let lost = self.events.iter().filter(|(name, events)| events.any_lost(buffered(name)));
        let undos = self.family.undos.iter().map(|undo| &*undo.name);
        let released = self.family.released.iter().map(|name| &**name);
        let steps = match self.steps.is_empty() {
            true => "no recorded step would run again, but its waits may start again".into(),
            false => format!("steps that would run again: {}", self.steps),
        };
        let lists = [
            ("children that would run again", &self.children),
            ("children that count as failed because their outcome was lost", &lost_children),
            ("events that were lost", &lost.map(|(name, _)| &**name).collect()),
            ("compensations that are not registered until it continues", &undos.collect()),
            ("released compensations that a cancel would run", &released.collect()),
        ];
        let lists = lists.into_iter().filter(|(_, names)| !names.is_empty());
        lists.fold(steps, |all, (what, names)| format!("{all}; {what}: {names}"))
    }
}
