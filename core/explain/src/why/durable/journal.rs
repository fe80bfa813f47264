//! Finds in the changes to a durable run's journal why each attempt ended, what ended the wait, and
//! what the run did while it was ending.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::time::Duration;

use dtask_core::id::{RunNumber, Token};
use dtask_core::spec::durable::{EntryKind, event_of, is_below};
use dtask_core::state::JournalAction;
use dtask_core::state::outbox::{AttemptRow, JournalRow};
use dtask_core::state::view::{AttemptView, WaitCode};
use dtask_core::time::Timestamp;

use super::children::{Candidates, Child};
use super::claims::{JournalClaim, RaceEnd};
use crate::why::causes::DELAY_MAX;
use crate::why::source::{LIVE, Reader, Source};
use crate::why::{Claim, Doubt, Span, words};

/// The most rows that are read. An answer has room for 100 waits. A sleep has 3 rows, and a race
/// between 3 events has 9.
const ROWS: u32 = 1_000;
/// The part of a divergence's error that a span shows.
const ERROR_BYTES_MAX: usize = 300;

/// The end of an attempt that was suspended or diverged, or the start of a part of a run's ending.
pub(in crate::why) struct Suspension {
    pub(in crate::why) code: WaitCode,
    pub(in crate::why) at: Timestamp,
    pub(in crate::why) change: u64,
    /// The wait, without its times.
    span: Span,
    /// The child or compensation whose own waits explain this one.
    child: Option<Child>,
    /// The name of the timer or event.
    name: String,
    /// When a sleep was to end, or another wait was to time out, if a row shows that.
    pub(in crate::why) due: Option<Timestamp>,
    /// The earliest due time of another pending entry. A suspension's row names only the first of
    /// the entries that can each wake the run.
    pub(in crate::why) other_due: Option<Timestamp>,
    /// When the awaited entry was settled, if a row shows that.
    pub(in crate::why) settled_at: Option<Timestamp>,
    /// The codes that the wait may have had, if the rows about its children or events are missing.
    /// Its end is then unknown too.
    pub(in crate::why) doubts: &'static [WaitCode],
}

/// The suspensions of one run, by the fencing token of the attempt.
#[derive(Default)]
pub(in crate::why) struct Suspensions {
    by_attempt: BTreeMap<Token, Suspension>,
    /// The wait for the remaining children, and then each compensation.
    ending: Vec<Suspension>,
    /// The run is durable, and its journal was read.
    pub(in crate::why) is_durable: bool,
    /// The run has more rows than were read.
    pub(in crate::why) is_cut: bool,
}

impl Suspensions {
    /// Reads the rows of a durable run, and removes the attempts that they do not cover.
    pub(in crate::why) async fn read<S: Source>(
        reader: &mut Reader<'_, S>,
        run: RunNumber,
        attempts: &mut Vec<AttemptRow>,
    ) -> Result<Self, S::Error> {
        let task = reader.question.task;
        let is_durable = task.profile.conditions().needs.durable;
        // A run stays durable if an edit makes its task a plain one.
        if !is_durable && task.revision == 1 {
            return Ok(Self::default());
        }
        let limit = reader.allow(ROWS);
        let rows = reader.source.journal(run, limit).await?;
        reader.spend(rows.len());
        let is_durable = is_durable || !rows.is_empty();
        let is_cut = is_durable && rows.len() >= limit as usize;
        let ending = rows.iter().position(|row| row.change.action == JournalAction::Ending);
        if is_cut && ending.is_none() {
            let last = rows.iter().filter_map(|row| row.change.token).max();
            attempts.retain(|row| Some(row.view.token) < last);
        }
        let mut found = Self { is_durable, is_cut, ..Self::default() };
        let mut pending = BTreeMap::new();
        for (index, row) in rows.iter().enumerate() {
            let name = &*row.change.name;
            match (row.change.action, row.change.due) {
                (
                    JournalAction::Suspended | JournalAction::Diverged | JournalAction::Buffered,
                    _,
                ) => {}
                (_, Some(due)) => _ = pending.insert(name, due),
                (_, None) => _ = pending.remove(name),
            }
            let mut later =
                attempts.iter().skip_while(|it| Some(it.view.token) != row.change.token);
            let Some(attempt) = later.next().map(|row| &row.view) else { continue };
            let mut suspension = Suspension::of(attempt, row, &rows[index..]);
            if row.change.action == JournalAction::Suspended && suspension.is_none() {
                suspension =
                    Some(Suspension::for_children(reader, &rows, index, later.next()).await?);
            }
            if let Some(wait) = suspension.as_mut().filter(|it| it.code != WaitCode::Diverged) {
                wait.due = pending.get(name).copied();
                // A loop forgets its pending entries without a row for each.
                let is_recent = |due: Timestamp| row.change.at.since(due) < DELAY_MAX;
                let others = pending.iter().filter(|(it, due)| **it != name && is_recent(**due));
                wait.other_due = others.map(|(_, due)| *due).min();
            }
            found.by_attempt.extend(suspension.map(|it| (attempt.token, it)));
        }
        if let Some(start) = ending {
            found.ending = Suspension::of_ending(reader, &rows[start..]).await?;
            reader.partial |= is_cut;
        }
        Ok(found)
    }

