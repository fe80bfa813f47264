//! Models the journals of durable runs from P19: their entries (S118, S119), their events (S120)
//! and the suspensions that hold a run (L22). Each change predicts its row in history.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dtask_core::frame::Assignment;
use dtask_core::id::{RunNumber, Token};
use dtask_core::journal::{
    EntryKind, EntryState, JournalEntry, JournalWrite, JournalWritten, Suspension,
};
use dtask_core::spec::AttemptOutcome;
use dtask_core::state::view::{WaitCode, WaitView};
use dtask_core::state::{Applied, Close, JournalAction, JournalChange, Refusal, SendEvent, State};
use dtask_core::time::Timestamp;
use xxhash_rust::xxh3::xxh3_64;

use super::{Ledger, LedgerEvent, LedgerRecord, RequestContent};
use crate::check::leader::mentions;
use crate::check::{Verdict, Violation, hold};

/// The journal of one run.
#[derive(Clone, Debug, Default)]
pub(super) struct JournalModel {
    /// Every entry that was ever added, also if it is forgotten.
    entries: BTreeMap<Box<str>, JournalEntry>,
    /// The names of the entries that are not forgotten.
    kept: Vec<Box<str>>,
    /// The pending entries and their ends, oldest first.
    waits: Vec<(Box<str>, Option<Timestamp>)>,
    /// The names and values of the buffered events, oldest first.
    events: Vec<(Box<str>, Bytes)>,
    /// The entries that were pending when the latest attempt opened.
    pending_at_open: Vec<Box<str>>,
    /// The entry that the latest attempt awaited. Simulated functions await one at a time.
    awaits: Option<Box<str>>,
    /// The error of the latest attempt, if it diverged.
    diverged: Option<Box<str>>,
    /// The interrupted attempts since an entry was added or settled.
    interruptions: u32,
}

/// The history rows of all journals.
#[derive(Clone, Debug, Default)]
pub(super) struct JournalRows {
    /// The rows that the current log entry must produce.
    expected: Vec<JournalChange>,
    /// All rows, by change number.
    rows: BTreeMap<u64, JournalChange>,
}

/// The event that a wait with this full name takes.
fn event_name(entry: &str) -> &str {
    entry.split('/').next_back().and_then(|own| own.split('#').next()).unwrap_or(entry)
}

impl JournalModel {
    pub(super) fn on_open(&mut self) {
        self.pending_at_open = self.waits.iter().map(|(name, _)| name.clone()).collect();
    }

    fn wait(&self, name: &str) -> Option<&(Box<str>, Option<Timestamp>)> {
        self.waits.iter().find(|(own, _)| **own == *name)
    }

    /// When the first pending entry ends.
    pub(super) fn first_due(&self) -> Option<Timestamp> {
        self.waits.iter().filter_map(|(_, due)| *due).min()
    }

    /// How many requeues the backoff after the interrupted attempt `close` stands for (P19.5). A
    /// suspension has no backoff, and a divergence starts with the first one that is not 0.
    pub(super) fn requeues(&self, close: &Close<'_>) -> u32 {
        match close.suspension {
            Some(Suspension::Awaits(name)) if self.wait(name).is_some() => 0,
            Some(Suspension::Diverged) => self.interruptions + 4,
            Some(Suspension::Awaits(_)) | None => self.interruptions + 1,
        }
    }
}

impl LedgerRecord {
    pub fn is_durable(&self) -> bool {
        self.profile.conditions().needs.durable
    }

    /// The entry that the run has recorded under this full name, even if it is forgotten.
    pub fn recorded(&self, name: &str) -> Option<&JournalEntry> {
        self.flow.journal.entries.get(name)
    }

    /// Whether the latest attempt ended at a wait, which may be over by now.
    pub const fn was_suspended(&self) -> bool {
        self.flow.journal.awaits.is_some()
    }

    /// The code, the name and the end of the wait that holds the run (P19.2).
    pub(super) fn suspension(&self) -> Option<(WaitCode, &str, Option<Timestamp>)> {
        let journal = &self.flow.journal;
        let (name, due) = journal.wait(journal.awaits.as_deref()?)?;
        Some(match journal.entries[name].kind {
            EntryKind::Timer => (WaitCode::Sleep, name, *due),
            _ => (WaitCode::Event, event_name(name), *due),
        })
    }

