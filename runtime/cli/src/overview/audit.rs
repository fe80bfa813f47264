//! `dtask audit`: who did what.

use clap::Args;
use dtask_core::client::Repeat;
use dtask_proto::v1;

use crate::calls::Calls;
use crate::fail::Failure;
use crate::show::out::{Out, table};
use crate::show::tables;
use crate::task::runs;

/// `dtask audit`
#[derive(Args, Debug)]
#[command(
    after_help = "Examples:\n  dtask audit nightly-report\n  dtask audit --actor ci --from -12h"
)]
pub(crate) struct AuditArgs {
    /// Only what was done to this task, queue or token
    #[arg(value_name = "TARGET", default_value = "", hide_default_value = true)]
    target: String,
    /// Only what the holder of this token did; `key` is whoever had the cluster's key
    #[arg(long, value_name = "TOKEN", default_value = "", hide_default_value = true)]
    actor: String,
    /// Only what was done at this moment or later: a time, or -12h for how long ago
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    from: Option<String>,
    /// Only what was done before
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    to: Option<String>,
    /// At most this many
    #[arg(long, value_name = "N", default_value_t = 50, value_parser = clap::value_parser!(u32).range(1..=1_000))]
    page_size: u32,
    /// Go on where an earlier list ended
    #[arg(long, value_name = "TOKEN", default_value = "", hide_default_value = true)]
    page_token: String,
    /// Ask one node, which may lag behind
    #[arg(long)]
    stale: bool,
}

impl AuditArgs {
    /// Lists it.
    ///
    /// # Errors
    /// Invalid options, or what the cluster refused.
    pub(crate) async fn run(&self, calls: &Calls, out: &Out) -> Result<(), Failure> {
        let request = v1::ListAuditRequest {
            from: runs::moment("from", self.from.as_ref())?,
            to: runs::moment("to", self.to.as_ref())?,
            actor: self.actor.clone(),
            target: self.target.clone(),
            page_size: Some(self.page_size),
            page_token: self.page_token.clone(),
            stale: self.stale,
        };
        let list = calls
            .call(Repeat::Read, async |mut to| to.overview.list_audit(request.clone()).await)
            .await?;
        out.show(&list, |list| {
            let rows = list.entries.iter().map(|act| {
                let v1::AuditEntry { at, actor, act, target, detail } = act.clone();
                [tables::when(Some(at)), actor, act, target, detail]
            });
            table(["AT", "ACTOR", "ACT", "TARGET", "DETAIL"], rows)
        })?;
        runs::rest(out, list.partial, &list.next_page_token);
        Ok(())
    }
}
