//! Admission control. Queues submits and mutations until the next plan, refuses new work under
//! overload (P8.4), and collects the results of a submit's tasks into one reply.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::Vec;

use bytes::Bytes;

use super::deferred::{DeferredTasks, PendingTask};
use crate::api::{Accepted, Mutation, Rejection, Reply};
use crate::grant::Principal;
use crate::id::Ticket;
use crate::limits;
use crate::spec::upstream::archived_upstreams_bytes;
use crate::spec::{NewTask, Profile, Recurrence, Schedule, schedule, steps};

/// When a refused client should retry. One commit takes less, and draining the quota takes several.
const FULL_RETRY_MS: u64 = 100;

/// A mutation that waits for the next plan.
#[derive(Clone, Debug, PartialEq)]
pub struct PendingMutation {
    pub ticket: Ticket,
    pub mutation: Mutation,
    /// A ReadIndex round has confirmed this leader since the mutation arrived, so the leader may reply
    /// that the task does not exist.
    pub confirmed: bool,
    pub by: Option<Arc<Principal>>,
}

/// The submits and mutations that are accepted but not planned, and the unanswered submits.
#[derive(Debug, Default)]
pub struct Admission {
    submits: BTreeMap<u64, PendingSubmit>,
    next_submit: u64,
    tasks: VecDeque<PendingTask>,
    deferred: DeferredTasks,
    /// The [`effort`] of the tasks planned since the budget was last reset.
    task_effort: u32,
    mutation_effort: u32,
    /// The size of all queued tasks and mutations.
    bytes: usize,
    mutations: Vec<PendingMutation>,
}

/// The bytes that are drafted or proposed but not applied, and their limit (P8.4).
#[derive(Clone, Copy, Debug)]
pub struct InflightQuota {
    pub used: usize,
    pub max: usize,
}

#[derive(Debug)]
struct PendingSubmit {
    ticket: Ticket,
    results: Vec<Option<Result<Accepted, Rejection>>>,
    left: usize,
    /// At least one task was planned, so the outcome is unknown if leadership ends.
    proposed: bool,
}

impl Admission {
    /// Queues a submit, or a resend if `retry` is set. Returns the reply if it is already known.
    pub fn submit(
        &mut self,
        ticket: Ticket,
        (tasks, retry): (Vec<NewTask>, bool),
        by: Option<&Arc<Principal>>,
        quota: InflightQuota,
    ) -> Option<Reply> {
        if tasks.is_empty() {
            return Some(Reply::Submitted(Vec::new()));
        }
        let bytes: usize = tasks.iter().map(task_size).sum();
        if let Some(full) = self.refuse(bytes, quota) {
            return Some(Reply::Rejected(full));
        }
        self.bytes += bytes;
        let submit = self.next_submit;
        self.next_submit += 1;
        let left = tasks.len();
        let results = (0..left).map(|_| None).collect();
        self.submits.insert(submit, PendingSubmit { ticket, results, left, proposed: false });
        let staged = (0..).zip(tasks).map(|(position, task)| PendingTask {
            submit,
            position,
            task,
            retry,
            by: by.cloned(),
        });
        self.tasks.extend(staged);
        None
    }

    /// Queues a mutation. Returns the reply if it is refused.
    pub fn mutate(&mut self, pending: PendingMutation, quota: InflightQuota) -> Option<Reply> {
        let bytes = mutation_size(&pending);
        match pending.mutation {
            // P8.4: these are admitted under any load.
            Mutation::Cancel { .. }
            | Mutation::Pause { .. }
            | Mutation::SetQueuePause { .. }
            | Mutation::SkipAhead
            | Mutation::SetQueueLimits { .. }
            | Mutation::UpdateSettings(_)
            | Mutation::SetTokenGrant { .. } => {}
            Mutation::Trigger { .. }
            | Mutation::Delete { .. }
            | Mutation::Claim { .. }
            | Mutation::Backfill { .. }
            | Mutation::Update { .. }
            | Mutation::Resume { .. } => {
                if let Some(full) = self.refuse(bytes, quota) {
                    return Some(Reply::Rejected(full));
                }
            }
        }
        self.bytes += bytes;
        self.mutations.push(pending);
        None
    }