    pub(super) fn divergence(&self) -> Option<&str> {
        self.flow.journal.diverged.as_deref()
    }

    /// Whether `wait` describes the wait that holds the run.
    pub(super) fn is_suspended_as(&self, wait: &WaitView) -> bool {
        self.suspension().is_some_and(|(code, name, due)| {
            (code, due) == (wait.code, wait.until) && mentions(&wait.message, name)
        })
    }
}

impl Ledger {
    fn journal(&mut self, run: u64) -> &mut JournalModel {
        &mut self.records.get_mut(&run).expect("the run was looked up before").flow.journal
    }

    /// Expects the history row of a change, and returns it for the remaining fields.
    fn expect_row(
        &mut self,
        run: u64,
        token: Option<Token>,
        action: JournalAction,
        (name, kind): (&str, Option<EntryKind>),
    ) -> &mut JournalChange {
        let (task, number) = self.task_and_number(run);
        self.touched.tasks.insert(task);
        let (task_id, last) = (self.id_of(run), self.journals.expected.len());
        self.journals.expected.push(JournalChange {
            at: self.at,
            task_id,
            incarnation: task,
            run: RunNumber(number),
            token,
            name: name.into(),
            kind,
            action,
            due: None,
            value: Bytes::new(),
        });
        &mut self.journals.expected[last]
    }

    /// Adds an entry to a run's journal, or settles the pending one with its name.
    fn put_entry(&mut self, run: u64, entry: JournalEntry, token: Option<Token>) {
        let due = entry.after_ms.map(|ms| self.at + Duration::from_millis(ms));
        let action = match entry.state {
            EntryState::Pending => JournalAction::Waiting,
            EntryState::Succeeded => JournalAction::Succeeded,
            EntryState::Failed => JournalAction::Failed,
            EntryState::TimedOut => JournalAction::TimedOut,
            EntryState::Cancelled => JournalAction::Cancelled,
            EntryState::Oversized => JournalAction::Oversized,
            EntryState::Reset => JournalAction::Reset,
        };
        let row = self.expect_row(run, token, action, (&entry.name, Some(entry.kind)));
        (row.due, row.value) = (due, entry.value.clone());
        let (journal, name) = (self.journal(run), entry.name.clone());
        journal.interruptions = 0;
        journal.waits.retain(|(own, _)| *own != name);
        journal.waits.extend((entry.state == EntryState::Pending).then(|| (name.clone(), due)));
        let entry = JournalEntry { after_ms: None, ..entry };
        if journal.entries.insert(name.clone(), entry).is_none() {
            journal.kept.push(name);
        }
    }

    /// Ends a wait whose time has come.
    fn expire_wait(&mut self, run: u64, name: &str) {
        let kind = self.journal(run).entries[name].kind;
        let is_timer = kind == EntryKind::Timer;
        let state = if is_timer { EntryState::Succeeded } else { EntryState::TimedOut };
        self.put_entry(run, JournalEntry::new(name, kind, state, Bytes::new()), None);
    }

    fn deliver(&mut self, run: u64, wait: &str, value: Bytes) {
        let entry = JournalEntry::new(wait, EntryKind::Event, EntryState::Succeeded, value);
        self.put_entry(run, entry, None);
    }

