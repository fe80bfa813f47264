//! Requests on their way to become commands: staged until the turn's plan, then counted until
//! `apply` has answered every part.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;

use super::later::{Later, Staged};
use crate::ask::{Accepted, Mutation, Rejection, Reply};
use crate::id::Ticket;
use crate::limits;
use crate::pass::Asker;
use crate::spec::upstream::recalled_bytes;
use crate::spec::{NewTask, Profile, Recurrence, Schedule, schedule, steps};

/// When a refused caller should try again: a commit takes less, a full share some of them.
const FULL_RETRY_MS: u64 = 100;

/// A mutation that waits for the next plan.
#[derive(Clone, Debug, PartialEq)]
pub struct Asked {
    pub ticket: Ticket,
    pub mutation: Mutation,
    /// A ReadIndex round has confirmed this leader since the mutation arrived, so the leader may reply
    /// that the task does not exist.
    pub confirmed: bool,
    /// The sender, if the cluster requires authentication.
    pub by: Option<Arc<Asker>>,
}

/// The submits and changes of one leadership.
#[derive(Debug, Default)]
pub struct Admission {
    calls: BTreeMap<u64, Call>,
    next_call: u64,
    tasks: VecDeque<Staged>,
    /// What is left of submits that were too much effort for their turn.
    later: Later,
    /// The [`effort`] of the tasks that were taken since an entry was last applied.
    spent: u32,
    /// The same of changes.
    changed: u32,
    /// What the staged tasks and changes weigh.
    bytes: usize,
    /// Changes in order of arrival.
    changes: Vec<Asked>,
}

/// What is on its way, and how much of it there may be (P8.4).
#[derive(Clone, Copy, Debug)]
pub struct Share {
    /// Bytes that are drafted or proposed, and not yet applied.
    pub taken: usize,
    /// The bound of all of them.
    pub max: usize,
}

#[derive(Debug)]
struct Call {
    ticket: Ticket,
    answers: Vec<Option<Result<Accepted, Rejection>>>,
    left: usize,
    /// One of its tasks is proposed, so its outcome may become unknown.
    proposed: bool,
}

impl Admission {
    /// Stages a submit or, with `retry`, a re-send; the reply, if it can be given at once.
    pub fn submit(
        &mut self,
        ticket: Ticket,
        (tasks, retry): (Vec<NewTask>, bool),
        by: Option<&Arc<Asker>>,
        share: Share,
    ) -> Option<Reply> {
        if tasks.is_empty() {
            return Some(Reply::Submitted(Vec::new()));
        }
        let bytes: usize = tasks.iter().map(weight).sum();
        if let Some(full) = self.refuse(bytes, share) {
            return Some(Reply::Rejected(full));
        }
        self.bytes += bytes;
        let call = self.next_call;
        self.next_call += 1;
        let left = tasks.len();
        let answers = (0..left).map(|_| None).collect();
        self.calls.insert(call, Call { ticket, answers, left, proposed: false });
        let staged = (0..).zip(tasks).map(|(place, task)| Staged {
            call,
            place,
            task,
            retry,
            by: by.cloned(),
        });
        self.tasks.extend(staged);
        None
    }

    /// Stages a change; the reply if it is refused.
    pub fn change(&mut self, asked: Asked, share: Share) -> Option<Reply> {
        let bytes = weight_of(&asked);
        match asked.mutation {
            // P8.4: admitted under every overload.
            Mutation::Cancel { .. }
            | Mutation::Pause { .. }
            | Mutation::Valve { .. }
            | Mutation::SkipAhead
            | Mutation::Limit { .. }
            | Mutation::UpdateSettings(_)
            | Mutation::Pass { .. } => {}
            Mutation::Trigger { .. }
            | Mutation::Delete { .. }
            | Mutation::Claim { .. }
            | Mutation::Backfill { .. }
            | Mutation::Update { .. }
            | Mutation::Resume { .. } => {
                if let Some(full) = self.refuse(bytes, share) {
                    return Some(Reply::Rejected(full));
                }
            }
        }
        self.bytes += bytes;
        self.changes.push(asked);
        None
    }

