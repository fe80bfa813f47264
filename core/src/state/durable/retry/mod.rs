//! Selects the entries that a manual retry reuses, from the rows that history has of a run's
//! journal (P19.8).

mod coverage;
mod risks;
mod unfinished;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;

use self::coverage::Coverage;
pub use self::risks::RepeatedWork;
use self::unfinished::is_child_in_doubt;
use crate::id::{RunNumber, Token};
use crate::seeded_bugs::Bug;
use crate::spec::durable::{
    self, EntryKind, EntryState, JournalEntry, KeptKey, StartedStep, is_below,
};
use crate::state::command::durable::copy::{CopiedRow, encode, read};
use crate::state::{JournalAction, JournalChange};

/// Why a journal cannot be reused.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum CopyError {
    #[error("the run has no call named `{0}`; `dtask task steps` lists the full names")]
    UnknownCall(Box<str>),
    #[error(
        "the compensation `{0}` has run, so the calls after it are undone; retry from that name or \
         an earlier one"
    )]
    Compensated(Box<str>),
    #[error(
        "a later run may have run the compensation `{0}`; retry the latest run, or retry from that \
         name or an earlier one"
    )]
    Superseded(Box<str>),
    #[error("the compensation `{0}` has failed, so a retry could repeat work that was not undone")]
    NotUndone(Box<str>),
    #[error(
        "the run was compensated back to `{undo}`, but that may not have undone `{call}`, which a \
         retry would repeat"
    )]
    MaybeNotUndone { call: Box<str>, undo: Box<str> },
    #[error(
        "the run was compensated, but `{0}` has no `undo` right before it, so a retry would repeat \
         its effect with a new idempotency key"
    )]
    WithoutUndo(Box<str>),
    #[error("the recorded results belong to another payload, because the task has been changed")]
    OtherPayload,
    #[error(
        "the compensation `{0}` was released, so a retry would repeat work that was not undone"
    )]
    Released(Box<str>),
    #[error("`{0}` is an item of a map, and items have no order; name the map itself")]
    MapItem(Box<str>),
    #[error("an earlier run has finished that iteration, so this run has no record of its calls")]
    InheritedIteration,
    #[error("the run continued after a restore, so history has two versions of its journal")]
    Restored,
    #[error("the journal in history is incomplete or too large; retry with --all-steps")]
    Invalid,
}

/// Rebuilds a journal from its rows, oldest first.
#[derive(Debug, Default)]
pub struct JournalCopy {
    /// The first call that runs again, if the retry names one.
    from: Option<Box<str>>,
    has_reached_from: bool,
    /// `from` is in an iteration that an earlier run has finished, of which this run has only
    /// undos.
    is_from_inherited: bool,
    /// How many rows were added.
    position: u64,
    entries: BTreeMap<Box<str>, Recorded>,
    /// The undos and releases that a loop has forgotten, and the rows that forgot them, by
    /// position.
    forgotten: BTreeMap<u64, CopiedRow>,
    /// The children that a loop has forgotten, and whether an undo covers each.
    forgotten_children: Vec<(Recorded, bool)>,
    /// The position and the name of the latest write.
    last_write: (u64, Box<str>),
    compensated: BTreeSet<Box<str>>,
    failed_compensation: Option<Box<str>>,
    /// The rows so far end in the middle of those that the run has copied.
    is_copying: bool,
    is_restored: bool,
    shows_starts: bool,
    has_written_since_restore: bool,
    repeats_all: bool,
    coverage: Coverage,
    /// The first undo that was released. It is always copied, so that a later retry knows of it
    /// too.
    released: Option<Box<str>>,
    /// The names and values of the events that no wait has taken, oldest first.
    events: Vec<(Box<str>, Bytes)>,
    payload_hash: Option<u64>,
    /// The run whose idempotency keys this run has kept.
    key_run: Option<RunNumber>,
    /// The started step, and the position of its first row since the latest write.
    started: Option<(u64, StartedStep)>,
    /// The latest step that got no entry from the attempt that first started it, and that attempt.
    unanswered: Option<(Box<str>, Option<Token>)>,
}

