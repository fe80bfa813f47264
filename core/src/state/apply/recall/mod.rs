//! Reconciles a restored backup with a history database that outlived its cluster (P14.4). This
//! runs offline, before any node starts.
//!
//! A task whose row is newer than the backup is removed (`evict`) and, unless the row shows it as
//! finished, rebuilt from the row (`recreate`). Nothing is replayed, and no finished task is
//! written to history again.

mod evict;
mod plan;
mod rejoin;
mod remake;
mod tail;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use self::evict::Remains;
use self::plan::Plan;
use self::rejoin::Ties;
pub use self::tail::Tail;
use crate::id::RunNumber;
use crate::limits;
use crate::seeded_bugs::Bug;
use crate::spec::conditions::KEEP_FOREVER;
use crate::state::outbox::{AttemptRow, Change, HistoryOutbox, RunRow, TaskRow};
use crate::state::view::TaskView;
use crate::state::{Changes, RebornError, State, Verb};
use crate::stored_text;
use crate::time::Timestamp;

/// An upper limit for numbers that users see. Twice this value still fits in a JSON number, and an
/// epoch may use that whole range.
const NUMBER_MAX: u64 = 1 << 52;
/// How far a row's change number may be ahead of the cursor. No history backlog is this long.
const AHEAD_MAX: u64 = 1 << 26;

/// The position of the history database that a restore reconciles with.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Survivor {
    /// The number that identifies this database (P9.2).
    pub epoch: u64,
    /// The last change number that the database holds.
    pub through: u64,
    /// The highest fencing token in the database.
    pub token: u64,
}

/// What reconciliation added to a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recalled {
    /// Tasks that finished after the backup.
    pub ended: u64,
    /// Unfinished tasks that were accepted after the backup.
    pub accepted: u64,
    /// Unfinished tasks of the backup that changed after it.
    pub changed: u64,
    /// Cases that the rows cannot settle and that an operator should check, one line each.
    pub doubts: Vec<String>,
}

/// Updates the state of a backup with history rows, one row at a time.
#[derive(Debug)]
pub struct Recall {
    state: State,
    /// When the backup was taken.
    taken: Timestamp,
    /// The newest change number in the backup.
    after: u64,
    /// The newer of the backup's change number and the database's cursor.
    level: u64,
    /// The newest change number of any row.
    newest: u64,
    remains: Remains,
    ties: Ties,
    /// Keyed by serial, so that tasks are queued in their original order.
    plans: BTreeMap<u64, Plan>,
    /// The settings changed after the backup, so its default retention must delete nothing.
    drops_retention: bool,
    told: Recalled,
}

impl Recall {
    /// Starts from the state of a backup at time `now`.
    ///
    /// # Errors
    ///
    /// The clock is earlier than the backup, or the database's numbers are out of range.
    pub fn begin(mut state: State, found: Survivor, now: Timestamp) -> Result<Self, RebornError> {
        if (found.epoch / 2).max(found.through).max(found.token) >= NUMBER_MAX {
            return Err(RebornError::Row("dtask_cursor".into(), "a number is too large".into()));
        }
        let (after, stored, taken) = (state.changes(), state.stored(), state.at());
        state.leap(now)?;
        state.meta.next_token = state.meta.next_token.max(found.token + 1);
        state.meta.epoch = found.epoch;
        while state.stored() < found.through.min(after) {
            let done = state.history_stored(found.epoch, found.through.min(after), after);
            done.map_err(|refusal| RebornError::Entry(format!("{refusal:?}")))?;
        }
        if found.through > after {
            state.outbox = HistoryOutbox::after(found.through);
        }
        let level = state.changes();
        // The cursor skips a change that a later one superseded, and the later one may be lost.
        let passed = stored + 1..=found.through;
        for slot in 0..state.slab.end() {
            if state.slab.at(slot).is_some_and(|it| !it.is_done() && passed.contains(&it.change)) {
                state.touch(slot);
            }
        }
        let (remains, plans, told) = (Remains::of(&state), BTreeMap::new(), Recalled::default());
        Ok(Self {
            ties: Ties::of(&state),
            drops_retention: false,
            state,
            taken,
            after,
            level,
            newest: level,
            remains,
            plans,
            told,
        })
    }

