//! Bulk cancel, retry, delete, pause and resume. The node selects and changes the tasks. This
//! module previews the selection, asks for confirmation and reports progress.

use std::io::{self, IsTerminal as _};
use std::time::Duration;

use clap::Args;
use dtask_core::client::ResendPolicy;
use dtask_proto::v1::{self, Act};
use dtask_server::service::fresh_id;

use super::filter::FilterArgs;
use crate::client::Client;
use crate::failure::{Failure, code};
use crate::show::out::{self, Printer};

/// The number of tasks per request. Progress is reported after each request.
const PAGE_SIZE: u32 = 1_000;
/// The time limit for a request: the node works for 20 seconds, then finishes its current page.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);
/// The most ids and errors kept for JSON output, the same as in one reply.
const MAX_KEPT: usize = 20;
/// The most ids and errors shown as text.
const MAX_SHOWN: usize = 5;

/// The tasks that a command acts on: one by its id, or many.
#[derive(Args, Clone, Debug)]
pub(crate) struct BulkArgs {
    /// Task ids. Omit them to select tasks with filters or --all
    #[arg(value_name = "ID")]
    ids: Vec<String>,
    #[command(flatten)]
    filter: FilterArgs,
    /// Select all tasks
    #[arg(long, help_heading = "Bulk operations")]
    all: bool,
    /// Show how many tasks match, without changing them
    #[arg(long, help_heading = "Bulk operations")]
    dry_run: bool,
    /// Do not ask for confirmation. Required with filters or --all when standard input is not a
    /// terminal
    #[arg(long, help_heading = "Bulk operations")]
    yes: bool,
}

impl BulkArgs {
    /// Returns the task id if the command is for exactly one task, or `None` for a bulk operation.
    /// `single_only` names a given option that a bulk operation does not accept.
    pub(crate) fn single_id(&self, single_only: Option<&str>) -> Result<Option<&str>, Failure> {
        let chosen = self.filter.request()? != v1::ListTasksRequest::default() || self.all;
        match (&self.ids[..], single_only) {
            ([id], _) if !chosen && !self.dry_run => Ok(Some(id)),
            ([], _) if !chosen => Err(Failure::usage("no task specified")
                .hint("pass a task id, a filter such as --status or --queue, or --all")),
            (_, Some(option)) => Err(Failure::usage(format!(
                "{option} requires exactly one task id, and cannot be used with filters, \
                 --all or --dry-run"
            ))),
            (_, None) => Ok(None),
        }
    }

    /// The ids on the command line, or none if `--yes` or `--dry-run` waives the confirmation.
    pub(super) fn unconfirmed_ids(&self) -> &[String] {
        if self.yes || self.dry_run { &[] } else { &self.ids }
    }

    /// Runs the bulk operation. Fails if the user does not confirm it or a task refuses it.
    pub(crate) async fn run_bulk(
        &self,
        client: &Client,
        out: &Printer,
        with: v1::ActOnTasksRequest,
    ) -> Result<(), Failure> {
        let filter = self.filter.request()?;
        let mut request = v1::ActOnTasksRequest {
            filter: (filter != v1::ListTasksRequest::default()).then_some(filter),
            ids: self.ids.clone(),
            all: self.all,
            request_id: fresh_id(),
            ..with
        };
        let words = words(request.act());
        let mut total = None;
        if self.dry_run || self.ids.is_empty() {
            request.dry_run = true;
            let seen = send(client, &request).await?;
            if self.dry_run || seen.count == 0 && !seen.capped {
                warn(&seen);
                return out.show(&seen, |seen| {
                    format!("{} would be {}", describe_selection(seen), words.1)
                });
            }
            out::note(&format!("{} to be {}", describe_selection(&seen), words.1));
            if !self.yes {
                confirm(&format!("{} them?", words.0))?;
            }
            request.dry_run = false;
            request.as_of = Some(seen.as_of);
            total = Some(amount(&seen));
            request.seen = seen.seen;
        }
        request.page_size = Some(PAGE_SIZE);
        let done = run_pages(client, request, total).await?;
        warn(&done);
        out.show(&done, |done| summary(done, words.1))?;
        check_refusals(&done)
    }
}

