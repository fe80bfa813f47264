//! Turns the wait rows of a line into periods with a reason, and describes each reason.
//!
//! A row that the line's next row ends holds exactly until then. Any other row may have been out of
//! date for up to [`WAIT_AGE_MAX`] when the log was last seen, so that time has no known reason.

use alloc::boxed::Box;
use alloc::vec::Vec;

use dtask_core::limits::WAIT_AGE_MAX;
use dtask_core::seeded_bugs::Bug;
use dtask_core::spec::Rate;
use dtask_core::state::outbox::WaitRow;
use dtask_core::state::view::WaitCode;
use dtask_core::state::{LineDetail, LineReason, SlotHolder, WaitEvent, key_line_name};
use dtask_core::time::Timestamp;

use super::source::{LIVE, Reader, Rows, Source, Window};
use super::specs::Spec;
use super::{Claim, Code, Doubt, LineClaim, Paused, Question, Span};

/// The most rows that are read about one line, and about one concurrency key.
const LINE_ROWS: u32 = 1_000;
const KEY_ROWS: u32 = 200;

/// The periods for which the leader recorded a reason for one line.
pub(super) struct LineRecord {
    /// Each period, with the change numbers of the rows that began and ended it.
    periods: Vec<(Span, u64, u64)>,
    /// From this time on, rows may not have been read.
    pub(super) horizon: Timestamp,
}

impl LineRecord {
    /// The reason at `at`, in a wait that ended at `end` and before the change number `before`.
    pub(super) fn at<S: Source>(
        &self,
        reader: &Reader<'_, S>,
        at: Timestamp,
        end: Timestamp,
        before: u64,
    ) -> Option<&Span> {
        let (span, opened, closed) =
            self.periods.iter().rfind(|(span, ..)| (span.from..span.to).contains(&at))?;
        let is_known = match reader.has_changes(*opened, *closed) {
            true => *closed != LIVE || at < confirmed(reader.question.now),
            false => reader.has_changes(*opened, before) && at < confirmed(end),
        };
        (is_known && at < self.horizon).then_some(span)
    }

    /// If a takeover ended the reason of the time `at`, returns when that was and the tasks that
    /// the reason named.
    pub(super) fn holders_before_takeover(
        &self,
        at: Timestamp,
    ) -> Option<(Timestamp, &[Box<str>])> {
        // The time in which a leader can have failed precedes the period of the same row.
        let mut pairs = self.periods.iter().zip(self.periods.iter().skip(1));
        let ((rest, ..), (seen, ..)) = pairs.rfind(|((rest, row, _), (_, same, _))| {
            row == same && (rest.from..rest.to).contains(&at)
        })?;
        rest.possible.contains(&WaitCode::NoLeader).then_some((rest.to, &seen.tasks))
    }

    /// The times at which the reason can change.
    pub(super) fn edges(&self) -> impl Iterator<Item = Timestamp> {
        self.periods.iter().flat_map(|(span, ..)| [span.from, span.to]).chain([self.horizon])
    }

    pub(super) async fn of_line<S: Source>(
        reader: &mut Reader<'_, S>,
        spec: &Spec<'_>,
        leaders: &Rows<WaitRow>,
        window: Window,
    ) -> Result<Self, S::Error> {
        let found = reader.waits(&spec.line, Window { limit: LINE_ROWS, ..window }).await?;
        Ok(Self::new(reader.question, spec, &found, leaders, |_| true))
    }

    /// The periods in which the spec's concurrency key was closed to the run, and those in which
    /// any run waited for it.
    pub(super) async fn of_key<S: Source>(
        reader: &mut Reader<'_, S>,
        spec: &Spec<'_>,
        leaders: &Rows<WaitRow>,
        window: Window,
    ) -> Result<[Self; 2], S::Error> {
        if !spec.has_key() {
            return Ok([(); 2].map(|()| Self { periods: Vec::new(), horizon: Timestamp::MAX }));
        }
        let line = key_line_name(spec.queue, spec.key);
        let found = reader.waits(&line, Window { limit: KEY_ROWS, ..window }).await?;
        let question = reader.question;
        let closed = Self::new(question, spec, &found, leaders, |it| closes_key(question, it));
        Ok([closed, Self::new(question, spec, &found, leaders, |_| true)])
    }

