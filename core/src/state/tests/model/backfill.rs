//! Backfills in the reference model.

use super::{ModelPhase, ReferenceModel};
use crate::state::view::BackfillView;
use crate::state::{Applied, Backfill, Fire, Refusal, Rerun};

impl ReferenceModel {
    pub(super) fn backfill(&mut self, backfill: &Backfill<'_>) -> Result<Applied, Refusal> {
        let serial = self.find(backfill.target)?;
        let task = &self.records[&serial];
        if task.overlap.is_none() || task.parent.is_some() {
            return Err(Refusal::Malformed);
        }
        if task.cancel || matches!(task.phase, ModelPhase::Done(_)) {
            return Err(Refusal::Terminal);
        }
        if let Some(cursor) = backfill.cursor {
            if task.backfill.is_some() {
                return Err(Refusal::Backfilling);
            }
            let ahead = cursor.end > self.at.plus_micros(1);
            let own = task.next.is_some_and(|next| cursor.end > next);
            if ahead || own || cursor.next >= cursor.end || backfill.revision != task.revision {
                return Err(Refusal::Stale);
            }
        }
        self.at_mut(serial).backfill = backfill.cursor;
        self.end_task_if_over(serial);
        Ok(Applied::Done)
    }

    pub(super) fn fire_backfill(&mut self, fire: &Fire<'_>) -> Result<Applied, Refusal> {
        let serial = self.find(fire.target)?;
        let task = &self.records[&serial];
        if matches!(task.phase, ModelPhase::Done(_)) {
            return Err(Refusal::Terminal);
        }
        if self.pauses.contains("") {
            return Err(Refusal::Paused);
        }
        if task.parent.is_some() || task.runs == 0 && task.overlap.is_none() {
            return Err(Refusal::Malformed);
        }
        let Some(cursor) = task.backfill else { return Err(Refusal::Stale) };
        let under_way = self.live_runs(serial).into_iter();
        let under_way = under_way.filter(|run| self.records[run].backfilled).count();
        let later = fire.next.is_none_or(|next| next > fire.fire_time && next < cursor.end);
        let planned = cursor.next == fire.fire_time && fire.revision == task.revision;
        if !planned || !later || under_way >= cursor.parallel as usize {
            return Err(Refusal::Stale);
        }
        self.at_mut(serial).backfill = fire.next.map(|next| BackfillView { next, ..cursor });
        let beside = Rerun { concurrent: true, ..Rerun::default() };
        let before = self.serials;
        let answer = self.run(serial, Some(beside), false, fire.open);
        self.at_mut(before + 1).backfilled = true;
        Ok(answer)
    }
}
