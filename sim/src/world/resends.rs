//! Models how the API layer checks submits in history when their ids may have been evicted (P8.2).

use dtask_core::api::{Accepted, Rejection, Request, ResendVerdict, StoredId};
use dtask_core::id::Ticket;

use super::World;
use super::config::around;
use super::edge::{READ_MICROS, READS_MAX, SLOW_READ_MICROS};
use super::event::SimEvent;
use super::history::HistoryDb;
use super::trace::Probe;
use crate::check::{Violation, hold};

impl HistoryDb {
    /// What the database holds about a task id, or `None` if it has no cursor yet.
    pub fn stored_id(&self, id: &str) -> Option<StoredId> {
        Some(StoredId {
            epoch: self.claim()?.1,
            through: self.through(),
            lost_through: self.gaps().map(|gap| gap.to).max().unwrap_or(0),
            row: self.task(id).cloned(),
        })
    }
}

/// Whether a submit's results leave it unknown if one of its tasks has run.
pub(super) fn has_unknown_id(results: &[Result<Accepted, Rejection>]) -> bool {
    results.iter().any(|it| matches!(it, Err(Rejection::Forgotten | Rejection::Evicted(_))))
}

impl World {
    /// Replaces each [`Rejection::Evicted`] that history can answer. Returns true if history lacks
    /// a task, and the request was repeated with that fact.
    pub(super) fn check_resends_in_history(
        &mut self,
        node: usize,
        ticket: Ticket,
        results: &mut [Result<Accepted, Rejection>],
    ) -> Result<bool, Violation> {
        let Some(call) = self.calls.get_mut(ticket) else { return Ok(false) };
        let (Request::Submit(tasks) | Request::Resubmit(tasks)) = &call.request else {
            return Ok(false);
        };
        let is_resend = matches!(call.request, Request::Resubmit(_));
        let (mut tasks, mut has_absent) = (tasks.clone(), false);
        let ledger = self.chain.ledger();
        for (task, result) in tasks.iter_mut().zip(results) {
            let Err(Rejection::Evicted(position)) = *result else { continue };
            ledger.s9_evicted_namespace_exceeded_its_part(&task.id)?;
            let is_up = self.history.down_until <= self.at;
            let Some(stored) = self.history.stored_id(&task.id).filter(|_| is_up) else { continue };
            let verdict = stored.decide(task, is_resend, position);
            let is_current = stored.epoch == position.epoch && stored.through >= position.stored;
            hold!(
                "S9",
                is_current == (verdict != ResendVerdict::Unavailable),
                "{} is decided as {verdict:?} at {position:?} from {stored:?}",
                task.id
            );
            match verdict {
                ResendVerdict::Answer(answer) => {
                    if let Some(row) = &stored.row {
                        ledger.s9_answer_from_history_is_true(task, row.view.serial, &answer)?;
                    }
                    if answer.is_ok() {
                        self.probes.hit(match is_resend {
                            true => Probe::ResendFoundInHistory,
                            false => Probe::UnmarkedRepeatFoundInHistory,
                        });
                    }
                    *result = answer;
                }
                ResendVerdict::Absent => {
                    (task.absence_mut().as_of, has_absent) = (Some(position.as_of), true);
                }
                ResendVerdict::Unavailable => {}
            }
        }
        if !has_absent || call.history_reads == READS_MAX {
            return Ok(false);
        }
        call.history_reads += 1;
        self.probes.hit(Probe::ResendAbsentFromHistory);
        let time = if self.rng.history.chance(1, 6) { SLOW_READ_MICROS } else { READ_MICROS };
        let at = self.at + 1 + around(&mut self.rng.history, time);
        // This model repeats the whole batch, so tasks that are not checked anyway need the mark.
        let is_marked =
            is_resend || !tasks.iter().all(|it| ledger.is_strict(&it.id) || ledger.is_chosen(it));
        let request =
            Box::new(if is_marked { Request::Resubmit(tasks) } else { Request::Submit(tasks) });
        self.agenda.push(at, SimEvent::Request(node, ticket, request, call.via.is_some()));
        Ok(true)
    }
}
