//! Reconciles a restored backup with a history database that outlived its cluster (P14.4). This
//! runs offline, before any node starts. `source` reads the rows.
//!
//! A task whose row is newer than the backup is removed (`evict`) and, unless the row shows it as
//! finished, rebuilt from the row (`recreate`). Nothing is replayed, and no finished task is
//! written to history again. A task is paused with a warning if its rows leave open whether some
//! work is done (`earlier_runs`, `missing_rows`), or if it would repeat steps (`journals`).
//!
//! This module is frozen: fix its faults, but let a new feature keep the backup's value, with a
//! warning (decision 21).

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::durable::families::families;
use super::durable::restore_durable_runs;
use super::evict::evict;
use super::evict::record_finished_id;
use super::missing_rows::hold_missing;
use super::missing_rows::tasks_stored_by;
use super::prepare::advance_counters;
use super::prepare::pause_and_clear_members;
use super::recreate::recreate;
use super::relink::relink;
use super::{calendars, plan};
use crate::id::{RecordRef, RunNumber, Slot, Token};
use crate::limits;
use crate::seeded_bugs::Bug;
use crate::spec::conditions::KEEP_FOREVER;
use crate::state::access;
use crate::state::durable;
use crate::state::keys;
use crate::state::outbox::{AttemptRow, ChangeRef, HistoryOutbox, RunRow, TaskRow};
use crate::state::restore::durable::DurableRun;
use crate::state::restore::durable::LaterChanges;
use crate::state::restore::evict::OwnedRows;
use crate::state::restore::plan::{TaskPlan, TaskRows};
use crate::state::restore::relink::DependencyLinks;
use crate::state::rows::record::Phase;
use crate::state::view::TaskView;
use crate::state::{AuditAction, Changes, RestoreError, State};
use crate::time::Timestamp;

/// An upper limit for numbers that users see. Twice this value still fits in a JSON number, and an
/// epoch may use that whole range.
const NUMBER_MAX: u64 = 1 << 52;
/// How far a row's change number may be ahead of the cursor. No history backlog is this long.
const AHEAD_MAX: u64 = 1 << 26;
/// How many fencing tokens a deposed leader's uncommitted entries may have used. Its successor
/// issued the same ones.
const TAIL_TOKENS_MAX: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HistoryPosition {
    /// The number that identifies this database (P9.2).
    pub epoch: u64,
    /// The last change number that the database holds.
    pub through: u64,
    /// The highest fencing token in the database.
    pub token: u64,
}

/// What reconciliation added to a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReconcileReport {
    /// Tasks that finished after the backup.
    pub finished: u64,
    /// Unfinished tasks that were accepted after the backup.
    pub accepted: u64,
    /// Unfinished tasks of the backup that changed after it.
    pub changed: u64,
    /// Cases that the rows cannot settle and that an operator should check, one line each.
    pub warnings: Vec<String>,
    /// A change number that no row has. It stands for the lost changes in `dtask_gaps`.
    pub gap: u64,
}

