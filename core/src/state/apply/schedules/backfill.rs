//! Backfills. A backfill cursor advances over a schedule's past fire times, independently of its
//! next fire time. Backfill runs are exempt from the overlap policy and from `max_runs`.

use crate::id::RecordRef;
use crate::limits;
use crate::seeded_bugs::Bug;
use crate::state::apply::Changes;
use crate::state::rows::record::{Phase, flag};
use crate::state::rows::schedules::Series;
use crate::state::view::{BackfillView, RunCause};
use crate::state::{Applied, Backfill, Fire, Refusal, State};

use super::recurring::NewRun;

impl State {
    /// Starts a backfill, or stops the current one. Existing runs continue.
    pub(in crate::state::apply) fn backfill(
        &mut self,
        backfill: &Backfill<'_>,
        changes: &mut Changes,
    ) -> Result<Applied, Refusal> {
        if let Some(answer) = self.asked_before(backfill.key) {
            return answer;
        }
        let (slot, phase, flags) = self.named(backfill.target)?;
        let recurs = |schedule: &&Series| schedule.recurrence.is_some();
        let Some(schedule) = self.schedules.at(slot).filter(recurs) else {
            return Err(Refusal::Malformed);
        };
        if matches!(phase, Phase::Done(_)) || flags & flag::CANCEL != 0 {
            return Err(Refusal::Terminal);
        }
        if let Some(hand) = &backfill.hand {
            if schedule.hand.is_some() {
                return Err(Refusal::Backfilling);
            }
            // Upholds S39: the range is in the past and ends before the schedule's next fire time.
            let own = schedule.next_run_at.is_none_or(|next| hand.end <= next)
                && hand.end <= self.meta.at.plus_micros(1)
                && hand.next < hand.end;
            if schedule.revision != backfill.revision || !own {
                return Err(Refusal::Stale);
            }
            if hand.parallel == 0 || hand.parallel > limits::BACKFILL_PARALLEL_MAX {
                return Err(Refusal::Malformed);
            }
            self.check_share_of(slot)?;
        }
        self.touch(slot);
        self.schedules.set_hand(slot, backfill.hand);
        self.end_schedule_if_over(slot, changes);
        self.remember_request(backfill.key);
        Ok(Applied::Done)
    }

    /// Creates the run for the backfill cursor's fire time, and advances the cursor.
    pub(in crate::state::apply) fn fire_again(
        &mut self,
        fire: &Fire<'_>,
        changes: &mut Changes,
    ) -> Result<Applied, Refusal> {
        let (slot, phase, _) = self.named(fire.target)?;
        if matches!(phase, Phase::Done(_)) {
            return Err(Refusal::Terminal);
        }
        if self.pause_of("").is_some() {
            return Err(Refusal::Paused);
        }
        let Some(schedule) = self.schedules.at(slot) else { return Err(Refusal::Malformed) };
        let Some(hand) = schedule.hand else { return Err(Refusal::Stale) };
        let later = fire.next.is_none_or(|next| next > fire.fire_time && next < hand.end);
        if schedule.revision != fire.revision
            || hand.next != fire.fire_time
            || !later
            || !schedule.may_backfill()
        {
            return Err(Refusal::Stale);
        }
        self.check_room()?;
        self.touch(slot);
        self.schedules.set_hand(slot, fire.next.map(|next| BackfillView { next, ..hand }));
        let new = NewRun {
            cause: RunCause::Backfill,
            beside: !Bug::BackfillCountsAsOverlap.is_on(),
            ..NewRun::scheduled(fire.fire_time, None)
        };
        self.new_run(fire.target, &new, fire.open, changes)
    }

    /// Removes the backfill cursor of a touched schedule.
    pub(in crate::state::apply) fn drop_hand(&mut self, task: RecordRef) {
        self.schedules.set_hand(task.slot.0, None);
    }
}
