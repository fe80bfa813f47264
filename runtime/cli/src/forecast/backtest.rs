//! `dtask forecast --backtest`: forecasts a past period and compares the result with history.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use dtask_client::Services;
use dtask_core::client::ResendPolicy::Read;
use dtask_core::spec::ReasonCode;
use dtask_core::spec::role::{Role, Step};
use dtask_core::state::view::WaitCode;
use dtask_core::time::Timestamp;
use dtask_explain::forecast::{self as engine, Trial};
use dtask_proto::v1;
use serde::Serialize;

use super::history::{History, PAGE};
use super::learn::UNSCORED;
use super::model::owner_of;
use super::summary::Figure;
use super::table::{LINES_MAX, duration, more};
use super::trials::Plan;
use crate::calendars::names_of;
use crate::client::Client;
use crate::failure::Failure;
use crate::show::out::{self, Printer, table};

/// The actions after which the current queues and limits may not be those of the period.
const CAPACITY_ACTIONS: [&str; 5] =
    ["pause_queue", "resume_queue", "limit_queue", "pause_cluster", "resume_cluster"];

/// The actions that change no task, although their target can be a task's id.
const IGNORED_ACTIONS: [&str; 3] = ["move_fire", "set_calendar", "delete_calendar"];

/// The number of late runs that are searched for an outage. Each costs a request.
const EXPLAINED_MAX: usize = 20;

#[derive(Clone, Copy, Debug, Default, Serialize)]
struct Score {
    started: u64,
    total_wait_ms: u64,
    late_ms: u64,
    skipped: u64,
}

/// The figures of history, or of a forecast.
#[derive(Debug, Default, Serialize)]
struct Side {
    total: Score,
    peak_slots: u64,
    tasks: BTreeMap<String, Score>,
}

#[derive(Debug, Serialize)]
struct Report {
    from: String,
    to: String,
    /// The schedules that were created, changed, paused or triggered since the period began, and
    /// those whose calendars have changed since.
    not_scored: BTreeSet<String>,
    actual: Side,
    /// A forecast with the actual arrivals and durations. It differs by the engine error.
    replayed: Side,
    /// The median of the forecasts from older history. It differs by the model error.
    learned: Side,
}