    /// Rows with a higher change number are newer than the backup.
    pub const fn after(&self) -> u64 {
        self.after
    }

    /// The first run whose run and attempt rows [`Self::add_task`] needs, if any.
    pub fn first_run(&self, view: &TaskView) -> Option<RunNumber> {
        let begun = view.last_run.as_ref().is_some_and(|run| run.attempts > 0);
        if view.status.is_terminal() || !(begun || plan::has_runs(view)) {
            return None;
        }
        let schedule = self.state.same_task(view).and_then(|slot| self.state.schedules.at(slot));
        let first = schedule.map(|it| it.live.keys().next().map_or(it.runs, |first| *first));
        Some(RunNumber(first.unwrap_or(1)))
    }

    /// Adds a row of `tasks` with its runs and attempts. Call it once for each id.
    ///
    /// # Errors
    ///
    /// The row has values that no node writes.
    pub fn task(
        &mut self,
        row: TaskRow,
        runs: &[RunRow],
        attempts: &[AttemptRow],
    ) -> Result<(), RebornError> {
        let (id, serial) = (row.view.id.clone(), row.view.serial);
        let held = self.state.slot_of(id.as_bytes());
        let record = held.and_then(|slot| self.state.slab.at(slot));
        let known = record.map(|it| it.serial).or(self.state.ended(&id).map(|it| it.serial));
        // A deleted task that is still stopping may have a newer row than its id's new owner.
        if row.number <= self.after || known.is_some_and(|known| known > serial) {
            return Ok(());
        }
        self.check(&row).map_err(|why| wrong(&id, why))?;
        self.newest = self.newest.max(row.number);
        self.state.meta.next_serial = self.state.meta.next_serial.max(serial + 1);
        self.ties.note(&row.view);
        if row.view.status.is_terminal() {
            self.told.ended += 1;
            if Bug::RestoreRerunsFinishedTask.is_on() && held.is_some() {
                return Ok(());
            }
            self.state.evict(held, &mut self.remains);
            let lately = row.view.updated_at + limits::DEDUP_WINDOW > self.state.meta.at;
            if known.is_some() || lately {
                self.state.note_end(&row).map_err(|why| wrong(&id, why))?;
            }
        } else {
            let plan =
                Plan::of(&self.state, row, (runs, self.after), attempts, &mut self.told.doubts);
            let plan = plan.map_err(|why| wrong(&id, why))?;
            self.told.changed += u64::from(known == Some(serial));
            self.told.accepted += u64::from(known != Some(serial));
            self.state.evict(held, &mut self.remains);
            if self.plans.insert(serial, plan).is_some() {
                return Err(wrong(&id, "another task has the same incarnation number"));
            }
        }
        Ok(())
    }

    /// After all newer rows are added, returns the ids to pass to [`Self::add_lookup`], however old
    /// their rows are. Unfinished runs depend on them, or retention may have deleted their rows.
    pub fn wanted(&self) -> BTreeSet<Box<str>> {
        let state = &self.state;
        let held = (0..state.slab.end()).filter_map(|slot| {
            let task = state.slab.at(slot).filter(|it| !it.is_done())?.named(slot);
            state.profile_of(task).filter(|it| !it.is_plain()).and_then(|_| state.task_brief(task))
        });
        let mut wanted = BTreeSet::new();
        for task in held {
            wanted.extend(self.ties.awaited_by(&task));
            wanted.extend(plan::outlives(state, &task, self.taken).then_some(task.id));
        }
        wanted.extend(self.plans.values().flat_map(|plan| self.ties.awaited_by(&plan.row.view)));
        wanted
    }

    /// Adds the row of a wanted task with its latest execution id, or `None` if it has no row.
    pub fn look(&mut self, id: &str, row: Option<&TaskView>) {
        match (row, self.state.find(id)) {
            (Some(row), None) => self.ties.note(row),
            // The row was deleted or never written, so it is unknown whether to run the task.
            (None, Some(task)) => {
                let view = self.state.task_brief(task);
                let note = stored_text::RESTORED_WITHOUT_ROW;
                if view.is_some_and(|view| plan::outlives(&self.state, &view, self.taken))
                    && self.state.pause(task, note, &mut Changes::default()).is_ok()
                {
                    self.state.settle_keys();
                    self.doubt(format!("task {id}: {}", stored_text::display(note)));
                }
            }
            (Some(_), Some(_)) | (None, None) => {}
        }
    }

