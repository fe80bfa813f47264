//! The index of runs by concurrency key. It is derived, and a key exists while a profile uses it.
//!
//! At most one run per key, class and priority is in the ready queue, so a key with a million tasks
//! takes one position like any other. The other runs wait here. No run is promoted while the key is
//! at its limit. A run that is already queued keeps its position, and dispatch skips it. `apply`
//! re-evaluates each touched key after every command.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet, btree_map};
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use super::queues::{ClassId, QueueId};
use crate::id::{RecordRef, Serial, Slot};
use crate::seeded_bugs::Bug;
use crate::spec::Overlap;

/// Identifies a concurrency key on one node. The id is reused once no profile has the key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId(pub u32);

/// A concurrency key within one queue.
#[derive(Debug)]
pub(crate) struct ConcurrencyKey {
    pub(crate) queue: QueueId,
    pub(crate) name: Box<str>,
    /// The number of open attempts with this key.
    pub(crate) open: u32,
    /// How many of them belong to debounced tasks.
    pub(crate) open_debounced: u32,
    /// Whether the key is in the list of touched keys.
    touched: bool,
    refs: u32,
}

/// A key, class and priority. At most one run of each group is in the ready queue.
pub(crate) type KeyGroup = (KeyId, ClassId, u8);

/// A run with a concurrency key, reduced to the fields that order it among the others.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyedRun {
    pub(crate) key: KeyId,
    pub(crate) class: ClassId,
    pub(crate) priority: u8,
    pub(crate) serial: u64,
    pub(crate) slot: Slot,
    pub(crate) is_debounced: bool,
}

/// All concurrency keys, with their queued, waiting and running runs.
#[derive(Debug, Default)]
pub(crate) struct KeyIndex {
    keys: Vec<Option<ConcurrencyKey>>,
    free: Vec<u32>,
    by_name: BTreeMap<(QueueId, Box<str>), KeyId>,
    /// The slot of the queued run of each group.
    queued: BTreeMap<KeyGroup, Slot>,
    /// The slots of the waiting runs of each group, ordered by serial.
    waiters: BTreeMap<(KeyGroup, u64), Slot>,
    /// Groups with waiting runs but no queued run. A key can have too many groups to scan.
    vacant: BTreeSet<KeyGroup>,
    /// The number of waiting runs in each queue.
    waiting: BTreeMap<QueueId, u64>,
    running: BTreeSet<(KeyId, Slot)>,
    /// The runs that are between two attempts, by key and serial.
    retries: BTreeSet<(KeyId, u64, Slot)>,
    /// The latest unfinished debounced task of each key, policy and program. It may have started.
    newest: BTreeMap<(KeyId, Overlap, u64), RecordRef>,
    /// The slot and the hash of the program of each unfinished debounced task, by key and serial.
    debounced: BTreeMap<(KeyId, u64), (Slot, u64)>,
    /// Keys to re-evaluate, in the order in which they were touched.
    touched: Vec<KeyId>,
}

impl KeyIndex {
    /// Finds or creates a key, and adds a profile's reference to it.
    pub(crate) fn retain(&mut self, queue: QueueId, name: &str) -> KeyId {
        let place = (queue, Box::from(name));
        if let Some(&known) = self.by_name.get(&place) {
            if let Some(Some(entry)) = self.keys.get_mut(known.0 as usize) {
                entry.refs += 1;
            }
            return known;
        }
        let new = ConcurrencyKey {
            queue,
            name: name.into(),
            open: 0,
            open_debounced: 0,
            touched: false,
            refs: 1,
        };
        let number = self.free.pop().unwrap_or_else(|| {
            self.keys.push(None);
            (self.keys.len() - 1) as u32
        });
        self.keys[number as usize] = Some(new);
        self.by_name.insert(place, KeyId(number));
        KeyId(number)
    }

    /// Drops a profile's reference. A key without references has no runs and is removed.
    pub(crate) fn release(&mut self, key: KeyId) {
        let Some(Some(entry)) = self.keys.get_mut(key.0 as usize) else { return };
        entry.refs -= 1;
        if entry.refs > 0 {
            return;
        }
        if entry.touched {
            self.touched.retain(|other| *other != key);
        }
        if let Some(removed) = self.keys[key.0 as usize].take() {
            self.by_name.remove(&(removed.queue, removed.name));
            self.free.push(key.0);
        }
    }

    pub(crate) fn get(&self, key: KeyId) -> Option<&ConcurrencyKey> {
        self.keys.get(key.0 as usize)?.as_ref()
    }

    pub(crate) fn find(&self, queue: QueueId, name: &str) -> Option<KeyId> {
        self.by_name.get(&(queue, name.into())).copied()
    }

    /// The keys of a queue, sorted by name so that all nodes agree.
    pub(crate) fn all_in(&self, queue: QueueId) -> Vec<KeyId> {
        let from = self.by_name.range((queue, Box::default())..);
        from.take_while(|((own, _), _)| *own == queue).map(|(_, key)| *key).collect()
    }

