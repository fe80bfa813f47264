//! `dtask forecast`: simulates a period with the real scheduler, compares what-ifs with a baseline
//! and checks limits (docs/reference/forecast.md). `dtask_explain` runs the simulation.

mod backtest;
mod calendars;
mod chart;
mod clock;
mod file;
pub(crate) mod fuzzing;
mod gate;
mod history;
mod learn;
mod model;
mod progress;
mod size;
mod summary;
mod table;
#[cfg(test)]
mod tests;
mod trials;
mod what_if;

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Args;
use dtask_client::Services;
use dtask_client::api::when::parse_query_time;
use dtask_core::client::ResendPolicy::Read;
use dtask_core::spec::FieldError;
use dtask_core::spec::draft::check_time;
use dtask_core::spec::text::{format_duration_ms, parse_duration_ms, shell_option};
use dtask_core::time::Timestamp;
use dtask_proto::v1;
use dtask_server::convert::edit::spec_of;
use dtask_server::convert::views;
use dtask_server::serve::backup;

use self::gate::Rule;
use self::history::History;
use self::model::{Model, Task};
use self::summary::Summary;
use self::table::Report;
use self::trials::Plan;
use self::what_if::WhatIfs;
use crate::client::Client;
use crate::failure::{Failure, code};
use crate::files;
use crate::show::out::{self, Printer, counted};

const SPAN_MS: std::ops::RangeInclusive<u64> = 1_000..=366 * 86_400_000;

/// `dtask forecast`
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  dtask forecast --for 7d --slots w2=0 --svg week.svg\n  \
    dtask forecast -f schedules --fail-on 'report:late>10m,skipped>0'\n  \
    dtask forecast --save-model model.yaml\n  dtask forecast --model model.yaml --slower 1.5\n  \
    dtask forecast --backtest 7d")]
pub(crate) struct ForecastArgs {
    /// Start of the period, such as 2027-03-22T00:00:00Z or +2d [default: now]
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    from: Option<String>,
    /// Length of the period, at most 366d
    #[arg(long = "for", value_name = "DURATION", default_value = "7d")]
    span: String,
    /// Number of simulations with different draws of the durations, from 1 to 100
    #[arg(long, value_name = "N", default_value_t = 10)]
    #[arg(value_parser = clap::value_parser!(u8).range(1..=100))]
    trials: u8,
    /// Seed of the draws; the same model, period and seed give the same result
    #[arg(long, value_name = "N", default_value_t = 0)]
    seed: u64,
    /// Exit with status 1 if the median exceeds a limit: late>DURATION, skipped>N, failed>N or
    /// depth>N. The prefix ID: applies a limit to one task, or for depth to one queue
    #[arg(long, value_name = "LIMITS", value_delimiter = ',', value_parser = Rule::parse)]
    fail_on: Vec<Rule>,
    /// Write a chart of each queue's slots and depth to this file
    #[arg(long, value_name = "FILE")]
    svg: Option<PathBuf>,
    /// Forecast a past period of this length, and compare the result with what happened. The period
    /// ends now unless you pass --from
    #[arg(long, value_name = "DURATION")]
    #[arg(conflicts_with_all = ["span", "fail_on", "svg", "model", "save_model", "backup", "WhatIfs"])]
    backtest: Option<String>,
    /// Read the model from this file instead of learning it from the cluster
    #[arg(long, value_name = "FILE", help_heading = "Model")]
    model: Option<PathBuf>,
    /// Write the model to this file, as YAML without payloads and before any what-if
    #[arg(long, value_name = "FILE", help_heading = "Model")]
    save_model: Option<PathBuf>,
    /// Repeat the one-off tasks of this much recent history
    #[arg(long, value_name = "DURATION", default_value = "7d", conflicts_with = "model")]
    #[arg(help_heading = "Model")]
    history: String,
    /// Start from the time, tasks and queues of this backup instead of an idle cluster
    #[arg(long, value_name = "FILE", conflicts_with = "from", help_heading = "Model")]
    backup: Option<PathBuf>,
    #[command(flatten)]
    what_ifs: WhatIfs,
    #[arg(from_global)]
    namespace: Option<String>,
}

impl ForecastArgs {
    pub(crate) const fn needs_cluster(&self) -> bool {
        self.model.is_none()
    }

    pub(crate) async fn run(&self, client: Option<&Client>, out: &Printer) -> Result<(), Failure> {
        if let Some((text, client)) = self.backtest.as_ref().zip(client) {
            let span = span("--backtest", text)?;
            let plan = self.plan(crate::now().plus_micros(-(span.as_micros() as i64)), span)?;
            let repeat = self::span("--history", &self.history)?;
            self.check_view(client).await?;
            return backtest::run(client, (plan, self.trials.into()), repeat, out).await;
        }
        let report = self.report(client).await?;
        let printed = out.show(&report, Report::text);
        self.verdict(report).and(printed)
    }

