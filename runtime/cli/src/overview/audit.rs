//! `dtask audit`, which lists the entries of the audit log.

use clap::Args;
use dtask_core::client::ResendPolicy;
use dtask_proto::v1;

use crate::client::Client;
use crate::failure::Failure;
use crate::show::out::{self, Printer, table};
use crate::show::tables;
use crate::task::runs;

/// `dtask audit`
#[derive(Args, Debug)]
#[command(
    after_help = "Examples:\n  dtask audit nightly-report\n  dtask audit --actor ci --from -12h\n\n\
        An update lists the old and new value of each changed field. Submissions of one-off tasks \
        are not recorded, and without authentication neither are their updates, cancels, retries \
        and deletes. A bulk action is one record, and is also shown for each task that it changed. \
        The actor is `-` if the cluster has no authentication or acted by itself."
)]
pub(crate) struct AuditArgs {
    /// Show only actions on this task id, queue name or access token name
    #[arg(value_name = "TARGET", default_value = "", hide_default_value = true)]
    target: String,
    /// Show only actions by the access token with this name; `key` selects actions authenticated
    /// by the cluster key or the admin socket, and `-` those without an authenticated client
    #[arg(long, value_name = "TOKEN", default_value = "", hide_default_value = true)]
    #[arg(help_heading = "Filters")]
    actor: String,
    /// Show only this kind of action, such as update, pause or limit_queue
    #[arg(long, value_name = "ACTION", default_value = "", hide_default_value = true)]
    #[arg(help_heading = "Filters")]
    action: String,
    /// Show only actions at or after this time, such as 2026-03-01T09:00:00Z or -12h
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    #[arg(help_heading = "Filters")]
    from: Option<String>,
    /// Show only actions before this time (same format as --from)
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    #[arg(help_heading = "Filters")]
    to: Option<String>,
    /// Maximum number of rows to show, from 1 to 1000
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    #[arg(help_heading = "Pagination")]
    page_size: u32,
    /// Continue from the page token printed with the previous page
    #[arg(long, value_name = "TOKEN", default_value = "", hide_default_value = true)]
    #[arg(help_heading = "Pagination")]
    page_token: String,
    /// Read from the contacted node without consulting the leader; results may be out of date
    #[arg(long)]
    stale: bool,
}

impl AuditArgs {
    pub(crate) async fn run(&self, client: &Client, out: &Printer) -> Result<(), Failure> {
        let (from, to) = runs::time_range(self.from.as_ref(), self.to.as_ref())?;
        let request = v1::ListAuditRequest {
            from,
            to,
            actor: self.actor.clone(),
            act: self.action.clone(),
            target: self.target.clone(),
            page_size: Some(self.page_size),
            page_token: self.page_token.clone(),
            stale: self.stale,
        };
        let list = client
            .call(ResendPolicy::Read, async |mut to| to.overview.list_audit(request.clone()).await)
            .await
            .map_err(|failure| match failure.message.strip_prefix("act: ") {
                Some(detail) => Failure { message: format!("--action: {detail}"), ..failure },
                None => failure,
            })?;
        out.check_complete(list.partial, list.entries.is_empty())?;
        out.show(&list, |list| {
            let rows = list.entries.iter().map(|entry| {
                let v1::AuditEntry { at, actor, act: entry, target, detail, .. } = entry.clone();
                [tables::format_time(Some(at)), actor, entry, target, detail]
            });
            table(["AT", "ACTOR", "ACTION", "TARGET", "DETAIL"], rows)
        })?;
        if out.is_table() && list.entries.is_empty() {
            out::note("note: no matching entries in the audit log");
        }
        runs::print_next_page(out, &list.next_page_token);
        Ok(())
    }
}
