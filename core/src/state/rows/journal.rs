//! The journal of an unfinished durable run: its entries, and the events that no wait has taken yet.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;
use xxhash_rust::xxh3::{xxh3_64, xxh3_128_with_seed};

use crate::cursor::{Cursor, DecodeError, Put};
use crate::journal::{EntryKind, EntryState, JournalEntry, entry_bytes, event_of, is_below};
use crate::limits;
use crate::time::Timestamp;

/// The memory of an entry or event besides its name and value.
const ROW_COST: usize = 112;

/// A journal is one row of the digest, which has the sum of its settled entries and events. A change
/// therefore hashes only its own entry.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Journal {
    pub(crate) head: JournalHead,
    /// The pending entries, oldest first.
    waits: Vec<Wait>,
    settled: BTreeMap<Box<str>, Settled>,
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
}

/// A pending entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Wait {
    pub(crate) name: Box<str>,
    pub(crate) kind: EntryKind,
    /// When a timer ends, or a wait for an event times out.
    pub(crate) due: Option<Timestamp>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Settled {
    kind: EntryKind,
    state: EntryState,
    value: Box<[u8]>,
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
    settled_bytes: usize,
    event_bytes: usize,
}

impl Totals {
    fn add(&mut self, other: Self) {
        self.sum = self.sum.wrapping_add(other.sum);
        self.settled_bytes += other.settled_bytes;
        self.event_bytes += other.event_bytes;
    }

    fn subtract(&mut self, other: Self) {
        self.sum = self.sum.wrapping_sub(other.sum);
        self.settled_bytes -= other.settled_bytes;
        self.event_bytes -= other.event_bytes;
    }
}

fn hash(tag: u64, name: &str, value: &[u8]) -> u128 {
    xxh3_128_with_seed(value, xxh3_64(name.as_bytes()) ^ tag)
}

impl Settled {
    fn totals(&self, name: &str) -> Totals {
        let sum = hash((self.kind as u64) << 56 | (self.state as u64) << 48, name, &self.value);
        Totals { sum, settled_bytes: entry_bytes(name, &self.value), event_bytes: 0 }
    }

    fn entry(&self, name: &str) -> JournalEntry {
        JournalEntry::new(name, self.kind, self.state, Bytes::copy_from_slice(&self.value))
    }
}

impl BufferedEvent {
    fn totals(&self) -> Totals {
        let Self { number, name, value } = self;
        let sum = hash(*number, name, value);
        Totals { sum, settled_bytes: 0, event_bytes: entry_bytes(name, value) }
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
        self.settled.len() + self.waits.len()
    }

    /// The size of the entries, as the journal's limit counts it.
    pub(crate) fn bytes(&self) -> usize {
        let waits = self.waits.iter().map(|wait| entry_bytes(&wait.name, &[]));
        self.totals.settled_bytes + waits.sum::<usize>()
    }

    /// The number and the size of the buffered events.
    pub(crate) const fn buffered(&self) -> (usize, usize) {
        (self.events.len(), self.totals.event_bytes)
    }

    /// The approximate memory of the entries and events.
    pub(crate) fn cost(&self) -> usize {
        self.bytes() + self.totals.event_bytes + ROW_COST * (self.len() + self.events.len())
    }

    pub(crate) fn waits(&self) -> &[Wait] {
        &self.waits
    }

    pub(crate) fn contains(&self, name: &str) -> bool {
        self.settled.contains_key(name) || self.waits.iter().any(|wait| *wait.name == *name)
    }

    pub(crate) fn entry(&self, name: &str) -> Option<JournalEntry> {
        let wait = self.waits.iter().find(|wait| *wait.name == *name);
        wait.map(Wait::entry).or_else(|| Some(self.settled.get(name)?.entry(name)))
    }

    pub(crate) fn entries(&self) -> impl Iterator<Item = JournalEntry> {
        let settled = self.settled.iter().map(|(name, settled)| settled.entry(name));
        settled.chain(self.waits.iter().map(Wait::entry))
    }

    /// The name and size of each entry below `scope`.
    pub(crate) fn below(&self, scope: &str) -> impl Iterator<Item = (&str, usize)> {
        // `0` is the character after `/`.
        let names = Box::from(format!("{scope}/"))..Box::from(format!("{scope}0"));
        let settled = self.settled.range::<Box<str>, _>(names).map(|(name, it)| (name, &*it.value));
        let waits = self.waits.iter().filter(move |wait| is_below(&wait.name, scope));
        let all = settled.chain(waits.map(|wait| (&wait.name, &[][..])));
        all.map(|(name, value)| (&**name, entry_bytes(name, value)))
    }