    /// Fails if a limit is exceeded, or if the limits are only met by a guess.
    fn verdict(&self, report: Report) -> Result<(), Failure> {
        let failed = report.violations.iter().filter(|violation| violation.fails);
        let failed: Vec<_> = failed.map(gate::Violation::label).collect();
        let mut doubts = report.doubts.into_iter();
        let verdict = match failed.is_empty() {
            true if self.fail_on.is_empty() => None,
            true => doubts
                .next()
                .map(|it| Failure { message: format!("--fail-on: {}", it.message), ..it }),
            false => {
                let message = format!("the forecast exceeds its limits: {}", list(&failed));
                Some(Failure::new(code::TASK_FAILED, message))
            }
        };
        doubts.for_each(|it| out::note(&format!("warning: {}\nhint: {}", it.message, it.hint)));
        verdict.map_or(Ok(()), Err)
    }

    /// The plan for `--from`, or else for `default_from` without its fraction of a second.
    fn plan(&self, default_from: Timestamp, span: Duration) -> Result<Plan<'_>, Failure> {
        let from = match &self.from {
            Some(text) => parse_query_time("--from", text, crate::now())?,
            None => Timestamp::from_seconds(default_from.as_micros() / 1_000_000),
        };
        check_time("--from", Some(from))?;
        let overtime = gate::overtime(&self.fail_on);
        Ok(Plan { from, span, overtime, backup: self.backup.as_deref(), seed: self.seed })
    }

    async fn report(&self, client: Option<&Client>) -> Result<Report, Failure> {
        let mut plan = self.plan(crate::now(), span("--for", &self.span)?)?;
        let wanted = self.what_ifs.read_files()?;
        let mut model = self.read_model(client).await?;
        if let Some(path) = &self.save_model {
            let text = file::text(&model)?;
            check_readable(path, &text)?;
            save(path, &text)?;
        }
        if model.partial && !self.fail_on.is_empty() {
            let why =
                "--fail-on needs complete history, but the model was learned from a part of it";
            return Err(Failure::usage(why).hint("run `dtask troubles`, and learn the model again"));
        }
        warn_if_partial(model.partial);
        match plan.backup {
            Some(path) => plan.from = start_from_backup(&mut model, path)?,
            None => model.hash_keys(),
        }
        let has_changes = self.what_ifs.complete_baseline(&mut model);
        let baseline = has_changes.then(|| model.to_engine()).transpose()?;
        // The backup, and not the cluster, says which tasks exist.
        let client = client.filter(|_| plan.backup.is_none());
        let has_hashed_keys = plan.backup.is_none();
        let changes =
            self.what_ifs.apply_files(&mut model, has_hashed_keys, wanted, client).await?;
        self.what_ifs.apply_options(&mut model)?;
        if model.workers.iter().all(|worker| worker.slots == 0) {
            let why = "the model has no workers, so no run can start";
            if !self.fail_on.is_empty() && baseline.as_ref().is_none_or(|it| it.workers.is_empty())
            {
                let hint = "connect the workers, or list them in a file and pass --model";
                return Err(Failure::usage(format!("--fail-on: {why}")).hint(hint));
            }
            out::note(&format!("warning: {why}"));
        }
        warn_if_durable(model.specs().any(|spec| spec.durable));
        let mut changed = model.to_engine()?;
        changed.slowdown_permille = self.what_ifs.slower;
        let trials = usize::from(self.trials);
        if plan.backup.is_some() {
            // The engine's model lacks the schedules that the backup already has.
            let mut whole = model.clone();
            whole.tasks.iter_mut().for_each(|task| task.in_backup = false);
            let tasks = whole.to_engine()?.tasks;
            let sides = 1 + usize::from(baseline.is_some());
            plan.check_size(
                &dtask_explain::forecast::Model { tasks, ..changed.clone() },
                sides * trials,
            )?;
        }
        let before = baseline.as_ref().map_or((&changed, 0), |baseline| (baseline, trials));
        let [after, before] = plan.run([(&changed, trials), before])?;
        let (forecast, baseline) = (Summary::of(&after), baseline.map(|_| Summary::of(&before)));
        self.check_durations(&forecast)?;
        let period = plan.from..plan.from + plan.span;
        let violations = gate::check(&self.fail_on, &forecast, baseline.as_ref())?;
        // A guess in the baseline matters only if it excuses a violation.
        if let Some(baseline) = baseline.as_ref().filter(|_| violations.iter().any(|it| !it.fails))
        {
            self.check_durations(baseline)?;
        }
        let report = Report {
            from: period.start.to_string(),
            to: period.end.to_string(),
            trials,
            seed: self.seed,
            schedules: model.tasks.iter().filter(|task| model::is_schedule(&task.spec)).count(),
            changes,
            clock_changes: clock::changes(&model, &period),
            violations,
            doubts: self.doubts(&model, &forecast),
            forecast,
            baseline,
        };
        if let Some(path) = &self.svg {
            save(path, &chart::svg(&report, &period))?;
        }
        Ok(report)
    }

    async fn read_model(&self, client: Option<&Client>) -> Result<Model, Failure> {
        let client = match (&self.model, client) {
            (Some(path), _) => return file::read(&files::read_source(path)?),
            (None, Some(client)) => client,
            (None, None) => return Err(Failure::usage("pass --model, or connect to a cluster")),
        };
        let (now, repeat) = (crate::now(), span("--history", &self.history)?);
        let since = now.plus_micros(-(repeat.as_micros() as i64));
        let default_retain = self.check_view(client).await?;
        let history = History::read(client, since, now).await?;
        let delayed = history.one_offs.values().filter(|it| it.due > now && it.finished.is_none());
        let omitted = history.backlog + delayed.count() as u64;
        if omitted > 0 && self.backup.is_none() {
            out::note(&format!(
                "note: the forecast starts idle, without the {} now running, waiting or delayed; \
                 pass --backup to include them",
                counted(omitted, "run")
            ));
        }
        let model = history.model(now, since..now, None);
        let observed = history.observed(client, since..now, default_retain).await?;
        let retain = default_retain.and_then(|it| u64::try_from(it).ok());
        let is_erased = |it: &u64| model.arrivals.is_empty() && Duration::from_millis(*it) < repeat;
        if let Some(retain) = retain.filter(|it| is_erased(it) && !self.fail_on.is_empty()) {
            let retain = format_duration_ms(retain);
            let why = format!("the default retention of {retain} may have deleted one-off tasks");
            return Err(Failure::usage(format!("--fail-on: {why}"))
                .hint(format!("if that time is typical, pass --history {retain}")));
        }
        let oldest = model.arrivals.iter().map(|arrival| now.since(arrival.at)).max();
        if let Some(oldest) = oldest.filter(|oldest| *oldest < repeat / 2 && observed.is_none()) {
            out::note(&format!(
                "note: the one-off tasks of the last {} repeat only every {}; shorten --history to \
                 repeat them more often",
                table::duration(oldest.as_millis() as u64),
                self.history
            ));
        }
        Ok(Model { repeat: Some(repeat), observed, ..model })
    }

    /// Warns if the cluster is paused, or if the client sees only a part of the load on the workers.
    /// Returns the cluster's default retention.
    async fn check_view(&self, client: &Client) -> Result<Option<i64>, Failure> {
        let send = async |mut to: Services| to.cluster.get_cluster(v1::GetClusterRequest {}).await;
        if client.call(Read, send).await?.paused.is_some() {
            out::note("note: the cluster is paused, and the forecast resumes it");
        }
        // Only a token that is not limited to queues or types may read the settings.
        let send =
            async |mut to: Services| to.cluster.get_settings(v1::GetSettingsRequest {}).await;
        let settings = match self.namespace.as_ref().is_some_and(|name| !name.is_empty()) {
            true => None,
            false => match client.call(Read, send).await {
                Err(failure) if failure.code == code::REFUSED => None,
                settings => Some(settings?),
            },
        };
        let is_limited = settings.is_none();
        let why = "with a namespace or a limited access token, the model has only a part of the \
                   tasks that use its workers";
        if is_limited && !self.fail_on.is_empty() {
            let hint =
                "use an unlimited token, or check a model from --save-model and pass --model";
            return Err(Failure::usage(format!("--fail-on: {why}")).hint(hint));
        } else if is_limited {
            out::note(&format!("warning: {why}"));
        }
        Ok(settings.and_then(|settings| settings.retain))
    }

    /// Lists the load and the outcomes that the forecast does not know.
    fn doubts(&self, model: &Model, forecast: &Summary) -> Vec<Failure> {
        let mut doubts = Vec::new();
        let text = |span: Duration| format_duration_ms(span.as_millis() as u64);
        let short = model.observed.zip(model.repeat).filter(|(observed, all)| observed < all);
        if let Some((observed, repeat)) = short {
            let (seen, repeat) = (text(observed), text(repeat));
            let why = format!(
                "the history of one-off tasks covers only {seen} of the {repeat} that repeat"
            );
            let hint = match self.model {
                _ if observed.is_zero() => "learn the model again when more tasks have run".into(),
                Some(_) => format!("if that time is typical, set `repeat: {seen}` in the model"),
                None => format!("if that time is typical, pass --history {seen}"),
            };
            match model.arrivals.is_empty() {
                true => out::note(&format!("note: {why}, and has none, so none are simulated")),
                false => doubts.push(Failure::usage(why).hint(hint)),
            }
        } else if !model.arrivals.is_empty()
            && !forecast.tasks.iter().any(|(row, it)| row.starts_with('*') && it.runs.worst > 0)
        {
            let why = "none of the model's one-off tasks arrives in the period";
            match model.repeat {
                Some(_) => out::note(&format!("note: {why}")),
                None => doubts.push(Failure::usage(why).hint("set `repeat` in the model")),
            }
        }
        let undecided = gate::undecided(&self.fail_on, forecast);
        if let Some(first) = undecided.first() {
            let why = format!("runs of {} outlast the simulation and may fail", list(&undecided));
            let limit = shell_option("--fail-on", &format!("{first}:failed>N"));
            doubts.push(Failure::usage(why).hint(format!("allow N failures with {limit}")));
        }
        doubts
    }

    /// Names the tasks without known durations. A limit cannot be checked with a guess.
    fn check_durations(&self, forecast: &Summary) -> Result<(), Failure> {
        let assumed = forecast.tasks.iter().filter(|(_, task)| task.assumed_duration);
        let assumed: Vec<String> = assumed.map(|(name, _)| name.clone()).collect();
        let Some(first) = assumed.first() else { return Ok(()) };
        let unknown = format!("no durations are known for {}", list(&assumed));
        let option = shell_option("--duration", &format!("{first}=5m"));
        let hint = format!("pass {option}, or add them to the model's `durations`");
        if !self.fail_on.is_empty() {
            return Err(Failure::usage(format!("--fail-on: {unknown}")).hint(hint));
        }
        out::note(&format!("warning: {unknown}, so each attempt takes 1m\nhint: {hint}"));
        Ok(())
    }
}