    /// S12: a write takes effect exactly if its attempt is open, and only once (P19.1).
    pub(super) fn write_journal(
        &mut self,
        JournalWrite { token, sequence, changes }: &JournalWrite,
        answer: Applied,
    ) -> Result<LedgerEvent, Violation> {
        let open = self.attempts.get_mut(token).filter(|attempt| attempt.outcome.is_none());
        let expected = match &open {
            None => Applied::Refused(Refusal::StaleToken),
            Some(attempt) if *sequence <= attempt.writes => Applied::Repeated { live: None },
            Some(_) => Applied::Done,
        };
        hold!("S12", answer == expected, "write {sequence} of {token} is answered {answer:?}");
        let Some(attempt) = open.filter(|_| expected == Applied::Done) else {
            return Ok(LedgerEvent::WriteRepeated);
        };
        attempt.writes = *sequence;
        let (run, at) = (attempt.serial, self.at);
        if let Some(scope) = &changes.forget {
            let (journal, prefix) = (self.journal(run), format!("{scope}/"));
            journal.kept.retain(|name| !name.starts_with(&prefix));
            journal.waits.retain(|(name, _)| !name.starts_with(&prefix));
            let subject = (&**scope, Some(EntryKind::Loop));
            self.expect_row(run, Some(*token), JournalAction::Forgotten, subject);
        }
        let mut meaning = LedgerEvent::Nothing;
        for entry in &changes.entries {
            let known = self.records[&run].recorded(&entry.name);
            hold!("S119", known.is_none(), "token {token} writes {entry:?} over {known:?}");
            self.put_entry(run, entry.clone(), Some(*token));
            let events = &mut self.journal(run).events;
            let early = events.iter().position(|(name, _)| **name == *event_name(&entry.name));
            if let Some(place) = early.filter(|_| entry.kind == EntryKind::Event) {
                let (_, value) = events.remove(place);
                self.deliver(run, &entry.name, value);
                meaning = LedgerEvent::EarlyEventTaken;
            }
        }
        for (name, due) in self.journal(run).waits.clone() {
            if due.is_some_and(|due| due <= at) {
                self.expire_wait(run, &name);
            }
        }
        self.alerts.on_progress(run);
        // P19.5: only the open attempt still counts.
        self.records.entry(run).and_modify(|run| {
            (run.counted, run.flow.losses, run.flow.journal.diverged) = (1, 0, None);
        });
        Ok(meaning)
    }

    /// The run that gets an event and the wait that takes it, or the reason to refuse it (P19.3).
    pub(super) fn receiver(
        &self,
        event: &SendEvent<'_>,
    ) -> Result<(u64, Option<Box<str>>), Refusal> {
        let task = self.record(event.target.serial.0).ok_or(Refusal::NotFound)?;
        let mut runs = self.unfinished_runs(event.target.serial.0);
        runs.retain(|run| event.run.is_none_or(|it| it.0 == self.task_and_number(*run).1));
        let run = match runs[..] {
            _ if task.done.is_some() => return Err(Refusal::Terminal),
            [run] if self.records[&run].is_durable() => run,
            [] if task.is_durable() => return Err(Refusal::NoUnfinishedRun),
            [] | [_] => return Err(Refusal::NotDurable),
            _ => return Err(Refusal::SeveralRuns),
        };
        let journal = &self.records[&run].flow.journal;
        let wait = journal.waits.iter().find(|(name, due)| {
            journal.entries[name].kind == EntryKind::Event
                && event_name(name) == event.name
                && due.is_none_or(|due| self.at < due)
        });
        if wait.is_none() && event.if_waiting {
            return Err(Refusal::NotWaiting);
        }
        Ok((run, wait.map(|(name, _)| name.clone())))
    }

    /// S120: an accepted event settles the wait for it, and is buffered only if there is none.
    pub(super) fn send_event(
        &mut self,
        event: &SendEvent<'_>,
        answer: Applied,
    ) -> Result<LedgerEvent, Violation> {
        let SendEvent { target, run, name, value, key, if_waiting: _ } = *event;
        if let Some(key) = key {
            let said = RequestContent::Event(
                self.id_of(target.serial.0),
                run,
                name.into(),
                xxh3_64(value),
            );
            let meaning = self.request(self.at, (key.request, key.is_resend), said, answer)?;
            if meaning != LedgerEvent::Nothing {
                return Ok(meaning);
            }
        }
        // S67 has checked the refusals.
        let (Applied::EventSent { delivered }, Ok((run, wait))) = (answer, self.receiver(event))
        else {
            hold!("S120", matches!(answer, Applied::Refused(_)), "{event:?} gets {answer:?}");
            let is_late = answer == Applied::Refused(Refusal::NotWaiting);
            return Ok(if is_late { LedgerEvent::EventNotAwaited } else { LedgerEvent::Nothing });
        };
        hold!("S120", delivered == wait.is_some(), "{event:?} gets {answer:?} beside {wait:?}");
        let value = Bytes::copy_from_slice(value);
        let Some(wait) = wait else {
            self.journal(run).events.push((name.into(), value.clone()));
            let subject = (name, Some(EntryKind::Event));
            self.expect_row(run, None, JournalAction::Buffered, subject).value = value;
            return Ok(LedgerEvent::Nothing);
        };
        self.deliver(run, &wait, value);
        Ok(LedgerEvent::EventDelivered)
    }

