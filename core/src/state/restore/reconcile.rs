//! The steps of a reconciliation that change the state's tasks (P14.4): its beginning, the merge of
//! each task's row, and its end. The parent module lists all phases, and `source` reads the rows.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use super::durable::{LaterChanges, restore_durable_runs};
use super::evict::{OwnedRows, evict, record_finished_id};
use super::identity::same_task;
use super::links::DependencyLinks;
use super::missing_rows::{hold_missing, tasks_stored_by};
use super::plan::{self, TaskRows};
use super::prepare::{RestoreError, advance_counters, pause_and_clear_members};
use super::recreate::recreate;
use super::relink::relink;
use super::{HistoryPosition, ReconcileReport, Reconciler, RestoreWarning, WarningKind, calendars};
use crate::id::{RunNumber, Slot, Token};
use crate::limits;
use crate::seeded_bugs::Bug;
use crate::spec::conditions::KEEP_FOREVER;
use crate::state::outbox::{AttemptRow, ChangeRef, HistoryOutbox, RunRow, TaskRow};
use crate::state::rows::record::Phase;
use crate::state::view::TaskView;
use crate::state::{State, durable, keys};
use crate::time::Timestamp;

/// An upper limit for numbers that users see. Twice this value still fits in a JSON number, and an
/// epoch may use that whole range.
const NUMBER_MAX: u64 = 1 << 52;
/// How far a row's change number may be ahead of the cursor. No history backlog is this long.
const AHEAD_MAX: u64 = 1 << 26;
/// How many fencing tokens a deposed leader's uncommitted entries may have used. Its successor
/// issued the same ones.
const TAIL_TOKENS_MAX: u64 = 1 << 20;

impl Reconciler {
    /// Starts from the state of a backup at time `now`. Fails if the clock is earlier than the
    /// backup, or if the database's numbers are out of range.
    pub(crate) fn begin(
        mut state: State,
        position: HistoryPosition,
        now: Timestamp,
    ) -> Result<Self, RestoreError> {
        if (position.epoch / 2).max(position.through).max(position.token) >= NUMBER_MAX {
            return Err(RestoreError::Row("dtask_cursor".into(), "a number is too large".into()));
        }
        // These describe the backup, so read them before its counters and its cursor move.
        let (after, stored, recovery_point) = (state.changes(), state.stored(), state.at());
        let first_token = Token(state.meta.next_token.saturating_sub(TAIL_TOKENS_MAX));
        let expected = tasks_stored_by(&state, position.through);
        advance_counters(&mut state, now)?;
        adopt_position(&mut state, position, after)?;
        let base_change = state.changes();
        rewrite_unfinished(&mut state, stored + 1..=position.through);
        let (owned, plans, report) =
            (OwnedRows::of(&state), BTreeMap::new(), ReconcileReport::default());
        let is_behind_key = |slot: &Slot| {
            state.records.get(*slot).is_some_and(|it| matches!(it.phase, Phase::BehindKey))
        };
        Ok(Self {
            behind_keys: state.records.slab().slots().filter(is_behind_key).collect(),
            links: DependencyLinks::of(&state),
            expected,
            missing: Vec::new(),
            backfilled: BTreeSet::new(),
            settings_changed: false,
            journals: LaterChanges::of_backup(&state),
            state,
            recovery_point,
            through: position.through,
            first_token,
            after,
            base_change,
            newest: base_change,
            owned,
            plans,
            report,
        })
    }

    /// The time after which changes are lost: that of the backup, or of the newest change added so
    /// far. Rows ahead of the cursor do not count, because changes before them are missing.
    pub const fn recovery_point(&self) -> Timestamp {
        self.recovery_point
    }

    /// The first run whose row [`Self::add_task`] needs, if any.
    pub(crate) fn first_run(&self, view: &TaskView) -> Option<RunNumber> {
        // A one-off task that has not started has nothing that its own row lacks.
        let begun = view.last_run.as_ref().is_some_and(|run| run.attempts > 0);
        if view.status.is_terminal() || !(begun || plan::has_runs(view)) {
            return None;
        }
        let schedule =
            same_task(&self.state, view).and_then(|slot| self.state.records.series(slot));
        // The runs before the backup's oldest unfinished one cannot have changed since.
        let first = schedule.map(|it| it.live.keys().next().map_or(it.runs, |first| *first));
        Some(RunNumber(first.unwrap_or(1)))
    }