/// Replaces the model's schedules, calendars and queues by those of a backup, and returns its time.
fn start_from_backup(model: &mut Model, path: &Path) -> Result<Timestamp, Failure> {
    let state = backup::read(path).map_err(Failure::usage)?.state;
    let mut schedules = Vec::new();
    state.walk_recurring((0, false), usize::MAX, |record| {
        schedules.extend(state.task_view(record).map(views::task));
        true
    });
    model.tasks.clear();
    model.calendars.clone_from(state.calendars());
    for task in schedules.iter().filter(|task| task.finished_at.is_none()) {
        let (spec, paused) = (model::strip(spec_of(task)?), task.paused.is_some());
        model.tasks.extend(model::is_schedule(&spec).then_some(Task {
            spec,
            paused,
            in_backup: true,
        }));
    }
    model.queues = state.queues().into_iter().map(|queue| views::queue(queue).into()).collect();
    // The empty name is the whole cluster. A learned model does not have its pause either.
    if let Some(cluster) = model.queues.iter_mut().find(|it| it.name.is_empty() && it.paused) {
        out::note("note: the cluster is paused in the backup, and the forecast resumes it");
        cluster.paused = false;
    }
    if state.durable_runs().next().is_some() {
        out::note("note: the backup's durable runs get no events, and end with their next attempt");
    }
    Ok(state.at())
}

