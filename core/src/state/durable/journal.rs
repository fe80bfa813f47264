//! Changes the journals of durable runs (P19): an attempt writes entries, a timer or an event
//! settles them, and a suspended run is held until then.

use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::vec::Vec;
use core::time::Duration;

use bytes::Bytes;

use super::children::add_child;
use super::children::cancel_children;
use super::started::report_started;
use super::started::report_used_key;
use super::{fit, started};
use crate::id::{RecordRef, RunNumber, Slot, Token};
use crate::invariant::Assume;
use crate::limits;
use crate::member::LEVEL_4;
use crate::seeded_bugs::Bug;
use crate::spec::AttemptOutcome;
use crate::spec::durable::child;
use crate::spec::durable::{
    self, EntryKind, EntryState, Identity, JournalChanges, JournalEntry, JournalWrite, StartedStep,
    Suspension, entry_bytes, event_of, is_below,
};
use crate::state::changes::Changes;
use crate::state::command::durable::copy;
use crate::state::command::durable::copy::CopiedRow;
use crate::state::rows::appended::AppendedRow;
use crate::state::rows::durable::{Awaited, Journal, Undo, Wait};
use crate::state::rows::record::{Phase, flag};
use crate::state::{Applied, JournalAction, JournalChange, Refusal, SendEvent, State};
use crate::time::Timestamp;

/// Applies an attempt's write, whole or not at all.
pub(in crate::state) fn write_journal(
    state: &mut State,
    write: &JournalWrite,
    changes: &mut Changes,
) -> Result<Applied, Refusal> {
    let &JournalWrite { token, sequence, changes: ref new } = write;
    // Upholds S12: a worker that has lost its lease cannot change its successor's journal.
    let slot = state.attempts.open(token.0).ok_or(Refusal::StaleToken)?.slot;
    if !state.records.is_durable(slot) {
        return Err(Refusal::NotDurable);
    }
    let empty = Journal::default();
    let journal = state.records.journal(slot).unwrap_or(&empty);
    let written = if journal.head.written.0 == token.0 { journal.head.written.1 } else { 0 };
    if (1..=written).contains(&sequence) {
        return Ok(Applied::Repeated { live: None });
    }
    if sequence != written + 1 || new.check().is_err() {
        return Err(Refusal::Malformed);
    }
    if let Some(step) = StartedStep::of_write(new).filter(|_| state.meta.level >= LEVEL_4) {
        if let Some(tried) = started::displaced(journal, new, journal.bytes()) {
            record_entry(state, slot, &tried, Some(token));
        }
        state.edit(slot).journal(|Journal { head, .. }| {
            (head.written, head.started) = ((token.0, sequence), Some(Box::new(step)));
        });
        return Ok(Applied::Done);
    }
    let mut tasks = state.tasks_of_write(token, new).or(Err(Refusal::Malformed))?;
    let mut releases = new.entries.iter().filter_map(|entry| released_call(state, entry));
    if releases.any(|call| journal.newest_undo(call).is_none()) {
        return Err(Refusal::UnknownUndo);
    }
    let bytes = fit::check_write(journal, new, &tasks)?;
    if bytes > journal.bytes() {
        check_journal_memory(state, slot, 2 * limits::JOURNALS_BYTES_MAX)?;
    }
    if new.entries.iter().any(|entry| entry.kind == EntryKind::Child) {
        state.check_live_task_limit()?;
        state.check_record_limit()?;
    }
    let started = started::after_write(journal, new);
    if let Some(tried) = started::displaced(journal, new, bytes) {
        record_entry(state, slot, &tried, Some(token));
    }
    report_used_key(state, slot, new, token);
    state.edit(slot).journal(|Journal { head, .. }| {
        (head.written, head.started) = ((token.0, sequence), started);
    });
    if let Some(scope) = &new.forget {
        forget_entries(state, slot, scope, Some(token));
    }
    for entry in &new.entries {
        match (entry.kind, tasks.get_mut(entry.task as usize)) {
            (EntryKind::Child, Some(task)) => {
                task.payload = entry.value.clone();
                add_child(state, slot, entry, task, token, changes);
            }
            (EntryKind::Undo, Some(task)) => {
                let value = child::encode_with_payload(task, &entry.value);
                record_entry(state, slot, &JournalEntry { value, ..entry.clone() }, Some(token));
            }
            _ if entry.is_wait() => add_wait(state, slot, entry, token),
            _ => record_entry(state, slot, entry, Some(token)),
        }
    }
    take_early_events(state, slot, new, changes);
    if !new.entries.is_empty() {
        reset_retries(state, slot);
    }
    end_due_waits(state, slot, changes);
    state.set_alarm(slot);
    Ok(Applied::Done)
}