#[derive(Clone, Debug)]
struct Recorded {
    entry: JournalEntry,
    /// The positions of the row that added the entry, and of its latest row.
    added: u64,
    changed: u64,
    /// The id of a child that this run has created. The entry has it only until it is settled.
    child_id: Bytes,
}

/// The calls that a retry makes again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Repeat<'a> {
    /// Those without a success, or all of them after a compensation.
    Failed,
    /// The call with this full name, and all later ones.
    From(&'a str),
    All,
}

/// What [`JournalCopy::finish`] must know besides the rows.
#[derive(Clone, Copy, Debug)]
pub struct CopyTarget<'a> {
    /// The task has no later run, which could share this run's compensations.
    pub is_latest: bool,
    /// The number of the repeated run, if the retry may keep its idempotency keys.
    pub key_run: Option<RunNumber>,
    /// The payload of the retry, if it must be that of the repeated run.
    pub payload: Option<&'a [u8]>,
}

/// The full name of the loop whose next iteration starts with `entry`, such as `month` for
/// `month/3`. The name of a loop's result has an odd number of parts.
fn loop_of_state(entry: &JournalEntry) -> Option<&str> {
    let is_state = entry.kind == EntryKind::Loop && entry.name.matches('/').count() % 2 == 1;
    entry.name.rsplit_once('/').map(|(scope, _)| scope).filter(|_| is_state)
}

fn is_changed_guard(entry: &JournalEntry) -> bool {
    let own = entry.name.rsplit('/').next().unwrap_or_default();
    entry.kind == EntryKind::Change && own.split('#').nth(1) == Some("changed")
}

impl JournalCopy {
    pub fn new(repeat: Repeat<'_>) -> Self {
        let from = if let Repeat::From(name) = repeat { Some(name.into()) } else { None };
        Self { from, repeats_all: repeat == Repeat::All, ..Self::default() }
    }

    /// Whether the rows so far identify the run's payload.
    pub const fn knows_payload(&self) -> bool {
        self.payload_hash.is_some()
    }

    /// Whether any of the rows so far is the start of a step.
    pub const fn shows_starts(&self) -> bool {
        self.shows_starts
    }

    pub fn add(&mut self, row: &JournalChange) {
        self.position += 1;
        let is_entry = row.action.state().is_some();
        self.is_copying = row.action != JournalAction::Copied
            && if self.position == 1 { is_entry && row.token.is_none() } else { self.is_copying };
        self.shows_starts |= row.action == JournalAction::Started;
        self.is_restored |= row.action == JournalAction::Restored;
        self.has_written_since_restore |= self.is_restored && is_entry && row.token.is_some();
        self.note_inputs(row);
        let has_started = self.started.as_ref().is_some_and(|(_, it)| it.name == row.name);
        self.note_started(row);
        match (row.kind, row.action.state()) {
            (Some(EntryKind::Compensation), Some(EntryState::Failed | EntryState::Cancelled)) => {
                self.compensated.insert(row.name.clone());
                self.failed_compensation = Some(row.name.clone());
            }
            (Some(EntryKind::Compensation), _) => drop(self.compensated.insert(row.name.clone())),
            (Some(kind), Some(state)) => {
                let entry = row.entry(kind, state);
                self.is_from_inherited |=
                    row.token.is_none() && self.ends_iteration_of_from(&entry);
                self.add_entry(entry.clone());
                self.note_coverage(&entry, row.token.is_none());
                if has_started && state == EntryState::Failed && !self.has_given_up(&entry.name) {
                    self.coverage.add_doubt(&entry.name, durable::event_of(&entry.name));
                }
            }
            _ if row.action == JournalAction::Forgotten && !self.has_reached_from => {
                self.forget(&row.name)
            }
            _ => {}
        }
    }

    /// Whether `entry` is the state or the result of a loop around `from`, after `from` was
    /// reached. A retry from the first iteration needs nothing of that loop.
    fn ends_iteration_of_from(&self, entry: &JournalEntry) -> bool {
        let scope = loop_of_state(entry).unwrap_or(&entry.name);
        self.has_reached_from
            && entry.kind == EntryKind::Loop
            && self
                .from
                .as_deref()
                .is_some_and(|from| is_below(from, scope) && from.strip_suffix("/1") != Some(scope))
    }

