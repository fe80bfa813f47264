//! Decides the cause of each instant of a wait. The first of these applies:
//!
//! 1. No leader, unless the run was not due: see `outages`. Then a paused cluster.
//! 2. Before the run entered its line: whatever held it, such as a pause, a sleep or another run.
//! 3. In its line or behind its concurrency key: a paused queue, or the reason that the leader
//!    recorded for the line, or else for the key. Those two reasons do not count if the task may
//!    have been paused: see `pauses`.
//! 4. Unknown. A pause from feature level 1 is then named as a possible cause.
//!
//! A timer, a key or a limit does not count while the leader may have been late: see `overdue`.

mod holds;
mod keys;
mod outages;
mod overdue;
mod pauses;
mod timers;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;
use core::ops::Range;

use dtask_core::spec::{AttemptOutcome, ReasonCode};
use dtask_core::state::outbox::{AttemptRow, WaitRow};
use dtask_core::state::view::{AttemptView, RunCause, TaskStatus, WaitCode};
use dtask_core::time::Timestamp;

pub(super) use self::holds::may_block;
use self::keys::{is_key_limit, is_shared_limit};
use self::overdue::Backlogs;
pub(super) use self::overdue::DELAY_MAX;
use super::durable::Suspension;
use super::evidence::{self, Evidence};
use super::facts::RunFacts;
use super::lines::LineRecord;
use super::source::{Reader, Source, Window};
use super::spans::{SAMPLE_GAP, push};
use super::specs::{Edits, Place, Spec};
use super::{Claim, Code, Doubt, Question, Span};

/// The most upstream tasks that are looked up.
const UPSTREAMS_MAX: usize = 20;

/// The time that a run waited before, between or after its attempts.
pub(super) struct Wait<'a> {
    pub(super) from: Timestamp,
    pub(super) to: Timestamp,
    pub(super) previous: Option<&'a AttemptView>,
    /// How the previous attempt ended, if it was suspended or diverged.
    pub(super) suspension: Option<&'a Suspension>,
    pub(super) next: Option<&'a AttemptRow>,
}

/// All that history shows about the time in which a run existed.
pub(super) struct Causes<'a> {
    question: &'a Question<'a>,
    facts: &'a RunFacts,
    edits: Edits,
    outages: Evidence,
    leaders: Vec<WaitRow>,
    /// What history shows about a late leader, during the wait being explained.
    backlogs: Backlogs,
    cluster: Evidence,
    task: Evidence,
    /// The lines that the run may have been in.
    lines: BTreeMap<Place, Line>,
    /// The upstream tasks whose end is known, with that time.
    upstreams: Vec<(&'a str, Timestamp)>,
}

/// The pauses of a line's queue, its reasons, and those of the run's concurrency key.
struct Line {
    queue: Evidence,
    reasons: LineRecord,
    key: LineRecord,
    /// The periods in which any run waited for the key, which may have been open to this one.
    contended: LineRecord,
}

