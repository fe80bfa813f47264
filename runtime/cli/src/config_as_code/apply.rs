//! `dtask apply`: makes the cluster's queue limits, calendars and tasks match a set of files. All
//! files are validated before the first request. Each queue, then each calendar and then each task
//! is fetched, and created, updated or left unchanged.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::pin::pin;

use clap::Args;
use dtask_core::client::ResendPolicy;
use dtask_core::spec::calendars::Calendars;
use dtask_proto::v1;
use dtask_server::convert::spec::{new_task, refuse_empty_schedule};
use futures_util::{StreamExt as _, stream};
use serde::Serialize;

use super::row::with_retry_hint;
pub(crate) use super::row::{ApplyResult, ApplyRow, Kind};
use super::{calendars, pause, prune, queues};
use crate::client::Client;
use crate::failure::{Failure, code};
use crate::files;
use crate::files::declared::Declared;
use crate::files::diff::Difference;
use crate::files::read::Definitions;
use crate::show::out::{self, Printer};
use crate::show::schedule::{self, Timing};
use crate::show::{pitfalls, tables};
use crate::task::delivery::Delivery;
use crate::task::{fetch_task, submit};

/// The number of tasks applied concurrently. Requests that arrive together share a log sync.
const CONCURRENCY: usize = 16;

/// The name of the difference between the pause of a task and `paused` in its file.
const PAUSED: &str = "paused";

/// The note for a new schedule whose fire times have all passed.
const ENDED: &str = "not created: the schedule has no fire time left; correct or remove it";

/// The fields that decide the fire times of a task.
const SCHEDULE_FIELDS: [&str; 13] = [
    "at",
    "every",
    "every_from",
    "cron_expr",
    "timezone",
    "dst_gap",
    "dst_fold",
    "starts_at",
    "ends_at",
    "except",
    "calendars",
    "on_closed",
    "business_day",
];

/// `dtask apply`
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  dtask apply -f schedules --dry-run\n  \
    dtask apply -f nightly.yaml mail.yaml\n  dtask apply -f schedules --owner ops --prune\n  \
    dtask export | dtask apply -f -\n\n\
    Output: + created, ~ updated, - deleted, ! not applied, = unchanged.")]
pub(crate) struct ApplyArgs {
    /// YAML or JSON files with tasks, calendars and queue limits, directories to search
    /// recursively, or - for standard input
    #[arg(short, long, value_name = "FILE", required = true, num_args = 1..)]
    file: Vec<PathBuf>,
    /// Owner to set on the tasks and calendars, such as a team; those of other owners are
    /// never changed
    #[arg(long, value_name = "NAME", value_parser = crate::task::filter::not_empty)]
    owner: Option<String>,
    /// Delete the owner's schedules and calendars that are not in the files (requires --owner).
    /// Queue limits have no owner, and are kept
    #[arg(long, requires = "owner")]
    prune: bool,
    /// Allow --prune to delete all of the owner's schedules when the files contain no tasks
    #[arg(long, requires = "prune")]
    yes: bool,
    /// Print the changes without applying them
    #[arg(long)]
    dry_run: bool,
    /// Exit with status 1 if anything would change (requires --dry-run)
    #[arg(long, requires = "dry_run")]
    exit_code: bool,
}

#[derive(Debug, Serialize)]
struct ApplyReport {
    dry_run: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    queues: Vec<ApplyRow>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    calendars: Vec<ApplyRow>,
    tasks: Vec<ApplyRow>,
}