fn released_call<'a>(state: &State, entry: &'a JournalEntry) -> Option<&'a str> {
    entry.released_call().filter(|_| state.meta.level >= LEVEL_4)
}

/// Gives the new run of a retry the entries that it reuses (P19.8).
pub(in crate::state) fn copy_journal(state: &mut State, slot: Slot, copy: &[u8]) {
    if copy.is_empty() || !state.records.is_durable(slot) {
        return;
    }
    let mut value = Bytes::new();
    for row in copy::read(copy).ok().assume("a retry's journal was checked").unwrap_or_default() {
        match row {
            CopiedRow::Entry(entry) => record_entry(state, slot, &entry, None),
            CopiedRow::Forget(scope) => forget_entries(state, slot, &scope, None),
            CopiedRow::Event { name, value } => buffer_event(state, slot, &name, value),
            CopiedRow::Started(step) => {
                state.edit(slot).journal(|journal| journal.head.started = Some(Box::new(step)));
                report_started(state, slot, None);
            }
            CopiedRow::KeyRun(run) => {
                state.edit(slot).journal(|journal| journal.head.key_run = Some(run));
                value = run.to_string().into();
            }
        }
    }
    let row = journal_change(state, slot, JournalAction::Copied, None);
    append_change(state, JournalChange { value, ..row });
}

/// Gives an event to a run. Upholds S120: one command either settles a wait with the event or
/// buffers it, and a wait takes a buffered event in the command that adds the wait.
pub(in crate::state) fn send_event(
    state: &mut State,
    event: &SendEvent<'_>,
    changes: &mut Changes,
) -> Result<Applied, Refusal> {
    let &SendEvent { target, run, name, value, if_waiting, key } = event;
    if let Some(answer) = state.repeated_request(key) {
        return answer;
    }
    if durable::check_name(name).is_err() || value.len() > limits::EVENT_BYTES_MAX {
        return Err(Refusal::Malformed);
    }
    let slot = receiver(state, target, run)?;
    let empty = Journal::default();
    let journal = state.records.journal(slot).unwrap_or(&empty);
    // A wait whose time has passed times out, even if its alarm has not run yet.
    let is_in_time = |wait: &Wait| wait.due.is_none_or(|due| due > state.meta.at);
    let wait = journal.waits().iter().find(|wait| {
        wait.kind == EntryKind::Event
            && event_of(&wait.name) == name
            && is_in_time(wait)
            && journal.race_of(&wait.name).is_none_or(is_in_time)
    });
    let (delivered, value) = (wait.is_some(), Bytes::copy_from_slice(value));
    if let Some(wait) = wait {
        if journal.bytes() + value.len() > limits::JOURNAL_BYTES_MAX {
            return Err(Refusal::JournalFull);
        }
        check_journal_memory(state, slot, 2 * limits::JOURNALS_BYTES_MAX)?;
        let entry = JournalEntry::new(&*wait.name, wait.kind, EntryState::Succeeded, value);
        settle_entry(state, slot, &entry, changes);
        if !Bug::EventDoesNotWakeRun.is_on() {
            release_suspended(state, slot, changes);
        }
    } else {
        let (count, bytes) = journal.buffered();
        if if_waiting {
            return Err(Refusal::NotWaiting);
        } else if count >= limits::BUFFERED_EVENTS_MAX
            || bytes + entry_bytes(name, &value) > limits::BUFFERED_EVENT_BYTES_MAX
        {
            return Err(Refusal::EventsFull);
        }
        check_journal_memory(state, slot, limits::JOURNALS_BYTES_MAX)?;
        buffer_event(state, slot, name, value);
    }
    state.remember_request(key);
    Ok(Applied::EventSent { delivered })
}