    /// When the run got its outcome, if it then had children or compensations left.
    pub(in crate::why) fn ending_at(&self) -> Option<Timestamp> {
        self.ending.first().map(|it| it.at)
    }

    /// The change number of the row that gave [`Self::ending_at`].
    pub(in crate::why) fn ending_change(&self) -> Option<u64> {
        self.ending.first().map(|it| it.change)
    }

    /// The spans from [`Self::ending_at`] to the run's `end`, which precedes the change `before`.
    pub(in crate::why) fn ending<S: Source>(
        &self,
        reader: &mut Reader<'_, S>,
        end: Timestamp,
        before: u64,
    ) -> Vec<Span> {
        let mut spans = Vec::new();
        for (index, part) in self.ending.iter().enumerate() {
            let next = self.ending.get(index + 1);
            let (to, before) = next.map_or((end, before), |it| (it.at.min(end), it.change));
            let is_known =
                reader.has_changes(part.change, before) && (next.is_some() || !self.is_cut);
            reader.partial |= !is_known;
            let span = if is_known { part.span() } else { unexplained_ending() };
            spans.push(Span { from: part.at, to, ..span });
        }
        spans
    }

    /// Each wait for a child or a compensation, in a run that lasts until `end`.
    pub(in crate::why) fn children(&self, end: Timestamp) -> impl Iterator<Item = (Span, Child)> {
        let suspended =
            self.by_attempt.values().map(move |it| (it, self.ending_at().unwrap_or(end)));
        suspended.chain(self.ending.iter().map(move |it| (it, end))).filter_map(|(it, end)| {
            Some((
                Span { from: it.at, to: it.settled_at.unwrap_or(end), ..it.span() },
                it.child.clone()?,
            ))
        })
    }

    pub(in crate::why) fn after(&self, attempt: &AttemptView) -> Option<&Suspension> {
        self.by_attempt.get(&attempt.token)
    }

    /// The name of the timer or event that the attempt with this token was suspended for.
    pub(in crate::why) fn awaited(&self, token: Option<Token>) -> Option<&str> {
        self.by_attempt.get(&token?).map(|it| &*it.name).filter(|name| !name.is_empty())
    }

    /// How long the run spent in the waits that have ended, as the end of a summary. A wait ends
    /// when its entry is settled, or earlier if the run continues or ends without it.
    pub(in crate::why) fn summary(
        &self,
        attempts: &[AttemptRow],
        finished_at: Option<Timestamp>,
    ) -> String {
        let suspended = attempts.iter().enumerate().filter_map(|(index, row)| {
            let next = attempts.get(index + 1).map(|it| &it.view);
            let next = next.map(|it| it.ready_at.unwrap_or(it.opened_at));
            Some((self.after(&row.view)?, next.or(self.ending_at())))
        });
        let ending = self.ending.iter().enumerate();
        let ending = ending.map(|(index, it)| (it, self.ending.get(index + 1).map(|it| it.at)));
        let ended = Vec::from_iter(suspended.chain(ending).filter_map(|(it, next)| {
            let end = [it.settled_at, next, finished_at].into_iter().flatten().min()?;
            // The rest of the wait is not the entry's own if the leader ended it late.
            let due = it.timed_end().filter(|due| end.since(*due) >= DELAY_MAX);
            Some((it.code, due.unwrap_or(end).since(it.at)))
        }));
        let total = |code| {
            let total: Duration = ended.iter().filter(|it| it.0 == code).map(|it| it.1).sum();
            let mut waits = self.by_attempt.values().chain(&self.ending);
            let is_whole = !waits.any(|it| it.doubts.contains(&code));
            (is_whole && !total.is_zero()).then(|| words::duration(total))
        };
        let parts = [
            total(WaitCode::Sleep).map(|time| format!("slept for {time}")),
            total(WaitCode::Event).map(|time| format!("waited {time} for events")),
            total(WaitCode::Children).map(|time| format!("waited {time} for children")),
            total(WaitCode::Compensating).map(|time| format!("compensated for {time}")),
        ];
        let parts = Vec::from_iter(parts.into_iter().flatten());
        if parts.is_empty() { String::new() } else { format!("; it {}", parts.join(" and ")) }
    }
}