    fn note_inputs(&mut self, row: &JournalChange) {
        self.payload_hash = self.payload_hash.or(row.payload_hash);
        match (row.kind, row.action) {
            (_, JournalAction::Buffered) => self.events.push((row.name.clone(), row.value.clone())),
            // An event is delivered directly only while none with its name is buffered.
            (Some(EntryKind::Event), JournalAction::Succeeded) => {
                let event = durable::event_of(&row.name);
                if let Some(oldest) = self.events.iter().position(|(name, _)| **name == *event) {
                    self.events.remove(oldest);
                }
            }
            (_, JournalAction::Copied) => {
                let number = core::str::from_utf8(&row.value).ok().and_then(|it| it.parse().ok());
                self.key_run = number.map(RunNumber);
            }
            _ => {}
        }
    }

    /// Looks for work that no compensation covers.
    fn note_coverage(&mut self, entry: &JournalEntry, is_copied: bool) {
        let is_new = self.entries.get(&entry.name).is_some_and(|it| it.added == self.position);
        let call = durable::event_of(self.call_of(&entry.name));
        // The steps of a loop have their own rows, unless an earlier run has made them.
        if entry.kind != EntryKind::Loop || is_copied {
            self.coverage.add(entry, call, is_new);
        }
        if let Some(undo) = entry.released_undo().filter(|_| !self.has_reached_from) {
            self.released.get_or_insert_with(|| undo.into());
        }
    }

    /// Drops an undo, its release and the rows that then forget nothing, so that a long loop fits.
    fn drop_forgotten(&mut self, undo: &str) {
        let mut kept = Vec::<Box<str>>::new();
        self.forgotten.retain(|_, row| match row {
            CopiedRow::Entry(entry) if entry.released_undo().unwrap_or(&entry.name) == undo => {
                false
            }
            CopiedRow::Entry(entry) => {
                kept.push(entry.name.clone());
                true
            }
            CopiedRow::Forget(scope) => {
                kept.extract_if(.., |name| is_below(name, scope)).count() > 0
            }
            CopiedRow::Event { .. } | CopiedRow::KeyRun(_) | CopiedRow::Started(_) => true,
        });
    }

    fn add_entry(&mut self, entry: JournalEntry) {
        let (name, position) = (entry.name.clone(), self.position);
        let is_open = |it: &&mut Recorded| {
            it.entry.state == EntryState::Pending
                || it.entry.state == EntryState::Reset && self.has_reached_from
        };
        if let Some(known) = self.entries.get_mut(&name).filter(is_open) {
            // The success of a child that started earlier counts, whenever it came.
            let is_success = entry.kind == EntryKind::Child && entry.state == EntryState::Succeeded;
            if !self.has_reached_from || is_success {
                (known.entry, known.changed) = (entry, position);
            }
            return;
        } else if self.has_reached_from {
            return;
        }
        // A kept key is no call, and comes before all calls that precede its step.
        let from = self.from.as_deref().filter(|_| KeptKey::of_entry(&entry).is_none());
        self.has_reached_from = from.is_some_and(|from| *name == *from || is_below(&name, from));
        // The rows that a run has copied show a race as decided before its candidates.
        if self.has_reached_from
            && let Some((scope, _)) = name.rsplit_once('/')
            && let Some(race) = self.entries.get_mut(scope)
            && race.entry.kind == EntryKind::First
        {
            (race.entry.state, race.entry.value) = (EntryState::Pending, Bytes::new());
        }
        // A retry from `month/3` needs the state with which that iteration starts.
        if !self.has_reached_from || loop_of_state(&entry).is_some() && from == Some(&name) {
            let added = self.entries.get(&name).map_or(position, |reset| reset.added);
            let is_created = entry.kind == EntryKind::Child && entry.state == EntryState::Pending;
            let child_id = if is_created { entry.value.clone() } else { Bytes::new() };
            let recorded = Recorded { entry, added, changed: position, child_id };
            self.entries.insert(name.clone(), recorded);
        }
        self.last_write = (position, name);
    }

