//! S111: a unique key has at most one unfinished task, and a submit is answered with the key's
//! holder exactly when there is one (P8.8).

use std::collections::BTreeMap;
use std::time::Duration;

use dtask_core::api::Accepted;
use dtask_core::limits::DEDUP_WINDOW;
use dtask_core::spec::{NewTask, Profile};
use dtask_core::state::{Applied, Create, Refusal, State};
use dtask_core::time::Timestamp;
use xxhash_rust::xxh3::xxh3_64;

use super::access::namespace;
use super::{Ledger, LedgerEvent};
use crate::check::{Verdict, Violation, hold};

/// A namespace, a type and a unique key.
type UniqueKey = [Box<str>; 3];
/// The serial of the task that answered a submit, and the time of the answer.
type Answer = (u64, Timestamp);

#[derive(Clone, Debug, Default)]
pub(super) struct UniqueModel {
    /// The serials of all tasks with each key.
    tasks: BTreeMap<UniqueKey, Vec<u64>>,
    /// The holders with which submits of each key and id were answered, and when, oldest first.
    answers: BTreeMap<(UniqueKey, Box<str>), Vec<Answer>>,
    /// Each `Applied::Duplicate` of the current entry, with the serial that it must stand for.
    unverified: Vec<(u64, u64)>,
}

/// Why a submit must not create a task. Each variant has the serial of the other task.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Holder {
    /// An earlier submit of this id was answered with it.
    Answered(u64),
    Unfinished(u64),
    Stopping(u64),
    /// It has finished, and its `unique_for` has not passed.
    Finished(u64),
}

pub(super) fn unique_key(id: &str, profile: &Profile) -> Option<UniqueKey> {
    let key = profile.conditions().unique.clone()?;
    Some([namespace(id).into(), profile.kind.clone(), key])
}

impl Ledger {
    /// The serial of the unfinished task with this key.
    fn unfinished_holder(&self, key: &UniqueKey) -> Option<u64> {
        self.unique.tasks.get(key)?.iter().copied().find(|it| self.records[it].done.is_none())
    }

    /// The serial of another unfinished task with the key of this one.
    pub(super) fn other_holder(&self, serial: u64) -> Option<u64> {
        let task = self.record(serial)?;
        self.unfinished_holder(&unique_key(&task.id, &task.profile)?).filter(|it| *it != serial)
    }

    /// The serial of the task whose `unique_for` keeps this key.
    fn claimant(&self, key: &UniqueKey) -> Option<u64> {
        let serial = *self.unique.tasks.get(key)?.last()?;
        let task = &self.records[&serial];
        let span = Duration::from_millis(task.profile.conditions().unique_for_ms?);
        (!task.deleted && self.at < task.created_at() + span).then_some(serial)
    }

    /// The number of keys that `unique_for` keeps.
    pub(super) fn claimed_keys(&self) -> usize {
        self.unique.tasks.keys().filter_map(|key| self.claimant(key)).count()
    }

    /// The latest of `answers`, if a resend must still get it.
    fn remembered(&self, answers: &[(u64, Timestamp)]) -> Option<u64> {
        answers.last().filter(|(_, at)| self.at.since(*at) < DEDUP_WINDOW).map(|it| it.0)
    }

    fn holder_for(&self, id: &str, profile: &Profile) -> Option<Holder> {
        let key = unique_key(id, profile)?;
        let answers = self.unique.answers.get(&(key.clone(), id.into()));
        if let Some(serial) = answers.and_then(|answers| self.remembered(answers)) {
            return Some(Holder::Answered(serial));
        }
        let Some(serial) = self.unfinished_holder(&key) else {
            return self.claimant(&key).map(Holder::Finished);
        };
        let mut records = self.unfinished_runs(serial).into_iter().chain([serial]);
        let is_stopping =
            records.any(|it| self.records[&it].cancelled || self.records[&it].is_unwinding());
        Some(if is_stopping { Holder::Stopping(serial) } else { Holder::Unfinished(serial) })
    }