impl<'a> Causes<'a> {
    pub(super) async fn read<'q: 'a, S: Source>(
        reader: &mut Reader<'q, S>,
        facts: &'a RunFacts,
    ) -> Result<Self, S::Error> {
        let question = reader.question;
        let window = Window { from: facts.start, to: facts.end, limit: evidence::ROWS };
        let leaders = reader.leaders(window).await?;
        // A pause can have begun at any time in the task's life, so find out how much is recorded.
        let created_at = question.task.created_at;
        let restores = question.restores.iter().map(|(time, _)| *time);
        let restored_at = restores.filter(|time| (created_at..facts.start).contains(time)).max();
        for since in [created_at].into_iter().chain(restored_at) {
            if since < facts.start && !reader.is_recorded(since) {
                reader.leaders(Window { from: since, to: since, limit: 1 }).await?;
            }
        }
        let mut causes = Self {
            question,
            facts,
            edits: Edits::read(reader, facts.start).await?,
            outages: Evidence::outages(question, &leaders),
            leaders: leaders.rows.clone(),
            backlogs: Backlogs::default(),
            cluster: Evidence::cluster_pauses(reader, window).await?,
            task: Evidence::task_pauses(reader, window).await?,
            lines: BTreeMap::new(),
            upstreams: Vec::new(),
        };
        let mut lines = BTreeMap::new();
        let edits: Vec<_> = causes.edit_times().filter(|at| *at < facts.end).collect();
        for at in edits.into_iter().filter(|at| *at > facts.start).chain([facts.start, facts.end]) {
            let spec = causes.spec_at(reader, at).filter(|it| !lines.contains_key(&it.place()));
            let Some(spec) = spec else { continue };
            let queue = Evidence::queue_pauses(reader, spec.queue, window).await?;
            let reasons = LineRecord::of_line(reader, &spec, &leaders, window).await?;
            let [key, contended] = LineRecord::of_key(reader, &spec, &leaders, window).await?;
            lines.insert(spec.place(), Line { queue, reasons, key, contended });
        }
        causes.lines = lines;
        let after = &question.task.profile.conditions().after;
        for id in after.iter().take(reader.allow(UPSTREAMS_MAX as u32) as usize) {
            // The id may belong to a later task by now, and only the first end of a task counts.
            let task = reader.source.upstream(id).await?.filter(|it| {
                it.serial < question.task.serial && it.recurrence.is_none() && it.runs_count == 1
            });
            reader.spend(1);
            causes
                .upstreams
                .extend(task.map(|it| (&**id, it.finished_at.unwrap_or(Timestamp::MAX))));
        }
        Ok(causes)
    }

    fn edit_times(&self) -> impl Iterator<Item = Timestamp> {
        self.edits.rows().map(|row| row.entry.at).chain(self.question.task.edited_at)
    }

    /// The spec that applied to the run at `at`. A run keeps the spec with which it started.
    fn spec_at<'s, S: Source>(&'s self, reader: &Reader<'s, S>, at: Timestamp) -> Option<Spec<'s>> {
        let task = self.question.task;
        let first =
            self.facts.attempts.first().map(|row| &row.view).filter(|it| it.opened_at <= at);
        match first {
            Some(_) if task.recurrence.is_none() => Some(Spec::current(task)),
            // An edit in the same log entry may have come before or after the start.
            Some(first) if self.edit_times().any(|edited| edited == first.opened_at) => None,
            Some(first) if first.attempt > 1 && task.revision > 1 => None,
            Some(first) => self.edits.spec_at(reader, first.opened_at),
            None if task.recurrence.is_some() => self.edits.spec_at(reader, at),
            None => {
                let is_rerun = self.facts.run.view.cause != RunCause::Submit;
                let is_current = task.spec_changed_at().is_some_and(|changed| changed <= at);
                (is_rerun || is_current).then(|| Spec::current(task))
            }
        }
    }

    fn all_evidence(&self) -> impl Iterator<Item = &Evidence> {
        let queues = self.lines.values().map(|line| &line.queue);
        [&self.outages, &self.cluster, &self.task].into_iter().chain(queues)
    }

    /// Appends the spans of a wait.
    pub(super) async fn explain<S: Source>(
        &mut self,
        reader: &mut Reader<'_, S>,
        wait: &Wait<'_>,
        spans: &mut Vec<Span>,
    ) -> Result<(), S::Error> {
        self.backlogs = self.read_backlogs(reader, wait).await?;
        let timer = self.timer(reader, wait);
        let others = self.facts.others.iter().map(|it| &it.view);
        let mut edges: Vec<Timestamp> = self.all_evidence().flat_map(Evidence::edges).collect();
        let records = self.lines.values().flat_map(|it| [&it.reasons, &it.key, &it.contended]);
        edges.extend(records.flat_map(LineRecord::edges));
        edges.extend(self.edit_times().chain(self.upstreams.iter().map(|(_, end)| *end)));
        edges.extend(
            others.flat_map(|it| [Some(it.scheduled_for), it.started_at, it.finished_at]).flatten(),
        );
        edges.extend(timer.iter().flat_map(|timer| [timer.start, timer.end]));
        edges.extend(self.ready_at(wait).into_iter().chain(self.current_hold(wait).map(|it| it.1)));
        edges.extend(
            wait.suspension.iter().flat_map(|it| [it.settled_at, it.due, it.other_due]).flatten(),
        );
        edges.extend(self.backlog_times().flat_map(|it| [it.start, it.end]));
        edges.extend(self.current_timer(wait).into_iter().chain(self.late_result(wait)));
        edges.extend(
            self.policy_end(reader, wait).into_iter().chain(self.backlogs.unrecorded_until),
        );
        edges.retain(|edge| (wait.from..wait.to).contains(edge));
        edges.extend([wait.from, wait.to]);
        edges.sort_unstable();
        edges.dedup();
        for pair in edges.windows(2) {
            let (from, to) = (pair[0], pair[1]);
            let mut span = self.span_with_outage(reader, wait, timer.as_ref(), &(from..to));
            if !span.possible.is_empty() {
                let (codes, is_additional) = (span.possible.clone(), span.code != Code::Unknown);
                span.claims.push(Claim::Possible { codes, is_additional });
            }
            push(spans, Span { from, to, ..span });
        }
        Ok(())
    }

