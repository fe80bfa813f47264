//! Unique keys (P8.8). Upholds S111: a namespace, type and key have at most one unfinished task.
//!
//! An unfinished task holds its key through a derived index, so no way of finishing can leave the
//! key locked. Claims add what must outlast the task: `unique_for`, and the answers for resends.

use core::time::Duration;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::id::Slot;
use crate::limits;
use crate::seeded_bugs::Bug;
use crate::state::rows::claims::{Claim, ClaimId, key_hash};
use crate::state::rows::record::flag;
use crate::state::{Applied, Refusal, State, digest};

impl State {
    /// The hash of the unique key of a task with this id and profile.
    pub(in crate::state) fn unique_key(&self, id: &str, profile: u32) -> Option<u64> {
        let interned = self.records.profile(profile).filter(|it| !it.plain)?;
        key_hash(digest::seed(self.key), id, &interned.profile)
    }

    /// The result for a submit of `id` that another task has answered before.
    pub(in crate::state) fn earlier_answer(&self, id: &str, key: u64) -> Option<Applied> {
        let answer = xxh3_64_with_seed(id.as_bytes(), key);
        self.live_claim(ClaimId::Answer(answer)).map(|_| Applied::Duplicate { answer })
    }

    /// Answers a submit of `id` with the task that holds its key. Returns `None` if the key is free.
    pub(in crate::state) fn answer_with_holder(
        &mut self,
        id: &str,
        key: u64,
    ) -> Result<Option<Applied>, Refusal> {
        let holder = match self.records.unique_holders(key).next() {
            // The caller wants the work done, which a task that is being stopped may not do.
            Some(slot) if self.is_stopping(slot) => return Err(Refusal::UniqueKeyHeld),
            Some(slot) => self.claim_for(slot, limits::DEDUP_WINDOW),
            None => self.live_claim(ClaimId::Key(key)).cloned(),
        };
        let Some(holder) = holder else { return Ok(None) };
        let (answer, until) =
            (xxh3_64_with_seed(id.as_bytes(), key), self.meta.at + limits::DEDUP_WINDOW);
        self.set_claim(ClaimId::Answer(answer), Some(Claim { until, ..holder }));
        self.remove_old_claims(1);
        Ok(Some(Applied::Duplicate { answer }))
    }

    /// Refuses a task with `unique_for` if the cluster keeps as many keys as it may have tasks.
    pub(in crate::state) fn check_claim_limit(&self, profile: u32) -> Result<(), Refusal> {
        let claims =
            self.records.profile(profile).and_then(|it| it.profile.conditions().unique_for_ms);
        let is_full = self.claims.keys_len() as u64 >= self.quotas().live_tasks_max;
        if claims.is_some() && is_full { Err(Refusal::UniqueKeysFull) } else { Ok(()) }
    }

    /// Refuses to run a finished task again while another task with its key is unfinished.
    pub(in crate::state) fn check_unique_key_is_free(
        &self,
        id: &str,
        profile: u32,
    ) -> Result<(), Refusal> {
        let key = self.unique_key(id, profile).filter(|_| !Bug::RerunIgnoresUniqueKey.is_on());
        let is_held = key.is_some_and(|key| self.records.unique_holders(key).next().is_some());
        if is_held { Err(Refusal::UniqueKeyHeld) } else { Ok(()) }
    }

    /// Updates the claim of a task with `unique_for` that was created, has finished or was deleted.
    /// A deleted task gives up its claim, because nobody can read its result.
    pub(in crate::state) fn update_key_claim(&mut self, slot: Slot) {
        let Some(task) = self.records.get(slot).filter(|it| !it.has(flag::RUN)) else { return };
        let conditions = self.records.profile(task.profile).map(|it| it.profile.conditions());
        let Some(ms) = conditions.and_then(|it| it.unique_for_ms) else { return };
        let Some(id) = self.unique_key(task.body.id(), task.profile).map(ClaimId::Key) else {
            return;
        };
        if self.live_claim(id).is_none_or(|claim| claim.serial <= task.serial) {
            let claim = self.claim_for(slot, Duration::from_millis(ms));
            let claim = claim.filter(|it| it.until > self.meta.at && !task.has(flag::DELETED));
            self.set_claim(id, claim);
        }
    }

    /// Removes up to `max` claims that have expired or exceed the limit.
    pub(in crate::state) fn remove_old_claims(&mut self, max: usize) {
        for _ in 0..max {
            let Some(id) = self.claims.next_to_remove(self.meta.at) else { return };
            self.set_claim(id, None);
        }
    }

    /// The task behind an [`Applied::Duplicate`] of the entry that was applied last.
    pub fn duplicate_of(&self, answer: u64) -> Option<&Claim> {
        self.claims.rows().get(&ClaimId::Answer(answer))
    }

    /// The number of claims in memory, for keys and for answers.
    pub fn claims_len(&self) -> usize {
        self.claims.rows().len()
    }

    fn live_claim(&self, id: ClaimId) -> Option<&Claim> {
        self.claims.rows().get(&id).filter(|claim| claim.until > self.meta.at)
    }

    /// A claim that names the task in `slot`, and expires `span` after that task was created.
    fn claim_for(&self, slot: Slot, span: Duration) -> Option<Claim> {
        let task = self.records.require(slot)?;
        Some(Claim {
            task: task.body.id().into(),
            serial: task.serial,
            created_at: task.created_at,
            status: self.task_summary(task.reference(slot))?.status,
            until: task.created_at + span,
        })
    }

    /// Whether a one-off task, or the run that repeats it, was asked to stop or is compensating.
    fn is_stopping(&self, task: Slot) -> bool {
        let mut all = self.records.unfinished_slots(task).into_iter().chain([task]);
        all.any(|slot| self.is_aborting(slot))
    }
}
