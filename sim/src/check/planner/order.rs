//! The reference planner's order of ready runs: highest priority first, then oldest (L13).
//!
//! The state changes only when the plan is applied, so this module tracks the runs taken so far.
//! The next run of a concurrency key joins the end of its ready queue, as it will in the state.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, BinaryHeap};

use dtask_core::seeded_bugs::Bug;
use dtask_core::state::{
    ClassId, KeyId, KeyWaiters, QueueId, ReadyCursor, ReadyQueue, ReadyRun, State,
};

use super::parts::{Part, Prefixes};

/// The first position for runs that join a ready queue during the plan, above any in the state.
const JOINED_START: u64 = 1 << 62;

/// The plan's position in one ready queue.
#[derive(Debug)]
struct QueueCursor {
    class: ClassId,
    /// The position of the queue's class in the plan's list of classes.
    served: usize,
    /// The index into `left`, if the task queue has a limit.
    budget: Option<usize>,
    part: Part,
    rest: Rest,
}

/// The runs of a ready queue that the plan has not passed.
#[derive(Debug)]
enum Rest {
    Whole(ReadyCursor),
    /// The runs of one part, by priority and then by age.
    Listed(Vec<ReadyRun>),
}

impl Rest {
    fn first(&self, state: &State) -> Option<ReadyRun> {
        match self {
            Self::Whole(cursor) => state.first_of(cursor),
            Self::Listed(runs) => runs.first().copied(),
        }
    }

    fn oldest(&self, state: &State) -> Option<ReadyRun> {
        match self {
            Self::Whole(cursor) => state.oldest_of(cursor),
            Self::Listed(runs) => runs.iter().min_by_key(|run| run.sequence).copied(),
        }
    }

    fn pass(&mut self, state: &State, run: &ReadyRun) {
        match self {
            Self::Whole(cursor) => state.advance_cursor(cursor, run),
            Self::Listed(runs) => runs.retain(|other| other.target != run.target),
        }
    }
}

/// A ready run that may start next, with the ready queue that it comes from.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    line: usize,
    position: u64,
    pub(super) run: ReadyRun,
    /// The position of the run's class in the plan's list of classes.
    pub(super) served: usize,
}

/// A merged view of all ready queues that honours queue limits and concurrency keys.
#[derive(Debug)]
pub(super) struct DispatchOrder<'a> {
    state: &'a State,
    prefixes: &'a Prefixes,
    lines: Vec<QueueCursor>,
    /// The head of each ready queue, and the runs that joined during the plan. A head that was
    /// taken meanwhile stands for the run after it.
    heads: BinaryHeap<(u8, Reverse<u64>, Reverse<usize>)>,
    /// The ready queues by the sequence number of their oldest run. Built on first use.
    by_age: Option<BTreeSet<(u64, usize)>>,
    /// How many more runs may start in each limited task queue.
    left: Vec<u32>,
    /// How many more runs may start for each concurrency key that the plan has used.
    keys: BTreeMap<KeyId, u32>,
    /// The runs that wait behind those keys, by ready queue, key and priority.
    behind: BTreeMap<(usize, KeyId, u8), KeyWaiters<'a>>,
    /// The runs that joined a ready queue during the plan, by position.
    joined: BTreeMap<u64, ReadyRun>,
    last_position: u64,
}

impl<'a> DispatchOrder<'a> {
    /// Merges these ready queues. One that is a part of its class comes with its runs.
    pub(super) fn of(
        state: &'a State,
        prefixes: &'a Prefixes,
        ready: impl Iterator<Item = (ReadyQueue, Part, Vec<ReadyRun>)>,
    ) -> Self {
        let (mut lines, mut firsts) = (Vec::new(), Vec::new());
        let (mut left, mut budgets) = (Vec::new(), BTreeMap::<QueueId, usize>::new());
        for (served, (line, part, runs)) in ready.enumerate() {
            let rest = match part {
                Part::Whole => Rest::Whole(state.ready_cursor(line.class)),
                Part::Unreadable | Part::Under(_) => Rest::Listed(runs),
            };
            let Some(first) = rest.first(state) else { continue };
            let budget = (line.capacity < u32::MAX).then(|| {
                *budgets.entry(line.queue).or_insert_with(|| {
                    left.push(line.capacity);
                    left.len() - 1
                })
            });
            firsts.push((first.priority, Reverse(first.sequence), Reverse(lines.len())));
            lines.push(QueueCursor { class: line.class, served, budget, part, rest });
        }
        Self {
            state,
            prefixes,
            lines,
            heads: firsts.into(),
            by_age: None,
            left,
            keys: BTreeMap::new(),
            behind: BTreeMap::new(),
            joined: BTreeMap::new(),
            last_position: JOINED_START,
        }
    }

    /// Removes the next run in priority order. [`Self::advance`] must then restore its queue.
    pub(super) fn first(&mut self) -> Option<Candidate> {
        while let Some((_, Reverse(position), Reverse(line))) = self.heads.pop() {
            let planned = &self.lines[line];
            if !may_start(planned, &self.left) {
                continue;
            }
            let served = planned.served;
            if let Some(run) = self.joined.remove(&position) {
                if !self.is_key_exhausted(&run) {
                    return Some(Candidate { line, position, run, served });
                }
                continue;
            }
            let Some(run) = planned.rest.first(self.state) else { continue };
            if run.sequence == position && !self.is_key_exhausted(&run) {
                return Some(Candidate { line, position, run, served });
            }
            self.push_head(line);
        }
        None
    }

