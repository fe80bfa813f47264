//! S67 for the rejections that a node sends without a command, and S66 for the reply to a submit.

use dtask_core::api::{Accepted, BackfillRange, Mutation, Rejection, Reply, Request};
use dtask_core::spec::{RecurrenceRule, Schedule};
use dtask_core::state::RerunKind;
use dtask_core::state::view::TaskStatus;
use dtask_core::time::Timestamp;

use super::views::hold_fields;
use super::{Ledger, LedgerRecord, RecordKind};
use crate::check::{Verdict, hold};

impl Ledger {
    /// S67: a rejection has a reason, if the node's state had exactly the ledger's entries.
    pub fn s67_rejection_has_a_reason(&self, request: &Request, reply: &Reply) -> Verdict {
        let id = match request {
            Request::Task { id, .. }
            | Request::Attempts { id, .. }
            | Request::Mutate(
                Mutation::Cancel { id, run: None, .. }
                | Mutation::Trigger { id, .. }
                | Mutation::Delete { id, .. }
                | Mutation::Pause { id, .. }
                | Mutation::Resume { id, .. }
                | Mutation::Backfill { id, .. },
            ) => id,
            Request::Mutate(Mutation::Update { task, .. }) => &task.id,
            Request::Mutate(Mutation::SendEvent(event)) => &event.id,
            _ => return Ok(()),
        };
        let Some((serial, task)) = self.find(id) else { return Ok(()) };
        let has_reason = match (request, reply) {
            (_, Reply::NotLive { .. }) => task.done.is_some(),
            (
                Request::Mutate(Mutation::Update { expected, .. }),
                Reply::Rejected(Rejection::Revision { is }),
            ) => {
                let is_other = expected.serial.is_some_and(|expected| expected.0 != serial);
                *is == task.revision && (is_other || expected.revision > Some(task.revision))
            }
            (
                Request::Mutate(Mutation::Update { task: new, .. }),
                Reply::Rejected(Rejection::Invalid { field, .. }),
            ) if &**field == "schedule" => {
                matches!(new.schedule, Schedule::Recurring(_)) != task.recurrence().is_some()
            }
            (
                Request::Mutate(Mutation::Update { task: new, .. }),
                Reply::Rejected(Rejection::Invalid { field, .. }),
            ) if &**field == "cron_expr" => {
                // Every simulated rule has further fire times, unless the schedule restricts them.
                matches!(&new.schedule, Schedule::Recurring(it) if it.details != Default::default())
            }
            (
                Request::Mutate(Mutation::Trigger {
                    kind: RerunKind::RetryLatest, past: None, ..
                }),
                Reply::Rejected(Rejection::Invalid { field, .. }),
            ) if &**field == "run" && self.run_count(serial) > 0 => {
                let latest = self.numbered_run(task, self.run_count(serial));
                let is_skipped = latest.is_some_and(|run| run.status == TaskStatus::Skipped);
                is_skipped && task.failures > 0
            }
            (
                Request::Mutate(Mutation::Resume { past, .. }),
                Reply::Rejected(Rejection::Invalid { field, .. }),
            ) if &**field == "id"
                && task.rerun_index == 0
                && past.as_ref().is_none_or(|it| it.view.serial == serial) =>
            {
                // History has all that a finished schedule needs to resume.
                false
            }
            (
                Request::Mutate(Mutation::Backfill { range: Some(range), .. }),
                Reply::Rejected(Rejection::Invalid { .. }),
            ) => !self.has_fire_time_to_backfill(serial, task, range),
            _ => true,
        };
        hold!("S67", has_reason, "{request:?} is answered {reply:?} for {task:?}");
        Ok(())
    }

    fn has_fire_time_to_backfill(
        &self,
        serial: u64,
        task: &LedgerRecord,
        range: &BackfillRange,
    ) -> bool {
        if let Some(next) = task.due(Timestamp::MAX)
            && let span = (range.from.plus_micros(-1), range.to.min(next).min(self.at))
            && let Some(mut open) = self.backfills_next(serial, span)
        {
            return open.next().flatten().is_some()
                && !self.is_beyond_calendars(serial, range.from, span.1);
        }
        let RecordKind::Recurring {
            recurrence, timetable: Some(timetable), next: Some(next), ..
        } = &task.kind
        else {
            return false;
        };
        let from = match recurrence.rule {
            RecurrenceRule::Every { start: Some(origin), .. } => range.from.max(origin),
            RecurrenceRule::Every { start: None, .. } | RecurrenceRule::Cron { .. } => range.from,
        };
        let first = timetable.next_after(from.plus_micros(-1));
        !recurrence.details.from_finish
            && first.is_some_and(|first| first < range.to.min(*next).min(self.at))
    }

    /// S66: the reply to a submit has the task's creation time, and a new task that is not yet due waits
    /// for the time that it named.
    pub fn s66_acceptance_matches(&self, id: &str, accepted: &Accepted) -> Verdict {
        // S111 checks the holder.
        let Accepted { new, holder: _, serial, status, created_at, next_run_at } = *accepted;
        let Some(task) = self.record(serial) else { return Ok(()) };
        hold_fields!(
            "S66",
            format_args!("the reply for {id}"),
            created_at == task.visible.created_at
        );
        let is_plain =
            task.revision == 1 && task.profile.is_plain() && task.profile.debounce.is_none();
        if new && is_plain && task.recurrence().is_none() {
            let due = task.visible.at.filter(|at| *at > created_at);
            let is_waiting = status == TaskStatus::Waiting;
            hold_fields!(
                "S66",
                format_args!("the reply for {id}"),
                next_run_at == due,
                is_waiting == due.is_some()
            );
        }
        Ok(())
    }
}