pub(super) async fn run(
    client: &Client,
    (mut plan, trials): (Plan<'_>, usize),
    repeat: Duration,
    out: &Printer,
) -> Result<(), Failure> {
    let (now, period) = (crate::now(), plan.from..plan.from + plan.span);
    if period.end > now {
        let why = format!("--backtest: the period ends at {}, which is in the future", period.end);
        return Err(Failure::usage(why).hint("use an earlier --from, or omit it"));
    }
    plan.overtime = plan.overtime.min(now.since(period.end));
    let since = plan.from.plus_micros(-(repeat.as_micros() as i64));
    let mut history = History::read(client, since, plan.from).await?;
    let not_scored = changed_schedules(client, &mut history, plan.from).await?;
    let mut actual = actual(&history, &period, period.end + plan.overtime, &not_scored);
    count_skips(client, &mut history, &period, &not_scored, &mut actual).await?;
    if actual.tasks.is_empty() {
        let why =
            format!("--backtest: no run can be scored between {} and {}", plan.from, period.end);
        return Err(
            Failure::usage(why).hint("a schedule must be unchanged since before the period")
        );
    }
    actual.total = total(actual.tasks.values());
    warn_of_differences(&history, &period);
    warn_of_outage(client, &history, &period).await;

    let mut replayed = history.model(now, plan.from..now, Some(&not_scored)).to_engine()?;
    add_actual_durations(&history, &mut replayed);
    let mut learned = history.model(plan.from, since..plan.from, Some(&not_scored));
    learned.repeat = Some(repeat);
    let [replayed, learned] = plan.run([(&replayed, 1), (&learned.to_engine()?, trials)])?;
    let (from, to) = (period.start.to_string(), period.end.to_string());
    let (replayed, learned) = (predicted(&replayed), predicted(&learned));
    out.show(&Report { from, to, not_scored, actual, replayed, learned }, Report::text)
}

/// Warns of facts of the period that the forecasts do not have.
fn warn_of_differences(history: &History, period: &Range<Timestamp>) {
    super::warn_if_partial(history.partial);
    let schedules = history.schedules.values().map(|(_, spec)| spec);
    super::warn_if_durable(schedules.chain(&history.templates).any(|spec| spec.durable));
    let attempts = || history.attempts.values().flat_map(BTreeMap::values);
    let workers = attempts().filter(|it| period.contains(&it.opened)).map(|it| &*it.worker);
    let mut gone: BTreeSet<&str> = workers.filter(|name| !name.is_empty()).collect();
    gone.retain(|name| history.workers.iter().all(|worker| worker.name != *name));
    if let Some(name) = gone.first() {
        let count = out::counted(gone.len(), "worker");
        out::note(&format!("warning: the back-test lacks {count} of the period, such as {name}"));
    }
    let carried =
        attempts().filter(|it| it.due < period.start && it.opened + it.duration > period.start);
    let carried = carried.count();
    if carried > 0 {
        let count = out::counted(carried, "attempt");
        out::note(&format!("note: the back-test starts idle, without {count} of earlier runs"));
    }
}

/// Asks why the runs that started latest were late, and warns if the cluster had no leader.
async fn warn_of_outage(client: &Client, history: &History, period: &Range<Timestamp>) {
    let attempts =
        history.attempts.iter().flat_map(|(id, all)| all.values().map(move |it| (id, it)));
    let mut late: Vec<_> = attempts
        .filter(|(_, it)| it.number == 1 && period.contains(&it.due))
        .map(|(id, it)| (Reverse(it.opened.since(it.due)), id, it.run))
        .filter(|(Reverse(wait), ..)| wait.as_secs() >= 1)
        .collect();
    late.sort_unstable();
    let no_leader = WaitCode::NoLeader.name();
    for (_, id, run) in late.into_iter().take(EXPLAINED_MAX) {
        let request =
            v1::ExplainTaskRequest { id: id.clone(), run: Some(run), ..Default::default() };
        let send = async |mut to: Services| to.tasks.explain_task(request.clone()).await;
        // The task may have been deleted.
        let Ok(answer) = client.call(Read, send).await else { continue };
        if let Some(span) = answer.spans.iter().find(|span| span.code == no_leader) {
            let (from, to) = (Timestamp::from_micros(span.from), Timestamp::from_micros(span.to));
            out::note(&format!(
                "warning: the cluster had no leader from {from} to {to}, and a forecast has no outages"
            ));
            break;
        }
    }
}

/// The schedules whose runs since `from` do not all follow from their current definitions.
async fn changed_schedules(
    client: &Client,
    history: &mut History,
    from: Timestamp,
) -> Result<BTreeSet<String>, Failure> {
    let from = from.as_micros();
    let mut request =
        v1::ListAuditRequest { from: Some(from), page_size: PAGE, ..Default::default() };
    let mut targets = BTreeSet::new();
    let mut capacity_changed = false;
    loop {
        let send = async |mut to: Services| to.overview.list_audit(request.clone()).await;
        let page = client.call(Read, send).await?;
        history.count(page.entries.len(), page.partial)?;
        for entry in page.entries {
            match CAPACITY_ACTIONS.contains(&&*entry.act) {
                true => capacity_changed = true,
                false if IGNORED_ACTIONS.contains(&&*entry.act) => {}
                false => drop(targets.insert(entry.target)),
            }
        }
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() {
            break;
        }
    }
    if capacity_changed {
        out::note(
            "warning: a limit or a pause has changed, and the back-test uses the current ones",
        );
    }
    let is_newer = |name: String| {
        history.calendars.get(&*name).is_none_or(|it| it.updated_at.as_micros() >= from)
    };
    let changed = history.schedules.values().filter(|(task, spec)| {
        let edited = task.spec_changed_at.unwrap_or(task.created_at);
        edited >= from
            || task.paused.is_some()
            || targets.contains(&task.id)
            || names_of(spec).any(is_newer)
    });
    Ok(changed.map(|(task, _)| task.id.clone()).collect())
}

/// The waits of the runs that were due in the period, counted up to `until`, and the peak slots.
fn actual(
    history: &History,
    period: &Range<Timestamp>,
    until: Timestamp,
    not_scored: &BTreeSet<String>,
) -> Side {
    let mut side = Side::default();
    let mut add = |id: &str, due: Timestamp, end: Timestamp, started: bool| {
        let row = history.row_of(id).map(|(row, _)| row);
        if let Some(row) =
            row.filter(|row| period.contains(&due) && !not_scored.contains(owner_of(row)))
        {
            let (score, wait) = (side.tasks.entry(row).or_default(), end.min(until).since(due));
            score.started += u64::from(started && end <= until);
            score.total_wait_ms += wait.as_millis() as u64;
            score.late_ms = score.late_ms.max(wait.as_millis() as u64);
        }
    };
    let mut changes = Vec::new();
    for (id, attempts) in &history.attempts {
        let one_off = history.one_offs.get(id);
        for attempt in attempts.values() {
            if attempt.number == 1 && (one_off.is_none() || attempt.run == 1) {
                let due = one_off.map_or(attempt.due, |it| {
                    if it.wanted_worker { it.due } else { attempt.opened }
                });
                add(id, due, attempt.opened, true);
            }
            if period.contains(&attempt.opened) && !attempt.worker.is_empty() {
                let slots = i64::from(history.slots_of(id));
                let end = (attempt.opened + attempt.duration).plus_micros(1);
                changes.extend([(attempt.opened, slots), (end, -slots)]);
            }
        }
    }
    for (id, task) in &history.one_offs {
        if task.wanted_worker && !history.attempts.contains_key(id) {
            add(id, task.due, task.finished.unwrap_or(until), false);
        }
    }
    for (id, (task, _)) in &history.schedules {
        for run in task.last_run.iter().filter(|run| run.attempts == 0 && run.finished_at.is_none())
        {
            add(id, Timestamp::from_micros(run.scheduled_for), until, false);
        }
    }
    changes.sort_unstable();
    let in_use = changes.iter().scan(0, |slots, (_, change)| {
        *slots += change;
        Some(*slots)
    });
    Side { peak_slots: in_use.max().unwrap_or(0) as u64, ..side }
}

async fn count_skips(
    client: &Client,
    history: &mut History,
    period: &Range<Timestamp>,
    not_scored: &BTreeSet<String>,
    side: &mut Side,
) -> Result<(), Failure> {
    let mut request = v1::ListBadRunsRequest {
        status: vec![v1::TaskStatus::Skipped.into()],
        from: Some(period.start.as_micros()),
        to: Some(period.end.as_micros()),
        page_size: PAGE,
        ..Default::default()
    };
    loop {
        let send = async |mut to: Services| to.overview.list_bad_runs(request.clone()).await;
        let page = client.call(Read, send).await?;
        history.count(page.runs.len(), page.partial)?;
        let is_lost =
            |run: &v1::Run| ReasonCode::of_skipped(&run.reason) != Some(ReasonCode::Closed);
        for id in page.runs.into_iter().filter(is_lost).map(|run| run.task_id) {
            if history.schedules.contains_key(&id) && !not_scored.contains(&id) {
                side.tasks.entry(id).or_default().skipped += 1;
            }
        }
        request.page_token = page.next_page_token;
        if request.page_token.is_empty() {
            return Ok(());
        }
    }
}

/// Gives each run of a schedule, and each of its steps, the attempts that it actually had.
fn add_actual_durations(history: &History, model: &mut engine::Model) {
    for id in history.attempts.keys().filter(|id| history.schedules.contains_key(owner_of(id))) {
        let Some((row, _)) = history.row_of(id) else { continue };
        let workflow =
            |token: dtask_core::id::Token| history.attempts.get(owner_of(id))?.get(&token.0);
        let workflow = Role::of(id).step().and_then(Step::run).and_then(workflow);
        let runs = model.actual.entry(row.into()).or_default();
        for (attempt, sample) in history.samples_of(id) {
            runs.entry(workflow.unwrap_or(attempt).due).or_default().push(sample);
        }
    }
}

fn total<'a>(scores: impl Iterator<Item = &'a Score>) -> Score {
    scores.fold(Score::default(), |sum, it| Score {
        started: sum.started + it.started,
        total_wait_ms: sum.total_wait_ms + it.total_wait_ms,
        late_ms: sum.late_ms.max(it.late_ms),
        skipped: sum.skipped + it.skipped,
    })
}

