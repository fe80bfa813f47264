//! Models the journals of durable runs from P19: their entries (S118, S119), their events (S120),
//! their races (S124) and the suspensions that hold a run (L22). Each change predicts its row in history.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use dtask_core::frame::Assignment;
use dtask_core::id::{RunNumber, Token};
use dtask_core::spec::durable::child;
use dtask_core::spec::durable::{
    EntryKind, EntryState, JournalEntry, JournalWrite, JournalWritten, Suspension,
};
use dtask_core::spec::{AttemptOutcome, StopReason};
use dtask_core::state::view::{WaitCode, WaitView};
use dtask_core::state::{Applied, Close, JournalAction, Refusal, SendEvent};
use dtask_core::time::Timestamp;
use xxhash_rust::xxh3::xxh3_64;

use super::journal_rows::action_of;
use super::{Ledger, LedgerEvent, LedgerRecord, RequestContent};
use crate::check::leader::mentions;
use crate::check::{Verdict, Violation, hold};

/// The journal of one run.
#[derive(Clone, Debug, Default)]
pub(super) struct JournalModel {
    /// Every entry that was ever added, also if it is forgotten.
    pub(super) entries: BTreeMap<Box<str>, JournalEntry>,
    /// Their names, in the order in which they were added.
    pub(super) order: Vec<Box<str>>,
    /// The names of the entries that are not forgotten.
    kept: Vec<Box<str>>,
    /// The pending entries other than children, and their ends. They belong to one call.
    waits: Vec<(Box<str>, Option<Timestamp>)>,
    /// The names and values of the buffered events, oldest first.
    pub(super) events: Vec<(Box<str>, Bytes)>,
    /// The entries that were pending when the latest attempt opened.
    pending_at_open: Vec<Box<str>>,
    /// The entry that the latest attempt awaited. Simulated functions await one at a time.
    awaits: Option<Box<str>>,
    /// The error of the latest attempt, if it diverged.
    diverged: Option<Box<str>>,
    /// The interrupted attempts since an entry was added or settled.
    interruptions: u32,
    /// The run whose idempotency keys a retry keeps.
    pub(super) key_run: Option<RunNumber>,
    /// The entry that names the started step.
    pub(super) started: Option<JournalEntry>,
    /// The time of the latest write.
    written_at: Option<Timestamp>,
}

/// Whether the entry `name` belongs to the loop, map or race `scope`.
pub(super) fn is_inside(name: &str, scope: &str) -> bool {
    name.starts_with(&format!("{scope}/"))
}

/// The event that a wait with this full name takes.
fn event_name(entry: &str) -> &str {
    entry.split('/').next_back().and_then(|own| own.split('#').next()).unwrap_or(entry)
}

impl JournalModel {
    pub(super) fn on_open(&mut self) {
        self.pending_at_open = self.pending().map(|entry| entry.name.clone()).collect();
    }

    /// Nothing settles the waits of a run that is ending.
    pub(super) fn on_ending(&mut self) {
        (self.waits, self.awaits, self.diverged) = Default::default();
    }

    fn pending(&self) -> impl Iterator<Item = &JournalEntry> {
        let kept = self.kept.iter().map(|name| &self.entries[name]);
        kept.filter(|entry| entry.state == EntryState::Pending)
    }

    /// The kind of the entry `name`, if it holds a run that awaits it. A map or a loop does while one
    /// of its children is pending.
    fn awaited(&self, name: &str) -> Option<EntryKind> {
        let kind = self.entries.get(name).map_or(EntryKind::Child, |entry| entry.kind);
        let holds = |it: &JournalEntry| {
            *it.name == *name || kind != EntryKind::First && is_inside(&it.name, name)
        };
        self.pending().any(holds).then_some(kind)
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
            Some(Suspension::Awaits(name)) if self.awaited(name).is_some() => 0,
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

    pub(super) fn has_entries(&self) -> bool {
        !self.flow.journal.kept.is_empty()
    }

    /// Whether the latest attempt ended at a wait, which may be over by now.
    pub const fn was_suspended(&self) -> bool {
        self.flow.journal.awaits.is_some()
    }

    /// The race in which the entry `name` is a candidate.
    pub(super) fn race_of(&self, name: &str) -> Option<&JournalEntry> {
        self.recorded(name.rsplit_once('/')?.0).filter(|it| it.kind == EntryKind::First)
    }

    /// The code of the wait or the ending that holds the run (P19.2, P19.7).
    pub fn suspension(&self) -> Option<WaitCode> {
        if let Some((code, _)) = self.ending_wait() {
            return Some(code);
        }
        let journal = &self.flow.journal;
        let name = journal.awaits.as_deref()?;
        Some(match journal.awaited(name)? {
            EntryKind::Timer => WaitCode::Sleep,
            EntryKind::Event => WaitCode::Event,
            EntryKind::First if journal.waits.len() > 1 => WaitCode::Event,
            _ => WaitCode::Children,
        })
    }

    pub(super) fn divergence(&self) -> Option<&str> {
        self.flow.journal.diverged.as_deref()
    }
}

impl Ledger {
    pub(super) fn journal(&mut self, run: u64) -> &mut JournalModel {
        &mut self.records.get_mut(&run).expect("the run was looked up before").flow.journal
    }

