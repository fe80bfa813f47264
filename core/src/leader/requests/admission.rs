//! Admission control. Queues submits and mutations until a plan takes them, refuses new work under
//! overload (P8.4), and collects the results of a submit's tasks into one reply.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;
use alloc::vec::{self, Vec};

use super::backlog::{Backlog, Budget, Usage};
use super::cost::{command_cost, mutation_size, task_cost, task_size};
use crate::api::{Accepted, Limit, Mutation, Rejection, Reply, Requester};
use crate::grant::Principal;
use crate::id::Ticket;
use crate::spec::NewTask;
use crate::{fair_queue, limits};

/// One principal may queue this many times the bytes that remain free, so that a flood leaves 1/8
/// of the quota to the other principals.
const QUEUED_PER_FREE_BYTE: usize = 7;
/// When a refused client should retry. One commit takes less, and draining the quota takes several.
const FULL_RETRY_MS: u64 = 100;

/// The tasks of one submit request.
#[derive(Debug)]
pub struct Submission {
    pub tasks: Vec<NewTask>,
    /// The request is a resend, so an earlier one may have created the tasks (P8.2).
    pub retry: bool,
}

/// A mutation that waits for the next plan.
#[derive(Clone, Debug, PartialEq)]
pub struct PendingMutation {
    pub ticket: Ticket,
    pub mutation: Mutation,
    /// A ReadIndex round has confirmed this leader since the mutation arrived, so the leader may
    /// reply that the task does not exist.
    pub confirmed: bool,
    pub by: Option<Arc<Principal>>,
}

/// One task of a submit that is being planned.
#[derive(Debug)]
pub struct PendingTask {
    /// The number of the submit in `Admission`.
    pub submit: u64,
    pub position: u32,
    pub task: NewTask,
    /// The submit is a resend (P8.2).
    pub retry: bool,
    pub by: Option<Arc<Principal>>,
}

/// The next `tasks` tasks of a submit.
#[derive(Debug)]
struct Slice {
    submit: u64,
    tasks: u32,
}

#[derive(Debug)]
enum Work {
    Slice(Slice),
    Mutation(Box<PendingMutation>),
}

/// The submits and mutations that are accepted but not planned, and the unanswered submits.
#[derive(Debug)]
pub struct Admission {
    submits: BTreeMap<u64, PendingSubmit>,
    next_submit: u64,
    backlog: Backlog<Work>,
    /// The slices and mutations that the next plan takes.
    slices: VecDeque<Slice>,
    mutations: Vec<PendingMutation>,
    /// The cron expressions of stored schedules that mutations have evaluated since the last reset.
    /// They are not part of a mutation's cost, because they depend on the state when it is planned.
    mutation_effort: u32,
    /// The size of all queued tasks and mutations.
    bytes: usize,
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
    /// The tasks that are not planned yet.
    tasks: vec::IntoIter<NewTask>,
    retry: bool,
    by: Option<Arc<Principal>>,
    results: Vec<Option<Result<Accepted, Rejection>>>,
    left: usize,
}

impl PendingSubmit {
    fn planned(&self) -> usize {
        self.results.len() - self.tasks.len()
    }
}

impl Admission {
    pub fn new(inflight_bytes_max: usize) -> Self {
        Self {
            submits: BTreeMap::new(),
            next_submit: 0,
            backlog: Backlog::new(Budget::new(inflight_bytes_max)),
            slices: VecDeque::new(),
            mutations: Vec::new(),
            mutation_effort: 0,
            bytes: 0,
        }
    }