fn median(scores: &[Score]) -> Score {
    let of = |figure: fn(&Score) -> u64| Figure::of(scores.iter().map(figure)).median;
    Score {
        started: of(|it| it.started),
        total_wait_ms: of(|it| it.total_wait_ms),
        late_ms: of(|it| it.late_ms),
        skipped: of(|it| it.skipped),
    }
}

fn predicted(trials: &[Trial]) -> Side {
    let mut rows: BTreeMap<String, Vec<Score>> = BTreeMap::new();
    for (number, trial) in trials.iter().enumerate() {
        for (row, it) in trial.tasks.iter().filter(|(row, _)| ***row != *UNSCORED) {
            let scores =
                rows.entry(row.to_string()).or_insert(vec![Score::default(); trials.len()]);
            scores[number] = Score {
                started: it.started,
                total_wait_ms: it.total_wait.as_millis() as u64,
                late_ms: it.latest.as_ref().map_or(0, |latest| latest.wait.as_millis() as u64),
                skipped: it.skipped.values().sum(),
            };
        }
    }
    let totals: Vec<_> =
        (0..trials.len()).map(|at| total(rows.values().map(|it| &it[at]))).collect();
    Side {
        total: median(&totals),
        peak_slots: Figure::of(trials.iter().map(|trial| trial.slots.peak())).median,
        tasks: rows.into_iter().map(|(row, scores)| (row, median(&scores))).collect(),
    }
}

