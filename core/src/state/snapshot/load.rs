//! Builds a new state from a snapshot stream that arrives in pieces of any size (P10.2).
//!
//! Arbitrary bytes give an error, never a panic. Derived structures are built as rows arrive, or at
//! the end if they need sorting or are faster to build in bulk. The state is used only if it
//! matches the stream's digest.

use alloc::boxed::Box;
use alloc::vec::Vec;

use super::{SnapshotError, VERSION};
use crate::cursor::{Cursor, DecodeError};
use crate::id::{IndexKey, InstanceId, Slot};
use crate::member::FeatureLevels;
use crate::seeded_bugs::Bug;
use crate::spec::calendars::StoredCalendar;
use crate::state::index::table::id_hash;
use crate::state::outbox::{ChangeRef, HistoryOutbox};
use crate::state::rows::appended::AppendedRow;
use crate::state::rows::claims::Claim;
use crate::state::rows::codec;
use crate::state::rows::codec::read_lease;
use crate::state::rows::dedup::{EvictionMark, PartitionId};
use crate::state::rows::durable::Journal;
use crate::state::rows::grants::read_grant;
use crate::state::rows::instances::Instance;
use crate::state::rows::key_rates::KeyRate;
use crate::state::rows::limits::read_limits;
use crate::state::rows::meta::Meta;
use crate::state::rows::record::{PackedBody, Phase, flag};
use crate::state::rows::run_conditions::RunConditions;
use crate::state::rows::settings::SettingsRow;
use crate::state::rows::tags::kind;
use crate::state::rows::troubles::{FailedCompensation, TroubleRow};
use crate::state::tables::{IdIndex, IdLoader};
use crate::state::{State, keys};
use crate::{limits, member};