    /// Queues a submit. Returns the reply if it is already known.
    pub fn submit(
        &mut self,
        ticket: Ticket,
        Submission { tasks, retry }: Submission,
        Requester { actor: by, principal }: Requester,
        quota: InflightQuota,
    ) -> Option<Reply> {
        if tasks.is_empty() {
            return Some(Reply::Submitted(Vec::new()));
        }
        let bytes: usize = tasks.iter().map(task_size).sum();
        if let Some(full) = self.refuse(bytes, Some(&principal), quota) {
            return Some(Reply::Rejected(full));
        }
        self.bytes += bytes;
        let submit = self.next_submit;
        self.next_submit += 1;
        let (quantum, mut rest) = (self.backlog.budget().quantum, tasks.iter());
        let slices = core::iter::from_fn(|| {
            let (mut usage, mut slice) = (Usage::default(), Slice { submit, tasks: 0 });
            while usage.cost < quantum
                && let Some(task) = rest.next()
            {
                usage.cost += task_cost(task, by.as_deref());
                usage.bytes += task_size(task);
                slice.tasks += 1;
            }
            (slice.tasks > 0).then_some((usage, Work::Slice(slice)))
        });
        self.backlog.push(&principal, false, slices);
        let left = tasks.len();
        let (results, tasks) = ((0..left).map(|_| None).collect(), tasks.into_iter());
        self.submits.insert(submit, PendingSubmit { ticket, tasks, retry, by, results, left });
        None
    }

    /// Queues a mutation behind the earlier work of `principal`, or for the next plan if there is
    /// no principal. Returns the reply if it is refused.
    pub fn mutate(
        &mut self,
        pending: PendingMutation,
        principal: Option<&fair_queue::Principal>,
        quota: InflightQuota,
    ) -> Option<Reply> {
        let (bytes, is_reserved) =
            (mutation_size(&pending.mutation), pending.mutation.is_reserved());
        if !is_reserved && let Some(full) = self.refuse(bytes, principal, quota) {
            return Some(Reply::Rejected(full));
        }
        self.bytes += bytes;
        match principal.filter(|_| !is_reserved) {
            Some(principal) => {
                let usage = Usage { cost: command_cost(bytes), bytes };
                // A claim precedes a submit of any size.
                let is_claim = matches!(pending.mutation, Mutation::Claim { .. });
                self.backlog.push(
                    principal,
                    is_claim,
                    [(usage, Work::Mutation(Box::new(pending)))],
                );
            }
            None => self.mutations.push(pending),
        }
        None
    }

    /// Selects the work of a plan from the backlog, and returns its cost. `in_flight` is the cost
    /// that is proposed but not applied.
    pub fn select(&mut self, in_flight: u64) -> u64 {
        while let Some(work) = self.backlog.pop(in_flight) {
            match work {
                Work::Slice(slice) => self.slices.push_back(slice),
                Work::Mutation(pending) => self.mutations.push(*pending),
            }
        }
        self.backlog.end_plan(in_flight)
    }

    /// Whether any work waits for the budget.
    pub const fn has_backlog(&self) -> bool {
        !self.backlog.is_empty()
    }

    /// P8.4: new work may use 75% of the quota. The rest is for reports, stops, leases, fire times
    /// and history. A larger request is admitted only when nothing else is pending.
    fn refuse(
        &self,
        bytes: usize,
        principal: Option<&fair_queue::Principal>,
        quota: InflightQuota,
    ) -> Option<Rejection> {
        let taken = quota.used + self.bytes;
        let max = quota.max / 4 * 3;
        let own = principal.map_or(0, |principal| self.backlog.bytes_of(principal));
        let what = match max.checked_sub(taken + bytes) {
            _ if taken == 0 => return None,
            Some(free) if own / QUEUED_PER_FREE_BYTE <= free => return None,
            Some(_) => alloc::format!(
                "the cluster is overloaded: {} KiB of this client's changes are waiting to be \
                 committed, and the remaining capacity is kept for other clients; try again later",
                own >> 10
            ),
            None => alloc::format!(
                "the cluster is overloaded: {} KiB of changes are waiting to be committed, and new \
                 work is accepted only below {} KiB; try again later",
                taken >> 10,
                max >> 10
            ),
        };
        Some(Rejection::Full {
            limit: Limit::Overload,
            what: what.into(),
            retry_after_ms: FULL_RETRY_MS,
        })
    }

