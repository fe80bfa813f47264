//! `dtask troubles`, which lists the problems that need an operator's attention.

use clap::Args;
use dtask_core::client::ResendPolicy;
use dtask_core::time::Timestamp;
use dtask_proto::v1;

use crate::client::Client;
use crate::failure::{Failure, code};
use crate::show::out::{self, Printer, table};
use crate::show::{attempts, tables, times};

/// `dtask troubles`
#[derive(Args, Debug)]
#[command(after_help = "Examples:\n  dtask troubles\n  dtask troubles -o json\n\n\
    Reports failing tasks, runs that are late or have no worker, schedules that overrun or skip \
    fire times, pauses longer than a day, calendars whose dates run out, and problems with nodes or \
    the history database. For details on the nodes, use `dtask cluster doctor`.")]
pub(crate) struct TroublesArgs {}

impl TroublesArgs {
    /// Prints the problems. Exits with status 4 if there are any.
    pub(crate) async fn run(&self, client: &Client, out: &Printer) -> Result<(), Failure> {
        let request = v1::ListTroublesRequest {};
        let reply = client
            .call(ResendPolicy::Read, async |mut to| to.overview.list_troubles(request).await)
            .await?;
        if reply.troubles.is_empty() && out.is_table() {
            out::note("no problems found");
            return Ok(());
        }
        let now = Timestamp::from_micros(reply.at);
        out.show(&reply, |reply| troubles(&reply.troubles, now))?;
        if out.is_table() && reply.capped {
            out::note("note: there are too many problems to examine, so the counts may be too low");
        }
        match reply.troubles.is_empty() {
            true => Ok(()),
            false => Err(Failure::new(code::REFUSED, "")),
        }
    }
}

fn troubles(troubles: &[v1::Trouble], now: Timestamp) -> String {
    let rows = troubles.iter().map(|trouble| {
        let is_known = trouble.since != now.as_micros();
        [
            tables::name::<v1::TroubleKind>(trouble.kind),
            if is_known { times::relative(now, trouble.since) } else { "unknown".to_owned() },
            trouble.count.to_string(),
            attempts::tasks(&trouble.tasks),
            trouble.message.clone(),
        ]
    });
    table(["TROUBLE", "SINCE", "COUNT", "TASKS", "MESSAGE"], rows)
}
