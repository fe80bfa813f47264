//! Plans task updates, resumes, backfills and queue pauses. The leader computes the fire times that
//! they need and puts them into the command (P2.1).

use alloc::boxed::Box;

use super::admission::PendingMutation;
use super::revive::known_fire_time;
use crate::api::{BackfillRange, ExpectedVersion, Mutation, Rejection, Reply};
use crate::effect::Effect;
use crate::id::{RecordRef, Ticket};
use crate::leader::firing::check_new_rule;
use crate::leader::origin::Origin;
use crate::leader::{Leader, memory};
use crate::machine::Outbox;
use crate::spec::calendars::Position;
use crate::spec::{NewTask, Recurrence, Schedule};
use crate::state::view::{BackfillView, TaskStatus};
use crate::state::{Command, MissedFires, ResumePoint, SkippedFires, Start, State, Update};
use crate::time::Timestamp;

/// A client's request to replace the spec of a task.
pub(super) struct UpdateRequest {
    pub(super) ticket: Ticket,
    pub(super) task: Box<NewTask>,
    pub(super) expected: ExpectedVersion,
}

impl Leader {
    /// Plans an update. A change of the schedule waits until a due fire time has been fired.
    pub(super) fn plan_update(
        &mut self,
        at: Timestamp,
        UpdateRequest { ticket, task, expected }: UpdateRequest,
        target: RecordRef,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        // Upholds S34: the id may now belong to another task, whose revision is equal or lower.
        let is = state.revision_of(target);
        let is_other = expected.serial.is_some_and(|serial| serial != target.serial);
        if is_other || expected.revision.is_some_and(|revision| revision > is) {
            return out.push(Effect::reject(ticket, Rejection::Revision { is }));
        }
        // S157: unfinished runs keep the old payload, so any new one adds to it.
        let old = state.payload(target);
        if self.memory.is_short()
            && (task.payload.len() > old.len()
                || state.unfinished_runs(target) > 0 && task.payload != old)
        {
            let full = memory::rejection("edits whose payload needs more");
            return out.push(Effect::reject(ticket, full));
        }
        let current = state.recurrence(target);
        let recurs = matches!(task.schedule, Schedule::Recurring(_));
        let (start, skipped) = match (&task.schedule, current) {
            (Schedule::Now, None) => (Start::Ready, DueFireAction::NotDue),
            (Schedule::At(due), None) => (Start::At(*due), DueFireAction::NotDue),
            (Schedule::Recurring(recurrence), Some(current)) => {
                if let Err(why) = check_new_rule(recurrence, Some(current)) {
                    return out.push(Effect::reject(ticket, why));
                }
                let same = !state.edit_reschedules(target, recurrence);
                let skipped = match same {
                    true => DueFireAction::NotDue,
                    false if self.is_cancelled(target, at, state) => {
                        DueFireAction::Refused(Rejection::Terminal {
                            status: TaskStatus::Cancelled,
                        })
                    }
                    false if !self.firing.knows(&recurrence.rule) => {
                        DueFireAction::Refused(unknown_zone())
                    }
                    false => self.due_fire_action(target, at, state),
                };
                let both = (&**recurrence, current);
                let has_calendars =
                    recurrence.details.calendar.is_some() || current.details.calendar.is_some();
                let (next, position) = match has_calendars && !same {
                    true => match self.edit_with_calendars(both, target, at, state) {
                        Ok(start) => start,
                        Err(why) => return out.push(Effect::reject(ticket, why)),
                    },
                    false => (self.next_fire_time(both, target, at, state), Position::default()),
                };
                let recurrence = recurrence.clone();
                let ends = next.is_none() && !same;
                let skipped = match skipped {
                    DueFireAction::NotDue
                    | DueFireAction::FireFirst
                    | DueFireAction::Skip { .. }
                        if ends =>
                    {
                        DueFireAction::Refused(never_fires())
                    }
                    skipped => skipped,
                };
                (Start::Recurring { recurrence, next, position }, skipped)
            }
            (Schedule::Recurring(_), None) | (Schedule::Now | Schedule::At(_), Some(_)) => {
                (Start::Ready, DueFireAction::Refused(other_kind(recurs)))
            }
        };
        let skipped = match skipped {
            DueFireAction::NotDue => None,
            DueFireAction::Skip(skipped) => Some(skipped),
            DueFireAction::FireFirst => {
                let mutation = Mutation::Update { task, expected };
                let by = self.drafts.principal().cloned();
                let again = PendingMutation { ticket, mutation, confirmed: true, by };
                return self.admission.requeue(again);
            }
            DueFireAction::Refused(why) => {
                return out.push(Effect::reject(ticket, why));
            }
        };
        let NewTask {
            id,
            name,
            payload,
            priority,
            profile,
            schedule: _,
            archived_upstreams: _,
            absent_as_of: _,
            trace: _,
        } = *task;
        let update = Update {
            target,
            // `apply` compares the revision, so that it can recognize a repeated update.
            revision: expected.revision.unwrap_or(is),
            name: &name,
            payload: &payload,
            profile: 0,
            priority,
            start,
            skipped,
        };
        let origin = Origin::Update { ticket, id, serial: target.serial };
        self.drafts.update(at, &profile, update, origin);
    }

