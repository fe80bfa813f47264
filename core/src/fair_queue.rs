//! Fair queueing: divides a resource among principals by deficit round robin (DRR).
//!
//! Each key has a FIFO queue and a credit. A key is served while its credit is positive and is
//! charged afterwards, so an item of any cost can pass. Each round adds one quantum to the credit.
//! A key that was idle goes ahead of the round once, as a new flow does in FQ-CoDel (RFC 8290). It
//! then stays in the round until it has paid its debt, so pausing gains it nothing.

use alloc::collections::{BTreeMap, VecDeque};
use alloc::sync::Arc;

/// The party that a request is charged to. Principals with waiting work get equal shares.
///
/// Unlike [`crate::grant::Principal`], it grants no permissions.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Principal {
    /// Cancellations, administrators' operations and the node's own requests. A submit is never
    /// charged to it, even an administrator's.
    Reserved,
    /// All clients of a namespace other than the default one.
    Namespace(Arc<str>),
    /// All clients in the default namespace that present the access token with this name.
    Token(Arc<str>),
    /// One connection in the default namespace that presents no access token.
    Connection(u64),
}

/// A queue that is FIFO within a key, and serves equal costs for all keys with waiting items.
///
/// Once a key has been served, and for as long as it has waiting items, no other key gains more on
/// it than 3 quanta plus the largest cost of each. The queue has no capacity, so its owner must
/// limit what it pushes.
#[derive(Debug)]
pub struct FairQueue<K, T> {
    quantum: u64,
    /// Each key is also in exactly one of `fresh` and `round`.
    flows: BTreeMap<K, Flow<T>>,
    /// The keys that were idle and have not used up their first quantum.
    fresh: VecDeque<K>,
    round: VecDeque<K>,
    /// The cost served from `fresh` since `round` was last served. At one quantum `round` goes
    /// first, so that a stream of new keys cannot starve it.
    overtaken: u64,
    len: usize,
}

#[derive(Debug)]
struct Flow<T> {
    items: VecDeque<(u64, T)>,
    credit: i128,
}

impl<K: Ord + Clone, T> FairQueue<K, T> {
    /// `quantum` is the cost that a key may use in one round. A quantum of 0 counts as 1.
    #[must_use]
    pub const fn new(quantum: u64) -> Self {
        Self {
            quantum: if quantum == 0 { 1 } else { quantum },
            flows: BTreeMap::new(),
            fresh: VecDeque::new(),
            round: VecDeque::new(),
            overtaken: 0,
            len: 0,
        }
    }

    #[must_use]
    pub const fn len(&self) -> usize {
        self.len
    }

    #[must_use]
    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// Appends `item` to the queue of `key`. A cost of 0 is charged as 1.
    pub fn push(&mut self, key: K, cost: u64, item: T) {
        let flow = self.flows.entry(key).or_insert_with_key(|key| {
            self.fresh.push_back(key.clone());
            Flow { items: VecDeque::new(), credit: self.quantum.into() }
        });
        flow.items.push_back((cost, item));
        self.len += 1;
    }

    /// Removes the next item, and returns it with its key and cost.
    pub fn pop(&mut self) -> Option<(K, u64, T)> {
        let mut in_debt = 0;
        while self.len > 0 {
            let is_fresh = self.is_fresh_next();
            let overtakes = is_fresh && !self.round.is_empty();
            let keys = if is_fresh { &mut self.fresh } else { &mut self.round };
            let flow = self.flows.get_mut(keys.front()?)?;
            if flow.credit > 0
                && let Some((cost, item)) = flow.items.pop_front()
            {
                let charge = cost.max(1);
                flow.credit -= i128::from(charge);
                self.overtaken = if overtakes { self.overtaken.saturating_add(charge) } else { 0 };
                self.len -= 1;
                return Some((keys.front()?.clone(), cost, item));
            }
            let key = keys.pop_front()?;
            if flow.credit <= 0 {
                flow.credit += i128::from(self.quantum);
                in_debt += 1;
            } else if is_fresh || flow.credit < i128::from(self.quantum) {
                // It must miss a whole turn before it counts as idle and gets a fresh one.
                flow.credit = self.quantum.into();
            } else {
                self.flows.remove(&key);
                continue;
            }
            self.round.push_back(key);
            if in_debt > self.round.len() && !is_fresh {
                self.skip_idle_rounds();
                in_debt = 0;
            }
        }
        None
    }

    /// Keeps only the items for which `keep` returns true. Removed items are not charged.
    pub fn retain(&mut self, mut keep: impl FnMut(&K, &T) -> bool) {
        self.len = 0;
        for (key, flow) in &mut self.flows {
            flow.items.retain(|(_, item)| keep(key, item));
            self.len += flow.items.len();
        }
    }