    /// A change number that follows the wait.
    fn change(&self, wait: &Wait<'_>) -> u64 {
        wait.next.map_or(self.facts.run.change, |row| row.number)
    }

    /// The span of a part of the wait in which no cause changes, if there was a leader.
    fn span_of<S: Source>(
        &self,
        reader: &mut Reader<'_, S>,
        wait: &Wait<'_>,
        timer: Option<&Range<Timestamp>>,
        time: &Range<Timestamp>,
    ) -> Span {
        let (from, change) = (time.start, self.change(wait));
        if let Some(span) = self.before_late_result(wait, from) {
            return span;
        }
        let found = self.cause_at(reader, wait, timer, from, change);
        let mut span = found.unwrap_or_else(|possible| {
            // A key's rows explain neither other holds nor the moment before a start.
            let needs_key = possible == [WaitCode::KeyLimit] && time.end.since(from) >= SAMPLE_GAP;
            let span = self.unknown(reader, from, change, needs_key, possible);
            self.with_doubted_pauses(reader, wait, from, change, span)
        });
        if let Some(timer) = timer {
            span = self.with_overdue_leader(reader, wait, timer, from, span);
        }
        if span.possible.contains(&WaitCode::PausedTask) {
            let since = self.unrecorded_pause(reader, wait, from, change);
            reader.partial |= since.is_some_and(|it| !reader.has_changes_since(it, change));
        }
        if let Some(spec) = self.spec_at(reader, from).filter(|_| is_key_limit(&span)) {
            span = self.key_wait(reader, wait, &spec, from, change, span.possible);
        }
        let has_caveat = matches!(span.claims.last(), Some(Claim::Caveat(_)));
        let caveat = timer
            .filter(|_| !has_caveat)
            .and_then(|it| self.unrecorded_delay(reader, wait, it, from, &span));
        span.claims.extend(caveat.map(Claim::Caveat));
        span
    }

    fn unknown<S: Source>(
        &self,
        reader: &mut Reader<'_, S>,
        at: Timestamp,
        change: u64,
        needs_key: bool,
        possible: Vec<WaitCode>,
    ) -> Span {
        let is_cut = self.all_evidence().any(|evidence| evidence.horizon <= at)
            || self.lines.values().any(|line| line.reasons.horizon <= at)
            || needs_key && self.lines.values().any(|line| line.key.horizon <= at);
        let has_gap = !reader.has_changes_since(at, change);
        reader.partial |= is_cut || has_gap;
        let doubt = if is_cut {
            Doubt::TooManyRows
        } else if has_gap {
            Doubt::Gap
        } else if possible.contains(&WaitCode::PausedTask) {
            Doubt::EarlierChanges
        } else if reader.is_recorded(at) {
            Doubt::NoReason
        } else {
            Doubt::NotRecorded
        };
        Span { possible, ..Span::unknown(doubt) }
    }