    /// The first fire time under the `new` schedule. An unchanged interval keeps its phase, so
    /// changing only the end time moves no run.
    fn next_fire_time(
        &mut self,
        (new, current): (&Recurrence, &Recurrence),
        target: RecordRef,
        at: Timestamp,
        state: &State,
    ) -> Option<Timestamp> {
        let (from_finish, ends_at) = (new.details.from_finish, new.details.ends_at);
        let next = state.due_time(target, Timestamp::MAX);
        let stays = new.rule == current.rule && from_finish == current.details.from_finish;
        let phase = || known_fire_time(&state.task_brief(target)?, state);
        match next.or_else(phase).or_else(|| state.last_fire_time(target)).filter(|_| stays) {
            Some(known) if !from_finish => self.firing.first_from(new, known, at.plus_micros(1)),
            Some(known) if known > at => next.filter(|next| ends_at.is_none_or(|end| *next <= end)),
            Some(_) | None => self.firing.first(new, at),
        }
    }

    fn due_fire_action(
        &mut self,
        target: RecordRef,
        at: Timestamp,
        state: &State,
    ) -> DueFireAction {
        let Some(due) = state.due_time(target, at) else { return DueFireAction::NotDue };
        // A fire time that an edit of a calendar is about to move must not be skipped instead.
        let fires = state.is_firing(target) && self.can_fire(target, state)
            || self.firing.replan(target, state, at).is_some();
        if fires && (self.pipeline.is_suspended() || self.pipeline.backoff_until().is_some()) {
            // Planning is stopped, perhaps because of this fire time. The update does not wait.
            let reason = "the task has a due fire time that cannot be processed yet; try again";
            return DueFireAction::Refused(Rejection::Unavailable { reason: reason.into() });
        }
        if fires {
            return DueFireAction::FireFirst;
        }
        let onward = self.firing.skip_missed(target, state, due, at);
        let unknown = SkippedFires::new(due, 0);
        DueFireAction::Skip(onward.map_or(unknown, |onward| onward.skipped))
    }

    /// Where a resumed schedule continues, if it skips its missed fire times.
    pub(super) fn resume_point(
        &mut self,
        missed: MissedFires,
        target: RecordRef,
        at: Timestamp,
        state: &State,
    ) -> Option<ResumePoint> {
        let due = state.due_time(target, at)?;
        match missed {
            MissedFires::Run => None,
            MissedFires::Skip => self.firing.skip_missed(target, state, due, at),
        }
    }