impl ApplyArgs {
    /// Exits with status 1 if a task was not applied, or if `--exit-code` finds changes.
    pub(crate) async fn run(&self, client: &Client, out: &Printer) -> Result<(), Failure> {
        let allow_empty = self.yes || self.prune && self.dry_run;
        let owner = self.owner.as_deref();
        let files = read_wanted(&self.file, owner, allow_empty)?;
        if files.tasks.is_empty() && !allow_empty && (self.prune || files.count() == 0) {
            let none = Failure::usage("the files contain no tasks");
            return Err(match self.prune {
                true => none.hint("pass --yes to delete all of the owner's schedules"),
                false => none.hint("a task needs an `id` and a `type`; see `dtask export`"),
            });
        }
        let wanted = &files.tasks;
        let named: BTreeSet<String> = wanted.iter().map(|task| task.spec.id.clone()).collect();
        let delivery = Delivery::of_tasks(wanted.iter().map(|task| &task.spec));
        let all = files.count();
        let mut tasks: Vec<ApplyRow> = Vec::new();
        let limited = queues::apply_all(client, &files.queues, self.dry_run, &mut tasks).await;
        let failed = tasks.iter().filter(|row| row.result == ApplyResult::Failed);
        let failed_queues: &[String] = &Vec::from_iter(failed.map(|row| row.id.clone()));
        let known = match limited {
            Ok(()) => calendars::apply_all(client, &files, owner, self.dry_run, &mut tasks).await,
            Err(unreachable) => Err(unreachable),
        };
        // A closed pipe (`dtask apply … | head`) must not stop the remaining tasks.
        let mut printed = Ok(());
        let mut print = |row: &ApplyRow| {
            if out.is_table() && printed.is_ok() {
                printed = out::text(&row.lines());
            }
            row.messages.iter().for_each(|line| out::note(line));
        };
        tasks.iter().for_each(&mut print);
        let (known, mut unreachable) = match known {
            Ok(known) => (known, None),
            Err(failure) => (Calendars::new(), Some(failure)),
        };
        let mut wanted = wanted.iter().take(if unreachable.is_none() { all } else { 0 }).cloned();
        let known = &known;
        let apply = move |task: Declared| async move {
            let id = task.spec.id.clone();
            (id, self.apply(client, task, known, failed_queues).await)
        };
        // The first task is applied alone, to find a reachable node.
        let first = stream::iter(wanted.next()).then(apply);
        let others = stream::iter(wanted).map(apply).buffered(CONCURRENCY);
        let mut rows = pin!(first.chain(others));
        while let Some((id, row)) = rows.next().await {
            let row = match row {
                Ok(row) => row,
                // The remaining requests would fail in the same way.
                Err(failure) if failure.code == code::UNREACHABLE => {
                    unreachable = Some(failure);
                    break;
                }
                Err(failure) => ApplyRow::failed(id, &failure),
            };
            print(&row);
            tasks.push(row);
        }
        if let (Some(owner), None, true) = (&self.owner, &unreachable, self.prune) {
            let before = tasks.len();
            unreachable = prune::prune(client, owner, &named, self.dry_run, &mut tasks).await.err();
            if unreachable.is_none() {
                let pruned = calendars::prune(client, owner, &files, self.dry_run, &mut tasks);
                unreachable = pruned.await.err();
            }
            tasks.iter().skip(before).for_each(print);
        }
        if unreachable.is_none() {
            delivery.warn(client).await;
        }
        let outcome = self.outcome(&tasks, all, unreachable);
        let [queues, calendars] = [Kind::Queue, Kind::Calendar]
            .map(|kind| Vec::from_iter(tasks.extract_if(.., |row| row.kind == kind)));
        let applied = ApplyReport { dry_run: self.dry_run, queues, calendars, tasks };
        let printed = printed.and_then(|()| out.show(&applied, ApplyReport::summary));
        outcome.and(printed)
    }

