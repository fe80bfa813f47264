//! Builds a new state from a snapshot stream that arrives in pieces of any size (P10.2).
//!
//! Arbitrary bytes give an error, never a panic. Derived structures are built as rows arrive, or at
//! the end if they need sorting or are faster to build in bulk. The state is used only if it matches
//! the stream's digest.

use alloc::vec::Vec;

use super::{SnapshotError, VERSION};
use crate::cursor::{Cursor, DecodeError};
use crate::id::{IndexKey, InstanceId};
use crate::member::FeatureLevels;
use crate::seeded_bugs::Bug;
use crate::state::State;
use crate::state::index::ids::{IdIndex, IdLoader};
use crate::state::index::table::id_hash;
use crate::state::outbox::{ChangeRef, HistoryOutbox};
use crate::state::rows::codec;
use crate::state::rows::codec::read_lease;
use crate::state::rows::dedup::{EvictionMark, PartitionId};
use crate::state::rows::grants::{put_named_grant, read_grant};
use crate::state::rows::instances::Instance;
use crate::state::rows::journal::JournalEntry;
use crate::state::rows::limits::{put_limits, read_limits};
use crate::state::rows::meta::Meta;
use crate::state::rows::record::{PackedBody, Phase, flag};
use crate::state::rows::run_conditions::RunConditions;
use crate::state::rows::settings::SettingsRow;
use crate::state::rows::tags::kind;
use crate::{limits, member};

/// The size of an item's kind and length.
const ITEM_HEAD: usize = 5;
/// The largest item: a record with its payload, or an attempt with result, tail and error.
const ITEM_BYTES_MAX: usize = limits::PAYLOAD_BYTES_MAX
    + limits::KEPT_PAYLOADS_MAX as usize
    + limits::RESULT_BYTES_MAX
    + limits::OUTPUT_TAIL_BYTES_MAX
    + limits::UPSTREAM_BYTES_PER_RUN_MAX
    + (64 << 10);
/// The longest outbox that a header may declare, which limits what a malformed one can allocate.
const OUTSTANDING_MAX: u64 = 1 << 28;
const NO_HEADER: SnapshotError = SnapshotError::Inconsistent("the header is missing");

/// Decodes a snapshot stream into a [`State`].
#[derive(Debug, Default)]
pub struct SnapshotLoader {
    levels: FeatureLevels,
    /// The start of an item that continues in the next piece.
    pending: Vec<u8>,
    state: Option<State>,
    digest: u128,
    /// The state's number for each profile of the stream. Each holds a reference until the end.
    profiles: Vec<u32>,
    ids: IdLoader,
    ready: Vec<(u64, u32)>,
    runs: Vec<u32>,
    behind: Vec<u32>,
    newest: u64,
    /// The outbox references found in the rows. The outbox is built last, so that the digest
    /// exposes a wrong length in the header before memory is allocated for it.
    changes: Vec<(u64, ChangeRef)>,
    is_complete: bool,
}

impl SnapshotLoader {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn with_levels(levels: FeatureLevels) -> Self {
        Self { levels, ..Self::default() }
    }

    /// Decodes the next piece of the stream, which may be split at any byte. Fails if the stream is
    /// malformed or inconsistent, and the loader cannot be used afterwards.
    pub fn push(&mut self, mut piece: &[u8]) -> Result<(), SnapshotError> {
        while !self.pending.is_empty() && !piece.is_empty() {
            let missing = item_size(&self.pending)? - self.pending.len();
            let (more, rest) = piece.split_at(missing.min(piece.len()));
            self.pending.extend_from_slice(more);
            piece = rest;
            if item_size(&self.pending)? == self.pending.len() {
                let item = core::mem::take(&mut self.pending);
                self.item(item[0], &item[ITEM_HEAD..])?;
            }
        }
        while let Some((item, rest)) = piece.split_at_checked(item_size(piece)?) {
            self.item(item[0], &item[ITEM_HEAD..])?;
            piece = rest;
        }
        self.pending.extend_from_slice(piece);
        Ok(())
    }

    /// The time of the snapshot's state, once its header has been decoded.
    pub fn at(&self) -> Option<crate::time::Timestamp> {
        self.state.as_ref().map(State::at)
    }