/// Sends the operation page by page, and reports progress.
async fn run_pages(
    client: &Client,
    mut request: v1::ActOnTasksRequest,
    total: Option<String>,
) -> Result<v1::ActOnTasksResponse, Failure> {
    let mut sum = v1::ActOnTasksResponse::default();
    loop {
        let page =
            send(client, &request).await.map_err(|failure| interrupted(sum.done, failure))?;
        request.page_token.clone_from(&page.next_page_token);
        add(&mut sum, page);
        if request.page_token.is_empty() {
            return Ok(sum);
        }
        let of = total.as_ref().map(|total| format!(" of {total}")).unwrap_or_default();
        out::note(&format!("{}{of} tasks processed", sum.count));
    }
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
    sum.first.extend(page.first);
    sum.first.truncate(MAX_KEPT);
    sum.faults.extend(page.faults);
    sum.faults.truncate(MAX_KEPT);
}

/// Asks for confirmation on the terminal. Scripts must pass `--yes` instead.
pub(super) fn confirm(question: &str) -> Result<(), Failure> {
    let nothing = || Failure::usage("not confirmed; nothing was done");
    if !io::stdin().is_terminal() {
        return Err(nothing().hint("pass --yes to confirm without a prompt"));
    }
    out::note(&format!("{question} Type yes to confirm:"));
    let mut answer = String::new();
    io::stdin().read_line(&mut answer).map_err(|_| nothing())?;
    match answer.trim() {
        "yes" | "y" => Ok(()),
        _ => Err(nothing()),
    }
}

/// The verb for an action, and its past participle.
const fn words(act: Act) -> (&'static str, &'static str) {
    match act {
        Act::Unspecified => ("touch", "touched"),
        Act::Cancel => ("cancel", "cancelled"),
        Act::Retry => ("retry", "retried"),
        Act::Delete => ("delete", "deleted"),
        Act::Pause => ("pause", "paused"),
        Act::Resume => ("resume", "resumed"),
    }
}

fn amount(seen: &v1::ActOnTasksResponse) -> String {
    format!("{}{}", if seen.capped { "more than " } else { "" }, seen.count)
}

/// Describes a selection, as in `1204 tasks (a, b, c, d, e, …)`.
fn describe_selection(seen: &v1::ActOnTasksResponse) -> String {
    let mut first: Vec<_> = seen.first.iter().take(MAX_SHOWN).map(String::as_str).collect();
    if seen.capped || seen.count as usize > MAX_SHOWN {
        first.push("…");
    }
    match (seen.count, seen.capped) {
        (0, false) => "no tasks".to_owned(),
        (1, false) => format!("1 task ({})", first.join(", ")),
        _ => format!("{} tasks ({})", amount(seen), first.join(", ")),
    }
}

fn summary(done: &v1::ActOnTasksResponse, word: &str) -> String {
    let mut parts = vec![format!("{} {word}", done.done)];
    if done.refused > 0 {
        parts.push(format!("{} refused", done.refused));
    }
    if done.left > 0 {
        parts.push(format!("{} left unchanged (created or modified after the count)", done.left));
    }
    parts.join(", ")
}

fn warn(answer: &v1::ActOnTasksResponse) {
    if answer.partial {
        out::note(
            "note: the history database is unavailable, behind or incomplete; finished tasks may \
             be missing",
        );
    }
}

fn check_refusals(done: &v1::ActOnTasksResponse) -> Result<(), Failure> {
    if done.refused == 0 {
        return Ok(());
    }
    let lines = done.faults.iter().take(MAX_SHOWN).map(|refused| {
        let why = refused.error.as_ref().map(|error| error.detail.as_str()).unwrap_or_default();
        format!("{}: {why}", refused.id)
    });
    let lines = lines.collect::<Vec<_>>().join("\n  ");
    Err(Failure::new(
        code::REFUSED,
        format!("the cluster refused {} of the tasks:\n  {lines}", done.refused),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn selection_lists_its_first_ids() {
        let ids = |count: u32| (0..count.min(20)).map(|n| n.to_string()).collect();
        let seen =
            |count| v1::ActOnTasksResponse { count, first: ids(count), ..Default::default() };
        assert_eq!(describe_selection(&seen(0)), "no tasks");
        assert_eq!(describe_selection(&seen(1)), "1 task (0)");
        assert_eq!(describe_selection(&seen(5)), "5 tasks (0, 1, 2, 3, 4)");
        assert_eq!(describe_selection(&seen(1204)), "1204 tasks (0, 1, 2, 3, 4, …)");
        let capped = v1::ActOnTasksResponse { capped: true, ..seen(10_000) };
        assert_eq!(describe_selection(&capped), "more than 10000 tasks (0, 1, 2, 3, 4, …)");
        let none_yet = v1::ActOnTasksResponse { capped: true, ..seen(0) };
        assert_eq!(describe_selection(&none_yet), "more than 0 tasks (…)");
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