    fn forget(&mut self, scope: &str) {
        let below = Box::from(format!("{scope}/"))..Box::from(format!("{scope}0"));
        for (name, recorded @ Recorded { entry, .. }) in self.entries.range(below.clone()) {
            let call = durable::event_of(self.call_of(name));
            if is_child_in_doubt(entry) {
                self.coverage.add_doubt(name, call);
            }
            if entry.kind == EntryKind::Child {
                let mut child = recorded.clone();
                if entry.state == EntryState::Succeeded {
                    child.entry.value = Bytes::new();
                }
                self.forgotten_children.push((child, self.coverage.covers(call)));
            }
        }
        let mut released = Vec::<Box<str>>::new();
        for (_, Recorded { entry, added, .. }) in self.entries.extract_if(below, |_, _| true) {
            released.extend(entry.released_undo().filter(|it| is_below(it, scope)).map(Into::into));
            if entry.kind == EntryKind::Undo || entry.released_undo().is_some() {
                self.forgotten.insert(added, CopiedRow::Entry(entry));
                self.forgotten.insert(self.position, CopiedRow::Forget(scope.into()));
            }
        }
        released.retain(|undo| Some(undo) != self.released.as_ref());
        released.iter().for_each(|undo| self.drop_forgotten(undo));
    }

    /// Encodes what the retry takes over. The result is empty if that is nothing.
    pub fn finish(mut self, target: CopyTarget<'_>) -> Result<Bytes, CopyError> {
        if self.is_copying {
            return Err(CopyError::Invalid);
        } else if self.has_written_since_restore {
            return Err(CopyError::Restored);
        }
        let key_run = target.key_run.filter(|_| self.from.is_none() && !self.repeats_all);
        let keeps_key = key_run.is_some_and(|run| self.kept_keys(run).next().is_some());
        let mut rows = if self.repeats_all {
            Vec::new()
        } else {
            self.reused_rows(target.is_latest, keeps_key)?
        };
        let hashes = self.payload_hash.zip(target.payload.map(JournalChange::hash_payload));
        let has_other_payload = hashes.is_some_and(|(old, new)| old != new);
        if has_other_payload && (!rows.is_empty() || self.has_open_key()) {
            return Err(CopyError::OtherPayload);
        }
        // The failed step may have had its effect, and only lost the reply. No later step has run,
        // so those can have the old keys too.
        let key_run = key_run.filter(|_| !has_other_payload).map(|own| self.key_run.unwrap_or(own));
        if key_run.and(self.resumed_step()).is_none() {
            // Older code would ignore a guard that nothing follows, and record the old branch.
            while rows.pop_if(|row| row.entry().is_some_and(is_changed_guard)).is_some() {}
        }
        match key_run {
            Some(run) if self.is_compensated() => {
                rows.extend(self.kept_keys(run).map(|it| CopiedRow::Entry(it.entry())));
            }
            Some(run) => {
                rows.push(CopiedRow::KeyRun(run));
                rows.extend(self.resumed_step().cloned().map(CopiedRow::Started));
            }
            None => rows.retain(|row| !row.belongs_to_keys()),
        }
        let entries = rows.len();
        rows.extend(self.events.into_iter().map(|(name, value)| CopiedRow::Event { name, value }));
        // One command cannot hold a full journal and its events, and the results matter more.
        if rows.len() > entries && read(&encode(&rows)).is_err() {
            rows.truncate(entries);
        }
        let encoded = encode(&rows);
        if encoded.is_empty() || read(&encoded).is_ok() {
            Ok(encoded)
        } else {
            Err(CopyError::Invalid)
        }
    }