    /// Fails if the stream is incomplete, or its rows are inconsistent or do not match its digest.
    pub fn finish(mut self) -> Result<State, SnapshotError> {
        let mut state = match self.state.take() {
            Some(state) if self.is_complete && self.pending.is_empty() => state,
            Some(_) | None => return Err(SnapshotError::Incomplete),
        };
        self.ids.finish(&mut state.ids);
        for number in core::mem::take(&mut self.profiles) {
            state.release_profile(number);
        }
        link_runs(&mut state, &self.runs)?;
        let open: Vec<_> =
            state.attempts.all_open().map(|(_, it)| (it.slot, it.instance)).collect();
        for (slot, instance) in open {
            let profile =
                state.slab.get(slot).and_then(|record| state.profiles.get(record.profile));
            if let Some(class) = profile.map(|held| held.class) {
                if instance != InstanceId::SCHEDULER && !Bug::SnapshotLosesOpenCount.is_on() {
                    state.classes.opened(class);
                }
                if let Some(member) = state.keyed_run(slot) {
                    state.classes.keys.opened(member);
                }
            }
        }
        self.ready.sort_unstable();
        for &(_, slot) in &self.ready {
            let class = state.slab.get(slot).and_then(|record| state.profiles.get(record.profile));
            if let Some(class) = class.map(|held| held.class) {
                state.classes.push(&mut state.slab, class, slot);
            }
            if let Some(member) = state.keyed_run(slot) {
                state.classes.keys.add_queued(member);
            }
        }
        for &slot in &self.behind {
            if let Some(member) = state.keyed_run(slot) {
                state.classes.keys.add_waiter(member);
            }
        }
        // A snapshot is taken between entries, when all keys have been evaluated.
        state.classes.keys.take_touched();
        let stored = state.outbox.stored();
        let found = state.digest_with_outbox(self.newest, stored);
        if found != self.digest {
            return Err(SnapshotError::Diverged { walked: found, expected: self.digest });
        }
        for _ in stored..self.newest {
            state.outbox.push(ChangeRef::Superseded);
        }
        for (number, change) in self.changes {
            state.outbox.restore(number, change);
        }
        Ok(state)
    }

    fn item(&mut self, kind: u8, bytes: &[u8]) -> Result<(), SnapshotError> {
        if self.is_complete {
            return Err(SnapshotError::Inconsistent("an item follows the end mark"));
        }
        let mut from = Cursor::new(bytes);
        match kind {
            kind::META => self.header(&mut from)?,
            kind::PROFILE => self.profile(&mut from)?,
            kind::RECORD => self.record(&mut from)?,
            kind::ATTEMPT => {
                let (change, token) = load_attempt(self.state()?, &mut from)?;
                self.change(change, ChangeRef::Attempt { token })?;
            }
            kind::INSTANCE => load_instance(self.state()?, &mut from)?,
            kind::MEMBER => load_member(self.state()?, &mut from)?,
            kind::PAUSE => load_pause(self.state()?, &mut from)?,
            kind::RESUMED => self.state()?.set_resumed(from.text()?, Some(from.time()?)),
            kind::SKIPS => self.state()?.set_skips(from.time()?),
            kind::LIMIT => load_limits(self.state()?, &mut from)?,
            kind::GRANT => load_grant(self.state()?, &mut from)?,
            kind::SETTINGS => {
                let loaded = SettingsRow::read(&mut from)?;
                self.state()?.edit_settings(|row| *row = loaded);
            }
            kind::AUDIT | kind::WAIT => {
                let (number, entry) = JournalEntry::read(kind, &mut from)?;
                load_journal_entry(self.state()?, number, entry)?;
                self.change(number, ChangeRef::Journal)?;
            }
            kind::DEDUP => {
                let state = self.state.as_mut().ok_or(NO_HEADER)?;
                load_dedup_entry(state, &mut self.ids, &mut from)?;
            }
            kind::EVICTIONS => load_eviction_mark(self.state()?, &mut from)?,
            kind::END => {
                self.state()?;
                self.is_complete = true;
            }
            other => return Err(DecodeError::Tag("an item", other).into()),
        }
        Ok(from.end()?)
    }