    pub fn take_mutations(&mut self) -> Vec<PendingMutation> {
        let bytes: usize = self.mutations.iter().map(|it| mutation_size(&it.mutation)).sum();
        self.bytes = self.bytes.saturating_sub(bytes);
        core::mem::take(&mut self.mutations)
    }

    pub fn requeue(&mut self, pending: PendingMutation) {
        self.bytes += mutation_size(&pending.mutation);
        self.mutations.push(pending);
    }

    /// Charges `cost` to the effort budget of mutations, and returns `false` if that is used up.
    pub const fn try_charge(&mut self, cost: u32) -> bool {
        let has = cost == 0 || self.mutation_effort < limits::EXPRESSIONS_PER_TURN_MAX;
        self.mutation_effort += if has { cost } else { 0 };
        has
    }

    /// Whether the current plan has selected anything that might take a slot immediately.
    pub fn wants_slots(&self) -> bool {
        !self.slices.is_empty() || !self.mutations.is_empty()
    }

    /// Removes the next of the selected tasks.
    pub fn pop(&mut self) -> Option<PendingTask> {
        let slice = self.slices.front_mut()?;
        let submit = slice.submit;
        slice.tasks -= 1;
        if slice.tasks == 0 {
            self.slices.pop_front();
        }
        let call = self.submits.get_mut(&submit)?;
        let position = call.planned() as u32;
        let task = call.tasks.next()?;
        self.bytes = self.bytes.saturating_sub(task_size(&task));
        Some(PendingTask { submit, position, task, retry: call.retry, by: call.by.clone() })
    }

    /// Resets the effort budget when an entry is applied or none is in flight. With a budget per
    /// turn, many quick turns would produce entries that every node then applies at once.
    pub const fn reset_budget(&mut self) {
        self.mutation_effort = 0;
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
            let why = if call.planned() > 0 { Rejection::OutcomeUnknown } else { not_done.clone() };
            (call.ticket, why)
        });
        let waiting = self.backlog.into_items().filter_map(|work| match work {
            Work::Mutation(pending) => Some(*pending),
            Work::Slice(_) => None,
        });
        let changes = self
            .mutations
            .into_iter()
            .chain(waiting)
            .map(|pending| (pending.ticket, not_done.clone()));
        calls.chain(changes).collect()
    }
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
        let mut admission = Admission::new(4_000);
        let delete = ask(Mutation::Delete { id: "some-task".into(), cancel: true, past: None });
        assert_eq!(admission.mutate(trigger(), None, share(2_900)), None);
        for change in [trigger(), delete] {
            let Some(Reply::Rejected(Rejection::Full { retry_after_ms, .. })) =
                admission.mutate(change, None, share(2_900))
            else {
                panic!("73 staged bytes and 73 more exceed three quarters");
            };
            assert!(retry_after_ms > 0);
        }
    }

    #[test]
    fn cancel_is_admitted_under_any_load() {
        let mut admission = Admission::new(4_000);
        let cancel = Mutation::Cancel { id: "a".into(), run: None, request: None, retry: false };
        for _ in 0..100 {
            assert_eq!(admission.mutate(ask(cancel.clone()), None, share(9_999)), None);
        }
        assert_eq!(admission.take_mutations().len(), 100);
    }

    #[test]
    fn planned_mutations_free_their_quota() {
        let mut admission = Admission::new(4_000);
        for _ in 0..1_000 {
            assert_eq!(admission.mutate(trigger(), None, share(0)), None);
            assert_eq!(admission.take_mutations().len(), 1);
        }
    }

    #[test]
    fn oversized_request_is_admitted_only_when_idle() {
        let mut admission = Admission::new(4_000);
        let tiny = |used| InflightQuota { used, max: 8 };
        assert!(admission.mutate(trigger(), None, tiny(1)).is_some());
        assert_eq!(admission.mutate(trigger(), None, tiny(0)), None);
    }
}
