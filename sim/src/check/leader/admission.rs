//! A reference for the leader's admission control (P8.4, L21). From the requests alone it derives
//! which are refused, and which commands each plan proposes, in which order. It needs a host in
//! which every admitted request becomes a command and Raft accepts every entry.

use std::collections::{BTreeMap, VecDeque};

use dtask_core::api::{Mutation, Request};
use dtask_core::fair_queue::Principal;
use dtask_core::spec::{NewTask, RecurrenceRule, Schedule};

use crate::check::{Verdict, hold};

/// A slice of a batch, or a mutation.
#[derive(Debug, Default)]
struct Item {
    cost: u64,
    bytes: usize,
    /// The ids of its tasks, or the subject of the mutation.
    names: Vec<Box<str>>,
    is_mutation: bool,
}

/// A principal that has work, or has had some recently.
#[derive(Debug)]
struct Flow {
    items: VecDeque<Item>,
    credit: i64,
    /// How far each other principal has got ahead since this one was served, while it has waited.
    leads: Option<BTreeMap<Principal, u64>>,
}

/// The work that a leader has accepted and not applied.
#[derive(Debug, Default)]
pub struct ReferenceAdmission {
    bytes_max: usize,
    /// The usual limit on the cost in flight, from which the other limits follow.
    budget: u64,
    flows: BTreeMap<Principal, Flow>,
    /// The principals that were idle, which go ahead of the round once.
    fresh: VecDeque<Principal>,
    round: VecDeque<Principal>,
    /// The cost that `fresh` has been served since `round` last was.
    overtaken: u64,
    /// The mutations that bypass the queue.
    urgent: Vec<Item>,
    largest_cost: u64,
    /// The principal with a bulk load.
    bulk: Option<Principal>,
    /// The cost of the small requests that have met the bulk load since the last plan.
    small: u64,
    /// The cost that is still to be taken under the short budget.
    short_for: u64,
    /// The index, cost and size of each entry in flight.
    in_flight: VecDeque<(u64, u64, usize)>,
}

/// An entry that the leader has proposed.
#[derive(Debug)]
pub struct ProposedEntry {
    pub index: u64,
    pub bytes: usize,
    /// The task id or the subject of each of the clients' commands.
    pub names: Vec<Box<str>>,
}

impl ReferenceAdmission {
    pub fn new(inflight_bytes_max: usize) -> Self {
        let budget = (inflight_bytes_max as u64 / 2_048).max(256);
        Self { bytes_max: inflight_bytes_max, budget, ..Self::default() }
    }

    /// The cost of one principal's turn, and of a slice.
    pub const fn quantum(&self) -> u64 {
        self.short_budget() / 2
    }

    const fn short_budget(&self) -> u64 {
        if self.budget / 48 > 16 { self.budget / 48 } else { 16 }
    }

    const fn bulk_from(&self) -> u64 {
        self.budget / 16
    }

    /// Whether any request waits or is in flight.
    pub fn is_busy(&self) -> bool {
        !self.in_flight.is_empty() || self.items(None).next().is_some()
    }

    /// Records a request, and returns whether it must be admitted.
    pub fn admit(&mut self, by: &Principal, request: &Request) -> bool {
        let items = match request {
            Request::Submit(tasks) => self.slices(tasks),
            Request::Mutate(
                Mutation::Claim { request: name, .. } | Mutation::Resume { id: name, .. },
            ) => vec![mutation(name)],
            Request::Mutate(
                Mutation::Cancel { id: name, .. }
                | Mutation::Pause { id: name, .. }
                | Mutation::SetQueuePause { queue: name, .. }
                | Mutation::SetQueueLimits { queue: name, .. },
            ) => {
                self.urgent.push(mutation(name));
                return true;
            }
            _ => return true,
        };
        if !self.has_room(by, items.iter().map(|it| it.bytes).sum()) {
            return false;
        }
        let cost: u64 = items.iter().map(|it| it.cost).sum();
        self.largest_cost = items.iter().map(|it| it.cost).fold(self.largest_cost, u64::max);
        let credit = self.quantum() as i64;
        let flow = self.flows.entry(by.clone()).or_insert_with(|| {
            self.fresh.push_back(by.clone());
            Flow { items: VecDeque::new(), credit, leads: None }
        });
        flow.items.extend(items);
        let queued: u64 = self.items(Some(by)).map(|it| it.cost).sum();
        // A claim precedes a submit of any size, so it is no sign of a small request.
        let is_claim = matches!(request, Request::Mutate(Mutation::Claim { .. }));
        let meets_bulk = self.bulk.as_ref().is_some_and(|bulk| bulk != by);
        if cost > (self.budget / 512).max(16) {
            self.bulk = (queued > self.bulk_from()).then(|| by.clone()).or(self.bulk.take());
        } else if meets_bulk && !is_claim && queued <= self.quantum() {
            (self.small, self.short_for) = (self.small + cost, 32 * self.short_budget());
        }
        true
    }

    /// New work may use 75% of the limit in bytes, and one principal 7/8 of that.
    fn has_room(&self, by: &Principal, bytes: usize) -> bool {
        let waiting = self.items(None).chain(&self.urgent).map(|it| it.bytes);
        let taken: usize = waiting.chain(self.in_flight.iter().map(|it| it.2)).sum();
        let own: usize = self.items(Some(by)).map(|it| it.bytes).sum();
        let free = (self.bytes_max / 4 * 3).checked_sub(taken + bytes);
        taken == 0 || free.is_some_and(|free| own / 7 <= free)
    }