    /// P8.4: new work takes three quarters of what may be on its way; the rest is for reports,
    /// stops, leases, fires and history. What is larger than that goes when nothing else does.
    fn refuse(&self, bytes: usize, share: Share) -> Option<Rejection> {
        let taken = share.taken + self.bytes;
        let max = share.max / 4 * 3;
        if taken == 0 || taken + bytes <= max {
            return None;
        }
        let what = alloc::format!(
            "the cluster is overloaded: {} KiB of changes are waiting to be committed, and new \
             work is accepted only below {} KiB; try again later",
            taken >> 10,
            max >> 10
        );
        Some(Rejection::Full { what: what.into(), retry_after_ms: FULL_RETRY_MS })
    }

    /// Takes the staged changes, in order of arrival.
    pub fn take_changes(&mut self) -> Vec<Asked> {
        let bytes: usize = self.changes.iter().map(weight_of).sum();
        self.bytes = self.bytes.saturating_sub(bytes);
        core::mem::take(&mut self.changes)
    }

    /// A change that cannot be planned yet waits for the next turn, in its order.
    pub fn put_back(&mut self, asked: Asked) {
        self.bytes += weight_of(&asked);
        self.changes.push(asked);
    }

    /// Whether this turn has time for a change of this effort; if so, it is spent.
    pub const fn has_time_for(&mut self, cost: u32) -> bool {
        let has = cost == 0 || self.changed < limits::EXPRESSIONS_OF_TURN_MAX;
        self.changed += if has { cost } else { 0 };
        has
    }

    /// Whether something is staged that may take a slot at once.
    pub fn wants_slots(&self) -> bool {
        !self.tasks.is_empty() || !self.later.is_empty() || !self.changes.is_empty()
    }

    /// Takes the next task to be proposed. When a turn has had its share of effort, submits that take more wait
    /// for the next one, which what becomes of this entry begins; others pass them.
    pub fn pop(&mut self) -> Option<Staged> {
        let staged = if self.spent < limits::EXPRESSIONS_OF_TURN_MAX {
            self.later.pop().or_else(|| self.tasks.pop_front())?
        } else {
            while let Some(next) =
                self.tasks.pop_front_if(|next| effort(next) > 0 || self.later.has_call_of(next))
            {
                self.later.push(next);
            }
            self.tasks.pop_front()?
        };
        self.spent += effort(&staged);
        self.bytes = self.bytes.saturating_sub(weight(&staged.task));
        if let Some(call) = self.calls.get_mut(&staged.call) {
            call.proposed = true;
        }
        Some(staged)
    }

    /// There is time again: an entry was applied, or none is on its way. If each turn had its share,
    /// many quick ones would make entries that all nodes apply at once.
    pub const fn rest(&mut self) {
        (self.spent, self.changed) = (0, 0);
    }

    /// Notes the answer to one task of a submit; the reply when it was the last.
    pub fn answer(
        &mut self,
        call: u64,
        place: u32,
        answer: Result<Accepted, Rejection>,
    ) -> Option<(Ticket, Reply)> {
        let entry = self.calls.get_mut(&call)?;
        let cell = entry.answers.get_mut(place as usize)?;
        if cell.replace(answer).is_none() {
            entry.left -= 1;
        }
        if entry.left > 0 {
            return None;
        }
        let call = self.calls.remove(&call)?;
        Some((call.ticket, Reply::Submitted(call.answers.into_iter().flatten().collect())))
    }

    /// Everything that still waits, when leadership ends: a submit of which nothing was proposed
    /// was certainly not done, of any other nobody here can know (P3.6).
    pub fn drop_all(self, not_done: &Rejection) -> Vec<(Ticket, Rejection)> {
        let calls = self.calls.into_values().map(|call| {
            let why = if call.proposed { Rejection::OutcomeUnknown } else { not_done.clone() };
            (call.ticket, why)
        });
        let changes = self.changes.into_iter().map(|asked| (asked.ticket, not_done.clone()));
        calls.chain(changes).collect()
    }
}

/// What a task takes beyond its bytes, in expressions of a calendar.
fn effort(Staged { task, by, .. }: &Staged) -> u32 {
    recurrence_of(task).map_or(0, schedule::cost) + tables_to_judge(by.as_deref(), &task.profile)
}