    /// The first run of each of these ready queues that may still start one.
    pub(super) fn firsts(&mut self, could: impl Fn(usize) -> bool) -> Vec<Candidate> {
        let mut firsts = Vec::new();
        for line in 0..self.lines.len() {
            let served = self.lines[line].served;
            if could(served) && may_start(&self.lines[line], &self.left) {
                let candidate =
                    |run: ReadyRun| Candidate { line, position: run.sequence, run, served };
                firsts.extend(self.head(line).map(candidate));
            }
        }
        firsts
    }

    pub(super) fn oldest(&mut self, could: impl Fn(usize) -> bool) -> Option<Candidate> {
        if self.by_age.is_none() {
            let age = |line: &QueueCursor| line.rest.oldest(self.state).map(|run| run.sequence);
            let ages = self.lines.iter().enumerate();
            let ages = ages.filter_map(|(number, line)| Some((age(line)?, number)));
            self.by_age = Some(ages.collect());
        }
        let mut from = (0, 0);
        while let Some(&(age, line)) = self.by_age.iter().flat_map(|it| it.range(from..)).next() {
            let planned = &self.lines[line];
            let run = planned.rest.oldest(self.state)?;
            // The seeded bug applies to both planners, so that it tests the fairness checker.
            let blocked = Bug::FullKeyBlocksOldestRun.is_on() && self.is_key_exhausted(&run);
            if blocked || !could(planned.served) || !may_start(planned, &self.left) {
                from = (age, line + 1);
            } else if self.is_key_exhausted(&run) {
                // Another run took this key's last permit, so move on to the next run.
                self.skip(line, &run);
            } else {
                return Some(Candidate {
                    line,
                    position: run.sequence,
                    run,
                    served: planned.served,
                });
            }
        }
        None
    }

    pub(super) fn take(&mut self, next: &Candidate) {
        if let Some(budget) = self.lines[next.line].budget {
            self.left[budget] -= 1;
        }
        if next.position < JOINED_START {
            self.skip(next.line, &next.run);
        }
        if let Some(key) = next.run.key {
            self.charge_key(next.line, key, &next.run);
        }
    }

    /// Restores the ready queue from which `first` was removed. `taken` may be a different run.
    pub(super) fn advance(&mut self, first: &Candidate, taken: &Candidate) {
        if first.position < JOINED_START {
            self.push_head(first.line);
        } else if first.position != taken.position {
            self.join(first.line, first.position, first.run);
        }
    }

    /// Charges a start to `key`. If the key allows more, its next run joins the ready queue.
    fn charge_key(&mut self, line: usize, key: KeyId, run: &ReadyRun) {
        let (state, priority) = (self.state, run.priority);
        let left = self.keys.entry(key).or_insert_with(|| state.key_capacity(key));
        *left = if state.runs_alone(run.target) { 0 } else { left.saturating_sub(1) };
        if *left == 0 {
            return;
        }
        let class = self.lines[line].class;
        let behind = self.behind.entry((line, key, priority));
        let behind = behind.or_insert_with(|| state.key_waiters(key, class, priority));
        if let Some(run) = behind.next().and_then(|slot| state.key_waiter(slot))
            && self.prefixes.part_of(state, run.target) == self.lines[line].part
        {
            self.last_position += 1;
            self.join(line, self.last_position, run);
        }
    }

    fn join(&mut self, line: usize, turn: u64, run: ReadyRun) {
        self.joined.insert(turn, run);
        self.heads.push((run.priority, Reverse(turn), Reverse(line)));
    }

    fn push_head(&mut self, line: usize) {
        if let Some(run) = self.head(line) {
            self.heads.push((run.priority, Reverse(run.sequence), Reverse(line)));
        }
    }

    /// The ready queue's first run whose key allows it to start.
    fn head(&mut self, line: usize) -> Option<ReadyRun> {
        loop {
            let run = self.lines[line].rest.first(self.state)?;
            if !self.is_key_exhausted(&run) {
                return Some(run);
            }
            self.skip(line, &run);
        }
    }

    fn skip(&mut self, line: usize, run: &ReadyRun) {
        let rest = &mut self.lines[line].rest;
        let before = self.by_age.as_ref().and_then(|_| rest.oldest(self.state));
        rest.pass(self.state, run);
        if let (Some(ages), Some(before)) = (&mut self.by_age, before) {
            ages.remove(&(before.sequence, line));
            ages.extend(rest.oldest(self.state).map(|run| (run.sequence, line)));
        }
    }

    /// Whether the run's concurrency key is at its limit, counting the starts of this plan.
    fn is_key_exhausted(&self, run: &ReadyRun) -> bool {
        match run.key.and_then(|key| self.keys.get(&key)) {
            Some(left) => *left == 0,
            None => self.state.is_key_full(run.key),
        }
    }
}

fn may_start(line: &QueueCursor, left: &[u32]) -> bool {
    line.budget.is_none_or(|budget| left[budget] > 0)
}
