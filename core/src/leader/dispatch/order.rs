//! Yields ready runs in dispatch order during one plan: highest priority first, then oldest (L13).
//!
//! The state changes only when the plan is applied, so this module tracks the runs taken so far.
//! The next run of a concurrency key joins the end of its ready queue, as it will in the state.

use alloc::collections::{BTreeMap, BTreeSet, BinaryHeap};
use alloc::vec::Vec;
use core::cmp::Reverse;

use crate::seeded_bugs::Bug;
use crate::state::{Behind, ClassId, KeyId, Line, QueueId, ReadyRun, Rest, State};
use crate::time::Timestamp;

/// The first position for runs that join a ready queue during the plan. It is above every sequence
/// number in the state.
const FOLLOWERS: u64 = 1 << 62;

/// The plan's position in one ready queue.
#[derive(Debug)]
struct Planned {
    class: ClassId,
    /// The index of the queue's class in the slot pool.
    served: usize,
    /// The index into `left`, if the task queue has a limit.
    budget: Option<usize>,
    rest: Rest,
}

/// A ready run that may start next, with the ready queue that it comes from.
#[derive(Clone, Copy, Debug)]
pub struct Next {
    line: usize,
    turn: u64,
    pub run: ReadyRun,
    /// The index of the run's class in the slot pool.
    pub served: usize,
}

/// A merged view of all ready queues that honours queue limits and concurrency keys.
#[derive(Debug)]
pub struct Order<'a> {
    state: &'a State,
    lines: Vec<Planned>,
    /// The head of each ready queue, and the runs that joined during the plan. A head that was
    /// taken meanwhile stands for the run after it.
    firsts: BinaryHeap<(u8, Reverse<u64>, Reverse<usize>)>,
    /// The ready queues by the sequence number of their oldest run. Built on first use.
    by_age: Option<BTreeSet<(u64, usize)>>,
    /// How many more runs may start in each limited task queue.
    left: Vec<u32>,
    /// How many more runs may start for each concurrency key that the plan has used.
    keys: BTreeMap<KeyId, u32>,
    /// The runs that wait behind those keys, by ready queue, key and priority.
    behind: BTreeMap<(usize, KeyId, u8), Behind<'a>>,
    /// The runs that joined a ready queue during the plan, by position.
    followers: BTreeMap<u64, ReadyRun>,
    turn: u64,
}

impl<'a> Order<'a> {
    /// Merges the ready queues whose runs may start at `at` and for which `served` returns a class.
    pub fn of(
        state: &'a State,
        at: Timestamp,
        mut served: impl FnMut(&Line) -> Option<usize>,
    ) -> Self {
        let (mut lines, mut firsts) = (Vec::new(), Vec::new());
        let (mut left, mut budgets) = (Vec::new(), BTreeMap::<QueueId, usize>::new());
        for line in state.open_lines(at) {
            let Some(served) = served(&line) else { continue };
            let rest = state.rest(line.class);
            let Some(first) = state.first_of(&rest) else { continue };
            let budget = (line.room < u32::MAX).then(|| {
                *budgets.entry(line.queue).or_insert_with(|| {
                    left.push(line.room);
                    left.len() - 1
                })
            });
            firsts.push((first.priority, Reverse(first.sequence), Reverse(lines.len())));
            lines.push(Planned { class: line.class, served, budget, rest });
        }
        Self {
            state,
            lines,
            firsts: firsts.into(),
            by_age: None,
            left,
            keys: BTreeMap::new(),
            behind: BTreeMap::new(),
            followers: BTreeMap::new(),
            turn: FOLLOWERS,
        }
    }

    /// Removes the next run in priority order. [`DispatchOrder::advance`] must then restore its
    /// queue.
    pub fn first(&mut self) -> Option<Next> {
        while let Some((_, Reverse(turn), Reverse(line))) = self.firsts.pop() {
            let planned = &self.lines[line];
            if !may_start(planned, &self.left) {
                continue;
            }
            let served = planned.served;
            if let Some(run) = self.followers.remove(&turn) {
                if !self.is_spent(&run) {
                    return Some(Next { line, turn, run, served });
                }
                continue;
            }
            let Some(run) = self.state.first_of(&planned.rest) else { continue };
            if run.sequence == turn && !self.is_spent(&run) {
                return Some(Next { line, turn, run, served });
            }
            self.enter(line);
        }
        None
    }

