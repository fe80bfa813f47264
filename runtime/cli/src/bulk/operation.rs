//! The options of a bulk operation, and its requests: the preview, then one for each page of tasks.

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use clap::Args;
use dtask_client::api::search;
use dtask_core::client::ResendPolicy;
use dtask_proto::v1::{self, Act};
use dtask_server::service::fresh_id;

use super::report;
use crate::client::Client;
use crate::failure::{Failure, code};
use crate::show::out::{self, Printer, counted};
use crate::signals::Signals;
use crate::task::filter::FilterArgs;

/// The number of tasks per request. Progress is reported after each request.
const PAGE_SIZE: u32 = 1_000;
/// The same for a large selection without schedules, whose ids a reply need not hold. Each request
/// waits for the history database, so fewer are faster.
const LARGE_PAGE_SIZE: u32 = 5_000;
/// With `--rate`, a request has the tasks of this many seconds.
const PACED_REQUEST_SECONDS: u32 = 2;
/// The time limit for a request: the node works for 20 seconds, then finishes its current page.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);
/// The most ids and errors kept for JSON output, the same as in one reply.
const MAX_KEPT: usize = 20;

/// The tasks that a command acts on: one by its id, or many.
#[derive(Args, Clone, Debug)]
pub(crate) struct BulkArgs {
    /// Task ids. Omit them to select tasks with filters or --all
    #[arg(value_name = "ID")]
    ids: Vec<String>,
    #[command(flatten)]
    filter: FilterArgs,
    /// Select all tasks. To cancel, delete or erase schedules, use --recurring instead
    #[arg(long, help_heading = "Bulk operations")]
    all: bool,
    /// Change at most this many tasks per second
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    #[arg(conflicts_with = "ids", allow_negative_numbers = true, help_heading = "Bulk operations")]
    rate: Option<u32>,
    #[command(flatten)]
    confirm: ConfirmArgs,
}

/// Whether a bulk operation is only previewed, or runs without asking.
#[derive(Args, Clone, Copy, Debug)]
pub(crate) struct ConfirmArgs {
    /// Show how many tasks match, without changing them
    #[arg(long, help_heading = "Bulk operations")]
    dry_run: bool,
    /// Do not ask for confirmation. Required when standard input is not a terminal, unless you
    /// name the tasks by id
    #[arg(long, help_heading = "Bulk operations")]
    yes: bool,
}

impl BulkArgs {
    /// Returns the task id if the command is for exactly one task, or `None` for a bulk operation.
    /// `single_only` names a given option that a bulk operation does not accept.
    pub(crate) fn single_id(&self, single_only: Option<&str>) -> Result<Option<&str>, Failure> {
        let chosen = self.filter.request()? != v1::ListTasksRequest::default() || self.all;
        match (&self.ids[..], single_only) {
            ([id], _) if !chosen && !self.confirm.dry_run => Ok(Some(id)),
            ([], _) if !chosen => Err(Failure::usage("no task specified")
                .hint("pass a task id, a filter such as --status or --queue, or --all")),
            (_, Some(option)) => Err(Failure::usage(format!(
                "{option} requires exactly one task id, and cannot be used with filters, \
                 --all or --dry-run"
            ))),
            (_, None) => Ok(None),
        }
    }

    pub(crate) const fn is_confirmed(&self) -> bool {
        self.confirm.yes
    }

    /// Runs the bulk operation `with` on the chosen tasks.
    pub(crate) async fn run_bulk(
        &self,
        client: &Client,
        out: &Printer,
        with: v1::ActOnTasksRequest,
    ) -> Result<(), Failure> {
        let filter = self.filter.request()?;
        // A node refuses a filter that has only `one_off`, unless `all` is set.
        let is_all = self.ids.is_empty()
            && filter == v1::ListTasksRequest { one_off: true, ..Default::default() };
        let request = v1::ActOnTasksRequest {
            filter: (filter != v1::ListTasksRequest::default()).then_some(filter),
            ids: self.ids.clone(),
            all: self.all || is_all,
            rate: self.rate,
            ..with
        };
        run(client, out, request, self.confirm).await
    }
}

