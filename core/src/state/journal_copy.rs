//! Selects the entries that a manual retry reuses, from the rows that history has of a run's journal
//! (P19.8), and encodes them for the retry's command.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::vec::Vec;

use bytes::Bytes;

use super::rows::journal::{read_kind, read_state};
use super::{JournalAction, JournalChange};
use crate::cursor::{Cursor, DecodeError, Put};
use crate::journal::{self, EntryKind, EntryState, JournalEntry, is_below};
use crate::limits;
use crate::seeded_bugs::Bug;
use crate::spec::error_class;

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
    #[error("`{0}` is an item of a map, and items have no order; name the map itself")]
    MapItem(Box<str>),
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
    /// `from` is in an iteration that an earlier run has finished, of which this run has only undos.
    is_from_inherited: bool,
    /// How many rows were added.
    position: u64,
    entries: BTreeMap<Box<str>, Recorded>,
    /// The undos that a loop has forgotten, and the rows that forgot them, by position.
    forgotten: BTreeMap<u64, CopiedRow>,
    /// The position and the name of the latest write.
    last_write: (u64, Box<str>),
    compensated: BTreeSet<Box<str>>,
    failed_compensation: Option<Box<str>>,
    /// The rows so far end in the middle of those that the run has copied.
    is_copying: bool,
    is_restored: bool,
    has_written_since_restore: bool,
}

#[derive(Debug)]
struct Recorded {
    entry: JournalEntry,
    /// The positions of the row that added the entry, and of its latest row.
    added: u64,
    changed: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CopiedRow {
    /// A settled entry. The value of an undo is its encoded task.
    Entry(JournalEntry),
    Forget(Box<str>),
}

impl JournalCopy {
    pub fn new(from: Option<&str>) -> Self {
        Self { from: from.map(Into::into), ..Self::default() }
    }

    pub fn add(&mut self, row: &JournalChange) {
        self.position += 1;
        let is_entry = row.action.state().is_some();
        self.is_copying = row.action != JournalAction::Copied
            && if self.position == 1 { is_entry && row.token.is_none() } else { self.is_copying };
        self.is_restored |= row.action == JournalAction::Restored;
        self.has_written_since_restore |= self.is_restored && is_entry && row.token.is_some();
        match (row.kind, row.action.state()) {
            (Some(EntryKind::Compensation), Some(EntryState::Failed | EntryState::Cancelled)) => {
                self.compensated.insert(row.name.clone());
                self.failed_compensation = Some(row.name.clone());
            }
            (Some(EntryKind::Compensation), _) => drop(self.compensated.insert(row.name.clone())),
            (Some(kind), Some(state)) => {
                self.add_entry(row.entry(kind, state));
            }
            _ if row.action == JournalAction::Forgotten && !self.has_reached_from => {
                self.forget(&row.name)
            }
            _ if row.action == JournalAction::Forgotten && row.token.is_none() => {
                self.is_from_inherited |= self.from.iter().any(|from| is_below(from, &row.name));
            }
            _ => {}
        }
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
        let from = self.from.as_deref();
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
        let is_state = entry.kind == EntryKind::Loop && name.matches('/').count() % 2 == 1;
        if !self.has_reached_from || is_state && from == Some(&name) {
            let added = self.entries.get(&name).map_or(position, |reset| reset.added);
            self.entries.insert(name.clone(), Recorded { entry, added, changed: position });
        }
        self.last_write = (position, name);
    }

    fn forget(&mut self, scope: &str) {
        let below = Box::from(format!("{scope}/"))..Box::from(format!("{scope}0"));
        for (_, Recorded { entry, added, .. }) in self.entries.extract_if(below, |_, _| true) {
            if entry.kind == EntryKind::Undo {
                self.forgotten.insert(added, CopiedRow::Entry(entry));
                self.forgotten.insert(self.position, CopiedRow::Forget(scope.into()));
            }
        }
    }