    /// Whether `wait` describes what holds the run.
    pub(super) fn is_suspended_as(&self, run: &LedgerRecord, wait: &WaitView) -> bool {
        let (journal, says) = (&run.flow.journal, |name: &str| mentions(&wait.message, name));
        let says_task = |task: u64| says(&self.id_of(task));
        let name = journal.awaits.as_deref().unwrap_or_default();
        let mut awaited =
            journal.pending().filter(|it| *it.name == *name || is_inside(&it.name, name));
        let is_named = |entry: &JournalEntry| match entry.kind {
            EntryKind::Child => says(&entry.name) && run.child(&entry.name).is_some_and(says_task),
            EntryKind::Event => says(event_name(&entry.name)),
            EntryKind::Timer => says(&entry.name),
            _ => true,
        };
        let has_names = match (run.ending_wait(), journal.awaited(name)) {
            (Some((_, task)), _) => task.is_none_or(says_task),
            (_, Some(EntryKind::First)) => awaited.all(is_named),
            _ => awaited.any(is_named),
        };
        let due = journal.wait(name).and_then(|(_, due)| *due);
        has_names && (run.suspension(), due) == (Some(wait.code), wait.until)
    }

    /// Adds an entry to a run's journal, or settles the pending one with its name.
    pub(super) fn put_entry(&mut self, run: u64, entry: JournalEntry, token: Option<Token>) {
        let JournalEntry { name, kind, state, mut value, after_ms, error_class, identity, .. } =
            entry;
        if name.contains("#released") {
            let family = self.family(run);
            let newest =
                family.undos.iter().rposition(|(it, _)| event_name(it) == event_name(&name));
            let undo = newest.map(|position| family.undos.remove(position));
            value = undo.as_ref().map_or("no undo", |(it, _)| it).to_owned().into();
            family.released.extend(undo);
        }
        let is_first = !self.records[&run].has_entries();
        let payload_hash = is_first.then(|| self.payload_hash_of(run) >> 1);
        let due = after_ms.map(|ms| self.at + Duration::from_millis(ms));
        let row = self.expect_row(run, token, action_of(state), (&name, Some(kind)));
        (row.due, row.value, row.error_class) = (due, value.clone(), error_class.clone());
        (row.identity, row.payload_hash) = (identity, payload_hash);
        let is_pending = state == EntryState::Pending;
        // Only the row has the task of an undo, and the id of a pending child.
        if kind == EntryKind::Undo {
            self.family(run).undos.push((name.clone(), std::mem::take(&mut value)));
        } else if is_pending {
            value.clear();
        }
        let journal = self.journal(run);
        journal.interruptions = 0;
        journal.waits.retain(|(own, _)| *own != name);
        journal.waits.extend((is_pending && kind != EntryKind::Child).then(|| (name.clone(), due)));
        let entry = JournalEntry::new(&*name, kind, state, value).with_error_class(&error_class);
        if journal.entries.insert(name.clone(), entry.with_identity(identity)).is_none() {
            journal.order.push(name.clone());
            journal.kept.push(name);
        }
    }