fn buffer_event(state: &mut State, slot: Slot, name: &str, value: Bytes) {
    state.edit(slot).journal(|journal| journal.buffer_event(name, &value));
    let row = journal_change(state, slot, JournalAction::Buffered, None);
    let (name, kind) = (name.into(), Some(EntryKind::Event));
    append_change(state, JournalChange { name, kind, value, ..row });
}

/// Settles the waits whose time has come, and lets their run continue.
pub(in crate::state) fn end_due_waits(state: &mut State, slot: Slot, changes: &mut Changes) {
    let early = Duration::from_secs(Bug::WaitEndsEarly.is_on().into());
    let until = state.meta.at + early;
    let is_due = |wait: &&Wait| wait.due.is_some_and(|due| due <= until);
    while let Some(wait) = state.records.journal(slot).and_then(|it| it.waits().iter().find(is_due))
    {
        let is_timer = wait.kind == EntryKind::Timer;
        let outcome = if is_timer { EntryState::Succeeded } else { EntryState::TimedOut };
        let entry = JournalEntry::new(&*wait.name, wait.kind, outcome, Bytes::new());
        settle_entry(state, slot, &entry, changes);
        release_suspended(state, slot, changes);
    }
}

/// Records how an attempt ended, if its run is durable and gets another one. `error` is the
/// attempt's, within its limit.
pub(in crate::state) fn record_suspension(
    state: &mut State,
    (slot, token): (Slot, Token),
    (outcome, error): (AttemptOutcome, &str),
    suspension: Option<Suspension<&str>>,
) {
    if !state.records.is_durable(slot) {
        return;
    }
    let hold = state.records.suspension_hold(slot, suspension);
    let is_diverged = suspension == Some(Suspension::Diverged);
    state.edit(slot).journal(|journal| {
        let head = &mut journal.head;
        head.awaits = match suspension {
            Some(Suspension::Awaits(names)) if hold.is_some() => names.into(),
            Some(_) | None => Box::default(),
        };
        head.diverged = match error {
            _ if !is_diverged => Box::default(),
            "" => crate::stored_text::DIVERGED.into(),
            error => error.into(),
        };
        head.suspensions = head.suspensions.saturating_add(hold.is_some().into());
        let is_requeued = outcome == AttemptOutcome::Interrupted;
        head.interruptions = head.interruptions.saturating_add(is_requeued.into());
    });
    if let Some(Awaited { name, kind, .. }) = hold {
        let row = journal_change(state, slot, JournalAction::Suspended, Some(token));
        append_change(state, JournalChange { name: name.into(), kind: Some(kind), ..row });
    } else if is_diverged {
        let row = journal_change(state, slot, JournalAction::Diverged, Some(token));
        let value = Bytes::copy_from_slice(error.as_bytes());
        append_change(state, JournalChange { value, ..row });
    }
}