    /// Upholds S125: a success is reused unless it is compensated, or at or after `from`. With
    /// `keeps_key`, the retry keeps the key of a step in doubt after a compensation.
    fn reused_rows(
        &mut self,
        is_latest: bool,
        keeps_key: bool,
    ) -> Result<Vec<CopiedRow>, CopyError> {
        if let Some(from) = self.from.as_ref().filter(|_| !self.has_reached_from) {
            return Err(CopyError::UnknownCall(from.clone()));
        } else if let Some(from) = self.from.as_ref().filter(|from| self.is_map_item(from)) {
            return Err(CopyError::MapItem(from.clone()));
        } else if self.is_from_inherited {
            return Err(CopyError::InheritedIteration);
        }
        let mut rows = core::mem::take(&mut self.forgotten);
        for recorded in self.entries.values() {
            rows.extend(self.reused(recorded).map(|it| (recorded.added, CopiedRow::Entry(it))));
        }
        let entries = rows.values().filter_map(CopiedRow::entry);
        let released = BTreeSet::from_iter(entries.clone().filter_map(JournalEntry::released_undo));
        let undos = entries.filter(|entry| entry.kind == EntryKind::Undo).map(|entry| &entry.name);
        let mut undos = undos.filter(|name| !released.contains(&***name));
        let oldest = undos.clone().next();
        let undone = undos.find(|name| self.compensated.contains(*name));
        if let Some(name) = oldest.filter(|_| !is_latest && undone.is_none()) {
            return Err(CopyError::Superseded(name.clone()));
        } else if let Some(name) = self.failed_compensation.take().filter(|_| self.from.is_none()) {
            return Err(CopyError::NotUndone(name));
        }
        let Some(undo) = undone.filter(|_| !Bug::RetryReusesUndoneStep.is_on()).cloned() else {
            return Ok(rows.into_values().collect());
        };
        // The other way out, `Repeat::All`, would lose that key and repeat a second effect.
        let without_undo = self.coverage.without_undo.take().filter(|_| !keeps_key);
        match (self.released.take(), without_undo, self.coverage.before_undos.take()) {
            _ if self.from.is_some() => Err(CopyError::Compensated(undo)),
            (Some(released), ..) => Err(CopyError::Released(released)),
            (None, Some(call), _) => Err(CopyError::WithoutUndo(call)),
            (None, None, Some(call)) => Err(CopyError::MaybeNotUndone { call, undo }),
            (None, None, None) => Ok(Vec::new()),
        }
    }

    /// The entry as the new run gets it, or `None` if its call is made again.
    fn reused(&self, recorded: &Recorded) -> Option<JournalEntry> {
        let entry = &recorded.entry;
        // A step that runs again gets all its retries again.
        if entry.kind == EntryKind::Timer
            && let Some(step) = durable::step_of_timer(&entry.name)
        {
            self.entries.get(step).filter(|step| !self.runs_again(step))?;
        }
        let call = self.entries.get(self.call_of(&entry.name)).unwrap_or(recorded);
        let replaced = |state| JournalEntry::new(&*entry.name, entry.kind, state, Bytes::new());
        if call.entry.kind == EntryKind::First {
            // A race is reused or repeated as a whole.
            let key = core::str::from_utf8(&call.entry.value).unwrap_or_default();
            let winner = self.entries.get(&*format!("{}/{key}", call.entry.name));
            return match entry.state {
                _ if self.runs_again(winner.unwrap_or(call)) => None,
                EntryState::Pending => Some(replaced(EntryState::Cancelled)),
                _ => Some(entry.clone()),
            };
        }
        match call.entry.kind {
            _ if !self.runs_again(recorded) => Some(entry.clone()),
            // Later calls may be recorded, so the replay must find an entry.
            EntryKind::Child => Some(replaced(EntryState::Reset)),
            _ => None,
        }
    }

    /// Whether an entry has no success, and no other call can have depended on that.
    fn runs_again(&self, Recorded { entry, changed, .. }: &Recorded) -> bool {
        let (position, name) = &self.last_write;
        match entry.state {
            EntryState::Succeeded => false,
            EntryState::Pending | EntryState::Reset => true,
            _ => changed > position || self.call_of(&entry.name) == self.call_of(name),
        }
    }

    fn is_map_item(&self, name: &str) -> bool {
        let scope = name.rsplit_once('/').and_then(|(scope, _)| self.entries.get(scope));
        scope.is_some_and(|it| it.entry.kind == EntryKind::Map)
    }

    /// The name of the map or race that an entry belongs to, or else its own.
    fn call_of<'a>(&self, name: &'a str) -> &'a str {
        let scope = name.rsplit_once('/').map(|(scope, _)| scope);
        let is_group = |it: &Recorded| matches!(it.entry.kind, EntryKind::Map | EntryKind::First);
        scope.filter(|scope| self.entries.get(*scope).is_some_and(is_group)).unwrap_or(name)
    }
}