    /// Fetches one task, and creates or updates it as needed.
    async fn apply(
        &self,
        client: &Client,
        task: Declared,
        known: &Calendars,
        failed_queues: &[String],
    ) -> Result<ApplyRow, Failure> {
        let Declared { spec: wanted, paused } = task;
        let current = fetch_task(client, &wanted.id).await?;
        if let Some(refused) = refusal(current.as_ref(), &wanted, self.owner.as_deref()) {
            return Ok(refused);
        }
        let seen = current.as_ref().map(|current| (current.incarnation, current.revision));
        let is_paused = paused.unwrap_or(current.as_ref().is_some_and(|it| it.paused.is_some()));
        pitfalls::refuse_new_rule(&wanted, current.as_ref())?;
        let checked = current.clone().filter(|_| self.dry_run);
        let mut row = plan(current, &wanted, paused, known)?;
        if matches!(row.result, ApplyResult::Created | ApplyResult::Updated) {
            queues::require(&wanted, failed_queues)?;
            calendars::require(&wanted, known)?;
        }
        // A stored task stays editable.
        let is_payload = |field: &str| field.starts_with("payload") || field.starts_with("steps");
        if row.result == ApplyResult::Created || row.changes.iter().any(|it| is_payload(&it.field))
        {
            pitfalls::refuse_literal_secrets(&wanted)?;
            dtask_server::convert::new_payload::check(&wanted, None)?;
        }
        let planned = match checked.filter(|_| row.result == ApplyResult::Updated) {
            Some(it) => crate::calendars::predict_edit(client, &it, &wanted, known).await?,
            None => None,
        };
        let predicted = |paused| Timing::predicted(&wanted, crate::now(), paused, known);
        // A schedule whose fire times have passed is not an error, because the file may be an old
        // export, or its task may have left the history database.
        let is_recurring = wanted.every.is_some() || !wanted.cron_expr.is_empty();
        let is_new = row.result == ApplyResult::Created;
        let has_ended = is_new && is_recurring && predicted(false).next.is_none();
        let left =
            |note| Ok(ApplyRow { note, ..ApplyRow::new(wanted.id.clone(), ApplyResult::Left) });
        if has_ended {
            refuse_empty_schedule(&new_task(wanted.clone(), String::new)?)?;
        }
        let placeholder = (is_new && paused == Some(true) && !has_ended)
            .then(|| pause::placeholder(&wanted))
            .transpose()?;
        let timing = match row.result {
            ApplyResult::Removed
            | ApplyResult::Unchanged
            | ApplyResult::Left
            | ApplyResult::Failed => None,
            _ if self.dry_run && has_ended => return left(ENDED.to_owned()),
            _ if self.dry_run => {
                Some(Timing { paused: is_paused, ..planned.unwrap_or_else(|| predicted(false)) })
            }
            // The cluster's clock decides whether the schedule has ended.
            ApplyResult::Created => match create(client, &wanted, placeholder).await {
                Ok(Creation::Done(timing)) => Some(timing),
                Ok(Creation::Left(note)) => return left(note),
                Err(it) if has_ended && it.code == code::REFUSED => return left(ENDED.to_owned()),
                Err(failure) => return Err(failure),
            },
            ApplyResult::Updated => {
                change(client, &wanted, seen, &row.changes).await.map_err(with_retry_hint)?
            }
        };
        let is_new_schedule = row.result == ApplyResult::Created
            || row.changes.iter().any(|change| SCHEDULE_FIELDS.contains(&&*change.field));
        if let Some(timing) = timing.filter(|_| is_new_schedule) {
            row.messages = schedule::lines(&wanted, timing, known);
        }
        if self.dry_run && row.result == ApplyResult::Created && !wanted.unique.is_empty() {
            let text = "it is created only if its unique key is free";
            row.messages.push(schedule::note(&wanted.id, text));
        }
        Ok(row)
    }

    fn outcome(
        &self,
        tasks: &[ApplyRow],
        all: usize,
        unreachable: Option<Failure>,
    ) -> Result<(), Failure> {
        let of = |act| tasks.iter().filter(move |row| row.result == act);
        let done = of(ApplyResult::Created)
            .chain(of(ApplyResult::Updated))
            .chain(of(ApplyResult::Removed))
            .count();
        let has = |kind| tasks.iter().any(|row| row.kind == kind);
        let kinds = match (has(Kind::Calendar), has(Kind::Queue)) {
            (false, false) => "tasks",
            (true, false) => "tasks and calendars",
            (false, true) => "tasks and queues",
            (true, true) => "tasks, calendars and queues",
        };
        if let Some(unreachable) = unreachable {
            if tasks.is_empty() || self.dry_run {
                return Err(unreachable);
            }
            let message = match all.saturating_sub(tasks.len()) {
                0 => "some schedules may not have been pruned".to_owned(),
                left => format!("{left} of {all} {kinds} may not have been applied"),
            };
            let message = format!("{message}: {}", unreachable.message);
            return Err(Failure::new(code::TASK_FAILED, message).hint("run `dtask apply` again"));
        }
        let failed: Vec<_> = of(ApplyResult::Failed).map(ApplyRow::label).collect();
        if !failed.is_empty() {
            // The total includes pruned tasks.
            let all = all.max(tasks.len());
            let message =
                format!("{} of {all} {kinds} failed: {}", failed.len(), failed.join(", "));
            return Err(Failure::new(code::TASK_FAILED, message));
        }
        match self.exit_code && done > 0 {
            true => Err(Failure::quiet(code::TASK_FAILED)),
            false => Ok(()),
        }
    }
}

