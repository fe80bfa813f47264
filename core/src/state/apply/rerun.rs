//! Reruns of finished tasks, including archived tasks, which only the history database has (P8.5).
//! A finished run never changes (S13): the task is reactivated, and the new run gets a new record.

use crate::id::{RecordRef, RunNumber, Slot};
use crate::invariant::Assume;
use crate::limits;
use crate::spec::role::Role;
use crate::state::changes::Changes;
use crate::state::command::durable::copy;
use crate::state::entry_profiles::EntryProfiles;
use crate::state::index::table::id_hash;
use crate::state::rows::record::{PackedBody, Phase, Record, flag};
use crate::state::rows::schedules::RunSeries;
use crate::state::schedules::NewRun;
use crate::state::view::{RunCause, RunView, TaskStatus};
use crate::state::{
    Applied, ArchivedTaskRef, Refusal, Rerun, RerunKind, State, keys, schedules, workflows,
};

/// What a run's record keeps of its attempts. A run that was loaded from history has the default.
#[derive(Clone, Copy, Default)]
struct PastAttempts {
    /// The fencing token of the newest attempt in memory, or 0.
    last_token: u64,
    failures: u16,
}

impl State {
    /// Applies a trigger or a manual retry. A repeated request id changes nothing (P8.3).
    pub(super) fn rerun(
        &mut self,
        target: RecordRef,
        rerun: Rerun<'_>,
        changes: &mut Changes,
    ) -> Result<Applied, Refusal> {
        if let Some(answer) = self.repeated_request(rerun.key) {
            return answer;
        }
        // Only a new run counts against the quota. Starting an existing run early does not.
        if let (slot, Phase::Done(_) | Phase::Scheduled, flags) = self.locate(target)?
            && flags & (flag::RUN | flag::DELETED) == 0
            && schedules::only_run(self, slot).is_none()
        {
            self.check_quota_of(slot)?;
        }
        self.trigger_and_record(target, rerun, changes)
    }

    fn trigger_and_record(
        &mut self,
        target: RecordRef,
        rerun: Rerun<'_>,
        changes: &mut Changes,
    ) -> Result<Applied, Refusal> {
        let answer = schedules::trigger(self, target, &rerun, changes)?;
        self.remember_request(rerun.key);
        Ok(answer)
    }

    pub(super) fn rerun_archived(
        &mut self,
        archived: &ArchivedTaskRef<'_>,
        rerun: Rerun<'_>,
        table: &mut EntryProfiles<'_>,
        changes: &mut Changes,
    ) -> Result<Applied, Refusal> {
        if let Some(answer) = self.repeated_request(rerun.key) {
            return answer;
        }
        // Check the quota before loading the task, because the task itself may fill its namespace.
        let profile = table.resolve(self, archived.profile)?;
        self.check_quota(profile)?;
        if self.slot_of(archived.id.as_bytes()).is_none() {
            keys::check_unique_key_is_free(self, archived.id, profile)?;
            workflows::check_upstreams_exist(self, profile, archived.last_run.as_ref(), &rerun)?;
        }
        let target = self.load_archived(archived, Some(&rerun), table)?;
        self.trigger_and_record(target, rerun, changes)
    }

    /// Loads an archived task into memory in its finished state, unless it is already there. Loads
    /// nothing if `rerun` would be refused.
    pub(in crate::state) fn load_archived(
        &mut self,
        archived: &ArchivedTaskRef<'_>,
        rerun: Option<&Rerun<'_>>,
        table: &mut EntryProfiles<'_>,
    ) -> Result<RecordRef, Refusal> {
        let slot = match self.slot_of(archived.id.as_bytes()) {
            Some(slot) => slot,
            None => {
                self.check_archived(archived, rerun)?;
                self.insert_archived(archived, table)?
            }
        };
        let target = self.records.reference(slot);
        // Upholds S9: the id may belong to another incarnation by now.
        if target.serial == archived.serial { Ok(target) } else { Err(Refusal::Stale) }
    }

