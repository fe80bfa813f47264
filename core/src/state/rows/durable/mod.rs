//! The journal of an unfinished durable run: its entries, its compensations, and the events that no
//! wait has taken yet.

pub(in crate::state) mod changes;
mod codec;
mod settled;

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;
use core::ops::{Bound, Range};

use bytes::Bytes;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

pub(crate) use self::codec::{put_kind, put_reference, read_kind, read_reference, read_state};
use self::settled::Settled;
use crate::id::{RecordRef, RunNumber};
use crate::limits;
use crate::spec::durable::{
    EntryKind, EntryState, Identity, JournalEntry, StartedStep, entry_bytes, event_of, is_below,
};
use crate::state::view::TaskStatus;
use crate::time::Timestamp;

/// The memory of an entry or event besides its name and value.
const ROW_COST: usize = 112;

/// A journal is one row of the digest, which has the sum of its settled entries and events. A
/// change therefore hashes only its own entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Journal {
    pub(crate) head: JournalHead,
    /// The pending entries other than children, oldest first.
    waits: Vec<Wait>,
    settled: BTreeMap<Box<str>, Settled>,
    /// The pending children.
    children: BTreeMap<Box<str>, RecordRef>,
    /// The identities of the pending children that have one. The items of a map do not.
    identities: BTreeMap<Box<str>, Identity>,
    /// Oldest first. A loop forgets their entries, but not these.
    undos: Vec<Undo>,
    /// Oldest first.
    events: Vec<BufferedEvent>,
    /// Derived.
    totals: Totals,
}

/// The state of a durable run's attempts.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct JournalHead {
    /// The fencing token and sequence number of the latest write.
    pub(crate) written: (u64, u64),
    /// The entries for which the latest attempt was suspended. Each line is a full name.
    pub(crate) awaits: Box<str>,
    /// How the code differed from the journal in the latest attempt, or empty.
    pub(crate) diverged: Box<str>,
    /// The interrupted attempts since an entry was added or settled.
    pub(crate) interruptions: u16,
    /// The suspensions since entries were last forgotten. Each one replays the whole journal.
    pub(crate) suspensions: u32,
    pub(crate) ending: Option<Box<Ending>>,
    /// The run whose idempotency keys this retry keeps. Level 4.
    pub(crate) key_run: Option<RunNumber>,
    /// Level 4.
    pub(crate) started: Option<Box<StartedStep>>,
}

/// The state of a run that has its outcome, but still has children or compensations (P19.7).
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Ending {
    pub(crate) status: TaskStatus,
    /// The children up to this name have been cancelled.
    pub(crate) cancelled: Box<str>,
    /// The compensation in progress.
    pub(crate) compensation: Option<RecordRef>,
    /// The memory of the run's last attempt, which stays until the run finishes. It counts as part
    /// of the journal instead of the history backlog, because storing it does not free it.
    pub(crate) attempt_bytes: u64,
}

/// A compensation that has not started.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Undo {
    pub(crate) name: Box<str>,
    /// See [`crate::spec::durable::child::encode_with_payload`].
    pub(crate) task: Box<[u8]>,
}

/// What a suspended run waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Awaited<'a> {
    pub(crate) name: &'a str,
    pub(crate) kind: EntryKind,
    pub(crate) due: Option<Timestamp>,
}