/// Runs a bulk operation. Fails if the user does not confirm it, a task refuses it, or tasks may
/// have been missed.
pub(crate) async fn run(
    client: &Client,
    out: &Printer,
    mut request: v1::ActOnTasksRequest,
    ConfirmArgs { dry_run, yes }: ConfirmArgs,
) -> Result<(), Failure> {
    request.request_id = fresh_id();
    search::protect(&mut request).map_err(|error| Failure::usage(error.0.detail))?;
    let (act, by_id) = (request.act(), !request.ids.is_empty());
    // Tasks that are named by id need no confirmation, except on a terminal to end a schedule.
    let has_terminal = io::stdin().is_terminal() && io::stderr().is_terminal();
    let asks =
        !yes && (!by_id || has_terminal && matches!(act, Act::Cancel | Act::Delete | Act::Erase));
    let (mut total, mut counted_tasks, mut page_size) = (None, 0, PAGE_SIZE);
    if dry_run || !by_id || asks {
        let dry = v1::ActOnTasksRequest { dry_run: true, ..request.clone() };
        let seen = send(client, &dry).await?;
        let filter = request.search.as_ref().or(request.filter.as_ref());
        if !by_id && filter.is_none_or(|it| !(it.one_off || it.recurring || it.failing)) {
            check_schedules_are_spared(act, &seen)?;
            if seen.kept_schedules > 0 {
                out::note(&report::how_to_select_schedules(act, request.all));
            }
        }
        let is_empty = seen.count + seen.refused == 0 && !seen.capped;
        if dry_run || is_empty && !by_id {
            out.check_complete(seen.partial, is_empty)?;
            let by_error = |it: &v1::ListTasksRequest| !it.error.is_empty() && it.r#type.is_empty();
            if is_empty && request.search.as_ref().is_some_and(by_error) {
                out::note("note: an error selects workflows only together with --type steps");
            }
            let tense = if dry_run { "would be" } else { "were" };
            return out.show(&seen, |seen| report::preview(act, seen, tense));
        }
        if !by_id || seen.schedule_count != Some(0) {
            if seen.partial {
                out::note(
                    "note: the preview is incomplete, because history is unavailable or behind",
                );
            }
            out::note(&report::preview(act, &seen, "to be"));
        }
        request.as_of = Some(seen.as_of).filter(|_| !by_id);
        request.seen.clone_from(&seen.seen);
        if asks && (!by_id || act == Act::Erase || seen.schedule_count() > 0) {
            confirm(&format!("{} them?", report::words(act).0))?;
        }
        total = Some(report::amount(&seen, seen.count));
        counted_tasks = if by_id { 0 } else { seen.count };
        if seen.schedule_count == Some(0) && seen.count > 2 * LARGE_PAGE_SIZE {
            page_size = LARGE_PAGE_SIZE;
        }
    }
    let paced = request.rate.map(|rate| rate.saturating_mul(PACED_REQUEST_SECONDS));
    request.page_size = Some(paced.unwrap_or(page_size).min(page_size));
    let done = run_pages(client, request, total).await?;
    out.show(&done, |done| report::result(act, done))?;
    if act == Act::Erase && done.done > 0 {
        out::note(
            "note: copies remain in the nodes' logs and in backups, and the workers' logs and \
             trouble notifications can still quote an error",
        );
    }
    let gone = counted_tasks.saturating_sub(done.count + done.left);
    if gone > 0 {
        let cause = match act {
            Act::Retry => "been retried by someone else, or by a request whose reply was lost",
            Act::Erase => "been erased with a workflow or another task that created them",
            _ => "started meanwhile; to prevent that, pause the queue first",
        };
        out::note(&format!(
            "warning: {} of the preview no longer matched, and may have {cause}",
            counted(gone, "task")
        ));
    }
    report::check_refusals(&done)?;
    if done.partial {
        let failure = Failure::incomplete();
        let message = format!("more tasks may match, because {}", failure.message);
        return Err(Failure { message, ..failure });
    }
    Ok(())
}

/// Fails if the preview of a filter that does not ask for schedules would end some. A node of
/// release 0.4.0 spares them only with `one_off`.
fn check_schedules_are_spared(act: Act, seen: &v1::ActOnTasksResponse) -> Result<(), Failure> {
    if seen.schedule_count() == 0 || !matches!(act, Act::Cancel | Act::Delete | Act::Erase) {
        return Ok(());
    }
    let (verb, schedules) = (report::words(act).0, counted(seen.schedule_count(), "schedule"));
    let message =
        format!("the node is older than 0.5.0 and would {verb} {schedules}; nothing was done");
    Err(Failure::usage(message).hint("pass --one-off to leave schedules alone"))
}