    /// Refuses a command that was planned on another incarnation (S9), or that would be refused
    /// after the task is loaded (P2.2).
    fn check_archived(
        &self,
        archived: &ArchivedTaskRef<'_>,
        rerun: Option<&Rerun<'_>>,
    ) -> Result<(), Refusal> {
        if archived.serial.0 >= self.meta.next_serial {
            return Err(Refusal::Stale);
        }
        // Upholds S13: since the history row was read, the task may have run and finished again, or
        // a later incarnation of the id may have been created and archived.
        match self.ids.newest(id_hash(self.key, archived.id.as_bytes())) {
            Some((number, ended))
                if ended.serial != archived.serial.0
                    || number >= archived.as_of
                    || ended.finished_at != archived.finished_at =>
            {
                return Err(Refusal::Stale);
            }
            Some((_, ended)) if ended.deleted => return Err(Refusal::NotFound),
            None if self.evictions_for(archived.id).below > archived.as_of => {
                return Err(Refusal::Stale);
            }
            Some(_) | None => {}
        }
        if !is_finished_status(archived.status)
            || archived.priority > 9
            || archived.payload.len() > limits::PAYLOAD_BYTES_MAX
        {
            return Err(Refusal::Malformed);
        }
        Self::check_names(archived.id, archived.name)?;
        self.check_record_limit()?;
        let Some(rerun) = rerun else { return Ok(()) };
        check_not_step(archived.id)?;
        self.check_live_task_limit()?;
        check_payload(rerun.own_payload())?;
        let retry_of = repeated_run(rerun.kind, archived.runs, |_| false)?;
        self.check_original(rerun, retry_of, archived.revision)
    }

    pub(in crate::state) fn check_live_task_limit(&self) -> Result<(), Refusal> {
        if self.is_at_task_limit() { Err(Refusal::Full) } else { Ok(()) }
    }

    /// Recreates the record of an archived task, which makes history write its row again.
    fn insert_archived(
        &mut self,
        archived: &ArchivedTaskRef<'_>,
        table: &mut EntryProfiles<'_>,
    ) -> Result<Slot, Refusal> {
        let profile = table.resolve(self, archived.profile)?;
        let serial = archived.serial.0;
        let at = if archived.at.is_some() { flag::HAS_AT } else { 0 };
        let body = PackedBody::task(archived.id, archived.name, archived.trace, archived.payload);

        let slot = self.insert_with_serial(Record {
            serial,
            updated_at: archived.finished_at,
            scheduled_for: archived.at.unwrap_or(archived.created_at),
            phase: Phase::Done(archived.status),
            flags: flag::RECURRING | at,
            ..Record::new(body, profile, archived.priority, archived.created_at)
        })?;

        let hash = id_hash(self.key, archived.id.as_bytes());
        self.ids.insert_task(hash, slot);
        let mut schedule = RunSeries::new(archived.recurrence.as_deref().cloned(), None);
        schedule.revision = archived.revision;
        schedule.runs = archived.runs;
        schedule.last_success_at = archived.last_success_at;
        schedule.last_failure_at = archived.last_failure_at;
        schedule.failures = archived.failures;
        schedule.last_run = archived.last_run.clone();
        if self.rules().loads_schedule_progress() {
            schedule.set_progress(&archived.progress);
        }
        self.edit(slot).add_series(schedule);
        self.restore_first_spec(slot, hash);
        Ok(slot)
    }

    /// Upholds S9: history has only the current spec, but a resent submit has the original one.
    fn restore_first_spec(&mut self, slot: Slot, hash: u64) {
        let Some(record) = self.records.require(slot) else { return };
        let known = self.ids.finished(hash).filter(|ended| ended.serial == record.serial);
        if let Some(ended) = known.filter(|ended| ended.spec != self.spec_hash(slot, record)) {
            self.edit(slot).extras(|extras| extras.first_spec = Some(ended.spec));
        }
    }

