//! Who of those in line comes next, as a plan goes on: the highest priority first, then whoever has
//! stood longest (L13). A plan takes some of them, and the state changes only when that is agreed. Whoever
//! follows within a key comes behind all others meanwhile, as it will there.

use alloc::collections::{BTreeMap, BTreeSet, BinaryHeap};
use alloc::vec::Vec;
use core::cmp::Reverse;

use crate::seeded_bugs::Bug;
use crate::state::{Behind, ClassId, KeyId, Line, QueueId, ReadyRun, Rest, State};
use crate::time::Timestamp;

/// The turns of those who come into line while the plan is made: no run of the state has such a
/// sequence.
const FOLLOWERS: u64 = 1 << 62;

/// One line in the plan.
#[derive(Debug)]
struct Planned {
    class: ClassId,
    /// Who could run it: a number of the floor's.
    served: usize,
    /// Of a queue with a limit: whose place in `left`.
    budget: Option<usize>,
    rest: Rest,
}

/// A run, and its line.
#[derive(Clone, Copy, Debug)]
pub struct Next {
    line: usize,
    turn: u64,
    /// The run.
    pub run: ReadyRun,
    /// Who could run it.
    pub served: usize,
}

/// What is in line.
#[derive(Debug)]
pub struct Order<'a> {
    state: &'a State,
    lines: Vec<Planned>,
    /// The first of each line, and who has come behind. One whose run was taken meanwhile stands for the
    /// next one.
    firsts: BinaryHeap<(u8, Reverse<u64>, Reverse<usize>)>,
    /// Lines by who has stood longest in each: worked out when first asked for.
    by_age: Option<BTreeSet<(u64, usize)>>,
    /// How many runs of each queue with a limit may still start.
    left: Vec<u32>,
    /// The same of each key whose runs were taken.
    keys: BTreeMap<KeyId, u32>,
    /// Who waits behind those, by line and priority.
    behind: BTreeMap<(usize, KeyId, u8), Behind<'a>>,
    /// Who of them has come into line, by turn.
    followers: BTreeMap<u64, ReadyRun>,
    turn: u64,
}

impl<'a> Order<'a> {
    /// All lines whose runs may start at `at`, as far as `served` finds somebody who could run them.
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

    /// Takes the first of all out: [`Order::go_on`] brings its line back.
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

    /// Whoever has stood longest of those whom `could` accepts.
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
                // Another one of its key has got the last place: whoever stands behind it comes next.
                self.pass(line, &run);
            } else {
                return Some(Next { line, turn: run.sequence, run, served: planned.served });
            }
        }
        None
    }

    /// The run gets a slot.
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

    /// The line goes on whose `first` run was taken out. `taken` may be another.
    pub fn go_on(&mut self, first: &Next, taken: &Next) {
        if first.turn < FOLLOWERS {
            self.enter(first.line);
        } else if first.turn != taken.turn {
            self.come(first.line, first.turn, first.run);
        }
    }

    /// A run of the key has got a slot: if more may start, the next one comes to the end of the line.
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

    /// The line comes in by its first run whose key lets it start.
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

    /// Whether as many of its key run, or will by this plan, as may be.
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
