//! S82: checks the answers of `dtask why` against the ledger and the sampled true reasons. It asks
//! about unfinished runs while a seed runs, and about finished runs and past times at its end.

mod children;
mod complete;
mod details;
pub(super) mod examples;
mod expected;
mod facts;
mod rows;
mod truth;
mod wanted;
mod wording;

use dtask_core::id::{RunNumber, Token};
use dtask_core::spec::RecurrenceRule::{Cron, Every};
use dtask_core::spec::role::Role;
use dtask_core::state::view::{RunCause, RunView, WaitCode};
use dtask_core::stored_text::AUDIT_REVIVED;
use dtask_core::time::Timestamp;
use dtask_explain::why::{
    Answer, Claim, Code, Doubt, Finding, SPANS_MAX, Select, Span, Subtask, SubtaskKind,
};

use self::rows::TaskRows;
pub(super) use self::truth::TrueReasons;
use self::truth::{PastRule, TOLERANCE_MICROS};
use super::World;
use super::trace::Probe;
use crate::check::{Verdict, Violation, hold};

/// An unfinished run is explained after this many samples.
const SAMPLES_PER_QUESTION: u64 = 8;
/// The most runs, and the most past times, that are explained at the end of a seed.
const QUESTIONS_MAX: usize = 200;
/// Waits longer than this count toward the share of `unknown`.
const LONG_WAIT_MICROS: u128 = 10_000_000;
const MINUTE_MICROS: i64 = 60_000_000;

/// What the answers of one seed covered.
#[derive(Default)]
struct Tally {
    probes: Vec<Probe>,
    /// The total time of long waits, and the part of it that is `unknown`, in microseconds.
    waited: u128,
    unknown: u128,
}

impl World {
    /// Samples the true reasons, and now and then explains an unfinished run.
    pub(super) fn watch_waits(&mut self) {
        if self.over
            || !self.sample_reasons()
            || !self.reasons.samples.is_multiple_of(SAMPLES_PER_QUESTION)
        {
            return;
        }
        let (watched, mut tally) = (&self.reasons.watched, Tally::default());
        let turn = (self.reasons.samples / SAMPLES_PER_QUESTION) as usize % watched.len().max(1);
        let Some(&run) = watched.iter().nth(turn) else { return };
        let (task, number) = self.chain.ledger().task_and_number(run);
        match self.check_run(task, number, &mut tally) {
            Ok(()) => tally.probes.into_iter().for_each(|probe| self.probes.hit(probe)),
            Err(violation) => self.violate(violation),
        }
    }

    /// Explains a sample of all runs, and of the past times of schedules.
    pub(super) fn s82_answers_are_true(&mut self) -> Verdict {
        let (ledger, truth, mut tally) = (self.chain.ledger(), &self.reasons, Tally::default());
        for serial in truth.records.keys().step_by(truth.records.len() / QUESTIONS_MAX + 1) {
            let (task, number) = ledger.task_and_number(*serial);
            self.check_run(task, number, &mut tally)?;
        }
        for rule in truth.rules.iter().step_by(truth.rules.len() / QUESTIONS_MAX + 1) {
            self.check_time(rule, &mut tally)?;
        }
        let seconds =
            |probe, micros: u128| std::iter::repeat_n(probe, (micros / 1_000_000) as usize);
        let waited = seconds(Probe::WhyWaitedSecond, tally.waited);
        let unknown = seconds(Probe::WhyUnknownSecond, tally.unknown + 500_000);
        tally.probes.into_iter().chain(waited).chain(unknown).for_each(|it| self.probes.hit(it));
        Ok(())
    }

