//! Creates tasks, and deduplicates repeated submits by id and spec hash (P8.2).

use alloc::vec::Vec;

use xxhash_rust::xxh3::{xxh3_64_with_seed, xxh3_128_with_seed};

use crate::cursor::Put;
use crate::id::{InstanceId, RecordRef, Slot, Token};
use crate::limits;
use crate::seeded_bugs::Bug;
use crate::spec::Recurrence;
use crate::spec::codec::{put_profile, put_recurrence};
use crate::spec::workflows::steps::{StepTask, TaskNames};
use crate::state::changes::Changes;
use crate::state::command::entry::EntryRef;
use crate::state::entry_profiles::EntryProfiles;
use crate::state::index::table::id_hash;
use crate::state::rows::dedup::SpecTexts;
use crate::state::rows::record::{PackedBody, Record, flag};
use crate::state::rows::schedules::RunSeries;
use crate::state::rows::tags::start;
use crate::state::view::TaskStatus;
use crate::state::{Applied, Create, Refusal, Start, State, calendars, digest, keys, workflows};
use crate::time::Timestamp;

/// A character takes at most 4 bytes in UTF-8.
const NAME_BYTES_MAX: usize = 4 * limits::NAME_CHARS_MAX;

/// In a smaller entry, hashing each id twice costs more than the cache misses that it would overlap.
const PREFETCH_COMMANDS_MIN: usize = 16;

impl State {
    /// Loads the index lines of an entry's new ids together. Each `create` would wait for its own.
    pub(super) fn prefetch_ids(&self, entry: &EntryRef<'_>) {
        if entry.len() >= PREFETCH_COMMANDS_MIN {
            let hashes = Vec::from_iter(entry.created_ids().map(|id| id_hash(self.key, id)));
            self.ids.prefetch(&hashes);
        }
    }

    pub(super) fn create(
        &mut self,
        create: &Create<'_>,
        table: &mut EntryProfiles<'_>,
        changes: &mut Changes,
    ) -> Result<Applied, Refusal> {
        Self::check_names(create.id, create.name)?;
        if create.payload.len() > limits::PAYLOAD_BYTES_MAX || create.priority > 9 {
            return Err(Refusal::Malformed);
        }
        let profile = table.resolve(self, create.profile)?;
        let hash = id_hash(self.key, create.id.as_bytes());
        // Upholds S9: an id has one task, and a repeated submit gets the same reply.
        let (was_deleted, deleted) = match self.look_up_id(create, profile, hash) {
            IdLookup::Taken(answer) => return answer,
            IdLookup::Unknown => (false, None),
            IdLookup::Deleted { slot } => (true, slot),
        };
        let unique = keys::UniqueSubmit::of(self, create, profile);
        if let Some(answer) = unique.and_then(|submit| keys::earlier_answer(self, submit)) {
            return answer;
        }
        // Upholds S9: the original submit may have run and then been evicted from the dedup table.
        self.check_for_evicted_original(create, was_deleted)?;
        if let Some(submit) = unique {
            if let Some(answer) = keys::answer_with_holder(self, submit)? {
                return Ok(answer);
            }
            keys::check_claim_limit(self, profile)?;
        }
        if let Start::Recurring { recurrence, .. } = &create.start {
            calendars::check_calendars(self, recurrence)?;
        }
        keys::check_key_rate_limit(self, profile)?;
        self.check_live_task_limit()?;
        self.check_record_limit()?;
        self.check_quota(profile)?;
        let upstreams = match self.records.profiles().are_plain()
            || matches!(create.start, Start::Recurring { .. })
        {
            true => None,
            false => Some(workflows::resolve_upstreams(self, profile, &create.archived_upstreams)?),
        };
        if let Some(deleted) = deleted {
            self.release_id(deleted);
        }
        // An id that has been used before counts as chosen, so its newest entry is evicted last.
        let is_generated = create.is_id_generated && !was_deleted;
        let slot = self.insert_task(create, profile, hash, is_generated)?;
        if create.is_resend {
            self.remember_resend(hash);
        }
        if let Some(upstreams) = upstreams {
            workflows::hold_for_upstreams(self, slot, upstreams);
        }
        let created = self.start_task(slot, create, changes);
        if unique.is_some() {
            keys::update_key_claim(self, slot);
        }
        created
    }

