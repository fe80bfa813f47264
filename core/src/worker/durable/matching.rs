//! Finds the entry of a call by its name, and checks that the same call has recorded it.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use super::{Halt, Replay, diverged, misuse};
use crate::seeded_bugs::Bug;
use crate::spec::durable::{self, EntryKind, EntryState, Fingerprint, JournalEntry};

/// The number of unread entries that a divergence names.
const NAMED_ENTRIES_MAX: usize = 3;

/// The names that one iteration, or the code outside loops, has used.
#[derive(Debug, Default)]
pub(super) struct Scope {
    /// The number of calls with each name.
    uses: BTreeMap<Box<str>, u64>,
    /// The latest answer of each guard.
    pub(super) guards: BTreeMap<Box<str>, bool>,
}

impl Replay {
    pub(super) fn scope(&mut self) -> &mut Scope {
        self.loops.last_mut().map_or(&mut self.outermost, |it| &mut it.scope)
    }

    /// Gives a call its full name.
    pub(super) fn name(&mut self, name: &str) -> Result<Box<str>, Halt> {
        self.numbered(escaped(name)?)
    }

    /// No other call can have a name with a suffix, so adding or removing this one renumbers none.
    pub(super) fn change_name(&mut self, name: &str, suffix: &str) -> Result<Box<str>, Halt> {
        self.numbered(format!("{}#{suffix}", escaped(name)?).into())
    }

    fn numbered(&mut self, name: Box<str>) -> Result<Box<str>, Halt> {
        let mut full = match self.loops.last() {
            Some(it) => format!("{}/{}/{name}", it.name, it.number),
            None => String::from(&*name),
        };
        let uses = self.scope().uses.entry(name).or_default();
        *uses += 1;
        if *uses > 1 {
            full += &format!("#{uses}");
        }
        durable::check_full_name(&full)?;
        Ok(full.into())
    }

    /// Reads the recorded entry with this name, which must be of this kind.
    pub(super) fn take(
        &mut self,
        name: &str,
        kind: EntryKind,
    ) -> Result<Option<JournalEntry>, Halt> {
        match self.unread.remove(name).or_else(|| self.changes.remove(name)) {
            Some(entry) if entry.kind != kind => Err(diverged(&format!(
                "reached the {} `{name}`, which is recorded with the kind {}",
                kind.name(),
                entry.kind.name()
            ))),
            entry => Ok(entry.filter(|_| !Bug::RecordedStepRunsAgain.is_on())),
        }
    }

    /// Reads the entry of a call whose input `matches` compares with the recorded one.
    pub(super) fn take_matching(
        &mut self,
        name: &str,
        kind: EntryKind,
        matches: impl Fn(Fingerprint) -> bool,
    ) -> Result<Option<JournalEntry>, Halt> {
        match self.take(name, kind)? {
            Some(it) if it.state != EntryState::Reset && !matches(it.identity.fingerprint) => {
                Err(other_input(kind, name))
            }
            entry => Ok(entry),
        }
    }

    /// A function may make a new call only after it has read its whole journal.
    pub(super) fn check_is_next(&self, kind: EntryKind, name: &str) -> Result<(), Halt> {
        self.check_all_read(Some(kind), || format!("reached the new {} `{name}`", kind.name()))
    }

    /// A journal has no order, so the error first names the entries that a call of this kind has
    /// most likely replaced.
    pub(super) fn check_all_read(
        &self,
        kind: Option<EntryKind>,
        action: impl FnOnce() -> String,
    ) -> Result<(), Halt> {
        if self.unread.is_empty() && self.started.is_none() {
            return Ok(());
        }
        let started = self.started.iter().filter(|it| !self.unread.contains_key(&it.name));
        let (alike, others): (Vec<_>, Vec<_>) =
            self.unread.values().partition(|it| Some(it.kind) == kind);
        let recorded = alike.into_iter().chain(others);
        let mut unread = (started.map(|it| format!("the started step `{}`", it.name)))
            .chain(recorded.map(|it| format!("the recorded {} `{}`", it.kind.name(), it.name)));
        let named = Vec::from_iter(unread.by_ref().take(NAMED_ENTRIES_MAX)).join(", ");
        let more = match unread.count() {
            0 => String::new(),
            more => format!(" and {more} more"),
        };
        Err(diverged(&format!("{} without reaching {named}{more}", action())))
    }
}

pub(super) fn escaped(name: &str) -> Result<Box<str>, Halt> {
    let name = durable::escape_name(name);
    durable::check_name(&name).map_err(|error| misuse(&error))?;
    Ok(name.into())
}

pub(super) fn other_input(kind: EntryKind, name: &str) -> Halt {
    let or_type = if matches!(kind, EntryKind::Child | EntryKind::Undo) { " or type" } else { "" };
    super::refused(&format!(
        "the code gave the {} `{name}` another input{or_type} than before, so it could get another \
         call's result; after a deploy, deploy the earlier code again; otherwise take whatever varies \
         between attempts from a step, then cancel this run and submit a new task; only if the difference does \
         not matter, set `any_input` (`--any-input`) on the call",
        kind.name()
    ))
}
