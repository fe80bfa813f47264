//! Backfills in the reference model.

use super::{Model, Stand};
use crate::state::view::BackfillView;
use crate::state::{Applied, Backfill, Fire, Refusal, Rerun};

impl Model {
    pub(super) fn backfill(&mut self, backfill: &Backfill<'_>) -> Result<Applied, Refusal> {
        let serial = self.find(backfill.target)?;
        let task = &self.entities[&serial];
        if task.overlap.is_none() || task.parent.is_some() {
            return Err(Refusal::Malformed);
        }
        if task.cancel || matches!(task.stand, Stand::Done(_)) {
            return Err(Refusal::Terminal);
        }
        if let Some(hand) = backfill.hand {
            if task.hand.is_some() {
                return Err(Refusal::Backfilling);
            }
            let ahead = hand.end > self.at.plus_micros(1);
            let own = task.next.is_some_and(|next| hand.end > next);
            if ahead || own || hand.next >= hand.end || backfill.revision != task.revision {
                return Err(Refusal::Stale);
            }
        }
        self.at_mut(serial).hand = backfill.hand;
        self.end_task_if_over(serial);
        Ok(Applied::Done)
    }

    pub(super) fn fire_again(&mut self, fire: &Fire<'_>) -> Result<Applied, Refusal> {
        let serial = self.find(fire.target)?;
        let task = &self.entities[&serial];
        if matches!(task.stand, Stand::Done(_)) {
            return Err(Refusal::Terminal);
        }
        if self.pauses.contains("") {
            return Err(Refusal::Paused);
        }
        if task.parent.is_some() || task.runs == 0 && task.overlap.is_none() {
            return Err(Refusal::Malformed);
        }
        let Some(hand) = task.hand else { return Err(Refusal::Stale) };
        let under_way = self.live_runs(serial).into_iter();
        let under_way = under_way.filter(|run| self.entities[run].backfilled).count();
        let later = fire.next.is_none_or(|next| next > fire.fire_time && next < hand.end);
        let planned = hand.next == fire.fire_time && fire.revision == task.revision;
        if !planned || !later || under_way >= hand.parallel as usize {
            return Err(Refusal::Stale);
        }
        self.at_mut(serial).hand = fire.next.map(|next| BackfillView { next, ..hand });
        let beside = Rerun { beside: true, ..Rerun::default() };
        let before = self.serials;
        let answer = self.run(serial, Some(beside), false, fire.open);
        self.at_mut(before + 1).backfilled = true;
        Ok(answer)
    }
}