    /// Creates a workflow step or a notification, under an id that no client can submit. It results
    /// from accepted work, so the limit on live tasks does not apply.
    pub(in crate::state) fn spawn_task(
        &mut self,
        names: TaskNames<'_>,
        work: &StepTask,
        changes: &mut Changes,
    ) -> Result<RecordRef, Refusal> {
        self.check_record_limit()?;
        self.spawn_unlimited(names, work, changes)
    }

    /// Creates a hook, a child or a compensation. Unlike [`Self::spawn_task`], it does so even
    /// beyond the limit on records.
    pub(in crate::state) fn spawn_unlimited(
        &mut self,
        names: TaskNames<'_>,
        work: &StepTask,
        changes: &mut Changes,
    ) -> Result<RecordRef, Refusal> {
        let TaskNames { id, name } = names;
        Self::check_names(id, name)?;
        if self.slot_of(id.as_bytes()).is_some() || self.finished_task(id).is_some() {
            return Err(Refusal::IdConflict);
        }
        let mut bytes = Vec::new();
        put_profile(&mut bytes, &work.profile);
        let profile = self.retain_profile(&bytes).map_err(|_| Refusal::Malformed)?;
        let create = Create {
            id,
            name,
            payload: &work.payload,
            profile: 0,
            priority: work.priority,
            is_resend: false,
            start: Start::Ready,
            open: None,
            archived_upstreams: Vec::new(),
            absent_as_of: None,
            is_id_generated: true,
            trace: "",
        };
        let hash = id_hash(self.key, id.as_bytes());
        let slot = self.insert_task(&create, profile, hash, self.rules().protects_chosen_ids());
        self.release_profile(profile);
        let made = self.records.reference(slot?);
        self.admit(made.slot, None, changes);
        changes.spawned.push(made);
        Ok(made)
    }

    /// Upholds P12.10: a full namespace accepts no new work, and other namespaces are unaffected.
    pub(in crate::state) fn check_quota(&self, profile: u32) -> Result<(), Refusal> {
        if self.records.all_conditions().journals_cost() >= limits::JOURNALS_BYTES_MAX
            && self.records.profile(profile).is_some_and(|it| it.profile.conditions().needs.durable)
        {
            return Err(Refusal::JournalsFull);
        }
        if self.is_at_quota(profile) { Err(Refusal::NamespaceFull) } else { Ok(()) }
    }

    pub(in crate::state) fn check_quota_of(&self, task: Slot) -> Result<(), Refusal> {
        self.records.require(task).map_or(Ok(()), |task| self.check_quota(task.profile))
    }

    /// Checks that an id and a name fit in a record.
    pub(in crate::state) const fn check_names(id: &str, name: &str) -> Result<(), Refusal> {
        let fits = !id.is_empty() && id.len() <= NAME_BYTES_MAX && name.len() <= NAME_BYTES_MAX;
        if fits { Ok(()) } else { Err(Refusal::Malformed) }
    }

