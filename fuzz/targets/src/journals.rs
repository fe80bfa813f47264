//! Generates durable tasks, journal writes, suspensions and events from fuzzer bytes, including
//! ones that no correct worker sends.

use arbitrary::{Arbitrary as _, Result, Unstructured};
use bytes::Bytes;
use dtask_core::id::{RunNumber, Token};
use dtask_core::journal::{
    EntryKind, EntryState, JournalChanges, JournalEntry, JournalError, JournalWrite,
    JournalWritten, Suspension,
};
use dtask_core::spec::{AttemptOutcome, Profile};
use dtask_core::state::{Command, SendEvent, State};

use crate::commands::{key, record, word};
use crate::conditions;

/// Full names that collide, repeat, and lie inside or just outside the loop `a`.
const NAMES: [&str; 7] = ["a", "b", "a#2", "a/1/b", "a/2", "a0", ""];

/// A profile with any conditions, which is usually durable.
pub(crate) fn profile(u: &mut Unstructured<'_>) -> Result<Profile> {
    let profile =
        if u.ratio(1, 3)? { conditions::profile(u)? } else { crate::commands::profile(u)? };
    let mut more = profile.conditions().clone();
    more.needs.durable = u.ratio(7, 8)?;
    Ok(Profile { conditions: more.boxed(), ..profile })
}

/// A command of a durable run, or any other one.
pub(crate) fn command<'a>(
    u: &mut Unstructured<'_>,
    state: &State,
    table: &'a [u8],
) -> Result<Command<'a>> {
    let open: Vec<Token> = state.open_attempts().take(4).map(|open| open.token).collect();
    Ok(match u.int_in_range(0..=5)? {
        0 | 1 if !open.is_empty() => {
            let token = *u.choose(&open)?;
            Command::Write(Box::new(write(u, token)?))
        }
        2 => Command::SendEvent(SendEvent {
            target: record(u, state)?,
            run: u.ratio(1, 4)?.then_some(RunNumber(u.int_in_range(0..=3)?)),
            name: word(u)?,
            value: word(u)?.as_bytes(),
            if_waiting: u.ratio(1, 4)?,
            key: key(u)?,
        }),
        _ => {
            let mut command = conditions::command(u, state, table)?;
            if let Command::Close(close) = &mut command
                && bool::arbitrary(u)?
            {
                (close.outcome, close.suspension) =
                    (AttemptOutcome::Interrupted, Some(suspension(u)?));
            }
            command
        }
    })
}

pub(crate) fn suspension(u: &mut Unstructured<'_>) -> Result<Suspension<&'static str>> {
    let awaits = ["a", "b", "a/1/b", "a\nb", ""].map(Suspension::Awaits);
    Ok(if u.ratio(1, 4)? { Suspension::Diverged } else { *u.choose(&awaits)? })
}

pub(crate) fn write(u: &mut Unstructured<'_>, token: Token) -> Result<JournalWrite> {
    Ok(JournalWrite { token, sequence: sequence(u)?, changes: changes(u)? })
}

pub(crate) fn written(u: &mut Unstructured<'_>, token: Token) -> Result<JournalWritten> {
    let result = if u.ratio(1, 4)? { Err(JournalError::malformed()) } else { Ok(entries(u)?) };
    Ok(JournalWritten { token, sequence: sequence(u)?, result })
}

pub(crate) fn changes(u: &mut Unstructured<'_>) -> Result<JournalChanges> {
    Ok(JournalChanges {
        tasks: Vec::new(),
        forget: u.ratio(1, 6)?.then(|| "a".into()),
        entries: entries(u)?,
    })
}

fn sequence(u: &mut Unstructured<'_>) -> Result<u64> {
    u.choose(&[1, 1, 1, 2, 2, 3, 0, u64::MAX]).copied()
}

fn entries(u: &mut Unstructured<'_>) -> Result<Vec<JournalEntry>> {
    (0..*u.choose(&[1, 1, 2, 0])?).map(|_| entry(u)).collect()
}

/// An entry whose fields usually suit its kind.
fn entry(u: &mut Unstructured<'_>) -> Result<JournalEntry> {
    let (name, kind) = (*u.choose(&NAMES)?, *u.choose(&EntryKind::ALL)?);
    let is_wait = matches!(kind, EntryKind::Timer | EntryKind::Event) != u.ratio(1, 16)?;
    if is_wait {
        let after_ms = *u.choose(&[Some(20_000), Some(200_000), Some(0), None, Some(u64::MAX)])?;
        let entry = JournalEntry::new(name, kind, EntryState::Pending, Bytes::new());
        return Ok(JournalEntry { after_ms, ..entry });
    }
    let state = if u.ratio(1, 4)? { *u.choose(&EntryState::ALL)? } else { EntryState::Succeeded };
    Ok(JournalEntry::new(name, kind, state, word(u)?.into()))
}