    /// The first of the awaited entries, if all of them are still pending. Upholds L22: the hold is
    /// computed from the entries, so an event that comes before the suspension is not missed.
    pub(crate) fn hold(&self, awaits: &str) -> Option<&Wait> {
        let mut waits = awaits.lines().map(|name| self.waits.iter().find(|it| *it.name == *name));
        let first = waits.next()??;
        waits.all(|wait| wait.is_some()).then_some(first)
    }

    pub(crate) fn first_due(&self) -> Option<Timestamp> {
        self.waits.iter().filter_map(|wait| wait.due).min()
    }

    /// Whether an operator should know about this journal.
    pub(crate) fn is_troubled(&self) -> bool {
        !self.head.diverged.is_empty() || self.is_long()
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

    /// Adds a settled entry, in place of the pending one if there is one. Upholds S119: a settled
    /// entry is no longer among the waits, so nothing can settle it again.
    pub(crate) fn settle(&mut self, entry: &JournalEntry) {
        self.waits.retain(|wait| wait.name != entry.name);
        let settled =
            Settled { kind: entry.kind, state: entry.state, value: (*entry.value).into() };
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

    /// Removes the oldest event that the entry with this name can take, and returns its value.
    pub(crate) fn take_event(&mut self, entry: &str) -> Option<Bytes> {
        let position = self.events.iter().position(|it| *it.name == *event_of(entry))?;
        let event = self.events.remove(position);
        self.totals.subtract(event.totals());
        Some(event.value.into())
    }

    fn push_event(&mut self, event: BufferedEvent) {
        self.totals.add(event.totals());
        self.events.push(event);
    }

    fn recount(&self) -> Totals {
        let mut totals = Totals::default();
        self.settled.iter().for_each(|(name, settled)| totals.add(settled.totals(name)));
        self.events.iter().for_each(|event| totals.add(event.totals()));
        totals
    }

    pub(crate) fn is_consistent(&self) -> bool {
        self.recount() == self.totals
            && !self.waits.iter().any(|wait| self.settled.contains_key(&wait.name))
    }

    /// Encodes the row of the digest. With `recount`, the sum is computed from the entries again.
    pub(crate) fn put_row(&self, out: &mut Vec<u8>, recount: bool) {
        self.put_head(out);
        out.put_u128(if recount { self.recount() } else { self.totals }.sum);
    }

    fn put_head(&self, out: &mut Vec<u8>) {
        let JournalHead { written, awaits, diverged, interruptions, suspensions } = &self.head;
        out.put_u64(written.0);
        out.put_u64(written.1);
        out.put_text(awaits);
        out.put_text(diverged);
        out.put_u16(*interruptions);
        out.put_u32(*suspensions);
        out.put_list(&self.waits, |out, wait| {
            out.put_text(&wait.name);
            out.put_u8(wait.kind as u8);
            out.put_option(wait.due, Vec::put_time);
        });
    }

    /// Encodes the whole journal for a snapshot.
    pub(crate) fn put(&self, out: &mut Vec<u8>) {
        self.put_head(out);
        out.put_u32(self.settled.len() as u32);
        for (name, Settled { kind, state, value }) in &self.settled {
            out.put_text(name);
            out.put_u8(*kind as u8);
            out.put_u8(*state as u8);
            out.put_bytes(value);
        }
        out.put_list(&self.events, |out, event| {
            out.put_u64(event.number);
            out.put_text(&event.name);
            out.put_bytes(&event.value);
        });
    }

    pub(crate) fn read(from: &mut Cursor<'_>) -> Result<Self, DecodeError> {
        let head = JournalHead {
            written: (from.u64()?, from.u64()?),
            awaits: from.text()?.into(),
            diverged: from.text()?.into(),
            interruptions: from.u16()?,
            suspensions: from.u32()?,
        };
        let mut waits = from.list(limits::WAITS_MAX, |from| {
            let (name, kind) = (from.text()?.into(), read_kind(from)?);
            Ok(Wait { name, kind, due: from.option(Cursor::time)? })
        })?;
        waits.shrink_to_fit();
        let mut journal = Self { head, waits, ..Self::default() };
        for _ in 0..from.u32()? {
            let (name, kind) = (from.text()?.into(), read_kind(from)?);
            let state = from.one_of("an entry's state", &EntryState::ALL)?;
            journal.settled.insert(name, Settled { kind, state, value: from.bytes()?.into() });
        }
        journal.events = from.list(limits::BUFFERED_EVENTS_MAX, |from| {
            let (number, name) = (from.u64()?, from.text()?.into());
            Ok(BufferedEvent { number, name, value: from.bytes()?.into() })
        })?;
        journal.totals = journal.recount();
        Ok(journal)
    }
}

pub(crate) fn read_kind(from: &mut Cursor<'_>) -> Result<EntryKind, DecodeError> {
    from.one_of("an entry's kind", &EntryKind::ALL)
}