    /// The runs whose attempts [`Self::add_task`] needs, each with its known number of attempts. A
    /// run other than the latest can have more, from [`Self::first_token`] on.
    pub(crate) fn unfinished_runs(
        &self,
        view: &TaskView,
        runs: &[RunRow],
    ) -> Vec<(RunNumber, u16)> {
        let known = self.known_runs(view, runs).into_values();
        known.filter(|run| !run.status.is_terminal()).map(|run| (run.run, run.attempts)).collect()
    }

    /// Adds a row of `tasks` with its runs and attempts. Call it once for each id. Fails if the row
    /// has values that no node writes.
    pub(crate) fn add_task(
        &mut self,
        row: TaskRow,
        runs: &[RunRow],
        attempts: &[AttemptRow],
    ) -> Result<(), RestoreError> {
        let (id, serial) = (row.view.id.clone(), row.view.serial);
        let held = self.state.slot_of(id.as_bytes());
        let record = held.and_then(|slot| self.state.records.require(slot));
        let known =
            record.map(|it| it.serial).or(self.state.finished_task(&id).map(|it| it.serial));
        // A deleted task that is still stopping may have a newer row than its id's new owner.
        if row.number <= self.after || known.is_some_and(|known| known > serial) {
            return Ok(());
        }
        self.check(&row).map_err(|reason| invalid_row(&id, reason))?;
        self.newest = self.newest.max(row.number);
        self.state.meta.next_serial = self.state.meta.next_serial.max(serial + 1);
        self.links.note(&row.view);
        self.advance_recovery_point(&row, runs);
        // Eviction bypasses `finish`, which would update the list of failed compensations.
        let status = (!row.deleted).then_some(row.view.status);
        durable::record_compensation(
            &mut self.state,
            &id,
            &row.view.profile,
            status,
            row.view.updated_at,
        );
        if row.view.status.is_terminal() {
            self.report.finished += 1;
            if Bug::RestoreRerunsFinishedTask.is_on() && held.is_some() {
                return Ok(());
            }
            evict(&mut self.state, held, &mut self.owned);
            // A submit can be resent only within the dedup window. An id that the backup knows must
            // get its new outcome, however old that is.
            let is_recent = row.view.updated_at + limits::DEDUP_WINDOW > self.state.meta.at;
            if known.is_some() || is_recent {
                record_finished_id(&mut self.state, &row)
                    .map_err(|reason| invalid_row(&id, reason))?;
            }
        } else {
            // The plan reads the backup's version of the task, so it comes before the eviction.
            let plan = self.plan(TaskRows { row, runs, attempts });
            let plan = plan.map_err(|reason| invalid_row(&id, reason))?;
            self.report.changed += u64::from(known == Some(serial));
            self.report.accepted += u64::from(known != Some(serial));
            evict(&mut self.state, held, &mut self.owned);
            if self.plans.insert(serial, plan).is_some() {
                return Err(invalid_row(&id, "another task has the same incarnation number"));
            }
        }
        Ok(())
    }

    /// Counts the times of a task's row and its runs' rows, unless they are ahead of the cursor.
    fn advance_recovery_point(&mut self, row: &TaskRow, runs: &[RunRow]) {
        let runs_at = runs.iter().map(|it| (it.number, it.view.finished_at.or(it.view.started_at)));
        for (number, at) in runs_at.chain([(row.number, Some(row.view.updated_at))]) {
            if number <= self.through {
                self.recovery_point = self.recovery_point.max(at.unwrap_or_default());
            }
        }
    }

    /// After all newer rows are added, returns the ids to pass to [`Self::add_lookup`], however old
    /// their rows are. Unfinished runs depend on them.
    pub(crate) fn wanted(&self) -> BTreeSet<Box<str>> {
        let state = &self.state;
        let held = state.records.slab().slots().filter_map(|slot| {
            let task = state.records.get(slot).filter(|it| !it.is_done())?.reference(slot);
            state.profile_of(task).filter(|it| !it.is_plain()).and_then(|_| state.task_brief(task))
        });
        let mut wanted: BTreeSet<_> = held.flat_map(|task| self.links.awaited_by(&task)).collect();
        wanted.extend(self.plans.values().flat_map(|plan| self.links.awaited_by(&plan.row.view)));
        wanted
    }

    /// Adds the row of a wanted task, with its latest execution id.
    pub(crate) fn add_lookup(&mut self, row: &TaskView) {
        if self.state.find(&row.id).is_none() {
            self.links.note(row);
        }
    }

