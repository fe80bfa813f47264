//! What history knows and a backup does not (P14.4): the state of a backup is brought up to the rows of
//! the database that has outlived its cluster, before any node begins with it.
//!
//! One rule: a task whose row is newer than the backup leaves the state (`evict`), and unless the row says
//! that it has ended it is made again as the row has it (`remake`). Nothing is replayed, and nothing that
//! has ended is written a second time.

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

/// No number that users see comes this far, and as many again fit into JSON. An epoch is any of both.
const NUMBER_MAX: u64 = 1 << 52;
/// How far a row may be ahead of the cursor: further than any outbox is long.
const AHEAD_MAX: u64 = 1 << 26;

/// Where a history database stands.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Survivor {
    /// Which database.
    pub epoch: u64,
    /// The last change that it holds.
    pub through: u64,
    /// The highest fencing token in it.
    pub token: u64,
}

/// What history has added to a backup.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Recalled {
    /// Tasks that have ended since.
    pub ended: u64,
    /// Unfinished tasks that were accepted since.
    pub accepted: u64,
    /// Unfinished tasks of the backup that have moved on.
    pub changed: u64,
    /// What rows cannot tell, and somebody should look at: a line each.
    pub doubts: Vec<String>,
}

/// A state that is told the rows of history, one after the other.
#[derive(Debug)]
pub struct Recall {
    state: State,
    /// The backup's time.
    taken: Timestamp,
    /// The backup's newest change.
    after: u64,
    /// The newest change that the backup or the database's cursor has.
    level: u64,
    /// The newest change of any row.
    newest: u64,
    remains: Remains,
    ties: Ties,
    /// By serial, so that tasks stand in line as they came.
    plans: BTreeMap<u64, Plan>,
    /// The settings changed after the backup, so its default retention must delete nothing.
    drops_retention: bool,
    told: Recalled,
}

impl Recall {
    /// Begins at `now` with the state of a backup.
    ///
    /// # Errors
    /// The clock is wrong, or the database's numbers are.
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
        // The cursor passes a change that a later one has overtaken, and that one may be lost.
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

    /// Rows with a higher change number are news.
    pub const fn after(&self) -> u64 {
        self.after
    }

    /// From which run on [`Self::task`] needs the runs and attempts of a task; `None`: it needs none.
    pub fn first_run(&self, view: &TaskView) -> Option<RunNumber> {
        let begun = view.last_run.as_ref().is_some_and(|run| run.attempts > 0);
        if view.status.is_terminal() || !(begun || plan::has_runs(view)) {
            return None;
        }
        let schedule = self.state.same_task(view).and_then(|slot| self.state.schedules.at(slot));
        let first = schedule.map(|it| it.live.keys().next().map_or(it.runs, |first| *first));
        Some(RunNumber(first.unwrap_or(1)))
    }

    /// Takes a row of `tasks` in, each id once, with those of its runs and attempts.
    ///
    /// # Errors
    /// No node has written this row.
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
        // A deleted task that is still stopping may have a newer row than the one that has its id.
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

    /// Once all newer rows are in: the tasks that [`Self::look`] must be told of, however old their rows are.
    /// Unfinished runs wait for them, or `retain` may have taken their rows away.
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

    /// Takes in the row of such a task with its latest execution's id, or that it has none.
    pub fn look(&mut self, id: &str, row: Option<&TaskView>) {
        match (row, self.state.find(id)) {
            (Some(row), None) => self.ties.note(row),
            // Its row was deleted, or never written: to run it and to drop it may both be wrong.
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

    /// Takes in what a caller did after the backup, oldest first.
    pub fn act(&mut self, verb: Verb, target: &str, detail: &str) {
        let done = match verb {
            // Upholds S22: a restore lets nobody in again.
            Verb::RevokeToken => self.state.set_pass(target, None, &mut Changes::default()).is_ok(),
            Verb::PauseQueue => self.state.set_valve(target, Some(detail)).is_ok(),
            Verb::ResumeQueue => self.state.set_valve(target, None).is_ok(),
            Verb::UpdateSettings => {
                self.drops_retention = true;
                false
            }
            // Neither a token's hash nor a queue's limits are on record.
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
            // Whoever resumes this one has to say again that nothing is made up for.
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

    /// Notes something that somebody should look at.
    pub fn doubt(&mut self, line: String) {
        self.told.doubts.push(line);
    }

    /// The state as [`State::begin_again`] leaves it, with all that it was told.
    ///
    /// # Errors
    /// The rows make no sound state.
    pub fn finish(mut self, note: &str) -> Result<(State, Recalled), RebornError> {
        let mut state = self.state;
        // A row may be ahead of the cursor (S18), and gives way to a higher number alone.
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

    /// Whoever can write to the database has had his say: a row is held to the bounds of a submit.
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
    /// The slot of this very creation.
    fn same_task(&self, view: &TaskView) -> Option<u32> {
        let slot = self.slot_of(view.id.as_bytes())?;
        (self.slab.at(slot)?.serial == view.serial).then_some(slot)
    }
}

fn wrong(id: &str, why: &str) -> RebornError {
    RebornError::Row(format!("task {id}").into(), Box::from(why))
}