    /// The cause at `at`, which precedes the change number `change`. If the rows show none, returns
    /// the causes that are possible.
    fn cause_at<S: Source>(
        &self,
        reader: &Reader<'_, S>,
        wait: &Wait<'_>,
        timer: Option<&Range<Timestamp>>,
        at: Timestamp,
        change: u64,
    ) -> Result<Span, Vec<WaitCode>> {
        let run = &self.facts.run.view;
        let shown = |evidence: &Evidence| evidence.at(reader, at, change).cloned();
        let is_in_line = self.ready_at(wait).is_some_and(|ready| ready <= at);
        let paused = || shown(&self.task).filter(|_| self.task_pause_holds(wait, at));
        if let Some(span) = shown(&self.cluster).or_else(paused) {
            return Ok(span);
        }
        if let Some(it) = wait.suspension.filter(|it| it.is_pending(reader, at, change))
            && !is_in_line
        {
            // The rest of an entry's wait is not the run's own if the leader ended it late.
            let is_late = overdue::late_expiry(wait).is_some_and(|due| due <= at);
            return if is_late { Err(Vec::new()) } else { Ok(it.span()) };
        }
        // Such a run was skipped as it was created, so it never waited for anything else.
        let is_fire = run.cause == RunCause::Schedule;
        if is_fire
            && run.status == TaskStatus::Skipped
            && run.reason_code() != Some(ReasonCode::Replaced)
        {
            return Err(Vec::new());
        }
        let (Some(spec), Some(timer)) = (self.spec_at(reader, at), timer) else {
            return Err(Vec::new());
        };
        let may_be_paused =
            !is_in_line && self.unrecorded_pause(reader, wait, at, change).is_some();
        // If history lacks `at` itself, a pause is only one of many causes that it can hide.
        let is_covered = reader.is_recorded(at) && reader.has_changes_since(at, change);
        let pause = (may_be_paused && is_covered).then_some(WaitCode::PausedTask);
        let line = self.lines.get(&spec.place());
        let keyed = line.and_then(|it| it.key.at(reader, at, wait.to, change));
        let keyed = keyed.filter(|span| is_key_limit(span));
        let mut sampled = line.and_then(|it| self.sampled(reader, it, wait, at, change));
        // While the leader may not have acted on the run, only a sample shows that its key held it.
        let contended = line.and_then(|it| it.contended.at(reader, at, wait.to, change));
        let is_overdue = self.backlog_at(wait, timer, at).is_some();
        let may_be_late = (is_overdue || self.is_queued_promptly(wait, timer))
            && !contended.is_some_and(is_key_limit);
        sampled = sampled.filter(|it| !(is_overdue && is_shared_limit(it)));
        let is_due_dated = wait.previous.is_none() || self.recorded_backoff(wait).is_some();
        let mut possible = Vec::new();
        if !is_in_line {
            let is_undisturbed = |since: Timestamp| {
                let mut changed = self.edit_times().chain(self.task.times.iter().copied());
                reader.is_recorded(since)
                    && reader.has_changes_since(since, change)
                    && self.task.horizon > wait.to
                    && !changed.any(|time| since < time && time <= wait.to)
            };
            // Unless the run was edited or paused later, it was outside its line all the time.
            let is_dated = wait.next.is_some_and(|row| row.view.ready_at.is_some());
            let is_outside = is_dated && is_undisturbed(at);
            let is_fired = !self.may_be_unfired(wait, at);
            let is_timed = at < timer.start && !self.may_be_cut_short(reader, wait, at);
            // An earlier gap can hide the start of a pause that still lasts.
            let known = self.task.times.iter().copied().filter(|time| *time <= at).max();
            let since = known.map_or(wait.from, |time| time.max(wait.from));
            let has_rows = reader.has_changes_since(since, change);
            let knows_pauses = reader.is_recorded(at) && has_rows && !may_be_paused && is_fired;
            // A run whose end is lost had ended by `at`, if this one started and no gap followed.
            let may_follow_stale = self.facts.has_stale_predecessor
                && (wait.next.is_none() || !reader.has_changes_since(at, change));
            let timed = match (wait.previous, wait.suspension) {
                (None, _) => WaitCode::NotDue,
                (Some(_), Some(it)) if it.code == WaitCode::Diverged => it.code,
                (Some(_), _) => WaitCode::Backoff,
            };
            possible = match self.hold_at(wait, &spec, at, knows_pauses, may_follow_stale) {
                Ok(span) => return Ok(span),
                Err(_) if is_timed => return Ok(self.held(timed, wait)),
                Err(possible) => possible,
            };
            match wait.suspension {
                _ if at >= timer.end => {}
                Some(it) if !it.doubts.is_empty() => possible.extend(it.doubts),
                it => possible.push(it.map_or(timed, |it| it.code)),
            }
            if spec.needs.durable && self.may_lack_suspension(reader, wait, change) {
                possible.extend([
                    WaitCode::Sleep,
                    WaitCode::Event,
                    WaitCode::Diverged,
                    WaitCode::Children,
                ]);
            }
            let is_report_dated = is_due_dated || wait.suspension.is_some();
            possible.extend(spec.has_key().then_some(WaitCode::KeyLimit));
            let is_halted =
                sampled.is_some_and(|it| it.code == Code::Wait(WaitCode::PausedCluster));
            match possible[..] {
                // The line's sample shows the pause that kept the run from being created.
                _ if is_outside && !is_fired && is_halted => {}
                // A late report of the previous attempt also delays the backoff.
                [WaitCode::KeyLimit] if is_outside && !is_report_dated => {
                    return Err(alloc::vec![WaitCode::Backoff, WaitCode::KeyLimit]);
                }
                // A pause or a lack of workers would have held the run in any case. A limit need
                // not have, because the run did not compete for it.
                [WaitCode::KeyLimit]
                    if may_be_late
                        && (is_outside && is_fired || is_dated && !is_outside && has_rows) =>
                {
                    sampled = sampled.filter(|it| !is_shared_limit(it));
                }
                [only] if is_outside && (is_fired || keyed.is_some()) => {
                    return Ok(self.held(only, wait));
                }
                // A gap can hide what held the run, and its line's reason would then be wrong.
                [] | [WaitCode::KeyLimit] if !is_outside && has_rows => {}
                _ => return Err(possible.into_iter().chain(pause).collect()),
            }
        }
        // A line's key limit is about its own runs, which a retry joins only after the report of
        // the previous attempt arrives.
        let shares_key_limit = spec.has_key() && (is_in_line || is_due_dated && !may_be_late);
        // A line has no reason while all its runs wait behind their keys.
        let sampled = sampled.filter(|it| shares_key_limit || !is_key_limit(it));
        let sampled = sampled.or(keyed.filter(|_| shares_key_limit)).filter(|_| !may_be_paused);
        let span = line.and_then(|it| shown(&it.queue)).or_else(|| sampled.cloned());
        possible.clear();
        possible.extend(spec.has_key().then_some(WaitCode::KeyLimit).into_iter().chain(pause));
        let Some(mut span) = span else {
            let doubted = line.and_then(|it| it.queue.doubted_at(reader, at, change));
            possible.extend(doubted.map(|_| WaitCode::PausedQueue));
            return Err(possible);
        };
        if !is_key_limit(&span) {
            possible.retain(|code| !span.possible.contains(code));
            span.possible.extend(possible);
        }
        Ok(span)
    }

    /// Whether the previous attempt may have been suspended, although no row that was read says so.
    fn may_lack_suspension<S: Source>(
        &self,
        reader: &Reader<'_, S>,
        wait: &Wait<'_>,
        change: u64,
    ) -> bool {
        let was_read = self.facts.suspensions.is_durable;
        wait.previous.filter(|_| wait.suspension.is_none()).is_some_and(|attempt| {
            attempt.outcome == Some(AttemptOutcome::Interrupted)
                && !(was_read && reader.has_changes_since(attempt.opened_at, change))
        })
    }

    /// A time from which the run stayed in its line until the end of the wait.
    fn ready_at(&self, wait: &Wait<'_>) -> Option<Timestamp> {
        match wait.next {
            Some(row) => row.view.ready_at,
            None => (self.facts.run.view.status == TaskStatus::Ready)
                .then_some(self.question.task.updated_at),
        }
    }
}