    /// Creates a new run of a finished task and reactivates the task.
    pub(in crate::state) fn rerun_finished(
        &mut self,
        slot: Slot,
        rerun: &Rerun<'_>,
        changes: &mut Changes,
    ) -> Result<Applied, Refusal> {
        let task = self.records.require(slot).ok_or(Refusal::NotFound)?;
        check_not_step(task.body.id())?;
        let retry_of = self.retried_run(slot, rerun)?;
        keys::check_unique_key_is_free(self, task.body.id(), task.profile)?;
        let latest = match self.records.series(slot) {
            Some(series) => series.last_run.clone(),
            None => self.run_view(slot),
        };
        workflows::check_upstreams_exist(self, task.profile, latest.as_ref(), rerun)?;
        self.check_record_limit()?;
        self.check_live_task_limit()?;
        self.check_own_payload(slot, rerun.own_payload())?;
        self.edit(slot).touch();
        self.split_first_run(slot, changes)?;
        let at = self.meta.at;
        let task = self.reactivate(slot);
        schedules::new_run(self, task, &NewRun::manual(rerun, retry_of, at), rerun.open, changes)
    }

    /// Lets a finished or cancelled task with child runs get runs again. Runs that are still
    /// stopping have their own flag, and stay cancelled.
    pub(in crate::state) fn reactivate(&mut self, slot: Slot) -> RecordRef {
        let at = self.meta.at;
        self.edit(slot).record(|record| {
            record.phase = Phase::Scheduled;
            record.updated_at = at;
            record.flags &= !flag::CANCEL;
        });
        self.records.reference(slot)
    }

    /// Checks a run's own payload against the size limit and the task's limit on retained payloads.
    pub(in crate::state) fn check_own_payload(
        &self,
        slot: Slot,
        own: Option<&[u8]>,
    ) -> Result<(), Refusal> {
        check_payload(own)?;
        let kept = self.records.extras(slot).map_or(0, |extras| extras.bytes());
        let own = own.map_or(0, |own| own.len() as u64);
        if own > 0 && kept + own > limits::KEPT_PAYLOADS_MAX {
            return Err(Refusal::RetainedPayloadsFull);
        }
        Ok(())
    }

    /// The finished run that a retry repeats, or `None` for a trigger.
    pub(in crate::state) fn retried_run(
        &self,
        slot: Slot,
        rerun: &Rerun<'_>,
    ) -> Result<Option<RunNumber>, Refusal> {
        let retry_of = match self.records.series(slot) {
            Some(schedule) => {
                repeated_run(rerun.kind, schedule.runs, |run| schedule.live.contains_key(&run))?
            }
            None => repeated_run(rerun.kind, 1, |_| false)?,
        };
        self.check_original(rerun, retry_of, self.records.revision(slot))?;
        Ok(retry_of)
    }

    /// Upholds S60: from level 2 on, a retry carries the fire time and payload of the very run that
    /// it repeats.
    fn check_original(
        &self,
        rerun: &Rerun<'_>,
        retry_of: Option<RunNumber>,
        revision: u32,
    ) -> Result<(), Refusal> {
        if !rerun.journal().is_empty() {
            copy::read(rerun.journal()).or(Err(Refusal::Malformed))?;
        }
        let same_run = rerun.original.map(|original| original.run) == retry_of;
        // An edit can move the first run of a one-off task.
        let may_have_moved =
            self.rules().checks_revision_of_first_run() && retry_of == Some(RunNumber(1));
        // The revision also decides which entries are reused, and whether a payload is left out.
        let checks_always = self.rules().checks_revision_of_every_retry();
        let edited = rerun.original.is_some_and(|it| {
            it.revision != revision && (checks_always || it.payload.is_some() || may_have_moved)
        });
        if !self.rules().checks_retried_run() || same_run && !edited {
            Ok(())
        } else {
            Err(Refusal::Stale)
        }
    }

