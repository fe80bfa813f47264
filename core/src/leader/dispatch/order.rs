//! Yields ready runs in dispatch order during one plan: highest priority first, then oldest (L13).
//!
//! The state changes only when the plan is applied, so this module tracks the runs taken so far.
//! The next run of a concurrency key joins the end of its ready queue, as it will in the state.

use alloc::collections::{BTreeMap, BinaryHeap};
use alloc::vec::Vec;
use core::cmp::Reverse;

use super::destinations::{Destinations, LaneCursor};
use super::ids::{Lane, PoolId};
use crate::seeded_bugs::Bug;
use crate::state::{KeyId, KeyWaiters, QueueId, ReadyRun, State};
use crate::time::Timestamp;

/// The first position for runs that join a ready queue during the plan, above any in the state.
const JOINED_START: u64 = 1 << 62;

/// A run's place in dispatch order. The lowest value goes first.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Rank {
    pub(super) priority: Reverse<u8>,
    pub(super) position: u64,
    pub(super) lane: Lane,
}

/// A ready queue that the plan has opened, as a position in `DispatchOrder::lines`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Line(usize);

/// The plan's position in one ready queue.
#[derive(Debug)]
struct QueueCursor<'a> {
    lane: Lane,
    pool: PoolId,
    /// The index into `left`, if the task queue has a limit.
    budget: Option<usize>,
    rest: LaneCursor<'a>,
}

/// A ready run that may start next, with the ready queue that it comes from.
#[derive(Clone, Copy, Debug)]
pub(super) struct Candidate {
    line: Line,
    position: u64,
    pub(super) run: ReadyRun,
    pub(super) lane: Lane,
    pub(super) pool: PoolId,
}

/// A merged view of the ready queues that the plan has reached. It honors queue limits and
/// concurrency keys.
#[derive(Debug)]
pub(super) struct DispatchOrder<'a> {
    state: &'a State,
    destinations: &'a Destinations,
    at: Timestamp,
    lines: Vec<QueueCursor<'a>>,
    by_lane: BTreeMap<Lane, Line>,
    /// The head of each merged ready queue, and the runs that joined during the plan. A head that
    /// was taken meanwhile stands for the run after it.
    heads: BinaryHeap<Reverse<(Rank, Line)>>,
    budgets: BTreeMap<QueueId, usize>,
    /// How many more runs may start in each limited task queue.
    left: Vec<u32>,
    /// How many more runs may start for each concurrency key that the plan has used.
    keys: BTreeMap<KeyId, u32>,
    /// The runs that wait behind those keys, by ready queue, key and priority.
    behind: BTreeMap<(Line, KeyId, u8), KeyWaiters<'a>>,
    /// The runs that joined a ready queue during the plan, by position.
    joined: BTreeMap<u64, ReadyRun>,
    last_position: u64,
}

impl Rank {
    pub(super) const fn of(run: &ReadyRun, lane: Lane) -> Self {
        Self { priority: Reverse(run.priority), position: run.sequence, lane }
    }
}

impl<'a> DispatchOrder<'a> {
    pub(super) fn new(state: &'a State, destinations: &'a Destinations, at: Timestamp) -> Self {
        Self {
            state,
            destinations,
            at,
            lines: Vec::new(),
            by_lane: BTreeMap::new(),
            heads: BinaryHeap::new(),
            budgets: BTreeMap::new(),
            left: Vec::new(),
            keys: BTreeMap::new(),
            behind: BTreeMap::new(),
            joined: BTreeMap::new(),
            last_position: JOINED_START,
        }
    }

    /// The ready queue of a lane, or `None` if its task queue allows no more starts in this plan.
    pub(super) fn open(&mut self, lane: Lane, pool: PoolId) -> Option<Line> {
        let line = match self.by_lane.get(&lane) {
            Some(line) => *line,
            None => {
                let ready = self.state.startable(lane.class, self.at)?;
                let rest = self.destinations.cursor(self.state, lane)?;
                let budget = (ready.capacity < u32::MAX).then(|| {
                    *self.budgets.entry(ready.queue).or_insert_with(|| {
                        self.left.push(ready.capacity);
                        self.left.len() - 1
                    })
                });
                let line = Line(self.lines.len());
                self.lines.push(QueueCursor { lane, pool, budget, rest });
                self.by_lane.insert(lane, line);
                line
            }
        };
        self.may_start(line).then_some(line)
    }

