//! Models the optional settings of a schedule: `max_runs`, `every_from: finish`, jitter and
//! `pause_after_failures` (S15, S34).

use dtask_core::spec::NotifyEvent;
use dtask_core::spec::{Recurrence, RecurrenceRule};
use dtask_core::state::AuditAction;
use dtask_core::state::view::TaskView;
use dtask_core::stored_text::failures_note;
use dtask_core::time::Timestamp;

use super::{FinalStatus, Ledger, LedgerRecord, RecordKind};
use crate::check::{Verdict, hold};

impl Ledger {
    /// Advances a schedule past a fire time. `after` is the following one, and `ran` says whether
    /// this one got a run.
    pub(super) fn advance_schedule(
        &mut self,
        serial: u64,
        after: Option<Timestamp>,
        ran: bool,
        at: Timestamp,
    ) {
        let Some(task) = self.records.get_mut(&serial) else { return };
        let RecordKind::Recurring { recurrence, next, counted, awaits_finish, .. } = &mut task.kind
        else {
            return;
        };
        let details = &recurrence.details;
        let most = details.max_runs.unwrap_or(u32::MAX);
        if ran && details.max_runs.is_some() {
            *counted += 1;
        }
        if *counted >= most {
            return self.set_closing(serial, FinalStatus::Exhausted, at);
        }
        *awaits_finish = details.from_finish;
        if details.from_finish {
            *next = None;
            self.restart_period(serial, at);
        } else if after.is_some() {
            *next = after;
        } else {
            self.set_closing(serial, FinalStatus::Exhausted, at);
        }
    }

    /// Sets the next fire time of an `every_from: finish` schedule once its runs have finished.
    pub(super) fn restart_period(&mut self, serial: u64, at: Timestamp) {
        let at_rest = self.has_no_regular_run(serial);
        let Some(task) = self.records.get_mut(&serial) else { return };
        let RecordKind::Recurring { recurrence, next, awaits_finish, .. } = &mut task.kind else {
            return;
        };
        if !*awaits_finish || !at_rest {
            return;
        }
        *awaits_finish = false;
        let RecurrenceRule::Every { period_ms, .. } = recurrence.rule else { return };
        let first = at.plus_micros(period_ms as i64 * 1_000);
        let over = task.cancelled || recurrence.details.ends_at.is_some_and(|end| first > end);
        if over {
            self.set_closing(serial, FinalStatus::Exhausted, at);
        } else {
            *next = Some(first);
        }
    }

    /// Applies edited settings. The runs counted so far can already reach a new `max_runs`.
    pub(super) fn apply_details(&mut self, serial: u64, at: Timestamp) {
        let Some(task) = self.records.get_mut(&serial) else { return };
        let RecordKind::Recurring { recurrence, next, counted, awaits_finish, .. } = &mut task.kind
        else {
            return;
        };
        let most = recurrence.details.max_runs;
        if most.is_none() {
            *counted = 0;
        }
        *awaits_finish = *awaits_finish && recurrence.details.from_finish && next.is_none();
        if most.is_some_and(|most| *counted >= most) {
            *awaits_finish = false;
            self.set_closing(serial, FinalStatus::Exhausted, at);
        }
    }

    /// S66: a schedule shows its count toward `max_runs`, and an interval that has stopped
    /// firing shows a time on its grid.
    pub(super) fn s66_progress_matches(&self, task: &LedgerRecord, view: &TaskView) -> Verdict {
        let shown = &view.progress;
        let is_right = match &task.kind {
            RecordKind::Recurring { recurrence, timetable, next, counted, .. } => {
                let counts = recurrence.details.max_runs.is_some();
                let has_phase = task.keeps_phase && next.is_none() && recurrence.needs_phase();
                shown.counted_runs == counts.then_some(*counted)
                    && timetable.as_ref().is_none_or(|grid| {
                        shown.phase.map_or(!has_phase, |time| has_phase && grid.is_fire_time(time))
                    })
            }
            RecordKind::OneOff | RecordKind::Rerun { .. } | RecordKind::Run { .. } => {
                shown.is_empty()
            }
        };
        hold!("S66", is_right, "{} has {shown:?}, but the log gives {:?}", task.id, task.kind);
        Ok(())
    }

    /// Counts a finished run in its task's failure streak, which can cause a notification or a
    /// pause.
    pub(super) fn count_failures(&mut self, run: u64, succeeded: bool, failed: bool) {
        self.record_result(run, succeeded, failed);
        let parent = match self.records.get(&run).filter(|run| !run.backfilled).map(|run| &run.kind)
        {
            Some(RecordKind::Run { parent }) => *parent,
            Some(RecordKind::OneOff) => run,
            Some(RecordKind::Recurring { .. } | RecordKind::Rerun { .. }) | None => return,
        };
        match self.records.get(&parent).map(|task| task.failures) {
            Some(0) if failed => self.expect_event(run, NotifyEvent::Failure),
            Some(1..) if succeeded => self.expect_event(run, NotifyEvent::Recovered),
            Some(_) | None => {}
        }

        let Some(task) = self.records.get_mut(&parent) else { return };
        if succeeded {
            (task.failures, task.visible.last_success_at) = (0, Some(self.at));
        }
        if failed {
            task.visible.last_failure_at = Some(self.at);
        }
        task.failures += u32::from(failed);
        let most = match &task.kind {
            RecordKind::Recurring { recurrence, .. } => recurrence.details.pause_after_failures,
            RecordKind::OneOff | RecordKind::Rerun { .. } | RecordKind::Run { .. } => None,
        };
        let pauses = failed && most.is_some_and(|most| task.failures >= most);
        if pauses && task.done.is_none() && !task.cancelled && task.paused.is_none() {
            let note = failures_note(task.failures);
            self.set_paused(parent, &note);
            self.expect_automatic_action(parent, AuditAction::Pause, &note);
        }
    }
}

/// The latest time at which jitter lets a run become due.
pub(super) fn due_by(recurrence: &Recurrence, fire_time: Timestamp) -> Timestamp {
    fire_time.plus_micros(recurrence.details.jitter_ms as i64 * 1_000)
}

impl LedgerRecord {
    /// The rule and policies of a schedule.
    pub fn recurrence(&self) -> Option<&Recurrence> {
        match &self.kind {
            RecordKind::Recurring { recurrence, .. } => Some(recurrence),
            RecordKind::OneOff | RecordKind::Rerun { .. } | RecordKind::Run { .. } => None,
        }
    }
}