/// The unfinished run of a task that receives an event.
fn receiver(state: &State, task: RecordRef, run: Option<RunNumber>) -> Result<Slot, Refusal> {
    let (slot, phase, flags) = state.locate(task)?;
    if flags & flag::RUN != 0 {
        return Err(Refusal::Malformed);
    } else if matches!(phase, Phase::Done(_)) {
        return Err(Refusal::Terminal);
    }
    let runs = match run {
        Some(run) => Vec::from_iter(state.live_run(task, run).map(|run| run.slot)),
        None => state.records.unfinished_slots(slot),
    };
    match runs[..] {
        [run] if state.records.ending(run).is_some() => Err(Refusal::NoUnfinishedRun),
        [run] if state.records.is_durable(run) => Ok(run),
        [] if state.records.is_durable(slot) => Err(Refusal::NoUnfinishedRun),
        [] | [_] => Err(Refusal::NotDurable),
        _ => Err(Refusal::SeveralRuns),
    }
}

/// Refuses to let a journal grow once all journals take `max` bytes, or its namespace is full.
pub(super) fn check_journal_memory(state: &State, slot: Slot, max: u64) -> Result<(), Refusal> {
    if state.records.all_conditions().journals_cost() >= max {
        return Err(Refusal::JournalsFull);
    }
    if state.is_at_hard_quota(slot) { Err(Refusal::NamespaceFull) } else { Ok(()) }
}

fn add_wait(state: &mut State, slot: Slot, entry: &JournalEntry, token: Token) {
    let JournalEntry { name, kind, after_ms, .. } = entry.clone();
    let due: Option<Timestamp> = after_ms.map(|ms| state.meta.at + Duration::from_millis(ms));
    let row = journal_change(state, slot, JournalAction::Waiting, Some(token));
    append_change(state, JournalChange { name: name.clone(), kind: Some(kind), due, ..row });
    state.edit(slot).journal(|journal| journal.add_wait(Wait { name, kind, due }));
}

/// Gives buffered events to the waits of a write. In a race, the oldest event wins.
fn take_early_events(state: &mut State, slot: Slot, new: &JournalChanges, changes: &mut Changes) {
    let waits = new.entries.iter().filter(|it| it.kind == EntryKind::Event);
    let waits = Vec::from_iter(waits.map(|it| &*it.name));
    while !waits.is_empty()
        && !Bug::EarlyEventIgnored.is_on()
        && let Some(entry) = state.edit(slot).journal(|it| it.take_event(&waits)).flatten()
    {
        settle_entry(state, slot, &entry, changes);
    }
}

fn forget_entries(state: &mut State, slot: Slot, scope: &str, token: Option<Token>) {
    state.edit(slot).journal(|journal| {
        journal.forget(scope);
        journal.head.suspensions = 0;
    });
    let row = journal_change(state, slot, JournalAction::Forgotten, token);
    append_change(state, JournalChange { name: scope.into(), kind: Some(EntryKind::Loop), ..row });
}

/// Settles a pending entry, and decides the race that it belongs to (P19.6). Upholds S124: the
/// losing waits end in the same command, so none of them can take an event.
pub(in crate::state) fn settle_entry(
    state: &mut State,
    slot: Slot,
    entry: &JournalEntry,
    changes: &mut Changes,
) {
    let identity = state.records.journal(slot).map(|it| it.identity_of(&entry.name));
    record_entry(state, slot, &entry.clone().with_identity(identity.unwrap_or_default()), None);
    let Some(journal) = state.records.journal(slot) else { return };
    if entry.kind == EntryKind::First {
        let waits = journal.waits().iter().filter(|wait| is_below(&wait.name, &entry.name));
        let waits = Vec::from_iter(waits.filter(|_| !Bug::RaceKeepsLosingWait.is_on()).cloned());
        let children = Vec::from_iter(journal.children_below(&entry.name).map(|(_, it)| it));
        for Wait { name, kind, .. } in waits {
            let lost = JournalEntry::new(name, kind, EntryState::Cancelled, Bytes::new());
            record_entry(state, slot, &lost, None);
        }
        cancel_children(state, children, changes);
    } else if let Some(race) = journal.race_of(&entry.name) {
        let key = Bytes::copy_from_slice(&entry.name.as_bytes()[race.name.len() + 1..]);
        let won = JournalEntry::new(&*race.name, race.kind, EntryState::Succeeded, key);
        settle_entry(state, slot, &won, changes);
    }
}

