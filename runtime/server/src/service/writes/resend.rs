//! Checks submits in the history database when their ids may have been evicted from the dedup table
//! (P8.2). This applies to marked resends, and to every submit that `strict_dedup` covers.

use dtask_client::api::ApiError;
use dtask_core::api::{Accepted, Rejection, ResendVerdict};
use dtask_core::spec::NewTask;
use dtask_core::state::DedupPosition;
use dtask_history::read::ResentId;

use crate::convert::rejected;
use crate::service::{Api, NotServed};

/// How often history is read for one request. A read is outdated only if the namespace's whole part
/// of the dedup table is replaced before the submit is applied again.
const READS_MAX: usize = 4;

impl Api {
    /// Whether the node may need history to decide one of these tasks. A submit that races with a
    /// change of `strict_dedup`, or that its own resend has overtaken, can get
    /// [`Rejection::Evicted`] instead, which is retryable.
    pub(super) fn may_need_history(&self, tasks: &[NewTask], is_resend: bool) -> bool {
        is_resend || self.status.is_strict_for(tasks.iter().map(|task| &*task.id))
    }

    /// Proposes tasks. Those that the node cannot decide are answered from history, or proposed
    /// again if history has no such task. No result is [`Rejection::Evicted`].
    pub(super) async fn propose_with_history(
        &self,
        mut tasks: Vec<NewTask>,
        is_resend: bool,
    ) -> Result<Vec<Result<Accepted, Rejection>>, NotServed> {
        let mut results = self.propose(tasks.clone(), is_resend, None).await?;
        let mut reads = 0;
        loop {
            let evicted = evicted(&results);
            let Some(&(_, first)) = evicted.first() else { return Ok(results) };
            // The whole request fails, which makes every client resend it. That is safe for the
            // tasks that were accepted.
            let try_later = || NotServed::Refused(rejected(Rejection::Evicted(first)));
            if reads == READS_MAX {
                return Err(try_later());
            }
            reads += 1;
            let verdicts = self.decide_evicted(&tasks, is_resend, &evicted).await;
            let verdicts = verdicts.ok_or_else(try_later)?;
            let mut absent = Vec::new();
            for ((index, position), verdict) in evicted.into_iter().zip(verdicts) {
                match verdict {
                    ResendVerdict::Answer(result) => results[index] = result,
                    ResendVerdict::Absent => {
                        tasks[index].absent_as_of = Some(position.as_of);
                        absent.push(index);
                    }
                    ResendVerdict::Unavailable => return Err(try_later()),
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

/// The index of each task that history must decide, with the position at which it was rejected.
fn evicted(results: &[Result<Accepted, Rejection>]) -> Vec<(usize, DedupPosition)> {
    let positions = results.iter().enumerate().filter_map(|(index, result)| {
        let Err(Rejection::Evicted(position)) = result else { return None };
        Some((index, *position))
    });
    positions.collect()
}