    /// Records whether a run is between two attempts.
    pub(crate) fn set_retry(&mut self, key: KeyId, serial: u64, slot: Slot, is_retry: bool) {
        match is_retry {
            true => self.retries.insert((key, serial, slot)),
            false => self.retries.remove(&(key, serial, slot)),
        };
    }

    /// The oldest run of a key that is between two attempts.
    pub(crate) fn first_retry(&self, key: KeyId) -> Option<Slot> {
        let all = (key, 0, Slot(0))..=(key, u64::MAX, Slot::NONE);
        self.retries.range(all).next().map(|(_, _, slot)| *slot)
    }

    /// The queued run and the first waiting run of each group of a key.
    pub(crate) fn firsts(&self, key: KeyId) -> impl Iterator<Item = Slot> + '_ {
        let queued = self.queued.range((key, ClassId(0), 0)..=(key, ClassId(u32::MAX), u8::MAX));
        let queued = queued.flat_map(|(group, slot)| self.waiters(*group).take(1).chain([*slot]));
        queued.chain(self.promotable(key))
    }

    pub(crate) fn is_group_empty(&self, run: &KeyedRun) -> bool {
        !self.has_queued(run) && self.waiters(run.group()).next().is_none()
    }

    pub(crate) fn add_queued(&mut self, run: KeyedRun) {
        self.queued.insert(run.group(), run.slot);
        self.vacant.remove(&run.group());
    }

    pub(crate) fn add_waiter(&mut self, run: KeyedRun) {
        self.waiters.insert((run.group(), run.serial), run.slot);
        self.update_vacancy(&run);
        if let Some(queue) = self.get(run.key).map(|key| key.queue) {
            *self.waiting.entry(queue).or_default() += 1;
        }
    }

    fn remove_waiter(&mut self, run: &KeyedRun) {
        let waited = self.waiters.remove(&(run.group(), run.serial)).is_some();
        let Some(queue) = self.get(run.key).map(|key| key.queue).filter(|_| waited) else { return };
        if let btree_map::Entry::Occupied(mut waiting) = self.waiting.entry(queue) {
            *waiting.get_mut() -= 1;
            if *waiting.get() == 0 {
                waiting.remove();
            }
        }
    }

    pub(crate) const fn waiting(&self) -> &BTreeMap<QueueId, u64> {
        &self.waiting
    }

    pub(crate) fn remove(&mut self, run: KeyedRun) {
        if self.queued.get(&run.group()) == Some(&run.slot) {
            self.queued.remove(&run.group());
        } else {
            self.remove_waiter(&run);
        }
        self.update_vacancy(&run);
        self.touch(run.key);
    }

    fn update_vacancy(&mut self, run: &KeyedRun) {
        if self.has_queued(run) || self.waiters(run.group()).next().is_none() {
            self.vacant.remove(&run.group());
        } else {
            self.vacant.insert(run.group());
        }
    }

    pub(crate) fn promote(&mut self, run: KeyedRun) {
        self.remove_waiter(&run);
        self.add_queued(run);
    }

    /// The latest debounced task of each of these programs.
    pub(crate) fn newest(
        &self,
        key: KeyId,
        overlap: Overlap,
        programs: RangeInclusive<u64>,
    ) -> impl Iterator<Item = RecordRef> + '_ {
        let all = (key, overlap, *programs.start())..=(key, overlap, *programs.end());
        self.newest.range(all).map(|(_, task)| *task)
    }

    /// Makes a task that [`Self::add_debounced`] has added the latest one of its program.
    pub(crate) fn set_newest(&mut self, run: KeyedRun, overlap: Overlap) {
        if let Some(program) = self.debounced_program(run) {
            let task = RecordRef { slot: run.slot, serial: Serial(run.serial) };
            self.newest.insert((run.key, overlap, program), task);
        }
    }

    pub(crate) fn add_debounced(&mut self, run: KeyedRun, program: u64) {
        self.debounced.insert((run.key, run.serial), (run.slot, program));
    }

    pub(crate) fn remove_debounced(&mut self, run: KeyedRun) {
        let Some((_, program)) = self.debounced.remove(&(run.key, run.serial)) else { return };
        for overlap in [Overlap::BufferOne, Overlap::BufferLatest] {
            let burst = (run.key, overlap, program);
            if self.newest.get(&burst).is_some_and(|task| task.slot == run.slot) {
                self.newest.remove(&burst);
            }
        }
    }

    /// The hash of the program of an unfinished debounced task.
    pub(crate) fn debounced_program(&self, run: KeyedRun) -> Option<u64> {
        let (slot, program) = *self.debounced.get(&(run.key, run.serial))?;
        (slot == run.slot).then_some(program)
    }

    pub(crate) fn debounced_len(&self) -> usize {
        self.debounced.len()
    }

    /// The slots and programs of the unfinished debounced tasks that have this run's key and are
    /// older.
    pub(crate) fn debounced_before(&self, run: KeyedRun) -> impl Iterator<Item = (Slot, u64)> + '_ {
        self.debounced.range((run.key, 0)..(run.key, run.serial)).map(|(_, task)| *task)
    }

    pub(crate) fn opened(&mut self, KeyedRun { key, slot, is_debounced, .. }: KeyedRun) {
        self.running.insert((key, slot));
        if let Some(Some(entry)) = self.keys.get_mut(key.0 as usize) {
            entry.open += 1;
            entry.open_debounced += u32::from(is_debounced);
        }
        self.touch(key);
    }

    pub(crate) fn closed(&mut self, KeyedRun { key, slot, is_debounced, .. }: KeyedRun) {
        self.running.remove(&(key, slot));
        if let Some(Some(entry)) = self.keys.get_mut(key.0 as usize) {
            entry.open -= 1;
            entry.open_debounced -= u32::from(is_debounced);
        }
        if !Bug::KeyNotWokenOnClose.is_on() {
            self.touch(key);
        }
    }

    /// Marks a key for re-evaluation at the end of the command.
    pub(crate) fn touch(&mut self, key: KeyId) {
        if let Some(Some(entry)) = self.keys.get_mut(key.0 as usize)
            && !core::mem::replace(&mut entry.touched, true)
        {
            self.touched.push(key);
        }
    }

    pub(crate) fn take_touched(&mut self) -> Vec<KeyId> {
        let touched = core::mem::take(&mut self.touched);
        for key in &touched {
            if let Some(Some(entry)) = self.keys.get_mut(key.0 as usize) {
                entry.touched = false;
            }
        }
        touched
    }

    /// Whether no key is touched.
    pub(crate) const fn is_settled(&self) -> bool {
        self.touched.is_empty()
    }

    /// The slots of a key's queued runs, one per group.
    pub(crate) fn queued(&self, key: KeyId) -> impl Iterator<Item = Slot> + '_ {
        let all = (key, ClassId(0), 0)..=(key, ClassId(u32::MAX), u8::MAX);
        self.queued.range(all).map(|(_, slot)| *slot)
    }

    pub(crate) fn has_queued(&self, run: &KeyedRun) -> bool {
        self.queued.contains_key(&run.group())
    }

    /// The first waiting run of each group of this key that has no queued run.
    pub(crate) fn promotable(&self, key: KeyId) -> impl Iterator<Item = Slot> + '_ {
        let all = (key, ClassId(0), 0)..=(key, ClassId(u32::MAX), u8::MAX);
        self.vacant.range(all).filter_map(|rank| self.waiters(*rank).next())
    }

    /// The waiting runs of a group, oldest first.
    pub(crate) fn waiters(&self, rank: KeyGroup) -> KeyWaiters<'_> {
        KeyWaiters(self.waiters.range((rank, 0)..=(rank, u64::MAX)))
    }

    /// The slot of a run that blocks this one: a running one, or else the queued one of its group.
    pub(crate) fn blocker(&self, run: &KeyedRun) -> Option<Slot> {
        let running = self.running.range((run.key, Slot(0))..=(run.key, Slot::NONE)).next();
        running.map(|(_, slot)| *slot).or_else(|| self.queued.get(&run.group()).copied())
    }

    /// The keys that have an open attempt.
    pub(crate) fn running(&self) -> impl Iterator<Item = KeyId> + '_ {
        let mut last = None;
        let keys = self.running.iter().map(|(key, _)| *key);
        keys.filter(move |key| last.replace(*key) != Some(*key))
    }

    /// The keys that have a waiting run.
    pub(crate) fn with_waiters(&self) -> impl Iterator<Item = KeyId> + '_ {
        let first = |from| {
            let ((group, _), _) = self.waiters.range(((KeyId(from), ClassId(0), 0), 0)..).next()?;
            Some(group.0)
        };
        core::iter::successors(first(0), move |key| first(key.0.checked_add(1)?))
    }

    /// The keys of a queue that have an open attempt, sorted by name so that all nodes agree.
    pub(crate) fn running_in(&self, queue: QueueId) -> Vec<KeyId> {
        let named = self.running().filter_map(|key| {
            let entry = self.get(key).filter(|entry| entry.queue == queue)?;
            Some((&*entry.name, key))
        });
        let named: BTreeMap<&str, KeyId> = named.collect();
        named.into_values().collect()
    }

    /// The numbers of queued, waiting, running and retried runs, for the consistency check.
    pub(crate) fn counts(&self) -> [usize; 4] {
        [self.queued.len(), self.waiters.len(), self.running.len(), self.retries.len()]
    }
}

impl KeyedRun {
    pub(crate) const fn group(&self) -> KeyGroup {
        (self.key, self.class, self.priority)
    }
}

/// An iterator over the slots of the runs that wait behind others of their key, class and priority.
#[derive(Clone, Debug)]
pub struct KeyWaiters<'a>(btree_map::Range<'a, (KeyGroup, u64), Slot>);

impl Iterator for KeyWaiters<'_> {
    type Item = Slot;

    fn next(&mut self) -> Option<Slot> {
        self.0.next().map(|(_, slot)| *slot)
    }
}