/// A part of an ending for which no row shows a child or a compensation.
fn unexplained_ending() -> Span {
    let possible = alloc::vec![WaitCode::Children, WaitCode::Compensating];
    Span { possible, ..Span::unknown(Doubt::Ending) }
}

impl Suspension {
    fn new(row: &JournalRow, code: WaitCode, claim: JournalClaim) -> Self {
        Self::with_span(row, code, Span::wait(code, Claim::Journal(claim)))
    }

    const fn with_span(row: &JournalRow, code: WaitCode, span: Span) -> Self {
        Self {
            code,
            at: row.change.at,
            change: row.number,
            span,
            child: None,
            name: String::new(),
            due: None,
            other_due: None,
            settled_at: None,
            doubts: &[],
        }
    }

    /// A wait for children or for a race, of which nothing is certain but its start.
    fn doubtful<S: Source>(reader: &mut Reader<'_, S>, row: &JournalRow, before: u64) -> Self {
        use WaitCode::{Children, Event};
        reader.partial |= !reader.has_changes(0, before);
        let is_race = row.change.kind == Some(EntryKind::First);
        Self {
            doubts: if is_race { &[Event, Children] } else { &[Children] },
            ..Self::with_span(row, Children, Span::wait(Children, Claim::Waited(Children)))
        }
    }

    fn with_child<S: Source>(self, reader: &Reader<'_, S>, child: Option<Child>) -> Self {
        let Some(child) = child else { return self };
        let (span, settled_at) =
            (child.name_in(reader.question, self.span), self.settled_at.or(child.settled_at));
        Self { span, settled_at, child: Some(child), ..self }
    }

    /// The sleep, wait for an event or divergence that `row` records, if it records one.
    fn of(attempt: &AttemptView, row: &JournalRow, later: &[JournalRow]) -> Option<Self> {
        use JournalAction::{Diverged, Succeeded, Suspended, TimedOut};
        let entry = &row.change.name;
        let mut later = later.iter().map(|row| &row.change);
        let settled =
            later.find(|it| it.name == *entry && matches!(it.action, Succeeded | TimedOut));
        let (code, name, claim) = match (row.change.action, row.change.kind) {
            (Suspended, Some(EntryKind::Timer)) => {
                (WaitCode::Sleep, &**entry, JournalClaim::Sleep(entry.clone()))
            }
            (Suspended, Some(EntryKind::Event)) => {
                let timed_out = settled.is_some_and(|it| it.action == TimedOut);
                let claim = JournalClaim::Event { entry: entry.clone(), timed_out };
                (WaitCode::Event, event_of(entry), claim)
            }
            (Diverged, _) => {
                let error = attempt.error.lines().next().unwrap_or_default();
                let error = &error[..error.floor_char_boundary(ERROR_BYTES_MAX)];
                (WaitCode::Diverged, "", JournalClaim::Diverged(error.into()))
            }
            _ => return None,
        };
        let settled_at = settled.map(|it| it.at);
        Some(Self { name: name.into(), settled_at, ..Self::new(row, code, claim) })
    }

    /// The wait for children or for a race that `rows[index]` records. `next` is the attempt that
    /// followed it.
    async fn for_children<S: Source>(
        reader: &mut Reader<'_, S>,
        rows: &[JournalRow],
        index: usize,
        next: Option<&AttemptRow>,
    ) -> Result<Self, S::Error> {
        use JournalAction::{Ending, Succeeded, Suspended, TimedOut};
        let (row, mut later) = (&rows[index], rows[index + 1..].iter());
        let (run, name) = (row.change.run, &*row.change.name);
        let is_race = row.change.kind == Some(EntryKind::First);
        let decides = |it: &&JournalRow| is_race && *it.change.name == *name;
        let end = later.find(|it| matches!(it.change.action, Suspended | Ending) || decides(it));
        let among = Candidates { run, scope: name, before: end.map_or(LIVE, |it| it.number) };
        let before = next.map_or(LIVE, |it| it.number).min(among.before);
        // A gap in the wait can hide the row that ended it, and an earlier one would be taken for it.
        if !reader.has_changes(row.number, before) {
            return Ok(Self::doubtful(reader, row, before));
        }
        // An earlier gap can hide the start of a child or of a wait for an event.
        let has_starts = reader.has_changes(0, row.number);
        if !is_race {
            // Only a further attempt shows that no such child was still pending.
            let is_open = next.is_none();
            let child = Child::find(reader, among, next.map(|it| it.view.opened_at)).await?;
            let Some(child) = child.filter(|it| has_starts || !is_open || it.settled_at.is_none())
            else {
                return Ok(Self::doubtful(reader, row, before));
            };
            let claim = JournalClaim::Children { entry: name.into(), child: child.role.clone() };
            return Ok(Self::new(row, WaitCode::Children, claim).with_child(reader, Some(child)));
        }
        let decision = end.filter(decides).map(|it| &it.change);
        let mut events = rows
            .iter()
            .map(|it| &it.change)
            .filter(|it| it.kind == Some(EntryKind::Event) && is_below(&it.name, name));
        // The wait reason of an undecided race is the same.
        let code =
            if events.clone().next().is_some() { WaitCode::Event } else { WaitCode::Children };
        let event = events.find(|it| it.action == Succeeded);
        let won_at =
            decision.filter(|it| it.action == Succeeded && event.is_none()).map(|it| it.at);
        let child = match won_at.is_some() || code == WaitCode::Children {
            true => Child::find(reader, among, won_at).await?,
            false => None,
        };
        if !has_starts && code == WaitCode::Children && (child.is_none() || decision.is_none()) {
            return Ok(Self::doubtful(reader, row, before));
        }
        let end = match (event, &child) {
            _ if decision.is_some_and(|it| it.action == TimedOut) => Some(RaceEnd::TimedOut),
            (Some(event), _) => Some(RaceEnd::Event(event_of(&event.name).into())),
            (None, Some(child)) if won_at.is_some() => Some(RaceEnd::Child(child.role.clone())),
            (None, _) => None,
        };
        let race = Self::new(row, code, JournalClaim::Race { entry: name.into(), end });
        Ok(Self { settled_at: decision.map(|it| it.at), ..race }.with_child(reader, child))
    }

