//! A fair gate: a semaphore whose waiters are served by deficit round robin, so that a principal
//! with many waiting calls delays another by no more than its equal share.
//!
//! A gate can be shared between threads. It uses no clock and spawns nothing.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dtask_core::fair_queue::{FairQueue, Principal};
use tokio::sync::oneshot;

/// Limits the work in progress on one resource. Clones refer to the same gate.
#[derive(Clone, Debug)]
pub(crate) struct Gate<K: Ord + Clone = Principal>(Arc<Mutex<State<K>>>);

/// Keeps its cost in use at the gate until it is dropped.
#[derive(Debug)]
pub(crate) struct Permit<K: Ord + Clone = Principal> {
    gate: Gate<K>,
    /// The key and the cost. `None` once they have been given back.
    held: Option<(K, u64)>,
}

type Waiter<K> = oneshot::Sender<Permit<K>>;

#[derive(Debug)]
struct State<K: Ord + Clone> {
    capacity: u64,
    permits_per_key: usize,
    in_use: u64,
    /// Empty whenever `in_use` is below `capacity`.
    queue: FairQueue<K, Waiter<K>>,
    keys: BTreeMap<K, KeyState<K>>,
}

#[derive(Debug)]
struct KeyState<K: Ord + Clone> {
    /// The key's permits, plus its waiters in the fair queue. At most `permits_per_key`.
    admitted: usize,
    /// The key's other waiters, with their costs.
    backlog: VecDeque<(u64, Waiter<K>)>,
}

impl<K: Ord + Clone> Gate<K> {
    /// A gate that grants permits while their total cost is below `capacity`, so that work of any
    /// cost can pass. One key holds at most `permits_per_key` of them.
    pub(crate) fn new(capacity: u64, permits_per_key: usize) -> Self {
        assert!(capacity > 0 && permits_per_key > 0, "the gate would never grant a permit");
        let (queue, keys) = (FairQueue::new(capacity.div_ceil(4)), BTreeMap::new());
        Self(Arc::new(Mutex::new(State { capacity, permits_per_key, in_use: 0, queue, keys })))
    }

    /// Waits for a permit. The future can be dropped at any time, but while it exists it must be
    /// polled, because a permit is granted to it without a poll.
    pub(crate) async fn enter(&self, key: K, cost: u64) -> Permit<K> {
        let granted = {
            let state = &mut *self.state();
            let new = || KeyState { admitted: 0, backlog: VecDeque::new() };
            let own = state.keys.entry(key.clone()).or_insert_with(new);
            let is_admitted = own.admitted < state.permits_per_key;
            own.admitted += usize::from(is_admitted);
            if is_admitted && state.in_use < state.capacity {
                state.in_use += cost;
                return Permit { gate: self.clone(), held: Some((key, cost)) };
            }
            let (waiter, granted) = oneshot::channel();
            if is_admitted {
                state.queue.push(key, cost, waiter);
            } else {
                own.backlog.push_back((cost, waiter));
            }
            granted
        };
        granted.await.expect("a gate keeps each waiter until it grants its permit")
    }

    /// Takes a permit back, and grants all permits that now fit.
    fn leave(&self, held: (K, u64)) {
        let mut returned = Some(held);
        loop {
            let next = {
                let mut state = self.state();
                if let Some((key, cost)) = returned {
                    state.release(key, cost);
                }
                state.grant()
            };
            let Some((key, cost, waiter)) = next else { return };
            // The permit of a cancelled waiter is returned by this loop. Dropping it would recurse
            // once for each such waiter.
            let unwanted = waiter.send(Permit { gate: self.clone(), held: Some((key, cost)) });
            returned = unwanted.err().and_then(|mut permit| permit.held.take());
        }
    }

    fn state(&self) -> MutexGuard<'_, State<K>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<K: Ord + Clone> State<K> {
    fn release(&mut self, key: K, cost: u64) {
        self.in_use -= cost;
        let own = self.keys.get_mut(&key).expect("a key is listed while it has a permit");
        if let Some((cost, waiter)) = own.backlog.pop_front() {
            self.queue.push(key, cost, waiter);
        } else if own.admitted > 1 {
            own.admitted -= 1;
        } else {
            self.keys.remove(&key);
        }
    }

    fn grant(&mut self) -> Option<(K, u64, Waiter<K>)> {
        if self.in_use >= self.capacity {
            return None;
        }
        self.queue.pop().inspect(|(_, cost, _)| self.in_use += cost)
    }
}

impl<K: Ord + Clone> Drop for Permit<K> {
    fn drop(&mut self) {
        if let Some(held) = self.held.take() {
            self.gate.leave(held);
        }
    }
}

#[cfg(all(test, not(madsim)))]
mod tests {
    use std::sync::atomic::{AtomicUsize, Ordering};

