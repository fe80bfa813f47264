//! Finds the entry of a call by its name, and checks that the same call has recorded it.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;

use super::{Halt, Replay, diverged, misuse};
use crate::seeded_bugs::Bug;
use crate::spec::durable::{self, Difference, EntryKind, EntryState, Fingerprint, JournalEntry};

/// A changed list can give each of its many items other surroundings.
const SURROUNDINGS_WARNINGS_MAX: usize = 10;

/// The names that one iteration, or the code outside loops, has used.
#[derive(Debug, Default)]
pub(super) struct Scope {
    uses: BTreeMap<Box<str>, Uses>,
    /// The latest answer of each guard.
    pub(super) guards: BTreeMap<Box<str>, bool>,
}

/// The calls with one name. Each set has a bit for each [`EntryKind`].
#[derive(Debug, Default)]
struct Uses {
    count: u64,
    kinds: u16,
    /// The kinds of the calls that took an entry with another input.
    mismatched: u16,
}

/// A call that has been given its full name.
pub(super) struct Named {
    pub(super) full: Box<str>,
    kind: EntryKind,
    is_repeated: bool,
}

impl Replay {
    pub(super) fn scope(&mut self) -> &mut Scope {
        self.loops.last_mut().map_or(&mut self.outermost, |it| &mut it.scope)
    }

    pub(super) fn name(&mut self, name: &str, kind: EntryKind) -> Result<Named, Halt> {
        self.numbered(escaped(name)?, kind)
    }

    /// No other call can have a name with a suffix, so adding or removing this one renumbers none.
    pub(super) fn change_name(&mut self, name: &str, suffix: &str) -> Result<Box<str>, Halt> {
        Ok(self.numbered(format!("{}#{suffix}", escaped(name)?).into(), EntryKind::Change)?.full)
    }

    fn numbered(&mut self, name: Box<str>, kind: EntryKind) -> Result<Named, Halt> {
        let mut full = match self.loops.last() {
            Some(it) => format!("{}/{}/{name}", it.name, it.number),
            None => String::from(&*name),
        };
        let (uses, bit) = (self.scope().uses.entry(name).or_default(), 1 << kind as u16);
        if uses.mismatched & bit != 0 {
            return Err(other_input(kind, &full));
        }
        let is_repeated = uses.kinds & bit != 0;
        (uses.count, uses.kinds) = (uses.count + 1, uses.kinds | bit);
        if uses.count > 1 {
            full += &format!("#{}", uses.count);
        }
        durable::check_full_name(&full)?;
        Ok(Named { full: full.into(), kind, is_repeated })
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

    /// Reads the entry of a call that has an input.
    pub(super) fn take_matching(
        &mut self,
        call: &Named,
        input: Fingerprint,
    ) -> Result<Option<JournalEntry>, Halt> {
        let entry = self.take(&call.full, call.kind)?;
        entry.iter().try_for_each(|entry| self.compare(call, input, entry))?;
        Ok(entry)
    }

    /// Checks that `call` has recorded `entry`. The input of a single call may contain a timestamp,
    /// so it only gets a warning until a second call shows that they are told apart by their order.
    pub(super) fn compare(
        &mut self,
        call: &Named,
        input: Fingerprint,
        entry: &JournalEntry,
    ) -> Result<(), Halt> {
        let (Named { full, kind, is_repeated }, name) = (call, &entry.name);
        let recorded = entry.identity.fingerprint;
        match input.difference(recorded) {
            None => return Ok(()),
            Some(_) if entry.state == EntryState::Reset => return Ok(()),
            Some(Difference::Type)
                if matches!(entry.kind, EntryKind::Step | EntryKind::Loop)
                    && input.input_only().difference(recorded.input_only()).is_none() =>
            {
                self.warn_of_surroundings(call, [input, recorded]);
                return Ok(());
            }
            Some(Difference::Type) if entry.kind == EntryKind::Child => {
                return Err(diverged(&format!("gave the child `{name}` another type than before")));
            }
            Some(Difference::Type | Difference::Input) => {}
        }
        let second = self.unread.get(&*format!("{full}#2"));
        if *is_repeated || second.is_some_and(|it| it.kind == *kind) {
            return Err(other_input(*kind, full));
        }
        if let Some(uses) = self.scope().uses.get_mut(durable::event_of(full)) {
            uses.mismatched |= 1 << *kind as u16;
        }
        let outcome = match (entry.kind, entry.state) {
            (EntryKind::Step, EntryState::Pending) => {
                "first started, but keeps its idempotency key"
            }
            _ => "was recorded, but does not run again",
        };
        self.warnings.push(format!(
            "the {} `{name}` has another input than when it {outcome}; {INPUT_ADVICE}",
            entry.kind.name()
        ));
        Ok(())
    }

    /// The surroundings can hold the call's item, but just as well the name of a temporary
    /// directory, which then differs for every call. So this never diverges, and warns once for
    /// each difference.
    fn warn_of_surroundings(&mut self, Named { full, kind, .. }: &Named, both: [Fingerprint; 2]) {
        let difference = both.map(|it| it.bits() ^ it.input_only().bits());
        let known = &mut self.other_surroundings;
        if known.len() == SURROUNDINGS_WARNINGS_MAX || known.contains(&difference) {
            return;
        }
        known.push(difference);
        let command = if *kind == EntryKind::Loop { "its command, " } else { "" };
        self.warnings.push(format!(
            "the {} `{full}` may get another call's result, because {command}its exported \
             variables, its directory or its standard input may differ from an earlier attempt; \
             {INPUT_ADVICE}",
            kind.name()
        ));
    }

    /// A function may do something new only after it has read its whole journal.
    pub(super) fn check_all_read(&self, action: &str) -> Result<(), Halt> {
        let Some(JournalEntry { name, kind, .. }) = self.unread.values().next() else {
            return Ok(());
        };
        Err(diverged(&format!("{action} without reaching the recorded {} `{name}`", kind.name())))
    }
}

const INPUT_ADVICE: &str = "take the input from a step, or set `any_input` (`--any-input`) on the \
                            call if the difference does not matter";

pub(super) fn escaped(name: &str) -> Result<Box<str>, Halt> {
    let name = durable::escape_name(name);
    durable::check_name(&name).map_err(|error| misuse(&error))?;
    Ok(name.into())
}

fn other_input(kind: EntryKind, name: &str) -> Halt {
    super::suspended(
        durable::Suspension::Diverged,
        format!(
            "DIVERGED: the code gave the {} `{name}` another input than before, and uses that name \
             more than once, so it could get another call's result; {INPUT_ADVICE}",
            kind.name()
        ),
    )
}
