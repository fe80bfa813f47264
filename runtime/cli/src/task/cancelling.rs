//! `dtask task cancel`, which asks on a terminal before it ends a schedule.

use std::io::{self, IsTerminal as _};

use dtask_core::client::ResendPolicy;
use dtask_proto::v1::{self, Act};

use super::bulk::{BulkArgs, confirm};
use super::{bulk_request, cancel, status_line};
use crate::client::Client;
use crate::failure::Failure;
use crate::show::out::{self, Printer};

pub(super) async fn run(
    client: &Client,
    out: &Printer,
    many: &BulkArgs,
    run: Option<u32>,
) -> Result<(), Failure> {
    let one = many.single_id(run.map(|_| "--run"))?;
    // Scripts have no terminal, and are not asked.
    if run.is_none() && io::stdin().is_terminal() && io::stderr().is_terminal() {
        confirm_schedules(client, many.unconfirmed_ids()).await?;
    }
    let Some(id) = one else { return many.run_bulk(client, out, bulk_request(Act::Cancel)).await };
    let task = cancel(client, id, run).await?;
    if run.is_none() && is_schedule(&task) {
        out::note(&format!(
            "schedule {id} is cancelled and will not fire again; {}",
            resume_hint(&task)
        ));
    }
    out.show(&task, status_line)
}

/// Asks for confirmation if any of `ids` names a schedule that has not ended.
async fn confirm_schedules(client: &Client, ids: &[String]) -> Result<(), Failure> {
    let mut any = false;
    for id in ids {
        let request = v1::GetTaskRequest { id: id.clone(), stale: false };
        let task = client
            .call(ResendPolicy::Read, async |mut to| to.tasks.get_task(request.clone()).await)
            .await;
        let task = match task {
            Ok(task) => task,
            // The cancel request reports the error itself.
            Err(failure) if failure.code == crate::failure::code::NOT_FOUND => continue,
            Err(failure) => return Err(failure),
        };
        if is_schedule(&task) && task.finished_at.is_none() {
            any = true;
            out::note(&format!(
                "{id} is a schedule, so this cancels all its future runs. To cancel one run, pass \
                 --run N. To stop it temporarily, use `dtask task pause {id}`. After a cancel, {}",
                resume_hint(&task)
            ));
        }
    }
    if any { confirm("cancel the whole schedule?") } else { Ok(()) }
}

fn resume_hint(schedule: &v1::Task) -> String {
    match schedule.max_runs {
        Some(_) => "it cannot be reactivated, because it has max_runs".to_owned(),
        None => format!("`dtask task resume {}` reactivates it", schedule.id),
    }
}

const fn is_schedule(task: &v1::Task) -> bool {
    task.every.is_some() || task.cron_expr.is_some()
}