    /// P8.4: new work may use 75% of the quota. The rest is for reports, stops, leases, fire times
    /// and history. A larger request is admitted only when nothing else is pending.
    fn refuse(&self, bytes: usize, quota: InflightQuota) -> Option<Rejection> {
        let taken = quota.used + self.bytes;
        let max = quota.max / 4 * 3;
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

    pub fn take_mutations(&mut self) -> Vec<PendingMutation> {
        let bytes: usize = self.mutations.iter().map(mutation_size).sum();
        self.bytes = self.bytes.saturating_sub(bytes);
        core::mem::take(&mut self.mutations)
    }

    pub fn requeue(&mut self, pending: PendingMutation) {
        self.bytes += mutation_size(&pending);
        self.mutations.push(pending);
    }

    /// Charges `cost` to the effort budget of mutations, and returns `false` if that is used up.
    pub const fn try_charge(&mut self, cost: u32) -> bool {
        let has = cost == 0 || self.mutation_effort < limits::EXPRESSIONS_PER_TURN_MAX;
        self.mutation_effort += if has { cost } else { 0 };
        has
    }

    /// Whether anything is queued that might take a slot immediately.
    pub fn wants_slots(&self) -> bool {
        !self.tasks.is_empty() || !self.deferred.is_empty() || !self.mutations.is_empty()
    }

    /// Removes the next task to plan. Once the effort budget is used up, costly tasks and the rest
    /// of their submits are deferred until an entry is applied, and cheap tasks overtake them.
    pub fn pop(&mut self) -> Option<PendingTask> {
        let staged = if self.task_effort < limits::EXPRESSIONS_PER_TURN_MAX {
            self.deferred.pop().or_else(|| self.tasks.pop_front())?
        } else {
            while let Some(next) = self
                .tasks
                .pop_front_if(|next| effort(next) > 0 || self.deferred.has_submit_of(next))
            {
                self.deferred.push(next);
            }
            self.tasks.pop_front()?
        };
        self.task_effort += effort(&staged);
        self.bytes = self.bytes.saturating_sub(task_size(&staged.task));
        if let Some(call) = self.submits.get_mut(&staged.submit) {
            call.proposed = true;
        }
        Some(staged)
    }

    /// Resets the effort budgets when an entry is applied or none is in flight. With a budget per
    /// turn, many quick turns would produce entries that every node then applies at once.
    pub const fn reset_budget(&mut self) {
        (self.task_effort, self.mutation_effort) = (0, 0);
    }

    /// Records the result of one task of a submit. Returns the reply once all results are in.
    pub fn record_result(
        &mut self,
        call: u64,
        position: u32,
        answer: Result<Accepted, Rejection>,
    ) -> Option<(Ticket, Reply)> {
        let entry = self.submits.get_mut(&call)?;
        let cell = entry.results.get_mut(position as usize)?;
        if cell.replace(answer).is_none() {
            entry.left -= 1;
        }
        if entry.left > 0 {
            return None;
        }
        let call = self.submits.remove(&call)?;
        Some((call.ticket, Reply::Submitted(call.results.into_iter().flatten().collect())))
    }

    /// The rejections for all pending requests when leadership ends. A submit of which any task was
    /// planned has an unknown outcome, and everything else gets `not_done` (P3.6).
    pub fn reject_all(self, not_done: &Rejection) -> Vec<(Ticket, Rejection)> {
        let calls = self.submits.into_values().map(|call| {
            let why = if call.proposed { Rejection::OutcomeUnknown } else { not_done.clone() };
            (call.ticket, why)
        });
        let changes = self.mutations.into_iter().map(|pending| (pending.ticket, not_done.clone()));
        calls.chain(changes).collect()
    }
}

/// The CPU cost of a task besides its size, in units of one cron expression.
fn effort(PendingTask { task, by, .. }: &PendingTask) -> u32 {
    recurrence_of(task).map_or(0, schedule::cost) + authorization_cost(by.as_deref(), &task.profile)
}

/// The cost for each node to authorize an access token's command about `task` (P12.4). A node may
/// have to read the task's own step table, and that of each upstream task.
pub fn authorization_cost(by: Option<&Principal>, task: &Profile) -> u32 {
    if by.is_none_or(|by| by.hash.is_none()) {
        return 0;
    }
    task.conditions().after.len() as u32
        + if *task.kind == *steps::KIND { OWN_TABLE_COST } else { 0 }
}

/// A task's own step table is read in full. Of an upstream table, only queues and types are read.
const OWN_TABLE_COST: u32 = 4;

pub fn recurrence_of(task: &NewTask) -> Option<&Recurrence> {
    match &task.schedule {
        Schedule::Recurring(recurrence) => Some(recurrence),
        Schedule::Now | Schedule::At(_) => None,
    }
}

fn task_size(task: &NewTask) -> usize {
    const OVERHEAD: usize = 256;
    OVERHEAD
        + task.id.len()
        + task.name.len()
        + task.payload.len()
        + task.trace.as_stored().len()
        + archived_upstreams_bytes(&task.archived_upstreams)
}

fn mutation_size(pending: &PendingMutation) -> usize {
    const OVERHEAD: usize = 64;
    let archived = pending.mutation.archived().map_or(0, |archived| archived.view.payload.len());
    let content = match &pending.mutation {
        Mutation::Update { task, .. } => task_size(task),
        Mutation::Pause { note, .. } | Mutation::SetQueuePause { pause: Some(note), .. } => {
            note.len()
        }
        Mutation::Trigger { payload, upstreams, stored_run, .. } => {
            archived_upstreams_bytes(upstreams)
                + payload.as_ref().map_or(0, Bytes::len)
                + stored_run.as_ref().map_or(0, |run| run.bytes())
        }
        Mutation::UpdateSettings(update) => update.bytes(),
        Mutation::SetQueuePause { pause: None, .. }
        | Mutation::SkipAhead
        | Mutation::SetQueueLimits { .. }
        | Mutation::SetTokenGrant { .. }
        | Mutation::Cancel { .. }
        | Mutation::Claim { .. }
        | Mutation::Backfill { .. }
        | Mutation::Resume { .. }
        | Mutation::Delete { .. } => 0,
    };
    OVERHEAD + pending.mutation.subject().len() + archived + content
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ask(mutation: Mutation) -> PendingMutation {
        PendingMutation { ticket: Ticket(1), mutation, confirmed: false, by: None }
    }

    fn trigger() -> PendingMutation {
        ask(Mutation::Trigger {
            id: "some-task".into(),
            kind: crate::state::RerunKind::Trigger,
            ignore_overlap: false,
            payload: None,
            request: None,
            retry: false,
            upstreams: Vec::new(),
            past: None,
            stored_run: None,
        })
    }

    fn share(used: usize) -> InflightQuota {
        InflightQuota { used, max: 4_000 }
    }

    #[test]
    fn a_quarter_of_capacity_is_closed_to_new_work() {
        let mut admission = Admission::default();
        let delete = ask(Mutation::Delete { id: "some-task".into(), cancel: true, past: None });
        assert_eq!(admission.mutate(trigger(), share(2_900)), None);
        for change in [trigger(), delete] {
            let Some(Reply::Rejected(Rejection::Full { retry_after_ms, .. })) =
                admission.mutate(change, share(2_900))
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
            assert_eq!(admission.mutate(ask(cancel.clone()), share(9_999)), None);
        }
        assert_eq!(admission.take_mutations().len(), 100);
    }

    #[test]
    fn planned_mutations_free_their_quota() {
        let mut admission = Admission::default();
        for _ in 0..1_000 {
            assert_eq!(admission.mutate(trigger(), share(0)), None);
            assert_eq!(admission.take_mutations().len(), 1);
        }
    }

    #[test]
    fn oversized_request_is_admitted_only_when_idle() {
        let mut admission = Admission::default();
        let tiny = |used| InflightQuota { used, max: 8 };
        assert!(admission.mutate(trigger(), tiny(1)).is_some());
        assert_eq!(admission.mutate(trigger(), tiny(0)), None);
    }
}