/// Stores a settled entry, and its row for history. The value of an undo is its encoded task.
fn record_entry(state: &mut State, slot: Slot, entry: &JournalEntry, token: Option<Token>) {
    let mut entry = at_own_level(state, entry.clone());
    let JournalEntry { kind, state: outcome, identity, .. } = entry;
    let row = journal_change(state, slot, JournalAction::of(outcome), token);
    // A release names its undo, so that a retry and a restore know which one it was.
    if let Some(call) = released_call(state, &entry) {
        let undo = state.edit(slot).journal(|journal| journal.release_undo(call)).flatten();
        entry.value = undo.map_or_else(Bytes::new, |undo| undo.name.into_string().into());
    }
    state.edit(slot).journal(|journal| {
        if kind == EntryKind::Undo {
            journal.push_undo(Undo { name: entry.name.clone(), task: (*entry.value).into() });
            journal.settle(
                &JournalEntry::new(&*entry.name, kind, outcome, Bytes::new())
                    .with_identity(identity),
            );
        } else {
            journal.settle(&entry);
        }
        journal.head.interruptions = 0;
    });
    let JournalEntry { name, value, error_class, .. } = entry;
    append_change(
        state,
        JournalChange { name, kind: Some(kind), value, error_class, identity, ..row },
    );
}

/// A restore can take an entry from history that was written at a higher feature level.
pub(in crate::state) fn at_own_level(state: &State, entry: JournalEntry) -> JournalEntry {
    if state.meta.level >= LEVEL_4 {
        entry
    } else {
        entry.with_error_class("").with_identity(Identity::default())
    }
}

/// Gives a run that has made progress all its retries again (P19.5).
fn reset_retries(state: &mut State, slot: Slot) {
    state.edit(slot).journal(|journal| {
        (journal.head.interruptions, journal.head.diverged) = (0, Box::default());
    });
    if state.records.require(slot).is_some_and(|run| run.failures > 0) {
        state.touch_run(slot);
        state.edit(slot).record(|run| run.failures = 0);
    }
    if state.records.conditions(slot).is_some_and(|it| it.head.lost > 0) {
        state.edit(slot).conditions_head(|head| head.lost = 0);
    }
}

/// Queues a held run, unless something still holds it.
pub(in crate::state) fn release_suspended(state: &mut State, slot: Slot, changes: &mut Changes) {
    if let Some(run) = state.records.require(slot)
        && run.phase == Phase::Held
        && state.records.hold_of(slot, run).is_none()
    {
        state.touch_run(slot);
        state.admit(slot, None, changes);
    }
}

/// A change of this run's journal, without an entry.
pub(in crate::state) fn journal_change(
    state: &State,
    slot: Slot,
    action: JournalAction,
    token: Option<Token>,
) -> JournalChange {
    let parent = state.records.parent_of(slot);
    let task = parent.unwrap_or_else(|| state.records.reference(slot));
    let run = parent.and_then(|_| state.records.require(slot));
    let is_first = state.meta.level >= LEVEL_4
        && (action.state().is_some() || action == JournalAction::Started && token.is_some())
        && state.records.journal(slot).is_none_or(|it| it.len() == 0 && it.head.ending.is_none());
    JournalChange {
        payload_hash: is_first.then(|| JournalChange::hash_payload(state.records.payload_of(slot))),
        identity: Identity::default(),
        error_class: Box::default(),
        at: state.meta.at,
        task_id: state.id_of(task).unwrap_or_default().into(),
        incarnation: task.serial.0,
        run: run.map_or(RunNumber(1), |run| run.body.run_head().number),
        token,
        name: Box::default(),
        kind: None,
        action,
        due: None,
        value: Bytes::new(),
    }
}

pub(in crate::state) fn append_change(state: &mut State, change: JournalChange) {
    state.append_row(AppendedRow::Journal(Box::new(change)));
}