    /// Compares a submit with earlier submits of the same id. A deleted task's id is free
    /// immediately (P8.2). Otherwise the reply would be "accepted" and nothing would ever run.
    fn look_up_id(&self, create: &Create<'_>, profile: u32, hash: u64) -> IdLookup {
        let stored = self.ids.live(hash, |slot| {
            self.records
                .require(slot)
                .is_some_and(|stored| stored.body.id_bytes() == create.id.as_bytes())
        });
        let known = match stored.and_then(|slot| Some((slot, self.records.require(slot)?))) {
            Some((slot, record)) => {
                // Compare lengths first, so that a small submit cannot make us hash 1 MiB.
                let same_len = record.body.payload().len() == create.payload.len();
                let spec = same_len.then(|| self.spec_hash(slot, record));
                let first = self.records.extras(slot).and_then(|extras| extras.first_spec);
                Some(((spec, first), record.has(flag::DELETED), Some(record.reference(slot))))
            }
            None => self.ids.finished(hash).map(|it| ((Some(it.spec), None), it.deleted, None)),
        };
        let Some(((known, first), deleted, live)) = known else {
            return IdLookup::Unknown;
        };
        let texts = SpecTexts { id: create.id, name: create.name, payload: create.payload };
        let spec = self.spec_hash_of(texts, create.priority, profile, &create.start);
        // Upholds S9: the task may have been edited since it was accepted.
        let same = known == Some(spec) || first == Some(spec);
        if same && !deleted {
            return IdLookup::Taken(Ok(Applied::Repeated { live }));
        }
        // The original submit was accepted and its task deleted, even if the id has a new task.
        let is_resend = create.is_resend && !Bug::ResendCreatesSecondTask.is_on();
        if is_resend && (same || self.ids.was_deleted(hash, spec)) {
            return IdLookup::Taken(Err(Refusal::Deleted));
        }
        if deleted {
            return IdLookup::Deleted { slot: stored };
        }
        IdLookup::Taken(Err(Refusal::IdConflict))
    }

    fn insert_task(
        &mut self,
        create: &Create<'_>,
        profile: u32,
        hash: u64,
        is_id_generated: bool,
    ) -> Result<Slot, Refusal> {
        let at = self.meta.at;
        let (flags, scheduled_for) = match &create.start {
            Start::Ready => (0, at),
            Start::At(due) => (flag::HAS_AT, *due),
            Start::Recurring { .. } => (flag::RECURRING, at),
        };
        let body = PackedBody::task(create.id, create.name, create.trace, create.payload);
        let body = if is_id_generated { body.with_generated_id() } else { body };
        let record = Record::new(body, profile, create.priority, at);
        let slot = self.insert_record(Record { scheduled_for, flags, ..record })?;
        self.ids.insert_task(hash, slot);

        Ok(slot)
    }

    fn start_task(
        &mut self,
        slot: Slot,
        create: &Create<'_>,
        changes: &mut Changes,
    ) -> Result<Applied, Refusal> {
        let task = self.records.reference(slot);
        let mut opened = None;
        match &create.start {
            Start::Ready | Start::At(_) => opened = self.start_one_off(slot, create.open, changes),
            Start::Recurring { recurrence, next, position } => {
                let schedule = RunSeries::new(Some(Recurrence::clone(recurrence)), *next);
                self.edit(slot).add_series(RunSeries { position: position.clone(), ..schedule });
                if next.is_none() {
                    // The rule has no fire time, so the task finishes immediately as skipped.
                    self.finish(slot, TaskStatus::Skipped, changes);
                }
            }
        }
        Ok(Applied::Created { task, opened })
    }

    /// Debounces a new one-off task, and then admits it or makes it wait until it is due.
    fn start_one_off(
        &mut self,
        slot: Slot,
        open: Option<InstanceId>,
        changes: &mut Changes,
    ) -> Option<Token> {
        let due = self.records.require(slot)?.scheduled_for;
        match keys::apply_debounce(self, slot, changes) {
            None => self.finish(slot, TaskStatus::Skipped, changes),
            Some(latest) if due.min(latest) > self.meta.at => {
                self.edit(slot).make_wait(due.min(latest), false);
            }
            Some(_) => return self.admit(slot, open, changes),
        }
        None
    }

    /// Stores a record under the next serial and marks it as touched.
    pub(in crate::state) fn insert_record(&mut self, mut record: Record) -> Result<Slot, Refusal> {
        record.serial = self.meta.next_serial;
        let slot = self.insert_with_serial(record)?;
        self.meta.next_serial += 1;
        Ok(slot)
    }