impl Report {
    fn text(&self) -> String {
        let row = |name: &str, of: &dyn Fn(&Side) -> u64, format: fn(u64) -> String| {
            let actual = of(&self.actual);
            let with_error = |side| match of(side) {
                value if value == actual || format(actual) == format(0) => format(value),
                value => format!(
                    "{} ({:+.1}%)",
                    format(value),
                    100.0 * (value as f64 / actual as f64 - 1.0)
                ),
            };
            [name.to_owned(), format(actual), with_error(&self.replayed), with_error(&self.learned)]
        };
        let count = |value: u64| value.to_string();
        let totals = [
            row("runs started", &|it| it.total.started, count),
            row("total wait", &|it| it.total.total_wait_ms, duration),
            row("latest start", &|it| it.total.late_ms, duration),
            row("skipped", &|it| it.total.skipped, count),
            row("peak slots", &|it| it.peak_slots, count),
        ];
        let mut tasks: Vec<_> = self.actual.tasks.iter().collect();
        tasks.sort_by_key(|(_, score)| Reverse(score.total_wait_ms));
        let rows = tasks.iter().take(LINES_MAX).map(|(name, _)| {
            row(name, &|side| side.tasks.get(*name).map_or(0, |it| it.total_wait_ms), duration)
        });
        let head = |first| [first, "ACTUAL", "REPLAYED (ENGINE ERROR)", "LEARNED (MODEL ERROR)"];
        format!(
            "back-test from {} to {}; {} not scored\n\n{}\n\n{}{}",
            self.from,
            self.to,
            out::counted(self.not_scored.len(), "changed schedule"),
            table(head("ALL TASKS"), totals),
            table(head("TOTAL WAIT OF"), rows),
            more(tasks.len()),
        )
    }
}