/// Sends the operation page by page, and reports progress.
async fn run_pages(
    client: &Client,
    mut request: v1::ActOnTasksRequest,
    total: Option<String>,
) -> Result<v1::ActOnTasksResponse, Failure> {
    let mut sum = v1::ActOnTasksResponse::default();
    let mut stop = Signals::new()
        .map_err(|error| Failure::usage(format!("cannot handle signals: {error}")))?;
    loop {
        let page = tokio::select! {
            biased;
            signal = stop.next() => {
                return Err(stopped(request.act(), &sum, signal));
            }
            page = send(client, &request) => page,
        };
        let page = page.map_err(|failure| {
            if sum.schedule_count() > 0 {
                out::note(&report::result(request.act(), &sum));
            }
            interrupted(sum.done, failure)
        })?;
        request.page_token.clone_from(&page.next_page_token);
        add(&mut sum, page);
        if request.page_token.is_empty() {
            return Ok(sum);
        }
        let of = total.as_ref().map(|total| format!(" of {total}")).unwrap_or_default();
        out::note(&format!("{}{of} tasks processed", sum.count));
    }
}

/// The failure for a signal that stops the operation.
fn stopped(act: Act, sum: &v1::ActOnTasksResponse, signal: u8) -> Failure {
    let message = format!("interrupted; at least {}", report::result(act, sum));
    Failure::new(code::SIGNAL + signal, message)
        .hint("run the command again to continue; `dtask audit` has the exact number")
}

/// Adds the number of tasks already changed to a failure that interrupts the operation.
fn interrupted(done: u32, failure: Failure) -> Failure {
    if done == 0 {
        return failure;
    }
    let message = format!("stopped after changing at least {done} tasks: {}", failure.message);
    Failure { code: code::UNKNOWN, message, no_effect: false, ..failure }
}

async fn send(
    client: &Client,
    request: &v1::ActOnTasksRequest,
) -> Result<v1::ActOnTasksResponse, Failure> {
    client
        .call_with_wait(REQUEST_TIMEOUT, ResendPolicy::SameId, async |mut to| {
            let request = v1::ActOnTasksRequest { retry: to.is_resend, ..request.clone() };
            to.tasks.act_on_tasks(request).await
        })
        .await
}

fn add(sum: &mut v1::ActOnTasksResponse, page: v1::ActOnTasksResponse) {
    sum.count += page.count;
    sum.done += page.done;
    sum.refused += page.refused;
    sum.left += page.left;
    sum.partial |= page.partial;
    sum.as_of = page.as_of;
    if page.done > 0 {
        sum.erasing = page.erasing;
    }
    sum.first.extend(page.first);
    sum.first.truncate(MAX_KEPT);
    sum.schedule_count =
        page.schedule_count.map(|count| count + sum.schedule_count()).or(sum.schedule_count);
    sum.schedules.extend(page.schedules);
    sum.kept_schedules += page.kept_schedules;
    sum.kept_steps += page.kept_steps;
    sum.faults.extend(page.faults);
    sum.faults.truncate(MAX_KEPT);
}

/// Asks for confirmation on the terminal, and fails without it. Scripts must pass `--yes` instead.
pub(crate) fn confirm(question: &str) -> Result<(), Failure> {
    let not_confirmed = Failure::usage("not confirmed; nothing was done");
    if !io::stdin().is_terminal() {
        return Err(not_confirmed.hint("pass --yes to confirm without a prompt"));
    }
    out::note(&format!("{question} Type yes to confirm:"));
    let mut answer = String::new();
    match io::stdin().read_line(&mut answer) {
        Ok(_) if matches!(answer.trim(), "yes" | "y") => Ok(()),
        Ok(_) | Err(_) => Err(not_confirmed),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn preview_that_would_end_schedules_is_refused() {
        let seen =
            |count| v1::ActOnTasksResponse { schedule_count: Some(count), ..Default::default() };
        for act in [Act::Cancel, Act::Delete, Act::Erase] {
            let error =
                check_schedules_are_spared(act, &seen(2)).expect_err("a refusal").to_string();
            assert!(error.contains("2 schedules") && error.contains("--one-off"), "{error}");
            assert_eq!(check_schedules_are_spared(act, &seen(0)), Ok(()));
        }
        for act in [Act::Pause, Act::Resume, Act::Retry] {
            assert_eq!(check_schedules_are_spared(act, &seen(2)), Ok(()));
        }
    }

    #[test]
    fn interrupted_operation_does_not_claim_no_effect() {
        let away =
            || Failure { no_effect: true, ..Failure::new(code::UNREACHABLE, "no leader is known") };
        assert_eq!(interrupted(0, away()), away());
        let after = interrupted(1_000, away());
        assert_eq!(after.code, code::UNKNOWN);
        assert!(!after.no_effect);
        assert_eq!(after.message, "stopped after changing at least 1000 tasks: no leader is known");
    }
}
