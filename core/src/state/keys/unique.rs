//! Unique keys (P8.8). Upholds S111: a namespace, type and key have at most one unfinished task.
//!
//! An unfinished task holds its key through a derived index, so no way of finishing can leave the
//! key locked. Claims add what must outlast the task: `unique_for`, and the answers for resends.

use core::time::Duration;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::id::Slot;
use crate::limits;
use crate::seeded_bugs::Bug;
use crate::spec::work;
use crate::state::rows::claims::{Claim, ClaimId, key_hash};
use crate::state::rows::record::flag;
use crate::state::{Applied, Create, Refusal, State, digest, durable};

impl State {
    /// The task behind an [`Applied::Duplicate`] of the entry that was applied last.
    pub fn duplicate_of(&self, answer: u64) -> Option<&Claim> {
        self.claims.rows().get(&ClaimId::Answer(answer))
    }

    /// The number of claims in memory, for keys and for answers.
    pub fn claims_len(&self) -> usize {
        self.claims.rows().len()
    }
}

/// The hash of the unique key of a task with this id and profile.
pub(in crate::state) fn unique_key(state: &State, id: &str, profile: u32) -> Option<u64> {
    let interned = state.records.profile(profile).filter(|it| !it.plain)?;
    key_hash(digest::seed(state.key), id, &interned.profile)
}

/// What a submit must share with a task to be answered with it.
#[derive(Clone, Copy)]
pub(in crate::state) struct UniqueSubmit<'a> {
    id: &'a str,
    key: u64,
    command: Option<u64>,
}

impl<'a> UniqueSubmit<'a> {
    /// Returns `None` for a task without a unique key.
    pub(in crate::state) fn of(state: &State, create: &Create<'a>, profile: u32) -> Option<Self> {
        let key = unique_key(state, create.id, profile)?;
        let kind = &state.records.profile(profile)?.profile.kind;
        Some(Self { id: create.id, key, command: work::command_hash(kind, create.payload) })
    }

    fn answer(self) -> u64 {
        xxh3_64_with_seed(self.id.as_bytes(), self.key)
    }

    /// Upholds S141. A claim from before level 5 has no command.
    fn check_command(self, holder: &Claim) -> Result<(), Refusal> {
        let is_other = holder.command.is_some_and(|held| Some(held) != self.command)
            && !Bug::UniqueKeyMergesOtherWork.is_on();
        if is_other { Err(Refusal::UniqueKeyConflict) } else { Ok(()) }
    }
}

/// The result for a submit whose id another task has answered before.
pub(in crate::state) fn earlier_answer(
    state: &State,
    submit: UniqueSubmit<'_>,
) -> Option<Result<Applied, Refusal>> {
    let answer = submit.answer();
    let claim = live_claim(state, ClaimId::Answer(answer))?;
    Some(submit.check_command(claim).map(|()| Applied::Duplicate { answer }))
}

/// Answers a submit with the task that holds its key. Returns `None` if the key is free.
pub(in crate::state) fn answer_with_holder(
    state: &mut State,
    submit: UniqueSubmit<'_>,
) -> Result<Option<Applied>, Refusal> {
    let key = submit.key;
    let holder = match state.records.unique_holders(key).next() {
        // The caller wants the work done, which a task that is being stopped may not do.
        Some(slot) if is_stopping(state, slot) => return Err(Refusal::UniqueKeyHeld),
        Some(slot) => claim_for(state, slot, limits::DEDUP_WINDOW),
        None => live_claim(state, ClaimId::Key(key)).cloned(),
    };
    let Some(holder) = holder else { return Ok(None) };
    submit.check_command(&holder)?;
    let (answer, until) = (submit.answer(), state.meta.at + limits::DEDUP_WINDOW);
    state.set_claim(ClaimId::Answer(answer), Some(Claim { until, ..holder }));
    remove_old_claims(state, 1);
    Ok(Some(Applied::Duplicate { answer }))
}

/// Refuses a task with `unique_for` if the cluster keeps as many keys as it may have tasks.
pub(in crate::state) fn check_claim_limit(state: &State, profile: u32) -> Result<(), Refusal> {
    let claims =
        state.records.profile(profile).and_then(|it| it.profile.conditions().unique_for_ms);
    let is_full = state.claims.keys_len() as u64 >= state.quotas().live_tasks_max;
    if claims.is_some() && is_full { Err(Refusal::UniqueKeysFull) } else { Ok(()) }
}

/// Refuses to run a finished task again while another task with its key is unfinished.
pub(in crate::state) fn check_unique_key_is_free(
    state: &State,
    id: &str,
    profile: u32,
) -> Result<(), Refusal> {
    let key = unique_key(state, id, profile).filter(|_| !Bug::RerunIgnoresUniqueKey.is_on());
    let is_held = key.is_some_and(|key| state.records.unique_holders(key).next().is_some());
    if is_held { Err(Refusal::UniqueKeyHeld) } else { Ok(()) }
}

/// Updates the claim of a task with `unique_for` that was created, has finished or was deleted.
/// A deleted task gives up its claim, because nobody can read its result.
pub(in crate::state) fn update_key_claim(state: &mut State, slot: Slot) {
    let Some(task) = state.records.get(slot).filter(|it| !it.has(flag::RUN)) else { return };
    let conditions = state.records.profile(task.profile).map(|it| it.profile.conditions());
    let Some(ms) = conditions.and_then(|it| it.unique_for_ms) else { return };
    let Some(id) = unique_key(state, task.body.id(), task.profile).map(ClaimId::Key) else {
        return;
    };
    if live_claim(state, id).is_none_or(|claim| claim.serial <= task.serial) {
        let claim = claim_for(state, slot, Duration::from_millis(ms));
        let claim = claim.filter(|it| it.until > state.meta.at && !task.has(flag::DELETED));
        state.set_claim(id, claim);
    }
}

/// Removes up to `max` claims that have expired or exceed the limit.
pub(in crate::state) fn remove_old_claims(state: &mut State, max: usize) {
    for _ in 0..max {
        let Some(id) = state.claims.next_to_remove(state.meta.at) else { return };
        state.set_claim(id, None);
    }
}

fn live_claim(state: &State, id: ClaimId) -> Option<&Claim> {
    state.claims.rows().get(&id).filter(|claim| claim.until > state.meta.at)
}

/// A claim that names the task in `slot`, and expires `span` after that task was created.
fn claim_for(state: &State, slot: Slot, span: Duration) -> Option<Claim> {
    let task = state.records.require(slot)?;
    Some(Claim {
        task: task.body.id().into(),
        serial: task.serial,
        created_at: task.created_at,
        status: state.task_summary(task.reference(slot))?.status,
        until: task.created_at + span,
        command: state
            .records
            .unique_command(slot)
            .filter(|_| state.rules().merges_only_same_work()),
    })
}

/// Whether a one-off task, or the run that repeats it, was asked to stop or is compensating.
fn is_stopping(state: &State, task: Slot) -> bool {
    let mut all = state.records.unfinished_slots(task).into_iter().chain([task]);
    all.any(|slot| durable::is_aborting(state, slot))
}