    /// Merges a ready queue into the order, from its first run whose key allows it to start.
    pub(super) fn merge(&mut self, line: Line) {
        if let Some(head) = self.head(line) {
            self.heads.push(Reverse((Rank::of(&head.run, head.lane), line)));
        }
    }

    /// The first run of a ready queue whose key allows it to start.
    pub(super) fn head(&mut self, line: Line) -> Option<Candidate> {
        loop {
            let run = self.state.first_of(&self.lines[line.0].rest.heads)?;
            if !self.is_key_exhausted(&run) {
                return Some(self.candidate(line, run.sequence, run));
            }
            self.skip(line, &run);
        }
    }

    /// The rank of the entry that [`Self::pop`] removes next.
    pub(super) fn peek(&self) -> Option<Rank> {
        self.heads.peek().map(|Reverse((rank, _))| *rank)
    }

    /// Removes the first entry, and returns its run unless the entry is out of date. After a run is
    /// returned, [`Self::advance`] must restore its queue.
    pub(super) fn pop(&mut self) -> Option<Candidate> {
        let Reverse((Rank { position, .. }, line)) = self.heads.pop()?;
        if !self.may_start(line) {
            return None;
        }
        if let Some(run) = self.joined.remove(&position) {
            return (!self.is_key_exhausted(&run)).then(|| self.candidate(line, position, run));
        }
        let run = self.state.first_of(&self.lines[line.0].rest.heads)?;
        if run.sequence == position && !self.is_key_exhausted(&run) {
            return Some(self.candidate(line, position, run));
        }
        self.merge(line);
        None
    }

    /// The oldest run of a ready queue, of any priority, whose key allows it to start.
    pub(super) fn oldest(&mut self, line: Line) -> Option<Candidate> {
        loop {
            let run = self.state.oldest_of(&self.lines[line.0].rest.heads)?;
            if !self.is_key_exhausted(&run) {
                return Some(self.candidate(line, run.sequence, run));
            }
            if Bug::FullKeyBlocksOldestRun.is_on() {
                return None;
            }
            self.skip(line, &run);
        }
    }

    pub(super) fn take(&mut self, next: &Candidate) {
        if let Some(budget) = self.lines[next.line.0].budget {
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
            self.merge(first.line);
        } else if first.position != taken.position {
            self.join(first.line, first.position, first.run);
        }
    }

    /// Charges a start to `key`. If the key allows more, its next run joins the ready queue.
    fn charge_key(&mut self, line: Line, key: KeyId, run: &ReadyRun) {
        let (state, priority) = (self.state, run.priority);
        let left = self.keys.entry(key).or_insert_with(|| state.key_capacity(key));
        *left = if state.runs_alone(run.target) { 0 } else { left.saturating_sub(1) };
        if *left == 0 {
            return;
        }
        let lane = self.lines[line.0].lane;
        let behind = self.behind.entry((line, key, priority));
        let behind = behind.or_insert_with(|| state.key_waiters(key, lane.class, priority));
        if let Some(run) = behind.next().and_then(|slot| state.key_waiter(slot))
            && self.destinations.contains(state, lane, run.target)
        {
            self.last_position += 1;
            self.join(line, self.last_position, run);
        }
    }

    fn join(&mut self, line: Line, position: u64, run: ReadyRun) {
        self.joined.insert(position, run);
        let rank = Rank { position, ..Rank::of(&run, self.lines[line.0].lane) };
        self.heads.push(Reverse((rank, line)));
    }

    fn skip(&mut self, line: Line, run: &ReadyRun) {
        self.lines[line.0].rest.advance(self.state, run);
    }

    fn candidate(&self, line: Line, position: u64, run: ReadyRun) -> Candidate {
        let QueueCursor { lane, pool, .. } = self.lines[line.0];
        Candidate { line, position, run, lane, pool }
    }

    fn may_start(&self, line: Line) -> bool {
        self.lines[line.0].budget.is_none_or(|budget| self.left[budget] > 0)
    }

    /// Whether the run's concurrency key is at its limit, counting the starts of this plan.
    fn is_key_exhausted(&self, run: &ReadyRun) -> bool {
        match run.key.and_then(|key| self.keys.get(&key)) {
            Some(left) => *left == 0,
            None => self.state.is_key_full(run.key),
        }
    }
}