    fn check_run(&self, task: u64, number: u32, tally: &mut Tally) -> Verdict {
        let rows = TaskRows::of(&self.chain, &self.history, task);
        let Some(rows) = rows.filter(|rows| number <= rows.task.runs_count) else { return Ok(()) };
        let answer = ask(&rows, Select::Run(RunNumber(number)))?;
        hold!(
            "S82",
            answer.run.as_ref().map_or(!rows.is_complete, |run| run.run.0 == number),
            "run {number} of {} is not found: {answer:?}",
            rows.task.id
        );
        self.check_spans(&rows, &answer, tally)?;
        self.check_origin(&rows, &answer)?;
        self.check_completeness(&rows, &answer)?;
        let waits = answer.spans.iter().filter(|span| span.code != Code::Running);
        let micros = |span: &Span| span.to.since(span.from).as_micros();
        let waited: u128 = waits.clone().map(micros).sum();
        if waited > LONG_WAIT_MICROS {
            tally.waited += waited;
            tally.unknown += waits.filter(|it| it.code == Code::Unknown).map(micros).sum::<u128>();
        }
        Ok(())
    }

    /// The spans cover the time from the run's due time to its end, and each cause was true, with
    /// its names and numbers.
    fn check_spans(&self, rows: &TaskRows<'_>, answer: &Answer, tally: &mut Tally) -> Verdict {
        let (ledger, id, spans) = (self.chain.ledger(), &rows.task.id, &answer.spans);
        let Some(number) = answer.run.as_ref().map(|run| run.run.0) else { return Ok(()) };
        let Some((run, serial)) = ledger.run_and_serial(rows.task.serial, number) else {
            return Err(Violation::new("S82", format!("{id} has no such run: {answer:?}")));
        };
        let is_large = spans.len() == SPANS_MAX || run.attempts > 100 || rows.is_cut();
        let is_right = !rows.is_complete || !answer.partial || is_large;
        hold!("S82", is_right, "{id}: nothing is missing from {answer:?}");
        let is_current = answer.run.as_ref().is_some_and(|it| it.finished_at == run.finished_at);
        hold!("S82", is_current || answer.partial, "{id}: {answer:?} is about {run:?}");
        let end = run.finished_at.filter(|_| is_current).unwrap_or(ledger.at());
        let due = run.scheduled_for.max(rows.task.created_at).min(end);
        let start = spans.first().map_or(end, |span| span.from);
        let starts_right = match run.cause {
            // A run that ends at once has no spans.
            RunCause::Schedule | RunCause::Trigger => {
                start == due || spans.is_empty() && end.since(due).as_secs() == 0
            }
            // A trigger or debounce starts it before its time.
            RunCause::Submit => {
                (rows.task.created_at..=due).contains(&start)
                    || spans.is_empty() && end.since(due).as_secs() == 0
            }
            // The time of the request is not recorded.
            RunCause::Retry | RunCause::Backfill => {
                ledger.record(serial).is_some_and(|record| record.created_at() <= start)
            }
        };
        hold!(
            "S82",
            starts_right
                && spans.last().is_none_or(|span| span.to == end)
                && spans.iter().all(|span| span.from < span.to)
                && spans.windows(2).all(|pair| pair[0].to == pair[1].from),
            "{id}: the spans do not cover {due} to {end}: {answer:?}"
        );
        for claim in spans.iter().flat_map(|span| &span.claims) {
            let value = wording::unshown_value(claim);
            hold!("S82", value.is_none(), "{id}: \"{claim}\" lacks {value:?} of {claim:?}");
        }
        for span in spans.iter().filter(|span| span.code != Code::Unknown) {
            let (serial, span) = self.step_of(run.token, span).unwrap_or((serial, span.clone()));
            let (own, (serial, span)) = (serial, self.descendant_of(serial, span)?);
            // A child's span is cut to its parent's wait, and its claims can be about the rest.
            let since = span.from.plus_micros(if serial == own { 0 } else { -TOLERANCE_MICROS });
            let (span, wrong) = (&span, self.wrong_detail(serial, &span, since));
            hold!("S82", wrong.is_none(), "{id}: {wrong:?} in {answer:?}; {}", rows.evidence());
            let untrue = self.first_untrue(serial, span);
            hold!(
                "S82",
                untrue.is_none(),
                "{id}: {} was not true at {untrue:?}: {answer:?}; the truth is {:?}; {}",
                span.code.name(),
                self.reasons.records.get(&serial),
                rows.evidence()
            );
            tally.probes.extend(probe_of(span.code));
        }
        let is_overdue = spans.iter().any(|it| it.claims.contains(&Claim::Unknown(Doubt::Overdue)));
        tally.probes.extend(is_overdue.then_some(Probe::WhyOverdue));
        let has_gap = self.history.gaps().next().is_some();
        tally.probes.extend((answer.partial && has_gap).then_some(Probe::WhyInGap));
        Ok(())
    }