    fn state(&mut self) -> Result<&mut State, SnapshotError> {
        self.state.as_mut().ok_or(NO_HEADER)
    }

    fn header(&mut self, from: &mut Cursor<'_>) -> Result<(), SnapshotError> {
        if self.state.is_some() {
            return Err(SnapshotError::Inconsistent("there are two headers"));
        }
        let (version, level, release) = (from.u8()?, from.u32()?, from.text()?);
        if version != VERSION || !self.levels.supports(level) {
            let (known, release) = (self.levels, release.into());
            return Err(SnapshotError::Level { needed: level, known, release });
        }
        if release != member::release(level) {
            return Err(SnapshotError::Inconsistent("the header has a different version"));
        }
        let mut key = [0; 16];
        key.copy_from_slice(from.take(16)?);
        let mut state = State::new(IndexKey(key)).with_levels(self.levels);
        state.meta = Meta::read(from)?;
        if state.meta.level != level {
            return Err(SnapshotError::Inconsistent("the header has a different feature level"));
        }
        let (newest, stored) = (from.u64()?, from.u64()?);
        let ended_first = from.u64()?;
        let outstanding = newest.checked_sub(stored).filter(|&count| count <= OUTSTANDING_MAX);
        if outstanding.is_none() || stored >= u64::MAX / 2 {
            return Err(DecodeError::Range("a change number").into());
        }
        if ended_first > u64::MAX / 2 {
            return Err(DecodeError::Range("an ended id's number").into());
        }
        state.ids = IdIndex::starting_at(ended_first);
        state.outbox = HistoryOutbox::after(stored);
        self.newest = newest;
        self.digest = from.u128()?;
        self.state = Some(state);
        Ok(())
    }

    fn profile(&mut self, from: &mut Cursor<'_>) -> Result<(), SnapshotError> {
        let (stream_number, bytes) = (from.u32()?, from.bytes()?);
        let expected = self.profiles.len();
        let state = self.state()?;
        if stream_number as usize != expected {
            return Err(SnapshotError::Inconsistent("a profile is out of order"));
        }
        let number = state.profiles.retain(bytes, &mut state.classes)?;
        self.profiles.push(number);
        Ok(())
    }

    /// Collects a row's outbox reference, unless history has stored the change.
    fn change(&mut self, number: u64, change: ChangeRef) -> Result<(), SnapshotError> {
        if number > self.newest {
            return Err(SnapshotError::Inconsistent("a change number is out of range"));
        }
        if number > self.state()?.outbox.stored() {
            self.changes.push((number, change));
        }
        Ok(())
    }

    fn record(&mut self, from: &mut Cursor<'_>) -> Result<(), SnapshotError> {
        let stream_number = from.u32()?;
        let body = from.bytes()?;
        let (slot, mut record, mut schedule, mut extras) = codec::read_record(from)?;
        let number = self.profiles.get(stream_number as usize).copied();
        record.profile = number.ok_or(SnapshotError::Inconsistent("a profile is missing"))?;
        let is_run = record.has(flag::RUN);
        let nameless = record.has(flag::ID_RELEASED);
        record.body = PackedBody::read(body, is_run)?;
        let state = self.state.as_mut().ok_or(NO_HEADER)?;
        for kept in extras.iter_mut().flat_map(|extras| &mut extras.retained) {
            kept.payload = from.bytes()?.into();
            if kept.hash != state.digest.content(&kept.payload) {
                return Err(SnapshotError::Inconsistent(
                    "a retained payload does not match its reference",
                ));
            }
        }
        if slot as usize >= 4 * limits::LIVE_TASKS_CEILING as usize
            || record.serial >= state.meta.next_serial
            || record.last_token >= state.meta.next_token
            || record.has(flag::RECURRING) != schedule.is_some()
            || matches!(record.phase, Phase::Scheduled) && schedule.is_none()
        {
            return Err(SnapshotError::Inconsistent("a record is out of range"));
        }
        let (serial, phase, change) = (record.serial, record.phase, record.change);
        let hash = id_hash(state.key, record.body.id_bytes());
        state.held_bytes += record.body.bytes().len() as u64;
        state.live_tasks += u64::from(!is_run && !record.is_done());
        if record.is_done() {
            state.backlog.add_record(record.body.bytes().len() as u64);
        }
        state.profiles.retain_number(record.profile);
        if !state.store_record_at(slot, record) {
            return Err(SnapshotError::Inconsistent("two records use the same slot"));
        }
        if let Some(schedule) = &mut schedule {
            schedule.is_paused = extras.as_ref().is_some_and(|extras| extras.paused.is_some());
        }
        if let Some(extras) = extras {
            state.add_extras(slot, extras);
        }
        if let Some(schedule) = schedule {
            state.add_schedule(slot, serial, schedule);
        }
        if nameless {
            state.ids.add_released();
        } else if !is_run {
            self.ids.add_task(hash, slot);
        }
        state.index_debounce_candidate(slot);
        add_record_rows(state, slot);
        from.trailing(|from| load_conditions(state, slot, from))?;
        self.change(change, ChangeRef::Record { slot, serial })?;
        let state = self.state()?;
        match phase {
            Phase::Waiting { .. } => state.timers.insert(&mut state.slab, slot),
            Phase::Ready { sequence, .. } => self.ready.push((sequence, slot)),
            Phase::BehindKey => self.behind.push(slot),
            Phase::Held | Phase::Running | Phase::Scheduled | Phase::Done(_) => {}
        }
        if is_run {
            self.runs.push(slot);
        }
        Ok(())
    }
}

