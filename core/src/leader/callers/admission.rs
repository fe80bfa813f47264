//! Admission control. Queues submits and mutations until the next plan, refuses new work under
//! overload (P8.4), and collects the results of a submit's tasks into one reply.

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

/// When a refused client should retry. One commit takes less, and draining the quota takes several.
const FULL_RETRY_MS: u64 = 100;

/// A mutation that waits for the next plan.
#[derive(Clone, Debug, PartialEq)]
pub struct Asked {
    pub ticket: Ticket,
    pub mutation: Mutation,
    /// A ReadIndex round has confirmed this leader since the mutation arrived, so the leader may reply
    /// that the task does not exist.
    pub confirmed: bool,
    pub by: Option<Arc<Asker>>,
}

/// The submits and mutations that a leader has accepted but not planned, and the unanswered
/// submits.
#[derive(Debug, Default)]
pub struct Admission {
    calls: BTreeMap<u64, Call>,
    next_call: u64,
    tasks: VecDeque<Staged>,
    later: Later,
    /// The [`effort`] of the tasks planned since the budget was last reset.
    spent: u32,
    changed: u32,
    /// The size of all queued tasks and mutations.
    bytes: usize,
    changes: Vec<Asked>,
}

/// The bytes that are drafted or proposed but not applied, and their limit (P8.4).
#[derive(Clone, Copy, Debug)]
pub struct Share {
    pub taken: usize,
    pub max: usize,
}

/// A submit that is waiting for the results of its tasks.
#[derive(Debug)]
struct Call {
    ticket: Ticket,
    answers: Vec<Option<Result<Accepted, Rejection>>>,
    left: usize,
    /// At least one task was planned, so the outcome is unknown if leadership ends.
    proposed: bool,
}

impl Admission {
    /// Queues a submit, or a resend if `retry` is set. Returns the reply if it is known
    /// immediately.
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

    /// Queues a mutation. Returns the reply if it is refused.
    pub fn change(&mut self, asked: Asked, share: Share) -> Option<Reply> {
        let bytes = weight_of(&asked);
        match asked.mutation {
            // P8.4: these are admitted under any load.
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

    /// P8.4: new work may use 75% of the quota. The rest is for reports, stops, leases, fire times
    /// and history. A larger request is admitted only when nothing else is pending.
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

    pub fn take_changes(&mut self) -> Vec<Asked> {
        let bytes: usize = self.changes.iter().map(weight_of).sum();
        self.bytes = self.bytes.saturating_sub(bytes);
        core::mem::take(&mut self.changes)
    }

    pub fn put_back(&mut self, asked: Asked) {
        self.bytes += weight_of(&asked);
        self.changes.push(asked);
    }

    /// Charges `cost` to the effort budget of mutations, and returns `false` if that is used up.
    pub const fn has_time_for(&mut self, cost: u32) -> bool {
        let has = cost == 0 || self.changed < limits::EXPRESSIONS_OF_TURN_MAX;
        self.changed += if has { cost } else { 0 };
        has
    }

    /// Whether anything is queued that might take a slot immediately.
    pub fn wants_slots(&self) -> bool {
        !self.tasks.is_empty() || !self.later.is_empty() || !self.changes.is_empty()
    }

    /// Removes the next task to plan. Once the effort budget is used up, costly tasks and the rest
    /// of their submits are deferred until an entry is applied, and cheap tasks overtake them.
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

    /// Resets the effort budgets when an entry is applied or none is in flight. With a budget per
    /// turn, many quick turns would produce entries that every node then applies at once.
    pub const fn rest(&mut self) {
        (self.spent, self.changed) = (0, 0);
    }

    /// Records the result of one task of a submit. Returns the reply once all results are in.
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

    /// The rejections for all pending requests when leadership ends. A submit of which any task was
    /// planned has an unknown outcome, and everything else gets `not_done` (P3.6).
    pub fn drop_all(self, not_done: &Rejection) -> Vec<(Ticket, Rejection)> {
        let calls = self.calls.into_values().map(|call| {
            let why = if call.proposed { Rejection::OutcomeUnknown } else { not_done.clone() };
            (call.ticket, why)
        });
        let changes = self.changes.into_iter().map(|asked| (asked.ticket, not_done.clone()));
        calls.chain(changes).collect()
    }
}

/// The CPU cost of a task besides its size, in units of one cron expression.
fn effort(Staged { task, by, .. }: &Staged) -> u32 {
    recurrence_of(task).map_or(0, schedule::cost) + tables_to_judge(by.as_deref(), &task.profile)
}

/// The cost for each node to authorize an access token's command about `task` (P12.4). A node may
/// have to read the task's own step table, and that of each upstream task.
pub fn tables_to_judge(by: Option<&Asker>, task: &Profile) -> u32 {
    if by.is_none_or(|by| by.hash.is_none()) {
        return 0;
    }
    task.conditions().after.len() as u32 + if *task.kind == *steps::KIND { OWN_TABLE } else { 0 }
}

/// The cost of the task's own step table, which is read in full. Of an upstream table, only queues
/// and types are read.
const OWN_TABLE: u32 = 4;

pub fn recurrence_of(task: &NewTask) -> Option<&Recurrence> {
    match &task.schedule {
        Schedule::Recurring(recurrence) => Some(recurrence),
        Schedule::Now | Schedule::At(_) => None,
    }
}

fn weight(task: &NewTask) -> usize {
    const REST: usize = 256;
    REST + task.id.len()
        + task.name.len()
        + task.payload.len()
        + task.trace.as_stored().len()
        + recalled_bytes(&task.recalled)
}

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
    fn cancel_is_admitted_under_any_load() {
        let mut admission = Admission::default();
        let cancel = Mutation::Cancel { id: "a".into(), run: None, request: None, retry: false };
        for _ in 0..100 {
            assert_eq!(admission.change(ask(cancel.clone()), share(9_999)), None);
        }
        assert_eq!(admission.take_changes().len(), 100);
    }

    #[test]
    fn planned_mutations_free_their_quota() {
        let mut admission = Admission::default();
        for _ in 0..1_000 {
            assert_eq!(admission.change(trigger(), share(0)), None);
            assert_eq!(admission.take_changes().len(), 1);
        }
    }

    #[test]
    fn oversized_request_is_admitted_only_when_idle() {
        let mut admission = Admission::default();
        let tiny = |taken| Share { taken, max: 8 };
        assert!(admission.change(trigger(), tiny(1)).is_some());
        assert_eq!(admission.change(trigger(), tiny(0)), None);
    }
}