/// How many tables of steps each node may have to read to judge a token's command about such a task
/// (P12.4): its own, and one of each task that it comes after, whatever that has become by then.
pub fn tables_to_judge(by: Option<&Asker>, task: &Profile) -> u32 {
    if by.is_none_or(|by| by.hash.is_none()) {
        return 0;
    }
    task.conditions().after.len() as u32 + if *task.kind == *steps::KIND { OWN_TABLE } else { 0 }
}

/// Of its own steps all is read, of the others' only queue and type.
const OWN_TABLE: u32 = 4;

/// How a task recurs.
pub fn recurrence_of(task: &NewTask) -> Option<&Recurrence> {
    match &task.schedule {
        Schedule::Recurring(recurrence) => Some(recurrence),
        Schedule::Now | Schedule::At(_) => None,
    }
}

/// What a task weighs while it waits.
fn weight(task: &NewTask) -> usize {
    const REST: usize = 256;
    REST + task.id.len()
        + task.name.len()
        + task.payload.len()
        + task.trace.as_stored().len()
        + recalled_bytes(&task.recalled)
}

/// What a change weighs while it waits.
fn weight_of(asked: &Asked) -> usize {
    const REST: usize = 64;
    let past = asked.mutation.archived().map_or(0, |past| past.view.payload.len());
    let said = match &asked.mutation {
        Mutation::Update { task, .. } => weight(task),
        Mutation::Pause { note, .. } | Mutation::Valve { pause: Some(note), .. } => note.len(),
        Mutation::Trigger { payload, recalled, stored_run, .. } => {
            recalled_bytes(recalled)
                + payload.as_ref().map_or(0, Bytes::len)
                + stored_run.as_ref().map_or(0, |run| run.bytes())
        }
        Mutation::UpdateSettings(update) => update.bytes(),
        Mutation::Valve { pause: None, .. }
        | Mutation::SkipAhead
        | Mutation::Limit { .. }
        | Mutation::Pass { .. }
        | Mutation::Cancel { .. }
        | Mutation::Claim { .. }
        | Mutation::Backfill { .. }
        | Mutation::Resume { .. }
        | Mutation::Delete { .. } => 0,
    };
    REST + asked.mutation.subject().len() + past + said
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ask(mutation: Mutation) -> Asked {
        Asked { ticket: Ticket(1), mutation, confirmed: false, by: None }
    }

    fn trigger() -> Asked {
        ask(Mutation::Trigger {
            id: "some-task".into(),
            wish: crate::state::Wish::Trigger,
            beside: false,
            payload: None,
            request: None,
            retry: false,
            recalled: Vec::new(),
            past: None,
            stored_run: None,
        })
    }

    fn share(taken: usize) -> Share {
        Share { taken, max: 4_000 }
    }

    #[test]
    fn a_quarter_is_kept_from_new_work() {
        let mut admission = Admission::default();
        let delete = ask(Mutation::Delete { id: "some-task".into(), cancel: true, past: None });
        assert_eq!(admission.change(trigger(), share(2_900)), None);
        for change in [trigger(), delete] {
            let Some(Reply::Rejected(Rejection::Full { retry_after_ms, .. })) =
                admission.change(change, share(2_900))
            else {
                panic!("73 staged bytes and 73 more exceed three quarters");
            };
            assert!(retry_after_ms > 0);
        }
    }

    #[test]
    fn a_cancel_is_taken_under_every_load() {
        let mut admission = Admission::default();
        let cancel = Mutation::Cancel { id: "a".into(), run: None, request: None, retry: false };
        for _ in 0..100 {
            assert_eq!(admission.change(ask(cancel.clone()), share(9_999)), None);
        }
        assert_eq!(admission.take_changes().len(), 100);
    }

    #[test]
    fn what_was_taken_weighs_nothing() {
        let mut admission = Admission::default();
        for _ in 0..1_000 {
            assert_eq!(admission.change(trigger(), share(0)), None);
            assert_eq!(admission.take_changes().len(), 1);
        }
    }

    #[test]
    fn what_is_larger_than_all_goes_when_nothing_else_does() {
        let mut admission = Admission::default();
        let tiny = |taken| Share { taken, max: 8 };
        assert!(admission.change(trigger(), tiny(1)).is_some());
        assert_eq!(admission.change(trigger(), tiny(0)), None);
    }
}
