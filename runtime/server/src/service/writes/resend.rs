//! Checks submits in the history database when their ids may have been evicted from the dedup table
//! (P8.2). This applies to marked resends, to chosen ids, and to every submit that `strict_dedup`
//! covers.

use dtask_client::api::ApiError;
use dtask_core::api::{Accepted, Rejection, ResendVerdict};
use dtask_core::spec::NewTask;
use dtask_core::state::DedupPosition;
use dtask_history::read::ResentId;

use super::order::BatchTurn;
use crate::convert::rejected;
use crate::service::{Api, NotServed};

/// How often history is read for one request. A read is outdated only if the namespace's whole part
/// of the dedup table is replaced before the submit is applied again.
const READS_MAX: usize = 4;

impl Api {
    /// Proposes tasks, and checks their ids in history if necessary. A generated id that races with
    /// a change of `strict_dedup`, or that its own resend has overtaken, can get
    /// [`Rejection::Evicted`] instead, which is retryable.
    pub(super) async fn propose_checked(
        &self,
        mut tasks: Vec<NewTask>,
        is_resend: bool,
        mut turn: Option<&mut BatchTurn>,
    ) -> Result<Vec<Result<Accepted, Rejection>>, NotServed> {
        if is_resend || self.status.is_strict_for(tasks.iter().map(|task| &*task.id)) {
            // The tasks may have to be proposed again, so they keep their turn.
            let results = Box::pin(self.propose_with_history(tasks, is_resend, None)).await?;
            return match evicted(&results).first() {
                // The whole request fails, which makes every client resend it. That is safe for the
                // tasks that were accepted.
                Some(&(_, first)) => Err(NotServed::Refused(rejected(Rejection::Evicted(first)))),
                None => Ok(results),
            };
        }
        let Some(chosen) = tasks.iter().position(|task| !task.is_id_generated()) else {
            return self.propose(tasks, false, turn).await;
        };
        if self.status.checks_chosen_ids() {
            // A task that is checked is created later. Those whose order matters must not pass it.
            turn = None;
            for task in tasks[chosen..].iter_mut().filter(|task| depends_on_order(task)) {
                task.absence_mut().is_generated = false;
            }
        }
        // An id that history cannot decide fails alone, because an SDK batches unrelated submits.
        Box::pin(self.propose_with_history(tasks, false, turn)).await
    }

    /// Proposes tasks. Those that the node cannot decide are answered from history, or proposed
    /// again if history has no such task. They keep [`Rejection::Evicted`] if history cannot answer
    /// now.
    async fn propose_with_history(
        &self,
        mut tasks: Vec<NewTask>,
        is_resend: bool,
        turn: Option<&mut BatchTurn>,
    ) -> Result<Vec<Result<Accepted, Rejection>>, NotServed> {
        let mut results = self.propose(tasks.clone(), is_resend, turn).await?;
        for _ in 0..READS_MAX {
            let evicted = evicted(&results);
            if evicted.is_empty() {
                break;
            }
            let verdicts = self.decide_evicted(&tasks, is_resend, &evicted).await;
            let Some(verdicts) = verdicts else { break };
            let mut absent = Vec::new();
            for ((index, position), verdict) in evicted.into_iter().zip(verdicts) {
                match verdict {
                    ResendVerdict::Answer(result) => results[index] = result,
                    ResendVerdict::Absent => {
                        tasks[index].absence_mut().as_of = Some(position.as_of);
                        absent.push(index);
                    }
                    ResendVerdict::Unavailable => return Ok(results),
                }
            }
            let again = absent.iter().map(|index| tasks[*index].clone()).collect();
            let outcomes = match self.propose(again, is_resend, None).await {
                Ok(outcomes) => outcomes,
                Err(no) if absent.len() == results.len() => return Err(no),
                // Other tasks of the batch may have been created.
                Err(_) => return Err(NotServed::Refused(ApiError::outcome_unknown())),
            };
            for (index, outcome) in absent.into_iter().zip(outcomes) {
                results[index] = outcome;
            }
        }
        Ok(results)
    }

    /// One verdict for each evicted task, or `None` if the database cannot be read.
    async fn decide_evicted(
        &self,
        tasks: &[NewTask],
        is_resend: bool,
        evicted: &[(usize, DedupPosition)],
    ) -> Option<Vec<ResendVerdict>> {
        let Some(history) = self.verified_history().await.ok()? else {
            return Some(vec![ResendVerdict::Answer(Err(Rejection::Forgotten)); evicted.len()]);
        };
        let ids = evicted.iter().map(|&(index, _)| ResentId {
            id: tasks[index].id.clone(),
            payload_bytes: tasks[index].payload.len(),
        });
        let stored = history.stored_ids(ids.collect()).await;
        let stored = stored.map_err(|away| self.history_failed(&away)).ok()?;
        let pairs = evicted.iter().zip(stored);
        Some(
            pairs
                .map(|(&(index, position), id)| id.decide(&tasks[index], is_resend, position))
                .collect(),
        )
    }
}

/// Whether a task behaves differently if it is created before an earlier task of its batch.
fn depends_on_order(task: &NewTask) -> bool {
    let conditions = task.profile.conditions();
    !task.profile.key.is_empty() || !conditions.after.is_empty() || conditions.unique.is_some()
}

/// The index of each task that history must decide, with the position at which it was rejected.
fn evicted(results: &[Result<Accepted, Rejection>]) -> Vec<(usize, DedupPosition)> {
    let positions = results.iter().enumerate().filter_map(|(index, result)| {
        let Err(Rejection::Evicted(position)) = result else { return None };
        Some((index, *position))
    });
    positions.collect()
}