    /// S111 for a submit, before the ledger applies it. Returns an event if another task answered.
    pub(super) fn s111_submit_meets_the_holder(
        &mut self,
        create: &Create<'_>,
        profile: &Profile,
        answer: Applied,
    ) -> Result<Option<LedgerEvent>, Violation> {
        use Holder::{Answered, Finished, Stopping, Unfinished};
        use Refusal::{Deleted, Evicted, Forgotten, IdConflict, UniqueKeyConflict, UniqueKeyHeld};
        let id = create.id;
        let (holder, key) = (self.holder_for(id, profile), unique_key(id, profile));
        let is_id_taken = || self.find(id).is_some_and(|(_, it)| it.done.is_none() && !it.deleted);
        let is_right = match (answer, holder) {
            (Applied::Duplicate { .. }, None | Some(Stopping(_))) => false,
            (Applied::Duplicate { .. }, Some(_)) => !is_id_taken(),
            // The id decides before the key does, and S9 checks these answers.
            (Applied::Repeated { .. } | Applied::Refused(IdConflict | Deleted), _) => true,
            (Applied::Refused(Evicted | Forgotten), _) => !matches!(holder, Some(Answered(_))),
            (Applied::Refused(UniqueKeyHeld), _) => matches!(holder, Some(Stopping(_))),
            (Applied::Refused(UniqueKeyConflict), None | Some(Stopping(_))) => false,
            (Applied::Refused(UniqueKeyConflict), Some(_)) => true,
            _ => holder.is_none(),
        };
        hold!("S111", is_right, "{id} is answered {answer:?}, but {key:?} has {holder:?}");
        let Some(key) = key else { return Ok(None) };
        if let Some(holder) = holder {
            self.s141_holder_does_the_same_work(create, profile, holder, answer)?;
        }
        match (answer, holder) {
            (Applied::Created { task, .. }, _) => {
                self.unique.tasks.entry(key).or_default().push(task.serial.0);
            }
            (Applied::Duplicate { answer }, Some(Answered(serial))) => {
                self.unique.unverified.push((answer, serial));
            }
            (Applied::Duplicate { answer }, Some(Unfinished(serial) | Finished(serial))) => {
                self.unique.unverified.push((answer, serial));
                self.unique.answers.entry((key, id.into())).or_default().push((serial, self.at));
            }
            _ => {}
        }
        let is_met = matches!(answer, Applied::Duplicate { .. } | Applied::Refused(UniqueKeyHeld));
        Ok(holder.filter(|_| is_met).map(LedgerEvent::MetHolder))
    }

    /// S141: from level 5, a submit is a conflict exactly if the key's holder does other work.
    fn s141_holder_does_the_same_work(
        &self,
        create: &Create<'_>,
        profile: &Profile,
        holder: Holder,
        answer: Applied,
    ) -> Verdict {
        use Holder::{Answered, Finished, Stopping, Unfinished};
        let (Answered(serial) | Unfinished(serial) | Stopping(serial) | Finished(serial)) = holder;
        let task = &self.records[&serial];
        let is_same = self.work_of(&task.profile, task.payload_hash)
            == self.work_of(profile, xxh3_64(create.payload));
        // A claim has the work that its task had at the time, and none from before level 5.
        let may_be_outdated = matches!(holder, Answered(_)) && task.revision > 1;
        let may_be_unknown =
            !matches!(holder, Unfinished(_)) && task.created_at() <= self.below_level_5_at;
        let is_right = match answer {
            Applied::Duplicate { .. } => {
                is_same || !self.is_at_level_5() || may_be_outdated || may_be_unknown
            }
            Applied::Refused(Refusal::UniqueKeyConflict) => {
                self.is_at_level_5() && (!is_same || may_be_outdated)
            }
            _ => true,
        };
        hold!("S141", is_right, "{} is answered {answer:?} for {holder:?}", create.id);
        Ok(())
    }

    /// S111: a finished task runs again only while no other task with its key is unfinished.
    pub(super) fn s111_rerun_finds_its_key_free(&self, serial: u64) -> Verdict {
        let holder = self.other_holder(serial);
        hold!("S111", holder.is_none(), "{} runs beside serial {holder:?}", self.id_of(serial));
        Ok(())
    }

    /// S111: the answers of an entry name the right tasks. L17: the state has exactly the claims
    /// that have not expired. A seed has fewer claims than one entry can remove.
    pub(super) fn s111_claims_match(&mut self, state: &State) -> Verdict {
        for (answer, serial) in std::mem::take(&mut self.unique.unverified) {
            let (claim, task) = (state.duplicate_of(answer), &self.records[&serial]);
            let is_right = claim.is_some_and(|it| it.serial == serial && it.task == task.id);
            hold!("S111", is_right, "the answer is {claim:?}, not {} ({serial})", task.id);
        }
        if self.index.is_multiple_of(16) {
            let answers = self.unique.answers.values().filter_map(|it| self.remembered(it));
            let (found, expected) = (state.claims_len(), answers.count() + self.claimed_keys());
            hold!("S111", found >= expected, "only {found} of {expected} claims are left");
            hold!("L17", found == expected, "{found} claims are left, but {expected} are needed");
        }
        Ok(())
    }

    /// S111: a reply that names another task has the answer that the log gave to this submit.
    pub fn s111_reply_names_the_holder(&self, task: &NewTask, accepted: &Accepted) -> Verdict {
        let key = unique_key(&task.id, &task.profile);
        let answers = key.and_then(|key| self.unique.answers.get(&(key, task.id.clone())));
        let is_answer = answers.into_iter().flatten().any(|it| it.0 == accepted.serial);
        let is_right = self.record(accepted.serial).is_some_and(|holder| {
            let has_finished = holder.done.is_some() || holder.rerun_index > 0 || holder.deleted;
            accepted.holder.as_ref() == Some(&holder.id)
                && (has_finished || !accepted.status.is_terminal())
        });
        hold!("S111", is_answer && is_right && !accepted.new, "{} is told {accepted:?}", task.id);
        Ok(())
    }
}