/// Updates the state of a backup with history rows, one row at a time.
#[derive(Debug)]
pub struct Reconciler {
    pub(super) state: State,
    /// The time of the newest change that is known to be restored.
    pub(super) recovery_point: Timestamp,
    /// The last change number that the database holds.
    pub(super) through: u64,
    /// No attempt that started after the backup has a lower fencing token.
    pub(super) first_token: Token,
    /// The newest change number in the backup.
    pub(super) after: u64,
    /// The newer of the backup's change number and the database's cursor.
    pub(super) base_change: u64,
    /// The newest change number of any row.
    pub(super) newest: u64,
    pub(super) owned: OwnedRows,
    pub(super) links: DependencyLinks,
    /// Keyed by serial, so that tasks are queued in their original order.
    pub(super) plans: BTreeMap<u64, TaskPlan>,
    /// The tasks of the backup whose rows are still to be looked for, and those that have none.
    pub(super) expected: Vec<RecordRef>,
    pub(super) missing: Vec<RecordRef>,
    /// The tasks whose backfill was started or stopped after the backup.
    pub(super) backfilled: BTreeSet<Box<str>>,
    /// The settings changed after the backup, so the default retention since then is unknown.
    pub(super) settings_changed: bool,
    /// The runs that waited for their key in the backup. Evicting the key's holder queues them.
    pub(super) behind_keys: BTreeSet<Slot>,
    /// The runs that have children in the backup, or whose journals changed after it.
    pub(super) journals: BTreeMap<DurableRun, LaterChanges>,
    /// The tasks that the backup's feature level cannot run.
    pub(super) unsupported: Vec<Box<str>>,
    pub(super) report: ReconcileReport,
}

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
        let (after, stored, recovery_point) = (state.changes(), state.stored(), state.at());
        let first_token = Token(state.meta.next_token.saturating_sub(TAIL_TOKENS_MAX));
        let expected = tasks_stored_by(&state, position.through);
        advance_counters(&mut state, now)?;
        state.meta.next_token = state.meta.next_token.max(position.token + 1);
        state.meta.epoch = position.epoch;
        while state.stored() < position.through.min(after) {
            let done = state.history_stored(position.epoch, position.through.min(after), after);
            done.map_err(|refusal| RestoreError::Entry(format!("{refusal:?}")))?;
        }
        if position.through > after {
            state.outbox = HistoryOutbox::after(position.through);
        }
        let base_change = state.changes();
        // The cursor skips a change that a later one superseded, and the later one may be lost.
        let passed = stored + 1..=position.through;
        for slot in state.records.slab().slots() {
            let record = state.records.get(slot);
            if record.is_some_and(|it| !it.is_done() && passed.contains(&it.change)) {
                state.edit(slot).touch();
            }
        }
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
            journals: families(&state),
            unsupported: Vec::new(),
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
        let begun = view.last_run.as_ref().is_some_and(|run| run.attempts > 0);
        if view.status.is_terminal() || !(begun || plan::has_runs(view)) {
            return None;
        }
        let schedule =
            same_task(&self.state, view).and_then(|slot| self.state.records.series(slot));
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
        mut row: TaskRow,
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
        let runs_at = runs.iter().map(|it| (it.number, it.view.finished_at.or(it.view.started_at)));
        for (number, at) in runs_at.chain([(row.number, Some(row.view.updated_at))]) {
            if number <= self.through {
                self.recovery_point = self.recovery_point.max(at.unwrap_or_default());
            }
        }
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
            let is_recent = row.view.updated_at + limits::DEDUP_WINDOW > self.state.meta.at;
            if known.is_some() || is_recent {
                record_finished_id(&mut self.state, &row)
                    .map_err(|reason| invalid_row(&id, reason))?;
            }
        } else {
            self.check_durable_level(&mut row.view);
            self.check_calendar_level(&mut row.view);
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

    /// Replays an audit entry from after the backup. Call it in order, oldest first, and before
    /// [`Self::add_task`].
    pub(crate) fn add_audit_entry(
        &mut self,
        at: Timestamp,
        verb: AuditAction,
        target: &str,
        detail: &str,
    ) {
        self.recovery_point = self.recovery_point.max(at);
        let done = match verb {
            // Upholds S22: a restore does not revive a revoked token.
            AuditAction::RevokeToken => {
                access::set_grant(&mut self.state, target, None, &mut Changes::default()).is_ok()
            }
            // The new secret is unknown, and the old one may have leaked.
            AuditAction::RotateToken => {
                if self.state.grants().get(target).is_some_and(|it| *it.fingerprint() != *detail)
                    && access::set_grant(&mut self.state, target, None, &mut Changes::default())
                        .is_ok()
                {
                    self.warn(format!(
                        "access token {target} was rotated after the backup and is now revoked; \
                         create it again"
                    ));
                }
                true
            }
            AuditAction::PauseQueue => self.state.set_queue_pause(target, Some(detail)).is_ok(),
            AuditAction::ResumeQueue => self.state.set_queue_pause(target, None).is_ok(),
            AuditAction::UpdateSettings => {
                self.settings_changed = true;
                false
            }
            AuditAction::Backfill => {
                self.backfilled.insert(target.into());
                true
            }
            // The audit log does not have a token's hash, a queue's limits or a calendar's dates.
            AuditAction::CreateToken
            | AuditAction::SetCalendar
            | AuditAction::DeleteCalendar
            | AuditAction::LimitQueue => false,
            AuditAction::Submit
            | AuditAction::Update
            | AuditAction::Pause
            | AuditAction::Resume
            | AuditAction::Cancel
            | AuditAction::Trigger
            | AuditAction::Retry
            | AuditAction::Delete
            | AuditAction::Erase
            | AuditAction::SendEvent
            | AuditAction::MoveFire
            | AuditAction::Login
            | AuditAction::PauseCluster => true,
            // The operator must repeat the choice to skip missed fire times.
            AuditAction::ResumeCluster => {
                if !detail.is_empty() {
                    let doubt = "the cluster was resumed with --missed skip after the backup; pass \
                         --missed skip again when you resume it, or the remaining missed fire \
                         times will run";
                    self.warn(doubt.into());
                }
                true
            }
        };
        if !done {
            self.warn(format!(
                "the action `{} {target}` happened after the backup and was not restored; repeat \
                 it",
                verb.name()
            ));
        }
    }

    pub(crate) fn warn(&mut self, line: String) {
        self.report.warnings.push(line);
    }

    /// Returns the reconciled state, paused as by [`State::restore`], and the report. Fails if the
    /// rows do not form a consistent state.
    pub fn finish(mut self, note: &str) -> Result<(State, ReconcileReport), RestoreError> {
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
        relink(&mut state, &self.links, &mut self.report.warnings);
        for task in self.missing {
            hold_missing(&mut state, task, &mut self.report.warnings);
        }
        for id in &self.unsupported {
            if let Some(task) = state.find(id) {
                // It is refused only if the task has already finished.
                state.cancel(task, &mut Changes::default()).ok();
                keys::promote_touched_keys(&mut state);
            }
        }
        restore_durable_runs(&mut state, &journals, &self.links, &mut self.report.warnings);
        self.report.warnings.extend(calendars::missing(&state));
        if self.settings_changed && state.settings().is_some_and(|row| row.retention().is_some()) {
            state.cluster.edit_settings(|row| row.values.retain_ms = KEEP_FOREVER);
            let doubt = "the settings changed after the backup, so its default retention is turned \
                         off; set it again with `dtask cluster settings --retain DURATION`";
            self.report.warnings.push(doubt.into());
        }
        if self.settings_changed
            && state.settings().is_some_and(|row| row.audit_retention_ms().is_some())
        {
            state.cluster.edit_settings(|row| row.values.retain_audit_ms = KEEP_FOREVER);
            let doubt = "the settings changed after the backup, so its retention of the audit log is \
                         turned off; set it again with `dtask cluster settings --retain-audit DURATION`";
            self.report.warnings.push(doubt.into());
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
        if view.priority > 9 || !view.is_bounded() {
            return Err("the priority or payload size is out of range");
        }
        if view.serial >= NUMBER_MAX || *number > self.base_change + AHEAD_MAX {
            return Err("the incarnation or change number is too large");
        }
        Ok(())
    }
}

/// The slot of the task with the same id and incarnation.
pub(super) fn same_task(state: &State, view: &TaskView) -> Option<Slot> {
    let slot = state.slot_of(view.id.as_bytes())?;
    (state.records.require(slot)?.serial == view.serial).then_some(slot)
}

fn invalid_row(id: &str, reason: &str) -> RestoreError {
    RestoreError::Row(format!("task {id}").into(), Box::from(reason))
}