    fn new(
        question: &Question<'_>,
        spec: &Spec<'_>,
        found: &Rows<WaitRow>,
        leaders: &Rows<WaitRow>,
        applies: impl Fn(&LineReason) -> bool,
    ) -> Self {
        let mut periods = Vec::new();
        for (index, row) in found.rows.iter().enumerate() {
            let WaitEvent::Line { reason: Some(reason), .. } = &row.entry.event else { continue };
            if !applies(reason) {
                continue;
            }
            // A new leader does not know which rows are open, so its own row ends them all.
            let leader = leaders.rows.iter().find(|leader| leader.number > row.number);
            let leader = leader.filter(|_| !Bug::WaitRowSurvivesElection.is_on());
            let end =
                found.rows.get(index + 1).into_iter().chain(leader).min_by_key(|it| it.number);
            let (to, closed) = end.map_or((Timestamp::MAX, LIVE), |it| (it.entry.at, it.number));
            let mut span = Span { from: row.entry.at, to, ..describe(question, spec, reason) };
            let doubt = match end.map(|it| &it.entry.event) {
                Some(WaitEvent::Leader { last_active_at, .. }) => {
                    Some((to.min(*last_active_at), unobserved(question, spec, reason.code)))
                }
                // Release 0.2.0 dated a new reason to its first sample, which a slow commit delays.
                Some(WaitEvent::Line { reason: Some(next), .. }) if next.detail.is_none() => {
                    let rest = Span::unknown(Doubt::ReasonChanged);
                    Some((to, Span { possible: alloc::vec![reason.code], ..rest }))
                }
                Some(WaitEvent::Line { .. } | WaitEvent::Overdue { .. }) | None => None,
            };
            if let Some((seen, rest)) = doubt {
                span.to = confirmed(seen).max(span.from);
                periods.push((Span { from: span.to, to, ..rest }, row.number, closed));
            }
            periods.push((span, row.number, closed));
        }
        Self { periods, horizon: found.horizon.min(leaders.horizon) }
    }
}

/// Whether the row of a concurrency key shows that the run could not start. A row that names
/// nothing does not: it can be about an ordered key whose other runs wait for this one.
fn closes_key(question: &Question<'_>, reason: &LineReason) -> bool {
    let first = reason.detail.as_ref().and_then(|it| it.reserved_for.as_ref());
    reason.holders.iter().any(|it| can_wait_for(question, &it.task))
        || reason.rate.is_some()
        || first.is_some_and(|task| *task != question.task.id)
}

/// A one-off task cannot wait for itself. Its previous attempt only ended later than reported.
fn can_wait_for(question: &Question<'_>, holder: &str) -> bool {
    question.task.recurrence.is_some() || *holder != *question.task.id
}

/// Until when a reason was certainly true, if the log did not end it by `at`.
const fn confirmed(at: Timestamp) -> Timestamp {
    at.plus_micros(-(WAIT_AGE_MAX.as_micros() as i64))
}

/// Describes the time after a reason in which there may have been no leader to end it. An idle
/// leader writes nothing, so the time at which it failed is unknown.
fn unobserved(question: &Question<'_>, spec: &Spec<'_>, code: WaitCode) -> Span {
    // No worker can connect without a leader, and a leader logs each one that does.
    if [WaitCode::NoWorkerForType, WaitCode::NoWorkerForLabels].contains(&code) {
        let possible = alloc::vec![WaitCode::NoLeader];
        return Span { possible, ..describe(question, spec, &LineReason::new(code)) };
    }
    let span = Span::unknown(Doubt::LeaderChanged);
    Span { possible: alloc::vec![code, WaitCode::NoLeader], ..span }
}

/// A wait for the spec's concurrency key, whose holders are unknown.
pub(super) fn key_wait(spec: &Spec<'_>) -> Span {
    Span::wait(WaitCode::KeyLimit, Claim::Line(LineClaim::Key(spec.key.into())))
}