    /// The serial of the step that a workflow's span is about, and the span as that step's own.
    fn step_of(&self, workflow: Option<Token>, span: &Span) -> Option<(u64, Span)> {
        let (step, tasks) = span.tasks.split_first()?;
        let name = Role::of(step).step().filter(|it| it.run() == workflow)?.name;
        let via =
            span.via.strip_prefix(&[Subtask { kind: SubtaskKind::Step, name: name.into() }])?;
        let own = Span { via: via.to_vec(), tasks: tasks.to_vec(), ..span.clone() };
        Some((self.chain.ledger().find(step)?.0, own))
    }

    /// The first time in a span at which its cause was not true of the run or of its line.
    fn first_untrue(&self, serial: u64, span: &Span) -> Option<Timestamp> {
        let (truth, period) = (&self.reasons, span.from..span.to);
        let record = self.chain.ledger().record(serial)?;
        let is_shared = !matches!(
            span.code,
            Code::Running
                | Code::Wait(
                    WaitCode::NotDue
                        | WaitCode::Backoff
                        | WaitCode::PausedTask
                        | WaitCode::Dependency
                        | WaitCode::PreviousRun
                        | WaitCode::KeyLimit
                        | WaitCode::Sleep
                        | WaitCode::Event
                        | WaitCode::Diverged
                        | WaitCode::Children
                        | WaitCode::Compensating
                )
        );
        // A short state can fall between two samples. The leader records a line's reason only if it
        // lasts, so that one is also checked in a short span.
        let is_long = span.to.since(span.from).as_micros() > 2_000_000;
        let own = truth.records.get(&serial).filter(|_| is_long);
        let line = truth.lines.get(&truth::line_of(&record.profile)).map(|(_, timeline)| timeline);
        let is_pause =
            matches!(span.code, Code::Wait(WaitCode::PausedQueue | WaitCode::PausedCluster));
        let line = line
            .filter(|_| is_shared && record.former_profiles.is_empty() && (is_long || !is_pause));
        let mut timelines = own.into_iter().chain(line);
        timelines.find_map(|it| truth.first_untrue(it.periods(span.code), period.clone()))
    }

