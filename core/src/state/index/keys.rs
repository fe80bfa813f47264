//! Runs that share a key: of each key, class and priority at most one stands in line, and none comes
//! there while as many attempts of the key are open as may be. So whoever has a million tasks stands in
//! line once, as everybody does; and whoever stands there while the key is full keeps his place, and
//! is passed over.
//!
//! Derived: a key is here while a profile names it. Which of its runs may stand is a question about
//! them, asked again at the end of each command that has touched the key (`state/apply/follow.rs`).

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, btree_map};
use alloc::vec::Vec;

use super::queues::{ClassId, QueueId};
use crate::id::RecordRef;
use crate::seeded_bugs::Bug;
use crate::spec::Overlap;

/// A key's number. It is local to a node's state, and given to another key once nothing names this one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId(pub u32);

/// One key of one queue.
#[derive(Debug)]
pub(crate) struct Key {
    pub(crate) queue: QueueId,
    pub(crate) name: Box<str>,
    /// Its runs with an open attempt.
    pub(crate) open: u32,
    /// It is in `touched`.
    touched: bool,
    refs: u32,
}

/// Of the runs of a key, a class and a priority one stands in line.
pub(crate) type Rank = (KeyId, ClassId, u8);

/// A run of a key, by what gives it its place among the others.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Member {
    pub(crate) key: KeyId,
    pub(crate) class: ClassId,
    pub(crate) priority: u8,
    pub(crate) serial: u64,
    pub(crate) slot: u32,
}

/// All keys.
#[derive(Debug, Default)]
pub(crate) struct Keys {
    keys: Vec<Option<Key>>,
    free: Vec<u32>,
    by_name: BTreeMap<(QueueId, Box<str>), KeyId>,
    /// Who stands in line.
    standing: BTreeMap<Rank, u32>,
    /// Those that wait behind them, or behind those that run: of a rank the one first that was made first.
    behind: BTreeMap<(Rank, u64), u32>,
    /// Ranks of which somebody waits and nobody stands: a key may have thousands of others.
    vacant: BTreeSet<Rank>,
    /// How many of each queue wait.
    waiting: BTreeMap<QueueId, u64>,
    running: BTreeSet<(KeyId, u32)>,
    /// The newest task that others of the key and policy meet, as long as it waits: whoever asks looks at
    /// it (`state/apply/debounce.rs`).
    newest: BTreeMap<(KeyId, Overlap), RecordRef>,
    /// Keys to be asked again, in the order of the events.
    touched: Vec<KeyId>,
}

impl Keys {
    /// Finds or makes a key and counts one more profile of it.
    pub(crate) fn retain(&mut self, queue: QueueId, name: &str) -> KeyId {
        let place = (queue, Box::from(name));
        if let Some(&known) = self.by_name.get(&place) {
            if let Some(Some(held)) = self.keys.get_mut(known.0 as usize) {
                held.refs += 1;
            }
            return known;
        }
        let new = Key { queue, name: name.into(), open: 0, touched: false, refs: 1 };
        let number = self.free.pop().unwrap_or_else(|| {
            self.keys.push(None);
            (self.keys.len() - 1) as u32
        });
        self.keys[number as usize] = Some(new);
        self.by_name.insert(place, KeyId(number));
        KeyId(number)
    }

    /// Counts one profile less; a key without any has no runs and is forgotten.
    pub(crate) fn release(&mut self, key: KeyId) {
        let Some(Some(held)) = self.keys.get_mut(key.0 as usize) else { return };
        held.refs -= 1;
        if held.refs > 0 {
            return;
        }
        if held.touched {
            self.touched.retain(|other| *other != key);
        }
        for overlap in [Overlap::BufferOne, Overlap::BufferLatest] {
            // Mostly it is empty.
            self.newest.remove(&(key, overlap));
        }
        if let Some(gone) = self.keys[key.0 as usize].take() {
            self.by_name.remove(&(gone.queue, gone.name));
            self.free.push(key.0);
        }
    }

    pub(crate) fn at(&self, key: KeyId) -> Option<&Key> {
        self.keys.get(key.0 as usize)?.as_ref()
    }

    /// Whether nobody of a run's rank stands in line, nor waits to.
    pub(crate) fn is_clear(&self, run: &Member) -> bool {
        !self.is_standing(run) && self.behind(run.rank()).next().is_none()
    }

    /// A run stands in line.
    pub(crate) fn stand(&mut self, run: Member) {
        self.standing.insert(run.rank(), run.slot);
        self.vacant.remove(&run.rank());
    }

    /// A run waits behind others.
    pub(crate) fn wait(&mut self, run: Member) {
        self.behind.insert((run.rank(), run.serial), run.slot);
        self.review(&run);
        if let Some(queue) = self.at(run.key).map(|key| key.queue) {
            *self.waiting.entry(queue).or_default() += 1;
        }
    }

    fn wait_no_more(&mut self, run: &Member) {
        let waited = self.behind.remove(&(run.rank(), run.serial)).is_some();
        let Some(queue) = self.at(run.key).map(|key| key.queue).filter(|_| waited) else { return };
        if let btree_map::Entry::Occupied(mut waiting) = self.waiting.entry(queue) {
            *waiting.get_mut() -= 1;
            if *waiting.get() == 0 {
                waiting.remove();
            }
        }
    }

    /// How many runs of each queue wait behind others.
    pub(crate) const fn waiting(&self) -> &BTreeMap<QueueId, u64> {
        &self.waiting
    }