/// A wait for a concurrency key that has room, but is at its rate limit or waits for `first`.
fn paced_key_wait(spec: &Spec<'_>, rate: Option<Rate>, first: Option<Box<str>>) -> Span {
    if rate.is_none() && first.is_none() {
        return key_wait(spec);
    }
    let order = first.clone().map(|first| LineClaim::KeyOrder { key: spec.key.into(), first });
    let rate = rate.map(|rate| LineClaim::KeyRate { key: spec.key.into(), rate });
    let claims = order.into_iter().chain(rate).map(Claim::Line);
    Span { tasks: Vec::from_iter(first), ..Span::new(Code::Wait(WaitCode::KeyLimit), claims) }
}

fn describe(question: &Question<'_>, spec: &Spec<'_>, reason: &LineReason) -> Span {
    // Only the code of a row without a detail is reliable.
    let bare = LineReason::new(reason.code);
    let LineReason { code, used, limit, rate, holders, detail } =
        if reason.detail.is_some() { reason } else { &bare };
    let is_exact = detail.is_some();
    let LineDetail { silent, reserved_for, priority } = detail.clone().unwrap_or_default();
    let holders = holders.iter().filter(|it| can_wait_for(question, &it.task));
    let holders = Vec::from_iter(
        holders.filter_map(|it| Some(SlotHolder { task: question.task_name(&it.task)?, ..*it })),
    );
    let mut tasks = Vec::from_iter(holders.iter().map(|it| it.task.clone()));
    let (queue, kind) = (question.local(spec.queue).into(), spec.kind.into());
    let (used, limit, slots) = (*used, *limit, spec.needs.slots());
    let main = match code {
        WaitCode::NoFreeSlot if !is_exact => Claim::Line(LineClaim::WorkersBusy),
        WaitCode::NoFreeSlot if limit > 0 && (used == limit || slots > 1) => {
            Claim::Line(LineClaim::SlotsTaken { used, limit, holders })
        }
        WaitCode::NoFreeSlot => Claim::Line(LineClaim::NoRoom { holders }),
        WaitCode::QueueLimit => {
            let limit = (limit > 0).then_some(limit);
            Claim::Line(LineClaim::QueueLimit { queue, limit, holders })
        }
        WaitCode::RateLimit => Claim::Line(LineClaim::QueueRate { queue, rate: *rate }),
        WaitCode::NoWorkerForType => Claim::Line(LineClaim::NoWorker { queue, kind }),
        WaitCode::NoWorkerForLabels => {
            let (labels, durable) = (spec.needs.require.to_vec(), spec.needs.durable);
            Claim::Line(LineClaim::NoWorkerWith { queue, kind, labels, slots, durable })
        }
        WaitCode::KeyLimit if tasks.is_empty() => {
            // The first run of the same task may be this one.
            let first = reserved_for.filter(|task| *task != question.task.id);
            return paced_key_wait(spec, *rate, first.and_then(|task| question.task_name(&task)));
        }
        WaitCode::KeyLimit => Claim::Line(LineClaim::KeyFull { key: spec.key.into(), holders }),
        WaitCode::PausedQueue => {
            Claim::Pause { of: Paused::Queue(queue), by: None, note: "".into() }
        }
        code => Claim::Waited(*code),
    };
    let mut more = Vec::new();
    if *code == WaitCode::NoFreeSlot && slots > 1 {
        more.push(LineClaim::NeedsSlots(slots));
    }
    if let Some(task) = reserved_for {
        let name = question.task_name(&task);
        more.push(LineClaim::ReservedFor(name.clone()));
        let new = name.filter(|name| !tasks.contains(name));
        tasks.extend(new);
    }
    more.extend(silent.into_iter().filter(|_| !question.confined).map(LineClaim::SilentWorker));
    if priority > spec.priority {
        more.push(LineClaim::Priority(priority));
    }
    let claims = [main].into_iter().chain(more.into_iter().map(Claim::Line));
    Span { tasks, ..Span::new(Code::Wait(*code), claims) }
}