    use futures_util::FutureExt as _;
    use futures_util::future::BoxFuture;

    use super::*;

    type Waiting<'a> = BoxFuture<'a, Permit<char>>;

    fn enter(gate: &Gate<char>, key: char) -> Permit<char> {
        gate.enter(key, 1).now_or_never().expect("the gate has capacity")
    }

    fn wait(gate: &Gate<char>, key: char, cost: u64) -> Waiting<'_> {
        let mut waiting = gate.enter(key, cost).boxed();
        assert!((&mut waiting).now_or_never().is_none(), "{key} did not have to wait");
        waiting
    }

    /// The keys of the waiters of a gate of capacity 1, in the order in which they pass.
    fn order(mut waiting: Vec<Waiting<'_>>) -> String {
        let mut order = String::new();
        while !waiting.is_empty() {
            let granted = waiting.iter_mut().enumerate();
            let mut granted: Vec<_> =
                granted.filter_map(|(place, it)| Some((place, it.now_or_never()?))).collect();
            assert_eq!(granted.len(), 1, "after {order}");
            let (place, permit) = granted.remove(0);
            order.extend(permit.held.map(|(key, _)| key));
            drop(waiting.remove(place));
        }
        order
    }

    fn assert_unused(gate: &Gate<char>) {
        let state = gate.state();
        assert_eq!((state.in_use, state.queue.len(), state.keys.len()), (0, 0, 0));
    }

    #[test]
    fn late_key_does_not_wait_behind_a_flood() {
        let gate = Gate::new(1, usize::MAX);
        let first = enter(&gate, 'a');
        let waiting = "aaaaaaaabb".chars().map(|key| wait(&gate, key, 1)).collect();
        drop(first);
        assert_eq!(order(waiting), "ababaaaaaa");
        assert_unused(&gate);
    }

    #[test]
    fn keys_get_equal_cost_and_not_equal_turns() {
        let gate = Gate::new(1, usize::MAX);
        let first = enter(&gate, 'x');
        let mut waiting: Vec<_> = (0..20).map(|_| wait(&gate, 'a', 10)).collect();
        waiting.extend((0..100).map(|_| wait(&gate, 'b', 1)));
        drop(first);
        assert_eq!(order(waiting)[..55].matches('a').count(), 5);
    }

    #[test]
    fn key_at_its_limit_leaves_capacity_to_others() {
        let gate = Gate::new(3, 2);
        let (first, second) = (enter(&gate, 'a'), enter(&gate, 'a'));
        let mut third = wait(&gate, 'a', 1);
        drop(enter(&gate, 'b'));
        assert!((&mut third).now_or_never().is_none());
        drop(first);
        drop((third.now_or_never().expect("the key is below its limit"), second));
        assert_unused(&gate);
    }

    #[test]
    fn large_permit_passes_and_its_release_admits_several() {
        let gate = Gate::new(10, usize::MAX);
        let large = gate.enter('a', 1_000).now_or_never().expect("the gate is unused");
        let mut waiting: Vec<_> = (0..3).map(|_| wait(&gate, 'b', 5)).collect();
        drop(large);
        let granted: Vec<_> = waiting.iter_mut().map(|it| it.now_or_never()).collect();
        assert_eq!(granted.iter().map(Option::is_some).collect::<Vec<_>>(), [true, true, false]);
    }

    #[test]
    fn waiters_cancelled_before_or_after_their_grant_lose_no_capacity() {
        for permits_per_key in [1, usize::MAX] {
            let gate = Gate::new(1, permits_per_key);
            let first = enter(&gate, 'a');
            // Enough to overflow the stack if each were returned by a recursive call.
            (0..50_000).for_each(|_| drop(wait(&gate, 'a', 1)));
            let (granted_unseen, last) = (wait(&gate, 'a', 1), wait(&gate, 'a', 1));
            drop(first);
            drop(granted_unseen);
            assert_eq!(order(vec![last]), "a");
            assert_unused(&gate);
        }
    }

    #[test]
    fn threads_never_exceed_the_capacity_and_all_finish() {
        let (gate, inside) = (Gate::new(2, 1), AtomicUsize::new(0));
        let work = async |key| {
            for _ in 0..500 {
                // Cancelled at once, which races with the other threads' grants.
                drop(gate.enter(key, 1).now_or_never());
                let _permit = gate.enter(key, 1).await;
                assert!(inside.fetch_add(1, Ordering::SeqCst) < 2);
                tokio::task::yield_now().await;
                inside.fetch_sub(1, Ordering::SeqCst);
            }
        };
        std::thread::scope(|scope| {
            for key in "aabcd".chars() {
                let runtime = tokio::runtime::Builder::new_current_thread().build();
                scope.spawn(move || runtime.expect("a runtime").block_on(work(key)));
            }
        });
        assert_unused(&gate);
    }
}