    pub fn oldest(&mut self, could: impl Fn(usize) -> bool) -> Option<Next> {
        if self.by_age.is_none() {
            let age = |line: &Planned| self.state.oldest_of(&line.rest).map(|run| run.sequence);
            let ages = self.lines.iter().enumerate();
            let ages = ages.filter_map(|(number, line)| Some((age(line)?, number)));
            self.by_age = Some(ages.collect());
        }
        let mut from = (0, 0);
        while let Some(&(age, line)) = self.by_age.iter().flat_map(|it| it.range(from..)).next() {
            let planned = &self.lines[line];
            let run = self.state.oldest_of(&planned.rest)?;
            let blocked = Bug::FullKeyBlocksOldestRun.is_on() && self.is_spent(&run);
            if blocked || !could(planned.served) || !may_start(planned, &self.left) {
                from = (age, line + 1);
            } else if self.is_spent(&run) {
                // Another run took this key's last permit, so move on to the next run.
                self.pass(line, &run);
            } else {
                return Some(Next { line, turn: run.sequence, run, served: planned.served });
            }
        }
        None
    }

    pub fn take(&mut self, next: &Next) {
        if let Some(budget) = self.lines[next.line].budget {
            self.left[budget] -= 1;
        }
        if next.turn < FOLLOWERS {
            self.pass(next.line, &next.run);
        }
        if let Some(key) = next.run.key {
            self.follow(next.line, key, next.run.priority);
        }
    }

    /// Restores the ready queue from which `first` was removed. `taken` may be a different run.
    pub fn go_on(&mut self, first: &Next, taken: &Next) {
        if first.turn < FOLLOWERS {
            self.enter(first.line);
        } else if first.turn != taken.turn {
            self.come(first.line, first.turn, first.run);
        }
    }

    /// Charges a start to `key`. If the key allows more, its next run joins the end of the ready
    /// queue.
    fn follow(&mut self, line: usize, key: KeyId, priority: u8) {
        let state = self.state;
        let left = self.keys.entry(key).or_insert_with(|| state.room_of_key(key));
        *left = left.saturating_sub(1);
        if *left == 0 {
            return;
        }
        let class = self.lines[line].class;
        let behind = self.behind.entry((line, key, priority));
        let behind = behind.or_insert_with(|| state.behind(key, class, priority));
        if let Some(run) = behind.next().and_then(|slot| state.run_behind(slot)) {
            self.turn += 1;
            self.come(line, self.turn, run);
        }
    }

    fn come(&mut self, line: usize, turn: u64, run: ReadyRun) {
        self.followers.insert(turn, run);
        self.firsts.push((run.priority, Reverse(turn), Reverse(line)));
    }

    /// Pushes the ready queue's first run whose key allows it to start.
    fn enter(&mut self, line: usize) {
        while let Some(run) = self.state.first_of(&self.lines[line].rest) {
            if !self.is_spent(&run) {
                return self.firsts.push((run.priority, Reverse(run.sequence), Reverse(line)));
            }
            self.pass(line, &run);
        }
    }

    fn pass(&mut self, line: usize, run: &ReadyRun) {
        let rest = &mut self.lines[line].rest;
        let before = self.by_age.as_ref().and_then(|_| self.state.oldest_of(rest));
        self.state.pass(rest, run);
        if let (Some(ages), Some(before)) = (&mut self.by_age, before) {
            ages.remove(&(before.sequence, line));
            ages.extend(self.state.oldest_of(rest).map(|run| (run.sequence, line)));
        }
    }

    /// Whether the run's concurrency key is at its limit, counting the starts of this plan.
    fn is_spent(&self, run: &ReadyRun) -> bool {
        match run.key.and_then(|key| self.keys.get(&key)) {
            Some(left) => *left == 0,
            None => self.state.is_key_full(run.key),
        }
    }
}

fn may_start(line: &Planned, left: &[u32]) -> bool {
    line.budget.is_none_or(|budget| left[budget] > 0)
}