/// Reads and validates the files, and gives each task and calendar the owner.
pub(crate) fn read_wanted(
    paths: &[PathBuf],
    owner: Option<&str>,
    allow_empty: bool,
) -> Result<Definitions, Failure> {
    let mut wanted = files::read::definitions(&files::read_sources(paths, allow_empty)?)?;
    if let Some(owner) = owner {
        for Declared { spec, .. } in &mut wanted.tasks {
            prune::claim("task", &spec.id, &mut spec.owner, owner)?;
        }
        for calendar in &mut wanted.calendars {
            prune::claim("calendar", &calendar.name, &mut calendar.owner, owner)?;
        }
    }
    Ok(wanted)
}

/// The failed row of a task that belongs to another owner.
pub(crate) fn refusal(
    current: Option<&v1::Task>,
    wanted: &v1::TaskSpec,
    owner: Option<&str>,
) -> Option<ApplyRow> {
    let note = prune::conflict("task", &current?.owner, &wanted.owner, owner)?;
    Some(ApplyRow { note, ..ApplyRow::new(wanted.id.clone(), ApplyResult::Failed) })
}

/// Decides what to do to make the current task match its file.
pub(crate) fn plan(
    current: Option<v1::Task>,
    wanted: &v1::TaskSpec,
    paused: Option<bool>,
    calendars: &Calendars,
) -> Result<ApplyRow, Failure> {
    let id = wanted.id.clone();
    let row = |result, changes, note| Ok(ApplyRow { changes, note, ..ApplyRow::new(id, result) });
    let Some(current) = current else {
        return row(ApplyResult::Created, Vec::new(), String::new());
    };
    let mut changes = files::diff::changes(&current, wanted.clone())?;
    let same_spec = changes.is_empty();
    // A finished task has no pause state to compare.
    if let Some(to) =
        paused.filter(|to| current.finished_at.is_none() && *to != current.paused.is_some())
    {
        changes.push(Difference { field: PAUSED.to_owned(), from: (!to).into(), to: to.into() });
    }
    let recurring = wanted.every.is_some() || !wanted.cron_expr.is_empty();
    let was_recurring = current.every.is_some() || current.cron_expr.is_some();
    let ended = current.finished_at.is_some().then(|| tables::status(current.status()));
    let started = current.last_run.as_ref().is_some_and(|run| run.attempts > 0);
    let recreate_hint =
        format!("to recreate it, run `dtask task delete {}` and apply again", current.id);
    // A cancelled schedule takes the status of a later manual run, but still ended too early.
    let was_cancelled = || {
        let has_time_left =
            || Timing::predicted(wanted, crate::now(), false, calendars).next.is_some();
        let same_clock = !changes.iter().any(|change| SCHEDULE_FIELDS.contains(&&*change.field));
        let is_unlimited = current.ends_at.is_none() && wanted.ends_at.is_none();
        current.status() == v1::TaskStatus::Cancelled
            || current.max_runs.is_none() && (same_clock || is_unlimited) && has_time_left()
    };
    match ended {
        Some(how) if recurring && was_recurring && was_cancelled() => {
            let note = format!(
                "the schedule has ended ({how}); run `dtask task resume {0}` to restart it with \
                 its history, or `dtask task delete {0}` and apply again to recreate it",
                current.id
            );
            row(ApplyResult::Failed, changes, note)
        }
        Some(how) if recurring && !changes.is_empty() => {
            let note =
                format!("the schedule has ended ({how}) and cannot be updated; {recreate_hint}");
            row(ApplyResult::Failed, changes, note)
        }
        _ if changes.is_empty() => row(ApplyResult::Unchanged, changes, String::new()),
        Some(how) => row(
            ApplyResult::Left,
            changes,
            format!("the task has finished ({how}); {recreate_hint}"),
        ),
        None if recurring != was_recurring => {
            let note =
                format!("cannot convert between a one-off task and a schedule; {recreate_hint}");
            row(ApplyResult::Failed, changes, note)
        }
        None if !recurring && started && !same_spec => {
            row(ApplyResult::Left, changes, "not updated: the task has already started".to_owned())
        }
        None => row(ApplyResult::Updated, changes, String::new()),
    }
}