    /// Replays an audit entry from after the backup. Call it in order, oldest first.
    pub fn act(&mut self, verb: Verb, target: &str, detail: &str) {
        let done = match verb {
            // Upholds S22: a restore does not revive a revoked token.
            Verb::RevokeToken => self.state.set_pass(target, None, &mut Changes::default()).is_ok(),
            Verb::PauseQueue => self.state.set_valve(target, Some(detail)).is_ok(),
            Verb::ResumeQueue => self.state.set_valve(target, None).is_ok(),
            Verb::UpdateSettings => {
                self.drops_retention = true;
                false
            }
            // The audit log has neither the token's hash nor the queue's limits.
            Verb::CreateToken | Verb::LimitQueue => false,
            Verb::Submit
            | Verb::Update
            | Verb::Pause
            | Verb::Resume
            | Verb::Cancel
            | Verb::Trigger
            | Verb::Retry
            | Verb::Backfill
            | Verb::Delete
            | Verb::PauseCluster => true,
            // The operator must repeat the choice to skip missed fire times.
            Verb::ResumeCluster => {
                if !detail.is_empty() {
                    let doubt = "the cluster was resumed with --missed skip after the backup; pass \
                         --missed skip again when you resume it, or the remaining missed fire \
                         times will run";
                    self.doubt(doubt.into());
                }
                true
            }
        };
        if !done {
            self.doubt(format!(
                "the action `{} {target}` happened after the backup and was not restored; repeat \
                 it",
                verb.name()
            ));
        }
    }

    /// Adds a warning for the operator to the report.
    pub fn doubt(&mut self, line: String) {
        self.told.doubts.push(line);
    }

    /// Returns the reconciled state, paused as by [`State::restore`], and the report.
    ///
    /// # Errors
    ///
    /// The rows do not form a consistent state.
    pub fn finish(mut self, note: &str) -> Result<(State, Recalled), RebornError> {
        let mut state = self.state;
        // A row may be ahead of the cursor (S18), and only a higher change number overwrites it.
        while state.changes() < self.newest {
            state.outbox.push(Change::Passed);
        }
        for plan in self.plans.into_values() {
            state.remake(&plan).map_err(|why| wrong(&plan.row.view.id, why))?;
            state.settle_keys();
        }
        state.rejoin(&self.ties, &mut self.told.doubts);
        if self.drops_retention && state.settings().is_some_and(|row| row.retention().is_some()) {
            state.edit_settings(|row| row.values.retain_ms = KEEP_FOREVER);
            let doubt = "the settings changed after the backup, so its default retention is turned \
                         off; set it again with `dtask cluster settings --retain DURATION`";
            self.told.doubts.push(doubt.into());
        }
        state.settle();
        state.stand_still(note)?;
        state.audit().map_err(|why| RebornError::Row("the restored data".into(), why.into()))?;
        Ok((state, self.told))
    }

    /// Checks a row against the limits of a submit, since other programs can write to the database.
    fn check(&self, TaskRow { number, view, .. }: &TaskRow) -> Result<(), &'static str> {
        State::check_names(&view.id, &view.name).map_err(|_| "the id or name is too long")?;
        if view.priority > 9 || !view.is_bounded() {
            return Err("the priority or payload size is out of range");
        }
        if view.serial >= NUMBER_MAX || *number > self.level + AHEAD_MAX {
            return Err("the incarnation or change number is too large");
        }
        Ok(())
    }
}

impl State {
    /// The slot of the task with the same id and incarnation.
    fn same_task(&self, view: &TaskView) -> Option<u32> {
        let slot = self.slot_of(view.id.as_bytes())?;
        (self.slab.at(slot)?.serial == view.serial).then_some(slot)
    }
}

fn wrong(id: &str, why: &str) -> RebornError {
    RebornError::Row(format!("task {id}").into(), Box::from(why))
}