    /// Settles a pending entry. S124: the first candidate that is settled wins its race, whose other
    /// candidates are cancelled at once.
    pub(super) fn settle(&mut self, run: u64, entry: JournalEntry) {
        let (name, kind) = (entry.name.clone(), entry.kind);
        let identity = self.records[&run].recorded(&name).map(|it| it.identity);
        self.put_entry(run, entry.with_identity(identity.unwrap_or_default()), None);
        let record = &self.records[&run];
        let race = record.race_of(&name).map(|race| &race.name);
        if let Some(race) = race.filter(|race| record.flow.journal.wait(race).is_some()) {
            let key = Bytes::copy_from_slice(&name.as_bytes()[race.len() + 1..]);
            let won = JournalEntry::new(&**race, EntryKind::First, EntryState::Succeeded, key);
            self.journals.observed.push(LedgerEvent::RaceWon(kind));
            return self.settle(run, won);
        } else if kind != EntryKind::First {
            return;
        }
        let children = record.flow.family.pending.clone();
        for (wait, _) in self.journal(run).waits.clone() {
            let lost =
                JournalEntry::new(wait, EntryKind::Event, EntryState::Cancelled, Bytes::new());
            self.put_entry(run, lost, None);
        }
        // Among alarms, a loser's own deadline can come first, so the rows decide.
        for (_, child) in children.into_iter().filter(|(child, _)| is_inside(child, &name)) {
            if !self.journals.is_in_alarms && !self.records[&child].cancelled {
                self.stop(child, StopReason::Cancelled);
            }
        }
    }

    /// Ends the waits whose time has come.
    pub(super) fn expire_due_waits(&mut self, run: u64) {
        let at = self.at;
        let is_due = |(_, due): &&(Box<str>, Option<Timestamp>)| due.is_some_and(|due| due <= at);
        while let Some((name, _)) = self.journal(run).waits.iter().find(is_due).cloned() {
            let kind = self.journal(run).entries[&name].kind;
            let is_timer = kind == EntryKind::Timer;
            let state = if is_timer { EntryState::Succeeded } else { EntryState::TimedOut };
            self.settle(run, JournalEntry::new(name, kind, state, Bytes::new()));
        }
    }

    fn deliver(&mut self, run: u64, wait: &str, value: Bytes) {
        self.settle(run, JournalEntry::new(wait, EntryKind::Event, EntryState::Succeeded, value));
    }

    /// Gives the oldest buffered event that a wait can take to that wait.
    fn take_early_event(&mut self, run: u64, written: &[JournalEntry]) -> Option<()> {
        let journal = self.journal(run);
        let waits = || written.iter().filter(|it| it.kind == EntryKind::Event);
        let (place, wait) = journal.events.iter().enumerate().find_map(|(place, (event, _))| {
            Some((place, waits().find(|it| *event_name(&it.name) == **event)?))
        })?;
        let (_, value) = journal.events.remove(place);
        self.deliver(run, &wait.name, value);
        Some(())
    }

    pub(super) fn forget(&mut self, run: u64, scope: &str, token: Option<Token>) {
        self.journal(run).kept.retain(|name| !is_inside(name, scope));
        self.expect_row(run, token, JournalAction::Forgotten, (scope, Some(EntryKind::Loop)));
    }