/// A pending entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Wait {
    pub(crate) name: Box<str>,
    pub(crate) kind: EntryKind,
    /// When a timer ends, or another wait times out.
    pub(crate) due: Option<Timestamp>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct BufferedEvent {
    /// Higher than that of the event before it, so that the sum of hashes covers the order.
    number: u64,
    name: Box<str>,
    value: Box<[u8]>,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Totals {
    sum: u128,
    bytes: usize,
    event_bytes: usize,
}

impl Totals {
    fn add(&mut self, other: Self) {
        self.sum = self.sum.wrapping_add(other.sum);
        self.bytes += other.bytes;
        self.event_bytes += other.event_bytes;
    }

    fn subtract(&mut self, other: Self) {
        self.sum = self.sum.wrapping_sub(other.sum);
        self.bytes -= other.bytes;
        self.event_bytes -= other.event_bytes;
    }
}

fn hash(tag: u64, name: &str, value: &[u8]) -> u128 {
    xxh3_128_with_seed(value, xxh3_64(name.as_bytes()) ^ tag)
}

/// The names below `scope`. `0` is the character after `/`.
fn names_below(scope: &str) -> Range<Box<str>> {
    format!("{scope}/").into()..format!("{scope}0").into()
}

fn child_totals(name: &str, task: RecordRef) -> Totals {
    let sum = hash(task.serial.0 ^ 1 << 63, name, &task.slot.0.to_le_bytes());
    Totals { sum, bytes: entry_bytes(name, &[]), event_bytes: 0 }
}

fn identity_totals(name: &str, identity: Identity) -> Totals {
    let tag = identity.fingerprint.bits() | 1 << 61;
    Totals { sum: hash(tag, name, &identity.child_number.to_le_bytes()), ..Totals::default() }
}

impl Undo {
    fn totals(&self, position: usize) -> Totals {
        let sum = hash(position as u64 | 1 << 62, &self.name, &self.task);
        Totals { sum, bytes: entry_bytes(&self.name, &self.task), event_bytes: 0 }
    }
}

impl BufferedEvent {
    fn totals(&self) -> Totals {
        let Self { number, name, value } = self;
        let sum = hash(*number, name, value);
        Totals { sum, bytes: 0, event_bytes: entry_bytes(name, value) }
    }
}

impl Wait {
    fn entry(&self) -> JournalEntry {
        JournalEntry::new(&*self.name, self.kind, EntryState::Pending, Bytes::new())
    }
}

impl Journal {
    /// The number of entries.
    pub(crate) fn len(&self) -> usize {
        self.settled.len() + self.waits.len() + self.children.len()
    }

    /// The size of the entries and compensations, as the journal's limit counts it.
    pub(crate) fn bytes(&self) -> usize {
        let waits = self.waits.iter().map(|wait| entry_bytes(&wait.name, &[]));
        self.totals.bytes + waits.sum::<usize>()
    }

    /// The number and the size of the buffered events.
    pub(crate) const fn buffered(&self) -> (usize, usize) {
        (self.events.len(), self.totals.event_bytes)
    }

    /// See [`Ending::attempt_bytes`].
    pub(crate) fn attempt_bytes(&self) -> u64 {
        self.head.ending.as_ref().map_or(0, |ending| ending.attempt_bytes)
    }

    /// The approximate memory of the entries, the events and the attempt that an ending keeps.
    pub(crate) fn cost(&self) -> usize {
        let rows = self.len() + self.identities.len() + self.undos.len() + self.events.len();
        self.bytes() + self.totals.event_bytes + ROW_COST * rows + self.attempt_bytes() as usize
    }

    pub(crate) fn waits(&self) -> &[Wait] {
        &self.waits
    }

    pub(crate) fn wait(&self, name: &str) -> Option<&Wait> {
        self.waits.iter().find(|wait| *wait.name == *name)
    }

    /// The undecided race in which this entry is a candidate.
    pub(crate) fn race_of(&self, name: &str) -> Option<&Wait> {
        self.wait(name.rsplit_once('/')?.0).filter(|wait| wait.kind == EntryKind::First)
    }

    pub(crate) const fn children(&self) -> &BTreeMap<Box<str>, RecordRef> {
        &self.children
    }

    pub(crate) fn children_below(&self, scope: &str) -> impl Iterator<Item = (&str, RecordRef)> {
        self.children.range::<Box<str>, _>(names_below(scope)).map(|(name, it)| (&**name, *it))
    }

    pub(crate) fn children_after(&self, name: &str) -> impl Iterator<Item = (&str, RecordRef)> {
        let later = self.children.range::<str, _>((Bound::Excluded(name), Bound::Unbounded));
        later.map(|(name, it)| (&**name, *it))
    }

    pub(crate) fn undos(&self) -> &[Undo] {
        &self.undos
    }

    pub(crate) fn state_of(&self, name: &str) -> Option<EntryState> {
        let is_pending = || self.wait(name).is_some() || self.children.contains_key(name);
        let settled = self.settled.get(name).map(|it| it.state);
        settled.or_else(|| is_pending().then_some(EntryState::Pending))
    }

    pub(crate) fn identity_of(&self, name: &str) -> Identity {
        let pending = self.identities.get(name).copied();
        pending.or_else(|| self.settled.get(name).map(Settled::identity)).unwrap_or_default()
    }

    /// The position of the newest compensation that a call with this name has registered.
    pub(crate) fn newest_undo(&self, call: &str) -> Option<usize> {
        self.undos.iter().rposition(|undo| event_of(&undo.name) == call)
    }

    /// A wait, whether it is pending or settled.
    pub(crate) fn entry(&self, name: &str) -> Option<JournalEntry> {
        self.wait(name).map(Wait::entry).or_else(|| Some(self.settled.get(name)?.entry(name)))
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = JournalEntry> {
        let settled = self.settled.iter().map(|(name, settled)| settled.entry(name));
        let children = self.children.keys().map(|name| {
            JournalEntry::new(&**name, EntryKind::Child, EntryState::Pending, Bytes::new())
                .with_identity(self.identity_of(name))
        });
        let started = self.head.started.as_deref().map(StartedStep::entry);
        settled.chain(self.waits.iter().map(Wait::entry)).chain(children).chain(started)
    }

    /// The name and size of each entry below `scope`, except pending children.
    pub(crate) fn below(&self, scope: &str) -> impl Iterator<Item = (&str, usize)> {
        let settled = self.settled.range::<Box<str>, _>(names_below(scope));
        let settled = settled.map(|(name, it)| (name, it.counted()));
        let waits = self.waits.iter().filter(move |wait| is_below(&wait.name, scope));
        let all = settled.chain(waits.map(|wait| (&wait.name, &[][..])));
        all.map(|(name, value)| (&**name, entry_bytes(name, value)))
    }

    /// The first of the awaited entries, if all of them are still pending. Upholds L22: the hold is
    /// computed from the entries, so an event that comes before the suspension is not missed.
    pub(crate) fn hold<'a>(&self, awaits: &'a str) -> Option<Awaited<'a>> {
        let mut all = awaits.lines().map(|name| self.awaited(name));
        let first = all.next()??;
        all.all(|it| it.is_some()).then_some(first)
    }

    /// A map or a loop is pending while a child below it is. A race does not wait for its losers.
    fn awaited<'a>(&self, name: &'a str) -> Option<Awaited<'a>> {
        if let Some(&Wait { kind, due, .. }) = self.wait(name) {
            return Some(Awaited { name, kind, due });
        }
        let kind = self.settled.get(name).map_or(EntryKind::Child, |it| it.kind);
        let is_pending = self.children.contains_key(name)
            || kind != EntryKind::First && self.children_below(name).next().is_some();
        is_pending.then_some(Awaited { name, kind, due: None })
    }

    pub(crate) fn first_due(&self) -> Option<Timestamp> {
        self.waits.iter().filter_map(|wait| wait.due).min()
    }

    /// Whether an operator should know about this journal.
    pub(crate) fn is_troubled(&self) -> bool {
        !self.head.diverged.is_empty() || self.is_long() || self.has_many_undos()
    }

    pub(crate) const fn has_many_undos(&self) -> bool {
        2 * self.undos.len() >= limits::UNDOS_MAX && self.head.ending.is_none()
    }

    pub(crate) fn is_long(&self) -> bool {
        self.head.suspensions > limits::SUSPENSIONS_WARNING
            || 2 * self.len() > limits::JOURNAL_ENTRIES_MAX
            || 2 * self.bytes() > limits::JOURNAL_BYTES_MAX
    }

    pub(crate) fn add_wait(&mut self, wait: Wait) {
        // Most runs have one wait for their whole life, and a million can sleep at once.
        self.waits.reserve_exact(1);
        self.waits.push(wait);
    }

    /// Adds a pending child, in place of the entry with its name if there is one.
    pub(crate) fn add_child(&mut self, name: &str, task: RecordRef) {
        if let Some(reset) = self.settled.remove(name) {
            self.totals.subtract(reset.totals(name));
        }
        self.totals.add(child_totals(name, task));
        if let Some(moved) = self.children.insert(name.into(), task) {
            self.totals.subtract(child_totals(name, moved));
        }
    }

    /// Gives a new pending child its identity.
    pub(crate) fn identify_child(&mut self, name: &str, identity: Identity) {
        if identity != Identity::default() {
            self.totals.add(identity_totals(name, identity));
            self.identities.insert(name.into(), identity);
        }
    }

    /// Removes the compensation of [`Self::newest_undo`]. The hashes of later ones have their
    /// positions.
    pub(crate) fn release_undo(&mut self, call: &str) -> Option<Undo> {
        let positions = self.newest_undo(call)?..self.undos.len();
        let mut later = Vec::from_iter(positions.filter_map(|_| self.pop_undo()));
        let released = later.pop();
        later.into_iter().rev().for_each(|undo| self.push_undo(undo));
        released
    }

    pub(crate) fn push_undo(&mut self, undo: Undo) {
        self.totals.add(undo.totals(self.undos.len()));
        self.undos.push(undo);
    }

    pub(crate) fn pop_undo(&mut self) -> Option<Undo> {
        let undo = self.undos.pop()?;
        self.totals.subtract(undo.totals(self.undos.len()));
        Some(undo)
    }

    /// Starts or changes the ending of the run, after which nothing can settle its waits.
    pub(crate) fn end(&mut self, status: TaskStatus, attempt_bytes: u64) {
        let ending =
            Ending { status, cancelled: Box::default(), compensation: None, attempt_bytes };
        self.head = JournalHead { ending: Some(Box::new(ending)), ..JournalHead::default() };
        self.waits.clear();
    }

    /// Adds a settled entry, in place of the pending one if there is one. Upholds S119: a settled
    /// entry is no longer among the waits, so nothing can settle it again.
    pub(crate) fn settle(&mut self, entry: &JournalEntry) {
        self.waits.retain(|wait| wait.name != entry.name);
        if let Some(task) = self.children.remove(&entry.name) {
            self.totals.subtract(child_totals(&entry.name, task));
        }
        if let Some(identity) = self.identities.remove(&entry.name) {
            self.totals.subtract(identity_totals(&entry.name, identity));
        }
        let settled =
            Settled::new(entry.kind, entry.state, entry.identity, &entry.error_class, &entry.value);
        self.totals.add(settled.totals(&entry.name));
        if let Some(replaced) = self.settled.insert(entry.name.clone(), settled) {
            self.totals.subtract(replaced.totals(&entry.name));
        }
    }

    /// Removes the entries below `scope`.
    pub(crate) fn forget(&mut self, scope: &str) {
        self.waits.retain(|wait| !is_below(&wait.name, scope));
        for name in Vec::from_iter(self.below(scope).map(|(name, _)| Box::<str>::from(name))) {
            if let Some(removed) = self.settled.remove(&name) {
                self.totals.subtract(removed.totals(&name));
            }
        }
    }

    pub(crate) fn buffer_event(&mut self, name: &str, value: &[u8]) {
        let number = self.events.last().map_or(0, |last| last.number.wrapping_add(1));
        self.push_event(BufferedEvent { number, name: name.into(), value: value.into() });
    }

    /// The values of the buffered events that the entry with this name can take, oldest first.
    pub(crate) fn events_for(&self, entry: &str) -> impl Iterator<Item = &[u8]> {
        let name = event_of(entry);
        self.events.iter().filter(move |it| *it.name == *name).map(|it| &*it.value)
    }

    /// Removes the oldest event that one of these waits can take, if it is still pending. Returns
    /// that wait as it is settled by the event.
    pub(crate) fn take_event(&mut self, waits: &[&str]) -> Option<JournalEntry> {
        let waits = Vec::from_iter(waits.iter().copied().filter(|it| self.wait(it).is_some()));
        let (position, name) = self.events.iter().enumerate().find_map(|(position, event)| {
            Some((position, *waits.iter().find(|wait| *event_of(wait) == *event.name)?))
        })?;
        let event = self.events.remove(position);
        self.totals.subtract(event.totals());
        Some(JournalEntry::new(name, EntryKind::Event, EntryState::Succeeded, event.value.into()))
    }

    fn push_event(&mut self, event: BufferedEvent) {
        self.totals.add(event.totals());
        self.events.push(event);
    }

    fn recount(&self) -> Totals {
        let mut totals = Totals::default();
        self.settled.iter().for_each(|(name, settled)| totals.add(settled.totals(name)));
        self.children.iter().for_each(|(name, task)| totals.add(child_totals(name, *task)));
        self.identities.iter().for_each(|(name, it)| totals.add(identity_totals(name, *it)));
        self.undos.iter().enumerate().for_each(|(position, it)| totals.add(it.totals(position)));
        self.events.iter().for_each(|event| totals.add(event.totals()));
        totals
    }

    pub(crate) fn is_consistent(&self) -> bool {
        self.recount() == self.totals
            && !self.waits.iter().any(|wait| self.settled.contains_key(&wait.name))
            && !self.children.keys().any(|name| self.settled.contains_key(name))
    }
}