    /// Returns the reconciled state, paused as by [`State::restore`], and the report. Fails if the
    /// rows do not form a consistent state.
    pub fn finish(mut self, note: &str) -> Result<(State, ReconcileReport), RestoreError> {
        // This reads the plans, and the slots of the backup, so it comes before recreation.
        let journals = self.take_journals();
        let mut state = self.state;
        // A row may be ahead of the cursor (S18), and only a higher change number overwrites it.
        while state.changes() < self.newest {
            state.outbox.push(ChangeRef::Superseded);
        }
        self.report.gap = state.outbox.push(ChangeRef::Superseded);
        for plan in self.plans.into_values() {
            recreate(&mut state, &plan).map_err(|reason| invalid_row(&plan.row.view.id, reason))?;
            keys::promote_touched_keys(&mut state);
        }
        // A dependency can name any task, so all must exist first.
        relink(&mut state, &self.links, &mut self.report.warnings);
        for task in self.missing {
            hold_missing(&mut state, task, &mut self.report.warnings);
        }
        // This needs the journals, which `relink` has put back.
        restore_durable_runs(&mut state, &journals, &self.links, &mut self.report.warnings);
        self.report.warnings.extend(calendars::missing(&state));
        if self.settings_changed {
            turn_off_retention(&mut state, &mut self.report.warnings);
        }
        state.records.rehash_touched();
        pause_and_clear_members(&mut state, note)?;
        state
            .check_consistency()
            .map_err(|reason| RestoreError::Row("the restored data".into(), reason.into()))?;
        Ok((state, self.report))
    }

    /// Checks a row against the limits of a submit, since other programs can write to the database.
    fn check(&self, TaskRow { number, view, .. }: &TaskRow) -> Result<(), &'static str> {
        State::check_names(&view.id, &view.name).map_err(|_| "the id or name is too long")?;
        if view.priority > limits::PRIORITY_MAX || !view.is_bounded() {
            return Err("the priority or payload size is out of range");
        }
        if view.serial >= NUMBER_MAX || *number > self.base_change + AHEAD_MAX {
            return Err("the incarnation or change number is too large");
        }
        Ok(())
    }
}

/// Continues the database's epoch, fencing tokens and change numbers, and drops the part of the
/// history backlog that it has stored. `after` is the newest change number in the backup.
fn adopt_position(
    state: &mut State,
    position: HistoryPosition,
    after: u64,
) -> Result<(), RestoreError> {
    state.meta.next_token = state.meta.next_token.max(position.token + 1);
    state.meta.epoch = position.epoch;
    // One call stores a limited number of changes.
    while state.stored() < position.through.min(after) {
        let done = state.history_stored(position.epoch, position.through.min(after), after);
        done.map_err(|refusal| RestoreError::Entry(format!("{refusal:?}")))?;
    }
    if position.through > after {
        state.outbox = HistoryOutbox::after(position.through);
    }
    Ok(())
}

/// Writes the unfinished records whose latest change is in `passed` to history again. The cursor
/// skips a change that a later one superseded, and the later one may be lost.
fn rewrite_unfinished(state: &mut State, passed: RangeInclusive<u64>) {
    for slot in state.records.slab().slots() {
        let record = state.records.get(slot);
        if record.is_some_and(|it| !it.is_done() && passed.contains(&it.change)) {
            state.edit(slot).touch();
        }
    }
}

/// Turns off the backup's retention periods after the settings have changed. A period may have been
/// extended since, and the old one would then delete rows that the operator wants to keep.
fn turn_off_retention(state: &mut State, warnings: &mut Vec<RestoreWarning>) {
    if state.settings().is_some_and(|row| row.retention().is_some()) {
        state.cluster.edit_settings(|row| row.values.retain_ms = KEEP_FOREVER);
        let doubt = "the settings changed after the backup, so its default retention is turned \
                     off; set it again with `dtask cluster settings --retain DURATION`";
        warnings.push(WarningKind::RetentionOff.about_cluster(doubt));
    }
    if state.settings().is_some_and(|row| row.audit_retention_ms().is_some()) {
        state.cluster.edit_settings(|row| row.values.retain_audit_ms = KEEP_FOREVER);
        let doubt = "the settings changed after the backup, so its retention of the audit log is \
                     turned off; set it again with \
                     `dtask cluster settings --retain-audit DURATION`";
        warnings.push(WarningKind::RetentionOff.about_cluster(doubt));
    }
}

fn invalid_row(id: &str, reason: &str) -> RestoreError {
    RestoreError::Row(format!("task {id}").into(), Box::from(reason))
}