/// The result of [`create`].
enum Creation {
    Done(Timing),
    /// Nothing was created, for this reason.
    Left(String),
}

/// Creates a task; with a placeholder, creates it paused.
async fn create(
    client: &Client,
    wanted: &v1::TaskSpec,
    placeholder: Option<v1::TaskSpec>,
) -> Result<Creation, Failure> {
    let is_paused = placeholder.is_some();
    let first = placeholder.unwrap_or_else(|| wanted.clone());
    let accepted = submit::submit(client, first, None).await.map_err(with_retry_hint)?;
    if !accepted.created {
        let repeated = || "the task was already submitted; apply again to compare it".to_owned();
        return Ok(Creation::Left(submit::holder_note(wanted, &accepted).unwrap_or_else(repeated)));
    }
    if !is_paused {
        return Ok(Creation::Done(Timing::accepted(&accepted)));
    }
    let unfinished = |failure: Failure| {
        failure.hint("the task exists but cannot fire yet; apply again to finish it")
    };
    let task = pause::pause(client, &wanted.id).await.map_err(unfinished)?;
    let seen = Some((task.incarnation, task.revision));
    let task = update(client, wanted.clone(), seen).await.map_err(unfinished)?;
    Ok(Creation::Done(Timing::changed(&task)))
}

/// Applies the changes to an existing task, and returns its timing if its spec changed. A pause
/// comes first and a resume last, so that the task never fires with a spec meant to be paused.
async fn change(
    client: &Client,
    wanted: &v1::TaskSpec,
    seen: Option<(u64, u32)>,
    changes: &[Difference],
) -> Result<Option<Timing>, Failure> {
    let paused = changes.iter().find(|it| it.field == PAUSED).and_then(|it| it.to.as_bool());
    if paused == Some(true) {
        pause::pause(client, &wanted.id).await?;
    }
    let mut timing = None;
    if changes.iter().any(|it| it.field != PAUSED) {
        timing = Some(Timing::changed(&update(client, wanted.clone(), seen).await?));
    }
    if paused == Some(false) {
        let next = pause::resume(client, &wanted.id).await?.next_run_at;
        timing = timing.map(|timing| Timing { next, paused: false, ..timing });
    }
    Ok(timing)
}

/// Replaces a task's spec if its incarnation and revision still equal `seen`. Safe to resend.
async fn update(
    client: &Client,
    task: v1::TaskSpec,
    seen: Option<(u64, u32)>,
) -> Result<v1::Task, Failure> {
    let (incarnation, revision) = seen.unzip();
    let request = v1::UpdateTaskRequest {
        task: Some(task),
        reset: Vec::new(),
        replace: true,
        revision,
        incarnation,
    };
    let send = async |mut to: dtask_client::Services| to.tasks.update_task(request.clone()).await;
    client.call(ResendPolicy::SameId, send).await
}

impl ApplyReport {
    fn summary(&self) -> String {
        let rows = self.tasks.iter().chain(&self.calendars).chain(&self.queues);
        let same = rows.filter(|row| row.result == ApplyResult::Unchanged).count();
        if same == 0 { String::new() } else { format!("= {same} unchanged") }
    }
}

#[cfg(test)]
mod tests;