/// The size of an item's kind and length.
const ITEM_HEAD: usize = 5;
/// The largest item: a record with its payload and journal, or an attempt with result, tail and
/// error.
const ITEM_BYTES_MAX: usize = limits::PAYLOAD_BYTES_MAX
    + limits::KEPT_PAYLOADS_MAX as usize
    + limits::RESULT_BYTES_MAX
    + limits::OUTPUT_TAIL_BYTES_MAX
    + limits::UPSTREAM_BYTES_PER_RUN_MAX
    + limits::JOURNAL_BYTES_MAX
    + limits::BUFFERED_EVENT_BYTES_MAX
    + (256 << 10);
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
    ready: Vec<(u64, Slot)>,
    runs: Vec<Slot>,
    behind: Vec<Slot>,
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
        for &slot in &self.runs {
            state.records.link_run(slot).ok_or(SnapshotError::Inconsistent("a run has no task"))?;
        }
        let open: Vec<_> =
            state.attempts.all_open().map(|(_, it)| (it.slot, it.instance)).collect();
        for (slot, instance) in open {
            if let Some(class) = state.records.get(slot).and_then(|_| state.records.class_at(slot))
            {
                if instance != InstanceId::SCHEDULER && !Bug::SnapshotLosesOpenCount.is_on() {
                    state.classes.opened(class);
                }
                if let Some(member) = state.records.keyed_run(slot) {
                    state.classes.keys.opened(member);
                }
            }
        }
        self.ready.sort_unstable();
        for &(_, slot) in &self.ready {
            if let Some(class) = state.records.class_at(slot) {
                state.edit(slot).link_ready(class);
            }
            if let Some(member) = state.records.keyed_run(slot) {
                state.classes.keys.add_queued(member);
            }
        }
        for &slot in &self.behind {
            if let Some(member) = state.records.keyed_run(slot) {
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
            kind::MEMBER => {
                let (node, member) = codec::read_member(&mut from)?;
                self.state()?.cluster.members.insert(node, member);
            }
            kind::PAUSE => {
                let (queue, pause) = codec::read_queue_pause(&mut from)?;
                self.state()?.put_pause(&queue, Some(pause));
            }
            kind::RESUMED => {
                self.state()?.cluster.resumed.insert(from.text()?.into(), from.time()?)
            }
            kind::SKIPS => self.state()?.cluster.skips.insert((), from.time()?),
            kind::LIMIT => {
                let (queue, limits) = read_limits(&mut from)?;
                self.state()?.put_limits(queue, limits);
            }
            kind::GRANT => {
                self.state()?.cluster.grants.insert(from.text()?.into(), read_grant(&mut from)?)
            }
            kind::SETTINGS => {
                let loaded = SettingsRow::read(&mut from)?;
                self.state()?.cluster.settings.insert((), Box::new(loaded));
            }
            kind::CALENDAR => {
                let (name, stored) = StoredCalendar::read(&mut from)?;
                self.state()?.cluster.calendars.insert(name, stored.into());
            }
            kind::FAILED_COMPENSATION => {
                let (id, row) = FailedCompensation::read(&mut from)?;
                self.state()?.cluster.failed_compensations.insert(id, row);
            }
            kind::TROUBLE => {
                let (key, row) = TroubleRow::read(&mut from)?;
                self.state()?.cluster.troubles.insert(key, row);
            }
            kind::AUDIT | kind::WAIT | kind::JOURNAL_CHANGE => {
                let (number, entry) = AppendedRow::read(kind, &mut from)?;
                load_appended_row(self.state()?, number, entry)?;
                self.change(number, ChangeRef::Appended)?;
            }
            kind::DEDUP => {
                let state = self.state.as_mut().ok_or(NO_HEADER)?;
                load_dedup_entry(state, &mut self.ids, &mut from)?;
            }
            kind::CLAIM => {
                let (id, claim) = Claim::read(&mut from)?;
                self.state()?.set_claim(id, Some(claim));
            }
            kind::KEY_RATE => {
                let (id, row) = KeyRate::read(&mut from)?;
                self.state()?.put_key_rate(id, Some(row));
            }
            kind::KEY_RATE_REVIEW => self.state()?.cluster.review.insert((), from.u128()?),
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
        state.ids = IdIndex::starting_at(state.key, ended_first);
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
        let number = state.retain_profile(bytes)?;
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
            if kept.hash != state.records.payload_hash(&kept.payload) {
                return Err(SnapshotError::Inconsistent(
                    "a retained payload does not match its reference",
                ));
            }
        }
        if slot.0 as usize >= 4 * limits::LIVE_TASKS_CEILING as usize
            || record.serial >= state.meta.next_serial
            || record.last_token >= state.meta.next_token
            || record.has(flag::RECURRING) != schedule.is_some()
            || matches!(record.phase, Phase::Scheduled) && schedule.is_none()
        {
            return Err(SnapshotError::Inconsistent("a record is out of range"));
        }
        let (serial, phase, change) = (record.serial, record.phase, record.change);
        let hash = id_hash(state.key, record.body.id_bytes());
        if let Some(schedule) = &mut schedule {
            schedule.is_paused = extras.as_ref().is_some_and(|extras| extras.paused.is_some());
        }
        state
            .edit(slot)
            .load(record, schedule, extras)
            .ok_or(SnapshotError::Inconsistent("two records use the same slot"))?;
        if nameless {
            state.ids.add_released(hash, slot);
        } else if !is_run {
            self.ids.add_task(hash, slot);
        }
        keys::index_debounce_candidate(state, slot);

        from.trailing(|from| load_conditions(state, slot, from))?;
        self.change(change, ChangeRef::Record { slot, serial })?;
        match phase {
            Phase::Ready { sequence, .. } => self.ready.push((sequence, slot)),
            Phase::BehindKey => self.behind.push(slot),
            Phase::Waiting { .. }
            | Phase::Held
            | Phase::Running
            | Phase::Scheduled
            | Phase::Done(_) => {}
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

fn load_conditions(
    state: &mut State,
    slot: Slot,
    from: &mut Cursor<'_>,
) -> Result<(), DecodeError> {
    let (head, parts) = RunConditions::read(from)?;
    state.edit(slot).conditions_head(|stored| *stored = head);
    for (place, part) in parts.into_iter().enumerate() {
        state.edit(slot).set_dependency(place, part);
    }
    if let Some(journal) = from.trailing(Journal::read)? {
        state.edit(slot).journal(|stored| *stored = journal);
    }
    Ok(())
}

/// Loads an attempt, and returns its change number and fencing token.
fn load_attempt(state: &mut State, from: &mut Cursor<'_>) -> Result<(u64, u64), SnapshotError> {
    let (token, attempt) = codec::read_attempt(from)?;
    if token >= state.meta.next_token || attempt.previous >= token {
        return Err(SnapshotError::Inconsistent("a token is out of range"));
    }
    if attempt.instance != InstanceId::SCHEDULER
        && !state.attempts.instances().contains_key(&attempt.instance)
    {
        return Err(SnapshotError::Inconsistent("an attempt's worker is missing"));
    }
    let change = attempt.change;
    state.attempts.insert(token, attempt);
    Ok((change, token))
}

fn load_instance(state: &mut State, from: &mut Cursor<'_>) -> Result<(), SnapshotError> {
    let id = InstanceId(from.u64()?);
    // A second copy would match the digest, but reset the worker's counts of attempts.
    if state.attempts.instances().contains_key(&id) {
        return Err(SnapshotError::Inconsistent("a worker is listed twice"));
    }
    let (name, retired) = (from.text()?, from.flag()?);
    state.attempts.add_instance(id, Instance::new(name, read_lease(from)?, retired));
    Ok(())
}

fn load_appended_row(
    state: &mut State,
    number: u64,
    entry: AppendedRow,
) -> Result<(), SnapshotError> {
    if number <= state.outbox.stored() || state.appended.entries().contains_key(&number) {
        return Err(SnapshotError::Inconsistent("an audit or wait entry is out of range"));
    }
    state.appended.insert(number, entry);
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
    state.ids.raise_mark(partition, mark);
    Ok(())
}