    /// A one-off task's record is also its first run. Before the second run, this moves the first
    /// run and its outcome to a child record.
    fn split_first_run(&mut self, slot: Slot, changes: &mut Changes) -> Result<(), Refusal> {
        let Some(record) = self.records.require(slot) else { return Err(Refusal::NotFound) };
        let ended_at = record.updated_at;
        let held = PastAttempts { last_token: record.last_token, failures: record.failures };
        if record.has(flag::RECURRING) {
            // A one-off task that was loaded from history has no record of its first run either.
            let first = self.records.series(slot).filter(|schedule| schedule.recurrence.is_none());
            let run = first.and_then(|schedule| schedule.last_run.clone());
            return match run.filter(|run| run.cause == RunCause::Submit) {
                Some(run) => self.insert_first_run(slot, &run, PastAttempts::default()).map(drop),
                None => Ok(()),
            };
        }
        let run = self.run_view(slot).assume("a one-off task is a run").ok_or(Refusal::NotFound)?;
        self.edit(slot).drop_conditions();
        let ended = |status| (run.status == status).then_some(ended_at);
        let mut schedule = RunSeries::new(None, None);
        schedule.revision = self.records.revision(slot);
        schedule.runs = 1;
        schedule.last_success_at = ended(TaskStatus::Succeeded);
        schedule.last_failure_at = ended(TaskStatus::Failed);
        schedule.failures = u32::from(run.status == TaskStatus::Failed);
        schedule.last_run = Some(run.clone());
        self.edit(slot).add_series(schedule);
        self.edit(slot).record(|record| {
            record.flags |= flag::RECURRING;
            (record.attempts, record.failures, record.last_token) = (0, 0, 0);
        });
        let (task, child) =
            (self.records.reference(slot), self.insert_first_run(slot, &run, held)?);
        if let Some(finished) = changes.finished.iter_mut().rfind(|it| it.target == task) {
            finished.record = child;
        }
        Ok(())
    }

    /// Stores the finished first run of a one-off task as a child record.
    fn insert_first_run(
        &mut self,
        parent: Slot,
        run: &RunView,
        PastAttempts { last_token, failures }: PastAttempts,
    ) -> Result<RecordRef, Refusal> {
        let Some(task) = self.records.require(parent) else { return Err(Refusal::NotFound) };
        let body = PackedBody::run(task.reference(parent), run.run, run.into(), &run.reason);

        let child = self.insert_record(Record {
            scheduled_for: run.scheduled_for,
            last_token,
            body,
            phase: Phase::Done(run.status),
            attempts: run.attempts,
            failures,
            flags: flag::RUN,
            ..*task
        })?;

        let child = self.records.reference(child);
        if self.attempts.get(last_token).is_some() {
            self.move_attempt(last_token, child);
        }
        Ok(child)
    }

    /// Reassigns a closed attempt to another record. Only a run's last attempt moves, because it
    /// holds the outcome. Earlier attempts stay with the task, which gives them the same history
    /// rows. During a history outage there can be thousands of 1 MiB each, and rehashing them all
    /// in one command would stall every node (P1.5).
    pub(in crate::state) fn move_attempt(&mut self, token: u64, to: RecordRef) {
        self.attempts.edit(token, &mut self.walk, |attempt| {
            (attempt.slot, attempt.serial) = (to.slot, to.serial.0);
        });
    }
}

/// Refuses to edit or rerun a workflow's step or a durable run's child on its own. Nothing would
/// read its result, and it would run twice when the task that created it is retried.
pub(super) fn check_not_step(id: &str) -> Result<(), Refusal> {
    if Role::of(id).is_part_of_run() { Err(Refusal::IsStep) } else { Ok(()) }
}

/// The run that a retry repeats, out of `runs` runs. It must have finished.
fn repeated_run(
    kind: RerunKind,
    runs: u32,
    unfinished: impl Fn(u32) -> bool,
) -> Result<Option<RunNumber>, Refusal> {
    let run = match kind {
        RerunKind::Trigger => return Ok(None),
        RerunKind::RetryLatest => runs,
        RerunKind::Retry(run) => run.0,
    };
    if run == 0 || run > runs {
        return Err(Refusal::NoSuchRun);
    }
    if unfinished(run) { Err(Refusal::Running) } else { Ok(Some(RunNumber(run))) }
}

const fn is_finished_status(status: TaskStatus) -> bool {
    match status {
        TaskStatus::Succeeded
        | TaskStatus::Failed
        | TaskStatus::Cancelled
        | TaskStatus::Skipped => true,
        TaskStatus::Waiting | TaskStatus::Ready | TaskStatus::Running => false,
    }
}

/// A run's own payload has the same size limit as a task's (P2.2).
fn check_payload(payload: Option<&[u8]>) -> Result<(), Refusal> {
    let fits = payload.is_none_or(|payload| payload.len() <= limits::PAYLOAD_BYTES_MAX);
    if fits { Ok(()) } else { Err(Refusal::Malformed) }
}