/// The size of the item that `bytes` begin with, or of its head while that is incomplete.
fn item_size(bytes: &[u8]) -> Result<usize, DecodeError> {
    let Some(&[_, a, b, c, d]) = bytes.first_chunk::<ITEM_HEAD>() else { return Ok(ITEM_HEAD) };
    let len = u32::from_le_bytes([a, b, c, d]) as usize;
    (len <= ITEM_BYTES_MAX).then(|| ITEM_HEAD + len).ok_or(DecodeError::Range("an item's length"))
}

fn add_record_rows(state: &mut State, slot: u32) {
    let Some(row) = state.record_row(slot) else { return };
    state.digest.add(row);
    let Some(record) = state.slab.get(slot) else { return };
    let row = state.digest.body(slot, record.serial, &record.body);
    state.digest.add(row);
}

fn load_conditions(state: &mut State, slot: u32, from: &mut Cursor<'_>) -> Result<(), DecodeError> {
    let (head, parts) = RunConditions::read(from)?;
    state.edit_conditions_head(slot, |stored| *stored = head);
    for (place, part) in parts.into_iter().enumerate() {
        state.set_dependency(slot, place, part);
    }
    Ok(())
}

fn link_runs(state: &mut State, runs: &[u32]) -> Result<(), SnapshotError> {
    for &slot in runs {
        let Some(record) = state.slab.get(slot) else { continue };
        let done = record.is_done();
        let head = record.body.run_head();
        let (parent, number) = (head.parent, head.number.0);
        let stored =
            state.slab.get(parent.slot.0).is_some_and(|stored| stored.serial == parent.serial.0);
        match state.schedules.get_mut(parent.slot.0) {
            Some(schedule) if stored => {
                schedule.children += 1;
                if head.own_payload.is_some() {
                    schedule.recorded.insert(number, slot);
                }
                if !done {
                    schedule.add_live(number, slot, head.cause);
                }
            }
            Some(_) | None => return Err(SnapshotError::Inconsistent("a run has no task")),
        }
        state.schedules.reindex(parent.slot.0);
    }
    Ok(())
}

/// Loads an attempt, and returns its change number and fencing token.
fn load_attempt(state: &mut State, from: &mut Cursor<'_>) -> Result<(u64, u64), SnapshotError> {
    let (token, attempt) = codec::read_attempt(from)?;
    if token >= state.meta.next_token || attempt.previous >= token {
        return Err(SnapshotError::Inconsistent("a token is out of range"));
    }
    if let Some(instance) = state.instances.get_mut(attempt.instance) {
        instance.attempts += 1;
        instance.open += u32::from(attempt.result.is_none());
    } else if attempt.instance != InstanceId::SCHEDULER {
        return Err(SnapshotError::Inconsistent("an attempt's worker is missing"));
    }
    let change = attempt.change;
    if let Some(ending) = &attempt.result {
        state.held_bytes += ending.bytes();
        state.backlog.add_attempt(ending.bytes());
    }
    let row = state.digest.attempt(token, &attempt);
    state.digest.add(row);
    state.attempts.insert(token, attempt);
    Ok((change, token))
}