    /// S12: a write takes effect exactly if its attempt is open, and only once (P19.1).
    pub(super) fn write_journal(
        &mut self,
        JournalWrite { token, sequence, changes }: &JournalWrite,
        answer: Applied,
    ) -> Result<LedgerEvent, Violation> {
        let run = self.attempt(*token).map(|attempt| &self.records[&attempt.serial]);
        let is_at_limit = match answer {
            // S67 counts the tasks at the end of the entry.
            Applied::Refused(Refusal::Full) => {
                changes.entries.iter().any(|it| it.kind == EntryKind::Child)
            }
            Applied::Refused(Refusal::NamespaceFull) => {
                run.is_some_and(|run| self.may_be_over_quota(&run.profile.queue))
            }
            _ => false,
        };
        let open = self.attempts.get_mut(token).filter(|attempt| attempt.outcome.is_none());
        let expected = match &open {
            None => Applied::Refused(Refusal::StaleToken),
            Some(attempt) if *sequence <= attempt.writes => Applied::Repeated { live: None },
            Some(_) if is_at_limit => return Ok(LedgerEvent::Nothing),
            Some(_) => Applied::Done,
        };
        hold!("S12", answer == expected, "write {sequence} of {token} is answered {answer:?}");
        let Some(attempt) = open.filter(|_| expected == Applied::Done) else {
            return Ok(LedgerEvent::WriteRepeated);
        };
        attempt.writes = *sequence;
        let run = attempt.serial;
        self.journal(run).written_at = Some(self.at);
        let (entries, next_step) = match changes.entries.split_last() {
            Some((last, others)) if last.name.starts_with("#started") => (others, Some(last)),
            _ => (&changes.entries[..], None),
        };
        self.end_started_step(run, entries, *token);
        if let Some(step) = next_step {
            self.journal(run).started = Some(step.clone());
            if entries.is_empty() {
                return Ok(LedgerEvent::Nothing);
            }
        }
        if let Some(scope) = &changes.forget {
            let pending = self.journal(run).pending().find(|it| is_inside(&it.name, scope));
            hold!("S122", pending.is_none(), "token {token} forgets {pending:?}");
            self.forget(run, scope, Some(*token));
        }
        for entry in entries {
            let known = self.records[&run].recorded(&entry.name);
            let is_new = known.is_none_or(|it| it.state == EntryState::Reset);
            hold!("S119", is_new, "token {token} writes {entry:?} over {known:?}");
            let task = || self.adopted(run, &changes.tasks[entry.task as usize], &entry.value);
            match entry.kind {
                EntryKind::Child => self.add_child(run, entry, task(), *token)?,
                EntryKind::Undo => {
                    let value = child::encode_with_payload(&task(), &entry.value);
                    self.put_entry(run, JournalEntry { value, ..entry.clone() }, Some(*token));
                }
                _ => self.put_entry(run, entry.clone(), Some(*token)),
            }
        }
        let taken = self.take_early_event(run, &changes.entries);
        let meaning = taken.map_or(LedgerEvent::Nothing, |()| LedgerEvent::EarlyEventTaken);
        self.expire_due_waits(run);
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
            [run] if self.records[&run].ending().is_some() => return Err(Refusal::NoUnfinishedRun),
            [run] if self.records[&run].is_durable() => run,
            [] if task.is_durable() => return Err(Refusal::NoUnfinishedRun),
            [] | [_] => return Err(Refusal::NotDurable),
            _ => return Err(Refusal::SeveralRuns),
        };
        let journal = &self.records[&run].flow.journal;
        let wait = journal.waits.iter().find(|(name, _)| {
            journal.entries[name].kind == EntryKind::Event
                && event_name(name) == event.name
                && journal.first_due().is_none_or(|due| self.at < due)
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
            Some(Suspension::Awaits(name)) if journal.awaited(name).is_some() => {
                journal.awaits = Some(name.into());
                let subject = (name, journal.awaited(name));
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

    /// S118: a write is acknowledged only once it is committed (P19.1).
    pub fn s118_write_is_committed(&self, written: &JournalWritten) -> Verdict {
        let committed = self.attempt(written.token).map_or(0, |attempt| attempt.writes);
        let is_true = written.result.is_err() || written.sequence <= committed;
        hold!("S118", is_true, "a worker is told {written:?} after {committed} writes");
        // P19.9: an attempt is asked to yield under a pause that is older than its write.
        if let Some((attempt, answer)) =
            self.attempt(written.token).zip(written.result.as_ref().ok())
            && attempt.outcome.is_none()
            && written.sequence == committed
        {
            let run = &self.records[&attempt.serial];
            let own =
                self.records[&self.task_of(attempt.serial)].pause().filter(|_| !run.is_manual);
            let others =
                ["", &run.profile.queue].map(|it| self.queue_pauses.get(it).map(|it| &it.1));
            let mut pauses = others.into_iter().flatten().chain(own);
            let is_paused = pauses.any(|it| Some(it.since) < run.flow.journal.written_at);
            hold!("S118", answer.should_yield || !is_paused, "a paused run is told {written:?}");
        }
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
        hold!("S125", given.key_run == journal.key_run, "{given:?} for {journal:?}");
        let are_given = journal.kept.iter().all(|name| {
            let known = &journal.entries[name];
            let pending = JournalEntry::new(&**name, known.kind, EntryState::Pending, Bytes::new());
            entries.contains(known)
                || journal.pending_at_open.contains(name)
                    && entries.contains(&pending.with_identity(known.identity))
        });
        let is_right = entries.len() == journal.kept.len() + journal.started.iter().count()
            && journal.started.iter().all(|it| entries.contains(it))
            && are_given;
        hold!("S118", is_right, "token {token} of {} has {entries:?} for {journal:?}", run.id);
        Ok(())
    }
}