    /// A question about a time finds the run that was due in that minute, or says why none was.
    fn check_time(&self, rule: &PastRule, tally: &mut Tally) -> Verdict {
        let (ledger, at) = (self.chain.ledger(), rule.at);
        let Some(rows) = TaskRows::of(&self.chain, &self.history, rule.task) else { return Ok(()) };
        let (id, answer) = (&rows.task.id, ask(&rows, Select::At(at))?);
        let start = at.plus_micros(-at.as_micros().rem_euclid(MINUTE_MICROS));
        let minute = start..start.plus_micros(MINUTE_MICROS);
        let is_due = |run: &RunView| {
            matches!(run.cause, RunCause::Schedule | RunCause::Trigger)
                && minute.contains(&run.scheduled_for)
        };
        let runs =
            (1..=rows.task.runs_count).filter_map(|run| ledger.run_and_serial(rule.task, run));
        let fired: Vec<RunView> = runs.map(|(run, _)| run).filter(is_due).collect();
        let closest = fired.iter().filter(|run| run.cause == RunCause::Schedule);
        let closest = closest.map(|run| run.scheduled_for).filter(|due| *due <= at).max();
        let found = answer.run.as_ref().filter(|run| is_due(run)).map(|run| run.scheduled_for);
        let is_found = |due| found.is_some_and(|it| (due..=at).contains(&it));
        hold!(
            "S82",
            !rows.is_complete || closest.is_none_or(is_found),
            "{id} had a run for {closest:?}, which is not found at {at}: {answer:?}"
        );
        let timetable = rule.timetable.as_ref().filter(|_| !rule.recurrence.details.from_finish);
        // The timetable of an interval also has the times before its start.
        let begins = match rule.recurrence.rule {
            Every { start: Some(begins), .. } => begins.plus_micros(-1),
            Every { .. } | Cron { .. } => start,
        };
        let fire = timetable.and_then(|it| it.next_after(start.max(rule.since).max(begins)));
        let had_fire_time = fire.is_some_and(|fire| fire <= at);
        let names_rule = match (&rule.recurrence.rule, &answer.outline.rule) {
            _ if rule.recurrence.details.from_finish => true,
            (Cron { expr, .. }, Some(Cron { expr: named, .. })) => expr == named,
            (Every { period_ms, .. }, Some(Every { period_ms: named, .. })) => period_ms == named,
            _ => false,
        };
        let was_paused = |code| {
            let timeline = self.reasons.records.get(&rule.task);
            let mut seconds = (0..60).map(|second| start.plus_micros(second * 1_000_000));
            timeline.is_none_or(|it| {
                seconds.any(|at| {
                    self.reasons
                        .first_untrue(it.periods(Code::Wait(code)), at..at.plus_micros(1))
                        .is_none()
                })
            })
        };
        let was_revived = self.chain.audit_entries().any(|(_, it)| {
            it.target == *id && *it.detail == *AUDIT_REVIVED && (start..=at).contains(&it.at)
        });
        let is_true = match answer.finding {
            Finding::Run => answer.run.as_ref().is_some_and(|run| {
                is_due(run)
                    || run.scheduled_for <= at && run.finished_at.is_none_or(|end| end >= start)
            }),
            Finding::Paused => {
                was_paused(WaitCode::PausedTask) || was_paused(WaitCode::PausedCluster)
            }
            // A cancel elsewhere in the minute can have removed its fire time.
            Finding::Ended => rule.is_closing || was_revived || !had_fire_time,
            Finding::NotStarted | Finding::DstGap | Finding::Edited => !had_fire_time,
            Finding::ExcludedDate => !had_fire_time && !rule.recurrence.details.except.is_empty(),
            Finding::Calendar => rule.recurrence.details.calendar.is_some(),
            Finding::NoFireTime => !had_fire_time && names_rule,
            Finding::Unknown => answer.partial,
            Finding::NotCreated | Finding::Expired => false,
        };
        hold!(
            "S82",
            is_true,
            "{id} at {at}: {answer:?}; the schedule was {rule:?}; {}",
            rows.evidence()
        );
        tally.probes.push(match answer.finding {
            Finding::Run => Probe::WhyFoundRun,
            _ => Probe::WhyFoundNoRun,
        });
        self.check_spans(&rows, &answer, tally)
    }
}

fn ask(rows: &TaskRows<'_>, select: Select) -> Result<Answer, Violation> {
    let refused = || Violation::new("S82", format!("{select:?} of {} is refused", rows.task.id));
    rows.ask(select, false).ok_or_else(refused)
}

const fn probe_of(code: Code) -> Option<Probe> {
    match code {
        Code::Wait(WaitCode::NoLeader) => Some(Probe::WhyNoLeader),
        Code::Wait(WaitCode::NoFreeSlot) => Some(Probe::WhyNoFreeSlot),
        Code::Wait(WaitCode::PausedTask) => Some(Probe::WhyPausedTask),
        Code::Wait(WaitCode::PreviousRun) => Some(Probe::WhyPreviousRun),
        Code::Wait(WaitCode::Sleep | WaitCode::Event) => Some(Probe::WhySuspended),
        Code::Wait(WaitCode::Children) => Some(Probe::WhyChildren),
        Code::Wait(WaitCode::Compensating) => Some(Probe::WhyCompensating),
        Code::Wait(WaitCode::Backoff) => Some(Probe::WhyBackoff),
        _ => None,
    }
}