fn load_instance(state: &mut State, from: &mut Cursor<'_>) -> Result<(), SnapshotError> {
    let id = InstanceId(from.u64()?);
    let (name, retired) = (from.text()?, from.flag()?);
    let known = Instance::new(name, read_lease(from)?, retired);
    let row = state.digest.row(kind::INSTANCE, |out| codec::put_instance(out, id, &known));
    state.digest.add(row);
    state.instances.insert(id, known);
    Ok(())
}

fn load_member(state: &mut State, from: &mut Cursor<'_>) -> Result<(), SnapshotError> {
    let (node, member) = codec::read_member(from)?;
    let row = state.digest.row(kind::MEMBER, |out| codec::put_member(out, node, &member));
    state.digest.add(row);
    state.members.insert(node, member);
    Ok(())
}

fn load_pause(state: &mut State, from: &mut Cursor<'_>) -> Result<(), SnapshotError> {
    let (queue, pause) = codec::read_queue_pause(from)?;
    let row = state.digest.row(kind::PAUSE, |out| codec::put_queue_pause(out, &queue, &pause));
    state.digest.add(row);
    state.pauses.insert(queue.clone(), pause);
    state.classes.queues.set_gate(&queue, state.gate_of(&queue));
    Ok(())
}

fn load_limits(state: &mut State, from: &mut Cursor<'_>) -> Result<(), SnapshotError> {
    let (queue, limits) = read_limits(from)?;
    let row = state.digest.row(kind::LIMIT, |out| put_limits(out, queue, &limits));
    state.digest.add(row);
    state.limits.insert(queue.into(), limits);
    state.classes.queues.set_gate(queue, state.gate_of(queue));
    Ok(())
}

fn load_grant(state: &mut State, from: &mut Cursor<'_>) -> Result<(), SnapshotError> {
    let (name, pass) = (from.text()?, read_grant(from)?);
    let row = state.digest.row(kind::GRANT, |out| put_named_grant(out, name, &pass));
    state.digest.add(row);
    state.grants.insert(name.into(), pass);
    Ok(())
}

fn load_journal_entry(
    state: &mut State,
    number: u64,
    entry: JournalEntry,
) -> Result<(), SnapshotError> {
    if number <= state.outbox.stored() || state.journal.contains_key(&number) {
        return Err(SnapshotError::Inconsistent("an audit or wait entry is out of range"));
    }
    state.insert_journal_entry(number, entry);
    Ok(())
}

fn load_dedup_entry(
    state: &mut State,
    ids: &mut IdLoader,
    from: &mut Cursor<'_>,
) -> Result<(), SnapshotError> {
    let (number, ended) = codec::read_dedup_entry(from)?;
    let table = state.ids.table();
    let is_next = if state.meta.level < member::LEVEL_2 {
        number == table.next_number() && ended.partition == PartitionId::SHARED
    } else {
        let last = table.positions(ended.partition).next_back();
        let last = last.and_then(|position| table.get(ended.partition, position));
        number <= u64::MAX / 2 && last.is_none_or(|(last, _)| last < number)
    };
    if !is_next {
        return Err(SnapshotError::Inconsistent("finished task ids are out of order"));
    }
    let row = state.digest.dedup_entry(number, &ended);
    state.digest.add(row);
    ids.add_finished(&mut state.ids, number, ended);
    Ok(())
}

fn load_eviction_mark(state: &mut State, from: &mut Cursor<'_>) -> Result<(), SnapshotError> {
    let (partition, mark) = EvictionMark::read(from)?;
    if state.meta.level < member::LEVEL_2
        || mark.below > u64::MAX / 2
        || state.ids.table().mark(partition).is_some()
    {
        return Err(SnapshotError::Inconsistent("an eviction mark is out of range"));
    }
    let row = state.digest.eviction_mark(partition, mark);
    state.digest.add(row);
    state.ids.set_mark(partition, mark);
    Ok(())
}