    /// Records how an attempt ended, after which its run gets another.
    pub(super) fn suspend(&mut self, run: u64, close: &Close<'_>) {
        let (journal, token) = (self.journal(run), Some(close.token));
        journal.interruptions += u32::from(close.outcome == AttemptOutcome::Interrupted);
        (journal.awaits, journal.diverged) = (None, None);
        match close.suspension {
            Some(Suspension::Awaits(name)) if journal.wait(name).is_some() => {
                journal.awaits = Some(name.into());
                let subject = (name, Some(journal.entries[name].kind));
                self.expect_row(run, token, JournalAction::Suspended, subject);
            }
            Some(Suspension::Diverged) => {
                journal.diverged = Some(close.error.into());
                self.expect_row(run, token, JournalAction::Diverged, ("", None)).value =
                    Bytes::copy_from_slice(close.error.as_bytes());
            }
            Some(Suspension::Awaits(_)) | None => {}
        }
    }

    /// S119 and S120: a log entry changes journals as its commands say. After them it only ends
    /// waits whose time has come. `newest` is the last change number before the entry.
    pub fn s119_journal_rows_match(&mut self, state: &State, newest: u64) -> Verdict {
        let mut count = 0;
        for (number, row) in state.journal_changes_after(newest) {
            if count == self.journals.expected.len() {
                let run = self.run_and_serial(row.incarnation, row.run.0).map(|(_, run)| run);
                let run = run.filter(|run| self.unfinished.contains(run));
                let wait = run.and_then(|run| self.records[&run].flow.journal.wait(&row.name));
                let is_due = wait.and_then(|it| it.1).is_some_and(|due| due <= self.at);
                hold!("S119", is_due, "{row:?} has no cause; the wait is {wait:?}");
                run.filter(|_| is_due).into_iter().for_each(|it| self.expire_wait(it, &row.name));
            }
            self.compare_row(count, Some(row))?;
            self.journals.rows.insert(number, row.clone());
            count += 1;
        }
        self.compare_row(count, None)?;
        self.journals.expected.clear();
        Ok(())
    }

    fn compare_row(&self, place: usize, found: Option<&JournalChange>) -> Verdict {
        let expected = self.journals.expected.get(place);
        let is_event = expected.is_some_and(|it| {
            it.kind == Some(EntryKind::Event)
                && matches!(it.action, JournalAction::Succeeded | JournalAction::Buffered)
        });
        hold!("S120", found == expected || !is_event, "history gets {found:?} for {expected:?}");
        hold!("S119", found == expected || is_event, "history gets {found:?} for {expected:?}");
        Ok(())
    }

    /// The history rows of all journals, ordered by change number.
    pub fn journal_rows(&self) -> impl Iterator<Item = (u64, &JournalChange)> {
        self.journals.rows.iter().map(|(number, row)| (*number, row))
    }

    /// S118: a write is acknowledged only once it is committed (P19.1).
    pub fn s118_write_is_committed(&self, written: &JournalWritten) -> Verdict {
        let committed = self.attempt(written.token).map_or(0, |attempt| attempt.writes);
        let is_true = written.result.is_err() || written.sequence <= committed;
        hold!("S118", is_true, "a worker is told {written:?} after {committed} writes");
        Ok(())
    }

    /// S118: an attempt gets exactly the entries that are not forgotten. Its leader can be behind
    /// the log, and so lack the end of a wait, or the writes of an attempt that it sends again.
    pub(super) fn s118_journal_matches(&self, run: &LedgerRecord, given: &Assignment) -> Verdict {
        let (token, journal) = (given.token, &run.flow.journal);
        let is_right = given.journal.is_some() == run.is_durable();
        hold!("S118", is_right, "token {token} of {} has {:?}", run.id, given.journal);
        let is_current = run.open == Some(token) && self.attempts[&token].writes == 0;
        let Some(entries) = given.journal.as_ref().filter(|_| is_current) else { return Ok(()) };
        let are_given = journal.kept.iter().all(|name| {
            let known = &journal.entries[name];
            let pending = JournalEntry::new(&**name, known.kind, EntryState::Pending, Bytes::new());
            entries.contains(known)
                || journal.pending_at_open.contains(name) && entries.contains(&pending)
        });
        let is_right = entries.len() == journal.kept.len() && are_given;
        hold!("S118", is_right, "token {token} of {} has {entries:?} for {journal:?}", run.id);
        Ok(())
    }
}