    /// Stores a record under its existing serial and marks it as touched.
    pub(in crate::state) fn insert_with_serial(&mut self, record: Record) -> Result<Slot, Refusal> {
        let slot = self.records.vacant_slot().ok_or(Refusal::Full)?;
        self.edit(slot).insert(record);
        Ok(slot)
    }

    /// The hash of every field that the client submitted.
    pub(in crate::state) fn spec_hash(&self, slot: Slot, record: &Record) -> u64 {
        let when = match self.records.series(slot) {
            Some(RunSeries { recurrence: Some(recurrence), .. }) => {
                SpecTiming::Recurring(recurrence)
            }
            Some(_) | None if record.has(flag::HAS_AT) => SpecTiming::At(record.scheduled_for),
            Some(_) | None => SpecTiming::Now,
        };
        let name = own_name(record.body.id_bytes(), record.body.name());
        self.hash_spec(name, record.body.payload(), record.priority, record.profile, &when)
    }

    pub(super) fn first_spec_hash(&self, slot: Slot, record: &Record) -> u64 {
        let first = self.records.extras(slot).and_then(|extras| extras.first_spec);
        first.unwrap_or_else(|| self.spec_hash(slot, record))
    }

    pub(in crate::state) fn spec_hash_of(
        &self,
        texts: SpecTexts<'_>,
        priority: u8,
        profile: u32,
        start: &Start,
    ) -> u64 {
        let when = match start {
            Start::Ready => SpecTiming::Now,
            Start::At(at) => SpecTiming::At(*at),
            Start::Recurring { recurrence, .. } => SpecTiming::Recurring(recurrence),
        };
        let name = own_name(texts.id.as_bytes(), texts.name);
        self.hash_spec(name, texts.payload, priority, profile, &when)
    }

    fn hash_spec(
        &self,
        name: &str,
        payload: &[u8],
        priority: u8,
        profile: u32,
        when: &SpecTiming<'_>,
    ) -> u64 {
        let seed = digest::seed(self.key);
        let payload = xxh3_128_with_seed(payload, seed);
        let profile = self.records.profile(profile).map_or(0, |stored| stored.hash);
        if let ("", SpecTiming::Now) = (name, when) {
            // A fast path for plain tasks: the same bytes as below, without an allocation.
            let mut row = [0; 36];
            row[2..18].copy_from_slice(&payload.to_le_bytes());
            row[19..35].copy_from_slice(&profile.to_le_bytes());
            (row[18], row[35]) = (priority, start::READY);
            return xxh3_64_with_seed(&row, seed);
        }
        let mut row = Vec::with_capacity(128);
        row.put_text(name);
        row.put_u128(payload);
        row.put_u8(priority);
        row.put_u128(profile);
        match when {
            SpecTiming::Now => row.put_u8(start::READY),
            SpecTiming::At(at) => {
                row.put_u8(start::AT);
                row.put_time(*at);
            }
            SpecTiming::Recurring(recurrence) => {
                row.put_u8(start::RECURRING);
                put_recurrence(&mut row, recurrence);
            }
        }
        xxh3_64_with_seed(&row, seed)
    }
}

enum IdLookup {
    /// A current or recent task has the id, which decides the result.
    Taken(Result<Applied, Refusal>),
    /// Neither a task in memory nor a dedup entry has the id.
    Unknown,
    /// The id is available because its task was deleted. That task may still be in `slot`.
    Deleted { slot: Option<Slot> },
}

/// A name that equals the id counts as no name, because history cannot tell the two apart.
fn own_name<'a>(id: &[u8], name: &'a str) -> &'a str {
    if name.as_bytes() == id { "" } else { name }
}

enum SpecTiming<'a> {
    Now,
    At(Timestamp),
    Recurring(&'a Recurrence),
}