    /// A run is neither in line nor behind others, whatever it was.
    pub(crate) fn leave(&mut self, run: Member) {
        if self.standing.get(&run.rank()) == Some(&run.slot) {
            self.standing.remove(&run.rank());
        } else {
            self.wait_no_more(&run);
        }
        self.review(&run);
        self.touch(run.key);
    }

    fn review(&mut self, run: &Member) {
        if self.is_standing(run) || self.behind(run.rank()).next().is_none() {
            self.vacant.remove(&run.rank());
        } else {
            self.vacant.insert(run.rank());
        }
    }

    /// One who waited comes into line.
    pub(crate) fn step_up(&mut self, run: Member) {
        self.wait_no_more(&run);
        self.stand(run);
    }

    /// The newest task of the key that came with this policy.
    pub(crate) fn newest(&self, key: KeyId, overlap: Overlap) -> Option<RecordRef> {
        self.newest.get(&(key, overlap)).copied()
    }

    /// A task has come that the next one may meet.
    pub(crate) fn set_newest(&mut self, key: KeyId, overlap: Overlap, task: RecordRef) {
        self.newest.insert((key, overlap), task);
    }

    /// An attempt of a run has opened.
    pub(crate) fn opened(&mut self, key: KeyId, slot: u32) {
        self.running.insert((key, slot));
        if let Some(Some(held)) = self.keys.get_mut(key.0 as usize) {
            held.open += 1;
        }
        self.touch(key);
    }

    /// It has ended.
    pub(crate) fn closed(&mut self, key: KeyId, slot: u32) {
        self.running.remove(&(key, slot));
        if let Some(Some(held)) = self.keys.get_mut(key.0 as usize) {
            held.open -= 1;
        }
        if !Bug::KeyNotWokenOnClose.is_on() {
            self.touch(key);
        }
    }

    /// Has a key asked again.
    pub(crate) fn touch(&mut self, key: KeyId) {
        if let Some(Some(held)) = self.keys.get_mut(key.0 as usize)
            && !core::mem::replace(&mut held.touched, true)
        {
            self.touched.push(key);
        }
    }

    /// Takes out the keys that are to be asked again.
    pub(crate) fn take_touched(&mut self) -> Vec<KeyId> {
        let touched = core::mem::take(&mut self.touched);
        for key in &touched {
            if let Some(Some(held)) = self.keys.get_mut(key.0 as usize) {
                held.touched = false;
            }
        }
        touched
    }

    /// Whether no key is to be asked again.
    pub(crate) const fn is_settled(&self) -> bool {
        self.touched.is_empty()
    }

    /// The runs of a key that stand in line, one of each rank.
    pub(crate) fn standing(&self, key: KeyId) -> impl Iterator<Item = u32> + '_ {
        let all = (key, ClassId(0), 0)..=(key, ClassId(u32::MAX), u8::MAX);
        self.standing.range(all).map(|(_, slot)| *slot)
    }

    /// Whether somebody of a run's rank stands in line.
    pub(crate) fn is_standing(&self, run: &Member) -> bool {
        self.standing.contains_key(&run.rank())
    }

    /// The runs of a key that wait and are the first of a rank of which nobody stands in line.
    pub(crate) fn firsts(&self, key: KeyId) -> impl Iterator<Item = u32> + '_ {
        let all = (key, ClassId(0), 0)..=(key, ClassId(u32::MAX), u8::MAX);
        self.vacant.range(all).filter_map(|rank| self.behind(*rank).next())
    }

    /// All who wait in a rank, in their order.
    pub(crate) fn behind(&self, rank: Rank) -> Behind<'_> {
        Behind(self.behind.range((rank, 0)..=(rank, u64::MAX)))
    }

    /// Somebody because of whom a run waits.
    pub(crate) fn holder(&self, run: &Member) -> Option<u32> {
        let running = self.running.range((run.key, 0)..=(run.key, u32::MAX)).next();
        running.map(|(_, slot)| *slot).or_else(|| self.standing.get(&run.rank()).copied())
    }

    /// Keys that have an open attempt.
    pub(crate) fn running(&self) -> impl Iterator<Item = KeyId> + '_ {
        let mut last = None;
        let keys = self.running.iter().map(|(key, _)| *key);
        keys.filter(move |key| last.replace(*key) != Some(*key))
    }

    /// Those of a queue by name: an order that all nodes share.
    pub(crate) fn running_in(&self, queue: QueueId) -> Vec<KeyId> {
        let named = self.running().filter_map(|key| {
            let held = self.at(key).filter(|held| held.queue == queue)?;
            Some((&*held.name, key))
        });
        let named: BTreeMap<&str, KeyId> = named.collect();
        named.into_values().collect()
    }

    /// How many runs stand in line, wait and run, for the audit.
    pub(crate) fn counts(&self) -> [usize; 3] {
        [self.standing.len(), self.behind.len(), self.running.len()]
    }
}

impl Member {
    pub(crate) const fn rank(&self) -> Rank {
        (self.key, self.class, self.priority)
    }
}

/// Runs that wait behind others of their key, class and priority.
#[derive(Clone, Debug)]
pub struct Behind<'a>(btree_map::Range<'a, (Rank, u64), u32>);

impl Iterator for Behind<'_> {
    type Item = u32;

    fn next(&mut self) -> Option<u32> {
        self.0.next().map(|(_, slot)| *slot)
    }
}