    /// The initial cursor of a backfill, which ends before the schedule's own next fire time.
    pub(super) fn backfill_cursor(
        &mut self,
        range: BackfillRange,
        target: RecordRef,
        at: Timestamp,
        state: &State,
    ) -> Result<BackfillView, Rejection> {
        let invalid = |field: &str, detail: &str| Rejection::Invalid {
            field: field.into(),
            detail: detail.into(),
        };
        let Some(recurrence) = state.recurrence(target) else {
            return Err(invalid(
                "id",
                "only schedules can be backfilled; use `dtask task trigger` to run a one-off task \
                 again",
            ));
        };
        if recurrence.details.from_finish {
            return Err(invalid(
                "id",
                "a schedule with `every_from: finish` has no fixed past fire times, so it cannot \
                 be backfilled",
            ));
        }
        let own = state.due_time(target, Timestamp::MAX);
        let end = range.to.min(own.unwrap_or(range.to)).min(at.plus_micros(1));
        let known = match own.or_else(|| known_fire_time(&state.task_brief(target)?, state)) {
            Some(known) => known,
            None if !recurrence.needs_phase() => at,
            None => {
                return Err(invalid(
                    "id",
                    "the past fire times of this interval are unknown, because it was edited and \
                     no longer fires; backfill a new schedule that has a start time instead",
                ));
            }
        };
        self.firing.check_backfill_is_covered(recurrence, state, range.from..end)?;
        let first = match recurrence.details.calendar {
            Some(_) => self
                .firing
                .calendar_fires(recurrence, state)
                .and_then(|fires| Some(fires.after(range.from.plus_micros(-1)).next_open(end)?.at)),
            None => self.firing.first_from(recurrence, known, range.from),
        };
        match first.filter(|next| *next < end) {
            Some(next) => Ok(BackfillView { next, end, parallel: range.parallel }),
            None => Err(invalid("from", "the schedule has no past fire time in this range")),
        }
    }

    /// The reply to a dry run: the task as it would be with this backfill.
    pub(super) fn preview_backfill(
        &self,
        target: RecordRef,
        cursor: BackfillView,
        state: &State,
    ) -> Reply {
        match self.task_view(target, state) {
            Some(mut view) => {
                view.backfill = Some(cursor);
                Reply::Task(view)
            }
            None => Reply::not_live(state),
        }
    }

    pub(super) fn plan_queue_pause(
        &mut self,
        at: Timestamp,
        ticket: Ticket,
        queue: Box<str>,
        pause: Option<&str>,
        state: &State,
    ) {
        // Pausing again without a note keeps the first note.
        let pause = match (pause, state.pause_of(&queue)) {
            (Some(""), Some(current)) => Some(&*current.note),
            (pause, _) => pause,
        };
        let command = Command::SetQueuePause { queue: &queue, pause };
        let origin = Origin::QueueSettings { ticket, queue: queue.clone() };
        self.drafts.push(at, &command, origin);
    }
}

/// What happens to a due fire time of the old schedule when an update replaces it.
enum DueFireAction {
    NotDue,
    /// It fires first, and the update is planned again in the next turn.
    FireFirst,
    /// It cannot fire, so it and the later missed ones are recorded as skipped.
    Skip(SkippedFires),
    Refused(Rejection),
}

/// Without the time zone the schedule would get no fire time, and so would finish.
fn unknown_zone() -> Rejection {
    let detail = "the leader's version of DTask does not know this time zone; upgrade the leader";
    Rejection::Invalid { field: "timezone".into(), detail: detail.into() }
}

/// An update must not finish a schedule as a side effect.
fn never_fires() -> Rejection {
    let detail = "the schedule would have no future fire time; to end the task, cancel it instead";
    Rejection::Invalid { field: "cron_expr".into(), detail: detail.into() }
}

/// A one-off task cannot become a schedule or the reverse, because its runs would change meaning.
fn other_kind(recurs: bool) -> Rejection {
    let (field, detail) = if recurs {
        (
            "schedule",
            "a one-off task cannot be changed into a schedule; delete it and submit it again",
        )
    } else {
        (
            "schedule",
            "a schedule cannot be changed into a one-off task; delete it and submit it again",
        )
    };
    Rejection::Invalid { field: field.into(), detail: detail.into() }
}
