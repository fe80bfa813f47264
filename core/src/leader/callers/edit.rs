//! Plans task updates, resumes, backfills and queue pauses. The leader computes the fire times that
//! they need and puts them into the command (P2.1).

use alloc::boxed::Box;

use super::admission::Asked;
use super::replies::check_level;
use crate::ask::{Mutation, Rejection, Reply, Seen, Stretch};
use crate::effect::Effect;
use crate::id::{RecordRef, Ticket};
use crate::leader::Leader;
use crate::leader::origin::Origin;
use crate::machine::Outbox;
use crate::spec::{NewTask, Recurrence, Schedule};
use crate::state::view::BackfillView;
use crate::state::{Command, Missed, Onward, Passed, Start, State, Update};
use crate::time::Timestamp;

impl Leader {
    /// Plans an update. A change of the schedule waits until a due fire time has been fired.
    pub(super) fn plan_update(
        &mut self,
        at: Timestamp,
        (ticket, task, seen): (Ticket, Box<NewTask>, Seen),
        target: RecordRef,
        state: &State,
        out: &mut Outbox<Effect>,
    ) {
        // Upholds S34: the id may now belong to another task, whose revision is equal or lower.
        let is = state.revision_of(target);
        let is_other = seen.serial.is_some_and(|serial| serial != target.serial);
        if is_other || seen.revision.is_some_and(|revision| revision > is) {
            return out.push(Effect::reject(ticket, Rejection::Revision { is }));
        }
        if let Err(why) = check_level(&task.profile, state) {
            return out.push(Effect::reject(ticket, why));
        }
        let held = state.recurrence(target);
        let recurs = matches!(task.schedule, Schedule::Recurring(_));
        let (start, passed) = match (&task.schedule, held) {
            (Schedule::Now, None) => (Start::Ready, Due::Nothing),
            (Schedule::At(due), None) => (Start::At(*due), Due::Nothing),
            (Schedule::Recurring(recurrence), Some(held)) => {
                let same = !state.sets_clock(target, recurrence);
                let passed = match same {
                    true => Due::Nothing,
                    false if !self.firing.knows(&recurrence.rule) => Due::Refused(unknown_zone()),
                    false => self.due_of(target, held, at, state),
                };
                let next = self.next_by((recurrence, held), target, at, state);
                let recurrence = recurrence.clone();
                let ends = next.is_none() && !same;
                let passed = match passed {
                    Due::Nothing | Due::Fires | Due::Passed { .. } if ends => {
                        Due::Refused(never_fires())
                    }
                    passed => passed,
                };
                (Start::Recurring { recurrence, next }, passed)
            }
            (Schedule::Recurring(_), None) | (Schedule::Now | Schedule::At(_), Some(_)) => {
                (Start::Ready, Due::Refused(other_kind(recurs)))
            }
        };
        let passed = match passed {
            Due::Nothing => None,
            Due::Passed(passed) => Some(passed),
            Due::Fires => {
                let mutation = Mutation::Update { task, seen };
                let by = self.drafts.speaks_for().cloned();
                let again = Asked { ticket, mutation, confirmed: true, by };
                return self.admission.put_back(again);
            }
            Due::Refused(why) => {
                return out.push(Effect::reject(ticket, why));
            }
        };
        let NewTask { id, name, payload, priority, profile, schedule: _, recalled: _, trace: _ } =
            *task;
        let update = Update {
            target,
            // `apply` compares the revision, so that it can recognize a repeat of an applied
            // update.
            revision: seen.revision.unwrap_or(is),
            name: &name,
            payload: &payload,
            profile: 0,
            priority,
            start,
            passed,
        };
        let origin = Origin::Edit { ticket, id, serial: target.serial };
        self.drafts.update(at, &profile, update, origin);
    }

    /// The first fire time under the `new` schedule. An unchanged interval keeps its phase, so
    /// changing only the end time moves no run.
    fn next_by(
        &mut self,
        (new, held): (&Recurrence, &Recurrence),
        target: RecordRef,
        at: Timestamp,
        state: &State,
    ) -> Option<Timestamp> {
        let (from_finish, ends_at) = (new.details.from_finish, new.details.ends_at);
        let next = state.due_time(target, Timestamp::MAX);
        let stays = new.rule == held.rule && from_finish == held.details.from_finish;
        match next.or_else(|| state.last_fire_time(target)).filter(|_| stays) {
            Some(known) if !from_finish => self.firing.from(new, known, at.plus_micros(1)),
            Some(known) if known > at => next.filter(|next| ends_at.is_none_or(|end| *next <= end)),
            Some(_) | None => self.firing.first(new, at),
        }
    }