/// Parses the length of a period.
fn span(field: &str, text: &str) -> Result<Duration, FieldError> {
    let millis = parse_duration_ms(field, text)?;
    if !SPAN_MS.contains(&millis) {
        let detail = format!("{} is out of range", format_duration_ms(millis));
        return Err(FieldError::invalid(field, detail, "use a duration from 1s to 366d"));
    }
    Ok(Duration::from_millis(millis))
}

/// Joins the first names of a list, and counts the others.
fn list(names: &[String]) -> String {
    let (shown, others) = names.split_at(names.len().min(table::LINES_MAX));
    let others = (!others.is_empty()).then(|| format!(" and {} more", others.len()));
    shown.join(", ") + &others.unwrap_or_default()
}

fn warn_if_partial(partial: bool) {
    if partial {
        out::note(
            "warning: the history database was unavailable or behind, so runs may be missing",
        );
    }
}

fn warn_if_durable(has_durable_tasks: bool) {
    if has_durable_tasks {
        out::note(
            "warning: the forecast ignores the sleeps and event waits of durable tasks, and their \
             waits for children, so their runs do all their work in one attempt and end too early",
        );
    }
}

/// Fails if `--model` would refuse the text because of its size.
fn check_readable(path: &Path, text: &str) -> Result<(), Failure> {
    let checked = match text.len() > files::MAX_BYTES {
        true => Err(format!("it would exceed {}", files::input::size(files::MAX_BYTES))),
        false => files::input::check_limits(text),
    };
    checked.map_err(|why| {
        Failure::usage(format!("the model is too large for {}: {why}", path.display()))
            .hint("shorten --history, for example to 1d")
    })
}

fn save(path: &Path, text: &str) -> Result<(), Failure> {
    std::fs::write(path, text).map_err(|error| {
        Failure::new(code::REFUSED, format!("cannot write {}: {error}", path.display()))
    })
}