    /// The parts of the ending that the first of `rows` starts.
    async fn of_ending<S: Source>(
        reader: &mut Reader<'_, S>,
        rows: &[JournalRow],
    ) -> Result<Vec<Self>, S::Error> {
        let Some(start) = rows.first() else { return Ok(Vec::new()) };
        let undos = Vec::from_iter(
            rows.iter().filter(|it| it.change.kind == Some(EntryKind::Compensation)),
        );
        let (run, first) = (start.change.run, undos.first());
        let (mut child, has_waited) = (None, first.is_none_or(|it| it.change.at > start.change.at));
        if has_waited {
            let among = Candidates { run, scope: "", before: first.map_or(LIVE, |it| it.number) };
            child = Child::find(reader, among, first.map(|it| it.change.at)).await?;
        }
        let child = child.filter(|it| it.settled_at.is_none_or(|at| at >= start.change.at));
        let span = child.as_ref().map_or_else(unexplained_ending, |child| {
            Span::wait(WaitCode::Children, Claim::Journal(JournalClaim::Ending(child.role.clone())))
        });
        // A gap can hide the start of the last child, and a busy node can delay a compensation.
        let is_certain = !has_waited || child.is_some() && reader.has_changes(0, start.number);
        let doubts: &[_] = if is_certain { &[] } else { &[WaitCode::Children] };
        let part = Self::with_span(start, WaitCode::Children, span).with_child(reader, child);
        let mut parts = alloc::vec![Self { doubts, ..part }];
        for (index, row) in
            undos.iter().enumerate().filter(|it| it.1.change.action == JournalAction::Waiting)
        {
            let name = &*row.change.name;
            let end = undos.get(index + 1).filter(|it| *it.change.name == *name);
            let has_failed = end.is_some_and(|it| it.change.action != JournalAction::Succeeded);
            let claim = JournalClaim::Compensation { name: name.into(), has_failed };
            let part = Self::new(row, WaitCode::Compensating, claim);
            let among = Candidates { run, scope: name, before: end.unwrap_or(row).number + 1 };
            let ended = end.map(|it| it.change.at);
            let child = Child::find(reader, among, ended).await?;
            parts.push(Self { settled_at: ended, ..part }.with_child(reader, child));
        }
        Ok(parts)
    }

    pub(in crate::why) fn span(&self) -> Span {
        self.span.clone()
    }

    /// When the sleep or the timeout was to end, unless the entry was settled before that.
    pub(in crate::why) fn timed_end(&self) -> Option<Timestamp> {
        self.due.filter(|due| self.settled_at.is_none_or(|at| *due <= at))
    }

    /// Whether the awaited entry was certainly pending at `at`, which precedes the change number
    /// `before`. A gap in history may hide the row that settled it.
    pub(in crate::why) fn is_pending<S: Source>(
        &self,
        reader: &Reader<'_, S>,
        at: Timestamp,
        before: u64,
    ) -> bool {
        self.code != WaitCode::Diverged
            && self.doubts.is_empty()
            && self
                .settled_at
                .map_or_else(|| reader.has_changes(self.change, before), |end| at < end)
    }
}