    /// Encodes the entries that the retry reuses. The result is empty if there are none. Upholds
    /// S125: a success is reused unless it is compensated, or at or after `from`. `is_latest` says that
    /// the task has no later run, which could share this run's compensations.
    pub fn finish(mut self, is_latest: bool) -> Result<Bytes, CopyError> {
        if let Some(from) = self.from.as_ref().filter(|_| !self.has_reached_from) {
            return Err(CopyError::UnknownCall(from.clone()));
        } else if let Some(from) = self.from.as_ref().filter(|from| self.is_map_item(from)) {
            return Err(CopyError::MapItem(from.clone()));
        } else if self.is_from_inherited || self.is_copying {
            return Err(CopyError::Invalid);
        } else if self.has_written_since_restore {
            return Err(CopyError::Restored);
        }
        let mut rows = core::mem::take(&mut self.forgotten);
        for recorded in self.entries.values() {
            rows.extend(self.reused(recorded).map(|it| (recorded.added, CopiedRow::Entry(it))));
        }
        let mut undos = rows.values().filter_map(|row| match row {
            CopiedRow::Entry(entry) if entry.kind == EntryKind::Undo => Some(&entry.name),
            CopiedRow::Entry(_) | CopiedRow::Forget(_) => None,
        });
        let oldest = undos.clone().next();
        let undone = undos.find(|name| self.compensated.contains(*name));
        if let Some(name) = oldest.filter(|_| !is_latest && undone.is_none()) {
            return Err(CopyError::Superseded(name.clone()));
        } else if let Some(name) = self.failed_compensation.filter(|_| self.from.is_none()) {
            return Err(CopyError::NotUndone(name));
        }
        match (undone.filter(|_| !Bug::RetryReusesUndoneStep.is_on()), self.from) {
            (Some(name), Some(_)) => Err(CopyError::Compensated(name.clone())),
            (Some(_), None) => Ok(Bytes::new()),
            (None, _) if rows.is_empty() => Ok(Bytes::new()),
            (None, _) => {
                let encoded = encode(&rows);
                read(&encoded).map(|_| encoded.into()).or(Err(CopyError::Invalid))
            }
        }
    }

    /// The entry as the new run gets it, or `None` if its call is made again.
    fn reused(&self, recorded: &Recorded) -> Option<JournalEntry> {
        let entry = &recorded.entry;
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

fn encode(rows: &BTreeMap<u64, CopiedRow>) -> Vec<u8> {
    let mut out = Vec::new();
    out.put_u32(rows.len() as u32);
    for row in rows.values() {
        let (name, entry) = match row {
            CopiedRow::Entry(entry) => (&entry.name, Some(entry)),
            CopiedRow::Forget(scope) => (scope, None),
        };
        out.put_text(name);
        out.put_option(entry, |out, entry| {
            out.put_u8(entry.kind as u8);
            error_class::put_with_tag(out, entry.state as u8, &entry.error_class);
            out.put_bytes(&entry.value);
        });
    }
    out
}

/// Whether a copy needs feature level 4.
pub(crate) fn copy_has_error_class(copy: &[u8]) -> bool {
    let has_class = |row: &_| matches!(row, CopiedRow::Entry(it) if !it.error_class.is_empty());
    read(copy).is_ok_and(|rows| rows.iter().any(has_class))
}

/// Decodes a copy, and checks that it is within the limits of a journal.
pub(crate) fn read(copy: &[u8]) -> Result<Vec<CopiedRow>, DecodeError> {
    let mut from = Cursor::new(copy);
    let (mut rows, mut bytes, mut undos) = (Vec::new(), 0, 0);
    for _ in 0..from.u32()? {
        let name: Box<str> = from.text()?.into();
        let entry = from.option(|from| {
            let (kind, (state, class)) = (read_kind(from)?, read_state(from)?);
            Ok(JournalEntry::new(&*name, kind, state, Bytes::copy_from_slice(from.bytes()?))
                .with_error_class(class))
        })?;
        bytes += entry.as_ref().map_or(name.len(), JournalEntry::size_bytes);
        undos += usize::from(entry.as_ref().is_some_and(|it| it.kind == EntryKind::Undo));
        let is_valid = journal::check_full_name(&name).is_ok()
            && entry.as_ref().is_none_or(|it| it.state != EntryState::Pending)
            && rows.len() < limits::JOURNAL_ENTRIES_MAX
            && bytes <= limits::JOURNAL_BYTES_MAX
            && undos <= limits::UNDOS_MAX;
        if !is_valid {
            return Err(DecodeError::Range("a reused journal"));
        }
        rows.push(entry.map_or(CopiedRow::Forget(name), CopiedRow::Entry));
    }
    if from.remaining() > 0 { Err(DecodeError::Trailing) } else { Ok(rows) }
}