    fn due_of(
        &mut self,
        target: RecordRef,
        held: &Recurrence,
        at: Timestamp,
        state: &State,
    ) -> Due {
        let Some(due) = state.due_time(target, at) else { return Due::Nothing };
        let fires = state.is_ticking(target) && !self.firing.leaves(target.serial);
        if fires && (self.pipeline.is_suspended() || self.pipeline.backoff_until().is_some()) {
            // Planning is suspended or backing off, perhaps because of this fire time. The update
            // does not wait for that.
            let reason = "the task has a due fire time that cannot be processed yet; try again";
            return Due::Refused(Rejection::Unavailable { reason: reason.into() });
        }
        if fires {
            return Due::Fires;
        }
        let onward = self.firing.onward((0, held), due, at);
        let unknown = Passed { due, also_missed: 0 };
        Due::Passed(onward.map_or(unknown, |onward| onward.passed))
    }

    /// Where a resumed schedule continues, if it skips its missed fire times.
    pub(super) fn resumed(
        &mut self,
        missed: Missed,
        target: RecordRef,
        at: Timestamp,
        state: &State,
    ) -> Option<Onward> {
        let (due, revision) = (state.due_time(target, at)?, state.revision_of(target));
        match missed {
            Missed::Run => None,
            Missed::Skip => self.firing.onward((revision, state.recurrence(target)?), due, at),
        }
    }

    /// The initial cursor of a backfill. It ends before the first fire time that the schedule
    /// itself will still fire.
    pub(super) fn second_hand(
        &mut self,
        range: Stretch,
        target: RecordRef,
        at: Timestamp,
        state: &State,
    ) -> Result<BackfillView, Rejection> {
        let wrong = |field: &str, detail: &str| Rejection::Invalid {
            field: field.into(),
            detail: detail.into(),
        };
        let Some(recurrence) = state.recurrence(target) else {
            return Err(wrong(
                "id",
                "only schedules can be backfilled; use `dtask task trigger` to run a one-off task \
                 again",
            ));
        };
        if recurrence.details.from_finish {
            return Err(wrong(
                "id",
                "a schedule with `every_from: finish` has no fixed past fire times, so it cannot \
                 be backfilled",
            ));
        }
        let own = state.due_time(target, Timestamp::MAX);
        let end = range.to.min(own.unwrap_or(range.to)).min(at.plus_micros(1));
        // Any fire time gives the phase of an interval.
        let known = own.or_else(|| state.last_fire_time(target)).unwrap_or(at);
        match self.firing.from(recurrence, known, range.from).filter(|next| *next < end) {
            Some(next) => Ok(BackfillView { next, end, parallel: range.parallel }),
            None => Err(wrong("from", "the schedule has no past fire time in this range")),
        }
    }

    /// The reply to a dry run: the task as it would be with this backfill.
    pub(super) fn with_hand(&self, target: RecordRef, hand: BackfillView, state: &State) -> Reply {
        match self.task_view(target, state) {
            Some(mut view) => {
                view.backfill = Some(hand);
                Reply::Task(view)
            }
            None => Reply::not_live(state),
        }
    }

    pub(super) fn plan_valve(
        &mut self,
        at: Timestamp,
        (ticket, queue): (Ticket, Box<str>),
        pause: Option<&str>,
        state: &State,
    ) {
        // Pausing again without a note keeps the first note.
        let pause = match (pause, state.pause_of(&queue)) {
            (Some(""), Some(held)) => Some(&*held.note),
            (pause, _) => pause,
        };
        let command = Command::Valve { queue: &queue, pause };
        let origin = Origin::Valve { ticket, queue: queue.clone() };
        self.drafts.push(at, &command, origin);
    }
}

/// What happens to a due fire time of the old schedule when an update replaces it.
enum Due {
    Nothing,
    /// It fires first, and the update is planned again in the next turn.
    Fires,
    /// It cannot fire, so it and the later missed ones are recorded as skipped.
    Passed(Passed),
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

/// An update cannot turn a one-off task into a schedule or back, because its runs would change
/// meaning.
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