    fn slices(&self, tasks: &[NewTask]) -> Vec<Item> {
        let mut slices: Vec<Item> = Vec::new();
        for task in tasks {
            let mut slice = slices.pop_if(|it| it.cost < self.quantum()).unwrap_or_default();
            let content = task.id.len() + task.name.len() + task.payload.len();
            let is_cron = matches!(&task.schedule, Schedule::Recurring(it)
                if matches!(it.rule, RecurrenceRule::Cron { .. }));
            slice.cost += 8 + content as u64 / 256 + if is_cron { 256 } else { 0 };
            slice.bytes += 256 + content;
            slice.names.push(task.id.clone());
            slices.push(slice);
        }
        slices
    }

    /// The waiting items of one principal, or of all.
    fn items(&self, of: Option<&Principal>) -> impl Iterator<Item = &Item> {
        let flows = self.flows.iter().filter(move |(by, _)| of.is_none_or(|of| of == *by));
        flows.flat_map(|(_, flow)| &flow.items)
    }

    /// L21: a turn that has applied the log up to `applied` proposes the urgent mutations, and as
    /// much of the queue as the budget allows, in the queue's order.
    pub fn l21_turn_is_fair(&mut self, applied: u64, entries: &[ProposedEntry]) -> Verdict {
        self.in_flight.retain(|(index, ..)| *index > applied);
        let ahead: u64 = self.in_flight.iter().map(|it| it.1).sum();
        let (mut items, mut taken) = (std::mem::take(&mut self.urgent), 0);
        loop {
            // The small requests themselves do not wait for the short budget.
            let is_short = self.short_for > 0 && taken >= self.small;
            let limit = if is_short { self.short_budget() } else { self.budget };
            let Some((by, item)) = (ahead + taken < limit).then(|| self.pop()).flatten() else {
                break;
            };
            self.l21_shares_are_equal(&by, item.cost)?;
            (taken, self.short_for) = (taken + item.cost, self.short_for.saturating_sub(item.cost));
            items.push(item);
        }
        let is_drained = self.bulk.as_ref().is_some_and(|it| self.items(Some(it)).next().is_none());
        if is_drained && ahead + taken <= self.bulk_from() {
            self.bulk = None;
        }
        self.small = 0;

        items.sort_by_key(|item| !item.is_mutation);
        let expected: Vec<_> = items.iter().flat_map(|item| &item.names).collect();
        let found: Vec<_> = entries.iter().flat_map(|entry| &entry.names).collect();
        hold!(
            "L21",
            found == expected,
            "with a cost of {ahead} of {} in flight, the leader takes {found:?}, not {expected:?}",
            self.budget
        );
        for ProposedEntry { index, bytes, names } in entries {
            let cost = (taken * names.len() as u64).div_ceil(found.len().max(1) as u64);
            self.in_flight.push_back((*index, cost, *bytes));
        }
        Ok(())
    }

    /// The next item by deficit round robin, in which principals that were idle go first.
    fn pop(&mut self) -> Option<(Principal, Item)> {
        let quantum = self.quantum() as i64;
        while self.items(None).next().is_some() {
            let goes_first = |by: &Principal| {
                let has_begun = self.flows[by].credit < quantum;
                has_begun || self.round.is_empty() || self.overtaken < self.quantum()
            };
            let is_fresh = self.fresh.front().is_some_and(goes_first);
            let overtakes = is_fresh && !self.round.is_empty();
            let turns = if is_fresh { &mut self.fresh } else { &mut self.round };
            let by = turns.front()?.clone();
            let flow = self.flows.get_mut(&by)?;
            if flow.credit > 0
                && let Some(item) = flow.items.pop_front()
            {
                flow.credit -= item.cost as i64;
                self.overtaken = if overtakes { self.overtaken + item.cost } else { 0 };
                return Some((by, item));
            }
            turns.pop_front();
            // A principal counts as idle only once it has let a whole turn pass.
            if !is_fresh && flow.credit == quantum {
                self.flows.remove(&by);
            } else {
                flow.credit = (flow.credit + quantum).min(quantum);
                self.round.push_back(by);
            }
        }
        None
    }

    /// L21: while a principal that has been served waits, no other gains more on it than 3 quanta
    /// and the cost of 2 items.
    fn l21_shares_are_equal(&mut self, served: &Principal, cost: u64) -> Verdict {
        let most = 3 * self.quantum() + 2 * self.largest_cost;
        for (by, flow) in &mut self.flows {
            if by == served {
                let leads = flow.leads.get_or_insert_default();
                leads.values_mut().for_each(|lead| *lead = lead.saturating_sub(cost));
                flow.leads.take_if(|_| flow.items.is_empty());
            } else if let Some(leads) = &mut flow.leads {
                let lead = leads.entry(served.clone()).or_default();
                *lead += cost;
                hold!("L21", *lead <= most, "{served:?} is {lead} ahead of {by:?}");
            }
        }
        Ok(())
    }
}

fn mutation(subject: &str) -> Item {
    Item { cost: 8, bytes: 64 + subject.len(), names: vec![subject.into()], is_mutation: true }
}
