//! Adds the waits of a journal, ends those that are due, and holds a suspended run until one of the
//! entries that it awaits is settled.

use alloc::boxed::Box;
use core::time::Duration;

use bytes::Bytes;

use super::entries::settle_entry;
use super::history::{append_change, journal_change};
use crate::id::{Slot, Token};
use crate::seeded_bugs::Bug;
use crate::spec::AttemptOutcome;
use crate::spec::durable::{EntryKind, EntryState, JournalEntry, Suspension};
use crate::state::changes::Changes;
use crate::state::rows::durable::{Awaited, Wait};
use crate::state::rows::record::Phase;
use crate::state::{JournalAction, JournalChange, State};
use crate::time::Timestamp;

pub(super) fn add_wait(state: &mut State, slot: Slot, entry: &JournalEntry, token: Token) {
    let JournalEntry { name, kind, after_ms, .. } = entry.clone();
    let due: Option<Timestamp> = after_ms.map(|ms| state.meta.at + Duration::from_millis(ms));
    let row = journal_change(state, slot, JournalAction::Waiting, Some(token));
    append_change(state, JournalChange { name: name.clone(), kind: Some(kind), due, ..row });
    state.edit(slot).journal(|journal| journal.add_wait(Wait { name, kind, due }));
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

/// How an attempt has ended, after which its run gets another one.
#[derive(Clone, Copy)]
pub(in crate::state) struct RetriedAttempt<'a> {
    pub(in crate::state) token: Token,
    pub(in crate::state) outcome: AttemptOutcome,
    /// The attempt's error, within its size limit.
    pub(in crate::state) error: &'a str,
    pub(in crate::state) suspension: Option<Suspension<&'a str>>,
}

/// Records how an attempt ended, if its run is durable.
pub(in crate::state) fn record_suspension(
    state: &mut State,
    slot: Slot,
    attempt: RetriedAttempt<'_>,
) {
    let RetriedAttempt { token, outcome, error, suspension } = attempt;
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
