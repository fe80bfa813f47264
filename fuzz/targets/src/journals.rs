//! Generates durable tasks, journal writes, children, suspensions, events and reused journals from
//! fuzzer bytes, including ones that no correct worker sends.

use arbitrary::{Arbitrary as _, Result, Unstructured};
use bytes::Bytes;
use dtask_core::id::{RunNumber, Token};
use dtask_core::spec::durable::child;
use dtask_core::spec::durable::{
    Committed, EntryKind, EntryState, Fingerprint, JournalChanges, JournalEntry, JournalError,
    JournalWrite, JournalWritten, Suspension,
};
use dtask_core::spec::workflows::steps::StepTask;
use dtask_core::spec::{AttemptOutcome, Profile};
use dtask_core::state::{
    Command, CopyTarget, JournalCopy, OriginalRun, Repeat, RerunKind, SendEvent, State,
};

use crate::commands::{key, record, word};
use crate::conditions;

/// Full names that collide, repeat, and lie inside or just outside the loop, map or race `a`.
const NAMES: [&str; 8] = ["a", "b", "a#2", "a/1/b", "a/2", "a/b", "a0", ""];

/// A profile with any conditions, which is usually durable.
pub(crate) fn profile(u: &mut Unstructured<'_>) -> Result<Profile> {
    let profile =
        if u.ratio(1, 3)? { conditions::profile(u)? } else { crate::commands::profile(u)? };
    let mut more = profile.conditions().clone();
    // The API refuses a durable workflow or broadcast, and no worker could write its journal.
    more.needs.durable = u.ratio(7, 8)? && !profile.has_steps();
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

/// Makes a retry reuse `journal`.
pub(crate) fn reuse<'a>(command: &mut Command<'a>, state: &State, journal: &'a [u8]) {
    let Command::Trigger { target, rerun } = command else { return };
    let Some(task) = state.task_brief(*target) else { return };
    let run = match rerun.kind {
        RerunKind::Trigger => return,
        RerunKind::RetryLatest => RunNumber(task.runs_count),
        RerunKind::Retry(run) => run,
    };
    let (scheduled_for, revision) = (task.created_at, task.revision);
    rerun.original = Some(OriginalRun {
        run,
        scheduled_for,
        moved_from: None,
        payload: None,
        revision,
        journal,
    });
}

pub(crate) fn suspension(u: &mut Unstructured<'_>) -> Result<Suspension<&'static str>> {
    let awaits = ["a", "b", "a/1/b", "a\nb", ""].map(Suspension::Awaits);
    Ok(if u.ratio(1, 4)? { Suspension::Diverged } else { *u.choose(&awaits)? })
}

pub(crate) fn write(u: &mut Unstructured<'_>, token: Token) -> Result<JournalWrite> {
    Ok(JournalWrite { token, sequence: sequence(u)?, changes: changes(u)? })
}

pub(crate) fn written(u: &mut Unstructured<'_>, token: Token) -> Result<JournalWritten> {
    let result = if u.ratio(1, 4)? {
        Err(JournalError::malformed())
    } else {
        Ok(Committed { waits: entries(u)?, ..Committed::default() })
    };
    Ok(JournalWritten { token, sequence: sequence(u)?, result })
}

pub(crate) fn changes(u: &mut Unstructured<'_>) -> Result<JournalChanges> {
    let (forget, entries) = (u.ratio(1, 6)?.then(|| "a".into()), entries(u)?);
    let has_task = entries.iter().any(JournalEntry::has_task) != u.ratio(1, 16)?;
    Ok(JournalChanges { forget, entries, tasks: Vec::from_iter(has_task.then_some(task(u)?)) })
}

/// The definition of a child or a compensation, which is usually valid.
fn task(u: &mut Unstructured<'_>) -> Result<Bytes> {
    let (priority, profile) = (u.int_in_range(0..=10)?, profile(u)?);
    let task = StepTask { priority, profile, payload: Bytes::new(), reused_result: None };
    let encoded = child::encode_with_payload(&task, b"");
    Ok(match u.int_in_range(0..=15)? {
        14 => child::encode(Err("it is invalid")),
        15 => encoded.slice(..u.choose_index(encoded.len())?),
        _ => encoded,
    })
}

/// The entries that a retry reuses, selected from the rows of any runs and sometimes cut short.
pub(crate) fn reused(u: &mut Unstructured<'_>, state: &State) -> Result<Bytes> {
    let mut copy = JournalCopy::new(
        u.ratio(1, 3)?.then_some(*u.choose(&NAMES)?).map_or(Repeat::Failed, Repeat::From),
    );
    state.journal_changes_after(0).for_each(|(_, row)| copy.add(row));
    let target = CopyTarget {
        is_latest: true,
        key_run: u.ratio(1, 2)?.then_some(RunNumber(1)),
        payload: None,
    };
    let encoded = copy.finish(target).unwrap_or_default();
    Ok(encoded.slice(..encoded.len().saturating_sub(u.ratio(1, 8)?.into())))
}

fn sequence(u: &mut Unstructured<'_>) -> Result<u64> {
    u.choose(&[1, 1, 1, 2, 2, 3, 0, u64::MAX]).copied()
}

fn entries(u: &mut Unstructured<'_>) -> Result<Vec<JournalEntry>> {
    (0..*u.choose(&[1, 1, 2, 3, 0])?).map(|_| entry(u)).collect()
}

/// An entry whose fields usually suit its kind.
fn entry(u: &mut Unstructured<'_>) -> Result<JournalEntry> {
    let (name, kind) = (*u.choose(&NAMES)?, *u.choose(&EntryKind::ALL)?);
    let is_wait =
        matches!(kind, EntryKind::Timer | EntryKind::Event | EntryKind::First) != u.ratio(1, 16)?;
    if is_wait {
        let after_ms = *u.choose(&[Some(20_000), Some(200_000), Some(0), None, Some(u64::MAX)])?;
        let entry = JournalEntry::new(name, kind, EntryState::Pending, Bytes::new());
        return Ok(JournalEntry { after_ms, ..entry });
    }
    let usual = if kind == EntryKind::Child { EntryState::Pending } else { EntryState::Succeeded };
    let state = if u.ratio(1, 4)? { *u.choose(&EntryState::ALL)? } else { usual };
    Ok(JournalEntry {
        task: u.ratio(1, 16)?.into(),
        ..JournalEntry::new(name, kind, state, word(u)?.into())
            .with_fingerprint(Fingerprint::from_bits(u.ratio(1, 4)?.into()))
    })
}