    /// Whether the first fresh key goes before the round. It always finishes a turn that it began.
    fn is_fresh_next(&self) -> bool {
        let Some(key) = self.fresh.front() else { return false };
        self.round.is_empty()
            || self.overtaken < self.quantum
            || self.flows.get(key).is_some_and(|flow| flow.credit < i128::from(self.quantum))
    }

    /// Credits at once the rounds in which every key would still be in debt, so that the time of
    /// `pop` does not depend on the costs.
    fn skip_idle_rounds(&mut self) {
        let quantum = i128::from(self.quantum);
        let debts = self.round.iter().filter_map(|key| self.flows.get(key)).map(|it| -it.credit);
        let rounds = debts.min().unwrap_or(0).max(0) / quantum;
        for key in &self.round {
            if let Some(flow) = self.flows.get_mut(key) {
                flow.credit += rounds * quantum;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;
    use crate::rng::Rng;

    /// Keys 0 and 1 always have waiting items. The others come and go, and key 2 sends its next
    /// item only after the previous one was served, to be treated as idle as often as possible.
    #[test]
    fn no_key_gains_more_than_the_bound_over_a_backlogged_key() {
        for seed in 0..100 {
            let mut rng = Rng::new(seed);
            let quantum = 1 + rng.below(200);
            let largest: [u64; 5] = core::array::from_fn(|_| 1 + rng.below(1_000));
            let mut queue = FairQueue::new(quantum);
            let (mut pushed, mut popped, mut served) = ([0_u64; 5], [0_u64; 5], [0_u64; 5]);
            // The lowest value so far of `served[key] - served[backlogged]`.
            let mut lowest = [[0_i128; 2]; 5];
            for _ in 0..1_000 {
                for key in 0..5 {
                    let waiting = pushed[key] - popped[key];
                    if [
                        waiting < 2,
                        waiting < 9,
                        waiting == 0 && rng.chance(1, 2),
                        rng.below(9) == 0,
                    ][key.min(3)]
                    {
                        queue.push(key, 1 + rng.below(largest[key]), pushed[key]);
                        pushed[key] += 1;
                    }
                }
                let (key, cost, number) = queue.pop().expect("items are waiting");
                assert_eq!(number, popped[key], "seed {seed}: FIFO within a key");
                popped[key] += 1;
                served[key] += cost;
                for (key, other) in (0..5).flat_map(|key| [(key, 0), (key, 1)]) {
                    let lead = i128::from(served[key]) - i128::from(served[other]);
                    lowest[key][other] = lowest[key][other].min(lead);
                    let bound = i128::from(3 * quantum + largest[key] + largest[other]);
                    assert!(lead - lowest[key][other] <= bound, "seed {seed}: {key} over {other}");
                }
            }
            assert_eq!(queue.len() as u64, pushed.iter().sum::<u64>() - 1_000);
        }
    }

    #[test]
    fn idle_key_is_served_before_the_backlog() {
        let mut queue = FairQueue::new(10);
        (0..100).for_each(|item| queue.push(item % 10, 10, item));
        (0..25).for_each(|_| assert!(queue.pop().is_some()));
        queue.push(77, 1, 0);
        assert_eq!(queue.pop(), Some((77, 1, 0)));
    }

    #[test]
    fn stream_of_new_keys_neither_starves_others_nor_accumulates() {
        let mut queue = FairQueue::new(10);
        (0..100).for_each(|_| queue.push(0, 10, ()));
        let mut served = 0;
        for key in 1..=100 {
            queue.push(key, 10, ());
            served += u32::from(queue.pop().is_some_and(|(key, ..)| key == 0));
        }
        assert!(served >= 30, "{served}");
        while queue.pop().is_some() {}
        for key in 101..10_000 {
            queue.push(key, key % 50, ());
            assert!(queue.pop().is_some());
            assert!(queue.flows.len() < 200);
        }
    }

    #[test]
    fn extreme_costs_and_removed_items_leave_the_order_intact() {
        let mut queue = FairQueue::new(1);
        for (item, cost) in [u64::MAX, 0, 5, u64::MAX, 1].into_iter().enumerate() {
            queue.push("a", cost, item);
        }
        queue.retain(|_, item| *item != 2);
        assert_eq!(queue.len(), 4);
        let order: Vec<_> = core::iter::from_fn(|| queue.pop()).map(|it| it.2).collect();
        assert_eq!(order, [0, 1, 3, 4]);
        assert!(queue.is_empty());
    }
}
